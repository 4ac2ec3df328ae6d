//! Takes the renewals of a member's clients to the leader: which share a question, and when it is asked again.
//!
//! Each renewal is answered by itself. A leader that takes lists says at once which leases it cannot decide yet, and is asked
//! for those again. Any other leader lets a question wait, so it gets one for each lease. Repeated questions may use only half
//! of the slots, and first ones that take long give up theirs when others need it. A response answers all renewals of its leases
//! that arrived before its question, so those of one lease are answered in order.

mod turns;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use kvorum_api::{EtcdError, MemberId};
use kvorum_base::clock::MemberTime;

use self::turns::Turns;
use crate::ReplicaConfig;
use crate::leader_call::PAUSE;
use crate::limits::{RENEWAL_LISTS_MAX, RENEWALS_PER_STEP_MAX, SINGLE_RENEWALS_MAX};

/// Tells the streams of a member's clients apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct StreamId(pub u64);

/// A request that the host must send to the leader, which may be this member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Question {
    pub number: u64,
    pub leader: MemberId,
    pub ids: Vec<i64>,
    /// If not, it has one id, and takes etcd's form.
    pub is_list: bool,
    /// How often one of its leases was asked for in vain.
    pub failures: usize,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Response {
    /// As in [`Renewed`](crate::Renewed).
    Ttls(Vec<Option<i64>>),
    TakesNoLists,
    Failed,
}

/// What the host must do.
#[derive(Debug)]
pub struct RenewerOutput<W> {
    pub questions: Vec<Question>,
    /// Numbers of questions whose connections must be closed.
    pub cancelled: Vec<u64>,
    /// The TTL in seconds, 0 if the lease does not exist.
    pub answers: Vec<(W, Result<i64, EtcdError>)>,
}

impl<W> Default for RenewerOutput<W> {
    fn default() -> Self {
        Self { questions: Vec::new(), cancelled: Vec::new(), answers: Vec::new() }
    }
}

pub struct Renewer<W> {
    config: ReplicaConfig,
    /// Those with waiters.
    leases: BTreeMap<i64, Lease<W>>,
    /// In both queues, an id counts only if that is the `place` of its lease.
    fresh: Turns,
    /// Leases that were asked for in vain, each with the end of its pause.
    repeated: VecDeque<(MemberTime, i64)>,
    open: BTreeMap<u64, OpenQuestion>,
    next_number: u64,
    /// The last leader that was known.
    leader: Option<MemberId>,
    /// When it refused a list.
    refused_list_at: Option<MemberTime>,
    /// When a leader last decided a lease.
    decided_at: MemberTime,
    /// How long the slower of the last questions took, of those that cannot have waited for long at the leader.
    response_time: Duration,
    /// No renewal times out earlier.
    next_timeout: MemberTime,
}

struct Lease<W> {
    waiters: VecDeque<Waiting<W>>,
    place: Place,
    failures: usize,
}

impl<W> Lease<W> {
    fn queue_as_fresh(&mut self, id: i64, fresh: &mut Turns) {
        self.place = Place::Fresh;
        self.waiters.iter().for_each(|waiting| fresh.push(waiting.stream, id));
    }
}

struct Waiting<W> {
    waiter: W,
    stream: StreamId,
    arrived: MemberTime,
    /// The first question that may answer it.
    question: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Place {
    Fresh,
    Repeated,
    /// The last question about the lease.
    Asked(u64),
}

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

    /// `waiter` is returned in [`RenewerOutput::answers`].
    pub fn renew(&mut self, now: MemberTime, stream: StreamId, id: i64, waiter: W) {
        if self.leases.is_empty() {
            // The leader may have been upgraded.
            self.refused_list_at.take_if(|refused| *refused + self.config.request_timeout <= now);
            self.next_timeout = now + self.config.request_timeout;
        }
        let new = || Lease { waiters: VecDeque::with_capacity(1), place: Place::Repeated, failures: 0 };
        let lease = self.leases.entry(id).or_insert_with(new);
        lease.waiters.push_back(Waiting { waiter, stream, arrived: now, question: self.next_number });
        // It does not wait for an open question, which may be lost.
        lease.place = Place::Fresh;
        self.fresh.push(stream, id);
    }

    /// Drops the renewals of a closed stream that wait for their turn, since its limits no longer bound them. Those that have
    /// had their turn are answered or time out.
    pub fn withdraw(&mut self, stream: StreamId) {
        for id in self.fresh.remove(stream) {
            let Some(lease) = self.leases.get_mut(&id) else { continue };
            lease.waiters.retain(|waiting| waiting.stream != stream);
            match lease.waiters.front() {
                None => drop(self.leases.remove(&id)),
                // That may have been its only turn.
                Some(waiting) if lease.place == Place::Fresh => self.fresh.push(waiting.stream, id),
                Some(_) => {}
            }
        }
    }

    /// Responses to cancelled questions are ignored.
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

    /// Must follow the other calls, and every change of the leader. Returns when it must be
    /// called again at the latest.
    pub fn advance(
        &mut self,
        now: MemberTime,
        leader: Option<MemberId>,
        output: &mut RenewerOutput<W>,
    ) -> Option<MemberTime> {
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
            // The leader may be slow for all. Then the next questions must wait longer, or none is ever answered.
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

    /// All waiters, when the member stops.
    pub fn into_waiters(self) -> impl Iterator<Item = W> {
        self.leases.into_values().flat_map(|lease| lease.waiters).map(|waiting| waiting.waiter)
    }

    fn note_response_time(&mut self, took: Duration) {
        self.response_time = took.max(self.response_time * 3 / 4);
    }

    /// Not long at first, since the connection may have stalled, and longer then, since the network may be slow. A question
    /// that takes much longer than others waits at the leader or is lost, and gives up its slot if fresh renewals need that.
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

    /// How many questions may be open, and how many leases each may have.
    fn capacity(&self) -> (usize, usize) {
        match self.refused_list_at {
            None => (RENEWAL_LISTS_MAX, RENEWALS_PER_STEP_MAX),
            Some(_) => (SINGLE_RENEWALS_MAX, 1),
        }
    }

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

    /// The question about those of these leases that are still at this place.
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

    /// A leader that takes one lease per question may need longer than the request timeout for all. So until a lease has had
    /// its turn, the timeout counts from the leader's last decision.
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
        // This reads every lease, so it pauses too.
        self.next_timeout = (oldest + timeout).max(now + 2 * PAUSE);
    }
}
