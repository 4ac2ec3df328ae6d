//! Why a file in bbolt's format could not be read or written.

use std::path::{Path, PathBuf};

use crate::DiskError;

#[derive(Clone, Debug, thiserror::Error)]
pub enum BoltError {
    #[error("{0}")]
    Disk(DiskError),
    /// The file is damaged; `page` is where this was first noticed.
    #[error("{path} is damaged: page {page}: {reason}")]
    Malformed { path: PathBuf, page: u64, reason: String },
    /// The checksum at a snapshot's end is missing or wrong.
    #[error("{path}: {reason}")]
    Checksum { path: PathBuf, reason: String },
    /// The format cannot store what the caller passed in: keys that are out of order, empty or too long, or values that
    /// are too long.
    #[error("cannot write {path}: {reason}")]
    Unwritable { path: PathBuf, reason: String },
}

impl BoltError {
    pub(crate) fn malformed(path: &Path, page: u64, reason: impl Into<String>) -> Self {
        Self::Malformed { path: path.to_owned(), page, reason: reason.into() }
    }

    pub(super) fn unwritable(path: &Path, reason: impl Into<String>) -> Self {
        Self::Unwritable { path: path.to_owned(), reason: reason.into() }
    }
}

impl From<DiskError> for BoltError {
    fn from(error: DiskError) -> Self {
        Self::Disk(error)
    }
}
