//! How long a compaction waits for readers that need what it would remove: as long as one of them makes progress.
//!
//! A reader that trickles could keep the database from shrinking until writes are refused, so the wait also ends once the
//! database has used half of the space that was left, and after a limited time. Time is an argument.

use std::time::Duration;

/// How long a compaction waits for a read that makes no progress. A slow client takes its reply in bursts, whose size
/// is that of the buffers on its way.
pub const READ_PATIENCE: Duration = Duration::from_secs(30);

/// How long a compaction waits in total.
const WAIT_MAX: Duration = Duration::from_secs(3600);

/// The same while the database takes more than [`FULL_PERCENT`] of its quota: it cannot grow, since writes are refused.
const WAIT_WHILE_FULL_MAX: Duration = Duration::from_secs(5);
const FULL_PERCENT: u64 = 98;

/// The wait of one compaction.
#[derive(Default)]
pub(crate) struct Wait {
    total: Duration,
    /// The time since the last progress of any reader that it waits for.
    idle: Duration,
    /// The bytes in use at which the wait ends.
    in_use_bytes_max: Option<u64>,
    is_over: bool,
}

impl Wait {
    pub(crate) fn note_progress(&mut self) {
        self.idle = Duration::ZERO;
    }

    pub(crate) fn add(&mut self, time: Duration, in_use_bytes: u64, quota_bytes: Option<u64>) {
        self.total += time;
        self.idle += time;
        let quota = quota_bytes.unwrap_or(u64::MAX);
        let in_use_max = *self.in_use_bytes_max.get_or_insert(in_use_bytes.midpoint(quota));
        self.is_over = if in_use_bytes > quota / 100 * FULL_PERCENT {
            self.total >= WAIT_WHILE_FULL_MAX
        } else {
            self.total >= WAIT_MAX || in_use_bytes > in_use_max
        };
    }

    /// Whether the compaction still waits for a pin with this patience.
    pub(crate) fn continues(&self, patience: Duration) -> bool {
        !self.is_over && self.idle < patience
    }
}
