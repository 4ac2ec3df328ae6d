//! Every bound of this crate, with what happens when it is reached.

/// Entries kept in memory by default. Beyond it the oldest applied ones are dropped from the window, unless a member is
/// catching up.
pub const LOG_WINDOW_ENTRIES_MAX: usize = 5_000;

/// Bytes of entries kept in memory. Beyond it the oldest applied ones are dropped from the window.
pub const LOG_WINDOW_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Election timeouts for which an applied entry stays in memory, so that a new leader has what its peers may lack. It is dropped
/// within twice that time, unless this member leads and a peer lacks it.
pub const LOG_WINDOW_ELECTION_TIMEOUTS: usize = 5;

/// Bytes of one append message to a peer, as in etcd.
pub const APPEND_MESSAGE_BYTES_MAX: u64 = 1024 * 1024;

/// Append messages in flight to one peer, as in etcd.
pub const APPEND_MESSAGES_INFLIGHT_MAX: usize = 512;

/// Bytes of entries in flight to one peer. Further entries are sent as it confirms these.
pub const APPEND_BYTES_INFLIGHT_MAX: usize = 32 * 1024 * 1024;

/// Election timeouts for which the log is kept for a member that was catching up and has fallen silent.
pub const LAGGING_ELECTION_TIMEOUTS_MAX: usize = 60;

/// The pause after a failed transfer of the database begins at one tick, and doubles up to this many election timeouts.
pub const TRANSFER_PAUSE_ELECTION_TIMEOUTS_MAX: usize = 16;

/// Bytes of committed entries handed to apply in one step.
pub const APPLY_STEP_BYTES_MAX: u64 = 4 * 1024 * 1024;

/// Expired leases proposed for revocation in one expiry check; the rest waits for the next check.
pub const LEASE_EXPIRIES_PER_CHECK_MAX: usize = 500;

/// Election timeouts by which a lease ends later because renewals were held up since its last one. Further waits count against it.
pub const LEASE_CREDIT_ELECTION_TIMEOUTS_MAX: u32 = 10;

/// Checkpoints in one proposal, as in etcd; the rest goes into the next one.
pub const LEASE_CHECKPOINTS_PER_PROPOSAL_MAX: usize = 1_000;

/// Bytes of entries read from the write-ahead log at a time for a slow peer.
pub const LOG_FETCH_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Requests for a read index that wait at a leader; more are dropped, and their members ask again.
pub const READ_REQUESTS_WAITING_MAX: usize = 1_024;

/// Batches of raft's output that wait for a stalled disk. Beyond it messages from peers are dropped, as if they were lost.
pub const UNPERSISTED_BATCHES_MAX: usize = 250_000;

/// Terms whose start a member remembers. A history that parted from its own before these is noticed only by the entries.
pub const TERM_STARTS_MAX: usize = 128;
