//! The watches of one stream at a scripted member. They behave as etcd's (`v3rpc/watch.go`, `mvcc/watchable_store.go`),
//! including what etcd does by accident: a stream has two queues, which are sent in any order, and a watch's options
//! are looked up only when an answer is sent.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use kvorum_api::EtcdError;
use kvorum_api::etcdserverpb::watch_create_request::FilterType;
use kvorum_api::etcdserverpb::{WatchCreateRequest, WatchResponse};
use prost::Message as _;

use super::ClusterState;
use super::streams::{REFUSED_KEY, RefusalTiming};
use crate::simulation::below;
use crate::simulation::store::{Store, covers};
use crate::{Event, EventExt, ResponseHeader};

/// A larger answer is sent in fragments: etcd's default for `--max-request-bytes`.
pub const FRAGMENT_BYTES: usize = 1536 * 1024;

/// How many revisions a watch that catches up gets in one answer. etcd's 1,000 would need longer scenarios.
const CATCH_UP_REVISIONS: usize = 25;

const NO_ID: i64 = -1;

#[derive(Default)]
pub struct Watches {
    member: usize,
    /// The watches with their options. A cancellation removes a watch at once, but leaves its answers in `data`.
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
    state: WatcherState,
    /// Whether the watch got events since the last periodic progress notification, and so gets none at the next turn.
    had_events: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum WatcherState {
    CatchingUp,
    Synced,
    /// The watch has ended, but counts as behind until the client cancels it.
    Compacted,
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
                RefusalTiming::AtCreation => {
                    self.control.push_back(WatchResponse { watch_id: NO_ID, created: true, ..refused })
                }
                RefusalTiming::AfterCreation => self.control.extend([created, refused]),
            };
        }

        self.next_proxy_id += 1;
        let revision = state.store_at(self.member).revision;
        let next_revision = if request.start_revision == 0 { revision + 1 } else { request.start_revision };
        let state = if next_revision > revision { WatcherState::Synced } else { WatcherState::CatchingUp };
        self.watchers.insert(id, Watcher { request, next_revision, state, had_events: false });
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
        let store = state.store_at(self.member);
        if state.is_old_etcd {
            self.control.push_back(answer(state, self.member, NO_ID));
        } else if !self.watchers.is_empty() && self.watchers.values().all(|watcher| watcher.has_caught_up(store)) {
            self.data.push_back(answer(state, self.member, NO_ID));
        }
    }

    pub fn notify_progress(&mut self, state: &ClusterState) {
        self.collect(state, false);
        for (&id, watcher) in &mut self.watchers {
            let is_due = !std::mem::take(&mut watcher.had_events) && watcher.request.progress_notify;
            if is_due && watcher.has_caught_up(state.store_at(self.member)) {
                self.data.push_back(answer(state, self.member, id));
            }
        }
    }

    /// Queues new events, and with `catches_up` those of watches that began in the past.
    fn collect(&mut self, state: &ClusterState, catches_up: bool) {
        let store = state.store_at(self.member);
        let mut answers = Vec::new();
        for (&id, watcher) in &mut self.watchers {
            let answer = answer(state, self.member, id);
            match watcher.state {
                WatcherState::CatchingUp if catches_up && watcher.next_revision < store.compacted => {
                    watcher.state = WatcherState::Compacted;
                    let header = answer.header.map(|header| ResponseHeader { revision: 0, ..header });
                    let compact_revision = store.compacted;
                    self.data.push_back(WatchResponse { header, canceled: true, compact_revision, ..answer });
                }
                WatcherState::CatchingUp if !catches_up => {}
                WatcherState::CatchingUp => {
                    answers.push(WatchResponse { events: watcher.take_events(store, state.is_old_etcd), ..answer });
                }
                WatcherState::Synced => {
                    for event in watcher.take_events(store, state.is_old_etcd) {
                        let header =
                            answer.header.map(|header| ResponseHeader { revision: event.revision(), ..header });
                        answers.push(WatchResponse { header, events: vec![event], ..answer.clone() });
                    }
                }
                WatcherState::Compacted => {}
            }
        }
        self.data.extend(answers.into_iter().filter(|answer| !answer.events.is_empty()));
    }

    /// What to send now; None if there is nothing to do.
    pub fn step(&mut self, state: &ClusterState) -> Option<Vec<WatchResponse>> {
        self.collect(state, below(4) == 0);
        if self.control.is_empty() && self.data.is_empty() {
            return self.watchers.values().any(|watcher| watcher.state == WatcherState::CatchingUp).then(Vec::new);
        }

        if self.data.is_empty() || (!self.control.is_empty() && below(2) == 0) {
            let control = self.control.remove(if state.is_etcd_proxy { below(self.control.len()) } else { 0 })?;
            let id = control.watch_id;
            if control.canceled {
                self.announced.remove(&id);
            } else {
                self.announced.insert(id);
            }
            // Answers that were held back are never sent in fragments.
            return Some([control].into_iter().chain(self.held.extract_if(.., |held| held.watch_id == id)).collect());
        }

        let mut data = self.data.pop_front()?;
        let options = self.watchers.get(&data.watch_id).map(|watcher| &watcher.request);
        if options.is_some_and(|options| options.prev_kv) {
            data.events.iter_mut().for_each(|event| event.prev_kv = state.store_at(self.member).previous(event));
        }
        if data.watch_id != NO_ID && !self.announced.contains(&data.watch_id) {
            self.held.push(data);
            return Some(Vec::new());
        }
        Some(if options.is_some_and(|options| options.fragment) { fragments(data) } else { vec![data] })
    }
}

impl Watcher {
    fn has_caught_up(&self, store: &Store) -> bool {
        self.state == WatcherState::Synced && self.request.start_revision <= store.revision
    }

    /// The events of the watch's next answer.
    fn take_events(&mut self, store: &Store, is_old_etcd: bool) -> Vec<Event> {
        let first = store.events.partition_point(|event| event.revision() < self.next_revision);
        let mut events: Vec<Event> = store.events[first..].iter().filter(|event| self.wants(event)).cloned().collect();
        self.next_revision = self.next_revision.max(store.revision + 1);

        if std::mem::replace(&mut self.state, WatcherState::Synced) == WatcherState::CatchingUp {
            events.retain(|event| !(is_old_etcd && event.is_delete() && event.revision() == store.compacted));
            if let Some(postponed) = events.get(CATCH_UP_REVISIONS) {
                self.next_revision = postponed.revision();
                self.state = WatcherState::CatchingUp;
                events.truncate(CATCH_UP_REVISIONS);
            }
        }
        self.had_events |= !events.is_empty();
        events
    }

    fn wants(&self, event: &Event) -> bool {
        let filter = if event.is_delete() { FilterType::Nodelete } else { FilterType::Noput };
        covers(&self.request.key, &self.request.range_end, event.key())
            && !self.request.filters.contains(&filter.into())
    }
}

fn fragments(mut whole: WatchResponse) -> Vec<WatchResponse> {
    let events = std::mem::take(&mut whole.events);
    let mut fragments = Vec::new();
    let mut last = whole.clone();
    for event in events {
        if !last.events.is_empty() && last.encoded_len() + event.encoded_len() >= FRAGMENT_BYTES {
            fragments.push(WatchResponse { fragment: true, ..std::mem::replace(&mut last, whole.clone()) });
        }
        last.events.push(event);
    }
    fragments.push(last);
    fragments
}

fn answer(state: &ClusterState, member: usize, watch_id: i64) -> WatchResponse {
    let header = ResponseHeader { revision: state.store_at(member).revision, ..state.header() };
    WatchResponse { header: Some(header), watch_id, ..WatchResponse::default() }
}
