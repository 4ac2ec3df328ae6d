//! Repeatedly kills the server with SIGKILL while writers are running, and checks after each restart that every
//! acknowledged write exists exactly once ([`kvorum_interop::crash`] describes the checks).
//!
//! `KVORUM_CRASH_ROUNDS` sets the number of rounds, `KVORUM_CRASH_SEED` the seed of requests and kills.

use kvorum_interop::crash::ExpectedState;
use kvorum_interop::random::Random;
use kvorum_testkit::process::Member;
use kvorum_testkit::tools;

const ROUNDS: u64 = 50;

/// Maximum number of acknowledged writes before the kill.
const ACKNOWLEDGEMENTS_MAX: usize = 300;

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn nothing_acknowledged_is_lost() {
    let server = tools::server_under_test();
    let seed = tools::number("KVORUM_CRASH_SEED").unwrap_or(1);
    println!("KVORUM_CRASH_SEED={seed}");
    let mut random = Random::new(seed);
    let mut member = Member::start(&server, &["--snapshot-count=500"]).expect("the server must start");
    let mut expected = ExpectedState::default();
    for round in 0..tools::number("KVORUM_CRASH_ROUNDS").unwrap_or(ROUNDS) {
        let acknowledgements = 1 + random.below(ACKNOWLEDGEMENTS_MAX);
        let work = expected.work(member.url(), &mut random, acknowledgements);
        work.wait_for_acknowledgements().await;
        member.kill();
        let acknowledged = work.end().await;
        member.restart().expect("the server must start after it was killed");
        expected.check(member.url()).await.unwrap_or_else(|error| panic!("round {round}: {error}"));
        println!("round {round}: {acknowledged} acknowledged, revision {}", expected.revision());
    }
}
