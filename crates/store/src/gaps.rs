//! The revisions that the store has skipped, so that a revision never means two things.
//!
//! For example, a cluster reaches revision 900, and is restored from a backup of revision 500. Clients still hold the
//! revisions up to 900, as positions of watches and as fencing tokens. The restored cluster cannot know that number,
//! but it knows the time. So its first entry, the *revision jump*, continues at the number of microseconds since a
//! fixed date. No cluster writes a revision in every microsecond, so no earlier history has come that far.
//!
//! The revisions in between are a *gap*. A read at one of them, or a watch that begins at one, fails as compacted. A
//! watch that begins before the gap has seen only what both histories share, and runs on.

use std::ops::Range;

use kvorum_api::etcdserverpb::RevisionJumpRequest;

/// 2026-01-01T00:00:00Z, from which a jump counts microseconds.
const EPOCH_UNIX_MICROSECONDS: u64 = 1_767_225_600_000_000;

/// A clock that gives more, 71 years after the epoch, is wrong. JavaScript's numbers are exact up to four times this.
const CLOCK_REVISION_MAX: i64 = 1 << 51;

/// If the clock is of no use, a jump skips at least this many revisions: a month of 4,000 writes a second.
const BLIND_JUMP_MIN: i64 = 10_000_000_000;

/// Such a jump also adds the clock's position in a period of 12 days, so that a second restore of the same backup
/// continues above the first, even with a clock that is wrong by years.
const BLIND_JUMP_PERIOD_MICROSECONDS: u64 = 1 << 40;

/// The gaps of a store, in ascending order. Each ends before the revision at which a jump has continued.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Gaps(pub(crate) Vec<Range<i64>>);

impl Gaps {
    /// If `revision` is in a gap, the first revision after that gap.
    pub fn end_of(&self, revision: i64) -> Option<i64> {
        self.0.iter().find(|gap| gap.contains(&revision)).map(|gap| gap.end)
    }

    /// The revision at which the latest jump has continued.
    pub fn last_end(&self) -> Option<i64> {
        self.0.last().map(|gap| gap.end)
    }

    /// The number of revisions after `after` and up to `last` that were not skipped.
    pub fn count(&self, after: i64, last: i64) -> u64 {
        let skipped = self.0.iter().map(|gap| (gap.end.min(last + 1) - gap.start.max(after + 1)).max(0));
        (last - after - skipped.sum::<i64>()).max(0).unsigned_abs()
    }

    /// The revision that lies `count` revisions before `revision`, without counting the skipped ones.
    pub fn back_from(&self, revision: i64, count: i64) -> i64 {
        let earlier = self.0.iter().rev().filter(|gap| gap.end <= revision);
        let skip = |found: i64, gap: &Range<i64>| match found < gap.end {
            true => found.saturating_sub(gap.end - gap.start),
            false => found,
        };
        earlier.fold(revision.saturating_sub(count), skip)
    }

    /// Adds the gap of a jump from the revision `current`, and forgets the gaps that are compacted. Returns the new
    /// revision, or `None` if revisions do not reach so far.
    pub(crate) fn add(&mut self, jump: &RevisionJumpRequest, current: i64, compact_revision: i64) -> Option<i64> {
        let end = target(jump.unix_microseconds, current.max(jump.known_revision))?;
        let trusted = (current - i64::from(jump.doubtful_revisions)).max(self.last_end().unwrap_or(1));
        assert!(trusted <= current && current < end, "a jump from {current} to {end} must go forward");

        self.0.retain(|gap| gap.end > compact_revision);
        self.0.push(trusted + 1..end);
        Some(end)
    }
}

/// The revision at which a new history continues. `known` is the highest one that is known to have been used.
fn target(unix_microseconds: u64, known: i64) -> Option<i64> {
    let by_clock = i64::try_from(unix_microseconds.saturating_sub(EPOCH_UNIX_MICROSECONDS)).unwrap_or(i64::MAX);
    if known < by_clock && by_clock <= CLOCK_REVISION_MAX {
        return Some(by_clock);
    }
    let skipped = BLIND_JUMP_MIN + (unix_microseconds % BLIND_JUMP_PERIOD_MICROSECONDS).cast_signed();
    known.checked_add(skipped).filter(|target| *target < i64::MAX / 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000;
    const YEAR: u64 = 365 * 24 * 3600 * SECOND;
    const NOW: u64 = EPOCH_UNIX_MICROSECONDS + YEAR;

    #[test]
    fn a_later_restore_continues_above_an_earlier_one_whatever_the_clock_shows() {
        for clock in [0, NOW - 10 * YEAR, NOW, NOW + 10 * YEAR, NOW + 300 * YEAR] {
            let [first, second] = [clock, clock + SECOND].map(|clock| target(clock, 500).expect("a small revision"));
            assert!(first > 500 + BLIND_JUMP_MIN / 2 && first < 1 << 52, "{first} at {clock}");
            assert_eq!(second - first, SECOND.cast_signed(), "at {clock}");
        }
    }

    #[test]
    fn a_jump_stays_above_the_revisions_of_a_clock_that_was_ahead() {
        let ahead = target(NOW + 10 * YEAR, 500).expect("a small revision");
        assert!(target(NOW, ahead) >= Some(ahead + BLIND_JUMP_MIN));
        assert_eq!(target(NOW, i64::MAX - 1), None);
    }

    #[test]
    fn skipped_revisions_are_not_counted() {
        let gaps = Gaps(vec![6..100, 103..200]);
        let kept = [1, 2, 3, 4, 5, 100, 101, 102, 200, 201];
        for (later, last) in kept.into_iter().enumerate() {
            for (earlier, after) in kept.into_iter().enumerate().take(later + 1) {
                assert_eq!(gaps.count(after, last), (later - earlier) as u64);
                assert_eq!(gaps.back_from(last, (later - earlier) as i64), after);
            }
        }
        assert_eq!([5, 6, 99, 100, 103].map(|one| gaps.end_of(one)), [None, Some(100), Some(100), None, Some(200)]);
    }
}
