//! Admits proposals, keeps them while there is no leader, and gives each to consensus at most once. Only this module and
//! `changes` answer [`NotExecuted`].

use kvorum_api::{LogIndex, MemberId, raftpb};
use kvorum_base::clock::MemberTime;
use kvorum_node::Role;

use super::changes::change_in;
use super::{Raft, RaftOutput};
use crate::forwarded::ForwardedMessages;
use crate::limits::{COMMIT_APPLY_GAP_MAX, COMMIT_APPLY_GAP_PRIORITY_MAX, PROPOSALS_DEFERRED_MAX};
use crate::proposals::{NotExecuted, Proposed};
use crate::requests::{self, Proposal};

/// The proposals that raft's half owns.
pub(super) struct Admission<W> {
    /// Requests that wait for a leader, or for the database.
    deferred: Vec<Proposal<W>>,
    /// Messages that other members forwarded while this member could not propose.
    forwarded: ForwardedMessages,
    /// Requests that were given to consensus in this step.
    pub(super) proposed: Vec<Proposed<W>>,
    /// This member stops, or was removed.
    pub(super) is_closed: bool,
}

impl<W> Default for Admission<W> {
    fn default() -> Self {
        Self { deferred: Vec::new(), forwarded: ForwardedMessages::default(), proposed: Vec::new(), is_closed: false }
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
            || self.is_log_behind(deferred_bytes);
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

    /// Whether too much waits for this member's disk or, on the leader, for a majority, counting `more_bytes`.
    fn is_log_behind(&self, more_bytes: usize) -> bool {
        let consensus = &self.consensus;
        let committed = if consensus.role() == Role::Leader { consensus.commit_index() } else { LogIndex::MAX };
        let entries = consensus.last_index() - consensus.persisted_index().min(committed);
        let bytes = consensus.unpersisted_bytes().max(consensus.uncommitted_bytes());
        entries > self.config.unsynced_entries_max as u64 || bytes + more_bytes > self.config.unsynced_bytes_max
    }

    /// Discards the requests that wait for a leader although their clients have left.
    pub fn withdraw(&mut self, mut has_left: impl FnMut(&W) -> bool, output: &mut RaftOutput<W>) {
        self.discard(|proposal| has_left(&proposal.waiter), NotExecuted::Expired, output);
        self.discard_changes(has_left, NotExecuted::Expired, output);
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
    pub fn handle_removal_notice(&mut self, sender: MemberId) -> bool {
        self.admission.forwarded.drop_from(sender);
        self.drop_changes_from(sender);
        let is_own = sender == self.consensus.id();
        if is_own {
            // The members that a forced new cluster has left behind may be a majority, which must take no writes meanwhile.
            self.refuse_proposals();
        }
        is_own
    }

    /// A follower with its own removal in its log would not learn the outcome of what it proposes. A leader that
    /// leaves one voter behind must not get a longer log than that voter, or it could not vote for it.
    pub(super) fn can_propose(&self) -> bool {
        match self.consensus.role() {
            Role::Leader => self.consensus.transferee().is_none() && !self.consensus.is_leaving_one_voter(),
            _ => self.consensus.leader().is_some() && !self.consensus.is_removal_pending(),
        }
    }

    pub(super) fn handle_proposal(&mut self, message: raftpb::Message, output: &mut RaftOutput<W>) {
        if let Some(change) = change_in(&message) {
            self.queue_change(self.now, message, change, None, output);
        } else if self.takes_forwarded() {
            self.pass_to_consensus(message, output);
        } else {
            self.admission.forwarded.push(message);
        }
    }

    /// Their clients cannot be told that this leader is overloaded, so forwarded requests wait meanwhile.
    fn takes_forwarded(&self) -> bool {
        let is_overloaded = || self.is_store_behind() || self.is_log_behind(0);
        self.can_propose() && !(self.consensus.role() == Role::Leader && is_overloaded())
    }

    /// Gives consensus what was kept, if it takes proposals.
    pub(super) fn propose_kept(&mut self, now: MemberTime, output: &mut RaftOutput<W>) {
        if !self.admission.forwarded.is_empty() && self.takes_forwarded() {
            for message in self.admission.forwarded.take() {
                self.pass_to_consensus(message, output);
            }
        }
        if !self.can_propose() || self.stalls.is_database_full {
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
    }

    pub(super) fn discard_expired(&mut self, now: MemberTime, output: &mut RaftOutput<W>) {
        self.discard(|proposal| proposal.deadline <= now, NotExecuted::Expired, output);
        self.admission.forwarded.drop_expired(now, self.config.request_timeout);
    }

    /// Refuses all further proposals of this member, and those that wait for a leader.
    pub(super) fn close(&mut self, output: &mut RaftOutput<W>) {
        self.refuse_proposals();
        self.discard(|_| true, NotExecuted::NoLeader, output);
        self.discard_changes(|_| true, NotExecuted::NoLeader, output);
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
