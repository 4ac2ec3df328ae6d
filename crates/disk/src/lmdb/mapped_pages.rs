//! Tells the kernel which pages of LMDB's memory map to load, and which to release.

use std::ops::Range;

use heed::{Env, WithoutTls};

use super::trees::BucketDatabase;

/// Scans release the mapped pages each time they have read this many bytes of values.
const RELEASED_BYTES_MIN: usize = 16 * 1024 * 1024;

/// A copy releases its mapped pages each time it has read this many bytes of keys and values. The limit is low because
/// the kernel maps up to 16 pages around each page that is touched.
const MAPPED_BYTES_MAX: usize = 2 << 20;

/// Asks the kernel to prefetch exactly the overflow pages of large values, and does not wait for them. Without this,
/// the first page fault would load the whole read-ahead window around a value. With a read-ahead of 512 KiB, that is
/// 40 times the size of a Kubernetes pod.
#[allow(unsafe_code)]
pub(super) fn prefetch<'v>(values: impl IntoIterator<Item = &'v [u8]>) {
    let page_bytes = rustix::param::page_size();
    let addresses = values.into_iter().filter(|value| value.len() > page_bytes / 2).map(|value| {
        let begin = value.as_ptr().addr();
        begin..begin + value.len()
    });
    for pages in page_runs(addresses, page_bytes) {
        // SAFETY: this advice changes no memory. Without it, the read is only slower.
        unsafe { libc::madvise(std::ptr::without_provenance_mut(pages.start), pages.len(), libc::MADV_WILLNEED) };
    }
}

/// The pages that hold the `addresses`, with neighbours joined, because each run takes a system call.
fn page_runs(addresses: impl Iterator<Item = Range<usize>>, page_bytes: usize) -> Vec<Range<usize>> {
    let mut runs: Vec<Range<usize>> =
        addresses.map(|Range { start, end }| start - start % page_bytes..end.next_multiple_of(page_bytes)).collect();
    runs.sort_unstable_by_key(|run| run.start);
    runs.dedup_by(|next, run| {
        let is_joined = next.start <= run.end;
        if is_joined {
            run.end = run.end.max(next.end);
        }
        is_joined
    });
    runs
}

/// The range of the memory map that scans have read.
///
/// Mapped pages count as the process's resident memory until the kernel reclaims them, and a scan of all revisions maps
/// the whole file. So scans regularly release what they have read. Released pages stay in the page cache.
#[derive(Default)]
pub(super) struct ScannedPages {
    /// Empty if nothing was read.
    addresses: Range<usize>,
    bytes: usize,
}

impl ScannedPages {
    /// Extends the range to include `bytes`, which must lie in the memory map.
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
            // SAFETY: all values of a generation lie in its only mapping, so everything between two values does too,
            // and the mapping lives as long as the generation. It is a shared mapping of a file and nobody writes
            // through it: released pages are loaded again, unchanged, when any thread touches them. An error is
            // ignored, since the process then only appears larger.
            unsafe { libc::madvise(std::ptr::without_provenance_mut(begin), end - begin, libc::MADV_DONTNEED) };
        }
    }
}

/// The mapped pages that one copy or export has read. They are released at intervals and on drop, so this value must be
/// dropped before the generation that owns the memory map.
#[derive(Default)]
pub(super) struct MappedRange(ScannedPages);

impl MappedRange {
    /// Records that `bytes`, which must lie in the memory map, were read. Releases the pages if enough has been read.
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

/// Releases the pages that were mapped while records were appended to a new database: all pages between its first and
/// its last key.
pub(super) fn release_appended(environment: &Env<WithoutTls>, database: BucketDatabase) -> heed::Result<()> {
    let transaction = environment.read_txn()?;
    let mut mapped = MappedRange::default();
    for (key, _) in [database.first(&transaction)?, database.last(&transaction)?].into_iter().flatten() {
        mapped.add(key);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_on_neighbouring_pages_are_prefetched_together_in_any_order() {
        let addresses = [310..380, 910..1_001, 110..290, 410..500];
        assert_eq!(page_runs(addresses.into_iter(), 100), [100..500, 900..1_100]);
    }
}
