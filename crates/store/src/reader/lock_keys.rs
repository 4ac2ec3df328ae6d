//! Finds the keys of locks and elections, for the diagnosis. etcd's recipes name such a key after its own lease:
//! `NAME/LEASE`, with the id in hexadecimal. The oldest key of a name holds the lock, and the others wait.

use std::sync::Arc;

use kvorum_api::LeaseId;

use crate::shared::SharedStore;

/// The search looks at this many leases, and this many keys of each. A session has few keys.
const LEASES_MAX: usize = 20_000;
const KEYS_PER_LEASE_MAX: usize = 16;

/// No longer key is taken for that of a lock. This bounds the bytes that the search copies.
const KEY_BYTES_MAX: usize = 512;

/// The search ends when it has found this many keys.
const FOUND_MAX: usize = 10_000;

#[derive(Debug, PartialEq, Eq)]
pub struct LockKey {
    pub name: Vec<u8>,
    pub lease: LeaseId,
    pub create_revision: i64,
}

/// Holds a lock of the store only for one lease or key at a time, so the keys are not of one revision.
pub(crate) fn lock_keys(shared: &SharedStore) -> Vec<LockKey> {
    let ids: Vec<LeaseId> = shared.leases.read().ids().take(LEASES_MAX).collect();
    ids.into_iter().flat_map(|lease| keys_of(shared, lease)).take(FOUND_MAX).collect()
}

fn keys_of(shared: &SharedStore, lease: LeaseId) -> Vec<LockKey> {
    let suffix = format!("/{:x}", lease.0);
    let is_lock_key = |key: &[u8]| key.len() <= KEY_BYTES_MAX && key.ends_with(suffix.as_bytes());
    let keys: Vec<Arc<[u8]>> =
        shared.leases.read().keys(lease).take(KEYS_PER_LEASE_MAX).filter(|key| is_lock_key(key)).cloned().collect();

    let described = |key: Arc<[u8]>| {
        let create_revision = shared.index.read().entry(&key)?.live_at(shared.revision())?.create_revision;
        Some(LockKey { name: key[..key.len() - suffix.len()].to_vec(), lease, create_revision })
    };
    keys.into_iter().filter_map(described).collect()
}
