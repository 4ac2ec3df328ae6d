//! Leases: keys attached to a lease are deleted when it expires, and it expires unless it is kept alive.
//!
//! ```no_run
//! # async fn example(client: kvorum_client::Client) -> Result<(), Box<dyn std::error::Error>> {
//! // The lease is kept alive in the background until `lease` is dropped.
//! let lease = client.lease().hold(10).revoke_on_drop().await?;
//! client.put("service/a", "10.0.0.1:80").with_lease(lease.id()).await?;
//! tokio::select! {
//!     end = lease.lost() => println!("stop working: {end}"),
//!     () = async { /* the work */ } => {}
//! }
//! lease.revoke().await?;
//! assert!(client.get("service/a").await?.kvs.is_empty());
//! # Ok(()) }
//! ```
//!
//! All keep-alives of a [`Lease`] share one gRPC stream, which is reopened after a failure. If a renewal has no answer
//! for a tenth of the TTL, but at least half a second, it is also sent to another member. A keep-alive ends once, with
//! a [`LeaseEnd`] that gives the reason.
//!
//! # Another history
//!
//! A restore from a snapshot brings back leases with keys that were deleted since, such as those of released locks. So
//! a [`LeaseGuard`] or session ends with [`LeaseEnd::HistoryChanged`], and lets its lease expire, if
//!
//! - the cluster's id has changed, or the name of its history, if the keep-alive stream reports a name,
//! - the cluster's revision is lower than at an earlier renewal, and the user may read the key `\0`,
//! - one of the last 128 keys that the session's locks and elections have released exists again,
//! - the creation of the newest key of those locks and elections is neither in the history nor compacted, or
//! - a watch of those locks and elections [notices the restore](crate::watcher#another-history).
//!
//! A session makes a few reads for these checks whenever its renewals move to another stream. To be sure that a restore
//! of etcd is noticed, restore with a new `--initial-cluster-token`, which changes the cluster's id.

mod guard;
mod liveness;
mod own_keys;
mod task;

use std::future::IntoFuture;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures_core::Stream;
use kvorum_api::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseLeasesRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest,
};
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::buffer::Buffer;
use crate::connection::{Connection, deadline_after};
use crate::debug::debug_fields;
use crate::error::{Error, EtcdError, Result};
use crate::method::{self, Repeat};
use crate::response::{
    LeaseGrantResponse, LeaseId, LeaseKeepAliveResponse, LeaseLeasesResponse, LeaseRevokeResponse,
    LeaseTimeToLiveResponse,
};
use crate::transport::BoxFuture;
use crate::{runtime, streaming};

pub use guard::{Hold, LeaseGuard};
pub(crate) use liveness::Liveness;
pub(crate) use own_keys::OwnKeys;
use task::{Answers, Command, KeepAliveProtocol, Renewal};

/// How many answers may wait for the reader of a [`KeepAlive`]. Beyond this limit the oldest answers are dropped
/// (clientv3 drops the newest).
pub const BUFFERED_ANSWERS_MAX: usize = 16;

/// The lease API of a cluster.
#[derive(Clone)]
pub struct Lease {
    connection: Connection,
    handle: Arc<Handle>,
}

debug_fields!(Lease: connection);

/// Sends commands to the background task, which ends when its last user is dropped.
struct Handle {
    commands: mpsc::UnboundedSender<Command>,
}

impl Lease {
    /// Creates the lease API on a connection, which may be shared. The API has its own gRPC stream for keep-alives,
    /// which is opened when first needed.
    ///
    /// # Panics
    /// Outside of a tokio runtime.
    #[must_use]
    pub fn new(connection: &Connection) -> Self {
        // Each keep-alive sends two commands, so the number of keep-alives bounds this queue.
        let (commands, receiver) = mpsc::unbounded_channel();
        streaming::start(connection.clone(), KeepAliveProtocol::default(), receiver);
        Self { connection: connection.clone(), handle: Arc::new(Handle { commands }) }
    }

    pub(crate) fn with_connection(&self, connection: Connection) -> Self {
        Self { connection, ..self.clone() }
    }

    /// Grants a lease that expires this many seconds after the last keep-alive. The server may choose a longer time.
    pub fn grant(&self, ttl_seconds: i64) -> Grant {
        Grant { lease: self.clone(), request: LeaseGrantRequest { ttl: ttl_seconds, id: 0 } }
    }

    /// Grants a lease and keeps it alive until the guard is dropped.
    pub fn hold(&self, ttl_seconds: i64) -> Hold {
        Hold::new(self, ttl_seconds)
    }

    /// Keeps an existing lease alive until the guard is dropped. Fails with [`EtcdError::LeaseNotFound`] if the lease
    /// has expired or was revoked.
    pub fn hold_existing(&self, id: impl Into<LeaseId>) -> Hold {
        Hold::existing(self, id.into())
    }

    /// Revokes a lease and deletes the keys attached to it.
    ///
    /// # Errors
    /// [`EtcdError::LeaseNotFound`], and the errors common to all calls.
    pub async fn revoke(&self, id: impl Into<LeaseId>) -> Result<LeaseRevokeResponse> {
        self.connection.call(method::LEASE_REVOKE, &LeaseRevokeRequest { id: id.into().0 }).await
    }

    /// The remaining time of a lease in seconds; a `ttl` of -1 means that there is no such lease.
    pub fn time_to_live(&self, id: impl Into<LeaseId>) -> TimeToLive {
        let request = LeaseTimeToLiveRequest { id: id.into().0, keys: false };
        TimeToLive { connection: self.connection.clone(), request }
    }

    /// Lists all leases.
    ///
    /// # Errors
    /// The errors common to all calls.
    pub async fn leases(&self) -> Result<LeaseLeasesResponse> {
        self.connection.call(method::LEASE_LEASES, &LeaseLeasesRequest {}).await
    }

    /// Keeps a lease alive once.
    ///
    /// # Errors
    /// [`EtcdError::LeaseNotFound`] when it has ended, and the errors common to all calls.
    pub async fn keep_alive_once(&self, id: impl Into<LeaseId>) -> Result<LeaseKeepAliveResponse> {
        runtime::check()?;
        let id = id.into();
        let deadline = deadline_after(self.connection.timeout());
        let attempt = async {
            let request = LeaseKeepAliveRequest { id: id.0 };
            let (_, answer) = self.connection.download(method::LEASE_KEEP_ALIVE, &request).await?;
            Ok::<Option<LeaseKeepAliveResponse>, Error>(answer)
        };
        match tokio::time::timeout_at(deadline, attempt).await {
            Ok(Ok(Some(answer))) if answer.ttl > 0 => Ok(answer),
            Ok(Ok(Some(_))) => Err(Error::from_text(EtcdError::LeaseNotFound.text())),
            Ok(Ok(None)) => Err(Error::protocol("the server ended the stream without an answer")),
            Ok(Err(error)) => Err(error),
            Err(_) => Err(Error::unanswered()),
        }
    }

    /// Keeps a lease alive until the returned value is dropped. Several [`KeepAlive`]s may exist for the same lease.
    pub fn keep_alive(&self, id: impl Into<LeaseId>) -> KeepAlive {
        // The remaining time of the lease is unknown: the first answer must come within the timeout of a call.
        self.keep_alive_from(id.into(), deadline_after(self.connection.timeout()))
    }

    /// Starts a keep-alive that ends with [`LeaseEnd::Expired`] unless its first answer arrives by `until`.
    fn keep_alive_from(&self, id: LeaseId, until: Instant) -> KeepAlive {
        let buffer = Buffer::new();
        let number = task::next_number();
        let command = Command::Keep { number, id: id.0, buffer: buffer.clone(), until };
        if self.handle.commands.send(command).is_err() {
            buffer.finish(Err(LeaseEnd::Failed(runtime::ended())));
        }
        KeepAlive { id, number, buffer, handle: Arc::clone(&self.handle) }
    }
}

/// A request to grant a lease, created by [`Lease::grant`]. `.await` sends it.
#[derive(Clone, Debug)]
#[must_use = "a lease is not granted until it is awaited"]
pub struct Grant {
    lease: Lease,
    request: LeaseGrantRequest,
}

impl Grant {
    /// Requests this id instead of one chosen by the server. Fails with [`EtcdError::LeaseExist`] if it is in use.
    pub fn with_id(mut self, id: impl Into<LeaseId>) -> Self {
        self.request.id = id.into().0;
        self
    }
}

impl IntoFuture for Grant {
    type Output = Result<LeaseGrantResponse>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            // If a retry grants a second lease, the unused one simply expires. With a chosen id, the retry would fail
            // because the lease exists.
            let repeat = if self.request.id == 0 { Repeat::Always } else { Repeat::WhenNotExecuted };
            let method = method::LEASE_GRANT.repeated(repeat);
            let response: LeaseGrantResponse = self.lease.connection.call(method, &self.request).await?;
            if response.error.is_empty() { Ok(response) } else { Err(Error::from_text(&response.error)) }
        })
    }
}

/// A request for the remaining time of a lease, created by [`Lease::time_to_live`]. `.await` sends it.
#[derive(Clone, Debug)]
#[must_use = "a request does nothing until it is awaited"]
pub struct TimeToLive {
    connection: Connection,
    request: LeaseTimeToLiveRequest,
}

impl TimeToLive {
    /// Also returns the keys attached to the lease.
    pub fn with_keys(mut self) -> Self {
        self.request.keys = true;
        self
    }
}

impl IntoFuture for TimeToLive {
    type Output = Result<LeaseTimeToLiveResponse>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            // Since etcd 3.1, a missing lease is a normal answer and not an error.
            self.connection.call(method::LEASE_TIME_TO_LIVE, &self.request).await
        })
    }
}

/// Keeps a lease alive until this value is dropped; the lease then expires after its remaining time. The value is also
/// a [`Stream`] of the server's answers, which ends after one [`LeaseEnd`] and need not be read.
#[must_use = "a lease is kept alive only as long as this lives"]
pub struct KeepAlive {
    id: LeaseId,
    number: u64,
    buffer: Answers,
    handle: Arc<Handle>,
}

debug_fields!(KeepAlive: id);

impl KeepAlive {
    /// The id of the lease.
    #[must_use]
    pub fn id(&self) -> LeaseId {
        self.id
    }

    /// The next answer; one error when the lease is no longer kept alive, then None.
    pub async fn next(&mut self) -> Option<Result<LeaseKeepAliveResponse, LeaseEnd>> {
        std::future::poll_fn(|context| Pin::new(&mut *self).poll_next(context)).await
    }

    async fn next_renewal(&mut self) -> Option<Result<Renewal, LeaseEnd>> {
        std::future::poll_fn(|context| self.buffer.poll_take(context)).await.map(|taken| taken.item)
    }
}

impl Stream for KeepAlive {
    type Item = Result<LeaseKeepAliveResponse, LeaseEnd>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        Poll::Ready(ready!(self.buffer.poll_take(context)).map(|taken| taken.item.map(|renewal| renewal.response)))
    }
}

impl Drop for KeepAlive {
    fn drop(&mut self) {
        drop(self.handle.commands.send(Command::Drop(self.number)));
    }
}

/// Why a lease is no longer kept alive, or a lock or leadership no longer held.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LeaseEnd {
    /// The server has no such lease: it was revoked or has expired.
    #[error("{}", EtcdError::LeaseNotFound)]
    NotFound,
    /// The server did not answer for as long as the lease lasts: it may have expired, and must be treated as expired.
    #[error("the lease could not be kept alive in time")]
    Expired,
    /// The lease cannot be kept alive, because of this error.
    #[error("the lease cannot be kept alive: {0}")]
    Failed(#[source] Error),
    /// The key of a lock or leadership was deleted, although its lease may still exist. Only the guards of locks and
    /// leaderships report this.
    #[error("the key of the lock or leadership was deleted")]
    KeyDeleted,
    /// The cluster has [another history](self#another-history). Only guards and sessions report this.
    #[error("the cluster has another history, as after a restore from a snapshot; start a new lease or session")]
    HistoryChanged,
}

impl From<LeaseEnd> for Error {
    fn from(end: LeaseEnd) -> Self {
        match end {
            LeaseEnd::Failed(error) => error,
            other => Error::lease_lost(other.to_string()),
        }
    }
}
