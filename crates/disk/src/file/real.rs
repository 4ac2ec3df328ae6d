//! The real file system.

use std::fs;
use std::io;
#[cfg(target_os = "linux")]
use std::os::fd::AsRawFd;
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::Path;
use std::time::{Duration, Instant};

use super::{File, FileId, FileSystem, OpenMode};

const PRIVATE_FILE_MODE: u32 = 0o600;
const PRIVATE_DIRECTORY_MODE: u32 = 0o700;

/// The operating system's file system.
#[derive(Clone, Copy, Debug, Default)]
pub struct RealFileSystem;

impl FileSystem for RealFileSystem {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn File>> {
        let mut options = fs::OpenOptions::new();
        options.read(true).mode(PRIVATE_FILE_MODE);
        match mode {
            OpenMode::Read => &mut options,
            OpenMode::ReadWrite => options.write(true),
            OpenMode::CreateEmpty => options.write(true).create(true).truncate(true),
        };
        Ok(Box::new(RealFile(options.open(path)?)))
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        fs::exists(path)
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(directory)? {
            names.push(entry?.file_name().to_string_lossy().into_owned());
        }
        names.sort();
        Ok(names)
    }

    fn create_directories(&self, path: &Path) -> io::Result<()> {
        let created = fs::DirBuilder::new().recursive(true).mode(PRIVATE_DIRECTORY_MODE).create(path);
        created.map_err(|error| match fs::read_link(path) {
            Ok(target) if !path.exists() => {
                let target = target.display();
                io::Error::new(
                    error.kind(),
                    format!("it is a link to {target}, which does not exist: mount or create that"),
                )
            }
            _ => error,
        })
    }

    fn rename(&self, source: &Path, target: &Path) -> io::Result<()> {
        fs::rename(source, target)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn remove_directory(&self, path: &Path) -> io::Result<()> {
        fs::remove_dir_all(path)
    }

    fn sync_directory(&self, path: &Path) -> io::Result<()> {
        // An empty path is the working directory, the parent of a relative path such as `default.etcd`.
        let path = if path.as_os_str().is_empty() { Path::new(".") } else { path };
        fs::File::open(path)?.sync_all()
    }
}

/// Free space for unprivileged processes on the file system that contains `path`. Fails if the file system does
/// not know its size, like ramfs.
pub fn available_bytes(path: &Path) -> io::Result<u64> {
    let volume = rustix::fs::statvfs(path)?;
    if volume.f_blocks == 0 {
        return Err(io::ErrorKind::Unsupported.into());
    }
    Ok(volume.f_bavail.saturating_mul(volume.f_frsize))
}

/// Writes a file's dirty pages to the disk and waits, without making them durable. Unlike fsync, this commits nothing
/// to the file system's journal, so syncs of other files do not have to wait for it.
pub(crate) fn write_out(file: &fs::File) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    return write_dirty_pages(file, libc::SYNC_FILE_RANGE_WAIT_AFTER);
    #[cfg(not(target_os = "linux"))]
    file.sync_data()
}

/// Starts writing a file's dirty pages to the disk, after waiting for the writes of the previous call. Unlike
/// [`write_out`], does not wait for the new writes. So the disk writes while the caller produces more data.
#[cfg(target_os = "linux")]
pub(crate) fn begin_write_out(file: &fs::File) -> io::Result<()> {
    write_dirty_pages(file, 0)
}

#[cfg(not(target_os = "linux"))]
#[allow(clippy::unnecessary_wraps, reason = "it can fail on Linux")]
pub(crate) fn begin_write_out(_: &fs::File) -> io::Result<()> {
    Ok(())
}

#[cfg(target_os = "linux")]
#[allow(unsafe_code)]
fn write_dirty_pages(file: &fs::File, further_flags: libc::c_uint) -> io::Result<()> {
    let flags = libc::SYNC_FILE_RANGE_WAIT_BEFORE | libc::SYNC_FILE_RANGE_WRITE | further_flags;
    // SAFETY: the call takes an open file descriptor and plain numbers; length 0 means up to the end of the file.
    let result = unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, flags) };
    // The call is only a hint, because a sync follows. But it reports a failed write just once, instead of that sync.
    let error = io::Error::last_os_error();
    if result == 0 || is_unsupported(&error) { Ok(()) } else { Err(error) }
}

/// Whether the kernel, a sandbox or the file system does not offer a call.
#[cfg(target_os = "linux")]
fn is_unsupported(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::ENOSYS | libc::EOPNOTSUPP | libc::EINVAL | libc::EPERM))
}

/// Opens a file or folder in order to lock it. NFS grants an exclusive `flock` only on a file that is open for writing.
pub fn open_for_exclusive_lock(path: &Path) -> io::Result<fs::File> {
    fs::OpenOptions::new().read(true).write(true).open(path).or_else(|_| fs::File::open(path))
}

fn try_flock(file: &fs::File) -> io::Result<bool> {
    match rustix::fs::flock(file, rustix::fs::FlockOperation::NonBlockingLockExclusive) {
        Err(rustix::io::Errno::WOULDBLOCK) => Ok(false),
        result => Ok(result.map(|()| true)?),
    }
}

/// Makes a file's contents durable (fdatasync). For files that are not written through the [`File`] trait.
pub fn sync_written(file: &fs::File) -> io::Result<()> {
    file.sync_data()
}

struct RealFile(fs::File);

impl File for RealFile {
    fn id(&self) -> io::Result<FileId> {
        FileId::of(&self.0)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.0.write_all_at(bytes, offset)
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let mut filled = 0;
        while filled < buffer.len() {
            match self.0.read_at(&mut buffer[filled..], offset + filled as u64) {
                Ok(0) => break,
                Ok(count) => filled += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(filled)
    }

    fn length(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    fn set_length(&self, length: u64) -> io::Result<()> {
        self.0.set_len(length)
    }

    fn sync_data(&self) -> io::Result<Duration> {
        let begin = Instant::now();
        self.0.sync_data()?;
        Ok(begin.elapsed())
    }

    fn sync_all(&self) -> io::Result<Duration> {
        let begin = Instant::now();
        self.0.sync_all()?;
        Ok(begin.elapsed())
    }

    /// Takes an `flock`, as etcd does on systems other than Linux, so that neither server opens the other's live log.
    #[cfg(not(target_os = "linux"))]
    fn try_lock(&self) -> io::Result<bool> {
        try_flock(&self.0)
    }

    /// Takes an open-file-description lock on the whole file, as etcd does, so that neither server opens the other's
    /// live log. An `flock` would not conflict with etcd's lock, except where etcd too must fall back to one.
    #[cfg(target_os = "linux")]
    #[allow(unsafe_code)]
    fn try_lock(&self) -> io::Result<bool> {
        // SAFETY: `flock` is plain data for which all zeros are valid; the call reads it and keeps no pointer.
        let result = unsafe {
            let mut lock: libc::flock = std::mem::zeroed();
            lock.l_type = libc::F_WRLCK as libc::c_short;
            lock.l_whence = libc::SEEK_SET as libc::c_short;
            libc::fcntl(self.0.as_raw_fd(), libc::F_OFD_SETLK, &lock)
        };
        if result == 0 {
            return Ok(true);
        }
        let error = io::Error::last_os_error();
        match error.raw_os_error() {
            Some(libc::EAGAIN | libc::EACCES) => Ok(false),
            _ if is_unsupported(&error) => try_flock(&self.0),
            _ => Err(error),
        }
    }
}
