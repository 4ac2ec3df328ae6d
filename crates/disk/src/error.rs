//! The error of a disk call: operation, file and the system's error.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Advice that error messages give the operator when a member's data is unusable. The member leaves such data
/// unchanged.
pub const REPLACE: &str = "Run `kvorumctl member replace` for this member, and start it on an empty data directory; if \
    it is the only member, restore a snapshot";

/// A failed disk call, with the operation ("sync", "write"), the file and the system's error. Clones share the cause,
/// since a failed log repeats its first error to every later caller.
#[derive(Clone, Debug)]
pub struct DiskError {
    pub operation: &'static str,
    pub path: PathBuf,
    pub cause: Arc<io::Error>,
}

impl DiskError {
    pub fn new(operation: &'static str, path: &Path, cause: io::Error) -> Self {
        Self { operation, path: path.to_owned(), cause: Arc::new(cause) }
    }

    /// Adds operation and file to the error of a system call: `.map_err(DiskError::at("sync", path))`.
    pub fn at<'a>(operation: &'static str, path: &'a Path) -> impl FnOnce(io::Error) -> Self + 'a {
        move |cause| Self::new(operation, path, cause)
    }

    /// Whether the disk itself could not deliver or store a block.
    pub fn is_bad_block(&self) -> bool {
        is_bad_block(&self.cause)
    }

    /// Whether the disk or the user's quota is full.
    pub fn is_full(&self) -> bool {
        matches!(self.cause.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
    }
}

impl fmt::Display for DiskError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "cannot {} {}: {}", self.operation, self.path.display(), self.cause)
    }
}

impl std::error::Error for DiskError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        Some(&*self.cause)
    }
}

/// See [`DiskError::is_bad_block`].
pub(crate) fn is_bad_block(error: &io::Error) -> bool {
    error.raw_os_error() == Some(libc::EIO)
}
