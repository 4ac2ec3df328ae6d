//! List, then watch: reads all keys with a prefix, then reports every change. Use it to keep a local copy of a part of
//! the store. If the history that the watch needs is compacted, or the cluster was restored from a snapshot, all keys
//! are listed again and the consumer is notified. This module itself keeps no copy.
//!
//! ```no_run
//! # async fn example(client: kvorum_client::Client) -> Result<(), Box<dyn std::error::Error>> {
//! use std::collections::BTreeMap;
//! use kvorum_client::EventExt;
//! use kvorum_client::recipes::listing::{Update, list_then_watch};
//!
//! client.put("service/a", "10.0.0.1:80").await?;
//! let mut copy = BTreeMap::new();
//! let mut updates = list_then_watch(&client, "service/");
//! while let Some(update) = updates.next().await {
//!     match update? {
//!         Update::Listed { kvs, .. } => copy = kvs.into_iter().map(|kv| (kv.key, kv.value)).collect(),
//!         Update::Changed { events, .. } => {
//!             for event in events {
//!                 let key = bytes::Bytes::copy_from_slice(event.key());
//!                 if event.is_delete() { copy.remove(&key); } else { copy.insert(key, event.value().clone()); }
//!             }
//!         }
//!         _ => {}
//!     }
//!     # if copy.len() == 1 { client.put("service/b", "10.0.0.2:80").await?; } else { break; }
//! }
//! assert_eq!(copy.len(), 2);
//! # Ok(()) }
//! ```

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_core::Stream;
use futures_util::stream::{self, StreamExt};

use crate::boxed::SyncStream;
use crate::client::Client;
use crate::debug::debug_fields;
use crate::error::{EtcdError, Result};
use crate::keys::IntoBytes;
use crate::response::{Event, Header, KeyValue};
use crate::watcher::{Watch, WatchError};

/// Keys per page of a list, as in Go's `mirror`.
const PAGE_KEYS: i64 = 1_000;

/// Lists all keys that begin with `prefix`, then watches them.
///
/// # Errors
/// The errors of reads and watches, except for compactions and restores. The stream ends after an error.
pub fn list_then_watch(client: &Client, prefix: impl IntoBytes) -> Updates {
    let state = ListingState { client: client.clone(), prefix: prefix.into_bytes(), watch: None, has_failed: false };
    Updates(SyncStream::new(stream::unfold(state, ListingState::next)))
}

/// An update of the local copy.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Update {
    /// All keys as of one revision: the first update, sent again after a compaction or a restore. Replace the local
    /// copy then; the changes in between are not reported one by one.
    Listed {
        /// The keys in order.
        kvs: Vec<KeyValue>,
        /// The revision of the list.
        revision: i64,
    },
    /// Later events in order. All events of one revision are in the same update.
    Changed {
        /// The events, at least one.
        events: Vec<Event>,
        /// The revision of the last event.
        revision: i64,
    },
}

/// A [`Stream`] of [`Update`]s that ends only after an error. Dropping it cancels its watch.
#[must_use = "a stream does nothing unless polled"]
pub struct Updates(SyncStream<Result<Update>>);

debug_fields!(Updates);

impl Updates {
    /// The next update; None after an error.
    pub async fn next(&mut self) -> Option<Result<Update>> {
        self.0.next().await
    }
}

impl Stream for Updates {
    type Item = Result<Update>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_next_unpin(context)
    }
}

struct ListingState {
    client: Client,
    prefix: Bytes,
    /// None if all keys must be listed, at first and after a compaction or a restore.
    watch: Option<Watch>,
    has_failed: bool,
}

impl ListingState {
    async fn next(mut self) -> Option<(Result<Update>, ListingState)> {
        if self.has_failed {
            return None;
        }
        let update = self.step().await;
        self.has_failed = update.is_err();
        Some((update, self))
    }

    async fn step(&mut self) -> Result<Update> {
        loop {
            let Some(watch) = &mut self.watch else {
                match self.list().await {
                    Err(error) if error.is(EtcdError::Compacted) => continue,
                    listed => return listed,
                }
            };
            match watch.next().await {
                Some(Ok(response)) => {
                    // Progress notifications have no events.
                    let Some(revision) = response.events.last().and_then(|event| event.kv.as_ref()) else { continue };
                    let revision = revision.mod_revision;
                    return Ok(Update::Changed { events: response.events, revision });
                }
                Some(Err(WatchError::Compacted { .. } | WatchError::HistoryChanged(_))) | None => self.watch = None,
                Some(Err(error)) => return Err(error.into()),
            }
        }
    }

    /// Reads all keys, and starts to watch from the next revision on.
    async fn list(&mut self) -> Result<Update> {
        let mut pages = self.client.get(&self.prefix).prefix().pages(PAGE_KEYS);
        let mut kvs = Vec::new();
        let mut revision = 0;
        while let Some(page) = pages.next().await {
            let page = page?;
            // All pages are read at the revision of the first page.
            if revision == 0 {
                revision = page.revision();
            }
            kvs.extend(page.kvs);
        }
        match self.client.watch(&self.prefix).prefix().from_revision(revision + 1).await {
            Ok(watch) => self.watch = Some(watch),
            // The history was compacted meanwhile: there is no watch, so the next step lists the keys again.
            Err(WatchError::Compacted { .. }) => {}
            Err(error) => return Err(error.into()),
        }
        Ok(Update::Listed { kvs, revision })
    }
}
