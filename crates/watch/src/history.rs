//! The interface through which Watch reads the store's history. Implementations must read on other threads: a
//! connection thread never waits for a read.

use std::future::Future;
use std::pin::Pin;

use kvorum_store::{Event, EventBatch, KvBytes, Previous, Revision};

/// A read in progress. It need not be `Send`: it is awaited on the thread that started it.
pub type HistoryFuture<T> = Pin<Box<dyn Future<Output = Result<T, HistoryFailure>>>>;

/// Complete batches from the store's history.
#[derive(Debug)]
pub struct HistoryWindow {
    /// All batches from the requested revision up to, but not including, `next`; in order.
    pub batches: Vec<EventBatch>,
    /// The first revision that is not covered: the current revision plus one if everything was read. Always above the
    /// requested revision if that has been published.
    pub next: i64,
    /// The store's compact revision before the read. Only a pinned source returns batches below it.
    pub compact_revision: i64,
}

/// Requests the value of a key before a change.
#[derive(Clone, Debug)]
pub struct PreviousRequest {
    /// The event's encoded `KeyValue`, which begins with the key (`kvorum_store::event::key_of`).
    pub kv: KvBytes,
    /// The event's main revision. The requested value is that at the revision before.
    pub revision: i64,
    /// Where that value is stored, if the event contains this.
    pub stored: Option<Revision>,
}

impl PreviousRequest {
    pub(super) fn of(event: &Event) -> Self {
        let stored = if let Previous::Stored(revision) = event.previous { Some(revision) } else { None };
        Self { kv: event.kv.clone(), revision: event.revision.main, stored }
    }
}

/// Whether the previous value of an event from history must be requested.
pub(super) fn needs_lookup(event: &Event) -> bool {
    !event.created && !matches!(event.previous, Previous::Known(_))
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HistoryFailure {
    /// The requested history begins below this compacted revision.
    Compacted(i64),
    /// The backend could not be read.
    Backend(String),
}

/// Reads the store's history outside the connection threads.
pub trait HistorySource {
    /// Returns batches from revision `from` on: at most `revisions_max`, of bounded size, and at least one if any
    /// exists. Everything that was published before the call must be visible. `from` may equal the compacted revision,
    /// as in etcd: compaction keeps the events of its own revision. Only `Previous::Known` is used of the events'
    /// `previous`.
    fn history(&self, from: i64, revisions_max: usize) -> HistoryFuture<HistoryWindow>;

    /// Returns one value per request, in order. `None` if there was no value, or if the event is of the compacted
    /// revision, even if the value still exists: etcd then omits it from the event. Fails as compacted for an older event.
    fn previous_values(&self, requests: Vec<PreviousRequest>) -> HistoryFuture<Vec<Option<KvBytes>>>;
}
