//! A connection whose writes fail if the other side accepts no data for too long.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use kvorum_net::stream::Stream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Instant, Sleep};

use kvorum_net::listener::set_peer_options;
use kvorum_net::tls::IncomingTls;

/// A connection with another member.
pub type PeerStream = Timed<Stream>;

/// Sets the socket options of an accepted connection, and performs the TLS handshake if `tls` is given. Returns `None`
/// if either step fails; a refused handshake is logged. `protocol` is chosen if the caller offers it.
pub async fn accepted(
    socket: TcpStream,
    tls: Option<&IncomingTls>,
    protocol: Option<&[u8]>,
    write_timeout: Duration,
) -> Option<PeerStream> {
    set_peer_options(&socket, write_timeout).ok()?;
    let stream = match tls {
        None => Stream::Plain(socket),
        Some(tls) => tls.accept_preferring(socket, protocol).await?.stream,
    };
    Some(Timed::new(stream, write_timeout))
}

pub fn timed_out(action: &str) -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, format!("{action}: i/o timeout"))
}

/// A stream with a limit on how long one write may wait.
pub struct Timed<S> {
    stream: S,
    write_timeout: Duration,
    /// The time at which the blocked write fails. `None` while no write is blocked.
    deadline: Option<Pin<Box<Sleep>>>,
}

impl<S> Timed<S> {
    pub fn new(stream: S, write_timeout: Duration) -> Timed<S> {
        Timed { stream, write_timeout, deadline: None }
    }

    #[cfg(all(test, target_os = "linux"))]
    pub fn into_inner(self) -> S {
        self.stream
    }

    fn limit<T>(&mut self, context: &mut Context<'_>, polled: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if polled.is_ready() {
            self.deadline = None;
            return polled;
        }
        let until = Instant::now() + self.write_timeout;
        let deadline = self.deadline.get_or_insert_with(|| Box::pin(tokio::time::sleep_until(until)));
        match deadline.as_mut().poll(context) {
            Poll::Ready(()) => Poll::Ready(Err(timed_out("write"))),
            Poll::Pending => Poll::Pending,
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Timed<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Timed<S> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.limit(context, polled)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.stream).poll_write_vectored(context, slices);
        self.limit(context, polled)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.stream).poll_flush(context);
        self.limit(context, polled)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.stream).poll_shutdown(context);
        self.limit(context, polled)
    }
}
