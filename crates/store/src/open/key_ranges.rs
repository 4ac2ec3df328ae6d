//! Builds the index from revisions in any order. They are dealt into ranges of keys, which are sorted one by one: a range fits
//! the processor's cache, and each can have a thread of its own.

use std::sync::Arc;

use super::jobs::{Workers, run_all};
use crate::kv::index::{Index, KeyEntry};

/// One of this many revisions is a sample. A prime, so that no rhythm of the writes hides a prefix.
const SAMPLE_REVISIONS: usize = if cfg!(test) { 3 } else { 509 };

/// A range has about this many samples. Tests have small ranges, so that they have many.
const RANGE_SAMPLES: usize = if cfg!(test) { 2 } else { 16 };

/// The revisions are dealt in at most this many jobs.
const DEALING_JOBS: usize = 32;

/// Each revision is given as the entry of a key that has no other.
pub(super) fn build_index(workers: &mut dyn Workers, batches: Vec<Vec<KeyEntry>>, value_bytes_max: u64) -> Index {
    let bounds = Arc::new(bounds_of(&batches));
    let job_batches = batches.len().div_ceil(DEALING_JOBS.min(bounds.len() + 1));
    let mut batches = batches.into_iter();
    let dealing = std::iter::from_fn(|| {
        let taken: Vec<Vec<KeyEntry>> = batches.by_ref().take(job_batches).collect();
        let bounds = Arc::clone(&bounds);
        (!taken.is_empty()).then_some(move || deal(taken, &bounds))
    });
    let mut dealt = run_all(workers, dealing);
    let sorting = (0..=bounds.len()).map(|range| {
        let pieces: Vec<Vec<KeyEntry>> = dealt.iter_mut().map(|ranges| std::mem::take(&mut ranges[range])).collect();
        move || Index::from_revisions(pieces.into_iter().flatten(), value_bytes_max)
    });
    Index::join(run_all(workers, sorting), value_bytes_max)
}

/// The first key of each range but the first.
fn bounds_of(batches: &[Vec<KeyEntry>]) -> Vec<Box<[u8]>> {
    let mut samples: Vec<&[u8]> = batches.iter().flatten().step_by(SAMPLE_REVISIONS).map(KeyEntry::key).collect();
    samples.sort_unstable();
    let mut bounds: Vec<Box<[u8]>> = samples.into_iter().step_by(RANGE_SAMPLES).skip(1).map(Box::from).collect();
    bounds.dedup();
    bounds
}

/// Returns the entries of each range.
fn deal(batches: Vec<Vec<KeyEntry>>, bounds: &[Box<[u8]>]) -> Vec<Vec<KeyEntry>> {
    let mut ranges: Vec<Vec<KeyEntry>> = (0..=bounds.len()).map(|_| Vec::new()).collect();
    for batch in batches {
        KeyEntry::prefetch(&batch);
        for entry in batch {
            let key = entry.key();
            ranges[bounds.partition_point(|bound| **bound <= *key)].push(entry);
        }
    }
    ranges
}
