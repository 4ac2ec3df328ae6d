//! What the leader of one term does for leases: it answers renewals, and proposes revocations and checkpoints.
//!
//! It decides on its timers together with the [`unapplied`] end of its log, so on everything that any client can know, and never
//! waits for its own disk. A renewal restarts its timer as soon as it arrives, which is harmless even on a deposed leader. Only
//! the answer waits, until a quorum has confirmed the leader. If the fate of a lease is open, the answer says so.
//! No proposal from here is ever forwarded: another leader may know of later renewals.

mod hold;
mod remaining_times;
mod unapplied;

use std::collections::{BTreeSet, VecDeque};
use std::ops::DerefMut;
use std::time::Duration;

use kvorum_api::etcdserverpb::{InternalRaftRequest, LeaseRevokeRequest};
use kvorum_api::{EtcdError, LogIndex, Term, raftpb};
use kvorum_base::clock::MemberTime;
use kvorum_node::lease_timers::Renewal;
use kvorum_node::{Consensus, LeaseTimers, RequestIds};
use kvorum_store::{Caller, LeaseRules};

use self::hold::Hold;
use self::remaining_times::Inherited;
pub(crate) use self::remaining_times::RemainingTimes;
use self::unapplied::{Change, Unapplied};
use crate::shared::SharedReplica;
use crate::{Renewed, ReplicaConfig, WhileUndecided, requests};

/// The longest time by which a leader postpones an expiry, in election timeouts.
const POSTPONEMENT_MAX: u32 = 3;

/// The longest time without a leader that counts against leases in a transfer, in election timeouts. Renewals that have
/// waited for the successor get the rest of [`POSTPONEMENT_MAX`] to reach it.
const TRANSFER_MAX: u32 = POSTPONEMENT_MAX - 1;

const LEADER_HAS_ITS_LOG: &str = "a leader has its unapplied entries in memory";

pub(crate) struct LeaseKeeper<W> {
    config: ReplicaConfig,
    term: Term,
    /// The term of the entry before this leader's first. No leader in between has committed, and hence renewed, anything.
    previous_term: Option<Term>,
    unapplied: Unapplied,
    /// The calls of this step.
    arrived: Vec<(W, Vec<i64>, WhileUndecided)>,
    /// In order of arrival.
    unconfirmed: VecDeque<Unconfirmed<W>>,
    /// The last round that renewals have requested.
    requested_round: u64,
    /// The confirmed round, and the time of the tick that saw it first.
    contact: (u64, MemberTime),
    /// Renewals may not have reached this member for a while. They get until this time to arrive.
    postponed_until: MemberTime,
    hold: Hold,
    /// From the previous leader, in this step.
    received: Option<raftpb::Message>,
    /// From the previous leader, until the timers run.
    inherited: Option<Inherited>,
    /// A leader that follows by this time counts as the result of a transfer.
    handing_over_until: MemberTime,
}

/// The answer to one call, which may not be given yet.
struct Unconfirmed<W> {
    waiter: W,
    caller: WhileUndecided,
    ttls: Vec<Option<i64>>,
    deadline: MemberTime,
    /// The first round after its arrival. An earlier one would not rule out that a later leader has revoked a lease.
    round: u64,
    /// The index that must be applied first.
    index: LogIndex,
    /// The ids of the call, if it waits for that.
    renewed_again: Vec<i64>,
}

impl<W> Unconfirmed<W> {
    /// If it waits for an entry, how long that holds up no other renewal for a time that matters.
    fn harmless_wait(&self, consensus: &Consensus, election_timeout: Duration) -> Option<Duration> {
        let is_undecided = self.ttls.contains(&None);
        if is_undecided && self.caller == WhileUndecided::Blocks {
            // However soon the entry is applied, the caller pauses before it asks again.
            Some(Duration::ZERO)
        } else if self.index > consensus.applied_index() {
            Some(election_timeout / 10)
        } else {
            is_undecided.then_some(election_timeout)
        }
    }
}

impl<W> LeaseKeeper<W> {
    pub(crate) fn new(now: MemberTime, consensus: &Consensus, config: ReplicaConfig) -> Self {
        let term = consensus.term();
        let mut terms = (0..consensus.last_index().0).rev().map_while(|index| consensus.term_of_entry(LogIndex(index)));
        Self {
            config,
            term,
            previous_term: terms.find(|earlier| *earlier != term),
            unapplied: Unapplied::default(),
            arrived: Vec::new(),
            unconfirmed: VecDeque::new(),
            requested_round: 0,
            contact: (0, now),
            postponed_until: MemberTime::START,
            hold: Hold::default(),
            received: None,
            inherited: None,
            handing_over_until: MemberTime::START,
        }
    }

    pub(crate) fn renew(&mut self, ids: &[i64], caller: WhileUndecided, waiter: W) {
        self.arrived.push((waiter, ids.to_vec(), caller));
    }

    /// Takes renewals as far as they can get. Returns whether raft has got something to do.
    pub(crate) fn advance(
        &mut self,
        now: MemberTime,
        consensus: &mut Consensus,
        ids: &RequestIds,
        shared: &SharedReplica<W>,
        answers: &mut Vec<(W, Renewed)>,
    ) -> bool {
        if consensus.transferee().is_some() {
            self.handing_over_until = now + TRANSFER_MAX * self.config.election_timeout;
        }
        if let Some(message) = self.received.take() {
            self.inherited = Inherited::from_message(now, &message);
        }
        self.credit_waits(now, || shared.leases());
        if let Some(inherited) = &mut self.inherited {
            self.arrived.iter().flat_map(|(_, ids, _)| ids).for_each(|id| inherited.note_renewal(*id));
            if !consensus.has_committed_in_term() {
                inherited.note_unanswered(now, self.config.election_timeout);
            }
        }
        if let Some(inherited) = self.inherited.take_if(|_| shared.leases().run_in(self.term)) {
            shared.leases().shorten(&inherited.into_deadlines());
            self.postponed_until = now + self.config.election_timeout;
        }
        let arrivals = self.arrived.len();
        if arrivals > 0 {
            self.decide_arrived(now, consensus, ids, shared);
        }
        let confirmed = consensus.confirmed_round();
        let newest = self.unconfirmed.iter().rev().take(arrivals.max(1));
        let election_timeout = self.config.election_timeout;
        if let Some(harmless) = newest.filter_map(|call| call.harmless_wait(consensus, election_timeout)).min() {
            self.hold.note_waiting(now, harmless, consensus, election_timeout);
        }
        let is_due = |call: &Unconfirmed<W>| {
            call.round <= confirmed && call.index <= consensus.applied_index() && consensus.has_committed_in_term()
        };
        let due = self.unconfirmed.iter().take_while(|call| is_due(call)).count();
        let expired_until = self.expired_until(now, consensus);
        for mut call in self.unconfirmed.drain(..due) {
            // The wait for the store may have outlasted a lease.
            for (id, ttl) in call.renewed_again.iter().zip(&mut call.ttls).filter(|(_, ttl)| **ttl > Some(0)) {
                let renewal = shared.leases().renew(self.term, now, expired_until, *id);
                *ttl = ttl.filter(|_| matches!(renewal, Renewal::Renewed { .. }));
            }
            answers.push((call.waiter, Ok(call.ttls)));
        }
        let is_uncovered = self.unconfirmed.back().is_some_and(|call| call.round > consensus.current_round());
        let needs_round = is_uncovered && self.requested_round <= confirmed;
        if needs_round {
            self.requested_round = consensus.request_round();
        }
        arrivals > 0 || needs_round
    }

    fn decide_arrived(
        &mut self,
        now: MemberTime,
        consensus: &mut Consensus,
        ids: &RequestIds,
        shared: &SharedReplica<W>,
    ) {
        let expired_until = self.expired_until(now, consensus);
        let commit_index = consensus.commit_index();
        let known_until = if consensus.has_committed_in_term() { commit_index } else { LogIndex::MAX };
        let lease_rules = *shared.lease_rules();
        let unapplied = self.unapplied.update(consensus).expect(LEADER_HAS_ITS_LOG);
        let mut timers = shared.leases();
        // Without running timers, the grant of an earlier term could get its remaining time instead of the renewal's.
        let lease_rules = lease_rules.filter(|_| timers.run_in(self.term) && !unapplied.changes_rules());
        let mut log = LogEnd { unapplied, commit_index, known_until, lease_rules, to_clear: BTreeSet::new() };
        for (waiter, leases, caller) in self.arrived.drain(..) {
            let renew = |id| log.ttl_seconds(id, timers.renew(self.term, now, expired_until, id));
            self.unconfirmed.push_back(Unconfirmed {
                waiter,
                caller,
                ttls: leases.iter().copied().map(renew).collect(),
                deadline: now + self.config.request_timeout,
                round: consensus.current_round() + 1,
                index: if self.config.fast_lease_keep_alive { LogIndex::default() } else { commit_index },
                renewed_again: if self.config.fast_lease_keep_alive { Vec::new() } else { leases },
            });
        }
        // The log of a leader that leaves one voter behind must not grow, or it could not vote for that one.
        if !log.to_clear.is_empty() && !consensus.is_leaving_one_voter() {
            propose(consensus, ids, requests::clear_checkpoints(log.to_clear));
        }
    }

    /// The lowest index that renewals wait for.
    pub(crate) fn awaited_index(&self, consensus: &Consensus) -> Option<LogIndex> {
        self.unconfirmed.front().map(|call| call.index).filter(|index| *index > consensus.applied_index())
    }

    /// Raft has just begun the round of a tick.
    pub(crate) fn handle_tick(&mut self, now: MemberTime, consensus: &Consensus, answers: &mut Vec<(W, Renewed)>) {
        if self.has_lost_contact(now, consensus) {
            self.postponed_until = now + self.config.election_timeout;
        }
        if consensus.confirmed_round() > self.contact.0 {
            self.contact = (consensus.confirmed_round(), now);
        }
        let expired = self.unconfirmed.partition_point(|call| call.deadline <= now);
        answers.extend(self.unconfirmed.drain(..expired).map(|call| (call.waiter, Err(EtcdError::Timeout))));
    }

    /// Proposes the revocations and checkpoints that are due. Returns the number of expired leases.
    pub(crate) fn propose_due(
        &mut self,
        now: MemberTime,
        consensus: &mut Consensus,
        ids: &RequestIds,
        timers: &mut LeaseTimers,
        revoker: Caller<'_>,
    ) -> usize {
        self.credit_waits(now, || &mut *timers);
        if !timers.run_in(self.term) || timers.next_due().is_none_or(|due| due > now) {
            return 0;
        }
        let mut expired = timers.take_expired(self.expired_until(now, consensus));
        let mut checkpoints = timers.take_checkpoints(now);
        // Behind a revocation, they could hit the next lease with that id.
        let unapplied = self.unapplied.update(consensus).expect(LEADER_HAS_ITS_LOG);
        expired.retain(|id| !unapplied.revokes(*id));
        checkpoints.retain(|checkpoint| !unapplied.revokes(checkpoint.id));
        if !checkpoints.is_empty() {
            propose(consensus, ids, requests::checkpoint(checkpoints));
        }
        consensus.propose(expired.iter().map(|&id| {
            let lease_revoke = Some(LeaseRevokeRequest { id });
            requests::encode_with_id(
                ids,
                revoker,
                InternalRaftRequest { lease_revoke, ..InternalRaftRequest::default() },
            )
            .1
        }));
        expired.len()
    }

    /// Locks the timers only if renewals were held up.
    fn credit_waits<T: DerefMut<Target = LeaseTimers>>(&mut self, now: MemberTime, timers: impl FnOnce() -> T) {
        let waited = self.hold.take_waited(now);
        if !waited.is_zero() {
            timers().add_wait(waited);
            self.inherited.iter_mut().for_each(|inherited| inherited.waited += waited);
        }
    }

    /// The time up to which deadlines count as passed.
    fn expired_until(&self, now: MemberTime, consensus: &Consensus) -> MemberTime {
        let is_postponed = now < self.postponed_until || self.has_lost_contact(now, consensus);
        let postponement = if is_postponed { POSTPONEMENT_MAX * self.config.election_timeout } else { Duration::ZERO };
        now - postponement
    }

    /// Whether the next confirmation is half an election timeout overdue.
    fn has_lost_contact(&self, now: MemberTime, consensus: &Consensus) -> bool {
        let timeout = self.config.election_timeout;
        let tick = timeout / u32::try_from(consensus.election_ticks()).unwrap_or(u32::MAX);
        now > self.contact.1 + tick + timeout / 2
    }

    /// Takes a message of an earlier term, which may have the remaining times of the previous leader.
    pub(crate) fn inherit(&mut self, message: raftpb::Message) {
        if Some(Term(message.term())) == self.previous_term && message.context.is_some() {
            self.received = Some(message);
        }
    }

    /// The term has ended. After a transfer, returns what the successor should get, and until when. After an election it gets
    /// nothing: holders may have had no leader for long.
    pub(crate) fn end(
        mut self,
        now: MemberTime,
        consensus: &Consensus,
        shared: &SharedReplica<W>,
        answers: &mut Vec<(W, Renewed)>,
    ) -> Option<(RemainingTimes, MemberTime)> {
        self.fail(EtcdError::NoLeader, answers);
        // Since its last contact with a quorum, this member has acknowledged no renewal.
        let until = self.handing_over_until.min(self.contact.1 + TRANSFER_MAX * self.config.election_timeout);
        if now >= until {
            return None;
        }
        self.credit_waits(now, || shared.leases());
        let unapplied = self.unapplied.update(consensus)?;
        let inherited = self.inherited.map(Inherited::into_deadlines).unwrap_or_default();
        let mut deadlines = shared.leases().final_deadlines(self.term, inherited);
        deadlines.retain(|lease| !unapplied.revokes(lease.id));
        (!deadlines.is_empty()).then_some((RemainingTimes { term: self.term, deadlines }, until))
    }

    /// Fails all waiting renewals.
    pub(crate) fn fail(&mut self, error: EtcdError, answers: &mut Vec<(W, Renewed)>) {
        answers.extend(self.unconfirmed.drain(..).map(|call| (call.waiter, Err(error))));
        answers.extend(self.arrived.drain(..).map(|(waiter, ..)| (waiter, Err(error))));
    }
}

/// Corrects what the timers say by the entries that they do not know yet.
struct LogEnd<'a> {
    unapplied: &'a Unapplied,
    commit_index: LogIndex,
    /// No client can know of a later entry. A new leader does not know yet what its predecessors have committed.
    known_until: LogIndex,
    /// `None` if the outcome of a grant or revocation cannot be foreseen.
    lease_rules: Option<LeaseRules>,
    /// Renewed leases whose checkpoints must be cleared.
    to_clear: BTreeSet<i64>,
}

impl LogEnd<'_> {
    /// The answer to a renewal, as in [`Renewed`].
    fn ttl_seconds(&mut self, id: i64, renewal: Renewal) -> Option<i64> {
        // A later revocation comes after this renewal, unless it is an expiry: then the timer says so.
        if self.unapplied.first_revocation(id).is_some_and(|index| index <= self.known_until) {
            return self.is_revoked(id).then_some(0);
        }
        match renewal {
            Renewal::Expired => None,
            Renewal::NotFound => self.granted_ttl_seconds(id),
            Renewal::Renewed { ttl_seconds, has_checkpoint } => {
                self.clear_checkpoint(id, has_checkpoint).then_some(ttl_seconds)
            }
        }
    }

    /// Whether a committed revocation ends the lease for certain, and no grant follows it.
    fn is_revoked(&self, id: i64) -> bool {
        let Some(rules) = self.lease_rules else { return false };
        let mut after_last_grant =
            self.unapplied.changes(id).rev().take_while(|(_, change)| !matches!(change, Change::Grant(_)));
        after_last_grant.any(|(index, change)| {
            index <= self.commit_index
                && matches!(change, Change::Revoke { is_by_root } if rules.accepts_revocation(is_by_root))
        })
    }

    /// A committed grant needs no renewal: its timer starts later, when it is applied.
    fn granted_ttl_seconds(&self, id: i64) -> Option<i64> {
        for (index, change) in self.unapplied.changes(id) {
            if let Change::Grant(grant) = change
                && let Ok(ttl_seconds) = self.lease_rules?.ttl_seconds(&grant)
            {
                return (index <= self.commit_index).then_some(ttl_seconds);
            }
        }
        Some(0)
    }

    /// Returns true once no later leader can start the lease with less than its TTL.
    fn clear_checkpoint(&mut self, id: i64, has_checkpoint: bool) -> bool {
        match self
            .unapplied
            .changes(id)
            .rfind(|(_, change)| !matches!(change, Change::Grant(_) | Change::Revoke { .. }))
        {
            Some((index, Change::ClearCheckpoint)) => index <= self.commit_index,
            None if !has_checkpoint => true,
            _ if self.unapplied.revokes(id) => false,
            _ => {
                self.to_clear.insert(id);
                false
            }
        }
    }
}

fn propose(consensus: &mut Consensus, ids: &RequestIds, request: InternalRaftRequest) {
    consensus.propose(std::iter::once(requests::encode_with_id(ids, Caller::NOBODY, request).1));
}
