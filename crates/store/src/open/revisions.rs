//! Collects the stored revisions, in any order, and builds the index from them.

use std::ops::ControlFlow;

use super::malformed;
use crate::backend::{Backend, BackendError, Bucket};
use crate::error::OpenError;
use crate::event::KEY_TAG;
use crate::keyspace::key_value::KeyValueParts;
use crate::kv::index::{Index, KeyEntry, Stamp};
use crate::kv::key_order::key_order;
use crate::revision::Revision;

/// Revisions read in one backend transaction.
const STEP_RECORDS: usize = 10_000;

/// The records of [`Bucket::Key`].
pub struct StoredRevisions {
    /// One for each revision. Each is taken when it goes into the index.
    entries: Vec<Option<KeyEntry>>,
    value_bytes_max: u64,
    value_bytes_free: u64,
    /// The highest main revision, or 0.
    last: i64,
    /// About the first record that is malformed.
    problem: Option<OpenError>,
}

/// The index of all [`StoredRevisions`].
pub struct StoredIndex {
    pub(super) index: Index,
    pub(super) stored_revisions: u64,
    /// The highest main revision, or 0.
    pub(super) last_revision: i64,
}

impl StoredRevisions {
    /// See [`crate::StoreConfig::value_budget_bytes`].
    pub fn new(value_bytes_max: u64) -> Self {
        Self { entries: Vec::new(), value_bytes_max, value_bytes_free: value_bytes_max, last: 0, problem: None }
    }

    pub(super) fn read(backend: &dyn Backend, value_bytes_max: u64) -> Result<Self, BackendError> {
        let mut revisions = Self::new(value_bytes_max);
        let mut from = Some(Vec::new());
        while let Some(first) = from.take() {
            let mut count = 0;
            let visit = &mut |key: &[u8], value: &[u8]| {
                if count == STEP_RECORDS {
                    from = Some(key.to_vec());
                    return ControlFlow::Break(());
                }
                count += 1;
                revisions.add(key, value);
                ControlFlow::Continue(())
            };
            backend.read(&mut |transaction| transaction.scan(Bucket::Key, &first, None, visit))?;
        }
        Ok(revisions)
    }

    /// A malformed record is reported by [`Self::into_index`].
    pub fn add(&mut self, key: &[u8], value: &[u8]) {
        match restore_revision(key, value, &mut self.value_bytes_free) {
            Ok((revision, entry)) => {
                self.last = self.last.max(revision.main);
                self.entries.extend(entry.map(Some));
            }
            Err(reason) => _ = self.problem.get_or_insert_with(|| malformed(Bucket::Key, key, reason)),
        }
    }

    /// With small values, this takes about half as long as reading them did.
    ///
    /// # Errors
    /// If a record was malformed.
    pub fn into_index(self) -> Result<StoredIndex, OpenError> {
        self.problem.map_or(Ok(()), Err)?;
        let entry = |position: usize| self.entries[position].as_ref().expect("none is taken yet");
        let order = key_order(
            self.entries.len(),
            |position| entry(position).key(),
            |position| entry(position).latest().revision,
        );
        Ok(StoredIndex {
            index: Index::from_sorted(self.entries, &order, self.value_bytes_max),
            stored_revisions: order.len() as u64,
            last_revision: self.last,
        })
    }
}

/// Parses a stored revision. The entry is `None` for a revision without content: `snapshot restore --bump-revision`
/// leaves one, which only says how far revisions were counted.
fn restore_revision(
    key: &[u8],
    value: &[u8],
    value_bytes_free: &mut u64,
) -> Result<(Revision, Option<KeyEntry>), &'static str> {
    let (revision, tombstone) = Revision::from_key(key).ok_or("not a revision")?;
    if u32::try_from(revision.sub).is_err() {
        return Err("the sub revision is out of range");
    }
    if value.is_empty() && !tombstone {
        return Ok((revision, None));
    }
    let parts = KeyValueParts::parse(value).ok_or("not a KeyValue")?;
    if parts.key.is_empty() {
        return Err("the KeyValue has no key");
    }
    if tombstone {
        return Ok((revision, Some(KeyEntry::new(parts.key, None, Stamp::tombstone(revision), 0))));
    }
    let stamp = Stamp { revision, create_revision: parts.create_revision, version: parts.version };
    if stamp.is_tombstone() {
        return Err("the KeyValue has no version");
    }
    if value[0] != KEY_TAG {
        return Err("the KeyValue does not begin with its key");
    }
    let length = value.len() as u64;
    let kept = length <= *value_bytes_free;
    if kept {
        *value_bytes_free -= length;
    }
    Ok((revision, Some(KeyEntry::new(parts.key, kept.then(|| value.into()), stamp, parts.lease))))
}
