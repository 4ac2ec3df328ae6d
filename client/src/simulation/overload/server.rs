//! A scripted cluster of limited capacity. Each member works through one queue, in which a login costs as much as a
//! hundred reads or more, and a request is executed even if its caller has given up.
//!
//! This file is also compiled against earlier releases, so it may use only their public API.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use kvorum_api::EtcdError;
use kvorum_api::etcdserverpb::watch_request::RequestUnion;
use kvorum_api::etcdserverpb::{
    AuthenticateResponse, LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, RangeResponse, ResponseHeader, WatchRequest, WatchResponse,
};
use kvorum_api::mvccpb::{Event, KeyValue};
use kvorum_client::transport::{BoxFuture, CallHead, Failure, ReceiveHalf, SendHalf, Sent};
use kvorum_client::{Code, Error, Transport};
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::JoinSet;
use tokio::time::{Instant, interval, sleep_until, timeout_at};

/// The work of every request but a login.
const REQUEST_COST: Duration = Duration::from_millis(1);

/// Somebody else writes the watched key at this interval.
const WRITE_INTERVAL: Duration = Duration::from_secs(1);

/// How the cluster is built.
#[derive(Clone, Copy, Debug)]
pub struct Shape {
    pub members: usize,
    pub login_cost: Duration,
    /// Like Kvorum, where logins wait only for each other. In etcd they compete with all requests.
    pub has_login_thread: bool,
}

pub struct Server {
    pub shape: Shape,
    began: Instant,
    pub state: Mutex<State>,
}

#[derive(Default)]
pub struct State {
    /// All calls, opened streams, and messages on streams.
    pub requests: u64,
    pub logins: u64,
    /// By this factor, all work takes longer than usual.
    pub slowdown: u32,
    /// The newest token that has expired; all older tokens have too. A token is the number of its login.
    pub last_expired_token: u64,
    last_token: u64,
    /// When each queue will be empty: two for each member, the second for its login thread.
    busy_until: Vec<[Instant; 2]>,
    /// For each lease, its TTL in seconds and the time of its last renewal.
    leases: BTreeMap<i64, (i64, Instant)>,
}

impl State {
    pub fn expire_tokens(&mut self) {
        self.last_expired_token = self.last_token;
    }

    pub fn pause(&mut self, member: usize, duration: Duration) {
        for busy_until in &mut self.busy_until[member] {
            *busy_until = Instant::now().max(*busy_until) + duration;
        }
    }

    fn verify(&self, token: Option<&str>) -> Result<(), EtcdError> {
        let login: u64 = token.ok_or(EtcdError::UserEmpty)?.parse().unwrap();
        if login > self.last_expired_token { Ok(()) } else { Err(EtcdError::InvalidAuthToken) }
    }

    /// The TTL in seconds of a lease that has not expired.
    fn ttl(&self, id: i64) -> Option<i64> {
        let (ttl, renewed) = *self.leases.get(&id)?;
        (renewed.elapsed() < Duration::from_secs(ttl.unsigned_abs())).then_some(ttl)
    }
}

impl Server {
    pub fn start(shape: Shape) -> Arc<Self> {
        let began = Instant::now();
        let state = State { slowdown: 1, busy_until: vec![[began; 2]; shape.members], ..State::default() };
        Arc::new(Self { shape, began, state: Mutex::new(state) })
    }

    /// The transport of one client, which uses the members in turn.
    pub fn connect(self: &Arc<Self>, first_member: usize) -> Link {
        Link { server: Arc::clone(self), next_member: AtomicUsize::new(first_member) }
    }

    pub fn revision(&self) -> i64 {
        1 + (self.began.elapsed().as_millis() / WRITE_INTERVAL.as_millis()) as i64
    }

    fn header(&self) -> Option<ResponseHeader> {
        Some(ResponseHeader { cluster_id: 1, revision: self.revision(), ..ResponseHeader::default() })
    }

    /// Queues a request, and returns when the member will have done it.
    fn enqueue(&self, member: usize, is_login: bool) -> Instant {
        let mut state = self.state.lock();
        state.requests += 1;
        state.logins += u64::from(is_login);

        let cost = if is_login { self.shape.login_cost } else { REQUEST_COST } * state.slowdown;
        let busy_until = &mut state.busy_until[member][usize::from(is_login && self.shape.has_login_thread)];
        *busy_until = Instant::now().max(*busy_until) + cost;
        *busy_until
    }

    fn execute(&self, head: &CallHead, message: Bytes) -> Result<Vec<u8>, EtcdError> {
        let header = self.header();
        let mut state = self.state.lock();
        let method = head.path.rsplit_once('/').unwrap().1;
        if !matches!(method, "Authenticate" | "Check") {
            state.verify(head.token.as_deref())?;
        }

        Ok(match method {
            "Authenticate" => {
                state.last_token += 1;
                AuthenticateResponse { header, token: state.last_token.to_string() }.encode_to_vec()
            }
            "LeaseGrant" => {
                let LeaseGrantRequest { ttl, .. } = decode(message);
                let id = state.leases.len() as i64 + 1;
                state.leases.insert(id, (ttl, Instant::now()));
                LeaseGrantResponse { header, id, ttl, error: String::new() }.encode_to_vec()
            }
            "LeaseTimeToLive" => {
                let LeaseTimeToLiveRequest { id, .. } = decode(message);
                let ttl = state.ttl(id).unwrap_or(-1);
                LeaseTimeToLiveResponse { header, id, ttl, ..LeaseTimeToLiveResponse::default() }.encode_to_vec()
            }
            "Check" => Vec::new(),
            // All of etcd's responses begin with the header.
            _ => RangeResponse { header, ..RangeResponse::default() }.encode_to_vec(),
        })
    }
}

fn decode<M: Message + Default>(message: Bytes) -> M {
    M::decode(message).unwrap()
}

fn refusal(error: EtcdError) -> Failure {
    Failure::new(error.code(), error.text(), Sent::Maybe)
}

pub struct Link {
    server: Arc<Server>,
    next_member: AtomicUsize,
}

impl Link {
    fn pick_member(&self) -> usize {
        self.next_member.fetch_add(1, Ordering::Relaxed) % self.server.shape.members
    }
}

impl Transport for Link {
    fn unary(&self, head: CallHead, message: Bytes) -> BoxFuture<'static, Result<Bytes, Failure>> {
        let server = Arc::clone(&self.server);
        let member = self.pick_member();
        Box::pin(async move {
            let done_at = server.enqueue(member, head.path.ends_with("/Authenticate"));
            let timed_out = |_| Failure::new(Code::DeadlineExceeded, "context deadline exceeded", Sent::Maybe);
            timeout_at(head.deadline.unwrap(), sleep_until(done_at)).await.map_err(timed_out)?;
            server.execute(&head, message).map(Bytes::from).map_err(refusal)
        })
    }

    fn stream(&self, head: CallHead) -> BoxFuture<'static, Result<(Box<dyn SendHalf>, Box<dyn ReceiveHalf>), Failure>> {
        let server = Arc::clone(&self.server);
        let member = self.pick_member();
        server.enqueue(member, false);

        let (queue, requests) = unbounded_channel();
        let (answers, receiver) = unbounded_channel();
        let served = ServedStream { server: Arc::clone(&server), head, answers, watches: BTreeMap::new() };
        let mut task = JoinSet::new();
        task.spawn(served.run(requests));

        let send: Box<dyn SendHalf> = Box::new(Requests { server, member, queue });
        let receive: Box<dyn ReceiveHalf> = Box::new(Answers { receiver, _task: task });
        Box::pin(std::future::ready(Ok((send, receive))))
    }

    fn ready(&self) -> BoxFuture<'static, Result<(), Failure>> {
        Box::pin(std::future::ready(Ok(())))
    }

    fn endpoints(&self) -> Vec<String> {
        (0..self.server.shape.members).map(|member| format!("member-{member}")).collect()
    }

    fn set_endpoints(&self, _endpoints: &[String]) -> Result<(), Error> {
        Ok(())
    }
}

struct Requests {
    server: Arc<Server>,
    member: usize,
    /// Each request, and when the member will have done it.
    queue: UnboundedSender<(Instant, Bytes)>,
}

impl SendHalf for Requests {
    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<Result<(), Failure>> {
        Poll::Ready(Ok(()))
    }

    fn send(&mut self, message: Bytes) -> Result<(), Failure> {
        self.queue.send((self.server.enqueue(self.member, false), message)).ok();
        Ok(())
    }

    fn close(&mut self) {}
}

struct Answers {
    receiver: UnboundedReceiver<Result<Bytes, Failure>>,
    _task: JoinSet<()>,
}

impl ReceiveHalf for Answers {
    fn poll_receive(&mut self, context: &mut Context<'_>) -> Poll<Result<Option<Bytes>, Failure>> {
        self.receiver.poll_recv(context).map(Option::transpose)
    }
}

/// The member's side of a stream of watches or renewals.
struct ServedStream {
    server: Arc<Server>,
    head: CallHead,
    answers: UnboundedSender<Result<Bytes, Failure>>,
    /// The next revision of each watch, by its id.
    watches: BTreeMap<i64, i64>,
}

impl ServedStream {
    async fn run(mut self, mut requests: UnboundedReceiver<(Instant, Bytes)>) {
        let mut writes = interval(WRITE_INTERVAL);
        loop {
            let request = tokio::select! {
                biased;
                request = requests.recv() => request,
                _ = writes.tick(), if !self.watches.is_empty() => {
                    self.send_events();
                    continue;
                }
            };
            let Some((done_at, request)) = request else { return };
            sleep_until(done_at).await;

            if self.head.path.ends_with("/Watch") {
                self.handle_watch_request(decode(request));
            } else if let Err(error) = self.renew(decode(request)) {
                self.answers.send(Err(refusal(error))).ok();
                return;
            }
        }
    }

    fn send(&self, answer: &impl Message) {
        self.answers.send(Ok(answer.encode_to_vec().into())).ok();
    }

    fn renew(&self, LeaseKeepAliveRequest { id }: LeaseKeepAliveRequest) -> Result<(), EtcdError> {
        let mut state = self.server.state.lock();
        state.verify(self.head.token.as_deref())?;
        let ttl = state.ttl(id);
        if let Some(ttl) = ttl {
            state.leases.insert(id, (ttl, Instant::now()));
        }
        self.send(&LeaseKeepAliveResponse { header: self.server.header(), id, ttl: ttl.unwrap_or(0) });
        Ok(())
    }

    fn handle_watch_request(&mut self, request: WatchRequest) {
        let about_all = WatchResponse { header: self.server.header(), watch_id: -1, ..WatchResponse::default() };
        let answer = match request.request_union.unwrap() {
            RequestUnion::CreateRequest(create) => match self.server.state.lock().verify(self.head.token.as_deref()) {
                Ok(()) => {
                    let watch_id = create.watch_id;
                    let start = Some(create.start_revision).filter(|start| *start > 0);
                    self.watches.insert(watch_id, start.unwrap_or(self.server.revision() + 1));
                    WatchResponse { watch_id, created: true, ..about_all }
                }
                Err(error) => {
                    WatchResponse { created: true, canceled: true, cancel_reason: error.text().to_owned(), ..about_all }
                }
            },
            RequestUnion::CancelRequest(cancel) => {
                self.watches.remove(&cancel.watch_id);
                WatchResponse { watch_id: cancel.watch_id, canceled: true, ..about_all }
            }
            RequestUnion::ProgressRequest(_) => {
                self.send_events();
                about_all
            }
        };
        self.send(&answer);
    }

    fn send_events(&mut self) {
        let revision = self.server.revision();
        let event = |mod_revision| {
            let kv = KeyValue { key: "key".into(), mod_revision, ..KeyValue::default() };
            Event { kv: Some(kv), ..Event::default() }
        };
        for (&watch_id, &next) in self.watches.iter().filter(|(_, next)| **next <= revision) {
            let events = (next..=revision).map(event).collect();
            self.send(&WatchResponse { header: self.server.header(), watch_id, events, ..WatchResponse::default() });
        }
        self.watches.values_mut().for_each(|next| *next = (revision + 1).max(*next));
    }
}
