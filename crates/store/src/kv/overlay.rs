//! Applied changes that are not visible in the backend yet.
//!
//! Readers look here first and in the backend second. An item is removed only after the commit that contains it is
//! visible, so one of the two always has it. The size is bounded by how much the server lets accumulate between
//! commits.

use std::collections::{BTreeMap, VecDeque};

use crate::backend::Bucket;
use crate::revision::{KvBytes, Revision};

#[derive(Clone, Debug)]
pub(crate) struct OverlayItem {
    pub(crate) revision: Revision,
    pub(crate) tombstone: bool,
    pub(crate) value: KvBytes,
    sequence: u64,
}

/// Items are added and removed in chunks of this size. Nothing moves or drops more than one chunk while it holds the
/// lock: an entry may change millions of keys.
const CHUNK_ITEMS: usize = 256;

/// Uncommitted revisions, oldest first. No chunk is empty.
#[derive(Debug, Default)]
pub(crate) struct Overlay {
    chunks: VecDeque<VecDeque<OverlayItem>>,
}

impl Overlay {
    /// # Panics
    /// If the revision is not above all others: readers use binary search, and the backend appends.
    pub(crate) fn push(&mut self, revision: Revision, tombstone: bool, value: KvBytes, sequence: u64) {
        let last = self.chunks.back().and_then(VecDeque::back);
        let is_above = last.is_none_or(|last| last.revision < revision && last.sequence <= sequence);
        assert!(is_above, "revision {revision:?} must be above all earlier ones");
        let item = OverlayItem { revision, tombstone, value, sequence };
        match self.chunks.back_mut().filter(|chunk| chunk.len() < CHUNK_ITEMS) {
            Some(chunk) => chunk.push_back(item),
            None => self.chunks.push_back(VecDeque::from([item])),
        }
    }

    /// The first chunk that may contain this revision or a later one.
    fn chunk_of(&self, revision: Revision) -> usize {
        self.chunks.partition_point(|chunk| chunk.back().is_some_and(|last| last.revision < revision))
    }

    pub(crate) fn value(&self, revision: Revision) -> Option<KvBytes> {
        let chunk = self.chunks.get(self.chunk_of(revision))?;
        let position = chunk.binary_search_by_key(&revision, |item| item.revision).ok()?;
        Some(chunk[position].value.clone())
    }

    /// Up to `limit` items, starting at revision `from`.
    pub(crate) fn from(&self, from: Revision, limit: usize) -> Vec<OverlayItem> {
        let items = self.chunks.range(self.chunk_of(from)..).flatten();
        items.skip_while(|item| item.revision < from).take(limit).cloned().collect()
    }

    /// Removes some of the oldest items with this sequence number or a lower one. The caller drops them after releasing
    /// the lock, and repeats the call until it returns none.
    pub(crate) fn evict(&mut self, sequence: u64) -> VecDeque<OverlayItem> {
        let Some(front) = self.chunks.front_mut() else { return VecDeque::new() };
        if front.back().is_some_and(|last| last.sequence <= sequence) {
            return self.chunks.pop_front().unwrap_or_default();
        }
        let visible = front.partition_point(|item| item.sequence <= sequence);
        front.drain(..visible).collect()
    }

    pub(crate) fn clear(&mut self) {
        self.chunks.clear();
    }

    pub(crate) fn len(&self) -> usize {
        self.chunks.iter().map(VecDeque::len).sum()
    }
}

/// Uncommitted records of the other buckets; `None` means deleted.
#[derive(Debug, Default)]
pub(crate) struct RecordOverlay {
    records: BTreeMap<(Bucket, Box<[u8]>), (Option<Box<[u8]>>, u64)>,
}

impl RecordOverlay {
    pub(crate) fn set(&mut self, bucket: Bucket, key: Box<[u8]>, value: Option<Box<[u8]>>, sequence: u64) {
        self.records.insert((bucket, key), (value, sequence));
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
            let from = overlay.from(Revision::new(2 * main - 1, 0), 3);
            let from: Vec<i64> = from.iter().map(|item| item.revision.main / 2).collect();
            assert_eq!(from, (main.max(1)..=count).take(3).collect::<Vec<i64>>());
        }
        for sequence in [0, 1, 2, 4] {
            while !overlay.evict(sequence).is_empty() {}
            let first = 100 * (sequence as i64 + 1);
            assert_eq!(overlay.len() as i64, count - first + 1);
            assert_eq!(overlay.from(Revision::new(0, 0), 1)[0].revision.main, 2 * first);
        }
        while !overlay.evict(u64::MAX).is_empty() {}
        assert_eq!(overlay.len(), 0);
    }
}
