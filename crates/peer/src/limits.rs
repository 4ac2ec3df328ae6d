//! The limits of the peer transport, and what happens when each is reached.

use std::time::Duration;

/// Messages queued for one stream to a peer, as in etcd; further ones are dropped and reported to raft.
pub const PEER_QUEUE_MESSAGES_MAX: usize = 4096;

/// Bytes of messages queued for one stream to a peer, or for its pipeline; further messages are dropped and reported to
/// raft. An empty queue accepts a message of any size.
pub const PEER_QUEUE_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Messages queued for a peer's pipeline, as in etcd; further ones are dropped and reported to raft.
pub const PEER_PIPELINE_MESSAGES_MAX: usize = 64;

/// Concurrent requests of a peer's pipeline, as in etcd.
pub const PEER_PIPELINE_CONNECTIONS: usize = 4;

/// Bytes of a stream that are encoded at once; a longer message is sent alone.
pub const PEER_WRITE_BYTES: usize = 256 * 1024;

/// Bytes of a stream after which the messages that have arrived are passed on, although more are waiting.
pub const PEER_READ_BYTES: usize = 16 * 1024;

/// The size of one message or entry from a peer, as in etcd; a longer one ends its connection.
pub const PEER_MESSAGE_BYTES_MAX: usize = 512 * 1024 * 1024;

/// The size of the message that precedes a database, as in etcd; a longer one is refused.
pub const PEER_SNAPSHOT_MESSAGE_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Pieces of a received database that wait for the disk; at this number, reading from the socket pauses.
pub const PEER_SNAPSHOT_PIECES_MAX: usize = 8;

/// The size of the pieces in which a database is read and sent.
pub const PEER_SNAPSHOT_PIECE_BYTES: usize = 256 * 1024;

/// The body of a request about a lease, as in etcd; a longer one is refused.
pub const PEER_LEASE_REQUEST_BYTES_MAX: usize = 64 * 1024;

/// The body of any other request to this member; a longer one is refused.
pub const PEER_REQUEST_BYTES_MAX: usize = 64 * 1024;

/// The size of another member's response, as in etcd (the keys of a lease are the longest); a longer one is an error.
pub const PEER_ANSWER_BYTES_MAX: usize = 100 * 1024 * 1024;

/// Idle connections kept for one URL; further ones are closed. A leader of etcd gets this many renewals at a time.
pub const PEER_IDLE_CONNECTIONS_MAX: usize = 256;

/// How much longer than twice its last response an idle connection may take for a request about a lease. The request is
/// then also sent over a new connection: the shortest lease has less than a second to spare.
pub const PEER_LEASE_PATIENCE: Duration = Duration::from_millis(300);

/// URLs with idle connections; at this number, connections to other URLs are closed after their request.
pub const PEER_IDLE_URLS_MAX: usize = 256;

/// How long an idle connection is kept. Our own peer port closes one after 5 seconds, etcd's after minutes.
pub const PEER_IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Connections accepted on the peer ports; further ones are closed.
pub const PEER_CONNECTIONS_MAX: usize = 1024;

/// Members that introduced themselves but are not in the member list yet; further ones are ignored.
pub const PEER_REMOTES_MAX: usize = 64;

/// The transport's threads that read databases for other members.
pub const PEER_BLOCKING_THREADS_MAX: usize = 4;
