//! Ensures that only one member uses a data directory.

use std::path::{Path, PathBuf};

#[derive(Debug, thiserror::Error)]
pub enum LockError {
    #[error("cannot lock {folder}: {error}")]
    Failed { folder: PathBuf, error: std::io::Error },
    #[error(
        "data directory {folder} is in use by another member{}: stop it first, or use another --data-dir",
        process.map(|id| format!(" (process {id})")).unwrap_or_default()
    )]
    InUse { folder: PathBuf, process: Option<u32> },
}

/// An exclusive lock on a data directory, held until this value is dropped. It also keeps out a member whose
/// `--wal-dir` is elsewhere. The lock is on the directory itself, so it needs no lock file.
pub struct FolderLock {
    folder: std::fs::File,
}

impl FolderLock {
    pub fn take(folder: &Path) -> Result<Self, LockError> {
        use rustix::fs::{FlockOperation, flock};
        let failed = |error| LockError::Failed { folder: folder.to_owned(), error };
        let opened = std::fs::File::open(folder).map_err(failed)?;
        match flock(&opened, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => Ok(Self { folder: opened }),
            Err(rustix::io::Errno::WOULDBLOCK) => {
                let process = kvorum_disk::directory::lock_holder(&opened);
                Err(LockError::InUse { folder: folder.to_owned(), process })
            }
            Err(error) => Err(failed(error.into())),
        }
    }

    /// Whether the path still leads to the directory that is locked.
    pub fn is_of(&self, path: &Path) -> bool {
        use std::os::unix::fs::MetadataExt as _;
        let id = |metadata: std::fs::Metadata| (metadata.dev(), metadata.ino());
        self.folder.metadata().map(id).is_ok_and(|locked| path.metadata().map(id).is_ok_and(|found| found == locked))
    }
}
