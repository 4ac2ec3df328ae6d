//! Tells the system which pages of the mapped file to load, and which to release.

use std::ops::Range;

#[cfg(target_os = "linux")]
use super::PAGE_BYTES_MAX;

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
    /// The addresses of the values; empty if none was read.
    addresses: Range<usize>,
    bytes: usize,
}

impl ScannedPages {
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

    pub(super) fn add(&mut self, value: &[u8]) {
        let begin = value.as_ptr().addr();
        let end = begin + value.len();
        let Range { start, end: until } = self.addresses;
        self.addresses = if self.bytes == 0 { begin..end } else { start.min(begin)..until.max(end) };
        self.bytes += value.len();
    }

    #[cfg(target_os = "linux")]
    #[allow(unsafe_code)]
    pub(super) fn release(self) {
        let begin = self.addresses.start.next_multiple_of(PAGE_BYTES_MAX);
        let length = (self.addresses.end & !(PAGE_BYTES_MAX - 1)).saturating_sub(begin);
        // SAFETY: all values of a read transaction lie in the environment's only mapping, so everything between two of
        // them does too, and the mapping lives as long as the generation. It is a shared mapping of a file and nobody
        // writes through it: released pages are loaded again, unchanged, when any thread touches them. An error is
        // ignored, since failing to release memory is no reason to fail a read.
        unsafe { libc::madvise(std::ptr::without_provenance_mut(begin), length, libc::MADV_DONTNEED) };
    }

    #[cfg(not(target_os = "linux"))]
    pub(super) fn release(self) {}
}

/// The part of the memory map that was read but not released yet.
#[derive(Default)]
pub(super) struct MappedRange {
    bytes: usize,
    lowest: usize,
    highest: usize,
}

impl MappedRange {
    /// Adds `bytes`, which must lie in the memory map.
    pub(super) fn add(&mut self, bytes: &[u8]) {
        if bytes.is_empty() {
            return;
        }
        let begin = bytes.as_ptr() as usize;
        let end = bytes.as_ptr() as usize + bytes.len();
        self.lowest = if self.bytes == 0 { begin } else { self.lowest.min(begin) };
        self.highest = self.highest.max(end);
        self.bytes += bytes.len();
        if self.bytes >= MAPPED_BYTES_MAX {
            self.release();
        }
    }

    #[allow(unsafe_code)]
    pub(super) fn release(&mut self) {
        let begin = self.lowest - self.lowest % rustix::param::page_size();
        // SAFETY: everything between two addresses in LMDB's map belongs to that map, which is shared, read-only and
        // backed by a file: released pages are loaded again, with the same contents, when they are touched.
        let result = unsafe { libc::madvise(begin as *mut libc::c_void, self.highest - begin, libc::MADV_DONTNEED) };
        // Errors are ignored: without the release the process only appears larger.
        let _ = result;
        self.bytes = 0;
        self.lowest = 0;
        self.highest = 0;
    }
}

impl Drop for MappedRange {
    fn drop(&mut self) {
        if self.bytes > 0 {
            self.release();
        }
    }
}
