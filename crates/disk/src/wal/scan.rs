//! Reads the records of a segment, and distinguishes a torn tail from damage.
//!
//! A tail is torn if a crash interrupted its write. It was never synced, so it can be dropped. Damage may hide entries
//! that the member has acknowledged, so it is an error.
//!
//! By etcd's rules, a zero length word or the end of the file ends the log. An unreadable record counts as torn, in the
//! last segment only, if its part in some sector is all zeros, or if it extends beyond the end of the file. With these
//! rules alone, one flipped bit could make a length word point beyond the end of the file, and all later records would
//! be dropped as torn. So three more rules apply here:
//! - A record is not torn if only its length word is damaged, and the record itself has the correct checksum.
//! - A zero length word ends the log only if the rest of its sector is zero too, since sectors are written atomically.
//! - A record that extends beyond the end of the file is torn only if no readable records follow, or if a sector of
//!   zeros comes before them.

use super::record::{LENGTH_WORD_BYTES, RawRecord, TYPE_CRC, length_word, padding_of, parse_record};
use super::{CorruptReason, SECTOR_BYTES};

/// What the scanner found at an offset.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step<'a> {
    Record {
        record: RawRecord<'a>,
        offset: usize,
    },
    /// The log ends at `offset`. The rest of the file is empty or zero, or contains later sectors of a batch whose
    /// first sector never reached the disk.
    End {
        offset: usize,
    },
    /// A record begins here but was not completely written.
    Torn {
        offset: usize,
    },
    Corrupt {
        offset: usize,
        reason: CorruptReason,
    },
}

/// Iterates over the records of a segment.
pub(super) struct Scanner<'a> {
    bytes: &'a [u8],
    offset: usize,
    /// The running checksum over the data of all records so far, including those of earlier segments.
    pub chain: u32,
    is_last_segment: bool,
}

impl<'a> Scanner<'a> {
    pub(super) fn new(bytes: &'a [u8], chain: u32, is_last_segment: bool) -> Self {
        Self { bytes, offset: 0, chain, is_last_segment }
    }

    /// Makes the scanner begin at `offset`.
    pub(super) fn at(self, offset: usize) -> Self {
        Self { offset, ..self }
    }

    /// Where the next record begins.
    pub(super) fn offset(&self) -> usize {
        self.offset
    }

    /// Reads the next record. The scanner advances only past a valid record, so any other result repeats forever.
    pub(super) fn step(&mut self) -> Step<'a> {
        let offset = self.offset;
        let (record, end) = match parse_frame(self.bytes, offset) {
            Ok(frame) => frame,
            Err(FrameFault::End) => return Step::End { offset },
            Err(FrameFault::ZeroWordInSector) => return Step::Corrupt { offset, reason: CorruptReason::LengthWord },
            Err(FrameFault::LengthWord) => return self.classify_unreadable(offset, None, CorruptReason::LengthWord),
            Err(FrameFault::Record { end }) => {
                return self.classify_unreadable(offset, Some(end), CorruptReason::Record);
            }
        };

        if record.record_type != TYPE_CRC {
            let chain = crc32c::crc32c_append(self.chain, record.data);
            if chain != record.crc {
                return self.classify_unreadable(offset, Some(end), CorruptReason::Checksum);
            }
            self.chain = chain;
        }
        self.offset = end;
        Step::Record { record, offset }
    }

    /// Classifies the unreadable record at `offset` as torn or corrupt. `end` is where the record ends, if its length
    /// word is plausible.
    fn classify_unreadable(&self, offset: usize, end: Option<usize>, reason: CorruptReason) -> Step<'a> {
        if !self.is_last_segment {
            return Step::Corrupt { offset, reason };
        }

        // If the record is intact but its length word disagrees, the length word is damaged.
        let data_offset = offset + LENGTH_WORD_BYTES;
        if let Some((record, length)) = self.bytes.get(data_offset..).and_then(parse_record)
            && end != Some(data_offset + length + padding_of(length))
            && crc32c::crc32c_append(self.chain, record.data) == record.crc
        {
            return Step::Corrupt { offset, reason: CorruptReason::LengthWord };
        }

        // Otherwise the record is torn if a sector of it never reached the disk. Without a usable length word, the
        // record is taken to extend to the next readable records.
        let until = match end {
            Some(end) => end,
            None => match next_readable(self.bytes, data_offset) {
                Some(next) => next,
                None => return Step::Torn { offset },
            },
        };
        if has_zero_sector(self.bytes, data_offset, until) {
            Step::Torn { offset }
        } else {
            Step::Corrupt { offset, reason }
        }
    }
}

/// A record whose checksum continues the checksum of the record directly before it.
pub(super) struct IntactRecord<'a> {
    pub record: RawRecord<'a>,
    /// The record directly before it, which cannot be verified if it is the first one after a gap.
    pub previous: RawRecord<'a>,
}

/// Returns the intact records that follow the unreadable record at `offset`.
pub(super) fn intact_records(bytes: &[u8], offset: usize) -> impl Iterator<Item = IntactRecord<'_>> {
    // Leave out trailing zeros from the search: etcd's segments end in megabytes of them.
    let used_sectors = bytes.chunks(SECTOR_BYTES).rposition(|sector| !is_zero(sector)).map_or(0, |last| last + 1);
    let bytes = &bytes[..bytes.len().min((used_sectors * SECTOR_BYTES).max(offset))];

    let mut scanner = Scanner { bytes, offset, chain: 0, is_last_segment: false };
    let mut last = None;
    std::iter::from_fn(move || {
        loop {
            if let Some(previous) = last
                && let Step::Record { record, .. } = scanner.step()
            {
                last = Some(record);
                return Some(IntactRecord { record, previous });
            }

            // Skip the unreadable record as a whole if its length is known, because a value in it may look like a log.
            let unreadable_end = match parse_frame(bytes, scanner.offset) {
                Ok((_, end)) | Err(FrameFault::Record { end }) => end,
                Err(_) => scanner.offset + LENGTH_WORD_BYTES,
            };
            let (record, end) = parse_frame(bytes, next_readable(bytes, unreadable_end)?).ok()?;
            last = Some(record);
            scanner.offset = end;
            scanner.chain = record.crc;
        }
    })
}

enum FrameFault {
    End,
    ZeroWordInSector,
    LengthWord,
    Record { end: usize },
}

/// Parses the length word and the record at `offset`, and returns the record with the offset of the next length word.
fn parse_frame(bytes: &[u8], offset: usize) -> Result<(RawRecord<'_>, usize), FrameFault> {
    let rest = &bytes[offset..];
    if rest.is_empty() {
        return Err(FrameFault::End);
    }

    let Some(word) = rest.first_chunk::<LENGTH_WORD_BYTES>() else { return Err(FrameFault::LengthWord) };
    let word = u64::from_le_bytes(*word);
    if word == 0 {
        let sector_end = sector_end(offset).min(bytes.len());
        let is_rest_of_sector_zero = is_zero(&bytes[offset..sector_end]);
        return Err(if is_rest_of_sector_zero { FrameFault::End } else { FrameFault::ZeroWordInSector });
    }

    let length = record_bytes(word).ok_or(FrameFault::LengthWord)?;
    let padding = padding_of(length);
    if rest.len() - LENGTH_WORD_BYTES < length + padding {
        return Err(FrameFault::LengthWord);
    }

    let end = offset + LENGTH_WORD_BYTES + length + padding;
    let body = &rest[LENGTH_WORD_BYTES..LENGTH_WORD_BYTES + length];
    match parse_record(body) {
        Some((record, parsed)) if parsed == length && is_zero(&bytes[end - padding..end]) => Ok((record, end)),
        _ => Err(FrameFault::Record { end }),
    }
}

/// The length of the record that a length word announces; `None` if the word is not valid.
fn record_bytes(word: u64) -> Option<usize> {
    usize::try_from(word & (u64::MAX >> 8)).ok().filter(|length| word == length_word(*length))
}

/// The size of the record with which `bytes` begin, including its length word and its padding.
pub(super) fn frame_bytes(bytes: &[u8]) -> Option<usize> {
    let length = record_bytes(u64::from_le_bytes(*bytes.first_chunk()?))?;
    Some(LENGTH_WORD_BYTES + length + padding_of(length))
}

/// Finds the first offset at or after `from` where two consecutive records have checksums that continue each other.
/// Only intact log data has such a pair.
fn next_readable(bytes: &[u8], from: usize) -> Option<usize> {
    let from = from.next_multiple_of(LENGTH_WORD_BYTES);
    (from..bytes.len()).step_by(LENGTH_WORD_BYTES).find(|&offset| {
        let Ok((record, end)) = parse_frame(bytes, offset) else { return false };
        let Ok((next, _)) = parse_frame(bytes, end) else { return false };
        next.record_type != TYPE_CRC && crc32c::crc32c_append(record.crc, next.data) == next.crc
    })
}

/// Whether the part of `from..until` within any one sector is all zeros (etcd's `isTornEntry`).
fn has_zero_sector(bytes: &[u8], from: usize, until: usize) -> bool {
    let mut begin = from;
    while begin < until {
        let end = sector_end(begin).min(until);
        if is_zero(&bytes[begin..end]) {
            return true;
        }
        begin = end;
    }
    false
}

fn sector_end(offset: usize) -> usize {
    (offset + 1).next_multiple_of(SECTOR_BYTES)
}

pub(super) fn is_zero(bytes: &[u8]) -> bool {
    // Every start checks the unused megabytes of the last segment; comparing slices is much faster than a loop.
    static ZEROS: [u8; 4096] = [0; 4096];
    bytes.chunks(ZEROS.len()).all(|chunk| *chunk == ZEROS[..chunk.len()])
}
