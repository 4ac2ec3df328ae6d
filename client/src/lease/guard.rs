//! A guard that grants a lease, keeps it alive, and reports when it is lost.

use std::future::IntoFuture;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::Instant;

use super::liveness::{Liveness, RenewalTracker};
use super::{Grant, Lease, LeaseEnd, OwnKeys};
use crate::debug::debug_fields;
use crate::error::Result;
use crate::response::{LeaseId, ResponseHeader};
use crate::transport::BoxFuture;

/// A request to keep a lease alive, created by [`Lease::hold`] or [`Lease::hold_existing`]. `.await` sends it.
#[derive(Clone, Debug)]
#[must_use = "a lease is not granted until it is awaited"]
pub struct Hold {
    grant: Grant,
    /// Whether the lease with the grant's id exists already, so that no grant request is sent.
    exists: bool,
    revoke_on_drop: bool,
}

impl Hold {
    pub(super) fn new(lease: &Lease, ttl_seconds: i64) -> Self {
        Self { grant: lease.grant(ttl_seconds), exists: false, revoke_on_drop: false }
    }

    pub(super) fn existing(lease: &Lease, id: LeaseId) -> Self {
        Self { exists: true, ..Self::new(lease, 0).with_id(id) }
    }

    /// Requests this id instead of one chosen by the server.
    pub fn with_id(mut self, id: impl Into<LeaseId>) -> Self {
        self.grant = self.grant.with_id(id);
        self
    }

    /// Revokes the lease in the background when the guard is dropped. By default, the lease then expires after its
    /// remaining time.
    pub fn revoke_on_drop(mut self) -> Self {
        self.revoke_on_drop = true;
        self
    }
}

impl IntoFuture for Hold {
    type Output = Result<LeaseGuard>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let lease = self.grant.lease.clone();
            let seconds = |ttl: i64| Duration::from_secs(u64::try_from(ttl).unwrap_or(0));
            let mut id = LeaseId(self.grant.request.id);
            let mut ttl = Duration::ZERO;
            let mut header = None;
            // Count the TTL from the request, since the server's countdown may begin as soon as the request is sent.
            let mut sent = Instant::now();

            if !self.exists {
                let granted = self.grant.await?;
                id = LeaseId(granted.id);
                ttl = seconds(granted.ttl);
                header = granted.header;
            }

            // Renew first if too little of the TTL is certain to remain: after a slow grant, and always for an existing
            // lease.
            if sent.elapsed() >= ttl / 3 {
                sent = Instant::now();
                let renewed = lease.keep_alive_once(id).await?;
                ttl = seconds(renewed.ttl);
                header = renewed.header;
            }
            Ok(LeaseGuard::new(lease, id, sent + ttl, header.unwrap_or_default(), self.revoke_on_drop))
        })
    }
}

/// A lease that is kept alive until this guard is dropped.
#[must_use = "a lease is kept alive only until its guard is dropped"]
pub struct LeaseGuard {
    lease: Lease,
    id: LeaseId,
    liveness: Liveness,
    keys: OwnKeys,
    /// The task that tracks the renewals. Dropping it ends the keep-alive.
    tracker: JoinSet<()>,
    revoke_on_drop: bool,
}

debug_fields!(LeaseGuard: id, liveness);

impl LeaseGuard {
    fn new(lease: Lease, id: LeaseId, until: Instant, granted: ResponseHeader, revoke_on_drop: bool) -> Self {
        let liveness = Liveness::until(until);
        let keep_alive = lease.keep_alive_from(id, until);
        let keys = OwnKeys::default();
        let mut tracker = JoinSet::new();
        let tracking = RenewalTracker::new(liveness.clone(), keep_alive, lease.clone(), keys.clone(), granted).run();
        tracker.spawn_on(tracking, lease.connection.runtime());
        Self { lease, id, liveness, keys, tracker, revoke_on_drop }
    }

    pub(crate) fn liveness(&self) -> &Liveness {
        &self.liveness
    }

    pub(crate) fn keys(&self) -> &OwnKeys {
        &self.keys
    }

    /// The id of the lease.
    #[must_use]
    pub fn id(&self) -> LeaseId {
        self.id
    }

    /// Waits until the lease is lost, and returns the reason. Any number of tasks may wait, also after the loss. The
    /// future completes in time on any executor, even while the client's runtime is blocked, because a separate thread
    /// runs its timer.
    pub async fn lost(&self) -> LeaseEnd {
        self.liveness.ended_on_any_runtime().await
    }

    /// Whether the lease is lost. True as soon as the lease may have expired, also if the runtime was blocked; the
    /// result then stays true. The clock may not count time in which the whole machine was suspended; the next renewal
    /// then reveals the loss.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.liveness.has_ended()
    }

    /// Stops keeping the lease alive without revoking it, and returns its id.
    pub fn release(mut self) -> LeaseId {
        self.revoke_on_drop = false;
        self.id
    }

    /// Revokes the lease and waits for the answer.
    ///
    /// # Errors
    /// The errors of [`Lease::revoke`]; the lease is no longer kept alive in any case.
    pub async fn revoke(mut self) -> Result<()> {
        self.revoke_on_drop = false;
        self.tracker.abort_all();
        self.lease.revoke(self.id).await.map(drop)
    }
}

impl Drop for LeaseGuard {
    fn drop(&mut self) {
        if self.revoke_on_drop && !self.is_lost() {
            let lease = self.lease.clone();
            let id = self.id;
            self.lease.connection.spawn(async move {
                if let Err(error) = lease.revoke(id).await {
                    tracing::debug!(%error, "a lease was not revoked");
                }
            });
        }
    }
}
