//! Clusters that archive, and are destroyed at a random moment.

use std::collections::BTreeMap;

use kvorum_sim::{Options, run};
use kvorum_testkit::tools;

/// Seeds per test, in CI and otherwise.
const SEEDS: u64 = 50;
const SEEDS_QUICK: u64 = 20;

fn options(seed: u64) -> Options {
    Options { archives: true, ..Options::from_seed(seed) }
}

fn check(first: u64) {
    let mut counts = BTreeMap::<String, u64>::new();
    let seeds = tools::repetitions(SEEDS, SEEDS_QUICK);
    for options in (first..first + seeds).map(options) {
        let report = run(&options);
        if let Some(violation) = &report.violation {
            panic!("{violation}\nrepeat with: {}", options.command());
        }
        report.counts.into_iter().for_each(|(what, count)| *counts.entry(what).or_default() += count);
    }
    counts.retain(|what, _| ["archive", "restore", "object", "hashes"].iter().any(|start| what.starts_with(start)));
    println!("{counts:#?}");
    let count = |what: &str| counts.get(what).copied().unwrap_or(0);
    assert!(count("restore") > seeds * 5 && count("hashes compared") * 2 > seeds);
    for what in [
        "archiver of a deposed leader runs",
        "object created after its timeout",
        "archive continues",
        "archive catches up",
        "archive is pruned",
    ] {
        assert!(count(what) > 0, "too rare: {what}");
    }
}

#[test]
fn archives_of_seeds_from_4000() {
    check(4_000);
}

#[test]
fn archives_of_seeds_from_5000() {
    check(5_000);
}

#[test]
fn a_seed_always_gives_the_same_run_with_an_archive() {
    assert_eq!(run(&options(1)).trace_hash, run(&options(1)).trace_hash);
}
