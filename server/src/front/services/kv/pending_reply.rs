//! Replies that still need reads: from read-only transactions, and from applied entries that return more than could be
//! read at once. They are read in slices, so that the thread can serve other calls in between, and are never completely
//! in memory.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use kvorum_api::{Code, EtcdError, GrpcMethod};
use kvorum_store::{PendingReply, Progress, ReadError, Reply, ReplyPieces};

use crate::front::thread::reader_pool::{on_reader_pool, read_status, timed_read};
use crate::front::transport::call::Call;
use crate::front::transport::grpc::{
    HEAD_BYTES, MESSAGE_BYTES_MAX, Responder, Status, begin_frame, finish_frame, finish_head,
};
use crate::front::worker::Worker;
use crate::limits::{BACKEND_SLICE_BYTES, RANGE_SLICE_BYTES};

/// The call that a pending reply belongs to.
pub enum ReplyOwner {
    /// A write whose entry is applied, even if its reply fails. It never gets DEADLINE_EXCEEDED, after which Go's
    /// client repeats even a transaction.
    AppliedEntry { method: GrpcMethod, deadline: Instant },
    /// A read-only call. Its permissions are checked again at the end.
    ReadOnly(Call),
}

impl ReplyOwner {
    fn method(&self) -> GrpcMethod {
        match self {
            Self::AppliedEntry { method, .. } => *method,
            Self::ReadOnly(call) => call.method,
        }
    }

    fn deadline(&self) -> Option<Instant> {
        match self {
            Self::AppliedEntry { deadline, .. } => Some(*deadline),
            Self::ReadOnly(call) => call.deadline,
        }
    }

    fn timeout_error(&self) -> Status {
        match self {
            Self::AppliedEntry { .. } => EtcdError::Timeout.into(),
            Self::ReadOnly(_) => Status::deadline_exceeded(),
        }
    }

    fn check_auth_revision(&self, worker: &Worker) -> Result<(), EtcdError> {
        match self {
            Self::AppliedEntry { .. } => Ok(()),
            Self::ReadOnly(call) => worker.check_auth_revision(call),
        }
    }

    fn status(&self, error: &ReadError) -> Status {
        match self {
            Self::AppliedEntry { .. } => {
                Status::new(Code::Unknown, format!("the request was applied, but its reply could not be read: {error}"))
            }
            Self::ReadOnly(_) => read_status(error),
        }
    }
}

/// Reads and sends a reply: a short one immediately, others in their own task.
pub fn answer(worker: &Rc<Worker>, owner: ReplyOwner, mut pending: PendingReply, respond: Responder) {
    let progress = match pending.advance(RANGE_SLICE_BYTES) {
        Ok(progress) => progress,
        Err(error) => return worker.finish(owner.method(), respond, Err(owner.status(&error))),
    };
    let revision = pending.revision();
    match pending.into_short_reply() {
        Ok(reply) => answer_short(worker, &owner, revision, &reply, respond),
        Err(pending) => drop(tokio::task::spawn_local(finish(Rc::clone(worker), owner, pending, progress, respond))),
    }
}

fn answer_short(worker: &Worker, owner: &ReplyOwner, revision: i64, reply: &Reply, mut respond: Responder) {
    if let Err(error) = owner.check_auth_revision(worker) {
        return worker.finish(owner.method(), respond, Err(error.into()));
    }
    respond.note_reply(reply);
    let header = worker.core.header(revision);
    let mut frame = begin_frame(reply.encoded_len(&header));
    reply.encode(&header, &mut frame);
    worker.finish(owner.method(), respond, Ok(finish_frame(frame)));
}

async fn finish(
    worker: Rc<Worker>,
    owner: ReplyOwner,
    pending: PendingReply,
    progress: Progress,
    mut respond: Responder,
) {
    let permit = Arc::clone(&worker.long_ranges).acquire_owned().await.expect("the semaphore is never closed");
    let pending = match read(&worker, &owner, pending, progress, &mut respond).await {
        Ok(Some(pending)) => pending,
        Ok(None) => return,
        Err(status) => return worker.finish(owner.method(), respond, Err(status)),
    };
    drop(permit);
    let revision = pending.revision();
    match pending.into_short_reply() {
        Ok(reply) => answer_short(&worker, &owner, revision, &reply, respond),
        Err(pending) => {
            let pieces = pending.into_pieces(&worker.core.header(revision));
            stream(&worker, &owner, pieces, respond).await;
        }
    }
}

/// Does all reads, which determines the length of the reply. `None` if the client disconnected.
async fn read(
    worker: &Worker,
    owner: &ReplyOwner,
    mut pending: PendingReply,
    mut progress: Progress,
    respond: &mut Responder,
) -> Result<Option<PendingReply>, Status> {
    loop {
        progress = match progress {
            Progress::Done => return Ok(Some(pending)),
            Progress::More => {
                tokio::task::yield_now().await;
                pending.advance(RANGE_SLICE_BYTES).map_err(|error| owner.status(&error))?
            }
            Progress::NeedsBackend => {
                let read = move || (pending.advance_with_backend(BACKEND_SLICE_BYTES), pending);
                let (progress, rest) = timed_read(respond, read).await?;
                pending = rest;
                progress.map_err(|error| owner.status(&error))?
            }
        };
        if respond.is_abandoned() {
            return Ok(None);
        }
        if owner.deadline().is_some_and(|deadline| deadline <= Instant::now()) {
            return Err(owner.timeout_error());
        }
        if worker.core.is_stopping() {
            return Err(EtcdError::Stopped.into());
        }
        if pending.found_bytes() > MESSAGE_BYTES_MAX {
            return Err(Status::message_too_large(pending.found_bytes()));
        }
    }
}

/// Streams a long reply at the client's pace. If it does not have the announced length, the stream is reset.
async fn stream(worker: &Worker, owner: &ReplyOwner, mut pieces: ReplyPieces, mut respond: Responder) {
    if let Err(error) = owner.check_auth_revision(worker) {
        return worker.finish(owner.method(), respond, Err(error.into()));
    }
    let message_bytes = pieces.bytes();
    if message_bytes > MESSAGE_BYTES_MAX {
        return worker.finish(owner.method(), respond, Err(Status::message_too_large(message_bytes)));
    }
    let mut streamed = worker.begin_streamed(owner.method(), &mut respond, message_bytes);
    let Some(mut stream) = respond.stream() else { return };
    let mut piece = finish_head(begin_frame(0), message_bytes);
    let mut left = message_bytes + HEAD_BYTES;
    let mut progress = Progress::More;
    loop {
        left = left.saturating_sub(piece.len());
        worker.core.metrics.client_sent_bytes_total.add(piece.len() as u64);
        if !streamed.send(&mut stream, piece).await {
            return;
        }
        if progress == Progress::Done {
            break;
        }
        // Let the connection's task send what it was given.
        tokio::task::yield_now().await;
        let advanced = if progress == Progress::NeedsBackend {
            let read = on_reader_pool(move || (pieces.advance(BACKEND_SLICE_BYTES, true), pieces)).await;
            let Ok((advanced, rest)) = read else { return stream.reset() };
            pieces = rest;
            advanced
        } else {
            pieces.advance(RANGE_SLICE_BYTES, false)
        };
        let Ok(advanced) = advanced else { return stream.reset() };
        progress = advanced;
        piece = Bytes::from(pieces.take());
    }
    if left > 0 {
        tracing::error!(
            announced = message_bytes,
            missing = left,
            "a reply is shorter than announced and was aborted; this is a bug, please report it"
        );
        return stream.reset();
    }
    streamed.record_success(0);
    stream.finish(Ok(()));
}
