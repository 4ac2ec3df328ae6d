//! Every limit of the server, and what happens when it is reached.

use std::time::Duration;

/// Renewals that one keep-alive stream reads before it answers them; further ones wait in its flow control window.
pub const STREAM_RENEWALS_MAX: usize = 32_000;

/// Renewals that every keep-alive stream may read at a time. Each further group of this size counts towards
/// [`RENEWAL_GROUPS_PER_THREAD`].
pub const RENEWALS_PER_GROUP: usize = 64;

/// Further groups of renewals that the streams of one thread hold; at this number, streams answer before they read
/// more.
pub const RENEWAL_GROUPS_PER_THREAD: usize = 8_192;

/// How long an answer on a keep-alive stream waits for those of earlier renewals; then it overtakes them. The shortest
/// lease has less than a second to spare.
pub const RENEWAL_ORDER_TIMEOUT: Duration = Duration::from_millis(250);

/// Bytes of applied changes at which the backend commits, unless `--backend-batch-interval` is given. LMDB copies them
/// into memory that it never frees.
pub const UNCOMMITTED_BYTES_MAX: u64 = 1024 * 1024;

/// The same for the time that applying them took, which a start after a crash needs again.
pub const UNCOMMITTED_APPLY_TIME_MAX: Duration = Duration::from_millis(100);

/// Approximate size of the slices in which a range reply is encoded. The thread handles other requests between slices.
pub const RANGE_SLICE_BYTES: usize = 64 * 1024;

/// Approximate size of the slices in which a request in JSON is converted. The thread handles other requests between
/// slices.
pub const JSON_SLICE_BYTES: usize = 16 * 1024;

/// A message of a JSON stream is one chunk of HTTP/1.1 if it fits into a thread's part of the memory budget, or into
/// this size: a little more than a watch response of 4 MiB is expected to take in JSON.
pub const JSON_CHUNK_BYTES_FLOOR: usize = 10 * 1024 * 1024;

/// A request of which at least this much has arrived must be complete within [`LARGE_MESSAGE_TIME_MAX`].
pub const LARGE_MESSAGE_BYTES_MIN: usize = 64 * 1024;

/// How long a client may take to send a large request. etcd waits forever, and keeps what has arrived.
pub const LARGE_MESSAGE_TIME_MAX: Duration = Duration::from_secs(60);

/// From this size on, an unanswered request counts towards the bytes that its connection may buffer. Smaller requests
/// are covered by [`WAITING_CALL_BYTES`].
pub const COUNTED_REQUEST_BYTES_MIN: usize = 1024;

/// A connection may hold this much of the memory budget without waiting for its turn.
pub const SMALL_HOLDING_BYTES: usize = 16 * 1024;

/// A write takes at least this much of the log's room. A connection may have one such write there without waiting.
pub const SMALL_WRITE_BYTES: usize = 1024;

/// How much of a stream's replies is queued for a socket that takes nothing, if memory is plentiful; h2's default.
pub const SEND_BUFFER_BYTES_MAX: usize = 400 * 1024;

/// The memory of a call that waits, without its request: its task and its HTTP/2 stream.
pub const WAITING_CALL_BYTES: usize = 4 * 1024;

/// What h2 keeps for each call of a connection's largest burst, until the connection ends.
pub const ENDED_CALL_BYTES: usize = 1024;

/// The memory of a client connection that has used its buffers.
pub const CONNECTION_BYTES: u64 = 48 * 1024;

/// The memory of an open stream, without its watchers.
pub const STREAM_BYTES: usize = 8 * 1024;

/// When the member chooses connections to close for lack of memory, it ignores this much of the memory of each
/// connection's streams and watchers.
pub const SPARED_STREAM_BYTES: usize = 256 * 1024;

/// Client connections that are accepted however short memory is.
pub const CONNECTIONS_MIN: u64 = 512;

/// While calls wait for memory, a connection that holds some is closed if its client hardly sends or reads for this
/// long.
pub const STALL_TIME_MAX: Duration = Duration::from_secs(5);

/// Writes of a member's clients that may be proposed and not yet applied. Further ones wait in turns, where a quiet
/// client can pass them.
pub const LOGGED_WRITE_BYTES_MAX: usize = 32 * 1024 * 1024;

/// While writes queue in the log for longer than [`LOG_QUEUE_TIME`], fewer are proposed, down to this many bytes.
pub const LOGGED_WRITE_BYTES_MIN: usize = 2 * 1024 * 1024;
pub const LOG_QUEUE_TIME: Duration = Duration::from_millis(20);

/// Linearizable reads that are confirmed together. A batch that doubled without limit would outgrow the memory between
/// two measurements.
pub const READ_BATCH_MAX: usize = 1024;

/// How often work that waits for a measurement of the memory looks at the budget again.
pub const MEMORY_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Size of the slices in which a range reply is read from the backend, on another thread.
pub const BACKEND_SLICE_BYTES: usize = 1024 * 1024;

/// A range reply whose length is not known in advance is collected up to this size, or while there is room.
/// Its rest is walked twice: first to learn its length, and then while it is sent.
pub const COLLECTED_RANGE_BYTES_MAX: usize = 8 * 1024 * 1024;

/// A sort that takes at most this much memory is never refused. That includes the search for the owner of a lock.
pub const SMALL_SORT_BYTES_MAX: usize = 256 * 1024;

/// A range reply with at least this many bytes of keys is sent as the slices it was encoded in; a smaller one is copied
/// into one frame.
pub const SPLIT_REPLY_BYTES_MIN: usize = 16 * 1024;

/// Watchers that lag behind which a connection thread reports.
pub const LAGGING_WATCHERS_MAX: usize = 64;

/// A thread with this many watchers tells the diagnosis which connection has most of them.
pub const NAMED_WATCHERS_MIN: usize = 10_000;

/// How much of a traced call's request is kept, to name its keys.
pub const TRACED_REQUEST_BYTES_MAX: usize = 1024;

/// Added to `--max-request-bytes` for the largest gRPC message accepted, as in etcd.
pub const GRPC_OVERHEAD_BYTES: u64 = 512 * 1024;

/// HTTP/2 flow-control window of one connection, for request bodies that do not wait for memory.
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

/// How long an HTTP/1.1 client may take to read the end of a response after the member has closed the connection; the
/// same as in Go.
pub const CLOSE_MILLISECONDS_MAX: u64 = 500;

/// How often a call of the JSON gateway over HTTP/1.1 checks whether its client has closed the connection.
pub const CLIENT_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The same for a call that waits for a lock, while unread bytes hide the end of its connection.
pub const PROMPT_CLIENT_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Largest message that the JSON gateway accepts over a WebSocket, where clients send only the requests of streams.
pub const WEBSOCKET_MESSAGE_BYTES_MAX: usize = 64 * 1024;

/// A member builds one list of a lease's keys at a time if the list has this size, because that takes several copies.
pub const LONG_KEY_LIST_BYTES_MIN: usize = 1024 * 1024;

/// Keys whose value lengths are summed up before the thread handles other requests.
pub const MEASURE_SLICE_KEYS: usize = 2_000;

/// Hashes of the whole database that run at the same time, for the clients of one connection thread or for other
/// members. Must be less than [`READER_THREADS_PER_WORKER`], so that other reads can continue.
pub const HASHES_AT_ONCE_MAX: usize = 1;

/// Hashes waiting to run, counted likewise; further ones are refused.
pub const HASHES_WAITING_MAX: usize = 16;

/// Copies of the database that are sent to clients at the same time; further ones wait.
pub const DATABASE_COPIES_MAX: usize = 4;

/// Bytes of the database in one message of a snapshot, as in etcd.
pub const SNAPSHOT_BLOB_BYTES: usize = 32 * 1024;

/// Bytes of a copy of the database that are passed on at once.
pub const DATABASE_PIECE_BYTES: usize = 8 * SNAPSHOT_BLOB_BYTES;

/// Pieces of [`DATABASE_PIECE_BYTES`] waiting for the client; the reader pauses when the queue is full.
pub const DATABASE_PIECES_MAX: usize = 4;

/// Verified tokens that a connection thread caches. When the cache is full, the thread clears it and verifies tokens
/// again.
pub const PROVEN_TOKENS_MAX: usize = 8192;

/// Characters of the user name that the log shows for a refused login.
pub const LOGGED_NAME_CHARACTERS_MAX: usize = 128;

/// Attempts at one login while users, roles or permissions keep changing.
pub const LOGIN_ATTEMPTS_MAX: usize = 16;

/// Range replies of several slices that one connection thread assembles or measures at the same time; others wait. As
/// many further replies read their first slice from the backend.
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
pub const FREED_TIMEOUT: Duration = Duration::from_secs(5);

/// Largest number of concurrent calls on one connection, even if `--max-concurrent-streams` is higher. Further calls
/// are refused by HTTP/2, before our code handles them. etcd has no such limit by default, but each open stream costs
/// memory.
pub const CONNECTION_STREAMS_MAX: u32 = 65_536;

/// File descriptors reserved for files and connections to members (etcd's `reservedInternalFDNum`): without them the
/// log could not be written. A process whose limit is not higher does not start.
pub const RESERVED_DESCRIPTORS: usize = 150;

/// When no connection has closed for this long at the limit of client connections, only the newest
/// [`WAITING_CONNECTIONS_MAX`] of a port keep waiting. Older ones are closed.
pub const CONNECTION_STANDSTILL: Duration = Duration::from_secs(1);
pub const WAITING_CONNECTIONS_MAX: usize = 16;

/// Connections that each port accepts during a long start. Further ones wait in the system's queue.
pub const STARTING_CONNECTIONS_MAX: usize = 256;

/// Connections for a diagnosis that are served while others wait, and for how long each. Further ones wait too.
pub const DIAGNOSIS_CONNECTIONS_MAX: usize = 8;
pub const DIAGNOSIS_CONNECTION_TIME_MAX: Duration = Duration::from_secs(30);

/// File descriptors of one connection thread's runtime.
pub const THREAD_DESCRIPTORS: usize = 4;

/// Connection threads that [`RESERVED_DESCRIPTORS`] covers. Further ones take descriptors from the clients.
pub const RESERVED_THREADS: usize = 8;

/// Further threads take at most one in this many of the clients' descriptors, unless `--connection-threads` asks for
/// more.
pub const THREAD_DESCRIPTORS_DIVISOR: usize = 8;

/// One in this many of the other descriptors is for connections on the peer ports, up to `PEER_CONNECTIONS_MAX`.
pub const PEER_DESCRIPTORS_DIVISOR: usize = 4;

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

/// How fast the scrub normally reads the database. At twice this rate, it began to raise the p99 latency of reads.
pub const SCRUB_BYTES_PER_SECOND: u64 = 16 << 20;

/// How fast the scrub reads when it must end soon.
pub const URGENT_SCRUB_BYTES_PER_SECOND: u64 = 128 << 20;

/// Writes enlarge the file while a scrub runs. Once they have added this percentage of its size, the scrub is urgent.
pub const SCRUB_GROWTH_PERCENT: u64 = 5;
