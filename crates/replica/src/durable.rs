//! What a member makes durable, and in which order. Each step is a value that returns the next one, so no step can be
//! skipped, repeated or taken too early. The server takes the steps on its threads; the simulator takes the same ones
//! as events, with delays and crashes in between.
//!
//! - Raft's writes, [`Write`]: a database from the leader goes through [`Install`], [`SaveFile`] and [`Record`];
//!   entries and hard state go through [`Append`], [`Appended`] and [`Synced`], which is passed to
//!   [`Raft::handle_synced`].
//! - Applied entries, [`Commit`]: this becomes [`Committed`]. From time to time [`SaveFile`], [`Record`] and [`Purge`]
//!   follow, which shorten the log.
//! - When writes pause: [`record_applied`].
//! - At startup, before raft: [`record_received`].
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
    /// First, a database from the leader must replace the store and the log.
    Install(Install),
    Append(Append),
}

impl Write {
    pub(crate) fn new(persist: Persist) -> Self {
        if persist.snapshot.is_some() { Self::Install(Install(persist)) } else { Self::Append(Append(persist)) }
    }

    /// Takes over the following write if it continues this one, so that one system call serves both. Otherwise returns it.
    pub(crate) fn absorb(&mut self, mut next: Persist) -> Option<Persist> {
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

/// Raft accepted a received database. It must be installed in the store, with a mark that the log does not know of it
/// yet. Then [`Machine::note_installed`](crate::Machine::note_installed) returns the next step.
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
    /// The last hard state, at a clean shutdown. Raft does not wait for it.
    pub(crate) fn last(hard_state: HardState) -> Self {
        Self(Persist { number: 0, snapshot: None, entries: Vec::new(), hard_state: Some(hard_state) })
    }

    pub fn append(self, log: &mut Wal) -> Result<Appended, DiskError> {
        let Self(Persist { number, snapshot, entries, hard_state }) = self;
        // While this write waited, the log may have recorded a snapshot, which counts only if the commit index covers it.
        let recorded = log.hard_state().commit.min(log.last_index());
        let hard_state = hard_state.map(|state| HardState { commit: state.commit.max(recorded), ..state });
        // The log would not sync for a commit index alone, but raft writes one only if it must be durable.
        let must_sync = log.append(&entries, hard_state.as_ref())?.must_sync || entries.is_empty();
        Ok(Appended { number, must_sync, has_installed: snapshot.is_some() })
    }
}

/// Appended to the log, but a crash may still lose it.
#[derive(Debug)]
#[must_use = "raft waits until it is durable"]
pub struct Appended {
    number: u64,
    must_sync: bool,
    has_installed: bool,
}

impl Appended {
    /// Merges this with earlier appends, so that a single sync serves all.
    pub fn after(self, before: Option<Self>) -> Self {
        let Some(before) = before else { return self };
        Self {
            number: self.number,
            must_sync: before.must_sync || self.must_sync,
            has_installed: before.has_installed || self.has_installed,
        }
    }

    pub fn sync(self, log: &mut Wal) -> Result<Synced, DiskError> {
        let took = if self.must_sync { Some(log.sync()?) } else { None };
        Ok(Synced { number: self.number, took, has_installed: self.has_installed })
    }
}

/// Appended and synced: no crash can lose it.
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

    /// Whether the log now knows of an installed database, so that its mark can be removed.
    pub fn has_installed(&self) -> bool {
        self.has_installed
    }
}

/// What was applied since the last commit, and the store's position after it.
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

    /// Makes it durable. From then on readers find it in the backend.
    pub fn commit(self, backend: &dyn Backend, reader: &Reader) -> Result<Committed, BackendError> {
        if let Some(batch) = &self.batch {
            backend.commit(batch)?;
            reader.committed(batch.sequence);
        }
        Ok(Committed { position: self.position })
    }
}

/// The backend holds everything up to a position. Once a snapshot records this, earlier log entries are not needed.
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

/// The store holds everything up to a position. A snapshot file must record this before the log does.
#[derive(Debug)]
#[must_use = "the log does not know of the store's position"]
pub struct SaveFile<Next> {
    position: SnapshotPosition,
    next: Next,
}

impl<Next> SaveFile<Next> {
    /// `members` is the member list that older versions of etcd read from the file.
    pub fn save(self, directory: &SnapDirectory, members: Bytes) -> Result<Record<Next>, SnapError> {
        let SnapshotPosition { index, term, conf_state } = self.position.clone();
        directory.save(&SnapshotFile { index, term, conf_state, data: members })?;
        Ok(Record { position: self.position, next: self.next })
    }
}

/// The snapshot file is durable. Now the log must record the snapshot.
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

/// Files that no start needs can be removed. Skipping this step only costs disk space.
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

/// What decides how much of the log is kept for members that catch up.
#[derive(Clone, Copy, Debug)]
pub struct Lagging {
    /// From [`Consensus::first_entry_needed`](kvorum_node::Consensus::first_entry_needed).
    pub first_entry: LogIndex,
    pub database_bytes: u64,
    /// On the log's disk.
    pub free_bytes: u64,
}

impl Lagging {
    fn allows(self, log_bytes: u64) -> bool {
        log_bytes <= self.database_bytes.saturating_mul(2).max(LAGGING_LOG_BYTES_MIN)
            && log_bytes <= self.free_bytes.saturating_add(log_bytes) / 4
    }
}

/// The result of a purge.
#[derive(Debug)]
pub struct Purged {
    pub removed: Vec<PathBuf>,
    /// Errors. The purge after the next snapshot tries again.
    pub failures: Vec<DiskError>,
    /// The first entry that the log holds. Raft can forget earlier ones.
    pub first_index: Option<LogIndex>,
}

impl Purge {
    /// The index of the snapshot.
    pub fn index(&self) -> LogIndex {
        self.index
    }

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

/// Raises the log's commit index to the last applied entry, for tools that read the log of a member that was killed.
/// Raft writes the index only with further entries. This is not synced: the member itself does not need it.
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

/// Recovery of a store that has the mark of [`Install`]: the last process may have stopped before its log knew of the
/// database. If so, this makes the log begin after the store's position, and returns that position. The mark can be
/// removed in either case.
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
