//! Decides when the backend commits. This module reads no clock: time is an argument.
//!
//! The write-ahead log already makes a write durable, and a commit costs about ten pages and two syncs however little
//! it contains. So by default changes accumulate, within two limits: their memory, and the time that a start after a
//! crash needs to apply them again.

use std::time::{Duration, Instant};

use kvorum_config::limits::DEFAULT_BACKEND_BATCH_INTERVAL;
use kvorum_store::RequestKind;

use crate::limits::{UNCOMMITTED_APPLY_TIME_MAX, UNCOMMITTED_BYTES_MAX};

/// The longest delay of a commit with urgent changes, such as a change of members. etcd commits at this interval.
pub const PROMPT_INTERVAL: Duration = Duration::from_millis(100);

/// What a batch of applied entries has added to the next commit.
#[derive(Clone, Copy, Debug, Default)]
pub struct AppliedWork {
    pub bytes: u64,
    pub time: Duration,
    /// Operations that wait for a commit, including those of earlier entries.
    pub operations: usize,
    /// Whether the changes should be committed within `PROMPT_INTERVAL`, and not only after the batch interval.
    /// Ignored if the operator has changed `--backend-batch-interval`.
    pub is_urgent: bool,
}

/// Whether a request of this kind should be committed promptly. That is so if it may change what a start or a tool
/// reads from the database before it reads the log: members, versions, alarms, users, the compacted revision.
pub fn is_urgent(request: Option<RequestKind>) -> bool {
    use RequestKind::{Authenticate, DeleteRange, LeaseCheckpoint, LeaseGrant, LeaseRevoke, Put, Txn};
    !matches!(request, Some(Put | DeleteRange | Txn | LeaseGrant | LeaseRevoke | LeaseCheckpoint | Authenticate))
}

/// The deadline of the next backend commit. Each method that can move the deadline returns whether it has become
/// earlier, so that the caller can wake the backend thread.
#[derive(Debug, Default)]
pub struct CommitSchedule {
    interval: Duration,
    operations_max: usize,
    due: Option<Instant>,
    /// The size of the changes applied since the last commit was due.
    bytes: u64,
    /// The time that it took to apply the changes since the last commit was due, which a start after a crash would need
    /// again.
    time: Duration,
}

impl CommitSchedule {
    /// The arguments are `--backend-batch-interval` and `--backend-batch-limit`.
    ///
    /// If the operator has changed the interval, the size and the urgency of changes are ignored: only the two flags
    /// and [`Self::commit_by`] make a commit due.
    pub fn new(interval: Duration, operations_max: usize) -> Self {
        Self { interval, operations_max, due: None, bytes: 0, time: Duration::ZERO }
    }

    pub fn record_applied(&mut self, now: Instant, work: AppliedWork) -> bool {
        self.bytes += work.bytes;
        self.time += work.time;
        let is_much = self.bytes >= UNCOMMITTED_BYTES_MAX || self.time >= UNCOMMITTED_APPLY_TIME_MAX;
        if work.operations >= self.operations_max || (is_much && self.is_default()) {
            return self.commit_by(now);
        }

        let is_first = now.checked_add(self.interval).is_some_and(|latest| self.commit_by(latest));
        is_first | (work.is_urgent && self.hurry(now))
    }

    /// Makes uncommitted changes due within [`PROMPT_INTERVAL`], unless the operator has changed the batch interval.
    pub fn hurry(&mut self, now: Instant) -> bool {
        self.due.is_some() && self.is_default() && self.commit_by(now + PROMPT_INTERVAL)
    }

    pub fn commit_by(&mut self, latest: Instant) -> bool {
        let is_earlier = self.due.is_none_or(|due| latest < due);
        if is_earlier {
            self.due = Some(latest);
        }
        is_earlier
    }

    /// When the next commit is due; `None` if there is nothing to commit.
    pub fn due(&self) -> Option<Instant> {
        self.due
    }

    /// Returns whether a commit is due. If so, the schedule is reset, and the caller must commit.
    pub fn take_due(&mut self, now: Instant) -> bool {
        let is_due = self.due.is_some_and(|due| due <= now);
        if is_due {
            *self = Self::new(self.interval, self.operations_max);
        }
        is_due
    }

    fn is_default(&self) -> bool {
        self.interval == DEFAULT_BACKEND_BATCH_INTERVAL
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_limit_that_is_reached_decides() {
        let now = Instant::now();
        let hour = Duration::from_secs(3_600);
        let small = AppliedWork { bytes: 1, time: Duration::from_nanos(1), operations: 1, is_urgent: false };
        // The second piece of work, and the delay by default and with an interval of one hour.
        for (work, by_default, configured) in [
            (small, DEFAULT_BACKEND_BATCH_INTERVAL, hour),
            (AppliedWork { is_urgent: true, ..small }, PROMPT_INTERVAL, hour),
            (AppliedWork { bytes: UNCOMMITTED_BYTES_MAX - 1, ..small }, Duration::ZERO, hour),
            (AppliedWork { time: UNCOMMITTED_APPLY_TIME_MAX - small.time, ..small }, Duration::ZERO, hour),
            (AppliedWork { operations: 10, ..small }, Duration::ZERO, Duration::ZERO),
        ] {
            for (interval, delay) in [(DEFAULT_BACKEND_BATCH_INTERVAL, by_default), (hour, configured)] {
                let mut schedule = CommitSchedule::new(interval, 10);
                assert!(!schedule.hurry(now) && schedule.record_applied(now, small));
                assert_eq!(schedule.record_applied(now, work), delay < interval, "{work:?}");
                assert!(!schedule.record_applied(now + hour, small), "later changes postpone nothing");
                assert_eq!(schedule.take_due(now), delay.is_zero());
                assert_eq!(schedule.take_due(now + delay), !delay.is_zero());
                assert_eq!(schedule.due(), None);
                schedule.record_applied(now, small);
                assert_eq!(schedule.due(), Some(now + interval), "the limits count from the last commit");
            }
        }
    }
}
