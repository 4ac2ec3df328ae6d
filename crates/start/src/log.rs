//! Checks that a member's write-ahead log fits its database. A start, `kvorum --check`, the tools and the simulator all
//! decide that here. Nothing here changes a file.

use std::sync::Arc;

use kvorum_api::LogIndex;
use kvorum_cluster::flags;
use kvorum_cluster::verdict::Data;
use kvorum_disk::directory::pair::{DatabaseAndLog, UnfitLog};
use kvorum_disk::history::HistoryFile;
use kvorum_disk::{Inspected, MemberFiles, ReopenError, wal};
use kvorum_node::{RecoveredLog, RecoveryError};
use kvorum_store::{Membership, OpenError, Restored};

use crate::settings::Settings;

/// What a log is compared with.
#[derive(Clone, Default)]
pub struct StoredDatabase {
    /// `None` if the member has no database.
    pub position: Option<Restored>,
    /// The database is a snapshot from the leader, whose installation a crash may have interrupted.
    pub is_received: bool,
}

impl StoredDatabase {
    pub fn applied(&self) -> LogIndex {
        self.position.as_ref().map_or(LogIndex(0), |position| position.consistent_index)
    }
}

/// The contents of a write-ahead log that continues where its database ends.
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
    /// The newest member list, with the changes and removals that are only in the log.
    pub membership: Arc<Membership>,
    /// The database's last entry, and the snapshot after it, if the database has gone back behind that snapshot.
    pub setback: Option<(LogIndex, LogIndex)>,
    /// What shows whether the log belongs to the data directory, and has lost no entries.
    pub pair: DatabaseAndLog,
}

/// Why a member cannot start with its log.
#[derive(Debug, thiserror::Error)]
pub enum UnusableLog {
    #[error(transparent)]
    Database(#[from] OpenError),
    #[error(transparent)]
    Log(#[from] ReopenError),
    #[error(transparent)]
    Recovery(#[from] RecoveryError),
    #[error(transparent)]
    Unfit(#[from] UnfitLog),
}

impl UnusableLog {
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
/// `--force-new-cluster` accepts lost entries.
pub fn judge(
    files: &MemberFiles,
    settings: &Settings,
    inspected: Inspected,
    database: &StoredDatabase,
) -> Result<JudgedLog, UnusableLog> {
    let judged = align(files, inspected, database, settings.syncs_log)?;
    match judged.pair.check(files) {
        Err(UnfitLog::LostEntries { .. }) if settings.flags.is_forced => {}
        checked => checked?,
    }
    Ok(judged)
}

/// Makes the log continue from the database, in memory. The caller must still check the result's `pair`. `was_synced`
/// says that the member has synced its log, as it does without `--unsafe-no-fsync`.
pub fn align(
    files: &MemberFiles,
    inspected: Inspected,
    database: &StoredDatabase,
    was_synced: bool,
) -> Result<JudgedLog, RecoveryError> {
    let Inspected { mut recovered, snapshot: newest_snapshot, conf_state } = inspected;
    let restored = &database.position.clone().unwrap_or_default();
    let own_id = recovered.metadata.node_id;
    let applied = restored.consistent_index;
    let mut log = RecoveredLog {
        hard_state: recovered.hard_state,
        snapshot: newest_snapshot,
        conf_state,
        entries: std::mem::take(&mut recovered.entries),
    };

    // A database that is older than the log's last snapshot needs earlier entries.
    let before_received = database.is_received.then(|| log.clone());
    if database.is_received {
        log.reset_to_backend(restored)?;
    }
    let setback = (applied < log.snapshot.index).then_some((applied, log.snapshot.index));
    log.continue_backend(own_id, restored, || wal::read_since(&*files.file_system, &files.places.wal, applied))?;
    log.adopt_saved_commit(&HistoryFile::of(files).read().unwrap_or_default());

    // The only voter commits an entry only after it has synced it.
    let commits_what_is_synced = was_synced && log.is_only_voter(own_id, applied);
    let pair = DatabaseAndLog {
        owner: own_id,
        applied,
        last: log.last_index(),
        synced: recovered.synced_index(commits_what_is_synced),
        commits_what_is_synced,
        has_run: log.has_run(),
        ends_in_bootstrap: log.ends_in_bootstrap(restored),
    };

    let membership = Arc::new(flags::after_changes(&restored.membership, log.changes_after(applied)));
    let data = Data {
        cluster_id: recovered.metadata.cluster_id,
        member_id: own_id,
        members: membership.members.clone(),
        // A removal that is only in the log may not be committed.
        removed: restored.membership.removed.clone(),
        last: log.last_position(),
        needs_conversion: false,
        is_just_restored: log.last_index() == applied && !restored.membership.has_served(),
    };
    Ok(JudgedLog { log, before_received, newest_snapshot: newest_snapshot.index, data, membership, setback, pair })
}
