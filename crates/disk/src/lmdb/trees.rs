//! The trees of an LMDB environment, and the only way to write to them, which keeps checksums and totals up to date.

use std::convert::Infallible;
use std::sync::Arc;

use heed::types::Bytes;
use heed::{CommitOrAbort, CommitToken, Database, Env, MdbError, OnCommit, PutFlags, RoTxn, RwTxn, WithoutTls};
use kvorum_store::backend::{Bucket, Operation};
use parking_lot::Mutex;

use super::checksums::{Checksum, TOTALS_KEY, Totals, Tree};
use super::format_record;
use super::long_keys::{stored_key, stored_value};
use super::sizes::record_bytes;
use crate::format::DataFormat;

pub(super) type BucketDatabase = Database<'static, Bytes, Bytes>;

/// The error for a stored value or for totals that cannot be what a commit wrote.
const CORRUPTED: heed::Error = heed::Error::Mdb(MdbError::Corrupted);

const REVISIONS: Tree = Tree::Bucket(Bucket::Key);

/// A record in LMDB's unnamed database while the environment is being filled with a copy. Each of the copy's commits is
/// valid in itself, so without this record a damaged file could fall back to a part of the data unnoticed.
pub(super) const INCOMPLETE_KEY: &[u8] = b"kvorum-incomplete";

/// The handles of an environment's trees.
pub(super) struct Trees {
    /// The named databases, in the order of [`Tree::all`].
    databases: Vec<BucketDatabase>,
    /// LMDB's unnamed database, which holds the names of the others, the format number and the totals.
    pub(super) names: BucketDatabase,
    pub(super) format: DataFormat,
    /// The stored form of the last commit's totals. `None` while a commit runs, and in a format without checksums.
    ///
    /// If the disk returns an outdated meta page, LMDB continues from an earlier commit, whose totals match its
    /// records. Only this copy in memory reveals that.
    committed: Mutex<Option<Arc<[u8]>>>,
}

/// The trees as the transaction that opens them sees them. LMDB keeps their handles only if it commits.
struct Opening<'t> {
    databases: Vec<Database<'t, Bytes, Bytes>>,
    names: Database<'t, Bytes, Bytes>,
    format: DataFormat,
    committed: Option<Arc<[u8]>>,
}

impl OnCommit for Opening<'_> {
    type Committed = Trees;

    fn on_commit(self, token: &CommitToken) -> Trees {
        Trees {
            databases: self.databases.into_iter().map(|database| database.on_commit(token)).collect(),
            names: self.names.on_commit(token),
            format: self.format,
            committed: Mutex::new(self.committed),
        }
    }
}

impl Trees {
    /// Creates the empty trees of a new environment.
    pub(super) fn create(environment: &Env<WithoutTls>, format: DataFormat) -> heed::Result<Self> {
        Self::open_for_writing(environment, Some(format))
    }

    /// Opens the trees of an environment, and creates those that are missing.
    pub(super) fn open(environment: &Env<WithoutTls>) -> heed::Result<Self> {
        Self::open_for_writing(environment, None)
    }

    fn open_for_writing(environment: &Env<WithoutTls>, new_format: Option<DataFormat>) -> heed::Result<Self> {
        let opened = environment.create_databases_and_commit(environment.write_txn()?, |opener, transaction| {
            let names: Database<'_, Bytes, Bytes> = opener.create_database(transaction, None)?;
            if let Some(format) = new_format {
                names.put(transaction, format_record::KEY, format.number().to_string().as_bytes())?;
                if format.has_checksums() {
                    names.put(transaction, TOTALS_KEY, &Totals::default().encode())?;
                }
            }

            let databases = Tree::all().map(|tree| opener.create_database(transaction, Some(tree.name())));
            let databases = databases.collect::<heed::Result<_>>()?;
            let format = format_in(names, transaction)?;
            let committed = names.get(transaction, TOTALS_KEY)?.map(Arc::from);
            heed::Result::Ok(CommitOrAbort::<_, Infallible>::Commit(Opening { databases, names, format, committed }))
        });
        let CommitOrAbort::Commit(trees) = opened?;
        Ok(trees)
    }

    /// Opens the trees of an environment that must not change. The inner error is the name of a missing tree.
    pub(super) fn open_read_only(environment: &Env<WithoutTls>) -> heed::Result<Result<Self, &'static str>> {
        let opened = environment.open_databases_and_commit(environment.read_txn()?, |opener, transaction| {
            let names = opener.open_database(transaction, None)?.ok_or(CORRUPTED)?;
            let mut databases = Vec::new();
            for tree in Tree::all() {
                let Some(database) = opener.open_database(transaction, Some(tree.name()))? else {
                    return Ok(CommitOrAbort::Abort(tree.name()));
                };
                databases.push(database);
            }

            let format = format_in(names, transaction)?;
            heed::Result::Ok(CommitOrAbort::Commit(Opening { databases, names, format, committed: None }))
        });
        Ok(match opened? {
            CommitOrAbort::Commit(trees) => Ok(trees),
            CommitOrAbort::Abort(missing) => Err(missing),
        })
    }

    /// Makes a commit that changes no data. LMDB keeps its last two commits, so both then have the same data.
    pub(super) fn repeat_commit(&self, environment: &Env<WithoutTls>) -> heed::Result<()> {
        let mut writing = self.write(environment)?;
        // LMDB skips a commit without any write.
        self.names.put(&mut writing.transaction, format_record::KEY, self.format.number().to_string().as_bytes())?;
        writing.commit()
    }

    pub(super) fn database(&self, tree: Tree) -> BucketDatabase {
        self.databases[tree.number()]
    }

    /// The totals that the last commit stored; `None` in a format without checksums.
    pub(super) fn totals(&self, transaction: &RoTxn<'_>) -> heed::Result<Option<Totals>> {
        if !self.format.has_checksums() {
            return Ok(None);
        }
        self.names.get(transaction, TOTALS_KEY)?.and_then(Totals::decode).map(Some).ok_or(CORRUPTED)
    }

    /// Begins a read transaction, and checks that it sees the last commit. The check is left out if a commit runs
    /// meanwhile, since that commit has made it.
    pub(super) fn read<'e>(&self, environment: &'e Env<WithoutTls>) -> heed::Result<RoTxn<'e, WithoutTls>> {
        let committed = self.committed.lock().clone();
        let transaction = environment.read_txn()?;
        if let Some(committed) = committed
            && self.names.get(&transaction, TOTALS_KEY)? != Some(&committed)
            && self.committed.lock().as_ref().is_some_and(|current| Arc::ptr_eq(current, &committed))
        {
            return Err(CORRUPTED);
        }
        Ok(transaction)
    }

    /// Begins a write transaction, and checks that it builds on the last commit.
    pub(super) fn write<'e>(&'e self, environment: &'e Env<WithoutTls>) -> heed::Result<Writing<'e>> {
        let transaction = environment.write_txn()?;
        let committed = self.committed.lock().take();
        if committed.is_some() && self.names.get(&transaction, TOTALS_KEY)? != committed.as_deref() {
            *self.committed.lock() = committed;
            return Err(CORRUPTED);
        }

        let totals = self.totals(&transaction)?;
        Ok(Writing { trees: self, transaction, totals, record_bytes_change: 0, buffer: Vec::new() })
    }
}

fn format_in(names: Database<'_, Bytes, Bytes>, transaction: &RoTxn<'_>) -> heed::Result<DataFormat> {
    let number = names.get(transaction, format_record::KEY)?;
    Ok(format_record::format_of(number, names.get(transaction, TOTALS_KEY)?.is_some()))
}

/// A write transaction. Its keys and values are those of `long_keys`; this type adds the checksums.
pub(super) struct Writing<'e> {
    trees: &'e Trees,
    pub(super) transaction: RwTxn<'e>,
    /// The totals after the changes so far; `None` in a format without checksums.
    totals: Option<Totals>,
    /// By how much the changes so far have raised the size of all records.
    pub(super) record_bytes_change: i64,
    /// Holds a checksum and its value while they are written.
    buffer: Vec<u8>,
}

impl Writing<'_> {
    pub(super) fn apply(&mut self, operation: &Operation) -> heed::Result<()> {
        match operation {
            Operation::AppendRevision { revision, tombstone: false, value } => {
                self.append(REVISIONS, &revision.to_key(), value)
            }
            Operation::AppendRevision { revision, tombstone: true, value } => {
                self.append(REVISIONS, &revision.to_tombstone_key(), value)
            }
            Operation::AppendTombstones(tombstones) => tombstones
                .read()
                .try_for_each(|(revision, value)| self.append(REVISIONS, &revision.to_tombstone_key(), &value)),
            Operation::RemoveRevision { revision, tombstone: false } => self.remove_revision(&revision.to_key()),
            Operation::RemoveRevision { revision, tombstone: true } => {
                self.remove_revision(&revision.to_tombstone_key())
            }
            Operation::Put { bucket, key, value } => {
                self.put(Tree::Bucket(*bucket), &stored_key(key), &stored_value(key, value))
            }
            Operation::Delete { bucket, key } => self.delete(Tree::Bucket(*bucket), &stored_key(key)),
        }
    }

    /// Puts a record whose key is normally the highest, so that LMDB can append it without a search. Any other key, as
    /// in a replay, is put at its proper place.
    pub(super) fn append(&mut self, tree: Tree, key: &[u8], value: &[u8]) -> heed::Result<()> {
        match self.insert(tree, PutFlags::APPEND, key, value) {
            Err(heed::Error::Mdb(MdbError::KeyExist)) => self.put(tree, key, value),
            result => result,
        }
    }

    /// Stores the totals, and commits.
    pub(super) fn commit(mut self) -> heed::Result<()> {
        let totals: Option<Arc<[u8]>> = self.totals.map(|totals| totals.encode().into());
        // A commit without changes must stay one that writes nothing.
        if let Some(totals) = &totals
            && self.trees.names.get(&self.transaction, TOTALS_KEY)? != Some(totals)
        {
            self.trees.names.put(&mut self.transaction, TOTALS_KEY, totals)?;
        }

        self.transaction.commit()?;
        *self.trees.committed.lock() = totals;
        Ok(())
    }

    /// Commits one part of an import or a defragmentation. The database has the record [`INCOMPLETE_KEY`] until the
    /// last part.
    pub(super) fn commit_part_of_copy(mut self, is_last: bool) -> heed::Result<()> {
        if is_last {
            self.trees.names.delete(&mut self.transaction, INCOMPLETE_KEY)?;
        } else {
            self.trees.names.put(&mut self.transaction, INCOMPLETE_KEY, &[])?;
        }
        self.commit()
    }

    fn put(&mut self, tree: Tree, key: &[u8], value: &[u8]) -> heed::Result<()> {
        self.subtract(tree, key, |stored| Checksum::verify(tree, key, stored))?;
        self.insert(tree, PutFlags::empty(), key, value)
    }

    fn delete(&mut self, tree: Tree, key: &[u8]) -> heed::Result<()> {
        let is_found = self.subtract(tree, key, |stored| Checksum::verify(tree, key, stored))?;
        self.erase(tree, key, is_found)
    }

    /// Like [`Self::delete`], but does not verify the value, because loading the long values of a compaction would cost
    /// reads of the disk. The revision exists, so if the record was another one with a damaged key, the revision's own
    /// record is still there afterwards.
    fn remove_revision(&mut self, key: &[u8]) -> heed::Result<()> {
        let is_found = self.subtract(REVISIONS, key, Checksum::split)?;
        self.erase(REVISIONS, key, is_found)?;
        self.trees.database(REVISIONS).get(&self.transaction, key)?.map_or(Ok(()), |_| Err(CORRUPTED))
    }

    /// Deletes a key in LMDB.
    ///
    /// A key that was not found is first inserted, so that LMDB writes its pages again as it has read them. If the disk
    /// has hidden the record in a wrong page, that page then stays, and checksums or totals reveal it. Otherwise the
    /// record would return with the right page, and nothing would show that it was deleted.
    fn erase(&mut self, tree: Tree, key: &[u8], is_found: bool) -> heed::Result<()> {
        let database = self.trees.database(tree);
        if !is_found && self.totals.is_some() {
            database.put(&mut self.transaction, key, &[])?;
        }
        database.delete(&mut self.transaction, key).map(drop)
    }

    fn insert(&mut self, tree: Tree, flags: PutFlags, key: &[u8], value: &[u8]) -> heed::Result<()> {
        let database = self.trees.database(tree);
        if let Some(totals) = &mut self.totals {
            let checksum = Checksum::of(tree, key, value);
            self.buffer.clear();
            self.buffer.extend(checksum.to_bytes());
            self.buffer.extend_from_slice(value);
            database.put_with_flags(&mut self.transaction, flags, key, &self.buffer)?;
            totals.add(tree, checksum);
        } else {
            database.put_with_flags(&mut self.transaction, flags, key, value)?;
        }
        self.record_bytes_change += record_bytes(key, value).cast_signed();
        Ok(())
    }

    /// Takes the record with this key out of the totals and the size, because it is about to go. Returns false if there
    /// is none.
    ///
    /// `split` separates the checksum from the value, or refuses the record. Only a matching checksum shows that the
    /// record belongs to this key: a flipped bit can turn one key into another.
    fn subtract(
        &mut self,
        tree: Tree,
        key: &[u8],
        split: impl Fn(&[u8]) -> Option<(Checksum, &[u8])>,
    ) -> heed::Result<bool> {
        let Some(mut value) = self.trees.database(tree).get(&self.transaction, key)? else {
            return self.check_absence(tree, key).map(|()| false);
        };
        if let Some(totals) = &mut self.totals {
            let checksum;
            (checksum, value) = split(value).ok_or(CORRUPTED)?;
            totals.remove(tree, checksum);
        }
        self.record_bytes_change -= record_bytes(key, value).cast_signed();
        Ok(true)
    }

    /// Checks that a search for an absent key has ended between its neighbours. No checksum covers the keys in branch
    /// pages, and a damaged one leads to the wrong leaf. A delete would then leave its record, which looks intact.
    fn check_absence(&self, tree: Tree, key: &[u8]) -> heed::Result<()> {
        let database = self.trees.database(tree);
        let before = database.get_lower_than(&self.transaction, key)?;
        let after = database.get_greater_than_or_equal_to(&self.transaction, key)?;
        let is_misplaced =
            before.is_some_and(|(other, _)| other >= key) || after.is_some_and(|(other, _)| other <= key);
        if is_misplaced { Err(CORRUPTED) } else { Ok(()) }
    }
}
