//! How far the backend has caught up with applied entries: commits, snapshots, compactions, and the tasks that wait for
//! them.

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use kvorum_api::{EtcdError, LogIndex};
use kvorum_disk::lmdb::Sizes;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::Signal;
use super::commit_schedule::{AppliedWork, CommitSchedule};

/// How often a waiting task checks its condition without being notified. This bounds the delay of a missed
/// notification.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The estimated memory of one uncommitted operation, without its key and value.
const OPERATION_BYTES: usize = 64;

#[derive(Default)]
pub struct BackendProgress {
    schedule: Mutex<CommitSchedule>,
    file_bytes: AtomicU64,
    total_bytes: AtomicU64,
    in_use_bytes: AtomicU64,
    /// The estimated memory of the changes that were applied since the last commit began.
    backlog_bytes: AtomicUsize,
    backlog_bytes_max: usize,
    /// Whether the next log entry waits for a backend commit, because the backlog is full of copies of stored data.
    is_awaited_by_entry: AtomicBool,
    is_committing: AtomicBool,
    commit_began: Mutex<Option<Instant>>,
    commits: AtomicU64,
    /// Notifies tasks that wait for a commit.
    committed: Notify,
    /// Wakes the backend thread.
    work: Signal,
    /// The applied index at raft's last tick. If the applied index is still the same, writes have paused.
    index_at_tick: AtomicU64,
    /// The last applied index that the backend thread has written to the log as the commit index.
    recorded_index: AtomicU64,
    /// Bytes written to the log since the last snapshot.
    log_bytes: AtomicU64,
    /// A snapshot follows the first commit that reaches this applied index.
    snapshot_index: AtomicU64,
    /// A snapshot follows a commit once this many bytes were written to the log since the last snapshot.
    snapshot_log_bytes: AtomicU64,
    /// The next commit must be followed by a snapshot.
    snapshot_forced: AtomicBool,
    /// Whether this member has installed a database snapshot from the leader since its start.
    has_received_database: AtomicBool,
    compactions_scheduled: AtomicU64,
    compactions_finished: AtomicU64,
    measured_compaction: AtomicI64,
    /// Wakes the compaction thread.
    compaction_requested: Signal,
    /// Notifies tasks that wait for a compaction.
    compaction_progress: Notify,
}

impl BackendProgress {
    pub fn new(schedule: CommitSchedule, backlog_bytes_max: usize) -> Self {
        Self { schedule: Mutex::new(schedule), backlog_bytes_max, ..Self::default() }
    }

    pub fn file_bytes(&self) -> u64 {
        self.file_bytes.load(Ordering::Relaxed)
    }

    /// The database size that is reported as etcd's `dbSize`, which includes free pages. See [`Sizes::total_bytes`].
    pub fn total_bytes(&self) -> u64 {
        self.total_bytes.load(Ordering::Relaxed)
    }

    pub fn in_use_bytes(&self) -> u64 {
        self.in_use_bytes.load(Ordering::Relaxed)
    }

    /// The revision of the last compaction whose gain the recorded sizes include. A compaction is published before it
    /// is scheduled, so [`Self::is_compacting`] does not tell whether they do.
    pub fn measured_compaction(&self) -> i64 {
        self.measured_compaction.load(Ordering::Acquire)
    }

    pub fn record_measured_compaction(&self, revision: i64) {
        self.measured_compaction.store(revision, Ordering::Release);
    }

    pub fn record_size(&self, sizes: Sizes) {
        self.file_bytes.store(sizes.file_bytes, Ordering::Relaxed);
        self.total_bytes.store(sizes.total_bytes, Ordering::Relaxed);
        self.in_use_bytes.store(sizes.in_use_bytes, Ordering::Relaxed);
    }

    pub fn record_received_database(&self) {
        self.has_received_database.store(true, Ordering::Relaxed);
    }

    pub fn has_received_database(&self) -> bool {
        self.has_received_database.load(Ordering::Relaxed)
    }

    /// Updates the size of the backlog: the applied changes that no commit includes yet.
    ///
    /// Writes stall when the backlog exceeds its limit. So a commit is requested at half of the limit, whatever
    /// `--backend-batch-interval` and `--backend-batch-limit` say.
    pub fn record_backlog(&self, operations: usize, bytes: usize) {
        let backlog = bytes + operations * OPERATION_BYTES;
        self.backlog_bytes.store(backlog, Ordering::Relaxed);
        if backlog > self.backlog_bytes_max / 2 {
            self.request_commit();
        }
    }

    pub fn is_compacting(&self) -> bool {
        self.compactions_finished() < self.compactions_scheduled()
    }

    pub fn backlog_bytes(&self) -> usize {
        self.backlog_bytes.load(Ordering::Relaxed)
    }

    /// Must be called under the machine's lock, like [`Self::begin_commit`], which resets the flag.
    pub fn set_awaited_by_entry(&self, is_awaited: bool) {
        self.is_awaited_by_entry.store(is_awaited, Ordering::Release);
    }

    pub fn is_awaited_by_entry(&self) -> bool {
        self.is_awaited_by_entry.load(Ordering::Acquire)
    }

    /// Sleeps until a commit is due, the backend thread is woken, or `longest` has passed. Returns whether a commit is
    /// due.
    pub fn wait_for_work(&self, longest: Duration) -> bool {
        let due = self.schedule.lock().due();
        self.work.wait(due.map_or(longest, |due| due.saturating_duration_since(Instant::now()).min(longest)));
        self.schedule.lock().take_due(Instant::now())
    }

    /// Schedules the commit of changes that were applied.
    pub fn record_applied(&self, now: Instant, work: AppliedWork) {
        self.reschedule(|schedule| schedule.record_applied(now, work));
    }

    /// Makes uncommitted changes due for a commit within 100 ms, unless the operator has changed
    /// `--backend-batch-interval`.
    pub fn hurry_commit(&self) {
        self.reschedule(|schedule| schedule.hurry(Instant::now()));
    }

    pub fn request_commit(&self) {
        self.reschedule(|schedule| schedule.commit_by(Instant::now()));
    }

    fn reschedule(&self, change: impl FnOnce(&mut CommitSchedule) -> bool) {
        let is_earlier = change(&mut self.schedule.lock());
        if is_earlier {
            self.work.set();
        }
    }

    /// Called at each raft tick. If writes have paused, wakes the backend thread to write the commit index to the log:
    /// raft writes that index only together with further entries.
    pub fn record_tick(&self, applied_index: LogIndex) {
        if self.is_unrecorded(applied_index) {
            self.work.set();
        }
        self.index_at_tick.store(applied_index.0, Ordering::Relaxed);
    }

    /// Whether no entry was applied since the last tick, and the log may not record yet that `applied_index` is
    /// committed.
    pub fn is_unrecorded(&self, applied_index: LogIndex) -> bool {
        self.index_at_tick.load(Ordering::Relaxed) == applied_index.0
            && self.recorded_index.load(Ordering::Relaxed) < applied_index.0
    }

    pub fn set_recorded_index(&self, index: LogIndex) {
        self.recorded_index.store(index.0, Ordering::Relaxed);
    }

    /// Marks the start of a commit, which includes everything applied so far. Returns whether the backlog was over its
    /// limit, so that writes may be stalled.
    pub fn begin_commit(&self) -> bool {
        self.is_committing.store(true, Ordering::Relaxed);
        *self.commit_began.lock() = Some(Instant::now());
        self.set_awaited_by_entry(false);
        self.backlog_bytes.swap(0, Ordering::Relaxed) > self.backlog_bytes_max
    }

    /// How long the current commit has been running; `None` if no commit is running.
    pub fn commit_time(&self) -> Option<Duration> {
        self.commit_began.lock().map(|began| began.elapsed())
    }

    /// The sequence number of the current commit; `None` if no commit is running.
    pub fn running_commit(&self) -> Option<u64> {
        self.is_committing.load(Ordering::Relaxed).then(|| self.commits.load(Ordering::Acquire))
    }

    pub fn record_commit(&self) {
        self.is_committing.store(false, Ordering::Relaxed);
        *self.commit_began.lock() = None;
        self.commits.fetch_add(1, Ordering::AcqRel);
        self.committed.notify_waiters();
    }

    /// The count of finished commits at which everything applied until now is durable. That is two more than at
    /// present, because a commit that is already running may lack the latest changes.
    fn awaited_commit(&self) -> u64 {
        self.commits.load(Ordering::Acquire) + 2
    }

    fn is_committed(&self, commit: u64) -> bool {
        self.commits.load(Ordering::Acquire) >= commit
    }

    /// Waits until the backend has committed everything applied so far. Fails if the member stops first.
    pub async fn wait_for_commit(&self, is_stopping: impl Fn() -> bool) -> Result<(), EtcdError> {
        let wanted = self.awaited_commit();
        while !self.is_committed(wanted) {
            if is_stopping() {
                return Err(EtcdError::Stopped);
            }
            let mut committed = std::pin::pin!(self.committed.notified());
            committed.as_mut().enable();
            self.request_commit();
            drop(tokio::time::timeout(CHECK_INTERVAL, committed).await);
        }
        Ok(())
    }

    /// Blocks the thread until the backend has committed everything applied so far. Returns false if the member stops
    /// first.
    #[must_use]
    pub fn wait_for_commit_blocking(&self, is_stopping: impl Fn() -> bool) -> bool {
        let wanted = self.awaited_commit();
        while !self.is_committed(wanted) {
            if is_stopping() {
                return false;
            }
            self.request_commit();
            std::thread::sleep(Duration::from_millis(1));
        }
        true
    }

    pub fn add_log_bytes(&self, bytes: u64) {
        self.log_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Makes the next snapshot due at `index`, or after `log_bytes` bytes of entries since [`Self::reset_log_bytes`].
    pub fn plan_snapshot(&self, index: LogIndex, log_bytes: u64) {
        self.snapshot_index.store(index.0, Ordering::Relaxed);
        self.snapshot_log_bytes.store(log_bytes, Ordering::Relaxed);
    }

    pub fn is_snapshot_due(&self, index: LogIndex) -> bool {
        index >= LogIndex(self.snapshot_index.load(Ordering::Relaxed))
            || self.log_bytes.load(Ordering::Relaxed) >= self.snapshot_log_bytes.load(Ordering::Relaxed)
    }

    /// Restarts the count of log bytes. Called at each snapshot, because the log before a snapshot may be purged.
    pub fn reset_log_bytes(&self) {
        self.log_bytes.store(0, Ordering::Relaxed);
    }

    /// Requests an immediate commit with a snapshot.
    pub fn force_snapshot(&self) {
        self.snapshot_forced.store(true, Ordering::Release);
        self.request_commit();
    }

    /// Returns whether a snapshot was requested, and clears the request.
    pub fn take_snapshot_forced(&self) -> bool {
        self.snapshot_forced.swap(false, Ordering::AcqRel)
    }

    /// Schedules a compaction that was applied, or that the last stop interrupted.
    pub fn schedule_compaction(&self) {
        self.compactions_scheduled.fetch_add(1, Ordering::AcqRel);
        self.compaction_requested.set();
    }

    /// Sleeps until a compaction is scheduled, for at most `interval`.
    pub fn wait_for_compaction_work(&self, interval: Duration) {
        self.compaction_requested.wait(interval);
    }

    pub fn compactions_scheduled(&self) -> u64 {
        self.compactions_scheduled.load(Ordering::Acquire)
    }

    pub fn compactions_finished(&self) -> u64 {
        self.compactions_finished.load(Ordering::Acquire)
    }

    /// Marks the first `count` compactions as finished.
    pub fn finish_compactions(&self, count: u64) {
        self.compactions_finished.store(count, Ordering::Release);
        self.compaction_progress.notify_waiters();
    }

    /// Waits until all compactions scheduled so far are finished and their deletions durable. Fails if the member stops
    /// first.
    pub async fn wait_for_compaction(&self, is_stopping: impl Fn() -> bool) -> Result<(), EtcdError> {
        let scheduled = self.compactions_scheduled();
        while self.compactions_finished() < scheduled {
            if is_stopping() {
                return Err(EtcdError::Stopped);
            }
            let progress = self.compaction_progress.notified();
            drop(tokio::time::timeout(CHECK_INTERVAL, progress).await);
        }
        Ok(())
    }

    /// Wakes the backend thread and the compaction thread, so that they notice a stop.
    pub fn wake(&self) {
        self.request_commit();
        self.compaction_requested.set();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_commit_is_due_before_writes_wait_whatever_the_interval() {
        let progress = BackendProgress::new(CommitSchedule::new(Duration::from_secs(3_600), usize::MAX), 64 << 20);
        for (bytes, is_due) in [(32 << 20, false), ((32 << 20) + 1, true)] {
            progress.record_backlog(1_000, bytes - 64_000);
            assert_eq!(progress.wait_for_work(Duration::ZERO), is_due);
        }
    }
}
