//! The clock for the timestamps in the archive. It is this machine's clock, corrected if a majority of the members
//! agrees that this machine is ahead or behind.

use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, SystemTime};

/// Smaller clock differences are not corrected, because the probes between members cannot measure them on every
/// network.
const CORRECTION_MILLISECONDS_MIN: u64 = 1_000;

#[derive(Default)]
pub struct ArchiveClock {
    ahead_milliseconds: AtomicI64,
}

impl ArchiveClock {
    pub fn now(&self) -> SystemTime {
        let ahead = self.ahead_milliseconds.load(Ordering::Relaxed);
        let correction = Duration::from_millis(ahead.unsigned_abs());
        let now = SystemTime::now();
        if ahead > 0 { now.checked_sub(correction) } else { now.checked_add(correction) }.unwrap_or(now)
    }

    /// Updates the correction that `now` applies to this machine's time: the amount by which a majority of the members
    /// finds this machine ahead or behind. An amount below 1 s is not corrected.
    ///
    /// The argument has, for each other member, how far its clock is behind this machine's, or 0 if that is unknown.
    pub fn compare(&self, behind_milliseconds: Vec<i64>) {
        self.ahead_milliseconds.store(agreed_difference(behind_milliseconds), Ordering::Relaxed);
    }
}

/// The largest clock difference that a majority of all members, this one included, reaches in the same direction. The
/// result is 0 if that difference is below 1 s.
///
/// For example, if the other two members of three are 5 s and 7 s behind, the result is 5 s. If only one is, it is 0.
fn agreed_difference(mut differences: Vec<i64>) -> i64 {
    differences.push(0);
    differences.sort_unstable();
    let median = 0.clamp(differences[(differences.len() - 1) / 2], differences[differences.len() / 2]);
    if median.unsigned_abs() >= CORRECTION_MILLISECONDS_MIN { median } else { 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_majority_corrects_the_clock() {
        for (others, expected) in [
            (&[][..], 0),
            (&[9_000], 0),
            (&[9_000, 0], 0),
            (&[9_000, -9_000], 0),
            (&[900, 900], 0),
            (&[9_000, 9_002], 9_000),
            (&[-9_000, -9_002], -9_000),
            (&[9_000, 9_000, 0], 0),
            (&[9_000, 9_001, 9_002, 0], 9_000),
        ] {
            assert_eq!(agreed_difference(others.to_vec()), expected, "{others:?}");
        }
    }
}
