//! Recovery of an existing member's log: chooses the snapshot to start from and reads the entries after it. The server,
//! the simulator and the tools share this code. It never guesses: inconsistent data is an error.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use kvorum_api::Position;
use kvorum_api::raftpb::ConfState;

use crate::directory::MemberPaths;
use crate::wal::{self, Recovered, Wal, WalOpenError, WalOptions, WalSnapshot};
use crate::{DiskError, FileSystem, RealFileSystem, SnapDirectory, SnapshotFile};

/// The log, open for writing, and the state recovered from it.
pub struct Reopened {
    pub wal: Wal,
    pub recovered: Recovered,
    /// The snapshot that recovery started from; the default if there is none.
    pub snapshot: Position,
    /// The configuration at that snapshot.
    pub conf_state: ConfState,
    /// Corrupt snapshot files that were renamed, with the reasons.
    pub broken: Vec<(PathBuf, String)>,
    /// Whether the snapshot's file is missing, so that its record in the log was used instead.
    pub is_file_missing: bool,
}

/// The part of [`Reopened`] that only needs reading.
pub struct Inspected {
    pub recovered: Recovered,
    pub snapshot: Position,
    pub conf_state: ConfState,
}

/// The log could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum ReopenError {
    #[error("opening the write-ahead log: {0}")]
    Wal(WalOpenError),
    #[error("snapshot files: {0}")]
    Snapshots(DiskError),
}

/// Opens the log in `directory`, starting at the newest snapshot.
pub fn reopen(
    file_system: &Arc<dyn FileSystem>,
    directory: &Path,
    snap: &SnapDirectory,
    options: WalOptions,
) -> Result<Reopened, ReopenError> {
    let known = wal::valid_snapshot_entries(&**file_system, directory).map_err(ReopenError::Wal)?;
    let loaded = snap.load_newest(&known).map_err(ReopenError::Snapshots)?;
    let (from, conf_state, is_file_missing) = newest_snapshot(loaded.snapshot, &known);
    let (wal, recovered) = Wal::open(Arc::clone(file_system), directory, &from, options).map_err(ReopenError::Wal)?;
    let snapshot = Position { index: from.index, term: from.term };
    Ok(Reopened { wal, recovered, snapshot, conf_state, broken: loaded.broken, is_file_missing })
}

/// Reads what [`reopen`] would recover. Changes nothing and takes no lock.
pub fn inspect(places: &MemberPaths) -> Result<Inspected, ReopenError> {
    let known = wal::valid_snapshot_entries(&RealFileSystem, &places.wal).map_err(ReopenError::Wal)?;
    let read = || SnapDirectory::read_newest(Arc::new(RealFileSystem), &places.snapshots(), &known);
    let file = places.snapshots().exists().then(read).transpose().map_err(ReopenError::Snapshots)?;
    let (from, conf_state, _) = newest_snapshot(file.flatten(), &known);
    let recovered = wal::read_from(&RealFileSystem, &places.wal, &from).map_err(ReopenError::Wal)?;
    Ok(Inspected { recovered, snapshot: Position { index: from.index, term: from.term }, conf_state })
}

/// Chooses the snapshot to start from: the newest snapshot file, or a newer snapshot that is recorded in the log but
/// whose file was damaged or lost. The record contains the same data. The older file may not help, because log segments
/// are purged up to the newest snapshot.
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
