//! Keeps a leader from spreading damage that its database, which has no checksums, cannot reveal.
//!
//! The recipient would give the damaged records valid checksums, and the two would outvote the healthy member in every
//! later comparison. So such a leader first compares its keys with those of the remaining members.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use kvorum_api::MemberId;
use kvorum_peer::{Dialer, HashKvQuestion};
use parking_lot::Mutex;

use crate::member::core::Core;
use crate::member::corruption::{Comparison, CoreView, View as _, compare_with_retries};
use crate::member::membership_changes::transfer_leadership_before_stop;

/// Raft repeats a failed transfer at once, and each comparison reads the whole database.
const REFUSAL_PAUSE: Duration = Duration::from_secs(10);

const DIFFERING_TEXT: &str = "this leader sends its database to no member, because that has no checksums, and its keys \
    differ from another member's. Compare their keys with `kvorumctl get --consistency=s`, and remove the wrong member";

pub struct DonorCheck {
    dialer: Dialer,
    /// The members whose keys differed in the last comparison with a result. They count even while they are down.
    dissenters: Mutex<BTreeSet<MemberId>>,
}

/// With whom the recipient's old keys agree, if the leader and a dissenter differ in them.
#[derive(PartialEq, Eq)]
enum Agreement {
    Leader,
    Dissenter,
}

impl DonorCheck {
    pub fn new(dialer: Dialer) -> Self {
        Self { dialer, dissenters: Mutex::default() }
    }

    /// Fails while another member is known to have different keys, and none confirms the leader's. If nothing is known,
    /// the transfer goes ahead, because the cluster may need the recipient for its quorum. Blocks.
    pub(super) fn run(&self, core: &Arc<Core>, recipient: MemberId) -> Result<(), String> {
        let mut stop = core.lifecycle.watch_stop();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.map_err(|error| error.to_string())?.block_on(async {
            tokio::select! {
                checked = self.check(core, recipient) => checked,
                _ = stop.wait_for(|stopping| *stopping) => Err("this member is stopping".to_owned()),
            }
        })
    }

    async fn check(&self, core: &Arc<Core>, recipient: MemberId) -> Result<(), String> {
        let view = CoreView::new(core, &self.dialer, core.config.request_timeout).without(recipient);
        let witnesses = view.linearize_peers().await;
        let outcome = if witnesses.is_empty() { Comparison::Unknown } else { compare_with_retries(&view).await };
        match outcome {
            Comparison::Equal => self.dissenters.lock().clear(),
            Comparison::Different => self.dissenters.lock().extend(witnesses),
            Comparison::Unknown => {}
        }

        let membership = core.reader.members();
        let dissenters = self.dissenters.lock().clone();
        let Some(dissenter) = dissenters.into_iter().find(|id| membership.members.contains_key(id)) else {
            return Ok(());
        };
        let agreement = ask_recipient(core, &view, recipient, dissenter).await;
        if agreement == Some(Agreement::Leader) {
            self.dissenters.lock().clear();
            return Ok(());
        }

        tracing::error!(differing_member = membership.describe(dissenter), "{DIFFERING_TEXT}");
        if agreement == Some(Agreement::Dissenter) {
            transfer_leadership_before_stop(core);
        }
        tokio::time::sleep(REFUSAL_PAUSE).await;
        Err("no other member has confirmed this member's keys".to_owned())
    }
}

/// Lets the recipient break the tie, by the hashes at its revision. `None` if that revision is compacted, or precedes
/// the difference.
async fn ask_recipient(core: &Core, view: &CoreView, recipient: MemberId, dissenter: MemberId) -> Option<Agreement> {
    if recipient == dissenter {
        return None;
    }
    let members = &core.reader.members().members;
    let old = view.peer_hash(members.get(&recipient)?, HashKvQuestion::at(0)).await.ok()?;
    let own = view.own_hash(old.revision).await.ok().filter(|own| own.is_comparable)?;
    let other = view.peer_hash(members.get(&dissenter)?, HashKvQuestion::at(old.revision)).await.ok()?;

    let is_compacted_alike = [own.compact_revision, other.compact_revision] == [old.compact_revision; 2];
    match (own.hash == old.hash, other.hash == old.hash) {
        (true, false) if is_compacted_alike => Some(Agreement::Leader),
        (false, true) if is_compacted_alike => Some(Agreement::Dissenter),
        _ => None,
    }
}
