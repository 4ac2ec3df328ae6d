//! What the whole member holds, and what is left for calls:
//!
//! ```text
//! calls = limit - reserve - index - cached values - connections - watches
//! ```

use std::net::SocketAddr;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};

use kvorum_config::memory::MemoryPlan;
use kvorum_store::Resident;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::limits::{CONNECTION_BYTES, CONNECTIONS_MIN, LOGGED_WRITE_BYTES_MAX, WATCHER_BYTES};

/// Why a call holds memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// Memory that needs no grant: what a client has sent unasked, the state of a waiting call, and a sort.
    Call,
    /// A reply or a large request that moves at the pace of its client.
    Transfer,
    /// Memory of a call that the member is working on: a large write until it is answered, or a part of a reply until
    /// it can be sent.
    Served,
    /// The copies of a write on its way through the log. The reserve covers them.
    Log,
}

/// A number of bytes for each [`Purpose`].
pub(super) type Holdings = [usize; 4];

/// What calls wait for. Whoever has a grant of a pool frees it without a further grant of that pool.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pool {
    Memory,
    Log,
}

impl Pool {
    pub(super) const ALL: [Self; 2] = [Self::Memory, Self::Log];

    pub(super) fn granted(self, [_, transfer, served, log]: Holdings) -> usize {
        if self == Self::Log { log } else { transfer + served }
    }

    pub(super) fn purpose(self) -> Purpose {
        if self == Self::Log { Purpose::Log } else { Purpose::Transfer }
    }
}

pub(super) fn call_bytes([call, transfer, served, _]: Holdings) -> usize {
    call + transfer + served
}

/// What changes without a call's asking.
#[derive(Clone, Copy, Default)]
pub struct Measurement {
    pub store: Resident,
    pub connections: u64,
    pub watchers: u64,
    /// The memory of the process according to the system.
    pub anonymous_bytes: u64,
}

impl Measurement {
    /// The memory that stays, without the cached values.
    pub fn fixed_bytes(&self) -> u64 {
        self.store.index_bytes + self.connections * CONNECTION_BYTES + self.watchers * WATCHER_BYTES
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
    lingering_bytes: AtomicU64,
    connections_max: AtomicU64,
    /// What all calls together may hold.
    capacity: AtomicUsize,
    /// What the process has beyond all that is counted or reserved.
    unexplained: AtomicUsize,
    pub(super) held: [AtomicUsize; 4],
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

        // Connections may take half of the reserve too. If they need less than planned, as idle ones do, more fit.
        let fitting_beside = |bytes| (plan.limit - plan.reserve() / 2).saturating_sub(bytes) / CONNECTION_BYTES;
        let planned = fitting_beside(measured.store.index_bytes).max(CONNECTIONS_MIN);
        let observed = measured.connections + fitting_beside(measured.anonymous_bytes);
        self.connections_max.store(planned.max(observed), Relaxed);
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
