//! Sends all requests of `object_store` over HTTP/1.1, including the requests for credentials. The transport refuses
//! any origin that was not configured. Every request has a timeout, and every response has a size limit.

use std::fmt;
use std::sync::Arc;
use std::thread::ThreadId;
use std::time::Duration;

use async_trait::async_trait;
use http::header::{HOST, HeaderValue, USER_AGENT};
use http_body_util::BodyExt as _;
use hyper::body::{Body as _, Incoming};
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use kvorum_net::trust::Trusted;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpRequest, HttpRequestBody, HttpResponse, HttpService,
};
use parking_lot::Mutex;
use tokio::task::AbortHandle;
use tokio::time::{Instant, timeout, timeout_at};

use super::dial::{Dial, Origin, Trust};
use super::error::OpenError;
use super::failure::{failure, judge, timed_out};
use super::foreign::without_foreign_keys;
use crate::objects::{FailureKind, OBJECT_BYTES_MAX, transfer_time};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// The timeout of a request, before the time for transferring its bytes is added. Also the longest pause in a response.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(20);

/// The size limit of an error response, and of a response from a service that issues credentials.
const SMALL_ANSWER_BYTES_MAX: u64 = 1 << 20;

const IDLE_CONNECTIONS_MAX: usize = 16;

/// How long an idle connection may be reused. S3 closes a connection after about 20 idle seconds, and a NAT may drop it
/// silently.
const IDLE_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Clone)]
pub struct Transport(Arc<ConnectionPool>);

struct ConnectionPool {
    /// The origins that may be contacted: first the object store, then the issuers of credentials.
    origins: Vec<(Origin, Trust)>,
    dial: Arc<dyn Dial>,
    idle: Mutex<Vec<(Connection, Instant)>>,
}

/// An HTTP/1.1 connection. Dropping it closes the socket, even in the middle of a request.
struct Connection {
    origin: Origin,
    /// The thread that opened the connection, and the only thread that reuses it. That thread's runtime drives the
    /// connection, and may be busy or stopped when another thread wants to send.
    thread: ThreadId,
    sender: SendRequest<HttpRequestBody>,
    task: AbortHandle,
}

impl Transport {
    /// `store` is the URL of the object store, and `issuers` are the URLs of the credential services. Each comes with
    /// optional certificate authorities that replace the system's.
    pub fn new(
        store: (&str, Option<Trusted>),
        issuers: (&[String], Option<Trusted>),
        dial: Arc<dyn Dial>,
    ) -> Result<Self, OpenError> {
        let origins = std::iter::once(store)
            .chain(issuers.0.iter().map(|url| (url.as_str(), issuers.1.clone())))
            .map(|(url, private)| Some((Origin::of(url)?, Trust::new(private))))
            .collect::<Option<_>>()
            .ok_or(OpenError::InvalidIssuer)?;
        Ok(Self(Arc::new(ConnectionPool { origins, dial, idle: Mutex::default() })))
    }

    async fn connection(&self, origin: &Origin, trust: &Trust) -> Result<Connection, HttpError> {
        let thread = std::thread::current().id();
        while let Some(mut connection) = self.take_idle(origin, thread) {
            if let Ok(Ok(())) = timeout(CONNECT_TIMEOUT, connection.sender.ready()).await {
                return Ok(connection);
            }
        }

        let failed = |reason: &dyn fmt::Display| format!("cannot connect to {origin}: {reason}");
        let stream = timeout(CONNECT_TIMEOUT, self.0.dial.dial(origin, trust)).await;
        let stream = stream.map_err(|_| timed_out(failed(&"timed out")))?;
        let stream = stream.map_err(|error| failure(FailureKind::Unreachable, failed(&error)))?;
        let (sender, driver) = http1::handshake(TokioIo::new(stream)).await.map_err(|error| broken(origin, &error))?;
        Ok(Connection { origin: origin.clone(), thread, sender, task: tokio::spawn(driver).abort_handle() })
    }

    fn take_idle(&self, origin: &Origin, thread: ThreadId) -> Option<Connection> {
        let mut idle = self.0.idle.lock();
        idle.retain(|(_, since)| since.elapsed() < IDLE_TIMEOUT);
        let place =
            idle.iter().rposition(|(connection, _)| (&connection.origin, connection.thread) == (origin, thread))?;
        Some(idle.remove(place).0)
    }

    fn keep(&self, connection: Connection) {
        let mut idle = self.0.idle.lock();
        if idle.len() == IDLE_CONNECTIONS_MAX {
            idle.remove(0);
        }
        idle.push((connection, Instant::now()));
    }
}

#[async_trait]
impl HttpService for Transport {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let wanted = Origin::of(&request.uri().to_string());
        let Some(place) = self.0.origins.iter().position(|(origin, _)| Some(origin) == wanted.as_ref()) else {
            let host = request.uri().host().unwrap_or_default();
            return Err(failure(
                FailureKind::Refused,
                format!("refused to contact {host}, which was not configured: check the archive's endpoint and region"),
            ));
        };

        let (origin, trust) = &self.0.origins[place];
        let is_store = place == 0;
        let query = request.uri().query().unwrap_or_default().to_owned();
        let uri = std::mem::take(request.uri_mut()).into_parts();
        *request.uri_mut() = uri.path_and_query.map(Into::into).unwrap_or_default();
        let host = uri.authority.and_then(|authority| authority.as_str().parse().ok());
        request.headers_mut().entry(HOST).or_insert(host.expect("the URL has an origin, whose text is ASCII"));
        request
            .headers_mut()
            .insert(USER_AGENT, HeaderValue::from_static(concat!("kvorum/", env!("CARGO_PKG_VERSION"))));

        let mut connection = self.connection(origin, trust).await?;
        let deadline = Instant::now() + ANSWER_TIMEOUT + transfer_time(request.body().content_length() as u64);
        let answer = timeout_at(deadline, connection.sender.send_request(request)).await;
        let (head, body) = answer.map_err(|_| too_slow(origin))?.map_err(|error| broken(origin, &error))?.into_parts();

        let is_success = head.status.is_success();
        let bytes_max = if is_store && is_success { OBJECT_BYTES_MAX } else { SMALL_ANSWER_BYTES_MAX };
        let mut content = receive(origin, body, bytes_max).await?;
        if is_success {
            self.keep(connection);
            content = without_foreign_keys(&query, content);
        } else {
            judge(origin, is_store, head.status, &head.headers, &std::mem::take(&mut content))?;
            // Reuse the connection only after "not found". After a refused upload, the server may not have read the
            // whole request.
            if head.status == http::StatusCode::NOT_FOUND {
                self.keep(connection);
            }
        }

        Ok(HttpResponse::from_parts(head, content.into()))
    }
}

async fn receive(origin: &Origin, mut body: Incoming, bytes_max: u64) -> Result<Vec<u8>, HttpError> {
    let began = Instant::now();
    let mut content = Vec::new();
    loop {
        let announced = body.size_hint().lower();
        if announced.saturating_add(content.len() as u64) > bytes_max {
            return Err(failure(FailureKind::Refused, format!("{origin} answered with more than {bytes_max} bytes")));
        }
        content.reserve(announced as usize);
        let deadline =
            ANSWER_TIMEOUT + Instant::now().min(began + transfer_time(content.len() as u64)).duration_since(began);
        match timeout_at(began + deadline, body.frame()).await.map_err(|_| too_slow(origin))? {
            Some(frame) => content
                .extend_from_slice(&frame.map_err(|error| broken(origin, &error))?.into_data().unwrap_or_default()),
            None => return Ok(content),
        }
    }
}

fn too_slow(origin: &Origin) -> HttpError {
    timed_out(format!("{origin} did not answer in time"))
}

/// The retryable error for a connection that broke. Every archive request is safe to retry: if a write had already
/// succeeded, the retry finds its own object.
fn broken(origin: &Origin, error: &hyper::Error) -> HttpError {
    let cause = std::error::Error::source(error).map(|cause| format!(": {cause}")).unwrap_or_default();
    failure(FailureKind::Unreachable, format!("the connection to {origin} failed: {error}{cause}"))
}

impl HttpConnector for Transport {
    fn connect(&self, _options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

impl fmt::Debug for Transport {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_list().entries(self.0.origins.iter().map(|(origin, _)| origin)).finish()
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.task.abort();
    }
}
