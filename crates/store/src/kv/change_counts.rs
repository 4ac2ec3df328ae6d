//! How many changes each revision of the history has, so that a scan of the backend can be checked against the index.
//!
//! A damaged or outdated page can hide records although all that are read have valid checksums. The index was built
//! from verified data, but is ordered by key, so it cannot tell by itself what a range of revisions should have.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::backend::{Backend, BackendError};
use crate::revision::Revision;

/// How many consecutive revisions share an allocation. Each takes one byte.
const BLOCK_REVISIONS: i64 = 1024;

/// How many revisions a [`Census`] collects before it is due to be compared.
const CENSUS_REVISIONS_MAX: usize = 1000;

#[derive(Debug, Default)]
pub(crate) struct ChangeCounts {
    /// For each revision of a block, [`shortened`] of its number of changes; 0 if it has none.
    blocks: BTreeMap<i64, Box<[u8; BLOCK_REVISIONS as usize]>>,
    /// Nothing is known about lower revisions.
    first: i64,
    /// The sub revisions that a compaction to `first` has dropped from that revision, because it changed their keys
    /// again. The backend may or may not have removed their records yet.
    dropped: Vec<i64>,
}

/// Maps a positive number to a byte that is not 0. A page has fewer than 255 records.
fn shortened(count: u64) -> u8 {
    (1 + (count - 1) % 255) as u8
}

impl ChangeCounts {
    /// Adds `changes`, which must be positive, to the revision `main`.
    #[inline]
    pub(crate) fn add(&mut self, main: i64, changes: u64) {
        debug_assert!(changes > 0, "a revision without changes has no count");

        // A running member always adds to the last block, which is found without a search.
        let number = main / BLOCK_REVISIONS;
        let block = match self.blocks.last_entry() {
            Some(last) if *last.key() == number => last.into_mut(),
            _ => self.blocks.entry(number).or_insert_with(|| Box::new([0; _])),
        };
        let count = &mut block[(main % BLOCK_REVISIONS) as usize];
        *count = shortened(u64::from(*count) + changes);
    }

    /// Forgets the revisions below `first`, because a compaction removes some of their records.
    pub(crate) fn forget_before(&mut self, first: i64) {
        if first > self.first {
            self.first = first;
            self.dropped.clear();
            self.blocks = self.blocks.split_off(&(first / BLOCK_REVISIONS));
        }
    }

    /// Records that a compaction has dropped `revision` from the index.
    pub(crate) fn record_dropped(&mut self, revision: Revision) {
        if revision.main == self.first {
            self.dropped.push(revision.sub);
        }
    }

    /// The number of changes of a revision according to a scan, including those whose records a compaction has removed.
    fn total(&self, found: &Found) -> u64 {
        let is_removed = |sub: &&i64| found.main == self.first && found.holes.iter().any(|hole| hole.contains(sub));
        let removed = if found.holes.is_empty() { 0 } else { self.dropped.iter().filter(is_removed).count() };
        found.count + removed as u64
    }

    /// The known revisions in `from..until` that have changes, each with its shortened count.
    fn within(&self, from: i64, until: i64) -> impl Iterator<Item = (i64, u8)> {
        let from = from.max(self.first);
        let blocks = self.blocks.range(from / BLOCK_REVISIONS..);
        let counts = blocks.flat_map(move |(number, block)| {
            let first = from.max(number * BLOCK_REVISIONS);
            (first..=i64::MAX).zip(block[(first % BLOCK_REVISIONS) as usize..].iter().copied())
        });
        counts.take_while(move |(main, _)| *main < until).filter(|(_, count)| *count > 0)
    }
}

/// The records that a scan has found in one revision.
struct Found {
    main: i64,
    count: u64,
    next_sub: i64,
    /// The sub revisions that were skipped.
    holes: Vec<Range<i64>>,
}

/// Counts the records that a scan finds in each revision.
pub struct Census {
    /// The revisions below this one have been compared.
    from: i64,
    found: Vec<Found>,
    /// The first revision whose records differ from the index.
    pub(crate) first_wrong: Option<i64>,
}

impl Census {
    /// For a scan that covers the revision `from` and later ones.
    pub fn beginning_at(from: i64) -> Self {
        Self { from, found: Vec::new(), first_wrong: None }
    }

    /// Counts a record. Records must come in order.
    pub fn record(&mut self, revision: Revision, tombstone: bool, value: &[u8]) {
        // The empty record that raises the revision after a restore is no change.
        if revision.main < self.from || (value.is_empty() && !tombstone) {
            return;
        }
        if self.found.last().is_none_or(|last| last.main != revision.main) {
            self.found.push(Found { main: revision.main, count: 0, next_sub: 0, holes: Vec::new() });
        }

        let found = self.found.last_mut().expect("it was just added");
        if revision.sub > found.next_sub {
            found.holes.push(found.next_sub..revision.sub);
        }
        found.count += 1;
        found.next_sub = revision.sub.saturating_add(1);
    }

    /// Fails if a revision that was compared is wrong.
    pub(crate) fn check(&self, backend: &dyn Backend) -> Result<(), BackendError> {
        match self.first_wrong {
            Some(revision) if backend.suspect_loss() => Err(BackendError::unexpected_records(revision)),
            _ => Ok(()),
        }
    }

    pub(crate) fn is_due(&self) -> bool {
        self.found.len() > CENSUS_REVISIONS_MAX
    }

    /// Compares the revisions below `until`, which the scan must have passed, with the index.
    pub(crate) fn compare(&mut self, counts: &ChangeCounts, until: i64) {
        let complete = self.found.partition_point(|found| found.main < until);
        let found = self.found.drain(..complete).filter(|found| found.main >= counts.first);
        let mut found = found.map(|found| (found.main, shortened(counts.total(&found))));

        let mut expected = counts.within(self.from, until);
        let pairs = std::iter::repeat_with(|| (found.next(), expected.next()));
        let wrong = pairs.take_while(|pair| *pair != (None, None)).find(|(found, expected)| found != expected);
        let wrong = wrong.and_then(|(found, expected)| found.into_iter().chain(expected).map(|(main, _)| main).min());

        self.first_wrong = self.first_wrong.or(wrong);
        self.from = self.from.max(until);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHANGES: [(i64, u64); 5] = [(5, 2), (6, 1), (1023, 255), (1024, 256), (1_000_000_000, 3)];

    fn first_wrong(counts: &ChangeCounts, found: &[(i64, u64)]) -> Option<i64> {
        let mut census = Census::beginning_at(1);
        for (main, count) in found {
            (0..*count).for_each(|sub| census.record(Revision::new(*main, sub as i64), false, b"value"));
            census.compare(counts, *main);
        }
        census.compare(counts, 1_000_000_001);
        census.first_wrong
    }

    #[test]
    fn the_compact_revision_may_lack_only_the_changes_that_were_dropped() {
        let mut counts = ChangeCounts::default();
        counts.add(5, 4);
        counts.forget_before(5);
        counts.record_dropped(Revision::new(5, 1));
        let is_right = |subs: &[i64]| {
            let mut census = Census::beginning_at(5);
            subs.iter().for_each(|sub| census.record(Revision::new(5, *sub), false, b"value"));
            census.compare(&counts, 6);
            census.first_wrong.is_none()
        };
        assert!(is_right(&[0, 1, 2, 3]) && is_right(&[0, 2, 3]));
        assert!(!is_right(&[0, 1, 3]) && !is_right(&[0, 1, 2]) && !is_right(&[2, 3]));
    }

    #[test]
    fn a_missing_or_surplus_record_is_found_wherever_it_is() {
        let mut counts = ChangeCounts::default();
        for (main, count) in CHANGES {
            (0..count).for_each(|_| counts.add(main, 1));
        }
        assert_eq!(first_wrong(&counts, &CHANGES), None);

        for (position, (main, count)) in CHANGES.into_iter().enumerate() {
            for other in [0, count - 1, count + 1] {
                let mut found = CHANGES;
                found[position].1 = other;
                assert_eq!(first_wrong(&counts, &found), Some(main), "{other} for {count}");
            }
        }

        counts.forget_before(6);
        assert_eq!(first_wrong(&counts, &CHANGES[1..]), None);
        assert_eq!(first_wrong(&counts, &CHANGES[2..]), Some(6));
    }
}
