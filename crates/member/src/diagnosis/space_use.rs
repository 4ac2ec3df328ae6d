//! Estimates what fills the database: the history, and the largest key prefixes. No estimate waits long for the store.

use std::time::Duration;

use kvorum_api::kvorumpb::{HistorySize, PrefixShare, reserve};
use kvorum_store::{PrefixUse, Reader, SpaceUse};
use kvorum_telemetry::outlook::reserves;

use crate::core::Core;
use crate::core::quota_alarm::has_spare_index_memory;

/// How long the search for the largest prefixes may take.
const PREFIXES_TIME_MAX: Duration = Duration::from_secs(1);

/// The size of the history is estimated from this many records, for a standard error below 1.6 % of the store.
const HISTORY_GRAINS: u64 = 1_024;

/// How long that estimate may take. It needs milliseconds, unless the disk or a large entry holds it up.
const HISTORY_TIME_MAX: Duration = Duration::from_millis(200);

/// What a compaction to the current revision would free, for `kvorumctl why`.
pub async fn history_size(reader: Reader) -> Option<HistorySize> {
    let estimate = tokio::task::spawn_blocking(move || reader.reclaimable(reader.record_bytes() / HISTORY_GRAINS));
    let freed = tokio::time::timeout(HISTORY_TIME_MAX, estimate).await.ok()?.ok()?.ok()?.total();
    Some(HistorySize { database_bytes: freed.database_bytes, index_bytes: freed.index_bytes })
}

/// The largest key prefixes, for `kvorumctl why`. Empty unless a quarter of the quota is used, the member warns that
/// the quota may run out, or an alarm is active.
///
/// The shares are those of the database. They do not tell which keys fill the index, so a full index has none. The
/// list is also empty if leases and users take more than half of the database.
pub async fn largest_prefixes(core: &Core) -> Vec<PrefixShare> {
    let is_low = (core.records.outlook.measured.lock().reserves.iter())
        .any(|one| one.kind() == reserve::Kind::Quota && reserves::severity(one).is_some());
    let is_large = core.quota().bytes().is_some_and(|quota| core.backend.in_use_bytes() >= quota / 4);
    if !has_spare_index_memory(&core.budget) || (!is_low && !is_large && core.reader.alarms().is_empty()) {
        return Vec::new();
    }

    // The thread fails only during shutdown. A report must not wait for a large entry, which holds the index.
    let reader = core.reader.clone();
    let finding = tokio::time::timeout(PREFIXES_TIME_MAX, tokio::task::spawn_blocking(move || reader.space_use()));
    let Ok(Ok(used)) = finding.await else { return Vec::new() };
    shares(&used, core.backend.in_use_bytes())
}

fn shares(keys: &SpaceUse, in_use_bytes: u64) -> Vec<PrefixShare> {
    if keys.total_bytes < in_use_bytes / 2 {
        return Vec::new();
    }

    // The keys' total can exceed the database's size in use, because it includes writes that are not committed yet.
    let all_bytes = keys.total_bytes.max(in_use_bytes).max(1);
    let percent = |part: &PrefixUse| u32::try_from(part.bytes.saturating_mul(100) / all_bytes).unwrap_or(100);
    keys.largest
        .iter()
        .map(|part| PrefixShare { prefix: part.prefix.to_vec().into(), percent: percent(part) })
        .collect()
}
