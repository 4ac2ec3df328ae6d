//! Every member compares its own keys with its peers', to find wrong values whose checksums match.
//!
//! Suppose that a bit has flipped in etcd's database, which has no checksums. A take-over or a transfer gives the wrong
//! value a valid checksum. So the database stays *in doubt* until another member has the same keys, and the member
//! compares before it serves. A database of data format 1 is compared likewise, and then gets its checksums. Bad memory
//! can change a value before it gets its checksum too, so the comparison is repeated at the interval of the scrub.
//!
//! A member that two agreeing voters contradict is *outvoted*: it treats its database as damaged ([`super::damage`]).
//! It never judges another member and raises no alarm, so it cannot stop the others. In a *tie*, one member stands
//! against another, and nobody knows which is right.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use kvorum_disk::Generation;
use kvorum_peer::Dialer;

use crate::core::Core;
use crate::core::own_files::CHECK_INTERVAL;
use crate::integrity::corruption::{Comparison, CoreView, View as _, compare_with_peers};
use crate::integrity::damage::withdraw_if_damaged;

pub const COMPARISON_PENDING_TEXT: &str = "no other member has confirmed its keys yet";

const TIE_TEXT: &str = "the keys of this member differ from another member's, and no third member decides between them";

const TIE_HINT: &str = "start the members that are down. Otherwise find the member with the wrong keys, and replace \
    it. If this member serves no clients and is right, `kvorumutl discard unconfirmed --data-dir DIR` lets it serve";

/// The first regular comparison is this early, so that a member that restarts daily makes one too. It does not follow
/// the start at once, because a rolling restart keeps the other members busy.
const FIRST_CHECK_DELAY: Duration = Duration::from_secs(600);

/// The pause after a comparison without a result doubles between these limits. The longest is shorter than the hour for
/// which `kvorumctl why` shows a logged tie.
const RETRY_PAUSE_MIN: Duration = Duration::from_secs(1);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(1_800);

/// A starting member whose keys nobody contradicts serves after this many comparisons without a result. In a large
/// store, compactions may spoil every comparison for a long time.
const ATTEMPTS_BEFORE_SERVING: u32 = 5;

/// Each comparison makes the members that serve read their keys. So a starting member pauses this many times as long.
const PAUSE_PER_COMPARISON: u32 = 4;

/// Whether the checksums of this database are missing, or may cover wrong values.
pub fn needs_confirmation(database: &Generation) -> bool {
    !database.has_checksums() || database.is_in_doubt()
}

/// Whether the member has yet to make the comparison that precedes its first client.
pub fn is_comparison_pending(core: &Core) -> bool {
    !core.lifecycle.is_ready() && core.files.database().is_some_and(|database| needs_confirmation(&database))
}

/// Returns once the member may open its client ports. If it is outvoted, it has withdrawn by then. The member must have
/// caught up with the leader.
///
/// In a tie, a database in doubt waits for a third member or an operator. A database of format 1 keeps serving, as it
/// did before the upgrade, and gets no checksums.
pub async fn before_serving(core: &Arc<Core>, dialer: &Dialer) {
    let mut is_contradicted = core.files.database().is_some_and(|database| database.was_outvoted());
    for attempt in 1.. {
        if !is_comparison_pending(core) {
            return;
        }

        let began = Instant::now();
        match check(core, dialer).await {
            Comparison::Equal | Comparison::Outvoted => return,
            Comparison::Different => is_contradicted = true,
            Comparison::Unknown => {}
        }

        let is_in_doubt = core.files.database().is_some_and(|database| database.is_in_doubt());
        let waits = if is_contradicted { is_in_doubt } else { attempt < ATTEMPTS_BEFORE_SERVING };
        if !waits {
            return;
        }
        tokio::time::sleep((began.elapsed() * PAUSE_PER_COMPARISON).max(RETRY_PAUSE_MIN)).await;
    }
}

/// Compares whenever that is due, and calls `add_checksums` for a confirmed database that lacks them.
pub async fn run(core: &Arc<Core>, dialer: &Dialer, add_checksums: &impl AsyncFn()) -> Infallible {
    while !core.lifecycle.is_ready() {
        tokio::time::sleep(CHECK_INTERVAL).await;
    }

    let interval = core.config.store.scrub_interval;
    let mut pause = interval.min(FIRST_CHECK_DELAY);
    loop {
        if !core.files.database().is_some_and(|database| needs_confirmation(&database)) {
            tokio::select! {
                () = tokio::time::sleep(pause), if !interval.is_zero() => {}
                () = core.lifecycle.suspicion.notified() => {}
            }
        }
        pause = interval;

        let mut retry_pause = RETRY_PAUSE_MIN;
        while core.lifecycle.damage().is_none() && !confirm(core, dialer, add_checksums).await {
            tokio::time::sleep(retry_pause).await;
            retry_pause = (retry_pause * 2).min(RETRY_PAUSE_MAX);
        }
        if core.lifecycle.damage().is_some() {
            std::future::pending::<()>().await;
        }
    }
}

/// Returns whether the database is confirmed, and has checksums.
async fn confirm(core: &Arc<Core>, dialer: &Dialer, add_checksums: &impl AsyncFn()) -> bool {
    if check(core, dialer).await != Comparison::Equal {
        return false;
    }
    if core.files.database().is_some_and(|database| !database.has_checksums()) {
        add_checksums().await;
    }
    core.files.database().is_some_and(|database| !needs_confirmation(&database))
}

/// Compares this member's keys with its peers' once, and acts on the result. The only voter needs no confirmation, but
/// a learner can contradict it.
pub async fn check(core: &Arc<Core>, dialer: &Dialer) -> Comparison {
    // A strong reference would keep the space of a replaced database in use.
    let Some(compared) = core.files.database().as_ref().map(Arc::downgrade) else { return Comparison::Unknown };
    let view = CoreView::new(core, dialer, core.config.request_timeout);
    let has_peers = !view.peers().is_empty();

    let began = Instant::now();
    let outcome = match if has_peers { compare_with_peers(&view).await } else { Comparison::Equal } {
        Comparison::Unknown if core.status.is_alone() => Comparison::Equal,
        outcome => outcome,
    };
    let is_compared = |database: &Arc<Generation>| Arc::as_ptr(database) == compared.as_ptr();
    let Some(database) = core.files.database().filter(is_compared) else { return Comparison::Unknown };

    let recorded = match outcome {
        Comparison::Equal => database.record_confirmed(),
        Comparison::Outvoted => database.record_outvoted(),
        Comparison::Different | Comparison::Unknown => Ok(()),
    };
    if let Err(error) = recorded {
        tracing::warn!(error = %error, "failed to record the result of comparing this member's keys with the others'");
    }

    match outcome {
        Comparison::Equal if has_peers => {
            kvorum_telemetry::log::withdraw_warning(TIE_TEXT);
            tracing::info!(took = ?began.elapsed(), "compared this member's keys; no other member contradicts them");
        }
        Comparison::Outvoted => {
            kvorum_telemetry::log::withdraw_warning(TIE_TEXT);
            withdraw_if_damaged(core);
        }
        Comparison::Different => tracing::error!(hint = TIE_HINT, "{TIE_TEXT}"),
        Comparison::Equal | Comparison::Unknown => {}
    }
    outcome
}
