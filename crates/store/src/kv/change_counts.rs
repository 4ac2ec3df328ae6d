//! How many changes each revision of the history has, so that a scan of the backend can be checked against the index.
//!
//! A damaged or outdated page can hide records although all that are read have valid checksums. The index was built
//! from verified data, but is ordered by key, so it cannot tell by itself what a range of revisions should have.

use std::collections::BTreeMap;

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
}

/// Maps a positive number to a byte that is not 0. A page has fewer than 255 records.
fn shortened(count: u64) -> u8 {
    (1 + (count - 1) % 255) as u8
}

impl ChangeCounts {
    /// Adds `changes`, which must be positive, to the revision `main`.
    #[inline]
    pub(crate) fn add(&mut self, main: i64, changes: u64) {
        let block = self.blocks.entry(main / BLOCK_REVISIONS).or_insert_with(|| Box::new([0; _]));
        let count = &mut block[(main % BLOCK_REVISIONS) as usize];
        *count = shortened(u64::from(*count) + changes);
    }

    /// Forgets the revisions below `first`, because a compaction removes some of their records.
    pub(crate) fn forget_before(&mut self, first: i64) {
        if first > self.first {
            self.first = first;
            self.blocks = self.blocks.split_off(&(first / BLOCK_REVISIONS));
        }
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

/// Counts the records that a scan finds in each revision.
pub(crate) struct Census {
    /// The revisions below this one have been compared.
    from: i64,
    found: Vec<(i64, u64)>,
    /// The first revision whose records differ from the index.
    pub(crate) first_wrong: Option<i64>,
}

impl Census {
    /// For a scan that covers the revision `from` and later ones.
    pub(crate) fn from(from: i64) -> Self {
        Self { from, found: Vec::new(), first_wrong: None }
    }

    /// Counts a record. Records must come in order.
    pub(crate) fn record(&mut self, revision: Revision, tombstone: bool, value: &[u8]) {
        // The empty record that `snapshot restore --bump-revision` writes is no change.
        if revision.main < self.from || (value.is_empty() && !tombstone) {
            return;
        }
        match self.found.last_mut() {
            Some((main, count)) if *main == revision.main => *count += 1,
            _ => self.found.push((revision.main, 1)),
        }
    }

    pub(crate) fn is_due(&self) -> bool {
        self.found.len() > CENSUS_REVISIONS_MAX
    }

    /// Compares the revisions below `until`, which the scan must have passed, with the index.
    pub(crate) fn compare(&mut self, counts: &ChangeCounts, until: i64) {
        let complete = self.found.partition_point(|(main, _)| *main < until);
        let found = self.found.drain(..complete).filter(|(main, _)| *main >= counts.first);
        let mut found = found.map(|(main, count)| (main, shortened(count)));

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
        let mut census = Census::from(1);
        for (main, count) in found {
            (0..*count).for_each(|sub| census.record(Revision::new(*main, sub as i64), false, b"value"));
            census.compare(counts, *main);
        }
        census.compare(counts, 1_000_000_001);
        census.first_wrong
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
