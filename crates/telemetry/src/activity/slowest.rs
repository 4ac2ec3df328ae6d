//! The slowest requests of the last day.

use std::collections::BTreeMap;

use kvorum_api::kvorumpb::SlowRequest;
use kvorum_base::clock::MemberTime;

use crate::limits::SLOW_REQUESTS_REMEMBERED;
use kvorum_api::GrpcMethod;

const HOUR_MILLISECONDS: u64 = 3_600_000;
const HOURS_REMEMBERED: u64 = 24;

/// An hour since the member started, and a method.
type Group = (u64, &'static str);

/// When there are too many requests, the hour and method with the most of them loses its fastest. So a flood of slow
/// requests does not displace those of other hours and methods.
#[derive(Default)]
pub struct SlowestRequests {
    /// Each group by duration, and the number of the request.
    groups: BTreeMap<Group, BTreeMap<(u64, u64), SlowRequest>>,
    count: usize,
    added: u64,
}

impl SlowestRequests {
    /// Whether a request that took so long would be remembered.
    pub fn would_keep(&self, now: MemberTime, method: GrpcMethod, microseconds: u64) -> bool {
        let now = now.as_millis();
        let Some((largest, requests)) = self.groups.iter().max_by_key(|(_, requests)| requests.len()) else {
            return true;
        };
        self.count < SLOW_REQUESTS_REMEMBERED
            || *largest != (now / HOUR_MILLISECONDS, method.path())
            || requests.first_key_value().is_none_or(|((least, _), _)| microseconds > *least)
    }

    pub fn add(&mut self, now: MemberTime, method: GrpcMethod, request: SlowRequest) {
        let now = now.as_millis();
        self.forget_old(now);
        self.added += 1;
        let group = self.groups.entry((now / HOUR_MILLISECONDS, method.path())).or_default();
        group.insert((request.microseconds, self.added), request);
        self.count += 1;
        if self.count > SLOW_REQUESTS_REMEMBERED
            && let Some(largest) = self.groups.values_mut().max_by_key(|requests| requests.len())
        {
            largest.pop_first();
            self.count -= 1;
        }
    }

    fn forget_old(&mut self, now: u64) {
        let oldest = (now / HOUR_MILLISECONDS).saturating_sub(HOURS_REMEMBERED - 1);
        while let Some(group) = self.groups.first_entry()
            && group.key().0 < oldest
        {
            self.count -= group.remove().len();
        }
    }

    /// The slowest requests that ended at `since` (Unix time in milliseconds) or later, slowest first.
    pub fn slowest(&mut self, now: MemberTime, since: i64, limit: usize) -> Vec<SlowRequest> {
        let now = now.as_millis();
        self.forget_old(now);
        let is_recent = |request: &&SlowRequest| request.ended_milliseconds >= since;
        let mut slowest: Vec<&SlowRequest> =
            self.groups.values().flat_map(|group| group.values().rev().filter(is_recent).take(limit)).collect();
        slowest.sort_by_key(|request| std::cmp::Reverse(request.microseconds));
        slowest.into_iter().take(limit).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(microseconds: u64) -> SlowRequest {
        SlowRequest { microseconds, ended_milliseconds: 7, ..SlowRequest::default() }
    }

    #[test]
    fn a_flood_displaces_only_its_own_requests() {
        let mut slowest = SlowestRequests::default();
        for microseconds in [300, 20, 40] {
            slowest.add(MemberTime::from_millis(0), GrpcMethod::Put, request(microseconds));
        }
        for microseconds in 1_000..5_000 {
            slowest.add(MemberTime::from_millis(1), GrpcMethod::Range, request(microseconds));
        }
        let kept = slowest.slowest(MemberTime::from_millis(2), 0, usize::MAX);
        assert_eq!(kept.len(), SLOW_REQUESTS_REMEMBERED);
        assert_eq!((kept[0].microseconds, slowest.slowest(MemberTime::from_millis(2), 0, 1).len()), (4_999, 1));
        let puts = &kept[SLOW_REQUESTS_REMEMBERED - 3..];
        assert_eq!(puts.iter().map(|put| put.microseconds).collect::<Vec<_>>(), [300, 40, 20]);
        assert!(!slowest.would_keep(MemberTime::from_millis(2), GrpcMethod::Range, 1_000));
        assert!(
            slowest.would_keep(MemberTime::from_millis(2), GrpcMethod::Range, 5_000)
                && slowest.would_keep(MemberTime::from_millis(2), GrpcMethod::Put, 1)
        );
    }

    #[test]
    fn requests_are_forgotten_after_a_day() {
        let mut slowest = SlowestRequests::default();
        slowest.add(MemberTime::from_millis(0), GrpcMethod::Put, request(1));
        slowest.add(MemberTime::from_millis(HOUR_MILLISECONDS), GrpcMethod::Put, request(2));
        assert_eq!(slowest.slowest(MemberTime::from_millis(23 * HOUR_MILLISECONDS), 0, 10).len(), 2);
        assert!(slowest.slowest(MemberTime::from_millis(23 * HOUR_MILLISECONDS), 8, 10).is_empty());
        assert_eq!(slowest.slowest(MemberTime::from_millis(24 * HOUR_MILLISECONDS), 0, 10), [request(2)]);
        assert!(
            slowest.slowest(MemberTime::from_millis(25 * HOUR_MILLISECONDS), 0, 10).is_empty() && slowest.count == 0
        );
    }
}
