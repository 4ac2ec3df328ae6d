//! Runs a fixed set of seeds. First of all, the same seed must always give the same run.

use kvorum_sim::{Options, run};
use kvorum_testkit::tools;

/// Seeds per test, in CI and otherwise; the tests run in parallel.
const SEEDS: u64 = 60;
const SEEDS_QUICK: u64 = 20;

#[test]
fn a_seed_always_gives_the_same_run() {
    for seed in [1, 2, 3] {
        let options = Options { keeps_trace: true, ..Options::from_seed(seed) };
        let (first, second) = (run(&options), run(&options));
        let difference = first.trace.iter().zip(&second.trace).find(|(one, other)| one != other);
        assert_eq!(difference, None, "seed {seed}");
        assert_eq!((first.trace_hash, first.trace.len()), (second.trace_hash, second.trace.len()), "seed {seed}");
        assert!(first.trace.len() > 1_000, "the run does something");
    }
    let hash = |seed| run(&Options::from_seed(seed)).trace_hash;
    assert_ne!(hash(1), hash(2));
}

fn check(first: u64) {
    let (mut installed, mut gone, mut leaders, mut answered, mut operations) = (0, 0, 0, 0, 0);
    let seeds = tools::repetitions(SEEDS, SEEDS_QUICK);
    for seed in first..first + seeds {
        let report = run(&Options::from_seed(seed));
        if let Some(violation) = &report.violation {
            panic!("seed {seed}: {violation}\nrepeat with: cargo xtask simulate --seed {seed}");
        }
        installed += report.snapshots_installed;
        gone += report.gone_reports;
        leaders += report.leaders;
        answered += report.answered;
        operations += report.operations;
    }
    println!(
        "{operations} operations, {answered} answered, {leaders} leaders, {installed} snapshots, {gone} reports of gone members"
    );
    // A simulation in which nothing happens would satisfy every invariant.
    assert!(installed * 10 > seeds && gone > seeds && leaders > seeds && answered * 2 > operations);
}

#[test]
fn seeds_from_1000() {
    check(1_000);
}

#[test]
fn seeds_from_2000() {
    check(2_000);
}

#[test]
fn seeds_from_3000() {
    check(3_000);
}
