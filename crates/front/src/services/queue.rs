//! The queue of callers that want the same lock or leadership, as in Go's `concurrency` package: each has a key below a
//! common prefix, bound to its lease, and the oldest key owns. So these callers and clients that use that package
//! exclude each other.

use bytes::Bytes;
use kvorum_admission::Purpose;
use kvorum_api::EtcdError;
use kvorum_api::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use kvorum_api::etcdserverpb::range_request::{SortOrder, SortTarget};
use kvorum_api::etcdserverpb::request_op::Request;
use kvorum_api::etcdserverpb::response_op::Response;
use kvorum_api::etcdserverpb::{
    Compare, DeleteRangeRequest, LeaseGrantRequest, PutRequest, RangeRequest, RequestOp, ResponseHeader, TxnRequest,
    TxnResponse,
};
use kvorum_api::mvccpb::KeyValue;
use kvorum_api::mvccpb::event::EventType;

use super::parts::Parts;
use crate::transport::{Responder, Status, deadline_reached};

/// The lease of a caller that brings none, as in etcd.
const DEFAULT_LEASE_SECONDS: i64 = 60;

/// A caller's place in the queue.
pub struct Place {
    pub key: Bytes,
    pub create_revision: i64,
    pub header: Option<ResponseHeader>,
    /// Whether the key existed already: the same lease gets the same place.
    pub has_existed: bool,
    /// Whether the key has a value of an earlier call that differs from the caller's.
    pub has_other_value: bool,
}

/// The range of a queue's keys: all that begin with its name and a slash, which `0` follows.
pub fn range_of(name: &[u8]) -> (Bytes, Bytes) {
    ([name, b"/"].concat().into(), [name, b"0"].concat().into())
}

/// The caller's lease, or a new one if it brings none.
pub async fn lease(parts: &Parts<'_>, lease: i64) -> Result<i64, Status> {
    if lease != 0 {
        return Ok(lease);
    }
    let grant = LeaseGrantRequest { ttl: DEFAULT_LEASE_SECONDS, id: 0 };
    Ok(parts.grant_lease(&grant).await?.id)
}

/// Creates the caller's key, unless it exists.
pub async fn join(parts: &Parts<'_>, name: &[u8], lease: i64, value: Bytes) -> Result<Place, Status> {
    let sign = if lease < 0 { "-" } else { "" };
    let key = Bytes::from([name, format!("/{sign}{:x}", lease.unsigned_abs()).as_bytes()].concat());
    let put = PutRequest { key: key.clone(), value: value.clone(), lease, ..PutRequest::default() };
    let get = RangeRequest { key: key.clone(), ..RangeRequest::default() };
    let mut joined =
        parts.txn(&if_created_at(&key, 0, Request::RequestPut(put), Some(Request::RequestRange(get)))).await?;
    let existing = if joined.succeeded { None } else { first_key(&mut joined) };
    let joined_at = || joined.header.as_ref().map_or(0, |header| header.revision);
    let create_revision = existing.as_ref().map_or_else(joined_at, |existing| existing.create_revision);
    let has_other_value = existing.as_ref().is_some_and(|existing| existing.value != value);
    Ok(Place { key, create_revision, header: joined.header, has_existed: existing.is_some(), has_other_value })
}

fn first_key(response: &mut TxnResponse) -> Option<KeyValue> {
    match response.responses.pop()?.response? {
        Response::ResponseRange(mut range) => range.kvs.pop(),
        _ => None,
    }
}

/// A transaction that does something if the key was created at this revision; at 0, if it does not exist.
pub fn if_created_at(key: &Bytes, revision: i64, then: Request, otherwise: Option<Request>) -> TxnRequest {
    let compare = Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Create.into(),
        key: key.clone(),
        target_union: Some(TargetUnion::CreateRevision(revision)),
        ..Compare::default()
    };
    let op = |request| RequestOp { request: Some(request) };
    TxnRequest { compare: vec![compare], success: vec![op(then)], failure: otherwise.into_iter().map(op).collect() }
}

/// Waits until the place is the first. Returns false if the caller's key is gone by then: its lease has expired, or
/// another client deleted it. If the caller leaves, its deadline passes or the member is stopped, it loses its place.
pub async fn wait_for_turn(
    parts: &Parts<'_>,
    name: &[u8],
    place: &mut Place,
    respond: &mut Responder,
) -> Result<bool, Status> {
    let lifecycle = &parts.core.lifecycle;
    let _delay = lifecycle.delay_stop();
    let mut leaving = lifecycle.watch_leaving();
    let key_bytes = place.key.len();
    // Boxed, because the futures around it would each reserve its size.
    let waiting = Box::pin(async {
        tokio::select! {
            is_first = wait_until_first(parts, name, place) => is_first,
            () = deadline_reached(parts.call.deadline) => Err(Status::deadline_exceeded()),
            _ = leaving.wait_for(|is_leaving| *is_leaving) => Err(EtcdError::Stopped.into()),
        }
    });
    let _held = respond.account().charge(Purpose::Call, size_of_val(&*waiting) + key_bytes);
    let waited = respond.unless_canceled(waiting).await.filter(|_| !respond.is_abandoned());
    let waited = waited.unwrap_or_else(|| Err(Status::canceled()));
    if waited.is_err() {
        // If this fails, the key ends with its lease.
        drop(parts.txn(&give_up(name, place)).await);
    }
    waited
}

/// Deletes the key of a caller that waits no longer. A key of an earlier call stays if it is the first: that call may
/// have been told that it owns.
fn give_up(name: &[u8], place: &Place) -> TxnRequest {
    let delete = delete_if_created_at(&place.key, place.create_revision);
    if !place.has_existed {
        return delete;
    }
    let (key, range_end) = range_of(name);
    let none_is_older = Compare {
        result: CompareResult::Greater.into(),
        target: CompareTarget::Create.into(),
        key,
        range_end,
        target_union: Some(TargetUnion::CreateRevision(place.create_revision - 1)),
    };
    let failure = vec![RequestOp { request: Some(Request::RequestTxn(delete)) }];
    TxnRequest { compare: vec![none_is_older], success: Vec::new(), failure }
}

/// Reads the newest key that is older than `place`, without its value.
fn newest_before(name: &[u8], place: &Place) -> RangeRequest {
    let (key, range_end) = range_of(name);
    RangeRequest {
        key,
        range_end,
        limit: 1,
        keys_only: true,
        sort_order: SortOrder::Descend.into(),
        sort_target: SortTarget::Create.into(),
        max_create_revision: place.create_revision - 1,
        ..RangeRequest::default()
    }
}

async fn wait_until_first(parts: &Parts<'_>, name: &[u8], place: &mut Place) -> Result<bool, Status> {
    loop {
        // Nothing counts the reply's memory, so it must not last through the wait.
        let mut events = {
            let found = parts.range(&newest_before(name, place)).await?;
            let Some(previous) = found.kvs.first() else { break };
            let next_revision = found.header.map_or(0, |header| header.revision + 1);
            parts.watch(&[(&previous.key, b""), (&place.key, b"")], next_revision).await
        };
        let deleted = loop {
            let event = events.next().await?;
            if event.r#type() == EventType::Delete {
                break event.kv.unwrap_or_default().key;
            }
        };
        if deleted == place.key {
            break;
        }
    }
    // Even without a wait: the key may have been deleted together with those before it.
    let own = parts.range(&RangeRequest { key: place.key.clone(), keys_only: true, ..Default::default() }).await?;
    place.header = own.header;
    Ok(own.kvs.first().is_some_and(|own| own.create_revision == place.create_revision))
}

/// Deletes the caller's key, if it is still the same one.
pub fn delete_if_created_at(key: &Bytes, revision: i64) -> TxnRequest {
    let delete = DeleteRangeRequest { key: key.clone(), ..DeleteRangeRequest::default() };
    if_created_at(key, revision, Request::RequestDeleteRange(delete), None)
}
