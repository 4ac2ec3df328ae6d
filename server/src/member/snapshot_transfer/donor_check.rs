//! Keeps a leader from spreading damage that its database, which has no checksums, cannot reveal.
//!
//! The recipient would give the damaged records valid checksums, and the two would outvote the healthy member in every
//! later comparison. So such a leader first compares its keys with those of the remaining members.

use std::sync::Arc;
use std::time::Duration;

use kvorum_api::MemberId;
use kvorum_peer::Dialer;

use crate::member::core::Core;
use crate::member::corruption::{Comparison, CoreView, View as _, compare_with_retries};

/// Raft repeats a failed transfer at once, and each comparison reads the whole database.
const REFUSAL_PAUSE: Duration = Duration::from_secs(10);

const DIFFERING_TEXT: &str = "this leader sends its database to no member, because that has no checksums, and other \
    keys than the remaining members have. Find out whose keys are wrong, and remove that member";

/// Fails if another member has different keys, and none has the same. If no comparison is possible, the transfer goes
/// ahead, because the cluster may need the recipient for its quorum. Blocks.
pub(super) fn check(core: &Arc<Core>, dialer: &Dialer, recipient: MemberId) -> Result<(), String> {
    let view = CoreView::new(core, dialer, core.config.request_timeout).without(recipient);
    let compare = async {
        if view.linearize_peers().await.is_empty() || compare_with_retries(&view).await != Comparison::Different {
            return Ok(());
        }
        tracing::error!("{DIFFERING_TEXT}");
        tokio::time::sleep(REFUSAL_PAUSE).await;
        Err("no other member has confirmed this member's keys".to_owned())
    };

    let mut stop = core.lifecycle.watch_stop();
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(|error| error.to_string())?;
    runtime.block_on(async {
        tokio::select! {
            compared = compare => compared,
            _ = stop.wait_for(|stopping| *stopping) => Err("this member is stopping".to_owned()),
        }
    })
}
