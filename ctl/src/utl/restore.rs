//! `snapshot restore`: makes a new data directory for Kvorum from a snapshot file of Kvorum or etcd, which it verifies,
//! or from the database of a stopped member. With `--archive`, [`restore_archive`] takes over. The module `restore` of
//! `kvorum-replica` lists the steps.

use std::path::Path;

use kvorum_api::raftpb::Entry;
use kvorum_archive::OriginMark;
use kvorum_base::golang;
use kvorum_disk::bolt::{BoltError, snapshot};
use kvorum_disk::database_file::{self, DatabaseFile, DatabaseFileError};
use kvorum_disk::directory::MemberPaths;
use kvorum_disk::lmdb::{ExchangeError, LmdbOptions, import};
use kvorum_replica::restore::Revisions;
use kvorum_store::CommitBatch;

use super::new_member::{
    self, CLUSTER_TOKEN, DATA_DIRECTORY, INITIAL_CLUSTER, NAME, NewMember, PEER_URLS, WAL_DIRECTORY,
};
use super::restore_archive::{self, TO_SNAPSHOT};
use super::{log_info, refuse_pipe, replay, to_failure};
use crate::archive::{ARCHIVE, AT, IDENTITY, INSTANCE_CREDENTIALS, TIMELINE};
use crate::command::{EXIT_BAD_ARGUMENTS, EXIT_ERROR, Failure, Flag, Parsed};

const SKIP_HASH: Flag =
    Flag::switch("skip-hash-check", "do not verify the checksum; needed for a file copied from a data directory");
const MAP_SIZE: Flag =
    Flag::count("initial-memory-map-size", "accepted for etcdutl's sake; has no effect").or("10737418240");
const BUMP_REVISION: Flag =
    Flag::count("bump-revision", "raise the revision by exactly this much, instead of above all earlier ones").or("0");
const KEEP_REVISIONS: Flag =
    Flag::switch("keep-revisions", "continue at the backup's revision, as etcd does; resumed watches can miss events");
const MARK_COMPACTED: Flag = Flag::switch(
    "mark-compacted",
    "remove the history up to the new revision; needed with --bump-revision, and only then",
);

pub(super) const FLAGS: &[Flag] = &[
    DATA_DIRECTORY,
    WAL_DIRECTORY,
    INITIAL_CLUSTER,
    CLUSTER_TOKEN,
    PEER_URLS,
    NAME,
    SKIP_HASH,
    MAP_SIZE,
    BUMP_REVISION,
    MARK_COMPACTED,
    ARCHIVE,
    AT,
    TIMELINE,
    IDENTITY,
    INSTANCE_CREDENTIALS,
    KEEP_REVISIONS,
    TO_SNAPSHOT,
];

pub(super) fn restore(parsed: &Parsed) -> Result<String, Failure> {
    let bump = chosen_bump(parsed)?;
    let mark_compacted = parsed.is_set(&MARK_COMPACTED);
    if parsed.is_given(&ARCHIVE) {
        return restore_archive::restore(parsed, bump, mark_compacted);
    }
    let for_archives = [AT, TIMELINE, IDENTITY, INSTANCE_CREDENTIALS, TO_SNAPSHOT];
    if let Some(flag) = for_archives.iter().find(|flag| parsed.is_given(flag)) {
        return Err(Failure::usage(format!("--{} needs --archive", flag.name)));
    }
    let [file] = &parsed.operands[..] else {
        return Err(Failure::new(EXIT_BAD_ARGUMENTS, "snapshot restore requires exactly one argument"));
    };
    if (bump > Some(0)) != mark_compacted {
        return Err(Failure::new(EXIT_BAD_ARGUMENTS, "--mark-compacted required if --revision-bump > 0"));
    }
    let member = NewMember::read(parsed)?;
    let fields = [
        ("path", file.to_string()),
        ("wal-dir", member.paths().wal.display().to_string()),
        ("data-dir", member.data.display().to_string()),
    ];
    let file = Path::new(file.os_text());
    refuse_pipe(file)?;
    log_info("restoring snapshot", &fields);
    let file = database_file::locate(file).map_err(|error| to_failure(&error))?;
    let database = open_snapshot(&file, parsed.is_set(&SKIP_HASH))?;
    let entries = replay::missing_entries(&file, &database);
    let staged = member.stage()?;
    build(&member, &database, &entries, bump, staged.paths())?;
    staged.finish().map_err(|error| to_failure(&error))?;
    member.log_members();
    log_info("restored snapshot", &fields);
    Ok(String::new())
}

/// The amount by which the flags raise the revision: 0 if they ask to keep the revisions, and `None` if they leave the
/// choice to the new cluster. A revision that the flags raise is always marked as compacted.
fn chosen_bump(parsed: &Parsed) -> Result<Option<u64>, Failure> {
    let bump = parsed.is_given(&BUMP_REVISION).then(|| parsed.count(&BUMP_REVISION));
    let marks = parsed.is_given(&MARK_COMPACTED).then(|| parsed.is_set(&MARK_COMPACTED));
    let keeps = parsed.is_set(&KEEP_REVISIONS);
    // For a file, the caller reports contradictions between etcdutl's flags in etcdutl's words.
    let contradicts = parsed.is_given(&ARCHIVE) && bump.zip(marks).is_some_and(|(bump, marks)| (bump > 0) != marks);
    if contradicts || (keeps && (marks == Some(true) || bump > Some(0))) {
        let text = "use either --keep-revisions, or --bump-revision above 0, which also marks history as compacted";
        return Err(Failure::usage(text));
    }
    Ok(if keeps { Some(0) } else { bump })
}

/// Opens the file to restore from, after verifying its checksum. With `skip_hash`, a wrong checksum only causes a
/// warning. Where etcdutl has the same error, the first line of the message is etcdutl's.
fn open_snapshot(file: &Path, skip_hash: bool) -> Result<DatabaseFile, Failure> {
    let path = file.display();
    let failed = |error| Failure::new(EXIT_ERROR, format!("open {path}: {}", golang::io_error_text(&error)));
    let length = std::fs::metadata(file).map_err(failed)?.len();
    database_file::refuse_packed(file).map_err(|error| to_failure(&error))?;
    let invalid = |error: &dyn std::fmt::Display| Failure {
        detail: "The file is no snapshot, or damaged or cut off: take another one.".to_owned(),
        ..to_failure(error)
    };
    if skip_hash {
        super::snapshot::warn_of_wrong_checksum(file);
        return DatabaseFile::open(file).map_err(|error| match error {
            DatabaseFileError::Invalid(_) => invalid(&error),
            error => to_failure(&error),
        });
    }

    if !snapshot::has_digest(length) {
        let detail =
            format!("{path} is cut off, or is no backup. For the database of a member, add --skip-hash-check.");
        return Err(Failure { detail, ..to_failure("snapshot missing hash but --skip-hash-check=false") });
    }
    DatabaseFile::open_verified(file).map_err(|error| match error {
        BoltError::Checksum { reason, .. } => {
            Failure { detail: format!("{path} is damaged or cut off: take another snapshot."), ..to_failure(&reason) }
        }
        BoltError::Disk(error) => to_failure(&error),
        error => invalid(&DatabaseFileError::Invalid(error.into())),
    })
}

/// Writes the new member's files to `paths`: imports `database` into LMDB, applies the log entries that it lacks
/// (`entries`), and adds the new cluster's members and log.
///
/// `bump` is added to the revision, which is then marked as compacted; 0 keeps the revision. Without it, the new
/// cluster begins with a revision jump.
fn build(
    member: &NewMember,
    database: &DatabaseFile,
    entries: &[Entry],
    bump: Option<u64>,
    paths: &MemberPaths,
) -> Result<(), Failure> {
    let generation = import(database.records(), &paths.backend(), LmdbOptions::default()).map_err(|error| {
        let advice = match error {
            ExchangeError::Backend(_) => "check the free space of the data directory",
            _ => "take another snapshot",
        };
        Failure::new(EXIT_ERROR, format!("{error}. Nothing was restored: {advice}"))
    })?;
    let generation = replay::commit_entries(generation, entries)?;
    let mut latest = 0;
    let read = generation.read(&mut |transaction| transaction.last_revision().map(|last| latest = last));
    read.map_err(|error| to_failure(&error))?;
    if let Some(bump @ 1..) = bump {
        let bumped = new_member::add_to_revision(latest, bump)?;
        log_info(
            "bumping latest revision",
            &[("latest-revision", latest.to_string()), ("new-latest-revision", bumped.to_string())],
        );
        let operations = new_member::raise_revision(bumped);
        generation.commit(&CommitBatch { sequence: 1, operations }).map_err(|error| to_failure(&error))?;
        log_info("marking revision compacted", &[("revision", bumped.to_string())]);
    }
    let revisions = if bump.is_some() { Revisions::Exact } else { Revisions::Jump { known: 0 } };
    member.complete(generation, paths, OriginMark::Restored { timeline: None, revision: latest }, revisions)
}
