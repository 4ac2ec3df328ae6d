//! What the whole member holds, and what is left for calls. The plan divides the memory by what is counted:
//!
//! ```text
//! calls = limit - reserve - index - cached values - connections - streams and watchers - withheld
//! ```
//!
//! But no count is exact: the allocator rounds up and leaves gaps, and libraries have buffers of their own. So one rule
//! comes before the plan: **beyond a small floor, a share grows only while the measured process is below its ceiling**.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::time::Duration;

use kvorum_config::memory::MemoryPlan;
use kvorum_store::Resident;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::log_window::LogWindow;
use super::reports::ThreadReport;
use crate::limits::{
    CONNECTION_BYTES, CONNECTIONS_MIN, LOGGED_WRITE_BYTES_MAX, SMALL_HOLDING_BYTES, SMALL_WRITE_BYTES,
};

/// A connection is refused more once it holds this many times what is still free.
pub(super) const HOLDING_PER_FREE_BYTE: usize = 4;

/// The measured memory of the process up to which connections and their streams may grow. They stay, so they must leave
/// room for a burst of writes.
fn lasting_ceiling(plan: MemoryPlan) -> u64 {
    plan.limit - plan.reserve() / 2
}

/// The measured memory up to which calls and the index may grow. The rest is left for the page cache, and for entries
/// that are committed already.
pub(super) fn ceiling(plan: MemoryPlan) -> u64 {
    plan.limit - plan.reserve() / 4
}

/// The measured memory beyond which the member closes connections, to avoid an OOM kill.
pub fn danger(plan: MemoryPlan) -> u64 {
    plan.limit - plan.reserve() / 6
}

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

impl Purpose {
    #[inline]
    pub(super) fn pool(self) -> Option<Pool> {
        match self {
            Self::Call | Self::Stream => None,
            Self::Transfer | Self::Served => Some(Pool::Memory),
            Self::Log => Some(Pool::Log),
        }
    }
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

    #[inline]
    pub(super) fn granted(self, [_, transfer, served, log, _]: Holdings) -> usize {
        if self == Self::Log { log } else { transfer + served }
    }

    /// What a connection may hold without waiting. Must be a power of two, which ends a size class.
    pub(super) fn small_holding_bytes(self) -> usize {
        if self == Self::Log { SMALL_WRITE_BYTES } else { SMALL_HOLDING_BYTES }
    }

    pub(super) fn purpose(self) -> Purpose {
        if self == Self::Log { Purpose::Log } else { Purpose::Transfer }
    }
}

#[inline]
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
    /// The memory of the process according to the system, with its sockets; 0 if that is unknown.
    pub anonymous_bytes: u64,
    /// The part of `anonymous_bytes` that the kernel has for sockets.
    pub socket_bytes: u64,
}

impl Measurement {
    /// The memory that stays, without the cached values.
    pub fn fixed_bytes(&self) -> u64 {
        self.store.index_bytes + self.connections * CONNECTION_BYTES + self.stream_bytes + self.withheld_bytes
    }
}

#[derive(Default)]
pub struct Budget {
    limit: AtomicU64,
    index_bytes: AtomicU64,
    index_max: AtomicU64,
    withheld_bytes: AtomicU64,
    lingering_bytes: AtomicU64,
    connections_max: AtomicU64,
    /// The memory limit for all calls, including waiting ones: their present use, plus the room below [`ceiling`].
    calls_max: AtomicUsize,
    /// A quarter of each connection's equal share of `calls_max`.
    modest_holding_bytes: AtomicUsize,
    /// What the plan leaves to calls.
    planned_for_calls: AtomicUsize,
    /// The memory limit for streams and watchers: their present use, plus the room below [`lasting_ceiling`] once all
    /// calls have ended.
    streams_max: AtomicUsize,
    /// The part of `streams_max` that they may take before the next measurement.
    streams_max_for_now: AtomicUsize,
    is_exhausted: AtomicBool,
    socket_bytes: AtomicU64,
    unmeasured_bytes_max: AtomicUsize,
    overruns: AtomicU64,
    /// The memory of the process at the last overrun, or any lower measurement since.
    overrun_at_bytes: AtomicU64,
    leader_log_room: AtomicUsize,
    log_window: Mutex<LogWindow>,
    /// The size of `log_window`, which every write reads.
    log_window_bytes: AtomicUsize,
    pub(super) held: [AtomicUsize; 5],
    /// The sum of the connections' [wide windows](super::WideWindow).
    pub(super) wide_window_bytes: AtomicUsize,
    /// Signals that a waiting call may fit now.
    pub(super) changed: Notify,
    /// Signals that the process is about to run out of memory.
    pub(super) overrun: Notify,
    pub(super) reports: Vec<Mutex<ThreadReport>>,
}

impl Budget {
    pub fn new(plan: MemoryPlan, store: Resident, threads: usize) -> Self {
        let budget = Self { reports: (0..threads).map(|_| Mutex::default()).collect(), ..Self::default() };
        budget.record_store(store);
        budget.follow_leader(None);
        budget.log_window_bytes.store(LOGGED_WRITE_BYTES_MAX, Relaxed);
        budget.update(plan, &Measurement { store, ..Measurement::default() });
        budget
    }

    /// Divides the memory anew.
    pub fn update(&self, plan: MemoryPlan, measured: &Measurement) {
        let Measurement { store, connections, stream_bytes, withheld_bytes, .. } = *measured;
        let call_bytes = self.call_bytes() as u64;
        self.limit.store(plan.limit, Relaxed);
        self.withheld_bytes.store(withheld_bytes, Relaxed);

        // A count is a poor substitute for the measurement, because each connection counts a value that they share.
        let counted = store.index_bytes + store.value_bytes + stream_bytes + call_bytes;
        let used = if measured.anonymous_bytes > 0 { measured.anonymous_bytes } else { counted };
        self.is_exhausted.store(used > ceiling(plan), Relaxed);

        // Every share has a floor, because a member must serve even if something else fills its memory.
        let share = |held: u64, ceiling: u64| (held + ceiling).saturating_sub(used).max(plan.calls_min());

        // A waiting request is counted before its bytes arrive, so the measurement alone would admit too many. Beside a
        // large index, calls may borrow from the reserve.
        let counted_calls_max = plan.calls(measured.fixed_bytes()).max(plan.reserve() / 3 * 2);
        let calls_max = share(call_bytes, ceiling(plan)).min(counted_calls_max);
        self.calls_max.store(calls_max as usize, Relaxed);
        self.modest_holding_bytes.store((calls_max / connections.max(1) / 4) as usize, Relaxed);
        self.planned_for_calls.store(plan.calls(measured.fixed_bytes() + store.value_bytes) as usize, Relaxed);

        // Calls give way to what stays, so a flood of them does not keep watches and connections out. But calls need
        // time to end, so streams take their memory in small steps. That stops only those who hold very many.
        self.streams_max.store(share(stream_bytes + call_bytes, lasting_ceiling(plan)) as usize, Relaxed);
        let for_now = share(stream_bytes, lasting_ceiling(plan)).max(stream_bytes + plan.calls_min() / 8);
        self.streams_max_for_now.store(for_now as usize, Relaxed);

        let connection_ceiling = (lasting_ceiling(plan) + call_bytes).min(ceiling(plan));
        let further_connections = connection_ceiling.saturating_sub(used) / CONNECTION_BYTES;
        self.connections_max.store((connections + further_connections).max(CONNECTIONS_MIN), Relaxed);

        let planned =
            plan.index_max().min(plan.lasting_max().saturating_sub(stream_bytes)).saturating_sub(withheld_bytes);
        let at_ceiling = share(store.index_bytes + store.value_bytes + call_bytes, ceiling(plan));
        self.index_max.store(planned.clamp(plan.calls_min(), at_ceiling), Relaxed);

        self.changed.notify_waiters();

        self.socket_bytes.store(measured.socket_bytes, Relaxed);
        self.guard_process(measured.anonymous_bytes);
    }

    /// The kernel's memory for client sockets, as estimated at the last measurement.
    pub(super) fn socket_bytes(&self) -> u64 {
        self.socket_bytes.load(Relaxed)
    }

    /// Signals an overrun if the member is about to run out of memory. `used` is the memory of the process, including
    /// its sockets.
    pub(super) fn guard_process(&self, used: u64) {
        let plan = self.plan();
        let step = plan.reserve() / 100;

        // The threads together may fill half of what is free, before they look again.
        let free = danger(plan).saturating_sub(used).max(2 * step);
        self.unmeasured_bytes_max.store(free as usize / 2 / self.reports.len(), Relaxed);

        // The allocator reuses what evicted connections have freed, but may not return it. So only growth evicts more.
        let overrun_at = self.overrun_at_bytes.fetch_min(used, Relaxed);
        if used > danger(plan).max(overrun_at + step) {
            self.overrun_at_bytes.store(used, Relaxed);
            self.overruns.fetch_add(1, Relaxed);
            self.overrun.notify_waiters();
        }
    }

    /// The size limit of the value cache: its planned share, or less if the process would exceed its memory ceiling.
    pub fn value_bytes_max(plan: MemoryPlan, measured: &Measurement) -> u64 {
        let beside_values = measured.anonymous_bytes.saturating_sub(measured.store.value_bytes);
        let at_ceiling = ceiling(plan).saturating_sub(beside_values);
        // As in the plan, the result changes in steps, because each reduction walks the index.
        let step = (plan.limit / 64).max(1);
        plan.values(measured.fixed_bytes()).min(at_ceiling - at_ceiling % step)
    }

    /// The writes of its clients that a member with this memory lets into the log at a time.
    pub fn log_room_of(plan: MemoryPlan) -> usize {
        plan.write_stage().min(LOGGED_WRITE_BYTES_MAX)
    }

    /// Lets no more writes into the log than the leader does. A small leader could not hold those of a large follower.
    pub fn follow_leader(&self, log_room: Option<usize>) {
        self.leader_log_room.store(log_room.unwrap_or(usize::MAX), Relaxed);
    }

    /// Records that writes with grants of `bytes` were applied `latency` after their proposal.
    pub fn record_applied(&self, bytes: usize, latency: Duration) {
        let mut window = self.log_window.lock();
        self.log_window_bytes.store(window.record_applied(bytes, latency, self.log_bytes_max()), Relaxed);
    }

    /// The writes in the log for which this member and its leader have memory.
    fn log_bytes_max(&self) -> usize {
        let bytes = Self::log_room_of(self.plan()).min(self.leader_log_room.load(Relaxed));
        if self.is_exhausted() { bytes / 4 } else { bytes }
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

    /// The memory for client calls: their planned share, or less if the process would exceed its memory ceiling. Grants
    /// and unread watch events get fractions of it.
    pub fn capacity(&self) -> usize {
        self.planned_for_calls.load(Relaxed).min(self.calls_max.load(Relaxed))
    }

    /// What sorts and other calls may hold together. A sort cannot wait, and the measurement includes freed memory that
    /// it would reuse. So the measurement is only a last limit.
    pub fn sorting_bytes_max(&self) -> usize {
        self.fifths_of_calls(3)
    }

    /// The higher limit for a connection's only sort, so that other clients' sorts do not block it.
    pub fn lone_sorting_bytes_max(&self) -> usize {
        self.fifths_of_calls(4)
    }

    fn fifths_of_calls(&self, fifths: usize) -> usize {
        (self.planned_for_calls.load(Relaxed) / 5 * fifths).min(self.calls_max.load(Relaxed))
    }

    pub fn call_bytes(&self) -> usize {
        call_bytes(self.holdings())
    }

    /// How much more the calls may hold before all large ones are refused.
    pub(super) fn free_for_calls(&self) -> usize {
        self.calls_max.load(Relaxed).saturating_sub(self.call_bytes())
    }

    /// A connection whose calls hold less than this is not what fills the memory, so none of them is refused.
    pub(super) fn modest_holding_bytes(&self) -> usize {
        self.modest_holding_bytes.load(Relaxed)
    }

    /// The bytes by which the process exceeded its memory ceiling when it was last about to run out of memory.
    pub(super) fn excess_bytes(&self) -> usize {
        self.overrun_at_bytes.load(Relaxed).saturating_sub(ceiling(self.plan())) as usize
    }

    /// Whether calls have taken the process well beyond [`danger`]. That can happen because some calls outlive their
    /// evicted connections, such as a `LeaseGrant` that waits for a leader.
    pub(super) fn have_evictions_failed(&self) -> bool {
        let plan = self.plan();
        self.overrun_at_bytes.load(Relaxed) > plan.limit - plan.reserve() / 8
            && self.call_bytes() as u64 > plan.calls_min()
    }

    /// How often the process was about to run out of memory.
    #[inline]
    pub(super) fn overruns(&self) -> u64 {
        self.overruns.load(Relaxed)
    }

    /// How much memory a connection thread's socket reads may take before that thread measures the process again.
    #[inline]
    pub(super) fn unmeasured_bytes_max(&self) -> usize {
        self.unmeasured_bytes_max.load(Relaxed)
    }

    /// What the connections of each thread may keep even in an overrun. So they do not pay for those of another thread,
    /// nor for the memory of a program that embeds the member.
    pub(super) fn unevicted_bytes(&self) -> usize {
        self.plan().calls_min() as usize / 2 / self.reports.len()
    }

    /// Whether the measured memory of the process exceeds its ceiling, beyond which calls get only their minimum.
    pub fn is_exhausted(&self) -> bool {
        self.is_exhausted.load(Relaxed)
    }

    /// What the unread watch events of one thread may take. Further events are read from history later.
    pub fn unread_event_bytes_max(&self) -> usize {
        self.capacity() / 4 / self.reports.len()
    }

    pub fn stream_bytes(&self) -> usize {
        self.held[Purpose::Stream as usize].load(Relaxed)
    }

    /// How much more the streams and watchers may take now.
    pub fn free_for_streams(&self) -> usize {
        self.streams_max_for_now.load(Relaxed).saturating_sub(self.stream_bytes()).min(self.left_for_streams())
    }

    /// How much more they may take once the calls have given way. They leave the index room to grow.
    pub fn left_for_streams(&self) -> usize {
        let beside_index = self.plan().calls(self.index_bytes() + self.withheld_bytes.load(Relaxed)) as usize;
        (beside_index / 8 * 7).min(self.streams_max.load(Relaxed)).saturating_sub(self.stream_bytes())
    }

    /// How much the streams and watchers have used of what a lone connection may take, where 1 is all.
    pub fn used_share_of_streams(&self) -> f64 {
        let used = self.stream_bytes() as f64;
        let times_free = HOLDING_PER_FREE_BYTE as f64;
        used / ((used + self.left_for_streams() as f64) * times_free / (times_free + 1.0))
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
            return self.log_bytes_max().min(self.log_window_bytes.load(Relaxed));
        }
        let capacity = self.capacity();
        let taken = self.held[Purpose::Call as usize].load(Relaxed);
        (capacity.saturating_sub(taken) / 2).max(capacity / 16)
    }

    pub fn room_per_thread(&self, pool: Pool) -> usize {
        self.room(pool) / self.reports.len()
    }

    /// How much more of a pool may be granted out of turn. Such grants may exceed the room by half, or by more if
    /// memory is so short that a few large values overfill it.
    pub(super) fn headroom(&self, pool: Pool) -> usize {
        let room = self.room(pool);
        let beyond_min = if pool == Pool::Memory { self.plan().calls_min() as usize / 4 } else { 0 };
        (room + beyond_min.max(room / 2)).saturating_sub(self.granted(pool))
    }

    fn holdings(&self) -> Holdings {
        self.held.each_ref().map(|bytes| bytes.load(Relaxed))
    }
}
