//! What a member makes durable, and in which order.
//!
//! Each step is a value whose method performs the step and returns the next one, so no step can be skipped, repeated or
//! taken too early. The server runs the steps on its threads. The simulator runs the same steps as events, with delays
//! and crashes in between.
//!
//! - Raft's output is a [`Write`]. Entries and hard state go through [`Append`], [`Appended`] and [`Synced`], which is
//!   passed to [`Raft::handle_synced`]. A database from the leader first goes through [`Install`], [`SaveFile`] and
//!   [`Record`].
//! - Applied entries reach the backend through [`Commit`] and [`Committed`]. From time to time [`SaveFile`], [`Record`]
//!   and [`Purge`] follow, which take a snapshot and shorten the log.
//! - When writes pause, [`record_applied`] updates the commit index in the log.
//! - At startup, before raft runs, [`record_received`] completes an installation that a crash interrupted.
//!
//! [`Raft::handle_synced`]: crate::Raft::handle_synced

use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use kvorum_api::raftpb::ConfState;
use kvorum_api::{LogIndex, Term};
use kvorum_disk::snap::{SnapDirectory, SnapError, SnapshotFile};
use kvorum_disk::wal::{self, Wal, WalSnapshot};
use kvorum_disk::{DiskError, FileSystem};
use kvorum_node::{HardState, Persist, RecoveredLog, RecoveryError, SnapshotPosition};
use kvorum_store::{Backend, BackendError, CommitBatch, Position, Reader, Restored};

use crate::limits::LAGGING_LOG_BYTES_MIN;

/// A write that raft waits for.
#[derive(Debug)]
#[must_use = "raft waits until it is durable"]
pub enum Write {
    /// A database from the leader must replace the store and the log before any entries are appended.
    Install(Install),
    Append(Append),
}

impl Write {
    pub(crate) fn new(persist: Persist) -> Self {
        if persist.snapshot.is_some() { Self::Install(Install(persist)) } else { Self::Append(Append(persist)) }
    }

    /// Merges `next` into this write if its entries directly follow in the same term, so that one system call writes
    /// both. Returns `next` if it cannot be merged.
    pub(crate) fn absorb(&mut self, mut next: Persist) -> Option<Persist> {
        assert!(self.persist().number < next.number, "writes are queued in the order in which raft made them");
        let Self::Append(Append(own)) = self else { return Some(next) };
        let ends = own.entries.last().zip(next.entries.first());
        let continues = ends.is_some_and(|(last, first)| (last.index + 1, last.term) == (first.index, first.term));
        if !continues || next.snapshot.is_some() {
            return Some(next);
        }

        own.number = next.number;
        own.entries.append(&mut next.entries);
        own.hard_state = next.hard_state.or(own.hard_state);
        None
    }

    /// The content of the write, for observers.
    pub fn persist(&self) -> &Persist {
        match self {
            Self::Install(Install(persist)) | Self::Append(Append(persist)) => persist,
        }
    }
}

/// The step that installs a database which raft has accepted from the leader.
///
/// The caller replaces the store, and marks the database as received but not yet recorded in the log. Then
/// [`Machine::record_installed`](crate::Machine::record_installed) returns the next step.
#[derive(Debug)]
#[must_use = "raft waits until it is durable"]
pub struct Install(Persist);

impl Install {
    pub fn position(&self) -> &SnapshotPosition {
        self.0.snapshot.as_ref().expect("an installation has a position")
    }

    pub(crate) fn installed(self) -> SaveFile<Append> {
        SaveFile { position: self.position().clone(), next: Append(self.0) }
    }
}

/// Entries and hard state to append to the log.
#[derive(Debug)]
#[must_use = "raft waits until it is durable"]
pub struct Append(Persist);

impl Append {
    /// The write of the final hard state at a clean shutdown. Raft does not wait for this write.
    pub(crate) fn last(hard_state: HardState) -> Self {
        Self(Persist { number: 0, snapshot: None, entries: Vec::new(), hard_state: Some(hard_state) })
    }

    pub fn append(self, log: &mut Wal) -> Result<Appended, DiskError> {
        let Self(Persist { number, snapshot, entries, hard_state }) = self;
        // While this write was queued, the log may have recorded a snapshot. A snapshot is valid only if the commit
        // index covers it, so the commit index in the log must not go back.
        let recorded = log.hard_state().commit.min(log.last_index());
        let hard_state = hard_state.map(|state| HardState { commit: state.commit.max(recorded), ..state });

        // The log does not ask for a sync if only the commit index changes. But raft writes a commit index without
        // entries only if it must be durable.
        let appended = log.append(&entries, hard_state.as_ref())?;
        let must_sync = appended.must_sync || entries.is_empty();
        Ok(Appended { number, must_sync, sync_time: appended.sync_time, has_installed: snapshot.is_some() })
    }
}

/// A write that is appended to the log but not synced, so a crash may still lose it.
#[derive(Debug)]
#[must_use = "raft waits until it is durable"]
pub struct Appended {
    number: u64,
    must_sync: bool,
    /// How long a sync took that the end of a segment has caused.
    sync_time: Option<Duration>,
    has_installed: bool,
}

impl Appended {
    /// Merges this append with the earlier unsynced appends in `before`, so that a single sync covers all of them.
    pub fn after(self, before: Option<Self>) -> Self {
        let Some(before) = before else { return self };
        assert!(before.number < self.number, "writes reach the log in the order in which raft made them");
        Self {
            number: self.number,
            must_sync: before.must_sync || self.must_sync,
            sync_time: before.sync_time.max(self.sync_time),
            has_installed: before.has_installed || self.has_installed,
        }
    }

    pub fn sync(self, log: &mut Wal) -> Result<Synced, DiskError> {
        let took = if self.must_sync { Some(log.sync()?) } else { None };
        Ok(Synced { number: self.number, took: took.max(self.sync_time), has_installed: self.has_installed })
    }
}

/// A write that is appended to the log and synced, so no crash can lose it.
#[derive(Debug)]
#[must_use = "raft waits for it"]
pub struct Synced {
    pub(crate) number: u64,
    took: Option<Duration>,
    has_installed: bool,
}

impl Synced {
    /// How long the sync took, if one was needed.
    pub fn took(&self) -> Option<Duration> {
        self.took
    }

    /// Whether this write recorded a database from the leader in the log. If so, the caller can remove the mark which
    /// says that the database was received but is not recorded in the log yet.
    pub fn has_installed(&self) -> bool {
        self.has_installed
    }
}

/// The step that commits to the backend what was applied since the last commit. It also holds the store's position
/// after these changes.
#[derive(Debug)]
#[must_use = "the backend lacks it"]
pub struct Commit {
    batch: Option<CommitBatch>,
    position: SnapshotPosition,
}

impl Commit {
    pub(crate) fn new(batch: Option<CommitBatch>, position: Position, conf_state: ConfState) -> Self {
        Self { batch, position: SnapshotPosition { index: position.index, term: position.term, conf_state } }
    }

    /// Whether nothing was applied since the last commit.
    pub fn is_empty(&self) -> bool {
        self.batch.is_none()
    }

    /// Commits the changes to the backend durably, and tells `reader` that it can find them there.
    pub fn commit(self, backend: &dyn Backend, reader: &Reader) -> Result<Committed, BackendError> {
        if let Some(batch) = &self.batch {
            backend.commit(batch)?;
            reader.committed(batch.sequence);
        }
        Ok(Committed { position: self.position })
    }
}

/// Proof that the backend durably holds all entries up to a position. Once a snapshot records that position, a restart
/// does not need the earlier log entries.
#[derive(Debug)]
pub struct Committed {
    position: SnapshotPosition,
}

impl Committed {
    pub fn index(&self) -> LogIndex {
        self.position.index
    }

    pub fn snapshot(self) -> SaveFile<Purge> {
        SaveFile { next: Purge { index: self.position.index }, position: self.position }
    }
}

/// The step that writes a snapshot file for the position up to which the store is durable. The file must exist before
/// the log records the snapshot.
#[derive(Debug)]
#[must_use = "the log does not know of the store's position"]
pub struct SaveFile<Next> {
    position: SnapshotPosition,
    next: Next,
}

impl<Next> SaveFile<Next> {
    /// Writes the snapshot file. `members` is the member list that older versions of etcd read from the file.
    pub fn save(self, directory: &SnapDirectory, members: Bytes) -> Result<Record<Next>, SnapError> {
        let SnapshotPosition { index, term, conf_state } = self.position.clone();
        directory.save(&SnapshotFile { index, term, conf_state, data: members })?;
        Ok(Record { position: self.position, next: self.next })
    }
}

/// The step that records a snapshot in the log, after the snapshot file has become durable.
#[derive(Debug)]
#[must_use = "the log does not know of the store's position"]
pub struct Record<Next> {
    position: SnapshotPosition,
    next: Next,
}

impl<Next> Record<Next> {
    /// Records the snapshot in the log. The next start begins after it, and the log before it can be removed.
    pub fn record(self, log: &mut Wal) -> Result<Next, DiskError> {
        let SnapshotPosition { index, term, conf_state } = self.position;
        log.save_snapshot(&WalSnapshot { index, term, conf_state: Some(conf_state) })?;
        log.release_to(index);
        Ok(self.next)
    }
}

/// The step that removes the log segments and snapshot files that no restart needs. Skipping this step only costs disk
/// space.
#[derive(Debug)]
pub struct Purge {
    index: LogIndex,
}

/// How many files a purge keeps; zero keeps all.
#[derive(Clone, Copy, Debug)]
pub struct FileRetention {
    pub segments: usize,
    pub snapshots: usize,
}

/// The figures that decide how much of the log a purge keeps for followers that are catching up.
#[derive(Clone, Copy, Debug)]
pub struct Lagging {
    /// The first entry that a lagging follower needs, from
    /// [`Consensus::first_entry_needed`](kvorum_node::Consensus::first_entry_needed).
    pub first_entry: LogIndex,
    pub database_bytes: u64,
    /// The free space on the disk that holds the log.
    pub free_bytes: u64,
}

impl Lagging {
    /// Whether `log_bytes` of log may be kept for lagging followers: at most twice the database's size or
    /// `LAGGING_LOG_BYTES_MIN`, whichever is larger, and at most a quarter of the space that would be free without
    /// these bytes.
    fn allows(self, log_bytes: u64) -> bool {
        log_bytes <= self.database_bytes.saturating_mul(2).max(LAGGING_LOG_BYTES_MIN)
            && log_bytes <= self.free_bytes.saturating_add(log_bytes) / 4
    }
}

/// The result of a purge.
#[derive(Debug)]
pub struct Purged {
    pub removed: Vec<PathBuf>,
    /// The errors of this purge. The purge after the next snapshot tries again.
    pub failures: Vec<DiskError>,
    /// The first entry that the log still holds, so raft can forget earlier entries. `None` if it could not be read.
    pub first_index: Option<LogIndex>,
}

impl Purge {
    /// The index of the snapshot.
    pub fn index(&self) -> LogIndex {
        self.index
    }

    /// Removes old log segments and snapshot files beyond the numbers in `kept`. The segments that lagging followers
    /// need stay, unless they take too much space.
    pub fn purge(
        self,
        file_system: &dyn FileSystem,
        log_directory: &Path,
        snapshots: &SnapDirectory,
        kept: FileRetention,
        lagging: Option<Lagging>,
    ) -> Purged {
        let mut purged = Purged { removed: Vec::new(), failures: Vec::new(), first_index: None };
        let first_needed = lagging.map_or(Ok(LogIndex::MAX), |lagging| {
            let bytes = wal::bytes_from(file_system, log_directory, lagging.first_entry)?;
            Ok(if lagging.allows(bytes) { lagging.first_entry } else { LogIndex::MAX })
        });

        let segments =
            first_needed.and_then(|first| wal::purge_before(file_system, log_directory, kept.segments, first));
        for result in [segments, snapshots.purge(kept.snapshots)] {
            match result {
                Ok(mut removed) => purged.removed.append(&mut removed),
                Err(error) => purged.failures.push(error),
            }
        }

        purged.first_index = wal::first_index(file_system, log_directory).ok();
        purged
    }
}

/// Raises the commit index in the log to the last applied entry, for tools that read the log of a killed member.
///
/// Raft normally writes the commit index only together with new entries, so the stored value lags behind. This write is
/// not synced, because the member itself does not need it.
pub fn record_applied(log: &mut Wal, applied_index: LogIndex) -> Result<(), DiskError> {
    let state = log.hard_state();
    if state.term > Term::default() && (state.commit + 1..=log.last_index()).contains(&applied_index) {
        log.append(&[], Some(&HardState { commit: applied_index, ..state }))?;
    }
    Ok(())
}

#[derive(Debug, thiserror::Error)]
pub enum RecordReceivedError {
    #[error(transparent)]
    Recovery(#[from] RecoveryError),
    #[error("write-ahead log: {0}")]
    Log(DiskError),
}

/// Completes an interrupted [`Install`] at startup. Called if the database still has the mark which says that it was
/// received from the leader and may not be recorded in the log.
///
/// The previous process may have stopped before its log recorded the database. If so, this makes the log begin after
/// the database's position, and returns that position. In either case, the caller can then remove the mark.
pub fn record_received(
    wal: &mut Wal,
    log: &mut RecoveredLog,
    restored: &Restored,
) -> Result<Option<SnapshotPosition>, RecordReceivedError> {
    let Some((position, hard_state)) = log.reset_to_backend(restored)? else { return Ok(None) };
    let record =
        WalSnapshot { index: position.index, term: position.term, conf_state: Some(position.conf_state.clone()) };
    let written = wal.save_snapshot(&record).and_then(|_| wal.append(&[], Some(&hard_state))).and_then(|_| wal.sync());
    written.map_err(RecordReceivedError::Log)?;
    Ok(Some(position))
}

#[cfg(test)]
mod tests {
    use kvorum_api::LogIndex;

    use super::Lagging;

    #[test]
    fn the_kept_log_is_at_most_twice_the_database_or_one_gib() {
        for (database_bytes, longest) in [(0, 1 << 30), (3 << 30, 6 << 30)] {
            let lagging = Lagging { first_entry: LogIndex(1), database_bytes, free_bytes: u64::MAX };
            assert_eq!([longest, longest + 1].map(|bytes| lagging.allows(bytes)), [true, false]);
        }
    }
}
