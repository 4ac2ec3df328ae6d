//! Tests the client's tasks against a scripted cluster, with paused time. A seed decides the faults, the delays, and
//! the order of answers wherever etcd's source leaves it open. `KVORUM_CLIENT_SEEDS=FIRST..END` selects other seeds
//! than the usual ones.
//!
//! The script is the [`crate::Transport`], so HTTP/2 and the pool are not part of these tests. Only `connections`
//! runs them, over the links of `network`.

#![allow(clippy::unwrap_used)]

mod cluster;
mod connections;
mod isolation;
pub(crate) mod network;
mod overload;
mod restarts;
mod sessions;
mod store;
mod watches;

use std::ops::Range;
use std::time::Duration;

use kvorum_base::random::Random;

// The client's jitter follows the seed too.
use crate::backoff::{RANDOM, random};

const USUAL_SEEDS: Range<u64> = 0..25;

/// Simulated time after which a scenario counts as stuck.
const SCENARIO_TIME_MAX: Duration = Duration::from_secs(3600);

fn below(bound: usize) -> usize {
    (random() % bound as u64) as usize
}

async fn pause_below(milliseconds: u64) {
    tokio::time::sleep(Duration::from_millis(random() % milliseconds)).await;
}

fn for_each_seed(scenario: impl AsyncFn()) {
    for seed in seeds() {
        println!("seed {seed}");
        RANDOM.set(Random::new(seed));
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        runtime.block_on(async { tokio::time::timeout(SCENARIO_TIME_MAX, scenario()).await.expect("it is stuck") });
    }
}

fn seeds() -> Range<u64> {
    let Ok(seeds) = std::env::var("KVORUM_CLIENT_SEEDS") else { return USUAL_SEEDS };
    let (first, end) = seeds.split_once("..").expect("the form is FIRST..END");
    first.parse().unwrap()..end.parse().unwrap()
}
