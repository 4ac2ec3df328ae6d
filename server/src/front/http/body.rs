//! The bodies of plain HTTP requests and responses, independent of the version of HTTP.

use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_core::Stream;
use futures_util::{FutureExt, StreamExt};
use hyper::body::{Body, Frame, SizeHint};

use crate::front::transport::Payload;
use crate::limits::REQUEST_END_SECONDS_MAX;
use crate::memory::Account;

/// The connection failed, or the rest of a response cannot be supplied.
#[derive(Debug, thiserror::Error)]
#[error("interrupted")]
pub struct Interrupted;

/// The data of a request body as they arrive.
pub type RequestBody = Pin<Box<dyn Stream<Item = Result<Bytes, Interrupted>>>>;

pub enum ResponseBody {
    /// Known completely; `None` once it is sent.
    Whole(Option<Payload>),
    /// Made while it is sent.
    Stream(Pin<Box<dyn Stream<Item = Result<Payload, Interrupted>>>>),
}

impl ResponseBody {
    pub fn empty() -> Self {
        Self::Whole(None)
    }

    pub fn whole(bytes: impl Into<Bytes>, account: &Rc<Account>) -> Self {
        let bytes = bytes.into();
        Self::Whole((!bytes.is_empty()).then(|| Payload::new(bytes, account)))
    }
}

impl Body for ResponseBody {
    type Data = Payload;
    type Error = Interrupted;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Payload>, Interrupted>>> {
        match &mut *self {
            Self::Whole(payload) => Poll::Ready(payload.take().map(|payload| Ok(Frame::data(payload)))),
            Self::Stream(data) => data.as_mut().poll_next(context).map(|data| data.map(|data| data.map(Frame::data))),
        }
    }

    fn is_end_stream(&self) -> bool {
        matches!(self, Self::Whole(None))
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Whole(payload) => {
                SizeHint::with_exact(payload.as_ref().map_or(0, |payload| payload.bytes().len() as u64))
            }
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
