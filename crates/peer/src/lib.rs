//! Client and server of etcd's peer protocol (rafthttp), over which the members of a cluster exchange raft messages,
//! snapshots and requests. Wire-compatible with etcd 3.6 and 3.7.
//!
//! In reading order:
//! - [`contract`]: the interface to the local member.
//! - `framing`: the encoding of streams.
//! - `identity`, `callers`, [`origin`]: who sent a request.
//! - `outbox`: the send queues.
//! - `remote`, `status`, `probe`: the connections to one peer, and their health.
//! - [`disconnection`]: when a peer whose streams were closed counts as ended.
//! - `database`, `snapshot`: snapshot transfers.
//! - `startup`, `serve`, `answers`: the peer port.
//! - `timed`, `http_client`, `idle_connections`: connections.
//! - [`questions`], [`survey`]: requests to peers outside of raft.
//!
//! All I/O happens on one thread, `peers`. Sending never blocks the caller, because it only appends to bounded queues.
//! This crate decides nothing about consensus, and no input from the network may make it panic or allocate without
//! bound.
//!
//! A stream is a long-lived HTTP response, so the member that receives the messages opens the connection. Each member
//! requests two streams from every peer: one for appends and one for everything else, so that heartbeats never wait
//! behind entries. While a peer has no stream open, messages to it go through the *pipeline*: one HTTP POST for each
//! message, as in etcd.

mod answers;
mod callers;
pub mod contract;
mod database;
mod dialer;
pub mod disconnection;
pub mod etcd_space;
pub mod framing;
mod http_client;
mod identity;
mod idle_connections;
pub mod limits;
pub mod metrics;
pub mod origin;
mod outbox;
mod pace;
mod probe;
pub mod questions;
mod release;
mod remote;
mod reply;
mod serve;
mod snapshot;
mod startup;
mod status;
pub mod survey;
#[cfg(test)]
mod tests;
mod timed;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::task::Waker;
use std::thread::{JoinHandle, ThreadId};
use std::time::{Duration, Instant};

use http_client::Connection;
use hyper::body::Body;
use kvorum_api::{MemberId, raftpb};
use parking_lot::{Mutex, RwLock};
use tokio::runtime::Handle;
use tokio::sync::{Notify, Semaphore};

pub use contract::{Answer, Arrival, HashKvQuestion, LeaseRefusal, PeerAnswers, PeerEvents};
pub use database::{DatabaseFormat, IncomingSnapshot, SnapshotSource};
pub use dialer::Dialer;
pub use identity::Dialect;
pub use release::PeerRelease;
pub use startup::StartupPort;
pub use status::Reachability;

use crate::limits::{PEER_BLOCKING_THREADS_MAX, PEER_REMOTES_MAX};
use callers::Callers;
use identity::Identity;
use kvorum_base::ids::to_hex;
use kvorum_base::repeats::RepeatLimits;
use kvorum_base::urls::{Url, parse_many};
use kvorum_cluster::verdict::{Caller, PeerPort};
use kvorum_net::listener::Listener;
use kvorum_net::tls::IncomingTls;
use metrics::PeerMetrics;
use remote::Remote;

/// Default and minimum of [`PeerConfig::read_timeout`], as in etcd.
pub const READ_TIMEOUT_MIN: Duration = Duration::from_secs(5);

/// Default and minimum of [`PeerConfig::write_timeout`], as in etcd.
pub const WRITE_TIMEOUT_MIN: Duration = Duration::from_secs(5);

/// The pause between two attempts to dial a stream, as in etcd.
pub const DIAL_INTERVAL: Duration = Duration::from_millis(100);

/// For how long after the end of a stream a refused connection proves nothing. A peer whose connections were only reset
/// opens its own streams again in this time.
pub const REFUSAL_GRACE: Duration = Duration::from_millis(10);

/// The pause after a failed attempt to dial a stream that ended `since_end` ago. The first attempts come quickly,
/// because each refused one is a step of the failover.
pub fn redial_pause(since_end: Duration) -> Duration {
    (since_end / 4).max(REFUSAL_GRACE.saturating_sub(since_end)).min(DIAL_INTERVAL)
}

/// The local member's identity, and the settings of its connections to peers.
#[derive(Clone)]
pub struct PeerConfig {
    pub member_id: MemberId,
    pub cluster_id: u64,
    /// The advertised peer URLs, sent to other members in a header of every raft request.
    pub urls: Vec<Url>,
    /// The member's data directory. The transport only names it in log messages.
    pub data_dir: PathBuf,
    /// The timeout for connecting to a peer. etcd uses one second plus the election timeout.
    pub dial_timeout: Duration,
    /// A stream that receives nothing for this long is closed. To keep an idle stream alive, a sender sends three
    /// heartbeats within its own `read_timeout`.
    pub read_timeout: Duration,
    /// A connection whose socket accepts no data for this long is closed.
    pub write_timeout: Duration,
    pub dialer: Dialer,
    /// The most connections that the peer ports accept at a time. Further connections are closed.
    pub connections_max: usize,
    /// How long a caller of the peer port may take to send a request's headers.
    pub head_time: Duration,
    /// The bytes of unapplied writes that this member has memory for from each peer, while it leads.
    pub write_bytes_max: usize,
}

/// A handle to the running transport, which runs until [`Self::stop`]. Clones share the same transport.
#[derive(Clone)]
pub struct PeerTransport {
    shared: Arc<SharedTransport>,
}

/// State shared by the transport's tasks.
pub(crate) struct SharedTransport {
    config: PeerConfig,
    identity: Identity,
    callers: Callers,
    events: Arc<dyn PeerEvents>,
    answers: Arc<dyn PeerAnswers>,
    /// Rate-limits the log lines about refused messages and streams, whose senders retry immediately.
    refusals: RepeatLimits,
    runtime: Handle,
    members: RwLock<Members>,
    reports: UnreachableReports,
    stream_wakers: StreamWakers,
    /// The semaphore that counts how many more connections may be accepted, listed once for each peer port. All ports
    /// share the same semaphore.
    permits: Mutex<Vec<Arc<Semaphore>>>,
    stop: tokio::sync::watch::Sender<bool>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

/// The other members that the transport can send to.
///
/// `peers` are in the local member list, and have streams. `remotes` have sent a request but are not in that list yet;
/// each message to them is sent as an HTTP POST.
#[derive(Default)]
struct Members {
    peers: BTreeMap<MemberId, Arc<Remote>>,
    remotes: BTreeMap<MemberId, Arc<Remote>>,
}

/// The peers whose messages were dropped. Any thread can add a peer, and the transport's thread then reports the peer
/// as unreachable. The set is bounded by the number of members.
#[derive(Default)]
pub(crate) struct UnreachableReports {
    unreachable: Mutex<BTreeSet<MemberId>>,
    wake: Notify,
}

impl UnreachableReports {
    /// Records that messages to the member were lost.
    pub fn unreachable(&self, member_id: MemberId) {
        self.unreachable.lock().insert(member_id);
        self.wake.notify_one();
    }
}

/// The wakers of idle streams that have new messages to send.
///
/// Waking a task from another thread costs a system call each time. So other threads collect the wakers here and wake a
/// single task, which then wakes the streams. The list is bounded by the number of streams.
#[derive(Default)]
pub(crate) struct StreamWakers {
    waiting: Mutex<Vec<Waker>>,
    wake: Notify,
    /// The id of the transport's thread, which can wake streams directly.
    thread: OnceLock<ThreadId>,
}

impl StreamWakers {
    fn wake(&self, wakers: Vec<Waker>) {
        if wakers.is_empty() {
            return;
        }
        if self.thread.get() == Some(&std::thread::current().id()) {
            return wakers.into_iter().for_each(Waker::wake);
        }
        let mut waiting = self.waiting.lock();
        let first = waiting.is_empty();
        waiting.extend(wakers);
        drop(waiting);
        if first {
            self.wake.notify_one();
        }
    }
}

impl PeerTransport {
    /// Starts the thread `peers`, which then serves the listeners. Each listener comes with its TLS settings, if any.
    pub fn start(
        config: PeerConfig,
        listeners: Vec<(Option<Arc<IncomingTls>>, Listener)>,
        events: Arc<dyn PeerEvents>,
        answers: Arc<dyn PeerAnswers>,
    ) -> io::Result<PeerTransport> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .max_blocking_threads(PEER_BLOCKING_THREADS_MAX)
            .build()?;
        let shared = Arc::new(SharedTransport {
            identity: Identity::of(&config),
            callers: Callers::default(),
            config,
            events,
            answers,
            refusals: RepeatLimits::per_minute(10),
            runtime: runtime.handle().clone(),
            members: RwLock::default(),
            reports: UnreachableReports::default(),
            stream_wakers: StreamWakers::default(),
            permits: Mutex::default(),
            stop: tokio::sync::watch::Sender::new(false),
            thread: Mutex::new(None),
        });

        let permits = Arc::new(tokio::sync::Semaphore::new(shared.config.connections_max));
        for (tls, listener) in listeners {
            let listener = {
                let _inside = runtime.enter();
                listener.into_acceptor()?
            };
            runtime.spawn(serve::accept(Arc::clone(&shared), tls, listener, Arc::clone(&permits)));
        }
        runtime.spawn(deliver_reports(Arc::clone(&shared)));
        runtime.spawn(wake_streams(Arc::clone(&shared)));

        let mut stopped = shared.stop.subscribe();
        let shared_by_thread = Arc::clone(&shared);
        let thread = std::thread::Builder::new().name("peers".to_owned()).spawn(move || {
            let thread_id = std::thread::current().id();
            assert!(shared_by_thread.stream_wakers.thread.set(thread_id).is_ok(), "the thread id is set only here");
            drop(shared_by_thread);
            kvorum_base::scheduling::prefer_short_slices();
            // An error would mean that the transport was dropped, which is also a reason to shut down.
            drop(runtime.block_on(stopped.wait_for(|stopped| *stopped)));
            // Do not wait for disk operations in progress, because nobody needs their results.
            runtime.shutdown_background();
        })?;

        *shared.thread.lock() = Some(thread);
        Ok(PeerTransport { shared })
    }

    /// Adds a peer: opens the streams from the peer, and starts accepting messages for it. Does nothing for a peer that
    /// was already added, for the local member, or after `stop`. Returns an error if `urls` is empty or has an invalid
    /// URL.
    pub fn add_peer(&self, member_id: MemberId, urls: &[String]) -> Result<(), AddMemberError> {
        let parsed = parse_urls(urls)?;

        {
            let mut members = self.shared.members.write();
            let known = members.peers.contains_key(&member_id);
            if known || member_id == self.shared.config.member_id || *self.shared.stop.borrow() {
                return Ok(());
            }
            if let Some(remote) = members.remotes.remove(&member_id) {
                remote.stop();
            }
            let remote = Remote::start_peer(&self.shared, member_id, parsed);
            remote.add_task(self.shared.runtime.spawn(probe::run(Arc::clone(&remote))).abort_handle());
            members.peers.insert(member_id, remote);
        }

        tracing::info!(
            local_member_id = to_hex(self.shared.config.member_id).as_str(),
            remote_peer_id = to_hex(member_id).as_str(),
            remote_peer_urls = ?urls,
            "added remote peer"
        );
        Ok(())
    }

    /// Adds a member that is not in the local member list yet. That member gets no streams; each message to it is sent
    /// as an HTTP POST.
    pub fn add_remote(&self, member_id: MemberId, urls: &[String]) -> Result<(), AddMemberError> {
        self.shared.add_remote(member_id, urls)
    }

    /// Changes a peer's URLs. Does nothing if the member was not added with `add_peer`.
    pub fn update_peer(&self, member_id: MemberId, urls: &[String]) -> Result<(), AddMemberError> {
        let parsed = parse_urls(urls)?;
        let Some(peer) = self.shared.peer(member_id) else { return Ok(()) };
        peer.update(parsed);
        tracing::info!(
            local_member_id = to_hex(self.shared.config.member_id).as_str(),
            updated_remote_peer_id = to_hex(member_id).as_str(),
            updated_remote_peer_urls = ?urls,
            "updated remote peer"
        );
        Ok(())
    }

    /// Stops all traffic with a member. Its open streams end after they have sent the messages already queued.
    pub fn remove_peer(&self, member_id: MemberId) {
        let removed = {
            let mut members = self.shared.members.write();
            if let Some(remote) = members.remotes.remove(&member_id) {
                remote.stop();
            }
            members.peers.remove(&member_id)
        };

        let local = to_hex(self.shared.config.member_id);
        let remote = to_hex(member_id);
        match removed {
            Some(peer) => {
                peer.stop();
                tracing::info!(
                    local_member_id = local.as_str(),
                    removed_remote_peer_id = remote.as_str(),
                    "removed remote peer"
                );
            }
            None => tracing::warn!(
                for_why = false,
                local_member_id = local.as_str(),
                removed_remote_peer_id = remote.as_str(),
                "skipped removing already removed peer"
            ),
        }
    }

    /// Stops all traffic with all members. The peer port keeps answering requests.
    pub fn remove_all(&self) {
        let members = std::mem::take(&mut *self.shared.members.write());
        for remote in members.peers.into_values().chain(members.remotes.into_values()) {
            remote.stop();
        }
    }

    /// Queues each message for the member in its `to` field. Messages to id 0 or to unknown members are dropped. If a
    /// member's queue is full, the message is dropped and reported through [`PeerEvents::unreachable`].
    pub fn send(&self, messages: Vec<raftpb::Message>) {
        let mut wakers = Vec::new();
        let members = self.shared.members.read();
        for message in messages {
            let Some(to) = MemberId::from_wire(message.to()) else { continue };
            match members.peers.get(&to).or_else(|| members.remotes.get(&to)) {
                Some(target) => target.send(message, &mut wakers),
                None => tracing::debug!(
                    r#type = message.r#type().as_str_name(),
                    unknown_target_peer_id = to_hex(to).as_str(),
                    "ignored message send request; unknown remote peer target"
                ),
            }
        }
        drop(members);
        self.shared.stream_wakers.wake(wakers);
    }

    /// Sends a `MsgSnap` followed by the database. The result is reported through [`PeerEvents::snapshot_sent`], unless
    /// the transport stops first. A recipient that is not in the member list counts as a failure.
    pub fn send_snapshot(&self, message: raftpb::Message, database: SnapshotSource) {
        let peer = self.shared.peer(message.recipient());
        let shared = Arc::clone(&self.shared);
        self.shared.runtime.spawn(async move {
            match peer {
                Some(peer) => peer.send_snapshot(message, database).await,
                None => shared.events.snapshot_sent(message.recipient(), false),
            }
        });
    }

    /// The format in which a peer accepts a snapshot's database. The result is etcd's format (a bbolt file) until a
    /// stream or a message from the peer shows that it supports Kvorum's extensions.
    pub fn database_format(&self, member_id: MemberId) -> DatabaseFormat {
        let dialect = self.shared.peer(member_id).and_then(|peer| peer.status.dialect());
        if dialect == Some(Dialect::Kvorum) { DatabaseFormat::Records } else { DatabaseFormat::Bolt }
    }

    /// Whether any peer last identified itself as etcd.
    /// Such a peer expects a hash of every compaction.
    pub fn has_etcd_peer(&self) -> bool {
        self.shared.members.read().peers.values().any(|peer| peer.status.dialect() == Some(Dialect::Etcd))
    }

    /// The [`PeerConfig::write_bytes_max`] of a peer; `None` if the peer advertises no limit. etcd never does.
    pub fn write_bytes_max(&self, member_id: MemberId) -> Option<usize> {
        self.shared.members.read().peers.get(&member_id)?.status.write_bytes_max()
    }

    /// The [`PeerEvents::own_index_bytes_max`] of a peer; `None` if the peer has told none. etcd never does.
    pub fn index_bytes_max(&self, member_id: MemberId) -> Option<u64> {
        self.shared.members.read().peers.get(&member_id)?.status.index_bytes_max()
    }

    /// The peer whose release calls for the most caution; `None` without peers.
    pub fn oldest_peer(&self) -> Option<(PeerRelease, MemberId)> {
        self.shared.members.read().peers.iter().map(|(id, peer)| (peer.status.release(), *id)).max()
    }

    /// The time since which the connection with a peer has been working, or `None` if the connection does not work.
    pub fn active_since(&self, member_id: MemberId) -> Option<Instant> {
        self.shared.peer(member_id)?.status.active_since()
    }

    pub fn is_active(&self, member_id: MemberId) -> bool {
        self.active_since(member_id).is_some()
    }

    /// Who answers at a peer's address: the peer, a member of another cluster, or nobody. A peer also counts as
    /// connected if only the connections that it has opened to this member work.
    pub fn contact(&self, member_id: MemberId) -> Reachability {
        self.shared.peer(member_id).map_or(Reachability::Silent, |peer| peer.contact())
    }

    /// Reports who has connected to the peer port. `listened`, the time for which the port has been recording callers,
    /// is passed through into the report.
    pub fn peer_port(&self, listened: Duration) -> PeerPort {
        self.shared.callers.evidence(listened)
    }

    /// Waits for a request from a member that is not in the local member list or belongs to another cluster, and that
    /// [`Self::peer_port`] does not list yet.
    pub async fn new_stranger(&self) {
        self.shared.callers.new_stranger.notified().await;
    }

    /// The peer URLs that recent callers have claimed. Anybody could have sent them.
    pub fn caller_urls(&self) -> std::collections::BTreeSet<String> {
        self.shared.callers.urls()
    }

    /// The members of other clusters that recently connected here, mistaking this member for one of their peers.
    pub fn foreign_callers(&self) -> Vec<Caller> {
        let mut strangers = self.peer_port(Duration::ZERO).strangers;
        strangers.retain(|caller| caller.cluster_id != self.shared.config.cluster_id);
        strangers
    }

    /// The number of connections that are open on all peer ports together, and the limit.
    pub fn connections(&self) -> (usize, usize) {
        let limit = self.shared.config.connections_max;
        let free = self.shared.permits.lock().iter().map(|permits| permits.available_permits()).min();
        (limit - free.unwrap_or(limit), limit)
    }

    /// The number of members with a working connection.
    pub fn active_peers(&self) -> usize {
        self.shared.members.read().peers.values().filter(|peer| peer.status.active_since().is_some()).count()
    }

    /// The dialer of this transport, for connecting to peers with the same TLS settings and source address.
    pub fn dialer(&self) -> &Dialer {
        &self.shared.config.dialer
    }

    /// Traffic metrics of each peer in the member list.
    pub fn metrics(&self) -> Vec<Arc<PeerMetrics>> {
        self.shared.members.read().peers.values().map(|peer| Arc::clone(&peer.status.metrics)).collect()
    }

    /// Stops all traffic and the thread. Queued messages are lost, as they may be at any time.
    pub fn stop(&self) {
        // Set the flag first, so that no peer is added after `remove_all`. A remaining peer holds a reference to the
        // transport, and would keep it alive forever.
        self.shared.stop.send_replace(true);
        self.remove_all();

        let thread = self.shared.thread.lock().take();
        if let Some(thread) = thread
            && thread.thread().id() != std::thread::current().id()
        {
            // An error means that the thread panicked, which the panic hook has already printed.
            drop(thread.join());
        }
    }
}

impl SharedTransport {
    /// Checks the version and cluster id of a request's sender, and records in `callers` whether a member of this
    /// cluster or an unknown member has connected. The error is etcd's text for a response with status 412.
    fn check_sender(&self, headers: &http::HeaderMap) -> Result<(), &'static str> {
        let checked = self.identity.check(headers);
        match checked {
            Ok(()) => {
                self.callers.record_own_cluster();
                let sender = identity::text(headers, &identity::SERVER_FROM).and_then(identity::parse_id);
                if sender.is_some_and(|sender| self.peer(MemberId(sender)).is_none()) {
                    self.callers.record_stranger(headers);
                }
            }
            Err(identity::CLUSTER_ID_MISMATCH) => self.callers.record_stranger(headers),
            Err(_) => {}
        }
        checked
    }

    async fn dial<B>(&self, url: &Url, write_timeout: Duration) -> io::Result<Connection<B>>
    where
        B: Body<Data = bytes::Bytes> + Send + 'static,
        B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
    {
        self.config.dialer.dial(url, self.config.dial_timeout, write_timeout).await
    }

    /// Describes a member for log and error messages, with its name and URLs if they are known.
    fn describe(&self, member_id: MemberId) -> String {
        status::describe(&*self.answers, member_id)
    }

    fn peer(&self, member_id: MemberId) -> Option<Arc<Remote>> {
        self.members.read().peers.get(&member_id).cloned()
    }

    fn add_remote(self: &Arc<Self>, member_id: MemberId, urls: &[String]) -> Result<(), AddMemberError> {
        let parsed = parse_urls(urls)?;

        {
            let mut members = self.members.write();
            let known = members.peers.contains_key(&member_id) || members.remotes.contains_key(&member_id);
            if known || member_id == self.config.member_id || *self.stop.borrow() {
                return Ok(());
            }
            if members.remotes.len() >= PEER_REMOTES_MAX {
                return Err(AddMemberError::TooManyRemotes);
            }
            members.remotes.insert(member_id, Remote::start_remote(self, member_id, parsed));
        }

        tracing::info!(
            local_member_id = to_hex(self.config.member_id).as_str(),
            remote_peer_id = to_hex(member_id).as_str(),
            remote_peer_urls = ?urls,
            "added new remote peer"
        );
        Ok(())
    }
}

/// Why the transport refuses to add a member, or to change a member's URLs.
#[derive(Debug, thiserror::Error)]
pub enum AddMemberError {
    #[error("{0}")]
    InvalidUrl(kvorum_base::urls::UrlError),
    #[error("no valid URLs given")]
    NoUrl,
    #[error("more than {PEER_REMOTES_MAX} members that are not in the member list connect to this one")]
    TooManyRemotes,
}

fn parse_urls(urls: &[String]) -> Result<Vec<Url>, AddMemberError> {
    let parsed = parse_many(urls.iter().map(String::as_str)).map_err(AddMemberError::InvalidUrl)?;
    if parsed.is_empty() { Err(AddMemberError::NoUrl) } else { Ok(parsed) }
}

async fn wake_streams(shared: Arc<SharedTransport>) {
    loop {
        shared.stream_wakers.wake.notified().await;
        let waiting = std::mem::take(&mut *shared.stream_wakers.waiting.lock());
        waiting.into_iter().for_each(Waker::wake);
    }
}

async fn deliver_reports(shared: Arc<SharedTransport>) {
    loop {
        shared.reports.wake.notified().await;
        let unreachable = std::mem::take(&mut *shared.reports.unreachable.lock());
        for member_id in unreachable {
            shared.events.unreachable(member_id);
        }
    }
}
