//! What a member has noticed about the other members, for its report.

use std::collections::BTreeMap;
use std::time::Duration;

use kvorum_api::kvorumpb::{LastError, LateFollower, MemberReport, RemovedCaller};
use kvorum_api::{LogIndex, MemberId};
use kvorum_base::clock::MemberTime;

/// Longer errors of other members are cut.
pub const LAST_ERROR_CHARACTERS_MAX: usize = 1_000;

/// Removed members are counted for this long after the start.
const REMOVED_CALLERS_TIME: Duration = Duration::from_secs(3_600);

/// And one is named for this long after its last call.
const LAST_CALL_MILLISECONDS_MAX: u64 = 60_000;

#[derive(Default)]
pub struct Others {
    followers: Vec<Observed>,
    /// With their time.
    last_errors: BTreeMap<MemberId, (LastError, MemberTime)>,
    /// With the times of their first and last call.
    removed_callers: BTreeMap<MemberId, (MemberTime, MemberTime)>,
}

struct Observed {
    late: LateFollower,
    /// The commit index that it has not reached yet, and since when.
    index: LogIndex,
    since: MemberTime,
    was_connected: bool,
}

/// A member, as its leader sees it.
pub struct Follower {
    pub member_id: MemberId,
    pub matched_index: LogIndex,
    pub needs_database: bool,
    pub is_connected: bool,
}

impl Others {
    /// Called about once per second; without followers if this member does not lead.
    pub fn observe(&mut self, now: MemberTime, commit_index: LogIndex, followers: impl Iterator<Item = Follower>) {
        let observed = |Follower { member_id, matched_index, needs_database, is_connected }| {
            // A stream that carries nothing is replaced every few seconds, so a short break does not count.
            let continues = |before: &&Observed| {
                before.late.member_id == member_id.0
                    && matched_index < before.index
                    && (is_connected || before.was_connected)
            };
            let before = self.followers.iter().find(continues).map(|before| (before.index, before.since));
            let (index, since) = before.or(is_connected.then_some((commit_index, now)))?;
            let entries = commit_index.0.saturating_sub(matched_index.0);
            let late = LateFollower { member_id: member_id.0, entries, milliseconds: age(since, now), needs_database };
            Some(Observed { late, index, since, was_connected: is_connected })
        };
        self.followers = followers.filter_map(observed).collect();
    }

    /// The id must be in the member list, which bounds their number.
    pub fn record_last_error(&mut self, now: MemberTime, error: &LastError) {
        let id = MemberId(error.member_id);
        let text: String = error.error.chars().take(LAST_ERROR_CHARACTERS_MAX).collect();

        // A restarted member sends the same error from its `data-loss` file, but without `has_other_history`.
        let earlier = self.last_errors.get(&id).map(|(earlier, _)| earlier).filter(|earlier| earlier.error == text);
        let has_other_history = error.has_other_history || earlier.is_some_and(|earlier| earlier.has_other_history);
        self.last_errors.insert(id, (LastError { error: text, has_other_history, ..*error }, now));
    }

    /// The id must be that of a removed member.
    pub fn record_removed_caller(&mut self, now: MemberTime, member_id: MemberId) {
        self.removed_callers.entry(member_id).or_insert((now, now)).1 = now;
    }

    /// The report must have its member list.
    pub fn fill(&mut self, now: MemberTime, report: &mut MemberReport) {
        self.last_errors.retain(|id, _| report.members.iter().any(|member| member.id == id.0));
        let last_error =
            |(error, at): &(LastError, MemberTime)| LastError { age_milliseconds: age(*at, now), ..error.clone() };
        report.last_errors = self.last_errors.values().map(last_error).collect();
        report.late_followers =
            self.followers.iter().map(|observed| observed.late).filter(|late| late.milliseconds > 0).collect();
        let caller = |(id, (first, last)): (&MemberId, &(MemberTime, MemberTime))| RemovedCaller {
            member_id: id.0,
            lasted_milliseconds: age(*first, *last),
            age_milliseconds: age(*last, now),
        };
        let latest = self.removed_callers.iter().map(caller).min_by_key(|caller| caller.age_milliseconds);
        report.removed_caller = latest.filter(|caller| caller.age_milliseconds < LAST_CALL_MILLISECONDS_MAX);
        if now < MemberTime::START + REMOVED_CALLERS_TIME {
            report.removed_callers = u32::try_from(self.removed_callers.len()).unwrap_or(u32::MAX);
        }
    }
}

/// In milliseconds, for the report.
fn age(then: MemberTime, now: MemberTime) -> u64 {
    now.as_millis().saturating_sub(then.as_millis())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_follower_is_late_until_it_has_what_was_committed_when_it_fell_behind() {
        let mut others = Others::default();
        let mut late = |now, commit_index, matched_index, is_connected| {
            let follower = Follower {
                member_id: MemberId(2),
                matched_index: LogIndex(matched_index),
                needs_database: false,
                is_connected,
            };
            others.observe(now, LogIndex(commit_index), [follower].into_iter());
            let mut report = MemberReport::default();
            others.fill(now, &mut report);
            report.late_followers.first().map(|late| (late.entries, late.milliseconds))
        };
        assert_eq!(
            [late(MemberTime::from_millis(0), 100, 90, true), late(MemberTime::from_millis(1_000), 200, 190, true)],
            [None, None]
        );
        assert_eq!(
            [
                late(MemberTime::from_millis(2_000), 300, 195, false),
                late(MemberTime::from_millis(3_000), 400, 199, true)
            ],
            [Some((105, 1_000)), Some((201, 2_000))]
        );
        assert_eq!(
            [
                late(MemberTime::from_millis(4_000), 400, 400, true),
                late(MemberTime::from_millis(5_000), 400, 400, true)
            ],
            [None, None]
        );
        // The time in which it was down does not count.
        assert_eq!(
            [
                late(MemberTime::from_millis(6_000), 500, 400, false),
                late(MemberTime::from_millis(7_000), 500, 400, false),
                late(MemberTime::from_millis(8_000), 500, 400, true)
            ],
            [None; 3]
        );
    }
}
