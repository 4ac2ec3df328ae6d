//! One HTTP/2 connection: its background task, its pings, and the calls on it. A dropped call resets its own stream and
//! nothing else. The connection never reconnects: the pool opens a new one.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::Bytes;
use futures_util::task::AtomicWaker;
use h2::client::{Connection, ResponseFuture, SendRequest};
use h2::{Ping, Reason, RecvStream, SendStream};
use kvorum_api::tickets::{FINAL_HEADER, FLOOR_HEADER, PROBE_PATH};
use kvorum_net::failure::{ConnectionFailure, FailureKind, kind_of};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use super::connect::dial;
use super::endpoint::Endpoint;
use super::framing::{Frame, Messages, http_failure, request, status};
use super::io::{Activity, Flusher, GatheringSocket, gather};
use super::keepalive::{Keepalive, Observation, PingReason, SILENCE_TIMEOUT, Step};
use super::tickets::Tickets;
use super::{CallHead, Failure, ReceiveHalf, SendHalf, Sent};
use crate::config::Config;
use crate::error::Code;

const FLOOR_WANTED: http::HeaderValue = http::HeaderValue::from_static("wanted");

/// Flow-control window of a stream: how much of a large answer may wait for a slow reader.
const STREAM_WINDOW_BYTES: u32 = 2 * 1024 * 1024;

/// Flow-control window of a connection. The windows of the streams already bound the memory, so this window can be
/// large enough that hundreds of unread streams do not block the other streams.
const CONNECTION_WINDOW_BYTES: u32 = 1024 * 1024 * 1024;

/// A stream accepts a message once it may send this many bytes; the rest of a longer message waits inside h2.
const SEND_CAPACITY_BYTES: usize = 1024;

/// How long a member that has failed a call, for example without a leader, is used only as a last resort.
const AVOID_DURATION: Duration = Duration::from_secs(1);

/// One HTTP/2 connection to an endpoint. The value may outlive the socket; see [`Self::is_usable`].
pub struct HttpConnection {
    endpoint: Arc<Endpoint>,
    sender: SendRequest<Frame>,
    shared: Arc<ConnectionState>,
    message_bytes_max: usize,
}

/// The state shared by the connection's task, its calls and the pool.
struct ConnectionState {
    activity: Arc<Activity>,
    calls: AtomicUsize,
    /// Those of the `calls` that are no streams.
    unary_calls: AtomicUsize,
    overdue_calls: AtomicUsize,
    /// No new call may start: the connection is closed or about to close.
    retired: AtomicBool,
    retirement: Notify,
    /// Requests to the connection's task, as bits: [`ABANDON`], and each [`PingReason`].
    signals: AtomicU8,
    task: AtomicWaker,
    /// When the ping in flight was sent.
    pinged: Mutex<Option<Instant>>,
    /// Whether the ping in flight is overdue, although the connection is still open.
    stalled: watch::Sender<bool>,
    /// Whether the headers of a response have arrived since the connection's task last looked.
    has_response: AtomicBool,
    avoided_until: Mutex<Option<Instant>>,
    tickets: Tickets,
    /// Why the connection ended, such as the TLS alert of a server that rejects our certificate.
    reason: OnceLock<ConnectionFailure>,
}

/// The signal that makes the connection's task close the connection.
const ABANDON: u8 = 1;

impl ConnectionState {
    fn retire(&self) {
        self.retired.store(true, Ordering::Release);
        self.retirement.notify_waiters();
        self.task.wake();
    }

    fn is_retired(&self) -> bool {
        self.retired.load(Ordering::Acquire)
    }

    fn has_calls(&self) -> bool {
        self.calls.load(Ordering::Relaxed) > 0
    }

    fn avoid(&self) {
        self.avoid_for(AVOID_DURATION);
    }

    fn avoid_for(&self, duration: Duration) {
        let mut until = self.avoided_until.lock();
        *until = (*until).max(Some(Instant::now() + duration));
    }

    fn signal(&self, signal: u8) {
        self.signals.fetch_or(signal, Ordering::AcqRel);
        self.task.wake();
    }
}

impl HttpConnection {
    /// Connects and waits until the server has sent its first HTTP/2 frame, since an accepted socket does not prove
    /// that the server responds. Callers must set a timeout.
    pub async fn open(endpoint: &Arc<Endpoint>, config: &Config) -> Result<HttpConnection, ConnectionFailure> {
        let stream = dial(endpoint, config).await.map_err(|error| dial_failure(&error))?;
        let activity = Arc::new(Activity::new());
        let (socket, flusher) = gather(stream, Arc::clone(&activity));
        let mut builder = h2::client::Builder::new();
        if let Some(mark) = config.mark {
            builder.max_header_list_size(mark.header_list_bytes());
        }
        let (sender, h2_connection) = builder
            .enable_push(false)
            .initial_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            // Flow control already bounds the data that waits in h2. h2's own limit would close the connection when a
            // slow reader has many small answers, and it never refunds the answers of dropped calls.
            .data_frame_budget(usize::MAX)
            // h2 counts each late answer to a dropped call as an error, and never resets that count, so any limit would
            // be reached eventually.
            .max_local_error_reset_streams(None)
            .handshake::<_, Frame>(socket)
            .await
            .map_err(|error| connection_failure(&error))?;

        let shared = Arc::new(ConnectionState {
            activity,
            calls: AtomicUsize::new(0),
            unary_calls: AtomicUsize::new(0),
            overdue_calls: AtomicUsize::new(0),
            retired: AtomicBool::new(false),
            retirement: Notify::new(),
            signals: AtomicU8::new(0),
            task: AtomicWaker::new(),
            pinged: Mutex::default(),
            stalled: watch::Sender::new(false),
            has_response: AtomicBool::new(false),
            avoided_until: Mutex::default(),
            tickets: Tickets::new(),
            reason: OnceLock::new(),
        });
        let connection = HttpConnection {
            endpoint: Arc::clone(endpoint),
            sender,
            shared: Arc::clone(&shared),
            message_bytes_max: config.max_receive_bytes,
        };

        // If the caller is cancelled before the server answers, the connection's task ends, too.
        let mut unanswered = AbandonOnDrop(Some(Arc::clone(&shared)));
        #[expect(clippy::disallowed_methods, reason = "only tasks on the client's runtime open connections")]
        tokio::spawn(drive(h2_connection, flusher, shared, Keepalive::new(config, Instant::now())));
        tokio::select! {
            () = connection.shared.activity.first_received() => {}
            () = connection.retired() => return Err(lost_before_answer(endpoint, connection.shared.reason.get())),
        }
        unanswered.0 = None;
        Ok(connection)
    }

    /// Whether new calls may start.
    pub fn is_usable(&self) -> bool {
        !self.shared.is_retired()
    }

    /// Waits until no new calls may start.
    pub async fn retired(&self) {
        let mut notified = std::pin::pin!(self.shared.retirement.notified());
        notified.as_mut().enable();
        if self.is_usable() {
            notified.await;
        }
    }

    /// Closes the connection and fails all its calls.
    pub fn abandon(&self) {
        self.shared.retire();
        self.shared.signal(ABANDON);
    }

    /// Whether the connection was closed because a ping was not answered.
    pub fn has_timed_out(&self) -> bool {
        self.shared.reason.get().is_some_and(|reason| reason.kind == FailureKind::TimedOut)
    }

    /// When data was last received.
    pub fn last_received(&self) -> Instant {
        self.shared.activity.last_received()
    }

    /// Asks for a ping; [`super::keepalive`] decides when it is sent, and what happens without a pong.
    pub fn request_ping(&self, reason: PingReason) {
        self.shared.signal(reason as u8);
    }

    /// When the ping in flight was sent, if there is one.
    pub fn pinged(&self) -> Option<Instant> {
        *self.shared.pinged.lock()
    }

    /// Whether a ping is in flight, and nothing was received for [`SILENCE_TIMEOUT`] since it was sent.
    pub fn is_silent(&self, now: Instant) -> bool {
        self.pinged().is_some_and(|pinged| pinged.max(self.last_received()) + SILENCE_TIMEOUT <= now)
    }

    /// Whether a ping is overdue although bytes have moved: the link is very slow, or works in one direction only.
    pub fn is_stalled(&self) -> bool {
        *self.shared.stalled.borrow()
    }

    /// Waits until [`Self::is_stalled`] has this value.
    pub async fn until_stalled_is(&self, value: bool) {
        // The sender lives as long as `self`.
        drop(self.shared.stalled.subscribe().wait_for(|stalled| *stalled == value).await);
    }

    /// Makes calls prefer other members for [`AVOID_DURATION`].
    pub fn avoid(&self) {
        self.shared.avoid();
    }

    /// Counts a read or a login as overdue, until the result is dropped. The call's next attempt should go to another
    /// member. A login's next attempt runs beside the overdue attempt, so the member is avoided at once; for a read,
    /// the member is avoided when the overdue attempt ends.
    pub fn begin_overdue_call(&self, is_login: bool) -> OverdueCall {
        self.shared.overdue_calls.fetch_add(1, Ordering::Relaxed);
        if is_login {
            self.avoid();
        }
        OverdueCall { shared: Arc::clone(&self.shared), avoids_at_end: !is_login }
    }

    /// How many calls on this connection are overdue ([`Self::begin_overdue_call`]).
    pub fn overdue_calls(&self) -> usize {
        self.shared.overdue_calls.load(Ordering::Relaxed)
    }

    /// Until when calls should prefer other members. None if this member is not avoided.
    pub fn avoided_until(&self, now: Instant) -> Option<Instant> {
        self.shared.avoided_until.lock().filter(|until| *until > now)
    }

    /// How many unary calls wait for their answers.
    pub fn unary_calls(&self) -> usize {
        self.shared.unary_calls.load(Ordering::Relaxed)
    }

    pub fn tickets(&self) -> &Tickets {
        &self.shared.tickets
    }

    /// Whether a member answers a call for tickets whose request is empty. The answer brings a floor. The call does
    /// not count as one of the program.
    pub async fn probe_ticket_route(&self) -> bool {
        let (token, deadline, endpoint) = Default::default();
        let head = CallHead { path: PROBE_PATH, token, require_leader: false, deadline, endpoint, may_move: false };
        let response = async {
            let mut request = request(&head, &self.endpoint).ok()?;
            request.headers_mut().insert(FLOOR_HEADER, FLOOR_WANTED);
            let (response, mut stream) = self.sender.clone().ready().await.ok()?.send_request(request, false).ok()?;
            stream.send_data(Frame::new(Bytes::new()), true).ok()?;
            response.await.ok()
        };
        let Some(response) = response.await else { return false };
        self.tickets().record_floor(response.headers());
        response.headers().contains_key(FINAL_HEADER)
    }

    /// Sends one message and waits for the answer.
    pub async fn unary(&self, head: &CallHead, message: Bytes) -> Result<Bytes, Failure> {
        self.unary_with_ticket(head, message, &mut None).await
    }

    /// Like [`Self::unary`], and sets `is_final` to the [`FINAL_HEADER`] of an error.
    pub async fn unary_with_ticket(
        &self,
        head: &CallHead,
        message: Bytes,
        is_final: &mut Option<bool>,
    ) -> Result<Bytes, Failure> {
        let _counted = UnaryCount::new(&self.shared);
        let (_, mut receive) = self.begin(head, Some(message)).await?;
        let answer = poll_fn(|context| receive.poll_receive(context)).await;
        *is_final = receive.is_final;
        let Some(answer) = answer? else {
            return Err(self.failure(Code::Internal, "the answer has no message", Sent::Maybe));
        };
        match poll_fn(|context| receive.poll_receive(context)).await? {
            None => Ok(answer),
            Some(_) => Err(self.failure(Code::Internal, "the answer has several messages", Sent::Maybe)),
        }
    }

    /// Opens a stream.
    pub async fn stream(&self, head: &CallHead) -> Result<(Box<dyn SendHalf>, Box<dyn ReceiveHalf>), Failure> {
        let (send, mut receive) = self.begin(head, None).await?;
        receive.messages.allow_skipping();
        Ok((Box::new(send), Box::new(receive)))
    }

    async fn begin(&self, head: &CallHead, only: Option<Bytes>) -> Result<(Sender, Receiver), Failure> {
        let mut request = request(head, &self.endpoint)?;
        if only.is_some() && self.tickets().wants_floor() {
            request.headers_mut().insert(FLOOR_HEADER, FLOOR_WANTED);
        }
        let mut sender = self.sender.clone();
        let closing = |_: h2::Error| {
            self.shared.retire();
            let text = format!("the connection to {} was lost before the request was sent", self.endpoint.name());
            self.failure(Code::Unavailable, text, Sent::Never)
        };
        poll_fn(|context| sender.poll_ready(context)).await.map_err(closing)?;
        let (response, stream) = sender.send_request(request, false).map_err(closing)?;

        let call = Arc::new(CallCount::new(&self.shared));
        let mut send = Sender { stream, closed: false, endpoint: Arc::clone(self.endpoint.name()) };
        if let Some(message) = only {
            send.send_frame(Frame::new(message), true)?;
        }
        let receive = Receiver {
            history: None,
            is_final: None,
            response: Some(response),
            body: None,
            messages: Messages::new(self.message_bytes_max),
            ended: false,
            endpoint: Arc::clone(self.endpoint.name()),
            deadline: head.deadline,
            call,
        };
        Ok((send, receive))
    }

    fn failure(&self, code: Code, text: impl Into<String>, sent: Sent) -> Failure {
        Failure { code, text: text.into(), sent, endpoint: Some(Arc::clone(self.endpoint.name())) }
    }
}

impl Drop for HttpConnection {
    /// Open streams continue, and the connection closes after the last of them.
    fn drop(&mut self) {
        self.shared.retire();
    }
}

struct AbandonOnDrop(Option<Arc<ConnectionState>>);

impl Drop for AbandonOnDrop {
    fn drop(&mut self) {
        if let Some(shared) = &self.0 {
            shared.signal(ABANDON);
        }
    }
}

/// Counts a call as overdue until this value is dropped; see [`HttpConnection::begin_overdue_call`].
pub struct OverdueCall {
    shared: Arc<ConnectionState>,
    avoids_at_end: bool,
}

impl Drop for OverdueCall {
    fn drop(&mut self) {
        self.shared.overdue_calls.fetch_sub(1, Ordering::Relaxed);
        if self.avoids_at_end {
            self.shared.avoid();
        }
    }
}

/// Counts a call as open until this value is dropped.
struct CallCount(Arc<ConnectionState>);

impl CallCount {
    fn new(shared: &Arc<ConnectionState>) -> Self {
        // A ping may be waiting for an open call, and h2 does not wake the task while its writes are blocked.
        if shared.calls.fetch_add(1, Ordering::Relaxed) == 0 {
            shared.task.wake();
        }
        Self(Arc::clone(shared))
    }
}

impl Drop for CallCount {
    fn drop(&mut self) {
        if self.0.calls.fetch_sub(1, Ordering::Relaxed) == 1 && self.0.is_retired() {
            self.0.task.wake();
        }
    }
}

/// Counts a unary call as waiting until this value is dropped.
struct UnaryCount<'a>(&'a ConnectionState);

impl<'a> UnaryCount<'a> {
    fn new(shared: &'a ConnectionState) -> Self {
        shared.unary_calls.fetch_add(1, Ordering::Relaxed);
        Self(shared)
    }
}

impl Drop for UnaryCount<'_> {
    fn drop(&mut self) {
        self.0.unary_calls.fetch_sub(1, Ordering::Relaxed);
    }
}

struct Sender {
    stream: SendStream<Frame>,
    closed: bool,
    endpoint: Arc<str>,
}

impl Sender {
    /// Sends a frame. If the call has already ended (another thread may have received its end), the frame is dropped
    /// without an error, so that the caller reads the server's status, or the reason for the reset, from the receiving
    /// half.
    fn send_frame(&mut self, frame: Frame, is_last: bool) -> Result<(), Failure> {
        let Err(error) = self.stream.send_data(frame, is_last) else { return Ok(()) };
        let has_ended = self.stream.poll_reset(&mut Context::from_waker(Waker::noop())).is_ready();
        if has_ended { Ok(()) } else { Err(stream_failure(&error, &self.endpoint)) }
    }
}

impl SendHalf for Sender {
    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Failure>> {
        loop {
            if self.stream.capacity() >= SEND_CAPACITY_BYTES {
                return Poll::Ready(Ok(()));
            }
            self.stream.reserve_capacity(SEND_CAPACITY_BYTES);
            match ready!(self.stream.poll_capacity(context)) {
                Some(Ok(_)) => {}
                Some(Err(error)) => return Poll::Ready(Err(stream_failure(&error, &self.endpoint))),
                None => {
                    let text = "the stream is closed";
                    let endpoint = Some(Arc::clone(&self.endpoint));
                    let failure =
                        Failure { code: Code::Unavailable, text: text.to_owned(), sent: Sent::Maybe, endpoint };
                    return Poll::Ready(Err(failure));
                }
            }
        }
    }

    fn send(&mut self, message: Bytes) -> Result<(), Failure> {
        self.send_frame(Frame::new(message), false)
    }

    fn close(&mut self) {
        if !self.closed {
            self.closed = true;
            // This fails only if the stream has already ended.
            drop(self.stream.send_data(Frame::empty(), true));
        }
    }
}

struct Receiver {
    response: Option<ResponseFuture>,
    history: Option<http::HeaderValue>,
    is_final: Option<bool>,
    body: Option<RecvStream>,
    messages: Messages,
    ended: bool,
    endpoint: Arc<str>,
    deadline: Option<Instant>,
    call: Arc<CallCount>,
}

impl Receiver {
    fn poll_inner(&mut self, context: &mut Context<'_>) -> Poll<Result<Option<Bytes>, Failure>> {
        if let Some(message) = self.messages.next()? {
            return Poll::Ready(Ok(Some(message)));
        }

        if let Some(response) = &mut self.response {
            let response = ready!(Pin::new(response).poll(context));
            self.response = None;
            let (head, body) = response.map_err(|error| stream_failure(&error, &self.endpoint))?.into_parts();
            self.call.0.has_response.store(true, Ordering::Relaxed);
            // Most responses have only a content type.
            if head.headers.len() > 1 {
                self.call.0.tickets.record_floor(&head.headers);
                self.is_final = head.headers.get(FINAL_HEADER).map(|value| value == "true");
            }
            if let Some(status) = status(&head.headers) {
                return Poll::Ready(status.map(|()| None));
            }
            if head.status != http::StatusCode::OK {
                return Poll::Ready(Err(http_failure(head.status)));
            }
            self.history = head.headers.get(kvorum_api::HistoryName::HEADER).cloned();
            self.body = Some(body);
        }

        let Some(body) = &mut self.body else { return Poll::Ready(Ok(None)) };
        loop {
            match ready!(body.poll_data(context)) {
                Some(Ok(piece)) => {
                    // This fails only for a stream that was reset meanwhile, which has no window to give back.
                    drop(body.flow_control().release_capacity(piece.len()));
                    if let Some(message) = self.messages.push(piece)? {
                        return Poll::Ready(Ok(Some(message)));
                    }
                }
                Some(Err(error)) => return Poll::Ready(Err(stream_failure(&error, &self.endpoint))),
                None => break,
            }
        }

        let trailers = ready!(body.poll_trailers(context)).map_err(|error| stream_failure(&error, &self.endpoint))?;
        let ended = trailers.as_ref().and_then(status).unwrap_or_else(|| {
            Err(Failure::new(Code::Unavailable, "the server ended the stream without a status", Sent::Maybe))
        });

        if ended.is_ok() && !self.messages.is_empty() {
            let text = "the server ended the stream within a message";
            return Poll::Ready(Err(Failure::new(Code::Internal, text, Sent::Maybe)));
        }
        Poll::Ready(ended.map(|()| None))
    }
}

impl Drop for Receiver {
    fn drop(&mut self) {
        if self.response.is_some() {
            self.call.0.signal(PingReason::Unanswered as u8);
        }
    }
}

impl ReceiveHalf for Receiver {
    fn history(&self) -> Option<&str> {
        self.history.as_ref()?.to_str().ok()
    }

    fn skip_oversized(&mut self) -> Option<Bytes> {
        self.messages.skip_oversized().inspect(|_| self.ended = false)
    }

    fn endpoint(&self) -> Option<Arc<str>> {
        Some(Arc::clone(&self.endpoint))
    }

    fn avoid_member_for(&self, duration: Duration) {
        self.call.0.avoid_for(duration);
    }

    fn avoid_member(&self) {
        self.call.0.avoid();
        // Ping the member. If it hangs, the unanswered ping keeps calls away from it, and soon moves its other streams.
        self.call.0.signal(PingReason::Overdue as u8);
    }

    fn poll_receive(&mut self, context: &mut Context<'_>) -> Poll<Result<Option<Bytes>, Failure>> {
        if self.ended {
            return Poll::Ready(Ok(None));
        }
        let mut polled = ready!(self.poll_inner(context));
        if let Err(failure) = &mut polled {
            failure.endpoint.get_or_insert_with(|| Arc::clone(&self.endpoint));
            // The server also knows the deadline, and may act on it first: grpc-go resets the stream then, and etcd 3.4
            // answers with the code Unknown.
            let may_be_timeout = matches!(failure.code, Code::Canceled | Code::Unknown);
            if may_be_timeout && self.deadline.is_some_and(|deadline| deadline <= Instant::now()) {
                failure.code = Code::DeadlineExceeded;
                "context deadline exceeded".clone_into(&mut failure.text);
            }
        }
        self.ended = !matches!(polled, Ok(Some(_)));
        Poll::Ready(polled)
    }
}

/// Derives from a stream's error whether its request may have been executed.
fn stream_failure(error: &h2::Error, endpoint: &Arc<str>) -> Failure {
    use std::io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
    let reason = error.reason();
    let (code, sent) = match reason {
        // By RFC 9113, 8.7, the server has not processed a refused stream, nor a stream above the last id of a GOAWAY.
        // h2 reports a GOAWAY without an error only to the streams above that id; the other streams continue, or end
        // with an error of the socket.
        Some(Reason::REFUSED_STREAM) if error.is_reset() => (Code::Unavailable, Sent::Never),
        Some(Reason::NO_ERROR) if error.is_go_away() && error.is_remote() => (Code::Unavailable, Sent::Never),
        Some(Reason::CANCEL) if error.is_reset() => (Code::Canceled, Sent::Maybe),
        Some(Reason::ENHANCE_YOUR_CALM) if error.is_reset() => (Code::ResourceExhausted, Sent::Maybe),
        _ if error.is_reset() && error.is_remote() => (Code::Internal, Sent::Maybe),
        _ => (Code::Unavailable, Sent::Maybe),
    };

    let text = match error.get_io().map(std::io::Error::kind) {
        // Omit the operating system's text for these errors, such as "broken pipe", which adds nothing.
        Some(BrokenPipe | ConnectionReset | UnexpectedEof) => {
            format!("the connection to {endpoint} was lost during the call")
        }
        Some(_) => format!("the connection to {endpoint} failed during the call: {error}"),
        None if sent == Sent::Never => format!("{endpoint} did not accept the call: {error}"),
        None => format!("the call to {endpoint} was interrupted: {error}"),
    };
    Failure { code, text, sent, endpoint: Some(Arc::clone(endpoint)) }
}

fn connection_failure(error: &h2::Error) -> ConnectionFailure {
    ConnectionFailure::new(error.get_io().map_or(FailureKind::Protocol, kind_of), error.to_string())
}

fn dial_failure(error: &std::io::Error) -> ConnectionFailure {
    match kind_of(error) {
        FailureKind::Refused => {
            ConnectionFailure::new(FailureKind::Refused, format!("{error}: start the member, or correct the endpoint"))
        }
        _ => error.into(),
    }
}

fn lost_before_answer(endpoint: &Endpoint, reason: Option<&ConnectionFailure>) -> ConnectionFailure {
    let detail = reason.map_or(String::new(), |reason| format!(" ({reason})"));
    let text = format!("the connection was lost before the server answered{detail}");
    let outage = "A member that cannot serve also closes connections, and tells `kvorumctl why` the reason";
    match reason.map_or(FailureKind::Broken, |reason| reason.kind) {
        // The reason is a TLS alert, whose text already explains it. Check this first, because a Unix socket can use
        // TLS although its endpoint is not marked as secure.
        FailureKind::Tls => ConnectionFailure::new(FailureKind::Tls, text),
        kind if endpoint.is_secure() => ConnectionFailure::new(
            kind,
            format!("{text}; if it refuses the client certificate, its log says why. {outage}"),
        ),
        _ => {
            let remedy =
                "does the server want https? Then write https://; otherwise check that this is its client port";
            ConnectionFailure::new(FailureKind::Protocol, format!("{text}; {remedy}. {outage}"))
        }
    }
}

/// The connection's background task. Ends when the connection is closed.
async fn drive(
    mut connection: Connection<GatheringSocket, Frame>,
    flusher: Flusher,
    shared: Arc<ConnectionState>,
    keepalive: Keepalive,
) {
    // Retires the connection even if the runtime is dropped: otherwise calls would wait for answers that nobody reads.
    let _retired = RetireOnDrop(Arc::clone(&shared));
    let timer = Box::pin(tokio::time::sleep(Duration::ZERO));
    let mut pinger = Pinger { keepalive, ping_pong: connection.ping_pong(), timer };

    poll_fn(|context| {
        shared.task.register(context.waker());
        let signals = shared.signals.swap(0, Ordering::AcqRel);
        if signals & ABANDON != 0 {
            return Poll::Ready(());
        }
        pinger.keepalive.request_ping(signals);
        // A call counts for a ping only if h2 has had a turn to send it, since a ping would overtake it.
        let had_calls = shared.has_calls();

        let ended = Pin::new(&mut connection).poll(context);
        if let Poll::Ready(Err(error)) = &ended {
            // Only the first reason is kept.
            let _ = shared.reason.set(connection_failure(error));
        }
        if let Poll::Ready(Err(error)) = flusher.poll_flush(context) {
            let _ = shared.reason.set(ConnectionFailure::from(&error));
            return Poll::Ready(());
        }
        if ended.is_ready() {
            return Poll::Ready(());
        }

        // Judge the connection only after reading what has arrived.
        let last_received = shared.activity.last_received();
        let seen = Observation {
            now: Instant::now(),
            last_moved: flusher.last_continued().map_or(last_received, |continued| continued.max(last_received)),
            has_calls: had_calls && shared.has_calls(),
            is_retired: shared.is_retired(),
        };
        ready!(pinger.poll_dead(seen, &shared, context));
        let _ = shared.reason.set(ConnectionFailure::new(FailureKind::TimedOut, "a ping was not answered"));
        Poll::Ready(())
    })
    .await;
}

struct RetireOnDrop(Arc<ConnectionState>);

impl Drop for RetireOnDrop {
    fn drop(&mut self) {
        self.0.retire();
    }
}

/// Carries out the steps of a [`Keepalive`].
struct Pinger {
    keepalive: Keepalive,
    ping_pong: Option<h2::PingPong>,
    timer: Pin<Box<tokio::time::Sleep>>,
}

impl Pinger {
    /// Ready when the connection must be closed.
    fn poll_dead(&mut self, seen: Observation, shared: &ConnectionState, context: &mut Context<'_>) -> Poll<()> {
        let Some(ping_pong) = &mut self.ping_pong else { return Poll::Pending };
        let pinged_before = self.keepalive.pinged();
        if shared.has_response.swap(false, Ordering::Relaxed) {
            self.keepalive.record_response();
        }
        if pinged_before.is_some() && ping_pong.poll_pong(context).is_ready() {
            self.keepalive.record_pong(seen.now);
        }

        let until = loop {
            match self.keepalive.next_step(seen) {
                Step::WaitUntil(until) => break until,
                Step::Ping if ping_pong.send_ping(Ping::opaque()).is_ok() => context.waker().wake_by_ref(),
                Step::Ping | Step::Close => return Poll::Ready(()),
            }
        };
        if pinged_before.is_some() || self.keepalive.pinged().is_some() {
            *shared.pinged.lock() = self.keepalive.pinged();
            let is_stalled = self.keepalive.is_stalled(seen.now);
            shared.stalled.send_if_modified(|stalled| std::mem::replace(stalled, is_stalled) != is_stalled);
        }

        // Each received byte puts the next step off, so let the timer fire early instead of resetting it each time.
        if until < self.timer.deadline() || self.timer.is_elapsed() {
            self.timer.as_mut().reset(until);
        }
        if self.timer.as_mut().poll(context).is_ready() {
            context.waker().wake_by_ref();
        }
        Poll::Pending
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    /// A connection to a server that resets every stream, as grpc-go does at a call's deadline.
    async fn connect_to_resetting_server() -> HttpConnection {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        tokio::spawn(async move {
            let (socket, _) = listener.accept().await.unwrap();
            let mut connection = h2::server::handshake(socket).await.unwrap();
            while let Some(Ok((_request, mut respond))) = connection.accept().await {
                respond.send_reset(Reason::CANCEL);
            }
        });
        let endpoint = Endpoint::parse(&url, false).unwrap();
        HttpConnection::open(&Arc::new(endpoint), &Config::new([url])).await.unwrap()
    }

    #[tokio::test]
    async fn a_stream_reset_at_its_deadline_is_deadline_exceeded() {
        let connection = connect_to_resetting_server().await;
        let call = async |deadline| {
            let head = CallHead {
                path: "/etcdserverpb.KV/Range",
                token: None,
                require_leader: false,
                deadline,
                endpoint: None,
                may_move: false,
            };
            connection.unary(&head, Bytes::new()).await.unwrap_err()
        };
        let now = Instant::now();
        assert_eq!(call(Some(now)).await.code, Code::DeadlineExceeded);
        assert_eq!(call(Some(now + Duration::from_secs(3600))).await.code, Code::Canceled);
        assert_eq!(call(None).await.code, Code::Canceled);
    }

    #[tokio::test]
    async fn an_unknown_error_at_its_deadline_is_deadline_exceeded() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        tokio::spawn(async move {
            let mut connection = h2::server::handshake(listener.accept().await.unwrap().0).await.unwrap();
            while let Some(Ok((_request, mut respond))) = connection.accept().await {
                let unknown = http::Response::builder().header("grpc-status", "2").body(()).unwrap();
                respond.send_response(unknown, true).unwrap();
            }
        });
        let endpoint = Arc::new(Endpoint::parse(&url, false).unwrap());
        let connection = HttpConnection::open(&endpoint, &Config::new([url])).await.unwrap();

        for (deadline, code) in [(Some(Instant::now()), Code::DeadlineExceeded), (None, Code::Unknown)] {
            let path = "/etcdserverpb.KV/Range";
            let head = CallHead { path, token: None, require_leader: false, deadline, endpoint: None, may_move: false };
            assert_eq!(connection.unary(&head, Bytes::new()).await.unwrap_err().code, code);
        }
    }

    #[tokio::test]
    async fn a_lost_connection_is_named_in_the_error() {
        let connection = connect_to_resetting_server().await;
        let path = "/etcdserverpb.Watch/Watch";
        let head =
            CallHead { path, token: None, require_leader: false, deadline: None, endpoint: None, may_move: false };
        let (_send, mut receive) = connection.stream(&head).await.unwrap();
        connection.abandon();
        let failure = poll_fn(|context| receive.poll_receive(context)).await.unwrap_err();
        assert_eq!(failure.text, format!("the connection to {} was lost during the call", connection.endpoint.name()));
    }

    /// A server may answer before it has read the request, as grpc-go does for an unknown method.
    #[tokio::test]
    async fn an_answer_that_overtakes_the_request_is_the_result() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        tokio::spawn(async move {
            let mut connection = h2::server::handshake(listener.accept().await.unwrap().0).await.unwrap();
            while let Some(Ok((_request, mut respond))) = connection.accept().await {
                let unimplemented = http::Response::builder().header("grpc-status", "12").body(()).unwrap();
                respond.send_response(unimplemented, true).unwrap();
            }
        });
        let endpoint = Arc::new(Endpoint::parse(&url, false).unwrap());
        let connection = HttpConnection::open(&endpoint, &Config::new([url])).await.unwrap();
        let path = "/etcdserverpb.KV/RangeStream";
        let head =
            CallHead { path, token: None, require_leader: false, deadline: None, endpoint: None, may_move: false };
        let (mut send, mut receive) = connection.begin(&head, None).await.unwrap();
        assert_eq!(poll_fn(|context| send.stream.poll_reset(context)).await.unwrap(), Reason::NO_ERROR);
        send.send(Bytes::new()).unwrap();
        poll_fn(|context| send.poll_ready(context)).await.unwrap_err();
        assert_eq!(poll_fn(|context| receive.poll_receive(context)).await.unwrap_err().code, Code::Unimplemented);
    }

    /// Checks that a call is answered after the server has sent `late` for each of 2,000 earlier ones.
    async fn outlives(drops_calls: bool, late: fn(u32) -> Vec<u8>) {
        use tokio::io::{AsyncReadExt, AsyncWriteExt};
        const LAST_STREAM: u32 = 4_001;
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        tokio::spawn(async move {
            let (mut input, mut output) = listener.accept().await.unwrap().0.into_split();
            output.write_all(&frame(SETTINGS, 0, 0, &[])).await.unwrap();
            input.read_exact(&mut [0; 24]).await.unwrap();
            let mut head = [0; 9];
            while head[5..] != LAST_STREAM.to_be_bytes() {
                input.read_exact(&mut head).await.unwrap();
                input.read_exact(&mut vec![0; head[2].into()]).await.unwrap();
            }
            let mut answers: Vec<u8> = (1..LAST_STREAM).step_by(2).flat_map(late).collect();
            answers.extend(answer(LAST_STREAM, 1));
            let mut ignored = tokio::io::sink();
            drop(tokio::join!(output.write_all(&answers), tokio::io::copy(&mut input, &mut ignored)));
        });
        let endpoint = Arc::new(Endpoint::parse(&url, false).unwrap());
        let connection = HttpConnection::open(&endpoint, &Config::new([url])).await.unwrap();
        let path = "/etcdserverpb.Watch/Watch";
        let head =
            CallHead { path, token: None, require_leader: false, deadline: None, endpoint: None, may_move: false };
        let mut calls = Vec::new();
        for _ in 0..LAST_STREAM / 2 {
            calls.push(connection.stream(&head).await.unwrap());
            tokio::task::yield_now().await;
        }
        calls.retain(|_| !drops_calls);
        let (_send, mut receive) = connection.stream(&head).await.unwrap();
        assert_eq!(poll_fn(|context| receive.poll_receive(context)).await.unwrap(), Some(Bytes::new()));
    }

    const DATA: u8 = 0;
    const HEADERS: u8 = 1;
    const SETTINGS: u8 = 4;
    const END_HEADERS: u8 = 4;

    fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
        [&[0, 0, payload.len() as u8, kind, flags][..], &stream.to_be_bytes(), payload].concat()
    }

    /// Status 200, and empty messages in a frame each.
    fn answer(stream: u32, messages: usize) -> Vec<u8> {
        [frame(HEADERS, END_HEADERS, stream, &[0x88]), frame(DATA, 0, stream, &[0; 5]).repeat(messages)].concat()
    }

    #[tokio::test]
    async fn unread_small_answers_do_not_close_the_connection() {
        outlives(false, |stream| answer(stream, 25)).await;
    }

    #[tokio::test]
    async fn late_answers_to_dropped_calls_do_not_close_the_connection() {
        outlives(true, |stream| answer(stream, 1)).await;
    }
}
