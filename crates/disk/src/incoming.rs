//! Stores a bbolt database that is being received from another member, until it is imported. The file is temporary: a
//! start removes it, and the leader then sends the database again.
//!
//! bbolt has no checksums, and the import gives its records valid ones. So the checksums of the file's blocks are kept
//! in memory, and every read verifies them.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use kvorum_api::LogIndex;

use crate::bolt::{BoltError, BoltFile};
use crate::file::{BlockChecksums, VerifiedFile};
use crate::{DiskError, File, FileSystem, OpenMode};

const TEMPORARY_PREFIX: &str = "tmp";

/// The path at which etcd keeps the database that it has received with the snapshot at `index`.
pub fn database_path(folder: &Path, index: LogIndex) -> PathBuf {
    folder.join(format!("{:016x}.snap.db", index.0))
}

/// Whether `name` has the form `<index>.snap.db`, as in a [`database_path`].
pub(crate) fn is_database_name(name: &str) -> bool {
    name.strip_suffix(".snap.db").is_some_and(crate::snap::is_number)
}

/// Whether Kvorum or etcd gives this name to an incomplete database: `tmp123`, `tmp123-4`, `tmp-123-4.db` or `tmp-db`.
fn is_incomplete(name: &str) -> bool {
    let is_number = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    let is_pair = |text: &str| text.split_once('-').is_some_and(|(left, right)| is_number(left) && is_number(right));
    let Some(rest) = name.strip_prefix(TEMPORARY_PREFIX) else { return false };
    let is_copy = rest.strip_prefix('-').and_then(|rest| rest.strip_suffix(".db")).is_some_and(is_pair);
    is_number(rest) || is_pair(rest) || is_copy || rest == "-db"
}

/// Removes the temporary database files that an interrupted transfer, copy or conversion has left in `folder`.
pub fn remove_incomplete(file_system: &dyn FileSystem, folder: &Path) -> Result<(), DiskError> {
    let names = file_system.list(folder).map_err(DiskError::at("list", folder))?;
    for name in names.iter().filter(|name| is_incomplete(name)) {
        let path = folder.join(name);
        file_system.remove_file(&path).map_err(DiskError::at("remove", &path))?;
    }
    Ok(())
}

/// A database that is being received from another member. Dropping it removes its file.
pub struct IncomingDatabase {
    file_system: Arc<dyn FileSystem>,
    path: PathBuf,
    file: Box<dyn File>,
    received: BlockChecksums,
}

impl IncomingDatabase {
    /// Creates the temporary file.
    pub fn create(file_system: Arc<dyn FileSystem>, folder: &Path) -> Result<IncomingDatabase, DiskError> {
        static CREATED: AtomicU64 = AtomicU64::new(0);
        let number = CREATED.fetch_add(1, Ordering::Relaxed);
        let path = folder.join(format!("{TEMPORARY_PREFIX}{}-{number}", std::process::id()));
        let file = file_system.open(&path, OpenMode::CreateEmpty).map_err(DiskError::at("create", &path))?;
        Ok(IncomingDatabase { file_system, path, file, received: BlockChecksums::default() })
    }

    /// Appends a chunk.
    pub fn write(&mut self, chunk: &[u8]) -> Result<(), DiskError> {
        self.file.write_at(self.length(), chunk).map_err(DiskError::at("write", &self.path))?;
        self.received.add(chunk);
        Ok(())
    }

    /// The number of bytes received.
    pub fn length(&self) -> u64 {
        self.received.length()
    }

    /// Opens the complete database. A read fails if the disk returns other bytes than were received.
    pub fn open(&self) -> Result<BoltFile, BoltError> {
        BoltFile::of(Box::new(self.verified()?), &self.path)
    }

    fn verified(&self) -> Result<VerifiedFile, DiskError> {
        let file = self.file_system.open(&self.path, OpenMode::Read).map_err(DiskError::at("open", &self.path))?;
        Ok(VerifiedFile { file, expected: self.received.clone() })
    }
}

impl Drop for IncomingDatabase {
    fn drop(&mut self) {
        // If the removal fails, the next start removes the file.
        drop(self.file_system.remove_file(&self.path));
    }
}

#[cfg(test)]
mod tests {
    use kvorum_base::random::Random;

    use super::*;
    use crate::RealFileSystem;
    use crate::file::SimulatedFileSystem;

    #[test]
    fn no_received_database_outlasts_its_import_or_a_start() {
        let folder = tempfile::tempdir().expect("a folder");
        let files: Arc<dyn FileSystem> = Arc::new(RealFileSystem);
        let names = || RealFileSystem.list(folder.path()).expect("the folder is there");
        let first = IncomingDatabase::create(Arc::clone(&files), folder.path()).expect("created");
        let second = IncomingDatabase::create(Arc::clone(&files), folder.path()).expect("created");
        assert_eq!(names().len(), 2);
        drop(second);
        assert_eq!(names().len(), 1);

        std::mem::forget(first);
        for name in ["tmp123", "tmp123-4", "tmp-123-4.db", "tmp-db", "000000000000001f.snap.db"] {
            std::fs::write(folder.path().join(name), b"x").expect("written");
        }
        remove_incomplete(&*files, folder.path()).expect("removed");
        assert_eq!(names(), ["000000000000001f.snap.db"]);
    }

    #[test]
    fn a_read_returns_the_received_bytes_or_fails() {
        let mut random = Random::new(1);
        for _ in 0..50 {
            let disk = SimulatedFileSystem::new();
            disk.create_directories(Path::new("/snap")).expect("created");
            let mut incoming = IncomingDatabase::create(Arc::new(disk.clone()), Path::new("/snap")).expect("created");
            let mut sent = Vec::new();
            for _ in 0..5 {
                let length = *random.pick(&[1, 100, 4095, 4096, 10_000]).expect("a choice");
                let chunk: Vec<u8> = (0..length).map(|_| random.number() as u8).collect();
                incoming.write(&chunk).expect("written");
                sent.extend(chunk);
            }

            let at = random.below(sent.len() as u64) as usize;
            let read = |from: usize| {
                let mut bytes = vec![0; 5_000];
                let count = incoming.verified().expect("opened").read_at(from as u64, &mut bytes)?;
                std::io::Result::Ok(bytes[..count].to_vec())
            };
            assert_eq!(read(at).expect("intact"), sent[at..sent.len().min(at + 5_000)]);
            assert!(read(sent.len()).expect("the end").is_empty());

            disk.tamper(&incoming.path, |bytes| bytes[at] ^= 4);
            assert!(read(at).is_err() && read(at.saturating_sub(4_999)).is_err());
        }
    }
}
