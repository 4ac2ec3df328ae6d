//! Storage of records whose keys are longer than LMDB allows. User and role names are keys, and etcd's files contain
//! keys of up to 32 KiB. Such a record is stored under a prefix of its key, a marker byte and a hash of the whole key;
//! the whole key is stored in front of the value. Readers see the original record, at its place in key order.

use std::borrow::Cow;
use std::vec::IntoIter;

use sha2::{Digest, Sha256};

/// The longest key that is stored unchanged; a longer key is stored as a prefix and a hash. This is LMDB's limit with
/// pages of 4 KiB; larger pages allow more.
pub(super) const PLAIN_KEY_BYTES_MAX: usize = 1982;

/// Separates a long key's prefix from its hash. User and role names are UTF-8 and never contain this byte, so no plain
/// key is mistaken for a long key.
const MARK: u8 = 0xff;

const HASH_BYTES: usize = 32;

/// Length of the prefix that is kept of a long key.
const PREFIX_BYTES: usize = PLAIN_KEY_BYTES_MAX - HASH_BYTES - 1;

/// Size of the key's length, which comes before the key in the stored value.
const LENGTH_BYTES: usize = 4;

/// The key under which LMDB stores a record.
pub(super) fn stored_key(key: &[u8]) -> Cow<'_, [u8]> {
    if key.len() <= PLAIN_KEY_BYTES_MAX {
        return Cow::Borrowed(key);
    }
    let mut stored = Vec::with_capacity(PLAIN_KEY_BYTES_MAX);
    stored.extend(&key[..PREFIX_BYTES]);
    stored.push(MARK);
    stored.extend(Sha256::digest(key));
    Cow::Owned(stored)
}

/// The value that LMDB stores for a record.
pub(super) fn stored_value<'a>(key: &[u8], value: &'a [u8]) -> Cow<'a, [u8]> {
    if key.len() <= PLAIN_KEY_BYTES_MAX {
        return Cow::Borrowed(value);
    }
    let length = u32::try_from(key.len()).expect("keys are far shorter than 4 GiB");
    Cow::Owned([&length.to_le_bytes(), key, value].concat())
}

/// Restores a record's original key and value from the stored ones.
pub(super) fn original_record<'a>(stored_key: &'a [u8], stored_value: &'a [u8]) -> (&'a [u8], &'a [u8]) {
    long_record(stored_key, stored_value).unwrap_or((stored_key, stored_value))
}

fn long_record<'a>(stored_key: &[u8], stored_value: &'a [u8]) -> Option<(&'a [u8], &'a [u8])> {
    if stored_key.len() != PLAIN_KEY_BYTES_MAX || stored_key[PREFIX_BYTES] != MARK {
        return None;
    }
    let (length, rest) = stored_value.split_first_chunk::<LENGTH_BYTES>()?;
    rest.split_at_checked(u32::from_le_bytes(*length) as usize)
}

type Record<'a> = (&'a [u8], &'a [u8]);

/// Iterates over records in the order of their original keys. LMDB sorts long keys with the same prefix by their
/// hashes, so each group of records with that prefix is sorted again.
pub(super) struct InKeyOrder<'a, I> {
    records: I,
    /// A record that was read but not returned yet.
    next: Option<Record<'a>>,
    /// The remaining records of a group with the same prefix, sorted.
    same_prefix: IntoIter<Record<'a>>,
}

impl<I> InKeyOrder<'_, I> {
    pub(super) fn of(records: I) -> Self {
        Self { records, next: None, same_prefix: Vec::new().into_iter() }
    }
}

impl<'a, E, I: Iterator<Item = Result<Record<'a>, E>>> InKeyOrder<'a, I> {
    fn read(&mut self) -> Result<Option<Record<'a>>, E> {
        match self.next.take() {
            Some(record) => Ok(Some(record)),
            None => self.records.next().transpose(),
        }
    }

    /// Reads all records whose keys share the prefix of `first`, sorts them by their original keys, and returns the
    /// lowest.
    #[cold]
    fn sort_same_prefix(&mut self, first: Record<'a>) -> Result<Option<Record<'a>>, E> {
        let prefix = &first.0[..PREFIX_BYTES];
        let mut same_prefix = vec![original_record(first.0, first.1)];
        while let Some((key, value)) = self.read()? {
            if !key.starts_with(prefix) {
                self.next = Some((key, value));
                break;
            }
            same_prefix.push(original_record(key, value));
        }
        same_prefix.sort_unstable_by_key(|(key, _)| *key);
        self.same_prefix = same_prefix.into_iter();
        Ok(self.same_prefix.next())
    }
}

impl<'a, E, I: Iterator<Item = Result<Record<'a>, E>>> Iterator for InKeyOrder<'a, I> {
    type Item = Result<Record<'a>, E>;

    fn next(&mut self) -> Option<Self::Item> {
        if let Some(record) = self.same_prefix.next() {
            return Some(Ok(record));
        }
        match self.read() {
            Ok(Some(record)) if record.0.len() >= PREFIX_BYTES => self.sort_same_prefix(record).transpose(),
            record => record.transpose(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_keys_are_returned_in_key_order() {
        let name = |length: usize, last: u8| [vec![b'n'; length - 1], vec![last]].concat();
        let mut keys = vec![b"a".to_vec(), b"n".to_vec(), b"o".to_vec(), vec![b'n'; PREFIX_BYTES]];
        for length in [PREFIX_BYTES + 1, PLAIN_KEY_BYTES_MAX, PLAIN_KEY_BYTES_MAX + 1, 32_768] {
            keys.extend(b"abnz".map(|last| name(length, last)));
        }
        let mut stored: Vec<(Vec<u8>, Vec<u8>)> = keys
            .iter()
            .map(|key| (stored_key(key).into_owned(), stored_value(key, &key[key.len() - 1..]).into_owned()))
            .collect();
        assert!(stored.iter().all(|(key, _)| key.len() <= PLAIN_KEY_BYTES_MAX));
        stored.sort();
        keys.sort();
        let records = stored.iter().map(|(key, value)| Ok::<_, ()>((&key[..], &value[..])));
        let read: Vec<Record<'_>> = InKeyOrder::of(records).map(|record| record.expect("no error")).collect();
        let expected: Vec<Record<'_>> = keys.iter().map(|key| (&key[..], &key[key.len() - 1..])).collect();
        assert_eq!(read.len(), expected.len());
        assert!(read == expected);
    }
}
