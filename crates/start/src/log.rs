//! Checks that a member's write-ahead log fits its database and its flags. Nothing here changes a file.

use std::sync::Arc;

use kvorum_api::LogIndex;
use kvorum_cluster::flags::{self, FlagsDiffer};
use kvorum_cluster::verdict::{Data, Disk, REMOVED};
use kvorum_config::Config;
use kvorum_disk::directory::pair::{DatabaseAndLog, UnfitLog};
use kvorum_disk::history::HistoryFile;
use kvorum_disk::{Inspected, RealFileSystem, ReopenError, wal};
use kvorum_node::{RecoveredLog, RecoveryError};
use kvorum_store::{Backend, OpenError, Restored};

/// The contents of a write-ahead log that was checked to continue where its database ends.
pub struct JudgedLog {
    pub log: RecoveredLog,
    /// The log as it is on disk. Set only if the database is a snapshot from the leader that the log may not record
    /// yet; `log` then already begins after that snapshot.
    pub before_received: Option<RecoveredLog>,
    /// The index of the newest snapshot that the log records.
    pub newest_snapshot: LogIndex,
    /// The cluster id, this member's id and the member list, from which the start decides whether it may use these
    /// data.
    pub data: Data,
    pub warnings: Vec<Warning>,
}

impl JudgedLog {
    /// Describes these data for the decision whether the member may start, for the case that the database beside this
    /// log is etcd's and must be converted.
    pub fn evidence_of_etcd(&self) -> Disk {
        Disk::Data(Data { needs_conversion: true, ..self.data.clone() })
    }
}

/// What the operator should know about a member that starts.
#[derive(Debug, thiserror::Error)]
pub enum Warning {
    #[error(
        "the database is older than the log: it holds entries up to {applied}, but held those up to {snapshot} before. \
         The member catches up from its log. Unless the database was replaced, check --data-dir, and that the disk \
         honours syncs"
    )]
    OlderDatabase { applied: LogIndex, snapshot: LogIndex },
    #[error("{REMOVED}")]
    Removed,
    #[error(
        "the flags describe another cluster than the data, which decide: {0}. Wrong --data-dir? After a restore \
         without this member's --name, --initial-cluster and --initial-advertise-peer-urls, restore again with them"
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
}

impl Refusal {
    /// Whether a damaged or outdated file of the member would explain the refusal. Otherwise an operator has paired the
    /// wrong files, and must choose.
    pub fn is_loss(&self) -> bool {
        use RecoveryError::{Mismatch, OtherTerm, Unreadable};
        matches!(
            self,
            Self::Recovery(Mismatch { .. } | OtherTerm { .. } | Unreadable(_))
                | Self::Unfit(UnfitLog::LostEntries { .. } | UnfitLog::OtherLog(_))
        )
    }
}

/// Checks that the log belongs to the database and has lost no entries, and aligns it with the database in memory.
///
/// `restored` is the database's position. `is_received` says that the database is a snapshot from the leader, whose
/// installation a crash may have interrupted.
pub fn judge(
    config: &Config,
    inspected: Inspected,
    restored: &Restored,
    is_received: bool,
) -> Result<JudgedLog, Refusal> {
    let places = config.member_paths();
    let Inspected { mut recovered, snapshot: newest_snapshot, conf_state } = inspected;
    let own_id = recovered.metadata.node_id;
    let applied = restored.consistent_index;
    let mut log = RecoveredLog {
        hard_state: recovered.hard_state,
        snapshot: newest_snapshot,
        conf_state,
        entries: std::mem::take(&mut recovered.entries),
    };

    // Align the log with the database. A database that is older than the log's last snapshot needs earlier entries.
    let before_received = is_received.then(|| log.clone());
    if is_received {
        log.reset_to_backend(restored)?;
    }
    let snapshot = log.snapshot.index;
    log.continue_backend(own_id, restored, || wal::read_since(&RealFileSystem, &places.wal, applied))?;
    log.adopt_saved_commit(&HistoryFile::new(Arc::new(RealFileSystem), &places.member).read().unwrap_or_default());

    // Look for lost entries. The only voter commits an entry only after it has synced it.
    let commits_what_is_synced = log.is_only_voter(own_id, applied) && !config.files.unsafe_no_fsync;
    let pair = DatabaseAndLog {
        owner: own_id,
        applied,
        last: log.last_index(),
        synced: recovered.synced_index(commits_what_is_synced),
        commits_what_is_synced,
        has_run: log.has_run(),
        ends_in_bootstrap: log.ends_in_bootstrap(restored),
    };
    match pair.check(&places) {
        Err(UnfitLog::LostEntries { .. }) if config.cluster.force_new_cluster => {}
        checked => checked?,
    }

    // The flags are compared with the newest member list, which includes the changes that are only in the log.
    let membership = flags::after_changes(&restored.membership, log.changes_after(applied));
    let mut warnings = Vec::from_iter((applied < snapshot).then_some(Warning::OlderDatabase { applied, snapshot }));
    warnings.extend(restored.membership.removed.contains(&own_id).then_some(Warning::Removed));
    // With discovery, `--initial-cluster` is empty, and there is nothing to compare.
    if !config.cluster.initial_cluster.is_empty() {
        warnings.extend(flags::compare(&config.initial_cluster(), own_id, &membership).err().map(Warning::from));
    }

    let data = Data {
        cluster_id: recovered.metadata.cluster_id,
        member_id: own_id,
        members: membership.members,
        // A removal that is only in the log may not be committed.
        removed: restored.membership.removed.clone(),
        needs_conversion: false,
    };
    Ok(JudgedLog { log, before_received, newest_snapshot: newest_snapshot.index, data, warnings })
}

/// Checks the log beside a database of etcd, as the start will after the conversion. Takes no lock.
pub fn check_etcd_log(config: &Config, database: &dyn Backend) -> Result<JudgedLog, Refusal> {
    let restored = kvorum_node::restart::read_position(database)?;
    judge(config, kvorum_disk::inspect(&config.member_paths(), restored.consistent_index)?, &restored, false)
}
