//! Finds out whether anybody else renews a held lease.
//!
//! The server does not say who renews a lease. So the holder reads the remaining time a while after its own renewal,
//! and then renews again. That *sample* shows a renewal by anybody else in between.
//!
//! Most samples are shorter than the usual time between renewals, so they delay none. But they miss a renewal that
//! coincides with the holder's own, and another renewer can stay in step with them. So the last sample lasts half a
//! TTL, in which every running client renews.
//!
//! The result is only very likely true. Nothing that must be exclusive may rely on it.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::sleep;

use super::Lease;
use crate::backoff::jittered_by;
use crate::response::LeaseId;

/// Samples in a row must cover this many TTLs. Clients renew three times in each.
const QUIET_TTLS: i64 = 2;

/// The server rounds the remaining time down to whole seconds, so a shorter sample shows nothing.
const SAMPLE_MIN: Duration = Duration::from_secs(1);

/// A sample lasts about this much longer than whole seconds. For as long after its beginning, renewals go unseen.
const SAMPLE_EXCESS: Duration = Duration::from_millis(20);

/// How many seconds of samples in a row have shown no other renewer. A lease's guard shares this value with
/// the task that tracks the renewals.
#[derive(Clone, Default)]
pub struct OtherRenewers(watch::Sender<Quiet>);

#[derive(Clone, Copy, Default)]
struct Quiet {
    seconds: i64,
    is_absent: bool,
}

pub(super) struct Sample {
    length: Duration,
    /// The sample decides. It ends only after the holder's next renewal would be due.
    pub is_last: bool,
}

impl OtherRenewers {
    /// Completes once nobody else has renewed the lease for two to three TTLs. With a TTL of three seconds or less,
    /// that cannot be seen, and this never completes.
    pub async fn until_absent(&self) {
        // Without another caller no samples were taken, so an earlier absence says nothing about the time since.
        if self.0.receiver_count() == 0 {
            self.0.send_replace(Quiet::default());
        }
        // This fails only without a sender, and `self` is one.
        drop(self.0.subscribe().wait_for(|quiet| quiet.is_absent).await);
    }

    /// The sample that begins with a confirmed renewal; `None` if nobody asks, or the TTL is too short.
    pub(super) fn next_sample(&self, ttl_seconds: i64) -> Option<Sample> {
        let room = (Duration::from_secs(ttl_seconds.unsigned_abs()) / 3).saturating_sub(SAMPLE_MIN);
        (self.0.receiver_count() > 0 && !room.is_zero()).then(|| {
            let is_last = self.0.borrow().seconds + ttl_seconds / 2 >= QUIET_TTLS * ttl_seconds;
            let short = SAMPLE_MIN + jittered_by(room / 4, 1.0);
            let seconds = if is_last { ttl_seconds.unsigned_abs() / 2 } else { short.as_secs() };
            Sample { length: Duration::from_secs(seconds) + jittered_by(SAMPLE_EXCESS, 0.5), is_last }
        })
    }

    /// Lets a sample pass, and records whether anybody else has renewed the lease.
    pub(super) async fn take_sample(self, lease: Lease, id: LeaseId, ttl_seconds: i64, sample: Sample) {
        let Sample { length, is_last } = sample;
        sleep(length).await;
        let seconds = i64::try_from(length.as_secs()).unwrap_or(i64::MAX);
        let is_quiet = lease.time_to_live(id).await.is_ok_and(|left| (0..ttl_seconds - seconds).contains(&left.ttl));
        self.0.send_modify(|quiet| {
            *quiet = if is_quiet {
                Quiet { seconds: quiet.seconds + seconds, is_absent: is_last }
            } else {
                Quiet::default()
            };
        });
    }
}
