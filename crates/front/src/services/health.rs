//! The standard gRPC health service. It knows only the server as a whole, which is SERVING as long as it answers,
//! except on a learner, during an outage, or during a defragmentation with the feature gate StopGRPCServiceOnDefrag.

use std::collections::HashMap;
use std::future::poll_fn;

use bytes::Bytes;
use kvorum_api::Code;
use kvorum_api::healthpb::health_check_response::ServingStatus;
use kvorum_api::healthpb::{HealthCheckRequest, HealthCheckResponse, HealthListResponse};
use kvorum_member::core::Core;

use crate::transport::{Call, MessageReader, Responder, Status, deadline_reached, decode, frame_of};

fn response(status: ServingStatus) -> HealthCheckResponse {
    HealthCheckResponse { status: status as i32 }
}

fn status(sends_clients_away: bool) -> ServingStatus {
    if sends_clients_away { ServingStatus::NotServing } else { ServingStatus::Serving }
}

fn current(core: &Core) -> HealthCheckResponse {
    response(status(core.lifecycle.sends_clients_away() || core.status.is_learner()))
}

/// Answers for the empty service name, which means the whole server; others are unknown.
pub fn check(core: &Core, message: Bytes) -> Result<Bytes, Status> {
    let request: HealthCheckRequest = decode(&message)?;
    if request.service.is_empty() {
        return Ok(frame_of(&current(core)));
    }
    Err(Status::new(Code::NotFound, "unknown service"))
}

pub fn list(core: &Core) -> Bytes {
    frame_of(&HealthListResponse { statuses: HashMap::from([(String::new(), current(core))]) })
}

/// Sends the status and each change of it; the last one is NOT_SERVING at shutdown.
pub async fn watch(core: &Core, call: &Call, mut messages: MessageReader, respond: Responder) {
    let is_known = match messages.request::<HealthCheckRequest>().await {
        Ok(request) => request.service.is_empty(),
        Err(status) => return respond.fail(&status),
    };
    let Some(mut stream) = respond.stream() else { return };
    let lifecycle = &core.lifecycle;
    let mut stop = lifecycle.watch_stop();
    loop {
        let sends_clients_away = lifecycle.sends_clients_away();
        let is_learner = core.status.is_learner();
        let next = if is_known { status(sends_clients_away || is_learner) } else { ServingStatus::ServiceUnknown };
        if !stream.send(frame_of(&response(next))).await {
            return;
        }
        tokio::select! {
            _ = stop.wait_for(|stopping| *stopping) => {
                if stream.send(frame_of(&response(ServingStatus::NotServing))).await {
                    stream.finish(Ok(()));
                }
                return;
            }
            () = deadline_reached(call.deadline) => return stream.finish(Err(Status::deadline_exceeded())),
            () = poll_fn(|context| stream.poll_reset(context)) => return,
            () = lifecycle.until_health_changes(sends_clients_away), if is_known => {}
            () = core.status.until_role_changes(is_learner), if is_known => {}
        }
    }
}
