//! Reads entries by index from a log that may be being written. The reader takes no lock and verifies checksums. It
//! skips the rest of a segment from the first unreadable record on, since a write may be in progress there.

use std::ops::ControlFlow;
use std::path::Path;

use kvorum_api::{LogIndex, raftpb};

use super::WalOpenError;
use super::open::{decode_entry, segment_files, to_message};
use super::record::TYPE_ENTRY;
use super::segment_reader::{Cursor, visit_records};
use crate::{DiskError, FileSystem, OpenMode};

/// Reads consecutive entries from `low` (included) to `high` (excluded), up to about `bytes_max` of data, but at least
/// one. Returns no entries if the log does not contain `low`, for example after a purge.
///
/// If a later leader overwrote an entry, and the read stops before it reaches the new version, the old version is
/// returned. So callers must compare terms.
pub fn read_entries(
    file_system: &dyn FileSystem,
    directory: &Path,
    low: LogIndex,
    high: LogIndex,
    bytes_max: usize,
) -> Result<Vec<raftpb::Entry>, WalOpenError> {
    let segments = segment_files(file_system, directory)?;
    let Some(first) = segments.iter().rposition(|segment| segment.first_index <= low) else { return Ok(Vec::new()) };

    let mut entries: Vec<raftpb::Entry> = Vec::new();
    let mut bytes = 0;
    for segment in &segments[first..] {
        if segment.first_index > low + entries.len() as u64 {
            break;
        }

        let file = match file_system.open(&segment.path, OpenMode::Read) {
            Ok(file) => file,
            // The segment was purged in the meantime.
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Vec::new()),
            Err(error) => return Err(DiskError::at("open", &segment.path)(error).into()),
        };

        let filled = visit_records(&*file, &mut Cursor::default(), |record, _| {
            let entry = (record.record_type == TYPE_ENTRY).then(|| decode_entry(record.data)).flatten();
            let Some(entry) = entry.filter(|entry| (low..high).contains(&entry.index)) else {
                return ControlFlow::Continue(());
            };

            // An entry replaces all earlier entries with the same or a higher index.
            let position = usize::try_from(entry.index - low).unwrap_or(usize::MAX);
            if position < entries.len() {
                bytes -= entries.drain(position..).map(|entry| entry.data().len()).sum::<usize>();
            }
            if position == entries.len() {
                bytes += entry.data.len();
                entries.push(to_message(&entry));
            }

            if bytes >= bytes_max { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });
        if filled.map_err(DiskError::at("read", &segment.path))?.is_some() {
            break;
        }
    }
    Ok(entries)
}

/// Index of the first entry that the log may still contain, according to the name of its oldest segment.
pub fn first_index(file_system: &dyn FileSystem, directory: &Path) -> Result<LogIndex, WalOpenError> {
    let segments = segment_files(file_system, directory)?;
    Ok(segments.first().map_or(LogIndex(0), |segment| segment.first_index))
}
