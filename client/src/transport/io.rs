//! A socket that records when data last moved, and batches the writes of h2 until the connection's task has
//! nothing else to do ([`kvorum_net::gathering`]).

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};

use kvorum_net::gathering::GatheredWrites;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::Notify;
use tokio::time::Instant;

/// A bidirectional byte stream, such as a socket.
pub trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

/// Records when data was last received.
#[derive(Debug)]
pub struct Activity {
    began: Instant,
    /// When data was last received, in milliseconds after `began`, plus one. 0 means that nothing was received yet.
    last_milliseconds: AtomicU64,
    first: Notify,
}

impl Activity {
    pub fn new() -> Self {
        Self { began: Instant::now(), last_milliseconds: AtomicU64::new(0), first: Notify::new() }
    }

    fn record(&self, received: &[u8]) {
        if self.last_milliseconds.load(Ordering::Relaxed) == 0 && !is_http2(received) {
            return;
        }
        let milliseconds = u64::try_from(self.began.elapsed().as_millis()).unwrap_or(u64::MAX - 1) + 1;
        if self.last_milliseconds.swap(milliseconds, Ordering::Relaxed) == 0 {
            self.first.notify_waiters();
        }
    }

    /// When data was last received, or when the connection was opened.
    pub fn last_received(&self) -> Instant {
        let milliseconds = self.last_milliseconds.load(Ordering::Relaxed).saturating_sub(1);
        self.began + std::time::Duration::from_millis(milliseconds)
    }

    /// Waits until data has been received.
    pub async fn first_received(&self) {
        let mut notified = std::pin::pin!(self.first.notified());
        notified.as_mut().enable();
        if self.last_milliseconds.load(Ordering::Relaxed) == 0 {
            notified.await;
        }
    }
}

/// Whether a server's first bytes are HTTP/2: its first frame is SETTINGS, whose type is the fourth byte (RFC 9113,
/// 3.4). A TLS port sends an alert instead, or nothing.
fn is_http2(first: &[u8]) -> bool {
    const SETTINGS: u8 = 4;
    first.get(3).is_none_or(|&kind| kind == SETTINGS)
}

/// The half of the socket that h2 owns. Flushing it does nothing: [`Flusher::poll_flush`] sends the data.
pub struct GatheringSocket {
    state: Arc<Mutex<SocketState>>,
    activity: Arc<Activity>,
}

/// The half of the socket that the connection's task owns, to send the batched writes.
pub struct Flusher(Arc<Mutex<SocketState>>);

struct SocketState {
    stream: TimedWrites,
    writes: GatheredWrites,
}

/// A stream that records when a blocked write last continued. That shows that the other end takes data, which a write
/// into a buffer with room does not.
struct TimedWrites {
    inner: Box<dyn Duplex>,
    is_blocked: bool,
    continued_at: Option<Instant>,
}

impl AsyncWrite for TimedWrites {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.inner).poll_write(context, bytes);
        if self.is_blocked && polled.is_ready() {
            self.continued_at = Some(Instant::now());
        }
        self.is_blocked = polled.is_pending();
        polled
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(context)
    }
}

/// Wraps a stream and returns its two halves.
pub fn gather(stream: Box<dyn Duplex>, activity: Arc<Activity>) -> (GatheringSocket, Flusher) {
    let stream = TimedWrites { inner: stream, is_blocked: false, continued_at: None };
    let state = Arc::new(Mutex::new(SocketState { stream, writes: GatheredWrites::default() }));
    (GatheringSocket { state: Arc::clone(&state), activity }, Flusher(state))
}

impl Flusher {
    /// Sends the batched writes. Pending while the socket's buffer is full; the rest is sent later.
    pub fn poll_flush(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.0.lock().poll_send(context)
    }

    /// When a blocked write last continued, if one ever did.
    pub fn last_continued(&self) -> Option<Instant> {
        self.0.lock().stream.continued_at
    }
}

impl SocketState {
    fn poll_send(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.writes.poll_send(&mut self.stream, context)
    }
}

impl AsyncRead for GatheringSocket {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let filled = buffer.filled().len();
        let polled = Pin::new(&mut self.state.lock().stream.inner).poll_read(context, buffer);
        if let received @ [_, ..] = &buffer.filled()[filled..] {
            self.activity.record(received);
        }
        // With TLS 1.3, a server refuses the client's certificate only after the handshake, so the refusal arrives in a
        // read. Explain it here, because h2 keeps only the text of an error.
        #[cfg(feature = "tls-no-provider")]
        let polled = polled.map_err(crate::tls::explain);
        polled
    }
}

impl AsyncWrite for GatheringSocket {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[io::IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let state = &mut *self.state.lock();
        ready!(state.writes.poll_room(&mut state.stream, context))?;
        let mut count = 0;
        for slice in slices {
            state.writes.copy(slice);
            count += slice.len();
        }
        Poll::Ready(Ok(count))
    }

    /// With vectored writes h2 passes payloads by reference, so that each byte is copied once, into the buffer here.
    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut state = self.state.lock();
        ready!(state.poll_send(context))?;
        Pin::new(&mut state.stream).poll_shutdown(context)
    }
}
