//! Conditional writes of one key: create if absent, compare-and-swap, update. None of these writes is sent again once
//! it may have been executed.

use std::future::IntoFuture;

use tokio::time::Instant;

use super::{Compare, Get, Kv, OpResponse, Put};
use crate::connection::deadline_after;
use crate::error::{Error, Result, Sent};
use crate::keys::IntoBytes;
use crate::response::{Header, KeyValue, LeaseId, ResponseHeader};
use crate::transport::BoxFuture;

impl Kv {
    /// Writes a key unless it exists.
    ///
    /// ```no_run
    /// # async fn example(client: kvorum_client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// assert!(client.kv().create("owner", "a").await?.succeeded);
    /// let second = client.kv().create("owner", "b").await?;
    /// assert!(!second.succeeded);
    /// assert_eq!(second.current.unwrap().value, "a");
    /// # Ok(()) }
    /// ```
    pub fn create(&self, key: impl IntoBytes, value: impl IntoBytes) -> Swap {
        let key = key.into_bytes();
        Swap { kv: self.clone(), condition: Compare::is_missing(&key), put: Put::new(key, value) }
    }

    /// Writes a key if it exists and has the value `expected`. The key keeps its lease.
    pub fn compare_and_swap(&self, key: impl IntoBytes, expected: impl IntoBytes, value: impl IntoBytes) -> Swap {
        let key = key.into_bytes();
        let condition = Compare::value(&key).equals(expected);
        Swap { kv: self.clone(), condition, put: Put::new(key, value).keep_lease() }
    }

    /// Reads a key, and writes what `change` makes of it. If another client writes the key in between, `change` is
    /// called again. It gets None for a missing key, and returns None to write nothing. The key keeps its lease.
    ///
    /// ```no_run
    /// # async fn example(client: kvorum_client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// use kvorum_client::{KeyValue, KeyValueExt};
    ///
    /// let increment = |old: Option<&KeyValue>| {
    ///     let count: u64 = old.map_or(Some(0), |old| old.value_text().parse().ok())?;
    ///     Some((count + 1).to_string())
    /// };
    /// client.kv().update("visits", increment).await?;
    /// assert_eq!(client.kv().update("visits", increment).await?.current.unwrap().value, "2");
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// The change is applied at most once. If the answer to the write is lost, the error says
    /// [`Error::maybe_applied`], and a second call may apply the change a second time.
    /// [`crate::ErrorKind::DeadlineExceeded`] if every attempt within the timeout of a call met a conflict.
    pub async fn update<V: IntoBytes>(
        &self,
        key: impl IntoBytes,
        mut change: impl FnMut(Option<&KeyValue>) -> Option<V>,
    ) -> Result<SwapResponse> {
        let key = key.into_bytes();
        // No attempt starts after this deadline. Each attempt gets the whole timeout, because an attempt that is cut
        // short would leave its outcome unknown.
        let deadline = deadline_after(self.connection.timeout());
        let mut read = self.get(&key).await.map_err(|error| error.with_sent(Sent::Never))?;
        let mut seen = SwapResponse { header: read.header(), succeeded: false, current: read.kvs.pop() };

        loop {
            let Some(value) = change(seen.current.as_ref()).map(V::into_bytes) else { return Ok(seen) };
            let (revision, put) = match &seen.current {
                Some(current) => (current.mod_revision, Put::new(&key, value).keep_lease()),
                None => (0, Put::new(&key, value)),
            };
            // Retry a conflict without a pause: the answer has the current value, which a pause would make stale.
            seen = Swap { kv: self.clone(), condition: Compare::mod_revision(&key).equals(revision), put }.await?;
            if seen.succeeded {
                return Ok(seen);
            }
            if Instant::now() >= deadline {
                return Err(Error::deadline(
                    "other clients changed the key during every attempt to update it; nothing was written",
                    Sent::Refused,
                ));
            }
        }
    }
}

/// A conditional write, created by [`Kv::create`] or [`Kv::compare_and_swap`]. `.await` sends it.
///
/// If the answer is lost, the write fails with [`Error::maybe_applied`]. Sending it again would not reveal the outcome:
/// the condition fails after its own first attempt just as after a write of another client.
#[derive(Clone, Debug)]
#[must_use = "a write does nothing until it is awaited"]
pub struct Swap {
    kv: Kv,
    condition: Compare,
    put: Put,
}

impl Swap {
    /// Attaches the key to this lease, if it is written.
    pub fn with_lease(mut self, lease: impl Into<LeaseId>) -> Self {
        self.put.request.ignore_lease = false;
        Self { put: self.put.with_lease(lease), ..self }
    }
}

impl IntoFuture for Swap {
    type Output = Result<SwapResponse>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let get = Get::new(&self.put.request.key);
            let mut answer = self.kv.txn().when(self.condition).then((self.put, get.clone())).otherwise(get).await?;
            let read = answer.responses.pop().and_then(OpResponse::into_get);
            let mut read = read.ok_or_else(|| Error::protocol("the answer to a transaction lacks its read"))?;
            Ok(SwapResponse { header: answer.header, succeeded: answer.succeeded, current: read.kvs.pop() })
        })
    }
}

/// The result of a conditional write.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct SwapResponse {
    /// Cluster, member, revision and raft term.
    pub header: ResponseHeader,
    /// Whether this call wrote the key.
    pub succeeded: bool,
    /// The key as of the header's revision: what was written, or what was found instead. None if it does not exist.
    pub current: Option<KeyValue>,
}

impl Header for SwapResponse {
    fn header(&self) -> ResponseHeader {
        self.header
    }
}
