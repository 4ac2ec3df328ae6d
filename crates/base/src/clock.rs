//! Readings of a member's clock. The host reads the clock; everything else gets the time as an argument.

use std::ops::{Add, AddAssign, Sub};
use std::time::Duration;

/// A moment in the life of one process: whole milliseconds since it started. It never goes back, and means nothing to
/// another member or after a restart. Arithmetic saturates, and drops fractions of a millisecond.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct MemberTime(u64);

impl MemberTime {
    pub const START: Self = Self(0);

    /// No deadline is later.
    pub const END: Self = Self(u64::MAX);

    pub const fn from_millis(since_start: u64) -> Self {
        Self(since_start)
    }

    pub const fn as_millis(self) -> u64 {
        self.0
    }
}

impl Add<Duration> for MemberTime {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(milliseconds(duration)))
    }
}

impl AddAssign<Duration> for MemberTime {
    fn add_assign(&mut self, duration: Duration) {
        *self = *self + duration;
    }
}

impl Sub<Duration> for MemberTime {
    type Output = Self;

    fn sub(self, duration: Duration) -> Self {
        Self(self.0.saturating_sub(milliseconds(duration)))
    }
}

impl Sub for MemberTime {
    type Output = Duration;

    fn sub(self, earlier: Self) -> Duration {
        Duration::from_millis(self.0.saturating_sub(earlier.0))
    }
}

/// A moment on the same clock, to the microsecond: for the stages of a request. Arithmetic saturates.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ExactTime(u64);

impl ExactTime {
    pub fn since_start(uptime: Duration) -> Self {
        Self(0) + uptime
    }

    pub fn rounded_down(self) -> MemberTime {
        MemberTime(self.0 / 1_000)
    }

    pub fn rounded_up(self) -> MemberTime {
        MemberTime(self.0.div_ceil(1_000))
    }
}

impl Add<Duration> for ExactTime {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(microseconds(duration)))
    }
}

impl Sub<Duration> for ExactTime {
    type Output = Self;

    fn sub(self, duration: Duration) -> Self {
        Self(self.0.saturating_sub(microseconds(duration)))
    }
}

impl Sub for ExactTime {
    type Output = Duration;

    fn sub(self, earlier: Self) -> Duration {
        Duration::from_micros(self.0.saturating_sub(earlier.0))
    }
}

pub fn microseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

fn milliseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arithmetic_stays_between_the_start_and_the_end() {
        let time = MemberTime::from_millis(5);
        assert_eq!(time + Duration::from_micros(2_999), MemberTime::from_millis(7));
        assert_eq!(time + Duration::MAX, MemberTime::END);
        assert_eq!(time - Duration::from_secs(1), MemberTime::START);
        assert_eq!(time - MemberTime::START, Duration::from_millis(5));
        assert_eq!(MemberTime::START - time, Duration::ZERO);
    }
}
