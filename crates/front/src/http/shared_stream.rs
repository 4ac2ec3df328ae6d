//! The stream of an HTTP/1.1 connection. While hyper waits for a response it does not read, so it does not notice that
//! the client has closed the connection. Calls that can wait for long look at the socket themselves.
//!
//! It also limits how long a client may take to send the head of a request. hyper's own limit begins when the previous
//! request ends, and would close idle connections while their clients begin another request.

use std::cell::RefCell;
use std::io;
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use kvorum_admission::Account;
use kvorum_net::stream::Stream;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep};

use crate::limits::{CLIENT_CHECK_INTERVAL, PROMPT_CLIENT_CHECK_INTERVAL};

/// hyper doubles a connection's buffer whenever a read fills it, and keeps it. Reads of this size stop that at 16 KiB.
const READ_BYTES_MAX: u64 = 16 * 1024 - 1;

#[derive(Clone)]
pub struct SharedStream {
    stream: Rc<RefCell<Stream>>,
    /// When to look next. It runs on after a call, because most calls are short: a timer for each would cost more.
    next_look: Rc<RefCell<Option<Pin<Box<Sleep>>>>>,
    reading: Rc<RefCell<Reading>>,
    account: Rc<Account>,
    head_time: Duration,
    /// The number of bytes that this handle has read from the client. Each clone counts for itself.
    pub read_bytes: usize,
}

/// What the client is sending.
enum Reading {
    /// The head of a request, until the time is over. Most heads arrive at once, so the timer starts with the first
    /// wait.
    Head(Option<Pin<Box<Sleep>>>),
    /// The rest of a request, which has limits of its own, as long as an [`OpenRequest`] exists. Then nothing: it may
    /// take its time.
    Rest(Weak<()>),
}

/// When the last clone is dropped, the next bytes begin another request.
pub type OpenRequest = Rc<()>;

impl SharedStream {
    /// `head_time` limits the time from the first byte of a request until its head is complete.
    pub fn new(stream: Stream, head_time: Duration, account: Rc<Account>) -> Self {
        let reading = Rc::new(RefCell::new(Reading::Rest(Weak::new())));
        Self {
            stream: Rc::new(RefCell::new(stream)),
            next_look: Rc::default(),
            reading,
            account,
            head_time,
            read_bytes: 0,
        }
    }

    /// The head of a request is complete.
    pub fn begin_request(&self) -> OpenRequest {
        let request = OpenRequest::default();
        *self.reading.borrow_mut() = Reading::Rest(Rc::downgrade(&request));
        request
    }

    /// Completes some time after the client has closed the connection, or its sending side; `promptly` at once, which
    /// costs a system call.
    pub fn poll_closed_by_client(&self, promptly: bool, context: &mut Context<'_>) -> Poll<()> {
        let mut next_look = self.next_look.borrow_mut();
        let next_look = next_look.get_or_insert_with(|| Box::pin(tokio::time::sleep(CLIENT_CHECK_INTERVAL)));
        let mut interval = CLIENT_CHECK_INTERVAL;
        if promptly {
            ready!(self.stream.borrow().poll_input(context));
            if self.stream.borrow().is_read_closed() {
                return Poll::Ready(());
            }
            // An end that follows unread bytes, such as the last alert of TLS, wakes nobody.
            interval = PROMPT_CLIENT_CHECK_INTERVAL;
            let sooner = next_look.deadline().min(Instant::now() + interval);
            next_look.as_mut().reset(sooner);
        }
        loop {
            ready!(next_look.as_mut().poll(context));
            next_look.as_mut().reset(Instant::now() + interval);
            if self.stream.borrow().is_read_closed() {
                return Poll::Ready(());
            }
        }
    }
}

impl Drop for SharedStream {
    fn drop(&mut self) {
        if self.account.is_closed() {
            self.stream.borrow().reset_on_close();
        }
    }
}

impl AsyncRead for SharedStream {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Self { stream, reading, account, head_time, read_bytes, .. } = self.get_mut();
        let stream = &mut *stream.borrow_mut();
        let filled = buffer.filled().len();
        let polled = crate::transport::poll_counted_read(account, &mut stream.take(READ_BYTES_MAX), context, buffer);
        *read_bytes = read_bytes.saturating_add(buffer.filled().len() - filled);

        let mut reading = reading.borrow_mut();
        let is_idle = matches!(&*reading, Reading::Rest(request) if request.strong_count() == 0);
        if is_idle && buffer.filled().len() > filled {
            *reading = Reading::Head(None);
        }
        if let Reading::Head(timeout) = &mut *reading
            && polled.is_pending()
        {
            let timeout = timeout.get_or_insert_with(|| Box::pin(tokio::time::sleep(*head_time)));
            ready!(timeout.as_mut().poll(context));
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        polled
    }
}

impl AsyncWrite for SharedStream {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.stream.borrow_mut()).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.stream.borrow_mut()).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.stream.borrow_mut()).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.stream.borrow_mut()).poll_shutdown(context)
    }
}
