//! Rewrites the bbolt database in a data directory that still belongs to etcd, for `kvorumutl defrag` and `migrate`. A
//! copy without free pages replaces the database, once the copy is complete, durable and has been read back.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use kvorum_store::backend::Bucket;
use kvorum_store::keyspace::meta;

use super::MemberPaths;
use crate::bolt::{BoltError, BoltFile, BoltWriter, Walk};
use crate::{DiskError, FileSystem, RealFileSystem};

/// The storage version of the copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StorageVersion<'a> {
    Unchanged,
    /// Sets the storage version to this value, or removes it if the value is `None`.
    Set(Option<&'a str>),
}

/// Replaces etcd's database by a copy without free pages, changes its storage version if `version` says so, and returns
/// the size of the copy. The caller must hold the lock of the database.
pub fn rewrite(places: &MemberPaths, version: StorageVersion<'_>) -> Result<u64, BoltError> {
    let folder = places.snapshots();
    let database = places.database();
    // After a crash, both etcd and Kvorum remove a file of this name when they start.
    let temporary = folder.join("tmp-db");
    let file_bytes =
        copy(&database, &temporary, version).inspect_err(|_| drop(RealFileSystem.remove_file(&temporary)))?;

    RealFileSystem.rename(&temporary, &database).map_err(DiskError::at("rename", &temporary))?;
    RealFileSystem.sync_directory(&folder).map_err(DiskError::at("sync", &folder))?;
    Ok(file_bytes)
}

fn copy(source: &Path, target: &Path, version: StorageVersion<'_>) -> Result<u64, BoltError> {
    let file = BoltFile::open(&RealFileSystem, source)?;
    let mut writer = BoltWriter::create(&RealFileSystem, target)?;
    let owner = source.metadata().map_err(DiskError::at("read", source))?;
    // etcd's user must be able to open the copy, also if root runs this tool. Only root can change the owner, and only
    // root needs to, so an error is ignored.
    drop(std::os::unix::fs::chown(target, Some(owner.uid()), Some(owner.gid())));

    let mut unwritten = if let StorageVersion::Set(version) = version { version } else { None };
    let mut depth = 0;
    let mut is_meta = false;
    file.walk(true, |step| {
        let next_key = match step {
            Walk::Begin { name: key, .. } | Walk::Entry { key, .. } => Some(key),
            Walk::End => None,
        };
        // Keys must be written in order: insert the new storage version at its place in `meta`, and skip the old
        // version.
        if is_meta && depth == 1 && version != StorageVersion::Unchanged {
            if let Some(version) = unwritten.take_if(|_| next_key.is_none_or(|key| key >= meta::STORAGE_VERSION)) {
                writer.put(meta::STORAGE_VERSION, version.as_bytes())?;
            }
            if matches!(step, Walk::Entry { key: meta::STORAGE_VERSION, .. }) {
                return Ok(());
            }
        }

        match step {
            Walk::Begin { name, sequence } => {
                depth += 1;
                if depth == 1 {
                    is_meta = name == Bucket::Meta.name().as_bytes();
                }
                writer.begin_bucket(name, sequence)
            }
            Walk::Entry { key, value } => writer.put(key, value),
            Walk::End => {
                depth -= 1;
                writer.end_bucket()
            }
        }
    })?;

    let file_bytes = writer.finish(true)?;
    BoltFile::open(&RealFileSystem, target)?.walk(false, |_| Ok::<(), BoltError>(()))?;
    Ok(file_bytes)
}
