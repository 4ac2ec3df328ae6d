//! HTTP/1.1 requests to other members. This module pools no connections: a caller that wants to reuse a connection
//! keeps it.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http::{HeaderValue, Method, Request, Response};
use http_body_util::BodyExt;
use hyper::body::{Body, Incoming};
use hyper::client::conn::http1::SendRequest;
use hyper_util::rt::TokioIo;
use kvorum_net::failure::{FailureKind, classified};
use tokio::task::JoinHandle;

use super::timed::PeerStream;
use kvorum_base::urls::Url;

/// A task that is aborted when this is dropped.
pub struct AbortOnDrop(JoinHandle<()>);

impl AbortOnDrop {
    pub fn spawn(task: impl Future<Output = ()> + Send + 'static) -> Self {
        Self(tokio::spawn(task))
    }
}

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// An open connection to a member; closed when dropped.
pub struct Connection<B> {
    sender: SendRequest<B>,
    _driver: AbortOnDrop,
}

impl<B> Connection<B>
where
    B: Body<Data = Bytes> + Send + 'static,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    pub async fn over(stream: PeerStream) -> io::Result<Connection<B>> {
        let connected = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await;
        let (sender, connection) = connected.map_err(io::Error::other)?;
        let driver = AbortOnDrop::spawn(async move {
            // Ignore the result: the requests on this connection report its errors.
            drop(connection.await);
        });
        Ok(Connection { sender, _driver: driver })
    }

    /// Whether the connection accepts another request.
    pub fn is_usable(&self) -> bool {
        !self.sender.is_closed()
    }

    /// Sends a request and waits for the headers of the response.
    pub async fn send(&mut self, request: Request<B>) -> io::Result<Response<Incoming>> {
        self.sender.ready().await.map_err(io_error)?;
        self.sender.send_request(request).await.map_err(io_error)
    }
}

/// Builds a request for `path` to the member at `url`.
pub fn request<B>(method: Method, url: &Url, path: &str, body: B) -> io::Result<Request<B>> {
    let mut request = Request::new(body);
    *request.method_mut() = method;
    *request.uri_mut() = path.parse().map_err(io::Error::other)?;
    // The URL of a Unix socket may have no host, but HTTP/1.1 requires the header.
    let host = if url.host().is_empty() { "localhost".to_owned() } else { url.host_port() };
    let host = HeaderValue::from_bytes(host.as_bytes()).map_err(io::Error::other)?;
    request.headers_mut().insert(http::header::HOST, host);
    request.headers_mut().insert(http::header::USER_AGENT, HeaderValue::from_static("kvorum"));
    Ok(request)
}

/// Reads a body to its end. Fails if it is longer than `bytes_max`, or if no data arrives for `piece_timeout`.
pub async fn collect(body: &mut Incoming, bytes_max: usize, piece_timeout: Duration) -> Result<Bytes, BodyError> {
    let mut collected = BytesMut::new();
    while let Some(frame) = next_piece(body, piece_timeout).await.map_err(BodyError::Broken)? {
        if collected.len() + frame.len() > bytes_max {
            return Err(BodyError::TooLong);
        }
        collected.extend_from_slice(&frame);
    }
    Ok(collected.freeze())
}

/// Waits for the next bytes of a body, and returns `None` at the body's end. Fails if nothing arrives within `timeout`.
pub async fn next_piece(body: &mut Incoming, timeout: Duration) -> io::Result<Option<Bytes>> {
    loop {
        let silent = |_| io::Error::new(io::ErrorKind::TimedOut, "read: i/o timeout");
        let Some(frame) = tokio::time::timeout(timeout, body.frame()).await.map_err(silent)? else { return Ok(None) };
        // Skip frames without data. Those are trailers, which members do not send.
        if let Ok(data) = frame.map_err(io_error)?.into_data() {
            return Ok(Some(data));
        }
    }
}

/// Returns the next bytes of a body if they have already arrived. Unlike [`next_piece`], returns `None` instead of
/// waiting for the network.
pub async fn arrived_piece(body: &mut Incoming) -> io::Result<Option<Bytes>> {
    // Yield once, because the connection's task hands over only one piece each time it runs. Yield by waking this task
    // directly: Tokio's `yield_now` would cost a system call.
    let mut has_yielded = false;
    let frame = poll_fn(|context| {
        if std::mem::replace(&mut has_yielded, true) {
            return Poll::Ready(Pin::new(&mut *body).poll_frame(context));
        }
        context.waker().wake_by_ref();
        Poll::Pending
    });
    let Poll::Ready(Some(frame)) = frame.await else { return Ok(None) };
    Ok(frame.map_err(io_error)?.into_data().ok())
}

/// Why reading a body failed.
#[derive(Debug, thiserror::Error)]
pub enum BodyError {
    #[error("body too large")]
    TooLong,
    #[error(transparent)]
    Broken(io::Error),
}

/// Converts hyper's error to an I/O error whose text includes the cause, which has the details. A connection that ended
/// early gets the kind `UnexpectedEof`.
pub fn io_error(error: hyper::Error) -> io::Error {
    let kind = if error.is_incomplete_message() || error.is_closed() || error.is_canceled() {
        io::ErrorKind::UnexpectedEof
    } else {
        io::ErrorKind::Other
    };
    let cause = std::error::Error::source(&error);
    let kind = cause.and_then(|cause| cause.downcast_ref::<io::Error>()).map_or(kind, io::Error::kind);
    let converted = io::Error::new(kind, describe(&error));
    if error.is_parse() { classified(FailureKind::Protocol, &converted) } else { converted }
}

/// The text of an error with its cause. A request that was never written wraps the error of its connection.
fn describe(error: &hyper::Error) -> String {
    let Some(cause) = std::error::Error::source(error) else { return error.to_string() };
    cause.downcast_ref().map_or_else(|| format!("{error}: {cause}"), describe)
}

#[cfg(test)]
mod tests {
    use std::task::Context;

    use http_body_util::Empty;
    use tokio::io::{AsyncRead, ReadBuf};

    use super::*;

    const ALERT: &str = "received fatal alert: CertificateExpired";

    /// In TLS 1.3, a client learns only at its first read that its certificate was rejected.
    struct Rejecting;

    impl AsyncRead for Rejecting {
        fn poll_read(self: Pin<&mut Self>, _: &mut Context<'_>, _: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Err(io::Error::other(ALERT)))
        }
    }

    #[tokio::test]
    async fn a_request_names_an_error_that_came_before_it_was_written() {
        let stream = TokioIo::new(tokio::io::join(Rejecting, tokio::io::sink()));
        let (mut sender, connection) = hyper::client::conn::http1::handshake(stream).await.expect("it does no I/O");
        let (response, _) = tokio::join!(sender.send_request(Request::new(Empty::<Bytes>::new())), connection);

        let error = io_error(response.expect_err("the connection has failed")).to_string();
        assert!(error.ends_with(ALERT), "{error}");
    }
}
