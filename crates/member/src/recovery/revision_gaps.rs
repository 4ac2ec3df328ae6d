//! What a member does because etcd knows no gaps in the revisions ([`kvorum_store::Gaps`]).
//!
//! etcd would serve a watch that resumes in a gap, and its client would never learn of the lost writes. Only a
//! compaction up to the gap's end makes etcd say the same as Kvorum.

use std::time::Duration;

use kvorum_api::etcdserverpb::{CompactionRequest, InternalRaftRequest};

use crate::core::Core;

/// How often a member looks for etcd while its store has a gap. A joining member of etcd needs longer to serve.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

const NO_JUMP_TEXT: &str = "this restored cluster uses revisions a second time, because its first leader did not skip \
    them: that leader or its quorum runs etcd or an earlier release, or was restored with other flags. Watches that \
    resume can miss events. Restart all clients, or restore every member again with --bump-revision and \
    --mark-compacted";

/// Runs until the store has no gap that etcd could serve.
pub async fn run(core: &Core) {
    let (owes_jump, restored_revision) = (core.raft().owes_jump(), core.reader.revision());
    while !core.lifecycle.is_ready() {
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
    if owes_jump && core.reader.gaps().last_end() < Some(restored_revision) {
        tracing::error!("{NO_JUMP_TEXT}");
    }

    while let Some(revision) = core.reader.gaps().last_end().filter(|end| *end > core.reader.compact_revision()) {
        // A downgrade ends with etcd on these data.
        let is_etcd_near = core.peers.has_etcd() || core.reader.members().downgrade.enabled;
        if is_etcd_near && core.leader().is_some() {
            tracing::info!(revision, "compacting the history from before the restore, because etcd knows no gaps");
            let compaction = Some(CompactionRequest { revision, physical: false });
            if core.propose(InternalRaftRequest { compaction, ..InternalRaftRequest::default() }).await.is_err() {
                tokio::time::sleep(core.config.request_timeout).await;
            }
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}
