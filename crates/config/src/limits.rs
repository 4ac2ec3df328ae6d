//! The limits that are part of a configuration, and what happens when they are reached.

use std::time::Duration;

pub use kvorum_admission::BufferLimits;
use kvorum_replica::limits::{UNSYNCED_BYTES_MAX, UNSYNCED_ENTRIES_MAX};

/// The default of `--backend-batch-interval`: the longest time that an applied change is only in the log.
pub const DEFAULT_BACKEND_BATCH_INTERVAL: Duration = Duration::from_secs(5);

/// When to abort a copy of the database that its client does not read. A program that embeds a member may change these
/// limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CopyLimits {
    /// Longest time that a client may read nothing. A client that forwards a backup over a slow line may pause for
    /// minutes.
    pub stall_max: Duration,
    /// Longest time that a client may read nothing while other clients wait for a copy.
    pub stall_max_while_others_wait: Duration,
    /// While the disk has less free space than this, a copy is aborted once the database file has grown, during the
    /// copy, by more than the free space that is left.
    pub free_bytes_min: u64,
}

impl Default for CopyLimits {
    fn default() -> Self {
        Self {
            stall_max: Duration::from_secs(300),
            stall_max_while_others_wait: Duration::from_secs(10),
            free_bytes_min: 128 * 1024 * 1024,
        }
    }
}

/// Limits for the number and size of proposals that wait for the disk. When either limit is exceeded, requests are
/// refused with "too many requests". A program that embeds a member may change the limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProposalLimits {
    pub count: usize,
    pub bytes: usize,
}

impl Default for ProposalLimits {
    fn default() -> Self {
        Self { count: UNSYNCED_ENTRIES_MAX, bytes: UNSYNCED_BYTES_MAX }
    }
}

/// Limits for connections of unknown clients. A program that embeds a member may change them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConnectionLimits {
    /// How long a client may take to show which protocol it uses, and in HTTP/2 to send its settings.
    pub preface_time: Duration,
    /// How long the headers of a request to the HTTP pages may take, from its first byte. etcd allows five minutes.
    pub page_head_time: Duration,
    /// How long the headers of a request to the peer port may take. etcd allows five minutes for a whole request and
    /// five seconds for each read.
    pub peer_head_time: Duration,
    /// Largest number of client connections; while it is reached, no more are accepted. `None`: derived from the
    /// process's limit of file descriptors, as in etcd.
    pub client_connections: Option<usize>,
    pub held: BufferLimits,
}

impl Default for ConnectionLimits {
    fn default() -> Self {
        Self {
            preface_time: Duration::from_secs(10),
            page_head_time: Duration::from_secs(30),
            peer_head_time: Duration::from_secs(5),
            client_connections: None,
            held: BufferLimits::default(),
        }
    }
}

/// Log segments that may fill up before the next snapshot is due, regardless of the number of entries. The snapshot
/// allows old segments to be purged.
pub const LOG_SEGMENTS_PER_SNAPSHOT_MAX: u64 = 4;

/// Memory that is set aside for the rest of the member before the default of `--value-budget-bytes` is computed.
pub const RESERVED_MEMORY_BYTES: u64 = 256 * 1024 * 1024;

/// The default of `--value-budget-bytes` is the memory above [`RESERVED_MEMORY_BYTES`], divided by this number. Values
/// are in memory twice while a database is received, and the index of keys and the system's page cache need room too.
pub const VALUE_MEMORY_DIVISOR: u64 = 4;

/// Largest default of `--value-budget-bytes`.
pub const DEFAULT_VALUE_BUDGET_BYTES_MAX: u64 = 2 * 1024 * 1024 * 1024;
