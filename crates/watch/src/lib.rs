//! Watch: turns changes in the store into response frames for the clients that watch them.
//!
//! A member has one [`WatchPublisher`], and one [`WatchHub`] on every connection thread. The apply path publishes each
//! batch of events once. Every thread matches the batch against its own watchers and appends ready gRPC frames to the
//! outboxes of their streams. Threads share no state of connections.
//!
//! A watcher is *synced* when it has received everything that the hub has seen. An *unsynced* watcher reads history
//! through a [`HistorySource`] until it has caught up. Its responses have the events of up to 1,000 revisions
//! (`state/gathered.rs`).
//!
//! A synced watcher can meet three problems: its client does not read, its thread falls behind, or a value for
//! `prev_kv` is not in memory. In each case the watcher becomes unsynced at the revision that it needs next. So no
//! event is lost or repeated, and a slow client never delays the apply path. A compaction waits for such a watcher as
//! long as its client keeps reading (`pin.rs`). A large revision is read in `slices.rs`, and encoded as its client
//! reads (`encode/streamed.rs`), so a slow client delays no other watcher either.
//!
//! Work is done in *turns*: bounded portions, between which the thread serves its other requests.
//!
//! This crate never reads the backend on a connection thread and never holds a lock of the store.

mod catch_up;
mod encode;
mod history;
mod hub;
mod lagging;
mod outbox;
mod pin;
mod publisher;
mod retries;
mod slices;
mod state;
mod store_history;
mod stream;
#[cfg(test)]
mod tests;

pub use history::{HistoryFailure, HistoryFuture, HistorySource, HistoryWindow, PreviousRequest, SliceRequest};
pub use hub::WatchHub;
pub use lagging::{FutureWatcher, LaggingWatcher, WatchingClient};
pub use outbox::{Outbox, OutboxReceiver};
pub use publisher::{WatchPublisher, WatchStatistics};
pub use retries::{RETRY_INTERVAL, Retries};
pub use store_history::StoreHistory;
pub use stream::{StreamEnd, reason, serve_stream};

use std::sync::Arc;
use std::time::Duration;

/// Supplies the fields of response headers.
pub trait HeaderSource {
    fn cluster_id(&self) -> u64;
    fn member_id(&self) -> u64;
    /// The current term, which may change between two responses.
    fn raft_term(&self) -> u64;
    /// The revision that a read would report now. Its events may not be published yet.
    fn store_revision(&self) -> i64;
}

/// Checks users' permissions to watch keys.
pub trait WatchPermits {
    /// A number that changes whenever users, roles or permissions change; 0 while authentication is disabled.
    fn generation(&self) -> u64;
    /// Whether a user may currently read these keys. A watcher that was created before authentication was enabled has
    /// no user.
    fn permits(&self, user: Option<&str>, key: &[u8], range_end: &[u8]) -> bool;
}

/// Counts the memory of one stream's watchers.
pub trait WatcherMemory {
    /// Whether a new watcher may be created. Otherwise it is canceled with "too many requests".
    fn has_room(&self) -> bool;
    fn add(&mut self, bytes: usize);
    fn remove(&mut self, bytes: usize);
    /// Records the size of the stream's queued watch responses. [`WatchHub::limit_unread_bytes`] calls this.
    fn record_unread(&mut self, bytes: usize);
}

/// The memory of a watcher, without its key and range end.
const WATCHER_BYTES: usize = 400;

/// Checks whether a stream may create a watcher for a key and range end. Returns the watcher's user, or the reason for
/// its cancellation.
pub type WatchGate = dyn Fn(&[u8], &[u8]) -> Result<Option<Arc<str>>, String>;

/// The settings of Watch.
#[derive(Clone, Debug)]
pub struct WatchConfig {
    /// How often an idle watcher that requested progress notifications is sent the store's revision. Each stream adds a
    /// random jitter of up to 10 %.
    pub progress_interval: Duration,
    /// A response of at least this size is split, if its watcher requested fragments. The value is the maximum request
    /// size plus [`FRAGMENT_OVERHEAD_BYTES`].
    pub fragment_bytes: usize,
    pub limits: WatchLimits,
}

impl Default for WatchConfig {
    fn default() -> Self {
        Self {
            progress_interval: Duration::from_secs(600),
            fragment_bytes: 1_572_864 + FRAGMENT_OVERHEAD_BYTES,
            limits: WatchLimits::default(),
        }
    }
}

/// What etcd adds to the maximum request size before it splits a response (its `grpcOverheadBytes`).
pub const FRAGMENT_OVERHEAD_BYTES: usize = 512 * 1024;

/// The shortest progress interval that etcd accepts; shorter ones are raised to it.
pub const PROGRESS_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// The limits of Watch, and what happens when each is reached.
#[derive(Clone, Debug)]
pub struct WatchLimits {
    /// Bytes in one stream's outbox, the queue of responses that its connection has not sent yet. At this limit, the
    /// stream's watchers become unsynced at their next event, and its requests are not read. One response may exceed
    /// the limit.
    pub outbox_bytes: usize,
    /// Responses queued in one stream's outbox. At this limit, as at `outbox_bytes`, the stream's watchers become
    /// unsynced at their next event, and its requests are not read.
    pub outbox_messages: usize,
    /// Bytes queued in all outboxes of a thread. At this limit, each outbox that holds at least `outbox_bytes_floor`
    /// counts as full. [`WatchHub::limit_unread_bytes`] can lower it.
    pub thread_bytes: usize,
    pub outbox_bytes_floor: usize,
    /// Watchers of one stream; `thread_watchers` limits those of all streams of a thread. A watcher beyond either limit
    /// is canceled at creation with "too many requests". etcd has no such limits.
    pub stream_watches: usize,
    pub thread_watchers: usize,
    /// The size at which the outbox closes a chunk. Small frames are gathered into chunks, so that the connection takes
    /// many frames at once.
    pub chunk_bytes: usize,
    /// Event batches queued for one thread. Beyond this limit the queue is dropped, and the thread's watchers read
    /// history instead.
    pub queue_batches: usize,
    /// Bytes of events in one thread's queue. Beyond this limit, as beyond `queue_batches`, the queue is dropped, and
    /// the thread's watchers read history instead.
    pub queue_bytes: usize,
    /// The memory of the events that one stream's unsynced watchers gather for their next responses. Beyond this limit,
    /// a response is sent with the events that it has. The default leaves room for one response of 4 MiB.
    pub gathered_bytes: usize,
    /// Revisions of the store per history read. A response may have the events of many reads.
    pub history_revisions: usize,
    /// Events delivered to watchers before the thread does other work. A revision from history with more events is
    /// delivered in several steps.
    pub deliveries_per_turn: usize,
    /// The most events of one revision that are delivered in one step, counted once for each watcher that receives
    /// them. A revision with more is read from history, and delivered in several steps. The limit is lower while
    /// memory is short.
    pub revision_deliveries: usize,
    /// Bytes appended to outboxes before the thread does other work.
    pub bytes_per_turn: usize,
    /// How many watchers that have caught up are moved to the synced watchers before the thread does other work.
    /// At least as many watchers share one pass over a large revision.
    pub moves_per_turn: usize,
}

impl Default for WatchLimits {
    fn default() -> Self {
        Self {
            outbox_bytes: 1024 * 1024,
            outbox_messages: 8192,
            thread_bytes: 256 * 1024 * 1024,
            // With one more revision of this size, that is the memory for which a stream was admitted.
            outbox_bytes_floor: 4 * 1024,
            stream_watches: 1_000_000,
            thread_watchers: 4_000_000,
            chunk_bytes: 32 * 1024,
            queue_batches: 16_384,
            queue_bytes: 16 * 1024 * 1024,
            gathered_bytes: 8 * 1024 * 1024,
            history_revisions: 250,
            deliveries_per_turn: 16_384,
            revision_deliveries: 500_000,
            bytes_per_turn: 2 * 1024 * 1024,
            moves_per_turn: 4096,
        }
    }
}
