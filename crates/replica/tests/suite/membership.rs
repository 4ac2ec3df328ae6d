//! Terms and changes of the membership are durable before anybody learns of them.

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
                member == 2 && write.entries.is_empty() && write.hard_state.is_some_and(|state| state.commit > 3)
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
    cluster.act(1, |raft, _| raft.consensus_mut().transfer_leader(2));
    // Member 2 wins and commits its removal, entry 4. Member 1 does not hear of that.
    cluster.holds = |from, message| from == 2 && message.commit() >= 4;
    cluster.stalls = |_, _| false;
    cluster.settle();
    assert_eq!((cluster.leader(2), cluster.members[&2].raft.consensus().commit_index()), (2, 5));
    assert_eq!(cluster.members[&2].reader.members().members.len(), 2, "member 1 still needs its vote");
    // With a longer log it would refuse that vote.
    cluster.put(2);
    cluster.holds = |from, message| from == 2 && message.term() == 3 && message.commit() >= 4;
    cluster.pass(6_000);
    let put = cluster.put(1);
    assert_eq!((cluster.answer(put), cluster.members[&1].reader.members().members.len()), (Some(Answer::Applied), 1));
}
