//! Clusters that are restored or rolled back, and members that start on the wrong disk.

use std::collections::BTreeSet;

use kvorum_sim::{Options, Report, run};

fn run_disaster(seed: u64) -> Report {
    let options = Options { restores: true, ..Options::from_seed(seed) };
    let report = run(&options);
    if let Some(violation) = &report.violation {
        panic!("{violation}\nrepeat with: {}", options.command());
    }
    report
}

#[test]
#[ignore = "long"]
fn strangers_stop_after_each_kind_of_disaster() {
    let mut seen = BTreeSet::new();
    for seed in 7_000..7_060 {
        seen.extend(run_disaster(seed).counts.into_keys());
    }
    for disaster in [
        "RolledBackAlone",
        "RestoredAlone",
        "OthersRolledBack",
        "OthersRestored",
        "OthersRestoredFromAnotherPoint",
        "OthersRestoredWithoutIt",
        "OneNotRestored",
    ] {
        assert!(seen.contains(disaster), "too rare: {disaster}");
    }
}
