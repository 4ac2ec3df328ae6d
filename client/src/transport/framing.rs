//! gRPC over HTTP/2: framing of messages, headers of a request, status in the trailers. No input may cause a panic, or
//! reserve more than [`RESERVE_BYTES_MAX`] for data that has not arrived.

use std::io::IoSlice;
use std::sync::LazyLock;
use std::time::Duration;

use bytes::{Buf, Bytes};
use http::{HeaderMap, HeaderName, HeaderValue, Request};
use kvorum_api::framing::{HEAD_BYTES, Unframer, head, percent_decoded};
use tokio::time::Instant;

use super::endpoint::Endpoint;
use super::{CallHead, Failure, Sent};
use crate::error::Code;

/// How many bytes to reserve at most for the missing part of a message.
const RESERVE_BYTES_MAX: usize = 1024 * 1024;

/// How many bytes of a message that is too large are kept: enough for a response's header and a watch id.
pub const SKIPPED_START_BYTES: usize = 64;

/// The API version of this client (`api/version` in etcd); servers count requests by it.
const API_VERSION: &str = "3.7";

/// A message with its gRPC prefix, without copying the message.
#[derive(Debug)]
pub struct Frame {
    prefix: [u8; HEAD_BYTES],
    prefix_sent: usize,
    message: Bytes,
}

impl Frame {
    pub fn new(message: Bytes) -> Self {
        Self { prefix: head(message.len()), prefix_sent: 0, message }
    }

    /// An empty frame, to end a stream.
    pub fn empty() -> Self {
        Self { prefix: [0; HEAD_BYTES], prefix_sent: HEAD_BYTES, message: Bytes::new() }
    }
}

impl Buf for Frame {
    fn remaining(&self) -> usize {
        HEAD_BYTES - self.prefix_sent + self.message.len()
    }

    fn chunk(&self) -> &[u8] {
        if self.prefix_sent < HEAD_BYTES { &self.prefix[self.prefix_sent..] } else { &self.message }
    }

    fn advance(&mut self, count: usize) {
        let of_prefix = count.min(HEAD_BYTES - self.prefix_sent);
        self.prefix_sent += of_prefix;
        self.message.advance(count - of_prefix);
    }

    fn chunks_vectored<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        let mut count = 0;
        for part in [&self.prefix[self.prefix_sent..], &self.message[..]] {
            if !part.is_empty() && count < slices.len() {
                slices[count] = IoSlice::new(part);
                count += 1;
            }
        }
        count
    }
}

tokio::task_local! {
    static ADMISSION: Box<dyn Fn(usize) -> bool + Send + Sync>;
}

/// Runs `calls` so that an answer is received only if `admit` accepts its size. `admit` is called when an answer begins
/// to arrive, and again with each further piece. A call whose answer is refused fails, although it was executed.
pub fn admit_answers<F: Future>(
    admit: impl Fn(usize) -> bool + Send + Sync + 'static,
    calls: F,
) -> impl Future<Output = F::Output> {
    ADMISSION.scope(Box::new(admit), calls)
}

/// Splits received data into messages, and refuses compressed and too large ones.
#[derive(Debug)]
pub struct Messages {
    unframer: Unframer,
    message_bytes_max: usize,
    /// The piece of data that arrived last; None unless skipping is allowed. When a message turns out to be too large,
    /// its first bytes are taken from the end of this piece.
    last_piece: Option<Bytes>,
    oversized: Option<Oversized>,
}

/// A message that is too large, while its bytes arrive and are dropped.
#[derive(Debug)]
struct Oversized {
    length: usize,
    missing_bytes: usize,
    start: Vec<u8>,
    /// The bytes that have arrived after the end of the oversized message.
    rest: Bytes,
    is_skipped: bool,
}

impl Oversized {
    fn has_start(&self) -> bool {
        self.start.len() == self.length.min(SKIPPED_START_BYTES)
    }

    fn consume(&mut self, mut piece: Bytes) {
        let own = piece.split_to(self.missing_bytes.min(piece.len()));
        self.missing_bytes -= own.len();
        self.start.extend(own.iter().take(SKIPPED_START_BYTES - self.start.len()));
        self.rest = piece;
    }
}

impl Messages {
    pub fn new(message_bytes_max: usize) -> Self {
        Self { unframer: Unframer::default(), message_bytes_max, last_piece: None, oversized: None }
    }

    /// Enables [`Self::skip_oversized`]. A message that is too large is then refused only once its start has arrived.
    pub fn allow_skipping(&mut self) {
        self.last_piece = Some(Bytes::new());
    }

    /// After a message was refused as too large: returns its start, and continues with the next message.
    pub fn skip_oversized(&mut self) -> Option<Bytes> {
        let oversized = self.oversized.as_mut().filter(|oversized| !oversized.is_skipped && oversized.has_start())?;
        oversized.is_skipped = true;
        Some(Bytes::copy_from_slice(&oversized.start))
    }

    /// Adds a piece of data and returns the next complete message. A message within a single piece is not copied. Call
    /// this only after [`Self::next`] has returned None.
    pub fn push(&mut self, piece: Bytes) -> Result<Option<Bytes>, Failure> {
        if let Some(oversized) = &mut self.oversized {
            oversized.consume(piece);
            return self.next();
        }
        if let Some(last_piece) = &mut self.last_piece {
            last_piece.clone_from(&piece);
        }

        if let Some((_, length)) = self.unframer.head() {
            let missing = (HEAD_BYTES + length).saturating_sub(self.unframer.waiting_bytes());
            self.unframer.reserve(missing.min(RESERVE_BYTES_MAX));
        }
        self.unframer.push(piece);
        self.next()
    }

    /// The next message that has already arrived.
    pub fn next(&mut self) -> Result<Option<Bytes>, Failure> {
        if let Some(done) = self.oversized.take_if(|oversized| oversized.is_skipped && oversized.missing_bytes == 0) {
            return self.push(done.rest);
        }
        if let Some(oversized) = &self.oversized {
            let is_refused = oversized.has_start() && !oversized.is_skipped;
            return if is_refused { Err(self.too_large(oversized.length)) } else { Ok(None) };
        }

        let Some((compressed, length)) = self.unframer.head() else { return Ok(None) };
        if compressed != 0 {
            let text = "grpc: received an unexpected compressed message";
            return Err(Failure::new(Code::Internal, text, Sent::Maybe));
        }
        if length > self.message_bytes_max {
            let Some(last_piece) = &self.last_piece else { return Err(self.too_large(length)) };
            let arrived_bytes = std::mem::take(&mut self.unframer).waiting_bytes() - HEAD_BYTES;
            let arrived = last_piece.slice(last_piece.len() - arrived_bytes..);
            let oversized =
                Oversized { length, missing_bytes: length, start: Vec::new(), rest: Bytes::new(), is_skipped: false };
            self.oversized = Some(oversized);
            return self.push(arrived);
        }

        if ADMISSION.try_with(|admit| admit(length)) == Ok(false) {
            let text = format!("no room for an answer of {length} bytes");
            return Err(Failure::new(Code::ResourceExhausted, text, Sent::Maybe));
        }
        Ok(self.unframer.take())
    }

    /// Whether no part of another message has arrived.
    pub fn is_empty(&self) -> bool {
        self.unframer.is_empty() && self.oversized.is_none()
    }

    fn too_large(&self, length: usize) -> Failure {
        let text = format!("grpc: received message larger than max ({length} vs. {})", self.message_bytes_max);
        Failure::new(Code::ResourceExhausted, text, Sent::Maybe)
    }
}

/// The request line and headers of a call.
pub fn request(head: &CallHead, endpoint: &Endpoint) -> Result<Request<()>, Failure> {
    let never = |text: String| Failure::new(Code::InvalidArgument, text, Sent::Never);
    let uri = endpoint.uri(head.path).map_err(|error| never(format!("{}: {error}", endpoint.name())))?;
    let mut request = Request::new(());
    *request.method_mut() = http::Method::POST;
    *request.version_mut() = http::Version::HTTP_2;
    *request.uri_mut() = uri;

    let mut headers = template(head.require_leader, head.deadline.is_some());
    if let (Some(deadline), Some(timeout)) = (head.deadline, headers.get_mut(&TIMEOUT)) {
        let left = deadline.saturating_duration_since(Instant::now());
        *timeout = HeaderValue::from_str(&timeout_text(left)).expect("digits and a letter are a header value");
    }
    if let Some(token) = &head.token {
        let mut value = HeaderValue::from_str(token)
            .map_err(|_| never("the token contains characters that are invalid in a header".to_owned()))?;
        value.set_sensitive(true);
        headers.insert(&TOKEN, value);
    }

    #[cfg(feature = "opentelemetry")]
    crate::trace_context::add_to(&mut headers);
    *request.headers_mut() = headers;
    Ok(request)
}

static TIMEOUT: HeaderName = HeaderName::from_static("grpc-timeout");
static TOKEN: HeaderName = HeaderName::from_static("token");
static STATUS: HeaderName = HeaderName::from_static("grpc-status");
static MESSAGE: HeaderName = HeaderName::from_static("grpc-message");

/// The headers that are the same in every call, with a placeholder for the timeout if `has_timeout` is set. Copying the
/// headers takes a third of the time of building them.
fn template(require_leader: bool, has_timeout: bool) -> HeaderMap {
    static TEMPLATES: LazyLock<[HeaderMap; 4]> = LazyLock::new(|| {
        [(false, false), (false, true), (true, false), (true, true)].map(|(require_leader, has_timeout)| {
            let agent = concat!("kvorum-client/", env!("CARGO_PKG_VERSION"));
            let mut headers = HeaderMap::with_capacity(8);
            headers.insert(http::header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
            headers.insert(http::header::TE, HeaderValue::from_static("trailers"));
            headers.insert(http::header::USER_AGENT, HeaderValue::from_static(agent));
            headers.insert("client-api-version", HeaderValue::from_static(API_VERSION));
            if require_leader {
                headers.insert("hasleader", HeaderValue::from_static("true"));
            }
            if has_timeout {
                headers.insert(&TIMEOUT, HeaderValue::from_static("0u"));
            }
            headers
        })
    });
    TEMPLATES[usize::from(require_leader) * 2 + usize::from(has_timeout)].clone()
}

/// The value of `grpc-timeout`: at most eight digits and a unit. It is rounded up by at most 1 %, so that calls with
/// the same timeout send the same header, which compresses to one byte. The client enforces the exact deadline itself.
fn timeout_text(left: Duration) -> String {
    let micros = left.as_micros().max(1);
    let step = 10_u128.pow((micros.ilog10()).saturating_sub(2)).max(1);
    let micros = micros.div_ceil(step) * step;
    match micros {
        0..=99_999_999 => format!("{micros}u"),
        100_000_000..=99_999_999_999 => format!("{}m", micros.div_ceil(1000)),
        _ => format!("{}S", (micros / 1_000_000).min(99_999_999)),
    }
}

/// The gRPC status in trailers, or in headers that end the stream. None if there is no `grpc-status` header.
pub fn status(headers: &HeaderMap) -> Option<Result<(), Failure>> {
    let number = headers.get(&STATUS)?;
    let code = number.to_str().ok().and_then(|text| text.parse::<i32>().ok());
    if code == Some(0) {
        return Some(Ok(()));
    }
    let code = code.map_or(Code::Unknown, code_of);
    let text = headers.get(&MESSAGE).map(|text| percent_decoded(text.as_bytes())).unwrap_or_default();
    Some(Err(Failure::new(code, text, Sent::Maybe)))
}

/// The failure for an answer that is not gRPC, by gRPC's table from HTTP statuses to codes.
pub fn http_failure(status: http::StatusCode) -> Failure {
    let code = match status.as_u16() {
        400 => Code::Internal,
        401 => Code::Unauthenticated,
        403 => Code::PermissionDenied,
        404 => Code::Unimplemented,
        429 | 502 | 503 | 504 => Code::Unavailable,
        _ => Code::Unknown,
    };
    Failure::new(code, format!("unexpected HTTP status code received from server: {status}"), Sent::Maybe)
}

fn code_of(number: i32) -> Code {
    match number {
        1 => Code::Canceled,
        3 => Code::InvalidArgument,
        4 => Code::DeadlineExceeded,
        5 => Code::NotFound,
        7 => Code::PermissionDenied,
        8 => Code::ResourceExhausted,
        6 | 9 | 10 => Code::FailedPrecondition,
        11 => Code::OutOfRange,
        12 => Code::Unimplemented,
        13 => Code::Internal,
        14 => Code::Unavailable,
        15 => Code::DataLoss,
        16 => Code::Unauthenticated,
        _ => Code::Unknown,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn too_large_and_compressed_messages_are_refused_early() {
        let push = |bytes: &'static [u8]| Messages::new(4).push(Bytes::from_static(bytes));
        assert_eq!(push(&[0, 0, 0, 0, 5]).unwrap_err().code, Code::ResourceExhausted);
        assert_eq!(push(b"\0\0\0\0\x041234").unwrap(), Some(Bytes::from_static(b"1234")));
        assert_eq!(push(&[1, 0, 0, 0, 0]).unwrap_err().code, Code::Internal);
    }

    #[test]
    fn oversized_messages_are_skipped_however_the_bytes_are_split() {
        let bodies: [&[u8]; 6] = [b"one", &[7; 200], b"12345", b"two", &[8; 65], b""];
        let bytes: Vec<u8> = bodies.iter().flat_map(|body| [&head(body.len())[..], body].concat()).collect();
        for piece_bytes in 1..=bytes.len() {
            let mut messages = Messages::new(4);
            messages.allow_skipping();
            let mut received = Vec::new();
            for piece in bytes.chunks(piece_bytes) {
                let mut next = messages.push(Bytes::copy_from_slice(piece));
                while let Some(message) = next.unwrap_or_else(|_| Some(messages.skip_oversized().unwrap())) {
                    received.push(message);
                    next = messages.next();
                }
            }
            assert_eq!(received, bodies.map(|body| &body[..body.len().min(SKIPPED_START_BYTES)]), "{piece_bytes}");
            assert!(messages.is_empty());
        }
    }

    #[test]
    fn timeout_header_values() {
        assert_eq!(timeout_text(Duration::ZERO), "1u");
        assert_eq!(timeout_text(Duration::from_secs(5)), "5000000u");
        assert_eq!(timeout_text(Duration::from_micros(4_999_873)), "5000000u");
        assert_eq!(timeout_text(Duration::from_micros(1_234)), "1240u");
        assert_eq!(timeout_text(Duration::from_secs(1000)), "1000000m");
        assert_eq!(timeout_text(Duration::MAX), "99999999S");
    }
}
