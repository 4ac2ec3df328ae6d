//! Finds out whether anybody else renews a held lease. A process that has not renewed a lease for a whole TTL counts it
//! as lost, so that is when another process may take its locks.
//!
//! The server does not say who renews a lease. So while somebody asks, the holder leaves a *gap* of half the TTL after
//! each of its own renewals, and then reads the remaining time. Clients renew after a third of the TTL, so any other
//! renewer shows in that time.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::{Lease, Liveness};
use crate::backoff::jittered_by;
use crate::response::LeaseId;

/// Two gaps last a whole TTL. The third covers another's renewal that coincided with our own, and so did not show.
const QUIET_GAPS: usize = 3;

/// A gap is longer by this factor, in case the server's clock is slower than ours.
const CLOCK_ALLOWANCE: f64 = 1.002;

/// How many gaps in a row have shown no other renewer; None before a series of gaps. A lease's guard shares this value
/// with the task that tracks the renewals.
#[derive(Clone, Default)]
pub struct OtherRenewers(watch::Sender<Option<usize>>);

impl OtherRenewers {
    /// Waits until nobody else has renewed the lease for a whole TTL.
    pub async fn until_gone(&self) {
        let mut quiet_gaps = self.0.subscribe();
        while quiet_gaps.changed().await.is_ok() && *quiet_gaps.borrow() < Some(QUIET_GAPS) {}
    }

    /// Whether the holder must leave a gap after this renewal. A TTL of one second has no room for a gap.
    pub(super) fn wants_gap(&self, ttl_seconds: i64) -> bool {
        let wants_gap = self.0.receiver_count() > 0 && ttl_seconds > 1;
        if !wants_gap {
            self.0.send_replace(None);
        }
        wants_gap
    }

    /// Lets a gap pass, which begins with a confirmed renewal, and records whether anybody else has renewed the lease.
    pub(super) async fn observe_gap(self, mut lease: Lease, id: LeaseId, ttl_seconds: i64, liveness: Liveness) {
        // Whole seconds, because the server rounds the remaining time down.
        let left_seconds = ttl_seconds / 2;
        let seconds = |count: i64| Duration::from_secs(count.unsigned_abs());
        let gap = seconds(ttl_seconds - left_seconds).mul_f64(CLOCK_ALLOWANCE);
        if self.0.borrow().is_none() {
            // A series begins at a random time. Processes that renew in step would not see each other.
            sleep(jittered_by(gap / 4, 1.0)).await;
            self.0.send_replace(Some(0));
            return;
        }
        sleep(gap).await;

        lease.connection = lease.connection.with_timeout(seconds(left_seconds) / 2);
        let sent = Instant::now();
        let remaining = lease.time_to_live(id).await.ok().map(|answer| answer.ttl).filter(|ttl| *ttl >= 0);
        if let Some(remaining) = remaining {
            liveness.extend(sent + seconds(remaining));
        }
        let is_quiet = remaining.is_some_and(|remaining| remaining < left_seconds);
        self.0.send_modify(|quiet_gaps| *quiet_gaps = quiet_gaps.filter(|_| is_quiet).map(|count| count + 1));
    }
}
