//! Makes room before the quota or the memory would stop writes, and raises the NOSPACE alarm if that fails.
//!
//! With `--auto-reclaim`, a member compacts the older half of the history whenever writes have used half of the room
//! that the last compaction left. The history then takes between one and two thirds of what the live data leave free.
//! Every member judges its own room, so the smallest decides. If several propose a compaction at once, they have all
//! halved the same history.

use std::time::Duration;

use kvorum_api::EtcdError;
use kvorum_api::etcdserverpb::{CompactionRequest, InternalRaftRequest};
use kvorum_peer::Dialer;
use kvorum_telemetry::progress::TaskKind;
use kvorum_telemetry::unix_now;

use super::archive_tap::LAG_MAX;
use super::core::Core;
use super::defragmentation::Defragmentation;
use super::quota_alarm::own_alarm;
use super::quota_recovery::has_space_and_memory;
use super::reports;
use crate::limits::MEMORY_CHECK_INTERVAL;

/// A database file below this size is not defragmented automatically.
const SHRUNK_BYTES_MIN: u64 = 32 << 20;

/// The members take turns of this length, by the time of day, at whose beginning one of them may start to shrink.
const SHRINK_TURN: Duration = Duration::from_secs(5);

/// How long a member waits after it has shrunk its file, or failed to.
const SHRINK_PAUSE: Duration = Duration::from_secs(600);

/// Runs until it is dropped.
pub async fn run(core: &Core, defragmentation: &Defragmentation, dialer: &Dialer) {
    if core.config.store.auto_reclaim {
        tokio::join!(guard(core), compact_ahead(core), shrink_in_turns(core, defragmentation, dialer));
    } else {
        guard(core).await;
    }
}

/// Compacts, as far as this member may, until a write of this cost fits. Returns whether it does.
pub async fn make_room(core: &Core, cost: u64) -> bool {
    let can_fit = core.config.store.quota_backend_bytes.is_none_or(|quota| cost < quota);
    let may_compact = || can_fit && (core.config.store.auto_reclaim || core.is_index_full());
    let compacting = async {
        while !core.has_room(cost) {
            if !may_compact() || !compact_if(core, || !core.has_room(cost) && may_compact()).await {
                return core.has_room(cost);
            }
        }
        true
    };

    // A compaction frees room long before it ends.
    let room_appears = async {
        while !core.has_room(cost) {
            core.quota_alarm.room_measured.notified().await;
        }
    };

    // Room that was seen is not checked again: if other writes have just taken it, that is no reason for an alarm.
    tokio::select! {
        has_room = compacting => has_room,
        () = room_appears => true,
        () = tokio::time::sleep(core.config.request_timeout) => core.has_room(cost),
    }
}

/// Raises the alarm when writes through other members have filled this voter. Without `--auto-reclaim`, the store
/// reports that for the quota, to [`super::quota_recheck`].
async fn guard(core: &Core) {
    loop {
        core.quota_alarm.room_measured.notified().await;
        let is_full = core.is_index_full() || (core.config.store.auto_reclaim && !core.has_room(1));
        if !is_full || !is_voter(core) || has_alarm(core) {
            continue;
        }

        // An alarm does not stop entries that are committed already. Those arrive slowly while a compaction makes room.
        if core.backend.is_compacting() && core.linearize().await.is_err() {
            continue;
        }

        // The other members keep accepting writes while this one makes room.
        let index_max = core.budget.index_bytes() + core.budget.plan().calls_min() / 2;
        let overrun = async {
            while core.budget.index_bytes() < index_max.max(core.budget.index_max()) {
                tokio::time::sleep(MEMORY_CHECK_INTERVAL).await;
            }
        };
        let is_short = tokio::select! {
            is_short = stays_short(core) => is_short,
            () = overrun => true,
        };
        if is_short && let Err(error) = core.propose(core.no_space_request()).await {
            tracing::warn!(error = %error, "failed to raise alarm");
        }
    }
}

/// Whether room is lacking for good. A voter that catches up can be full for a while although its cluster never was,
/// because it applies the writes faster than the compactions between them.
async fn stays_short(core: &Core) -> bool {
    core.linearize().await.is_ok()
        && core.backend.wait_for_compaction(|| core.is_stopping()).await.is_ok()
        && !make_room(core, 1).await
}

async fn compact_ahead(core: &Core) {
    let mut compactions = core.backend.compactions_finished();
    let mut used_after_compaction = 0.0;
    loop {
        core.quota_alarm.room_measured.notified().await;
        let finished = core.backend.compactions_finished();
        if std::mem::replace(&mut compactions, finished) != finished {
            used_after_compaction = used_share(core);
        }

        let is_due = || {
            let alarm = &core.quota_alarm;
            let is_stopped =
                has_alarm(core) && alarm.is_requested() && !has_space_and_memory(core, alarm.refused_bytes());
            (is_stopped || used_share(core) > f64::midpoint(used_after_compaction, 1.0)) && is_voter(core)
        };
        if is_due() {
            compact_if(core, is_due).await;
        }
    }
}

/// The used fraction of the backend quota or of the index's memory limit, whichever is larger.
fn used_share(core: &Core) -> f64 {
    let of_quota = core.config.store.quota_backend_bytes.map(|quota| core.backend.in_use_bytes() as f64 / quota as f64);
    of_quota.unwrap_or(0.0).max(core.budget.index_bytes() as f64 / core.budget.index_max() as f64)
}

/// Takes one step towards more room, if that is still needed once other tasks have taken theirs. Returns false if no
/// step can help.
async fn compact_if(core: &Core, is_needed: impl Fn() -> bool) -> bool {
    let _alone = core.quota_alarm.reclaiming.lock().await;
    let finish = async || core.backend.wait_for_compaction(|| core.is_stopping()).await.is_ok();
    if !is_needed() {
        return true;
    }
    if core.backend.is_compacting() {
        return finish().await;
    }

    let (oldest, newest) = (core.reader.compact_revision().max(0), core.reader.revision());
    let mut revision = match core.config.store.auto_reclaim {
        _ if oldest == newest => return false,
        true => (oldest + 1).midpoint(newest),
        // The operator has compacted to a large deletion. Only one more revision frees its keys.
        false if core.budget.lasting_index_bytes() < core.budget.index_max() / 10 * 9 => oldest + 1,
        false => return false,
    };
    if let Some(archive) = &core.archive {
        archive.archiver.get().inspect(|archiver| archiver.refresh_status());
        let status = archive.status();
        revision = revision.min(status.archived.map_or(0, |point| point.revision));
        if revision <= oldest {
            let is_working = status.lag < LAG_MAX;
            if is_working {
                tokio::time::sleep(MEMORY_CHECK_INTERVAL).await;
            }
            return is_working;
        }
    }

    let compaction = Some(CompactionRequest { revision, physical: false });
    match core.propose(InternalRaftRequest { compaction, ..InternalRaftRequest::default() }).await {
        Ok(_) => tracing::info!(
            previous_compact_revision = oldest,
            compact_revision = revision,
            current_revision = newest,
            "compacted the oldest history to make room for writes"
        ),
        Err(EtcdError::Compacted) => {}
        Err(error) => {
            tracing::warn!(
                revision,
                %error,
                "failed to compact the history; puts may soon be refused (NOSPACE). Run `kvorumctl why`"
            );
            return false;
        }
    }
    finish().await
}

/// Defragments when three quarters of the file are free, which the rise and fall of the history alone does not cause.
async fn shrink_in_turns(core: &Core, defragmentation: &Defragmentation, dialer: &Dialer) {
    let turn_milliseconds = SHRINK_TURN.as_millis() as u64;
    loop {
        let now = unix_now().unsigned_abs();
        let turn = now / turn_milliseconds + 1;
        tokio::time::sleep(Duration::from_millis(turn * turn_milliseconds - now)).await;

        let members = core.reader.members();
        let whose_turn = members.members.keys().nth(turn as usize % members.members.len().max(1));
        let free_bytes = core.backend.total_bytes().saturating_sub(core.backend.in_use_bytes());
        if whose_turn != Some(&core.config.member_id)
            || core.backend.file_bytes() < SHRUNK_BYTES_MIN
            || free_bytes < core.backend.total_bytes() / 4 * 3
        {
            continue;
        }

        let mut all = Vec::new();
        reports::complete(core, dialer, &mut all).await;
        if all.iter().flat_map(|report| &report.tasks).all(|task| task.kind() != TaskKind::Defragmenting) {
            // The defragmentation logs its result.
            drop(defragmentation.run().await);
            tokio::time::sleep(SHRINK_PAUSE).await;
        }
    }
}

/// A learner imposes nothing on its cluster.
fn is_voter(core: &Core) -> bool {
    core.reader.members().members.get(&core.config.member_id).is_some_and(|member| !member.is_learner)
}

fn has_alarm(core: &Core) -> bool {
    core.reader.alarms().contains(&own_alarm(core.config.member_id))
}
