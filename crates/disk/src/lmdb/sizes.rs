//! The sizes of an environment: of its file, of the pages that are not free, and of its records.
//!
//! The size in use, which the quota limits, counts records and not pages. Counting pages would be unfair: LMDB gives
//! each value of more than half a page whole pages of its own, up to twice as much space as bbolt needs. Instead, a
//! record counts with the space that it takes in a bbolt page. So the size in use is below the size of etcd's file for
//! the same data, and data that fits etcd's quota also fits Kvorum's.

use std::sync::atomic::Ordering;

use heed::{DatabaseStat, RoTxn};
use kvorum_store::backend::{Backend, BackendError};

use super::Generation;
use super::checksums::Tree;
use super::long_keys::original_record;

/// What bbolt stores for each record besides its key and value.
const ELEMENT_BYTES: usize = 16;

/// The two meta pages of a bbolt file.
const EMPTY_BYTES: u64 = 2 * 4096;

/// The sizes of a database that a member reports.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sizes {
    pub file_bytes: u64,
    /// The size of the records, which the quota limits.
    pub in_use_bytes: u64,
    /// The size reported as etcd's `dbSize`. Alerts and controllers expect a defragmentation to free the difference
    /// between this size and `in_use_bytes`. So this size includes free pages, but not the unused room inside pages
    /// that hold records.
    pub total_bytes: u64,
}

impl Sizes {
    fn new(file_bytes: u64, page_bytes: u64, in_use_bytes: u64) -> Self {
        let free_bytes = file_bytes.saturating_sub(page_bytes);
        // Scale the free bytes by the ratio of records to used pages, so that they have the same share of `total_bytes`
        // as of the file. The ratio is taken to be at least a half: records fill half of their pages, unless the
        // database is nearly empty.
        let scaled = u128::from(free_bytes) * u128::from(in_use_bytes) / u128::from(page_bytes.max(1));
        let scaled = u64::try_from(scaled).unwrap_or(free_bytes).max(free_bytes / 2);
        Self { file_bytes, in_use_bytes, total_bytes: in_use_bytes + scaled }
    }
}

impl Generation {
    pub fn sizes(&self) -> Sizes {
        Sizes::new(self.size_bytes(), self.page_bytes(), self.size_in_use_bytes())
    }

    /// Size of the pages that are not free. A copy of the environment needs at most this much disk space.
    pub fn page_bytes(&self) -> u64 {
        self.page_bytes.load(Ordering::Relaxed)
    }

    /// The address space reserved for the file. The file cannot grow beyond this size while it is open.
    pub fn map_bytes(&self) -> u64 {
        self.map_bytes
    }

    /// Sets the total size of the records to `record_bytes`, and measures the used pages and the file again.
    pub(super) fn update_sizes(&self, record_bytes: u64) -> Result<(), BackendError> {
        let fail = |error| self.error("read", error);
        let transaction = self.begin_read().map_err(fail)?;
        self.set_sizes(page_bytes(self, &transaction).map_err(fail)?, record_bytes);
        Ok(())
    }

    pub(super) fn set_sizes(&self, page_bytes: u64, record_bytes: u64) {
        self.page_bytes.store(page_bytes, Ordering::Relaxed);
        self.record_bytes.store(record_bytes, Ordering::Relaxed);
        self.refresh_size();
    }
}

/// The size in use: the records plus bbolt's meta pages, but at most `page_bytes`, so that it never exceeds the file's
/// size.
pub(super) fn in_use(record_bytes: u64, page_bytes: u64) -> u64 {
    (EMPTY_BYTES + record_bytes).min(page_bytes)
}

/// How much a record adds to the size in use. For a record with a long key, both the original and the stored form give
/// the same result. A checksum does not count, so the size in use is the same in both data formats.
pub fn record_bytes(key: &[u8], value: &[u8]) -> u64 {
    let (key, value) = original_record(key, value);
    (ELEMENT_BYTES + key.len() + value.len()) as u64
}

/// The total size of all trees' pages and the two meta pages. LMDB stores page counts with each tree, so nothing is
/// traversed.
pub(super) fn page_bytes(generation: &Generation, transaction: &RoTxn<'_>) -> Result<u64, heed::Error> {
    const META_PAGES: usize = 2;
    let mut pages = META_PAGES;
    let mut page_size = 0;
    let mut count = |stat: DatabaseStat| {
        pages += stat.branch_pages + stat.leaf_pages + stat.overflow_pages;
        page_size = u64::from(stat.page_size);
    };
    count(generation.trees.names.stat(transaction)?);
    for tree in Tree::all() {
        count(generation.trees.database(tree).stat(transaction)?);
    }
    Ok(pages as u64 * page_size)
}
