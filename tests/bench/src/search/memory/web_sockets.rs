//! Watches of the JSON gateway over WebSockets, whose library has buffers of its own.

use std::io;

use futures_util::future::join_all;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tonic::Status;

use super::calls::STALL_TIME;

const UPGRADE: &[u8] = b"GET /v3/watch HTTP/1.1\r\nHost: localhost\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\
                         Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n";

/// The lengths of the requests, which the clients use in turn. The longer one is just below the limit.
const REQUEST_BYTES: [u16; 2] = [200, 60_000];

/// The first bytes of a WebSocket frame with a whole text message. A 16-bit length and [`MASK`] follow (RFC 6455, 5.2).
const FRAME_HEAD: [u8; 2] = [0x81, 0xfe];

/// A WebSocket client must XOR each frame's payload with a key. A key of zeros leaves the payload unchanged.
const MASK: [u8; 4] = [0; 4];

pub async fn watch_by_web_sockets(url: &str, connections: usize) -> Result<(), Status> {
    let connect = |_| timeout(STALL_TIME, TcpStream::connect(url.trim_start_matches("http://")));
    let mut sockets = Vec::from_iter(join_all((0..connections).map(connect)).await.into_iter().flatten().flatten());

    let clients = sockets.iter_mut().zip(REQUEST_BYTES.into_iter().cycle());
    let watches = join_all(clients.map(|(socket, bytes)| timeout(STALL_TIME, watch(socket, bytes)))).await;
    let answered = watches.into_iter().flatten().flatten().count();
    tokio::time::sleep(STALL_TIME).await;

    println!("    {answered} of {connections} WebSockets were answered");
    if answered > 0 { Ok(()) } else { Err(Status::unavailable("no WebSocket was answered")) }
}

/// Returns when the first response begins.
async fn watch(socket: &mut TcpStream, request_bytes: u16) -> io::Result<u8> {
    socket.write_all(UPGRADE).await?;
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        if socket.read_buf(&mut head).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }

    let request = format!("{:1$}", r#"{"create_request":{"key":"dw=="}}"#, usize::from(request_bytes));
    socket.write_all(&[&FRAME_HEAD[..], &request_bytes.to_be_bytes(), &MASK, request.as_bytes()].concat()).await?;
    socket.read_u8().await
}
