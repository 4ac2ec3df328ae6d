//! Notices a restore by the keys that a session has created and released. These keys are the only evidence if a
//! restored etcd keeps the cluster's id and has already passed the old revision.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use super::Lease;
use crate::error::{EtcdError, Result};
use crate::kv::Kv;
use crate::response::LeaseId;

/// How many released keys a session remembers, to notice that a restore has brought one of them back.
const RELEASED_KEYS_MAX: usize = 128;

/// The keys that the locks and elections of one lease have created and released. The keys include the prefix of their
/// namespace.
#[derive(Clone, Default)]
pub struct OwnKeys(Arc<Mutex<Records>>);

/// Keys with the revisions of their creation.
#[derive(Default)]
struct Records {
    newest: Option<(Bytes, i64)>,
    /// The released keys, most recently released first.
    released: VecDeque<(Bytes, i64)>,
}

impl OwnKeys {
    pub fn record_creation(&self, key: &Bytes, revision: i64) {
        let newest = &mut self.0.lock().newest;
        if newest.as_ref().is_none_or(|(_, known)| *known < revision) {
            *newest = Some((key.clone(), revision));
        }
    }

    /// Records that the session has released `key`, which was created at `revision`.
    pub fn record_release(&self, key: &Bytes, revision: i64) {
        let keys = &mut self.0.lock().released;
        let earlier = keys.iter().position(|(known, _)| known == key).and_then(|place| keys.remove(place));
        keys.truncate(RELEASED_KEYS_MAX - 1);
        keys.push_front((key.clone(), earlier.map_or(revision, |(_, earlier)| earlier.max(revision))));
    }

    /// The create revision that `key` had when the session last released it. If the key exists with this create
    /// revision or an older one, the cluster was restored.
    pub fn released(&self, key: &Bytes) -> Option<i64> {
        self.0.lock().released.iter().find(|(known, _)| known == key).map(|(_, revision)| *revision)
    }

    /// Whether the cluster's history lacks the creation of the session's newest key, which proves a restore.
    pub async fn is_newest_creation_undone(&self, kv: &Kv) -> Result<bool> {
        let Some((key, revision)) = self.0.lock().newest.clone() else { return Ok(false) };
        match kv.get(key).keys_only().at_revision(revision).await {
            Ok(found) => Ok(found.kvs.first().is_none_or(|kv| kv.create_revision != revision)),
            Err(error) if error.is(EtcdError::FutureRev) => Ok(true),
            Err(error) => Err(error),
        }
    }

    /// Whether a key that the session has released exists again on the lease, which proves a restore.
    pub async fn has_released_key_returned(&self, kv: &Kv, lease: &Lease, id: LeaseId) -> Result<bool> {
        if self.0.lock().released.is_empty() {
            return Ok(false);
        }
        for key in lease.time_to_live(id).with_keys().await?.keys {
            // Look this up before the read. Otherwise a key that is released just after the read would seem to have
            // come back.
            let Some(released) = self.released(&key) else { continue };
            if kv.get(key).keys_only().await?.kvs.first().is_some_and(|kv| kv.create_revision <= released) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
