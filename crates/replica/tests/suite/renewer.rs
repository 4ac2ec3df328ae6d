//! No renewal holds up another one on its way to the leader.

use std::collections::VecDeque;
use std::time::Duration;

use kvorum_api::{EtcdError, LeaseId, MemberId, RenewalOutcome};
use kvorum_base::clock::MemberTime;
use kvorum_replica::ReplicaConfig;
use kvorum_replica::leases::renewer::{RenewalRequest, Renewer, RenewerOutput, Response, StreamId};
use kvorum_replica::limits::{RENEWAL_LISTS_MAX, RENEWALS_PER_STEP_MAX, SINGLE_RENEWALS_MAX};

const TIMELY: i64 = -7;

const RENEWED: RenewalOutcome = RenewalOutcome::Renewed { ttl_seconds: 5 };

/// A member whose waiters are the ids of their leases.
struct Follower {
    renewer: Renewer<i64>,
    output: RenewerOutput<i64>,
    now: MemberTime,
    leader: u64,
}

impl Follower {
    fn new() -> Self {
        Self {
            renewer: Renewer::new(ReplicaConfig::new(Duration::from_secs(1))),
            output: RenewerOutput::default(),
            now: MemberTime::START,
            leader: 2,
        }
    }

    fn renew(&mut self, ids: impl IntoIterator<Item = i64>) -> Vec<RenewalRequest> {
        self.renew_on(StreamId(0), ids)
    }

    fn renew_on(&mut self, stream: StreamId, ids: impl IntoIterator<Item = i64>) -> Vec<RenewalRequest> {
        ids.into_iter().for_each(|id| self.renewer.renew(self.now, stream, LeaseId(id), id));
        self.pass(0)
    }

    fn respond(&mut self, request: &RenewalRequest, response: Response) -> Vec<RenewalRequest> {
        self.renewer.handle_response(self.now, request.number, response, &mut self.output);
        self.pass(0)
    }

    /// The requests that a leader of etcd gets first for these renewals.
    fn renew_at_etcd(&mut self, ids: impl IntoIterator<Item = i64>) -> Vec<RenewalRequest> {
        let lists = self.renew(ids);
        lists.iter().flat_map(|list| self.respond(list, Response::TakesNoLists)).collect()
    }

    /// Returns the new requests.
    fn pass(&mut self, milliseconds: u64) -> Vec<RenewalRequest> {
        self.now += Duration::from_millis(milliseconds);
        self.renewer.advance(self.now, MemberId::from_wire(self.leader), &mut self.output);
        std::mem::take(&mut self.output.requests)
    }
}

#[test]
fn only_undecided_leases_are_asked_for_again_until_they_time_out() {
    let mut follower = Follower::new();
    let first = follower.renew([1, 2, 3]).remove(0);
    assert_eq!(
        follower
            .respond(&first, Response::Outcomes(vec![RenewalOutcome::Undecided, RENEWED, RenewalOutcome::NotFound])),
        []
    );
    assert_eq!(follower.output.answers, [(2, Ok(5)), (3, Err(EtcdError::LeaseNotFound))]);
    for _ in 1..140 {
        let again = follower.pass(50).remove(0);
        assert_eq!(again.ids, [LeaseId(1)]);
        follower.respond(&again, Response::Outcomes(vec![RenewalOutcome::Undecided]));
    }
    assert_eq!(follower.pass(50), []);
    assert_eq!(follower.output.answers[2..], [(1, Err(EtcdError::Timeout))]);
}

#[test]
fn renewals_share_a_limited_number_of_lists() {
    let mut follower = Follower::new();
    let lists = follower.renew(0..20_000);
    assert_eq!(Vec::from_iter(lists.iter().map(|list| list.ids.len())), [RENEWALS_PER_STEP_MAX; RENEWAL_LISTS_MAX]);
    assert_eq!(follower.respond(&lists[0], Response::Outcomes(vec![RENEWED; 1_000]))[0].ids[0], LeaseId(16_000));
}

#[test]
fn renewals_that_wait_at_a_leader_of_etcd_give_up_their_slots() {
    let mut follower = Follower::new();
    let list = follower.renew(0..300).remove(0);
    let singles = follower.respond(&list, Response::TakesNoLists);
    assert_eq!(singles.len(), SINGLE_RENEWALS_MAX);
    assert!(singles.iter().all(|single| !single.is_list && single.ids.len() == 1));
    for _ in 0..10 {
        let mut asked = follower.renew([TIMELY]);
        asked.extend((0..6).flat_map(|_| follower.pass(50)));
        let timely = asked.iter().find(|request| request.ids == [LeaseId(TIMELY)]).expect("it has got a slot");
        follower.respond(timely, Response::Outcomes(vec![RENEWED]));
    }
    assert_eq!(follower.output.answers, [(TIMELY, Ok(5)); 10]);
}

#[test]
fn a_burst_may_take_longer_than_the_request_timeout_while_the_leader_answers() {
    let mut follower = Follower::new();
    let lists = follower.renew(0..4_000);
    follower.now += Duration::from_millis(600);
    let mut asked = Vec::from_iter(lists.iter().flat_map(|list| follower.respond(list, Response::TakesNoLists)));
    while !asked.is_empty() {
        follower.now += Duration::from_millis(600);
        asked = asked.iter().flat_map(|single| follower.respond(single, Response::Outcomes(vec![RENEWED]))).collect();
    }
    assert!(follower.now > MemberTime::from_millis(7_000));
    assert_eq!(follower.output.answers.iter().filter(|(_, ttl)| *ttl == Ok(5)).count(), 4_000);
}

#[test]
fn a_response_answers_only_earlier_renewals_and_a_lost_one_delays_no_later_renewal() {
    let mut follower = Follower::new();
    let first = follower.renew([1]).remove(0);
    let _lost = follower.renew([1]);
    follower.respond(&first, Response::Outcomes(vec![RENEWED]));
    assert_eq!(follower.output.answers, [(1, Ok(5))]);
    let third = follower.renew([1]).remove(0);
    follower.respond(&third, Response::Outcomes(vec![RenewalOutcome::NotFound]));
    assert_eq!(follower.output.answers[1..], [(1, Err(EtcdError::LeaseNotFound)); 2]);
}

#[test]
fn a_new_leader_is_asked_at_once_and_with_a_list() {
    let mut follower = Follower::new();
    let list = follower.renew([1]).remove(0);
    let single = follower.respond(&list, Response::TakesNoLists).remove(0);
    follower.leader = 0;
    assert_eq!(follower.renew([2]), []);
    follower.leader = 3;
    let list = follower.pass(0).remove(0);
    assert_eq!((list.leader.0, list.ids, list.is_list), (3, vec![LeaseId(1), LeaseId(2)], true));
    assert_eq!(follower.output.cancelled, [single.number]);
    follower.leader = 0;
    follower.pass(7_000);
    assert_eq!(follower.output.answers, [1, 2].map(|id| (id, Err(EtcdError::NoLeader))));
}

#[test]
fn a_burst_on_one_stream_delays_no_other_stream() {
    // The second lease is also at the end of the burst.
    for id in [TIMELY, 29_999] {
        let mut follower = Follower::new();
        let singles = follower.renew_at_etcd(0..30_000);
        assert_eq!(follower.renew_on(StreamId(1), [id]), []);
        let next = singles[..2].iter().flat_map(|single| follower.respond(single, Response::Outcomes(vec![RENEWED])));
        assert!(next.collect::<Vec<_>>().iter().any(|single| single.ids == [LeaseId(id)]), "single, lease {id}");

        let mut follower = Follower::new();
        let lists = follower.renew(0..30_000);
        assert_eq!(follower.renew_on(StreamId(1), [id]), []);
        let next = follower.respond(&lists[0], Response::Outcomes(vec![RENEWED; 1_000]));
        assert!(next[0].ids.contains(&LeaseId(id)), "list, lease {id}");
    }
}

#[test]
fn a_leader_that_is_slow_for_all_gets_time_to_answer() {
    let mut follower = Follower::new();
    let mut open = VecDeque::from_iter(follower.renew_at_etcd(0..2_000).into_iter().map(|single| (0, single)));
    for time in (10..=6_000).step_by(10) {
        let mut asked = follower.pass(10);
        while open.front().is_some_and(|(began, _)| began + 600 <= time) {
            let (_, single) = open.pop_front().expect("front() returned it");
            asked.extend(follower.respond(&single, Response::Outcomes(vec![RENEWED])));
        }
        open.extend(asked.into_iter().map(|single| (time, single)));
    }
    assert_eq!(follower.output.cancelled.len(), SINGLE_RENEWALS_MAX, "only before the leader was known to be slow");
    assert_eq!(follower.output.answers.iter().filter(|(_, ttl)| *ttl == Ok(5)).count(), 2_000);
}

#[test]
fn renewals_whose_clients_have_left_are_not_sent() {
    let mut follower = Follower::new();
    let singles = follower.renew_at_etcd(0..4_999);
    follower.renew_on(StreamId(1), [4_999]);
    follower.renewer.withdraw(StreamId(0));
    let asked = singles.iter().flat_map(|single| follower.respond(single, Response::Outcomes(vec![RENEWED])));
    assert_eq!(Vec::from_iter(asked.flat_map(|single| single.ids)), [LeaseId(4_999)]);
    assert_eq!(follower.renewer.into_waiters().collect::<Vec<_>>(), [4_999]);
}

#[test]
fn a_client_that_leaves_takes_no_turn_of_another_one_with_it() {
    let mut follower = Follower::new();
    let first = follower.renew([1]).remove(0);
    follower.renewer.renew(follower.now, StreamId(1), LeaseId(1), -1);
    follower.renewer.withdraw(StreamId(1));
    let again = follower.respond(&first, Response::Failed).remove(0);
    follower.respond(&again, Response::Outcomes(vec![RENEWED]));
    assert_eq!(follower.output.answers, [(1, Ok(5))]);
}
