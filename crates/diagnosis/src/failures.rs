//! Requests that fail. All findings have the cause `failing-requests`; the error decides what they say. Errors are
//! compared with the closed set under which members count them.

use std::time::Duration;

use kvorum_api::kvorumpb::{FailedCalls, MemberActivity, Severity, Usage};
use kvorum_api::{EtcdError as E, GrpcMethod};
use kvorum_base::units::count;
use kvorum_telemetry::activity::failures::{COMPACTED_WATCH, DEADLINE_EXCEEDED, UNKNOWN_RENEWAL, is_expected};
use kvorum_telemetry::activity::interventions::ACCESS_CHANGES;
use kvorum_telemetry::findings::words::{failed_calls, lasted};
use kvorum_telemetry::findings::{Cause, Finding, Subject, catalog, warning_if};

use super::causers;
use super::cluster::{Cluster, Member, names};
use super::refusals::{GIVEN_UP, Kind, REFUSALS, RefusalRule};

/// Failures are a warning from this share of the requests on, and only if there are several.
const FAILURES_PERCENT: u64 = 5;
const FAILURES_MIN: u64 = 10;
/// The same for the requests of one client or method.
const LARGE_PERCENT: u64 = 30;
/// The share of all requests from which on errors of [`Kind::Retried`] are reported.
const RETRIED_PERCENT: u64 = 40;

/// Failures that ended longer ago are only a notice.
const AGE_MILLISECONDS_MAX: u64 = 20_000;

/// Errors that all writes get while a state lasts, which other rules report. So a short time without them shows its
/// end.
const OF_STATES: &[&str] = &[E::NoSpace.text(), E::Corrupt.text(), E::NoLeader.text(), E::AuditUnwritable.text()];
const STATE_AGE_MILLISECONDS_MAX: u64 = 3_000;

/// One mistyped command, a script or a client that starts may get an error many times in a shorter time.
const LASTED_MILLISECONDS_MIN: u64 = 3_000;

const TIMEOUTS: &[&str] = &[
    DEADLINE_EXCEEDED,
    E::DeadlineExceeded.text(),
    E::Timeout.text(),
    E::TimeoutDueToLeaderFail.text(),
    E::TimeoutDueToConnectionLost.text(),
    E::TimeoutWaitAppliedIndex.text(),
    E::TimeoutLeaderTransfer.text(),
];

pub fn findings(cluster: &Cluster) -> Vec<Finding> {
    let mut found = Vec::from_iter(unexplained(cluster));
    found.extend(refusal(cluster, &GIVEN_UP));
    // Only those above may be consequences of something else.
    let blocked = blocked_addition(cluster);
    let is_blocked = blocked.is_some();
    let known = REFUSALS.iter().filter(|known| !(is_blocked && known.errors.contains(&E::Unhealthy.text())));
    let refusals = blocked.into_iter().chain(known.filter_map(|known| refusal(cluster, known)));
    found.extend(refusals.map(|finding| finding.independent_if(true)));
    found
}

/// The failures with some errors, each with its member.
struct Failed<'a> {
    all: Vec<(&'a Member, &'a FailedCalls)>,
    /// The most frequent one; of those that go on, if any do.
    most: &'a FailedCalls,
}

fn is_over(failed: &FailedCalls) -> bool {
    let is_state = OF_STATES.contains(&&*failed.error);
    failed.age_milliseconds > if is_state { STATE_AGE_MILLISECONDS_MAX } else { AGE_MILLISECONDS_MAX }
}

/// At most how many calls of a member had this name. A list has only the first names.
fn calls_named(member: &Member, list: fn(&MemberActivity) -> &Vec<Usage>, name: &str) -> u64 {
    let list = list(&member.activity);
    let unlisted = || member.calls().saturating_sub(list.iter().map(|usage| usage.calls).sum());
    list.iter().find(|usage| usage.name == name).map_or_else(unlisted, |usage| usage.calls)
}

impl<'a> Failed<'a> {
    fn find(cluster: &'a Cluster, is_wanted: impl Fn(&FailedCalls) -> bool) -> Option<Self> {
        let all =
            cluster.answering().flat_map(|member| member.report.failed_calls.iter().map(move |one| (member, one)));
        let all: Vec<_> = all.filter(|(_, failed)| is_wanted(failed)).collect();
        let most = all.iter().map(|(_, failed)| *failed).max_by_key(|failed| (!is_over(failed), failed.calls))?;
        Some(Self { all, most })
    }

    /// Judges them together. If that gives no warning, it must not hide one that a part deserves by itself.
    fn judge(&self, rule: impl Fn(&Self) -> Option<Finding>) -> Option<Finding> {
        let is_warning = |finding: &Finding| finding.severity >= Severity::Warning;
        let together = rule(self);
        if together.as_ref().is_some_and(is_warning) {
            return together;
        }
        let parts = self.all.iter().map(|&(member, most)| Self { all: vec![(member, most)], most });
        parts.filter_map(|part| rule(&part)).find(is_warning).or(together)
    }

    fn sum(&self, calls: impl Fn(&FailedCalls) -> u64) -> u64 {
        self.all.iter().map(|(_, failed)| calls(failed)).sum()
    }

    /// Those that had failures.
    fn members(&self) -> impl Iterator<Item = &Member> {
        self.all.chunk_by(|one, other| one.0.id == other.0.id).map(|same| same[0].0)
    }

    /// The greatest share that failed, in percent, of the requests of the client, the user and the method with most
    /// failures.
    fn percent_of_part(&self) -> u64 {
        let FailedCalls { client, user, method, .. } = self.most;
        let of_client = self.sum(|one| if one.client == *client && one.user == *user { one.client_calls } else { 0 });
        let of_method = self.sum(|one| if one.method == *method { one.method_calls } else { 0 });
        self.percent_of(|member| &member.clients, client, of_client)
            .max(self.percent_of(|member| &member.users, user, of_client))
            .max(self.percent_of(|member| &member.methods, method, of_method))
    }

    fn percent_of(&self, list: fn(&MemberActivity) -> &Vec<Usage>, name: &str, failures: u64) -> u64 {
        if name.is_empty() || failures < FAILURES_MIN {
            return 0;
        }
        let calls: u64 = self.members().map(|member| calls_named(member, list, name)).sum();
        failures.saturating_mul(100) / calls.max(failures)
    }

    fn has_lasted(&self) -> bool {
        self.most.lasted_milliseconds >= LASTED_MILLISECONDS_MIN
    }

    /// `ERROR, mostly from 10.0.0.7, in Put; the last one 2.0 s ago`
    fn details(&self) -> String {
        format!("{}; the last one {} ago", failed_calls(self.most), lasted(self.age_milliseconds()))
    }

    fn age_milliseconds(&self) -> u64 {
        self.all.iter().map(|(_, failed)| failed.age_milliseconds).min().unwrap_or(0)
    }

    fn finding(&self, is_serious: bool, subject: Subject, summary: String, advice: &str) -> Finding {
        let FailedCalls { error, method, .. } = self.most;
        let is_expected = is_expected(error, method);
        let is_over = is_over(self.most);
        let advice =
            if is_over { "These failures have stopped. If they return, ask again while they last." } else { advice };
        let severity = warning_if(is_serious && !is_expected && !is_over);
        let finding = Finding::new(severity, Cause::FailingRequests, subject, summary);
        let age = Duration::from_millis(self.age_milliseconds());
        if is_over { finding.ended_ago(age) } else { finding.last_seen(age) }.with_advice(advice).with_topic(error)
    }
}

/// Waiting does not help an operator who replaces a dead machine. The leader has every committed write.
fn blocked_addition(cluster: &Cluster) -> Option<Finding> {
    let is_addition =
        |one: &FailedCalls| one.error == E::Unhealthy.text() && one.method == GrpcMethod::MemberAdd.path();
    let failed = Failed::find(cluster, is_addition).filter(|_| cluster.leader().is_some())?;
    cluster.voters().find(|member| member.is_down())?;
    let down = names(cluster.voters().filter(|member| member.is_down()));
    let summary = format!(
        "No member can be added without {down}: all voting members must answer. `member add` was refused with {}.",
        failed.details()
    );
    let advice = format!(
        "Bring back {down}. For a member that is gone for good, use `kvorumctl member replace`, which removes it \
         before it adds the new one."
    );
    Some(Finding::notice(Cause::FailingRequests, Subject::Cluster, summary).with_advice(advice))
}

fn refusal(cluster: &Cluster, refusal: &RefusalRule) -> Option<Finding> {
    let failed = Failed::find(cluster, |failed| refusal.errors.contains(&&*failed.error))?;
    let finding = failed.judge(|failed| refused(failed, refusal))?;
    Some(finding.with_evidence(&causer(cluster, &failed.most.error)))
}

/// Who may have caused this error for other clients, as sentences.
fn causer(cluster: &Cluster, error: &str) -> String {
    let is_among = |errors: &[E]| errors.iter().any(|known| known.text() == error);
    if is_among(&[E::Compacted]) || error == COMPACTED_WATCH {
        causers::caller_of(cluster, &[GrpcMethod::Compact]) + &causers::automatic_compaction(cluster)
    } else if is_among(&[E::LeaseNotFound]) || error == UNKNOWN_RENEWAL {
        causers::caller_of(cluster, &[GrpcMethod::LeaseRevoke])
    } else if is_among(&[E::AuthFailed, E::PermissionDenied, E::UserEmpty, E::InvalidAuthToken, E::AuthOldRevision]) {
        causers::caller_of(cluster, ACCESS_CHANGES)
    } else {
        String::new()
    }
}

fn refused(failed: &Failed<'_>, refusal: &RefusalRule) -> Option<Finding> {
    let failures = failed.sum(|one| one.calls);
    let percent = failures.saturating_mul(100) / failed.members().map(Member::calls).sum::<u64>().max(1);
    // A client that logs in again and repeats its request may get half of them refused.
    let part_min = if failed.most.error == E::InvalidAuthToken.text() { 2 * LARGE_PERCENT } else { LARGE_PERCENT };
    let is_large_part = failed.percent_of_part() >= part_min;
    let is_reported = match refusal.kind {
        Kind::Abnormal { calls_min } => failures >= calls_min,
        Kind::Ordinary => failures >= FAILURES_MIN && (percent >= LARGE_PERCENT || is_large_part),
        Kind::Retried => failures >= FAILURES_MIN && (percent >= RETRIED_PERCENT || is_large_part),
    };
    let is_serious = failed.has_lasted() && (percent >= FAILURES_PERCENT || is_large_part);
    let members: Vec<&Member> = failed.members().collect();
    let subject = match members[..] {
        // Clients of any member give up when the leader is slow.
        [only] if refusal.errors != GIVEN_UP.errors => only.subject(),
        _ => Subject::Cluster,
    };
    let summary = format!(
        "{}: {} times in the last minute, on {}, with {}.",
        refusal.what,
        count(failures),
        names(members),
        failed.details()
    );
    is_reported.then(|| failed.finding(is_serious, subject, summary, refusal.advice))
}

/// All other failures, such as timeouts. Those that continue come first.
fn unexplained(cluster: &Cluster) -> Option<Finding> {
    other_failures(cluster, false).or_else(|| other_failures(cluster, true))
}

fn is_much(failures: u64, calls: u64) -> bool {
    failures >= FAILURES_MIN && failures.saturating_mul(100) >= calls.saturating_mul(FAILURES_PERCENT)
}

fn other_failures(cluster: &Cluster, are_over: bool) -> Option<Finding> {
    let is_known = |error: &str| REFUSALS.iter().chain([&GIVEN_UP]).any(|known| known.errors.contains(&error));
    let failed = Failed::find(cluster, |failed| !is_known(&failed.error) && is_over(failed) == are_over)?;
    failed.judge(|failed| failed_otherwise(cluster, failed))
}

fn failed_otherwise(cluster: &Cluster, failed: &Failed<'_>) -> Option<Finding> {
    let failures = failed.sum(|one| one.calls);
    let is_much = is_much(failures, cluster.calls());
    if !is_much && failed.percent_of_part() < LARGE_PERCENT {
        return None;
    }
    let summary = format!(
        "{} of {} requests of the last minute failed, for example with {}.",
        count(failures),
        count(cluster.calls()),
        failed.details()
    );
    let advice = if TIMEOUTS.contains(&&*failed.most.error) {
        "Compare the client's timeout with how long its requests take: `kvorumctl top` shows them, and where they wait."
    } else {
        catalog::entry(Cause::FailingRequests).remedy
    };
    Some(failed.finding(is_much || failed.has_lasted(), Subject::Cluster, summary, advice))
}
