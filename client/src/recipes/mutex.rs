//! A distributed lock that a session holds as a whole (Go's `concurrency.Mutex`, with the same keys). It does not
//! exclude tasks that share the session, so new code should use [`super::lock`], which also explains how to use a lock
//! safely. This module also has [`MutexGuard`], the guard of all kinds of lock.
//!
//! ```no_run
//! # async fn example(client: kvorum_client::Client) -> Result<(), Box<dyn std::error::Error>> {
//! use kvorum_client::recipes::{mutex::Mutex, session::Session};
//!
//! let session = Session::new(&client, 10).await?;
//! let mutex = Mutex::new(&session, "locks/report");
//! let (first, second) = (mutex.lock().await?, mutex.lock().await?);
//! assert_eq!(first.key(), second.key());
//! second.unlock().await?;
//! # Ok(()) }
//! ```

use std::sync::Arc;

use super::claim::Request;
use super::entry::Entry;
use super::session::{Session, SessionRef};
use crate::error::Result;
use crate::kv::Compare;
use crate::lease::LeaseEnd;
use crate::response::ResponseHeader;

/// A lock, identified by its name. A session has only one place in the queue: locking a second time with the same
/// session succeeds at once, and either guard unlocks. To exclude tasks that share a session, use
/// [`super::lock::Lock`].
///
/// As in Go, the lock `jobs` also waits for `jobs/nightly`, whose keys have its prefix: do not nest names.
#[derive(Clone, Debug)]
pub struct Mutex<'a> {
    session: SessionRef<'a>,
    prefix: String,
}

impl<'a> Mutex<'a> {
    /// A lock whose keys begin with `name` and a slash.
    #[must_use]
    pub fn new(session: &'a Session, name: &str) -> Self {
        Self { session: SessionRef::Borrowed(session), prefix: format!("{name}/") }
    }

    /// Like [`Self::new`], for a session in an `Arc`. The guards borrow nothing, so they can move into a task, and they
    /// keep the session alive.
    ///
    /// ```no_run
    /// # async fn example(client: kvorum_client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// use std::sync::Arc;
    /// use kvorum_client::recipes::{mutex::Mutex, session::Session};
    ///
    /// let session = Arc::new(Session::new(&client, 10).await?);
    /// let lock = Mutex::new_owned(session, "locks/report").lock().await?;
    /// tokio::spawn(async move { lock.unlock().await }).await??;
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn new_owned(session: Arc<Session>, name: &str) -> Self {
        Self { session: SessionRef::Owned(session), prefix: format!("{name}/") }
    }

    /// Waits for the lock for as long as the session lasts, also while the cluster is unavailable. An error or dropping
    /// the future leaves the queue: a background task deletes the key, also if its creation got no answer, and retries
    /// as long as that can help.
    ///
    /// # Errors
    /// [`crate::ErrorKind::LeaseLost`] if the session is lost or its key is deleted meanwhile, and the permanent errors
    /// of transactions and watches.
    pub async fn lock(&self) -> Result<MutexGuard<'a>> {
        MutexGuard::acquire(self.session.clone(), self.request()).await
    }

    /// Takes the lock if nobody else holds it or waits for it; otherwise returns None (Go's `ErrLocked`). If a member
    /// fails, the request is repeated at another member, for up to three times the timeout of a call.
    ///
    /// # Errors
    /// The errors of a transaction.
    pub async fn try_lock(&self) -> Result<Option<MutexGuard<'a>>> {
        MutexGuard::try_acquire(self.session.clone(), self.request()).await
    }

    fn request(&self) -> Request {
        Request { is_shared: true, ..Request::new(&self.prefix) }
    }
}

/// A held [`super::lock::Lock`], [`Mutex`] or [`super::rwlock::RwLock`]. Dropping this unlocks it in the background.
#[derive(Debug)]
#[must_use = "a lock is released when its guard is dropped"]
pub struct MutexGuard<'a> {
    entry: Entry<'a>,
}

impl<'a> MutexGuard<'a> {
    pub(super) async fn acquire(session: SessionRef<'a>, request: Request) -> Result<Self> {
        let competitors = request.competitors.clone();
        let mut entry = Entry::join(session.clone(), session.client(), request).await?;
        entry.wait_for_turn(&competitors).await?;
        Ok(Self { entry })
    }

    pub(super) async fn try_acquire(session: SessionRef<'a>, request: Request) -> Result<Option<Self>> {
        let mut entry = Entry::join(session.clone(), session.client(), Request { waits: false, ..request }).await?;
        if !entry.created.is_first {
            return entry.leave().await.map(|()| None);
        }
        entry.take_turn();
        Ok(Some(Self { entry }))
    }

    /// The holder's key in the store.
    #[must_use]
    pub fn key(&self) -> &str {
        &self.entry.claim.key
    }

    /// The fencing token: the revision at which the holder joined the queue. It is greater than the token of every
    /// earlier holder that excludes this holder, so a resource can refuse a token below the greatest that it has seen.
    /// Across a restore of etcd, that holds only with `--bump-revision`.
    #[must_use]
    #[doc(alias = "fencing_token")]
    pub fn revision(&self) -> i64 {
        self.entry.created.revision
    }

    /// The header of the answer that confirmed the lock.
    #[must_use]
    pub fn header(&self) -> ResponseHeader {
        self.entry.created.header
    }

    /// A condition for transactions that holds only as long as the lock is held.
    #[must_use]
    pub fn is_owner(&self) -> Compare {
        self.entry.exists()
    }

    /// Waits until the lock is lost: its lease has ended, its key was deleted, or no renewal was confirmed in time. The
    /// first call starts one watch, which lasts as long as the guard; further calls send nothing.
    pub async fn lost(&self) -> LeaseEnd {
        self.entry.lost().await
    }

    /// Unlocks and waits for the answer.
    ///
    /// # Errors
    /// The errors of a deletion, which is then retried in the background; the lock is released when the lease ends,
    /// at the latest.
    pub async fn unlock(self) -> Result<()> {
        self.entry.leave().await
    }

    /// Keeps the lock without this guard, until the session's lease ends or [the key](Self::key) is deleted.
    pub fn detach(self) {
        self.entry.detach();
    }
}
