//! Members that apply one log, each with an archiver. The test decides who leads.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering::Relaxed};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, SystemTime};

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, poll_fn};
use kvorum_api::etcdserverpb::{
    AuthRoleAddRequest, AuthUserAddRequest, AuthUserDeleteRequest, CompactionRequest, DeleteRangeRequest,
    InternalRaftRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest, RangeRequest,
};
use kvorum_api::{LeaseId, LogIndex, MemberId, Term};
use kvorum_archive::{
    Archive, Archiver, At, Cipher, Config, Error, Event, Member, MemoryObjects, Point, Step, Tail, Verified,
    fingerprint,
};
use kvorum_base::clock::MemberTime;
use kvorum_base::random::Random;
use kvorum_store::memory::MemoryBackend;
use kvorum_store::{
    Backend, Bucket, Change, CommitBatch, CompactionStep, Effects, Position, Reader, ReplyTo, StoreConfig, Writer,
};
use parking_lot::Mutex;
use prost::Message;

use crate::store::Connection;

const STEP_MILLISECONDS: u64 = 20;

pub fn time(milliseconds: u64) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_millis(1_800_000_000_000 + milliseconds)
}

/// Reading from memory or a folder never waits.
pub fn ready<T>(future: impl Future<Output = T>) -> T {
    future.now_or_never().expect("nothing to wait for")
}

/// Small limits, so that entries span objects and copies have several parts.
pub fn config() -> Config {
    Config { object_bytes: 600, merged_segments: 4, upkeep_interval: Duration::from_secs(3), ..Config::new(7) }
}

/// What clients can see of a store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VisibleState {
    pub revision: i64,
    pub keys: Vec<u8>,
    pub compacted: i64,
    pub history: u32,
    pub leases: Vec<LeaseId>,
    pub users: String,
}

impl VisibleState {
    fn of(reader: &Reader) -> Self {
        let all = RangeRequest { key: b"\0"[..].into(), range_end: b"\0"[..].into(), ..RangeRequest::default() };
        let mut cursor = reader.range(&all).expect("a range");
        cursor.advance_with_backend().expect("a range");
        Self {
            revision: reader.revision(),
            keys: cursor.finish().kvs,
            compacted: reader.compact_revision(),
            history: reader.hash_kv(0).expect("a hash").hash,
            leases: reader.lease_ids(),
            users: format!("{:?}", reader.auth()),
        }
    }

    pub fn stored_in(backend: Arc<MemoryBackend>) -> Self {
        Self::of(&open(backend).1)
    }
}

fn open(backend: Arc<MemoryBackend>) -> (Writer, Reader) {
    let config = StoreConfig {
        member_id: MemberId(1),
        value_budget_bytes: 0,
        quota_bytes: None,
        lease_ttl_seconds_min: 1,
        lease_checkpoint_persist: true,
        learners_max: 1,
    };
    let (writer, reader, _) = kvorum_store::open(config, backend).expect("the store opens");
    (writer, reader)
}

pub fn restore(archive: &Archive, point: &Point) -> Result<Arc<MemoryBackend>, Error> {
    let backend = Arc::new(MemoryBackend::new());
    ready(archive.restore(point, &mut |step| {
        match step {
            Step::Operations(operations) => backend.commit(&CommitBatch { sequence: 0, operations }).expect("a commit"),
            Step::Restart(_) => backend.replace(&MemoryBackend::new()),
            Step::Progress(progress) => assert!(progress.done_bytes <= progress.total_bytes),
        }
        Ok(())
    }))?;
    Ok(backend)
}

pub fn verify(archive: &Archive, timeline: u32) -> Verified {
    let mut scratch = || Ok(Arc::new(MemoryBackend::new()) as Arc<dyn Backend>);
    ready(archive.verify(timeline, &mut scratch, &mut |_| {})).expect("the store answers")
}

#[derive(Default)]
pub struct ClusterCounters {
    now: AtomicU64,
    term: AtomicU64,
    index: AtomicU64,
}

pub struct Host {
    pub shared: Arc<ClusterCounters>,
    /// 0 for a follower.
    pub term: AtomicU64,
    pub history: Mutex<Option<kvorum_api::HistoryName>>,
    clock_ahead_seconds: AtomicI64,
    pub backend: Arc<MemoryBackend>,
    reader: Reader,
    random: Mutex<Random>,
    pub events: Mutex<Vec<Event>>,
    /// The term and fingerprint of each entry that it has applied, also before a restart.
    pub log: Mutex<BTreeMap<u64, (u64, u32)>>,
}

impl Member for Host {
    fn history_name(&self) -> Option<kvorum_api::HistoryName> {
        *self.history.lock()
    }

    fn leading_term(&self) -> Option<Term> {
        Some(self.term.load(Relaxed)).filter(|term| *term != 0).map(Term)
    }

    fn read_index(&self) -> BoxFuture<'_, Option<LogIndex>> {
        let is_current = self.term.load(Relaxed) == self.shared.term.load(Relaxed);
        std::future::ready(is_current.then(|| LogIndex(self.shared.index.load(Relaxed)))).boxed()
    }

    fn logged(&self, index: LogIndex) -> Option<(Term, u32)> {
        self.log.lock().get(&index.0).map(|(term, fingerprint)| (Term(*term), *fingerprint))
    }

    fn backend(&self) -> &dyn Backend {
        &*self.backend
    }

    fn request_commit(&self) {}

    fn reader(&self) -> Reader {
        self.reader.clone()
    }

    fn now(&self) -> SystemTime {
        let ahead = self.clock_ahead_seconds.load(Relaxed);
        let now = time(self.shared.now.load(Relaxed));
        now + Duration::from_secs(ahead.max(0).unsigned_abs()) - Duration::from_secs(ahead.min(0).unsigned_abs())
    }

    fn uptime(&self) -> MemberTime {
        MemberTime::from_millis(self.shared.now.load(Relaxed))
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'_, ()> {
        let end = self.shared.now.load(Relaxed) + duration.as_millis() as u64;
        poll_fn(move |_| if self.shared.now.load(Relaxed) >= end { Poll::Ready(()) } else { Poll::Pending }).boxed()
    }

    fn random(&self) -> u64 {
        self.random.lock().number()
    }

    fn report(&self, event: Event) {
        self.events.lock().push(event);
    }
}

pub struct Node {
    writer: Writer,
    tail: Arc<Tail>,
    pub host: Arc<Host>,
    pub connection: Arc<Connection>,
    pub archiver: Arc<Archiver>,
    task: BoxFuture<'static, ()>,
    /// It neither applies entries nor archives.
    pub is_paused: bool,
}

pub struct Cluster {
    pub shared: Arc<ClusterCounters>,
    pub nodes: Vec<Node>,
    pub objects: Arc<MemoryObjects>,
    pub config: Config,
    pub cipher: Option<Arc<dyn Cipher>>,
    pub tail_bytes: usize,
    pub random: Random,
    /// `None` is the empty entry of a new leader.
    pub log: Vec<(u64, Option<InternalRaftRequest>)>,
    /// The state after each entry, and when it was committed.
    pub states: BTreeMap<u64, (VisibleState, SystemTime)>,
}

impl Cluster {
    /// Without members.
    pub fn new(seed: u64) -> Self {
        Self {
            shared: Arc::default(),
            nodes: Vec::new(),
            objects: Arc::default(),
            config: config(),
            cipher: None,
            tail_bytes: 1 << 20,
            random: Random::new(seed),
            log: Vec::new(),
            states: BTreeMap::new(),
        }
    }

    /// The first member leads, and has written its first copy.
    pub fn start(mut self, members: usize) -> Self {
        for _ in 0..members {
            self.add(Arc::default());
        }
        self.elect(0);
        self.run(2_000);
        self
    }

    /// Another cluster with the same id, that archives to the same place from now on.
    pub fn beside(&self, seed: u64) -> Self {
        let other = Self { objects: Arc::clone(&self.objects), config: self.config.clone(), ..Self::new(seed) };
        other.shared.now.store(self.shared.now.load(Relaxed), Relaxed);
        other
    }

    /// The same, with this cluster's log so far.
    pub fn fork(&self, seed: u64) -> Self {
        let other = Self { log: self.log.clone(), states: self.states.clone(), ..self.beside(seed) };
        other.shared.term.store(self.shared.term.load(Relaxed), Relaxed);
        other
    }

    pub fn add(&mut self, backend: Arc<MemoryBackend>) {
        let (mut writer, reader) = open(Arc::clone(&backend));
        writer.record_changes();
        let shared = Arc::clone(&self.shared);
        let random = Mutex::new(Random::new(self.random.number()));
        let host = Arc::new(Host {
            shared,
            term: 0.into(),
            history: Mutex::default(),
            clock_ahead_seconds: 0.into(),
            backend,
            reader,
            random,
            events: Mutex::default(),
            log: Mutex::default(),
        });
        let connection = Arc::new(Connection::to(&self.objects));
        let tail = Arc::new(Tail::new(self.tail_bytes));
        let config = self.config.clone();
        let cipher = self.cipher.clone();
        let archiver = Arc::new(Archiver::new(config, Arc::clone(&tail), host.clone(), connection.clone(), cipher));
        let running = Arc::clone(&archiver);
        let task = async move { running.run().await }.boxed();
        self.nodes.push(Node { writer, tail, host, connection, archiver, task, is_paused: false });
    }

    /// It loses its tail, and what it has not committed.
    pub fn restart(&mut self, node: usize) {
        self.add(Arc::new(self.nodes[node].host.backend.snapshot()));
        let stopped = self.nodes.swap_remove(node);
        *self.nodes[node].host.log.lock() = stopped.host.log.lock().clone();
    }

    /// A paused leader does not learn of it.
    pub fn elect(&mut self, leader: usize) {
        let term = self.shared.term.fetch_add(1, Relaxed) + 1;
        self.nodes.iter().filter(|node| !node.is_paused).for_each(|node| node.host.term.store(0, Relaxed));
        self.nodes[leader].host.term.store(term, Relaxed);
        self.append(None);
    }

    pub fn propose(&mut self, request: InternalRaftRequest) {
        let id = self.random.number();
        self.append(Some(InternalRaftRequest { id, ..request }));
    }

    pub fn put(&mut self, key: &str, value: &str) {
        let put = PutRequest { key: key.to_owned().into(), value: value.to_owned().into(), ..PutRequest::default() };
        self.propose(InternalRaftRequest { put: Some(put), ..Default::default() });
    }

    pub fn delete_prefix(&mut self, prefix: &str) {
        let key = prefix.to_owned().into();
        let range_end = format!("{prefix}~").into();
        let delete_range = Some(DeleteRangeRequest { key, range_end, prev_kv: false });
        self.propose(InternalRaftRequest { delete_range, ..Default::default() });
    }

    pub fn compact(&mut self, revision: i64) {
        let compaction = Some(CompactionRequest { revision, physical: false });
        self.propose(InternalRaftRequest { compaction, ..Default::default() });
    }

    /// Anything but a compaction; some requests are refused.
    pub fn change(&mut self) {
        let lease = self.random.between(1, 5) as i64;
        let name = format!("user{}", self.random.below(4));
        let key = format!("key/{}/{}", self.random.below(3), self.random.below(20));
        let mut request = InternalRaftRequest::default();
        match self.random.below(30) {
            0 => return self.delete_prefix(&key[..6]),
            1 | 2 => return self.delete_prefix(&key),
            3 | 4 => request.lease_grant = Some(LeaseGrantRequest { id: lease, ttl: 60 }),
            5 => request.lease_revoke = Some(LeaseRevokeRequest { id: lease }),
            6 => {
                let add = AuthUserAddRequest { name, hashed_password: "aGFzaA==".to_owned(), ..Default::default() };
                request.auth_user_add = Some(add);
            }
            7 => request.auth_user_delete = Some(AuthUserDeleteRequest { name }),
            8 => request.auth_role_add = Some(AuthRoleAddRequest { name }),
            kind => {
                let value = self.random.number().to_string().repeat(if kind == 9 { 40 } else { 1 });
                let lease = if kind < 15 { lease } else { 0 };
                request.put = Some(PutRequest { key: key.into(), value: value.into(), lease, ..Default::default() });
            }
        }
        self.propose(request);
    }

    /// Ten changes a second.
    pub fn work(&mut self, seconds: u64) {
        for _ in 0..seconds * 10 {
            self.change();
            self.run(100);
        }
    }

    pub fn run(&mut self, milliseconds: u64) {
        for _ in 0..milliseconds / STEP_MILLISECONDS {
            let now = self.shared.now.fetch_add(STEP_MILLISECONDS, Relaxed);
            self.apply();
            for node in self.nodes.iter_mut().filter(|node| !node.is_paused) {
                if now.is_multiple_of(100) {
                    node.commit();
                }
                assert!(node.task.poll_unpin(&mut Context::from_waker(Waker::noop())).is_pending());
            }
        }
    }

    /// Nothing happens for so long.
    pub fn skip(&mut self, duration: Duration) {
        self.shared.now.fetch_add(duration.as_millis() as u64, Relaxed);
    }

    /// Until the member restarts.
    pub fn set_clock(&mut self, node: usize, ahead_seconds: i64) {
        self.nodes[node].host.clock_ahead_seconds.store(ahead_seconds, Relaxed);
    }

    pub fn now(&self) -> SystemTime {
        time(self.shared.now.load(Relaxed))
    }

    pub fn current(&self) -> &VisibleState {
        &self.states[&(self.log.len() as u64)].0
    }

    pub fn archive(&self) -> Archive {
        Archive::new(self.objects.clone(), self.cipher.clone())
    }

    pub fn names(&self, part: &str) -> Vec<String> {
        self.objects.contents().into_keys().filter(|name| name.contains(part)).collect()
    }

    /// Restores the point, and compares it with the state that the cluster had there.
    pub fn check_point(&self, archive: &Archive, point: &Point) -> Result<VisibleState, Error> {
        let restored = VisibleState::stored_in(restore(archive, point)?);
        if point.is_exact {
            assert_eq!(restored, self.states[&point.index.0].0, "at {point:?}");
        } else {
            let (state, _) = self.states.values().find(|(state, _)| state.revision == point.revision).expect("known");
            assert_eq!((restored.revision, &restored.keys), (state.revision, &state.keys), "at {point:?}");
        }
        Ok(restored)
    }

    pub fn check(&self, at: At, timeline: Option<u32>) -> Result<Point, Error> {
        let archive = self.archive();
        let point = ready(archive.choose(at, timeline))?.point;
        self.check_point(&archive, &point).map(|_| point)
    }

    /// Lets the archive catch up. Its end must then be the current state, on this timeline.
    pub fn check_latest(&mut self, timeline: u32) {
        self.run(4_000);
        let point = self.check(At::Latest, Some(timeline)).expect("the latest point");
        assert_eq!(&self.states[&point.index.0].0, self.current());
    }

    fn append(&mut self, request: Option<InternalRaftRequest>) {
        self.log.push((self.shared.term.load(Relaxed), request));
        self.shared.index.store(self.log.len() as u64, Relaxed);
        self.apply();
    }

    fn apply(&mut self) {
        let now = self.now();
        for node in self.nodes.iter_mut().filter(|node| !node.is_paused) {
            while let Some((term, request)) = self.log.get(node.writer.applied().index.0 as usize) {
                let position = Position { index: node.writer.applied().index + 1, term: Term(*term) };
                match request {
                    None => node.writer.apply_empty(position),
                    Some(request) => {
                        let applied = node.writer.apply(position, request, ReplyTo::Nobody, &mut Effects::default());
                        applied.map(drop).expect("a known request");
                    }
                }
                let data = request.as_ref().map(Message::encode_to_vec).unwrap_or_default();
                node.host.log.lock().insert(position.index.0, (*term, fingerprint(&data)));
                for change in node.writer.take_changes() {
                    let Change::Entry(changes) = change else { panic!("no database is received") };
                    node.tail.record(changes, fingerprint(&data), node.host.now());
                }
                self.states.entry(position.index.0).or_insert_with(|| (VisibleState::of(&node.host.reader), now));
            }
        }
    }
}

impl Node {
    /// A compaction takes several commits.
    fn commit(&mut self) {
        for _ in 0..4 {
            if self.writer.compaction_step(16).expect("a step") == CompactionStep::Finished {
                break;
            }
        }
        if let Some(batch) = self.writer.take_commit() {
            self.host.backend.commit(&batch).expect("a commit");
            self.host.reader.committed(batch.sequence);
        }
    }

    pub fn stored_revisions(&self) -> usize {
        self.host.backend.records(Bucket::Key).len()
    }
}
