//! Limits of the client port, and what happens when each is reached.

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

/// Approximate size of the slices in which a range reply is encoded. The thread handles other requests between slices.
pub const RANGE_SLICE_BYTES: usize = 64 * 1024;

/// Approximate size of the slices in which a request in JSON is converted. The thread handles other requests between
/// slices.
pub const JSON_SLICE_BYTES: usize = 16 * 1024;

/// A message of a JSON stream is one chunk of HTTP/1.1 if it fits into a thread's part of the memory budget, or into
/// this size: a little more than a watch response of 4 MiB is expected to take in JSON.
pub const JSON_CHUNK_BYTES_FLOOR: usize = 10 * 1024 * 1024;

/// From this size on, an unanswered request counts towards the bytes that its connection may buffer. Smaller requests
/// are covered by `WAITING_CALL_BYTES`.
pub const COUNTED_REQUEST_BYTES_MIN: usize = 1024;

/// How much of a stream's replies is queued for a socket that takes nothing, if memory is plentiful; h2's default.
pub const SEND_BUFFER_BYTES_MAX: usize = 400 * 1024;

/// The memory of an open stream, without its watchers.
pub const STREAM_BYTES: usize = 8 * 1024;

/// Linearizable reads that are confirmed together. A batch that doubled without limit would outgrow the memory between
/// two measurements.
pub const READ_BATCH_MAX: usize = 1024;

/// Size of the slices in which a range reply is read from the backend, on another thread.
pub const BACKEND_SLICE_BYTES: usize = 1024 * 1024;

/// A range reply whose length is not known in advance is collected up to this size, or while there is room.
/// Its rest is walked twice: first to learn its length, and then while it is sent.
pub const COLLECTED_RANGE_BYTES_MAX: usize = 8 * 1024 * 1024;

/// A range reply with at least this many bytes of keys is sent as the slices it was encoded in; a smaller one is copied
/// into one frame.
pub const SPLIT_REPLY_BYTES_MIN: usize = 16 * 1024;

/// Watchers that lag behind which a connection thread reports.
pub const LAGGING_WATCHERS_MAX: usize = 64;

/// A thread with this many watchers tells the diagnosis which connection has most of them.
pub const NAMED_WATCHERS_MIN: usize = 10_000;

/// How much of a traced call's request is kept, to name its keys.
pub const TRACED_REQUEST_BYTES_MAX: usize = 1024;

/// HTTP/2 flow-control window of one connection, for request bodies that are being read.
pub const CONNECTION_WINDOW_BYTES: u32 = 4 * 1024 * 1024;

/// What a stream's flow-control window grows by when its call needs more: all that the connection's window lets pass.
pub const WIDENING_BYTES: u32 = CONNECTION_WINDOW_BYTES;

/// Threads per connection thread that read values from the backend for requests whose values are not in memory.
pub const READER_THREADS_PER_WORKER: usize = 2;

/// How long connections may take to finish during shutdown: a client far away needs some round trips to read its last
/// responses and to close the connection.
pub const STOP_GRACE_MILLISECONDS: u64 = 2000;

/// Requests handled on the Watch streams of one connection before the thread's other connections get a turn.
pub const WATCH_REQUESTS_PER_TURN_MAX: usize = 256;

/// Watch and Observe streams that run before the thread's other calls do. So many take a few milliseconds, and their
/// responses still share their connections' system calls.
pub const STREAMS_PER_ROUND: usize = 256;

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

/// The size of each WebSocket connection's read buffer. tungstenite's default is 128 KiB.
pub const WEBSOCKET_READ_BYTES: usize = 4 * 1024;

/// Keys whose value lengths are summed up before the thread handles other requests.
pub const MEASURE_SLICE_KEYS: usize = 2_000;

/// Verified tokens that a connection thread caches. When the cache is full, the thread clears it and verifies tokens
/// again.
pub const PROVEN_TOKENS_MAX: usize = 8192;

/// Characters of the user name that the log shows for a refused login.
pub const LOGGED_NAME_CHARACTERS_MAX: usize = 128;

/// Attempts at one login while users, roles or permissions keep changing.
pub const LOGIN_ATTEMPTS_MAX: usize = 16;

/// Range replies of several slices that one connection thread assembles or measures at the same time; others wait.
pub const LONG_RANGES_PER_THREAD: usize = 4;

/// Replies of one connection thread whose first slice is queued for the reader pool. That many share the cost of one
/// hand-over between the threads.
pub const FIRST_SLICES_PER_THREAD: usize = 64;

/// The results of short reads at which a reader thread returns them. Nothing counts their memory until then.
pub const SHORT_READS_BYTES_MAX: usize = 2 * RANGE_SLICE_BYTES;

/// How long a reader thread keeps the results of short reads while it does further ones: about one read of a slow disk.
pub const SHORT_READS_TIME_MAX: Duration = Duration::from_millis(1);

/// Largest number of concurrent calls on one connection, even if `--max-concurrent-streams` is higher. Further calls
/// are refused by HTTP/2, before our code handles them. etcd has no such limit by default, but each open stream costs
/// memory.
pub const CONNECTION_STREAMS_MAX: u32 = 65_536;

/// When no connection has closed for this long at the limit of client connections, only the newest
/// [`WAITING_CONNECTIONS_MAX`] of a port keep waiting. Older ones are closed.
pub const CONNECTION_STANDSTILL: Duration = Duration::from_secs(1);
pub const WAITING_CONNECTIONS_MAX: usize = 16;

/// Connections for a diagnosis that are served while others wait, and for how long each. Further ones wait too.
pub const DIAGNOSIS_CONNECTIONS_MAX: usize = 8;
pub const DIAGNOSIS_CONNECTION_TIME_MAX: Duration = Duration::from_secs(30);

/// Connections that each port for metrics and probes serves beyond the limit of client connections. Otherwise a
/// liveness probe would wait behind clients, and Kubernetes would restart a member that works.
pub const PROBE_CONNECTIONS_MAX: usize = 8;

/// The largest `MemberAdd` or `MemberUpdate` request. Decoding many short peer URLs takes over ten times their size.
pub const MEMBER_URLS_BYTES_MAX: usize = 64 * 1024;

/// With this many active alarms, clients can raise no more. They may name any member, and each status lists them all.
pub const ALARMS_MAX: usize = 128;

/// The copies that a call of the Lock or Election service makes of its name: in its key, in the range of its queue, in
/// its watchers, and in the requests that join and leave the queue.
pub const NAME_COPIES: usize = 12;

/// The memory that `Diagnostics.Examine` needs for each list item in its request, such as one slow request of a report.
pub const EXAMINED_ITEM_BYTES: usize = 400;

/// Entries in one answer of `Keys.ListFolder`.
pub const FOLDER_ENTRIES_MAX: usize = 1000;

/// Leases in the answer of `Keys.FirstLeases`, and keys in that of `Keys.FirstLeaseKeys`.
pub const FIRST_LEASES_MAX: usize = 50;
pub const FIRST_LEASE_KEYS_MAX: usize = 200;

/// Revisions in one answer of `Keys.ListRevisions`; the audit file is searched for each.
pub const LISTED_REVISIONS_MAX: usize = 100;

/// Length of the separator in `Keys.ListFolder`, which is searched for in every key.
pub const SEPARATOR_BYTES_MAX: usize = 16;
