//! The part of an index entry that holds its key, either alone or inside the encoded value.
//!
//! The entry's small fields (`Numbers`) are stored in the same enum. There they share a machine word with the enum's
//! tag, which would otherwise cost a whole word per key.

use crate::event::key_of;
use crate::revision::KvBytes;

/// The bit of [`Numbers::head_and_flag`] that marks a key whose latest revision is a `KeyEntry::packed_tombstone`.
const DELETED_IN_PLACE: u32 = 1;

/// Computes a key's head: a 23-bit number that lets a search order most keys without reading them.
///
/// The head consists of the three bytes after the first `skipped`, padded with zeros; the third byte is capped at
/// `0x7f`. If two keys agree in the skipped bytes, the greater key never has the smaller head.
#[inline]
pub(crate) fn head_of(key: &[u8], skipped: usize) -> u32 {
    let byte = |position: usize| key.get(skipped + position).map_or(0, |byte| u32::from(*byte));
    byte(0) << 15 | byte(1) << 7 | byte(2).min(0x7f)
}

#[derive(Debug)]
pub(super) enum Content {
    /// The encoded `KeyValue` of the latest put, which contains the key.
    Value(KvBytes, Numbers),
    /// Only the key, if the value is not in memory. A `Box` saves the reference counts of an `Arc`, which would add a
    /// quarter to a typical key.
    Key(Box<[u8]>, Numbers),
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Numbers {
    head_and_flag: [u8; 3],
    sub: [u8; 4],
}

impl Content {
    pub(super) fn new(key: &[u8], value: Option<KvBytes>) -> Self {
        match value {
            Some(value) => Self::Value(value, Numbers::default()),
            None => Self::Key(key.into(), Numbers::default()),
        }
    }

    #[inline]
    pub(super) fn key(&self) -> &[u8] {
        match self {
            Self::Value(value, _) => key_of(value),
            Self::Key(key, _) => key,
        }
    }

    #[inline]
    pub(super) fn value(&self) -> Option<&KvBytes> {
        match self {
            Self::Value(value, _) => Some(value),
            Self::Key(..) => None,
        }
    }

    /// Replaces the value and returns the previous value. The new value must contain the same key; `None` keeps only
    /// the key.
    #[inline]
    pub(super) fn replace_value(&mut self, value: Option<KvBytes>) -> Option<KvBytes> {
        let new = match (value, &*self) {
            (Some(value), _) => Self::Value(value, self.numbers()),
            (None, Self::Value(old, numbers)) => Self::Key(key_of(old).into(), *numbers),
            (None, Self::Key(..)) => return None,
        };
        match std::mem::replace(self, new) {
            Self::Value(old, _) => Some(old),
            Self::Key(..) => None,
        }
    }

    /// Reads the first byte of the allocation that holds the key, in order to load it into the CPU cache.
    #[inline]
    pub(super) fn first_byte(&self) -> u8 {
        let bytes: &[u8] = match self {
            Self::Value(value, _) => value,
            Self::Key(key, _) => key,
        };
        bytes.first().copied().unwrap_or_default()
    }

    #[inline]
    pub(super) fn numbers(&self) -> Numbers {
        let (Self::Value(_, numbers) | Self::Key(_, numbers)) = self;
        *numbers
    }

    #[inline]
    pub(super) fn numbers_mut(&mut self) -> &mut Numbers {
        let (Self::Value(_, numbers) | Self::Key(_, numbers)) = self;
        numbers
    }
}

impl Numbers {
    #[inline]
    pub(super) fn sub(self) -> u32 {
        u32::from_le_bytes(self.sub)
    }

    #[inline]
    pub(super) fn set_sub(&mut self, sub: u32) {
        self.sub = sub.to_le_bytes();
    }

    #[inline]
    pub(super) fn head(self) -> u32 {
        let [low, middle, high] = self.head_and_flag;
        u32::from_le_bytes([low, middle, high, 0]) >> 1
    }

    pub(super) fn set_head(&mut self, head: u32) {
        debug_assert!(head < 1 << 23, "a head and the flag fit into three bytes");
        self.pack(head, self.is_deleted_in_place());
    }

    #[inline]
    pub(super) fn is_deleted_in_place(self) -> bool {
        u32::from(self.head_and_flag[0]) & DELETED_IN_PLACE != 0
    }

    #[inline]
    pub(super) fn set_deleted_in_place(&mut self, is_deleted_in_place: bool) {
        self.pack(self.head(), is_deleted_in_place);
    }

    #[inline]
    fn pack(&mut self, head: u32, is_deleted_in_place: bool) {
        let [low, middle, high, _] = (head << 1 | u32::from(is_deleted_in_place)).to_le_bytes();
        self.head_and_flag = [low, middle, high];
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn heads_follow_the_order_of_keys_and_survive_packing(
            mut keys: [Vec<u8>; 2],
            same in 0..3usize,
            sub: u32,
            flag: bool,
        ) {
            keys.iter_mut().for_each(|key| _ = key.splice(..0, vec![0xff; same]));
            keys.sort();
            let [lower, higher] = keys.map(|key| head_of(&key, 0));
            prop_assert!(lower <= higher);
            let mut numbers = Numbers::default();
            numbers.set_deleted_in_place(flag);
            numbers.set_sub(sub);
            numbers.set_head(higher);
            prop_assert_eq!((numbers.head(), numbers.sub(), numbers.is_deleted_in_place()), (higher, sub, flag));
        }
    }
}
