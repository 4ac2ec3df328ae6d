//! The three rules that let a lease outlive its TTL, and all their thresholds.
//!
//! A lease should not expire because the cluster kept its holder from renewing it. There are three ways in which that
//! can happen, and each has one rule. The rules are applied by the module `leases` of `kvorum-replica`, in files of
//! their names. Below, E is the election timeout.
//!
//! - **Postponement.** Renewals may not reach a leader that has heard from no quorum for a tick plus E/2, that was
//!   paused for as long, or that has just inherited deadlines. During that time and for E afterwards, a lease expires
//!   only if it is overdue by 3 E. The deadlines themselves do not change.
//! - **Credit.** A renewal that waits for a log entry may block other renewals behind it. The duration of such a stall
//!   is added to every lease, up to 10 E since the lease's last renewal. A renewal resets the lease's credit.
//! - **Inheritance.** A new leader restarts every timer with the TTL plus E, as in etcd, or plus 2 E if etcd may have
//!   led before. After a leadership transfer, however, the old leader sends its deadlines and credit, and the new
//!   leader shortens its timers to them. Inherited deadlines grow only by the message's transit time, and by any time
//!   beyond E/2 until the new leader's first commit.
//!
//! Under one leader, a lease therefore outlives its deadline by at most 13 E before the leader treats it as expired.
//!
//! Postponement is not expressed as credit, because credit lasts. Every short loss of contact would then extend all
//! abandoned leases, also those whose holders had minutes left to renew them, and every transfer would add to the sum.
//!
//! An example with E = 1 s and a TTL of 10 s:
//!
//! | time | event | the lease expires at |
//! |---|---|---|
//! | 0 s | Leader A receives the last renewal. | 10 s |
//! | 2 s to 4 s | A renewal of another lease is stalled at A. | 12 s: deadline 10 s, credit 2 s |
//! | 6 s | A transfers leadership to B, which restarts the timer. | 17 s: 6 s + TTL + E |
//! | just after 6 s | B inherits A's deadline and credit. | 12 s |
//! | 11 s | B stops hearing from its followers, and notices at 11.6 s. | postponed, at most to 15 s |
//! | 11.8 s | B hears from a quorum again. | postponed to 12.8 s |
//! | 12.8 s | No renewal has arrived, so B proposes the revocation. | expired |

use std::time::Duration;

/// The thresholds of postponement, credit and inheritance. All follow from the election timeout.
#[derive(Clone, Copy, Debug)]
pub struct LeaseExtensions {
    election_timeout: Duration,
}

impl LeaseExtensions {
    pub const fn new(election_timeout: Duration) -> Self {
        Self { election_timeout }
    }

    /// What a new leader adds to each lease. A hasty leader, such as etcd's, acknowledges renewals for up to two
    /// election timeouts after it has lost its quorum.
    pub fn after_election(self, may_succeed_hasty_leader: bool) -> Duration {
        if may_succeed_hasty_leader { 2 * self.election_timeout } else { self.election_timeout }
    }

    /// The leader begins to postpone expiries when no quorum has confirmed the leader for this long. The leader looks
    /// for confirmations only at its ticks, of which an election timeout has `election_ticks`, so one tick is added.
    pub fn contact_timeout(self, election_ticks: u64) -> Duration {
        let tick = self.election_timeout / u32::try_from(election_ticks).unwrap_or(u32::MAX);
        tick + self.election_timeout / 2
    }

    /// How long expiries stay postponed once renewals can reach the leader again, so that they have time to arrive.
    pub fn arrival_time(self) -> Duration {
        self.election_timeout
    }

    /// While expiries are postponed, a lease expires nevertheless once it is overdue by this long.
    pub fn postponement_max(self) -> Duration {
        3 * self.election_timeout
    }

    /// A renewal's wait for the leader's store counts as a stall, which extends all leases, after this long. Renewals
    /// wait for the store only if the feature gate `FastLeaseKeepAlive` is turned off, and then all of them do.
    pub fn stall_threshold_of_store(self) -> Duration {
        self.election_timeout / 10
    }

    /// A renewal whose outcome depends on a pending log entry counts as a stall, which extends all leases, after this
    /// long, if its sender continues with other renewals. The client behind that sender may still await each answer.
    pub fn stall_threshold_of_undecided(self) -> Duration {
        self.election_timeout
    }

    /// A stall of renewals, during which all leases are extended, lasts this long after the leader last saw a stalled
    /// renewal. A sender that still waits asks again within this time, and so continues the stall.
    pub fn stall_linger(self) -> Duration {
        self.election_timeout / 5
    }

    /// The most time that stalled renewals can add to a lease (its *credit*) between two renewals of that lease.
    pub fn credit_max(self) -> Duration {
        10 * self.election_timeout
    }

    /// The successor inherits the lease deadlines only if the leadership transfer leaves holders without a leader for
    /// less than this time. That time counts against inherited deadlines, so the successor must be able to postpone
    /// expiries for as long, and then give the waiting renewals time to arrive.
    pub fn transfer_max(self) -> Duration {
        self.postponement_max() - self.arrival_time()
    }

    /// A new leader answers no renewal before its first commit. Only this much of that wait counts against the lease
    /// deadlines that it has inherited; they are extended by the rest.
    pub fn first_commit_allowance(self) -> Duration {
        self.election_timeout / 2
    }
}
