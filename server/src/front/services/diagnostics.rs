//! The Diagnostics service: what all members tell about themselves.

use std::rc::Rc;

use bytes::Bytes;
use futures_util::future::join;
use kvorum_api::GrpcMethod;
use kvorum_api::kvorumpb::{
    ActivityRequest, ActivityResponse, DiagnoseRequest, DiagnoseResponse, MemberActivity, SlowRequest,
    SlowRequestsRequest, SlowRequestsResponse,
};
use kvorum_telemetry::diagnosis;

use crate::front::transport::grpc::{Status, decode, frame_of};
use crate::front::worker::Worker;
use crate::member::diagnostics::{self, NoAnswer};

pub async fn activity(worker: &Rc<Worker>, message: Bytes) -> Result<Bytes, Status> {
    let request: ActivityRequest = decode(&message)?;
    let make = async {
        let members = activity_of_members(worker, &request).await;
        Ok(frame_of(&ActivityResponse { header: worker.core.response_header(worker.reader.revision()), members }))
    };
    let question = request.accept_recent.then_some((GrpcMethod::Activity, &message));
    worker.resources.answers.get(question, make).await
}

pub async fn slow_requests(worker: &Rc<Worker>, message: Bytes) -> Result<Bytes, Status> {
    let request: SlowRequestsRequest = decode(&message)?;
    let make = async {
        let requests = slow_requests_of_members(worker, &request).await;
        Ok(frame_of(&SlowRequestsResponse { header: worker.core.response_header(worker.reader.revision()), requests }))
    };
    let question = request.accept_recent.then_some((GrpcMethod::SlowRequests, &message));
    worker.resources.answers.get(question, make).await
}

pub async fn diagnose(worker: &Rc<Worker>, message: Bytes) -> Result<Bytes, Status> {
    let request: DiagnoseRequest = decode(&message)?;
    let question = request.accept_recent.then_some((GrpcMethod::Diagnose, &message));
    worker.resources.answers.get(question, make_diagnosis(worker)).await
}

async fn make_diagnosis(worker: &Rc<Worker>) -> Result<Bytes, Status> {
    let slow_request = SlowRequestsRequest {
        limit: diagnosis::SLOW_REQUESTS_MAX,
        age_seconds_max: diagnosis::SLOW_REQUESTS_AGE_SECONDS_MAX,
        ..SlowRequestsRequest::default()
    };
    // A member that does not answer is waited for only once.
    let activity = ActivityRequest::default();
    let (members, slow_requests) =
        join(activity_of_members(worker, &activity), slow_requests_of_members(worker, &slow_request)).await;
    Ok(frame_of(&DiagnoseResponse {
        header: worker.core.response_header(worker.reader.revision()),
        findings: diagnosis::findings(&members, &slow_requests),
        summary: diagnosis::summary(&members),
        slow_requests: diagnosis::slowest(slow_requests),
    }))
}

async fn activity_of_members(worker: &Rc<Worker>, request: &ActivityRequest) -> Vec<MemberActivity> {
    worker.collect_activity();
    let mut members = vec![diagnostics::activity(&worker.core, request)];
    if request.only_this_member {
        return members;
    }
    for (member, answer) in diagnostics::ask_others(&worker.core, &worker.resources.dialer, "Activity", request).await {
        match answer {
            Ok(ActivityResponse { members: answered, .. }) => members.extend(answered),
            Err(reason) => members.push(MemberActivity {
                member_id: member.id,
                member_name: member.name,
                is_learner: member.is_learner,
                unavailable: reason.to_string(),
                has_no_diagnostics: matches!(reason, NoAnswer::NoDiagnostics),
                ..MemberActivity::default()
            }),
        }
    }
    members
}

async fn slow_requests_of_members(worker: &Rc<Worker>, request: &SlowRequestsRequest) -> Vec<SlowRequest> {
    let mut requests = diagnostics::slow_requests(&worker.core, request);
    if !request.only_this_member {
        let answers =
            diagnostics::ask_others(&worker.core, &worker.resources.dialer, "SlowRequests", request).await.into_iter();
        requests.extend(answers.filter_map(|(_, answer)| answer.ok()).flat_map(|a: SlowRequestsResponse| a.requests));
    }
    requests.sort_by_key(|request| std::cmp::Reverse(request.microseconds));
    requests.truncate(diagnostics::list_limit(request.limit));
    requests
}
