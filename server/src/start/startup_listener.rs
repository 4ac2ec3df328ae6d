//! A temporary listener on the client and metrics ports, for a start that takes long and has no connection threads yet.
//!
//! It answers three kinds of request:
//!
//! - `kvorumctl why` learns how far the start has come, on a client port.
//! - `/livez` on a metrics port without TLS succeeds, so that a liveness probe does not restart the member.
//! - `/readyz` on a port without TLS fails with the reason, if the member waits for other members.
//!
//! Every other connection waits, as it would in the kernel's accept queue, and is later handed to the connection
//! threads.

use std::io;
use std::net::TcpStream;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use kvorum_api::Code;
use kvorum_api::status::Status;
use kvorum_net::listener::Listener;
use kvorum_net::protocol::{self, Protocol};
use kvorum_net::stream::Stream;
use kvorum_net::{diagnosis_mark, grpc};
use kvorum_telemetry::progress::{self, Tasks};
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::watch;

use crate::front::accepting::{Listeners, wait_for_first_bytes};
use crate::front::transport::{Port, PortContent};
use crate::limits::{DIAGNOSIS_CONNECTION_TIME_MAX, STARTING_CONNECTIONS_MAX};

/// The listener begins to accept connections after this time. During a shorter start they stay in the kernel's queue.
const LONG_START_TIME: Duration = Duration::from_secs(1);

/// The text that tells the operator why a starting member waits for other members; `None` while it does not wait.
#[derive(Clone, Default)]
pub struct WaitReason(Arc<Mutex<Option<String>>>);

impl WaitReason {
    pub fn set(&self, reason: Option<String>) {
        *self.0.lock() = reason;
    }

    fn text(&self) -> Option<String> {
        self.0.lock().clone()
    }
}

/// A kind of request that the listener answers during a start.
enum StartupRequest {
    /// A liveness probe of `/livez`. Answered only on a metrics port without TLS.
    Liveness,
    /// A readiness probe of `/readyz`, with the reason why the member waits. Answered only on a port without TLS, and
    /// only while the member waits for other members.
    Readiness(String),
    /// A gRPC connection of `kvorumctl why`. Answered only on a client port.
    Diagnosis,
}

/// Owns the client and metrics ports while the member starts, and answers probes on them. Dropping it closes the ports.
pub struct StartupListener {
    listeners: Listeners,
    wait_reason: WaitReason,
    ended: watch::Sender<bool>,
    /// The thread's result has, for each port, the connections that it accepted and did not answer.
    thread: Option<JoinHandle<Vec<Vec<TcpStream>>>>,
}

/// Listens on one port during the start. All ports share the thread of the [`StartupListener`].
struct PortListener {
    port: Arc<Port>,
    tasks: Arc<Tasks>,
    wait_reason: WaitReason,
    ended: watch::Receiver<bool>,
    connections_max: usize,
}

impl StartupListener {
    /// Starts the listener's thread, which holds at most `connections_max` connections over all ports.
    pub fn open(listeners: Listeners, tasks: &Arc<Tasks>, connections_max: usize) -> io::Result<Self> {
        let (sender, ended) = watch::channel(false);
        let connections_max = STARTING_CONNECTIONS_MAX.min(connections_max / listeners.len().max(1));
        let wait_reason = WaitReason::default();

        let mut port_listeners = Vec::new();
        for open in &listeners {
            let port_listener = PortListener {
                port: Arc::clone(&open.port),
                tasks: Arc::clone(tasks),
                wait_reason: wait_reason.clone(),
                ended: ended.clone(),
                connections_max,
            };
            port_listeners.push(port_listener.serve(open.listener.duplicate()?));
        }

        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let thread = std::thread::Builder::new().name("reception".to_owned());
        let thread = thread.spawn(move || runtime.block_on(join_all(port_listeners)))?;
        Ok(Self { listeners, wait_reason, ended: sender, thread: Some(thread) })
    }

    pub fn wait_reason(&self) -> &WaitReason {
        &self.wait_reason
    }

    /// Stops the listener's thread. Returns the ports, each with the accepted connections that still wait for an
    /// answer.
    pub fn close(mut self) -> Listeners {
        let waiting = self.stop();
        let mut listeners = std::mem::take(&mut self.listeners);
        for (open, waiting) in listeners.iter_mut().zip(waiting) {
            open.accepted = waiting;
        }
        listeners
    }

    fn stop(&mut self) -> Vec<Vec<TcpStream>> {
        self.ended.send_replace(true);
        self.thread.take().and_then(|thread| thread.join().ok()).unwrap_or_default()
    }
}

impl Drop for StartupListener {
    fn drop(&mut self) {
        self.stop();
    }
}

impl PortListener {
    /// Accepts connections until the start ends. Returns the connections that the connection threads must serve.
    async fn serve(self, listener: Listener) -> Vec<TcpStream> {
        let is_short = tokio::time::timeout(LONG_START_TIME, self.end()).await.is_ok();
        let Some(acceptor) = (!is_short).then(|| listener.into_acceptor().ok()).flatten() else { return Vec::new() };

        let mut held = FuturesUnordered::new();
        let mut waiting = Vec::new();
        loop {
            tokio::select! {
                biased;
                () = self.end() => break,
                Some(stream) = held.next() => waiting.extend(stream),
                accepted = acceptor.accept(), if held.len() < self.connections_max => match accepted {
                    Ok(stream) => held.push(self.hold(stream)),
                    Err(_) => tokio::time::sleep(kvorum_net::ACCEPT_PAUSE).await,
                },
            }
        }

        while let Some(stream) = held.next().await {
            waiting.extend(stream);
        }
        waiting
    }

    /// Completes when the start has ended.
    async fn end(&self) {
        // An error means that the `StartupListener` was dropped, which also ends the start.
        drop(self.ended.clone().wait_for(|ended| *ended).await);
    }

    /// Answers the connection if it is a probe or `kvorumctl why`. Keeps any other connection until the start ends, and
    /// then returns it. `None` if the connection was answered or closed.
    async fn hold(&self, stream: TcpStream) -> Option<TcpStream> {
        let stream = tokio::net::TcpStream::from_std(stream).ok()?;
        let request = tokio::select! {
            biased;
            () = self.end() => return stream.into_std().ok(),
            request = wait_for_first_bytes(&stream, |first| self.request_in(first)) => request.ok()?,
        };

        let answer = async {
            match request {
                StartupRequest::Liveness => send_page(stream, "200 OK", "ok").await,
                StartupRequest::Readiness(reason) => send_page(stream, "503 Service Unavailable", &reason).await,
                StartupRequest::Diagnosis => self.tell_progress(stream).await,
            }
        };
        tokio::select! {
            biased;
            _ = tokio::time::timeout(DIAGNOSIS_CONNECTION_TIME_MAX, answer) => None,
            () = self.end() => None,
        }
    }

    /// Recognizes a request by the first bytes of its connection. `None` if the connection must wait for the start's
    /// end.
    fn request_in(&self, first: &[u8]) -> Option<StartupRequest> {
        let is_metrics = self.port.serves == PortContent::Metrics;
        if self.port.plain && is_metrics && is_request_for("/livez", first) {
            Some(StartupRequest::Liveness)
        } else if self.port.plain && is_request_for("/readyz", first) {
            self.wait_reason.text().map(StartupRequest::Readiness)
        } else {
            (!is_metrics && self.port.has_calls() && diagnosis_mark::is_in(first)).then_some(StartupRequest::Diagnosis)
        }
    }

    /// Tells `kvorumctl why` how far the start has come.
    ///
    /// Each call fails with the gRPC code `OutOfRange`, which a running member never returns to `why`, and the progress
    /// as its message. The message names no key or user, so the caller needs no login.
    async fn tell_progress(&self, stream: tokio::net::TcpStream) -> Option<()> {
        let is_tls = !self.port.plain || protocol::detect(&stream).await.ok()? == Protocol::Tls;
        let stream = match &self.port.tls {
            Some(tls) if is_tls => tls.accept(stream).await?.stream,
            _ => Stream::Plain(stream),
        };

        let mut connection =
            h2::server::Builder::new().max_concurrent_streams(1).handshake::<_, &[u8]>(stream).await.ok()?;
        loop {
            let (_, mut responder) = connection.accept().await?.ok()?;
            let text = match (self.wait_reason.text(), self.tasks.report().last()) {
                (Some(reason), _) => format!("it is starting, and waits: {reason}"),
                (None, Some(task)) => format!("it is starting, and has been {}", progress::describe(task)),
                (None, None) => "it is starting; its log says what it does".to_owned(),
            };
            let mut response = grpc::head_of(grpc::CONTENT_TYPE);
            grpc::append_status(response.headers_mut(), &Status::new(Code::OutOfRange, text));
            responder.send_response(response, true).ok()?;
        }
    }
}

/// Whether these bytes are a whole HTTP request for the page at `path`.
fn is_request_for(path: &str, first: &[u8]) -> bool {
    let after_path = first.strip_prefix(b"GET ").and_then(|target| target.strip_prefix(path.as_bytes()));
    matches!(after_path, Some([b' ' | b'?', ..])) && first.ends_with(b"\r\n\r\n")
}

async fn send_page(mut stream: tokio::net::TcpStream, status: &str, line: &str) -> Option<()> {
    // Read the request first: closing a TCP connection with unread bytes would reset it.
    let _request_bytes = stream.read(&mut [0; diagnosis_mark::FIRST_BYTES]).await.ok()?;
    let length = line.len() + 1;
    let page = format!(
        "HTTP/1.1 {status}\r\nContent-Type: text/plain\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n{line}\n"
    );
    stream.write_all(page.as_bytes()).await.ok()
}
