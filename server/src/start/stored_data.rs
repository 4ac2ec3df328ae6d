//! Reads and checks a member's database and log, and changes no byte of them. A start and `kvorum --check` both use
//! these functions, so that they accept and refuse the same files.

use kvorum_api::LogIndex;
use kvorum_cluster::repair::Room;
use kvorum_config::Config;
use kvorum_disk::directory::{self, DirectoryContents};
use kvorum_disk::lmdb::{ExamineError, ExaminedBackend, LmdbBackend, OpenStep};
use kvorum_disk::reopen::{self, Unopened};
use kvorum_disk::{Inspected, MemberFiles, REPLACE, ReopenError, WalOptions};
use kvorum_member::integrity::room_in;
use kvorum_member::process::IndexWorkers;
use kvorum_node::restart::read_position;
use kvorum_start::Settings;
use kvorum_start::log::{JudgedLog, StoredDatabase};
use kvorum_start::reading::{self, Database, Fault};
use kvorum_store::{Restored, StoredIndex, StoredRevisions};
use kvorum_telemetry::progress::{TaskKind, Tasks};

use crate::start::folders::check_room_for_first_start;
use crate::start::stored_versions::{check_database, check_format};
use crate::start::{etcd_data, is_first_start};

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

/// The database in a real data directory. The caller holds the lock of that directory, if it exists.
pub struct RealDatabase<'a> {
    config: &'a Config,
    tasks: &'a Tasks,
    /// What the last examination has read, if it has succeeded.
    stored: Option<StoredData>,
}

impl<'a> RealDatabase<'a> {
    pub fn new(config: &'a Config, tasks: &'a Tasks) -> Self {
        Self { config, tasks, stored: None }
    }

    pub fn into_stored(self) -> StoredData {
        self.stored.expect("a member runs only on files that were examined")
    }
}

impl Database for RealDatabase<'_> {
    fn check_format(&self) -> Result<(), Fault> {
        check_format(self.config)
    }

    fn examine(&mut self, settings: &Settings) -> Result<Option<&JudgedLog>, Fault> {
        // The earlier reading holds the lock of the log, and an index in memory.
        self.stored = None;
        let stored = match directory::find(&self.config.member_paths()).map_err(etcd_data::refusal)? {
            DirectoryContents::Etcd => StoredData::OfEtcd(etcd_data::examine(self.config, settings)?),
            DirectoryContents::Nothing | DirectoryContents::TakenOver => {
                StoredData::Own(examine_own(self.config, settings, self.tasks)?)
            }
        };
        Ok(match self.stored.insert(stored) {
            StoredData::OfEtcd(log) => Some(log),
            StoredData::Own(own) => own.log.as_ref().map(|(_, log)| log),
        })
    }

    fn exists(&self) -> bool {
        let places = self.config.member_paths();
        LmdbBackend::exists(&places.backend()).unwrap_or(true) || places.database().exists()
    }

    fn position_if_sound(&self) -> Option<Restored> {
        let position_in = |backend: &ExaminedBackend| read_position(&backend.read_only().ok()??).ok();
        match &self.stored {
            Some(StoredData::Own(own)) => position_in(&own.backend),
            _ => position_in(&LmdbBackend::examine(&self.config.member_paths().backend(), &mut |_| {}).ok()?),
        }
    }

    fn room(&self) -> Room {
        room_in(&self.config.member_paths())
    }
}

/// Reads and checks a data directory that is Kvorum's or empty, and builds the key index. Locks the log, if there is
/// one.
pub fn examine_own(config: &Config, settings: &Settings, tasks: &Tasks) -> Result<OwnData, Fault> {
    let MemberFiles { file_system, places } = MemberFiles::real(config.member_paths());
    let reading = tasks.begin(TaskKind::Opening);
    let mut revisions = StoredRevisions::new(config.store.value_budget_bytes, IndexWorkers::on_spare_cores());
    let backend = LmdbBackend::examine(&places.backend(), &mut |step| match step {
        OpenStep::Revision { key, value } => revisions.add(key, value),
        OpenStep::Progress { done_bytes, total_bytes } => {
            kvorum_member::process::huge_pages::allow_for_index(revisions.index_bytes(), total_bytes);
            reading.record(done_bytes, total_bytes);
        }
    });
    let backend = backend.map_err(|error| match error {
        ExamineError::Damaged(_) => Fault::Database(error.to_string()),
        _ => Fault::refusal(error),
    })?;

    // Without a repair, an outvoted member starts: it votes, and compares its keys again before it serves.
    let outvoted = backend.live.as_ref().and_then(|live| live.outvoted());
    if let Some(damage) = outvoted.filter(|_| config.cluster.auto_repair && !settings.flags.is_forced) {
        return Err(Fault::Database(damage.to_string()));
    }

    let mut unopened = None;
    let judged = judge_own(config, settings, &backend, |applied| {
        let (log, inspected) =
            reopen::examine(&file_system, &places.wal, &places.snapshots(), applied, wal_options(config))?;
        unopened = Some(log);
        Ok(inspected)
    })?;
    let index = revisions.into_index().map_err(Fault::refusal)?;
    Ok(OwnData { backend, index, log: unopened.zip(judged) })
}

/// Checks that Kvorum's database, which may be missing, and the log belong together. `read_log` is called only if a log
/// exists, with the database's applied index. Returns `None` if the disk is empty.
pub fn judge_own(
    config: &Config,
    settings: &Settings,
    backend: &ExaminedBackend,
    read_log: impl FnOnce(LogIndex) -> Result<Inspected, ReopenError>,
) -> Result<Option<JudgedLog>, Fault> {
    let opened = backend.read_only().map_err(|error| Fault::Refusal(format!("{error}. {REPLACE}")))?;
    let database = StoredDatabase {
        position: opened.map(|database| check_database(config, &database, &database.path())).transpose()?,
        is_received: backend.live.as_ref().is_some_and(|live| live.is_received),
    };

    if is_first_start(config).map_err(Fault::refusal)? {
        check_room_for_first_start(config)?;
    }
    reading::check_log(&MemberFiles::real(config.member_paths()), settings, &database, read_log)
}

pub fn wal_options(config: &Config) -> WalOptions {
    WalOptions {
        segment_size_bytes: config.effective_wal_segment_bytes(),
        unsafe_no_fsync: config.files.unsafe_no_fsync,
        ..WalOptions::default()
    }
}
