//! Reads and checks a member's database and log, and changes no byte of them. A start and `kvorum --check` both use
//! these functions, so that they accept and refuse the same files.

use std::path::Path;
use std::sync::Arc;

use kvorum_api::LogIndex;
use kvorum_cluster::verdict::Disk;
use kvorum_cluster::{bootstrap, rollback, versions};
use kvorum_config::{ClusterState, Config};
use kvorum_disk::directory::{self, DirectoryContents};
use kvorum_disk::lmdb::{ExamineError, ExaminedBackend, LmdbBackend, OpenStep};
use kvorum_disk::reopen::{self, Unopened};
use kvorum_disk::{FileSystem, Inspected, REPLACE, RealFileSystem, ReopenError, WalOptions};
use kvorum_node::restart::read_position;
use kvorum_store::{Backend, Restored, StoredIndex, StoredRevisions, Version};
use kvorum_telemetry::progress::{TaskKind, Tasks};

use crate::index_workers::IndexWorkers;
use crate::member::data_loss;
use crate::start::folders::check_room_for_first_start;
use crate::start::stored_log::{self, JudgedLog};
use crate::start::stored_versions::{check_format, check_stored_versions};
use crate::start::take_over::{self, check_entry};
use crate::start::{DataFault, StartError, is_first_start, replay};

/// The files of a member that is about to start.
pub enum StoredData {
    /// A data directory that etcd wrote. Its database must be converted before the member can use it.
    OfEtcd(JudgedLog),
    Own(OwnData),
}

/// The checked files of a data directory in Kvorum's format, or of an empty one.
pub struct OwnData {
    pub backend: ExaminedBackend,
    /// The store's key index. It is built while the database is checked, so that the file is read only once.
    pub index: StoredIndex,
    /// The locked write-ahead log, which is not open for appending yet, and its contents. `None` at a first start.
    pub log: Option<(Unopened, JudgedLog)>,
}

impl StoredData {
    pub fn evidence(&self) -> Disk {
        match self {
            Self::OfEtcd(log) => log.evidence_of_etcd(),
            Self::Own(OwnData { log: Some((_, log)), .. }) => Disk::Data(log.data.clone()),
            Self::Own(OwnData { log: None, .. }) => Disk::Empty,
        }
    }
}

/// Reads and checks the files in the data directory; the error says why they cannot be used. The caller holds the lock
/// of the data directory, if the directory exists.
pub fn examine(config: &Config, tasks: &Tasks) -> Result<StoredData, StartError> {
    // Check the format again under the lock: a later release may have used the directory since `launch` checked it.
    check_format(config)?;
    // A member whose disk is an older copy needs its log to compare it with the others'.
    let rollback = data_loss::read_rollback_note(&config.member_dir()).map_err(StartError::of)?;
    if !matches!(rollback, Some(rollback::Note::Waiting { .. })) {
        check_data_loss_file(config)?;
    }
    match directory::find(&config.member_paths()).map_err(take_over::failed)? {
        DirectoryContents::Etcd => examine_etcd(config).map(StoredData::OfEtcd).map_err(take_over::failed),
        DirectoryContents::Nothing | DirectoryContents::TakenOver => examine_own(config, tasks).map(StoredData::Own),
    }
}

/// Reads and checks a data directory that is Kvorum's or empty, and builds the key index. Locks the log, if there is
/// one.
pub fn examine_own(config: &Config, tasks: &Tasks) -> Result<OwnData, StartError> {
    let places = config.member_paths();
    let reading = tasks.begin(TaskKind::Opening);
    let mut revisions = StoredRevisions::new(config.store.value_budget_bytes, IndexWorkers::new());
    let backend = LmdbBackend::examine(&places.backend(), &mut |step| match step {
        OpenStep::Revision { key, value } => revisions.add(key, value),
        OpenStep::Progress { done_bytes, total_bytes } => {
            crate::huge_pages::allow_for_index(revisions.index_bytes(), total_bytes);
            reading.record(done_bytes, total_bytes);
        }
    });
    let backend = backend.map_err(|error| {
        StartError::of(&error).caused_by(matches!(error, ExamineError::Damaged(_)).then_some(DataFault::Database))
    })?;

    let mut unopened = None;
    let judged = judge_own(config, &backend, |applied| {
        let file_system: Arc<dyn FileSystem> = Arc::new(RealFileSystem);
        let (log, inspected) =
            reopen::examine(&file_system, &places.wal, &places.snapshots(), applied, wal_options(config))?;
        unopened = Some(log);
        Ok(inspected)
    })?;
    let index = revisions.into_index().map_err(StartError::of)?;
    Ok(OwnData { backend, index, log: unopened.zip(judged) })
}

/// Checks that Kvorum's database, which may be missing, and the log belong together. `read_log` is called only if a log
/// exists, with the database's applied index. Returns `None` if the disk is empty.
pub fn judge_own(
    config: &Config,
    backend: &ExaminedBackend,
    read_log: impl FnOnce(LogIndex) -> Result<Inspected, ReopenError>,
) -> Result<Option<JudgedLog>, StartError> {
    let restored = match backend.read_only().map_err(|error| StartError::of(format_args!("{error}. {REPLACE}")))? {
        Some(database) => check_database(config, &database, &database.path())?,
        None => Restored::default(),
    };

    if is_first_start(config)? {
        check_room_for_first_start(config)?;
        return check_without_log(&restored, config).map(|()| None);
    }

    let inspected = read_log(restored.consistent_index).map_err(|error| match &error {
        ReopenError::Wal(cause) if cause.is_damage() => {
            let salvage = "If its database exists, `kvorumutl verify --salvage` saves that as a snapshot";
            StartError::of(format_args!("{error}. {REPLACE}. {salvage}")).caused_by(DataFault::Other)
        }
        _ => StartError::of(error),
    })?;
    let is_received = backend.live.as_ref().is_some_and(|live| live.is_received);
    let judged = stored_log::judge(config, inspected, &restored, is_received)
        .map_err(|refusal| StartError::of(&refusal).caused_by(refusal.is_loss().then_some(DataFault::Other)))?;

    let applied = restored.consistent_index;
    let is_lost = backend.live.is_none() || (applied < judged.newest_snapshot && !is_received);
    replay::check(config, applied, is_lost, judged.data.members.len() > 1)
        .map_err(|error| StartError::of(error).caused_by(DataFault::Other))?;
    Ok(Some(judged))
}

/// Refuses the start if an earlier run has left the file `data-loss`, because it found these data to be wrong.
/// `--force-new-cluster` overrides the file.
pub fn check_data_loss_file(config: &Config) -> Result<(), StartError> {
    let note = data_loss::read_data_loss_file(&RealFileSystem, &config.member_dir());
    match note.map_err(|error| StartError::new("data directory", error))? {
        Some(description) if !config.cluster.force_new_cluster => Err(StartError::of(description)),
        _ => Ok(()),
    }
}

pub fn wal_options(config: &Config) -> WalOptions {
    WalOptions {
        segment_size_bytes: config.files.wal_segment_bytes,
        unsafe_no_fsync: config.files.unsafe_no_fsync,
        ..WalOptions::default()
    }
}

/// Checks the database and the log that etcd has left. Fails if etcd is still running on them.
fn examine_etcd(config: &Config) -> Result<JudgedLog, StartError> {
    let places = config.member_paths();
    let _lock = directory::lock_out_etcd(&places).map_err(StartError::of)?;
    let source = directory::examine(&places, &check_entry, u64::MAX).map_err(StartError::of)?;
    let database = source.database;
    check_database(config, &database, &places.database())?;
    stored_log::check_etcd_log(config, &database)
        .map_err(|error| StartError::new(&places.wal.display().to_string(), error))
}

/// Checks the cluster in a database, as etcd does: it must not have a newer version than this member, or more learners
/// than allowed. Returns the database's position in the log, and its members.
fn check_database(config: &Config, database: &dyn Backend, path: &Path) -> Result<Restored, StartError> {
    check_stored_versions(database, path).map_err(StartError::of)?;
    let restored = read_position(database).map_err(StartError::of)?;

    let learners = restored.membership.learners();
    bootstrap::check_learners(learners, config.cluster.max_learners)
        .map_err(|error| StartError::of(format_args!("{error}: set --max-learners to {learners}")))?;
    let version = restored.membership.cluster_version.as_ref().and_then(|text| text.parse::<Version>().ok());
    versions::check_cluster_version(version.as_ref()).map_err(StartError::of)?;
    Ok(restored)
}

/// Refuses a data directory without a write-ahead log, unless it may count as an empty disk.
fn check_without_log(restored: &Restored, config: &Config) -> Result<(), StartError> {
    // A member that is configured to join gets its data from the cluster, which knows whether its id has run.
    let may_found = config.cluster.initial_cluster_state == ClusterState::New;
    let sign_of_data = match restored.consistent_index {
        LogIndex(0) if !may_found || !directory::pair::has_traces_of_start(&config.member_paths()) => return Ok(()),
        LogIndex(0) => format!("the files in {} show that this member has run", config.member_dir().display()),
        applied => format!("the database holds entries up to {applied}"),
    };
    Err(StartError::of(format!(
        "{sign_of_data}, but there is no write-ahead log in {}. Wrong --wal-dir? If the log is \
         lost, run `kvorumctl member replace` for this member, and start it on an empty data directory; if it is \
         the only member, restore a snapshot",
        config.effective_wal_dir().display()
    ))
    .caused_by(DataFault::Other))
}
