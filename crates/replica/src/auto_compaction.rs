//! Decides when to compact old revisions automatically, by the rules of etcd's compactors
//! (`server/etcdserver/api/v3compactor`). The caller passes times, counted from the member's start; this module reads
//! no clock and compacts nothing itself.

use std::collections::VecDeque;
use std::time::Duration;

use kvorum_store::Gaps;

/// When to compact history automatically.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AutoCompaction {
    Off,
    /// Keep at least this much time of history.
    Periodic(Duration),
    /// Keep this many revisions.
    Revision(i64),
}

/// Time between two checks in revision mode.
const REVISION_INTERVAL: Duration = Duration::from_secs(300);

/// Longest time between two periodic compactions, after the first.
const PERIODIC_INTERVAL_MAX: Duration = Duration::from_secs(3600);

/// How often the revision is sampled in one interval of periodic compaction.
const SAMPLES_PER_INTERVAL: u32 = 10;

/// Decides when a compaction is due. In a loop, the caller waits for [`AutoCompactor::interval`], calls
/// [`AutoCompactor::due`], runs the compaction it returns, and reports success with [`AutoCompactor::completed`]. A
/// failure need not be reported: the next check tries again.
#[derive(Debug)]
pub struct AutoCompactor {
    policy: Policy,
    /// The revision of the last compaction, which is not compacted a second time.
    last: i64,
}

#[derive(Debug)]
enum Policy {
    Revision {
        keep: i64,
    },
    Periodic {
        period: Duration,
        /// The store's revisions at previous checks, oldest first. The samples cover one period, so in a steady state
        /// the first sample is one period and one check interval old.
        samples: VecDeque<i64>,
        last_success: Duration,
        compacted_before: bool,
    },
}

impl AutoCompactor {
    /// Returns `None` if compaction is off, or its period is zero. `revision` is the store's current revision.
    pub fn new(mode: AutoCompaction, revision: i64) -> Option<Self> {
        let policy = match mode {
            AutoCompaction::Off => return None,
            AutoCompaction::Revision(keep) => Policy::Revision { keep },
            AutoCompaction::Periodic(period) if sample_interval(period).is_zero() => return None,
            AutoCompaction::Periodic(period) => Policy::Periodic {
                period,
                samples: VecDeque::from([revision]),
                last_success: Duration::ZERO,
                compacted_before: false,
            },
        };
        Some(Self { policy, last: 0 })
    }

    /// Time between two checks.
    pub fn interval(&self) -> Duration {
        match &self.policy {
            Policy::Revision { .. } => REVISION_INTERVAL,
            Policy::Periodic { period, .. } => sample_interval(*period),
        }
    }

    /// Returns the revision to compact to, if a compaction is due. `revision` is the store's current revision, and is
    /// sampled for later checks.
    pub fn due(&mut self, now: Duration, revision: i64, gaps: &Gaps) -> Option<i64> {
        match &mut self.policy {
            Policy::Revision { keep } => {
                let target = gaps.back_from(revision, *keep);
                (target > 0 && target != self.last).then_some(target)
            }
            Policy::Periodic { period, samples, last_success, compacted_before } => {
                let target = *samples.front().expect("every check adds a sample");
                let wait = if *compacted_before { (*period).min(PERIODIC_INTERVAL_MAX) } else { *period };
                let due = now.saturating_sub(*last_success) >= wait && target != self.last;
                *compacted_before |= due;
                push_sample(samples, *period, revision);
                due.then_some(target)
            }
        }
    }

    /// Called instead of [`Self::due`] on a member that is not the leader. Only samples the revision, in case the
    /// member becomes the leader.
    pub fn sample(&mut self, revision: i64) {
        if let Policy::Periodic { period, samples, .. } = &mut self.policy {
            push_sample(samples, *period, revision);
        }
    }

    /// Reports that the history up to `target` is compacted, by this member or by another request.
    pub fn completed(&mut self, now: Duration, target: i64) {
        self.last = target;
        if let Policy::Periodic { last_success, .. } = &mut self.policy {
            *last_success = now;
        }
    }
}

fn push_sample(samples: &mut VecDeque<i64>, period: Duration, revision: i64) {
    samples.push_back(revision);
    if samples.len() > samples_max(period) {
        samples.pop_front();
    }
}

fn sample_interval(period: Duration) -> Duration {
    period.min(PERIODIC_INTERVAL_MAX) / SAMPLES_PER_INTERVAL
}

fn samples_max(period: Duration) -> usize {
    usize::try_from(period.as_nanos() / sample_interval(period).as_nanos()).unwrap_or(usize::MAX).saturating_add(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: u64 = 60;
    const HOUR: u64 = 60 * MINUTE;

    /// The compactions that happen when one revision is written per `seconds_per_revision`, as (seconds, compacted to).
    fn compactions(mode: AutoCompaction, seconds_per_revision: u64, until: u64) -> Vec<(u64, i64)> {
        let revision = |now: Duration| i64::try_from(1 + now.as_secs() / seconds_per_revision).expect("a small number");
        let mut compactor = AutoCompactor::new(mode, 1).expect("compaction is on");
        let mut now = Duration::ZERO;
        let mut done = Vec::new();
        while now.as_secs() < until {
            now += compactor.interval();
            if let Some(target) = compactor.due(now, revision(now), &Gaps::default()) {
                compactor.completed(now, target);
                done.push((now.as_secs(), target));
            }
        }
        done
    }

    fn periodic(seconds: u64) -> AutoCompaction {
        AutoCompaction::Periodic(Duration::from_secs(seconds))
    }

    #[test]
    fn by_revision_every_five_minutes() {
        let done = compactions(AutoCompaction::Revision(100), 1, 20 * MINUTE);
        assert_eq!(done, [(300, 201), (600, 501), (900, 801), (1200, 1101)]);
        // Nothing happens until there is more history than is kept.
        assert_eq!(compactions(AutoCompaction::Revision(700), 1, 15 * MINUTE), [(900, 201)]);
        // The same revision is never compacted twice.
        assert_eq!(compactions(AutoCompaction::Revision(1), 100_000, HOUR), []);
    }

    #[test]
    fn by_time_after_the_first_period_and_then_every_period() {
        // One revision per second, so that a target shows when it was sampled.
        assert_eq!(compactions(periodic(10 * MINUTE), 1, 30 * MINUTE), [(600, 1), (1200, 541), (1800, 1141)]);
        assert_eq!(compactions(periodic(HOUR), 1, 3 * HOUR), [(3600, 1), (7200, 3241), (10_800, 6841)]);
        assert_eq!(compactions(periodic(5), 1, 12), [(5, 1), (10, 5)]);
    }

    #[test]
    fn long_periods_are_compacted_every_hour() {
        let done = compactions(periodic(5 * HOUR), 1, 8 * HOUR);
        assert_eq!(done, [(5 * HOUR, 1), (6 * HOUR, 3241), (7 * HOUR, 6841), (8 * HOUR, 10_441)]);
        let days = compactions(periodic(24 * HOUR), 1, 26 * HOUR);
        assert_eq!(days, [(24 * HOUR, 1), (25 * HOUR, 3241), (26 * HOUR, 6841)]);
    }

    #[test]
    fn nothing_new_is_not_compacted_again() {
        assert_eq!(compactions(periodic(10 * MINUTE), 100_000, HOUR), [(600, 1)]);
    }

    #[test]
    fn a_failed_compaction_is_retried_at_the_next_check_with_the_oldest_sample() {
        let mut compactor = AutoCompactor::new(periodic(100), 1).expect("compaction is on");
        let mut check = |seconds| {
            let revision = i64::try_from(1 + seconds).expect("a small number");
            compactor.due(Duration::from_secs(seconds), revision, &Gaps::default())
        };
        for seconds in (10..100).step_by(10) {
            assert_eq!(check(seconds), None);
        }
        assert_eq!([check(100), check(110), check(120)], [Some(1), Some(1), Some(11)]);
        compactor.completed(Duration::from_secs(120), 11);
        assert_eq!(compactor.due(Duration::from_secs(219), 220, &Gaps::default()), None);
        assert!(compactor.due(Duration::from_secs(220), 221, &Gaps::default()).is_some());
    }

    /// `leads` tells whether this member leads at a given second. Returns the compactions as (seconds, compacted to).
    #[test]
    fn only_the_leader_compacts_and_it_uses_samples_from_before_it_led() {
        let compactions = |mode, leads: &dyn Fn(u64) -> bool, until| {
            let mut compactor = AutoCompactor::new(mode, 1).expect("compaction is on");
            let mut now = Duration::ZERO;
            let mut done = Vec::new();
            while now.as_secs() < until {
                now += compactor.interval();
                let revision = i64::try_from(1 + now.as_secs()).expect("a small number");
                if !leads(now.as_secs()) {
                    compactor.sample(revision);
                } else if let Some(target) = compactor.due(now, revision, &Gaps::default()) {
                    compactor.completed(now, target);
                    done.push((now.as_secs(), target));
                }
            }
            done
        };
        // The member becomes leader after 25 minutes, compacts at its next check, and then once in each period.
        let late = compactions(periodic(10 * MINUTE), &|second| second > 25 * MINUTE, 40 * MINUTE);
        assert_eq!(late, [(26 * MINUTE, 901), (36 * MINUTE, 1501)]);
        // The member leads for the first 15 minutes, and again later.
        let twice =
            compactions(periodic(10 * MINUTE), &|second| !(15 * MINUTE..=32 * MINUTE).contains(&second), 45 * MINUTE);
        assert_eq!(twice, [(600, 1), (33 * MINUTE, 1321), (43 * MINUTE, 1921)]);
        let by_revision = compactions(AutoCompaction::Revision(100), &|second| second > 8 * MINUTE, 15 * MINUTE);
        assert_eq!(by_revision, [(600, 501), (900, 801)]);
    }

    #[test]
    fn nothing_is_compacted_if_off_or_if_the_period_is_too_short() {
        assert!(AutoCompactor::new(AutoCompaction::Off, 1).is_none());
        assert!(AutoCompactor::new(AutoCompaction::Periodic(Duration::from_nanos(9)), 1).is_none());
    }
}
