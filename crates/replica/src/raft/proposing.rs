//! Admits proposals, keeps them while there is no leader, and gives each to consensus at most once. This is the only
//! place that answers [`NotExecuted`].

use bytes::Bytes;
use kvorum_api::raftpb;
use kvorum_node::Role;
use kvorum_node::consensus::removed_member;
use prost::Message;

use super::{Raft, RaftOutput};
use crate::forwarded::ForwardedMessages;
use crate::limits::{COMMIT_APPLY_GAP_MAX, COMMIT_APPLY_GAP_PRIORITY_MAX, PROPOSALS_DEFERRED_MAX};
use crate::proposals::{NotExecuted, Proposed};
use crate::requests::{self, Proposal};
use crate::stalls::successor;

/// The proposals that raft's half owns.
pub(super) struct Admission<W> {
    /// Requests that wait for a leader.
    deferred: Vec<Proposal<W>>,
    /// Messages that other members forwarded while this member could not propose.
    forwarded: ForwardedMessages,
    /// The removal of this member while it leads one other voter, which must take over first. If the leader committed
    /// its own removal and left before the other had stored that, the other would wait for its vote for ever.
    own_removal: ForwardedMessages,
    /// Requests that were given to consensus in this step.
    pub(super) proposed: Vec<Proposed<W>>,
    /// This member stops, or was removed.
    is_closed: bool,
}

impl<W> Default for Admission<W> {
    fn default() -> Self {
        let (forwarded, own_removal) = Default::default();
        Self { deferred: Vec::new(), forwarded, own_removal, proposed: Vec::new(), is_closed: false }
    }
}

impl<W> Raft<W> {
    /// Proposes requests in order: appends them to the log, forwards them to the leader, or defers them until there is
    /// one. Refuses them if too much is waiting already.
    pub fn propose(&mut self, proposals: impl Iterator<Item = Proposal<W>>, output: &mut RaftOutput<W>) {
        let consensus = &self.consensus;
        let gap = consensus.commit_index() - consensus.applied_index();
        let deferred_bytes: usize = self.admission.deferred.iter().map(|proposal| proposal.data.len()).sum();
        let is_full = self.is_machine_full
            || self.admission.deferred.len() >= PROPOSALS_DEFERRED_MAX
            || consensus.last_index() - consensus.persisted_index() > self.config.unsynced_entries_max as u64
            || consensus.unpersisted_bytes() + deferred_bytes > self.config.unsynced_bytes_max;
        let takes_revocations = self.config.prioritizes_revocations && gap <= COMMIT_APPLY_GAP_PRIORITY_MAX;
        for proposal in proposals {
            let has_room =
                gap <= COMMIT_APPLY_GAP_MAX || (takes_revocations && requests::is_revocation(&proposal.data));
            if self.admission.is_closed {
                output.not_executed.push((proposal.waiter, NotExecuted::NoLeader));
            } else if is_full || !has_room {
                output.not_executed.push((proposal.waiter, NotExecuted::Overloaded));
            } else {
                self.admission.deferred.push(proposal);
            }
        }
    }

    /// Proposes a configuration change. Its `id` identifies the waiter. The outcome says whether the membership allowed
    /// the change when it was applied.
    pub fn propose_conf_change(
        &mut self,
        now: u64,
        id: u64,
        change: raftpb::ConfChange,
        waiter: W,
        output: &mut RaftOutput<W>,
    ) {
        if self.admission.is_closed || !self.can_propose() {
            return output.not_executed.push((waiter, NotExecuted::NoLeader));
        }
        let data = Bytes::from(raftpb::ConfChange { id: Some(id), ..change }.encode_to_vec());
        let entry = raftpb::Entry {
            r#type: Some(raftpb::EntryType::EntryConfChange.into()),
            data: Some(data),
            ..raftpb::Entry::default()
        };
        let message = raftpb::Message {
            r#type: Some(raftpb::MessageType::MsgProp.into()),
            from: Some(self.consensus.id()),
            entries: vec![entry],
            ..raftpb::Message::default()
        };
        self.admission.proposed.push(Proposed { id, deadline: now + self.config.request_timeout_milliseconds, waiter });
        self.handle_proposal(message, output);
    }

    /// Discards the requests that wait for a leader although their clients have left.
    pub fn withdraw(&mut self, mut has_left: impl FnMut(&W) -> bool, output: &mut RaftOutput<W>) {
        self.discard(|proposal| has_left(&proposal.waiter), NotExecuted::Expired, output);
    }

    /// Refuses all further proposals of this member, because it is about to stop.
    pub fn refuse_proposals(&mut self) {
        self.admission.is_closed = true;
    }

    /// The number of requests that wait for a leader.
    pub fn held_requests(&self) -> usize {
        self.admission.deferred.len()
    }

    /// A peer refused a message because its sender was removed from the cluster. Returns whether this member must stop:
    /// it also passes on messages in the names of others.
    pub fn handle_removal_notice(&mut self, sender: u64) -> bool {
        self.admission.forwarded.drop_from(sender);
        sender == self.consensus.id()
    }

    /// A follower with its own removal in its log would not learn the outcome of what it proposes. A leader that
    /// leaves one voter behind must not get a longer log than that voter, or it could not vote for it.
    pub(super) fn can_propose(&self) -> bool {
        match self.consensus.role() {
            Role::Leader => self.consensus.transferee() == 0 && !self.consensus.is_leaving_one_voter(),
            _ => self.consensus.leader() != 0 && !self.consensus.is_removal_pending(),
        }
    }

    pub(super) fn handle_proposal(&mut self, message: raftpb::Message, output: &mut RaftOutput<W>) {
        if !self.can_propose() {
            self.admission.forwarded.push(message);
        } else if self.needs_successor_first(&message) {
            self.admission.own_removal.push(message);
        } else {
            self.pass_to_consensus(message, output);
        }
    }

    fn needs_successor_first(&self, proposal: &raftpb::Message) -> bool {
        let mut changes = proposal.entries.iter().filter(|entry| entry.r#type() == raftpb::EntryType::EntryConfChange);
        changes.any(|entry| entry.data.as_ref().and_then(removed_member) == Some(self.consensus.id()))
            && self.consensus.role() == Role::Leader
            && self.consensus.conf_state().voters.len() == 2
    }

    /// Gives consensus what was kept, if it takes proposals.
    pub(super) fn propose_kept(&mut self, now: u64, output: &mut RaftOutput<W>) {
        if !self.can_propose() {
            return;
        }
        self.discard(|proposal| proposal.deadline <= now, NotExecuted::Expired, output);
        let Admission { deferred, proposed, .. } = &mut self.admission;
        if self.consensus.propose(deferred.iter_mut().map(|proposal| std::mem::take(&mut proposal.data))) {
            let awaited = deferred.drain(..).filter(|proposal| proposal.id != 0);
            proposed.extend(awaited.map(|Proposal { id, deadline, waiter, .. }| Proposed { id, deadline, waiter }));
        } else {
            self.discard(|_| true, NotExecuted::NoLeader, output);
        }
        for message in self.admission.forwarded.take() {
            self.handle_proposal(message, output);
        }
        if self.admission.own_removal.is_empty() {
            return;
        }
        if let Some(successor) = successor(&self.consensus) {
            self.consensus.transfer_leader(successor);
        } else if self.consensus.has_committed_in_term() {
            // A leader drops configuration changes until it has committed an entry.
            for message in self.admission.own_removal.take() {
                self.pass_to_consensus(message, output);
            }
        }
    }

    pub(super) fn discard_expired(&mut self, now: u64, output: &mut RaftOutput<W>) {
        self.discard(|proposal| proposal.deadline <= now, NotExecuted::Expired, output);
        self.admission.forwarded.drop_expired(now, self.config.request_timeout_milliseconds);
        self.admission.own_removal.drop_expired(now, self.config.request_timeout_milliseconds);
    }

    /// Refuses all further proposals of this member, and those that wait for a leader.
    pub(super) fn close(&mut self, output: &mut RaftOutput<W>) {
        self.refuse_proposals();
        self.discard(|_| true, NotExecuted::NoLeader, output);
    }

    fn discard(
        &mut self,
        is_meant: impl FnMut(&mut Proposal<W>) -> bool,
        reason: NotExecuted,
        output: &mut RaftOutput<W>,
    ) {
        let discarded = self.admission.deferred.extract_if(.., is_meant);
        output.not_executed.extend(discarded.map(|proposal| (proposal.waiter, reason)));
    }
}
