//! The socket of an HTTP/2 client, as members and proxies read it: the input passes through the [repair of invalid
//! authorities](crate::authority) for as long as that is needed, and both directions through the [ping
//! limiter](crate::pings). Reading pauses after each [burst](crate::bursts). They write to it in different ways: a
//! member gathers its writes.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::io::{AsyncRead, ReadBuf};

use crate::authority::RepairedReader;
use crate::bodies::Bodies;
use crate::bursts::BURST_FRAMES_MAX;
use crate::pings::PingLimiter;
use crate::stream::Stream;

pub struct ClientSocket {
    /// For writing. Whatever is written must be passed to [`Self::record_written`] too.
    pub stream: Stream,
    /// Filters the input until the connection needs no repair: for nearly all, until the first header block.
    repair: Option<Box<RepairedReader>>,
    pings: PingLimiter,
    /// Frames since the last pause.
    burst_frames: usize,
}

impl ClientSocket {
    /// `ping_gap_min` is the shortest time between two pings of the client, if there is a limit.
    #[must_use]
    pub fn new(stream: Stream, ping_gap_min: Option<Duration>) -> Self {
        let repair = Some(Box::new(RepairedReader::default()));
        Self { stream, repair, pings: PingLimiter::new(ping_gap_min, Instant::now()), burst_frames: 0 }
    }

    /// Ends the pause after a burst, if there is one. Call this whenever h2 has no further call to accept, and then
    /// return to the runtime: nothing else wakes a paused connection.
    pub fn resume(&mut self, bodies: &Bodies, context: &Context<'_>) {
        if self.burst_frames >= BURST_FRAMES_MAX {
            self.burst_frames = 0;
            bodies.compact();
            context.waker().wake_by_ref();
        }
    }

    /// When data was last received.
    #[must_use]
    pub fn last_read(&self) -> Instant {
        self.pings.last_read()
    }

    /// Whether the client has sent any frame after the preface.
    #[must_use]
    pub fn has_frames(&self) -> bool {
        self.pings.has_frames()
    }

    pub fn record_written(&mut self, bytes: &[u8]) {
        self.pings.written(bytes);
    }

    /// Checks the pings received since the last call; `has_calls` says whether calls are in progress. Returns false if
    /// the client pings too often.
    pub fn check_pings(&mut self, has_calls: impl FnOnce() -> bool) -> bool {
        !self.pings.has_unchecked() || self.pings.check(has_calls())
    }

    /// The last frame for a client that pings too often.
    #[must_use]
    pub fn go_away(&self) -> Bytes {
        self.pings.go_away()
    }

    /// Discards input until the client closes the connection. Closing a socket with unread input resets it, and a
    /// client that notices this while it writes loses what it has not read yet.
    pub fn poll_closed(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            let mut ignored = [0; 1024];
            let mut buffer = ReadBuf::new(&mut ignored);
            ready!(Pin::new(&mut self.stream).poll_read(context, &mut buffer))?;
            if buffer.filled().is_empty() {
                return Poll::Ready(Ok(()));
            }
        }
    }
}

impl AsyncRead for ClientSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Self { stream, repair, pings, burst_frames } = &mut *self;
        if *burst_frames >= BURST_FRAMES_MAX {
            return Poll::Pending;
        }
        let before = buffer.filled().len();
        match repair {
            None => ready!(Pin::new(stream).poll_read(context, buffer))?,
            Some(reader) => {
                ready!(reader.poll_read(Pin::new(stream), context, buffer))?;
                if reader.is_done() {
                    *repair = None;
                }
            }
        }
        *burst_frames += pings.read(&buffer.filled()[before..], Instant::now());
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpStream};

    use super::*;

    #[tokio::test]
    async fn reading_pauses_after_a_burst() {
        const DATA: u8 = 0;
        const RST_STREAM: u8 = 3;
        for kind in [DATA, RST_STREAM] {
            let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
            let mut client = TcpStream::connect(listener.local_addr().expect("bound")).await.expect("connected");
            let stream = Stream::Plain(listener.accept().await.expect("accepted").0);
            let mut socket = ClientSocket::new(stream, None);
            let mut frame = [0, 0, 4, kind, 0, 0, 0, 0, 1, 0, 0, 0, 8];
            let mut burst = [&b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..], &frame.repeat(BURST_FRAMES_MAX)].concat();
            client.write_all(&[&burst[..], &frame].concat()).await.expect("written");
            socket.read_exact(&mut burst).await.expect("the burst");
            poll_fn(|context| {
                assert!(Pin::new(&mut socket).poll_read(context, &mut ReadBuf::new(&mut frame)).is_pending());
                socket.resume(&Bodies::default(), context);
                Poll::Ready(())
            })
            .await;
            socket.read_exact(&mut frame).await.expect("the next frame");
        }
    }
}
