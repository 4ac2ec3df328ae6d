//! The Watch service: connects an HTTP/2 stream to the [`WatchHub`](kvorum_watch::WatchHub) of its thread, and the hub
//! to the store's history.
//!
//! The connection's task reads the requests ([`WatchStreams`]); each stream has a task that sends its responses.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures_core::Stream;
use futures_util::stream::FuturesUnordered;
use kvorum_api::etcdserverpb::WatchRequest;
use kvorum_api::etcdserverpb::watch_request::RequestUnion;
use kvorum_api::{Code, EtcdError};
use kvorum_auth::{Credentials, Identity};
use kvorum_store::event::key_of;
use kvorum_store::{Access, Caller, HistoryError, KvBytes, ReadError, Reader};
use kvorum_telemetry::activity::Load;
use kvorum_watch::{
    HeaderSource, HistoryFailure, HistoryFuture, HistorySource, HistoryWindow, OutboxReceiver, PreviousRequest,
    Retries, StreamEnd, WatchGate, WatchPermits, reason, serve_stream,
};
use tokio::sync::oneshot;

use super::Call;
use crate::front::transport::grpc::{MessageReader, Responder, Status, StreamResponder, decode_streamed};
use crate::front::worker::Worker;
use crate::limits::WATCH_REQUESTS_PER_TURN_MAX;
use crate::member::core::Core;

/// The request halves of one connection's Watch streams. The connection's task reads them at the end of the turn in
/// which it received the client's bytes; proposals of that turn are made afterwards. So a watch sees a put that was
/// sent after it on the same connection, even if the client did not wait for the watch to be created.
#[derive(Default)]
pub struct WatchStreams {
    reading: FuturesUnordered<Pin<Box<dyn Future<Output = ()>>>>,
    /// How many more requests may be read in this turn.
    requests_left: Rc<Cell<usize>>,
    retries: Rc<RefCell<Retries>>,
}

impl WatchStreams {
    /// Reads requests that have arrived. Must be called in every turn of the connection; wakes the connection if there
    /// are more.
    pub fn poll(&mut self, context: &mut Context<'_>) {
        if self.reading.is_empty() {
            return;
        }
        self.requests_left.set(WATCH_REQUESTS_PER_TURN_MAX);
        while let Poll::Ready(Some(())) = Pin::new(&mut self.reading).poll_next(context) {}
    }
}

/// The stream's caller, as last identified.
pub(super) type CallerIdentity = Rc<RefCell<Result<Option<Identity>, EtcdError>>>;

type PendingIdentity = Pin<Box<dyn Future<Output = Result<Option<Identity>, EtcdError>>>>;

/// The decoded requests of a stream. The caller is identified before each request that creates a watcher.
struct Requests {
    messages: MessageReader,
    worker: Rc<Worker>,
    credentials: Credentials,
    caller_identity: CallerIdentity,
    /// A request that waits until its caller is identified.
    unidentified: Option<(WatchRequest, PendingIdentity)>,
    /// See [`WatchStreams`].
    requests_left: Rc<Cell<usize>>,
}

impl Requests {
    fn identify(&self, request: &WatchRequest) -> Option<PendingIdentity> {
        let creates = matches!(request.request_union, Some(RequestUnion::CreateRequest(_)));
        if !creates {
            return None;
        }
        if let Some(identity) = self.worker.identify_known(&self.credentials) {
            *self.caller_identity.borrow_mut() = identity;
            return None;
        }
        if self.worker.reader.auth_generation() == 0 {
            // Authentication is disabled, so the token cannot be checked and is ignored.
            *self.caller_identity.borrow_mut() = Ok(None);
            return None;
        }
        let (worker, credentials) = (Rc::clone(&self.worker), self.credentials.clone());
        Some(Box::pin(async move { worker.identify(&credentials).await }))
    }
}

impl Stream for Requests {
    type Item = Result<WatchRequest, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        loop {
            if let Some((request, mut identifying)) = self.unidentified.take() {
                let Poll::Ready(identity) = identifying.as_mut().poll(context) else {
                    self.unidentified = Some((request, identifying));
                    return Poll::Pending;
                };
                *self.caller_identity.borrow_mut() = identity;
                return Poll::Ready(Some(Ok(request)));
            }
            let Some(left) = self.requests_left.get().checked_sub(1) else {
                context.waker().wake_by_ref();
                return Poll::Pending;
            };
            let message = ready!(self.messages.poll_message(context));
            self.requests_left.set(left);
            let request = message.map(|message| message.and_then(decode_streamed::<WatchRequest>));
            let Some(Ok(request)) = request else { return Poll::Ready(request) };
            match self.identify(&request) {
                None => return Poll::Ready(Some(Ok(request))),
                Some(identifying) => self.unidentified = Some((request, identifying)),
            }
        }
    }
}

/// Starts a Watch stream, which lasts until the client disconnects or the member stops.
pub fn begin(worker: &Rc<Worker>, call: Call, messages: MessageReader, respond: Responder, streams: &WatchStreams) {
    let Some(stream) = respond.stream() else { return };
    let (outbox, receiver) = worker.hub.outbox(call.client);
    let caller_identity: CallerIdentity = Rc::new(RefCell::new(Ok(None)));
    let requests = Requests {
        messages,
        worker: Rc::clone(worker),
        credentials: call.credentials.clone(),
        caller_identity: Rc::clone(&caller_identity),
        unidentified: None,
        requests_left: Rc::clone(&streams.requests_left),
    };
    let service = serve_stream(
        Rc::clone(&worker.hub),
        requests,
        outbox,
        gate(worker, Rc::clone(&caller_identity)),
        Rc::clone(&streams.retries),
    );
    let (ended, end) = oneshot::channel();
    streams.reading.push(Box::pin(async move {
        // The task that sends the responses may have ended already.
        drop(ended.send(service.await));
    }));
    worker.count_stream(&call, None, &Load::ONE_CALL);
    tokio::task::spawn_local(respond_from(Rc::clone(worker), call, caller_identity, stream, receiver, end));
}

/// Sends the outbox's responses, and finally the stream's status.
async fn respond_from(
    worker: Rc<Worker>,
    call: Call,
    caller_identity: CallerIdentity,
    mut stream: StreamResponder,
    mut receiver: OutboxReceiver,
    end: oneshot::Receiver<StreamEnd<Status>>,
) {
    let mut stop = worker.core.lifecycle.watch_stop();
    // Responses must not restart its timer.
    let mut leader_lost = pin!(super::leader_lost(&worker.core, &call));
    loop {
        let frames = tokio::select! {
            frames = poll_fn(|context| receiver.poll_next(context)) => frames,
            () = poll_fn(|context| stream.poll_reset(context)) => return,
            () = super::deadline_reached(call.deadline) => return stream.finish(Err(Status::deadline_exceeded())),
            () = &mut leader_lost => return stream.finish(Err(EtcdError::NoLeader.into())),
            _ = stop.wait_for(|stopping| *stopping) => return stream.finish(Err(EtcdError::Stopped.into())),
        };
        let Some(frames) = frames else { break };
        worker.core.metrics.client_sent_bytes_total.add(frames.len() as u64);
        if let Ok(identity) = &*caller_identity.borrow() {
            worker.count_stream(&call, identity.as_ref(), &Load::sent(frames.len()));
        }
        if !stream.send_messages(frames, receiver.last_messages()).await {
            return;
        }
    }
    drop(receiver);
    let status = match end.await {
        Ok(StreamEnd::RequestFailed(status)) if status.code != Code::Canceled => status,
        Ok(StreamEnd::HistoryFailed(reason)) => Status::new(Code::Unavailable, reason),
        // An `Err` means that the connection closed.
        Ok(StreamEnd::RequestFailed(_) | StreamEnd::ReceiverGone) | Err(_) => EtcdError::WatchCanceled.into(),
    };
    stream.finish(Err(status));
}

/// Checks whether the caller may create a watcher, as etcd does. A failure that etcd has no reason for, such as an
/// unknown user, is reported as "permission denied".
pub(super) fn gate(worker: &Rc<Worker>, caller_identity: CallerIdentity) -> Rc<WatchGate> {
    let worker = Rc::clone(worker);
    Rc::new(move |key, range_end| {
        let identity = caller_identity.borrow().clone().map_err(reason)?;
        if let Some(auth) = worker.auth() {
            let caller = identity.as_ref().map_or(Caller::NOBODY, Identity::caller);
            auth.check_keys(caller, Access::Read, key, range_end).map_err(reason)?;
        }
        Ok(identity.map(|identity| identity.user))
    })
}

/// Answers permission checks from the store.
pub struct StorePermits(pub Reader);

impl WatchPermits for StorePermits {
    fn generation(&self) -> u64 {
        self.0.auth_generation()
    }

    fn permits(&self, user: Option<&str>, key: &[u8], range_end: &[u8]) -> bool {
        self.0.auth().permits(user.unwrap_or_default(), Access::Read, key, range_end)
    }
}

/// Supplies the fields of the response headers.
pub struct CoreHeader(pub Arc<Core>);

impl HeaderSource for CoreHeader {
    fn cluster_id(&self) -> u64 {
        self.0.config.cluster_id
    }

    fn member_id(&self) -> u64 {
        self.0.config.member_id
    }

    fn raft_term(&self) -> u64 {
        #[cfg(test)]
        self.0.panic_points.strike(crate::member::panic_points::PanicPoint::WatchHeader);
        self.0.term()
    }
}

/// Reads the store's history on the thread's reader pool.
pub struct StoreHistory(pub Reader);

impl HistorySource for StoreHistory {
    fn history(&self, from: i64, revisions_max: usize) -> HistoryFuture<HistoryWindow> {
        let reader = self.0.clone();
        read(move || match reader.history(from, revisions_max) {
            Ok(history) => Ok(HistoryWindow { batches: history.batches, next: history.next }),
            Err(HistoryError::Compacted(revision)) => Err(HistoryFailure::Compacted(revision)),
            Err(HistoryError::Backend(error)) => Err(HistoryFailure::Backend(error.to_string())),
        })
    }

    fn previous_values(&self, requests: Vec<PreviousRequest>) -> HistoryFuture<Vec<Option<KvBytes>>> {
        let reader = self.0.clone();
        read(move || requests.iter().map(|request| previous_value(&reader, request)).collect())
    }
}

fn previous_value(reader: &Reader, request: &PreviousRequest) -> Result<Option<KvBytes>, HistoryFailure> {
    // Not read through `request.stored`: etcd omits values from before the compaction, even if they still exist.
    match reader.value_before(key_of(&request.kv), request.revision) {
        Ok(value) => Ok(value),
        // etcd omits `prev_kv` if it is compacted.
        Err(ReadError::Compacted | ReadError::FutureRevision) => Ok(None),
        Err(ReadError::Backend(error)) => Err(HistoryFailure::Backend(error.to_string())),
    }
}

fn read<T: Send + 'static>(work: impl FnOnce() -> Result<T, HistoryFailure> + Send + 'static) -> HistoryFuture<T> {
    let task = tokio::task::spawn_blocking(work);
    Box::pin(async move { task.await.map_err(|error| HistoryFailure::Backend(error.to_string()))? })
}
