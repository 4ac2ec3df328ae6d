//! Removes old segments that are no longer locked.

use std::path::{Path, PathBuf};

use kvorum_api::LogIndex;

use super::parse_segment_name;
use crate::{DiskError, FileSystem, OpenMode};

/// Removes the oldest segments until `segments_max` remain, and returns the removed files. Zero keeps all segments, as
/// with etcd's `--max-wals`.
///
/// The purge stops at the first locked segment: a [`Wal`](super::Wal) holds the locks of the segments it needs, see
/// [`Wal::release_to`](super::Wal::release_to). The purge does not access the `Wal`, so it may run on any thread.
pub fn purge(file_system: &dyn FileSystem, directory: &Path, segments_max: usize) -> Result<Vec<PathBuf>, DiskError> {
    purge_before(file_system, directory, segments_max, LogIndex::MAX)
}

/// Removes the oldest unlocked segments like [`purge`], but keeps those with the entries from `index` on, even if more
/// than `segments_max` then remain.
pub fn purge_before(
    file_system: &dyn FileSystem,
    directory: &Path,
    segments_max: usize,
    index: LogIndex,
) -> Result<Vec<PathBuf>, DiskError> {
    let mut removed = Vec::new();
    if segments_max == 0 {
        return Ok(removed);
    }

    let (mut segments, unneeded) = segments_before(file_system, directory, index)?;
    segments.truncate(unneeded.min(segments.len().saturating_sub(segments_max)));

    for path in segments {
        let file = file_system.open(&path, OpenMode::ReadWrite).map_err(DiskError::at("open", &path))?;
        if !file.try_lock().map_err(DiskError::at("lock", &path))? {
            break;
        }

        file_system.remove_file(&path).map_err(DiskError::at("remove", &path))?;
        // Each removal is made durable before the next. Otherwise a crash could undo only some removals, and leave a
        // log with a gap, which the next start rejects.
        file_system.sync_directory(directory).map_err(DiskError::at("sync", directory))?;
        removed.push(path);
    }
    Ok(removed)
}

/// The size of the segments with the entries from `index` on.
pub fn bytes_from(file_system: &dyn FileSystem, directory: &Path, index: LogIndex) -> Result<u64, DiskError> {
    let (segments, unneeded) = segments_before(file_system, directory, index)?;
    let length = |path: &PathBuf| file_system.open(path, OpenMode::Read)?.length();
    segments[unneeded..].iter().map(|path| length(path).map_err(DiskError::at("measure", path))).sum()
}

/// Counts the WAL files that are older than the file with the log entry `index`.
pub fn count_before(file_system: &dyn FileSystem, directory: &Path, index: LogIndex) -> Result<usize, DiskError> {
    segments_before(file_system, directory, index).map(|(_, count)| count)
}

/// Returns the paths of all segments, oldest first, and how many segments precede the one that holds the entry `index`.
fn segments_before(
    file_system: &dyn FileSystem,
    directory: &Path,
    index: LogIndex,
) -> Result<(Vec<PathBuf>, usize), DiskError> {
    let mut names = file_system.list(directory).map_err(DiskError::at("list", directory))?;
    names.retain(|name| parse_segment_name(name).is_some());
    let before = names.iter().rposition(|name| parse_segment_name(name).is_some_and(|(_, first)| first <= index));
    Ok((names.iter().map(|name| directory.join(name)).collect(), before.unwrap_or(0)))
}
