//! Distinguishes a failover, which clients should not notice, from a lasting lack of a leader, which must send clients
//! to another member.
//!
//! A member that stops hearing its leader expects a successor: it allows one election timeout for an election to begin,
//! and a second for the election to succeed. During that time, calls that require a leader are not refused. This
//! matters because the watches of a killed leader reconnect to its followers during the election, and etcd's Go client
//! ends a watch for good on such a refusal.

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
    /// The state at startup, with a deadline that has already passed: a member that has not had a leader yet has no
    /// reason to expect one soon.
    pub const AT_START: Self = Self::Awaited { until: MemberTime::START };

    /// How much longer a leader is expected. `None` if the member has a leader, or has waited long enough.
    pub fn wait_left(self, now: MemberTime) -> Option<Duration> {
        match self {
            Self::Awaited { until } if now < until => Some(until - now),
            Self::Awaited { .. } | Self::Present => None,
        }
    }

    /// Computes the state after a step of raft. The deadline for a new leader only moves earlier until there is one.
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
