//! Leader election: one of the candidates leads until it resigns or its session is lost. Candidates that use Go's
//! `concurrency.Election` can take part in the same election.
//!
//! ```no_run
//! # async fn example(client: kvorum_client::Client) -> Result<(), Box<dyn std::error::Error>> {
//! use kvorum_client::recipes::{election::Election, session::Session};
//!
//! let session = Session::new(&client, 10).await?;
//! let election = Election::exclusive(&client, "elections/scheduler");
//! let leadership = election.campaign(&session, "10.0.0.1:80").await?;
//! assert_eq!(election.leader().await?.unwrap().value, "10.0.0.1:80");
//! leadership.resign().await?;
//! assert!(election.leader().await?.is_none());
//! # Ok(()) }
//! ```

mod observation;

use std::sync::Arc;

use bytes::Bytes;

use super::claim::Request;
use super::entry::Entry;
use super::session::{Session, SessionRef};
use crate::client::Client;
use crate::error::{Error, Result};
use crate::keys::IntoBytes;
use crate::kv::{Compare, Get, Put, SortBy};
use crate::lease::LeaseEnd;
use crate::response::KeyValue;

pub use observation::{Leaders, Observation};

/// An election, identified by its name.
#[derive(Clone, Debug)]
pub struct Election {
    client: Client,
    prefix: String,
    /// Whether the campaigns of one session are one candidate.
    is_shared: bool,
}

impl Election {
    /// An election whose keys begin with `name` and a slash. Each campaign is a candidate of its own, so there is at
    /// most one [`Leadership`] at a time, also among tasks that share a session.
    #[must_use]
    pub fn exclusive(client: &Client, name: &str) -> Self {
        Self { is_shared: false, ..Self::new(client, name) }
    }

    /// Like [`Self::exclusive`], but as in Go, a session is one candidate: if the session leads, a second campaign with
    /// it succeeds at once, and resigning either [`Leadership`] ends both. New code should use [`Self::exclusive`].
    #[must_use]
    pub fn new(client: &Client, name: &str) -> Self {
        Self { client: client.clone(), prefix: format!("{name}/"), is_shared: true }
    }

    /// Runs for leadership and waits until elected, for as long as the session lasts. `value` is published as the
    /// leader's value. An error or dropping the future withdraws the candidate.
    ///
    /// # Errors
    /// [`crate::ErrorKind::LeaseLost`] if the session is lost meanwhile, and the permanent errors of reads and watches.
    pub async fn campaign<'a>(&self, session: &'a Session, value: impl IntoBytes) -> Result<Leadership<'a>> {
        self.run(SessionRef::Borrowed(session), value.into_bytes()).await
    }

    /// Like [`Self::campaign`], for a session in an `Arc`. The leadership borrows nothing, so it can move into a task,
    /// and it keeps the session alive.
    ///
    /// # Errors
    /// As [`Self::campaign`].
    pub async fn campaign_owned(&self, session: Arc<Session>, value: impl IntoBytes) -> Result<Leadership<'static>> {
        self.run(SessionRef::Owned(session), value.into_bytes()).await
    }

    async fn run<'a>(&self, session: SessionRef<'a>, value: Bytes) -> Result<Leadership<'a>> {
        let request = Request { is_shared: self.is_shared, value: value.clone(), ..Request::new(&self.prefix) };
        let mut entry = Entry::join(session, &self.client, request).await?;
        self.replace_value(&entry, &value).await?;
        entry.wait_for_turn(&self.prefix).await?;
        Ok(Leadership { entry })
    }

    /// Publishes `value` if the entry has joined with a key that existed with another value.
    async fn replace_value(&self, entry: &Entry<'_>, value: &Bytes) -> Result<()> {
        let Some(existing) = entry.created.existing.as_ref().filter(|existing| existing.value != value) else {
            return Ok(());
        };
        // The condition keeps a delayed attempt from overwriting a value that is proclaimed later.
        let is_unchanged = Compare::mod_revision(&entry.claim.key).equals(existing.mod_revision);
        let put = Put::new(&entry.claim.key, value).with_lease(entry.session.lease());
        entry.persist(|| self.client.txn().when(is_unchanged.clone()).then(put.clone()).into_future()).await?;
        // This fails if the key is gone, which the failed condition alone does not show.
        entry.read(vec![Get::new(&entry.claim.key).keys_only()]).await.map(drop)
    }

    /// The key and value of the leader; None if there is no leader.
    ///
    /// # Errors
    /// The errors of a read.
    pub async fn leader(&self) -> Result<Option<KeyValue>> {
        let first = self.client.get(&self.prefix).first_by(SortBy::CreateRevision).await?;
        Ok(first.kvs.into_iter().next())
    }

    /// Reports the current leader, each later leader, and each value that a leader proclaims. Values that were replaced
    /// quickly may be skipped, but the latest value is always reported.
    pub fn observe(&self) -> Observation {
        Observation::new(&self.client, &self.prefix)
    }

    /// As [`Self::observe`], but also reports when there is no leader.
    ///
    /// ```no_run
    /// # async fn example(client: kvorum_client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// use kvorum_client::recipes::{election::Election, session::Session};
    ///
    /// let session = Session::new(&client, 10).await?;
    /// let election = Election::exclusive(&client, "elections/scheduler");
    /// let mut leaders = election.leaders();
    /// assert!(leaders.next().await?.is_none());
    /// let leadership = election.campaign(&session, "10.0.0.1:80").await?;
    /// assert_eq!(leaders.next().await?.unwrap().value, "10.0.0.1:80");
    /// leadership.resign().await?;
    /// assert!(leaders.next().await?.is_none());
    /// # Ok(()) }
    /// ```
    pub fn leaders(&self) -> Leaders {
        Leaders::new(&self.client, &self.prefix)
    }
}

/// Leadership of an election. Dropping this resigns in the background.
#[derive(Debug)]
#[must_use = "a leader resigns when this is dropped"]
pub struct Leadership<'a> {
    entry: Entry<'a>,
}

impl Leadership<'_> {
    /// The leader's key in the store.
    #[must_use]
    pub fn key(&self) -> &str {
        &self.entry.claim.key
    }

    /// The revision at which the campaign began: it grows with each leader, so it works as a fencing token.
    #[must_use]
    #[doc(alias = "fencing_token")]
    pub fn revision(&self) -> i64 {
        self.entry.created.revision
    }

    /// A condition for transactions that holds only as long as this leadership lasts.
    #[must_use]
    pub fn is_leader(&self) -> Compare {
        self.entry.exists()
    }

    /// Publishes another value.
    ///
    /// # Errors
    /// [`crate::ErrorKind::LeaseLost`] if the leadership is lost, and the errors of a transaction.
    pub async fn proclaim(&self, value: impl IntoBytes) -> Result<()> {
        let put = Put::new(self.key(), value).with_lease(self.entry.session.lease());
        let outcome = self.entry.client.txn().when([self.is_leader()]).then(put).await?;
        if outcome.succeeded { Ok(()) } else { Err(Error::lease_lost("the session of the leader has ended")) }
    }

    /// Waits until the leadership is lost, like [`super::mutex::MutexGuard::lost`].
    pub async fn lost(&self) -> LeaseEnd {
        self.entry.lost().await
    }

    /// Resigns and waits for the answer.
    ///
    /// # Errors
    /// The errors of a deletion, which is then retried in the background; the leadership ends with the lease at the
    /// latest.
    pub async fn resign(self) -> Result<()> {
        self.entry.leave().await
    }

    /// Keeps the leadership without this guard, until the session's lease ends or [the key](Self::key) is deleted.
    pub fn detach(self) {
        self.entry.detach();
    }
}
