//! A few short rounds of clusters under faults (`cargo xtask faults` runs longer ones), and a test that planted bugs
//! are detected.
//!
//! `KVORUM_FAULT_SECONDS` and `KVORUM_FAULT_SEED` set the duration and the seed of the faults.

use std::time::{Duration, Instant};

use kvorum_interop::disk::forgetful_disk;
use kvorum_interop::faults::plant::PlantedBug;
use kvorum_interop::faults::schedule::Fault;
use kvorum_interop::faults::{Programs, Report, Round, repeat, run};
use kvorum_testkit::profile::Profile;
use kvorum_testkit::slow_disk::SlowDisk;
use kvorum_testkit::tools;

/// How long faults last, and one round of them.
const SECONDS: u64 = 48;
const ROUND_SECONDS: u64 = 12;

/// A planted bug must be detected within this number of rounds of this length.
const PLANTED_ROUNDS: u64 = 8;
const PLANTED_ROUND: Duration = Duration::from_secs(6);

fn programs() -> Option<Programs> {
    let server = tools::server_under_test();
    tools::or_skip(SlowDisk::new())?;
    Some(Programs { server, kvorumctl: tools::kvorumctl(), library: tools::or_skip(forgetful_disk())? })
}

#[test]
fn clusters_keep_their_guarantees_under_faults() {
    run_rounds(Profile::LOCAL, 1, SECONDS);
}

#[test]
fn clusters_keep_their_guarantees_on_cloud_disks() {
    run_rounds(Profile::CLOUD, 100, 2 * ROUND_SECONDS);
}

#[test]
fn distant_members_keep_their_guarantees() {
    run_rounds(Profile::DISTANT, 200, 2 * ROUND_SECONDS);
}

#[test]
fn clusters_with_users_keep_their_guarantees_while_members_change() {
    let _alone = crate::ONE_AT_A_TIME.blocking_lock();
    let Some(programs) = programs() else { return };
    // This seed requests the removal of all members.
    let seed = tools::number("KVORUM_FAULT_SEED").unwrap_or(302);
    let length = Duration::from_secs(ROUND_SECONDS);
    let faults = vec![
        (Fault::ShrinkAndGrow, 2),
        (Fault::ReplaceByLearner, 1),
        (Fault::IsolateOne, 1),
        (Fault::ChangePassword, 1),
    ];
    let round = Round::new(seed, 3, length, Profile::LOCAL);
    let round = Round { faults, has_authentication: true, checks_member_changes: false, ..round };
    let report = run(&programs, &round).unwrap_or_else(|failure| panic!("seed {seed}: {failure}"));
    println!("seed {seed}: {report}; {:?}", report.tally.faults);
}

fn run_rounds(profile: Profile, first_seed: u64, seconds: u64) {
    let _alone = crate::ONE_AT_A_TIME.blocking_lock();
    let Some(programs) = programs() else { return };
    let first = tools::number("KVORUM_FAULT_SEED").unwrap_or(first_seed);
    let seconds = tools::number("KVORUM_FAULT_SECONDS").unwrap_or(seconds);
    let length = Duration::from_secs(seconds.clamp(1, ROUND_SECONDS));
    let began = Instant::now();
    let mut sum = Report::default();
    for seed in first.. {
        let members = if seed.is_multiple_of(3) { 5 } else { 3 };
        let round = Round::new(seed, members, length, profile);
        let report = run(&programs, &round).unwrap_or_else(|failure| panic!("{failure}\nrepeat: {}", repeat(&round)));
        println!("seed {seed}, {members} members: {report}");
        sum.add(&report);
        if began.elapsed() >= Duration::from_secs(seconds) {
            break;
        }
    }
    println!("all: {sum}");
}

/// The faults that reveal a bug soonest.
fn faults(plant: PlantedBug) -> &'static [(Fault, usize)] {
    match plant {
        PlantedBug::UnconfirmedReads => &[(Fault::IsolateLeader, 1), (Fault::OneWay, 1)],
        // A new leader would extend all leases.
        PlantedBug::StuckRenewals | PlantedBug::ForgedRenewals => &[(Fault::Compact, 1)],
        PlantedBug::FalseRefusals => &[(Fault::SlowLeaderDisk, 1), (Fault::Pause, 1)],
        PlantedBug::RepeatedWrites => &[(Fault::PauseLeader, 1), (Fault::KillLeader, 1)],
        PlantedBug::LateWatches => &[(Fault::Kill, 1), (Fault::Pause, 1)],
        PlantedBug::UnsyncedLog => &[(Fault::PowerLossOfAll, 1)],
    }
}

/// Texts of which one must be in the verdict on a bug.
fn expected_texts(plant: PlantedBug) -> &'static [&'static str] {
    match plant {
        PlantedBug::UnconfirmedReads | PlantedBug::RepeatedWrites | PlantedBug::FalseRefusals => &["linearizable"],
        PlantedBug::StuckRenewals => &["timely renewals"],
        PlantedBug::ForgedRenewals => &["lease not early"],
        // Events that a watch did not deliver count as not written, so the check of linearizability may fail instead.
        PlantedBug::LateWatches => &["watch", "linearizable"],
        // A member may also refuse its remaining files, or stop when it learns that it had confirmed more entries.
        PlantedBug::UnsyncedLog => {
            &["linearizable", "watch", "exited unexpectedly", "does not serve", "members differ", "data loss: "]
        }
    }
}

#[test]
fn planted_bugs_are_detected() {
    let Some(programs) = programs() else { return };
    let _alone = crate::ONE_AT_A_TIME.blocking_lock();
    for plant in PlantedBug::ALL {
        let found = (1..=PLANTED_ROUNDS).find_map(|seed| {
            let mut round = Round::new(seed, 3, PLANTED_ROUND, Profile::LOCAL);
            round.faults = faults(plant).to_vec();
            round.plant = Some(plant);
            // Refused tokens would leave fewer requests that show the bug.
            round.has_authentication = false;
            run(&programs, &round).err().map(|failure| (seed, failure))
        });
        let (rounds, failure) =
            found.unwrap_or_else(|| panic!("{plant:?} was not detected in {PLANTED_ROUNDS} rounds"));
        let text = failure.text.lines().next().unwrap_or_default();
        assert!(expected_texts(plant).iter().any(|word| failure.text.contains(word)), "{plant:?}: {text}");
        println!("{plant:?}: detected in round {rounds}: {}", text.chars().take(300).collect::<String>());
        // The failure was expected, so its folder is not needed.
        std::fs::remove_dir_all(&failure.folder).ok();
    }
}
