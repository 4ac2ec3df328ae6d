//! **The holder pays**: a connection is closed if its client has stalled while others wait for its memory, or if it
//! is among those that hold most when the process is about to run out of memory.

use std::cell::Cell;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use super::{Account, Accounts};
use crate::holdings::{Purpose, SizeClass};
use crate::parameters::{
    CONNECTION_BYTES, ENDED_CALL_BYTES, MODEST_BYTES, PROGRESS_PARTS, SMALL_HOLDING_BYTES, STALL_TIME_MAX,
};
use crate::rules::Rule;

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

/// An eviction whose connections are ending. Their thread reads nothing until [`Accounts::resume_reading`].
#[must_use]
pub struct Eviction {
    pub(super) overruns: u64,
}

/// What one connection's client has done, and whether the connection is to be closed.
#[derive(Default)]
pub(super) struct Progress {
    /// How much the client has sent of large requests, and read of replies.
    moved_bytes: Cell<usize>,
    /// The thread's sweep in which the client last sent or read anything, or in which its silence was last
    /// [excused](Account::excuse_silence).
    active_at_sweep: Cell<u64>,
    stall: Cell<Stall>,
    /// An estimate of the highest number of concurrent calls that the connection has had.
    calls_peak: Cell<usize>,
    closing: Cell<Option<Closing>>,
    is_closed: Cell<bool>,
    has_ended: Cell<bool>,
}

impl Progress {
    pub(super) fn new(sweep: u64) -> Self {
        Self { active_at_sweep: sweep.into(), ..Self::default() }
    }
}

/// How long a client has hardly sent or read anything.
#[derive(Clone, Copy, Default)]
struct Stall {
    /// [`Progress::moved_bytes`] at the last check.
    moved_bytes: usize,
    /// What the connection held when the stall began. Replies that pile up later do not make its client slower.
    held_bytes: usize,
    time: Duration,
    /// The sweep of the last check. Sweeps are left out only while no client has stalled.
    sweep: u64,
}

impl Accounts {
    /// If calls wait, closes the connections that have stalled for [`STALL_TIME_MAX`].
    pub(super) fn close_stalled(&self, interval: Duration) {
        if self.ledger.held()[Purpose::Transfer as usize] <= SMALL_HOLDING_BYTES {
            return;
        }

        // Stalls are timed even while nobody waits. Otherwise a call with a short deadline would never outlast one.
        let is_starved = self.ledger.budget.is_starved() && Rule::StalledHoldersAreClosed.is_on();
        for account in self.clients() {
            let held_bytes = account.held()[Purpose::Transfer as usize];
            if account.time_stall(held_bytes, interval) >= STALL_TIME_MAX && is_starved {
                account.close(Closing { reason: ClosingReason::Stalled, held_bytes });
            }
        }
    }

    /// Closes connections. Each thread frees an equal part of the bytes by which the process exceeds its ceiling.
    ///
    /// Clients that are [at fault](Account::is_at_fault) go first, and then those that hold very much. After them, the
    /// size class that holds most loses its newest connections. So 2,000 clients with 20 KB each pay for their own
    /// flood, and not the one beside them that imports with 3 MB.
    pub fn evict(&self) -> Eviction {
        let budget = &self.ledger.budget;
        let eviction = Eviction { overruns: budget.guard.overruns() };
        let mut holders = self.clients();
        holders.retain(|holder| !holder.has_ended() && Rule::HoldersAreEvicted.is_on());
        holders.sort_by_key(|holder| holder.caller.connection);

        // Connections were accepted while they were idle, but their buffers grow with the first large request.
        let always_accepted = budget.connections_min() as usize / budget.threads();
        let spared = budget.plan().spared() as usize / budget.threads();
        let mut by_class = [0; SizeClass::COUNT];
        let mut ranked = Vec::new();
        for (older_count, holder) in holders.iter().enumerate() {
            let held_bytes = holder.evictable_bytes();
            let freed_bytes = held_bytes + if older_count < always_accepted { 0 } else { CONNECTION_BYTES as usize };
            let class_bytes = &mut by_class[SizeClass::of(held_bytes).0];
            *class_bytes += freed_bytes;
            // With many threads, an ordinary client can be alone on its thread.
            if older_count > 0 || held_bytes > MODEST_BYTES || holder.is_at_fault() {
                ranked.push(((holder.is_at_fault(), held_bytes.max(spared), *class_bytes), freed_bytes, holder));
            }
        }
        ranked.sort_by_key(|(rank, ..)| *rank);

        // A thread's connections do not pay for those of another thread, nor for a program that embeds the member.
        let held: usize = by_class.iter().sum();
        let own_excess = budget.excess_bytes() / budget.threads();
        let mut excess = own_excess.min(held.saturating_sub(spared));

        // Just before an OOM kill, counts that do not explain the excess have missed something.
        let is_unexplained = excess < own_excess && budget.is_kill_near() && Rule::CountsAreDistrusted.is_on();
        for (_, freed_bytes, holder) in ranked.into_iter().rev() {
            let held_bytes = holder.evictable_bytes();
            if excess > 0 || (is_unexplained && held_bytes > MODEST_BYTES) {
                excess = excess.saturating_sub(freed_bytes);
                holder.close(Closing { reason: ClosingReason::Evicted, held_bytes });
            }
        }
        eviction
    }
}

impl Account {
    /// Completes when the member closes this client connection to free memory. Only the task that serves the connection
    /// may wait for this, because only one waker is stored.
    pub async fn until_closed(&self) -> Closing {
        poll_fn(|context| {
            self.connection.borrow_mut().clone_from(context.waker());
            self.progress.closing.take().map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }

    /// Whether [`Self::until_closed`] has completed, or will at once.
    pub fn is_closed(&self) -> bool {
        self.progress.is_closed.get()
    }

    /// Records that the client has sent or read bytes.
    #[inline]
    pub fn record_moved(&self, bytes: usize) {
        if bytes > 0 {
            self.progress.moved_bytes.update(|moved| moved.wrapping_add(bytes));
            self.record_activity();
        }
    }

    /// Records that the connection has accepted `count` calls in one turn of its task.
    #[inline]
    pub fn record_accepted(self: &Rc<Self>, count: usize) {
        // Each call that goes on has a reference to its account.
        self.progress.calls_peak.update(|peak| peak.max(count).max(Rc::strong_count(self)));
    }

    /// Records that the connection has ended. Its calls may live on, but an eviction cannot free their memory.
    pub fn record_end(&self) {
        self.progress.has_ended.set(true);
    }

    #[inline]
    pub(super) fn has_ended(&self) -> bool {
        self.progress.has_ended.get()
    }

    #[inline]
    pub(super) fn record_activity(&self) {
        self.progress.active_at_sweep.set(self.all.sweeps.get());
    }

    /// Restarts the time for which the client has been silent, if the member is not waiting for that client. Call this
    /// before the connection's memory grows, so that a wait for a reply does not count as a stall.
    #[inline]
    pub(super) fn excuse_silence(&self) {
        if !self.may_await_client() {
            self.record_activity();
        }
    }

    fn close(&self, closing: Closing) {
        self.progress.closing.set(Some(closing));
        self.progress.is_closed.set(true);
        self.wake_connection();
    }

    /// Returns for how long the client has stalled.
    fn time_stall(&self, held_bytes: usize, interval: Duration) -> Duration {
        let moved_bytes = self.progress.moved_bytes.get();
        let sweep = self.all.sweeps.get();
        let last = self.progress.stall.get();

        let owed_bytes = held_bytes.min(last.held_bytes);
        let mut time = Duration::ZERO;
        if owed_bytes > SMALL_HOLDING_BYTES && sweep == last.sweep + 1 {
            let parts = PROGRESS_PARTS as f64 * moved_bytes.wrapping_sub(last.moved_bytes) as f64 / owed_bytes as f64;
            time = (last.time + interval).saturating_sub(STALL_TIME_MAX.mul_f64(parts)).min(STALL_TIME_MAX);
        }

        let held_bytes = if time.is_zero() { held_bytes } else { owed_bytes };
        self.progress.stall.set(Stall { moved_bytes, held_bytes, time, sweep });
        time
    }

    /// Whether the client is silent while it holds memory, or sends far ahead of its calls.
    fn is_at_fault(&self) -> bool {
        let is_silent = self.may_await_client() && self.all.sweeps.get() > self.progress.active_at_sweep.get() + 1;
        is_silent || self.backlog_bytes.get() > MODEST_BYTES
    }

    /// Whether the connection's calls and unread events take so much memory that its client may have stalled. Waiting
    /// calls count too, because the member cannot see whether their client still reads or sends.
    #[inline]
    fn may_await_client(&self) -> bool {
        let [call, transfer, ..] = self.held();
        call + transfer + self.unread_event_bytes.get() > SMALL_HOLDING_BYTES
    }

    /// The most memory that closing the connection would free. That excludes calls which the member is executing.
    fn evictable_bytes(&self) -> usize {
        let [call, transfer, _served, _log, stream] = self.held();
        call + transfer + stream + self.unread_event_bytes.get() + self.progress.calls_peak.get() * ENDED_CALL_BYTES
    }
}
