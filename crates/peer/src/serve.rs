//! The peer port: accepts connections from other members and answers their requests with etcd's texts, status codes and
//! headers.

use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use kvorum_api::Fork;
use kvorum_api::raftpb::{Message, MessageType};
use prost::Message as _;
use tokio::net::TcpStream;
use tokio::sync::Semaphore;

use super::framing::{EnvelopeDecoder, StreamKind, decode_message};
use super::http_client::{collect, next_piece};
use super::identity::{self, Dialect, EXTENSIONS, PEER_URLS, RAFT_TO, SERVER_FROM, SERVER_VERSION};
use super::origin;
use super::reply::{NO_PEERS, Reply, ResponseBody, TEXT, answer, failure, with_cluster_id, wrong_method};
use super::snapshot::ReceiveError;
use super::{Arrival, DatabaseFormat, SharedTransport, answers, snapshot, timed};
use crate::limits::{PEER_MESSAGE_BYTES_MAX, PEER_SNAPSHOT_MESSAGE_BYTES_MAX};
use kvorum_api::{ETCD_VERSION, MemberId, Term};
use kvorum_base::calendar::utc_text;
use kvorum_base::ids::to_hex;
use kvorum_base::repeats::RepeatLimit;
use kvorum_net::listener::{Acceptor, remote_address};
use kvorum_net::origins::ForeignPage;
use kvorum_net::pages::http1_server;
use kvorum_net::tls::IncomingTls;

const STREAM_PREFIX: &str = "/raft/stream/";
const BOLT_PATH: &str = DatabaseFormat::Bolt.path();
const RECORDS_PATH: &str = DatabaseFormat::Records.path();

/// Why a raft message is refused. Each reason has a text for the response, which is etcd's text where etcd has one.
pub(crate) enum DeliveryError {
    RemovedSender(Option<Fork>),
    OtherMember,
    /// The message is a `MsgSnap` without its database. A snapshot must be posted to `/raft/snapshot`.
    NoDatabase,
    /// This member is the only one of its cluster.
    NoPeers,
}

impl DeliveryError {
    fn text(&self) -> &'static str {
        match self {
            Self::RemovedSender(_) => "cannot process message from removed member",
            Self::OtherMember => "cannot process message to mismatch member",
            Self::NoDatabase => "cannot process snapshot without its database",
            Self::NoPeers => NO_PEERS,
        }
    }

    /// etcd answers every refusal with 403. But it also takes every 403 for its own removal, and exits. So a member
    /// that starts from an outdated disk, under a former id, would end its healthy peers.
    fn reply(&self) -> Reply {
        let (status, fork) = match self {
            Self::RemovedSender(fork) => (StatusCode::FORBIDDEN, *fork),
            Self::OtherMember | Self::NoDatabase | Self::NoPeers => (StatusCode::PRECONDITION_FAILED, None),
        };
        let mut reply = answer(status, "application/json", format!(r#"{{"message":"{}"}}"#, self.text()));
        identity::add_fork(reply.headers_mut(), fork);
        reply
    }
}

impl SharedTransport {
    /// Checks that the sender is not a removed member, and that the message is for this member.
    pub fn check(&self, message: &Message) -> Result<(), DeliveryError> {
        let local = || to_hex(self.config.member_id);
        if self.events.is_removed(message.sender()) {
            let local = local();
            let removed = to_hex(message.from());
            self.refusals.report(&removed, |repeated| {
                tracing::warn!(
                    for_why = false,
                    local_member_id = local.as_str(),
                    removed_member_id = removed.as_str(),
                    repeated,
                    "rejected Raft message from removed member"
                );
            });
            return Err(DeliveryError::RemovedSender(self.answers.fork()));
        }

        if message.recipient() != self.config.member_id {
            let local = local();
            let other = to_hex(message.to());
            self.refusals.report(&other, |repeated| {
                tracing::warn!(
                    for_why = false,
                    local_member_id = local.as_str(),
                    mismatch_member_id = other.as_str(),
                    error = "the message is for another member: are the peer URLs of this member correct in the member \
                        list?",
                    repeated,
                    "rejected Raft message to mismatch member"
                );
            });
            return Err(DeliveryError::OtherMember);
        }
        Ok(())
    }

    /// Checks that the member accepts a message that was posted to its peer port.
    fn check_posted(&self, message: &Message) -> Result<(), DeliveryError> {
        if self.events.admits_posted(message) {
            return Ok(());
        }
        // One key for all senders, who choose their own ids.
        self.refusals.report("no peers", |repeated| {
            tracing::warn!(
                for_why = false,
                remote_peer_id_from = to_hex(message.from()).as_str(),
                message_type = message.r#type().as_str_name(),
                repeated,
                "rejected Raft message, because this member has no peers"
            );
        });
        Err(DeliveryError::NoPeers)
    }

    /// Checks a message that arrived without a database: applies [`Self::check`], and also refuses a `MsgSnap`.
    pub fn admit(&self, message: &Message) -> Result<(), DeliveryError> {
        self.check(message)?;
        if message.r#type() == MessageType::MsgSnap { Err(DeliveryError::NoDatabase) } else { Ok(()) }
    }
}

/// Accepts connections until the transport stops. Each connection takes one of the `permits`, which all peer ports
/// share.
pub(crate) async fn accept(
    shared: Arc<SharedTransport>,
    tls: Option<Arc<IncomingTls>>,
    listener: Acceptor,
    permits: Arc<Semaphore>,
) {
    let limit_logs = RepeatLimit::per_minute(1);
    let failure_logs = RepeatLimit::per_minute(1);
    shared.permits.lock().push(Arc::clone(&permits));

    loop {
        match listener.accept().await.and_then(TcpStream::from_std) {
            Ok(stream) => {
                // At the limit, the new connection is closed immediately.
                let Ok(permit) = Arc::clone(&permits).try_acquire_owned() else {
                    limit_logs.report(|repeated| {
                        let connections_max = shared.config.connections_max;
                        tracing::warn!(
                            for_why = false,
                            remote_addr = %remote_address(&stream)
                                .map_or_else(|_| String::new(), |address| address.to_string()),
                            connections_max,
                            repeated,
                            "peer connection limit reached; closed a new connection"
                        );
                    });
                    continue;
                };

                let shared = Arc::clone(&shared);
                let tls = tls.clone();
                tokio::spawn(async move {
                    serve(shared, tls, stream).await;
                    drop(permit);
                });
            }
            Err(error) => {
                failure_logs.report(|repeated| {
                    tracing::warn!(error = %error, repeated, "failed to accept a peer connection");
                });
                tokio::time::sleep(kvorum_net::ACCEPT_PAUSE).await;
            }
        }
    }
}

async fn serve(shared: Arc<SharedTransport>, tls: Option<Arc<IncomingTls>>, stream: TcpStream) {
    let head_time = shared.config.head_time;
    let address = stream.peer_addr().ok().map(|address| address.ip());
    let Some(stream) = timed::accepted(stream, tls.as_deref(), None, shared.config.write_timeout).await else { return };

    let service = service_fn(|request: Request<Incoming>| {
        if ["/v2", "/v3"].iter().any(|api| request.uri().path().starts_with(api)) {
            shared.events.misdirected_client(address);
        }
        let shared = Arc::clone(&shared);
        async move { Ok::<_, Infallible>(respond(&shared, address, request).await) }
    });
    let connection = http1_server(Some(head_time)).serve_connection(TokioIo::new(stream), service);

    // An error ends only this connection. An attempt to speak HTTP/2 reveals a misdirected gRPC client, because members
    // use only HTTP/1.1.
    if connection.await.is_err_and(|error| error.is_parse_version_h2()) {
        shared.events.misdirected_client(address);
    }
}

async fn respond(shared: &Arc<SharedTransport>, address: Option<IpAddr>, mut request: Request<Incoming>) -> Reply {
    if let Some(page) = ForeignPage::at_port_without_pages(request.method(), request.uri(), request.headers()) {
        let refusal = page.forbid("the peer port serves no web page, whatever --cors lists; use a client port");
        return refusal.map(Full::new).map(ResponseBody::Short);
    }

    let path = request.uri().path().to_owned();
    match path.as_str() {
        "/raft" => receive_message(shared, &mut request).await,
        BOLT_PATH => receive_snapshot(shared, &mut request, DatabaseFormat::Bolt).await,
        RECORDS_PATH => receive_snapshot(shared, &mut request, DatabaseFormat::Records).await,
        "/raft/probing" => {
            let now = utc_text(SystemTime::now());
            with_index_bytes(shared, answer(StatusCode::OK, TEXT, format!("{{\"OK\":true,\"Now\":\"{now}\"}}\n")))
        }
        _ if path.starts_with(STREAM_PREFIX) => open_stream(shared, address, &request, &path),
        _ => answers::respond(shared, &mut request, &path).await,
    }
}

async fn receive_message(shared: &Arc<SharedTransport>, request: &mut Request<Incoming>) -> Reply {
    if request.method() != Method::POST {
        return wrong_method(Some("POST"));
    }
    let reply = match shared.check_sender(request.headers()) {
        Ok(()) => {
            let from = identity::text(request.headers(), &SERVER_FROM);
            if let Some(known) = from.and_then(identity::parse_id).map(MemberId)
                && let Some(peer) = shared.peer(known)
            {
                peer.record_post();
                shared.callers.record_post(known, request.headers());
            }
            add_remote(shared, request.headers(), from);
            receive_body(shared, Dialect::of(request.headers()), request.body_mut()).await
        }
        Err(reason) => failure(StatusCode::PRECONDITION_FAILED, reason),
    };
    with_cluster_id(shared, reply)
}

async fn receive_body(shared: &Arc<SharedTransport>, dialect: Dialect, body: &mut Incoming) -> Reply {
    let local = to_hex(shared.config.member_id);
    let bytes = match collect(body, PEER_MESSAGE_BYTES_MAX, shared.config.read_timeout).await {
        Ok(bytes) => bytes,
        Err(error) => {
            tracing::warn!(for_why = false, local_member_id = local.as_str(), error = %error,
                "failed to read Raft message");
            return failure(StatusCode::BAD_REQUEST, "error reading raft message");
        }
    };

    // Decode from a slice, which copies the fields. Otherwise one field could keep the whole request body in memory.
    let mut message = match decode_message(&bytes) {
        Ok(message) => message,
        Err(error) => {
            tracing::warn!(for_why = false, local_member_id = local.as_str(), error = %error,
                "failed to unmarshal Raft message");
            return failure(StatusCode::BAD_REQUEST, "error unmarshalling raft message");
        }
    };

    if let Some(peer) = shared.peer(message.sender()) {
        peer.status.metrics.received_bytes.add(bytes.len() as u64);
        // A `MsgProp` does not show whether the member that it names as its sender supports Kvorum's extensions,
        // because a follower may have forwarded it.
        if message.r#type() != MessageType::MsgProp {
            peer.status.record_dialect(dialect);
        }
    }

    match shared.admit(&message).and_then(|()| shared.check_posted(&message)) {
        Ok(()) => {
            origin::label(&mut message, dialect, Arrival::Post);
            shared.events.receive(vec![message], Arrival::Post);
            no_content()
        }
        Err(refusal) => refusal.reply(),
    }
}

async fn receive_snapshot(
    shared: &Arc<SharedTransport>,
    request: &mut Request<Incoming>,
    format: DatabaseFormat,
) -> Reply {
    if request.method() != Method::POST {
        return wrong_method(Some("POST"));
    }
    let reply = match shared.check_sender(request.headers()) {
        Ok(()) => {
            add_remote(shared, request.headers(), identity::text(request.headers(), &SERVER_FROM));
            match receive_database(shared, request, format).await {
                Ok(()) => no_content(),
                Err(reply) => *reply,
            }
        }
        Err(reason) => failure(StatusCode::PRECONDITION_FAILED, reason),
    };
    with_cluster_id(shared, reply)
}

async fn receive_database(
    shared: &Arc<SharedTransport>,
    request: &mut Request<Incoming>,
    format: DatabaseFormat,
) -> Result<(), Box<Reply>> {
    let (feed, database) = snapshot::incoming(format, request.headers());
    let dialect = Dialect::of(request.headers());
    let body = request.body_mut();
    let local = to_hex(shared.config.member_id);

    // The body begins with the `MsgSnap`, and the database follows.
    let (mut message, first) = receive_envelope(body, shared.config.read_timeout).await.map_err(|error| {
        tracing::warn!(local_member_id = local.as_str(), %error, "failed to decode Raft message");
        Box::new(failure(StatusCode::BAD_REQUEST, &format!("failed to decode raft message ({error})")))
    })?;
    let metadata = message.snapshot.as_ref().and_then(|snapshot| snapshot.metadata.as_ref());
    let from = to_hex(message.from());
    let sender = shared.describe(message.sender());
    let (MessageType::MsgSnap, Some(metadata)) = (message.r#type(), metadata) else {
        let kind = message.r#type().as_str_name();
        tracing::warn!(
            local_member_id = local.as_str(),
            remote_snapshot_sender_id = from.as_str(),
            member = sender,
            message_type = kind,
            "unexpected Raft message type"
        );
        return Err(Box::new(failure(StatusCode::BAD_REQUEST, "wrong raft message type")));
    };

    // Check the message before receiving the database, so that a snapshot that will be refused cannot fill the disk.
    // etcd checks only afterwards.
    shared.check(&message).and_then(|()| shared.check_posted(&message)).map_err(|refusal| Box::new(refusal.reply()))?;
    if shared.events.is_importing() {
        return Err(Box::new(failure(StatusCode::SERVICE_UNAVAILABLE, "another database snapshot is being applied")));
    }

    let index = metadata.index();
    tracing::info!(
        local_member_id = local.as_str(),
        remote_snapshot_sender_id = from.as_str(),
        member = sender.as_str(),
        incoming_snapshot_index = index,
        incoming_snapshot_message_size_bytes = message.encoded_len(),
        "receiving database snapshot"
    );
    let peer = shared.peer(message.sender());
    if let Some(peer) = &peer {
        peer.status.metrics.snapshots_receiving.add(1);
    }

    // Stream the rest of the body to the member, which reads it on another thread.
    let started = std::time::Instant::now();
    let term = Term(message.term());
    origin::label(&mut message, dialect, Arrival::Post);
    let applied = shared.events.receive_snapshot(message, database);
    let received = feed.pass_on(shared, term, first.freeze(), body).await;

    if let Some(peer) = &peer {
        let metrics = &peer.status.metrics;
        metrics.snapshots_receiving.add(-1);
        match &received {
            Ok(Some(bytes)) => {
                metrics.received_bytes.add(*bytes);
                metrics.snapshots_received.increment();
                metrics.snapshot_receive_seconds.observe_duration(started.elapsed());
            }
            Ok(None) | Err(_) => metrics.snapshot_receive_failures.increment(),
        }
    }

    received.map_err(|error| {
        tracing::warn!(
            local_member_id = local.as_str(),
            remote_snapshot_sender_id = from.as_str(),
            member = sender.as_str(),
            incoming_snapshot_index = index,
            %error,
            "failed to save incoming database snapshot"
        );
        Box::new(failure(StatusCode::INTERNAL_SERVER_ERROR, &format!("failed to save KV snapshot ({error})")))
    })?;

    // Respond only when the database is applied. The leader resumes replication after the response, and its next
    // appends follow the snapshot's index.
    applied.await.map_err(|reason| {
        tracing::warn!(
            local_member_id = local.as_str(),
            remote_snapshot_sender_id = from.as_str(),
            member = sender.as_str(),
            incoming_snapshot_index = index,
            reason,
            "failed to apply database snapshot"
        );
        Box::new(failure(StatusCode::INTERNAL_SERVER_ERROR, &format!("failed to apply KV snapshot ({reason})")))
    })
}

async fn receive_envelope(
    body: &mut Incoming,
    read_timeout: Duration,
) -> Result<(Message, bytes::BytesMut), ReceiveError> {
    let mut decoder = EnvelopeDecoder::new(PEER_SNAPSHOT_MESSAGE_BYTES_MAX);
    while let Some(piece) = next_piece(body, read_timeout).await? {
        if let Some(decoded) = decoder.push(&piece)? {
            return Ok(decoded);
        }
    }
    Err(ReceiveError::Incomplete)
}

fn open_stream(
    shared: &Arc<SharedTransport>,
    address: Option<IpAddr>,
    request: &Request<Incoming>,
    path: &str,
) -> Reply {
    if request.method() != Method::GET {
        return wrong_method(Some("GET"));
    }
    let mut reply = match shared.check_sender(request.headers()) {
        Ok(()) => accept_stream(shared, address, request.headers(), path),
        Err(reason) => failure(StatusCode::PRECONDITION_FAILED, reason),
    };
    reply.headers_mut().insert(SERVER_VERSION, HeaderValue::from_static(ETCD_VERSION));
    reply.headers_mut().insert(EXTENSIONS, 1.into());
    reply.headers_mut().insert(identity::WRITE_BYTES, shared.config.write_bytes_max.into());
    with_cluster_id(shared, with_index_bytes(shared, reply))
}

fn with_index_bytes(shared: &SharedTransport, mut reply: Reply) -> Reply {
    if let Some(bytes) = shared.events.own_index_bytes_max() {
        reply.headers_mut().insert(identity::INDEX_BYTES, bytes.into());
    }
    reply
}

fn accept_stream(shared: &Arc<SharedTransport>, address: Option<IpAddr>, headers: &HeaderMap, path: &str) -> Reply {
    let local = to_hex(shared.config.member_id);
    let found = StreamKind::ALL.into_iter().find_map(|kind| Some((kind, path.strip_prefix(kind.path())?)));
    let Some((kind, id)) = found.filter(|(_, id)| !id.contains('/')) else {
        return failure(StatusCode::NOT_FOUND, "invalid path");
    };
    let Some(from) = identity::parse_id(id).map(MemberId) else {
        tracing::warn!(for_why = false, local_member_id = local.as_str(), path = id, "failed to parse path into ID");
        return failure(StatusCode::NOT_FOUND, "invalid from");
    };

    let remote = to_hex(from);
    if shared.events.is_removed(from) {
        shared.refusals.report(&format!("removed {remote}"), |repeated| {
            tracing::warn!(
                for_why = false,
                local_member_id = local.as_str(),
                remote_peer_id_from = remote.as_str(),
                remote_peer_urls = identity::caller_urls(headers),
                repeated,
                "rejected stream from remote peer because it was removed"
            );
        });
        let mut reply = failure(StatusCode::GONE, "removed member");
        identity::add_fork(reply.headers_mut(), shared.answers.fork());
        return reply;
    }

    let Some(peer) = shared.peer(from) else {
        // Either the sender belongs to another cluster with the same id, or it is not in this member's member list yet.
        add_remote(shared, headers, Some(remote.as_str()));
        if !shared.events.has_no_peers() {
            shared.events.unknown_caller(from);
        }
        shared.refusals.report(&format!("unknown {remote}"), |repeated| {
            tracing::warn!(
                for_why = false,
                local_member_id = local.as_str(),
                remote_peer_id_from = remote.as_str(),
                remote_peer_urls = identity::caller_urls(headers),
                cluster_id = to_hex(shared.config.cluster_id).as_str(),
                repeated,
                "failed to find remote peer in cluster"
            );
        });
        return failure(StatusCode::NOT_FOUND, "error sender not found");
    };

    let intended = identity::text(headers, &RAFT_TO).unwrap_or_default();
    if intended != local {
        shared.refusals.report(&format!("mismatch {remote}"), |repeated| {
            tracing::warn!(
                for_why = false,
                local_member_id = local.as_str(),
                remote_peer_id_header = intended,
                remote_peer_id_from = remote.as_str(),
                member = peer.status.describe(),
                cluster_id = to_hex(shared.config.cluster_id).as_str(),
                error =
                    "the request is for another member: are the peer URLs of this member correct in the member list?",
                repeated,
                "ignored streaming request; ID mismatch"
            );
        });
        return failure(StatusCode::PRECONDITION_FAILED, identity::OTHER_RECIPIENT);
    }

    let outbox = peer.outbox(kind).expect("known members have streams");
    *peer.status.metrics.streams.caller.lock() = address.map(|address| address.to_canonical());
    if kind == StreamKind::Message && outbox.is_attached() {
        peer.status.metrics.streams.takeovers.record(address);
    }
    let stream = outbox.attach(shared, from, &peer.status);
    Response::new(ResponseBody::Stream(stream))
}

/// Remembers the sender of a request by the id and peer URLs in its headers. The local member can then reply even
/// before the sender appears in its member list.
fn add_remote(shared: &Arc<SharedTransport>, headers: &HeaderMap, from: Option<&str>) {
    let Some(from) = from.and_then(identity::parse_id).map(MemberId) else { return };
    let Some(urls) = identity::text(headers, &PEER_URLS) else { return };
    // A remote can end this member, by answering that it was removed.
    if urls.is_empty() || shared.events.has_no_peers() {
        return;
    }
    let urls: Vec<String> = urls.split(',').map(str::to_owned).collect();
    if let Err(reason) = shared.add_remote(from, &urls) {
        shared.refusals.report(&format!("add {from:x}"), |repeated| {
            tracing::warn!(
                remote_peer_id = to_hex(from).as_str(),
                error = %reason,
                repeated,
                "failed to add a remote peer"
            );
        });
    }
}

fn no_content() -> Reply {
    let mut response = Response::new(ResponseBody::Short(Full::default()));
    *response.status_mut() = StatusCode::NO_CONTENT;
    response
}
