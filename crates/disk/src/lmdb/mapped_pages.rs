//! Tells the system which pages of the mapped file to load, and which to release.

use std::ops::Range;

use heed::{Env, WithoutTls};

use super::BucketDatabase;

/// Scans release the mapped pages each time they have read this many bytes of values.
const RELEASED_BYTES_MIN: usize = 16 * 1024 * 1024;

/// Bytes of keys and values that are read from the memory map before it is released. The system maps up to 16 pages
/// around each one.
const MAPPED_BYTES_MAX: usize = 2 << 20;

/// Begins to load a value that has pages of its own, and does not wait for them. If they were touched first, the system
/// would read all of its read-ahead around them: 40 times the bytes of a pod, with a read-ahead of 512 KiB.
#[allow(unsafe_code)]
pub(super) fn announce(value: &[u8]) {
    let page_bytes = rustix::param::page_size();
    if value.len() > page_bytes / 2 {
        let offset = value.as_ptr().addr() % page_bytes;
        let begin = value.as_ptr().wrapping_sub(offset).cast_mut();
        // SAFETY: this advice changes no memory. Without it, the read is only slower.
        unsafe { libc::madvise(begin.cast(), offset + value.len(), libc::MADV_WILLNEED) };
    }
}

/// The range of the memory map that scans have read. Mapped pages count as the process's memory until the system needs
/// it, and a scan of all revisions maps the whole file, so scans regularly release what they have read. The pages stay
/// in the system's cache.
#[derive(Default)]
pub(super) struct ScannedPages {
    /// Empty if nothing was read.
    addresses: Range<usize>,
    bytes: usize,
}

impl ScannedPages {
    /// Adds `bytes`, which must lie in the memory map.
    pub(super) fn add(&mut self, bytes: &[u8]) {
        let begin = bytes.as_ptr().addr();
        self.merge(&Self { addresses: begin..begin + bytes.len(), bytes: bytes.len() });
    }

    pub(super) fn merge(&mut self, other: &Self) {
        if other.bytes > 0 {
            let begin = if self.bytes == 0 { other.addresses.start } else { self.addresses.start };
            self.addresses = begin.min(other.addresses.start)..self.addresses.end.max(other.addresses.end);
            self.bytes += other.bytes;
        }
    }

    pub(super) fn is_due(&self) -> bool {
        self.bytes >= RELEASED_BYTES_MIN
    }

    #[allow(unsafe_code)]
    pub(super) fn release(&mut self) {
        let Range { start, end } = std::mem::take(self).addresses;
        let begin = start - start % rustix::param::page_size();
        if begin < end {
            // SAFETY: all values of a generation lie in its only mapping, so everything between two of them does too, and
            // the mapping lives as long as the generation. It is a shared mapping of a file and nobody writes through it:
            // released pages are loaded again, unchanged, when any thread touches them. An error is ignored, since the
            // process then only appears larger.
            unsafe { libc::madvise(std::ptr::without_provenance_mut(begin), end - begin, libc::MADV_DONTNEED) };
        }
    }
}

/// The pages that one copy has read. It releases them by itself, so it must be dropped before their generation.
#[derive(Default)]
pub(super) struct MappedRange(ScannedPages);

impl MappedRange {
    /// Adds `bytes`, which must lie in the memory map.
    pub(super) fn add(&mut self, bytes: &[u8]) {
        self.0.add(bytes);
        if self.0.bytes >= MAPPED_BYTES_MAX {
            self.0.release();
        }
    }
}

impl Drop for MappedRange {
    fn drop(&mut self) {
        self.0.release();
    }
}

/// Releases the pages that were mapped while records were appended to a new database: those between its first and last key.
pub(super) fn release_appended(environment: &Env<WithoutTls>, database: BucketDatabase) -> heed::Result<()> {
    let transaction = environment.read_txn()?;
    let mut mapped = MappedRange::default();
    for (key, _) in [database.first(&transaction)?, database.last(&transaction)?].into_iter().flatten() {
        mapped.add(key);
    }
    Ok(())
}
