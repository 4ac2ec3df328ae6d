//! Read access to the store while it changes. A reader is cheap to clone and can be used from any thread.

pub(crate) mod lock_keys;
pub(crate) mod resident;

use std::sync::Arc;
use std::time::Duration;

use kvorum_api::etcdserverpb::{AlarmMember, AlarmType, InternalRaftRequest, RangeRequest, TxnRequest};
use kvorum_api::{EtcdError, LeaseId, LogIndex};

use crate::apply::Applied;
use crate::auth::{Access, AuthState, Caller, SharedAuth};
use crate::backend::BackendError;
use crate::error::{HistoryError, ReadError};
use crate::event::{Event, checked_key_of};
use crate::gaps::Gaps;
use crate::kv::change_counts::Census;
use crate::kv::folder::{Folder, FolderQuery, list_folder};
use crate::kv::hash::{FinishedHash, HashKv, hash_all, hash_kv, visit_revisions};
use crate::kv::history::{HistoryLimits, PastEvents, check_not_compacted, events_of, history};
use crate::kv::key_entry::KeyRevision;
use crate::kv::pending::PendingReply;
use crate::kv::range::RangeCursor;
use crate::kv::receipt::{self, NoReply, Receipt};
use crate::kv::reclaimable::{Reclaimable, reclaimable};
use crate::kv::usage::{SpaceUse, space_use};
use crate::kv::value_loader::ValueLoader;
use crate::kv::write::bulk::clean_up;
use crate::lease::LeaseInfo;
use crate::member::Membership;
use crate::operations::OperationCounts;
use crate::revision::{KvBytes, Revision};
use crate::shared::{Pin, SharedStore};
use crate::version::{FIRST_STORAGE_VERSION, Version};
use crate::watch::Interest;

/// A handle for reading the store. Methods that may read the backend say so: they can block on the disk, and must not
/// be called on a thread that serves connections.
#[derive(Clone)]
pub struct Reader {
    shared: Arc<SharedStore>,
    pin: Option<Arc<Pin>>,
}

/// Sizes of the data in memory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Statistics {
    /// Keys that exist now.
    pub keys: u64,
    /// Bytes of current values kept in memory.
    pub value_bytes: u64,
    /// Revisions not yet committed to the backend.
    pub overlay_revisions: usize,
    pub leases: usize,
}

impl Reader {
    pub(crate) fn new(shared: Arc<SharedStore>) -> Self {
        Self { shared, pin: None }
    }

    /// Returns a reader that pins `revision`: its [`Self::history`] and [`Self::value_before`] still work after a
    /// compaction above that revision.
    ///
    /// Compactions wait for the returned reader and its clones, until `idle_timeout` has passed without a call of
    /// [`Self::record_progress`]. The pin is then cut off, and the reader behaves like an unpinned reader.
    ///
    /// The pin has no effect if a compaction above `revision` has already begun to remove data. That cannot be the case
    /// if the caller holds a valid pin on the same or a lower revision, or has held the writer since the store was at
    /// `revision`.
    #[must_use]
    pub fn pinned(&self, revision: i64, idle_timeout: Duration) -> Self {
        let pin = Pin::with_idle_timeout(&self.shared, revision, idle_timeout);
        Self { shared: self.shared.clone(), pin: Some(Arc::new(pin)) }
    }

    /// The revision that this reader has pinned. `None` if it has no pin, or if the pin has become invalid: a
    /// compaction has stopped waiting for it, or a received snapshot is compacted further.
    pub fn pinned_revision(&self) -> Option<i64> {
        self.pin.as_ref().filter(|pin| pin.check().is_ok()).map(|pin| pin.revision)
    }

    /// Reports that this reader is still making progress, so that compactions keep waiting for the revision that it has
    /// pinned: their idle timeout starts again. Does nothing if the reader has no pin.
    pub fn record_progress(&self) {
        if let Some(pin) = &self.pin {
            pin.record_progress();
        }
    }

    /// Fails if revision `from` is compacted, so that [`Self::history`] cannot begin there. A compaction that still
    /// waits for this reader's pin does not count.
    pub fn check_history(&self, from: i64) -> Result<(), HistoryError> {
        check_not_compacted(&self.shared, self.pin.as_deref(), from)
    }

    /// The store's revision; 1 when nothing was ever written.
    pub fn revision(&self) -> i64 {
        self.shared.revision()
    }

    /// Whether a restore with `--bump-revision` has raised the revision, and nothing was written since.
    pub fn is_revision_raised(&self) -> bool {
        let revision = self.revision();
        let is_jump = self.gaps().last_end() == Some(revision);
        !is_jump && self.compact_revision() == revision && self.shared.index.read().empty_records.contains(&revision)
    }

    /// The revisions that were skipped when a new history began.
    pub fn gaps(&self) -> Gaps {
        self.shared.gaps.read().clone()
    }

    /// The number of revisions since the latest compaction.
    pub fn kept_revisions(&self) -> u64 {
        self.shared.gaps.read().count(self.compact_revision().max(0), self.revision())
    }

    /// Estimates the number of records in the database, as the total for the progress of long tasks: one record for
    /// each key, and one for each revision since the last compaction.
    pub fn estimated_records(&self) -> u64 {
        self.statistics().keys + self.kept_revisions()
    }

    /// The revision of the latest compaction; -1 if the store was never compacted.
    pub fn compact_revision(&self) -> i64 {
        self.shared.compact_revision()
    }

    /// The index of the last applied entry.
    pub fn applied_index(&self) -> LogIndex {
        self.shared.applied_index()
    }

    /// Starts a range at the current revision, or the requested one. The request must have passed
    /// [`crate::check_range`].
    #[inline]
    pub fn range(&self, request: &RangeRequest) -> Result<RangeCursor, ReadError> {
        RangeCursor::begin(&self.shared, request)
    }

    /// Begins a range again that [`Self::range`] has accepted, as a reply that need never be in memory as a whole.
    pub fn pending_range(&self, request: RangeRequest) -> PendingReply {
        PendingReply::of_request(&self.shared, request)
    }

    /// One page of the keys and folders directly below a prefix, at the current revision. A folder stands for all keys
    /// that continue with a further separator.
    pub fn list_folder(&self, query: FolderQuery<'_>) -> Folder {
        let index = self.shared.index.read();
        list_folder(&index, query, self.shared.revision())
    }

    /// The last `limit` revisions below `before` at which `key` was put or deleted, newest first. Compacted revisions
    /// are left out.
    pub fn revisions(&self, key: &[u8], before: i64, limit: usize) -> Vec<KeyRevision> {
        let index = self.shared.index.read();
        let current = self.shared.revision();
        let compacted = self.shared.compact_revision();
        let Some(entry) = index.entry(key) else { return Vec::new() };

        let mut revisions = Vec::new();
        let mut last_revision = current;
        for stamp in entry.newest_first().skip_while(|stamp| stamp.revision.main > current) {
            if last_revision < compacted || revisions.len() == limit {
                break;
            }
            let revision = stamp.revision.main;
            if revision < before {
                revisions.push(KeyRevision { revision, version: stamp.version, last_revision });
            }
            last_revision = revision - 1;
        }
        revisions
    }

    /// Checks that a scan of the backend, which has passed all revisions below `until`, has found exactly the records
    /// that the index has for them. A damaged or outdated page can hide records, although all that were read are valid.
    pub fn check_census(&self, census: &mut Census, until: i64) -> Result<(), BackendError> {
        census.compare(self.shared.index.read().changes(), until);
        census.check(&*self.shared.backend)
    }

    /// A revision up to which the backend has certainly committed all changes.
    pub fn stored_revision(&self) -> i64 {
        let current = self.revision();
        self.shared.overlay.read().first_revision().map_or(current, |first| current.min(first - 1))
    }

    /// Passes the revisions that the index has for the next keys from `from` on to `visit`. Returns the key to continue
    /// with, or `None` at the end.
    pub fn visit_revisions(&self, from: &[u8], visit: &mut dyn FnMut(Revision)) -> Option<Vec<u8>> {
        visit_revisions(&self.shared, from, visit)
    }

    /// Whether the index has the record that is stored under `revision`. It lacks those that a compaction has dropped.
    /// A record that names no key counts as listed.
    pub fn lists_record(&self, revision: Revision, stored: &[u8]) -> bool {
        let Some(key) = checked_key_of(stored) else { return true };
        self.shared.index.read().entry(key).is_some_and(|entry| entry.has_revision(revision))
    }

    /// Starts a transaction that satisfies [`crate::is_read_only`], at the current revision.
    pub fn read_only_txn(&self, request: TxnRequest) -> PendingReply {
        PendingReply::of_txn(&self.shared, request)
    }

    /// The reply that `request` got, or would have got, when it was applied with this receipt.
    pub fn reply_again(&self, request: &InternalRaftRequest, receipt: &Receipt) -> Result<Applied, NoReply> {
        receipt::reply(&self.shared, request, receipt)
    }

    /// The events from revision `from` on: at most `limit_revisions` complete revisions, and not much more than 1 MiB.
    /// May read the backend.
    pub fn history(&self, from: i64, limit_revisions: usize) -> Result<PastEvents, HistoryError> {
        let limits = HistoryLimits { revisions: limit_revisions, ..HistoryLimits::NONE };
        self.history_of(&Interest::everything(), from, limits, &|| true)
    }

    /// Like [`Self::history`], but returns only the events in `interest`. The limits count the other events too.
    /// Once `is_wanted` returns false, the read stops, and its result covers no revision.
    pub fn history_of(
        &self,
        interest: &Interest,
        from: i64,
        limits: HistoryLimits,
        is_wanted: &dyn Fn() -> bool,
    ) -> Result<PastEvents, HistoryError> {
        history(&self.shared, self.pin.as_deref(), interest, from, limits, is_wanted)
    }

    /// The next events in `interest` of one main revision, until they reach one of the limits. May read the backend.
    ///
    /// A damaged page can hide events from this read, so the caller must compare their total with that of
    /// [`Self::history_of`].
    pub fn events_of(
        &self,
        interest: &Interest,
        from: Revision,
        events_max: usize,
        bytes_max: usize,
    ) -> Result<Vec<Event>, HistoryError> {
        let events = events_of(&self.shared, interest, from, events_max, bytes_max);
        self.check_history(from.main).and(events)
    }

    /// The value of a key just before `revision`; `None` if the key did not exist or `revision - 1` is compacted. May
    /// read the backend.
    pub fn value_before(&self, key: &[u8], revision: i64) -> Result<Option<KvBytes>, ReadError> {
        let found = {
            let index = self.shared.index.read();
            if revision - 1 < self.shared.compact_revision_for(self.pin.as_deref()) {
                return Ok(None);
            }
            let Some(entry) = index.entry(key) else { return Ok(None) };
            let Some(stamp) = entry.live_at(revision - 1) else { return Ok(None) };
            match entry.value_at(&stamp) {
                Some(value) => return Ok(Some(value.clone())),
                None => stamp.revision,
            }
        };
        // A compaction may have removed the value since the index lock was released; the result is then `None`.
        match self.shared.fetch(found)? {
            None if revision > self.shared.compact_revision_for(self.pin.as_deref()) => {
                Err(self.shared.missing(found).into())
            }
            value => Ok(value),
        }
    }

    /// The size of a key's current `KeyValue`, or 0 if the key does not exist. May read the backend, but not the value.
    pub fn current_size(&self, key: &[u8]) -> Result<usize, BackendError> {
        let revision = match self.shared.index.read().entry(key).filter(|entry| entry.is_live()) {
            Some(entry) => entry.latest().revision,
            None => return Ok(0),
        };
        if let Some(uncommitted) = self.shared.overlay.read().value(revision) {
            return Ok(uncommitted.len());
        }

        let mut size = None;
        self.shared.backend.read(&mut |transaction| transaction.revision_length(revision).map(|found| size = found))?;
        Ok(size.unwrap_or(0))
    }

    /// The `KeyValue` that a put has stored under `revision`; `None` if the store has no such record, for example after
    /// a compaction. May read the backend.
    pub fn fetch(&self, revision: Revision) -> Result<Option<KvBytes>, BackendError> {
        self.shared.fetch(revision)
    }

    /// etcd's `HashKV`; 0 means the current revision. Reads the whole history, in bounded transactions.
    pub fn hash_kv(&self, revision: i64) -> Result<HashKv, ReadError> {
        self.hash_kv_while(revision, &|| true)
    }

    /// Computes etcd's `HashKV` like [`Self::hash_kv`], but fails once `is_wanted` returns false. `is_wanted` is called
    /// before each backend transaction.
    pub fn hash_kv_while(&self, revision: i64, is_wanted: &dyn Fn() -> bool) -> Result<HashKv, ReadError> {
        hash_kv(&self.shared, revision, is_wanted)
    }

    /// The hashes that the latest compactions have saved since this member started or last installed a snapshot, in
    /// ascending order of revision.
    pub fn finished_hashes(&self) -> Vec<FinishedHash> {
        self.shared.hashes.read().all()
    }

    /// etcd's `Maintenance.Hash` over all buckets. Reads everything.
    pub fn hash(&self) -> Result<u32, ReadError> {
        self.hash_while(&|| true)
    }

    /// Computes etcd's `Maintenance.Hash` like [`Self::hash`], but fails once `is_wanted` returns false. `is_wanted` is
    /// called before each backend transaction that reads revisions.
    pub fn hash_while(&self, is_wanted: &dyn Fn() -> bool) -> Result<u32, ReadError> {
        hash_all(&self.shared, is_wanted)
    }

    /// Estimates which key prefixes use the most space, including history. Names none if their shares could be wrong by
    /// five points. Reads only memory, for some milliseconds.
    pub fn space_use(&self) -> SpaceUse {
        space_use(&self.shared)
    }

    /// Estimates the size of all records of keys, including those that the backend has not committed yet.
    pub fn record_bytes(&self) -> u64 {
        self.shared.index.read().sample.total_bytes()
    }

    /// Estimates what compactions would free, from one record in each `grain_bytes` of the store. If the store has
    /// never been larger than 13,000 grains, the result depends only on its records. May read the backend.
    pub fn reclaimable(&self, grain_bytes: u64) -> Result<Reclaimable, BackendError> {
        reclaimable(&self.shared, grain_bytes)
    }

    pub fn members(&self) -> Arc<Membership> {
        self.shared.membership.read().clone()
    }

    /// All raised alarms, ordered by kind and member.
    pub fn alarms(&self) -> Vec<AlarmMember> {
        self.shared.alarms.read().list(AlarmType::None as i32)
    }

    /// 0 while authentication is disabled; otherwise a number that changes whenever users, roles or permissions change.
    #[inline]
    pub fn auth_generation(&self) -> u64 {
        self.shared.auth_generation()
    }

    pub fn auth(&self) -> SharedAuth {
        SharedAuth(self.shared.share_auth())
    }

    /// [`AuthState::password_hash`], and the auth revision at which the user had it.
    pub fn password_hash(&self, user: &str) -> Result<(Option<bytes::Bytes>, u64), EtcdError> {
        let auth = self.auth();
        Ok((auth.password_hash(user)?, auth.revision()))
    }

    /// Checks whether the caller may run a transaction. A put with a lease also needs write permission for that lease's
    /// keys.
    pub fn check_txn_permission(
        &self,
        auth: &AuthState,
        caller: Caller<'_>,
        txn: &TxnRequest,
    ) -> Result<(), EtcdError> {
        auth.check_txn(caller, &self.shared.leases.read(), txn)
    }

    /// Checks whether the caller may access all keys of a lease. A lease that does not exist has no keys, so the check
    /// passes.
    pub fn check_lease_permission(
        &self,
        auth: &AuthState,
        caller: Caller<'_>,
        access: Access,
        id: LeaseId,
    ) -> Result<(), EtcdError> {
        auth.check_lease(caller, access, &self.shared.leases.read(), id)
    }

    pub fn cluster_version(&self) -> Option<String> {
        self.shared.membership.read().cluster_version.clone()
    }

    /// The etcd version of the storage schema, which follows the cluster version. Clusters older than 3.6 store no such
    /// version, and report 3.5.
    pub fn storage_version(&self) -> Option<String> {
        let version: Version = self.cluster_version()?.parse().ok()?;
        let stored = if version < FIRST_STORAGE_VERSION { Version::of(3, 5) } else { version.cluster() };
        Some(stored.to_string())
    }

    /// The ids of all leases, in ascending order.
    pub fn lease_ids(&self) -> Vec<LeaseId> {
        self.first_lease_ids(usize::MAX)
    }

    pub fn first_lease_ids(&self, limit: usize) -> Vec<LeaseId> {
        self.shared.leases.read().ids().take(limit).collect()
    }

    /// Up to `limit` keys of a lease, and the total number of its keys. After a log entry that changed many keys, the
    /// total may be out of date until the next backend commit.
    pub fn first_lease_keys(&self, id: LeaseId, limit: usize) -> (Vec<Arc<[u8]>>, usize) {
        let leases = self.shared.leases.read();
        (leases.keys(id).take(limit).cloned().collect(), leases.key_count(id))
    }

    /// The memory of a list of a lease's keys.
    pub fn lease_key_list_bytes(&self, id: LeaseId) -> usize {
        let leases = self.shared.leases.read();
        leases.key_bytes(id) + leases.key_count(id) * size_of::<bytes::Bytes>()
    }

    /// The keys of locks and elections. With very many leases, only some of them.
    pub fn lock_keys(&self) -> Vec<lock_keys::LockKey> {
        lock_keys::lock_keys(&self.shared)
    }

    pub fn lease_count(&self) -> usize {
        self.shared.leases.read().len()
    }

    pub fn lease(&self, id: LeaseId) -> Option<LeaseInfo> {
        self.shared.leases.read().info(id)
    }

    /// The keys attached to a lease, sorted; empty if there is no such lease.
    pub fn lease_keys(&self, id: LeaseId) -> Vec<Arc<[u8]>> {
        let leases = self.shared.leases.read();
        let mut keys = Vec::with_capacity(leases.key_count(id));
        keys.extend(leases.keys(id).cloned());
        if leases.has_unmerged_keys(id) {
            drop(leases);
            keys.sort_unstable();
        }
        keys
    }

    /// Drops the in-memory copies (the overlay) of the changes that the backend has committed, and frees the memory of
    /// keys that were deleted in bulk. Must be called once the backend commit with this sequence number is visible to
    /// new read transactions.
    pub fn committed(&self, sequence: u64) {
        let mut cleaned = 0;
        loop {
            // The clean-up reads the deleted keys, which a compaction may drop once they have left the overlay.
            let deletion = self.shared.overlay.read().committed_deletion(sequence);
            if let Some(deletion) = deletion {
                clean_up(&self.shared, &deletion);
                cleaned = deletion.tombstones.last_revision().main;
            }

            // Drop the evicted items only after the overlay's lock is released, because every put needs that lock.
            let evicted = self.shared.overlay.write().evict(sequence);
            if evicted.is_none() {
                break;
            }
        }

        if self.shared.leases.read().needs_clean_up() {
            let ended = self.shared.leases.write().finish_clean_up(cleaned);
            drop(ended);
        }

        self.shared.records.write().evict(sequence);
    }

    /// Counts of the operations on keys since the store was opened, for metrics.
    pub fn operations(&self) -> OperationCounts {
        self.shared.operations.counts()
    }

    /// Begins to load the current values that are not in memory, as after [`crate::open_with`].
    pub fn value_loader(&self) -> ValueLoader {
        ValueLoader::new(self.shared.clone())
    }

    pub fn statistics(&self) -> Statistics {
        let (keys, value_bytes) = {
            let index = self.shared.index.read();
            (index.live_keys(), index.value_bytes())
        };
        Statistics {
            keys,
            value_bytes,
            overlay_revisions: self.shared.overlay.read().len(),
            leases: self.shared.leases.read().len(),
        }
    }
}
