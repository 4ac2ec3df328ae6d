//! A backend in memory, for tests and simulations. It keeps the contract of `Backend`, except that nothing is durable.
//!
//! The backend has only committed changes, so [`MemoryBackend::snapshot`] is what a restart at that moment would find.

use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow};
use std::sync::Arc;

use parking_lot::RecursiveRwLock;

use crate::backend::{Backend, BackendError, Bucket, CommitBatch, Operation, ReadTransaction};
use crate::revision::Revision;

type Records = BTreeMap<(Bucket, Box<[u8]>), Arc<[u8]>>;

#[derive(Debug, Default)]
pub struct MemoryBackend {
    records: RecursiveRwLock<Records>,
}

impl MemoryBackend {
    pub fn new() -> Self {
        Self::default()
    }

    /// A copy of the committed records.
    pub fn snapshot(&self) -> Self {
        Self { records: RecursiveRwLock::new(self.records.read().clone()) }
    }

    /// Replaces the content by that of another backend, as a received snapshot does.
    pub fn replace(&self, other: &Self) {
        let records = other.records.read().clone();
        *self.records.write() = records;
    }

    /// All records of a bucket in key order.
    pub fn records(&self, bucket: Bucket) -> Vec<(Vec<u8>, Vec<u8>)> {
        let records = self.records.read();
        let of_bucket = records.range((bucket, Box::default())..).take_while(|((of, _), _)| *of == bucket);
        of_bucket.map(|((_, key), value)| (key.to_vec(), value.to_vec())).collect()
    }

    /// Writes a record without any checks, for tests that open a store with unusual records.
    pub fn put(&self, bucket: Bucket, key: &[u8], value: &[u8]) {
        self.records.write().insert((bucket, key.into()), value.into());
    }
}

fn revision_key(revision: Revision, tombstone: bool) -> Box<[u8]> {
    if tombstone { Box::new(revision.to_tombstone_key()) } else { Box::new(revision.to_key()) }
}

impl Backend for MemoryBackend {
    fn read(
        &self,
        action: &mut dyn FnMut(&dyn ReadTransaction) -> Result<(), BackendError>,
    ) -> Result<(), BackendError> {
        // With this kind of lock, a reader does not queue behind a waiting commit. Queueing could deadlock, because
        // this reader may hold a lock that another reader's `action` needs.
        let records = self.records.read();
        action(&MemoryTransaction(&records))
    }

    fn commit(&self, batch: &CommitBatch) -> Result<(), BackendError> {
        let mut records = self.records.write();
        for operation in batch.operations.iter().flat_map(Operation::expand) {
            match &operation {
                Operation::AppendTombstones(_) => unreachable!("the tombstones were unpacked"),
                Operation::AppendRevision { revision, tombstone, value } => {
                    let key = revision_key(*revision, *tombstone);
                    let last = records.range(..(Bucket::Lease, Box::default())).next_back();
                    let is_above = last.is_none_or(|((bucket, last), _)| *bucket != Bucket::Key || *last < key);
                    assert!(is_above, "revisions must be appended in ascending order");
                    records.insert((Bucket::Key, key), value.clone());
                }
                Operation::RemoveRevision { revision, tombstone } => {
                    records.remove(&(Bucket::Key, revision_key(*revision, *tombstone)));
                }
                Operation::Put { bucket, key, value } => {
                    records.insert((*bucket, key.clone()), value.as_ref().into());
                }
                Operation::Delete { bucket, key } => {
                    records.remove(&(*bucket, key.clone()));
                }
            }
        }
        Ok(())
    }

    /// Memory returns no outdated records, so a gap is a bug that must not go unnoticed.
    fn suspect_loss(&self) -> bool {
        true
    }

    fn size_bytes(&self) -> u64 {
        self.size_in_use_bytes()
    }

    fn size_in_use_bytes(&self) -> u64 {
        self.records.read().iter().map(|((_, key), value)| (key.len() + value.len()) as u64).sum()
    }
}

struct MemoryTransaction<'a>(&'a Records);

impl ReadTransaction for MemoryTransaction<'_> {
    fn fetch(&self, bucket: Bucket, key: &[u8], receive: &mut dyn FnMut(&[u8])) -> Result<bool, BackendError> {
        let value = self.0.get(&(bucket, key.into()));
        if let Some(value) = value {
            receive(value);
        }
        Ok(value.is_some())
    }

    fn scan(
        &self,
        bucket: Bucket,
        from: &[u8],
        until: Option<&[u8]>,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>,
    ) -> Result<(), BackendError> {
        let from = (Bound::Included((bucket, Box::from(from))), Bound::Unbounded);
        for ((of, key), value) in self.0.range(from) {
            if *of != bucket || until.is_some_and(|until| &**key >= until) || visit(key, value).is_break() {
                break;
            }
        }
        Ok(())
    }
}
