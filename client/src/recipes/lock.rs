//! A distributed lock with one holder at a time, whether the competitors are other programs, or tasks that share the
//! holder's session. Waiting calls get the lock in order of arrival. The lock also excludes a [`super::mutex::Mutex`]
//! of the same name, Go's `concurrency.Mutex`, and `etcdctl lock`.
//!
//! The lock is advisory: a holder that was paused for longer than its session lasts may believe that it still holds the
//! lock. If only the holder may write something, write it in a transaction with the condition [`MutexGuard::is_owner`].
//! Pass [`MutexGuard::revision`] to other systems as a fencing token, and stop working when [`MutexGuard::lost`]
//! completes.
//!
//! ```no_run
//! # async fn example(client: kvorum_client::Client) -> Result<(), Box<dyn std::error::Error>> {
//! use kvorum_client::Put;
//! use kvorum_client::recipes::{lock::Lock, session::Session};
//!
//! let session = Session::new(&client, 10).await?;
//! let lock = Lock::new(&session, "locks/report");
//! let guard = lock.lock().await?;
//! assert!(lock.try_lock().await?.is_none());
//! let outcome = client.txn().when(guard.is_owner()).then(Put::new("report", "done")).await?;
//! assert!(outcome.succeeded, "the lock was lost");
//! guard.unlock().await?;
//! # Ok(()) }
//! ```

use std::sync::Arc;

use super::claim::Request;
use super::mutex::MutexGuard;
use super::session::{Session, SessionRef};
use crate::error::Result;

/// A lock, identified by its name. Each call has its own key, so the lock is not reentrant: a holder that locks again
/// waits for itself.
///
/// As in Go, the lock `jobs` also waits for `jobs/nightly`, whose keys have its prefix: do not nest names.
#[derive(Clone, Debug)]
pub struct Lock<'a> {
    session: SessionRef<'a>,
    prefix: String,
}

impl<'a> Lock<'a> {
    /// A lock whose keys begin with `name` and a slash.
    #[must_use]
    pub fn new(session: &'a Session, name: &str) -> Self {
        Self { session: SessionRef::Borrowed(session), prefix: format!("{name}/") }
    }

    /// Like [`Self::new`], for a session in an `Arc`. The guards borrow nothing, so they can move into a task, and they
    /// keep the session alive.
    #[must_use]
    pub fn new_owned(session: Arc<Session>, name: &str) -> Self {
        Self { session: SessionRef::Owned(session), prefix: format!("{name}/") }
    }

    /// Waits for the lock without a time limit. An error or dropping the future leaves the queue.
    ///
    /// # Errors
    /// As [`super::mutex::Mutex::lock`].
    pub async fn lock(&self) -> Result<MutexGuard<'a>> {
        MutexGuard::acquire(self.session.clone(), Request::new(&self.prefix)).await
    }

    /// Takes the lock if no other call holds it or waits for it; otherwise returns None.
    ///
    /// # Errors
    /// The errors of a transaction.
    pub async fn try_lock(&self) -> Result<Option<MutexGuard<'a>>> {
        MutexGuard::try_acquire(self.session.clone(), Request::new(&self.prefix)).await
    }
}
