//! Finds what is wrong in a cluster, from what its members tell about themselves, and says it in sentences for an operator. It
//! asks nobody: the same answers always give the same diagnosis.
//!
//! [`states`] has the rules about what the cluster is in, such as having no leader, and [`causes`] those about what makes requests
//! slow. A rule may suspect something that is only a consequence of what another rule found. Then only the other one is reported:
//! see [`Suspicion::explains`].

mod causes;
mod cluster;
mod states;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::time::Duration;

use kvorum_api::kvorumpb::{Finding, MemberActivity, Severity, SlowRequest};
use kvorum_base::units;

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

/// What is wrong, most important first. `slow_requests` are those of the last minutes.
pub fn findings(members: &[MemberActivity], slow_requests: &[SlowRequest]) -> Vec<Finding> {
    let cluster = Cluster { members, slow_requests };
    let mut suspicions = states::suspicions(&cluster);
    suspicions.extend(causes::suspicions(&cluster));
    let explained: Vec<&str> = suspicions.iter().flat_map(|suspicion| suspicion.explains).copied().collect();
    suspicions.retain(|suspicion| !explained.contains(&suspicion.cause));
    suspicions.sort_by_key(|suspicion| Reverse((suspicion.severity, suspicion.cost)));
    suspicions.into_iter().map(Suspicion::into_finding).collect()
}

impl Suspicion {
    fn into_finding(self) -> Finding {
        let Self { severity, cause, summary, advice, member_id, .. } = self;
        Finding { severity: severity.into(), cause: cause.to_owned(), summary, advice, member_id }
    }
}

/// The requests that an operator should see beside the findings.
pub fn slowest(mut slow_requests: Vec<SlowRequest>) -> Vec<SlowRequest> {
    slow_requests.retain(|request| request.microseconds >= SHOWN_MICROSECONDS_MIN);
    slow_requests.truncate(SHOWN_MAX);
    slow_requests
}

/// How the cluster is doing, in one sentence.
pub fn summary(members: &[MemberActivity]) -> String {
    let cluster = Cluster { members, slow_requests: &[] };
    let answering = cluster.answering().count();
    let answers = match (answering, members.len()) {
        (1, 1) => "The only member answers".to_owned(),
        (some, all) if some == all => format!("All {all} members answer"),
        (some, all) => format!("{some} of {all} members answer"),
    };
    let leader = cluster.leader().map_or("there is no leader".to_owned(), |id| format!("{} leads", cluster.name(id)));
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
