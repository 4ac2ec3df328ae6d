//! Calls that stay open in both directions (watch, keep-alive), and single calls beside them, for tasks of one thread.
//! Buffers only what has arrived and was not read yet.

use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use h2::client::{ResponseFuture, SendRequest};
use h2::{RecvStream, SendStream};
use kvorum_api::framing::Unframer;
use tokio::task::AbortHandle;
use tokio_rustls::TlsConnector;

use crate::wire;

/// A connection that is driven by a task of the current `LocalSet`.
#[derive(Clone)]
pub struct Channel {
    sender: SendRequest<Bytes>,
    address: SocketAddr,
    connection: AbortHandle,
    /// Sent with each call if set.
    pub token: Option<Rc<str>>,
    /// Sent with each call as its deadline if set. Only the server acts on it.
    pub timeout: Option<Duration>,
}

impl Channel {
    pub async fn open(address: SocketAddr) -> Result<Channel, String> {
        Channel::open_over(address, None).await
    }

    /// As [`Self::open`], with TLS if there is a connector.
    pub async fn open_over(address: SocketAddr, tls: Option<&TlsConnector>) -> Result<Channel, String> {
        Channel::open_with(address, tls, wire::WINDOW_BYTES).await
    }

    /// As [`Self::open`], but the server can send little more than was read.
    pub async fn open_narrow(address: SocketAddr) -> Result<Channel, String> {
        Channel::open_with(address, None, wire::NARROW_WINDOW_BYTES).await
    }

    async fn open_with(address: SocketAddr, tls: Option<&TlsConnector>, window_bytes: u32) -> Result<Channel, String> {
        let (sender, connection) = wire::connect(address, tls, window_bytes).await?;
        // An error of the connection also ends its calls, and is reported by them.
        let connection = tokio::task::spawn_local(async move { connection.await.ok() }).abort_handle();
        Ok(Channel { sender, address, connection, token: None, timeout: None })
    }

    /// Closes the socket without ending any call.
    pub async fn disconnect(&self) {
        self.connection.abort();
        while !self.connection.is_finished() {
            tokio::task::yield_now().await;
        }
    }

    /// Opens a bidirectional stream.
    pub async fn duplex(&self, path: &str) -> Result<Duplex, String> {
        let mut sender = self.sender.clone().ready().await.map_err(|error| format!("open {path}: {error}"))?;
        let mut head = wire::call_head(self.address, path, self.token.as_deref());
        if let Some(timeout) = self.timeout {
            let timeout = format!("{}m", timeout.as_millis()).parse().expect("digits and a letter are a header value");
            head.headers_mut().insert("grpc-timeout", timeout);
        }
        let sent = sender.send_request(head, false);
        let (head, requests) = sent.map_err(|error| format!("open {path}: {error}"))?;
        Ok(Duplex { requests, head: Some(head), body: None, messages: Unframer::default() })
    }

    /// Sends one request and returns its one reply.
    pub async fn call(&self, path: &str, body: Bytes) -> Result<Bytes, String> {
        let mut duplex = self.duplex(path).await?;
        duplex.send_last(body)?;
        let reply = duplex.next().await?.ok_or_else(|| format!("{path}: no reply"))?;
        match duplex.next().await? {
            None => Ok(reply),
            Some(_) => Err(format!("{path}: two replies")),
        }
    }
}

/// A bidirectional stream.
pub struct Duplex {
    requests: SendStream<Bytes>,
    /// Set until the reply's headers have arrived: etcd sends them only with its first message.
    head: Option<ResponseFuture>,
    body: Option<RecvStream>,
    messages: Unframer,
}

impl Duplex {
    /// Sends framed messages. What the server's window does not allow yet waits in memory.
    pub fn send(&mut self, framed: Bytes) -> Result<(), String> {
        self.requests.send_data(framed, false).map_err(|error| format!("send: {error}"))
    }

    /// The same, and ends the requests.
    pub fn send_last(&mut self, framed: Bytes) -> Result<(), String> {
        self.requests.send_data(framed, true).map_err(|error| format!("send: {error}"))
    }

    /// The next message from the server; `None` after the server has ended the call successfully.
    pub async fn next(&mut self) -> Result<Option<Bytes>, String> {
        loop {
            if let Some(message) = self.messages.take() {
                return Ok(Some(message));
            }
            if let Some(head) = self.head.take() {
                let (head, body) = head.await.map_err(|error| format!("reply: {error}"))?.into_parts();
                if head.headers.contains_key("grpc-status") {
                    wire::check_status(&head.headers)?;
                }
                self.body = Some(body);
            }
            let body = self.body.as_mut().expect("the headers have arrived, so there is a body");
            let Some(data) = body.data().await else {
                let trailers = body.trailers().await.map_err(|error| format!("trailers: {error}"))?;
                wire::check_status(&trailers.ok_or("call ended without trailers")?)?;
                return Ok(None);
            };
            let data = data.map_err(|error| format!("reply: {error}"))?;
            body.flow_control().release_capacity(data.len()).map_err(|error| format!("window: {error}"))?;
            self.messages.push(data);
        }
    }
}
