//! Tracks whether a held lease can still be relied on. Once a lease counts as lost, it must never count as alive again.

use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::Fuse;
use kvorum_api::HistoryName;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

use super::task::Renewal;
use super::{KeepAlive, Lease, LeaseEnd, OwnKeys};
use crate::error::{Error, ErrorKind, EtcdError};
use crate::kv::Kv;
use crate::response::{Header as _, LeaseId, ResponseHeader};
use crate::runtime;
use crate::streaming::StreamId;
use crate::watcher::history::{continues, same_cluster};

/// The pause before a read that looks for a restore is repeated after a transient failure.
const CHECK_PAUSE: Duration = Duration::from_secs(1);

/// Whether a held lease is still alive, and if not, why. The lease's guard shares this with the task that tracks its
/// renewals, and with the recipes, which may learn of the loss first.
#[derive(Clone, Debug)]
pub struct Liveness(watch::Sender<LivenessState>);

#[derive(Debug)]
struct LivenessState {
    /// The server keeps the lease at least until this time.
    until: Instant,
    end: Option<LeaseEnd>,
}

impl LivenessState {
    fn end(&self) -> Option<LeaseEnd> {
        self.end.clone().or_else(|| (self.until <= Instant::now()).then_some(LeaseEnd::Expired))
    }
}

impl Liveness {
    pub fn until(until: Instant) -> Self {
        Self(watch::Sender::new(LivenessState { until, end: None }))
    }

    /// Whether the lease is lost. This compares with the clock, because the background tasks may not have run since the
    /// lease expired.
    pub fn has_ended(&self) -> bool {
        self.0.borrow().end().is_some()
    }

    /// Waits until the lease is lost, like [`Self::ended`], but completes in time even if the runtime of the
    /// [`RenewalTracker`] is blocked.
    pub async fn ended_on_any_runtime(&self) -> LeaseEnd {
        loop {
            let remaining = self.0.borrow().until.saturating_duration_since(Instant::now());
            tokio::select! {
                biased;
                end = self.ended() => return end,
                () = runtime::sleep_independently(remaining) => {}
            }
        }
    }

    pub async fn ended(&self) -> LeaseEnd {
        let mut states = self.0.subscribe();
        loop {
            if let Some(end) = states.borrow_and_update().end() {
                return end;
            }
            states.changed().await.expect("`self` is a sender");
        }
    }

    /// Marks the lease as lost, which stops its renewals. If the lease is lost already, the first reason stays.
    pub fn end(&self, reason: LeaseEnd) {
        self.0.send_modify(|state| state.end = state.end().or(Some(reason)));
    }

    /// Marks the lease as lost if this error of a call or watch proves that the lease is gone, or that the cluster has
    /// another history.
    pub fn end_if_proven_by(&self, error: &Error) {
        match error.kind() {
            ErrorKind::Etcd(EtcdError::LeaseNotFound) => self.end(LeaseEnd::NotFound),
            ErrorKind::HistoryChanged => self.end(LeaseEnd::HistoryChanged),
            _ => {}
        }
    }

    fn extend(&self, until: Instant) {
        self.0.send_if_modified(|state| {
            if state.end().is_none() {
                state.until = state.until.max(until);
            }
            false
        });
    }
}

/// The task that extends a lease's [`Liveness`] with each confirmed renewal, and ends it when the lease expires or the
/// cluster turns out to be restored.
pub struct RenewalTracker {
    liveness: Liveness,
    keep_alive: KeepAlive,
    lease: Lease,
    keys: OwnKeys,
    /// A header with the id of the lease's cluster, and with the highest revision that any member has reported.
    seen: ResponseHeader,
    name: Option<HistoryName>,
    stream: Option<StreamId>,
}

impl RenewalTracker {
    pub fn new(
        liveness: Liveness,
        keep_alive: KeepAlive,
        lease: Lease,
        keys: OwnKeys,
        granted: ResponseHeader,
    ) -> Self {
        Self { liveness, keep_alive, lease, keys, seen: granted, name: None, stream: None }
    }

    pub async fn run(mut self) {
        let mut check = std::pin::pin!(Fuse::terminated());
        loop {
            let until = self.liveness.0.borrow().until;
            let renewal = tokio::select! {
                biased;
                _ = self.liveness.ended() => return,
                () = sleep_until(until) => Err(LeaseEnd::Expired),
                true = &mut check => Err(LeaseEnd::HistoryChanged),
                Some(renewal) = self.keep_alive.next_renewal() => renewal,
            };

            let renewal = match renewal {
                Ok(renewal) => renewal,
                Err(end) => return self.liveness.end(end),
            };
            match self.record(&renewal) {
                Err(end) => return self.liveness.end(end),
                Ok(Some(next)) => check.set(next.proves_restore().fuse()),
                Ok(None) => {}
            }
        }
    }

    /// Records a confirmed renewal. Returns a check for a restore if the renewal came on a different stream than the
    /// previous one, and fails if the cluster's id or history name has changed.
    fn record(&mut self, renewal: &Renewal) -> Result<Option<RestoreCheck>, LeaseEnd> {
        let header = renewal.response.header.unwrap_or_default();
        self.name = self.name.or(renewal.origin.history);
        let is_renamed = renewal.origin.history.is_some_and(|name| self.name != Some(name));
        if is_renamed || same_cluster(self.seen, header).is_err() {
            return Err(LeaseEnd::HistoryChanged);
        }
        self.liveness.extend(renewal.until);
        let has_moved = self.stream.replace(renewal.origin.stream).is_some_and(|last| last != renewal.origin.stream);
        let ahead = Some(self.seen).filter(|seen| header.revision < seen.revision);
        self.seen = ahead.unwrap_or(header);
        let id = self.keep_alive.id();
        Ok(has_moved.then(|| RestoreCheck { lease: self.lease.clone(), id, keys: self.keys.clone(), ahead }))
    }
}

/// Marks the lease as lost when the task is dropped, as with its runtime, since nothing renews the lease after that.
impl Drop for RenewalTracker {
    fn drop(&mut self) {
        self.liveness.end(LeaseEnd::Failed(runtime::ended()));
    }
}

/// The linearizable reads that look for a restore.
struct RestoreCheck {
    lease: Lease,
    id: LeaseId,
    keys: OwnKeys,
    /// An earlier header with a higher revision than the new stream's member reported. Either that member lags, or the
    /// cluster was restored.
    ahead: Option<ResponseHeader>,
}

impl RestoreCheck {
    async fn proves_restore(self) -> bool {
        let kv = Kv::new(&self.lease.connection);
        is_proven(|| self.went_back(&kv)).await
            || is_proven(|| self.keys.is_newest_creation_undone(&kv)).await
            || is_proven(|| self.keys.has_released_key_returned(&kv, &self.lease, self.id)).await
    }

    async fn went_back(&self, kv: &Kv) -> Result<bool, Error> {
        let Some(seen) = self.ahead else { return Ok(false) };
        Ok(continues(seen, kv.get([0]).count_only().await?.header()).is_err())
    }
}

/// Returns the result of a read that looks for a restore, and repeats the read after transient failures. Any other
/// failure, such as a missing permission or a compacted revision, proves nothing and gives false.
async fn is_proven<F: Future<Output = Result<bool, Error>>>(read: impl Fn() -> F) -> bool {
    loop {
        match read().await {
            Err(error) if error.is_transient() => sleep(CHECK_PAUSE).await,
            outcome => return outcome.unwrap_or(false),
        }
    }
}
