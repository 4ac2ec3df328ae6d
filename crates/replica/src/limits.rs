//! Every bound of this crate, with what happens when it is reached.

/// Committed entries that may wait for apply before proposals are refused with "too many requests", as in etcd.
pub const COMMIT_APPLY_GAP_MAX: u64 = 5_000;

/// The same for revocations of leases with the feature gate PriorityRequest, as in etcd.
pub const COMMIT_APPLY_GAP_PRIORITY_MAX: u64 = 2 * COMMIT_APPLY_GAP_MAX;

/// Bytes of committed entries that may wait for a slow store. Beyond it a leader refuses proposals, and a follower
/// drops appends with entries, as if they were lost; the leader sends them again until there is room.
pub const UNAPPLIED_BYTES_MAX: usize = 256 * 1024 * 1024;

/// Bytes of applied changes that may wait for the next commit of the database. Beyond it proposals wait, and a follower
/// takes further entries later. The host must begin a commit before that.
pub const DATABASE_BACKLOG_BYTES_MAX: usize = 64 * 1024 * 1024;

/// The log that is kept for members that catch up may be twice as large as the database, and in any case this large;
/// but it takes at most a quarter of the free disk. Beyond that such a member gets another copy of the database.
pub const LAGGING_LOG_BYTES_MIN: u64 = 1024 * 1024 * 1024;

/// Election timeouts after a handover during which the next one needs a stall of a request timeout.
pub const HANDOVER_CAUTION_ELECTION_TIMEOUTS: u32 = 60;

/// Changes of the membership that wait for their turn; more are refused with "too many requests", or dropped if another
/// member forwarded them.
pub const CHANGES_WAITING_MAX: usize = 64;

/// Forwarded messages that are kept while leadership changes; more are dropped. etcd drops all of them.
pub const FORWARDED_MESSAGES_MAX: usize = 1_000;

/// Bytes of entries in forwarded messages; messages beyond it are dropped too.
pub const FORWARDED_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Requests deferred while there is no leader; more are refused with "too many requests".
pub const PROPOSALS_DEFERRED_MAX: usize = 5_000;

/// Bytes of proposals that a member keeps while it waits for their entries, to repeat those that are lost with a leader.
/// Further ones are proposed too, but refused with "too many requests" if they are lost.
pub const PROPOSAL_COPIES_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Entries that a thread with other duties applies in one go; the rest is left to the apply thread.
pub const ENTRIES_APPLIED_INLINE_MAX: usize = 1_000;

/// Stack of the thread for transactions nested deeper than this member's clients may send. etcd accepts 4,999 levels.
pub const DEEP_TXN_STACK_BYTES: usize = 64 * 1024 * 1024;

/// Entries that wait for the disk or for a majority, by default; when there are more, requests are refused with "too many requests".
pub const UNSYNCED_ENTRIES_MAX: usize = 100_000;

/// The same in bytes, with the requests that wait for a leader. Beyond it entries from peers are dropped too, as if they were lost.
pub const UNSYNCED_BYTES_MAX: usize = 256 * 1024 * 1024;

/// Leases that a caller renews in one step of raft, for which heartbeats wait. It splits longer lists.
pub const RENEWALS_PER_STEP_MAX: usize = 1_000;

/// Lists of renewals on their way to the leader; further renewals wait, and share the next list.
pub const RENEWAL_LISTS_MAX: usize = 16;

/// Renewals on their way to a leader that takes no lists; further ones wait, and displace those that take long.
pub const SINGLE_RENEWALS_MAX: usize = 256;
