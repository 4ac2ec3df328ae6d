//! What a segment says about the clocks that dated its entries. Stored times never go backwards, because the first
//! release of the format refuses that; what a clock really showed is in the header.

use std::time::{Duration, SystemTime};

use kvorum_api::LogIndex;
use serde::{Deserialize, Serialize};

use crate::point::{Point, as_microseconds, from_microseconds, to_microseconds};

/// Clocks that differ by no more than this agree.
pub const CLOCK_TOLERANCE: Duration = Duration::from_secs(2);

/// A leader writes a segment at least every five minutes. After a longer silence, there was none or a clock is wrong.
pub const SILENCE_MAX: Duration = Duration::from_secs(11 * 60);

/// The most jumps that a segment lists.
pub(crate) const JUMPS_MAX: usize = 16;

/// The leader's clock was set, or a leader with another time took over. The times on one side are wrong.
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

/// A time that advances only by what the monotonic clocks of leaders have measured, in microseconds. No wrong clock
/// makes an object older by it. In objects without one, it is their time.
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

/// From each of these entries of a segment on, counted from 0, the clock showed this time instead of a later stored
/// one.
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
