//! The bodies of a connection's HTTP/2 requests, and the data in them that nobody has read yet.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker, ready};

use bytes::Bytes;
use h2::RecvStream;
use parking_lot::Mutex;

/// A piece of compacted frames is complete at this size, that of a full frame.
const PIECE_BYTES: usize = 16 * 1024;

/// The request bodies of one connection whose readers may pause.
#[derive(Default)]
pub struct Bodies(Mutex<Vec<Weak<Mutex<Backlog>>>>);

impl Bodies {
    pub fn add(&self, stream: RecvStream) -> Body {
        let backlog = Arc::new(Mutex::new(Backlog { stream, pieces: VecDeque::new(), bytes: 0 }));
        let mut bodies = self.0.lock();
        if bodies.len() == bodies.capacity() {
            bodies.retain(|body| body.strong_count() > 0);
            // As many additions as there are bodies pay for the next search.
            let open = bodies.len();
            bodies.reserve(open);
        }
        bodies.push(Arc::downgrade(&backlog));
        Body(Source::Compacted(backlog))
    }

    /// Lets the reader of a body pause after all.
    pub fn adopt(&self, body: Body) -> Body {
        if let Source::Direct(stream) = body.0 { self.add(stream) } else { body }
    }

    /// Copies unread frames out of h2, where each takes some hundred bytes and keeps its whole read buffer alive.
    pub fn compact(&self) {
        self.0.lock().retain(|body| body.upgrade().inspect(|backlog| backlog.lock().compact()).is_some());
    }

    /// The request bytes that have arrived and that no call has read yet. They use up the connection's HTTP/2 window.
    pub fn unread_bytes(&self) -> usize {
        let unread_bytes = |backlog: Arc<Mutex<Backlog>>| backlog.lock().stream.flow_control().used_capacity();
        self.0.lock().iter().filter_map(Weak::upgrade).map(unread_bytes).sum()
    }

    /// Makes h2 send the window updates that are due after the initial window has shrunk to `window_bytes`. Returns
    /// false if there are streams and none shows that window yet, so that the caller must try again.
    ///
    /// h2 delays an update while it is small beside the window, and decides again only when data are read. If shrinking
    /// closes the window, no further data would arrive.
    pub fn reopen_windows(&self, window_bytes: u32) -> bool {
        let mut has_shrunk = false;
        let mut bodies = self.0.lock();
        bodies.retain(|body| {
            let Some(backlog) = body.upgrade() else { return false };
            let stream = &mut backlog.lock().stream;
            release(stream, 0);
            let flow = stream.flow_control();
            has_shrunk |= flow.available_capacity() + flow.used_capacity() as isize == window_bytes as isize;
            true
        });
        has_shrunk || bodies.is_empty()
    }
}

/// The body of a request. Its client may send more as the data are read.
pub struct Body(Source);

enum Source {
    Direct(RecvStream),
    Compacted(Arc<Mutex<Backlog>>),
}

impl Body {
    /// For a reader on the connection's thread that waits for nothing else until it drops the body. Allocates nothing.
    #[must_use]
    pub fn read_without_pause(stream: RecvStream) -> Self {
        Self(Source::Direct(stream))
    }

    /// The next data; `None` at the end.
    #[inline]
    pub fn poll_data(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Bytes, h2::Error>>> {
        match &mut self.0 {
            Source::Direct(stream) => poll_stream(stream, context),
            Source::Compacted(backlog) => backlog.lock().poll_data(context),
        }
    }

    /// Whether the request has ended and all its data are read.
    #[must_use]
    pub fn is_end_stream(&self) -> bool {
        match &self.0 {
            Source::Direct(stream) => stream.is_end_stream(),
            Source::Compacted(backlog) => {
                let backlog = backlog.lock();
                backlog.pieces.is_empty() && backlog.stream.is_end_stream()
            }
        }
    }
}

/// A stream, and the data that were taken from it but still occupy its flow-control window.
struct Backlog {
    stream: RecvStream,
    pieces: VecDeque<Vec<u8>>,
    bytes: usize,
}

impl Backlog {
    fn compact(&mut self) {
        // Polling a stream without data would replace the waker of its reader.
        while self.stream.flow_control().used_capacity() > self.bytes
            && let Poll::Ready(Some(Ok(data))) = self.stream.poll_data(&mut Context::from_waker(Waker::noop()))
        {
            self.bytes += data.len();
            match self.pieces.back_mut() {
                Some(piece) if piece.len() + data.len() <= PIECE_BYTES => piece.extend_from_slice(&data),
                _ => self.pieces.push_back(data.to_vec()),
            }
        }
    }

    fn poll_data(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Bytes, h2::Error>>> {
        let Some(piece) = self.pieces.pop_front() else { return poll_stream(&mut self.stream, context) };
        self.bytes -= piece.len();
        release(&mut self.stream, piece.len());
        Poll::Ready(Some(Ok(piece.into())))
    }
}

impl Drop for Backlog {
    fn drop(&mut self) {
        if self.bytes > 0 {
            release(&mut self.stream, self.bytes);
        }
    }
}

fn poll_stream(stream: &mut RecvStream, context: &mut Context<'_>) -> Poll<Option<Result<Bytes, h2::Error>>> {
    let data = ready!(stream.poll_data(context));
    if let Some(Ok(data)) = &data {
        release(stream, data.len());
    }
    Poll::Ready(data)
}

fn release(stream: &mut RecvStream, bytes: usize) {
    // A stream that was reset meanwhile has no window to give back.
    drop(stream.flow_control().release_capacity(bytes));
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use super::*;

    #[tokio::test]
    async fn unread_frames_become_few_pieces_and_keep_their_window() {
        let (near, far) = tokio::io::duplex(4096);
        let (mut sender, client) = h2::client::handshake(near).await.expect("a handshake");
        tokio::spawn(client);
        let request = http::Request::post("http://member/").body(()).expect("a request");
        let (_response, mut stream) = sender.send_request(request, false).expect("a request");
        let sent: Vec<u8> = (0..10_000_u32).flat_map(u32::to_be_bytes).collect();
        for frame in sent.chunks(4) {
            stream.send_data(Bytes::copy_from_slice(frame), false).expect("the stream is open");
        }
        stream.send_data(Bytes::new(), true).expect("the stream is open");
        let mut server = crate::bursts::server_builder().handshake::<_, Bytes>(far).await.expect("a handshake");
        let (mut request, _respond) = server.accept().await.expect("a request").expect("a valid request");
        let serving = tokio::spawn(poll_fn(move |context| server.poll_closed(context)));
        let window = request.body_mut().flow_control().clone();
        let bodies = Bodies::default();
        let mut body = bodies.add(request.into_body());
        while window.used_capacity() < sent.len() {
            assert!(!serving.is_finished());
            tokio::task::yield_now().await;
        }

        bodies.compact();
        assert_eq!((window.used_capacity(), body.is_end_stream()), (sent.len(), false));
        let mut pieces = Vec::new();
        while let Some(piece) = poll_fn(|context| body.poll_data(context)).await {
            pieces.extend(Some(piece.expect("data")).filter(|piece| !piece.is_empty()));
        }
        assert_eq!((pieces.len(), window.used_capacity()), (3, 0));
        assert!(pieces.concat() == sent);
        drop(body);
        bodies.compact();
        assert!(bodies.0.lock().is_empty());
    }
}
