//! A leader that has handed over tells its successor how much time each lease has left, so that handovers restart no timer.
//!
//! It does so only after its term has ended, when it can acknowledge no more renewals. The message is a `MsgTimeoutNow` of
//! that term, which raft ignores as outdated. So members of etcd ignore it too, and restart their timers.

use std::collections::BTreeMap;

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
}

/// The deadlines of the previous leader, until the timers of this one run.
pub(super) struct Inherited {
    deadlines: BTreeMap<i64, u64>,
    arrived: u64,
    /// Time that does not count against the leases.
    delay: u64,
}

impl Inherited {
    /// The time that the message took is added to every lease.
    pub(super) fn from_message(now: u64, message: &Message) -> Option<Self> {
        let context = Context::decode(message.context.clone()?).ok()?;
        let deadlines = context.remaining_milliseconds.into_iter().map(|left| now.saturating_add_signed(left));
        Some(Self { deadlines: context.ids.into_iter().zip(deadlines).collect(), arrived: now, delay: 0 })
    }

    /// The leader has committed nothing yet, so it answers no renewal, and later ones may wait behind those. Only the first
    /// half of an election timeout of that counts.
    pub(super) fn note_unanswered(&mut self, now: u64, election_timeout_milliseconds: u64) {
        self.delay = now.saturating_sub(self.arrived + election_timeout_milliseconds / 2);
    }

    /// The lease may have no timer yet that could note it.
    pub(super) fn note_renewal(&mut self, id: i64) {
        self.deadlines.remove(&id);
    }

    pub(super) fn into_deadlines(self) -> Vec<(i64, u64)> {
        self.deadlines.into_iter().map(|(id, deadline)| (id, deadline.saturating_add(self.delay))).collect()
    }
}
