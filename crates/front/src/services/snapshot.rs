//! `Maintenance.Snapshot`: streams the database as blobs; the last blob is its SHA-256.

use std::time::Instant;

use bytes::Bytes;
use kvorum_api::Code;
use kvorum_api::etcdserverpb::{SnapshotRequest, SnapshotResponse};
use kvorum_disk::bolt::snapshot::RunningDigest;
use kvorum_member::core::Core;
use kvorum_member::limits::SNAPSHOT_BLOB_BYTES;
use kvorum_member::storage::database_copies::{CopyEvent, Databases};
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
    if let Err(status) = messages.request::<SnapshotRequest>().await {
        return respond.fail(&status);
    }
    let Some(mut stream) = ServerStream::open(replies, call, respond) else { return };
    let began = Instant::now();
    let sent = send(core, databases, &mut stream).await;
    core.metrics.backend_snapshot_seconds.observe_duration(began.elapsed());
    stream.end(sent);
}

fn aborted(code: Code, reason: String) -> StreamAborted {
    tracing::warn!(reason, "aborted sending a database snapshot to a client");
    Status::new(code, reason).into()
}

async fn send(core: &Core, databases: &Databases, stream: &mut ServerStream<'_>) -> Result<(), StreamAborted> {
    let began = Instant::now();
    let prepare = async {
        let permit = databases.turn().await;
        core.backend.wait_for_commit(|| core.is_stopping()).await.map(|()| permit)
    };
    let _permit = stream.unless_aborted(prepare).await??;
    tokio::select! {
        sent = send_copy(core, databases, stream) => sent?,
        reason = databases.space_runs_out() => return Err(aborted(Code::ResourceExhausted, reason)),
    }
    let took = format!("{:?}", began.elapsed());
    tracing::info!(took = %took, "successfully sent database snapshot to client");
    Ok(())
}

async fn send_copy(core: &Core, databases: &Databases, stream: &mut ServerStream<'_>) -> Result<(), StreamAborted> {
    let mut copy = databases.copy(core.records.tasks.begin(TaskKind::SendingSnapshot), core.estimated_records());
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
    let sending = sending.expect("a copy sends `Begun` before it ends");
    let digest = Bytes::copy_from_slice(&sending.digest.clone().finish());
    send_unless_stalled(databases, stream, sending.frame(digest)).await
}

struct Sending {
    remaining_bytes: u64,
    version: String,
    digest: RunningDigest,
}

impl Sending {
    fn frame(&self, blob: Bytes) -> Bytes {
        let remaining_bytes = self.remaining_bytes;
        let version = self.version.clone();
        frame_of(&SnapshotResponse { header: None, remaining_bytes, blob, version })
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
