//! Decides when a slow reader must end, so that it does not fill the disk.
//!
//! While a read transaction is open, commits cannot reuse freed pages. While a compaction waits for a reader, it frees
//! none. Either way each write takes new space: first the file's free pages, and then the disk's.

use std::path::Path;
use std::sync::{Arc, Weak};

use kvorum_config::limits::CopyLimits;
use kvorum_disk::file::available_bytes;
use kvorum_disk::{Generation, LmdbBackend};
use kvorum_store::Backend;

/// On a disk that is nearly full, the writes during one read may take the room divided by this number. The room is the
/// free space of the disk and of the file together. A write can take twice its size in pages.
const ROOM_DIVISOR: u64 = 3;

/// The database file that a reader began with. If a defragmentation replaces it, its space stays in use until its
/// readers have ended.
pub struct ReadFile(Weak<Generation>);

impl ReadFile {
    pub fn current(backend: &LmdbBackend) -> Self {
        Self(Arc::downgrade(&backend.generation()))
    }

    /// The disk space of the current database file, plus that of the reader's old file while it is still open.
    pub fn occupied_bytes(&self, backend: &LmdbBackend) -> u64 {
        let current = backend.generation();
        let replaced = self.0.upgrade().filter(|read| !Arc::ptr_eq(read, &current));
        current.size_bytes() + replaced.map_or(0, |read| read.size_bytes())
    }
}

/// Follows the space that writes have taken since a reader began to hold it.
pub struct Growth<'a> {
    backend: &'a LmdbBackend,
    /// Any folder on the database's disk.
    folder: &'a Path,
    file: ReadFile,
    initial_file_bytes: u64,
    initial_written_bytes: u64,
    initial_room_bytes: u64,
    limits: CopyLimits,
}

/// How many bytes the writes have taken, and how many are left on the disk.
pub struct Shortage {
    pub taken: u64,
    pub free: u64,
}

impl<'a> Growth<'a> {
    pub fn from_now(backend: &'a LmdbBackend, folder: &'a Path, limits: CopyLimits) -> Self {
        let initial_file_bytes = backend.size_bytes();
        let free_page_bytes = initial_file_bytes.saturating_sub(backend.generation().page_bytes());
        let initial_room_bytes = available_bytes(folder).unwrap_or(u64::MAX).saturating_add(free_page_bytes);
        let initial_written_bytes = backend.written_bytes();
        let file = ReadFile::current(backend);
        Self { backend, folder, file, initial_file_bytes, initial_written_bytes, initial_room_bytes, limits }
    }

    pub fn grown_bytes(&self) -> u64 {
        self.file.occupied_bytes(self.backend).saturating_sub(self.initial_file_bytes)
    }

    /// `Some` if the reader must end, to leave disk space for the member.
    pub fn shortage(&self) -> Option<Shortage> {
        let written = self.backend.written_bytes() - self.initial_written_bytes;
        let taken = self.grown_bytes();
        // If the file system does not report its free space, the reader continues.
        let free = (taken > 0 || written > 0).then(|| available_bytes(self.folder).ok())??;
        let must_end =
            is_short(taken, free, self.limits) || uses_up_room(written, self.initial_room_bytes, free, self.limits);
        must_end.then_some(Shortage { taken: taken.max(written), free })
    }
}

/// Whether a reader that has cost `taken_bytes` of disk space must end.
///
/// Low free space alone ends no reader, because a full disk is when a backup is needed most. The reader must also have
/// taken more than is still free.
pub fn is_short(taken_bytes: u64, free_bytes: u64, limits: CopyLimits) -> bool {
    free_bytes < limits.free_bytes_min.min(taken_bytes)
}

/// Whether a reader must end before the file grows again. The file never shrinks by itself, so with [`is_short`] alone,
/// each attempt of a reader that retries would take half of the remaining space.
fn uses_up_room(written_bytes: u64, room_bytes: u64, free_bytes: u64, limits: CopyLimits) -> bool {
    free_bytes < limits.free_bytes_min && written_bytes > room_bytes / ROOM_DIVISOR
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn a_new_file_counts_as_growth_while_a_reader_keeps_the_old_one() {
        let folder = tempfile::tempdir().expect("a folder");
        let options = kvorum_disk::LmdbOptions { unsafe_no_fsync: true };
        let backend = LmdbBackend::open(&folder.path().join("old"), options).expect("it opens");
        let growth = Growth::from_now(&backend, folder.path(), CopyLimits::default());
        assert_eq!(growth.grown_bytes(), 0);

        let old = backend.replace(Generation::open(&folder.path().join("new"), options).expect("it opens"));
        assert!(backend.size_bytes() > 0 && growth.grown_bytes() == backend.size_bytes());
        drop(old);
        assert_eq!(growth.grown_bytes(), 0);
    }

    #[test]
    fn a_reader_that_retries_for_ever_leaves_free_space() {
        let limits = CopyLimits::default();
        for (room, pages_per_write) in [(100 * MIB, 1), (100 * MIB, 2), (700 * MIB, 1), (700 * MIB, 2)] {
            let mut free = room;
            for _ in 0..100 {
                let (initial_free, mut written) = (free, 0);
                while !is_short(initial_free - free, free, limits) && !uses_up_room(written, room, free, limits) {
                    written += MIB;
                    free = free.min(room.saturating_sub(written * pages_per_write));
                }
            }
            assert!(free > 30 * MIB, "{free} of {room} bytes are free");
        }
    }
}
