//! Every bound of this crate, with what happens when it is reached.

/// The default number of entries kept in memory. Beyond this number the oldest applied entries are dropped from memory,
/// unless a follower is catching up.
pub const LOG_WINDOW_ENTRIES_MAX: usize = 5_000;

/// Bytes of entries kept in memory. Beyond this limit the oldest applied entries are dropped from memory.
pub const LOG_WINDOW_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Election timeouts for which an applied entry stays in memory, so that a new leader has the entries that its peers
/// may lack. The entry is dropped within twice that time, unless this member leads and a peer lacks the entry.
pub const LOG_WINDOW_ELECTION_TIMEOUTS: usize = 5;

/// Bytes of one append message to a peer, as in etcd.
pub const APPEND_MESSAGE_BYTES_MAX: u64 = 1024 * 1024;

/// Append messages in flight to one peer, as in etcd.
pub const APPEND_MESSAGES_INFLIGHT_MAX: usize = 512;

/// Bytes of entries in flight to one peer. Further entries are sent as the peer acknowledges earlier ones.
pub const APPEND_BYTES_INFLIGHT_MAX: usize = 32 * 1024 * 1024;

/// Election timeouts for which the log is kept for a member that was catching up and has fallen silent.
pub const LAGGING_ELECTION_TIMEOUTS_MAX: usize = 60;

/// The longest backoff after a failed transfer of the database, in election timeouts. The backoff starts at one tick
/// and doubles with each failure.
pub const TRANSFER_PAUSE_ELECTION_TIMEOUTS_MAX: usize = 16;

/// Bytes of committed entries handed to apply in one step.
pub const APPLY_STEP_BYTES_MAX: u64 = 4 * 1024 * 1024;

/// Expired leases proposed for revocation in one expiry check; the rest waits for the next check.
pub const LEASE_EXPIRIES_PER_CHECK_MAX: usize = 500;

/// Lease checkpoints in one proposal, as in etcd; the rest goes into the next proposal.
pub const LEASE_CHECKPOINTS_PER_PROPOSAL_MAX: usize = 1_000;

/// Bytes of entries read from the write-ahead log at a time for a slow peer.
pub const LOG_FETCH_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Requests for a read index that may wait at a leader. Further requests are dropped, and their senders retry.
pub const READ_REQUESTS_WAITING_MAX: usize = 1_024;

/// Batches of raft's output that may wait for a stalled disk. Beyond this limit, messages from peers are dropped, as if
/// they were lost.
pub const UNPERSISTED_BATCHES_MAX: usize = 250_000;

/// The number of recent terms for which a member remembers the first index and the random number that the term's leader
/// drew. If a peer's log diverged before these terms, only a comparison of the entries can reveal it.
pub const TERM_STARTS_MAX: usize = 128;
