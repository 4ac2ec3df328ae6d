//! A running member: its threads, from their start to their end.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::thread::JoinHandle;

use kvorum_base::scheduling;
use kvorum_base::urls::Url;
use kvorum_config::{AutoCompaction, Config};
use kvorum_disk::LmdbBackend;
use kvorum_front::accepting::Listeners;
use kvorum_front::resources::Resources;
use kvorum_front::worker_thread::{self, WorkerOptions};
use kvorum_member::archive::{ArchiveThread, flush};
use kvorum_member::core::{Core, run_apply_thread, run_log_thread, run_raft_thread};
use kvorum_member::forwarding::membership_changes;
use kvorum_member::housekeeping::Housekeeping;
use kvorum_member::integrity;
use kvorum_member::monitors::{self, Files, MemoryDirectories, Observer};
use kvorum_member::recovery::watch_own_files;
use kvorum_member::replication::PeerBridge;
use kvorum_member::space;
use kvorum_member::storage::{BackendThread, HistoryKeeper};
use tokio::sync::mpsc::UnboundedSender;
use tracing::info;

use crate::enrollment::{Enrollment, Handover};
use crate::start::ports::PortUrls;
use crate::start::{StartError, blocking, clamp};

/// A running member. Dropping this value completes the requests that the member has accepted, and stops the member.
/// Afterwards its data directory can be used for another start.
pub struct Running {
    core: Arc<Core>,
    resources: Arc<Resources>,
    bridge: Arc<PeerBridge>,
    urls: PortUrls,
    /// The log thread. A stop joins it first, because it completes the accepted proposals.
    log: Option<JoinHandle<()>>,
    threads: Vec<JoinHandle<()>>,
    archive: Option<ArchiveThread>,
    enrollment: Option<Enrollment>,
    /// The backend thread. A stop joins it last, because it commits to the database what the other threads have
    /// applied.
    backend: Option<JoinHandle<()>>,
    /// Tells the backend thread that nothing more will be applied, so that it commits once more and ends.
    last_commit: Arc<AtomicBool>,
    /// The thread `outlook-files` ends when this sender is dropped.
    outlook: Option<(Arc<Files>, mpsc::Sender<()>)>,
    /// The thread `history` saves once more and ends when this sender is dropped.
    history: Option<(JoinHandle<()>, mpsc::Sender<()>)>,
}

impl Running {
    /// Creates the handle of a member whose threads are not started yet.
    pub(super) fn new(core: &Arc<Core>, resources: Arc<Resources>, bridge: &Arc<PeerBridge>, urls: PortUrls) -> Self {
        Self {
            core: Arc::clone(core),
            resources,
            bridge: Arc::clone(bridge),
            urls,
            log: None,
            threads: Vec::new(),
            archive: None,
            enrollment: None,
            backend: None,
            last_commit: Arc::default(),
            outlook: None,
            history: None,
        }
    }

    /// Starts the backend, raft, apply and log threads. `backend` builds the state of the backend thread, from the flag
    /// that announces the last commit.
    pub(super) fn start_replica(
        &mut self,
        backend: impl FnOnce(Arc<AtomicBool>) -> BackendThread,
    ) -> Result<(), StartError> {
        let backend = backend(Arc::clone(&self.last_commit));
        self.backend = Some(spawn(&self.core, "backend", move |_| backend.run())?);

        self.start_thread("raft", |core| {
            scheduling::prefer_short_slices();
            run_raft_thread(core);
        })?;
        self.start_thread("apply", |core| {
            scheduling::prefer_short_slices();
            run_apply_thread(core);
        })?;
        self.log = Some(spawn(&self.core, "log", |core| {
            scheduling::prefer_short_slices();
            run_log_thread(core);
        })?);
        Ok(())
    }

    /// Starts the two threads that monitor the member's resources and record incidents.
    pub(super) fn start_outlook(&mut self, observer: Observer) -> Result<(), StartError> {
        let files = Arc::clone(&observer.files);
        let (sender, stop) = mpsc::channel();
        self.outlook = Some((Arc::clone(&files), sender));
        let thread = std::thread::Builder::new().name("outlook-files".to_owned());
        thread.spawn(move || files.run(&stop)).map_err(|error| StartError::new("cannot start a thread", error))?;
        self.start_thread("outlook", move |_| observer.run())
    }

    pub(super) fn watch_memory(&mut self, config: &Config) -> Result<(), StartError> {
        let resources = Arc::clone(&self.resources);
        let directories = MemoryDirectories::find(config);
        self.start_thread("memory", move |core| {
            monitors::watch_memory(core, &directories, &resources.defragmentation, &resources.dialer)
        })
    }

    pub(super) fn start_history(&mut self, keeper: HistoryKeeper) -> Result<(), StartError> {
        let (sender, stop) = mpsc::channel();
        self.history = Some((spawn(&self.core, "history", move |core| keeper.run(core, &stop))?, sender));
        Ok(())
    }

    /// Starts the threads that notice when the member's open files are deleted, moved or hidden by a mount, and when
    /// its database is damaged.
    pub(super) fn watch_files(&mut self, config: &Config, backend: &Arc<LmdbBackend>) -> Result<(), StartError> {
        let folders = [config.member_dir(), config.effective_wal_dir(), config.snapshot_dir()];
        let begun = self.core.files.begin(&folders, backend);
        begun.map_err(|error| StartError::new("cannot open the folders of the data directory", error))?;
        self.start_thread("own-files", watch_own_files)?;

        let backend = Arc::clone(backend);
        self.start_thread("scrub", move |core| integrity::watch_for_damage(core, &backend))
    }

    /// Starts the thread that writes the archive. Does nothing without `--archive`.
    pub(super) fn start_archive(&mut self) -> Result<(), StartError> {
        let archiver = self.core.archive.as_ref().and_then(|tap| tap.archiver.get().cloned());
        let started = archiver.map(ArchiveThread::start).transpose();
        self.archive = started.map_err(|error| StartError::new("cannot start a thread", error))?;
        Ok(())
    }

    /// Starts the compaction thread, and the thread for automatic compaction if that is configured.
    pub(super) fn start_compactions(&mut self, config: &Config, backend: &Arc<LmdbBackend>) -> Result<(), StartError> {
        let limit = clamp(config.store.compaction_batch_limit).max(1);
        let pause = config.store.compaction_sleep_interval;
        let (backend, folder) = (Arc::clone(backend), config.member_dir());
        self.start_thread("compaction", move |core| space::run_compactions(core, &backend, &folder, limit, pause))?;
        match config.store.auto_compaction {
            AutoCompaction::Off => Ok(()),
            mode => self.start_thread("auto-compaction", move |core| space::run_auto_compaction(core, mode)),
        }
    }

    /// Starts the connection threads. They serve the metrics ports at once, and the client ports once the start is
    /// complete.
    pub(super) fn start_workers(&mut self, options: &WorkerOptions, listeners: Listeners) -> Result<(), StartError> {
        let workers = worker_thread::start_all(&self.core, &self.resources, listeners, options)
            .map_err(|error| StartError::new("cannot start the connection threads", error))?;
        self.threads.extend(workers);

        for url in &self.urls.metrics {
            info!(address = %url, "serving metrics");
        }
        Ok(())
    }

    /// Lets the thread `enrollment` run until the member stops. Returns the channel that hands the member to it.
    pub(super) fn keep_enrollment(&mut self, enrollment: Enrollment) -> UnboundedSender<Handover> {
        self.enrollment.insert(enrollment).handover.clone()
    }

    /// Starts the housekeeping thread, which calls `serve` once the member has caught up and may serve clients.
    /// `serve` is `None` if the member serves already.
    pub(super) fn start_housekeeping(
        &mut self,
        housekeeping: Housekeeping,
        serve: Option<Box<dyn FnOnce() + Send>>,
    ) -> Result<(), StartError> {
        let resources = Arc::clone(&self.resources);
        self.start_thread("housekeeping", move |_| housekeeping.run(serve, &resources.defragmentation))
    }

    fn start_thread(&mut self, name: &str, body: impl FnOnce(&Core) + Send + 'static) -> Result<(), StartError> {
        self.threads.push(spawn(&self.core, name, body)?);
        Ok(())
    }

    /// The first client URL. If it was configured with port 0, this has the port that the system chose.
    pub fn client_url(&self) -> String {
        self.urls.clients[0].to_string()
    }

    /// The URLs of `--listen-client-http-urls`, which serve everything except gRPC, with their actual ports.
    pub fn client_http_urls(&self) -> Vec<String> {
        self.urls.client_http.iter().map(Url::to_string).collect()
    }

    /// The additional URLs for metrics, with their actual ports.
    pub fn metrics_urls(&self) -> Vec<String> {
        self.urls.metrics.iter().map(Url::to_string).collect()
    }

    /// Why the member stopped by itself, for example because its disk failed. `None` while it runs, and after a stop
    /// without a failure.
    pub fn failure(&self) -> Option<&str> {
        self.core.lifecycle.failure()
    }

    #[doc(hidden)]
    pub fn core(&self) -> &Arc<Core> {
        &self.core
    }

    /// Whether the member has found damage in its database, or has missed a record there that no scrub has looked for.
    #[doc(hidden)]
    pub fn has_found_damage(&self) -> bool {
        self.core.lifecycle.damage().is_some()
            || self.core.files.database().is_some_and(|database| database.damage().is_some() || database.wants_scrub())
    }

    /// Waits until the member serves clients. Returns an error if the member stops first.
    pub fn wait_until_ready(&self) -> Result<(), StartError> {
        if self.core.lifecycle.wait_until_ready() {
            return Ok(());
        }
        Err(StartError::of(self.core.lifecycle.failure().unwrap_or("the member stopped before it was ready")))
    }

    /// Waits until the member has stopped. Returns the reason if it stopped because of a failure.
    pub fn wait(&mut self) -> Result<(), String> {
        self.join();
        self.core.lifecycle.failure().map_or(Ok(()), |reason| Err(reason.to_owned()))
    }

    /// Completes accepted requests, makes them durable and stops the member. Can be called repeatedly.
    ///
    /// The data directory is free for another start once this value is dropped.
    pub fn stop(&mut self) {
        self.core.lifecycle.start_draining();
        self.core.lifecycle.wait_for_cleanups();

        // Flush the archive while this member still leads: the next leader may be stopping too.
        self.flush_archive();
        membership_changes::transfer_leadership_before_stop(&self.core);
        membership_changes::wait_for_replies(&self.core);

        self.core.stop();
        self.join();
    }

    /// If this member leads, waits briefly until the archive has all applied changes. Returns false if that timed out.
    fn flush_archive(&self) -> bool {
        let tap = self.archive.as_ref().and(self.core.archive.as_ref());
        tap.is_none_or(|tap| blocking::wait_for(|| flush(tap)).unwrap_or(false))
    }

    /// Waits for the log thread to end, and then ends the other threads in an order that loses no applied change.
    fn join(&mut self) {
        // A thread that panicked has already reported it; the others must still be joined.
        if let Some(log) = self.log.take() {
            drop(log.join());
        }

        // The log thread normally ends only after a stop. If it ended for another reason, stop the other threads too.
        self.core.stop();
        for thread in self.threads.drain(..) {
            drop(thread.join());
        }

        let is_removed = self.core.lifecycle.is_removed_for_good.load(Ordering::Acquire);
        self.enrollment.take().filter(|_| is_removed).into_iter().for_each(Enrollment::leave_cluster);

        if let Some(traces) = &self.resources.traces {
            traces.close();
        }
        self.bridge.close();
        if let Some((thread, sender)) = self.history.take() {
            drop(sender);
            drop(thread.join());
        }
        self.resources.defragmentation.join();

        // No more entries are applied. Flush the archive while the backend thread runs: the archiver may need a commit.
        if !self.flush_archive() {
            tracing::warn!(
                "stopped before the archive had all changes; the next leader that reaches the store adds them"
            );
        }
        self.archive.take().into_iter().for_each(ArchiveThread::end);

        // Let the backend thread commit for the last time. It releases the lock of the data directory when it ends.
        self.last_commit.store(true, Ordering::Release);
        self.core.backend.request_commit();
        if let Some(backend) = self.backend.take() {
            drop(backend.join());
        }
        // Threads that no stop waits for may keep the core a while longer. They must not keep the log locked.
        self.core.locks.log.lock().close();

        if let Some((files, _)) = self.outlook.take() {
            files.close(self.core.lifecycle.failure());
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Starts a thread that the member cannot do without: if the thread panics, the member stops.
fn spawn(
    core: &Arc<Core>,
    name: &str,
    body: impl FnOnce(&Core) + Send + 'static,
) -> Result<JoinHandle<()>, StartError> {
    let core = Arc::clone(core);
    let guarded = move || {
        let _guard = core.guard();
        body(&core);
    };
    std::thread::Builder::new()
        .name(name.to_owned())
        .spawn(guarded)
        .map_err(|error| StartError::new("cannot start a thread", error))
}
