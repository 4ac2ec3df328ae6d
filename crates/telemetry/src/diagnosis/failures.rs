//! Requests that fail. All findings have the cause `failing-requests`; the error decides what they say.

use std::time::Duration;

use kvorum_api::EtcdError as E;
use kvorum_api::kvorumpb::{FailedCalls, MemberActivity, Severity, Usage};
use kvorum_base::units::{count, time};

use super::Suspicion;
use super::cluster::{Cluster, is_down, plain, who};
use super::states::state;
use crate::activity::failures::{
    API_V2, AT_PEER_PORT, CANCELED, COMPACTED_WATCH, GATEWAY_OFF, MESSAGE_TOO_LARGE, REFUSED_HTTP, TOO_MANY_PINGS,
    UNIMPLEMENTED, UNKNOWN_RENEWAL, UNKNOWN_ROUTE,
};

/// Failures are a warning from this share of the requests on, and only if there are several.
const FAILURES_PERCENT: u64 = 5;
const FAILURES_MIN: u64 = 10;
/// The same for the requests of one client or method.
const LARGE_PERCENT: u64 = 30;

/// Failures that ended longer ago are only a notice.
const AGE_MILLISECONDS_MAX: u64 = 20_000;

/// Errors that all writes get while a state lasts, which other rules report. So a short time without them shows its end.
const OF_STATES: &[&str] = &[E::NoSpace.text(), E::Corrupt.text(), E::NoLeader.text(), E::AuditUnwritable.text()];
const STATE_AGE_MILLISECONDS_MAX: u64 = 3_000;

/// A script or a client that starts may get an ordinary error many times in a shorter time.
const LASTED_MILLISECONDS_MIN: u64 = 3_000;

/// Programs that work as intended get these errors, or these errors of these methods, any number of times: only a notice.
const EXPECTED: &[(&str, &str)] = &[
    (E::AuthNotEnabled.text(), ""),
    (E::LearnerNotReady.text(), ""),
    (E::Unhealthy.text(), ""),
    (E::LeaseNotFound.text(), "/LeaseRevoke"),
    (CANCELED, "/Lock"),
    (CANCELED, "/Campaign"),
    (E::Canceled.text(), "/Lock"),
    (E::Canceled.text(), "/Campaign"),
];

/// Errors that say by themselves what is wrong.
struct Refusal {
    errors: &'static [&'static str],
    /// Fewer in a minute, or less than this share of the requests of the members, client or method that had them, are not
    /// reported.
    calls_min: u64,
    percent_min: u64,
    what: &'static str,
    advice: &'static str,
}

/// Errors that are normal in small numbers.
const fn ordinary(errors: &'static [&'static str], what: &'static str, advice: &'static str) -> Refusal {
    Refusal { errors, calls_min: FAILURES_MIN, percent_min: LARGE_PERCENT, what, advice }
}

/// Such a client gets nothing done, however many requests others send.
const fn over_http(errors: &'static [&'static str], what: &'static str, advice: &'static str) -> Refusal {
    Refusal { errors, calls_min: 5, percent_min: 0, what, advice }
}

const REFUSALS: &[Refusal] = &[
    Refusal {
        errors: &[E::AuthFailed.text()],
        calls_min: 5,
        percent_min: 0,
        what: "Logins fail",
        advice: "A client has a wrong or old password, or somebody guesses passwords. The lines \"invalid authentication was \
                 requested\" in the log have the names of unknown users too.",
    },
    Refusal {
        errors: &[E::PermissionDenied.text()],
        calls_min: FAILURES_MIN,
        percent_min: 0,
        what: "Requests lack a permission",
        advice: "Compare the keys that it uses with its roles in `kvorumctl user get NAME --detail`; `kvorumctl role \
                 grant-permission` adds to them. Requests for administration need the role root.",
    },
    Refusal {
        errors: &[E::UserEmpty.text()],
        calls_min: FAILURES_MIN,
        percent_min: 0,
        what: "Clients do not log in",
        advice: "Authentication is enabled: let the client log in, or give it a certificate with the name of a user.",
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
    over_http(
        &[API_V2],
        "Clients use etcd's API v2",
        "Only v3 is served, as by etcd 3.6 and later: switch the client to it (`etcd3:` in Patroni, ETCDCTL_API=3).",
    ),
    over_http(
        &[GATEWAY_OFF],
        "Clients call the JSON gateway, which is off",
        "Set --enable-grpc-gateway=true on these members, or let the client use gRPC.",
    ),
    over_http(
        &[UNKNOWN_ROUTE],
        "Clients call routes that the JSON gateway does not have",
        "The routes begin with /v3/, such as /v3/kv/range: correct the client's prefix, or update it.",
    ),
    over_http(
        &[AT_PEER_PORT],
        "Clients use the peer port",
        "Give them the client URLs in `kvorumctl member list`: by default, port 2379 instead of 2380.",
    ),
    Refusal {
        errors: &[TOO_MANY_PINGS],
        calls_min: 3,
        percent_min: 0,
        what: "Connections are closed because clients ping too often",
        advice: "Their watches and keep-alives end with them. Raise the client's keepalive time above --grpc-keepalive-min-time, \
                 or lower that, and let it ping only while it has calls.",
    },
    over_http(
        &[REFUSED_HTTP],
        "HTTP requests are refused",
        "The reply that the client gets says which it is. Add a web page's origin to --cors, or the host name to --host-whitelist. \
         With authentication, a client certificate for the JSON gateway must have no common name.",
    ),
    // Clients with several endpoints try the next one.
    Refusal {
        errors: &[E::NotSupportedForLearner.text()],
        calls_min: FAILURES_MIN,
        percent_min: 40,
        what: "Clients use a learner",
        advice: "A learner serves only serializable reads: take it out of the clients' endpoints until it is promoted.",
    },
    ordinary(
        &[E::LeaseNotFound.text(), UNKNOWN_RENEWAL],
        "Clients use leases that do not exist",
        "The lease has expired or was revoked, and its keys are deleted. The client must grant a new one and write its keys \
         again. If leases expire too early, renew them more often or give them a longer TTL.",
    ),
    ordinary(
        &[E::LeaseExist.text(), E::LeaseTTLTooLarge.text()],
        "Leases cannot be granted",
        "Let the server choose the id (0), and ask for a TTL in seconds, of at most 9,000,000,000.",
    ),
    ordinary(
        &[E::FutureRev.text()],
        "Clients ask for revisions that do not exist yet",
        "The client has its revision from another cluster, or from before a restore: restart it, so that it reads its keys again.",
    ),
    ordinary(
        &[E::KeyNotFound.text()],
        "Clients update keys that do not exist",
        "A put with ignore_value or ignore_lease needs an existing key: let the client create it again.",
    ),
    ordinary(
        &[
            E::EmptyKey.text(),
            E::ValueProvided.text(),
            E::LeaseProvided.text(),
            E::DuplicateKey.text(),
            E::InvalidSortOption.text(),
            E::InvalidClientAPIVersion.text(),
            E::RoleEmpty.text(),
            E::PermissionNotGiven.text(),
            E::MemberBadURLs.text(),
        ],
        "Requests are invalid",
        "Correct the client or its settings: such a request fails however often it is sent. A key or name must not be empty, \
         and a transaction may change each key only once.",
    ),
    ordinary(
        &[
            E::UserAlreadyExist.text(),
            E::UserNotFound.text(),
            E::RoleAlreadyExist.text(),
            E::RoleNotFound.text(),
            E::RoleNotGranted.text(),
            E::PermissionNotGranted.text(),
            E::RootUserNotExist.text(),
            E::RootRoleNotExist.text(),
            E::InvalidAuthMgmt.text(),
        ],
        "Requests about users and roles fail",
        "Compare what the client expects with `kvorumctl user list` and `kvorumctl role list`. Authentication needs the user \
         root with the role root.",
    ),
    ordinary(
        &[E::AuthNotEnabled.text()],
        "Clients log in although authentication is disabled",
        "Everybody may read and write all keys. If that is not intended, run `kvorumctl auth enable`.",
    ),
    ordinary(
        &[E::AuthOldRevision.text()],
        "Tokens are older than the users and roles",
        "Each change of a user or role outdates all JWT tokens: let the client log in again, and make such changes less often.",
    ),
    ordinary(
        &[
            E::MemberExist.text(),
            E::PeerURLExist.text(),
            E::MemberNotFound.text(),
            E::MemberNotLearner.text(),
            E::TooManyLearners.text(),
            E::BadLeaderTransferee.text(),
        ],
        "Requests about members fail",
        "Compare what the client expects with `kvorumctl member list`. --max-learners limits the learners.",
    ),
    ordinary(
        &[E::LearnerNotReady.text(), E::Unhealthy.text(), E::MemberNotEnoughStarted.text()],
        "Changes of the members have to wait",
        "They succeed once the members have been connected for a few seconds, and a learner has caught up.",
    ),
    ordinary(
        &[E::NotLeader.text()],
        "Requests for the leader go to another member",
        "Give the client the endpoints of all members; `kvorumctl endpoint status --cluster` shows the leader.",
    ),
    ordinary(
        &[
            E::WrongDowngradeVersionFormat.text(),
            E::InvalidDowngradeTargetVersion.text(),
            E::DowngradeInProcess.text(),
            E::NoInflightDowngrade.text(),
        ],
        "Requests about a downgrade fail",
        "`kvorumctl endpoint status --cluster -w table` shows the versions, and whether a downgrade is under way.",
    ),
    ordinary(
        &[UNIMPLEMENTED, E::NotCapable.text()],
        "Clients call methods that the cluster does not offer",
        "Check that the client is meant for etcd's API v3, and for the version of these members.",
    ),
];

/// The failures with some errors, each with its member.
struct Failed<'a> {
    all: Vec<(&'a MemberActivity, &'a FailedCalls)>,
    /// The most frequent one; of those that go on, if any do.
    most: &'a FailedCalls,
}

fn is_over(failed: &FailedCalls) -> bool {
    let is_state = OF_STATES.contains(&&*failed.error);
    failed.age_milliseconds > if is_state { STATE_AGE_MILLISECONDS_MAX } else { AGE_MILLISECONDS_MAX }
}

fn calls_of(member: &MemberActivity) -> u64 {
    member.intervals.iter().map(|interval| interval.calls).sum()
}

/// At most how many calls of a member had this name. A list has only the first names.
fn calls_named(member: &MemberActivity, list: &[Usage], name: &str) -> u64 {
    let unlisted = || calls_of(member).saturating_sub(list.iter().map(|usage| usage.calls).sum());
    list.iter().find(|usage| usage.name == name).map_or_else(unlisted, |usage| usage.calls)
}

impl<'a> Failed<'a> {
    fn find(cluster: &Cluster<'a>, is_wanted: impl Fn(&FailedCalls) -> bool) -> Option<Self> {
        let all = cluster.reporting().flat_map(|(member, report)| report.failed_calls.iter().map(move |f| (member, f)));
        let all: Vec<_> = all.filter(|(_, failed)| is_wanted(failed)).collect();
        let most = all.iter().map(|(_, failed)| *failed).max_by_key(|failed| (!is_over(failed), failed.calls))?;
        Some(Self { all, most })
    }

    fn sum(&self, calls: impl Fn(&FailedCalls) -> u64) -> u64 {
        self.all.iter().map(|(_, failed)| calls(failed)).sum()
    }

    /// Adds up over the members that had failures.
    fn of_members(&self, calls: impl Fn(&MemberActivity) -> u64) -> u64 {
        self.all.chunk_by(|one, other| one.0.member_id == other.0.member_id).map(|same| calls(same[0].0)).sum()
    }

    /// The greatest share that failed, in percent, of the requests of the client, the user and the method with most failures.
    fn percent_of_part(&self) -> u64 {
        let FailedCalls { client, user, method, .. } = self.most;
        let of_client = self.sum(|one| if (&one.client, &one.user) == (client, user) { one.client_calls } else { 0 });
        let of_method = self.sum(|one| if one.method == *method { one.method_calls } else { 0 });
        let parts = [
            (client, of_client, self.of_members(|member| calls_named(member, &member.clients, client))),
            (user, of_client, self.of_members(|member| calls_named(member, &member.users, user))),
            (method, of_method, self.of_members(|member| calls_named(member, &member.methods, method))),
        ];
        let known = parts.into_iter().filter(|(name, failures, _)| !name.is_empty() && *failures >= FAILURES_MIN);
        known.map(|(_, failures, calls)| failures.saturating_mul(100) / calls.max(failures)).max().unwrap_or(0)
    }

    /// `ERROR, mostly from 10.0.0.7, in Put; the last one 2.0 s ago`
    fn details(&self) -> String {
        let FailedCalls { error, client, user, method, .. } = self.most;
        let mut text = plain(error);
        if !user.is_empty() {
            text += &format!(", mostly for {}", who(user, client));
        } else if !client.is_empty() {
            text += &format!(", mostly from {}", plain(client));
        }
        if let Some((_, name)) = method.rsplit_once('/') {
            text += &format!(", in {}", plain(name));
        }
        let age = self.all.iter().map(|(_, failed)| failed.age_milliseconds).min().unwrap_or(0);
        format!("{text}; the last one {} ago", time(Duration::from_millis(age.max(1000))))
    }

    fn suspicion(&self, is_serious: bool, summary: String, advice: &str) -> Suspicion {
        let FailedCalls { error, method, .. } = self.most;
        let is_expected = EXPECTED.iter().any(|(known, end)| known == error && method.ends_with(end));
        let (severity, advice) = match is_over(self.most) {
            true => (Severity::Notice, "These failures have stopped. If they return, ask again while they last."),
            false if is_serious && !is_expected => (Severity::Warning, advice),
            false => (Severity::Notice, advice),
        };
        state(severity, "failing-requests", summary, advice)
    }

    fn has_lasted(&self) -> bool {
        self.most.lasted_milliseconds >= LASTED_MILLISECONDS_MIN
    }
}

/// Failures that no other finding explains, whatever else is wrong.
pub fn refusals(cluster: &Cluster) -> Vec<Suspicion> {
    let blocked = blocked_addition(cluster);
    let is_said = |known: &Refusal| blocked.is_some() && known.errors.contains(&E::Unhealthy.text());
    let others: Vec<_> =
        REFUSALS.iter().filter(|known| !is_said(known)).filter_map(|known| refusal(cluster, known)).collect();
    blocked.into_iter().chain(others).collect()
}

/// Waiting does not help an operator who replaces a dead machine. The leader has every committed write.
fn blocked_addition(cluster: &Cluster) -> Option<Suspicion> {
    let is_addition =
        |failed: &FailedCalls| failed.error == E::Unhealthy.text() && failed.method.ends_with("/MemberAdd");
    let failed = Failed::find(cluster, is_addition).filter(|_| cluster.leader().is_some())?;
    let down = cluster.names(cluster.voters().filter(|member| is_down(member)).map(|member| member.member_id));
    let summary = format!(
        "No member can be added without {down}: all voting members must answer. `member add` was refused with {}.",
        failed.details()
    );
    let advice = format!(
        "Bring back {down}. To replace a member that is gone for good, change the order: first take it out of the member list, \
         then add the new one."
    );
    (!down.is_empty()).then(|| state(Severity::Notice, "failing-requests", summary, advice))
}

fn refusal(cluster: &Cluster, refusal: &Refusal) -> Option<Suspicion> {
    let failed = Failed::find(cluster, |failed| refusal.errors.contains(&&*failed.error))?;
    let failures = failed.sum(|one| one.calls);
    let percent = failures.saturating_mul(100) / failed.of_members(calls_of).max(1);
    // A client that logs in again and repeats its request may get half of them refused.
    let part_min = if failed.most.error == E::InvalidAuthToken.text() { 2 * LARGE_PERCENT } else { LARGE_PERCENT };
    let is_large_part = failed.percent_of_part() >= part_min;
    if failures < refusal.calls_min || (percent < refusal.percent_min && !is_large_part) {
        return None;
    }
    let ids = || failed.all.iter().map(|(member, _)| member.member_id);
    let summary = format!(
        "{}: {} times in the last minute, on {}, with {}.",
        refusal.what,
        count(failures),
        cluster.names(ids()),
        failed.details()
    );
    let is_ordinary = refusal.percent_min == LARGE_PERCENT;
    let is_serious = match is_ordinary {
        true => failed.has_lasted(),
        false => percent >= FAILURES_PERCENT || (is_large_part && failed.has_lasted()),
    };
    let member_id = ids().min().filter(|id| Some(*id) == ids().max()).unwrap_or(0);
    Some(Suspicion { member_id, ..failed.suspicion(is_serious, summary, refusal.advice) })
}

/// All other failures, such as timeouts: mostly the consequence of something else.
pub fn others(cluster: &Cluster) -> Vec<Suspicion> {
    const GIVEN_UP: Refusal = ordinary(
        &[CANCELED, E::Canceled.text()],
        "Clients give up their requests",
        "Compare the client's timeout with how long its requests take (`kvorumctl top`), and check that it does not crash.",
    );
    let is_other =
        |failed: &FailedCalls| REFUSALS.iter().chain([&GIVEN_UP]).all(|known| !known.errors.contains(&&*failed.error));
    let with = |is_wanted: fn(&FailedCalls) -> bool| {
        unexplained(cluster, &Failed::find(cluster, |failed| is_other(failed) && is_wanted(failed))?)
    };
    let other = with(|failed| !is_over(failed)).or_else(|| of_older_versions(cluster)).or_else(|| with(is_over));
    other.into_iter().chain(refusal(cluster, &GIVEN_UP)).collect()
}

const UNEXPLAINED: &str =
    "The clients' logs have the errors; `kvorumctl top` shows which clients and methods are affected.";

fn is_much(failures: u64, calls: u64) -> bool {
    failures >= FAILURES_MIN && failures.saturating_mul(100) >= calls.saturating_mul(FAILURES_PERCENT)
}

fn unexplained(cluster: &Cluster, failed: &Failed) -> Option<Suspicion> {
    let (failures, calls) = (failed.sum(|one| one.calls), cluster.sum(|interval| interval.calls));
    let summary = format!(
        "{} of {} requests of the last minute failed, for example with {}.",
        count(failures),
        count(calls),
        failed.details()
    );
    let error = &failed.most.error;
    let advice = match error.contains("deadline exceeded") || error.contains("timed out") {
        true => {
            "Compare the client's timeout with how long its requests take: `kvorumctl top` shows them, and where they wait."
        }
        false => UNEXPLAINED,
    };
    let is_much = is_much(failures, calls);
    (is_much || failed.percent_of_part() >= LARGE_PERCENT)
        .then(|| failed.suspicion(is_much || failed.has_lasted(), summary, advice))
}

/// They tell only the number.
fn of_older_versions(cluster: &Cluster) -> Option<Suspicion> {
    let older = cluster.reporting().filter(|(_, report)| report.is_partial).flat_map(|(member, _)| &member.intervals);
    let (failures, calls) = (older.map(|interval| interval.failures).sum(), cluster.sum(|interval| interval.calls));
    let error = cluster.slow_requests.iter().map(|request| &*request.error).find(|error| !error.is_empty());
    let example = error.map_or(String::new(), |error| format!(", for example with {}", plain(error)));
    let summary = format!("{} of {} requests of the last minute failed{example}.", count(failures), count(calls));
    is_much(failures, calls).then(|| state(Severity::Warning, "failing-requests", summary, UNEXPLAINED))
}
