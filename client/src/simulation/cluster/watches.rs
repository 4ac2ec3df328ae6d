//! The watches of one stream at a scripted member.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use kvorum_api::EtcdError;
use kvorum_api::etcdserverpb::watch_create_request::FilterType;
use kvorum_api::etcdserverpb::{WatchCreateRequest, WatchResponse};

use super::ClusterState;
use super::streams::{REFUSED_KEY, Refusal};
use crate::simulation::below;
use crate::simulation::store::covers;
use crate::{Event, EventExt, ResponseHeader};

const NO_ID: i64 = -1;

/// The watches of a stream, as in `v3rpc/watch.go`: two queues, which are sent in any order.
#[derive(Default)]
pub struct Watches {
    member: usize,
    watchers: BTreeMap<i64, Watcher>,
    control: VecDeque<WatchResponse>,
    data: VecDeque<WatchResponse>,
    announced: BTreeSet<i64>,
    /// Data of watches whose creation is not sent yet, or whose cancellation is sent.
    held: Vec<WatchResponse>,
    next_proxy_id: i64,
}

struct Watcher {
    request: WatchCreateRequest,
    next_revision: i64,
    is_synced: bool,
}

impl Watches {
    pub fn at(member: usize) -> Self {
        Self { member, ..Self::default() }
    }

    pub fn create(&mut self, state: &ClusterState, request: WatchCreateRequest, permitted: Result<(), EtcdError>) {
        let id = if state.is_etcd_proxy { self.next_proxy_id } else { request.watch_id };
        let created = WatchResponse { created: true, ..answer(state, self.member, id) };
        if permitted.is_err() || request.key == REFUSED_KEY {
            let cancel_reason = permitted.err().unwrap_or(EtcdError::InvalidAuthToken).text().to_owned();
            let refused = WatchResponse { canceled: true, cancel_reason, ..answer(state, self.member, id) };
            return match state.refusal {
                Refusal::AtCreation => {
                    self.control.push_back(WatchResponse { watch_id: NO_ID, created: true, ..refused })
                }
                Refusal::AfterCreation => self.control.extend([created, refused]),
            };
        }
        self.next_proxy_id += 1;
        let next_revision =
            if request.start_revision == 0 { state.store_at(self.member).revision + 1 } else { request.start_revision };
        let is_synced = next_revision > state.store_at(self.member).revision;
        self.watchers.insert(id, Watcher { request, next_revision, is_synced });
        self.control.push_back(created);
    }

    pub fn cancel(&mut self, state: &ClusterState, id: i64) {
        if !state.ignores_cancellations && self.watchers.remove(&id).is_some() {
            self.control.push_back(WatchResponse { canceled: true, ..answer(state, self.member, id) });
        }
    }

    pub fn report_progress(&mut self, state: &ClusterState) {
        if state.is_etcd_proxy {
            return;
        }
        self.collect(state, false);
        if state.is_old_etcd {
            self.control.push_back(answer(state, self.member, NO_ID));
        } else if !self.watchers.is_empty() && self.watchers.values().all(|watcher| watcher.is_synced) {
            self.data.push_back(answer(state, self.member, NO_ID));
        }
    }

    pub fn notify_progress(&mut self, state: &ClusterState) {
        self.collect(state, false);
        let notified = self.watchers.iter().filter(|(_, watcher)| watcher.is_synced && watcher.request.progress_notify);
        self.data.extend(notified.map(|(id, _)| answer(state, self.member, *id)));
    }

    /// Queues new events, and with `catches_up` those of watches that began in the past.
    fn collect(&mut self, state: &ClusterState, catches_up: bool) {
        for (&id, watcher) in self.watchers.iter_mut().filter(|(_, watcher)| watcher.is_synced || catches_up) {
            if !watcher.is_synced && watcher.next_revision < state.store_at(self.member).compacted {
                let compact_revision = state.store_at(self.member).compacted;
                self.data.push_back(WatchResponse {
                    canceled: true,
                    compact_revision,
                    ..answer(state, self.member, id)
                });
                watcher.next_revision = i64::MAX;
            }
            let first =
                state.store_at(self.member).events.partition_point(|event| event.revision() < watcher.next_revision);
            let mut events: Vec<Event> =
                state.store_at(self.member).events[first..].iter().filter(|it| watcher.wants(it)).cloned().collect();
            if state.is_old_etcd && !watcher.is_synced {
                events.retain(|event| !event.is_delete() || event.revision() != state.store_at(self.member).compacted);
            }
            if !events.is_empty() {
                self.data.push_back(WatchResponse { events, ..answer(state, self.member, id) });
            }
            watcher.next_revision = watcher.next_revision.max(state.store_at(self.member).revision + 1);
            watcher.is_synced = true;
        }
    }

    /// What to send now; None if there is nothing to do.
    pub fn step(&mut self, state: &ClusterState) -> Option<Vec<WatchResponse>> {
        self.collect(state, below(4) == 0);
        if self.control.is_empty() && self.data.is_empty() {
            return self.watchers.values().any(|watcher| !watcher.is_synced).then(Vec::new);
        }
        if self.data.is_empty() || (!self.control.is_empty() && below(2) == 0) {
            let control = self.control.remove(if state.is_etcd_proxy { below(self.control.len()) } else { 0 })?;
            let id = control.watch_id;
            if control.canceled {
                self.announced.remove(&id);
            } else {
                self.announced.insert(id);
            }
            return Some([control].into_iter().chain(self.held.extract_if(.., |held| held.watch_id == id)).collect());
        }
        let data = self.data.pop_front()?;
        if data.watch_id == NO_ID || self.announced.contains(&data.watch_id) {
            return Some(vec![data]);
        }
        self.held.push(data);
        Some(Vec::new())
    }
}

impl Watcher {
    fn wants(&self, event: &Event) -> bool {
        let filter = if event.is_delete() { FilterType::Nodelete } else { FilterType::Noput };
        covers(&self.request.key, &self.request.range_end, event.key())
            && !self.request.filters.contains(&filter.into())
    }
}

fn answer(state: &ClusterState, member: usize, watch_id: i64) -> WatchResponse {
    let header = ResponseHeader { revision: state.store_at(member).revision, ..state.header() };
    WatchResponse { header: Some(header), watch_id, ..WatchResponse::default() }
}
