//! A guard that grants a lease, keeps it alive, and reports when it is lost.

use std::future::IntoFuture;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use super::{Grant, Lease, LeaseEnd};
use crate::error::Result;
use crate::response::LeaseId;
use crate::runtime;
use crate::transport::BoxFuture;

/// A request to keep a lease alive, created by [`Lease::hold`] or [`Lease::hold_existing`]. `.await` sends it.
#[derive(Clone)]
#[must_use = "a lease is not granted until it is awaited"]
pub struct Hold {
    grant: Grant,
    /// The lease with the grant's id exists, so the grant is not sent.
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
            // The server's time may begin as soon as the request is sent.
            let mut sent = Instant::now();
            if !self.exists {
                let granted = self.grant.await?;
                id = LeaseId(granted.id);
                ttl = seconds(granted.ttl);
            }
            // After a slow grant, as with an existing lease, too little of the time is certain.
            if sent.elapsed() >= ttl / 3 {
                sent = Instant::now();
                ttl = seconds(lease.keep_alive_once(id).await?.ttl);
            }
            Ok(LeaseGuard::new(lease, id, ttl.saturating_sub(sent.elapsed()), self.revoke_on_drop))
        })
    }
}

/// A lease that is kept alive until this guard is dropped.
#[must_use = "a lease is kept alive only until its guard is dropped"]
pub struct LeaseGuard {
    lease: Lease,
    id: LeaseId,
    end: watch::Receiver<Option<LeaseEnd>>,
    /// Ends the keep-alive when dropped.
    stop: Option<tokio::sync::oneshot::Sender<()>>,
    revoke_on_drop: bool,
    runtime: tokio::runtime::Handle,
}

impl LeaseGuard {
    fn new(lease: Lease, id: LeaseId, ttl: Duration, revoke_on_drop: bool) -> Self {
        let mut keep_alive = lease.keep_alive_for(id, ttl);
        let (sender, end) = watch::channel(None);
        let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
        tokio::spawn(async move {
            let reading = async {
                while let Some(answer) = keep_alive.next().await {
                    if let Err(end) = answer {
                        sender.send_replace(Some(end));
                    }
                }
            };
            tokio::select! {
                () = reading => {}
                _ = stopped => {}
            }
        });
        Self { lease, id, end, stop: Some(stop), revoke_on_drop, runtime: tokio::runtime::Handle::current() }
    }

    /// The lease.
    #[must_use]
    pub fn id(&self) -> LeaseId {
        self.id
    }

    /// Waits until the lease is lost, and returns the reason. Any number of tasks may wait, also after the loss.
    pub async fn lost(&self) -> LeaseEnd {
        let mut end = self.end.clone();
        match end.wait_for(Option::is_some).await {
            Ok(end) => end.clone().unwrap_or(LeaseEnd::Expired),
            Err(_) => LeaseEnd::Failed(runtime::ended()),
        }
    }

    /// Whether the lease is lost.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        // The sender is dropped with the runtime, and nothing keeps the lease alive after that.
        self.end.borrow().is_some() || self.end.has_changed().is_err()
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
        self.stop = None;
        self.lease.revoke(self.id).await.map(drop)
    }
}

impl Drop for LeaseGuard {
    fn drop(&mut self) {
        if self.revoke_on_drop && !self.is_lost() {
            let lease = self.lease.clone();
            let id = self.id;
            self.runtime.spawn(async move {
                if let Err(error) = lease.revoke(id).await {
                    tracing::debug!(%error, "a lease was not revoked");
                }
            });
        }
    }
}
