//! Bulk deletion: the fast way in which a log entry deletes keys once it has made many changes.
//!
//! Deleting a prefix with millions of keys delays every later entry. So the deletion only walks the index, and marks
//! each key in place. The backend reads the [`TombstoneRun`] from there.
//!
//! All other work happens later, on other threads. No events are created: watchers of these keys read them from
//! history. Values are freed, and keys are removed from their leases, after the backend commit ([`clean_up`]).

use std::ops::Bound;

use kvorum_api::LeaseId;
use parking_lot::RwLockWriteGuard;

use super::WriteSession;
use crate::backend::Operation;
use crate::event::{OmittedDeletions, key_of};
use crate::kv::index::{DeletedKeys, Interval, IntervalEnd};
use crate::kv::overlay::BulkDeletion;
use crate::kv::tombstone_run::TombstoneRun;
use crate::lease::LeaseMove;
use crate::revision::Revision;
use crate::shared::SharedStore;
use crate::tombstones::TombstoneSource;

/// A log entry also turns to bulk deletion once its deleted keys have this size, because each event copies its key.
const BULK_AFTER_KEY_BYTES: usize = 1 << 20;

/// The thresholds of bulk deletion, the fast path on which a log entry deletes very many keys without creating events.
#[derive(Clone, Copy, Debug)]
pub struct BulkLimits {
    /// Once a log entry has made this many changes, it deletes the remaining keys of ranges and revoked leases in bulk.
    pub after_changes: usize,
    /// How many keys a bulk deletion visits before it releases the index lock.
    pub step_keys: usize,
}

impl Default for BulkLimits {
    fn default() -> Self {
        Self { after_changes: 10_000, step_keys: 4096 }
    }
}

impl WriteSession<'_> {
    pub(super) fn deletes_in_bulk(&self) -> bool {
        self.changes as usize >= self.pauses.bulk.after_changes || self.deleted_key_bytes >= BULK_AFTER_KEY_BYTES
    }

    pub(super) fn delete_in_bulk(&mut self, interval: &Interval<'_>) {
        let mut deleted = DeletedKeys::default();
        let mut had_leases = false;
        let mut next_key: Option<Box<[u8]>> = Some(interval.from.into());
        while let Some(from) = next_key {
            next_key = self.delete_step(&Interval { from: &from, ..*interval }, &mut deleted);
            had_leases |= !deleted.leases.is_empty();
        }
        if had_leases {
            let end = if let IntervalEnd::Before(end) = interval.end { Some(end.into()) } else { None };
            self.uncommitted.lease_changes.cleared.push((interval.from.into(), end));
        }
    }

    /// Deletes the keys of the revoked lease, from key `first` on. Each step jumps to the lease's next key, so that
    /// long runs of unrelated keys are skipped.
    pub(super) fn revoke_in_bulk(&mut self, first: &[u8]) {
        let mut deleted = DeletedKeys::default();
        let mut next_key: Option<Box<[u8]>> = Some(first.into());
        while let Some(from) = next_key {
            let resume = self.delete_step(&Interval { from: &from, end: IntervalEnd::Open }, &mut deleted);
            let leases = self.shared.leases.read();
            next_key = resume.and_then(|key| leases.keys_from(self.revoked, Bound::Included(&key), 1).pop());
        }
    }

    /// Visits the next `step_keys` keys of the interval and deletes them; during a revocation, only those of the
    /// revoked lease. Returns the key to continue with, or `None` at the end of the interval.
    fn delete_step(&mut self, interval: &Interval<'_>, deleted: &mut DeletedKeys) -> Option<Box<[u8]>> {
        let first = Revision::new(self.begin + 1, self.changes);
        let resume = self.index.delete_some(interval, self.revoked, first, self.pauses.bulk.step_keys, deleted);
        if deleted.count > 0 {
            self.changes += deleted.count as i64;
            let moves = deleted.just_attached.drain(..).map(|(key, from)| LeaseMove {
                key: key.into(),
                from,
                to: LeaseId::NONE,
            });
            self.uncommitted.lease_changes.moves.extend(moves);
            let tombstones = TombstoneRun::new(&self.shared.index, first, deleted);
            self.omit_events(&tombstones);
            let leases = deleted.leases[..].into();
            let sequence = self.uncommitted.sequence;
            self.shared.overlay.write().push_bulk(BulkDeletion { tombstones: tombstones.clone(), leases, sequence });
            self.uncommitted.push(Operation::AppendTombstones(tombstones.into()));
        }

        // If more steps follow, always release the index lock for readers first.
        self.spend(if resume.is_some() { usize::MAX } else { deleted.count });
        resume
    }

    fn omit_events(&mut self, tombstones: &TombstoneRun) {
        let mut count = tombstones.count();
        let mut lowest = tombstones.first_key();
        let mut highest = tombstones.last_key();
        if let Some(before) = &self.omitted {
            count += before.count;
            lowest = lowest.min(&before.lowest_key);
            highest = highest.max(&before.highest_key);
        }
        self.omitted =
            Some(Box::new(OmittedDeletions { count, lowest_key: lowest.into(), highest_key: highest.into() }));
    }
}

/// Frees the values of keys that were deleted in bulk, and removes the keys from their leases. This only reclaims
/// memory: neither readers nor later log entries see a difference.
pub(crate) fn clean_up(shared: &SharedStore, deletion: &BulkDeletion) {
    let tombstones = &deletion.tombstones;
    let mut index = shared.index.write();
    index.free_deleted_values(tombstones.first_key(), tombstones.last_key());
    // A fair unlock hands the lock to the waiting writer. Otherwise the next `clean_up` would usually take it first.
    RwLockWriteGuard::unlock_fair(index);

    if !deletion.leases.is_empty() {
        let records = tombstones.read();
        let mut leases = shared.leases.write();
        for ((revision, record), lease) in records.zip(&*deletion.leases) {
            leases.remove_deleted_key(*lease, key_of(&record), revision.main);
        }
        RwLockWriteGuard::unlock_fair(leases);
    }
}
