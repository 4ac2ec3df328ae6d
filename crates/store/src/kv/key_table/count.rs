//! Counts the keys of an interval at a revision. Every reply to a range has that number, whatever its limit, so it must not
//! cost a visit of each key: a chunk in which no key was created or deleted since that revision knows it.

use std::ops::Bound;

use super::{KeyEntry, KeyTable, up_to};
use crate::revision::Revision;

/// The keys of a chunk that exist now.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LiveKeys {
    count: usize,
    /// No key was created or deleted after this main revision.
    changed: i64,
}

impl LiveKeys {
    pub(super) fn of(entries: &[KeyEntry]) -> Self {
        let count = entries.iter().filter(|entry| entry.is_live()).count();
        let changed = entries.iter().map(|entry| entry.latest().revision.main).max().unwrap_or_default();
        Self { count, changed }
    }

    /// `entry` is new, or has got a new revision.
    #[inline]
    pub(super) fn note(&mut self, was_live: bool, entry: &KeyEntry) {
        if entry.is_live() != was_live {
            self.count = if was_live { self.count - 1 } else { self.count + 1 };
            self.changed = self.changed.max(entry.latest().revision.main);
        }
    }
}

/// The result of one step.
#[derive(Default)]
pub(crate) struct Counted<'a> {
    pub(crate) keys: usize,
    /// The chunks and entries that were read.
    pub(crate) effort: usize,
    /// Where the next step begins, if one is needed.
    pub(crate) resume: Option<&'a [u8]>,
}

impl KeyTable {
    /// Counts the keys of [`Self::range`] that existed just before a revision, with an effort of about `effort_max`.
    ///
    /// # Panics
    /// If `end` precedes `from`.
    pub(crate) fn count(&self, from: &[u8], end: Bound<&[u8]>, before: Revision, effort_max: usize) -> Counted<'_> {
        // Only the first and the last chunk can have keys outside the interval. The keys of the others are not read.
        let last = match end {
            Bound::Included(end) | Bound::Excluded(end) => Some(self.chunk_of(end)),
            Bound::Unbounded => None,
        };
        let mut counted = Counted::default();
        let chunks = self.chunks.range::<[u8], _>((Bound::Included(self.bound_of(from)), end));
        for (position, (bound, chunk)) in chunks.enumerate() {
            if counted.effort >= effort_max {
                counted.resume = Some(bound);
                break;
            }
            counted.effort += 1;
            let mut entries = &chunk.entries[..];
            if position == 0 || last.is_some_and(|last| std::ptr::eq(last, chunk)) {
                entries = up_to(&entries[chunk.position_of(from)..], end);
            } else if chunk.live.changed < before.main {
                counted.keys += chunk.live.count;
                continue;
            }
            counted.keys += entries.iter().filter(|entry| entry.live_before(before).is_some()).count();
            counted.effort += entries.len();
        }
        counted
    }
}
