//! Plain HTTP responses as Go's library and etcd write them, for the client port, the peer port and the proxy.

use bytes::Bytes;
use http::{Response, StatusCode};
use kvorum_base::golang::json::Object;

pub const TEXT: &str = "text/plain; charset=utf-8";
pub const METRICS_TEXT: &str = "text/plain; version=0.0.4; charset=utf-8; escaping=underscores";

pub fn answer(status: StatusCode, content_type: &'static str, body: impl Into<Bytes>) -> Response<Bytes> {
    let mut response = Response::new(body.into());
    *response.status_mut() = status;
    response.headers_mut().insert(http::header::CONTENT_TYPE, http::HeaderValue::from_static(content_type));
    response
}

/// An error response like Go's `http.Error`: plain text with a final newline, and no content-type guessing.
pub fn failure(status: StatusCode, text: &str) -> Response<Bytes> {
    let mut response = answer(status, TEXT, format!("{text}\n"));
    set_nosniff(&mut response);
    response
}

pub fn set_nosniff(response: &mut Response<Bytes>) {
    let value = http::HeaderValue::from_static("nosniff");
    response.headers_mut().insert(http::header::X_CONTENT_TYPE_OPTIONS, value);
}

/// The body of `/health`; `reason` says why the check failed.
pub fn health_body(reason: Option<&str>) -> String {
    let health = if reason.is_none() { "true" } else { "false" };
    Object::new().always_text("health", health).always_text("reason", reason.unwrap_or_default()).finish()
}
