//! Hands what entries changed to the archive's tail, and tells how far the archive is behind. It only touches memory, so
//! no write waits for the store. [`super::archive_thread`] does the rest.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use kvorum_api::kvorumpb::{Reserve, reserve::Kind};
use kvorum_archive::{Archiver, Status, TAIL_BYTES_DEFAULT, Tail};
use kvorum_store::Change;
use kvorum_telemetry::metrics::Metrics;
use kvorum_telemetry::outlook::reserves::reserve;
use parking_lot::Mutex;

use crate::member::archive_clock::ArchiveClock;

/// From this lag on, the outlook warns.
pub const LAG_MAX: Duration = Duration::from_secs(10);

pub struct ArchiveTap {
    pub tail: Arc<Tail>,
    pub(super) clock: Arc<ArchiveClock>,
    /// Set before the member's threads start.
    pub archiver: OnceLock<Arc<Archiver>>,
    /// Since when this member leads without a full copy, from which its segments could be restored.
    copy_missing_since: Mutex<Option<Instant>>,
}

impl Default for ArchiveTap {
    fn default() -> Self {
        let tail = Arc::new(Tail::new(TAIL_BYTES_DEFAULT));
        Self { tail, clock: Arc::default(), archiver: OnceLock::new(), copy_missing_since: Mutex::default() }
    }
}

impl ArchiveTap {
    /// `fingerprints` has one for each entry in `changes`. The tail notices a received database by the jump of the index.
    pub fn note(&self, changes: Vec<Change>, fingerprints: &[u32]) {
        let time = self.clock.now();
        let mut fingerprints = fingerprints.iter();
        for change in changes {
            if let Change::Entry(entry) = change {
                self.tail.record(entry, *fingerprints.next().expect("the store reports each entry once"), time);
            }
        }
    }

    /// The archiver's status, in which only what can be restored counts as archived.
    pub fn status(&self) -> Status {
        let mut status = self.archiver.get().map(|archiver| archiver.status()).unwrap_or_default();
        let mut since = self.copy_missing_since.lock();
        *since = (status.is_leading && status.last_copy.is_none()).then(|| since.unwrap_or_else(Instant::now));
        if let Some(since) = *since {
            status.archived = None;
            status.lag = status.lag.max(since.elapsed());
        }
        status
    }

    pub fn reserve(&self) -> Reserve {
        let status = self.status();
        let (kind, reason) = match (status.is_leading, status.timeline, status.last_copy) {
            (true, Some(_), None) => (Kind::LeaderArchive, "its first full copy is not complete"),
            (true, ..) => (Kind::LeaderArchive, "the store is slow or hangs"),
            (false, ..) => (Kind::FollowerArchive, "the leader does not write there"),
        };
        let detail = status.failure.unwrap_or_else(|| reason.to_owned());
        Reserve { detail, margin: 0, ..reserve(kind, "--archive", status.lag.as_secs(), LAG_MAX.as_secs()) }
    }

    pub fn refresh_metrics(&self, metrics: &Metrics) {
        let status = self.status();
        if let Some(point) = status.archived {
            metrics.archive_revision.set(point.revision);
        }
        metrics.archive_lag_seconds.set(status.lag.as_secs().cast_signed());
        metrics.archive_failures_total.set(status.failed_requests.cast_signed());
        metrics.archive_requests_total.set(status.requests.cast_signed());
        metrics.archive_written_bytes_total.set(status.written_bytes.cast_signed());
    }
}
