//! The sending side of lease renewals: batches the renewals of a member's clients into requests to the leader, and
//! retries them. The module `leases` describes the leader's side and the whole path.
//!
//! A request to the leader is a `Question`. A leader that accepts lists gets many leases in one request. It reports
//! without waiting which leases it cannot decide yet, and those are retried after a pause. Any other leader, such as
//! etcd, delays its response until the lease is decided, so it gets one request for each lease.
//!
//! The number of requests in flight is limited. Retries may use only half of these slots, and a slow first attempt is
//! cancelled if new renewals need its slot. So a few undecided leases cannot starve the others.
//!
//! Each client renewal gets its own answer. A response answers all renewals of its leases that arrived before the
//! request was made, so the renewals of one lease are answered in order.

mod fair_queue;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use kvorum_api::{EtcdError, MemberId};
use kvorum_base::clock::MemberTime;

use self::fair_queue::Turns;
use crate::ReplicaConfig;
use crate::leader_call::PAUSE;
use crate::limits::{RENEWAL_LISTS_MAX, RENEWALS_PER_STEP_MAX, SINGLE_RENEWALS_MAX};

/// Identifies one keep-alive stream of a client on this member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct StreamId(pub u64);

/// A renewal request that the host (the server or the simulator) must send to the leader, which may be this member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Question {
    /// Identifies the request in `Renewer::handle_response`. Numbers increase with each request.
    pub number: u64,
    pub leader: MemberId,
    pub ids: Vec<i64>,
    /// Whether to send the request as a list of leases. If false, `ids` has one element, and the request uses etcd's
    /// protocol.
    pub is_list: bool,
    /// The highest number of failed or undecided attempts among the request's leases.
    pub failures: usize,
}

/// The result of sending a `Question` to the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Response {
    /// One result for each lease of the request, as in [`Renewed`](crate::Renewed): the TTL in seconds, 0 if the lease
    /// does not exist, or `None` if it is undecided.
    Ttls(Vec<Option<i64>>),
    /// The leader does not support lists of renewals, and needs one request for each lease.
    TakesNoLists,
    Failed,
}

/// What the host (the server or the simulator) must do after calling the `Renewer`.
#[derive(Debug)]
pub struct RenewerOutput<W> {
    pub questions: Vec<Question>,
    /// The numbers of cancelled requests, whose connections must be closed.
    pub cancelled: Vec<u64>,
    /// Answers for clients: the lease's TTL in seconds, or 0 if the lease does not exist.
    pub answers: Vec<(W, Result<i64, EtcdError>)>,
}

impl<W> Default for RenewerOutput<W> {
    fn default() -> Self {
        Self { questions: Vec::new(), cancelled: Vec::new(), answers: Vec::new() }
    }
}

/// Batches and retries the lease renewals of one member's clients. `W` is the caller's handle for a renewal, which is
/// returned with the answer.
pub struct Renewer<W> {
    config: ReplicaConfig,
    /// The leases with unanswered renewals, by lease id.
    leases: BTreeMap<i64, Lease<W>>,
    /// The leases that wait for a first attempt. An id in this queue is stale, and skipped, unless the lease's `place`
    /// is `Fresh`.
    fresh: Turns,
    /// The leases that wait for a retry, each with the end of its backoff. An id in this queue is stale, and skipped,
    /// unless the lease's `place` is `Repeated`.
    repeated: VecDeque<(MemberTime, i64)>,
    /// The requests in flight, by number.
    open: BTreeMap<u64, OpenQuestion>,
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
    place: Place,
    /// How many attempts have failed or come back undecided since the leader last decided this lease.
    failures: usize,
}

impl<W> Lease<W> {
    fn queue_as_fresh(&mut self, id: i64, fresh: &mut Turns) {
        self.place = Place::Fresh;
        self.waiters.iter().for_each(|waiting| fresh.push(waiting.stream, id));
    }
}

/// One unanswered renewal of a client.
struct Waiting<W> {
    waiter: W,
    stream: StreamId,
    arrived: MemberTime,
    /// The number of the first request made after this renewal arrived. A response to an earlier request must not
    /// answer the renewal.
    question: u64,
}

/// Where a lease with unanswered renewals is: in one of the two queues, or in a request.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Place {
    /// Queued for a first attempt.
    Fresh,
    /// Queued for a retry.
    Repeated,
    /// In flight. The number is that of the latest request that contains the lease.
    Asked(u64),
}

/// A request in flight to the leader.
struct OpenQuestion {
    ids: Vec<i64>,
    is_repeated: bool,
    began: MemberTime,
}

impl<W> Renewer<W> {
    pub fn new(config: ReplicaConfig) -> Self {
        Self {
            config,
            leases: BTreeMap::new(),
            fresh: Turns::default(),
            repeated: VecDeque::new(),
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
    pub fn renew(&mut self, now: MemberTime, stream: StreamId, id: i64, waiter: W) {
        if self.leases.is_empty() {
            // Try lists again after a while: the leader may have been upgraded.
            self.refused_list_at.take_if(|refused| *refused + self.config.request_timeout <= now);
            self.next_timeout = now + self.config.request_timeout;
        }

        let new = || Lease { waiters: VecDeque::with_capacity(1), place: Place::Repeated, failures: 0 };
        let lease = self.leases.entry(id).or_insert_with(new);
        lease.waiters.push_back(Waiting { waiter, stream, arrived: now, question: self.next_number });
        // Queue the lease even if a request for it is in flight, because that request may be lost.
        lease.place = Place::Fresh;
        self.fresh.push(stream, id);
    }

    /// Drops the queued renewals of a closed stream, because the stream's limits do not bound them any more. Renewals
    /// that have already been sent stay until they are answered or time out.
    pub fn withdraw(&mut self, stream: StreamId) {
        for id in self.fresh.remove(stream) {
            let Some(lease) = self.leases.get_mut(&id) else { continue };
            lease.waiters.retain(|waiting| waiting.stream != stream);
            match lease.waiters.front() {
                None => drop(self.leases.remove(&id)),
                // Other streams still wait for the lease, and the closed stream may have held its only place in the
                // queue.
                Some(waiting) if lease.place == Place::Fresh => self.fresh.push(waiting.stream, id),
                Some(_) => {}
            }
        }
    }

    /// Handles the result of request `number`: answers the renewals of decided leases, and queues the other leases
    /// again. A response to a cancelled request is ignored.
    pub fn handle_response(&mut self, now: MemberTime, number: u64, response: Response, output: &mut RenewerOutput<W>) {
        let Some(question) = self.open.remove(&number) else { return };

        if response != Response::Failed && (!question.is_repeated || self.refused_list_at.is_none()) {
            self.note_response_time(now - question.began);
        }
        let is_refused = response == Response::TakesNoLists;
        if is_refused {
            self.refused_list_at = Some(now);
        }

        let mut ttls = if let Response::Ttls(ttls) = response { ttls } else { Vec::new() }.into_iter();
        for id in question.ids {
            let ttl = ttls.next().flatten();
            let Some(lease) = self.leases.get_mut(&id) else { continue };
            if let Some(ttl_seconds) = ttl {
                let asked = lease.waiters.partition_point(|waiting| waiting.question <= number);
                output.answers.extend(lease.waiters.drain(..asked).map(|waiting| (waiting.waiter, Ok(ttl_seconds))));
                lease.failures = 0;
                self.decided_at = now;
                if lease.waiters.is_empty() {
                    self.leases.remove(&id);
                }
            } else if lease.place == Place::Asked(number) && is_refused {
                lease.queue_as_fresh(id, &mut self.fresh);
            } else if !is_refused {
                lease.failures += 1;
                if lease.place == Place::Asked(number) {
                    lease.place = Place::Repeated;
                    self.repeated.push_back((now + PAUSE, id));
                }
            }
        }
    }

    /// Handles a change of leader and timeouts, and makes new requests. Returns the latest time for the next call.
    ///
    /// The host must call this after `renew`, `withdraw` and `handle_response`, and whenever the leader changes.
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
            self.repeated.clear();
            self.fresh = Turns::default();
            self.leases.iter_mut().for_each(|(id, lease)| lease.queue_as_fresh(*id, &mut self.fresh));
        }

        if self.next_timeout <= now {
            self.time_out(now, if leader.is_none() { EtcdError::NoLeader } else { EtcdError::Timeout }, output);
        }
        let overdue = self.open.iter().filter(|(_, question)| self.patience_ends(question) <= now);
        for number in overdue.map(|(number, _)| *number).collect::<Vec<_>>() {
            // The leader may be slow for every request. Then later requests need a longer timeout, or none would ever
            // be answered.
            if let Some(question) = self.open.get(&number).filter(|question| !question.is_repeated) {
                self.note_response_time(now - question.began);
            }
            output.cancelled.push(number);
            self.handle_response(now, number, Response::Failed, output);
        }

        if let Some(leader) = leader {
            self.ask(now, leader, output);
        }

        let pause = self.repeated.front().map(|(until, _)| *until).filter(|until| *until > now);
        let patience = self.open.values().map(|question| self.patience_ends(question));
        let timeout = (!self.leases.is_empty()).then_some(self.next_timeout);
        patience.chain(pause).chain(timeout).min().map(|time| time.max(now + Duration::from_millis(1)))
    }

    /// Returns the waiters of all unanswered renewals. Called when the member stops.
    pub fn into_waiters(self) -> impl Iterator<Item = W> {
        self.leases.into_values().flat_map(|lease| lease.waiters).map(|waiting| waiting.waiter)
    }

    fn note_response_time(&mut self, took: Duration) {
        self.response_time = took.max(self.response_time * 3 / 4);
    }

    /// When a request in flight times out and is cancelled.
    ///
    /// A first attempt gets two election timeouts, since its connection may have stalled. A retry gets four, since the
    /// network may be slow. If new renewals wait for a slot, a first attempt is cancelled as soon as it takes much
    /// longer than recent responses: it is lost, or the leader holds it back.
    fn patience_ends(&self, question: &OpenQuestion) -> MemberTime {
        let timeout = self.config.election_timeout;
        let is_crowded = self.open.len() >= self.capacity().0 && !self.fresh.is_empty();
        let patience = match question.is_repeated {
            true => 4 * timeout,
            false if is_crowded => (2 * timeout).min(timeout / 4 + 2 * self.response_time),
            false => 2 * timeout,
        };
        question.began + patience
    }

    /// How many requests may be in flight, and how many leases each request may contain.
    fn capacity(&self) -> (usize, usize) {
        match self.refused_list_at {
            None => (RENEWAL_LISTS_MAX, RENEWALS_PER_STEP_MAX),
            Some(_) => (SINGLE_RENEWALS_MAX, 1),
        }
    }

    /// Fills the free slots with requests. Retries that are due come first, but get at most half of the slots.
    fn ask(&mut self, now: MemberTime, leader: MemberId, output: &mut RenewerOutput<W>) {
        let (slots, ids_max) = self.capacity();
        let mut repetitions = self.open.values().filter(|question| question.is_repeated).count();
        while self.open.len() < slots {
            let due = self.repeated.partition_point(|(until, _)| *until <= now);
            let (place, ids) = if due > 0 && repetitions < slots / 2 {
                (Place::Repeated, self.repeated.drain(..due.min(ids_max)).map(|(_, id)| id).collect())
            } else if !self.fresh.is_empty() {
                (Place::Fresh, std::iter::from_fn(|| self.fresh.pop()).take(ids_max).collect())
            } else {
                return;
            };

            let Some(question) = self.question(leader, place, ids) else { continue };
            let is_repeated = place == Place::Repeated;
            repetitions += usize::from(is_repeated);
            self.open.insert(question.number, OpenQuestion { ids: question.ids.clone(), is_repeated, began: now });
            output.questions.push(question);
        }
    }

    /// Builds a request for the leases in `ids` that are still in the queue `place`, and marks them as in flight.
    /// `None` if all the ids are stale.
    fn question(&mut self, leader: MemberId, place: Place, mut ids: Vec<i64>) -> Option<Question> {
        let number = self.next_number;
        let mut failures = 0;
        ids.retain(|id| {
            let Some(lease) = self.leases.get_mut(id).filter(|lease| lease.place == place) else { return false };
            lease.place = Place::Asked(number);
            failures = lease.failures.max(failures);
            true
        });
        self.next_number += 1;
        let is_list = self.refused_list_at.is_none();
        (!ids.is_empty()).then_some(Question { number, leader, ids, is_list, failures })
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

        self.fresh.retain(|id| self.leases.contains_key(id));
        self.repeated.retain(|(_, id)| self.leases.contains_key(id));
        // This check scans every lease, so leave a minimum interval before the next check.
        self.next_timeout = (oldest + timeout).max(now + 2 * PAUSE);
    }
}
