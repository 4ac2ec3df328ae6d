//! How streaming calls send their responses, and what ends them early.

use std::future::poll_fn;
use std::rc::Rc;

use bytes::Bytes;
use kvorum_api::EtcdError;
use kvorum_telemetry::activity::Load;

use crate::front::transport::call::{Call, deadline_reached};
use crate::front::transport::grpc::{Responder, Status, StreamResponder};
use crate::front::worker::Worker;
use crate::member::core::Core;

/// Why a stream was aborted.
pub enum StreamAborted {
    ClientGone,
    Failed(Status),
}

/// Begins the stream of a server-streaming call. `None` if the client is gone.
pub fn open_stream(worker: &Worker, call: &Call, respond: Responder) -> Option<StreamResponder> {
    worker.count_stream(call, call.identity.as_ref(), &Load::ONE_CALL);
    respond.stream()
}

/// Ends the stream of a server-streaming call.
pub fn end_stream(stream: StreamResponder, outcome: Result<(), StreamAborted>) {
    match outcome {
        Ok(()) => stream.finish(Ok(())),
        Err(StreamAborted::Failed(status)) => stream.finish(Err(status)),
        Err(StreamAborted::ClientGone) => {}
    }
}

pub async fn send_frame(
    worker: &Rc<Worker>,
    call: &Call,
    stream: &mut StreamResponder,
    frame: Bytes,
) -> Result<(), StreamAborted> {
    worker.core.metrics.client_sent_bytes_total.add(frame.len() as u64);
    worker.count_stream(call, call.identity.as_ref(), &Load::sent(frame.len()));
    let mut stop = worker.core.lifecycle.watch_stop();
    // `send` itself detects that the client disconnected.
    tokio::select! {
        sent = stream.send(frame) => if sent { Ok(()) } else { Err(StreamAborted::ClientGone) },
        () = deadline_reached(call.deadline) => Err(StreamAborted::Failed(Status::deadline_exceeded())),
        _ = stop.wait_for(|stopping| *stopping) => Err(StreamAborted::Failed(EtcdError::Stopped.into())),
    }
}

/// Runs `work`, unless the stream ends first.
pub async fn unless_aborted<T>(
    worker: &Rc<Worker>,
    call: &Call,
    stream: &mut StreamResponder,
    work: impl Future<Output = T>,
) -> Result<T, StreamAborted> {
    let mut stop = worker.core.lifecycle.watch_stop();
    tokio::select! {
        done = work => Ok(done),
        () = poll_fn(|context| stream.poll_reset(context)) => Err(StreamAborted::ClientGone),
        () = deadline_reached(call.deadline) => Err(StreamAborted::Failed(Status::deadline_exceeded())),
        _ = stop.wait_for(|stopping| *stopping) => Err(StreamAborted::Failed(EtcdError::Stopped.into())),
    }
}

/// Completes when a stream that requires a leader must end: there was no leader for three election timeouts, as in
/// etcd. Other streams end when the member refuses clients.
pub async fn leader_lost(core: &Core, call: &Call) {
    if !call.require_leader {
        // The sender lives as long as the member.
        let mut refuses = core.lifecycle.watch_refuses_clients();
        return drop(refuses.wait_for(|refuses| *refuses && core.leader() == 0).await);
    }
    let mut seen = core.status.watch_leader();
    let patience = 3 * core.config.election_timeout;
    loop {
        // The sender lives as long as the member.
        if seen.wait_for(|leader| *leader == 0).await.is_err() {
            return;
        }
        match tokio::time::timeout(patience, seen.wait_for(|leader| *leader != 0)).await {
            Ok(Ok(_)) => {}
            Ok(Err(_)) | Err(_) => return,
        }
    }
}
