//! Reads a member's disk into one value, and changes no byte of it. Damage is a fact in that value, together with all
//! that the remaining files still prove. What to do about it is decided in [`crate::machine`].

use std::collections::BTreeSet;
use std::fmt::Display;

use kvorum_api::{HistoryName, LogIndex, MemberId, Position};
use kvorum_cluster::PeerMembers;
use kvorum_cluster::bootstrap::ClusterState;
use kvorum_cluster::repair::{FileIdentity, RepairNote, Room, Stage};
use kvorum_cluster::rollback::RollbackNote;
use kvorum_cluster::survey::{Standing, Ticket};
use kvorum_cluster::verdict::Data;
use kvorum_disk::directory::log_id::Marks;
use kvorum_disk::directory::pair;
use kvorum_disk::history::HistoryFile;
use kvorum_disk::{DiskError, Inspected, Marker, MemberFiles, REPLACE, ReopenError, Wal, wal};
use kvorum_node::RecoveredLog;
use kvorum_node::bootstrap::BOOTSTRAP_TERM;
use kvorum_node::consensus::last_write_in;
use kvorum_node::restart::saved_commit;
use kvorum_store::Restored;

use crate::log::{self, JudgedLog, StoredDatabase};
use crate::recover_request::RecoverRequest;
use crate::settings::Settings;
use crate::{notes, replay};

/// What the files of a member hold.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Contents {
    Empty,
    Sound(Data),
    /// The files are intact, but an earlier run has found that the member had confirmed more than they hold.
    OlderCopy(Box<OlderCopy>),
    /// Files are damaged, missing or outdated, as a bad disk leaves them.
    Damaged(Box<Damage>),
    /// The files cannot be used, and only an operator can tell why. The text says what to do.
    Refused(String),
}

impl Contents {
    /// Files that a repair has given up, whatever they hold.
    pub(crate) fn of_interrupted_repair() -> Self {
        let damage =
            Damage { text: INTERRUPTED.to_owned(), origin: FileIdentity::default(), rebuild: Rebuild::Impossible };
        Self::Damaged(Box::new(damage))
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OlderCopy {
    pub data: Data,
    pub standing: Standing,
    /// The stored member list.
    pub cluster: PeerMembers,
    /// What the files count as if the member cannot return under its id.
    pub otherwise: Contents,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Damage {
    /// What is wrong, and what an operator can do without `--auto-repair`.
    pub text: String,
    pub origin: FileIdentity,
    pub rebuild: Rebuild,
}

/// Whether the log can rebuild the database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rebuild {
    Possible,
    /// The log is complete, but a replay could give other data; see [`crate::replay`].
    OtherRules,
    Impossible,
}

/// What is cheap to read, and what an operator may change at any time.
#[derive(Clone, Debug, Default)]
pub struct Notes {
    pub repair: Option<RepairNote>,
    pub recover_request: Option<RecoverRequest>,
    /// The file `cluster-exists`.
    pub has_met_cluster: bool,
    /// The file `force-used`: the member's last run had `--force-new-cluster`.
    pub has_used_force_flag: bool,
    /// The names in the folders of the member and of its log. They change when a volume is mounted there.
    pub file_names: BTreeSet<String>,
    pub room: Room,
    pub unix_seconds: u64,
}

/// One look at the disk.
#[derive(Clone, Debug, Default)]
pub struct Reading {
    pub notes: Notes,
    /// `None` if only the notes were read.
    pub contents: Option<Contents>,
    /// The member that the log belongs to. Read only while a repair is pending.
    pub log_owner: Option<MemberId>,
}

/// Why files cannot be used.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Fault {
    /// The database is damaged. The log may be intact.
    #[error("{0}")]
    Database(String),
    /// Other files are damaged, missing or outdated.
    #[error("{0}")]
    Loss(String),
    /// No bad disk explains it.
    #[error("{0}")]
    Refusal(String),
}

impl Fault {
    pub fn refusal(error: impl Display) -> Self {
        Self::Refusal(error.to_string())
    }
}

impl From<DiskError> for Fault {
    fn from(error: DiskError) -> Self {
        Self::refusal(error)
    }
}

/// The parts of a disk that only the host can read.
pub trait Database {
    /// Checks that this release knows the format of the files.
    fn check_format(&self) -> Result<(), Fault>;

    /// Verifies the database, and passes it to [`check_log`]. The host keeps both for the member's run. `None` if the
    /// disk is empty.
    fn examine(&mut self, settings: &Settings) -> Result<Option<&JudgedLog>, Fault>;

    /// Whether there is a database, whatever its state.
    fn exists(&self) -> bool;

    /// The position of the database, if it is intact. This may verify all of it.
    fn position_if_sound(&self) -> Option<Restored>;

    fn room(&self) -> Room;
}

/// Reads the notes, and with `with_contents` everything else too.
pub fn read(
    files: &MemberFiles,
    settings: &Settings,
    database: &mut impl Database,
    with_contents: bool,
    unix_seconds: u64,
) -> Result<Reading, DiskError> {
    let repair = notes::repair(files)?;
    let has_met_cluster = files.has(Marker::ClusterExists)?;
    let has_used_force_flag = files.has(Marker::ForceUsed)?;
    let names_in = |folder| files.file_system.list(folder).unwrap_or_default();
    let file_names = names_in(&files.places.member).into_iter().chain(names_in(&files.places.wal)).collect();

    // `--force-new-cluster` wants these data, even if a repair has begun to give them up.
    let pending = repair.as_ref().and_then(|note| note.pending.as_ref());
    let pending = pending.filter(|_| with_contents && !settings.flags.is_forced);
    let log = pending.and_then(|_| kvorum_disk::inspect(files, LogIndex::MAX).ok());
    let log_owner = log.map(|log| log.recovered.metadata.node_id);

    let contents = if pending.is_some_and(|pending| pending.stage_beside(log_owner) == Stage::Moving) {
        Some(Contents::of_interrupted_repair())
    } else if with_contents {
        Some(examine(files, settings, database).unwrap_or_else(|fault| assess(files, settings, database, fault)))
    } else {
        None
    };
    let recover_request = RecoverRequest::read(files);
    let room = database.room();
    let notes = Notes { repair, recover_request, has_met_cluster, has_used_force_flag, file_names, room, unix_seconds };
    Ok(Reading { notes, contents, log_owner })
}

/// What is wrong with the files of a member whose repair has not ended.
pub(crate) const INTERRUPTED: &str = "an earlier start has begun to replace this member";

fn examine(files: &MemberFiles, settings: &Settings, database: &mut impl Database) -> Result<Contents, Fault> {
    database.check_format()?;

    // A member whose disk is an older copy needs its log to compare it with the others'.
    let waiting = match notes::rollback(files, Ticket(settings.nonce))? {
        Some(RollbackNote::Waiting { ticket, reason }) if !settings.flags.is_forced => Some((ticket, reason)),
        _ => None,
    };
    let Some((ticket, reason)) = waiting else {
        check_data_loss(files, settings)?;
        return Ok(database.examine(settings)?.map_or(Contents::Empty, |judged| Contents::Sound(judged.data.clone())));
    };

    let judged = database.examine(settings)?.filter(|judged| !judged.data.needs_conversion);
    let Some(JudgedLog { log, data, .. }) = judged else { return Err(Fault::Refusal(reason)) };
    let history = HistoryFile::of(files).read()?;
    let standing = Standing {
        term: log.hard_state.term,
        last: log.last_position(),
        committed: log.committed_position(),
        last_write: Some(last_write_in(&history, log.last_position())),
        removed: data.removed.clone(),
        ticket: Some(ticket),
        ..Standing::of_history(data.member_id, &history)
    };
    let cluster = PeerMembers { history: history.name.map(HistoryName), ..data.to_list() };
    let data = data.clone();
    let otherwise = assess(files, settings, database, Fault::Loss(reason));
    Ok(Contents::OlderCopy(Box::new(OlderCopy { data, standing, cluster, otherwise })))
}

/// Refuses data that an earlier run has found to be wrong, unless the member forces a new cluster.
pub fn check_data_loss(files: &MemberFiles, settings: &Settings) -> Result<(), Fault> {
    match notes::data_loss(files)? {
        Some(reason) if !settings.flags.is_forced => Err(Fault::Refusal(reason)),
        _ => Ok(()),
    }
}

/// Checks that Kvorum's database, which may be missing, and the log belong together. `read_log` is called only if a log
/// exists, with the database's applied index. Returns `None` if the disk is empty.
pub fn check_log(
    files: &MemberFiles,
    settings: &Settings,
    database: &StoredDatabase,
    read_log: impl FnOnce(LogIndex) -> Result<Inspected, ReopenError>,
) -> Result<Option<JudgedLog>, Fault> {
    let applied = database.applied();
    let has_log = Wal::exists(&*files.file_system, &files.places.wal);
    if !has_log.map_err(|error| Fault::Refusal(format!("write-ahead log: {error}")))? {
        return check_without_log(files, settings, applied).map(|()| None);
    }

    let inspected = read_log(applied).map_err(|error| match &error {
        ReopenError::Wal(cause) if cause.is_damage() => {
            let salvage = "If its database exists, `kvorumutl verify --salvage` saves that as a snapshot";
            Fault::Loss(format!("{error}. {REPLACE}. {salvage}"))
        }
        _ => Fault::refusal(error),
    })?;
    let judged = log::judge(files, settings, inspected, database).map_err(|refusal| {
        if refusal.is_loss() { Fault::Loss(refusal.to_string()) } else { Fault::refusal(refusal) }
    })?;

    let is_lost = database.position.is_none() || (applied < judged.newest_snapshot && !database.is_received);
    replay::check(files, settings, applied, is_lost, judged.data.members.len() > 1)
        .map_err(|error| Fault::Loss(error.to_string()))?;
    Ok(Some(judged))
}

/// Refuses a data directory without a write-ahead log, unless it may count as an empty disk.
fn check_without_log(files: &MemberFiles, settings: &Settings, applied: LogIndex) -> Result<(), Fault> {
    // A member that is configured to join gets its data from the cluster, which knows whether its id has run.
    let may_found = settings.state == ClusterState::New;
    let sign_of_data = match applied {
        LogIndex(0) if !may_found || !pair::has_traces_of_start(files)? => return Ok(()),
        LogIndex(0) => format!("the files in {} show that this member has run", files.places.member.display()),
        applied => format!("the database holds entries up to {applied}"),
    };
    Err(Fault::Loss(format!(
        "{sign_of_data}, but there is no write-ahead log in {}. Wrong --wal-dir? If the log is lost, run `kvorumctl \
         member replace` for this member, and start it on an empty data directory; if it is the only member, restore a \
         snapshot",
        files.places.wal.display()
    )))
}

/// Finds out what is left of files that have this fault.
fn assess(files: &MemberFiles, settings: &Settings, database: &impl Database, fault: Fault) -> Contents {
    let (text, is_in_database) = match fault {
        Fault::Refusal(text) => return Contents::Refused(text),
        Fault::Database(text) => (text, true),
        Fault::Loss(text) => (text, false),
    };

    // An operator may have put the database there, or paired it with the wrong log. A repair would then undo a restore,
    // or take another member's files.
    if database.exists() && pair::is_unproven_pair(files).unwrap_or(true) {
        return Contents::Refused(text);
    }

    let rebuild = match is_in_database && is_log_complete(files, settings) {
        true if replay::can_rebuild(files, settings) => Rebuild::Possible,
        true => Rebuild::OtherRules,
        false => Rebuild::Impossible,
    };
    Contents::Damaged(Box::new(Damage { text, origin: origin_of(files, database, is_in_database), rebuild }))
}

/// Whether the log is this data directory's, and has every entry since the cluster was created.
fn is_log_complete(files: &MemberFiles, settings: &Settings) -> bool {
    // Reading the log takes long, and the names of its files tell whether its beginning was purged.
    if wal::first_index(&*files.file_system, &files.places.wal).is_ok_and(|first| first > LogIndex(0)) {
        return false;
    }

    // Without a database, nothing but the files `log-id` shows that this is the database's log.
    let replays = |log| log::judge(files, settings, log, &StoredDatabase::default()).is_ok();
    Marks::read(files).is_ok_and(|marks| marks.fit()) && kvorum_disk::inspect(files, LogIndex::MAX).is_ok_and(replays)
}

fn origin_of(files: &MemberFiles, database: &impl Database, is_database_damaged: bool) -> FileIdentity {
    let history = HistoryFile::of(files).read().unwrap_or_default();
    let name = history.name.map(HistoryName);
    let inspected = kvorum_disk::inspect(files, LogIndex::MAX).ok();
    let owner = inspected.as_ref().map(|inspected| inspected.recovered.metadata);
    let log = inspected.map(|Inspected { recovered, snapshot, conf_state }| RecoveredLog {
        hard_state: recovered.hard_state,
        snapshot,
        conf_state,
        entries: recovered.entries,
    });

    // Verifying a database takes long, so one that is known to be damaged is not read again.
    let database = if log.is_some() && is_database_damaged { None } else { database.position_if_sound() };

    // The database and the history may know of later commits than the log, and the beginning of an unreadable log still
    // proves commits. etcd before 3.5 stored no term in its database.
    let applied = database.as_ref().map(|at| Position { index: at.consistent_index, term: at.consistent_term });
    let before_damage = if log.is_some() { None } else { wal::last_committed(&*files.file_system, &files.places.wal) };
    let salvaged = applied.into_iter().chain(saved_commit(&history)).chain(before_damage);
    let salvaged = salvaged.filter(|at| at.term > BOOTSTRAP_TERM).max_by_key(|at| at.index);
    let positions = salvaged.into_iter().chain(log.as_ref().map(RecoveredLog::committed_position));
    let committed = positions.max_by_key(|position| position.index).unwrap_or_default();

    // A member that has founded its cluster again on an empty disk has no data of any history.
    let ends_in_bootstrap =
        log.as_ref().is_some_and(|log| log.last_position().term <= BOOTSTRAP_TERM) && salvaged.is_none();
    let is_blank = name == Some(HistoryName::ORIGINAL) && ends_in_bootstrap && history.terms.is_empty();

    let standing = Standing::of_history(owner.map(|owner| owner.node_id).unwrap_or_default(), &history);
    let end = log.as_ref().map(RecoveredLog::last_position).filter(|last| last.index > committed.index);
    let last_write = Some(last_write_in(&history, end.unwrap_or(committed)));
    FileIdentity {
        owner: owner.map(|owner| (owner.cluster_id, owner.node_id)),
        members: database.iter().flat_map(|database| database.membership.members.keys()).copied().collect(),
        history: name.filter(|_| !is_blank),
        standing: (!is_blank).then_some(Standing { committed, last_write, ..standing }),
    }
}
