//! Builds the index from revisions in any order, with a sample sort. The revisions are partitioned into ranges of keys,
//! and each range is sorted by itself. A range fits into the CPU cache, and ranges can be sorted in parallel.

use std::sync::Arc;

use super::entry_list::EntryList;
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
pub(super) fn build_index(workers: &mut dyn Workers, mut batches: Vec<EntryList>, value_bytes_max: u64) -> Index {
    let bounds = Arc::new(bounds_of(&batches));
    let ranges = bounds.len() + 1;
    let batches_per_job = batches.len().div_ceil(ranges.min(PIECES_MAX)).max(1);
    let partitioning = batches.chunks_mut(batches_per_job).map(|share| {
        let share: Vec<EntryList> = share.iter_mut().map(std::mem::take).collect();
        let bounds = Arc::clone(&bounds);
        move || partition(share, &bounds)
    });
    let mut partitioned = run_all(workers, partitioning);

    let sorting = (0..ranges).map(|range| {
        let pieces: Vec<EntryList> = partitioned.iter_mut().map(|pieces| std::mem::take(&mut pieces[range])).collect();
        move || Index::from_revisions(pieces.into_iter().flat_map(EntryList::into_entries), value_bytes_max)
    });
    Index::join(run_all(workers, sorting), value_bytes_max)
}

/// Chooses the bounds between the ranges from a sample of the keys. Each bound is the first key of a range.
fn bounds_of(batches: &[EntryList]) -> Vec<Box<[u8]>> {
    let entries = batches.iter().flat_map(EntryList::iter);
    let mut samples: Vec<&[u8]> = entries.step_by(SAMPLE_REVISIONS).map(KeyEntry::key).collect();
    samples.sort_unstable();
    let mut bounds: Vec<Box<[u8]>> = samples.into_iter().step_by(RANGE_SAMPLES).skip(1).map(Box::from).collect();
    bounds.dedup();
    bounds
}

/// Splits the index entries into one list for each range of keys. `bounds` are the keys between the ranges.
fn partition(batches: Vec<EntryList>, bounds: &[Box<[u8]>]) -> Vec<EntryList> {
    let mut pieces: Vec<EntryList> = std::iter::repeat_with(EntryList::default).take(bounds.len() + 1).collect();
    for entry in batches.into_iter().flat_map(EntryList::into_prefetched_entries) {
        let range = bounds.partition_point(|bound| **bound <= *entry.key());
        pieces[range].push(entry);
    }
    pieces
}
