//! Facts that members add to raft's messages. They travel as bits of the field `rejectHint`, which etcd sets and
//! reads only in responses to appends.

use kvorum_api::raftpb;
use raft::eraftpb::Message;

use super::Consensus;

#[derive(Clone, Copy)]
pub(super) enum Mark {
    /// On a request for a vote: the candidate understands [`Self::VoteInDoubt`].
    SkipsOnRequest = 1,
    /// On a refusal of a vote: the voter may have lost a vote of this term, and would vote after a skip of terms.
    VoteInDoubt = 2,
    /// On a request for a vote or pre-vote: the sender has just found that its leader is gone or silent.
    LeaderGone = 4,
    /// On a request for a pre-vote, or a response to a heartbeat: the sender should lead only if nobody else can.
    AvoidsLeadership = 8,
}

impl Mark {
    pub(super) fn is_on(self, message: &Message) -> bool {
        message.reject_hint & self as u64 != 0
    }
}

/// Whether a request for a vote belongs to a transfer of the leadership. That of a failover has the same context.
pub fn is_vote_of_transfer(request: &raftpb::Message) -> bool {
    request.context() == raft::CAMPAIGN_TRANSFER && request.reject_hint() & Mark::LeaderGone as u64 == 0
}

impl Consensus {
    /// Adds the marks that describe this member to an outgoing message.
    pub(super) fn add_marks(&self, message: &mut raftpb::Message) {
        use raftpb::MessageType::{MsgHeartbeatResp, MsgPreVote, MsgVote};
        let marks = match message.r#type() {
            MsgVote if self.succeeds_gone_leader => Mark::SkipsOnRequest as u64 | Mark::LeaderGone as u64,
            MsgVote => Mark::SkipsOnRequest as u64,
            MsgPreVote | MsgHeartbeatResp if self.avoids_leadership => Mark::AvoidsLeadership as u64,
            _ => return,
        };
        message.reject_hint = Some(message.reject_hint() | marks);
    }
}
