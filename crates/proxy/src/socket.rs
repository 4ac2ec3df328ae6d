//! A client's socket, shared by `h2` and the connection's task.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use kvorum_net::bodies::Bodies;
use kvorum_net::client_socket::ClientSocket;
use kvorum_net::stream::Stream;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, ReadBuf};

/// How long a client may take to close its connection after the final message; the same as in grpc-go.
const GO_AWAY_TIME: Duration = Duration::from_secs(1);

/// One of two handles of a socket: `h2` owns one, the connection's task keeps the other. Only one task uses them, so
/// the lock is always free.
#[derive(Clone)]
pub struct Socket(Arc<Mutex<ClientSocket>>);

impl Socket {
    /// `ping_gap_min` is the shortest time between two pings of the client.
    pub fn new(stream: Stream, ping_gap_min: Duration) -> Self {
        Self(Arc::new(Mutex::new(ClientSocket::new(stream, Some(ping_gap_min)))))
    }

    /// See [`ClientSocket::resume`].
    pub fn resume(&self, bodies: &Bodies, context: &Context<'_>) {
        self.0.lock().resume(bodies, context);
    }

    /// When data was last received.
    pub fn last_read(&self) -> Instant {
        self.0.lock().last_read()
    }

    /// Whether the client has sent any frame after the preface.
    pub fn has_frames(&self) -> bool {
        self.0.lock().has_frames()
    }

    /// Checks the pings received since the last call. Returns false if there were too many.
    pub fn check_pings(&self, has_calls: bool) -> bool {
        self.0.lock().check_pings(|| has_calls)
    }

    /// Tells the client that it pinged too often, and waits a while until it has closed the connection.
    pub async fn refuse_pings(mut self) {
        let go_away = self.0.lock().go_away();
        let closing = async {
            self.write_all(&go_away).await?;
            std::future::poll_fn(|context| self.0.lock().poll_closed(context)).await
        };
        // The connection is closed in any case.
        drop(tokio::time::timeout(GO_AWAY_TIME, closing).await);
    }
}

impl AsyncRead for Socket {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0.lock()).poll_read(context, buffer)
    }
}

impl AsyncWrite for Socket {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let socket = &mut *self.0.lock();
        let count = ready!(Pin::new(&mut socket.stream).poll_write(context, bytes))?;
        socket.record_written(&bytes[..count]);
        Poll::Ready(Ok(count))
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0.lock().stream).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0.lock().stream).poll_shutdown(context)
    }
}
