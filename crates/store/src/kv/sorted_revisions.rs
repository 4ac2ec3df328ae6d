//! Sorts revisions for compactions and hashes. The index lists them by key, but the backend stores them by revision.
//!
//! One large sort would block the writer, so each step adds a sorted run, and the runs are merged one revision at a
//! time. The revisions are packed into a few bytes each, as they are in the index.

use std::cmp::Reverse;
use std::collections::binary_heap::{BinaryHeap, PeekMut};

use bytes::Bytes;
use prost::encoding::{decode_varint, encode_varint};

use crate::revision::Revision;

/// Revisions, each with whether it is a tombstone.
#[derive(Default)]
pub(super) struct SortedRevisions {
    runs: BinaryHeap<Reverse<Run>>,
    pub(super) added: u64,
    pub(super) taken: u64,
}

/// The sorted revisions that one step has found. Runs are ordered by `next`, their lowest revision, which
/// no two runs share.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Run {
    next: (Revision, bool),
    /// The revisions after `next`. Each is two varints: how far its main revision is above the preceding one, and its
    /// sub revision with a further, lowest bit for a tombstone.
    rest: Bytes,
}

impl Run {
    fn of(sorted: &[(Revision, bool)]) -> Option<Self> {
        let mut rest = Vec::new();
        for ((before, _), (revision, is_tombstone)) in sorted.iter().zip(sorted.get(1..)?) {
            encode_varint(revision.main.abs_diff(before.main), &mut rest);
            encode_varint(revision.sub.unsigned_abs() << 1 | u64::from(*is_tombstone), &mut rest);
        }
        Some(Self { next: sorted[0], rest: Bytes::copy_from_slice(&rest) })
    }

    fn unpack_following(&mut self) -> Option<(Revision, bool)> {
        let distance = decode_varint(&mut self.rest).ok()?.cast_signed();
        let sub = decode_varint(&mut self.rest).ok()?.cast_signed();
        Some((Revision::new(self.next.0.main + distance, sub >> 1), sub & 1 == 1))
    }
}

impl SortedRevisions {
    pub(super) fn add(&mut self, mut revisions: Vec<(Revision, bool)>) {
        assert_eq!(self.taken, 0, "all revisions are added before the first is taken");
        self.added += revisions.len() as u64;
        revisions.sort_unstable();
        self.runs.extend(Run::of(&revisions).map(Reverse));
    }

    /// Removes and returns the lowest revision.
    pub(super) fn take(&mut self) -> Option<(Revision, bool)> {
        let mut lowest = self.runs.peek_mut()?;
        self.taken += 1;
        let Reverse(run) = &mut *lowest;
        match run.unpack_following() {
            Some(next) => Some(std::mem::replace(&mut run.next, next)),
            None => Some(PeekMut::pop(lowest).0.next),
        }
    }

    /// Removes all revisions up to `wanted`, and returns whether that was one of them.
    pub(super) fn take_through(&mut self, wanted: Revision) -> bool {
        let mut last = None;
        while self.runs.peek().is_some_and(|Reverse(run)| run.next.0 <= wanted) {
            last = self.take();
        }
        last.is_some_and(|(revision, _)| revision == wanted)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn revisions_are_taken_in_ascending_order() {
        let mut sorted = SortedRevisions::default();
        for run in [vec![9, 2, 5], vec![], vec![7], vec![1, 8, 3, 6, 4]] {
            sorted.add(run.into_iter().map(|main| (Revision::new(main << 20, main << 28), main % 3 == 1)).collect());
        }
        let taken: Vec<(Revision, bool)> = std::iter::from_fn(|| sorted.take()).collect();
        let expected: Vec<(Revision, bool)> =
            (1..=9).map(|main| (Revision::new(main << 20, main << 28), main % 3 == 1)).collect();
        assert_eq!(taken, expected);
        assert!(sorted.is_empty());
    }

    #[test]
    fn a_revision_is_found_although_earlier_ones_were_never_asked_for() {
        let mut sorted = SortedRevisions::default();
        for run in [[6, 2], [3, 7]] {
            sorted.add(run.map(|main| (Revision::new(main, 0), false)).to_vec());
        }
        let found = [1, 3, 4, 6, 8].map(|main| sorted.take_through(Revision::new(main, 0)));
        assert_eq!(found, [false, true, false, true, false]);
    }
}
