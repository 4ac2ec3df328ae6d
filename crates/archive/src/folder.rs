//! An archive in a folder. An object is written and synced under a temporary name, and then linked to its own, which
//! fails if that is taken. Every call blocks the thread that polls it.
//!
//! Files and folders are private, unless the folder in which they are made lets its group write: members may have
//! different user ids.

use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::sync::Once;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use kvorum_disk::{DiskError, FileSystem, RealFileSystem, create_durable_directories};

use crate::names::{self, Name};
use crate::objects::{Creation, ListRequest, Listed, OBJECT_BYTES_MAX, Objects, Page, StoreError, Trouble};

/// The folder of the files that are being written.
const INCOMING: &str = ".incoming";

/// An incoming file of this age was left by a writer that crashed.
const ABANDONED_AFTER: Duration = Duration::from_secs(3_600);

/// The permissions of a group to list and to change a folder.
const GROUP_ALL: u32 = 0o070;
const GROUP_READ: u32 = 0o040;

/// The mode of a folder like `/tmp`, whose group means nothing.
const PUBLIC: u32 = 0o1002;

/// The error of a network file system that gives up, beside those that have an [`ErrorKind`].
const EIO: i32 = 5;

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
        share(&incoming, GROUP_READ);
        let written = file.write_all(content).and_then(|()| file.sync_all()).map_err(DiskError::at("write", path));
        let linked =
            written.and_then(|()| create_folders(parent)).and_then(|()| match fs::hard_link(&incoming, path) {
                Ok(()) => Ok(Creation::Created),
                Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(Creation::Exists),
                Err(error) => Err(DiskError::new("create the hard link", path, error)),
            });
        let removed = fs::remove_file(&incoming).map_err(DiskError::at("remove", &incoming));
        let creation = linked?;
        // Also if the name exists: its writer may have failed before this step.
        RealFileSystem.sync_directory(parent).map_err(DiskError::at("sync", parent))?;
        removed.map(|()| creation)
    }

    fn open_incoming(&self) -> Result<(PathBuf, File), DiskError> {
        let folder = self.root.join(INCOMING);
        create_folders(&folder)?;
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

    /// It touches nothing that has another name than a timeline gives.
    fn list_below(
        &self,
        folder: &str,
        after: &str,
        count_max: usize,
        found: &mut Vec<Listed>,
    ) -> Result<(), DiskError> {
        let path = self.root.join(folder);
        let failed = |error| DiskError::new("list", &path, error);
        let mut names = Vec::new();
        let entries = match unless_absent(fs::read_dir(&path)) {
            // A file of somebody else has the name of a timeline.
            Err(error) if error.kind() == ErrorKind::NotADirectory && self.root.is_dir() => None,
            entries => entries.map_err(failed)?,
        };
        for entry in entries.into_iter().flatten() {
            let Ok(name) = entry.map_err(failed)?.file_name().into_string() else { continue };
            names.push(if folder.is_empty() { name } else { format!("{folder}/{name}") });
        }
        names.sort();
        for name in names {
            if found.len() >= count_max {
                break;
            } else if names::is_own_folder(&name) && (*name > *after || after.starts_with(&name)) {
                self.list_below(&name, after, count_max, found)?;
            } else if *name > *after && Name::parse(&name).is_some() {
                let metadata = unless_absent(fs::metadata(self.root.join(&name))).map_err(failed)?;
                found.extend(metadata.filter(|it| it.is_file()).map(|it| Listed { name, size_bytes: it.len() }));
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

    fn list<'a>(&'a self, request: ListRequest<'a>) -> BoxFuture<'a, Result<Page, StoreError>> {
        Box::pin(async move {
            let ListRequest { folder, after, token, count_max } = request;
            let mut found = Vec::new();
            self.list_below(folder, token.unwrap_or(after), count_max, &mut found).map_err(to_store_error)?;
            Ok(Page::ending_with_name(found, count_max))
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

fn create_folders(path: &Path) -> Result<(), DiskError> {
    let missing: Vec<&Path> = path.ancestors().take_while(|folder| !folder.exists()).collect();
    create_durable_directories(&RealFileSystem, path)?;
    missing.into_iter().rev().for_each(|folder| share(folder, GROUP_ALL));
    Ok(())
}

/// Gives something new to the group of its folder, if that may write there. It stays private if this process is not in
/// the group, or the file system has no owners.
fn share(path: &Path, group_mode: u32) {
    let (Ok(own), Ok(folder)) = (fs::metadata(path), fs::metadata(path.with_file_name("."))) else { return };
    let is_shared = folder.mode() & GROUP_ALL == GROUP_ALL && folder.mode() & PUBLIC != PUBLIC;
    if is_shared && (own.gid() == folder.gid() || chown(path, None, Some(folder.gid())).is_ok()) {
        // Without the set-group-ID bit, which systemd forbids a hardened service to set.
        fs::set_permissions(path, Permissions::from_mode(own.mode() & 0o700 | group_mode)).ok();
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
    use ErrorKind::{
        HostUnreachable, NetworkUnreachable, NotConnected, PermissionDenied, StaleNetworkFileHandle, TimedOut,
    };
    let (trouble, remedy) = match error.cause.kind() {
        // On NFS, also when another machine removes a file while it is read.
        StaleNetworkFileHandle => (Trouble::Busy, ""),
        HostUnreachable | NetworkUnreachable | NotConnected | TimedOut => (Trouble::Unreachable, ""),
        _ if error.cause.raw_os_error() == Some(EIO) => (Trouble::Unreachable, ""),
        PermissionDenied => (
            Trouble::Refused,
            "; users with different ids need a common group: run `chgrp -R GROUP` and `chmod -R g+rwX` on the archive",
        ),
        _ => (Trouble::Refused, ""),
    };
    StoreError { trouble, text: format!("{error}{remedy}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_of_a_network_file_system_are_worth_waiting_for() {
        let trouble = |error: io::Error| to_store_error(DiskError::new("read", Path::new("a"), error)).trouble;
        assert_eq!(trouble(ErrorKind::StaleNetworkFileHandle.into()), Trouble::Busy);
        assert_eq!(trouble(io::Error::from_raw_os_error(EIO)), Trouble::Unreachable);
        assert_eq!(trouble(ErrorKind::PermissionDenied.into()), Trouble::Refused);
    }
}
