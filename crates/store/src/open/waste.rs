//! Estimates how much memory the collected revisions waste, because several of them belong to the same key.
//!
//! The waste is the size of all revisions minus the size of one revision for each key. The second number is estimated
//! from a sample of the keys. A key's hash decides whether it is in the sample, so a key counts once however often it
//! occurs. The chance grows with the length of the key, so long keys are not missed.

use std::collections::HashMap;
use std::collections::hash_map::Entry;

use kvorum_base::random::mix;

/// With this many keys in the sample, the estimate is within a few percent.
const SAMPLE_KEYS_MAX: usize = 4_096;

#[derive(Default)]
pub(super) struct Waste {
    /// The size of one revision of each sampled key, by the key's hash.
    sample: HashMap<u32, u64>,
    /// A revision of `2^scale` bytes or more is always sampled, and a smaller one with a chance in proportion.
    scale: u32,
    /// The estimated size of one revision for each key.
    needed_bytes: u64,
    /// The size of all revisions that are in memory.
    held_bytes: u64,
}

impl Waste {
    pub(super) fn add(&mut self, key: &[u8], bytes: u64) {
        self.held_bytes += bytes;
        let hash = hash_of(key);
        if !is_sampled(hash, bytes, self.scale) {
            return;
        }

        if let Entry::Vacant(unknown) = self.sample.entry(hash) {
            unknown.insert(bytes);
            self.needed_bytes += weight(bytes, self.scale);
        }

        while self.sample.len() > SAMPLE_KEYS_MAX {
            self.scale += 1;
            self.sample.retain(|hash, bytes| is_sampled(*hash, *bytes, self.scale));
            self.needed_bytes = self.sample.values().map(|bytes| weight(*bytes, self.scale)).sum();
        }
    }

    pub(super) fn needed_bytes(&self) -> u64 {
        self.needed_bytes
    }

    pub(super) fn bytes(&self) -> u64 {
        self.held_bytes.saturating_sub(self.needed_bytes)
    }

    /// Records that only one revision of each key is in memory now.
    pub(super) fn clear(&mut self) {
        self.held_bytes = self.needed_bytes;
    }
}

fn hash_of(key: &[u8]) -> u32 {
    (mix(crc32c::crc32c(key).into()) >> 32) as u32
}

/// A sampled key also stands for the keys of its size that were left out.
fn weight(bytes: u64, scale: u32) -> u64 {
    bytes.max(1 << scale)
}

fn is_sampled(hash: u32, bytes: u64, scale: u32) -> bool {
    u128::from(hash) << scale < u128::from(bytes) << u32::BITS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn different_keys_waste_little_and_one_large_repeated_key_is_noticed() {
        let mut waste = Waste::default();
        for number in 0..200_000 {
            waste.add(format!("/registry/pods/{number}").as_bytes(), 100 + number % 200);
        }
        let all = waste.held_bytes;
        assert!(waste.needed_bytes().abs_diff(all) < all / 15, "{} of {all}", waste.needed_bytes());

        waste.clear();
        (0..11).for_each(|_| waste.add(b"large", 1_000_000));
        assert_eq!(waste.bytes(), 10_000_000);
    }
}
