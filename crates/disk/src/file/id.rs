//! Tells whether a path still leads to a file that is open.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::{fs, io};

/// Identifies a file or folder by device and inode, for as long as it is open. Afterwards the file system may give the
/// same numbers to another file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileId {
    device: u64,
    inode: u64,
}

/// Where the path of an open file leads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PathState {
    Intact,
    /// The path leads nowhere: the file, or a folder above it, was deleted, renamed or unmounted.
    Missing,
    /// The path leads to another file, such as a copy.
    Replaced,
    /// The path could not be looked up, for example because the disk is failing.
    Unknown,
}

impl FileId {
    pub fn of(file: &fs::File) -> io::Result<Self> {
        file.metadata().map(|metadata| Self::from_metadata(&metadata))
    }

    /// Checks whether `path` still leads to the file with this id. Follows symbolic links, as a member's start does.
    pub fn look_up(self, path: &Path) -> PathState {
        use io::ErrorKind::{NotADirectory, NotFound, StaleNetworkFileHandle};
        match fs::metadata(path) {
            Ok(metadata) if Self::from_metadata(&metadata) == self => PathState::Intact,
            Ok(_) => PathState::Replaced,
            Err(error) if matches!(error.kind(), NotFound | NotADirectory | StaleNetworkFileHandle) => {
                PathState::Missing
            }
            Err(_) => PathState::Unknown,
        }
    }

    fn from_metadata(metadata: &fs::Metadata) -> Self {
        Self { device: metadata.dev(), inode: metadata.ino() }
    }
}
