//! Checks that a new member, which has built its database by replaying the log, has the same keys as its peers.
//!
//! A leader may send its whole log instead of its database. If etcd or an earlier release has applied those entries,
//! this version need not apply them alike. So a member that has joined without a database compares its keys with a
//! peer's before it publishes its name. Until then it serves no client, raises no alarm, and passes nothing to a peer
//! or the archive. The missing name tells a later start, and the other members, that the comparison is still due.
//!
//! A member whose keys differ keeps running, and votes if it is a voter. Its log is sound, and the cluster may need its
//! vote at any time: another voter may fail, and an operator may promote a learner.
//!
//! The comparison covers neither roles nor leases, and founders skip it. If the keys differ, either side may be wrong.
//! A member that restarts as the only voter serves its keys without a comparison, and logs a warning.

use std::sync::Arc;
use std::time::{Duration, Instant};

use kvorum_api::EtcdError;
use kvorum_api::etcdserverpb::InternalRaftRequest;
use kvorum_base::repeats::RepeatLimit;
use kvorum_cluster::start_mark::has_published;
use kvorum_peer::Dialer;
use kvorum_store::Member;

use crate::core::Core;
use crate::core::own_files::{CHECK_INTERVAL, REMINDER_INTERVAL};
use crate::forwarding::membership_changes;
use crate::integrity::corruption::{Comparison, CoreView, compare_with_peers};
use crate::integrity::repair::Pauses;

const REPLAYED_DIFFERENTLY: &str = "this new member got other data from the leader's log than the other members have. \
    Either this version applies an entry differently, or their databases are damaged";

const REPLAYED_DIFFERENTLY_HINT: &str =
    "finish the migration or upgrade of the others, and then run `kvorumctl member replace` for this member";

const WAITING_TEXT: &str = "this new member serves no clients until it has compared the hash of its keys with another \
    member's. If this line repeats, check that the other members are healthy and reachable";

const DIFFERING_TEXT: &str = "this member serves no clients, because its keys differ from the other members'. It keeps \
    running, because the cluster may need its vote";

pub const UNCONFIRMED_TEXT: &str = "no other member has confirmed the data of this new member yet";

const CONFIRMATION_CHECK: Duration = Duration::from_millis(50);

/// Whether this member has joined by replaying the log, and has not published its name yet. Founders have their names
/// from the start. A member with an empty `--name` has only its client URLs to publish.
pub fn is_unconfirmed(core: &Core) -> bool {
    let is_new = |own: &Member| own.name.is_empty() && !(core.config.name.is_empty() && has_published(own));
    !core.backend.has_received_database()
        && core.reader.members().members.get(&core.config.member_id).is_none_or(is_new)
}

/// Compares the hash of this member's keys with its peers' until one matches, or the leader has sent a database
/// snapshot. The member must have caught up with the leader.
pub async fn compare_until_confirmed(core: &Arc<Core>, dialer: &Dialer) {
    let view = CoreView::new(core, dialer, core.config.request_timeout);
    let waits = RepeatLimit::per_minute(1);
    let mut pauses = Pauses::default();
    while is_unconfirmed(core) {
        match compare_with_peers(&view).await {
            Comparison::Equal => break,
            Comparison::Different | Comparison::Outvoted => {
                tracing::error!(error = REPLAYED_DIFFERENTLY, hint = REPLAYED_DIFFERENTLY_HINT, "{DIFFERING_TEXT}");
                keep_handing_over(core).await;
            }
            Comparison::Unknown => {
                waits.report(|_| tracing::info!("{WAITING_TEXT}"));
                tokio::time::sleep(pauses.take()).await;
            }
        }
    }
    core.raft().end_retirement();
}

/// Returns once [`compare_until_confirmed`] has succeeded, or was not needed.
pub async fn until_confirmed(core: &Core) {
    while is_unconfirmed(core) {
        tokio::time::sleep(CONFIRMATION_CHECK).await;
    }
}

/// Warns at the start of a cluster's only voter if no peer has confirmed its keys. It serves them anyway.
pub fn warn_if_unconfirmed(core: &Core) {
    if is_unconfirmed(core) {
        tracing::warn!(
            "this member is the only voter, so it serves its keys although no other member has confirmed them"
        );
    }
}

/// Publishes this member's client URLs without its name, unless it is confirmed. `attributes` is the request that
/// publishes both. The URLs show that the member has run, and so may have acknowledged writes: after the loss of its
/// disk, it must not join again under its id.
pub async fn publish_client_urls(core: &Core, attributes: &InternalRaftRequest) -> Result<(), EtcdError> {
    let has_started = core.reader.members().members.get(&core.config.member_id).is_some_and(has_published);
    if has_started || core.config.name.is_empty() || !is_unconfirmed(core) {
        return Ok(());
    }

    let mut request = attributes.clone();
    if let Some(published) = request.cluster_member_attr_set.as_mut().and_then(|set| set.member_attributes.as_mut()) {
        published.name.clear();
    }
    // If the leader sends a database snapshot that includes this proposal's entry, the proposal gets no reply. Such a
    // snapshot makes the comparison unnecessary, so stop waiting then.
    tokio::select! {
        proposed = core.propose(request) => proposed.map(drop),
        () = until_confirmed(core) => Ok(()),
    }
}

/// Hands over the leadership whenever this member has it, until the next comparison is due.
async fn keep_handing_over(core: &Arc<Core>) {
    let began = Instant::now();
    while began.elapsed() < REMINDER_INTERVAL && is_unconfirmed(core) {
        let core = Arc::clone(core);
        drop(tokio::task::spawn_blocking(move || membership_changes::transfer_leadership_before_stop(&core)).await);
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}
