//! The changes of a service's endpoints. Applied in order, they give what [`super::list`] returns.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_core::Stream;
use futures_util::stream::{self, StreamExt};
use tokio::time::{Instant, timeout_at};

use super::{Endpoint, decode_all, prefix};
use crate::boxed::SyncStream;
use crate::client::Client;
use crate::debug::debug_fields;
use crate::error::Result;
use crate::recipes::listing::{Update, Updates, list_then_watch};
use crate::response::EventExt;
use crate::runtime;

/// How often all endpoints are read again. This is needed because a watch can miss a change: after a restore, and on
/// etcd 3.4 a deletion at exactly the compacted revision.
const READ_INTERVAL: Duration = Duration::from_secs(60);

/// Follows the endpoints of a service. The first item inserts all existing endpoints, and is empty if there are none.
///
/// The stream outlasts lost connections and leaders. It keeps a copy of the endpoints. After a compaction, and once a
/// minute, it reads the endpoints again and reports the differences from that copy.
///
/// # Errors
/// Fails if `service` is empty or the first read fails. Later, only an error that is not transient is reported, such
/// as a withdrawn permission, and ends the stream.
pub async fn watch(client: &Client, service: &str) -> Result<Changes> {
    let prefix = prefix(service)?;
    let updates = list_then_watch(client, &prefix);
    let mut tracker =
        EndpointTracker { client: client.clone(), prefix, updates, next_read: None, known: BTreeMap::new() };
    let first = tracker.next_update().await?;
    let later = stream::try_unfold(tracker, |mut tracker| async move {
        tracker.next_changes().await.map(|changes| Some((changes, tracker)))
    });
    Ok(Changes(SyncStream::new(stream::iter([Ok(first)]).chain(later).fuse())))
}

/// A change of one endpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// A key has a new endpoint, which replaces any that it had.
    Insert {
        /// The whole key, with the name of the service.
        key: Bytes,
        /// The new endpoint.
        endpoint: Endpoint,
    },
    /// A key that had an endpoint was deleted, or overwritten with a value that is not an endpoint.
    Remove {
        /// The whole key, with the name of the service.
        key: Bytes,
        /// The endpoint that it had.
        endpoint: Endpoint,
    },
}

/// A [`Stream`] of [`Change`]s that ends only after an error. Changes of one revision are in the same item.
#[must_use = "a stream does nothing unless polled"]
pub struct Changes(SyncStream<Result<Vec<Change>>>);

debug_fields!(Changes);

impl Changes {
    /// The next changes; None after an error. Dropping the future loses none.
    pub async fn next(&mut self) -> Option<Result<Vec<Change>>> {
        self.0.next().await
    }
}

impl Stream for Changes {
    type Item = Result<Vec<Change>>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_next_unpin(context)
    }
}

struct EndpointTracker {
    client: Client,
    prefix: String,
    updates: Updates,
    /// When all endpoints are read again. None while they are being read.
    next_read: Option<Instant>,
    known: BTreeMap<Bytes, Endpoint>,
}

impl EndpointTracker {
    /// Waits for at least one change.
    async fn next_changes(&mut self) -> Result<Vec<Change>> {
        let mut backoff = self.client.connection().backoff();
        loop {
            match self.next_update().await {
                Ok(changes) if changes.is_empty() => backoff.reset(),
                Err(error) if error.is_transient() => {
                    tracing::warn!(%error, "cannot read the endpoints of a service; trying again");
                    tokio::time::sleep(backoff.pause()).await;
                    self.read_again();
                }
                outcome => return outcome,
            }
        }
    }

    fn read_again(&mut self) {
        self.updates = list_then_watch(&self.client, &self.prefix);
        self.next_read = None;
    }

    async fn next_update(&mut self) -> Result<Vec<Change>> {
        let update = loop {
            let Some(next_read) = self.next_read else { break self.updates.next().await };
            match timeout_at(next_read, self.updates.next()).await {
                Ok(update) => break update,
                Err(_) => self.read_again(),
            }
        };

        let states: Vec<(Bytes, Option<Endpoint>)> = match update.ok_or_else(runtime::ended)?? {
            Update::Listed { kvs, .. } => {
                self.next_read = Some(Instant::now() + READ_INTERVAL);
                let listed = decode_all(kvs);
                let gone = self.known.keys().filter(|key| !listed.contains_key(*key));
                let gone: Vec<_> = gone.map(|key| (key.clone(), None)).collect();
                // Report new endpoints before removed ones, so that a consumer is not left without any endpoint in
                // between.
                listed.into_iter().map(|(key, endpoint)| (key, Some(endpoint))).chain(gone).collect()
            }
            // A deletion has an empty value, which decodes to no endpoint.
            Update::Changed { events, .. } => events
                .iter()
                .map(|event| (Bytes::copy_from_slice(event.key()), Endpoint::decode(event.value())))
                .collect(),
        };
        Ok(states.into_iter().filter_map(|(key, endpoint)| self.set(key, endpoint)).collect())
    }

    /// Records a key's endpoint, or that the key has none. Returns the change, or None if nothing has changed.
    fn set(&mut self, key: Bytes, endpoint: Option<Endpoint>) -> Option<Change> {
        let Some(endpoint) = endpoint else {
            return self.known.remove(&key).map(|endpoint| Change::Remove { key, endpoint });
        };
        let previous = self.known.insert(key.clone(), endpoint.clone());
        (previous.as_ref() != Some(&endpoint)).then_some(Change::Insert { key, endpoint })
    }
}
