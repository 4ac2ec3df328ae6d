//! The *marker files*: small files beside the database and the log, in which a member leaves facts for its next start.
//! This module knows where each one lies, and reads, writes and removes them. What a missing or damaged file means is
//! for the caller to decide.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::error::is_bad_block;
use crate::file::read_whole;
use crate::{DiskError, FileSystem, OpenMode, RealFileSystem};

/// The locations of a member's files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberPaths {
    /// `<data-dir>/member`.
    pub member: PathBuf,
    /// `<data-dir>/member/wal`, unless the operator chose another folder.
    pub wal: PathBuf,
}

impl MemberPaths {
    /// The locations in a data directory, with the log in `wal_directory` if that is set.
    pub fn new(data_directory: &Path, wal_directory: Option<&Path>) -> Self {
        let member = data_directory.join("member");
        let wal = wal_directory.map_or_else(|| member.join("wal"), Path::to_path_buf);
        Self { member, wal }
    }

    pub fn data_directory(&self) -> &Path {
        self.member.parent().expect("the folder `member` is in a data directory")
    }

    pub fn snapshots(&self) -> PathBuf {
        self.member.join("snap")
    }

    /// The path of etcd's bbolt database.
    pub fn database(&self) -> PathBuf {
        self.snapshots().join("db")
    }

    /// The folder of Kvorum's first LMDB environment. Later environments, such as the result of a defragmentation, have
    /// this path with a number appended.
    pub fn backend(&self) -> PathBuf {
        self.member.join("backend")
    }
}

/// A marker file. `docs/formats.md` shows the contents of each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Marker {
    /// Encoded by [`crate::format`].
    DataFormat,
    /// Encoded by [`crate::history`].
    History,
    /// How the history began, for the archive, which encodes it.
    ArchiveOrigin,
    /// What a restore has decided about the revisions, encoded by `kvorum-replica`.
    RestoredRevisions,
    /// An empty file: these data have been in an archive, so the operator probably wants one.
    Archived,
    /// Ties the data directory to its log; see [`crate::directory::log_id`].
    LogId,
    /// The counterpart of [`Self::LogId`] in the log's folder.
    LogIdOfLog,
    /// From which entry on the log can rebuild the database.
    Replay,
    /// The reason why the member must not start on these data.
    DataLoss,
    /// The disk is an older copy, or was one.
    Rollback,
    /// An empty file: the member's last run had `--force-new-cluster`.
    ForceUsed,
    /// When the last repair began, and how far it has come.
    Repair,
    /// A member without data has seen that its cluster exists.
    ClusterExists,
    /// What `kvorumutl recover` asks of the member.
    RecoverRequest,
    /// The member's reply to that.
    RecoverReply,
    /// An empty file, which that tool locks while it waits for the reply.
    RecoverLock,
}

impl Marker {
    pub const fn name(self) -> &'static str {
        match self {
            Self::DataFormat => "data-format",
            Self::History => "history",
            Self::ArchiveOrigin => "archive-origin",
            Self::RestoredRevisions => "restored-revisions",
            Self::Archived => "archived",
            Self::LogId | Self::LogIdOfLog => "log-id",
            Self::Replay => "replay",
            Self::DataLoss => "data-loss",
            Self::Rollback => "rollback",
            Self::ForceUsed => "force-used",
            Self::Repair => "repair",
            Self::ClusterExists => "cluster-exists",
            Self::RecoverRequest => "recover-request",
            Self::RecoverReply => "recover-reply",
            Self::RecoverLock => "recover-lock",
        }
    }

    fn folder(self, places: &MemberPaths) -> &Path {
        match self {
            Self::LogIdOfLog | Self::Replay => &places.wal,
            // These must outlast the folder `member`, or are needed before it exists.
            Self::Repair | Self::ClusterExists | Self::RecoverRequest | Self::RecoverReply | Self::RecoverLock => {
                places.data_directory()
            }
            _ => &places.member,
        }
    }

    /// Whether the file begins with a checksum, and is replaced atomically. The others are overwritten in place, which
    /// needs no free space.
    fn has_checksum(self) -> bool {
        matches!(
            self,
            Self::Replay
                | Self::RestoredRevisions
                | Self::Rollback
                | Self::Repair
                | Self::ClusterExists
                | Self::RecoverRequest
                | Self::RecoverReply
        )
    }
}

/// What a marker file holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Stored<T> {
    Missing,
    /// The file has a bad block, a wrong checksum, or contents that cannot be parsed.
    Damaged,
    Intact(T),
}

impl<T> Stored<T> {
    pub fn intact(self) -> Option<T> {
        if let Self::Intact(value) = self { Some(value) } else { None }
    }

    /// Parses intact contents. If `parse` returns `None`, the file is damaged.
    pub fn parsed<U>(self, parse: impl FnOnce(T) -> Option<U>) -> Stored<U> {
        match self {
            Self::Missing => Stored::Missing,
            Self::Damaged => Stored::Damaged,
            Self::Intact(value) => parse(value).map_or(Stored::Damaged, Stored::Intact),
        }
    }
}

/// A member's files, on a real or simulated disk.
#[derive(Clone)]
pub struct MemberFiles {
    pub file_system: Arc<dyn FileSystem>,
    pub places: MemberPaths,
}

impl MemberFiles {
    pub fn real(places: MemberPaths) -> Self {
        Self { file_system: Arc::new(RealFileSystem), places }
    }

    pub fn path(&self, marker: Marker) -> PathBuf {
        marker.folder(&self.places).join(marker.name())
    }

    pub fn read(&self, marker: Marker) -> Result<Stored<Vec<u8>>, DiskError> {
        let path = self.path(marker);
        let bytes = match self.file_system.open(&path, OpenMode::Read).and_then(|file| read_whole(&*file)) {
            Err(error) if is_missing(&error) => return Ok(Stored::Missing),
            Err(error) if is_bad_block(&error) => return Ok(Stored::Damaged),
            read => read.map_err(DiskError::at("read", &path))?,
        };
        Ok(Stored::Intact(bytes).parsed(|bytes| if marker.has_checksum() { verified(&bytes) } else { Some(bytes) }))
    }

    /// Whether the file exists, intact or not.
    pub fn has(&self, marker: Marker) -> Result<bool, DiskError> {
        Ok(self.read(marker)? != Stored::Missing)
    }

    /// Durably writes the file. If it has a checksum, a crash leaves its old or its new contents.
    pub fn write(&self, marker: Marker, contents: &[u8]) -> Result<(), DiskError> {
        let path = self.path(marker);
        let file_system = &*self.file_system;
        let write = || {
            if marker.has_checksum() {
                let incomplete = path.with_extension("kvorum.tmp");
                overwrite(file_system, &incomplete, &[first_line(contents).as_bytes(), contents].concat())?;
                file_system.rename(&incomplete, &path)?;
            } else {
                overwrite(file_system, &path, contents)?;
            }
            file_system.sync_directory(marker.folder(&self.places))
        };
        write().map_err(DiskError::at("write", &path))
    }

    /// Creates the file without contents, so that it reads as damaged. That succeeds even on a full disk.
    pub fn create_empty(&self, marker: Marker) -> Result<(), DiskError> {
        let path = self.path(marker);
        self.file_system.open(&path, OpenMode::CreateEmpty).map(drop).map_err(DiskError::at("create", &path))
    }

    /// Durably removes the file, if it exists.
    pub fn remove(&self, marker: Marker) -> Result<(), DiskError> {
        let path = self.path(marker);
        match self.file_system.remove_file(&path) {
            Err(error) if is_missing(&error) => Ok(()),
            removed => removed
                .and_then(|()| self.file_system.sync_directory(marker.folder(&self.places)))
                .map_err(DiskError::at("remove", &path)),
        }
    }
}

/// Writes and syncs a file. An existing file is not emptied first, so that a full disk does not destroy its contents.
fn overwrite(file_system: &dyn FileSystem, path: &Path, contents: &[u8]) -> io::Result<()> {
    let mode = if file_system.exists(path)? { OpenMode::ReadWrite } else { OpenMode::CreateEmpty };
    let file = file_system.open(path, mode)?;
    file.write_at(0, contents)?;
    file.set_length(contents.len() as u64)?;
    file.sync_all().map(drop)
}

/// The contents after the first line, if that line is their checksum.
fn verified(bytes: &[u8]) -> Option<Vec<u8>> {
    let contents = bytes.get(first_line(&[]).len()..)?;
    bytes.starts_with(first_line(contents).as_bytes()).then(|| contents.to_vec())
}

fn first_line(contents: &[u8]) -> String {
    format!("{:08x}\n", crc32c::crc32c(contents))
}

fn is_missing(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::file::SimulatedFileSystem;

    const NOTE: Marker = Marker::Repair;

    fn files_on(disk: &SimulatedFileSystem) -> MemberFiles {
        MemberFiles { file_system: Arc::new(disk.clone()), places: MemberPaths::new(Path::new("/"), None) }
    }

    fn disk_with_note(contents: &[u8]) -> SimulatedFileSystem {
        let disk = SimulatedFileSystem::new();
        assert_eq!(files_on(&disk).read(NOTE).expect("no fault"), Stored::Missing);
        files_on(&disk).write(NOTE, contents).expect("no fault");
        disk
    }

    #[test]
    fn a_crash_leaves_the_old_or_the_new_note() {
        for (calls, seed) in (0..8).flat_map(|calls| (0..10).map(move |seed| (calls, seed))) {
            let disk = disk_with_note(b"old");
            disk.power_off_at(calls);
            let is_written = files_on(&disk).write(NOTE, b"new").is_ok();
            let found = files_on(&disk.crash(seed)).read(NOTE).expect("no fault").intact().expect("a note");
            assert!(found == b"new" || (found == b"old" && !is_written), "{calls} calls, seed {seed}");
        }
    }

    #[test]
    fn a_note_in_a_bad_block_is_damaged() {
        let disk = disk_with_note(b"note");
        disk.fail_reads();
        assert_eq!(files_on(&disk).read(NOTE).expect("damage is no error"), Stored::Damaged);
    }

    #[test]
    fn every_flipped_bit_is_damage() {
        for place in 0..13 {
            let disk = disk_with_note(b"note");
            let files = files_on(&disk);
            disk.tamper(&files.path(NOTE), |bytes| bytes[place] ^= 1);
            assert_eq!(files.read(NOTE).expect("no fault"), Stored::Damaged, "byte {place}");
        }
    }

    #[test]
    fn a_file_that_cannot_be_read_is_not_missing() {
        let folder = tempfile::tempdir().expect("a folder");
        let files = MemberFiles::real(MemberPaths::new(folder.path(), None));
        std::fs::create_dir_all(files.path(Marker::LogId)).expect("a folder in its place");
        files.read(Marker::LogId).expect_err("refused");
    }
}
