//! A client's socket for h2. What h2 writes is gathered until the end of its task's turn ([`kvorum_net::gathering`]);
//! [`kvorum_net::client_socket`] reads.

use std::cell::RefCell;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use kvorum_admission::Account;
use kvorum_net::bodies::Bodies;
use kvorum_net::client_socket::ClientSocket;
use kvorum_net::gathering::GatheredWrites;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::{StreamWindows, payload};
use crate::limits::GO_AWAY_MILLISECONDS;

/// The half that h2 owns. Its `poll_flush` sends nothing; [`Flusher::poll_flush`] does.
pub struct GatheringSocket(Rc<RefCell<SocketState>>);

/// The half that the connection's task keeps, to send the gathered writes.
pub struct Flusher(Rc<RefCell<SocketState>>);

struct SocketState {
    socket: ClientSocket,
    account: Rc<Account>,
    windows: Rc<StreamWindows>,
    /// Whether h2 has written its SETTINGS, which are its first frame.
    has_settings: bool,
    writes: GatheredWrites,
    received_bytes: u64,
}

/// Splits a socket into the half for h2 and the half for the connection's task.
pub fn gather(socket: ClientSocket, account: Rc<Account>, windows: Rc<StreamWindows>) -> (GatheringSocket, Flusher) {
    let writes = GatheredWrites::default();
    let state = SocketState { socket, account, windows, has_settings: false, writes, received_bytes: 0 };
    let state = Rc::new(RefCell::new(state));
    (GatheringSocket(Rc::clone(&state)), Flusher(state))
}

impl Flusher {
    /// Sends the gathered writes. Pending while the socket accepts no more; wakes the task when it does.
    pub fn poll_flush(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.0.borrow_mut().poll_send(context)
    }

    /// See [`ClientSocket::resume`].
    pub fn resume(&self, bodies: &Bodies, context: &Context<'_>) {
        self.0.borrow_mut().socket.resume(bodies, context);
    }

    /// When data was last received.
    pub fn last_read(&self) -> Instant {
        self.0.borrow().socket.last_read()
    }

    pub fn received_bytes(&self) -> u64 {
        self.0.borrow().received_bytes
    }

    /// Whether the client has sent any frame after the preface.
    pub fn has_frames(&self) -> bool {
        self.0.borrow().socket.has_frames()
    }

    /// Checks the pings received since the last call; `has_calls` says whether calls are in progress. Returns false if
    /// the client pings too often.
    pub fn check_pings(&self, has_calls: impl FnOnce() -> bool) -> bool {
        self.0.borrow_mut().socket.check_pings(has_calls)
    }

    /// Sends a final GOAWAY frame because the client pinged too often.
    pub async fn send_go_away(&self) {
        {
            let state = &mut *self.0.borrow_mut();
            // h2 writes complete frames, so this lands between two frames.
            state.writes.copy(&state.socket.go_away());
        }
        self.wait_for_client().await;
    }

    /// Sends the rest, and waits a while for the client to close the connection.
    pub async fn wait_for_client(&self) {
        let closed = poll_fn(|context| self.0.borrow_mut().poll_closed(context));
        // The connection is closed in any case.
        drop(tokio::time::timeout(Duration::from_millis(GO_AWAY_MILLISECONDS), closed).await);
    }
}

impl SocketState {
    /// Sends the gathered writes and discards input until the client closes the connection.
    fn poll_closed(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_send(context))?;
        self.socket.poll_closed(context)
    }

    fn poll_send(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.writes.poll_send(&mut self.socket.stream, context)
    }

    /// Waits until more writes may be gathered.
    fn poll_room(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.writes.poll_room(&mut self.socket.stream, context)
    }

    fn gather(&mut self, bytes: &[u8]) {
        self.socket.record_written(bytes);
        match payload::claim(bytes) {
            Some(piece) => self.writes.share(piece),
            None if !std::mem::replace(&mut self.has_settings, true) => self.writes.copy(&self.windows.narrow(bytes)),
            None => self.writes.copy(bytes),
        }
    }
}

impl Drop for SocketState {
    fn drop(&mut self) {
        if self.account.is_closed() {
            self.socket.stream.reset_on_close();
        }
    }
}

impl AsyncRead for GatheringSocket {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let SocketState { socket, account, received_bytes, .. } = &mut *self.0.borrow_mut();
        let filled_bytes = buffer.filled().len();
        let polled = super::poll_counted_read(account, socket, context, buffer);
        *received_bytes += (buffer.filled().len() - filled_bytes) as u64;
        polled
    }
}

impl AsyncWrite for GatheringSocket {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let mut state = self.0.borrow_mut();
        ready!(state.poll_room(context))?;
        state.gather(bytes);
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut state = self.0.borrow_mut();
        ready!(state.poll_room(context))?;
        let mut count = 0;
        for slice in slices {
            state.gather(slice);
            count += slice.len();
        }
        Poll::Ready(Ok(count))
    }

    /// With vectored writes h2 passes payloads by reference: small ones are copied once, into the buffer here, large
    /// ones not at all.
    fn is_write_vectored(&self) -> bool {
        true
    }

    /// h2 flushes in each of its turns, and never within a frame or a block of headers. So other frames fit in here.
    fn poll_flush(self: Pin<&mut Self>, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let SocketState { windows, writes, .. } = &mut *self.0.borrow_mut();
        windows.write_updates(|frame| writes.copy(frame));
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut state = self.0.borrow_mut();
        ready!(state.poll_send(context))?;
        Pin::new(&mut state.socket.stream).poll_shutdown(context)
    }
}
