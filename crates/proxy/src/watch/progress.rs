//! Answers the progress requests of one Watch stream. An answer says that the client has all events up to a revision,
//! and that revision is at least the cluster's at the time of the request.
//!
//! Feeds of keys without events learn that revision only from the cluster, and a member ignores a progress request
//! while some watch of its stream is catching up. So the cluster is asked until all watches have reached the revision.

use std::collections::HashMap;
use std::time::Duration;

use kvorum_api::etcdserverpb::ResponseHeader;
use tokio::time::{Instant, sleep_until};

use super::feeds::Membership;
use super::outbox::Outbox;
use crate::limits::{PROGRESS_PAUSE_MAX, PROGRESS_PAUSE_MIN, PROGRESS_TIME_MAX};

/// A request that is not answered yet.
pub struct ProgressRequest {
    /// The cluster's header after the request had arrived.
    header: ResponseHeader,
    next_attempt: Instant,
    pause: Duration,
    give_up: Instant,
}

impl ProgressRequest {
    pub fn new(header: ResponseHeader) -> Self {
        let now = Instant::now();
        Self { header, next_attempt: now, pause: PROGRESS_PAUSE_MIN, give_up: now + PROGRESS_TIME_MAX }
    }

    /// Completes at the time for the next [`Self::attempt`].
    pub async fn due(&self) {
        sleep_until(self.next_attempt).await;
    }

    /// Answers if that is possible. Returns whether the request is done with: like a member, the proxy ignores it if
    /// there is no watch, or one is far behind or begins in the future.
    pub fn attempt(&mut self, watches: &HashMap<i64, Membership>, outbox: &Outbox) -> bool {
        if watches.values().any(|watch| watch.start_revision() > self.header.revision + 1) {
            return true;
        }
        let mut reached = None;
        for watch in watches.values() {
            let Some(revision) = watch.catch_up(self.header.revision) else { continue };
            reached = Some(revision.min(reached.unwrap_or(i64::MAX)));
        }
        let Some(revision) = reached else { return true };
        if revision < self.header.revision {
            self.next_attempt = Instant::now() + self.pause;
            self.pause = (2 * self.pause).min(PROGRESS_PAUSE_MAX);
            return self.next_attempt > self.give_up;
        }
        // Clients resume after the revision of the last answer. If one watch has had later events already, a common
        // answer would repeat them, so each watch gets its own.
        if !outbox.push_progress_of_all(ResponseHeader { revision, ..self.header }) {
            watches.values().for_each(|watch| watch.report_progress(self.header));
        }
        true
    }
}
