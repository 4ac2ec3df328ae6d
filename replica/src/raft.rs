//! The half that never waits for the store: it runs consensus, admits proposals, and confirms linearizable reads.
//! Everything comes in through [`Raft::step`], everything leaves as values.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use kvorum_api::etcdserverpb::{InternalRaftRequest, LeaseRevokeRequest};
use kvorum_api::{EtcdError, raftpb};
use kvorum_node::consensus::decode_conf_change;
use kvorum_node::lease_timers::Renewal;
use kvorum_node::{Consensus, DataLoss, ReadIndex, Refusal, RequestIds, Role};
use kvorum_store::{Caller, auth};
use prost::Message;

use crate::durable::{Append, Synced, Write};
use crate::forwarded::ForwardedMessages;
use crate::limits::{COMMIT_APPLY_GAP_MAX, COMMIT_APPLY_GAP_PRIORITY_MAX, PROPOSALS_DEFERRED_MAX};
use crate::reads::Reads;
use crate::requests::{self, Proposal};
use crate::shared::{Decision, Shared, Work};
use crate::{Confirmed, ReplicaConfig};

/// What the caller must do after a step.
#[derive(Debug)]
pub struct RaftOutput<W> {
    /// Requests that were not proposed, each with the error for its client.
    pub refused_requests: Vec<(W, EtcdError)>,
    pub reads: Vec<(W, Confirmed)>,
    /// Messages to peers. They may be sent at once, in this order.
    pub messages: Vec<raftpb::Message>,
    /// Snapshots that peers need. The caller adds the contents and their position.
    pub snapshots: Vec<raftpb::Message>,
    /// The leader changed or was lost.
    pub leader_changed: bool,
    /// Expired leases whose revocation was proposed.
    pub expired_leases: usize,
    /// Messages from peers that were refused: sender and reason.
    pub refused_messages: Vec<(u64, String)>,
    /// Data loss on this member or its leader, proven by a message that was refused, and the message's sender.
    pub data_loss: Option<(u64, DataLoss)>,
    /// Why messages of this member were withheld: each was invalid.
    pub withheld_messages: Vec<String>,
}

impl<W> Default for RaftOutput<W> {
    fn default() -> Self {
        Self {
            refused_requests: Vec::new(),
            reads: Vec::new(),
            messages: Vec::new(),
            snapshots: Vec::new(),
            leader_changed: false,
            expired_leases: 0,
            refused_messages: Vec::new(),
            data_loss: None,
            withheld_messages: Vec::new(),
        }
    }
}

pub struct Raft<W> {
    consensus: Consensus,
    ids: Arc<RequestIds>,
    /// Requests that wait for a leader, each with its deadline.
    deferred: VecDeque<(u64, Proposal<W>)>,
    /// Messages that other members forwarded while this member could not propose.
    forwarded: ForwardedMessages,
    /// This member's removal is in its log, so it would not learn the outcome of what it proposes now.
    is_leaving: bool,
    reads: Reads<W>,
    writes: Vec<Write>,
    /// Work that was not handed to the machine yet.
    work: Vec<Work<W>>,
    leader: u64,
    /// The term in which this member is the leader.
    leading_term: Option<u64>,
    /// The index of the last snapshot that replaced the log. Decisions up to it are obsolete.
    restored_index: u64,
    /// The machine's backlog is full.
    is_machine_full: bool,
    config: ReplicaConfig,
}

impl<W> Raft<W> {
    pub fn new(consensus: Consensus, ids: Arc<RequestIds>, config: ReplicaConfig) -> Self {
        Self {
            consensus,
            ids,
            deferred: VecDeque::new(),
            forwarded: ForwardedMessages::default(),
            is_leaving: false,
            reads: Reads::default(),
            writes: Vec::new(),
            work: Vec::new(),
            leader: 0,
            leading_term: None,
            restored_index: 0,
            is_machine_full: false,
            config,
        }
    }

    /// Runs `act` on this half, and then everything that follows from it. Afterwards [`Self::take_writes`] returns what
    /// must be made durable, and the machine has what was committed.
    pub fn step(
        &mut self,
        now: u64,
        shared: &Shared<W>,
        output: &mut RaftOutput<W>,
        act: impl FnOnce(&mut Self, &mut RaftOutput<W>),
    ) -> Result<(), String> {
        self.handle_apply_feedback(shared)?;
        act(self, output);
        loop {
            while self.run_round(now, output) {}
            if shared.report_when_applied(self.reads.first_confirmed()) {
                break;
            }
            let applied = self.consensus.applied_index();
            self.handle_apply_feedback(shared)?;
            if self.consensus.applied_index() == applied {
                // A received database has replaced the store, but the log does not know of it yet. Raft learns the
                // applied index once that is durable.
                break;
            }
        }
        for message in self.consensus.take_messages() {
            let is_snapshot = message.r#type() == raftpb::MessageType::MsgSnap;
            if is_snapshot { output.snapshots.push(message) } else { output.messages.push(message) }
        }
        output.withheld_messages.append(&mut self.consensus.take_withheld());
        shared.send_work(&mut self.work);
        Ok(())
    }

    /// Runs one round. Returns false if nothing was left to do.
    fn run_round(&mut self, now: u64, output: &mut RaftOutput<W>) -> bool {
        self.track_leader(output);
        if !self.deferred.is_empty() && self.can_propose() {
            let deferred: Vec<Proposal<W>> = self.deferred.drain(..).map(|(_, proposal)| proposal).collect();
            self.propose_now(deferred.into_iter(), output);
        }
        if !self.forwarded.is_empty() && self.can_propose() {
            for message in self.forwarded.take() {
                self.handle_message(message, output);
            }
        }
        self.start_read_round(now);
        let persist = self.consensus.poll_persist();
        let mut made_progress = persist.is_some();
        if let Some(position) = persist.as_ref().and_then(|persist| persist.snapshot.as_ref()) {
            self.restored_index = position.index;
        }
        self.writes.extend(persist.map(Write::new));
        for state in self.consensus.take_read_states() {
            self.reads.confirm(state.context, state.index);
            made_progress = true;
        }
        while let Some(entry) = self.consensus.next_committed() {
            // The first entry of a term: its leader now knows everything committed before it.
            if entry.data.is_empty() && self.leading_term == Some(entry.term) {
                self.retry_read_index();
            }
            self.work.push(Work::Apply(entry));
            made_progress = true;
        }
        self.reads.take_applied(self.consensus.applied_index(), |waiter| output.reads.push((waiter, Ok(()))));
        made_progress
    }

    fn handle_apply_feedback(&mut self, shared: &Shared<W>) -> Result<(), String> {
        let (applied, decisions) = shared.take_report();
        for decision in decisions {
            match decision {
                // The snapshot's configuration is newer.
                Decision::Reconfigured { index, .. } if index <= self.restored_index => {}
                Decision::Reconfigured { index, change, state } => {
                    // If this was the member's removal and it was refused, the member stays. If it was accepted, the
                    // member gets no further entries.
                    self.is_leaving &= change.is_some();
                    let known = self.consensus.apply_conf_change(change.as_ref())?;
                    assert_eq!(known, state, "raft and the machine agree on the configuration after entry {index}");
                }
                Decision::LogReleased => {
                    self.consensus.handle_applied(applied);
                    self.consensus.release_applied_log();
                }
            }
        }
        self.consensus.handle_applied(applied);
        self.is_machine_full = shared.is_full();
        Ok(())
    }

    /// Proposes requests in order: appends them to the log, forwards them to the leader, or defers them until there is
    /// one. Refuses them if too much is waiting already.
    pub fn propose(
        &mut self,
        now: u64,
        proposals: impl ExactSizeIterator<Item = Proposal<W>>,
        output: &mut RaftOutput<W>,
    ) {
        let gap = self.consensus.commit_index() - self.consensus.applied_index();
        let is_full = self.is_machine_full || self.deferred.len() >= PROPOSALS_DEFERRED_MAX;
        if gap > COMMIT_APPLY_GAP_MAX || is_full {
            let takes_revocations =
                self.config.prioritizes_revocations && gap <= COMMIT_APPLY_GAP_PRIORITY_MAX && !is_full;
            let (accepted, refused): (Vec<_>, Vec<_>) =
                proposals.partition(|proposal| takes_revocations && requests::is_revocation(&proposal.data));
            let refused = refused.into_iter().map(|proposal| (proposal.waiter, EtcdError::RequestTooManyRequests));
            output.refused_requests.extend(refused);
            if accepted.is_empty() {
                return;
            }
            return self.propose_or_defer(now, accepted.into_iter(), output);
        }
        self.propose_or_defer(now, proposals, output);
    }

    fn propose_or_defer(
        &mut self,
        now: u64,
        proposals: impl ExactSizeIterator<Item = Proposal<W>>,
        output: &mut RaftOutput<W>,
    ) {
        if !self.can_propose() || !self.deferred.is_empty() {
            let deadline = now + self.config.request_timeout_milliseconds;
            return self.deferred.extend(proposals.map(|proposal| (deadline, proposal)));
        }
        self.propose_now(proposals, output);
    }

    fn propose_now(&mut self, proposals: impl ExactSizeIterator<Item = Proposal<W>>, output: &mut RaftOutput<W>) {
        let mut entries = Vec::with_capacity(proposals.len());
        let first = self.work.len();
        for proposal in proposals {
            if proposal.id != 0 {
                self.work.push(Work::RegisterWaiter { id: proposal.id, waiter: proposal.waiter });
            }
            entries.push(proposal.data);
        }
        if !self.consensus.propose(entries.into_iter()) {
            let refused = self.work.drain(first..).filter_map(|work| match work {
                Work::RegisterWaiter { waiter, .. } => Some((waiter, EtcdError::LeaderChanged)),
                _ => None,
            });
            output.refused_requests.extend(refused);
        }
    }

    fn can_propose(&self) -> bool {
        self.consensus.leader() != 0 && self.consensus.transferee() == 0 && !self.is_leaving
    }

    /// Proposes a configuration change. Its `id` identifies the waiter. The outcome says whether the membership allowed
    /// the change when it was applied.
    pub fn propose_conf_change(&mut self, id: u64, change: raftpb::ConfChange, waiter: W, output: &mut RaftOutput<W>) {
        let change = raftpb::ConfChange { id: Some(id), ..change };
        if self.can_propose() && self.consensus.propose_conf_change(Bytes::from(change.encode_to_vec())) {
            self.work.push(Work::RegisterWaiter { id, waiter });
        } else {
            output.refused_requests.push((waiter, EtcdError::NoLeader));
        }
    }

    /// Handles a message from a peer.
    pub fn handle_message(&mut self, message: raftpb::Message, output: &mut RaftOutput<W>) {
        let from = message.from.unwrap_or(0);
        let kind = message.r#type();
        if kind == raftpb::MessageType::MsgProp && !self.can_propose() {
            return self.forwarded.push(message);
        }
        if kind == raftpb::MessageType::MsgApp && self.is_machine_full && !message.entries.is_empty() {
            return;
        }
        let removes_us = kind == raftpb::MessageType::MsgApp
            && message.entries.iter().any(|entry| removes(entry, self.consensus.id()));
        match self.consensus.handle_message(message) {
            Ok(()) => self.is_leaving |= removes_us,
            Err(Refusal::DataLoss(loss)) => output.data_loss = Some((from, loss)),
            Err(Refusal::Invalid(reason)) => output.refused_messages.push((from, reason)),
        }
    }

    /// Whether a linearizable read may be served right now: only by a single voter that has applied all it committed.
    pub fn is_linearized(&self, applied: u64) -> bool {
        self.consensus.read_index_alone().is_some_and(|index| applied >= index)
    }

    /// Requests a linearizable read; `waiter` is returned in [`RaftOutput::reads`].
    pub fn read(&mut self, now: u64, waiter: W) {
        self.reads.push(now + self.config.request_timeout_milliseconds, waiter);
    }

    fn start_read_round(&mut self, now: u64) {
        if self.consensus.leader() == 0 || !self.reads.needs_round() {
            return;
        }
        let context = self.ids.next_id();
        self.reads.begin(now, context);
        self.request_read_index(context);
    }

    fn request_read_index(&mut self, context: u64) {
        if let ReadIndex::At(index) = self.consensus.read_index(context) {
            self.reads.confirm(context, index);
        }
    }

    fn retry_read_index(&mut self) {
        if let Some(context) = self.reads.context() {
            self.request_read_index(context);
        }
    }

    fn track_leader(&mut self, output: &mut RaftOutput<W>) {
        let leading_term = (self.consensus.role() == Role::Leader).then(|| self.consensus.term());
        if self.leading_term != leading_term {
            self.leading_term = leading_term;
            self.work.push(leading_term.map_or(Work::StepDown, |term| Work::BecomeLeader { term }));
        }
        if self.leader != self.consensus.leader() {
            self.leader = self.consensus.leader();
            output.leader_changed = true;
            // The new leader may not have this member's removal in its log. If it has, proposals are still lost.
            self.is_leaving = false;
            self.reads.forget_confirmation();
            if self.leader != 0 {
                self.retry_read_index();
            }
        }
    }

    /// Writes that must be made durable, in this order.
    #[must_use = "raft waits for them"]
    pub fn take_writes(&mut self) -> Vec<Write> {
        std::mem::take(&mut self.writes)
    }

    pub fn has_writes(&self) -> bool {
        !self.writes.is_empty()
    }

    /// This write and all earlier ones are durable.
    pub fn handle_synced(&mut self, synced: &Synced) {
        self.consensus.handle_persisted(synced.number);
    }

    /// One heartbeat interval has passed: advances raft's clock, times out reads and requests, and proposes revocations
    /// and checkpoints of leases if this member is the leader. `root` is the auth revision while authentication is on:
    /// expired leases are revoked as root, because they delete all their keys, whatever the permissions.
    pub fn handle_tick(&mut self, now: u64, shared: &Shared<W>, root: Option<u64>, output: &mut RaftOutput<W>) {
        self.consensus.tick();
        self.track_leader(output);
        self.reads.take_expired(now, |waiter| output.reads.push((waiter, Err(EtcdError::Timeout))));
        while self.deferred.front().is_some_and(|(deadline, _)| *deadline <= now) {
            let (_, proposal) = self.deferred.pop_front().expect("front() returned it");
            // It was never proposed. etcd distinguishes this from a proposal whose outcome is unknown.
            output.refused_requests.push((proposal.waiter, EtcdError::DeadlineExceeded));
        }
        self.forwarded.drop_expired(now, self.config.request_timeout_milliseconds);
        self.retry_read_index();
        // Never forwarded to another leader, which may know of renewals that this member has not seen.
        if self.leading_term.is_some() && self.can_propose() {
            output.expired_leases += self.propose_for_leases(now, shared, root);
        }
    }

    /// Returns the number of expired leases.
    fn propose_for_leases(&mut self, now: u64, shared: &Shared<W>, root: Option<u64>) -> usize {
        let root = root.map_or(Caller::NOBODY, |revision| Caller { user: auth::ROOT, revision });
        let (expired, checkpoints) = {
            let mut leases = shared.leases();
            (leases.take_expired(now), leases.take_checkpoints(now))
        };
        let revoke = |id| {
            let lease_revoke = Some(LeaseRevokeRequest { id });
            requests::number(&self.ids, root, InternalRaftRequest { lease_revoke, ..InternalRaftRequest::default() }).1
        };
        let mut due: Vec<Bytes> = expired.into_iter().map(revoke).collect();
        let expired = due.len();
        if !checkpoints.is_empty() {
            due.push(requests::number(&self.ids, Caller::NOBODY, requests::checkpoint(checkpoints)).1);
        }
        // Leases that could not be proposed now are due again a little later.
        self.consensus.propose(due.into_iter());
        expired
    }

    /// Checks whether this member may renew leases now. A leader that was not confirmed within half an election timeout
    /// may have a successor that does not learn of the renewal. So it must first be confirmed, by a linearizable read.
    pub fn check_renewal(&self, now: u64) -> Result<(), Renewal> {
        if self.consensus.role() != Role::Leader {
            return Err(Renewal::NotLeader);
        }
        let fresh = now.saturating_sub(self.config.election_timeout_milliseconds / 2);
        let is_confirmed = self.reads.confirmed_at().is_some_and(|at| at >= fresh);
        if is_confirmed || self.consensus.is_single_voter() { Ok(()) } else { Err(Renewal::Unconfirmed) }
    }

    /// Advances raft's clock at startup, so that the first election comes sooner.
    pub fn skip_ticks(&mut self, ticks: u64) {
        for _ in 0..ticks {
            self.consensus.tick();
        }
    }

    /// Starts an election at once if this member is the only voter.
    pub fn campaign_if_alone(&mut self) {
        if self.consensus.is_single_voter() && self.consensus.role() != Role::Leader {
            self.consensus.campaign();
        }
    }

    pub fn consensus(&self) -> &Consensus {
        &self.consensus
    }

    /// For calls that go straight to raft: transport reports, leadership transfers, entries read from the log.
    pub fn consensus_mut(&mut self) -> &mut Consensus {
        &mut self.consensus
    }

    /// The last hard state, if it is not in the log yet; written at a clean shutdown.
    pub fn take_last_write(&mut self) -> Option<Append> {
        self.consensus.take_unwritten_hard_state().map(Append::last)
    }

    /// The number of requests that wait for a leader.
    pub fn held_requests(&self) -> usize {
        self.deferred.len()
    }

    /// Removes and returns all requests that were never proposed, at shutdown.
    pub fn take_held(&mut self) -> Vec<W> {
        self.deferred.drain(..).map(|(_, proposal)| proposal.waiter).collect()
    }

    /// Removes and returns all reads that still wait, at shutdown.
    pub fn take_reads(&mut self) -> Vec<W> {
        self.reads.take_all()
    }
}

/// Whether the entry removes the member.
fn removes(entry: &raftpb::Entry, member_id: u64) -> bool {
    entry.r#type() == raftpb::EntryType::EntryConfChange
        && decode_conf_change(entry.data.as_ref().unwrap_or(&Bytes::new())).is_ok_and(|change| {
            change.node_id == Some(member_id) && change.r#type() == raftpb::ConfChangeType::ConfChangeRemoveNode
        })
}
