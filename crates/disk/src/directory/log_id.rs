//! Ties a log that lies outside its data directory to that directory. Two logs can have the same ids, terms and indexes, so
//! their contents do not tell a stale `member/wal` from the log in `--wal-dir`.
//!
//! Each start with such a log writes one new id into both folders. Data without an id have their log in `member/wal`, or are
//! from an earlier release.

use std::io;
use std::path::Path;
use std::time::SystemTime;

use super::MemberPaths;
use crate::{DiskError, FileSystem, OpenMode};

const FILE: &str = "log-id";

/// The log is not the one with which the member last ran.
#[derive(Debug, thiserror::Error)]
#[error("{} is not the log with which this member last ran, but an older one or another member's: check its --wal-dir", .0.wal.display())]
pub struct OtherLog(MemberPaths);

/// Records that the member which starts at this time runs with this log.
pub fn write(file_system: &dyn FileSystem, places: &MemberPaths, start: SystemTime) -> Result<(), DiskError> {
    if !is_outside(places) {
        let path = places.member.join(FILE);
        return match file_system.remove_file(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed.map_err(DiskError::at("remove", &path)),
        };
    }
    let id = start.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_nanos();
    for folder in [&places.wal, &places.member] {
        let path = folder.join(FILE);
        let file = file_system.open(&path, OpenMode::CreateEmpty).map_err(DiskError::at("create", &path))?;
        file.write_at(0, format!("{id}\n").as_bytes()).map_err(DiskError::at("write", &path))?;
        file.sync_all().map_err(DiskError::at("sync", &path))?;
        file_system.sync_directory(folder).map_err(DiskError::at("sync", folder))?;
    }
    Ok(())
}

/// Fails if the data directory has an id, and the log has another one or none.
pub fn check(places: &MemberPaths) -> Result<(), OtherLog> {
    match read(&places.member) {
        Some(id) if read(&places.wal).as_ref() != Some(&id) => Err(OtherLog(places.clone())),
        _ => Ok(()),
    }
}

/// Whether the data directory has never run with this log, which lies outside it: the log has run with another directory, or
/// the directory has a log of its own.
pub fn is_strange(places: &MemberPaths) -> bool {
    let own = places.member.join("wal").canonicalize().ok();
    let has_own_log = own.is_some() && own != places.wal.canonicalize().ok();
    is_outside(places) && read(&places.member).is_none() && (read(&places.wal).is_some() || has_own_log)
}

fn is_outside(places: &MemberPaths) -> bool {
    places.wal != places.member.join("wal") || places.wal.is_symlink()
}

fn read(folder: &Path) -> Option<Vec<u8>> {
    std::fs::read(folder.join(FILE)).ok()
}
