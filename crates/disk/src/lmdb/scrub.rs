//! The scrub: verifies the live database as it is on the disk, while commits continue.
//!
//! A running member serves most values from memory, so a block of its file can be bad for months without any read
//! meeting it. By the time a restart needs that block, another member's disk may have failed too. So the scrub reads
//! every used page of one commit, past the page cache, which would hide the disk's state.

use std::cell::RefCell;
use std::fs::File;
use std::io;
use std::ops::{ControlFlow, Range};
use std::path::Path;
use std::sync::atomic::Ordering;

use kvorum_store::backend::BackendError;

use super::damage::Metas;
use super::sweep::ReadAt;
use super::verify::verify;
use super::{Generation, LmdbBackend, live_file};
use crate::DiskError;
use crate::file::FileId;

/// A read past the page cache must have an address, an offset and a length that are multiples of the disk's block size.
/// No block is larger than this.
const ALIGNMENT: usize = 4096;

/// How a scrub ended that found no damage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scrubbed {
    Intact,
    Cancelled,
}

impl Generation {
    /// Verifies the last commit. Calls `pace` before each read, with its number of bytes; `pace` may sleep, or cancel
    /// the scrub. A read transaction stays open meanwhile, so commits cannot reuse freed pages, and the file grows.
    ///
    /// # Errors
    /// If the file is damaged, which [`Self::damage`] then reports too, or if it cannot be opened.
    pub fn scrub(&self, pace: &dyn Fn(u64) -> ControlFlow<()>) -> Result<Scrubbed, BackendError> {
        let path = self.path();
        let failed = |cause| BackendError(DiskError::new("read", &path, cause).to_string());
        let was_loss_suspected = self.is_loss_suspected.swap(false, Ordering::Relaxed);
        let scrubbed = self.verify_through(open_uncached(&path).map_err(failed)?, pace)?;
        if was_loss_suspected && scrubbed == Scrubbed::Intact {
            // The disk may have returned a wrong block only once. The page cache, through which the member reads, then
            // still has it.
            return self.verify_through(File::open(&path).map_err(failed)?, pace);
        }
        Ok(scrubbed)
    }

    fn verify_through(&self, file: File, pace: &dyn Fn(u64) -> ControlFlow<()>) -> Result<Scrubbed, BackendError> {
        let failed = |cause| BackendError(DiskError::new("read", &self.path(), cause).to_string());
        if FileId::of(&file).ok() != self.file_id() {
            return Err(failed(io::Error::other("the path leads to another file than the open database")));
        }
        let file = Uncached { file, buffer: RefCell::default() };

        // With no commit in between, the meta pages describe the commit whose pages the transaction protects.
        let no_commit = self.failure.lock();
        let transaction = self.begin_read().map_err(|error| self.error("read", error))?;
        let committed = self.trees.totals(&transaction).map_err(|error| self.error("read", error))?;
        let metas = Metas::read(&file);
        drop(no_commit);

        match verify(&Paced { file: &file, pace }, metas, committed, &mut |_| {}) {
            Ok(None) => Ok(Scrubbed::Intact),
            Ok(Some(flaw)) => Err(self.damaged(flaw)),
            Err(error) if error.get_ref().is_some_and(|cause| cause.is::<Cancelled>()) => Ok(Scrubbed::Cancelled),
            Err(error) => Err(failed(error)),
        }
    }

    /// Whether the store has missed a record since the last scrub began. Only a scrub can tell whether the disk has
    /// lost that record.
    pub fn wants_scrub(&self) -> bool {
        self.is_loss_suspected.load(Ordering::Relaxed)
    }

    /// See [`kvorum_store::Backend::suspect_loss`].
    pub(super) fn suspect_loss(&self) -> bool {
        self.is_loss_suspected.store(true, Ordering::Relaxed);
        self.has_checksums()
    }
}

impl LmdbBackend {
    /// Drops the closed database in `directory` from the page cache. The cache may still have the good version of a
    /// block that the scrub found bad, and would hide the damage from the next start.
    pub fn forget_cached_pages(directory: &Path) {
        if let Some(file) = live_file(directory).ok().flatten().and_then(|path| File::open(path).ok()) {
            forget_cached_pages(&file);
        }
    }
}

/// If this fails, the next scrub finds the damage again.
#[cfg(target_os = "linux")]
fn forget_cached_pages(file: &File) {
    rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::DontNeed).ok();
}

/// On other systems the scrub reads through the cache, and so sees what a start sees.
#[cfg(not(target_os = "linux"))]
fn forget_cached_pages(_: &File) {}

/// Opens a file so that reads bypass the page cache, if its file system can do that.
#[cfg(target_os = "linux")]
fn open_uncached(path: &Path) -> io::Result<File> {
    use std::os::unix::fs::OpenOptionsExt as _;
    let direct = File::options().read(true).custom_flags(libc::O_DIRECT).open(path).ok();
    // A file system may accept the flag, and then refuse the reads.
    let is_readable = |direct: &Uncached| {
        !direct.read_some(&mut [0], 0).is_err_and(|error| error.kind() == io::ErrorKind::InvalidInput)
    };
    let direct = direct.map(|file| Uncached { file, buffer: RefCell::default() }).filter(is_readable);
    direct.map_or_else(|| File::open(path), |direct| Ok(direct.file))
}

#[cfg(not(target_os = "linux"))]
fn open_uncached(path: &Path) -> io::Result<File> {
    File::open(path)
}

/// A file that accepts only aligned reads, and the buffer through which other reads are made.
struct Uncached {
    file: File,
    buffer: RefCell<Vec<u8>>,
}

impl ReadAt for Uncached {
    fn read_some(&self, target: &mut [u8], offset: u64) -> io::Result<usize> {
        let skipped = (offset % ALIGNMENT as u64) as usize;
        let length = (skipped + target.len()).next_multiple_of(ALIGNMENT);
        let mut buffer = self.buffer.borrow_mut();
        let needed = buffer.len().max(length + ALIGNMENT);
        buffer.resize(needed, 0);
        let start = buffer.as_ptr().addr().next_multiple_of(ALIGNMENT) - buffer.as_ptr().addr();
        let aligned = &mut buffer[start..start + length];

        let count = self.file.read_some(aligned, offset - skipped as u64)?.saturating_sub(skipped).min(target.len());
        target[..count].copy_from_slice(&aligned[skipped..skipped + count]);
        Ok(count)
    }

    fn prefetch(&self, _: &Range<u64>) {}
}

/// A file whose reads wait for the caller of the scrub.
struct Paced<'a> {
    file: &'a Uncached,
    pace: &'a dyn Fn(u64) -> ControlFlow<()>,
}

#[derive(Debug, thiserror::Error)]
#[error("the scrub was cancelled")]
struct Cancelled;

impl ReadAt for Paced<'_> {
    fn read_some(&self, target: &mut [u8], offset: u64) -> io::Result<usize> {
        match (self.pace)(target.len() as u64) {
            ControlFlow::Continue(()) => self.file.read_some(target, offset),
            ControlFlow::Break(()) => Err(io::Error::other(Cancelled)),
        }
    }

    fn prefetch(&self, _: &Range<u64>) {}
}
