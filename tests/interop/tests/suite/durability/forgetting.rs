//! The crash test on a disk that loses unsynced writes, both of the write-ahead log and of the backend: the whole
//! machine crashes, not only the process. The disk is `shim/forgetful_disk.c`, preloaded into the server.
//!
//! `KVORUM_FORGET_ROUNDS` sets the number of rounds, `KVORUM_FORGET_SEED` the seed of requests and crashes.

use kvorum_interop::disk::{Calls, Fault, Forgetting, Strike, tree};
use kvorum_interop::machine::{Machine, Programs};
use kvorum_interop::random::Random;
use kvorum_testkit::tools;

const ROUNDS: u64 = 50;

/// The kill happens at a random acknowledged write or disk call up to these numbers.
const ACKNOWLEDGEMENTS_MAX: usize = 200;
const CALLS_MAX: usize = 400;

/// How many starts are killed, in percent, and the last disk call at which that may happen.
const STARTS_KILLED_PERCENT: usize = 25;
const START_CALLS_MAX: usize = 40;

/// Flags with which commits, snapshots, new log segments and purges happen all the time, and no value is cached.
const ARGUMENTS: [&str; 6] = [
    "--backend-batch-interval=20ms",
    "--snapshot-count=50",
    "--max-wals=2",
    "--max-snapshots=2",
    "--wal-segment-bytes=5000",
    "--value-budget-bytes=0",
];

fn seed() -> u64 {
    let seed = tools::number("KVORUM_FORGET_SEED").unwrap_or(1);
    println!("KVORUM_FORGET_SEED={seed}");
    seed
}

/// A kill at one of the next disk calls.
fn random_kill(random: &mut Random, calls_max: usize) -> Fault {
    let strike = if random.chance(50) { Strike::KillBefore } else { Strike::KillAfter };
    Fault { calls: Calls::Any, path: "/data".to_owned(), number: 1 + random.below(calls_max) as u64, strike }
}

/// Repeatedly writes, kills, loses unsynced writes and restarts. Returns the number of acknowledged writes; the error
/// describes what was lost.
async fn rounds(machine: &mut Machine, rounds: u64) -> Result<usize, String> {
    let mut acknowledged = 0;
    for round in 0..rounds {
        let acknowledgements = 1 + machine.random.below(ACKNOWLEDGEMENTS_MAX);
        let written = machine.work(acknowledgements).await;
        acknowledged += written;
        // Sometimes only the process is killed; its unsynced writes then remain unsynced for the next process.
        if machine.random.chance(80) {
            machine.crash();
        }
        while machine.random.chance(STARTS_KILLED_PERCENT) {
            let kill = random_kill(&mut machine.random, START_CALLS_MAX);
            match machine.start(Some(&kill)) {
                Ok(()) => machine.member.kill(),
                Err(error) if error.contains("signal: 9") => {}
                Err(error) => return Err(format!("round {round}: {error}")),
            }
            machine.crash();
        }
        // Half of the kills happen at a disk call, the others at an acknowledged write.
        let calls_max = if machine.random.chance(50) { CALLS_MAX } else { usize::MAX };
        let kill = random_kill(&mut machine.random, calls_max);
        machine.start_unarmed(Some(&kill)).map_err(|error| format!("round {round}: {error}"))?;
        machine.check().await.map_err(|error| format!("round {round}: {error}"))?;
        machine.disk.arm(true).map_err(|error| error.to_string())?;
        println!("round {round}: {written} acknowledged, revision {}", machine.expected.revision());
    }
    Ok(acknowledged)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn no_acknowledged_write_is_lost_when_the_machine_crashes() {
    let Some(programs) = Programs::find() else { return };
    let mut machine = Machine::prepare(&programs, &ARGUMENTS, Random::new(seed()));
    machine.start(None).expect("the server must start");
    let count = tools::number("KVORUM_FORGET_ROUNDS").unwrap_or(ROUNDS);
    let acknowledged = rounds(&mut machine, count).await.unwrap_or_else(|error| panic!("{error}"));
    println!("{count} rounds, {acknowledged} acknowledged");
}

/// The tests above can fail: without syncs of the log or of the backend, acknowledged writes are lost or the member
/// does not start.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn without_syncs_the_loss_is_detected() {
    let Some(programs) = Programs::find() else { return };
    let seed = seed();
    for deaf in ["/data/member/wal", "/data/member/backend"] {
        let mut machine = Machine::prepare(&programs, &ARGUMENTS, Random::new(seed));
        machine.start(None).expect("the server must start");
        machine.member.kill();
        machine.deaf = Some(deaf);
        machine.start(None).expect("the server must start");
        let loss = rounds(&mut machine, ROUNDS).await.expect_err("a loss must be detected");
        println!("{deaf}: {loss}");
    }
}

/// If nothing is ever synced, a crash restores the original files byte for byte: the shim intercepts every write.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_shim_intercepts_every_write() {
    let Some(programs) = Programs::find() else { return };
    let mut machine = Machine::prepare(&programs, &ARGUMENTS, Random::new(seed()));
    machine.start(None).expect("the server must start");
    machine.work(ACKNOWLEDGEMENTS_MAX).await;
    machine.disk.crash(Forgetting::Everything, &mut machine.random).expect("the changes can be undone");
    let before = tree(&machine.member.folder().join("data")).expect("a folder can be read");
    machine.deaf = Some("/data");
    machine.start(None).expect("the server must start");
    machine.work(ACKNOWLEDGEMENTS_MAX).await;
    machine.member.set_environment(Vec::new());
    let written = tree(&machine.member.folder().join("data")).expect("a folder can be read");
    assert!(written != before, "the server wrote something");
    machine.disk.crash(Forgetting::Everything, &mut machine.random).expect("the changes can be undone");
    let after = tree(&machine.member.folder().join("data")).expect("a folder can be read");
    assert_eq!(after.keys().collect::<Vec<_>>(), before.keys().collect::<Vec<_>>());
    assert!(after == before, "some contents differ");
}

/// Kills the first start at each of its disk calls in turn. Nothing was acknowledged, so the next start must bootstrap
/// the member or continue with the existing files.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_first_start_may_be_killed_at_any_call() {
    let Some(programs) = Programs::find() else { return };
    let mut random = Random::new(seed());
    for number in 1.. {
        let mut machine = Machine::prepare(&programs, &ARGUMENTS, Random::new(random.bits()));
        let strike = if random.chance(50) { Strike::KillBefore } else { Strike::KillAfter };
        let kill = Fault { calls: Calls::Any, path: "/data".to_owned(), number, strike };
        match machine.start(Some(&kill)) {
            Ok(()) => {
                println!("a first start makes {number} calls");
                assert!(number > 20, "a first start makes more calls");
                return;
            }
            Err(error) => assert!(error.contains("signal: 9"), "{error}"),
        }
        machine.crash();
        machine.start(None).unwrap_or_else(|error| panic!("killed at call {number}, {strike:?}: {error}"));
        machine.work(1).await;
        machine.crash();
        machine.start(None).expect("the server must start");
        machine.check().await.unwrap_or_else(|error| panic!("killed at call {number}, {strike:?}: {error}"));
    }
}
