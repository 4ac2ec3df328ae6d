//! What the leader of one term does for leases: it answers renewals, and proposes revocations and checkpoints.
//!
//! A renewal restarts its timer as soon as it arrives, which is harmless even on a deposed leader. Only the answer waits,
//! until a quorum has confirmed the leader. It waits for the disk only if the lease is unknown, expired or checkpointed.
//! No proposal from here is ever forwarded: another leader may know of later renewals.

use std::collections::VecDeque;

use kvorum_api::EtcdError;
use kvorum_api::etcdserverpb::{InternalRaftRequest, LeaseRevokeRequest};
use kvorum_node::lease_timers::{REVOKE_RETRY_MILLISECONDS, Renewal};
use kvorum_node::{Consensus, LeaseTimers, RequestIds};
use kvorum_store::Caller;

use crate::shared::Shared;
use crate::{Renewed, ReplicaConfig, requests};

/// The longest time by which a leader that had lost contact postpones an expiry, in election timeouts.
const POSTPONEMENT_MAX: u64 = 3;

pub(crate) struct LeaseKeeper<W> {
    config: ReplicaConfig,
    waiting: Vec<Renewals<W>>,
    /// The confirmed round and the applied index when `waiting` was last examined; `None` after it has changed.
    examined: Option<(u64, u64)>,
    /// The lowest index that renewals wait for.
    awaited_index: Option<u64>,
    /// The last round that renewals have requested.
    requested_round: u64,
    /// Time and number of the rounds that recent ticks began.
    recent_rounds: VecDeque<(u64, u64)>,
    /// The confirmed round, and the time of the tick that saw it first.
    contact: (u64, u64),
    /// Renewals may not have reached this member for a while. They get until this time to arrive.
    postponed_until: u64,
    /// Revocations that are not applied yet: the last index of each batch, and the time up to which leases had expired.
    revoking: VecDeque<(u64, u64)>,
}

/// The renewals of one call.
struct Renewals<W> {
    waiter: W,
    deadline: u64,
    /// They came too late for leases whose time ended up to here.
    expired_until: u64,
    /// Each id, with its TTL once that is known.
    leases: Vec<(i64, Option<i64>)>,
    /// The round that must be confirmed before the answer.
    round: u64,
    /// The first round after their arrival, and the commit index at that time: what a linearizable read would wait for.
    linearized_at: (u64, u64),
    /// The index that must be applied before the leases without a TTL are looked up again.
    retry_index: u64,
}

impl<W> LeaseKeeper<W> {
    pub(crate) fn new(now: u64, config: ReplicaConfig) -> Self {
        Self {
            config,
            waiting: Vec::new(),
            examined: None,
            awaited_index: None,
            requested_round: 0,
            recent_rounds: VecDeque::new(),
            contact: (0, now),
            postponed_until: 0,
            revoking: VecDeque::new(),
        }
    }

    /// A round that began up to half an election timeout earlier confirms a renewal: a later leader starts all timers
    /// after that round, and adds a whole election timeout.
    pub(crate) fn renew(&mut self, now: u64, consensus: &Consensus, ids: &[i64], waiter: W) {
        self.forget_old_rounds(now);
        let next_round = consensus.current_round() + 1;
        self.waiting.push(Renewals {
            waiter,
            deadline: now + self.config.request_timeout_milliseconds,
            expired_until: self.expired_until(now, consensus),
            leases: ids.iter().map(|id| (*id, None)).collect(),
            round: self.recent_rounds.front().map_or(next_round, |(_, round)| *round),
            linearized_at: (next_round, consensus.commit_index()),
            retry_index: 0,
        });
        self.examined = None;
    }

    fn forget_old_rounds(&mut self, now: u64) {
        let oldest = now.saturating_sub(self.config.election_timeout_milliseconds / 2);
        while self.recent_rounds.front().is_some_and(|(began, _)| *began < oldest) {
            self.recent_rounds.pop_front();
        }
    }

    /// Takes waiting renewals as far as they can get. Returns false if nothing has changed for them.
    pub(crate) fn advance(
        &mut self,
        now: u64,
        consensus: &mut Consensus,
        ids: &RequestIds,
        shared: &Shared<W>,
        answers: &mut Vec<(W, Renewed)>,
    ) -> bool {
        let (confirmed, applied) = (consensus.confirmed_round(), consensus.applied_index());
        if self.examined.replace((confirmed, applied)) == Some((confirmed, applied)) {
            return false;
        }
        let has_renewals = !self.waiting.is_empty();
        for renewals in self.waiting.iter_mut().filter(|renewals| renewals.retry_index <= applied) {
            renewals.look_up(now, consensus, ids, &mut shared.leases(), self.config.fast_lease_keep_alive);
        }
        let is_done = |renewals: &mut Renewals<W>| renewals.retry_index == LOOKED_UP && renewals.round <= confirmed;
        for Renewals { waiter, leases, .. } in self.waiting.extract_if(.., is_done) {
            answers.push((waiter, Ok(leases.into_iter().filter_map(|(_, ttl)| ttl).collect())));
        }
        self.awaited_index = self.waiting.iter().map(|renewals| renewals.retry_index).min();
        let needs_round = self.waiting.iter().any(|renewals| renewals.round > consensus.current_round());
        if needs_round && self.requested_round <= confirmed {
            self.requested_round = consensus.request_round();
        }
        has_renewals
    }

    pub(crate) fn awaited_index(&self) -> Option<u64> {
        self.awaited_index
    }

    /// Raft has just begun the round of a tick.
    pub(crate) fn handle_tick(&mut self, now: u64, consensus: &Consensus, answers: &mut Vec<(W, Renewed)>) {
        let timeout = self.config.election_timeout_milliseconds;
        self.recent_rounds.push_back((now, consensus.current_round()));
        self.forget_old_rounds(now);
        if self.has_lost_contact(now, consensus) {
            self.postponed_until = now + timeout;
        }
        if consensus.confirmed_round() > self.contact.0 {
            self.contact = (consensus.confirmed_round(), now);
        }
        let expired = self.waiting.extract_if(.., |renewals| renewals.deadline <= now);
        answers.extend(expired.map(|renewals| (renewals.waiter, Err(EtcdError::Timeout))));
        self.examined = None;
    }

    /// Proposes the revocations and checkpoints that are due. Returns the number of expired leases.
    pub(crate) fn propose_due(
        &mut self,
        now: u64,
        consensus: &mut Consensus,
        ids: &RequestIds,
        timers: &mut LeaseTimers,
        revoker: Caller<'_>,
    ) -> usize {
        if !timers.run_in(consensus.term()) {
            return 0;
        }
        // A revocation is repeated only if applying it has failed. The copy could otherwise end a new lease with that id.
        self.revoking.retain(|(index, _)| *index > consensus.applied_index());
        let before_repetitions = self.revoking.iter().map(|(_, time)| time + REVOKE_RETRY_MILLISECONDS - 1);
        let expired_until = before_repetitions.fold(self.expired_until(now, consensus), u64::min);
        let expired = timers.take_expired(expired_until);
        consensus.propose(expired.iter().map(|&id| {
            let lease_revoke = Some(LeaseRevokeRequest { id });
            requests::number(ids, revoker, InternalRaftRequest { lease_revoke, ..InternalRaftRequest::default() }).1
        }));
        if !expired.is_empty() {
            self.revoking.push_back((consensus.last_index(), expired_until));
        }
        let checkpoints = timers.take_checkpoints(now);
        if !checkpoints.is_empty() {
            propose(consensus, ids, requests::checkpoint(checkpoints));
        }
        expired.len()
    }

    /// The time up to which deadlines count as passed.
    fn expired_until(&self, now: u64, consensus: &Consensus) -> u64 {
        let is_postponed = now < self.postponed_until || self.has_lost_contact(now, consensus);
        if is_postponed {
            now.saturating_sub(POSTPONEMENT_MAX * self.config.election_timeout_milliseconds)
        } else {
            now
        }
    }

    /// Whether the next confirmation is half an election timeout overdue.
    fn has_lost_contact(&self, now: u64, consensus: &Consensus) -> bool {
        let timeout = self.config.election_timeout_milliseconds;
        now > self.contact.1 + timeout / consensus.election_ticks() + timeout / 2
    }

    /// Fails all waiting renewals.
    pub(crate) fn fail(&mut self, error: EtcdError, answers: &mut Vec<(W, Renewed)>) {
        answers.extend(self.waiting.drain(..).map(|renewals| (renewals.waiter, Err(error))));
        self.awaited_index = None;
    }
}

/// The `retry_index` of renewals that have all their TTLs.
const LOOKED_UP: u64 = u64::MAX;

impl<W> Renewals<W> {
    /// Restarts the timers of the leases without a TTL, and decides what the others wait for.
    fn look_up(
        &mut self,
        now: u64,
        consensus: &mut Consensus,
        ids: &RequestIds,
        timers: &mut LeaseTimers,
        is_fast: bool,
    ) {
        let applied = consensus.applied_index();
        if !timers.run_in(consensus.term()) {
            self.retry_index = applied + 1;
            return;
        }
        let (fresh_round, commit_index) = self.linearized_at;
        let is_current = commit_index <= applied;
        let mut checkpointed = Vec::new();
        for (id, ttl) in self.leases.iter_mut().filter(|(_, ttl)| ttl.is_none()) {
            let renewal = timers.renew(now, self.expired_until, *id);
            // An entry that is not applied yet may grant the lease, and so may a later leader.
            if renewal == Renewal::NotFound || !is_fast {
                self.round = fresh_round;
            }
            match renewal {
                Renewal::Renewed { ttl_seconds } if is_fast || is_current => *ttl = Some(ttl_seconds),
                Renewal::NotFound if is_current => *ttl = Some(0),
                Renewal::ClearCheckpointFirst => checkpointed.push(*id),
                _ => {}
            }
        }
        self.retry_index = if self.leases.iter().all(|(_, ttl)| ttl.is_some()) {
            LOOKED_UP
        } else if checkpointed.is_empty() && !is_current {
            commit_index
        } else {
            if !checkpointed.is_empty() {
                propose(consensus, ids, requests::clear_checkpoints(checkpointed));
            }
            consensus.last_index().max(applied + 1)
        };
    }
}

fn propose(consensus: &mut Consensus, ids: &RequestIds, request: InternalRaftRequest) {
    consensus.propose(std::iter::once(requests::number(ids, Caller::NOBODY, request).1));
}
