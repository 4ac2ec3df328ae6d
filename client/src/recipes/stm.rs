//! Software transactional memory: a function reads and writes keys as if no other client did, and runs again if its
//! commit meets a conflict (Go's `concurrency.STM`).
//!
//! ```no_run
//! # async fn example(client: kvorum_client::Client) -> Result<(), Box<dyn std::error::Error>> {
//! use kvorum_client::recipes::stm::{Isolation, Stm, transact};
//!
//! client.put("accounts/a", "10").await?;
//! client.put("accounts/b", "0").await?;
//! let number = |value: Option<bytes::Bytes>| -> i64 {
//!     value.and_then(|value| std::str::from_utf8(&value).ok()?.parse().ok()).unwrap_or(0)
//! };
//! transact(&client, Isolation::SerializableSnapshot, |stm: Stm| async move {
//!     let (a, b) = (number(stm.get("accounts/a").await?), number(stm.get("accounts/b").await?));
//!     stm.put("accounts/a", (a - 3).to_string());
//!     stm.put("accounts/b", (b + 3).to_string());
//!     Ok(())
//! })
//! .await?;
//! assert_eq!(client.get("accounts/b").await?.kvs[0].value, "3");
//! # Ok(()) }
//! ```
//!
//! A commit whose outcome is unknown is an error ([`crate::Error::maybe_applied`]) and is never retried.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use crate::backoff::Backoff;
use crate::client::Client;
use crate::connection::deadline_after;
use crate::debug::debug_fields;
use crate::error::{Error, Result};
use crate::keys::IntoBytes;
use crate::kv::{Compare, Delete, Get, Op, OpResponse, Put, TxnResponse};
use crate::response::{GetResponse, Header, LeaseId};
use crate::transport::Sent;

/// The isolation level of a transaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Isolation {
    /// All reads are of one revision and still current at the commit, and no written key was changed since that
    /// revision.
    #[default]
    SerializableSnapshot,
    /// All reads are of one revision and still current at the commit.
    Serializable,
    /// All reads are still current at the commit.
    RepeatableReads,
    /// Reads return committed data; the commit checks nothing.
    ReadCommitted,
}

/// Runs `function` until its commit meets no conflict, and returns its result with the answer to the commit. The
/// function runs one or more times, and must have no effects other than reads and writes through its [`Stm`].
///
/// # Errors
/// The errors of the function, of reads and of the commit; [`crate::ErrorKind::DeadlineExceeded`] if every commit
/// within the timeout of a call met a conflict.
pub async fn transact<T, F, R>(client: &Client, isolation: Isolation, function: F) -> Result<(T, TxnResponse)>
where
    F: Fn(Stm) -> R,
    R: Future<Output = Result<T>>,
{
    let deadline = deadline_after(client.connection().timeout());
    let mut backoff: Backoff = client.connection().backoff();
    let stm = Stm { client: client.clone(), isolation, state: Arc::default() };
    loop {
        let value = function(stm.clone()).await?;
        if let Some(committed) = stm.commit().await? {
            return Ok((value, committed));
        }
        let pause = backoff.pause();
        if tokio::time::Instant::now() + pause >= deadline {
            return Err(Error::deadline("every attempt to commit the transaction met a conflict", Sent::Refused));
        }
        tokio::time::sleep(pause).await;
    }
}

/// The store as seen by a transaction's function. Clones belong to the same transaction.
#[derive(Clone)]
pub struct Stm {
    client: Client,
    isolation: Isolation,
    state: Arc<Mutex<AttemptState>>,
}

debug_fields!(Stm: isolation);

#[derive(Default)]
struct AttemptState {
    read: BTreeMap<Bytes, GetResponse>,
    written: BTreeMap<Bytes, Written>,
    /// Answers that came with a failed commit, to save reading the keys again.
    prefetched: BTreeMap<Bytes, GetResponse>,
    /// The revision of the first read. A serializable transaction makes all its other reads at this revision.
    first_revision: Option<i64>,
}

#[derive(Clone)]
struct Written {
    /// None for a deletion.
    value: Option<Bytes>,
    lease: LeaseId,
}

impl AttemptState {
    /// Returns the earlier or prefetched answer for a key, if there is one, and records the key as read.
    fn cached(&mut self, key: &Bytes) -> Option<GetResponse> {
        let prefetched = self.prefetched.remove(key).map(|response| self.record_read(key.clone(), response));
        prefetched.or_else(|| self.read.get(key).cloned())
    }

    fn record_read(&mut self, key: Bytes, response: GetResponse) -> GetResponse {
        if self.first_revision.is_none() {
            self.first_revision = Some(response.revision());
            // Answers of another revision would break the snapshot.
            self.prefetched.retain(|_, prefetched| prefetched.revision() == response.revision());
        }
        self.read.entry(key).or_insert(response).clone()
    }
}

impl Stm {
    /// The value of a key, including writes of this transaction; None if the key does not exist.
    ///
    /// # Errors
    /// The errors of a read.
    pub async fn get(&self, key: impl IntoBytes) -> Result<Option<Bytes>> {
        let key = key.into_bytes();
        if let Some(written) = self.state.lock().written.get(&key) {
            return Ok(written.value.clone());
        }
        let response = self.read(key).await?;
        Ok(response.kvs.first().map(|kv| kv.value.clone()))
    }

    /// The revision at which a key was last changed; 0 if the key does not exist.
    ///
    /// # Errors
    /// The errors of a read.
    pub async fn mod_revision(&self, key: impl IntoBytes) -> Result<i64> {
        let response = self.read(key.into_bytes()).await?;
        Ok(response.kvs.first().map_or(0, |kv| kv.mod_revision))
    }

    /// Reads several keys with one request, so that [`Self::get`] needs none for them (Go's `WithPrefetch`). They count
    /// as read: a change to any of them is a conflict.
    ///
    /// # Errors
    /// The errors of a transaction, which by default has at most 128 operations.
    pub async fn prefetch(&self, keys: impl IntoIterator<Item: IntoBytes>) -> Result<()> {
        let keys = keys.into_iter().map(IntoBytes::into_bytes);
        let missing: BTreeSet<Bytes> = keys.filter(|key| self.state.lock().cached(key).is_none()).collect();
        if missing.is_empty() {
            return Ok(());
        }
        let revision = self.read_revision();
        let gets: Vec<Get> = missing.iter().map(|key| Get::new(key).at_revision(revision)).collect();
        let answers = answers_by_key(missing, self.client.txn().then(gets).await?);
        let mut state = self.state.lock();
        answers.into_iter().for_each(|(key, response)| drop(state.record_read(key, response)));
        Ok(())
    }

    /// Writes a key at the commit.
    pub fn put(&self, key: impl IntoBytes, value: impl IntoBytes) {
        self.put_with_lease(key, value, LeaseId(0));
    }

    /// Writes a key at the commit and attaches it to a lease.
    pub fn put_with_lease(&self, key: impl IntoBytes, value: impl IntoBytes, lease: impl Into<LeaseId>) {
        let written = Written { value: Some(value.into_bytes()), lease: lease.into() };
        self.state.lock().written.insert(key.into_bytes(), written);
    }

    /// Deletes a key at the commit.
    pub fn delete(&self, key: impl IntoBytes) {
        let written = Written { value: None, lease: LeaseId(0) };
        self.state.lock().written.insert(key.into_bytes(), written);
    }

    fn is_serializable(&self) -> bool {
        matches!(self.isolation, Isolation::SerializableSnapshot | Isolation::Serializable)
    }

    /// The revision to read at; 0 for the current one.
    fn read_revision(&self) -> i64 {
        self.state.lock().first_revision.filter(|_| self.is_serializable()).unwrap_or(0)
    }

    async fn read(&self, key: Bytes) -> Result<GetResponse> {
        if let Some(response) = self.state.lock().cached(&key) {
            return Ok(response);
        }
        let response = self.client.get(&key).at_revision(self.read_revision()).await?;
        Ok(self.state.lock().record_read(key, response))
    }

    /// Commits the writes. Returns None after a conflict: the state is then reset for the next run, except for
    /// prefetched keys.
    async fn commit(&self) -> Result<Option<TxnResponse>> {
        let AttemptState { read, written, first_revision, .. } = std::mem::take(&mut *self.state.lock());
        let mut compares = Vec::new();
        if self.isolation != Isolation::ReadCommitted {
            compares.extend(read.iter().map(|(key, response)| {
                let revision = response.kvs.first().map_or(0, |kv| kv.mod_revision);
                Compare::mod_revision(key).equals(revision)
            }));
        }

        if self.isolation == Isolation::SerializableSnapshot {
            let next_revision = first_revision.map_or(i64::MAX, |revision| revision + 1);
            compares.extend(written.keys().map(|key| Compare::mod_revision(key).less_than(next_revision)));
        }

        let writes: Vec<Op> = written
            .into_iter()
            .map(|(key, written)| match written.value {
                Some(value) => Put::new(key, value).with_lease(written.lease).into(),
                None => Delete::new(key).into(),
            })
            .collect();
        let reads: Vec<Get> = read.keys().map(Get::new).collect();
        let outcome = self.client.txn().when(compares).then(writes).otherwise(reads).await?;

        if outcome.succeeded {
            return Ok(Some(outcome));
        }
        if self.is_serializable() {
            self.state.lock().prefetched = answers_by_key(read.into_keys(), outcome);
        }
        Ok(None)
    }
}

/// The answers of a transaction that read these keys.
fn answers_by_key(keys: impl IntoIterator<Item = Bytes>, outcome: TxnResponse) -> BTreeMap<Bytes, GetResponse> {
    let responses = outcome.responses.into_iter().filter_map(OpResponse::into_get);
    // Answers within a transaction need not have a header.
    let with_header = responses.map(|response| GetResponse { header: Some(outcome.header), ..response });
    keys.into_iter().zip(with_header).collect()
}
