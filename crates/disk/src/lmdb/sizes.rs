//! The sizes of an environment: of its file, of the pages that are not free, and of its records.
//!
//! The size in use, which the quota limits, counts records and not pages. LMDB gives each value of more than half a page
//! whole pages of its own, up to twice as much as bbolt needs. A record counts as much as it takes in a page of bbolt, so
//! etcd's file is larger than the size in use of the same data, and what fits etcd's quota fits ours.

use std::sync::atomic::Ordering;

use heed::types::{Bytes, DecodeIgnore};
use heed::{Database, DatabaseStat, RoTxn};
use kvorum_store::backend::{Backend, BackendError};

use super::long_keys::original_record;
use super::{BucketDatabase, Generation};

/// What bbolt stores for each record besides its key and value.
const ELEMENT_BYTES: usize = 16;

/// The two meta pages of a bbolt file.
const EMPTY_BYTES: u64 = 2 * 4096;

/// The sizes of a database that a member reports.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sizes {
    pub file_bytes: u64,
    /// The records, which the quota limits.
    pub in_use_bytes: u64,
    /// etcd's `dbSize`. Alerts and controllers take its part beyond `in_use_bytes` for what a defragmentation frees,
    /// so it counts free pages, but not the room that is left in the others.
    pub total_bytes: u64,
}

impl Sizes {
    fn new(file_bytes: u64, page_bytes: u64, in_use_bytes: u64) -> Self {
        let free_bytes = file_bytes.saturating_sub(page_bytes);
        // Scaled like the records, free pages have the same share of the total as of the file. Records fill at least
        // half of their pages, unless there are hardly any.
        let scaled = u128::from(free_bytes) * u128::from(in_use_bytes) / u128::from(page_bytes.max(1));
        let scaled = u64::try_from(scaled).unwrap_or(free_bytes).max(free_bytes / 2);
        Self { file_bytes, in_use_bytes, total_bytes: in_use_bytes + scaled }
    }
}

impl Generation {
    pub fn sizes(&self) -> Sizes {
        Sizes::new(self.size_bytes(), self.page_bytes(), self.size_in_use_bytes())
    }

    /// Size of the pages that are not free. A copy needs at most this much disk space.
    pub fn page_bytes(&self) -> u64 {
        self.page_bytes.load(Ordering::Relaxed)
    }

    /// The address space of the file, beyond which it cannot grow while it is open.
    pub fn map_bytes(&self) -> u64 {
        self.map_bytes
    }

    /// Sets the size of the records, and reads the others.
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

/// The size in use, which is never larger than the file.
pub(super) fn in_use(record_bytes: u64, page_bytes: u64) -> u64 {
    (EMPTY_BYTES + record_bytes).min(page_bytes)
}

/// The size of a record, from its key and value: the original ones, or those that LMDB stores.
pub fn record_bytes(key: &[u8], value: &[u8]) -> u64 {
    let (key, value) = original_record(key, value);
    (ELEMENT_BYTES + key.len() + value.len()) as u64
}

/// The size of the record with this key; 0 if there is none.
pub(super) fn stored_bytes(database: BucketDatabase, transaction: &RoTxn<'_>, key: &[u8]) -> Result<u64, heed::Error> {
    Ok(database.get(transaction, key)?.map_or(0, |value| record_bytes(key, value)))
}

/// The total size of all trees' pages and the two meta pages. LMDB stores page counts with each tree, so nothing is
/// traversed.
pub(super) fn page_bytes(generation: &Generation, transaction: &RoTxn<'_>) -> Result<u64, heed::Error> {
    const META_PAGES: usize = 2;
    let names: Option<Database<Bytes, DecodeIgnore>> = generation.environment.open_database(transaction, None)?;
    let mut pages = META_PAGES;
    let mut page_size = 0;
    let mut count = |stat: DatabaseStat| {
        pages += stat.branch_pages + stat.leaf_pages + stat.overflow_pages;
        page_size = u64::from(stat.page_size);
    };
    if let Some(names) = names {
        count(names.stat(transaction)?);
    }
    for database in generation.databases.iter().chain([&generation.other]) {
        count(database.stat(transaction)?);
    }
    Ok(pages as u64 * page_size)
}
