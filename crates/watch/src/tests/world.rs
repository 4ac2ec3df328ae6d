//! Test helpers: a store that is a list of batches, a hub on top of it, and clients that decode their responses.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::Duration;

use futures_core::Stream;
use kvorum_api::etcdserverpb::watch_request::RequestUnion;
use kvorum_api::etcdserverpb::{
    WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use kvorum_api::framing::Unframer;
use kvorum_api::mvccpb::{self, KeyValue};
use kvorum_api::prost::Message;
use kvorum_store::watch::Interest;
use kvorum_store::{Event, EventBatch, EventKind, KvBytes, OmittedDeletions, Previous, Revision};
use tokio::sync::mpsc;
use tokio::task::{JoinHandle, LocalSet};

use super::super::history::{
    HistoryFailure, HistoryFuture, HistorySource, HistoryWindow, PreviousRequest, SliceRequest,
};
use super::super::{
    HeaderSource, OutboxReceiver, Retries, StreamEnd, WatchConfig, WatchHub, WatchPermits, WatchPublisher,
    WatcherMemory, serve_stream,
};

pub(super) const TERM: u64 = 7;

struct Header(Arc<Mutex<Store>>);

impl HeaderSource for Header {
    fn cluster_id(&self) -> u64 {
        14_841_639_068_965_178_418
    }
    fn member_id(&self) -> u64 {
        10_276_657_743_932_975_437
    }
    fn store_revision(&self) -> i64 {
        self.0.lock().unwrap().revision()
    }
    fn raft_term(&self) -> u64 {
        TERM
    }
}

/// A key with the value that a transaction puts, or `None` to delete it.
pub(super) type Change<'a> = (&'a str, Option<&'a str>);

#[derive(Default)]
pub(super) struct Store {
    pub(super) batches: Vec<EventBatch>,
    pub(super) compact_revision: i64,
    /// The values of each key, by revision.
    values: BTreeMap<Vec<u8>, Vec<(i64, Option<KvBytes>)>>,
    /// Whether events contain the previous value, or only where it is stored.
    pub(super) previous_known: bool,
    pub(super) reads: usize,
    /// How many previous values were requested.
    pub(super) lookups: usize,
    /// Makes a read of previous values end within a revision.
    pub(super) values_per_read: Option<usize>,
    /// How often a read yields before it returns.
    pub(super) read_yields: usize,
    pub(super) broken: bool,
}

impl Store {
    pub(super) fn revision(&self) -> i64 {
        1 + self.batches.len() as i64
    }

    fn value_before(&self, key: &[u8], revision: i64) -> Option<KvBytes> {
        let versions = self.values.get(key)?;
        versions.iter().rev().find(|(at, _)| *at < revision).and_then(|(_, kv)| kv.clone())
    }

    pub(super) fn apply(&mut self, changes: &[Change<'_>]) -> EventBatch {
        let revision = self.revision() + 1;
        let mut events = Vec::new();
        for (sub, (key, value)) in (0..).zip(changes) {
            let before = self.value_before(key.as_bytes(), revision);
            let create_revision = match &before {
                Some(kv) => KeyValue::decode(&kv[..]).expect("ours").create_revision,
                None => revision,
            };
            let kv = KeyValue {
                key: key.as_bytes().to_vec().into(),
                mod_revision: revision,
                create_revision: if value.is_some() { create_revision } else { 0 },
                version: i64::from(value.is_some()),
                value: value.unwrap_or_default().as_bytes().to_vec().into(),
                lease: 0,
            };
            let kv: KvBytes = Arc::from(kv.encode_to_vec());
            let previous = match &before {
                None => Previous::None,
                Some(kv) if self.previous_known => Previous::Known(kv.clone()),
                Some(_) => Previous::Stored(Revision::new(1, 0)),
            };
            let entry = (revision, value.map(|_| kv.clone()));
            self.values.entry(key.as_bytes().to_vec()).or_default().push(entry);
            let kind = if value.is_some() { EventKind::Put } else { EventKind::Delete };
            let created = value.is_some() && before.is_none();
            events.push(Event { kind, revision: Revision::new(revision, sub), kv, created, previous });
        }
        let batch = EventBatch { revision, events: events.into(), omitted: None };
        self.batches.push(batch.clone());
        batch
    }
}

#[derive(Clone)]
pub(super) struct History(pub(super) Arc<Mutex<Store>>);

impl HistorySource for History {
    fn gap_end(&self, _revision: i64) -> Option<i64> {
        None
    }

    fn history(&self, interest: Interest, from: i64, revisions_max: usize) -> HistoryFuture<HistoryWindow> {
        let store = Arc::clone(&self.0);
        Box::pin(async move {
            let yields = store.lock().unwrap().read_yields;
            for _ in 0..yields {
                tokio::task::yield_now().await;
            }
            let mut store = store.lock().unwrap();
            store.reads += 1;
            if store.broken {
                return Err(HistoryFailure::Backend("broken".to_owned()));
            }
            if from < store.compact_revision {
                return Err(HistoryFailure::Compacted(store.compact_revision));
            }
            let skip = (from - 2).max(0) as usize;
            let mut batches: Vec<EventBatch> = store.batches.iter().skip(skip).take(revisions_max).cloned().collect();
            for event in batches.iter_mut().flat_map(|batch| &mut batch.events) {
                // Events from history lack the previous value.
                event.previous = Previous::None;
            }
            let next = batches.last().map_or(store.revision() + 1, |batch| batch.revision + 1);
            batches.retain_mut(|batch| {
                batch.events.retain(|event| interest.includes(event.kind, event.key()));
                !batch.events.is_empty()
            });
            Ok(HistoryWindow { interest, batches, next, compact_revision: store.compact_revision, left_out_events: 0 })
        })
    }

    fn previous_values(&self, requests: Vec<PreviousRequest>) -> HistoryFuture<Vec<Option<KvBytes>>> {
        let store = Arc::clone(&self.0);
        Box::pin(async move {
            let yields = store.lock().unwrap().read_yields;
            for _ in 0..yields {
                tokio::task::yield_now().await;
            }
            let mut store = store.lock().unwrap();
            store.lookups += requests.len();
            let answer = |request: &PreviousRequest| {
                store.value_before(kvorum_store::event::key_of(&request.kv), request.revision)
            };
            // As a store with large values does, answer only for the first revisions.
            let revisions = requests.chunk_by(|left, right| left.revision == right.revision).take(3);
            Ok(revisions.flatten().take(store.values_per_read.unwrap_or(usize::MAX)).map(answer).collect())
        })
    }

    fn slice(&self, request: SliceRequest) -> HistoryFuture<Vec<Event>> {
        let store = Arc::clone(&self.0);
        Box::pin(async move {
            tokio::task::yield_now().await;
            let mut store = store.lock().unwrap();
            if store.broken {
                return Err(HistoryFailure::Backend("broken".to_owned()));
            }
            let SliceRequest { interest, with_previous, from, events_max } = request;
            let rest = store.batches[from.main as usize - 2].events.iter().filter(|event| event.revision >= from);
            let wanted = rest.filter(|event| interest.includes(event.kind, event.key()));
            let mut events = Vec::from_iter(wanted.take(events_max.min(store.values_per_read.unwrap_or(5))).cloned());
            for event in &mut events {
                let is_wanted = !event.created && with_previous.includes(event.kind, event.key());
                store.lookups += usize::from(is_wanted);
                let previous = store.value_before(event.key(), from.main).filter(|_| is_wanted);
                event.previous = previous.map_or(Previous::None, Previous::Known);
            }
            Ok(events)
        })
    }

    fn keeping(&self, _: i64) -> Rc<dyn HistorySource> {
        Rc::new(Self(Arc::clone(&self.0)))
    }

    fn record_progress(&self) {}
}

pub(super) struct World {
    pub(super) store: Arc<Mutex<Store>>,
    pub(super) publisher: WatchPublisher,
    pub(super) hub: Rc<WatchHub>,
    permits: Rc<Permits>,
    /// The memory that is left for the watchers of all streams.
    pub(super) free_bytes: Rc<Cell<isize>>,
}

/// The permissions of `reader`, who may read only keys below this one.
#[derive(Default)]
struct Permits {
    generation: Cell<u64>,
    below: std::cell::RefCell<String>,
}

impl WatchPermits for Permits {
    fn generation(&self) -> u64 {
        self.generation.get()
    }

    fn permits(&self, user: Option<&str>, key: &[u8], range_end: &[u8]) -> bool {
        let below = self.below.borrow();
        let last = if range_end.is_empty() { key } else { range_end };
        user == Some("reader") && key < below.as_bytes() && last <= below.as_bytes() && range_end != [0]
    }
}

impl WatcherMemory for Rc<Cell<isize>> {
    fn has_room(&self) -> bool {
        self.get() > 0
    }

    fn add(&mut self, bytes: usize) {
        self.update(|free| free - bytes.cast_signed());
    }

    fn remove(&mut self, bytes: usize) {
        self.update(|free| free + bytes.cast_signed());
    }

    fn record_unread(&mut self, _: usize) {}
}

impl World {
    pub(super) fn new(config: WatchConfig) -> Self {
        let store = Arc::new(Mutex::new(Store { previous_known: true, ..Store::default() }));
        Self::with_history(config, Rc::new(History(Arc::clone(&store))), store)
    }

    pub(super) fn with_history(config: WatchConfig, history: Rc<dyn HistorySource>, store: Arc<Mutex<Store>>) -> Self {
        let publisher = WatchPublisher::new(1);
        let permits = Rc::new(Permits::default());
        let hub = publisher.attach(config, Rc::new(Header(Arc::clone(&store))), history, permits.clone());
        for task in hub.tasks() {
            tokio::task::spawn_local(task);
        }
        Self { store, publisher, hub, permits, free_bytes: Rc::new(Cell::new(isize::MAX)) }
    }

    /// Restricts `reader` to keys below this one.
    pub(super) fn permit_below(&self, key: &str) {
        self.permit_below_unannounced(key);
        self.publisher.permissions_changed();
    }

    /// The first half of [`Self::permit_below`]: what the hub's thread can see before it is woken.
    pub(super) fn permit_below_unannounced(&self, key: &str) {
        *self.permits.below.borrow_mut() = key.to_owned();
        self.permits.generation.set(self.permits.generation.get() + 1);
    }

    /// Applies and publishes one transaction. Returns its revision.
    pub(super) fn apply(&self, changes: &[Change<'_>]) -> i64 {
        let batch = self.store.lock().unwrap().apply(changes);
        let revision = batch.revision;
        self.publisher.publish(vec![batch]);
        revision
    }

    /// Like [`Self::apply`], but publishes no events for the deletions, as after a bulk deletion.
    pub(super) fn apply_in_bulk(&self, changes: &[Change<'_>]) {
        let mut batch = self.store.lock().unwrap().apply(changes);
        let (deleted, kept): (Vec<Event>, _) =
            batch.events.drain(..).partition(|event| event.kind == EventKind::Delete);
        batch.events = kept.into();
        let keys = || deleted.iter().map(Event::key);
        batch.omitted = keys().min().zip(keys().max()).map(|(lowest, highest)| {
            Box::new(OmittedDeletions { count: deleted.len(), lowest_key: lowest.into(), highest_key: highest.into() })
        });
        self.publisher.publish(vec![batch]);
    }

    pub(super) fn put(&self, key: &str, value: &str) -> i64 {
        self.apply(&[(key, Some(value))])
    }

    pub(super) fn client(&self) -> Client {
        self.stream(Rc::default())
    }

    /// A stream of a client that may have others.
    pub(super) fn stream(&self, retries: Rc<RefCell<Retries>>) -> Client {
        let (outbox, receiver) = self.hub.outbox("10.0.0.7:4711".parse().ok());
        let (requests, incoming) = mpsc::unbounded_channel();
        let service = tokio::task::spawn_local(serve_stream(
            Rc::clone(&self.hub),
            Requests(incoming),
            outbox,
            Box::new(Rc::clone(&self.free_bytes)),
            Rc::new(|_, _| Ok(Some("reader".into()))),
            retries,
            std::future::pending(),
        ));
        Client {
            requests: Some(requests),
            receiver: Some(receiver),
            service,
            body: Unframer::default(),
            ready: VecDeque::new(),
        }
    }
}

struct Requests(mpsc::UnboundedReceiver<Result<WatchRequest, String>>);

impl Stream for Requests {
    type Item = Result<WatchRequest, String>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_recv(context)
    }
}

pub(super) struct Client {
    pub(super) requests: Option<mpsc::UnboundedSender<Result<WatchRequest, String>>>,
    pub(super) receiver: Option<OutboxReceiver>,
    pub(super) service: JoinHandle<StreamEnd<String>>,
    body: Unframer,
    ready: VecDeque<WatchResponse>,
}

pub(super) fn create(key: &str) -> WatchCreateRequest {
    WatchCreateRequest { key: key.as_bytes().to_vec().into(), ..WatchCreateRequest::default() }
}

pub(super) fn all_keys() -> WatchCreateRequest {
    WatchCreateRequest { range_end: vec![0].into(), ..WatchCreateRequest::default() }
}

impl Client {
    pub(super) fn send(&self, request: Option<RequestUnion>) {
        let requests = self.requests.as_ref().expect("sending side is open");
        requests.send(Ok(WatchRequest { request_union: request })).expect("the service runs");
    }

    pub(super) fn watch(&self, request: WatchCreateRequest) {
        self.send(Some(RequestUnion::CreateRequest(request)));
    }

    pub(super) fn cancel(&self, watch_id: i64) {
        self.send(Some(RequestUnion::CancelRequest(WatchCancelRequest { watch_id })));
    }

    pub(super) fn ask_progress(&self) {
        self.send(Some(RequestUnion::ProgressRequest(WatchProgressRequest {})));
    }

    /// Creates a watch and receives the created response.
    pub(super) async fn watched(&mut self, request: WatchCreateRequest) -> WatchResponse {
        self.watch(request);
        let created = self.next().await;
        assert!(created.created && !created.canceled, "{created:?}");
        created
    }

    pub(super) async fn chunk(&mut self) -> Option<usize> {
        let receiver = self.receiver.as_mut().expect("receiving side is open");
        let bytes = poll_fn(|context| receiver.poll_next(context)).await?;
        let length = bytes.len();
        self.body.push(bytes);
        while let Some(message) = self.body.take() {
            let response = WatchResponse::decode(&message[..]).expect("a watch response");
            assert_eq!(response.encode_to_vec(), message, "the bytes a protobuf library writes");
            self.ready.push_back(response);
        }
        Some(length)
    }

    pub(super) async fn next_or_end(&mut self) -> Option<WatchResponse> {
        while self.ready.is_empty() {
            self.chunk().await?;
        }
        self.ready.pop_front()
    }

    pub(super) async fn next(&mut self) -> WatchResponse {
        let next = tokio::time::timeout(Duration::from_secs(3600), self.next_or_end()).await;
        next.expect("a response arrives").expect("the stream is open")
    }

    /// Asserts that no further response arrives. The clock is paused: it advances only while every task waits.
    pub(super) async fn silent(&mut self) {
        let next = tokio::time::timeout(Duration::from_millis(50), self.next_or_end()).await;
        assert!(next.is_err(), "unexpected {next:?}");
    }

    /// Receives responses until they contain this many events.
    pub(super) async fn events(&mut self, count: usize) -> Vec<mvccpb::Event> {
        let mut events = Vec::new();
        while events.len() < count {
            events.extend(self.next().await.events);
        }
        assert_eq!(events.len(), count);
        events
    }
}

/// Returns when the hub has nothing left to do: the clock advances only then.
pub(super) async fn settle() {
    tokio::time::sleep(Duration::from_millis(1)).await;
}

pub(super) fn revision_of(response: &WatchResponse) -> i64 {
    response.header.expect("every response has a header").revision
}

pub(super) fn mod_revisions(events: &[mvccpb::Event]) -> Vec<i64> {
    events.iter().map(|event| event.kv.as_ref().expect("an event has a kv").mod_revision).collect()
}

/// Runs a test on a single thread, like a connection thread, with a clock that advances only while every task waits.
pub(super) fn run<F: Future<Output = ()>>(test: impl FnOnce() -> F) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    LocalSet::new().block_on(&runtime, async { test().await });
}
