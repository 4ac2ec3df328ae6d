//! `discard`: deletes the files that a member's messages tell the operator to delete. The container image has no `rm`.

use std::fs;
use std::path::{Path, PathBuf};

use kvorum_base::golang::printable;
use kvorum_disk::directory::{MemberPaths, aside};
use kvorum_disk::{DiskError, LmdbBackend, Marker, MemberFiles};

use super::directory::required;
use super::{check_exists, to_failure};
use crate::command::{Action, Command, Failure, Flag, Parsed};

const DATA_DIRECTORY: Flag = Flag::text("data-dir", "data directory of the member, which may run (required)");
const WAL_DIRECTORY: Flag = Flag::text("wal-dir", "its log directory, if it was started with --wal-dir");

const BEFORE_REPAIR: &str = "before-repair";
const UNCONFIRMED: &str = "unconfirmed";
const MARKERS: [Marker; 4] = [Marker::Archived, Marker::ClusterExists, Marker::ForceUsed, Marker::Repair];

pub(super) const COMMAND: Command = Command {
    name: "discard",
    operands: "<before-repair|archived|cluster-exists|force-used|repair|unconfirmed>",
    about: "Delete what a repair has left, or a marker file, where there is no `rm`",
    long: "Delete files from a data directory when the member's log or `kvorumctl why` tells you to. before-repair\n\
           means all directories before-repair-TIME, with the old data that repairs and recoveries have kept. The\n\
           other names are marker files. With unconfirmed, you vouch for the member's keys.\n\
           The command never touches the member's current database or log.",
    examples: &[("Free the space after a repair", "kvorumutl discard before-repair --data-dir data")],
    flags: &[DATA_DIRECTORY, WAL_DIRECTORY],
    action: Action::Run(discard),
};

fn discard(parsed: &Parsed) -> Result<String, Failure> {
    let data = Path::new(required(parsed, &[&DATA_DIRECTORY])?[0]);
    check_exists(data)?;
    let wal = Some(parsed.value(&WAL_DIRECTORY)).filter(|wal| !wal.is_empty()).map(Path::new);
    let files = MemberFiles::real(MemberPaths::new(data, wal));

    let is_named = |name: &str| matches!(&parsed.operands[..], [operand] if operand.as_bytes() == name.as_bytes());
    let deleted = match MARKERS.into_iter().find(|marker| is_named(marker.name())) {
        Some(marker) => delete_marker(&files, marker).map_err(|error| to_failure(&error))?,
        None if is_named(BEFORE_REPAIR) => delete_old_data(&files.places).map_err(|error| to_failure(&error))?,
        None if is_named(UNCONFIRMED) => {
            LmdbBackend::discard_doubts(&files.places.backend()).map_err(|error| to_failure(&error))?
        }
        None => return Err(Failure::usage(format!("name what to delete: {}", COMMAND.operands))),
    };
    if deleted.is_empty() {
        return Ok("Nothing to delete\n".to_owned());
    }
    Ok(deleted.iter().map(|path| format!("Deleted {}\n", printable(&path.to_string_lossy()))).collect())
}

fn delete_old_data(places: &MemberPaths) -> Result<Vec<PathBuf>, DiskError> {
    let data = places.data_directory();
    fs::read_dir(data).map_err(|error| DiskError::new("list", data, error))?;

    let folders = aside::folders(places);
    for folder in &folders {
        fs::remove_dir_all(folder).map_err(|error| DiskError::new("remove", folder, error))?;
    }
    Ok(folders)
}

fn delete_marker(files: &MemberFiles, marker: Marker) -> Result<Vec<PathBuf>, DiskError> {
    let existed = files.has(marker)?;
    files.remove(marker)?;
    Ok(Vec::from_iter(existed.then(|| files.path(marker))))
}
