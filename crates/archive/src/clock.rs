//! What a segment records about the clocks that gave its entries their timestamps.
//!
//! Stored times never go backwards, because the first release that reads this format refuses a segment in which they
//! do. When a clock was set back, the segment's header holds the times that the clock really showed.

use std::time::{Duration, SystemTime};

use kvorum_api::LogIndex;
use serde::{Deserialize, Serialize};

use crate::point::{Point, as_microseconds, from_microseconds, to_microseconds};

/// A difference between two clocks counts as a jump only if it exceeds this tolerance.
pub const CLOCK_TOLERANCE: Duration = Duration::from_secs(2);

/// The longest normal interval between archived entries; a leader writes a segment at least every five minutes. A
/// longer interval means that no leader was archiving, or that a clock was wrong.
pub const SILENCE_MAX: Duration = Duration::from_secs(11 * 60);

/// The most clock jumps that a segment's header lists. The oldest are dropped first.
pub(crate) const JUMPS_MAX: usize = 16;

/// A jump in the archive's timestamps: the leader's clock was set, or a new leader's clock differs. The timestamps
/// either before or after the jump are wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Jump {
    /// The last entry before the jump was noticed.
    pub index: LogIndex,
    pub revision: i64,
    #[serde(with = "as_microseconds")]
    pub from: SystemTime,
    #[serde(with = "as_microseconds")]
    pub to: SystemTime,
}

impl Jump {
    pub(crate) fn rank(&self) -> (LogIndex, i64) {
        (self.index, self.revision)
    }
}

/// A timeline's own clock, in microseconds, which advances only by what the leaders' monotonic clocks measure.
///
/// Retention uses this clock, so a wrong wall clock cannot make an object look old. For objects that record no steady
/// time, their stored time stands in.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct SteadyTime(u64);

impl SteadyTime {
    pub(crate) fn of(point: &Point) -> Self {
        Self(point.stored_microseconds)
    }

    pub(crate) fn after(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(duration.as_micros() as u64))
    }

    pub(crate) fn since(self, earlier: Self) -> Duration {
        Duration::from_micros(self.0.saturating_sub(earlier.0))
    }
}

/// What the wall clock really showed for the entries of a segment that were archived after the clock was set back.
/// Their stored times are too late, because stored times never go backwards.
///
/// Each pair holds an entry's position in the segment, counted from 0, and a time in microseconds. The time applies to
/// that entry and to the following entries, up to the next pair.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Readings(Vec<(usize, u64)>);

impl Readings {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn add(&mut self, position: usize, point: &Point) {
        if self.time(position, point) != point.time {
            self.0.push((position, to_microseconds(point.time)));
        }
    }

    pub(crate) fn time(&self, position: usize, point: &Point) -> SystemTime {
        let stored_time = point.as_stored().time;
        let earlier = &self.0[..self.0.partition_point(|(from, _)| *from <= position)];
        earlier.last().map_or(stored_time, |(_, time)| stored_time.min(from_microseconds(*time)))
    }
}

pub(crate) fn distance(one: SystemTime, other: SystemTime) -> Duration {
    one.duration_since(other).unwrap_or_else(|error| error.duration())
}
