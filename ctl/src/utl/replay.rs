//! Recovers the writes that the database of a killed member lacks, because they are only in its write-ahead log. If the
//! log cannot be read, the user is warned that writes may be missing. The member's files are never changed.

use std::path::Path;
use std::sync::Arc;

use kvorum_api::raftpb::{Entry, EntryType};
use kvorum_api::{LogIndex, MemberId, Term};
use kvorum_disk::database_file::{DatabaseFile, Format};
use kvorum_disk::directory::MemberPaths;
use kvorum_disk::directory::pair::UnfitLog;
use kvorum_disk::{Generation, MemberFiles};
use kvorum_node::restart;
use kvorum_start::log::{self, JudgedLog, StoredDatabase, UnusableLog};
use kvorum_store::{Backend, Effects, Position, ReplyTo, StoreConfig, Writer, decode_deep_request};

use super::{log_info, log_warning, to_failure};
use crate::command::Failure;

/// The stack size of the thread that applies the entries. It suffices for transactions that are nested as deeply as
/// etcd accepts.
const STACK_BYTES: usize = 64 * 1024 * 1024;

/// The committed entries in the member's log that the database in `path` has not applied. Empty for a backup or a
/// database of etcd, and, after a warning, if the log cannot be used.
pub(super) fn missing_entries(path: &Path, file: &DatabaseFile) -> Vec<Entry> {
    let Format::Lmdb(database) = &file.format else { return Vec::new() };
    read_log(file, database).unwrap_or_else(|reason| {
        let message = "cannot read the member's log. If the member was killed, this database lacks its last writes, by \
                       default those of up to 5 seconds. To include them, name the database in a data directory that \
                       has the log, or a link to it, as member/wal";
        log_warning(message, &[("path", path.display().to_string()), ("error", reason.to_string())]);
        Vec::new()
    })
}

/// Opens the store on `backend` and applies the entries, without committing them to `backend`. Membership changes and
/// updates of member attributes are skipped.
pub(super) fn open_store(backend: Arc<dyn Backend>, entries: &[Entry]) -> Result<Writer, Failure> {
    let config = StoreConfig {
        member_id: MemberId(0),
        value_budget_bytes: 0,
        quota_bytes: None,
        lease_ttl_seconds_min: 1,
        lease_checkpoint_persist: false,
        learners_max: 1,
    };
    let (mut writer, _, _) = kvorum_store::open(config, backend).map_err(|error| to_failure(&error))?;
    let applied = std::thread::scope(|scope| {
        let apply_all = || entries.iter().try_for_each(|entry| apply(&mut writer, entry));
        let thread = std::thread::Builder::new().stack_size(STACK_BYTES).spawn_scoped(scope, apply_all);
        thread.map_err(|error| error.to_string())?.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    });
    applied.map(|()| writer).map_err(|reason| Failure {
        detail: "To use the database without the member's log, copy data.mdb to another folder and name the copy."
            .to_owned(),
        ..to_failure(&reason)
    })
}

/// Applies the entries to a database that is being restored, and commits the result to that database.
pub(super) fn commit_entries(database: Generation, entries: &[Entry]) -> Result<Generation, Failure> {
    if entries.is_empty() {
        return Ok(database);
    }
    let database = Arc::new(database);
    let mut store = open_store(Arc::clone(&database) as _, entries)?;
    let changes = store.take_commit().expect("entries were applied");
    database.commit(&changes).map_err(|error| to_failure(&error))?;
    let fields = [("entries", entries.len().to_string()), ("revision", store.revision().to_string())];
    log_info("applied the entries that were only in the member's log", &fields);
    drop(store);
    Ok(Arc::into_inner(database).expect("the store is closed"))
}

/// Why no write-ahead log can be replayed onto a database.
#[derive(Debug, thiserror::Error)]
pub(super) enum NoLog {
    #[error("the file is a copy, not the database that a member would start from")]
    Copy,
    #[error(transparent)]
    Refused(#[from] UnusableLog),
}

/// Fails if a starting member would refuse to replay the write-ahead log in `places` onto `database`.
pub(super) fn check_log(places: &MemberPaths, database: &Generation, is_received: bool) -> Result<(), UnusableLog> {
    let files = MemberFiles::real(places.clone());
    Ok(aligned_log(&files, database, is_received)?.pair.check(&files)?)
}

fn read_log(file: &DatabaseFile, database: &Generation) -> Result<Vec<Entry>, NoLog> {
    let (places, live) = file.member.as_ref().ok_or(NoLog::Copy)?;
    let files = MemberFiles::real(places.clone());
    let JudgedLog { log, pair, .. } = aligned_log(&files, database, live.is_received)?;
    match pair.check(&files) {
        Err(UnfitLog::LostEntries { stored, last }) => {
            let message = "the member's log is damaged, or an older copy: writes that were acknowledged are missing";
            log_warning(message, &[("last-index", last.to_string()), ("stored-index", stored.to_string())]);
        }
        checked => checked.map_err(UnusableLog::from)?,
    }
    Ok(log.into_committed(pair.owner, pair.applied))
}

fn aligned_log(files: &MemberFiles, database: &Generation, is_received: bool) -> Result<JudgedLog, UnusableLog> {
    let database = StoredDatabase { position: Some(restart::read_position(database)?), is_received };
    Ok(log::align(files, kvorum_disk::inspect(files, database.applied())?, &database, true)?)
}

fn apply(writer: &mut Writer, entry: &Entry) -> Result<(), String> {
    let position = Position { index: LogIndex(entry.index()), term: Term(entry.term()) };
    let data = entry.data.as_ref().filter(|data| entry.r#type() == EntryType::EntryNormal && !data.is_empty());
    let request = data.map(decode_deep_request).transpose();
    let request = request.map_err(|error| format!("cannot apply entry {}: {error}", position.index))?;
    match request.filter(|request| request.cluster_member_attr_set.is_none()) {
        // A request that is refused here was also refused by the member.
        Some(request) => {
            let applied = writer.apply(position, &request, ReplyTo::Nobody, &mut Effects::default());
            applied.map(drop).map_err(|failure| failure.to_string())
        }
        None => {
            writer.apply_empty(position);
            Ok(())
        }
    }
}
