//! Imports and exports bbolt files.
//!
//! Both directions stream records in key order and need only a few MiB of memory, whatever the size of the store.
//! Buckets that etcd does not define are kept in the database `other` and exported unchanged. Pages that LMDB maps
//! during a copy are soon released, so that the process's resident memory does not grow to the size of the store.

use std::io::Write;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use heed::{Env, RoTxn, WithoutTls};
use kvorum_api::{LogIndex, Term};
use kvorum_store::backend::{BackendError, Bucket, ReadTransaction};
use kvorum_store::keyspace::meta;
use kvorum_store::{Membership, membership_of};

use super::checksums::{Totals, Tree};
use super::long_keys::{InKeyOrder, stored_key, stored_value};
use super::mapped_pages::{MappedRange, release_appended};
use super::reading::{ALL_KEYS, Reader};
use super::trees::{Trees, Writing};
use super::{Generation, LmdbOptions, backend_error, open_environment};
use crate::bolt::snapshot::{Digesting, RunningDigest};
use crate::bolt::{BoltError, BoltFile, BoltWriter, Layout, Walk};
use crate::file::{RealFileSystem, begin_write_out, create_durable_directories};
use crate::format::DataFormat;
use crate::{DiskError, FileSystem};

/// Bytes of keys and values per transaction during an import.
const IMPORT_TRANSACTION_BYTES: usize = 4 << 20;

/// Bytes of keys and values between two progress reports.
const PROGRESS_BYTES: u64 = 32 << 20;

/// An import releases its mapped pages after this many transactions. Each transaction maps the pages on the path to the
/// last leaf of the tree.
const IMPORT_TRANSACTIONS_MAPPED_MAX: usize = 32;

/// The database `other` stores unknown buckets as a sequence of records. A record's first byte says whether it begins a
/// bucket, is an entry, or ends a bucket.
const BEGIN: u8 = 1;
const ENTRY: u8 = 2;
const END: u8 = 3;

/// Why an import or export failed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ExchangeError {
    #[error(transparent)]
    Backend(#[from] BackendError),
    #[error(transparent)]
    File(#[from] BoltError),
    /// The file is intact, but contains something that this backend cannot store.
    #[error("{0}")]
    Unstorable(String),
    /// A stream of records broke off, or is malformed.
    #[error("the stream of records failed: {0}")]
    Stream(String),
    /// The caller cancelled the operation.
    #[error("cancelled")]
    Cancelled,
}

impl From<DiskError> for ExchangeError {
    fn from(error: DiskError) -> Self {
        Self::File(BoltError::Disk(error))
    }
}

/// Describes an exported database and its position in the log, all read in one transaction.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Exported {
    pub file_bytes: u64,
    /// The file contains the effects of all entries up to this index.
    pub consistent_index: LogIndex,
    pub term: Term,
    /// Raft's membership configuration, as the JSON that the database stores.
    pub conf_state: Option<Vec<u8>>,
    /// etcd's storage version; empty if the database has none.
    pub storage_version: String,
    pub membership: Membership,
}

impl Generation {
    /// Exports the state of a single commit to a new bbolt file. The read transaction stays open during the whole
    /// export. With `sync` the file's contents are durable afterwards; making its name durable is up to the caller.
    pub fn write_bolt(&self, target: &Path, sync: bool) -> Result<Exported, ExchangeError> {
        let writer = BoltWriter::create(&RealFileSystem, target)?;
        self.write_into(&self.reader()?, writer, sync, &mut |_| Ok(())).map(|(_, exported)| exported)
    }

    /// Exports a single commit as a backup, and syncs it. The digest is computed from the bytes that are written, so it
    /// also reveals what the disk changes.
    pub fn write_snapshot(&self, target: &Path) -> Result<Exported, ExchangeError> {
        let failed = |cause| DiskError::new("write", target, cause);
        let file = std::fs::File::options().write(true).create(true).truncate(true).mode(0o600).open(target);
        let mut stream = Digesting { inner: file.map_err(failed)?, digest: RunningDigest::default() };
        let mut exported = None;
        self.stream_bolt(&|| false, &mut |begun| exported = Some(begun), &mut stream)?;

        let Digesting { inner: mut file, digest } = stream;
        file.write_all(&digest.finish()).and_then(|()| file.sync_all()).map_err(failed)?;
        Ok(exported.expect("a stream that has ended has begun"))
    }

    /// Like [`Self::write_bolt`], but always syncs the file, and then reads it back and compares it with the
    /// environment. Calls `progress` now and then with the percentage done.
    pub fn write_verified_bolt(
        &self,
        file_system: &dyn FileSystem,
        target: &Path,
        progress: &mut dyn FnMut(u8),
    ) -> Result<Exported, ExchangeError> {
        let writer = BoltWriter::create(file_system, target)?;
        let in_use_bytes = self.page_bytes();
        let mut written = Digest::default();
        let mut read_back = Digest::default();
        let mut meter = Meter { total_bytes: in_use_bytes.saturating_mul(2), ..Meter::default() };

        let (_, exported) = self.write_into(&self.reader()?, writer, true, &mut |step| {
            written.add(step);
            meter.add(step, progress);
            Ok(())
        })?;

        // Writing is the first half of the progress. The meter has not reached the half yet, because keys and values
        // are smaller than the pages that hold them.
        meter.done_bytes = meter.done_bytes.max(in_use_bytes);
        BoltFile::open(file_system, target)?.walk(true, |step| {
            read_back.add(step);
            meter.add(step, progress);
            Ok::<(), ExchangeError>(())
        })?;

        if written != read_back {
            let reason = format!("the copy {} differs from {}", target.display(), self.directory().display());
            return Err(BackendError(reason).into());
        }
        Ok(exported)
    }

    /// Like [`Self::write_bolt`], but writes to a stream, so it needs no disk space. `begin` is called with the file's
    /// size and log position before the first byte is written. Checks `cancelled` frequently.
    ///
    /// The read transaction stays open until the stream has taken the last byte. Meanwhile, commits cannot reuse the
    /// pages that they free, so the LMDB file grows.
    pub fn stream_bolt(
        &self,
        cancelled: &dyn Fn() -> bool,
        begin: &mut dyn FnMut(Exported),
        stream: &mut dyn Write,
    ) -> Result<(), ExchangeError> {
        let reader = self.reader()?;
        let name = Path::new("the snapshot");
        let check = &mut |_: Walk<'_>| if cancelled() { Err(ExchangeError::Cancelled) } else { Ok(()) };

        // A bbolt file begins with its size and its root page, so a first pass computes the layout without writing.
        let (layout, exported) = self.write_into(&reader, BoltWriter::measure(name), false, check)?;
        begin(exported);

        let (written, _) = self.write_into(&reader, BoltWriter::stream(stream, &layout, name)?, false, check)?;
        assert!(written == layout, "one transaction has the same records each time");
        Ok(())
    }

    fn write_into(
        &self,
        reader: &Reader<'_>,
        mut writer: BoltWriter<'_>,
        sync: bool,
        observe: &mut dyn FnMut(Walk<'_>) -> Result<(), ExchangeError>,
    ) -> Result<(Layout, Exported), ExchangeError> {
        self.visit_all(&reader.transaction, &mut |step| {
            observe(step)?;
            match step {
                Walk::Begin { name, sequence } => Ok(writer.begin_bucket(name, sequence)?),
                Walk::Entry { key, value } => Ok(writer.put(key, value)?),
                Walk::End => Ok(writer.end_bucket()?),
            }
        })?;
        let layout = writer.finish_with_layout(sync)?;
        let exported = Exported { file_bytes: layout.file_bytes, ..self.log_position(reader)? };
        Ok((layout, exported))
    }

    pub(super) fn log_position(&self, reader: &Reader<'_>) -> Result<Exported, ExchangeError> {
        let fetch = |key: &[u8]| {
            let mut found = None;
            reader.fetch(Bucket::Meta, key, &mut |value| found = Some(value.to_vec())).map(|_| found)
        };
        let number = |key: &[u8]| -> Result<u64, ExchangeError> {
            let Some(value) = fetch(key)? else { return Ok(0) };
            let name = String::from_utf8_lossy(key);
            meta::parse_number(&value).map_err(|reason| BackendError(format!("meta {name}: {reason}")).into())
        };

        let version = fetch(meta::STORAGE_VERSION)?.unwrap_or_default();
        Ok(Exported {
            file_bytes: 0,
            consistent_index: LogIndex(number(meta::CONSISTENT_INDEX)?),
            term: Term(number(meta::TERM)?),
            conf_state: fetch(meta::CONF_STATE)?,
            storage_version: String::from_utf8_lossy(&version).into_owned(),
            membership: membership_of(reader).map_err(|error| BackendError(error.to_string()))?,
        })
    }

    /// Visits all records in the order of a bbolt file: buckets sorted by name, including those that etcd does not
    /// define. The totals are checked after the last record, so the caller must not complete a copy before this
    /// returns.
    pub(super) fn visit_all(
        &self,
        transaction: &RoTxn<'_, WithoutTls>,
        visit: &mut dyn FnMut(Walk<'_>) -> Result<(), ExchangeError>,
    ) -> Result<(), ExchangeError> {
        self.check_undamaged()?;
        let mut mapped = MappedRange::default();
        let mut seen = Totals::default();
        let mut seen_in_other = Totals::default();
        let mut others = self.records(transaction, Tree::Other, &ALL_KEYS, Some(&mut seen_in_other))?;
        let mut next_other = others.next().transpose()?;
        let mut depth = 0_usize;

        for bucket in Bucket::ALL.into_iter().map(Some).chain([None]) {
            // First visit the unknown buckets that sort before `bucket`, or all remaining ones after the last bucket.
            while let Some((_, record)) = next_other {
                let step = self.parse_other_record(record)?;
                if depth == 0
                    && let (Walk::Begin { name, .. }, Some(bucket)) = (step, bucket)
                    && name > bucket.name().as_bytes()
                {
                    break;
                }
                match step {
                    Walk::Begin { .. } => depth += 1,
                    Walk::End => depth = depth.saturating_sub(1),
                    Walk::Entry { .. } => {}
                }
                visit(step)?;
                mapped.add(record);
                next_other = others.next().transpose()?;
            }

            let Some(bucket) = bucket else { break };
            visit(Walk::Begin { name: bucket.name().as_bytes(), sequence: 0 })?;
            for record in InKeyOrder::of(self.records(transaction, Tree::Bucket(bucket), &ALL_KEYS, Some(&mut seen))?) {
                let (key, value) = record?;
                visit(Walk::Entry { key, value })?;
                mapped.add(key);
                mapped.add(value);
            }
            visit(Walk::End)?;
        }

        drop(others);
        seen.take_over(&seen_in_other, Tree::Other);
        Ok(self.check_totals(transaction, &seen, Tree::all())?)
    }

    fn parse_other_record<'r>(&self, record: &'r [u8]) -> Result<Walk<'r>, ExchangeError> {
        decode_other_record(record).ok_or_else(|| {
            let path = self.directory().display();
            BackendError(format!("{path}: a record of the database {} is malformed", Tree::Other.name())).into()
        })
    }
}

/// Measures the progress of an export.
#[derive(Default)]
struct Meter {
    total_bytes: u64,
    done_bytes: u64,
    reported_bytes: u64,
}

impl Meter {
    fn add(&mut self, step: Walk<'_>, progress: &mut dyn FnMut(u8)) {
        let Walk::Entry { key, value } = step else { return };
        self.done_bytes += (key.len() + value.len()) as u64;
        if self.done_bytes >= self.reported_bytes + PROGRESS_BYTES {
            self.reported_bytes = self.done_bytes;
            let percent = self.done_bytes.saturating_mul(100) / self.total_bytes.max(1);
            progress(u8::try_from(percent).unwrap_or(u8::MAX).min(99));
        }
    }
}

/// Imports a database into an environment in a new folder, makes the environment durable, and compares it with the
/// source. The source is checked while it is read. After an error the folder's contents are undefined, and the caller
/// should remove the folder.
pub fn import(file: &dyn Records, directory: &Path, options: LmdbOptions) -> Result<Generation, ExchangeError> {
    import_with_progress(file, directory, options, &mut |_| {})
}

/// A progress report of an import.
#[derive(Clone, Copy, Debug)]
pub enum ImportStep<'r> {
    /// The import has written records of this total size so far. Reported after each transaction.
    Copied { bytes: u64 },
    /// The import has written everything, and has read this record of [`Bucket::Key`] back for the comparison.
    Revision { key: &'r [u8], value: &'r [u8] },
}

/// The source of an import: a bbolt file, an LMDB environment, or a stream from another member.
pub trait Records {
    /// The file, for error messages.
    fn file(&self) -> PathBuf;

    /// Visits all buckets and their entries, in the order of a bbolt file. Stops at the first error.
    fn visit(&self, visit: &mut dyn FnMut(Walk<'_>) -> Result<(), ExchangeError>) -> Result<(), ExchangeError>;
}

impl Records for BoltFile {
    fn file(&self) -> PathBuf {
        self.path().to_owned()
    }

    fn visit(&self, visit: &mut dyn FnMut(Walk<'_>) -> Result<(), ExchangeError>) -> Result<(), ExchangeError> {
        self.walk(true, visit)
    }
}

impl Records for Generation {
    fn file(&self) -> PathBuf {
        self.path()
    }

    fn visit(&self, visit: &mut dyn FnMut(Walk<'_>) -> Result<(), ExchangeError>) -> Result<(), ExchangeError> {
        self.visit_all(&*self.begin_read().map_err(|error| self.error("read", error))?, visit)
    }
}

/// Like [`import`], and reports each step to `progress`.
pub(super) fn import_with_progress(
    file: &dyn Records,
    directory: &Path,
    options: LmdbOptions,
    progress: &mut dyn FnMut(ImportStep<'_>),
) -> Result<Generation, ExchangeError> {
    create_durable_directories(&RealFileSystem, directory)?;
    let fail = |error| ExchangeError::from(backend_error("write", directory, error));
    // The import's commits are not synced, since an incomplete environment is never used.
    let environment = open_environment(directory, LmdbOptions { unsafe_no_fsync: true }).map_err(fail)?;
    let trees = Trees::create(&environment, DataFormat::Checksums).map_err(fail)?;
    let copy = environment.try_clone_inner_file().map_err(fail)?;

    let mut import = Import {
        environment: &environment,
        directory,
        trees: &trees,
        transaction: None,
        transaction_bytes: 0,
        transactions_mapped: 0,
        bucket: None,
        depth: 0,
        other_records_written: 0,
        record_bytes: 0,
        digest: Digest::default(),
    };
    file.visit(&mut |step| {
        import.import_step(step)?;
        if matches!(step, Walk::Entry { .. }) && import.transaction.is_none() {
            if !options.unsafe_no_fsync {
                // Start writing the last commit to the disk. Otherwise the final sync writes gigabytes at once, and all
                // other syncs on that disk wait for it.
                begin_write_out(&copy).map_err(|error| fail(error.into()))?;
            }
            progress(ImportStep::Copied { bytes: import.record_bytes });
        }
        Ok(())
    })?;
    let record_bytes = import.record_bytes;
    let digest = import.finish()?;
    trees.repeat_commit(&environment).map_err(fail)?;

    // Make the copy durable, and reopen it with the caller's options.
    if !options.unsafe_no_fsync {
        environment.force_sync().map_err(fail)?;
    }
    environment.prepare_for_closing().wait();
    let generation = Generation::open_counted(directory, options, record_bytes)?;

    // Read the copy back, and compare its checksum with that of the source.
    let transaction = generation.environment.read_txn().map_err(fail)?;
    let mut stored = Digest::default();
    generation.visit_all(&transaction, &mut |step| {
        stored.add(step);
        if let (Walk::Entry { key, value }, Some(Bucket::Key)) = (step, stored.bucket) {
            progress(ImportStep::Revision { key, value });
        }
        Ok(())
    })?;
    drop(transaction);
    if stored != digest {
        let reason = format!("the copy {} differs from {}", directory.display(), file.file().display());
        return Err(BackendError(reason).into());
    }
    Ok(generation)
}

/// The state of an import.
struct Import<'e> {
    environment: &'e Env<WithoutTls>,
    directory: &'e Path,
    trees: &'e Trees,
    transaction: Option<Writing<'e>>,
    transaction_bytes: usize,
    transactions_mapped: usize,
    /// The bucket that is being imported, if it is one of the buckets that etcd defines.
    bucket: Option<Bucket>,
    depth: usize,
    other_records_written: u64,
    record_bytes: u64,
    digest: Digest,
}

impl Import<'_> {
    fn import_step(&mut self, step: Walk<'_>) -> Result<(), ExchangeError> {
        self.digest.add(step);
        match step {
            Walk::Begin { name, .. } => {
                if let Some(bucket) = self.bucket {
                    let bucket = bucket.name();
                    return Err(ExchangeError::Unstorable(format!(
                        "bucket {bucket} holds a nested bucket, which etcd does not write"
                    )));
                }
                self.depth += 1;
                self.bucket = if self.depth == 1 { known_bucket(name) } else { None };
                if self.bucket.is_none() { self.put_other_record(step) } else { Ok(()) }
            }
            Walk::Entry { key, value } => match self.bucket {
                Some(bucket) => self.put(Tree::Bucket(bucket), &stored_key(key), &stored_value(key, value)),
                None if self.depth == 0 => {
                    Err(ExchangeError::Unstorable("an entry is outside of all buckets".to_owned()))
                }
                None => self.put_other_record(step),
            },
            Walk::End => {
                self.depth -= 1;
                if self.bucket.take().is_none() { self.put_other_record(step) } else { Ok(()) }
            }
        }
    }

    fn put_other_record(&mut self, step: Walk<'_>) -> Result<(), ExchangeError> {
        let mut record = Vec::new();
        match step {
            Walk::Begin { name, sequence } => {
                record.push(BEGIN);
                record.extend(sequence.to_le_bytes());
                record.extend(name);
            }
            Walk::Entry { key, value } => {
                record.push(ENTRY);
                record.extend(u32::try_from(key.len()).expect("the key's length has been checked").to_le_bytes());
                record.extend(key);
                record.extend(value);
            }
            Walk::End => record.push(END),
        }
        let number = self.other_records_written;
        self.other_records_written += 1;
        self.put(Tree::Other, &number.to_be_bytes(), &record)
    }

    fn put(&mut self, tree: Tree, key: &[u8], value: &[u8]) -> Result<(), ExchangeError> {
        let directory = self.directory;
        let fail = |error| ExchangeError::from(backend_error("write", directory, error));
        let transaction = match &mut self.transaction {
            Some(transaction) => transaction,
            none => none.insert(self.trees.write(self.environment).map_err(fail)?),
        };

        transaction.append(tree, key, value).map_err(fail)?;
        self.record_bytes =
            self.record_bytes.saturating_add_signed(std::mem::take(&mut transaction.record_bytes_change));
        self.transaction_bytes += key.len() + value.len();
        if self.transaction_bytes < IMPORT_TRANSACTION_BYTES {
            return Ok(());
        }

        self.commit(false)?;
        self.transactions_mapped += 1;
        if self.transactions_mapped < IMPORT_TRANSACTIONS_MAPPED_MAX {
            return Ok(());
        }
        self.transactions_mapped = 0;
        release_appended(self.environment, self.trees.database(tree)).map_err(fail)
    }

    fn commit(&mut self, is_last: bool) -> Result<(), ExchangeError> {
        self.transaction_bytes = 0;
        let transaction = self.transaction.take().map_or_else(|| self.trees.write(self.environment), Ok);
        let committed = transaction.and_then(|transaction| transaction.commit_part_of_copy(is_last));
        committed.map_err(|error| backend_error("write", self.directory, error).into())
    }

    fn finish(mut self) -> Result<Digest, ExchangeError> {
        self.commit(true)?;
        Ok(self.digest)
    }
}

fn known_bucket(name: &[u8]) -> Option<Bucket> {
    Bucket::ALL.into_iter().find(|bucket| bucket.name().as_bytes() == name)
}

fn decode_other_record(record: &[u8]) -> Option<Walk<'_>> {
    let (kind, rest) = record.split_first()?;
    match *kind {
        BEGIN => {
            let (sequence, name) = rest.split_first_chunk()?;
            Some(Walk::Begin { name, sequence: u64::from_le_bytes(*sequence) })
        }
        ENTRY => {
            let (length, rest) = rest.split_first_chunk()?;
            let (key, value) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
            Some(Walk::Entry { key, value })
        }
        END if rest.is_empty() => Some(Walk::End),
        _ => None,
    }
}

/// A checksum of all records in order, to compare a copy with its source. A bucket that etcd defines is ignored if it
/// is empty, since LMDB always has these buckets while a bbolt file may lack them.
#[derive(Debug, Default, PartialEq, Eq)]
struct Digest {
    crc: u32,
    entries: u64,
    depth: usize,
    bucket: Option<Bucket>,
}

impl Digest {
    fn add(&mut self, step: Walk<'_>) {
        match step {
            Walk::Begin { name, sequence } => {
                self.depth += 1;
                self.bucket = if self.depth == 1 { known_bucket(name) } else { None };
                if self.bucket.is_none() {
                    self.add_bytes(&sequence.to_le_bytes());
                    self.add_bytes(name);
                }
            }
            Walk::Entry { key, value } => {
                self.entries += 1;
                self.add_bytes(self.bucket.map_or(&[][..], |bucket| bucket.name().as_bytes()));
                self.add_bytes(key);
                self.add_bytes(value);
            }
            Walk::End => {
                self.depth = self.depth.saturating_sub(1);
                if self.bucket.take().is_none() {
                    self.add_bytes(b"end");
                }
            }
        }
    }

    fn add_bytes(&mut self, bytes: &[u8]) {
        self.crc = crc32c::crc32c_append(self.crc, &bytes.len().to_le_bytes());
        self.crc = crc32c::crc32c_append(self.crc, bytes);
    }
}

#[cfg(test)]
mod tests;
