//! The tombstones of a bulk deletion, packed into one buffer, so that deleting a key needs no allocation of its own.

use std::sync::Arc;

use crate::event::key_of;
use crate::keyspace::key_value::frame_len;
use crate::revision::{REVISION_KEY_LENGTH, Revision};

/// A non-empty run of tombstones with consecutive sub revisions and ascending keys. Cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tombstones(Arc<Packed>);

#[derive(Debug, PartialEq, Eq)]
struct Packed {
    first: Revision,
    count: usize,
    /// The stored records, one after another. Each is a `KeyValue` with only the key.
    records: Box<[u8]>,
    /// The offset of the last record in `records`.
    last_record: usize,
}

impl Tombstones {
    pub(crate) fn new(first: Revision, count: usize, records: &[u8], last_record: usize) -> Self {
        Self(Arc::new(Packed { first, count, records: records.into(), last_record }))
    }

    /// Iterates over the tombstones: the revision of each, with the record that the backend stores for it.
    pub fn iter(&self) -> impl Iterator<Item = (Revision, &[u8])> {
        let Packed { first, count, records, .. } = &*self.0;
        let mut rest = &records[..];
        (0..*count as i64).map(move |offset| {
            let (record, after) = rest.split_at(frame_len(key_of(rest).len()));
            rest = after;
            (Revision::new(first.main, first.sub + offset), record)
        })
    }

    pub fn count(&self) -> usize {
        self.0.count
    }

    pub(crate) fn first_key(&self) -> &[u8] {
        key_of(&self.0.records)
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &[u8]> {
        self.iter().map(|(_, record)| key_of(record))
    }

    pub(crate) fn last_key(&self) -> &[u8] {
        key_of(&self.0.records[self.0.last_record..])
    }

    pub(crate) fn last_revision(&self) -> Revision {
        Revision::new(self.0.first.main, self.0.first.sub + self.0.count as i64 - 1)
    }

    /// The approximate size of the keys and values that the backend stores for these tombstones.
    pub(crate) fn bytes(&self) -> usize {
        self.0.count * REVISION_KEY_LENGTH + self.0.records.len()
    }
}
