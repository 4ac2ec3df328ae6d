//! Works out which watches the answer to a progress request covers. The answer names neither a watch nor a request, and
//! members ignore some requests.
//!
//! Example: the client sends a progress request, and then creates watch B from revision 5. etcd confirms B, and only
//! then sends its answer, "progress 100". That answer was computed before B existed, and B's events from 5 to 100 are
//! still to come. Passed on to B's consumer, it would claim that these events were delivered. So each watch records how
//! many progress requests preceded it, and an answer covers the watch only if it certainly belongs to a later request.
//!
//! Older etcd versions may also send the answer before the events that it covers; see [`ProgressRequests::is_ordered`].

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::task::JoinSet;

use super::versions::orders_progress;
use crate::connection::Connection;

/// The progress requests of one stream.
#[derive(Default)]
pub struct ProgressRequests {
    requests: u64,
    /// A lower bound for how many requests, counted from the first, the member has answered or ignored.
    settled: u64,
    is_ordered: Arc<AtomicBool>,
    version_lookup: JoinSet<()>,
}

/// When a watch began, relative to the progress requests of its stream and to the store's revision.
#[derive(Clone, Copy)]
pub struct WatchStart {
    /// How many progress requests the stream had made before the watch's create request.
    pub earlier_requests: u64,
    /// The store's revision when the server confirmed the watch.
    pub revision: i64,
}

impl ProgressRequests {
    pub fn requests(&self) -> u64 {
        self.requests
    }

    pub fn record_request(&mut self) {
        self.requests += 1;
    }

    /// Records the answer to a progress request, and returns how many requests are known to precede the answered
    /// request. The answer covers the watches whose `earlier_requests` is at most that number.
    pub fn record_answer(&mut self, revision: i64, watches: impl Iterator<Item = WatchStart>) -> u64 {
        // If a watch was confirmed at a lower revision than the answer's, the member read the answered request after it
        // created that watch. So all requests before that watch precede the answered request.
        let older = watches.filter(|watch| watch.revision < revision);
        let preceding = older.map(|watch| watch.earlier_requests).fold(self.settled, u64::max);
        self.settled = self.requests.min(preceding + 1);
        preceding
    }

    /// Looks up the member's version in the background, once for each stream. The result sets [`Self::is_ordered`].
    pub fn look_up_version(&mut self, connection: &Connection, member_id: u64) {
        if self.version_lookup.is_empty() {
            let asked = connection.clone();
            let is_ordered = Arc::clone(&self.is_ordered);
            let lookup = async move { is_ordered.store(orders_progress(&asked, member_id).await, Ordering::Relaxed) };
            self.version_lookup.spawn_on(lookup, connection.runtime());
        }
    }

    /// Whether the stream's member is known to answer a progress request only after it has sent all earlier events.
    pub fn is_ordered(&self) -> bool {
        self.is_ordered.load(Ordering::Relaxed)
    }
}
