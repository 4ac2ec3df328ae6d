//! The state shared by the writer and its readers.
//!
//! Locks are taken in this order: index, overlay, pins. Readers hold none of these locks while they read the backend.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use kvorum_api::LogIndex;
use parking_lot::{MappedRwLockReadGuard, Mutex, RwLock, RwLockReadGuard};

use crate::alarm::Alarms;
use crate::auth::AuthState;
use crate::backend::{Backend, BackendError};
use crate::error::ReadError;
use crate::gaps::Gaps;
use crate::kv::hash::FinishedHashes;
use crate::kv::index::Index;
use crate::kv::overlay::{Overlay, RecordOverlay};
use crate::kv::reader_wait::READ_IDLE_TIMEOUT;
use crate::lease::Leases;
use crate::member::Membership;
use crate::operations::OperationTotals;
use crate::revision::{KvBytes, Revision};

/// The purged revision of a store that has lost its index.
const ALL_REVISIONS: i64 = i64::MAX;

pub(crate) struct SharedStore {
    pub(crate) backend: Arc<dyn Backend>,
    pub(crate) index: Arc<RwLock<Index>>,
    pub(crate) overlay: RwLock<Overlay>,
    pub(crate) records: RwLock<RecordOverlay>,
    pub(crate) leases: RwLock<Leases>,
    pub(crate) alarms: RwLock<Alarms>,
    pub(crate) membership: RwLock<Arc<Membership>>,
    auth: RwLock<Arc<AuthState>>,
    /// 0 while authentication is disabled; otherwise a number that changes whenever users, roles or permissions change.
    auth_generation: AtomicU64,
    pub(crate) gaps: RwLock<Gaps>,
    pub(crate) hashes: RwLock<FinishedHashes>,
    pub(crate) pins: Mutex<Pins>,
    pub(crate) operations: OperationTotals,
    /// The last complete revision, which readers see. The index may also hold changes of a log entry that is still
    /// being applied.
    revision: AtomicI64,
    /// The revision of the latest compaction request that was applied; -1 before the first compaction, as in etcd.
    compact_revision: AtomicI64,
    /// Reads below this revision fail as compacted, even if they hold a pin. The value is raised before any data is
    /// removed, and trails `compact_revision` while a compaction waits for pins.
    purged_revision: AtomicI64,
    applied_index: AtomicU64,
}

/// The revisions that unfinished reads have pinned against compaction. The number of such reads bounds the size.
#[derive(Default)]
pub(crate) struct Pins {
    /// The number of pins for each pair of revision and idle timeout.
    held: BTreeMap<(i64, Duration), usize>,
    /// The lowest pinned revision whose reader has reported progress since a waiting compaction last took this value.
    pub(crate) progressed: Option<i64>,
}

impl Pins {
    /// The longest idle timeout (how long a compaction waits without progress) among the pins on these revisions;
    /// `None` if none of the revisions is pinned.
    pub(crate) fn idle_timeout(&self, revisions: Range<i64>) -> Option<Duration> {
        let from_start = self.held.range((revisions.start, Duration::ZERO)..).map(|(pin, _)| *pin);
        from_start.take_while(|(revision, _)| *revision < revisions.end).map(|(_, idle_timeout)| idle_timeout).max()
    }
}

/// Keeps a revision readable by making later compactions wait until the pin is dropped.
///
/// For example, a large range is being read at revision 100 when a client compacts to 150. New reads below 150 fail at
/// once, but the old revisions stay until the range is complete.
///
/// A pin becomes invalid ("is cut off") if the compaction stops waiting, or if the member installs a snapshot that is
/// compacted further. So a reader must call `check` *after* it has read the index, or under the same index lock.
pub(crate) struct Pin {
    shared: Arc<SharedStore>,
    pub(crate) revision: i64,
    idle_timeout: Duration,
}

impl Pin {
    /// Pins `revision` with the default idle timeout.
    ///
    /// The new pin is certain to be valid in two cases: the caller holds the index lock or the writer, and the revision
    /// is not compacted; or the caller holds a valid pin on the same or a lower revision.
    pub(crate) fn hold(shared: &Arc<SharedStore>, revision: i64) -> Self {
        Self::with_idle_timeout(shared, revision, READ_IDLE_TIMEOUT)
    }

    /// Pins `revision`. `idle_timeout` is how long a compaction waits without a call of [`Self::record_progress`].
    pub(crate) fn with_idle_timeout(shared: &Arc<SharedStore>, revision: i64, idle_timeout: Duration) -> Self {
        *shared.pins.lock().held.entry((revision, idle_timeout)).or_default() += 1;
        Self { shared: shared.clone(), revision, idle_timeout }
    }

    pub(crate) fn check(&self) -> Result<(), ReadError> {
        self.shared.check_not_purged(self.revision)
    }

    /// Chooses the error for a failed backend read: `Compacted` if the pin has become invalid, because a compaction or
    /// a received snapshot may then have removed the data, and otherwise the backend's own error.
    pub(crate) fn explain(&self, error: BackendError) -> ReadError {
        self.check().err().unwrap_or(ReadError::Backend(error))
    }

    /// Restarts the idle timeout of the compactions that wait for this pin. Takes no lock if no compaction waits.
    pub(crate) fn record_progress(&self) {
        if self.revision < self.shared.compact_revision() && self.check().is_ok() {
            let progressed = &mut self.shared.pins.lock().progressed;
            *progressed = Some(progressed.map_or(self.revision, |lowest| lowest.min(self.revision)));
        }
    }
}

impl Drop for Pin {
    fn drop(&mut self) {
        let key = (self.revision, self.idle_timeout);
        let mut pins = self.shared.pins.lock();
        let count = pins.held.get_mut(&key).expect("every pin is counted");
        *count -= 1;
        if *count == 0 {
            pins.held.remove(&key);
        }
    }
}

impl SharedStore {
    pub(crate) fn new(backend: Arc<dyn Backend>, index: Index) -> Self {
        Self {
            backend,
            index: Arc::new(RwLock::new(index)),
            overlay: RwLock::default(),
            records: RwLock::default(),
            leases: RwLock::default(),
            alarms: RwLock::default(),
            membership: RwLock::default(),
            auth: RwLock::default(),
            auth_generation: AtomicU64::new(0),
            gaps: RwLock::default(),
            hashes: RwLock::default(),
            pins: Mutex::default(),
            operations: OperationTotals::default(),
            revision: AtomicI64::new(0),
            compact_revision: AtomicI64::new(-1),
            purged_revision: AtomicI64::new(-1),
            applied_index: AtomicU64::new(0),
        }
    }

    pub(crate) fn auth(&self) -> MappedRwLockReadGuard<'_, AuthState> {
        RwLockReadGuard::map(self.auth.read(), |auth| &**auth)
    }

    pub(crate) fn share_auth(&self) -> Arc<AuthState> {
        self.auth.read().clone()
    }

    pub(crate) fn auth_generation(&self) -> u64 {
        self.auth_generation.load(Ordering::Acquire)
    }

    /// Changes users and roles by copy-on-write: readers that hold the previous `AuthState` do not see the change.
    pub(crate) fn change_auth<T>(&self, act: impl FnOnce(&mut AuthState) -> T) -> T {
        let mut auth = self.auth.write();
        let result = act(Arc::make_mut(&mut auth));
        // A generation is never reused, even if authentication was disabled and enabled again.
        let generation = if auth.is_enabled() { next_generation() } else { 0 };
        self.auth_generation.store(generation, Ordering::Release);
        result
    }

    pub(crate) fn revision(&self) -> i64 {
        self.revision.load(Ordering::Acquire)
    }

    pub(crate) fn publish_revision(&self, revision: i64) {
        self.revision.store(revision, Ordering::Release);
    }

    pub(crate) fn compact_revision(&self) -> i64 {
        self.compact_revision.load(Ordering::Acquire)
    }

    pub(crate) fn publish_compact_revision(&self, revision: i64) {
        self.compact_revision.store(revision, Ordering::Release);
    }

    /// Whether a read at `revision` fails as compacted: it is below the compact revision, or was skipped.
    pub(crate) fn is_unreadable(&self, revision: i64) -> bool {
        revision < self.compact_revision() || self.gaps.read().end_of(revision).is_some()
    }

    /// The compact revision as a reader with this pin sees it: while the pin is valid, compactions above it do not
    /// count.
    ///
    /// The result is at least the purged revision, below which data may be gone, because installing a snapshot raises
    /// the purged revision before it publishes the new compact revision.
    pub(crate) fn compact_revision_for(&self, pin: Option<&Pin>) -> i64 {
        let honoured = pin.filter(|pin| pin.check().is_ok());
        self.compact_revision().min(honoured.map_or(i64::MAX, |pin| pin.revision)).max(self.purged_revision())
    }

    /// Fails as compacted if data that a read at `revision` needs may have been removed.
    pub(crate) fn check_not_purged(&self, revision: i64) -> Result<(), ReadError> {
        if revision >= self.purged_revision() {
            return Ok(());
        }
        self.check_index()?;
        Err(ReadError::Compacted)
    }

    /// Makes the reads of every revision fail. For a store without an index, in which all keys would seem deleted.
    pub(crate) fn refuse_all_reads(&self) {
        self.publish_purged_revision(ALL_REVISIONS);
    }

    pub(crate) fn check_index(&self) -> Result<(), BackendError> {
        if self.purged_revision() == ALL_REVISIONS {
            let text = "this member cannot read the database that the leader has sent, and stops; use another member";
            return Err(BackendError(text.to_owned()));
        }
        Ok(())
    }

    pub(crate) fn purged_revision(&self) -> i64 {
        self.purged_revision.load(Ordering::Acquire)
    }

    pub(crate) fn publish_purged_revision(&self, revision: i64) {
        self.purged_revision.store(revision, Ordering::Release);
    }

    pub(crate) fn applied_index(&self) -> LogIndex {
        LogIndex(self.applied_index.load(Ordering::Acquire))
    }

    pub(crate) fn publish_applied_index(&self, index: LogIndex) {
        self.applied_index.store(index.0, Ordering::Release);
    }

    /// Reads the `KeyValue` of a put from the overlay of changes that the backend has not committed yet, or else from
    /// the backend. `revision` must not be that of a tombstone, which the backend stores under another key.
    pub(crate) fn fetch(&self, revision: Revision) -> Result<Option<KvBytes>, BackendError> {
        if let Some(value) = self.overlay.read().value(revision) {
            return Ok(Some(value));
        }
        let mut found = None;
        self.backend.read(&mut |transaction| {
            found = transaction.fetch_revision(revision)?;
            Ok(())
        })?;
        Ok(found)
    }

    /// Reads the `KeyValue` of a put that the index lists. Unlike in `fetch`, a missing record is an error, because the
    /// store is then damaged.
    pub(crate) fn fetch_known(&self, revision: Revision) -> Result<KvBytes, BackendError> {
        self.fetch(revision)?.ok_or_else(|| self.missing(revision))
    }

    /// The error if the index lists a revision that the backend lacks: the store is damaged.
    pub(crate) fn missing(&self, revision: Revision) -> BackendError {
        self.backend.suspect_loss();
        BackendError::unexpected_records(revision.main)
    }
}

/// Returns a number for a new `AuthState` that is unique within this process. No replicated state depends on the
/// number.
fn next_generation() -> u64 {
    static LAST: AtomicU64 = AtomicU64::new(0);
    LAST.fetch_add(1, Ordering::Relaxed) + 1
}
