//! What the operator should know about the data of a member that restarts.

use kvorum_api::LogIndex;
use kvorum_cluster::flags::{self, FlagsDiffer};
use kvorum_cluster::verdict::REMOVED;
use kvorum_config::Config;
use kvorum_start::log::JudgedLog;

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

pub fn of(config: &Config, judged: &JudgedLog) -> Vec<Warning> {
    let JudgedLog { data, membership, setback, .. } = judged;
    let mut warnings = Vec::from_iter(setback.map(|(applied, snapshot)| Warning::OlderDatabase { applied, snapshot }));
    warnings.extend(data.removed.contains(&data.member_id).then_some(Warning::Removed));
    // There is nothing to compare if `--initial-cluster` is left out, or is empty because of discovery.
    if config.cluster.is_initial_cluster_given && !config.cluster.initial_cluster.is_empty() {
        warnings.extend(flags::compare(&config.initial_cluster(), data.member_id, membership).err().map(Warning::from));
    }
    warnings
}

pub fn log_for_restart(config: &Config, judged: &JudgedLog) {
    if !config.discovery.service.endpoints.is_empty() {
        let wal_dir = config.effective_wal_dir().display().to_string();
        tracing::warn!(
            "wal-dir" = wal_dir,
            "discovery token is ignored since cluster already initialized; valid logs are found"
        );
    }
    for warning in of(config, judged) {
        tracing::warn!("{warning}");
    }
}
