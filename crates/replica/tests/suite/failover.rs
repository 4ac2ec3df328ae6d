//! Requests during a change of the leader: none goes to a leader that is known to be gone, and one that is lost with a
//! leader is applied once by the next.

use std::time::Duration;

use bytes::Bytes;
use kvorum_api::MemberId;
use kvorum_api::raftpb::{Message, MessageType};
use kvorum_replica::failover::LeaderContact;
use kvorum_replica::limits::PROPOSAL_COPIES_BYTES_MAX;
use kvorum_replica::{InDoubt, NotExecuted};

use crate::cluster::{Answer, Cluster, isolates};

const ELECTION_TIMEOUT: Duration = Duration::from_secs(1);

fn is_proposal(message: &Message) -> bool {
    message.r#type() == MessageType::MsgProp
}

/// How many puts a member has applied.
fn puts(cluster: &Cluster, member: u64) -> i64 {
    cluster.members[&member].reader.revision() - 1
}

fn report_leader_gone(cluster: &mut Cluster, member: u64) {
    cluster.act(member, |raft, _| raft.consensus_mut().report_gone(MemberId(1)));
}

/// Members 2 and 3 learn that the process of member 1 has ended, and elect member 3.
fn replace_leader(cluster: &mut Cluster) {
    cluster.act(2, |raft, _| raft.consensus_mut().set_avoids_leadership(true));
    [2, 3].into_iter().for_each(|member| report_leader_gone(cluster, member));
    assert_eq!(cluster.leader(2), 3);
}

fn wait_left(cluster: &Cluster, member: u64) -> Option<Duration> {
    cluster.members[&member].raft.leader_contact().wait_left(cluster.now)
}

/// etcd's leader acknowledges renewals for up to two election timeouts after it has lost its quorum.
#[test]
fn leases_outlast_the_last_renewal_by_a_leader_of_etcd_also_after_a_further_change_of_leader() {
    for (like_etcd, is_transferred, grace) in [(vec![], false, 1_000), (vec![1], false, 2_000), (vec![1], true, 2_000)]
    {
        let mut cluster = Cluster::new(3);
        cluster.like_etcd = like_etcd;
        cluster.grant(1, 7, 5);
        cluster.holds = isolates::<1>;
        replace_leader(&mut cluster);
        if is_transferred {
            cluster.move_leader(3, 2);
        }

        cluster.pass(5_000 + grace - 100);
        assert!(cluster.has_lease(2, 7), "{grace}");
        cluster.pass(700);
        assert!(!cluster.has_lease(2, 7), "{grace}");
    }
}

#[test]
fn nothing_is_forwarded_to_a_leader_that_is_gone() {
    let mut cluster = Cluster::new(3);
    cluster.holds = isolates::<1>;
    report_leader_gone(&mut cluster, 2);
    let requests = [cluster.put(2), cluster.remove(2, 1)];
    let read = cluster.read(2);
    assert!(!cluster.network.iter().any(|(_, message)| is_proposal(message)));

    replace_leader(&mut cluster);
    assert_eq!(requests.map(|request| cluster.answer(request)), [Some(Answer::Applied), Some(Answer::Applied)]);
    assert_eq!(cluster.answer(read), Some(Answer::Read(Ok(()))));
}

#[test]
fn a_false_report_delays_a_write_until_the_next_heartbeat() {
    let mut cluster = Cluster::new(3);
    report_leader_gone(&mut cluster, 2);
    let put = cluster.put(2);
    assert_eq!((cluster.answer(put), cluster.leader(2)), (None, 1));
    cluster.pass(100);
    assert_eq!((cluster.answer(put), cluster.leader(2)), (Some(Answer::Applied), 1));
}

#[test]
fn requests_that_are_lost_with_the_leader_are_applied_once_by_the_next() {
    let mut cluster = Cluster::new(3);
    cluster.holds = isolates::<1>;
    let requests = [cluster.put(2), cluster.put(3)];
    replace_leader(&mut cluster);
    assert!(requests.iter().all(|request| cluster.answer(*request) == Some(Answer::Applied)));

    // The first copies reach the former leader only after it has learnt of its successor.
    cluster.holds = |_, message| is_proposal(message);
    cluster.pass(200);
    assert_eq!(cluster.leader(1), 3);
    cluster.heal();
    assert_eq!([1, 2, 3].map(|member| puts(&cluster, member)), [2; 3]);
}

#[test]
fn a_late_proposal_is_dropped_although_its_leader_leads_again() {
    let mut cluster = Cluster::new(3);
    cluster.holds = |_, message| is_proposal(message) && message.to() == 1;
    let put = cluster.put(2);
    cluster.move_leader(1, 3);
    assert_eq!(cluster.answer(put), Some(Answer::Applied));
    cluster.move_leader(3, 1);
    cluster.heal();
    assert_eq!(puts(&cluster, 1), 1);
}

#[test]
fn a_write_that_the_next_leader_has_is_not_repeated() {
    let mut cluster = Cluster::new(3);
    cluster.holds = |from, message| isolates::<1>(from, message) && from != 1 && !is_proposal(message);
    cluster.stalled_stores = vec![2];
    let put = cluster.put(2);
    cluster.holds = isolates::<1>;
    replace_leader(&mut cluster);
    cluster.pass(1_000);
    cluster.heal();
    assert_eq!((cluster.answer(put), puts(&cluster, 3)), (Some(Answer::Applied), 1));
}

#[test]
fn a_deposed_leader_repeats_its_own_writes() {
    let mut cluster = Cluster::new(3);
    cluster.holds = isolates::<1>;
    let put = cluster.put(1);
    replace_leader(&mut cluster);
    cluster.heal();
    cluster.pass(200);
    assert_eq!((cluster.answer(put), puts(&cluster, 3)), (Some(Answer::Applied), 1));
}

/// etcd passes a proposal on to the next leader, at any later time.
#[test]
fn a_write_is_not_repeated_if_its_leader_may_pass_it_on() {
    let mut cluster = Cluster::new(3);
    cluster.holds = |_, message| message.r#type() == MessageType::MsgHeartbeat;
    cluster.move_leader(1, 3);
    cluster.pass(100);
    cluster.network.iter_mut().for_each(|(_, heartbeat)| heartbeat.log_term = None);
    cluster.heal();

    cluster.holds = |_, message| is_proposal(message) && message.to() == 3;
    let put = cluster.put(2);
    cluster.move_leader(3, 1);
    cluster.pass(1_000);
    assert_eq!(cluster.answer(put), None);
    cluster.heal();
    assert_eq!((cluster.answer(put), puts(&cluster, 1)), (Some(Answer::Applied), 1));
}

#[test]
fn a_write_is_not_repeated_if_its_client_has_left_or_its_member_stops() {
    let mut cluster = Cluster::new(3);
    cluster.holds = isolates::<1>;
    let [abandoned, at_stopping_member] = [cluster.put(3), cluster.put(2)];
    cluster.members[&3].shared.abandon(|waiter| *waiter == abandoned);
    cluster.act(2, |raft, _| raft.refuse_proposals());
    replace_leader(&mut cluster);
    assert!(matches!(cluster.answer(abandoned), Some(Answer::NotExecuted(_))));
    assert_eq!(cluster.answer(at_stopping_member), Some(Answer::NotExecuted(NotExecuted::NoLeader)));
    assert_eq!(puts(&cluster, 3), 0);
}

#[test]
fn a_repeated_write_keeps_its_deadline() {
    let mut cluster = Cluster::new(3);
    cluster.holds = |_, message| is_proposal(message);
    let put = cluster.put(2);
    cluster.pass(5_000);
    cluster.move_leader(1, 3);
    cluster.pass(2_000);
    assert_eq!(cluster.answer(put), Some(Answer::InDoubt(InDoubt::TimedOut)));
}

#[test]
fn copies_of_proposals_are_limited() {
    let mut cluster = Cluster::new(3);
    let value = Bytes::from(vec![0; PROPOSAL_COPIES_BYTES_MAX / 2 - 100]);
    cluster.holds = isolates::<1>;
    let writes = [(); 3].map(|()| cluster.put_value(3, value.clone()));
    replace_leader(&mut cluster);
    let expected = [Answer::Applied, Answer::Applied, Answer::NotExecuted(NotExecuted::Overloaded)];
    assert_eq!(writes.map(|write| cluster.answer(write)), expected.map(Some));
    assert_eq!(puts(&cluster, 3), 2);
}

#[test]
fn a_leader_is_expected_until_an_election_has_had_one_timeout() {
    let mut cluster = Cluster::new(3);
    assert_eq!(cluster.members[&2].raft.leader_contact(), LeaderContact::Present);
    cluster.holds = isolates::<2>;
    report_leader_gone(&mut cluster, 2);
    assert_eq!(wait_left(&cluster, 2), Some(2 * ELECTION_TIMEOUT));
    cluster.act(2, |raft, _| raft.consensus_mut().campaign());
    assert_eq!(wait_left(&cluster, 2), Some(ELECTION_TIMEOUT));

    cluster.pass(1_000);
    for _ in 0..50 {
        assert_eq!(wait_left(&cluster, 2), None, "further elections extend no wait");
        cluster.pass(100);
    }
    cluster.heal();
    cluster.pass(100);
    assert_eq!(cluster.members[&2].raft.leader_contact(), LeaderContact::Present);
}
