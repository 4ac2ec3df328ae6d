//! Disarms this member's NOSPACE alarm once there is enough space again, and finds out which keys use the most space.
//!
//! The member also disarms the NOSPACE alarm of a member that has left the cluster. It never disarms the alarm of
//! another current member, or a CORRUPT alarm. Disarming goes through the log, like `alarm disarm`, so members that run
//! etcd apply it too.

use std::fmt::Write as _;
use std::sync::Arc;
use std::time::Duration;

use kvorum_api::MemberId;
use kvorum_api::etcdserverpb::alarm_request::AlarmAction;
use kvorum_api::kvorumpb::{PrefixShare, reserve};
use kvorum_store::{PrefixUse, SpaceUse};
use kvorum_telemetry::outlook::reserves;

use super::core::Core;
use super::quota_alarm::{alarm_request, own_alarm};

/// How often the free space is checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The alarm is disarmed below this percentage of the quota. The margin keeps it from being raised again at once.
const DISARM_BELOW_PERCENT: u64 = 90;

/// While the alarm is active or the quota is nearly used up, the largest prefixes are determined once in this many
/// checks.
const CHECKS_PER_SAMPLE: u32 = 60;

/// Longest prefix shown, in characters.
const PREFIX_CHARACTERS_MAX: usize = 80;

/// Checks the alarms and the free space every second, until the task is dropped.
pub async fn run(core: &Arc<Core>) {
    let mut checks = 0;
    let mut sampled_bytes = 0;
    loop {
        check(core, checks).await;
        follow_largest_prefixes(core, checks, &mut sampled_bytes).await;
        disarm_orphaned(core).await;
        checks = checks.wrapping_add(1);
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

/// Disarms this member's own NOSPACE alarm if there is room again. Without room, keeps the list of the largest key
/// prefixes current. An alarm that an operator activated during this run is left alone.
async fn check(core: &Arc<Core>, checks: u32) {
    let alarm = &core.quota_alarm;
    if !core.reader.alarms().contains(&own_alarm(core.config.member_id)) {
        alarm.forget_if_never_raised(core.now());
        alarm.set_largest_prefixes(None);
        return;
    }
    if !alarm.is_requested() {
        return;
    }

    let refused = alarm.refused_bytes();
    if has_space_and_memory(core, refused) {
        tracing::info!(
            current_db_size_in_use_bytes = core.backend.in_use_bytes(),
            quota_size_bytes = core.config.store.quota_backend_bytes.unwrap_or(0),
            "the database is below its quota again; disarming this member's NOSPACE alarm"
        );
        match core.propose(alarm_request(core.config.member_id, AlarmAction::Deactivate)).await {
            Ok(_) => {
                alarm.forget();
                alarm.set_largest_prefixes(None);
            }
            Err(error) => tracing::warn!(error = %error, "failed to disarm the NOSPACE alarm"),
        }
        return;
    }

    let is_first = alarm.largest_prefixes().is_none();
    if is_first || checks.is_multiple_of(CHECKS_PER_SAMPLE) {
        find_largest_prefixes(core, is_first).await;
    }
}

/// Disarms the NOSPACE alarms of members that have left the cluster.
///
/// Every member with room does this, and not only the leader, because the leader may run etcd. If another member has no
/// room, it raises its own alarm with the next write.
async fn disarm_orphaned(core: &Core) {
    for alarm in core.reader.alarms() {
        let membership = core.reader.members();
        // A proposal to a leader that was just removed would be lost, and delay the next attempt until it times out.
        if !core.leader().is_some_and(|leader| membership.members.contains_key(&leader))
            || !core.quota_alarm.is_orphaned(&alarm, &membership)
            || !has_space_and_memory(core, 0)
        {
            continue;
        }

        let from = kvorum_base::ids::to_hex(alarm.member_id);
        match core.propose(alarm_request(MemberId(alarm.member_id), AlarmAction::Deactivate)).await {
            Ok(_) => tracing::info!(from, "disarmed the NOSPACE alarm of a member that is no longer in the cluster"),
            Err(error) => return tracing::warn!(from, error = %error, "failed to disarm the NOSPACE alarm"),
        }
    }
}

/// Whether this member has enough room to disarm its alarm.
pub fn has_space_and_memory(core: &Core, refused_bytes: u64) -> bool {
    has_room(core.quota_use_bytes(), refused_bytes, core.config.store.quota_backend_bytes)
        && has_room(core.budget.lasting_index_bytes(), 0, Some(core.budget.index_max()))
}

/// Whether there is enough space that the refused request would not raise the alarm again at once.
fn has_room(in_use_bytes: u64, refused_bytes: u64, quota_bytes: Option<u64>) -> bool {
    quota_bytes.is_none_or(|quota| {
        let limit = u128::from(quota) * u128::from(DISARM_BELOW_PERCENT) / 100;
        u128::from(in_use_bytes) + u128::from(refused_bytes) < limit
    })
}

/// Keeps the largest key prefixes current for `kvorumctl why`, while at least a quarter of the quota is used or the
/// member warns that the quota may run out.
///
/// `sampled_bytes` is the size of the data at the last sample. A new sample is taken when the size has changed by a
/// tenth, and every `CHECKS_PER_SAMPLE` checks during a warning.
async fn follow_largest_prefixes(core: &Core, checks: u32, sampled_bytes: &mut u64) {
    let in_use = core.backend.in_use_bytes();
    let outlook = &core.records.outlook;
    let is_low = (outlook.measured.lock().reserves.iter())
        .any(|one| one.kind() == reserve::Kind::Quota && reserves::severity(one).is_some());
    if !is_low && core.config.store.quota_backend_bytes.is_none_or(|quota| in_use < quota / 4) {
        outlook.largest_prefixes.lock().clear();
        *sampled_bytes = 0;
    } else if in_use.abs_diff(*sampled_bytes) > *sampled_bytes / 10
        || (is_low && checks.is_multiple_of(CHECKS_PER_SAMPLE))
    {
        *sampled_bytes = in_use;
        sample(core).await;
    }
}

/// Finds the largest prefixes by sampling the history, on a thread that may wait for the disk. Keeps the result for
/// `kvorumctl why`.
async fn sample(core: &Core) -> Option<SpaceUse> {
    let reader = core.reader.clone();
    // The thread fails only during shutdown.
    let used = tokio::task::spawn_blocking(move || reader.space_use()).await.ok()?;
    let used =
        used.inspect_err(|error| tracing::warn!(%error, "failed to find the key prefixes that use most space")).ok()?;
    let share = |part: &PrefixUse| PrefixShare { prefix: part.prefix.to_vec().into(), percent: percent(part, &used) };
    *core.records.outlook.largest_prefixes.lock() = used.largest.iter().map(share).collect();
    Some(used)
}

fn percent(part: &PrefixUse, used: &SpaceUse) -> u32 {
    u32::try_from(part.bytes.saturating_mul(100) / used.total_bytes.max(1)).unwrap_or(100)
}

async fn find_largest_prefixes(core: &Core, is_logged: bool) {
    let Some(used) = sample(core).await else { return };
    let text = describe(&used);
    if is_logged {
        tracing::warn!(
            for_why = false,
            current_db_size_in_use_bytes = core.backend.in_use_bytes(),
            quota_size_bytes = core.config.store.quota_backend_bytes.unwrap_or(0),
            index_memory_bytes = core.budget.index_bytes(),
            index_memory_limit_bytes = core.budget.index_max(),
            largest_prefixes = text,
            "database space exceeded: delete keys and compact, above all what is under largest-prefixes"
        );
    }
    core.quota_alarm.set_largest_prefixes(Some(text));
}

/// Lists the largest prefixes with their shares, for example `"/registry/events/" 61%, "/registry/pods/" 20%`.
fn describe(used: &SpaceUse) -> String {
    let mut text = String::new();
    for part in &used.largest {
        let percent = percent(part, used);
        let prefix: String = String::from_utf8_lossy(&part.prefix).chars().take(PREFIX_CHARACTERS_MAX).collect();
        let separator = if text.is_empty() { "" } else { ", " };
        write!(text, "{separator}{prefix:?} {percent}%").expect("writing to a string never fails");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_alarm_is_disarmed_below_90_percent_with_room_for_the_refused_request() {
        for (in_use, refused, quota, expected) in [
            (89, 0, Some(100), true),
            (90, 0, Some(100), false),
            (60, 40, Some(100), false),
            (49, 40, Some(100), true),
            (u64::MAX, u64::MAX, Some(u64::MAX), false),
            (u64::MAX, 1, None, true),
        ] {
            assert_eq!(has_room(in_use, refused, quota), expected, "{in_use} {refused} {quota:?}");
        }
    }

    #[test]
    fn prefixes_are_shown_as_text_of_limited_length() {
        let part = |prefix: &[u8], bytes| PrefixUse { prefix: prefix.into(), bytes };
        let largest = vec![part(b"/a/\n", 60), part(&[b'x'; 300], 30)];
        let expected = format!("\"/a/\\n\" 60%, \"{}\" 30%", "x".repeat(80));
        assert_eq!(describe(&SpaceUse { total_bytes: 100, largest }), expected);
    }
}
