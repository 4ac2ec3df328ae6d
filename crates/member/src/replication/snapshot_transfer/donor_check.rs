//! Keeps a leader from spreading damage that no checksum can reveal, because its database has none, or has them from a
//! take-over that no other member has confirmed.
//!
//! The recipient would give the damaged records valid checksums, and the two would outvote the healthy member in every
//! later comparison. So such a leader first compares its keys with those of the remaining members.
//!
//! If one member stands against another, nobody knows which is damaged, and the recipient waits for an operator. The
//! quorum does not need the recipient: if the other member falls silent, nobody contradicts the leader any more.

use std::sync::Arc;
use std::time::Duration;

use kvorum_api::MemberId;
use kvorum_peer::{Dialer, HashKvQuestion};

use crate::core::Core;
use crate::forwarding::membership_changes::transfer_leadership_before_stop;
use crate::integrity::corruption::{Comparison, CoreView, View as _, compare_with_retries};

/// Raft repeats a failed transfer at once, and each comparison reads the whole database.
const REFUSAL_PAUSE: Duration = Duration::from_secs(10);

/// With whom a third member's keys agree, if the leader and a dissenter differ in them.
#[derive(PartialEq, Eq)]
enum Agreement {
    Leader,
    Dissenter,
}

/// Fails if the leader must not send its database to `recipient`. Blocks.
pub(super) fn run(core: &Arc<Core>, dialer: &Dialer, recipient: MemberId) -> Result<(), String> {
    core.lifecycle.block_on(check(core, dialer, recipient)).map_err(|error| error.to_string())?
}

async fn check(core: &Arc<Core>, dialer: &Dialer, recipient: MemberId) -> Result<(), String> {
    let view = CoreView::new(core, dialer, core.config.request_timeout).without(recipient);
    let witnesses = view.linearize_peers().await;
    let Some(&witness) = witnesses.first() else { return Ok(()) };
    if matches!(compare_with_retries(&view).await, Comparison::Equal | Comparison::Unknown) {
        return Ok(());
    }

    let membership = core.reader.members();
    let mut agreement = None;
    for &third in witnesses.iter().skip(1).chain([&recipient]) {
        agreement = break_tie(core, &view, third, witness).await;
        if agreement.is_some() {
            break;
        }
    }

    let sends_database = agreement == Some(Agreement::Leader);
    tracing::error!(
        differing_member = membership.describe(witness),
        recipient = membership.describe(recipient),
        sends_database,
        hint = "compare the members' keys with `kvorumctl get --consistency=s`, and replace the member whose keys are \
                wrong",
        "this leader's database is unconfirmed, and its keys differ from another member's"
    );
    if sends_database {
        return Ok(());
    }

    if agreement == Some(Agreement::Dissenter) {
        transfer_leadership_before_stop(core);
    }
    tokio::time::sleep(REFUSAL_PAUSE).await;
    Err("no other member has confirmed this member's keys".to_owned())
}

/// Lets a third member break the tie, by the hashes at its revision. `None` if that revision is compacted, or precedes
/// the difference.
async fn break_tie(core: &Core, view: &CoreView, third: MemberId, dissenter: MemberId) -> Option<Agreement> {
    let members = &core.reader.members().members;
    let old = view.peer_hash(members.get(&third)?, HashKvQuestion::at(0)).await.ok()?;
    let own = view.own_hash(old.revision).await.ok().filter(|own| own.is_comparable)?;
    let other = view.peer_hash(members.get(&dissenter)?, HashKvQuestion::at(old.revision)).await.ok()?;

    let is_compacted_alike = old.is_compacted_like(&own) && other.is_compacted_like(&own);
    match (own.hash == old.hash, other.hash == old.hash) {
        (true, false) if is_compacted_alike => Some(Agreement::Leader),
        (false, true) if is_compacted_alike => Some(Agreement::Dissenter),
        _ => None,
    }
}
