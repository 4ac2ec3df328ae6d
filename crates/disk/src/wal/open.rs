//! Opens a log in two steps. First, [`Wal::examine`] selects the segments, and verifies and collects their records,
//! without changing a byte. Then [`ExaminedWal::open`] repairs a torn tail.

use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use kvorum_api::raftpb::EntryType;
use kvorum_api::{LogIndex, MemberId, Position, Term, etcdserverpb, raftpb, walpb};
use prost::Message;
use prost::encoding::decode_varint;

use super::record::{
    RawRecord, StoredEntry, TYPE_CRC, TYPE_ENTRY, TYPE_METADATA, TYPE_SNAPSHOT, TYPE_STATE, WalMetadata, WalSnapshot,
};
use super::scan::{IntactRecord, intact_records};
use super::segment_reader::{self, Cursor, Rest, examine_rest, visit_records};
use super::write::{Segment, Wal, WalOptions, WalStatistics};
use super::{CorruptReason, WalOpenError, ZERO_WINDOW_BYTES_MIN, parse_segment_name};
use crate::{DiskError, File, FileSystem, OpenMode};
use kvorum_api::HardState;

/// The state recovered from a log.
#[derive(Clone, Debug)]
pub struct Recovered {
    pub metadata: WalMetadata,
    /// The last hard state in the log; empty if there is none.
    pub hard_state: HardState,
    /// All entries after the snapshot that the log was opened at, with consecutive indexes; type, term and index are
    /// always set. Entries after `hard_state.commit` may still be replaced. Normal entries have no data if the reader
    /// has named them as applied.
    pub entries: Vec<raftpb::Entry>,
    /// The highest commit index in intact records that follow the point where the log became unreadable; 0 if there are
    /// none. A torn write can leave such records, but they can also reveal that the disk has lost a block of synced
    /// entries.
    pub commit_after_end: LogIndex,
    /// The highest entry that a sync mark after that point proves to have been synced; 0 if there is no such mark. See
    /// [`Wal::append`].
    pub synced_after_end: LogIndex,
    /// Set if a torn tail was removed.
    pub repair: Option<Repair>,
}

impl Recovered {
    /// The highest entry that records after the log's readable end prove to have been synced. If the log ends before
    /// that entry, the disk has lost a block, and the end is no torn write.
    ///
    /// Logs of etcd and of releases before 0.2 have no sync marks. But if the member `commits_what_is_synced`, as the
    /// only voter does, its commit indexes are proof too.
    pub fn synced_index(&self, commits_what_is_synced: bool) -> LogIndex {
        self.synced_after_end.max(if commits_what_is_synced { self.commit_after_end } else { LogIndex(0) })
    }
}

/// Describes the repair of a torn tail: a last write that a crash left incomplete, and that was cut off the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Repair {
    pub path: PathBuf,
    /// Where the torn record began. The next record is written at this offset.
    pub offset: u64,
    /// A copy of the segment before the repair.
    pub broken_copy: PathBuf,
}

/// A log that is locked and was read, but not changed.
pub struct ExaminedWal {
    wal: Wal,
    tail: Tail,
}

impl ExaminedWal {
    /// Removes a torn tail, makes the remaining log durable, and returns the log, ready for appending.
    pub fn open(self) -> Result<(Wal, Option<Repair>), WalOpenError> {
        let Self { wal, tail } = self;
        let segment = wal.segments.back().expect("at least one segment was selected");
        let repair = repair_tail(&*wal.file_system, segment, &tail)?;
        if !wal.options.unsafe_no_fsync {
            sync_recovered_log(&*wal.file_system, &wal.directory, segment)?;
        }
        Ok((wal, repair))
    }
}

impl Wal {
    /// Opens the log for appending: [`Self::examine`], and then [`ExaminedWal::open`].
    pub fn open(
        file_system: Arc<dyn FileSystem>,
        directory: &Path,
        from: &WalSnapshot,
        options: WalOptions,
    ) -> Result<(Self, Recovered), WalOpenError> {
        let (examined, recovered) = Self::examine(file_system, directory, from, LogIndex(0), options)?;
        let (wal, repair) = examined.open()?;
        Ok((wal, Recovered { repair, ..recovered }))
    }

    /// Locks the log, and reads the entries after the snapshot `from`. The log must record a snapshot with the index
    /// and term of `from`; `from.conf_state` is ignored. Pass the empty snapshot to read from the log's beginning.
    ///
    /// The data of normal entries up to `applied` are left out. The database has their effects, and they can take many
    /// times the memory that the running member needs.
    pub fn examine(
        file_system: Arc<dyn FileSystem>,
        directory: &Path,
        from: &WalSnapshot,
        applied: LogIndex,
        options: WalOptions,
    ) -> Result<(ExaminedWal, Recovered), WalOpenError> {
        let selected = select_segments(segment_files(&*file_system, directory)?, directory, from.index)?;
        let mut segments = VecDeque::new();
        for named in selected {
            let file =
                file_system.open(&named.path, OpenMode::ReadWrite).map_err(DiskError::at("open", &named.path))?;
            if !file.try_lock().map_err(DiskError::at("lock", &named.path))? {
                return Err(WalOpenError::Locked { path: named.path });
            }
            segments.push_back(Segment {
                file,
                path: named.path,
                sequence: named.sequence,
                first_index: named.first_index,
            });
        }

        let mut reader = Reader::new(from.index, applied);
        let mut tail = Tail::default();
        let last = segments.len() - 1;
        for (position, segment) in segments.iter().enumerate() {
            tail = reader.read_segment(&segment.path, &*segment.file, position == last)?;
        }
        reader.check_snapshot(from)?;
        let metadata = reader.metadata.expect("every segment that was read has metadata");

        let zeroed_until = if tail.is_zero_after_end { tail.length } else { tail.end };
        let wal = Self {
            file_system,
            directory: directory.to_owned(),
            options,
            metadata,
            segments,
            chain: reader.chain,
            tail: tail.end,
            synced_tail: tail.end,
            zeroed_until,
            zero_window_bytes: ZERO_WINDOW_BYTES_MIN,
            small_batches: options.small_batches_min,
            hard_state: reader.hard_state,
            last_index: reader.last_index,
            is_synced: true,
            buffer: Vec::new(),
            statistics: WalStatistics::default(),
            failure: None,
        };
        Ok((ExaminedWal { wal, tail }, reader.into_recovered()))
    }
}

/// Returns the snapshots recorded in the log up to the commit index of its last hard state, oldest first (etcd's
/// `ValidSnapshotEntries`). A member must not start from a `.snap` file whose snapshot is not in this list. Takes no
/// lock, and does not repair a torn tail.
pub fn valid_snapshot_entries(
    file_system: &dyn FileSystem,
    directory: &Path,
) -> Result<Vec<WalSnapshot>, WalOpenError> {
    let named = segment_files(file_system, directory)?;
    check_sequence(&named)?;
    let mut reader = Reader::new(LogIndex::MAX, LogIndex::MAX);
    reader.read_segments(file_system, &named)?;
    let commit = reader.hard_state.commit;
    Ok(reader.snapshots.into_iter().filter(|snapshot| snapshot.index <= commit).collect())
}

/// Returns the state that [`Wal::examine`] would recover, but changes nothing and takes no lock.
pub(crate) fn read_from(
    file_system: &dyn FileSystem,
    directory: &Path,
    from: &WalSnapshot,
    applied: LogIndex,
) -> Result<Recovered, WalOpenError> {
    let reader = read_after(file_system, directory, from.index, Reader::new(from.index, applied))?;
    reader.check_snapshot(from)?;
    Ok(reader.into_recovered())
}

/// Reads what a database needs to catch up if it is older than the log's newest snapshot. `applied` is the index of the
/// last entry in the database.
///
/// Returns the positions of all committed snapshots, and the entries from `applied` on. The entry `applied` itself is
/// left out if a snapshot records its position. The list of entries is empty if the log lacks some of them.
pub fn read_since(
    file_system: &dyn FileSystem,
    directory: &Path,
    applied: LogIndex,
) -> Result<(Vec<Position>, Vec<raftpb::Entry>), WalOpenError> {
    let snapshots = valid_snapshot_entries(file_system, directory)?.into_iter();
    let snapshots: Vec<Position> = snapshots.map(|at| Position { index: at.index, term: at.term }).collect();

    let is_recorded = snapshots.iter().any(|snapshot| snapshot.index == applied);
    let after = if is_recorded { applied } else { LogIndex(applied.0.saturating_sub(1)) };

    match read_after(file_system, directory, after + 1, Reader::new(after, after)) {
        Ok(reader) => Ok((snapshots, reader.entries)),
        Err(WalOpenError::NoSegmentFor { .. } | WalOpenError::Corrupt { reason: CorruptReason::EntryOrder, .. }) => {
            Ok((snapshots, Vec::new()))
        }
        Err(error) => Err(error),
    }
}

/// Reads the segment that holds the entry `first` and all later segments into `reader`.
fn read_after(
    file_system: &dyn FileSystem,
    directory: &Path,
    first: LogIndex,
    mut reader: Reader,
) -> Result<Reader, WalOpenError> {
    reader.read_segments(file_system, &select_segments(segment_files(file_system, directory)?, directory, first)?)?;
    Ok(reader)
}

pub(super) struct NamedSegment {
    pub(super) path: PathBuf,
    pub(super) sequence: u64,
    pub(super) first_index: LogIndex,
}

pub(super) fn segment_files(file_system: &dyn FileSystem, directory: &Path) -> Result<Vec<NamedSegment>, WalOpenError> {
    if !file_system.exists(directory).map_err(DiskError::at("look for", directory))? {
        return Err(WalOpenError::NotFound { directory: directory.to_owned() });
    }
    let names = file_system.list(directory).map_err(DiskError::at("list", directory))?;
    let segments: Vec<_> = names
        .iter()
        .filter_map(|name| {
            let (sequence, first_index) = parse_segment_name(name)?;
            Some(NamedSegment { path: directory.join(name), sequence, first_index })
        })
        .collect();
    if segments.is_empty() {
        return Err(WalOpenError::NotFound { directory: directory.to_owned() });
    }
    Ok(segments)
}

/// Selects the last segment that begins at or before `index`, and all later ones.
fn select_segments(
    mut segments: Vec<NamedSegment>,
    directory: &Path,
    index: LogIndex,
) -> Result<Vec<NamedSegment>, WalOpenError> {
    let Some(first) = segments.iter().rposition(|segment| segment.first_index <= index) else {
        return Err(WalOpenError::NoSegmentFor { directory: directory.to_owned(), index });
    };
    segments.drain(..first);
    check_sequence(&segments)?;
    Ok(segments)
}

fn check_sequence(segments: &[NamedSegment]) -> Result<(), WalOpenError> {
    match segments.windows(2).find(|pair| pair[0].sequence.checked_add(1) != Some(pair[1].sequence)) {
        Some(pair) => Err(WalOpenError::MissingSegment { path: pair[1].path.clone() }),
        None => Ok(()),
    }
}

/// Where and how the last segment ends.
#[derive(Default)]
struct Tail {
    end: u64,
    length: u64,
    /// Whether the file contains only zeros after `end`, the offset at which its readable records end.
    is_zero_after_end: bool,
}

/// Truncates the segment after its last readable record, unless only zeros follow. Leftover bytes could otherwise look
/// like the continuation of a record that a later crash tears. A copy of the segment is kept, because a block that the
/// disk has lost looks the same as a torn write.
fn repair_tail(file_system: &dyn FileSystem, segment: &Segment, tail: &Tail) -> Result<Option<Repair>, WalOpenError> {
    if tail.is_zero_after_end {
        return Ok(None);
    }

    let mut broken = segment.path.as_os_str().to_owned();
    broken.push(".broken");
    let broken = PathBuf::from(broken);
    copy_segment(file_system, &*segment.file, &broken).map_err(DiskError::at("write", &broken))?;

    segment.file.set_length(tail.end).map_err(DiskError::at("truncate", &segment.path))?;
    segment.file.sync_all().map_err(DiskError::at("sync", &segment.path))?;
    Ok(Some(Repair { path: segment.path.clone(), offset: tail.end, broken_copy: broken }))
}

/// Makes the recovered log durable. If the previous process was killed before it synced, some records are only in the
/// page cache. The member will treat all recovered records as stored, so a power loss must not take them away.
fn sync_recovered_log(file_system: &dyn FileSystem, directory: &Path, last: &Segment) -> Result<(), WalOpenError> {
    last.file.sync_data().map_err(DiskError::at("sync", &last.path))?;
    file_system.sync_directory(directory).map_err(DiskError::at("sync", directory))?;
    Ok(crate::file::sync_name(file_system, directory)?)
}

fn copy_segment(file_system: &dyn FileSystem, source: &dyn File, target: &Path) -> std::io::Result<()> {
    let copy = file_system.open(target, OpenMode::CreateEmpty)?;
    segment_reader::copy(source, &*copy)?;
    copy.sync_all()?;
    Ok(())
}

/// Collects the contents of the records of all segments.
struct Reader {
    from_index: LogIndex,
    /// Normal entries up to this index are collected without their data.
    applied: LogIndex,
    chain: u32,
    segments_read: u64,
    metadata: Option<WalMetadata>,
    hard_state: HardState,
    entries: Vec<raftpb::Entry>,
    last_index: LogIndex,
    snapshots: Vec<WalSnapshot>,
    /// The highest commit index in intact records beyond the log's readable end; see [`Recovered::commit_after_end`].
    commit_after_end: LogIndex,
    synced_after_end: LogIndex,
}

impl Reader {
    fn new(from_index: LogIndex, applied: LogIndex) -> Self {
        Self {
            from_index,
            applied,
            chain: 0,
            segments_read: 0,
            metadata: None,
            hard_state: HardState::default(),
            entries: Vec::new(),
            last_index: LogIndex::default(),
            snapshots: Vec::new(),
            commit_after_end: LogIndex::default(),
            synced_after_end: LogIndex::default(),
        }
    }

    fn into_recovered(self) -> Recovered {
        let Self { hard_state, entries, commit_after_end, synced_after_end, .. } = self;
        let metadata = self.metadata.expect("every segment that was read has metadata");
        Recovered { metadata, hard_state, entries, commit_after_end, synced_after_end, repair: None }
    }

    fn read_segments(&mut self, file_system: &dyn FileSystem, segments: &[NamedSegment]) -> Result<(), WalOpenError> {
        for (position, segment) in segments.iter().enumerate() {
            let file = file_system.open(&segment.path, OpenMode::Read).map_err(DiskError::at("open", &segment.path))?;
            self.read_segment(&segment.path, &*file, position + 1 == segments.len())?;
        }
        Ok(())
    }

    fn read_segment(&mut self, path: &Path, file: &dyn File, is_last: bool) -> Result<Tail, WalOpenError> {
        let corrupt = |offset: u64, reason| WalOpenError::Corrupt { path: path.to_owned(), offset, reason };
        let mut cursor = Cursor { offset: 0, chain: self.chain };

        let mut records = 0u64;
        let is_zero_after_end = loop {
            let refused = visit_records(file, &mut cursor, |record, offset| {
                let result = match records {
                    0 => self.begin_segment(record),
                    1 => self.accept_metadata(record),
                    _ => self.accept(record),
                };
                records += 1;
                result.map_or_else(|reason| ControlFlow::Break(corrupt(offset, reason)), ControlFlow::Continue)
            });
            if let Some(error) = refused.map_err(DiskError::at("read", path))? {
                return Err(error);
            }

            match examine_rest(file, cursor, is_last).map_err(DiskError::at("read", path))? {
                Rest::Record => {}
                Rest::Empty => break true,
                Rest::Corrupt(reason) => return Err(corrupt(cursor.offset, reason)),
                Rest::Leftovers { bytes, end } => {
                    if is_last {
                        self.read_beyond_end(intact_records(&bytes, end));
                    }
                    break false;
                }
            }
        };

        // The first two records (checksum and metadata) were synced before the segment got its name, so a crash cannot
        // have torn them.
        if records < 2 {
            return Err(corrupt(cursor.offset, CorruptReason::Position));
        }

        self.chain = cursor.chain;
        self.segments_read += 1;
        let length = file.length().map_err(DiskError::at("read", path))?;
        Ok(Tail { end: cursor.offset, length, is_zero_after_end })
    }

    /// Collects what the intact records after the log's readable end say about the records that are unreadable.
    fn read_beyond_end<'a>(&mut self, records: impl Iterator<Item = IntactRecord<'a>>) {
        // Even if only a vote was lost, the log is too short.
        let mut highest = self.last_index + 1;
        for IntactRecord { record, previous } in records {
            if record.record_type == TYPE_ENTRY {
                highest = highest.max(decode_entry(record.data).map_or(highest, |entry| entry.index));
            } else if let Some(state) = decode_state(record.data).filter(|_| record.record_type == TYPE_STATE) {
                // An older state is no later record of this log, but part of a stored value.
                if state.term < self.hard_state.term || state.commit < self.hard_state.commit {
                    continue;
                }

                self.commit_after_end = self.commit_after_end.max(state.commit);
                let is_sync_mark = (previous.record_type, previous.data) == (TYPE_STATE, record.data);
                if is_sync_mark {
                    self.synced_after_end = highest;
                }
            }
        }
    }

    /// Checks a segment's first record, which must repeat the running checksum at the end of the previous segment. If
    /// no previous segment was read, the record's checksum is taken on trust.
    fn begin_segment(&self, record: &RawRecord<'_>) -> Result<(), CorruptReason> {
        if record.record_type != TYPE_CRC {
            return Err(CorruptReason::Position);
        }
        if self.segments_read > 0 && record.crc != self.chain {
            return Err(CorruptReason::Checksum);
        }
        Ok(())
    }

    fn accept_metadata(&mut self, record: &RawRecord<'_>) -> Result<(), CorruptReason> {
        if record.record_type != TYPE_METADATA {
            return Err(CorruptReason::Position);
        }
        let metadata = etcdserverpb::Metadata::decode(record.data).map_err(|_| CorruptReason::Content)?;
        let metadata = WalMetadata { node_id: MemberId(metadata.node_id()), cluster_id: metadata.cluster_id() };
        if self.metadata.is_some_and(|before| before != metadata) {
            return Err(CorruptReason::MetadataConflict);
        }
        self.metadata = Some(metadata);
        Ok(())
    }

    fn accept(&mut self, record: &RawRecord<'_>) -> Result<(), CorruptReason> {
        match record.record_type {
            TYPE_ENTRY => self.accept_entry(record.data),
            TYPE_STATE => {
                self.hard_state = decode_state(record.data).ok_or(CorruptReason::Content)?;
                Ok(())
            }
            TYPE_SNAPSHOT => {
                let snapshot = walpb::Snapshot::decode(record.data).map_err(|_| CorruptReason::Content)?;
                let index = LogIndex(snapshot.index());
                let term = Term(snapshot.term());
                self.last_index = self.last_index.max(index);
                self.snapshots.push(WalSnapshot { index, term, conf_state: snapshot.conf_state });
                Ok(())
            }
            _ => Err(CorruptReason::Position),
        }
    }

    /// Decodes and collects an entry. The entry replaces earlier entries with the same or a higher index. An entry at
    /// or below `from_index` is not collected itself.
    fn accept_entry(&mut self, data: &[u8]) -> Result<(), CorruptReason> {
        let entry = decode_entry(data).ok_or(CorruptReason::Content)?;
        self.last_index = entry.index;
        if entry.index <= self.from_index {
            self.entries.clear();
            return Ok(());
        }

        let position = entry.index - self.from_index - 1;
        if position > self.entries.len() as u64 {
            return Err(CorruptReason::EntryOrder);
        }
        self.entries.truncate(position as usize);
        if self.entries.last().is_some_and(|before| before.term() > entry.term.0) {
            return Err(CorruptReason::EntryOrder);
        }
        let is_needed = entry.index > self.applied || entry.entry_type != EntryType::EntryNormal;
        self.entries.push(to_message(&if is_needed { entry } else { StoredEntry { data: &[], ..entry } }));
        Ok(())
    }

    fn check_snapshot(&self, from: &WalSnapshot) -> Result<(), WalOpenError> {
        let mut same_index = self.snapshots.iter().filter(|snapshot| snapshot.index == from.index).peekable();
        let Some(first) = same_index.peek() else {
            return Err(WalOpenError::SnapshotNotFound { index: from.index, term: from.term });
        };
        let recorded_term = first.term;
        if same_index.any(|snapshot| snapshot.term == from.term) {
            return Ok(());
        }
        Err(WalOpenError::SnapshotMismatch { index: from.index, term: from.term, recorded_term })
    }
}

/// Decodes a hard state. Parsing is strict because the checksum does not cover the record's type: an entry with a
/// damaged type must not pass as a hard state. Also returns `None` for a state without a term, which no member writes.
pub(super) fn decode_state(mut data: &[u8]) -> Option<HardState> {
    let mut state = HardState::default();
    while let [tag, rest @ ..] = data {
        data = rest;
        let value = decode_varint(&mut data).ok()?;
        match tag {
            0x08 => state.term = Term(value),
            0x10 => state.vote = MemberId::from_wire(value),
            0x18 => state.commit = LogIndex(value),
            _ => return None,
        }
    }
    (state.term > Term(0)).then_some(state)
}

/// Decodes an entry without copying its data, since most entries of a log are only skipped. etcd 3.7 omits a type of
/// zero. Returns `None` also for entries that no member writes: without term or index, of an unknown type, or a
/// membership change without content.
pub(super) fn decode_entry(mut data: &[u8]) -> Option<StoredEntry<'_>> {
    let mut entry_type = 0;
    let mut term = 0;
    let mut index = 0;
    let mut content = &[][..];
    while let [tag, rest @ ..] = data {
        data = rest;
        let value = decode_varint(&mut data).ok()?;
        match tag {
            0x08 => entry_type = value,
            0x10 => term = value,
            0x18 => index = value,
            0x22 => (content, data) = data.split_at_checked(usize::try_from(value).ok()?)?,
            _ => return None,
        }
    }

    let entry_type = EntryType::try_from(i32::try_from(entry_type).ok()?).ok()?;
    let is_empty_change = entry_type != EntryType::EntryNormal && content.is_empty();
    (term > 0 && index > 0 && !is_empty_change).then_some(StoredEntry {
        entry_type,
        term: Term(term),
        index: LogIndex(index),
        data: content,
    })
}

pub(super) fn to_message(entry: &StoredEntry<'_>) -> raftpb::Entry {
    raftpb::Entry {
        r#type: Some(entry.entry_type as i32),
        term: Some(entry.term.0),
        index: Some(entry.index.0),
        data: (!entry.data.is_empty()).then(|| Bytes::copy_from_slice(entry.data)),
    }
}
