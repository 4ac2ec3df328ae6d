//! Judges a member's log against its database and its flags. A start and `kvorum --check` both call [`reconcile`], and differ
//! only in how they open the files.

use kvorum_api::LogIndex;
use kvorum_cluster::flags::{self, FlagsDiffer};
use kvorum_config::Config;
use kvorum_disk::directory::pair::{Pair, UnfitLog};
use kvorum_disk::{Inspected, RealFileSystem, ReopenError, WalMetadata, wal};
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
    Unfit(#[from] UnfitLog),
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
    let pair = Pair {
        owner: own_id,
        applied,
        last: log.last_index(),
        has_run: log.has_run(),
        ends_in_bootstrap: log.ends_in_bootstrap(restored),
    };
    match pair.check(&places) {
        Err(UnfitLog::LostEntries { .. }) if config.cluster.force_new_cluster => {}
        checked => checked?,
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
