//! What is remembered of a unary call until it ends, for the metrics, the log and the member's records.

use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kvorum_api::fields::bytes_field;
use kvorum_api::{GrpcMethod, LogIndex};
use kvorum_member::core::task_waits::TaskWaits;
use kvorum_store::{Reply, RequestKind};
use kvorum_telemetry::metrics::RequestType;
use kvorum_telemetry::slow_requests;
use kvorum_telemetry::traces::{CallTrace, StreamTrace};

use super::port::ConnectionInfo;

/// Longer requests are not kept, only their beginning, which has the key.
const KEPT_BYTES_MAX: usize = 4096;
const START_BYTES: usize = 256;

pub struct CallRecord {
    pub began: Instant,
    /// How the duration is counted, once the request is known to be valid.
    pub measured_as: Option<RequestType>,
    /// The log entry that was applied for the request.
    pub entry_index: Option<LogIndex>,
    /// A task proposed an entry for the request, even if it was not applied in time.
    pub is_in_log: bool,
    pub waited: KnownWaits,
    /// `None` without authentication, and for anonymous callers.
    pub user: Option<Arc<str>>,
    /// `None` for nearly all calls, which are not traced.
    pub trace: Option<Box<CallTrace>>,
    /// The client's connection; `None` only in tests.
    connection: Option<Rc<ConnectionInfo>>,
    pub request_bytes: usize,
    /// The request, or its beginning.
    request: Bytes,
    pub counts: Counts,
}

/// Waits that the call's log entry does not tell, in microseconds.
#[derive(Clone, Copy, Default)]
pub struct KnownWaits {
    /// Until the caller's password or token was verified.
    pub login: u32,
    /// Until the leader was confirmed, for a linearizable read.
    pub confirmation: u32,
    /// For another thread to read from the database.
    pub database: u32,
    /// For the client to read a long reply.
    pub client: u32,
}

/// Adds a duration to one of [`KnownWaits`].
pub fn add_wait(sum: &mut u32, waited: Duration) {
    *sum = sum.saturating_add(u32::try_from(waited.as_micros()).unwrap_or(u32::MAX));
}

/// Sizes for etcd's log line, in its sense.
#[derive(Clone, Copy, Default)]
pub struct Counts {
    /// Operations of the branch of a transaction that was executed.
    pub operations: usize,
    /// Keys that a range matches, or that were deleted.
    pub keys: i64,
}

impl CallRecord {
    pub fn new(connection: Option<Rc<ConnectionInfo>>) -> Self {
        let request = Bytes::new();
        let counts = Counts::default();
        Self {
            began: Instant::now(),
            measured_as: None,
            entry_index: None,
            is_in_log: false,
            waited: KnownWaits::default(),
            user: None,
            trace: None,
            connection,
            request_bytes: 0,
            request,
            counts,
        }
    }

    pub fn record_request(&mut self, message: &Bytes) {
        self.request_bytes = message.len();
        self.request = match message.len() {
            0..=KEPT_BYTES_MAX => message.clone(),
            _ => Bytes::copy_from_slice(&message[..START_BYTES]),
        };
    }

    pub fn record_keys(&mut self, keys: i64) {
        self.counts = Counts { operations: 0, keys };
    }

    pub fn record_reply(&mut self, reply: &Reply) {
        self.counts = match reply {
            Reply::Range(range) => Counts { operations: 0, keys: range.count },
            Reply::DeleteRange { deleted, .. } => Counts { operations: 0, keys: *deleted },
            Reply::Put { .. } => Counts { operations: 1, keys: 0 },
            Reply::Txn(txn) => Counts { operations: txn.responses.len(), keys: deleted_keys(reply) },
            _ => Counts::default(),
        };
    }

    /// Notes what the task that answered the call waited for.
    pub fn record_task(&mut self, waits: TaskWaits) {
        add_wait(&mut self.waited.confirmation, waits.confirmation);
        if waits.has_proposed {
            self.entry_index = waits.entry;
            self.is_in_log = true;
        }
    }

    /// The client's address.
    pub fn remote(&self) -> Option<SocketAddr> {
        self.connection.as_ref().and_then(|connection| connection.remote)
    }

    /// The trace of a call that turns out to be a stream.
    pub fn into_stream_trace(self) -> Option<StreamTrace> {
        let client = self.remote();
        Some(StreamTrace::new(self.trace?, self.began, client))
    }

    /// The beginning of the request.
    pub fn request_start(&self, bytes_max: usize) -> &[u8] {
        &self.request[..self.request.len().min(bytes_max)]
    }

    /// The user that a login names.
    pub fn login_name(&self) -> Option<String> {
        bytes_field(&self.request, 1).map(|name| String::from_utf8_lossy(name).into_owned())
    }

    /// Describes the request by its keys.
    pub fn content(&self, method: GrpcMethod) -> String {
        kind_of(method).map_or_else(String::new, |kind| slow_requests::describe_content(kind, &self.request))
    }

    /// The first key of the request, and whether it has no others.
    pub fn first_key(&self, method: GrpcMethod) -> Option<(&[u8], bool)> {
        slow_requests::first_key(kind_of(method)?, &self.request)
    }
}

fn deleted_keys(reply: &Reply) -> i64 {
    match reply {
        Reply::DeleteRange { deleted, .. } => *deleted,
        Reply::Txn(txn) => txn.responses.iter().map(|operation| deleted_keys(&operation.reply)).sum(),
        _ => 0,
    }
}

/// The kind of a request for keys.
fn kind_of(method: GrpcMethod) -> Option<RequestKind> {
    match method {
        GrpcMethod::Range => Some(RequestKind::Range),
        GrpcMethod::Put => Some(RequestKind::Put),
        GrpcMethod::DeleteRange => Some(RequestKind::DeleteRange),
        GrpcMethod::Txn => Some(RequestKind::Txn),
        _ => None,
    }
}
