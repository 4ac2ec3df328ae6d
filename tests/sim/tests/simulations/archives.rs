//! Clusters that archive, and are destroyed at a random moment.

use std::collections::BTreeMap;

use kvorum_sim::{Options, run};

/// `cargo xtask simulate --archive` runs more.
const SEEDS: u64 = 24;

fn options(seed: u64) -> Options {
    Options { archives: true, ..Options::from_seed(seed) }
}

#[test]
#[ignore = "long"]
fn destroyed_clusters_are_restored() {
    let mut counts = BTreeMap::<String, u64>::new();
    for options in (5_000..5_000 + SEEDS).map(options) {
        let report = run(&options);
        if let Some(violation) = &report.violation {
            panic!("{violation}\nrepeat with: {}", options.command());
        }
        report.counts.into_iter().for_each(|(what, count)| *counts.entry(what).or_default() += count);
    }
    counts.retain(|what, _| ["archive", "restore", "object", "hashes"].iter().any(|start| what.starts_with(start)));
    println!("{counts:#?}");
    let count = |what: &str| counts.get(what).copied().unwrap_or(0);
    assert!(count("restore") > SEEDS * 5 && count("hashes compared") * 2 > SEEDS);
    for what in ["archive fails", "object created after its timeout", "archive continues", "archive catches up"] {
        assert!(count(what) > 0, "too rare: {what}");
    }
}

#[test]
fn a_seed_always_gives_the_same_run_with_an_archive() {
    assert_eq!(run(&options(1)).trace_hash, run(&options(1)).trace_hash);
}
