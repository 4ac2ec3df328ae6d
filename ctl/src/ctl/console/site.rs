//! Answers HTTP requests: the page's files, and its calls as the JSON gateway of a member does. Nothing of a call is
//! read before the guard has admitted it. There are no WebSockets.

use std::cell::Cell;
use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, LocalBoxStream, StreamExt as _};
use http::header::{CACHE_CONTROL, LOCATION};
use http::request::Parts;
use http::{HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Either, Full, Limited, StreamBody};
use hyper::body::{Frame, Incoming};
use kvorum_api::descriptors::{self, Fields};
use kvorum_api::framing::{self, parse_timeout};
use kvorum_api::status::Status;
use kvorum_api::{Code, EtcdError, GrpcMethod};
use kvorum_client::{Error, ErrorKind};
use kvorum_gateway::JsonError;
use kvorum_gateway::body::BodyReader;
use kvorum_gateway::reply::{Json, LatestConversions, ReplyWriter};
use kvorum_gateway::{routes, status};
use kvorum_net::pages::{self, TEXT};

use super::account::Account;
use super::cluster::Cluster;
use super::guard::{Guard, check_origin};
use super::limits::{BODY_BYTES_MAX, CALL_TIME_MAX, REQUEST_TIME_MAX};

const OPEN: &str = "/v3/console/open";
const SESSION: &str = "/v3/console/session";

/// Names the member to defragment, by its id in decimal.
const MEMBER: &str = "kvorum-member";

/// A long message is converted in slices, so that its JSON is never in memory as a whole.
const SLICE_BYTES: usize = 64 * 1024;

type Body = Either<Full<Bytes>, StreamBody<LocalBoxStream<'static, Result<Frame<Bytes>, Infallible>>>>;

pub struct Site {
    pub guard: Guard,
    pub cluster: Cluster,
    pub account: Account,
}

impl Site {
    /// Sets `is_known` if the request has the session.
    pub async fn answer(&self, request: Request<Incoming>, is_known: &Cell<bool>) -> Response<Body> {
        let (head, body) = request.into_parts();
        self.route(&head, body, is_known).await.unwrap_or_else(|error| {
            let mut response = json(whole(status::error_json(error.code, &error.message, true)));
            *response.status_mut() = StatusCode::from_u16(status::http_status(error.code)).expect("a valid status");
            response
        })
    }

    async fn route(&self, head: &Parts, body: Incoming, is_known: &Cell<bool>) -> Result<Response<Body>, Status> {
        check_origin(head)?;
        let path = head.uri.path();
        if kvorum_console::has_page(path) {
            return Ok(kvorum_console::respond_in_tool(head).map(whole));
        }
        if path == "/" {
            let mut response = pages::answer(StatusCode::TEMPORARY_REDIRECT, TEXT, "");
            response.headers_mut().insert(LOCATION, HeaderValue::from_static("console"));
            return Ok(response.map(whole));
        }
        if path == OPEN && head.method == Method::POST {
            let session = self.guard.open(head)?;
            return Ok(json(whole(serde_json::json!({ "token": session }).to_string())));
        }
        self.guard.check_session(head)?;
        is_known.set(true);
        if head.method != Method::POST {
            return Err(Status::new(Code::Unimplemented, "Method Not Allowed"));
        }
        let body = read(body).await?;
        if path == SESSION {
            return Ok(json(whole(self.account.describe(&self.cluster).await.map_err(explain)?.to_string())));
        }
        self.call(head, body).await.map(json)
    }

    async fn call(&self, head: &Parts, body: Bytes) -> Result<Body, Status> {
        let path = routes::find(head.uri.path()).ok_or_else(|| Status::new(Code::NotFound, "Not Found"))?;
        let descriptor = descriptors::method(path).expect("every route has a method");
        let method = GrpcMethod::from_path(path).expect("every route has a method");
        let message =
            encode(body, descriptor.request).map_err(|error| Status::new(Code::InvalidArgument, error.to_string()))?;
        let timeout = head.headers.get("grpc-timeout").and_then(|timeout| parse_timeout(timeout.as_bytes()));
        let cluster = self.cluster.with_timeout(call_time(method, timeout.unwrap_or(self.cluster.timeout())));
        let member = head.headers.get(MEMBER).and_then(|id| id.to_str().ok()?.parse().ok());
        let answers = match method {
            GrpcMethod::Watch => cluster.watch(message).await.map_err(explain)?,
            _ if method.is_streaming() && method != GrpcMethod::LeaseKeepAlive => {
                return Err(Status::new(Code::Unimplemented, "the console does not make this call: use kvorumctl"));
            }
            _ => stream::iter([Ok(cluster.call(method, message, member).await.map_err(explain)?)]).boxed_local(),
        };
        let pieces = answers.flat_map(move |answer| match answer {
            Ok(message) => stream::iter(convert(message, descriptor.response, method.is_streaming())).left_stream(),
            Err(error) => {
                let Status { code, message } = explain(error);
                let line = format!("{{\"error\":{}}}\n", status::error_json(code, &message, true));
                stream::iter([line.into()]).right_stream()
            }
        });
        Ok(Either::Right(StreamBody::new(pieces.map(|piece| Ok(Frame::data(piece))).boxed_local())))
    }
}

async fn read(body: Incoming) -> Result<Bytes, Status> {
    match tokio::time::timeout(REQUEST_TIME_MAX, Limited::new(body, BODY_BYTES_MAX).collect()).await {
        Ok(Ok(body)) => Ok(body.to_bytes()),
        Ok(Err(error)) if error.is::<http_body_util::LengthLimitError>() => {
            let text = format!("the request is too large: its JSON may have {BODY_BYTES_MAX} bytes");
            Err(Status::new(Code::ResourceExhausted, text))
        }
        _ => Err(Status::new(Code::InvalidArgument, "the request did not arrive completely")),
    }
}

/// The first value of a body as a message. An empty body is an empty message.
fn encode(mut body: Bytes, fields: Fields) -> Result<Bytes, JsonError> {
    let mut reader = BodyReader::new(fields);
    let Some(value) = reader.read(&mut body).or_else(|| reader.finish()) else { return Ok(Bytes::new()) };
    value?.advance(usize::MAX).expect("all is read at once").map(Bytes::from)
}

/// The JSON of a message, in pieces.
fn convert(mut message: Bytes, fields: Fields, is_stream: bool) -> impl Iterator<Item = Bytes> {
    let mut writer = ReplyWriter::new(fields, is_stream);
    let mut json = Json::default();
    let mut latest = LatestConversions::default();
    writer.write(Bytes::copy_from_slice(&framing::head(message.len())), &mut latest, &mut json);
    std::iter::from_fn(move || {
        loop {
            let piece = json.take();
            if piece.is_some() || message.is_empty() {
                return piece;
            }
            writer.write(message.split_to(SLICE_BYTES.min(message.len())), &mut latest, &mut json);
        }
    })
}

/// The status for the page, with a remedy where it lies outside of the browser.
fn explain(error: Error) -> Status {
    let kind = error.kind();
    let Status { code, message } = error.into();
    let message = match kind {
        ErrorKind::Etcd(EtcdError::UserEmpty | EtcdError::AuthFailed | EtcdError::InvalidAuthToken) => {
            format!("The cluster needs another login ({message}). Start kvorumctl console again with a valid --user.")
                .into()
        }
        ErrorKind::Unavailable | ErrorKind::DeadlineExceeded => {
            format!("kvorumctl console gets no answer from the cluster: {message}").into()
        }
        ErrorKind::TooLarge => {
            format!("{message}; the tool's own limits are --max-request-bytes and --max-recv-bytes").into()
        }
        _ => message,
    };
    Status { code, message }
}

fn whole(content: impl Into<Bytes>) -> Body {
    Either::Left(Full::new(content.into()))
}

fn json(body: Body) -> Response<Body> {
    let mut response = pages::answer(StatusCode::OK, "application/json", "");
    pages::set_nosniff(&mut response);
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response.map(|_| body)
}

fn call_time(method: GrpcMethod, wanted: Duration) -> Duration {
    if method == GrpcMethod::Defragment { wanted } else { wanted.min(CALL_TIME_MAX) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_defragmentation_may_take_hours() {
        let wanted = Duration::from_secs(5 * 3600);
        assert_eq!(call_time(GrpcMethod::Defragment, wanted), wanted);
        assert_eq!(call_time(GrpcMethod::Range, wanted), CALL_TIME_MAX);
    }
}
