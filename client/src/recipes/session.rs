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
    /// Whether the lease existed before the session, so that an earlier process may have left keys on it.
    pub(super) has_older_lease: bool,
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
        Self::start(client, client.lease().hold(ttl_seconds), LeaseOwner::Session, false).await
    }

    /// Continues with an existing lease, for example after a restart. Like any session, this session revokes the lease
    /// when closed or dropped. If you know that the earlier process has ended, call [`Self::regain`] next.
    ///
    /// # Keys of other processes
    /// A key on the lease may belong to a process that still runs, so a call waits for it like for any competitor. The
    /// session keeps that key alive. So without [`Self::regain`], **a call behind the key of a crashed process waits
    /// until somebody deletes the key**, and so do all later competitors. A double barrier waits for such a key too,
    /// so processes that share a lease and a barrier must use [`Self::on_lease`].
    ///
    /// One key is different: the one that is named after the lease, as in Go's `concurrency` and in the Lock and
    /// Election services. As in Go, a [`Mutex`](super::mutex::Mutex) or an
    /// [`Election::new`](super::election::Election::new) continues with it at once, **even if its holder still runs**.
    /// All other calls wait for that key too.
    ///
    /// # Errors
    /// [`crate::EtcdError::LeaseNotFound`] if the lease has ended, and the errors common to all calls.
    pub async fn from_lease(client: &Client, lease: impl Into<LeaseId>) -> Result<Self> {
        Self::start(client, client.lease().hold_existing(lease), LeaseOwner::Session, true).await
    }

    /// Starts a session on a lease that the caller owns. The session renews the lease while it exists, and never
    /// revokes it. Any number of sessions may use one lease, and their locks and elections exclude each other.
    ///
    /// # After a restart
    /// The session cannot know whether the process that left a key on the lease still runs. So a call waits for that
    /// key until somebody deletes it, and the session keeps it alive meanwhile. If all other processes on the lease
    /// have ended, call [`Self::regain`] before you lock.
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
        Self::start(client, client.lease().hold_existing(lease), LeaseOwner::Caller, true).await
    }

    /// States that all earlier processes on the session's lease have ended, so that this session continues with their
    /// keys. Together with [`Self::from_lease`], this is Go's `WithLease`. Call it before you lock or campaign.
    ///
    /// The program then regains its locks, leaderships and places in queues at once, by making the same calls again. A
    /// call continues with the oldest key that is on the lease under that name, so the fencing token stays the same,
    /// and a campaign publishes its new value. Further keys under that name serve further calls, and are deleted when
    /// they are in the way or when those calls have ended. Keys under names that the program does not use again stay
    /// until the lease ends.
    ///
    /// As in Go, **if another process still holds a lock on the lease, both hold it**, with one fencing token. That
    /// includes a process that is only paused, and a caller of the Lock or Election service.
    ///
    /// ```no_run
    /// # async fn example(client: kvorum_client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// use kvorum_client::recipes::{lock::Lock, session::Session};
    ///
    /// # let saved_lease = client.lease().grant(60).await?.id;
    /// # let earlier = format!("locks/report/{saved_lease:x}");
    /// # client.put(&earlier, "").with_lease(saved_lease).await?;
    /// # let earlier_token = client.get(earlier).await?.kvs[0].create_revision;
    /// // The service manager starts this process only after the earlier one has exited.
    /// let session = Session::from_lease(&client, saved_lease).await?;
    /// session.regain().await?;
    /// let guard = Lock::new(&session, "locks/report").lock().await?;
    /// assert_eq!(guard.revision(), earlier_token);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// The errors of listing the lease's keys, which needs the permission to read all of them.
    #[doc(alias = "WithLease")]
    pub async fn regain(&self) -> Result<()> {
        let keys = self.client.lease().time_to_live(self.lease()).with_keys().await?.keys;
        self.keepers.inheritance().add(&keys);
        Ok(())
    }

    async fn start(client: &Client, hold: Hold, lease_owner: LeaseOwner, has_older_lease: bool) -> Result<Self> {
        let guard = match lease_owner {
            LeaseOwner::Session => hold.revoke_on_drop().await?,
            LeaseOwner::Caller => hold.await?,
        };
        let keepers = Keepers::new(&guard, lease_owner);
        Ok(Self { client: client.clone(), guard, keepers, has_older_lease })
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
