//! `Maintenance.Snapshot`: streams the database as blobs; the last blob is its SHA-256.
//!
//! A snapshot has every write that was acknowledged before the call, unless the caller asks for this member's own copy.

use std::time::Instant;

use bytes::Bytes;
use kvorum_api::etcdserverpb::{ResponseHeader, SnapshotResponse};
use kvorum_api::{Code, EtcdError, SnapshotOptions};
use kvorum_disk::bolt::snapshot::RunningDigest;
use kvorum_member::SNAPSHOT_BLOB_BYTES;
use kvorum_member::core::Core;
use kvorum_member::core::outages::Outage;
use kvorum_member::storage::{CopyEvent, Databases};
use kvorum_store::Member;
use kvorum_telemetry::progress::TaskKind;

use crate::thread::{Replies, ServerStream, StreamAborted};
use crate::transport::{Call, MessageReader, Responder, Status, frame_of};

pub async fn serve(
    core: &Core,
    databases: &Databases,
    replies: &Replies,
    call: &Call,
    mut messages: MessageReader,
    respond: Responder,
) {
    let options: SnapshotOptions = match messages.request_with(prost::Message::decode).await {
        Ok(options) => options,
        Err(status) => return respond.fail(&status),
    };
    let Some(mut stream) = ServerStream::open(replies, call, respond) else { return };
    let began = Instant::now();
    let sent = send(core, databases, options, &mut stream).await;
    core.metrics.backend_snapshot_seconds.observe_duration(began.elapsed());
    stream.end(sent);
}

fn aborted(code: Code, reason: String) -> StreamAborted {
    tracing::warn!(reason, "aborted sending a database snapshot to a client");
    Status::new(code, reason).into()
}

/// Waits until this member has applied every acknowledged write.
async fn catch_up(core: &Core) -> Result<(), Status> {
    let confirmation = async {
        loop {
            match core.linearize().await {
                Err(EtcdError::LeaderChanged) => {}
                outcome => return outcome,
            }
        }
    };
    let reason = match core.lifecycle.outages.first() {
        // The only voter has applied each write before it acknowledged it.
        Some(Outage::LostFiles) if core.status.is_alone() => return Ok(()),
        Some(outage) => outage.text(),
        None if core.is_linearized() => return Ok(()),
        None => match tokio::time::timeout(core.config.request_timeout, confirmation).await {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(EtcdError::Stopped)) => return Err(EtcdError::Stopped.into()),
            Ok(Err(_)) | Err(_) => "it has no quorum, or lags behind",
        },
    };
    // Go's client would repeat an unavailable call, and hide this text.
    let text = format!(
        "this member may lack acknowledged writes: {reason}. Use another member, or save this member's own copy with \
         `kvorumctl snapshot save --own-copy`"
    );
    Err(Status::new(Code::FailedPrecondition, text))
}

async fn send(
    core: &Core,
    databases: &Databases,
    options: SnapshotOptions,
    stream: &mut ServerStream<'_>,
) -> Result<(), StreamAborted> {
    let began = Instant::now();
    // A new member may have keys, but not yet the entry that enabled authentication.
    let has_served = core.reader.members().members.get(&core.config.member_id).is_some_and(Member::has_started);
    if !has_served && core.lifecycle.outages.has(Outage::Starting) {
        return Err(Status::new(Code::FailedPrecondition, "this member has never served; use another member").into());
    }
    if !options.own_copy {
        stream.unless_aborted(catch_up(core)).await??;
    }
    let header = core.current_header().filter(|_| options.wants_confirmation && !options.own_copy);

    let prepare = async {
        let permit = databases.turn().await;
        core.backend.wait_for_commit(|| core.is_stopping()).await.map(|()| permit)
    };
    let _permit = stream.unless_aborted(prepare).await??;
    tokio::select! {
        sent = send_copy(core, databases, header, stream) => sent?,
        reason = databases.space_runs_out() => return Err(aborted(Code::ResourceExhausted, reason)),
    }
    let took = format!("{:?}", began.elapsed());
    tracing::info!(took = %took, "successfully sent database snapshot to client");
    Ok(())
}

async fn send_copy(
    core: &Core,
    databases: &Databases,
    mut header: Option<ResponseHeader>,
    stream: &mut ServerStream<'_>,
) -> Result<(), StreamAborted> {
    let mut copy = databases.copy(core.records.tasks.begin(TaskKind::SendingSnapshot), core.reader.estimated_records());
    let mut sending = None;
    loop {
        let event = stream.unless_aborted(copy.recv()).await?;
        match event {
            Some(CopyEvent::Begun(exported)) => {
                tracing::info!(
                    total_bytes = exported.file_bytes,
                    storage_version = %exported.storage_version,
                    "sending database snapshot to client"
                );
                sending = Some(Sending {
                    header: header.take(),
                    remaining_bytes: exported.file_bytes,
                    version: exported.storage_version,
                    digest: RunningDigest::default(),
                });
            }
            Some(CopyEvent::Piece(piece)) => {
                let sending = sending.as_mut().expect("a copy sends `Begun` before its pieces");
                sending.digest.update(&piece);
                for begin in (0..piece.len()).step_by(SNAPSHOT_BLOB_BYTES) {
                    let blob = piece.slice(begin..piece.len().min(begin + SNAPSHOT_BLOB_BYTES));
                    sending.remaining_bytes -= blob.len() as u64;
                    let frame = sending.frame(blob);
                    send_unless_stalled(databases, stream, frame).await?;
                }
            }
            Some(CopyEvent::Ended) => break,
            Some(CopyEvent::Failed(reason)) => return Err(Status::new(Code::Unknown, reason).into()),
            None => return Err(Status::new(Code::Internal, "the copy of the database was interrupted").into()),
        }
    }
    let mut sending = sending.expect("a copy sends `Begun` before it ends");
    let digest = Bytes::copy_from_slice(&sending.digest.clone().finish());
    send_unless_stalled(databases, stream, sending.frame(digest)).await
}

struct Sending {
    /// For the first response.
    header: Option<ResponseHeader>,
    remaining_bytes: u64,
    version: String,
    digest: RunningDigest,
}

impl Sending {
    fn frame(&mut self, blob: Bytes) -> Bytes {
        let remaining_bytes = self.remaining_bytes;
        let version = self.version.clone();
        frame_of(&SnapshotResponse { header: self.header.take(), remaining_bytes, blob, version })
    }
}

async fn send_unless_stalled(
    databases: &Databases,
    stream: &mut ServerStream<'_>,
    frame: Bytes,
) -> Result<(), StreamAborted> {
    tokio::select! {
        sent = stream.send(frame) => sent,
        () = databases.stalled() => {
            Err(aborted(Code::DeadlineExceeded, "the client stopped reading the database snapshot".to_owned()))
        }
    }
}
