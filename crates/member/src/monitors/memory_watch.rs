//! The thread that keeps the member's memory budget current, and looks after its space.

use std::time::{Duration, Instant};

use kvorum_base::repeats::RepeatLimit;
use kvorum_base::scheduling;
use kvorum_config::memory::{MemoryPlan, anonymous_bytes};
use kvorum_peer::Dialer;

use crate::core::Core;
use crate::memory::{Budget, Measurement, Stranded, danger};
use crate::monitors::outlook::MEASURING_INTERVAL;
use crate::process::allocator;
use crate::reclaim;
use crate::space::defragmentation::Defragmentation;

/// The memory is measured again before a process that grows at this rate could be in danger, within these intervals.
const GROWTH_BYTES_PER_MILLISECOND: u64 = 2 << 20;
const INTERVAL_MIN: Duration = Duration::from_millis(10);
const INTERVAL_MAX: Duration = Duration::from_secs(1);

/// The kernel's memory for one socket, which a cgroup counts too. 6,000 sockets were measured at 9.5 MiB.
const SOCKET_BYTES: u64 = 2048;

/// Runs until the member stops.
pub fn run(core: &Core, defragmentation: &Defragmentation, dialer: &Dialer) {
    scheduling::prefer_short_slices();
    let work = async { tokio::join!(keep_measuring(core), reclaim::run(core, defragmentation, dialer)) };
    if let Err(error) = core.lifecycle.block_on(work)
        && !core.is_stopping()
    {
        core.fail(format!("cannot start the thread that watches the memory: {error}"));
    }
}

async fn keep_measuring(core: &Core) {
    let mut stranded = Stranded::default();
    let warnings = RepeatLimit::per_minute(1);
    loop {
        // The limit can change, as when a pod is resized. Reading it takes several files.
        let plan = core.config.store.memory_plan();
        let read_at = Instant::now();
        while read_at.elapsed() < MEASURING_INTERVAL {
            let mut measured = measure(core, plan);

            // Cached values give way before any client does.
            let value_bytes_max = Budget::value_bytes_max(plan, &measured).min(core.config.store.value_budget_bytes);
            if core.reader.set_value_budget(value_bytes_max) {
                measured = measure(core, plan);
            }

            update_budget(core, plan, measured, &mut stranded, &warnings);
            let safe_milliseconds =
                danger(plan).saturating_sub(measured.anonymous_bytes) / GROWTH_BYTES_PER_MILLISECOND;
            tokio::time::sleep(Duration::from_millis(safe_milliseconds).clamp(INTERVAL_MIN, INTERVAL_MAX)).await;
        }
    }
}

fn measure(core: &Core, plan: MemoryPlan) -> Measurement {
    // This may wait for the index's lock, so it comes before the figures that change quickly.
    let store = core.reader.resident();

    let mut used = anonymous_bytes();
    if used > Some(plan.shared()) {
        allocator::return_freed_memory();
        used = anonymous_bytes();
    }

    let connections = core.records.activity.connections();
    let socket_bytes = connections * SOCKET_BYTES;
    Measurement {
        store,
        connections,
        stream_bytes: core.budget.stream_bytes() as u64,
        withheld_bytes: core.archive.as_ref().map_or(0, |archive| archive.tail.bytes_max() as u64),
        anonymous_bytes: used.map_or(0, |bytes| bytes + socket_bytes),
        socket_bytes,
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
    let stranded_bytes = stranded.update(&measured, budget.call_bytes() as u64).saturating_sub(plan.reserve() / 2);
    measured.withheld_bytes += stranded_bytes;

    budget.record_store(measured.store);
    budget.update(plan, &measured);
    budget.follow_leader(core.leader_write_bytes_max());
    core.quota_alarm.room_measured.notify_waiters();

    if stranded_bytes > plan.calls_min() && core.is_index_full() {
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
    metrics.memory_index_limit_bytes.set(signed(budget.index_max()));
    metrics.memory_values_bytes.set(signed(measured.store.value_bytes));
    metrics.memory_streams_bytes.set(signed(measured.stream_bytes));
    metrics.memory_calls_bytes.set(signed(budget.call_bytes() as u64));
    metrics.memory_waiting_calls.set(signed(budget.reports().map(|report| report.waiting_calls as u64).sum()));
}
