//! An archive in a folder. An object is written and synced under a temporary name, and then linked to its own, which
//! fails if that is taken. Every call blocks the thread that polls it.

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Once;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use kvorum_disk::{DiskError, FileSystem, RealFileSystem, create_durable_directories};

use crate::objects::{Creation, Listed, OBJECT_BYTES_MAX, Objects, StoreError};

/// The folder of the files that are being written.
const INCOMING: &str = ".incoming";

/// An incoming file of this age was left by a writer that crashed.
const ABANDONED_AFTER: Duration = Duration::from_secs(3_600);

pub struct Folder {
    root: PathBuf,
    next_incoming: AtomicU64,
    swept: Once,
}

impl Folder {
    /// The first write creates the folder.
    pub fn new(root: impl Into<PathBuf>) -> Self {
        Self { root: root.into(), next_incoming: AtomicU64::new(0), swept: Once::new() }
    }

    fn create_file(&self, path: &Path, content: &[u8]) -> Result<Creation, DiskError> {
        let parent = path.parent().expect("the path is below the root");
        let (incoming, mut file) = self.open_incoming()?;
        let written = file.write_all(content).and_then(|()| file.sync_all()).map_err(DiskError::at("write", path));
        let linked =
            written.and_then(|()| create_durable_directories(&RealFileSystem, parent)).and_then(
                |()| match fs::hard_link(&incoming, path) {
                    Ok(()) => Ok(Creation::Created),
                    Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(Creation::Exists),
                    Err(error) => Err(DiskError::new("create the hard link", path, error)),
                },
            );
        let removed = fs::remove_file(&incoming).map_err(DiskError::at("remove", &incoming));
        let creation = linked?;
        // Also if the name exists: its writer may have failed before this step.
        RealFileSystem.sync_directory(parent).map_err(DiskError::at("sync", parent))?;
        removed.map(|()| creation)
    }

    fn open_incoming(&self) -> Result<(PathBuf, File), DiskError> {
        let folder = self.root.join(INCOMING);
        create_durable_directories(&RealFileSystem, &folder)?;
        self.swept.call_once(|| remove_abandoned(&folder));
        loop {
            let number = self.next_incoming.fetch_add(1, Ordering::Relaxed);
            let path = folder.join(format!("{}-{number}", std::process::id()));
            match OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path) {
                // A process on another machine has the same id.
                Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
                opened => return opened.map_err(DiskError::at("create", &path)).map(|file| (path, file)),
            }
        }
    }

    fn list_below(&self, folder: &str, found: &mut Vec<Listed>) -> Result<(), DiskError> {
        let path = self.root.join(folder);
        let failed = |error| DiskError::new("list", &path, error);
        for entry in unless_absent(fs::read_dir(&path)).map_err(failed)?.into_iter().flatten() {
            let entry = entry.map_err(failed)?;
            let Ok(name) = entry.file_name().into_string() else { continue };
            if name.starts_with('.') || name == "lost+found" {
                continue;
            }
            let name = if folder.is_empty() { name } else { format!("{folder}/{name}") };
            match unless_absent(fs::metadata(entry.path())).map_err(failed)? {
                Some(metadata) if metadata.is_dir() => self.list_below(&name, found)?,
                Some(metadata) if metadata.is_file() => found.push(Listed { name, size_bytes: metadata.len() }),
                _ => {}
            }
        }
        Ok(())
    }
}

impl Objects for Folder {
    fn create<'a>(&'a self, name: &'a str, content: Bytes) -> BoxFuture<'a, Result<Creation, StoreError>> {
        Box::pin(async move { self.create_file(&self.root.join(name), &content).map_err(to_store_error) })
    }

    fn read<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Option<Bytes>, StoreError>> {
        Box::pin(async move {
            let path = self.root.join(name);
            unless_absent(read_file(&path)).map_err(DiskError::at("read", &path)).map_err(to_store_error)
        })
    }

    fn list<'a>(&'a self, folder: &'a str) -> BoxFuture<'a, Result<Vec<Listed>, StoreError>> {
        Box::pin(async move {
            let mut found = Vec::new();
            self.list_below(folder, &mut found).map_err(to_store_error)?;
            found.sort_by(|a, b| a.name.cmp(&b.name));
            Ok(found)
        })
    }

    fn remove<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), StoreError>> {
        Box::pin(async move {
            let path = self.root.join(name);
            unless_absent(fs::remove_file(&path)).map_err(DiskError::at("remove", &path)).map_err(to_store_error)?;
            // Only empty folders can be removed.
            let mut parents = path.ancestors().skip(1).take(name.matches('/').count());
            parents.all(|parent| fs::remove_dir(parent).is_ok());
            Ok(())
        })
    }
}

fn read_file(path: &Path) -> io::Result<Bytes> {
    let metadata = fs::metadata(path)?;
    if !metadata.is_file() || metadata.len() > OBJECT_BYTES_MAX {
        return Err(io::Error::other("it is too large for an object of an archive, or no regular file"));
    }
    let mut content = Vec::with_capacity(metadata.len() as usize);
    File::open(path)?.take(OBJECT_BYTES_MAX).read_to_end(&mut content)?;
    Ok(content.into())
}

/// A file that cannot be removed only takes space.
fn remove_abandoned(folder: &Path) {
    for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
        let age = entry.metadata().and_then(|metadata| metadata.modified()).ok().and_then(|time| time.elapsed().ok());
        if age.is_some_and(|age| age > ABANDONED_AFTER) {
            let _ = fs::remove_file(entry.path());
        }
    }
}

fn unless_absent<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

fn to_store_error(error: DiskError) -> StoreError {
    StoreError(error.to_string())
}
