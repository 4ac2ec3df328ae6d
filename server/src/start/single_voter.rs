//! The only voter of a cluster needs no other member, so it elects itself during its start.

use std::time::{Duration, Instant};

use kvorum_api::etcdserverpb::InternalRaftRequest;
use kvorum_api::membershippb::ClusterVersionSetRequest;
use kvorum_base::urls::Url;
use kvorum_config::Config;
use kvorum_disk::LmdbBackend;
use kvorum_member::core::{Core, Waiter};
use kvorum_member::integrity;
use kvorum_member::storage::run_until_applied;

use crate::start::{StartError, assembly};

/// How long the only voting member of a cluster may take to become leader.
const BECOME_LEADER_TIME_MAX: Duration = Duration::from_secs(10);

/// Elects the only voter of a cluster, on the calling thread. Also applies the log, and publishes the member's name and
/// client URLs, and the cluster version if there is none yet.
pub fn become_leader(
    core: &Core,
    backend: &LmdbBackend,
    config: &Config,
    client_urls: &[Url],
) -> Result<(), StartError> {
    let began = Instant::now();
    run_until_applied(core, backend);

    while core.leader() != Some(core.config.member_id) {
        if let Some(reason) = core.lifecycle.failure() {
            return Err(StartError::of(reason));
        }
        if began.elapsed() > BECOME_LEADER_TIME_MAX {
            return Err(StartError::of(format!(
                "this member is the only voting member, but did not become leader within {BECOME_LEADER_TIME_MAX:?}: \
                 is the disk slow?"
            )));
        }
        core.raft().campaign_if_alone();
        run_until_applied(core, backend);
    }

    integrity::warn_if_unconfirmed(core);
    core.propose_own(assembly::attributes(core.config.member_id, config, client_urls), Waiter::Nobody);
    if core.reader.cluster_version().is_none() {
        let version = InternalRaftRequest {
            cluster_version_set: Some(ClusterVersionSetRequest { ver: kvorum_api::STORAGE_VERSION.to_owned() }),
            ..InternalRaftRequest::default()
        };
        core.propose_own(version, Waiter::Nobody);
    }
    run_until_applied(core, backend);
    core.lifecycle.failure().map_or(Ok(()), |reason| Err(StartError::of(reason)))
}
