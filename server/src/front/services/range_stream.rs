//! `KV.RangeStream`: sends a range in pieces, so that neither side holds all of it in memory. All pieces are of one
//! revision; header, count and `more` come with the last (etcd 3.7, `v3rpc/key.go`). Pieces are limited by bytes here;
//! etcd's by a growing number of keys.

use std::rc::Rc;

use bytes::Bytes;
use kvorum_api::etcdserverpb::RangeRequest;
use kvorum_api::{Code, EtcdError};
use kvorum_store::{Access, Progress, RangeCursor, Reply, check_range};

use super::kv::range_reply::is_in_key_order;
use crate::front::thread::{CallContext, ServerStream, StreamAborted, linearize, on_reader_pool, read_status};
use crate::front::transport::{
    BufferedBytes, Call, MessageReader, Responder, Slice, Status, begin_frame, finish_frame,
};
use crate::limits::RANGE_SLICE_BYTES;

/// `RangeStreamResponse.range_response` (field 1, length-delimited).
const RANGE_RESPONSE_TAG: u8 = 1 << 3 | 2;

pub async fn serve(context: &CallContext, call: &Call, mut messages: MessageReader, respond: Responder) {
    let cursor = match begin(context, call, &mut messages).await {
        Ok(cursor) => cursor,
        Err(status) => return respond.fail(&status),
    };
    let buffered = Rc::clone(respond.buffered());
    if buffered.is_full() {
        return respond.fail(&EtcdError::RequestTooManyRequests.into());
    }
    let Some(mut stream) = ServerStream::open(&context.replies, call, respond) else { return };
    let sent = send(context, call, cursor, &mut stream, &buffered).await;
    stream.end(sent);
}

async fn begin(context: &CallContext, call: &Call, messages: &mut MessageReader) -> Result<RangeCursor, Status> {
    let request = &messages.request::<RangeRequest>().await?;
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
    buffered: &Rc<BufferedBytes>,
) -> Result<(), StreamAborted> {
    let mut slice = stream.unless_aborted(Slice::reserve(buffered, RANGE_SLICE_BYTES)).await?;
    let mut progress = cursor.advance(RANGE_SLICE_BYTES).map_err(|error| read_status(&error))?;
    loop {
        let piece = match progress {
            Progress::Done => break,
            Progress::More => cursor.take_encoded(),
            Progress::NeedsBackend => {
                let read = on_reader_pool(move || (cursor.advance_slice_with_backend(RANGE_SLICE_BYTES), cursor));
                let (advanced, rest) = stream.unless_aborted(read).await??;
                progress = advanced.map_err(|error| read_status(&error))?;
                cursor = rest;
                continue;
            }
        };
        if !piece.is_empty() {
            let message = frame(&piece);
            drop(piece);
            slice.bytes.set(message.len());
            stream.send(message).await?;
        }
        drop(slice);
        slice = stream.unless_aborted(Slice::reserve(buffered, RANGE_SLICE_BYTES)).await?;
        progress = cursor.advance(RANGE_SLICE_BYTES).map_err(|error| read_status(&error))?;
    }
    let last = cursor.finish();
    context.callers.check_auth_revision(call)?;
    let header = context.core.header(last.revision);
    let reply = Reply::Range(last);
    let mut message = Vec::with_capacity(reply.encoded_len(&header));
    reply.encode(&header, &mut message);
    let framed = frame(&message);
    drop((reply, message));
    slice.bytes.set(framed.len());
    stream.send(framed).await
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
