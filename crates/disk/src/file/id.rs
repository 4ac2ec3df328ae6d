//! Tells whether a path still leads to a file that is open.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::{fs, io};

/// Identifies a file or folder while it is open. Afterwards the system may give the same numbers to another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileId {
    device: u64,
    inode: u64,
}

/// Where the path of an open file leads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PathState {
    Intact,
    /// To nothing: the file, or a folder above it, was deleted, renamed or unmounted.
    Missing,
    /// To another file, such as a copy.
    Replaced,
    /// The system cannot tell, for example because the disk fails.
    Unknown,
}

impl FileId {
    pub fn of(file: &fs::File) -> io::Result<Self> {
        file.metadata().map(|metadata| Self::from_metadata(&metadata))
    }

    /// Follows links, as a start does.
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
