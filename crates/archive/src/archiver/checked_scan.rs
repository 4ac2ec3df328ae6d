//! Reads a range of revisions from the backend in pieces, and compares each piece with the store's index. A damaged
//! page can hide records, although all records that are read have valid checksums.

use kvorum_store::{BackendError, Census, Revision};

use super::context::Context;
use crate::source;

pub(super) struct CheckedScan {
    next: Option<Revision>,
    last: i64,
    census: Census,
}

#[derive(PartialEq, Eq)]
pub(super) enum Piece {
    Read,
    /// The whole range was read before.
    End,
    /// A compaction has reached the piece, so its records may be incomplete.
    Compacted,
}

impl CheckedScan {
    /// For the revisions above `after`, up to `last`.
    pub(super) fn new(after: i64, last: i64) -> Self {
        Self { next: Some(Revision::after(after)), last, census: Census::beginning_at(after + 1) }
    }

    /// Passes the next records to `visit`, as many as fit into an object. Use them only if the result is
    /// [`Piece::Read`].
    pub(super) fn read_piece(
        &mut self,
        context: &Context,
        mut visit: impl FnMut(Revision, bool, &[u8]),
    ) -> Result<Piece, BackendError> {
        let Some(first) = self.next.filter(|first| first.main <= self.last) else { return Ok(Piece::End) };
        let until = Revision::after(self.last);
        let count = |revision, tombstone, value: &[u8]| {
            self.census.record(revision, tombstone, value);
            visit(revision, tombstone, value);
        };
        let scanned = source::scan(context.member.backend(), first, until, context.config.object_bytes, count)?;
        if scanned.compacted >= first.main {
            return Ok(Piece::Compacted);
        }

        context.member.reader().check_census(&mut self.census, scanned.next.unwrap_or(until).main)?;
        self.next = scanned.next;
        Ok(Piece::Read)
    }
}
