//! What the answer to a progress request proves. It names no watch and no request, and members ignore some requests.
//! etcd may send it after it has confirmed a younger watch, and older versions before the events that it covers.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::task::JoinSet;

use super::versions::orders_progress;
use crate::connection::Connection;

/// The progress requests of one stream.
#[derive(Default)]
pub struct Progress {
    requests: u64,
    /// At least this many of the first requests were answered or ignored.
    settled: u64,
    is_ordered: Arc<AtomicBool>,
    version_lookup: JoinSet<()>,
}

/// Where a watch began among the requests of its stream.
#[derive(Clone, Copy)]
pub struct Beginning {
    pub earlier_requests: u64,
    /// That of the store, when the watch was confirmed.
    pub revision: i64,
}

impl Progress {
    pub fn requests(&self) -> u64 {
        self.requests
    }

    pub fn record_request(&mut self) {
        self.requests += 1;
    }

    /// Returns how many requests are known to precede the one that was answered. The answer covers the watches with no
    /// more `earlier_requests` than that.
    pub fn record_answer(&mut self, revision: i64, watches: impl Iterator<Item = Beginning>) -> u64 {
        // A member that was at a lower revision when it created a watch has read the request after that.
        let older = watches.filter(|watch| watch.revision < revision);
        let preceding = older.map(|watch| watch.earlier_requests).fold(self.settled, u64::max);
        self.settled = self.requests.min(preceding + 1);
        preceding
    }

    /// Finds out in the background, once, what [`Self::is_ordered`] returns.
    pub fn look_up_version(&mut self, connection: &Connection, member_id: u64) {
        if self.version_lookup.is_empty() {
            let asked = connection.clone();
            let is_ordered = Arc::clone(&self.is_ordered);
            let lookup = async move { is_ordered.store(orders_progress(&asked, member_id).await, Ordering::Relaxed) };
            self.version_lookup.spawn_on(lookup, connection.runtime());
        }
    }

    /// Whether the stream's member is known to answer only after all earlier events.
    pub fn is_ordered(&self) -> bool {
        self.is_ordered.load(Ordering::Relaxed)
    }
}
