//! Judges a member's log against its database and its flags. A start and `kvorum --check` both call [`reconcile`], and differ
//! only in how they open the files.

use std::sync::Arc;

use kvorum_api::{LogIndex, MemberId};
use kvorum_cluster::flags::{self, FlagsDiffer};
use kvorum_config::Config;
use kvorum_disk::directory::MemberPaths;
use kvorum_disk::directory::log_id::{self, OtherLog};
use kvorum_disk::history::HistoryFile;
use kvorum_disk::{Inspected, RealFileSystem, ReopenError, WalMetadata, wal};
use kvorum_node::bootstrap::BOOTSTRAP_TERM;
use kvorum_node::{RecoveredLog, RecoveryError};
use kvorum_store::{Backend, OpenError, Restored};

/// What the operator should know about a member that starts.
#[derive(Debug, thiserror::Error)]
pub enum Warning {
    #[error(
        "the database is older than the log: it holds entries up to {applied}, but held those up to {snapshot} before. The \
         member catches up from its log. Unless the database was replaced, check --data-dir, and that the disk honours syncs"
    )]
    OlderDatabase { applied: LogIndex, snapshot: LogIndex },
    #[error(
        "this member was removed from its cluster, so it cannot serve. To use this machine again, run `kvorumctl member add`, \
         and start it on an empty data directory"
    )]
    Removed,
    #[error(
        "the flags describe another cluster than the data, which decide: {0}. Wrong --data-dir? After a restore without \
         this member's --name, --initial-cluster and --initial-advertise-peer-urls, restore again with them"
    )]
    Flags(#[from] FlagsDiffer),
}

/// Why a member cannot start with its log.
#[derive(Debug, thiserror::Error)]
pub enum Refusal {
    #[error(transparent)]
    Database(#[from] OpenError),
    #[error(transparent)]
    Log(#[from] ReopenError),
    #[error(transparent)]
    Recovery(#[from] RecoveryError),
    #[error(transparent)]
    OtherLog(#[from] OtherLog),
    #[error(
        "database and write-ahead log may not belong together: the database was restored, and the data directory has another log \
         than --wal-dir. If --wal-dir is from before the restore, empty it, and move the files of member/wal there. If it began \
         as a copy of them, remove member/wal"
    )]
    TwoLogs,
    #[error(
        "data loss: this member had stored log entries up to {stored}, but its log ends at {last}: the log is damaged, or an older \
         copy. Remove this member from its cluster, add it again, and start it on an empty data directory. If it is the only \
         member, restore a backup, or accept the loss with --force-new-cluster"
    )]
    LostEntries { stored: LogIndex, last: LogIndex },
    /// Ids of removed members are never reused, so a removed member cannot continue with its log.
    #[error(
        "--force-new-cluster: this member was removed from its cluster and cannot continue under its id. To use its data, \
         create a new cluster from them with `kvorumutl snapshot restore DATA-DIR/member/snap/db --skip-hash-check`"
    )]
    RemovedIsForced,
}

/// Makes the log continue the database. Writes nothing.
pub fn reconcile(
    config: &Config,
    metadata: WalMetadata,
    log: &mut RecoveredLog,
    restored: &Restored,
) -> Result<Vec<Warning>, Refusal> {
    let places = config.member_paths();
    let own_id = metadata.node_id;
    let is_removed = restored.membership.removed.contains(&own_id);
    if config.cluster.force_new_cluster && is_removed {
        return Err(Refusal::RemovedIsForced);
    }
    let applied = restored.consistent_index;
    let snapshot = log.snapshot.index;
    log.continue_backend(own_id, restored, || wal::read_since(&RealFileSystem, &places.wal, applied))?;
    // An empty database fits any log that is complete.
    if applied > LogIndex(0) {
        log_id::check(&places)?;
    }
    let has_run = log.hard_state.term > BOOTSTRAP_TERM;
    if has_run && log.ends_in_bootstrap(restored) && log_id::has_unused_log(&places) {
        return Err(Refusal::TwoLogs);
    }
    if has_run && !config.cluster.force_new_cluster {
        check_length(&places, own_id, log)?;
    }
    let mut warnings = Vec::from_iter((applied < snapshot).then_some(Warning::OlderDatabase { applied, snapshot }));
    warnings.extend(is_removed.then_some(Warning::Removed));
    // With discovery, the flags name no members.
    if !config.cluster.initial_cluster.is_empty() {
        let changes = log.changes_after(applied);
        let compared = flags::compare(&config.initial_cluster(), own_id, &restored.membership, changes);
        warnings.extend(compared.err().map(Warning::from));
    }
    Ok(warnings)
}

/// A sector of zeros in the log looks like a write that a crash has interrupted. The only member has no peer to tell it better.
fn check_length(places: &MemberPaths, own_id: MemberId, log: &RecoveredLog) -> Result<(), Refusal> {
    let history = HistoryFile::new(Arc::new(RealFileSystem), &places.member).read().unwrap_or_default();
    let own = history.confirmations.iter().find(|row| row.member_id() == own_id.0);
    let stored = LogIndex(own.map_or(0, |row| row.index()));
    let last = log.last_index();
    if stored > last { Err(Refusal::LostEntries { stored, last }) } else { Ok(()) }
}

/// What [`reconcile`] will say at the next start, with this database or without one. Changes nothing and takes no lock.
pub fn foresee(config: &Config, database: Option<&dyn Backend>, is_received: bool) -> Result<Vec<Warning>, Refusal> {
    let restored = database.map(kvorum_node::restart::read_position).transpose()?.unwrap_or_default();
    let Inspected { recovered, snapshot, conf_state } = kvorum_disk::inspect(&config.member_paths())?;
    let mut log = RecoveredLog { hard_state: recovered.hard_state, snapshot, conf_state, entries: recovered.entries };
    if is_received {
        log.reset_to_backend(&restored)?;
    }
    reconcile(config, recovered.metadata, &mut log, &restored)
}
