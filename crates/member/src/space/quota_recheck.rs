//! Decides whether to raise the NOSPACE alarm when this member exceeds its quota with a write that a client sent to
//! another member.
//!
//! The write may be old. A member that replays a long log, after a repair or a lag, applies writes faster than it
//! compacts, and also passes through times at which the cluster was full. An alarm for that would stop the writes of
//! the whole cluster. So the member first catches up, and then looks at its size again.

use kvorum_api::EtcdError;

use crate::core::{Core, Waiter};

/// Makes each check that an applied entry has requested, until the task is dropped.
pub async fn recheck_quota(core: &Core) {
    let alarm = &core.quota_alarm;
    loop {
        alarm.until_recheck_requested().await;
        while catch_up(core).await.is_err() {
            tokio::time::sleep(core.config.cluster.heartbeat_interval).await;
        }

        alarm.end_recheck();
        if !core.quota().has_room(alarm.refused_bytes().max(1)) {
            core.propose_own(core.no_space_request(), Waiter::Nobody);
        }
    }
}

/// Waits until the size of the database reflects all writes and compactions that the cluster has committed so far.
async fn catch_up(core: &Core) -> Result<(), EtcdError> {
    core.linearize().await?;
    core.backend.wait_for_compaction(|| core.is_stopping()).await?;
    core.backend.wait_for_commit(|| core.is_stopping()).await
}
