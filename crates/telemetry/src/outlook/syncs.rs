//! When the syncs of a member's log are slow, and when a single one is a stall. Time in which its process did not run
//! is not counted against the disk.

use std::fmt;
use std::time::Duration;

use kvorum_api::kvorumpb::Condition;
use kvorum_base::units::count;

use super::pauses::Paused;
use crate::findings::words::took;

/// A sync of the log should take less than 10 ms; an average above this is felt by clients. Few syncs say little,
/// unless they took long together: those of a start create files.
pub const SLOW_SYNC_MICROSECONDS: u64 = 25_000;
const SLOW_RECENT_SYNC_MICROSECONDS: u64 = 75_000;
const SYNCS_MIN: u64 = 15;
const FEW_SYNCS_MICROSECONDS_MIN: u64 = 1_000_000;

/// This long after a single pause, the last syncs of a member that writes are later ones.
const RECENT_SYNCS_AGE_MAX: Duration = Duration::from_secs(3);

/// A single sync of this length is a stall. A long one is too if the member lost its leadership meanwhile.
const STALL_MIN: Duration = Duration::from_secs(1);
pub(super) const LONG_SYNC_MIN: Duration = Duration::from_millis(400);

pub enum SlowSyncs {
    OfMinute {
        average_microseconds: u64,
        syncs: u64,
    },
    /// On a busy member, the average of the minute follows late.
    Recent {
        average_microseconds: u64,
    },
}

impl SlowSyncs {
    /// `recent` is the moving average of the last syncs, in microseconds.
    pub fn of(condition: &Condition, recent: u64, paused: Paused) -> Option<Self> {
        let Condition { log_syncs: syncs, log_sync_microseconds: total, .. } = *condition;
        let average_microseconds = total.checked_div(syncs)?;
        let has_stayed_slow =
            !paused.is_repeated() && paused.age >= RECENT_SYNCS_AGE_MAX && recent >= SLOW_SYNC_MICROSECONDS;
        let running = if has_stayed_slow { total } else { total.saturating_sub(paused.microseconds_max()) };
        let is_long = running >= FEW_SYNCS_MICROSECONDS_MIN;
        if running / syncs >= SLOW_SYNC_MICROSECONDS && (syncs >= SYNCS_MIN || is_long) {
            return Some(Self::OfMinute { average_microseconds, syncs });
        }
        (is_long && recent >= SLOW_RECENT_SYNC_MICROSECONDS && (paused.count == 0 || has_stayed_slow))
            .then_some(Self::Recent { average_microseconds: recent })
    }
}

impl fmt::Display for SlowSyncs {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::OfMinute { average_microseconds, syncs } => write!(
                formatter,
                "a sync of its log took {} on average in the last minute ({} syncs)",
                took(average_microseconds),
                count(syncs)
            ),
            Self::Recent { average_microseconds } => {
                write!(formatter, "the last syncs of its log took {} on average", took(average_microseconds))
            }
        }
    }
}

/// `running` is the time of the sync without pauses of the process.
pub(super) fn is_stall(running: Duration, has_lost_leadership: bool) -> bool {
    running >= if has_lost_leadership { LONG_SYNC_MIN } else { STALL_MIN }
}
