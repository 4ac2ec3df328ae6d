//! Migrates a live cluster from etcd to Kvorum and back, in place and by replacing members, with TLS and
//! authentication, while clients write, watch and hold leases. `KVORUM_TEST_ETCD` selects the etcd; `cargo xtask
//! migrate` runs more rounds.

use std::time::Duration;

use kvorum_interop::migration::{Migration, Pace, Programs, Reports, Step, run};
use kvorum_testkit::tools;

/// Flags with which member changes need not wait until connections are five seconds old, password hashes are cheap, and
/// new members receive a database snapshot instead of log entries.
const FLAGS: [&str; 4] =
    ["--strict-reconfig-check=false", "--bcrypt-cost=4", "--snapshot-count=50", "--snapshot-catchup-entries=10"];

async fn migrate(steps: &[Step]) -> Option<Reports> {
    let _alone = crate::ONE_AT_A_TIME.lock().await;
    let kvorum = tools::server_under_test();
    let etcd = tools::or_skip(tools::etcd())?;
    let pace = Pace {
        writers: 3,
        pause: Duration::from_millis(100),
        watchers: 2,
        leases: 3,
        lease_seconds: 60,
        calm: Duration::from_millis(200),
    };
    let flags = FLAGS.map(str::to_owned).to_vec();
    let migration = Migration { programs: Programs { kvorum, etcd }, steps: steps.to_vec(), pace, flags };
    let reports = run(&migration).await.unwrap_or_else(|wrong| panic!("{wrong}"));
    println!("{reports}");
    Some(reports)
}

#[tokio::test]
async fn on_the_same_directories() {
    migrate(&[Step::TakeOver, Step::GiveBack]).await;
}

#[tokio::test]
async fn by_replacing_members() {
    let Some(reports) = migrate(&[Step::ReplacedByKvorum, Step::ReplacedByEtcd]).await else { return };
    for step in &reports.steps {
        assert_eq!(step.databases_received, 3, "{}: each new member receives a database snapshot", step.step);
    }
}
