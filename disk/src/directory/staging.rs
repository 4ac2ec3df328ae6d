//! Builds a directory under a temporary name, so that nothing starts on a part of it. The only thing that is ever removed
//! is a folder with that name, which says whose it is: operators use `.tmp` for their own data.

use std::io;
use std::path::{Path, PathBuf};

use crate::file::{RealFileSystem, create_durable_directories};
use crate::{DiskError, FileSystem};

/// The end of the name of anything incomplete in a folder that belongs to the operator.
pub const INCOMPLETE_SUFFIX: &str = ".kvorum-incomplete";

/// Whether a directory is absent, or has nothing but what a new volume or an interrupted attempt leaves in it.
pub fn is_vacant(path: &Path) -> Result<bool, DiskError> {
    match RealFileSystem.list(path) {
        Ok(names) => Ok(names.iter().all(|name| name == "lost+found" || name == INCOMPLETE_SUFFIX)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(true),
        Err(error) => Err(DiskError::new("list", path, error)),
    }
}

/// An incomplete directory. It is removed when it is dropped.
pub struct Staging {
    path: PathBuf,
    target: PathBuf,
    /// A target that exists is kept and filled: it may be a mount point or a link, or have a parent that is not writable.
    is_inside: bool,
}

impl Staging {
    /// Creates the folder for a target that [`is_vacant`], in place of the remains of an interrupted attempt.
    pub fn begin(target: &Path) -> Result<Self, DiskError> {
        // `components` drops a trailing slash.
        let target = target.components().as_path().to_owned();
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

    /// Where to write the contents, and make them durable.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Moves the contents to the target, durably.
    pub fn finish(self) -> Result<(), DiskError> {
        if !self.is_inside {
            return rename(&self.path, &self.target);
        }
        let entries = std::fs::read_dir(&self.path).and_then(Iterator::collect::<io::Result<Vec<_>>>);
        let mut entries = entries.map_err(DiskError::at("list", &self.path))?;
        // A separate log comes last: a member refuses to start without it.
        entries.sort_by_key(|entry| entry.file_name() != "member");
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
    let parent = target.parent().unwrap_or(Path::new(""));
    RealFileSystem.sync_directory(parent).map_err(DiskError::at("sync", parent))
}
