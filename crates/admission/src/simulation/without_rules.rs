//! For each rule, a mix that has no fault with all rules, and a known fault without that one.

use std::time::Duration;

use super::mix::{Call, MIB, Mix};
use super::{Fault, run};
use crate::plan::MemoryPlan;
use crate::rules::{Rule, SWITCHED_OFF};

const LARGE_PUT: Call = Call::Put { bytes: 1_400_000, growth: 0 };
const LARGE_GET: Call = Call::Get { bytes: 1_400_000 };
const IMPORT: Call = Call::Put { bytes: 60_000, growth: 4 };

fn stall_disk(mix: &mut Mix) {
    mix.machine.disk_stall = Duration::from_secs(3);
}

fn add_small_voter(mix: &mut Mix) {
    (mix.plan, mix.voter) = (MemoryPlan { limit: 2_048 * MIB }, Some(mix.plan));
}

fn needed_for(rule: Rule) -> (Mix, Fault) {
    use Fault::*;
    match rule {
        Rule::LargeCallsWait => (Mix::plain(LARGE_GET, 300, 1), NeedlessClosing),
        Rule::SizesAreSeparate => (Mix::plain(LARGE_PUT, 300, 1), SmallCallWaited),
        Rule::CallsWaitBelowCap => (Mix::plain(LARGE_GET, 1, 3_000), MoreMemoryRefused),
        Rule::CallsTakeTurns => (
            Mix::plain(LARGE_GET, 60, 1).with(|mix| {
                (mix.index_bytes, mix.machine.network_bytes_per_second) = (100 * MIB, 125 * MIB);
                (mix.floods[0].rounds, mix.floods[0].round_trip) = (1_000, Duration::ZERO);
            }),
            LargeCallStarved,
        ),
        Rule::FullConnectionsAreRejected => (Mix::plain(LARGE_PUT, 1, 5_000).with(stall_disk), NeedlessClosing),
        Rule::StreamsAreLimited => (Mix::plain(Call::Watch { bytes: 300 * MIB as usize }, 1, 1), NeedlessClosing),
        Rule::SortsAreLimited => (Mix::plain(Call::Sort { bytes: 200 * MIB as usize }, 8, 1), AboveLimit),
        Rule::ConnectionsAreLimited => (Mix::plain(Call::Watch { bytes: 400 }, 9_000, 1), NeedlessClosing),
        Rule::SharesFollowMeasurement => {
            (Mix::plain(LARGE_GET, 300, 1).with(|mix| mix.machine.program_bytes = 180 * MIB), NeedlessClosing)
        }
        Rule::GrantsGiveWay => {
            (Mix::plain(LARGE_GET, 300, 1).with(|mix| mix.machine.program_bytes = 226 * MIB), NeedlessClosing)
        }
        Rule::ValuesGiveWay => (
            Mix::plain(IMPORT, 10, 30).with(|mix| {
                (mix.plan, mix.index_bytes) = (MemoryPlan { limit: 2_048 * MIB }, 1_600 * MIB);
            }),
            AboveLimit,
        ),
        Rule::FilesInMemoryAreLimited => (Mix::plain(LARGE_PUT, 300, 1).with(|mix| mix.has_tmpfs = true), AboveLimit),
        Rule::SmallestVoterDecides => (Mix::plain(IMPORT, 10, 100).with(add_small_voter), VoterAboveLimit),
        Rule::LogFollowsIndex => (Mix::plain(IMPORT, 10, 100).with(add_small_voter), VoterAboveLimit),
        Rule::WritesFitAnyVoter => (
            Mix::plain(Call::Put { bytes: 1_400_000, growth: 4 }, 100, 3)
                .with(|mix| (mix.index_bytes, mix.machine.program_bytes) = (160 * MIB, 50 * MIB)),
            AboveLimit,
        ),
        Rule::LogFollowsLatency => {
            (Mix::plain(LARGE_PUT, 500, 1).with(|mix| mix.plan = MemoryPlan { limit: 2_048 * MIB }), LogIsLong)
        }
        Rule::StalledHoldersAreClosed => {
            (Mix::plain(LARGE_GET, 300, 1).with(|mix| mix.floods[0].is_stalled = true), LargeCallStarved)
        }
        Rule::HoldersAreEvicted => (Mix::plain(Call::Watch { bytes: 200_000 }, 6_000, 1), AboveLimit),
        Rule::ConnectionsGiveWay => (
            Mix::plain(Call::Put { bytes: 100_000, growth: 0 }, 1_000, 1).with(|mix| {
                (mix.index_bytes, mix.machine.program_bytes, mix.floods[0].rounds) = (84 * MIB, 144 * MIB, 5);
            }),
            AboveLimit,
        ),
        Rule::CountsAreDistrusted => (Mix::plain(Call::Miscounted { bytes: 1_400_000 }, 10, 30), AboveLimit),
        Rule::ThreadsMeasure => (
            Mix::plain(Call::Put { bytes: 60_000, growth: 0 }, 6_000, 1).with(|mix| {
                mix.machine.measuring_delay = Duration::from_millis(50);
                mix.floods[0].round_trip = Duration::from_millis(300);
            }),
            AboveLimit,
        ),
        Rule::RequestsAreDropped => {
            (Mix::plain(Call::Forwarded { bytes: 60_000 }, 1_000, 10).with(stall_disk), AboveLimit)
        }
    }
}

/// Either [`Rule::ConnectionsGiveWay`] or [`Rule::RequestsAreDropped`] saves the member from this mix.
#[test]
fn thousands_of_connections_with_one_forwarded_call_end_no_member() {
    assert_eq!(run(Mix::plain(Call::Forwarded { bytes: 60_000 }, 6_000, 1).with(stall_disk)).0, None);
}

#[test]
fn each_rule_is_missed_when_it_is_switched_off() {
    let fault_without = |switched_off, rule| {
        SWITCHED_OFF.set(switched_off);
        run(needed_for(rule).0).0
    };
    let outcomes = Rule::ALL.map(|rule| (rule, fault_without(None, rule), fault_without(Some(rule), rule)));
    let unexpected =
        outcomes.iter().filter(|(rule, with, without)| (*with, *without) != (None, Some(needed_for(*rule).1)));
    assert_eq!(Vec::from_iter(unexpected), Vec::<&(_, _, _)>::new());
}
