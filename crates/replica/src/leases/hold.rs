//! A renewal that waits for an entry of the leader's log may hold up others: members of etcd and of release 49e52aa5 read no further
//! renewal of its stream meanwhile, and a client may await each answer. So the time of that wait does not count against leases.

use std::time::Duration;

use kvorum_api::LogIndex;
use kvorum_base::clock::MemberTime;
use kvorum_node::Consensus;

use crate::limits::LEASE_HOLD_ELECTION_TIMEOUTS_MAX;

/// Waits of renewals that follow each other closely. Each is for the entries that were in the log when it began.
#[derive(Default)]
pub(super) struct Hold {
    /// When the first wait began.
    since: MemberTime,
    /// The last wait.
    began: MemberTime,
    index: LogIndex,
    /// Until then, the renewals that were held up may still arrive.
    until: MemberTime,
}

impl Hold {
    /// A renewal cannot be answered yet. That has no effect until it has waited for `harmless`.
    pub(super) fn note_waiting(
        &mut self,
        now: MemberTime,
        harmless: Duration,
        consensus: &Consensus,
        election_timeout: Duration,
    ) {
        if consensus.applied_index() >= self.index {
            if now >= self.until {
                self.since = now;
            }
            if now >= self.since + LEASE_HOLD_ELECTION_TIMEOUTS_MAX * election_timeout {
                return;
            }
            self.began = now;
            self.index = consensus.last_index();
        }
        if now >= self.began + harmless {
            self.until = now + election_timeout;
        }
    }

    /// The time after which no deadline counts as passed, if there is one.
    pub(super) fn since(&self, now: MemberTime) -> Option<MemberTime> {
        (now < self.until).then_some(self.since)
    }
}
