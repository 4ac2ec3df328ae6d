//! The connections to one other member: its URLs, its status, and the tasks that read its streams, post messages to it
//! while it has no stream, and probe it. A member that is not in the local member list yet has no streams.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::Waker;
use std::time::Duration;

use bytes::Bytes;
use http::{Method, StatusCode};
use http_body_util::{Empty, Full};
use hyper::body::Incoming;
use kvorum_api::raftpb::{Message, MessageType};
use kvorum_net::failure::{ConnectionFailure, FailureKind, classified};
use parking_lot::Mutex;
use prost::Message as _;
use tokio::sync::Notify;
use tokio::task::AbortHandle;
use tokio::time::Instant;

use super::framing::{Decoder, StreamKind};
use super::http_client::{self, Connection, arrived_piece, collect, next_piece, request};
use super::identity::{self, CLUSTER_ID_MISMATCH, INCOMPATIBLE_VERSION, OTHER_RECIPIENT};
use super::outbox::{Outbox, SendOutcome, SendQueue};
use super::status::{PeerStatus, Reachability};
use super::{Arrival, DIAL_INTERVAL, SharedTransport, SnapshotSource, snapshot};
use super::{Dialect, PeerRelease, REFUSAL_GRACE, origin, redial_pause};
use crate::disconnection::{CHECK_INTERVAL, Disconnection};
use crate::limits::{PEER_PIPELINE_CONNECTIONS, PEER_PIPELINE_MESSAGES_MAX, PEER_READ_BYTES, PEER_REQUEST_BYTES_MAX};
use crate::pace::CatchUpPace;
use kvorum_api::{ETCD_VERSION, MemberId};
use kvorum_base::ids::to_hex;
use kvorum_base::repeats::RepeatLimit;
use kvorum_base::urls::Url;

/// How long a peer may take to answer a posted message. etcd has no such timeout; it only limits itself to four
/// concurrent requests per peer.
const POST_TIMEOUT: Duration = Duration::from_secs(10);

/// A connection that was idle for longer than this is not reused for posting. A peer that runs Kvorum closes idle
/// connections after 5 s, and a message that is in flight at that moment would be lost.
const POST_IDLE_TIME_MAX: Duration = Duration::from_secs(3);

/// The text by which a peer's 403 response says that the message's sender was removed from the cluster.
pub(crate) const REMOVED_TEXT: &str = "removed member";

pub(crate) struct Remote {
    member_id: MemberId,
    pub shared: Arc<SharedTransport>,
    urls: Mutex<UrlRotation>,
    pub status: Arc<PeerStatus>,
    /// The send queues of the two streams to this peer. `None` if the peer is not in the member list yet.
    streams: Option<Streams>,
    pipeline: Pipeline,
    drop_logs: RepeatLimit,
    /// Rate-limits the log lines about requests that this peer refuses.
    refusal_logs: RepeatLimit,
    /// How many streams from this peer are currently being read.
    streams_read: AtomicUsize,
    /// How many connection attempts in a row have failed with "connection refused".
    refused_dials: AtomicUsize,
    /// How long the last stream or probe took from the dial to the response.
    connect_time: Mutex<Duration>,
    /// When a stream from this peer was last closed or reset.
    closed_at: Mutex<Option<Instant>>,
    /// Whether the peer has posted a message since `closed_at`.
    has_posted: AtomicBool,
    tasks: Mutex<Vec<AbortHandle>>,
}

struct Streams {
    appends: Arc<Outbox>,
    messages: Arc<Outbox>,
}

/// The queue of messages that are sent as one HTTP POST each, because no stream to the peer is open.
struct Pipeline {
    queue: Mutex<SendQueue>,
    wake: Notify,
}

/// A peer's URLs, and the URL in use. When a connection to that URL fails, the next URL takes its place.
struct UrlRotation {
    urls: Vec<Url>,
    current: usize,
}

impl Remote {
    pub fn start_peer(shared: &Arc<SharedTransport>, member_id: MemberId, urls: Vec<Url>) -> Arc<Remote> {
        let remote = Remote::new(shared, member_id, urls, true);
        let mut tasks: Vec<AbortHandle> = Vec::new();
        for kind in StreamKind::ALL {
            tasks.push(shared.runtime.spawn(Arc::clone(&remote).read_stream(kind)).abort_handle());
        }
        remote.tasks.lock().extend(tasks);
        tracing::info!(
            remote_peer_id = remote.status.hex(),
            remote_peer_url = %remote.pick_url(),
            "started remote peer"
        );
        remote
    }

    /// Registers a task that `stop` aborts.
    pub fn add_task(&self, task: AbortHandle) {
        self.tasks.lock().push(task);
    }

    pub fn start_remote(shared: &Arc<SharedTransport>, member_id: MemberId, urls: Vec<Url>) -> Arc<Remote> {
        Remote::new(shared, member_id, urls, false)
    }

    fn new(shared: &Arc<SharedTransport>, member_id: MemberId, urls: Vec<Url>, with_streams: bool) -> Arc<Remote> {
        let streams = with_streams.then(|| Streams {
            appends: Arc::new(Outbox::new(StreamKind::Append)),
            messages: Arc::new(Outbox::new(StreamKind::Message)),
        });
        let remote = Arc::new(Remote {
            member_id,
            shared: Arc::clone(shared),
            urls: Mutex::new(UrlRotation { urls, current: 0 }),
            status: Arc::new(PeerStatus::new(member_id, Arc::clone(&shared.answers))),
            streams,
            pipeline: Pipeline { queue: Mutex::new(SendQueue::new(PEER_PIPELINE_MESSAGES_MAX)), wake: Notify::new() },
            drop_logs: RepeatLimit::per_second(1),
            refusal_logs: RepeatLimit::per_minute(1),
            streams_read: AtomicUsize::new(0),
            refused_dials: AtomicUsize::new(0),
            connect_time: Mutex::default(),
            closed_at: Mutex::new(None),
            has_posted: AtomicBool::new(false),
            tasks: Mutex::default(),
        });

        let workers = (0..PEER_PIPELINE_CONNECTIONS)
            .map(|_| shared.runtime.spawn(Arc::clone(&remote).post_messages()).abort_handle());
        remote.tasks.lock().extend(workers);
        remote
    }

    pub fn update(&self, urls: Vec<Url>) {
        *self.urls.lock() = UrlRotation { urls, current: 0 };
    }

    /// Aborts this peer's tasks, and closes the streams to the peer. The streams still send what is queued, but
    /// messages that wait to be sent as an HTTP POST are lost.
    pub fn stop(&self) {
        for task in self.tasks.lock().drain(..) {
            task.abort();
        }
        if let Some(streams) = &self.streams {
            streams.appends.close();
            streams.messages.close();
        }
        self.pipeline.queue.lock().clear();
        tracing::info!(remote_peer_id = self.status.hex(), remote_peer_url = %self.pick_url(), "stopped remote peer");
    }

    /// Who answers at this peer's address. A peer that reads one of the local member's streams counts as connected,
    /// even if its own address is unreachable.
    pub fn contact(&self) -> Reachability {
        if self.is_read_by_peer() { Reachability::Connected } else { self.status.contact() }
    }

    /// Whether the peer reads one of the local member's streams.
    fn is_read_by_peer(&self) -> bool {
        self.streams.as_ref().is_some_and(|streams| streams.appends.is_attached() || streams.messages.is_attached())
    }

    /// Whether a stream from or to the peer is open.
    fn has_stream(&self) -> bool {
        self.streams_read.load(Ordering::Relaxed) > 0 || self.is_read_by_peer()
    }

    /// Records how long a request on a new connection took. Probes count too, because a stream may have waited for the
    /// peer's start, and then stays open for months.
    pub fn record_connect_time(&self, time: Duration) {
        *self.connect_time.lock() = time;
    }

    /// Records that the peer posts a message, and so is running.
    pub fn record_post(&self) {
        self.has_posted.store(true, Ordering::Relaxed);
    }

    /// The send queue of the stream of this kind, which the peer opens with a GET request. `None` if the peer is not in
    /// the member list yet.
    pub fn outbox(&self, kind: StreamKind) -> Option<&Arc<Outbox>> {
        let streams = self.streams.as_ref()?;
        Some(match kind {
            StreamKind::Append => &streams.appends,
            StreamKind::Message => &streams.messages,
        })
    }

    /// Queues a message for this peer. A `MsgApp` prefers the append stream, and any message except a `MsgSnap` can use
    /// the message stream. The pipeline (one HTTP POST for each message) takes the rest, including messages whose
    /// streams are not open.
    ///
    /// If the message goes to an idle stream, the stream's waker is added to `wakers`, and the caller must wake it.
    pub fn send(&self, message: Message, wakers: &mut Vec<Waker>) {
        let kind = message.r#type();
        let mut message = message;

        if let Some(streams) = self.streams.as_ref().filter(|_| kind != MessageType::MsgSnap) {
            if kind == MessageType::MsgApp {
                match streams.appends.offer(message, wakers) {
                    SendOutcome::Queued => return,
                    SendOutcome::Full => return self.report_drop(kind, "streamMsgAppV2"),
                    SendOutcome::Detached(back) => message = *back,
                }
            }
            match streams.messages.offer(message, wakers) {
                SendOutcome::Queued => return,
                SendOutcome::Full => return self.report_drop(kind, "streamMsg"),
                SendOutcome::Detached(back) => message = *back,
            }
        }

        let taken = self.pipeline.queue.lock().push(message);
        if taken {
            self.pipeline.wake.notify_one();
        } else {
            self.report_drop(kind, "pipeline");
        }
    }

    fn report_drop(&self, kind: MessageType, queue: &str) {
        self.status.metrics.sent_failures.add(1);
        self.shared.reports.unreachable(self.member_id);
        self.drop_logs.report(|repeated| {
            tracing::warn!(
                for_why = false,
                message_type = kind.as_str_name(),
                local_member_id = to_hex(self.shared.config.member_id).as_str(),
                remote_peer_id = self.status.hex(),
                remote_peer_name = queue,
                remote_peer_active = self.status.active_since().is_some(),
                member = self.status.describe(),
                repeated,
                "dropped internal Raft message since sending buffer is full"
            );
        });
    }

    pub fn pick_url(&self) -> Url {
        let rotation = self.urls.lock();
        rotation.urls[rotation.current].clone()
    }

    pub fn url_failed(&self, url: &Url) {
        let mut rotation = self.urls.lock();
        if rotation.urls[rotation.current] == *url {
            rotation.current = (rotation.current + 1) % rotation.urls.len();
        }
    }

    /// Keeps one stream from this peer open: connects, reads until the stream ends, and connects again.
    async fn read_stream(self: Arc<Self>, kind: StreamKind) {
        let local = to_hex(self.shared.config.member_id);
        let mut next_dial = Instant::now();
        let mut ended: Option<Instant> = None;
        loop {
            tokio::time::sleep_until(next_dial).await;
            let began = Instant::now();
            let since_end = ended.map_or(Duration::MAX, |ended| began - ended);
            next_dial = began + DIAL_INTERVAL;

            let url = self.pick_url();
            let (body, dialect, _connection) = match self.dial_stream(kind, &url).await {
                Ok(dialed) => dialed,
                Err(error) => {
                    self.url_failed(&url);
                    self.status.metrics.streams.record(kind, Some((&error).into()));
                    self.status.deactivate(kind.name(), "dial", &error.to_string());
                    self.check_process_ended(&error, since_end);
                    next_dial = began + redial_pause(since_end);
                    continue;
                }
            };

            self.record_connect_time(began.elapsed());
            self.refused_dials.store(0, Ordering::Relaxed);
            self.status.metrics.streams.record(kind, None);
            self.status.activate();
            tracing::info!(
                stream_reader_type = kind.name(),
                local_member_id = local.as_str(),
                remote_peer_id = self.status.hex(),
                member = self.status.describe(),
                "established TCP streaming connection with remote peer"
            );

            self.streams_read.fetch_add(1, Ordering::Relaxed);
            let error = self.decode_stream(kind, dialect, body).await.err();
            self.streams_read.fetch_sub(1, Ordering::Relaxed);
            let now = Instant::now();
            ended = Some(now);
            if error.as_ref().is_none_or(|error| error.kind() != io::ErrorKind::TimedOut) {
                *self.closed_at.lock() = Some(now);
                self.has_posted.store(false, Ordering::Relaxed);
                tokio::spawn(Arc::clone(&self).await_reconnection(now));
            }

            let failure = error.as_ref().map_or_else(|| ConnectionFailure::new(FailureKind::Broken, "EOF"), Into::into);
            let reason = failure.to_string();
            self.status.metrics.streams.record(kind, Some(failure));
            if kind == StreamKind::Message {
                self.status.metrics.streams.ends.record();
            }
            tracing::warn!(
                for_why = false,
                stream_reader_type = kind.name(),
                local_member_id = local.as_str(),
                remote_peer_id = self.status.hex(),
                member = self.status.describe(),
                error = reason,
                "lost TCP streaming connection with remote peer"
            );

            // Mark the peer inactive only if the stream broke. A stream that the peer closed is simply opened again.
            if error.is_some_and(|error| error.kind() != io::ErrorKind::UnexpectedEof) {
                self.status.deactivate(kind.name(), "read", &reason);
            }
        }
    }

    /// Reports the peer as gone once it has refused as many connections in a row as it has URLs, and no stream is open.
    /// A refused connection means that the machine is up but the process has ended, and shows that sooner than a
    /// timeout would. If only a proxy in front of the peer has ended, the peer's own connections stay open.
    fn check_process_ended(&self, error: &io::Error, since_end: Duration) {
        if error.kind() != io::ErrorKind::ConnectionRefused {
            return self.refused_dials.store(0, Ordering::Relaxed);
        }
        let refused_dials = self.refused_dials.fetch_add(1, Ordering::Relaxed) + 1;
        if refused_dials >= self.urls.lock().urls.len() && !self.has_stream() && since_end >= REFUSAL_GRACE {
            self.shared.events.gone(self.member_id);
        }
    }

    /// Reports the peer as gone if it does not come back after a stream was closed at `closed_at`. The dials cannot do
    /// that, because they may hang. Ends after a dial timeout, which outlasts the election timeout.
    async fn await_reconnection(self: Arc<Self>, closed_at: Instant) {
        let connect_time = *self.connect_time.lock();

        // Time is counted in checks, so that a pause of this member does not count against the peer.
        let mut waited = Duration::ZERO;
        while waited < self.shared.config.dial_timeout {
            tokio::time::sleep(CHECK_INTERVAL).await;
            waited += CHECK_INTERVAL;

            // The streams of an ended process do not all close at once, so an open one means nothing at first.
            let is_running = self.has_posted.load(Ordering::Relaxed) || (waited >= DIAL_INTERVAL && self.has_stream());
            let has_closed_again = *self.closed_at.lock() != Some(closed_at);
            if is_running || has_closed_again {
                return;
            }

            let after_other_peer = self.last_close_by_other_peer().map(|at| closed_at.saturating_duration_since(at));
            let disconnection = Disconnection { waited, connect_time, after_other_peer };
            if disconnection.is_peer_gone() {
                self.shared.events.gone(self.member_id);
            }
        }
    }

    fn last_close_by_other_peer(&self) -> Option<Instant> {
        let members = self.shared.members.read();
        let others = members.peers.values().filter(|peer| peer.member_id != self.member_id);
        others.filter_map(|peer| *peer.closed_at.lock()).max()
    }

    async fn dial_stream(
        &self,
        kind: StreamKind,
        url: &Url,
    ) -> io::Result<(Incoming, Dialect, Connection<Empty<Bytes>>)> {
        let path = format!("{}{}", kind.path(), to_hex(self.shared.config.member_id));
        let mut request = request(Method::GET, url, &path, Empty::new())?;
        self.shared.identity.add_identity(request.headers_mut());
        request.headers_mut().insert(identity::RAFT_TO, identity::hex_value(self.member_id));

        let mut connection = self.shared.dial(url, self.shared.config.write_timeout).await?;
        let silent = |_| io::Error::new(io::ErrorKind::TimedOut, "read: i/o timeout");
        let response =
            tokio::time::timeout(self.shared.config.read_timeout, connection.send(request)).await.map_err(silent)??;

        let (head, mut body) = response.into_parts();
        if head.status == StatusCode::SERVICE_UNAVAILABLE {
            return Err(io::Error::other("it is starting, or a proxy in front of it has no backend"));
        }
        if !identity::offers_streams(&head.headers) {
            return Err(io::Error::other("unsupported stream type"));
        }
        match head.status {
            StatusCode::OK => {
                let dialect = Dialect::of(&head.headers);
                self.status.record_dialect(dialect);
                self.status.record_release(PeerRelease::of(&head.headers), dialect);
                let write_bytes = identity::text(&head.headers, &identity::WRITE_BYTES);
                self.status.record_write_bytes_max(write_bytes.and_then(|bytes| bytes.parse().ok()));
                self.status.record_index_bytes_max(&head.headers);
                return Ok((body, dialect, connection));
            }
            StatusCode::GONE => {
                self.shared.events.removed_by_peer(self.shared.config.member_id, identity::fork(&head.headers));
                return Err(io::Error::other("the member has been permanently removed from the cluster"));
            }
            StatusCode::NOT_FOUND => {
                let local = to_hex(self.shared.config.member_id);
                return Err(io::Error::other(format!("peer {} failed to find local node {local}", self.status.hex())));
            }
            StatusCode::PRECONDITION_FAILED => {}
            other => return Err(io::Error::other(format!("unhandled http status {}", other.as_u16()))),
        }

        let text = collect(&mut body, PEER_REQUEST_BYTES_MAX, self.shared.config.read_timeout).await;
        let text = text.map_err(|error| io::Error::other(error.to_string()))?;
        Err(self.precondition_failed(&text, &head.headers))
    }

    fn precondition_failed(&self, body: &[u8], headers: &http::HeaderMap) -> io::Error {
        let text = String::from_utf8_lossy(body);
        let known = [INCOMPATIBLE_VERSION, CLUSTER_ID_MISMATCH].into_iter().find(|known| text.trim_end() == *known);
        let Some(reason) = known else {
            let error = io::Error::other(match text.trim_end() {
                OTHER_RECIPIENT => format!("another member answers at its peer URL: {OTHER_RECIPIENT}"),
                _ => format!("unhandled error {text:?} when precondition failed"),
            });
            return classified(FailureKind::OtherMember, &error);
        };

        let cluster_id = identity::text(headers, &identity::CLUSTER_ID).and_then(identity::parse_id);
        if let Some(cluster_id) =
            cluster_id.filter(|id| reason == CLUSTER_ID_MISMATCH && *id != self.shared.config.cluster_id)
        {
            self.status.record_other_cluster(cluster_id);
        }

        let other = identity::text(headers, &identity::CLUSTER_ID).unwrap_or_default();
        self.refusal_logs.report(|repeated| {
            let member = self.status.describe();
            // Keep etcd's wording of these log messages, because people search for it.
            let (message, error) = match reason {
                CLUSTER_ID_MISMATCH => (
                    "request sent was ignored by remote peer due to cluster ID mismatch",
                    self.shared.identity.describe_mismatch(&member, other),
                ),
                _ => (
                    "request sent was ignored by remote peer due to server version incompatibility",
                    format!("{reason}: member {member} refuses etcd {ETCD_VERSION}"),
                ),
            };
            tracing::warn!(
                for_why = false,
                local_member_id = to_hex(self.shared.config.member_id).as_str(),
                local_member_cluster_id = to_hex(self.shared.config.cluster_id).as_str(),
                remote_peer_id = self.status.hex(),
                remote_peer_cluster_id = other,
                error,
                repeated,
                "{message}"
            );
        });

        let kind = if reason == CLUSTER_ID_MISMATCH { FailureKind::OtherCluster } else { FailureKind::Broken };
        io::Error::other(ConnectionFailure::new(kind, reason))
    }

    /// Reads a stream to its end, and delivers its messages to the local member.
    async fn decode_stream(&self, kind: StreamKind, dialect: Dialect, mut body: Incoming) -> io::Result<()> {
        let mut decoder = Decoder::new(kind, self.shared.config.member_id, self.member_id);
        let mut pace = CatchUpPace::default();
        while let Some(piece) = next_piece(&mut body, self.shared.config.read_timeout).await? {
            // Collect the pieces that have already arrived, and deliver their messages as one batch. Batches cost less
            // per message; without them, a busy member would never catch up with a backlog.
            let mut next = Ok(Some(piece));
            let mut bytes = 0;
            while let Ok(Some(piece)) = &next {
                decoder.push(piece);
                bytes += piece.len();
                next = if bytes < PEER_READ_BYTES { arrived_piece(&mut body).await } else { Ok(None) };
            }
            self.status.metrics.received_bytes.add(bytes as u64);

            let mut messages = Vec::new();
            let ended = loop {
                match decoder.take_message() {
                    Ok(Some(message)) if self.shared.admit(&message).is_ok() => messages.push(message),
                    Ok(Some(_)) => self.status.metrics.received_failures.add(1),
                    Ok(None) => break None,
                    Err(error) => break Some(error),
                }
            };

            if kind == StreamKind::Append {
                pace.admit(&messages, || self.shared.events.waiting_entry_bytes()).await;
                pace.wait_for_room(|| self.shared.events.is_making_room()).await;
                CatchUpPace::wait_for_log(|| self.shared.events.is_log_full()).await;
            }

            // Deliver the valid messages before reporting an error that followed them.
            if !messages.is_empty() {
                messages.iter_mut().for_each(|message| origin::label(message, dialect, Arrival::Stream));
                self.shared.events.receive(messages, Arrival::Stream);
            }
            if let Some(error) = ended {
                return Err(io::Error::other(error));
            }
            next?;
        }
        Ok(())
    }

    /// Sends the messages that no stream carries, one HTTP POST at a time, and reuses its connection. Each peer has
    /// several of these workers.
    async fn post_messages(self: Arc<Self>) {
        let mut open_connection = None;
        loop {
            let message = self.pipeline.queue.lock().pop();
            let Some(message) = message else {
                self.pipeline.wake.notified().await;
                continue;
            };

            let is_snapshot = message.r#type() == MessageType::MsgSnap;
            let bytes = Bytes::from(message.encode_to_vec());
            let sender = message.sender();
            drop(message);
            let url = self.pick_url();
            let length = bytes.len() as u64;

            let posted = tokio::time::timeout(POST_TIMEOUT, self.post(&mut open_connection, &url, sender, bytes)).await;
            match posted.unwrap_or_else(|_| Err(io::Error::new(io::ErrorKind::TimedOut, "post: i/o timeout"))) {
                Ok(()) => {
                    self.status.activate();
                    self.status.metrics.sent_bytes.add(length);
                }
                Err(error) => {
                    self.url_failed(&url);
                    self.status.deactivate("pipeline", "write", &error.to_string());
                    self.status.metrics.sent_failures.add(1);
                    self.shared.events.unreachable(self.member_id);
                    if is_snapshot {
                        self.shared.events.snapshot_sent(self.member_id, false);
                    }
                    continue;
                }
            }

            if is_snapshot {
                self.shared.events.snapshot_sent(self.member_id, true);
            }
        }
    }

    /// Posts one message over `open_connection` if that is usable, and otherwise over a new connection.
    ///
    /// A message is never sent again, even if its connection closes without a response. The message may have arrived,
    /// and a proposal would then be applied twice.
    async fn post(
        &self,
        open_connection: &mut Option<PostConnection>,
        url: &Url,
        sender: MemberId,
        bytes: Bytes,
    ) -> io::Result<()> {
        let is_usable = |open: &PostConnection| {
            open.url == *url && open.connection.is_usable() && open.idle_since.elapsed() < POST_IDLE_TIME_MAX
        };
        let mut connection = match open_connection.take().filter(is_usable) {
            Some(open) => open.connection,
            None => self.shared.dial(url, self.shared.config.write_timeout).await?,
        };

        let mut request = request(Method::POST, url, "/raft", Full::new(bytes))?;
        self.shared.identity.add_identity(request.headers_mut());
        let content_type = http::HeaderValue::from_static("application/protobuf");
        request.headers_mut().insert(http::header::CONTENT_TYPE, content_type);

        self.check_posted(url, sender, connection.send(request).await?).await?;
        *open_connection = Some(PostConnection { url: url.clone(), connection, idle_since: Instant::now() });
        Ok(())
    }

    /// Interprets the response to a posted message or database.
    async fn check_posted(&self, url: &Url, sender: MemberId, response: http::Response<Incoming>) -> io::Result<()> {
        let (head, mut body) = response.into_parts();
        let text = collect(&mut body, PEER_REQUEST_BYTES_MAX, self.shared.config.read_timeout).await;
        let text = text.map_err(|error| io::Error::other(error.to_string()))?;

        match head.status {
            StatusCode::NO_CONTENT => Ok(()),
            StatusCode::PRECONDITION_FAILED => Err(self.precondition_failed(&text, &head.headers)),
            // etcd takes every 403 to mean that it was removed. But a 403 can also mean that the message reached the
            // wrong member because of a wrong peer URL, and that must not stop this member. So check the text.
            StatusCode::FORBIDDEN if String::from_utf8_lossy(&text).contains(REMOVED_TEXT) => {
                self.shared.events.removed_by_peer(sender, identity::fork(&head.headers));
                if sender != self.shared.config.member_id {
                    // The message was forwarded for a removed member. Only that message is lost; the connection works.
                    return Ok(());
                }
                Err(io::Error::other("the member has been permanently removed from the cluster"))
            }
            other => {
                let reason = other.canonical_reason().unwrap_or_default();
                Err(io::Error::other(format!("unexpected http status {reason} while posting to \"{url}\"")))
            }
        }
    }

    /// Sends a message followed by its database, and reports the result to raft.
    pub async fn send_snapshot(&self, message: Message, database: SnapshotSource) {
        let index = message.snapshot.as_ref().and_then(|snapshot| snapshot.metadata.as_ref()).map_or(0, |m| m.index());
        let bytes = database.length;
        let remote = self.status.hex();
        let member = self.status.describe();
        tracing::info!(snapshot_index = index, remote_peer_id = remote, member, bytes, "sending database snapshot");

        self.status.metrics.snapshots_sending.add(1);
        let started = Instant::now();
        let url = self.pick_url();
        let sent = match snapshot::post(&self.shared, &url, &message, database, Arc::clone(&self.status.metrics)).await
        {
            Ok(response) => self.check_posted(&url, message.sender(), response).await,
            Err(error) => Err(error),
        };
        self.status.metrics.snapshots_sending.add(-1);

        match sent {
            Ok(()) => {
                self.status.activate();
                self.status.metrics.snapshots_sent.add(1);
                self.status.metrics.snapshot_send_seconds.observe_duration(started.elapsed());
                tracing::info!(
                    snapshot_index = index,
                    remote_peer_id = remote,
                    member,
                    bytes,
                    "sent database snapshot"
                );
                self.shared.events.snapshot_sent(self.member_id, true);
            }
            Err(error) => {
                let error = error.to_string();
                self.url_failed(&url);
                self.status.metrics.snapshot_send_failures.add(1);
                self.status.metrics.sent_failures.add(1);
                tracing::warn!(
                    snapshot_index = index,
                    remote_peer_id = remote,
                    member,
                    bytes,
                    error,
                    "failed to send database snapshot"
                );
                self.status.deactivate("sendMsgSnap", "post", &error);
                self.shared.events.unreachable(self.member_id);
                self.shared.events.snapshot_sent(self.member_id, false);
            }
        }
    }
}

struct PostConnection {
    url: Url,
    connection: http_client::Connection<Full<Bytes>>,
    idle_since: Instant,
}
