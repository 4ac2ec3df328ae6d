//! The table of all numbers that admission control depends on. Elsewhere in this crate, a number is only halved or
//! doubled. Figures in brackets are those of a member with 256 MiB.

use std::time::Duration;

const KIB: usize = 1024;
const MIB: u64 = 1024 * 1024;

// The division of the limit

/// The reserve's term for the program: code, stacks, the database's changed pages, and what the allocator keeps.
pub const PROGRAM_BYTES: u64 = 64 * MIB;

/// The reserve's term for the log, in stages [32 MiB]: two for raft's copy, four in flight to followers, one that is
/// not applied, and one that is not committed. A start uses the same memory for its replay.
pub const LOG_STAGES: u64 = 8;

/// A *stage* is this part of the limit [4 MiB]. The log then takes an eighth, and a request of 1.5 MiB fits twice.
pub const STAGE_PARTS: u64 = 64;

/// The smallest stage, and the smallest window of the log: one request of etcd's default size must fit.
pub const STAGE_BYTES_MIN: u64 = 2 * MIB;

/// The largest stage: the backlog that the database may have.
pub const STAGE_BYTES_MAX: u64 = 64 * MIB;

/// Whatever is shared has a *floor* of this part [16 MiB of the limit], so that a member serves even if something else
/// fills its memory.
pub const FLOOR_PARTS: u64 = 16;

/// Below the limit, this part of the reserve is a *margin* [24 MiB] for the page cache and for committed entries.
pub const MARGIN_PARTS: u64 = 4;

/// With only this part of the reserve left [16 MiB], connections are closed. It lasts for one pause between two
/// measurements.
pub const DANGER_PARTS: u64 = 6;

/// A member has one connection thread for each such amount of its limit. A thread keeps freed pages, and reads up to
/// eight slices from the database without a grant. That may take a floor: a sixteenth of this.
pub const LIMIT_BYTES_PER_THREAD: u64 = 128 * MIB;

/// How fast a process is expected to grow at most: a link of 16 Gbit/s. It sets the pause between two measurements.
pub const GROWTH_BYTES_PER_MILLISECOND: u64 = 2 * MIB;

/// By how much the index may grow for each byte of one member's log window: short keys take four times their encoded
/// size, three members propose, and writes of many sizes together can take twice the window.
pub const INDEX_BYTES_PER_LOGGED_BYTE: u64 = 24;

// What clients cost

/// A client connection that has used its buffers, as measured.
pub const CONNECTION_BYTES: u64 = 48 * 1024;

/// The connections that are accepted unless an OOM kill is near. They fit into the margin of a member with 256 MiB.
pub const CONNECTIONS_MIN: u64 = 512;

/// A call that waits, without its request: its task and its HTTP/2 stream, as measured.
pub const WAITING_CALL_BYTES: usize = 4 * KIB;

/// What h2 keeps for each call of a connection's largest burst until the connection ends, as measured.
pub const ENDED_CALL_BYTES: usize = KIB;

/// The smallest gRPC request on the wire. It bounds how many calls one read from a socket can start.
pub const REQUEST_BYTES_MIN: usize = 32;

// What a connection may hold whatever others hold

/// Of the log's window, without waiting: one lease renewal or ordinary put. A write takes at least this much, which
/// stands for its entry's fixed cost. Must be a power of two.
pub const SMALL_WRITE_BYTES: usize = KIB;

/// What one connection may hold, however large the memory is. Its unread requests count, and HTTP/2's window of at most
/// 2 GiB must cover those. A lower cap would reject a burst on a large member, whose streams send more unasked.
pub const CONNECTION_BYTES_MAX: usize = 2_000 * MIB as usize;

/// Of the memory for calls, without waiting: a third of what the connection costs anyway. Must be a power of two.
pub const SMALL_HOLDING_BYTES: usize = 16 * KIB;

/// Without being rejected: HTTP/2's initial window, which a client may send unasked. A larger message counts as large.
pub const LARGE_MESSAGE_BYTES_MIN: usize = 64 * KIB;

/// Of watchers or of one sort, without being blamed for it: the 600 watchers of an ordinary program, or the search for
/// the owner of a lock.
pub const MODEST_BYTES: usize = 256 * KIB;

// Sharing

/// Anybody may hold this many bytes for each byte that is still free. So one flood takes four fifths, and leaves a
/// fifth to all others. Switches share their buffers by the same rule (Choudhury and Hahne, 1998).
pub const HOLDING_PER_FREE_BYTE: usize = 4;

/// How long a client may hold memory without progress while others wait: longer than TCP needs for four lost packets.
pub const STALL_TIME_MAX: Duration = Duration::from_secs(5);

/// Moving this part of what a client holds counts as progress for one [`STALL_TIME_MAX`]: 13 KB a second for a value of
/// 1 MiB, which a mobile link has.
pub const PROGRESS_PARTS: usize = 16;

/// How long a write may queue in the log behind others: a fifth of what etcd logs as slow.
pub const LOG_QUEUE_TIME: Duration = Duration::from_millis(20);

// How the numbers depend on each other

const _: () = {
    assert!(MARGIN_PARTS < DANGER_PARTS, "calls stop growing before connections are closed");
    assert!(SMALL_WRITE_BYTES.is_power_of_two(), "a small write ends where a size class begins");
    assert!(SMALL_HOLDING_BYTES.is_power_of_two(), "a small holding ends where a size class begins");
    assert!(SMALL_HOLDING_BYTES < LARGE_MESSAGE_BYTES_MIN, "a connection that never waits is never rejected as full");
    assert!(CONNECTION_BYTES_MAX <= i32::MAX as usize, "HTTP/2's window covers all unread requests of a connection");
};
