//! **The holder pays**: a connection is closed if its client has stalled while others wait for its memory, or if it
//! holds most when the process is about to run out of memory.

use std::cmp::Reverse;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Poll, Waker};
use std::time::Duration;

use super::{Account, Accounts};
use crate::limits::{
    CONNECTION_BYTES, CONNECTIONS_MIN, ENDED_CALL_BYTES, SMALL_HOLDING_BYTES, SPARED_STREAM_BYTES, STALL_TIME_MAX,
};
use crate::memory::Purpose;
use crate::process::allocator;

/// Why the member closes a client connection, and how much memory that connection holds.
#[derive(Clone, Copy, Debug)]
pub struct Closing {
    pub reason: ClosingReason,
    pub held_bytes: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClosingReason {
    Stalled,
    Evicted,
}

/// How long a client has hardly sent or read anything.
#[derive(Clone, Copy, Default)]
pub(super) struct Stall {
    /// [`Account::moved_bytes`] at the last check.
    moved_bytes: usize,
    /// What the connection held when the stall began. Replies that pile up later do not make its client slower.
    held_bytes: usize,
    time: Duration,
    /// The value of [`Accounts::sweeps`] at the last check. Sweeps are left out only while no client has stalled.
    sweep: u64,
}

impl Accounts {
    /// If calls wait, closes the connections that have stalled for [`STALL_TIME_MAX`]. Call it once in each `interval`,
    /// and never to make up for lost time: while this thread does not run, its clients cannot send or read.
    pub fn close_stalled(&self, interval: Duration) {
        self.sweeps.update(|sweeps| sweeps + 1);
        if self.ledger.held.get()[Purpose::Transfer as usize] <= SMALL_HOLDING_BYTES {
            return;
        }

        // Stalls are timed even while nobody waits. Otherwise a call with a short deadline would never outlast one.
        let is_starved = self.ledger.budget.is_starved();
        for account in self.clients() {
            let held_bytes = account.held.get()[Purpose::Transfer as usize];
            if account.time_stall(held_bytes, interval) >= STALL_TIME_MAX && is_starved {
                account.close(Closing { reason: ClosingReason::Stalled, held_bytes });
            }
        }
    }

    /// Whether the process is about to run out of memory, and this thread has yet to [evict](Self::evict) for that.
    #[inline]
    pub(super) fn is_overrun(&self) -> bool {
        self.ledger.budget.overruns() != self.handled_overruns.get()
    }

    /// Completes when the process is about to run out of memory. Then call [`Self::evict`].
    pub async fn until_overrun(&self) {
        let overrun = self.ledger.budget.overrun.notified();
        if !self.is_overrun() {
            overrun.await;
        }
    }

    /// Closes connections, and lets the others read again once those have freed their memory. `end_canceled_calls` must
    /// end the calls that have no task to notice that.
    pub async fn evict(&self, end_canceled_calls: impl FnOnce()) {
        let overruns = self.ledger.budget.overruns();
        self.close_holders();

        // The connections end in the next round of the thread's tasks, and their calls in the round after it.
        tokio::task::yield_now().await;
        tokio::task::yield_now().await;
        end_canceled_calls();
        allocator::return_freed_memory();

        self.handled_overruns.set(overruns);
        self.paused_readers.take().into_iter().for_each(Waker::wake);
    }

    /// Each connection thread frees an equal part of the bytes by which the process exceeds its memory ceiling.
    fn close_holders(&self) {
        let budget = &self.ledger.budget;
        let mut holders = self.clients();
        holders.retain(|holder| !holder.has_ended.get());
        holders.sort_by_cached_key(|holder| Reverse(holder.eviction_rank()));

        // Connections were accepted while they were idle, but their buffers grow with the first large request.
        let always_accepted = CONNECTIONS_MIN as usize / budget.reports.len();
        let connection_bytes = holders.len().saturating_sub(always_accepted) * CONNECTION_BYTES as usize;

        let held = holders.iter().map(|holder| holder.evictable_bytes()).sum::<usize>() + connection_bytes;
        let part = budget.excess_bytes() / budget.reports.len();
        let mut excess = part.min(held.saturating_sub(budget.unevicted_bytes()));
        for holder in holders {
            if excess == 0 {
                break;
            }
            let held_bytes = holder.evictable_bytes();
            excess = excess.saturating_sub(held_bytes + connection_bytes.min(CONNECTION_BYTES as usize));
            holder.close(Closing { reason: ClosingReason::Evicted, held_bytes });
        }
    }
}

impl Account {
    /// Completes when the member closes this client connection to free memory. Only the task that serves the connection
    /// may wait for this, because only one waker is stored.
    pub async fn until_closed(&self) -> Closing {
        poll_fn(|context| {
            self.connection.borrow_mut().clone_from(context.waker());
            self.closing.take().map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }

    /// Records that the connection has accepted `count` calls in one turn of its task.
    #[inline]
    pub fn record_accepted(self: &Rc<Self>, count: usize) {
        // Each call that goes on has a reference to its account.
        self.calls_peak.update(|peak| peak.max(count).max(Rc::strong_count(self)));
    }

    /// Records that the connection has ended. Its calls may live on, but an eviction cannot free their memory.
    pub fn record_end(&self) {
        self.has_ended.set(true);
    }

    fn close(&self, closing: Closing) {
        self.closing.set(Some(closing));
        self.connection.borrow().wake_by_ref();
    }

    /// Returns for how long the client has stalled. Moving a sixteenth of what it holds makes up for a whole
    /// [`STALL_TIME_MAX`].
    fn time_stall(&self, held_bytes: usize, interval: Duration) -> Duration {
        let moved_bytes = self.moved_bytes.get();
        let sweep = self.all.sweeps.get();
        let last = self.stall.get();

        let owed_bytes = held_bytes.min(last.held_bytes);
        let mut time = Duration::ZERO;
        if owed_bytes > SMALL_HOLDING_BYTES && sweep == last.sweep + 1 {
            let sixteenths = 16.0 * moved_bytes.wrapping_sub(last.moved_bytes) as f64 / owed_bytes as f64;
            time = (last.time + interval).saturating_sub(STALL_TIME_MAX.mul_f64(sixteenths)).min(STALL_TIME_MAX);
        }

        let held_bytes = if time.is_zero() { held_bytes } else { owed_bytes };
        self.stall.set(Stall { moved_bytes, held_bytes, time, sweep });
        time
    }

    /// Silent clients that hold memory are evicted first, then those that hold most, and last the newest of the rest.
    /// Holdings count as equal if they are smaller than the connection itself, so one ordinary reply does not decide.
    /// A connection's streams and watchers count only beyond [`SPARED_STREAM_BYTES`].
    fn eviction_rank(&self) -> (bool, usize, usize) {
        let is_silent = self.may_await_client() && self.all.sweeps.get() > self.active_at_sweep.get() + 1;
        let spared_bytes = self.held.get()[Purpose::Stream as usize].min(SPARED_STREAM_BYTES);
        (is_silent, (self.evictable_bytes() - spared_bytes).max(CONNECTION_BYTES as usize), self.number)
    }

    /// Whether the connection's calls and unread events take so much memory that its client may have stalled. Waiting
    /// calls count too, because the member cannot see whether their client still reads or sends.
    #[inline]
    fn may_await_client(&self) -> bool {
        let [call, transfer, ..] = self.held.get();
        call + transfer + self.unread_event_bytes.get() > SMALL_HOLDING_BYTES
    }

    /// Restarts the time for which the client has been silent, if the member is not waiting for that client. Call this
    /// before the connection's memory grows, so that a wait for a reply does not count as a stall.
    #[inline]
    pub(super) fn excuse_silence(&self) {
        if !self.may_await_client() {
            self.active_at_sweep.set(self.all.sweeps.get());
        }
    }

    /// The most memory that closing the connection would free. That excludes calls which the member is executing.
    fn evictable_bytes(&self) -> usize {
        let [call, transfer, _served, _log, stream] = self.held.get();
        call + transfer + stream + self.unread_event_bytes.get() + self.calls_peak.get() * ENDED_CALL_BYTES
    }
}
