//! A leader that has handed over tells its successor how much time each lease has left, so that handovers restart no timer.
//!
//! It does so only after its term has ended, when it can acknowledge no more renewals. The message is a `MsgTimeoutNow` of
//! that term, which raft ignores as outdated. So members of etcd ignore it too, and restart their timers.

use kvorum_api::raftpb::{Message, MessageType};
use kvorum_node::Consensus;
use prost::Message as _;

/// The deadlines of leases at the end of a term, by this member's clock.
pub(crate) struct RemainingTimes {
    pub(super) term: u64,
    pub(super) deadlines: Vec<(i64, u64)>,
}

/// The context of the message.
#[derive(prost::Message)]
struct Context {
    #[prost(sfixed64, repeated, tag = "1")]
    ids: Vec<i64>,
    /// Negative after the deadline.
    #[prost(sint64, repeated, tag = "2")]
    remaining_milliseconds: Vec<i64>,
}

impl RemainingTimes {
    /// The message to the present leader.
    pub(crate) fn to_message(&self, now: u64, consensus: &Consensus) -> Message {
        // One more, because both clocks round down.
        let remaining = |(id, deadline): &(i64, u64)| (*id, (deadline + 1).wrapping_sub(now).cast_signed());
        let (ids, remaining_milliseconds) = self.deadlines.iter().map(remaining).unzip();
        Message {
            r#type: Some(MessageType::MsgTimeoutNow.into()),
            from: Some(consensus.id()),
            to: Some(consensus.leader()),
            term: Some(self.term),
            context: Some(Context { ids, remaining_milliseconds }.encode_to_vec().into()),
            ..Message::default()
        }
    }

    /// The time that the message took is added to every lease.
    pub(super) fn from_message(now: u64, message: &Message) -> Option<Self> {
        let context = Context::decode(message.context.clone()?).ok()?;
        let deadlines = context.remaining_milliseconds.into_iter().map(|left| now.saturating_add_signed(left));
        Some(Self { term: message.term(), deadlines: context.ids.into_iter().zip(deadlines).collect() })
    }
}
