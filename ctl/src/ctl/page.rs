//! Fetches one HTTP page of a member, such as its metrics, with the TLS flags of the command.

use std::io;

use kvorum_api::GrpcMethod;
use kvorum_api::kvorumpb::{ReportRequest, ReportResponse};
use kvorum_client::transport::open_socket;
use kvorum_client::{Client, Error};
use prost::Message as _;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::ServerName;

use super::global::{Settings, TlsFiles};
use kvorum_base::golang;

/// The body of a page, within `--command-timeout`.
///
/// # Errors
/// The error text, or the status line if that is not 200.
pub async fn body(settings: &Settings, endpoint: &str, path: &str) -> Result<String, String> {
    let response = tokio::time::timeout(settings.command_timeout, fetch(endpoint, path, &settings.tls)).await;
    let response = response.map_err(|_| "no answer in time")??;
    let (head, body) = response.split_once("\r\n\r\n").ok_or("the answer is not HTTP")?;
    match head.split(' ').nth(1) {
        Some("200") => Ok(body.to_owned()),
        _ => Err(head.lines().next().unwrap_or_default().to_owned()),
    }
}

/// The page `/metrics` of the member at `endpoint`, to which `client` connects. A port that serves only gRPC has no
/// pages, but there Kvorum gives the same text to a user with the role root.
///
/// # Errors
/// Why the page cannot be read.
pub async fn metrics(settings: &Settings, endpoint: &str, client: &Client) -> Result<String, String> {
    let reason = match body(settings, endpoint, "/metrics").await {
        Ok(page) => return Ok(page),
        Err(reason) => reason,
    };
    let request = ReportRequest { wants_metrics: true, ..ReportRequest::default() }.encode_to_vec();
    let answer = client.connection().forward(GrpcMethod::Report.path(), request.into()).await;
    let page = answer.ok().and_then(|bytes| ReportResponse::decode(bytes).ok()).map(|report| report.metrics);
    page.filter(|page| !page.is_empty()).ok_or_else(|| format!("{reason}; the port may serve only gRPC"))
}

/// The labels and value of each sample of a metric on the page `/metrics`.
pub fn samples<'a>(metrics: &'a str, name: &'a str) -> impl Iterator<Item = (&'a str, f64)> {
    metrics.lines().filter_map(move |line| {
        let (labels, value) = line.strip_prefix(name)?.rsplit_once(' ')?;
        (labels.is_empty() || labels.starts_with('{')).then_some((labels, value.parse().ok()?))
    })
}

/// Returns the response with its headers. There is no timeout here; the caller sets one.
///
/// # Errors
/// The error text.
pub async fn fetch(endpoint: &str, path: &str, tls: &TlsFiles) -> Result<String, String> {
    let opened = open_socket(endpoint, tls.is_for_all()).await.map_err(|error| golang::io_error_text(&error))?;
    let socket = opened.stream;
    let host = &opened.host;
    let address = &opened.authority;
    if !opened.is_secure {
        return get(socket, address, path).await;
    }
    let config =
        tls.load().map_err(|failure| failure.message)?.rustls_config().map_err(|error: Error| error.to_string())?;
    let host = if tls.server_name.is_empty() { host } else { &tls.server_name };
    let name = ServerName::try_from(host.to_owned()).map_err(|error| error.to_string())?;
    let stream = TlsConnector::from(config).connect(name, socket).await.map_err(|error| error.to_string())?;
    get(stream, address, path).await
}

async fn get(mut stream: impl AsyncRead + AsyncWrite + Unpin, host: &str, path: &str) -> Result<String, String> {
    // With HTTP/1.0, the response is not chunked, and ends when the server closes the connection.
    let request = format!("GET {path} HTTP/1.0\r\nHost: {host}\r\n\r\n");
    let mut answer = Vec::new();
    let outcome: io::Result<()> = async {
        stream.write_all(request.as_bytes()).await?;
        stream.flush().await?;
        stream.read_to_end(&mut answer).await.map(drop)
    }
    .await;
    match outcome {
        // Servers may close the connection after the response without a TLS close_notify.
        Err(error) if answer.is_empty() || error.kind() != io::ErrorKind::UnexpectedEof => {
            Err(golang::io_error_text(&error))
        }
        _ => Ok(String::from_utf8_lossy(&answer).into_owned()),
    }
}
