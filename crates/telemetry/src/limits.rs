//! Every limit of what a member records, and what happens when it is reached.

use std::time::Duration;

use kvorum_replica::limits::UNSYNCED_ENTRIES_MAX;

/// Batches of log entries of which the exact time of each stage is remembered.
pub const EXACT_STAGE_MARKS_MAX: usize = 1024;

/// Moments remembered for each stage of older log entries, to explain slow requests: at least the last 8 seconds, since
/// there is at most one each millisecond.
pub const STAGE_MARKS_MAX: usize = 8192;

/// Names of one kind (key prefixes, keys, users, client addresses, methods) whose use is counted in one interval; a
/// further one displaces the one with the least use.
pub const COUNTED_NAMES_MAX: usize = 64;

/// Names of one kind in the sums of several intervals.
pub const SUMMED_NAMES_MAX: usize = 256;

/// Counts of failed calls in the last minute, each for one error, caller, method and interval; further calls are
/// counted without caller and method.
pub const COUNTED_FAILURES_MAX: usize = 1_024;

/// Reports that a caller may bring to a diagnosis, silent endpoints, and members in each list of a report; a request
/// with more is refused.
pub const EXAMINED_MEMBERS_MAX: usize = 64;

/// Longer names are counted by their beginning.
pub const COUNTED_NAME_BYTES_MAX: usize = 128;

/// The slowest requests of the last day that a member remembers, see [`kvorum_telemetry::activity`].
pub const SLOW_REQUESTS_REMEMBERED: usize = 1_000;

/// Bytes of each text of a remembered slow request; longer ones are cut off.
pub const SLOW_REQUEST_TEXT_BYTES_MAX: usize = 512;

/// Pieces of background work remembered to explain slow requests.
pub const BACKGROUND_WORK_REMEMBERED: usize = 64;

/// Traced calls that wait for the thread that sends them; when there are more, their traces are dropped.
pub const TRACED_CALLS_QUEUED_MAX: usize = 4096;

/// Traced calls in one message to the collector, each with up to ten spans.
pub const TRACED_CALLS_PER_MESSAGE_MAX: usize = 256;

/// After each message the thread pauses this many times as long as it took to make it: however many traces clients ask
/// for, they cost at most a quarter of a processor core there.
pub const TRACES_PAUSE_FACTOR: u32 = 3;

/// A longer `tracestate` of a client is ignored. W3C's recommendation asks for at least this much.
pub const TRACE_STATE_BYTES_MAX: usize = 512;

/// How long a stopping member waits for the collector.
pub const TRACES_FLUSH_TIME_MAX: Duration = Duration::from_millis(500);

/// Log lines that wait for one output; when there are more, the oldest are dropped and counted.
pub const LOG_QUEUE_BYTES_MAX: usize = 4 * 1024 * 1024;

/// How long a process that ends or panics waits for its log to be written.
pub const LOG_FLUSH_TIME_MAX: Duration = Duration::from_secs(2);

/// Log lines per second about slow requests, of each kind; the next line shows how many were suppressed.
pub const SLOW_REQUEST_LINES_PER_SECOND_MAX: u32 = 10;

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

/// Incidents of one kind that a member remembers; a further one displaces the oldest.
pub const INCIDENTS_PER_KIND_MAX: usize = 10;

/// Bytes of the reason of an incident; the rest is left out.
pub const INCIDENT_DETAIL_BYTES_MAX: usize = 300;

/// Reserves in another member's report that the diagnosis looks at; a member has fewer.
pub const JUDGED_RESERVES_MAX: usize = 64;

/// The size of the file of incidents, which has room for all of them.
pub const INCIDENT_FILE_BYTES: usize = 64 * 1024;

/// Different messages among the warnings that a process remembers; a further one displaces the least recent.
pub const WARNINGS_MAX: usize = 32;

/// Bytes of the message, the fields and the hint of a remembered warning, each; the rest is left out.
pub const WARNING_TEXT_BYTES_MAX: usize = 600;

/// Misconfigurations in a member's report. Its log has all of them.
pub const MISCONFIGURATIONS_MAX: usize = 32;

/// Callers of one method that affects other clients, such as `Compact`; a further one displaces the least recent.
pub const INTERVENING_CALLERS_MAX: usize = 4;

/// Locks and elections in a report.
pub const LOCK_QUEUES_MAX: usize = 3;

/// A report counts the connections to a peer that ended within this time.
pub const DISCONNECTIONS_AGE_MAX: Duration = Duration::from_secs(300);
