//! Keeps a restarted member from voting twice in a term, although its disk may have lost a vote.
//!
//! Two leaders of one term would write different entries with the same index and term. Raft takes such entries for
//! equal, so the members' data would differ for ever, and no message would reveal it.
//!
//! If enough voters answer, one of them has reached every term in which a lost vote has elected a leader. The member
//! then only refuses to vote in those terms. Otherwise it cannot know these terms, and skips far beyond them.

use std::ops::Range;

use kvorum_api::{MemberId, Term};
use raft::eraftpb::{Message, MessageType};

use super::{Consensus, Helped, log_of_candidate};

/// How many terms a member skips. The number is random, because the disk may have lost an earlier skip too.
const SKIPPED_TERMS: Range<u64> = 1_000..100_000;

impl Consensus {
    /// Continues in a term in which this member has almost certainly never voted.
    pub(super) fn skip_terms(&mut self) {
        let skipped = SKIPPED_TERMS.start + self.random.below(SKIPPED_TERMS.end - SKIPPED_TERMS.start);
        self.enter_term(Term(self.term().0 + skipped));
    }

    /// Whether the term of this request for a vote is over, or may have begun before this member's start.
    pub(super) fn may_have_voted_in_term_of(&self, request: &Message) -> bool {
        let Some(comparison) = &self.log_comparison else { return false };
        let candidate = Helped::Candidate { id: MemberId(request.from), log_end: log_of_candidate(request) };
        let voters = self.voters_of(candidate).unwrap_or_default();
        let mut peers = voters.iter().filter_map(|voter| self.peer(*voter));

        let term = Term(request.term);
        term < self.term() || term <= comparison.term_at_start || peers.any(|peer| term <= peer.first_term)
    }

    /// Refuses a request for a vote, and tells the candidate this member's term. Raft ignores a request of an earlier
    /// term, so a candidate without pre-votes would never learn of a skip.
    pub(super) fn refuse_vote(&mut self, request: &Message) {
        self.raw.raft.msgs.push(Message {
            msg_type: MessageType::MsgRequestVoteResponse,
            from: self.id().0,
            to: request.from,
            term: self.term().0.max(request.term),
            reject: true,
            ..Message::default()
        });
    }
}

/// A term that the sender of the message has reached, as far as the message shows.
pub(super) fn term_of_sender(message: &Message) -> Term {
    match message.msg_type {
        // A pre-vote is about the next term, and a granted one repeats the term of the request.
        MessageType::MsgRequestPreVote => Term(message.term - 1),
        MessageType::MsgRequestPreVoteResponse if !message.reject => Term::default(),
        _ => Term(message.term),
    }
}
