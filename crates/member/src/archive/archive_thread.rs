//! The thread that writes the archive while this member leads. On a follower it reads the archive's end, to check that
//! the leader is archiving.
//!
//! An archive in a folder may block its threads forever. So these threads hold no lock of the member, and a stop waits
//! for them only briefly.

use std::hash::{BuildHasher, RandomState};
use std::path::PathBuf;
use std::sync::{Arc, Weak, mpsc};
use std::time::{Duration, Instant, SystemTime};

use futures_util::future::BoxFuture;
use kvorum_api::kvorumpb::incident;
use kvorum_api::{LogIndex, Term};
use kvorum_archive::location::Location;
use kvorum_archive::{Archiver, Beginning, Cipher, Config, Event, Member, Objects, OriginMark};
use kvorum_base::clock::MemberTime;
use kvorum_base::repeats::RepeatLimit;
use kvorum_disk::{LmdbBackend, RealFileSystem};
use kvorum_peer::metrics::PeerMetrics;
use kvorum_store::{Backend, Reader};
use kvorum_telemetry::unix_now;
use tokio::sync::oneshot;

use crate::archive::archive_folder::ThreadedFolder;
use crate::core::archive_clock::ArchiveClock;
use crate::core::archive_tap::{ArchiveTap, LAG_MAX};
use crate::core::{Core, Waiter};
use crate::integrity::{replay_check, self_check};

/// How long a stop waits for the archive to catch up. A stop flushes twice: before it transfers leadership, and after
/// the last entry is applied.
const FLUSH_TIME_MAX: Duration = Duration::from_secs(5);
/// How long a stop waits for the archive to catch up if the archive is already failing or lagging.
const TROUBLED_FLUSH_TIME_MAX: Duration = Duration::from_millis(500);

/// How long a stop waits for the archive thread to end. A thread that is still blocked then ends when its call returns.
const END_TIME_MAX: Duration = Duration::from_secs(2);

/// How often a follower checks that the leader writes to an archive in a folder. Reading a folder costs no request fee,
/// and giving each member its own folder instead of a shared one is a common mistake.
const FOLDER_LOOK_INTERVAL: Duration = Duration::from_secs(10);

/// Where the archive is stored, with its encryption and retention.
pub struct Destination {
    pub location: Location,
    pub objects: Arc<dyn Objects>,
    pub cipher: Option<Arc<dyn Cipher>>,
    pub retention: Option<Duration>,
}

impl Destination {
    /// Gives the member its archiver. Must be called before the first entry is applied.
    pub fn attach(self, core: &Arc<Core>, backend: &Arc<LmdbBackend>, log_folder: PathBuf, origin: Option<OriginMark>) {
        let tap = core.archive.as_ref().expect("a member with an archive has a tap");
        core.locks.machine.lock().writer().record_changes();

        let Self { location, mut objects, cipher, retention } = self;
        let archive = location.to_string();
        tracing::info!(archive, encrypted = cipher.is_some(), "archiving all changes while this member leads");

        let mut config = Config { origin, retention, ..Config::new(core.config.cluster_id) };
        if location.folder().is_some() {
            config.look_interval = FOLDER_LOOK_INTERVAL;
            objects = Arc::new(ThreadedFolder::new(objects));
        }

        let member = Arc::new(ArchivedMember {
            core: Arc::downgrade(core),
            backend: Arc::clone(backend),
            log_folder,
            reader: core.reader.clone(),
            clock: Arc::clone(&tap.clock),
            started: Instant::now(),
            archive,
            failure_lines: RepeatLimit::per_minute(3),
            routine_lines: RepeatLimit::per_minute(10),
        });
        tap.archiver.get_or_init(|| Arc::new(Archiver::new(config, Arc::clone(&tap.tail), member, objects, cipher)));
    }
}

pub struct ArchiveThread {
    /// The archive thread ends when this sender is dropped.
    stop: oneshot::Sender<()>,
    /// Carries no message. It disconnects when the archive thread has ended.
    ended: parking_lot::Mutex<mpsc::Receiver<()>>,
}

impl ArchiveThread {
    pub fn start(archiver: Arc<Archiver>) -> std::io::Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().thread_name("archive").build()?;
        let (stop, stopped) = oneshot::channel();
        let (running, ended) = mpsc::channel();
        let run = move || {
            runtime.block_on(async {
                tokio::select! {
                    () = archiver.run() => {}
                    _ = stopped => {}
                }
            });
            runtime.shutdown_background();
            // Drop the archiver before `ended` disconnects: it holds the database open.
            drop((archiver, running));
        };
        std::thread::Builder::new().name("archive".to_owned()).spawn(run)?;
        Ok(Self { stop, ended: ended.into() })
    }

    pub fn end(self) {
        drop(self.stop);
        self.ended.into_inner().recv_timeout(END_TIME_MAX).ok();
    }
}

/// If this member leads, waits until the archive has all applied changes. Returns false after a timeout.
///
/// This function does no I/O itself, so it can run on another thread than the archiver.
pub async fn flush(tap: &ArchiveTap) -> bool {
    let (Some(archiver), status) = (tap.archiver.get(), tap.status()) else { return true };
    let is_troubled = status.failure.is_some() || status.lag >= LAG_MAX;
    let time_max = if is_troubled { TROUBLED_FLUSH_TIME_MAX } else { FLUSH_TIME_MAX };
    tokio::time::timeout(time_max, archiver.flush()).await.is_ok()
}

/// Gives the archiver access to this member: its log, its database, its clock and its log output.
struct ArchivedMember {
    /// Weak, because the core owns the archiver.
    core: Weak<Core>,
    backend: Arc<LmdbBackend>,
    log_folder: PathBuf,
    reader: Reader,
    clock: Arc<ArchiveClock>,
    started: Instant,
    /// The archive's location, for log lines.
    archive: String,
    failure_lines: RepeatLimit,
    routine_lines: RepeatLimit,
}

impl Member for ArchivedMember {
    fn history_name(&self) -> Option<kvorum_api::HistoryName> {
        self.core.upgrade()?.history_name()
    }

    fn leading_term(&self) -> Option<Term> {
        let core = self
            .core
            .upgrade()
            .filter(|core| !replay_check::is_unconfirmed(core) && !self_check::is_comparison_pending(core))?;
        // A restored cluster begins its timeline after its revision jump, because a timeline has no gaps.
        let has_served = self.reader.members().has_served();
        (has_served && core.leader() == Some(core.config.member_id)).then(|| core.status.term())
    }

    fn read_index(&self) -> BoxFuture<'_, Option<LogIndex>> {
        Box::pin(async {
            let (sender, confirmed) = oneshot::channel();
            self.core.upgrade()?.read(Waiter::Read(sender));
            confirmed.await.ok()?.ok()?;
            Some(self.reader.applied_index())
        })
    }

    fn logged(&self, index: LogIndex) -> Option<(Term, u32)> {
        // The log files may still hold an entry that a later leader has replaced, so compare its term with raft's.
        let known = self.core.upgrade()?.raft().consensus().term_of_entry(index);
        let logged = kvorum_archive::read_logged(&RealFileSystem, &self.log_folder, index);
        logged.filter(|(term, _)| known.is_none_or(|known| known == *term))
    }

    fn backend(&self) -> &dyn Backend {
        &*self.backend
    }

    fn request_commit(&self) {
        if let Some(core) = self.core.upgrade() {
            core.backend.request_commit();
        }
    }

    fn reader(&self) -> Reader {
        self.reader.clone()
    }

    fn now(&self) -> SystemTime {
        if let Some(core) = self.core.upgrade() {
            let behind = |peer: &Arc<PeerMetrics>| match peer.active.value() {
                0 => 0,
                _ => peer.probes.clock_behind_milliseconds.value(),
            };
            self.clock.compare(core.peers.metrics().iter().map(behind).collect());
        }
        self.clock.now()
    }

    fn uptime(&self) -> MemberTime {
        MemberTime::START + self.started.elapsed()
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'_, ()> {
        Box::pin(tokio::time::sleep(duration))
    }

    fn random(&self) -> u64 {
        RandomState::new().hash_one(SystemTime::now())
    }

    fn report(&self, event: Event) {
        let Some(core) = self.core.upgrade() else { return };
        let archive = &self.archive;
        let reason = event.to_string();
        let now = unix_now();
        let incidents = &core.records.outlook.incidents;

        match event {
            Event::Failed { reason: error } => {
                incidents.lock().add_refusals(incident::Kind::ArchiveFailure, now, 1, &error);
                self.failure_lines.report(|repeated| {
                    tracing::warn!(
                        for_why = false,
                        archive,
                        error,
                        repeated,
                        "cannot use the archive; writes continue, and it is tried again"
                    );
                });
            }
            Event::Began { timeline, beginning: Beginning::Gap { .. } } => {
                core.metrics.archive_gaps_total.increment();
                incidents.lock().add(incident::Kind::ArchiveGap, (now, now), &reason);
                tracing::warn!(
                    for_why = false,
                    archive,
                    timeline,
                    reason,
                    "the archive continues after a gap, to which no restore is possible"
                );
            }
            Event::Began { timeline, .. } if event.is_warning() => {
                let hint = "nothing is wrong if you have just restored this cluster, or emptied or unmounted the \
                    archive. Otherwise the data directory may be an older copy: compare the timelines with \
                    `kvorumutl archive list`";
                tracing::warn!(archive, timeline, reason, hint, "began a new timeline in the archive");
            }
            Event::Began { timeline, .. } => {
                tracing::info!(archive, timeline, reason, "began a new timeline in the archive")
            }
            Event::ClockJumped(_) => self.failure_lines.report(|repeated| {
                tracing::warn!(archive, reason, repeated, "a clock is wrong or was set; restores to a time will warn");
            }),
            _ => self.routine_lines.report(|repeated| tracing::info!(archive, repeated, "{reason}")),
        }
    }
}
