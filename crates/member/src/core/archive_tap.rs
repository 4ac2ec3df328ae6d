//! Copies the changes of applied entries into the *tail*, the in-memory buffer from which the archive is written, and
//! reports the archive's lag.
//!
//! This module only touches memory, so no client write waits for the archive. [`crate::archive::archive_thread`] does
//! the I/O.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use kvorum_admission::MemoryPlan;
use kvorum_api::kvorumpb::{ArchiveState, Reserve, reserve::Kind};
use kvorum_archive::{Archiver, Point, Status, TAIL_BYTES_DEFAULT, Tail};
use kvorum_base::calendar::utc_text;
use kvorum_base::units;
use kvorum_store::Change;
use kvorum_telemetry::metrics::Metrics;
use kvorum_telemetry::outlook::reserves::reserve;
use parking_lot::Mutex;

use crate::core::archive_clock::ArchiveClock;

/// If the archive lags by this much or more, the member warns the operator.
pub const LAG_MAX: Duration = Duration::from_secs(10);

pub struct ArchiveTap {
    pub tail: Arc<Tail>,
    pub(crate) clock: Arc<ArchiveClock>,
    /// The archiver, which `Destination::attach` sets before the member's threads start.
    pub archiver: OnceLock<Arc<Archiver>>,
    /// Since when this member has led while the archive has no full copy of the database. Without a full copy, the
    /// archived changes cannot be restored.
    copy_missing_since: Mutex<Option<Instant>>,
}

impl ArchiveTap {
    pub fn new(memory: MemoryPlan) -> Self {
        let tail = Arc::new(Tail::new(Self::tail_bytes(memory)));
        Self { tail, clock: Arc::default(), archiver: OnceLock::new(), copy_missing_since: Mutex::default() }
    }

    /// The size of the buffer for changes that are not archived yet.
    pub fn tail_bytes(memory: MemoryPlan) -> usize {
        TAIL_BYTES_DEFAULT.min(8 * memory.write_stage())
    }

    /// What the buffer may take of the memory for keys and calls.
    pub fn buffer_bytes(&self) -> u64 {
        self.tail.bytes_max() as u64
    }

    /// Adds the changes of applied entries to the tail, the in-memory buffer from which the archive is written.
    /// `fingerprints` has the checksum of each entry in `changes`.
    ///
    /// An installed database snapshot is not recorded: the tail notices it by the jump of the log index.
    pub fn record(&self, changes: Vec<Change>, fingerprints: &[u32]) {
        let time = self.clock.now();
        let mut fingerprints = fingerprints.iter();
        for change in changes {
            if let Change::Entry(entry) = change {
                self.tail.record(entry, *fingerprints.next().expect("the store reports each entry once"), time);
            }
        }
    }

    /// The archiver's status, corrected so that only restorable data count: while this member leads and its timeline
    /// has no usable full copy of the database, nothing counts as archived, and the lag grows.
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

    /// The archive's lag and its likely cause, as a `Reserve`: the form in which `kvorumctl why` reports a resource
    /// that may run out.
    pub fn reserve(&self) -> Reserve {
        let status = self.status();
        let (kind, reason) = match (status.is_leading, status.timeline, status.last_copy) {
            (true, Some(_), None) => (Kind::LeaderArchive, "its first full copy is not complete"),
            (true, ..) => (Kind::LeaderArchive, "the store is slow or hangs"),
            (false, ..) => (Kind::FollowerArchive, "no leader has written them there"),
        };
        let detail = status.failure.unwrap_or_else(|| reason.to_owned());
        Reserve { detail, margin: 0, ..reserve(kind, "--archive", status.lag.as_secs(), LAG_MAX.as_secs()) }
    }

    /// What the console shows of the archive.
    pub fn state(&self) -> ArchiveState {
        let status = self.status();
        let described = |point: Point| format!("{} (revision {})", utc_text(point.time), point.revision);
        let span = status.first.zip(status.archived);
        let restorable = match span {
            _ if !status.is_leading => "Only the leader knows what can be restored, and no leader answers".to_owned(),
            Some((first, last)) => {
                format!("The current timeline can be restored from {} to {}", described(first), described(last))
            }
            None => "The current timeline has no usable full copy".to_owned(),
        };

        let failure =
            status.failure.as_ref().map_or(String::new(), |reason| format!(" The last request failed: {reason}."));
        ArchiveState {
            summary: format!("Lag: {}.{failure} {restorable}.", units::time(status.lag)),
            is_sound: span.is_some() && status.failure.is_none() && status.lag < LAG_MAX,
        }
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
