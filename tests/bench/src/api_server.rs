//! What the API server of a large Kubernetes asks of its store: conditional updates of pods and of nodes' leases at a
//! fixed rate, watches of both with previous values, paged lists at one revision, and compactions. Pods are updated in
//! turn, and each compaction keeps one older version of each, so half of the data are history.

use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::{try_join_all, try_join4};
use kvorum_api::etcdserverpb::compare::{CompareTarget, TargetUnion};
use kvorum_api::etcdserverpb::request_op::Request;
use kvorum_api::etcdserverpb::{
    CompactionRequest, Compare, PutRequest, RangeRequest, RangeResponse, RequestOp, TxnRequest, TxnResponse,
    WatchCreateRequest,
};
use kvorum_base::random::mix;
use prost::Message;

use crate::control::Control;
use crate::histogram::Histogram;
use crate::requests::{self, COMPACT, RANGE, TXN};
use crate::streams::Channel;
use crate::trial::{self, Running};
use crate::{load, watching, wire};

pub const POD_BYTES: usize = 10_000;
pub const WRITES_PER_SECOND: u32 = 2_000;

/// Each renews its lease every ten seconds, which is every fourth write.
const NODES: usize = 5_000;
const LEASE_BYTES: usize = 500;

const PODS: &str = "/registry/pods/";
const LEASES: &str = "/registry/leases/";
const NAMESPACES: usize = 1_000;

const FILLING_CALLS: usize = 64;

/// A write that is due while this many wait counts as an error, and is not sent.
const WAITING_WRITES_MAX: usize = 4_000;

const PAGE_KEYS: i64 = 500;
const PAGES_PER_LIST: usize = 20;
const PAGE_INTERVAL: Duration = Duration::from_millis(500);

/// The revision of the last change of each object: first the pods, then the leases.
pub struct Objects {
    revisions: Vec<Cell<i64>>,
    /// The pod that has been unchanged for longest.
    next_pod: Cell<usize>,
}

/// Results while recording.
#[derive(Default)]
pub struct Seen {
    pub writes: Histogram,
    pub writes_beside_compaction: Histogram,
    pub pages: Histogram,
    pub longest_compaction: Option<Duration>,
    pub errors: u64,
}

struct ApiServer {
    objects: Objects,
    control: Arc<Control>,
    seen: Arc<Mutex<Seen>>,
    is_compacting: Cell<bool>,
}

impl Objects {
    /// Creates all objects, and changes each once.
    pub fn create(address: SocketAddr, pods: usize) -> Result<Objects, String> {
        let mut objects = Objects { revisions: vec![Cell::new(0); pods + NODES], next_pod: Cell::new(0) };
        for _ in 0..2 {
            objects = trial::run_task(move || async move {
                let numbers = RefCell::new(0..objects.revisions.len());
                try_join_all((0..FILLING_CALLS).map(|_| objects.write_each(address, &numbers))).await?;
                Ok(objects)
            })?;
        }
        Ok(objects)
    }

    async fn write_each(&self, address: SocketAddr, numbers: &RefCell<std::ops::Range<usize>>) -> Result<(), String> {
        let channel = Channel::open(address).await?;
        let next = || numbers.borrow_mut().next();
        while let Some(number) = next() {
            self.write(&channel, number).await?;
        }
        Ok(())
    }

    /// Runs the load until `control` says stop.
    pub fn spawn(
        self,
        address: SocketAddr,
        control: &Arc<Control>,
        compaction_interval: Duration,
    ) -> (Running, Arc<Mutex<Seen>>) {
        let results = Arc::default();
        let seen = Arc::clone(&results);
        let running = load::spawn_thread(control, move |control, _| async move {
            let server = Rc::new(ApiServer { objects: self, control, seen, is_compacting: Cell::new(false) });
            let watches = try_join_all([PODS, LEASES].map(|prefix| watch(address, prefix)));
            let compactions = server.compact(address, compaction_interval);
            try_join4(watches, server.write(address), server.list(address), compactions).await.map(drop)
        });
        (running, results)
    }

    fn pods(&self) -> usize {
        self.revisions.len() - NODES
    }

    async fn write(&self, channel: &Channel, number: usize) -> Result<(), String> {
        let known = self.revisions[number].get();
        let (key, value_bytes) = match number.checked_sub(self.pods()) {
            Some(node) => (format!("{LEASES}kube-node-lease/node-{node}"), LEASE_BYTES),
            None => (format!("{PODS}namespace-{}/pod-{:016x}", number % NAMESPACES, mix(number as u64)), POD_BYTES),
        };
        let key = Bytes::from(key);
        let put =
            PutRequest { key: key.clone(), value: requests::value(value_bytes, known as u64), ..Default::default() };
        let read = RangeRequest { key: key.clone(), ..Default::default() };
        let is_unchanged = Compare {
            key,
            target: CompareTarget::Mod.into(),
            target_union: Some(TargetUnion::ModRevision(known)),
            ..Default::default()
        };
        let update = TxnRequest {
            compare: vec![is_unchanged],
            success: vec![RequestOp { request: Some(Request::RequestPut(put)) }],
            failure: vec![RequestOp { request: Some(Request::RequestRange(read)) }],
        };
        let reply =
            TxnResponse::decode(channel.call(TXN, wire::frame(&update)).await?).map_err(|error| error.to_string())?;
        let header = reply.header.filter(|_| reply.succeeded).ok_or("an object has changed unexpectedly")?;
        self.revisions[number].set(header.revision);
        Ok(())
    }
}

impl ApiServer {
    fn note(&self, change: impl FnOnce(&mut Seen)) {
        if self.control.recording() {
            change(&mut self.seen.lock().unwrap_or_else(PoisonError::into_inner));
        }
    }

    async fn write(self: &Rc<Self>, address: SocketAddr) -> Result<(), String> {
        let channel = Channel::open(address).await?;
        let Objects { next_pod, .. } = &self.objects;
        let pods = self.objects.pods();
        let mut ticks = tokio::time::interval(Duration::from_secs(1) / WRITES_PER_SECOND);
        for count in 0..=usize::MAX {
            ticks.tick().await;
            if Rc::strong_count(self) > WAITING_WRITES_MAX {
                self.note(|seen| seen.errors += 1);
                continue;
            }
            let number =
                if count % 4 == 0 { pods + count / 4 % NODES } else { next_pod.replace((next_pod.get() + 1) % pods) };
            tokio::task::spawn_local(Rc::clone(self).write_one(channel.clone(), number));
        }
        Ok(())
    }

    async fn write_one(self: Rc<Self>, channel: Channel, number: usize) {
        let began = Instant::now();
        match self.objects.write(&channel, number).await {
            Ok(()) if self.is_compacting.get() => {
                self.note(|seen| seen.writes_beside_compaction.record(began.elapsed()))
            }
            Ok(()) => self.note(|seen| seen.writes.record(began.elapsed())),
            Err(_) => self.note(|seen| seen.errors += 1),
        }
    }

    /// Each list begins in another namespace, and ends after some pages.
    async fn list(&self, address: SocketAddr) -> Result<(), String> {
        let channel = Channel::open(address).await?;
        for list in 0..=u64::MAX {
            let key = format!("{PODS}namespace-{}/", mix(list) % NAMESPACES as u64).into();
            let mut request = RangeRequest { key, range_end: end_of(PODS), limit: PAGE_KEYS, ..Default::default() };
            for _ in 0..PAGES_PER_LIST {
                tokio::time::sleep(PAGE_INTERVAL).await;
                let began = Instant::now();
                let Ok(has_more) = next_page(&channel, &mut request).await else {
                    self.note(|seen| seen.errors += 1);
                    break;
                };
                self.note(|seen| seen.pages.record(began.elapsed()));
                if !has_more {
                    break;
                }
            }
        }
        Ok(())
    }

    async fn compact(&self, address: SocketAddr, interval: Duration) -> Result<(), String> {
        let channel = Channel::open(address).await?;
        let mut ticks = tokio::time::interval_at((Instant::now() + interval).into(), interval);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            let revision = self.objects.revisions[self.objects.next_pod.get()].get();
            let began = Instant::now();
            self.is_compacting.set(true);
            let reply = channel.call(COMPACT, wire::frame(&CompactionRequest { revision, physical: true })).await;
            self.is_compacting.set(false);
            self.note(|seen| {
                seen.errors += u64::from(reply.is_err());
                seen.longest_compaction = seen.longest_compaction.max(Some(began.elapsed()));
            });
        }
    }
}

/// Reads a page, and makes `request` that for the next one at the same revision. Returns whether there is one.
pub async fn next_page(channel: &Channel, request: &mut RangeRequest) -> Result<bool, String> {
    let page =
        RangeResponse::decode(channel.call(RANGE, wire::frame(request)).await?).map_err(|error| error.to_string())?;
    if request.revision == 0 {
        request.revision = page.header.ok_or("a reply without header")?.revision;
    }
    if let Some(last) = page.kvs.last() {
        request.key = [&last.key[..], b"\0"].concat().into();
    }
    Ok(page.more)
}

async fn watch(address: SocketAddr, prefix: &'static str) -> Result<(), String> {
    let create =
        WatchCreateRequest { key: prefix.into(), range_end: end_of(prefix), prev_kv: true, ..Default::default() };
    let mut stream = watching::create(address, [create].into_iter()).await?;
    loop {
        watching::next_events(&mut stream).await?;
    }
}

fn end_of(prefix: &str) -> Bytes {
    format!("{prefix}~").into()
}
