//! Passes lease deadlines to the successor after a leadership transfer. Otherwise each transfer would restart all
//! timers, and frequent transfers would keep abandoned leases alive.
//!
//! The old leader sends the deadlines only after its term has ended, when it can acknowledge no more renewals. They
//! travel in a `MsgTimeoutNow` of that ended term, which raft ignores as outdated. So a successor that runs etcd
//! ignores the message, and restarts its timers.

use std::collections::BTreeMap;
use std::time::Duration;

use kvorum_api::raftpb::{Message, MessageType};
use kvorum_api::{LeaseId, MemberId, Term};
use kvorum_base::clock::MemberTime;
use kvorum_node::lease_timers::Deadline;
use kvorum_node::{Consensus, LeaseExtensions};
use prost::Message as _;

/// The lease deadlines at the end of this member's term as the leader, on this member's clock.
pub(crate) struct RemainingTimes {
    pub(super) term: Term,
    pub(super) deadlines: Vec<Deadline>,
}

/// The lease deadlines as encoded in the `context` field of the message. The three lists have one element per lease.
#[derive(prost::Message)]
struct Context {
    #[prost(sfixed64, repeated, tag = "1")]
    ids: Vec<i64>,
    /// The time until each deadline; negative if the deadline has passed.
    #[prost(sint64, repeated, tag = "2")]
    remaining_milliseconds: Vec<i64>,
    #[prost(uint32, repeated, tag = "3")]
    credit_milliseconds: Vec<u32>,
}

impl RemainingTimes {
    /// Builds the message that carries the deadlines to the current leader. It holds remaining times, because members
    /// do not share a clock.
    pub(crate) fn to_message(&self, now: MemberTime, consensus: &Consensus) -> Message {
        // Add a millisecond, because the clocks of sender and receiver both round down.
        let remaining = |lease: &Deadline| (lease.at.as_millis() + 1).wrapping_sub(now.as_millis()).cast_signed();
        let credit = |lease: &Deadline| u32::try_from(lease.credit.as_millis()).unwrap_or(u32::MAX);
        let context = Context {
            ids: self.deadlines.iter().map(|lease| lease.id.0).collect(),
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

/// The lease deadlines received from the previous leader, kept until this leader's timers run.
pub(super) struct Inherited {
    deadlines: BTreeMap<LeaseId, Deadline>,
    arrived: MemberTime,
    /// Added to every deadline: the time beyond half an election timeout that this leader needed for its first commit.
    delay: Duration,
    /// How long renewals were stalled since the deadlines arrived. Added to every lease's credit, the time by which the
    /// lease may outlive its deadline.
    pub(super) waited: Duration,
}

impl Inherited {
    /// Decodes the previous leader's deadlines; `None` if the message has none. The remaining times count from `now`,
    /// so every lease gains the message's transit time.
    pub(super) fn from_message(now: MemberTime, message: &Message) -> Option<Self> {
        let context = Context::decode(message.context.clone()?).ok()?;
        let times = context.remaining_milliseconds.into_iter().zip(context.credit_milliseconds);
        let deadlines = context.ids.into_iter().map(LeaseId).zip(times).map(|(id, (left, credit))| {
            let after = |time: i64| MemberTime::from_millis(now.as_millis().saturating_add_signed(time));
            // A deadline before the start of this member's clock is raised to that start. The lease's credit (its extra
            // time after the deadline) shrinks by the same amount, so that the lease gains no time.
            let at = after(left);
            (id, Deadline { id, at, credit: after(left.saturating_add(credit.into())) - at })
        });
        Some(Self { deadlines: deadlines.collect(), arrived: now, delay: Duration::ZERO, waited: Duration::ZERO })
    }

    /// Records that this leader has committed no entry yet, so it answers no renewal, and later renewals may be blocked
    /// behind the unanswered ones. Only the first half election timeout of this wait counts against the leases.
    pub(super) fn record_unanswered(&mut self, now: MemberTime, extensions: LeaseExtensions) {
        self.delay = now - (self.arrived + extensions.first_commit_allowance());
    }

    /// Drops the inherited deadline of a lease that is being renewed. The lease may have no timer yet that could record
    /// the renewal.
    pub(super) fn record_renewal(&mut self, id: LeaseId) {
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
