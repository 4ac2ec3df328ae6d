//! Rate-limits clients that create the same watch at a past revision again and again.
//!
//! A client does that if it cannot process the watch's first events. Some retry without any backoff, such as
//! Kubernetes' API server while a conversion webhook fails. etcd implicitly limits them to ten attempts per second,
//! because it sends past events only every 100 ms.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use kvorum_api::etcdserverpb::WatchCreateRequest;
use tokio::time::Instant;

/// The minimum time between serving two identical watches of past revisions. etcd syncs its unsynced watchers at this
/// interval.
pub const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// How many recent watches are remembered per client. If a client has more, all are forgotten, and their next attempts
/// are not delayed.
const WATCHES_MAX: usize = 1024;

/// One client's recent watches that start at a past revision, shared by the client's streams. Only a repeated watch is
/// delayed; the first is served immediately.
#[derive(Default)]
pub struct Retries {
    /// When each watch was or will be served, by the hash of its key, range end and start revision.
    served: HashMap<u64, Instant>,
    hasher: RandomState,
}

impl Retries {
    /// Returns when a new watch at a past revision may get its events: `now`, or later if the client has just created
    /// an identical watch.
    pub(super) fn serve_at(&mut self, now: Instant, request: &WatchCreateRequest) -> Instant {
        let watch = self.hasher.hash_one((&request.key, &request.range_end, request.start_revision));
        let at = match self.served.get(&watch) {
            // An identical watch is already waiting. Serve both at the same time, so that delays do not add up.
            Some(next) if now < *next => *next,
            Some(last) => now.max(*last + RETRY_INTERVAL),
            None => now,
        };

        if self.served.len() >= WATCHES_MAX {
            self.served.retain(|_, last| now < *last + RETRY_INTERVAL);
            if self.served.len() >= WATCHES_MAX {
                self.served.clear();
            }
        }
        self.served.insert(watch, at);
        at
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn watch(key: &'static str, start_revision: i64) -> WatchCreateRequest {
        WatchCreateRequest { key: key.into(), start_revision, ..WatchCreateRequest::default() }
    }

    #[test]
    fn only_repeated_watches_wait() {
        let start = Instant::now();
        let after = |milliseconds| start + Duration::from_millis(milliseconds);
        let mut retries = Retries::default();
        for (at, key, revision, served_at) in [
            (0, "a", 5, 0),
            (0, "b", 5, 0),
            (0, "a", 6, 0),
            // The client failed after a millisecond, and again each time.
            (1, "a", 5, 100),
            (2, "a", 5, 100),
            (101, "a", 5, 200),
            (201, "a", 5, 300),
            // Others are not delayed by that.
            (202, "b", 5, 202),
            (400, "a", 5, 400),
        ] {
            let served = retries.serve_at(after(at), &watch(key, revision));
            assert_eq!(served - start, Duration::from_millis(served_at), "{key} from {revision} at {at}");
        }
    }

    #[test]
    fn memory_is_bounded() {
        let now = Instant::now();
        let mut retries = Retries::default();
        for revision in 0..3 * WATCHES_MAX as i64 {
            assert_eq!(retries.serve_at(now, &watch("a", revision)), now);
            assert!(retries.served.len() <= WATCHES_MAX);
        }
    }
}
