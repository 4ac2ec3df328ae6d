//! Reads a range and sends its reply: a short one immediately, a long one in slices.

use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use kvorum_api::etcdserverpb::RangeRequest;
use kvorum_api::etcdserverpb::range_request::{SortOrder, SortTarget};
use kvorum_store::{Access, Progress, RangeCursor, RangeMeasurement, RangeReply, Reply};
use tokio::sync::OwnedSemaphorePermit;

use crate::front::thread::reader_pool::{on_reader_pool, read_status, timed_read};
use crate::front::transport::call::Call;
use crate::front::transport::grpc::{
    HEAD_BYTES, MESSAGE_BYTES_MAX, Responder, Status, StreamResponder, begin_frame, finish_frame, finish_head,
};
use crate::front::worker::{StreamedCall, Worker};
use crate::limits::{BACKEND_SLICE_BYTES, MEASURE_SLICE_KEYS, RANGE_SLICE_BYTES, SPLIT_REPLY_BYTES_MIN};

pub fn begin_range(worker: &Rc<Worker>, call: Call, request: &RangeRequest, respond: Responder) {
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
pub fn is_in_key_order(request: &RangeRequest) -> bool {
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
