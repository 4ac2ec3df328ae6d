//! A distributed read-write lock: many readers or one writer (Go's `recipe.RWMutex`, with the same keys:
//! `NAME/read/NUMBER` and `NAME/write/NUMBER`). Calls are served in order of arrival, so readers do not starve a
//! writer.
//!
//! Each call has its own key, so tasks may share a session. For the same reason the lock is not reentrant: a holder
//! that locks again can wait for itself. It is advisory, like [`super::lock`], and has the same guard.
//!
//! ```no_run
//! # async fn example(client: kvorum_client::Client) -> Result<(), Box<dyn std::error::Error>> {
//! use kvorum_client::recipes::{rwlock::RwLock, session::Session};
//!
//! let session = Session::new(&client, 10).await?;
//! let lock = RwLock::new(&session, "locks/schema");
//! let readers = (lock.read().await?, lock.read().await?);
//! let token = readers.1.revision();
//! drop(readers);
//! assert!(lock.write().await?.revision() > token);
//! # Ok(()) }
//! ```

use std::sync::Arc;

use super::claim::Request;
use super::mutex::MutexGuard;
use super::session::{Session, SessionRef};
use crate::error::Result;

/// A read-write lock, identified by its name.
#[doc(alias = "RWMutex")]
#[derive(Clone, Debug)]
pub struct RwLock<'a> {
    session: SessionRef<'a>,
    prefix: String,
}

impl<'a> RwLock<'a> {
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

    /// Waits for all earlier writers, without a time limit. An error or dropping the future leaves the queue.
    ///
    /// # Errors
    /// As [`super::mutex::Mutex::lock`].
    pub async fn read(&self) -> Result<MutexGuard<'a>> {
        self.lock("read", "write", format!("{}write/", self.prefix)).await
    }

    /// Waits for all earlier readers and writers, without a time limit. An error or dropping the future leaves the
    /// queue.
    ///
    /// # Errors
    /// As [`super::mutex::Mutex::lock`].
    pub async fn write(&self) -> Result<MutexGuard<'a>> {
        self.lock("write", "read", self.prefix.clone()).await
    }

    async fn lock(&self, kind: &str, other_kind: &str, competitors: String) -> Result<MutexGuard<'a>> {
        let other_prefix = Some(format!("{}{other_kind}/", self.prefix));
        let request = Request { competitors, other_prefix, ..Request::new(&format!("{}{kind}/", self.prefix)) };
        MutexGuard::acquire(self.session.clone(), request).await
    }
}
