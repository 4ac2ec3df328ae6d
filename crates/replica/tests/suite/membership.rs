//! Terms and changes of the membership are durable before anybody learns of them, and an administrative call works
//! right after any other.

use kvorum_api::raftpb::{Message, MessageType};
use kvorum_api::{EtcdError, LogIndex, MemberId};
use kvorum_replica::NotExecuted;

use crate::cluster::{Answer, Cluster, isolates};

#[test]
fn the_late_removal_of_a_deposed_leader_blocks_no_write() {
    for successor in [2, 3] {
        let mut cluster = Cluster::new(3);
        cluster.holds = isolates::<1>;
        cluster.remove(1, 2);
        cluster.pass(3_000);
        cluster.move_leader(cluster.leader(3), successor);
        cluster.heal();
        for member in 1..=3 {
            let put = cluster.put(member);
            assert_eq!(cluster.answer(put), Some(Answer::Applied), "at {member}, while {successor} leads");
        }
    }
}

/// Whoever is asked and whoever leaves: after a crash the other could never again get a vote.
#[test]
fn one_of_two_is_removed_only_once_the_other_cannot_forget_it() {
    for (asked, leaves) in [(1, 1), (1, 2), (2, 1), (2, 2)] {
        let mut cluster = Cluster::new(2);
        let stays = 3 - leaves;
        cluster.stalls = match stays {
            1 => |member, write| member == 1 && write.entries.is_empty(),
            _ => |member, write| {
                member == 2
                    && write.entries.is_empty()
                    && write.hard_state.is_some_and(|state| state.commit > LogIndex(3))
            },
        };
        let removal = cluster.remove(asked, leaves);
        cluster.read(leaves);
        cluster.pass(300);
        let index = cluster.members[&stays].raft.consensus().commit_index();
        assert!(cluster.durable[&stays].commit < index, "the write of the commit index has stalled");
        assert_eq!(cluster.answer(removal), None);
        assert_eq!(cluster.members[&leaves].reader.members().members.len(), 2);
        cluster.heal();
        assert_eq!((cluster.answer(removal), cluster.durable[&stays].commit), (Some(Answer::Applied), index));
        let put = cluster.put(stays);
        assert_eq!(cluster.answer(put), Some(Answer::Applied));
    }
}

#[test]
fn a_leader_that_cannot_store_the_commit_of_a_change_hands_over() {
    let mut cluster = Cluster::new(5);
    cluster.stalls = |member, write| member == 1 && write.entries.is_empty();
    let removal = cluster.remove(2, 3);
    cluster.pass(2_000);
    assert_eq!((cluster.answer(removal), cluster.leader(2)), (Some(Answer::Applied), 5));
}

#[test]
fn writes_wait_for_the_successor_of_a_removed_leader() {
    let mut cluster = Cluster::new(3);
    cluster.remove(2, 1);
    cluster.holds = isolates::<1>;
    let put = cluster.put(2);
    cluster.pass(1_000);
    assert_eq!(cluster.answer(put), Some(Answer::Applied));
}

#[test]
fn a_leader_of_two_that_inherits_its_own_removal_stays_until_the_other_knows() {
    let mut cluster = Cluster::new(2);
    cluster.stalls = |member, _| member == 1;
    cluster.remove(1, 2);
    cluster.act(1, |raft, _| raft.consensus_mut().transfer_leader(MemberId(2)));
    // Member 2 wins and commits its removal, entry 4. Member 1 does not hear of that.
    cluster.holds = |from, message| from == 2 && message.commit() >= 4;
    cluster.stalls = |_, _| false;
    cluster.settle();
    assert_eq!((cluster.leader(2), cluster.members[&2].raft.consensus().commit_index().0), (2, 5));
    assert_eq!(cluster.members[&2].reader.members().members.len(), 2, "member 1 still needs its vote");
    // With a longer log it would refuse that vote.
    cluster.put(2);
    cluster.holds = |from, message| from == 2 && message.term() == 3 && message.commit() >= 4;
    cluster.pass(6_000);
    let put = cluster.put(1);
    assert_eq!((cluster.answer(put), cluster.members[&1].reader.members().members.len()), (Some(Answer::Applied), 1));
}

/// The follower is first, and the leader's own removal waits until it is alone.
#[test]
fn of_two_voters_that_are_removed_at_the_same_time_one_stays() {
    let mut cluster = Cluster::new(2);
    cluster.stalls = |member, _| member == 2;
    let first = cluster.remove(2, 2);
    let second = cluster.remove(1, 1);
    cluster.heal();
    cluster.pass(1_000);
    assert_eq!(cluster.answer(first), Some(Answer::Applied));
    assert_eq!(cluster.answer(second), Some(Answer::Refused(EtcdError::MemberNotEnoughStarted)));
    let put = cluster.put(1);
    assert_eq!(cluster.answer(put), Some(Answer::Applied));
}

#[test]
fn a_change_waits_until_the_leader_has_applied_the_one_before() {
    let mut cluster = Cluster::new(5);
    cluster.stalled_stores = vec![1];
    let first = cluster.remove(2, 5);
    assert_eq!(cluster.answer(first), Some(Answer::Applied));
    let second = cluster.remove(2, 4);
    cluster.pass(500);
    cluster.heal();
    assert_eq!(cluster.answer(second), Some(Answer::Applied));
}

#[test]
fn a_change_waits_for_the_successor_of_a_removed_leader() {
    let mut cluster = Cluster::new(4);
    cluster.remove(2, 1);
    cluster.holds = isolates::<1>;
    let removal = cluster.remove(2, 4);
    cluster.pass(2_000);
    assert_eq!(cluster.answer(removal), Some(Answer::Applied));
}

/// Each alone leaves a majority of voters that run.
#[test]
fn changes_that_overlap_do_not_cost_the_quorum() {
    let mut cluster = Cluster::strict(2);
    cluster.holds = |_, message| message.to() > 2;
    cluster.stalls = |member, _| member == 2;
    let additions = [cluster.add(1, false), cluster.add(1, false)];
    cluster.stalls = |_, _| false;
    cluster.pass(7_000);
    let refused = Answer::NotExecuted(NotExecuted::Refused(EtcdError::Unhealthy));
    assert_eq!(additions.map(|addition| cluster.answer(addition)), [Some(Answer::Applied), Some(refused)]);
    let put = cluster.put(2);
    assert_eq!(cluster.answer(put), Some(Answer::Applied));
}

#[test]
fn changes_that_wait_for_their_turn_are_limited() {
    let mut cluster = Cluster::new(3);
    cluster.stalled_stores = vec![1];
    cluster.remove(1, 9);
    let waiting: Vec<usize> = (0..65).map(|_| cluster.remove(1, 9)).collect();
    assert_eq!(cluster.answer(waiting[63]), None);
    assert_eq!(cluster.answer(waiting[64]), Some(Answer::NotExecuted(NotExecuted::Overloaded)));
}

/// If the leader is etcd, the order is sent once. If the learner is, it is forgotten at once.
#[test]
fn leadership_moves_to_a_learner_that_has_not_applied_its_promotion() {
    for loses_first_order in [false, true] {
        let mut cluster = Cluster::new(1);
        cluster.add(1, true);
        cluster.pass(200);
        cluster.stalled_stores = vec![2];
        let promotion = cluster.promote(1, 2);
        assert_eq!(cluster.answer(promotion), Some(Answer::Applied));
        let is_order = |_, message: &Message| message.r#type() == MessageType::MsgTimeoutNow;
        if loses_first_order {
            cluster.holds = is_order;
        }
        let moved = cluster.ask_to_move(1, Some(2));
        cluster.network.clear();
        cluster.holds = if loses_first_order { |_, _| false } else { is_order };
        cluster.stalled_stores.clear();
        cluster.pass(200);
        assert_eq!((cluster.answer(moved), cluster.leader(1)), (Some(Answer::Moved(Ok(()))), 2));
    }
}

#[test]
fn a_new_leader_promotes_a_learner_that_it_has_not_heard_from_yet() {
    let mut cluster = Cluster::new(3);
    cluster.add(1, true);
    cluster.pass(200);
    cluster.holds = isolates::<4>;
    cluster.move_leader(1, 2);
    let refused = |error| Some(Answer::NotExecuted(NotExecuted::Refused(error)));
    let at_follower = cluster.promote(1, 4);
    assert_eq!(cluster.answer(at_follower), refused(EtcdError::NotLeader));
    let of_stranger = cluster.promote(2, 9);
    assert_eq!(cluster.answer(of_stranger), refused(EtcdError::MemberNotFound));
    let in_vain = cluster.promote(2, 4);
    cluster.pass(1_000);
    assert_eq!(cluster.answer(in_vain), refused(EtcdError::LearnerNotReady));
    cluster.move_leader(2, 3);
    let promotion = cluster.promote(3, 4);
    cluster.heal();
    assert_eq!(cluster.answer(promotion), Some(Answer::Applied));
}

#[test]
fn a_learner_with_all_committed_entries_is_promoted_during_a_burst_of_writes() {
    let mut cluster = Cluster::new(3);
    cluster.add(1, true);
    cluster.pass(200);
    cluster.stalls = |member, _| member != 1;
    for _ in 0..10 {
        cluster.put(1);
    }
    let promotion = cluster.promote(1, 4);
    cluster.heal();
    assert_eq!(cluster.answer(promotion), Some(Answer::Applied));
}

#[test]
fn a_transfer_to_a_member_that_is_down_delays_no_write() {
    let mut cluster = Cluster::new(3);
    cluster.holds = isolates::<3>;
    cluster.pass(300);
    let in_vain = cluster.ask_to_move(1, Some(3));
    let put = cluster.put(1);
    assert_eq!(cluster.answer(put), Some(Answer::Applied));
    cluster.pass(7_000);
    assert_eq!(cluster.answer(in_vain), Some(Answer::Moved(Err(EtcdError::TimeoutLeaderTransfer))));
    let to_stranger = cluster.ask_to_move(1, Some(9));
    assert_eq!(cluster.answer(to_stranger), Some(Answer::Moved(Err(EtcdError::BadLeaderTransferee))));
    let to_any = cluster.ask_to_move(1, None);
    assert_eq!((cluster.answer(to_any), cluster.leader(1)), (Some(Answer::Moved(Ok(()))), 2));
}

#[test]
fn a_change_that_arrives_after_the_commit_of_another_does_not_cost_the_quorum() {
    let mut cluster = Cluster::strict(4);
    cluster.holds = isolates::<4>;
    cluster.paused = vec![4];
    // Both were checked against four voters.
    cluster.stalled_stores = vec![1, 3];
    cluster.remove(1, 2);
    cluster.remove(3, 3);
    cluster.stalled_stores.clear();
    cluster.pass(500);
    assert_eq!(cluster.members[&1].raft.consensus().conf_state().voters.len(), 3);
}

#[test]
fn a_change_that_has_waited_for_another_does_not_count_on_a_member_that_has_died_meanwhile() {
    let mut cluster = Cluster::strict(4);
    cluster.holds = |_, message| message.r#type() == MessageType::MsgHeartbeatResp;
    let first = cluster.remove(1, 3);
    let second = cluster.remove(1, 4);
    cluster.stalled_stores = vec![1];
    cluster.holds = |_, _| false;
    cluster.settle();
    cluster.holds = isolates::<2>;
    cluster.pass(300);
    cluster.stalled_stores.clear();
    cluster.pass(8_000);
    assert_eq!(cluster.answer(first), Some(Answer::Applied));
    assert_eq!(cluster.answer(second), Some(Answer::NotExecuted(NotExecuted::Refused(EtcdError::Unhealthy))));
    let put = cluster.put(1);
    assert_eq!(cluster.answer(put), Some(Answer::Applied));
}
