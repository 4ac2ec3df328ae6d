//! Measures how long renewals are stalled at the leader, so that this time does not count against leases.
//!
//! For example, a client renews leases X and Y on one stream. X has expired, so its renewal waits until the revocation
//! is committed, which takes seconds on slow disks. A member of etcd reads no further renewal from the stream
//! meanwhile, and a client may also await each answer. So Y's renewal never reaches the leader, and Y would expire
//! although its holder is alive. To prevent that, every lease gets the duration of the stall as *credit*.
//! [`kvorum_node::lease_extensions`] has the thresholds.

use std::time::Duration;

use kvorum_api::LogIndex;
use kvorum_base::clock::MemberTime;
use kvorum_node::{Consensus, LeaseExtensions};

/// Measures renewal stalls: periods in which a renewal waits for a log entry and may block other renewals.
#[derive(Default)]
pub(super) struct RenewalStall {
    /// When the latest wait for log entries began.
    began: MemberTime,
    /// The last index of the log when the latest wait for log entries began. The wait lasts until this entry is
    /// applied.
    index: LogIndex,
    /// The time until which renewals count as stalled. Each report of a renewal that still waits extends it.
    until: MemberTime,
    /// The stall time before this moment has been returned by `take_waited`, or does not count.
    counted: MemberTime,
}

impl RenewalStall {
    /// Records that a renewal waits for a log entry. Once the wait has lasted for `threshold`, it counts as a stall,
    /// including that first part.
    pub(super) fn record_waiting(
        &mut self,
        now: MemberTime,
        threshold: Duration,
        consensus: &Consensus,
        extensions: LeaseExtensions,
    ) {
        if consensus.applied_index() >= self.index {
            self.began = now;
            self.index = consensus.last_index();
        }

        if now >= self.began + threshold {
            if now > self.until {
                // A new stall reaches back by at most `threshold`: the entry may have been unapplied for longer, while
                // no renewal waited for it.
                self.counted = self.counted.max(now - threshold);
            }
            self.until = now + extensions.stall_linger();
        }
    }

    /// Returns how long renewals were stalled since the previous call.
    pub(super) fn take_waited(&mut self, now: MemberTime) -> Duration {
        let end = now.min(self.until).max(self.counted);
        end - std::mem::replace(&mut self.counted, end)
    }
}
