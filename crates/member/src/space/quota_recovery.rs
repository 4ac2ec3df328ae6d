//! Disarms this member's NOSPACE alarm once there is enough space again, and names the largest prefixes until then.
//!
//! The member also disarms the NOSPACE alarm of a member that has left the cluster. It never disarms the alarm of
//! another current member, or a CORRUPT alarm. Disarming goes through the log, like `alarm disarm`, so members that run
//! etcd apply it too.

use std::sync::Arc;
use std::time::Duration;

use kvorum_api::MemberId;
use kvorum_api::etcdserverpb::alarm_request::AlarmAction;
use kvorum_api::kvorumpb::PrefixShare;

use crate::core::Core;
use crate::core::quota_alarm::{alarm_request, disarming_limit, has_spare_index_memory, own_alarm};
use crate::diagnosis::space_use::largest_prefixes;

/// How often the free space is checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Checks the alarms and the free space every second, until the task is dropped.
pub async fn disarm_alarms(core: &Arc<Core>) {
    loop {
        let shares = if core.reader.alarms().is_empty() { Vec::new() } else { largest_prefixes(core).await };
        *core.records.outlook.largest_prefixes.lock() = shares;
        check(core).await;
        disarm_orphaned(core).await;
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

/// Disarms this member's own NOSPACE alarm if there is room again. Without room, keeps the list of the largest key
/// prefixes current. An alarm that an operator activated during this run is left alone.
async fn check(core: &Arc<Core>) {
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
            quota_size_bytes = core.quota().bytes().unwrap_or(0),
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

    update_largest_prefixes(core).await;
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
fn has_space_and_memory(core: &Core, refused_bytes: u64) -> bool {
    has_room(core.quota().used_bytes(), refused_bytes, core.quota().bytes()) && has_spare_index_memory(&core.budget)
}

/// Whether there is enough space that the refused request would not raise the alarm again at once.
fn has_room(in_use_bytes: u64, refused_bytes: u64, quota_bytes: Option<u64>) -> bool {
    quota_bytes.is_none_or(|quota| in_use_bytes.saturating_add(refused_bytes) < disarming_limit(quota))
}

/// Keeps the largest prefixes for `Status`, and logs them once for each alarm.
async fn update_largest_prefixes(core: &Core) {
    let text = describe(&largest_prefixes(core).await);
    if core.quota_alarm.largest_prefixes().is_none() {
        tracing::warn!(
            for_why = false,
            current_db_size_in_use_bytes = core.backend.in_use_bytes(),
            quota_size_bytes = core.quota().bytes().unwrap_or(0),
            index_memory_bytes = core.budget.index_bytes(),
            index_memory_limit_bytes = core.budget.index_max(),
            largest_prefixes = text,
            "database space exceeded: delete keys and compact, or revoke leases; `kvorumctl why` has the details"
        );
    }
    core.quota_alarm.set_largest_prefixes(Some(text));
}

/// Lists the largest prefixes with their shares, for example `"/registry/events/" 61%, "/registry/pods/" 20%`.
fn describe(shares: &[PrefixShare]) -> String {
    let described = |share: &PrefixShare| format!("{:?} {}%", String::from_utf8_lossy(&share.prefix), share.percent);
    shares.iter().map(described).collect::<Vec<_>>().join(", ")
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
    fn a_prefix_is_shown_whole_because_a_shorter_one_has_another_share() {
        let share = |prefix: &[u8], percent| PrefixShare { prefix: prefix.to_vec().into(), percent };
        let expected = format!("\"/a/\\n\" 60%, \"{}\" 30%", "x".repeat(128));
        assert_eq!(describe(&[share(b"/a/\n", 60), share(&[b'x'; 128], 30)]), expected);
    }
}
