//! `Maintenance.Defragment`: copies the database without its free pages and replaces it with the copy, while the member
//! keeps serving.
//!
//! Only one defragmentation runs at a time, and concurrent requests wait for it. It runs on its own thread, in slices
//! with pauses, so that reads, writes and commits have priority. It never holds a lock of the member for longer than
//! one short fsync.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::{Duration, Instant};

use kvorum_base::repeats::NEVER_OMITTED;
use kvorum_base::scheduling;
use kvorum_disk::LmdbBackend;
use kvorum_disk::format::DataFormat;
use kvorum_disk::lmdb::{ReclaimStatus, RetiredGeneration, Scrubbed, Shrink};
use kvorum_peer::Dialer;
use kvorum_store::Backend;
use kvorum_telemetry::progress::{Task, TaskKind};

use crate::core::{Core, Lifecycle};
use crate::integrity::corruption::Comparison;
use crate::integrity::self_check;
use crate::limits::{
    FREED_PAUSE, FREED_SLICE_BYTES, FREED_TIMEOUT, SHRINK_PAUSE_MAX, SHRINK_PAUSE_MIN, SHRINK_SLICE_BYTES,
    SHRINK_WRITE_BYTES, URGENT_SCRUB_BYTES_PER_SECOND,
};
use crate::space::shared_job::SharedJob;

const THREAD: &str = "database-shrink";

/// Defragments the database when a client asks for it.
pub struct Defragmentation {
    core: Arc<Core>,
    backend: Arc<LmdbBackend>,
    dialer: Dialer,
    running: SharedJob,
}

impl Defragmentation {
    pub fn new(core: Arc<Core>, backend: Arc<LmdbBackend>, dialer: Dialer) -> Self {
        Self { core, backend, dialer, running: SharedJob::default() }
    }

    /// Starts a defragmentation, or joins the running one, and waits until it is finished.
    pub async fn run(&self) -> Result<(), String> {
        let core = Arc::clone(&self.core);
        let backend = Arc::clone(&self.backend);
        let dialer = self.dialer.clone();
        let work = move || {
            scheduling::prefer_others();
            let format = target_format(&core, &backend, &dialer);

            let sends_clients_away = core.config.feature_gates.stop_grpc_service_on_defrag;
            if sends_clients_away {
                tracing::warn!(
                    for_why = false,
                    status = "NOT_SERVING",
                    reason = "defrag is active",
                    repeated = NEVER_OMITTED,
                    "grpc service status changed"
                );
                core.lifecycle.send_clients_away(true);
            }

            let done = run(&core, &backend, format);
            if sends_clients_away {
                core.lifecycle.send_clients_away(false);
                tracing::info!(status = "SERVING", "grpc service status changed");
            }
            done
        };
        self.running.run(THREAD, work).await
    }

    /// Replaces a database that another member has just confirmed with a copy that has checksums. Sends no clients
    /// away, because all members may do this at once.
    pub async fn add_checksums(&self) -> Result<(), String> {
        let (core, backend) = (Arc::clone(&self.core), Arc::clone(&self.backend));
        let work = move || {
            scheduling::prefer_others();
            run(&core, &backend, DataFormat::Checksums)
        };
        self.running.run(THREAD, work).await
    }

    /// Waits until no defragmentation is running, during shutdown.
    pub fn join(&self) {
        self.running.join();
    }
}

/// The data format of the copy. A database without checksums gets them only if a peer has the same data. Otherwise a
/// record that is damaged already would get a valid checksum.
fn target_format(core: &Arc<Core>, backend: &LmdbBackend, dialer: &Dialer) -> DataFormat {
    let format = backend.generation().format();
    let is_confirmed = || core.lifecycle.block_on(self_check::check(core, dialer)).ok() == Some(Comparison::Equal);
    if format.has_checksums() || is_confirmed() { DataFormat::Checksums } else { format }
}

fn run(core: &Core, backend: &Arc<LmdbBackend>, format: DataFormat) -> Result<(), String> {
    if format > backend.generation().format() {
        tracing::info!("adding checksums to the database; releases before 0.2 cannot open it afterwards");
    }

    let began = Instant::now();
    let before = backend.size_bytes();
    tracing::info!(
        path = %backend.generation().directory().display(),
        current_db_size_bytes = before,
        current_db_size_in_use_bytes = backend.size_in_use_bytes(),
        "defragmenting"
    );

    core.metrics.defrag_inflight.set(1);
    let task = core.records.tasks.begin(TaskKind::Defragmenting);
    let done = check_memory(core, backend)
        .and_then(|()| copy(core, backend, format, &task))
        .and_then(|shrink| shrink.map_or(Ok(()), |shrink| switch(core, backend, shrink, &task)));
    core.metrics.defrag_inflight.set(0);
    if let Err(reason) = done {
        tracing::warn!(error = %reason, "failed to defragment");
        return Err(reason);
    }

    core.metrics.backend_defrag_seconds.observe_duration(began.elapsed());
    let after = backend.size_bytes();
    tracing::info!(
        path = %backend.generation().directory().display(),
        current_db_size_bytes_diff = i128::from(after) - i128::from(before),
        current_db_size_bytes = after,
        current_db_size_in_use_bytes = backend.size_in_use_bytes(),
        took = ?began.elapsed(),
        "finished defragmenting directory"
    );
    Ok(())
}

/// Copies the whole database, and syncs and verifies the copy. Returns `None` if a snapshot from the leader has
/// replaced the database meanwhile: the new database has no free pages.
fn copy(core: &Core, backend: &Arc<LmdbBackend>, format: DataFormat, task: &Task) -> Result<Option<Shrink>, String> {
    core.files.check().map_err(|loss| loss.to_string())?;
    let mut shrink = Shrink::begin_at_least(backend, format).map_err(|error| error.to_string())?;
    let mut pace = Pace::new(core.clock.sync_time());
    let mut unwritten_from = 0;

    loop {
        if core.is_stopping() {
            return Err("this member is stopping".to_owned());
        }
        if shrink.is_source_replaced() {
            return Ok(None);
        }

        let began = Instant::now();
        let is_done = shrink.step(SHRINK_SLICE_BYTES).map_err(|error| error.to_string())?;
        let copied = shrink.copied_bytes();
        task.record(copied, backend.size_in_use_bytes());
        if copied >= unwritten_from + SHRINK_WRITE_BYTES {
            unwritten_from = copied;
            shrink.write_out().map_err(|error| error.to_string())?;
        }

        if is_done {
            // Write the pages out before the sync, so that the sync has little to do: an fsync of the log may wait for
            // it.
            shrink.write_out().and_then(|()| shrink.sync()).map_err(|error| error.to_string())?;
            verify(&core.lifecycle, backend, &shrink, task)?;
            return Ok(Some(shrink));
        }
        // Pause only while the copy is clearly faster than the clients' writes. Otherwise it might never finish.
        if shrink.outruns_writes() {
            std::thread::sleep(pace.pause(began.elapsed(), core.clock.sync_time()));
        }
    }
}

/// Reads the copy back, at the pace of an urgent scrub.
fn verify(lifecycle: &Lifecycle, backend: &LmdbBackend, shrink: &Shrink, task: &Task) -> Result<(), String> {
    let pace = |bytes: u64| {
        // Report each step, so that the task does not look stalled.
        task.advance(1, backend.size_in_use_bytes());
        let pause = Duration::from_secs_f64(bytes as f64 / URGENT_SCRUB_BYTES_PER_SECOND as f64);
        if lifecycle.sleep(pause) { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    };
    match shrink.verify(&pace).map_err(|error| error.to_string())? {
        Scrubbed::Intact => Ok(()),
        Scrubbed::Cancelled => Err("this member is stopping".to_owned()),
    }
}

/// Defragments the database before the member starts, if that frees at least `--bootstrap-defrag-threshold-megabytes`.
///
/// If the copy fails, the member starts with the old database. An error means that the switch to the copy failed, so
/// that it is unknown which of the two databases is live.
pub fn shrink_at_start(backend: &Arc<LmdbBackend>, threshold_megabytes: u64) -> Result<(), String> {
    // Only wholly free pages count as space that a defragmentation would free.
    let size = backend.size_bytes();
    let in_use = backend.generation().page_bytes();
    let threshold = threshold_megabytes.saturating_mul(1024 * 1024);
    // Skip a database that was just received from the leader. It has no free pages, and the start still needs the mark
    // that says where it came from.
    if threshold == 0 || size.saturating_sub(in_use) < threshold || backend.has_received_mark() {
        if threshold > 0 {
            tracing::info!(
                current_db_size_bytes = size,
                current_db_size_in_use_bytes = in_use,
                bootstrap_defrag_threshold_bytes = threshold,
                "Skipping defragmentation"
            );
        }
        return Ok(());
    }

    let began = Instant::now();
    let copied =
        copy_at_once(backend).and_then(|shrink| shrink.seal(backend.options()).map_err(|error| error.to_string()));
    let prepared = match copied {
        Ok(prepared) => prepared,
        Err(error) => {
            tracing::warn!(error = %error, "failed to defragment at start; the database is used as it is");
            return Ok(());
        }
    };

    let retired = backend.switch(prepared).map_err(|error| error.to_string())?;
    if let Err(error) = retired.remove().map(drop) {
        tracing::warn!(
            error = %error,
            "failed to remove the old database after defragmenting; the next start removes it"
        );
    }
    tracing::info!(
        current_db_size_bytes_diff = i128::from(backend.size_bytes()) - i128::from(size),
        current_db_size_bytes = backend.size_bytes(),
        current_db_size_in_use_bytes = backend.size_in_use_bytes(),
        took = ?began.elapsed(),
        "finished defragmenting directory"
    );
    Ok(())
}

/// In a tmpfs, the copy takes memory. It does not stay, so it may use the margin that the database leaves.
fn check_memory(core: &Core, backend: &LmdbBackend) -> Result<(), String> {
    let needed = backend.generation().page_bytes();
    let available = core.quota().memory_for_files().saturating_add(core.budget.plan().margin());
    if needed <= available {
        return Ok(());
    }
    Err(format!(
        "cannot defragment: the data directory is in a tmpfs, and the memory has {available} bytes left, but the copy \
         needs {needed}"
    ))
}

fn copy_at_once(backend: &Arc<LmdbBackend>) -> Result<Shrink, String> {
    let mut shrink = Shrink::begin(backend).map_err(|error| error.to_string())?;
    while !shrink.step(SHRINK_SLICE_BYTES).map_err(|error| error.to_string())? {}
    shrink.sync().and_then(|()| shrink.verify(&|_| ControlFlow::Continue(()))).map_err(|error| error.to_string())?;
    Ok(shrink)
}

/// Replaces the database with the copy, and removes the old database. Only backend commits wait during the switch.
fn switch(core: &Core, backend: &Arc<LmdbBackend>, shrink: Shrink, task: &Task) -> Result<(), String> {
    let no_commit = core.locks.commits.lock();
    if shrink.is_source_replaced() {
        return Ok(());
    }

    let prepared = shrink.seal(backend.options()).map_err(|error| error.to_string())?;
    core.files.check().map_err(|loss| loss.to_string())?;
    let retired = backend.switch(prepared).map_err(|error| {
        // Stop the member: after a failed switch, disk and memory may disagree about which database is live.
        core.fail(error.to_string());
        error.to_string()
    })?;
    let sizes = backend.generation().sizes();
    core.backend.record_size(sizes);
    core.locks.machine.lock().writer().set_backend_size(sizes.in_use_bytes);
    drop(no_commit);

    remove_retired(retired, || {
        // Report each step that frees space of the old database, so that the task does not look stalled.
        task.advance(1, sizes.in_use_bytes);
        core.is_stopping()
    });
    Ok(())
}

/// Removes a replaced database, and frees its space gradually.
pub fn remove_retired(retired: RetiredGeneration, is_stopping: impl Fn() -> bool) {
    let mut removed = match retired.remove() {
        Ok(removed) => removed,
        Err(error) => {
            tracing::warn!(error = %error, "failed to remove a replaced database; the next start removes it");
            return;
        }
    };

    let began = Instant::now();
    while !is_stopping() {
        match removed.free(FREED_SLICE_BYTES) {
            // If a reader keeps the file open for too long, its space is freed all at once when the reader is done.
            Ok(ReclaimStatus::HasReaders) if began.elapsed() >= FREED_TIMEOUT => return,
            Ok(ReclaimStatus::HasReaders | ReclaimStatus::More) => std::thread::sleep(FREED_PAUSE),
            Ok(ReclaimStatus::Done) => return,
            Err(error) => {
                tracing::warn!(
                    error = %error,
                    "failed to free the space of a removed database in steps; it is freed at once"
                );
                return;
            }
        }
    }
}

/// Computes the pause between slices: as long as the last slice took, and longer while fsyncs of the log are slower
/// than before the copy began.
struct Pace {
    initial_sync_time: Duration,
    pause: Duration,
}

impl Pace {
    fn new(initial_sync_time: Duration) -> Self {
        Self { initial_sync_time, pause: SHRINK_PAUSE_MIN }
    }

    /// `sync_time` is the average duration of recent log fsyncs.
    fn pause(&mut self, slice: Duration, sync_time: Duration) -> Duration {
        if sync_time > self.initial_sync_time * 3 / 2 + SHRINK_PAUSE_MIN / 8 {
            self.pause = (self.pause * 2).min(SHRINK_PAUSE_MAX);
        } else {
            self.pause = (self.pause * 7 / 8).max(SHRINK_PAUSE_MIN);
        }
        self.pause.max(slice)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_copy_slows_down_while_log_fsyncs_are_slow() {
        let initial_sync_time = Duration::from_micros(200);
        let mut pace = Pace::new(initial_sync_time);
        assert_eq!(pace.pause(Duration::ZERO, initial_sync_time), SHRINK_PAUSE_MIN);
        assert_eq!(pace.pause(Duration::from_secs(1), initial_sync_time), Duration::from_secs(1));
        for _ in 0..10 {
            pace.pause(Duration::ZERO, initial_sync_time * 10);
        }
        assert_eq!(pace.pause(Duration::ZERO, initial_sync_time * 10), SHRINK_PAUSE_MAX);
        for _ in 0..100 {
            pace.pause(Duration::ZERO, initial_sync_time);
        }
        assert_eq!(pace.pause(Duration::ZERO, initial_sync_time), SHRINK_PAUSE_MIN);
    }
}
