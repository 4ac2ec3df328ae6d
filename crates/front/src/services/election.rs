//! The Election service: campaigns for a caller that brings its lease and keeps it alive. It leads until it resigns or
//! the lease ends.

use bytes::Bytes;
use kvorum_api::Code;
use kvorum_api::etcdserverpb::range_request::{SortOrder, SortTarget};
use kvorum_api::etcdserverpb::request_op::Request;
use kvorum_api::etcdserverpb::{PutRequest, RangeRequest, RangeResponse, ResponseHeader};
use kvorum_api::mvccpb::KeyValue;
use kvorum_api::mvccpb::event::EventType;
use kvorum_api::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest, ProclaimResponse,
    ResignRequest, ResignResponse,
};
use prost::Message as _;

use super::parts::Parts;
use super::queue::{self, if_created_at};
use crate::thread::{Replies, ServerStream, StreamAborted};
use crate::transport::{MessageReader, Responder, Status, decode, frame_of};

fn missing_leader_key() -> Status {
    Status::new(Code::Unknown, "\"leader\" field must be provided")
}

fn not_leader() -> Status {
    Status::new(Code::Unknown, "election: not leader")
}

pub async fn campaign(parts: &Parts<'_>, message: &Bytes, respond: &mut Responder) -> Result<Bytes, Status> {
    let request: CampaignRequest = decode(message)?;
    let lease = queue::lease(parts, request.lease).await?;
    let mut place = queue::join(parts, &request.name, lease, request.value.clone()).await?;
    let header = place.header;
    let leader = LeaderKey { name: request.name, key: place.key.clone(), rev: place.create_revision, lease };
    if place.has_other_value {
        put_value(parts, &leader, request.value).await?;
    }
    if !queue::wait_for_turn(parts, &leader.name, &mut place, respond).await? {
        return Err(not_leader());
    }
    Ok(frame_of(&CampaignResponse { header, leader: Some(leader) }))
}

pub async fn proclaim(parts: &Parts<'_>, message: &Bytes) -> Result<Bytes, Status> {
    let request: ProclaimRequest = decode(message)?;
    let mut leader = request.leader.ok_or_else(missing_leader_key)?;
    leader.lease = queue::lease(parts, leader.lease).await?;
    let header = put_value(parts, &leader, request.value).await?;
    Ok(frame_of(&ProclaimResponse { header }))
}

/// Changes the value of a candidate or leader.
async fn put_value(parts: &Parts<'_>, leader: &LeaderKey, value: Bytes) -> Result<Option<ResponseHeader>, Status> {
    let put = PutRequest { key: leader.key.clone(), value, lease: leader.lease, ..PutRequest::default() };
    let changed = parts.txn(&if_created_at(&leader.key, leader.rev, Request::RequestPut(put), None)).await?;
    if changed.succeeded { Ok(changed.header) } else { Err(not_leader()) }
}

/// Resigning twice is no error, as in etcd.
pub async fn resign(parts: &Parts<'_>, message: &Bytes) -> Result<Bytes, Status> {
    let request: ResignRequest = decode(message)?;
    let leader = request.leader.ok_or_else(missing_leader_key)?;
    let left = parts.txn(&queue::delete_if_created_at(&leader.key, leader.rev)).await?;
    Ok(frame_of(&ResignResponse { header: left.header }))
}

pub async fn leader(parts: &Parts<'_>, message: &Bytes) -> Result<Bytes, Status> {
    let request: LeaderRequest = decode(message)?;
    let RangeResponse { header, mut kvs, .. } = parts.range(&first_candidate(&request.name)).await?;
    let kv = kvs.pop().ok_or_else(|| Status::new(Code::Unknown, "election: no leader"))?;
    Ok(frame_of(&LeaderResponse { header, kv: Some(kv) }))
}

fn first_candidate(name: &[u8]) -> RangeRequest {
    let (key, range_end) = queue::range_of(name);
    RangeRequest {
        key,
        range_end,
        limit: 1,
        sort_order: SortOrder::Ascend.into(),
        sort_target: SortTarget::Create.into(),
        ..RangeRequest::default()
    }
}

/// Streams the leader's values, and those of the next leaders.
pub async fn observe(parts: &Parts<'_>, replies: &Replies, mut messages: MessageReader, respond: Responder) {
    let request = messages.request::<LeaderRequest>().await;
    let (_copies, request) = match request.and_then(|request| Ok((parts.count_copies(&request.name)?, request))) {
        Ok(counted) => counted,
        Err(status) => return respond.fail(&status),
    };
    let Some(mut stream) = ServerStream::open(replies, parts.call, respond) else { return };
    let aborted = send_values(parts, &request.name, &mut stream).await;
    stream.end(Err(aborted));
}

/// Returns when the stream ends.
async fn send_values(parts: &Parts<'_>, name: &[u8], stream: &mut ServerStream<'_>) -> StreamAborted {
    loop {
        if let Err(aborted) = send_values_of_one(parts, name, stream).await {
            return aborted;
        }
    }
}

/// Sends the values of the current leader until it changes, or waits until there is one.
async fn send_values_of_one(
    parts: &Parts<'_>,
    name: &[u8],
    stream: &mut ServerStream<'_>,
) -> Result<(), StreamAborted> {
    let found = stream.unless_aborted(parts.range(&first_candidate(name))).await?;
    let RangeResponse { header, mut kvs, .. } = found?;
    let next_revision = header.map_or(0, |header| header.revision + 1);
    let leader = kvs.pop();
    // A slice of the response would keep the whole value in memory.
    let of_leader = |kv: &KeyValue| (Bytes::copy_from_slice(&kv.key), Bytes::new());
    let (key, range_end) = leader.as_ref().map_or_else(|| queue::range_of(name), of_leader);
    let has_leader = leader.is_some();
    if has_leader {
        send_leader(stream, header, leader).await?;
    }
    let mut events = parts.watch(&[(&key, &range_end)], next_revision).await;
    loop {
        let event = stream.unless_aborted(events.next()).await??;
        if !has_leader || event.r#type() == EventType::Delete {
            return Ok(());
        }
        let header = parts.core.response_header(event.kv.as_ref().map_or(0, |kv| kv.mod_revision));
        send_leader(stream, header, event.kv).await?;
    }
}

/// Observers get different headers, but share the key and value, with which the message ends.
async fn send_leader(
    stream: &mut ServerStream<'_>,
    header: Option<ResponseHeader>,
    kv: Option<KeyValue>,
) -> Result<(), StreamAborted> {
    let shared_bytes = kv.as_ref().map_or(0, KeyValue::encoded_len);
    // In a statement of its own, so that the uncounted `kv` is freed before the wait for the client.
    let frame = frame_of(&LeaderResponse { header, kv });
    stream.send_shared(frame, shared_bytes).await
}
