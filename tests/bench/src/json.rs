//! Calls to the JSON gateway, over a connection of HTTP/1.1 that stays open. Replies are read, but not parsed.

use std::net::SocketAddr;

use base64::Engine;
use bytes::Bytes;
use http::{Method, Request};
use http_body_util::{BodyExt, Collected, Full};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;

pub struct JsonClient(SendRequest<Full<Bytes>>);

impl JsonClient {
    pub async fn open(address: SocketAddr) -> Result<Self, String> {
        let socket = TcpStream::connect(address).await.map_err(|error| format!("{address}: {error}"))?;
        socket.set_nodelay(true).map_err(|error| error.to_string())?;
        let (sender, connection) = handshake(TokioIo::new(socket)).await.map_err(|error| error.to_string())?;
        tokio::spawn(connection);
        Ok(Self(sender))
    }

    /// Fails unless the call succeeds.
    pub async fn call(&mut self, path: &str, body: impl Into<Bytes>) -> Result<(), String> {
        self.send(Method::POST, path, body.into()).await.map(drop)
    }

    /// Returns a page, such as `/metrics`.
    pub async fn get(&mut self, path: &str) -> Result<Bytes, String> {
        self.send(Method::GET, path, Bytes::new()).await.map(Collected::to_bytes)
    }

    pub async fn send(&mut self, method: Method, path: &str, body: Bytes) -> Result<Collected<Bytes>, String> {
        let failed = |error: hyper::Error| format!("{path}: {error}");
        let request = Request::builder().method(method).uri(path);
        let request = request.header("host", "localhost").header("content-type", "application/json");
        let request = request.body(Full::new(body)).map_err(|error| error.to_string())?;
        self.0.ready().await.map_err(failed)?;
        let (head, body) = self.0.send_request(request).await.map_err(failed)?.into_parts();
        let body = body.collect().await.map_err(failed)?;
        if head.status.is_success() { Ok(body) } else { Err(format!("{path}: {} {:?}", head.status, body.to_bytes())) }
    }
}

/// Keys and values as JSON has them.
pub fn base64(bytes: impl AsRef<[u8]>) -> String {
    base64::engine::general_purpose::STANDARD.encode(bytes)
}
