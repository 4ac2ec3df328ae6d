//! Paces clients that create the same watch of the past again and again, because they cannot process its first events.
//! Some do so without a pause: the API server of Kubernetes while a conversion webhook fails. etcd limits them to ten
//! attempts per second, because it sends past events only at that interval.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use kvorum_api::etcdserverpb::WatchCreateRequest;
use tokio::time::Instant;

/// The time between two attempts: etcd's interval for watchers of the past.
pub const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Watches remembered for one client. When there are more, all are forgotten, and the next attempts are not paced.
const WATCHES_MAX: usize = 1024;

/// The recent watches of the past of one client, shared by its streams. The first of each is served immediately.
#[derive(Default)]
pub struct Retries {
    /// When a watch with this hash of keys and first revision is served.
    served: HashMap<u64, Instant>,
    hasher: RandomState,
}

impl Retries {
    /// Returns when to send the events of a new watch of the past: `now`, or later if the client has just had the same.
    pub(super) fn serve_at(&mut self, now: Instant, request: &WatchCreateRequest) -> Instant {
        let watch = self.hasher.hash_one((&request.key, &request.range_end, request.start_revision));
        let at = match self.served.get(&watch) {
            // Equal watches that are created together also wait together.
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
