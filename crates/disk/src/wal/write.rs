//! Writes the log: creates it, appends, syncs, and starts new segments.

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use super::record::{self, WalMetadata, WalSnapshot};
use super::{KEPT_BUFFER_BYTES_MAX, WalOpenError, ZERO_WINDOW_BYTES_MAX, ZERO_WINDOW_BYTES_MIN, segment_name};
use crate::file::{create_durable_directories, sync_name};
use crate::{DiskError, File, FileSystem, OpenMode};
use kvorum_api::{HardState, LogEntry, LogIndex};

/// Room for a record of the hard state, or for that of an entry without its data.
const RECORD_BYTES: usize = 64;

/// Temporary name of a new segment until its first records are durable.
const TEMPORARY_NAME: &str = "0.tmp";

/// The file system's block size. The zeros that are written ahead of the last record, to preallocate blocks, end at a
/// multiple of it.
const BLOCK_BYTES: u64 = 4096;

/// One block of zeros. Zeros are written block by block, because the kernel would cache a longer write as one unit, and
/// count the whole unit as written again for each record that later goes into it.
static ZEROS: [u8; BLOCK_BYTES as usize] = [0; BLOCK_BYTES as usize];

#[derive(Clone, Copy, Debug)]
pub struct WalOptions {
    pub segment_size_bytes: u64,
    /// Never sync. A crash of the machine then loses or tears whatever the kernel had not written to the disk yet.
    pub unsafe_no_fsync: bool,
    /// Batches of at least this size count as large: the log does not preallocate blocks for them by writing zeros. A
    /// large batch extends the file itself. Its sync then costs a commit of the file system's journal, but zeroing the
    /// space first would double the bytes written.
    pub large_batch_bytes_min: usize,
    /// After a large batch, the log preallocates blocks again (by writing zeros ahead) only once this many small
    /// batches have come in a row.
    pub small_batches_min: u32,
}

impl Default for WalOptions {
    fn default() -> Self {
        Self {
            segment_size_bytes: super::SEGMENT_SIZE_BYTES,
            unsafe_no_fsync: false,
            large_batch_bytes_min: super::LARGE_BATCH_BYTES_MIN,
            small_batches_min: super::SMALL_BATCHES_MIN,
        }
    }
}

/// The result of [`Wal::append`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Appended {
    /// Whether raft must wait for [`Wal::sync`]. False if nothing needs to be durable, or if starting a new segment has
    /// already synced the batch.
    pub must_sync: bool,
    /// The duration of the fsync, if this append has filled a WAL file and therefore synced it.
    pub sync_time: Option<Duration>,
    /// Size of the batch in the log.
    pub bytes: u64,
}

/// Counters since the log was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WalStatistics {
    pub record_bytes: u64,
    /// Bytes of zeros written ahead of the last record, to preallocate blocks.
    pub zeroed_bytes: u64,
    pub syncs: u64,
    /// How often a full segment was closed and a new segment started.
    pub cuts: u64,
}

/// A segment that this log has locked.
pub(super) struct Segment {
    pub file: Box<dyn File>,
    pub path: PathBuf,
    pub sequence: u64,
    pub first_index: LogIndex,
}

/// The log, open for appending. Owned by one thread at a time.
pub struct Wal {
    pub(super) file_system: Arc<dyn FileSystem>,
    pub(super) directory: PathBuf,
    pub(super) options: WalOptions,
    pub(super) metadata: WalMetadata,
    /// Locked segments, oldest first; the last one is being written. Empty only after [`Self::close`].
    pub(super) segments: VecDeque<Segment>,
    /// The running CRC-32C over the data of all records so far, across segments.
    pub(super) chain: u32,
    /// Offset of the next record in the last segment.
    pub(super) tail: u64,
    /// The last segment is durable up to this offset.
    pub(super) synced_tail: u64,
    /// The last segment contains zeros from `tail` up to this offset.
    pub(super) zeroed_until: u64,
    pub(super) zero_window_bytes: u64,
    /// Number of small batches since the last large batch; see `WalOptions::large_batch_bytes_min`.
    pub(super) small_batches: u32,
    pub(super) hard_state: HardState,
    pub(super) last_index: LogIndex,
    pub(super) is_synced: bool,
    pub(super) buffer: Vec<u8>,
    pub(super) statistics: WalStatistics,
    /// The first disk error. Every later append or sync returns it.
    pub(super) failure: Option<DiskError>,
}

impl Wal {
    /// Creates a log: a folder with a first segment that contains checksum, metadata and the empty snapshot. The
    /// segment gets its name only when it is complete and durable. If the folder exists, it is reused and keeps its
    /// other files.
    pub fn create(
        file_system: Arc<dyn FileSystem>,
        directory: &Path,
        metadata: WalMetadata,
        options: WalOptions,
    ) -> Result<Self, WalOpenError> {
        if Self::exists(&*file_system, directory)? {
            return Err(WalOpenError::Exists { directory: directory.to_owned() });
        }

        create_durable_directories(&*file_system, directory)?;
        let path = directory.join(TEMPORARY_NAME);
        let file = create_locked(&*file_system, &path)?;
        let mut wal = Self {
            file_system,
            directory: directory.to_owned(),
            options,
            metadata,
            segments: VecDeque::from([Segment { file, path, sequence: 0, first_index: LogIndex(0) }]),
            chain: 0,
            tail: 0,
            synced_tail: 0,
            zeroed_until: 0,
            zero_window_bytes: ZERO_WINDOW_BYTES_MIN,
            small_batches: options.small_batches_min,
            hard_state: HardState::default(),
            last_index: LogIndex(0),
            is_synced: true,
            buffer: Vec::new(),
            statistics: WalStatistics::default(),
            failure: None,
        };

        record::push_crc(&mut wal.buffer, &mut wal.chain);
        record::push_metadata(&mut wal.buffer, &mut wal.chain, &metadata);
        record::push_snapshot(&mut wal.buffer, &mut wal.chain, &WalSnapshot::default());
        wal.write_buffer()?;
        wal.sync()?;

        wal.name_segment(0, LogIndex(0))?;
        // Make the folder's own name durable. An earlier attempt may have created the folder, and been killed before it
        // synced the name.
        if !options.unsafe_no_fsync {
            sync_name(&*wal.file_system, directory)?;
        }
        Ok(wal)
    }

    /// Whether the folder contains a segment.
    pub fn exists(file_system: &dyn FileSystem, directory: &Path) -> Result<bool, DiskError> {
        if !file_system.exists(directory).map_err(DiskError::at("look for", directory))? {
            return Ok(false);
        }
        let names = file_system.list(directory).map_err(DiskError::at("list", directory))?;
        Ok(names.iter().any(|name| name.ends_with(".wal")))
    }

    /// Appends entries, then the hard state unless it is empty, with a single write. The batch is not durable until
    /// [`Self::sync`]. If the batch fills the segment, the segment is synced and a new segment begins.
    ///
    /// The first batch after a sync begins with a *sync mark*: the current hard state, twice. To etcd that changes
    /// nothing. To a start it proves that an unreadable record before the mark is no torn write, but lost data that the
    /// member may have confirmed.
    ///
    /// The entries' indexes must be consecutive, and either continue the log or go back to replace earlier entries.
    ///
    /// # Panics
    /// If the indexes leave a gap, since the next start would reject such a log.
    pub fn append(&mut self, entries: &[LogEntry], hard_state: Option<&HardState>) -> Result<Appended, DiskError> {
        self.check_not_failed()?;
        let hard_state = hard_state.filter(|state| **state != HardState::default());
        // A repeated state would look like a sync mark.
        if entries.is_empty() && hard_state.is_none_or(|state| *state == self.hard_state) {
            return Ok(Appended { must_sync: false, sync_time: None, bytes: 0 });
        }
        self.check_order(entries);

        // The allocator keeps freed memory for a while, so growing in steps would take several times the space.
        let expected_bytes: usize = entries.iter().map(|entry| entry.data.len() + RECORD_BYTES).sum();
        self.buffer.clear();
        self.buffer.reserve_exact((expected_bytes + 3 * RECORD_BYTES).next_power_of_two());

        if self.is_synced && !self.options.unsafe_no_fsync && self.hard_state != HardState::default() {
            (0..2).for_each(|_| record::push_state(&mut self.buffer, &mut self.chain, &self.hard_state));
        }
        for entry in entries {
            record::push_entry(&mut self.buffer, &mut self.chain, entry);
        }
        let mut must_sync = !entries.is_empty();
        if let Some(state) = hard_state {
            must_sync = record::must_sync(state, &self.hard_state, entries.len());
            record::push_state(&mut self.buffer, &mut self.chain, state);
            self.hard_state = *state;
        }
        if let Some(last) = entries.last() {
            self.last_index = last.index;
        }

        let bytes = self.buffer.len() as u64;
        self.poison_on_error(Self::write_buffer)?;
        let is_full = self.tail >= self.options.segment_size_bytes;
        let sync_time = is_full.then(|| self.poison_on_error(Self::cut)).transpose()?;
        Ok(Appended { must_sync: must_sync && !is_full, sync_time, bytes })
    }

    /// Makes all appended records durable with one fdatasync, and returns how long that took; zero if there was nothing
    /// to sync, or with `unsafe_no_fsync`.
    pub fn sync(&mut self) -> Result<Duration, DiskError> {
        self.check_not_failed()?;
        self.poison_on_error(Self::sync_tail)
    }

    /// Records a snapshot durably. Its `.snap` file must already be durable.
    ///
    /// The next start accepts the snapshot record only if the log's commit index covers it, but the commit index is
    /// written lazily. So a commit index that lags behind is raised and written with the record. Otherwise the next
    /// start would fall back to the previous snapshot, whose segments a purge may have removed.
    ///
    /// # Panics
    /// If `conf_state` is missing, except for the empty snapshot.
    pub fn save_snapshot(&mut self, snapshot: &WalSnapshot) -> Result<Duration, DiskError> {
        assert!(
            snapshot.index == LogIndex(0) || snapshot.conf_state.is_some(),
            "a snapshot record needs the conf state"
        );
        self.check_not_failed()?;

        self.buffer.clear();
        record::push_snapshot(&mut self.buffer, &mut self.chain, snapshot);
        if self.hard_state != HardState::default() && self.hard_state.commit < snapshot.index {
            self.hard_state.commit = snapshot.index;
            record::push_state(&mut self.buffer, &mut self.chain, &self.hard_state);
        }
        self.last_index = self.last_index.max(snapshot.index);

        self.poison_on_error(Self::write_buffer)?;
        self.poison_on_error(Self::sync_tail)
    }

    /// Unlocks segments that are not needed for entries from `index` on, like etcd's `ReleaseLockTo`: of the segments
    /// that begin before `index`, only the last stays locked. [`purge`](fn@super::purge) may then remove the others.
    pub fn release_to(&mut self, index: LogIndex) {
        let below = self.segments.iter().take_while(|segment| segment.first_index < index).count();
        // If all segments begin before `index`, this keeps the last segment locked, as etcd does.
        self.segments.drain(..below.saturating_sub(1));
    }

    /// Closes and unlocks all segments, for an owner that cannot drop the log yet. Every later append or sync fails.
    pub fn close(&mut self) {
        let closed = DiskError::new("write", &self.directory, io::Error::other("the log is closed"));
        self.failure.get_or_insert(closed);
        self.segments.clear();
    }

    pub fn metadata(&self) -> WalMetadata {
        self.metadata
    }

    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// The last hard state appended or recovered.
    pub fn hard_state(&self) -> HardState {
        self.hard_state
    }

    /// The index of the last entry appended, recovered, or covered by a snapshot.
    pub fn last_index(&self) -> LogIndex {
        self.last_index
    }

    pub fn statistics(&self) -> WalStatistics {
        self.statistics
    }

    /// The segment that is being written.
    pub fn segment_path(&self) -> &Path {
        &self.last_segment().path
    }

    /// The segments that this log still has locked, which include all that the next start needs; oldest first.
    pub fn needed_segments(&self) -> impl Iterator<Item = (&Path, &dyn File)> {
        self.segments.iter().map(|segment| (&*segment.path, &*segment.file))
    }

    pub(super) fn last_segment(&self) -> &Segment {
        self.segments.back().expect("an open log has the segment that it writes")
    }

    fn check_order(&self, entries: &[LogEntry]) {
        let Some(first) = entries.first() else { return };
        let first = first.index;
        let last = self.last_index;
        assert!(first > LogIndex(0) && first <= last + 1, "entry {first} does not continue a log that ends at {last}");
        let is_consecutive = entries.windows(2).all(|pair| pair[1].index == pair[0].index + 1);
        assert!(is_consecutive, "the indexes of the entries from {first} on are not consecutive");
    }

    fn check_not_failed(&self) -> Result<(), DiskError> {
        match &self.failure {
            None => Ok(()),
            Some(error) => Err(error.clone()),
        }
    }

    /// Runs a step that accesses the disk. If the step fails, every later append or sync fails with the same error.
    fn poison_on_error<T>(&mut self, step: fn(&mut Self) -> Result<T, DiskError>) -> Result<T, DiskError> {
        step(self).inspect_err(|error| self.failure = Some(error.clone()))
    }

    fn write_buffer(&mut self) -> Result<(), DiskError> {
        let end = self.tail + self.buffer.len() as u64;
        if self.buffer.len() >= self.options.large_batch_bytes_min {
            self.small_batches = 0;
            self.zero_window_bytes = ZERO_WINDOW_BYTES_MIN;
        } else {
            self.small_batches = self.small_batches.saturating_add(1);
        }

        if end > self.zeroed_until && self.small_batches >= self.options.small_batches_min {
            self.zero_ahead(end)?;
        }
        self.zeroed_until = self.zeroed_until.max(end);

        let segment = self.last_segment();
        segment.file.write_at(self.tail, &self.buffer).map_err(|cause| self.remove_partial_batch(cause))?;
        self.tail = end;
        self.is_synced = false;
        self.statistics.record_bytes += self.buffer.len() as u64;

        if self.buffer.capacity() > KEPT_BUFFER_BYTES_MAX {
            self.buffer = Vec::new();
        }
        Ok(())
    }

    /// Writes a window of zeros after the offset `end`, so that the next batches overwrite blocks that the file system
    /// has already allocated. The window stops at the segment size, since no batch begins beyond it.
    fn zero_ahead(&mut self, end: u64) -> Result<(), DiskError> {
        let block_end = end.next_multiple_of(BLOCK_BYTES);
        let segment_end = self.options.segment_size_bytes.next_multiple_of(BLOCK_BYTES).max(block_end);
        let until = (block_end + self.zero_window_bytes).min(segment_end);

        let segment = self.last_segment();
        let mut offset = end;
        while offset < until {
            let length = (until - offset).min(BLOCK_BYTES - offset % BLOCK_BYTES);
            let zeros = &ZEROS[..length as usize];
            segment.file.write_at(offset, zeros).map_err(|cause| self.remove_partial_batch(cause))?;
            offset += length;
        }

        self.statistics.zeroed_bytes += until - end;
        self.zeroed_until = until;
        self.zero_window_bytes = (self.zero_window_bytes * 2).min(ZERO_WINDOW_BYTES_MAX);
        Ok(())
    }

    /// Removes what a failed write left of a batch, and returns the error to report. On a full disk, a write may stop
    /// at any byte, so the next start could take the remains for damage instead of a torn tail. The truncation also
    /// frees their space.
    fn remove_partial_batch(&self, cause: std::io::Error) -> DiskError {
        self.truncate_after_failure(self.tail);
        DiskError::new("write", &self.last_segment().path, cause)
    }

    /// Truncates the last segment to `length` after a failed write or sync; does nothing with `unsafe_no_fsync`. An
    /// error of the truncation is ignored: the caller reports the original failure, and the next start examines the
    /// file.
    fn truncate_after_failure(&self, length: u64) {
        if self.options.unsafe_no_fsync {
            return;
        }
        let file = &self.last_segment().file;
        file.set_length(length).and_then(|()| file.sync_data()).ok();
    }

    fn sync_tail(&mut self) -> Result<Duration, DiskError> {
        if self.is_synced || self.options.unsafe_no_fsync {
            return Ok(Duration::ZERO);
        }
        let segment = self.last_segment();
        let took = segment.file.sync_data().map_err(|cause| {
            // Remove the unsynced records. After a failed sync, the kernel may treat their unwritten pages as clean:
            // the next process would read the records from the page cache, but a power loss would lose them.
            self.truncate_after_failure(self.synced_tail);
            DiskError::new("sync", &segment.path, cause)
        })?;
        self.is_synced = true;
        self.synced_tail = self.tail;
        self.statistics.syncs += 1;
        Ok(took)
    }

    fn sync_directory(&self, directory: &Path) -> Result<(), DiskError> {
        if self.options.unsafe_no_fsync {
            return Ok(());
        }
        self.file_system.sync_directory(directory).map_err(DiskError::at("sync", directory))
    }

    /// Closes the full segment and starts the next. The full segment is truncated after its last record, and synced.
    /// The new segment begins with the running checksum, the metadata and the hard state, and gets its name once these
    /// records are durable. Returns how long the sync of the full segment took.
    fn cut(&mut self) -> Result<Duration, DiskError> {
        let full = self.last_segment();
        full.file.set_length(self.tail).map_err(DiskError::at("truncate", &full.path))?;
        let sequence = full.sequence + 1;
        let first_index = self.last_index + 1;
        self.is_synced = false;
        let took = self.sync_tail()?;

        let temporary = self.directory.join(TEMPORARY_NAME);
        let file = create_locked(&*self.file_system, &temporary)?;
        self.segments.push_back(Segment { file, path: temporary, sequence, first_index });
        self.tail = 0;
        self.synced_tail = 0;
        self.zeroed_until = 0;

        self.buffer.clear();
        record::push_crc(&mut self.buffer, &mut self.chain);
        record::push_metadata(&mut self.buffer, &mut self.chain, &self.metadata);
        if self.hard_state != HardState::default() {
            record::push_state(&mut self.buffer, &mut self.chain, &self.hard_state);
        }
        self.write_buffer()?;
        self.sync_tail()?;

        self.name_segment(sequence, first_index)?;
        self.statistics.cuts += 1;
        Ok(took)
    }

    /// Gives the new, durable segment its final name.
    fn name_segment(&mut self, sequence: u64, first_index: LogIndex) -> Result<(), DiskError> {
        let temporary = self.directory.join(TEMPORARY_NAME);
        let path = self.directory.join(segment_name(sequence, first_index));
        self.file_system.rename(&temporary, &path).map_err(DiskError::at("rename", &temporary))?;
        self.sync_directory(&self.directory)?;
        if let Some(segment) = self.segments.back_mut() {
            segment.path = path;
        }
        Ok(())
    }
}

/// Creates an empty file and locks it.
fn create_locked(file_system: &dyn FileSystem, path: &Path) -> Result<Box<dyn File>, DiskError> {
    let file = file_system.open(path, OpenMode::CreateEmpty).map_err(DiskError::at("create", path))?;
    if !file.try_lock().map_err(DiskError::at("lock", path))? {
        return Err(DiskError::new("lock", path, std::io::ErrorKind::WouldBlock.into()));
    }
    Ok(file)
}
