//! Notices that a watch has reached a different history from the one it followed, as after a restore from a snapshot. A
//! lagging member must never be mistaken for a restored cluster, so a lower revision is evidence only if a linearizable
//! read returns it.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::time::Duration;

use bytes::Bytes;
use kvorum_api::HistoryName;
use tokio::task::AbortHandle;

use super::{Item, WatchError};
use crate::buffer::{Buffer, DeliveryBlock};
use crate::connection::Connection;
use crate::error::{Error, EtcdError, Result};
use crate::kv::Kv;
use crate::response::{Event, EventExt, Header, KeyValue, ResponseHeader};

/// The pause before a failed history check is repeated, for a watch whose member is behind the revision that the watch
/// has seen.
const CHECK_PAUSE: Duration = Duration::from_secs(1);

/// What a watch knows about the history that it follows.
#[derive(Default)]
pub struct SeenHistory {
    /// A header with the cluster's id, and with the highest revision that any member has reported to the watch.
    seen: ResponseHeader,
    /// The first history name that a member has reported to the watch.
    name: Option<HistoryName>,
    last_event: Option<EventFingerprint>,
    /// The task of the latest history check, and the event that this check looks for.
    check: Option<(AbortHandle, Option<EventFingerprint>)>,
}

impl SeenHistory {
    /// Records the header of an answer. Fails if it comes from another cluster.
    pub fn record_header(&mut self, header: ResponseHeader) -> Result<()> {
        // etcd's gRPC proxy makes up headers without a cluster, and with a revision that may not exist yet.
        if header.cluster_id != 0 {
            same_cluster(self.seen, header)?;
            self.seen = ResponseHeader { revision: self.seen.revision.max(header.revision), ..header };
        }
        Ok(())
    }

    /// Records the history name of a stream, and fails if the watch has seen a different name. An equal name proves
    /// nothing, because one snapshot may be restored twice.
    pub fn record_name(&mut self, name: Option<HistoryName>) -> Result<()> {
        self.name = self.name.or(name);
        match self.name.zip(name) {
            Some((seen, name)) if seen != name => {
                Err(Error::history_changed(format!("its name is {name} instead of {seen}")))
            }
            _ => Ok(()),
        }
    }

    /// Whether a member has reported a history name. Kvorum does, and etcd does not.
    pub fn is_named(&self) -> bool {
        self.name.is_some()
    }

    /// Ends a watch of `key` that has reached another history, with `HistoryChanged`. The exception: if `next_revision`
    /// is compacted in the new history, as after a restore with `--mark-compacted`, the member's compaction error ends
    /// the watch, because programs react to that error by reading all keys again.
    pub fn end(
        &mut self,
        error: Error,
        key: &Bytes,
        next_revision: i64,
        connection: &Connection,
        buffer: &Buffer<Item>,
    ) {
        let read = Kv::new(connection).get(readable(key)).at_revision(next_revision).count_only();
        let block = buffer.block_delivery();
        let buffer = buffer.clone();
        let task = connection.spawn(async move {
            if !read.await.is_err_and(|error| error.is(EtcdError::Compacted)) {
                buffer.abort(Err(WatchError::HistoryChanged(error)));
            }
            drop(block);
        });
        if let Some((earlier, _)) = self.check.replace((task.abort_handle(), None)) {
            earlier.abort();
        }
    }

    pub fn record_event(&mut self, event: &Event) {
        // A slice of the key would keep the whole answer in memory.
        let key = Bytes::copy_from_slice(event.key());
        let digest = event.kv.as_ref().filter(|_| !event.is_delete()).map(digest);
        self.last_event = Some(EventFingerprint { key, revision: event.revision(), digest });
    }

    /// Checks in the background that the cluster still has the history that a watch of `key` has seen. `header`
    /// confirmed the watch on its new stream. The consumer gets nothing until the cluster has answered or a read has
    /// failed.
    pub fn check(&mut self, header: ResponseHeader, key: &Bytes, connection: &Connection, buffer: &Buffer<Item>) {
        let is_behind = header.cluster_id == 0 || header.revision < self.seen.revision;
        let unfinished = self.check.take().filter(|(task, _)| !task.is_finished());
        // Events that arrived during an unfinished check may already belong to the new history, so keep looking for the
        // event of that check.
        let fingerprint = unfinished.as_ref().map_or(&self.last_event, |(_, fingerprint)| fingerprint).clone();
        if is_behind || fingerprint.is_some() {
            let key = readable(key);
            let check = HistoryCheck {
                kv: Kv::new(connection),
                key,
                seen: self.seen,
                fingerprint: fingerprint.clone(),
                is_behind,
            };
            self.check = Some((
                connection.spawn(check.run(buffer.clone(), buffer.block_delivery())).abort_handle(),
                fingerprint,
            ));
        }
        if let Some((task, _)) = unfinished {
            task.abort();
        }
    }
}

impl Drop for SeenHistory {
    fn drop(&mut self) {
        if let Some((task, _)) = &self.check {
            task.abort();
        }
    }
}

/// The start key of a watch in a form that a Range request accepts: an empty key becomes `\0`.
pub fn readable(key: &Bytes) -> Bytes {
    if key.is_empty() { Bytes::from_static(&[0]) } else { key.clone() }
}

/// Fails unless `current`, the header of a linearizable read, can follow `seen` in one history.
pub fn continues(seen: ResponseHeader, current: ResponseHeader) -> Result<()> {
    same_cluster(seen, current)?;
    if (1..seen.revision).contains(&current.revision) {
        let current = current.revision;
        let seen = seen.revision;
        return Err(Error::history_changed(format!("it is at revision {current}, after revision {seen} was seen")));
    }
    Ok(())
}

/// Fails if the headers name different clusters.
pub fn same_cluster(seen: ResponseHeader, current: ResponseHeader) -> Result<()> {
    let seen = seen.cluster_id;
    let current = current.cluster_id;
    if seen != 0 && current != 0 && seen != current {
        return Err(Error::history_changed(format!("its id is {current:x} instead of {seen:x}")));
    }
    Ok(())
}

/// An event, reduced to what a read at its revision must find.
#[derive(Clone)]
struct EventFingerprint {
    key: Bytes,
    revision: i64,
    /// A hash of the key's value, version and revisions. None for a deletion.
    digest: Option<u64>,
}

fn digest(kv: &KeyValue) -> u64 {
    let mut hasher = DefaultHasher::new();
    (kv.create_revision, kv.mod_revision, kv.version, &kv.value).hash(&mut hasher);
    hasher.finish()
}

/// The linearizable reads that check the history for one resumed watch. The keys here include the prefix of their
/// namespace.
struct HistoryCheck {
    kv: Kv,
    /// A key that the watch's user may read.
    key: Bytes,
    seen: ResponseHeader,
    fingerprint: Option<EventFingerprint>,
    /// Whether the watch's new member reported a lower revision than `seen`, or sent a header without a cluster id.
    is_behind: bool,
}

impl HistoryCheck {
    async fn run(self, buffer: Buffer<Item>, block: DeliveryBlock<Item>) {
        let mut block = Some(block);
        while let Err(error) = self.read().await {
            if error.kind() == crate::ErrorKind::HistoryChanged {
                return buffer.abort(Err(WatchError::HistoryChanged(error)));
            }
            if !(self.is_behind && error.is_transient()) {
                return;
            }
            // Let events through while the check is retried: a member without a quorum answers no read, but may still
            // have events to deliver.
            drop(block.take());
            tokio::time::sleep(CHECK_PAUSE).await;
        }
    }

    async fn read(&self) -> Result<()> {
        if self.is_behind {
            continues(self.seen, self.kv.get(&self.key).count_only().await?.header())?;
        }
        let Some(EventFingerprint { key, revision, digest: expected }) = &self.fingerprint else { return Ok(()) };
        match self.kv.get(key).at_revision(*revision).await {
            Ok(found) if found.kvs.first().map(digest) == *expected => Ok(()),
            Err(error) if !error.is(EtcdError::FutureRev) => Err(error),
            _ => Err(Error::history_changed(format!("it lacks the event that was seen at revision {revision}"))),
        }
    }
}
