//! Checks Raft's invariants on this member's own state, also in release builds.
//!
//! A violation is a bug, and stops the member before it can acknowledge or apply anything on a false basis. No input
//! can cause one: `fences` refuses invalid messages, and `restart` refuses inconsistent files.

use kvorum_api::raftpb::{Message, MessageType};
use kvorum_api::{MemberId, Term};

use super::{Consensus, Role};

impl Consensus {
    /// Asserts that the state is consistent, and that it has developed legally since the previous call.
    pub fn assert_invariants(&mut self) {
        let state = self.hard_state();
        let before = std::mem::replace(&mut self.asserted, state);
        assert!(state.term >= before.term, "the term never falls: {before:?}, then {state:?}");
        assert!(state.commit >= before.commit, "the commit index never falls: {before:?}, then {state:?}");
        let has_kept_vote = state.term > before.term || before.vote.is_none() || state.vote == before.vote;
        assert!(has_kept_vote, "a member votes once in a term: {before:?}, then {state:?}");

        let applied = self.applied;
        let last = self.last_index();
        assert!(applied <= state.commit, "only committed entries are applied: {applied} > {}", state.commit);
        assert!(state.commit <= last, "the log holds all committed entries: {} > {last}", state.commit);
        assert!(self.persisted_index() <= last, "the durable entries are part of the log, which ends at {last}");
        assert!(self.durable.term <= state.term, "the disk is not ahead: {:?}, then {state:?}", self.durable);

        if self.role() == Role::Leader {
            assert_eq!(state.vote, Some(self.id()), "a leader has voted for itself");
            assert_eq!(self.term_of_entry(last), Some(state.term), "a leader's log ends with an entry of its term");
        }
    }

    /// Asserts that a crash cannot undo the term or the vote that an outgoing message promises.
    pub(super) fn assert_promise_is_durable(&self, message: &Message) {
        let term = Term(message.term());
        let durable = self.durable;
        let promised_vote = match message.r#type() {
            _ if message.reject() => return,
            MessageType::MsgVote => Some(self.id()),
            MessageType::MsgVoteResp => MemberId::from_wire(message.to()),
            MessageType::MsgApp | MessageType::MsgAppResp | MessageType::MsgHeartbeat => None,
            _ => return,
        };

        assert!(
            durable.term >= term,
            "term {term} is durable before a peer learns of it, but the disk has {durable:?}"
        );
        // A later durable term also rules out a second vote in the message's term.
        let is_vote_durable = durable.term > term || promised_vote.is_none_or(|vote| durable.vote == Some(vote));
        assert!(is_vote_durable, "a vote in term {term} is durable before it is sent, but the disk has {durable:?}");
    }
}

#[cfg(test)]
mod tests {
    use kvorum_api::LogIndex;

    use super::*;
    use crate::consensus::tests::{bootstrap, single_member};

    fn after_corrupting(corrupt: impl FnOnce(&mut Consensus)) {
        let mut consensus = single_member(bootstrap());
        consensus.raw.raft.vote = 2;
        consensus.assert_invariants();
        corrupt(&mut consensus);
        consensus.assert_invariants();
    }

    #[test]
    #[should_panic = "the term never falls"]
    fn a_lower_term_stops_the_member() {
        after_corrupting(|consensus| consensus.raw.raft.term -= 1);
    }

    #[test]
    #[should_panic = "the commit index never falls"]
    fn a_lower_commit_index_stops_the_member() {
        after_corrupting(|consensus| consensus.raw.raft.raft_log.committed -= 1);
    }

    #[test]
    #[should_panic = "a member votes once in a term"]
    fn a_second_vote_stops_the_member() {
        after_corrupting(|consensus| consensus.raw.raft.vote = 3);
    }

    #[test]
    #[should_panic = "only committed entries are applied"]
    fn an_applied_entry_that_is_not_committed_stops_the_member() {
        after_corrupting(|consensus| consensus.applied = LogIndex(100));
    }

    #[test]
    #[should_panic = "is durable before it is sent"]
    fn a_vote_that_is_not_durable_is_never_sent() {
        let consensus = single_member(bootstrap());
        let kind = Some(MessageType::MsgVoteResp.into());
        let term = Some(consensus.term().0);
        consensus.assert_promise_is_durable(&Message { r#type: kind, to: Some(2), term, ..Message::default() });
    }
}
