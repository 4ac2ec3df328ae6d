//! Every limit of the proxies, and what happens when it is reached.

use std::time::Duration;

/// File descriptors that are not used for clients: those of the proxy itself.
pub const RESERVED_DESCRIPTORS: usize = 64;

/// How long a client may take to show which protocol it uses.
pub const PREFACE_TIME: Duration = Duration::from_secs(10);

/// How long the headers of a request to the pages may take, and how long such a connection may stay idle.
pub const PAGE_HEAD_TIME: Duration = Duration::from_secs(30);

/// Longest time that `gateway start` tries to reach one endpoint. The system alone would try for two minutes.
pub const GATEWAY_DIAL_TIME: Duration = Duration::from_secs(10);

/// The buffers of a connection through `gateway start`. Each filling takes two system calls, and responses are often
/// large.
pub const GATEWAY_REQUEST_BUFFER_BYTES: usize = 8 * 1024;
pub const GATEWAY_RESPONSE_BUFFER_BYTES: usize = 64 * 1024;

/// The pause between two rounds in which `gateway start` probes its endpoints.
pub const GATEWAY_PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// The pause after a round in which no endpoint knew the probe. A port with TLS may log each probe.
pub const GATEWAY_UNKNOWN_PROBE_INTERVAL: Duration = Duration::from_secs(60);

/// Longest time for a probe. It takes two round trips, and no disk.
pub const GATEWAY_PROBE_TIME: Duration = Duration::from_secs(2);

/// How much of a probe's response is read. A member's has a few headers and one line.
pub const GATEWAY_PROBE_BYTES_MAX: u64 = 4096;

/// In how many rounds in a row a member must be worse than another before its connections are closed. When a quorum is
/// lost or returns, the members notice that up to two election timeouts apart, and no client would gain by moving.
pub const GATEWAY_ROUNDS_BEFORE_MOVE: u32 = 4;

/// Largest number of concurrent calls on one connection, even if `--max-concurrent-streams` is higher. HTTP/2 refuses
/// further ones.
pub const CONNECTION_STREAMS_MAX: u32 = 65_536;

/// HTTP/2 flow-control window of one stream, for requests.
pub const STREAM_WINDOW_BYTES: u32 = 1024 * 1024;

/// HTTP/2 flow-control window of one connection, for requests.
pub const CONNECTION_WINDOW_BYTES: u32 = 4 * 1024 * 1024;

/// Largest request, as in etcd's proxy.
pub const REQUEST_BYTES_MAX: usize = 4 * 1024 * 1024;

/// A request of which at least this much has arrived is rejected if no more of it comes for this time.
pub const LARGE_MESSAGE_BYTES_MIN: usize = 64 * 1024;
pub const LARGE_MESSAGE_SILENCE_MAX: Duration = Duration::from_secs(60);

/// Bytes of unread replies and events and of unfinished requests of one connection, and of all. Above the first
/// limit, further calls of that connection are refused with "too many requests"; above the second, those of every
/// connection that has more than [`CONNECTION_UNREAD_BYTES_FLOOR`] unread. The first limit leaves room for what the
/// client puts into the cache and for buffers: with these, it takes 256 MiB.
pub const CONNECTION_UNREAD_BYTES_MAX: usize = 128 * 1024 * 1024;
pub const UNREAD_BYTES_MAX: usize = 1024 * 1024 * 1024;
pub const CONNECTION_UNREAD_BYTES_FLOOR: usize = 4 * 1024 * 1024;

/// The reply to a range may fill [`CONNECTION_UNREAD_BYTES_MAX`] only this far, which leaves room for replies to
/// writes. A range waits for room, unless its client has read nothing for [`READER_SILENCE_MAX`].
pub const CONNECTION_RANGE_BYTES_MAX: usize = 96 * 1024 * 1024;
pub const READER_SILENCE_MAX: Duration = Duration::from_secs(10);

/// How often a range or a watch checks whether its connection has room again.
pub const ROOM_PAUSE: Duration = Duration::from_millis(20);

/// What an open call counts towards [`CONNECTION_UNREAD_BYTES_MAX`] besides its messages: its task, and its streams to
/// the client and to the cluster. A range or transaction takes less, because most wait for their turn. A call that does
/// not fit is refused with "too many requests".
pub const CALL_BYTES: usize = 12 * 1024;
pub const READ_CALL_BYTES: usize = 4 * 1024;

/// A call also counts this many copies of its token.
pub const TOKEN_COPIES: usize = 5;

/// A watch counts this many copies of its key and range end. One that does not fit is canceled with "too many
/// requests".
pub const WATCH_KEY_COPIES: usize = 2;

/// What a watch counts besides its keys. This limits the watches of a connection to little more than
/// [`STREAM_WATCHES_MAX`], however many streams it has.
pub const WATCH_BYTES: usize = 1024;

/// A reply up to this size is never refused for lack of room.
pub const SMALL_REPLY_BYTES_MAX: usize = 1024;

/// Ranges and transactions of one connection that wait for the cluster; further ones wait for their turn.
pub const CONNECTION_READS_MAX: usize = 128;

/// A message up to this size is copied behind its header, to be sent in one frame.
pub const COPIED_MESSAGE_BYTES_MAX: usize = 16 * 1024;

/// Replies that the cache keeps, as in etcd's proxy, and their size together. Beyond either limit, those that were not
/// used for the longest time are dropped.
pub const CACHE_ENTRIES_MAX: usize = 2048;
pub const CACHE_BYTES_MAX: usize = 64 * 1024 * 1024;

/// How long after its request a cached reply is used. A write that does not pass the proxy is noticed after this time.
pub const CACHE_AGE_MAX: Duration = Duration::from_secs(10);

/// How many cached replies share one check of permissions, which is a transaction. Members accept 128 operations by
/// default; if they refuse a check, the replies are read again.
pub const CACHE_CHECK_RANGES_MAX: usize = 64;

/// Writes that the cache remembers, to detect replies that are older than a write. While a read takes longer than this
/// many writes, its reply is not cached.
pub const CACHE_WRITES_REMEMBERED: usize = 1024;

/// A write with longer keys is remembered as one of all keys.
pub const CACHE_WRITE_KEY_BYTES_MAX: usize = 4096;

/// A transaction with more keys empties the cache, instead of searching it for each.
pub const CACHE_INVALIDATED_KEYS_MAX: usize = 128;

/// Comparisons and operations of a transaction, at all depths. One with more is refused before it is decoded, which
/// takes a hundred times the memory of the shortest operation.
pub const TXN_PARTS_MAX: usize = 32_768;

/// Levels of a transaction, its own included: prost decodes no more. One with more is refused.
pub const TXN_LEVELS_MAX: usize = 50;

/// The same with a namespace or leasing, for which the reply is decoded too and a level may be added.
pub const REWRITTEN_TXN_LEVELS_MAX: usize = TXN_LEVELS_MAX - 2;

/// Watches of one stream; a further one is canceled when it is created, with "too many requests".
pub const STREAM_WATCHES_MAX: usize = 100_000;

/// Responses that wait for the client of one Watch stream, and their size. A client that reads more slowly gets a watch
/// of its own from the cluster, so that it delays nobody.
pub const WATCH_QUEUE_MAX: usize = 1024;
pub const WATCH_QUEUE_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Size of the responses that wait for the clients of all Watch streams. Above it, streams with at least
/// [`WATCH_QUEUE_BYTES_FLOOR`] count as full.
pub const WATCH_QUEUES_BYTES_MAX: usize = 512 * 1024 * 1024;
pub const WATCH_QUEUE_BYTES_FLOOR: usize = 64 * 1024;

/// Pauses between the attempts to answer a progress request, and the time after which it is ignored. The first pause is
/// also the shortest time between two progress requests on a stream to the cluster, each of which wakes all its feeds.
pub const PROGRESS_PAUSE_MIN: Duration = Duration::from_millis(5);
pub const PROGRESS_PAUSE_MAX: Duration = Duration::from_millis(100);
pub const PROGRESS_TIME_MAX: Duration = Duration::from_secs(10);

/// Watches on the cluster that share one gRPC stream; members limit them.
pub const FEEDS_PER_STREAM_MAX: usize = 10_000;

/// Groups of clients whose slow calls (locks, elections, maintenance) share connections to the cluster.
pub const SLOW_CALL_GROUPS: usize = 8;

/// Keep-alives of one stream that wait for the cluster, or whose answers wait for the client. Then no more are read.
/// A client renews at most this many leases in one round trip to the cluster.
pub const STREAM_KEEP_ALIVES_MAX: usize = 65_536;

/// What each of them counts towards [`CONNECTION_UNREAD_BYTES_MAX`].
pub const KEEP_ALIVE_BYTES: usize = 256;

/// Keep-alive requests of all clients that wait to be sent. Then streams wait.
pub const KEEP_ALIVE_QUEUE_MAX: usize = 1024;

/// The shortest time for which a keep-alive stream to the cluster may leave all renewals unanswered, before the proxy
/// tries another member. A lease of 5 s, renewed after a third of that, then survives a frozen member.
pub const KEEP_ALIVE_PATIENCE_MIN: Duration = Duration::from_secs(1);

/// Pause before a keep-alive stream to the cluster is opened again.
pub const KEEP_ALIVE_PAUSE: Duration = Duration::from_millis(100);

/// Pause after a failure before the proxy tries its first registration again, or lists the registered proxies again.
pub const REGISTRATION_PAUSE: Duration = Duration::from_secs(1);

/// Registered proxies that are listed as members; further ones are ignored.
pub const REGISTERED_PROXIES_MAX: usize = 4096;

/// Largest metrics page of a member that is passed on.
pub const METRICS_PAGE_BYTES_MAX: usize = 32 * 1024 * 1024;

/// Pauses before a write is tried again whose keys a leasing client owns. An owner gives them up within milliseconds;
/// if it has died, its lease must expire.
pub const OWNER_PAUSE_MIN: Duration = Duration::from_millis(5);
pub const OWNER_PAUSE_MAX: Duration = Duration::from_secs(1);
