//! The calls that a cache makes. It reads nothing outside of its prefix, since its user may have no other permission.

use std::sync::Arc;

use bytes::Bytes;

use super::tree::{Builder, Size};
use super::view::View;
use crate::client::Client;
use crate::error::{Code, Error, ErrorKind, Result};
use crate::keys::prefix_end;
use crate::response::{Header, KeyValue, ResponseHeader};
use crate::watcher::{Watch, Watcher};

/// How many keys, and how many bytes of values, one read of a comparison covers at most. etcd loads all of them,
/// although it sends few.
const COMPARED_KEYS_MAX: i64 = 10_000;
const COMPARED_BYTES_MAX: usize = 8 * 1024 * 1024;

/// The prefix that a cache copies, with the client that reads it and the cache's memory limit.
#[derive(Clone)]
pub struct Source {
    pub client: Client,
    pub prefix: Bytes,
    pub memory_bytes_max: usize,
}

impl Source {
    /// The header of a linearizable read, with the cluster's id and current revision.
    pub async fn header(&self) -> Result<ResponseHeader> {
        Ok(self.client.get(self.first_key()).count_only().await?.header())
    }

    /// Watches the prefix from a revision that the cache already has, and not from the next: older etcd omits the
    /// deletions of a watch's first revision if that revision is compacted. The watch gets its own stream, because
    /// older etcd also lets the answer to any progress request on a stream overtake events.
    pub async fn watch(&self, revision: i64) -> Result<(Watcher, Watch)> {
        let watcher = self.client.watcher().with_own_stream();
        let watch = watcher.watch(&self.prefix).prefix().from_revision(revision).without_resuming().await?;
        Ok((watcher, watch))
    }

    /// Reads all keys.
    pub async fn load(&self, revision: i64) -> Result<View> {
        let mut chunks = self.client.get(&self.prefix).prefix().at_revision(revision).stream();
        let mut builder = Builder::default();
        while let Some(chunk) = chunks.next().await {
            self.check_size(builder.extend(&chunk?.kvs))?;
        }
        Ok(View { prefix: self.prefix.clone(), tree: Arc::new(builder.finish()), revision })
    }

    pub fn check_size(&self, size: Size) -> Result<()> {
        if size.bytes <= self.memory_bytes_max {
            return Ok(());
        }
        let prefix = self.prefix.escape_ascii();
        let max = self.memory_bytes_max;
        let text = format!("the cache of \"{prefix}\" needs more than its limit of {max} bytes");
        let error = Error::new(ErrorKind::TooLarge, Code::ResourceExhausted, text);
        Err(error.with_hint("raise `memory_bytes_max`, or cache fewer keys"))
    }

    /// Whether the cluster has exactly the view's keys and values at the view's revision. All values are compared, so
    /// the result is also right if the cluster has another history.
    pub async fn equals(&self, view: &View) -> Result<bool> {
        let mut chunks = self.client.get(&self.prefix).prefix().at_revision(view.revision).stream();
        let mut keys = view.iter();
        while let Some(chunk) = chunks.next().await {
            if chunk?.kvs.into_iter().any(|kv| keys.next() != Some(kv)) {
                return Ok(false);
            }
        }
        Ok(keys.next().is_none())
    }

    /// Whether the view's keys are unchanged at a later revision of the same history. The range is compared in parts.
    /// Each part must have the same number of keys and the same newest keys as in the view, so the server reads all
    /// keys but sends few.
    pub async fn matches(&self, view: &View, revision: i64) -> Result<bool> {
        let mut keys = view.iter().peekable();
        let mut first = self.first_key();
        loop {
            let mut count = 0;
            let mut bytes = 0;
            let mut newest_revision = 0;
            let mut newest: Vec<KeyValue> = Vec::new();
            while let Some(kv) = keys.next_if(|_| count < COMPARED_KEYS_MAX && bytes < COMPARED_BYTES_MAX) {
                count += 1;
                bytes += kv.value.len();
                if kv.mod_revision > newest_revision {
                    newest_revision = kv.mod_revision;
                    newest.clear();
                }
                if kv.mod_revision == newest_revision {
                    newest.push(kv);
                }
            }

            let next = keys.peek().map(|kv| kv.key.clone());
            let read = self.client.get(first).to(next.clone().unwrap_or_else(|| prefix_end(&self.prefix)));
            let limit = i64::try_from(newest.len() + 1).unwrap_or(i64::MAX);
            let found = read.at_revision(revision).min_mod_revision(newest_revision).limit(limit).await?;
            if found.count != count || found.kvs != newest {
                return Ok(false);
            }
            let Some(next) = next else { return Ok(true) };
            first = next;
        }
    }

    fn first_key(&self) -> Bytes {
        if self.prefix.is_empty() { Bytes::from_static(&[0]) } else { self.prefix.clone() }
    }
}
