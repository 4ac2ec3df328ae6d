//! Queues membership changes. Raft accepts one change at a time and silently drops the others. So each change waits
//! here until there is a leader, and on the leader until the previous change is applied.

use bytes::Bytes;
use kvorum_api::{EtcdError, LogIndex, MemberId, raftpb};
use kvorum_base::clock::MemberTime;
use kvorum_node::consensus::decode_conf_change;
use kvorum_node::{Role, conf_state};
use kvorum_store::MemberChange;
use prost::Message;

use super::{Raft, RaftOutput};
use crate::limits::CHANGES_WAITING_MAX;
use crate::proposals::{NotExecuted, Proposed};

pub(super) struct Change<W> {
    /// The `MsgProp` with the change, which is passed to raft unchanged.
    message: raftpb::Message,
    change: raftpb::ConfChange,
    deadline: MemberTime,
    /// The request's id and its waiter; `None` if another member forwarded the change.
    caller: Option<(u64, W)>,
    /// Set while the change waits for a majority of the resulting voters to answer this round of heartbeats.
    round: Option<u64>,
}

/// What to do with a queued change now.
enum ChangeAction {
    Wait,
    Propose,
    Refuse(EtcdError),
}

impl<W> Raft<W> {
    /// Queues a membership change under the request id `id`; `propose_changes` later proposes or refuses it. Once the
    /// change is applied, the waiter's outcome says whether the store accepted it.
    ///
    /// Only the leader knows whether a learner is ready, so other members refuse a promotion with "not leader".
    pub fn propose_conf_change(
        &mut self,
        now: MemberTime,
        id: u64,
        change: raftpb::ConfChange,
        waiter: W,
        output: &mut RaftOutput<W>,
    ) {
        if self.admission.is_closed {
            return output.not_executed.push((waiter, NotExecuted::NoLeader));
        }

        let change = raftpb::ConfChange { id: Some(id), ..change };
        let entry = raftpb::Entry {
            r#type: Some(raftpb::EntryType::EntryConfChange.into()),
            data: Some(Bytes::from(change.encode_to_vec())),
            ..raftpb::Entry::default()
        };
        let message = raftpb::Message {
            r#type: Some(raftpb::MessageType::MsgProp.into()),
            from: Some(self.consensus.id().0),
            entries: vec![entry],
            ..raftpb::Message::default()
        };
        self.queue_change(now, message, change, Some((id, waiter)), output);
    }

    pub(super) fn queue_change(
        &mut self,
        now: MemberTime,
        message: raftpb::Message,
        change: raftpb::ConfChange,
        caller: Option<(u64, W)>,
        output: &mut RaftOutput<W>,
    ) {
        if self.changes.len() >= CHANGES_WAITING_MAX {
            return output.not_executed.extend(caller.map(|(_, waiter)| (waiter, NotExecuted::Overloaded)));
        }
        let deadline = now + self.config.request_timeout;
        self.changes.push(Change { message, change, deadline, caller, round: None });
    }

    /// Proposes the queued changes that may proceed, and discards those that are refused or have timed out.
    pub(super) fn propose_changes(&mut self, now: MemberTime, output: &mut RaftOutput<W>) {
        for mut change in std::mem::take(&mut self.changes) {
            let action = if change.deadline <= now {
                ChangeAction::Refuse(self.too_late(&change))
            } else {
                self.next_action(now, &mut change)
            };
            match action {
                ChangeAction::Wait => self.changes.push(change),
                ChangeAction::Refuse(error) => change.discard(NotExecuted::Refused(error), output),
                ChangeAction::Propose => {
                    let deadline = change.deadline;
                    // A change is never retried under a new leader, because its caller validated it against the cluster
                    // as it was under this leader.
                    let proposed = change.caller.map(|(id, waiter)| Proposed::unbound(id, deadline, waiter));
                    self.admission.proposed.extend(proposed);
                    self.pass_to_consensus(change.message, output);
                }
            }
        }
    }

    /// Discards this member's own queued changes whose waiters `is_meant` selects.
    pub(super) fn discard_changes(
        &mut self,
        mut is_meant: impl FnMut(&W) -> bool,
        reason: NotExecuted,
        output: &mut RaftOutput<W>,
    ) {
        let is_meant = |change: &mut Change<W>| change.caller.as_ref().is_some_and(|(_, waiter)| is_meant(waiter));
        self.changes.extract_if(.., is_meant).for_each(|change| change.discard(reason, output));
    }

    pub(super) fn drop_changes_from(&mut self, member_id: MemberId) {
        self.changes.retain(|change| change.caller.is_some() || change.message.sender() != member_id);
    }

    fn too_late(&self, change: &Change<W>) -> EtcdError {
        match change.round {
            _ if self.consensus.leader().is_none() => EtcdError::NoLeader,
            Some(_) => EtcdError::Unhealthy,
            None => EtcdError::DeadlineExceeded,
        }
    }

    /// Decides whether a queued change is proposed now, keeps waiting, or is refused.
    fn next_action(&mut self, now: MemberTime, change: &mut Change<W>) -> ChangeAction {
        let subject = MemberId(change.change.node_id());
        let is_promotion = change.caller.is_some()
            && matches!(MemberChange::from_conf_change(&change.change), Ok(MemberChange::Promote { .. }));
        let leads = self.consensus.role() == Role::Leader;
        // If the change waits for any other reason below, it needs a new round of heartbeats: the members that answered
        // the old round may have died meanwhile.
        let earlier_round = change.round.take();

        if !self.can_propose() {
            return ChangeAction::Wait;
        }
        if !leads {
            return if is_promotion { ChangeAction::Refuse(EtcdError::NotLeader) } else { ChangeAction::Propose };
        }
        if self.consensus.has_pending_change() || !self.consensus.has_committed_in_term() {
            return ChangeAction::Wait;
        }

        let before = self.consensus.conf_state();
        let voters = conf_state::after(&before, &change.change).voters;
        if is_promotion && let action @ (ChangeAction::Wait | ChangeAction::Refuse(_)) = self.promotion_action(subject)
        {
            return action;
        }

        // Require a live majority of the resulting voters. The caller has checked this too, but another change may have
        // come in between. The only voter is exempt: it may add a second voter, and its own removal is refused when it
        // is applied.
        if self.config.protects_quorum && voters != before.voters && before.voters.len() > 1 {
            let round = earlier_round.unwrap_or_else(|| self.consensus.request_round());
            if !self.has_answers(&voters, round) {
                change.round = Some(round);
                return ChangeAction::Wait;
            }
        }

        // The leader of two voters transfers leadership before its own removal. If it committed the removal and left
        // before the other voter had stored the commit, that voter would wait for its vote forever.
        if before.voters.len() == 2 && !voters.contains(&self.consensus.id().0) {
            if self.transfers.is_empty() {
                self.begin_transfer(None, now + self.config.election_timeout, None);
            }
            return ChangeAction::Wait;
        }

        ChangeAction::Propose
    }

    /// Whether a majority of `voters` has answered the round of heartbeats.
    fn has_answers(&self, voters: &[u64], round: u64) -> bool {
        let mut answering = self.consensus.progress();
        answering.retain(|peer| voters.contains(&peer.member_id.0) && peer.answered_round >= round);
        answering.len() > voters.len() / 2
    }

    fn promotion_action(&self, learner: MemberId) -> ChangeAction {
        let progress = self.consensus.progress();
        let matched = |id| progress.iter().find(|peer| peer.member_id == id).map(|peer| peer.matched);
        let Some(stored) = matched(learner) else { return ChangeAction::Refuse(EtcdError::MemberNotFound) };
        // Compare the learner with the committed entries only, because the voters may lack the uncommitted entries too.
        let expected = matched(self.consensus.id()).unwrap_or_default().min(self.consensus.commit_index());
        if is_ready(stored, expected) {
            ChangeAction::Propose
        } else if stored == LogIndex::default() && self.ticks_as_leader < self.consensus.election_ticks() {
            // A new leader does not know yet how much of the log the learner has.
            ChangeAction::Wait
        } else {
            ChangeAction::Refuse(EtcdError::LearnerNotReady)
        }
    }
}

impl<W> Change<W> {
    fn discard(self, reason: NotExecuted, output: &mut RaftOutput<W>) {
        output.not_executed.extend(self.caller.map(|(_, waiter)| (waiter, reason)));
    }
}

/// The configuration change in a proposal, if it has one.
pub(super) fn change_in(proposal: &raftpb::Message) -> Option<raftpb::ConfChange> {
    let entry = proposal.entries.iter().find(|entry| entry.r#type() == raftpb::EntryType::EntryConfChange)?;
    decode_conf_change(entry.data.as_ref()?).ok()
}

/// Whether a learner may be promoted. As in etcd, the learner's last index must be at least nine tenths of
/// `leader_index`.
fn is_ready(learner_index: LogIndex, leader_index: LogIndex) -> bool {
    u128::from(learner_index.0) * 10 >= u128::from(leader_index.0) * 9
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_learner_needs_nine_tenths_of_the_log() {
        for (learner, leader, expected) in
            [(90, 100, true), (89, 100, false), (0, 1, false), (0, 0, true), (7, 0, true)]
        {
            assert_eq!(is_ready(LogIndex(learner), LogIndex(leader)), expected, "{learner} of {leader}");
        }
    }
}
