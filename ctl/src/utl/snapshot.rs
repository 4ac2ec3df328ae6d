//! `snapshot status`: checks a snapshot file and prints its hash, revision, number of keys, size and version.

use std::io::Write as _;
use std::path::Path;
use std::sync::Arc;

use kvorum_base::units;
use kvorum_disk::RealFileSystem;
use kvorum_disk::bolt::snapshot::{SnapshotStatus, verify_digest};
use kvorum_disk::database_file::{self, DatabaseFile, Format};
use serde::Serialize;

use super::{OutputFormat, check_exists, log_warning, open_locked, output_format, replay, to_failure};
use crate::command::{EXIT_BAD_ARGUMENTS, EXIT_ERROR, Failure, Parsed};
use crate::print;

const PAGE_BYTES_MIN: u64 = 512;

/// Serializes to the same JSON as etcdutl.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct StatusJson<'a> {
    hash: u32,
    revision: i64,
    total_key: u64,
    total_size: u64,
    version: &'a str,
}

pub(crate) fn status(parsed: &Parsed) -> Result<String, Failure> {
    let [path] = &parsed.operands[..] else {
        return Err(Failure::new(EXIT_BAD_ARGUMENTS, "snapshot status requires exactly one argument"));
    };
    let path = Path::new(path.os_text());
    let path = &database_file::locate(path).map_err(|error| to_failure(&error))?;
    check_exists(path)?;
    let format = output_format(parsed)?;
    let _lock = open_locked(path)?;
    let file = DatabaseFile::open(path).map_err(|error| to_failure(&error))?;
    let status = file.status().map_err(|error| to_failure(&error))?;
    let is_damaged = warn_of_wrong_checksum(path);
    let entries = replay::missing_entries(path, &file);
    if let (Format::Lmdb(database), false) = (file.format, entries.is_empty()) {
        let revision = replay::open_store(Arc::new(database), &entries).map(|store| store.revision().to_string());
        log_warning(
            "the member's log has later entries than this database; `snapshot restore` and `hashkv` include them",
            &[("entries", entries.len().to_string()), ("revision", revision.unwrap_or_else(|failure| failure.message))],
        );
    }
    let text = render(&status, format);
    if is_damaged {
        // etcdutl succeeds, so a script would keep a backup that no restore takes.
        std::io::stdout().write_all(text.as_bytes()).ok();
        return Err(Failure::silent(EXIT_ERROR));
    }
    Ok(text)
}

/// Returns whether it has warned.
pub(super) fn warn_of_wrong_checksum(path: &Path) -> bool {
    // What follows the last whole page is a checksum, or what is left of one.
    let has_rest = path.metadata().is_ok_and(|metadata| metadata.len() % PAGE_BYTES_MIN != 0);
    let Some(Err(error)) = has_rest.then(|| verify_digest(&RealFileSystem, path)) else { return false };
    log_warning("this snapshot is damaged, and may hold wrong data; take another", &[("error", error.to_string())]);
    true
}

fn render(status: &SnapshotStatus, format: OutputFormat) -> String {
    let SnapshotStatus { hash, revision, total_keys, total_bytes, version } = status;
    let row = || {
        let size = units::size(*total_bytes);
        vec![format!("{hash:x}"), revision.to_string(), total_keys.to_string(), size, version.clone()]
    };
    match format {
        OutputFormat::Simple => row().join(", ") + "\n",
        OutputFormat::Table => print::table(&["hash", "revision", "total keys", "total size", "version"], &[row()]),
        OutputFormat::Fields => format!(
            "\"Hash\" : {hash}\n\"Revision\" : {revision}\n\"Keys\" : {total_keys}\n\"Size\" : {total_bytes}\n\
             \"Version\" : {version}\n"
        ),
        OutputFormat::Json => {
            let json = StatusJson {
                hash: *hash,
                revision: *revision,
                total_key: *total_keys,
                total_size: *total_bytes,
                version,
            };
            serde_json::to_string(&json).expect("plain fields always serialize") + "\n"
        }
    }
}
