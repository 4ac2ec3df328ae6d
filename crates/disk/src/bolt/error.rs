//! Why a file in bbolt's format could not be read or written.

use std::fmt;
use std::path::{Path, PathBuf};

use crate::DiskError;

#[derive(Clone, Debug)]
pub enum BoltError {
    Disk(DiskError),
    /// The file is damaged; `page` is where this was first noticed.
    Malformed {
        path: PathBuf,
        page: u64,
        reason: String,
    },
    /// The checksum at a snapshot's end is missing or wrong.
    Checksum {
        path: PathBuf,
        reason: String,
    },
    /// The format cannot store what the caller passed in: keys that are out of order, empty or too long, or values that
    /// are too long.
    Unwritable {
        path: PathBuf,
        reason: String,
    },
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

impl fmt::Display for BoltError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Disk(error) => write!(formatter, "{error}"),
            Self::Malformed { path, page, reason } => {
                write!(formatter, "{} is damaged: page {page}: {reason}", path.display())
            }
            Self::Checksum { path, reason } => write!(formatter, "{}: {reason}", path.display()),
            Self::Unwritable { path, reason } => write!(formatter, "cannot write {}: {reason}", path.display()),
        }
    }
}

impl std::error::Error for BoltError {}
