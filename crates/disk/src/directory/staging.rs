//! Builds a directory under a temporary name, so that nothing starts on a part of it. The only thing that is ever removed
//! is a folder with that name, which says whose it is: operators use `.tmp` for their own data.

use std::io;
use std::path::{Path, PathBuf};

use super::MemberPaths;
use crate::file::{RealFileSystem, create_durable_directories, sync_name};
use crate::{DiskError, FileSystem};

/// The end of the name of anything incomplete in a folder that belongs to the operator.
pub const INCOMPLETE_SUFFIX: &str = ".kvorum-incomplete";

/// Whether a directory is absent, or has nothing but what a new volume or an interrupted attempt leaves in it, and the way
/// to `other`: the data directory may contain the log directory, or the reverse. That one needs a check of its own.
pub fn is_vacant(path: &Path, other: Option<&Path>) -> Result<bool, DiskError> {
    let names = match RealFileSystem.list(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(true),
        names => names.map_err(DiskError::at("list", path))?,
    };
    let way = other.and_then(|other| path_within(path, other)).unwrap_or_default();
    let next = way.iter().next().map(|next| next.to_string_lossy());
    for name in names.iter().filter(|name| *name != "lost+found" && !name.ends_with(INCOMPLETE_SUFFIX)) {
        if next.as_deref() != Some(name) || (way != Path::new(name) && !is_vacant(&path.join(name), other)?) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// The way from a folder to `path`, if that is inside of it. Neither needs to exist.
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

/// The incomplete data and log directories of a member. They are removed when this is dropped.
pub struct StagedMember {
    paths: MemberPaths,
    data: Staging,
    /// `None` if the log is moved together with the data.
    log: Option<Staging>,
}

impl StagedMember {
    /// Both directories must be vacant: see [`is_vacant`].
    pub fn begin(data_directory: &Path, log_directory: Option<&Path>) -> Result<Self, DiskError> {
        let target = MemberPaths::new(data_directory, log_directory);
        // Folders that exist may be on other disks than their parents, and a rename stays on one disk.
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

    /// Where to write the contents, and make them durable.
    pub fn paths(&self) -> &MemberPaths {
        &self.paths
    }

    /// Moves the contents to their places, durably. The log comes last: a member refuses to start without it.
    pub fn finish(self) -> Result<(), DiskError> {
        [self.data].into_iter().chain(self.log).try_for_each(Staging::finish)
    }
}

/// An incomplete directory. It is removed when it is dropped.
struct Staging {
    path: PathBuf,
    target: PathBuf,
    /// A target that exists is kept and filled: it may be a mount point or a link, or have a parent that is not writable.
    is_inside: bool,
}

impl Staging {
    /// Creates the folder for a target that [`is_vacant`], in place of the remains of an interrupted attempt.
    fn begin(target: &Path) -> Result<Self, DiskError> {
        // `components` drops a trailing slash.
        let target = target.components().as_path().to_owned();
        if target.is_symlink() {
            // Fails with the reason if the link leads nowhere.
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
        // The database comes first: a member refuses to start on it without its log.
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
