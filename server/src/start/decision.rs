//! Obtains the *verdict*: the decision whether the member may start on its disk. No file changes before it, so a
//! refused start leaves the data directory as it was.
//!
//! If the verdict is that the member has lost data, `--auto-repair` turns the refusal into a repair. That moves files
//! aside, and ends with a disk on which the member may start.

use kvorum_cluster::bootstrap::BootstrapPlan;
use kvorum_cluster::repair::Stage;
use kvorum_cluster::rollback::Note;
use kvorum_cluster::verdict::Disk;
use kvorum_config::Config;
use kvorum_disk::{LmdbBackend, RealFileSystem, create_durable_directories};
use kvorum_telemetry::progress::Tasks;

use crate::member::data_loss;
use crate::member::folder_lock::FolderLock;
use crate::member::misplaced_data::Inquiry;
use crate::start::folders::{left_by_repairs, misplaced_logs, warn_of_permissions};
use crate::start::inquiry::{self, Network};
use crate::start::stored_data::{self, OwnData, StoredData};
use crate::start::{DataFault, StartError, repair, rollback};

/// The result of the checks that have allowed this member to start, with what they read from the files.
pub struct Allowed {
    pub stored: StoredData,
    /// Whether a member with an empty disk founds or joins a cluster, and with which ids. `None` for a restart.
    pub plan: Option<BootstrapPlan>,
    pub inquiry: Inquiry,
}

/// Locks the data directory, examines its files, and asks other members if the files cannot decide the start. Fails
/// unless the evidence shows that the member may start. The lock is `None` if the directory does not exist yet.
pub fn obtain_verdict(
    config: &Config,
    network: &Network<'_>,
    tasks: &Tasks,
) -> Result<(Option<FolderLock>, Allowed), StartError> {
    let data_dir = &config.files.data_dir;
    let lock = match std::fs::metadata(data_dir) {
        Ok(metadata) if metadata.is_dir() => Some(FolderLock::take(data_dir).map_err(StartError::of)?),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => None,
        // The path is a file, or cannot be read. Creating the directory fails then, with an error that names the cause.
        _ => Some(create_and_lock(config)?),
    };
    warn_of_folders(config);
    if let Some(url) = config.unheard_peer_url().filter(|_| config.cluster.is_initial_cluster_given) {
        tracing::warn!(
            for_why = false,
            advertised_peer_url = %url,
            "other members cannot connect, because this member listens only on loopback: add the advertised URL to \
             --listen-peer-urls, unless a proxy forwards it"
        );
    }

    // A repair that has begun goes on without the flag too. `--force-new-cluster` wants these data, whatever they are.
    let is_forced = config.cluster.force_new_cluster;
    let pending = repair::pending_stage(config)?.filter(|_| !is_forced);
    let may_repair = !is_forced && (config.cluster.auto_repair || pending.is_some());

    let interrupted =
        || StartError::of("an earlier start has begun to replace this member").caused_by(DataFault::Other);
    let stored = if pending == Some(Stage::Moving) { Err(interrupted()) } else { stored_data::examine(config, tasks) };
    let is_empty = matches!(stored, Ok(StoredData::Own(OwnData { log: None, .. })));
    let judged = if is_empty && pending.is_some() { Err(interrupted()) } else { judge(config, network, stored) };
    let loss = match judged {
        Err(error) if !is_empty && pending != Some(Stage::Moving) && repair::may_be_operators_choice(config) => {
            return Err(error.caused_by(None));
        }
        Err(loss) if may_repair && loss.is_repairable() => loss,
        judged => return Ok((lock, judged?)),
    };

    let lock = Some(lock.map_or_else(|| create_and_lock(config), Ok)?);
    if pending.is_none() && loss.fault == Some(DataFault::Database) && repair::discard_database(config, &loss)? {
        return Ok((lock, judge(config, network, stored_data::examine(config, tasks))?));
    }
    let plan = repair::replace(config, network, &loss, is_empty)?;
    let inquiry = inquiry::after_repair(config, network, &plan)?;
    let stored = stored_data::examine(config, tasks)?;
    Ok((lock, Allowed { stored, plan: Some(plan), inquiry }))
}

pub fn create_and_lock(config: &Config) -> Result<FolderLock, StartError> {
    let data_dir = &config.files.data_dir;
    create_durable_directories(&RealFileSystem, data_dir).map_err(|error| StartError::new("data directory", error))?;
    FolderLock::take(data_dir).map_err(StartError::of)
}

/// Decides whether the member may start with the files that were examined, or with the error in them.
fn judge(
    config: &Config,
    network: &Network<'_>,
    stored: Result<StoredData, StartError>,
) -> Result<Allowed, StartError> {
    let stored = stored?;
    let rollback = data_loss::read_rollback_note(&config.member_dir()).map_err(StartError::of)?;
    if let Some(Note::Waiting { ticket, reason }) = rollback.filter(|_| !config.cluster.force_new_cluster) {
        let StoredData::Own(OwnData { log: Some((_, log)), .. }) = &stored else { return Err(StartError::of(reason)) };
        rollback::wait_for_others(config, network, log, ticket, &reason)?;
    }

    let disk = stored.evidence();
    if matches!(disk, Disk::Empty) {
        if config.cluster.force_new_cluster {
            tracing::warn!(
                "--force-new-cluster: there are no data to continue with, so the store is empty. Wrong --data-dir?"
            );
        }
        let (plan, inquiry) = inquiry::before_first_start(config, network)?;
        return Ok(Allowed { stored, plan: Some(plan), inquiry });
    }

    let inquiry = inquiry::before_restart(config, network, disk)?;
    if !config.discovery.service.endpoints.is_empty() {
        let wal_dir = config.effective_wal_dir().display().to_string();
        tracing::warn!(
            "wal-dir" = wal_dir,
            "discovery token is ignored since cluster already initialized; valid logs are found"
        );
    }
    Ok(Allowed { stored, plan: None, inquiry })
}

fn warn_of_folders(config: &Config) {
    warn_of_permissions(&config.files.data_dir);
    for warning in misplaced_logs(config) {
        tracing::warn!("{warning}");
    }
    for path in left_by_repairs(config) {
        tracing::warn!(
            path = %path.display(),
            "this folder has the member's files from before a repair, and takes up disk space. Remove it once you have \
             checked the disk"
        );
    }
    for path in LmdbBackend::unused_folders(&config.member_paths().backend()).unwrap_or_default() {
        tracing::warn!(
            path = %path.display(),
            "this folder is not used and takes up disk space; an earlier release may have left it when a \
             defragmentation or a database transfer was interrupted. Remove it, unless it is a copy of yours"
        );
    }
}
