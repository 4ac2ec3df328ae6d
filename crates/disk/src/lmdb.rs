//! The store's backend on LMDB. Each of etcd's buckets is one LMDB database, with etcd's keys and values. One more
//! database holds all buckets that etcd does not define. No record is returned before its checksum is verified, unless
//! the file has data format 1, which has none.
//!
//! The backend's LMDB environment is replaced as a whole by a defragmentation, or by a snapshot from the leader. Each
//! such environment is a generation, and the generation in use is called live.
//! - [`checksums`] defines the checksums, [`trees`] writes them, and [`reading`] verifies them at each read.
//! - [`verify`] checks a whole file, with [`damage`] for its pages. [`scrub`] does that while commits continue.
//! - [`generations`] determines which generation is live, and replaces it.
//! - [`exchange`] imports and exports bbolt files.
//! - [`record_stream`] is the format in which Kvorum members send each other a database.
//! - [`shrink`] defragments the live generation while commits continue.
//! - [`read_only`] opens a file without changing it.
//! - [`map_size`] decides how much address space a file gets.
//! - [`sizes`] computes the size that the quota limits.
//!
//! Commits are synchronous, on the caller's thread. A read transaction sees the last commit. Read transactions must be
//! short: an old transaction prevents freed pages from being reused, so the file grows. Nothing here knows what a key
//! means.

mod blocks;
mod checksums;
mod damage;
mod doubts;
mod exchange;
mod finding;
mod folders;
pub(crate) mod format_record;
mod generations;
mod long_keys;
mod map_size;
mod mapped_pages;
mod open_reads;
mod read_ahead;
mod read_only;
mod reading;
mod record_stream;
mod scrub;
mod shrink;
mod sizes;
mod sweep;
mod trees;
mod truncation;
mod verify;

use std::fs::OpenOptions;
use std::io::{ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use heed::{Env, EnvFlags, EnvOpenOptions, MdbError, WithoutTls};
use kvorum_base::instruments::Gauge;
use kvorum_store::backend::{Backend, BackendError, Bucket, CommitBatch, ReadTransaction};
use parking_lot::{Mutex, RwLock};

use self::damage::Metas;
use crate::file::{FileId, RealFileSystem, available_bytes, create_durable_directories};
use crate::format::DataFormat;
use crate::{DiskError, FileSystem};

pub use exchange::{ExchangeError, Exported, ImportStep, Records, import};
pub use finding::{Damage, Flaw};
pub(crate) use folders::is_generation;
pub(crate) use generations::GivenBackBackend;
pub use generations::{LiveDatabase, PreparedGeneration, ReclaimStatus, RemovedGeneration, RetiredGeneration};
pub use map_size::ADDRESS_SPACE_SHARES;
pub use record_stream::RecordStream;
pub use scrub::Scrubbed;
pub use shrink::{SHRINK_SPARE_BYTES, Shrink};
pub use sizes::{Sizes, record_bytes};
pub use truncation::{Truncation, find_truncation};
pub(crate) use truncation::{is_lmdb, live_file};
pub use verify::find_damage;

use checksums::{TREES, Tree};
use mapped_pages::ScannedPages;
use read_ahead::ReadAhead;
use reading::Reader;
use shrink::Mirror;
use sizes::page_bytes;
use trees::{BucketDatabase, Trees};
use verify::{Found, damage_of};

/// Maximum number of concurrent read transactions, in all processes that have the file open.
pub const READERS_MAX: u32 = 1024;

/// Largest memory page of the systems we support.
const PAGE_BYTES_MAX: usize = 64 * 1024;

/// LMDB's name for the data file in an environment's folder.
const DATA_FILE: &str = "data.mdb";

#[derive(Clone, Copy, Debug, Default)]
pub struct LmdbOptions {
    /// Do not sync commits. A crash of the machine can destroy the file.
    pub unsafe_no_fsync: bool,
}

/// What [`LmdbBackend::examine`] finds as it reads the file.
#[derive(Clone, Copy, Debug)]
pub enum OpenStep<'f> {
    /// A record of [`Bucket::Key`]. Records are reported in no particular order.
    Revision {
        key: &'f [u8],
        value: &'f [u8],
    },
    Progress {
        done_bytes: u64,
        total_bytes: u64,
    },
}

/// Why a database cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum ExamineError {
    /// The file is damaged or cut off. The text says what to do.
    #[error("{0}")]
    Damaged(String),
    #[error(transparent)]
    Other(#[from] BackendError),
}

impl From<ExamineError> for BackendError {
    fn from(error: ExamineError) -> Self {
        Self(error.to_string())
    }
}

/// A backend whose file was checked, but not opened yet.
pub struct ExaminedBackend {
    directory: PathBuf,
    /// `None` if there is no database yet.
    pub live: Option<LiveDatabase>,
    record_bytes: u64,
    /// Identifies the commit that was checked.
    metas: Option<Metas>,
}

impl ExaminedBackend {
    /// Opens the database for reading, without changing its data file or its lock file. `None` if there is no database
    /// yet.
    pub fn read_only(&self) -> Result<Option<Generation>, BackendError> {
        self.live.as_ref().map(|live| Generation::open_checked(&live.file)).transpose()
    }
}

/// The store's backend. It holds the live [`Generation`], which can be replaced while readers still use the previous
/// generation.
pub struct LmdbBackend {
    current: RwLock<Arc<Generation>>,
    /// The folder of the first generation. Later generations are beside it, with a number appended to the name.
    directory: PathBuf,
    options: LmdbOptions,
    /// The number in the name of the next temporary folder. Numbers are never reused, since LMDB cannot open the same
    /// path twice.
    next_number: AtomicU64,
    /// The copy that a running defragmentation is making, if any. Commits are also applied to this copy.
    mirror: Mutex<Option<Arc<Mirror>>>,
    open_reads: Arc<Gauge>,
    written_bytes: AtomicU64,
}

impl LmdbBackend {
    /// Opens the newest environment of `directory` (see [`generations`]), or creates the first environment. Removes the
    /// remains of an interrupted switch to a new generation. Rejects a file that has a later format, or is truncated or
    /// damaged: see [`crate::format`], [`find_truncation`] and [`find_damage`].
    pub fn open(directory: &Path, options: LmdbOptions) -> Result<Self, BackendError> {
        Self::open_examined(Self::examine(directory, &mut |_| {})?, options)
    }

    /// Makes the checks of [`Self::open`], and changes nothing. The checks read the whole file, so each revision is
    /// passed to `report`, which saves the caller a second pass.
    pub fn examine(directory: &Path, report: &mut dyn FnMut(OpenStep<'_>)) -> Result<ExaminedBackend, ExamineError> {
        if let Some(missing) = generations::find_missing_file(directory)?
            && !folders::has_any_data_file(directory)?
        {
            return Err(ExamineError::Damaged(format!("{missing}. {}", crate::REPLACE)));
        }
        let file = live_file(directory)?;
        if let Some(file) = &file {
            format_record::check(file).map_err(|error| match error.is_damage() {
                true => ExamineError::Damaged(error.to_string()),
                false => BackendError(error.to_string()).into(),
            })?;
        }
        // A failed read is reported only after the verification, which tells a bad block from other errors.
        let truncation = find_truncation(directory);
        if let Ok(Some(truncation)) = &truncation {
            return Err(ExamineError::Damaged(truncation.to_string()));
        }
        let metas = file.as_deref().and_then(Metas::of_file);
        let record_bytes = file.map_or(Ok(0), |file| check_and_count(file, report))?;
        truncation?;
        Ok(ExaminedBackend { directory: directory.to_owned(), live: Self::find_live(directory)?, record_bytes, metas })
    }

    /// Opens the backend that was examined. The caller must ensure that its files have not changed since.
    pub fn open_examined(examined: ExaminedBackend, options: LmdbOptions) -> Result<Self, BackendError> {
        let ExaminedBackend { directory, record_bytes, live, metas } = examined;
        // The caller has built its key index from the checked commit, and must not combine that index with another.
        if let Some(live) = live.filter(|live| Metas::of_file(&live.file) != metas) {
            let flaw = Flaw::Page { number: 0, what: "or page 1 has changed since the file was checked" };
            return Err(BackendError(Damage { path: live.file, flaw }.to_string()));
        }

        let directory = directory.as_path();
        let newest = generations::clean_up(directory)?;
        let current = RwLock::new(Arc::new(Generation::open_counted(&newest, options, record_bytes)?));
        let next_number = AtomicU64::new(folders::number_of(directory, &newest).unwrap_or_default() + 1);
        let open_reads = Arc::clone(current.read().open_reads.get_or_init(Arc::default));
        Ok(Self {
            current,
            directory: directory.to_owned(),
            options,
            next_number,
            mirror: Mutex::default(),
            written_bytes: AtomicU64::new(0),
            open_reads,
        })
    }

    /// The live environment, which new transactions use.
    pub fn generation(&self) -> Arc<Generation> {
        self.current.read().clone()
    }

    /// Replaces the live environment in memory, and returns the old environment, which closes when its last reader is
    /// done. Must not be called during a commit.
    pub fn replace(&self, generation: Generation) -> Arc<Generation> {
        self.replace_shared(Arc::new(generation))
    }

    /// The size of all keys and values that were committed since the backend was opened.
    pub fn written_bytes(&self) -> u64 {
        self.written_bytes.load(Ordering::Relaxed)
    }

    /// The options that the backend was opened with.
    pub fn options(&self) -> LmdbOptions {
        self.options
    }

    fn replace_shared(&self, generation: Arc<Generation>) -> Arc<Generation> {
        // Stop applying commits to the copy of a running defragmentation, since its source is being replaced.
        *self.mirror.lock() = None;
        generation.open_reads.get_or_init(|| self.open_reads());
        std::mem::replace(&mut *self.current.write(), generation)
    }
}

impl Backend for LmdbBackend {
    fn read(
        &self,
        action: &mut dyn FnMut(&dyn ReadTransaction) -> Result<(), BackendError>,
    ) -> Result<(), BackendError> {
        self.generation().read(action)
    }

    fn commit(&self, batch: &CommitBatch) -> Result<(), BackendError> {
        self.generation().commit(batch)?;
        let bytes: usize = batch.operations.iter().map(|operation| operation.bytes()).sum();
        self.written_bytes.fetch_add(bytes as u64, Ordering::Relaxed);

        // Look for a running defragmentation only after the commit. A defragmentation that starts later finds this
        // batch in the live environment, so the batch cannot be missed.
        let mirror = self.mirror.lock().clone();
        if let Some(mirror) = mirror {
            mirror.apply_commit(batch);
        }
        Ok(())
    }

    fn suspect_loss(&self) -> bool {
        self.generation().suspect_loss()
    }

    fn size_bytes(&self) -> u64 {
        self.generation().size_bytes()
    }

    fn size_in_use_bytes(&self) -> u64 {
        self.generation().size_in_use_bytes()
    }
}

impl Backend for Generation {
    fn read(
        &self,
        action: &mut dyn FnMut(&dyn ReadTransaction) -> Result<(), BackendError>,
    ) -> Result<(), BackendError> {
        Generation::read(self, action)
    }

    fn commit(&self, batch: &CommitBatch) -> Result<(), BackendError> {
        Generation::commit(self, batch)
    }

    fn size_bytes(&self) -> u64 {
        self.size_bytes.load(Ordering::Relaxed)
    }

    fn size_in_use_bytes(&self) -> u64 {
        sizes::in_use(self.record_bytes.load(Ordering::Relaxed), self.page_bytes())
    }
}

/// One LMDB environment with the member's whole store. A defragmentation or a snapshot from the leader creates a new
/// generation.
pub struct Generation {
    environment: Env<WithoutTls>,
    trees: Trees,
    /// The folder in which the environment was opened, which may be a temporary one.
    directory: PathBuf,
    /// The folder's new name, if it was renamed when this generation became live. LMDB does not need the path after
    /// opening.
    moved_to: OnceLock<PathBuf>,
    file_id: OnceLock<FileId>,
    size_bytes: AtomicU64,
    map_bytes: u64,
    /// The size of all pages that are not free. See [`sizes`].
    page_bytes: AtomicU64,
    record_bytes: AtomicU64,
    /// The error of the first failed commit. Later commits fail too, since LMDB's pages in memory may then differ from
    /// those on disk.
    failure: Mutex<Option<BackendError>>,
    /// The part of the memory map that scans have read since its pages were last released.
    scanned: Mutex<ScannedPages>,
    read_ahead: ReadAhead,
    /// The backend's gauge of open read transactions. Set when this generation becomes live.
    open_reads: OnceLock<Arc<Gauge>>,
    /// The first damage that a read or a scrub has found.
    damage: OnceLock<Damage>,
    /// Whether reads omit damaged records instead of failing. Only a salvage sets this.
    omits_damage: bool,
    /// Whether the store has missed a record since the last scrub began.
    is_loss_suspected: AtomicBool,
}

impl Generation {
    /// Opens the environment in `directory`, creating it if necessary. A process cannot open the same folder twice.
    pub fn open(directory: &Path, options: LmdbOptions) -> Result<Self, BackendError> {
        let generation = Self::open_counted(directory, options, 0)?;
        generation.update_sizes(check_and_count(generation.path(), &mut |_| {})?)?;
        Ok(generation)
    }

    /// Like [`Self::open`], but does not read the whole file: the caller has checked it, and passes the total size of
    /// its records.
    fn open_counted(directory: &Path, options: LmdbOptions, record_bytes: u64) -> Result<Self, BackendError> {
        let disk_error = |error: DiskError| BackendError(error.to_string());
        let fail = |error| open_error(directory, error);
        create_durable_directories(&RealFileSystem, directory).map_err(disk_error)?;
        if !directory.join(DATA_FILE).exists() {
            create(directory, options)?;
        }

        let environment = open_environment(directory, options).map_err(fail)?;
        // Readers of a killed process stay registered, and would prevent freed pages from ever being reused.
        environment.clear_stale_readers().map_err(fail)?;

        let trees = Trees::open(&environment).map_err(fail)?;
        if !options.unsafe_no_fsync {
            RealFileSystem
                .sync_directory(directory)
                .map_err(|cause| disk_error(DiskError::new("sync", directory, cause)))?;
        }

        let generation = Self::from_parts(environment, trees, directory);
        generation.update_sizes(record_bytes)?;
        Ok(generation)
    }

    /// Creates an environment in a new folder, with syncs turned off. The environment is not durable until it is synced
    /// explicitly.
    fn create_unsynced(directory: &Path, format: DataFormat) -> Result<Self, BackendError> {
        create_durable_directories(&RealFileSystem, directory).map_err(|error| BackendError(error.to_string()))?;
        let fail = |error| backend_error("create", directory, error);
        let environment = open_environment(directory, LmdbOptions { unsafe_no_fsync: true }).map_err(fail)?;
        let trees = Trees::create(&environment, format).map_err(fail)?;
        Ok(Self::from_parts(environment, trees, directory))
    }

    fn from_parts(environment: Env<WithoutTls>, trees: Trees, directory: &Path) -> Self {
        let generation = Self {
            map_bytes: environment.info().map_size as u64,
            environment,
            trees,
            directory: directory.to_owned(),
            moved_to: OnceLock::new(),
            file_id: OnceLock::new(),
            size_bytes: AtomicU64::new(0),
            page_bytes: AtomicU64::new(0),
            record_bytes: AtomicU64::new(0),
            failure: Mutex::new(None),
            scanned: Mutex::default(),
            read_ahead: ReadAhead::default(),
            open_reads: OnceLock::new(),
            damage: OnceLock::new(),
            omits_damage: false,
            is_loss_suspected: AtomicBool::new(false),
        };
        generation.refresh_size();
        generation
    }

    /// Closes the environment and unmaps its file.
    fn close(self) {
        // The environment has no clones, so this returns at once.
        self.environment.prepare_for_closing().wait();
    }

    pub fn directory(&self) -> &Path {
        self.moved_to.get().unwrap_or(&self.directory)
    }

    /// The data file, for error messages.
    pub fn path(&self) -> PathBuf {
        self.directory().join(DATA_FILE)
    }

    /// Identifies the data file that is open, even if its path has since been removed or given to another file.
    pub fn file_id(&self) -> Option<FileId> {
        if let Some(id) = self.file_id.get() {
            return Some(*id);
        }
        let id = FileId::of(&self.environment.try_clone_inner_file().ok()?).ok()?;
        Some(*self.file_id.get_or_init(|| id))
    }

    pub fn format(&self) -> DataFormat {
        self.trees.format
    }

    pub fn has_checksums(&self) -> bool {
        self.format().has_checksums()
    }

    /// The first damage that a read or a scrub has found. Intact records can still be read afterwards, but the database
    /// can no longer be copied.
    pub fn damage(&self) -> Option<&Damage> {
        self.damage.get()
    }

    /// Records damage, and returns the error for the operation that met it.
    fn damaged(&self, flaw: Flaw) -> BackendError {
        let damage = Damage { path: self.path(), flaw };
        let error = BackendError(damage.to_string());
        self.damage.get_or_init(|| damage);
        error
    }

    /// Fails if damage has been found.
    fn check_undamaged(&self) -> Result<(), BackendError> {
        self.damage().map_or(Ok(()), |damage| Err(BackendError(damage.to_string())))
    }

    /// See [`Backend::read`].
    pub fn read(
        &self,
        action: &mut dyn FnMut(&dyn ReadTransaction) -> Result<(), BackendError>,
    ) -> Result<(), BackendError> {
        action(&self.reader()?)
    }

    fn reader(&self) -> Result<Reader<'_>, BackendError> {
        let transaction = self.begin_read().map_err(|error| {
            // After a failed commit, LMDB refuses reads without giving the reason. Report the commit's error instead;
            // taking the lock waits until the commit has stored it.
            let is_consequence = matches!(error, heed::Error::Mdb(heed::MdbError::Panic));
            is_consequence.then(|| self.failure.lock().clone()).flatten().unwrap_or_else(|| self.error("read", error))
        })?;
        Ok(Reader { generation: self, transaction, fetch: self.read_ahead.begin_fetch().into() })
    }

    /// See [`Backend::commit`]. After a failure every later commit fails with the same error.
    pub fn commit(&self, batch: &CommitBatch) -> Result<(), BackendError> {
        let mut failure = self.failure.lock();
        if let Some(error) = &*failure {
            return Err(error.clone());
        }

        let (page_bytes, record_bytes) = self.write(batch).map_err(|error| {
            let error = self.error("write", error);
            *failure = Some(error.clone());
            error
        })?;
        self.set_sizes(page_bytes, record_bytes);
        Ok(())
    }

    /// Makes a commit that changes no data. A damaged file can fall back to its previous commit, so call this after a
    /// change that the write-ahead log cannot replay, such as a restore.
    pub fn repeat_commit(&self) -> Result<(), BackendError> {
        self.trees.repeat_commit(&self.environment).map_err(|error| self.error("write", error))
    }

    /// Commits `batch`. Returns the total size of the used pages, and the total size of the records, after the commit.
    fn write(&self, batch: &CommitBatch) -> Result<(u64, u64), heed::Error> {
        let mut writing = self.trees.write(&self.environment)?;
        batch.operations.iter().try_for_each(|operation| writing.apply(operation))?;

        let record_bytes = self.record_bytes.load(Ordering::Relaxed).saturating_add_signed(writing.record_bytes_change);
        let page_bytes = page_bytes(self, &writing.transaction)?;
        writing.commit()?;
        Ok((page_bytes, record_bytes))
    }

    fn database(&self, bucket: Bucket) -> BucketDatabase {
        self.trees.database(Tree::Bucket(bucket))
    }

    fn add_scanned(&self, scan: &ScannedPages) {
        let mut scanned = self.scanned.lock();
        scanned.merge(scan);
        if scanned.is_due() {
            scanned.release();
        }
    }

    fn refresh_size(&self) {
        // If the size cannot be read, the last known one is kept until the next commit.
        if let Ok(size) = self.environment.real_disk_size() {
            self.size_bytes.store(size, Ordering::Relaxed);
        }
    }

    /// Converts an error of LMDB. If LMDB has met an invalid page, or a tree deeper than any that it builds, that
    /// counts as damage. Damage can cause most of its other errors too, so these start a scrub.
    fn error(&self, operation: &str, error: heed::Error) -> BackendError {
        match error {
            heed::Error::Mdb(MdbError::Corrupted | MdbError::PageNotFound | MdbError::CursorFull) => {
                return self.damaged(Flaw::Unreadable(error.to_string()));
            }
            heed::Error::Mdb(MdbError::MapFull | MdbError::ReadersFull) => {}
            heed::Error::Mdb(_) => _ = self.suspect_loss(),
            _ => {}
        }
        backend_error(operation, self.directory(), error)
    }
}

/// Checks a file for damage, and returns the size of its records.
fn check_and_count(file: PathBuf, report: &mut dyn FnMut(OpenStep<'_>)) -> Result<u64, ExamineError> {
    let mut bytes = 0;
    let damage = damage_of(file, &mut |found| match found {
        Found::Record { tree, key, value } => {
            bytes += record_bytes(key, value);
            if tree == Tree::Bucket(Bucket::Key) {
                report(OpenStep::Revision { key, value });
            }
        }
        Found::Flaw(_) => {}
        Found::Progress { done_bytes, total_bytes } => report(OpenStep::Progress { done_bytes, total_bytes }),
    })?;

    let Some(damage) = damage else { return Ok(bytes) };
    let salvage = match damage.flaw {
        Flaw::Page { .. } | Flaw::Names | Flaw::Incomplete => "",
        _ => ". Without a backup, `kvorumutl verify --salvage` saves all records that are intact",
    };
    Err(ExamineError::Damaged(format!("{damage}. Nothing was changed. {}{salvage}", crate::REPLACE)))
}

/// Creates an empty environment in a temporary folder, and moves its file into `directory` when it is complete and
/// durable. LMDB could not open a file whose first pages were torn by a crash. Remains of an interrupted attempt are
/// removed.
fn create(directory: &Path, options: LmdbOptions) -> Result<(), BackendError> {
    let disk_error = |error: DiskError| BackendError(error.to_string());
    let temporary = folders::temporary_directory(directory, 0);
    let remove = || generations::remove_if_present(&temporary);
    remove()?;
    RealFileSystem.create_directories(&temporary).map_err(DiskError::at("create", &temporary)).map_err(disk_error)?;

    let fail = |error| backend_error("create", &temporary, error);
    let environment = open_environment(&temporary, options).map_err(fail)?;
    Trees::create(&environment, DataFormat::Checksums).map_err(fail)?;
    environment.prepare_for_closing().wait();

    let source = temporary.join(DATA_FILE);
    let target = directory.join(DATA_FILE);
    RealFileSystem.rename(&source, &target).map_err(DiskError::at("rename", &source)).map_err(disk_error)?;
    remove()
}

/// Converts an error from opening an environment. Adds advice for the operator if the file is damaged or not an LMDB
/// file.
fn open_error(directory: &Path, error: heed::Error) -> BackendError {
    let is_damage =
        matches!(error, heed::Error::Mdb(MdbError::Invalid | MdbError::Corrupted | MdbError::VersionMismatch));
    let error = backend_error("open", directory, error);
    if is_damage { BackendError(format!("{}. {}", error.0, crate::REPLACE)) } else { error }
}

fn backend_error(operation: &str, directory: &Path, error: heed::Error) -> BackendError {
    let mut advice = map_size::advice(&error);
    // LMDB reports a full disk as an input/output error, so the message also states the free space.
    let code = if let heed::Error::Io(error) = &error { error.raw_os_error() } else { None };
    if matches!(code, Some(libc::EIO | libc::ENOSPC | libc::EDQUOT | libc::EFBIG))
        && let Ok(available) = available_bytes(directory)
    {
        advice += &format!("; the disk has {available} bytes left");
    }
    BackendError(format!("cannot {operation} {}: {error}{advice}", directory.join(DATA_FILE).display()))
}

/// How long a member that restarts within one process waits for its predecessor to close the database. This is longer
/// than any request that the predecessor may still be working on.
const CLOSING_TIME_MAX: Duration = Duration::from_secs(30);

/// Opens an LMDB environment. The kernel's read-ahead stays on, since hashes and copies need it. Reads of single values
/// avoid its cost with [`mapped_pages::prefetch`] and [`read_ahead`].
fn open_environment(directory: &Path, options: LmdbOptions) -> Result<Env<WithoutTls>, heed::Error> {
    // If a program restarts an embedded member immediately, a thread of the previous member may still be reading.
    if let Some(closing) = heed::env_closing_event(directory) {
        closing.wait_timeout(CLOSING_TIME_MAX);
    }
    create_lock_file(&directory.join(generations::LOCK_FILE))?;
    let file_bytes = std::fs::metadata(directory.join(DATA_FILE)).map_or(0, |file| file.len());
    map_size::with_largest(file_bytes, |map_size| open_with_map_size(directory, options, map_size))
}

/// Creates LMDB's lock file with its blocks allocated. LMDB would create and map a sparse file, and on a full disk the
/// first write to the map would kill the process with SIGBUS.
///
/// An existing lock file is not opened, because closing it again would release this process's POSIX locks on it.
fn create_lock_file(path: &Path) -> std::io::Result<()> {
    const READER_BYTES: usize = 64;
    match OpenOptions::new().write(true).create_new(true).mode(0o600).open(path) {
        Ok(mut file) => {
            let written = file.write_all(&vec![0; READERS_MAX as usize * READER_BYTES]);
            written.inspect_err(|_| _ = std::fs::remove_file(path))
        }
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
        Err(error) => Err(error),
    }
}

#[allow(unsafe_code)]
fn open_with_map_size(directory: &Path, options: LmdbOptions, map_size: usize) -> Result<Env<WithoutTls>, heed::Error> {
    let mut builder = EnvOpenOptions::new().read_txn_without_tls();
    builder.map_size(map_size).max_readers(READERS_MAX).max_dbs(TREES as u32);
    if options.unsafe_no_fsync {
        // SAFETY: the flag only disables durability, as the operator requested.
        unsafe { builder.flags(EnvFlags::NO_SYNC) };
    }
    // SAFETY: the folder is private to the member (mode 0700), which holds the lock of its log while it runs, and only
    // LMDB writes to the file.
    unsafe { builder.open(directory) }
}

#[cfg(test)]
mod tests;
