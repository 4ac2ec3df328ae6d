//! The byte stream below HTTP: a TCP socket, with or without TLS.

use std::cell::RefCell;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};

use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::TlsStream;

use crate::alerts::in_go_words;

/// A TCP connection, plain or with TLS.
pub enum Stream {
    Plain(TcpStream),
    Secured(Box<TlsStream<ReadAhead>>),
}

impl Stream {
    /// Whether the other side has closed the connection, or its sending half. Data may be left to read.
    #[must_use]
    pub fn is_read_closed(&self) -> bool {
        let mut ready = std::pin::pin!(self.socket().ready(Interest::READABLE));
        let polled = ready.as_mut().poll(&mut Context::from_waker(Waker::noop()));
        matches!(polled, Poll::Ready(Ok(ready)) if ready.is_read_closed())
    }

    /// Completes when the socket has bytes to read, or has ended. Reads nothing.
    pub fn poll_input(&self, context: &mut Context<'_>) -> Poll<()> {
        self.socket().poll_peek(context, &mut ReadBuf::new(&mut [0])).map(drop)
    }

    /// Makes the kernel free the unsent bytes when the stream is dropped. It would otherwise keep them for minutes.
    pub fn reset_on_close(&self) {
        self.socket().set_zero_linger().ok();
    }

    fn socket(&self) -> &TcpStream {
        match self {
            Stream::Plain(socket) => socket,
            Stream::Secured(stream) => &stream.get_ref().0.socket,
        }
    }
}

/// Size of one read from a socket; rustls itself reads 4 KiB at a time.
const READ_BYTES: usize = 64 * 1024;

thread_local! {
    /// Read buffer shared by all connections of a thread.
    static SCRATCH: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// A socket that reads ahead to save system calls. An idle connection holds no buffer.
pub struct ReadAhead {
    socket: TcpStream,
    /// Bytes read from the socket but not yet consumed, except for the first `taken`.
    ahead: Vec<u8>,
    taken: usize,
    /// Called before each read and write, which fails if it does.
    check: Option<Box<dyn FnMut() -> io::Result<()> + Send + Sync>>,
}

impl ReadAhead {
    pub fn new(socket: TcpStream) -> Self {
        Self { socket, ahead: Vec::new(), taken: 0, check: None }
    }

    /// From now on, no byte passes unless `check` succeeds.
    pub fn set_check(&mut self, check: impl FnMut() -> io::Result<()> + Send + Sync + 'static) {
        self.check = Some(Box::new(check));
    }

    fn check(&mut self) -> io::Result<()> {
        self.check.as_mut().map_or(Ok(()), |check| check())
    }

    fn take(&mut self, buffer: &mut ReadBuf<'_>) {
        let count = buffer.remaining().min(self.ahead.len() - self.taken);
        buffer.put_slice(&self.ahead[self.taken..][..count]);
        self.taken += count;
        if self.taken == self.ahead.len() {
            self.ahead = Vec::new();
            self.taken = 0;
        }
    }
}

impl AsyncRead for ReadAhead {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = &mut *self;
        this.check()?;
        if !this.ahead.is_empty() {
            this.take(buffer);
            return Poll::Ready(Ok(()));
        }
        SCRATCH.with_borrow_mut(|scratch| {
            scratch.resize(READ_BYTES, 0);
            let mut read = ReadBuf::new(scratch);
            ready!(Pin::new(&mut this.socket).poll_read(context, &mut read))?;
            let (now, later) = read.filled().split_at(buffer.remaining().min(read.filled().len()));
            buffer.put_slice(now);
            this.ahead.extend_from_slice(later);
            Poll::Ready(Ok(()))
        })
    }
}

impl AsyncWrite for ReadAhead {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.check()?;
        Pin::new(&mut self.socket).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.check()?;
        Pin::new(&mut self.socket).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(context)
    }
}

impl AsyncRead for Stream {
    #[inline]
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match &mut *self {
            Stream::Plain(socket) => Pin::new(socket).poll_read(context, buffer),
            // With TLS 1.3, the other side rejects our certificate after the handshake.
            Stream::Secured(stream) => Pin::new(stream).poll_read(context, buffer).map_err(in_go_words),
        }
    }
}

impl AsyncWrite for Stream {
    #[inline]
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match &mut *self {
            Stream::Plain(socket) => Pin::new(socket).poll_write(context, bytes),
            Stream::Secured(stream) => Pin::new(stream).poll_write(context, bytes),
        }
    }

    #[inline]
    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match &mut *self {
            Stream::Plain(socket) => Pin::new(socket).poll_write_vectored(context, slices),
            Stream::Secured(stream) => Pin::new(stream).poll_write_vectored(context, slices),
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    #[inline]
    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut *self {
            Stream::Plain(socket) => Pin::new(socket).poll_flush(context),
            Stream::Secured(stream) => Pin::new(stream).poll_flush(context),
        }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut *self {
            Stream::Plain(socket) => Pin::new(socket).poll_shutdown(context),
            Stream::Secured(stream) => Pin::new(stream).poll_shutdown(context),
        }
    }
}
