//! Postpones expiries while renewals may be unable to reach the leader.
//!
//! For example, the leader's process is paused for two seconds, while the renewals of a lease wait in the network. When
//! the process continues, the lease's deadline has passed. The leader notices that no quorum has confirmed it for a
//! while, and gives the renewals time to arrive before it revokes the lease. [`kvorum_node::lease_extensions`] has the
//! thresholds.

use kvorum_base::clock::MemberTime;
use kvorum_node::{Consensus, LeaseExtensions};

/// Tracks the leader's contact with a quorum, and decides from it whether expiries are postponed.
pub(super) struct Postponement {
    extensions: LeaseExtensions,
    /// The latest round of heartbeats that a quorum had confirmed at the last tick.
    confirmed_round: u64,
    /// The time of the first tick that saw `confirmed_round` confirmed.
    last_contact: MemberTime,
    /// Expiries are postponed until this time, even if the leader has contact with a quorum.
    until: MemberTime,
}

impl Postponement {
    /// A new leader has contact with a quorum at `now`, since that quorum has just elected it.
    pub(super) fn new(now: MemberTime, extensions: LeaseExtensions) -> Self {
        Self { extensions, confirmed_round: 0, last_contact: now, until: MemberTime::START }
    }

    pub(super) fn handle_tick(&mut self, now: MemberTime, consensus: &Consensus) {
        if self.has_lost_contact(now, consensus) {
            self.await_renewals(now);
        }
        if consensus.confirmed_round() > self.confirmed_round {
            self.confirmed_round = consensus.confirmed_round();
            self.last_contact = now;
        }
    }

    /// Postpones expiries until the renewals that could not reach this leader before `now` have had time to arrive.
    pub(super) fn await_renewals(&mut self, now: MemberTime) {
        self.until = now + self.extensions.arrival_time();
    }

    /// A lease has expired if its deadline plus its credit (extra time for stalled renewals) is at or before the
    /// returned time. That time is `now`, or earlier while expiries are postponed.
    pub(super) fn expiry_cutoff(&self, now: MemberTime, consensus: &Consensus) -> MemberTime {
        let is_postponed = now < self.until || self.has_lost_contact(now, consensus);
        if is_postponed { now - self.extensions.postponement_max() } else { now }
    }

    /// When a quorum was last seen to confirm this leader.
    pub(super) fn last_contact(&self) -> MemberTime {
        self.last_contact
    }

    fn has_lost_contact(&self, now: MemberTime, consensus: &Consensus) -> bool {
        now > self.last_contact + self.extensions.contact_timeout(consensus.election_ticks())
    }
}
