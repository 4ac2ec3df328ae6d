//! Online defragmentation: copies the live environment without its free pages while commits continue.
//!
//! The copy advances in slices. Each slice has a short read transaction of its own, since a long transaction would
//! prevent freed pages from being reused. Records are copied in a fixed order: database after database, each in key
//! order.
//!
//! Suppose that the copy has reached revision 1000. If a compaction then removes revision 400, the removal is also
//! applied to the copy, right after the commit. If a put adds revision 5000, nothing is done, because a later slice
//! will read that revision. So after the last slice the copy equals the source, and stays equal, without a queue of
//! changes that could grow.
//!
//! The caller decides on the timing. It calls [`Shrink::step`] until everything is copied, with pauses and an
//! occasional [`Shrink::write_out`], then [`Shrink::sync`] and [`Shrink::verify`], and finally, with no commit running,
//! [`Shrink::seal`] and [`LmdbBackend::switch`]. Until the switch the copy has no effect: after a crash, the next start
//! removes its folder. Nothing here starts a thread or sleeps.

use std::fs::File;
use std::ops::{Bound, ControlFlow};
use std::path::PathBuf;
use std::sync::Arc;

use heed::{EnvFlags, FlagSetMode};
use kvorum_store::backend::{BackendError, Bucket, CommitBatch, Operation};
use parking_lot::Mutex;

use super::checksums::{TREES, Tree};
use super::generations::PreparedGeneration;
use super::long_keys::stored_key;
use super::mapped_pages::{MappedRange, release_appended};
use super::trees::Writing;
use super::{DATA_FILE, Generation, LmdbBackend, LmdbOptions, Scrubbed};
use crate::file::{RealFileSystem, available_bytes, write_out};
use crate::format::DataFormat;
use crate::{DiskError, FileSystem};

/// Disk space that a defragmentation must leave free, so that the write-ahead log can always continue.
pub const SHRINK_SPARE_BYTES: u64 = 64 << 20;

/// The copy's mapped pages are released after this many slices. Each slice maps the pages on the path to the last leaf
/// of the tree.
const SLICES_MAPPED_MAX: u32 = 256;

/// The bucket that is copied first. It holds the revisions, which are nearly all of the data, and it grows only at its
/// end.
const FIRST_BUCKET: Bucket = Bucket::Key;

/// A running defragmentation, which copies the live environment. If it is dropped before the switch to the copy, the
/// copy is removed and the backend stays as it was.
pub struct Shrink {
    backend: Arc<LmdbBackend>,
    mirror: Arc<Mirror>,
    prepared: Option<PreparedGeneration>,
    /// The copy's data file, opened separately from LMDB.
    file: File,
    slices_mapped: u32,
}

/// How far a copy has come. The copy contains all databases before `database` in the copy order, and the records of
/// `database` up to and including the key `last`.
#[derive(Default)]
struct CopyPosition {
    /// The position in the copy order of the database that is being copied. Equals the number of databases once
    /// everything is copied.
    database: usize,
    /// The last key that was copied from `database`; `None` if none of its records has been copied yet.
    last: Option<Vec<u8>>,
}

impl CopyPosition {
    fn has_copied(&self, database: usize, key: &[u8]) -> bool {
        database < self.database || (database == self.database && self.last.as_deref().is_some_and(|last| key <= last))
    }
}

/// The state that a defragmentation shares with the backend's commits, so that they can be applied to the copy too.
pub(super) struct Mirror {
    /// Locked while a slice is copied and while a commit is applied. This field must be declared before `source`:
    /// dropping it releases pages of the source's memory map, which must still exist then.
    progress: Mutex<Progress>,
    source: Arc<Generation>,
    target: Arc<Generation>,
}

#[derive(Default)]
struct Progress {
    position: CopyPosition,
    copied_bytes: u64,
    /// Total size of the revisions' values that commits have added since the copy began.
    appended_bytes: u64,
    /// The part of the source's memory map that the copy has read. Requests read the same pages, so they are released
    /// only now and then.
    mapped: MappedRange,
    /// Set if the copy no longer matches the source. The copy is then discarded; the member is not affected.
    failure: Option<BackendError>,
}

/// The index of a bucket's database in the copy order.
fn copy_order(bucket: Bucket) -> usize {
    match bucket {
        FIRST_BUCKET => 0,
        bucket if (bucket as usize) < FIRST_BUCKET as usize => bucket as usize + 1,
        bucket => bucket as usize,
    }
}

impl Mirror {
    /// All trees, in the copy order.
    fn trees() -> [Tree; TREES] {
        let mut trees = [Tree::Other; TREES];
        for bucket in Bucket::ALL {
            trees[copy_order(bucket)] = Tree::Bucket(bucket);
        }
        trees
    }

    /// Applies a commit's changes to the copy, as far as they affect records that were already copied. A failure is
    /// stored, and ends the defragmentation at its next step.
    pub(super) fn apply_commit(&self, batch: &CommitBatch) {
        let mut progress = self.progress.lock();
        for operation in &batch.operations {
            if let Operation::AppendRevision { value, .. } = operation {
                progress.appended_bytes += value.len() as u64;
            }
        }

        // As with any commit, a scrub of the copy must not begin meanwhile.
        let _no_scrub = self.target.failure.lock();
        if progress.failure.is_none()
            && let Err(error) = self.write(&progress.position, batch)
        {
            progress.failure = Some(self.target.error("write", error));
        }
    }

    fn write(&self, position: &CopyPosition, batch: &CommitBatch) -> Result<(), heed::Error> {
        let is_copied = |operation: &Operation| match operation {
            Operation::AppendTombstones(_) => unreachable!("the tombstones were unpacked"),
            Operation::AppendRevision { revision, tombstone, .. }
            | Operation::RemoveRevision { revision, tombstone } => match tombstone {
                false => position.has_copied(copy_order(Bucket::Key), &revision.to_key()),
                true => position.has_copied(copy_order(Bucket::Key), &revision.to_tombstone_key()),
            },
            Operation::Put { bucket, key, .. } | Operation::Delete { bucket, key } => {
                position.has_copied(copy_order(*bucket), &stored_key(key))
            }
        };

        let mut transaction: Option<Writing<'_>> = None;
        for operation in batch.operations.iter().flat_map(Operation::expand).filter(is_copied) {
            let transaction = match &mut transaction {
                Some(transaction) => transaction,
                none => none.insert(self.target.trees.write(&self.target.environment)?),
            };
            transaction.apply(&operation)?;
        }
        transaction.map_or(Ok(()), Writing::commit)
    }

    /// Copies about `bytes` of records. Returns true once everything is copied.
    fn step(&self, bytes: usize) -> Result<bool, BackendError> {
        let mut progress = self.progress.lock();
        if let Some(failure) = &progress.failure {
            return Err(failure.clone());
        }
        let done = self.copy_slice(&mut progress, bytes);
        done.inspect_err(|error| progress.failure = Some(error.clone()))
    }

    fn copy_slice(&self, progress: &mut Progress, bytes: usize) -> Result<bool, BackendError> {
        let failed_write = |error| self.target.error("shrink into", error);
        let trees = Self::trees();
        let reading = self.source.begin_read().map_err(|error| self.source.error("read", error))?;
        let mut writing = self.target.trees.write(&self.target.environment).map_err(failed_write)?;

        let mut copied = 0;
        let CopyPosition { mut database, mut last } = std::mem::take(&mut progress.position);
        while database < TREES && copied < bytes {
            let from = last.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
            let records = self.source.records(&reading, trees[database], &(from, Bound::Unbounded), None)?;
            let mut newest: Option<&[u8]> = None;
            for record in records {
                let (key, value) = record?;
                writing.append(trees[database], key, value).map_err(failed_write)?;
                newest = Some(key);
                copied += key.len() + value.len();
                if copied >= bytes {
                    break;
                }
                progress.mapped.add(value);
            }

            let newest = newest.map(<[u8]>::to_vec);
            if copied < bytes {
                database += 1;
                last = None;
            } else {
                last = newest;
            }
        }

        writing.commit_part_of_copy(database == TREES).map_err(failed_write)?;
        progress.position = CopyPosition { database, last };
        progress.copied_bytes += copied as u64;
        Ok(database == TREES)
    }

    /// Checks that source and copy have the same number of records in each database, the same totals if the source has
    /// any, and the same consistent index.
    fn compare(&self) -> Result<(), BackendError> {
        let fail = |error| self.target.error("compare", error);
        let reading = self.source.begin_read().map_err(fail)?;
        let copied = self.target.environment.read_txn().map_err(fail)?;
        for tree in Tree::all() {
            let (source, target) = (self.source.trees.database(tree), self.target.trees.database(tree));
            let counts = (source.len(&reading).map_err(fail)?, target.len(&copied).map_err(fail)?);
            if counts.0 != counts.1 {
                self.source.suspect_loss();
                let path = self.target.directory().display();
                let (source, target) = counts;
                return Err(BackendError(format!(
                    "the copy {path} is incomplete: it holds {target} of {source} records"
                )));
            }
        }

        // The copy's totals are those of the records that it was given. If they differ, the source may have returned an
        // outdated page, which a scrub can confirm.
        let totals = self.source.trees.totals(&reading).map_err(|error| self.source.error("read", error))?;
        if totals.is_some() && totals != self.target.trees.totals(&copied).map_err(fail)? {
            self.source.suspect_loss();
            let path = self.target.directory().display();
            return Err(BackendError(format!("the checksums of the copy {path} differ from those of the database")));
        }

        if self.source.consistent_index()? != self.target.consistent_index()? {
            return Err(BackendError(format!(
                "the copy {} does not end at the same log entry as the database",
                self.target.directory().display()
            )));
        }
        Ok(())
    }
}

impl Shrink {
    /// Starts a copy of the live environment of `backend`. Only one can run at a time. The copy has the data format
    /// of its source.
    ///
    /// # Errors
    /// If another defragmentation is running, the source is damaged, or the disk lacks space for the copy.
    pub fn begin(backend: &Arc<LmdbBackend>) -> Result<Self, BackendError> {
        Self::begin_at_least(backend, DataFormat::Plain)
    }

    /// Like [`Self::begin`], but converts a source with an older format than `format`. Checksums that a conversion adds
    /// are valid also for a record that was damaged before, so the caller should first compare the data with a peer's.
    pub fn begin_at_least(backend: &Arc<LmdbBackend>, format: DataFormat) -> Result<Self, BackendError> {
        let source = backend.generation();
        source.check_undamaged()?;
        let needed = source.page_bytes() + SHRINK_SPARE_BYTES;
        check_available_space(&source, needed)?;

        let mut mirror = backend.mirror.lock();
        if mirror.is_some() {
            return Err(BackendError(format!("{} is being defragmented already", source.directory().display())));
        }

        let (temporary, target) = backend.build_generation(|directory| {
            // The copy's commits are not synced before it is complete. The folder is synced here, because a later sync
            // of the file does not make its name durable.
            let created = Generation::create_unsynced(directory, format.max(source.format()))?;
            if !backend.options.unsafe_no_fsync {
                let synced = RealFileSystem.sync_directory(directory).map_err(DiskError::at("sync", directory));
                synced.map_err(|error| BackendError(error.to_string()))?;
            }
            Ok::<_, BackendError>(created)
        })?;

        let path = target.directory().join(DATA_FILE);
        let file = File::open(&path).map_err(|error| BackendError(format!("open {}: {error}", path.display())))?;

        let target = Arc::new(target);
        let new_mirror = Arc::new(Mirror { source, target: Arc::clone(&target), progress: Mutex::default() });
        *mirror = Some(Arc::clone(&new_mirror));
        drop(mirror);
        let prepared = PreparedGeneration::new(target, temporary);
        Ok(Self { backend: Arc::clone(backend), mirror: new_mirror, prepared: Some(prepared), file, slices_mapped: 0 })
    }

    /// Copies about `bytes` of records, exceeded by at most one record. Returns true once everything is copied; from
    /// then on, every commit is also applied to the copy.
    pub fn step(&mut self, bytes: usize) -> Result<bool, BackendError> {
        let done = self.mirror.step(bytes)?;
        self.slices_mapped += 1;
        if self.slices_mapped >= SLICES_MAPPED_MAX || done {
            self.slices_mapped = 0;
            let target = &self.mirror.target;
            release_appended(&target.environment, target.database(FIRST_BUCKET))
                .map_err(|error| target.error("read", error))?;
        }
        Ok(done)
    }

    /// Bytes of keys and values copied so far.
    pub fn copied_bytes(&self) -> u64 {
        self.mirror.progress.lock().copied_bytes
    }

    /// Whether the copy has advanced at least twice as fast as commits have added revisions. If not, the caller should
    /// not pause between steps, or the copy may never finish.
    pub fn outruns_writes(&self) -> bool {
        let progress = self.mirror.progress.lock();
        progress.copied_bytes >= 2 * progress.appended_bytes
    }

    /// Whether another environment, such as a snapshot from the leader, has replaced the one that is being copied. The
    /// copy is useless then.
    pub fn is_source_replaced(&self) -> bool {
        !Arc::ptr_eq(&self.backend.generation(), &self.mirror.source)
    }

    /// Writes the copied data to the disk without making it durable. Frequent calls keep the amount of unwritten data
    /// small, so that syncs of the log are not delayed by it.
    pub fn write_out(&self) -> Result<(), BackendError> {
        check_available_space(&self.mirror.target, SHRINK_SPARE_BYTES)?;
        write_out(&self.file).map_err(|error| self.mirror.target.error("write", error.into()))
    }

    /// Makes durable what was copied so far.
    pub fn sync(&self) -> Result<(), BackendError> {
        check_available_space(&self.mirror.target, SHRINK_SPARE_BYTES)?;
        let environment = &self.mirror.target.environment;
        environment.force_sync().map_err(|error| self.mirror.target.error("sync", error))
    }

    /// Reads the complete copy back from the disk, while commits continue. Without that, damage in the copy would show
    /// only when its source is gone. `pace` is as for [`Generation::scrub`].
    pub fn verify(&self, pace: &dyn Fn(u64) -> ControlFlow<()>) -> Result<Scrubbed, BackendError> {
        self.mirror.target.scrub(pace)
    }

    /// Prepares the copy to replace the live environment: compares the copy with the source, makes it durable, and
    /// enables syncs for its future commits. Call this when everything is copied. No commit may run from this call
    /// until the switch.
    pub fn seal(mut self, options: LmdbOptions) -> Result<PreparedGeneration, BackendError> {
        let mirror = &self.mirror;
        {
            let progress = mirror.progress.lock();
            if let Some(failure) = &progress.failure {
                return Err(failure.clone());
            }
            assert_eq!(progress.position.database, TREES, "only a complete copy can be sealed");
        }
        if self.is_source_replaced() {
            return Err(BackendError("the database was replaced while it was copied".to_owned()));
        }

        mirror.compare()?;
        mirror.source.pass_doubts_to(&mirror.target)?;
        mirror.target.repeat_commit()?;
        if !options.unsafe_no_fsync {
            enable_sync(&mirror.target)?;
            self.sync()?;
        }

        mirror.target.update_sizes(mirror.source.record_bytes.load(std::sync::atomic::Ordering::Relaxed))?;
        Ok(self.prepared.take().expect("only `seal` takes it"))
    }
}

impl Drop for Shrink {
    fn drop(&mut self) {
        // Unless the copy was sealed, stop applying commits to it. A commit that is being applied right now does no
        // harm: it goes into a folder that is discarded.
        let mut mirror = self.backend.mirror.lock();
        if mirror.as_ref().is_some_and(|mirror| Arc::ptr_eq(mirror, &self.mirror)) && self.prepared.is_some() {
            *mirror = None;
        }
    }
}

#[allow(unsafe_code)]
fn enable_sync(generation: &Generation) -> Result<(), BackendError> {
    let fail = |error| generation.error("open", error);
    // SAFETY: flags must not be set by two threads at once. Only the thread that runs the shrink sets them, once.
    unsafe { generation.environment.set_flags(EnvFlags::NO_SYNC, FlagSetMode::Disable) }.map_err(fail)
}

fn check_available_space(generation: &Generation, needed: u64) -> Result<(), BackendError> {
    let directory = generation.directory();
    let parent: PathBuf = directory.parent().map(PathBuf::from).unwrap_or_default();
    match available_bytes(&parent) {
        Ok(available) if available < needed => Err(BackendError(format!(
            "cannot defragment {}: the disk has {available} bytes left, but the copy needs {needed}",
            directory.display()
        ))),
        // If the free space is unknown, a failed write will show that the disk is full.
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests;
