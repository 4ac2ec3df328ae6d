//! Compaction: removes history in small steps, concurrently with everything else.
//!
//! A compaction has three phases:
//!
//! 1. Hash the stored revisions, because etcd answers `HashKV` at a compact revision with that hash. A large store does
//!    this only for some compactions ([`is_hash_due`]).
//! 2. Wait for readers that have pinned an older revision. Then walk the changed parts of the index in key order, and
//!    drop the revisions that have become unreachable.
//! 3. Remove the dropped revisions from the backend, in revision order. The records are stored in that order, so
//!    removing them in key order would dirty a page for almost every record.
//!
//! A compaction that a restart interrupts starts over; removing a record twice does no harm.

use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use super::hash::{FinishedHash, KeyHasher, any_key};
use super::index::Index;
use super::reader_wait::Wait;
use super::records::visit_records;
use super::sorted_revisions::SortedRevisions;
use super::write::Uncommitted;
use crate::backend::{BackendError, Operation};
use crate::kv::tombstone_run::TombstoneRun;
use crate::revision::Revision;
use crate::shared::SharedStore;

/// In a store with at most this many keys, every compaction is due to compute a hash (`is_hash_due`).
const ALWAYS_HASHED_KEYS_MAX: u64 = 100_000;

/// Rather than copy more uncommitted tombstones than this, a compaction waits for their commit.
const COPIED_TOMBSTONE_BYTES_MAX: usize = 1 << 20;

/// Compactions that were requested and are not finished, oldest first; each has a higher revision than the one before.
pub(crate) struct Compactions {
    queue: VecDeque<Compaction>,
    /// The revisions of the latest requested compaction (`scheduled`) and of the latest completed compaction
    /// (`finished`), which the backend stores as `scheduledCompactRev` and `finishedCompactRev`.
    scheduled: Option<i64>,
    pub(crate) finished: Option<i64>,
    /// Incremented when a snapshot from another member replaces the state. Hash jobs of an earlier epoch are ignored.
    epoch: u64,
}

struct Compaction {
    target: i64,
    previous: i64,
    is_hash_due: bool,
    phase: Phase,
    wait: Wait,
}

/// The phases of a compaction, in order: hash the stored revisions, drop unreachable revisions from the index, and
/// remove the dropped revisions from the backend.
enum Phase {
    /// Hashing the stored revisions. `job` is `None` while the caller of `take_hash_job` runs it.
    Hash {
        job: Option<HashJob>,
    },
    Drop {
        next_key: Box<[u8]>,
        /// The highest number of chunks (groups of neighbouring keys) that the index has had in this phase, for the
        /// progress estimate. The current number is misleading, because the compaction itself removes chunks.
        chunks: usize,
        dropped: SortedRevisions,
        hash: Option<u32>,
    },
    Remove {
        dropped: SortedRevisions,
        hash: Option<u32>,
    },
}

/// What one step of a compaction did. The caller uses this to decide how soon to run the next step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CompactionStep {
    /// The step hashed stored revisions, or dropped revisions from the index. It queued no work for the backend.
    Quick,
    /// The step queued removals of records for the next backend commit, and more compaction work is left.
    Removed,
    /// The compaction waits for readers that have pinned revisions it would drop, or for its hash job. Report the time
    /// waited with [`crate::Writer::record_wait`].
    Blocked,
    /// The compaction would drop many tombstones that the backend has yet to read from the index. It continues after
    /// the next backend commit.
    AwaitsCommit,
    /// The compaction has given up waiting for readers that have pinned revisions it will drop. Their reads will fail
    /// as compacted.
    CutOff,
    /// No compaction is left. The step may still have queued the last removals for the next backend commit.
    Finished,
}

/// Computes the hash with which a compaction begins. The job needs no access to the writer, because entries that are
/// applied meanwhile do not change the revisions that it reads.
pub struct HashJob {
    shared: Arc<SharedStore>,
    epoch: u64,
    previous: i64,
    target: i64,
    next: Revision,
    /// The number of records hashed so far; `expected` is an estimate of the total.
    hashed: u64,
    expected: u64,
    hasher: Option<KeyHasher>,
    done: bool,
}

impl HashJob {
    fn new(shared: &Arc<SharedStore>, epoch: u64, previous: i64, target: i64, keys: u64) -> Self {
        let next = Revision::new(1, 0);
        let changes = shared.gaps.read().count(previous, target);
        let expected = if previous > 0 { keys + changes } else { keys.max(changes) };
        Self { shared: shared.clone(), epoch, previous, target, next, hashed: 0, expected, hasher: None, done: false }
    }

    /// The number of records hashed so far, and an estimate of the total.
    pub fn progress(&self) -> (u64, u64) {
        (self.hashed, self.expected)
    }

    /// Hashes about `limit` revisions. Returns true if more are left.
    ///
    /// # Errors
    /// If the backend cannot be read, or lacks a revision. The job can then be handed back incomplete.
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
            None => {
                hasher.check_complete(shared, *target)?;
                self.done = true;
            }
        }
        self.hashed += limit as u64;
        Ok(!self.done)
    }

    /// The hash; `None` before the last step.
    fn hash(&self) -> Option<u32> {
        self.hasher.as_ref().filter(|_| self.done).map(KeyHasher::hash)
    }
}

impl Phase {
    fn drop(hash: Option<u32>) -> Self {
        Self::Drop { next_key: Box::default(), chunks: 0, dropped: SortedRevisions::default(), hash }
    }
}

impl Compactions {
    pub(crate) fn restored(scheduled: Option<i64>, finished: Option<i64>, epoch: u64) -> Self {
        Self { queue: VecDeque::new(), scheduled, finished, epoch }
    }

    pub(crate) fn epoch(&self) -> u64 {
        self.epoch
    }

    /// Queues a compaction to revision `target`. `previous` is the compact revision before it, and `keys` is the
    /// current number of keys.
    pub(crate) fn schedule(&mut self, target: i64, previous: i64, keys: u64, shared: &Arc<SharedStore>) {
        assert!(self.queue.back().is_none_or(|last| last.target < target), "compactions are queued by rising revision");

        let phase = match self.scheduled == self.finished {
            true => Phase::Hash { job: Some(HashJob::new(shared, self.epoch, previous, target, keys)) },
            // The previous compaction is unfinished. etcd keeps no hash in that case, because the hash would not cover
            // all revisions since the last finished compaction.
            false => Phase::drop(None),
        };
        let is_hash_due = is_hash_due(previous, target, keys);
        self.queue.push_back(Compaction { target, previous, is_hash_due, phase, wait: Wait::default() });
        self.scheduled = Some(target);
    }

    /// Lets the oldest queued compaction skip its hash phase. Does nothing if all members must hash that compaction
    /// (`is_hash_due`), or if `take_hash_job` has already handed out its job.
    pub(crate) fn skip_hash_unless_due(&mut self) {
        if let Some(Compaction { is_hash_due: false, phase: phase @ Phase::Hash { job: Some(_) }, .. }) =
            self.queue.front_mut()
        {
            *phase = Phase::drop(None);
        }
    }

    /// The work that the running compaction has done, and an estimate of the total. Each revision counts twice: when it
    /// is dropped from the index, and when it is removed from the backend.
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

    /// Takes the hash job of the oldest queued compaction; `None` if that compaction is not in its hash phase, or if
    /// the job is already taken. After a job was taken, `step` returns `Blocked` until [`Self::finish_hash`].
    pub(crate) fn take_hash_job(&mut self) -> Option<HashJob> {
        match &mut self.queue.front_mut()?.phase {
            Phase::Hash { job } => job.take(),
            _ => None,
        }
    }

    /// Takes back a job from [`Self::take_hash_job`]; an incomplete one saves no hash. Ignores the job if a snapshot
    /// has replaced the state meanwhile.
    pub(crate) fn finish_hash(&mut self, job: &HashJob) {
        if job.epoch != self.epoch {
            return;
        }
        let compaction = self.queue.front_mut().expect("a compaction stays queued until its hash is complete");
        assert!(compaction.target == job.target && matches!(compaction.phase, Phase::Hash { job: None }));
        compaction.phase = Phase::drop(job.hash());
    }

    /// Adds `time` to how long each queued compaction has waited for readers. The later compactions count the time too,
    /// because otherwise each of them would wait its full timeout for the same stalled reader.
    pub(crate) fn record_wait(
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
                compaction.wait.record_progress();
            }
        }
    }

    pub(crate) fn end_waits(&mut self) {
        self.queue.iter_mut().for_each(|compaction| compaction.wait.end());
    }

    /// Runs one step of the oldest queued compaction, visiting about `limit` revisions or keys. Returns what the step
    /// did and, if the step completed the compaction, the revision compacted to.
    pub(crate) fn step(
        &mut self,
        limit: usize,
        shared: &Arc<SharedStore>,
        uncommitted: &mut Uncommitted,
    ) -> Result<(CompactionStep, Option<i64>), BackendError> {
        use CompactionStep::{AwaitsCommit, Blocked, CutOff, Finished, Quick, Removed};
        let Some(compaction) = self.queue.front_mut() else { return Ok((Finished, None)) };
        let target = compaction.target;
        match &mut compaction.phase {
            Phase::Hash { job: None } => Ok((Blocked, None)),
            Phase::Hash { job: Some(job) } => {
                if !job.step(limit)? {
                    compaction.phase = Phase::drop(job.hash());
                }
                Ok((Quick, None))
            }
            Phase::Drop { next_key, chunks, dropped, hash } => {
                let mut index = shared.index.write();

                // Before the first revision is dropped, wait for the readers that have pinned a revision below the
                // target.
                let purged = shared.purged_revision();
                if purged < target {
                    if !release_tombstones(shared, &index, target) {
                        return Ok((AwaitsCommit, None));
                    }
                    let idle_timeout = shared.pins.lock().idle_timeout(purged..target);
                    if idle_timeout.is_some_and(|idle_timeout| compaction.wait.continues(idle_timeout)) {
                        return Ok((Blocked, None));
                    }
                    shared.publish_purged_revision(target);
                    if idle_timeout.is_some() {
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
                assert!(shared.purged_revision() >= target, "reads of a revision fail before its records are removed");
                let before = uncommitted.operations.len();
                for _ in 0..limit {
                    let Some((revision, tombstone)) = dropped.take() else { break };
                    uncommitted.push(Operation::RemoveRevision { revision, tombstone });
                }
                shared.operations.add_removed_revisions((uncommitted.operations.len() - before) as u64);
                if !dropped.is_empty() {
                    return Ok((Removed, None));
                }

                assert_eq!(dropped.taken, dropped.added, "the backend loses each revision that the index has dropped");
                if let Some(hash) = *hash {
                    let compact_revision = compaction.previous;
                    shared.hashes.write().add(FinishedHash { revision: target, compact_revision, hash });
                }
                assert!(self.finished < Some(target), "the finished compaction never goes back");
                self.finished = Some(target);
                self.queue.pop_front();
                let step = if self.queue.is_empty() { Finished } else { Removed };
                Ok((step, Some(target)))
            }
        }
    }
}

/// Whether all members hash the compaction from `previous` to `target`, given the current number of keys.
///
/// A small store always hashes. A hash reads all keys, so a large store rounds `keys` up to a power of two, and hashes
/// only if the compaction crosses a revision that is a multiple of that number. A store that has gained keys faster
/// than revisions hashes whenever its revision has doubled. The rule depends only on replicated state, so the members
/// can compare their hashes.
fn is_hash_due(previous: i64, target: i64, keys: u64) -> bool {
    let length = keys.min(target.unsigned_abs() / 2 + 1).next_power_of_two();
    let period = |revision: i64| revision.max(0).unsigned_abs() / length;
    keys <= ALWAYS_HASHED_KEYS_MAX || period(previous) != period(target)
}

/// Copies the uncommitted tombstones of bulk deletions that a compaction to `target` may drop from the index. Returns
/// false if they are too many for that.
fn release_tombstones(shared: &SharedStore, index: &Index, target: i64) -> bool {
    let overlay = shared.overlay.read();
    let are_few = overlay.bulk_tombstones(target).map(TombstoneRun::bytes).sum::<usize>() <= COPIED_TOMBSTONE_BYTES_MAX;
    if are_few {
        overlay.bulk_tombstones(target).for_each(|tombstones| tombstones.keep_copy(index));
    }
    are_few
}

/// Creates the hasher for a compaction to `target`. The hash depends on whether etcd's "keep" set, the revisions up to
/// `target` that a compaction keeps, is empty. Unlike for `HashKV`, that set here also contains the tombstones exactly
/// at `target`.
fn begin_hash(shared: &SharedStore, previous: i64, target: i64) -> KeyHasher {
    let kept = |entry: &super::index::KeyEntry| {
        entry.stamp_at(target).is_some_and(|stamp| !stamp.is_tombstone() || stamp.revision.main == target)
    };
    let anything_kept = previous > 0 && any_key(shared, kept);
    KeyHasher::new(shared, previous, target, anything_kept)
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
}
