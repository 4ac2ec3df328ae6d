//! Lease renewal and expiry. [`renewer`] is the side that sends renewals, and runs on every member. `LeaseKeeper` is
//! the leader's side: it answers renewals, and proposes revocations and checkpoints.
//!
//! # How a renewal works
//!
//! 1. A client sends a keep-alive to any member. That member's `Renewer` batches the lease id with others and sends the
//!    batch to the leader. The leader's `LeaseKeeper` takes the batch, and takes the keep-alives of the leader's own
//!    clients directly.
//! 2. The leader restarts the lease's in-memory timer at once. This is harmless even if the leader has been deposed.
//! 3. The leader decides the [`RenewalOutcome`] from its timers and from the unapplied entries of its log (`log_end`),
//!    which together cover everything that a client can know. So the decision never waits for the leader's own disk.
//!    The lease is renewed, not found, or *undecided*: the outcome depends on an entry that is not committed or
//!    applied.
//! 4. The leader holds the outcome back until a quorum has answered a round of heartbeats that began after the renewal
//!    arrived. That round proves that no newer leader can have revoked the lease before the renewal. A new leader also
//!    answers nothing before it has committed the first entry of its term.
//! 5. The member answers its client. For an undecided lease, its `Renewer` asks the leader again after 50 ms.
//!
//! The feature gate `FastLeaseKeepAlive` is on by default. If it is turned off, step 4 also waits until the leader has
//! applied all entries that were committed when the renewal arrived.
//!
//! A renewal writes nothing to the log, unless the lease has a checkpoint that must be cleared. Revocations and
//! checkpoints are never forwarded to another leader, because that leader may know of later renewals.
//!
//! # When a lease expires
//!
//! A lease expires when its timer runs out, unless the cluster itself may have kept the holder from renewing it. Three
//! rules cover that case: `postponement`, `credit` and `inheritance`. [`kvorum_node::lease_extensions`] explains them
//! together, with their thresholds, a timeline and the resulting bound.

mod credit;
mod inheritance;
mod log_end;
mod postponement;
pub mod renewer;
mod unapplied;

use std::collections::{BTreeSet, VecDeque};
use std::ops::DerefMut;
use std::time::Duration;

use kvorum_api::etcdserverpb::{InternalRaftRequest, LeaseRevokeRequest};
use kvorum_api::{EtcdError, LeaseId, LogIndex, RenewalOutcome, Term, WhileUndecided, raftpb};
use kvorum_base::clock::MemberTime;
use kvorum_node::lease_timers::TimerRenewal;
use kvorum_node::{Consensus, LeaseExtensions, LeaseTimers, RequestIds, Role};
use kvorum_store::Caller;

use self::credit::RenewalStall;
use self::inheritance::Inherited;
pub(crate) use self::inheritance::RemainingTimes;
use self::log_end::LogEnd;
use self::postponement::Postponement;
use self::unapplied::Unapplied;
use crate::shared::SharedReplica;
use crate::{Renewed, ReplicaConfig, requests};

const LEADER_HAS_ITS_LOG: &str = "a leader has its unapplied entries in memory";

/// The leader's lease state for one term. `W` is the caller's handle for a request, which is returned with the answer.
pub(crate) struct LeaseKeeper<W> {
    config: ReplicaConfig,
    extensions: LeaseExtensions,
    term: Term,
    /// The term of the entry before this leader's first entry. Lease deadlines are inherited only from that term: no
    /// leader in between has committed an entry, so none has acknowledged a renewal.
    previous_term: Option<Term>,
    unapplied: Unapplied,
    /// The renewal requests that arrived in this step of raft and are not decided yet.
    arrived: Vec<Arrived<W>>,
    /// The decided renewal requests whose answers are held back, in order of arrival.
    unconfirmed: VecDeque<Unconfirmed<W>>,
    /// The last round of heartbeats that was requested for renewals. At most one requested round is in flight.
    requested_round: u64,
    postponement: Postponement,
    stall: RenewalStall,
    /// The previous leader's message with its lease deadlines, until `advance` decodes it.
    received: Option<raftpb::Message>,
    /// The previous leader's lease deadlines, kept until this leader's timers run.
    inherited: Option<Inherited>,
    /// Moved ahead for as long as a leadership transfer runs. A change of leader before this time counts as the result
    /// of that transfer, so the successor inherits the lease deadlines.
    transfer_deadline: MemberTime,
}

/// A renewal request that is not decided yet.
struct Arrived<W> {
    waiter: W,
    ids: Vec<LeaseId>,
    sender: WhileUndecided,
}

/// The answer to one renewal request, held back until a quorum has confirmed the leader.
struct Unconfirmed<W> {
    waiter: W,
    sender: WhileUndecided,
    /// One outcome for each lease of the request.
    outcomes: Vec<RenewalOutcome>,
    /// When the request fails with a timeout.
    deadline: MemberTime,
    /// The round of heartbeats that must be confirmed: the first that begins after the request arrived. An earlier
    /// round would not rule out that a newer leader has revoked one of the leases.
    round: u64,
    /// The log index that must be applied before the answer is sent. It is 0 with the feature gate `FastLeaseKeepAlive`
    /// (the default), and otherwise the commit index at the request's arrival.
    index: LogIndex,
    /// The request's lease ids, whose timers restart again after the wait for `index`. Empty with the feature gate
    /// `FastLeaseKeepAlive` (the default).
    renewed_again: Vec<LeaseId>,
}

impl<W> Unconfirmed<W> {
    /// How long this request may wait for a log entry before the wait counts as a stall, which puts the leases of the
    /// renewals queued behind it at risk. `None` if the request waits for no entry.
    fn stall_threshold(&self, consensus: &Consensus, extensions: LeaseExtensions) -> Option<Duration> {
        let is_undecided = self.outcomes.contains(&RenewalOutcome::Undecided);
        if is_undecided && self.sender == WhileUndecided::Blocks {
            // The sender holds back its later renewals, and pauses before it retries, however soon the entry is
            // applied. So the stall counts from the first moment.
            Some(Duration::ZERO)
        } else if self.index > consensus.applied_index() {
            Some(extensions.stall_threshold_of_store())
        } else {
            is_undecided.then_some(extensions.stall_threshold_of_undecided())
        }
    }
}

impl<W> LeaseKeeper<W> {
    pub(crate) fn new(now: MemberTime, consensus: &Consensus, config: ReplicaConfig) -> Self {
        let term = consensus.term();
        let mut terms = (0..consensus.last_index().0).rev().map_while(|index| consensus.term_of_entry(LogIndex(index)));
        let extensions = LeaseExtensions::new(config.election_timeout);
        Self {
            config,
            extensions,
            term,
            previous_term: terms.find(|earlier| *earlier != term),
            unapplied: Unapplied::default(),
            arrived: Vec::new(),
            unconfirmed: VecDeque::new(),
            requested_round: 0,
            postponement: Postponement::new(now, extensions),
            stall: RenewalStall::default(),
            received: None,
            inherited: None,
            transfer_deadline: MemberTime::START,
        }
    }

    /// Queues a request to renew the leases `ids`. The next call of `advance` decides it.
    pub(crate) fn renew(&mut self, ids: &[LeaseId], sender: WhileUndecided, waiter: W) {
        self.arrived.push(Arrived { waiter, ids: ids.to_vec(), sender });
    }

    /// Decides new renewal requests, and moves those that a quorum has confirmed to `answers`. Returns whether raft may
    /// have new work: a proposal or a round of heartbeats.
    pub(crate) fn advance(
        &mut self,
        now: MemberTime,
        consensus: &mut Consensus,
        ids: &RequestIds,
        shared: &SharedReplica<W>,
        answers: &mut Vec<(W, Renewed)>,
    ) -> bool {
        let is_own_term = consensus.role() == Role::Leader && consensus.term() == self.term;
        assert!(is_own_term, "only the leader of term {} answers renewals with that term's timers", self.term);

        if consensus.transferee().is_some() {
            self.transfer_deadline = now + self.extensions.transfer_max();
        }
        self.inherit_deadlines(now, consensus, shared);

        let arrivals = self.arrived.len();
        if arrivals > 0 {
            self.decide_arrived(now, consensus, ids, shared);
        }
        self.measure_stall(now, consensus, arrivals);

        self.answer_confirmed(now, consensus, shared, answers);
        let has_requested_round = self.request_round(consensus);
        arrivals > 0 || has_requested_round
    }

    /// Shortens the lease timers to the previous leader's deadlines, as soon as the timers run in this term. Until
    /// then, adjusts those deadlines for the renewals and delays that occur meanwhile.
    fn inherit_deadlines(&mut self, now: MemberTime, consensus: &Consensus, shared: &SharedReplica<W>) {
        if let Some(message) = self.received.take() {
            self.inherited = Inherited::from_message(now, &message);
        }
        self.credit_stalls(now, || shared.leases());

        if let Some(inherited) = &mut self.inherited {
            self.arrived.iter().flat_map(|request| &request.ids).for_each(|id| inherited.record_renewal(*id));
            if !consensus.has_committed_in_term() {
                inherited.record_unanswered(now, self.extensions);
            }
        }

        if let Some(inherited) = self.inherited.take_if(|_| shared.leases().run_in(self.term)) {
            shared.leases().shorten(&inherited.into_deadlines());
            self.postponement.await_renewals(now);
        }
    }

    /// Records a stall if one of the newest requests waits for a log entry, and so may block other renewals. `arrivals`
    /// is the number of requests that were just decided.
    fn measure_stall(&mut self, now: MemberTime, consensus: &Consensus, arrivals: usize) {
        let newest = self.unconfirmed.iter().rev().take(arrivals.max(1));
        if let Some(threshold) = newest.filter_map(|request| request.stall_threshold(consensus, self.extensions)).min()
        {
            self.stall.record_waiting(now, threshold, consensus, self.extensions);
        }
    }

    /// Moves requests to `answers`, in order of arrival, once a quorum has confirmed this leader for them and the
    /// entries that they wait for are applied. Answers nothing before this leader has committed an entry of its term.
    fn answer_confirmed(
        &mut self,
        now: MemberTime,
        consensus: &Consensus,
        shared: &SharedReplica<W>,
        answers: &mut Vec<(W, Renewed)>,
    ) {
        let confirmed = consensus.confirmed_round();
        let is_due = |request: &&Unconfirmed<W>| {
            request.round <= confirmed
                && request.index <= consensus.applied_index()
                && consensus.has_committed_in_term()
        };
        let due = self.unconfirmed.iter().take_while(is_due).count();

        let expiry_cutoff = self.postponement.expiry_cutoff(now, consensus);
        for mut request in self.unconfirmed.drain(..due) {
            assert!(
                request.renewed_again.is_empty() || request.renewed_again.len() == request.outcomes.len(),
                "each lease of a request has one outcome"
            );

            // A lease may have expired while the request waited for the store, so renew it again. If that fails, the
            // outcome becomes `Undecided`, so the sender asks again.
            for (id, outcome) in request.renewed_again.iter().zip(&mut request.outcomes) {
                let renew = || shared.leases().renew(self.term, now, expiry_cutoff, *id);
                if outcome.is_renewed() && !matches!(renew(), TimerRenewal::Renewed { .. }) {
                    *outcome = RenewalOutcome::Undecided;
                }
            }
            answers.push((request.waiter, Ok(request.outcomes)));
        }
    }

    /// Requests a round of heartbeats if a request needs one that has not begun, and the last requested round is
    /// confirmed. Returns whether it did.
    fn request_round(&mut self, consensus: &mut Consensus) -> bool {
        let is_uncovered = self.unconfirmed.back().is_some_and(|request| request.round > consensus.current_round());
        let needs_round = is_uncovered && self.requested_round <= consensus.confirmed_round();
        if needs_round {
            self.requested_round = consensus.request_round();
        }
        needs_round
    }

    /// Restarts the timers for the newly arrived requests, computes their answers, and queues them in `unconfirmed`.
    fn decide_arrived(
        &mut self,
        now: MemberTime,
        consensus: &mut Consensus,
        ids: &RequestIds,
        shared: &SharedReplica<W>,
    ) {
        let last_round = self.unconfirmed.back().map_or(0, |request| request.round);
        assert!(last_round <= consensus.current_round() + 1, "renewals wait in the order of their rounds");

        let expiry_cutoff = self.postponement.expiry_cutoff(now, consensus);
        let commit_index = consensus.commit_index();
        let known_until = if consensus.has_committed_in_term() { commit_index } else { LogIndex::MAX };
        let lease_rules = *shared.lease_rules();
        let unapplied = self.unapplied.update(consensus).expect(LEADER_HAS_ITS_LOG);
        let mut timers = shared.leases();

        // Unapplied grants and revocations are predicted only while the timers run. Before that, a lease that was
        // granted in an earlier term could start with its checkpointed time instead of the TTL that the renewal
        // promises.
        let lease_rules = lease_rules.filter(|_| timers.run_in(self.term) && !unapplied.changes_rules());
        let mut log = LogEnd { unapplied, commit_index, known_until, lease_rules, to_clear: BTreeSet::new() };

        for Arrived { waiter, ids: leases, sender } in self.arrived.drain(..) {
            let renew = |id| log.outcome(id, timers.renew(self.term, now, expiry_cutoff, id));
            self.unconfirmed.push_back(Unconfirmed {
                waiter,
                sender,
                outcomes: leases.iter().copied().map(renew).collect(),
                deadline: now + self.config.request_timeout,
                round: consensus.current_round() + 1,
                index: if self.config.fast_lease_keep_alive { LogIndex::default() } else { commit_index },
                renewed_again: if self.config.fast_lease_keep_alive { Vec::new() } else { leases },
            });
        }

        // A leader that is being removed from a cluster of two voters must not append entries. With a longer log, it
        // could not vote for the remaining voter.
        if !log.to_clear.is_empty() && !consensus.is_leaving_one_voter() {
            propose(consensus, ids, requests::clear_checkpoints(log.to_clear));
        }
    }

    /// The lowest log index that a renewal waits to see applied, if any renewal waits for the store.
    pub(crate) fn awaited_index(&self, consensus: &Consensus) -> Option<LogIndex> {
        self.unconfirmed.front().map(|request| request.index).filter(|index| *index > consensus.applied_index())
    }

    /// Called at each tick, after raft has begun the tick's round of heartbeats. Tracks the contact with a quorum, and
    /// fails the requests that have timed out.
    pub(crate) fn handle_tick(&mut self, now: MemberTime, consensus: &Consensus, answers: &mut Vec<(W, Renewed)>) {
        self.postponement.handle_tick(now, consensus);

        let expired = self.unconfirmed.partition_point(|request| request.deadline <= now);
        answers.extend(self.unconfirmed.drain(..expired).map(|request| (request.waiter, Err(EtcdError::Timeout))));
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
        let is_own_term = consensus.role() == Role::Leader && consensus.term() == self.term;
        assert!(is_own_term, "only the leader of term {} revokes leases by that term's timers", self.term);

        self.credit_stalls(now, || &mut *timers);
        if !timers.run_in(self.term) || timers.next_due().is_none_or(|due| due > now) {
            return 0;
        }

        let mut expired = timers.take_expired(self.postponement.expiry_cutoff(now, consensus));
        let mut checkpoints = timers.take_checkpoints(now);

        // Skip leases with a revocation in the log. An entry appended after that revocation could hit a new lease with
        // the same id.
        let unapplied = self.unapplied.update(consensus).expect(LEADER_HAS_ITS_LOG);
        expired.retain(|id| !unapplied.revokes(*id));
        checkpoints.retain(|checkpoint| !unapplied.revokes(LeaseId(checkpoint.id)));

        if !checkpoints.is_empty() {
            propose(consensus, ids, requests::checkpoint(checkpoints));
        }
        consensus.propose(expired.iter().map(|id| {
            let lease_revoke = Some(LeaseRevokeRequest { id: id.0 });
            let request = InternalRaftRequest { lease_revoke, ..InternalRaftRequest::default() };
            requests::encode_with_id(ids, revoker, request).1
        }));
        expired.len()
    }

    /// Extends all leases by the time for which renewals were stalled since the last call (their *credit*). `timers`
    /// takes a lock, so it is called only if there was a stall.
    fn credit_stalls<T: DerefMut<Target = LeaseTimers>>(&mut self, now: MemberTime, timers: impl FnOnce() -> T) {
        let waited = self.stall.take_waited(now);
        if !waited.is_zero() {
            timers().add_stall(waited);
            self.inherited.iter_mut().for_each(|inherited| inherited.waited += waited);
        }
    }

    /// Takes a `MsgTimeoutNow` of an earlier term. The message is kept if it carries the previous leader's lease
    /// deadlines.
    pub(crate) fn inherit(&mut self, message: raftpb::Message) {
        if Some(Term(message.term())) == self.previous_term && message.context.is_some() {
            self.received = Some(message);
        }
    }

    /// Ends this member's term as the leader, and fails all waiting renewals with "no leader".
    ///
    /// After a leadership transfer, returns the lease deadlines for the successor and the time until which they may be
    /// sent. After an election, or if this member has been without a quorum for too long, returns `None`, so the
    /// successor restarts all timers: lease holders may have been without a leader for a long time.
    pub(crate) fn end(
        mut self,
        now: MemberTime,
        consensus: &Consensus,
        shared: &SharedReplica<W>,
        answers: &mut Vec<(W, Renewed)>,
    ) -> Option<(RemainingTimes, MemberTime)> {
        let has_ended = consensus.role() != Role::Leader || consensus.term() != self.term;
        assert!(has_ended, "lease deadlines are passed on only when no further renewal can be acknowledged");

        self.fail(EtcdError::NoLeader, answers);

        // Holders could not renew since this member's last contact with a quorum. If that is too long ago, the
        // successor must restart the timers.
        let until = self.transfer_deadline.min(self.postponement.last_contact() + self.extensions.transfer_max());
        if now >= until {
            return None;
        }

        self.credit_stalls(now, || shared.leases());
        let unapplied = self.unapplied.update(consensus)?;
        let inherited = self.inherited.map(Inherited::into_deadlines).unwrap_or_default();
        let mut deadlines = shared.leases().final_deadlines(self.term, inherited);
        deadlines.retain(|lease| !unapplied.revokes(lease.id));
        (!deadlines.is_empty()).then_some((RemainingTimes { term: self.term, deadlines }, until))
    }

    /// Fails all waiting renewals.
    pub(crate) fn fail(&mut self, error: EtcdError, answers: &mut Vec<(W, Renewed)>) {
        answers.extend(self.unconfirmed.drain(..).map(|request| (request.waiter, Err(error))));
        answers.extend(self.arrived.drain(..).map(|request| (request.waiter, Err(error))));
    }
}

fn propose(consensus: &mut Consensus, ids: &RequestIds, request: InternalRaftRequest) {
    assert_eq!(consensus.role(), Role::Leader, "checkpoints are never forwarded to another leader");
    consensus.propose(std::iter::once(requests::encode_with_id(ids, Caller::NOBODY, request).1));
}
