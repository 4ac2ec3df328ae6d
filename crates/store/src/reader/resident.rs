//! The memory that the store keeps, and how it gives some back. No replicated state depends on any of it.

use parking_lot::RwLockWriteGuard;

use super::Reader;

/// A cached value counts as small if it has fewer than this many bytes for each byte of its key.
const SMALL_VALUE_BYTES_PER_KEY_BYTE: u64 = 8;

/// Chunks of keys whose values are freed before others get the index's lock. With only one, a flood of puts fills the
/// memory faster than it is freed.
const CHUNKS_FREED_PER_TURN: usize = 32;

/// A second index of this size matters little beside the memory that every member needs.
const SMALL_INDEX_BYTES: u64 = 8 * 1024 * 1024;

/// A lease with its timer, and with the first node of its tree of keys.
const LEASE_BYTES: u64 = 512;

/// An estimate of the store's memory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Resident {
    /// Keys, their revisions, and leases.
    pub index_bytes: u64,
    /// The part of `index_bytes` that any further compaction frees: as in etcd, a compaction keeps the deletions of its
    /// own revision.
    pub lingering_bytes: u64,
    pub value_bytes: u64,
}

impl Reader {
    pub fn resident(&self) -> Resident {
        let lease_bytes = self.lease_count() as u64 * LEASE_BYTES;
        let index = self.shared.index.read();
        Resident {
            index_bytes: index.resident_bytes + lease_bytes,
            lingering_bytes: index.lingering_bytes,
            value_bytes: index.value_bytes(),
        }
    }

    /// Changes the value budget, and frees the values beyond it. Returns whether it has freed any.
    ///
    /// A cached value contains its key, so freeing it allocates a copy of the key. And the allocator gets a page back
    /// only when all values on it are gone. So small values are freed all at once, and only if the process
    /// `may_copy_keys`. Until then, they can exceed the budget.
    pub fn set_value_budget(&self, bytes_max: u64, may_copy_keys: bool) -> bool {
        let index = self.shared.index.read();
        let before = index.value_bytes();
        let frees_small = before > bytes_max && may_copy_keys;
        if index.value_bytes_max == bytes_max && !frees_small {
            return false;
        }
        drop(index);

        let mut index = self.shared.index.write();
        let has_fallen = std::mem::replace(&mut index.value_bytes_max, bytes_max) > bytes_max;
        let mut next = Some(Box::default());
        let mut chunks = 0;
        while let Some(from) = next.filter(|_| frees_small || (has_fallen && index.value_bytes() > bytes_max)) {
            let frees_large = index.value_bytes() > bytes_max;
            next = index.free_some_values(&from, |entry| {
                let is_small = entry.value_bytes() < SMALL_VALUE_BYTES_PER_KEY_BYTE * entry.key().len() as u64;
                if is_small { frees_small } else { frees_large }
            });

            chunks += 1;
            if chunks % CHUNKS_FREED_PER_TURN == 0 {
                RwLockWriteGuard::bump(&mut index);
            }
        }
        index.value_bytes() < before
    }

    /// Frees the values that the index holds, to make room for the index of a received database. Reads get slower, but
    /// give the same answers.
    ///
    /// Returns whether that has made enough room: two indexes may take 1.5 times the memory of one with its values.
    pub fn make_room_for_second_index(&self) -> bool {
        let mut index_bytes = 0;
        let mut next = Some(Box::default());
        while let Some(from) = next {
            let mut index = self.shared.index.write();
            next = index.give_up_some_values(&from, &mut index_bytes);
            RwLockWriteGuard::unlock_fair(index);
        }
        index_bytes <= self.shared.index.read().freed_value_bytes() + SMALL_INDEX_BYTES
    }
}
