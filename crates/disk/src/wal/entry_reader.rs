//! Reads old entries from the log for followers that catch up. Segments are read in pieces, and each read resumes where
//! the previous read ended, so its cost is proportional to the entries it returns. The reader takes no lock and
//! verifies checksums.

use std::collections::VecDeque;
use std::path::Path;

use kvorum_api::{LogIndex, Term};

use super::open::{decode_entry, segment_files, to_message};
use super::record::{TYPE_CRC, TYPE_ENTRY};
use super::scan::{Scanner, Step};
use super::{LogEntry, WalOpenError};
use crate::{DiskError, File, FileSystem, OpenMode};

/// Bytes that are read from a segment at a time, unless a single record is longer.
const PIECE_BYTES: usize = 1024 * 1024;

/// How many end positions of earlier reads are remembered: one for each follower that may be catching up.
const POSITIONS_MAX: usize = 8;

#[derive(Default)]
pub struct EntryReader {
    /// Where recent reads ended, newest first, each with the index of the entry that comes next.
    positions: VecDeque<(LogIndex, Position)>,
}

/// Where a record begins in the log, with the running checksum (`chain`) that is needed to verify the record.
#[derive(Clone, Copy)]
struct Position {
    sequence: u64,
    offset: u64,
    chain: u32,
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
                _ => Position { sequence: segment.sequence, offset: 0, chain: 0 },
            };
            let file = match file_system.open(&segment.path, OpenMode::Read) {
                Ok(file) => file,
                // The segment was purged in the meantime.
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => break,
                Err(error) => return Err(DiskError::at("open", &segment.path)(error).into()),
            };

            let scanned = scan(&*file, &mut position, |data| {
                let next = range.start + entries.len() as u64;
                let stored = decode_entry(data).filter(|entry| entry.index == next && entry.term == term_of(next));
                let Some(entry) = stored.and_then(|entry| LogEntry::from_message(to_message(&entry)).ok()) else {
                    return false;
                };
                bytes += entry.data.len() + size_of::<LogEntry>();
                entries.push(entry);
                bytes >= bytes_max || next + 1 >= range.end
            });
            if scanned.map_err(DiskError::at("read", &segment.path))? {
                self.positions.push_front((range.start + entries.len() as u64, position));
                self.positions.truncate(POSITIONS_MAX);
                break;
            }
        }
        Ok(entries)
    }
}

/// Passes each entry record from `position` on to `is_last`, and advances `position` past the record. Returns true as
/// soon as `is_last` does, and false if the readable records end first.
fn scan(file: &dyn File, position: &mut Position, mut is_last: impl FnMut(&[u8]) -> bool) -> std::io::Result<bool> {
    let length = usize::try_from(file.length()?).unwrap_or(usize::MAX);
    let mut piece = vec![0; PIECE_BYTES.min(length)];
    loop {
        let read = file.read_at(position.offset, &mut piece)?;
        let began = position.offset;
        let mut scanner = Scanner::new(&piece[..read], position.chain, false);
        let end = loop {
            let step = scanner.step();
            let Step::Record { record, .. } = step else { break step };
            if record.record_type == TYPE_CRC {
                scanner.chain = record.crc;
            }
            position.offset = began + scanner.offset() as u64;
            position.chain = scanner.chain;
            if record.record_type == TYPE_ENTRY && is_last(record.data) {
                return Ok(true);
            }
        };

        if position.offset == began {
            if read < piece.len() || matches!(end, Step::End { .. }) {
                return Ok(false);
            }
            // No record was complete. The next record may be longer than the read buffer, so retry with a larger
            // buffer.
            piece.resize(2 * piece.len(), 0);
        }
    }
}
