//! The KV service: ranges are answered from memory on the connection thread, all writes go through the log.

pub mod pending_reply;

use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use kvorum_api::etcdserverpb::range_request::{SortOrder, SortTarget};
use kvorum_api::etcdserverpb::request_op::Request;
use kvorum_api::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use kvorum_api::{EtcdError, GrpcMethod};
use kvorum_auth::Identity;
use kvorum_store::{
    Access, Caller, DecodeError, Progress, RangeCursor, RangeMeasurement, RangeReply, Reply, RequestKind,
    check_delete_range, check_put, check_range, check_txn, decode_txn, is_read_only, is_serializable_txn, put_cost,
    txn_cost,
};
use kvorum_telemetry::metrics::RequestType;
use prost::Message;
use tokio::sync::OwnedSemaphorePermit;

use super::{Call, on_reader_pool, read_status, timed_read};
use crate::front::transport::grpc::{
    HEAD_BYTES, MESSAGE_BYTES_MAX, Responder, Status, StreamResponder, begin_frame, decode, finish_frame, finish_head,
    malformed,
};
use crate::front::worker::{CallMeta, StreamedCall, Worker};
use crate::limits::{BACKEND_SLICE_BYTES, MEASURE_SLICE_KEYS, RANGE_SLICE_BYTES, SPLIT_REPLY_BYTES_MIN};
use pending_reply::ReplyOwner;

/// Field tags of `InternalRaftRequest` (length-delimited).
const PUT_TAG: u8 = 4 << 3 | 2;
const DELETE_RANGE_TAG: u8 = 5 << 3 | 2;
const TXN_TAG: u8 = 6 << 3 | 2;
const COMPACTION_TAG: u8 = 7 << 3 | 2;
/// Field 100, the header, as etcd's encoder places it: after the request.
const HEADER_TAG: [u8; 2] = [0xa2, 0x06];
const HEADER_ID_TAG: u8 = 0x08;
const HEADER_USERNAME_TAG: u8 = 0x12;
const HEADER_AUTH_REVISION_TAG: u8 = 0x18;

pub fn range(worker: &Rc<Worker>, call: Call, message: Bytes, mut respond: Responder) {
    let request: RangeRequest = match decode(&message) {
        Ok(request) => request,
        Err(status) => return worker.finish(call.method, respond, Err(status)),
    };
    if worker.core.status.is_learner() && !request.serializable {
        return worker.finish(call.method, respond, Err(EtcdError::NotSupportedForLearner.into()));
    }
    if let Err(error) = check_range(&request) {
        return worker.finish(call.method, respond, Err(error.into()));
    }
    respond.measure_as(RequestType::Kind(RequestKind::Range));
    if request.serializable {
        return begin_range(worker, call, &request, respond);
    }
    worker.linearize(call.deadline, move |worker, waited, confirmed| {
        respond.note_confirmation(waited);
        match confirmed {
            Ok(()) => begin_range(worker, call, &request, respond),
            Err(status) => worker.finish(call.method, respond, Err(status)),
        }
    });
}

fn begin_range(worker: &Rc<Worker>, call: Call, request: &RangeRequest, respond: Responder) {
    if let Err(error) = worker.check_keys(&call, Access::Read, &request.key, &request.range_end) {
        return worker.finish(call.method, respond, Err(error.into()));
    }
    let cursor = match worker.reader.range(request) {
        Ok(cursor) => cursor,
        Err(error) => return worker.finish(call.method, respond, Err(read_status(&error))),
    };
    // A sorted reply is completely in memory before its first slice is sent, so it needs a permit from the start.
    if request.range_end.is_empty() || is_in_key_order(request) {
        return advance_range(worker, call, cursor, None, respond);
    }
    let permits = Arc::clone(&worker.long_ranges);
    if let Ok(permit) = Arc::clone(&permits).try_acquire_owned() {
        return advance_range(worker, call, cursor, Some(permit), respond);
    }
    let worker = Rc::clone(worker);
    tokio::task::spawn_local(async move {
        let permit = permits.acquire_owned().await.expect("the semaphore is never closed");
        advance_range(&worker, call, cursor, Some(permit), respond);
    });
}

/// Whether the reply is in key order, which needs no sorting.
pub(super) fn is_in_key_order(request: &RangeRequest) -> bool {
    request.sort_order == i32::from(SortOrder::None)
        || (request.sort_target == i32::from(SortTarget::Key) && request.sort_order == i32::from(SortOrder::Ascend))
}

fn advance_range(
    worker: &Rc<Worker>,
    call: Call,
    mut cursor: RangeCursor,
    permit: Option<OwnedSemaphorePermit>,
    respond: Responder,
) {
    match cursor.advance(RANGE_SLICE_BYTES) {
        Ok(Progress::Done) => reply_range(worker, call, Vec::new(), cursor.finish(), respond),
        Ok(progress) => {
            let worker = Rc::clone(worker);
            tokio::task::spawn_local(finish_range(worker, call, cursor, progress, permit, respond));
        }
        Err(error) => worker.finish(call.method, respond, Err(read_status(&error))),
    }
}

/// Answers a range that takes more than one slice: streams it if its length can be computed in advance, otherwise
/// collects it first.
async fn finish_range(
    worker: Rc<Worker>,
    call: Call,
    cursor: RangeCursor,
    progress: Progress,
    permit: Option<OwnedSemaphorePermit>,
    mut respond: Responder,
) {
    // A waiting range holds only one slice in memory. If all ran at once, each would hold most of its reply, and one
    // round of slices would take seconds.
    let permit = match permit {
        Some(permit) => permit,
        None => Arc::clone(&worker.long_ranges).acquire_owned().await.expect("the semaphore is never closed"),
    };
    if let (Progress::More, Some(rest)) = (progress, cursor.measure_rest())
        && let Some(rest_bytes) = measure(rest).await
    {
        drop(permit);
        return stream_range(&worker, call, cursor, rest_bytes, respond).await;
    }
    match collect_range(cursor, progress, &mut respond).await {
        Ok((pieces, last)) => reply_range(&worker, call, pieces, last, respond),
        Err(status) => worker.finish(call.method, respond, Err(status)),
    }
}

async fn measure(mut rest: RangeMeasurement) -> Option<usize> {
    while !rest.advance(MEASURE_SLICE_KEYS)? {
        tokio::task::yield_now().await;
    }
    Some(rest.bytes())
}

/// Streams a reply of known length slice by slice, at the client's pace. Memory holds one or two slices of it, and each
/// is sent while it is still in the CPU cache.
async fn stream_range(
    worker: &Rc<Worker>,
    call: Call,
    mut cursor: RangeCursor,
    rest_bytes: usize,
    mut respond: Responder,
) {
    let first = cursor.take_encoded();
    let mut head = begin_frame(64);
    worker.core.header(cursor.revision()).encode_field(&mut head);
    if let Err(error) = worker.check_auth_revision(&call) {
        return worker.finish(call.method, respond, Err(error.into()));
    }
    let message_bytes = head.len() - HEAD_BYTES + first.len() + rest_bytes;
    if message_bytes > MESSAGE_BYTES_MAX {
        return worker.finish(call.method, respond, Err(Status::message_too_large(message_bytes)));
    }
    let mut streamed = worker.begin_streamed(call.method, &mut respond, message_bytes);
    let Some(mut stream) = respond.stream() else { return };
    let mut left = message_bytes + HEAD_BYTES;
    let mut piece = finish_head(head, message_bytes);
    let mut next = Some(Bytes::from(first));
    loop {
        left = left.saturating_sub(piece.len());
        worker.core.metrics.client_sent_bytes_total.add(piece.len() as u64);
        if !streamed.send(&mut stream, piece).await {
            return;
        }
        piece = match next.take() {
            Some(piece) => piece,
            None => {
                // Let the connection's task send what it was given.
                tokio::task::yield_now().await;
                match cursor.advance(RANGE_SLICE_BYTES) {
                    Ok(Progress::More) => Bytes::from(cursor.take_encoded()),
                    Ok(progress) => break finish_stream(streamed, cursor, progress, stream, left).await,
                    Err(_) => break stream.reset(),
                }
            }
        };
    }
}

/// Sends the last slice of a streamed reply. If the reply does not have the announced length, the stream is reset: the
/// client already knows the length.
async fn finish_stream(
    mut streamed: StreamedCall<'_>,
    mut cursor: RangeCursor,
    progress: Progress,
    mut stream: StreamResponder,
    left: usize,
) {
    if matches!(progress, Progress::NeedsBackend) {
        let read = on_reader_pool(move || cursor.advance_with_backend().map(|()| cursor)).await;
        match read {
            Ok(Ok(finished)) => cursor = finished,
            Ok(Err(_)) | Err(_) => return stream.reset(),
        }
    }
    let rest = Bytes::from(cursor.finish().into_rest());
    if rest.len() != left {
        tracing::error!(
            announced = left,
            encoded = rest.len(),
            "a range reply differs from its announced length and was aborted; this is a bug, please report it"
        );
        return stream.reset();
    }
    streamed.record_success(rest.len());
    if streamed.send(&mut stream, rest).await {
        stream.finish(Ok(()));
    }
}

/// Reads the rest of a range in slices, so that other requests of the thread run in between. Values that are not in
/// memory are read on the reader pool. Returns the encoded keys so far, and the rest.
async fn collect_range(
    mut cursor: RangeCursor,
    mut progress: Progress,
    respond: &mut Responder,
) -> Result<(Vec<Bytes>, RangeReply), Status> {
    let mut pieces = Vec::new();
    loop {
        match progress {
            Progress::Done => return Ok((pieces, cursor.finish())),
            Progress::More => {
                let piece = cursor.take_encoded();
                if !piece.is_empty() {
                    pieces.push(Bytes::from(piece));
                }
                tokio::task::yield_now().await;
                progress = cursor.advance(RANGE_SLICE_BYTES).map_err(|error| read_status(&error))?;
            }
            Progress::NeedsBackend => {
                let read = move || (cursor.advance_slice_with_backend(BACKEND_SLICE_BYTES), cursor);
                let (advanced, rest) = timed_read(respond, read).await?;
                cursor = rest;
                progress = advanced.map_err(|error| read_status(&error))?;
            }
        }
    }
}

pub fn put(worker: &Rc<Worker>, call: Call, message: Bytes, respond: Responder) {
    let request: PutRequest = match decode(&message) {
        Ok(request) => request,
        Err(status) => return worker.finish(call.method, respond, Err(status)),
    };
    if let Err(error) = check_put(&request) {
        return worker.finish(call.method, respond, Err(error.into()));
    }
    let cost = put_cost(&request);
    if !worker.core.has_room(cost) {
        let permitted = worker.check_keys(&call, Access::Write, &request.key, &[]);
        return refuse_for_space(worker, call, cost, permitted, respond);
    }
    propose(worker, call, PUT_TAG, &canonical(&request, message), respond, false);
}

pub fn delete_range(worker: &Rc<Worker>, call: Call, message: Bytes, respond: Responder) {
    let request: DeleteRangeRequest = match decode(&message) {
        Ok(request) => request,
        Err(status) => return worker.finish(call.method, respond, Err(status)),
    };
    match check_delete_range(&request) {
        Ok(()) => propose(worker, call, DELETE_RANGE_TAG, &canonical(&request, message), respond, false),
        Err(error) => worker.finish(call.method, respond, Err(error.into())),
    }
}

pub fn txn(worker: &Rc<Worker>, call: Call, message: Bytes, mut respond: Responder) {
    let request: TxnRequest = match decode_txn(&message) {
        Ok(request) => request,
        // etcd counts each nesting level as an operation.
        Err(DecodeError::NestedTooDeeply) => {
            return worker.finish(call.method, respond, Err(EtcdError::TooManyOps.into()));
        }
        Err(DecodeError::Malformed(error)) => return worker.finish(call.method, respond, Err(malformed(&error))),
    };
    if let Err(error) = check_txn(&request, worker.core.config.max_txn_ops) {
        return worker.finish(call.method, respond, Err(error.into()));
    }
    if !is_read_only(&request) {
        let cost = txn_cost(&request);
        if !worker.core.has_room(cost) {
            let permitted = check_txn_permission(worker, &call, &request);
            return refuse_for_space(worker, call, cost, permitted, respond);
        }
        return propose(worker, call, TXN_TAG, &canonical_txn(&request, &message), respond, false);
    }
    respond.measure_as(RequestType::ReadOnlyTxn);
    if is_serializable_txn(&request) {
        return begin_read_only_txn(worker, call, request, respond);
    }
    worker.linearize(call.deadline, move |worker, waited, confirmed| {
        respond.note_confirmation(waited);
        match confirmed {
            Ok(()) => begin_read_only_txn(worker, call, request, respond),
            Err(status) => worker.finish(call.method, respond, Err(status)),
        }
    });
}

fn check_txn_permission(worker: &Worker, call: &Call, request: &TxnRequest) -> Result<(), EtcdError> {
    worker.auth().map_or(Ok(()), |auth| worker.reader.check_txn_permission(&auth, call.caller(), request))
}

fn begin_read_only_txn(worker: &Rc<Worker>, call: Call, request: TxnRequest, respond: Responder) {
    if let Err(error) = check_txn_permission(worker, &call, &request) {
        return worker.finish(call.method, respond, Err(error.into()));
    }
    let pending = worker.reader.read_only_txn(request);
    pending_reply::answer(worker, ReplyOwner::ReadOnly(call), pending, respond);
}

pub fn compact(worker: &Rc<Worker>, call: Call, message: Bytes, respond: Responder) {
    match decode::<CompactionRequest>(&message) {
        Ok(request) => {
            propose(worker, call, COMPACTION_TAG, &canonical(&request, message), respond, request.physical);
        }
        Err(status) => worker.finish(call.method, respond, Err(status)),
    }
}

/// The request as it goes into the log: only what this member understood of it. A field that is unknown here or occurs
/// twice could be read differently by a member of another release. Nearly always this is the original message.
fn canonical(request: &impl Message, message: Bytes) -> Bytes {
    if request.encoded_len() == message.len() { message } else { Bytes::from(request.encode_to_vec()) }
}

/// As [`canonical`], for a transaction. Comparing lengths is not enough if a comparison has a negative result or target
/// (which etcd does not define): re-encoding makes such a number longer, which could hide that an unknown field was
/// dropped.
fn canonical_txn(request: &TxnRequest, message: &Bytes) -> Bytes {
    if request.encoded_len() == message.len() && !has_odd_compare(request) {
        return message.clone();
    }
    let mut reversed = Vec::with_capacity(message.len());
    prepend_txn(request, &mut reversed);
    reversed.reverse();
    Bytes::from(reversed)
}

/// Encodes a transaction backwards, from its last byte to its first. Each length is then known when it is written, so
/// the work is linear. prost would measure the nested content again at every level.
fn prepend_txn(txn: &TxnRequest, reversed: &mut Vec<u8>) {
    const TXN: u8 = 4;
    for (field, ops) in [(3, &txn.failure), (2, &txn.success)] {
        for op in ops.iter().rev() {
            let end = reversed.len();
            if let Some(Request::RequestTxn(nested)) = &op.request {
                prepend_txn(nested, reversed);
                prepend_head(TXN, end, reversed);
            } else {
                reversed.extend(op.encode_to_vec().iter().rev());
            }
            prepend_head(field, end, reversed);
        }
    }
    for compare in txn.compare.iter().rev() {
        let end = reversed.len();
        reversed.extend(compare.encode_to_vec().iter().rev());
        prepend_head(1, end, reversed);
    }
}

/// Writes the number and length of a field whose content was written since `end`.
fn prepend_head(field: u8, end: usize, reversed: &mut Vec<u8>) {
    let mut head = vec![field << 3 | 2];
    prost::encoding::encode_varint((reversed.len() - end) as u64, &mut head);
    reversed.extend(head.iter().rev());
}

fn has_odd_compare(txn: &TxnRequest) -> bool {
    let is_nested_odd = |op: &RequestOp| matches!(&op.request, Some(Request::RequestTxn(txn)) if has_odd_compare(txn));
    txn.compare.iter().any(|compare| compare.result < 0 || compare.target < 0)
        || txn.success.iter().chain(&txn.failure).any(is_nested_odd)
}

/// Wraps an encoded request in an `InternalRaftRequest` and proposes it.
fn propose(worker: &Rc<Worker>, call: Call, tag: u8, message: &Bytes, respond: Responder, physical: bool) {
    let id = worker.core.ids.next_id();
    let kind = match call.method {
        GrpcMethod::Put => RequestKind::Put,
        GrpcMethod::DeleteRange => RequestKind::DeleteRange,
        GrpcMethod::Compact => RequestKind::Compaction,
        _ => RequestKind::Txn,
    };
    let meta = CallMeta { method: call.method, request_type: RequestType::Kind(kind), deadline: call.deadline };
    let data = wrap(tag, message, id, call.identity.as_ref());
    worker.propose(id, data, respond, &meta, physical);
}

/// Encodes an `InternalRaftRequest` with its header; `message` is the already encoded field `tag`.
pub fn wrap(tag: u8, message: &[u8], id: u64, identity: Option<&Identity>) -> Bytes {
    let caller = identity.map_or(Caller::NOBODY, Identity::caller);
    let mut data = Vec::with_capacity(message.len() + 48 + caller.user.len());
    data.push(tag);
    prost::encoding::encode_varint(message.len() as u64, &mut data);
    data.extend_from_slice(message);
    data.extend_from_slice(&HEADER_TAG);
    let varint_length = |number: u64| 1 + prost::encoding::encoded_len_varint(number);
    let mut header_length = varint_length(id);
    if !caller.user.is_empty() {
        header_length += varint_length(caller.user.len() as u64) + caller.user.len();
    }
    if caller.revision != 0 {
        header_length += varint_length(caller.revision);
    }
    prost::encoding::encode_varint(header_length as u64, &mut data);
    data.push(HEADER_ID_TAG);
    prost::encoding::encode_varint(id, &mut data);
    if !caller.user.is_empty() {
        data.push(HEADER_USERNAME_TAG);
        prost::encoding::encode_varint(caller.user.len() as u64, &mut data);
        data.extend_from_slice(caller.user.as_bytes());
    }
    if caller.revision != 0 {
        data.push(HEADER_AUTH_REVISION_TAG);
        prost::encoding::encode_varint(caller.revision, &mut data);
    }
    Bytes::from(data)
}

/// Refuses a request that exceeds the quota, after raising the NOSPACE alarm for the cluster, as etcd does. A caller
/// without write permission gets the permission error instead and raises no alarm.
fn refuse_for_space(worker: &Rc<Worker>, call: Call, cost: u64, permitted: Result<(), EtcdError>, respond: Responder) {
    if let Err(error) = permitted {
        return worker.finish(call.method, respond, Err(error.into()));
    }
    let worker = Rc::clone(worker);
    tokio::task::spawn_local(async move {
        raise_no_space(&worker.core, cost).await;
        worker.finish(call.method, respond, Err(EtcdError::NoSpace.into()));
    });
}

/// Proposes the NOSPACE alarm for this member, which has no space for a request of this cost.
pub(super) async fn raise_no_space(core: &crate::member::core::Core, cost: u64) {
    core.quota_alarm.note_refused(cost);
    if let Err(error) = core.propose(core.no_space_request()).await {
        tracing::warn!(error = %error, "failed to raise alarm");
    }
}

/// Sends a range reply: a small one as one frame, a large one in the pieces it was encoded in.
fn reply_range(worker: &Rc<Worker>, call: Call, mut pieces: Vec<Bytes>, last: RangeReply, mut respond: Responder) {
    if let Err(error) = worker.check_auth_revision(&call) {
        return worker.finish(call.method, respond, Err(error.into()));
    }
    if pieces.is_empty() && last.kvs.len() < SPLIT_REPLY_BYTES_MIN {
        return reply(worker, call, last.revision, &Reply::Range(last), respond);
    }
    respond.note_keys(last.count);
    let mut head = begin_frame(64);
    let header = worker.core.header(last.revision);
    let rest = last.split(&header, &mut head);
    pieces.push(Bytes::from(rest));
    let message_bytes = head.len() - HEAD_BYTES + pieces.iter().map(Bytes::len).sum::<usize>();
    if message_bytes > MESSAGE_BYTES_MAX {
        return worker.finish(call.method, respond, Err(Status::message_too_large(message_bytes)));
    }
    pieces.insert(0, finish_head(head, message_bytes));
    worker.finish_pieces(call.method, respond, pieces);
}

/// Sends the reply to a read.
fn reply(worker: &Rc<Worker>, call: Call, revision: i64, reply: &Reply, mut respond: Responder) {
    if let Err(error) = worker.check_auth_revision(&call) {
        return worker.finish(call.method, respond, Err(error.into()));
    }
    respond.note_reply(reply);
    let header = worker.core.header(revision);
    let mut frame = begin_frame(reply.encoded_len(&header));
    reply.encode(&header, &mut frame);
    worker.finish(call.method, respond, Ok(finish_frame(frame)));
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvorum_api::etcdserverpb::{InternalRaftRequest, RequestHeader};

    /// If a transaction's operation is set twice, some etcd releases merge both and others keep the last.
    #[test]
    fn the_log_gets_the_canonical_form() {
        let op = b"\x12\x03\x0a\x01k\x12\x03\x12\x01v";
        let txn = |compare: &[u8]| [&[0x0a, compare.len() as u8], compare, &[0x12, op.len() as u8], op].concat();
        // A 5-byte number that re-encodes to 10 bytes makes up for the dropped field.
        for (compare, is_as_long) in [(&b"\x1a\x01c"[..], false), (b"\x08\xff\xff\xff\xff\x0f\x7a\x01x", true)] {
            let message = Bytes::from(txn(compare));
            let request = decode_txn(&message).expect("the message decodes");
            assert_eq!(request.encoded_len() == message.len(), is_as_long);
            let logged = canonical_txn(&request, &message);
            assert_eq!(logged, request.encode_to_vec());
            assert_ne!(logged, message);
        }
        let put = |key: &'static str| Request::RequestPut(PutRequest { key: key.into(), ..PutRequest::default() });
        let op = |request| RequestOp { request: Some(request) };
        let compare = vec![kvorum_api::etcdserverpb::Compare { result: -1, ..Default::default() }, Default::default()];
        let mut nested = TxnRequest::default();
        for _ in 0..50 {
            let success = vec![op(put("a")), op(Request::RequestTxn(nested)), RequestOp::default()];
            nested = TxnRequest { compare: compare.clone(), success, failure: vec![op(put("b")), op(put("c"))] };
        }
        assert_eq!(canonical_txn(&nested, &Bytes::new()), nested.encode_to_vec());

        let plain = PutRequest { key: "k".into(), ..PutRequest::default() }.encode_to_vec();
        let message = Bytes::from(plain.clone());
        let request: PutRequest = decode(&message).expect("the message decodes");
        assert_eq!(canonical(&request, message.clone()).as_ptr(), message.as_ptr(), "the message is not copied");
        assert_eq!(canonical(&request, [&plain[..], b"\x1a\x01x"].concat().into()), plain);
    }

    #[test]
    fn wrapping_equals_encoding_the_whole_request() {
        let put = PutRequest { key: "a".into(), value: vec![7; 300].into(), ..PutRequest::default() };
        let id = 14_909_063_221_755_161_347;
        for (user, revision) in [("", 0), ("alice", 3), ("a".repeat(300).as_str(), 1 << 40), ("", 7)] {
            let whole = InternalRaftRequest {
                header: Some(RequestHeader { id, username: user.to_owned(), auth_revision: revision }),
                put: Some(put.clone()),
                ..InternalRaftRequest::default()
            };
            let identity = Identity { user: user.into(), revision };
            let wrapped = wrap(PUT_TAG, &put.encode_to_vec(), id, Some(&identity));
            assert_eq!(wrapped.as_ref(), whole.encode_to_vec(), "{user}");
        }
    }
}
