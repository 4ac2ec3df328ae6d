//! A client's socket for h2. What h2 writes is gathered until the end of its task's turn ([`kvorum_net::gathering`]);
//! [`kvorum_net::client_socket`] reads.

use std::cell::RefCell;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use kvorum_admission::{Account, Charge, Purpose};
use kvorum_net::bodies::Bodies;
use kvorum_net::client_socket::ClientSocket;
use kvorum_net::gathering::{GATHERED_BYTES_MAX, GatheredWrites};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::{StreamWindows, payload};
use crate::limits::GO_AWAY_MILLISECONDS;

/// The half that h2 owns. Its `poll_flush` sends nothing; [`Flusher::poll_flush`] does.
pub struct GatheringSocket(Rc<RefCell<SocketState>>);

/// The half that the connection's task keeps, to send the gathered writes.
pub struct Flusher(Rc<RefCell<SocketState>>);

struct SocketState {
    socket: ClientSocket,
    windows: Rc<StreamWindows>,
    /// Whether h2 has written its SETTINGS, which are its first frame.
    has_settings: bool,
    writes: GatheredWrites,
    /// What h2 has written since the socket last took everything.
    gathered_bytes: usize,
    /// Counts the writes that wait for the client. A payload counts only until h2 has written its end.
    unsent: Charge,
    received_bytes: u64,
}

/// Splits a socket into the half for h2 and the half for the connection's task.
pub fn gather(socket: ClientSocket, account: &Rc<Account>, windows: Rc<StreamWindows>) -> (GatheringSocket, Flusher) {
    let (writes, unsent) = (GatheredWrites::default(), account.charge(Purpose::Transfer, 0));
    let state =
        SocketState { socket, windows, has_settings: false, writes, gathered_bytes: 0, unsent, received_bytes: 0 };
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
        // h2 writes complete frames, so this lands between two frames.
        let frame = self.0.borrow().socket.go_away();
        self.0.borrow_mut().writes.copy(&frame);
        self.wait_for_client().await;
    }

    /// Sends the rest, and waits a while for the client to close the connection.
    pub async fn wait_for_client(&self) {
        let closed = poll_fn(|context| {
            ready!(self.poll_flush(context))?;
            self.0.borrow_mut().socket.poll_closed(context)
        });
        // The connection is closed in any case.
        drop(tokio::time::timeout(Duration::from_millis(GO_AWAY_MILLISECONDS), closed).await);
    }
}

impl SocketState {
    fn poll_send(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let sent = self.writes.poll_send(&mut self.socket.stream, context);
        self.gathered_bytes = if sent.is_ready() { 0 } else { self.gathered_bytes };
        self.unsent.set(if sent.is_ready() { 0 } else { self.gathered_bytes.max(self.unsent.bytes()) });
        sent
    }

    fn gather(&mut self, bytes: &[u8]) -> usize {
        self.socket.record_written(bytes);
        self.gathered_bytes += bytes.len();
        match payload::claim(bytes) {
            Some((piece, kept_bytes)) => {
                self.unsent.set(self.unsent.bytes() + kept_bytes);
                self.writes.share(piece);
            }
            None if !std::mem::replace(&mut self.has_settings, true) => self.writes.copy(&self.windows.narrow(bytes)),
            None => self.writes.copy(bytes),
        }
        bytes.len()
    }
}

impl Drop for SocketState {
    fn drop(&mut self) {
        if self.unsent.account().is_closed() {
            self.socket.stream.reset_on_close();
        }
    }
}

impl AsyncRead for GatheringSocket {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let SocketState { socket, unsent, received_bytes, .. } = &mut *self.0.borrow_mut();
        let filled_bytes = buffer.filled().len();
        let polled = super::poll_counted_read(unsent.account(), socket, context, buffer);
        *received_bytes += (buffer.filled().len() - filled_bytes) as u64;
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
        let mut state = self.0.borrow_mut();
        // A small member gathers less, as it also queues less in h2.
        if state.gathered_bytes >= GATHERED_BYTES_MAX.min(state.unsent.account().stream_window as usize) {
            ready!(state.poll_send(context))?;
        }
        Poll::Ready(Ok(slices.iter().map(|slice| state.gather(slice)).sum()))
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

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use bytes::Buf;
    use kvorum_net::stream::Stream;
    use tokio::io::AsyncReadExt;
    use tokio::net::{TcpListener, TcpStream};

    use super::*;
    use crate::transport::Payload;

    #[tokio::test]
    async fn writes_count_until_the_client_takes_them() {
        for (payload_bytes, counted_bytes_min) in [(1_000, 1), (1_000_000, 1_000_000)] {
            let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
            let mut client = TcpStream::connect(listener.local_addr().expect("bound")).await.expect("connected");
            let socket = ClientSocket::new(Stream::Plain(listener.accept().await.expect("accepted").0), None);
            let accounts = crate::test_account::thread();
            let account = accounts.open(None);
            let (mut socket, flusher) = gather(socket, &account, StreamWindows::new(&account));
            socket.0.borrow_mut().has_settings = true;
            let counted_bytes = || {
                accounts.sweep(Duration::ZERO);
                account.budget().call_bytes()
            };

            // As h2 does, drop each payload once its end is written.
            let context = &mut Context::from_waker(Waker::noop());
            while flusher.poll_flush(context).is_ready() {
                let mut payload = Payload::new(vec![0; payload_bytes].into(), &account);
                payload.advance(payload_bytes.saturating_sub(10_000));
                assert!(Pin::new(&mut socket).poll_write(context, payload.chunk()).is_ready());
            }
            assert!(counted_bytes() >= counted_bytes_min, "{} of {payload_bytes}", counted_bytes());

            tokio::spawn(async move { client.read_to_end(&mut Vec::new()).await });
            poll_fn(|context| flusher.poll_flush(context)).await.expect("the client reads");
            assert_eq!(counted_bytes(), 0);
        }
    }
}
