//! The benchmark of availability stages its events on real clusters, and its clients see what those must cost. No test
//! here expects that anything is fast.

use std::time::Duration;

use kvorum_interop::availability::cost::{Cost, Outcome};
use kvorum_interop::availability::schedule::Target::{Follower, Leader};
use kvorum_interop::availability::schedule::{Event, Round, SINGLE_FAILURES, Step};
use kvorum_interop::availability::{Setup, run};
use kvorum_interop::programs::Programs;
use kvorum_testkit::profile::Profile;
use kvorum_testkit::{Folder, tools};

/// Returns the costs, or `None` if the test is skipped.
fn measure(programs: Programs, events: &[Event]) -> Option<Vec<Cost>> {
    let _alone = crate::ONE_AT_A_TIME.blocking_lock();
    let setup = Setup {
        go_client: tools::or_skip(tools::go_program("availability"))?,
        before_upgrade: programs.server.clone(),
        has_auto_repair: programs.is_kvorum(),
        has_proxy: events.iter().all(|event| SINGLE_FAILURES.contains(event)),
        programs,
        timeout: Duration::from_secs(45),
    };
    let steps = events.iter().map(|&event| Step { event, is_one_down: false }).collect();
    let round = Round { members: 3, profile: Profile::LOCAL, steps };
    Some(run(&round, &setup, &Folder::new()).expect("the round is measured"))
}

fn outcomes(costs: &[Cost]) -> Vec<Outcome> {
    costs.iter().map(|cost| cost.outcome).collect()
}

#[test]
fn both_clients_see_a_lost_quorum_and_a_restore() {
    let events =
        [Event::MachineFails(Leader), Event::Freeze(Follower), Event::Restore, Event::MachineReturns, Event::EmptyDisk];
    let Some(costs) = measure(Programs::of_workspace(), &events) else { return };
    assert_eq!(outcomes(&costs), [Outcome::Recovered; 5], "{costs:#?}");
    for losses in &costs[1].clients {
        assert!(losses.without_writes > Duration::from_secs(2) && !losses.failures.is_empty(), "{costs:#?}");
    }
    assert!(costs[2].clients.iter().all(|losses| losses.ended_watches > 0), "{costs:#?}");
}

#[test]
fn routine_work_raises_no_warning() {
    let events =
        [&[Event::Restart(Follower); 3][..], &[Event::MoveLeader, Event::Grow, Event::Shrink(Leader), Event::Replace]];
    let Some(costs) = measure(Programs::of_workspace(), &events.concat()) else { return };
    assert_eq!(outcomes(&costs), [Outcome::Recovered; 7], "{costs:#?}");
    assert!(costs.iter().all(|cost| cost.false_alarms.is_empty()), "{costs:#?}");
}

#[test]
fn a_member_that_serves_damaged_data_needs_a_command_and_ends_the_round() {
    let Some(etcd) = tools::or_skip(Programs::of_etcd()) else { return };
    let Some(costs) = measure(etcd, &[Event::Backup, Event::FlippedBit(Follower), Event::Backup]) else { return };
    assert_eq!(outcomes(&costs), [Outcome::Recovered, Outcome::NeedsCommand], "{costs:#?}");
}

#[test]
fn a_member_that_is_cut_off_costs_gos_client_calls_and_executes_no_write_twice() {
    let Some(costs) = measure(Programs::of_workspace(), &[Event::CutOff(Follower), Event::Crash(Leader)]) else {
        return;
    };
    assert_eq!(outcomes(&costs), [Outcome::Recovered; 2], "{costs:#?}");
    assert!(!costs[0].clients[0].failures.is_empty(), "{costs:#?}");
    for cost in &costs {
        let twice = cost.clients.iter().chain(&cost.behind_proxy).map(|losses| losses.executed_twice);
        assert_eq!(Vec::from_iter(twice), [0; 4], "{costs:#?}");
    }
}
