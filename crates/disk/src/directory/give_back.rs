//! Gives a directory back to etcd in place: the opposite of a take-over. The member has stopped, and its log and `.snap`
//! files are complete.
//!
//! Steps: write the backend as a bbolt file under a temporary name, compare the two, and make the file durable; mark the
//! backend; rename the file to `db`; remove the number of the format, and the backend. That rename is the switch. A crash before it leaves Kvorum's
//! directory, a crash after it etcd's: the next start calls [`settle`], which removes what is left of the other form.

use kvorum_api::LogIndex;

use super::etcd_meta::consistent_index;
use super::{DirectoryError, MemberPaths};
use crate::bolt::BoltFile;
use crate::lmdb::{Exported, LmdbBackend, Obsolete};
use crate::{DiskError, FileSystem};

/// The parameters of [`give_back`].
pub struct GiveBack<'a> {
    pub file_system: &'a dyn FileSystem,
    pub places: &'a MemberPaths,
    /// The backend in `places`, which receives no further commits.
    pub backend: &'a LmdbBackend,
    /// Called now and then with the percentage done.
    pub progress: &'a mut dyn FnMut(u8),
}

/// What [`settle`] found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Settled {
    /// No give-back was interrupted.
    Nothing,
    /// One was interrupted before the switch: the directory is still Kvorum's.
    Undone,
    /// One was interrupted after the switch: the directory is etcd's.
    Completed,
    /// Somebody started etcd on the directory while it was Kvorum's. etcd created an empty database and stopped.
    EmptyDatabaseRemoved,
}

/// Converts the directory for etcd. The caller holds the directory's lock. After an error the directory is still
/// Kvorum's, unless it was etcd's already and only the removal of the backend failed; [`settle`] distinguishes the two.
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
    // Both programs remove this file when they start.
    let temporary = folder.join("tmp-db");
    let written = backend.generation().write_verified_bolt(file_system, &temporary, progress);
    let exported = written.inspect_err(|_| {
        // If this fails too, the next start removes the file; the first error is more useful.
        drop(file_system.remove_file(&temporary));
    })?;
    let first = places.backend();
    let obsolete = Obsolete { file_system, first: &first };
    obsolete.mark(exported.consistent_index.0)?;
    file_system.rename(&temporary, &database).map_err(DiskError::at("rename", &temporary))?;
    file_system.sync_directory(&folder).map_err(DiskError::at("sync", &folder))?;
    crate::format::remove(file_system, &places.member)?;
    obsolete.remove()?;
    Ok(exported)
}

/// Whether a directory belongs to etcd although there is still a backend: its removal was interrupted. Changes nothing.
///
/// # Errors
/// If etcd's database does not continue the backend, so that either could be the current one.
pub fn is_given_back(file_system: &dyn FileSystem, places: &MemberPaths) -> Result<bool, DirectoryError> {
    let first = places.backend();
    let database = places.database();
    let Some(marked) = (Obsolete { file_system, first: &first }).marked_index()? else { return Ok(false) };
    if !file_system.exists(&database).map_err(DiskError::at("look for", &database))? {
        return Ok(false);
    }
    // If the switch did not happen, but somebody started etcd, it created a database without the member's data.
    let index = consistent_index(&BoltFile::open(file_system, &database)?)?;
    if index < marked {
        let reason = format!(
            "it holds entries up to {index} only, but Kvorum's database beside it ({}) those up to {marked}: move this file away",
            first.display()
        );
        return Err(DirectoryError::refused(&database, reason));
    }
    Ok(true)
}

/// Completes or undoes an interrupted [`give_back`]. The caller holds the directory's lock.
pub fn settle(file_system: &dyn FileSystem, places: &MemberPaths) -> Result<Settled, DirectoryError> {
    let first = places.backend();
    let obsolete = Obsolete { file_system, first: &first };
    let had_empty_database = obsolete.exists()? && remove_empty_database(file_system, places)?;
    if obsolete.marked_index()?.is_none() {
        return Ok(if had_empty_database { Settled::EmptyDatabaseRemoved } else { Settled::Nothing });
    }
    if is_given_back(file_system, places)? {
        crate::format::remove(file_system, &places.member)?;
        obsolete.remove()?;
        return Ok(Settled::Completed);
    }
    obsolete.unmark()?;
    Ok(Settled::Undone)
}

/// Whether there is a database of etcd to which no entry of the log was ever applied. A damaged file is left for an operator
/// to see.
pub(super) fn has_empty_database(file_system: &dyn FileSystem, places: &MemberPaths) -> Result<bool, DirectoryError> {
    let database = places.database();
    let is_there = file_system.exists(&database).map_err(DiskError::at("look for", &database))?;
    let index = || consistent_index(&BoltFile::open(file_system, &database)?);
    Ok(is_there && matches!(index(), Ok(LogIndex(0))))
}

/// Returns whether there was one.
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
