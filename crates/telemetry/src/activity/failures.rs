//! The calls that failed in the last minute, by error and caller. Clients cannot choose the texts of the errors.

use std::collections::BTreeMap;
use std::net::IpAddr;

use kvorum_api::kvorumpb::FailedCalls;
use kvorum_api::status::Status;
use kvorum_api::{Code, EtcdError, GrpcMethod};
use kvorum_base::clock::MemberTime;

use crate::limits::{COUNTED_FAILURES_MAX, COUNTED_NAME_BYTES_MAX};

/// Counted like the error of a call, although only the watch ends.
pub const COMPACTED_WATCH: &str = "watch canceled: required revision has been compacted";
/// Counted like an error, although the reply only has the TTL 0.
pub const UNKNOWN_RENEWAL: &str = "renewal of an unknown lease";
pub const MESSAGE_TOO_LARGE: &str = "grpc: received message larger than max";
pub const CANCELED: &str = "context canceled";
pub const DEADLINE_EXCEEDED: &str = "context deadline exceeded";
pub const UNIMPLEMENTED: &str = "unknown method";
/// HTTP requests that never become calls.
pub const API_V2: &str = "404 for /v2";
pub const GATEWAY_OFF: &str = "404 for /v3";
pub const UNKNOWN_ROUTE: &str = "404 for an unknown route of the API";
pub const REFUSED_HTTP: &str = "Origin, Host or client certificate not allowed";
pub const AT_PEER_PORT: &str = "a client's request at the peer port";
/// Ends a whole connection.
pub const TOO_MANY_PINGS: &str = "GOAWAY too_many_pings";
/// Any error whose text may contain parts of the request.
pub const OTHER: &str = "another error";

/// Programs that work as intended get these errors, or these errors of these methods, any number of times.
const EXPECTED: &[(&str, &str)] = &[
    (EtcdError::AuthNotEnabled.text(), ""),
    (EtcdError::LearnerNotReady.text(), ""),
    (EtcdError::Unhealthy.text(), ""),
    (EtcdError::LeaseNotFound.text(), "/LeaseRevoke"),
    (CANCELED, "/Lock"),
    (CANCELED, "/Campaign"),
    (EtcdError::Canceled.text(), "/Lock"),
    (EtcdError::Canceled.text(), "/Campaign"),
];

/// Counts are forgotten in steps of this length; the same as the intervals of the last minute.
const STEP_MILLISECONDS: u64 = 5_000;
const STEPS: u64 = 12;

/// Who called what, as far as that is known.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Caller {
    client: Option<IpAddr>,
    user: Vec<u8>,
    method: &'static str,
}

impl Caller {
    /// Of an HTTP request that is no call.
    pub fn of_address(client: Option<IpAddr>) -> Self {
        Self { client, ..Self::default() }
    }

    /// `user` is one who exists: strangers must not choose what administrators see.
    pub fn new(method: GrpcMethod, client: Option<IpAddr>, user: Option<&[u8]>) -> Self {
        let user = user.unwrap_or_default();
        Self { client, user: user[..user.len().min(COUNTED_NAME_BYTES_MAX)].to_vec(), method: method.path() }
    }
}

/// How many calls failed, and when the first and the last one did.
struct Count {
    calls: u64,
    first: u64,
    last: u64,
}

/// By step, error and caller.
#[derive(Default)]
pub struct Failures(BTreeMap<(u64, &'static str, Caller), Count>);

/// The name with the most calls, and their number.
fn most<N: Ord + Default>(counts: impl Iterator<Item = (N, u64)>) -> (N, u64) {
    let mut sums: BTreeMap<N, u64> = BTreeMap::new();
    counts.for_each(|(name, calls)| *sums.entry(name).or_default() += calls);
    sums.into_iter().max_by_key(|(_, calls)| *calls).unwrap_or_default()
}

/// The text under which a status is counted.
pub fn error_of(status: &Status) -> &'static str {
    let known = EtcdError::ALL.iter().map(|error| error.text()).find(|text| *text == status.message);
    known.unwrap_or_else(|| match status.code {
        Code::Canceled => CANCELED,
        Code::DeadlineExceeded => DEADLINE_EXCEEDED,
        Code::Unimplemented => UNIMPLEMENTED,
        _ if status.message.starts_with(MESSAGE_TOO_LARGE) => MESSAGE_TOO_LARGE,
        _ => OTHER,
    })
}

/// Whether this failure is no sign of trouble, however frequent it is.
pub fn is_expected(error: &str, method: &str) -> bool {
    EXPECTED.iter().any(|(known, end)| *known == error && method.ends_with(end))
}

impl Failures {
    pub fn add(&mut self, now: MemberTime, error: &'static str, caller: Caller, calls: u64) {
        let now = now.as_millis();
        self.forget(now);
        let mut key = (now / STEP_MILLISECONDS, error, caller);
        if self.0.len() >= COUNTED_FAILURES_MAX && !self.0.contains_key(&key) {
            key.2 = Caller::default();
        }
        let count = self.0.entry(key).or_insert(Count { calls: 0, first: now, last: now });
        count.calls += calls;
        count.last = now;
    }

    /// One sum for each error, most frequent first. Expected failures have their own, so that they hide no others.
    pub fn of_last_minute(&mut self, now: MemberTime) -> Vec<FailedCalls> {
        let now = now.as_millis();
        self.forget(now);
        let mut errors: BTreeMap<(&str, bool), Vec<(&Caller, &Count)>> = BTreeMap::new();
        for ((_, error, caller), count) in &self.0 {
            errors.entry((error, is_expected(error, caller.method))).or_default().push((caller, count));
        }
        let sum = |((error, _), counts): ((&str, bool), Vec<(&Caller, &Count)>)| {
            let ((client, user), client_calls) =
                most(counts.iter().map(|(caller, count)| ((caller.client, &caller.user[..]), count.calls)));
            let (method, method_calls) = most(counts.iter().map(|(caller, count)| (caller.method, count.calls)));
            let first = counts.iter().map(|(_, count)| count.first).min().unwrap_or(now);
            let last = counts.iter().map(|(_, count)| count.last).max().unwrap_or(now);
            FailedCalls {
                error: error.to_owned(),
                calls: counts.iter().map(|(_, count)| count.calls).sum(),
                client: client.map(|client| client.to_string()).unwrap_or_default(),
                age_milliseconds: now.saturating_sub(last),
                lasted_milliseconds: last.saturating_sub(first),
                user: String::from_utf8_lossy(user).into_owned(),
                client_calls,
                method: method.to_owned(),
                method_calls,
            }
        };
        let mut failed: Vec<FailedCalls> = errors.into_iter().map(sum).collect();
        failed.sort_by_key(|failed| std::cmp::Reverse(failed.calls));
        failed
    }

    fn forget(&mut self, now: u64) {
        while let Some(oldest) = self.0.first_entry().filter(|entry| entry.key().0 + STEPS < now / STEP_MILLISECONDS) {
            oldest.remove();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_are_summed_bounded_and_forgotten() {
        let mut failures = Failures::default();
        let address = |number: u32| Caller::new(GrpcMethod::Put, Some(IpAddr::V4(number.into())), Some(b"app"));
        failures.add(MemberTime::from_millis(1_000), CANCELED, address(1), 1);
        failures.add(MemberTime::from_millis(9_000), CANCELED, address(2), 3);
        (0..10_000).for_each(|number| failures.add(MemberTime::from_millis(20_000), OTHER, address(number), 1));
        assert_eq!(failures.0.len(), COUNTED_FAILURES_MAX + 1);
        let failed = failures.of_last_minute(MemberTime::from_millis(30_000));
        let FailedCalls { user, client_calls, method, method_calls, lasted_milliseconds, .. } = &failed[1];
        assert_eq!((&**user, *client_calls, *lasted_milliseconds), ("app", 3, 8_000));
        assert_eq!((&**method, *method_calls), ("/etcdserverpb.KV/Put", 4));
        let failed: Vec<_> = failed.iter().map(|f| (&*f.error, f.calls, &*f.client, f.age_milliseconds)).collect();
        assert_eq!(failed, [(OTHER, 10_000, "", 10_000), (CANCELED, 4, "0.0.0.2", 21_000)]);
        assert_eq!(failures.of_last_minute(MemberTime::from_millis(85_000)), []);
    }

    #[test]
    fn no_part_of_a_request_is_kept() {
        assert_eq!(error_of(&EtcdError::AuthFailed.into()), EtcdError::AuthFailed.text());
        assert_eq!(error_of(&Status::received_too_large(9, 8)), MESSAGE_TOO_LARGE);
        assert_eq!(error_of(&Status::new(Code::Internal, "no such key: secret")), OTHER);
    }
}
