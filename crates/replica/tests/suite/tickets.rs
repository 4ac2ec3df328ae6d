//! A write with a ticket is executed at most once, however its attempts travel.

use kvorum_api::etcdserverpb::{InternalRaftRequest, PutRequest};
use kvorum_api::raftpb::MessageType;
use kvorum_api::tickets::{Floor, Ticket, WriteId};
use kvorum_api::{EtcdError, HistoryName, LogIndex};
use kvorum_replica::{NotExecuted, ReplicaConfig};

use crate::cluster::{Answer, Cluster, isolates};
use crate::support::config;

const REFUSED: Option<Answer> = Some(Answer::NotExecuted(NotExecuted::TicketRefused));

fn ticket(cluster: &Cluster, member: u64, id: u64) -> Ticket {
    let floor = cluster.members[&member].raft.floor().expect("the leader takes tickets");
    Ticket { id: WriteId([7, id]), floor, is_repetition: false }
}

fn again(ticket: Ticket) -> Ticket {
    Ticket { is_repetition: true, ..ticket }
}

fn put(cluster: &mut Cluster, member: u64, ticket: Ticket) -> usize {
    put_with_lease(cluster, member, ticket, 0)
}

fn put_with_lease(cluster: &mut Cluster, member: u64, ticket: Ticket, lease: i64) -> usize {
    let put = Some(PutRequest { key: "k".into(), lease, ..PutRequest::default() });
    cluster.propose_with_ticket(member, ticket, InternalRaftRequest { put, ..InternalRaftRequest::default() })
}

fn executed_puts(cluster: &Cluster) -> i64 {
    cluster.members.values().map(|member| member.reader.revision()).max().expect("there are members") - 1
}

#[test]
fn all_attempts_get_the_outcome_of_the_one_entry() {
    for (first, second) in [(1, 2), (2, 1), (2, 3)] {
        let mut cluster = Cluster::new(3);
        let ticket = ticket(&cluster, first, 1);
        cluster.holds = |_, message| message.r#type() == MessageType::MsgAppResp;
        let overlapping = [put(&mut cluster, first, ticket), put(&mut cluster, second, again(ticket))];
        cluster.heal();
        cluster.pass(100);
        let later = put(&mut cluster, 3, again(ticket));

        for waiter in [overlapping[0], overlapping[1], later] {
            assert_eq!(cluster.answer(waiter), Some(Answer::Applied), "at {first} and {second}");
        }
        assert_eq!(executed_puts(&cluster), 1);
    }
}

#[test]
fn an_error_is_an_outcome_too() {
    let mut cluster = Cluster::new(3);
    let ticket = ticket(&cluster, 2, 1);
    put_with_lease(&mut cluster, 2, ticket, 5);
    cluster.grant(1, 5, 60);
    let repeated = put_with_lease(&mut cluster, 3, again(ticket), 5);
    assert_eq!(
        (cluster.answer(repeated), executed_puts(&cluster)),
        (Some(Answer::Refused(EtcdError::LeaseNotFound)), 0)
    );
}

#[test]
fn a_new_leader_knows_the_writes_that_it_has_not_applied() {
    let mut cluster = Cluster::new(3);
    let ticket = ticket(&cluster, 1, 1);
    cluster.stalled_stores = vec![2, 3];
    put(&mut cluster, 1, ticket);
    cluster.move_leader(1, 2);

    let repeated = put(&mut cluster, 3, again(ticket));
    cluster.heal();
    assert_eq!((cluster.answer(repeated), executed_puts(&cluster)), (Some(Answer::Applied), 1));
}

#[test]
fn a_follower_proposes_to_a_new_leader_without_waiting_for_a_tick() {
    let mut cluster = Cluster::new(3);
    cluster.move_leader(1, 2);
    let ticket = ticket(&cluster, 3, 1);
    let waiter = put(&mut cluster, 3, ticket);
    assert_eq!(cluster.answer(waiter), Some(Answer::Applied));
}

#[test]
fn a_first_attempt_that_arrives_after_the_leader_has_forgotten_its_repetition_is_dropped() {
    let mut cluster = Cluster::with_config(3, ReplicaConfig { recent_writes_bytes_max: 256, ..config() });
    let late = ticket(&cluster, 3, 0);
    cluster.holds = |from, message| from == 3 && message.r#type() == MessageType::MsgProp;
    put(&mut cluster, 3, late);
    put(&mut cluster, 1, again(late));
    for id in 1..=20 {
        let ticket = ticket(&cluster, 1, id);
        put(&mut cluster, 1, ticket);
    }

    cluster.heal();
    let too_late = put(&mut cluster, 2, again(late));
    assert_eq!((cluster.answer(too_late), executed_puts(&cluster)), (REFUSED, 21));
}

#[test]
fn a_first_attempt_needs_a_floor_that_the_most_forgetful_member_reaches() {
    let bytes_max = |id| if id == 3 { 256 } else { 1 << 20 };
    let mut cluster =
        Cluster::with_configs(3, |id| ReplicaConfig { recent_writes_bytes_max: bytes_max(id), ..config() });
    let idle = ticket(&cluster, 2, 0);
    for id in 1..=5 {
        let ticket = ticket(&cluster, 1, id);
        put(&mut cluster, 1, ticket);
    }
    cluster.pass(300);

    let renewed = ticket(&cluster, 2, 0);
    let waiters = [idle, renewed].map(|ticket| put(&mut cluster, 2, ticket));
    assert_eq!(waiters.map(|waiter| cluster.answer(waiter)), [REFUSED, Some(Answer::Applied)]);
}

#[test]
fn a_floor_of_another_history_or_beyond_the_log_is_refused() {
    let mut cluster = Cluster::new(3);
    let good = ticket(&cluster, 1, 1);
    let floors = [Floor { history: HistoryName(77), ..good.floor }, Floor { index: LogIndex(1_000), ..good.floor }];
    for (member, floor) in [1, 2].into_iter().flat_map(|member| floors.map(|floor| (member, floor))) {
        let waiter = put(&mut cluster, member, Ticket { floor, ..good });
        assert_eq!(cluster.answer(waiter), REFUSED);
        put(&mut cluster, member, again(Ticket { floor, ..good }));
    }
    assert_eq!(executed_puts(&cluster), 0);
}

/// etcd knows no tickets.
#[test]
fn nothing_is_proposed_to_a_leader_that_announces_no_tickets() {
    let mut cluster = Cluster::new(3);
    let ticket = ticket(&cluster, 2, 1);
    cluster.holds = isolates::<1>;
    cluster.pass(100);
    cluster.network.iter_mut().for_each(|(_, message)| message.floor_min = None);
    cluster.heal();

    let waiters = [ticket, again(ticket)].map(|ticket| put(&mut cluster, 2, ticket));
    assert_eq!(waiters.map(|waiter| cluster.answer(waiter)), [REFUSED, REFUSED]);
    assert_eq!(cluster.members[&2].raft.floor(), None);
}
