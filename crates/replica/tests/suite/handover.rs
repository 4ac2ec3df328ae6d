//! A leader that is stuck resigns only for a member that can be elected and will do better, and not again soon after.
//! One that avoids leadership resigns whenever a member that does not can take over.

use kvorum_base::clock::MemberTime;
use kvorum_replica::ReplicaConfig;

use crate::cluster::{Answer, Cluster, isolates};
use crate::support::config;

/// The leader's disk stalls, and those of the others complete a sync every `sync_milliseconds`.
fn leader_after_slow_syncs(sync_milliseconds: u64) -> u64 {
    let mut cluster = Cluster::new(3);
    cluster.stalls = |_, _| true;
    cluster.put(2);
    while cluster.now < MemberTime::from_millis(20_000) {
        // A sync covers what had arrived when it began.
        let covered = [2, 3].map(|id| cluster.members[&id].writes.len());
        cluster.pass(sync_milliseconds);
        for (id, writes) in [2, 3].into_iter().zip(covered) {
            cluster.complete_writes(id, writes);
        }
    }
    cluster.leader(2)
}

#[test]
fn a_stalled_leader_stays_if_the_others_are_too_slow_for_an_election() {
    assert_eq!([200, 800, 2_300].map(leader_after_slow_syncs), [3, 1, 1]);
}

/// Stalls the disk of the leader for a time. Returns whether another member leads afterwards.
fn hands_over(cluster: &mut Cluster, milliseconds: u64) -> bool {
    let leader = cluster.leader(1);
    cluster.stalls = match leader {
        1 => |member, _| member == 1,
        2 => |member, _| member == 2,
        _ => |member, _| member == 3,
    };
    cluster.put(leader);
    cluster.pass(milliseconds);
    cluster.heal();
    cluster.pass(200);
    cluster.leader(1) != leader
}

#[test]
fn after_a_handover_only_a_long_stall_causes_another_within_a_minute() {
    let mut cluster = Cluster::new(3);
    assert!(!hands_over(&mut cluster, 900), "less than an election timeout");
    assert!(hands_over(&mut cluster, 1_300));
    for _ in 0..8 {
        assert!(!hands_over(&mut cluster, 6_900));
    }
    assert!(!hands_over(&mut cluster, 1_300));
    cluster.pass(2_000);
    assert!(hands_over(&mut cluster, 1_300));
    assert!(hands_over(&mut cluster, 7_300));
}

#[test]
fn an_operators_transfer_does_not_delay_a_handover() {
    let mut cluster = Cluster::new(3);
    cluster.ask_to_move(1, Some(2));
    assert!(hands_over(&mut cluster, 1_300));
}

#[test]
fn a_leader_whose_database_is_far_behind_hands_over_and_loses_no_write() {
    let mut cluster = Cluster::new(3);
    cluster.act(1, |raft, _| raft.record_database_backlog(usize::MAX));
    let puts = [cluster.put(1), cluster.put(2)];
    cluster.pass(3_000);
    assert_eq!((cluster.leader(2), puts.map(|put| cluster.answer(put))), (1, [None, None]));
    cluster.pass(1_000);
    assert_eq!((cluster.leader(2), cluster.answer(puts[1])), (3, Some(Answer::Applied)));
    cluster.act(1, |raft, _| raft.record_database_backlog(0));
    cluster.pass(300);
    assert_eq!(puts.map(|put| cluster.answer(put)), [Some(Answer::Applied), Some(Answer::Applied)]);
}

/// The member 1 leads three members, of which these have `--avoid-leadership`.
fn with_avoiding(members: &[u64]) -> Cluster {
    Cluster::with_configs(3, |id| ReplicaConfig { avoids_leadership: members.contains(&id), ..config() })
}

/// The leader that the member 3 knows after this time, and how many terms have begun meanwhile.
fn leader_and_elections(cluster: &mut Cluster, milliseconds: u64) -> (u64, u64) {
    let term = |cluster: &Cluster| cluster.members[&3].raft.consensus().term().0;
    let before = term(cluster);
    cluster.pass(milliseconds);
    (cluster.leader(3), term(cluster) - before)
}

#[test]
fn a_member_that_avoids_leadership_accepts_it_and_hands_it_to_one_that_does_not() {
    let mut cluster = with_avoiding(&[2, 3]);
    let moved = cluster.ask_to_move(1, Some(3));
    assert_eq!(cluster.answer(moved), Some(Answer::Moved(Ok(()))));
    assert_eq!(leader_and_elections(&mut cluster, 300), (1, 1));
    assert_eq!(leader_and_elections(&mut cluster, 20_000), (1, 0));
}

#[test]
fn members_that_all_avoid_leadership_keep_their_leader_and_write_nothing() {
    let mut cluster = with_avoiding(&[1, 2, 3]);
    let last_index = cluster.members[&1].raft.consensus().last_index();
    assert_eq!(leader_and_elections(&mut cluster, 20_000), (1, 0));
    assert_eq!(cluster.members[&1].raft.consensus().last_index(), last_index);
}

#[test]
fn a_member_that_avoids_leadership_leads_until_another_can() {
    let faults: [fn(&mut Cluster); 3] = [
        |cluster| cluster.holds = isolates::<1>,
        |cluster| cluster.stalls = |member, _| member == 1,
        |cluster| {
            cluster.stalled_stores = vec![1];
            cluster.put(2);
            cluster.pass(8_000);
        },
    ];
    for (number, fault) in faults.into_iter().enumerate() {
        let mut cluster = with_avoiding(&[2, 3]);
        let is_isolation = number == 0;
        if !is_isolation {
            fault(&mut cluster);
        }
        cluster.move_leader(1, 3);
        if is_isolation {
            fault(&mut cluster);
        }
        for _ in 0..200 {
            let put = cluster.put(2);
            assert_eq!((cluster.answer(put), leader_and_elections(&mut cluster, 100)), (Some(Answer::Applied), (3, 0)));
        }
        cluster.heal();
        assert_eq!(leader_and_elections(&mut cluster, 1_500), (1, 1), "fault {number}");
    }
}

#[test]
fn a_member_that_avoids_leadership_is_the_last_choice_of_a_leader_that_stalls_or_stops() {
    let mut cluster = with_avoiding(&[3]);
    assert!(hands_over(&mut cluster, 1_300));
    assert_eq!(cluster.members[&3].raft.consensus().term().0, 3, "the member 2 was the first choice");

    // The other answer is late.
    let mut cluster = with_avoiding(&[3]);
    cluster.holds = isolates::<2>;
    cluster.ask_to_move(1, None);
    cluster.heal();
    assert_eq!(cluster.leader(3), 2);

    // The other member is dead. The one that stops does not get the leadership back.
    let mut cluster = with_avoiding(&[3]);
    cluster.holds = isolates::<2>;
    cluster.ask_to_move(1, None);
    assert_eq!(leader_and_elections(&mut cluster, 20_000), (3, 1));

    cluster.members.get_mut(&1).expect("it runs").raft.end_retirement();
    assert_eq!(leader_and_elections(&mut cluster, 20_000), (1, 1), "it can serve again");
}
