//! Guards against an older copy of the disk whose log ends in entries that were never committed.
//!
//! A later leader has overwritten those entries, and remembers that this member confirmed the new ones. The copy's log
//! may be long enough to hide that loss. Raft would then trust the commit index in the leader's heartbeat, and apply
//! the overwritten entries.

use kvorum_api::raftpb::{self, MessageType};
use kvorum_api::{LogIndex, Term};

use super::Consensus;
use super::fences::{DataLoss, MessageError};

/// How far the last heartbeat says that this member has confirmed the log of the leader of `term`.
#[derive(Clone, Copy, Default)]
pub(super) struct LeadersClaim {
    term: Term,
    confirmed: LogIndex,
    /// Anybody can post a heartbeat, so its claim counts only against an append that is posted too.
    is_posted: bool,
}

fn is_posted(message: &raftpb::Message) -> bool {
    message.history.as_ref().is_some_and(raftpb::History::unverified)
}

impl Consensus {
    /// Whether the leader believes this member to have committed entries that only an append can verify. An idle leader
    /// sends none, so the member must then propose something.
    pub fn has_unverified_entries(&self) -> bool {
        self.leaders_claim.term == self.term() && self.leaders_claim.confirmed > self.commit_index()
    }

    /// Lets a heartbeat commit entries only if this log ends in the leader's term, and so is part of the leader's log.
    /// In any other log only an append commits entries, because an append compares terms first.
    pub(super) fn limit_heartbeat(&mut self, mut message: raftpb::Message) -> raftpb::Message {
        let term = Term(message.term());
        if message.r#type() != MessageType::MsgHeartbeat || term < self.term() {
            return message;
        }

        self.leaders_claim =
            LeadersClaim { term, confirmed: LogIndex(message.commit()), is_posted: is_posted(&message) };
        if self.last_position().term != term {
            message.commit = Some(message.commit().min(self.commit_index().0));
        }
        message
    }

    /// Refuses an append which shows that this log has another entry in place of one that this member has confirmed to
    /// the same leader. This needs no history, so it also works under a leader that runs etcd.
    pub(super) fn check_tail(&self, message: &raftpb::Message) -> Result<(), MessageError> {
        let LeadersClaim { term, confirmed, is_posted: is_claim_posted } = self.leaders_claim;
        if message.r#type() != MessageType::MsgApp || (is_claim_posted && !is_posted(message)) {
            return Ok(());
        }

        let previous = LogIndex(message.index());
        let is_confirmed = Term(message.term()) == term && self.commit_index() < previous && previous <= confirmed;
        let differs = || self.term_of_entry(previous).is_some_and(|own| own != Term(message.log_term()));

        if is_confirmed && differs() {
            return Err(MessageError::DataLoss(DataLoss::Here { confirmed, last: self.last_index() }));
        }
        Ok(())
    }
}
