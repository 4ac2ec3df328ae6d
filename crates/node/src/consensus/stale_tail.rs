//! Guards against an older copy of the disk whose log ends in entries that were never committed.
//!
//! A later leader has overwritten those entries, and remembers that this member confirmed the new ones. The copy's log
//! may be long enough to hide that loss. Raft would then trust the commit index in the leader's heartbeat, and apply
//! the overwritten entries.

use kvorum_api::raftpb::{self, MessageType};
use kvorum_api::{LogIndex, Position, Term};

use super::Consensus;
use super::fences::{DataLoss, Refusal};

impl Consensus {
    /// Lets a heartbeat commit entries only if this log ends in the leader's term, and so is part of the leader's log.
    /// Any other log is about to get an append, which compares terms before it commits.
    pub(super) fn limit_heartbeat(&mut self, mut message: raftpb::Message) -> raftpb::Message {
        let term = Term(message.term());
        if message.r#type() != MessageType::MsgHeartbeat || term < self.term() {
            return message;
        }

        if !message.history.as_ref().is_some_and(raftpb::History::unverified) {
            self.confirmed_to_leader = Position { index: LogIndex(message.commit()), term };
        }
        if self.last_position().term != term {
            message.commit = Some(message.commit().min(self.commit_index().0));
        }
        message
    }

    /// Refuses an append which shows that this log has another entry in place of one that this member has confirmed to
    /// the same leader. This needs no history, so it also works under a leader that runs etcd.
    pub(super) fn check_tail(&self, message: &raftpb::Message) -> Result<(), Refusal> {
        let Position { index: confirmed, term } = self.confirmed_to_leader;
        let previous = LogIndex(message.index());
        let is_confirmed = Term(message.term()) == term && self.commit_index() < previous && previous <= confirmed;
        let differs = || self.term_of_entry(previous).is_some_and(|own| own != Term(message.log_term()));

        if message.r#type() == MessageType::MsgApp && is_confirmed && differs() {
            return Err(Refusal::DataLoss(DataLoss::Here { confirmed, last: self.commit_index() }));
        }
        Ok(())
    }
}
