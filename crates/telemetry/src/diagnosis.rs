//! Finds what is wrong in a cluster, from what its members tell about themselves, and says it in sentences for an operator. It
//! asks nobody: the same answers always give the same diagnosis.
//!
//! [`contacts`] has the rules about who reaches and follows whom, [`addresses`] about peer URLs,
//! [`strangers`] about members that do not belong here, [`differences`] about different data, [`states`]
//! about alarms, stalls and settings, [`failures`] about errors, and [`causes`] about what makes requests slow. A rule may
//! suspect something that is only a consequence of what another rule found. Then only the other one is reported: see
//! [`Suspicion::explains`]. [`checks`] lists what was looked at.
//! [`outlook`] adds what runs out or expires, and the last hour; [`pauses`] adds processes that did not run.
//!
//! Advice that destroys something is given only if the reports establish that it is needed and safe.

mod addresses;
mod causes;
mod checks;
mod cluster;
mod contacts;
mod differences;
mod failures;
mod outlook;
mod pauses;
mod states;
mod strangers;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::time::Duration;

use kvorum_api::kvorumpb::{
    Contact, ExamineRequest, ExamineResponse, Finding, MemberActivity, MemberReport, MemberView, Severity,
    SilentEndpoint, SlowRequest,
};
use kvorum_base::units;

use crate::limits::EXAMINED_MEMBERS_MAX;
use cluster::Cluster;

/// The diagnosis considers requests that ended in this time, in seconds, and at most so many.
pub const SLOW_REQUESTS_AGE_SECONDS_MAX: u32 = 300;
pub const SLOW_REQUESTS_MAX: u32 = 100;

/// Slow requests that are shown beside the findings. Shorter ones bother nobody.
const SHOWN_MAX: usize = 5;
const SHOWN_MICROSECONDS_MIN: u64 = 100_000;

/// A finding that may turn out to be the consequence of another one.
struct Suspicion {
    severity: Severity,
    /// See [`Finding::cause`]: programs match these names, so they never change.
    cause: &'static str,
    summary: String,
    advice: String,
    /// 0 for the whole cluster.
    member_id: u64,
    /// How many microseconds of requests it cost in the last minute: the most expensive cause comes first.
    cost: u64,
    /// Names of causes that are not reported beside this one, because they are its consequences.
    explains: &'static [&'static str],
}

/// Refuses a request whose lists would make the diagnosis slow.
pub fn check(request: &ExamineRequest) -> Result<(), String> {
    let lists = request.reports.iter().flat_map(|report| {
        let (links, alarms) = report.activity.as_ref().map_or((0, 0), |own| (own.links.len(), own.alarms.len() / 2));
        [
            links,
            alarms,
            report.members.len(),
            report.contacts.len(),
            report.settings.len(),
            report.advertised_peer_urls.len(),
            report.listen_peer_urls.len(),
            report.late_followers.len(),
            report.last_errors.len(),
            report.failed_calls.len() / 2,
        ]
    });
    match lists.chain([request.reports.len(), request.silent_endpoints.len()]).max() {
        Some(length) if length > EXAMINED_MEMBERS_MAX => {
            Err(format!("a diagnosis takes at most {EXAMINED_MEMBERS_MAX} members or endpoints, not {length}"))
        }
        _ => Ok(()),
    }
}

/// Diagnoses the cluster with this id. The order of the reports does not matter. The answer has no header.
pub fn examine(id: u64, reports: Vec<MemberReport>, silent_endpoints: &[SilentEndpoint]) -> ExamineResponse {
    let (reports, strangers) = cluster::sort_out(id, reports);
    let members: Vec<MemberActivity> = reports.iter().filter_map(|report| report.activity.clone()).collect();
    let mut slow_requests: Vec<SlowRequest> =
        reports.iter().flat_map(|report| &report.slow_requests).cloned().collect();
    slow_requests.sort_by_key(|request| Reverse(request.microseconds));
    slow_requests.truncate(SLOW_REQUESTS_MAX as usize);
    let (members, slow_requests, reports, strangers) = (&*members, &*slow_requests, &*reports, &*strangers);
    let cluster = Cluster { id, members, slow_requests, reports, strangers, silent_endpoints };
    let shown = slow_requests.iter().filter(|request| request.microseconds >= SHOWN_MICROSECONDS_MIN).take(SHOWN_MAX);
    ExamineResponse {
        header: None,
        findings: findings(cluster),
        summary: summary(&cluster),
        slow_requests: shown.cloned().collect(),
        checked: checks::checked(&cluster),
        not_checked: checks::not_checked(&cluster),
        members: members.iter().zip(reports).map(|(member, report)| view(&cluster, member, report)).collect(),
    }
}

/// What is wrong, most important first.
fn findings(cluster: Cluster) -> Vec<Finding> {
    let mut suspicions = strangers::suspicions(&cluster);
    suspicions.extend(contacts::suspicions(&cluster));
    suspicions.extend(differences::suspicions(&cluster));
    suspicions.extend(states::suspicions(&cluster));
    suspicions.extend(failures::others(&cluster));
    suspicions.extend(pauses::suspicions(&cluster));
    suspicions.extend(causes::suspicions(&cluster));
    suspicions.extend(outlook::suspicions(&cluster));
    let explained: Vec<&str> = suspicions.iter().flat_map(|suspicion| suspicion.explains).copied().collect();
    suspicions.retain(|suspicion| !explained.contains(&suspicion.cause));
    suspicions.extend(failures::refusals(&cluster));
    // A busy processor accompanies many causes.
    suspicions.sort_by_key(|one| Reverse((one.severity, one.cause != "busy-processor", one.cost)));
    suspicions.into_iter().map(Suspicion::into_finding).collect()
}

impl Suspicion {
    fn into_finding(self) -> Finding {
        let Self { severity, cause, summary, advice, member_id, .. } = self;
        Finding { severity: severity.into(), cause: cause.to_owned(), summary, advice, member_id }
    }
}

fn view(cluster: &Cluster, member: &MemberActivity, report: &MemberReport) -> MemberView {
    let lasting = |contact: &Contact| match contacts::is_broken(cluster, contact) {
        true => contact.clone(),
        false => Contact { failure: String::new(), failing_milliseconds: 0, ..*contact },
    };
    let contact_with = |other: &MemberActivity| report.contacts.iter().find(|own| own.member_id == other.member_id);
    MemberView {
        member_id: member.member_id,
        name: if member.member_name.is_empty() { cluster.name(member.member_id) } else { member.member_name.clone() },
        is_learner: member.is_learner,
        client_urls: cluster.client_urls(member.member_id).to_vec(),
        unavailable: member.unavailable.clone(),
        has_no_diagnostics: member.has_no_diagnostics,
        leader: member.leader,
        term: report.term,
        contacts: cluster.members.iter().filter_map(contact_with).map(lasting).collect(),
    }
}

/// How the cluster is doing, in one sentence.
fn summary(cluster: &Cluster) -> String {
    let answering = cluster.members.iter().filter(|member| !cluster::is_down(member)).count();
    let answers = match (answering, cluster.members.len()) {
        (1, 1) => "The only member answers".to_owned(),
        (some, all) if some == all => format!("All {all} members answer"),
        (some, all) => format!("{some} of {all} members answer"),
    };
    let leader = match cluster.leader() {
        Some(id) => format!("{} leads", cluster.name(id)),
        None if cluster.may_have_unseen_majority() => "no leader is known".to_owned(),
        None => "there is no leader".to_owned(),
    };
    let calls = cluster.sum(|interval| interval.calls);
    let requests = match calls {
        0 => "there were no requests in the last minute".to_owned(),
        _ => {
            let average = Duration::from_micros(cluster.request_time() / calls);
            let rate = match cluster.calls_per_second() {
                1 => "was 1 request".to_owned(),
                several => format!("were {} requests", units::count(several)),
            };
            let slowest = cluster.intervals().map(|interval| interval.slowest_microseconds).max().unwrap_or(0);
            format!(
                "in the last minute there {rate} per second, which took {} on average and {} at most",
                units::time(average),
                units::time(Duration::from_micros(slowest))
            )
        }
    };
    let fullest = cluster.answering().filter_map(cluster::percent_of_quota).max();
    let space = fullest.map_or(String::new(), |percent| format!("; the database uses {percent} % of its quota"));
    format!("{answers}, {leader}; {requests}{space}.")
}
