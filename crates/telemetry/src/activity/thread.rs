//! What one connection thread has counted and not yet added to the member's history.

use kvorum_base::random::Random;

use super::usage::{CallNames, Load, Usages};
use super::vitals::{CallTimes, ProcessUse};
use super::{StageTimes, Totals};

/// Calls of a thread whose details are recorded before it begins to take samples, until the next
/// [`ThreadActivity::take`].
const EXACT_CALLS: u32 = 500;

/// After that, one in this many calls is recorded in detail on average, for itself and those before it.
const CALLS_PER_SAMPLE: u64 = 64;

/// Calls that take longer, or move more bytes, are always recorded in detail.
const SAMPLED_MICROSECONDS_MAX: u64 = 100_000;
const SAMPLED_BYTES_MAX: u64 = 64 * 1024;

/// What was counted in some time.
#[derive(Default)]
pub struct Gathered {
    pub totals: Totals,
    pub usages: Usages,
    pub times: CallTimes,
    pub process: ProcessUse,
}

pub struct ThreadActivity {
    gathered: Box<Gathered>,
    /// How many more calls are recorded in detail.
    exact_left: u32,
    /// Calls since the last one that was recorded in detail.
    skipped: u64,
    /// How many of them lead to the next sample. Random, so that no regular pattern of calls escapes.
    skipped_max: u64,
    random: Random,
}

impl ThreadActivity {
    pub fn new(seed: u64) -> Self {
        Self {
            gathered: Box::default(),
            exact_left: EXACT_CALLS,
            skipped: 0,
            skipped_max: CALLS_PER_SAMPLE,
            random: Random::new(seed),
        }
    }

    /// Counts a call. Returns for how many calls its details count; 0 if they are not needed.
    #[inline]
    pub fn count(&mut self, load: &Load, has_failed: bool) -> u64 {
        let totals = &mut self.gathered.totals;
        totals.load.add(load, 1);
        totals.failures += u64::from(has_failed);
        totals.slowest_microseconds = totals.slowest_microseconds.max(load.microseconds);
        if load.microseconds > SAMPLED_MICROSECONDS_MAX || load.bytes() > SAMPLED_BYTES_MAX {
            return 1;
        }
        self.skipped += 1;
        if self.exact_left > 0 {
            self.exact_left -= 1;
        } else if self.skipped < self.skipped_max {
            return 0;
        } else {
            self.skipped_max = self.random.between(1, 2 * CALLS_PER_SAMPLE - 1);
        }
        std::mem::take(&mut self.skipped)
    }

    /// Adds the details of a call, with the weight that [`Self::count`] gave.
    pub fn add_details(&mut self, names: &CallNames<'_>, load: &Load, stages: &StageTimes, weight: u64) {
        self.gathered.totals.stages.add_all(stages, weight);
        self.gathered.usages.add(names, load, weight);

        // The messages of streams have no time. A diagnosis waits for dead members, which no application notices.
        if load.microseconds > 0 && !names.method.path().starts_with("/kvorumpb.Diagnostics/") {
            self.gathered.times.add(load.microseconds, weight);
        }
    }

    /// Takes what was counted; `None` if nothing was.
    pub fn take(&mut self) -> Option<Box<Gathered>> {
        self.exact_left = EXACT_CALLS;
        let is_empty = self.gathered.totals == Totals::default();
        (!is_empty).then(|| std::mem::take(&mut self.gathered))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_stand_for_all_calls_and_large_ones_for_themselves() {
        let mut thread = ThreadActivity::new(7);
        let fast = Load { calls: 1, microseconds: 50, ..Load::default() };
        let weights: Vec<u64> = (0..100_000).map(|_| thread.count(&fast, false)).collect();
        assert!(weights[..EXACT_CALLS as usize].iter().all(|weight| *weight == 1));
        let samples = weights.iter().filter(|weight| **weight > 1).count();
        assert!((1_300..1_800).contains(&samples), "{samples}");
        let sum: u64 = weights.iter().sum();
        assert!((100_000 - 2 * CALLS_PER_SAMPLE..=100_000).contains(&sum), "{sum}");

        for heavy in [
            Load { microseconds: SAMPLED_MICROSECONDS_MAX + 1, ..fast },
            Load { sent_bytes: SAMPLED_BYTES_MAX + 1, ..fast },
        ] {
            assert_eq!(thread.count(&heavy, true), 1);
        }
        let gathered = thread.take().expect("calls were counted");
        assert_eq!((gathered.totals.load.calls, gathered.totals.failures), (100_002, 2));
        assert_eq!(gathered.totals.slowest_microseconds, SAMPLED_MICROSECONDS_MAX + 1);
        assert!(thread.take().is_none());
    }
}
