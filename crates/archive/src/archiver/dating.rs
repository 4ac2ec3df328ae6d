//! Gives entries their times, and notes in the segment when a clock has jumped.

use std::time::SystemTime;

use kvorum_base::clock::MemberTime;

use super::context::Context;
use crate::clock::{CLOCK_TOLERANCE, JUMPS_MAX, Jump, distance};
use crate::headers::Segment;
use crate::member::Event;
use crate::point::{Point, to_microseconds};

/// The calendar's time and the monotonic one when they were last compared.
pub(super) struct Dating {
    time: SystemTime,
    uptime: MemberTime,
}

impl Dating {
    pub(super) fn new(context: &Context) -> Self {
        Self { time: context.now(), uptime: context.member.uptime() }
    }

    /// The point with the times under which it follows the end of the segment.
    pub(super) fn date(&mut self, context: &Context, segment: &mut Segment, point: Point) -> Point {
        let last = segment.end.time;
        // An earlier time alone proves nothing: the last entry may have been applied or archived late.
        let is_set_back = point.time + CLOCK_TOLERANCE < last && context.now() + CLOCK_TOLERANCE < last;
        if is_set_back {
            self.note(context, segment, last, point.time);
        }
        let time = if is_set_back { point.time } else { point.time.max(last) };
        Point { time, stored_microseconds: to_microseconds(time).max(segment.end.stored_microseconds), ..point }
    }

    /// Whether this member's clock was set since the last call.
    pub(super) fn has_stepped(&mut self, context: &Context, segment: &mut Segment) -> bool {
        let earlier = std::mem::replace(self, Self::new(context));
        let expected = earlier.time + (self.uptime - earlier.uptime);
        let has_stepped = distance(expected, self.time) > CLOCK_TOLERANCE;
        if has_stepped {
            self.note(context, segment, expected, self.time);
        }
        has_stepped
    }

    fn note(&mut self, context: &Context, segment: &mut Segment, from: SystemTime, to: SystemTime) {
        *self = Self::new(context);
        let jump = Jump { index: segment.end.index, revision: segment.end.revision, from, to };
        // A step back is seen twice: by the monotonic clock, and at the next entry.
        if segment.jumps.last().is_some_and(|last| last.rank() == jump.rank() && last.to < last.from && to < from) {
            return;
        }
        segment.jumps.drain(..segment.jumps.len().saturating_sub(JUMPS_MAX - 1));
        segment.jumps.push(jump);
        context.member.report(Event::ClockJumped(jump));
    }
}
