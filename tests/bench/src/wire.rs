//! Headers and trailers of gRPC calls, and connections of the `h2` crate for calls that stay open. Messages are never
//! decoded here: requests are sent and replies returned as encoded bytes.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use h2::client::{Connection, SendRequest};
use http::{HeaderMap, Method, Request, Version};
use kvorum_api::framing::percent_decoded;
pub use kvorum_api::framing::{HEAD_BYTES, frame_of as frame};
use kvorum_net::stream::Stream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::tls;

/// Receive windows large enough that the client never slows a server down, as in h2load.
pub const WINDOW_BYTES: u32 = (1 << 31) - 1;
/// The receive windows with which HTTP/2 begins.
pub const NARROW_WINDOW_BYTES: u32 = 65_535;

/// How many calls may be open before the server has announced its limit.
const STREAMS_MAX: usize = 1024;

/// Opens a connection, with TLS if there is a connector. Nothing is sent or received unless the returned `Connection`
/// is polled.
pub async fn connect(
    address: SocketAddr,
    tls: Option<&TlsConnector>,
    stream_window_bytes: u32,
) -> Result<(SendRequest<Bytes>, Connection<Socket, Bytes>), String> {
    let stream = TcpStream::connect(address).await.map_err(|error| format!("connect to {address}: {error}"))?;
    stream.set_nodelay(true).map_err(|error| error.to_string())?;
    let stream = match tls {
        None => Stream::Plain(stream),
        Some(connector) => tls::connect(connector, stream, address).await?,
    };
    h2::client::Builder::new()
        .initial_window_size(stream_window_bytes)
        .initial_connection_window_size(WINDOW_BYTES)
        .initial_max_send_streams(STREAMS_MAX)
        .enable_push(false)
        .handshake(Socket(stream))
        .await
        .map_err(|error| format!("HTTP/2 handshake with {address}: {error}"))
}

/// The headers of a call to `path`, such as `/etcdserverpb.KV/Put`, authenticated if there is a token.
pub fn call_head(address: SocketAddr, path: &str, token: Option<&str>) -> Request<()> {
    let request = Request::builder();
    let request = match token {
        Some(token) => request.header("token", token),
        None => request,
    };
    request
        .method(Method::POST)
        .version(Version::HTTP_2)
        .uri(format!("http://{address}{path}"))
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .body(())
        .expect("address, path and token are valid in a request")
}

/// Fails unless `trailers` report success.
pub fn check_status(trailers: &HeaderMap) -> Result<(), String> {
    match trailers.get("grpc-status").map(|status| status.as_bytes()) {
        Some(b"0") => Ok(()),
        Some(status) => {
            Err(failure(status, trailers.get("grpc-message").map(|text| text.as_bytes()).unwrap_or_default()))
        }
        None => Err("reply without grpc-status".to_owned()),
    }
}

/// The error of a call that ended with this status and this percent-encoded message.
pub fn failure(status: &[u8], message: &[u8]) -> String {
    format!("grpc-status {}: {}", String::from_utf8_lossy(status), percent_decoded(message))
}

/// A connection that claims not to support vectored writes. h2 then copies small frames into one buffer and sends many
/// requests with one system call, instead of one call for each frame above 256 bytes.
pub struct Socket(Stream);

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(context, buffer)
    }
}

impl AsyncWrite for Socket {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_status_zero_is_success() {
        let mut trailers = HeaderMap::new();
        assert!(check_status(&trailers).is_err());
        trailers.insert("grpc-status", "12".parse().expect("a header value"));
        trailers.insert("grpc-message", "unknown%20method, 100%".parse().expect("a header value"));
        assert_eq!(check_status(&trailers), Err("grpc-status 12: unknown method, 100%".to_owned()));
        trailers.insert("grpc-status", "0".parse().expect("a header value"));
        assert_eq!(check_status(&trailers), Ok(()));
    }
}
