//! The JSON gateway over a WebSocket, as etcd offers it for streams: each message from the client is a piece of the
//! request body, and each line of the response body is a message to the client.
//!
//! As with etcd, such a message is one frame, because clients such as Vitastor parse each frame by itself. Only a
//! message that is [too large for the member's memory](super::chunks) has several.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::pin::pin;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::{Buf, Bytes};
use futures_util::{SinkExt, StreamExt, stream};
use http::header::{
    AUTHORIZATION, CONNECTION, COOKIE, SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_KEY, SEC_WEBSOCKET_PROTOCOL,
    SEC_WEBSOCKET_VERSION, UPGRADE,
};
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode};
use http_body_util::BodyDataStream;
use kvorum_admission::Purpose;
use kvorum_auth::Credentials;
use kvorum_net::pages::failure;
use sha1::{Digest, Sha1};
use tokio::io::AsyncWriteExt as _;
use tokio::sync::mpsc;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::protocol::frame::FrameHeader;
use tokio_tungstenite::tungstenite::protocol::frame::coding::{Data, OpCode};
use tokio_tungstenite::tungstenite::protocol::{Role, WebSocketConfig};

use super::body::{Chunk, ResponseBody};
use super::chunks::Framing;
use super::context::{HttpContext, gateway_method, gateway_route, refuse};
use super::gateway;
use super::shared_stream::SharedStream;
use crate::limits::{WEBSOCKET_MESSAGE_BYTES_MAX, WEBSOCKET_READ_BYTES};
use crate::transport::PortContent;

/// Appended to the client's key to compute the answer (RFC 6455).
const KEY_SUFFIX: &[u8] = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11";

/// Whether a request asks to continue as a WebSocket, on a path that has them.
pub fn is_requested(context: &HttpContext, head: &Parts) -> bool {
    context.info.serves != PortContent::Metrics
        && context.config.gateway_calls.is_some()
        && has_token(&head.headers, CONNECTION, "upgrade")
        && has_token(&head.headers, UPGRADE, "websocket")
        && gateway_route(head.uri.path()).is_some()
}

fn has_token(headers: &HeaderMap, name: HeaderName, token: &str) -> bool {
    let values = headers.get_all(name).iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).any(|value| value.trim().eq_ignore_ascii_case(token))
}

/// The response to such a request. The connection becomes a WebSocket if its status is 101.
pub fn accept(context: &HttpContext, head: &Parts) -> Response<ResponseBody> {
    let admission = context.admission(head);
    if let Some(refused) = refuse(context, head, admission) {
        return refused;
    }
    let method = gateway_method(head.uri.path());
    let token = Credentials::of_call(&credentials(&head.headers), None);
    if let Some(Err(status)) = method.map(|method| context.admit_call(admission, method, token)) {
        return failure(StatusCode::FORBIDDEN, &status.message).map(|text| ResponseBody::whole(text, &context.account));
    }
    let header = |name| head.headers.get(name);
    let key = header(SEC_WEBSOCKET_KEY).filter(|key| STANDARD.decode(key).is_ok_and(|key| key.len() == 16));
    let is_valid = head.method == Method::GET && header(SEC_WEBSOCKET_VERSION).is_some_and(|version| version == "13");
    let Some(key) = key.filter(|_| is_valid) else {
        let mut response = failure(StatusCode::BAD_REQUEST, "Bad Request");
        response.headers_mut().insert(SEC_WEBSOCKET_VERSION, HeaderValue::from_static("13"));
        return response.map(|text| ResponseBody::whole(text, &context.account));
    };
    let answer = STANDARD.encode(Sha1::new().chain_update(key).chain_update(KEY_SUFFIX).finalize());
    let mut response = Response::new(ResponseBody::empty());
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    let headers = response.headers_mut();
    headers.insert(UPGRADE, HeaderValue::from_static("websocket"));
    headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(SEC_WEBSOCKET_ACCEPT, answer.try_into().expect("base64 is a valid header"));
    if header(SEC_WEBSOCKET_PROTOCOL).is_some_and(|protocol| protocol.as_bytes().starts_with(b"Bearer")) {
        headers.insert(SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static("Bearer"));
    }
    response
}

/// Serves one call over the WebSocket. `received` are bytes that followed the request.
pub async fn serve(context: &HttpContext, connection: SharedStream, received: Bytes, handshake: Parts) {
    let admission = context.admission(&handshake);
    let mut head = handshake.clone();
    head.method = Method::POST;
    head.headers = credentials(&handshake.headers);
    let config = WebSocketConfig::default()
        .read_buffer_size(WEBSOCKET_READ_BYTES)
        .max_message_size(Some(WEBSOCKET_MESSAGE_BYTES_MAX))
        .max_frame_size(Some(WEBSOCKET_MESSAGE_BYTES_MAX));
    let mut socket =
        WebSocketStream::from_partially_read(connection, received.into(), Role::Server, Some(config)).await;
    let (sender, mut receiver) = mpsc::channel(1);
    let body = futures_util::stream::poll_fn(move |context| receiver.poll_recv(context));
    let path = gateway_route(head.uri.path()).expect("the path was checked");
    let response = stream::once(gateway::serve(context, &path, &head, admission, Box::pin(body), Framing::Frames));
    let mut output = pin!(response.flat_map(|response| BodyDataStream::new(response.into_body())));
    // Pieces of the request that the call has not read yet. Until it has, no more are read from the client.
    let mut pending: VecDeque<Bytes> = VecDeque::new();
    let is_stream = gateway_method(head.uri.path()).is_some_and(|method| method.is_streaming());
    let mut is_inside_message = false;
    let mut buffers = context.account.charge(Purpose::Stream, 0);
    loop {
        // tungstenite has two buffers that grow with the client's messages: one for a frame, and one to join frames.
        let next_message = poll_fn(|context| {
            let polled = socket.poll_next_unpin(context);
            buffers.set(2 * socket.get_ref().read_bytes.min(WEBSOCKET_MESSAGE_BYTES_MAX));
            polled
        });
        tokio::select! {
            permit = sender.reserve(), if !pending.is_empty() => match permit {
                Ok(permit) => permit.send(Ok(pending.pop_front().expect("there is one"))),
                // After the last request of a call, the rest is ignored.
                Err(_) => pending.clear(),
            },
            message = next_message, if pending.is_empty() => {
                // When the client closes the socket, the call is canceled.
                let Some(Ok(message)) = message else { return };
                let is_close = message.is_close();
                if message.is_text() || message.is_binary() {
                    // The separator keeps a number from running into the next message's.
                    pending.extend([message.into_data(), Bytes::from_static(b"\n")]);
                }
                // A client that reads no answers to its pings is not read any further.
                if socket.flush().await.is_err() || is_close {
                    return;
                }
            }
            data = output.next() => {
                let Some(data) = data else { break };
                // The client must not take the first part of a message for the whole.
                let Ok(mut piece) = data else { return };
                let end = piece.end_mut();
                let has_newline = end.ends_with(b"\n");
                end.truncate(end.len() - usize::from(has_newline));
                // A unary call waits for the end of its request, which never comes. So it can only fail, in one piece.
                let is_final = has_newline || !is_stream;
                let continues = std::mem::replace(&mut is_inside_message, !is_final);
                let kind = if continues { Data::Continue } else { Data::Text };
                if send_frame(socket.get_mut(), kind, is_final, piece).await.is_err() {
                    return;
                }
            }
        }
    }
    drop(socket.close(None).await);
}

/// Bypasses the WebSocket library, which would copy the frame into a buffer that the memory budget does not count. That
/// library must have been flushed.
async fn send_frame(connection: &mut SharedStream, kind: Data, is_final: bool, piece: Chunk) -> io::Result<()> {
    let header = FrameHeader { is_final, opcode: OpCode::Data(kind), ..FrameHeader::default() };
    let mut head = Vec::new();
    header.format(piece.remaining() as u64, &mut head).expect("memory can be written");
    connection.write_all_buf(&mut Buf::chain(&head[..], piece)).await?;
    connection.flush().await
}

/// The headers for the gateway. Browsers cannot set `Authorization` here, so the token comes in the list of protocols,
/// as `Bearer, <token>`, or in the cookie `token`.
fn credentials(headers: &HeaderMap) -> HeaderMap {
    let text = |name| headers.get(name).and_then(|value| value.to_str().ok());
    let cookie =
        text(COOKIE).and_then(|cookies| cookies.split(';').find_map(|cookie| cookie.trim().strip_prefix("token=")));
    let protocol = text(SEC_WEBSOCKET_PROTOCOL).map(|list| list.split_once("Bearer,").map_or("", |(_, token)| token));
    let mut forwarded = HeaderMap::new();
    let token = cookie.or(protocol).map(|token| format!("Bearer {}", token.trim()));
    if let Some(Ok(token)) = token.map(HeaderValue::try_from) {
        forwarded.insert(AUTHORIZATION, token);
    }
    forwarded
}
