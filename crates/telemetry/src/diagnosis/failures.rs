//! Requests that fail. All findings have the cause `failing-requests`; the error decides what they say.

use kvorum_api::EtcdError as E;
use kvorum_api::kvorumpb::{FailedCalls, Severity};
use kvorum_base::units::count;

use super::Suspicion;
use super::cluster::{Cluster, plain};
use super::states::state;
use crate::activity::failures::{CANCELED, COMPACTED_WATCH, MESSAGE_TOO_LARGE, UNIMPLEMENTED};

/// Failures are a warning from this share of the requests on, and only if there are several.
const FAILURES_PERCENT: u64 = 5;
const FAILURES_MIN: u64 = 10;

/// Failures that ended longer ago are only a notice.
const AGE_MILLISECONDS_MAX: u64 = 20_000;

/// Answers to questions that programs ask on purpose, and the end of calls that their clients gave up.
const ORDINARY: &[&str] = &[
    E::KeyNotFound.text(),
    E::LeaseNotFound.text(),
    E::LeaseExist.text(),
    E::FutureRev.text(),
    E::UserAlreadyExist.text(),
    E::UserNotFound.text(),
    E::RoleAlreadyExist.text(),
    E::RoleNotFound.text(),
    E::AuthNotEnabled.text(),
    E::AuthOldRevision.text(),
    E::LearnerNotReady.text(),
    E::Unhealthy.text(),
    E::Canceled.text(),
    CANCELED,
    UNIMPLEMENTED,
];

/// Errors that say by themselves what is wrong.
struct Refusal {
    errors: &'static [&'static str],
    /// Fewer in a minute, or less than this share of the requests of the members that had some, are not reported.
    calls_min: u64,
    percent_min: u64,
    what: &'static str,
    advice: &'static str,
}

const REFUSALS: &[Refusal] = &[
    Refusal {
        errors: &[E::AuthFailed.text()],
        calls_min: 5,
        percent_min: 0,
        what: "Logins fail",
        advice: "A client has a wrong or old password, or somebody guesses passwords. --audit-log records the user names.",
    },
    Refusal {
        errors: &[E::PermissionDenied.text(), E::UserEmpty.text()],
        calls_min: FAILURES_MIN,
        percent_min: 0,
        what: "Requests lack a permission",
        advice: "Let the client log in, and compare its keys with the roles in `kvorumctl user get NAME --detail`. `kvorumctl \
                 top` shows the users.",
    },
    // Each client gets this once when its token expires.
    Refusal {
        errors: &[E::InvalidAuthToken.text()],
        calls_min: FAILURES_MIN,
        percent_min: 40,
        what: "Tokens are refused",
        advice: "A client does not log in again after its token has expired, or the members differ in --auth-token or its keys.",
    },
    Refusal {
        errors: &[E::Compacted.text(), COMPACTED_WATCH],
        calls_min: FAILURES_MIN,
        percent_min: 0,
        what: "Clients ask for compacted revisions",
        advice: "Such a client must read its keys again, and continue from the revision of that reply. If it does, keep more \
                 history: --auto-compaction-retention.",
    },
    Refusal {
        errors: &[E::RequestTooLarge.text(), MESSAGE_TOO_LARGE],
        calls_min: 3,
        percent_min: 0,
        what: "Requests are too large",
        advice: "Store large objects elsewhere, or raise --max-request-bytes on all members.",
    },
    Refusal {
        errors: &[E::TooManyOps.text()],
        calls_min: 3,
        percent_min: 0,
        what: "Transactions have too many operations",
        advice: "Split them, or raise --max-txn-ops on all members.",
    },
    Refusal {
        errors: &[E::RequestTooManyRequests.text()],
        calls_min: FAILURES_MIN,
        percent_min: 0,
        what: "A queue is full",
        advice: "Let clients pause before they try again, read their replies, and keep their tokens. `kvorumctl top` shows who \
                 sends the requests.",
    },
    // Clients with several endpoints try the next one.
    Refusal {
        errors: &[E::NotSupportedForLearner.text()],
        calls_min: FAILURES_MIN,
        percent_min: 40,
        what: "Clients use a learner",
        advice: "A learner serves only serializable reads: take it out of the clients' endpoints until it is promoted.",
    },
];

/// Each member's failures with one of these errors.
fn failed<'a>(cluster: &Cluster<'a>, is_wanted: impl Fn(&str) -> bool) -> Vec<(u64, &'a FailedCalls)> {
    let all =
        cluster.reporting().flat_map(|(member, report)| report.failed_calls.iter().map(|f| (member.member_id, f)));
    all.filter(|(_, failed)| is_wanted(&failed.error)).collect()
}

fn sum(failed: &[(u64, &FailedCalls)]) -> u64 {
    failed.iter().map(|(_, failed)| failed.calls).sum()
}

fn is_over(failed: &[(u64, &FailedCalls)]) -> bool {
    !failed.is_empty() && failed.iter().all(|(_, failed)| failed.age_milliseconds > AGE_MILLISECONDS_MAX)
}

/// Failures that no other finding explains, whatever else is wrong.
pub fn refusals(cluster: &Cluster) -> Vec<Suspicion> {
    let suspicion = |refusal: &Refusal| {
        let failed = failed(cluster, |error| refusal.errors.contains(&error));
        let (failures, (_, most)) = (sum(&failed), failed.iter().max_by_key(|(_, failed)| failed.calls)?);
        let members = cluster.answering().filter(|member| failed.iter().any(|(id, _)| *id == member.member_id));
        let calls: u64 = members.flat_map(|member| &member.intervals).map(|interval| interval.calls).sum();
        if failures < refusal.calls_min || failures * 100 < calls * refusal.percent_min {
            return None;
        }
        let summary = format!(
            "{}: {} times in the last minute, on {}, with {}{}.",
            refusal.what,
            count(failures),
            cluster.names(failed.iter().map(|(id, _)| *id)),
            plain(&most.error),
            if most.client.is_empty() { String::new() } else { format!(", mostly from {}", plain(&most.client)) }
        );
        let is_much = failures * 100 >= calls * FAILURES_PERCENT && !is_over(&failed);
        let severity = if is_much { Severity::Warning } else { Severity::Notice };
        let member_id = if failed.iter().all(|(id, _)| *id == failed[0].0) { failed[0].0 } else { 0 };
        Some(Suspicion { member_id, ..state(severity, "failing-requests", summary, refusal.advice) })
    };
    REFUSALS.iter().filter_map(suspicion).collect()
}

/// All other failures, such as timeouts: mostly the consequence of something else.
pub fn others(cluster: &Cluster) -> Option<Suspicion> {
    let is_other =
        |error: &str| !ORDINARY.contains(&error) && !REFUSALS.iter().any(|known| known.errors.contains(&error));
    let failed = failed(cluster, is_other);
    // Older versions tell only the number.
    let older = cluster.reporting().filter(|(_, report)| report.is_partial).flat_map(|(member, _)| &member.intervals);
    let failures = sum(&failed) + older.map(|interval| interval.failures).sum::<u64>();
    let calls = cluster.sum(|interval| interval.calls);
    if failures < FAILURES_MIN || failures * 100 < calls * FAILURES_PERCENT {
        return None;
    }
    let most = failed.iter().max_by_key(|(_, failed)| failed.calls).map(|(_, failed)| &*failed.error);
    let error = most.or(cluster.slow_requests.iter().map(|request| &*request.error).find(|error| !error.is_empty()));
    let example = error.map_or(String::new(), |error| format!(", for example with {}", plain(error)));
    let summary = format!("{} of {} requests of the last minute failed{example}.", count(failures), count(calls));
    let advice = "The clients' logs have the errors; `kvorumctl top` shows which clients and methods are affected.";
    Some(state(
        if is_over(&failed) { Severity::Notice } else { Severity::Warning },
        "failing-requests",
        summary,
        advice,
    ))
}
