//! The Diagnostics service: what all members tell about themselves.

use std::fmt::Display;
use std::rc::Rc;

use bytes::Bytes;
use kvorum_admission::Account;
use kvorum_api::kvorumpb::{
    ActivityRequest, ActivityResponse, DiagnoseRequest, DiagnoseResponse, ExamineRequest, ExamineResponse,
    MemberActivity, MemberVitals, ReportRequest, ReportResponse, SlowRequest, SlowRequestsRequest,
    SlowRequestsResponse,
};
use kvorum_api::{Code, GrpcMethod};
use kvorum_diagnosis as diagnosis;
use kvorum_member::core::Core;
use kvorum_member::diagnosis::{diagnostics, render_metrics, reports};
use kvorum_peer::Dialer;

use super::shared_answers::SharedAnswers;
use crate::limits::EXAMINED_ITEM_BYTES;
use crate::transport::{Status, decode, frame_of};

const OLD_USERS: &str = "this member has not caught up with the cluster's users, so it does not show the reports of \
    others: ask another member";

pub struct Diagnostics<'a> {
    pub core: &'a Core,
    pub dialer: &'a Dialer,
    pub answers: &'a SharedAnswers,
    /// The caller has not logged in, but sent a password.
    pub has_password: bool,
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
        let make = async {
            let ExamineResponse { header, findings, summary, slow_requests, .. } =
                self.examination(ExamineRequest::default()).await?;
            Ok(frame_of(&DiagnoseResponse { header, findings, summary, slow_requests }))
        };
        let question = request.accept_recent.then_some((GrpcMethod::Diagnose, &message));
        self.answers.get(question, make).await
    }

    pub async fn examine(&self, account: &Rc<Account>, message: Bytes) -> Result<Bytes, Status> {
        let invalid = |reason: &dyn Display| Status::new(Code::InvalidArgument, reason.to_string());
        let items = diagnosis::check_encoded(&message).map_err(|reason| invalid(&reason))?;
        let _held = account.grant_for_work(items * EXAMINED_ITEM_BYTES).await;
        let request: ExamineRequest = decode(&message)?;
        diagnosis::check(&request).map_err(|reason| invalid(&reason))?;

        let question = (request.accept_recent && !self.may_have_old_users()).then_some((GrpcMethod::Examine, &message));
        self.answers.get(question, async { Ok(frame_of(&self.examination(request).await?)) }).await
    }

    pub async fn report(&self, message: Bytes) -> Result<Bytes, Status> {
        let request: ReportRequest = decode(&message)?;
        if let Some(wanted) = request.vitals {
            return Box::pin(self.vitals(&wanted, &message)).await;
        }

        let wants_leader = request.of_leader && !self.may_have_old_users();
        let make = async {
            let of_leader = if wants_leader { reports::of_other_leader(self.core, self.dialer).await } else { None };
            let reports = vec![match of_leader {
                Some(report) => report,
                None => reports::own(self.core).await,
            }];
            let settings = self.core.config.shown_settings.clone();
            let metrics =
                if request.wants_metrics { render_metrics(self.core, &self.core.metrics) } else { String::new() };
            let header = self.core.current_header();
            Ok(frame_of(&ReportResponse { header, reports, settings, metrics, vitals: Vec::new() }))
        };
        self.answers.get(wants_leader.then_some((GrpcMethod::Report, &message)), Box::pin(make)).await
    }

    async fn vitals(&self, request: &ActivityRequest, message: &Bytes) -> Result<Bytes, Status> {
        let shows_others = !self.may_have_old_users();
        let make = async {
            let mut vitals = vec![diagnostics::vitals(self.core, request)];
            if shows_others {
                let answers = diagnostics::ask_others::<MemberVitals>(self.core, self.dialer, "Vitals", request).await;
                vitals.extend(answers.into_iter().filter_map(|(_, answer)| answer.ok()));
            }
            Ok(frame_of(&ReportResponse { header: self.core.current_header(), vitals, ..ReportResponse::default() }))
        };
        self.answers.get(shows_others.then_some((GrpcMethod::Report, message)), make).await
    }

    async fn examination(&self, mut request: ExamineRequest) -> Result<ExamineResponse, Status> {
        let given = request.reports.len();
        let is_in_doubt = self.may_have_old_users();
        let own = reports::auth_revision(self.core);
        Box::pin(reports::complete(self.core, self.dialer, &mut request.reports)).await;
        if is_in_doubt && request.reports[given..].iter().any(|report| report.auth_revision > own) {
            return Err(Status::new(Code::Unavailable, OLD_USERS));
        }
        let examined = diagnosis::examine(self.core.config.cluster_id, request);
        Ok(ExamineResponse { header: self.core.current_header(), ..examined })
    }

    /// Whether the caller was admitted by users that no leader has confirmed. A new member has none at all.
    fn may_have_old_users(&self) -> bool {
        self.has_password || !self.core.lifecycle.is_ready()
    }

    async fn activity_of_members(&self, request: &ActivityRequest) -> Vec<MemberActivity> {
        let mut members = vec![diagnostics::activity(self.core, request).await];
        if request.only_this_member {
            return members;
        }
        for (member, answer) in diagnostics::ask_others(self.core, self.dialer, "Activity", request).await {
            match answer {
                Ok(ActivityResponse { members: answered, .. }) => members.extend(answered),
                Err(reason) => members.push(reason.activity_of(&member)),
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
