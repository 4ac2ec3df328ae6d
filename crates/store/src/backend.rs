//! The interface to durable storage. Buckets, keys and values are etcd's, so that hashes and exports match byte for
//! byte; the layout on disk is up to the implementation.

use std::borrow::Cow;
use std::ops::ControlFlow;

use bytes::Bytes;

use crate::revision::{KvBytes, REVISION_KEY_LENGTH, Revision};
use crate::tombstones::Tombstones;

/// etcd's buckets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Bucket {
    Alarm,
    Auth,
    AuthRoles,
    AuthUsers,
    Cluster,
    Key,
    Lease,
    Members,
    MembersRemoved,
    Meta,
}

impl Bucket {
    /// All buckets in the order of their names, which is the order etcd's bbolt file keeps.
    pub const ALL: [Self; 10] = [
        Self::Alarm,
        Self::Auth,
        Self::AuthRoles,
        Self::AuthUsers,
        Self::Cluster,
        Self::Key,
        Self::Lease,
        Self::Members,
        Self::MembersRemoved,
        Self::Meta,
    ];

    /// The bucket's name as etcd stores it.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Alarm => "alarm",
            Self::Auth => "auth",
            Self::AuthRoles => "authRoles",
            Self::AuthUsers => "authUsers",
            Self::Cluster => "cluster",
            Self::Key => "key",
            Self::Lease => "lease",
            Self::Members => "members",
            Self::MembersRemoved => "members_removed",
            Self::Meta => "meta",
        }
    }
}

/// The backend could not read or write. A failed write stops the member; a failed read fails the request that needed
/// it.
#[derive(Clone, Debug, thiserror::Error)]
#[error("database: {0}")]
pub struct BackendError(pub String);

impl BackendError {
    /// A read up to `revision` has found other records than the store has written. See [`Backend::suspect_loss`].
    #[must_use]
    pub fn unexpected_records(revision: i64) -> Self {
        Self(format!(
            "the records up to revision {revision} are not those that the member wrote, so its database may be \
             damaged: see docs/problems/damaged-database.md"
        ))
    }
}

/// One change to be made durable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Stores a new revision in [`Bucket::Key`]. The revisions of a batch are ascending, and above every stored
    /// revision.
    AppendRevision {
        revision: Revision,
        tombstone: bool,
        value: KvBytes,
    },
    /// Stores the tombstones of a bulk deletion, with the same effect as one [`Self::AppendRevision`] for each of them.
    AppendTombstones(Tombstones),
    /// Removes a compacted revision from [`Bucket::Key`]. Does nothing if the revision is not stored.
    RemoveRevision {
        revision: Revision,
        tombstone: bool,
    },
    Put {
        bucket: Bucket,
        key: Box<[u8]>,
        value: Box<[u8]>,
    },
    /// Deletes a record. Does nothing if the key is not stored.
    Delete {
        bucket: Bucket,
        key: Box<[u8]>,
    },
}

impl Operation {
    /// Unpacks `AppendTombstones` into one [`Self::AppendRevision`] per tombstone. Yields any other operation
    /// unchanged.
    pub fn expand(&self) -> impl Iterator<Item = Self> {
        let packed = if let Self::AppendTombstones(tombstones) = self { Some(tombstones) } else { None };
        let append =
            |(revision, value): (_, Bytes)| Self::AppendRevision { revision, tombstone: true, value: value[..].into() };
        packed.into_iter().flat_map(Tombstones::read).map(append).chain(packed.is_none().then(|| self.clone()))
    }

    /// The approximate size of the keys and values in this operation.
    pub fn bytes(&self) -> usize {
        match self {
            Self::AppendRevision { value, .. } => REVISION_KEY_LENGTH + value.len(),
            Self::AppendTombstones(tombstones) => tombstones.bytes,
            Self::RemoveRevision { .. } => REVISION_KEY_LENGTH,
            Self::Put { key, value, .. } => key.len() + value.len(),
            Self::Delete { key, .. } => key.len(),
        }
    }
}

/// The contents of one durable transaction: applied changes together with the consistent index that covers them.
#[derive(Clone, Debug, Default)]
pub struct CommitBatch {
    /// The number of this commit; each batch gets the next number. Once the commit is visible to readers, the overlay
    /// may drop the items that carry this number or a lower one.
    pub sequence: u64,
    pub operations: Vec<Operation>,
}

/// A consistent view of the backend, held for a bounded time.
pub trait ReadTransaction {
    /// Passes the value to `receive` if the key exists, and returns whether the key exists.
    fn fetch(&self, bucket: Bucket, key: &[u8], receive: &mut dyn FnMut(&[u8])) -> Result<bool, BackendError>;

    /// The encoded `KeyValue` of a revision, if the revision exists.
    fn fetch_revision(&self, revision: Revision) -> Result<Option<KvBytes>, BackendError> {
        let mut found: Option<KvBytes> = None;
        self.fetch(Bucket::Key, &revision.to_key(), &mut |value| found = Some(value.into()))?;
        Ok(found)
    }

    /// The values of the first `revisions`, in order, until they have reached `bytes_max`. `None` for a revision that
    /// does not exist. The disk may load these values in parallel.
    fn fetch_revisions(
        &self,
        revisions: &[Revision],
        bytes_max: usize,
    ) -> Result<Vec<Option<Cow<'_, [u8]>>>, BackendError> {
        let (mut values, mut bytes) = (Vec::new(), 0);
        for revision in revisions {
            let mut value: Option<Cow<'_, [u8]>> = None;
            self.fetch(Bucket::Key, &revision.to_key(), &mut |found| value = Some(found.to_vec().into()))?;
            bytes += value.as_ref().map_or(0, |value| value.len());
            values.push(value);
            if bytes >= bytes_max {
                break;
            }
        }
        Ok(values)
    }

    /// Like [`Self::fetch_revisions`], for a caller that keeps the values, so that the backend need not keep them too.
    fn fetch_revisions_to_keep(
        &self,
        revisions: &[Revision],
        bytes_max: usize,
    ) -> Result<Vec<Option<KvBytes>>, BackendError> {
        Ok(self.fetch_revisions(revisions, bytes_max)?.into_iter().map(|value| value.map(KvBytes::from)).collect())
    }

    /// The length of a revision's value. The value need not be read for this, so damage may go unnoticed until it is.
    fn revision_length(&self, revision: Revision) -> Result<Option<usize>, BackendError> {
        let mut length = None;
        self.fetch(Bucket::Key, &revision.to_key(), &mut |value| length = Some(value.len())).map(|_| length)
    }

    /// Visits records with `from <= key < until` in key order until `visit` breaks. Without `until`, the scan runs to
    /// the end of the bucket.
    fn scan(
        &self,
        bucket: Bucket,
        from: &[u8],
        until: Option<&[u8]>,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>,
    ) -> Result<(), BackendError>;

    /// The highest main revision in [`Bucket::Key`], or 0 if the bucket is empty. Found by binary search, because scans
    /// only run forward.
    fn last_revision(&self) -> Result<i64, BackendError> {
        let mut low = 0;
        let mut high = i64::MAX;
        while low < high {
            let middle = low + (high - low) / 2 + 1;
            let mut found = None;
            self.scan(Bucket::Key, &Revision::new(middle, 0).to_key(), None, &mut |key, _| {
                found = Revision::from_key(key).map(|(revision, _)| revision.main.max(middle));
                ControlFlow::Break(())
            })?;
            match found {
                Some(main) => low = main,
                None => high = middle - 1,
            }
        }
        Ok(low)
    }
}

/// Durable storage. Many threads read while one commits.
pub trait Backend: Send + Sync {
    /// Runs `action` in one read transaction. Keep `action` short: an open transaction prevents the reuse of freed
    /// space.
    fn read(
        &self,
        action: &mut dyn FnMut(&dyn ReadTransaction) -> Result<(), BackendError>,
    ) -> Result<(), BackendError>;

    /// Writes the batch in one transaction and returns when it is durable and visible to new read transactions.
    /// Called by one thread at a time.
    fn commit(&self, batch: &CommitBatch) -> Result<(), BackendError>;

    /// Tells the backend that a read has missed a record that the store expects. A disk that returns an outdated block
    /// has that effect, although all records that were read are valid.
    ///
    /// Returns whether the record may be lost, so that the read must fail. A backend that can verify itself does so
    /// soon.
    fn suspect_loss(&self) -> bool {
        false
    }

    /// Size of the database file on disk.
    fn size_bytes(&self) -> u64;

    /// Size of the data, without the free or partly used space of the file. The quota applies to this size.
    fn size_in_use_bytes(&self) -> u64;
}
