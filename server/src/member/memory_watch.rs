//! The thread that keeps the member's memory budget current, and looks after its space.

use std::time::{Duration, Instant};

use kvorum_base::repeats::RepeatLimit;
use kvorum_config::memory::{MemoryPlan, anonymous_bytes};
use kvorum_peer::Dialer;

use super::core::Core;
use super::defragmentation::Defragmentation;
use super::outlook::MEASURING_INTERVAL;
use super::reclaim;
use crate::limits::MEMORY_CHECK_INTERVAL;
use crate::memory::{Measurement, Stranded};

/// How often the memory is measured while more than [`PLENTY_BYTES`] are free.
const RELAXED_INTERVAL: Duration = Duration::from_secs(1);
const PLENTY_BYTES: u64 = 2 << 30;

/// Runs until the member stops.
pub fn run(core: &Core, defragmentation: &Defragmentation, dialer: &Dialer) {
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
        let plan = MemoryPlan::of_this_process();
        let read_at = Instant::now();
        while read_at.elapsed() < MEASURING_INTERVAL {
            let anonymous_bytes = anonymous_bytes().unwrap_or(0);
            update_budget(core, plan, anonymous_bytes, &mut stranded, &warnings);
            let has_plenty = plan.limit.saturating_sub(anonymous_bytes) > PLENTY_BYTES;
            tokio::time::sleep(if has_plenty { RELAXED_INTERVAL } else { MEMORY_CHECK_INTERVAL }).await;
        }
    }
}

fn update_budget(core: &Core, plan: MemoryPlan, anonymous_bytes: u64, stranded: &mut Stranded, warnings: &RepeatLimit) {
    let Core { budget, metrics, reader, .. } = core;
    let mut measured = Measurement {
        store: reader.resident(),
        connections: core.records.activity.connections(),
        stream_bytes: budget.stream_bytes() as u64,
        withheld_bytes: core.archive.as_ref().map_or(0, |archive| archive.tail.bytes_max() as u64),
        anonymous_bytes,
    };
    // The reserve covers what the allocator ordinarily keeps.
    let stranded_bytes = stranded.update(&measured, budget.call_bytes() as u64).saturating_sub(plan.reserve() / 2);
    measured.withheld_bytes += stranded_bytes;

    budget.record_store(measured.store);
    budget.update(plan, &measured);
    core.quota_alarm.room_measured.notify_waiters();
    reader.set_value_budget(plan.values(measured.fixed_bytes()).min(core.config.store.value_budget_bytes));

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
