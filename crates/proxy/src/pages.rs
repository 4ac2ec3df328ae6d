//! The HTTP pages: health of the cluster and of this proxy, its metrics, and those of a member. Bodies and status codes
//! are those of etcd's proxy.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyDataStream, Full};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use kvorum_client::transport::open_socket;
use kvorum_client::{Client, EtcdError, Tls};
use kvorum_net::origins::ForeignPage;
use kvorum_net::pages::{
    METRICS_TEXT, TEXT, answer, compress_metrics, failure, health_body, http1_server, redirect_to_clean_path,
};
use kvorum_net::stream::Stream;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::ServerName;

use crate::limits::{METRICS_PAGE_BYTES_MAX, PAGE_HEAD_TIME};
use crate::metrics::Metrics;
use crate::upstream::Upstream;
use crate::watch::Feeds;

/// Why a web page is refused.
pub const NO_WEB_PAGES: &str = "the gRPC proxy serves no web page, and has no --cors; use a member";

/// The key that health checks read, as in etcd's proxy. It need not exist.
const CHECKED_KEY: &str = "a";

/// Longest time for the read and for the watch of a health check.
const READ_TIME: Duration = Duration::from_secs(1);
const WATCH_TIME: Duration = Duration::from_secs(3);

/// Longest time in which a member must send its metrics.
const METRICS_TIME: Duration = Duration::from_secs(10);

/// What the pages show.
pub struct Pages {
    pub upstream: Arc<Upstream>,
    pub metrics: Arc<Metrics>,
    /// None if the port of these pages has no gRPC.
    pub feeds: Arc<Feeds>,
    /// A client of the cluster.
    pub cluster: Client,
    /// A client of this proxy, at its advertised address.
    pub proxy: Option<Client>,
    /// TLS for connections to members.
    pub tls: Tls,
}

/// Serves the pages on one connection.
pub async fn serve(stream: Stream, pages: &Arc<Pages>, is_secure: bool, has_profiles: bool) {
    let service = service_fn(|request: Request<Incoming>| {
        let pages = Arc::clone(pages);
        async move {
            let (head, body) = request.into_parts();
            let page = match is_secure {
                true => ForeignPage::of(&head.method, &head.uri, &head.headers, true),
                false => ForeignPage::at_port_without_pages(&head.method, &head.uri, &head.headers),
            };
            if let Some(page) = page {
                return Ok(page.forbid(NO_WEB_PAGES).map(Full::new));
            }
            if let Some(redirect) = redirect_to_clean_path(&head.uri) {
                return Ok(redirect.map(Full::new));
            }
            let path = head.uri.path();
            if has_profiles && kvorum_profiles::has_page(path) {
                // When the client disconnects, hyper drops this future, which ends the profile.
                let page = kvorum_profiles::respond(&head, BodyDataStream::new(body)).await;
                return Ok::<_, Infallible>(page.map(Full::new));
            }
            Ok(compress_metrics(&head, pages.respond(&head.method, path, is_secure).await).map(Full::new))
        }
    });
    // The error says that the client broke the connection.
    drop(http1_server(Some(PAGE_HEAD_TIME)).serve_connection(TokioIo::new(stream), service).await);
}

/// Why a health page reports a failure, in etcd's words.
#[derive(Debug, thiserror::Error)]
enum Unhealthy {
    #[error("no connection to proxy")]
    NotAdvertised,
    #[error("GET ERROR:{}", .0.text())]
    ReadFailed(kvorum_client::Error),
    #[error("WATCH TIMEOUT")]
    WatchTimedOut,
}

impl Pages {
    async fn respond(&self, method: &Method, path: &str, is_secure: bool) -> Response<Bytes> {
        match path {
            "/metrics" => match self.metrics_of_member(is_secure).await {
                Ok(page) => answer(StatusCode::OK, "text/plain; version=0.0.4", page),
                Err(error) => {
                    tracing::warn!(%error, "cannot read the metrics of a member");
                    failure(StatusCode::INTERNAL_SERVER_ERROR, "Internal server error")
                }
            },
            "/proxy/metrics" => {
                let count = self.feeds.coalesced_watches();
                self.metrics.coalesced_watches.set(i64::try_from(count).unwrap_or(i64::MAX));
                answer(StatusCode::OK, METRICS_TEXT, self.metrics.render())
            }
            "/health" | "/proxy/health" if method != Method::GET => {
                let mut response = failure(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed");
                response.headers_mut().insert(http::header::ALLOW, http::HeaderValue::from_static("GET"));
                response
            }
            "/health" => health(check_read(&self.cluster).await),
            "/proxy/health" => health(self.check_proxy().await),
            _ => failure(StatusCode::NOT_FOUND, "404 page not found"),
        }
    }

    async fn check_proxy(&self) -> Result<(), Unhealthy> {
        let proxy = self.proxy.as_ref().ok_or(Unhealthy::NotAdvertised)?;
        check_read(proxy).await?;
        match tokio::time::timeout(WATCH_TIME, proxy.watch(CHECKED_KEY).into_future()).await {
            Ok(_) => Ok(()),
            Err(_) => Err(Unhealthy::WatchTimedOut),
        }
    }

    /// The page of the first member that answers.
    async fn metrics_of_member(&self, is_secure: bool) -> Result<Vec<u8>, String> {
        let mut last_error = "there is no endpoint".to_owned();
        for endpoint in self.upstream.endpoints() {
            match tokio::time::timeout(METRICS_TIME, fetch_metrics(&endpoint, is_secure, &self.tls)).await {
                Ok(Ok(page)) => return Ok(page),
                Ok(Err(error)) => last_error = format!("{endpoint}: {error}"),
                Err(_) => last_error = format!("{endpoint}: no answer"),
            }
        }
        Err(last_error)
    }
}

/// Reads one key. A refusal for lack of permission also shows that the cluster works.
async fn check_read(client: &Client) -> Result<(), Unhealthy> {
    match client.with_timeout(READ_TIME).get(CHECKED_KEY).await {
        Ok(_) => Ok(()),
        Err(error) if error.is(EtcdError::PermissionDenied) => Ok(()),
        Err(error) => Err(Unhealthy::ReadFailed(error)),
    }
}

fn health(checked: Result<(), Unhealthy>) -> Response<Bytes> {
    match checked {
        Ok(()) => answer(StatusCode::OK, TEXT, health_body(None)),
        Err(reason) => {
            let body = health_body(Some(&reason.to_string()));
            tracing::warn!(output = body.as_str(), "status-code" = 503, "/health error");
            failure(StatusCode::SERVICE_UNAVAILABLE, &body)
        }
    }
}

/// Fetches a member's metrics. An endpoint without a scheme has that of the request, as in etcd.
async fn fetch_metrics(endpoint: &str, is_secure: bool, tls: &Tls) -> io::Result<Vec<u8>> {
    let opened = open_socket(endpoint, is_secure).await?;
    let socket = opened.stream;
    let host = &opened.host;
    let address = &opened.authority;
    if !opened.is_secure {
        return get(socket, address).await;
    }
    let config = tls.rustls_config().map_err(io::Error::other)?;
    let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
    let stream = TlsConnector::from(config).connect(name, socket).await?;
    get(stream, address).await
}

/// Returns the body of the metrics page.
async fn get(mut stream: impl AsyncRead + AsyncWrite + Unpin, host: &str) -> io::Result<Vec<u8>> {
    // With HTTP/1.0 the body is not chunked, and ends when the server closes the connection.
    stream.write_all(format!("GET /metrics HTTP/1.0\r\nHost: {host}\r\n\r\n").as_bytes()).await?;
    stream.flush().await?;
    let mut response = Vec::new();
    match stream.take(METRICS_PAGE_BYTES_MAX as u64).read_to_end(&mut response).await {
        // Servers may close the connection without a TLS close_notify.
        Err(error) if response.is_empty() || error.kind() != io::ErrorKind::UnexpectedEof => return Err(error),
        _ => {}
    }
    let end = response.windows(4).position(|bytes| bytes == b"\r\n\r\n");
    let end = end.ok_or_else(|| io::Error::other("the response has no body"))?;
    Ok(response.split_off(end + 4))
}
