//! Keeps requests that need no grant from filling the process. After an [overrun](crate::budget::overrun), a thread
//! reads nothing more until it has closed some connections. That pause depends on no client, so it cannot last.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::task::{Context, Poll, Waker};

use super::{Account, Accounts, Eviction};
use crate::parameters::{CONNECTION_BYTES, REQUEST_BYTES_MIN, WAITING_CALL_BYTES};
use crate::rules::Rule;

/// The state of one thread's reads from sockets.
#[derive(Default)]
pub(super) struct Reading {
    /// An upper estimate of the memory that reads and charges have taken since the thread last measured the process.
    unmeasured_bytes: Cell<usize>,
    /// The number of overruns for which the thread has evicted connections.
    handled_overruns: Cell<u64>,
    /// The task that waits in [`Accounts::until_alert`], unless it is woken already.
    watcher: Cell<Option<Waker>>,
    /// The connections and calls that wait for a measurement, or for the end of an eviction.
    paused: RefCell<Vec<Waker>>,
}

/// What a connection thread must do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Alert {
    /// Measure the process, for [`Budget::record_process`](crate::Budget::record_process).
    Measure,
    /// Call [`Accounts::evict`].
    Evict,
}

impl Accounts {
    #[inline]
    fn is_overrun(&self) -> bool {
        self.ledger.budget.guard.overruns() != self.reading.handled_overruns.get()
    }

    #[inline]
    fn is_measurement_due(&self) -> bool {
        self.reading.unmeasured_bytes.get() >= self.ledger.budget.guard.unmeasured_bytes_max.bytes()
            && Rule::ThreadsMeasure.is_on()
    }

    /// Completes when this thread must do something to keep the process within its memory.
    pub async fn until_alert(&self) -> Alert {
        poll_fn(|context| {
            self.ledger.budget.guard.wakers[self.thread].lock().clone_from(context.waker());
            self.reading.watcher.set(Some(context.waker().clone()));
            if self.is_overrun() {
                Poll::Ready(Alert::Evict)
            } else if self.is_measurement_due() {
                self.begin_measurement();
                Poll::Ready(Alert::Measure)
            } else {
                // Another measurement may have made this thread's unnecessary.
                self.wake_paused();
                Poll::Pending
            }
        })
        .await
    }

    fn begin_measurement(&self) {
        self.reading.unmeasured_bytes.set(0);
        self.wake_paused();
    }

    /// Lets the paused connections and calls check whether they may go on.
    pub fn wake_paused(&self) {
        self.reading.paused.take().into_iter().for_each(Waker::wake);
    }

    /// Records that a call has taken memory. What other threads have freed meanwhile may still be in the process.
    #[inline]
    pub(super) fn record_taken(&self, bytes: usize) {
        self.reading.unmeasured_bytes.update(|unmeasured| unmeasured.saturating_add(bytes));
        if self.is_measurement_due()
            && let Some(watcher) = self.reading.watcher.take()
        {
            watcher.wake();
        }
    }

    /// Lets the connections read again. Call this once the evicted ones have freed their memory.
    pub fn resume_reading(&self, eviction: Eviction) {
        assert!(eviction.overruns >= self.reading.handled_overruns.get(), "the evictions of a thread end in order");
        self.reading.handled_overruns.set(eviction.overruns);
        self.wake_paused();
        self.ledger.budget.record_evicted(self.thread, eviction.overruns);
    }

    /// Completes when calls that were accepted earlier may take more memory. Call this for each of many calls that go
    /// on at once: the task that measures and evicts would otherwise run only after all of them.
    pub fn until_may_take(&self) -> impl Future<Output = ()> {
        poll_fn(|context| self.poll_may_take(context))
    }

    /// Whether a call that has waited may take its grant. Thousands can get one at the same time, for memory that
    /// another thread has freed but the process still has.
    pub(super) fn poll_may_take(&self, context: &Context<'_>) -> Poll<()> {
        if !(self.is_overrun() || self.is_measurement_due()) {
            return Poll::Ready(());
        }
        self.reading.paused.borrow_mut().push(context.waker().clone());
        self.reading.watcher.take().into_iter().for_each(Waker::wake);
        Poll::Pending
    }
}

impl Account {
    /// See [`Accounts::until_may_take`].
    pub fn until_may_take(&self) -> impl Future<Output = ()> {
        self.all.until_may_take()
    }

    /// Like [`Self::until_may_take`], for any step of a call. The calls of an ended connection always run, to free
    /// their memory. Until an evicted connection has ended, it would still keep their replies.
    #[inline]
    pub fn poll_may_run(&self, context: &Context<'_>) -> Poll<()> {
        if self.has_ended() { Poll::Ready(()) } else { self.all.poll_may_take(context) }
    }

    /// Whether the connection may read from its socket.
    #[inline]
    pub fn poll_may_read(&self, context: &Context<'_>) -> Poll<()> {
        if !self.all.is_overrun() {
            return Poll::Ready(());
        }
        self.all.reading.paused.borrow_mut().push(context.waker().clone());
        Poll::Pending
    }

    /// Records one read from the socket. Returns whether the caller must [measure](Alert::Measure) at once, because
    /// thousands of reads can come before the thread's next task.
    #[inline]
    #[must_use]
    pub fn record_read(&self, bytes: usize) -> bool {
        self.record_activity();

        // Reading even a few bytes from the socket can make h2 or hyper enlarge the connection's buffers.
        let taken_bytes = CONNECTION_BYTES as usize + bytes * (WAITING_CALL_BYTES / REQUEST_BYTES_MIN);
        self.all.reading.unmeasured_bytes.update(|unmeasured| unmeasured.saturating_add(taken_bytes));
        let is_due = self.all.is_measurement_due();
        if is_due {
            self.all.begin_measurement();
        }
        is_due
    }
}
