//! Opens the store from a backend: rebuilds the index from the stored revisions, and reads all other buckets into
//! memory. Installing a snapshot from another member does the same to a running store.

mod entry_list;
mod jobs;
mod key_ranges;
mod merged;
mod revisions;
mod waste;

use std::ops::ControlFlow;
use std::sync::Arc;

use kvorum_api::{LeaseId, LogIndex, MemberId, Term};
use kvorum_base::ids::bytes_to_hex;
use parking_lot::RwLockWriteGuard;

use crate::alarm::Alarms;
use crate::apply::{Pauses, Writer};
use crate::auth::AuthState;
use crate::backend::{Backend, BackendError, Bucket, ReadTransaction};
use crate::error::OpenError;
use crate::gaps::Gaps;
use crate::keyspace::{alarm, auth, cluster, lease, members, meta};
use crate::kv::compaction::Compactions;
use crate::kv::hash::FinishedHashes;
use crate::kv::index::Index;
use crate::kv::key_entry::ATTACHMENT_BYTES;
use crate::kv::write::Uncommitted;
use crate::lease::{LeaseInfo, Leases};
use crate::member::Membership;
use crate::reader::Reader;
use crate::reader::resident::{LEASE_BYTES, SMALL_INDEX_BYTES};
use crate::shared::SharedStore;
use crate::{Position, RecordError};

pub use jobs::{Job, Workers};
pub use revisions::{StoredIndex, StoredRevisions};

/// The store's revision before the first write.
const FIRST_REVISION: i64 = 1;

/// The part of a member's configuration that the store needs. All members must agree on the lease settings.
#[derive(Clone, Debug)]
pub struct StoreConfig {
    pub member_id: MemberId,
    /// How many bytes of current values the index may keep in memory. With 0, every value is read from the overlay or
    /// the backend.
    pub value_budget_bytes: u64,
    /// The database size at which writes are refused; `None` for no quota.
    pub quota_bytes: Option<u64>,
    /// The minimum TTL of a lease. A grant with a shorter TTL gets this TTL instead.
    pub lease_ttl_seconds_min: i64,
    /// Whether lease checkpoints are written to the backend in a cluster older than 3.6 (a feature gate). Newer
    /// clusters always write them.
    pub lease_checkpoint_persist: bool,
    /// Maximum number of learners in the cluster (`--max-learners`); all members should agree.
    pub learners_max: usize,
}

/// A lease as loaded from the backend. A stored TTL below the configured minimum is raised to that minimum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RestoredLease {
    pub id: LeaseId,
    pub ttl_seconds: i64,
    /// The remaining TTL at the last stored checkpoint; 0 if no checkpoint is stored.
    pub remaining_ttl_seconds: i64,
}

/// The stored data that other components need after the store was opened, or after a snapshot was installed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Restored {
    /// The backend contains the effects of all log entries up to this index; 0 for a new backend.
    pub consistent_index: LogIndex,
    pub consistent_term: Term,
    /// Raft's configuration, in the JSON form in which it was stored.
    pub conf_state: Option<Vec<u8>>,
    pub membership: Arc<Membership>,
    /// Sorted by id.
    pub leases: Vec<RestoredLease>,
    /// A compaction was interrupted: the caller must call [`Writer::compaction_step`] until that returns `Finished`.
    pub compaction_pending: bool,
    /// Whether the backend has any data that clients have written: a revision, a lease, a user or a role
    /// ([`has_client_data`]).
    pub has_client_data: bool,
}

/// Whether a backend has a revision, a lease, a user or a role.
pub fn has_client_data(backend: &dyn Backend) -> Result<bool, BackendError> {
    let mut is_found = false;
    backend.read(&mut |transaction| {
        [Bucket::Key, Bucket::Lease, Bucket::AuthUsers, Bucket::AuthRoles].into_iter().try_for_each(|bucket| {
            transaction.scan(bucket, &[], None, &mut |_, _| {
                is_found = true;
                ControlFlow::Break(())
            })
        })
    })?;
    Ok(is_found)
}

/// Opens the store over a backend, which may be empty, and loads the current values.
pub fn open(config: StoreConfig, backend: Arc<dyn Backend>) -> Result<(Writer, Reader, Restored), OpenError> {
    let revisions = StoredRevisions::read(&*backend, config.value_budget_bytes)?;
    let (writer, reader, restored) = open_with(config, backend, revisions.into_index()?)?;
    reader.value_loader().finish()?;
    Ok((writer, reader, restored))
}

/// Like [`open`], for a caller that has already scanned the backend and built the index with `StoredRevisions`. No
/// value is in memory until the caller runs [`Reader::value_loader`].
pub fn open_with(
    config: StoreConfig,
    backend: Arc<dyn Backend>,
    index: StoredIndex,
) -> Result<(Writer, Reader, Restored), OpenError> {
    let loaded = Loaded::read(&config, &*backend, index)?;
    let shared = Arc::new(SharedStore::new(backend.clone(), Index::new(config.value_budget_bytes)));
    let compactions = loaded.compactions(&shared, 0);
    let applied = loaded.applied();
    let storage_version = loaded.meta.storage_version.clone();
    let is_newly_bumped = loaded.is_newly_bumped();
    shared.publish_purged_revision(loaded.meta.compact_revision());
    let restored = loaded.install(&shared, shared.index.write(), shared.leases.write());

    let mut writer = Writer {
        shared,
        config,
        uncommitted: Uncommitted::new(),
        compactions,
        applied,
        taken: applied,
        storage_version,
        size_in_use_bytes: backend.size_in_use_bytes(),
        pauses: Pauses::default(),
        has_failed: false,
        checks_quota: true,
        changes: None,
    };

    begin_auth(&mut writer);
    if is_newly_bumped {
        writer.remove_older_empty_records();
    }
    let reader = writer.reader();
    Ok((writer, reader, restored))
}

impl Writer {
    /// Replaces the state with a snapshot from another member, while readers continue.
    ///
    /// `received` contains the snapshot. After reading it, this method calls `switch`, which must make the snapshot the
    /// content of the backend that this writer was opened with.
    ///
    /// Applied changes that are not committed yet are discarded, because the snapshot includes them. Existing readers
    /// continue with the new state. A read in progress fails as compacted if the snapshot has compacted its revision.
    /// All other reads give the same answer as before, because the snapshot only extends the history.
    ///
    /// The caller must:
    /// - ensure that no commit is in progress, and that no batch taken earlier is committed afterwards;
    /// - replace its own copy of the leases with [`Restored::leases`], and update the backend sizes that it keeps;
    /// - call [`Self::compaction_step`] if a compaction is pending;
    /// - treat all watchers as unsynced, as etcd does. The skipped revisions produce no events, so each watcher must
    ///   read them with [`Reader::history`], which reports whether they are compacted. Events resume with the revision
    ///   after [`Reader::revision`].
    ///
    /// The old and the new index are in memory at the same time.
    ///
    /// # Errors
    /// If the snapshot cannot be read or is too old, or if `switch` fails, the store is unchanged. While a failing
    /// `switch` ran, reads below the snapshot's compact revision may have failed as compacted. The caller decides
    /// whether the member can continue. If only the loading of the values fails, the store has the new state.
    pub fn restore(
        &mut self,
        received: &dyn Backend,
        switch: impl FnOnce() -> Result<(), BackendError>,
    ) -> Result<Restored, OpenError> {
        let received = Received::read(&self.config, received)?;
        let restored = self.install(received, switch)?;
        self.reader().value_loader().finish()?;
        Ok(restored)
    }

    /// The configuration that [`Received::read`] needs.
    pub fn config(&self) -> &StoreConfig {
        &self.config
    }

    /// Replaces the state with a snapshot from another member that was already read into memory. The contract is that
    /// of [`Self::restore`], but the call takes only about as long as `switch` and freeing the old index. No
    /// value is in memory until the caller runs [`Reader::value_loader`].
    ///
    /// If the snapshot's index [was deferred](StoredRevisions::defer_index), this method frees the old index first, and
    /// readers wait while it builds the new one. So do the readers of leases, if those take much memory. If the
    /// building fails, all reads of keys fail, and the member must stop.
    pub fn install(
        &mut self,
        received: Received,
        switch: impl FnOnce() -> Result<(), BackendError>,
    ) -> Result<Restored, OpenError> {
        let Received { loaded, is_index_deferred } = received;
        let applied = loaded.applied();
        if applied.index < self.applied.index {
            return Err(OpenError::Behind { received: applied.index, applied: self.applied.index });
        }

        let compactions = loaded.compactions(&self.shared, self.compactions.epoch() + 1);
        let storage_version = loaded.meta.storage_version.clone();
        let is_newly_bumped = loaded.is_newly_bumped();
        let shared = self.shared.clone();
        let mut index = shared.index.write();
        loaded.switch_backend(&shared, switch)?;
        let restored = if is_index_deferred {
            drop(loaded);
            free_index(&mut index, &shared);
            let freed_leases = free_large_leases(&shared);
            let loaded = Loaded::read_switched(&self.config, &shared)?;
            loaded.install(&shared, index, freed_leases.unwrap_or_else(|| shared.leases.write()))
        } else {
            loaded.install(&shared, index, shared.leases.write())
        };

        self.compactions = compactions;
        self.storage_version = storage_version;
        self.uncommitted.take();
        self.applied = applied;
        self.taken = applied;
        self.size_in_use_bytes = shared.backend.size_in_use_bytes();
        begin_auth(self);
        if is_newly_bumped {
            self.remove_older_empty_records();
        }
        self.record_replacement();
        Ok(restored)
    }
}

fn free_index(index: &mut Index, shared: &SharedStore) {
    *index = Index::new(0);
    // The overlay (changes that await a backend commit) lists the keys of a large DeleteRange through the old index.
    shared.overlay.write().clear();
}

/// Frees the leases with their copies of keys, unless they are small. They then stay locked, because a permission check
/// would pass for a lease that seems to have no keys. Small ones remain, so that renewals need not wait.
fn free_large_leases(shared: &SharedStore) -> Option<RwLockWriteGuard<'_, Leases>> {
    let mut leases = shared.leases.write();
    let key_bytes = leases.ids().flat_map(|id| leases.keys(id)).map(|key| (ATTACHMENT_BYTES + key.len()) as u64);
    if leases.len() as u64 * LEASE_BYTES + key_bytes.sum::<u64>() <= SMALL_INDEX_BYTES {
        return None;
    }
    *leases = Leases::default();
    Some(leases)
}

/// A snapshot from another member, read into memory and ready for `Writer::install`. Reading is slow, so it is a
/// separate step that does not need the writer.
pub struct Received {
    loaded: Loaded,
    is_index_deferred: bool,
}

impl Received {
    pub fn read(config: &StoreConfig, backend: &dyn Backend) -> Result<Self, OpenError> {
        Self::with(config, backend, StoredRevisions::read(backend, config.value_budget_bytes)?)
    }

    /// Reads a snapshot into memory like [`Self::read`], but without scanning its revisions: the caller has already
    /// passed all of them to `revisions`.
    pub fn with(config: &StoreConfig, backend: &dyn Backend, revisions: StoredRevisions) -> Result<Self, OpenError> {
        let is_index_deferred = revisions.is_index_deferred;
        Ok(Self { loaded: Loaded::read(config, backend, revisions.into_index()?)?, is_index_deferred })
    }

    /// The last log entry whose effects the snapshot includes.
    pub fn applied(&self) -> Position {
        self.loaded.applied()
    }

    /// What [`crate::Resident::index_bytes`] will be with this snapshot.
    pub fn index_bytes(&self) -> u64 {
        self.loaded.index.resident_bytes + self.loaded.lease_table.len() as u64 * LEASE_BYTES
    }
}

/// The content of a backend, loaded into memory.
struct Loaded {
    meta: Meta,
    index: Index,
    revision: i64,
    leases: Vec<RestoredLease>,
    lease_table: Leases,
    alarms: Alarms,
    membership: Membership,
    auth: AuthState,
    has_client_data: bool,
}

impl Loaded {
    fn read(config: &StoreConfig, backend: &dyn Backend, stored: StoredIndex) -> Result<Self, OpenError> {
        let meta = read_meta(backend)?;
        let StoredIndex { mut index, last_revision } = stored;
        let leases = read_leases(backend, config.lease_ttl_seconds_min)?;
        // The store's revision can be above the last stored revision, if a compaction has removed the newest records.
        let revision = last_revision.max(meta.compact_revision()).max(meta.gaps.last_end().unwrap_or(FIRST_REVISION));

        // Attach the keys to their leases. A stored key may name a lease that does not exist, and then has no lease.
        let mut lease_table = Leases::default();
        for lease in &leases {
            let RestoredLease { id, ttl_seconds, remaining_ttl_seconds } = *lease;
            lease_table.insert(id, LeaseInfo { ttl_seconds, remaining_ttl_seconds });
        }
        for entry in index.entries_mut().filter(|entry| entry.lease() != LeaseId::NONE) {
            if !lease_table.attach(entry.lease(), entry.key().into(), 0) {
                entry.set_lease(LeaseId::NONE);
            }
        }
        index.count_contents(meta.compact_revision().max(0));

        let alarms = read_alarms(backend)?;
        let membership = read_membership(backend)?;
        let auth = read_auth(backend)?;
        let has_client_data = has_client_data(backend)?;
        Ok(Self { meta, index, revision, leases, lease_table, alarms, membership, auth, has_client_data })
    }

    fn applied(&self) -> Position {
        Position { index: self.meta.consistent_index, term: self.meta.consistent_term }
    }

    /// Whether the compaction that `snapshot restore --bump-revision` has scheduled is unfinished.
    fn is_newly_bumped(&self) -> bool {
        let newest = self.index.empty_records.iter().copied().max();
        newest > self.meta.finished_compaction && newest <= self.meta.scheduled_compaction
    }

    fn compactions(&self, shared: &Arc<SharedStore>, epoch: u64) -> Compactions {
        let Meta { scheduled_compaction: scheduled, finished_compaction: finished, .. } = self.meta;
        let mut compactions = Compactions::restored(scheduled, finished, epoch);
        if self.meta.compaction_pending() {
            let target = scheduled.expect("a pending compaction was scheduled");
            compactions.schedule(target, finished.unwrap_or(-1), self.index.live_keys(), shared);
        }
        compactions
    }

    /// Calls `switch`, which makes the loaded data the content of the backend. The caller holds the index lock until it
    /// has called [`Self::install`], so that readers see all of the new state or none of it.
    fn switch_backend(
        &self,
        shared: &SharedStore,
        switch: impl FnOnce() -> Result<(), BackendError>,
    ) -> Result<(), BackendError> {
        // Before the switch, raise the purged revision, below which even pinned reads fail. A read that then misses a
        // record in the new backend fails as compacted, instead of reporting a damaged store.
        let purged_revision = shared.purged_revision();
        shared.publish_purged_revision(self.meta.compact_revision().max(purged_revision));
        switch().inspect_err(|_| shared.publish_purged_revision(purged_revision))
    }

    /// Builds the key index and the leases from the leader's snapshot, after [`Self::switch_backend`].
    fn read_switched(config: &StoreConfig, shared: &SharedStore) -> Result<Self, OpenError> {
        let backend = &*shared.backend;
        let read =
            || Self::read(config, backend, StoredRevisions::read(backend, config.value_budget_bytes)?.into_index()?);
        read().inspect_err(|_| shared.refuse_all_reads())
    }

    /// Replaces the shared state with the loaded state. The backend must have the loaded data already: a reader that no
    /// longer finds a value in the overlay must find it there.
    fn install(
        self,
        shared: &SharedStore,
        mut index: RwLockWriteGuard<'_, Index>,
        mut leases: RwLockWriteGuard<'_, Leases>,
    ) -> Restored {
        let old_index = std::mem::replace(&mut *index, self.index);
        *leases = self.lease_table;
        drop(leases);
        shared.overlay.write().clear();
        shared.records.write().clear();
        *shared.alarms.write() = self.alarms;
        let membership = Arc::new(self.membership);
        *shared.membership.write() = Arc::clone(&membership);
        shared.change_auth(|auth| *auth = self.auth);
        *shared.hashes.write() = FinishedHashes::default();
        shared.gaps.write().clone_from(&self.meta.gaps);

        shared.publish_compact_revision(self.meta.compact_revision());
        shared.publish_revision(self.revision);
        shared.publish_applied_index(self.meta.consistent_index);

        drop(index);
        drop(old_index);
        Restored {
            consistent_index: self.meta.consistent_index,
            consistent_term: self.meta.consistent_term,
            compaction_pending: self.meta.compaction_pending(),
            conf_state: self.meta.conf_state,
            membership,
            leases: self.leases,
            has_client_data: self.has_client_data,
        }
    }
}

#[derive(Default)]
struct Meta {
    consistent_index: LogIndex,
    consistent_term: Term,
    conf_state: Option<Vec<u8>>,
    scheduled_compaction: Option<i64>,
    finished_compaction: Option<i64>,
    storage_version: Option<String>,
    gaps: Gaps,
}

impl Meta {
    /// The revision of the latest compaction, finished or not; -1 if the store was never compacted.
    fn compact_revision(&self) -> i64 {
        self.finished_compaction.unwrap_or(-1).max(self.scheduled_compaction.unwrap_or(-1))
    }

    fn compaction_pending(&self) -> bool {
        self.scheduled_compaction.unwrap_or(-1) > self.finished_compaction.unwrap_or(-1)
    }
}

/// The end of the last gap in a database's revisions, unless a compaction has passed it. etcd knows no gaps, so it may
/// serve the database only after such a compaction.
pub fn uncompacted_gap_end(backend: &dyn Backend) -> Result<Option<i64>, OpenError> {
    let meta = read_meta(backend)?;
    Ok(meta.gaps.last_end().filter(|end| *end > meta.compact_revision()))
}

fn read_meta(backend: &dyn Backend) -> Result<Meta, OpenError> {
    let mut found = Meta::default();
    read_bucket(backend, Bucket::Meta, &mut |key, value| {
        match key {
            meta::CONSISTENT_INDEX => found.consistent_index = LogIndex(meta::parse_number(value)?),
            meta::TERM => found.consistent_term = Term(meta::parse_number(value)?),
            meta::CONF_STATE => found.conf_state = Some(value.to_vec()),
            meta::SCHEDULED_COMPACTION => found.scheduled_compaction = Some(meta::parse_compaction(value)?),
            meta::FINISHED_COMPACTION => found.finished_compaction = Some(meta::parse_compaction(value)?),
            meta::REVISION_GAPS => found.gaps = meta::parse_gaps(value)?,
            meta::STORAGE_VERSION => {
                found.storage_version = Some(str::from_utf8(value)?.to_owned());
            }
            // Ignore unknown records, which a later version may have written.
            _ => {}
        }
        Ok(())
    })?;
    Ok(found)
}

fn read_leases(backend: &dyn Backend, ttl_seconds_min: i64) -> Result<Vec<RestoredLease>, OpenError> {
    let mut leases = Vec::new();
    read_bucket(backend, Bucket::Lease, &mut |_, value| {
        let stored = lease::parse(value)?;
        leases.push(RestoredLease {
            id: LeaseId(stored.id),
            ttl_seconds: stored.ttl.max(ttl_seconds_min),
            remaining_ttl_seconds: stored.remaining_ttl,
        });
        Ok(())
    })?;
    leases.sort_by_key(|lease| lease.id);
    Ok(leases)
}

fn read_alarms(backend: &dyn Backend) -> Result<Alarms, OpenError> {
    let mut alarms = Alarms::default();
    read_bucket(backend, Bucket::Alarm, &mut |key, _| {
        alarms.raise(alarm::parse(key)?);
        Ok(())
    })?;
    Ok(alarms)
}

fn read_membership(backend: &dyn Backend) -> Result<Membership, OpenError> {
    let mut membership = None;
    backend.read(&mut |transaction| {
        membership = Some(membership_of(transaction));
        Ok(())
    })?;
    membership.expect("a successful read ran the action")
}

/// Reads the members, the ids of removed members, the cluster version and the downgrade state within one transaction.
///
/// # Errors
/// If a stored record is malformed or cannot be read.
pub fn membership_of(transaction: &dyn ReadTransaction) -> Result<Membership, OpenError> {
    let mut membership = Membership::default();
    scan_bucket(transaction, Bucket::Members, &mut |key, value| {
        let id = members::parse_key(key)?;
        membership.members.insert(id, members::parse_value(value)?);
        Ok(())
    })?;

    scan_bucket(transaction, Bucket::MembersRemoved, &mut |key, _| {
        membership.removed.insert(members::parse_key(key)?);
        Ok(())
    })?;

    scan_bucket(transaction, Bucket::Cluster, &mut |key, value| {
        match key {
            cluster::CLUSTER_VERSION => {
                let version = str::from_utf8(value)?.to_owned();
                membership.cluster_version = Some(version);
            }
            cluster::DOWNGRADE => membership.downgrade = cluster::parse_downgrade(value)?,
            _ => {}
        }
        Ok(())
    })?;
    Ok(membership)
}

/// The users and roles in a database.
fn read_auth(backend: &dyn Backend) -> Result<AuthState, OpenError> {
    let mut enabled = false;
    let mut revision = 0;
    read_bucket(backend, Bucket::Auth, &mut |key, value| {
        match key {
            auth::ENABLED => enabled = auth::parse_enabled(value),
            auth::REVISION => revision = meta::parse_number(value)?,
            _ => {}
        }
        Ok(())
    })?;

    let mut users = Vec::new();
    read_bucket(backend, Bucket::AuthUsers, &mut |key, value| {
        auth::parse_name(key)?;
        users.push(kvorum_api::authpb::User { name: key.to_vec().into(), ..auth::parse_user(value)? });
        Ok(())
    })?;

    let mut roles = Vec::new();
    read_bucket(backend, Bucket::AuthRoles, &mut |key, value| {
        auth::parse_name(key)?;
        roles.push(kvorum_api::authpb::Role { name: key.to_vec().into(), ..auth::parse_role(value)? });
        Ok(())
    })?;

    Ok(AuthState::restored(enabled, revision, users, roles))
}

/// Sets the auth revision of a new store to 1, as etcd does before it applies the first entry.
fn begin_auth(writer: &mut Writer) {
    if writer.shared.auth().revision() == 0 {
        let revision = writer.shared.change_auth(AuthState::begin);
        writer.set(Bucket::Auth, auth::REVISION.into(), Some(meta::number(revision)));
    }
}

/// Passes every record of a small bucket to `take`, whose error says what is wrong with the record.
fn read_bucket(
    backend: &dyn Backend,
    bucket: Bucket,
    take: &mut dyn FnMut(&[u8], &[u8]) -> Result<(), RecordError>,
) -> Result<(), OpenError> {
    let mut scanned = Ok(());
    backend.read(&mut |transaction| {
        scanned = scan_bucket(transaction, bucket, take);
        Ok(())
    })?;
    scanned
}

fn scan_bucket(
    transaction: &dyn ReadTransaction,
    bucket: Bucket,
    take: &mut dyn FnMut(&[u8], &[u8]) -> Result<(), RecordError>,
) -> Result<(), OpenError> {
    let mut problem = None;
    transaction.scan(bucket, &[], None, &mut |key, value| match take(key, value) {
        Ok(()) => ControlFlow::Continue(()),
        Err(reason) => {
            problem = Some(malformed(bucket, key, &reason.to_string()));
            ControlFlow::Break(())
        }
    })?;
    problem.map_or(Ok(()), Err)
}

fn malformed(bucket: Bucket, key: &[u8], reason: &str) -> OpenError {
    let key = bytes_to_hex(key);
    OpenError::Malformed { bucket: bucket.name(), key, reason: reason.to_owned() }
}
