//! What each applied entry wrote, for the archive (point-in-time recovery). Nothing is recorded until
//! [`Writer::record_changes`] is called.
//!
//! Every member records the same operations for a log entry. Writes that each member makes at a time of its own are
//! left out: the removal of compacted revisions, the mark of a finished compaction, and the consistent index and term.

use crate::apply::{Position, Writer};
use crate::backend::Operation;

/// One change of the store's state, as reported to the archive.
#[derive(Clone, Debug)]
pub enum Change {
    /// An entry was applied. Entries that wrote nothing are reported too, so indexes have no gaps.
    Entry(EntryChanges),
    /// A snapshot from another member replaced the state. What the skipped entries up to `position` wrote is unknown.
    Replaced { position: Position, revision: i64 },
}

/// The writes of one entry. Keys and values are shared with the store.
#[derive(Clone, Debug)]
pub struct EntryChanges {
    pub position: Position,
    /// The store's revision after the entry.
    pub revision: i64,
    operations: Vec<Operation>,
}

impl EntryChanges {
    /// Makes the operations independent of the store, from which they may still read deleted keys. Must be called
    /// before the writer compacts or replaces its state, unless the operations are never read afterwards.
    #[must_use]
    pub fn detached(self) -> Self {
        for operation in &self.operations {
            if let Operation::AppendTombstones(tombstones) = operation {
                tombstones.source.detach();
            }
        }
        self
    }

    /// The entry's writes, in order. Each [`Operation::AppendTombstones`] is unpacked into single tombstones while the
    /// caller iterates, so that this work is done on the caller's thread.
    pub fn operations(&self) -> impl Iterator<Item = Operation> + Send + '_ {
        self.operations.iter().flat_map(Operation::expand)
    }

    /// The number of operations that `operations` yields: each tombstone counts, even if a large deletion has packed
    /// many into one operation.
    pub fn len(&self) -> usize {
        let count = |operation: &Operation| match operation {
            Operation::AppendTombstones(tombstones) => tombstones.count(),
            _ => 1,
        };
        self.operations.iter().map(count).sum()
    }

    pub fn is_empty(&self) -> bool {
        self.operations.is_empty()
    }

    /// The approximate size of the keys and values in the operations.
    pub fn bytes(&self) -> usize {
        self.operations.iter().map(Operation::bytes).sum()
    }
}

impl Writer {
    /// Makes the writer record what each further log entry writes, for the archive. The records accumulate until the
    /// caller fetches them with [`Self::take_changes`].
    pub fn record_changes(&mut self) {
        self.changes.get_or_insert_default();
    }

    /// The changes that were recorded since the last call, oldest first; none unless `record_changes` was called.
    pub fn take_changes(&mut self) -> Vec<Change> {
        self.changes.as_mut().map(std::mem::take).unwrap_or_default()
    }

    /// Records the writes of the log entry that was just applied, if `record_changes` was called. `first` is the index
    /// of its first operation in `uncommitted.operations`.
    pub(crate) fn record_entry(&mut self, first: usize) {
        if let Some(changes) = &mut self.changes {
            let operations = self.uncommitted.operations[first..].to_vec();
            let revision = self.shared.revision();
            changes.push(Change::Entry(EntryChanges { position: self.applied, revision, operations }));
        }
    }

    pub(crate) fn record_replacement(&mut self) {
        if let Some(changes) = &mut self.changes {
            changes.push(Change::Replaced { position: self.applied, revision: self.shared.revision() });
        }
    }
}
