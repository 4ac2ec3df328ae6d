//! What a call of a lock, election or double barrier asks of the keeper of its key ([`super::keeper`]), and the claim
//! that the call then has on that key.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::try_join_all;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout_at;

use crate::client::Client;
use crate::connection::deadline_after;
use crate::error::{Error, Result};
use crate::response::{KeyValue, ResponseHeader};
use crate::runtime;
use crate::transport::Sent;

/// A request without an answer is repeated for this many times the timeout of a call. A hanging leader can use up two
/// calls: one that a follower forwards to it, and one that is sent to it directly.
pub const CALLS_PER_REQUEST: u32 = 3;

/// The key that a call of a lock, election or double barrier wants to create.
pub struct Request {
    /// The prefix of the key. The session appends the suffix.
    pub prefix: String,
    /// Whether all calls of the session use one key. Otherwise each call has its own.
    pub is_shared: bool,
    pub value: Bytes,
    /// The prefix of the competing keys. A competing key that is older has its turn first.
    pub competitors: String,
    /// The prefix of the recipe's other kind of key, if it has two: a read-write lock has readers and writers.
    pub other_prefix: Option<String>,
    /// Whether the call has no time limit, so that it outlasts an outage. Its caller stops it when the session is lost.
    pub waits: bool,
}

impl Request {
    /// A waiting call with a key of its own, which competes with all keys that have its prefix.
    pub fn new(prefix: &str) -> Self {
        let (prefix, competitors) = (prefix.to_owned(), prefix.to_owned());
        Self { prefix, is_shared: false, value: Bytes::new(), competitors, other_prefix: None, waits: true }
    }

    /// The prefixes of all keys of the request's recipe.
    pub fn prefixes(&self) -> impl Iterator<Item = &String> {
        std::iter::once(&self.prefix).chain(&self.other_prefix)
    }
}

/// The outcome of a [`Request`]: a key that was created, or that the session already had.
pub struct Created {
    pub revision: i64,
    pub header: ResponseHeader,
    /// Whether no competing key is older than this key.
    pub is_first: bool,
    /// How many keys have the prefix of the competing keys, older or not. The count includes this key if it has that
    /// prefix.
    pub competitors: i64,
    /// The key's content, if it already existed.
    pub existing: Option<KeyValue>,
}

/// One call's use of a key. Dropping the claim ends that use in the background, as `ending` says.
pub struct Claim {
    pub key: String,
    /// What happens to the key when the claim ends.
    pub ending: Ending,
    /// The queue of the key's keeper. None after the claim has ended.
    commands: Option<mpsc::UnboundedSender<Command>>,
    pub timeout: Duration,
    /// If the key is inherited: the recipe's other inherited keys, which are deleted when the last such claim ends.
    pub leftovers: Option<Arc<Leftovers>>,
}

/// What happens to a key when a claim on it ends.
#[derive(Clone, Copy)]
pub enum Ending {
    /// Deletes the key, unless another call uses it or it is detached.
    Withdraw,
    /// Deletes the key that was created at this revision.
    Release(i64),
    /// Keeps the key that was created at this revision.
    Detach(i64),
}

/// A message to the keeper of a key.
pub enum Command {
    Create { client: Client, request: Request, reply: oneshot::Sender<Result<Created>> },
    End { ending: Ending, reply: oneshot::Sender<Result<()>> },
    Flush { reply: oneshot::Sender<Result<()>> },
}

/// The inherited keys of one lock, election or barrier that no call uses, oldest first, each with its create revision.
/// Dropping a claim deletes its key.
#[derive(Default)]
pub struct Leftovers(pub Mutex<Vec<(i64, Claim)>>);

impl Leftovers {
    fn into_claims(self) -> Vec<Claim> {
        self.0.into_inner().into_iter().map(|(_, claim)| claim).collect()
    }
}

impl Claim {
    pub fn new(client: &Client, key: String, commands: mpsc::UnboundedSender<Command>) -> Self {
        let timeout = client.connection().timeout();
        Self { key, ending: Ending::Withdraw, commands: Some(commands), timeout, leftovers: None }
    }

    /// Ends the claim. If that deletes keys, waits for the first attempt of each deletion.
    pub async fn end(mut self) -> Result<()> {
        let leftovers = self.leftovers.take().and_then(Arc::into_inner).map(Leftovers::into_claims);
        let timeout = self.timeout;
        let claims = leftovers.into_iter().flatten().chain([self]);
        let ends: Vec<_> = claims.map(|mut claim| wait_for_keeper(claim.send_end(), timeout)).collect();
        try_join_all(ends).await.map(drop)
    }

    fn send_end(&mut self) -> oneshot::Receiver<Result<()>> {
        let (reply, answer) = oneshot::channel();
        if let Some(commands) = self.commands.take() {
            drop(commands.send(Command::End { ending: self.ending, reply }));
        }
        answer
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        drop(self.send_end());
    }
}

/// Waits for a keeper's reply, for as long as two requests may take: the caller's own, and an earlier request for the
/// same key. `timeout` is the timeout of a single call.
pub async fn wait_for_keeper<T>(answer: oneshot::Receiver<Result<T>>, timeout: Duration) -> Result<T> {
    runtime::check()?;
    match timeout_at(deadline_after(timeout.saturating_mul(2 * CALLS_PER_REQUEST)), answer).await {
        Ok(answer) => answer.unwrap_or_else(|_| Err(runtime::ended())),
        Err(_) => Err(Error::deadline("the cluster does not answer an earlier request for the same key", Sent::Maybe)),
    }
}
