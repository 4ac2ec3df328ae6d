//! Lets a member take part again although its disk is an older copy, so that it has forgotten entries and votes.
//!
//! Raft is safe because a member never votes twice in a term, and never for a candidate that lacks an entry which the
//! member has confirmed. A member on an older copy keeps both promises if it acts on what all voters together still
//! know: it starts in a term above all of theirs, and it votes as if it had the newest of their logs.
//! `kvorum_cluster::rollback` gathers these facts, and decides when a member may rely on them.

use kvorum_api::{LogIndex, Position, Term};
use raft::eraftpb::{Message, MessageType};

use super::Consensus;
use super::log_comparison::log_of_candidate;
use crate::limits::TERM_STARTS_MAX;

/// What stands in for the entries and votes that a member has forgotten. The default changes nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct VotingFloor {
    /// A term that no voter has reached, so that no forgotten vote belongs to it.
    pub term: Term,
    /// The last entry of the newest log among the voters.
    pub newest: Position,
    /// The members may remember that entries up to this index were confirmed. Their loss has been accepted.
    pub lost_until: LogIndex,
}

impl Consensus {
    /// Makes this member act on `floor`. Must be called at every start, before [`Self::resume_history`].
    pub fn resume_after_rollback(&mut self, floor: VotingFloor) {
        self.floor = floor;
        if self.term() < floor.term {
            self.enter_term(floor.term);
        }
    }

    /// The last entry of the log.
    pub fn last_position(&self) -> Position {
        Position { index: self.last_index(), term: Term(self.raw.raft.raft_log.last_term()) }
    }

    /// The last committed entry of each of the latest terms that the log in memory reaches, newest first.
    pub fn committed_term_ends(&self) -> Vec<Position> {
        let position = |index| Some(Position { index, term: self.term_of_entry(index)? });
        let end_of_previous_term = |end: &Position| position(self.start_of_last_term(end.index) - 1);
        std::iter::successors(position(self.commit_index()), end_of_previous_term).take(TERM_STARTS_MAX).collect()
    }

    /// Whether the message could help to elect a leader that lacks the newest log. Once this member has that log
    /// itself, raft's own rules prevent such an election.
    pub(super) fn could_elect_older_log(&self, message: &Message) -> bool {
        let is_older = |log: Position| log.is_older_than(self.floor.newest);
        let is_for_older_log = match message.msg_type {
            MessageType::MsgRequestPreVote | MessageType::MsgRequestVote => is_older(log_of_candidate(message)),
            // These would elect this member. Its election timer keeps running, because that timer also tells it when
            // to give up a silent leader and vote for another one.
            MessageType::MsgRequestPreVoteResponse
            | MessageType::MsgRequestVoteResponse
            | MessageType::MsgTimeoutNow => true,
            _ => false,
        };
        is_for_older_log && is_older(self.last_position())
    }

    /// Whether this member may have confirmed entries that its log lacks: it has not caught up since its start, or
    /// since its return from an older copy.
    pub(super) fn may_lack_confirmed_entries(&self) -> bool {
        self.is_catching_up_after_start() || self.last_position().is_older_than(self.floor.newest)
    }

    /// Whether a confirmation of entries up to `index` may be from before the rollback, and so proves nothing.
    pub(super) fn is_given_up(&self, index: LogIndex) -> bool {
        (LogIndex(1)..=self.floor.lost_until).contains(&index)
    }
}
