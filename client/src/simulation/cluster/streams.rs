//! The scripted cluster's side of watch and keep-alive streams.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use kvorum_api::EtcdError;
use kvorum_api::etcdserverpb::watch_create_request::FilterType;
use kvorum_api::etcdserverpb::watch_request::RequestUnion;
use kvorum_api::etcdserverpb::{
    LeaseKeepAliveRequest, LeaseKeepAliveResponse, WatchCreateRequest, WatchRequest, WatchResponse,
};
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::JoinSet;
use tokio::time::{Duration, Instant, interval_at, sleep};

use super::{Cluster, ClusterState, Link, decode};
use crate::simulation::below;
use crate::simulation::store::covers;
use crate::transport::{CallHead, Failure, ReceiveHalf, SendHalf, Transport as _};
use crate::{Event, EventExt, ResponseHeader, method};

/// The interval between progress notifications: etcd's default.
pub const PROGRESS_INTERVAL: Duration = Duration::from_secs(600);

/// No token is valid for a watch of this key.
pub const REFUSED_KEY: &str = "refused";

/// Answers with events of this key cannot be decoded.
pub const GARBLED_KEY: &str = "garbled";

const NO_ID: i64 = -1;

#[derive(Clone, Copy, Debug, Default)]
pub enum Refusal {
    #[default]
    AtCreation,
    AfterCreation,
}

pub(super) fn open(cluster: &Cluster, link: Link, head: CallHead) -> (Box<dyn SendHalf>, Box<dyn ReceiveHalf>) {
    let (sender, requests) = unbounded_channel();
    let (answers, receiver) = unbounded_channel();
    let mut task = JoinSet::new();
    task.spawn(ServerStream { cluster: cluster.clone(), link, token: head.token, answers }.run(head.path, requests));
    let history = cluster.state().history_name.map(|name| name.to_string());
    let counted = Arc::clone(&cluster.state().stream_counter);
    let answers = Answers { cluster: cluster.clone(), link, receiver, history, _task: task, _counted: counted };
    (Box::new(Requests(sender)), Box::new(answers))
}

struct Requests(UnboundedSender<Bytes>);

impl SendHalf for Requests {
    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<Result<(), Failure>> {
        Poll::Ready(Ok(()))
    }

    fn send(&mut self, message: Bytes) -> Result<(), Failure> {
        self.0.send(message).ok();
        Ok(())
    }

    fn close(&mut self) {}
}

struct Answers {
    cluster: Cluster,
    link: Link,
    receiver: UnboundedReceiver<Result<Bytes, Failure>>,
    history: Option<String>,
    _task: JoinSet<()>,
    _counted: Arc<()>,
}

impl ReceiveHalf for Answers {
    fn poll_receive(&mut self, context: &mut Context<'_>) -> Poll<Result<Option<Bytes>, Failure>> {
        self.receiver.poll_recv(context).map(Option::transpose)
    }

    fn history(&self) -> Option<&str> {
        self.history.as_deref()
    }

    fn avoid_member(&self) {
        self.cluster.avoid(self.link);
    }

    fn avoid_member_for(&self, duration: Duration) {
        self.cluster.avoid_for(self.link, duration);
    }

    fn endpoint(&self) -> Option<Arc<str>> {
        Some(self.cluster.endpoints().remove(self.link.member).into())
    }
}

struct ServerStream {
    cluster: Cluster,
    link: Link,
    token: Option<Arc<str>>,
    answers: UnboundedSender<Result<Bytes, Failure>>,
}

impl ServerStream {
    async fn run(self, path: &str, requests: UnboundedReceiver<Bytes>) {
        let ended = if path == method::WATCH.path {
            self.cluster.over(self.link, self.watch(requests)).await
        } else {
            self.cluster.over(self.link, self.renew(requests)).await
        };
        if let Err(failure) = ended {
            self.answers.send(Err(failure)).ok();
        }
    }

    fn send(&self, answer: &impl Message) {
        self.answers.send(Ok(answer.encode_to_vec().into())).ok();
    }

    fn send_watch_answer(&self, answer: &WatchResponse) {
        let mut encoded = answer.encode_to_vec();
        if answer.events.iter().any(|event| event.key() == GARBLED_KEY.as_bytes()) {
            encoded.pop();
        }
        self.answers.send(Ok(encoded.into())).ok();
    }

    /// One renewal at a time, as in `v3rpc/lease.go`.
    async fn renew(&self, mut requests: UnboundedReceiver<Bytes>) -> Result<(), EtcdError> {
        while let Some(request) = requests.recv().await {
            let LeaseKeepAliveRequest { id } = decode(request);
            self.cluster.delay(self.link).await;
            self.cluster.verify(self.token.as_deref()).await?;
            if self.cluster.state().refused_leases.contains(&id) {
                return Err(EtcdError::PermissionDenied);
            }
            self.cluster.reach_leader().await;
            let header = Some(self.cluster.state().header());
            let ttl = self.cluster.state().store.renew(id);
            let renewal_time = self.cluster.state().renewal_time;
            sleep(renewal_time).await;
            self.cluster.delay(self.link).await;
            self.send(&LeaseKeepAliveResponse { header, id, ttl });
        }
        Ok(())
    }

    async fn watch(&self, requests: UnboundedReceiver<Bytes>) -> Result<(), EtcdError> {
        let watches = Mutex::new(Watches { member: self.link.member, ..Watches::default() });
        self.cluster.state().watched_members.push(self.link.member);
        tokio::select! {
            biased;
            () = self.receive_loop(requests, &watches) => {}
            () = self.send_loop(&watches) => {}
        }
        Ok(())
    }

    async fn receive_loop(&self, mut requests: UnboundedReceiver<Bytes>, watches: &Mutex<Watches>) {
        while let Some(request) = requests.recv().await {
            if below(2) == 0 {
                self.cluster.delay(self.link).await;
            }
            match decode::<WatchRequest>(request).request_union.unwrap() {
                RequestUnion::CreateRequest(create) => {
                    let permitted = self.cluster.verify(self.token.as_deref()).await;
                    *self.cluster.state().calls.entry(method::WATCH.path).or_default() += 1;
                    self.cluster.change(|state| watches.lock().create(state, create, permitted));
                }
                RequestUnion::CancelRequest(cancel) => {
                    self.cluster.change(|state| watches.lock().cancel(state, cancel.watch_id));
                }
                RequestUnion::ProgressRequest(_) => self.cluster.change(|state| watches.lock().report_progress(state)),
            }
        }
    }

    async fn send_loop(&self, watches: &Mutex<Watches>) {
        let mut changes = self.cluster.changes();
        let mut ticks = interval_at(Instant::now() + PROGRESS_INTERVAL, PROGRESS_INTERVAL);
        loop {
            self.cluster.delay(self.link).await;
            let sent = watches.lock().step(&self.cluster.state());
            match sent {
                Some(answers) => {
                    self.cluster.state().sent_events += answers.iter().map(|answer| answer.events.len()).sum::<usize>();
                    answers.iter().for_each(|answer| self.send_watch_answer(answer));
                }
                None => tokio::select! {
                    biased;
                    _ = ticks.tick() => watches.lock().notify_progress(&self.cluster.state()),
                    _ = changes.changed() => {}
                },
            }
        }
    }
}

/// The watches of a stream, as in `v3rpc/watch.go`: two queues, which are sent in any order.
#[derive(Default)]
struct Watches {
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
    fn create(&mut self, state: &ClusterState, request: WatchCreateRequest, permitted: Result<(), EtcdError>) {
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

    fn cancel(&mut self, state: &ClusterState, id: i64) {
        if !state.ignores_cancellations && self.watchers.remove(&id).is_some() {
            self.control.push_back(WatchResponse { canceled: true, ..answer(state, self.member, id) });
        }
    }

    fn report_progress(&mut self, state: &ClusterState) {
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

    fn notify_progress(&mut self, state: &ClusterState) {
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
    fn step(&mut self, state: &ClusterState) -> Option<Vec<WatchResponse>> {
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
