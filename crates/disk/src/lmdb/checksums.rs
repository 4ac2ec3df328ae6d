//! The checksums of data format 2, which LMDB itself lacks.
//!
//! Each stored value begins with a CRC-32C of its tree, its key and the rest of the value. That reveals a flipped bit,
//! but not an outdated page: if a disk returns a block as it was before the last write, the records in that block are
//! valid. So each commit also stores [`Totals`], the number of records in each tree and the sum of their checksums.
//! Whatever reads a whole tree compares what it has seen with the totals. A running member also keeps the totals in
//! memory, which reveals an outdated meta page.
//!
//! The checksum comes first because LMDB reads the first page of a value anyway when it deletes the value. A compaction
//! can therefore update the totals without loading any further page.

use kvorum_store::backend::Bucket;

pub(super) const CHECKSUM_BYTES: usize = 4;

/// The key of the totals in LMDB's unnamed database, beside the names of the trees.
pub(super) const TOTALS_KEY: &[u8] = b"kvorum-totals";

/// The number of trees that hold records.
pub(super) const TREES: usize = Bucket::ALL.len() + 1;

/// One of the named LMDB databases of a backend.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Tree {
    Bucket(Bucket),
    /// The tree that holds all buckets that etcd does not define.
    Other,
}

impl Tree {
    /// All trees, in the order of their numbers.
    pub(super) fn all() -> impl Iterator<Item = Self> {
        Bucket::ALL.into_iter().map(Self::Bucket).chain([Self::Other])
    }

    pub(super) fn named(name: &[u8]) -> Option<Self> {
        Self::all().find(|tree| tree.name().as_bytes() == name)
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Bucket(bucket) => bucket.name(),
            Self::Other => "other",
        }
    }

    /// The tree's number, which is part of the data format: checksums and totals contain it.
    pub(super) fn number(self) -> usize {
        match self {
            Self::Bucket(bucket) => bucket as usize,
            Self::Other => Bucket::ALL.len(),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Checksum(u32);

impl Checksum {
    /// The checksum of a record. It covers the tree and the key's length too, so a record that appears in another tree,
    /// or whose key ends at another place, does not match.
    pub(super) fn of(tree: Tree, key: &[u8], value: &[u8]) -> Self {
        let initial = (tree.number() << 16 | key.len()) as u32;
        Self(crc32c::crc32c_append(crc32c::crc32c_append(initial, key), value))
    }

    /// Splits a stored value into its checksum and the rest, without verifying it. `None` if the value is too short.
    pub(super) fn split(stored: &[u8]) -> Option<(Self, &[u8])> {
        let (checksum, value) = stored.split_first_chunk::<CHECKSUM_BYTES>()?;
        Some((Self(u32::from_le_bytes(*checksum)), value))
    }

    /// Like [`Self::split`], but `None` also if the checksum does not match the record.
    pub(super) fn verify<'v>(tree: Tree, key: &[u8], stored: &'v [u8]) -> Option<(Self, &'v [u8])> {
        Self::split(stored).filter(|(checksum, value)| *checksum == Self::of(tree, key, value))
    }

    pub(super) fn to_bytes(self) -> [u8; CHECKSUM_BYTES] {
        self.0.to_le_bytes()
    }
}

/// For each tree, the number of its records and the sum of their checksums. Neither depends on the order in which the
/// records are added.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Totals([Total; TREES]);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Total {
    count: u64,
    sum: u64,
}

impl Totals {
    pub(super) fn add(&mut self, tree: Tree, checksum: Checksum) {
        let total = &mut self.0[tree.number()];
        total.count = total.count.wrapping_add(1);
        total.sum = total.sum.wrapping_add(checksum.0.into());
    }

    pub(super) fn remove(&mut self, tree: Tree, checksum: Checksum) {
        let total = &mut self.0[tree.number()];
        total.count = total.count.wrapping_sub(1);
        total.sum = total.sum.wrapping_sub(checksum.0.into());
    }

    /// Replaces the total of `tree` by the one that `other` has.
    pub(super) fn take_over(&mut self, other: &Self, tree: Tree) {
        self.0[tree.number()] = other.0[tree.number()];
    }

    /// Whether both have the same total for `tree`.
    pub(super) fn agree_on(&self, other: &Self, tree: Tree) -> bool {
        self.0[tree.number()] == other.0[tree.number()]
    }

    /// The stored form: count and sum of each tree, and a CRC-32C of these numbers.
    pub(super) fn encode(&self) -> Vec<u8> {
        let numbers = self.0.iter().flat_map(|total| [total.count, total.sum]);
        let mut bytes: Vec<u8> = numbers.flat_map(u64::to_le_bytes).collect();
        bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
        bytes
    }

    /// Reads what [`Self::encode`] wrote; `None` if the bytes are damaged.
    pub(super) fn decode(stored: &[u8]) -> Option<Self> {
        let (mut numbers, checksum) = stored.split_last_chunk::<CHECKSUM_BYTES>()?;
        if crc32c::crc32c(numbers) != u32::from_le_bytes(*checksum) {
            return None;
        }

        let mut next = || {
            let (number, rest) = numbers.split_first_chunk()?;
            numbers = rest;
            Some(u64::from_le_bytes(*number))
        };
        let mut totals = Self::default();
        for total in &mut totals.0 {
            *total = Total { count: next()?, sum: next()? };
        }
        Some(totals)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// CRC-32C bit by bit, as docs/formats.md defines the checksum.
    fn reference(initial: u32, bytes: &[u8]) -> u32 {
        let bit = |crc: u32, _| crc >> 1 ^ if crc & 1 == 1 { 0x82f6_3b78 } else { 0 };
        !bytes.iter().fold(!initial, |crc, byte| (0..8).fold(crc ^ u32::from(*byte), bit))
    }

    #[test]
    fn checksums_are_computed_as_the_format_says() {
        assert_eq!(reference(0, b"123456789"), 0xe306_9283);
        assert_eq!(Checksum::of(Tree::Bucket(Bucket::Lease), b"key", b"value").0, reference(0x0006_0003, b"keyvalue"));

        let names: Vec<_> = Tree::all().map(|tree| format!("{} {}", tree.number(), tree.name())).collect();
        let expected = "0 alarm,1 auth,2 authRoles,3 authUsers,4 cluster,5 key,6 lease,7 members,8 members_removed,\
            9 meta,10 other";
        assert_eq!(names.join(","), expected);
    }

    #[test]
    fn every_flipped_bit_of_the_totals_is_noticed() {
        let mut totals = Totals::default();
        totals.add(Tree::Other, Checksum(7));
        let stored = totals.encode();
        assert_eq!(Totals::decode(&stored), Some(totals));
        for bit in 0..stored.len() * 8 {
            let mut damaged = stored.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(Totals::decode(&damaged), None, "bit {bit}");
        }
    }
}
