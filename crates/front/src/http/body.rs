//! The bodies of plain HTTP requests and responses, independent of the version of HTTP.

use std::collections::VecDeque;
use std::io::IoSlice;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Buf, Bytes};
use futures_core::Stream;
use futures_util::{FutureExt, StreamExt};
use hyper::body::{Body, Frame, SizeHint};
use kvorum_admission::{Account, Charge, Purpose};

use crate::limits::REQUEST_END_SECONDS_MAX;
use crate::transport::{Payload, Share};

/// The connection failed, or the rest of a response cannot be supplied.
#[derive(Debug, thiserror::Error)]
#[error("interrupted")]
pub struct Interrupted;

/// The data of a request body as they arrive.
pub type RequestBody = Pin<Box<dyn Stream<Item = Result<Bytes, Interrupted>>>>;

/// A piece of a response body. In a stream of HTTP/1.1, it becomes one chunk.
pub struct Chunk {
    /// The beginning, which other connections may send too.
    shares: VecDeque<Share>,
    /// How much of the first share is sent.
    sent_bytes: usize,
    /// How much of all shares is not sent.
    shared_bytes: usize,
    end: Bytes,
    /// Counts all of `end` until the last byte is sent.
    held: Charge,
}

impl Chunk {
    pub fn new(bytes: Bytes, account: &Rc<Account>) -> Self {
        Self::with_shares(VecDeque::new(), bytes, account)
    }

    pub fn with_shares(shares: VecDeque<Share>, end: Bytes, account: &Rc<Account>) -> Self {
        let shared_bytes = shares.iter().map(|share| share.bytes().len()).sum();
        Self { shares, sent_bytes: 0, shared_bytes, held: account.charge(Purpose::Transfer, end.len()), end }
    }

    /// The bytes after the shared ones.
    pub fn end_mut(&mut self) -> &mut Bytes {
        &mut self.end
    }

    /// For a transport without chunks, whose messages are not collected.
    pub fn into_payload(self) -> Payload {
        assert!(self.shares.is_empty(), "only collected messages share blocks");
        Payload::new(self.end, self.held.account())
    }

    fn slices(&self) -> impl Iterator<Item = &[u8]> {
        let mut sent_bytes = self.sent_bytes;
        let shared = self.shares.iter().map(move |share| &share.bytes()[std::mem::take(&mut sent_bytes)..]);
        shared.chain([&self.end[..]])
    }
}

impl Buf for Chunk {
    fn remaining(&self) -> usize {
        self.shared_bytes + self.end.len()
    }

    fn chunk(&self) -> &[u8] {
        self.slices().next().unwrap_or_default()
    }

    /// hyper puts the chunk's closing line break into the next free place. So no place may stay free unless all slices
    /// have one.
    fn chunks_vectored<'a>(&'a self, target: &mut [IoSlice<'a>]) -> usize {
        target.iter_mut().zip(self.slices()).map(|(place, slice)| *place = IoSlice::new(slice)).count()
    }

    fn advance(&mut self, count: usize) {
        let shared = count.min(self.shared_bytes);
        self.shared_bytes -= shared;
        self.sent_bytes += shared;
        while let Some(first) = self.shares.front().filter(|first| first.bytes().len() <= self.sent_bytes) {
            self.sent_bytes -= first.bytes().len();
            self.shares.pop_front();
        }

        self.end.advance(count - shared);
        self.held.account().record_moved(count);
    }
}

pub enum ResponseBody {
    /// Known completely; `None` once it is sent.
    Whole(Option<Chunk>),
    /// Made while it is sent.
    Stream(Pin<Box<dyn Stream<Item = Result<Chunk, Interrupted>>>>),
}

impl ResponseBody {
    pub fn empty() -> Self {
        Self::Whole(None)
    }

    pub fn whole(bytes: impl Into<Bytes>, account: &Rc<Account>) -> Self {
        let bytes = bytes.into();
        Self::Whole((!bytes.is_empty()).then(|| Chunk::new(bytes, account)))
    }
}

impl Body for ResponseBody {
    type Data = Chunk;
    type Error = Interrupted;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Chunk>, Interrupted>>> {
        match &mut *self {
            Self::Whole(chunk) => Poll::Ready(chunk.take().map(|chunk| Ok(Frame::data(chunk)))),
            Self::Stream(data) => data.as_mut().poll_next(context).map(|data| data.map(|data| data.map(Frame::data))),
        }
    }

    fn is_end_stream(&self) -> bool {
        matches!(self, Self::Whole(None))
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Whole(chunk) => SizeHint::with_exact(chunk.as_ref().map_or(0, |chunk| chunk.remaining() as u64)),
            Self::Stream(_) => SizeHint::default(),
        }
    }
}

/// Reads the rest of a request body without using it. Many clients read a response only after they have sent the whole
/// request, and some lose a response that arrives before.
pub fn discard(mut body: RequestBody) {
    // Most requests have no body.
    if body.next().now_or_never().is_some_and(|data| data.is_none()) {
        return;
    }
    tokio::task::spawn_local(async move {
        let end = async { while body.next().await.is_some_and(|data| data.is_ok()) {} };
        drop(tokio::time::timeout(Duration::from_secs(REQUEST_END_SECONDS_MAX), end).await);
    });
}
