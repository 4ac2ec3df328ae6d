//! The replicated part of leases: which exist, their TTLs, and the keys attached to them.
//!
//! There are no deadlines here: the leader keeps them in memory, and expiry arrives as a `LeaseRevoke` entry.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

/// etcd's maximum for a granted TTL.
pub(crate) const LEASE_TTL_SECONDS_MAX: i64 = 9_000_000_000;

/// A lease without its keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseInfo {
    /// As granted.
    pub ttl_seconds: i64,
    /// As of the last checkpoint; 0 if there was none, or if the lease was renewed since.
    pub remaining_ttl_seconds: i64,
}

#[derive(Debug)]
pub(crate) struct LeaseState {
    pub(crate) info: LeaseInfo,
    /// Sorted, so that a revocation deletes them in the same order on every member.
    keys: BTreeSet<Box<[u8]>>,
}

/// A key that an entry moves from one lease to another; 0 means no lease.
#[derive(Debug)]
pub(crate) struct LeaseMove {
    pub(crate) key: Box<[u8]>,
    pub(crate) from: i64,
    pub(crate) to: i64,
}

#[derive(Debug, Default)]
pub(crate) struct Leases {
    by_id: BTreeMap<i64, LeaseState>,
    /// Keys that a large entry moved and that are not in `by_id` yet, by lease, with whether they are attached. Readers
    /// see them at once; they are merged in small steps.
    unmerged: BTreeMap<i64, BTreeMap<Box<[u8]>, bool>>,
}

impl Leases {
    pub(crate) fn contains(&self, id: i64) -> bool {
        self.by_id.contains_key(&id)
    }

    pub(crate) fn insert(&mut self, id: i64, info: LeaseInfo) {
        self.by_id.insert(id, LeaseState { info, keys: BTreeSet::new() });
    }

    pub(crate) fn remove(&mut self, id: i64) -> Option<LeaseState> {
        self.by_id.remove(&id)
    }

    pub(crate) fn info(&self, id: i64) -> Option<LeaseInfo> {
        self.by_id.get(&id).map(|lease| lease.info)
    }

    pub(crate) fn info_mut(&mut self, id: i64) -> Option<&mut LeaseInfo> {
        self.by_id.get_mut(&id).map(|lease| &mut lease.info)
    }

    pub(crate) fn len(&self) -> usize {
        self.by_id.len()
    }

    pub(crate) fn ids(&self) -> impl Iterator<Item = i64> {
        self.by_id.keys().copied()
    }

    /// The number of a lease's keys, apart from moves that are not merged yet.
    pub(crate) fn key_count(&self, id: i64) -> usize {
        self.by_id.get(&id).map_or(0, |lease| lease.keys.len())
    }

    /// The keys attached to a lease, in no particular order; none if there is no such lease.
    pub(crate) fn keys(&self, id: i64) -> impl Iterator<Item = &Box<[u8]>> {
        let lease = self.by_id.get(&id);
        let moved = self.unmerged.get(&id).filter(|_| lease.is_some());
        let known = lease.into_iter().flat_map(|lease| &lease.keys);
        let moved_keys = moved.into_iter().flatten();
        let attached_keys = moved_keys.filter(|(_, attached)| **attached).map(|(key, _)| key);
        known.filter(move |key| moved.is_none_or(|moved| !moved.contains_key(*key))).chain(attached_keys)
    }

    /// The first keys of a lease after `last`, in order. Only for the writer: between entries nothing is unmerged.
    pub(crate) fn keys_after(&self, id: i64, last: Option<&[u8]>, limit: usize) -> Vec<Box<[u8]>> {
        assert!(self.unmerged.is_empty(), "the moves of an entry are merged before the next is applied");
        let Some(lease) = self.by_id.get(&id) else { return Vec::new() };
        let from = last.map_or(Bound::Unbounded, Bound::Excluded);
        lease.keys.range::<[u8], _>((from, Bound::Unbounded)).take(limit).cloned().collect()
    }

    /// False if there is no such lease.
    pub(crate) fn attach(&mut self, id: i64, key: Box<[u8]>) -> bool {
        let Some(lease) = self.by_id.get_mut(&id) else { return false };
        lease.keys.insert(key);
        true
    }

    fn detach(&mut self, id: i64, key: &[u8]) {
        if let Some(lease) = self.by_id.get_mut(&id) {
            lease.keys.remove(key);
        }
    }

    pub(crate) fn apply(&mut self, moves: impl Iterator<Item = LeaseMove>) {
        for LeaseMove { key, from, to } in moves {
            if from != 0 {
                self.detach(from, &key);
            }
            if to != 0 {
                self.attach(to, key);
            }
        }
    }

    /// Makes many moves visible at once. Must be followed by [`Self::merge`] until that returns false.
    pub(crate) fn apply_many(&mut self, moved: MovedKeys) {
        assert!(self.unmerged.is_empty(), "the moves of an entry are merged before the next is applied");
        self.unmerged = moved.by_lease;
    }

    /// Merges up to `limit` keys. True while more are left.
    pub(crate) fn merge(&mut self, limit: usize) -> bool {
        for _ in 0..limit {
            let Some(mut lease) = self.unmerged.first_entry() else { return false };
            let id = *lease.key();
            match lease.get_mut().pop_first() {
                Some((key, true)) => drop(self.attach(id, key)),
                Some((key, false)) => self.detach(id, &key),
                None => drop(lease.remove()),
            }
        }
        true
    }
}

/// Moves of many keys, sorted before any lock is taken for them.
#[derive(Debug, Default)]
pub(crate) struct MovedKeys {
    by_lease: BTreeMap<i64, BTreeMap<Box<[u8]>, bool>>,
}

impl MovedKeys {
    pub(crate) fn new(moves: impl Iterator<Item = LeaseMove>) -> Self {
        let mut by_lease: BTreeMap<i64, BTreeMap<Box<[u8]>, bool>> = BTreeMap::new();
        for LeaseMove { key, from, to } in moves {
            if from != 0 {
                by_lease.entry(from).or_default().insert(key.clone(), false);
            }
            if to != 0 {
                by_lease.entry(to).or_default().insert(key, true);
            }
        }
        Self { by_lease }
    }
}
