//! Leader election: one of the candidates leads until it resigns or its session is lost (Go's `concurrency.Election`,
//! with the same keys).
//!
//! ```no_run
//! # async fn example(client: kvorum_client::Client) -> Result<(), Box<dyn std::error::Error>> {
//! use kvorum_client::recipes::{election::Election, session::Session};
//!
//! let session = Session::new(&client, 10).await?;
//! let election = Election::new(&client, "elections/scheduler");
//! let leadership = election.campaign(&session, "10.0.0.1:80").await?;
//! assert_eq!(election.leader().await?.unwrap().value, "10.0.0.1:80");
//! leadership.resign().await?;
//! assert!(election.leader().await?.is_none());
//! # Ok(()) }
//! ```

use bytes::Bytes;

use super::entry::Entry;
use super::keeper::{Ending, Request};
use super::session::Session;
use crate::client::Client;
use crate::error::{Error, Result};
use crate::keys::IntoBytes;
use crate::kv::{Compare, Put, SortBy};
use crate::lease::LeaseEnd;
use crate::response::{EventExt, Header, KeyValue, ResponseHeader};
use crate::watcher::{Watch, WatchError};

/// An election, identified by its name.
#[derive(Clone)]
pub struct Election {
    client: Client,
    prefix: String,
}

impl Election {
    /// An election whose keys begin with `name` and a slash.
    #[must_use]
    pub fn new(client: &Client, name: &str) -> Self {
        Self { client: client.clone(), prefix: format!("{name}/") }
    }

    /// Runs for leadership and waits until elected, without a time limit. `value` is published as the leader's value.
    /// An error or dropping the future withdraws the candidate.
    ///
    /// # Errors
    /// [`crate::ErrorKind::LeaseLost`] if the session is lost meanwhile, and the errors of reads and watches.
    pub async fn campaign<'a>(&self, session: &'a Session, value: impl IntoBytes) -> Result<Leadership<'a>> {
        let value = value.into_bytes();
        let prefix = &self.prefix;
        let request = Request { prefix: prefix.clone(), is_shared: true, value: value.clone(), rivals: prefix.clone() };
        let mut leadership = Leadership { entry: Entry::join(session, &self.client, request).await? };
        if leadership.entry.created.existing.as_ref().is_some_and(|existing| existing.value != value) {
            leadership.proclaim(value).await?;
        }
        leadership.entry.wait_for_turn(prefix).await?;
        Ok(leadership)
    }

    /// The key and value of the leader; None if there is no leader.
    ///
    /// # Errors
    /// The errors of a read.
    pub async fn leader(&self) -> Result<Option<KeyValue>> {
        let first = self.client.get(&self.prefix).first_by(SortBy::CreateRevision).await?;
        Ok(first.kvs.into_iter().next())
    }

    /// Reports the current leader, each later one, and each value that a leader proclaims. Values that were replaced
    /// quickly may be skipped, the latest never is.
    pub fn observe(&self) -> Observation {
        Observation { election: self.clone(), watched: None }
    }
}

/// Leadership of an election. Dropping this resigns in the background.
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
    /// The errors of a deletion, which is then retried in the background; the leadership ends with the session at the latest.
    pub async fn resign(self) -> Result<()> {
        self.entry.claim.end().await
    }

    /// Keeps the leadership until the session ends, without this guard.
    pub fn detach(mut self) {
        self.entry.claim.ending = Ending::Detach(self.revision());
    }
}

/// The sequence of leaders and their values, from [`Election::observe`].
pub struct Observation {
    election: Election,
    watched: Option<(Watch, Bytes)>,
}

impl Observation {
    /// The next leader or value, starting with the current leader if there is one. Dropping the future loses nothing.
    ///
    /// # Errors
    /// The errors of reads and watches. It may be called again.
    pub async fn next(&mut self) -> Result<KeyValue> {
        self.next_with_header().await.map(|(_, kv)| kv)
    }

    /// The same, with the header of the answer that brought it.
    ///
    /// # Errors
    /// As [`Self::next`].
    pub async fn next_with_header(&mut self) -> Result<(ResponseHeader, KeyValue)> {
        loop {
            if let Some((watch, key)) = &mut self.watched {
                match watch.next().await {
                    Some(Ok(response)) => {
                        let header = response.header;
                        let own = response.events.into_iter().filter(|event| event.key() == &key[..]);
                        let own: Vec<_> = own.collect();
                        let is_over = own.iter().any(EventExt::is_delete);
                        let last = own.into_iter().rfind(|event| !event.is_delete()).and_then(|event| event.kv);
                        if is_over {
                            self.watched = None;
                        }
                        match last {
                            Some(kv) if !is_over => return Ok((header, kv)),
                            _ => continue,
                        }
                    }
                    Some(Err(error)) => {
                        self.watched = None;
                        if !matches!(error, WatchError::Compacted { .. }) {
                            return Err(error.into());
                        }
                    }
                    None => self.watched = None,
                }
            }
            if let Some(found) = self.read_leader().await? {
                return Ok(found);
            }
        }
    }

    /// Reads the current leader and watches its key. If there is none, waits for a candidate and returns None: the
    /// leader must be read again.
    async fn read_leader(&mut self) -> Result<Option<(ResponseHeader, KeyValue)>> {
        let client = &self.election.client;
        let prefix = &self.election.prefix;
        let first = client.get(prefix).first_by(SortBy::CreateRevision).await?;
        let header = first.header();
        let revision = first.revision();
        if let Some(kv) = first.kvs.into_iter().next() {
            let watch = client.watch(&kv.key).from_revision(revision + 1).await?;
            self.watched = Some((watch, kv.key.clone()));
            return Ok(Some((header, kv)));
        }
        let mut watch = client.watch(prefix).prefix().from_revision(revision + 1).without_deletes().await?;
        // Several candidates may have come at once, so the leader is read again.
        match watch.next().await {
            Some(Err(error)) if !matches!(error, WatchError::Compacted { .. }) => Err(error.into()),
            _ => Ok(None),
        }
    }
}
