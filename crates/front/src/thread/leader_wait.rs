//! What becomes of calls that require a leader while the cluster elects one. [`kvorum_replica::failover`] decides how
//! long a member expects the next leader.

use std::time::{Duration, Instant};

use kvorum_member::core::Core;
use kvorum_replica::failover::LeaderContact;

use crate::transport::Call;

/// Whether a member has the leader that a call requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaderCheck {
    Passed,
    /// The member has just lost its leader, and expects the next one.
    Undecided,
    Failed,
}

impl LeaderCheck {
    pub fn of(core: &Core, call: &Call) -> Self {
        if !call.require_leader {
            return Self::Passed;
        }
        match core.status.leader_contact() {
            _ if core.status.is_isolated() => Self::Failed,
            LeaderContact::Present => Self::Passed,
            contact if contact.wait_left(core.now()).is_some() => Self::Undecided,
            LeaderContact::Awaited { .. } => Self::as_in_etcd(core),
        }
    }

    /// Waits for the election, and returns `Passed` or `Failed`. A call waits for at most half of its time, so that its
    /// client can still use another member, and not at a member that stops.
    pub async fn after_election(core: &Core, call: &Call) -> Self {
        let time_left = call.deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()));
        let mut leaving = core.lifecycle.watch_leaving();
        tokio::select! {
            () = end_of_election(core) => {}
            () = tokio::time::sleep(time_left.map_or(Duration::MAX, |time| time / 2)) => {}
            _ = leaving.wait_for(|is_leaving| *is_leaving) => {}
        }
        Self::as_in_etcd(core)
    }

    /// A silent leader counts until an election begins. A learner begins none.
    fn as_in_etcd(core: &Core) -> Self {
        if core.leader().is_some() { Self::Passed } else { Self::Failed }
    }
}

async fn end_of_election(core: &Core) {
    let mut contact = core.status.watch_leader_contact();
    loop {
        let Some(wait) = contact.borrow_and_update().wait_left(core.now()) else { return };
        // The sender lives as long as the member.
        drop(tokio::time::timeout(wait, contact.changed()).await);
    }
}
