//! The bodies of a connection's HTTP/2 requests, and the data in them that nobody has read yet.

use std::collections::VecDeque;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker, ready};

use bytes::Bytes;
use h2::{RecvStream, StreamId};
use parking_lot::Mutex;

/// A piece of compacted frames is complete at this size, that of a full frame.
const PIECE_BYTES: usize = 16 * 1024;

/// The padding of a DATA frame counts towards the flow-control window, but h2 does not reveal it.
const PADDING_BYTES_MAX: usize = 256;

/// The request bodies of one connection whose readers may pause.
#[derive(Default)]
pub struct Bodies {
    backlogs: Mutex<Vec<Weak<Mutex<Backlog>>>>,
    /// The sum of [`Backlog::counted_bytes`].
    counted_bytes: Arc<AtomicUsize>,
}

impl Bodies {
    pub fn add(&self, stream: RecvStream) -> Body {
        self.adopt(Body::read_without_pause(stream))
    }

    /// Lets the reader of a body pause after all.
    pub fn adopt(&self, body: Body) -> Body {
        let Source::Direct(frames) = body.0 else { return body };
        let counted_total = Arc::clone(&self.counted_bytes);
        let backlog = Backlog { frames, pieces: VecDeque::new(), bytes: 0, counted_bytes: 0, counted_total };
        let backlog = Arc::new(Mutex::new(backlog));

        let mut backlogs = self.backlogs.lock();
        if backlogs.len() == backlogs.capacity() {
            backlogs.retain(|backlog| backlog.strong_count() > 0);
            // As many additions as there are bodies pay for the next search.
            let open = backlogs.len();
            backlogs.reserve(open);
        }
        backlogs.push(Arc::downgrade(&backlog));
        Body(Source::Compacted(backlog))
    }

    /// Copies unread frames out of h2, where each takes some hundred bytes and keeps its whole read buffer alive.
    pub fn compact(&self) {
        self.for_each(Backlog::compact);
    }

    /// Counts the bytes that have arrived and that no call has read yet. This visits every body.
    pub fn count_unread(&self) {
        self.for_each(|backlog| {
            let unread_bytes = backlog.frames.stream.flow_control().used_capacity();
            backlog.set_counted(unread_bytes);
        });
    }

    /// What [`Self::count_unread`] has found, and has been neither read nor dropped since.
    #[inline]
    pub fn unread_bytes(&self) -> usize {
        self.counted_bytes.load(Relaxed)
    }

    fn for_each(&self, visit: impl Fn(&mut Backlog)) {
        self.backlogs.lock().retain(|backlog| backlog.upgrade().inspect(|open| visit(&mut open.lock())).is_some());
    }
}

/// The body of a request. Its client may send more as the data are read.
pub struct Body(Source);

enum Source {
    Direct(Frames),
    Compacted(Arc<Mutex<Backlog>>),
}

impl Body {
    /// For a reader on the connection's thread that waits for nothing else until it drops the body. Allocates nothing.
    #[must_use]
    pub fn read_without_pause(stream: RecvStream) -> Self {
        Self(Source::Direct(Frames { stream, taken_bytes_max: 0 }))
    }

    /// The next data; `None` at the end.
    #[inline]
    pub fn poll_data(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Bytes, h2::Error>>> {
        match &mut self.0 {
            Source::Direct(frames) => frames.poll_read(context),
            Source::Compacted(backlog) => backlog.lock().poll_data(context),
        }
    }

    /// Whether the request has ended and all its data are read.
    #[must_use]
    pub fn is_end_stream(&self) -> bool {
        match &self.0 {
            Source::Direct(frames) => frames.stream.is_end_stream(),
            Source::Compacted(backlog) => {
                let backlog = backlog.lock();
                backlog.pieces.is_empty() && backlog.frames.stream.is_end_stream()
            }
        }
    }

    /// The body's stream, if its client may have used `window_bytes` of flow-control window. The answer is only
    /// complete after [`Self::poll_data`] was pending.
    #[must_use]
    pub fn stream_that_has_used(&self, window_bytes: usize) -> Option<StreamId> {
        let id = |frames: &Frames| (frames.taken_bytes_max >= window_bytes).then(|| frames.stream.stream_id());
        match &self.0 {
            Source::Direct(frames) => id(frames),
            Source::Compacted(backlog) => id(&backlog.lock().frames),
        }
    }
}

/// The DATA frames of one stream.
struct Frames {
    stream: RecvStream,
    /// The most flow-control window that the frames taken so far can have used.
    taken_bytes_max: usize,
}

impl Frames {
    /// Takes the next frame out of h2. It keeps its flow-control window.
    fn poll_take(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Bytes, h2::Error>>> {
        let data = ready!(self.stream.poll_data(context));
        if let Some(Ok(data)) = &data {
            self.taken_bytes_max = self.taken_bytes_max.saturating_add(data.len() + PADDING_BYTES_MAX);
        }
        Poll::Ready(data)
    }

    /// Takes the next frame, and gives its window back.
    fn poll_read(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Bytes, h2::Error>>> {
        let data = ready!(self.poll_take(context));
        if let Some(Ok(data)) = &data {
            self.release(data.len());
        }
        Poll::Ready(data)
    }

    fn release(&mut self, bytes: usize) {
        // A stream that was reset meanwhile has no window to give back.
        drop(self.stream.flow_control().release_capacity(bytes));
    }
}

/// A stream, and the data that were taken from it but still occupy its flow-control window.
struct Backlog {
    frames: Frames,
    pieces: VecDeque<Vec<u8>>,
    bytes: usize,
    /// This body's part of [`Bodies::unread_bytes`].
    counted_bytes: usize,
    counted_total: Arc<AtomicUsize>,
}

impl Backlog {
    fn compact(&mut self) {
        // Polling a stream without data would replace the waker of its reader.
        while self.frames.stream.flow_control().used_capacity() > self.bytes
            && let Poll::Ready(Some(Ok(data))) = self.frames.poll_take(&mut Context::from_waker(Waker::noop()))
        {
            self.bytes += data.len();
            match self.pieces.back_mut() {
                Some(piece) if piece.len() + data.len() <= PIECE_BYTES => piece.extend_from_slice(&data),
                _ => self.pieces.push_back(data.to_vec()),
            }
        }
    }

    fn poll_data(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Bytes, h2::Error>>> {
        let data = match self.pieces.pop_front() {
            Some(piece) => {
                self.bytes -= piece.len();
                self.frames.release(piece.len());
                Some(Ok(piece.into()))
            }
            None => ready!(self.frames.poll_read(context)),
        };
        if let Some(Ok(data)) = &data {
            self.set_counted(self.counted_bytes.saturating_sub(data.len()));
        }
        Poll::Ready(data)
    }

    fn set_counted(&mut self, bytes: usize) {
        if bytes != self.counted_bytes {
            self.counted_total.fetch_add(bytes, Relaxed);
            self.counted_total.fetch_sub(std::mem::replace(&mut self.counted_bytes, bytes), Relaxed);
        }
    }
}

impl Drop for Backlog {
    fn drop(&mut self) {
        self.set_counted(0);
        if self.bytes > 0 {
            self.frames.release(self.bytes);
        }
    }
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
        bodies.count_unread();
        assert_eq!(bodies.unread_bytes(), sent.len());
        let mut pieces = Vec::new();
        while let Some(piece) = poll_fn(|context| body.poll_data(context)).await {
            pieces.extend(Some(piece.expect("data")).filter(|piece| !piece.is_empty()));
        }
        assert_eq!((pieces.len(), window.used_capacity(), bodies.unread_bytes()), (3, 0, 0));
        assert!(pieces.concat() == sent);
        drop(body);
        bodies.compact();
        assert!(bodies.backlogs.lock().is_empty());
    }
}
