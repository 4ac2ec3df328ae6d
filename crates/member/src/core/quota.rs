//! Judges whether the store may grow, by its quota and by the memory of its index. It only reads: [`crate::space`]
//! makes room.

use kvorum_admission::Budget;
use kvorum_config::StoreConfig;
use kvorum_store::Reader;

use super::backend_progress::BackendProgress;

/// The limits of the store, and what it uses of them now.
#[derive(Clone, Copy)]
pub struct Quota<'a> {
    pub(super) config: &'a StoreConfig,
    pub(super) budget: &'a Budget,
    pub(super) backend: &'a BackendProgress,
    pub(super) reader: &'a Reader,
}

impl Quota<'_> {
    /// Whether `cost` more bytes fit below the quota, judging by the bytes in use, and the index may grow. A request
    /// without cost always fits, since deletes are the way out of a full store.
    pub fn has_room(&self, cost: u64) -> bool {
        let fits = |quota| self.used_bytes().saturating_add(cost) < quota;
        cost == 0 || (self.bytes().is_none_or(fits) && !self.is_index_full())
    }

    /// The quota in effect: `--quota-backend-bytes`, or [less](Self::memory_bytes).
    #[inline]
    pub(crate) fn bytes(&self) -> Option<u64> {
        self.memory_bytes().or(self.config.quota_backend_bytes)
    }

    /// The records that fit into memory, if the database is in a tmpfs and they are fewer than its quota allows.
    #[inline]
    pub(crate) fn memory_bytes(&self) -> Option<u64> {
        let file_bytes_max = self.budget.database_file_max()?;
        let records_per_byte = self.backend.total_bytes().max(1) as f64 / self.backend.file_bytes().max(1) as f64;
        let bytes = ((file_bytes_max as f64 * records_per_byte.min(1.0)) as u64).max(1);
        self.config.quota_backend_bytes.is_none_or(|quota| bytes < quota).then_some(bytes)
    }

    /// How much further files in the data directory may take of the memory; `u64::MAX` if that is on a disk.
    pub(crate) fn memory_for_files(&self) -> u64 {
        let file_bytes_max = self.budget.database_file_max();
        file_bytes_max.map_or(u64::MAX, |bytes| bytes.saturating_sub(self.backend.file_bytes()))
    }

    /// The database's quota in bytes, as the `Status` call and the metrics report it.
    pub fn reported(&self) -> i64 {
        self.memory_bytes().map_or_else(|| self.config.reported_quota(), u64::cast_signed)
    }

    /// What counts towards the quota. With `--auto-reclaim`, deleted keys that linger are left out as in
    /// [`Self::is_index_full`]. They take about as much space as memory.
    pub(crate) fn used_bytes(&self) -> u64 {
        let is_excused = self.config.auto_reclaim && self.is_all_compacted();
        self.backend.in_use_bytes().saturating_sub(if is_excused { self.budget.lingering_bytes() } else { 0 })
    }

    pub(crate) fn is_all_compacted(&self) -> bool {
        self.reader.compact_revision() == self.reader.revision()
    }

    /// Whether the index has used up its memory.
    ///
    /// A compaction keeps the deletions of its own revision, and no later compaction is possible before the next write.
    /// So deleted keys that linger for this reason do not keep that write out.
    pub(crate) fn is_index_full(&self) -> bool {
        let bytes_max = self.budget.index_max();
        self.budget.index_bytes() >= bytes_max
            && (self.budget.lasting_index_bytes() >= bytes_max || !self.is_all_compacted())
    }

    /// Whether users and roles must not grow. They count towards the index, but a few always fit, so that an operator
    /// can give somebody the right to clean up.
    pub fn is_auth_full(&self) -> bool {
        let bytes = self.reader.auth().memory_bytes();
        bytes >= self.budget.plan().floor() && (self.is_index_full() || bytes >= self.budget.auth_bytes_max())
    }
}
