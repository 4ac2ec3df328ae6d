//! A sample of the stored records, weighted by their size. It tells which prefixes use the space ([`super::usage`]),
//! and what a compaction would free ([`super::reclaimable`]), without a scan of the backend.
//!
//! The sample has about one record for each `grain` bytes of the store. A record of at least that size is always in
//! it, and stands for itself. A smaller record is in it with the probability `size / grain`, and stands for `grain`
//! bytes. A hash of the revision takes the place of chance, so neither the order of the records nor a restart matters.
//! No replicated state depends on the sample.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use kvorum_base::random::mix;

use super::usage::SpaceUse;
use crate::revision::{REVISION_KEY_LENGTH, Revision};

/// With more records than this, the grain grows by a quarter. It shrinks only when the index is built again.
const RECORDS_MAX: usize = 16_384;

/// Only this many leading bytes of a key are kept, so that the sample stays below 4 MB.
const KEY_BYTES_MAX: usize = 128;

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
    records: BTreeMap<Revision, Sampled>,
    grain: u64,
    /// The sum of the records' weights, which estimates the size of all records of the store.
    total_bytes: u64,
    /// The shares of the prefixes, once a reader has computed them.
    space_use: Arc<OnceLock<SpaceUse>>,
    /// The weight of the records that were added or removed since `space_use` was last reset.
    changed_bytes: u64,
}

#[derive(Clone, Debug)]
pub(crate) struct Sampled {
    /// The key, or its first [`KEY_BYTES_MAX`] bytes.
    pub(crate) key: Arc<[u8]>,
    pub(crate) is_key_cut: bool,
    pub(crate) is_tombstone: bool,
    /// What the record counts towards the quota.
    pub(crate) bytes: u64,
}

impl Sampled {
    /// The bytes that this record stands for.
    pub(crate) fn weight(&self, grain: u64) -> u64 {
        self.bytes.max(grain)
    }
}

impl Default for RecordSample {
    fn default() -> Self {
        Self { records: BTreeMap::new(), grain: GRAIN_MIN, total_bytes: 0, space_use: Arc::default(), changed_bytes: 0 }
    }
}

impl RecordSample {
    /// Takes note of a stored record, whose encoded `KeyValue` has `encoded_bytes`.
    #[inline]
    pub(crate) fn add(&mut self, revision: Revision, key: &[u8], encoded_bytes: usize, is_tombstone: bool) {
        let bytes = RECORD_OVERHEAD_BYTES + encoded_bytes as u64 + u64::from(is_tombstone);
        if !is_chosen(revision, bytes, self.grain) {
            return;
        }

        let kept = &key[..key.len().min(KEY_BYTES_MAX)];
        let record = Sampled { key: kept.into(), is_key_cut: kept.len() < key.len(), is_tombstone, bytes };
        self.total_bytes += record.weight(self.grain);
        self.record_change(record.weight(self.grain));
        self.records.insert(revision, record);

        while self.records.len() > RECORDS_MAX {
            let grain = self.grain + self.grain / 4;
            self.records.retain(|revision, record| is_chosen(*revision, record.bytes, grain));
            self.total_bytes = self.records.values().map(|record| record.weight(grain)).sum();
            self.grain = grain;
        }
    }

    /// Takes note that a compaction has dropped a record.
    pub(crate) fn remove(&mut self, revision: Revision) {
        if let Some(record) = self.records.remove(&revision) {
            self.total_bytes -= record.weight(self.grain);
            self.record_change(record.weight(self.grain));
        }
    }

    pub(crate) fn grain(&self) -> u64 {
        self.grain
    }

    pub(crate) fn total_bytes(&self) -> u64 {
        self.total_bytes
    }

    /// The records that a sample with this grain would have, which must not be finer than [`Self::grain`].
    pub(crate) fn records(&self, grain: u64) -> impl Iterator<Item = (Revision, &Sampled)> {
        assert!(grain >= self.grain, "the records for a finer grain are gone");
        let all = self.records.iter().map(|(revision, record)| (*revision, record));
        all.filter(move |(revision, record)| is_chosen(*revision, record.bytes, grain))
    }

    /// The cache for the shares of prefixes; `None` if the store has shrunk so far that the sample is too coarse.
    pub(crate) fn space_use(&self) -> Option<Arc<OnceLock<SpaceUse>>> {
        let is_precise = self.grain == GRAIN_MIN || self.total_bytes / self.grain >= GRAINS_FOR_SHARES_MIN;
        is_precise.then(|| self.space_use.clone())
    }

    fn record_change(&mut self, bytes: u64) {
        self.changed_bytes += bytes;
        if self.changed_bytes > self.total_bytes / BYTES_PER_TOLERATED_CHANGE {
            self.changed_bytes = 0;
            self.space_use = Arc::default();
        }
    }
}

#[inline]
fn is_chosen(revision: Revision, bytes: u64, grain: u64) -> bool {
    let hash = mix(mix(revision.main.cast_unsigned()).wrapping_add(revision.sub.cast_unsigned()));
    let position_in_grain = (u128::from(hash) * u128::from(grain)) >> u64::BITS;
    position_in_grain < u128::from(bytes)
}
