//! `KV.RangeStream`: sends a range in pieces, so that neither side holds all of it in memory. All pieces are of one
//! revision; header, count and `more` come with the last (etcd 3.7, `v3rpc/key.go`). Pieces are limited by bytes here;
//! etcd's by a growing number of keys.

use std::rc::Rc;

use bytes::Bytes;
use kvorum_admission::{Account, Charge, Purpose};
use kvorum_api::etcdserverpb::RangeRequest;
use kvorum_api::{Code, EtcdError};
use kvorum_store::{Access, Progress, RangeCursor, ReadError, Reply, check_range};

use super::kv::range_reply::is_in_key_order;
use crate::limits::{BACKEND_SLICE_BYTES, RANGE_SLICE_BYTES};
use crate::thread::{CallContext, ServerStream, StreamAborted, linearize, next_slice, on_reader_pool, read_status};
use crate::transport::{Call, MessageReader, Responder, Status, begin_frame, finish_frame};

/// `RangeStreamResponse.range_response` (field 1, length-delimited).
const RANGE_RESPONSE_TAG: u8 = 1 << 3 | 2;

pub async fn serve(context: &CallContext, call: &Call, mut messages: MessageReader, respond: Responder) {
    let account = Rc::clone(respond.account());
    let mut keys = account.charge(Purpose::Call, 0);
    let cursor = match begin(context, call, &mut messages, &mut keys).await {
        Ok(cursor) => cursor,
        Err(status) => return respond.fail(&status),
    };
    if account.is_full() {
        return respond.fail(&EtcdError::RequestTooManyRequests.into());
    }
    let Some(mut stream) = ServerStream::open(&context.replies, call, respond) else { return };
    let sent = send(context, call, cursor, &mut stream, &account).await;
    stream.end(sent);
}

/// `keys` is set to the size of the range's bounds, which stay in memory until the stream ends.
async fn begin(
    context: &CallContext,
    call: &Call,
    messages: &mut MessageReader,
    keys: &mut Charge,
) -> Result<RangeCursor, Status> {
    let request = &messages.request::<RangeRequest>().await?;
    keys.set(request.key.len() + request.range_end.len());
    check_range(request)?;
    if !is_in_key_order(request) {
        return Err(Status::new(Code::Unimplemented, "RangeStream does not support custom sort orders"));
    }
    let filters =
        [request.min_mod_revision, request.max_mod_revision, request.min_create_revision, request.max_create_revision];
    if filters.iter().any(|&revision| revision != 0) {
        return Err(Status::new(Code::Unimplemented, "RangeStream does not support revision filters"));
    }
    if !request.serializable {
        linearize(&context.core).await?;
    }
    context.callers.check_keys(call, Access::Read, &request.key, &request.range_end)?;
    context.core.reader.range(request).map_err(|error| read_status(&error))
}

async fn send(
    context: &CallContext,
    call: &Call,
    mut cursor: RangeCursor,
    stream: &mut ServerStream<'_>,
    account: &Rc<Account>,
) -> Result<(), StreamAborted> {
    let mut progress = Progress::More;
    let mut slice = account.charge(Purpose::Transfer, 0);
    while progress != Progress::Done {
        let needs_backend = progress == Progress::NeedsBackend;
        let expected_bytes = if needs_backend { BACKEND_SLICE_BYTES } else { RANGE_SLICE_BYTES };
        stream.unless_aborted(next_slice(&mut slice, expected_bytes)).await?;
        let read;
        (read, cursor) = match needs_backend {
            true => {
                let reading = on_reader_pool(move || (read_slice(&mut cursor, true), cursor));
                stream.unless_aborted(slice.hold_during(reading)).await??
            }
            false => (read_slice(&mut cursor, false), cursor),
        };

        let messages;
        (messages, progress) = read.map_err(|error| read_status(&error))?;
        slice.set(slice.bytes().max(messages.iter().map(Bytes::len).sum::<usize>() + cursor.encoded_len()));
        for message in messages {
            stream.send(message).await?;
        }
    }

    let last = cursor.finish();
    context.callers.check_auth_revision(call)?;
    let header = context.core.header(last.revision);
    let reply = Reply::Range(last);
    let mut message = Vec::with_capacity(reply.encoded_len(&header));
    reply.encode(&header, &mut message);
    let framed = frame(&message);
    drop((reply, message));
    slice.set(framed.len());
    stream.send(framed).await
}

/// Reads the next messages, but leaves the keys of the last one in the cursor. With the backend, it reads several,
/// because the change of threads costs as much as one message.
fn read_slice(cursor: &mut RangeCursor, use_backend: bool) -> Result<(Vec<Bytes>, Progress), ReadError> {
    let mut messages = Vec::new();
    let mut budget_bytes = if use_backend { BACKEND_SLICE_BYTES } else { RANGE_SLICE_BYTES };
    while budget_bytes > 0 {
        let progress = match use_backend {
            true => cursor.advance_slice_with_backend(RANGE_SLICE_BYTES)?,
            false => cursor.advance(RANGE_SLICE_BYTES)?,
        };
        if progress != Progress::More {
            return Ok((messages, progress));
        }

        let piece = cursor.take_encoded();
        budget_bytes = budget_bytes.saturating_sub(piece.len().max(RANGE_SLICE_BYTES));
        messages.extend((!piece.is_empty()).then(|| frame(&piece)));
    }
    Ok((messages, Progress::More))
}

/// Wraps an encoded `RangeResponse` in a `RangeStreamResponse` frame. A part of a response's keys is itself a valid
/// `RangeResponse`.
fn frame(response: &[u8]) -> Bytes {
    let mut frame = begin_frame(response.len() + 8);
    frame.push(RANGE_RESPONSE_TAG);
    prost::encoding::encode_varint(response.len() as u64, &mut frame);
    frame.extend_from_slice(response);
    finish_frame(frame)
}
