//! What the host finds out about the process and its peers: all that changes without a call's asking.

use crate::parameters::CONNECTION_BYTES;
use crate::plan::MemoryPlan;
use crate::rules::Rule;

#[derive(Clone, Copy, Default)]
pub struct Measurement {
    pub store: StoreMemory,
    pub connections: u64,
    pub stream_bytes: u64,
    /// What keys and calls must do without: the archive's buffer, and [stranded](Stranded) memory.
    pub withheld_bytes: u64,
    /// The memory of the process according to the system, without mapped files; 0 if that is unknown.
    pub anonymous_bytes: u64,
    /// The kernel's memory for sockets.
    pub socket_bytes: u64,
    pub files: FilesInMemory,
    pub peers: PeerLimits,
}

/// The store's estimate of its own memory.
#[derive(Clone, Copy, Default)]
pub struct StoreMemory {
    /// Keys, their revisions, leases, users and roles.
    pub index_bytes: u64,
    /// The part of `index_bytes` that any further compaction frees.
    pub lingering_bytes: u64,
    pub value_bytes: u64,
    /// The size of the database's file, wherever that is.
    pub file_bytes: u64,
}

/// The member's files in a tmpfs, which count towards its limit.
#[derive(Clone, Copy, Default)]
pub struct FilesInMemory {
    pub bytes: u64,
    /// Whether the database is among them.
    pub has_database: bool,
}

/// What the other members have said about their memory. etcd says nothing.
#[derive(Clone, Copy, Default)]
pub struct PeerLimits {
    /// The leader's [`MemoryPlan::log_window_max`]. A small leader could not hold the writes of a large follower.
    pub leader_log_window: Option<usize>,
    /// The result of [`Self::smallest_index`].
    pub voters_index_max: Option<u64>,
}

impl PeerLimits {
    /// The smallest among the index limits of the connected voters. A voter that is far too small for the present
    /// index does not count: the others can work without it, and no rejected write would save it.
    pub fn smallest_index(limits: impl IntoIterator<Item = u64>, index_bytes: u64) -> Option<u64> {
        limits.into_iter().filter(|limit| index_bytes < limit.saturating_add(limit / 2)).min()
    }
}

impl Measurement {
    /// All that counts towards the limit; `None` if the system does not tell.
    pub fn used_bytes(&self) -> Option<u64> {
        (self.anonymous_bytes > 0).then(|| self.anonymous_bytes + self.socket_bytes + self.files.bytes)
    }

    /// Adds what the store has grown by since this measurement. What it frees may stay in the process.
    pub(crate) fn add_growth(&mut self, store: StoreMemory) {
        let before = std::mem::replace(&mut self.store, store);
        if self.anonymous_bytes > 0 {
            self.anonymous_bytes += store.index_bytes.saturating_sub(before.index_bytes);
        }
        if self.files.has_database {
            self.files.bytes += store.file_bytes.saturating_sub(before.file_bytes);
        }
    }

    /// The memory that stays, without the cached values.
    pub(crate) fn fixed_bytes(&self) -> u64 {
        let clients = self.connections * CONNECTION_BYTES + self.stream_bytes;
        self.store.index_bytes + clients + self.withheld_bytes + self.files.bytes
    }

    /// The size limit of the value cache: its planned share, or less if the process would exceed its ceiling. The
    /// result changes in stages, because each reduction walks the index.
    pub fn value_bytes_max(&self, plan: MemoryPlan) -> u64 {
        if !Rule::ValuesGiveWay.is_on() {
            return u64::MAX;
        }
        let beside_values = self.used_bytes().unwrap_or(0).saturating_sub(self.store.value_bytes);
        let bytes = plan.values(self.fixed_bytes()).min(plan.ceiling().saturating_sub(beside_values));
        bytes - bytes % plan.write_stage() as u64
    }
}

/// Memory that keys or watchers have freed, but that the process still has. The allocator cannot return a page while
/// one key on it lives, and only keys of a similar length fit into its gaps.
#[derive(Default)]
pub struct Stranded {
    bytes: u64,
    last_resident_bytes: u64,
    most_resident_bytes: u64,
}

impl Stranded {
    /// Returns the stranded bytes. Other memory, such as that of a program which embeds the member, can be mistaken for
    /// them, but never more than the store has freed, nor more than it once had.
    pub fn update(&mut self, measured: &Measurement, call_bytes: u64) -> u64 {
        let resident = measured.store.index_bytes + measured.store.value_bytes + measured.stream_bytes;
        let freed = std::mem::replace(&mut self.last_resident_bytes, resident).saturating_sub(resident);
        self.most_resident_bytes = self.most_resident_bytes.max(resident);

        let beyond_resident = measured.anonymous_bytes.saturating_sub(resident);
        self.bytes = (self.bytes + freed).min(beyond_resident).min(self.most_resident_bytes);

        // Clients may be counted too high, so they lower the result only while they are there.
        let counted = measured.fixed_bytes() + measured.store.value_bytes + call_bytes;
        self.bytes.min(measured.used_bytes().unwrap_or(0).saturating_sub(counted))
    }
}
