//! The two threads that compact: one removes old revisions in small steps, and one proposes automatic compactions. Both
//! end when the member stops, and neither holds a lock of the member during a disk call.

use std::path::Path;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use kvorum_api::EtcdError;
use kvorum_api::etcdserverpb::{CompactionRequest, InternalRaftRequest};
use kvorum_disk::LmdbBackend;
use kvorum_replica::auto_compaction::{AutoCompaction, AutoCompactor};
use kvorum_store::CompactionStep;
use kvorum_telemetry::progress::TaskKind;

use crate::core::commit_schedule::AppliedWork;
use crate::core::lifecycle::Lifecycle;
use crate::core::{Core, Waiter};
use crate::storage::growth::Growth;

/// A compaction pauses while more operations than this wait for a backend commit.
const COMPACTION_BACKLOG_OPERATIONS_MAX: usize = 20_000;

/// After a compaction step that leaves no work for the backend, the pause before the next step is divided by this
/// number. Such a step takes only a fraction of a millisecond.
const QUICK_STEPS_PER_PAUSE: u32 = 4;

/// A batch of `--compaction-batch-limit` revisions is split into this many steps, because each step holds the store's
/// lock. The pause of `--compaction-sleep-interval` is divided among the steps.
const STEPS_PER_BATCH: usize = 8;

/// The pauses are divided by this number while the index is full or the member reclaims space, because writes then
/// depend on the compaction.
const HURRY: u32 = 16;

/// How often a compaction that is blocked by slow readers checks them again.
///
/// The store adds up these intervals to decide when to cut the readers off. It does not use the clock, so that a time
/// in which the whole process was paused does not count against a reader.
const READER_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// How long the compaction thread sleeps if it has no work.
const IDLE_TIME: Duration = Duration::from_secs(60);

/// Runs scheduled compactions in steps, with pauses in which other threads can use the store. `folder` is any
/// folder on the database's disk.
pub fn run_compactions(core: &Core, backend: &LmdbBackend, folder: &Path, batch_limit: usize, pause: Duration) {
    let batch_limit = batch_limit.div_ceil(STEPS_PER_BATCH);
    let is_urgent = || core.quota().is_index_full() || core.quota_alarm.reclaiming.try_lock().is_err();
    let pause = || pause / STEPS_PER_BATCH as u32 / if is_urgent() { HURRY } else { 1 };

    loop {
        core.backend.wait_for_compaction_work(IDLE_TIME);
        if core.is_stopping() {
            return;
        }
        #[cfg(debug_assertions)]
        core.panic_points.strike(crate::core::PanicPoint::CompactionThread);

        let scheduled = core.backend.compactions_scheduled();
        let target = core.reader.compact_revision();
        let began = Instant::now();
        let mut pauses = 0u32;
        let mut task = None;
        let mut growth = None;

        // Take steps until the compaction is finished. The store is locked only during a step.
        loop {
            hash_for_compaction(core, batch_limit, pause());
            if core.is_stopping() {
                return;
            }

            let step_began = Instant::now();
            let mut machine = core.locks.machine.lock();
            let step = machine.writer().compaction_step(batch_limit);
            let (done, total) = machine.writer().compaction_progress();
            drop(machine);
            task.get_or_insert_with(|| core.records.tasks.begin(TaskKind::Compacting)).record(done, total);
            if matches!(step, Ok(CompactionStep::Removed | CompactionStep::Finished)) {
                let took = step_began.elapsed();
                core.backend.record_applied(step_began, AppliedWork { is_urgent: true, ..AppliedWork::default() });
                core.metrics.compaction_pause_milliseconds.observe(took.as_secs_f64() * 1_000.0);
                core.records.timeline.record_background(core.clock.exact_time(Instant::now()), took, || {
                    "a compaction held the store".to_owned()
                });
            }

            growth.take_if(|_| !matches!(step, Ok(CompactionStep::Blocked)));
            match step {
                Ok(CompactionStep::Finished) => break,
                Ok(CompactionStep::Quick) => {
                    if !sleep_unless_stopped(&core.lifecycle, pause() / QUICK_STEPS_PER_PAUSE) {
                        return;
                    }
                    continue;
                }
                // The compaction to `target` is done, and only a later compaction is blocked by readers. Leave the
                // later compaction to the next pass of the outer loop, so that the callers who wait for `target` get
                // their answer.
                Ok(CompactionStep::Blocked) if finished_compaction(core) >= Some(target) => break,
                Ok(CompactionStep::Blocked) => {
                    // Begin the task anew, so that the wait for readers is not reported as a stalled compaction.
                    task = Some(core.records.tasks.begin(TaskKind::Compacting));

                    // Begin to count before the first sleep, in which a fast client writes many megabytes.
                    let limits = core.config.requests.copy_limits;
                    let growth = growth.get_or_insert_with(|| Growth::from_now(backend, folder, limits));
                    std::thread::sleep(READER_CHECK_INTERVAL);
                    core.locks.machine.lock().writer().record_wait(READER_CHECK_INTERVAL);

                    if growth.shortage().is_some() || core.quota().is_index_full() {
                        core.locks.machine.lock().writer().end_waits();
                    }
                    continue;
                }
                Ok(CompactionStep::CutOff) => tracing::warn!(
                    compact_revision = core.reader.compact_revision(),
                    "compaction stopped waiting for slow readers; their replies fail, and their watches are canceled"
                ),
                Ok(CompactionStep::AwaitsCommit) => core.backend.request_commit(),
                Ok(CompactionStep::Removed) => {}
                Err(error) => return core.fail(error.to_string()),
            }

            // Pause, and keep pausing while the backend has too many deletions to commit.
            loop {
                if !sleep_unless_stopped(&core.lifecycle, pause()) {
                    return;
                }
                pauses += 1;
                if core.locks.machine.lock().writer().pending_operations() <= COMPACTION_BACKLOG_OPERATIONS_MAX {
                    break;
                }
                core.backend.request_commit();
            }
        }
        drop(task);

        // Report the compaction as finished only when its deletions are durable.
        if !core.backend.wait_for_commit_blocking(|| core.is_stopping()) {
            return;
        }
        if scheduled > core.backend.compactions_finished() {
            core.backend.finish_compactions(scheduled);
            let milliseconds = began.elapsed().as_secs_f64() * 1_000.0;
            core.metrics.compaction_total_milliseconds.observe(milliseconds);
            let now = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |now| now.as_secs());
            core.metrics.compaction_last.set(i64::try_from(now).unwrap_or(0));
            let finished = finished_compaction(core);
            tracing::info!(
                compact_revision = finished,
                took_milliseconds = milliseconds,
                pauses,
                "finished scheduled compaction"
            );
        }
    }
}

fn finished_compaction(core: &Core) -> Option<i64> {
    core.locks.machine.lock().writer().finished_compaction()
}

/// Computes the hash of the store with which some compactions begin, for the corruption check.
///
/// No lock is held while the backend is read, so pages that are not in memory delay no other thread. Like a
/// defragmentation, the hash pauses for at least half of the time, to leave the disk and a CPU core to other work.
fn hash_for_compaction(core: &Core, batch_limit: usize, pause: Duration) {
    // A large store hashes only some compactions, unless a peer runs etcd. A leader that runs etcd would ask for a
    // missing hash again and again, and each request would read all data.
    let hashes_all = core.peers.has_etcd();
    let mut machine = core.locks.machine.lock();
    if !hashes_all {
        machine.writer().skip_hash_unless_due();
    }
    let Some(mut job) = machine.writer().take_hash_job() else { return };
    drop(machine);

    let task = core.records.tasks.begin(TaskKind::Hashing);
    let mut step_began = Instant::now();
    // Without its hash, the compaction still goes on. A member that stopped compacting would reach the quota alone, and
    // its NOSPACE alarm would stop the writes of all members.
    let warn = |error: &_| tracing::warn!(%error, "failed to hash the data; compacting without a hash");
    while job.step(batch_limit).inspect_err(warn).unwrap_or(false) {
        let (hashed, expected) = job.progress();
        task.record(hashed, expected);
        if !sleep_unless_stopped(&core.lifecycle, step_began.elapsed().max(pause / QUICK_STEPS_PER_PAUSE)) {
            return;
        }
        step_began = Instant::now();
    }
    core.locks.machine.lock().writer().finish_hash_job(&job);
}

/// Compacts automatically while this member leads, as `--auto-compaction-mode` and `--auto-compaction-retention`
/// configure, until the member stops.
pub fn run_auto_compaction(core: &Core, mode: AutoCompaction) {
    let began = Instant::now();
    let Some(mut compactor) = AutoCompactor::new(mode, core.reader.revision()) else { return };
    while sleep_unless_stopped(&core.lifecycle, compactor.interval()) {
        if core.leader() != Some(core.config.member_id) {
            compactor.sample(core.reader.revision());
        } else if let Some(target) = compactor.due(began.elapsed(), core.reader.revision(), &core.reader.gaps())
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

/// Sleeps for `time`. Returns false if the member stops first.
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
