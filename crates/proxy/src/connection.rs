//! Serves one client connection: gRPC over HTTP/2, [pages](crate::pages) over HTTP/1.1. The first bytes tell them
//! apart; with TLS, the negotiated protocol does, if there is one.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Poll;

use bytes::Bytes;
use h2::RecvStream;
use h2::server::SendResponse;
use http::{Request, StatusCode};
use kvorum_net::bodies::Bodies;
use kvorum_net::bursts;
use kvorum_net::grpc::CallHeaders;
use kvorum_net::listener::set_client_options;
use kvorum_net::origins::ForeignPage;
use kvorum_net::pinger::Pinger;
use kvorum_net::pings::KeepaliveConfig;
use kvorum_net::protocol::{self, Protocol};
use kvorum_net::stream::Stream;
use kvorum_net::tls::IncomingTls;
use tokio::io::AsyncBufReadExt as _;
use tokio::net::TcpStream;

use crate::grpc::{Reply, Requests};
use crate::limits::{
    CALL_BYTES, CONNECTION_STREAMS_MAX, CONNECTION_WINDOW_BYTES, PREFACE_TIME, READ_CALL_BYTES, STREAM_WINDOW_BYTES,
    TOKEN_COPIES,
};
use crate::pages::{self, Pages};
use crate::services::{Call, Services, is_read};
use crate::socket::Socket;
use crate::unread::Unread;
use crate::upstream::Caller;

/// The protocols offered to clients that speak TLS.
pub const PROTOCOLS: &[&[u8]] = &[HTTP2, b"http/1.1"];
/// The same on a port that has only pages.
pub const PAGE_PROTOCOLS: &[&[u8]] = &[b"http/1.1"];
const HTTP2: &[u8] = b"h2";

/// A port that clients connect to, and what all its connections share.
pub struct Port {
    pub tls: Option<IncomingTls>,
    /// None for a port that has only pages.
    pub services: Option<Arc<Services>>,
    pub pages: Arc<Pages>,
    /// Serve the pages below `/debug/pprof/`.
    pub has_profiles: bool,
    pub keepalive: KeepaliveConfig,
    pub concurrent_streams_max: u32,
    /// Bytes that the clients of all connections leave unread.
    pub unread: Arc<AtomicUsize>,
    /// How many clients have connected.
    pub clients: AtomicUsize,
}

pub async fn serve(socket: TcpStream, port: Arc<Port>) {
    if set_client_options(&socket, port.keepalive.timeout).is_err() {
        return;
    }
    let (stream, is_http2) = match &port.tls {
        Some(tls) => {
            let Some(accepted) = tls.accept(socket).await else { return };
            let mut stream = accepted.stream;
            let is_http2 = match accepted.protocol {
                Some(protocol) => protocol == HTTP2,
                None => match tokio::time::timeout(PREFACE_TIME, begins_http2(&mut stream)).await {
                    Ok(is_http2) => is_http2,
                    Err(_) => return,
                },
            };
            (stream, is_http2)
        }
        None => match tokio::time::timeout(PREFACE_TIME, protocol::detect(&socket)).await {
            Ok(Ok(protocol)) => (Stream::Plain(socket), protocol == Protocol::Http2),
            // The client sent nothing, or has gone.
            Ok(Err(_)) | Err(_) => return,
        },
    };
    match &port.services {
        Some(services) if is_http2 => serve_http2(stream, &port, services).await,
        _ => pages::serve(stream, &port.pages, port.tls.is_some(), port.has_profiles).await,
    }
}

/// For a client that negotiates no protocol with TLS. Leaves its first bytes to be read.
async fn begins_http2(stream: &mut Stream) -> bool {
    match stream {
        Stream::Secured(stream) => stream.fill_buf().await.is_ok_and(|start| start.starts_with(b"PRI")),
        Stream::Plain(_) => false,
    }
}

/// The status for a call that a web page makes.
fn refuse_page(request: &Request<RecvStream>) -> Option<kvorum_api::status::Status> {
    CallHeaders::of(request.headers()).browser?;
    Some(ForeignPage::of(request.method(), request.uri(), request.headers(), true)?.refuse(pages::NO_WEB_PAGES))
}

/// Why a connection is closed.
#[derive(PartialEq, Eq)]
enum End {
    Closed,
    TooManyPings,
}

async fn serve_http2(stream: Stream, port: &Port, services: &Arc<Services>) {
    let socket = Socket::new(stream, port.keepalive.gap_min);
    let handshake = bursts::server_builder()
        .initial_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_concurrent_streams(port.concurrent_streams_max.min(CONNECTION_STREAMS_MAX))
        .handshake::<_, Bytes>(socket.clone());
    let Ok(Ok(mut connection)) = tokio::time::timeout(PREFACE_TIME, handshake).await else { return };
    let mut pinger = Pinger::new(connection.ping_pong(), &port.keepalive);
    let client = Client {
        number: port.clients.fetch_add(1, Ordering::Relaxed),
        unread: Unread::new(&port.unread),
        bodies: Bodies::default(),
    };
    // For h2 the handshake is done after the preface, and it would wait for the client's settings forever.
    let mut settings_due = Some(Box::pin(tokio::time::sleep(PREFACE_TIME)));
    let end = poll_fn(|context| {
        if socket.has_frames() {
            settings_due = None;
        }
        if settings_due.as_mut().is_some_and(|due| due.as_mut().poll(context).is_ready())
            || pinger.poll_unresponsive(context, || socket.last_read()).is_ready()
        {
            return Poll::Ready(End::Closed);
        }
        loop {
            match connection.poll_accept(context) {
                Poll::Ready(Some(Ok((request, respond)))) => match refuse_page(&request) {
                    Some(status) => Reply::new(respond, &client.unread).refuse(StatusCode::OK, &status),
                    None => begin(services, &client, request, respond),
                },
                Poll::Ready(Some(Err(_)) | None) => return Poll::Ready(End::Closed),
                Poll::Pending => break,
            }
        }
        socket.resume(&client.bodies, context);
        match socket.check_pings(client.unread.has_calls()) {
            true => Poll::Pending,
            false => Poll::Ready(End::TooManyPings),
        }
    })
    .await;
    if end == End::TooManyPings {
        socket.refuse_pings().await;
    }
}

/// What the calls of one connection share.
struct Client {
    number: usize,
    unread: Arc<Unread>,
    bodies: Bodies,
}

/// Checks the headers of a request and starts its call.
fn begin(services: &Arc<Services>, client: &Client, request: Request<RecvStream>, mut respond: SendResponse<Bytes>) {
    if bursts::is_canceled(&mut respond) {
        return;
    }
    let (head, body) = request.into_parts();
    let reply = Reply::new(respond, &client.unread);
    let headers = CallHeaders::of(&head.headers);
    let timeout = match headers.check(&head.method) {
        Ok(timeout) => timeout,
        Err((http_status, status)) => return reply.refuse(http_status, &status),
    };
    let token = head.headers.get("token").and_then(|token| token.to_str().ok()).filter(|token| !token.is_empty());
    let fixed_bytes = if is_read(head.uri.path()) { READ_CALL_BYTES } else { CALL_BYTES };
    let Some(running) = client.unread.open_call(fixed_bytes + TOKEN_COPIES * token.map_or(0, str::len)) else {
        return reply.refuse(StatusCode::OK, &kvorum_api::EtcdError::RequestTooManyRequests.into());
    };
    let require_leader = headers.requires_leader();
    let call = Call {
        client_number: client.number,
        path: head.uri.path().to_owned(),
        caller: Caller { token: token.map(Arc::from), require_leader },
        timeout,
        requests: Requests::new(client.bodies.add(body), headers.encoding, &client.unread),
        reply,
    };
    let services = Arc::clone(services);
    tokio::spawn(async move {
        services.serve(call).await;
        drop(running);
    });
}
