//! Serves one client connection: gRPC over HTTP/2, health and metrics pages over HTTP/1.1. The first bytes tell the
//! protocols apart; with TLS, the negotiated protocol does.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::Bytes;
use h2::RecvStream;
use h2::server::{Connection, SendResponse};
use http::request::Parts;
use http::{HeaderValue, Request};
use kvorum_admission::Account;
use kvorum_api::{Code, EtcdError, GrpcMethod, tickets};
use kvorum_auth::Credentials;
use kvorum_member::core::outages::ClientTreatment;
use kvorum_net::bodies::{Bodies, Body};
use kvorum_net::bursts;
use kvorum_net::client_socket::ClientSocket;
use kvorum_net::grpc::{CallHeaders, MessageFrames};
use kvorum_net::listener;
use kvorum_net::pinger::Pinger;
use kvorum_net::protocol::{self, Protocol};
use kvorum_net::stream::Stream;
use kvorum_net::tls::Accepted;
use tokio::net::TcpStream;

use crate::dispatch::Dispatcher;
use crate::http::context::{HttpContext, count_failure};
use crate::http::{http1, http2};
use crate::limits::{
    CONNECTION_STREAMS_MAX, CONNECTION_WINDOW_BYTES, GO_AWAY_MILLISECONDS, REQUEST_END_SECONDS_MAX,
    SEND_BUFFER_BYTES_MAX,
};
use crate::services::kv::exactly_once::{give_floor, take_ticket};
use crate::services::watch::WatchStreams;
use crate::thread::CallContext;
use crate::transport::{
    Call, CallRecord, ConnectionConfig, ConnectionInfo, ConnectionWindow, Flusher, GatheringSocket, InflateTurns,
    MessageReader, Payload, Port, PortContent, Responder, Status, StreamWindows, WideningBody, count_as_reads,
    deadline_reached, gather,
};
use crate::turning_away::{self, is_served_at_start};

/// Requests accepted from one connection before other tasks of the thread run.
const ACCEPTS_PER_TURN_MAX: usize = 512;

/// State that the calls of one HTTP/2 connection share.
struct ConnectionContext {
    http: HttpContext,
    bodies: Bodies,
    windows: Rc<StreamWindows>,
    inflating: InflateTurns,
    watches: WatchStreams,
    /// Whether the connection is served even while the member looks dead.
    outlasts_outage: bool,
    /// Whether the client has asked for a snapshot. That may save the last copy of the data, so it outlasts an outage.
    has_snapshot: Cell<bool>,
}

/// The protocols offered to clients that speak TLS.
pub const PROTOCOLS: &[&[u8]] = &[HTTP2, HTTP1];
const HTTP1: &[u8] = b"http/1.1";
const HTTP2: &[u8] = b"h2";

/// Serves one connection until it closes.
///
/// A task keeps the size of its largest state, so the handshakes and HTTP/1.1 are boxed: an idle connection should not
/// pay for them.
pub async fn serve(
    dispatcher: Rc<Dispatcher>,
    config: Rc<ConnectionConfig>,
    account: Rc<Account>,
    stream: TcpStream,
    port: Arc<Port>,
) {
    if listener::set_client_options(&stream, config.keepalive.timeout).is_err() {
        return;
    }
    listener::limit_unsent_bytes(&stream, account.budget().plan().unsent_bytes_max());
    let remote = stream.peer_addr().ok().map(listener::canonical);

    let outages = &dispatcher.context.core.lifecycle.outages;
    let mut outlasts_outage = matches!(port.serves, PortContent::Metrics | PortContent::Diagnosis);
    let mut refuses_http2 = false;
    if !outlasts_outage && outages.is_silent() {
        let time_max = config.limits.preface_time;
        let Some(is_for_operator) = turning_away::is_for_operator(outages, &stream, time_max).await else { return };
        (outlasts_outage, refuses_http2) = (is_for_operator, !is_for_operator);
    }

    let preface = match &port.tls {
        Some(_) if !port.plain => Protocol::Tls,
        _ => {
            let detection = pin!(tokio::time::timeout(config.limits.preface_time, protocol::detect(&stream)));
            // An error means that the client sent nothing, or that the socket is closed.
            let Ok(Ok(preface)) = count_as_reads(&account, detection).await else { return };
            preface
        }
    };
    #[cfg(debug_assertions)]
    dispatcher.context.core.panic_points.strike(kvorum_member::core::PanicPoint::Connection);
    let serves = port.serves;
    let mut info = ConnectionInfo {
        serves,
        remote,
        local_port: stream.local_addr().map_or(0, |address| address.port()),
        is_secure: false,
        has_certificate: false,
        client_certificate_common_name: None,
    };
    let (stream, is_http2) = match (&port.tls, preface) {
        (Some(tls), Protocol::Tls) => {
            let handshake = Box::pin(tls.accept_preferring(stream, refuses_http2.then_some(HTTP1)));
            let accepted = count_as_reads(&account, handshake).await;
            let Some(Accepted { stream, protocol, certificate }) = accepted else { return };
            info.has_certificate = certificate.is_some();
            let name = certificate.filter(|_| tls.names_users()).map(|certificate| certificate.common_name);
            info.is_secure = true;
            info.client_certificate_common_name = name.map(Arc::from);
            (stream, protocol.as_deref() == Some(HTTP2))
        }
        (_, preface) => {
            let has_calls = matches!(serves, PortContent::Everything | PortContent::Calls | PortContent::Diagnosis);
            (Stream::Plain(stream), preface == Protocol::Http2 && has_calls)
        }
    };
    if is_http2 && refuses_http2 {
        return;
    }

    let http = HttpContext { dispatcher, config, info: info.into(), account, client: None };
    if is_http2 {
        serve_http2(http, stream, outlasts_outage).await;
    } else if !matches!(serves, PortContent::Calls | PortContent::Diagnosis) {
        Box::pin(http1::serve(http, stream)).await;
    }
}

async fn shake_hands(
    http: &HttpContext,
    stream: Stream,
    windows: &Rc<StreamWindows>,
) -> Option<(Box<Connection<GatheringSocket, Payload>>, Flusher)> {
    let HttpContext { config, info, account, .. } = http;
    // etcd serves a TLS port that has pages with Go's HTTP server, which allows any number of pings.
    let limits_pings = !info.is_secure || info.serves == PortContent::Calls;
    let socket = ClientSocket::new(stream, limits_pings.then_some(config.keepalive.gap_min));
    let (socket, flusher) = gather(socket, account, Rc::clone(windows));
    let handshake = bursts::server_builder()
        .initial_window_size(windows.wide_bytes())
        .max_send_buffer_size(SEND_BUFFER_BYTES_MAX.min(account.stream_window as usize))
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_concurrent_streams(config.concurrent_streams_max.min(CONNECTION_STREAMS_MAX))
        .handshake::<_, Payload>(socket);

    let mut handshake = pin!(tokio::time::timeout(config.limits.preface_time, handshake));
    let connection = poll_fn(|context| {
        let polled = handshake.as_mut().poll(context);
        // Our settings must be sent even while we wait for the client's.
        match flusher.poll_flush(context) {
            Poll::Ready(Err(_)) => Poll::Ready(None),
            _ => polled.map(|result| result.ok().and_then(Result::ok)),
        }
    })
    .await?;
    Some((Box::new(connection), flusher))
}

async fn serve_http2(http: HttpContext, stream: Stream, outlasts_outage: bool) {
    let HttpContext { dispatcher, config, .. } = &http;
    let windows = StreamWindows::new(&http.account);
    let Some((mut connection, flusher)) = Box::pin(shake_hands(&http, stream, &windows)).await else { return };
    let mut keepalive = Pinger::new(connection.ping_pong(), &config.keepalive);
    let mut shutdown_signal = dispatcher.context.core.lifecycle.watch_leaving();
    let mut shutdown = pin!(async move {
        // An error means that the core is gone, which is a shutdown too.
        drop(shutdown_signal.wait_for(|shutdown| *shutdown).await);
    });
    let mut stopping = false;
    // Calls that are under way when the member begins to look dead get a moment to end.
    let lifecycle = Arc::clone(&dispatcher.context.core.lifecycle);
    let mut outage =
        pin!(lifecycle.outages.until(|refusal| refusal == Some(ClientTreatment::LookDead) && !outlasts_outage));
    let mut closes_at = None;
    // For h2 the handshake is done after the preface, and it would wait for the client's settings forever.
    let mut settings_due = Some(Box::pin(tokio::time::sleep(config.limits.preface_time)));
    let (bodies, inflating, watches, has_snapshot) = Default::default();
    let mut window = ConnectionWindow::new(&http.account);
    let mut connection_context =
        ConnectionContext { http, bodies, windows, inflating, watches, outlasts_outage, has_snapshot };
    let end = poll_fn(|context| {
        if !stopping && shutdown.as_mut().poll(context).is_ready() {
            stopping = true;
            connection.graceful_shutdown();
        }
        if closes_at.is_none() && outage.as_mut().poll(context).is_ready() {
            closes_at = Some(Box::pin(tokio::time::sleep(Duration::from_millis(GO_AWAY_MILLISECONDS))));
            connection.graceful_shutdown();
        }
        if flusher.has_frames() {
            settings_due = None;
        }
        let closing = closes_at.as_mut().filter(|_| !connection_context.has_snapshot.get());
        if settings_due.iter_mut().chain(closing).any(|due| due.as_mut().poll(context).is_ready()) {
            return Poll::Ready(CloseReason::Closed);
        }
        if keepalive.poll_unresponsive(context, || flusher.last_read()).is_ready() {
            return Poll::Ready(CloseReason::Closed);
        }
        window.adapt(&mut connection, flusher.received_bytes(), &connection_context.bodies);
        let ended = accept(&connection_context, &mut connection, &flusher, context);
        connection_context.watches.poll(context);
        if window.is_count_due(flusher.received_bytes()) {
            context.waker().wake_by_ref();
        }
        if !flusher.check_pings(|| connection.has_streams()) {
            return Poll::Ready(CloseReason::TooManyPings);
        }
        match flusher.poll_flush(context) {
            Poll::Ready(Err(_)) => Poll::Ready(CloseReason::Closed),
            _ if ended => Poll::Ready(CloseReason::Closed),
            _ => Poll::Pending,
        }
    })
    .await;
    if end == CloseReason::TooManyPings {
        count_failure(&connection_context.http, kvorum_telemetry::activity::failures::TOO_MANY_PINGS);
        flusher.send_go_away().await;
    } else if stopping || closes_at.is_some() {
        flusher.wait_for_client().await;
    }
}

/// Why a connection is closed.
#[derive(PartialEq, Eq)]
enum CloseReason {
    Closed,
    TooManyPings,
}

/// Accepts requests and drives the connection; true when it has ended.
fn accept(
    connection_context: &ConnectionContext,
    connection: &mut Connection<GatheringSocket, Payload>,
    flusher: &Flusher,
    context: &mut Context<'_>,
) -> bool {
    let account = &connection_context.http.account;
    for accepted in 0..ACCEPTS_PER_TURN_MAX {
        match connection.poll_accept(context) {
            Poll::Pending => {
                account.record_accepted(accepted);
                flusher.resume(&connection_context.bodies, context);
                return false;
            }
            Poll::Ready(Some(Ok((request, respond)))) => begin_request(connection_context, request, respond, context),
            Poll::Ready(Some(Err(_)) | None) => return true,
        }
    }
    account.record_accepted(ACCEPTS_PER_TURN_MAX);
    context.waker().wake_by_ref();
    false
}

/// Starts to answer a request, which is for a page or a gRPC call.
fn begin_request(
    connection: &ConnectionContext,
    request: Request<RecvStream>,
    mut respond: SendResponse<Payload>,
    context: &mut Context<'_>,
) {
    if bursts::is_canceled(&mut respond) {
        return;
    }
    let HttpContext { dispatcher, info, account, .. } = &connection.http;
    let (head, body) = request.into_parts();
    let headers = CallHeaders::of(&head.headers);
    let answer_type = headers.answer_type();

    let is_page = match info.serves {
        PortContent::Everything => info.is_secure && answer_type.is_none(),
        PortContent::Calls | PortContent::Diagnosis => false,
        PortContent::Pages | PortContent::Metrics => true,
    };
    if is_page {
        let body = WideningBody::new(connection.bodies.add(body), &connection.windows);
        return http2::begin(connection.http.clone(), Request::from_parts(head, body), respond);
    }
    // This call has crossed the GOAWAY. A refused stream was certainly not executed, so clients repeat even a write.
    if !connection.outlasts_outage && dispatcher.context.core.lifecycle.outages.is_silent() {
        return respond.send_reset(h2::Reason::REFUSED_STREAM);
    }

    let respond = Responder::new(respond, answer_type, account, CallRecord::new(Some(Rc::clone(info))));
    begin_call(connection, &head, &headers, body, respond, context);
}

/// Checks the headers of a gRPC call, and starts it.
#[inline]
fn begin_call(
    connection: &ConnectionContext,
    head: &Parts,
    headers: &CallHeaders<'_>,
    body: RecvStream,
    mut respond: Responder,
    context: &mut Context<'_>,
) {
    let ConnectionContext { http, bodies, windows, inflating, watches, has_snapshot, .. } = connection;
    let HttpContext { dispatcher, config, info, account, .. } = http;
    let CallContext { core, replies, .. } = &*dispatcher.context;
    let timeout = match headers.check(&head.method) {
        Ok(timeout) => timeout,
        Err((http_status, status)) => return respond.abort(http_status, &status),
    };
    let (method, has_ticket) = match find_method(info.serves, head, headers, &mut respond) {
        Ok(found) => found,
        Err(status) => return respond.fail(&status),
    };
    core.metrics.client_requests.count(method, headers.client_api_version.map(HeaderValue::as_bytes));
    respond.add_to_record(|record| record.trace = dispatcher.begin_trace(method, &head.headers));

    let body = if method.is_streaming() { bodies.add(body) } else { Body::read_without_pause(body) };
    let frames = MessageFrames::new(config.message_bytes_max, headers.encoding, !method.is_streaming());
    let messages = MessageReader::new(WideningBody::new(body, windows), frames, account, inflating);
    let call = match accept_call(http, method, timeout, head, headers) {
        Ok(call) => call,
        Err(status) => {
            replies.fail(method, respond, status);
            tokio::task::spawn_local(await_request_end(messages));
            return;
        }
    };

    if headers.wants_floor.is_some() {
        give_floor(core, &mut respond);
    }
    if method == GrpcMethod::Snapshot {
        has_snapshot.set(true);
    }
    match method.is_streaming() {
        true => dispatcher.begin_stream(call, messages, respond, watches),
        false => receive_unary(connection, call, has_ticket, messages, respond, context),
    }
}

/// The method that a call names, and whether its request begins with a ticket.
#[inline]
fn find_method(
    serves: PortContent,
    head: &Parts,
    headers: &CallHeaders<'_>,
    respond: &mut Responder,
) -> Result<(GrpcMethod, bool), Status> {
    // In gRPC a query is part of the path, and no method has one.
    let path = head.uri.path_and_query().map_or("", |path| path.as_str());
    let ticketed = tickets::method_with_ticket(path);
    let method = ticketed.or_else(|| GrpcMethod::from_path(path));
    let method = method.ok_or_else(|| Status::unimplemented(path, GrpcMethod::has_service))?;
    if ticketed.is_some() {
        respond.mark_errors(false);
    }

    if serves == PortContent::Diagnosis && !is_served_at_start(method) {
        return Err(Status::new(Code::Unavailable, "this connection serves only the diagnosis"));
    }
    if headers.client_api_version.is_some_and(|version| str::from_utf8(version.as_bytes()).is_err()) {
        return Err(EtcdError::InvalidClientAPIVersion.into());
    }
    Ok((method, ticketed.is_some()))
}

/// The call that these headers describe, unless its connection is full, or its web page may not make it.
#[inline]
fn accept_call(
    http: &HttpContext,
    method: GrpcMethod,
    timeout: Option<Duration>,
    head: &Parts,
    headers: &CallHeaders<'_>,
) -> Result<Call, Status> {
    if http.account.is_full() {
        return Err(EtcdError::RequestTooManyRequests.into());
    }

    // Authentication may be enabled while a stream is open; a unary call ends before.
    let mut credentials = match method.is_streaming() || http.dispatcher.context.callers.are_checked() {
        true => Credentials::of_call(&head.headers, http.info.client_certificate_common_name.as_ref()),
        false => Credentials::default(),
    };
    if headers.browser.is_some() {
        credentials = http.admit_call(http.admission(head), method, credentials)?;
    }
    Ok(Call {
        method,
        deadline: timeout.map(|timeout| Instant::now() + timeout),
        credentials,
        identity: None,
        require_leader: headers.requires_leader(),
        library: headers.library(),
        client: http.info.remote,
        ticket: None,
    })
}

/// Reads the request of a unary call, and starts the call. If the request has arrived already, that needs no task.
#[inline]
fn receive_unary(
    connection: &ConnectionContext,
    call: Call,
    has_ticket: bool,
    mut messages: MessageReader,
    mut respond: Responder,
    context: &mut Context<'_>,
) {
    if let Poll::Ready(message) = messages.poll_message(context) {
        begin_unary(&connection.http.dispatcher, call, has_ticket, message, respond);
        if !messages.is_at_end() {
            tokio::task::spawn_local(await_request_end(messages));
        }
        return;
    }

    let dispatcher = Rc::clone(&connection.http.dispatcher);
    let mut messages = messages.pausable(&connection.bodies);
    tokio::task::spawn_local(async move {
        let message = tokio::select! {
            message = respond.unless_canceled(poll_fn(|context| messages.poll_message(context))) => {
                message.unwrap_or_else(|| Some(Err(Status::canceled())))
            }
            () = deadline_reached(call.deadline) => Some(Err(Status::deadline_exceeded())),
        };
        respond.account().until_may_take().await;

        // As in etcd, the time until a request has arrived does not count: any client could otherwise fill the list of
        // the slowest requests.
        respond.add_to_record(|record| record.began = Instant::now());
        begin_unary(&dispatcher, call, has_ticket, message, respond);
        await_request_end(messages).await;
    });
}

/// Starts a unary call whose request has arrived. `message` is `None` if the call has no request.
#[inline]
fn begin_unary(
    dispatcher: &Rc<Dispatcher>,
    mut call: Call,
    has_ticket: bool,
    message: Option<Result<Bytes, Status>>,
    respond: Responder,
) {
    let message = match (has_ticket, message) {
        // A client probes its route for tickets. The metrics must not show that as a failed write.
        (true, Some(Ok(probe))) if probe.is_empty() => return respond.fail(&EtcdError::NotCapable.into()),
        (true, message) => take_ticket(&mut call, message),
        (false, message) => message,
    };
    dispatcher.begin_unary(call, message, respond);
}

/// Keeps the HTTP/2 stream of a unary call open until its request has ended. Some clients (hyper) end the request with
/// a separate frame, which our response may overtake. h2 would reset a stream that has no reader when it is answered,
/// and after some thousand frames for such forgotten streams it would close the whole connection for "too many internal
/// resets".
async fn await_request_end(mut messages: MessageReader) {
    let end = poll_fn(|context| messages.poll_end(context));
    // A request that does not end in time is reset, as are all that send more than one message.
    drop(tokio::time::timeout(Duration::from_secs(REQUEST_END_SECONDS_MAX), end).await);
}
