//! The file system interface of the log and the snapshot files. Besides the real implementation, [`simulated`] has an
//! in-memory disk that loses unsynced data at a crash.
//!
//! Paths are used as given; there is no base folder. Errors are the operating system's own, and callers add the file's
//! name. Nothing here retries a failed call or writes in the background.

mod id;
mod real;
pub mod simulated;
mod verified;

use std::io;
use std::path::Path;
use std::time::Duration;

use crate::DiskError;
use crate::error::is_bad_block;

pub use id::{FileId, PathState};
pub use real::RealFileSystem;
pub use real::{available_bytes, open_for_exclusive_lock, sync_written};
pub(crate) use real::{begin_write_out, write_out};
pub use simulated::SimulatedFileSystem;
pub(crate) use verified::{BlockChecksums, VerifiedFile};

/// How to open a file. Files are created with mode 0600, folders with 0700, as in etcd.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenMode {
    /// For reading only. The file must exist.
    Read,
    /// For reading and writing. The file must exist.
    ReadWrite,
    /// Truncates an existing file, or creates a new one.
    CreateEmpty,
}

/// The operations on paths that the log and the snapshot files need.
pub trait FileSystem: Send + Sync {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn File>>;

    fn exists(&self, path: &Path) -> io::Result<bool>;

    /// Lists the names in a folder, sorted.
    fn list(&self, directory: &Path) -> io::Result<Vec<String>>;

    /// Creates a folder and its missing parents.
    fn create_directories(&self, path: &Path) -> io::Result<()>;

    /// Renames a file or folder, atomically replacing an existing file. The rename is durable after
    /// [`Self::sync_directory`] of the parent folder.
    fn rename(&self, source: &Path, target: &Path) -> io::Result<()>;

    fn remove_file(&self, path: &Path) -> io::Result<()>;

    /// Removes a folder and its contents.
    fn remove_directory(&self, path: &Path) -> io::Result<()>;

    /// Makes a folder's entries durable: everything created, renamed or removed in it.
    fn sync_directory(&self, path: &Path) -> io::Result<()>;
}

/// An open file. Offsets count from the beginning; there is no cursor.
pub trait File: Send + Sync {
    /// Writes all of `bytes`. After an error, any part of them may have been written.
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;

    /// Reads into `buffer` and returns the number of bytes read. The buffer is filled completely unless the file ends
    /// first.
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize>;

    fn length(&self) -> io::Result<u64>;

    /// Truncates the file, or extends it with zeros that take no space.
    fn set_length(&self, length: u64) -> io::Result<()>;

    /// Makes contents and length durable (fdatasync), and returns how long the sync took. Callers base their batching
    /// on that duration, and cannot measure it themselves on a simulated disk.
    fn sync_data(&self) -> io::Result<Duration>;

    /// Makes contents and all metadata durable (fsync).
    fn sync_all(&self) -> io::Result<Duration>;

    /// Takes the write lock that etcd takes on its log segments, without waiting. Returns false if the lock is held
    /// through another open handle, even a handle of this process. The lock is released when the file is dropped.
    fn try_lock(&self) -> io::Result<bool>;

    /// The file's device and inode. Fails on a simulated file system.
    fn id(&self) -> io::Result<FileId> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

/// Reads a whole file.
pub fn read_whole(file: &dyn File) -> io::Result<Vec<u8>> {
    let length = usize::try_from(file.length()?).map_err(|_| io::Error::from(io::ErrorKind::FileTooLarge))?;
    let mut contents = vec![0; length];
    let read = file.read_at(0, &mut contents)?;
    contents.truncate(read);
    Ok(contents)
}

/// Reads a small file whose contents have a checksum. A file with a bad block reads as empty, so that the caller treats
/// it like any other damage.
pub(crate) fn read_checksummed(file_system: &dyn FileSystem, path: &Path) -> io::Result<Vec<u8>> {
    match read_whole(&*file_system.open(path, OpenMode::Read)?) {
        Err(error) if is_bad_block(&error) => Ok(Vec::new()),
        read => read,
    }
}

/// Creates a folder and its missing parents, and makes each durable.
pub fn create_durable_directories(file_system: &dyn FileSystem, path: &Path) -> Result<(), DiskError> {
    let mut missing = Vec::new();
    for ancestor in path.ancestors() {
        if ancestor.as_os_str().is_empty()
            || file_system.exists(ancestor).map_err(DiskError::at("look for", ancestor))?
        {
            break;
        }
        missing.push(ancestor);
    }

    for directory in missing.into_iter().rev() {
        file_system.create_directories(directory).map_err(DiskError::at("create", directory))?;
        sync_name(file_system, directory)?;
    }
    Ok(())
}

/// Makes the name of a folder or a file durable, by syncing its parent folder.
///
/// The parent may belong to the operator. So it is no error if this user may not open the parent, or if the parent is
/// on a read-only file system without syncs, such as a container's image.
pub fn sync_name(file_system: &dyn FileSystem, directory: &Path) -> Result<(), DiskError> {
    use io::ErrorKind::{InvalidInput, PermissionDenied, ReadOnlyFilesystem};
    let Some(parent) = directory.parent() else { return Ok(()) };
    match file_system.sync_directory(parent) {
        Err(error) if matches!(error.kind(), PermissionDenied | InvalidInput | ReadOnlyFilesystem) => Ok(()),
        result => result.map_err(DiskError::at("sync", parent)),
    }
}
