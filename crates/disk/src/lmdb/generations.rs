//! Selects the folder that holds the live environment, and switches to a new one.
//!
//! The first environment is in `<backend>`, its successors in `<backend>.1`, `<backend>.2` and so on. The environment
//! with the highest number is live. A new environment is built in `<backend>.<n>.kvorum.tmp`, made durable, and then
//! renamed. That rename is the switch, so a crash leaves either the old or the new environment live, never a mixture.
//! Older environments are removed right after the switch, or by the next start. Files that an operator has put into
//! their folders are kept.
//!
//! A member installs a database that it has received from the leader in three steps:
//! 1. [`LmdbBackend::prepare`], on any thread, while everything else continues.
//! 2. With no commit running: [`LmdbBackend::switch`], which makes the database live on disk, and
//!    [`kvorum_store::Writer::restore`] with [`PreparedGeneration::received`], which loads it into the store.
//! 3. Without holding a lock: [`RetiredGeneration::remove`].

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use kvorum_api::LogIndex;
use kvorum_store::backend::BackendError;
use rustix::process::{FlockType, fcntl_getlk};

use super::exchange::{ExchangeError, ImportStep, Records, import_with_progress};
use super::folders::{
    TEMPORARY_SUFFIX, failed, generation_directory, has_number_and, newest, newest_in, number_of, siblings,
    temporary_directory,
};
use super::{DATA_FILE, Generation, LmdbBackend, LmdbOptions};
use crate::bolt::BoltFile;
use crate::file::{RealFileSystem, read_whole};
use crate::format::DataFormat;
use crate::take_over_step::TakeOverStep;
use crate::{File, FileSystem, OpenMode};

/// Marker file in an environment that was created from etcd's database. It exists until etcd's database has been
/// removed.
const TAKEN_OVER_MARK: &str = "taken-over";

/// Marker file in an environment that was received from another member. It exists until the log has recorded the
/// environment's position as a snapshot.
const RECEIVED_MARK: &str = "received";

/// Marker file in an environment that was converted to a database for etcd. It contains the consistent index at the
/// conversion. Once etcd's database has its final name, the environment is obsolete.
const GIVEN_BACK_MARK: &str = "given-back";

/// Marker file in an environment whose checksums prove nothing yet, because they were computed from etcd's database. It
/// exists until another member has confirmed the keys.
pub(super) const UNCONFIRMED_MARK: &str = "unconfirmed";

/// Like [`UNCONFIRMED_MARK`], for a database that etcd has sent. It has any damage that the sender's has.
pub(super) const COPIED_MARK: &str = "copied-from-etcd";

/// Marker file in an environment whose keys differ from those on which other members agree.
pub(super) const OUTVOTED_MARK: &str = "outvoted";

pub(super) const LOCK_FILE: &str = "lock.mdb";

/// All files that Kvorum puts into an environment's folder, in the order of their removal. A folder without `DATA_FILE`
/// is not an environment.
const OWN_FILES: [&str; 8] = [
    DATA_FILE,
    LOCK_FILE,
    TAKEN_OVER_MARK,
    RECEIVED_MARK,
    GIVEN_BACK_MARK,
    UNCONFIRMED_MARK,
    COPIED_MARK,
    OUTVOTED_MARK,
];

/// The files of a live environment.
pub struct LiveDatabase {
    pub file: PathBuf,
    pub lock_file: PathBuf,
    /// See [`LmdbBackend::has_received_mark`].
    pub is_received: bool,
}

/// A new environment, complete and durable, but not live yet. If dropped without [`LmdbBackend::switch`], it is
/// removed.
pub struct PreparedGeneration {
    /// `None` once a switch has made the environment live.
    generation: Option<Arc<Generation>>,
    pub(super) temporary: PathBuf,
}

impl PreparedGeneration {
    pub(super) fn new(generation: Arc<Generation>, temporary: PathBuf) -> Self {
        Self { generation: Some(generation), temporary }
    }

    /// The new environment, so that [`kvorum_store::Writer::restore`] can read it before it becomes live.
    pub fn received(&self) -> Arc<Generation> {
        Arc::clone(self.generation.as_ref().expect("only `switch` takes it, and that consumes the whole value"))
    }
}

impl PreparedGeneration {
    /// Marks the environment as received from another member. The marker file survives the switch, and stays until
    /// [`LmdbBackend::clear_received_mark`].
    pub fn mark_received(&self) -> Result<(), BackendError> {
        write_mark(&self.temporary, RECEIVED_MARK)
    }

    /// Marks the environment as made from a file without checksums that another member has sent.
    pub fn mark_copied_from_etcd(&self) -> Result<(), BackendError> {
        write_mark(&self.temporary, COPIED_MARK)
    }
}

impl Drop for PreparedGeneration {
    fn drop(&mut self) {
        if self.generation.take().is_some() {
            // If this fails, the next start removes the folder.
            drop(remove_if_present(&self.temporary));
        }
    }
}

/// An environment that is no longer live. It may still have readers.
#[must_use = "its folder must be removed"]
pub struct RetiredGeneration {
    generation: Arc<Generation>,
    options: LmdbOptions,
}

impl RetiredGeneration {
    pub fn generation(&self) -> &Arc<Generation> {
        &self.generation
    }

    /// Removes the environment's folder; current readers can continue. [`RemovedGeneration::free`] then frees the
    /// space. If the removal fails, the next start removes the folder.
    pub fn remove(self) -> Result<RemovedGeneration, BackendError> {
        let directory = self.generation.directory();
        let path = directory.join(DATA_FILE);
        let data = RealFileSystem.open(&path, OpenMode::ReadWrite).map_err(|cause| failed("open", &path, cause))?;
        remove_if_present(directory)?;
        sync_parent(directory, self.options)?;
        Ok(RemovedGeneration { generation: Some(self.generation), data })
    }
}

/// An environment whose folder is removed, but whose open file still takes up disk space.
///
/// Use `free` to release the space in small steps. Dropping this value frees all the space at once, as soon as the last
/// reader is done. On a file system that discards freed blocks, a sync of the log then waits for the whole discard
/// (measured: 40 ms for 400 MB).
pub struct RemovedGeneration {
    /// `None` once the last reader is done and the environment is closed.
    generation: Option<Arc<Generation>>,
    data: Box<dyn File>,
}

/// The progress of freeing a removed environment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReclaimStatus {
    /// Nothing was freed: the environment still has readers.
    HasReaders,
    /// There is more to free.
    More,
    Done,
}

impl RemovedGeneration {
    /// Frees up to `bytes` of the environment's space, once it has no more readers.
    ///
    /// # Errors
    /// If the file cannot be truncated. The file's space is then freed when this value is dropped.
    pub fn free(&mut self, bytes: u64) -> io::Result<ReclaimStatus> {
        if let Some(generation) = self.generation.take() {
            match Arc::try_unwrap(generation) {
                Ok(generation) => generation.close(),
                Err(shared) => {
                    self.generation = Some(shared);
                    return Ok(ReclaimStatus::HasReaders);
                }
            }
        }
        let left = self.data.length()?.saturating_sub(bytes);
        self.data.set_length(left)?;
        Ok(if left == 0 { ReclaimStatus::Done } else { ReclaimStatus::More })
    }
}

impl LmdbBackend {
    /// Imports a database into a new environment next to the live environment, which is not affected. This is slow: the
    /// whole database is read, written, and read back for comparison.
    pub fn prepare(
        &self,
        records: &dyn Records,
        progress: &mut dyn FnMut(ImportStep<'_>),
    ) -> Result<PreparedGeneration, ExchangeError> {
        let (temporary, generation) =
            self.build_generation(|directory| import_with_progress(records, directory, self.options, progress))?;
        Ok(PreparedGeneration::new(Arc::new(generation), temporary))
    }

    /// Calls `build` to create an environment in a new temporary folder next to the live environment. Removes that
    /// folder after an error.
    pub(super) fn build_generation<Error: From<BackendError>>(
        &self,
        build: impl FnOnce(&Path) -> Result<Generation, Error>,
    ) -> Result<(PathBuf, Generation), Error> {
        let number = self.next_number.fetch_add(1, Ordering::Relaxed);
        let temporary = temporary_directory(&self.directory, number);
        remove_if_present(&temporary)?;
        match build(&temporary) {
            Ok(generation) => Ok((temporary, generation)),
            Err(error) => {
                // If the removal fails too, the next start removes the folder. The build's error is the more useful one
                // to report.
                drop(remove_if_present(&temporary));
                Err(error)
            }
        }
    }

    /// Makes a prepared environment live, on disk and for new transactions, with one rename and one sync. Must not be
    /// called during a commit. If the rename fails, nothing has changed; if the sync fails, disk and memory may
    /// disagree about which environment is live. In both cases the member should stop.
    pub fn switch(&self, prepared: PreparedGeneration) -> Result<RetiredGeneration, BackendError> {
        self.switch_on_disk(prepared).map(|activate| activate())
    }

    /// The part of [`Self::switch`] that waits for the disk. The returned function makes the environment live in
    /// memory, and must be called before the next commit.
    pub fn switch_on_disk(
        &self,
        mut prepared: PreparedGeneration,
    ) -> Result<impl FnOnce() -> RetiredGeneration, BackendError> {
        // The number of the temporary folder is not reused. Two environments may be built at the same time, and
        // whichever becomes live last must get the highest number.
        let number = number_of(&self.directory, self.generation().directory()).unwrap_or_default() + 1;
        let target = generation_directory(&self.directory, number);
        self.raise_format(prepared.received().format())?;
        RealFileSystem
            .rename(&prepared.temporary, &target)
            .map_err(|cause| failed("rename", &prepared.temporary, cause))?;
        let generation = prepared.generation.take().expect("only `switch` takes it");
        generation.moved_to.set(target.clone()).expect("an environment becomes live only once");
        sync_parent(&target, self.options)?;
        Ok(move || RetiredGeneration { generation: self.replace_shared(generation), options: self.options })
    }

    /// Raises the format number of the data directory before a database of a newer format becomes live in it.
    fn raise_format(&self, format: DataFormat) -> Result<(), BackendError> {
        let Some(member) = self.directory.parent().filter(|_| format > self.generation().format()) else {
            return Ok(());
        };
        crate::format::record(&RealFileSystem, member, format).map_err(|error| BackendError(error.to_string()))
    }
}

impl LmdbBackend {
    /// Whether [`Self::open`] would find an environment in `directory`.
    pub fn exists(directory: &Path) -> Result<bool, BackendError> {
        Ok(newest(directory)?.is_some_and(|folder| folder.join(DATA_FILE).exists()))
    }

    /// The database that [`Self::open`] would use, if there is one. Changes nothing.
    pub fn find_live(directory: &Path) -> Result<Option<LiveDatabase>, BackendError> {
        let folder = checked_live_folder(directory)?;
        let file = folder.join(DATA_FILE);
        let is_received = folder.join(RECEIVED_MARK).exists();
        Ok(file.exists().then(|| LiveDatabase { file, lock_file: folder.join(LOCK_FILE), is_received }))
    }

    /// Whether another process has the live environment open, even a process in another container. Takes no lock.
    pub fn is_in_use(directory: &Path) -> bool {
        let file = newest(directory).ok().flatten().and_then(|folder| std::fs::File::open(folder.join(LOCK_FILE)).ok());
        file.is_some_and(|file| fcntl_getlk(file, &FlockType::WriteLock.into()).is_ok_and(|lock| lock.is_some()))
    }

    /// Lists the folders named `<directory>.<n>.tmp`. The first two releases build environments under these names,
    /// and can leave them behind after a crash. The folders are never removed, because an operator's copy can have the
    /// same name and the same files.
    pub fn unused_folders(directory: &Path) -> Result<Vec<PathBuf>, BackendError> {
        let paths = siblings(&RealFileSystem, directory)?.into_iter();
        Ok(paths.filter(|path| has_number_and(".tmp", directory, path) && path.is_dir()).collect())
    }

    /// Creates the first environment of `directory` from etcd's database, and marks it as taken over. There must not be
    /// an environment yet. `check` may complete or reject the new environment before it gets its final name.
    pub fn adopt(
        directory: &Path,
        file: &BoltFile,
        options: LmdbOptions,
        check: &dyn Fn(&Generation) -> Result<(), String>,
        progress: &mut dyn FnMut(TakeOverStep),
    ) -> Result<(), ExchangeError> {
        let target = generation_directory(directory, 1);
        let temporary = temporary_directory(directory, 1);
        remove_if_present(&temporary)?;

        let report = &mut |step: ImportStep<'_>| {
            if let ImportStep::Copied { bytes } = step {
                progress(TakeOverStep::Copied { bytes });
            }
        };
        let built = import_with_progress(file, &temporary, options, report).and_then(|generation| {
            check(&generation).map_err(ExchangeError::Unstorable)?;
            generation.repeat_commit()?;
            // This is the last reference, so dropping it closes the environment.
            drop(generation);
            write_mark(&temporary, UNCONFIRMED_MARK)?;
            Ok(write_mark(&temporary, TAKEN_OVER_MARK)?)
        });
        if let Err(error) = built {
            // If the removal fails too, the next attempt removes the folder. The build's error is the more useful one
            // to report.
            drop(remove_if_present(&temporary));
            return Err(error);
        }

        progress(TakeOverStep::Prepared);
        RealFileSystem.rename(&temporary, &target).map_err(|cause| failed("rename", &temporary, cause))?;
        Ok(sync_parent(&target, options)?)
    }

    /// Whether the environment in `directory` was taken over from etcd, and [`Self::clear_taken_over_mark`] was not
    /// called since.
    pub fn has_taken_over_mark(directory: &Path) -> Result<bool, BackendError> {
        Ok(newest(directory)?.is_some_and(|folder| folder.join(TAKEN_OVER_MARK).exists()))
    }

    /// Removes the marker file of a take-over. Call this once etcd's database has been removed.
    pub fn clear_taken_over_mark(directory: &Path) -> Result<(), BackendError> {
        newest(directory)?.map_or(Ok(()), |folder| remove_mark(&folder, TAKEN_OVER_MARK))
    }

    /// Whether the live environment was received from another member, and [`Self::clear_received_mark`] was not called
    /// since.
    pub fn has_received_mark(&self) -> bool {
        self.generation().directory().join(RECEIVED_MARK).exists()
    }

    /// Removes the marker file of a received database. Call this once the log records the snapshot that the database
    /// came with.
    pub fn clear_received_mark(&self) -> Result<(), BackendError> {
        remove_mark(self.generation().directory(), RECEIVED_MARK)
    }
}

/// The environments of a directory that is being given back to etcd. See [`crate::directory::give_back`].
pub(crate) struct GivenBackBackend<'a> {
    pub file_system: &'a dyn FileSystem,
    /// The folder of the first environment.
    pub first: &'a Path,
}

impl GivenBackBackend<'_> {
    pub fn exists(&self) -> Result<bool, BackendError> {
        Ok(newest_in(self.file_system, self.first)?.is_some())
    }

    /// Marks the live environment as converted to a database for etcd, which ends at `consistent_index`.
    pub fn mark(&self, consistent_index: u64) -> Result<(), BackendError> {
        let Some(live) = newest_in(self.file_system, self.first)? else { return Ok(()) };
        let path = live.join(GIVEN_BACK_MARK);
        let opened = self.file_system.open(&path, OpenMode::CreateEmpty);
        let file = opened.map_err(|cause| failed("create", &path, cause))?;
        file.write_at(0, consistent_index.to_string().as_bytes()).map_err(|cause| failed("write", &path, cause))?;
        file.sync_all().map_err(|cause| failed("sync", &path, cause))?;
        self.file_system.sync_directory(&live).map_err(|cause| failed("sync", &live, cause))
    }

    /// The consistent index in the live environment's `given-back` file, if that file exists. A file that a crash left
    /// unreadable gives the highest possible index, so that no database of etcd passes as the converted one.
    pub fn marked_index(&self) -> Result<Option<LogIndex>, BackendError> {
        let Some(live) = newest_in(self.file_system, self.first)? else { return Ok(None) };
        let path = live.join(GIVEN_BACK_MARK);
        let file = match self.file_system.open(&path, OpenMode::Read) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            file => file.map_err(|cause| failed("open", &path, cause))?,
        };
        let text = read_whole(&*file).map_err(|cause| failed("read", &path, cause))?;
        Ok(Some(String::from_utf8_lossy(&text).parse().map_or(LogIndex::MAX, LogIndex)))
    }

    /// Removes the `given-back` file, so that the environment remains the member's store.
    pub fn unmark(&self) -> Result<(), BackendError> {
        let Some(live) = newest_in(self.file_system, self.first)? else { return Ok(()) };
        let path = live.join(GIVEN_BACK_MARK);
        match self.file_system.remove_file(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            result => result.map_err(|cause| failed("remove", &path, cause))?,
        }
        self.file_system.sync_directory(&live).map_err(|cause| failed("sync", &live, cause))
    }

    /// Removes all environments, oldest first. Each folder is durably renamed to a temporary name before its files are
    /// removed. So after a crash, the live environment is either complete, with its `given-back` file, or gone.
    pub fn remove(&self) -> Result<(), BackendError> {
        let paths = siblings(self.file_system, self.first)?;
        let mut numbers: Vec<u64> = paths.iter().filter_map(|path| number_of(self.first, path)).collect();
        numbers.sort_unstable();
        for number in numbers {
            let folder = generation_directory(self.first, number);
            let renamed = temporary_directory(self.first, number);
            remove_from(self.file_system, &renamed)?;
            self.file_system.rename(&folder, &renamed).map_err(|cause| failed("rename", &folder, cause))?;
            let parent = folder.parent().unwrap_or(Path::new(""));
            self.file_system.sync_directory(parent).map_err(|cause| failed("sync", parent, cause))?;
            remove_from(self.file_system, &renamed)?;
        }
        Ok(())
    }
}

pub(super) fn write_mark(folder: &Path, name: &str) -> Result<(), BackendError> {
    let path = folder.join(name);
    let file = RealFileSystem.open(&path, OpenMode::CreateEmpty).map_err(|cause| failed("create", &path, cause))?;
    file.sync_all().map_err(|cause| failed("sync", &path, cause))?;
    RealFileSystem.sync_directory(folder).map_err(|cause| failed("sync", folder, cause))
}

pub(super) fn remove_mark(folder: &Path, name: &str) -> Result<(), BackendError> {
    let path = folder.join(name);
    match RealFileSystem.remove_file(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result.map_err(|cause| failed("remove", &path, cause)),
    }
}

/// Returns the live environment's folder, and removes older and unfinished environments.
pub(super) fn clean_up(first: &Path) -> Result<PathBuf, BackendError> {
    let live = checked_live_folder(first)?;
    for path in siblings(&RealFileSystem, first)? {
        if path != live && (number_of(first, &path).is_some() || has_number_and(TEMPORARY_SUFFIX, first, &path)) {
            remove_if_present(&path)?;
        }
    }
    Ok(live)
}

/// Says so if the live environment has lost its data file. A numbered folder gets its name only when it is complete.
pub(super) fn find_missing_file(first: &Path) -> Result<Option<String>, BackendError> {
    let folder = newest(first)?.filter(|folder| number_of(first, folder) > Some(0) && !folder.join(DATA_FILE).exists());
    Ok(folder.map(|folder| format!("{} has no {DATA_FILE}", folder.display())))
}

fn checked_live_folder(first: &Path) -> Result<PathBuf, BackendError> {
    let numbers: Vec<u64> =
        siblings(&RealFileSystem, first)?.iter().filter_map(|path| number_of(first, path)).collect();
    let newest = numbers.iter().copied().max().unwrap_or(0);
    find_missing_file(first)?.map_or(Ok(()), |missing| Err(BackendError(missing)))?;
    check_succession(first, &numbers, newest)?;
    Ok(generation_directory(first, newest))
}

/// Checks that the environment with the highest number is not an operator's copy, such as `backend.20250131`. A start
/// would otherwise run on the copy, and remove the real environment.
///
/// An older environment is accepted only if an interrupted switch could have left it: either the newest environment has
/// a higher consistent index, or the older number's successor exists and the indexes are equal or the older environment
/// cannot be read.
fn check_succession(first: &Path, numbers: &[u64], newest: u64) -> Result<(), BackendError> {
    let file = |number| generation_directory(first, number).join(DATA_FILE);
    let index = |number| Generation::open_read_only(&file(number)).and_then(|generation| generation.consistent_index());
    for &older in numbers.iter().filter(|number| **number != newest && file(**number).exists()) {
        let newest_index = index(newest)?;
        // A damaged environment may be the current one, and its intact records can be salvaged. Nothing shows that it
        // is older, so only its number can.
        let older_index = index(older).unwrap_or(newest_index);
        if older_index > newest_index || (older_index == newest_index && !numbers.contains(&(older + 1))) {
            return Err(BackendError(format!(
                "{} is not the successor of {}, and only one can be current. Nothing was removed: move the copy out of \
                 that folder",
                generation_directory(first, newest).display(),
                generation_directory(first, older).display()
            )));
        }
    }
    Ok(())
}

pub(super) fn remove_if_present(directory: &Path) -> Result<(), BackendError> {
    remove_from(&RealFileSystem, directory)
}

/// Removes the files of an environment. Also removes their folder, unless it contains other files, or is a link or a
/// mount point.
fn remove_from(file_system: &dyn FileSystem, directory: &Path) -> Result<(), BackendError> {
    let names = match file_system.list(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        names => names.map_err(|cause| failed("list", directory, cause))?,
    };

    let own: Vec<&str> = OWN_FILES.into_iter().filter(|own| names.iter().any(|name| name == own)).collect();
    for path in own.iter().map(|name| directory.join(name)) {
        file_system.remove_file(&path).map_err(|cause| failed("remove", &path, cause))?;
    }

    if own.len() < names.len() || directory.is_symlink() {
        return Ok(());
    }
    match file_system.remove_directory(directory) {
        // NFS and FUSE keep a removed file under a hidden name while it is open. The next start removes the folder.
        Err(error) if matches!(error.kind(), io::ErrorKind::ResourceBusy | io::ErrorKind::DirectoryNotEmpty) => Ok(()),
        result => result.map_err(|cause| failed("remove", directory, cause)),
    }
}

fn sync_parent(directory: &Path, options: LmdbOptions) -> Result<(), BackendError> {
    let parent = directory.parent().unwrap_or(Path::new(""));
    if options.unsafe_no_fsync {
        return Ok(());
    }
    RealFileSystem.sync_directory(parent).map_err(|cause| failed("sync", parent, cause))
}
