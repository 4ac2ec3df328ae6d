//! Keeps compactions from taking what a watcher that was synced must read from history.
//!
//! A pin is passed on without a gap: from the published batches to the thread's queue, to a group of unsynced watchers,
//! to the outbox of parked ones, and back. It moves forward with its group, and ends when that is synced.

use std::time::Duration;

use kvorum_store::{READ_PATIENCE, Reader};

use super::store_history::StoreHistory;

/// How long a compaction waits for parked watchers whose client reads nothing: such a client does not keep up. Short
/// enough that a physical compaction is answered within etcdctl's default timeout.
const PARKED_PATIENCE: Duration = Duration::from_secs(3);

/// History from some revision on, with the previous values of its events; see [`Reader::pinned`].
#[derive(Clone)]
pub(super) struct PinnedHistory {
    pub(super) source: StoreHistory,
}

impl PinnedHistory {
    /// For the revisions from `next` on.
    pub(super) fn new(reader: &Reader, next: i64) -> Self {
        Self { source: StoreHistory(reader.pinned(next - 1, READ_PATIENCE)) }
    }

    /// Another pin, for a group that needs revision `next`.
    pub(super) fn for_group(&self, next: i64) -> Self {
        self.note_progress();
        Self::new(&self.source.0, next)
    }

    /// Another pin, for parked watchers that need revision `next`.
    pub(super) fn for_parked(&self, next: i64) -> Self {
        self.note_progress();
        Self { source: StoreHistory(self.source.0.pinned(next - 1, PARKED_PATIENCE)) }
    }

    /// Another pin, for parked watchers that no longer wait for their client, but for their turn.
    pub(super) fn for_unparking(&self) -> Option<Self> {
        self.source.0.pinned_revision().map(|revision| self.for_group(revision + 1))
    }

    /// Whether it protects the revisions from `next` on.
    pub(super) fn covers(&self, next: i64) -> bool {
        self.source.0.pinned_revision().is_some_and(|revision| revision < next)
    }

    pub(super) fn note_progress(&self) {
        self.source.0.note_progress();
    }
}
