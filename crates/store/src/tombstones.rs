//! The tombstones of a bulk deletion, as the backend sees them: records that are encoded when it reads them.

use std::sync::Arc;

use bytes::Bytes;

use crate::revision::Revision;

/// Supplies the keys of a bulk deletion. Both methods may take the index lock.
pub(crate) trait TombstoneSource: Send + Sync {
    fn read(&self) -> Box<dyn Iterator<Item = (Revision, Bytes)> + Send>;

    /// Makes the tombstones readable whatever becomes of the index.
    fn detach(&self);
}

/// A non-empty run of tombstones with consecutive sub revisions and ascending keys. Cheap to clone.
#[derive(Clone)]
pub struct Tombstones {
    pub(crate) source: Arc<dyn TombstoneSource>,
    pub(crate) count: usize,
    /// The approximate size of the keys and values that the backend stores for these tombstones.
    pub(crate) bytes: usize,
}

impl Tombstones {
    /// The revision of each tombstone, with the record that the backend stores for it. Takes the index lock.
    pub fn read(&self) -> impl Iterator<Item = (Revision, Bytes)> + use<> {
        self.source.read()
    }

    pub fn count(&self) -> usize {
        self.count
    }
}

impl PartialEq for Tombstones {
    fn eq(&self, other: &Self) -> bool {
        self.read().eq(other.read())
    }
}

impl Eq for Tombstones {}

impl std::fmt::Debug for Tombstones {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "{} tombstones", self.count)
    }
}
