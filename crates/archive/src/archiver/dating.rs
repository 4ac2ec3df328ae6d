//! Gives archived entries their timestamps, and records jumps of the wall clock in the segment's header.

use std::time::SystemTime;

use kvorum_base::clock::MemberTime;

use super::context::Context;
use crate::clock::{CLOCK_TOLERANCE, JUMPS_MAX, Jump, distance};
use crate::headers::Segment;
use crate::member::Event;
use crate::point::{Point, to_microseconds};

/// The wall clock and the monotonic clock, read together at the last comparison. If the two clocks have advanced by
/// different amounts since then, the wall clock has jumped.
pub(super) struct Timestamper {
    time: SystemTime,
    uptime: MemberTime,
}

impl Timestamper {
    pub(super) fn new(context: &Context) -> Self {
        Self { time: context.now(), uptime: context.member.uptime() }
    }

    /// Returns `point` with the timestamps that it gets as the next entry of `segment`. The point's `time` goes
    /// backwards only if the clock was set back; its `stored_microseconds` never do.
    pub(super) fn date(&mut self, context: &Context, segment: &mut Segment, point: Point) -> Point {
        let last = segment.end.time;
        // An entry time before `last` does not prove a jump, because the previous entry may have been applied or
        // archived late. The clock must also be behind `last` at this moment.
        let is_set_back = point.time + CLOCK_TOLERANCE < last && context.now() + CLOCK_TOLERANCE < last;
        if is_set_back {
            self.record(context, segment, last, point.time);
        }
        let time = if is_set_back { point.time } else { point.time.max(last) };
        Point { time, stored_microseconds: to_microseconds(time).max(segment.end.stored_microseconds), ..point }
    }

    /// Returns whether this member's wall clock has jumped since the last comparison, and records a jump in `segment`.
    pub(super) fn detect_clock_jump(&mut self, context: &Context, segment: &mut Segment) -> bool {
        let earlier = std::mem::replace(self, Self::new(context));
        let expected = earlier.time + (self.uptime - earlier.uptime);
        let has_jumped = distance(expected, self.time) > CLOCK_TOLERANCE;
        if has_jumped {
            self.record(context, segment, expected, self.time);
        }
        has_jumped
    }

    fn record(&mut self, context: &Context, segment: &mut Segment, from: SystemTime, to: SystemTime) {
        *self = Self::new(context);
        let jump = Jump { index: segment.end.index, revision: segment.end.revision, from, to };
        // A backward jump is detected twice: against the monotonic clock, and at the next entry. Record it only once.
        if segment.jumps.last().is_some_and(|last| last.rank() == jump.rank() && last.to < last.from && to < from) {
            return;
        }
        segment.jumps.drain(..segment.jumps.len().saturating_sub(JUMPS_MAX - 1));
        segment.jumps.push(jump);
        context.member.report(Event::ClockJumped(jump));
    }
}
