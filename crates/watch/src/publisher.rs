//! Passes events from the apply path to the connection threads, through one bounded queue per thread.
//!
//! Publishing never waits and never fails. If a thread does not keep up, its queued batches are dropped and its
//! watchers read history instead. A thread without watchers gets no batches; it reads the current revision when it gets
//! its first watcher.

use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};

use kvorum_store::{EventBatch, Previous, Reader};
use parking_lot::{Mutex, RwLock};
use tokio::sync::Notify;

use super::hub::WatchHub;
use super::pin::PinnedHistory;
use super::{HeaderSource, HistorySource, WatchConfig, WatchPermits};

/// Statistics of Watch over all threads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WatchStatistics {
    pub streams: i64,
    pub watchers: i64,
    /// The number of unsynced watchers, including those that wait for room in their stream's outbox.
    pub slow_watchers: i64,
    /// Events queued in outboxes.
    pub pending_events: i64,
    /// Events appended to outboxes since the start, counted once per watcher.
    pub events_total: u64,
    /// How often a thread's queue overflowed, which makes its watchers read history.
    pub queue_overflows_total: u64,
}

/// One thread's share of [`WatchStatistics`]. Only that thread writes it, except that the publisher counts queue
/// overflows.
#[derive(Default)]
pub(super) struct ThreadCounters {
    pub(super) streams: AtomicI64,
    pub(super) watchers: AtomicI64,
    pub(super) slow_watchers: AtomicI64,
    pending_events: AtomicI64,
    events_total: AtomicU64,
    queue_overflows_total: AtomicU64,
}

impl ThreadCounters {
    pub(super) fn add_pending_events(&self, change: i64) {
        // There is only one writer, so a load and a store suffice, and are cheaper than an atomic addition.
        self.pending_events.store(self.pending_events.load(Ordering::Relaxed) + change, Ordering::Relaxed);
    }

    pub(super) fn add_events(&self, count: u64) {
        self.events_total.store(self.events_total.load(Ordering::Relaxed) + count, Ordering::Relaxed);
    }
}

/// Batches that were published together.
#[derive(Clone)]
pub(super) struct Published {
    pub(super) batches: Arc<[EventBatch]>,
    /// Keeps these revisions from being compacted, in case a synced watcher falls behind and must read them from
    /// history.
    pub(super) pin: Option<PinnedHistory>,
}

#[derive(Default)]
struct QueueState {
    batches: VecDeque<Published>,
    batch_count: usize,
    bytes: usize,
    /// Set if batches were dropped from the queue: the last revision that the thread must read from history instead.
    dropped_up_to: Option<i64>,
    /// The pin of the oldest dropped batch. Compactions wait for it, so all dropped revisions stay readable in history.
    dropped_pin: Option<PinnedHistory>,
}

impl QueueState {
    /// Empties the queue, and records that the revisions up to `revision` were dropped. Keeps the oldest pin, so that
    /// no compaction removes these revisions; `pin`, which belongs to the newest batches, is used only if the queue has
    /// none.
    fn drop_up_to(&mut self, revision: i64, pin: Option<&PinnedHistory>) {
        let first_queued = self.batches.front().and_then(|published| published.pin.as_ref());
        let dropped_pin = self.dropped_pin.take().or_else(|| first_queued.or(pin).cloned());
        *self = Self { dropped_up_to: Some(revision), dropped_pin, ..Self::default() };
    }
}

/// The bounded queue of published batches for one connection thread.
pub(super) struct ThreadQueue {
    /// Whether the thread has watchers. Read without the lock; `WatchPublisher::push` explains why no batch is missed.
    active: AtomicBool,
    state: Mutex<QueueState>,
    pub(super) wake: Notify,
    pub(super) counters: Arc<ThreadCounters>,
    batches_max: usize,
    bytes_max: usize,
}

/// Everything that `ThreadQueue::take` has removed from a thread's queue.
pub(super) struct Taken {
    pub(super) batches: VecDeque<Published>,
    pub(super) dropped_up_to: Option<i64>,
    pub(super) dropped_pin: Option<PinnedHistory>,
}

impl ThreadQueue {
    fn push(&self, published: &Published, bytes: usize) {
        let batches = &published.batches;
        let Some(last) = batches.last() else { return };
        let mut state = self.state.lock();
        if state.dropped_up_to.is_some() {
            state.drop_up_to(last.revision, published.pin.as_ref());
        } else if state.batch_count + batches.len() > self.batches_max || state.bytes + bytes > self.bytes_max {
            self.counters.queue_overflows_total.fetch_add(1, Ordering::Relaxed);
            state.drop_up_to(last.revision, published.pin.as_ref());
        } else {
            state.batches.push_back(published.clone());
            state.batch_count += batches.len();
            state.bytes += bytes;
        }
        drop(state);
        self.wake.notify_one();
    }

    fn skip_to(&self, revision: i64) {
        self.state.lock().drop_up_to(revision, None);
        self.wake.notify_one();
    }

    /// Takes everything out of the queue.
    pub(super) fn take(&self) -> Option<Taken> {
        let mut state = self.state.lock();
        if state.batches.is_empty() && state.dropped_up_to.is_none() {
            return None;
        }
        let taken = std::mem::take(&mut *state);
        Some(Taken { batches: taken.batches, dropped_up_to: taken.dropped_up_to, dropped_pin: taken.dropped_pin })
    }

    /// Starts queueing batches for the thread. The caller must read the current revision after this call.
    pub(super) fn activate(&self) {
        self.active.store(true, Ordering::SeqCst);
        *self.state.lock() = QueueState::default();
    }

    pub(super) fn deactivate(&self) {
        self.active.store(false, Ordering::SeqCst);
        *self.state.lock() = QueueState::default();
    }
}

/// State shared by the publisher and the connection threads: the last published revision, and each thread's queue.
pub(super) struct PublisherShared {
    revision: AtomicI64,
    threads: RwLock<Vec<Arc<ThreadQueue>>>,
}

impl PublisherShared {
    pub(super) fn revision(&self) -> i64 {
        self.revision.load(Ordering::SeqCst)
    }

    pub(super) fn detach(&self, queue: &Arc<ThreadQueue>) {
        self.threads.write().retain(|other| !Arc::ptr_eq(other, queue));
    }
}

/// The handle through which the code that applies log entries publishes their events to all threads. Cheap to clone.
#[derive(Clone)]
pub struct WatchPublisher {
    shared: Arc<PublisherShared>,
}

impl WatchPublisher {
    /// `revision` is the store's current revision; the first published batch must be the next one.
    pub fn new(revision: i64) -> Self {
        Self { shared: Arc::new(PublisherShared { revision: AtomicI64::new(revision), threads: RwLock::default() }) }
    }

    /// Publishes event batches to every thread that has watchers.
    ///
    /// Calls must be in revision order, one at a time. Each call must come after the store's readers can see the
    /// batches, and before any client gets a reply for them. Then a watch that is created after such a reply starts at
    /// the reply's revision or later.
    pub fn publish(&self, batches: Vec<EventBatch>) {
        self.push(batches, None);
    }

    /// Like [`Self::publish`], but also pins the revisions, so that a compaction waits for synced watchers that fall
    /// behind on them. The caller must have held the store's writer since it applied the batches.
    pub fn publish_pinned(&self, batches: Vec<EventBatch>, reader: &Reader) {
        self.push(batches, Some(reader));
    }

    fn push(&self, batches: Vec<EventBatch>, reader: Option<&Reader>) {
        let Some((first, last)) = batches.first().zip(batches.last()) else { return };

        // Store the revision first, then read `active`. A thread that gets its first watcher sets `active` first, then
        // reads the revision. So either that thread sees this revision, or this call sees the thread as active. If both
        // happen, the thread ignores the batches up to the revision that it read.
        self.shared.revision.store(last.revision, Ordering::SeqCst);
        let threads = self.shared.threads.read();
        let mut active = threads.iter().filter(|thread| thread.active.load(Ordering::SeqCst)).peekable();
        if active.peek().is_some() {
            let bytes = memory_bytes(&batches);
            let pin = reader.map(|reader| PinnedHistory::new(reader, first.revision));
            let published = Published { batches: batches.into(), pin };
            active.for_each(|thread| thread.push(&published, bytes));
        }
    }

    /// Makes every thread check the permissions of its watchers again. Call it after users, roles or permissions have
    /// changed.
    pub fn permissions_changed(&self) {
        for thread in self.shared.threads.read().iter() {
            thread.wake.notify_one();
        }
    }

    /// Reports that the store has reached `revision` without publishing events, as when it installs a snapshot. Every
    /// watcher then reads the skipped revisions from history.
    pub fn skip_to(&self, revision: i64) {
        self.shared.revision.store(revision, Ordering::SeqCst);
        for thread in self.shared.threads.read().iter() {
            if thread.active.load(Ordering::SeqCst) {
                thread.skip_to(revision);
            }
        }
    }

    /// Creates the hub, which holds the watchers of the calling thread. That thread must run the hub's tasks
    /// ([`WatchHub::tasks`]).
    pub fn attach(
        &self,
        config: WatchConfig,
        header: Rc<dyn HeaderSource>,
        history: Rc<dyn HistorySource>,
        permits: Rc<dyn WatchPermits>,
    ) -> Rc<WatchHub> {
        let queue = Arc::new(ThreadQueue {
            active: AtomicBool::new(false),
            state: Mutex::default(),
            wake: Notify::new(),
            counters: Arc::default(),
            batches_max: config.limits.queue_batches,
            bytes_max: config.limits.queue_bytes,
        });
        self.shared.threads.write().push(Arc::clone(&queue));
        WatchHub::new(config, header, history, permits, Arc::clone(&self.shared), queue)
    }

    pub fn statistics(&self) -> WatchStatistics {
        let mut sum = WatchStatistics::default();
        for thread in self.shared.threads.read().iter() {
            let counters = &thread.counters;
            sum.streams += counters.streams.load(Ordering::Relaxed);
            sum.watchers += counters.watchers.load(Ordering::Relaxed);
            sum.slow_watchers += counters.slow_watchers.load(Ordering::Relaxed);
            sum.pending_events += counters.pending_events.load(Ordering::Relaxed);
            sum.events_total += counters.events_total.load(Ordering::Relaxed);
            sum.queue_overflows_total += counters.queue_overflows_total.load(Ordering::Relaxed);
        }
        sum
    }

    /// The number of watchers on the thread that has the most watchers.
    pub fn most_watchers(&self) -> i64 {
        let threads = self.shared.threads.read();
        threads.iter().map(|thread| thread.counters.watchers.load(Ordering::Relaxed)).max().unwrap_or(0)
    }
}

/// The bytes of memory that published batches keep in use.
fn memory_bytes(batches: &[EventBatch]) -> usize {
    let previous = |event: &kvorum_store::Event| match &event.previous {
        Previous::Known(kv) => kv.len(),
        _ => 0,
    };
    batches
        .iter()
        .flat_map(|batch| &batch.events)
        .map(|event| event.kv.len() + previous(event) + size_of_val(event))
        .sum()
}
