//! The connection status of one other member, in etcd's terms, and whether another cluster answers at its address.

use std::sync::Arc;
use std::time::{Duration, Instant};

use kvorum_api::MemberId;
use parking_lot::Mutex;

use super::PeerAnswers;
use crate::identity::Dialect;
use crate::metrics::PeerMetrics;
use kvorum_base::ids::to_hex;
use kvorum_base::repeats::NEVER_OMITTED;

/// How long an answer from another cluster remains valid. The address is tried every 100 ms, so without another such
/// answer for this long, it is unknown who is there.
const OTHER_CLUSTER_TIME_MAX: Duration = Duration::from_secs(3);

/// What answers at the address of another member in the list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProbeResult {
    Silent,
    Connected,
    /// A member of the cluster with this id answers there.
    OtherCluster(u64),
}

/// A member with its name and URLs if known, for messages.
pub(crate) fn describe(answers: &dyn PeerAnswers, member_id: MemberId) -> String {
    let members = answers.members();
    let member = members.iter().find(|member| member.id == member_id);
    member.map_or_else(|| to_hex(member_id), ToString::to_string)
}

pub(crate) struct PeerStatus {
    member_id: MemberId,
    /// Supplies the member's name and URLs for messages.
    answers: Arc<dyn PeerAnswers>,
    active_since: Mutex<Option<Instant>>,
    /// When the member became inactive for the last time.
    inactive_since: Mutex<Option<Instant>>,
    /// The id of another cluster that answered at the member's address, and when.
    other_cluster: Mutex<Option<(u64, Instant)>>,
    /// From the last stream or request that brought messages of the member.
    dialect: Mutex<Option<Dialect>>,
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
            metrics: Arc::new(PeerMetrics::new(member_id)),
        }
    }

    /// The member's id as etcd formats it.
    pub fn hex(&self) -> &str {
        self.metrics.member_hex()
    }

    /// The member with its name and URLs if known, for messages.
    pub fn describe(&self) -> String {
        describe(&*self.answers, self.member_id)
    }

    pub fn dialect(&self) -> Option<Dialect> {
        *self.dialect.lock()
    }

    pub fn note_dialect(&self, dialect: Dialect) {
        *self.dialect.lock() = Some(dialect);
    }

    pub fn active_since(&self) -> Option<Instant> {
        *self.active_since.lock()
    }

    /// How long ago the member became inactive for the last time.
    pub fn inactive_for(&self) -> Option<Duration> {
        self.inactive_since.lock().map(|since| since.elapsed())
    }

    /// Records that a member of another cluster answered at the member's address.
    pub fn record_other_cluster(&self, cluster_id: u64) {
        *self.other_cluster.lock() = Some((cluster_id, Instant::now()));
    }

    pub fn contact(&self) -> ProbeResult {
        let other_cluster = self.other_cluster.lock().filter(|(_, at)| at.elapsed() < OTHER_CLUSTER_TIME_MAX);
        match other_cluster {
            _ if self.active_since().is_some() => ProbeResult::Connected,
            Some((cluster_id, _)) => ProbeResult::OtherCluster(cluster_id),
            None => ProbeResult::Silent,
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

    /// Marks the member as inactive: `action` on `source` failed.
    pub fn deactivate(&self, source: &str, action: &str, reason: &str) {
        let error = format!("failed to {action} {} on {source} ({reason})", self.hex());
        if self.active_since.lock().take().is_some() {
            *self.inactive_since.lock() = Some(Instant::now());
            self.metrics.active.set(0);
            self.metrics.disconnected.increment();
            let member = self.describe();
            tracing::warn!(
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
