//! Records who connects to the peer port: whether members of this cluster can reach this one there, and which members
//! of other clusters mistake it for one of theirs. It refuses nobody and decides nothing.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use http::HeaderMap;
use kvorum_api::MemberId;
use parking_lot::Mutex;

use super::identity::{self, CLUSTER_ID, SERVER_FROM};
use kvorum_cluster::foreign::Caller;

/// Other clusters that are remembered; a further one replaces the one that called least recently.
const CLUSTERS_MAX: usize = 8;

/// How long a caller is remembered. Members retry every 100 ms, so one that is silent for this long has stopped or was
/// reconfigured.
const CALLER_TIME_MAX: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(crate) struct Callers {
    is_reached: AtomicBool,
    /// The last caller from each cluster, and when it called.
    foreign: Mutex<BTreeMap<u64, (Caller, Instant)>>,
}

impl Callers {
    /// Records a request from a member of this cluster.
    pub fn record_own_cluster(&self) {
        self.is_reached.store(true, Ordering::Relaxed);
    }

    /// Records a request from a member of another cluster.
    pub fn record_foreign(&self, headers: &HeaderMap) {
        let id = |name| identity::text(headers, name).and_then(identity::parse_id);
        let (Some(cluster_id), Some(member_id)) = (id(&CLUSTER_ID), id(&SERVER_FROM)) else { return };
        let peer_urls = identity::caller_urls(headers);
        let mut foreign = self.foreign.lock();
        if foreign.len() >= CLUSTERS_MAX && !foreign.contains_key(&cluster_id) {
            let oldest = foreign.iter().min_by_key(|(_, (_, at))| *at).map(|(id, _)| *id);
            foreign.remove(&oldest.expect("the map is full"));
        }
        foreign.insert(cluster_id, (Caller { cluster_id, member_id: MemberId(member_id), peer_urls }, Instant::now()));
    }

    /// Whether any member of this cluster has ever reached this one.
    pub fn is_reached(&self) -> bool {
        self.is_reached.load(Ordering::Relaxed)
    }

    /// Recent callers from other clusters.
    pub fn foreign(&self) -> Vec<Caller> {
        let mut foreign = self.foreign.lock();
        foreign.retain(|_, (_, at)| at.elapsed() < CALLER_TIME_MAX);
        foreign.values().map(|(caller, _)| caller.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remembered_foreign_callers_are_bounded() {
        let callers = Callers::default();
        for cluster_id in 1..100 {
            let mut headers = HeaderMap::new();
            headers.insert(CLUSTER_ID, identity::hex_value(cluster_id));
            callers.record_foreign(&headers);
            headers.insert(SERVER_FROM, identity::hex_value(7));
            headers.insert(identity::PEER_URLS, "x".repeat(10_000).parse().expect("letters"));
            callers.record_foreign(&headers);
        }
        let foreign = callers.foreign();
        assert_eq!(foreign.len(), CLUSTERS_MAX);
        assert!(foreign.iter().all(|caller| caller.peer_urls.len() == 200 && caller.cluster_id > 90));
    }
}
