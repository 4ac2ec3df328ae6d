//! The connection status of one peer: active or inactive as in etcd, and whether a member of another cluster answers at
//! the peer's address.

use std::sync::Arc;
use std::time::{Duration, Instant};

use kvorum_api::MemberId;
use parking_lot::Mutex;

use super::PeerAnswers;
use crate::identity::{self, Dialect};
use crate::metrics::PeerMetrics;
use crate::release::PeerRelease;
use kvorum_base::ids::to_hex;
use kvorum_base::repeats::NEVER_OMITTED;

/// How long the transport remembers that another cluster answered at a peer's address. The address is dialed every 100
/// ms, so after this long without a new answer, nobody is known to be there.
const OTHER_CLUSTER_TIME_MAX: Duration = Duration::from_secs(3);

/// Who answers at the address of a peer in the member list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reachability {
    Silent,
    Connected,
    /// A member of a different cluster, with this cluster id, answers at the peer's address.
    OtherCluster(u64),
}

/// Describes a member for log and error messages, with its name and URLs if they are known.
pub(crate) fn describe(answers: &dyn PeerAnswers, member_id: MemberId) -> String {
    let members = answers.members();
    let member = members.iter().find(|member| member.id == member_id);
    member.map_or_else(|| to_hex(member_id), ToString::to_string)
}

pub(crate) struct PeerStatus {
    member_id: MemberId,
    /// Supplies the peer's name and URLs for log messages.
    answers: Arc<dyn PeerAnswers>,
    active_since: Mutex<Option<Instant>>,
    /// When the peer last became inactive.
    inactive_since: Mutex<Option<Instant>>,
    /// The id of another cluster that answered at the peer's address, and the time of its last answer.
    other_cluster: Mutex<Option<(u64, Instant)>>,
    /// Whether the peer announced Kvorum's protocol extensions in its most recent stream or posted message.
    dialect: Mutex<Option<Dialect>>,
    release: Mutex<PeerRelease>,
    write_bytes_max: Mutex<Option<usize>>,
    index_bytes_max: Mutex<Option<u64>>,
    pub metrics: Arc<PeerMetrics>,
}

impl PeerStatus {
    pub fn new(member_id: MemberId, answers: Arc<dyn PeerAnswers>) -> PeerStatus {
        PeerStatus {
            member_id,
            answers,
            active_since: Mutex::new(None),
            inactive_since: Mutex::new(None),
            other_cluster: Mutex::new(None),
            dialect: Mutex::new(None),
            release: Mutex::new(PeerRelease::Unknown),
            write_bytes_max: Mutex::new(None),
            index_bytes_max: Mutex::new(None),
            metrics: Arc::new(PeerMetrics::new(member_id)),
        }
    }

    /// The member's id as etcd formats it.
    pub fn hex(&self) -> &str {
        self.metrics.member_hex()
    }

    /// Describes the peer for log and error messages, with its name and URLs if they are known.
    pub fn describe(&self) -> String {
        describe(&*self.answers, self.member_id)
    }

    pub fn dialect(&self) -> Option<Dialect> {
        *self.dialect.lock()
    }

    pub fn record_dialect(&self, dialect: Dialect) {
        *self.dialect.lock() = Some(dialect);
    }

    pub fn release(&self) -> PeerRelease {
        *self.release.lock()
    }

    /// Warns once if the peer runs a release of Kvorum that this one does not support.
    pub fn record_release(&self, release: PeerRelease, dialect: Dialect) {
        let before = std::mem::replace(&mut *self.release.lock(), release);
        if release != before && (release, dialect) == (PeerRelease::Older, Dialect::Kvorum) {
            tracing::warn!(
                member = self.describe(),
                "another member runs a release of Kvorum before 0.4.0; upgrade all members to 0.4.0 first"
            );
        }
    }

    pub fn write_bytes_max(&self) -> Option<usize> {
        *self.write_bytes_max.lock()
    }

    pub fn record_write_bytes_max(&self, bytes: Option<usize>) {
        *self.write_bytes_max.lock() = bytes;
    }

    pub fn index_bytes_max(&self) -> Option<u64> {
        *self.index_bytes_max.lock()
    }

    /// Takes [`identity::INDEX_BYTES`] from a response. A response without it lifts the limit.
    pub fn record_index_bytes_max(&self, headers: &http::HeaderMap) {
        let text = identity::text(headers, &identity::INDEX_BYTES);
        *self.index_bytes_max.lock() = text.and_then(|bytes| bytes.parse().ok());
    }

    pub fn active_since(&self) -> Option<Instant> {
        *self.active_since.lock()
    }

    /// How long ago the peer last became inactive.
    pub fn inactive_for(&self) -> Option<Duration> {
        self.inactive_since.lock().map(|since| since.elapsed())
    }

    /// Records that a member of another cluster answered at the member's address.
    pub fn record_other_cluster(&self, cluster_id: u64) {
        *self.other_cluster.lock() = Some((cluster_id, Instant::now()));
    }

    pub fn contact(&self) -> Reachability {
        let other_cluster = self.other_cluster.lock().filter(|(_, at)| at.elapsed() < OTHER_CLUSTER_TIME_MAX);
        match other_cluster {
            _ if self.active_since().is_some() => Reachability::Connected,
            Some((cluster_id, _)) => Reachability::OtherCluster(cluster_id),
            None => Reachability::Silent,
        }
    }

    /// Marks the member as active: a connection was established or used.
    pub fn activate(&self) {
        let mut since = self.active_since.lock();
        if since.is_none() {
            *since = Some(Instant::now());
            self.metrics.active.set(1);
            drop(since);
            tracing::info!(peer_id = self.hex(), member = self.describe(), "peer became active");
        }
    }

    /// Marks the peer as inactive, because `action` (such as "dial") failed on `source` (a stream or the pipeline).
    pub fn deactivate(&self, source: &str, action: &str, reason: &str) {
        let error = format!("failed to {action} {} on {source} ({reason})", self.hex());
        if self.active_since.lock().take().is_some() {
            *self.inactive_since.lock() = Some(Instant::now());
            self.metrics.active.set(0);
            self.metrics.disconnected.increment();
            let member = self.describe();
            tracing::warn!(
                for_why = false,
                peer_id = self.hex(),
                member,
                error,
                repeated = NEVER_OMITTED,
                "peer became inactive (message send to peer failed)"
            );
        } else {
            tracing::debug!(peer_id = self.hex(), error, "peer deactivated again");
        }
    }
}
