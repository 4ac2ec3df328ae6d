//! The core of a member: takes proposals, writes the log, applies entries and delivers replies.
//!
//! The main locks are always taken in this order ([`locks`] has all five):
//!
//! - `log` is held by the thread that writes and syncs the log.
//! - `machine` guards the state machine, which is the store's writer, for as long as an entry takes to apply.
//!   Heartbeats and elections never wait for this lock.
//! - `raft` guards consensus. It is held only briefly, never during a disk call, and its holder takes no other of these
//!   locks.
//!
//! Connection threads wait only for raft's lock, so no disk delays them. The log thread writes the log, the raft thread
//! advances raft's clock, and a message from a peer is handled on the thread that reads it. [`threads`] has the loops,
//! [`driving`] their steps, and [`delivery`] passes the results on. `kvorum_replica` decides what becomes of a request.
//!
//! The other modules are state that the core holds. [`outgoing`] keeps raft's messages in order, [`peer_links`] knows
//! the connections, and [`unreachable`](mod@unreachable) lists the members without one. [`quota`] judges whether a
//! write fits, and [`quota_alarm`] and [`reclaim_state`] serve the tasks that make room. [`archive_tap`] collects the
//! changes of applied entries, which [`archive_clock`] dates. [`own_files`] notices that open files were deleted or
//! moved, and [`fatal`] lists the errors that stop a member.

pub(crate) mod archive_clock;
pub(crate) mod archive_tap;
mod backend_progress;
pub(crate) mod commit_schedule;
mod delivery;
mod driving;
pub(crate) mod fatal;
#[cfg(debug_assertions)]
mod for_tests;
pub(crate) mod lifecycle;
mod locks;
mod mailbox;
pub mod outages;
mod outgoing;
pub(crate) mod own_files;
#[cfg(debug_assertions)]
mod panic_points;
mod peer_links;
mod quota;
pub(crate) mod quota_alarm;
mod raft_status;
pub(crate) mod reclaim_state;
pub mod task_waits;
mod threads;
mod turns;
mod unreachable;

pub use archive_tap::ArchiveTap;
#[cfg(debug_assertions)]
pub use for_tests::LongestHolds;
pub use lifecycle::Lifecycle;
pub use mailbox::{Mailbox, Reply};
#[cfg(debug_assertions)]
pub use panic_points::PanicPoint;
pub use peer_links::Peers;
pub use raft_status::Detachment;
pub use threads::{run_apply_thread, run_log_thread, run_raft_thread};
pub use turns::{CountedThread, LivenessCounters};

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use backend_progress::BackendProgress;
use bytes::Bytes;
use commit_schedule::CommitSchedule;
use kvorum_admission::{Budget, StoreMemory};
use kvorum_api::etcdserverpb::alarm_request::AlarmAction;
use kvorum_api::etcdserverpb::{InternalRaftRequest, ResponseHeader};
use kvorum_api::tickets::Ticket;
use kvorum_api::{EtcdError, LogIndex, MemberId};
use kvorum_auth::{Authenticator, Identity};
use kvorum_base::clock::{ExactTime, MemberTime};
use kvorum_base::ids::to_hex;
use kvorum_base::repeats::NEVER_OMITTED;
use kvorum_config::{ClusterConfig, FeatureGates, RequestsConfig, StoreConfig};
use kvorum_disk::Wal;
use kvorum_node::RequestIds;
use kvorum_replica::requests::{self, Proposal};
use kvorum_replica::{Machine, Outcome, Raft, Renewed, SharedReplica};
use kvorum_store::{Caller, Header, Reader, RequestKind};
use kvorum_telemetry::activity::Activity;
use kvorum_telemetry::activity::failures;
use kvorum_telemetry::audit::{Audit, Requester};
use kvorum_telemetry::condition::Readings;
use kvorum_telemetry::metrics::{Metrics, RequestType, is_proposal_failure};
use kvorum_telemetry::outlook::{self, OutlookRecords};
use kvorum_telemetry::progress::Tasks;
use kvorum_telemetry::timeline::Timeline;
use kvorum_watch::WatchPublisher;
use parking_lot::{Condvar, Mutex};
use raft_status::RaftStatus;
use tokio::sync::oneshot;

use crate::core::locks::{Rank, Ranked, RankedGuard};
use crate::core::outgoing::Outgoing;
use crate::core::own_files::OwnFiles;
use crate::core::peer_links::PeerLinks;
use crate::core::quota::Quota;
use crate::core::quota_alarm::QuotaAlarm;

/// Where the result of a proposal, a linearizable read, a renewal or a transfer of leadership is sent.
#[derive(Debug)]
pub enum Waiter {
    /// A unary call that waits in this slot of the connection thread `worker`.
    Slot {
        worker: usize,
        slot: usize,
    },
    /// Any other task that waits for a proposal. The task also receives the index of the log entry, if there is one.
    Channel(oneshot::Sender<(Outcome, Option<LogIndex>)>),
    /// A task that waits until a linearizable read may be served.
    Read(oneshot::Sender<Result<(), EtcdError>>),
    /// A batch of linearizable reads of the connection thread `worker`.
    Reads {
        worker: usize,
        batch: usize,
    },
    Renewals(oneshot::Sender<Renewed>),
    Transfer(oneshot::Sender<Result<(), EtcdError>>),
    /// Nobody waits: the member itself made the proposal.
    Nobody,
}

/// Settings and identifiers that are fixed when the member starts.
#[derive(Clone, Debug)]
pub struct CoreConfig {
    /// `--name`. The member list has it only once the member has published it.
    pub name: String,
    pub member_id: MemberId,
    pub cluster_id: u64,
    pub cluster: ClusterConfig,
    pub requests: RequestsConfig,
    pub store: StoreConfig,
    pub feature_gates: FeatureGates,
    /// `--require-auth`.
    pub requires_auth: bool,
    /// How long a request may take before it times out. It follows from the election timeout.
    pub request_timeout: Duration,
    /// `--initial-advertise-peer-urls`. The cluster's member list may have other URLs for this member.
    pub advertised_peer_urls: Vec<String>,
    pub listen_peer_urls: Vec<String>,
    /// The member's settings without secrets, for support bundles.
    pub shown_settings: Vec<String>,
    /// Settings that `kvorumctl why` compares between the members.
    pub compared_settings: Vec<String>,
    pub misconfigurations: Vec<kvorum_api::kvorumpb::Misconfiguration>,
    pub data_dir: std::path::PathBuf,
    /// The interval of the corruption check that hashes all data; `None` if the check is off.
    pub corrupt_check_interval: Option<Duration>,
    /// The interval of the corruption check that compares the hashes of compactions; `None` if the check is off.
    pub compact_hash_check_interval: Option<Duration>,
    /// Interval at which the leader checks whether a running downgrade is complete; `None`: never.
    pub downgrade_check_interval: Option<Duration>,
}

/// This member's replica as recovered from disk.
pub struct ReplicaParts {
    pub member_id: MemberId,
    pub cluster_id: u64,
    pub raft: Raft<Waiter>,
    pub machine: Machine<Waiter>,
    pub shared: SharedReplica<Waiter>,
    pub reader: Reader,
    pub wal: Wal,
    pub ids: Arc<RequestIds>,
}

/// The parts of a `Core` that are not recovered from disk.
pub struct CoreParts {
    pub publisher: WatchPublisher,
    pub metrics: Arc<Metrics>,
    pub authenticator: Authenticator,
    pub audit: Option<Audit>,
    pub archive: Option<ArchiveTap>,
}

/// The state that all threads of a member share: raft, the store and the log behind their locks, and the status that
/// can be read without these locks.
pub struct Core {
    pub config: CoreConfig,
    pub reader: Reader,
    pub ids: Arc<RequestIds>,
    pub publisher: WatchPublisher,
    pub metrics: Arc<Metrics>,
    pub authenticator: Authenticator,
    pub audit: Option<Audit>,
    pub archive: Option<ArchiveTap>,
    pub quota_alarm: Arc<QuotaAlarm>,
    pub budget: Arc<Budget>,
    pub locks: Locks,
    /// The state that raft and the state machine share, such as lease timers and waiting proposals. Using it needs
    /// neither raft's lock nor the machine's.
    pub shared: SharedReplica<Waiter>,
    pub peers: PeerLinks,
    outgoing: Outgoing,
    /// One for each connection thread.
    pub mailboxes: Vec<Arc<Mailbox>>,
    pub clock: Clock,
    pub status: RaftStatus,
    pub backend: BackendProgress,
    pub files: OwnFiles,
    pub records: Records,
    pub lifecycle: Arc<Lifecycle>,
    #[cfg(debug_assertions)]
    pub panic_points: panic_points::PanicPoints,
}

/// Statistics that the member keeps about its own work, for monitoring and diagnosis. No request depends on them.
pub struct Records {
    /// Counts of the clients' requests and failures.
    pub activity: Activity,
    /// When recent entries were appended, synced, committed and applied. It explains why a request was slow.
    pub timeline: Timeline,
    /// Periodic samples of counters, from which `kvorumctl why` learns the member's condition in the last minute.
    pub readings: Readings,
    /// The resources that may run out, and the incidents of the last hour.
    pub outlook: Arc<OutlookRecords>,
    /// The progress of long tasks, such as a compaction or a snapshot transfer.
    pub tasks: Tasks,
    /// Counters that show whether the raft thread and the connection threads still run, for systemd's watchdog.
    pub turns: Arc<LivenessCounters>,
}

/// The member's locks, in the order in which they are taken.
pub struct Locks {
    pub log: Ranked<Wal>,
    /// Held while the backend commits, and while the database is replaced.
    pub commits: Ranked<()>,
    /// Held by the thread that applies entries.
    applying: Ranked<()>,
    /// The store's writer. Locking it may wait for as long as a large entry takes to apply.
    pub machine: Ranked<Machine<Waiter>>,
    raft: Ranked<Raft<Waiter>>,
}

/// The start time, the average fsync time, and the signals that the raft, log and apply threads sleep on.
pub struct Clock {
    started: Instant,
    sync_microseconds: AtomicU64,
    /// The raft thread sleeps on this until the next tick or a stop.
    tick: Signal,
    write_wanted: Signal,
    apply_wanted: Signal,
}

impl Clock {
    /// Converts `moment` to the clock of [`Core::now`] without rounding, as the [`Timeline`] needs it.
    pub fn exact_time(&self, moment: Instant) -> ExactTime {
        ExactTime::since_start(moment.saturating_duration_since(self.started))
    }

    /// Converts `moment` to the clock of [`Core::now`], rounded up so that a deadline never expires early.
    pub fn deadline_at(&self, moment: Instant) -> MemberTime {
        self.exact_time(moment).rounded_up()
    }

    /// Average duration of recent log fsyncs.
    pub(crate) fn sync_time(&self) -> Duration {
        Duration::from_micros(self.sync_microseconds.load(Ordering::Relaxed))
    }
}

/// A flag that a thread can wait for.
#[derive(Default)]
pub struct Signal {
    flag: Mutex<bool>,
    changed: Condvar,
}

impl Signal {
    pub fn set(&self) {
        *self.flag.lock() = true;
        self.changed.notify_one();
    }

    /// Waits until the flag is set or the timeout expires, and clears it. Returns whether it was set.
    pub fn wait(&self, timeout: Duration) -> bool {
        let mut flag = self.flag.lock();
        if !*flag {
            self.changed.wait_for(&mut flag, timeout);
        }
        std::mem::take(&mut *flag)
    }
}

/// Stops the member if it is dropped during a panic. See [`Core::guard`].
pub struct PanicGuard<'a>(&'a Core);

impl Drop for PanicGuard<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let name = std::thread::current().name().unwrap_or_default().to_owned();
            let panic = outlook::take_panic().unwrap_or_else(|| "panicked".to_owned());
            self.0.fail(format!("thread {name:?} {panic}; this is a bug, please report it with the panic message"));
        }
    }
}

impl Core {
    pub fn new(config: CoreConfig, replica: ReplicaParts, parts: CoreParts, workers: usize) -> Self {
        let ReplicaParts { raft, machine, shared, reader, wal, ids, .. } = replica;
        let CoreParts { publisher, metrics, authenticator, audit, archive } = parts;
        let quota_alarm = Arc::new(QuotaAlarm::from_opened(&reader.alarms(), config.member_id));
        let batch_limit = usize::try_from(config.store.backend_batch_limit).unwrap_or(usize::MAX).max(1);
        let schedule = CommitSchedule::new(config.store.backend_batch_interval, batch_limit);
        let backend = BackendProgress::new(schedule, raft.database_backlog_bytes_max());
        let budget = Arc::new(Budget::new(config.store.memory_plan(), store_memory(&reader, 0), workers));
        let peers = PeerLinks::new(config.member_id);
        Self {
            config,
            reader,
            ids,
            publisher,
            metrics,
            authenticator,
            audit,
            archive,
            quota_alarm,
            budget,
            locks: Locks {
                log: Ranked::new(Rank::Log, wal),
                commits: Ranked::new(Rank::Commits, ()),
                applying: Ranked::new(Rank::Applying, ()),
                machine: Ranked::new(Rank::Machine, machine),
                raft: Ranked::new(Rank::Raft, raft),
            },
            shared,
            peers,
            outgoing: Outgoing::default(),
            mailboxes: (0..workers).map(|_| Arc::default()).collect(),
            clock: Clock {
                started: Instant::now(),
                sync_microseconds: AtomicU64::new(0),
                tick: Signal::default(),
                write_wanted: Signal::default(),
                apply_wanted: Signal::default(),
            },
            status: RaftStatus::default(),
            backend,
            files: OwnFiles::default(),
            records: Records {
                activity: Activity::new(workers),
                timeline: Timeline::default(),
                readings: Readings::begin(),
                outlook: Arc::new(OutlookRecords::default()),
                tasks: Tasks::default(),
                turns: Arc::new(LivenessCounters::new(workers)),
            },
            lifecycle: Arc::default(),
            #[cfg(debug_assertions)]
            panic_points: panic_points::PanicPoints::default(),
        }
    }

    /// The time since the core was created, rounded down to milliseconds. Raft and the lease timers use this clock.
    pub fn now(&self) -> MemberTime {
        self.clock.exact_time(Instant::now()).rounded_down()
    }

    pub fn header(&self, revision: i64) -> Header {
        Header {
            cluster_id: self.config.cluster_id,
            member_id: self.config.member_id.0,
            revision,
            raft_term: self.status.term().0,
        }
    }

    /// The header of a response to a client, with `revision` and this member's ids and term. Never `None`.
    pub fn response_header(&self, revision: i64) -> Option<ResponseHeader> {
        Some(ResponseHeader {
            cluster_id: self.config.cluster_id,
            member_id: self.config.member_id.0,
            revision,
            raft_term: self.status.term().0,
        })
    }

    /// The response header with the latest revision that this member has applied.
    pub fn current_header(&self) -> Option<ResponseHeader> {
        self.response_header(self.reader.revision())
    }

    pub fn leader(&self) -> Option<MemberId> {
        self.status.leader()
    }

    /// The number of connection threads. It stays the same if the memory limit or the number of cores changes.
    pub fn connection_threads(&self) -> usize {
        self.mailboxes.len()
    }

    /// Locks raft, for a moment only. Never hold this across a disk call, an await, or access to the store.
    pub fn raft(&self) -> RankedGuard<'_, Raft<Waiter>> {
        self.locks.raft.lock()
    }

    /// Counts failed requests for the diagnosis.
    pub fn count_failures(&self, error: &'static str, caller: failures::Caller, count: u64) {
        self.records.activity.failures.lock().add(self.now(), error, caller, count);
    }

    /// Assigns an id to a request and encodes it. The request belongs to no user, so it gets no permissions.
    pub fn encode_with_id(&self, request: InternalRaftRequest) -> (u64, Bytes) {
        requests::encode_with_id(&self.ids, Caller::NOBODY, request)
    }

    /// The error with which new proposals are refused while the member is stopping or has lost its files.
    fn refusal(&self) -> Option<EtcdError> {
        self.is_stopping().then_some(EtcdError::Stopped).or(self.files.are_lost().then_some(EtcdError::NoLeader))
    }

    /// The error with which a client's request to change keys, leases or users is refused, if any.
    ///
    /// A failing audit file can cause a refusal, and so does a member that is stopping or has lost its files.
    pub fn write_refusal(&self) -> Option<EtcdError> {
        self.audit.as_ref().and_then(Audit::refusal).or_else(|| self.refusal())
    }

    #[inline]
    pub fn quota(&self) -> Quota<'_> {
        Quota { config: &self.config.store, budget: &self.budget, backend: &self.backend, reader: &self.reader }
    }

    /// The size of the store. That may wait for the index's lock.
    pub(crate) fn store_memory(&self) -> StoreMemory {
        store_memory(&self.reader, self.backend.file_bytes())
    }

    /// Connects the member to its peers. Called once, before its threads start.
    pub fn set_peers(&self, peers: Arc<dyn Peers>) {
        self.update_learner_status(&self.locks.machine.lock());
        self.peers.set(peers);
    }

    /// Updates the cached flag that says whether this member is a learner. The argument proves that the caller holds
    /// the machine's lock, so that an older membership never overwrites a newer one.
    pub(crate) fn update_learner_status(&self, _: &Machine<Waiter>) {
        let membership = self.reader.members();
        let learner = membership.members.get(&self.config.member_id).is_some_and(|member| member.is_learner);
        self.status.set_learner(learner);
    }

    /// The error for a proposal that has timed out and may still be applied. As in etcd, the error says whether the
    /// leader was lost meanwhile, or the connection to the leader, or neither.
    fn timeout_error(&self) -> EtcdError {
        let began = self.now() - self.config.request_timeout;
        let elected = self.status.leader_elected_at();
        if began > elected - 2 * self.config.cluster.election_timeout && began < elected {
            return EtcdError::TimeoutDueToLeaderFail;
        }

        let Some(peers) = self.peers.get() else { return EtcdError::Timeout };
        let up_since = |id| peers.up_milliseconds(id).is_some_and(|up| Duration::from_millis(up) >= self.now() - began);
        let connected = match self.leader() {
            None => true,
            Some(leader) if leader == self.config.member_id => {
                let members = self.reader.members();
                let voters = members.voters().count();
                let up = members.voters().filter(|member| member.id == leader || up_since(member.id)).count();
                up > voters / 2
            }
            Some(leader) => up_since(leader),
        };
        if connected { EtcdError::Timeout } else { EtcdError::TimeoutDueToConnectionLost }
    }

    /// Whether a linearizable read may be served right now, without asking other members. Only true if this member is
    /// the only voter.
    pub fn is_linearized(&self) -> bool {
        self.status.is_alone() && self.locks.raft.lock().is_linearized(self.reader.applied_index())
    }

    /// Requests a linearizable read; the waiter is notified when it may be served.
    pub fn read(&self, waiter: Waiter) {
        let mut waiter = Some(waiter);
        if !self.is_stopping() {
            self.with_raft(|raft, now, _| waiter.take().into_iter().for_each(|waiter| raft.read(now, waiter)));
        }
        // Raft did not take the waiter, because the member is stopping or has failed.
        if let Some(waiter) = waiter {
            self.refuse_read(waiter);
        }
    }

    /// Waits until a linearizable read may be served.
    pub async fn linearize(&self) -> Result<(), EtcdError> {
        let (sender, receiver) = oneshot::channel();
        let _wait = task_waits::Confirming(Instant::now());
        self.read(Waiter::Read(sender));
        match receiver.await {
            Ok(confirmed) => confirmed,
            Err(_) => Err(EtcdError::Stopped),
        }
    }

    /// Proposes a request and waits for the result. The request runs as no user: if it needs a permission, it is
    /// refused when applied.
    pub async fn propose(&self, request: InternalRaftRequest) -> Result<kvorum_store::Applied, EtcdError> {
        match self.refusal() {
            Some(error) => Err(error),
            None => self.propose_as(Caller::NOBODY, None, request).await,
        }
    }

    /// Proposes a request for a user, and waits for the result. With a ticket, that can be another attempt's receipt.
    pub async fn propose_for(
        &self,
        identity: Option<&Identity>,
        ticket: Option<Ticket>,
        request: InternalRaftRequest,
    ) -> Result<kvorum_store::Applied, EtcdError> {
        use RequestKind::{AuthRoleGet, AuthRoleList, AuthUserGet, AuthUserList};
        let is_read =
            matches!(RequestKind::of(&request), Some(AuthUserGet | AuthUserList | AuthRoleGet | AuthRoleList));
        let refusal = if is_read { self.refusal() } else { self.write_refusal() };
        match refusal {
            Some(error) => Err(error),
            None => self.propose_as(identity.map_or(Caller::NOBODY, Identity::caller), ticket, request).await,
        }
    }

    async fn propose_as(
        &self,
        caller: Caller<'_>,
        ticket: Option<Ticket>,
        request: InternalRaftRequest,
    ) -> Result<kvorum_store::Applied, EtcdError> {
        let kind = RequestKind::of(&request);
        let (id, data) = requests::encode_with_id(&self.ids, caller, request);
        if data.len() as u64 > self.config.requests.max_request_bytes {
            return Err(EtcdError::RequestTooLarge);
        }

        let data = ticket.map(|ticket| ticket.before(&data).into()).unwrap_or(data);
        let began = Instant::now();
        let outcome = self.submit(id, data).await;
        if let Some(kind) = kind {
            // As in etcd, the metric counts a request as successful even if the store refused it when it was applied.
            let has_succeeded = outcome.as_ref().err().is_none_or(|error| !is_proposal_failure(error.code()));
            self.metrics.durations.others.lock().observe(RequestType::Kind(kind), has_succeeded, began.elapsed());
        }
        outcome
    }

    /// Proposes an encoded request and waits for the result.
    async fn submit(&self, id: u64, data: Bytes) -> Outcome {
        self.record_requester(id);
        let (sender, receiver) = oneshot::channel();
        self.propose_all(&mut vec![self.proposal((id, data), Waiter::Channel(sender))]);
        task_waits::outcome(receiver).await.unwrap_or(Err(EtcdError::Stopped))
    }

    /// Builds the proposal for an encoded request and its id. Its deadline is one request timeout from now.
    pub fn proposal(&self, (id, data): (u64, Bytes), waiter: Waiter) -> Proposal<Waiter> {
        Proposal { id, data, deadline: self.clock.deadline_at(Instant::now() + self.config.request_timeout), waiter }
    }

    /// Records which client the current task works for, so that the audit file can attribute the request to that
    /// client.
    pub(crate) fn record_requester(&self, request_id: u64) {
        if let Some(audit) = &self.audit
            && let Some(requester) = Requester::current()
        {
            audit.requesters.record([(request_id, requester)]);
        }
    }

    /// Proposes a request that the member makes itself, such as an alarm or an automatic compaction. Does not wait.
    pub fn propose_own(&self, request: InternalRaftRequest, waiter: Waiter) {
        self.propose_all(&mut vec![self.proposal(self.encode_with_id(request), waiter)]);
    }

    /// Builds the request that raises the NOSPACE alarm for this member. Also records that the member asked for the
    /// alarm itself, which allows it to disarm the alarm later.
    pub fn no_space_request(&self) -> InternalRaftRequest {
        self.quota_alarm.record_requested(self.now());
        quota_alarm::alarm_request(self.config.member_id, AlarmAction::Activate)
    }

    /// Logs that a leader was elected or lost, and wakes the tasks that wait for a change of leader.
    fn record_leader_change(&self) {
        let leader = self.leader();
        let term = self.raft().consensus().term();
        let lost = self.status.record_leader_change(self.now());
        if let Some(lost) = lost.filter(|lost| Some(*lost) != leader).map(to_hex) {
            // Scripts count these lines of etcd.
            let own = to_hex(self.config.member_id);
            match leader.map(to_hex) {
                Some(new) => tracing::info!("raft.node: {own} changed leader from {lost} to {new} at term {}", term.0),
                None => tracing::info!("raft.node: {own} lost leader {lost} at term {}", term.0),
            }
        }

        let Some(leader) = leader else {
            let unreachable = self.peers.unreachable(&self.reader.members());
            return tracing::warn!(
                for_why = false,
                term = term.0,
                lost_leader = self.reader.members().describe(lost.unwrap_or_default()),
                unreachable_members = unreachable.as_deref(),
                repeated = NEVER_OMITTED,
                "no leader: writes wait until a majority of the members is connected and has elected one"
            );
        };

        self.metrics.leader_changes_seen_total.increment();
        self.status.record_election(term);
        let member = self.reader.members().describe(leader);
        tracing::info!(leader = %to_hex(leader), member, term = term.0, "elected leader");
    }

    /// Begins or ends the isolation of a member that has lost its files, or was removed. An isolated member sends and
    /// handles no raft messages, and reports that it has no leader.
    pub(crate) fn isolate(&self, is_isolated: bool) {
        self.status.set_isolated(is_isolated);
        self.status.record_leader_change(self.now());
    }

    /// Stops the member because it cannot continue safely. Only the first reason is kept.
    pub fn fail(&self, reason: String) {
        tracing::error!(for_why = false, error = %reason, "stopping this member after a fatal error");
        if self.lifecycle.fail(reason) {
            self.stop();
        }
    }

    /// Returns a guard that stops the member if the current thread or task panics.
    ///
    /// Other threads would otherwise wait forever, or continue from a half-made change. All code within raft, log and
    /// store holds such a guard. A panic in any other task of a connection only ends that connection.
    pub fn guard(&self) -> PanicGuard<'_> {
        PanicGuard(self)
    }

    /// The number of requests that wait for their entries to be applied, or for a leader.
    pub fn pending_proposals(&self) -> usize {
        // Read both counts under raft's lock, so that no request moves from one count to the other in between.
        let raft = self.raft();
        self.shared.expected() + raft.held_requests()
    }

    pub fn history_name(&self) -> Option<kvorum_api::HistoryName> {
        self.raft().consensus().history_name()
    }

    pub fn is_stopping(&self) -> bool {
        self.lifecycle.is_stopping()
    }

    /// Tells all threads of the member to end, and does not wait for them.
    pub fn stop(&self) {
        self.lifecycle.begin_stop();
        self.clock.write_wanted.set();
        self.clock.tick.set();
        self.clock.apply_wanted.set();
        self.backend.wake();
        self.lifecycle.notify_stop();
    }
}

fn store_memory(reader: &Reader, file_bytes: u64) -> StoreMemory {
    let kvorum_store::Resident { index_bytes, lingering_bytes, value_bytes } = reader.resident();
    StoreMemory { index_bytes, lingering_bytes, value_bytes, file_bytes }
}
