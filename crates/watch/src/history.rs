//! The interface through which Watch reads the store's history. Implementations must read on other threads: a
//! connection thread never waits for a read.

use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;

use kvorum_store::watch::Interest;
use kvorum_store::{Event, EventBatch, KvBytes, Previous, Revision};

/// A read in progress, which may stop when this future is dropped. It need not be `Send`: it is awaited on the thread
/// that started it.
pub type HistoryFuture<T> = Pin<Box<dyn Future<Output = Result<T, HistoryFailure>>>>;

/// The result of one history read: the events of consecutive revisions.
#[derive(Debug)]
pub struct HistoryWindow {
    pub interest: Interest,
    /// All events in `interest` from the requested revision up to, but not including, `next`; in order.
    pub batches: Vec<EventBatch>,
    /// The first revision that `batches` does not cover; the current revision plus one if everything was read. If the
    /// requested revision was already published, `next` is above it.
    pub next: i64,
    /// The store's compact revision before the read. Only a source that holds a pin, which makes a compaction wait,
    /// returns batches below this revision.
    pub compact_revision: i64,
    /// The number of events of the last batch, if that batch is empty because they are too many; otherwise 0.
    pub left_out_events: usize,
}

/// Requests the next events of one large revision.
#[derive(Clone, Debug)]
pub struct SliceRequest {
    pub interest: Interest,
    /// The events that are returned with their previous values.
    pub with_previous: Interest,
    pub from: Revision,
    pub events_max: usize,
}

/// Requests the value of a key before a change.
#[derive(Clone, Debug)]
pub struct PreviousRequest {
    /// The event's encoded `KeyValue`, which begins with the key (`kvorum_store::event::key_of`).
    pub kv: KvBytes,
    /// The event's main revision. The request is for the key's value at `revision - 1`.
    pub revision: i64,
}

impl PreviousRequest {
    pub(super) fn of(event: &Event) -> Self {
        Self { kv: event.kv.clone(), revision: event.revision.main }
    }
}

/// Whether an event's previous value must be read with `previous_values`, because the event does not contain it.
pub(super) fn needs_lookup(event: &Event) -> bool {
    !event.created && !matches!(event.previous, Previous::Known(_))
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HistoryFailure {
    /// The requested history begins below the compact revision, which the variant carries.
    Compacted(i64),
    /// The backend could not be read.
    Backend(String),
}

/// Reads the store's history outside the connection threads.
pub trait HistorySource {
    /// Returns the events in `interest` from revision `from` on. It reads at most `revisions_max` revisions, of bounded
    /// size, and at least one if any exists.
    ///
    /// The read must see everything that was published before the call. As in etcd, `from` may equal the compact
    /// revision, because a compaction keeps the events of its own revision. Events need not contain their previous
    /// values: unless `previous` is `Previous::Known`, the caller asks `previous_values`.
    fn history(&self, interest: Interest, from: i64, revisions_max: usize) -> HistoryFuture<HistoryWindow>;

    /// Returns the previous value for each request, in order. Once the values are large, it may leave out all further
    /// requests, but never the first: small events can have previous values of any size.
    ///
    /// A value is `None` if the key did not exist. As in etcd, it is also `None` for an event at the compact revision,
    /// even if the value is still stored. For an older event, the call fails as compacted.
    fn previous_values(&self, requests: Vec<PreviousRequest>) -> HistoryFuture<Vec<Option<KvBytes>>>;

    /// Returns a slice of a revision: fewer events than requested if they are large, but at least one if any is left.
    fn slice(&self, request: SliceRequest) -> HistoryFuture<Vec<Event>>;

    /// Returns a source for which compactions keep the events of `revision`, as long as it reports progress.
    fn keeping(&self, revision: i64) -> Rc<dyn HistorySource>;

    fn record_progress(&self);

    /// If the store has skipped `revision` when it began a new history, the revision at which it has continued.
    fn gap_end(&self, revision: i64) -> Option<i64>;
}
