//! Nobody learns of a term, an entry or a membership change that a power failure could still undo. Terms and entries
//! are checked when they are announced, so no failure has to strike at the right moment.

use std::collections::BTreeMap;

use kvorum_api::raftpb::{Message, MessageType};

use super::Checked;
use crate::history::Violation;

#[derive(Default)]
pub struct DurableFirst {
    synced: BTreeMap<u64, LogExtent>,
    /// For each member, the index of the last membership change that it applied.
    changes: BTreeMap<u64, u64>,
    committed: u64,
    ballots: BTreeMap<u64, Ballot>,
}

/// A term, and whom a member voted for in it; 0 for nobody.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Ballot {
    pub term: u64,
    pub vote: u64,
}

/// The highest term and the highest index that a member's log has held.
#[derive(Clone, Copy, Debug, Default)]
pub struct LogExtent {
    pub term: u64,
    pub index: u64,
}

impl DurableFirst {
    pub fn note_synced(&mut self, member: u64, extent: LogExtent) {
        let known = self.synced.entry(member).or_default();
        *known = LogExtent { term: known.term.max(extent.term), index: known.index.max(extent.index) };
    }

    /// Returns true for the first term that the member stores.
    pub fn note_ballot(&mut self, member: u64, ballot: Ballot) -> bool {
        self.ballots.insert(member, ballot).is_none()
    }

    /// Checks the term and the vote that a member starts with.
    pub fn check_ballot(&self, member: u64, found: Ballot) -> Checked {
        let synced = self.ballots.get(&member).copied().unwrap_or_default();
        if found.term < synced.term || (found.term == synced.term && ![0, found.vote].contains(&synced.vote)) {
            let text = format!("member {member:x} synced {synced:?}, and restarts with {found:?}");
            return Err(Violation::new("votes are remembered", text));
        }
        Ok(())
    }

    pub fn synced(&self, member: u64) -> LogExtent {
        self.synced.get(&member).copied().unwrap_or_default()
    }

    pub fn check_sent(&self, member: u64, message: &Message) -> Checked {
        let (kind, synced) = (message.r#type(), self.synced(member));
        if message.term() > synced.term && !matches!(kind, MessageType::MsgPreVote | MessageType::MsgPreVoteResp) {
            let text = format!("member {member:x} sends {kind:?} in term {}, and synced {synced:?}", message.term());
            return Err(Violation::new("terms are durable", text));
        }
        if kind == MessageType::MsgAppResp && !message.reject() && message.index() > synced.index {
            let text = format!("member {member:x} acknowledges entry {}, and synced {synced:?}", message.index());
            return Err(Violation::new("acknowledged entries are durable", text));
        }
        Ok(())
    }

    /// Checks a member that has just won an election. Only a sole voter wins before it has synced the term.
    pub fn check_elected(&self, leader: u64, voters: &[u64], term: u64) -> Checked {
        let votes = voters.iter().filter(|voter| self.synced(**voter).term >= term).count();
        if voters.len() > 1 && votes <= voters.len() / 2 {
            let text = format!("member {leader:x} wins term {term}, which {votes} of {voters:?} have synced");
            return Err(Violation::new("a majority elects", text));
        }
        Ok(())
    }

    /// Records the commit index of the leader of `voters`.
    pub fn note_committed(&mut self, leader: u64, voters: &[u64], index: u64) -> Checked {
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

    pub fn note_applied(&mut self, member: u64, index: u64, is_membership_change: bool) -> Checked {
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
    pub fn check_start(&self, member: u64, commit_index: u64) -> Checked {
        match self.changes.get(&member) {
            Some(index) if *index > commit_index => {
                let text = format!("member {member:x} applied change {index}, and restarts with commit {commit_index}");
                Err(Violation::new("membership changes are durable", text))
            }
            _ => Ok(()),
        }
    }
}
