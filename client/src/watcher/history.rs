//! Notices that a watch has reached a different history from the one it followed, as after a restore from a snapshot. A
//! lagging member must never be mistaken for a restored cluster, so a lower revision is evidence only if a linearizable
//! read returns it.

mod check;

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;

use bytes::Bytes;
use kvorum_api::HistoryName;

use super::Item;
use crate::buffer::Buffer;
use crate::error::{Error, Result};
use crate::response::{Event, EventExt, KeyValue, ResponseHeader};

pub(super) use check::{Arrival, Evidence, HistoryCheck};

/// What a watch knows about the history that it follows.
#[derive(Default)]
pub struct SeenHistory {
    /// A header with the cluster's id, and with the highest revision that any member has reported to the watch.
    seen: ResponseHeader,
    /// The first history name that a member has reported to the watch.
    name: Option<HistoryName>,
    last_event: Option<EventFingerprint>,
    /// The checks that may still end the watch, oldest first.
    checks: Vec<Arc<HistoryCheck>>,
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

    /// Records the history name of a stream, unless the watch knows a name already.
    pub fn record_name(&mut self, name: Option<HistoryName>) {
        self.name = self.name.or(name);
    }

    /// Kvorum reports a history name, and etcd does not.
    pub fn name(&self) -> Option<HistoryName> {
        self.name
    }

    pub fn record_event(&mut self, event: &Event) {
        self.last_event = Some(EventFingerprint::of(event));
    }

    /// Fails if the watch's last event is among `events`, which the server has sent again, but with other contents.
    pub fn compare_repeated(&self, events: &[Event]) -> Result<()> {
        let Some(seen) = &self.last_event else { return Ok(()) };
        let repeated = events.iter().take_while(|event| event.revision() <= seen.revision);
        match repeated.filter(|event| event.revision() == seen.revision && event.key() == &seen.key[..]).last() {
            Some(event) if EventFingerprint::of(event) != *seen => Err(seen.missing()),
            _ => Ok(()),
        }
    }

    /// Lets `check` decide whether the watch with this buffer continues.
    pub(super) fn wait_for(&mut self, check: Arc<HistoryCheck>, buffer: &Buffer<Item>) {
        // Keep the oldest unfinished check: events that have arrived since it began may belong to the new history.
        self.checks.retain(|check| check.is_running());
        self.checks.truncate(1);
        check.add_watch(buffer);
        self.checks.push(check);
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

/// An event, reduced to what identifies it.
#[derive(Clone, PartialEq, Eq)]
struct EventFingerprint {
    key: Bytes,
    revision: i64,
    /// None for a deletion.
    put: Option<PutFingerprint>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct PutFingerprint {
    create_revision: i64,
    version: i64,
    value_hash: u64,
}

impl EventFingerprint {
    fn of(event: &Event) -> Self {
        let put = event.kv.as_ref().filter(|_| !event.is_delete()).map(|kv| {
            let mut hasher = DefaultHasher::new();
            kv.value.hash(&mut hasher);
            PutFingerprint { create_revision: kv.create_revision, version: kv.version, value_hash: hasher.finish() }
        });
        // A slice of the key would keep the whole answer in memory.
        Self { key: Bytes::copy_from_slice(event.key()), revision: event.revision(), put }
    }

    /// Whether a read at the event's revision, without values, has found what the event left.
    fn fits_key(&self, found: Option<&KeyValue>) -> bool {
        let expected = self.put.map(|put| (put.create_revision, self.revision, put.version));
        found.map(|kv| (kv.create_revision, kv.mod_revision, kv.version)) == expected
    }

    fn missing(&self) -> Error {
        Error::history_changed(format!("it lacks the event that was seen at revision {}", self.revision))
    }
}
