//! Test helpers: a member that records what the transport reports, connections that can be cut, and a plain HTTP
//! client.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kvorum_api::etcdserverpb::{HashKvResponse, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, ResponseHeader};
use kvorum_api::raftpb::{Entry, Message, MessageType};
use kvorum_api::{EtcdError, LeaseId, MemberId, RenewalOutcome, Term, WhileUndecided};
use kvorum_store::Member;
use parking_lot::{Condvar, Mutex};

use crate::contract::HashRefusal;
use crate::framing::StreamKind;
use crate::limits::PEER_CONNECTIONS_MAX;
use crate::{
    Answer, Arrival, DatabaseFormat, Dialer, IncomingSnapshot, LeaseRefusal, PeerAnswers, PeerConfig, PeerEvents,
    PeerTransport, READ_TIMEOUT_MIN, WRITE_TIMEOUT_MIN,
};
use kvorum_base::urls::Url;
use kvorum_cluster::versions::Versions;

pub const CLUSTER: u64 = 0x1234_5678_9abc_def0;

/// How long tests wait for anything that must happen.
pub(super) const PATIENCE: Duration = Duration::from_secs(120);

#[derive(Default)]
pub struct Notes {
    pub messages: Vec<Message>,
    /// In how many calls they were passed on.
    pub batches: usize,
    /// With what was read of each database.
    pub snapshots: Vec<(Message, DatabaseFormat, std::io::Result<Vec<u8>>)>,
    pub term: u64,
    pub gone: Vec<u64>,
    pub unreachable: Vec<u64>,
    pub snapshots_sent: Vec<(u64, bool)>,
    pub removed: Vec<u64>,
    pub removed_by_peer: Option<u64>,
}

impl Notes {
    /// The number of entries received.
    pub fn entries(&self) -> usize {
        self.messages.iter().map(|message| message.entries.len()).sum()
    }
}

/// Records the events that the transport reports.
#[derive(Clone, Default)]
pub struct Recorder {
    notes: Arc<Mutex<Notes>>,
    changed: Arc<Condvar>,
}

impl Recorder {
    pub fn change(&self, change: impl FnOnce(&mut Notes)) {
        change(&mut self.notes.lock());
        self.changed.notify_all();
    }

    /// Waits until `found` returns a value.
    pub fn wait<T>(&self, what: &str, mut found: impl FnMut(&mut Notes) -> Option<T>) -> T {
        self.wait_for(PATIENCE, &mut found).unwrap_or_else(|| panic!("timed out after {PATIENCE:?} waiting for {what}"))
    }

    pub fn wait_for<T>(&self, patience: Duration, mut found: impl FnMut(&mut Notes) -> Option<T>) -> Option<T> {
        let until = Instant::now() + patience;
        let mut notes = self.notes.lock();
        loop {
            if let Some(found) = found(&mut notes) {
                return Some(found);
            }
            if self.changed.wait_until(&mut notes, until).timed_out() {
                return found(&mut notes);
            }
        }
    }
}

impl PeerEvents for Recorder {
    fn receive(&self, messages: Vec<Message>, _arrival: Arrival) {
        self.change(|notes| {
            notes.batches += 1;
            notes.messages.extend(messages);
        });
    }

    fn waiting_entry_bytes(&self) -> usize {
        0
    }

    fn receive_snapshot(&self, message: Message, mut database: IncomingSnapshot) -> Answer<Result<(), String>> {
        let recorder = self.clone();
        let reading = tokio::task::spawn_blocking(move || {
            let mut bytes = Vec::new();
            let read = database.read_to_end(&mut bytes).map(|_| bytes);
            recorder.change(|notes| notes.snapshots.push((message, database.format, read)));
        });
        Box::pin(async { reading.await.map_err(|error| error.to_string()) })
    }

    fn term(&self) -> Term {
        Term(self.notes.lock().term)
    }

    fn is_removed(&self, member_id: MemberId) -> bool {
        self.notes.lock().removed.contains(&member_id.0)
    }

    fn unreachable(&self, member_id: MemberId) {
        self.change(|notes| notes.unreachable.push(member_id.0));
    }

    fn gone(&self, member_id: MemberId) {
        self.change(|notes| notes.gone.push(member_id.0));
    }

    fn snapshot_sent(&self, member_id: MemberId, ok: bool) {
        self.change(|notes| notes.snapshots_sent.push((member_id.0, ok)));
    }

    fn removed_by_peer(&self, sender: MemberId, _fork: Option<kvorum_api::Fork>) {
        self.change(|notes| notes.removed_by_peer = Some(sender.0));
    }
}

/// Answers as a member with one lease (7), one learner that is ready (3) and one that is not (4).
pub struct Answers;

pub fn members() -> Vec<Member> {
    vec![
        Member {
            id: MemberId(1),
            name: "one".to_owned(),
            peer_urls: vec!["http://127.0.0.1:1".to_owned()],
            client_urls: vec!["http://127.0.0.1:2".to_owned()],
            is_learner: false,
        },
        Member {
            id: MemberId(3),
            peer_urls: vec!["http://127.0.0.1:3".to_owned()],
            is_learner: true,
            ..Member::default()
        },
    ]
}

impl PeerAnswers for Answers {
    fn members(&self) -> Vec<Member> {
        members()
    }

    fn versions(&self) -> Versions {
        Versions { server: "3.7.5".to_owned(), cluster: "3.7.0".to_owned(), storage: "3.7.0".to_owned() }
    }

    fn renew_leases(
        &self,
        ids: Vec<LeaseId>,
        sender: WhileUndecided,
    ) -> Answer<Result<Vec<RenewalOutcome>, LeaseRefusal>> {
        let renew = move |LeaseId(id)| match id {
            7 => Ok(RenewalOutcome::Renewed { ttl_seconds: 60 }),
            8 if sender == WhileUndecided::Continues => Ok(RenewalOutcome::Undecided),
            8 => Err(LeaseRefusal::Timeout),
            9 => Err(LeaseRefusal::NotPrimary),
            _ => Ok(RenewalOutcome::NotFound),
        };
        Box::pin(async move { ids.into_iter().map(renew).collect() })
    }

    fn lease_times(&self, request: LeaseTimeToLiveRequest) -> Answer<Result<LeaseTimeToLiveResponse, LeaseRefusal>> {
        Box::pin(async move {
            match request.id {
                7 => Ok(LeaseTimeToLiveResponse {
                    header: Some(ResponseHeader::default()),
                    id: 7,
                    ttl: 42,
                    granted_ttl: 60,
                    keys: if request.keys { vec!["key".into()] } else { Vec::new() },
                }),
                9 => Err(LeaseRefusal::NotPrimary),
                _ => Err(LeaseRefusal::NotFound),
            }
        })
    }

    fn diagnostics(&self, method: &str, request: Bytes) -> Answer<Option<Vec<u8>>> {
        Box::pin(std::future::ready((method == "Diagnose").then(|| request.to_vec())))
    }

    fn promote(&self, member_id: MemberId, token: Option<String>) -> Answer<Result<Vec<Member>, EtcdError>> {
        Box::pin(async move {
            match member_id {
                MemberId(3) if token.as_deref() == Some("token") => Ok(members()),
                MemberId(3) => Err(EtcdError::PermissionDenied),
                MemberId(4) => Err(EtcdError::LearnerNotReady),
                MemberId(1) => Err(EtcdError::MemberNotLearner),
                _ => Err(EtcdError::MemberNotFound),
            }
        })
    }

    fn hash_kv(
        &self,
        crate::HashKvQuestion { revision, .. }: crate::HashKvQuestion,
    ) -> Answer<Result<HashKvResponse, HashRefusal>> {
        Box::pin(async move {
            match revision {
                1 => Err(HashRefusal::Compacted),
                1000 => Err(HashRefusal::FutureRevision),
                _ => Ok(HashKvResponse {
                    header: Some(ResponseHeader { revision: 9, ..ResponseHeader::default() }),
                    hash: 0xdead_beef,
                    compact_revision: 0,
                    hash_revision: revision,
                }),
            }
        })
    }

    fn downgrade_enabled(&self) -> Answer<Result<bool, EtcdError>> {
        Box::pin(async { Ok(true) })
    }
}

/// A running transport, with its recorded events.
pub struct Node {
    pub id: u64,
    pub transport: PeerTransport,
    pub recorder: Arc<Recorder>,
    pub address: SocketAddr,
}

impl Node {
    pub fn start(id: u64) -> Node {
        Node::start_in(CLUSTER, id)
    }

    pub fn start_in(cluster_id: u64, id: u64) -> Node {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        Node::start_on(cluster_id, id, listener)
    }

    pub fn start_on(cluster_id: u64, id: u64, listener: TcpListener) -> Node {
        Node::start_on_all(cluster_id, id, vec![listener], |_| ())
    }

    pub fn start_on_all(
        cluster_id: u64,
        id: u64,
        listeners: Vec<TcpListener>,
        change: impl Fn(&mut PeerConfig),
    ) -> Node {
        let address = listeners[0].local_addr().expect("a bound socket has an address");
        let recorder = Arc::new(Recorder::default());
        let mut config = PeerConfig {
            member_id: MemberId(id),
            cluster_id,
            urls: vec![Url::parse(&format!("http://{address}")).expect("a URL")],
            data_dir: PathBuf::from("data"),
            dial_timeout: Duration::from_secs(2),
            read_timeout: READ_TIMEOUT_MIN,
            write_timeout: WRITE_TIMEOUT_MIN,
            dialer: Dialer::default(),
            connections_max: PEER_CONNECTIONS_MAX,
            head_time: Duration::from_secs(5),
            write_bytes_max: 1 << 20,
        };
        let events: Arc<Recorder> = Arc::clone(&recorder);
        change(&mut config);
        let listeners = listeners.into_iter().map(|listener| (None, listener.into())).collect();
        let transport = PeerTransport::start(config, listeners, events, Arc::new(Answers)).expect("started");
        Node { id, transport, recorder, address }
    }

    pub fn urls(&self) -> Vec<String> {
        vec![format!("http://{}", self.address)]
    }

    pub fn url(&self) -> Url {
        Url::parse(&self.urls()[0]).expect("a URL")
    }

    /// Waits until the other member reads both streams.
    pub fn wait_for_streams(&self, other: u64) {
        let peer = self.transport.shared.peer(MemberId(other)).expect("added before");
        let until = Instant::now() + PATIENCE;
        let attached = |kind| peer.outbox(kind).expect("it has streams").is_attached();
        while !StreamKind::ALL.into_iter().all(attached) {
            assert!(Instant::now() < until, "streams are not attached");
            std::thread::yield_now();
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.transport.stop();
    }
}

pub fn heartbeat(from: u64, to: u64, commit: u64) -> Message {
    Message {
        r#type: Some(MessageType::MsgHeartbeat.into()),
        from: Some(from),
        to: Some(to),
        term: Some(1),
        commit: Some(commit),
        ..Message::default()
    }
}

pub fn entry(term: u64, index: u64, data: &'static [u8]) -> Entry {
    Entry { r#type: Some(0), term: Some(term), index: Some(index), data: Some(bytes::Bytes::from_static(data)) }
}

/// Joins consecutive appends, as the transport does with queued ones.
pub fn joined(messages: Vec<Message>) -> Vec<Message> {
    let mut joined: Vec<Message> = Vec::new();
    for message in messages {
        match joined.last_mut() {
            Some(last) if last.index() + last.entries.len() as u64 == message.index() => {
                last.commit = message.commit;
                last.entries.extend(message.entries);
            }
            _ => joined.push(message),
        }
    }
    joined
}

pub fn append(from: u64, to: u64, term: u64, previous: (u64, u64), commit: u64, entries: Vec<Entry>) -> Message {
    Message {
        r#type: Some(MessageType::MsgApp.into()),
        from: Some(from),
        to: Some(to),
        term: Some(term),
        log_term: Some(previous.0),
        index: Some(previous.1),
        commit: Some(commit),
        entries,
        ..Message::default()
    }
}

/// An HTTP response as text.
#[derive(Debug)]
pub struct RawAnswer {
    pub status: u16,
    pub headers: Vec<(String, String)>,
    pub body: String,
}

impl RawAnswer {
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(found, _)| found.eq_ignore_ascii_case(name)).map(|(_, value)| value.as_str())
    }
}

/// Sends raw bytes, and reads until the connection closes.
pub fn exchange(address: SocketAddr, request: &[u8]) -> RawAnswer {
    let mut stream = TcpStream::connect(address).expect("connected");
    stream.set_read_timeout(Some(PATIENCE)).expect("set");
    stream.write_all(request).expect("written");
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).expect("answered");
    let answer = String::from_utf8_lossy(&answer).into_owned();
    let (head, body) = answer.split_once("\r\n\r\n").unwrap_or((answer.as_str(), ""));
    let mut lines = head.lines();
    let status = lines.next().and_then(|line| line.split(' ').nth(1)).and_then(|code| code.parse().ok());
    RawAnswer {
        status: status.unwrap_or_default(),
        headers: lines.filter_map(|line| line.split_once(": ").map(|(a, b)| (a.to_owned(), b.to_owned()))).collect(),
        body: body.to_owned(),
    }
}

/// Sends one request with `Connection: close`; `headers` are complete lines.
pub fn ask(address: SocketAddr, method: &str, path: &str, headers: &[&str], body: &[u8]) -> RawAnswer {
    let mut request = format!("{method} {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n");
    for header in headers {
        request.push_str(header);
        request.push_str("\r\n");
    }
    if !body.is_empty() || method == "POST" {
        request.push_str(&format!("Content-Length: {}\r\n", body.len()));
    }
    request.push_str("\r\n");
    let mut request = request.into_bytes();
    request.extend_from_slice(body);
    exchange(address, &request)
}

/// A proxy to an address whose connections can be cut and allowed again.
pub struct Cable {
    pub address: SocketAddr,
    cut: Arc<tokio::sync::watch::Sender<bool>>,
    runtime: Option<tokio::runtime::Runtime>,
}

impl Cable {
    pub fn to(target: SocketAddr) -> Cable {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let runtime = runtime.expect("a runtime");
        let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).expect("a free port");
        let address = listener.local_addr().expect("a bound socket has an address");
        let cut = Arc::new(tokio::sync::watch::Sender::new(false));
        let sender = Arc::clone(&cut);
        runtime.spawn(async move {
            while let Ok((mut near, _)) = listener.accept().await {
                let mut cut = sender.subscribe();
                if *cut.borrow() {
                    continue;
                }
                tokio::spawn(async move {
                    let Ok(mut far) = tokio::net::TcpStream::connect(target).await else { return };
                    tokio::select! {
                        _ = tokio::io::copy_bidirectional(&mut near, &mut far) => {}
                        _ = cut.wait_for(|cut| *cut) => {}
                    }
                });
            }
        });
        Cable { address, cut, runtime: Some(runtime) }
    }

    pub fn cut(&self) {
        self.cut.send_replace(true);
    }

    pub fn reconnect(&self) {
        self.cut.send_replace(false);
    }

    pub fn urls(&self) -> Vec<String> {
        vec![format!("http://{}", self.address)]
    }
}

impl Drop for Cable {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

/// A dialer without certificates.
pub fn dialer() -> Dialer {
    Dialer::default()
}
