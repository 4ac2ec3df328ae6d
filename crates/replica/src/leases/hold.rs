//! A renewal that waits for an entry of the leader's log may hold up others: members of etcd and of release 49e52aa5 read no further
//! renewal of its stream meanwhile. So the time of that wait does not count against leases.

use std::time::Duration;

use kvorum_api::LogIndex;
use kvorum_base::clock::MemberTime;
use kvorum_node::Consensus;

/// The wait of renewals for the entries that were in the log when it began.
#[derive(Default)]
pub(super) struct Hold {
    index: LogIndex,
    since: MemberTime,
    /// Until then, the renewals that were held up may still arrive.
    until: MemberTime,
}

impl Hold {
    /// A renewal cannot be answered yet. A short wait has no effect, and none is extended by later entries.
    pub(super) fn note_waiting(&mut self, now: MemberTime, consensus: &Consensus, election_timeout: Duration) {
        if consensus.applied_index() < self.index {
            if now >= self.since + election_timeout / 4 {
                self.until = now + election_timeout;
            }
        } else if now >= self.until {
            *self = Self { index: consensus.last_index(), since: now, until: MemberTime::START };
        }
    }

    /// The time after which no deadline counts as passed, if there is one.
    pub(super) fn since(&self, now: MemberTime) -> Option<MemberTime> {
        (now < self.until).then_some(self.since)
    }
}
