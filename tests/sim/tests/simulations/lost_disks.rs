//! Members that start on empty, old or damaged disks, while the others are silent for a time.

use std::collections::BTreeSet;

use kvorum_sim::{Options, run};

#[test]
#[ignore = "long"]
fn no_member_serves_from_a_lost_disk_once_its_cluster_has_reached_it() {
    let mut seen = BTreeSet::new();
    for seed in 8_000..8_100 {
        let options = Options::from_seed(seed).with_lost_disks();
        let report = run(&options);
        if let Some(violation) = &report.violation {
            panic!("{violation}\nrepeat with: {}", options.command());
        }
        seen.extend(report.counts.into_keys());
    }

    let losses = ["EmptyMember", "EmptyMajority", "EmptyFirstMember", "OldCopyOfFirstMember", "DamagedLog"];
    let outcomes = ["lost disk waits", "lost disk refused", "lost disk founded", "stranger stopped serving"];
    for what in losses.into_iter().chain(outcomes) {
        assert!(seen.contains(what), "too rare: {what}");
    }
}

/// The only voter has a slow disk, and promotes a learner that has just started.
#[test]
fn entries_that_wait_for_the_only_voters_disk_are_not_sent_again() {
    let report = run(&Options::from_seed(1_798_565_186_107_881).with_lost_disks());
    assert!(report.violation.is_none(), "{:?}", report.violation);
}
