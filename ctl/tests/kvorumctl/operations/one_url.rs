//! The `member` commands when all members advertise the same client URL, which leads only to the first, as under k0s.

use kvorum_testkit::process::{Cluster, Member, Program, initial_cluster};
use kvorum_testkit::{ports, tools};

use super::Site;

/// Three members, of which the first leads.
async fn site() -> Site {
    let program = Program::new("m", &tools::kvorum());
    let (cluster, ()) = Cluster::bootstrap_with(&[&program; 3], &[], |members| {
        let flags = ["--election-timeout=5000".to_owned(), format!("--advertise-client-urls={}", members[0].url())];
        members.iter_mut().for_each(|member| member.set_flags(flags.to_vec()));
    })
    .await;
    cluster.move_leader(0).await;
    Site { endpoints: cluster.members[0].url().to_owned(), ..Site::of(cluster) }
}

#[tokio::test]
#[ignore = "long"]
async fn a_restart_is_guarded() {
    let mut site = site().await;
    site.run("member wait-safe-to-stop m-1 --timeout=1m").check(0, &[]);
    let started = site.run("member wait-safe-to-stop m-2").check(0, &[]).output;
    let ready = site.spawn_until(&format!("member wait-ready m-2 --started-after {started}"), "has not restarted yet");

    site.cluster.members[1].stop();
    let safe = site.spawn_until("member wait-safe-to-stop m-3", "needs 2 healthy voters and has 1: m-2 ");
    site.cluster.members[1].restart().expect("the member starts");
    ready.finish().check(0, &["m-2 is ready"]);
    safe.finish().check(0, &["m-3 may be stopped"]);

    site.raise_corrupt(site.cluster.members[1].id).await;
    drop(site.spawn_until("member wait-safe-to-stop m-3", "m-2 has the alarm CORRUPT"));
}

#[tokio::test]
#[ignore = "long"]
async fn a_dead_member_is_replaced_and_the_local_one_retires() {
    let mut site = site().await;
    drop(site.spawn_until("member replace m-3", "is connected to other members"));
    drop(site.spawn_until(&format!("member replace {:x}", site.cluster.members[0].id), "only m-1 answers here"));

    site.cluster.members[2].kill();
    let replace = site.spawn_until("member replace m-3", "Start it on an empty data directory");
    let members = initial_cluster(&site.cluster.members);
    let new = &mut site.cluster.members[2];
    std::fs::remove_dir_all(new.folder().join("data")).expect("the member has data");
    new.set_initial_cluster(members, true);
    new.restart().expect("the member joins");
    replace.finish().check(0, &["Promoted m-3"]);

    site.run("member retire m-1 m-2 --timeout=2m").check(0, &["Removed m-2", "Moved the leadership", "Removed m-1"]);
    site.cluster.client(2).put("key", "value").await;
}

#[tokio::test]
#[ignore = "long"]
async fn a_member_whose_url_alone_leads_nowhere_is_not_ready() {
    let program = Program::new("m", &tools::kvorum());
    let nowhere = ports::free_url();
    let misconfigure =
        |members: &mut [Member]| members[2].set_flags(vec![format!("--advertise-client-urls={nowhere}")]);
    let (cluster, ()) = Cluster::bootstrap_with(&[&program; 3], &[], misconfigure).await;
    let site = Site { endpoints: cluster.members[0].url().to_owned(), ..Site::of(cluster) };

    drop(site.spawn_until("member wait-ready m-3", "does not answer"));
    drop(site.spawn_until("member wait-safe-to-stop m-2", &format!("m-3 at {nowhere} does not answer")));
}
