//! Checks that the files which a member has open are still at their paths. A file that was deleted, renamed or hidden
//! by a mount can still be written, but the next start does not find it. `lost_files` decides what the member does
//! then.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use kvorum_disk::Generation;
use kvorum_disk::file::{FileId, PathState};
use kvorum_disk::{LmdbBackend, Wal};
use parking_lot::Mutex;
use tokio::sync::Notify;

/// How often a member checks its files for a loss or for damage.
pub const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// How often a member that serves no clients because of its data repeats that error in the log.
pub const REMINDER_INTERVAL: Duration = Duration::from_secs(60);

/// An open file or folder that is no longer at its path.
#[derive(Clone, Debug, thiserror::Error)]
pub enum LostPath {
    #[error("{0} was deleted, moved or unmounted while the member was running")]
    Missing(PathBuf),
    #[error("{0} was replaced or covered by a mount while the member was running")]
    Replaced(PathBuf),
}

/// The result of a check that has found no lost path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Paths {
    Intact,
    /// At least one path could not be looked up. That does not prove a loss.
    Unknown,
}

#[derive(Default)]
pub struct OwnFiles {
    places: OnceLock<Places>,
    loss: Mutex<Option<LostPath>>,
    /// Whether `loss` is set. Every write checks this copy, which needs no lock.
    are_lost: AtomicBool,
    /// The number of heartbeats from a leader that the member has dropped while its files were lost.
    leader_messages: AtomicU64,
    /// Signals that `kvorumutl recover` has written its request file into the data directory.
    pub recover_requested: Notify,
}

struct Places {
    /// The folders in which the member creates files. They stay open, so that no new folder can reuse their inode
    /// numbers.
    folders: Vec<(PathBuf, File)>,
    /// Weak, because the database must close when the member stops.
    backend: Weak<LmdbBackend>,
}

impl OwnFiles {
    /// Sets the folders and the database to check. Until this is called, `check` returns `Paths::Unknown`.
    pub fn begin(&self, folders: &[PathBuf], backend: &Arc<LmdbBackend>) -> io::Result<()> {
        let open = |path: &PathBuf| Ok((path.clone(), File::open(path)?));
        let folders = folders.iter().map(open).collect::<io::Result<_>>()?;
        self.places.get_or_init(|| Places { folders, backend: Arc::downgrade(backend) });
        Ok(())
    }

    /// Checks the folders and the database, and records a loss. May wait for the disk.
    pub fn check(&self) -> Result<Paths, LostPath> {
        let Some(places) = self.places.get() else { return Ok(Paths::Unknown) };
        let folders = places.folders.iter().map(|(path, folder)| (&**path, FileId::of(folder).ok()));
        let paths = self.check_each(folders)?;

        let Some(backend) = places.backend.upgrade() else { return Ok(Paths::Unknown) };
        let database = backend.generation();
        match look_up(&database.path(), database.file_id()) {
            Ok(found) => Ok(paths.max(found)),
            // No loss: a defragmented or received database has just replaced this one, and the member removed it
            // itself.
            Err(_) if !Arc::ptr_eq(&database, &backend.generation()) => Ok(Paths::Unknown),
            Err(loss) => Err(self.record(loss)),
        }
    }

    /// The live database; `None` before [`Self::begin`], and after the member has closed it.
    pub fn database(&self) -> Option<Arc<Generation>> {
        Some(self.places.get()?.backend.upgrade()?.generation())
    }

    /// Checks that the needed segments of the log are still at their paths, and records a loss. The caller holds the
    /// log's lock, so none is purged meanwhile.
    pub fn check_log(&self, log: &Wal) -> Result<Paths, LostPath> {
        self.check_each(log.needed_segments().map(|(path, file)| (path, file.id().ok())))
    }

    /// Whether a check has found a lost file. The member then writes no log and creates no file, because its paths may
    /// lead to somebody else's data.
    pub fn are_lost(&self) -> bool {
        self.are_lost.load(Ordering::Acquire)
    }

    pub fn loss(&self) -> Option<LostPath> {
        self.loss.lock().clone()
    }

    /// The message that this member's files were deleted or moved; `None` if they are intact. The message names no
    /// path, so any client may see it.
    pub fn loss_text(&self) -> Option<String> {
        let text = "its files are no longer in its data directory; do not stop it, save its data with `kvorumctl \
            snapshot save --own-copy`, and see `kvorumctl why`";
        self.are_lost().then(|| text.to_owned())
    }

    /// Clears the recorded loss, after all files are back at their paths.
    pub fn forget_loss(&self) {
        let mut loss = self.loss.lock();
        *loss = None;
        self.are_lost.store(false, Ordering::Release);
    }

    pub fn count_leader_message(&self) {
        self.leader_messages.fetch_add(1, Ordering::Relaxed);
    }

    pub fn leader_messages(&self) -> u64 {
        self.leader_messages.load(Ordering::Relaxed)
    }

    fn check_each<'a>(&self, mut files: impl Iterator<Item = (&'a Path, Option<FileId>)>) -> Result<Paths, LostPath> {
        let paths = files.try_fold(Paths::Intact, |paths, (path, id)| Ok(paths.max(look_up(path, id)?)));
        paths.map_err(|loss| self.record(loss))
    }

    fn record(&self, found: LostPath) -> LostPath {
        let mut loss = self.loss.lock();
        *loss = Some(found.clone());
        self.are_lost.store(true, Ordering::Release);
        found
    }
}

fn look_up(path: &Path, id: Option<FileId>) -> Result<Paths, LostPath> {
    let shown = || std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    match id.map_or(PathState::Unknown, |id| id.look_up(path)) {
        PathState::Intact => Ok(Paths::Intact),
        PathState::Unknown => Ok(Paths::Unknown),
        PathState::Missing => Err(LostPath::Missing(shown())),
        PathState::Replaced => Err(LostPath::Replaced(shown())),
    }
}
