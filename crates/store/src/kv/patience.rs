//! How long a compaction waits for readers that need what it would remove: as long as one of them makes progress.
//!
//! A reader that trickles could keep the database from shrinking until writes are refused, so the whole wait has a
//! limit too. Time is an argument.

use std::time::Duration;

/// How long a compaction waits for a read that makes no progress. A slow client takes its reply in bursts, whose size
/// is that of the buffers on its way.
pub const READ_PATIENCE: Duration = Duration::from_secs(30);

/// How long a compaction waits in total.
const WAIT_MAX: Duration = Duration::from_secs(3600);

/// The same while the database takes more than [`SHORT_OF_SPACE_PERCENT`] of its quota.
const WAIT_SHORT_OF_SPACE_MAX: Duration = Duration::from_secs(5);
const SHORT_OF_SPACE_PERCENT: u64 = 75;

/// The wait of one compaction.
#[derive(Default)]
pub(crate) struct Wait {
    total: Duration,
    /// The time since the last progress of any reader that it waits for.
    idle: Duration,
    is_over: bool,
}

impl Wait {
    pub(crate) fn note_progress(&mut self) {
        self.idle = Duration::ZERO;
    }

    pub(crate) fn add(&mut self, time: Duration, in_use_bytes: u64, quota_bytes: Option<u64>) {
        self.total += time;
        self.idle += time;
        let is_short_of_space = quota_bytes.is_some_and(|quota| in_use_bytes > quota / 100 * SHORT_OF_SPACE_PERCENT);
        self.is_over = self.total >= if is_short_of_space { WAIT_SHORT_OF_SPACE_MAX } else { WAIT_MAX };
    }

    /// Whether the compaction still waits for a pin with this patience.
    pub(crate) fn continues(&self, patience: Duration) -> bool {
        !self.is_over && self.idle < patience
    }
}
