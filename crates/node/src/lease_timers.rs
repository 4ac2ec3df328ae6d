//! Lease expiry: one in-memory timer for each lease. Only the leader's timers run. Nothing here reads a clock.
//!
//! The basic rules are those of etcd's lessor (`server/lease/lessor.go`):
//!
//! - A new leader restarts every timer, with the lease's TTL or its last checkpoint, plus one election timeout.
//! - An expired lease is proposed for revocation, and again after [`REVOKE_RETRY`] if it still exists.
//! - A renewal of an expired lease waits for the revocation, so a renewal is never acknowledged and then ignored.
//! - A *checkpoint* saves a lease's remaining time in the log. It is due one interval after the grant, the last
//!   checkpoint or the election, if the lease had more than one interval left at that event.
//!
//! In addition, a lease gets *credit* for the time during which renewals were stalled at the leader, and expires at its
//! deadline plus that credit. [`crate::lease_extensions`] explains credit, and the other rules that move an expiry,
//! with a timeline.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kvorum_api::etcdserverpb::LeaseCheckpoint;
use kvorum_api::{LeaseId, Term};
use kvorum_base::clock::MemberTime;

use crate::LeaseExtensions;
use crate::limits::{LEASE_CHECKPOINTS_PER_PROPOSAL_MAX, LEASE_EXPIRIES_PER_CHECK_MAX};

/// How long a proposed revocation may take before it is proposed again.
pub const REVOKE_RETRY: Duration = Duration::from_secs(3);

/// Default time between checkpoints of one lease.
pub const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(300);

/// The expected rate of revocations. After an election, expiries are delayed so that at most three quarters of this
/// number fall into one second.
pub const REVOKES_PER_SECOND: usize = 1_000;

const SECOND: Duration = Duration::from_secs(1);

#[derive(Clone, Debug)]
struct Timer {
    ttl_seconds: i64,
    /// The remaining time that the last checkpoint saved; 0 if the lease has no checkpoint.
    remaining_ttl_seconds: i64,
    /// When the lease expires, not counting its credit (extra time for stalled renewals). `None` while this member is
    /// not the leader.
    deadline: Option<MemberTime>,
    /// The value of `StallTime::total` when the deadline was set. Only later stalls of renewals extend this lease.
    stalled_before: Duration,
    /// The extra time that the previous leader had given the lease for stalled renewals.
    inherited_credit: Duration,
    /// When `take_expired` next checks the lease. Later than the deadline while stalled renewals have extended the
    /// lease, or while its revocation is in flight.
    due: Option<MemberTime>,
    checkpoint_due: Option<MemberTime>,
    /// The last term in which this member, as the leader, granted or renewed the lease.
    renewed_in_term: Option<Term>,
    /// The lease has expired: its revocation was proposed, or will be at the next check.
    is_expired: bool,
}

/// The total time during which renewals were stalled at this member. The stall time since a lease's last renewal is
/// that lease's credit, up to `credit_max`: the lease expires that much later.
#[derive(Clone, Copy, Debug, Default)]
struct StallTime {
    total: Duration,
    credit_max: Duration,
}

impl Timer {
    fn credit(&self, stall_time: StallTime) -> Duration {
        (self.inherited_credit + (stall_time.total - self.stalled_before)).min(stall_time.credit_max)
    }

    /// When the lease expires: its deadline plus its credit (extra time for stalled renewals). `None` while the timers
    /// are stopped.
    fn end(&self, stall_time: StallTime) -> Option<MemberTime> {
        Some(self.deadline? + self.credit(stall_time))
    }

    fn set_deadline(&mut self, deadline: MemberTime, inherited_credit: Duration, stall_time: StallTime) {
        self.deadline = Some(deadline);
        self.due = self.deadline;
        self.stalled_before = stall_time.total;
        self.inherited_credit = inherited_credit;
    }
}

/// The deadline of one lease, as a leader passes it to its successor. The lease expires at `at` plus `credit`, the
/// extra time for stalled renewals.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Deadline {
    pub id: LeaseId,
    pub at: MemberTime,
    pub credit: Duration,
}

/// What a renewal did to the lease's timer. The answer to the holder also depends on the leader's unapplied entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimerRenewal {
    /// The timer was restarted. If `has_checkpoint` is set, a log entry must clear the checkpoint first; otherwise the
    /// next leader would restart the lease with the checkpoint's shorter time.
    Renewed {
        ttl_seconds: i64,
        has_checkpoint: bool,
    },
    /// The lease has expired and will be revoked. The caller retries once the revocation is applied.
    Expired,
    NotFound,
}

/// The timers of all leases.
#[derive(Debug, Default)]
pub struct LeaseTimers {
    timers: BTreeMap<LeaseId, Timer>,
    /// The running timers as (`Timer::due`, lease id), earliest first.
    expiries: BTreeSet<(MemberTime, LeaseId)>,
    /// The scheduled checkpoints as (`Timer::checkpoint_due`, lease id), earliest first.
    checkpoints: BTreeSet<(MemberTime, LeaseId)>,
    /// The term in which this member leads and the timers run; `None` while they are stopped.
    term: Option<Term>,
    /// `None` if checkpoints are off.
    checkpoint_interval: Option<Duration>,
    stall_time: StallTime,
    /// How many timers [`Self::demote`] has stopped.
    #[cfg(test)]
    stopped: usize,
}

impl LeaseTimers {
    /// Creates stopped timers. An interval of `None` turns checkpoints off (feature gate `LeaseCheckpoint`).
    pub fn new(checkpoint_interval: Option<Duration>) -> Self {
        Self { checkpoint_interval, ..Self::default() }
    }

    /// Adds the timer of a lease that was granted, or read from the backend at startup. `remaining_ttl_seconds` is the
    /// lease's stored checkpoint, or 0.
    pub fn insert(&mut self, now: MemberTime, id: LeaseId, ttl_seconds: i64, remaining_ttl_seconds: i64) {
        self.remove(id);
        let timer = Timer {
            ttl_seconds,
            remaining_ttl_seconds,
            deadline: None,
            stalled_before: self.stall_time.total,
            inherited_credit: Duration::ZERO,
            due: None,
            checkpoint_due: None,
            renewed_in_term: self.term,
            is_expired: false,
        };
        self.timers.insert(id, timer);

        if self.term.is_some() {
            let left = if remaining_ttl_seconds > 0 { remaining_ttl_seconds } else { ttl_seconds };
            self.set_deadline(id, now + duration_of(left));
            self.schedule_checkpoint(now, id);
        }
    }

    /// Removes the timer of a revoked lease.
    pub fn remove(&mut self, id: LeaseId) {
        if let Some(timer) = self.timers.remove(&id) {
            self.expiries.remove_due(timer.due, id);
            self.checkpoints.remove_due(timer.checkpoint_due, id);
        }
    }

    /// Records an applied checkpoint. The checkpoint takes effect at the next election; a running timer keeps its
    /// deadline.
    pub fn checkpoint(&mut self, now: MemberTime, id: LeaseId, remaining_ttl_seconds: i64) {
        let Some(timer) = self.timers.get_mut(&id) else { return };
        timer.remaining_ttl_seconds = remaining_ttl_seconds;
        if self.term.is_some() {
            self.schedule_checkpoint(now, id);
        }
    }

    /// Whether the timers run for `term`. Timers that still run for an earlier term must not be used: they miss the
    /// renewals that other leaders have handled since.
    pub fn run_in(&self, term: Term) -> bool {
        self.term == Some(term)
    }

    /// Starts the timers because this member became the leader of `term`. Every lease gets its TTL, or the time in its
    /// checkpoint, plus `grace` ([`LeaseExtensions::after_election`]). If many leases would expire in the same second,
    /// some get more. Further calls in the same term change nothing.
    pub fn promote(&mut self, term: Term, now: MemberTime, election_timeout: Duration, grace: Duration) {
        if self.term.replace(term) == Some(term) {
            return;
        }

        self.stall_time.credit_max = LeaseExtensions::new(election_timeout).credit_max();
        let interval = self.checkpoint_interval;
        for timer in self.timers.values_mut() {
            let left =
                if timer.renewed_in_term == Some(term) { timer.ttl_seconds } else { remaining_ttl_seconds(timer) };
            let left = duration_of(left);
            timer.set_deadline(now + left + grace, Duration::ZERO, self.stall_time);
            timer.is_expired = false;
            timer.checkpoint_due = interval.filter(|interval| left > *interval).map(|interval| now + interval);
        }
        self.rebuild_due_sets();

        if self.timers.len() >= REVOKES_PER_SECOND {
            self.spread_out(now, grace);
            self.rebuild_due_sets();
        }
    }

    /// Records that renewals were stalled for `time`. Every lease expires that much later, by at most
    /// [`LeaseExtensions::credit_max`] since its last renewal.
    pub fn add_stall(&mut self, time: Duration) {
        self.stall_time.total += time;
    }

    /// Applies the previous leader's deadlines and credit (extra time for stalled renewals) to the running timers. A
    /// deadline only moves earlier. Leases that have expired, or were granted or renewed in this term, are left alone.
    pub fn shorten(&mut self, deadlines: &[Deadline]) {
        for Deadline { id, at, credit } in deadlines {
            if let Some(timer) = self.timers.get_mut(id)
                && timer.renewed_in_term != self.term
                && !timer.is_expired
                && let Some(own) = timer.deadline
            {
                timer.set_deadline(own.min(*at), *credit, self.stall_time);
            }
        }
        self.rebuild_due_sets();
    }

    /// The deadlines to pass to the successor when this member's `term` as the leader ends. `inherited` holds the
    /// previous leader's deadlines if they were not applied to the timers yet.
    pub fn final_deadlines(&mut self, term: Term, mut inherited: Vec<Deadline>) -> Vec<Deadline> {
        if !self.run_in(term) {
            inherited
                .retain(|lease| self.timers.get(&lease.id).is_none_or(|timer| timer.renewed_in_term != Some(term)));
            return inherited;
        }

        if !inherited.is_empty() {
            self.shorten(&inherited);
        }

        let deadline = |(id, timer): (&LeaseId, &Timer)| {
            Some(Deadline { id: *id, at: timer.deadline?, credit: timer.credit(self.stall_time) })
        };
        self.timers.iter().filter_map(deadline).collect()
    }

    /// Rebuilds `expiries` and `checkpoints` from all timers. Building in bulk is faster than single updates, and a new
    /// leader's first heartbeats wait for this work.
    fn rebuild_due_sets(&mut self) {
        self.expiries = due_times(&self.timers, |timer| timer.due);
        self.checkpoints = due_times(&self.timers, |timer| timer.checkpoint_due);
    }

    /// Stops the timers because this member is not the leader. A call on stopped timers returns at once, so a follower
    /// may repeat it freely.
    pub fn demote(&mut self) {
        // Timers run only from a promotion to the next demotion.
        if self.term.take().is_none() {
            return;
        }

        self.expiries.clear();
        self.checkpoints.clear();
        for timer in self.timers.values_mut() {
            #[cfg(test)]
            {
                self.stopped += 1;
            }
            timer.deadline = None;
            timer.due = None;
            timer.checkpoint_due = None;
        }
    }

    /// Renews a lease as the leader of `term`, which restarts its full TTL.
    ///
    /// A lease whose deadline plus credit (extra time for stalled renewals) is at or before `expiry_cutoff` has expired
    /// and is not renewed. If the timers do not run in `term` yet, the full TTL starts when they do.
    pub fn renew(&mut self, term: Term, now: MemberTime, expiry_cutoff: MemberTime, id: LeaseId) -> TimerRenewal {
        let Some(timer) = self.timers.get_mut(&id) else { return TimerRenewal::NotFound };
        let ttl_seconds = timer.ttl_seconds;
        let renewed = TimerRenewal::Renewed { ttl_seconds, has_checkpoint: timer.remaining_ttl_seconds > 0 };

        if self.term != Some(term) {
            timer.renewed_in_term = Some(term);
            return renewed;
        }

        if !timer.is_expired && timer.end(self.stall_time).is_some_and(|end| end <= expiry_cutoff) {
            // Move the lease to the front of the expiry queue, because its holder waits for the revocation.
            timer.is_expired = true;
            self.expiries.remove_due(timer.due.replace(MemberTime::START), id);
            self.expiries.insert((MemberTime::START, id));
        }
        if timer.is_expired {
            return TimerRenewal::Expired;
        }

        timer.renewed_in_term = Some(term);
        self.set_deadline(id, now + duration_of(ttl_seconds));
        renewed
    }

    /// The granted TTL and the seconds left, rounded down; `None` if the lease has no timer. While the timers are
    /// stopped, the whole TTL is left.
    ///
    /// The seconds left are never negative. Clients read a negative value as "the lease is gone", but an expired lease
    /// is gone only once its revocation is committed.
    pub fn time_to_live(&self, now: MemberTime, id: LeaseId) -> Option<(i64, i64)> {
        let timer = self.timers.get(&id)?;
        Some((timer.ttl_seconds, timer.end(self.stall_time).map_or(timer.ttl_seconds, |end| whole_seconds(end - now))))
    }

    /// Takes the expired leases whose revocation must be proposed, the longest overdue first and at most
    /// `LEASE_EXPIRIES_PER_CHECK_MAX` of them.
    pub fn take_expired(&mut self, now: MemberTime) -> Vec<LeaseId> {
        let running = if self.term.is_some() { self.timers.len() } else { 0 };
        assert_eq!(self.expiries.len(), running, "each running timer has one place in the queue of expiries");

        let mut expired = Vec::new();
        while let Some(&(due, id)) = self.expiries.first() {
            if due > now || expired.len() == LEASE_EXPIRIES_PER_CHECK_MAX {
                break;
            }

            self.expiries.pop_first();
            let timer = self.timers.get_mut(&id).expect("an expiry belongs to a timer");
            assert_eq!(timer.due, Some(due), "no outdated expiry stays in the queue");
            // A lease that stalled renewals have extended is checked again at its new end, an expired lease after
            // `REVOKE_RETRY`.
            let later_end = timer.end(self.stall_time).filter(|end| *end > now && !timer.is_expired);
            let again = later_end.unwrap_or(now + REVOKE_RETRY);
            self.expiries.insert((again, id));
            timer.due = Some(again);
            if later_end.is_none() {
                timer.is_expired = true;
                expired.push(id);
            }
        }
        expired
    }

    /// Takes the checkpoints that are due, at most `LEASE_CHECKPOINTS_PER_PROPOSAL_MAX` of them.
    pub fn take_checkpoints(&mut self, now: MemberTime) -> Vec<LeaseCheckpoint> {
        let mut checkpoints = Vec::new();
        while let Some(&(due, id)) = self.checkpoints.first() {
            if due > now || checkpoints.len() == LEASE_CHECKPOINTS_PER_PROPOSAL_MAX {
                break;
            }

            self.checkpoints.pop_first();
            let timer = self.timers.get_mut(&id).expect("a checkpoint belongs to a timer");
            assert_eq!(timer.checkpoint_due, Some(due), "no outdated checkpoint stays in the queue");
            timer.checkpoint_due = None;
            let left = timer.end(self.stall_time).map_or(Duration::ZERO, |end| end - now);
            let remaining = whole_seconds(left) + i64::from(left.subsec_nanos() > 0);
            if !left.is_zero() && remaining < timer.ttl_seconds {
                checkpoints.push(LeaseCheckpoint { id: id.0, remaining_ttl: remaining });
            }
        }
        checkpoints
    }

    /// The earliest time at which `take_expired` or `take_checkpoints` may return something.
    pub fn next_due(&self) -> Option<MemberTime> {
        let expiry = self.expiries.first().map(|&(due, _)| due);
        let checkpoint = self.checkpoints.first().map(|&(due, _)| due);
        expiry.into_iter().chain(checkpoint).min()
    }

    fn set_deadline(&mut self, id: LeaseId, deadline: MemberTime) {
        assert!(self.term.is_some(), "only the timers of a leader run");
        let timer = self.timers.get_mut(&id).expect("the caller checked that the lease exists");
        assert!(!timer.is_expired, "an expired lease gets no new deadline from the same leader");
        let previous = timer.due;
        timer.set_deadline(deadline, Duration::ZERO, self.stall_time);
        self.expiries.remove_due(previous, id);
        self.expiries.insert((deadline, id));
    }

    fn schedule_checkpoint(&mut self, now: MemberTime, id: LeaseId) {
        let Some(interval) = self.checkpoint_interval else { return };
        let timer = self.timers.get_mut(&id).expect("the caller checked that the lease exists");
        let previous = timer.checkpoint_due.take();
        let left = duration_of(remaining_ttl_seconds(timer));
        let due = (left > interval).then_some(now + interval);
        timer.checkpoint_due = due;
        self.checkpoints.remove_due(previous, id);
        if let Some(due) = due {
            self.checkpoints.insert((due, id));
        }
    }

    /// Spreads out expiries after an election, when many leases would expire in the same second.
    ///
    /// At most three quarters of [`REVOKES_PER_SECOND`] stay in each second. The other leases move to a later second
    /// with room, plus `extension`. No deadline moves earlier. The caller must call `rebuild_due_sets` afterwards.
    fn spread_out(&mut self, now: MemberTime, extension: Duration) {
        let per_second = REVOKES_PER_SECOND * 3 / 4;
        let due: Vec<(MemberTime, LeaseId)> = self.expiries.iter().copied().collect();
        let mut window_start = due.first().map_or(now, |&(deadline, _)| deadline);
        let mut window_count = 0;

        for (deadline, id) in due {
            let slot = window_start.max(deadline);
            if slot >= window_start + SECOND {
                window_start = slot;
                window_count = 0;
            }
            if window_count == per_second {
                window_start += SECOND;
                window_count = 0;
            }

            window_count += 1;
            let target = window_start.max(deadline);
            if target > deadline {
                let timer = self.timers.get_mut(&id).expect("an expiry belongs to a timer");
                timer.deadline = Some(target + extension);
                timer.due = timer.deadline;
            }
        }
    }
}

fn due_times(
    timers: &BTreeMap<LeaseId, Timer>,
    of: fn(&Timer) -> Option<MemberTime>,
) -> BTreeSet<(MemberTime, LeaseId)> {
    timers.iter().filter_map(|(id, timer)| Some((of(timer)?, *id))).collect()
}

fn remaining_ttl_seconds(timer: &Timer) -> i64 {
    if timer.remaining_ttl_seconds > 0 { timer.remaining_ttl_seconds } else { timer.ttl_seconds }
}

fn duration_of(seconds: i64) -> Duration {
    Duration::from_secs(u64::try_from(seconds).unwrap_or(0))
}

fn whole_seconds(duration: Duration) -> i64 {
    i64::try_from(duration.as_secs()).unwrap_or(i64::MAX)
}

trait RemoveDue {
    fn remove_due(&mut self, due: Option<MemberTime>, id: LeaseId);
}

impl RemoveDue for BTreeSet<(MemberTime, LeaseId)> {
    fn remove_due(&mut self, due: Option<MemberTime>, id: LeaseId) {
        if let Some(due) = due {
            let was_queued = self.remove(&(due, id));
            assert!(was_queued, "a timer is queued at the time that it records");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(milliseconds: u64) -> MemberTime {
        MemberTime::from_millis(milliseconds)
    }

    fn leader_timers() -> LeaseTimers {
        let mut timers = LeaseTimers::new(Some(CHECKPOINT_INTERVAL));
        timers.promote(Term(2), at(0), Duration::ZERO, Duration::ZERO);
        timers
    }

    #[test]
    fn an_expired_lease_is_proposed_for_revocation_until_it_is_revoked() {
        let mut timers = leader_timers();
        timers.insert(at(0), LeaseId(1), 10, 0);
        assert!(timers.take_expired(at(9_999)).is_empty());
        assert_eq!(timers.next_due(), Some(at(10_000)));
        assert_eq!(timers.take_expired(at(10_000)), [LeaseId(1)]);
        assert!(timers.take_expired(at(10_001)).is_empty());
        assert_eq!(timers.take_expired(at(13_000)), [LeaseId(1)]);
        timers.remove(LeaseId(1));
        assert!(timers.take_expired(at(99_000)).is_empty());
        assert_eq!(timers.next_due(), None);
    }

    #[test]
    fn a_renewal_after_the_deadline_waits_for_the_revocation() {
        let mut timers = leader_timers();
        timers.insert(at(0), LeaseId(1), 10, 0);
        assert_eq!(
            timers.renew(Term(2), at(9_000), at(9_000), LeaseId(1)),
            TimerRenewal::Renewed { ttl_seconds: 10, has_checkpoint: false }
        );
        assert!(timers.take_expired(at(18_999)).is_empty());
        assert_eq!(timers.renew(Term(2), at(19_000), at(19_000), LeaseId(1)), TimerRenewal::Expired);
        assert_eq!(timers.take_expired(at(19_000)), [LeaseId(1)]);
        timers.remove(LeaseId(1));
        assert_eq!(timers.renew(Term(2), at(19_001), at(19_001), LeaseId(1)), TimerRenewal::NotFound);
    }

    #[test]
    fn an_expired_lease_is_not_reported_as_gone_before_its_revocation() {
        let mut timers = LeaseTimers::new(None);
        timers.promote(Term(2), at(0), SECOND, SECOND);
        timers.insert(at(0), LeaseId(1), 5, 0);
        assert_eq!(timers.take_expired(at(5_000)), [LeaseId(1)]);
        assert_eq!(timers.time_to_live(at(6_500), LeaseId(1)), Some((5, 0)));
    }

    #[test]
    fn only_the_leaders_timers_run_and_an_election_extends_them() {
        let mut timers = LeaseTimers::new(Some(CHECKPOINT_INTERVAL));
        timers.insert(at(0), LeaseId(1), 10, 4);
        assert!(timers.take_expired(at(u64::MAX / 2)).is_empty());
        timers.promote(Term(2), at(100_000), SECOND, SECOND);
        assert_eq!(timers.time_to_live(at(100_000), LeaseId(1)), Some((10, 5)));
        assert_eq!(
            timers.renew(Term(2), at(100_001), at(100_001), LeaseId(1)),
            TimerRenewal::Renewed { ttl_seconds: 10, has_checkpoint: true }
        );
        timers.checkpoint(at(100_001), LeaseId(1), 0);
        assert_eq!(
            timers.renew(Term(2), at(100_001), at(100_001), LeaseId(1)),
            TimerRenewal::Renewed { ttl_seconds: 10, has_checkpoint: false }
        );
        timers.demote();
        assert_eq!(timers.next_due(), None);
    }

    #[test]
    fn a_renewal_before_the_timers_run_overrides_a_checkpoint_and_the_previous_leader() {
        let mut timers = LeaseTimers::new(None);
        (1..=2).for_each(|id| timers.insert(at(0), LeaseId(id), 10, 4));
        timers.renew(Term(2), at(0), at(0), LeaseId(1));
        let ends = |id, milliseconds| Deadline { id, at: at(milliseconds), credit: Duration::ZERO };
        let inherited = vec![ends(LeaseId(1), 500), ends(LeaseId(2), 500)];
        assert_eq!(timers.final_deadlines(Term(2), inherited.clone()), [ends(LeaseId(2), 500)]);
        timers.promote(Term(2), at(0), SECOND, SECOND);
        assert_eq!(timers.final_deadlines(Term(2), inherited), [ends(LeaseId(1), 11_000), ends(LeaseId(2), 500)]);
    }

    #[test]
    fn a_follower_with_many_leases_looks_at_none_of_them_in_its_turns() {
        let mut timers = LeaseTimers::new(Some(CHECKPOINT_INTERVAL));
        (1..=1_000).for_each(|id| timers.insert(at(0), LeaseId(id), 1_000, 0));
        timers.demote();
        assert_eq!(timers.stopped, 0, "none was running");
        timers.promote(Term(2), at(0), Duration::ZERO, Duration::ZERO);
        timers.demote();
        assert_eq!(timers.stopped, 1_000);
        timers.demote();
        assert_eq!(timers.stopped, 1_000, "they were stopped already");
        assert_eq!(timers.next_due(), None);
    }

    #[test]
    fn long_leases_are_checkpointed_every_interval() {
        let mut timers = leader_timers();
        timers.insert(at(0), LeaseId(1), 1_000, 0);
        timers.insert(at(0), LeaseId(2), 300, 0);
        assert!(timers.take_checkpoints(at(299_999)).is_empty());
        assert_eq!(timers.take_checkpoints(at(300_000)), [LeaseCheckpoint { id: 1, remaining_ttl: 700 }]);
        timers.checkpoint(at(300_000), LeaseId(1), 700);
        assert_eq!(timers.take_checkpoints(at(600_000)), [LeaseCheckpoint { id: 1, remaining_ttl: 400 }]);
    }

    #[test]
    fn after_an_election_expiries_are_spread_out_and_none_comes_earlier() {
        let mut timers = LeaseTimers::new(None);
        for id in 1..=3_000 {
            timers.insert(at(0), LeaseId(id), 5, 0);
        }
        timers.promote(Term(2), at(0), Duration::ZERO, Duration::ZERO);
        let mut revoked = 0;
        for second in 0..20u64 {
            let mut here = 0;
            loop {
                let expired = timers.take_expired(at(second * 1_000));
                if expired.is_empty() {
                    break;
                }
                here += expired.len();
                expired.into_iter().for_each(|id| timers.remove(id));
            }
            assert!(second >= 5 || here == 0);
            assert!(here <= 750, "{here} in second {second}");
            revoked += here;
        }
        assert_eq!(revoked, 3_000);
    }
}
