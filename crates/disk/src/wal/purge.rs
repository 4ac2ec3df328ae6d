//! Removes old segments that are no longer locked.

use std::path::{Path, PathBuf};

use super::parse_segment_name;
use crate::{DiskError, FileSystem, OpenMode};

/// Removes the oldest segments until `segments_max` remain, or until one is locked: a [`Wal`](super::Wal) holds the
/// locks of the segments it needs, see [`Wal::release_to`](super::Wal::release_to). Zero keeps all, like etcd's
/// `--max-wals`. Returns the removed files. Does not access the `Wal`, so it may run on any thread.
pub fn purge(file_system: &dyn FileSystem, directory: &Path, segments_max: usize) -> Result<Vec<PathBuf>, DiskError> {
    let mut removed = Vec::new();
    if segments_max == 0 {
        return Ok(removed);
    }
    let names = file_system.list(directory).map_err(DiskError::at("list", directory))?;
    let segments: Vec<_> = names.iter().filter(|name| parse_segment_name(name).is_some()).collect();
    for name in &segments[..segments.len().saturating_sub(segments_max)] {
        let path = directory.join(name);
        let file = file_system.open(&path, OpenMode::ReadWrite).map_err(DiskError::at("open", &path))?;
        if !file.try_lock().map_err(DiskError::at("lock", &path))? {
            break;
        }
        file_system.remove_file(&path).map_err(DiskError::at("remove", &path))?;
        // Each removal is made durable before the next: otherwise a crash could undo any of them, and a log with a gap
        // is rejected.
        file_system.sync_directory(directory).map_err(DiskError::at("sync", directory))?;
        removed.push(path);
    }
    Ok(removed)
}
