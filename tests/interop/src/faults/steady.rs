//! The steady client of a member: it puts at a fixed rate and renews a lease, without waiting for earlier replies, and
//! never turns to another member. [`check_leases`] judges what such clients saw.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{FutureExt, Stream, StreamExt, stream};
use kvorum_history::{History, NANOSECONDS_PER_SECOND, Operation, Outcome, Reply, Request};
use tokio::time::MissedTickBehavior;

use super::plant::PlantedBug;
use crate::workload::Stop;
use crate::workload::recorder::Recorder;
use crate::workload::requests::Route;

/// The number of the first steady client.
pub const FIRST_NUMBER: u32 = 2_000;

/// Longer than a member's own timeout, so that its errors are seen.
const PATIENCE: Duration = Duration::from_secs(10);

/// Puts, and renewals, that wait for a reply. Each may end with an unknown outcome, which makes work for the checker.
const IN_FLIGHT_MAX: usize = 16;

const FAILED_PAUSE: Duration = Duration::from_secs(1);

const LEASE_SECONDS: u64 = 8;
const RENEWAL_INTERVAL: Duration = Duration::from_millis(500);

/// A member that acknowledges puts in so many different seconds of a lease's life must also get a renewal through.
const SERVING_SECONDS_MIN: usize = 5;

pub struct SteadyClient {
    pub number: u32,
    pub route: Route,
    pub put_interval: Duration,
    pub recorder: Arc<Recorder>,
    pub plant: Option<PlantedBug>,
    pub stop: Stop,
}

impl SteadyClient {
    /// Works until `stop` is set, and waits for the last replies.
    pub async fn run(self) {
        let puts = self.ticks(self.put_interval).for_each_concurrent(IN_FLIGHT_MAX, |count| self.put(count));
        tokio::join!(puts.boxed(), self.keep_leases());
    }

    /// Counts until `stop` is set.
    fn ticks(&self, interval: Duration) -> impl Stream<Item = u64> + use<> {
        let mut interval = tokio::time::interval(interval);
        interval.set_missed_tick_behavior(MissedTickBehavior::Skip);
        stream::unfold((0, interval, self.stop.clone()), |(count, mut interval, stop)| async move {
            interval.tick().await;
            let is_stopped = *stop.borrow();
            (!is_stopped).then_some((count, (count + 1, interval, stop)))
        })
    }

    async fn put(&self, count: u64) {
        self.ask(Request::Put { key: key(self.number), value: count.to_string().into(), lease: 0 }).await;
    }

    /// Renews a lease until it is gone, and then grants the next.
    async fn keep_leases(&self) {
        let mut id = i64::from(self.number) * 1_000_000;
        while !*self.stop.borrow() {
            id += 1;
            if let Outcome::Done { .. } = self.ask(Request::LeaseGrant { id, ttl_seconds: LEASE_SECONDS as i64 }).await
            {
                let renewals = self.ticks(RENEWAL_INTERVAL).map(|_| self.ask(Request::LeaseKeepAlive { id }));
                let is_gone = |outcome| std::future::ready(matches!(outcome, Outcome::Refused(_)));
                renewals.buffer_unordered(IN_FLIGHT_MAX).any(is_gone).await;
            }
        }
    }

    /// With these bugs, a renewal is sent only when its lease has ended.
    async fn plant_in_renewal(&self, renewal: &Request) {
        if matches!(self.plant, Some(PlantedBug::StuckRenewals | PlantedBug::ForgedRenewals)) {
            tokio::time::sleep(PATIENCE).await;
        }
        if self.plant == Some(PlantedBug::ForgedRenewals) {
            let reply = Reply::LeaseKeepAlive { ttl_seconds: LEASE_SECONDS as i64 };
            self.recorder
                .answer(self.recorder.call(self.number, renewal.clone()), Outcome::Done { revision: 0, reply });
        }
    }

    async fn ask(&self, request: Request) -> Outcome {
        let operation = self.recorder.call(self.number, request.clone());
        if let Request::LeaseKeepAlive { .. } = request {
            self.plant_in_renewal(&request).await;
        }
        let outcome = tokio::time::timeout(PATIENCE, self.route.send(&request)).await;
        let outcome = outcome.map_or(Outcome::Unknown, |answer| answer.outcome);
        self.recorder.answer(operation, outcome.clone());
        if matches!(outcome, Outcome::Unknown | Outcome::NotTaken) {
            tokio::time::sleep(FAILED_PAUSE).await;
        }
        outcome
    }
}

/// The key that a steady client writes.
pub fn key(client: u32) -> Bytes {
    format!("s{client}").into()
}

/// Timely renewals keep a lease: it may end only if its member was without a working majority. The puts of the same
/// client tell whether it was, so a busy machine does not cause a violation.
pub fn check_leases(history: &History) -> Result<(), String> {
    let is_done = |operation: &&Operation| matches!(operation.outcome, Outcome::Done { .. });
    for lost in history.operations.iter().filter(|operation| operation.client >= FIRST_NUMBER) {
        let (&Request::LeaseKeepAlive { id }, Outcome::Refused(_)) = (&lost.request, &lost.outcome) else { continue };
        let grant = Request::LeaseGrant { id, ttl_seconds: LEASE_SECONDS as i64 };
        let of_client = history.operations.iter().filter(|operation| operation.client == lost.client);
        let mut of_lease = of_client.clone().filter(|operation| [&grant, &lost.request].contains(&&operation.request));
        let renewed = of_lease.clone().rfind(is_done).map_or(0, |operation| operation.call);
        let first_in_vain = of_lease.find(|operation| operation.call > renewed).unwrap_or(lost).call;
        let end = renewed + LEASE_SECONDS * NANOSECONDS_PER_SECOND;
        let puts = of_client.filter(is_done).filter(|put| put.call > first_in_vain && put.end < end);
        let seconds: BTreeSet<_> = puts.map(|put| (put.end - first_in_vain) / NANOSECONDS_PER_SECOND).collect();
        if seconds.len() >= SERVING_SECONDS_MIN {
            return Err(format!(
                "timely renewals keep a lease: lease {id} ended after its renewal at {renewed}, although m{} \
                 acknowledged puts in {} of the next {LEASE_SECONDS} seconds",
                lost.client - FIRST_NUMBER,
                seconds.len()
            ));
        }
    }
    Ok(())
}
