//! Serves the client API as JSON. A request becomes a call of the same services as gRPC's, with the same authorization,
//! limits and metrics; [`kvorum_gateway`] converts the messages.

use std::cell::RefCell;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_core::Stream;
use futures_util::StreamExt;
use http::header::{AUTHORIZATION, CONTENT_LENGTH, CONTENT_TYPE};
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode};
use kvorum_admission::{Account, Charge};
use kvorum_api::descriptors::{self, Fields};
use kvorum_api::{Code, EtcdError, GrpcMethod};
use kvorum_auth::Credentials;
use kvorum_gateway::JsonError;
use kvorum_gateway::body::{BodyReader, Encoder};
use kvorum_gateway::reply::{Json, LatestConversions, ReplyWriter};
use kvorum_gateway::{routes, status};
use kvorum_net::grpc::{CallHeaders, ClientLibrary, parse_timeout};
use tokio::sync::OwnedSemaphorePermit;

use super::body::{Chunk, Interrupted, RequestBody, ResponseBody, discard};
use super::chunks::{Collector, Framing, split_newline};
use super::context::HttpContext;
use super::shared_stream::SharedStream;
use crate::limits::JSON_SLICE_BYTES;
use crate::services::watch::WatchStreams;
use crate::transport::{
    Admission, Call, CallRecord, IncompleteMessage, MessageReader, Messages, Payload, ReplyPart, ReplyReceiver,
    Responder, Status, deadline_reached,
};

const JSON: HeaderValue = HeaderValue::from_static("application/json");

/// Replies up to about this size get a `Content-Length`; longer ones are converted while they are sent.
const SHORT_REPLY_BYTES_MAX: usize = 64 * 1024;

/// A message in JSON may be this many times as long as in protobuf.
const JSON_BYTES_PER_BYTE_MAX: usize = 2;

thread_local! {
    /// Watchers of the same keys get the same events.
    static LATEST: RefCell<LatestConversions> = RefCell::default();
}

/// The prefix of headers that become metadata of the call.
const METADATA_PREFIX: &str = "grpc-metadata-";

/// Answers a request for a path from [`gateway_route`](super::context::gateway_route).
pub async fn serve(
    context: &HttpContext,
    path: &str,
    head: &Parts,
    admission: Admission<'_>,
    body: RequestBody,
    framing: Framing,
) -> Response<ResponseBody> {
    let Some(method) = routes::find(path).and_then(GrpcMethod::from_path) else {
        discard(body);
        super::context::count_failure(context, kvorum_telemetry::activity::failures::UNKNOWN_ROUTE);
        return failure(context, &Status::new(Code::NotFound, "Not Found"), false);
    };
    if head.method != Method::POST {
        discard(body);
        return failure(context, &Status::new(Code::Unimplemented, "Method Not Allowed"), false);
    }
    let mut reply = match begin(context, method, &head.headers, admission, body, framing).await {
        Ok(reply) => reply,
        Err(status) => return failure(context, &status, false),
    };
    let mut response = match poll_fn(|context| reply.poll_json(context)).await {
        None => return Response::new(ResponseBody::Stream(Box::pin(reply))),
        Some(Ok(json)) => Response::new(reply.into_body(json)),
        Some(Err(status)) => return failure(context, &status, reply.is_stream),
    };
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, JSON);
    headers.insert("grpc-metadata-content-type", HeaderValue::from_static("application/grpc"));
    response
}

/// Reads the request and starts its call.
async fn begin(
    context: &HttpContext,
    method: GrpcMethod,
    headers: &HeaderMap,
    admission: Admission<'_>,
    body: RequestBody,
    framing: Framing,
) -> Result<GatewayReply, Status> {
    let HttpContext { dispatcher, config, info, account, client } = context;
    if account.is_full() {
        discard(body);
        return Err(EtcdError::RequestTooManyRequests.into());
    }
    let call = call(method, headers)?;
    let call = match context.admit_call(admission, method, call.credentials) {
        Ok(credentials) => Call { client: info.remote, credentials, ..call },
        Err(status) => {
            discard(body);
            return Err(status);
        }
    };
    let descriptor = descriptors::method(method.path()).expect("every method is described");
    let mut messages = RequestMessages::new(descriptor.request, headers, body, config.message_bytes_max, account);
    let calls = config.gateway_calls.as_ref().expect("the gateway is enabled");
    let preparing = async {
        let message = if method.has_request_stream() { None } else { Some(messages.only().await?) };
        Ok::<_, Status>((message, Arc::clone(calls).acquire_owned().await.expect("the semaphore is never closed")))
    };
    let prepared = tokio::select! {
        prepared = preparing => prepared,
        () = deadline_reached(call.deadline) => Err(Status::deadline_exceeded()),
    };
    let (message, permit) = match prepared {
        Ok(prepared) => prepared,
        Err(status) => {
            discard(messages.body);
            return Err(status);
        }
    };
    let version = headers.get("grpc-metadata-client-api-version");
    dispatcher.context.core.metrics.client_requests.count(method, version.map(HeaderValue::as_bytes));
    let is_stream = method.is_streaming();
    let mut watches = None;
    let (mut respond, replies) = Responder::for_member(account, CallRecord::new(Some(Rc::clone(info))));
    respond.add_to_record(|record| record.trace = dispatcher.begin_trace(method, headers));
    match message {
        Some(message) if !is_stream => dispatcher.begin_unary(call, Some(Ok(message)), respond),
        message => {
            let messages: Messages = match message {
                Some(message) => Box::pin(futures_util::stream::iter([Ok(message)])),
                // As in etcd, invalid JSON ends the requests of a stream, and not the stream. A limit ends both.
                None => Box::pin(messages.take_while(|message| {
                    std::future::ready(!message.as_ref().is_err_and(|status| status.code == Code::InvalidArgument))
                })),
            };
            dispatcher.begin_stream(
                call,
                MessageReader::from_member(messages),
                respond,
                watches.insert(WatchStreams::default()),
            );
        }
    }
    Ok(GatewayReply {
        replies: Some(replies),
        watches,
        writer: ReplyWriter::new(descriptor.response, is_stream),
        json: Json::default(),
        converted: None,
        is_stream,
        framing,
        collector: (is_stream && framing != Framing::Other).then(Collector::default),
        is_inside_message: false,
        takes_lock: matches!(method, GrpcMethod::Lock | GrpcMethod::Campaign),
        unsent: None,
        client: client.clone(),
        account: Rc::clone(account),
        _permit: permit,
    })
}

/// The call for a request with these headers.
fn call(method: GrpcMethod, headers: &HeaderMap) -> Result<Call, Status> {
    let mut metadata = HeaderMap::new();
    for (name, value) in headers {
        if name == AUTHORIZATION {
            metadata.append(AUTHORIZATION, value.clone());
        } else if let Some(name) = name.as_str().strip_prefix(METADATA_PREFIX).and_then(|name| name.parse().ok()) {
            metadata.append::<HeaderName>(name, value.clone());
        }
    }
    Ok(Call {
        method,
        deadline: headers.get("grpc-timeout").map_or(Ok(None), deadline)?,
        credentials: Credentials::of_call(&metadata, None),
        identity: None,
        require_leader: CallHeaders::of(&metadata).requires_leader(),
        library: ClientLibrary::Other,
        client: None,
        ticket: None,
    })
}

/// Unlike gRPC, etcd's gateway takes any number before the unit, and takes zero or nothing for no limit.
fn deadline(timeout: &HeaderValue) -> Result<Option<Instant>, Status> {
    let Some((unit, count)) = timeout.as_bytes().split_last() else { return Ok(None) };
    let unit = HeaderValue::from_bytes(&[b'1', *unit]).ok().and_then(|one| parse_timeout(&one).ok());
    let Some((unit, count)) = unit.zip(String::from_utf8_lossy(count).parse::<i64>().ok()) else {
        let timeout = String::from_utf8_lossy(timeout.as_bytes());
        return Err(Status::new(Code::InvalidArgument, format!("invalid grpc-timeout: {timeout}")));
    };
    let nanoseconds = u64::try_from(unit.as_nanos() * u128::try_from(count).unwrap_or(0)).ok().filter(|_| count != 0);
    Ok(nanoseconds.and_then(|nanoseconds| Instant::now().checked_add(Duration::from_nanos(nanoseconds))))
}

/// A failed call. In a stream, the error has the form of a message.
fn failure(context: &HttpContext, status: &Status, is_stream: bool) -> Response<ResponseBody> {
    let json = error_json(status, is_stream);
    let mut response = Response::new(match is_stream {
        // As from etcd, the error of a stream is a chunk even if no message precedes it.
        true => {
            ResponseBody::Stream(Box::pin(futures_util::stream::iter([Ok(Chunk::new(json.into(), &context.account))])))
        }
        false => ResponseBody::whole(json, &context.account),
    });
    *response.status_mut() = StatusCode::from_u16(status::http_status(status.code)).expect("a valid status");
    response.headers_mut().insert(CONTENT_TYPE, JSON);
    if status.code == Code::Unauthenticated
        && let Ok(message) = HeaderValue::from_bytes(status.message.as_bytes())
    {
        response.headers_mut().insert(http::header::WWW_AUTHENTICATE, message);
    }
    response
}

fn error_json(status: &Status, is_stream: bool) -> String {
    let error = status::error_json(status.code, &status.message, is_stream);
    if is_stream { format!("{{\"error\":{error}}}\n") } else { error }
}

/// The reply to a call, as JSON. Dropping it cancels the call.
struct GatewayReply {
    /// `None` at the end of the reply.
    replies: Option<ReplyReceiver>,
    /// `None` for a unary call.
    watches: Option<WatchStreams>,
    writer: ReplyWriter,
    /// What is converted and was not taken yet.
    json: Json,
    /// Counts the piece of the reply from which `json` was made.
    converted: Option<Charge>,
    is_stream: bool,
    framing: Framing,
    /// `None` unless each message must be one chunk or frame.
    collector: Option<Collector>,
    /// Whether a part of a message was sent, and its rest was not.
    is_inside_message: bool,
    /// A client that has gone must not get the lock.
    takes_lock: bool,
    /// What is sent next: the beginning of the reply, or the newline after a long message.
    unsent: Option<Chunk>,
    /// The connection, if it does not report by itself that the client has gone.
    client: Option<SharedStream>,
    account: Rc<Account>,
    _permit: OwnedSemaphorePermit,
}

impl GatewayReply {
    /// Converts the next part of the reply; `None` at its end.
    fn poll_json(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Chunk, Status>>> {
        if let Some(watches) = &mut self.watches {
            watches.poll(context);
        }
        loop {
            let part = match self.poll_converted(context) {
                Poll::Ready(Some(json)) => return Poll::Ready(Some(Ok(json))),
                Poll::Ready(None) => match &mut self.replies {
                    Some(replies) => replies.poll_next(context),
                    None => return Poll::Ready(None),
                },
                Poll::Pending => Poll::Pending,
            };
            let part = match (part, &self.client) {
                (Poll::Ready(part), _) => part,
                (Poll::Pending, None) => return Poll::Pending,
                (Poll::Pending, Some(client)) => {
                    ready!(client.poll_closed_by_client(self.takes_lock, context));
                    ReplyPart::End(Err(Status::canceled()))
                }
            };

            match part {
                ReplyPart::Piece(piece) => self.convert(piece),
                ReplyPart::End(result) => {
                    // The part of a message that was being collected is never sent.
                    (self.replies, self.collector, self.json) = (None, None, Json::default());
                    return Poll::Ready(result.err().map(Err));
                }
            }
        }
    }

    /// Takes JSON that may be sent; `None` if more of the reply must be converted first.
    fn poll_converted(&mut self, context: &mut Context<'_>) -> Poll<Option<Chunk>> {
        while let Some(json) = self.json.take() {
            let chunk = match &mut self.collector {
                Some(collector) => collector.add(json, &self.account),
                None => Some(Chunk::new(json, &self.account)),
            };
            if chunk.is_some() {
                return Poll::Ready(chunk);
            }
        }

        self.converted = None;
        let Some(collector) = &mut self.collector else { return Poll::Ready(None) };
        collector.poll_room(self.writer.expected_bytes(), &self.account, context)
    }

    fn convert(&mut self, piece: Payload) {
        let (piece, held) = piece.into_parts();
        self.converted = Some(held);
        LATEST.with_borrow_mut(|latest| self.writer.write(piece, latest, &mut self.json));

        let may_need_grant = self.collector.is_some() && self.writer.expected_bytes() > 0;
        if let Some(replies) = self.replies.as_mut().filter(|_| may_need_grant) {
            replies.hold_back();
        }
    }

    /// The body of a reply that begins with `first`. If the rest of it is known by now, the response has a length.
    fn into_body(mut self, first: Chunk) -> ResponseBody {
        if self.is_stream {
            self.unsent = Some(first);
            return ResponseBody::Stream(Box::pin(self));
        }

        let mut json = Vec::from(first.into_payload().into_parts().0);
        while json.len() < SHORT_REPLY_BYTES_MAX {
            match self.poll_json(&mut Context::from_waker(Waker::noop())) {
                Poll::Ready(None) => return ResponseBody::whole(json, &self.account),
                Poll::Ready(Some(Ok(more))) => json.extend_from_slice(more.into_payload().bytes()),
                Poll::Ready(Some(Err(_))) => {
                    return ResponseBody::Stream(Box::pin(futures_util::stream::iter([Err(Interrupted)])));
                }
                Poll::Pending => break,
            }
        }
        self.unsent = Some(Chunk::new(json.into(), &self.account));
        ResponseBody::Stream(Box::pin(self))
    }
}

/// The data of the response body.
impl Stream for GatewayReply {
    type Item = Result<Chunk, Interrupted>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let mut json = match self.unsent.take() {
            Some(json) => json,
            None => match ready!(self.poll_json(context)) {
                None => return Poll::Ready(None),
                Some(Ok(json)) => json,
                Some(Err(status)) if self.is_stream && !self.is_inside_message => {
                    Chunk::new(error_json(&status, true).into(), &self.account)
                }
                // The client must not take the first part for the whole.
                Some(Err(_)) => return Poll::Ready(Some(Err(Interrupted))),
            },
        };
        self.is_inside_message = !json.end_mut().ends_with(b"\n");
        if self.collector.is_some() && self.framing == Framing::Chunks {
            self.unsent = split_newline(json.end_mut()).map(|newline| Chunk::new(newline, &self.account));
        }
        Poll::Ready(Some(Ok(json)))
    }
}

/// A request of which only a part arrived must not be executed.
fn unexpected_end() -> Status {
    Status::new(Code::InvalidArgument, "unexpected EOF")
}

fn invalid(error: JsonError) -> Status {
    Status::new(Code::InvalidArgument, error.to_string())
}

/// The messages of a request body.
struct RequestMessages {
    body: RequestBody,
    reader: BodyReader,
    /// Data that are not read yet.
    chunk: Bytes,
    message_bytes_max: usize,
    /// The memory that a large message waits for. It is in memory as JSON and as protobuf.
    grant_bytes: usize,
    /// The size of the last value in JSON.
    value_bytes: usize,
    incomplete: IncompleteMessage,
    /// Converts a message that is complete.
    encoder: Option<Encoder>,
}

impl RequestMessages {
    fn new(
        fields: Fields,
        headers: &HeaderMap,
        body: RequestBody,
        message_bytes_max: usize,
        account: &Rc<Account>,
    ) -> Self {
        let body_bytes = headers.get(CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse::<usize>().ok());
        let json_bytes_max = message_bytes_max.saturating_mul(JSON_BYTES_PER_BYTE_MAX);
        Self {
            grant_bytes: body_bytes.unwrap_or(message_bytes_max).min(json_bytes_max).saturating_mul(2),
            body,
            reader: BodyReader::new(fields),
            chunk: Bytes::new(),
            message_bytes_max,
            value_bytes: 0,
            incomplete: IncompleteMessage::new(account),
            encoder: None,
        }
    }

    /// Reads the whole body, of which only the first message is used. Without one, the message is empty. The limit of
    /// size applies to the whole, because the message is in memory meanwhile.
    async fn only(&mut self) -> Result<Bytes, Status> {
        let message = poll_fn(|context| self.poll_message(context)).await.unwrap_or_else(|| Ok(Bytes::new()))?;
        let mut bytes = self.value_bytes + self.chunk.len();
        poll_fn(|context| {
            loop {
                self.check_json_size(bytes)?;
                match self.body.as_mut().poll_next(context) {
                    Poll::Ready(Some(data)) => bytes += data.map_err(|Interrupted| unexpected_end())?.len(),
                    Poll::Ready(None) => return Poll::Ready(Ok::<_, Status>(())),
                    Poll::Pending => {
                        self.incomplete.check(bytes)?;
                        return Poll::Pending;
                    }
                }
            }
        })
        .await?;
        Ok(message)
    }

    /// Reads the next JSON value.
    fn poll_value(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Encoder, Status>>> {
        loop {
            let available = self.reader.incomplete_bytes() + self.chunk.len();
            let value = self.reader.read(&mut self.chunk).transpose().map_err(invalid)?;
            let bytes = available - self.chunk.len();
            self.value_bytes = bytes;
            self.check_json_size(bytes)?;
            if let Some(value) = value {
                return Poll::Ready(Some(Ok(value)));
            }
            // What has arrived will be in memory twice. So the grant also comes before HTTP/2 widens the stream.
            let granted = self.incomplete.poll_grant(2 * bytes, self.grant_bytes, context)?;
            self.incomplete.check(bytes)?;
            ready!(granted);
            match ready!(self.body.as_mut().poll_next(context)) {
                Some(Ok(data)) => self.chunk = data,
                Some(Err(Interrupted)) => return Poll::Ready(Some(Err(unexpected_end()))),
                None => return Poll::Ready(self.reader.finish().map(|value| value.map_err(invalid))),
            }
        }
    }

    fn check_json_size(&self, bytes: usize) -> Result<(), Status> {
        self.check_size(bytes, self.message_bytes_max.saturating_mul(JSON_BYTES_PER_BYTE_MAX))
    }

    fn check_size(&self, message_bytes: usize, bytes_max: usize) -> Result<(), Status> {
        if message_bytes > bytes_max {
            return Err(Status::received_too_large(message_bytes, self.message_bytes_max));
        }
        Ok(())
    }

    fn poll_message(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Bytes, Status>>> {
        let encoder = match &mut self.encoder {
            Some(encoder) => encoder,
            None => match ready!(self.poll_value(context)) {
                Some(Ok(encoder)) => self.encoder.insert(encoder),
                Some(Err(status)) => return Poll::Ready(Some(Err(status))),
                None => return Poll::Ready(None),
            },
        };
        let Some(message) = encoder.advance(JSON_SLICE_BYTES) else {
            // The thread handles other requests before the next slice.
            context.waker().wake_by_ref();
            return Poll::Pending;
        };
        self.encoder = None;
        Poll::Ready(Some(match message {
            Ok(message) => self.check_size(message.len(), self.message_bytes_max).map(|()| message.into()),
            Err(error) => Err(invalid(error)),
        }))
    }
}

impl Stream for RequestMessages {
    type Item = Result<Bytes, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let message = ready!(self.poll_message(context));
        self.incomplete.clear();
        Poll::Ready(message)
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::Semaphore;

    use super::*;

    #[tokio::test]
    async fn a_reply_that_fails_right_after_its_first_part_does_not_end_like_a_complete_one() {
        let account = crate::test_account::open();
        let (respond, replies) = Responder::for_part(&account);
        respond.fail(&EtcdError::Compacted.into());
        let descriptor = descriptors::method(GrpcMethod::Range.path()).expect("every method is described");
        let first = Chunk::new("{".into(), &account);
        let reply = GatewayReply {
            replies: Some(replies),
            watches: None,
            writer: ReplyWriter::new(descriptor.response, false),
            json: Json::default(),
            converted: None,
            is_stream: false,
            framing: Framing::Other,
            collector: None,
            is_inside_message: false,
            takes_lock: false,
            unsent: None,
            client: None,
            account,
            _permit: Arc::new(Semaphore::new(1)).try_acquire_owned().expect("there is one"),
        };
        let ResponseBody::Stream(body) = reply.into_body(first) else { panic!("the body is complete") };
        assert!(body.collect::<Vec<_>>().await.last().is_some_and(Result::is_err));
    }
}
