//! The watchers of one connection thread: their state, and the task that delivers published events to their streams.

use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;

use super::catch_up::{self, CatchUpSignal};
use super::outbox::{Outbox, OutboxReceiver, OutboxShared, outbox};
use super::publisher::{PublisherShared, ThreadQueue};
use super::slices::SliceCache;
use super::state::HubState;
use super::{HeaderSource, HistorySource, PROGRESS_INTERVAL_MIN, WatchConfig, WatchPermits};

/// The watch state of one connection thread, shared by the thread's streams and the tasks that deliver events.
pub(super) struct Inner {
    pub(super) state: RefCell<HubState>,
    pub(super) catch_up: Rc<CatchUpSignal>,
    pub(super) outbox: Rc<OutboxShared>,
    pub(super) queue: Arc<ThreadQueue>,
    pub(super) slices: Rc<SliceCache>,
    /// Set if a panic in `change` may have left `state` inconsistent.
    pub(super) is_broken: Cell<bool>,
}

impl Inner {
    /// Changes the hub's state on behalf of one stream.
    ///
    /// A panic in `change` would end only that stream's connection, but leave inconsistent state for all streams. So
    /// the panic sets `is_broken`, which makes the hub's task panic too, and that stops the member.
    pub(super) fn change<T>(&self, change: impl FnOnce(&mut HubState) -> T) -> T {
        let guard = PanicGuard(self);
        let changed = change(&mut self.state.borrow_mut());
        std::mem::forget(guard);
        changed
    }
}

/// Marks the thread's watch state as inconsistent when dropped, and wakes the delivery task, which then panics.
/// `Inner::change` forgets the guard on success, so only a panic drops it.
struct PanicGuard<'a>(&'a Inner);

impl Drop for PanicGuard<'_> {
    fn drop(&mut self) {
        self.0.is_broken.set(true);
        self.0.queue.wake.notify_one();
    }
}

/// The watchers of one connection thread. The hub and everything created from it stay on that thread.
pub struct WatchHub {
    pub(super) inner: Rc<Inner>,
    shared: Arc<PublisherShared>,
    pub(super) history: Rc<dyn HistorySource>,
    /// Whether an outbox held anything at the last [`Self::limit_unread_bytes`]. Idle streams need no visit.
    had_unread_bytes: Cell<bool>,
}

impl WatchHub {
    pub(super) fn new(
        mut config: WatchConfig,
        header: Rc<dyn HeaderSource>,
        history: Rc<dyn HistorySource>,
        permits: Rc<dyn WatchPermits>,
        shared: Arc<PublisherShared>,
        queue: Arc<ThreadQueue>,
    ) -> Rc<Self> {
        config.progress_interval = config.progress_interval.max(PROGRESS_INTERVAL_MIN);
        let catch_up = Rc::new(CatchUpSignal::default());
        let outbox = Rc::new(OutboxShared {
            limits: config.limits.clone(),
            thread_bytes: Cell::new(0),
            thread_bytes_max: Cell::new(config.limits.thread_bytes),
            counters: Arc::clone(&queue.counters),
            catch_up: Rc::clone(&catch_up),
        });
        let state = HubState::new(config, header, permits, Arc::clone(&shared), Arc::clone(&queue), Rc::clone(&outbox));
        let state = RefCell::new(state);
        let is_broken = Cell::new(false);
        let inner = Rc::new(Inner { state, catch_up, outbox, queue, slices: Rc::default(), is_broken });
        Rc::new(Self { inner, shared, history, had_unread_bytes: Cell::new(false) })
    }

    /// The two tasks that deliver events: one for synced watchers, and one that catches up unsynced watchers.
    ///
    /// The caller must run them on the hub's thread for as long as the hub exists, and must not ignore a panic in
    /// either: watchers would silently stop receiving events.
    pub fn tasks(&self) -> [Pin<Box<dyn Future<Output = ()>>>; 2] {
        let deliver_published = deliver_published(Rc::clone(&self.inner));
        let catch_up = catch_up::run(Rc::clone(&self.inner), Rc::clone(&self.history));
        [Box::pin(deliver_published), Box::pin(catch_up)]
    }

    /// Creates the queue for the responses of one stream; see [`super::serve_stream`]. `client` is used only in
    /// diagnostics.
    pub fn outbox(&self, client: Option<SocketAddr>) -> (Outbox, OutboxReceiver) {
        outbox(Rc::clone(&self.inner.outbox), client)
    }

    /// Lets the outboxes of this thread hold about `bytes_max` together, and returns how much of that they hold now.
    /// Each stream's [`super::WatcherMemory`] learns its own part.
    pub fn limit_unread_bytes(&self, bytes_max: usize) -> usize {
        let shared = &self.inner.outbox;
        shared.thread_bytes_max.set(bytes_max.min(shared.limits.thread_bytes));

        let bytes = shared.thread_bytes.get();
        if self.had_unread_bytes.replace(bytes > 0) || bytes > 0 {
            for (_, stream) in &mut self.inner.state.borrow_mut().streams {
                stream.memory.record_unread(stream.outbox.memory_bytes());
            }
        }
        bytes.min(bytes_max)
    }

    /// How many watchers were canceled since the last call, because the revision that they needed was compacted.
    pub fn take_compacted(&self) -> u64 {
        std::mem::take(&mut self.inner.state.borrow_mut().compacted)
    }

    /// Delivers the events published so far, and returns the revision up to which this thread has seen all events.
    pub fn revision(&self) -> i64 {
        self.inner.state.borrow_mut().current_revision()
    }
}

impl Drop for WatchHub {
    fn drop(&mut self) {
        self.shared.detach(&self.inner.queue);
    }
}

/// Delivers published event batches to the synced watchers. Yields regularly, so that a burst for many watchers does
/// not block the thread.
async fn deliver_published(inner: Rc<Inner>) {
    loop {
        assert!(!inner.is_broken.get(), "a panic left the watch state of this thread inconsistent");
        let more = inner.state.borrow_mut().deliver_turn();
        if more {
            tokio::task::yield_now().await;
        } else {
            inner.queue.wake.notified().await;
        }
    }
}
