//! What each chunk of the key table knows about its existing keys, so that a range can count or pass over them without
//! visiting each.

use std::ops::Bound;
use std::sync::OnceLock;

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

/// The range of the create revisions and of the mod revisions of some existing keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct RevisionBounds {
    pub(crate) create_revisions: Extremes,
    pub(crate) mod_revisions: Extremes,
}

impl RevisionBounds {
    fn of(entries: &[KeyEntry]) -> Self {
        let mut bounds = Self::default();
        entries.iter().map(KeyEntry::latest).for_each(|stamp| bounds.include(&stamp));
        bounds
    }

    fn include(&mut self, stamp: &Stamp) {
        if !stamp.is_tombstone() {
            self.create_revisions.add(stamp.create_revision);
            self.mod_revisions.add(stamp.revision.main);
        }
    }

    /// Whether a bound may narrow when `latest` replaces the put `previous`. A put is never older than the highest mod
    /// revision, and keeps the key's create revision.
    fn may_narrow(&self, previous: Stamp, latest: Stamp) -> bool {
        if latest.is_tombstone() {
            self.mod_revisions.has_at_an_end(previous.revision.main)
                || self.create_revisions.has_at_an_end(previous.create_revision)
        } else {
            previous.revision.main == self.mod_revisions.low
        }
    }
}

/// The keys of a chunk that currently exist.
#[derive(Debug, Default)]
pub(super) struct LiveKeys {
    pub(super) count: usize,
    /// No key was created or deleted after this main revision.
    pub(super) changed: i64,
    /// No key was put or deleted after this main revision.
    written: i64,
    /// A write that may narrow the bounds leaves it to the next reader to compute them again. Keys that are updated in
    /// turn, like the leases of Kubernetes nodes, would otherwise cost a pass over the chunk for every put.
    bounds: OnceLock<RevisionBounds>,
}

impl LiveKeys {
    pub(super) fn of(entries: &[KeyEntry]) -> Self {
        let mut count = 0;
        let mut written = 0;
        let mut bounds = RevisionBounds::default();
        for stamp in entries.iter().map(KeyEntry::latest) {
            count += usize::from(!stamp.is_tombstone());
            written = written.max(stamp.revision.main);
            bounds.include(&stamp);
        }
        Self { count, changed: written, written, bounds: bounds.into() }
    }

    /// Updates the summary after a key was added or changed. `previous` is the key's put that `latest` replaces, if the
    /// key existed.
    #[inline]
    pub(super) fn record(&mut self, previous: Option<Stamp>, latest: Stamp) {
        self.written = self.written.max(latest.revision.main);
        let is_live = !latest.is_tombstone();
        if is_live != previous.is_some() {
            self.count = if is_live { self.count + 1 } else { self.count - 1 };
            self.changed = self.changed.max(latest.revision.main);
        }

        let Some(bounds) = self.bounds.get_mut() else { return };
        if previous.is_some_and(|previous| bounds.may_narrow(previous, latest)) {
            self.bounds.take();
        } else {
            bounds.include(&latest);
        }
    }
}

/// The number of existing keys in a chunk (a run of neighbouring keys), and their lowest and highest revisions.
#[derive(Clone, Copy)]
pub(crate) struct Summary<'a>(&'a Chunk);

impl<'a> Summary<'a> {
    pub(crate) fn count(self) -> usize {
        self.0.live.count
    }

    pub(crate) fn bounds(self) -> &'a RevisionBounds {
        self.0.live.bounds.get_or_init(|| RevisionBounds::of(&self.0.entries))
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
    pub(crate) fn live_before(&self, before: Revision) -> Option<Summary<'_>> {
        let Chunk { entries, live, .. } = self.chunk;
        (live.written < before.main && self.entries.len() == entries.len()).then_some(Summary(self.chunk))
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

#[cfg(test)]
mod tests {
    use kvorum_api::LeaseId;

    use super::*;

    fn put(table: &mut KeyTable, key: u8, main: i64) {
        let stamp = Stamp { revision: Revision::new(main, 0), create_revision: key.into(), version: 1 };
        table.update(&[key], |found| match found {
            Some(entry) => (None, drop(entry.push(Stamp { version: entry.latest().version + 1, ..stamp }, None))),
            None => (Some(KeyEntry::new(&[key], None, stamp, LeaseId::NONE)), ()),
        });
    }

    #[test]
    fn a_put_of_the_oldest_key_leaves_the_new_bounds_to_the_next_reader() {
        let mut table = KeyTable::new();
        for key in 1..=10 {
            put(&mut table, key, key.into());
        }

        for (key, main) in (1..=10).cycle().zip(11..40) {
            put(&mut table, key, main);
            let group = table.groups(b"", Bound::Unbounded).next().expect("the keys fit one chunk");
            assert_eq!(group.chunk.live.bounds.get(), None, "the put has read the other keys");
            assert!(group.live_before(Revision::new(main, 0)).is_none());

            let summary = group.live_before(Revision::after(main)).expect("nothing has changed since");
            assert_eq!(summary.bounds().mod_revisions, Extremes { low: main - 9, high: main });
            assert_eq!(summary.bounds().create_revisions, Extremes { low: 1, high: 10 });
        }
    }
}
