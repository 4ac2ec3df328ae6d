//! Gets the entry of a revision jump, which `kvorum_store::Gaps` explains, committed without sending it to etcd. etcd
//! would stop at that entry, and at each restart, so it gets the database instead.

use kvorum_api::etcdserverpb::RevisionJumpRequest;
use kvorum_api::raftpb::{self, MessageType};
use kvorum_api::{LogIndex, MemberId};
use raft::eraftpb::{Entry, EntryType};

use super::Consensus;

impl Consensus {
    /// Appends `jump` as the first request of a restored cluster. Call it when this member has just been elected, and
    /// has applied no request since the restore.
    ///
    /// Does nothing if the log has a request already, because an earlier leader has then decided. Nor if the entry
    /// could not be committed, because the voters that are known to run Kvorum are no quorum.
    pub fn propose_first_jump(&mut self, jump: RevisionJumpRequest) {
        let voters = self.voters();
        let able = voters.iter().filter(|voter| **voter == self.id() || self.runs_kvorum(**voter));
        if able.count() > voters.len() / 2 && !self.has_unapplied_request() {
            self.propose(std::iter::once(jump.into_entry_data()));
        }
    }

    fn runs_kvorum(&self, member_id: MemberId) -> bool {
        self.hasty_peers.others.contains(&member_id)
    }

    fn has_unapplied_request(&self) -> bool {
        let context = raft::GetEntriesContext::empty(false);
        let entries = self.raw.raft.raft_log.entries(self.applied.0 + 1, None, context);
        let is_request = |entry: &Entry| entry.entry_type == EntryType::EntryNormal && !entry.data.is_empty();
        entries.map_or(true, |entries| entries.iter().any(is_request))
    }

    /// Whether `message` must be dropped, because it would bring a revision jump to a member that may run etcd. Once
    /// the jump is applied, releases the log for such a member, so that raft sends it the database.
    pub(super) fn holds_back_jump(&mut self, message: &raftpb::Message) -> bool {
        if message.r#type() != MessageType::MsgApp || self.runs_kvorum(message.recipient()) {
            return false;
        }
        let Some(jump) = message.entries.iter().find(|entry| RevisionJumpRequest::is_in(entry.data())) else {
            return false;
        };

        if LogIndex(jump.index()) <= self.applied && self.hasty_peers.members.contains(&message.recipient()) {
            self.release_applied_log();
        }
        true
    }
}
