//! An operator's year on processes, while clients work: form and grow a cluster of the previous release, upgrade it to
//! this workspace, then repair, change certificates, restore, fill, and survive the loss of a quorum. No acknowledged
//! write may be lost and no read be stale. `cargo xtask year` runs it with more load, moves the cluster to etcd and
//! back, and repeats the year on etcd for comparison.

use std::time::Duration;

use kvorum_interop::programs::Programs;
use kvorum_interop::releases::{self, Release, check};
use kvorum_interop::year::{Changes, Year, run};
use kvorum_testkit::{Folder, tools};

#[tokio::test]
async fn an_operators_year_loses_nothing() {
    let _alone = crate::ONE_AT_A_TIME.lock().await;
    let Some(programs) = tools::or_skip(Release::previous().programs()) else { return };
    let upgraded = Programs::of_workspace();
    let year = Year {
        changes: Changes { upgraded, etcd: None },
        programs,
        clients: 3,
        pause: Duration::from_millis(100),
        request_timeout: Duration::from_secs(2),
        // Member changes need not wait until connections are five seconds old.
        flags: vec!["--strict-reconfig-check=false".to_owned(), "--quota-backend-bytes=10000000".to_owned()],
    };
    let reports = run(&year, |report| println!("{report}")).await;
    let wrong: Vec<String> = reports.into_iter().flat_map(|report| report.wrong).collect();
    assert_eq!(wrong, Vec::<String>::new());
}

#[tokio::test]
async fn the_previous_release_opens_the_data_and_the_backups_of_this_one() {
    let _alone = crate::ONE_AT_A_TIME.lock().await;
    let Some(previous) = tools::or_skip(Release::previous().programs()) else { return };
    let stored = Folder::new();
    releases::store(&Programs::of_workspace(), &stored).await;
    check::assert_directory_opens(&stored, &previous.server).await;
    check::assert_snapshot_restores(&stored, &previous).await;
    check::assert_archives_restore(&stored, &previous).await;
}
