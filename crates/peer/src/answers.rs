//! Handles the requests on the peer port that are not raft messages: member list, versions, leases, hashes, promotions
//! and diagnostics.

use std::sync::Arc;

use http::header::AUTHORIZATION;
use http::{Method, Request, StatusCode};
use hyper::body::Incoming;
use kvorum_api::etcdserverpb::{HashKvResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use kvorum_api::leasepb::{LeaseInternalRequest, LeaseInternalResponse};
use kvorum_api::{LeaseId, MemberId, RenewalOutcome, WhileUndecided};
use kvorum_store::{Member, members_to_json};
use prost::Message as _;
use serde::{Deserialize, Serialize};

use super::SharedTransport;
use super::contract::{HashKvQuestion, LeaseRefusal};
use super::http_client::{BodyError, collect};
use super::identity::{self, CLUSTER_ID, CLUSTER_ID_MISMATCH, FIRST_ELECTION, HISTORY, LOG_HOLDERS};
use super::reply::{NO_PEERS, Reply, answer, failure, with_cluster_id, wrong_method};
use crate::limits::{PEER_LEASE_REQUEST_BYTES_MAX, PEER_REQUEST_BYTES_MAX};
use kvorum_base::ids::to_hex;
use kvorum_cluster::reconfiguration::promotion_refused_page;
use kvorum_cluster::survey::Standing;
use kvorum_cluster::{DOWNGRADE_ENABLED_PATH, MEMBERS_PATH, PeerMembers, VERSION_PATH};

const JSON: &str = "application/json";
const PROTOBUF: &str = "application/protobuf";

pub const PROMOTE_PREFIX: &str = "/members/promote/";
pub const HASH_KV: &str = "/members/hashkv";
pub const LEASES: &str = "/leases";
pub const LEASES_INTERNAL: &str = "/leases/internal";
/// The path that renews many leases with one request. The response does not wait for undecided leases, whose outcome
/// depends on a log entry that is not applied yet. etcd answers 404.
pub const RENEWALS: &str = "/kvorum/renewals";
/// The path of a member's [`Standing`], in JSON. etcd answers 404.
pub const STANDING: &str = "/kvorum/standing";
/// The path prefix of diagnostics requests; a method of the gRPC service Diagnostics follows it. etcd answers 404.
pub const DIAGNOSTICS_PREFIX: &str = "/kvorum/diagnostics/";

/// The body of requests to [`RENEWALS`], and of their responses. A request holds lease ids, and its response holds
/// their outcomes in the same order, as [`RenewalOutcome::to_wire`] writes them.
#[derive(prost::Message)]
pub struct LeaseNumbers {
    #[prost(sfixed64, repeated, tag = "1")]
    pub numbers: Vec<i64>,
}

/// The response body of `/members/hashkv`. Fields that are 0 are omitted, as in Go.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct HashKvJson {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub header: Option<HeaderJson>,
    #[serde(skip_serializing_if = "is_zero")]
    pub hash: u32,
    #[serde(skip_serializing_if = "is_zero")]
    pub compact_revision: i64,
    #[serde(skip_serializing_if = "is_zero")]
    pub hash_revision: i64,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct HeaderJson {
    #[serde(skip_serializing_if = "is_zero")]
    pub cluster_id: u64,
    #[serde(skip_serializing_if = "is_zero")]
    pub member_id: u64,
    #[serde(skip_serializing_if = "is_zero")]
    pub revision: i64,
    #[serde(skip_serializing_if = "is_zero")]
    pub raft_term: u64,
}

fn is_zero<T: Default + PartialEq>(number: &T) -> bool {
    *number == T::default()
}

pub(crate) async fn respond(shared: &Arc<SharedTransport>, request: &mut Request<Incoming>, path: &str) -> Reply {
    match path {
        MEMBERS_PATH => members_page(shared, request.method()),
        HASH_KV => hash_kv_page(shared, request).await,
        LEASES | RENEWALS | LEASES_INTERNAL => lease_page(shared, request, path).await,
        DOWNGRADE_ENABLED_PATH => downgrade_page(shared, request.method()).await,
        VERSION_PATH | STANDING if request.method() != Method::GET => wrong_method(Some("GET")),
        STANDING => standing_reply(&shared.answers.standing()),
        VERSION_PATH => answer(StatusCode::OK, JSON, json(&shared.answers.versions())),
        _ => {
            if let Some(member) = path.strip_prefix(PROMOTE_PREFIX) {
                return promote_page(shared, request, member).await;
            }
            match path.strip_prefix(DIAGNOSTICS_PREFIX) {
                Some(method) => diagnostics_page(shared, request, method).await,
                None => not_found(),
            }
        }
    }
}

fn not_found() -> Reply {
    failure(StatusCode::NOT_FOUND, "404 page not found")
}

fn members_page(shared: &SharedTransport, method: &Method) -> Reply {
    if method != Method::GET {
        return wrong_method(Some("GET"));
    }
    members_reply(&PeerMembers {
        cluster_id: shared.config.cluster_id,
        members: shared.answers.members(),
        history: shared.answers.history_name(),
        fork: shared.answers.fork(),
        first_election: shared.answers.first_election(),
        log_holders: shared.answers.log_holders(),
    })
}

pub(crate) fn members_reply(cluster: &PeerMembers) -> Reply {
    let mut reply = answer(StatusCode::OK, JSON, members_json(&cluster.members));
    reply.headers_mut().insert(CLUSTER_ID, identity::hex_value(cluster.cluster_id));
    if let Some(name) = cluster.history {
        reply.headers_mut().insert(HISTORY, identity::hex_value(name.0));
    }
    identity::add_fork(reply.headers_mut(), cluster.fork);
    if let Some(number) = cluster.first_election {
        reply.headers_mut().insert(FIRST_ELECTION, identity::hex_value(number));
    }
    if !cluster.log_holders.is_empty() {
        reply.headers_mut().insert(LOG_HOLDERS, identity::hex_list(&cluster.log_holders));
    }
    reply
}

pub(crate) fn standing_reply(standing: &Standing) -> Reply {
    answer(StatusCode::OK, JSON, json(standing))
}

/// Encodes the members as JSON, with a trailing newline as Go's encoder writes it.
fn members_json(members: &[Member]) -> Vec<u8> {
    let mut text = members_to_json(members);
    text.push(b'\n');
    text
}

async fn promote_page(shared: &SharedTransport, request: &Request<Incoming>, member: &str) -> Reply {
    if request.method() != Method::POST {
        return wrong_method(Some("POST"));
    }

    let decimal = member.bytes().all(|byte| byte.is_ascii_digit());
    let Some(id) = decimal.then(|| member.parse::<u64>().ok()).flatten() else {
        let text = format!("member {member} not found in cluster");
        return with_cluster_id(shared, failure(StatusCode::NOT_FOUND, &text));
    };

    let token = request.headers().get(AUTHORIZATION).and_then(|token| token.to_str().ok()).map(str::to_owned);
    let reply = match shared.answers.promote(MemberId(id), token).await {
        Ok(members) => answer(StatusCode::OK, JSON, members_json(&members)),
        Err(error) => {
            tracing::warn!(
                for_why = false,
                member_id = to_hex(id).as_str(),
                member = shared.describe(MemberId(id)),
                error = error.text(),
                "failed to promote a member"
            );
            let (status, text) = promotion_refused_page(error);
            let status = StatusCode::from_u16(status).expect("promotion refusals have valid status codes");
            if status.is_server_error() { answer(status, JSON, text) } else { failure(status, text.trim_end()) }
        }
    };
    with_cluster_id(shared, reply)
}

async fn hash_kv_page(shared: &SharedTransport, request: &mut Request<Incoming>) -> Reply {
    if request.method() != Method::GET {
        return wrong_method(Some("GET"));
    }

    let cluster = identity::text(request.headers(), &CLUSTER_ID).unwrap_or_default();
    if !cluster.is_empty() && cluster != to_hex(shared.config.cluster_id) {
        return failure(StatusCode::PRECONDITION_FAILED, CLUSTER_ID_MISMATCH);
    }

    let Ok(body) = collect(request.body_mut(), PEER_REQUEST_BYTES_MAX, shared.config.read_timeout).await else {
        return failure(StatusCode::BAD_REQUEST, "error reading body");
    };
    let Ok(question) = serde_json::from_slice::<HashKvQuestion>(&body) else {
        return failure(StatusCode::BAD_REQUEST, "error unmarshalling request");
    };

    match shared.answers.hash_kv(question).await {
        Ok(response) => with_cluster_id(shared, answer(StatusCode::OK, JSON, json(&hash_kv_json(&response)))),
        Err(refusal) => {
            let text = refusal.to_string();
            if !question.of_compaction {
                tracing::warn!(
                    for_why = false,
                    requested_revision = question.revision,
                    error = text,
                    "failed to get hashKV"
                );
            }
            failure(StatusCode::BAD_REQUEST, &text)
        }
    }
}

fn hash_kv_json(response: &HashKvResponse) -> HashKvJson {
    HashKvJson {
        header: response.header.as_ref().map(|header| HeaderJson {
            cluster_id: header.cluster_id,
            member_id: header.member_id,
            revision: header.revision,
            raft_term: header.raft_term,
        }),
        hash: response.hash,
        compact_revision: response.compact_revision,
        hash_revision: response.hash_revision,
    }
}

async fn lease_page(shared: &SharedTransport, request: &mut Request<Incoming>, path: &str) -> Reply {
    if request.method() != Method::POST {
        return wrong_method(None);
    }

    let body = match collect(request.body_mut(), PEER_LEASE_REQUEST_BYTES_MAX, shared.config.read_timeout).await {
        Ok(body) => body,
        Err(BodyError::TooLong) => return failure(StatusCode::PAYLOAD_TOO_LARGE, "request body too large"),
        Err(BodyError::Broken(_)) => return failure(StatusCode::BAD_REQUEST, "error reading body"),
    };

    if shared.events.has_no_peers() {
        return failure(StatusCode::BAD_REQUEST, NO_PEERS);
    }

    let unreadable = || failure(StatusCode::BAD_REQUEST, "error unmarshalling request");
    let answered = if path == LEASES {
        let Ok(request) = LeaseKeepAliveRequest::decode(body) else { return unreadable() };
        let outcomes = shared.answers.renew_leases(vec![LeaseId(request.id)], WhileUndecided::Blocks).await;
        outcomes.and_then(|outcomes| match outcomes[..] {
            [RenewalOutcome::Renewed { ttl_seconds }] => {
                Ok(LeaseKeepAliveResponse { header: None, id: request.id, ttl: ttl_seconds }.encode_to_vec())
            }
            _ => Err(LeaseRefusal::NotFound),
        })
    } else if path == RENEWALS {
        let Ok(LeaseNumbers { numbers }) = LeaseNumbers::decode(body) else { return unreadable() };
        let ids = numbers.into_iter().map(LeaseId).collect();
        let outcomes = shared.answers.renew_leases(ids, WhileUndecided::Continues).await;
        outcomes.map(|outcomes| {
            LeaseNumbers { numbers: outcomes.into_iter().map(RenewalOutcome::to_wire).collect() }.encode_to_vec()
        })
    } else {
        let Ok(request) = LeaseInternalRequest::decode(body) else { return unreadable() };
        // Refuse a request without its inner TTL request. etcd's handler panics on it instead, which ends the
        // connection.
        let Some(request) = request.lease_time_to_live_request else { return unreadable() };
        let times = shared.answers.lease_times(request).await;
        times.map(|response| LeaseInternalResponse { lease_time_to_live_response: Some(response) }.encode_to_vec())
    };

    match answered {
        Ok(bytes) => answer(StatusCode::OK, PROTOBUF, bytes),
        Err(refusal) => {
            let status = match refusal {
                LeaseRefusal::NotFound => StatusCode::NOT_FOUND,
                LeaseRefusal::Timeout => StatusCode::REQUEST_TIMEOUT,
                LeaseRefusal::NotPrimary if path == LEASES_INTERNAL => StatusCode::INTERNAL_SERVER_ERROR,
                LeaseRefusal::NotPrimary | LeaseRefusal::Other(_) => StatusCode::BAD_REQUEST,
            };
            failure(status, &refusal.to_string())
        }
    }
}

async fn diagnostics_page(shared: &SharedTransport, request: &mut Request<Incoming>, method: &str) -> Reply {
    if request.method() != Method::POST {
        return wrong_method(Some("POST"));
    }
    if identity::text(request.headers(), &CLUSTER_ID) != Some(to_hex(shared.config.cluster_id).as_str()) {
        return failure(StatusCode::PRECONDITION_FAILED, CLUSTER_ID_MISMATCH);
    }
    let Ok(body) = collect(request.body_mut(), PEER_REQUEST_BYTES_MAX, shared.config.read_timeout).await else {
        return failure(StatusCode::BAD_REQUEST, "error reading body");
    };
    let answered = shared.answers.diagnostics(method, body).await;
    answered.map_or_else(not_found, |bytes| answer(StatusCode::OK, PROTOBUF, bytes))
}

async fn downgrade_page(shared: &SharedTransport, method: &Method) -> Reply {
    if method != Method::GET {
        return wrong_method(Some("GET"));
    }
    let reply = match shared.answers.downgrade_enabled().await {
        Ok(enabled) => answer(StatusCode::OK, "text/plain", enabled.to_string()),
        Err(error) => failure(StatusCode::INTERNAL_SERVER_ERROR, &format!("failed linearized read: {}", error.text())),
    };
    with_cluster_id(shared, reply)
}

fn json<T: Serialize>(value: &T) -> String {
    serde_json::to_string(value).expect("plain fields always serialize")
}
