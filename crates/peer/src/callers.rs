//! Records who connects to the peer port: whether any member of this cluster has reached the port, and which callers
//! (*strangers*) are not in the local member list. This module only observes, and refuses nobody.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use http::HeaderMap;
use kvorum_api::MemberId;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::identity::{self, CLUSTER_ID, SERVER_FROM};
use kvorum_cluster::verdict::{Caller, PeerPort};

/// The most unknown callers that are remembered. A further caller replaces the caller with the oldest last request.
const STRANGERS_MAX: usize = 8;

/// How long an unknown caller is remembered after its last request. Members retry every 100 ms, so a caller that is
/// silent for this long has stopped or was reconfigured.
const CALLER_TIME_MAX: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(crate) struct Callers {
    is_reached: AtomicBool,
    /// The unknown callers by cluster id and member id, each with the time of its last request.
    strangers: Mutex<BTreeMap<(u64, MemberId), (Caller, Instant)>>,
    /// Notified when a request comes from an unknown caller that is not in `strangers` yet.
    pub new_stranger: Notify,
    /// The peer URLs that each known member has claimed in its last posted message, with the time of that message.
    claimed_urls: Mutex<BTreeMap<MemberId, (String, Instant)>>,
    /// Why and when a caller's TLS handshake has last failed over a certificate.
    rejection: Mutex<Option<(String, Instant)>>,
}

impl Callers {
    /// Records a request from a member of this cluster.
    pub fn record_own_cluster(&self) {
        self.is_reached.store(true, Ordering::Relaxed);
    }

    /// Records a request from a member that is not in the local member list, or that belongs to another cluster. Does
    /// nothing if the headers lack the sender's member id or cluster id.
    pub fn record_stranger(&self, headers: &HeaderMap) {
        let id = |name| identity::text(headers, name).and_then(identity::parse_id);
        let (Some(cluster_id), Some(member_id)) = (id(&CLUSTER_ID), id(&SERVER_FROM).map(MemberId)) else { return };
        let caller = Caller { cluster_id, member_id, peer_urls: identity::caller_urls(headers) };

        let mut strangers = self.strangers.lock();
        if strangers.insert((cluster_id, member_id), (caller, Instant::now())).is_none() {
            self.new_stranger.notify_one();
        }
        if strangers.len() > STRANGERS_MAX {
            let oldest = strangers.iter().min_by_key(|(_, (_, at))| *at).map(|(ids, _)| *ids);
            strangers.remove(&oldest.expect("the map is full"));
        }
    }

    /// Records a caller that could not say who it is, because one side rejected the other's certificate.
    pub fn record_rejection(&self, reason: String) {
        *self.rejection.lock() = Some((reason, Instant::now()));
    }

    /// Records a posted message of a member that is in the local member list.
    pub fn record_post(&self, member_id: MemberId, headers: &HeaderMap) {
        let mut claimed = self.claimed_urls.lock();
        claimed.retain(|_, (_, at)| at.elapsed() < CALLER_TIME_MAX);
        claimed.insert(member_id, (identity::caller_urls(headers), Instant::now()));
    }

    /// The peer URLs that recent callers have claimed, whether they are known or not.
    pub fn urls(&self) -> BTreeSet<String> {
        let mut lists: Vec<String> = self.claimed_urls.lock().values().map(|(urls, _)| urls.clone()).collect();
        lists.extend(self.evidence(Duration::ZERO).strangers.into_iter().map(|caller| caller.peer_urls));
        lists.iter().flat_map(|urls| urls.split(',')).map(str::to_owned).collect()
    }

    pub fn evidence(&self, listened: Duration) -> PeerPort {
        let mut strangers = self.strangers.lock();
        strangers.retain(|_, (_, at)| at.elapsed() < CALLER_TIME_MAX);
        let rejection = self.rejection.lock().clone().filter(|(_, at)| at.elapsed() < CALLER_TIME_MAX);
        PeerPort {
            listened,
            is_reached: self.is_reached.load(Ordering::Relaxed),
            strangers: strangers.values().map(|(caller, _)| caller.clone()).collect(),
            rejection: rejection.map(|(reason, _)| reason),
            report: None,
        }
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
            callers.record_stranger(&headers);
            headers.insert(SERVER_FROM, identity::hex_value(7));
            headers.insert(identity::PEER_URLS, "x".repeat(10_000).parse().expect("letters"));
            callers.record_stranger(&headers);
        }
        let foreign = callers.evidence(Duration::ZERO).strangers;
        assert_eq!(foreign.len(), STRANGERS_MAX);
        assert!(foreign.iter().all(|caller| caller.peer_urls.len() == 200 && caller.cluster_id > 90));
    }
}
