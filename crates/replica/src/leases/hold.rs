//! A renewal that waits for an entry of the leader's log may hold up others: members of etcd and of release 49e52aa5 read no further
//! renewal of its stream meanwhile, and a client may await each answer. So the time of that wait does not count against leases.

use std::time::Duration;

use kvorum_api::LogIndex;
use kvorum_base::clock::MemberTime;
use kvorum_node::Consensus;

/// Measures the time in which renewals are held up. Each wait is for the entries that were in the log when it began.
#[derive(Default)]
pub(super) struct Hold {
    /// The last wait.
    began: MemberTime,
    index: LogIndex,
    /// Renewals are held up until then, and the time before `counted` was taken.
    until: MemberTime,
    counted: MemberTime,
}

impl Hold {
    /// A renewal cannot be answered yet. Its wait counts, from the beginning, once it has lasted for `harmless`.
    pub(super) fn note_waiting(
        &mut self,
        now: MemberTime,
        harmless: Duration,
        consensus: &Consensus,
        election_timeout: Duration,
    ) {
        if consensus.applied_index() >= self.index {
            self.began = now;
            self.index = consensus.last_index();
        }
        if now >= self.began + harmless {
            if now > self.until {
                // An entry may stay unapplied while no renewal waits for it.
                self.counted = self.counted.max(now - harmless);
            }
            // By then a caller that still waits has asked again.
            self.until = now + election_timeout / 5;
        }
    }

    /// The time in which renewals were held up since the last call.
    pub(super) fn take_waited(&mut self, now: MemberTime) -> Duration {
        let end = now.min(self.until).max(self.counted);
        end - std::mem::replace(&mut self.counted, end)
    }
}
