//! `hashkv`: prints etcd's hash of all revisions in a database or snapshot file. The store computes it, with the file
//! as a read-only backend.

use std::path::Path;
use std::sync::Arc;

use kvorum_disk::bolt::FileBackend;
use kvorum_disk::database_file::{self, DatabaseFile, Format};
use kvorum_store::{Backend, HashKv, ReadError};
use rustix::fs::FlockOperation;
use serde::Serialize;

use super::{OutputFormat, WRITE_OUT, check_exists, output_format, replay, to_failure, wait_for_lock};
use crate::command::{EXIT_ERROR, Failure, Flag, Parsed};
use crate::print;

const REVISION: Flag = Flag::number("rev", "hash up to this revision; 0 means the latest").or("0");
pub(super) const FLAGS: &[Flag] = &[REVISION];

/// Serializes to the same JSON as etcdutl.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct HashJson {
    hash: u32,
    hash_revision: i64,
    compact_revision: i64,
}

pub(super) fn hash_kv(parsed: &Parsed) -> Result<String, Failure> {
    let [path] = &parsed.operands[..] else {
        let text = format!("accepts 1 arg(s), received {}", parsed.operands.len());
        return Err(Failure::new(EXIT_ERROR, text));
    };
    let revision = parsed.number(&REVISION);
    // Like etcdutl, rejects protobuf only after reading the file.
    let format = match output_format(parsed) {
        Err(failure) if parsed.value(&WRITE_OUT) != "protobuf" => return Err(failure),
        format => format,
    };
    let path = &database_file::locate(Path::new(path.os_text())).map_err(|error| to_failure(&error))?;
    check_exists(path)?;
    let _lock = wait_for_lock(path, FlockOperation::NonBlockingLockShared, parsed)?;
    let file = DatabaseFile::open(path).map_err(|error| to_failure(&error))?;
    let entries = replay::missing_entries(path, &file);
    let backend: Arc<dyn Backend> = match file.format {
        Format::Bolt(file) => Arc::new(FileBackend(file)),
        Format::Lmdb(generation) => Arc::new(generation),
    };
    let reader = replay::open_store(backend, &entries)?.reader();
    let hash = reader.hash_kv(revision).map_err(|error| match error {
        ReadError::Compacted => to_failure(&"mvcc: required revision has been compacted"),
        ReadError::FutureRevision => to_failure(&"mvcc: required revision is a future revision"),
        error => to_failure(&error),
    })?;
    Ok(render(&hash, format?))
}

fn render(hash: &HashKv, format: OutputFormat) -> String {
    let HashKv { hash, compact_revision, hash_revision, .. } = *hash;
    let row = || vec![hash.to_string(), hash_revision.to_string(), compact_revision.to_string()];
    match format {
        OutputFormat::Simple => row().join(", ") + "\n",
        OutputFormat::Table => print::table(&["hash", "hash revision", "compact revision"], &[row()]),
        OutputFormat::Fields => format!(
            "\"Hash\" : {hash}\n\"Hash revision\" : {hash_revision}\n\"Compact revision\" : {compact_revision}\n"
        ),
        OutputFormat::Json => {
            let json = HashJson { hash, hash_revision, compact_revision };
            serde_json::to_string(&json).expect("plain fields always serialize") + "\n"
        }
    }
}
