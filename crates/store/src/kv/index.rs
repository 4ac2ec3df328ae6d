//! The key index: the revisions of every key, and the current value if it fits the memory budget.

use std::ops::{Bound, ControlFlow};

pub(crate) use super::key_entry::KeyEntry;
pub(crate) use super::stamps::Stamp;

use kvorum_api::LeaseId;

use super::change_counts::ChangeCounts;
use super::key_entry::Compacted;
use super::key_order::key_order;
use super::key_table::{Counted, Entries, Group, KeyTable, Retention};
use super::sample::RecordSample;
use crate::event::checked_key_of;
use crate::keyspace::key_value::frame_len;
use crate::revision::{KvBytes, Revision};

/// How many items one step of counting keys reads before it releases the index lock. An item is an index entry, or the
/// saved count of a group of keys (a chunk or a span of the key table).
const COUNT_STEP_EFFORT: usize = 1_000;

/// The state of a key just before a put or deletion replaced it.
pub(crate) struct Overwritten {
    pub(crate) stamp: Stamp,
    pub(crate) value: Option<KvBytes>,
    pub(crate) lease: LeaseId,
}

/// What one call of [`Index::delete_some`] has deleted.
#[derive(Default)]
pub(crate) struct DeletedKeys {
    pub(crate) count: usize,
    /// The size of the encoded tombstones of the deleted keys.
    pub(crate) record_bytes: usize,
    pub(crate) first_key: Vec<u8>,
    pub(crate) last_key: Vec<u8>,
    /// The lease that each deleted key had, or `NONE`, in key order. The list ends with the last key that had a lease.
    /// It stays empty when a lease is revoked, because that whole lease is removed.
    pub(crate) leases: Vec<LeaseId>,
    /// Deleted keys that the same log entry had put with a lease, each with that lease. `leases` has `NONE` for these
    /// keys.
    pub(crate) just_attached: Vec<(Box<[u8]>, LeaseId)>,
}

#[derive(Debug)]
pub(crate) struct Index {
    keys: KeyTable,
    changes: ChangeCounts,
    pub(crate) sample: RecordSample,
    /// The main revisions of the empty records that a revision jump or `snapshot restore --bump-revision` has written.
    /// They belong to no key, and only a newer one removes them.
    pub(crate) empty_records: Vec<i64>,
    /// The number of existing keys, including the changes of the log entry that is being applied.
    live_keys_so_far: u64,
    /// The number of existing keys at the last complete revision, which readers see.
    live_keys: u64,
    /// The sum of [`KeyEntry::resident_bytes`].
    pub(crate) resident_bytes: u64,
    /// The part of `resident_bytes` that the last compaction has left for keys that were deleted at its very revision.
    pub(crate) lingering_bytes: u64,
    value_bytes: u64,
    pub(crate) value_bytes_max: u64,
    /// Where [`crate::Reader::set_value_budget`] goes on freeing values.
    pub(crate) next_freed_stripe: usize,
    /// The size of all values that [`Self::give_up_some_values`] has freed; `None` if it was never called.
    freed_value_bytes: Option<u64>,
}

impl Index {
    pub(crate) fn new(value_bytes_max: u64) -> Self {
        Self {
            keys: KeyTable::new(),
            changes: ChangeCounts::default(),
            sample: RecordSample::default(),
            empty_records: Vec::new(),
            live_keys_so_far: 0,
            live_keys: 0,
            resident_bytes: 0,
            lingering_bytes: 0,
            value_bytes: 0,
            value_bytes_max,
            next_freed_stripe: 0,
            freed_value_bytes: None,
        }
    }

    pub(crate) fn live_keys(&self) -> u64 {
        self.live_keys
    }

    /// Publishes the number of keys once a log entry has made all its changes.
    pub(crate) fn complete(&mut self) {
        self.live_keys = self.live_keys_so_far;
    }

    pub(crate) fn value_bytes(&self) -> u64 {
        self.value_bytes
    }

    pub(crate) fn freed_value_bytes(&self) -> u64 {
        self.freed_value_bytes.unwrap_or(0)
    }

    /// Whether a value of this size may be loaded. Once values were freed, their room belongs to the index of a
    /// received database.
    pub(crate) fn has_room_to_load(&self, bytes: usize) -> bool {
        self.freed_value_bytes.is_none() && self.value_bytes + bytes as u64 <= self.value_bytes_max
    }

    /// Keeps the stored `KeyValue` of `revision` in memory, unless its key has changed since that revision.
    pub(crate) fn load_value(&mut self, revision: Revision, value: KvBytes) {
        if let Some(entry) = checked_key_of(&value).and_then(|key| self.keys.get_mut(key))
            && entry.lacks_value()
            && entry.latest().revision == revision
        {
            self.value_bytes += value.len() as u64;
            entry.set_value(value);
        }
    }

    #[inline]
    pub(crate) fn entry(&self, key: &[u8]) -> Option<&KeyEntry> {
        self.keys.get(key)
    }

    /// The keys of an interval in order; an interval that ends before it begins is empty.
    pub(crate) fn range<'a, 'e>(&'a self, interval: &Interval<'e>) -> Entries<'a, 'e> {
        let from = interval.from;
        match interval.end {
            IntervalEnd::Single => self.keys.single(from),
            IntervalEnd::Open => self.keys.range(from, Bound::Unbounded),
            IntervalEnd::Before(end) if from < end => self.keys.range(from, Bound::Excluded(end)),
            IntervalEnd::Before(_) => Entries::empty(),
        }
    }

    /// The keys of an interval in groups of neighbours, each of which may have a summary.
    pub(crate) fn groups<'a, 'k>(
        &'a self,
        interval: &Interval<'k>,
    ) -> impl DoubleEndedIterator<Item = Group<'a>> + use<'a, 'k> {
        let is_empty = matches!(interval.end, IntervalEnd::Before(end) if end <= interval.from);
        (!is_empty).then(|| self.keys.groups(interval.from, interval.end_bound())).into_iter().flatten()
    }

    /// Runs one bounded step of counting the keys of `interval` that existed just before revision `before`.
    pub(crate) fn count(&self, interval: &Interval<'_>, before: Revision) -> Counted<'_> {
        match interval.end {
            IntervalEnd::Before(end) if end <= interval.from => Counted::default(),
            _ => self.keys.count(interval.from, interval.end_bound(), before, COUNT_STEP_EFFORT),
        }
    }

    /// The number of chunks (groups of neighbouring keys) in the index, as a measure of how long a walk through all
    /// keys takes.
    pub(crate) fn chunks(&self) -> usize {
        self.keys.chunks()
    }

    /// The approximate number of chunks (groups of neighbouring keys) that come after `key` in the index.
    pub(crate) fn chunks_after(&self, key: &[u8]) -> usize {
        self.keys.chunks_after(key)
    }

    /// Applies a put. `encode` builds the `KeyValue` from the key's new create revision and version. Returns that
    /// `KeyValue` and, if the key existed, its previous state.
    pub(crate) fn put(
        &mut self,
        key: &[u8],
        revision: Revision,
        lease: LeaseId,
        encode: impl FnOnce(&Stamp) -> KvBytes,
    ) -> (KvBytes, Option<Overwritten>) {
        self.changes.add(revision.main, 1);
        let Self { keys, live_keys_so_far, resident_bytes, value_bytes, value_bytes_max, .. } = self;
        let (value, overwritten) = keys.update(key, |found| {
            let Some(entry) = found else {
                let stamp = Stamp { revision, create_revision: revision.main, version: 1 };
                let value = encode(&stamp);
                let kept = keep_within_budget(value_bytes, *value_bytes_max, &value);
                let entry = KeyEntry::new(key, kept, stamp, lease);
                *resident_bytes += entry.resident_bytes();
                *live_keys_so_far += 1;
                return (Some(entry), (value, None));
            };

            let previous = entry.latest();
            let existed = !previous.is_tombstone();
            let create_revision = if existed { previous.create_revision } else { revision.main };
            let stamp = Stamp { revision, create_revision, version: previous.version + 1 };
            let value = encode(&stamp);

            *value_bytes -= entry.value_bytes();
            let kept = keep_within_budget(value_bytes, *value_bytes_max, &value);
            let old_lease = entry.lease();
            let old_value = counting(resident_bytes, entry, |entry| {
                entry.set_lease(lease);
                entry.push(stamp, kept)
            });
            if !existed {
                *live_keys_so_far += 1;
            }

            let overwritten = existed.then_some(Overwritten { stamp: previous, value: old_value, lease: old_lease });
            (None, (value, overwritten))
        });

        self.sample.add(revision, key, value.len(), false);
        (value, overwritten)
    }

    /// Deletes a key. Returns the tombstone record that `encode` creates, and the key's previous state. Returns `None`
    /// if the key does not exist.
    pub(crate) fn delete(
        &mut self,
        key: &[u8],
        revision: Revision,
        encode: impl FnOnce() -> KvBytes,
    ) -> Option<(KvBytes, Overwritten)> {
        self.keys.update(key, |found| {
            let Some(entry) = found.filter(|entry| entry.is_live()) else { return (None, None) };
            let previous = entry.latest();
            self.value_bytes -= entry.value_bytes();
            let tombstone = encode();
            let lease = entry.lease();
            let value = counting(&mut self.resident_bytes, entry, |entry| {
                let value = entry.push(Stamp::tombstone(revision), None);
                entry.set_lease(LeaseId::NONE);
                value
            });
            self.live_keys_so_far -= 1;
            self.changes.add(revision.main, 1);
            self.sample.add(revision, key, tombstone.len(), true);
            (None, Some((tombstone, Overwritten { stamp: previous, value, lease })))
        })
    }

    /// Runs one step of a bulk deletion: visits the first `limit` keys of `interval` and deletes them, with sub
    /// revisions that count up from `first`.
    ///
    /// If `revoked` is not `NONE`, only the keys of that lease are deleted. Returns the key to continue with, or `None`
    /// at the end.
    pub(crate) fn delete_some(
        &mut self,
        interval: &Interval<'_>,
        revoked: LeaseId,
        first: Revision,
        mut limit: usize,
        deleted: &mut DeletedKeys,
    ) -> Option<Box<[u8]>> {
        /// With long keys, a step ends early.
        const DELETED_BYTES_MAX: usize = 1 << 20;

        deleted.count = 0;
        deleted.record_bytes = 0;
        deleted.leases.clear();

        let resume = self.keys.change_slices(interval.from, interval.end_bound(), |entries| {
            KeyEntry::prefetch(&entries[..limit.min(entries.len())]);
            for entry in entries {
                if limit == 0 || deleted.record_bytes >= DELETED_BYTES_MAX {
                    return ControlFlow::Break(entry.key().into());
                }
                limit -= 1;

                let lease = entry.lease();
                if !entry.is_live() || (revoked != LeaseId::NONE && lease != revoked) {
                    continue;
                }

                if lease != revoked && entry.latest().revision.main == first.main {
                    deleted.just_attached.push((entry.key().into(), lease));
                } else if lease != revoked {
                    deleted.leases.resize(deleted.count, LeaseId::NONE);
                    deleted.leases.push(lease);
                }

                if deleted.count == 0 {
                    entry.key().clone_into(&mut deleted.first_key);
                }
                entry.key().clone_into(&mut deleted.last_key);
                deleted.record_bytes += frame_len(entry.key().len());
                self.value_bytes -= entry.value_bytes();
                self.live_keys_so_far -= 1;
                let revision = Revision::new(first.main, first.sub + deleted.count as i64);
                counting(&mut self.resident_bytes, entry, |entry| entry.delete_in_place(revision));
                self.sample.add(revision, entry.key(), frame_len(entry.key().len()), true);
                deleted.count += 1;
            }
            ControlFlow::Continue(())
        });

        if deleted.count > 0 {
            self.changes.add(first.main, deleted.count as u64);
        }
        resume
    }

    /// Frees the values that [`Self::delete_some`] has left in memory, for the keys from `first` to `last` inclusive.
    pub(crate) fn free_deleted_values(&mut self, first: &[u8], last: &[u8]) {
        self.keys.change_slices::<()>(first, Bound::Included(last), |entries| {
            KeyEntry::prefetch(entries);
            entries
                .iter_mut()
                .for_each(|entry| counting(&mut self.resident_bytes, entry, KeyEntry::free_deleted_value));
            ControlFlow::Continue(())
        });
    }

    /// Frees those values of one chunk of keys, from key `from` on, that `is_meant` chooses. Returns the key to
    /// continue with, or `None` at the end of the index.
    pub(crate) fn free_some_values(
        &mut self,
        from: &[u8],
        mut is_meant: impl FnMut(&KeyEntry) -> bool,
    ) -> Option<Box<[u8]>> {
        let mut has_begun = false;
        self.keys.change_slices(from, Bound::Unbounded, |entries| {
            if has_begun && let Some(next) = entries.first() {
                return ControlFlow::Break(next.key().into());
            }
            for entry in entries {
                if is_meant(entry) {
                    self.value_bytes -= entry.value_bytes();
                    entry.free_value();
                }
                has_begun = true;
            }
            ControlFlow::Continue(())
        })
    }

    /// Frees cached values like [`Self::free_some_values`], so that the index of the leader's snapshot fits. Adds
    /// the memory that the keys still take to `kept_bytes`.
    pub(crate) fn give_up_some_values(&mut self, from: &[u8], kept_bytes: &mut u64) -> Option<Box<[u8]>> {
        let before = self.value_bytes;
        let next = self.free_some_values(from, |entry| {
            *kept_bytes += entry.memory_bytes() as u64;
            true
        });
        *self.freed_value_bytes.get_or_insert(0) += before - self.value_bytes;
        next
    }

    /// Runs one step of compacting the index to revision `at`, starting at key `from`. The step ends after about
    /// `limit` keys and dropped revisions; `on_dropped` receives each dropped revision. Returns the key to continue
    /// with, or `None` at the end of the index.
    pub(crate) fn compact(
        &mut self,
        from: &[u8],
        limit: usize,
        at: i64,
        on_dropped: &mut dyn FnMut(&Stamp),
    ) -> Option<Box<[u8]>> {
        let changes = &mut self.changes;
        let sample = &mut self.sample;
        changes.forget_before(at);
        let on_dropped = &mut |stamp: &Stamp| {
            changes.record_dropped(stamp.revision);
            sample.remove(stamp.revision);
            on_dropped(stamp);
        };

        if from.is_empty() {
            self.lingering_bytes = 0;
        }
        let mut effort = 0;
        self.keys.retain_from(from, at, |entry| {
            if effort >= limit {
                return None;
            }
            effort += 1;
            match counting(&mut self.resident_bytes, entry, |entry| entry.compact(at, limit, on_dropped)) {
                Compacted::Complete(dropped) => {
                    effort += dropped;
                    if entry.is_deleted_at(at) {
                        self.lingering_bytes += entry.resident_bytes();
                    }
                    Some(Retention::Keep)
                }
                Compacted::Partial => None,
                Compacted::Removed => {
                    debug_assert!(!entry.is_live(), "a compaction removes no key that exists");
                    self.resident_bytes -= entry.resident_bytes();
                    Some(Retention::Remove)
                }
            }
        })
    }

    /// Builds an index from revisions in any order, each given as a `KeyEntry` with just that revision. Sorting is fast
    /// if the revisions fit into the CPU cache.
    pub(crate) fn from_revisions(revisions: impl Iterator<Item = KeyEntry>, value_bytes_max: u64) -> Self {
        const PREFETCHED_ENTRIES: usize = 128;
        let mut entries: Vec<Option<KeyEntry>> = revisions.map(Some).collect();
        let keys: Vec<&[u8]> = entries.iter().flatten().map(KeyEntry::key).collect();
        let revision = |position: usize| entries[position].as_ref().map(|entry| entry.latest().revision);
        let order = key_order(keys.len(), |position| keys[position], revision);

        let revisions = order.chunks(PREFETCHED_ENTRIES).flat_map(|positions| {
            let take = |position: &usize| entries[*position].take().expect("each position occurs once");
            let next: Vec<KeyEntry> = positions.iter().map(take).collect();
            KeyEntry::prefetch(&next);
            next
        });

        // Merge the revisions of each key, which are adjacent after sorting, into one index entry.
        let mut revisions = revisions.peekable();
        let entries = std::iter::from_fn(|| {
            let mut entry = revisions.next()?;
            while let Some(later) = revisions.next_if(|later| later.key() == entry.key()) {
                let older = entry.absorb(&later);
                assert!(older.is_empty(), "the revisions of a key are sorted");
            }
            Some(entry)
        });
        Self::from_sorted(entries, value_bytes_max)
    }

    /// Builds an index from one entry for each key, in key order and without values.
    pub(crate) fn from_sorted(entries: impl Iterator<Item = KeyEntry>, value_bytes_max: u64) -> Self {
        let mut index = Self::new(value_bytes_max);
        index.keys = KeyTable::from_sorted(entries.inspect(|entry| {
            index.live_keys_so_far += u64::from(entry.is_live());
        }));
        index.complete();
        index
    }

    /// The entries in key order. The index's memory is freed as they are taken.
    pub(crate) fn into_entries(self) -> impl Iterator<Item = KeyEntry> {
        self.keys.into_entries()
    }

    /// Joins indexes that cover disjoint ranges of keys. `parts` must be in key order, and without values.
    pub(crate) fn join(parts: Vec<Self>, value_bytes_max: u64) -> Self {
        let live_keys = parts.iter().map(Self::live_keys).sum();
        let keys = KeyTable::join(parts.into_iter().map(|part| part.keys));
        Self { keys, live_keys_so_far: live_keys, live_keys, ..Self::new(value_bytes_max) }
    }

    /// Counts the memory, and the changes of each revision from the compact revision `first` on, once the index is
    /// built from a database.
    pub(crate) fn count_contents(&mut self, first: i64) {
        self.changes.forget_before(first);
        for entry in self.keys.range(&[], Bound::Unbounded) {
            self.resident_bytes += entry.resident_bytes();
            if entry.is_deleted_at(first) {
                self.lingering_bytes += entry.resident_bytes();
            }
            let mains = entry.newest_first().map(|stamp| stamp.revision.main);
            mains.take_while(|main| *main >= first).for_each(|main| self.changes.add(main, 1));
        }
    }

    pub(crate) fn changes(&self) -> &ChangeCounts {
        &self.changes
    }

    pub(crate) fn entries_mut(&mut self) -> impl Iterator<Item = &mut KeyEntry> {
        self.keys.iter_mut()
    }
}

/// Changes an entry, and keeps the sum of its resident bytes current.
#[inline]
fn counting<T>(resident_bytes: &mut u64, entry: &mut KeyEntry, change: impl FnOnce(&mut KeyEntry) -> T) -> T {
    *resident_bytes -= entry.resident_bytes();
    let changed = change(entry);
    *resident_bytes += entry.resident_bytes();
    changed
}

/// Returns `value` and adds its size to `value_bytes`, if the memory budget for values has room for it.
fn keep_within_budget(value_bytes: &mut u64, value_bytes_max: u64, value: &KvBytes) -> Option<KvBytes> {
    let total = *value_bytes + value.len() as u64;
    (total <= value_bytes_max).then(|| {
        *value_bytes = total;
        value.clone()
    })
}

/// An interval of keys: from `from` up to the end that etcd's `range_end` specifies.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Interval<'a> {
    pub(crate) from: &'a [u8],
    pub(crate) end: IntervalEnd<'a>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum IntervalEnd<'a> {
    /// Only the key itself: `range_end` is absent.
    Single,
    Before(&'a [u8]),
    /// All keys from the start on: `range_end` is one zero byte.
    Open,
}

impl<'a> Interval<'a> {
    pub(crate) fn new(key: &'a [u8], range_end: &'a [u8]) -> Self {
        let end = match range_end {
            [] => IntervalEnd::Single,
            [0] => IntervalEnd::Open,
            end => IntervalEnd::Before(end),
        };
        Self { from: key, end }
    }

    fn end_bound(&self) -> Bound<&'a [u8]> {
        match self.end {
            IntervalEnd::Single => Bound::Included(self.from),
            IntervalEnd::Before(end) => Bound::Excluded(end),
            IntervalEnd::Open => Bound::Unbounded,
        }
    }

    pub(crate) fn is_single(&self) -> bool {
        self.end == IntervalEnd::Single
    }
}
