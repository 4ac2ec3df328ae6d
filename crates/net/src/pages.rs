//! Plain HTTP responses as Go's library and etcd write them, for the client port, the peer port and the proxy.

use std::io::Read as _;
use std::time::Duration;

use bytes::Bytes;
use flate2::Compression;
use flate2::bufread::GzEncoder;
use http::request::Parts;
use http::{HeaderValue, Response, StatusCode, Uri};
use hyper::server::conn::http1;
use hyper_util::rt::TokioTimer;
use kvorum_base::golang::json::Object;

pub const TEXT: &str = "text/plain; charset=utf-8";
pub const METRICS_TEXT: &str = "text/plain; version=0.0.4; charset=utf-8; escaping=underscores";

/// Request line and headers of an HTTP/1.1 request, as for HTTP/2. A larger one gets the status 431.
pub const HEAD_BYTES_MAX: usize = crate::authority::HEADER_LIST_BYTES_MAX as usize;

/// The settings of every HTTP/1.1 server. `head_time_max` is how long a client may take for the head of a request;
/// with `None`, the caller must limit that time.
pub fn http1_server(head_time_max: Option<Duration>) -> http1::Builder {
    let mut server = http1::Builder::new();
    server.timer(TokioTimer::new()).header_read_timeout(head_time_max).max_header_size(HEAD_BYTES_MAX);
    server
}

pub fn answer(status: StatusCode, content_type: &'static str, body: impl Into<Bytes>) -> Response<Bytes> {
    let mut response = Response::new(body.into());
    *response.status_mut() = status;
    response.headers_mut().insert(http::header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

/// An error response like Go's `http.Error`: plain text with a final newline, and no content-type guessing.
pub fn failure(status: StatusCode, text: &str) -> Response<Bytes> {
    let mut response = answer(status, TEXT, format!("{text}\n"));
    set_nosniff(&mut response);
    response
}

/// The redirect with which Go answers a path that has `//`, `.` or `..` in it, such as that of an endpoint with a final
/// slash and `/health`. `None` for other paths.
pub fn redirect_to_clean_path(uri: &Uri) -> Option<Response<Bytes>> {
    let path = uri.path();
    // Browsers read a backslash as a slash, so `/\host` would lead to another server.
    if !(path.contains("//") || path.contains("/.")) || path.contains('\\') {
        return None;
    }
    let mut segments = Vec::new();
    for segment in path.split('/') {
        match segment {
            "" | "." => {}
            ".." => drop(segments.pop()),
            _ => segments.push(segment),
        }
    }
    segments.extend(path.ends_with('/').then_some(""));
    let clean = Some(format!("/{}", segments.join("/"))).filter(|clean| clean != path)?;
    let location = uri.query().map_or_else(|| clean.clone(), |query| format!("{clean}?{query}"));
    let mut response = answer(StatusCode::TEMPORARY_REDIRECT, TEXT, Bytes::new());
    response.headers_mut().insert(http::header::LOCATION, HeaderValue::try_from(location.into_bytes()).ok()?);
    Some(response)
}

/// Compresses the pages of metrics, and like etcd no others.
pub fn compress_metrics(request: &Parts, response: Response<Bytes>) -> Response<Bytes> {
    if request.uri.path().ends_with("/metrics") { compress(request, response, gzip) } else { response }
}

/// If the request accepts gzip, replaces the body by what `compressed` returns for it.
pub fn compress(
    request: &Parts,
    mut response: Response<Bytes>,
    compressed: impl FnOnce(&[u8]) -> Bytes,
) -> Response<Bytes> {
    let lists = request.headers.get_all(http::header::ACCEPT_ENCODING).iter().filter_map(|list| list.to_str().ok());
    let is_wanted = lists.flat_map(|list| list.split(',')).any(accepts_gzip);
    if is_wanted && response.status() == StatusCode::OK {
        *response.body_mut() = compressed(response.body());
        response.headers_mut().insert(http::header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    }
    response
}

#[must_use]
pub fn gzip(bytes: &[u8]) -> Bytes {
    let mut compressed = Vec::new();
    GzEncoder::new(bytes, Compression::fast()).read_to_end(&mut compressed).expect("it reads from memory");
    compressed.into()
}

/// For one item of `Accept-Encoding`, such as `gzip;q=0.5`. The weight 0 forbids a coding.
fn accepts_gzip(item: &str) -> bool {
    let (coding, parameter) = item.split_once(';').unwrap_or((item, ""));
    let weight = parameter.trim().strip_prefix("q=").and_then(|weight| weight.parse::<f32>().ok());
    coding.trim().eq_ignore_ascii_case("gzip") && weight.is_none_or(|weight| weight > 0.0)
}

pub fn set_nosniff(response: &mut Response<Bytes>) {
    let value = HeaderValue::from_static("nosniff");
    response.headers_mut().insert(http::header::X_CONTENT_TYPE_OPTIONS, value);
}

/// The body of `/health`; `reason` says why the check failed.
pub fn health_body(reason: Option<&str>) -> String {
    let health = if reason.is_none() { "true" } else { "false" };
    Object::new().always_text("health", health).always_text("reason", reason.unwrap_or_default()).finish()
}
