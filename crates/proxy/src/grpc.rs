//! The server side of gRPC over `h2`: requests, replies and statuses of one call. Nothing here knows a method. Messages
//! are passed on as they are; what a client does not read is counted in [`Unread`].

use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use h2::server::SendResponse;
use h2::{Reason, SendStream};
use http::{HeaderValue, StatusCode};
use kvorum_api::framing::head;
pub use kvorum_api::status::Status;
use kvorum_api::{Code, EtcdError};
use kvorum_net::bodies::Body;
use kvorum_net::grpc::{CONTENT_TYPE, MessageFrames, append_status, head_of, trailers};
use tokio::sync::SemaphorePermit;

use crate::limits::{COPIED_MESSAGE_BYTES_MAX, LARGE_MESSAGE_BYTES_MIN, LARGE_MESSAGE_SILENCE_MAX, REQUEST_BYTES_MAX};
use crate::unread::{Unread, UnreadGuard};

/// The messages of a request.
pub struct Requests {
    body: Body,
    frames: MessageFrames,
    /// Counts what `frames` holds, and the last message.
    unfinished: UnreadGuard,
    unread: Arc<Unread>,
}

impl Requests {
    pub fn new(body: Body, encoding: Option<&HeaderValue>, unread: &Arc<Unread>) -> Self {
        let frames = MessageFrames::new(REQUEST_BYTES_MAX, encoding, false);
        Self { body, frames, unfinished: unread.hold(0), unread: Arc::clone(unread) }
    }

    /// The count of the connection.
    pub fn unread(&self) -> &Arc<Unread> {
        &self.unread
    }

    /// The next message; None at the end. Dropping the future loses no message.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        loop {
            let message = self.take_message().await?;
            let bytes = self.frames.waiting_bytes() + message.as_ref().map_or(0, Bytes::len);
            self.unfinished = self.unread.hold(bytes);
            if message.is_some() {
                return Ok(message);
            }
            if self.frames.waiting_bytes() > 0 && self.unread.is_full() {
                return Err(EtcdError::RequestTooManyRequests.into());
            }
            match self.next_piece().await? {
                Some(Ok(piece)) => self.frames.push(piece),
                Some(Err(_)) => return Err(EtcdError::Canceled.into()),
                None => return self.frames.end().transpose(),
            }
        }
    }

    async fn next_piece(&mut self) -> Result<Option<Result<Bytes, h2::Error>>, Status> {
        let piece = poll_fn(|context| self.body.poll_data(context));
        if self.frames.waiting_bytes() < LARGE_MESSAGE_BYTES_MIN {
            return Ok(piece.await);
        }
        // Boxed, or every call would have the size of a timer.
        Box::pin(tokio::time::timeout(LARGE_MESSAGE_SILENCE_MAX, piece)).await.map_err(|_| {
            let text = format!("no more of the request has arrived for {} s", LARGE_MESSAGE_SILENCE_MAX.as_secs());
            Status::new(Code::DeadlineExceeded, text)
        })
    }

    async fn take_message(&mut self) -> Result<Option<Bytes>, Status> {
        if !self.frames.has_compressed_message() {
            return self.frames.take_message();
        }
        self.unfinished = self.unread.hold(self.frames.waiting_bytes());
        let _turn = self.unread.inflating.acquire().await.expect("the semaphore is never closed");
        tokio::task::yield_now().await;
        if self.unread.is_full() { Err(EtcdError::RequestTooManyRequests.into()) } else { self.frames.take_message() }
    }

    /// Counts memory that a message takes until it is answered. Fails if the client has reached its limit.
    pub fn hold(&self, bytes: usize) -> Result<UnreadGuard, Status> {
        if self.unread.is_full() { Err(EtcdError::RequestTooManyRequests.into()) } else { Ok(self.unread.hold(bytes)) }
    }

    /// Waits until this client may ask for one more reply that can be large. Fails if it has reached its limit.
    pub async fn turn(&self) -> Result<SemaphorePermit<'_>, Status> {
        let turn = self.unread.reading.acquire().await.expect("the semaphore is never closed");
        if self.unread.is_full() { Err(EtcdError::RequestTooManyRequests.into()) } else { Ok(turn) }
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

    /// Answers a unary call, with a message that may be counted already.
    pub async fn finish(self, outcome: Result<(Bytes, Option<UnreadGuard>), Status>) {
        match outcome {
            Err(status) => self.refuse(StatusCode::OK, &status),
            Ok((message, held)) => {
                let Some(mut stream) = self.stream() else { return };
                let held = held.unwrap_or_else(|| stream.unread.hold(message.len()));
                if stream.send_counted(message, Bytes::new(), held).await {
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
        let held = self.unread.hold(message.len());
        self.send_counted(message, Bytes::new(), held).await
    }

    /// As [`Self::send`], for a message that `held` counts, and a few bytes that belong at its end.
    pub async fn send_counted(&mut self, message: Bytes, end: Bytes, held: UnreadGuard) -> bool {
        let length = message.len() + end.len();
        let prefix = head(length);
        if length <= COPIED_MESSAGE_BYTES_MAX {
            let frame = [&prefix[..], &message, &end].concat();
            drop(message);
            return self.send_bytes(held.attach(frame.into())).await;
        }
        self.send_bytes(Bytes::copy_from_slice(&prefix)).await
            && self.send_bytes(held.attach(message)).await
            && self.send_bytes(end).await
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
            if !bytes.is_empty() {
                self.unread.record_progress();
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
    use crate::limits::CONNECTION_UNREAD_BYTES_MAX;

    /// A request of which these bytes arrive, and the client's end of it.
    async fn body_with(bytes: Vec<u8>) -> (Body, SendStream<Bytes>) {
        let (near, far) = tokio::io::duplex(4096);
        let (mut sender, client) = h2::client::handshake(near).await.expect("a handshake");
        tokio::spawn(client);
        let request = http::Request::post("http://proxy/").body(()).expect("a request");
        let (_response, mut stream) = sender.send_request(request, false).expect("a request");
        stream.send_data(bytes.into(), false).expect("the stream is open");
        let mut server = h2::server::handshake(far).await.expect("a handshake");
        let (request, _respond) = server.accept().await.expect("a request").expect("a valid request");
        tokio::spawn(poll_fn(move |context| server.poll_closed(context)));
        (Body::read_without_pause(request.into_body()), stream)
    }

    #[tokio::test(start_paused = true)]
    async fn a_large_request_may_pause_for_a_minute() {
        for (bytes, code, seconds) in [(64 * 1024 - 1, None, 600), (64 * 1024, Some(Code::DeadlineExceeded), 60)] {
            let (body, _client) = body_with([&head(100_000)[..], &vec![0; bytes - 5]].concat()).await;
            let mut requests = Requests::new(body, None, &Unread::new(&Arc::default()));
            let began = tokio::time::Instant::now();
            let ended = tokio::time::timeout(Duration::from_secs(600), requests.next()).await.ok();
            assert_eq!(
                (ended.map(|ended| ended.expect_err("no message").code), began.elapsed().as_secs()),
                (code, seconds)
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_large_request_may_take_any_time_while_it_moves() {
        let (body, mut client) = body_with([&head(100_010)[..], &[0; 100_000]].concat()).await;
        tokio::spawn(async move {
            for _ in 0..10 {
                tokio::time::sleep(Duration::from_secs(50)).await;
                client.send_data(Bytes::from_static(&[0]), false).expect("the stream is open");
            }
            std::future::pending::<()>().await;
        });
        let message = Requests::new(body, None, &Unread::new(&Arc::default())).next().await;
        assert_eq!(message.map(|message| message.map(|message| message.len())), Ok(Some(100_010)));
    }

    #[tokio::test]
    async fn an_unfinished_request_counts_towards_the_limit() {
        let (body, mut client) = body_with([&head(1_000)[..], &[0; 100]].concat()).await;
        client.send_data(Bytes::new(), true).expect("the stream is open");
        let unread = Unread::new(&Arc::default());
        let _others = unread.hold(CONNECTION_UNREAD_BYTES_MAX - 50);
        let message = Requests::new(body, None, &unread).next().await;
        assert_eq!(message, Err(EtcdError::RequestTooManyRequests.into()));
        assert!(!unread.is_full(), "a request that has ended no longer counts");
    }
}
