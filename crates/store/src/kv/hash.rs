//! Hashes of the stored data, equal to etcd's: CRC-32C over keys and values in order.

use std::ops::ControlFlow;
use std::sync::Arc;

use super::change_counts::Census;
use super::index::{Interval, IntervalEnd, KeyEntry};
use super::records::visit_records;
use super::sorted_revisions::SortedRevisions;
use crate::backend::{BackendError, Bucket};
use crate::error::ReadError;
use crate::event::checked_key_of;
use crate::keyspace::meta;
use crate::revision::Revision;
use crate::shared::{Pin, SharedStore};

/// How many records a hash reads in one backend transaction, and how many keys `visit_keys` visits before it releases
/// the index lock.
pub const HASH_STEP_RECORDS: usize = 1000;

/// etcd keeps the hashes of this many compactions.
const FINISHED_HASHES_MAX: usize = 10;

/// The answer of `HashKV`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HashKv {
    pub hash: u32,
    pub compact_revision: i64,
    /// The last revision that the hash covers.
    pub hash_revision: i64,
    /// The store's revision, for the header.
    pub revision: i64,
    /// False if two healthy members may return different hashes. That happens if the store was compacted and no key
    /// exists at the hashed revision: etcd then also hashes compacted records that it has not removed yet.
    pub is_comparable: bool,
}

/// The hashes that the latest compactions have computed. `HashKV` at the revision of such a compaction returns the
/// saved hash, which covers the data as it was before the compaction.
#[derive(Debug, Default)]
pub(crate) struct FinishedHashes {
    by_revision: Vec<FinishedHash>,
}

/// The hash that a compaction computed before it removed anything.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FinishedHash {
    /// The revision compacted to.
    pub revision: i64,
    /// The previous compact revision; -1 if there was none.
    pub compact_revision: i64,
    pub hash: u32,
}

impl FinishedHashes {
    pub(crate) fn add(&mut self, hash: FinishedHash) {
        self.by_revision.push(hash);
        self.by_revision.sort_by_key(|hash| hash.revision);
        if self.by_revision.len() > FINISHED_HASHES_MAX {
            self.by_revision.remove(0);
        }
    }

    /// All saved hashes, in ascending order of the revision compacted to.
    pub(crate) fn all(&self) -> Vec<FinishedHash> {
        self.by_revision.clone()
    }

    pub(crate) fn at(&self, revision: i64) -> Option<FinishedHash> {
        self.by_revision.iter().find(|hash| hash.revision == revision).copied()
    }
}

/// The running hash of the key bucket up to a revision.
///
/// A revision up to the compact revision is hashed only if it is its key's current put at the hashed revision (etcd's
/// "keep" set). If that set is empty, etcd hashes all records that its compaction has not removed yet, which depends on
/// timing. This hasher then hashes what the compaction leaves in the end.
pub(crate) struct KeyHasher {
    crc: u32,
    compact_revision: i64,
    /// The "keep" set up to the compact revision. Looking each record up in the index would take most of the time.
    keep_set: SortedRevisions,
    /// How many records were hashed that the census does not count: a key's current put up to the compact revision, and
    /// the empty records of restores.
    kept: u64,
    /// The empty records to hash. The backend may still have older ones, until its next commit.
    empty_records: Vec<i64>,
    census: Census,
}

impl KeyHasher {
    /// Starts a hash up to `revision`. `anything_kept` says whether etcd's "keep" set, the records that a compaction to
    /// `revision` would keep, is non-empty.
    pub(crate) fn new(shared: &SharedStore, compact_revision: i64, revision: i64, anything_kept: bool) -> Self {
        let empty_records = shared.index.read().empty_records.clone();
        let keep_at = if anything_kept { revision } else { compact_revision };
        let keep_set = puts_live_at(shared, keep_at, compact_revision);
        let crc = crc32c::crc32c(Bucket::Key.name().as_bytes());
        let census = Census::beginning_at(compact_revision.max(0) + 1);
        Self { crc, compact_revision, keep_set, kept: 0, empty_records, census }
    }

    pub(crate) fn add(&mut self, shared: &SharedStore, revision: Revision, tombstone: bool, value: &[u8]) {
        self.census.record(revision, tombstone, value);
        if self.census.is_due() {
            self.census.compare(shared.index.read().changes(), revision.main);
        }

        if value.is_empty() && !tombstone {
            if !self.empty_records.contains(&revision.main) {
                return;
            }
            self.kept += 1;
        }

        // Skip compacted revisions. Records without a readable key are always hashed: the newest empty record, because
        // etcd never compacts it, and a damaged record, so that the hash reveals the damage.
        if revision.main <= self.compact_revision && checked_key_of(value).is_some() {
            if !self.keep_set.take_through(revision) {
                return;
            }
            self.kept += 1;
        }

        let key = revision.to_tombstone_key();
        let key = if tombstone { &key[..] } else { &key[..key.len() - 1] };
        self.crc = crc32c::crc32c_append(crc32c::crc32c_append(self.crc, key), value);
    }

    /// Checks that the hash, which ends at `revision`, has missed no record. A damaged page can hide records, and the
    /// wrong hash would raise the CORRUPT alarm, which stops the writes of the healthy members too.
    pub(crate) fn check_complete(&mut self, shared: &SharedStore, revision: i64) -> Result<(), BackendError> {
        self.census.compare(shared.index.read().changes(), revision + 1);
        let expected = count_empty_records(shared, revision) + self.keep_set.added;

        let is_complete = self.census.first_wrong.is_none() && self.kept == expected;
        // A received database replaces the records and the index, so a hash that it has overtaken misses some. A
        // revision jump removes the older empty records.
        let is_overtaken = shared.purged_revision() > self.compact_revision.max(0)
            || shared.index.read().empty_records != self.empty_records;
        if !is_complete && !is_overtaken && shared.backend.suspect_loss() {
            return Err(BackendError::unexpected_records(revision));
        }
        Ok(())
    }

    pub(crate) fn hash(&self) -> u32 {
        self.crc
    }
}

const ALL_KEYS: Interval<'static> = Interval { from: &[], end: IntervalEnd::Open };

/// The puts up to the revision `last` that are their keys' current ones at `revision`.
fn puts_live_at(shared: &SharedStore, revision: i64, last: i64) -> SortedRevisions {
    let mut puts = SortedRevisions::default();
    let mut next = (last > 0).then(Vec::new);
    while let Some(from) = next {
        let mut run = Vec::new();
        next = visit_keys(shared, &from, |entry| {
            run.extend(
                entry.live_at(revision).filter(|put| put.revision.main <= last).map(|put| (put.revision, false)),
            );
        });
        puts.add(run);
    }
    puts
}

/// Whether any key satisfies the predicate. No key is visited twice. The index lock is released regularly.
pub(crate) fn any_key(shared: &SharedStore, predicate: impl Fn(&KeyEntry) -> bool) -> bool {
    let mut is_found = false;
    let mut next = Some(Vec::new());
    while let Some(from) = next.filter(|_| !is_found) {
        next = visit_keys(shared, &from, |entry| is_found |= predicate(entry));
    }
    is_found
}

/// Visits the next keys from `from` on. Returns the key to continue with, or `None` at the end of the index.
fn visit_keys(shared: &SharedStore, from: &[u8], visit: impl FnMut(&KeyEntry)) -> Option<Vec<u8>> {
    let index = shared.index.read();
    let mut entries = index.range(&Interval { from, ..ALL_KEYS });
    entries.by_ref().take(HASH_STEP_RECORDS).for_each(visit);
    entries.next().map(|entry| entry.key().to_vec())
}

fn check_wanted(is_wanted: &dyn Fn() -> bool) -> Result<(), BackendError> {
    if is_wanted() { Ok(()) } else { Err(BackendError("no caller waits for the hash any longer".to_owned())) }
}

pub(crate) fn hash_kv(
    shared: &Arc<SharedStore>,
    revision: i64,
    is_wanted: &dyn Fn() -> bool,
) -> Result<HashKv, ReadError> {
    if let Some(finished) = shared.hashes.read().at(revision) {
        return Ok(HashKv {
            hash: finished.hash,
            compact_revision: finished.compact_revision,
            hash_revision: finished.revision,
            revision: shared.revision(),
            is_comparable: true,
        });
    }

    let (pin, current, compact_revision) = {
        let _index = shared.index.read();
        let compact_revision = shared.compact_revision();
        (Pin::hold(shared, compact_revision), shared.revision(), compact_revision)
    };
    if revision > 0 && revision < compact_revision {
        return Err(ReadError::Compacted);
    }
    if revision > current {
        return Err(ReadError::FutureRevision);
    }

    // As in etcd, 0 means the current revision, and a negative revision hashes no record.
    let upto = if revision == 0 { current } else { revision };
    let anything_kept = compact_revision > 0 && any_key(shared, |entry| entry.live_at(upto).is_some());
    let mut hasher = KeyHasher::new(shared, compact_revision, upto, anything_kept);
    let mut position = (upto > 0).then(|| Revision::new(1, 0));
    while let Some(from) = position {
        check_wanted(is_wanted)?;
        position = visit_records(shared, from, upto, HASH_STEP_RECORDS, &mut |revision, tombstone, stored| {
            hasher.add(shared, revision, tombstone, stored.bytes());
            ControlFlow::Continue(())
        })?;
        pin.check()?;
        pin.record_progress();
    }
    if upto > 0 {
        let checked = hasher.check_complete(shared, upto);
        // A compaction that has stopped waiting for this hash explains any missing revision.
        pin.check()?;
        checked?;
    }

    Ok(HashKv {
        hash: hasher.hash(),
        compact_revision,
        hash_revision: upto,
        revision: current,
        is_comparable: compact_revision <= 0 || anything_kept,
    })
}

/// Computes etcd's `Maintenance.Hash` over the name and content of every bucket. Leaves out the records that may differ
/// between healthy members: consistent index, term, storage version, and revisions that a compaction has dropped.
pub(crate) fn hash_all(shared: &Arc<SharedStore>, is_wanted: &dyn Fn() -> bool) -> Result<u32, ReadError> {
    let mut crc = 0;
    for bucket in Bucket::ALL {
        crc = crc32c::crc32c_append(crc, bucket.name().as_bytes());
        crc = match bucket {
            Bucket::Key => hash_key_bucket(shared, crc, is_wanted)?,
            _ => hash_small_bucket(shared, bucket, crc)?,
        };
    }
    Ok(crc)
}

/// Continues the checksum `crc` over all stored revisions, except those that a compaction has dropped from the index.
/// So the result does not depend on whether the backend has already removed the dropped revisions.
fn hash_key_bucket(shared: &Arc<SharedStore>, mut crc: u32, is_wanted: &dyn Fn() -> bool) -> Result<u32, ReadError> {
    let (pin, compact_revision, current) = {
        let _index = shared.index.read();
        let compact_revision = shared.compact_revision();
        (Pin::hold(shared, compact_revision), compact_revision, shared.revision())
    };

    let mut found = 0;
    let mut position = Some(Revision::default());
    while let Some(from) = position {
        check_wanted(is_wanted)?;
        position = visit_records(shared, from, current, HASH_STEP_RECORDS, &mut |revision, tombstone, stored| {
            if revision.main <= compact_revision
                && let Some(key) = checked_key_of(stored.bytes())
            {
                let index = shared.index.read();
                if !index.entry(key).is_some_and(|entry| entry.has_revision(revision)) {
                    return ControlFlow::Continue(());
                }
            }
            if stored.bytes().is_empty() && !tombstone && !shared.index.read().empty_records.contains(&revision.main) {
                return ControlFlow::Continue(());
            }
            found += 1;
            let key = revision.to_tombstone_key();
            let key = if tombstone { &key[..] } else { &key[..key.len() - 1] };
            crc = crc32c::crc32c_append(crc32c::crc32c_append(crc, key), stored.bytes());
            ControlFlow::Continue(())
        })?;
        pin.check()?;
        pin.record_progress();
    }

    // A compaction that is still running may have dropped revisions since they were read.
    let expected = count_revisions(shared, current) + count_empty_records(shared, current);
    pin.check()?;
    if found < expected && shared.backend.suspect_loss() {
        return Err(BackendError::unexpected_records(current).into());
    }
    Ok(crc)
}

/// How many puts and deletes the index has up to the revision `last`. Visits every key.
fn count_revisions(shared: &SharedStore, last: i64) -> u64 {
    let mut count = 0;
    let mut next = Some(Vec::new());
    while let Some(from) = next {
        next = visit_revisions(shared, &from, &mut |revision| count += u64::from(revision.main <= last));
    }
    count
}

fn count_empty_records(shared: &SharedStore, last: i64) -> u64 {
    shared.index.read().empty_records.iter().filter(|main| **main <= last).count() as u64
}

/// Passes all revisions of the next keys from `from` on to `visit`. Returns the key to continue with, or `None` at the
/// end of the index.
pub(crate) fn visit_revisions(shared: &SharedStore, from: &[u8], visit: &mut dyn FnMut(Revision)) -> Option<Vec<u8>> {
    visit_keys(shared, from, |entry| entry.newest_first().for_each(|stamp| visit(stamp.revision)))
}

fn hash_small_bucket(shared: &SharedStore, bucket: Bucket, mut crc: u32) -> Result<u32, BackendError> {
    let mut records = shared.records.read().bucket(bucket);
    shared.backend.read(&mut |transaction| {
        transaction.scan(bucket, &[], None, &mut |key, value| {
            records.entry(key.into()).or_insert_with(|| Some(value.into()));
            ControlFlow::Continue(())
        })
    })?;

    let differs_between_members = |key: &[u8]| {
        bucket == Bucket::Meta && [meta::CONSISTENT_INDEX, meta::TERM, meta::STORAGE_VERSION].contains(&key)
    };
    for (key, value) in &records {
        if let Some(value) = value
            && !differs_between_members(key)
        {
            crc = crc32c::crc32c_append(crc32c::crc32c_append(crc, key), value);
        }
    }
    Ok(crc)
}
