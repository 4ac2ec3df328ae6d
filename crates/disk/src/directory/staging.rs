//! Builds a data directory under a temporary name, so that no member starts on incomplete data. This module removes
//! only folders with that name. The name contains "kvorum", because operators use `.tmp` for their own data.

use std::io;
use std::path::{Path, PathBuf};

use super::MemberPaths;
use crate::file::{RealFileSystem, create_durable_directories, sync_name};
use crate::{DiskError, FileSystem};

/// The suffix that marks an incomplete file or folder which Kvorum creates in one of the operator's folders.
pub const INCOMPLETE_SUFFIX: &str = ".kvorum-incomplete";

/// Whether `path` is absent or counts as empty. It may contain `lost+found`, the remains of an interrupted attempt, the
/// note of a member that has waited for its cluster, and the folders that lead to `other`.
///
/// `other` is there because the data directory may contain the log directory, or the reverse. The contents of `other`
/// are not examined, so the caller must check it separately.
pub fn is_vacant(path: &Path, other: Option<&Path>) -> Result<bool, DiskError> {
    let names = match RealFileSystem.list(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(true),
        names => names.map_err(DiskError::at("list", path))?,
    };

    let way = other.and_then(|other| path_within(path, other)).unwrap_or_default();
    let next = way.iter().next().map(|next| next.to_string_lossy());
    let is_ignored = |name: &str| {
        ["lost+found", crate::Marker::ClusterExists.name()].contains(&name) || name.ends_with(INCOMPLETE_SUFFIX)
    };
    for name in names.iter().filter(|name| !is_ignored(name)) {
        if next.as_deref() != Some(name) || (way != Path::new(name) && !is_vacant(&path.join(name), other)?) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Returns `path` relative to `folder`, or `None` if it is not inside `folder`. Neither needs to exist.
fn path_within(folder: &Path, path: &Path) -> Option<PathBuf> {
    let within = |folder: PathBuf, path: PathBuf| {
        let within = path.strip_prefix(folder).ok()?;
        within.iter().all(|name| name != "..").then(|| within.to_owned())
    };
    let as_written = within(std::path::absolute(folder).ok()?, std::path::absolute(path).ok()?);
    as_written.or_else(|| within(without_links(folder)?, without_links(path)?))
}

/// The absolute path, with the links resolved in the part that exists.
fn without_links(path: &Path) -> Option<PathBuf> {
    let path = std::path::absolute(path).ok()?;
    path.ancestors().find_map(|part| Some(part.canonicalize().ok()?.join(path.strip_prefix(part).ok()?)))
}

/// A member's data and log directories while they are built under temporary names. Dropping this value removes whatever
/// was not moved into place.
pub struct StagedMember {
    paths: MemberPaths,
    data: Staging,
    /// The log's own temporary folder. `None` if the log is built inside `data`, and moved together with it.
    log: Option<Staging>,
}

impl StagedMember {
    /// Creates the temporary folders. The data directory and the log directory must both be absent or empty: see
    /// [`is_vacant`].
    pub fn begin(data_directory: &Path, log_directory: Option<&Path>) -> Result<Self, DiskError> {
        let target = MemberPaths::new(data_directory, log_directory);
        // An existing folder may be a mount point, and a rename cannot cross file systems. So the data is built inside
        // `member` if that exists, and the log is built together with the data only if no folder on its path below
        // `root` exists yet.
        let has_member = target.member.exists();
        let root = if has_member { &target.member } else { data_directory };
        let is_new = |way: &PathBuf| way.iter().next().is_none_or(|name| root.join(name).symlink_metadata().is_err());
        let way_to_log = path_within(root, &target.wal).filter(is_new);

        let data = Staging::begin(root)?;
        let member = if has_member { data.path.clone() } else { data.path.join("member") };
        let (wal, log) = match way_to_log {
            Some(way) => (data.path.join(way), None),
            None => Staging::begin(&target.wal).map(|log| (log.path.clone(), Some(log)))?,
        };
        Ok(Self { paths: MemberPaths { member, wal }, data, log })
    }

    /// The temporary locations. The caller writes the member's files there, and makes them durable.
    pub fn paths(&self) -> &MemberPaths {
        &self.paths
    }

    /// Moves the files to their final locations, durably. The log is moved last: a member refuses to start on a
    /// database without a log, so it cannot start on a half-finished move.
    pub fn finish(self) -> Result<(), DiskError> {
        [self.data].into_iter().chain(self.log).try_for_each(Staging::finish)
    }
}

/// A directory that is being built under a temporary name. Dropping this value removes the temporary folder.
struct Staging {
    path: PathBuf,
    target: PathBuf,
    /// Whether `target` already exists, so that the temporary folder is inside it. An existing target is filled instead
    /// of replaced, because it may be a mount point or a link, or have a parent that is not writable.
    is_inside: bool,
}

impl Staging {
    /// Creates the temporary folder for `target`, which must be absent or empty (see [`is_vacant`]). Removes the
    /// remains of an interrupted attempt first.
    fn begin(target: &Path) -> Result<Self, DiskError> {
        // `components` drops a trailing slash.
        let target = target.components().as_path().to_owned();
        if target.is_symlink() {
            // If the link is dangling, this call fails with an error that says so.
            create_durable_directories(&RealFileSystem, &target)?;
        }

        let is_inside = RealFileSystem.exists(&target).map_err(DiskError::at("look for", &target))?;
        let mut path = if is_inside { target.join("") } else { target.clone() };
        path.as_mut_os_string().push(INCOMPLETE_SUFFIX);
        match RealFileSystem.remove_directory(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            result => result.map_err(DiskError::at("remove", &path))?,
        }

        create_durable_directories(&RealFileSystem, &path)?;
        Ok(Self { path, target, is_inside })
    }

    /// Moves the contents to the target, durably.
    fn finish(self) -> Result<(), DiskError> {
        if !self.is_inside {
            return rename(&self.path, &self.target);
        }
        let entries = std::fs::read_dir(&self.path).and_then(Iterator::collect::<io::Result<Vec<_>>>);
        let mut entries = entries.map_err(DiskError::at("list", &self.path))?;
        // Move the database before the log. If the move is interrupted, a member refuses to start on a database without
        // a log.
        entries.sort_by_key(|entry| {
            !matches!(entry.file_name().to_str(), Some("member" | "backend" | "snap" | crate::format::FILE))
        });
        entries.iter().try_for_each(|entry| rename(&entry.path(), &self.target.join(entry.file_name())))
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        // If this fails, the next attempt removes the folder.
        drop(RealFileSystem.remove_directory(&self.path));
    }
}

fn rename(source: &Path, target: &Path) -> Result<(), DiskError> {
    RealFileSystem.rename(source, target).map_err(DiskError::at("rename", source))?;
    sync_name(&RealFileSystem, target)
}
