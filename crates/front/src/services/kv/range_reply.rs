//! Reads a range and sends its reply: a short one immediately, a long one in slices.

use bytes::Bytes;
use kvorum_admission::{Charge, Pool};
use kvorum_api::EtcdError;
use kvorum_api::etcdserverpb::RangeRequest;
use kvorum_api::etcdserverpb::range_request::{SortOrder, SortTarget};
use kvorum_store::{PendingReply, Progress, RangeCursor, RangeMeasurement, RangeReply};

use super::pending_reply;
use super::store_reply::{StoreReply, break_off};
use crate::limits::{
    BACKEND_SLICE_BYTES, COLLECTED_RANGE_BYTES_MAX, LONG_RANGES_PER_THREAD, MEASURE_SLICE_KEYS, RANGE_SLICE_BYTES,
};
use crate::thread::{Turn, end_slice, on_reader_pool, read_status, timed_read};
use crate::transport::{HEAD_BYTES, Status, begin_frame, finish_head};

pub fn answer(mut reply: StoreReply, request: &RangeRequest) {
    let cursor = match reply.context.core.reader.range(request) {
        Ok(cursor) => cursor,
        Err(error) => return reply.fail_to_read(&error),
    };
    // A sorted reply is completely in memory before its first slice is sent, so it needs a turn from the start.
    if request.range_end.is_empty() || is_in_key_order(request) {
        return advance(reply, request, cursor, None);
    }
    if let Some(turn) = reply.context.replies.long_turns.try_take() {
        return advance(reply, request, cursor, Some(turn));
    }
    let request = request.clone();
    tokio::task::spawn_local(async move {
        let Some(turn) = reply.turn().await else { return };
        advance(reply, &request, cursor, Some(turn));
    });
}

/// Whether the reply is in key order, which needs no sorting.
pub fn is_in_key_order(request: &RangeRequest) -> bool {
    request.sort_order == i32::from(SortOrder::None)
        || (request.sort_target == i32::from(SortTarget::Key) && request.sort_order == i32::from(SortOrder::Ascend))
}

fn advance(reply: StoreReply, request: &RangeRequest, mut cursor: RangeCursor, turn: Option<Turn>) {
    if reply.is_overloaded() {
        return reply.fail(EtcdError::RequestTooManyRequests.into());
    }
    match cursor.advance(RANGE_SLICE_BYTES) {
        Ok(Progress::NeedsBackend) if turn.is_none() && reply.has_room(cursor.encoded_len()) => {
            let held = reply.count_first_slice(cursor.encoded_len());
            tokio::task::spawn_local(advance_with_backend(reply, request.clone(), cursor, held));
        }
        Ok(progress) => continue_after_first_slice(reply, request, cursor, progress, turn),
        Err(error) => reply.fail_to_read(&error),
    }
}

async fn advance_with_backend(
    mut reply: StoreReply,
    request: RangeRequest,
    mut cursor: RangeCursor,
    held: [Charge; 2],
) {
    let read = reply.read_first_slice(move || {
        let progress = cursor.advance_slice_with_backend(RANGE_SLICE_BYTES);
        let bytes = cursor.encoded_len();
        (progress.map(|progress| (progress, cursor)), bytes)
    });
    let read = read.await;
    drop(held);
    match read {
        Ok(Some((progress, cursor))) => continue_after_first_slice(reply, &request, cursor, progress, None),
        Ok(None) => {}
        Err(status) => reply.fail(status),
    }
}

#[inline]
fn continue_after_first_slice(
    reply: StoreReply,
    request: &RangeRequest,
    cursor: RangeCursor,
    progress: Progress,
    turn: Option<Turn>,
) {
    if !reply.has_room(cursor.encoded_len()) {
        answer_in_turn(reply, request.clone());
    } else if progress == Progress::Done {
        reply.send_range(Vec::new(), cursor.finish());
    } else {
        let first_slice = reply.count_first_slice(cursor.encoded_len() + cursor.sort_peak_bytes());
        tokio::task::spawn_local(finish(reply, request.clone(), cursor, progress, turn, first_slice));
    }
}

/// Begins a range again whose reply has found no room.
#[cold]
fn answer_in_turn(reply: StoreReply, request: RangeRequest) {
    let pending = reply.context.core.reader.pending_range(request);
    pending_reply::answer_later(reply, pending, Progress::More);
}

/// Answers a range that takes more than one slice: streams it if its length can be computed in advance, otherwise
/// collects it first, unless it turns out too long for that.
async fn finish(
    mut reply: StoreReply,
    request: RangeRequest,
    cursor: RangeCursor,
    progress: Progress,
    turn: Option<Turn>,
    first_slice: [Charge; 2],
) {
    // A waiting range holds only one slice in memory. If all ran at once, each would hold most of its reply, and one
    // round of slices would take seconds.
    let turn = match turn {
        None => reply.turn().await,
        taken => taken,
    };
    let Some(turn) = turn else { return };

    if let (Progress::More, Some(rest)) = (progress, cursor.measure_rest())
        && let Some(rest_bytes) = measure(&mut reply, rest).await
    {
        drop((turn, first_slice));
        return stream(reply, cursor, rest_bytes).await;
    }

    drop(first_slice);
    match collect_range(&mut reply, cursor, progress).await {
        Ok(Collected::NoRoom) => answer_in_turn(reply, request),
        Ok(Collected::Whole(pieces, last)) => reply.send_range(pieces.into_iter().map(Bytes::from).collect(), last),
        Ok(Collected::TooLong(pieces, cursor)) => {
            let pending = PendingReply::of_range(cursor, pieces, request);
            pending_reply::read_and_send(reply, pending, Progress::More, turn).await;
        }
        Ok(Collected::Abandoned) => {}
        Err(status) => reply.fail(status),
    }
}

/// The length of the rest of the reply. `None` if a value is not in memory, or if the call must end, which
/// [`collect_range`] then does.
async fn measure(reply: &mut StoreReply, mut rest: RangeMeasurement) -> Option<usize> {
    while !rest.advance(MEASURE_SLICE_KEYS)? {
        end_slice().await;
        if !reply.should_continue(0).unwrap_or(false) {
            return None;
        }
    }
    Some(rest.bytes())
}

/// Streams a reply of known length slice by slice, at the client's pace. Memory holds one or two slices of it, and each
/// is sent while it is still in the CPU cache.
async fn stream(reply: StoreReply, mut cursor: RangeCursor, rest_bytes: usize) {
    let first = cursor.take_encoded();
    let mut head = begin_frame(64);
    reply.context.core.header(cursor.revision()).encode_field(&mut head);
    let message_bytes = head.len() - HEAD_BYTES + first.len() + rest_bytes;
    let Some((mut streamed, mut stream)) = reply.stream(message_bytes, first.len()) else { return };
    for piece in [finish_head(head, message_bytes), Bytes::from(first)] {
        if !streamed.send(&mut stream, piece).await {
            return;
        }
    }

    let mut progress = Progress::More;
    loop {
        // A value that was in memory when the reply was measured may have been overwritten since.
        let needs_backend = progress == Progress::NeedsBackend;
        if !streamed.reserve(&mut stream, if needs_backend { BACKEND_SLICE_BYTES } else { RANGE_SLICE_BYTES }).await {
            return;
        }
        let advanced = if needs_backend {
            let read = on_reader_pool(move || (cursor.advance_slice_with_backend(BACKEND_SLICE_BYTES), cursor));
            let Ok((advanced, rest)) = streamed.slice.hold_during(read).await else { return stream.reset() };
            cursor = rest;
            advanced
        } else {
            cursor.advance(RANGE_SLICE_BYTES)
        };

        progress = match advanced {
            Ok(Progress::Done) => return streamed.finish(stream, cursor.finish().into_rest().into()).await,
            Ok(progress) => progress,
            Err(error) => return break_off(stream, true, &error),
        };
        if !streamed.send(&mut stream, Bytes::from(cursor.take_encoded())).await {
            return;
        }
    }
}

enum Collected {
    /// The encoded keys of the first slices, and the rest of the reply.
    Whole(Vec<Vec<u8>>, RangeReply),
    TooLong(Vec<Vec<u8>>, RangeCursor),
    NoRoom,
    /// The client has gone.
    Abandoned,
}

/// Reads the rest of a range in slices, so that other requests of the thread run in between. Values that are not in
/// memory are read on the reader pool.
async fn collect_range(
    reply: &mut StoreReply,
    mut cursor: RangeCursor,
    mut progress: Progress,
) -> Result<Collected, Status> {
    // The ranges that are being collected have no grants, but together they must fit into the room for grants.
    let share = reply.context.core.budget.room_per_thread(Pool::Memory) / LONG_RANGES_PER_THREAD;
    let collected_bytes_max = share.clamp(RANGE_SLICE_BYTES, COLLECTED_RANGE_BYTES_MAX);

    let mut held = reply.count(0);
    let mut pieces = Vec::new();
    let mut pieces_bytes = 0;
    while reply.should_continue(cursor.sort_value_bytes().max(pieces_bytes + cursor.encoded_len()))? {
        let reply_bytes = pieces_bytes + cursor.encoded_len();
        held.set(reply_bytes + cursor.sort_peak_bytes());
        reply.check_sort(&held, cursor.sort_peak_bytes())?;

        let has_room = reply.has_room(reply_bytes);
        let may_grow = has_room && !reply.respond.account().is_at_cap();
        let bytes_max = if may_grow { collected_bytes_max } else { RANGE_SLICE_BYTES };
        match progress {
            Progress::Done if !has_room => return Ok(Collected::NoRoom),
            Progress::Done => return Ok(Collected::Whole(pieces, cursor.finish())),
            _ if reply_bytes > bytes_max => {
                return Ok(Collected::TooLong(pieces, cursor));
            }
            Progress::More => {
                let piece = cursor.take_encoded();
                if !piece.is_empty() {
                    pieces_bytes += piece.len();
                    pieces.push(piece);
                }
                end_slice().await;
                progress = cursor.advance(RANGE_SLICE_BYTES).map_err(|error| read_status(&error))?;
            }
            Progress::NeedsBackend => {
                let read = move || (cursor.advance_slice_with_backend(BACKEND_SLICE_BYTES), cursor);
                let (advanced, rest) = timed_read(&mut reply.respond, on_reader_pool(read)).await?;
                cursor = rest;
                progress = advanced.map_err(|error| read_status(&error))?;
            }
        }
    }
    Ok(Collected::Abandoned)
}
