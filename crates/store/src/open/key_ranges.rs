//! Builds the index from revisions in any order, with a sample sort. The revisions are partitioned into ranges of keys,
//! and each range is sorted by itself. A range fits into the CPU cache, and ranges can be sorted in parallel.

use std::sync::Arc;

use super::jobs::{Workers, run_all};
use crate::kv::index::{Index, KeyEntry};

/// The key of every n-th revision is sampled to choose the bounds of the ranges. The number is a prime, so that a
/// periodic pattern of writes does not hide a prefix from the sample.
const SAMPLE_REVISIONS: usize = if cfg!(test) { 3 } else { 509 };

/// A range of keys covers about this many samples. Tests use small ranges in order to have many.
const RANGE_SAMPLES: usize = if cfg!(test) { 2 } else { 16 };

/// The maximum number of jobs that distribute revisions into ranges. Each job produces one piece of every range.
const PIECES_MAX: usize = 32;

/// Builds the index from batches of revisions, each revision given as a `KeyEntry` with just that revision.
pub(super) fn build_index(workers: &mut dyn Workers, mut batches: Vec<Vec<KeyEntry>>, value_bytes_max: u64) -> Index {
    let bounds = Arc::new(bounds_of(&batches));
    let ranges = bounds.len() + 1;
    let batches_per_job = batches.len().div_ceil(ranges.min(PIECES_MAX)).max(1);
    let partitioning = batches.chunks_mut(batches_per_job).map(|share| {
        let share: Vec<Vec<KeyEntry>> = share.iter_mut().map(std::mem::take).collect();
        let bounds = Arc::clone(&bounds);
        move || partition(share, &bounds)
    });
    let mut partitioned = run_all(workers, partitioning);

    let sorting = (0..ranges).map(|range| {
        let pieces: Vec<Vec<KeyEntry>> =
            partitioned.iter_mut().map(|pieces| std::mem::take(&mut pieces[range])).collect();
        move || Index::from_revisions(pieces.into_iter().flatten(), value_bytes_max)
    });
    Index::join(run_all(workers, sorting), value_bytes_max)
}

/// Chooses the bounds between the ranges from a sample of the keys. Each bound is the first key of a range.
fn bounds_of(batches: &[Vec<KeyEntry>]) -> Vec<Box<[u8]>> {
    let mut samples: Vec<&[u8]> = batches.iter().flatten().step_by(SAMPLE_REVISIONS).map(KeyEntry::key).collect();
    samples.sort_unstable();
    let mut bounds: Vec<Box<[u8]>> = samples.into_iter().step_by(RANGE_SAMPLES).skip(1).map(Box::from).collect();
    bounds.dedup();
    bounds
}

/// Distributes the entries into one list per range. The entries are counted first, so that no list has unused capacity.
fn partition(batches: Vec<Vec<KeyEntry>>, bounds: &[Box<[u8]>]) -> Vec<Vec<KeyEntry>> {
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
