//! What each chunk of the key table knows about its existing keys, so that a range can count or pass over them without
//! visiting each.

use std::ops::Bound;

use super::{Chunk, KeyEntry, KeyTable, up_to};
use crate::kv::stamps::Stamp;
use crate::revision::Revision;

/// The lowest and the highest of some main revisions. `low` is above `high` if there are none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Extremes {
    pub(crate) low: i64,
    pub(crate) high: i64,
}

impl Default for Extremes {
    fn default() -> Self {
        Self { low: i64::MAX, high: i64::MIN }
    }
}

impl Extremes {
    fn add(&mut self, revision: i64) {
        *self = Self { low: self.low.min(revision), high: self.high.max(revision) };
    }

    fn has_at_an_end(self, revision: i64) -> bool {
        revision == self.low || revision == self.high
    }
}

/// The keys of a chunk that currently exist.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LiveKeys {
    pub(crate) count: usize,
    /// No key was created or deleted after this main revision.
    pub(super) changed: i64,
    pub(crate) create_revisions: Extremes,
    pub(crate) mod_revisions: Extremes,
}

impl LiveKeys {
    pub(super) fn of(entries: &[KeyEntry]) -> Self {
        let mut live = Self::default();
        for stamp in entries.iter().map(KeyEntry::latest) {
            live.changed = live.changed.max(stamp.revision.main);
            if !stamp.is_tombstone() {
                live.count += 1;
                live.include(&stamp);
            }
        }
        live
    }

    /// Updates the summary after one of `entries` was added or changed. `previous` is the key's put that `latest`
    /// replaces, if the key existed.
    #[inline]
    pub(super) fn record(&mut self, previous: Option<Stamp>, latest: Stamp, entries: &[KeyEntry]) {
        let is_live = !latest.is_tombstone();
        if is_live != previous.is_some() {
            self.count = if is_live { self.count + 1 } else { self.count - 1 };
            self.changed = self.changed.max(latest.revision.main);
        }

        // Only the other entries can tell what takes the place of an extreme that is gone. A put is never older than
        // the highest mod revision, and keeps the key's create revision.
        let removes_extreme = previous.is_some_and(|previous| match is_live {
            true => previous.revision.main == self.mod_revisions.low,
            false => {
                self.mod_revisions.has_at_an_end(previous.revision.main)
                    || self.create_revisions.has_at_an_end(previous.create_revision)
            }
        });
        if removes_extreme {
            *self = Self { changed: self.changed, ..Self::of(entries) };
        } else if is_live {
            self.include(&latest);
        }
    }

    fn include(&mut self, put: &Stamp) {
        self.create_revisions.add(put.create_revision);
        self.mod_revisions.add(put.revision.main);
    }
}

/// The entries that an interval has in one chunk.
pub(crate) struct Group<'a> {
    /// Never empty.
    pub(crate) entries: &'a [KeyEntry],
    chunk: &'a Chunk,
}

impl Group<'_> {
    /// The summary of the group's keys just before revision `before`. `None` if the group is only a part of its chunk,
    /// or if any of its keys has changed since.
    #[inline]
    pub(crate) fn live_before(&self, before: Revision) -> Option<&LiveKeys> {
        let Chunk { entries, live, .. } = self.chunk;
        let is_unchanged = live.changed.max(live.mod_revisions.high) < before.main;
        (is_unchanged && self.entries.len() == entries.len()).then_some(live)
    }
}

impl KeyTable {
    /// The entries from `from` up to `end`, chunk by chunk.
    ///
    /// # Panics
    /// If `end` precedes `from`.
    pub(crate) fn groups<'a, 'k>(
        &'a self,
        from: &'k [u8],
        end: Bound<&'k [u8]>,
    ) -> impl DoubleEndedIterator<Item = Group<'a>> + use<'a, 'k> {
        let chunks = self.chunks.range::<[u8], _>((Bound::Included(self.bound_of(from)), end)).map(|(_, chunk)| chunk);

        // Only the first and the last chunk can have keys outside the interval, so only their keys are compared with
        // its ends.
        let (first, last) = (chunks.clone().next(), chunks.clone().next_back());
        chunks.filter_map(move |chunk| {
            let is = |other: Option<&Chunk>| other.is_some_and(|other| std::ptr::eq(other, chunk));
            let entries = &chunk.entries[if is(first) { chunk.position_of(from) } else { 0 }..];
            let entries = if is(last) { up_to(entries, end) } else { entries };
            (!entries.is_empty()).then_some(Group { entries, chunk })
        })
    }
}
