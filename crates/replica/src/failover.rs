//! Tells a change of the leader, which clients should not notice, from the lack of one, which must send them elsewhere.
//!
//! A member that stops hearing its leader expects a successor: an election begins within one election timeout, and gets
//! another one to succeed. Until then, calls that require a leader are not refused. etcd's Go client takes that refusal as
//! final for a watch, and the watches of a killed leader arrive at its followers just while they elect the next one.

use std::time::Duration;

use kvorum_base::clock::MemberTime;
use kvorum_node::Consensus;

/// Whether a member is in contact with a leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaderContact {
    /// The member leads, or hears from its leader.
    Present,
    /// The member expects to have a leader again by `until`, which may have passed.
    Awaited { until: MemberTime },
}

impl LeaderContact {
    /// A member that has had no leader since its start has no reason to expect one.
    pub const AT_START: Self = Self::Awaited { until: MemberTime::START };

    /// How much longer a leader is expected. `None` if the member has a leader, or has waited long enough.
    pub fn wait_left(self, now: MemberTime) -> Option<Duration> {
        match self {
            Self::Awaited { until } if now < until => Some(until - now),
            Self::Awaited { .. } | Self::Present => None,
        }
    }

    /// The contact after a step of raft.
    pub(crate) fn next(self, now: MemberTime, consensus: &Consensus, election_timeout: Duration) -> Self {
        if consensus.has_live_leader() {
            return Self::Present;
        }

        // Raft forgets its leader when the election begins.
        let has_election_begun = consensus.leader().is_none();
        let latest = now + if has_election_begun { election_timeout } else { 2 * election_timeout };
        match self {
            Self::Present => Self::Awaited { until: latest },
            Self::Awaited { until } => Self::Awaited { until: until.min(latest) },
        }
    }
}
