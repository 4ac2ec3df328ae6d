//! The sending side of lease renewals: batches the renewals of a member's clients into requests to the leader, and
//! retries them. The module `leases` describes the leader's side and the whole path.
//!
//! A leader that accepts lists gets many leases in one request. It reports without waiting which leases it cannot
//! decide yet, and those are retried after a pause. Any other leader, such as etcd, delays its response until the lease
//! is decided, so it gets one request for each lease.
//!
//! The number of requests in flight is limited. Retries may use only half of these slots, and a slow first attempt is
//! cancelled if new renewals need its slot. So a few undecided leases cannot starve the others.
//!
//! Each client renewal gets its own answer. A response answers all renewals of its leases that arrived before the
//! request was made, so the renewals of one lease are answered in order.

mod fair_queue;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use kvorum_api::{EtcdError, LeaseId, MemberId, RenewalOutcome};
use kvorum_base::clock::MemberTime;

use self::fair_queue::FairQueue;
use crate::ReplicaConfig;
use crate::leader_call::PAUSE;
use crate::limits::{RENEWAL_LISTS_MAX, RENEWALS_PER_STEP_MAX, SINGLE_RENEWALS_MAX};

/// Identifies one keep-alive stream of a client on this member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct StreamId(pub u64);

/// A renewal request that the host (the server or the simulator) must send to the leader, which may be this member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RenewalRequest {
    /// Identifies the request in `Renewer::handle_response`. Numbers increase with each request.
    pub number: u64,
    pub leader: MemberId,
    pub ids: Vec<LeaseId>,
    /// Whether to send the request as a list of leases. If false, `ids` has one element, and the request uses etcd's
    /// protocol.
    pub is_list: bool,
    /// The highest number of attempts that have failed, or that the leader could not decide yet, among the request's
    /// leases.
    pub failures: usize,
}

/// The result of sending a `RenewalRequest` to the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Response {
    /// One outcome for each lease of the request.
    Outcomes(Vec<RenewalOutcome>),
    /// The leader does not support lists of renewals, and needs one request for each lease.
    TakesNoLists,
    Failed,
}

/// What the host (the server or the simulator) must do after calling the `Renewer`.
#[derive(Debug)]
pub struct RenewerOutput<W> {
    pub requests: Vec<RenewalRequest>,
    /// The numbers of cancelled requests, whose connections must be closed.
    pub cancelled: Vec<u64>,
    /// Answers for clients: the lease's TTL in seconds, `LeaseNotFound`, or the error that prevented the renewal.
    pub answers: Vec<(W, Result<i64, EtcdError>)>,
}

impl<W> Default for RenewerOutput<W> {
    fn default() -> Self {
        Self { requests: Vec::new(), cancelled: Vec::new(), answers: Vec::new() }
    }
}

/// Batches and retries the lease renewals of one member's clients. `W` is the caller's handle for a renewal, which is
/// returned with the answer.
pub struct Renewer<W> {
    config: ReplicaConfig,
    /// The leases with unanswered renewals, by lease id.
    leases: BTreeMap<LeaseId, Lease<W>>,
    /// The leases that wait for a first attempt. An id in this queue is stale, and skipped, unless the lease's `state`
    /// is `New`.
    new_queue: FairQueue,
    /// The leases that wait for a retry, each with the end of its backoff. An id in this queue is stale, and skipped,
    /// unless the lease's `state` is `Retry`.
    retry_queue: VecDeque<(MemberTime, LeaseId)>,
    /// The requests in flight, by number.
    open: BTreeMap<u64, InFlightRequest>,
    next_number: u64,
    /// The last known leader. It is kept while the member has no leader.
    leader: Option<MemberId>,
    /// When the current leader refused a list of renewals. While this is set, each request has one lease.
    refused_list_at: Option<MemberTime>,
    /// When a leader last answered a renewal with a TTL or "not found".
    decided_at: MemberTime,
    /// A decaying maximum of recent response times. It leaves out retries of single leases, which the leader may have
    /// held back for a long time.
    response_time: Duration,
    /// When to check for timeouts next. No renewal is timed out before this time.
    next_timeout: MemberTime,
}

struct Lease<W> {
    waiters: VecDeque<Waiting<W>>,
    state: QueueState,
    /// How many attempts have failed or come back undecided since the leader last decided this lease.
    failures: usize,
}

impl<W> Lease<W> {
    fn queue_as_new(&mut self, id: LeaseId, new_queue: &mut FairQueue) {
        self.state = QueueState::New;
        self.waiters.iter().for_each(|waiting| new_queue.push(waiting.stream, id));
    }
}

/// One unanswered renewal of a client.
struct Waiting<W> {
    waiter: W,
    stream: StreamId,
    arrived: MemberTime,
    /// The number of the first request made after this renewal arrived. A response to an earlier request must not
    /// answer the renewal.
    request: u64,
}

/// Where a lease with unanswered renewals is: in one of the two queues, or in a request.
#[derive(Clone, Copy, PartialEq, Eq)]
enum QueueState {
    /// Queued for a first attempt.
    New,
    /// Queued for a retry.
    Retry,
    /// In flight. The number is that of the latest request that contains the lease.
    InFlight(u64),
}

/// A request in flight to the leader.
struct InFlightRequest {
    ids: Vec<LeaseId>,
    is_retry: bool,
    began: MemberTime,
}

impl<W> Renewer<W> {
    pub fn new(config: ReplicaConfig) -> Self {
        Self {
            config,
            leases: BTreeMap::new(),
            new_queue: FairQueue::default(),
            retry_queue: VecDeque::new(),
            open: BTreeMap::new(),
            next_number: 0,
            leader: None,
            refused_list_at: None,
            decided_at: MemberTime::START,
            response_time: Duration::ZERO,
            next_timeout: MemberTime::START,
        }
    }

    /// Queues a client's renewal of lease `id`. `waiter` is returned with the result in [`RenewerOutput::answers`].
    pub fn renew(&mut self, now: MemberTime, stream: StreamId, id: LeaseId, waiter: W) {
        if self.leases.is_empty() {
            // After a while, try again to send many leases in one request: a leader that refused such a list may have
            // been upgraded.
            self.refused_list_at.take_if(|refused| *refused + self.config.request_timeout <= now);
            self.next_timeout = now + self.config.request_timeout;
        }

        let new = || Lease { waiters: VecDeque::with_capacity(1), state: QueueState::Retry, failures: 0 };
        let lease = self.leases.entry(id).or_insert_with(new);
        lease.waiters.push_back(Waiting { waiter, stream, arrived: now, request: self.next_number });
        // Queue the lease even if a request for it is in flight, because that request may be lost.
        lease.state = QueueState::New;
        self.new_queue.push(stream, id);
    }

    /// Drops the queued renewals of a closed stream, because the stream's limits do not bound them any more. Renewals
    /// that have already been sent stay until they are answered or time out.
    pub fn withdraw(&mut self, stream: StreamId) {
        for id in self.new_queue.remove(stream) {
            let Some(lease) = self.leases.get_mut(&id) else { continue };
            lease.waiters.retain(|waiting| waiting.stream != stream);
            match lease.waiters.front() {
                None => drop(self.leases.remove(&id)),
                // Other streams still wait for the lease, and the closed stream may have held its only place in the
                // queue.
                Some(waiting) if lease.state == QueueState::New => self.new_queue.push(waiting.stream, id),
                Some(_) => {}
            }
        }
    }

    /// Handles the result of request `number`: answers the renewals of decided leases, and queues the other leases
    /// again. A response to a cancelled request is ignored.
    pub fn handle_response(&mut self, now: MemberTime, number: u64, response: Response, output: &mut RenewerOutput<W>) {
        let Some(request) = self.open.remove(&number) else { return };

        if response != Response::Failed && (!request.is_retry || self.refused_list_at.is_none()) {
            self.record_response_time(now - request.began);
        }
        let is_refused = response == Response::TakesNoLists;
        if is_refused {
            self.refused_list_at = Some(now);
        }

        let mut outcomes = if let Response::Outcomes(outcomes) = response { outcomes } else { Vec::new() }.into_iter();
        for id in request.ids {
            let answer = outcomes.next().and_then(RenewalOutcome::answer);
            let Some(lease) = self.leases.get_mut(&id) else { continue };
            assert!(!lease.waiters.is_empty(), "a lease is tracked only while a renewal waits for it");
            if let Some(answer) = answer {
                debug_assert!(
                    lease.waiters.iter().is_sorted_by_key(|waiting| waiting.request),
                    "the renewals of a lease wait in the order of their requests"
                );
                let asked = lease.waiters.partition_point(|waiting| waiting.request <= number);
                output.answers.extend(lease.waiters.drain(..asked).map(|waiting| (waiting.waiter, answer)));
                lease.failures = 0;
                self.decided_at = now;
                if lease.waiters.is_empty() {
                    self.leases.remove(&id);
                }
            } else if lease.state == QueueState::InFlight(number) && is_refused {
                lease.queue_as_new(id, &mut self.new_queue);
            } else if !is_refused {
                lease.failures += 1;
                if lease.state == QueueState::InFlight(number) {
                    lease.state = QueueState::Retry;
                    self.retry_queue.push_back((now + PAUSE, id));
                }
            }
        }
    }

    /// Handles a change of leader and timeouts, and makes new requests. Returns the latest time for the next call.
    ///
    /// The caller must call this after `renew`, `withdraw` and `handle_response`, and whenever the leader changes.
    pub fn advance(
        &mut self,
        now: MemberTime,
        leader: Option<MemberId>,
        output: &mut RenewerOutput<W>,
    ) -> Option<MemberTime> {
        // A new leader gets all unanswered renewals as first attempts.
        if leader.is_some() && leader != self.leader {
            self.leader = leader;
            self.refused_list_at = None;
            output.cancelled.extend(std::mem::take(&mut self.open).into_keys());
            self.retry_queue.clear();
            self.new_queue = FairQueue::default();
            self.leases.iter_mut().for_each(|(id, lease)| lease.queue_as_new(*id, &mut self.new_queue));
        }

        if self.next_timeout <= now {
            self.time_out(now, if leader.is_none() { EtcdError::NoLeader } else { EtcdError::Timeout }, output);
        }
        let overdue = self.open.iter().filter(|(_, request)| self.times_out_at(request) <= now);
        for number in overdue.map(|(number, _)| *number).collect::<Vec<_>>() {
            // The leader may be slow for every request. Then later requests need a longer timeout, or none would ever
            // be answered.
            if let Some(request) = self.open.get(&number).filter(|request| !request.is_retry) {
                self.record_response_time(now - request.began);
            }
            output.cancelled.push(number);
            self.handle_response(now, number, Response::Failed, output);
        }

        if let Some(leader) = leader {
            self.ask(now, leader, output);
        }

        let pause = self.retry_queue.front().map(|(until, _)| *until).filter(|until| *until > now);
        let request_timeouts = self.open.values().map(|request| self.times_out_at(request));
        let timeout = (!self.leases.is_empty()).then_some(self.next_timeout);
        request_timeouts.chain(pause).chain(timeout).min().map(|time| time.max(now + Duration::from_millis(1)))
    }

    /// Returns the waiters of all unanswered renewals. Called when the member stops.
    pub fn into_waiters(self) -> impl Iterator<Item = W> {
        self.leases.into_values().flat_map(|lease| lease.waiters).map(|waiting| waiting.waiter)
    }

    fn record_response_time(&mut self, took: Duration) {
        self.response_time = took.max(self.response_time * 3 / 4);
    }

    /// When a request in flight times out and is cancelled.
    ///
    /// A first attempt gets two election timeouts, since its connection may have stalled. A retry gets four, since the
    /// network may be slow. If new renewals wait because too many requests are in flight, a first attempt is cancelled
    /// as soon as it takes much longer than recent responses: it is lost, or the leader holds it back.
    fn times_out_at(&self, request: &InFlightRequest) -> MemberTime {
        let timeout = self.config.election_timeout;
        let is_crowded = self.open.len() >= self.capacity().0 && !self.new_queue.is_empty();
        let attempt_timeout = match request.is_retry {
            true => 4 * timeout,
            false if is_crowded => (2 * timeout).min(timeout / 4 + 2 * self.response_time),
            false => 2 * timeout,
        };
        request.began + attempt_timeout
    }

    /// How many requests may be in flight, and how many leases each request may contain.
    fn capacity(&self) -> (usize, usize) {
        match self.refused_list_at {
            None => (RENEWAL_LISTS_MAX, RENEWALS_PER_STEP_MAX),
            Some(_) => (SINGLE_RENEWALS_MAX, 1),
        }
    }

    /// Makes requests until the limit on requests in flight is reached, or nothing is due. Retries that are due come
    /// first, but may use at most half of that limit.
    fn ask(&mut self, now: MemberTime, leader: MemberId, output: &mut RenewerOutput<W>) {
        let (slots, ids_max) = self.capacity();
        let mut retries = self.open.values().filter(|request| request.is_retry).count();
        while self.open.len() < slots {
            let due = self.retry_queue.partition_point(|(until, _)| *until <= now);
            let (state, ids) = if due > 0 && retries < slots / 2 {
                (QueueState::Retry, self.retry_queue.drain(..due.min(ids_max)).map(|(_, id)| id).collect())
            } else if !self.new_queue.is_empty() {
                (QueueState::New, std::iter::from_fn(|| self.new_queue.pop()).take(ids_max).collect())
            } else {
                return;
            };

            let Some(request) = self.request(leader, state, ids) else { continue };
            let is_retry = state == QueueState::Retry;
            retries += usize::from(is_retry);
            self.open.insert(request.number, InFlightRequest { ids: request.ids.clone(), is_retry, began: now });
            output.requests.push(request);
        }
    }

    /// Builds a request for the leases in `ids` that are still in the queue `state`, and marks them as in flight.
    /// `None` if none of the leases is still in that queue.
    fn request(&mut self, leader: MemberId, state: QueueState, mut ids: Vec<LeaseId>) -> Option<RenewalRequest> {
        let number = self.next_number;
        let mut failures = 0;
        ids.retain(|id| {
            let Some(lease) = self.leases.get_mut(id).filter(|lease| lease.state == state) else { return false };
            lease.state = QueueState::InFlight(number);
            failures = lease.failures.max(failures);
            true
        });
        self.next_number += 1;
        let is_list = self.refused_list_at.is_none();
        assert!(is_list || ids.len() <= 1, "a leader that takes no lists gets one lease in each request");
        (!ids.is_empty()).then_some(RenewalRequest { number, leader, ids, is_list, failures })
    }

    /// Fails the renewals that have waited for the request timeout.
    ///
    /// A leader that takes one lease per request may need longer than that timeout to work through the queue. So for a
    /// lease without a failed attempt, the timeout restarts whenever the leader decides any lease.
    fn time_out(&mut self, now: MemberTime, error: EtcdError, output: &mut RenewerOutput<W>) {
        let timeout = self.config.request_timeout;
        let mut oldest = now;
        self.leases.retain(|_, lease| {
            let since = if lease.failures == 0 { self.decided_at } else { MemberTime::START };
            let expired = lease.waiters.partition_point(|waiting| since.max(waiting.arrived) + timeout <= now);
            output.answers.extend(lease.waiters.drain(..expired).map(|waiting| (waiting.waiter, Err(error))));
            lease.waiters.front().inspect(|waiting| oldest = oldest.min(waiting.arrived)).is_some()
        });

        self.new_queue.retain(|id| self.leases.contains_key(id));
        self.retry_queue.retain(|(_, id)| self.leases.contains_key(id));
        // This check scans every lease, so leave a minimum interval before the next check.
        self.next_timeout = (oldest + timeout).max(now + 2 * PAUSE);
    }
}
