//! What the whole member holds, and what is left. All threads share one [`Budget`].

pub(crate) mod grants;
pub(crate) mod overrun;
pub(crate) mod reports;

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::time::Duration;

use parking_lot::Mutex;

use crate::holdings::{Pool, Purpose, SizeClass, Tally, call_bytes};
use crate::log_window::LogWindow;
use crate::measurement::{Measurement, StoreMemory};
use crate::parameters::{
    FLOOR_PARTS, HOLDING_PER_FREE_BYTE, INDEX_BYTES_PER_LOGGED_BYTE, MODEST_BYTES, STAGE_BYTES_MIN,
};
use crate::plan::MemoryPlan;
use crate::rules::Rule;
use crate::shares::{Figure, Shares, Situation};
use grants::PoolState;
use overrun::OverrunGuard;
use reports::Reports;
pub use reports::ThreadReport;

/// Keeps counters that threads change often out of the cache lines that every call reads.
#[derive(Default)]
#[repr(align(128))]
pub(crate) struct Apart<T>(T);

impl<T> std::ops::Deref for Apart<T> {
    type Target = T;

    #[inline]
    fn deref(&self) -> &T {
        &self.0
    }
}

pub struct Budget {
    limit: Figure,
    /// The last regular measurement, corrected by what the threads have reported since.
    latest: Mutex<Situation>,
    index_bytes: Figure,
    lingering_bytes: Figure,
    pub(crate) shares: Shares,
    log: LogRoom,
    pub(crate) guard: OverrunGuard,
    pub(crate) held: Apart<[AtomicUsize; Purpose::COUNT]>,
    /// For each [`Tally`], what the connections of each class hold together.
    pub(crate) tallies: [Apart<[AtomicUsize; SizeClass::COUNT]>; Tally::COUNT],
    pools: [PoolState; Pool::ALL.len()],
    pub(crate) reports: Reports,
}

#[derive(Default)]
struct LogRoom {
    /// The writes in the log for which this member and its leader have memory.
    planned_bytes: Figure,
    window: Mutex<LogWindow>,
    /// The smallest of all limits, which every write reads.
    bytes: Figure,
}

impl Budget {
    /// The budget of a member with this many connection threads, which has just opened its store.
    pub fn new(plan: MemoryPlan, store: StoreMemory, threads: usize) -> Self {
        assert!(threads > 0, "a member has a connection thread");
        let measured = Measurement { store, ..Measurement::default() };
        let budget = Self {
            limit: Figure::default(),
            latest: Mutex::new(Situation {
                plan,
                measured,
                call_bytes: 0,
                served_bytes: 0,
                transfer_bytes: 0,
                found_index_bytes: store.index_bytes,
            }),
            index_bytes: Figure::default(),
            lingering_bytes: Figure::default(),
            shares: Shares::default(),
            log: LogRoom::default(),
            guard: OverrunGuard::new(threads),
            held: Apart::default(),
            tallies: Default::default(),
            pools: Default::default(),
            reports: Reports::new(threads),
        };
        budget.update(plan, &measured);
        budget
    }

    /// Records a regular measurement.
    pub fn update(&self, plan: MemoryPlan, measured: &Measurement) {
        self.revise(|now| {
            (now.plan, now.measured) = (plan, *measured);
            self.count_calls(now);
        });
        Pool::ALL.into_iter().for_each(|pool| self.grant_in_turns(pool));
    }

    /// Records a connection thread's own measurement of [`Measurement::anonymous_bytes`].
    pub fn record_process(&self, anonymous_bytes: u64) {
        self.revise(|now| {
            now.measured.anonymous_bytes = anonymous_bytes;
            self.count_calls(now);
        });
    }

    /// Records the size of the store between two measurements.
    pub fn record_store(&self, store: StoreMemory) {
        self.revise(|now| now.measured.add_growth(store));
    }

    fn count_calls(&self, now: &mut Situation) {
        now.call_bytes = self.call_bytes() as u64;
        now.served_bytes = self.held[Purpose::Served as usize].load(Relaxed) as u64;
        now.transfer_bytes = self.held[Purpose::Transfer as usize].load(Relaxed) as u64;
    }

    /// Changes what is known about the memory, and derives all limits anew.
    fn revise(&self, change: impl FnOnce(&mut Situation)) {
        let now = &mut *self.latest.lock();
        change(now);

        let Situation { plan, measured, .. } = &*now;
        self.limit.set(plan.limit);
        self.index_bytes.set(measured.store.index_bytes);
        self.lingering_bytes.set(measured.store.lingering_bytes);
        self.shares.divide(now);
        self.guard.check(*plan, measured.used_bytes().unwrap_or(0));

        let of_leader = measured.peers.leader_log_window.unwrap_or(usize::MAX);
        self.log.planned_bytes.set(plan.log_window_max().min(of_leader) as u64);
        let window = self.log.window.lock();
        self.log.bytes.set(window.bytes().min(self.log_bytes_max()) as u64);
    }

    /// Records that writes with grants of `bytes` were applied `latency` after their proposal.
    pub fn record_applied(&self, bytes: usize, latency: Duration) {
        let mut window = self.log.window.lock();
        window.record_applied(bytes, latency, self.log.planned_bytes.bytes());
        self.log.bytes.set(window.bytes().min(self.log_bytes_max()) as u64);
    }

    /// The writes in the log for which there is memory. Every member must apply them, so they must fit into the index.
    fn log_bytes_max(&self) -> usize {
        let free_bytes = self.shares.index_for_now.get().saturating_sub(self.index_bytes());
        let fitting = (free_bytes / INDEX_BYTES_PER_LOGGED_BYTE).max(STAGE_BYTES_MIN / 2);
        let fitting = if Rule::LogFollowsIndex.is_on() { fitting } else { u64::MAX };
        fitting.min(self.log.planned_bytes.get()) as usize
    }

    pub fn plan(&self) -> MemoryPlan {
        MemoryPlan { limit: self.limit.get() }
    }

    /// Whether the measured process exceeds its ceiling, beyond which each share gets only its floor.
    pub fn is_exhausted(&self) -> bool {
        self.shares.is_exhausted.load(Relaxed)
    }

    /// How many client connections fit.
    pub fn connections_max(&self) -> u64 {
        // Until the next regular measurement, `shares.connections` would let new connections replace evicted ones.
        let share = if self.is_kill_near() { 0 } else { self.shares.connections.get() };
        if self.have_evictions_failed() { 0 } else { share.max(self.connections_min()) }
    }

    pub(crate) fn threads(&self) -> usize {
        self.reports.threads.len()
    }
}

/// The store.
impl Budget {
    #[inline]
    pub fn index_bytes(&self) -> u64 {
        self.index_bytes.get()
    }

    /// See [`StoreMemory::lingering_bytes`].
    pub fn lingering_bytes(&self) -> u64 {
        self.lingering_bytes.get()
    }

    /// The size of the index after one more compaction, even if that drops no further history.
    pub fn lasting_index_bytes(&self) -> u64 {
        self.index_bytes().saturating_sub(self.lingering_bytes())
    }

    /// The size of the index at which writes are rejected: what the smallest voter can hold.
    #[inline]
    pub fn index_max(&self) -> u64 {
        self.shares.index.get()
    }

    /// What this member alone can hold. Very many watchers and withheld memory lower it.
    pub fn own_index_max(&self) -> u64 {
        self.shares.own_index.get()
    }

    /// What this member can hold without any client, which is what it tells its peers. A flood of clients may have
    /// ended long before the peers ask again.
    pub fn planned_index_max(&self) -> u64 {
        let now = self.latest.lock();
        now.plan.index_max(now.found_index_bytes)
    }

    /// By how much a full index may still grow while a compaction tries to make room.
    pub fn index_tolerance(&self) -> u64 {
        self.index_max() / FLOOR_PARTS
    }

    /// The memory that applying one write may take. Every member must apply it, whatever its index and its own clients
    /// hold by then, so this depends only on the limit of the smallest voter.
    pub fn applying_bytes_max(&self) -> u64 {
        if Rule::WritesFitAnyVoter.is_on() { self.shares.applying.get() } else { u64::MAX }
    }

    /// What users and roles may take of the index. One entry, such as the deletion of a role, can write them all again.
    pub fn auth_bytes_max(&self) -> u64 {
        2 * 2 * self.shares.applying.get()
    }

    /// How large the database's file may be; `None` if it is on a disk.
    #[inline]
    pub fn database_file_max(&self) -> Option<u64> {
        Some(self.shares.database.get()).filter(|bytes| *bytes < u64::MAX)
    }
}

/// Calls.
impl Budget {
    /// The memory for calls: their planned share, or less if the process would exceed its ceiling.
    #[inline]
    pub fn capacity(&self) -> usize {
        self.shares.planned_calls.bytes().min(self.shares.calls.bytes())
    }

    /// Whether `bytes` of memory are available for a peer's request, which has no account and cannot wait for a grant.
    pub fn has_spare(&self, bytes: usize) -> bool {
        bytes <= MODEST_BYTES || (bytes <= self.capacity() && !self.is_exhausted())
    }

    pub fn call_bytes(&self) -> usize {
        call_bytes(self.held.each_ref().map(|bytes| bytes.load(Relaxed)))
    }

    /// How much more the calls may hold before all large ones are rejected.
    pub(crate) fn free_for_calls(&self) -> usize {
        self.shares.calls.bytes().saturating_sub(self.call_bytes())
    }

    /// What the unread watch events of one thread may take: half of what grants leave. Further events are read from
    /// history later.
    pub fn unread_event_bytes_max(&self) -> usize {
        self.capacity() / 2 / 2 / self.threads()
    }

    #[inline]
    pub(crate) fn pool(&self, pool: Pool) -> &PoolState {
        &self.pools[pool as usize]
    }

    #[inline]
    pub(crate) fn by_class(&self, tally: Tally) -> &[AtomicUsize; SizeClass::COUNT] {
        &self.tallies[tally.index()]
    }

    #[inline]
    pub(crate) fn granted(&self, pool: Pool) -> usize {
        let held = |purpose| self.held[purpose as usize].load(SeqCst);
        if pool == Pool::Log { held(Purpose::Log) } else { held(Purpose::Transfer) + held(Purpose::Served) }
    }

    /// How much of a pool one flood may get. Half of the capacity stays free for calls that will have to wait. Those
    /// can in turn never take all room, because only grants let them end. Grants have no other floor: near the
    /// ceiling, a wait saves an eviction.
    #[inline]
    pub(crate) fn room(&self, pool: Pool) -> usize {
        if pool == Pool::Log {
            return self.log.bytes.bytes();
        }
        let capacity = self.capacity();
        let taken = self.held[Purpose::Call as usize].load(Relaxed);
        let measured = if Rule::GrantsGiveWay.is_on() { self.shares.measured_calls.bytes() } else { usize::MAX };
        (capacity.min(measured).saturating_sub(taken) / 2).max(capacity / FLOOR_PARTS as usize)
    }

    pub fn room_per_thread(&self, pool: Pool) -> usize {
        self.room(pool) / self.threads()
    }

    /// Whether a call waits for memory that other connections hold.
    pub fn is_starved(&self) -> bool {
        self.pool(Pool::Memory).is_starved.load(Relaxed)
    }
}

/// Streams and their watchers.
impl Budget {
    pub fn stream_bytes(&self) -> usize {
        self.held[Purpose::Stream as usize].load(Relaxed)
    }

    /// How much more they may take now.
    pub(crate) fn free_for_streams(&self) -> usize {
        self.shares.streams_for_now.bytes().saturating_sub(self.stream_bytes()).min(self.left_for_streams())
    }

    /// How much more they may take once the calls have given way.
    pub fn left_for_streams(&self) -> usize {
        self.shares.streams.bytes().saturating_sub(self.stream_bytes())
    }

    /// How much they have used of what a lone connection may take, where 1 is all.
    pub fn used_share_of_streams(&self) -> f64 {
        let used = self.stream_bytes() as f64;
        let times_free = HOLDING_PER_FREE_BYTE as f64;
        used / ((used + self.left_for_streams() as f64) * times_free / (times_free + 1.0))
    }
}
