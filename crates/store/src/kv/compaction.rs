//! Compaction: removes history in small steps, concurrently with everything else.
//!
//! It first hashes the stored revisions, because etcd answers `HashKV` at a compacted revision with that hash. Then it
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
    hasher: Option<KeyHasher>,
    done: bool,
}

impl HashJob {
    fn new(shared: &Arc<SharedStore>, epoch: u64, previous: i64, target: i64) -> Self {
        let next = Revision::new(1, 0);
        Self { shared: shared.clone(), epoch, previous, target, next, hasher: None, done: false }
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
        revisions.sort_unstable_by_key(|revision| Reverse(*revision));
        if let Some(next) = revisions.pop() {
            self.runs.push(Reverse(Run { next, rest: revisions }));
        }
    }

    /// Removes and returns the lowest revision.
    fn take(&mut self) -> Option<(Revision, bool)> {
        let mut lowest = self.runs.peek_mut()?;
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
        Self::Drop { next_key: Box::default(), dropped: Dropped::default(), hash }
    }
}

impl Compactions {
    pub(crate) fn restored(scheduled: Option<i64>, finished: Option<i64>, epoch: u64) -> Self {
        Self { queue: VecDeque::new(), scheduled, finished, epoch }
    }

    pub(crate) fn epoch(&self) -> u64 {
        self.epoch
    }

    /// `previous` is the compact revision before this one.
    pub(crate) fn schedule(&mut self, target: i64, previous: i64, shared: &Arc<SharedStore>) {
        let phase = match self.scheduled == self.finished {
            true => Phase::Hash { job: Some(HashJob::new(shared, self.epoch, previous, target)) },
            // The hash would not cover all revisions since the last compaction, so etcd does not keep it.
            false => Phase::drop(None),
        };
        self.queue.push_back(Compaction { target, previous, phase, wait: Wait::default() });
        self.scheduled = Some(target);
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
            Phase::Drop { next_key, dropped, hash } => {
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
