//! Compaction: removes history in small steps, concurrently with everything else.
//!
//! It first hashes the stored revisions, because etcd answers `HashKV` at a compacted revision with that hash; a large
//! store needs to do so only now and then ([`is_hash_due`]). Then it
//! walks the changed parts of the index in key order and drops the revisions that become unreachable. Finally it removes their records from
//! the backend in revision order: they are stored in that order, and removing them in key order would dirty a page for
//! almost every record. A compaction that a restart interrupts starts over; removing a record twice does no harm.

use std::cmp::Reverse;
use std::collections::VecDeque;
use std::collections::binary_heap::{BinaryHeap, PeekMut};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use super::hash::{FinishedHash, KeyHasher, any_key};
use super::patience::Wait;
use super::records::visit_records;
use super::write::Uncommitted;
use crate::backend::{BackendError, Operation};
use crate::revision::Revision;
use crate::shared::SharedStore;

/// A store with at most this many keys hashes every compaction.
const ALWAYS_HASHED_KEYS_MAX: u64 = 100_000;

/// Compactions that were requested and are not finished, oldest first; each has a higher revision than the one before.
pub(crate) struct Compactions {
    queue: VecDeque<Compaction>,
    /// The backend's `scheduledCompactRev` and `finishedCompactRev`.
    scheduled: Option<i64>,
    pub(crate) finished: Option<i64>,
    /// Incremented when a received state replaces this one; hash jobs from before are then ignored.
    epoch: u64,
}

struct Compaction {
    target: i64,
    previous: i64,
    is_hash_due: bool,
    phase: Phase,
    wait: Wait,
}

enum Phase {
    /// The job is `None` while another thread has it.
    Hash {
        job: Option<HashJob>,
    },
    Drop {
        next_key: Box<[u8]>,
        /// The most that the index has had: those behind the search shrink with their deleted keys.
        chunks: usize,
        dropped: Dropped,
        hash: Option<u32>,
    },
    Remove {
        dropped: Dropped,
        hash: Option<u32>,
    },
}

/// What a step did, which tells how soon the next one should run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CompactionStep {
    /// It read or dropped revisions, and left no work for the backend.
    Quick,
    /// It left removals for the backend.
    Removed,
    /// It waits for readers that need revisions it would drop, or for its hash. See [`crate::Writer::note_wait`].
    Blocked,
    /// It stopped waiting for readers, which fail as compacted from now on.
    CutOff,
    /// No compaction is left.
    Finished,
}

/// The hash of a compaction, computed without holding the writer: entries applied in the meantime do not change what it
/// reads.
pub struct HashJob {
    shared: Arc<SharedStore>,
    epoch: u64,
    previous: i64,
    target: i64,
    next: Revision,
    /// Records so far, and about how many there are.
    hashed: u64,
    expected: u64,
    hasher: Option<KeyHasher>,
    done: bool,
}

impl HashJob {
    fn new(shared: &Arc<SharedStore>, epoch: u64, previous: i64, target: i64, keys: u64) -> Self {
        let next = Revision::new(1, 0);
        let changes = target.abs_diff(previous);
        let expected = if previous > 0 { keys + changes } else { keys.max(changes) };
        Self { shared: shared.clone(), epoch, previous, target, next, hashed: 0, expected, hasher: None, done: false }
    }

    /// How many records it has hashed, and an estimate of how many there are.
    pub fn progress(&self) -> (u64, u64) {
        (self.hashed, self.expected)
    }

    /// Hashes about `limit` revisions. True while more are left.
    ///
    /// # Errors
    /// If the backend cannot be read: the member must stop.
    pub fn step(&mut self, limit: usize) -> Result<bool, BackendError> {
        let Self { shared, previous, target, .. } = self;
        let hasher = self.hasher.get_or_insert_with(|| begin_hash(shared, *previous, *target));
        let mut hash = |revision, tombstone, value: &[u8]| hasher.add(shared, revision, tombstone, value);
        let resume = visit_records(shared, self.next, *target, limit, &mut |revision, tombstone, stored| {
            hash(revision, tombstone, stored.bytes());
            ControlFlow::Continue(())
        })?;
        match resume {
            Some(revision) => self.next = revision,
            None => self.done = true,
        }
        self.hashed += limit as u64;
        Ok(!self.done)
    }

    fn hash(&self) -> u32 {
        assert!(self.done, "a hash is complete only after the last step");
        self.hasher.as_ref().expect("the first step creates the hasher").hash()
    }
}

/// Revisions that left the index but are still stored, each with whether it is a tombstone. Takes less memory than they
/// took in the index.
///
/// Each step adds a sorted run, and the runs are merged as revisions are taken, so that no step does more than its
/// share.
#[derive(Default)]
struct Dropped {
    runs: BinaryHeap<Reverse<Run>>,
    added: u64,
    taken: u64,
}

/// Ordered by its next revision; no two runs have the same.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Run {
    next: (Revision, bool),
    /// In descending order.
    rest: Vec<(Revision, bool)>,
}

impl Dropped {
    fn add(&mut self, mut revisions: Vec<(Revision, bool)>) {
        self.added += revisions.len() as u64;
        revisions.sort_unstable_by_key(|revision| Reverse(*revision));
        if let Some(next) = revisions.pop() {
            self.runs.push(Reverse(Run { next, rest: revisions }));
        }
    }

    /// Removes and returns the lowest revision.
    fn take(&mut self) -> Option<(Revision, bool)> {
        let mut lowest = self.runs.peek_mut()?;
        self.taken += 1;
        let Reverse(run) = &mut *lowest;
        match run.rest.pop() {
            Some(next) => Some(std::mem::replace(&mut run.next, next)),
            None => Some(PeekMut::pop(lowest).0.next),
        }
    }

    fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }
}

impl Phase {
    fn drop(hash: Option<u32>) -> Self {
        Self::Drop { next_key: Box::default(), chunks: 0, dropped: Dropped::default(), hash }
    }
}

impl Compactions {
    pub(crate) fn restored(scheduled: Option<i64>, finished: Option<i64>, epoch: u64) -> Self {
        Self { queue: VecDeque::new(), scheduled, finished, epoch }
    }

    pub(crate) fn epoch(&self) -> u64 {
        self.epoch
    }

    /// `previous` is the compact revision before this one, and `keys` exist now.
    pub(crate) fn schedule(&mut self, target: i64, previous: i64, keys: u64, shared: &Arc<SharedStore>) {
        let phase = match self.scheduled == self.finished {
            true => Phase::Hash { job: Some(HashJob::new(shared, self.epoch, previous, target, keys)) },
            // The hash would not cover all revisions since the last compaction, so etcd does not keep it.
            false => Phase::drop(None),
        };
        let is_hash_due = is_hash_due(previous, target, keys);
        self.queue.push_back(Compaction { target, previous, is_hash_due, phase, wait: Wait::default() });
        self.scheduled = Some(target);
    }

    /// Lets the next compaction begin without its hash, unless that is due or another thread has its job.
    pub(crate) fn skip_hash_unless_due(&mut self) {
        if let Some(Compaction { is_hash_due: false, phase: phase @ Phase::Hash { job: Some(_) }, .. }) =
            self.queue.front_mut()
        {
            *phase = Phase::drop(None);
        }
    }

    /// The work of the running compaction so far, and in all: each revision is first found, and then removed.
    pub(crate) fn progress(&self, shared: &SharedStore) -> (u64, u64) {
        let Some(Compaction { phase, .. }) = self.queue.front() else { return (0, 0) };
        match phase {
            Phase::Hash { .. } => (0, 0),
            Phase::Drop { next_key, chunks, dropped, .. } => {
                let searched = chunks.saturating_sub(shared.index.read().chunks_after(next_key)).max(1);
                let expected = dropped.added * *chunks as u64 / searched as u64;
                (dropped.added, 2 * expected)
            }
            Phase::Remove { dropped, .. } => (dropped.added + dropped.taken, 2 * dropped.added),
        }
    }

    /// The hash job with which the next compaction starts. The steps of the compaction block until
    /// [`Self::finish_hash`].
    pub(crate) fn take_hash_job(&mut self) -> Option<HashJob> {
        match &mut self.queue.front_mut()?.phase {
            Phase::Hash { job } => job.take(),
            _ => None,
        }
    }

    /// Takes back a job from [`Self::take_hash_job`], which must be complete. A job from before a received state is
    /// ignored.
    pub(crate) fn finish_hash(&mut self, job: &HashJob) {
        if job.epoch != self.epoch {
            return;
        }
        let compaction = self.queue.front_mut().expect("a compaction stays queued until its hash is complete");
        assert!(compaction.target == job.target && matches!(compaction.phase, Phase::Hash { job: None }));
        compaction.phase = Phase::drop(Some(job.hash()));
    }

    /// Counts the time for all queued compactions, so that their waits do not add up.
    pub(crate) fn note_wait(
        &mut self,
        time: Duration,
        shared: &SharedStore,
        in_use_bytes: u64,
        quota_bytes: Option<u64>,
    ) {
        let progressed = shared.pins.lock().progressed.take();
        for compaction in &mut self.queue {
            compaction.wait.add(time, in_use_bytes, quota_bytes);
            if progressed.is_some_and(|revision| revision < compaction.target) {
                compaction.wait.note_progress();
            }
        }
    }

    /// Runs one step of about `limit` revisions or keys. Also returns the revision of a compaction that this step
    /// finished.
    pub(crate) fn step(
        &mut self,
        limit: usize,
        shared: &Arc<SharedStore>,
        uncommitted: &mut Uncommitted,
    ) -> Result<(CompactionStep, Option<i64>), BackendError> {
        use CompactionStep::{Blocked, CutOff, Finished, Quick, Removed};
        let Some(compaction) = self.queue.front_mut() else { return Ok((Finished, None)) };
        let target = compaction.target;
        match &mut compaction.phase {
            Phase::Hash { job: None } => Ok((Blocked, None)),
            Phase::Hash { job: Some(job) } => {
                if !job.step(limit)? {
                    compaction.phase = Phase::drop(Some(job.hash()));
                }
                Ok((Quick, None))
            }
            Phase::Drop { next_key, chunks, dropped, hash } => {
                let mut index = shared.index.write();
                let purged = shared.purged_revision();
                if purged < target {
                    let patience = shared.pins.lock().patience(purged..target);
                    if patience.is_some_and(|patience| compaction.wait.continues(patience)) {
                        return Ok((Blocked, None));
                    }
                    shared.publish_purged_revision(target);
                    if patience.is_some() {
                        return Ok((CutOff, None));
                    }
                }
                *chunks = index.chunks().max(*chunks);
                let mut run = Vec::new();
                let resume = index.compact(next_key, limit, target, &mut |stamp| {
                    run.push((stamp.revision, stamp.is_tombstone()));
                });
                drop(index);
                dropped.add(run);
                match resume {
                    Some(key) => *next_key = key,
                    None => compaction.phase = Phase::Remove { dropped: std::mem::take(dropped), hash: *hash },
                }
                Ok((Quick, None))
            }
            Phase::Remove { dropped, hash } => {
                let before = uncommitted.operations.len();
                for _ in 0..limit {
                    let Some((revision, tombstone)) = dropped.take() else { break };
                    uncommitted.push(Operation::RemoveRevision { revision, tombstone });
                }
                shared.operations.add_removed_revisions((uncommitted.operations.len() - before) as u64);
                if !dropped.is_empty() {
                    return Ok((Removed, None));
                }
                if let Some(hash) = *hash {
                    let compact_revision = compaction.previous;
                    shared.hashes.write().add(FinishedHash { revision: target, compact_revision, hash });
                }
                self.finished = Some(target);
                self.queue.pop_front();
                let step = if self.queue.is_empty() { Finished } else { Removed };
                Ok((step, Some(target)))
            }
        }
    }
}

/// A hash reads all keys, so a large store makes one for about as many revisions as it has keys: when a compaction passes a
/// multiple of the next power of two. A store that gains keys faster than revisions makes one whenever its revision has doubled.
/// All members choose the same compactions, and so can compare their hashes.
fn is_hash_due(previous: i64, target: i64, keys: u64) -> bool {
    let length = keys.min(target.unsigned_abs() / 2 + 1).next_power_of_two();
    let period = |revision: i64| revision.max(0).unsigned_abs() / length;
    keys <= ALWAYS_HASHED_KEYS_MAX || period(previous) != period(target)
}

/// In a compaction, etcd's "keep" set also contains tombstones exactly at its revision.
fn begin_hash(shared: &SharedStore, previous: i64, target: i64) -> KeyHasher {
    let kept = |entry: &super::index::KeyEntry| {
        entry.stamp_at(target).is_some_and(|stamp| !stamp.is_tombstone() || stamp.revision.main == target)
    };
    let anything_kept = previous > 0 && any_key(shared, kept);
    KeyHasher::new(previous, target, anything_kept)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_store_hashes_about_one_record_for_each_revision() {
        const FIRST: i64 = 1 << 30;
        for (keys, hashes) in [(0, 10_000), (100_000, 10_000), (100_001, 76), (3_000_000, 2)] {
            let due = (0..10_000).filter(|step| is_hash_due(FIRST + step * 1_000, FIRST + (step + 1) * 1_000, keys));
            assert_eq!(due.count(), hashes, "{keys} keys");
        }
    }

    #[test]
    fn a_store_with_more_keys_than_revisions_is_hashed_too() {
        let due = (10_000..70_000).filter(|target| is_hash_due(target - 1, *target, 100 * target.unsigned_abs()));
        assert_eq!(due.collect::<Vec<i64>>(), [16_384, 32_768, 65_536]);
        assert!(is_hash_due(-1, 2, 3_000_000));
    }

    #[test]
    fn dropped_revisions_are_taken_in_ascending_order() {
        let mut dropped = Dropped::default();
        for run in [vec![9, 2, 5], vec![], vec![7], vec![1, 8, 3, 6, 4]] {
            dropped.add(run.into_iter().map(|main| (Revision::new(main, 0), main == 7)).collect());
        }
        let taken: Vec<(Revision, bool)> = std::iter::from_fn(|| dropped.take()).collect();
        let expected: Vec<(Revision, bool)> = (1..=9).map(|main| (Revision::new(main, 0), main == 7)).collect();
        assert_eq!(taken, expected);
        assert!(dropped.is_empty());
    }
}
