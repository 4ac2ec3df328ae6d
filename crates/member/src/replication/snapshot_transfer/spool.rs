//! Keeps a slow follower from filling the disk of the leader that sends it the database.
//!
//! A copy is read from one transaction. While that is open, writes cannot reuse freed pages, so the database file
//! grows. Aborting the copy would not help a follower whose link is always slow. So once the file has grown noticeably,
//! the rest of the copy goes to a temporary file, the *spool*, as fast as the disk allows. That ends the transaction,
//! and the follower reads the spool at its own pace. Only if the disk has no room for a spool is the copy aborted.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use kvorum_config::limits::CopyLimits;
use kvorum_disk::LmdbBackend;
use kvorum_disk::file::available_bytes;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::mpsc;

use super::INTERRUPTED;
use crate::core::Core;
use crate::storage::database_copies::{CopyEvent, SPACE_CHECK};
use crate::storage::growth::{ReadFile, is_short};

/// The spool begins when the database file has grown by this share of the rest of the copy.
const GROWTH_SHARE: u64 = 4;

/// The disk of the database, as the guard sees it. Tests replace it.
pub trait Disk: Send + 'static {
    fn database_bytes(&self) -> u64;
    fn free_bytes(&self) -> u64;
    /// Whether the disk is a tmpfs. A spool there would take memory that no measurement sees.
    fn is_in_memory(&self) -> bool;
    fn limits(&self) -> CopyLimits;
    fn create_spool(&self) -> io::Result<File>;

    fn has_room_for(&self, spool_bytes: u64) -> bool {
        let left = self.free_bytes().checked_sub(spool_bytes).filter(|_| !self.is_in_memory());
        left.is_some_and(|left| !is_short(spool_bytes, left, self.limits()))
    }
}

pub struct DatabaseDisk {
    /// A transfer must not keep the database of a stopped member open.
    pub backend: Weak<LmdbBackend>,
    pub core: Weak<Core>,
    pub file: ReadFile,
    /// Any folder on the database's disk.
    pub folder: PathBuf,
    pub limits: CopyLimits,
}

impl Disk for DatabaseDisk {
    fn database_bytes(&self) -> u64 {
        self.backend.upgrade().map_or(0, |backend| self.file.occupied_bytes(&backend))
    }

    /// A file system that does not report its free space stops no copy.
    fn free_bytes(&self) -> u64 {
        let memory_bytes = self.core.upgrade().map_or(u64::MAX, |core| core.quota().memory_for_files());
        available_bytes(&self.folder).unwrap_or(u64::MAX).min(memory_bytes)
    }

    fn is_in_memory(&self) -> bool {
        self.core.upgrade().is_some_and(|core| core.budget.database_file_max().is_some())
    }

    fn limits(&self) -> CopyLimits {
        self.limits
    }

    fn create_spool(&self) -> io::Result<File> {
        tempfile::tempfile_in(&self.folder)
    }
}

/// After a copy was aborted for lack of space, refuses the next one until there is room for a spool. Otherwise each
/// attempt would enlarge the database further, until the disk is full. A tmpfs never has that room, and the memory
/// budget limits the database there.
pub fn check_retry(disk: &impl Disk, copy_bytes: u64, has_filled_disk: &AtomicBool) -> Result<(), String> {
    if has_filled_disk.load(Ordering::Relaxed) && !disk.is_in_memory() && !disk.has_room_for(copy_bytes) {
        return Err(lack_of_space(disk, copy_bytes));
    }
    has_filled_disk.store(false, Ordering::Relaxed);
    Ok(())
}

fn lack_of_space(disk: &impl Disk, spool_bytes: u64) -> String {
    let needed = spool_bytes + spool_bytes.min(disk.limits().free_bytes_min);
    format!(
        "not enough disk space to send the database while clients write: this member needs {needed} free bytes, and \
         has {}. Free some space, defragment this member, or move the leadership to another member",
        disk.free_bytes()
    )
}

fn spool_failure(action: &str, error: &io::Error) -> String {
    format!(
        "failed to {action} the temporary copy of the database that a slow member receives: {error}. Check the disk of \
         this member's data directory, or move the leadership to another member"
    )
}

/// The pieces of a copy for a follower. Dropping this aborts the copy, and removes its spool.
pub struct OutgoingCopy(Arc<Mutex<Pieces>>);

struct Pieces {
    /// The pieces that come after those in the spool.
    events: mpsc::Receiver<CopyEvent>,
    /// Set once `events` has no more pieces.
    end: Option<Result<(), String>>,
    /// An upper bound for the size of the pieces in `events`. Compression may make them smaller.
    rest_bytes: u64,
    spool: Option<Spool>,
}

impl OutgoingCopy {
    /// Starts a thread that guards the disk until the copy has ended. It sets `has_filled_disk` if it aborts the copy.
    pub fn guarded(
        events: mpsc::Receiver<CopyEvent>,
        total_bytes: u64,
        disk: impl Disk,
        has_filled_disk: Arc<AtomicBool>,
    ) -> Self {
        let copy = Self::new(events, total_bytes);
        let guard = Guard::new(&copy, disk, has_filled_disk);
        let watch = move || {
            while guard.check() {
                std::thread::sleep(SPACE_CHECK);
            }
        };
        if let Err(error) = std::thread::Builder::new().name("snapshot-spool".to_owned()).spawn(watch) {
            copy.0.lock().abort(error.to_string());
        }
        copy
    }

    fn new(events: mpsc::Receiver<CopyEvent>, rest_bytes: u64) -> Self {
        Self(Arc::new(Mutex::new(Pieces { events, end: None, rest_bytes, spool: None })))
    }

    /// Blocks until the next piece is there. `None` at the end of the copy.
    pub fn next_piece(&self) -> Result<Option<Bytes>, String> {
        let mut pieces = self.0.lock();
        let spooled = pieces.spool.as_mut().and_then(Spool::pop).transpose();
        match spooled.map_err(|error| spool_failure("read", &error))? {
            Some(piece) => Ok(Some(piece)),
            None => pieces.receive(),
        }
    }
}

impl Pieces {
    fn receive(&mut self) -> Result<Option<Bytes>, String> {
        if let Some(end) = &self.end {
            return end.clone().map(|()| None);
        }

        let end = match self.events.blocking_recv() {
            Some(CopyEvent::Piece(piece)) => {
                self.rest_bytes = self.rest_bytes.saturating_sub(piece.len() as u64);
                return Ok(Some(piece));
            }
            Some(CopyEvent::Ended) => Ok(()),
            Some(CopyEvent::Failed(reason)) => Err(reason),
            Some(CopyEvent::Begun(_)) | None => Err(INTERRUPTED.to_owned()),
        };
        self.end.insert(end).clone().map(|()| None)
    }

    /// Ends the read transaction at once, even if the follower reads nothing.
    fn abort(&mut self, reason: String) {
        self.events.close();
        self.spool = None;
        self.end = Some(Err(reason));
    }
}

struct Guard<D> {
    pieces: Weak<Mutex<Pieces>>,
    disk: D,
    initial_database_bytes: u64,
    has_filled_disk: Arc<AtomicBool>,
}

impl<D: Disk> Guard<D> {
    fn new(copy: &OutgoingCopy, disk: D, has_filled_disk: Arc<AtomicBool>) -> Self {
        Self { pieces: Arc::downgrade(&copy.0), initial_database_bytes: disk.database_bytes(), disk, has_filled_disk }
    }

    /// Spools or aborts the copy if that is due. Returns whether the read transaction may still be open.
    fn check(&self) -> bool {
        let Some(shared) = self.pieces.upgrade() else { return false };
        let mut pieces = shared.lock();
        if pieces.end.is_some() {
            return false;
        }

        let grown = self.disk.database_bytes().saturating_sub(self.initial_database_bytes);
        let is_due = grown > pieces.rest_bytes / GROWTH_SHARE;
        let spooled = if is_due && self.disk.has_room_for(pieces.rest_bytes) {
            self.spool_rest(&shared, &mut pieces)
        } else if is_short(grown, self.disk.free_bytes(), self.disk.limits()) {
            Err(io::ErrorKind::StorageFull.into())
        } else {
            return true;
        };

        match spooled {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::StorageFull => {
                self.has_filled_disk.store(true, Ordering::Relaxed);
                let reason = lack_of_space(&self.disk, pieces.rest_bytes);
                pieces.abort(reason);
            }
            Err(error) => pieces.abort(spool_failure("write", &error)),
        }
        false
    }

    fn spool_rest(&self, shared: &Arc<Mutex<Pieces>>, pieces: &mut MutexGuard<'_, Pieces>) -> io::Result<()> {
        // Half of the room that `has_room_for` has left over is for the log and the database, which grow meanwhile.
        let free_bytes_min = pieces.rest_bytes.min(self.disk.limits().free_bytes_min) / 2;
        pieces.spool = Some(Spool::new(self.disk.create_spool()?));

        // A failure of the copy stays in `end`, where the follower's reader finds it.
        while Arc::strong_count(shared) > 1
            && let Ok(Some(piece)) = pieces.receive()
        {
            if self.disk.free_bytes() < free_bytes_min {
                return Err(io::ErrorKind::StorageFull.into());
            }
            pieces.spool.as_mut().expect("only this thread removes the spool").push(&piece)?;
            // The follower keeps receiving meanwhile.
            MutexGuard::bump(pieces);
        }
        Ok(())
    }
}

/// A queue of pieces in a file without a name, which no crash can leave behind.
struct Spool {
    file: File,
    /// The length and checksum of each unread piece. etcd's format has no checksum that a follower could verify.
    unread: VecDeque<(usize, u32)>,
    read_bytes: u64,
    written_bytes: u64,
}

impl Spool {
    fn new(file: File) -> Self {
        Self { file, unread: VecDeque::new(), read_bytes: 0, written_bytes: 0 }
    }

    fn push(&mut self, piece: &[u8]) -> io::Result<()> {
        self.file.write_all_at(piece, self.written_bytes)?;
        self.written_bytes += piece.len() as u64;
        self.unread.push_back((piece.len(), crc32c::crc32c(piece)));
        Ok(())
    }

    fn pop(&mut self) -> Option<io::Result<Bytes>> {
        let (length, checksum) = self.unread.pop_front()?;
        let mut piece = vec![0; length];
        let read = self.file.read_exact_at(&mut piece, self.read_bytes);
        self.read_bytes += length as u64;

        let is_intact = crc32c::crc32c(&piece) == checksum;
        Some(read.and_then(|()| if is_intact { Ok(piece.into()) } else { Err(io::Error::other("it is damaged")) }))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicU64;
    use std::thread::JoinHandle;

    use super::*;

    const PIECES: u8 = 100;
    const PIECE_BYTES: usize = 10;
    const COPY_BYTES: u64 = PIECES as u64 * PIECE_BYTES as u64;

    struct FakeDisk {
        size_bytes: u64,
        grown_bytes: AtomicU64,
        is_in_memory: bool,
    }

    impl Disk for FakeDisk {
        fn database_bytes(&self) -> u64 {
            COPY_BYTES + self.grown_bytes.load(Ordering::Relaxed)
        }

        fn free_bytes(&self) -> u64 {
            self.size_bytes - self.database_bytes()
        }

        fn is_in_memory(&self) -> bool {
            self.is_in_memory
        }

        fn limits(&self) -> CopyLimits {
            CopyLimits::default()
        }

        fn create_spool(&self) -> io::Result<File> {
            tempfile::tempfile()
        }
    }

    /// The thread stands for the read transaction, and returns whether it has sent everything.
    fn begin(size_bytes: u64) -> (OutgoingCopy, Guard<FakeDisk>, JoinHandle<bool>) {
        let (sender, events) = mpsc::channel(4);
        let transaction = std::thread::spawn(move || {
            let pieces = (0..PIECES).map(|number| CopyEvent::Piece(vec![number; PIECE_BYTES].into()));
            pieces.chain([CopyEvent::Ended]).all(|event| sender.blocking_send(event).is_ok())
        });
        let copy = OutgoingCopy::new(events, COPY_BYTES);
        let guard = Guard::new(
            &copy,
            FakeDisk { size_bytes, is_in_memory: false, grown_bytes: AtomicU64::new(0) },
            Arc::default(),
        );
        (copy, guard, transaction)
    }

    fn check_after_growth(guard: &Guard<FakeDisk>, grown_bytes: u64) -> bool {
        guard.disk.grown_bytes.store(grown_bytes, Ordering::Relaxed);
        guard.check()
    }

    #[test]
    fn a_stalled_follower_gets_its_whole_copy_after_the_transaction_has_ended() {
        let (copy, guard, transaction) = begin(5 * COPY_BYTES);
        let mut received = vec![copy.next_piece().expect("no error").expect("a piece")];
        assert!(check_after_growth(&guard, 200));
        assert!(!check_after_growth(&guard, 300));
        assert!(transaction.join().expect("no panic"));

        received.extend(std::iter::from_fn(|| copy.next_piece().expect("no error")));
        assert_eq!(received, (0..PIECES).map(|number| vec![number; PIECE_BYTES]).collect::<Vec<_>>());
    }

    #[test]
    fn a_damaged_spool_is_not_sent() {
        let (copy, guard, _) = begin(5 * COPY_BYTES);
        assert!(!check_after_growth(&guard, 300));
        copy.0.lock().spool.as_ref().expect("a spool").file.write_all_at(b"x", 15).expect("written");
        assert!(copy.next_piece().is_ok());
        assert!(copy.next_piece().is_err());
    }

    #[test]
    fn in_a_tmpfs_nothing_is_spooled_and_an_aborted_copy_may_be_tried_again() {
        let (copy, mut guard, _reader) = begin(10 * COPY_BYTES);
        guard.disk.is_in_memory = true;
        guard.disk.grown_bytes.store(COPY_BYTES, Ordering::Relaxed);
        assert!(guard.check() && copy.0.lock().spool.is_none());

        guard.disk.grown_bytes.store(8 * COPY_BYTES, Ordering::Relaxed);
        assert!(!guard.check() && matches!(copy.0.lock().end, Some(Err(_))));
        assert_eq!(check_retry(&guard.disk, COPY_BYTES, &guard.has_filled_disk), Ok(()));
    }

    #[test]
    fn without_room_for_a_spool_the_copy_is_aborted_and_not_tried_again() {
        let (copy, guard, transaction) = begin(2 * COPY_BYTES);
        assert_eq!(check_retry(&guard.disk, COPY_BYTES, &guard.has_filled_disk), Ok(()));
        assert!(check_after_growth(&guard, 500));
        assert!(!check_after_growth(&guard, 501));
        assert!(!transaction.join().expect("no panic"));
        assert!(copy.next_piece().is_err());

        assert!(check_retry(&guard.disk, COPY_BYTES, &guard.has_filled_disk).is_err());
        let larger = FakeDisk { size_bytes: 4 * COPY_BYTES, ..guard.disk };
        assert_eq!(check_retry(&larger, COPY_BYTES, &guard.has_filled_disk), Ok(()));
    }
}
