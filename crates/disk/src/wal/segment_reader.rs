//! Reads a segment file in pieces, so that reading a log of any size takes little memory. A segment has 64 MB, which is
//! more than a small member needs while it runs.

use std::io;
use std::ops::ControlFlow;

use super::record::{LENGTH_WORD_BYTES, RawRecord, TYPE_CRC};
use super::scan::{Scanner, Step, frame_bytes, is_zero};
use super::{CorruptReason, SECTOR_BYTES};
use crate::File;

/// Bytes that are read from a segment at a time, unless a single record is longer.
pub(super) const PIECE_BYTES: usize = 256 * 1024;

/// Where a record begins in a segment, with the running checksum (`chain`) that is needed to verify the record.
#[derive(Clone, Copy, Default)]
pub(super) struct Cursor {
    pub offset: u64,
    pub chain: u32,
}

/// What follows the last readable record of a segment.
pub(super) enum Rest {
    /// Nothing, or only zeros.
    Empty,
    /// What a crash can leave: a torn record, or later sectors of a batch whose first sector never reached the disk.
    /// `bytes` begin at a sector's boundary, and the readable records end at `end` in them.
    Leftovers {
        bytes: Vec<u8>,
        end: usize,
    },
    Corrupt(CorruptReason),
    /// A record that a running member has written in the meantime.
    Record,
}

/// Passes each record from `cursor` on to `visit`, with its offset, and moves `cursor` past it. Returns what `visit`
/// breaks with, or `None` if the readable records end first.
pub(super) fn visit_records<T>(
    file: &dyn File,
    cursor: &mut Cursor,
    mut visit: impl FnMut(&RawRecord<'_>, u64) -> ControlFlow<T>,
) -> io::Result<Option<T>> {
    let length = file.length()?;
    let bytes_from = |offset: u64| usize::try_from(length.saturating_sub(offset)).unwrap_or(usize::MAX);
    let mut piece = vec![0; PIECE_BYTES.min(bytes_from(cursor.offset))];
    loop {
        let began = cursor.offset;
        let read = file.read_at(began, &mut piece)?;
        let mut scanner = Scanner::new(&piece[..read], cursor.chain, false);
        while let Step::Record { record, offset } = scanner.step() {
            if record.record_type == TYPE_CRC {
                scanner.chain = record.crc;
            }
            *cursor = Cursor { offset: began + scanner.offset() as u64, chain: scanner.chain };
            if let ControlFlow::Break(result) = visit(&record, began + offset as u64) {
                return Ok(Some(result));
            }
        }

        // If no record was complete, the next one may be longer than the piece.
        if cursor.offset == began {
            match frame_bytes(&piece[..read]) {
                Some(needed) if piece.len() < needed && needed <= bytes_from(began) => piece.resize(needed, 0),
                _ => return Ok(None),
            }
        }
    }
}

/// Finds out why no record can be read at `cursor`. Reads the rest of the file into memory only if it is not empty.
pub(super) fn examine_rest(file: &dyn File, cursor: Cursor, is_last_segment: bool) -> io::Result<Rest> {
    let length = file.length()?;
    let is_cut_word = (1..LENGTH_WORD_BYTES as u64).contains(&length.saturating_sub(cursor.offset));
    if !is_cut_word && is_zero_until_end(file, cursor.offset, length)? {
        return Ok(Rest::Empty);
    }

    // The rules for torn records are about sectors, so the bytes must begin at a sector's boundary.
    let end = (cursor.offset % SECTOR_BYTES as u64) as usize;
    let sector = cursor.offset - end as u64;
    let rest = usize::try_from(length - sector).map_err(|_| io::Error::from(io::ErrorKind::FileTooLarge))?;
    let mut bytes = vec![0; rest];
    file.read_at(sector, &mut bytes)?;

    Ok(match Scanner::new(&bytes, cursor.chain, is_last_segment).at(end).step() {
        Step::Record { .. } => Rest::Record,
        Step::Corrupt { reason, .. } => Rest::Corrupt(reason),
        Step::End { .. } | Step::Torn { .. } => Rest::Leftovers { bytes, end },
    })
}

fn is_zero_until_end(file: &dyn File, from: u64, length: u64) -> io::Result<bool> {
    visit_pieces(file, from, length, |_, piece| Ok(is_zero(piece)))
}

/// Copies all of `source` to `target`.
pub(super) fn copy(source: &dyn File, target: &dyn File) -> io::Result<()> {
    visit_pieces(source, 0, source.length()?, |offset, piece| target.write_at(offset, piece).map(|()| true)).map(drop)
}

/// Passes the bytes from `from` to `until` to `goes_on`, piece by piece, each with its offset. Returns false as soon as
/// `goes_on` does.
fn visit_pieces(
    file: &dyn File,
    from: u64,
    until: u64,
    mut goes_on: impl FnMut(u64, &[u8]) -> io::Result<bool>,
) -> io::Result<bool> {
    let mut piece =
        vec![0; usize::try_from(until.saturating_sub(from)).map_or(PIECE_BYTES, |all| all.min(PIECE_BYTES))];
    for offset in (from..until).step_by(PIECE_BYTES) {
        let read = file.read_at(offset, &mut piece)?;
        if !goes_on(offset, &piece[..read])? {
            return Ok(false);
        }
    }
    Ok(true)
}
