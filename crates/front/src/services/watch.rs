//! The Watch service: connects an HTTP/2 stream to the [`WatchHub`] of its thread.
//!
//! The connection's task reads the requests ([`WatchStreams`]); each stream has a task that sends its responses.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use futures_core::Stream;
use futures_util::stream::FuturesUnordered;
use kvorum_admission::{Account, Charge, Purpose};
use kvorum_api::etcdserverpb::WatchRequest;
use kvorum_api::etcdserverpb::watch_request::RequestUnion;
use kvorum_api::{Code, EtcdError, GrpcMethod};
use kvorum_auth::{Credentials, Identity};
use kvorum_store::{Access, Caller};
use kvorum_telemetry::activity::Load;
use kvorum_watch::{OutboxReceiver, Retries, StreamEnd, WatchGate, WatchHub, WatcherMemory, reason, serve_stream};
use tokio::sync::oneshot;

use crate::limits::{STREAM_BYTES, WATCH_REQUESTS_PER_TURN_MAX};
use crate::thread::{CallContext, Rounds, interruption, left_behind, refusal_while_left_behind};
use crate::transport::{Call, MessageReader, Responder, Status, StreamResponder, decode_streamed};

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
    context: Rc<CallContext>,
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
        if let Some(identity) = self.context.callers.identify_known(&self.credentials) {
            *self.caller_identity.borrow_mut() = identity;
            return None;
        }
        if !self.context.callers.is_checked(&self.credentials) {
            // Authentication is disabled, so the token cannot be checked and is ignored.
            *self.caller_identity.borrow_mut() = Ok(None);
            return None;
        }
        let context = Rc::clone(&self.context);
        let credentials = self.credentials.clone();
        Some(Box::pin(async move { context.callers.identify(&credentials).await }))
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

/// Adds the memory of one Watch stream's watchers and unread events to the account of its connection.
pub(super) struct StreamMemory {
    watchers: Charge,
    unread_bytes: usize,
    /// Whether the memory of the watchers was admitted with their call, so that none is rejected.
    is_admitted: bool,
}

impl StreamMemory {
    /// For the watchers of a Watch stream, or those that another call makes for itself.
    pub(super) fn new(account: &Rc<Account>, method: GrpcMethod) -> Box<Self> {
        // A stream was counted when it began.
        let watchers = account.charge(Purpose::Stream, if method.is_streaming() { 0 } else { STREAM_BYTES });
        Box::new(Self { watchers, unread_bytes: 0, is_admitted: method == GrpcMethod::Observe })
    }
}

impl WatcherMemory for StreamMemory {
    fn has_room(&self) -> bool {
        self.is_admitted || self.watchers.account().has_room_for_streams()
    }

    fn add(&mut self, bytes: usize) {
        self.watchers.set(self.watchers.bytes() + bytes);
    }

    fn remove(&mut self, bytes: usize) {
        self.watchers.set(self.watchers.bytes() - bytes);
    }

    fn record_unread(&mut self, bytes: usize) {
        self.watchers.account().record_unread_events(std::mem::replace(&mut self.unread_bytes, bytes), bytes);
    }
}

impl Drop for StreamMemory {
    fn drop(&mut self) {
        self.record_unread(0);
    }
}

pub struct Watch {
    pub context: Rc<CallContext>,
    pub hub: Rc<WatchHub>,
    pub rounds: Rc<Rounds>,
}

impl Watch {
    /// Starts a Watch stream, which lasts until the client disconnects, or the member stops or is left behind.
    pub fn begin(self: &Rc<Self>, call: Call, messages: MessageReader, respond: Responder, streams: &WatchStreams) {
        let account = Rc::clone(respond.account());
        let memory = StreamMemory::new(&account, call.method);
        let Some(stream) = respond.stream_of(self.context.core.history_name()) else { return };
        let (outbox, receiver) = self.hub.outbox(call.client);
        let caller_identity: CallerIdentity = Rc::new(RefCell::new(Ok(None)));
        // `Requests` is boxed, because each nested future below would otherwise reserve its full size.
        let requests = Box::new(Requests {
            messages,
            context: Rc::clone(&self.context),
            credentials: call.credentials.clone(),
            caller_identity: Rc::clone(&caller_identity),
            unidentified: None,
            requests_left: Rc::clone(&streams.requests_left),
        });
        let gate = self.gate(Rc::clone(&caller_identity));
        let watch = Rc::clone(self);
        let retries = Rc::clone(&streams.retries);
        let (ended, end) = oneshot::channel();
        streams.reading.push(Box::pin(async move {
            let core = &watch.context.core;
            let end = match refusal_while_left_behind(core).await {
                Some(status) => StreamEnd::Interrupted(status),
                None => {
                    serve_stream(Rc::clone(&watch.hub), requests, outbox, memory, gate, retries, left_behind(core))
                        .await
                }
            };
            // The task that sends the responses may have ended already.
            drop(ended.send(end));
        }));
        self.context.replies.count_stream(&call, None, &Load::ONE_CALL);
        self.rounds.spawn(account, Rc::clone(self).respond_from(call, caller_identity, stream, receiver, end));
    }

    /// Sends the outbox's responses, and finally the stream's status.
    async fn respond_from(
        self: Rc<Self>,
        call: Call,
        caller_identity: CallerIdentity,
        mut stream: StreamResponder,
        mut receiver: OutboxReceiver,
        end: oneshot::Receiver<StreamEnd<Status>>,
    ) {
        // Responses must not restart its timer.
        let mut interrupted = pin!(interruption(&self.context.core, &call));
        loop {
            let may_end = !receiver.is_inside_message();
            // One write can reach thousands of streams. Each takes its next piece only with a grant.
            let next = async {
                let bytes = stream.unless_reset(poll_fn(|context| receiver.poll_queued(context))).await?;
                let (bytes, grant) = stream.until_room(bytes).await?;
                let boundaries = stream.boundaries();
                let cut = |piece: &[u8]| boundaries.sendable_bytes(piece, bytes);
                Some((stream.unless_reset(poll_fn(|context| receiver.poll_part(bytes, cut, context))).await?, grant))
            };
            let Some((frames, _grant)) = (tokio::select! {
                next = next => next,
                status = &mut interrupted, if may_end => return stream.finish(Err(status)),
            }) else {
                return;
            };
            let Some(frames) = frames else { break };
            self.context.core.metrics.client_sent_bytes_total.add(frames.len() as u64);
            if let Ok(identity) = &*caller_identity.borrow() {
                self.context.replies.count_stream(&call, identity.as_ref(), &Load::sent(frames.len()));
            }
            if !stream.send_messages(frames, receiver.last_messages()).await {
                return;
            }
        }
        if receiver.is_broken_off() {
            return stream.refuse();
        }
        drop(receiver);
        let status = match end.await {
            Ok(StreamEnd::RequestFailed(status)) if status.code != Code::Canceled => status,
            Ok(StreamEnd::Interrupted(status)) => status,
            Ok(StreamEnd::HistoryFailed(reason)) => Status::new(Code::Unavailable, reason),
            // An `Err` means that the connection closed.
            Ok(StreamEnd::RequestFailed(_) | StreamEnd::ReceiverGone) | Err(_) => EtcdError::WatchCanceled.into(),
        };
        stream.finish(Err(status));
    }

    /// Checks whether the caller may create a watcher, as etcd does. A failure that etcd has no reason for, such as an
    /// unknown user, is reported as "permission denied".
    pub(super) fn gate(&self, caller_identity: CallerIdentity) -> Rc<WatchGate> {
        let context = Rc::clone(&self.context);
        Rc::new(move |key, range_end| {
            let identity = caller_identity.borrow().clone().map_err(reason)?;
            if let Some(auth) = context.callers.auth() {
                let caller = identity.as_ref().map_or(Caller::NOBODY, Identity::caller);
                auth.check_keys(caller, Access::Read, key, range_end).map_err(reason)?;
            }
            Ok(identity.map(|identity| identity.user))
        })
    }
}
