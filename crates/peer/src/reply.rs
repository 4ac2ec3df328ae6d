//! Responses of the peer port, with etcd's texts and headers.

use std::convert::Infallible;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use http::header::ALLOW;
use http::{HeaderValue, Response, StatusCode};
use http_body_util::Full;
use hyper::body::{Body, Frame, SizeHint};
use kvorum_net::pages;
pub(crate) use kvorum_net::pages::TEXT;

use super::SharedTransport;
use super::identity::CLUSTER_ID;
use super::outbox::OutgoingStream;

pub(crate) const NO_PEERS: &str = "this member has no peers; add the sender with `kvorumctl member add` first";

/// The body of a response on the peer port: a short body that is complete, or a stream of raft messages that stays
/// open.
pub(crate) enum ResponseBody {
    Short(Full<Bytes>),
    Stream(OutgoingStream),
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, io::Error>>> {
        match &mut *self {
            ResponseBody::Short(body) => {
                Pin::new(body).poll_frame(context).map(|frame| frame.map(|Ok(frame): Result<_, Infallible>| Ok(frame)))
            }
            ResponseBody::Stream(stream) => Pin::new(stream).poll_frame(context),
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            ResponseBody::Short(body) => body.is_end_stream(),
            ResponseBody::Stream(_) => false,
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            ResponseBody::Short(body) => body.size_hint(),
            ResponseBody::Stream(_) => SizeHint::default(),
        }
    }
}

pub(crate) type Reply = Response<ResponseBody>;

pub(crate) fn answer(status: StatusCode, content_type: &'static str, body: impl Into<Bytes>) -> Reply {
    pages::answer(status, content_type, body).map(Full::new).map(ResponseBody::Short)
}

pub(crate) fn failure(status: StatusCode, text: &str) -> Reply {
    pages::failure(status, text).map(Full::new).map(ResponseBody::Short)
}

pub(crate) fn wrong_method(allowed: Option<&'static str>) -> Reply {
    let mut response = failure(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed");
    if let Some(allowed) = allowed {
        response.headers_mut().insert(ALLOW, HeaderValue::from_static(allowed));
    }
    response
}

pub(crate) fn with_cluster_id(shared: &SharedTransport, mut reply: Reply) -> Reply {
    reply.headers_mut().insert(CLUSTER_ID, shared.identity.cluster_id());
    reply
}
