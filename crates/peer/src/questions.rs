//! Requests to other members' peer ports, other than raft messages.
//!
//! The functions need no running transport, only a tokio runtime with I/O and timers. Each request to one URL is
//! limited by a deadline, and status codes are interpreted as in etcd. Requests through the same dialer reuse idle
//! connections, except for requests that must not be sent twice.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use std::{fmt, io};

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::{join_all, select_ok};
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::Full;
use hyper::body::Incoming;
use kvorum_api::etcdserverpb::{
    HashKvResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
    ResponseHeader,
};
use kvorum_api::leasepb::{LeaseInternalRequest, LeaseInternalResponse};
use kvorum_api::{HistoryName, LeaseId, MemberId, RenewalOutcome};
use kvorum_net::failure::{ConnectionFailure, FailureKind, kind_of};
use prost::Message as _;

use super::answers::{self, HashKvJson, LeaseNumbers};
use super::contract::HashKvQuestion;
use super::contract::{HASH_CHECKS_ITSELF, HASH_COMPACTED, HASH_FUTURE, LeaseRefusal};
use super::dialer::{Dialer, uses_tls};
use super::http_client::{collect, request};
use super::identity::{
    self, CLUSTER_EXISTS, CLUSTER_ID, CLUSTER_ID_MISMATCH, EMPTY_DISK, FIRST_ELECTION, HISTORY, LOG_HOLDERS, RAFT_TO,
};
use super::idle_connections::{RequestConnection, is_closed_by_peer};
use crate::limits::{PEER_ANSWER_BYTES_MAX, PEER_LEASE_HEDGE_DELAY};
use kvorum_base::golang;
use kvorum_base::urls::Url;
use kvorum_cluster::reconfiguration::{Promotion, read_promotion_page};
use kvorum_cluster::verdict::Answer;
use kvorum_cluster::versions::Versions;
use kvorum_cluster::{DOWNGRADE_ENABLED_PATH, MEMBERS_PATH, PeerMembers, Peers, VERSION_PATH};

/// What a proxy answers if it cannot reach the member behind it.
const NO_BACKEND: [StatusCode; 3] =
    [StatusCode::BAD_GATEWAY, StatusCode::SERVICE_UNAVAILABLE, StatusCode::GATEWAY_TIMEOUT];

/// A member did not answer a request, or its response is unusable.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unanswered {
    #[error("context deadline exceeded")]
    Timeout,
    /// Nothing accepted the connection, or it ended before a byte came back.
    #[error("{0}")]
    Unreachable(String),
    /// A process answered, but the exchange failed, for example because one side rejects the other's certificate.
    #[error("{0}")]
    Rejected(String),
    /// The response could not be parsed.
    #[error("{0}")]
    Unclear(String),
}

/// Why a request about a lease failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeaseUnanswered {
    /// The leader refused.
    Refused(LeaseRefusal),
    Unanswered(Unanswered),
}

/// Why a request for a hash failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HashUnanswered {
    #[error("{HASH_COMPACTED}")]
    Compacted,
    #[error("{HASH_FUTURE}")]
    FutureRevision,
    #[error("{HASH_CHECKS_ITSELF}")]
    ChecksItself,
    #[error("{CLUSTER_ID_MISMATCH}")]
    ClusterIdMismatch,
    #[error(transparent)]
    Unanswered(Unanswered),
}

/// Requests `/members`. An empty list is a valid answer: the caller decides what it means.
pub async fn members_of(dialer: &Dialer, url: &Url, deadline: Duration) -> Result<PeerMembers, Unanswered> {
    send_request(dialer, url, PeerRequest::get(MEMBERS_PATH), deadline).await?.members()
}

/// Asks all these peer URLs concurrently what their members have stored: a cluster's data, or an empty disk. A starting
/// member uses the answers to decide what to do with its own disk.
pub async fn ask_for_evidence(
    dialer: &Dialer,
    urls: impl IntoIterator<Item = &str>,
    deadline: Duration,
) -> BTreeMap<String, Answer> {
    let urls: BTreeSet<&str> = urls.into_iter().collect();
    let answer_at = async |url: &str| (url.to_owned(), evidence_at(dialer, url, deadline).await);
    join_all(urls.into_iter().map(answer_at)).await.into_iter().collect()
}

/// Only silence is silence. A caller may give up the data of a silent member, so every sign of a running process
/// yields another answer.
async fn evidence_at(dialer: &Dialer, url: &str, deadline: Duration) -> Answer {
    let Ok(url) = Url::parse(url) else { return Answer::Silent };
    let request = PeerRequest { connect_time_max: dialer.connect_time_max(), ..PeerRequest::get(MEMBERS_PATH) };
    match send_request(dialer, &url, request, deadline).await {
        Ok(answer) => match (answer.headers.contains_key(EMPTY_DISK), answer.headers.contains_key(CLUSTER_EXISTS)) {
            (true, false) => Answer::Empty,
            (true, true) => Answer::Joining,
            (false, true) => Answer::Repairing,
            (false, false) if NO_BACKEND.contains(&answer.status) => Answer::Silent,
            (false, false) => answer.members().map_or_else(
                |_| Answer::Rejected(format!("{url}{MEMBERS_PATH}: status {}, and no member list", answer.status)),
                Answer::Cluster,
            ),
        },
        // The kernel accepts connections even while the process that owns the port is too busy to answer.
        Err(Unanswered::Timeout) => Answer::Starting,
        Err(Unanswered::Unreachable(_)) => Answer::Silent,
        Err(Unanswered::Rejected(reason)) if dialer.is_told_of_empty_disk(&url).await => {
            Answer::EmptyButRejected(reason)
        }
        Err(Unanswered::Rejected(reason) | Unanswered::Unclear(reason)) => Answer::Rejected(reason),
    }
}

/// Sends a request to `url` with the headers that a member of cluster `cluster_id` would send to member `to`.
///
/// A starting member uses this to test whether its stored peer URL leads to its own peer port. If so, that port records
/// the request.
pub async fn call_as_member(dialer: &Dialer, url: &str, cluster_id: u64, to: MemberId) {
    let Ok(url) = Url::parse(url) else { return };
    let mut peer_request = PeerRequest::get("/raft/probing");
    peer_request.headers.insert(CLUSTER_ID, identity::hex_value(cluster_id));
    peer_request.headers.insert(RAFT_TO, identity::hex_value(to));
    // Ignore the response, which does not say whose port answered.
    drop(ask(dialer, &url, peer_request).await);
}

/// Requests `/version`.
pub async fn version_of(dialer: &Dialer, url: &Url, deadline: Duration) -> Result<Versions, Unanswered> {
    let answer = send_request(dialer, url, PeerRequest::get(VERSION_PATH), deadline).await?;
    Versions::from_json(&answer.body).map_err(|error| Unanswered::Unclear(error.to_string()))
}

/// Requests `/downgrade/enabled`.
pub async fn downgrade_enabled(dialer: &Dialer, url: &Url, deadline: Duration) -> Result<bool, Unanswered> {
    send_request(dialer, url, PeerRequest::get(DOWNGRADE_ENABLED_PATH), deadline).await?.boolean()
}

/// Implements [`Peers`] over HTTP: asks other members for their member list, their versions, and whether a downgrade is
/// in progress.
#[derive(Clone, Default)]
pub struct HttpPeers(pub Dialer);

impl Peers for HttpPeers {
    type Error = String;

    async fn members_of(&self, url: &str, timeout: Duration) -> Result<PeerMembers, String> {
        members_of(&self.0, &parse(url)?, timeout).await.map_err(|unanswered| unanswered.to_string())
    }

    async fn versions_of(&self, url: &str, timeout: Duration) -> Result<Versions, String> {
        version_of(&self.0, &parse(url)?, timeout).await.map_err(|unanswered| unanswered.to_string())
    }

    async fn downgrade_enabled_of(&self, url: &str, timeout: Duration) -> Result<bool, String> {
        downgrade_enabled(&self.0, &parse(url)?, timeout).await.map_err(|unanswered| unanswered.to_string())
    }
}

fn parse(url: &str) -> Result<Url, String> {
    Url::parse(url).map_err(|error| error.to_string())
}

/// Renews one lease at the leader with etcd's request, and returns the TTL in seconds.
///
/// Tries the leader's URLs in order, each with the full `deadline`. Success or "lease not found" ends the search; any
/// other result leads to the next URL.
pub async fn renew_lease(
    dialer: &Dialer,
    urls: &[Url],
    lease_id: LeaseId,
    deadline: Duration,
) -> Result<i64, LeaseUnanswered> {
    let body = LeaseKeepAliveRequest { id: lease_id.0 }.encode_to_vec();
    let bytes = post_lease_request(dialer, urls, answers::LEASES, body.into(), deadline).await?;
    let response =
        LeaseKeepAliveResponse::decode(bytes).map_err(|error| LeaseUnanswered::Unanswered(unclear(error)))?;
    if response.id != lease_id.0 {
        return Err(LeaseUnanswered::Unanswered(unclear("lease: renew id mismatch")));
    }
    Ok(response.ttl)
}

/// Renews several leases at the leader with one request. Tries the URLs in order, each with the full `deadline`, like
/// [`renew_lease`].
///
/// Returns the outcomes in the order of `ids`. The error `NotFound` means that the leader does not support this
/// request.
pub async fn renew_leases(
    dialer: &Dialer,
    urls: &[Url],
    ids: &[LeaseId],
    deadline: Duration,
) -> Result<Vec<RenewalOutcome>, LeaseUnanswered> {
    let body = LeaseNumbers { numbers: ids.iter().map(|id| id.0).collect() }.encode_to_vec();
    let answer = post_lease_request(dialer, urls, answers::RENEWALS, body.into(), deadline).await?;
    let renewed = LeaseNumbers::decode(answer).ok().filter(|renewed| renewed.numbers.len() == ids.len());
    let renewed = renewed.ok_or_else(|| LeaseUnanswered::Unanswered(unclear("lease: invalid list of TTLs")))?;
    Ok(renewed.numbers.into_iter().map(RenewalOutcome::from_wire).collect())
}

/// Requests the remaining TTL of a lease from the leader. Tries the URLs in order, each with the full `deadline`, like
/// [`renew_lease`].
pub async fn lease_times(
    dialer: &Dialer,
    urls: &[Url],
    request: LeaseTimeToLiveRequest,
    deadline: Duration,
) -> Result<LeaseTimeToLiveResponse, LeaseUnanswered> {
    let body = LeaseInternalRequest { lease_time_to_live_request: Some(request) }.encode_to_vec();
    let bytes = post_lease_request(dialer, urls, answers::LEASES_INTERNAL, body.into(), deadline).await?;
    let response = LeaseInternalResponse::decode(bytes).map_err(|error| LeaseUnanswered::Unanswered(unclear(error)))?;
    let times = response.lease_time_to_live_response.filter(|times| times.id == request.id);
    times.ok_or_else(|| LeaseUnanswered::Unanswered(unclear("lease: TTL id mismatch")))
}

/// Asks the leader to promote a learner to a voting member. `token` is the auth token of the client that asked for the
/// promotion.
pub async fn promote(
    dialer: &Dialer,
    url: &Url,
    member_id: MemberId,
    token: Option<&str>,
    deadline: Duration,
) -> Result<Promotion, Unanswered> {
    let path = format!("{}{}", answers::PROMOTE_PREFIX, member_id.0);
    let mut peer_request = PeerRequest { method: Method::POST, repeatable: false, ..PeerRequest::get(&path) };
    if let Some(Ok(token)) = token.map(HeaderValue::from_str) {
        peer_request.headers.insert(AUTHORIZATION, token);
    }
    let answer = send_request(dialer, url, peer_request, deadline).await?;
    Ok(read_promotion_page(answer.status.as_u16(), &answer.body))
}

/// Requests the hash of another member's store at a revision.
pub async fn hash_kv(
    dialer: &Dialer,
    url: &Url,
    cluster_id: u64,
    question: HashKvQuestion,
    deadline: Duration,
) -> Result<HashKvResponse, HashUnanswered> {
    let body = serde_json::to_vec(&question).expect("a number and flags always serialize");
    let mut peer_request = PeerRequest { body: body.into(), ..PeerRequest::get(answers::HASH_KV) };
    peer_request.headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    peer_request.headers.insert(CLUSTER_ID, identity::hex_value(cluster_id));
    let answer = send_request(dialer, url, peer_request, deadline).await.map_err(HashUnanswered::Unanswered)?;

    let text = answer.text();
    match answer.status {
        StatusCode::OK => {}
        StatusCode::BAD_REQUEST if text.contains(HASH_COMPACTED) => return Err(HashUnanswered::Compacted),
        StatusCode::BAD_REQUEST if text.contains(HASH_FUTURE) => return Err(HashUnanswered::FutureRevision),
        StatusCode::BAD_REQUEST if text.contains(HASH_CHECKS_ITSELF) => return Err(HashUnanswered::ChecksItself),
        StatusCode::PRECONDITION_FAILED if text.contains(CLUSTER_ID_MISMATCH) => {
            return Err(HashUnanswered::ClusterIdMismatch);
        }
        _ => return Err(HashUnanswered::Unanswered(Unanswered::Unclear(format!("unknown error: {text}")))),
    }

    let json: HashKvJson =
        serde_json::from_slice(&answer.body).map_err(|error| HashUnanswered::Unanswered(unclear(error)))?;
    Ok(HashKvResponse {
        header: json.header.map(|header| ResponseHeader {
            cluster_id: header.cluster_id,
            member_id: header.member_id,
            revision: header.revision,
            raft_term: header.raft_term,
        }),
        hash: json.hash,
        compact_revision: json.compact_revision,
        hash_revision: json.hash_revision,
    })
}

/// Requests diagnostics from another member. `method` and the messages are those of the gRPC service Diagnostics.
/// Returns `None` if the member lacks the method, because it runs etcd.
///
/// # Errors
/// If the member did not answer, or did not answer with a message of type `A`. The error's text omits the URL.
pub async fn diagnostics<A: prost::Message + Default>(
    dialer: &Dialer,
    url: &Url,
    cluster_id: u64,
    (method, request): (&str, &impl prost::Message),
    deadline: Duration,
) -> Result<Option<A>, ConnectionFailure> {
    let path = format!("{}{method}", answers::DIAGNOSTICS_PREFIX);
    let body = request.encode_to_vec().into();
    let mut peer_request = PeerRequest { method: Method::POST, body, ..PeerRequest::get(&path) };
    peer_request.headers.insert(CLUSTER_ID, identity::hex_value(cluster_id));

    let has_heard = AtomicBool::new(false);
    let exchanged = tokio::time::timeout(deadline, exchange(dialer, url, &peer_request, deadline, &has_heard));
    let Ok(answer) = exchanged.await else {
        return Err(ConnectionFailure::new(FailureKind::TimedOut, format!("no answer in {} s", deadline.as_secs())));
    };
    let answer = answer.map_err(|error| ConnectionFailure::from(&error))?;

    match answer.status {
        StatusCode::OK => match A::decode(answer.body) {
            Ok(message) => Ok(Some(message)),
            Err(error) => Err(ConnectionFailure::new(FailureKind::Protocol, error.to_string())),
        },
        StatusCode::NOT_FOUND => Ok(None),
        StatusCode::PRECONDITION_FAILED => Err(ConnectionFailure::new(FailureKind::OtherCluster, answer.text())),
        _ => Err(ConnectionFailure::new(FailureKind::Broken, answer.text())),
    }
}

async fn post_lease_request(
    dialer: &Dialer,
    urls: &[Url],
    path: &str,
    body: Bytes,
    deadline: Duration,
) -> Result<Bytes, LeaseUnanswered> {
    let mut last = LeaseUnanswered::Unanswered(Unanswered::Unreachable("no URLs".to_owned()));
    for url in urls {
        let body = body.clone();
        let hedge_delay = PEER_LEASE_HEDGE_DELAY;
        let mut peer_request = PeerRequest { method: Method::POST, body, hedge_delay, ..PeerRequest::get(path) };
        peer_request.headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/protobuf"));
        last = match send_request(dialer, url, peer_request, deadline).await {
            Err(unanswered) => LeaseUnanswered::Unanswered(unanswered),
            Ok(answer) => match answer.status {
                StatusCode::OK => return Ok(answer.body),
                StatusCode::NOT_FOUND => return Err(LeaseUnanswered::Refused(LeaseRefusal::NotFound)),
                StatusCode::REQUEST_TIMEOUT => LeaseUnanswered::Refused(LeaseRefusal::Timeout),
                _ => {
                    let text = format!("lease: unknown error({})", answer.text());
                    LeaseUnanswered::Refused(LeaseRefusal::Other(text))
                }
            },
        };
    }
    Err(last)
}

pub(crate) struct PeerRequest<'a> {
    pub method: Method,
    pub path: &'a str,
    pub headers: HeaderMap,
    pub body: Bytes,
    /// Whether the request may be sent again when it is unknown if the first attempt arrived. Only a repeatable request
    /// may use an idle connection, which the peer may have closed.
    pub repeatable: bool,
    /// How long to wait on a reused connection, beyond twice its previous response time, before also sending the
    /// request over a new connection. See [`PEER_LEASE_HEDGE_DELAY`].
    pub hedge_delay: Duration,
    /// How long a new connection may take, if that is less than the request's deadline.
    pub connect_time_max: Duration,
}

impl<'a> PeerRequest<'a> {
    pub fn get(path: &'a str) -> PeerRequest<'a> {
        let headers = HeaderMap::new();
        let body = Bytes::new();
        let (hedge_delay, connect_time_max) = (Duration::MAX, Duration::MAX);
        PeerRequest { method: Method::GET, path, headers, body, repeatable: true, hedge_delay, connect_time_max }
    }

    fn request(&self, url: &Url) -> io::Result<Request<Full<Bytes>>> {
        let mut request = request(self.method.clone(), url, self.path, Full::new(self.body.clone()))?;
        request.headers_mut().extend(self.headers.clone());
        Ok(request)
    }
}

pub(crate) struct PeerResponse {
    pub status: StatusCode,
    headers: HeaderMap,
    pub body: Bytes,
}

impl PeerResponse {
    /// Parses the response to `/members`. As in etcd, the HTTP status is ignored.
    pub fn members(&self) -> Result<PeerMembers, Unanswered> {
        let cluster_id = identity::text(&self.headers, &CLUSTER_ID).unwrap_or_default();
        let history = identity::text(&self.headers, &HISTORY).and_then(HistoryName::parse);
        let first_election = identity::text(&self.headers, &FIRST_ELECTION).and_then(identity::parse_id);
        let holders = identity::text(&self.headers, &LOG_HOLDERS).unwrap_or_default();
        let log_holders = holders.split(',').filter_map(identity::parse_id).map(MemberId).collect();

        let listed = PeerMembers::read(cluster_id, &self.body).map_err(unclear)?;
        Ok(PeerMembers { history, fork: identity::fork(&self.headers), first_election, log_holders, ..listed })
    }

    /// Parses the body as Go parses a boolean.
    pub fn boolean(&self) -> Result<bool, Unanswered> {
        golang::parse_bool(&String::from_utf8_lossy(&self.body)).map_err(|error| Unanswered::Unclear(error.into()))
    }

    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).trim_end().to_owned()
    }
}

/// Sends a request with the timeouts that follow from the election timeout. A peer that accepts no connection is
/// [`Unanswered::Unreachable`], so [`Unanswered::Timeout`] says that its port is open.
pub(crate) async fn ask(dialer: &Dialer, url: &Url, request: PeerRequest<'_>) -> Result<PeerResponse, Unanswered> {
    let request = PeerRequest { connect_time_max: dialer.connect_time_max(), ..request };
    send_request(dialer, url, request, dialer.answer_time_max()).await
}

pub(crate) async fn send_request(
    dialer: &Dialer,
    url: &Url,
    peer_request: PeerRequest<'_>,
    deadline: Duration,
) -> Result<PeerResponse, Unanswered> {
    let has_heard = AtomicBool::new(false);
    let exchanged = tokio::time::timeout(deadline, exchange(dialer, url, &peer_request, deadline, &has_heard)).await;
    exchanged.map_err(|_| Unanswered::Timeout)?.map_err(|error| {
        let reason = format!("{url}{}: {error}", peer_request.path);
        match kind_of(&error) {
            FailureKind::Silent => Unanswered::Timeout,
            FailureKind::Protocol => Unanswered::Rejected(reason),
            // A handshake also fails at a proxy without a backend, which accepts the connection and closes it.
            FailureKind::Tls if !is_closed_by_peer(&error) => Unanswered::Rejected(reason),
            _ if has_heard.into_inner() => Unanswered::Rejected(reason),
            _ => Unanswered::Unreachable(reason),
        }
    })
}

/// Sends a request over an idle connection if one is available. Falls back to a new connection if the idle connection
/// turns out to be closed or stalled.
///
/// Sets `has_heard` once the peer has completed a TLS handshake, or has begun its response. A member that rejects the
/// names in a certificate shows nothing else: it closes the connection after the handshake, without an alert.
async fn exchange(
    dialer: &Dialer,
    url: &Url,
    peer_request: &PeerRequest<'_>,
    deadline: Duration,
    has_heard: &AtomicBool,
) -> io::Result<PeerResponse> {
    let request = peer_request.request(url)?;
    let over_new = async {
        let began = Instant::now();
        let mut connection = dialer.dial(url, deadline.min(peer_request.connect_time_max), deadline).await?;
        has_heard.store(uses_tls(url), Ordering::Relaxed);
        let response = connection.send(request.clone()).await?;
        io::Result::Ok(Responded { connection, response, took: began.elapsed() })
    };

    let finish = async |responded: Responded| {
        has_heard.store(true, Ordering::Relaxed);
        responded.finish(dialer, url, deadline).await
    };

    let idle = if peer_request.repeatable { dialer.idle_connections.take(url) } else { None };
    let Some((mut connection, last_took)) = idle else { return finish(over_new.await?).await };
    let mut over_idle = Box::pin(async {
        let began = Instant::now();
        let response = dialer.idle_connections.close_unless_answered(url, connection.send(request.clone())).await?;
        Ok(Responded { connection, response, took: began.elapsed() })
    });

    let hedge_delay = peer_request.hedge_delay.saturating_add(2 * last_took);
    let responded = match tokio::time::timeout(hedge_delay, &mut over_idle).await {
        Ok(Err(error)) if is_closed_by_peer(&error) => over_new.await?,
        Ok(responded) => responded?,
        // Race a new connection against the first attempt, which continues because the peer may only be slow.
        Err(_) => select_ok([over_idle.left_future(), pin!(over_new).right_future()]).await?.0,
    };
    finish(responded).await
}

/// A response whose headers have arrived, with its connection and the time that the headers took.
struct Responded {
    connection: RequestConnection,
    response: Response<Incoming>,
    took: Duration,
}

impl Responded {
    /// Reads the rest of the response, and keeps the connection for the next request.
    async fn finish(self, dialer: &Dialer, url: &Url, deadline: Duration) -> io::Result<PeerResponse> {
        let (head, mut body) = self.response.into_parts();
        let body = collect(&mut body, PEER_ANSWER_BYTES_MAX, deadline).await;
        let body = body.map_err(|error| io::Error::other(error.to_string()))?;
        dialer.idle_connections.store(url, self.connection, self.took);
        Ok(PeerResponse { status: head.status, headers: head.headers, body })
    }
}

fn unclear(error: impl fmt::Display) -> Unanswered {
    Unanswered::Unclear(error.to_string())
}
