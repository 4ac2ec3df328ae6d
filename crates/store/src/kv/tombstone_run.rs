//! The tombstones of a bulk deletion, until the backend has committed them.
//!
//! A copy of the deleted keys could double the memory of the index, just when an operator deletes keys to make room. So
//! a run of tombstones only remembers its first and last key, and reads the others from the index when they are needed.
//! Before a compaction drops them from the index, they must be committed or [copied](TombstoneRun::keep_copy).

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use parking_lot::RwLock;

use crate::event::key_of;
use crate::keyspace::key_value::{frame_len, put_frame};
use crate::kv::index::{DeletedKeys, Index, Interval, IntervalEnd};
use crate::revision::{REVISION_KEY_LENGTH, Revision};
use crate::tombstones::{TombstoneSource, Tombstones};

/// A non-empty run of tombstones with consecutive sub revisions and ascending keys. Cheap to clone.
#[derive(Clone)]
pub(crate) struct TombstoneRun(Arc<Run>);

struct Run {
    index: Arc<RwLock<Index>>,
    first: Revision,
    count: usize,
    record_bytes: usize,
    first_key: Box<[u8]>,
    last_key: Box<[u8]>,
    copy: OnceLock<Bytes>,
}

impl TombstoneRun {
    pub(crate) fn new(index: &Arc<RwLock<Index>>, first: Revision, deleted: &DeletedKeys) -> Self {
        assert!(deleted.count > 0, "a run of tombstones is never empty");
        debug_assert!(deleted.first_key <= deleted.last_key, "keys are deleted in ascending order");
        Self(Arc::new(Run {
            index: Arc::clone(index),
            first,
            count: deleted.count,
            record_bytes: deleted.record_bytes,
            first_key: deleted.first_key[..].into(),
            last_key: deleted.last_key[..].into(),
            copy: OnceLock::new(),
        }))
    }

    /// Like [`Self::read`], for a caller that holds the index lock.
    pub(crate) fn read_from(&self, index: &Index) -> impl Iterator<Item = (Revision, Bytes)> + use<> {
        let first = self.0.first;
        let mut records = self.0.copy.get().cloned().unwrap_or_else(|| self.encode(index));
        (0..self.0.count as i64).map(move |offset| {
            let record = records.split_to(frame_len(key_of(&records).len()));
            (Revision::new(first.main, first.sub + offset), record)
        })
    }

    /// Like [`Self::detach`], for a caller that holds the index lock.
    pub(crate) fn keep_copy(&self, index: &Index) {
        self.0.copy.get_or_init(|| self.encode(index));
    }

    pub(crate) fn count(&self) -> usize {
        self.0.count
    }

    pub(crate) fn first_key(&self) -> &[u8] {
        &self.0.first_key
    }

    pub(crate) fn last_key(&self) -> &[u8] {
        &self.0.last_key
    }

    pub(crate) fn last_revision(&self) -> Revision {
        Revision::new(self.0.first.main, self.0.first.sub + self.0.count as i64 - 1)
    }

    /// The approximate size of the keys and values that the backend stores for these tombstones.
    pub(crate) fn bytes(&self) -> usize {
        self.0.count * REVISION_KEY_LENGTH + self.0.record_bytes
    }

    /// The stored records, one after another. Each is a `KeyValue` with only the key.
    ///
    /// # Panics
    /// If the index has lost a tombstone. A commit without it would bring its key back at the next start.
    fn encode(&self, index: &Index) -> Bytes {
        let Run { first, count, record_bytes, first_key, .. } = &*self.0;
        let mut records = Vec::with_capacity(*record_bytes);
        let mut entries = index.range(&Interval { from: first_key, end: IntervalEnd::Open });
        for sub in (first.sub..).take(*count) {
            let deleted = entries.find(|entry| entry.has_revision(Revision::new(first.main, sub)));
            put_frame(1, deleted.expect("the index keeps uncommitted tombstones").key(), &mut records);
        }
        debug_assert_eq!(records.len(), *record_bytes, "the index returns the keys that were deleted");
        records.into()
    }
}

impl TombstoneSource for TombstoneRun {
    fn read(&self) -> Box<dyn Iterator<Item = (Revision, Bytes)> + Send> {
        Box::new(self.read_from(&self.0.index.read()))
    }

    fn detach(&self) {
        self.keep_copy(&self.0.index.read());
    }
}

impl From<TombstoneRun> for Tombstones {
    fn from(run: TombstoneRun) -> Self {
        Self { count: run.count(), bytes: run.bytes(), source: Arc::new(run) }
    }
}
