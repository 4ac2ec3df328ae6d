//! Every limit of the server, and what happens when it is reached.

use std::time::Duration;

use kvorum_replica::limits::{UNSYNCED_BYTES_MAX, UNSYNCED_ENTRIES_MAX};

/// Renewals that one keep-alive stream reads before it answers them; further ones wait in its flow control window.
pub const STREAM_RENEWALS_MAX: usize = 32_000;

/// Renewals that every keep-alive stream may read at a time. Each further group of this size counts towards
/// [`RENEWAL_GROUPS_PER_THREAD`].
pub const RENEWALS_PER_GROUP: usize = 64;

/// Further groups of renewals that the streams of one thread hold; at this number, streams answer before they read more.
pub const RENEWAL_GROUPS_PER_THREAD: usize = 8_192;

/// Requests with renewals on their way to the leader; further renewals wait, and share the next request.
pub const RENEWAL_REQUESTS_MAX: usize = 16;

/// Applied operations waiting for the backend; when there are more, requests are refused with "too many requests".
pub const BACKEND_BACKLOG_OPERATIONS_MAX: usize = 1_000_000;

/// Approximate size of the slices in which a range reply is encoded. The thread handles other requests between slices.
pub const RANGE_SLICE_BYTES: usize = 64 * 1024;

/// Approximate size of the slices in which a request in JSON is converted. The thread handles other requests between
/// slices.
pub const JSON_SLICE_BYTES: usize = 16 * 1024;

/// A request of which at least this much has arrived must be complete within [`LARGE_MESSAGE_TIME_MAX`].
pub const LARGE_MESSAGE_BYTES_MIN: usize = 64 * 1024;

/// How long a client may take to send a large request. etcd waits forever, and keeps what has arrived.
pub const LARGE_MESSAGE_TIME_MAX: Duration = Duration::from_secs(60);

/// Size of the slices in which a range reply is read from the backend, on another thread.
pub const BACKEND_SLICE_BYTES: usize = 1024 * 1024;

/// A range reply with at least this many bytes of keys is sent as the slices it was encoded in; a smaller one is copied
/// into one frame.
pub const SPLIT_REPLY_BYTES_MIN: usize = 16 * 1024;

/// Batches of log entries of which the exact time of each stage is remembered.
pub const EXACT_STAGE_MARKS_MAX: usize = 1024;

/// Moments remembered for each stage of older log entries, to explain slow requests: at least the last 8 seconds, since
/// there is at most one each millisecond.
pub const STAGE_MARKS_MAX: usize = 8192;

/// Names of one kind (key prefixes, keys, users, client addresses, methods) whose use is counted in one interval; a further
/// one displaces the one with the least use.
pub const COUNTED_NAMES_MAX: usize = 64;

/// Names of one kind in the sums of several intervals.
pub const SUMMED_NAMES_MAX: usize = 256;

/// Longer names are counted by their beginning.
pub const COUNTED_NAME_BYTES_MAX: usize = 128;

/// The slowest requests of the last day that a member remembers, see [`crate::member::activity`].
pub const SLOW_REQUESTS_REMEMBERED: usize = 1_000;

/// Bytes of each text of a remembered slow request; longer ones are cut off.
pub const SLOW_REQUEST_TEXT_BYTES_MAX: usize = 512;

/// Watchers that lag behind which a connection thread reports.
pub const LAGGING_WATCHERS_MAX: usize = 64;

/// Pieces of background work remembered to explain slow requests.
pub const BACKGROUND_WORK_REMEMBERED: usize = 64;

/// Traced calls that wait for the thread that sends them; when there are more, their traces are dropped.
pub const TRACED_CALLS_QUEUED_MAX: usize = 4096;

/// Traced calls in one message to the collector, each with up to ten spans.
pub const TRACED_CALLS_PER_MESSAGE_MAX: usize = 256;

/// After each message the thread pauses this many times as long as it took to make it: however many traces clients ask
/// for, they cost at most a quarter of a processor core there.
pub const TRACES_PAUSE_FACTOR: u32 = 3;

/// How much of a traced call's request is kept, to name its keys.
pub const TRACED_REQUEST_BYTES_MAX: usize = 1024;

/// A longer `tracestate` of a client is ignored. W3C's recommendation asks for at least this much.
pub const TRACE_STATE_BYTES_MAX: usize = 512;

/// How long a stopping member waits for the collector.
pub const TRACES_FLUSH_TIME_MAX: Duration = Duration::from_millis(500);

/// Added to `--max-request-bytes` for the largest gRPC message accepted, as in etcd.
pub const GRPC_OVERHEAD_BYTES: u64 = 512 * 1024;

/// HTTP/2 flow-control window of one stream, for request bodies.
pub const STREAM_WINDOW_BYTES: u32 = 1024 * 1024;

/// HTTP/2 flow-control window of one connection, for request bodies.
pub const CONNECTION_WINDOW_BYTES: u32 = 4 * 1024 * 1024;

/// Threads per connection thread that read values from the backend for requests whose values are not in memory.
pub const READER_THREADS_PER_WORKER: usize = 2;

/// How long connections may take to finish during shutdown: a client far away needs some round trips to read its last
/// responses and to close the connection.
pub const STOP_GRACE_MILLISECONDS: u64 = 2000;

/// Requests handled on the Watch streams of one connection before the thread's other connections get a turn.
pub const WATCH_REQUESTS_PER_TURN_MAX: usize = 256;

/// How long the client of a unary call may take to end its request after sending its message. After that, the stream is
/// reset once the call is answered.
pub const REQUEST_END_SECONDS_MAX: u64 = 10;

/// How long a client may take to close its connection after a GOAWAY; the same as in grpc-go.
pub const GO_AWAY_MILLISECONDS: u64 = 1000;

/// How long an HTTP/1.1 client may take to read the end of a response after the member has closed the connection; the same
/// as in Go.
pub const CLOSE_MILLISECONDS_MAX: u64 = 500;

/// How often a call of the JSON gateway over HTTP/1.1 checks whether its client has closed the connection.
pub const CLIENT_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The same for a call that waits for a lock, while unread bytes hide the end of its connection.
pub const PROMPT_CLIENT_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Largest message that the JSON gateway accepts over a WebSocket, where clients send only the requests of streams.
pub const WEBSOCKET_MESSAGE_BYTES_MAX: usize = 64 * 1024;

/// Keys whose value lengths are summed up before the thread handles other requests.
pub const MEASURE_SLICE_KEYS: usize = 2_000;

/// Hashes of the whole database that run at the same time, for the clients of one connection thread or for other
/// members. Must be less than [`READER_THREADS_PER_WORKER`], so that other reads can continue.
pub const HASHES_AT_ONCE_MAX: usize = 1;

/// Hashes waiting to run, counted likewise; further ones are refused.
pub const HASHES_WAITING_MAX: usize = 16;

/// Copies of the database that are sent to clients at the same time; further ones wait.
pub const DATABASE_COPIES_MAX: usize = 4;

/// When to abort a copy of the database that its client does not read. A program that embeds a member may change these
/// limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CopyLimits {
    /// Longest time that a client may read nothing. A client that forwards a backup over a slow line may pause for
    /// minutes.
    pub stall_max: Duration,
    /// The same limit while other copies wait.
    pub stall_max_while_others_wait: Duration,
    /// With less free disk space than this, a copy is aborted once the database file has grown by more than is left.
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

/// Bytes of the database in one message of a snapshot, as in etcd.
pub const SNAPSHOT_BLOB_BYTES: usize = 32 * 1024;

/// Bytes of a copy of the database that are passed on at once.
pub const DATABASE_PIECE_BYTES: usize = 8 * SNAPSHOT_BLOB_BYTES;

/// Pieces of [`DATABASE_PIECE_BYTES`] waiting for the client; the reader pauses when the queue is full.
pub const DATABASE_PIECES_MAX: usize = 4;

/// Simple tokens that a member stores; while it stores this many, logins on it are refused.
pub const SIMPLE_TOKENS_MAX: usize = 1_000_000;

/// Unknown simple tokens whose calls wait, in case another member has just issued the token. When there are more, the
/// oldest is refused. Each keeps its call in memory.
pub const AWAITED_TOKENS_MAX: usize = 128;

/// Verified tokens that a connection thread caches. When the cache is full, the thread clears it and verifies tokens
/// again.
pub const PROVEN_TOKENS_MAX: usize = 8192;

/// Logins and password changes waiting for a thread; further ones are refused. At etcd's default cost a thread handles
/// about twenty per second.
pub const PASSWORD_QUEUE_MAX: usize = 64;

/// JSON Web Tokens waiting to be verified or signed; further ones are refused. A thread verifies about ten thousand per
/// second.
pub const SIGNATURE_QUEUE_MAX: usize = 1024;

/// There is one password thread for this many cores, and at least one.
pub const PASSWORD_THREADS_PER_CORE_DIVISOR: usize = 2;

/// Log lines that wait for one output; when there are more, the oldest are dropped and counted.
pub const LOG_QUEUE_BYTES_MAX: usize = 4 * 1024 * 1024;

/// How long a process that ends or panics waits for its log to be written.
pub const LOG_FLUSH_TIME_MAX: Duration = Duration::from_secs(2);

/// Log lines per second about refused logins and tokens; the next line shows how many were suppressed.
pub const REFUSAL_LINES_PER_SECOND_MAX: u32 = 10;

/// Log lines per second about slow requests, of each kind; the next line shows how many were suppressed.
pub const SLOW_REQUEST_LINES_PER_SECOND_MAX: u32 = 10;

/// Characters of the user name that the log shows for a refused login.
pub const LOGGED_NAME_CHARACTERS_MAX: usize = 128;

/// Attempts at one login while users, roles or permissions keep changing.
pub const LOGIN_ATTEMPTS_MAX: usize = 16;

/// Range replies of several slices that one connection thread assembles or measures at the same time; others wait.
pub const LONG_RANGES_PER_THREAD: usize = 4;

/// Keys and values copied in one slice of a defragmentation: takes a fraction of a millisecond, for which a commit may
/// have to wait.
pub const SHRINK_SLICE_BYTES: usize = 128 * 1024;

/// A defragmentation writes its copy to disk each time this much is new, because an fsync of the log waits for that
/// write (measured: 0.4 ms for this size, 1.6 ms for 4 MiB).
pub const SHRINK_WRITE_BYTES: u64 = 256 * 1024;

/// Shortest pause between slices of a defragmentation.
pub const SHRINK_PAUSE_MIN: Duration = Duration::from_micros(1_500);

/// Longest pause between slices of a defragmentation, used while fsyncs of the log take longer than before it began.
pub const SHRINK_PAUSE_MAX: Duration = Duration::from_millis(24);

/// Space of a removed database that is freed in one step: the file system discards it in its next commit, for which an
/// fsync of the log waits.
pub const FREED_SLICE_BYTES: u64 = 1024 * 1024;

/// Pause between these steps.
pub const FREED_PAUSE: Duration = Duration::from_millis(2);

/// How long to wait for the last readers of a removed database.
pub const FREED_PATIENCE: Duration = Duration::from_secs(5);

/// Largest number of concurrent calls on one connection, even if `--max-concurrent-streams` is higher. Further calls
/// are refused by HTTP/2, before our code handles them. etcd has no such limit by default, but each open stream costs
/// memory.
pub const CONNECTION_STREAMS_MAX: u32 = 65_536;

/// File descriptors reserved for files and connections to members (etcd's `reservedInternalFDNum`): without them the
/// log could not be written. A process whose limit is not higher does not start.
pub const RESERVED_DESCRIPTORS: usize = 150;

/// File descriptors of one connection thread's runtime.
pub const THREAD_DESCRIPTORS: usize = 4;

/// Connection threads that [`RESERVED_DESCRIPTORS`] covers. Further ones take descriptors from the clients.
pub const RESERVED_THREADS: usize = 8;

/// Further threads take at most one in this many of the clients' descriptors, unless `--connection-threads` asks for more.
pub const THREAD_DESCRIPTORS_DIVISOR: usize = 8;

/// One in this many of the other descriptors is for connections on the peer ports, up to `PEER_CONNECTIONS_MAX`.
pub const PEER_DESCRIPTORS_DIVISOR: usize = 4;

/// Limits for proposals waiting for the disk; when either is exceeded, requests are refused with "too many
/// requests". A program that embeds a member may change them.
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
    /// The same for the peer port. etcd allows five minutes for a whole request and five seconds for each read.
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

/// Limits for buffered bytes: replies that clients do not read and messages that they do not finish. When a limit is
/// reached, further calls on the connection are refused with "too many requests".
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BufferLimits {
    pub connection_bytes: usize,
    /// For all connections of a thread. Above it, connections that buffer more than `connection_bytes_floor` count as
    /// full; above twice as much, those that buffer more than [`LARGE_MESSAGE_BYTES_MIN`].
    pub thread_bytes: usize,
    pub connection_bytes_floor: usize,
}

impl Default for BufferLimits {
    fn default() -> Self {
        Self {
            // One reply that is assembled in memory may take several hundred megabytes, and its connection has other
            // calls.
            connection_bytes: 512 * 1024 * 1024,
            thread_bytes: 1024 * 1024 * 1024,
            connection_bytes_floor: 4 * 1024 * 1024,
        }
    }
}

/// Log segments that may fill up before the next snapshot is due, regardless of the number of entries. The snapshot
/// allows old segments to be purged.
pub const LOG_SEGMENTS_PER_SNAPSHOT_MAX: u64 = 4;

/// A start reads the log after the last snapshot into memory. So a snapshot is also due when that takes one in this many
/// bytes of the process's memory.
pub const LOG_MEMORY_DIVISOR: u64 = 8;

/// Memory that the default of `--value-budget-bytes` leaves to the rest of the member in any case.
pub const RESERVED_MEMORY_BYTES: u64 = 256 * 1024 * 1024;

/// By default, one in this many of the other bytes is for values. They are in memory twice while a database is received, and
/// the index of keys and the system's cache of the file need room too.
pub const VALUE_MEMORY_DIVISOR: u64 = 4;

/// Largest default of `--value-budget-bytes`.
pub const DEFAULT_VALUE_BUDGET_BYTES_MAX: u64 = 2 * 1024 * 1024 * 1024;

/// Largest answer that is accepted from a discovery service. A cluster's members register a few hundred bytes each.
pub const DISCOVERY_ANSWER_BYTES_MAX: usize = 2 * 1024 * 1024;

/// Entries in one answer of `Keys.ListFolder`.
pub const FOLDER_ENTRIES_MAX: usize = 1000;

/// Leases in the answer of `Keys.FirstLeases`, and keys in that of `Keys.FirstLeaseKeys`.
pub const FIRST_LEASES_MAX: usize = 50;
pub const FIRST_LEASE_KEYS_MAX: usize = 200;

/// Revisions in one answer of `Keys.ListRevisions`; the audit file is searched for each.
pub const LISTED_REVISIONS_MAX: usize = 100;

/// Length of the separator in `Keys.ListFolder`, which is searched for in every key.
pub const SEPARATOR_BYTES_MAX: usize = 16;

/// Bytes of a key or a name in the audit file; the rest is left out.
pub const AUDITED_KEY_BYTES_MAX: usize = 1024;

/// After this many changes, a line of the audit file lists no more deleted keys, only the ranges that contain them.
pub const AUDITED_CHANGES_MAX: usize = 128;

/// Audit lines of this size together are written by the thread that applies entries; fewer ones are written before the
/// next commit of the backend.
pub const AUDIT_WRITE_BYTES: usize = 1024 * 1024;

/// Audit lines that are kept while the file cannot be written; further ones are lost.
pub const AUDIT_UNWRITTEN_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Requests whose client is remembered for the audit file until they are applied; twice as many while there are more.
pub const AUDITED_REQUESTERS_MAX: usize = UNSYNCED_ENTRIES_MAX;

/// Lines of the audit file per minute about refused calls and logins, for each address, user and error; the next line
/// tells how many were left out.
pub const AUDITED_DENIALS_PER_MINUTE_MAX: u32 = 20;
