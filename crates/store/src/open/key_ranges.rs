//! Builds the index from revisions in any order. They are dealt into ranges of keys, which are sorted one by one: a range fits
//! the processor's cache, and each can have a thread of its own.

use std::sync::Arc;

use super::jobs::{Workers, run_all};
use crate::kv::index::{Index, KeyEntry};

/// One of this many revisions is a sample. A prime, so that no rhythm of the writes hides a prefix.
const SAMPLE_REVISIONS: usize = if cfg!(test) { 3 } else { 509 };

/// A range has about this many samples. Tests have small ranges, so that they have many.
const RANGE_SAMPLES: usize = if cfg!(test) { 2 } else { 16 };

/// Each range comes in this many pieces at most, one from each job that deals.
const PIECES_MAX: usize = 32;

/// Builds the index from batches of revisions, each given as the entry of a key that has no other.
pub(super) fn build_index(workers: &mut dyn Workers, mut batches: Vec<Vec<KeyEntry>>, value_bytes_max: u64) -> Index {
    let bounds = Arc::new(bounds_of(&batches));
    let ranges = bounds.len() + 1;
    let batches_per_job = batches.len().div_ceil(ranges.min(PIECES_MAX)).max(1);
    let dealing = batches.chunks_mut(batches_per_job).map(|share| {
        let share: Vec<Vec<KeyEntry>> = share.iter_mut().map(std::mem::take).collect();
        let bounds = Arc::clone(&bounds);
        move || deal(share, &bounds)
    });
    let mut dealt = run_all(workers, dealing);
    let sorting = (0..ranges).map(|range| {
        let pieces: Vec<Vec<KeyEntry>> = dealt.iter_mut().map(|pieces| std::mem::take(&mut pieces[range])).collect();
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

/// Returns the entries of each range. They are counted first, so that no list has room to spare.
fn deal(batches: Vec<Vec<KeyEntry>>, bounds: &[Box<[u8]>]) -> Vec<Vec<KeyEntry>> {
    let range_of = |key: &[u8]| bounds.partition_point(|bound| **bound <= *key);
    let mut destinations = Vec::new();
    for batch in &batches {
        KeyEntry::prefetch(batch);
        destinations.extend(batch.iter().map(KeyEntry::key).map(range_of));
    }
    let mut counts = vec![0; bounds.len() + 1];
    destinations.iter().for_each(|range| counts[*range] += 1);
    let mut pieces: Vec<Vec<KeyEntry>> = counts.into_iter().map(Vec::with_capacity).collect();
    for (entry, range) in batches.into_iter().flatten().zip(destinations) {
        pieces[range].push(entry);
    }
    pieces
}
