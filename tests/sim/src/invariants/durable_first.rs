//! Nobody learns of a term, an entry or a membership change that a power failure could still undo. Terms and entries
//! are checked when they are announced, so no failure has to strike at the right moment.

use std::collections::BTreeMap;

use kvorum_api::raftpb::{Message, MessageType};
use kvorum_api::{LogIndex, MemberId, Term};

use super::Checked;
use kvorum_history::Violation;

#[derive(Default)]
pub struct DurableFirst {
    synced: BTreeMap<MemberId, LogExtent>,
    /// For each member, the index of the last membership change that it applied.
    changes: BTreeMap<MemberId, LogIndex>,
    committed: LogIndex,
    ballots: BTreeMap<MemberId, Ballot>,
}

/// A term, and whom a member voted for in it; 0 for nobody.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Ballot {
    pub term: Term,
    pub vote: Option<MemberId>,
}

/// The highest term and the highest index that a member's log has held.
#[derive(Clone, Copy, Debug, Default)]
pub struct LogExtent {
    pub term: Term,
    pub index: LogIndex,
}

impl DurableFirst {
    pub fn record_synced(&mut self, member: MemberId, extent: LogExtent) {
        let known = self.synced.entry(member).or_default();
        *known = LogExtent { term: known.term.max(extent.term), index: known.index.max(extent.index) };
    }

    /// Returns true for the first term that the member stores.
    pub fn record_ballot(&mut self, member: MemberId, ballot: Ballot) -> bool {
        self.ballots.insert(member, ballot).is_none()
    }

    /// Checks the term and the vote that a member starts with.
    pub fn check_ballot(&self, member: MemberId, found: Ballot) -> Checked {
        let synced = self.ballots.get(&member).copied().unwrap_or_default();
        if found.term < synced.term || (found.term == synced.term && ![None, found.vote].contains(&synced.vote)) {
            let text = format!("member {member:x} synced {synced:?}, and restarts with {found:?}");
            return Err(Violation::new("votes are remembered", text));
        }
        Ok(())
    }

    /// Forgets what a member had synced, because its disk went back to an older copy.
    pub fn forget(&mut self, member: MemberId) {
        self.synced.remove(&member);
        self.forget_promises(member);
    }

    /// Like [`Self::forget`], but a leader may still count what the member has acknowledged.
    pub fn forget_promises(&mut self, member: MemberId) {
        self.changes.remove(&member);
        self.ballots.remove(&member);
    }

    pub fn synced(&self, member: MemberId) -> LogExtent {
        self.synced.get(&member).copied().unwrap_or_default()
    }

    pub fn check_sent(&self, member: MemberId, message: &Message) -> Checked {
        let kind = message.r#type();
        let synced = self.synced(member);
        if message.term() > synced.term.0 && !matches!(kind, MessageType::MsgPreVote | MessageType::MsgPreVoteResp) {
            let text = format!("member {member:x} sends {kind:?} in term {}, and synced {synced:?}", message.term());
            return Err(Violation::new("terms are durable", text));
        }
        if kind == MessageType::MsgAppResp && !message.reject() && message.index() > synced.index.0 {
            let text = format!("member {member:x} acknowledges entry {}, and synced {synced:?}", message.index());
            return Err(Violation::new("acknowledged entries are durable", text));
        }
        Ok(())
    }

    /// Checks a member that has just won an election. Only a sole voter wins before it has synced the term.
    pub fn check_elected(&self, leader: MemberId, voters: &[MemberId], term: Term) -> Checked {
        let votes = voters.iter().filter(|voter| self.synced(**voter).term >= term).count();
        if voters.len() > 1 && votes <= voters.len() / 2 {
            let text = format!("member {leader:x} wins term {term}, which {votes} of {voters:?} have synced");
            return Err(Violation::new("a majority elects", text));
        }
        Ok(())
    }

    /// Records the commit index of the leader of `voters`.
    pub fn record_committed(&mut self, leader: MemberId, voters: &[MemberId], index: LogIndex) -> Checked {
        if index > self.committed {
            self.committed = index;
            let copies = voters.iter().filter(|voter| self.synced(**voter).index >= index).count();
            if copies <= voters.len() / 2 {
                let text = format!("member {leader:x} commits entry {index}, which {copies} of {voters:?} have synced");
                return Err(Violation::new("committed entries are durable", text));
            }
        }
        Ok(())
    }

    pub fn record_applied(&mut self, member: MemberId, index: LogIndex, is_membership_change: bool) -> Checked {
        if is_membership_change {
            self.changes.insert(member, index);
        }
        let synced = self.synced(member);
        if index > synced.index {
            let text = format!("member {member:x} applies entry {index}, and synced {synced:?}");
            return Err(Violation::new("applied entries are durable", text));
        }
        Ok(())
    }

    /// Checks the commit index that a member starts with. It must not need others to learn again of a change that it
    /// applied: they may be the ones that were removed.
    pub fn check_start(&self, member: MemberId, commit_index: LogIndex) -> Checked {
        match self.changes.get(&member) {
            Some(index) if *index > commit_index => {
                let text = format!("member {member:x} applied change {index}, and restarts with commit {commit_index}");
                Err(Violation::new("membership changes are durable", text))
            }
            _ => Ok(()),
        }
    }
}
