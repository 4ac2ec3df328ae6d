//! Gives a data directory back to etcd: converts Kvorum's backend to a bbolt database, in place. This is the opposite
//! of a take-over. The member must have stopped, with its log and `.snap` files complete.
//!
//! The steps:
//! 1. Write the backend as a bbolt file under a temporary name, make the file durable, and compare it with the backend.
//! 2. Put the marker file `given-back` into the backend.
//! 3. Rename the bbolt file to `db`. From this switch on, the directory is etcd's.
//! 4. Remove the file `data-format`, and the backend.
//!
//! After a crash, the next start calls [`recover_give_back`], which undoes the give-back or completes it, depending on
//! whether the rename happened.

use kvorum_api::LogIndex;

use super::etcd_meta::consistent_index;
use super::{DirectoryError, MemberPaths};
use crate::bolt::BoltFile;
use crate::lmdb::{Exported, GivenBackBackend, LmdbBackend};
use crate::{DiskError, FileSystem};

/// The parameters of [`give_back`], which converts Kvorum's data directory to etcd's.
pub struct GiveBack<'a> {
    pub file_system: &'a dyn FileSystem,
    pub places: &'a MemberPaths,
    /// The open backend of the directory in `places`. The caller must not commit to it any more.
    pub backend: &'a LmdbBackend,
    /// Called now and then with the percentage done.
    pub progress: &'a mut dyn FnMut(u8),
}

/// What [`recover_give_back`] found and did at a start. A give-back converts Kvorum's data directory to etcd's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Settled {
    /// No conversion to etcd's format was interrupted.
    Nothing,
    /// A conversion to etcd's format was interrupted before etcd's database got its final name. The directory is still
    /// Kvorum's.
    Undone,
    /// A conversion to etcd's format was interrupted after etcd's database got its final name. The directory is etcd's.
    Completed,
    /// Somebody started etcd on the directory while it was Kvorum's. etcd created an empty database and stopped; that
    /// database has been removed.
    EmptyDatabaseRemoved,
}

/// Converts Kvorum's data directory to etcd's, in place. The caller must hold the directory's lock.
///
/// After an error, the directory is still Kvorum's, unless etcd's database already got its final name and only the
/// cleanup failed. [`recover_give_back`] distinguishes the two cases.
pub fn give_back(request: GiveBack<'_>) -> Result<Exported, DirectoryError> {
    let GiveBack { file_system, places, backend, progress } = request;
    if backend.has_received_mark() {
        let reason =
            "its database came from another member just before the stop. Start Kvorum on it once, and stop it again";
        return Err(DirectoryError::refused(&places.backend(), reason));
    }

    let folder = places.snapshots();
    let database = places.database();
    remove_empty_database(file_system, places)?;
    if file_system.exists(&database).map_err(DiskError::at("look for", &database))? {
        return Err(DirectoryError::refused(&database, "it would be overwritten: move this file away"));
    }

    // After a crash, both etcd and Kvorum remove a file of this name when they start.
    let temporary = folder.join("tmp-db");
    let written = backend.generation().write_verified_bolt(file_system, &temporary, progress);
    let exported = written.inspect_err(|_| {
        // If the removal fails too, the next start removes the file. The write's error is the more useful one to
        // report.
        drop(file_system.remove_file(&temporary));
    })?;

    let first = places.backend();
    let given_back = GivenBackBackend { file_system, first: &first };
    given_back.mark(exported.consistent_index.0)?;
    file_system.rename(&temporary, &database).map_err(DiskError::at("rename", &temporary))?;
    file_system.sync_directory(&folder).map_err(DiskError::at("sync", &folder))?;

    crate::format::remove(file_system, &places.member)?;
    given_back.remove()?;
    Ok(exported)
}

/// Whether a give-back (the conversion to etcd's format) has made the directory etcd's, but was interrupted before it
/// removed Kvorum's backend. Changes nothing.
///
/// # Errors
/// If etcd's database ends before Kvorum's backend does, so that the give-back cannot have written it.
pub fn is_given_back(file_system: &dyn FileSystem, places: &MemberPaths) -> Result<bool, DirectoryError> {
    let first = places.backend();
    let database = places.database();
    let Some(marked) = (GivenBackBackend { file_system, first: &first }).marked_index()? else { return Ok(false) };
    if !file_system.exists(&database).map_err(DiskError::at("look for", &database))? {
        return Ok(false);
    }

    // Check that this database is the converted copy of Kvorum's backend. If somebody started etcd after a crash just
    // before the rename, etcd created a database without the member's data.
    let index = consistent_index(&BoltFile::open(file_system, &database)?)?;
    if index < marked {
        let reason = format!(
            "it holds entries up to {index} only, but Kvorum's database beside it ({}) those up to {marked}: move this \
             file away",
            first.display()
        );
        return Err(DirectoryError::refused(&database, reason));
    }
    Ok(true)
}

/// Completes or undoes an interrupted [`give_back`], the conversion to etcd's format. Also removes the empty database
/// that etcd leaves if it is started on Kvorum's data. The caller holds the directory's lock.
pub fn recover_give_back(file_system: &dyn FileSystem, places: &MemberPaths) -> Result<Settled, DirectoryError> {
    let first = places.backend();
    let given_back = GivenBackBackend { file_system, first: &first };
    let had_empty_database = given_back.exists()? && remove_empty_database(file_system, places)?;
    if given_back.marked_index()?.is_none() {
        return Ok(if had_empty_database { Settled::EmptyDatabaseRemoved } else { Settled::Nothing });
    }
    if is_given_back(file_system, places)? {
        crate::format::remove(file_system, &places.member)?;
        given_back.remove()?;
        return Ok(Settled::Completed);
    }
    given_back.unmark()?;
    Ok(Settled::Undone)
}

/// Whether etcd's database exists, and no log entry was ever applied to it. A damaged file does not count as empty, so
/// that it is kept for the operator to examine.
pub(super) fn has_empty_database(file_system: &dyn FileSystem, places: &MemberPaths) -> Result<bool, DirectoryError> {
    let database = places.database();
    let is_there = file_system.exists(&database).map_err(DiskError::at("look for", &database))?;
    let index = || consistent_index(&BoltFile::open(file_system, &database)?);
    Ok(is_there && matches!(index(), Ok(LogIndex(0))))
}

/// Removes etcd's database if no log entry was ever applied to it. Returns whether a file was removed.
fn remove_empty_database(file_system: &dyn FileSystem, places: &MemberPaths) -> Result<bool, DirectoryError> {
    let folder = places.snapshots();
    let database = places.database();
    if !has_empty_database(file_system, places)? {
        return Ok(false);
    }
    file_system.remove_file(&database).map_err(DiskError::at("remove", &database))?;
    file_system.sync_directory(&folder).map_err(DiskError::at("sync", &folder))?;
    Ok(true)
}
