//! Locks and elections for which many clients have waited long. A key has no time of creation, only a revision, so the
//! member remembers when it had which revision.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use kvorum_api::kvorumpb::LockQueue;
use kvorum_base::clock::MemberTime;
use kvorum_store::LockKey;

use crate::limits::{COUNTED_NAME_BYTES_MAX, LOCK_QUEUES_MAX};

/// A queue is reported if this many clients have waited for this long.
const WAITERS_MIN: u64 = 5;
const WAIT_MIN: Duration = Duration::from_secs(60);

/// The samples cover an hour, or more if the revision did not always change.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(2);
const SAMPLES_MAX: usize = 1_800;

/// When the member first had which revision, oldest first.
#[derive(Default)]
pub struct RevisionTimes(VecDeque<(MemberTime, i64)>);

impl RevisionTimes {
    pub fn record(&mut self, now: MemberTime, revision: i64) {
        if self.0.back().is_none_or(|(at, known)| *known != revision && now >= *at + SAMPLE_INTERVAL) {
            if self.0.len() == SAMPLES_MAX {
                self.0.pop_front();
            }
            self.0.push_back((now, revision));
        }
    }

    /// For how long at least the member has had this revision.
    fn age(&self, now: MemberTime, revision: i64) -> Duration {
        let first = self.0.get(self.0.partition_point(|(_, known)| *known < revision));
        first.map_or(Duration::ZERO, |(at, _)| now - *at)
    }

    /// Longest first.
    pub fn long_queues(&self, now: MemberTime, keys: &[LockKey]) -> Vec<LockQueue> {
        let mut by_name: BTreeMap<&[u8], Vec<&LockKey>> = BTreeMap::new();
        keys.iter().for_each(|key| by_name.entry(&key.name).or_default().push(key));

        let mut queues: Vec<LockQueue> = by_name.into_values().filter_map(|keys| self.long_queue(now, keys)).collect();
        queues.sort_by_key(|queue| std::cmp::Reverse(queue.waiters));
        queues.truncate(LOCK_QUEUES_MAX);
        queues
    }

    fn long_queue(&self, now: MemberTime, mut keys: Vec<&LockKey>) -> Option<LockQueue> {
        keys.sort_by_key(|key| key.create_revision);
        let (holder, waiting) = keys.split_first()?;
        let waited = |key: &LockKey| self.age(now, key.create_revision);
        let waiters = waiting.iter().filter(|key| waited(key) >= WAIT_MIN).count() as u64;
        (waiters >= WAITERS_MIN).then(|| LockQueue {
            name: holder.name[..holder.name.len().min(COUNTED_NAME_BYTES_MAX)].to_vec().into(),
            holder_lease: holder.lease.0,
            waiters,
            waited_milliseconds: u64::try_from(waited(waiting[0]).as_millis()).unwrap_or(u64::MAX),
        })
    }
}

#[cfg(test)]
mod tests {
    use kvorum_api::LeaseId;

    use super::*;

    #[test]
    fn only_waiters_of_a_minute_count() {
        let at = |seconds: u64| MemberTime::from_millis(seconds * 1_000);
        let key = |name: &str, revision| LockKey {
            name: name.into(),
            lease: LeaseId(100 - revision),
            create_revision: revision,
        };
        let stuck = (2..=9).rev().map(|revision| key("/stuck", revision));
        let keys: Vec<LockKey> = stuck.chain((10..=14).map(|revision| key("/short", revision))).collect();
        let mut times = RevisionTimes::default();
        times.record(at(10), 7);
        times.record(at(30), 14);

        assert_eq!(times.long_queues(at(69), &keys), []);
        let queue = LockQueue { name: "/stuck".into(), holder_lease: 98, waiters: 5, waited_milliseconds: 60_000 };
        assert_eq!(times.long_queues(at(70), &keys), std::slice::from_ref(&queue));
        assert_eq!(times.long_queues(at(90), &keys), [LockQueue { waiters: 7, waited_milliseconds: 80_000, ..queue }]);
    }
}
