//! The memory that the store keeps, and how it gives some back. No replicated state depends on any of it.

use parking_lot::RwLockWriteGuard;

use super::Reader;
use crate::revision::KvBytes;

/// Cached values are freed by their address, in stripes that are larger than the allocator's pages for small blocks.
const STRIPE_BYTES: usize = 1 << 20;
const STRIPES: usize = 8;

/// Chunks of keys whose values are freed before others get the index's lock. With only one, a flood of puts fills the
/// memory faster than it is freed.
const CHUNKS_FREED_PER_TURN: usize = 128;

/// A second index of this size matters little beside the memory that every member needs.
pub(crate) const SMALL_INDEX_BYTES: u64 = 8 * 1024 * 1024;

/// A lease with its timer, and with the first node of its tree of keys.
pub(crate) const LEASE_BYTES: u64 = 512;

/// An estimate of the store's memory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Resident {
    /// Keys, their revisions, leases, users and roles.
    pub index_bytes: u64,
    /// The part of `index_bytes` that any further compaction frees: as in etcd, a compaction keeps the deletions of its
    /// own revision.
    pub lingering_bytes: u64,
    pub value_bytes: u64,
}

impl Reader {
    pub fn resident(&self) -> Resident {
        let lease_bytes = self.lease_count() as u64 * LEASE_BYTES;
        let auth_bytes = self.shared.auth().memory_bytes();
        let index = self.shared.index.read();
        Resident {
            index_bytes: index.resident_bytes + lease_bytes + auth_bytes,
            lingering_bytes: index.lingering_bytes,
            value_bytes: index.value_bytes(),
        }
    }

    /// Changes the value budget, and frees the values beyond it. Returns whether it has freed any.
    ///
    /// A cached value contains its key, so freeing it allocates a copy of the key. In key order, hardly a page would
    /// become free before the end, and the process would first grow by all those copies. So each walk over the index
    /// frees the values in every eighth stripe of the memory, and the next walk can use their pages.
    pub fn set_value_budget(&self, bytes_max: u64) -> bool {
        if self.shared.index.read().value_bytes_max == bytes_max {
            return false;
        }
        let mut index = self.shared.index.write();
        index.value_bytes_max = bytes_max;

        let mut from = Box::<[u8]>::default();
        let mut chunks = 0;
        let mut walks = 0;
        while walks < STRIPES && index.value_bytes() > bytes_max {
            let stripe = index.next_freed_stripe;
            let is_in_stripe = |value: &KvBytes| value.as_ptr().addr() / STRIPE_BYTES % STRIPES == stripe;
            let next = index.free_some_values(&from, |entry| entry.value().is_some_and(is_in_stripe));
            if next.is_none() {
                index.next_freed_stripe = (stripe + 1) % STRIPES;
                walks += 1;
            }
            from = next.unwrap_or_default();

            chunks += 1;
            if chunks % CHUNKS_FREED_PER_TURN == 0 {
                RwLockWriteGuard::bump(&mut index);
            }
        }
        chunks > 0
    }

    /// Frees the values that the index holds, to make room for the index of a received database. Reads get slower, but
    /// give the same answers.
    ///
    /// Returns whether that has made enough room: two indexes may take 1.5 times the memory of one with its values.
    pub fn make_room_for_second_index(&self) -> bool {
        let mut index_bytes = self.lease_count() as u64 * LEASE_BYTES;
        let mut next = Some(Box::default());
        while let Some(from) = next {
            let mut index = self.shared.index.write();
            next = index.give_up_some_values(&from, &mut index_bytes);
            RwLockWriteGuard::unlock_fair(index);
        }
        index_bytes <= self.shared.index.read().freed_value_bytes() + SMALL_INDEX_BYTES
    }
}
