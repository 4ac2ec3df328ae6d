//! Serves plain HTTP requests over HTTP/2, for clients with TLS such as curl and Prometheus: Go's server offers it to
//! them. Without TLS they are served over HTTP/1.1 only.

use std::future::poll_fn;
use std::rc::Rc;

use bytes::{Buf, Bytes};
use h2::SendStream;
use h2::server::SendResponse;
use http::header::CONTENT_LENGTH;
use http::{HeaderValue, Method, Request, Response};
use http_body_util::BodyExt;
use hyper::body::Body as _;
use kvorum_admission::Account;

use super::body::{Chunk, Interrupted, RequestBody, ResponseBody};
use super::context::HttpContext;
use super::router::answer;
use crate::transport::{Payload, WideningBody, until_capacity};

/// Answers a request that is not a gRPC call, in its own task.
pub fn begin(context: HttpContext, request: Request<WideningBody>, mut respond: SendResponse<Payload>) {
    tokio::task::spawn_local(async move {
        let (head, body) = request.into_parts();
        if context.ignores(&head) {
            return respond.send_reset(h2::Reason::REFUSED_STREAM);
        }
        let response = tokio::select! {
            response = answer(&context, &head, received(body)) => response,
            _ = poll_fn(|context| respond.poll_reset(context)) => return,
        };
        let (mut response, body) = response.into_parts();
        if let Some(length) = body.size_hint().exact() {
            response.headers.insert(CONTENT_LENGTH, HeaderValue::from(length));
        }
        let is_empty = body.is_end_stream() || head.method == Method::HEAD;
        // An error means that the client disconnected.
        let Ok(mut stream) = respond.send_response(Response::from_parts(response, ()), is_empty) else { return };
        if !is_empty && send(&mut stream, body, &context.account).await.is_err() {
            stream.send_reset(h2::Reason::INTERNAL_ERROR);
        }
    });
}

fn received(mut body: WideningBody) -> RequestBody {
    Box::pin(futures_util::stream::poll_fn(move |context| body.poll_data(context).map_err(|_| Interrupted)))
}

/// Sends the body at the client's pace. If the client disconnects, the rest is dropped.
async fn send(
    stream: &mut SendStream<Payload>,
    mut body: ResponseBody,
    account: &Rc<Account>,
) -> Result<(), Interrupted> {
    loop {
        let frame = tokio::select! {
            frame = body.frame() => frame,
            _ = poll_fn(|context| stream.poll_reset(context)) => return Ok(()),
        };
        let Some(frame) = frame else { break };
        let Ok(mut data) = frame?.into_data().map(Chunk::into_payload) else { continue };
        let is_last = body.is_end_stream();
        while data.has_remaining() {
            let Some(capacity) = until_capacity(stream, data.remaining()).await else { return Ok(()) };
            let piece = data.split_to(capacity.min(data.remaining()));
            if stream.send_data(piece, is_last && !data.has_remaining()).is_err() {
                return Ok(());
            }
        }
        if is_last {
            return Ok(());
        }
    }
    drop(stream.send_data(Payload::new(Bytes::new(), account), true));
    Ok(())
}
