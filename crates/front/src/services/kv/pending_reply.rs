//! Replies that still need reads: from read-only transactions, from long ranges, and from applied entries that return
//! more than could be read at once. They are read in slices, so that the thread can serve other calls in between, and
//! are never completely in memory.

use bytes::Bytes;
use kvorum_admission::Charge;
use kvorum_api::EtcdError;
use kvorum_store::{PendingReply, Progress, ReplyPieces};

use super::store_reply::{ReplyOwner, StoreReply, break_off};
use crate::limits::{BACKEND_SLICE_BYTES, RANGE_SLICE_BYTES};
use crate::thread::{Turn, end_slice, on_reader_pool, timed_read};
use crate::transport::{Status, begin_frame, finish_head};

/// Reads and sends a reply: a short one immediately, others in their own task.
pub fn answer(reply: StoreReply, mut pending: PendingReply) {
    if reply.is_overloaded() {
        return reply.fail(EtcdError::RequestTooManyRequests.into());
    }
    match pending.advance(RANGE_SLICE_BYTES) {
        Ok(Progress::NeedsBackend) if reply.has_room(pending.held_bytes()) => {
            let held = reply.count_first_slice(pending.held_bytes());
            tokio::task::spawn_local(advance_with_backend(reply, pending, held));
        }
        Ok(progress) => continue_after_first_slice(reply, pending, progress),
        Err(error) => reply.fail_to_read(&error),
    }
}

async fn advance_with_backend(mut reply: StoreReply, mut pending: PendingReply, held: [Charge; 2]) {
    let read = reply.read_first_slice(move || {
        let progress = pending.advance_with_backend(RANGE_SLICE_BYTES);
        let bytes = pending.held_bytes();
        (progress.map(|progress| (progress, pending)), bytes)
    });
    let read = read.await;
    drop(held);
    match read {
        Ok(Some((progress, pending))) => continue_after_first_slice(reply, pending, progress),
        Ok(None) => {}
        Err(status) => reply.fail(status),
    }
}

fn continue_after_first_slice(reply: StoreReply, mut pending: PendingReply, progress: Progress) {
    if !reply.has_room(pending.held_bytes()) {
        pending.restart();
        return answer_later(reply, pending, Progress::More);
    }
    let revision = pending.revision();
    match pending.into_short_reply() {
        Ok(short) => reply.send(revision, &short),
        Err(pending) => answer_later(reply, pending, progress),
    }
}

/// Reads and sends a reply in a task of its own.
pub fn answer_later(reply: StoreReply, pending: PendingReply, progress: Progress) {
    let held = reply.count_first_slice(pending.held_bytes());
    tokio::task::spawn_local(finish(reply, pending, progress, held));
}

async fn finish(mut reply: StoreReply, pending: PendingReply, progress: Progress, held: [Charge; 2]) {
    let Some(turn) = reply.turn().await else { return };
    // Its own bytes are no reason to refuse a reply.
    drop(held);
    if reply.is_overloaded() {
        return reply.fail(EtcdError::RequestTooManyRequests.into());
    }
    read_and_send(reply, pending, progress, turn).await;
}

/// Finishes a reply that has its turn to be read.
pub async fn read_and_send(mut reply: StoreReply, pending: PendingReply, progress: Progress, turn: Turn) {
    let mut pending = match read(&mut reply, pending, progress).await {
        Ok(Some(pending)) => pending,
        Ok(None) => return,
        Err(status) => return reply.fail(status),
    };
    let first_bytes = (pending.held_bytes() - pending.sort_bytes()).max(pending.found_bytes().min(BACKEND_SLICE_BYTES));
    if reply.respond.account().is_at_cap() || !reply.has_room(first_bytes) {
        pending.forget_results();
    }
    let _sort = reply.count(pending.held_bytes() - pending.kept_bytes());
    let kept_bytes = pending.kept_bytes();
    drop(turn);
    let revision = pending.revision();
    match pending.into_short_reply() {
        Ok(short) => reply.send(revision, &short),
        Err(pending) => {
            let pieces = pending.into_pieces(&reply.context.core.header(revision));
            stream(reply, pieces, kept_bytes, first_bytes).await;
        }
    }
}

/// Does all reads, which determines the length of the reply. `None` if the client disconnected.
async fn read(
    reply: &mut StoreReply,
    mut pending: PendingReply,
    mut progress: Progress,
) -> Result<Option<PendingReply>, Status> {
    let mut held = reply.count(pending.held_bytes());
    loop {
        progress = match progress {
            Progress::Done => return Ok(Some(pending)),
            Progress::More => {
                end_slice().await;
                pending.advance(RANGE_SLICE_BYTES).map_err(|error| reply.owner.status(&error))?
            }
            Progress::NeedsBackend => {
                let read = move || (pending.advance_with_backend(BACKEND_SLICE_BYTES), pending);
                let (progress, rest) = timed_read(&mut reply.respond, on_reader_pool(read)).await?;
                pending = rest;
                progress.map_err(|error| reply.owner.status(&error))?
            }
        };
        if !reply.should_continue(pending.found_bytes())? {
            return Ok(None);
        }
        held.set(pending.held_bytes());
        reply.check_sort(&held, pending.sort_bytes())?;
    }
}

/// Streams a long reply at the client's pace. Kept results come with a grant of `first_bytes`. That grant lasts until
/// they are sent, because a wait for another would leave them uncounted.
async fn stream(reply: StoreReply, mut pieces: ReplyPieces, kept_bytes: usize, first_bytes: usize) {
    let message_bytes = pieces.bytes();
    let is_read_only = matches!(reply.owner, ReplyOwner::ReadOnly(_));
    let granted_bytes = if kept_bytes > 0 { first_bytes } else { 0 };
    let Some((mut streamed, mut stream)) = reply.stream(message_bytes, granted_bytes) else { return };
    let mut piece = finish_head(begin_frame(0), message_bytes);
    let mut progress = Progress::More;
    while progress != Progress::Done {
        if !streamed.send(&mut stream, piece).await {
            return;
        }
        // Even a slice from memory may be one large value.
        if message_bytes - streamed.left < kept_bytes {
            end_slice().await;
        } else if !streamed.reserve(&mut stream, BACKEND_SLICE_BYTES).await {
            return;
        }
        let advanced = if progress == Progress::NeedsBackend {
            let read = on_reader_pool(move || (pieces.advance(BACKEND_SLICE_BYTES, true), pieces));
            let Ok((advanced, rest)) = streamed.slice.hold_during(read).await else { return stream.reset() };
            pieces = rest;
            advanced
        } else {
            pieces.advance(RANGE_SLICE_BYTES, false)
        };
        progress = match advanced {
            Ok(progress) => progress,
            Err(error) => return break_off(stream, is_read_only, &error),
        };
        piece = Bytes::from(pieces.take());
    }
    streamed.finish(stream, piece).await;
}
