//! `verify`: checks the database and the log of a stopped member, and can save the intact records as a backup.

use std::path::Path;

use kvorum_disk::directory::{self, MemberPaths};
use kvorum_disk::lmdb::{Generation, LmdbBackend};
use kvorum_disk::{REPLACE, RealFileSystem};
use rustix::fs::FlockOperation;

use super::{check_exists, to_failure, wait_for_lock};
use crate::command::{Action, Command, EXIT_ERROR, Failure, Flag, Parsed};

const DATA_DIRECTORY: Flag = Flag::text("data-dir", "data directory of the stopped member (required)");
const WAL_DIRECTORY: Flag = Flag::text("wal-dir", "its log directory, if it was started with --wal-dir");
const SALVAGE: Flag = Flag::text("salvage", "write all intact records of the database to this new backup file");

pub(super) const COMMAND: Command = Command {
    name: "verify",
    about: "Check the data of a stopped member for damage",
    long: "Check the database and the write-ahead log of a stopped member, and list each damaged record. Nothing in\n\
           the data directory changes. The exit status is 1 if anything is damaged, unless --salvage succeeds.\n\n\
           Use --salvage only if no other member and no backup has the data. Without its damaged revisions, a key has\n\
           an older value, is missing, or exists although it was deleted.",
    examples: &[
        ("Check it", "kvorumutl verify --data-dir data"),
        ("Accept the loss of the damaged records", "kvorumutl verify --data-dir data --salvage salvaged.db"),
    ],
    flags: &[DATA_DIRECTORY, WAL_DIRECTORY, SALVAGE],
    action: Action::Run(verify),
    ..Command::EMPTY
};

fn verify(parsed: &Parsed) -> Result<String, Failure> {
    let data = Path::new(super::directory::required(parsed, &[&DATA_DIRECTORY])?[0]);
    let given = |flag| Some(Path::new(parsed.value(flag))).filter(|path| !path.as_os_str().is_empty());
    let paths = MemberPaths::new(data, given(&WAL_DIRECTORY));
    check_exists(data)?;
    directory::check_format(&paths.member).map_err(|error| to_failure(&error))?;
    let _lock = wait_for_lock(data, FlockOperation::NonBlockingLockShared, parsed)?;

    // Check the database, and list its flaws as they are found.
    let live = LmdbBackend::find_live(&paths.backend()).map_err(|error| to_failure(&error))?;
    let no_database = || Failure::new(EXIT_ERROR, format!("{} has no database of Kvorum", data.display()));
    let live = live.ok_or_else(no_database)?;
    let file = &live.file;
    let mut flaws = 0_u64;
    let database = Generation::open_for_salvage(file, &mut |flaw| {
        flaws += 1;
        println!("{flaw}");
    });
    let database = database.map_err(|error| to_failure(&error).with_detail(REPLACE))?;

    if let Some(target) = given(&SALVAGE) {
        return salvage(&database, target);
    }
    if flaws > 0 {
        let detail = format!("{REPLACE}. Without a backup, --salvage saves all records that are intact");
        return Err(Failure::new(EXIT_ERROR, format!("{} is damaged", file.display())).with_detail(detail));
    }

    super::replay::check_log(&paths, &database, live.is_received).map_err(|error| to_failure(&error))?;
    Ok(match database.has_checksums() {
        true => "The database and the log are intact.\n".to_owned(),
        false => "The database's pages and the log are intact. The records have no checksums yet, so they were not \
                  verified.\n"
            .to_owned(),
    })
}

/// Writes the intact records as a backup. An incomplete file has no digest, so `snapshot restore` refuses it.
fn salvage(database: &Generation, target: &Path) -> Result<String, Failure> {
    if target.symlink_metadata().is_ok() {
        return Err(Failure::new(EXIT_ERROR, format!("{} exists already", target.display())));
    }
    let exported = database.write_snapshot(target).map_err(|error| to_failure(&error))?;
    kvorum_disk::file::sync_name(&RealFileSystem, target).map_err(|error| to_failure(&error))?;

    Ok(format!(
        "Saved the intact records at {}, as of log entry {}. Later entries of the log are not included.\n\
         Restore the file with `kvorumutl snapshot restore`, and check users and roles before clients connect.\n",
        target.display(),
        exported.consistent_index
    ))
}
