//! Keeps a member out of the first elections after it has cut a torn tail off its log.
//!
//! A lost block in the last synced batch looks exactly like a torn write, so the member may have confirmed entries that
//! it no longer has. Without its vote, a leader needs a majority of members that have forgotten nothing. The member
//! abstains only briefly, because a torn write is far more likely, and its vote may be needed.

use raft::eraftpb::MessageType;

use super::Consensus;

/// Long enough for the members that are running to elect a leader.
const ELECTION_TIMEOUTS: usize = 3;

pub(super) struct Abstention {
    ticks_left: usize,
    /// Whether another member has tried an election. The ticks do not count while this member is alone.
    has_begun: bool,
    /// The configured `--pre-vote`. An abstaining member always uses pre-votes, so that it raises no term.
    pre_vote: bool,
}

impl Consensus {
    /// Makes this member abstain until it knows a leader, or the others have tried for a few election timeouts. The
    /// only voter needs no messages to win, and is not delayed.
    pub fn resume_after_torn_tail(&mut self) {
        let pre_vote = std::mem::replace(&mut self.raw.raft.pre_vote, true);
        let ticks_left = ELECTION_TIMEOUTS * self.election_ticks;
        self.abstention = Some(Abstention { ticks_left, has_begun: false, pre_vote });
    }

    pub(super) fn tick_abstention(&mut self) {
        let has_leader = self.leader().is_some();
        let Some(abstention) = &mut self.abstention else { return };
        abstention.ticks_left -= usize::from(abstention.has_begun);
        if has_leader || abstention.ticks_left == 0 {
            self.raw.raft.pre_vote = abstention.pre_vote;
            self.abstention = None;
        }
    }

    /// Whether a message of this type must be dropped, because it asks for this member's vote or would elect it.
    pub(super) fn abstains_from(&mut self, kind: MessageType) -> bool {
        use MessageType::{MsgRequestPreVote, MsgRequestPreVoteResponse, MsgRequestVote, MsgRequestVoteResponse};
        let Some(abstention) = &mut self.abstention else { return false };
        let is_of_election =
            matches!(kind, MsgRequestPreVote | MsgRequestVote | MsgRequestPreVoteResponse | MsgRequestVoteResponse);
        abstention.has_begun |= is_of_election;
        is_of_election
    }
}
