//! The state of a member between start and end, and notifications about its changes.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use tokio::sync::watch;

/// How long a stop waits for calls that clean up.
const CLEANUP_TIME_MAX: Duration = Duration::from_secs(2);

#[derive(Default)]
pub struct Lifecycle {
    /// Whether the member serves clients.
    ready: Mutex<bool>,
    became_ready: Condvar,
    /// True once connections should accept no further requests.
    draining: watch::Sender<bool>,
    /// Counts the calls that must write something when draining begins.
    cleanups: Arc<()>,
    /// True while clients should use other members, although this one answers.
    sends_clients_away: watch::Sender<bool>,
    /// True while the member answers no requests for data, because another cluster has replaced its own.
    refuses_clients: watch::Sender<bool>,
    stopping: AtomicBool,
    /// The same as `stopping`, for async tasks.
    stopped: watch::Sender<bool>,
    failure: OnceLock<String>,
}

impl Lifecycle {
    /// Marks the member as serving clients.
    pub fn set_ready(&self) {
        *self.ready.lock() = true;
        self.became_ready.notify_all();
    }

    /// Whether the member has begun to serve clients.
    pub fn is_ready(&self) -> bool {
        *self.ready.lock()
    }

    /// Waits until the member serves clients; returns false if it stops first.
    pub fn wait_until_ready(&self) -> bool {
        let mut ready = self.ready.lock();
        while !*ready && !self.is_stopping() {
            self.became_ready.wait(&mut ready);
        }
        *ready
    }

    /// Becomes true when connections should accept no further requests, some time before a requested stop.
    pub fn watch_leaving(&self) -> watch::Receiver<bool> {
        self.draining.subscribe()
    }

    /// Asks connections to drain: clients move to other members, and their running requests are still answered.
    pub fn start_draining(&self) {
        self.draining.send_replace(true);
    }

    /// While the result exists, a requested stop waits a little, so that the caller can delete its keys.
    pub fn delay_stop(&self) -> Arc<()> {
        Arc::clone(&self.cleanups)
    }

    /// See [`Self::delay_stop`].
    pub fn wait_for_cleanups(&self) {
        let until = Instant::now() + CLEANUP_TIME_MAX;
        while Arc::strong_count(&self.cleanups) > 1 && !self.is_stopping() && Instant::now() < until {
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    /// While this is set, the gRPC health service reports NOT_SERVING.
    pub fn send_clients_away(&self, sends_away: bool) {
        self.sends_clients_away.send_replace(sends_away);
    }

    pub fn watch_sends_clients_away(&self) -> watch::Receiver<bool> {
        self.sends_clients_away.subscribe()
    }

    /// While this is set, calls for data fail and their streams end.
    pub fn refuse_clients(&self, refuses: bool) {
        self.refuses_clients.send_replace(refuses);
        self.send_clients_away(refuses);
    }

    pub fn refuses_clients(&self) -> bool {
        *self.refuses_clients.borrow()
    }

    pub fn watch_refuses_clients(&self) -> watch::Receiver<bool> {
        self.refuses_clients.subscribe()
    }

    /// Records why the member cannot continue. Only the first reason is kept; returns whether this was the first.
    pub fn fail(&self, reason: String) -> bool {
        self.failure.set(reason).is_ok()
    }

    pub fn failure(&self) -> Option<&str> {
        self.failure.get().map(String::as_str)
    }

    pub fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Acquire)
    }

    /// Becomes true at a stop.
    pub fn watch_stop(&self) -> watch::Receiver<bool> {
        self.stopped.subscribe()
    }

    /// Makes [`Self::is_stopping`] true. The caller must wake threads that sleep elsewhere.
    pub fn begin_stop(&self) {
        self.stopping.store(true, Ordering::Release);
    }

    /// Notifies all tasks and threads that wait here.
    pub fn notify_stop(&self) {
        self.draining.send_replace(true);
        self.stopped.send_replace(true);
        drop(self.ready.lock());
        self.became_ready.notify_all();
    }
}
