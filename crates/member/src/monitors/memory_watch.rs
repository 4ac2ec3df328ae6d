//! The thread that keeps the member's memory budget current, and looks after its space.

use std::time::{Duration, Instant};

use kvorum_admission::{Measurement, MemoryPlan, PeerLimits, Stranded};
use kvorum_base::repeats::RepeatLimit;
use kvorum_base::scheduling;
use kvorum_config::memory::SocketBuffers;
use kvorum_peer::Dialer;

use super::files_in_memory::MemoryDirectories;
use crate::core::Core;
use crate::monitors::outlook::MEASURING_INTERVAL;
use crate::process::allocator;
use crate::space::{self, Defragmentation};

/// The longest pause between two measurements, which also bring the metrics up to date.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// What a cgroup counts for one socket without its buffers. 6,000 sockets were measured at 9.5 MiB.
const SOCKET_BYTES: u64 = 2048;

/// Runs until the member stops.
pub fn watch_memory(core: &Core, directories: &MemoryDirectories, defragmentation: &Defragmentation, dialer: &Dialer) {
    scheduling::prefer_short_slices();
    let work =
        async { tokio::join!(keep_measuring(core, directories), space::keep_room(core, defragmentation, dialer)) };
    if let Err(error) = core.lifecycle.block_on(work)
        && !core.is_stopping()
    {
        core.fail(format!("cannot start the thread that watches the memory: {error}"));
    }
}

async fn keep_measuring(core: &Core, directories: &MemoryDirectories) {
    let mut stranded = Stranded::default();
    let warnings = RepeatLimit::per_minute(1);
    let buffers = SocketBuffers::find();
    loop {
        // The limit can change, as when a pod is resized. Reading it takes several files.
        let plan = core.config.store.memory_plan();
        let read_at = Instant::now();
        while read_at.elapsed() < MEASURING_INTERVAL {
            let mut measured = measure(core, plan, directories, &buffers);

            // Cached values give way before any client does.
            let value_bytes_max = measured.value_bytes_max(plan).min(core.config.store.value_budget_bytes);
            if core.reader.set_value_budget(value_bytes_max) {
                measured = measure(core, plan, directories, &buffers);
            }

            update_budget(core, plan, measured, &mut stranded, &warnings);
            let pause = plan.measuring_pause(measured.used_bytes().unwrap_or(0));
            tokio::time::sleep(pause.min(PAUSE_MAX)).await;
        }
    }
}

fn measure(core: &Core, plan: MemoryPlan, directories: &MemoryDirectories, buffers: &SocketBuffers) -> Measurement {
    // This may wait for the index's lock, so it comes before the figures that change quickly.
    let store = core.store_memory();
    let files = directories.measure();
    let anonymous = allocator::bytes_in_use(plan.shared().saturating_sub(files.bytes));

    // A member that was given its limit may share its cgroup, whose buffers are then those of other programs too.
    let buffer_bytes = if core.config.store.memory_limit_bytes == Some(plan.limit) { None } else { buffers.bytes() };

    let connections = core.records.activity.connections();
    Measurement {
        store,
        connections,
        stream_bytes: core.budget.stream_bytes() as u64,
        withheld_bytes: core.archive.as_ref().map_or(0, |archive| archive.buffer_bytes()),
        anonymous_bytes: anonymous.unwrap_or(0),
        socket_bytes: connections * SOCKET_BYTES + buffer_bytes.unwrap_or(0),
        files,
        peers: PeerLimits {
            leader_log_window: core.leader().and_then(|leader| core.peers.write_bytes_max(leader)),
            voters_index_max: PeerLimits::smallest_index(
                core.peers.voters_index_limits(&core.reader.members()),
                store.index_bytes,
            ),
        },
    }
}

fn update_budget(
    core: &Core,
    plan: MemoryPlan,
    mut measured: Measurement,
    stranded: &mut Stranded,
    warnings: &RepeatLimit,
) {
    let Core { budget, metrics, .. } = core;
    // The reserve covers what the allocator ordinarily keeps.
    let stranded_bytes = stranded.update(&measured, budget.call_bytes() as u64).saturating_sub(2 * plan.margin());
    measured.withheld_bytes += stranded_bytes;

    budget.update(plan, &measured);
    core.quota_alarm.room_measured.notify_waiters();

    if stranded_bytes > plan.floor() && core.quota().is_index_full() {
        warnings.report(|repeated| {
            tracing::warn!(
                repeated,
                stranded_bytes,
                "deleted keys have left gaps in memory, so fewer new keys fit; restart this member to close the gaps"
            );
        });
    }

    let signed = |bytes: u64| i64::try_from(bytes).unwrap_or(i64::MAX);
    metrics.memory_limit_bytes.set(signed(plan.limit));
    metrics.memory_index_bytes.set(signed(measured.store.index_bytes));
    metrics.memory_index_limit_bytes.set(signed(budget.own_index_max()));
    metrics.memory_values_bytes.set(signed(measured.store.value_bytes));
    metrics.memory_streams_bytes.set(signed(measured.stream_bytes));
    metrics.memory_calls_bytes.set(signed(budget.call_bytes() as u64));
    metrics.memory_waiting_calls.set(signed(budget.waiting_calls() as u64));
}
