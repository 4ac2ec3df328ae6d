//! Collects the members' reports at several endpoints, and lets one member diagnose the cluster from all reports. The
//! client collects them because a member that is cut off from the other members cannot.

use std::cmp::Reverse;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use kvorum_api::kvorumpb::{ExamineRequest, ExamineResponse, MemberReport, ReportRequest, ReportResponse};
use tokio::time::{Instant, timeout_at};

use super::Diagnostics;
use crate::error::{Error, ErrorKind, Result};
use crate::method;

/// How long the other endpoints are still waited for after the first endpoint has answered.
const STRAGGLERS_TIME_MAX: Duration = Duration::from_secs(1);

/// The reports collected so far, one for each member, each with the API that reaches that member.
#[derive(Debug, Default)]
pub struct Survey(Vec<(MemberReport, Diagnostics)>);

/// An endpoint without a report.
#[derive(Debug)]
pub struct Unanswered {
    /// The endpoint as the caller gave it.
    pub endpoint: String,
    /// The API that reaches this endpoint.
    pub diagnostics: Diagnostics,
    /// Why the endpoint gave no report. `None` if it was given up because it took much longer than another endpoint.
    pub error: Option<Error>,
}

impl Survey {
    /// Asks all endpoints for their reports at the same time. Returns the endpoints that gave no report, in the given
    /// order.
    pub async fn ask(&mut self, endpoints: Vec<(String, Diagnostics)>) -> Vec<Unanswered> {
        let mut answers: Vec<Option<Result<ReportResponse>>> = endpoints.iter().map(|_| None).collect();
        let mut asked = FuturesUnordered::new();
        for (index, (_, diagnostics)) in endpoints.iter().enumerate() {
            let connection = diagnostics.connection.clone();
            asked.push(async move { (index, connection.call(method::REPORT, &ReportRequest::default()).await) });
        }

        let mut deadline = (!self.0.is_empty()).then(|| Instant::now() + STRAGGLERS_TIME_MAX);
        while let Some((index, answer)) = match deadline {
            Some(deadline) => timeout_at(deadline, asked.next()).await.ok().flatten(),
            None => asked.next().await,
        } {
            if answer.as_ref().err().is_none_or(|error: &Error| error.kind() == ErrorKind::Unimplemented) {
                deadline.get_or_insert_with(|| Instant::now() + STRAGGLERS_TIME_MAX);
            }
            answers[index] = Some(answer);
        }

        let mut unanswered = Vec::new();
        for ((endpoint, diagnostics), answer) in endpoints.into_iter().zip(answers) {
            match answer {
                Some(Ok(answer)) => {
                    answer.reports.into_iter().for_each(|report| self.add(report, &endpoint, &diagnostics))
                }
                failed => unanswered.push(Unanswered { endpoint, diagnostics, error: failed.and_then(Result::err) }),
            }
        }
        unanswered
    }

    fn add(&mut self, report: MemberReport, endpoint: &str, diagnostics: &Diagnostics) {
        if self.0.iter().all(|(known, _)| identity(known) != identity(&report)) {
            self.0.push((MemberReport { endpoint: endpoint.to_owned(), ..report }, diagnostics.clone()));
        }
    }

    /// The collected reports. Each report names the endpoint that gave it.
    #[must_use]
    pub fn reports(&self) -> Vec<MemberReport> {
        self.0.iter().map(|(report, _)| report.clone()).collect()
    }

    /// The member that should diagnose the cluster: the member that is connected to the most other members, and among
    /// equals the leader. If the reports come from several clusters, it is chosen from the cluster with the most
    /// reports. The order of the endpoints does not matter.
    #[must_use]
    pub fn examiner(&self) -> Option<&Diagnostics> {
        let rank = |report: &MemberReport| {
            let (cluster_id, member_id) = identity(report);
            let leader = report.activity.as_ref().map_or(0, |activity| activity.leader);
            let cluster = || self.0.iter().filter(|(other, _)| other.cluster_id == cluster_id);
            let size = (cluster().count(), cluster().map(|(other, _)| other.members.len()).max());
            let reached = report.contacts.iter().filter(|contact| contact.failure.is_empty()).count();
            (size, cluster_id, reached, leader != 0, report.term, leader == member_id, Reverse(member_id))
        };
        self.0.iter().max_by_key(|(report, _)| rank(report)).map(|(_, diagnostics)| diagnostics)
    }

    /// Adds the collected reports to the request, and sends it to the [`Self::examiner`]. `None` if there are no
    /// reports.
    pub async fn examine(&self, mut request: ExamineRequest) -> Option<Result<ExamineResponse>> {
        let is_new = |report: &MemberReport| request.reports.iter().all(|known| identity(known) != identity(report));
        let added: Vec<MemberReport> = self.reports().into_iter().filter(is_new).collect();
        request.reports.extend(added);
        Some(self.examiner()?.connection.call(method::EXAMINE, &request).await)
    }
}

fn identity(report: &MemberReport) -> (u64, u64) {
    (report.cluster_id, report.activity.as_ref().map_or(0, |activity| activity.member_id))
}
