//! An object store in a folder. An object is written and synced under a temporary name, and then hard-linked to its
//! final name; the link fails if that name is taken. Every call blocks the thread that polls it.
//!
//! New files and folders are private to their owner, unless their parent folder is writable by its group. Sharing
//! through a group lets members with different user ids use one archive.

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

use crate::frame;
use crate::names::{self, Name};
use crate::objects::{
    Creation, FailureKind, KnownObject, ListRequest, Listed, OBJECT_BYTES_MAX, Objects, Page, StoreError,
};

/// The subfolder that holds objects under temporary names while they are written.
const INCOMING: &str = ".incoming";

/// A temporary file older than this was left by a writer that crashed, and is removed.
const ABANDONED_AFTER: Duration = Duration::from_secs(3_600);

/// The mode bits that let a folder's group list, enter and change the folder.
const GROUP_ALL: u32 = 0o070;
const GROUP_READ: u32 = 0o040;

/// The mode bits of a public folder like `/tmp`: sticky and writable by all. Files there are not shared with the group.
const PUBLIC: u32 = 0o1002;

/// The error number with which a network file system gives up on its server. It has no [`ErrorKind`] of its own.
const EIO: i32 = 5;

pub struct Folder {
    root: PathBuf,
    next_incoming: AtomicU64,
    swept: Once,
}

impl Folder {
    /// Does no I/O. The first write creates the folder `root`.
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
        // Sync the folder even if the name already existed: the object's writer may have failed before its own sync.
        RealFileSystem.sync_directory(parent).map_err(DiskError::at("sync", parent))?;
        removed.map(|()| creation)
    }

    /// False also if the object cannot be read. The caller then reads it, and so gets the error.
    fn has(&self, object: &KnownObject) -> bool {
        let path = self.root.join(&object.name);
        let mut beginning = Vec::new();
        let read = |file: File| file.take(frame::FIRST_LINE_BYTES_MAX as u64).read_to_end(&mut beginning);
        // Opening anything but a plain file could block.
        path.is_file() && File::open(&path).and_then(read).is_ok() && frame::declares(&beginning, &object.hash)
    }

    fn open_incoming(&self) -> Result<(PathBuf, File), DiskError> {
        let folder = self.root.join(INCOMING);
        create_folders(&folder)?;
        self.swept.call_once(|| remove_abandoned(&folder));
        loop {
            let number = self.next_incoming.fetch_add(1, Ordering::Relaxed);
            let path = folder.join(format!("{}-{number}", std::process::id()));
            match OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path) {
                // The name is taken, for example by a process with the same id on another machine. Try the next number.
                Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
                opened => return opened.map_err(DiskError::at("create", &path)).map(|file| (path, file)),
            }
        }
    }

    /// Appends the objects below `folder` that sort after `after` to `found`, until `found` has `count_max` objects.
    /// Files and folders whose names do not fit the archive's naming scheme are never opened.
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
            // An unrelated file has the name of a timeline's folder. Treat the folder as empty.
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
        Box::pin(async move {
            self.create_file(&self.root.join(name), &content).map_err(|error| to_store_error(error, &self.root))
        })
    }

    fn create_after<'a>(
        &'a self,
        previous: &'a KnownObject,
        name: &'a str,
        content: Bytes,
    ) -> BoxFuture<'a, Result<Option<Creation>, StoreError>> {
        Box::pin(async move { if self.has(previous) { self.create(name, content).await.map(Some) } else { Ok(None) } })
    }

    fn read<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Option<Bytes>, StoreError>> {
        Box::pin(async move {
            let path = self.root.join(name);
            unless_absent(read_file(&path))
                .map_err(DiskError::at("read", &path))
                .map_err(|error| to_store_error(error, &self.root))
        })
    }

    fn list<'a>(&'a self, request: ListRequest<'a>) -> BoxFuture<'a, Result<Page, StoreError>> {
        Box::pin(async move {
            let ListRequest { folder, after, token, count_max } = request;
            let mut found = Vec::new();
            self.list_below(folder, token.unwrap_or(after), count_max, &mut found)
                .map_err(|error| to_store_error(error, &self.root))?;
            Ok(Page::ending_with_name(found, count_max))
        })
    }

    fn remove<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), StoreError>> {
        Box::pin(async move {
            let path = self.root.join(name);
            unless_absent(fs::remove_file(&path))
                .map_err(DiskError::at("remove", &path))
                .map_err(|error| to_store_error(error, &self.root))?;
            // Remove the parent folders that have become empty. `remove_dir` fails for a folder that still has content.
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

/// Shares a new file or folder with the group of its parent folder, if that group may write to the parent. The path
/// stays private if this process is not in the group, or if the file system has no owners.
fn share(path: &Path, group_mode: u32) {
    let (Ok(own), Ok(folder)) = (fs::metadata(path), fs::metadata(path.with_file_name("."))) else { return };
    let is_shared = folder.mode() & GROUP_ALL == GROUP_ALL && folder.mode() & PUBLIC != PUBLIC;
    if is_shared && (own.gid() == folder.gid() || chown(path, None, Some(folder.gid())).is_ok()) {
        // Leave out the set-group-ID bit, because systemd forbids a hardened service to set it.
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

/// Removes the temporary files of crashed writers. Errors are ignored, because a leftover file only wastes space.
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

fn to_store_error(error: DiskError, root: &Path) -> StoreError {
    use ErrorKind::{
        HostUnreachable, NetworkUnreachable, NotConnected, PermissionDenied, StaleNetworkFileHandle, TimedOut,
    };
    let (kind, remedy) = match error.cause.kind() {
        // NFS also reports a stale handle when another machine removes a file during a read, so a retry may succeed.
        StaleNetworkFileHandle => (FailureKind::Busy, ""),
        HostUnreachable | NetworkUnreachable | NotConnected | TimedOut => (FailureKind::Unreachable, ""),
        _ if error.cause.raw_os_error() == Some(EIO) => (FailureKind::Unreachable, ""),
        PermissionDenied => (FailureKind::Refused, remedy_for_denied_access(root)),
        _ => (FailureKind::Refused, ""),
    };
    StoreError { kind, text: format!("{error}{remedy}") }
}

/// A missing or empty archive may be a mount point without its volume. With wider permissions, the backups would then
/// go to the machine's own disk, and the next mount would hide them.
fn remedy_for_denied_access(root: &Path) -> &'static str {
    let has_objects = |entries: fs::ReadDir| entries.flatten().any(|entry| entry.file_name() != "lost+found");
    match unless_absent(fs::read_dir(root)).map(|entries| entries.is_some_and(has_objects)) {
        Ok(true) => {
            "; users with different ids need a common group: run `chgrp -R GROUP` and `chmod -R g+rwX` on the archive"
        }
        Ok(false) => {
            "; the archive is missing or empty, so check that its volume is mounted. Only then create the directory, \
             and give it to this user"
        }
        Err(_) => "; check that the archive's volume is mounted. Only then give this user access to the directory",
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn wider_permissions_are_advised_only_for_an_archive_that_is_there() {
        let volume = tempfile::tempdir().expect("a folder");
        let advice =
            |root: &Path| to_store_error(DiskError::new("create", root, ErrorKind::PermissionDenied.into()), root).text;
        for root in [volume.path(), &volume.path().join("backups")] {
            let text = advice(root);
            assert!(text.contains("is mounted") && !text.contains("chmod"), "{text}");
        }

        fs::create_dir(volume.path().join(INCOMING)).expect("the folder is writable");
        assert!(advice(volume.path()).contains("chmod"));
    }

    #[test]
    fn a_folder_that_lacks_the_previous_object_is_not_written_to() {
        let root = tempfile::tempdir().expect("a folder");
        let folder = Folder::new(root.path());
        let (content, hash) = frame::encode(&"ours", b"");
        let previous = KnownObject { name: "1".to_owned(), hash };
        let create = || folder.create_after(&previous, "2", Bytes::new()).now_or_never().expect("it blocks");

        assert_eq!(create(), Ok(None));
        fs::write(root.path().join("1"), frame::encode(&"of another archive", b"").0).expect("written");
        assert_eq!(create(), Ok(None));
        assert_eq!(fs::read_dir(root.path()).expect("listed").count(), 1);

        fs::write(root.path().join("1"), content).expect("written");
        assert_eq!(create(), Ok(Some(Creation::Created)));
    }

    #[test]
    fn errors_of_a_network_file_system_are_worth_waiting_for() {
        let kind_of =
            |error: io::Error| to_store_error(DiskError::new("read", Path::new("a"), error), Path::new("a")).kind;
        assert_eq!(kind_of(ErrorKind::StaleNetworkFileHandle.into()), FailureKind::Busy);
        assert_eq!(kind_of(io::Error::from_raw_os_error(EIO)), FailureKind::Unreachable);
        assert_eq!(kind_of(ErrorKind::PermissionDenied.into()), FailureKind::Refused);
    }
}
