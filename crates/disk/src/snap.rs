//! Raft's snapshot files in etcd's format, `<term>-<index>.snap`. A file holds the index, term and membership at a
//! snapshot, plus opaque data of the caller; the store's keys are not in it. A corrupt file is renamed, never trusted
//! and never deleted.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use kvorum_api::raftpb::ConfState;
use kvorum_api::{LogIndex, Term, raftpb, snappb};
use prost::Message;

use crate::file::{create_durable_directories, read_checksummed};
use crate::{DiskError, FileSystem, OpenMode, WalSnapshot};

const SUFFIX: &str = ".snap";
const TEMPORARY_SUFFIX: &str = ".tmp";

/// The content of a `.snap` file.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct SnapshotFile {
    pub index: LogIndex,
    pub term: Term,
    pub conf_state: ConfState,
    /// etcd up to 3.6 stores its v2 store here as JSON, and reads it at startup.
    pub data: Bytes,
}

/// Why a snapshot could not be saved.
#[derive(Clone, Debug, thiserror::Error)]
pub enum SnapError {
    #[error("snap: {0}")]
    Disk(DiskError),
    /// The snapshot is raft's empty snapshot, with index 0, which never has a file.
    #[error("snap: empty snapshot")]
    Empty,
}

impl From<DiskError> for SnapError {
    fn from(error: DiskError) -> Self {
        Self::Disk(error)
    }
}

/// The result of [`SnapDirectory::load_newest`].
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Loaded {
    pub snapshot: Option<SnapshotFile>,
    /// Corrupt files, which were renamed to `<name>.broken`: each new path, with what is wrong with the file.
    pub broken: Vec<(PathBuf, String)>,
}

/// The folder that contains the snapshot files.
pub struct SnapDirectory {
    file_system: Arc<dyn FileSystem>,
    directory: PathBuf,
}

impl SnapDirectory {
    /// Creates the folder if necessary, and removes the remains of an interrupted [`Self::save`].
    pub fn open(file_system: Arc<dyn FileSystem>, directory: &Path) -> Result<Self, DiskError> {
        create_durable_directories(&*file_system, directory)?;
        let names = file_system.list(directory).map_err(DiskError::at("list", directory))?;
        for name in names.iter().filter(|name| name.strip_suffix(TEMPORARY_SUFFIX).is_some_and(is_snapshot_name)) {
            let path = directory.join(name);
            file_system.remove_file(&path).map_err(DiskError::at("remove", &path))?;
        }
        Ok(Self { file_system, directory: directory.to_owned() })
    }

    pub fn path(&self) -> &Path {
        &self.directory
    }

    /// Saves a snapshot durably, and returns the file's path. The file is written under a temporary name first, so that
    /// no incomplete file ever has the final name.
    pub fn save(&self, snapshot: &SnapshotFile) -> Result<PathBuf, SnapError> {
        if snapshot.index == LogIndex(0) {
            return Err(SnapError::Empty);
        }

        let path = self.directory.join(format!("{:016x}-{:016x}{SUFFIX}", snapshot.term.0, snapshot.index.0));
        let mut temporary = path.clone().into_os_string();
        temporary.push(TEMPORARY_SUFFIX);
        let temporary = PathBuf::from(temporary);

        let file = self.file_system.open(&temporary, OpenMode::CreateEmpty);
        let file = file.map_err(DiskError::at("create", &temporary))?;
        file.write_at(0, &encode(snapshot)).map_err(DiskError::at("write", &temporary))?;
        file.sync_all().map_err(DiskError::at("sync", &temporary))?;

        self.file_system.rename(&temporary, &path).map_err(DiskError::at("rename", &temporary))?;
        self.file_system.sync_directory(&self.directory).map_err(DiskError::at("sync", &self.directory))?;
        Ok(path)
    }

    /// Loads the newest readable snapshot file that matches one of `known`, the snapshots recorded in the log (see
    /// [`valid_snapshot_entries`](crate::wal::valid_snapshot_entries)). Renames the corrupt files that it encounters.
    pub fn load_newest(&self, known: &[WalSnapshot]) -> Result<Loaded, DiskError> {
        let mut loaded = Loaded::default();
        for name in self.names()?.iter().rev() {
            let path = self.directory.join(name);
            let contents = self.read(&path).map_err(DiskError::at("read", &path))?;
            match decode(&contents) {
                Ok(snapshot) => {
                    if known.iter().any(|known| known.index == snapshot.index && known.term == snapshot.term) {
                        loaded.snapshot = Some(snapshot);
                        break;
                    }
                }
                Err(reason) => {
                    let mut broken = path.clone().into_os_string();
                    broken.push(".broken");
                    let broken = PathBuf::from(broken);
                    self.file_system.rename(&path, &broken).map_err(DiskError::at("rename", &path))?;
                    loaded.broken.push((broken, reason));
                }
            }
        }
        Ok(loaded)
    }

    /// Reads the newest intact snapshot file that matches one of `known`, the snapshots recorded in the log. Unlike
    /// [`Self::load_newest`], skips corrupt files without renaming them.
    pub fn read_newest(
        file_system: Arc<dyn FileSystem>,
        directory: &Path,
        known: &[WalSnapshot],
    ) -> Result<Option<SnapshotFile>, DiskError> {
        let this = Self { file_system, directory: directory.to_owned() };
        for name in this.names()?.iter().rev() {
            let path = directory.join(name);
            let contents = this.read(&path).map_err(DiskError::at("read", &path))?;
            let Ok(snapshot) = decode(&contents) else { continue };
            if known.iter().any(|known| known.index == snapshot.index && known.term == snapshot.term) {
                return Ok(Some(snapshot));
            }
        }
        Ok(None)
    }

    /// Removes the oldest files until `snapshots_max` remain; zero keeps all. Returns the removed files.
    pub fn purge(&self, snapshots_max: usize) -> Result<Vec<PathBuf>, DiskError> {
        let mut removed = Vec::new();
        if snapshots_max == 0 {
            return Ok(removed);
        }
        let names = self.names()?;
        for name in &names[..names.len().saturating_sub(snapshots_max)] {
            let path = self.directory.join(name);
            self.file_system.remove_file(&path).map_err(DiskError::at("remove", &path))?;
            removed.push(path);
        }
        Ok(removed)
    }

    /// Names of the snapshot files, oldest first: they sort by term, then index.
    fn names(&self) -> Result<Vec<String>, DiskError> {
        let mut names = self.file_system.list(&self.directory).map_err(DiskError::at("list", &self.directory))?;
        names.retain(|name| is_snapshot_name(name));
        Ok(names)
    }

    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        read_checksummed(&*self.file_system, path)
    }
}

/// Whether `name` has the form of a snapshot file's name, `<term>-<index>.snap`. An operator's `backup.snap` does not.
pub fn is_snapshot_name(name: &str) -> bool {
    let numbers = name.strip_suffix(SUFFIX).and_then(|name| name.split_once('-'));
    numbers.is_some_and(|(term, index)| is_number(term) && is_number(index))
}

/// Whether `text` is 16 hexadecimal digits, the form of a term or an index in a file name.
pub(crate) fn is_number(text: &str) -> bool {
    text.len() == 16 && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

fn encode(snapshot: &SnapshotFile) -> Vec<u8> {
    let mut conf_state = snapshot.conf_state.clone();
    conf_state.auto_leave.get_or_insert(false);
    let metadata = raftpb::SnapshotMetadata {
        conf_state: Some(conf_state),
        index: Some(snapshot.index.0),
        term: Some(snapshot.term.0),
    };
    let data = (!snapshot.data.is_empty()).then(|| snapshot.data.clone());
    let inner = raftpb::Snapshot { data, metadata: Some(metadata) }.encode_to_vec();
    snappb::Snapshot { crc: Some(crc32c::crc32c(&inner)), data: Some(inner.into()) }.encode_to_vec()
}

fn decode(contents: &[u8]) -> Result<SnapshotFile, String> {
    let outer = snappb::Snapshot::decode(contents).map_err(|error| error.to_string())?;
    let crc = outer.crc();
    let inner = outer.data();
    if crc == 0 || inner.is_empty() {
        return Err("empty snapshot".to_owned());
    }
    if crc32c::crc32c(inner) != crc {
        return Err("crc mismatch".to_owned());
    }

    let snapshot = raftpb::Snapshot::decode(inner).map_err(|error| error.to_string())?;
    let metadata = snapshot.metadata.unwrap_or_default();
    Ok(SnapshotFile {
        index: LogIndex(metadata.index()),
        term: Term(metadata.term()),
        conf_state: metadata.conf_state.unwrap_or_default(),
        data: snapshot.data.unwrap_or_default(),
    })
}

#[cfg(test)]
mod tests;
