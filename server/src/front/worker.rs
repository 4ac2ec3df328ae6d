//! The state of a connection thread: a single-threaded runtime, its connections, and their calls that wait for the log.
//! All of it stays on this thread; other threads reach it through its mailbox and the watch publisher.

use std::cell::{Cell, RefCell};
use std::collections::{HashMap, HashSet};
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::{HeaderMap, HeaderValue};
use kvorum_api::kvorumpb::LaggingWatcher;
use kvorum_api::{EtcdError, GrpcMethod};
use kvorum_auth::{Credentials, Identity, VerifiedToken, matrix};
use kvorum_replica::Outcome;
use kvorum_replica::requests::Proposal;
use kvorum_store::{Access, AuthState, Reader};
use kvorum_telemetry::activity::{CallNames, Load, StageTimes, ThreadActivity};
use kvorum_telemetry::audit::{Audit, Requester};
use kvorum_telemetry::metrics::{GrpcCode, RequestDurations, RequestType};
use kvorum_telemetry::traces::CallTrace;
use kvorum_watch::WatchHub;
use slab::Slab;
use tokio::sync::Semaphore;

use crate::front::resources::Resources;
use crate::front::services::kv::pending_reply::{self, ReplyOwner};
use crate::front::thread::ended_call::EndedCall;
use crate::front::transport::call::Call;
use crate::front::transport::call_record::{CallRecord, add_wait};
use crate::front::transport::grpc::{Responder, Status, StreamResponder, begin_frame, finish_frame};
use crate::front::transport::stream_meter::StreamMeter;
use crate::limits::{LAGGING_WATCHERS_MAX, LONG_RANGES_PER_THREAD, PROVEN_TOKENS_MAX, RENEWAL_GROUPS_PER_THREAD};
use crate::member::core::turns::CountedThread;
use crate::member::core::{Core, Waiter};
use crate::member::hashes::HashTurns;
use crate::member::mailbox::Reply;

/// A unary call that waits for its log entry to be applied. Only the replica's reply ends it, also at its deadline.
struct PendingCall {
    respond: Responder,
    deadline: Instant,
    method: GrpcMethod,
    /// A physical compaction is answered only when its revisions are gone.
    physical_compaction: bool,
}

/// The continuation of a linearizable read: runs with the time that it waited, once the read may be served or with the
/// error.
type ReadAction = Box<dyn FnOnce(&Rc<Worker>, Duration, Result<(), Status>)>;

struct PendingRead {
    deadline: Option<Instant>,
    action: ReadAction,
}

/// Users, roles and permissions, with a reference count of this thread's own. A count shared by all threads would move
/// between CPU cores with every call.
pub type ThreadAuth = Rc<Arc<AuthState>>;

pub struct Worker {
    pub core: Arc<Core>,
    pub reader: Reader,
    pub hub: Rc<WatchHub>,
    pub resources: Arc<Resources>,
    index: usize,
    gathered_proposals: RefCell<Vec<Proposal<Waiter>>>,
    /// Their clients by request id, for the audit file.
    gathered_requesters: RefCell<Vec<(u64, Requester)>>,
    gathered_reads: RefCell<Vec<PendingRead>>,
    flusher: Cell<Option<Waker>>,
    pending: RefCell<Slab<PendingCall>>,
    /// Batches of reads that wait for confirmation, one batch for each turn, and when each began to wait.
    pending_reads: RefCell<Slab<(Instant, Vec<PendingRead>)>>,
    /// Verified tokens, by header value. Each use checks again that the token is still valid.
    verified_tokens: RefCell<HashMap<HeaderValue, VerifiedToken>>,
    /// The cached users, roles and permissions, with their generation.
    auth: RefCell<(u64, ThreadAuth)>,
    /// Bytes buffered for all connections of the thread, see [`crate::front::transport::buffered_bytes`].
    pub buffered_bytes: Rc<Cell<usize>>,
    /// Limits how many replies of several slices are built at the same time.
    pub long_ranges: Arc<Semaphore>,
    /// Limits the renewals that keep-alive streams hold.
    pub renewal_groups: Semaphore,
    pub hashes: HashTurns,
    durations: Arc<RequestDurations>,
    activity: RefCell<ThreadActivity>,
}

/// How often the thread looks for calls whose deadline has passed.
const SWEEP_INTERVAL: Duration = Duration::from_millis(500);

/// A linearizable read that waits longer for its confirmation counts as slow, as in etcd.
const SLOW_READ_INDEX: Duration = Duration::from_millis(500);

/// What [`Worker::propose`] needs to know about a call.
pub struct CallMeta {
    pub method: GrpcMethod,
    pub request_type: RequestType,
    pub deadline: Option<Instant>,
}

/// A call whose reply is sent at the client's pace.
pub struct StreamedCall<'a> {
    worker: &'a Worker,
    method: GrpcMethod,
    record: Option<Box<CallRecord>>,
    bytes: usize,
}

impl StreamedCall<'_> {
    /// Sends a part of the reply. Returns false once the client has disconnected.
    pub async fn send(&mut self, stream: &mut StreamResponder, piece: Bytes) -> bool {
        let began = Instant::now();
        let is_sent = stream.send(piece).await;
        if let Some(record) = &mut self.record {
            add_wait(&mut record.waited.client, began.elapsed());
        }
        is_sent
    }

    /// Counts the call in the metrics once its reply is complete; `bytes` are those not counted before.
    pub fn record_success(&self, bytes: usize) {
        self.worker.record_success(self.method, bytes);
    }
}

impl Drop for StreamedCall<'_> {
    fn drop(&mut self) {
        if let Some(record) = &self.record {
            let ended = EndedCall::new(&self.worker.core, self.method, record, Ok(self.bytes));
            ended.count(&self.worker.activity);
            ended.trace();
        }
    }
}

/// The client whose call `respond` answers. Parts of a call are made for the client of the whole.
pub fn requester(respond: &Responder) -> Option<Requester> {
    match respond.record() {
        Some(record) => Some(Requester { client: record.remote(), user: record.user.clone() }),
        None => Requester::current(),
    }
}

/// Records a refused login, or a call that its user may not make.
fn note_denial(audit: &Audit, method: GrpcMethod, respond: &Responder, status: &Status) {
    let denials =
        [EtcdError::PermissionDenied, EtcdError::InvalidAuthToken, EtcdError::UserEmpty, EtcdError::AuthFailed];
    let Some(error) = denials.into_iter().find(|error| error.text() == status.message) else { return };
    // An entry of the log has its own line.
    let Some(record) = respond.record().filter(|record| record.entry_index == 0) else { return };
    let name = if method == GrpcMethod::Authenticate { record.login_name() } else { None };
    let requester = Requester { client: record.remote(), user: record.user.clone().or(name.map(Arc::from)) };
    audit.note_denial(method.path(), &record.content(method), &requester, error);
}

impl Worker {
    pub fn new(core: Arc<Core>, resources: Arc<Resources>, index: usize, hub: Rc<WatchHub>) -> Rc<Self> {
        let reader = core.reader.clone();
        let durations = core.metrics.durations.for_thread();
        Rc::new(Self {
            core,
            reader,
            hub,
            resources,
            index,
            gathered_proposals: RefCell::default(),
            gathered_requesters: RefCell::default(),
            gathered_reads: RefCell::default(),
            flusher: Cell::default(),
            pending: RefCell::default(),
            pending_reads: RefCell::default(),
            verified_tokens: RefCell::default(),
            auth: RefCell::default(),
            buffered_bytes: Rc::default(),
            long_ranges: Arc::new(Semaphore::new(LONG_RANGES_PER_THREAD)),
            renewal_groups: Semaphore::new(RENEWAL_GROUPS_PER_THREAD),
            hashes: HashTurns::default(),
            durations,
            activity: RefCell::new(ThreadActivity::new(index as u64)),
        })
    }

    /// Starts the thread's background tasks.
    pub fn spawn_tasks(self: &Rc<Self>) {
        for task in self.hub.tasks() {
            let core = Arc::clone(&self.core);
            tokio::task::spawn_local(async move {
                let _guard = core.guard();
                task.await;
            });
        }
        let worker = Rc::clone(self);
        tokio::task::spawn_local(async move {
            let _guard = worker.core.guard();
            loop {
                worker.wait_for_gathered().await;
                #[cfg(test)]
                worker.core.panic_points.strike(crate::member::panic_points::PanicPoint::Flusher);
                worker.flush();
            }
        });
        let worker = Rc::clone(self);
        tokio::task::spawn_local(async move {
            let _guard = worker.core.guard();
            loop {
                let mailbox = worker.core.mailbox(worker.index);
                let mail = std::future::poll_fn(|context| mailbox.poll_take(context)).await;
                worker.complete(mail.replies);
                worker.serve_reads(mail.reads);
            }
        });
        let worker = Rc::clone(self);
        tokio::task::spawn_local(async move {
            let _guard = worker.core.guard();
            let mut interval = tokio::time::interval(SWEEP_INTERVAL);
            loop {
                interval.tick().await;
                worker.sweep();
                worker.collect_activity();
                worker.core.records.turns.count(CountedThread::Connections(worker.index));
            }
        });
    }

    /// Decides whether a call with these headers is traced.
    pub fn begin_trace(&self, method: GrpcMethod, headers: &HeaderMap) -> Option<Box<CallTrace>> {
        self.resources.traces.as_ref()?.begin(method, headers)
    }

    /// Users, roles and permissions; `None` while authentication is disabled.
    pub fn auth(&self) -> Option<ThreadAuth> {
        let generation = self.reader.auth_generation();
        if generation == 0 {
            return None;
        }
        let mut cached = self.auth.borrow_mut();
        if cached.0 != generation {
            // The state may be newer than `generation`; then the next call reads it once more.
            *cached = (generation, Rc::new(self.reader.auth()));
        }
        Some(Rc::clone(&cached.1))
    }

    /// The caller with these credentials, if that can be determined without waiting.
    pub fn identify_known(&self, credentials: &Credentials) -> Option<Result<Option<Identity>, EtcdError>> {
        let revision = self.auth().map_or(0, |auth| auth.revision());
        let Some(token) = credentials.token_header() else {
            return Some(Ok(kvorum_auth::certified(credentials, revision)));
        };
        let mut verified_tokens = self.verified_tokens.borrow_mut();
        let identity = self.core.authenticator.confirm(self.core.now(), verified_tokens.get(token)?, revision);
        if identity.is_none() {
            verified_tokens.remove(token);
        }
        identity.map(|identity| Ok(Some(identity)))
    }

    /// The caller with these credentials; `None` for an anonymous caller. An invalid token is an error.
    pub async fn identify(&self, credentials: &Credentials) -> Result<Option<Identity>, EtcdError> {
        if let Some(known) = self.identify_known(credentials) {
            return known;
        }
        let (Some(header), Some(token)) = (credentials.token_header(), credentials.token()) else { return Ok(None) };
        let (now, timeout) = (self.core.now(), self.core.config.request_timeout);
        let verified_token = self.core.authenticator.prove(now, timeout, token).await.inspect_err(|error| {
            self.core.authenticator.refusals.report(|repeated| {
                let token_fingerprint = kvorum_auth::fingerprint(token);
                tracing::warn!(token_fingerprint, error = error.text(), repeated, "invalid auth token");
            });
        })?;
        let revision = self.auth().map_or(0, |auth| auth.revision());
        let identity = self.core.authenticator.confirm(self.core.now(), &verified_token, revision);
        let mut known = self.verified_tokens.borrow_mut();
        if known.len() >= PROVEN_TOKENS_MAX {
            known.clear();
        }
        known.insert(header.clone(), verified_token);
        identity.map(Some).ok_or(EtcdError::InvalidAuthToken)
    }

    /// Sets the call's identity, and checks what [`matrix`] requires of the caller of this method.
    pub fn admit(&self, call: &mut Call, identity: Option<Identity>, message: &[u8]) -> Result<(), EtcdError> {
        call.identity = identity;
        let Some(auth) = self.auth() else { return Ok(()) };
        matrix::check_door(&auth, call.method, call.identity.as_ref().map(Identity::caller), message)
    }

    /// Checks the caller's permission for these keys.
    pub fn check_keys(&self, call: &Call, access: Access, key: &[u8], range_end: &[u8]) -> Result<(), EtcdError> {
        self.auth().map_or(Ok(()), |auth| auth.check_keys(call.caller(), access, key, range_end))
    }

    /// Called after a read: fails if users, roles or permissions changed since the caller was identified.
    pub fn check_auth_revision(&self, call: &Call) -> Result<(), EtcdError> {
        let Some(identity) = &call.identity else { return Ok(()) };
        let revision = self.auth().map_or_else(|| self.reader.auth().revision(), |auth| auth.revision());
        if identity.revision == 0 || identity.revision == revision { Ok(()) } else { Err(EtcdError::AuthOldRevision) }
    }

    /// Proposes an encoded request; the call is answered when the entry is applied. Proposals of one turn of the event
    /// loop form a batch.
    pub fn propose(&self, request_id: u64, data: Bytes, mut respond: Responder, meta: &CallMeta, physical: bool) {
        if let Some(error) = self.core.write_refusal() {
            return self.finish(meta.method, respond, Err(error.into()));
        }
        if data.len() > self.core.config.max_request_bytes {
            return self.finish(meta.method, respond, Err(EtcdError::RequestTooLarge.into()));
        }
        if self.core.audit.is_some() {
            self.gathered_requesters.borrow_mut().extend(requester(&respond).map(|requester| (request_id, requester)));
        }
        respond.measure_as(meta.request_type);
        // A call that has not waited for its login began a moment ago, which saves reading the clock.
        let now =
            respond.record().filter(|record| record.waited.login == 0).map_or_else(Instant::now, |record| record.began);
        let server_deadline = now + self.core.config.request_timeout;
        let deadline = meta.deadline.map_or(server_deadline, |deadline| deadline.min(server_deadline));
        let slot = self.pending.borrow_mut().insert(PendingCall {
            respond,
            deadline,
            method: meta.method,
            physical_compaction: physical,
        });
        let waiter = Waiter::Slot { worker: self.index, slot };
        let deadline = self.core.deadline_at(deadline);
        self.gathered_proposals.borrow_mut().push(Proposal { id: request_id, data, deadline, waiter });
        self.wake_flusher();
    }

    fn wake_flusher(&self) {
        if let Some(waker) = self.flusher.take() {
            waker.wake();
        }
    }

    /// Runs `read` once a linearizable read may be served, or with an error; immediately if the leader is already
    /// confirmed. Reads of one turn of the event loop are confirmed together.
    pub fn linearize(
        self: &Rc<Self>,
        deadline: Option<Instant>,
        read: impl FnOnce(&Rc<Self>, Duration, Result<(), Status>) + 'static,
    ) {
        if self.core.is_linearized() {
            return read(self, Duration::ZERO, Ok(()));
        }
        self.gathered_reads.borrow_mut().push(PendingRead { deadline, action: Box::new(read) });
        self.wake_flusher();
    }

    /// Completes at the end of the turn in which the first proposal or read was gathered: tasks that are already awake
    /// run first.
    async fn wait_for_gathered(&self) {
        std::future::poll_fn(|context| {
            if self.gathered_proposals.borrow().is_empty() && self.gathered_reads.borrow().is_empty() {
                self.flusher.set(Some(context.waker().clone()));
                return Poll::Pending;
            }
            Poll::Ready(())
        })
        .await;
    }

    fn flush(self: &Rc<Self>) {
        if !self.gathered_proposals.borrow().is_empty() {
            self.flush_proposals();
        }
        let reads = std::mem::take(&mut *self.gathered_reads.borrow_mut());
        if !reads.is_empty() {
            let batch = self.pending_reads.borrow_mut().insert((Instant::now(), reads));
            self.core.read(Waiter::Reads { worker: self.index, batch });
        }
    }

    fn serve_reads(self: &Rc<Self>, batches: Vec<(usize, Result<(), EtcdError>)>) {
        for (batch, confirmed) in batches {
            let (began, reads) = self.pending_reads.borrow_mut().remove(batch);
            let waited = began.elapsed();
            if waited > SLOW_READ_INDEX {
                self.core.metrics.slow_read_indexes_total.increment();
            }
            for read in reads {
                (read.action)(self, waited, confirmed.map_err(Status::from));
            }
        }
    }

    fn flush_proposals(self: &Rc<Self>) {
        if let Some(audit) = &self.core.audit {
            audit.requesters.note(self.gathered_requesters.borrow_mut().drain(..));
        }
        self.core.propose_all(&mut self.gathered_proposals.borrow_mut());
    }

    fn complete(self: &Rc<Self>, replies: Vec<Reply>) {
        for Reply { slot, outcome, entry_index } in replies {
            let mut call = self.pending.borrow_mut().remove(slot);
            call.respond.note_entry(entry_index);
            self.answer(call, outcome);
        }
    }

    fn answer(self: &Rc<Self>, mut call: PendingCall, outcome: Outcome) {
        let applied = match outcome {
            Ok(applied) => applied,
            Err(error) => return self.finish(call.method, call.respond, Err(error.into())),
        };
        if let Some(pending) = applied.pending {
            let owner = ReplyOwner::AppliedEntry { method: call.method, deadline: call.deadline };
            return pending_reply::answer(self, owner, *pending, call.respond);
        }
        call.respond.note_reply(&applied.reply);
        let header = self.core.header(applied.revision);
        let mut frame = begin_frame(applied.reply.encoded_len(&header));
        applied.reply.encode(&header, &mut frame);
        let frame = finish_frame(frame);
        if !call.physical_compaction {
            return self.finish(call.method, call.respond, Ok(frame));
        }
        let worker = Rc::clone(self);
        tokio::task::spawn_local(async move {
            let finished = worker.core.backend.wait_for_compaction(|| worker.core.is_stopping());
            // It may take minutes, so only the caller sets a limit.
            let finished = call.respond.unless_canceled(finished).await.unwrap_or(Err(EtcdError::Timeout));
            worker.finish(call.method, call.respond, finished.map(|()| frame).map_err(Status::from));
        });
    }

    /// Answers a unary call and counts it in the metrics.
    pub fn finish(&self, method: GrpcMethod, respond: Responder, result: Result<Bytes, Status>) {
        match result {
            Ok(frame) => {
                self.note_success(method, &respond, frame.len());
                respond.reply(frame);
            }
            Err(status) => {
                if respond.record().is_some() {
                    self.core.metrics.grpc.unary(method, GrpcCode::from_number(status.code as i32));
                }
                if let Some(audit) = &self.core.audit {
                    note_denial(audit, method, &respond, &status);
                }
                self.note_end(method, &respond, Err(&status));
                respond.fail(&status);
            }
        }
    }

    fn note_success(&self, method: GrpcMethod, respond: &Responder, bytes: usize) {
        if respond.record().is_some() {
            self.record_success(method, bytes);
        }
        self.note_end(method, respond, Ok(bytes));
    }

    /// Counts a successful call in the metrics.
    pub fn record_success(&self, method: GrpcMethod, bytes: usize) {
        self.core.metrics.grpc.unary(method, GrpcCode::OK);
        self.core.metrics.client_sent_bytes_total.add(bytes as u64);
    }

    /// Counts a call that ends, and logs it if it was slow.
    fn note_end(&self, method: GrpcMethod, respond: &Responder, result: Result<usize, &Status>) {
        let Some(record) = respond.record() else { return };
        let ended = EndedCall::new(&self.core, method, record, result);
        ended.observe(&self.durations);
        ended.log_if_slow();
        ended.count(&self.activity);
        ended.trace();
    }

    /// Begins a reply that is sent at the client's pace: for the metrics and the log the call ends now, for the member's
    /// records when the result is dropped.
    pub fn begin_streamed(&self, method: GrpcMethod, respond: &mut Responder, bytes: usize) -> StreamedCall<'_> {
        let record = respond.take_record();
        if let Some(record) = &record {
            let ended = EndedCall::new(&self.core, method, record, Ok(bytes));
            ended.observe(&self.durations);
            ended.log_if_slow();
        }
        StreamedCall { worker: self, method, record, bytes }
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

    /// Adds what this thread has counted to the member's records.
    pub fn collect_activity(&self) {
        let lagging = self.hub.lagging(LAGGING_WATCHERS_MAX).into_iter().map(|watcher| LaggingWatcher {
            client: watcher.client.map(|client| client.to_string()).unwrap_or_default(),
            user: watcher.user.as_deref().unwrap_or_default().to_owned(),
            key: Bytes::from_owner(watcher.key),
            range_end: watcher.range_end.into(),
            behind: watcher.behind,
        });
        let counted = &mut self.activity.borrow_mut();
        self.core.records.activity.collect(self.core.now(), self.index, counted, lagging.collect());
    }

    /// Answers a read with a message in several pieces and counts it; refuses if the client leaves too much unread.
    pub fn finish_pieces(&self, method: GrpcMethod, respond: Responder, pieces: Vec<Bytes>) {
        if respond.is_full() {
            return self.finish(method, respond, Err(EtcdError::RequestTooManyRequests.into()));
        }
        self.note_success(method, &respond, pieces.iter().map(Bytes::len).sum());
        respond.reply_pieces(pieces);
    }

    /// Fails reads whose deadline has passed, and withdraws canceled writes that still wait for a leader.
    fn sweep(self: &Rc<Self>) {
        let now = Instant::now();
        let mut late_reads = Vec::new();
        for (_, (began, reads)) in &mut *self.pending_reads.borrow_mut() {
            let is_late = |read: &mut PendingRead| read.deadline.is_some_and(|deadline| deadline <= now);
            late_reads.extend(reads.extract_if(.., is_late).map(|read| (*began, read)));
        }
        for (began, read) in late_reads {
            (read.action)(self, now.duration_since(began), Err(Status::deadline_exceeded()));
        }
        if self.core.raft().held_requests() > 0 {
            let mut pending = self.pending.borrow_mut();
            let canceled: HashSet<usize> =
                pending.iter_mut().filter_map(|(slot, call)| call.respond.is_abandoned().then_some(slot)).collect();
            let has_left = |waiter: &Waiter| matches!(waiter, Waiter::Slot { worker, slot } if *worker == self.index && canceled.contains(slot));
            self.core.with_raft(|raft, _, output| raft.withdraw(has_left, output));
        }
    }
}
