//! A temporary listener on the client and metrics ports, for a start that takes long and has no connection threads yet.
//!
//! It tells `kvorumctl why` how far the start has come. On a metrics port without TLS, `/livez` succeeds, so that a
//! liveness probe does not restart the member. Every other connection waits, as it would in the kernel's accept queue,
//! and is later handed to the connection threads.
//!
//! While the member waits for other members or repairs itself, it looks dead instead: it closes the connections of
//! clients, so that they try the next member. On ports without TLS, `/livez` then succeeds, and `/readyz` fails with
//! the reason.

use std::convert::Infallible;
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
use kvorum_front::accepting::Listeners;
use kvorum_front::limits::DIAGNOSIS_CONNECTION_TIME_MAX;
use kvorum_front::transport::{Port, PortContent};
use kvorum_front::turning_away::wait_for_first_bytes;
use kvorum_net::diagnosis_mark::{self, Mark};
use kvorum_net::grpc;
use kvorum_net::listener::Listener;
use kvorum_net::protocol::{self, Protocol};
use kvorum_net::stream::Stream;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::watch;

use crate::limits::STARTING_CONNECTIONS_MAX;
use crate::start::progress::StartProgress;

/// The listener begins to accept connections after this time. During a shorter start they stay in the kernel's queue.
const LONG_START_TIME: Duration = Duration::from_secs(1);

/// What a connection asks for, as far as its first bytes show. Pages are recognized only without TLS.
#[derive(Clone, Copy, PartialEq, Eq)]
enum StartupRequest {
    /// A probe of `/livez`.
    Liveness,
    /// A probe of `/readyz`.
    Readiness,
    /// A gRPC connection of `kvorumctl why`, on a client port.
    Diagnosis,
    Other,
}

/// Owns the client and metrics ports while the member starts, and answers probes on them. Dropping it closes the ports.
pub struct StartupListener {
    listeners: Listeners,
    ended: watch::Sender<bool>,
    /// The thread's result has, for each port, the connections that it accepted and did not answer.
    thread: Option<JoinHandle<Vec<Vec<TcpStream>>>>,
}

/// Listens on one port during the start. All ports share the thread of the [`StartupListener`].
struct PortListener {
    port: Arc<Port>,
    progress: StartProgress,
    ended: watch::Receiver<bool>,
    connections_max: usize,
}

impl StartupListener {
    /// Starts the listener's thread, which holds at most `connections_max` connections over all ports.
    pub fn open(listeners: Listeners, progress: &StartProgress, connections_max: usize) -> io::Result<Self> {
        let (sender, ended) = watch::channel(false);
        let connections_max = STARTING_CONNECTIONS_MAX.min(connections_max / listeners.len().max(1));

        let mut port_listeners = Vec::new();
        for open in &listeners {
            let port_listener = PortListener {
                port: Arc::clone(&open.port),
                progress: progress.clone(),
                ended: ended.clone(),
                connections_max,
            };
            port_listeners.push(port_listener.serve(open.listener.duplicate()?));
        }

        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let thread = std::thread::Builder::new().name("reception".to_owned());
        let thread = thread.spawn(move || runtime.block_on(join_all(port_listeners)))?;
        Ok(Self { listeners, ended: sender, thread: Some(thread) })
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

    /// Answers or closes the connection if its request and the state of the start call for that. Otherwise keeps it
    /// until the start ends, and then returns it.
    async fn hold(&self, stream: TcpStream) -> Option<TcpStream> {
        let stream = tokio::net::TcpStream::from_std(stream).ok()?;
        let (request, reason) = tokio::select! {
            biased;
            () = self.end() => return stream.into_std().ok(),
            due = self.until_due(&stream) => due.ok()?,
        };

        let answer = async {
            match request {
                StartupRequest::Liveness => send_page(stream, "200 OK", "ok").await,
                StartupRequest::Readiness => send_page(stream, "503 Service Unavailable", &reason).await,
                StartupRequest::Diagnosis => self.tell_progress(stream).await,
                StartupRequest::Other => None,
            }
        };
        tokio::select! {
            biased;
            _ = tokio::time::timeout(DIAGNOSIS_CONNECTION_TIME_MAX, answer) => None,
            () = self.end() => None,
        }
    }

    /// Waits until this listener must deal with a connection. Returns its request, and why clients must leave, if they
    /// must. Fails when the client gives up.
    async fn until_due(&self, stream: &tokio::net::TcpStream) -> io::Result<(StartupRequest, String)> {
        let request = wait_for_first_bytes(stream, |first| self.request_in(first)).await?;
        let is_metrics = self.port.serves == PortContent::Metrics;
        if request == StartupRequest::Diagnosis || (request == StartupRequest::Liveness && is_metrics) {
            return Ok((request, String::new()));
        }

        let is_turned_away = !is_metrics || request == StartupRequest::Readiness;
        tokio::select! {
            biased;
            reason = self.progress.wait_reason.until_clients_must_leave(), if is_turned_away => Ok((request, reason)),
            gone = wait_for_first_bytes(stream, |_| None::<Infallible>) => gone.map(|never| match never {}),
        }
    }

    /// Recognizes a request by the first bytes of its connection. `None` until enough of them have arrived.
    fn request_in(&self, first: &[u8]) -> Option<StartupRequest> {
        let is_page = |path| self.port.plain && is_request_for(path, first);
        diagnosis_mark::is_complete(first).then(|| {
            if is_page("/livez") {
                StartupRequest::Liveness
            } else if is_page("/readyz") {
                StartupRequest::Readiness
            } else if self.port.has_calls() && Mark::find_in(first) == Some(Mark::Diagnosis) {
                StartupRequest::Diagnosis
            } else {
                StartupRequest::Other
            }
        })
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
            let text = self.progress.activity().text;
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
