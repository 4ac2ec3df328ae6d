//! Exports Kvorum's data directory as a new directory that etcd can start from. The backend is written as a bbolt
//! database, and the log and the `.snap` files are copied. The source is only read, except that the remains of a crash
//! are removed, as at any start.

use std::path::Path;
use std::sync::Arc;

use super::staging::{StagedMember, is_vacant};
use super::{DirectoryError, MemberPaths, lock, log_id};
use crate::file::{RealFileSystem, create_durable_directories};
use crate::lmdb::{Exported, LmdbBackend, LmdbOptions};
use crate::wal::{self, HardState, WalOptions, WalSnapshot};
use crate::{DiskError, FileSystem, Generation, OpenMode, Wal};

/// Size of the copy buffer.
const COPY_BYTES: usize = 1 << 20;

/// Exports the member in `data_directory`, which must not be running, to `target`, which must be absent or empty.
/// `check_log` must fail if a start would refuse to replay the member's log onto its database.
pub fn export<E: std::error::Error>(
    data_directory: &Path,
    places: &MemberPaths,
    target: &Path,
    check_log: impl FnOnce(&Generation) -> Result<(), E>,
) -> Result<Exported, DirectoryError> {
    let log = MemberPaths::new(target, None).wal;
    if !is_vacant(target, Some(&log))? || !is_vacant(&log, None)? {
        return Err(DirectoryError::refused(target, "it is not empty: name a directory that does not exist yet"));
    }
    super::check_format(&places.member).map_err(DirectoryError::Format)?;
    if !LmdbBackend::exists(&places.backend())? {
        return Err(DirectoryError::refused(data_directory, "it holds no database of Kvorum"));
    }

    let _lock = lock(data_directory, "Kvorum")?;
    if super::is_given_back(&RealFileSystem, places)? {
        return Err(DirectoryError::refused(
            data_directory,
            "it already belongs to etcd, after a downgrade of the cluster",
        ));
    }

    let backend = LmdbBackend::open(&places.backend(), LmdbOptions::default())?;
    if backend.has_received_mark() {
        let reason = "its database came from another member just before the stop. Start Kvorum on it once, stop it, \
            and try again";
        return Err(DirectoryError::refused(data_directory, reason));
    }
    check_log(&backend.generation()).map_err(|error| DirectoryError::refused(&places.wal, error.to_string()))?;
    let refused = |reason: String| DirectoryError::refused(data_directory, reason);
    if let Some(end) = kvorum_store::uncompacted_gap_end(&backend).map_err(|error| refused(error.to_string()))? {
        return Err(refused(format!(
            "a restore or recovery has skipped the revisions before {end}, and etcd would let watches resume there and \
             miss events. Start Kvorum on it, run `kvorumctl compaction {end}`, stop it, and try again"
        )));
    }

    let staging = StagedMember::begin(target, None)?;
    let exported = write(&backend, places, staging.paths())?;
    staging.finish()?;
    Ok(exported)
}

fn write(backend: &LmdbBackend, source: &MemberPaths, target: &MemberPaths) -> Result<Exported, DirectoryError> {
    create_durable_directories(&RealFileSystem, &target.snapshots())?;
    create_durable_directories(&RealFileSystem, &target.wal)?;
    copy_files(&source.wal, &target.wal, |name| wal::parse_segment_name(name).is_some())?;
    // Keep the `log-id` files of a member with `--wal-dir`. The files hold an id that ties the log to its data
    // directory. etcd may continue with that same log folder, and a later start of Kvorum checks that the data
    // directory has the log's id.
    if source.wal != source.member.join("wal") {
        copy_files(&source.wal, &target.wal, |name| name == log_id::FILE)?;
        copy_files(&source.member, &target.member, |name| name == log_id::FILE)?;
    }

    copy_files(&source.snapshots(), &target.snapshots(), crate::snap::is_snapshot_name)?;
    let exported = backend.generation().write_bolt(&target.database(), true)?;
    RealFileSystem.sync_directory(&target.snapshots()).map_err(DiskError::at("sync", &target.snapshots()))?;
    commit_log(target, &exported)?;
    Ok(exported)
}

/// Raises the commit index in the exported log to the database's consistent index, as etcd's checks require. Every
/// entry in the database is committed, but Kvorum may record a new commit index only with its next entries. Fails if
/// the log does not continue the database.
fn commit_log(target: &MemberPaths, exported: &Exported) -> Result<(), DirectoryError> {
    let known = wal::valid_snapshot_entries(&RealFileSystem, &target.wal)?;
    let newest = known.iter().max_by_key(|snapshot| snapshot.index);
    let from =
        newest.map_or_else(WalSnapshot::default, |snapshot| WalSnapshot { conf_state: None, ..snapshot.clone() });
    let file_system: Arc<dyn FileSystem> = Arc::new(RealFileSystem);
    let (mut log, recovered) = Wal::open(file_system, &target.wal, &from, WalOptions::default())?;

    let HardState { term, vote, commit } = recovered.hard_state;
    if exported.consistent_index > log.last_index() {
        let index = exported.consistent_index;
        let last = log.last_index();
        let reason =
            format!("log and database do not belong together: the log ends at entry {last}, the database at {index}");
        return Err(DirectoryError::refused(&target.wal, reason));
    }
    if exported.consistent_index < from.index {
        let reason = "the database is older than the log, so etcd would not start. Start Kvorum on it once, stop it, \
            and try again";
        return Err(DirectoryError::refused(&target.wal, reason));
    }

    if commit < exported.consistent_index {
        log.append(&[], Some(&HardState { term, vote, commit: exported.consistent_index }))?;
        log.sync()?;
    }
    Ok(())
}

fn copy_files(source: &Path, target: &Path, is_wanted: impl Fn(&str) -> bool) -> Result<(), DiskError> {
    let names = RealFileSystem.list(source).map_err(DiskError::at("list", source))?;
    for name in names.iter().filter(|name| is_wanted(name)) {
        copy(&source.join(name), &target.join(name))?;
    }
    RealFileSystem.sync_directory(target).map_err(DiskError::at("sync", target))
}

fn copy(source: &Path, target: &Path) -> Result<(), DiskError> {
    let from = RealFileSystem.open(source, OpenMode::Read).map_err(DiskError::at("open", source))?;
    let to = RealFileSystem.open(target, OpenMode::CreateEmpty).map_err(DiskError::at("create", target))?;
    let mut buffer = vec![0; COPY_BYTES];
    let mut offset = 0;
    loop {
        let read = from.read_at(offset, &mut buffer).map_err(DiskError::at("read", source))?;
        if read == 0 {
            break;
        }
        to.write_at(offset, &buffer[..read]).map_err(DiskError::at("write", target))?;
        offset += read as u64;
    }
    to.sync_all().map_err(DiskError::at("sync", target))?;
    Ok(())
}
