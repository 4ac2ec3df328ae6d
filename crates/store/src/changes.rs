//! What each applied entry wrote, for the archive. Nothing is recorded until [`Writer::record_changes`] is called.
//!
//! Every member records the same operations for an entry. Writes whose timing is local are left out: the removal of
//! compacted revisions, the mark of a finished compaction, and the consistent index and term.

use crate::apply::{Position, Writer};
use crate::backend::Operation;

/// One step of the store's state.
#[derive(Clone, Debug)]
pub enum Change {
    /// An entry was applied. Entries that wrote nothing are reported too, so indexes have no gaps.
    Entry(EntryChanges),
    /// A received database replaced the state. What the entries up to `position` wrote is unknown.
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
    /// The writes in their order. There is no [`Operation::AppendTombstones`] among them: its tombstones are unpacked one by
    /// one, on the caller's thread.
    pub fn operations(&self) -> impl Iterator<Item = Operation> + Send + '_ {
        self.operations.iter().flat_map(Operation::expand)
    }

    /// The number of operations.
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

    /// About the bytes of keys and values in the operations.
    pub fn bytes(&self) -> usize {
        self.operations.iter().map(Operation::bytes).sum()
    }
}

impl Writer {
    /// Records every change from here on. The caller must fetch them with [`Self::take_changes`].
    pub fn record_changes(&mut self) {
        self.changes.get_or_insert_default();
    }

    /// The changes since the last call, oldest first.
    pub fn take_changes(&mut self) -> Vec<Change> {
        self.changes.as_mut().map(std::mem::take).unwrap_or_default()
    }

    /// Records the entry that was just applied; `first` is the position of its first uncommitted operation.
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
