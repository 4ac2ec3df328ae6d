//! Finds out whether anybody else renews a held lease. A process that has not renewed a lease for a whole TTL counts it
//! as lost, so its locks may then be deleted.
//!
//! The server does not say who renews a lease. So the holder leaves a *gap* of half the TTL after its own renewal, and
//! then reads the remaining time. Clients renew after a third of the TTL, so any other renewer shows in that time. A
//! gap shortens the outage that the lease survives, so the holder leaves gaps only while somebody asks, and never again
//! once another renewer has shown.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::{Lease, Liveness};
use crate::response::LeaseId;

/// Two gaps last a whole TTL. The third covers another's renewal that coincided with our own, and so did not show.
const QUIET_GAPS: usize = 3;

/// A gap is longer by this factor, in case the server's clock is slower than ours.
const CLOCK_ALLOWANCE: f64 = 1.002;

/// What the gaps have shown. A lease's guard shares this value with the task that tracks the renewals.
#[derive(Clone)]
pub struct OtherRenewers(watch::Sender<Seen>);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Seen {
    /// No other renewer, in this many gaps in a row.
    Nobody(usize),
    Somebody,
}

impl OtherRenewers {
    pub fn new() -> Self {
        Self(watch::Sender::new(Seen::Nobody(0)))
    }

    /// Completes if nobody else renews the lease for a whole TTL, and otherwise never.
    pub async fn until_absent(&self) {
        // This fails only without a sender, and `self` is one.
        drop(self.0.subscribe().wait_for(|seen| matches!(seen, Seen::Nobody(QUIET_GAPS..))).await);
    }

    /// Whether the holder must leave a gap after this renewal. A TTL of one second has no room for a gap.
    pub(super) fn wants_gap(&self, ttl_seconds: i64) -> bool {
        if !matches!(*self.0.borrow(), Seen::Nobody(..QUIET_GAPS)) {
            return false;
        }
        let wants_gap = self.0.receiver_count() > 0 && ttl_seconds > 1;
        if !wants_gap {
            self.0.send_replace(Seen::Nobody(0));
        }
        wants_gap
    }

    /// Lets a gap pass, which begins with a confirmed renewal, and records whether anybody else has renewed the lease.
    pub(super) async fn observe_gap(self, mut lease: Lease, id: LeaseId, ttl_seconds: i64, liveness: Liveness) {
        // Whole seconds, because the server rounds the remaining time down.
        let left_seconds = ttl_seconds / 2;
        let seconds = |count: i64| Duration::from_secs(count.unsigned_abs());
        sleep(seconds(ttl_seconds - left_seconds).mul_f64(CLOCK_ALLOWANCE)).await;

        lease.connection = lease.connection.with_timeout(seconds(left_seconds) / 2);
        let sent = Instant::now();
        let remaining = lease.time_to_live(id).await.ok().map(|answer| answer.ttl).filter(|ttl| *ttl >= 0);
        if let Some(remaining) = remaining {
            liveness.extend(sent + seconds(remaining));
        }
        self.0.send_modify(|seen| {
            *seen = match (*seen, remaining) {
                (Seen::Nobody(gaps), Some(remaining)) if remaining < left_seconds => Seen::Nobody(gaps + 1),
                (Seen::Nobody(_), None) => Seen::Nobody(0),
                _ => Seen::Somebody,
            };
        });
    }
}
