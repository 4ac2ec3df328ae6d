//! The *take-over*: converts a data directory that etcd wrote to Kvorum's format, when the member starts on it.
//! `kvorum_disk` does the work, and this module logs the progress. Other data directories are left unchanged.

use std::fs::Permissions;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::{Duration, Instant};

use kvorum_api::MemberId;
use kvorum_disk::directory::{self, DirectoryContents, MemberPaths, Settled, TakeOver, TakeOverStep};
use kvorum_disk::lmdb::LmdbOptions;
use kvorum_disk::snap::is_snapshot_name;
use kvorum_disk::wal::parse_segment_name;
use kvorum_disk::{Generation, RealFileSystem};
use kvorum_node::conf_state;
use kvorum_start::Settings;
use kvorum_store::{Received, StoreConfig};
use kvorum_telemetry::progress::{Task, TaskKind, Tasks};

use crate::start::stored_versions::check_stored_versions;
use crate::start::{StartError, etcd_data};
use kvorum_config::Config;

/// Time between two log lines about the progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// Converts the data directory if etcd wrote it. The caller holds the directory's lock.
pub fn take_over_if_etcd(config: &Config, settings: &Settings, tasks: &Tasks) -> Result<(), StartError> {
    let places = config.member_paths();

    // The last stop may have been interrupted while it converted the data back for etcd. Complete or undo that first.
    match directory::recover_give_back(&RealFileSystem, &places).map_err(failed)? {
        Settled::Nothing => {}
        Settled::Undone => {
            tracing::info!(
                "the last stop did not finish converting the data for etcd; starting with the data as it was before"
            );
        }
        Settled::EmptyDatabaseRemoved => {
            tracing::warn!("etcd was started on Kvorum's data and created an empty database, which was removed");
        }
        Settled::Completed => {
            tracing::info!("the last stop converted the data for etcd; removed Kvorum's former database");
        }
    }

    match directory::find(&places).map_err(failed)? {
        DirectoryContents::Nothing => Ok(()),
        DirectoryContents::TakenOver => {
            tracing::info!("etcd's data was taken over before the last stop; removing etcd's database");
            directory::finish(&places).map_err(failed)?;
            make_all_private(&places);
            Ok(())
        }
        DirectoryContents::Etcd => {
            let task = tasks.begin(TaskKind::TakingOver);
            let mut progress = Progress { task, began: Instant::now(), last_report: Instant::now(), total_bytes: 0 };
            directory::take_over(TakeOver {
                places: &places,
                options: LmdbOptions { unsafe_no_fsync: config.files.unsafe_no_fsync },
                check_entry: &etcd_data::check_entry,
                check_log: &|database| Ok(etcd_data::check_log(config, settings, database).map(drop)?),
                conf_state_json: &conf_state::to_json,
                check_store: &|generation| {
                    check_stored_versions(generation, &places.database()).map_err(|error| error.to_string())?;
                    check_store(config, generation).map(drop).map_err(|error| error.to_string())
                },
                progress: &mut |step| progress.report(step),
            })
            .map_err(failed)?;
            make_all_private(&places);
            Ok(())
        }
    }
}

fn failed(error: impl std::fmt::Display) -> StartError {
    etcd_data::refusal(error).into()
}

/// Logs the steps of a take-over.
struct Progress {
    task: Task,
    began: Instant,
    last_report: Instant,
    total_bytes: u64,
}

impl Progress {
    fn report(&mut self, step: TakeOverStep) {
        match step {
            TakeOverStep::Begun { database, bytes } => {
                self.total_bytes = bytes;
                tracing::info!(path = %database.display(), bytes, "taking over the data of etcd");
            }
            TakeOverStep::Copied { bytes } => {
                self.task.record(bytes, self.total_bytes);
                if self.last_report.elapsed() >= PROGRESS_INTERVAL {
                    self.last_report = Instant::now();
                    tracing::info!(bytes, of = self.total_bytes, "taking over: copying");
                }
            }
            TakeOverStep::Prepared => tracing::info!("taking over: the copy is complete and verified"),
            TakeOverStep::Switched => tracing::info!("taking over: removing etcd's database"),
            TakeOverStep::Removed => tracing::info!(took = ?self.began.elapsed(), "took over the data of etcd"),
        }
    }
}

/// Removes other users' access to files that etcd wrote (it makes `.snap` files readable for everyone). A failure is
/// only logged, because their directories are private.
fn make_all_private(places: &MemberPaths) {
    for folder in [&places.snapshots(), &places.wal] {
        if let Err(error) = make_private(folder) {
            tracing::warn!(
                path = %folder.display(),
                error = %error,
                "cannot restrict the permissions of files that etcd wrote: other users can read them"
            );
        }
    }
}

/// Makes the snapshot files and log segments in `folder` private. Other files are skipped, because the folder may be
/// the root of a volume that holds unrelated files.
fn make_private(folder: &Path) -> io::Result<()> {
    for entry in std::fs::read_dir(folder)? {
        let entry = entry?;
        let name = entry.file_name();
        let name = name.to_string_lossy();
        let name = name.strip_suffix(".broken").unwrap_or(&name);
        if !is_snapshot_name(name) && parse_segment_name(name).is_none() {
            continue;
        }

        let metadata = entry.metadata()?;
        if metadata.is_file() && metadata.permissions().mode() & 0o077 != 0 {
            std::fs::set_permissions(entry.path(), Permissions::from_mode(0o600))?;
        }
    }
    Ok(())
}

/// Checks that the store can be loaded from this database, by reading all of it as the start will.
pub(super) fn check_store(config: &Config, generation: &Generation) -> Result<Received, kvorum_store::OpenError> {
    let store = StoreConfig {
        member_id: MemberId(0),
        value_budget_bytes: 0,
        quota_bytes: None,
        lease_ttl_seconds_min: 1,
        lease_checkpoint_persist: config.feature_gates.lease_checkpoint_persist,
        learners_max: usize::MAX,
    };
    Received::read(&store, generation)
}
