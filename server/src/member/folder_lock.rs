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
    _folder: std::fs::File,
}

impl FolderLock {
    pub fn take(folder: &Path) -> Result<Self, LockError> {
        use rustix::fs::{FlockOperation, flock};
        let failed = |error| LockError::Failed { folder: folder.to_owned(), error };
        let opened = std::fs::File::open(folder).map_err(failed)?;
        match flock(&opened, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => Ok(Self { _folder: opened }),
            Err(rustix::io::Errno::WOULDBLOCK) => {
                let process = kvorum_disk::directory::lock_holder(&opened);
                Err(LockError::InUse { folder: folder.to_owned(), process })
            }
            Err(error) => Err(failed(error.into())),
        }
    }
}
