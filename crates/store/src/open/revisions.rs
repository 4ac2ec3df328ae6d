//! Collects the stored revisions, in any order, and builds the index from them. No value is kept:
//! [`crate::ValueLoader`] adds the current ones later.
//!
//! A collected revision takes as much memory as a whole key does in the index, where an old revision takes a few bytes.
//! So whenever too many of the collected revisions share their keys, they are sorted and merged, which frees the old
//! ones. A database with little history is sorted only once, at the end.

use std::ops::{ControlFlow, Range};

use kvorum_api::LeaseId;

use super::entry_list::EntryList;
use super::jobs::{CallingThread, Jobs, Workers};
use super::key_ranges::build_index;
use super::malformed;
use super::merged::Merged;
use super::waste::Waste;
use crate::backend::{Backend, BackendError, Bucket};
use crate::error::OpenError;
use crate::event::KEY_TAG;
use crate::keyspace::key_value::KeyValueParts;
use crate::kv::index::{Index, KeyEntry, Stamp};
use crate::kv::sample::RecordSample;
use crate::revision::Revision;

/// The size at which a [`Batch`] of parsed revisions goes to a worker, which turns it into index entries.
const BATCH_BYTES: usize = if cfg!(test) { 500 } else { 256 * 1024 };

/// Revisions that share their keys may take this many bytes, plus a share of what the keys need, before they are
/// merged.
const WASTE_BYTES_MIN: u64 = if cfg!(test) { 1_000 } else { 2 * 1024 * 1024 };
const WASTE_SHARE: u64 = 5;

/// Collects the records of [`Bucket::Key`], in any order, and builds the index from them.
pub struct StoredRevisions {
    workers: Box<dyn Workers>,
    batch: Batch,
    /// The jobs that turn the full batches into index entries, one entry per revision.
    entries: Jobs<EntryList>,
    /// The revisions that were collected before those in `entries`.
    merged: Merged,
    waste: Waste,
    sample: RecordSample,
    value_bytes_max: u64,
    /// The highest main revision, or 0.
    last: i64,
    empty_records: Vec<i64>,
    /// The error for the first malformed record, if there was any.
    problem: Option<OpenError>,
    /// Whether the records are only checked, because the index is built later.
    pub(super) is_index_deferred: bool,
}

/// The index that was built from [`StoredRevisions`], ready for `open_with`.
pub struct StoredIndex {
    pub(super) index: Index,
    /// The highest main revision, or 0.
    pub(super) last_revision: i64,
}

impl StoredRevisions {
    /// `value_bytes_max` is the memory budget for values: see [`crate::StoreConfig::value_budget_bytes`].
    pub fn new(value_bytes_max: u64, workers: impl Workers + 'static) -> Self {
        Self {
            workers: Box::new(workers),
            batch: Batch::default(),
            entries: Jobs::new(),
            merged: Merged::default(),
            waste: Waste::default(),
            sample: RecordSample::default(),
            value_bytes_max,
            last: 0,
            empty_records: Vec::new(),
            problem: None,
            is_index_deferred: false,
        }
    }

    /// Only checks the records, and keeps none of them. For [`super::Received::with`]: the index is then built when the
    /// database is installed.
    pub fn defer_index(&mut self) {
        self.is_index_deferred = true;
    }

    /// Reads all revisions in a single scan, because only that lets the backend notice that a damaged page hides some.
    pub(super) fn read(backend: &dyn Backend, value_bytes_max: u64) -> Result<Self, BackendError> {
        let mut revisions = Self::new(value_bytes_max, CallingThread);
        let visit = &mut |key: &[u8], value: &[u8]| {
            revisions.add(key, value);
            ControlFlow::Continue(())
        };
        backend.read(&mut |transaction| transaction.scan(Bucket::Key, &[], None, visit))?;
        Ok(revisions)
    }

    /// Adds one record of the bucket `key`. If the record is malformed, [`Self::into_index`] reports that later.
    pub fn add(&mut self, key: &[u8], value: &[u8]) {
        if let Err(reason) = self.parse(key, value) {
            self.problem.get_or_insert_with(|| malformed(Bucket::Key, key, reason));
        }
        if self.batch.size() >= BATCH_BYTES {
            let batch = self.batch.take();
            self.entries.start(&mut *self.workers, || batch.into_entries());
        }
        if self.waste.bytes() > WASTE_BYTES_MIN + self.waste.needed_bytes() / WASTE_SHARE {
            self.merge_collected();
        }
    }

    /// The estimated memory that the index needs for the keys so far.
    pub fn index_bytes(&self) -> u64 {
        self.waste.needed_bytes()
    }

    fn merge_collected(&mut self) {
        let part = self.sort_collected();
        self.merged.add(part);
        self.waste.clear();
        self.workers.begin_round();
    }

    fn sort_collected(&mut self) -> Index {
        let batch = self.batch.take();
        let mut entries = std::mem::replace(&mut self.entries, Jobs::new());
        entries.start(&mut CallingThread, || batch.into_entries());
        build_index(&mut *self.workers, entries.finish(), self.value_bytes_max)
    }

    /// Sorts the revisions and builds the index. With small values, this takes about as long as reading the records
    /// did.
    ///
    /// # Errors
    /// If a record was malformed.
    pub fn into_index(mut self) -> Result<StoredIndex, OpenError> {
        self.problem.take().map_or(Ok(()), Err)?;
        let last = self.sort_collected();
        let mut index = self.merged.finish(last, self.value_bytes_max);
        index.empty_records = self.empty_records;
        index.sample = self.sample;
        Ok(StoredIndex { index, last_revision: self.last })
    }

    fn parse(&mut self, key: &[u8], value: &[u8]) -> Result<(), &'static str> {
        let (revision, tombstone) = Revision::from_key(key).ok_or("not a revision")?;
        if u32::try_from(revision.sub).is_err() {
            return Err("the sub revision is out of range");
        }
        self.last = self.last.max(revision.main);

        // A revision jump and `snapshot restore --bump-revision` write an empty record, whose only purpose is to raise
        // the store's revision.
        if value.is_empty() && !tombstone {
            self.empty_records.push(revision.main);
            return Ok(());
        }

        let parts = KeyValueParts::parse(value).ok_or("not a KeyValue")?;
        if parts.key.is_empty() {
            return Err("the KeyValue has no key");
        }
        if tombstone {
            self.collect(parts.key, Stamp::tombstone(revision), LeaseId::NONE, value.len());
            return Ok(());
        }

        let stamp = Stamp { revision, create_revision: parts.create_revision, version: parts.version };
        if stamp.is_tombstone() {
            return Err("the KeyValue has no version");
        }
        if value[0] != KEY_TAG {
            return Err("the KeyValue does not begin with its key");
        }

        self.collect(parts.key, stamp, LeaseId(parts.lease), value.len());
        Ok(())
    }

    fn collect(&mut self, key: &[u8], stamp: Stamp, lease: LeaseId, encoded_bytes: usize) {
        if self.is_index_deferred {
            return;
        }
        self.waste.add(key, (size_of::<KeyEntry>() + key.len()) as u64);
        self.sample.add(stamp.revision, key, encoded_bytes, stamp.is_tombstone());
        self.batch.add(key, stamp, lease);
    }
}

/// Parsed revisions, copied into one buffer. Allocating each revision's own memory takes longer than reading the
/// database file, so worker threads do that (`into_entries`).
#[derive(Default)]
struct Batch {
    bytes: Vec<u8>,
    revisions: Vec<Parsed>,
}

struct Parsed {
    /// The position of the key in [`Batch::bytes`].
    key: Range<usize>,
    stamp: Stamp,
    lease: LeaseId,
}

impl Batch {
    /// Takes the batch, and leaves an empty batch with enough capacity in its place.
    fn take(&mut self) -> Self {
        let bytes = Vec::with_capacity(BATCH_BYTES + BATCH_BYTES / 8);
        let revisions = Vec::with_capacity(self.revisions.len());
        std::mem::replace(self, Self { bytes, revisions })
    }

    fn size(&self) -> usize {
        self.bytes.len() + size_of_val(&self.revisions[..])
    }

    fn add(&mut self, key: &[u8], stamp: Stamp, lease: LeaseId) {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(key);
        self.revisions.push(Parsed { key: start..self.bytes.len(), stamp, lease });
    }

    fn into_entries(self) -> EntryList {
        let entry = |parsed: &Parsed| KeyEntry::new(&self.bytes[parsed.key.clone()], None, parsed.stamp, parsed.lease);
        self.revisions.iter().map(entry).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use kvorum_base::random::Random;

    use super::*;
    use crate::kv::index::Interval;
    use crate::open::Job;

    struct ThreadForEach;

    impl Workers for ThreadForEach {
        fn start(&mut self, job: Job) {
            std::thread::spawn(job);
        }
    }

    /// The history of each key, and the records in random order. Every third change is to the same key.
    fn history(keys: u64, changes: i64) -> (BTreeMap<Vec<u8>, Vec<Stamp>>, Vec<(Vec<u8>, Vec<u8>)>) {
        let mut random = Random::new(keys);
        let mut stamps: BTreeMap<Vec<u8>, Vec<Stamp>> = BTreeMap::new();
        let mut records = Vec::new();
        for main in 2..2 + changes {
            let key = format!("{:x}", if main % 3 == 0 { keys / 2 } else { random.below(keys) }).into_bytes();
            let earlier = stamps.entry(key.clone()).or_default();
            let revision = Revision::new(main, 0);
            let stamp = match earlier.last().filter(|last| !last.is_tombstone()) {
                Some(_) if random.below(4) == 0 => Stamp::tombstone(revision),
                Some(last) => Stamp { revision, version: last.version + 1, ..*last },
                None => Stamp { revision, create_revision: main, version: 1 },
            };
            earlier.push(stamp);
            let Stamp { create_revision, version, .. } = stamp;
            let mut value = Vec::new();
            KeyValueParts { key: &key, create_revision, version, lease: version, ..Default::default() }
                .encode(&mut value);
            let name = if stamp.is_tombstone() { &revision.to_tombstone_key()[..] } else { &revision.to_key() };
            records.push((name.to_vec(), value));
        }
        records.sort_by_cached_key(|_| random.number());
        (stamps, records)
    }

    #[test]
    fn the_index_has_every_revision_however_the_work_is_divided() {
        for (keys, changes) in [(1, 0), (1, 300), (3, 9_000), (9, 7), (40, 900), (3_000, 2_000)] {
            let (stamps, records) = history(keys, changes);
            for mut revisions in
                [StoredRevisions::new(u64::MAX, CallingThread), StoredRevisions::new(u64::MAX, ThreadForEach)]
            {
                records.iter().for_each(|(key, value)| revisions.add(key, value));
                let index = revisions.into_index().expect("they are valid").index;
                let all = Interval::new(b"", &[0]);
                assert!(index.range(&all).map(KeyEntry::key).eq(stamps.keys()));
                for (key, expected) in &stamps {
                    let entry = index.entry(key).expect("a search finds it");
                    assert!(entry.newest_first().eq(expected.iter().rev().copied()));
                    assert_eq!(entry.lease(), LeaseId(entry.latest().version));
                    assert_eq!(entry.value(), None);
                }
                let live = index.range(&all).filter(|entry| entry.is_live()).count();
                assert_eq!(index.live_keys(), live as u64);
                assert_eq!(index.count(&all, Revision::after(changes + 1)).keys, live);
            }
        }
    }

    #[test]
    fn old_revisions_are_merged_while_the_records_are_read() {
        let (_, records) = history(20, 5_000);
        let mut revisions = StoredRevisions::new(u64::MAX, CallingThread);
        records.iter().for_each(|(key, value)| revisions.add(key, value));

        let unmerged = revisions.entries.finish().iter().flat_map(EntryList::iter).count();
        assert!(unmerged < 50, "{unmerged} revisions have an entry of their own");
    }
}
