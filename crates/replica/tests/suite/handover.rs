//! A leader that is stuck resigns only for a member that can be elected and will do better, and not again soon after.

use kvorum_base::clock::MemberTime;

use crate::cluster::{Answer, Cluster};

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
