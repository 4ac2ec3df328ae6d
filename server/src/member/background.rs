//! The background threads of a member: backend commits and snapshots, compaction in steps, automatic compaction. Each
//! ends when the member stops. None holds a lock of the member during a disk call, except for the log's lock while a
//! record is written to it.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use kvorum_api::etcdserverpb::{CompactionRequest, InternalRaftRequest};
use kvorum_api::{ETCD_VERSION, EtcdError};
use kvorum_disk::directory::MemberPaths;
use kvorum_disk::snap::SnapDirectory;
use kvorum_disk::{FileSystem, LmdbBackend};
use kvorum_replica::auto_compaction::{AutoCompaction, AutoCompactor};
use kvorum_replica::durable::{self, Committed, FileRetention};
use kvorum_store::{Backend, BackendError, CompactionStep, Membership, membership_v2_json};

use super::folder_lock::FolderLock;
use super::give_back::{self, Downgrade};
use crate::member::core::commit_schedule::{AppliedWork, PROMPT_INTERVAL};
use crate::member::core::lifecycle::Lifecycle;
use crate::member::core::{Core, Waiter};

/// The thread that commits applied entries to the backend, and takes snapshots of the log's position.
pub struct BackendThread {
    pub core: Arc<Core>,
    pub backend: Arc<LmdbBackend>,
    pub snapshots: SnapshotPolicy,
    pub places: MemberPaths,
    /// Set when nothing more will be applied: the next commit is the last one.
    pub last: Arc<AtomicBool>,
    /// Released when the thread ends: nothing writes to the folder afterwards.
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
    pub kept: FileRetention,
    /// Index of the newest snapshot.
    pub newest: u64,
}

impl BackendThread {
    pub fn run(mut self) {
        self.plan_snapshot();
        let longest = if self.core.audit.is_some() { PROMPT_INTERVAL } else { IDLE_TIME };
        while !self.last.load(Ordering::Acquire) {
            let is_due = self.core.backend.wait_for_work(longest);
            if let Err(reason) = if is_due { self.commit() } else { self.work_between_commits() } {
                return self.core.fail(reason);
            }
        }
        if let Err(reason) = self.finish() {
            self.core.fail(reason);
        }
    }

    /// Does what must not wait for the next commit.
    fn work_between_commits(&self) -> Result<(), String> {
        let core = &self.core;
        if let Some(audit) = &core.audit {
            audit.save();
        }
        let applied = core.reader.applied_index();
        if core.backend.is_unrecorded(applied)
            && let Some(mut log) = core.idle_log().filter(|_| !core.is_stopping())
        {
            durable::record_applied(&mut log, applied).map_err(|error| format!("write-ahead log: {error}"))?;
            core.backend.note_recorded(applied);
        }
        Ok(())
    }

    fn plan_snapshot(&self) {
        let policy = &self.snapshots;
        self.core.backend.plan_snapshot(policy.newest.saturating_add(policy.count), policy.log_bytes_max);
    }

    /// Commits for the last time, and gives the data directory back to etcd if the cluster is being downgraded.
    fn finish(&mut self) -> Result<(), String> {
        match self.downgrade_at_stop() {
            Downgrade::None => self.commit(),
            Downgrade::Pending { target } => {
                give_back::warn_of_pending_downgrade(&target);
                self.commit()
            }
            Downgrade::Ready { target } => {
                // So etcd has no entry to read that was written before the cluster version was lowered.
                self.core.backend.force_snapshot();
                self.commit()?;
                give_back::give_back(&self.backend, &self.places, &target);
                Ok(())
            }
        }
    }

    /// What an orderly stop does with the data directory. After a failure it stays as it is, for an inspection or the
    /// next start.
    fn downgrade_at_stop(&self) -> Downgrade {
        let is_orderly = self.core.lifecycle.failure().is_none();
        if is_orderly { Downgrade::of(&self.core.reader.members()) } else { Downgrade::None }
    }

    fn commit(&mut self) -> Result<(), String> {
        let core = Arc::clone(&self.core);
        let gate = core.locks.commits.lock();
        let is_forced = self.core.backend.take_snapshot_forced();
        // Members change under the same lock, so these are the members at the committed position.
        let operations;
        let (commit, members) = {
            let mut machine = self.core.machine();
            self.core.backend.begin_commit();
            operations = machine.writer().pending_operations();
            (machine.take_commit(), self.core.reader.members())
        };
        if let Some(audit) = &core.audit {
            audit.save();
        }
        let (is_empty, began) = (commit.is_empty(), Instant::now());
        let moment = self.core.microseconds_at(began);
        if !is_empty {
            self.core
                .records
                .timeline
                .begin_background(moment, format!("the backend committed {operations} operations"));
        }
        let committed = commit.commit(&*self.backend, &self.core.reader).map_err(|error| error.to_string())?;
        if !is_empty {
            self.core.metrics.backend_commit_seconds.observe_duration(began.elapsed());
            self.core.records.timeline.end_background(moment, self.core.now_microseconds());
            let in_use = self.backend.size_in_use_bytes();
            self.core.backend.note_size(self.backend.size_bytes(), in_use);
            self.core.machine().writer().set_backend_size(in_use);
        }
        self.core.backend.note_commit();
        drop(gate);
        crate::huge_pages::allow_if_large(0);
        let is_due = self.core.backend.is_snapshot_due(committed.index());
        // The changes that forced the snapshot may already have been committed before the request for it arrived.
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

    /// Records a snapshot at the committed position, and purges the log before it: the backend holds that data.
    fn snapshot(&mut self, committed: Committed, members: &Membership) -> Result<(), String> {
        self.core.backend.reset_log_bytes();
        let (index, policy) = (committed.index(), &self.snapshots);
        let (file, began) = (committed.snapshot(), Instant::now());
        let record =
            file.save(&policy.directory, membership_v2_json(members).into()).map_err(|error| error.to_string())?;
        self.core.metrics.snapshot_fsync_seconds.observe_duration(began.elapsed());
        let purge = record.record(&mut self.core.log()).map_err(|error| format!("write-ahead log: {error}"))?;
        tracing::info!(snapshot_index = index, "saved snapshot");
        let purged = purge.purge(&*policy.file_system, &policy.wal_directory, &policy.directory, policy.kept);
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

/// A compaction pauses while more operations than this wait for the backend.
const COMPACTION_BACKLOG_OPERATIONS_MAX: usize = 20_000;

/// Steps that leave no work for the backend take only a fraction of a millisecond, so this many of them share one
/// pause.
const QUICK_STEPS_PER_PAUSE: u32 = 4;

/// A configured batch is split into this many steps, each with its share of the pause, because every step holds the
/// store's lock.
const STEPS_PER_BATCH: usize = 8;

/// How long the backend thread and the compaction thread sleep if they have no work.
const IDLE_TIME: Duration = Duration::from_secs(60);

/// Runs scheduled compactions in steps, with pauses in which other threads can use the store.
pub fn run_compactions(core: &Core, batch_limit: usize, pause: Duration) {
    let (batch_limit, pause) = (batch_limit.div_ceil(STEPS_PER_BATCH), pause / STEPS_PER_BATCH as u32);
    loop {
        core.backend.wait_for_compaction_work(IDLE_TIME);
        if core.is_stopping() {
            return;
        }
        #[cfg(test)]
        core.panic_points.strike(crate::member::panic_points::PanicPoint::CompactionThread);
        let scheduled = core.backend.compactions_scheduled();
        let began = Instant::now();
        let mut pauses = 0u32;
        loop {
            if let Err(error) = hash_for_compaction(core, batch_limit, pause) {
                return core.fail(error.to_string());
            }
            if core.is_stopping() {
                return;
            }
            let step_began = Instant::now();
            let step = core.machine().writer().compaction_step(batch_limit);
            if matches!(step, Ok(CompactionStep::Removed | CompactionStep::Finished)) {
                let took = step_began.elapsed();
                core.backend.note_applied(step_began, AppliedWork { is_urgent: true, ..AppliedWork::default() });
                core.metrics.compaction_pause_milliseconds.observe(took.as_secs_f64() * 1_000.0);
                core.records
                    .timeline
                    .note_background(core.now_microseconds(), took, || "a compaction held the store".to_owned());
            }
            match step {
                Ok(CompactionStep::Finished) => break,
                Ok(CompactionStep::Quick) => {
                    if !sleep_unless_stopped(&core.lifecycle, pause / QUICK_STEPS_PER_PAUSE) {
                        return;
                    }
                    continue;
                }
                Ok(CompactionStep::Removed | CompactionStep::Blocked) => {}
                Err(error) => return core.fail(error.to_string()),
            }
            loop {
                if !sleep_unless_stopped(&core.lifecycle, pause) {
                    return;
                }
                pauses += 1;
                if core.machine().writer().pending_operations() <= COMPACTION_BACKLOG_OPERATIONS_MAX {
                    break;
                }
                core.backend.request_commit();
            }
        }
        // After two more commits, everything that was removed is durable.
        if !core.backend.wait_for_commit_blocking(|| core.is_stopping()) {
            return;
        }
        if scheduled > core.backend.compactions_finished() {
            core.backend.finish_compactions(scheduled);
            let milliseconds = began.elapsed().as_secs_f64() * 1_000.0;
            core.metrics.compaction_total_milliseconds.observe(milliseconds);
            let now = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |now| now.as_secs());
            core.metrics.compaction_last.set(i64::try_from(now).unwrap_or(0));
            tracing::info!(
                compact_revision = core.reader.compact_revision(),
                took_milliseconds = milliseconds,
                pauses,
                "finished scheduled compaction"
            );
        }
    }
}

/// Computes the hash of the store that some compactions begin with. Holds no lock while it reads the backend, so pages
/// that are not in memory delay no other thread.
fn hash_for_compaction(core: &Core, batch_limit: usize, pause: Duration) -> Result<(), BackendError> {
    let job = core.machine().writer().take_hash_job();
    let Some(mut job) = job else { return Ok(()) };
    while job.step(batch_limit)? {
        if !sleep_unless_stopped(&core.lifecycle, pause / QUICK_STEPS_PER_PAUSE) {
            return Ok(());
        }
    }
    core.machine().writer().finish_hash_job(&job);
    Ok(())
}

/// Compacts automatically while this member leads, as `--auto-compaction-mode` and `--auto-compaction-retention`
/// configure, until the member stops.
pub fn run_auto_compaction(core: &Core, mode: AutoCompaction) {
    let began = Instant::now();
    let Some(mut compactor) = AutoCompactor::new(mode, core.reader.revision()) else { return };
    while sleep_unless_stopped(&core.lifecycle, compactor.interval()) {
        if core.leader() != core.config.member_id {
            compactor.sample(core.reader.revision());
        } else if let Some(target) = compactor.due(began.elapsed(), core.reader.revision())
            && compact(core, target)
        {
            compactor.completed(began.elapsed(), target);
        }
    }
}

/// Proposes a compaction and waits for it. Returns true if the history is compacted, by this or by an earlier request.
fn compact(core: &Core, revision: i64) -> bool {
    tracing::info!(revision, "starting auto compaction");
    let request = InternalRaftRequest {
        compaction: Some(CompactionRequest { revision, physical: false }),
        ..InternalRaftRequest::default()
    };
    let (sender, receiver) = tokio::sync::oneshot::channel();
    core.propose_own(request, Waiter::Channel(sender));
    match receiver.blocking_recv() {
        Ok((Ok(_) | Err(EtcdError::Compacted), _)) => {
            tracing::info!(revision, "completed auto compaction");
            true
        }
        Ok((Err(error), _)) => {
            tracing::warn!(revision, error = %error, "failed auto compaction");
            false
        }
        Err(_) => false,
    }
}

/// Returns false if the member stopped first.
fn sleep_unless_stopped(lifecycle: &Lifecycle, time: Duration) -> bool {
    let until = Instant::now() + time;
    loop {
        if lifecycle.is_stopping() {
            return false;
        }
        let left = until.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return true;
        }
        std::thread::sleep(left.min(STOP_CHECK));
    }
}

/// How often sleeping threads check whether the member is stopping.
const STOP_CHECK: Duration = Duration::from_millis(100);
