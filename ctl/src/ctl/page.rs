//! Fetches one HTTP page of a member, such as its metrics, with the TLS flags of the command.

use std::io;

use kvorum_client::Error;
use kvorum_client::transport::open_socket;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::ServerName;

use super::global::TlsFiles;
use kvorum_base::golang;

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
