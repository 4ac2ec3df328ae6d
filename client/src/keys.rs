//! Key ranges in etcd's form: a key and an end, where an end of one zero byte means "to the last key".

use bytes::Bytes;

/// A single zero byte. As a range's end it means "to the last key"; as a range's start it is the smallest key.
const ZERO: Bytes = Bytes::from_static(&[0]);

/// The end of the range of all keys that begin with `prefix`: the prefix up to its last byte that is not 0xff, with
/// that byte incremented. If there is no such byte: `[0]`, which means "to the last key".
///
/// ```
/// assert_eq!(kvorum_client::prefix_end(b"ab"), "ac");
/// assert_eq!(kvorum_client::prefix_end(b"a\xff"), "b");
/// assert_eq!(kvorum_client::prefix_end(b"\xff"), &[0][..]);
/// ```
#[must_use]
pub fn prefix_end(prefix: &[u8]) -> Bytes {
    kvorum_api::ranges::prefix_end(prefix).into()
}

/// Makes `key` and `end` the range of all keys that begin with `key`; of all keys if it is empty.
pub(crate) fn make_prefix(key: &mut Bytes, end: &mut Bytes) {
    if key.is_empty() {
        *key = ZERO;
        *end = ZERO;
    } else {
        *end = prefix_end(key);
    }
}

/// Makes `key` and `end` the range of all keys from `key` on.
pub(crate) fn make_from_key(key: &mut Bytes, end: &mut Bytes) {
    if key.is_empty() {
        *key = ZERO;
    }
    *end = ZERO;
}

/// Methods that extend a single key to a range, for a builder whose `request` has a key and a range end.
macro_rules! range_methods {
    () => {
        /// Selects all keys that begin with this key; all keys of the store if it is empty.
        pub fn prefix(mut self) -> Self {
            $crate::keys::make_prefix(&mut self.request.key, &mut self.request.range_end);
            self
        }

        /// Selects all keys from this one on.
        pub fn from_key(mut self) -> Self {
            $crate::keys::make_from_key(&mut self.request.key, &mut self.request.range_end);
            self
        }

        /// Selects the keys from this one up to, but not including, `end`.
        pub fn to(mut self, end: impl $crate::IntoBytes) -> Self {
            self.request.range_end = end.into_bytes();
            self
        }
    };
}

pub(crate) use range_methods;

/// The smallest key greater than `key`.
pub(crate) fn successor(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}

/// Arguments for keys and values: strings, byte slices, arrays, vectors or [`Bytes`].
pub trait IntoBytes {
    /// The bytes, copied only if they are borrowed or in an array.
    fn into_bytes(self) -> Bytes;
}

impl IntoBytes for Bytes {
    fn into_bytes(self) -> Bytes {
        self
    }
}

impl IntoBytes for &Bytes {
    fn into_bytes(self) -> Bytes {
        self.clone()
    }
}

impl IntoBytes for String {
    fn into_bytes(self) -> Bytes {
        self.into()
    }
}

impl IntoBytes for &String {
    fn into_bytes(self) -> Bytes {
        Bytes::copy_from_slice(self.as_bytes())
    }
}

impl IntoBytes for &str {
    fn into_bytes(self) -> Bytes {
        Bytes::copy_from_slice(self.as_bytes())
    }
}

impl IntoBytes for Vec<u8> {
    fn into_bytes(self) -> Bytes {
        self.into()
    }
}

impl IntoBytes for &Vec<u8> {
    fn into_bytes(self) -> Bytes {
        Bytes::copy_from_slice(self)
    }
}

impl IntoBytes for &[u8] {
    fn into_bytes(self) -> Bytes {
        Bytes::copy_from_slice(self)
    }
}

impl<const N: usize> IntoBytes for &[u8; N] {
    fn into_bytes(self) -> Bytes {
        Bytes::copy_from_slice(self)
    }
}

impl<const N: usize> IntoBytes for [u8; N] {
    fn into_bytes(self) -> Bytes {
        Bytes::copy_from_slice(&self)
    }
}
