//! Applied changes that are not visible in the backend yet.
//!
//! Readers look in the overlay first and in the backend second. An item leaves the overlay only after the commit that
//! contains it is visible, so one of the two always has the item. How often the server commits bounds the overlay's
//! size.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use kvorum_api::LeaseId;

use super::index::Index;
use crate::backend::Bucket;
use crate::kv::tombstone_run::TombstoneRun;
use crate::revision::{KvBytes, Revision};

#[derive(Clone, Debug)]
pub(crate) struct OverlayItem {
    pub(crate) revision: Revision,
    pub(crate) tombstone: bool,
    pub(crate) value: KvBytes,
    sequence: u64,
}

/// Overlay items are added and removed in chunks of at most this many revisions; the tombstones of a bulk deletion form
/// chunks of their own. A log entry may change millions of keys, and no operation should move or drop more than one
/// chunk while it holds the overlay's lock.
const CHUNK_ITEMS: usize = 256;

/// The tombstones that one step of a bulk deletion has written.
#[derive(Clone)]
pub(crate) struct BulkDeletion {
    pub(crate) tombstones: TombstoneRun,
    /// The lease that each deleted key had, or `NONE`, in key order. The list ends with the last key that had a lease.
    /// Keys of a revoked lease, and keys that the same log entry had put, count as `NONE`.
    pub(crate) leases: Arc<[LeaseId]>,
    pub(crate) sequence: u64,
}

/// A run of consecutive revisions that are applied, but not yet committed to the backend. A chunk is never empty.
pub(crate) enum Chunk {
    Items(VecDeque<OverlayItem>),
    Bulk(BulkDeletion),
}

impl Chunk {
    /// The chunk's last revision, and the sequence number of the backend commit that contains that revision.
    fn last(&self) -> (Revision, u64) {
        match self {
            Self::Items(items) => items.back().map(|last| (last.revision, last.sequence)).expect("no chunk is empty"),
            Self::Bulk(deletion) => (deletion.tombstones.last_revision(), deletion.sequence),
        }
    }
}

/// The revisions that are applied, but not yet committed to the backend, oldest first.
#[derive(Default)]
pub(crate) struct Overlay {
    chunks: VecDeque<Chunk>,
}

impl Overlay {
    pub(crate) fn push(&mut self, revision: Revision, tombstone: bool, value: KvBytes, sequence: u64) {
        self.check_order(revision, sequence);
        let item = OverlayItem { revision, tombstone, value, sequence };
        match self.chunks.back_mut() {
            Some(Chunk::Items(items)) if items.len() < CHUNK_ITEMS => items.push_back(item),
            last => {
                // A chunk after a full one will probably become full too.
                let capacity = if matches!(last, Some(Chunk::Items(_))) { CHUNK_ITEMS } else { 1 };
                let mut items = VecDeque::with_capacity(capacity);
                items.push_back(item);
                self.chunks.push_back(Chunk::Items(items));
            }
        }
    }

    pub(crate) fn push_bulk(&mut self, deletion: BulkDeletion) {
        self.check_order(deletion.tombstones.last_revision(), deletion.sequence);
        self.chunks.push_back(Chunk::Bulk(deletion));
    }

    /// Asserts that `revision`, which belongs to the backend commit `sequence`, may be appended to the overlay.
    ///
    /// # Panics
    /// If the revision is not above all others: readers use binary search, and the backend appends.
    fn check_order(&self, revision: Revision, sequence: u64) {
        let is_above = self.chunks.back().map(Chunk::last).is_none_or(|last| last.0 < revision && last.1 <= sequence);
        assert!(is_above, "revision {revision:?} must be above all earlier ones");
    }

    /// The position of the first chunk that contains `revision` or a later revision.
    fn chunk_of(&self, revision: Revision) -> usize {
        self.chunks.partition_point(|chunk| chunk.last().0 < revision)
    }

    /// The encoded `KeyValue` of a put revision; `None` if the revision is not in the overlay.
    pub(crate) fn value(&self, revision: Revision) -> Option<KvBytes> {
        let Chunk::Items(items) = self.chunks.get(self.chunk_of(revision))? else { return None };
        let position = items.binary_search_by_key(&revision, |item| item.revision).ok()?;
        Some(items[position].value.clone())
    }

    /// The main revision of the oldest item.
    pub(crate) fn first_revision(&self) -> Option<i64> {
        match self.chunks.front()? {
            Chunk::Items(items) => items.front().map(|first| first.revision.main),
            Chunk::Bulk(deletion) => Some(deletion.tombstones.last_revision().main),
        }
    }

    /// The tombstones of the bulk deletions up to the main revision `until`.
    pub(crate) fn bulk_tombstones(&self, until: i64) -> impl Iterator<Item = &TombstoneRun> {
        self.chunks.iter().take_while(move |chunk| chunk.last().0.main <= until).filter_map(|chunk| match chunk {
            Chunk::Items(_) => None,
            Chunk::Bulk(deletion) => Some(&deletion.tombstones),
        })
    }

    /// The oldest chunk, if it is a bulk deletion that the backend commits up to number `sequence` have stored.
    pub(crate) fn committed_deletion(&self, sequence: u64) -> Option<BulkDeletion> {
        let Chunk::Bulk(deletion) = self.chunks.front()? else { return None };
        (deletion.sequence <= sequence).then(|| deletion.clone())
    }

    /// Up to `limit` items, starting at revision `from`.
    pub(crate) fn from(&self, index: &Index, from: Revision, limit: usize) -> Vec<OverlayItem> {
        let mut found = Vec::new();
        for chunk in self.chunks.range(self.chunk_of(from)..) {
            let left = limit - found.len();
            match chunk {
                _ if left == 0 => break,
                Chunk::Items(items) => {
                    found.extend(items.iter().skip_while(|item| item.revision < from).take(left).cloned())
                }
                Chunk::Bulk(BulkDeletion { tombstones, sequence, .. }) => {
                    let records = tombstones.read_from(index).skip_while(|(revision, _)| *revision < from).take(left);
                    found.extend(records.map(|(revision, record)| OverlayItem {
                        revision,
                        tombstone: true,
                        value: record[..].into(),
                        sequence: *sequence,
                    }));
                }
            }
        }
        found
    }

    /// Removes and returns up to one chunk of the oldest items that the backend commits up to number `sequence` have
    /// stored. The caller drops the chunk after releasing the lock, and repeats the call until it returns `None`.
    pub(crate) fn evict(&mut self, sequence: u64) -> Option<Chunk> {
        let front = self.chunks.front_mut()?;
        if front.last().1 <= sequence {
            return self.chunks.pop_front();
        }
        let Chunk::Items(items) = front else { return None };
        let visible = items.partition_point(|item| item.sequence <= sequence);
        (visible > 0).then(|| Chunk::Items(items.drain(..visible).collect()))
    }

    pub(crate) fn clear(&mut self) {
        self.chunks.clear();
    }

    pub(crate) fn len(&self) -> usize {
        let count = |chunk: &Chunk| match chunk {
            Chunk::Items(items) => items.len(),
            Chunk::Bulk(deletion) => deletion.tombstones.count(),
        };
        self.chunks.iter().map(count).sum()
    }
}

/// The records of all buckets but `Bucket::Key` that are applied, but not yet committed to the backend. Each has the
/// sequence number of the backend commit that will store it. A value of `None` marks a deleted record.
#[derive(Debug, Default)]
pub(crate) struct RecordOverlay {
    records: BTreeMap<(Bucket, Box<[u8]>), (Option<Box<[u8]>>, u64)>,
}

impl RecordOverlay {
    pub(crate) fn set(&mut self, bucket: Bucket, key: Box<[u8]>, value: Option<Box<[u8]>>, sequence: u64) {
        let replaced = self.records.insert((bucket, key), (value, sequence));
        assert!(
            replaced.is_none_or(|(_, earlier)| earlier <= sequence),
            "a record stays until the commit of its last change"
        );
    }

    /// The records of one bucket, in key order.
    pub(crate) fn bucket(&self, bucket: Bucket) -> BTreeMap<Box<[u8]>, Option<Box<[u8]>>> {
        let from = (bucket, Box::default());
        let records = self.records.range(from..).take_while(|((of, _), _)| *of == bucket);
        records.map(|((_, key), (value, _))| (key.clone(), value.clone())).collect()
    }

    pub(crate) fn clear(&mut self) {
        self.records.clear();
    }

    pub(crate) fn evict(&mut self, sequence: u64) {
        self.records.retain(|_, (_, set_by)| *set_by > sequence);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_behave_like_one_list() {
        let count = 5 * CHUNK_ITEMS as i64 / 2;
        let mut overlay = Overlay::default();
        for main in 1..=count {
            overlay.push(Revision::new(2 * main, 0), false, KvBytes::from([main as u8]), main as u64 / 100);
        }
        for main in 0..=count + 1 {
            let expected = (1..=count).contains(&main).then(|| KvBytes::from([main as u8]));
            assert_eq!(overlay.value(Revision::new(2 * main, 0)), expected);
            assert_eq!(overlay.value(Revision::new(2 * main + 1, 0)), None);
            let from = overlay.from(&Index::new(0), Revision::new(2 * main - 1, 0), 3);
            let from: Vec<i64> = from.iter().map(|item| item.revision.main / 2).collect();
            assert_eq!(from, (main.max(1)..=count).take(3).collect::<Vec<i64>>());
        }
        for sequence in [0, 1, 2, 4] {
            while overlay.evict(sequence).is_some() {}
            let first = 100 * (sequence as i64 + 1);
            assert_eq!(overlay.len() as i64, count - first + 1);
            assert_eq!(overlay.first_revision(), Some(2 * first));
        }
        while overlay.evict(u64::MAX).is_some() {}
        assert_eq!(overlay.len(), 0);
    }
}
