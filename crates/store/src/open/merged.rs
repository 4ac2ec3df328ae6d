//! Merges indexes that were built from different parts of the same history. Their revisions of a key may interleave,
//! because a database file is not in the order of its revisions.

use std::collections::HashMap;

use super::entry_list::EntryList;
use crate::kv::index::{Index, KeyEntry, Stamp};

/// Inserting into a key's packed revisions rewrites all of them. So late revisions wait until they take this share of
/// the memory of the packed ones.
const LATE_SHARE: usize = 4;

/// A key with fewer bytes of packed revisions inserts late ones at once, because waiting would take more memory.
const PACKED_BYTES_FOR_WAITING: usize = if cfg!(test) { 32 } else { 512 };

#[derive(Default)]
pub(super) struct Merged {
    /// One entry for each key, in key order.
    entries: EntryList,
    /// Revisions that arrived after a newer revision of their key, and are not in its entry yet.
    late: HashMap<Box<[u8]>, Vec<Stamp>>,
}

impl Merged {
    pub(super) fn add(&mut self, part: Index) {
        let mut old = std::mem::take(&mut self.entries).into_prefetched_entries().peekable();

        for entry in part.into_entries() {
            while let Some(lower) = old.next_if(|known| known.key() < entry.key()) {
                self.entries.push(lower);
            }
            let entry = match old.next_if(|known| known.key() == entry.key()) {
                Some(known) => self.merge(known, &entry),
                None => entry,
            };
            self.entries.push(entry);
        }
        old.for_each(|known| self.entries.push(known));
    }

    /// Adds the last part, and returns the index of the whole history.
    pub(super) fn finish(mut self, last: Index, value_bytes_max: u64) -> Index {
        if self.entries.is_empty() {
            return last;
        }
        self.add(last);

        let entries = self.entries.into_entries().map(|mut entry| {
            if entry.packed_bytes() >= PACKED_BYTES_FOR_WAITING
                && let Some(late) = self.late.remove(entry.key())
            {
                entry.insert_older(late);
            }
            entry
        });
        let index = Index::from_sorted(entries, value_bytes_max);
        assert!(self.late.is_empty(), "only keys with many revisions have late ones");
        index
    }

    fn merge(&mut self, mut known: KeyEntry, other: &KeyEntry) -> KeyEntry {
        let mut late = known.absorb(other);
        if late.is_empty() {
            return known;
        }

        if known.packed_bytes() >= PACKED_BYTES_FOR_WAITING {
            let waiting = self.late.entry(known.key().into()).or_default();
            waiting.append(&mut late);
            if size_of_val(&waiting[..]) * LATE_SHARE < known.packed_bytes() {
                return known;
            }
            late = self.late.remove(known.key()).unwrap_or_default();
        }
        known.insert_older(late);
        known
    }
}
