//! What calls, streams, connections and keys may hold until the next measurement. The plan divides the memory by what
//! is counted:
//!
//! ```text
//! calls = limit - reserve - index - cached values - connections - streams and watchers - files - withheld
//! ```
//!
//! But no count is exact: the allocator rounds up and leaves gaps, and libraries have buffers of their own. So one rule
//! comes before the plan: **beyond its floor, a share grows only while the measured process is below its ceiling**.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use crate::measurement::Measurement;
use crate::parameters::{CONNECTION_BYTES, FLOOR_PARTS};
use crate::plan::MemoryPlan;
use crate::rules::Rule;

/// A number that any thread may read without a lock.
#[derive(Default)]
pub(crate) struct Figure(AtomicU64);

impl Figure {
    #[inline]
    pub(crate) fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }

    #[inline]
    pub(crate) fn bytes(&self) -> usize {
        usize::try_from(self.get()).unwrap_or(usize::MAX)
    }

    pub(crate) fn set(&self, value: u64) {
        self.0.store(value, Relaxed);
    }
}

#[derive(Default)]
pub(crate) struct Shares {
    /// What the plan leaves to calls.
    pub(crate) planned_calls: Figure,
    /// The limit for all calls, including waiting ones.
    pub(crate) calls: Figure,
    /// What calls may hold by the measurement alone. It leaves half a margin for the reads that need no grant.
    pub(crate) measured_calls: Figure,
    /// The limit for streams and watchers, once the calls have given way.
    pub(crate) streams: Figure,
    /// The part of `streams` that they may take before the next measurement.
    pub(crate) streams_for_now: Figure,
    pub(crate) connections: Figure,
    /// The limit of the index by this member's own memory.
    pub(crate) own_index: Figure,
    /// The limit of the index by the memory of all voters.
    pub(crate) index: Figure,
    /// The size that the index can reach before any call has to give way.
    pub(crate) index_for_now: Figure,
    /// The limit of what applying one write takes.
    pub(crate) applying: Figure,
    /// The limit of the database's file; `u64::MAX` if that is on a disk.
    pub(crate) database: Figure,
    /// Whether the process is above its ceiling.
    pub(crate) is_exhausted: AtomicBool,
}

/// A measurement, with what the calls held at that time.
pub(crate) struct Situation {
    pub(crate) plan: MemoryPlan,
    pub(crate) measured: Measurement,
    pub(crate) call_bytes: u64,
    /// The part of `call_bytes` that is [`Purpose::Served`](crate::Purpose::Served).
    pub(crate) served_bytes: u64,
    /// The part of `call_bytes` that is [`Purpose::Transfer`](crate::Purpose::Transfer).
    pub(crate) transfer_bytes: u64,
    /// The size of the index when the member started.
    pub(crate) found_index_bytes: u64,
}

impl Situation {
    /// A count is a poor substitute for the measurement, because each connection counts a value that they share.
    fn used_bytes(&self) -> u64 {
        let Measurement { store, stream_bytes, files, .. } = self.measured;
        let counted = store.index_bytes + store.value_bytes + stream_bytes + files.bytes + self.call_bytes;
        self.measured.used_bytes().filter(|_| Rule::SharesFollowMeasurement.is_on()).unwrap_or(counted)
    }

    /// How much may be held by those who hold `held_bytes` now, so that the process reaches `ceiling`.
    fn share(&self, held_bytes: u64, ceiling: u64) -> u64 {
        (held_bytes + ceiling).saturating_sub(self.used_bytes()).max(self.plan.floor())
    }

    /// The memory that gives way to keys and files. Large writes do not: they become keys and files, and no eviction
    /// frees them.
    fn yielding_bytes(&self) -> u64 {
        self.measured.store.value_bytes + self.call_bytes.saturating_sub(self.served_bytes + self.plan.spared())
    }
}

impl Shares {
    pub(crate) fn divide(&self, now: &Situation) {
        self.is_exhausted.store(now.used_bytes() > now.plan.ceiling(), Relaxed);
        self.divide_for_calls(now);
        self.divide_for_streams(now);
        self.divide_for_connections(now);
        self.divide_for_index(now);
        self.database.set(database_share(now));
        if now.used_bytes() > now.plan.ceiling() {
            self.assert_no_share_grows(now);
        }
    }

    /// Asserts that each share is at most its floor, or what is held already plus what gives way to it.
    fn assert_no_share_grows(&self, now: &Situation) {
        let Situation { plan, measured, call_bytes, .. } = *now;
        let is_within = |share: &Figure, held_bytes: u64| share.get() <= held_bytes.max(plan.floor());
        assert!(is_within(&self.calls, call_bytes), "calls do not grow above the ceiling");
        assert!(is_within(&self.streams, measured.stream_bytes + call_bytes), "streams do not grow above the ceiling");
        assert!(
            is_within(&self.index, measured.store.index_bytes + now.yielding_bytes()),
            "the index does not grow above the ceiling"
        );
    }

    fn divide_for_calls(&self, now: &Situation) {
        let Situation { plan, measured, .. } = *now;
        self.planned_calls.set(plan.calls(measured.fixed_bytes() + measured.store.value_bytes));

        // A waiting request is counted before its bytes arrive, so the measurement alone would admit too many. Beside a
        // large index, calls may borrow what the reserve has below the ceiling. Transfers are left to the measurement,
        // because each connection counts the events that it shares with others.
        let counted = plan.calls(measured.fixed_bytes()).max(plan.reserve() - plan.margin()) + now.transfer_bytes;
        self.calls.set(now.share(now.call_bytes, plan.ceiling()).min(counted));
        self.measured_calls.set((now.call_bytes + plan.ceiling()).saturating_sub(now.used_bytes() + plan.margin() / 2));
    }

    /// Calls give way to what stays, so a flood of them does not keep watches out. But calls need time to end, so
    /// streams take their memory in small steps. That stops only those who hold very many.
    fn divide_for_streams(&self, now: &Situation) {
        let Situation { plan, measured, .. } = *now;
        let held = measured.stream_bytes;

        // The streams leave the index a floor to grow.
        let planned = plan.calls(measured.store.index_bytes + measured.withheld_bytes + plan.floor());
        self.streams.set(now.share(held + now.call_bytes, plan.lasting_ceiling()).min(planned));
        self.streams_for_now.set(now.share(held, plan.lasting_ceiling()).max(held + 2 * plan.grain()));
    }

    fn divide_for_connections(&self, now: &Situation) {
        let ceiling = (now.plan.lasting_ceiling() + now.call_bytes).min(now.plan.ceiling());
        let further = ceiling.saturating_sub(now.used_bytes()) / CONNECTION_BYTES;
        let fitting = now.measured.connections + further;
        self.connections.set(if Rule::ConnectionsAreLimited.is_on() { fitting } else { u64::MAX });
    }

    fn divide_for_index(&self, now: &Situation) {
        let Situation { plan, measured, .. } = *now;

        // Streams lower the limit once they take more than the floor that the plan leaves beside a full index.
        let displaced = measured.stream_bytes.saturating_sub(plan.floor()) + measured.withheld_bytes;
        let planned = plan.index_max(now.found_index_bytes).saturating_sub(displaced);
        let own =
            planned.clamp(plan.floor(), now.share(measured.store.index_bytes + now.yielding_bytes(), plan.ceiling()));
        self.own_index.set(own);

        let of_voters = measured.peers.voters_index_max.filter(|_| Rule::SmallestVoterDecides.is_on());
        self.index.set(of_voters.map_or(own, |of_voters| own.min(of_voters)));
        self.applying.set(plan.index_max(0).min(of_voters.unwrap_or(u64::MAX)) / FLOOR_PARTS);

        // In a tmpfs, writes stop at the database's ceiling.
        let ceiling = if measured.files.has_database { plan.lasting_ceiling() } else { plan.ceiling() };
        let beside_calls = now.share(measured.store.index_bytes + measured.store.value_bytes, ceiling);
        self.index_for_now.set(beside_calls.min(self.index.get()));
    }
}

fn database_share(now: &Situation) -> u64 {
    if !(now.measured.files.has_database && Rule::FilesInMemoryAreLimited.is_on()) {
        return u64::MAX;
    }
    let bytes = now.measured.store.file_bytes;
    let share = now.share(bytes + now.yielding_bytes(), now.plan.lasting_ceiling());

    // A file can outgrow the records in it, because not every free page can be reused. Then no further write fits.
    if bytes > share + now.plan.margin() { 0 } else { share }
}
