//! The server side of gRPC over `h2`: requests, replies and statuses of one call. Nothing here knows a method. Messages
//! are passed on as they are; what a client does not read is counted in [`Unread`].

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use h2::server::SendResponse;
use h2::{Reason, SendStream};
use http::{HeaderValue, StatusCode};
use kvorum_api::framing::{HEAD_BYTES, head};
pub use kvorum_api::status::Status;
use kvorum_api::{Code, EtcdError};
use kvorum_net::bursts::Body;
use kvorum_net::grpc::{CONTENT_TYPE, MessageFrames, append_status, head_of, trailers};
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::limits::{
    CONNECTION_READS_MAX, CONNECTION_UNREAD_BYTES_FLOOR, CONNECTION_UNREAD_BYTES_MAX, COPIED_MESSAGE_BYTES_MAX,
    REQUEST_BYTES_MAX, UNREAD_BYTES_MAX,
};

/// Counts the bytes of replies that a connection's client has not read yet, and of requests that it has not finished.
pub struct Unread {
    connection: AtomicUsize,
    all: Arc<AtomicUsize>,
    /// A reply counts only once it has arrived, so the number of those that are arriving is limited too.
    arriving: Semaphore,
}

impl Unread {
    /// For one connection; `all` is the sum of all connections.
    pub fn new(all: &Arc<AtomicUsize>) -> Arc<Self> {
        Arc::new(Self {
            connection: AtomicUsize::new(0),
            all: Arc::clone(all),
            arriving: Semaphore::new(CONNECTION_READS_MAX),
        })
    }

    /// Whether the client gets no further replies until it has read some.
    pub fn is_full(&self) -> bool {
        let own = self.connection.load(Ordering::Relaxed);
        own > CONNECTION_UNREAD_BYTES_MAX
            || (own > CONNECTION_UNREAD_BYTES_FLOOR && self.all.load(Ordering::Relaxed) > UNREAD_BYTES_MAX)
    }

    pub fn hold(self: &Arc<Self>, bytes: usize) -> UnreadGuard {
        self.connection.fetch_add(bytes, Ordering::Relaxed);
        self.all.fetch_add(bytes, Ordering::Relaxed);
        UnreadGuard { unread: Arc::clone(self), bytes }
    }
}

/// Bytes that count until this is dropped.
pub struct UnreadGuard {
    unread: Arc<Unread>,
    bytes: usize,
}

impl Drop for UnreadGuard {
    fn drop(&mut self) {
        self.unread.connection.fetch_sub(self.bytes, Ordering::Relaxed);
        self.unread.all.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// The messages of a request.
pub struct Requests {
    body: Body,
    frames: MessageFrames,
    /// Counts what `frames` holds, and the last message.
    unfinished: UnreadGuard,
}

impl Requests {
    pub fn new(body: Body, encoding: Option<&HeaderValue>, unread: &Arc<Unread>) -> Self {
        Self { body, frames: MessageFrames::new(REQUEST_BYTES_MAX, encoding, false), unfinished: unread.hold(0) }
    }

    /// The next message; None at the end. Dropping the future loses no message.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        loop {
            let message = self.frames.take_message()?;
            let bytes = self.frames.waiting_bytes() + message.as_ref().map_or(0, Bytes::len);
            self.unfinished = self.unfinished.unread.hold(bytes);
            if message.is_some() {
                return Ok(message);
            }
            if self.frames.waiting_bytes() > 0 && self.unfinished.unread.is_full() {
                return Err(EtcdError::RequestTooManyRequests.into());
            }
            match poll_fn(|context| self.body.poll_data(context)).await {
                Some(Ok(piece)) => self.frames.push(piece),
                Some(Err(_)) => return Err(EtcdError::Canceled.into()),
                None => return self.frames.end().transpose(),
            }
        }
    }

    /// Counts memory that a message takes until it is answered. Fails if the client has reached its limit.
    pub fn hold(&self, bytes: usize) -> Result<UnreadGuard, Status> {
        let unread = &self.unfinished.unread;
        if unread.is_full() { Err(EtcdError::RequestTooManyRequests.into()) } else { Ok(unread.hold(bytes)) }
    }

    /// Waits until this client may ask for one more reply that can be large.
    pub async fn turn(&self) -> SemaphorePermit<'_> {
        self.unfinished.unread.arriving.acquire().await.expect("the semaphore is never closed")
    }

    /// Waits for the end of the request for a while. h2 resets a stream whose request is dropped before its end, which
    /// some clients send in a frame of its own, and closes the connection after too many such resets.
    pub async fn end(&mut self) {
        const END_TIME_MAX: Duration = Duration::from_secs(10);
        let end = async { while let Ok(Some(_)) = self.next().await {} };
        drop(tokio::time::timeout(END_TIME_MAX, end).await);
    }
}

/// The reply to a call that has not begun.
pub struct Reply {
    respond: SendResponse<Bytes>,
    unread: Arc<Unread>,
}

impl Reply {
    pub fn new(respond: SendResponse<Bytes>, unread: &Arc<Unread>) -> Self {
        Self { respond, unread: Arc::clone(unread) }
    }

    /// Runs `work`; None if the client cancels the call first.
    pub async fn unless_canceled<T>(&mut self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            done = work => Some(done),
            _ = poll_fn(|context| self.respond.poll_reset(context)) => None,
        }
    }

    /// Answers a unary call.
    pub async fn finish(self, outcome: Result<Bytes, Status>) {
        match outcome {
            Err(status) => self.refuse(StatusCode::OK, &status),
            // Not "too many requests", which says that nothing was executed.
            Ok(message) if message.len() > COPIED_MESSAGE_BYTES_MAX && self.unread.is_full() => {
                let text = "the proxy dropped the reply, because the client does not read earlier ones";
                self.refuse(StatusCode::OK, &Status::new(Code::Unknown, text));
            }
            Ok(message) => {
                let Some(mut stream) = self.stream() else { return };
                if stream.send(message).await {
                    stream.finish(Ok(()));
                }
            }
        }
    }

    /// Ends the call with a status and without a message.
    pub fn refuse(mut self, http_status: StatusCode, status: &Status) {
        let mut response = head_of(CONTENT_TYPE);
        *response.status_mut() = http_status;
        append_status(response.headers_mut(), status);
        drop(self.respond.send_response(response, true));
    }

    /// Begins a reply of any number of messages; None if the client has gone.
    pub fn stream(mut self) -> Option<ReplyStream> {
        let response = head_of(CONTENT_TYPE);
        let stream = self.respond.send_response(response, false).ok()?;
        Some(ReplyStream { stream, unread: self.unread })
    }
}

/// A reply that has begun.
pub struct ReplyStream {
    stream: SendStream<Bytes>,
    unread: Arc<Unread>,
}

impl ReplyStream {
    /// Sends a message as fast as the client reads it. False once the client has gone.
    pub async fn send(&mut self, message: Bytes) -> bool {
        self.send_parts([message]).await
    }

    /// As [`Self::send`], for a message in several parts.
    pub async fn send_parts<const N: usize>(&mut self, parts: [Bytes; N]) -> bool {
        let length = parts.iter().map(Bytes::len).sum();
        let _held = self.unread.hold(length);
        let prefix = head(length);
        if length <= COPIED_MESSAGE_BYTES_MAX {
            let mut frame = Vec::with_capacity(HEAD_BYTES + length);
            frame.extend_from_slice(&prefix);
            parts.iter().for_each(|part| frame.extend_from_slice(part));
            return self.send_bytes(frame.into()).await;
        }
        let mut is_sent = self.send_bytes(Bytes::copy_from_slice(&prefix)).await;
        for part in parts {
            is_sent = is_sent && self.send_bytes(part).await;
        }
        is_sent
    }

    async fn send_bytes(&mut self, mut bytes: Bytes) -> bool {
        while !bytes.is_empty() {
            self.stream.reserve_capacity(bytes.len());
            let capacity = poll_fn(|context| self.stream.poll_capacity(context)).await;
            let Some(Ok(capacity)) = capacity else { return false };
            let piece = bytes.split_to(capacity.min(bytes.len()));
            if !piece.is_empty() && self.stream.send_data(piece, false).is_err() {
                return false;
            }
        }
        true
    }

    /// Completes when the client has canceled the call.
    pub async fn canceled(&mut self) {
        drop(poll_fn(|context| self.stream.poll_reset(context)).await);
    }

    pub fn finish(mut self, outcome: Result<(), Status>) {
        if self.stream.send_trailers(trailers(outcome.as_ref().err())).is_err() {
            self.stream.send_reset(Reason::CANCEL);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_unfinished_request_counts_towards_the_limit() {
        let (near, far) = tokio::io::duplex(4096);
        let (mut sender, client) = h2::client::handshake(near).await.expect("a handshake");
        tokio::spawn(client);
        let request = http::Request::post("http://proxy/").body(()).expect("a request");
        let (_response, mut stream) = sender.send_request(request, false).expect("a request");
        stream.send_data([&head(1_000)[..], &[0; 100]].concat().into(), true).expect("the stream is open");
        let mut server = h2::server::handshake(far).await.expect("a handshake");
        let (request, _respond) = server.accept().await.expect("a request").expect("a valid request");
        tokio::spawn(poll_fn(move |context| server.poll_closed(context)));

        let unread = Unread::new(&Arc::default());
        let _others = unread.hold(CONNECTION_UNREAD_BYTES_MAX - 50);
        let message = Requests::new(Body::read_without_pause(request.into_body()), None, &unread).next().await;
        assert_eq!(message, Err(EtcdError::RequestTooManyRequests.into()));
        assert!(!unread.is_full(), "a request that has ended no longer counts");
    }

    #[test]
    fn a_client_that_reads_nothing_is_full_and_a_modest_one_stays_open() {
        let all = Arc::default();
        let (greedy, modest) = (Unread::new(&all), Unread::new(&all));
        let held = greedy.hold(CONNECTION_UNREAD_BYTES_MAX + 1);
        assert!(greedy.is_full() && !modest.is_full());
        let _others = Unread::new(&all).hold(UNREAD_BYTES_MAX);
        let small = modest.hold(CONNECTION_UNREAD_BYTES_FLOOR);
        assert!(!modest.is_full());
        let _more = modest.hold(1);
        assert!(modest.is_full());
        drop((held, small));
        assert!(!greedy.is_full() && !modest.is_full());
    }
}
