//! The keys of a cache as of one revision.

use std::fmt;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

use bytes::Bytes;

use super::tree::Tree;
use crate::error::{Error, Result};
use crate::response::KeyValue;

/// All keys of a cache as of one revision. It never changes, is cheap to clone, and does not delay the cache.
///
/// Keeping a view also keeps the old versions of its keys in memory. A [`KeyValue`] from a view shares a buffer with
/// its neighbours. That buffer has at most 4 KiB, unless the pair itself is larger.
#[derive(Clone)]
pub struct View {
    pub(super) prefix: Bytes,
    pub(super) tree: Arc<Tree>,
    pub(super) revision: i64,
}

impl View {
    /// The revision at which the cluster had exactly these keys and values.
    #[must_use]
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// Reads a key. Keys include the cache's prefix.
    ///
    /// # Errors
    /// [`crate::ErrorKind::Configuration`] if the key does not begin with the prefix.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<KeyValue>> {
        let key = key.as_ref();
        if !key.starts_with(&self.prefix) {
            let key = key.escape_ascii();
            let prefix = self.prefix.escape_ascii();
            return Err(Error::configuration(format!("the key \"{key}\" lacks the cache's prefix \"{prefix}\"")));
        }
        Ok(self.tree.get(key))
    }

    /// All keys, in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = KeyValue> {
        self.tree.iter_from(&[])
    }

    /// The keys that lie in a range, such as `"app/a".."app/c"`, in ascending order.
    pub fn range<K: AsRef<[u8]>>(&self, range: impl RangeBounds<K>) -> impl Iterator<Item = KeyValue> {
        let first = match range.start_bound() {
            Bound::Included(key) => key.as_ref().to_vec(),
            Bound::Excluded(key) => [key.as_ref(), &[0]].concat(),
            Bound::Unbounded => Vec::new(),
        };
        self.tree.iter_from(&first).take_while(move |kv| match range.end_bound() {
            Bound::Included(end) => &kv.key[..] <= end.as_ref(),
            Bound::Excluded(end) => &kv.key[..] < end.as_ref(),
            Bound::Unbounded => true,
        })
    }

    /// The keys that begin with `prefix`, in ascending order.
    pub fn prefix(&self, prefix: impl AsRef<[u8]>) -> impl Iterator<Item = KeyValue> {
        self.tree.iter_from(prefix.as_ref()).take_while(move |kv| kv.key.starts_with(prefix.as_ref()))
    }

    /// The number of keys.
    #[must_use]
    pub fn len(&self) -> usize {
        self.tree.size().keys
    }

    /// Whether there are no keys.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The memory that the keys take, as [`super::CacheRequest::memory_bytes_max`] counts it.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        self.tree.size().bytes
    }
}

impl fmt::Debug for View {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("View").field("revision", &self.revision).field("len", &self.len()).finish()
    }
}
