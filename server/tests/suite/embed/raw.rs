//! Requests that no client library would send: HTTP/2 with arbitrary headers and bytes, and plain sockets.

use bytes::{Bytes, BytesMut};
use http::HeaderMap;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;

/// A response.
#[derive(Debug)]
pub struct Answer {
    pub http_status: u16,
    pub headers: HeaderMap,
    pub body: Bytes,
    trailers: HeaderMap,
}

impl Answer {
    /// gRPC's status code and message, from the trailers or, in a response without a body, from the headers.
    pub fn status(&self) -> (i32, String) {
        let field = |name| self.trailers.get(name).or_else(|| self.headers.get(name));
        let code = field("grpc-status").expect("a gRPC answer").to_str().expect("text");
        let text = field("grpc-message").map_or("", |text| text.to_str().expect("text"));
        (code.parse().expect("a number"), text.to_owned())
    }
}

/// An HTTP/2 connection.
pub struct Http2 {
    sender: h2::client::SendRequest<Bytes>,
}

impl Http2 {
    pub async fn connect(address: &str) -> Self {
        Self::over(TcpStream::connect(address).await.expect("the port is open")).await
    }

    pub async fn over(socket: impl AsyncRead + AsyncWrite + Unpin + Send + 'static) -> Self {
        let (sender, connection) = h2::client::handshake(socket).await.expect("a handshake");
        tokio::spawn(async move { drop(connection.await) });
        Self { sender }
    }

    /// Sends a POST with gRPC's headers, changed by `change`, and this body.
    pub async fn call(
        &self,
        path: &str,
        body: impl Into<Bytes>,
        change: impl FnOnce(&mut http::Request<()>),
    ) -> Result<Answer, h2::Error> {
        self.call_with_late_body(path, async { body.into() }, change).await
    }

    /// As [`Self::call`]; the headers are sent before the body is there.
    pub async fn call_with_late_body(
        &self,
        path: &str,
        body: impl Future<Output = Bytes>,
        change: impl FnOnce(&mut http::Request<()>),
    ) -> Result<Answer, h2::Error> {
        let mut request = http::Request::builder()
            .method("POST")
            .uri(format!("http://member{path}"))
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .body(())
            .expect("tests give valid paths");
        change(&mut request);
        let mut sender = self.sender.clone().ready().await?;
        let (response, mut stream) = sender.send_request(request, false)?;
        // The server may respond before it has read the whole body.
        drop(stream.send_data(body.await, true));
        let (head, mut body) = response.await?.into_parts();
        let mut bytes = BytesMut::new();
        while let Some(chunk) = body.data().await {
            let chunk = chunk?;
            drop(body.flow_control().release_capacity(chunk.len()));
            bytes.extend_from_slice(&chunk);
        }
        let trailers = body.trailers().await?.unwrap_or_default();
        Ok(Answer { http_status: head.status.as_u16(), headers: head.headers, body: bytes.freeze(), trailers })
    }
}

/// A message with gRPC's five-byte prefix.
pub fn frame(message: &[u8]) -> Bytes {
    let mut frame = vec![0];
    frame.extend_from_slice(&u32::try_from(message.len()).expect("messages of tests are short").to_be_bytes());
    frame.extend_from_slice(message);
    frame.into()
}

/// Sends bytes, closes the sending side, and reads until the peer closes.
pub async fn exchange(address: &str, bytes: &[u8]) -> Vec<u8> {
    let mut socket = TcpStream::connect(address).await.expect("the port is open");
    // The peer may refuse by closing early.
    drop(socket.write_all(bytes).await);
    drop(socket.shutdown().await);
    let mut answer = Vec::new();
    drop(socket.read_to_end(&mut answer).await);
    answer
}

/// Sends an HTTP/1.1 request, for tests of what then happens on the connection.
pub async fn begin_http1(address: &str, method: &str, target: &str, headers: &[&str], body: &str) -> TcpStream {
    let headers: String = headers.iter().map(|header| format!("{header}\r\n")).collect();
    let length = body.len();
    let request =
        format!("{method} {target} HTTP/1.1\r\nHost: member\r\nContent-Length: {length}\r\n{headers}\r\n{body}");
    let mut socket = TcpStream::connect(address).await.expect("the port is open");
    socket.write_all(request.as_bytes()).await.expect("the peer reads");
    socket
}

/// Sends an HTTP/1 request and returns status code, headers and body.
pub async fn http1(address: &str, method: &str, target: &str) -> (u16, String, String) {
    http1_with(address, method, target, &[], "").await
}

/// As [`http1`], with headers and a body.
pub async fn http1_with(
    address: &str,
    method: &str,
    target: &str,
    headers: &[&str],
    body: &str,
) -> (u16, String, String) {
    let [address, target, body] = [address.to_owned(), format!("{method} {target}"), body.to_owned()];
    let headers: Vec<String> = ["Host: member"].iter().chain(headers).map(|header| (*header).to_owned()).collect();
    let exchange = move || {
        let headers: Vec<&str> = headers.iter().map(String::as_str).collect();
        let (code, response) = kvorum_testkit::http::send(&address, &target, &headers, &body).expect("an answer");
        (code, std::io::read_to_string(response).expect("a whole answer"))
    };
    let (code, answer) = tokio::task::spawn_blocking(exchange).await.expect("the exchange succeeds");
    let (head, body) = answer.split_once("\r\n\r\n").expect("a head and a body");
    (code, format!("\r\n{}", head.to_ascii_lowercase()), body.to_owned())
}
