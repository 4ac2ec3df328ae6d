//! A session: a lease that is kept alive, for locks, elections and service registration (Go's `concurrency.Session`).
//! When the lease is lost, its locks, leaderships and keys are lost with it; [`Session::lost`] reports that. A session
//! also ends when the cluster is [restored from a snapshot](crate::lease#another-history).
//! Start with [`Session::new`]; the [overview](super#when-to-take-another) says when to take another kind.
//!
//! ```no_run
//! # async fn example(client: kvorum_client::Client) -> Result<(), Box<dyn std::error::Error>> {
//! use kvorum_client::recipes::session::Session;
//!
//! let session = Session::new(&client, 10).await?;
//! client.put("workers/1", "here").with_lease(session.lease()).await?;
//! session.close().await?;
//! assert!(client.get("workers/1").await?.kvs.is_empty());
//! # Ok(()) }
//! ```

use std::ops::Deref;
use std::sync::Arc;

use super::inheritance::list_keys;
use super::keeper::{Keepers, LeaseOwner};
use crate::client::Client;
use crate::debug::debug_fields;
use crate::error::Result;
use crate::lease::{Hold, LeaseEnd, LeaseGuard};
use crate::response::LeaseId;

/// The default TTL of a session's lease in Go's `concurrency`, in seconds.
pub const DEFAULT_TTL_SECONDS: i64 = 60;

/// A lease that is kept alive, and revoked when the session is closed or dropped, unless it is [the
/// caller's](Self::on_lease).
#[must_use = "a session ends when it is dropped"]
pub struct Session {
    client: Client,
    guard: LeaseGuard,
    keepers: Keepers,
}

debug_fields!(Session: guard);

/// The session of a recipe or guard.
#[derive(Clone, Debug)]
pub(super) enum SessionRef<'a> {
    Borrowed(&'a Session),
    Owned(Arc<Session>),
}

impl Deref for SessionRef<'_> {
    type Target = Session;

    fn deref(&self) -> &Session {
        match self {
            Self::Borrowed(session) => session,
            Self::Owned(session) => session,
        }
    }
}

impl Session {
    /// Starts a session whose lease expires this many seconds after the connection to the cluster is lost.
    ///
    /// # Errors
    /// The errors of granting a lease.
    pub async fn new(client: &Client, ttl_seconds: i64) -> Result<Self> {
        Self::start(client, client.lease().hold(ttl_seconds), LeaseOwner::Session).await
    }

    /// Takes over an existing lease, for example after a restart (Go's `WithLease`). Like any session, this session
    /// revokes the lease when closed or dropped.
    ///
    /// A program that has saved its lease's id regains its locks, leaderships and places in queues at once, by making
    /// the same calls again. A call continues with the oldest key that an earlier process has left on the lease under
    /// that name, so the fencing token stays the same, and a campaign publishes its new value. Further keys under that
    /// name serve further calls, and are deleted when they are in the way or when those calls have ended. Keys under
    /// names that the program does not use again stay until the lease ends.
    ///
    /// As in Go, **the earlier process must have ended**, or both hold the lock. So must every other process with a
    /// session on the lease, even one from [`Self::on_lease`]. If you cannot be sure of that, use [`Self::on_lease`].
    ///
    /// # Errors
    /// [`crate::EtcdError::LeaseNotFound`] if the lease has ended, and the errors common to all calls.
    pub async fn from_lease(client: &Client, lease: impl Into<LeaseId>) -> Result<Self> {
        let lease = lease.into();
        let keys = list_keys(client, lease).await?;
        let session = Self::start(client, client.lease().hold_existing(lease), LeaseOwner::Session).await?;
        session.keepers.inheritance().add(&keys);
        Ok(session)
    }

    /// Starts a session on a lease that the caller owns. The session renews the lease while it exists, and never
    /// revokes it. Any number of sessions may use one lease, and their locks and elections exclude each other.
    ///
    /// # After a restart
    /// The session cannot know whether the process that left a key on the lease still runs, so it neither regains nor
    /// deletes that key. To regain locks, use [`Self::from_lease`].
    ///
    /// A call that waits for such a key would keep it alive forever. So it fails with
    /// [`ErrorKind::AbandonedKey`](crate::ErrorKind::AbandonedKey) once nobody else has renewed the lease for about
    /// three TTLs. The keep-alives and sessions of one client share their renewals, so only another client counts as
    /// somebody else. With a TTL of three seconds or less, the call keeps waiting.
    ///
    /// The error does not prove that the key's holder has ended. The holder may be paused, or may have detached its
    /// lock. To keep waiting, repeat the call. Just before the error, the session delays one renewal until at most two
    /// thirds of the TTL have passed.
    ///
    /// # Keeping a lock
    /// A lock or leadership ends with its guard. To keep it after the guard and the session, detach it:
    ///
    /// ```no_run
    /// # async fn example(client: kvorum_client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// use kvorum_client::recipes::{lock::Lock, session::Session};
    ///
    /// let lease = client.lease().grant(60).await?.id;
    /// let session = Session::on_lease(&client, lease).await?;
    /// let guard = Lock::new(&session, "locks/report").lock().await?;
    /// let key = guard.key().to_owned();
    /// guard.detach();
    /// drop(session);
    ///
    /// // The lock is held until the lease ends, or its key is deleted.
    /// assert_eq!(client.delete(key).await?.deleted, 1);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// [`crate::EtcdError::LeaseNotFound`] if the lease has ended, and the errors common to all calls.
    pub async fn on_lease(client: &Client, lease: impl Into<LeaseId>) -> Result<Self> {
        Self::start(client, client.lease().hold_existing(lease), LeaseOwner::Caller).await
    }

    async fn start(client: &Client, hold: Hold, lease_owner: LeaseOwner) -> Result<Self> {
        let guard = match lease_owner {
            LeaseOwner::Session => hold.revoke_on_drop().await?,
            LeaseOwner::Caller => hold.await?,
        };
        let keepers = Keepers::new(&guard, lease_owner);
        Ok(Self { client: client.clone(), guard, keepers })
    }

    pub(super) fn keepers(&self) -> &Keepers {
        &self.keepers
    }

    pub(super) fn guard(&self) -> &LeaseGuard {
        &self.guard
    }

    /// The client that the session was started with.
    #[must_use]
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// The session's lease. Keys attached to the lease are deleted when it ends.
    #[must_use]
    pub fn lease(&self) -> LeaseId {
        self.guard.id()
    }

    /// Waits until the session is lost, and returns the reason.
    pub async fn lost(&self) -> LeaseEnd {
        self.guard.lost().await
    }

    /// Whether the session is lost, like [`LeaseGuard::is_lost`].
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.guard.is_lost()
    }

    /// Ends the session, revokes its lease, and waits for the answer. On [the caller's lease](Self::on_lease), it waits
    /// instead until the keys of dropped guards and cancelled calls are deleted.
    ///
    /// # Errors
    /// The errors of revoking a lease, or a timeout of the deletions; the session has ended in any case.
    pub async fn close(self) -> Result<()> {
        match self.keepers.lease_owner() {
            LeaseOwner::Session => self.guard.revoke().await,
            LeaseOwner::Caller => self.keepers.flush(self.client.connection().timeout()).await,
        }
    }

    /// Stops keeping the lease alive without revoking it (Go's `Orphan`), and returns its id.
    pub fn orphan(self) -> LeaseId {
        self.guard.release()
    }
}
