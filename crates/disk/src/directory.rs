//! Converts data directories between etcd and Kvorum. The log and the `.snap` files have the same format in both, so
//! only the database is converted. There are three conversions:
//! - A take-over converts etcd's directory to Kvorum's, in place.
//! - A give-back converts Kvorum's directory to etcd's, in place.
//! - An export writes a copy of Kvorum's directory that etcd can start from.
//!
//! Each conversion builds the new data under a temporary name, and renames it when it is complete and durable. That
//! rename is called the switch. Unreadable data is rejected before anything has changed, with the file's name and
//! advice. The caller decides whether log entries can be applied.

pub mod aside;
mod etcd_meta;
mod export;
mod give_back;
pub mod log_id;
mod old_restore;
pub mod pair;
mod rewrite;
mod staging;
mod take_over;

use std::fmt;
use std::path::{Path, PathBuf};

use rustix::fs::{FlockOperation, flock};

use crate::bolt::BoltError;
use crate::format::{self, FormatError};
use crate::lmdb::{format_record, live_file};
use crate::wal::WalOpenError;
use crate::{DiskError, ExchangeError};

pub use export::export;
pub use give_back::{GiveBack, Settled, give_back, is_given_back, recover_give_back};
pub use old_restore::CompletedDatabase;
pub use rewrite::{StorageVersion, rewrite};
pub use staging::{INCOMPLETE_SUFFIX, StagedMember, is_vacant};
pub use take_over::{DirectoryContents, Source, TakeOver, examine, find, finish, lock_out_etcd, take_over};

pub use crate::markers::MemberPaths;
pub use crate::take_over_step::TakeOverStep;

use crate::error::REPLACE;

/// Why a data directory could not be converted from etcd's format or to it. The member's data is unchanged, unless the
/// error came after the rename that puts the converted database in place.
#[derive(Debug)]
pub enum DirectoryError {
    Disk(DiskError),
    Format(FormatError),
    Database(ExchangeError),
    Log(WalOpenError),
    /// The file or folder at `path` is unsuitable or in use. `reason` tells the operator why, and usually what to do.
    Refused {
        path: PathBuf,
        reason: String,
    },
}

impl DirectoryError {
    fn refused(path: &Path, reason: impl Into<String>) -> Self {
        Self::Refused { path: path.to_owned(), reason: reason.into() }
    }
}

impl From<DiskError> for DirectoryError {
    fn from(error: DiskError) -> Self {
        Self::Disk(error)
    }
}

impl From<ExchangeError> for DirectoryError {
    fn from(error: ExchangeError) -> Self {
        Self::Database(error)
    }
}

impl From<BoltError> for DirectoryError {
    fn from(error: BoltError) -> Self {
        Self::Database(error.into())
    }
}

impl From<kvorum_store::BackendError> for DirectoryError {
    fn from(error: kvorum_store::BackendError) -> Self {
        Self::Database(error.into())
    }
}

impl From<WalOpenError> for DirectoryError {
    fn from(error: WalOpenError) -> Self {
        Self::Log(error)
    }
}

impl fmt::Display for DirectoryError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Disk(error) => write!(formatter, "{error}"),
            Self::Format(error) => write!(formatter, "{error}"),
            Self::Database(error @ (ExchangeError::Backend(_) | ExchangeError::File(BoltError::Disk(_)))) => {
                write!(formatter, "{error}. Check the owner, the permissions and the free space of the data directory")
            }
            Self::Database(error) => write!(formatter, "{error}. {REPLACE}"),
            Self::Log(error) if error.is_damage() => {
                write!(formatter, "write-ahead log: {error}. {REPLACE}")
            }
            Self::Log(error) => write!(formatter, "write-ahead log: {error}"),
            Self::Refused { path, reason } => write!(formatter, "{}: {reason}", path.display()),
        }
    }
}

impl std::error::Error for DirectoryError {}

/// Checks that this release can read the data format, by the version numbers in the folder `member` and in the database
/// that the member would start from. Neither the folder nor the database needs to exist.
pub fn check_format(member: &Path) -> Result<(), FormatError> {
    format::check_file(member)?;
    // An error in listing the folder is ignored here, since opening the backend reports it.
    live_file(&member.join("backend")).ok().flatten().map_or(Ok(()), |file| format_record::check(&file))
}

/// The id of the process that holds the lock on a file or folder, if the system reveals it.
pub fn lock_holder(file: &std::fs::File) -> Option<u32> {
    let status = rustix::fs::fstat(file).ok()?;
    let device = status.st_dev;
    let wanted = format!("{:02x}:{:02x}:{}", rustix::fs::major(device), rustix::fs::minor(device), status.st_ino);
    // Look for a line such as `1: FLOCK  ADVISORY  WRITE 708 00:16:2034 0 EOF`. Only Linux has `/proc/locks`.
    let locks = std::fs::read_to_string("/proc/locks").ok()?;
    locks.lines().find_map(|line| match line.split_whitespace().collect::<Vec<_>>()[..] {
        [_, "FLOCK", _, _, process, locked, ..] if locked == wanted => process.parse().ok().filter(|id| *id > 0),
        _ => None,
    })
}

/// Takes an exclusive `flock` on `path`, as bbolt does on a database and Kvorum on a data directory. The lock is held
/// until the returned file is dropped. `holder` is the program that the error names if `path` is already locked.
fn lock(path: &Path, holder: &str) -> Result<std::fs::File, DirectoryError> {
    let file = crate::file::open_for_exclusive_lock(path).map_err(DiskError::at("open", path))?;
    match flock(&file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(file),
        Err(rustix::io::Errno::WOULDBLOCK) => {
            let process = lock_holder(&file).map(|id| format!(" (process {id})")).unwrap_or_default();
            Err(DirectoryError::refused(path, format!("in use: stop the {holder} that runs on it first{process}")))
        }
        Err(error) => Err(DiskError::new("lock", path, error.into()).into()),
    }
}

#[cfg(test)]
mod tests;
