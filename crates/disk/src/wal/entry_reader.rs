//! Reads old entries from the log for followers that catch up. Segments are read in pieces, and each read resumes where
//! the previous read ended, so its cost is proportional to the entries it returns. The reader takes no lock and
//! verifies checksums.

use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::path::Path;

use kvorum_api::{LogIndex, Term};

use super::open::{decode_entry, segment_files, to_message};
use super::record::TYPE_ENTRY;
use super::segment_reader::{Cursor, Rest, examine_rest, visit_records};
use super::{LogEntry, WalOpenError};
use crate::{DiskError, FileSystem, OpenMode};

/// How many end positions of earlier reads are remembered: one for each follower that may be catching up.
const POSITIONS_MAX: usize = 8;

#[derive(Default)]
pub struct EntryReader {
    /// Where recent reads ended, newest first, each with the index of the entry that comes next.
    positions: VecDeque<(LogIndex, Position)>,
}

/// Where a record begins in the log: the sequence number of its segment, and its place in there.
#[derive(Clone, Copy)]
struct Position {
    sequence: u64,
    cursor: Cursor,
}

impl EntryReader {
    /// Reads consecutive entries from the start of `range`, up to about `bytes_max`, but at least one. Returns no
    /// entries if the log does not contain the first. `term_of` gives the current term of each index, so that entries
    /// which a later leader has overwritten are skipped.
    pub fn read(
        &mut self,
        file_system: &dyn FileSystem,
        directory: &Path,
        range: std::ops::Range<LogIndex>,
        bytes_max: usize,
        term_of: impl Fn(LogIndex) -> Term,
    ) -> Result<Vec<LogEntry>, WalOpenError> {
        let segments = segment_files(file_system, directory)?;
        let Some(first) = segments.iter().rposition(|segment| segment.first_index <= range.start) else {
            return Ok(Vec::new());
        };

        let known = self.positions.iter().position(|(next, _)| *next == range.start);
        let known = known.and_then(|known| self.positions.remove(known)).map(|(_, position)| position);

        let mut entries = Vec::new();
        let mut bytes = 0;
        for segment in &segments[first..] {
            let mut position = match known {
                Some(known) if known.sequence > segment.sequence => continue,
                Some(known) if known.sequence == segment.sequence => known,
                _ => Position { sequence: segment.sequence, cursor: Cursor::default() },
            };
            let file = match file_system.open(&segment.path, OpenMode::Read) {
                Ok(file) => file,
                // The segment was purged in the meantime.
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => break,
                Err(error) => return Err(DiskError::at("open", &segment.path)(error).into()),
            };

            let scanned = visit_records(&*file, &mut position.cursor, |record, _| {
                let next = range.start + entries.len() as u64;
                let stored = (record.record_type == TYPE_ENTRY).then(|| decode_entry(record.data)).flatten();
                let stored = stored.filter(|entry| entry.index == next && entry.term == term_of(next));
                let Some(entry) = stored.and_then(|entry| LogEntry::from_message(to_message(&entry)).ok()) else {
                    return ControlFlow::Continue(());
                };
                bytes += entry.data.len() + size_of::<LogEntry>();
                entries.push(entry);
                if bytes >= bytes_max || next + 1 >= range.end {
                    ControlFlow::Break(())
                } else {
                    ControlFlow::Continue(())
                }
            });
            if scanned.map_err(DiskError::at("read", &segment.path))?.is_some() {
                self.positions.push_front((range.start + entries.len() as u64, position));
                self.positions.truncate(POSITIONS_MAX);
                break;
            }

            // The last segment may end in a record that is being written. In any other, such a record is damage.
            let is_last = segments.last().is_some_and(|last| last.sequence == segment.sequence);
            if !is_last
                && entries.is_empty()
                && let Rest::Corrupt(reason) =
                    examine_rest(&*file, position.cursor, false).map_err(DiskError::at("read", &segment.path))?
            {
                return Err(WalOpenError::Corrupt {
                    path: segment.path.clone(),
                    offset: position.cursor.offset,
                    reason,
                });
            }
        }
        Ok(entries)
    }
}
