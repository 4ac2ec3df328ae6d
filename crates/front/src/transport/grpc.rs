//! gRPC over the `h2` crate: five-byte message frames, statuses, and the responders for unary calls and streams. This
//! module knows nothing about individual services.

use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::{Buf, Bytes};
use futures_core::Stream;
use h2::SendStream;
use http::{HeaderMap, HeaderValue};
use kvorum_admission::{Account, Charge, Grant, Pool, Purpose};
use kvorum_api::descriptors::Described;
use kvorum_api::framing::head;
use kvorum_api::tickets::FINAL_HEADER;
use kvorum_api::{Code, GrpcMethod, HistoryName};
use kvorum_net::bodies::Bodies;
use kvorum_net::grpc::{CONTENT_TYPE, MessageFrames, append_status, head_of, trailers};
use kvorum_store::{Header, Reply};
use kvorum_telemetry::audit::Requester;
use kvorum_telemetry::metrics::{GrpcCode, Metrics};
use kvorum_telemetry::traces::StreamTrace;

use super::call_record::CallRecord;
use super::incomplete_message::IncompleteMessage;
use super::inflate_turns::{InflateTurns, Turn};
use super::message_boundaries::MessageBoundaries;
use super::payload::Payload;
use super::receive_windows::WideningBody;
use super::reply_channel::{ReplyReceiver, ReplySender, reply_channel};
use super::stream_meter::StreamMeter;
use crate::limits::COUNTED_REQUEST_BYTES_MIN;

pub use kvorum_api::framing::{HEAD_BYTES, frame_of};
pub use kvorum_api::status::{MESSAGE_BYTES_MAX, Status};

/// Starts a frame: reserves its head. The message is appended by the caller.
pub fn begin_frame(capacity: usize) -> Vec<u8> {
    let mut frame = Vec::with_capacity(HEAD_BYTES + capacity);
    frame.extend_from_slice(&[0; HEAD_BYTES]);
    frame
}

/// Completes the head that `begin_frame` reserved.
pub fn finish_frame(frame: Vec<u8>) -> Bytes {
    let message_bytes = frame.len() - HEAD_BYTES;
    finish_head(frame, message_bytes)
}

/// As [`finish_frame`], for a message of `message_bytes` that continues in further pieces.
pub fn finish_head(mut frame: Vec<u8>, message_bytes: usize) -> Bytes {
    frame[..HEAD_BYTES].copy_from_slice(&head(message_bytes));
    Bytes::from(frame)
}

/// Frames a reply of the store.
pub fn frame_of_reply(header: &Header, reply: &Reply) -> Bytes {
    let mut frame = begin_frame(reply.encoded_len(header));
    reply.encode(header, &mut frame);
    finish_frame(frame)
}

/// The response half of a unary call.
pub struct Responder {
    receiver: Receiver,
    account: Rc<Account>,
    /// `None` for a part of another call, see [`Self::for_part`].
    /// Boxed, because a responder is moved several times.
    record: Option<Box<CallRecord>>,
    /// Only for streaming calls.
    meter: Option<Box<StreamMeter>>,
    /// See [`Self::count_request`].
    request: Option<Box<Charge>>,
}

/// Where the response to a unary call goes.
enum Receiver {
    Connection {
        respond: h2::server::SendResponse<Payload>,
        head: ResponseHead,
    },
    Member(ReplySender),
    /// The client has canceled the call, so the call's HTTP/2 stream was dropped. h2 frees the memory of a closed
    /// connection only when all its streams are dropped.
    Gone,
}

/// The headers of a response.
struct ResponseHead {
    content_type: HeaderValue,
    /// Boxed, because few responses have any.
    further: Option<Box<HeaderMap>>,
    /// See [`Responder::mark_errors`].
    is_error_final: Option<bool>,
}

impl ResponseHead {
    #[inline]
    fn build(self) -> http::Response<()> {
        let mut response = head_of(self.content_type);
        if let Some(further) = self.further {
            response.headers_mut().extend(*further);
        }
        response
    }
}

impl Responder {
    /// `content_type` defaults to `application/grpc`. Reply bytes count towards `account` until they are sent.
    pub fn new(
        respond: h2::server::SendResponse<Payload>,
        content_type: Option<HeaderValue>,
        account: &Rc<Account>,
        record: CallRecord,
    ) -> Self {
        let content_type = content_type.unwrap_or(CONTENT_TYPE);
        let head = ResponseHead { content_type, further: None, is_error_final: None };
        Self {
            receiver: Receiver::Connection { respond, head },
            account: Rc::clone(account),
            record: Some(Box::new(record)),
            meter: None,
            request: None,
        }
    }

    /// For a call that the member makes to its own services on behalf of a client.
    pub fn for_member(account: &Rc<Account>, record: CallRecord) -> (Self, ReplyReceiver) {
        let (responder, receiver) = Self::for_part(account);
        (Self { record: Some(Box::new(record)), ..responder }, receiver)
    }

    /// A responder for an internal sub-request, such as the Txn behind Lock. The metrics count only the outer call.
    pub fn for_part(account: &Rc<Account>) -> (Self, ReplyReceiver) {
        let (sender, replies) = reply_channel(account);
        let receiver = Receiver::Member(sender);
        let account = Rc::clone(account);
        (Self { receiver, account, record: None, meter: None, request: None }, replies)
    }

    /// What is known of the call for metrics and the log.
    pub fn record(&self) -> Option<&CallRecord> {
        self.record.as_deref()
    }

    /// The client, for the audit file. Parts of a call are made for the client of the whole.
    pub fn requester(&self) -> Option<Requester> {
        match &self.record {
            Some(record) => Some(Requester { client: record.remote(), user: record.user.clone() }),
            None => Requester::current(),
        }
    }

    /// Adds to what is known of the call, unless it is a part of another.
    pub fn add_to_record(&mut self, add: impl FnOnce(&mut CallRecord)) {
        if let Some(record) = &mut self.record {
            add(record);
        }
    }

    /// Adds a header to the response, if that goes to a gRPC connection.
    pub fn add_header(&mut self, name: &'static str, value: &str) {
        if let (Receiver::Connection { head, .. }, Ok(value)) = (&mut self.receiver, HeaderValue::try_from(value)) {
            head.further.get_or_insert_default().insert(name, value);
        }
    }

    /// Makes an error of this call carry [`FINAL_HEADER`].
    pub fn mark_errors(&mut self, is_final: bool) {
        if let Receiver::Connection { head, .. } = &mut self.receiver {
            head.is_error_final = Some(is_final);
        }
    }

    /// Counts the call as a stream in the metrics.
    pub fn set_meter(&mut self, meter: StreamMeter) {
        self.meter = Some(Box::new(meter));
    }

    /// Counts the memory of a request until it is answered. A call holds its request while it waits, for example for a
    /// leader, a read index or the check of a token.
    pub fn count_request(&mut self, purpose: Purpose, bytes: usize) {
        if bytes >= COUNTED_REQUEST_BYTES_MIN {
            self.request = Some(Box::new(self.account.charge(purpose, bytes)));
        }
    }

    /// Takes what is known of the call, for a reply that is streamed.
    pub fn take_record(&mut self) -> Option<Box<CallRecord>> {
        self.record.take()
    }

    /// Counts the bytes of the reply until they are sent.
    pub fn account(&self) -> &Rc<Account> {
        &self.account
    }

    /// Runs `work`; `None` if the client cancels the call first.
    pub async fn unless_canceled<T>(&mut self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            done = work => Some(done),
            () = poll_fn(|context| self.poll_canceled(context)) => None,
        }
    }

    fn poll_canceled(&mut self, context: &mut Context<'_>) -> Poll<()> {
        match &mut self.receiver {
            // An `Err` means that the whole connection closed.
            Receiver::Connection { respond, .. } => respond.poll_reset(context).map(|_| self.receiver = Receiver::Gone),
            Receiver::Member(sender) => sender.poll_canceled(context),
            Receiver::Gone => Poll::Ready(()),
        }
    }

    /// Whether the client has canceled the call. If it has, this also drops the call's HTTP/2 stream.
    pub fn is_abandoned(&mut self) -> bool {
        self.poll_canceled(&mut Context::from_waker(std::task::Waker::noop())).is_ready()
    }

    /// Sends the pieces of a framed message, and status 0. If the client has disconnected, nothing is sent or reported.
    pub fn reply(self, pieces: impl IntoIterator<Item = Bytes>) {
        let (mut respond, head) = match self.receiver {
            Receiver::Connection { respond, head } => (respond, head),
            Receiver::Member(sender) => return sender.reply(pieces),
            Receiver::Gone => return,
        };
        let Ok(mut stream) = respond.send_response(head.build(), false) else { return };
        if pieces.into_iter().all(|piece| stream.send_data(Payload::new(piece, &self.account), false).is_ok()) {
            drop(stream.send_trailers(trailers(None)));
        }
    }

    pub fn fail(self, status: &Status) {
        self.abort(http::StatusCode::OK, status);
    }

    /// Refuses a malformed gRPC request with an HTTP error status, so that plain HTTP clients see it too.
    pub fn abort(self, http_status: http::StatusCode, status: &Status) {
        if let Some(mut meter) = self.meter {
            meter.code = GrpcCode::from_number(status.code as i32);
        }
        let (mut respond, head) = match self.receiver {
            Receiver::Connection { respond, head } => (respond, head),
            Receiver::Member(sender) => return sender.finish(Err(status.clone())),
            Receiver::Gone => return,
        };
        let is_final = head.is_error_final.map(|is_final| if is_final { "true" } else { "false" });
        let mut response = head.build();
        if let Some(is_final) = is_final {
            response.headers_mut().insert(FINAL_HEADER, HeaderValue::from_static(is_final));
        }
        *response.status_mut() = http_status;
        append_status(response.headers_mut(), status);
        drop(respond.send_response(response, true));
    }

    /// Starts a response stream; `None` if the client has disconnected.
    pub fn stream(self) -> Option<StreamResponder> {
        self.stream_of(None)
    }

    /// Also tells the client which history the responses belong to.
    pub fn stream_of(mut self, history: Option<HistoryName>) -> Option<StreamResponder> {
        if let Some(name) = history {
            self.add_header(HistoryName::HEADER, &name.to_string());
        }
        let trace = self.record.and_then(|record| record.into_stream_trace());
        let sink = match self.receiver {
            Receiver::Connection { mut respond, head } => {
                let stream = respond.send_response(head.build(), false).ok()?;
                StreamSink::Connection {
                    stream,
                    account: self.account,
                    boundaries: MessageBoundaries::default(),
                    unsent: Bytes::new(),
                }
            }
            Receiver::Member(sender) => StreamSink::Member(sender),
            Receiver::Gone => return None,
        };
        // A unary call must not keep the grant of its request while its reply waits for another.
        let _held = self.request.filter(|_| self.meter.is_some());
        Some(StreamResponder { sink, trace, meter: self.meter, _held })
    }
}

/// The response half of a streaming call.
pub struct StreamResponder {
    sink: StreamSink,
    /// Ends the span of a traced call when it is dropped.
    trace: Option<StreamTrace>,
    meter: Option<Box<StreamMeter>>,
    _held: Option<Box<Charge>>,
}

/// Where the responses of a streaming call go.
enum StreamSink {
    Connection {
        stream: SendStream<Payload>,
        account: Rc<Account>,
        boundaries: MessageBoundaries,
        /// What waits for the client's window. It remains here if the sender gives up.
        unsent: Bytes,
    },
    Member(ReplySender),
}

impl StreamResponder {
    /// The account in which the caller must count what it has not sent yet. `None` if the member itself receives the
    /// responses: it takes them as a whole, and counts them itself.
    pub fn account(&self) -> Option<&Rc<Account>> {
        if let StreamSink::Connection { account, .. } = &self.sink { Some(account) } else { None }
    }

    /// Waits until up to `bytes` can be sent at once, and memory for them is granted. Returns how many, with the grant.
    /// `None` once the client has disconnected.
    ///
    /// A stream never has a grant while it waits for its client, nor window while it waits for a grant. Either would be
    /// missed by the other calls of its connection.
    pub async fn until_room(&mut self, bytes: usize) -> Option<(usize, Option<Charge>)> {
        let (StreamSink::Connection { stream, account, .. }, 1..) = (&mut self.sink, bytes) else {
            return Some((usize::MAX, None));
        };
        loop {
            let bytes = until_capacity(stream, bytes).await?.min(bytes);
            let grant = account.grant(Pool::Memory, bytes);
            if matches!(grant, Grant::Awaited(_)) {
                // h2 passes the window on to other streams, but does not wake the connection to send their data.
                stream.reserve_capacity(0);
                account.wake_connection();
            }
            let grant = tokio::select! {
                biased;
                grant = grant => grant,
                _ = poll_fn(|context| stream.poll_reset(context)) => return None,
            };
            stream.reserve_capacity(bytes);
            if let capacity @ 1.. = stream.capacity() {
                return Some((capacity, Some(grant)));
            }
        }
    }

    /// Where the stream is in its current message.
    pub fn boundaries(&self) -> MessageBoundaries {
        if let StreamSink::Connection { boundaries, .. } = self.sink { boundaries } else { Default::default() }
    }

    /// Sends a message, subject to the client's flow control. Returns false once the client has disconnected.
    pub async fn send(&mut self, frame: Bytes) -> bool {
        self.send_messages(frame, 1).await
    }

    /// As [`Self::send`], for a message in two pieces. The short `head` does not wait for the client's window, so that
    /// a send that is given up leaves only one piece for [`Self::finish`].
    pub async fn send_with_head(&mut self, head: Bytes, rest: Bytes) -> bool {
        let is_sent = match &mut self.sink {
            StreamSink::Connection { stream, account, boundaries, .. } => {
                assert_eq!(boundaries.advance(&head), head.len(), "the head belongs to one message");
                stream.send_data(Payload::new(head, account), false).is_ok()
            }
            StreamSink::Member(sender) => return sender.send([head, rest].concat().into()).await,
        };
        is_sent && self.send(rest).await
    }

    /// As [`Self::send`], for bytes in which so many messages end. As with etcd, each message begins a DATA frame:
    /// eetcd, the client for Erlang, decodes only one message for each frame. Those frames take about half of the
    /// instructions of a fan-out.
    pub async fn send_messages(&mut self, frames: Bytes, messages: usize) -> bool {
        if let Some(meter) = &self.meter {
            meter.record_sent(messages);
        }
        let (stream, account, boundaries, unsent) = match &mut self.sink {
            StreamSink::Connection { stream, account, boundaries, unsent } => (stream, account, boundaries, unsent),
            StreamSink::Member(sender) => return sender.send(frames).await,
        };
        debug_assert!(unsent.is_empty(), "only the status follows a send that was given up");
        *unsent = frames;
        while unsent.has_remaining() {
            let Some(capacity) = until_capacity(stream, unsent.len()).await else { return false };
            let bytes = boundaries.sendable_bytes(unsent, capacity);
            // After `split_to`, even an empty `unsent` would keep the message's buffer allocated.
            let mut granted = if bytes == unsent.len() { std::mem::take(unsent) } else { unsent.split_to(bytes) };
            while !granted.is_empty() {
                let data = granted.split_to(boundaries.advance(&granted));
                if stream.send_data(Payload::new(data, account), false).is_err() {
                    return false;
                }
            }
        }
        true
    }

    pub fn finish(self, result: Result<(), Status>) {
        if let Some(mut meter) = self.meter {
            meter.code =
                result.as_ref().map_or_else(|status| GrpcCode::from_number(status.code as i32), |()| GrpcCode::OK);
        }
        if let Some(mut trace) = self.trace {
            trace.set_result(result.as_ref().copied().map_err(|status| (status.code, status.message.to_string())));
        }
        let mut stream = match self.sink {
            // Clients ignore a status that follows a part of a message.
            StreamSink::Connection { mut stream, account, mut boundaries, mut unsent } => {
                let rest = unsent.split_to(boundaries.advance(&unsent));
                if !rest.is_empty() {
                    drop(stream.send_data(Payload::new(rest, &account), false));
                }
                stream
            }
            StreamSink::Member(sender) => return sender.finish(result),
        };
        drop(stream.send_trailers(trailers(result.as_ref().err())));
    }

    /// Resets the stream, so that the client does not take what was sent for a complete reply.
    pub fn reset(mut self) {
        self.reset_with(h2::Reason::INTERNAL_ERROR);
    }

    /// Resets the stream with REFUSED_STREAM, which gRPC clients report as `Unavailable` and may retry. Only for a call
    /// that has changed nothing.
    pub fn refuse(mut self) {
        self.reset_with(h2::Reason::REFUSED_STREAM);
    }

    /// Resets the stream with CANCEL, which gRPC clients report as `DeadlineExceeded` once their deadline has passed.
    pub fn cancel(&mut self) {
        self.reset_with(h2::Reason::CANCEL);
    }

    fn reset_with(&mut self, reason: h2::Reason) {
        if let StreamSink::Connection { stream, .. } = &mut self.sink {
            stream.send_reset(reason);
        }
    }

    /// Runs `work`; `None` if the client cancels the call first.
    pub async fn unless_reset<T>(&mut self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            done = work => Some(done),
            () = poll_fn(|context| self.poll_reset(context)) => None,
        }
    }

    /// Completes when the client has canceled the call.
    pub fn poll_reset(&mut self, context: &mut Context<'_>) -> Poll<()> {
        match &mut self.sink {
            StreamSink::Connection { stream, .. } => stream.poll_reset(context).map(drop),
            StreamSink::Member(sender) => sender.poll_canceled(context),
        }
    }
}

/// Asks for `bytes` of the client's window, and waits until there is some. `None` once the client has disconnected.
pub async fn until_capacity(stream: &mut SendStream<Payload>, bytes: usize) -> Option<usize> {
    stream.reserve_capacity(bytes);
    match stream.capacity() {
        0 => poll_fn(|context| stream.poll_capacity(context)).await?.ok(),
        capacity => Some(capacity),
    }
}

/// Messages that are not read from an HTTP/2 stream.
pub type Messages = Pin<Box<dyn Stream<Item = Result<Bytes, Status>>>>;

/// Reads the messages of a call.
pub struct MessageReader {
    source: MessageSource,
    /// Where the messages of streaming calls are counted.
    counted: Option<(Arc<Metrics>, GrpcMethod)>,
}

enum MessageSource {
    Connection(FramedBody),
    Member(Messages),
}

impl MessageReader {
    /// A request that has arrived only in part counts as memory of its connection, in `account`.
    pub fn new(body: WideningBody, frames: MessageFrames, account: &Rc<Account>, inflating: &InflateTurns) -> Self {
        let incomplete = IncompleteMessage::new(account);
        let body = FramedBody { body, frames, ended: false, incomplete, inflating: inflating.clone(), turn: None };
        Self { source: MessageSource::Connection(body), counted: None }
    }

    /// For a call that the member makes itself.
    pub fn from_member(messages: Messages) -> Self {
        Self { source: MessageSource::Member(messages), counted: None }
    }

    /// Prepares a reader for a pause, in which its body may collect many small frames.
    pub fn pausable(self, bodies: &Bodies) -> Self {
        let MessageSource::Connection(framed) = self.source else { return self };
        Self { source: MessageSource::Connection(FramedBody { body: framed.body.pausable(bodies), ..framed }), ..self }
    }

    /// Counts the requests of a streaming call in the gRPC metrics.
    pub fn count_in(&mut self, metrics: &Arc<Metrics>, method: GrpcMethod) {
        self.counted = Some((Arc::clone(metrics), method));
    }

    /// The next message, `None` at the end of the body.
    pub fn poll_message(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Bytes, Status>>> {
        let polled = match &mut self.source {
            MessageSource::Connection(body) => body.poll_message(context),
            MessageSource::Member(messages) => messages.as_mut().poll_next(context),
        };
        // As in etcd, the end of the stream counts like a message.
        if let (Poll::Ready(_), Some((metrics, method))) = (&polled, &self.counted) {
            metrics.grpc.received(*method);
        }
        polled
    }

    /// Reads the request of a call in which only the server streams.
    pub async fn request<M: prost::Message + Default + Described>(&mut self) -> Result<M, Status> {
        self.request_with(|message| kvorum_store::decode(&message)).await
    }

    /// As [`Self::request`], for a message without a descriptor.
    pub async fn request_with<M>(&mut self, decode: fn(Bytes) -> Result<M, prost::DecodeError>) -> Result<M, Status> {
        let message = poll_fn(|context| self.poll_message(context)).await;
        decode(message.unwrap_or_else(|| Err(Status::new(Code::Internal, "EOF")))?).map_err(|error| malformed(&error))
    }

    /// Whether the body has ended: no more frames will come.
    pub fn is_at_end(&self) -> bool {
        match &self.source {
            MessageSource::Connection(body) => body.is_at_end(),
            MessageSource::Member(_) => true,
        }
    }

    /// Waits for the end of a body whose message is complete. Further data is not read, since it has no meaning.
    pub fn poll_end(&mut self, context: &mut Context<'_>) -> Poll<()> {
        match &mut self.source {
            MessageSource::Connection(body) => body.poll_end(context),
            MessageSource::Member(_) => Poll::Ready(()),
        }
    }
}

/// A request body with length-prefixed messages.
struct FramedBody {
    body: WideningBody,
    frames: MessageFrames,
    ended: bool,
    incomplete: IncompleteMessage,
    inflating: InflateTurns,
    /// Set while a compressed message waits.
    turn: Option<Turn>,
}

impl FramedBody {
    fn poll_message(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Bytes, Status>>> {
        let polled = self.poll_whole(context);
        if polled.is_ready() {
            self.incomplete.clear();
            return polled;
        }
        let checked = self.incomplete.check(self.frames.waiting_bytes());
        checked.map_or_else(
            |status| {
                self.frames.clear();
                self.incomplete.clear();
                Poll::Ready(Some(Err(status)))
            },
            |()| Poll::Pending,
        )
    }

    fn poll_whole(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Bytes, Status>>> {
        loop {
            if self.frames.has_compressed_message() {
                std::task::ready!(self.poll_may_inflate(context))?;
            }
            match self.frames.take_message() {
                Ok(Some(message)) => return Poll::Ready(Some(Ok(message))),
                Ok(None) => {}
                Err(status) => return Poll::Ready(Some(Err(status))),
            }
            if self.ended {
                return Poll::Ready(self.frames.end());
            }
            if let Some(bytes) = self.frames.announced_bytes() {
                std::task::ready!(self.incomplete.poll_grant(bytes, bytes, context))?;
                if self.incomplete.is_granted() {
                    self.frames.reserve_announced();
                }
            }
            match self.body.poll_data(context) {
                Poll::Pending => return Poll::Pending,
                Poll::Ready(Some(Ok(data))) => self.frames.push(data),
                Poll::Ready(Some(Err(error))) => {
                    self.ended = true;
                    self.frames.clear();
                    return Poll::Ready(Some(Err(Status::new(Code::Canceled, format!("context canceled: {error}")))));
                }
                Poll::Ready(None) => self.ended = true,
            }
        }
    }

    /// Waits for the turn of a complete compressed message, and then for the memory into which it is inflated.
    fn poll_may_inflate(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Status>> {
        if !self.incomplete.is_paused() {
            // If the connection holds too much memory, `poll_message` answers "too many requests".
            if self.incomplete.is_full() {
                return Poll::Pending;
            }
            std::task::ready!(self.turn.get_or_insert_with(|| self.inflating.join()).poll(context));
            self.turn = None;
            // A call must not wait for a grant while it has one.
            self.incomplete.clear();
        }
        let bytes = self.frames.inflated_bytes();
        self.incomplete.poll_grant(bytes, bytes, context)
    }

    fn is_at_end(&self) -> bool {
        self.ended || self.body.is_end_stream()
    }

    fn poll_end(&mut self, context: &mut Context<'_>) -> Poll<()> {
        self.frames.clear();
        self.incomplete.clear();
        while !self.is_at_end() {
            match std::task::ready!(self.body.poll_data(context)) {
                Some(Ok(data)) if data.is_empty() => {}
                Some(_) => return Poll::Ready(()),
                None => self.ended = true,
            }
        }
        Poll::Ready(())
    }
}

const INVALID_PROTOBUF: &str = "proto: cannot parse invalid wire-format data";
const INVALID_UTF8: &str = "string field contains invalid UTF-8";

/// Decodes the request of a unary call. The error text is grpc-go's.
pub fn decode<M: prost::Message + Default + Described>(message: &Bytes) -> Result<M, Status> {
    kvorum_store::decode(message).map_err(|error| malformed(&error))
}

/// The status with which [`decode`] refuses a malformed message.
pub fn malformed(error: &prost::DecodeError) -> Status {
    malformed_as("grpc: error unmarshalling request", error)
}

/// Decodes a message of a stream.
pub fn decode_streamed<M: prost::Message + Default + Described>(message: Bytes) -> Result<M, Status> {
    kvorum_store::decode(&message)
        .map_err(|error| malformed_as("grpc: failed to unmarshal the received message", &error))
}

fn malformed_as(what: &str, error: &prost::DecodeError) -> Status {
    // The decoder distinguishes the two only in its text.
    let reason = if error.to_string().ends_with("data is not UTF-8 encoded") { INVALID_UTF8 } else { INVALID_PROTOBUF };
    Status::new(Code::Internal, format!("{what}: {reason}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_compressed_request_waits_for_the_memory_into_which_it_inflates() {
        let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        std::io::Write::write_all(&mut gzip, &vec![0; 1_000_000]).expect("memory can be written");
        let gzip = gzip.finish().expect("memory can be written");
        let frame = Bytes::from([&[1], &head(gzip.len())[1..], &gzip].concat());

        for (held_bytes, is_inflated) in [(0, true), (100 << 20, false)] {
            let (near, far) = tokio::io::duplex(4096);
            let (mut sender, client) = h2::client::handshake(near).await.expect("a handshake");
            tokio::spawn(client);
            let request = http::Request::post("http://member/").body(()).expect("a request");
            let (_response, mut stream) = sender.send_request(request, false).expect("a request");
            stream.send_data(frame.clone(), true).expect("the stream is open");
            let mut server = h2::server::handshake(far).await.expect("a handshake");
            let (request, _respond) = server.accept().await.expect("a request").expect("a valid request");
            tokio::spawn(poll_fn(move |context| server.poll_closed(context)));

            let held = crate::test_account::open().charge(Purpose::Transfer, held_bytes);
            let frames = MessageFrames::new(2 << 20, Some(&HeaderValue::from_static("gzip")), true);
            let body = kvorum_net::bodies::Body::read_without_pause(request.into_body());
            let body = WideningBody::new(body, &crate::transport::StreamWindows::new(held.account()));
            let mut messages = MessageReader::new(body, frames, held.account(), &InflateTurns::default());
            let message = poll_fn(|context| messages.poll_message(context));
            let message = tokio::time::timeout(std::time::Duration::from_secs(1), message);
            let message = tokio::task::LocalSet::new().run_until(message).await.ok().flatten();
            assert_eq!(message.map(|message| message.expect("no error").len()), is_inflated.then_some(1_000_000));
        }
    }

    /// Work for a client that had canceled its call once continued to its end.
    #[tokio::test]
    async fn a_canceled_call_stops_its_work() {
        let (near, far) = tokio::io::duplex(4096);
        let (accepted, is_accepted) = tokio::sync::oneshot::channel();
        let serving = async {
            let mut connection = h2::server::Builder::new().handshake(far).await.expect("a handshake");
            let (_, respond) = connection.accept().await.expect("a request").expect("a valid request");
            let account = crate::test_account::open();
            let mut responder = Responder::new(respond, None, &account, CallRecord::new(None));
            accepted.send(()).expect("the client is waiting");
            tokio::select! {
                done = responder.unless_canceled(std::future::pending::<()>()) => assert_eq!(done, None),
                _ = poll_fn(|context| connection.poll_closed(context)) => panic!("the connection must not end first"),
            }
        };
        let asking = async {
            let (mut sender, connection) = h2::client::handshake(near).await.expect("a handshake");
            let request = http::Request::get("http://member/").body(()).expect("a request");
            let (_response, mut stream) = sender.send_request(request, false).expect("a request");
            let canceling = async {
                is_accepted.await.expect("the server accepts");
                stream.send_reset(h2::Reason::CANCEL);
            };
            let (ended, ()) = tokio::join!(connection, canceling);
            ended.expect("the connection ends without an error");
        };
        tokio::select! {
            () = serving => {}
            () = asking => panic!("the connection must not end first"),
        }
    }
}
