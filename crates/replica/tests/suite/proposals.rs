//! Every proposal is answered by its deadline, and "not executed" is true.

use std::time::Duration;

use kvorum_api::MemberId;
use kvorum_api::raftpb::MessageType;
use kvorum_replica::stalls::Stuck;
use kvorum_replica::{InDoubt, NotExecuted};

use crate::cluster::{Answer, Cluster, isolates};

#[test]
fn a_write_that_waited_too_long_for_a_leader_is_never_applied() {
    let mut cluster = Cluster::new(3);
    cluster.holds = isolates::<2>;
    cluster.pass(2_000);
    let at_a_tick = cluster.put(2);
    cluster.pass(100);
    let between_ticks = cluster.put(2);
    cluster.pass(6_900);
    let abandoned = cluster.put(2);
    let in_time = cluster.put(2);
    cluster.act(2, |raft, output| raft.withdraw(|waiter| *waiter == abandoned, output));
    assert_eq!(cluster.answer(between_ticks), None);
    cluster.now += Duration::from_millis(100);
    cluster.heal();
    for put in [at_a_tick, between_ticks, abandoned] {
        assert_eq!(cluster.answer(put), Some(Answer::NotExecuted(NotExecuted::Expired)));
    }
    assert_eq!((cluster.answer(in_time), cluster.members[&1].reader.revision()), (Some(Answer::Applied), 2));
}

#[test]
fn a_forwarded_write_times_out_in_doubt_and_leaves_no_waiter() {
    let mut cluster = Cluster::new(3);
    cluster.holds = isolates::<2>;
    cluster.stalled_stores = vec![2];
    let put = cluster.put(2);
    cluster.pass(7_000);
    assert_eq!(cluster.answer(put), Some(Answer::InDoubt(InDoubt::TimedOut)));
    assert_eq!(cluster.members[&2].shared.expected(), 0);
    cluster.heal();
    assert_eq!(cluster.members[&1].reader.revision(), 2);
}

#[test]
fn a_leader_whose_disk_stalls_hands_over_to_a_member_whose_disk_works() {
    let mut cluster = Cluster::new(5);
    cluster.stalls = |member, _| member == 1 || member == 5;
    cluster.put(2);
    cluster.holds = |_, message| message.r#type() == MessageType::MsgTimeoutNow;
    cluster.pass(1_200);
    let meanwhile = cluster.put(2);
    cluster.holds = |_, _| false;
    cluster.settle();
    assert_eq!((cluster.leader(2), cluster.answer(meanwhile)), (4, Some(Answer::Applied)));
    cluster.pass(3_000);
    assert_eq!([1, 2].map(|id| cluster.members[&id].raft.stuck()), [Some(Stuck::Log), None]);
    cluster.heal();
    cluster.pass(100);
    assert_eq!((cluster.leader(1), cluster.members[&1].raft.stuck()), (4, None));
}

#[test]
fn a_leader_stays_if_no_majority_could_replace_it_and_every_member_is_stuck() {
    let mut cluster = Cluster::new(3);
    cluster.stalls = |member, _| member != 3;
    let put = cluster.put(3);
    cluster.pass(4_000);
    assert_eq!([1, 3].map(|id| cluster.members[&id].raft.stuck()), [Some(Stuck::Log), Some(Stuck::Commit)]);
    cluster.heal();
    assert_eq!((cluster.leader(3), cluster.answer(put)), (1, Some(Answer::Applied)));
}

#[test]
fn a_leader_that_applies_nothing_hands_over_later_than_a_large_entry_takes() {
    let mut cluster = Cluster::new(3);
    cluster.stalled_stores = vec![1];
    cluster.put(2);
    cluster.pass(13_000);
    assert_eq!((cluster.leader(2), cluster.members[&1].raft.stuck()), (1, Some(Stuck::Apply)));
    cluster.pass(2_000);
    assert_eq!(cluster.leader(2), 3);
}

/// Member 3 needs entries or a database from the leader's disk, so no majority ever gets ahead of the leader.
#[test]
fn a_leader_whose_disk_stalls_hands_over_although_a_follower_lags() {
    for needs_database in [false, true] {
        let mut cluster = Cluster::new(3);
        cluster.act(1, |raft, _| raft.consensus_mut().limit_log_window(1));
        cluster.holds = isolates::<3>;
        for _ in 0..5 {
            cluster.put(1);
        }
        if needs_database {
            cluster.act(1, |raft, _| raft.consensus_mut().release_applied_log());
        }
        cluster.stalls = |member, _| member == 1;
        let put = cluster.put(2);
        cluster.pass(2_000);
        assert_eq!(cluster.leader(2), 1, "without member 3 no other leader could do better");
        cluster.network.clear();
        cluster.holds = |_, _| false;
        for _ in 0..20 {
            cluster.pass(100);
            cluster.act(1, |raft, _| raft.consensus_mut().report_snapshot(MemberId(3), false));
        }
        assert_eq!((cluster.leader(2), cluster.answer(put)), (2, Some(Answer::Applied)));
    }
}

#[test]
fn a_leader_whose_database_stalls_hands_over_only_if_a_member_needs_it() {
    let mut cluster = Cluster::new(3);
    cluster.act(1, |raft, _| raft.record_database_commit(Some(5)));
    cluster.holds = isolates::<3>;
    cluster.put(1);
    cluster.put(1);
    cluster.pass(10_000);
    assert_eq!(cluster.leader(2), 1);
    cluster.act(1, |raft, _| raft.consensus_mut().release_applied_log());
    cluster.network.clear();
    cluster.holds = |_, _| false;
    cluster.put(1);
    cluster.pass(6_000);
    cluster.act(1, |raft, _| raft.record_database_commit(Some(6)));
    cluster.pass(6_000);
    assert_eq!(cluster.leader(2), 1, "commits are slow, but they end");
    cluster.pass(2_000);
    assert_eq!((cluster.leader(3), cluster.members[&3].reader.revision()), (2, 4));
}
