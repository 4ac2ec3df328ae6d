//! Sends the reply of a call, and counts the call in the metrics, the log, the audit file and the member's records.

use std::cell::RefCell;
use std::future::poll_fn;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use kvorum_admission::{Charge, Purpose};
use kvorum_api::kvorumpb::{FutureWatcher, LaggingWatcher, WatchingClient};
use kvorum_api::{EtcdError, GrpcMethod};
use kvorum_auth::Identity;
use kvorum_member::core::Core;
use kvorum_telemetry::activity::{CallNames, Load, StageTimes, ThreadActivity, failures};
use kvorum_telemetry::audit::{Audit, Requester};
use kvorum_telemetry::metrics::{GrpcCode, RequestDurations};
use kvorum_watch::WatchHub;

use super::ended_call::EndedCall;
use super::short_reads::ShortReads;
use super::slices::{end_slice, next_slice};
use super::turns::Turns;
use crate::limits::{FIRST_SLICES_PER_THREAD, LAGGING_WATCHERS_MAX, LONG_RANGES_PER_THREAD, NAMED_WATCHERS_MIN};
use crate::transport::{
    Call, CallRecord, HEAD_BYTES, MESSAGE_BYTES_MAX, Responder, Status, StreamMeter, StreamResponder, add_wait,
    deadline_reached,
};

pub struct Replies {
    pub(super) core: Arc<Core>,
    /// The number of the connection thread.
    worker: usize,
    durations: Arc<RequestDurations>,
    activity: RefCell<ThreadActivity>,
    /// Limits how many replies of several slices are built at the same time.
    pub long_turns: Rc<Turns>,
    /// Limits how many replies wait in `first_slices`, where a call can no longer be canceled.
    pub first_turns: Rc<Turns>,
    pub first_slices: Rc<ShortReads>,
}

/// What the task of a unary call returns.
pub enum Answer {
    Frame(Bytes),
    Long(Box<LongReply>),
}

impl From<Bytes> for Answer {
    fn from(frame: Bytes) -> Self {
        Self::Frame(frame)
    }
}

/// A reply whose pieces are encoded as the client reads them.
pub struct LongReply {
    pub message_bytes: usize,
    /// The first piece, which begins with gRPC's length prefix.
    pub first: Bytes,
    pub rest: Box<dyn Iterator<Item = Bytes>>,
    /// The grant for all that the reply keeps in memory.
    pub _held: Charge,
}

impl Replies {
    pub fn new(core: Arc<Core>, worker: usize) -> Self {
        let durations = core.metrics.durations.for_thread();
        let activity = RefCell::new(ThreadActivity::new(worker as u64));
        let long_turns = Turns::new(LONG_RANGES_PER_THREAD);
        let first_turns = Turns::new(FIRST_SLICES_PER_THREAD);
        Self { core, worker, durations, activity, long_turns, first_turns, first_slices: Rc::default() }
    }

    /// Answers a unary call.
    pub fn finish(&self, method: GrpcMethod, respond: Responder, result: Result<Bytes, Status>) {
        match result {
            Ok(frame) => {
                self.record_success(method, &respond, frame.len());
                respond.reply([frame]);
            }
            Err(status) => self.fail(method, respond, status),
        }
    }

    /// Answers a unary call with an error.
    pub fn fail(&self, method: GrpcMethod, respond: Responder, error: impl Into<Status>) {
        let status = error.into();
        if respond.record().is_some() {
            self.core.metrics.grpc.unary(method, GrpcCode::from_number(status.code as i32));
        }
        self.core.metrics.record_failure(&status);
        if let Some(audit) = &self.core.audit {
            record_denial(audit, method, &respond, &status);
        }
        self.record_end(method, &respond, Err(&status));
        respond.fail(&status);
    }

    /// Answers a read with a message in several pieces and counts it; refuses if the client leaves too much unread.
    pub fn finish_pieces(&self, method: GrpcMethod, respond: Responder, pieces: Vec<Bytes>) {
        if respond.account().is_full() {
            return self.fail(method, respond, EtcdError::RequestTooManyRequests);
        }
        self.record_success(method, &respond, pieces.iter().map(Bytes::len).sum());
        respond.reply(pieces);
    }

    /// Answers a unary call at the client's pace.
    pub async fn finish_long(
        self: Rc<Self>,
        method: GrpcMethod,
        deadline: Option<Instant>,
        mut respond: Responder,
        reply: Box<LongReply>,
    ) {
        let LongReply { message_bytes, first: mut piece, rest, _held } = *reply;
        if message_bytes > MESSAGE_BYTES_MAX {
            return self.fail(method, respond, Status::message_too_large(message_bytes));
        }

        let mut streamed = self.begin_streamed(method, deadline, &mut respond, message_bytes);
        let Some(mut stream) = respond.stream() else { return };
        for next in rest {
            if !streamed.send(&mut stream, std::mem::replace(&mut piece, next)).await {
                return;
            }
            end_slice().await;
        }
        streamed.finish(stream, piece).await;
    }

    fn record_success(&self, method: GrpcMethod, respond: &Responder, bytes: usize) {
        if respond.record().is_some() {
            self.core.metrics.grpc.unary(method, GrpcCode::OK);
            self.core.metrics.client_sent_bytes_total.add(bytes as u64);
        }
        self.record_end(method, respond, Ok(bytes));
    }

    /// Counts a call that ends, and logs it if it was slow.
    fn record_end(&self, method: GrpcMethod, respond: &Responder, result: Result<usize, &Status>) {
        let Some(record) = respond.record() else { return };
        let ended = EndedCall::new(&self.core, method, record, result);
        ended.observe(&self.durations);
        ended.log_if_slow();
        ended.count(&self.activity);
        ended.trace();
    }

    /// Begins a reply that is sent at the client's pace: for the metrics and the log the call ends now, for the
    /// member's records when the result is dropped.
    pub fn begin_streamed(
        self: &Rc<Self>,
        method: GrpcMethod,
        deadline: Option<Instant>,
        respond: &mut Responder,
        bytes: usize,
    ) -> StreamedCall {
        let record = respond.take_record();
        if let Some(record) = &record {
            let ended = EndedCall::new(&self.core, method, record, Ok(bytes));
            ended.observe(&self.durations);
            ended.log_if_slow();
        }
        let replies = Rc::clone(self);
        let slice = respond.account().charge(Purpose::Transfer, 0);
        StreamedCall { replies, method, deadline, record, bytes, left: HEAD_BYTES + bytes, slice }
    }

    /// Counts a streaming call in the metrics, until the result is dropped.
    pub fn begin_stream(&self, method: GrpcMethod) -> StreamMeter {
        StreamMeter::begin(&self.core.metrics, &self.durations, method)
    }

    /// Counts what happens in a streaming call: for its length, it counts as no time.
    pub fn count_stream(&self, call: &Call, identity: Option<&Identity>, load: &Load) {
        let mut activity = self.activity.borrow_mut();
        let weight = activity.count(load, false);
        if weight > 0 {
            let names = CallNames {
                method: call.method,
                user: identity.map(|identity| identity.user.as_bytes()),
                client: call.client.map(|client| client.ip()),
                key: None,
                is_single_key: false,
            };
            activity.add_details(&names, load, &StageTimes::default(), weight);
        }
    }

    /// Counts renewals of leases that do not exist.
    pub fn count_unknown_renewals(&self, call: &Call, identity: Option<&Identity>, renewals: u64) {
        let user = identity.map(|identity| identity.user.as_bytes());
        let caller = failures::Caller::new(call.method, call.client.map(|client| client.ip()), user);
        self.core.count_failures(failures::UNKNOWN_RENEWAL, caller, renewals);
    }

    /// Tells the member's records which watchers of this thread stand out. That takes a search, so it is done only on
    /// request.
    pub fn collect_watchers(&self, hub: &WatchHub) {
        let most = hub.most_watching(NAMED_WATCHERS_MIN).map(|most| WatchingClient {
            client: most.client.map(|client| client.to_string()).unwrap_or_default(),
            user: most.user.as_deref().unwrap_or_default().to_owned(),
            watchers: most.watchers as u64,
            newest_key: Bytes::from_owner(most.newest_key),
        });
        let ahead = hub.furthest_ahead().map(|ahead| FutureWatcher {
            client: ahead.client.map(|client| client.to_string()).unwrap_or_default(),
            user: ahead.user.as_deref().unwrap_or_default().to_owned(),
            key: Bytes::from_owner(ahead.key),
            start_revision: ahead.start_revision,
        });
        self.core.records.activity.record_watchers(self.worker, most, ahead);
    }

    /// Adds what this thread has counted, and the watchers that lag, to the member's records.
    pub fn collect_activity(&self, hub: &WatchHub) {
        if let watchers @ 1.. = hub.take_compacted() {
            let caller = failures::Caller::default();
            self.core.count_failures(failures::COMPACTED_WATCH, caller, watchers);
        }
        let lagging = hub.lagging(LAGGING_WATCHERS_MAX).into_iter().map(|watcher| LaggingWatcher {
            client: watcher.client.map(|client| client.to_string()).unwrap_or_default(),
            user: watcher.user.as_deref().unwrap_or_default().to_owned(),
            key: Bytes::from_owner(watcher.key),
            range_end: watcher.range_end.into(),
            behind: watcher.behind,
        });
        let counted = &mut self.activity.borrow_mut();
        self.core.records.activity.collect(self.core.now(), self.worker, counted, lagging.collect());
    }
}

/// A call whose reply is sent at the client's pace.
pub struct StreamedCall {
    replies: Rc<Replies>,
    method: GrpcMethod,
    deadline: Option<Instant>,
    record: Option<Box<CallRecord>>,
    bytes: usize,
    /// Bytes that were announced and are not sent yet.
    pub left: usize,
    /// The grant for the part that is being made or sent.
    pub slice: Charge,
}

impl StreamedCall {
    /// Waits until the next part of the reply may be made. Returns false if the call has ended instead.
    pub async fn reserve(&mut self, stream: &mut StreamResponder, expected_bytes: usize) -> bool {
        tokio::select! {
            biased;
            () = next_slice(&mut self.slice, expected_bytes.min(self.left)) => return true,
            () = poll_fn(|context| stream.poll_reset(context)) => {}
            () = deadline_reached(self.deadline) => stream.cancel(),
        }
        false
    }

    /// Sends a part of the reply. Returns false once the client has disconnected, or the call's deadline has passed.
    pub async fn send(&mut self, stream: &mut StreamResponder, piece: Bytes) -> bool {
        self.left = self.left.saturating_sub(piece.len());
        self.replies.core.metrics.client_sent_bytes_total.add(piece.len() as u64);
        self.slice.set(piece.len().max(self.slice.bytes()));
        let began = Instant::now();
        let is_sent = tokio::select! {
            biased;
            () = deadline_reached(self.deadline) => {
                stream.cancel();
                false
            }
            is_sent = stream.send(piece) => is_sent,
        };
        if let Some(record) = &mut self.record {
            add_wait(&mut record.waited.client, began.elapsed());
        }
        is_sent
    }

    /// Sends the last part. If the reply does not have the length that its client knows, the stream is reset.
    pub async fn finish(mut self, mut stream: StreamResponder, last: Bytes) {
        if last.len() != self.left {
            tracing::error!(
                announced = self.left,
                encoded = last.len(),
                "a reply differs from its announced length and was aborted; this is a bug, please report it"
            );
            return stream.reset();
        }
        self.replies.core.metrics.grpc.unary(self.method, GrpcCode::OK);
        if self.send(&mut stream, last).await {
            stream.finish(Ok(()));
        }
    }
}

impl Drop for StreamedCall {
    fn drop(&mut self) {
        if let Some(record) = &self.record {
            let ended = EndedCall::new(&self.replies.core, self.method, record, Ok(self.bytes));
            ended.count(&self.replies.activity);
            ended.trace();
        }
    }
}

/// Records a refused login, or a call that its user may not make.
fn record_denial(audit: &Audit, method: GrpcMethod, respond: &Responder, status: &Status) {
    let denials =
        [EtcdError::PermissionDenied, EtcdError::InvalidAuthToken, EtcdError::UserEmpty, EtcdError::AuthFailed];
    let Some(error) = denials.into_iter().find(|error| error.text() == status.message) else { return };
    // An entry of the log has its own line.
    let Some(record) = respond.record().filter(|record| record.entry_index.is_none()) else { return };
    let name = if method == GrpcMethod::Authenticate { record.login_name() } else { None };
    let requester = Requester { client: record.remote(), user: record.user.clone().or(name.map(Arc::from)) };
    audit.record_denial(method.path(), &record.content(method), &requester, error);
}
