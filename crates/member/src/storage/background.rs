//! The backend thread of a member, which commits applied entries to the database, takes snapshots and purges the log.
//!
//! During a disk call the thread holds neither raft's lock nor the machine's. It holds the `commits` lock during a
//! commit, and the log's lock while it writes a record to the log.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use kvorum_api::{ETCD_VERSION, LogIndex};
use kvorum_config::limits::LOG_SEGMENTS_PER_SNAPSHOT_MAX;
use kvorum_disk::directory::MemberPaths;
use kvorum_disk::file::available_bytes;
use kvorum_disk::snap::SnapDirectory;
use kvorum_disk::{FileSystem, LmdbBackend, wal};
use kvorum_replica::durable::{self, Committed, FileRetention, Lagging};
use kvorum_store::{Backend, Membership, membership_v2_json};

use crate::core::Core;
use crate::core::commit_schedule::PROMPT_INTERVAL;
use crate::core::fatal::Fatal;
use crate::storage::commits::{FinishedCommit, commit_applied};
use crate::storage::folder_lock::FolderLock;
use crate::storage::give_back::{self, Downgrade};

/// The free disk space that is certainly enough to write a `.snap` file, and to record that snapshot in the WAL.
const SNAPSHOT_ROOM_BYTES: u64 = 1 << 20;

/// The state of the thread that commits applied entries to the backend, and records snapshots in the log.
pub struct BackendThread {
    pub core: Arc<Core>,
    pub backend: Arc<LmdbBackend>,
    pub snapshots: SnapshotPolicy,
    pub places: MemberPaths,
    /// Set when nothing more will be applied: the next commit is the last one.
    pub last: Arc<AtomicBool>,
    /// The lock of the data directory. It is released when this thread ends, because nothing writes there afterwards.
    pub folder_lock: FolderLock,
}

/// When and where `.snap` files are written, and how many snapshot and log files are kept.
pub struct SnapshotPolicy {
    pub directory: SnapDirectory,
    pub file_system: Arc<dyn FileSystem>,
    pub wal_directory: PathBuf,
    /// Entries between two snapshots.
    pub count: u64,
    /// Bytes of log between two snapshots: without this limit, large entries (even refused ones) could fill the disk.
    pub log_bytes_max: u64,
    pub segment_bytes: u64,
    pub kept: FileRetention,
    /// Index of the newest snapshot.
    pub newest: LogIndex,
}

impl SnapshotPolicy {
    /// Whether the log could fill its disk before the next regular snapshot. It then keeps only the segments that the
    /// member needs. `--max-wals=0` forbids that, and a disk that is already full has no room for a snapshot file.
    fn is_disk_tight(&self) -> bool {
        let tight = SNAPSHOT_ROOM_BYTES..self.segment_bytes.saturating_mul(LOG_SEGMENTS_PER_SNAPSHOT_MAX + 1);
        self.kept.segments > 0 && available_bytes(&self.wal_directory).is_ok_and(|free| tight.contains(&free))
    }

    /// Whether a new raft snapshot at `index` would allow at least one more WAL file to be purged.
    fn releases_segment(&self, index: LogIndex) -> bool {
        // A purge keeps the WAL files from the one that has the entry just before the snapshot's index.
        let first_needed = |snapshot: LogIndex| {
            wal::count_before(&*self.file_system, &self.wal_directory, LogIndex(snapshot.0.saturating_sub(1))).ok()
        };
        first_needed(index) > first_needed(self.newest)
    }
}

impl BackendThread {
    pub fn run(mut self) {
        self.plan_snapshot();
        let longest = if self.core.audit.is_some() { PROMPT_INTERVAL } else { IDLE_TIME };

        while !self.last.load(Ordering::Acquire) {
            let is_due = self.core.backend.wait_for_work(longest);
            match if is_due { self.commit() } else { self.work_between_commits() } {
                Ok(()) => {}
                // The write failed because the data directory is gone. Keep committing to the open database, so that
                // the operator can still save a snapshot.
                Err(Fatal::Log(_) | Fatal::SnapshotFile(_)) if self.core.files.check().is_err() => {}
                Err(reason) => return self.core.fail(reason.to_string()),
            }
        }

        if let Err(reason) = self.finish() {
            self.core.fail(reason.to_string());
        }
    }

    /// Saves the audit file. If writes have paused, also writes the commit index to the log, for tools that read the
    /// log of a killed member.
    fn work_between_commits(&self) -> Result<(), Fatal> {
        let core = &self.core;
        if let Some(audit) = &core.audit {
            audit.save();
        }

        let applied = core.reader.applied_index();
        if core.backend.is_unrecorded(applied)
            && let Some(mut log) = core.locks.log.try_lock().filter(|_| !core.is_stopping() && !core.files.are_lost())
        {
            durable::record_applied(&mut log, applied).map_err(Fatal::Log)?;
            core.backend.set_recorded_index(applied);
        }
        Ok(())
    }

    fn plan_snapshot(&self) {
        let policy = &self.snapshots;
        self.core.backend.plan_snapshot(LogIndex(policy.newest.0.saturating_add(policy.count)), policy.log_bytes_max);
    }

    /// Commits for the last time, and converts the data directory to etcd's format if a downgrade has lowered the
    /// cluster version and the member has not failed.
    fn finish(&mut self) -> Result<(), Fatal> {
        match self.downgrade_at_stop() {
            Downgrade::None => self.commit(),
            Downgrade::Unneeded { version } => {
                give_back::mention_export(&version);
                self.commit()
            }
            Downgrade::Pending { target } => {
                give_back::warn_of_pending_downgrade(&target);
                self.commit()
            }
            Downgrade::Ready { target } => {
                // Take a snapshot, so that etcd replays no entry from before the cluster version was lowered.
                self.core.backend.force_snapshot();
                self.commit()?;
                give_back::give_back(&self.backend, &self.places, &target);
                Ok(())
            }
        }
    }

    /// Whether this stop converts the data directory for etcd. After a failure the directory stays as it is, for an
    /// inspection or the next start.
    fn downgrade_at_stop(&self) -> Downgrade {
        let is_orderly = self.core.lifecycle.failure().is_none() && self.core.files.check().is_ok();
        if is_orderly { Downgrade::of(&self.core.reader.members()) } else { Downgrade::None }
    }

    /// Commits all applied changes to the database, and then takes a snapshot if one is due or was forced.
    fn commit(&mut self) -> Result<(), Fatal> {
        let FinishedCommit { committed, members, is_empty, is_forced } = commit_applied(&self.core, &self.backend)?;

        crate::process::huge_pages::allow_if_large(0);
        let is_due = self.core.backend.is_snapshot_due(committed.index())
            || (self.snapshots.is_disk_tight() && self.snapshots.releases_segment(committed.index()));
        // A forced snapshot is also taken after an empty commit: an earlier commit may already have included the entry
        // that forced it.
        let is_new = committed.index() > self.snapshots.newest;
        if (is_forced && is_new) || (is_due && !is_empty) {
            self.snapshot(committed, &members)?;
        }
        if is_forced
            && !self.last.load(Ordering::Acquire)
            && let Downgrade::Ready { target } = Downgrade::of(&members)
        {
            tracing::info!(target_version = %target, server_version = ETCD_VERSION, "The server is ready to downgrade");
        }
        Ok(())
    }

    /// Records a snapshot at the committed position, and purges older log segments, whose data the backend holds.
    fn snapshot(&mut self, committed: Committed, members: &Membership) -> Result<(), Fatal> {
        // If the member's folders were moved or replaced, their paths may lead to other data, which must not be purged.
        if self.core.files.are_lost() || self.core.files.check().is_err() {
            return Ok(());
        }

        self.core.backend.reset_log_bytes();
        let index = committed.index();
        let policy = &self.snapshots;
        let file = committed.snapshot();
        let began = Instant::now();
        let record = file.save(&policy.directory, membership_v2_json(members).into())?;
        self.core.metrics.snapshot_fsync_seconds.observe_duration(began.elapsed());
        let purge = record.record(&mut self.core.locks.log.lock()).map_err(Fatal::Log)?;
        tracing::info!(snapshot_index = index.0, "saved snapshot");

        // Purge old files. Within limits, the log keeps the entries that a lagging follower still needs.
        let needed = self.core.raft().consensus().first_entry_needed();
        let lagging = needed.map(|first_entry| Lagging {
            first_entry,
            database_bytes: self.backend.size_in_use_bytes(),
            free_bytes: available_bytes(&policy.wal_directory)
                .unwrap_or(u64::MAX)
                .min(self.core.quota().memory_for_files()),
        });
        let kept = if policy.is_disk_tight() { FileRetention { segments: 1, ..policy.kept } } else { policy.kept };
        let purged = purge.purge(&*policy.file_system, &policy.wal_directory, &policy.directory, kept, lagging);
        self.snapshots.newest = index;
        self.plan_snapshot();

        for path in purged.removed {
            tracing::info!(path = %path.display(), "purged");
        }
        for error in purged.failures {
            tracing::warn!(error = %error, "failed to purge files");
        }
        if let Some(first) = purged.first_index {
            self.core.with_raft(|raft, _, _| raft.consensus_mut().release_log_before(first));
        }
        Ok(())
    }
}

/// How long the backend thread sleeps if it has no work.
const IDLE_TIME: Duration = Duration::from_secs(60);
