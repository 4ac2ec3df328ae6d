//! The limits of the peer transport, and what happens when each is reached.

use std::time::Duration;

/// The most messages queued for one stream to a peer, as in etcd. Further messages are dropped, and raft is told that
/// the peer is unreachable.
pub const PEER_QUEUE_MESSAGES_MAX: usize = 4096;

/// The most bytes queued for one stream to a peer, or for the peer's pipeline of HTTP POSTs. Further messages are
/// dropped, and raft is told that the peer is unreachable. An empty queue accepts a message of any size.
pub const PEER_QUEUE_BYTES_MAX: usize = 64 * 1024 * 1024;

/// The most messages queued for a peer's pipeline, which sends each message as an HTTP POST; as in etcd. Further
/// messages are dropped, and raft is told that the peer is unreachable.
pub const PEER_PIPELINE_MESSAGES_MAX: usize = 64;

/// The most concurrent POST requests with raft messages to one peer, as in etcd.
pub const PEER_PIPELINE_CONNECTIONS: usize = 4;

/// The most bytes of queued messages that a stream encodes for one write. A larger message is written by itself.
pub const PEER_WRITE_BYTES: usize = 256 * 1024;

/// Once a stream reader has collected this many bytes, it delivers the messages so far, even if more data is waiting.
pub const PEER_READ_BYTES: usize = 16 * 1024;

/// The size limit of one message or entry from a peer, as in etcd. A larger message or entry ends its connection.
/// The limit also counts the memory that a message's entries and other repeated fields take once they are decoded.
pub const PEER_MESSAGE_BYTES_MAX: usize = 512 * 1024 * 1024;

/// The size limit of the `MsgSnap` that precedes a snapshot's database, as in etcd. A larger message is refused.
pub const PEER_SNAPSHOT_MESSAGE_BYTES_MAX: usize = 64 * 1024 * 1024;

/// The most pieces of a snapshot's database that are buffered between socket and disk. When the buffer is full, the
/// receiver stops reading from the socket, and the sender stops reading the database.
pub const PEER_SNAPSHOT_PIECES_MAX: usize = 8;

/// The size of the pieces in which a database is read and sent.
pub const PEER_SNAPSHOT_PIECE_BYTES: usize = 256 * 1024;

/// The size limit of the body of a peer's lease request, as in etcd. A larger request is refused.
pub const PEER_LEASE_REQUEST_BYTES_MAX: usize = 64 * 1024;

/// The size limit of the body of a peer's request for a hash or diagnostics; a larger request is refused. Also limits
/// short response bodies, such as error texts.
pub const PEER_REQUEST_BYTES_MAX: usize = 64 * 1024;

/// The size limit of a peer's response, as in etcd; a larger response is an error. The largest responses are those that
/// list the keys of a lease.
pub const PEER_ANSWER_BYTES_MAX: usize = 100 * 1024 * 1024;

/// The most idle connections kept for one URL; further connections are closed. A follower sends this many concurrent
/// renewals to a leader that runs etcd.
pub const PEER_IDLE_CONNECTIONS_MAX: usize = 256;

/// The hedging delay of a lease request on a reused connection. If no response arrives within this delay plus twice the
/// connection's previous response time, the request is also sent over a new connection.
///
/// The delay is short because a renewal of the shortest lease has less than a second to spare before the lease expires.
pub const PEER_LEASE_HEDGE_DELAY: Duration = Duration::from_millis(300);

/// The most URLs for which idle connections are kept. Connections to further URLs are closed after their request.
pub const PEER_IDLE_URLS_MAX: usize = 256;

/// How long an idle connection is kept for reuse. The peer may close it sooner: Kvorum does so after 5 seconds, etcd
/// only after minutes.
pub const PEER_IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// The most connections that the peer ports accept at a time. Further connections are closed.
pub const PEER_CONNECTIONS_MAX: usize = 1024;

/// The most members that the transport remembers from their requests although they are not in the member list yet.
/// Further members are ignored.
pub const PEER_REMOTES_MAX: usize = 64;

/// The most threads on which the transport reads databases to send them as snapshots.
pub const PEER_BLOCKING_THREADS_MAX: usize = 4;
