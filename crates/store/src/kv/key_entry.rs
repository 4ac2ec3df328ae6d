//! The index entry of one key: its revisions, and its current value if it fits the memory budget.
//!
//! The revisions form one ordered list. Each has its create revision and version, which cannot be derived from its
//! neighbours after a compaction; version 0 marks a tombstone. For example, puts at 2 and 3, a deletion at 5 and a put
//! at 7 give `2 v1, 3 v2, 5 v0, 7 v1`. etcd groups the revisions into generations instead, with the same results.
//!
//! Every key of the store has a `KeyEntry`, so the size of that struct determines the memory cost of the index. If the
//! value is in memory, the key is not stored separately, but read from the encoded `KeyValue`.

mod content;
mod packing;

use kvorum_api::LeaseId;

use self::content::Content;
pub(crate) use self::content::head_of;
use self::packing::{pack, unpack};
use super::stamps::{Stamp, Stamps};
use crate::revision::{KvBytes, Revision};

/// The memory that a lease needs for each attached key, in addition to its copy of the key.
pub(crate) const ATTACHMENT_BYTES: usize = 72;

/// A revision at which a key was put or deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyRevision {
    pub revision: i64,
    /// 0 if the key was deleted.
    pub version: i64,
    /// The last revision at which this state of the key was still current.
    pub last_revision: i64,
}

#[derive(Debug)]
pub(crate) struct KeyEntry {
    /// The key, or the whole `KeyValue` of the latest put. Also holds the latest sub revision and the key's head
    /// (`head_of`): a few bytes of the key, which a search compares so that it need not follow the pointer to the key.
    content: Content,
    main: i64,
    create_revision: i64,
    version: i64,
    /// Fields that most keys do not need, so that those keys pay only for a pointer.
    cold: Option<Box<ColdFields>>,
}

// Each further 8-byte field in `KeyEntry` would cost eight megabytes per million keys.
const _: () = assert!(size_of::<KeyEntry>() <= 56);

#[derive(Debug, Default)]
struct ColdFields {
    /// All revisions of the key except a [`KeyEntry::packed_tombstone`]; empty if that leaves only one.
    stamps: Stamps,
    lease: LeaseId,
}

impl KeyEntry {
    /// Creates the entry of a key at its first known revision. `value` is the encoded `KeyValue`, or `None` if the
    /// value is not kept in memory.
    ///
    /// # Panics
    /// If a single transaction made 2^32 changes.
    pub(crate) fn new(key: &[u8], value: Option<KvBytes>, latest: Stamp, lease: LeaseId) -> Self {
        let mut entry = Self { content: Content::new(key, value), main: 0, create_revision: 0, version: 0, cold: None };
        entry.set_latest(latest);
        entry.set_lease(lease);
        entry
    }

    #[inline]
    pub(crate) fn key(&self) -> &[u8] {
        self.content.key()
    }

    /// The key's head: a few bytes of the key as one number, which a search compares before it reads the whole key.
    /// [`Self::set_head`] has computed it with [`head_of`].
    #[inline]
    pub(crate) fn head(&self) -> u32 {
        self.content.numbers().head()
    }

    pub(crate) fn set_head(&mut self, skipped: usize) {
        let head = head_of(self.key(), skipped);
        self.content.numbers_mut().set_head(head);
    }

    /// Whether the latest revision is a [`Self::packed_tombstone`], which is not in [`ColdFields::stamps`].
    #[inline]
    fn is_deleted_in_place(&self) -> bool {
        self.content.numbers().is_deleted_in_place()
    }

    #[inline]
    fn sub(&self) -> i64 {
        self.content.numbers().sub().into()
    }

    #[inline]
    pub(crate) fn latest(&self) -> Stamp {
        let revision = Revision::new(self.main, self.sub());
        if self.is_deleted_in_place() {
            return Stamp::tombstone(revision);
        }
        Stamp { revision, create_revision: self.create_revision, version: self.version }
    }

    #[inline]
    pub(crate) fn is_live(&self) -> bool {
        self.version != 0 && !self.is_deleted_in_place()
    }

    /// The encoded `KeyValue` of the latest revision, if that is a put and its value is in memory.
    #[inline]
    pub(crate) fn value(&self) -> Option<&KvBytes> {
        self.content.value().filter(|_| self.is_live())
    }

    /// The encoded `KeyValue` at `stamp`, if that is the key's latest revision and the value is in memory.
    #[inline]
    pub(crate) fn value_at(&self, stamp: &Stamp) -> Option<&KvBytes> {
        self.value().filter(|_| stamp.revision.main == self.main && stamp.revision.sub == self.sub())
    }

    /// The size of the key's current encoded `KeyValue`; 0 if the key is deleted or its value is not in memory.
    pub(crate) fn value_bytes(&self) -> u64 {
        self.value().map_or(0, |value| value.len() as u64)
    }

    /// The lease to which the key is attached now, or `NONE`.
    pub(crate) fn lease(&self) -> LeaseId {
        self.cold.as_ref().map_or(LeaseId::NONE, |cold| cold.lease)
    }

    pub(crate) fn set_lease(&mut self, lease: LeaseId) {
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
        self.older_before(Revision::after(at))
    }

    /// The last revision before `revision`, tombstone or not.
    #[inline]
    pub(crate) fn stamp_before(&self, revision: Revision) -> Option<Stamp> {
        let latest = self.latest();
        if latest.revision < revision {
            return Some(latest);
        }
        self.older_before(revision)
    }

    /// The key's last revision before `revision`, tombstone or not. Only the revisions older than the key's latest
    /// revision are searched, so `revision` must not be above the latest.
    fn older_before(&self, revision: Revision) -> Option<Stamp> {
        debug_assert!(revision <= self.latest().revision, "the caller has ruled out the latest revision");
        self.deleted_put().filter(|put| put.revision < revision).or_else(|| self.cold.as_ref()?.stamps.before(revision))
    }

    pub(crate) fn has_revision(&self, revision: Revision) -> bool {
        let next = Revision::new(revision.main, revision.sub.saturating_add(1));
        self.stamp_before(next).is_some_and(|stamp| stamp.revision == revision)
    }

    /// Adds a newer revision. Returns the previous value if it was in memory.
    pub(crate) fn push(&mut self, stamp: Stamp, value: Option<KvBytes>) -> Option<KvBytes> {
        let was_live = self.is_live();
        self.push_stamp(stamp);
        self.content.replace_value(value).filter(|_| was_live)
    }

    /// Deletes an existing key, normally without allocating or freeing memory, which keeps bulk deletions fast.
    ///
    /// The value stays in memory until [`Self::free_deleted_value`].
    #[inline]
    pub(crate) fn delete_in_place(&mut self, revision: Revision) {
        debug_assert!(self.is_live(), "only a key that exists is deleted");
        self.push_stamp(Stamp::tombstone(revision));
        if let Some(cold) = &mut self.cold {
            cold.lease = LeaseId::NONE;
        }
    }

    /// A tombstone that carries the key's last put in `create_revision` and `version`, which it does not need. So a
    /// deletion takes no memory, and a full member can make room. `None` if the numbers of the put do not fit.
    #[inline]
    fn packed_tombstone(&self, revision: Revision) -> Option<Stamp> {
        let distance = revision.main.wrapping_sub(self.main);
        let numbers = [distance, self.sub(), self.main.wrapping_sub(self.create_revision), self.version];
        let packed = pack(numbers)?;
        debug_assert_eq!(unpack(packed), numbers, "a packed tombstone keeps the whole put");
        Some(Stamp { revision, create_revision: (packed >> 64) as i64, version: packed as i64 })
    }

    /// The put that a [`Self::packed_tombstone`] carries.
    fn deleted_put(&self) -> Option<Stamp> {
        self.is_deleted_in_place().then(|| {
            let packed =
                u128::from(self.create_revision.cast_unsigned()) << 64 | u128::from(self.version.cast_unsigned());
            let [distance, sub, age, version] = unpack(packed);
            let main = self.main.wrapping_sub(distance);
            Stamp { revision: Revision::new(main, sub), create_revision: main.wrapping_sub(age), version }
        })
    }

    /// Frees the value that [`Self::delete_in_place`] has left in memory, unless the key was put again since.
    pub(crate) fn free_deleted_value(&mut self) {
        if !self.is_live() {
            self.free_value();
        }
        self.drop_empty_cold_fields();
    }

    /// Whether the key exists, but its value is not in memory.
    pub(crate) fn lacks_value(&self) -> bool {
        self.is_live() && self.content.value().is_none()
    }

    /// Keeps the encoded `KeyValue` of the latest revision in memory.
    pub(crate) fn set_value(&mut self, value: KvBytes) {
        debug_assert!(self.lacks_value(), "a loaded value replaces neither a newer value nor a deletion");
        self.content.replace_value(Some(value));
    }

    /// Keeps only the key in memory, so that the value is read from the overlay or the backend.
    pub(crate) fn free_value(&mut self) {
        self.content.replace_value(None);
    }

    /// Loads the keys and leases of `entries` into the CPU cache. In a loop that does nothing else the cache misses
    /// overlap, instead of occurring one after another.
    #[inline]
    pub(crate) fn prefetch(entries: &[Self]) {
        let read = |entry: &Self| i64::from(entry.content.first_byte()) ^ entry.lease().0;
        std::hint::black_box(entries.iter().fold(0, |all, entry| all ^ read(entry)));
    }

    /// Adds the revisions of another entry of the same key that are newer than all of this entry's. Returns the others,
    /// for [`Self::insert_older`]. Both entries must have been read from a database, without their values.
    pub(crate) fn absorb(&mut self, other: &Self) -> Vec<Stamp> {
        let known = self.latest().revision;
        let mut older = Vec::new();
        for stamp in other.oldest_first() {
            if stamp.revision < known { older.push(stamp) } else { self.push_stamp(stamp) }
        }

        if known < other.latest().revision {
            self.set_lease(other.lease());
        }
        older
    }

    /// Inserts revisions that are older than the latest. This rebuilds the entry, without its value and its head.
    pub(crate) fn insert_older(&mut self, mut older: Vec<Stamp>) {
        older.sort_unstable_by_key(|stamp| stamp.revision);
        let mut older = older.into_iter().peekable();
        let mut rebuilt: Option<Self> = None;
        let mut push = |stamp: Stamp| match &mut rebuilt {
            Some(entry) => entry.push_stamp(stamp),
            None => rebuilt = Some(Self::new(self.key(), None, stamp, self.lease())),
        };

        for known in self.oldest_first() {
            while let Some(stamp) = older.next_if(|stamp| stamp.revision <= known.revision) {
                push(stamp);
            }
            push(known);
        }
        *self = rebuilt.expect("a key has a revision");
    }

    /// The memory of this key without its cached value. If the key has a lease, that includes the lease's copy of it.
    pub(crate) fn memory_bytes(&self) -> usize {
        let cold_bytes = self.cold.as_ref().map_or(0, |_| size_of::<ColdFields>() + self.packed_bytes());
        let lease_bytes = if self.lease() == LeaseId::NONE { 0 } else { ATTACHMENT_BYTES + self.key().len() };
        size_of::<Self>() + self.key().len() + cold_bytes + lease_bytes
    }

    /// What the key costs the member without its value: [`Self::memory_bytes`], the spare room of allocations, and the
    /// copies of the key.
    #[inline]
    pub(crate) fn resident_bytes(&self) -> u64 {
        /// The entry's share of its chunk.
        const TABLE_BYTES: usize = 20;
        /// A longer tombstone takes pages of its own, which LMDB may keep in memory until the commit.
        const SHORT_KEY_BYTES_MAX: usize = 4000;

        // The allocator has four sizes between two powers of two, and does not fill its pages completely.
        let size_step = (self.key().len().next_power_of_two() / 8).max(16);
        let key_bytes = ((self.key().len() + size_step - 1) & !(size_step - 1)) / 16 * 17;
        let copies = if self.key().len() > SHORT_KEY_BYTES_MAX { 2 } else { 1 };
        let cold_bytes = self.cold.as_ref().map_or(0, |cold| {
            let lease_bytes = if cold.lease == LeaseId::NONE { 0 } else { ATTACHMENT_BYTES + key_bytes };
            size_of::<ColdFields>() + 2 * cold.stamps.len_bytes() + lease_bytes
        });
        (size_of::<Self>() + TABLE_BYTES + copies * key_bytes + cold_bytes) as u64
    }

    /// Whether the key's last change was a deletion at this main revision.
    pub(crate) fn is_deleted_at(&self, main: i64) -> bool {
        self.main == main && !self.is_live()
    }

    /// The size of the packed list of the key's revisions.
    pub(crate) fn packed_bytes(&self) -> usize {
        self.cold.as_ref().map_or(0, |cold| cold.stamps.len_bytes())
    }

    fn oldest_first(&self) -> impl Iterator<Item = Stamp> {
        let unlisted = (self.packed_bytes() == 0).then(|| self.deleted_put().unwrap_or_else(|| self.latest()));
        let tombstone = self.is_deleted_in_place().then(|| self.latest());
        self.cold.iter().flat_map(|cold| cold.stamps.oldest_first()).chain(unlisted).chain(tombstone)
    }

    /// Drops up to `limit` of the revisions that a compaction at `at` makes unreachable, oldest first, and passes each
    /// to `on_dropped`.
    ///
    /// Of the revisions up to `at`, only the put that was current at `at` remains. As in etcd, a tombstone exactly at
    /// `at` remains too.
    pub(crate) fn compact(&mut self, at: i64, limit: usize, on_dropped: &mut dyn FnMut(&Stamp)) -> Compacted {
        let unreachable = |stamp: &Stamp| stamp.is_tombstone() && stamp.revision.main < at;
        let latest_is_past = self.main <= at;
        if latest_is_past {
            self.unpack_deleted_put();
        }

        let mut dropped = 0;
        let mut is_partial = false;
        if let Some(cold) = &mut self.cold {
            let mut stamps = cold.stamps.oldest_first().peekable();
            while let (Some(stamp), Some(next)) = (stamps.next(), stamps.peek())
                && (next.revision.main <= at || unreachable(&stamp))
            {
                is_partial = dropped == limit;
                if is_partial {
                    break;
                }
                on_dropped(&stamp);
                dropped += 1;
            }
            drop(stamps);
            if dropped > 0 {
                cold.stamps.drop_oldest(dropped);
                self.drop_empty_cold_fields();
            }
        }

        let latest = self.latest();
        if is_partial {
            Compacted::Partial
        } else if latest_is_past && unreachable(&latest) {
            on_dropped(&latest);
            Compacted::Removed
        } else {
            Compacted::Complete(dropped)
        }
    }

    /// The lowest revision at which a compaction drops the key's `revision`, and about how much of
    /// [`Self::resident_bytes`] that frees. `None` for the current put.
    pub(crate) fn dropped_at(&self, revision: Revision) -> Option<(i64, u64)> {
        let latest = self.latest();
        if revision >= latest.revision {
            return (!self.is_live()).then(|| (self.main + 1, self.resident_bytes() - 2 * self.packed_bytes() as u64));
        }

        let listed = self.cold.as_ref().and_then(|cold| cold.stamps.after(revision));
        let (next, stamp_bytes) = listed.unwrap_or((latest, 0));
        let mut bytes = 2 * stamp_bytes;
        if next == latest && self.is_live() {
            // The key's only remaining revision needs no list.
            bytes += 2 * stamp_bytes + if self.lease() == LeaseId::NONE { size_of::<ColdFields>() } else { 0 };
        }

        let is_tombstone = self.stamp_before(next.revision).is_some_and(|stamp| stamp.is_tombstone());
        let at = if is_tombstone { next.revision.main.min(revision.main + 1) } else { next.revision.main };
        Some((at, bytes as u64))
    }

    /// The lowest revision at which a compaction may drop anything of this key; `i64::MAX` if the key has only a single
    /// put.
    pub(crate) fn outdated_from(&self) -> i64 {
        let stamps = self.cold.iter().flat_map(|cold| cold.stamps.oldest_first());
        let change = stamps.enumerate().find(|(position, stamp)| *position > 0 || stamp.is_tombstone());
        let latest = if self.is_live() { i64::MAX } else { self.main };
        change.map_or(latest, |(_, stamp)| stamp.revision.main)
    }

    pub(crate) fn newest_first(&self) -> impl Iterator<Item = Stamp> {
        let older = self.cold.iter().flat_map(|cold| cold.stamps.newest_first().skip(1));
        std::iter::once(self.latest()).chain(self.deleted_put()).chain(older)
    }

    #[inline]
    fn push_stamp(&mut self, stamp: Stamp) {
        self.unpack_deleted_put();
        let previous = self.latest();
        assert!(previous.revision < stamp.revision, "revisions of a key must be ascending");

        if stamp == Stamp::tombstone(stamp.revision)
            && !previous.is_tombstone()
            && let Some(packed) = self.packed_tombstone(stamp.revision)
        {
            self.set_latest(packed);
            self.content.numbers_mut().set_deleted_in_place(true);
        } else {
            self.cold.get_or_insert_default().stamps.push(&previous, &stamp);
            self.set_latest(stamp);
        }
    }

    /// Moves a [`Self::packed_tombstone`] and its put into the key's ordinary list of revisions.
    fn unpack_deleted_put(&mut self) {
        if let Some(put) = self.deleted_put() {
            let tombstone = self.latest();
            self.content.numbers_mut().set_deleted_in_place(false);
            self.cold.get_or_insert_default().stamps.push(&put, &tombstone);
            self.set_latest(tombstone);
        }
    }

    fn set_latest(&mut self, stamp: Stamp) {
        self.main = stamp.revision.main;
        let sub = u32::try_from(stamp.revision.sub).expect("fewer than 2^32 changes in one transaction");
        self.content.numbers_mut().set_sub(sub);
        self.create_revision = stamp.create_revision;
        self.version = stamp.version;
    }

    fn drop_empty_cold_fields(&mut self) {
        if self.cold.as_ref().is_some_and(|cold| cold.stamps.is_empty() && cold.lease == LeaseId::NONE) {
            self.cold = None;
        }
    }
}

/// The result of compacting a key.
pub(crate) enum Compacted {
    /// The key is fully compacted; the number says how many revisions were dropped.
    Complete(usize),
    /// More revisions are left to drop.
    Partial,
    /// Nothing is left of the key.
    Removed,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyspace::key_value::KeyValueParts;

    #[test]
    fn a_deletion_in_place_keeps_the_put_whatever_its_numbers() {
        let numbers = [1, i64::from(i32::MAX) + 1, i64::from(u32::MAX), i64::from(u32::MAX) + 1, 1 << 51];
        for (distance, age) in numbers.into_iter().flat_map(|distance| numbers.map(|age| (distance, age))) {
            for version in numbers {
                let put = Stamp { revision: Revision::new(2 + age, u32::MAX.into()), create_revision: 2, version };
                let mut kv = Vec::new();
                KeyValueParts { key: b"k", version, value: b"value", ..KeyValueParts::default() }.encode(&mut kv);
                let mut entry = KeyEntry::new(b"k", Some(kv.into()), put, LeaseId(7));
                let deleted = Revision::new(put.revision.main + distance, 3);
                entry.delete_in_place(deleted);
                assert_eq!((entry.is_live(), entry.value(), entry.lease()), (false, None, LeaseId::NONE));
                entry.free_deleted_value();
                assert_eq!((entry.key(), entry.content.value()), (&b"k"[..], None));
                assert_eq!(entry.newest_first().collect::<Vec<_>>(), [Stamp::tombstone(deleted), put]);
                assert_eq!((entry.stamp_before(deleted), entry.stamp_before(put.revision)), (Some(put), None));
            }
        }
    }
}
