//! The replicated part of leases: which exist, their TTLs, and the keys attached to them.
//!
//! There are no deadlines here: the leader keeps them in memory, and expiry arrives as a `LeaseRevoke` entry.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use kvorum_api::etcdserverpb::LeaseGrantRequest;
use kvorum_api::{EtcdError, LeaseId};

/// etcd's maximum for a granted TTL.
pub(crate) const LEASE_TTL_SECONDS_MAX: i64 = 9_000_000_000;

/// The state that decides whether a lease grant or revocation succeeds, apart from the leases themselves.
///
/// Only log entries about alarms, and entries that enable or disable authentication, change these rules. The leader
/// uses them to predict the outcome of committed entries that it has not applied yet.
#[derive(Clone, Copy, Debug)]
pub struct LeaseRules {
    pub(crate) alarms: Result<(), EtcdError>,
    pub(crate) is_corrupt: bool,
    pub(crate) has_authentication: bool,
    pub(crate) ttl_seconds_min: i64,
}

impl LeaseRules {
    /// Whether a revocation is certain to pass the alarm and permission checks, whichever keys the lease has. With
    /// authentication, that holds only for the user `root`, who cannot lose the root role.
    pub fn accepts_revocation(&self, is_by_root: bool) -> bool {
        !self.is_corrupt && (is_by_root || !self.has_authentication)
    }

    /// The TTL that the grant gives its lease, or the error that refuses the grant. Does not check whether the id is in
    /// use.
    pub fn ttl_seconds(&self, request: &LeaseGrantRequest) -> Result<i64, EtcdError> {
        self.alarms?;
        if request.id == 0 {
            // The proposing member must have chosen an id. etcd answers an entry without an id with this error.
            return Err(EtcdError::LeaseNotFound);
        }
        if request.ttl > LEASE_TTL_SECONDS_MAX {
            return Err(EtcdError::LeaseTTLTooLarge);
        }
        Ok(request.ttl.max(self.ttl_seconds_min))
    }
}

/// A lease without its keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseInfo {
    /// The TTL with which the lease was granted.
    pub ttl_seconds: i64,
    /// The remaining TTL at the last checkpoint; 0 if there was no checkpoint, or if the lease was renewed since.
    pub remaining_ttl_seconds: i64,
}

#[derive(Debug)]
pub(crate) struct LeaseState {
    pub(crate) info: LeaseInfo,
    /// The attached keys, each with the revision that attached it, or 0 if it was loaded from the backend. Sorted, so
    /// that a revocation deletes them in the same order on every member. A key that a later bulk deletion has covered
    /// is still listed, but does not count: see [`Leases::cleared`]. Readers share the keys, so that none copies them
    /// under the lock.
    keys: BTreeMap<Arc<[u8]>, i64>,
    /// The sum of the lengths of `keys`.
    key_bytes: usize,
}

/// A key that an entry moves from one lease to another. Either id may be [`LeaseId::NONE`].
#[derive(Debug)]
pub(crate) struct LeaseMove {
    pub(crate) key: Arc<[u8]>,
    pub(crate) from: LeaseId,
    pub(crate) to: LeaseId,
}

/// How one log entry changes which keys are attached to which leases.
#[derive(Debug, Default)]
pub(crate) struct LeaseChanges {
    pub(crate) moves: Vec<LeaseMove>,
    /// The ranges with leased keys that the entry deleted in bulk, without a `LeaseMove` per key. Each range is its
    /// first key and its exclusive end (`None` for no end).
    pub(crate) cleared: Vec<(Box<[u8]>, Option<Box<[u8]>>)>,
}

impl LeaseChanges {
    pub(crate) fn is_empty(&self) -> bool {
        self.moves.is_empty() && self.cleared.is_empty()
    }
}

#[derive(Debug, Default)]
pub(crate) struct Leases {
    by_id: BTreeMap<LeaseId, LeaseState>,
    /// Changes by a large log entry that are not in `by_id` yet: lease id → key → true if attached, false if detached.
    /// Readers see these changes at once, and the writer merges them into `by_id` in small steps.
    unmerged: BTreeMap<LeaseId, BTreeMap<Arc<[u8]>, bool>>,
    /// The key ranges that were deleted in bulk, a fast path that leaves the keys listed in `by_id` until after the
    /// next backend commit. A key that was attached before its range was deleted does not count as attached. Each map
    /// key starts a range that ends at the next map key. The value is the revision at which that range was deleted, or
    /// 0 if it was not.
    cleared: BTreeMap<Box<[u8]>, i64>,
    /// Revoked leases with so many keys that freeing them would delay the next log entry. They are freed after a
    /// backend commit.
    ended: Vec<LeaseState>,
}

impl Leases {
    pub(crate) fn contains(&self, id: LeaseId) -> bool {
        self.by_id.contains_key(&id)
    }

    pub(crate) fn insert(&mut self, id: LeaseId, info: LeaseInfo) {
        self.by_id.insert(id, LeaseState { info, keys: BTreeMap::new(), key_bytes: 0 });
    }

    /// Removes a lease. If it has more than `keys_max` keys, their memory is freed later, after
    /// [`Self::finish_clean_up`].
    pub(crate) fn remove(&mut self, id: LeaseId, keys_max: usize) {
        self.ended.extend(self.by_id.remove(&id).filter(|lease| lease.keys.len() > keys_max));
    }

    pub(crate) fn info(&self, id: LeaseId) -> Option<LeaseInfo> {
        self.by_id.get(&id).map(|lease| lease.info)
    }

    pub(crate) fn info_mut(&mut self, id: LeaseId) -> Option<&mut LeaseInfo> {
        self.by_id.get_mut(&id).map(|lease| &mut lease.info)
    }

    pub(crate) fn len(&self) -> usize {
        self.by_id.len()
    }

    pub(crate) fn ids(&self) -> impl Iterator<Item = LeaseId> {
        self.by_id.keys().copied()
    }

    /// The number of keys of a lease. It may be out of date just after a log entry that attached or detached many keys,
    /// and after a bulk deletion until the next backend commit.
    pub(crate) fn key_count(&self, id: LeaseId) -> usize {
        self.by_id.get(&id).map_or(0, |lease| lease.keys.len())
    }

    /// The sum of the lengths of a lease's keys. It may be out of date as [`Self::key_count`] is.
    pub(crate) fn key_bytes(&self, id: LeaseId) -> usize {
        self.by_id.get(&id).map_or(0, |lease| lease.key_bytes)
    }

    pub(crate) fn has_unmerged_keys(&self, id: LeaseId) -> bool {
        self.unmerged.contains_key(&id)
    }

    /// The keys attached to a lease; none if there is no such lease. They are in order unless some are unmerged.
    pub(crate) fn keys(&self, id: LeaseId) -> impl Iterator<Item = &Arc<[u8]>> {
        let lease = self.by_id.get(&id);
        let moved = self.unmerged.get(&id).filter(|_| lease.is_some());
        let known = lease.into_iter().flat_map(|lease| self.attached(lease, Bound::Unbounded));
        let moved_keys = moved.into_iter().flatten();
        let attached_keys = moved_keys.filter(|(_, attached)| **attached).map(|(key, _)| key);
        known.filter(move |key| moved.is_none_or(|moved| !moved.contains_key(*key))).chain(attached_keys)
    }

    /// The lowest key of a lease that is not below `from`.
    pub(crate) fn first_key_from(&self, id: LeaseId, from: &[u8]) -> Option<&[u8]> {
        let from = Bound::Included(from);
        let moved = self.unmerged.get(&id);
        let mut known = self.attached(self.by_id.get(&id)?, from);
        let known = known.find(|key| moved.is_none_or(|moved| !moved.contains_key(*key)));

        let mut moved = moved.into_iter().flat_map(|moved| moved.range::<[u8], _>((from, Bound::Unbounded)));
        let attached = moved.find(|(_, attached)| **attached).map(|(key, _)| key);
        known.into_iter().chain(attached).min().map(|key| &**key)
    }

    /// Up to `limit` keys of a lease, in order, starting at `from`. Only the writer may call this. Other threads could
    /// call it while a large entry's changes are still in `unmerged`, and the method then panics.
    pub(crate) fn keys_from(&self, id: LeaseId, from: Bound<&[u8]>, limit: usize) -> Vec<Box<[u8]>> {
        assert!(self.unmerged.is_empty(), "the moves of an entry are merged before the next is applied");
        let Some(lease) = self.by_id.get(&id) else { return Vec::new() };
        self.attached(lease, from).take(limit).map(|key| Box::from(&**key)).collect()
    }

    fn attached<'a>(&'a self, lease: &'a LeaseState, from: Bound<&[u8]>) -> impl Iterator<Item = &'a Arc<[u8]>> {
        let keys = lease.keys.range::<[u8], _>((from, Bound::Unbounded));
        keys.filter(|(key, attached)| **attached >= self.cleared_at(key)).map(|(key, _)| key)
    }

    fn cleared_at(&self, key: &[u8]) -> i64 {
        let mut before = self.cleared.range::<[u8], _>((Bound::Unbounded, Bound::Included(key)));
        before.next_back().map_or(0, |(_, revision)| *revision)
    }

    fn clear(&mut self, from: Box<[u8]>, end: Option<Box<[u8]>>, revision: i64) {
        if let Some(end) = &end {
            self.cleared.insert(end.clone(), self.cleared_at(end));
        }
        self.cleared.insert(from.clone(), revision);
        let within = self.cleared.range_mut((Bound::Included(from), end.map_or(Bound::Unbounded, Bound::Excluded)));
        within.for_each(|(_, cleared)| *cleared = revision);
    }

    /// Removes a key that was deleted in bulk at `revision` from lease `id`, unless the key was attached again since.
    pub(crate) fn remove_deleted_key(&mut self, id: LeaseId, key: &[u8], revision: i64) {
        if self.by_id.get(&id).and_then(|lease| lease.keys.get(key)).is_some_and(|attached| *attached < revision) {
            self.detach(id, key);
        }
    }

    pub(crate) fn needs_clean_up(&self) -> bool {
        !self.cleared.is_empty() || !self.ended.is_empty()
    }

    /// Forgets the bulk deletions up to `revision`, once `remove_deleted_key` has removed all their keys. Returns the
    /// large revoked leases, which the caller drops after releasing the lock.
    pub(crate) fn finish_clean_up(&mut self, revision: i64) -> Vec<LeaseState> {
        let mut previous = 0;
        self.cleared.retain(|_, cleared| {
            if *cleared <= revision {
                *cleared = 0;
            }
            std::mem::replace(&mut previous, *cleared) != *cleared
        });
        std::mem::take(&mut self.ended)
    }

    /// Attaches a key to a lease. Returns false if there is no such lease.
    pub(crate) fn attach(&mut self, id: LeaseId, key: Arc<[u8]>, revision: i64) -> bool {
        let Some(lease) = self.by_id.get_mut(&id) else { return false };
        let key_bytes = key.len();
        if lease.keys.insert(key, revision).is_none() {
            lease.key_bytes += key_bytes;
        }
        true
    }

    fn detach(&mut self, id: LeaseId, key: &[u8]) {
        if let Some(lease) = self.by_id.get_mut(&id)
            && lease.keys.remove(key).is_some()
        {
            lease.key_bytes -= key.len();
            debug_assert!(!lease.keys.is_empty() || lease.key_bytes == 0, "only attached keys count for a lease");
        }
    }

    pub(crate) fn apply(&mut self, changes: &mut LeaseChanges, revision: i64) {
        assert!(self.unmerged.is_empty(), "the moves of an entry are merged before the next is applied");
        for (from, end) in changes.cleared.drain(..) {
            self.clear(from, end, revision);
        }
        for LeaseMove { key, from, to } in changes.moves.drain(..) {
            if from != LeaseId::NONE {
                self.detach(from, &key);
            }
            if to != LeaseId::NONE {
                self.attach(to, key, revision);
            }
        }
    }

    /// Makes the many keys that one log entry has attached and detached visible to readers at once, by storing them in
    /// `unmerged`. The caller must then call [`Self::merge`] until it returns false.
    pub(crate) fn apply_many(&mut self, moved: MovedKeys) {
        assert!(self.unmerged.is_empty(), "the moves of an entry are merged before the next is applied");
        self.unmerged = moved.by_lease;
    }

    /// Moves up to `limit` keys from `unmerged` into their leases. `revision` is that of the entry that moved them.
    /// Returns true if more may be left.
    pub(crate) fn merge(&mut self, limit: usize, revision: i64) -> bool {
        for _ in 0..limit {
            let Some(mut lease) = self.unmerged.first_entry() else { return false };
            let id = *lease.key();
            match lease.get_mut().pop_first() {
                Some((key, true)) => drop(self.attach(id, key, revision)),
                Some((key, false)) => self.detach(id, &key),
                None => drop(lease.remove()),
            }
        }
        true
    }
}

/// The keys that a large log entry attaches and detaches, by lease. Sorting them takes long, so it is done before the
/// leases are locked.
#[derive(Debug, Default)]
pub(crate) struct MovedKeys {
    by_lease: BTreeMap<LeaseId, BTreeMap<Arc<[u8]>, bool>>,
}

impl MovedKeys {
    pub(crate) fn new(moves: impl Iterator<Item = LeaseMove>) -> Self {
        let mut by_lease: BTreeMap<LeaseId, BTreeMap<Arc<[u8]>, bool>> = BTreeMap::new();
        for LeaseMove { key, from, to } in moves {
            if from != LeaseId::NONE {
                by_lease.entry(from).or_default().insert(key.clone(), false);
            }
            if to != LeaseId::NONE {
                by_lease.entry(to).or_default().insert(key, true);
            }
        }
        Self { by_lease }
    }
}
