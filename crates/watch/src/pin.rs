//! Keeps compactions from removing events that a synced watcher has fallen behind on.
//!
//! For example, a watcher's outbox is full at revision 100, so the watcher must later read from 100 on in history. If a
//! client then compacts to 120, the watcher would be canceled. A pin makes the compaction wait instead.
//!
//! The pin is handed on without a gap: from the published batches to the thread's queue, then to a group of unsynced
//! watchers, and to the outbox and back while watchers are parked (wait for room in the outbox). It advances with its
//! group, and is dropped when the group is synced.

use std::time::Duration;

use kvorum_store::{READ_IDLE_TIMEOUT, Reader};

use super::store_history::StoreHistory;

/// How long a compaction waits for watchers whose outbox is full (parked watchers) while their client reads nothing.
///
/// The timeout is short, because such a client is not keeping up, and so that a physical compaction is still answered
/// within etcdctl's default timeout.
const PARKED_IDLE_TIMEOUT: Duration = Duration::from_secs(3);

/// A pin, for which compactions wait. It keeps the events from some revision on readable, together with their previous
/// values; see [`Reader::pinned`].
#[derive(Clone)]
pub(super) struct PinnedHistory {
    pub(super) source: StoreHistory,
}

impl PinnedHistory {
    /// Makes compactions wait before they remove the events from revision `next` on. The pin is on `next - 1`, which
    /// has their previous values.
    pub(super) fn new(reader: &Reader, next: i64) -> Self {
        Self { source: StoreHistory(reader.pinned(next - 1, READ_IDLE_TIMEOUT)) }
    }

    /// Creates a new pin for a group of unsynced watchers that needs revision `next`. Also restarts this pin's idle
    /// timeout, after which a compaction would stop waiting.
    pub(super) fn for_group(&self, next: i64) -> Self {
        self.record_progress();
        Self::new(&self.source.0, next)
    }

    /// Creates a new pin, with the short `PARKED_IDLE_TIMEOUT`, for watchers that need revision `next` but must wait
    /// for room in their outbox.
    pub(super) fn for_parked(&self, next: i64) -> Self {
        self.record_progress();
        Self { source: StoreHistory(self.source.0.pinned(next - 1, PARKED_IDLE_TIMEOUT)) }
    }

    /// Creates a pin on the same revision with the normal idle timeout, for watchers whose full outbox has room again.
    /// They then wait for a history read, not for their client. `None` if a compaction or a snapshot has already
    /// invalidated this pin.
    pub(super) fn for_unparking(&self) -> Option<Self> {
        self.source.0.pinned_revision().map(|revision| self.for_group(revision + 1))
    }

    /// Whether the pin is still valid and protects the events from revision `next` on.
    pub(super) fn covers(&self, next: i64) -> bool {
        self.source.0.pinned_revision().is_some_and(|revision| revision < next)
    }

    pub(super) fn record_progress(&self) {
        self.source.0.record_progress();
    }
}
