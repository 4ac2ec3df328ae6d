//! What the whole member holds, and what is left for calls:
//!
//! ```text
//! calls = limit - reserve - index - cached values - connections - streams and watchers - withheld
//! ```

use std::net::SocketAddr;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};

use kvorum_config::memory::MemoryPlan;
use kvorum_store::Resident;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::limits::{CONNECTION_BYTES, CONNECTIONS_MIN, LOGGED_WRITE_BYTES_MAX, MODEST_HOLDING_BYTES_MAX};

/// Why a call holds memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// Memory that needs no grant: what a client has sent unasked, the state of a waiting call, a sort, and unread
    /// watch events.
    Call,
    /// A reply or a large request that moves at the pace of its client.
    Transfer,
    /// Memory of a call that the member is working on: a large write until it is answered, or a part of a reply until
    /// it can be sent.
    Served,
    /// The copies of a write on its way through the log. The reserve covers them.
    Log,
    /// An open stream or its watchers, which stay for as long as the client likes.
    Stream,
}

/// A number of bytes for each [`Purpose`].
pub(super) type Holdings = [usize; 5];

/// What calls wait for. Whoever has a grant of a pool frees it without a further grant of that pool.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pool {
    Memory,
    Log,
}

impl Pool {
    pub(super) const ALL: [Self; 2] = [Self::Memory, Self::Log];

    pub(super) fn granted(self, [_, transfer, served, log, _]: Holdings) -> usize {
        if self == Self::Log { log } else { transfer + served }
    }

    pub(super) fn purpose(self) -> Purpose {
        if self == Self::Log { Purpose::Log } else { Purpose::Transfer }
    }
}

pub(super) fn call_bytes([call, transfer, served, ..]: Holdings) -> usize {
    call + transfer + served
}

/// What changes without a call's asking.
#[derive(Clone, Copy, Default)]
pub struct Measurement {
    pub store: Resident,
    pub connections: u64,
    pub stream_bytes: u64,
    /// What keys and calls must do without: the archive's buffer, and stranded memory.
    pub withheld_bytes: u64,
    /// The memory of the process according to the system.
    pub anonymous_bytes: u64,
}

impl Measurement {
    /// The memory that stays, without the cached values.
    pub fn fixed_bytes(&self) -> u64 {
        self.store.index_bytes + self.connections * CONNECTION_BYTES + self.stream_bytes + self.withheld_bytes
    }
}

/// What a connection thread has last reported.
#[derive(Clone, Copy, Default)]
pub struct ThreadReport {
    pub bytes: usize,
    pub waiting_calls: usize,
    /// Whether a call waits because of what other connections hold.
    pub is_starved: bool,
    /// The bytes of a connection that holds much, and its client.
    pub holder: (usize, Option<SocketAddr>),
}

#[derive(Default)]
pub struct Budget {
    limit: AtomicU64,
    index_bytes: AtomicU64,
    index_max: AtomicU64,
    withheld_bytes: AtomicU64,
    lingering_bytes: AtomicU64,
    connections_max: AtomicU64,
    /// What all calls together may hold.
    capacity: AtomicUsize,
    /// What calls that wait may borrow from the reserve, because the process does not use it.
    overdraft: AtomicUsize,
    /// What the process has beyond all that is counted or reserved.
    unexplained: AtomicUsize,
    pub(super) held: [AtomicUsize; 5],
    /// Signals that a waiting call may fit now.
    pub(super) changed: Notify,
    pub(super) reports: Vec<Mutex<ThreadReport>>,
}

impl Budget {
    pub fn new(plan: MemoryPlan, store: Resident, threads: usize) -> Self {
        let budget = Self { reports: (0..threads).map(|_| Mutex::default()).collect(), ..Self::default() };
        budget.record_store(store);
        budget.update(plan, &Measurement { store, ..Measurement::default() });
        budget
    }

    /// Divides the memory anew. An allocation that nobody has counted slows the grants down from now on.
    pub fn update(&self, plan: MemoryPlan, measured: &Measurement) {
        let resident = measured.fixed_bytes() + measured.store.value_bytes;
        let explained = plan.reserve() + resident + self.call_bytes() as u64;
        self.limit.store(plan.limit, Relaxed);
        self.capacity.store(plan.calls(resident) as usize, Relaxed);
        self.unexplained.store(measured.anonymous_bytes.saturating_sub(explained) as usize, Relaxed);
        self.changed.notify_waiters();

        let beside_streams = plan.index_max().min(plan.shared().saturating_sub(measured.stream_bytes));
        let index_max = beside_streams.saturating_sub(measured.withheld_bytes);
        self.index_max.store(index_max.max(plan.calls_min()), Relaxed);
        self.withheld_bytes.store(measured.withheld_bytes, Relaxed);

        // Rather than be refused, connections may take half of the reserve too. Waiting calls get less of it, because
        // their writes will need the rest.
        let left_beside = |bytes| (plan.limit - plan.reserve() / 2).saturating_sub(bytes);
        let unused = left_beside(measured.anonymous_bytes);
        let overdraft = (self.call_bytes() as u64 + unused).saturating_sub(plan.calls(resident));
        self.overdraft.store(overdraft.min(plan.reserve() / 8) as usize, Relaxed);

        // If connections need less than planned, as idle ones do, more fit.
        let planned = left_beside(measured.store.index_bytes + measured.stream_bytes) / CONNECTION_BYTES;
        let observed = measured.connections + unused / CONNECTION_BYTES;
        self.connections_max.store(planned.max(observed).max(CONNECTIONS_MIN), Relaxed);
    }

    pub fn record_store(&self, store: Resident) {
        self.index_bytes.store(store.index_bytes, Relaxed);
        self.lingering_bytes.store(store.lingering_bytes, Relaxed);
    }

    pub fn plan(&self) -> MemoryPlan {
        MemoryPlan { limit: self.limit.load(Relaxed) }
    }

    pub fn index_bytes(&self) -> u64 {
        self.index_bytes.load(Relaxed)
    }

    /// The size of the index at which writes are refused. Very many watchers and withheld memory lower it.
    pub fn index_max(&self) -> u64 {
        self.index_max.load(Relaxed)
    }

    /// The size of the index after one more compaction, even if that drops no further history.
    pub fn lasting_index_bytes(&self) -> u64 {
        self.index_bytes().saturating_sub(self.lingering_bytes())
    }

    /// See [`Resident::lingering_bytes`].
    pub fn lingering_bytes(&self) -> u64 {
        self.lingering_bytes.load(Relaxed)
    }

    /// How many client connections fit.
    pub fn connections_max(&self) -> u64 {
        self.connections_max.load(Relaxed)
    }

    pub fn capacity(&self) -> usize {
        self.capacity.load(Relaxed)
    }

    pub fn call_bytes(&self) -> usize {
        call_bytes(self.holdings())
    }

    /// How much more the calls may hold before all large ones are refused.
    pub(super) fn free_for_calls(&self) -> usize {
        (self.capacity() + self.overdraft.load(Relaxed)).saturating_sub(self.call_bytes())
    }

    /// What the unread watch events of one thread may take. Further events are read from history later.
    pub fn unread_event_bytes_max(&self) -> usize {
        self.capacity() / 4 / self.reports.len()
    }

    pub fn stream_bytes(&self) -> usize {
        self.held[Purpose::Stream as usize].load(Relaxed)
    }

    /// How much more the streams and watchers may take. They leave the index room to grow.
    pub fn free_for_streams(&self) -> usize {
        let beside_index = self.plan().calls(self.index_bytes() + self.withheld_bytes.load(Relaxed)) as usize;
        (beside_index / 8 * 7).saturating_sub(self.stream_bytes())
    }

    /// How much the streams and watchers have used of what a lone connection may take, where 1 is all.
    pub fn used_share_of_streams(&self) -> f64 {
        let used = self.stream_bytes() as f64;
        used / ((used + self.free_for_streams() as f64) * 0.8)
    }

    /// The bytes of stored values that one transaction may write again, with `ignore_value`. That cannot be done in
    /// slices, and they are in memory twice until the database has committed them.
    pub fn copied_bytes_max(&self) -> u64 {
        (self.plan().limit / 5).min((self.capacity() as u64 + self.plan().reserve() / 2) / 3)
    }

    pub fn granted(&self, pool: Pool) -> usize {
        pool.granted(self.holdings())
    }

    /// How much of a pool may be granted. Half of the capacity stays free for calls that will have to wait. Those can
    /// in turn never take all room, because only grants let them end.
    pub fn room(&self, pool: Pool) -> usize {
        if pool == Pool::Log {
            return self.plan().write_stage().min(LOGGED_WRITE_BYTES_MAX);
        }
        let capacity = self.capacity();
        let taken = self.held[Purpose::Call as usize].load(Relaxed) + self.unexplained.load(Relaxed);
        (capacity.saturating_sub(taken) / 2).max(capacity / 16)
    }

    /// How much more memory may be granted out of turn. Such grants may exceed the room by half.
    pub(super) fn headroom(&self) -> usize {
        (self.room(Pool::Memory) / 2 * 3).saturating_sub(self.granted(Pool::Memory))
    }

    /// What a connection may hold out of turn, so that it does not wait for slow clients of large values. A flood of
    /// one size uses the headroom only until that size no longer passes, so smaller calls still do.
    pub(super) fn modest_holding_bytes(&self) -> usize {
        (self.headroom() / 32).min(MODEST_HOLDING_BYTES_MAX)
    }

    pub fn reports(&self) -> impl Iterator<Item = ThreadReport> {
        self.reports.iter().map(|report| *report.lock())
    }

    /// Whether a call waits for memory that other connections hold.
    pub fn is_starved(&self) -> bool {
        self.reports().any(|report| report.is_starved)
    }

    fn holdings(&self) -> Holdings {
        self.held.each_ref().map(|bytes| bytes.load(Relaxed))
    }
}
