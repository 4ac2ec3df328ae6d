//! Decides how long a compaction waits for readers that have pinned revisions which it would remove.
//!
//! The compaction waits as long as one of these readers makes progress. But a very slow reader could keep the database
//! from shrinking until the quota is reached and writes are refused. So the wait also ends after a fixed time, or once
//! the database has used half of the quota that was free when the wait began. The caller supplies the time.
//!
//! A watcher that does not read is given up sooner than a reply, because paused watchers are common, and their clients
//! can read the keys again.

use std::time::Duration;

/// How long a compaction waits, by default, for a read that has pinned an older revision and makes no progress.
///
/// The timeout is generous because a slow client seems to read in bursts, each as large as the network buffers.
pub const READ_IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a compaction waits at most, even if its readers make progress.
const WAIT_MAX: Duration = Duration::from_secs(3600);

/// How long a compaction waits at most while the database uses more than [`FULL_PERCENT`] of its quota. A wait also
/// ends when the database has grown too much, but that would not happen here: a full database refuses writes and cannot
/// grow.
const WAIT_WHILE_FULL_MAX: Duration = Duration::from_secs(5);
const FULL_PERCENT: u64 = 98;

/// How long one compaction has waited for readers, and whether it should stop waiting.
#[derive(Default)]
pub(crate) struct Wait {
    total: Duration,
    /// The time since any reader that the compaction waits for last made progress.
    idle: Duration,
    /// The database size above which the wait ends: halfway between the size when the wait began and the quota.
    in_use_bytes_max: Option<u64>,
    is_over: bool,
}

impl Wait {
    pub(crate) fn record_progress(&mut self) {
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

    pub(crate) fn end(&mut self) {
        self.is_over = true;
    }

    /// Whether the compaction should keep waiting for readers, if they may go without progress for `idle_timeout`.
    /// False also once the wait as a whole has lasted too long, or the database has grown too much.
    pub(crate) fn continues(&self, idle_timeout: Duration) -> bool {
        !self.is_over && self.idle < idle_timeout
    }
}
