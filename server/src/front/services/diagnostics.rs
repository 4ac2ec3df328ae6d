//! The Diagnostics service: what all members tell about themselves.

use bytes::Bytes;
use futures_util::future::join;
use kvorum_api::GrpcMethod;
use kvorum_api::kvorumpb::{
    ActivityRequest, ActivityResponse, DiagnoseRequest, DiagnoseResponse, MemberActivity, SlowRequest,
    SlowRequestsRequest, SlowRequestsResponse,
};
use kvorum_peer::Dialer;
use kvorum_telemetry::diagnosis;

use super::shared_answers::SharedAnswers;
use crate::front::transport::{Status, decode, frame_of};
use crate::member::core::Core;
use crate::member::diagnostics::{self, NoAnswer};

pub struct Diagnostics<'a> {
    pub core: &'a Core,
    pub dialer: &'a Dialer,
    pub answers: &'a SharedAnswers,
}

impl Diagnostics<'_> {
    pub async fn activity(&self, message: Bytes) -> Result<Bytes, Status> {
        let request: ActivityRequest = decode(&message)?;
        let make = async {
            let members = self.activity_of_members(&request).await;
            Ok(frame_of(&ActivityResponse { header: self.core.current_header(), members }))
        };
        let question = request.accept_recent.then_some((GrpcMethod::Activity, &message));
        self.answers.get(question, make).await
    }

    pub async fn slow_requests(&self, message: Bytes) -> Result<Bytes, Status> {
        let request: SlowRequestsRequest = decode(&message)?;
        let make = async {
            let requests = self.slow_requests_of_members(&request).await;
            Ok(frame_of(&SlowRequestsResponse { header: self.core.current_header(), requests }))
        };
        let question = request.accept_recent.then_some((GrpcMethod::SlowRequests, &message));
        self.answers.get(question, make).await
    }

    pub async fn diagnose(&self, message: Bytes) -> Result<Bytes, Status> {
        let request: DiagnoseRequest = decode(&message)?;
        let question = request.accept_recent.then_some((GrpcMethod::Diagnose, &message));
        self.answers.get(question, self.make_diagnosis()).await
    }

    async fn make_diagnosis(&self) -> Result<Bytes, Status> {
        let slow_request = SlowRequestsRequest {
            limit: diagnosis::SLOW_REQUESTS_MAX,
            age_seconds_max: diagnosis::SLOW_REQUESTS_AGE_SECONDS_MAX,
            ..SlowRequestsRequest::default()
        };
        // A member that does not answer is waited for only once.
        let activity = ActivityRequest::default();
        let (members, slow_requests) =
            join(self.activity_of_members(&activity), self.slow_requests_of_members(&slow_request)).await;
        Ok(frame_of(&DiagnoseResponse {
            header: self.core.current_header(),
            findings: diagnosis::findings(&members, &slow_requests),
            summary: diagnosis::summary(&members),
            slow_requests: diagnosis::slowest(slow_requests),
        }))
    }

    async fn activity_of_members(&self, request: &ActivityRequest) -> Vec<MemberActivity> {
        let mut members = vec![diagnostics::activity(self.core, request).await];
        if request.only_this_member {
            return members;
        }
        for (member, answer) in diagnostics::ask_others(self.core, self.dialer, "Activity", request).await {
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

    async fn slow_requests_of_members(&self, request: &SlowRequestsRequest) -> Vec<SlowRequest> {
        let mut requests = diagnostics::slow_requests(self.core, request);
        if !request.only_this_member {
            let answers = diagnostics::ask_others(self.core, self.dialer, "SlowRequests", request).await;
            let answers = answers.into_iter().filter_map(|(_, answer)| answer.ok());
            requests.extend(answers.flat_map(|answer: SlowRequestsResponse| answer.requests));
        }
        requests.sort_by_key(|request| std::cmp::Reverse(request.microseconds));
        requests.truncate(diagnostics::list_limit(request.limit));
        requests
    }
}
