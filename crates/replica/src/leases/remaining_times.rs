//! A leader that has handed over tells its successor how much time each lease has left, so that handovers restart no timer.
//!
//! It does so only after its term has ended, when it can acknowledge no more renewals. The message is a `MsgTimeoutNow` of
//! that term, which raft ignores as outdated. So members of etcd ignore it too, and restart their timers.

use std::collections::BTreeMap;
use std::time::Duration;

use kvorum_api::raftpb::{Message, MessageType};
use kvorum_api::{MemberId, Term};
use kvorum_base::clock::MemberTime;
use kvorum_node::Consensus;
use prost::Message as _;

/// The deadlines of leases at the end of a term, by this member's clock.
pub(crate) struct RemainingTimes {
    pub(super) term: Term,
    pub(super) deadlines: Vec<(i64, MemberTime)>,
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
    pub(crate) fn to_message(&self, now: MemberTime, consensus: &Consensus) -> Message {
        // One more, because both clocks round down.
        let remaining = |(id, deadline): &(i64, MemberTime)| {
            (*id, (deadline.as_millis() + 1).wrapping_sub(now.as_millis()).cast_signed())
        };
        let (ids, remaining_milliseconds) = self.deadlines.iter().map(remaining).unzip();
        Message {
            r#type: Some(MessageType::MsgTimeoutNow.into()),
            from: Some(consensus.id().0),
            to: Some(MemberId::to_wire(consensus.leader())),
            term: Some(self.term.0),
            context: Some(Context { ids, remaining_milliseconds }.encode_to_vec().into()),
            ..Message::default()
        }
    }
}

/// The deadlines of the previous leader, until the timers of this one run.
pub(super) struct Inherited {
    deadlines: BTreeMap<i64, MemberTime>,
    arrived: MemberTime,
    /// Time that does not count against the leases.
    delay: Duration,
}

impl Inherited {
    /// The time that the message took is added to every lease.
    pub(super) fn from_message(now: MemberTime, message: &Message) -> Option<Self> {
        let context = Context::decode(message.context.clone()?).ok()?;
        let deadline = |left| MemberTime::from_millis(now.as_millis().saturating_add_signed(left));
        let deadlines = context.remaining_milliseconds.into_iter().map(deadline);
        Some(Self { deadlines: context.ids.into_iter().zip(deadlines).collect(), arrived: now, delay: Duration::ZERO })
    }

    /// The leader has committed nothing yet, so it answers no renewal, and later ones may wait behind those. Only the first
    /// half of an election timeout of that counts.
    pub(super) fn note_unanswered(&mut self, now: MemberTime, election_timeout: Duration) {
        self.delay = now - (self.arrived + election_timeout / 2);
    }

    /// The lease may have no timer yet that could note it.
    pub(super) fn note_renewal(&mut self, id: i64) {
        self.deadlines.remove(&id);
    }

    pub(super) fn into_deadlines(self) -> Vec<(i64, MemberTime)> {
        self.deadlines.into_iter().map(|(id, deadline)| (id, deadline + self.delay)).collect()
    }
}
