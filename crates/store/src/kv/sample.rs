//! A sample of the stored records, weighted by their size. It tells which prefixes use the space ([`super::usage`]),
//! and what a compaction would free ([`super::reclaimable`]), without a scan of the backend.
//!
//! The sample has about one record for each `grain` bytes of the store. A record of at least that size is always in
//! it, and stands for itself. A smaller record is in it with the probability `size / grain`, and stands for `grain`
//! bytes. A hash of the revision takes the place of chance, so neither the order of the records nor a restart matters.
//! No replicated state depends on the sample.

use std::ops::Range;
use std::sync::{Arc, OnceLock};

use kvorum_base::random::mix;

use super::usage::SpaceUse;
use crate::revision::{REVISION_KEY_LENGTH, Revision};

/// With more records than this, the grain grows by a quarter. It shrinks only when the index is built again.
const RECORDS_MAX: usize = 16_384;

/// How many records that compactions have dropped may keep their slots. They are swept out together.
const DROPPED_MAX: usize = RECORDS_MAX / 4;

/// Only this many leading bytes of a key are kept, so that the sample stays below 4 MB.
const KEY_BYTES_MAX: usize = 128;
const _: () = assert!(KEY_BYTES_MAX <= u8::MAX as usize, "a slot has one byte for the length");

/// What a record counts towards the quota besides its encoded `KeyValue`: its revision, and bbolt's header.
const RECORD_OVERHEAD_BYTES: u64 = REVISION_KEY_LENGTH as u64 + 16;

/// No record is smaller, so a sample with this grain has them all.
const GRAIN_MIN: u64 = RECORD_OVERHEAD_BYTES;

/// In a store of this many grains, the standard error of a share is at most 0.9 points. A store has at least 13,000
/// grains at its largest, so it can shrink to a quarter of that size and still have enough.
const GRAINS_FOR_SHARES_MIN: u64 = 3_000;

/// The shares are computed again when one byte in this many has been added or removed.
const BYTES_PER_TOLERATED_CHANGE: u64 = 400;

#[derive(Debug)]
pub(crate) struct RecordSample {
    records: Records,
    /// How many slots of `records` belong to records that a compaction has dropped.
    dropped: usize,
    /// The sum of the records' weights, which estimates the size of all records of the store.
    total_bytes: u64,
    /// The shares of the prefixes, once a reader has computed them.
    space_use: Arc<OnceLock<SpaceUse>>,
    /// The weight of the records that were added or removed since `space_use` was last reset.
    changed_bytes: u64,
}

/// The records that one grain selects, in the order of their revisions. A small store samples every put, so adding a
/// record only appends to two arrays.
#[derive(Debug)]
pub(crate) struct Records {
    slots: Vec<Slot>,
    /// The keys of all slots, one after another.
    keys: Vec<u8>,
    grain: u64,
}

#[derive(Clone, Copy, Debug)]
struct Slot {
    revision: Revision,
    bytes: u64,
    key_start: u32,
    key_length: u8,
    is_key_cut: bool,
    is_tombstone: bool,
    is_dropped: bool,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Sampled<'a> {
    pub(crate) revision: Revision,
    /// The key, or its first [`KEY_BYTES_MAX`] bytes.
    pub(crate) key: &'a [u8],
    pub(crate) is_key_cut: bool,
    pub(crate) is_tombstone: bool,
    /// What the record counts towards the quota.
    pub(crate) bytes: u64,
    /// The bytes that this record stands for.
    pub(crate) weight: u64,
}

impl Default for RecordSample {
    fn default() -> Self {
        let records = Records { slots: Vec::new(), keys: Vec::new(), grain: GRAIN_MIN };
        Self { records, dropped: 0, total_bytes: 0, space_use: Arc::default(), changed_bytes: 0 }
    }
}

impl RecordSample {
    /// Takes note of a stored record, whose encoded `KeyValue` has `encoded_bytes`.
    #[inline]
    pub(crate) fn add(&mut self, revision: Revision, key: &[u8], encoded_bytes: usize, is_tombstone: bool) {
        let bytes = RECORD_OVERHEAD_BYTES + encoded_bytes as u64 + u64::from(is_tombstone);
        if !is_chosen(revision, bytes, self.grain()) {
            return;
        }

        let weight = self.records.weight(bytes);
        self.total_bytes += weight;
        self.record_change(weight);
        self.records.insert(revision, key, bytes, is_tombstone);

        if self.records.slots.len() - self.dropped > RECORDS_MAX {
            self.coarsen();
        }
    }

    /// Takes note that a compaction has dropped a record.
    pub(crate) fn remove(&mut self, revision: Revision) {
        let Ok(position) = self.records.slots.binary_search_by_key(&revision, |slot| slot.revision) else { return };
        let slot = &mut self.records.slots[position];
        if std::mem::replace(&mut slot.is_dropped, true) {
            return;
        }

        let bytes = slot.bytes;
        let weight = self.records.weight(bytes);
        self.total_bytes -= weight;
        self.record_change(weight);

        self.dropped += 1;
        if self.dropped > DROPPED_MAX {
            self.sweep(self.grain());
        }
    }

    pub(crate) fn grain(&self) -> u64 {
        self.records.grain
    }

    pub(crate) fn total_bytes(&self) -> u64 {
        self.total_bytes
    }

    /// A copy of the records that a sample with this grain would have, which must not be finer than [`Self::grain`].
    pub(crate) fn records(&self, grain: u64) -> Records {
        assert!(grain >= self.grain(), "the records for a finer grain are gone");
        let mut copy = Records { slots: self.records.slots.clone(), keys: self.records.keys.clone(), ..self.records };
        copy.thin_out(grain);
        copy
    }

    /// The cache for the shares of prefixes; `None` if the store has shrunk so far that the sample is too coarse.
    pub(crate) fn space_use(&self) -> Option<Arc<OnceLock<SpaceUse>>> {
        let is_precise = self.grain() == GRAIN_MIN || self.total_bytes / self.grain() >= GRAINS_FOR_SHARES_MIN;
        is_precise.then(|| self.space_use.clone())
    }

    #[cold]
    fn coarsen(&mut self) {
        let mut grain = self.grain();
        while self.records.slots.iter().filter(|slot| slot.is_in(grain)).count() > RECORDS_MAX {
            grain += grain / 4;
        }
        self.sweep(grain);
    }

    fn sweep(&mut self, grain: u64) {
        self.records.thin_out(grain);
        self.dropped = 0;
        self.total_bytes = self.records.slots.iter().map(|slot| self.records.weight(slot.bytes)).sum();
    }

    fn record_change(&mut self, bytes: u64) {
        self.changed_bytes += bytes;
        if self.changed_bytes > self.total_bytes / BYTES_PER_TOLERATED_CHANGE {
            self.changed_bytes = 0;
            self.space_use = Arc::default();
        }
    }
}

impl Records {
    pub(crate) fn iter(&self) -> impl Iterator<Item = Sampled<'_>> {
        self.slots.iter().filter(|slot| !slot.is_dropped).map(|slot| Sampled {
            revision: slot.revision,
            key: &self.keys[slot.key_range()],
            is_key_cut: slot.is_key_cut,
            is_tombstone: slot.is_tombstone,
            bytes: slot.bytes,
            weight: self.weight(slot.bytes),
        })
    }

    fn weight(&self, bytes: u64) -> u64 {
        bytes.max(self.grain)
    }

    fn insert(&mut self, revision: Revision, key: &[u8], bytes: u64, is_tombstone: bool) {
        let kept = &key[..key.len().min(KEY_BYTES_MAX)];
        let slot = Slot {
            revision,
            bytes,
            key_start: self.keys.len() as u32,
            key_length: kept.len() as u8,
            is_key_cut: kept.len() < key.len(),
            is_tombstone,
            is_dropped: false,
        };
        self.keys.extend_from_slice(kept);

        // The store writes and reads its records in the order of their revisions, so the search ends at once.
        let position =
            self.slots.iter().rposition(|earlier| earlier.revision < revision).map_or(0, |before| before + 1);
        self.slots.insert(position, slot);
    }

    /// Frees the slots of dropped records, and of those that this coarser grain does not select.
    fn thin_out(&mut self, grain: u64) {
        let mut keys = Vec::with_capacity(self.keys.capacity());
        self.slots.retain_mut(|slot| {
            let stays = slot.is_in(grain);
            if stays {
                let key = &self.keys[slot.key_range()];
                slot.key_start = keys.len() as u32;
                keys.extend_from_slice(key);
            }
            stays
        });
        self.keys = keys;
        self.grain = grain;
    }
}

impl Slot {
    fn is_in(&self, grain: u64) -> bool {
        !self.is_dropped && is_chosen(self.revision, self.bytes, grain)
    }

    fn key_range(&self) -> Range<usize> {
        let start = self.key_start as usize;
        start..start + usize::from(self.key_length)
    }
}

#[inline]
fn is_chosen(revision: Revision, bytes: u64, grain: u64) -> bool {
    let hash = mix(mix(revision.main.cast_unsigned()).wrapping_add(revision.sub.cast_unsigned()));
    let position_in_grain = (u128::from(hash) * u128::from(grain)) >> u64::BITS;
    position_in_grain < u128::from(bytes)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use kvorum_base::random::mix;

    use super::*;

    #[test]
    fn the_sample_has_the_chosen_records_after_any_additions_and_compactions() {
        let key_of = |main: i64| main.to_string().repeat(1 + main as usize % 40).into_bytes();
        let mut sample = RecordSample::default();
        let mut stored = BTreeMap::new();
        for number in 0..60_000 {
            // Each two neighbours arrive in the wrong order.
            let revision = Revision::new(number ^ 1, 0);
            let encoded_bytes = mix(number as u64) % 300;
            sample.add(revision, &key_of(revision.main), encoded_bytes as usize, false);
            stored.insert(revision, RECORD_OVERHEAD_BYTES + encoded_bytes);

            // Some of these were dropped before.
            let dropped = Revision::new((mix(!number as u64) % (number as u64 + 1)) as i64, 0);
            sample.remove(dropped);
            stored.remove(&dropped);
            assert!(sample.records.slots.len() <= RECORDS_MAX + DROPPED_MAX);
        }

        let grain = sample.grain();
        assert!(grain > GRAIN_MIN);
        stored.retain(|revision, bytes| is_chosen(*revision, *bytes, grain));
        let records = sample.records(grain);
        assert!(records.iter().map(|record| (record.revision, record.bytes)).eq(stored));
        assert_eq!(sample.total_bytes(), records.iter().map(|record| record.weight).sum::<u64>());
        for record in records.iter() {
            let key = key_of(record.revision.main);
            assert_eq!(record.key, &key[..key.len().min(KEY_BYTES_MAX)]);
            assert_eq!(record.is_key_cut, key.len() > KEY_BYTES_MAX);
        }
    }
}
