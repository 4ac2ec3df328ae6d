//! Tracks this member's own NOSPACE alarm. A request over the quota raises the alarm, either on arrival or when it is
//! applied. [`crate::space::quota_recovery`] disarms this alarm, and the alarms of members that have left the cluster.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use kvorum_admission::Budget;
use kvorum_api::MemberId;
use kvorum_api::etcdserverpb::alarm_request::AlarmAction;
use kvorum_api::etcdserverpb::{AlarmMember, AlarmRequest, AlarmType, InternalRaftRequest};
use kvorum_base::clock::MemberTime;
use kvorum_store::Membership;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::core::reclaim_state::ReclaimState;

/// If an alarm that this member has proposed is not active after this time, the proposal counts as lost.
const RAISING_TIME_MAX: Duration = Duration::from_secs(30);

/// The alarm is disarmed below this percentage of the quota. The margin keeps it from being raised again at once.
const DISARM_BELOW_PERCENT: u64 = 90;

/// Member ids are hashes of 64 bits. An alarm for a lower id, such as 0 or 123, was activated by hand.
const HASHED_ID_MIN: u64 = 1 << 32;

/// The state of this member's own alarm.
#[derive(Default)]
pub struct QuotaAlarm {
    /// Whether this member may disarm its NOSPACE alarm automatically: it has raised the alarm itself, or the alarm
    /// dates from an earlier run. An alarm that an operator activated during this run is not disarmed.
    is_requested: AtomicBool,
    /// Whether the member serves clients. Alarms applied from the log before that are from an earlier run.
    is_serving: AtomicBool,
    requested_milliseconds: AtomicU64,
    /// Size of the largest refused request: the alarm stays until there is room for it.
    refused_bytes: AtomicU64,
    /// Whether the member is catching up before it checks its size again. It raises no alarm until then.
    is_rechecking: AtomicBool,
    recheck_requested: Notify,
    /// Held by the task that compacts to make room.
    pub reclaiming: tokio::sync::Mutex<()>,
    pub reclaim: ReclaimState,
    /// Wakes the checks for NOSPACE and `--auto-reclaim` after each backend commit and each measurement of the memory.
    pub room_measured: Notify,
    /// The key prefixes that use the most space, as text for the operator.
    largest: Mutex<Option<String>>,
    /// The alarms that were active before this member began to serve clients, and so come from an earlier run.
    inherited: Mutex<Vec<AlarmMember>>,
}

impl QuotaAlarm {
    /// The state of a member that found the alarms `opened` in its database at its start.
    pub fn from_opened(opened: &[AlarmMember], member_id: MemberId) -> Self {
        let space = Self { inherited: Mutex::new(opened.to_vec()), ..Self::default() };
        if opened.contains(&own_alarm(member_id)) {
            space.record_requested(MemberTime::START);
        }
        space
    }

    /// Marks the member as serving clients, who can now activate alarms by hand.
    pub fn set_serving(&self) {
        self.is_serving.store(true, Ordering::Release);
    }

    /// Called for each alarm that an applied entry raises. Before the member serves clients, the alarm counts as one
    /// from an earlier run, which the member may disarm.
    pub fn record_raised(&self, alarm: &AlarmMember, member_id: MemberId, now: MemberTime) {
        if self.is_serving.load(Ordering::Acquire) {
            return;
        }
        self.inherited.lock().push(*alarm);
        if *alarm == own_alarm(member_id) {
            self.record_requested(now);
        }
    }

    /// Whether `alarm` is the NOSPACE alarm of a member that was removed, or of a member of the cluster whose snapshot
    /// was restored.
    ///
    /// A restore forgets the old members. Their alarms differ from those that an operator has activated only in two
    /// ways: they were there before this member served, and their ids look like hashes.
    pub fn is_orphaned(&self, alarm: &AlarmMember, membership: &Membership) -> bool {
        let id = MemberId(alarm.member_id);
        let is_restored = || id.0 >= HASHED_ID_MIN && self.inherited.lock().contains(alarm);
        *alarm == own_alarm(id)
            && !membership.members.contains_key(&id)
            && (membership.removed.contains(&id) || is_restored())
    }

    pub fn record_requested(&self, now: MemberTime) {
        self.requested_milliseconds.store(now.as_millis(), Ordering::Relaxed);
        self.is_requested.store(true, Ordering::Release);
    }

    pub fn record_refused(&self, cost: u64) {
        self.refused_bytes.fetch_max(cost, Ordering::Relaxed);
    }

    pub fn request_recheck(&self) {
        if !self.is_rechecking.swap(true, Ordering::AcqRel) {
            self.recheck_requested.notify_one();
        }
    }

    pub async fn until_recheck_requested(&self) {
        self.recheck_requested.notified().await;
    }

    pub fn is_rechecking(&self) -> bool {
        self.is_rechecking.load(Ordering::Acquire)
    }

    pub fn end_recheck(&self) {
        self.is_rechecking.store(false, Ordering::Release);
    }

    /// The key prefixes that use the most space, while this member is short of space.
    pub fn largest_prefixes(&self) -> Option<String> {
        self.largest.lock().clone()
    }

    /// Sets the text about the largest key prefixes; `None` if this member is not short of space.
    pub fn set_largest_prefixes(&self, text: Option<String>) {
        *self.largest.lock() = text;
    }

    /// Whether this member may disarm its NOSPACE alarm: it has raised the alarm itself, or the alarm dates from an
    /// earlier run.
    pub fn is_requested(&self) -> bool {
        self.is_requested.load(Ordering::Acquire)
    }

    pub fn refused_bytes(&self) -> u64 {
        self.refused_bytes.load(Ordering::Relaxed)
    }

    /// Forgets an alarm that was requested but not raised in time.
    pub fn forget_if_never_raised(&self, now: MemberTime) {
        let requested = MemberTime::from_millis(self.requested_milliseconds.load(Ordering::Relaxed));
        if self.is_requested() && now > requested + RAISING_TIME_MAX {
            self.forget();
        }
    }

    pub fn forget(&self) {
        self.is_requested.store(false, Ordering::Release);
        self.refused_bytes.store(0, Ordering::Relaxed);
    }
}

/// A request that changes a member's NOSPACE alarm.
pub fn alarm_request(member_id: MemberId, action: AlarmAction) -> InternalRaftRequest {
    let AlarmMember { member_id, alarm } = own_alarm(member_id);
    let alarm = AlarmRequest { action: action as i32, member_id, alarm };
    InternalRaftRequest { alarm: Some(alarm), ..InternalRaftRequest::default() }
}

pub fn own_alarm(member_id: MemberId) -> AlarmMember {
    AlarmMember { member_id: member_id.0, alarm: AlarmType::Nospace as i32 }
}

/// The NOSPACE alarm ends below this size. `limit_bytes` is the database's quota, or the memory limit of the index.
pub fn disarming_limit(limit_bytes: u64) -> u64 {
    (u128::from(limit_bytes) * u128::from(DISARM_BELOW_PERCENT) / 100) as u64
}

/// Whether the index leaves enough of its memory free that the alarm may end.
pub fn has_spare_index_memory(budget: &Budget) -> bool {
    budget.lasting_index_bytes() < disarming_limit(budget.index_max())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_alarm_applied_before_clients_are_served_is_the_members_own() {
        let is_requested = |space: &QuotaAlarm| space.is_requested.load(Ordering::Acquire);
        let own = own_alarm(MemberId(1));
        let foreign = own_alarm(MemberId(2));
        let corrupt = AlarmMember { alarm: AlarmType::Corrupt as i32, ..own };
        assert!(is_requested(&QuotaAlarm::from_opened(&[foreign, own], MemberId(1))), "the alarm was in the database");
        let space = QuotaAlarm::from_opened(&[foreign, corrupt], MemberId(1));
        for alarm in [foreign, corrupt] {
            space.record_raised(&alarm, MemberId(1), MemberTime::from_millis(5));
        }
        assert!(!is_requested(&space));
        space.record_raised(&own, MemberId(1), MemberTime::from_millis(5));
        assert!(is_requested(&space), "the alarm was applied from the log");
        let space = QuotaAlarm::from_opened(&[], MemberId(1));
        space.set_serving();
        space.record_raised(&own, MemberId(1), MemberTime::from_millis(5));
        assert!(!is_requested(&space), "an operator activated it");
    }

    #[test]
    fn only_nospace_alarms_of_former_members_are_orphaned() {
        let [present, removed, restored, later] = [1, 2, 3, 4].map(|number| HASHED_ID_MIN + number);
        let mut membership = Membership { removed: [MemberId(removed)].into(), ..Membership::default() };
        membership.members.insert(MemberId(present), kvorum_store::Member::default());
        let space = QuotaAlarm::from_opened(&[present, restored, 0, 123].map(MemberId).map(own_alarm), MemberId(1));
        space.set_serving();
        space.record_raised(&own_alarm(MemberId(later)), MemberId(1), MemberTime::from_millis(5));
        let mut ids = vec![present, removed, restored, later, 0, 123];
        ids.retain(|id| space.is_orphaned(&own_alarm(MemberId(*id)), &membership));
        assert_eq!(ids, [removed, restored]);
        assert!(!space.is_orphaned(&AlarmMember { member_id: removed, alarm: AlarmType::Corrupt as i32 }, &membership));
    }
}
