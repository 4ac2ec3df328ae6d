//! A cluster of limited capacity recovers after every overload, because many clients add little to it.
//! `tests/interop` runs the same workloads with the clients of earlier releases, and compares the figures.

mod server;
mod workload;

use kvorum_base::random::Random;

use super::seeds;
use crate::backoff::RANDOM;
use workload::Outcome;

fn run(seed: u64) -> Outcome {
    RANDOM.set(Random::new(seed));
    workload::run(seed)
}

#[test]
fn the_cluster_recovers_after_every_overload() {
    for seed in seeds() {
        let outcome = run(seed);
        println!("seed {seed}: {outcome:?}");
        assert_eq!(outcome.lasting_outages, 0);
        assert!(outcome.token_expiries > 0 || outcome.logins == 0, "slowness alone has caused logins");
    }
}

#[test]
fn a_seed_always_gives_the_same_figures() {
    assert_eq!(run(1), run(1));
}
