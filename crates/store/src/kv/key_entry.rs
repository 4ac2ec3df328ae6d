//! The index entry of one key: its revisions, and its current value if it fits the memory budget.
//!
//! The revisions are kept flat and in order, each with the data that cannot be derived from its neighbours after a
//! compaction (create revision, version); version 0 marks a tombstone. etcd groups revisions into generations; the
//! results are the same. Example: put at 2, put at 3, delete at 5, put at 7 is `2 v1, 3 v2, 5 v0, 7 v1`.
//!
//! There is one entry for each key of the store, so its size determines the memory cost of the index. The key is not
//! stored next to the value: it is read from the encoded `KeyValue`, or from one that contains only the key.

use std::sync::Arc;

use crate::event::key_of;
use crate::keyspace::key_value::KeyValueParts;
use crate::revision::{KvBytes, Revision};

/// A revision at which a key was put or deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyRevision {
    pub revision: i64,
    /// 0 if the key was deleted.
    pub version: i64,
    /// The last revision before the next change.
    pub last_revision: i64,
}

/// One revision of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Stamp {
    pub(crate) revision: Revision,
    /// Main revision of the put that created the key; 0 for a tombstone.
    pub(crate) create_revision: i64,
    /// Number of puts since the key was created; 0 for a tombstone.
    pub(crate) version: i64,
}

impl Stamp {
    pub(crate) const fn tombstone(revision: Revision) -> Self {
        Self { revision, create_revision: 0, version: 0 }
    }

    pub(crate) const fn is_tombstone(&self) -> bool {
        self.version == 0
    }
}

/// Number of bits below the head in [`KeyEntry::head_and_flag`].
const HEAD_SHIFT: u32 = 8;

/// The head of a key: the three bytes after the first `skipped`, as a number, padded with zeros.
#[inline]
pub(crate) fn head_of(key: &[u8], skipped: usize) -> u32 {
    let byte = |position: usize| key.get(skipped + position).map_or(0, |byte| u32::from(*byte));
    byte(0) << 16 | byte(1) << 8 | byte(2)
}

#[derive(Debug)]
pub(crate) struct KeyEntry {
    /// The encoded `KeyValue` of the latest revision, or one that contains only the key.
    kv: KvBytes,
    main: i64,
    create_revision: i64,
    version: i64,
    sub: u32,
    /// The lowest bit tells whether `kv` holds the value. Above the lowest byte is the head of the key, as chosen by
    /// the table. A search mostly reads heads and not keys, which are elsewhere in memory.
    head_and_flag: u32,
    /// Fields that most keys do not need, so that those keys pay only for a pointer.
    cold: Option<Box<ColdFields>>,
}

// One more word would cost eight megabytes for a million keys.
const _: () = assert!(size_of::<KeyEntry>() <= 56);

#[derive(Debug, Default)]
struct ColdFields {
    /// All earlier revisions in ascending order.
    older: Vec<Stamp>,
    lease: i64,
}

impl KeyEntry {
    /// Creates the entry of a key at its first known revision. If `holds_value`, `kv` is the complete encoded
    /// `KeyValue`; otherwise it may contain only the key.
    ///
    /// # Panics
    /// If a single transaction made 2^32 changes.
    pub(crate) fn new(kv: KvBytes, holds_value: bool, latest: Stamp, lease: i64) -> Self {
        let head_and_flag = u32::from(holds_value);
        let mut entry = Self { kv, main: 0, create_revision: 0, version: 0, sub: 0, head_and_flag, cold: None };
        entry.set_latest(latest);
        entry.set_lease(lease);
        entry
    }

    #[inline]
    pub(crate) fn key(&self) -> &[u8] {
        key_of(&self.kv)
    }

    /// The result of [`head_of`] at the last [`Self::set_head`].
    #[inline]
    pub(crate) fn head(&self) -> u32 {
        self.head_and_flag >> HEAD_SHIFT
    }

    pub(crate) fn set_head(&mut self, skipped: usize) {
        self.head_and_flag = head_of(self.key(), skipped) << HEAD_SHIFT | u32::from(self.holds_value());
    }

    #[inline]
    fn holds_value(&self) -> bool {
        self.head_and_flag & 1 != 0
    }

    #[inline]
    pub(crate) fn latest(&self) -> Stamp {
        let revision = Revision::new(self.main, i64::from(self.sub));
        Stamp { revision, create_revision: self.create_revision, version: self.version }
    }

    #[inline]
    pub(crate) fn is_live(&self) -> bool {
        self.version != 0
    }

    /// The encoded `KeyValue` of the latest revision, if that is a put and its value is in memory.
    #[inline]
    pub(crate) fn value(&self) -> Option<&KvBytes> {
        self.holds_value().then_some(&self.kv)
    }

    /// The value of the revision with this stamp, if that is the latest one and its value is in memory.
    #[inline]
    pub(crate) fn value_at(&self, stamp: &Stamp) -> Option<&KvBytes> {
        self.value().filter(|_| stamp.revision.main == self.main && stamp.revision.sub == i64::from(self.sub))
    }

    /// Bytes of the value in memory.
    pub(crate) fn value_bytes(&self) -> u64 {
        self.value().map_or(0, |value| value.len() as u64)
    }

    /// The lease the key is attached to now, 0 for none.
    pub(crate) fn lease(&self) -> i64 {
        self.cold.as_ref().map_or(0, |cold| cold.lease)
    }

    pub(crate) fn set_lease(&mut self, lease: i64) {
        if lease != self.lease() {
            self.cold.get_or_insert_default().lease = lease;
            self.drop_empty_cold_fields();
        }
    }

    /// The put that was current at `at`, if the key existed then.
    #[inline]
    pub(crate) fn live_at(&self, at: i64) -> Option<Stamp> {
        self.stamp_at(at).filter(|stamp| !stamp.is_tombstone())
    }

    /// The put that was current just before `revision`, if the key existed then.
    #[inline]
    pub(crate) fn live_before(&self, revision: Revision) -> Option<Stamp> {
        self.stamp_before(revision).filter(|stamp| !stamp.is_tombstone())
    }

    /// The last revision with `main <= at`, tombstone or not.
    #[inline]
    pub(crate) fn stamp_at(&self, at: i64) -> Option<Stamp> {
        if self.main <= at {
            return Some(self.latest());
        }
        let older = self.older();
        let end = older.partition_point(|stamp| stamp.revision.main <= at);
        older[..end].last().copied()
    }

    /// The last revision before `revision`, tombstone or not.
    #[inline]
    pub(crate) fn stamp_before(&self, revision: Revision) -> Option<Stamp> {
        let latest = self.latest();
        if latest.revision < revision {
            return Some(latest);
        }
        let older = self.older();
        let end = older.partition_point(|stamp| stamp.revision < revision);
        older[..end].last().copied()
    }

    pub(crate) fn has_revision(&self, revision: Revision) -> bool {
        self.latest().revision == revision
            || self.older().binary_search_by_key(&revision, |stamp| stamp.revision).is_ok()
    }

    /// Adds a newer revision. Returns the previous value if it was in memory.
    pub(crate) fn push(&mut self, stamp: Stamp, kv: KvBytes, holds_value: bool) -> Option<KvBytes> {
        let previous = self.latest();
        assert!(previous.revision < stamp.revision, "revisions of a key must be ascending");
        let older = &mut self.cold.get_or_insert_default().older;
        if older.len() == older.capacity() {
            // Most keys have few revisions; those with many are compacted soon.
            older.reserve_exact(1 + older.len() / 2);
        }
        older.push(previous);
        self.set_latest(stamp);
        let old = std::mem::replace(&mut self.kv, kv);
        let held = self.holds_value();
        self.head_and_flag = self.head_and_flag & !1 | u32::from(holds_value);
        held.then_some(old)
    }

    /// Adds a later revision of the same key, given as an entry of its own.
    pub(crate) fn append(&mut self, next: Self) {
        let (stamp, lease) = (next.latest(), next.lease());
        let holds_value = next.holds_value();
        self.push(stamp, next.kv, holds_value);
        self.set_lease(lease);
    }

    /// Drops the revisions that a compaction at `at` makes unreachable, oldest first and at most `limit`; `on_dropped`
    /// receives each. Of the past only the put that was current at `at` remains, or a tombstone exactly at `at`, which
    /// etcd keeps.
    pub(crate) fn compact(&mut self, at: i64, limit: usize, on_dropped: &mut dyn FnMut(&Stamp)) -> Compacted {
        let unreachable = |stamp: &Stamp| stamp.is_tombstone() && stamp.revision.main < at;
        let older = self.older();
        let latest_is_past = self.main <= at;
        let dropped = if latest_is_past {
            older.len()
        } else {
            let past = older.partition_point(|stamp| stamp.revision.main <= at);
            let keep_one = past > 0 && !unreachable(&older[past - 1]);
            past - usize::from(keep_one)
        };
        self.drop_oldest(dropped.min(limit), on_dropped);
        let latest = self.latest();
        if dropped > limit {
            Compacted::Partial
        } else if latest_is_past && unreachable(&latest) {
            on_dropped(&latest);
            Compacted::Removed
        } else {
            Compacted::Complete(dropped)
        }
    }

    pub(crate) fn newest_first(&self) -> impl Iterator<Item = Stamp> {
        std::iter::once(self.latest()).chain(self.older().iter().rev().copied())
    }

    fn older(&self) -> &[Stamp] {
        self.cold.as_ref().map_or(&[], |cold| &cold.older)
    }

    fn set_latest(&mut self, stamp: Stamp) {
        self.main = stamp.revision.main;
        self.sub = u32::try_from(stamp.revision.sub).expect("fewer than 2^32 changes in one transaction");
        self.create_revision = stamp.create_revision;
        self.version = stamp.version;
    }

    fn drop_oldest(&mut self, count: usize, on_dropped: &mut dyn FnMut(&Stamp)) {
        let Some(cold) = self.cold.as_deref_mut() else { return };
        let older = &mut cold.older;
        older.drain(..count).for_each(|stamp| on_dropped(&stamp));
        if older.capacity() > 4 * older.len() {
            older.shrink_to_fit();
        }
        self.drop_empty_cold_fields();
    }

    fn drop_empty_cold_fields(&mut self) {
        if self.cold.as_ref().is_some_and(|cold| cold.older.is_empty() && cold.lease == 0) {
            self.cold = None;
        }
    }
}

/// The result of compacting a key.
pub(crate) enum Compacted {
    /// Finished; this many revisions were dropped.
    Complete(usize),
    /// More revisions are left to drop.
    Partial,
    /// Nothing is left of the key.
    Removed,
}

/// Encodes a `KeyValue` with only the key: what is stored for a tombstone, and kept for a key whose value is not in
/// memory.
pub(crate) fn encode_key_only(key: &[u8]) -> KvBytes {
    let parts = KeyValueParts { key, ..KeyValueParts::default() };
    let mut encoded = Vec::with_capacity(parts.encoded_len());
    parts.encode(&mut encoded);
    Arc::from(encoded)
}
