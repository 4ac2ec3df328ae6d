//! Three scripted members over one store: their faults, tokens and unary calls. They must behave as etcd does in
//! everything that the client relies on or works around, and were compared with the source of etcd 3.4.23 and 3.7.5:
//! `v3rpc`, `mvcc`, `auth/simple_token.go`, `etcdserver/v3_server.go` and `grpcproxy`. `cargo xtask test beside_go`
//! checks the client on real servers, by comparing its events with those of `clientv3`.
//!
//! Two things that etcd does are not simulated:
//! - etcd 3.4.45 and 3.7 may confirm a watch with a later revision than the one at which the watch began. The client
//!   delivers only the events after the confirmed revision.
//! - etcd rejects a call with "no leader" before it proposes the call, so the client repeats such a write elsewhere.

mod stalls;
pub mod streams;
pub mod watches;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kvorum_api::etcdserverpb::{
    AuthenticateResponse, LeaseGrantRequest, LeaseGrantResponse, LeaseRevokeRequest, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse, PutRequest, PutResponse, RangeResponse, StatusResponse, TxnResponse,
};
use kvorum_api::{EtcdError, HistoryName};
use parking_lot::{Mutex, MutexGuard};
use prost::Message;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::store::Store;
use super::{below, pause_below};
use crate::transport::{BoxFuture, CallHead, Failure, ReceiveHalf, SendHalf, Sent};
use crate::{Client, Code, Config, Connection, Error, ResponseHeader, Transport, method};

pub(super) const MEMBERS: usize = 3;

/// The longest time that an election takes in etcd, with its default election timeout.
const ELECTION_TIME: Duration = Duration::from_secs(2);

/// After this time, pings have closed the connections to a frozen member.
const PING_TIME: Duration = Duration::from_secs(15);

/// After this time, the pool prefers other members to one that has not answered a read or a login.
const OVERDUE_TIME: Duration = Duration::from_millis(400);

#[derive(Clone)]
pub(super) struct Cluster {
    state: Arc<Mutex<ClusterState>>,
    changes: watch::Sender<()>,
}

#[derive(Default)]
pub(super) struct ClusterState {
    pub(super) store: Store,
    pub(super) id: u64,
    /// The name of the cluster's history. None simulates etcd, which has no such name.
    pub(super) history_name: Option<HistoryName>,
    /// Like etcd before 3.4.31 and 3.5.13, whose answers to progress requests overtake events, and whose watches omit a
    /// deletion at the compacted revision.
    pub(super) is_old_etcd: bool,
    /// Like etcd's `grpc-proxy`, which chooses the ids of watches, confirms them in any order, and reports no progress.
    pub(super) is_etcd_proxy: bool,
    /// How watches of [`streams::REFUSED_KEY`] are told that their token is invalid.
    pub(super) refusal: streams::RefusalTiming,
    /// How long the response to a renewal is on its way.
    pub(super) renewal_time: Duration,
    pub(super) login_time: Duration,
    /// Leases with a key that the user may not write. Renewing one ends the stream.
    pub(super) refused_leases: BTreeSet<i64>,
    /// How often each method was called.
    pub(super) calls: BTreeMap<&'static str, usize>,
    /// How many unary calls were sent, whether or not they were executed.
    pub(super) sent_calls: usize,
    pub(super) sent_events: usize,
    /// The bytes of all values in events and in answers to reads.
    pub(super) sent_value_bytes: usize,
    /// How many unary calls were refused because their token was invalid.
    pub(super) refused_tokens: usize,
    /// Like [`Config::max_receive_bytes`], for the answers of streams.
    pub(super) receive_bytes_max: Option<usize>,
    /// Like a member that sends events, but does not get around to the requests that cancel their watch.
    pub(super) ignores_cancellations: bool,
    /// The member of each watch stream that was opened.
    pub(super) watched_members: Vec<usize>,
    members: [Member; MEMBERS],
    stalled_stores: BTreeMap<usize, Store>,
    /// Requests that arrive before this time go to a leader that has failed, and get no answer.
    election_end: Option<Instant>,
    log_index: u64,
    tokens: BTreeSet<String>,
    overdue_calls: [usize; MEMBERS],
    /// Counts the open streams, each of which holds a clone.
    stream_counter: Arc<()>,
    last_id: i64,
}

#[derive(Clone, Copy, Default)]
struct Member {
    is_frozen: bool,
    is_unreachable: bool,
    avoided_until: Option<Instant>,
    /// How often the connections to this member have broken.
    breaks: u64,
}

/// A connection to a member.
#[derive(Clone, Copy)]
pub(super) struct Link {
    member: usize,
    breaks: u64,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Fault {
    FrozenFollower,
    FrozenLeader,
    KilledFollower,
    KilledLeader,
}

impl Fault {
    pub(super) fn any() -> Self {
        [Self::FrozenFollower, Self::FrozenLeader, Self::KilledFollower, Self::KilledLeader][below(4)]
    }
}

impl Cluster {
    pub(super) fn start() -> Self {
        let mut state = ClusterState { id: 1, log_index: 1_000_000, ..ClusterState::default() };
        state.store.revision = 1;
        let cluster = Self { state: Arc::new(Mutex::new(state)), changes: watch::Sender::new(()) };
        tokio::spawn(cluster.clone().expire_leases());
        cluster
    }

    pub(super) fn client(&self) -> Client {
        Client::over(&Connection::over(self.clone(), Config::default().user("root", "secret")))
    }

    pub(super) fn state(&self) -> MutexGuard<'_, ClusterState> {
        self.state.lock()
    }

    pub(super) fn change<T>(&self, change: impl FnOnce(&mut ClusterState) -> T) -> T {
        let outcome = change(&mut self.state());
        self.changes.send_replace(());
        outcome
    }

    pub(super) fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    /// Writes as another client would, and returns the revision.
    pub(super) fn put(&self, key: &'static str) -> i64 {
        self.change(|state| state.store.put(PutRequest { key: key.into(), ..PutRequest::default() })).unwrap();
        self.state().store.revision
    }

    pub(super) fn compact(&self) {
        self.put("unrelated");
        let revision = self.put("unrelated");
        self.state().store.compacted = revision;
    }

    pub(super) fn expire_tokens(&self) {
        self.state().tokens.clear();
    }

    pub(super) fn break_connections(&self) {
        self.change(|state| state.members.iter_mut().for_each(|member| member.breaks += 1));
    }

    pub(super) fn set_frozen(&self, is_frozen: bool) {
        self.change(|state| state.members.iter_mut().for_each(|member| member.is_frozen = is_frozen));
    }

    /// The restored log is shorter than the index in any earlier token.
    pub(super) fn restore(&self, snapshot: Store) {
        let mut state = self.state();
        state.store = snapshot;
        state.store.renew_all();
        state.log_index = 1;
        state.tokens.clear();
        drop(state);
        self.break_connections();
    }

    /// Lets one member fail, and returns when it is back.
    pub(super) async fn suffer(&self, fault: Fault) {
        let member = below(MEMBERS);
        if matches!(fault, Fault::FrozenLeader | Fault::KilledLeader) {
            self.state().election_end = Some(Instant::now() + ELECTION_TIME);
        }
        if matches!(fault, Fault::FrozenFollower | Fault::FrozenLeader) {
            self.state().members[member].is_frozen = true;
            sleep(PING_TIME).await;
        }
        let breaks = self.state().members[member].breaks + 1;
        self.change(|state| state.members[member] = Member { is_unreachable: true, breaks, ..Member::default() });
        sleep(ELECTION_TIME * 3).await;
        self.state().members[member].is_unreachable = false;
    }

    async fn expire_leases(self) {
        loop {
            sleep(Duration::from_millis(500)).await;
            let expired = self.state().store.expired_lease();
            if let Some(id) = expired {
                self.change(|state| state.store.revoke(id));
            }
        }
    }

    /// Connects to any member that accepts connections, even if it is frozen. Like the pool, prefers members that are
    /// not avoided.
    fn connect(&self) -> Link {
        let members = self.state().members;
        let first = below(MEMBERS);
        let reachable = (first..first + MEMBERS).map(|turn| turn % MEMBERS).filter(|&it| !members[it].is_unreachable);
        let avoided_until = |&member: &usize| members[member].avoided_until.filter(|until| *until > Instant::now());
        let overdue_calls = self.state().overdue_calls;
        let member = reachable.min_by_key(|member| (avoided_until(member), overdue_calls[*member])).unwrap();
        Link { member, breaks: members[member].breaks }
    }

    /// Connects to the member that a call names, or to any member if it names none.
    fn connect_for(&self, head: &CallHead) -> Link {
        let named = self.endpoints().iter().position(|endpoint| Some(&**endpoint) == head.endpoint.as_deref());
        named.map_or_else(|| self.connect(), |member| Link { member, breaks: self.state().members[member].breaks })
    }

    pub(super) fn avoid(&self, link: Link) {
        self.avoid_for(link, Duration::from_secs(1));
    }

    fn avoid_for(&self, link: Link, duration: Duration) {
        let until = &mut self.state().members[link.member].avoided_until;
        *until = (*until).max(Some(Instant::now() + duration));
    }

    /// Runs the work of a call until its connection breaks.
    pub(super) async fn over<T>(
        &self,
        link: Link,
        work: impl Future<Output = Result<T, EtcdError>>,
    ) -> Result<T, Failure> {
        tokio::select! {
            biased;
            () = self.until(|state| state.members[link.member].breaks != link.breaks) => {
                Err(Failure::new(Code::Unavailable, "the connection was lost", Sent::Maybe))
            }
            outcome = work => outcome.map_err(|error| Failure::new(error.code(), error.text(), Sent::Maybe)),
        }
    }

    /// Lets a little time pass, and all of the time for which the member is frozen.
    pub(super) async fn delay(&self, link: Link) {
        pause_below(4).await;
        self.until(|state| !state.members[link.member].is_frozen).await;
    }

    /// Returns at once if there is a leader. A request that arrives during an election waits forever.
    pub(super) async fn reach_leader(&self) {
        if self.state().election_end.is_some_and(|end| Instant::now() < end) {
            std::future::pending::<()>().await;
        }
    }

    /// etcd waits until it has applied the index in a token (`auth/simple_token.go`).
    pub(super) async fn verify(&self, token: Option<&str>) -> Result<(), EtcdError> {
        let token = token.ok_or(EtcdError::UserEmpty)?;
        let index: u64 = token.split_once('.').unwrap().1.parse().unwrap();
        self.until(|state| state.log_index >= index).await;
        if self.state().tokens.contains(token) { Ok(()) } else { Err(EtcdError::InvalidAuthToken) }
    }

    pub(super) async fn until(&self, condition: impl Fn(&ClusterState) -> bool) {
        self.changes().wait_for(|()| condition(&self.state())).await.unwrap();
    }

    async fn answer(&self, link: Link, head: &CallHead, message: Bytes) -> Result<Bytes, EtcdError> {
        self.delay(link).await;
        let is_empty_transaction = head.path == method::TXN.path && message.is_empty();
        if is_empty_transaction || head.path == method::HEALTH_CHECK.path {
            // A member answers these without the leader.
            if head.token.is_some() {
                self.verify(head.token.as_deref()).await?;
            }
            return Ok(Bytes::new());
        }

        // etcd verifies the token of a read only after the member has caught up. Kvorum verifies it first.
        if head.path == method::RANGE.path && self.state().history_name.is_none() {
            self.reach_leader().await;
            self.apply_for(link, head.path).await;
        }

        let ignores_token = head.path == method::STATUS.path && self.state().is_old_etcd;
        if head.path == method::AUTHENTICATE.path {
            let login_time = self.state().login_time;
            sleep(login_time).await;
        } else if !ignores_token {
            let verified = self.verify(head.token.as_deref()).await;
            self.state().refused_tokens += usize::from(verified == Err(EtcdError::InvalidAuthToken));
            verified?;
        }
        self.reach_leader().await;
        self.apply_for(link, head.path).await;
        let answer = self.change(|state| state.execute(head.path, message));
        self.delay(link).await;
        answer.map(Bytes::from)
    }
}

impl ClusterState {
    pub(super) fn open_streams(&self) -> usize {
        Arc::strong_count(&self.stream_counter) - 1
    }

    pub(super) fn header(&self) -> ResponseHeader {
        ResponseHeader { cluster_id: self.id, member_id: 0, revision: self.store.revision, raft_term: 0 }
    }

    fn execute(&mut self, path: &'static str, message: Bytes) -> Result<Vec<u8>, EtcdError> {
        *self.calls.entry(path).or_default() += 1;
        self.last_id += 1;
        let header = Some(self.header());
        Ok(match path.rsplit_once('/').unwrap().1 {
            "Authenticate" => {
                let token = format!("{}.{}", self.last_id, self.log_index);
                self.tokens.insert(token.clone());
                AuthenticateResponse { header, token }.encode_to_vec()
            }
            "Range" => {
                let response = self.store.range(&decode(message))?;
                self.sent_value_bytes += response.kvs.iter().map(|kv| kv.value.len()).sum::<usize>();
                RangeResponse { header, ..response }.encode_to_vec()
            }
            "Put" => {
                let response = self.store.put(decode(message))?;
                PutResponse { header: Some(self.header()), ..response }.encode_to_vec()
            }
            "Txn" => {
                let response = self.store.txn(decode(message))?;
                TxnResponse { header: Some(self.header()), ..response }.encode_to_vec()
            }
            "LeaseGrant" => {
                let LeaseGrantRequest { ttl, .. } = decode(message);
                self.store.grant(self.last_id, ttl);
                LeaseGrantResponse { header, id: self.last_id, ttl, error: String::new() }.encode_to_vec()
            }
            "LeaseRevoke" => {
                self.store.revoke(decode::<LeaseRevokeRequest>(message).id);
                Vec::new()
            }
            "LeaseTimeToLive" => {
                let LeaseTimeToLiveRequest { id, .. } = decode(message);
                let (ttl, keys) = (self.store.ttl_seconds(id), self.store.keys_of(id));
                LeaseTimeToLiveResponse { header, ttl, keys, ..LeaseTimeToLiveResponse::default() }.encode_to_vec()
            }
            "Status" => {
                let version = if self.is_old_etcd { "3.4.23" } else { "3.7.1" }.to_owned();
                StatusResponse { header, version, ..StatusResponse::default() }.encode_to_vec()
            }
            other => panic!("the script has no {other}"),
        })
    }
}

pub(super) fn decode<M: Message + Default>(message: Bytes) -> M {
    M::decode(message).unwrap()
}

/// An overdue call, which counts against its member as in the pool. The member is avoided at once for a login, and
/// after the call for a read.
struct OverdueCall {
    cluster: Cluster,
    link: Link,
    is_login: bool,
}

impl OverdueCall {
    fn new(cluster: &Cluster, link: Link, is_login: bool) -> Self {
        cluster.state().overdue_calls[link.member] += 1;
        if is_login {
            cluster.avoid(link);
        }
        Self { cluster: cluster.clone(), link, is_login }
    }
}

impl Drop for OverdueCall {
    fn drop(&mut self) {
        self.cluster.state().overdue_calls[self.link.member] -= 1;
        if !self.is_login {
            self.cluster.avoid(self.link);
        }
    }
}

impl Transport for Cluster {
    fn unary(&self, head: CallHead, message: Bytes) -> BoxFuture<'static, Result<Bytes, Failure>> {
        let cluster = self.clone();
        let link = self.connect_for(&head);
        self.state().sent_calls += 1;
        Box::pin(async move {
            let mut call = std::pin::pin!(cluster.over(link, cluster.answer(link, &head, message)));
            let _overdue;
            if head.may_move && head.deadline.unwrap() > Instant::now() + OVERDUE_TIME {
                if let Ok(answer) = timeout(OVERDUE_TIME, &mut call).await {
                    return answer;
                }
                _overdue = OverdueCall::new(&cluster, link, head.path == method::AUTHENTICATE.path);
            }

            let timed_out = Failure::new(Code::DeadlineExceeded, "context deadline exceeded", Sent::Maybe);
            timeout_at(head.deadline.unwrap(), call)
                .await
                .inspect_err(|_| cluster.avoid(link))
                .unwrap_or(Err(timed_out))
        })
    }

    fn stream(&self, head: CallHead) -> BoxFuture<'static, Result<(Box<dyn SendHalf>, Box<dyn ReceiveHalf>), Failure>> {
        Box::pin(std::future::ready(Ok(streams::open(self, self.connect(), head))))
    }

    fn ready(&self) -> BoxFuture<'static, Result<(), Failure>> {
        Box::pin(std::future::ready(Ok(())))
    }

    fn endpoints(&self) -> Vec<String> {
        (0..MEMBERS).map(|member| format!("member-{member}")).collect()
    }

    fn set_endpoints(&self, _endpoints: &[String]) -> Result<(), Error> {
        Ok(())
    }
}
