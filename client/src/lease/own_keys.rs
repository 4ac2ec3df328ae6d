//! What a session's own keys prove about the cluster's history. After a restore of etcd that keeps the cluster's id and
//! has passed the old revision, they are the only evidence.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use super::Lease;
use crate::error::{EtcdError, Result};
use crate::kv::Kv;
use crate::response::LeaseId;

/// How many released keys a session remembers, to notice that one has returned.
const RELEASED_KEYS_MAX: usize = 128;

/// The keys of a lease's locks and elections. They have the prefix of their namespace.
#[derive(Clone, Default)]
pub struct OwnKeys(Arc<Mutex<Records>>);

/// Keys with the revisions of their creation.
#[derive(Default)]
struct Records {
    youngest: Option<(Bytes, i64)>,
    /// The latest first.
    released: VecDeque<(Bytes, i64)>,
}

impl OwnKeys {
    pub fn record_creation(&self, key: &Bytes, revision: i64) {
        let youngest = &mut self.0.lock().youngest;
        if youngest.as_ref().is_none_or(|(_, known)| *known < revision) {
            *youngest = Some((key.clone(), revision));
        }
    }

    /// `revision` is that of the key's creation.
    pub fn record_release(&self, key: &Bytes, revision: i64) {
        let keys = &mut self.0.lock().released;
        let earlier = keys.iter().position(|(known, _)| known == key).and_then(|place| keys.remove(place));
        keys.truncate(RELEASED_KEYS_MAX - 1);
        keys.push_front((key.clone(), earlier.map_or(revision, |(_, earlier)| earlier.max(revision))));
    }

    /// When the last released key of this name was created. Only a restore explains a key that is no younger.
    pub fn released(&self, key: &Bytes) -> Option<i64> {
        self.0.lock().released.iter().find(|(known, _)| known == key).map(|(_, revision)| *revision)
    }

    /// Whether the history lacks the creation of the youngest key.
    pub async fn is_one_undone(&self, kv: &Kv) -> Result<bool> {
        let Some((key, revision)) = self.0.lock().youngest.clone() else { return Ok(false) };
        match kv.get(key).keys_only().at_revision(revision).await {
            Ok(found) => Ok(found.kvs.first().is_none_or(|kv| kv.create_revision != revision)),
            Err(error) if error.is(EtcdError::FutureRev) => Ok(true),
            Err(error) => Err(error),
        }
    }

    /// Whether a released key exists again.
    pub async fn has_one_returned(&self, kv: &Kv, lease: &Lease, id: LeaseId) -> Result<bool> {
        if self.0.lock().released.is_empty() {
            return Ok(false);
        }
        for key in lease.time_to_live(id).with_keys().await?.keys {
            // Before the read, which may find a key that is released meanwhile.
            let Some(released) = self.released(&key) else { continue };
            if kv.get(key).keys_only().await?.kvs.first().is_some_and(|kv| kv.create_revision <= released) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
