//! The calls that failed in the last minute, by error and client address. Clients cannot choose the texts of the errors.

use std::collections::BTreeMap;
use std::net::IpAddr;

use kvorum_api::kvorumpb::FailedCalls;
use kvorum_api::status::Status;
use kvorum_api::{Code, EtcdError};

use crate::limits::COUNTED_FAILURES_MAX;

/// Counted like the error of a call, although only the watch ends.
pub const COMPACTED_WATCH: &str = "watch canceled: required revision has been compacted";
pub const MESSAGE_TOO_LARGE: &str = "grpc: received message larger than max";
pub const CANCELED: &str = "context canceled";
pub const UNIMPLEMENTED: &str = "unknown method";
/// Any error whose text may contain parts of the request.
pub const OTHER: &str = "another error";

/// Counts are forgotten in steps of this length; the same as the intervals of the last minute.
const STEP_MILLISECONDS: u64 = 5_000;
const STEPS: u64 = 12;

/// For each step, error and client: how many calls failed, and when the last one did.
#[derive(Default)]
pub struct Failures(BTreeMap<(u64, &'static str, Option<IpAddr>), (u64, u64)>);

/// The text under which a status is counted.
pub fn error_of(status: &Status) -> &'static str {
    let known = EtcdError::ALL.iter().map(|error| error.text()).find(|text| *text == status.message);
    known.unwrap_or_else(|| match status.code {
        Code::Canceled => CANCELED,
        Code::DeadlineExceeded => "context deadline exceeded",
        Code::Unimplemented => UNIMPLEMENTED,
        _ if status.message.starts_with(MESSAGE_TOO_LARGE) => MESSAGE_TOO_LARGE,
        _ => OTHER,
    })
}

impl Failures {
    /// `now` is in milliseconds since the member started.
    pub fn add(&mut self, now: u64, error: &'static str, client: Option<IpAddr>, calls: u64) {
        self.forget(now);
        let step = now / STEP_MILLISECONDS;
        let has_room = self.0.len() < COUNTED_FAILURES_MAX || self.0.contains_key(&(step, error, client));
        let (count, last) = self.0.entry((step, error, client.filter(|_| has_room))).or_default();
        (*count, *last) = (*count + calls, now);
    }

    /// Most frequent first.
    pub fn of_last_minute(&mut self, now: u64) -> Vec<FailedCalls> {
        self.forget(now);
        let mut errors: BTreeMap<&str, (BTreeMap<Option<IpAddr>, u64>, u64)> = BTreeMap::new();
        for ((_, error, client), (calls, at)) in &self.0 {
            let (clients, last) = errors.entry(error).or_default();
            *clients.entry(*client).or_default() += calls;
            *last = (*last).max(*at);
        }
        let sum = |(error, (clients, last)): (&str, (BTreeMap<Option<IpAddr>, u64>, u64))| {
            let most = clients.iter().max_by_key(|(_, calls)| **calls).and_then(|(client, _)| *client);
            FailedCalls {
                error: error.to_owned(),
                calls: clients.values().sum(),
                client: most.map(|client| client.to_string()).unwrap_or_default(),
                age_milliseconds: now.saturating_sub(last),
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
        let (mut failures, address) = (Failures::default(), |number: u32| Some(IpAddr::V4(number.into())));
        failures.add(1_000, CANCELED, address(1), 1);
        failures.add(9_000, CANCELED, address(2), 3);
        (0..10_000).for_each(|number| failures.add(20_000, OTHER, address(number), 1));
        assert_eq!(failures.0.len(), COUNTED_FAILURES_MAX + 1);
        let failed = failures.of_last_minute(30_000);
        let failed: Vec<_> = failed.iter().map(|f| (&*f.error, f.calls, &*f.client, f.age_milliseconds)).collect();
        assert_eq!(failed, [(OTHER, 10_000, "", 10_000), (CANCELED, 4, "0.0.0.2", 21_000)]);
        assert_eq!(failures.of_last_minute(85_000), []);
    }

    #[test]
    fn no_part_of_a_request_is_kept() {
        assert_eq!(error_of(&EtcdError::AuthFailed.into()), EtcdError::AuthFailed.text());
        assert_eq!(error_of(&Status::received_too_large(9, 8)), MESSAGE_TOO_LARGE);
        assert_eq!(error_of(&Status::new(Code::Internal, "no such key: secret")), OTHER);
    }
}
