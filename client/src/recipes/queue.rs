//! Queues for many producers and consumers, with the keys of Go's `recipe` package. Entries have no lease.
//!
//! ```no_run
//! # async fn example(client: kvorum_client::Client) -> Result<(), Box<dyn std::error::Error>> {
//! use kvorum_client::recipes::queue::{PriorityQueue, Queue};
//!
//! let mails = Queue::new(&client, "queues/mails");
//! mails.push("first").await?;
//! mails.push("second").await?;
//! assert_eq!(mails.pop().await?, "first");
//!
//! let jobs = PriorityQueue::new(&client, "queues/jobs");
//! jobs.push("routine", 5).await?;
//! jobs.push("urgent", 0).await?;
//! assert_eq!(jobs.pop().await?, "urgent");
//! # Ok(()) }
//! ```
//!
//! # Guarantees
//!
//! An entry is delivered **at most once**. `pop` deletes it, so it is lost if its consumer then crashes.
//!
//! | what happens | result |
//! |---|---|
//! | `push` is dropped, or fails with [`Error::maybe_applied`] | The value is added once or not at all. Pushing it again may add it twice |
//! | `push` fails otherwise | The value is not added |
//! | `pop` is dropped while it reads or waits | Nothing changes |
//! | `pop` is dropped after it has sent the deletion | A background task pushes the value again, behind the others of its priority. It is lost only if that deletion stays in doubt, if that push is refused or stays in doubt (both log a warning), or if the runtime ends first |
//! | the deletion gets no answer | `pop` sends it once more. If that deletes the entry, `pop` succeeds. Otherwise either this call or another consumer may have taken it, and [`PopError::in_doubt`] has the value |
//! | `pop` fails otherwise | Nothing changes |

use std::fmt;
use std::time::SystemTime;

use bytes::Bytes;

use super::waiting::next_put;
use crate::client::Client;
use crate::error::{Error, Result};
use crate::keys::IntoBytes;
use crate::kv::{Compare, Delete, Put, SortBy};
use crate::response::{Header as _, KeyValue};
use crate::runtime;
use crate::transport::Sent;

/// A first-in, first-out queue. Its keys are `NAME/NANOSECONDS`; the order is that of their revisions, not of clocks.
#[derive(Clone, Debug)]
pub struct Queue(Entries);

impl Queue {
    /// The queue whose keys begin with `name` and a slash. Go's `Dequeue` omits the slash, and so also takes the keys
    /// of a queue whose name begins with `name`.
    #[must_use]
    pub fn new(client: &Client, name: &str) -> Self {
        Self(Entries { client: client.clone(), prefix: format!("{name}/"), order: SortBy::ModRevision })
    }

    /// Adds a value at the end.
    ///
    /// # Errors
    /// The errors of a transaction: see the [guarantees](self#guarantees).
    #[doc(alias = "enqueue")]
    pub async fn push(&self, value: impl IntoBytes) -> Result<()> {
        self.0.push_timestamped(&value.into_bytes()).await
    }

    /// Takes the oldest value. Waits without a time limit while the queue is empty.
    ///
    /// # Errors
    /// The errors of reads, watches and transactions: see the [guarantees](self#guarantees).
    #[doc(alias = "dequeue")]
    pub async fn pop(&self) -> Result<Bytes, PopError> {
        self.0.pop().await
    }
}

/// A queue that delivers the lowest priority number first, and equal priorities in order of arrival. Its keys are
/// `NAME/PRIORITY/SEQUENCE`. Producers also write `__NAME/PRIORITY`, which stays, and need permission for it.
#[derive(Clone, Debug)]
pub struct PriorityQueue(Entries);

impl PriorityQueue {
    /// The queue whose entries begin with `name` and a slash.
    #[must_use]
    pub fn new(client: &Client, name: &str) -> Self {
        Self(Entries { client: client.clone(), prefix: format!("{name}/"), order: SortBy::Key })
    }

    /// Adds a value behind all others of this priority.
    ///
    /// # Errors
    /// The errors of reads and transactions: see the [guarantees](self#guarantees).
    #[doc(alias = "enqueue")]
    pub async fn push(&self, value: impl IntoBytes, priority: u16) -> Result<()> {
        self.0.push_numbered(&format!("{}{priority:05}", self.0.prefix), &value.into_bytes()).await
    }

    /// Takes the first value. Waits without a time limit while the queue is empty.
    ///
    /// # Errors
    /// The errors of reads, watches and transactions: see the [guarantees](self#guarantees).
    #[doc(alias = "dequeue")]
    pub async fn pop(&self) -> Result<Bytes, PopError> {
        self.0.pop().await
    }
}

/// Why a `pop` failed. `?` converts it to an [`Error`], which discards [`Self::in_doubt`].
#[derive(Clone, thiserror::Error)]
#[non_exhaustive]
#[error("{error}{}", if .in_doubt.is_some() { "; an entry may have been removed from the queue" } else { "" })]
pub struct PopError {
    /// The cause.
    pub error: Error,
    /// The value of an entry that this call may have deleted. Ignoring it may lose the entry; using it may process the
    /// entry twice. None if the call deleted nothing.
    pub in_doubt: Option<Bytes>,
}

impl From<Error> for PopError {
    fn from(error: Error) -> Self {
        Self { error: without_effect(error), in_doubt: None }
    }
}

impl From<PopError> for Error {
    fn from(failure: PopError) -> Self {
        failure.error
    }
}

/// Omits `in_doubt`, so that values stay out of logs.
impl fmt::Debug for PopError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("PopError").field("error", &self.error).finish_non_exhaustive()
    }
}

/// The keys of a [`Queue`] or [`PriorityQueue`], and the operations that both share.
#[derive(Clone, Debug)]
struct Entries {
    client: Client,
    prefix: String,
    /// The order in which entries are taken: by key in a priority queue, and otherwise by modification revision.
    order: SortBy,
}

impl Entries {
    async fn push_timestamped(&self, value: &Bytes) -> Result<()> {
        let mut number = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos();
        loop {
            let key = format!("{}{number}", self.prefix);
            if self.client.txn().when(Compare::is_missing(&key)).then(Put::new(&key, value)).await?.succeeded {
                return Ok(());
            }
            number += 1;
        }
    }

    /// Adds a value with the next sequence number of a priority. Every producer also writes the marker key
    /// `__NAME/PRIORITY`, so an unchanged marker proves that no other producer has taken that number.
    async fn push_numbered(&self, priority: &str, value: &Bytes) -> Result<()> {
        let prefix = format!("{priority}/");
        let marker = format!("__{priority}");
        loop {
            let last = self.client.get(&prefix).last_by(SortBy::Key).keys_only().await.map_err(without_effect)?;
            let number = last.kvs.first().map_or(Ok(0), |last| next_number(&last.key, &prefix))?;
            let is_unchanged = Compare::mod_revision(&marker).less_than(last.revision() + 1);
            let puts = [Put::new(&marker, ""), Put::new(format!("{prefix}{number:016}"), value)];
            if self.client.txn().when(is_unchanged).then(puts).await?.succeeded {
                return Ok(());
            }
        }
    }

    async fn pop(&self) -> Result<Bytes, PopError> {
        loop {
            let mut first = self.client.get(&self.prefix).first_by(self.order).await?;
            let Some(entry) = first.kvs.pop() else {
                next_put(self.client.watch(&self.prefix).prefix(), first.revision()).await?;
                continue;
            };
            // Delete the entry in a task that outlives a cancelled caller. Its unreceived result then pushes the value
            // again (see `Taken`).
            let taken = self.client.connection().spawn(self.clone().take(entry)).await.map_err(|_| runtime::ended())?;
            if let Some(outcome) = taken.and_then(|mut taken| taken.outcome.take()) {
                return outcome;
            }
        }
    }

    /// Deletes an entry; None if another consumer was faster.
    async fn take(self, entry: KeyValue) -> Option<Taken> {
        let KeyValue { key, value, mod_revision, .. } = entry;
        let delete = self.client.txn().when(Compare::mod_revision(&key).equals(mod_revision)).then(Delete::new(&key));
        let outcome = match delete.clone().await {
            Ok(deletion) if deletion.succeeded => Ok(value),
            Ok(_) => return None,
            Err(error) if !error.maybe_applied() => Err(error.into()),
            Err(_) if delete.await.is_ok_and(|deletion| deletion.succeeded) => Ok(value),
            Err(error) => Err(PopError { error, in_doubt: Some(value) }),
        };
        Some(Taken { entries: self, key, outcome: Some(outcome) })
    }

    async fn push_again(self, key: Bytes, value: Bytes) {
        let key = String::from_utf8_lossy(&key);
        let priority = key.rsplit_once('/').map(|(priority, _)| priority).filter(|_| self.order == SortBy::Key);
        let mut backoff = self.client.connection().backoff();
        loop {
            let outcome = match priority {
                Some(priority) => self.push_numbered(priority, &value).await,
                None => self.push_timestamped(&value).await,
            };
            match outcome {
                Ok(()) => return,
                Err(error) if error.is_safe_to_retry() => tokio::time::sleep(backoff.pause()).await,
                Err(error) => return warn_of_loss(&error),
            }
        }
    }
}

/// The outcome of deleting a queue's entry. If this is dropped before a caller has taken the outcome, the value is
/// pushed again.
struct Taken {
    entries: Entries,
    key: Bytes,
    outcome: Option<Result<Bytes, PopError>>,
}

impl Drop for Taken {
    fn drop(&mut self) {
        match self.outcome.take() {
            Some(Ok(value)) => {
                self.entries.client.connection().spawn(self.entries.clone().push_again(self.key.clone(), value));
            }
            Some(Err(PopError { error, in_doubt: Some(_) })) => warn_of_loss(&error),
            _ => {}
        }
    }
}

fn warn_of_loss(error: &Error) {
    tracing::warn!(
        %error,
        "a queue's pop was cancelled while it took an entry; that entry may be lost, and is then not delivered"
    );
}

fn next_number(key: &[u8], prefix: &str) -> Result<u64> {
    let key = String::from_utf8_lossy(key);
    let next = key.strip_prefix(prefix).and_then(|number| number.parse::<u64>().ok()?.checked_add(1));
    next.ok_or_else(|| Error::configuration(format!("the key {key:?} is no entry of a priority queue; delete it")))
}

/// Marks an error as "not executed", so that the caller does not mistake a failed read for a write in doubt.
fn without_effect(error: Error) -> Error {
    if error.maybe_applied() { error.with_sent(Sent::Refused) } else { error }
}
