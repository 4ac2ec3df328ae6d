//! Reads records of a generation. Every record passes [`Generation::verified`] on its way out of LMDB.

use std::borrow::Cow;
use std::cell::RefCell;
use std::ops::{Bound, ControlFlow};

use heed::RoTxn;
use kvorum_store::backend::{Backend as _, BackendError, Bucket, ReadTransaction};
use kvorum_store::{KvBytes, Revision};

use super::Generation;
use super::checksums::{CHECKSUM_BYTES, Checksum, Totals, Tree};
use super::finding::Flaw;
use super::long_keys::{InKeyOrder, original_record, stored_key};
use super::mapped_pages::{self, ScannedPages};
use super::open_reads::OpenRead;
use super::read_ahead::Fetch;

type Record<'t> = (&'t [u8], &'t [u8]);

/// The bounds of a scan, as keys that LMDB stores.
pub(super) type KeyRange<'k> = (Bound<&'k [u8]>, Bound<&'k [u8]>);

pub(super) const ALL_KEYS: KeyRange<'static> = (Bound::Unbounded, Bound::Unbounded);

/// A longer value is verified before its length is told. A damaged length could otherwise make a reply too long to be
/// sent, and then nothing would read the value.
const UNVERIFIED_LENGTH_MAX: usize = 8 << 20;

/// A smaller database usually stays in the page cache, so the system calls that prefetch its values would be wasted.
const PREFETCHED_FILE_BYTES_MIN: u64 = 128 << 20;

impl Generation {
    /// Verifies a stored value, adds its checksum to `seen`, and returns the value without the checksum. Returns `None`
    /// only in a salvage, for a damaged record.
    fn verified<'t>(
        &self,
        tree: Tree,
        (key, stored): (&[u8], &'t [u8]),
        seen: Option<&mut Totals>,
    ) -> Result<Option<&'t [u8]>, BackendError> {
        if !self.has_checksums() {
            return Ok(Some(stored));
        }
        match Checksum::verify(tree, key, stored) {
            Some((checksum, value)) => {
                seen.into_iter().for_each(|seen| seen.add(tree, checksum));
                Ok(Some(value))
            }
            None if self.omits_damage => Ok(None),
            None => Err(self.damaged(Flaw::of_record(tree, key))),
        }
    }

    /// The verified records of a tree within `range`, in LMDB's order and in the form of `long_keys`. Their checksums
    /// are added to `seen`.
    pub(super) fn records<'t: 's, 's>(
        &'s self,
        transaction: &'t RoTxn<'_>,
        tree: Tree,
        range: &KeyRange<'_>,
        mut seen: Option<&'s mut Totals>,
    ) -> Result<impl Iterator<Item = Result<Record<'t>, BackendError>> + use<'t, 's>, BackendError> {
        let records = self.trees.database(tree).range(transaction, range).map_err(|error| self.error("read", error))?;
        let lowest =
            if let (Bound::Included(from) | Bound::Excluded(from), _) = range { from.to_vec() } else { Vec::new() };
        let mut previous_key: Option<&[u8]> = None;
        let mut next = move |record: heed::Result<Record<'t>>| {
            let record @ (key, _) = record.map_err(|error| self.error("read", error))?;
            let Some(value) = self.verified(tree, record, seen.as_deref_mut())? else { return Ok(None) };
            // An outdated page has valid records, but often those of another part of the tree.
            let previous = previous_key.replace(key);
            if previous.map_or_else(|| key < &lowest[..], |previous| previous >= key) {
                return Err(self.damaged(Flaw::Bucket { name: tree.name() }));
            }
            Ok(Some((key, value)))
        };
        Ok(records.filter_map(move |record| next(record).transpose()))
    }

    /// Checks that `seen`, the totals of all records that a transaction has read, are the stored ones for `trees`.
    pub(super) fn check_totals(
        &self,
        transaction: &RoTxn<'_>,
        seen: &Totals,
        trees: impl IntoIterator<Item = Tree>,
    ) -> Result<(), BackendError> {
        if self.omits_damage {
            return Ok(());
        }
        let Some(stored) = self.trees.totals(transaction).map_err(|error| self.error("read", error))? else {
            return Ok(());
        };
        match trees.into_iter().find(|tree| !stored.agree_on(seen, *tree)) {
            Some(tree) => Err(self.damaged(Flaw::Bucket { name: tree.name() })),
            None => Ok(()),
        }
    }
}

pub(super) struct Reader<'g> {
    pub(super) generation: &'g Generation,
    pub(super) transaction: OpenRead<'g>,
    pub(super) fetch: RefCell<Fetch<'g>>,
}

impl Reader<'_> {
    fn locate_revision(&self, key: &[u8]) -> Result<Option<&[u8]>, BackendError> {
        Ok(self.locate(Bucket::Key, key)?.inspect(|stored| self.fetch.borrow_mut().record(stored)))
    }

    fn prefetch<'v>(&self, values: impl IntoIterator<Item = &'v [u8]>) {
        if self.generation.size_bytes() >= PREFETCHED_FILE_BYTES_MIN || self.fetch.borrow().is_scattered {
            mapped_pages::prefetch(values);
        }
    }

    /// Looks up a value as LMDB stores it. The value itself is not read yet.
    fn locate(&self, bucket: Bucket, stored_key: &[u8]) -> Result<Option<&[u8]>, BackendError> {
        // LMDB rejects empty keys; to callers such a key is merely absent.
        if stored_key.is_empty() {
            return Ok(None);
        }
        let found = self.generation.database(bucket).get(&self.transaction, stored_key);
        found.map_err(|error| self.generation.error("read", error))
    }
}

impl ReadTransaction for Reader<'_> {
    fn fetch(&self, bucket: Bucket, key: &[u8], receive: &mut dyn FnMut(&[u8])) -> Result<bool, BackendError> {
        let key = stored_key(key);
        let Some(stored) = self.locate(bucket, &key)? else { return Ok(false) };
        self.prefetch([stored]);
        let Some(value) = self.generation.verified(Tree::Bucket(bucket), (&key, stored), None)? else {
            return Ok(false);
        };
        receive(original_record(&key, value).1);
        Ok(true)
    }

    fn fetch_revisions(
        &self,
        revisions: &[Revision],
        bytes_max: usize,
    ) -> Result<Vec<Option<Cow<'_, [u8]>>>, BackendError> {
        let (mut located, mut bytes) = (Vec::new(), 0);
        for key in revisions.iter().map(|revision| revision.to_key()) {
            let stored = self.locate_revision(&key)?;
            located.push(stored.map(|stored| (key, stored)));
            bytes += stored.map_or(0, <[u8]>::len);
            if bytes >= bytes_max {
                break;
            }
        }
        self.prefetch(located.iter().flatten().map(|(_, stored)| *stored));

        let mut values = Vec::with_capacity(located.len());
        for record in &located {
            let value = match record {
                Some((key, stored)) => self.generation.verified(Tree::Bucket(Bucket::Key), (key, stored), None)?,
                None => None,
            };
            values.push(value.map(Cow::Borrowed));
        }
        Ok(values)
    }

    fn fetch_revisions_to_keep(
        &self,
        revisions: &[Revision],
        bytes_max: usize,
    ) -> Result<Vec<Option<KvBytes>>, BackendError> {
        let mapped = self.fetch_revisions(revisions, bytes_max)?;
        let copies = mapped.iter().map(|value| value.as_deref().map(KvBytes::from)).collect();

        let mut read = ScannedPages::default();
        for value in mapped {
            if let Some(Cow::Borrowed(value)) = value {
                read.add(value);
            }
        }
        self.generation.add_scanned(&read);
        Ok(copies)
    }

    fn revision_length(&self, revision: Revision) -> Result<Option<usize>, BackendError> {
        let checksum_bytes = if self.generation.has_checksums() { CHECKSUM_BYTES } else { 0 };
        let key = revision.to_key();
        let stored = self.locate_revision(&key)?;
        if let Some(stored) = stored.filter(|stored| stored.len() > UNVERIFIED_LENGTH_MAX) {
            self.generation.verified(Tree::Bucket(Bucket::Key), (&key, stored), None)?;
        }
        Ok(stored.map(|stored| stored.len().saturating_sub(checksum_bytes)))
    }

    fn scan(
        &self,
        bucket: Bucket,
        from: &[u8],
        until: Option<&[u8]>,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>,
    ) -> Result<(), BackendError> {
        if until.is_some_and(|until| from >= until) {
            return Ok(());
        }

        // A scan needs the read-ahead, even after a scattered fetch.
        self.fetch.replace(self.generation.read_ahead.begin_fetch());

        let from = if from.is_empty() { Bound::Unbounded } else { Bound::Included(from) };
        let until = until.map_or(Bound::Unbounded, Bound::Excluded);
        let tree = Tree::Bucket(bucket);
        let mut seen = Totals::default();
        let records = self.generation.records(&self.transaction, tree, &(from, until), Some(&mut seen))?;

        let mut scanned = ScannedPages::default();
        let mut is_whole_tree = (from, until) == ALL_KEYS;
        for record in InKeyOrder::of(records) {
            let (key, value) = record?;
            scanned.add(value);
            if scanned.is_due() {
                scanned.release();
            }
            if visit(key, value).is_break() {
                is_whole_tree = false;
                break;
            }
        }
        self.generation.add_scanned(&scanned);

        if is_whole_tree { self.generation.check_totals(&self.transaction, &seen, [tree]) } else { Ok(()) }
    }
}
