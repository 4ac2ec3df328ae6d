//! Stores a bbolt database that is being received from another member, like etcd's `snap.SaveDBFrom`. The file is
//! written under a temporary name, and renamed only when it is complete and durable.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use kvorum_api::LogIndex;

use crate::{DiskError, File, FileSystem, OpenMode};

const TEMPORARY_PREFIX: &str = "tmp";

/// The path of the database received with the snapshot at `index`.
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

/// A database that is being received from another member. Dropping it before [`Self::finish`] removes its file.
pub struct IncomingDatabase {
    file_system: Arc<dyn FileSystem>,
    folder: PathBuf,
    temporary: PathBuf,
    file: Box<dyn File>,
    length: u64,
    finished: bool,
}

impl IncomingDatabase {
    /// Creates the temporary file.
    pub fn create(file_system: Arc<dyn FileSystem>, folder: &Path) -> Result<IncomingDatabase, DiskError> {
        static CREATED: AtomicU64 = AtomicU64::new(0);
        let number = CREATED.fetch_add(1, Ordering::Relaxed);
        let temporary = folder.join(format!("{TEMPORARY_PREFIX}{}-{number}", std::process::id()));
        let file = file_system.open(&temporary, OpenMode::CreateEmpty).map_err(DiskError::at("create", &temporary))?;
        Ok(IncomingDatabase { file_system, folder: folder.to_owned(), temporary, file, length: 0, finished: false })
    }

    /// Appends a chunk.
    pub fn write(&mut self, chunk: &[u8]) -> Result<(), DiskError> {
        self.file.write_at(self.length, chunk).map_err(DiskError::at("write", &self.temporary))?;
        self.length += chunk.len() as u64;
        Ok(())
    }

    /// Makes the database durable under its final name, and returns its path and the number of bytes received. If the
    /// file for this index already exists, it is kept, as in etcd.
    pub fn finish(mut self, index: LogIndex) -> Result<(PathBuf, u64), DiskError> {
        let path = database_path(&self.folder, index);
        self.file.sync_all().map_err(DiskError::at("sync", &self.temporary))?;
        if !self.file_system.exists(&path).map_err(DiskError::at("look for", &path))? {
            self.file_system.rename(&self.temporary, &path).map_err(DiskError::at("rename", &self.temporary))?;
            self.finished = true;
            self.file_system.sync_directory(&self.folder).map_err(DiskError::at("sync", &self.folder))?;
        }
        Ok((path, self.length))
    }
}

impl Drop for IncomingDatabase {
    fn drop(&mut self) {
        if !self.finished {
            // If the removal fails, the next start removes the file.
            drop(self.file_system.remove_file(&self.temporary));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::RealFileSystem;

    #[test]
    fn only_complete_databases_get_their_final_name() {
        let folder = tempfile::tempdir().expect("a folder");
        let files: Arc<dyn FileSystem> = Arc::new(RealFileSystem);
        let names = || RealFileSystem.list(folder.path()).expect("the folder is there");
        let mut first = IncomingDatabase::create(Arc::clone(&files), folder.path()).expect("created");
        let second = IncomingDatabase::create(Arc::clone(&files), folder.path()).expect("created");
        first.write(b"data").expect("written");
        first.write(b"base").expect("written");
        assert_eq!(names().len(), 2);
        drop(second);
        let (path, length) = first.finish(LogIndex(0x1f)).expect("finished");
        assert_eq!((names(), length), (vec!["000000000000001f.snap.db".to_owned()], 8));
        assert_eq!(std::fs::read(path).expect("readable"), b"database");

        let mut again = IncomingDatabase::create(Arc::clone(&files), folder.path()).expect("created");
        again.write(b"other").expect("written");
        let (path, length) = again.finish(LogIndex(0x1f)).expect("finished");
        assert_eq!((names().len(), length), (1, 5));
        assert_eq!(std::fs::read(path).expect("readable"), b"database", "the first one stays");

        for name in ["tmp123", "tmp123-4", "tmp-123-4.db", "tmp-db"] {
            std::fs::write(folder.path().join(name), b"x").expect("written");
        }
        remove_incomplete(&*files, folder.path()).expect("removed");
        assert_eq!(names().len(), 1);
    }
}
