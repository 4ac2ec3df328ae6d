//! Makes room before the quota or the memory would stop writes, and raises the NOSPACE alarm if that fails.
//!
//! With `--auto-reclaim`, every voter drops the oldest history when [`reclaim_plan`] says so, from its own limits and
//! from the quotas of its [`peers`].

mod peers;

use std::sync::Arc;
use std::time::{Duration, Instant};

use kvorum_api::EtcdError;
use kvorum_api::etcdserverpb::{CompactionRequest, InternalRaftRequest};
use kvorum_peer::Dialer;
use kvorum_store::Reclaimable;
use kvorum_telemetry::progress::TaskKind;
use kvorum_telemetry::unix_now;

use crate::core::Core;
use crate::core::archive_tap::LAG_MAX;
use crate::core::quota_alarm::{disarming_limit, own_alarm};
use crate::core::reclaim_state::{EstimateInputs, LiveData, Resource};
use crate::diagnosis::reports;
use crate::limits::MEMORY_CHECK_INTERVAL;
use crate::space::defragmentation::Defragmentation;
use crate::space::reclaim_plan::{self, Room};

/// A database file below this size is not defragmented automatically.
const SHRUNK_BYTES_MIN: u64 = 32 << 20;

/// The members take turns of this length, by the time of day, at whose beginning one of them may start to shrink.
const SHRINK_TURN: Duration = Duration::from_secs(5);

/// How long a member waits after it has shrunk its file, or failed to.
const SHRINK_PAUSE: Duration = Duration::from_secs(600);

/// What a compaction would free is estimated from this many sampled records in a full store. The standard error is
/// then below 1.6 % of the limit, and the less history there is, the smaller it is.
const GRAINS_PER_LIMIT: u64 = 4096;

/// After an estimate that has led to no compaction, the next one waits this many times as long as it took.
const PAUSE_PER_ESTIMATE: u32 = 50;
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// How often the live data are estimated for the member's reserves, whose shortest trend takes ten such steps.
const LIVE_DATA_INTERVAL: Duration = Duration::from_secs(2);

/// Runs until it is dropped.
pub async fn keep_room(core: &Core, defragmentation: &Defragmentation, dialer: &Dialer) {
    if core.config.store.auto_reclaim {
        tokio::join!(
            guard(core),
            peers::follow(core, dialer),
            compact_ahead(core),
            follow_live_data(core),
            shrink_in_turns(core, defragmentation, dialer)
        );
    } else {
        guard(core).await;
    }
}

/// Compacts, as far as this member may, until a write of this cost fits. Returns whether it does.
pub async fn make_room(core: &Core, cost: u64) -> bool {
    let can_fit = core.quota().bytes().is_none_or(|quota| cost < quota);
    let may_compact = || can_fit && (core.config.store.auto_reclaim || core.quota().is_index_full());
    let compacting = async {
        while !core.quota().has_room(cost) {
            if !may_compact() || !compact_if(core, cost, || !core.quota().has_room(cost) && may_compact()).await {
                return core.quota().has_room(cost);
            }
        }
        true
    };

    // A compaction frees room long before it ends.
    let room_appears = async {
        while !core.quota().has_room(cost) {
            core.quota_alarm.room_measured.notified().await;
        }
    };

    // Room that was seen is not checked again: if other writes have just taken it, that is no reason for an alarm.
    tokio::select! {
        has_room = compacting => has_room,
        () = room_appears => true,
        () = tokio::time::sleep(core.config.request_timeout) => core.quota().has_room(cost),
    }
}

/// Raises the alarm when writes through other members have filled this voter. Without `--auto-reclaim`, the store
/// reports that for `--quota-backend-bytes`, to [`crate::space::quota_recheck`].
async fn guard(core: &Core) {
    loop {
        core.quota_alarm.room_measured.notified().await;
        let checks_quota = core.config.store.auto_reclaim || core.quota().memory_bytes().is_some();
        let is_full = core.quota().is_index_full() || (checks_quota && !core.quota().has_room(1));
        if !is_full || !is_voter(core) || has_alarm(core) {
            continue;
        }

        // An alarm does not stop entries that are committed already. Those arrive slowly while a compaction makes room.
        if core.backend.is_compacting() && core.linearize().await.is_err() {
            continue;
        }

        // The other members keep accepting writes while this one makes room.
        let index_max = core.budget.index_bytes() + core.budget.index_tolerance();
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

/// Compacts before writes have to wait.
async fn compact_ahead(core: &Core) {
    loop {
        core.quota_alarm.room_measured.notified().await;
        if !is_voter(core) || core.backend.is_compacting() {
            continue;
        }

        let began = Instant::now();
        if planned_revision(core, 0).await.is_none() {
            tokio::time::sleep((began.elapsed() * PAUSE_PER_ESTIMATE).min(PAUSE_MAX)).await;
        } else if core.linearize().await.is_ok() {
            // A member that was catching up has decided on a state of the past, so `compact_if` decides again.
            compact_if(core, 0, || true).await;
        }
    }
}

/// Keeps the size of the live data up to date, because only they can use up the room of a member that reclaims.
async fn follow_live_data(core: &Core) {
    loop {
        measure(core, 0, |_| true).await;
        tokio::time::sleep(LIVE_DATA_INTERVAL).await;
    }
}

/// The limits of all voters, with a waiting write of this cost.
fn rooms(core: &Core, cost: u64) -> Vec<Room> {
    let alarm = &core.quota_alarm;
    let is_stopped = has_alarm(core) && alarm.is_requested();
    let own = |resource, limit_bytes, used_bytes| {
        let limit_bytes = if is_stopped { disarming_limit(limit_bytes) } else { limit_bytes };
        Room { resource, limit_bytes, used_bytes, blocks_writes: true }
    };

    let cost = if is_stopped { cost.max(alarm.refused_bytes()) } else { cost };
    let quota = core.quota().bytes();
    let index_bytes =
        if core.quota().is_all_compacted() { core.budget.lasting_index_bytes() } else { core.budget.index_bytes() };
    let mut rooms = vec![own(Resource::IndexMemory, core.budget.index_max(), index_bytes)];
    rooms.extend(quota.map(|quota| own(Resource::Records, quota, core.quota().used_bytes().saturating_add(cost))));

    let peer_limits = alarm.reclaim.peer_limits.lock().clone();
    rooms.extend(peer_limits.into_iter().map(|limit| peers::room(core, limit)));
    rooms
}

/// The revision to which [`reclaim_plan`] wants a compaction, while a write of this cost waits.
async fn planned_revision(core: &Core, cost: u64) -> Option<i64> {
    let (rooms, reclaimable) = measure(core, cost, Room::is_tight).await?;
    reclaim_plan::target(&rooms, &reclaimable)
}

/// The rooms, and what compactions would free, exactly enough for each room that `matters`. Also records the
/// [`LiveData`]. `None` if no room matters, or while the sizes of the store do not match the estimate.
async fn measure(core: &Core, cost: u64, matters: fn(&Room) -> bool) -> Option<(Vec<Room>, Arc<Reclaimable>)> {
    let relevant = rooms(core, cost).into_iter().filter(matters);
    let grain_bytes = (relevant.map(|room| room.limit_bytes).min()? / GRAINS_PER_LIMIT).next_power_of_two() / 2;
    let compact_revision = core.reader.compact_revision();
    let reclaimable =
        estimate(core, EstimateInputs { compact_revision, revision: core.reader.revision(), grain_bytes }).await?;

    // The sizes still include what a compaction has yet to free, and the estimate does not.
    let is_measured = core.backend.measured_compaction() >= compact_revision;
    let rooms = rooms(core, cost);
    let history = reclaimable.total();
    let live = LiveData {
        database_bytes: core.backend.in_use_bytes().saturating_sub(history.database_bytes),
        index_bytes: core.budget.lasting_index_bytes().saturating_sub(history.index_bytes),
    };
    if !is_measured || core.reader.compact_revision() != compact_revision {
        return None;
    }
    *core.quota_alarm.reclaim.live.lock() = live;
    Some((rooms, reclaimable))
}

async fn estimate(core: &Core, inputs: EstimateInputs) -> Option<Arc<Reclaimable>> {
    let latest = &core.quota_alarm.reclaim.estimate;
    let known = latest.lock().clone();
    if let Some((_, reclaimable)) = known.filter(|(known, _)| *known == inputs) {
        return Some(reclaimable);
    }

    let reader = core.reader.clone();
    // The thread fails only during shutdown.
    let result = tokio::task::spawn_blocking(move || reader.reclaimable(inputs.grain_bytes)).await.ok()?;
    let warn = |error: &_| {
        tracing::warn!(%error, "failed to read the history, so --auto-reclaim cannot compact it. Run `kvorumctl why`");
    };
    let reclaimable = Arc::new(result.inspect_err(warn).unwrap_or_default());
    *latest.lock() = Some((inputs, reclaimable.clone()));
    Some(reclaimable)
}

/// Takes one step towards more room, if that is still needed once other tasks have taken theirs. Returns false if no
/// step can help. `cost` is that of the write that waits.
async fn compact_if(core: &Core, cost: u64, is_needed: impl Fn() -> bool) -> bool {
    let _alone = core.quota_alarm.reclaiming.lock().await;
    let finish = async || core.backend.wait_for_compaction(|| core.is_stopping()).await.is_ok();
    if !is_needed() {
        return true;
    }
    if core.backend.is_compacting() {
        return finish().await;
    }

    let (oldest, newest) = (core.reader.compact_revision().max(0), core.reader.revision());
    if core.backend.measured_compaction() < oldest {
        core.backend.request_commit();
        tokio::time::sleep(MEMORY_CHECK_INTERVAL).await;
        return true;
    }

    let in_use_bytes = core.backend.in_use_bytes();
    let has_changed = || core.reader.compact_revision() > oldest || core.backend.in_use_bytes() != in_use_bytes;
    let mut revision = match core.config.store.auto_reclaim {
        _ if oldest == newest => return false,
        true => match planned_revision(core, cost).await {
            Some(revision) => revision,
            // A commit or compaction during the planning makes its inputs disagree, so the caller must try again.
            None => return has_changed(),
        },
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
