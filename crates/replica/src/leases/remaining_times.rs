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
use kvorum_node::lease_timers::Deadline;
use prost::Message as _;

/// The deadlines of leases at the end of a term, by this member's clock.
pub(crate) struct RemainingTimes {
    pub(super) term: Term,
    pub(super) deadlines: Vec<Deadline>,
}

/// The context of the message.
#[derive(prost::Message)]
struct Context {
    #[prost(sfixed64, repeated, tag = "1")]
    ids: Vec<i64>,
    /// Negative after the deadline.
    #[prost(sint64, repeated, tag = "2")]
    remaining_milliseconds: Vec<i64>,
    #[prost(uint32, repeated, tag = "3")]
    credit_milliseconds: Vec<u32>,
}

impl RemainingTimes {
    /// The message to the present leader.
    pub(crate) fn to_message(&self, now: MemberTime, consensus: &Consensus) -> Message {
        // One more, because both clocks round down.
        let remaining = |lease: &Deadline| (lease.at.as_millis() + 1).wrapping_sub(now.as_millis()).cast_signed();
        let credit = |lease: &Deadline| u32::try_from(lease.credit.as_millis()).unwrap_or(u32::MAX);
        let context = Context {
            ids: self.deadlines.iter().map(|lease| lease.id).collect(),
            remaining_milliseconds: self.deadlines.iter().map(remaining).collect(),
            credit_milliseconds: self.deadlines.iter().map(credit).collect(),
        };
        Message {
            r#type: Some(MessageType::MsgTimeoutNow.into()),
            from: Some(consensus.id().0),
            to: Some(MemberId::to_wire(consensus.leader())),
            term: Some(self.term.0),
            context: Some(context.encode_to_vec().into()),
            ..Message::default()
        }
    }
}

/// The deadlines of the previous leader, until the timers of this one run.
pub(super) struct Inherited {
    deadlines: BTreeMap<i64, Deadline>,
    arrived: MemberTime,
    /// Time that does not count against the leases.
    delay: Duration,
    /// How long renewals were held up since.
    pub(super) waited: Duration,
}

impl Inherited {
    /// The time that the message took is added to every lease.
    pub(super) fn from_message(now: MemberTime, message: &Message) -> Option<Self> {
        let context = Context::decode(message.context.clone()?).ok()?;
        let times = context.remaining_milliseconds.into_iter().zip(context.credit_milliseconds);
        let deadlines = context.ids.into_iter().zip(times).map(|(id, (left, credit))| {
            let after = |time: i64| MemberTime::from_millis(now.as_millis().saturating_add_signed(time));
            // A deadline may precede the start of this member's clock. The credit until then is used up.
            let at = after(left);
            (id, Deadline { id, at, credit: after(left.saturating_add(credit.into())) - at })
        });
        Some(Self { deadlines: deadlines.collect(), arrived: now, delay: Duration::ZERO, waited: Duration::ZERO })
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

    pub(super) fn into_deadlines(self) -> Vec<Deadline> {
        let later =
            |lease: Deadline| Deadline { at: lease.at + self.delay, credit: lease.credit + self.waited, ..lease };
        self.deadlines.values().copied().map(later).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deadline_before_the_start_of_the_successor_does_not_extend_its_lease() {
        let context =
            Context { ids: vec![1, 2], remaining_milliseconds: vec![-6_000; 2], credit_milliseconds: vec![7_000, 100] };
        let message = Message { context: Some(context.encode_to_vec().into()), ..Message::default() };
        let deadlines =
            Inherited::from_message(MemberTime::from_millis(300), &message).expect("decoded").into_deadlines();
        let ends: Vec<u64> = deadlines.iter().map(|lease| (lease.at + lease.credit).as_millis()).collect();
        assert_eq!(ends, [1_300, 0]);
    }
}
