//! Recovery of an existing member's log: chooses the snapshot to start from and reads the entries after it. The server,
//! the simulator and the tools share this code. Recovery never guesses: inconsistent data is an error.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use kvorum_api::raftpb::ConfState;
use kvorum_api::{LogIndex, Position};

use crate::wal::{self, ExaminedWal, Recovered, Repair, Wal, WalOpenError, WalOptions, WalSnapshot};
use crate::{DiskError, FileSystem, MemberFiles, SnapDirectory, SnapshotFile};

/// The log, open for writing, and the state recovered from it.
pub struct Reopened {
    pub wal: Wal,
    pub recovered: Recovered,
    /// The snapshot that recovery started from; index and term are 0 if there is none.
    pub snapshot: Position,
    /// Raft's membership configuration at `snapshot`.
    pub conf_state: ConfState,
    /// Corrupt snapshot files that were renamed, with the reasons.
    pub broken: Vec<(PathBuf, String)>,
    /// Whether the snapshot's `.snap` file is missing or damaged, so that the snapshot's record in the log was used
    /// instead.
    pub is_file_missing: bool,
}

/// What reading a log yields without changing any file: its entries and hard state, and the snapshot that recovery
/// starts from. These are the fields of the same names in [`Reopened`].
pub struct Inspected {
    pub recovered: Recovered,
    pub snapshot: Position,
    pub conf_state: ConfState,
}

/// A log that was read and locked for a start. No file changes until [`Self::open`] is called.
pub struct Unopened {
    wal: ExaminedWal,
    /// The snapshots that the log records.
    known: Vec<WalSnapshot>,
    /// Whether the newest snapshot's `.snap` file is missing or damaged; see [`Reopened::is_file_missing`].
    pub is_file_missing: bool,
}

/// What [`Unopened::open`] has changed.
pub struct Repairs {
    pub torn_tail: Option<Repair>,
    /// Corrupt snapshot files that were renamed, with the reasons.
    pub broken: Vec<(PathBuf, String)>,
}

impl Unopened {
    /// Renames corrupt snapshot files, removes a torn tail, and opens the log for writing.
    pub fn open(self, snap: &SnapDirectory) -> Result<(Wal, Repairs), ReopenError> {
        let loaded = snap.load_newest(&self.known).map_err(ReopenError::Snapshots)?;
        let (wal, torn_tail) = self.wal.open().map_err(ReopenError::Wal)?;
        Ok((wal, Repairs { torn_tail, broken: loaded.broken }))
    }
}

/// The log could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum ReopenError {
    #[error("opening the write-ahead log: {0}")]
    Wal(WalOpenError),
    #[error("snapshot files: {0}")]
    Snapshots(DiskError),
}

/// Opens the log in `directory`, starting at the newest snapshot: [`examine`], and then [`Unopened::open`].
pub fn reopen(
    file_system: &Arc<dyn FileSystem>,
    directory: &Path,
    snap: &SnapDirectory,
    applied: LogIndex,
    options: WalOptions,
) -> Result<Reopened, ReopenError> {
    let (unopened, inspected) = examine(file_system, directory, snap.path(), applied, options)?;
    let Inspected { recovered, snapshot, conf_state } = inspected;
    let is_file_missing = unopened.is_file_missing;
    let (wal, Repairs { torn_tail, broken }) = unopened.open(snap)?;
    let recovered = Recovered { repair: torn_tail, ..recovered };
    Ok(Reopened { wal, recovered, snapshot, conf_state, broken, is_file_missing })
}

/// Locks the log in `directory` and reads it, starting at the newest snapshot. Changes nothing. Normal entries up to
/// `applied` come without their data.
pub fn examine(
    file_system: &Arc<dyn FileSystem>,
    directory: &Path,
    snapshots: &Path,
    applied: LogIndex,
    options: WalOptions,
) -> Result<(Unopened, Inspected), ReopenError> {
    let (file, known) = read_snapshots(file_system, directory, snapshots)?;
    let (from, conf_state, is_file_missing) = newest_snapshot(file, &known);
    let (wal, recovered) =
        Wal::examine(Arc::clone(file_system), directory, &from, applied, options).map_err(ReopenError::Wal)?;
    let snapshot = Position { index: from.index, term: from.term };
    Ok((Unopened { wal, known, is_file_missing }, Inspected { recovered, snapshot, conf_state }))
}

/// Reads a member's log from the newest snapshot on, like [`examine`], but takes no lock. Changes nothing.
pub fn inspect(files: &MemberFiles, applied: LogIndex) -> Result<Inspected, ReopenError> {
    let MemberFiles { file_system, places } = files;
    let (file, known) = read_snapshots(file_system, &places.wal, &places.snapshots())?;
    let (from, conf_state, _) = newest_snapshot(file, &known);
    let recovered = wal::read_from(&**file_system, &places.wal, &from, applied).map_err(ReopenError::Wal)?;
    Ok(Inspected { recovered, snapshot: Position { index: from.index, term: from.term }, conf_state })
}

/// Returns the newest intact snapshot file whose snapshot the log records, and all committed snapshots that the log
/// records.
fn read_snapshots(
    file_system: &Arc<dyn FileSystem>,
    log: &Path,
    snapshots: &Path,
) -> Result<(Option<SnapshotFile>, Vec<WalSnapshot>), ReopenError> {
    let known = wal::valid_snapshot_entries(&**file_system, log).map_err(ReopenError::Wal)?;
    let exists = file_system.exists(snapshots).map_err(DiskError::at("look for", snapshots));
    let file = match exists.map_err(ReopenError::Snapshots)? {
        true => {
            SnapDirectory::read_newest(Arc::clone(file_system), snapshots, &known).map_err(ReopenError::Snapshots)?
        }
        false => None,
    };
    Ok((file, known))
}

/// Chooses the snapshot to start from. Returns it with its configuration, and whether its file is missing.
///
/// Normally the newest snapshot file is used. If the log records a newer snapshot whose file was damaged or lost, that
/// record is used, since it has the same index, term and configuration. Starting from the older file might fail,
/// because segments are purged up to the newest snapshot.
fn newest_snapshot(file: Option<SnapshotFile>, known: &[WalSnapshot]) -> (WalSnapshot, ConfState, bool) {
    let (from, conf_state) = match file {
        Some(file) => (WalSnapshot { index: file.index, term: file.term, conf_state: None }, file.conf_state),
        None => (WalSnapshot::default(), ConfState::default()),
    };
    match known.iter().max_by_key(|record| record.index) {
        Some(WalSnapshot { index, term, conf_state: Some(recorded) }) if *index > from.index => {
            (WalSnapshot { index: *index, term: *term, conf_state: None }, recorded.clone(), true)
        }
        _ => (from, conf_state, false),
    }
}
