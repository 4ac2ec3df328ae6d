//! Notices an *overrun*: the process is about to run out of memory, and each connection thread must close connections.
//!
//! That is the last resort, for memory that needs no grant. If thousands of clients send at once, one round of a
//! thread's tasks reads hundreds of megabytes before the next regular measurement. So a thread measures the process
//! itself once it has taken much, and the growth of the store is added as it happens.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::task::Waker;

use parking_lot::Mutex;

use super::Budget;
use crate::holdings::Pool;
use crate::parameters::{CONNECTIONS_MIN, FLOOR_PARTS};
use crate::plan::MemoryPlan;
use crate::rules::Rule;
use crate::shares::Figure;

pub(crate) struct OverrunGuard {
    overruns: AtomicU64,
    /// For each thread, the number of overruns for which it has evicted connections and returned their memory.
    handled_overruns: Vec<AtomicU64>,
    /// The used memory at the last overrun, or any lower measurement since.
    overrun_at_bytes: AtomicU64,
    /// How much memory one thread may take before that thread measures the process.
    pub(crate) unmeasured_bytes_max: Figure,
    /// For each thread, the task that evicts.
    pub(crate) wakers: Vec<Mutex<Waker>>,
}

impl OverrunGuard {
    pub(crate) fn new(threads: usize) -> Self {
        Self {
            overruns: AtomicU64::default(),
            handled_overruns: (0..threads).map(|_| AtomicU64::default()).collect(),
            overrun_at_bytes: AtomicU64::default(),
            unmeasured_bytes_max: Figure::default(),
            wakers: (0..threads).map(|_| Mutex::new(Waker::noop().clone())).collect(),
        }
    }

    pub(crate) fn check(&self, plan: MemoryPlan, used_bytes: u64) {
        // The threads together may fill half of what is free, before they look again.
        let unmeasured_bytes = (plan.danger().saturating_sub(used_bytes) / 2).max(plan.grain());
        self.unmeasured_bytes_max.set(unmeasured_bytes / self.wakers.len() as u64);

        // The allocator reuses what evicted connections have freed, but may not return it. So only growth evicts more.
        let overrun_at = self.overrun_at_bytes.fetch_min(used_bytes, Relaxed);
        if used_bytes > plan.danger().max(overrun_at + plan.grain()) {
            self.overrun_at_bytes.store(used_bytes, Relaxed);
            self.overruns.fetch_add(1, Relaxed);
            self.wakers.iter().for_each(|waker| waker.lock().wake_by_ref());
        }
    }

    #[inline]
    pub(crate) fn overruns(&self) -> u64 {
        self.overruns.load(Relaxed)
    }
}

impl Budget {
    /// Whether a thread has yet to return the memory of the connections that it evicts.
    pub(crate) fn is_evicting(&self) -> bool {
        let overruns = self.guard.overruns();
        overruns > 0 && self.guard.handled_overruns.iter().any(|handled| handled.load(SeqCst) != overruns)
    }

    pub(crate) fn record_evicted(&self, thread: usize, overruns: u64) {
        self.guard.handled_overruns[thread].store(overruns, SeqCst);
        self.grant_in_turns(Pool::Memory);
    }

    /// The bytes by which the process exceeded its ceiling at the last overrun.
    pub(crate) fn excess_bytes(&self) -> usize {
        self.guard.overrun_at_bytes.load(Relaxed).saturating_sub(self.plan().ceiling()) as usize
    }

    /// How many client connections are accepted although memory is short, and are not closed for their buffers alone.
    /// Those buffers can take all memory above the ceiling, so the number falls when an OOM kill is near.
    pub(crate) fn connections_min(&self) -> u64 {
        if self.is_kill_near() { CONNECTIONS_MIN / FLOOR_PARTS } else { CONNECTIONS_MIN }
    }

    /// Whether the process has used over half of the memory between its ceiling and its limit. A process that runs
    /// beyond its limit, such as a program that embeds a member, is not about to be OOM-killed.
    pub(crate) fn is_kill_near(&self) -> bool {
        let margin = self.plan().margin();
        (margin / 2 + 1..=margin).contains(&(self.excess_bytes() as u64)) && Rule::ConnectionsGiveWay.is_on()
    }

    /// Whether calls have used up half of the margin. That can happen because some calls outlive their evicted
    /// connections, such as a `LeaseGrant` that waits for a leader.
    pub(crate) fn have_evictions_failed(&self) -> bool {
        let plan = self.plan();
        self.excess_bytes() as u64 > plan.margin() / 2
            && self.call_bytes() as u64 > plan.floor()
            && Rule::RequestsAreDropped.is_on()
    }
}
