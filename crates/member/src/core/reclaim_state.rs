//! What the tasks in `space::reclaim` share with each other, and with the writes that wait for room.

use std::sync::Arc;

use kvorum_store::Reclaimable;
use parking_lot::Mutex;

#[derive(Default)]
pub struct ReclaimState {
    pub peer_limits: Mutex<Vec<PeerLimit>>,
    /// The latest estimate, so that neither an idle store nor a flood of refused writes repeats it.
    pub estimate: Mutex<Option<(EstimateInputs, Arc<Reclaimable>)>>,
    /// Zero until the first estimate.
    pub live: Mutex<LiveData>,
}

/// What a compaction to the current revision would leave, by the latest estimate.
#[derive(Clone, Copy, Default)]
pub struct LiveData {
    pub database_bytes: u64,
    pub index_bytes: u64,
}

/// The quota of another member, and what counts towards it.
#[derive(Clone, Copy, Debug)]
pub struct PeerLimit {
    pub resource: Resource,
    pub quota_bytes: u64,
}

#[derive(Clone, Copy, Debug)]
pub enum Resource {
    /// Kvorum's quota, which counts records.
    Records,
    /// etcd's quota, which counts pages. Its pages take this many times the size of the records in them.
    Pages(f64),
    IndexMemory,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub struct EstimateInputs {
    pub compact_revision: i64,
    pub revision: i64,
    pub grain_bytes: u64,
}
