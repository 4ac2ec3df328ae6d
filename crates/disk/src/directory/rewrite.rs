//! Replaces etcd's database in a directory that was not taken over by a copy without free pages, for `defrag` and
//! `migrate`. The copy gets its name when it is complete, read back and durable.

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
    /// `None` removes it.
    Set(Option<&'a str>),
}

/// Returns the size of the new file. The caller holds the lock of the old one.
pub fn rewrite(places: &MemberPaths, version: StorageVersion<'_>) -> Result<u64, BoltError> {
    let folder = places.snapshots();
    let database = places.database();
    // Both programs remove this file when they start.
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
    // Only root can do this, and only root needs it: etcd's user must be able to open the new file.
    drop(std::os::unix::fs::chown(target, Some(owner.uid()), Some(owner.gid())));
    let mut unwritten = if let StorageVersion::Set(version) = version { version } else { None };
    let mut depth = 0;
    let mut is_meta = false;
    file.walk(true, |step| {
        let next_key = match step {
            Walk::Begin { name: key, .. } | Walk::Entry { key, .. } => Some(key),
            Walk::End => None,
        };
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
