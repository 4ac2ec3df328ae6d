//! Hashes of a member's keys, leases and users, against which verification compares a restored store. The hashes depend
//! neither on how far a compaction has come nor on how the archive encodes records.

use aws_lc_rs::digest::{Context, SHA256};
use bytes::Bytes;
use kvorum_api::LogIndex;
use kvorum_api::etcdserverpb::RangeRequest;
use kvorum_base::ids::bytes_to_hex;
use kvorum_store::{Bucket, Operation, Progress, RangeCursor, ReadError, Reader};
use serde::{Deserialize, Serialize};

/// Bytes of keys and values that one step hashes.
const STEP_BYTES: usize = 1 << 20;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Hashes {
    pub(crate) index: LogIndex,
    pub(crate) revision: i64,
    pub(crate) keys: String,
    pub(crate) leases: String,
    pub(crate) users: String,
}

impl Hashes {
    /// Combines the hash of the keys with hashes of the leases and users in `records`, the sorted content of all
    /// buckets except `Key`.
    pub(crate) fn new(index: LogIndex, revision: i64, keys: String, records: &[Operation]) -> Self {
        let leases = hash_buckets(records, &[Bucket::Lease]);
        let users = hash_buckets(records, &[Bucket::Auth, Bucket::AuthRoles, Bucket::AuthUsers]);
        Self { index, revision, keys, leases, users }
    }

    pub(crate) fn difference(&self, other: &Self) -> Option<&'static str> {
        let keys = self.keys != other.keys || self.revision != other.revision;
        let differences =
            [("keys", keys), ("leases", self.leases != other.leases), ("users", self.users != other.users)];
        differences.into_iter().find_map(|(what, differs)| differs.then_some(what))
    }
}

/// Hashes the keys that exist at a revision, in the encoding of a range response over all keys.
pub(crate) struct KeyHasher {
    cursor: RangeCursor,
    context: Context,
}

impl KeyHasher {
    pub(crate) fn new(reader: &Reader, revision: i64) -> Result<Self, ReadError> {
        let zero = Bytes::from_static(b"\0");
        let request = RangeRequest { key: zero.clone(), range_end: zero, revision, ..RangeRequest::default() };
        Ok(Self { cursor: reader.range(&request)?, context: Context::new(&SHA256) })
    }

    /// Hashes the next slice of keys. Returns true while keys are left.
    pub(crate) fn step(&mut self) -> Result<bool, ReadError> {
        let progress = self.cursor.advance_slice_with_backend(STEP_BYTES)?;
        self.context.update(&self.cursor.take_encoded());
        Ok(progress != Progress::Done)
    }

    pub(crate) fn finish(mut self) -> String {
        self.context.update(&self.cursor.finish().kvs);
        bytes_to_hex(self.context.finish().as_ref())
    }
}

fn hash_buckets(records: &[Operation], buckets: &[Bucket]) -> String {
    let mut context = Context::new(&SHA256);
    for record in records {
        if let Operation::Put { bucket, key, value } = record
            && buckets.contains(bucket)
        {
            for part in [bucket.name().as_bytes(), key, value] {
                context.update(&(part.len() as u64).to_be_bytes());
                context.update(part);
            }
        }
    }
    bytes_to_hex(context.finish().as_ref())
}
