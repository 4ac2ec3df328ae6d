//! The connection pool: one task per endpoint keeps it connected, and each call uses the least busy healthy connection.
//! A member that is down, silent or without a leader is avoided, and tried again later. An endpoint that belongs to
//! a different cluster from the other endpoints is not used ([`super::clusters`]). The pool never retries a call.

use std::future::Future;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use kvorum_net::failure::{ConnectionFailure, FailureKind};
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::{Instant, timeout};

use super::clusters::{Choice, Membership, choose, cluster_of};
use super::endpoint::Endpoint;
use super::http2::HttpConnection;
use super::keepalive::{PingReason, SILENCE_TIMEOUT};
use super::tickets::Tickets;
use super::{BoxFuture, CallHead, Failure, ReceiveHalf, SendHalf, Sent, Transport};
use crate::addresses::without_password;
use crate::backoff::{Backoff, jittered_by, random};
use crate::budget::{Budget, Priority};
use crate::config::{Config, Credentials};
use crate::debug::debug_fields;
use crate::error::{Code, Error, EtcdError};
use crate::{method, runtime};

/// Upper bound for the timeout of one connection attempt, so that an address that swallows packets is tried again even
/// with a long dial timeout. The value is gRPC's default (`minConnectTimeout`).
const CONNECT_ATTEMPT_MAX: Duration = Duration::from_secs(20);

/// A waiting call pings its member after this time without a received byte.
const PING_AFTER: Duration = Duration::from_millis(400);

/// Timeout for asking a member for its cluster id. A member that does not answer is used anyway.
const CLUSTER_QUERY_TIMEOUT: Duration = Duration::from_secs(1);

/// How long the first calls wait for more endpoints to report their cluster id, until there is a majority.
const CLUSTER_CHOICE_WAIT: Duration = Duration::from_millis(500);

/// How long a disconnected endpoint still counts for its cluster when the pool chooses a cluster. This is longer than a
/// member's restart takes.
const CLUSTER_MEMORY: Duration = Duration::from_secs(30);

/// The reason given for an endpoint that neither refuses a connection nor answers.
const NO_ANSWER: &str = "no answer: the member is starting (it waits for a leader), has no connections left, hangs, or \
    cannot be reached; see its log";

/// The transport over HTTP/2.
#[derive(Clone)]
pub struct Http2(Arc<Pool>);

debug_fields!(Http2);

struct Pool {
    config: Config,
    /// Runs the connections, whichever runtime changes the endpoints.
    runtime: tokio::runtime::Handle,
    budget: Arc<Budget>,
    slots: RwLock<Vec<Arc<Slot>>>,
    next: AtomicUsize,
    chosen: Mutex<Chosen>,
    /// Changes with every new connection, to wake calls that wait for one.
    arrivals: watch::Sender<u64>,
    /// Why the tasks that keep endpoints connected have stopped, if they have.
    stopped: OnceLock<&'static str>,
}

/// Which cluster the calls go to.
struct Chosen {
    choice: Choice,
    /// The cluster that was last chosen.
    in_use: Option<u64>,
    /// Until when the choice waits for endpoints that have not reported their cluster yet.
    wait_until: Instant,
}

/// One endpoint and its connection.
struct Slot {
    endpoint: Arc<Endpoint>,
    state: Mutex<SlotState>,
    /// The task that keeps the endpoint connected.
    connector: Mutex<Option<AbortHandle>>,
    /// Whether the latest call on this endpoint is still open, or was dropped by its caller before it ended.
    is_awaited: AtomicBool,
}

#[derive(Default)]
struct SlotState {
    /// The open connection, whatever cluster it leads to.
    connection: Option<Arc<HttpConnection>>,
    /// A clone of `connection` if calls may use it; None while the choice of the cluster forbids that.
    usable: Option<Arc<HttpConnection>>,
    membership: Membership,
    is_excluded: bool,
    lost_at: Option<Instant>,
    trouble: Option<ConnectionFailure>,
}

impl Slot {
    /// Allows or forbids calls on the connection, depending on the chosen cluster.
    fn apply(&self, choice: Choice) {
        let mut state = self.state.lock();
        let excluded = choice.excludes(state.membership);
        if excluded && !state.is_excluded {
            let (Choice::One(ours), Membership::Cluster(theirs)) = (choice, state.membership) else { return };
            tracing::warn!(
                endpoint = %self.endpoint.name(),
                cluster_id = %format_args!("{theirs:x}"),
                chosen_cluster_id = %format_args!("{ours:x}"),
                "an endpoint belongs to a different cluster from the other endpoints and is not used; correct the list \
                 of endpoints, or start that member with its own data"
            );
        }

        state.is_excluded = excluded;
        let is_open = !excluded && !matches!(choice, Choice::Undecided | Choice::Tied);
        let before = state.usable.take();
        state.usable = state.connection.clone().filter(|_| is_open);
        if excluded && let Some(connection) = before {
            // Close the connection, or its open streams would keep delivering answers of the other cluster.
            connection.abandon();
        }
    }

    /// Stores a new connection.
    fn set_connected(&self, connection: Arc<HttpConnection>, membership: Membership) {
        let mut state = self.state.lock();
        state.connection = Some(connection);
        state.membership = membership;
        state.trouble = None;
        state.lost_at = None;
    }

    /// Records why there is no connection. Returns true if the endpoint's cluster has thereby become unknown, so that
    /// the pool must choose its cluster again.
    fn set_disconnected(&self, trouble: ConnectionFailure) -> bool {
        let mut state = self.state.lock();
        state.connection = None;
        state.usable = None;
        state.trouble = Some(trouble);
        let lost_at = *state.lost_at.get_or_insert_with(Instant::now);
        let lost_cluster = match state.membership {
            Membership::Connecting => true,
            Membership::Cluster(_) => lost_at.elapsed() > CLUSTER_MEMORY,
            Membership::Unknown => false,
        };
        if lost_cluster {
            state.membership = Membership::Unknown;
        }
        lost_cluster
    }

    fn knows_cluster(&self) -> bool {
        matches!(self.state.lock().membership, Membership::Cluster(_))
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        if let Some(connector) = self.connector.get_mut() {
            connector.abort();
        }
    }
}

impl Http2 {
    /// Why the last connection to the first endpoint has failed, for `kvorumctl why`.
    #[doc(hidden)]
    #[must_use]
    pub fn failure(&self) -> Option<ConnectionFailure> {
        self.0.slots.read().first()?.state.lock().trouble.clone()
    }

    /// Starts to connect to every endpoint of the configuration.
    ///
    /// # Errors
    /// Fails if there is no endpoint, if one is invalid, or outside of a tokio runtime.
    pub fn start(config: &Config) -> Result<Self, Error> {
        runtime::check()?;
        let pool = Pool {
            config: config.clone(),
            runtime: tokio::runtime::Handle::current(),
            budget: Arc::new(Budget::new()),
            slots: RwLock::default(),
            next: AtomicUsize::new(usize::try_from(random() >> 40).unwrap_or(0)),
            chosen: Mutex::new(Chosen { choice: Choice::Any, in_use: None, wait_until: Instant::now() }),
            arrivals: watch::Sender::new(0),
            stopped: OnceLock::new(),
        };
        let transport = Self(Arc::new(pool));
        transport.set_endpoints(&config.endpoints)?;
        Ok(transport)
    }

    /// The retry budget, on which the pool draws when it reconnects after a timeout.
    pub(crate) fn budget(&self) -> Arc<Budget> {
        Arc::clone(&self.0.budget)
    }

    /// Waits for a connection that can take the call.
    pub(crate) async fn member_for(&self, head: &CallHead) -> Result<Member, Failure> {
        self.0.member_for(head).await
    }

    /// Another member that takes tickets and answers pings, unless the call names its endpoint.
    pub(crate) fn other_member(&self, head: &CallHead, member: &Member) -> Option<Member> {
        let now = Instant::now();
        let is_other = |connection: &Arc<HttpConnection>| {
            !Arc::ptr_eq(connection, &member.connection)
                && connection.tickets().are_taken()
                && !connection.is_silent(now)
        };
        let (slot, connection) = self.0.pick_among(|connection| head.endpoint.is_none() && is_other(connection))?;
        Some(Member { slot: Some(slot), connection })
    }

    /// Makes a unary call at `member`. A failure comes with whether it is final, if a member has said that.
    pub(crate) async fn unary_at(
        &self,
        member: &Member,
        head: CallHead,
        message: Bytes,
    ) -> Result<Bytes, (Failure, Option<bool>)> {
        let mut is_final = None;
        let call = member.connection.unary_with_ticket(&head, message, &mut is_final);
        let answer = self.0.run(member, &head, call).await.map_err(|failure| (failure, is_final))?;
        if let Some(slot) = member.slot.as_ref().filter(|_| head.endpoint.is_none()) {
            self.0.check(slot, &answer).map_err(|failure| (failure, None))?;
        }
        Ok(answer)
    }
}

/// The connection that was chosen for a call.
#[derive(Clone)]
pub(crate) struct Member {
    /// `None` if the call names an endpoint that the pool does not have.
    slot: Option<Arc<Slot>>,
    connection: Arc<HttpConnection>,
}

impl Member {
    pub(crate) fn tickets(&self) -> &Tickets {
        self.connection.tickets()
    }

    pub(crate) fn last_received(&self) -> Instant {
        self.connection.last_received()
    }

    /// Makes a call that says nothing about how the pool should treat this member.
    pub(crate) async fn ask(&self, head: &CallHead, message: Bytes) -> Result<Bytes, Failure> {
        self.connection.unary(head, message).await
    }

    /// Fetches a new floor if this connection's is old. Returns the member, or `None` if the fetch fails.
    pub(crate) async fn with_recent_floor(self) -> Option<Self> {
        let has_floor = self.tickets().fetch_floor(self.connection.probe_ticket_route()).await;
        has_floor.then_some(self)
    }

    /// Records that another member has answered a call for which this one is late.
    pub(crate) fn record_outrun(&self) {
        self.tickets().set_outrun(true);
        self.connection.avoid();
    }
}

impl Pool {
    fn pick(&self) -> Option<(Arc<Slot>, Arc<HttpConnection>)> {
        self.pick_among(|_| true)
    }

    /// Picks the best endpoint that `is_allowed`: one that answers pings, among these one that is not avoided or whose
    /// avoidance ends first, then the one with the fewest overdue calls, and then with the fewest waiting calls. So a
    /// slow member holds up only its share of a program's tasks. Equal endpoints take turns. None if none is usable.
    fn pick_among(
        &self,
        is_allowed: impl Fn(&Arc<HttpConnection>) -> bool,
    ) -> Option<(Arc<Slot>, Arc<HttpConnection>)> {
        let slots = self.slots.read();
        let first = self.next.fetch_add(1, Ordering::Relaxed);
        let now = Instant::now();
        let mut best = None;
        for offset in 0..slots.len() {
            let slot = &slots[first.wrapping_add(offset) % slots.len()];
            let state = slot.state.lock();
            let usable = state.usable.as_ref().filter(|connection| connection.is_usable() && is_allowed(connection));
            let Some(connection) = usable else { continue };
            let lacks_pong = connection.is_silent(now) || connection.is_stalled();
            let trouble =
                (lacks_pong, connection.avoided_until(now), connection.overdue_calls(), connection.unary_calls());
            if best.as_ref().is_none_or(|(least, _)| trouble < *least) {
                best = Some((trouble, (Arc::clone(slot), Arc::clone(connection))));
            }
            if trouble == (false, None, 0, 0) {
                break;
            }
        }
        best.map(|(_, picked)| picked)
    }

    /// Waits for a usable connection. Fails if there can never be one: the endpoints belong to different clusters, or
    /// the runtime has ended.
    async fn wait_for_pick(&self) -> Result<(Arc<Slot>, Arc<HttpConnection>), Failure> {
        let mut arrivals = self.arrivals.subscribe();
        loop {
            arrivals.mark_unchanged();
            if let Some(picked) = self.pick() {
                return Ok(picked);
            }
            if self.chosen.lock().choice == Choice::Tied {
                return Err(Failure::new(Code::FailedPrecondition, self.trouble(), Sent::Never));
            }
            if let Some(&reason) = self.stopped.get() {
                return Err(Failure::new(Code::FailedPrecondition, reason, Sent::Never));
            }
            // The sender lives as long as the pool.
            drop(arrivals.changed().await);
        }
    }

    /// Gives new endpoints [`CLUSTER_CHOICE_WAIT`] to report their cluster id, so that the first endpoints to answer do
    /// not choose the cluster alone.
    fn wait_for_clusters(self: &Arc<Self>) {
        self.chosen.lock().wait_until = Instant::now() + CLUSTER_CHOICE_WAIT;
        let pool = Arc::downgrade(self);
        self.runtime.spawn(async move {
            tokio::time::sleep(CLUSTER_CHOICE_WAIT).await;
            if let Some(pool) = pool.upgrade() {
                pool.choose_cluster();
            }
        });
    }

    /// Chooses the cluster again after a change, and wakes calls that wait for a connection.
    fn choose_cluster(&self) {
        let slots = self.slots.read();
        let mut chosen = self.chosen.lock();
        let membership: Vec<Membership> = slots.iter().map(|slot| slot.state.lock().membership).collect();
        chosen.choice = choose(chosen.in_use, &membership, chosen.wait_until <= Instant::now());
        if let Choice::One(cluster_id) = chosen.choice
            && let Some(before) = chosen.in_use.replace(cluster_id).filter(|before| *before != cluster_id)
        {
            tracing::warn!(
                cluster_id = %format_args!("{cluster_id:x}"),
                cluster_id_before = %format_args!("{before:x}"),
                "the endpoints now belong to another cluster; revisions and leases of the previous one are invalid"
            );
        }
        slots.iter().for_each(|slot| slot.apply(chosen.choice));
        self.arrivals.send_modify(|count| *count += 1);
    }

    /// If an endpoint's cluster is not known yet, learns it from this answer, and rejects the answer if it comes from
    /// another cluster than the chosen one.
    fn check(&self, slot: &Slot, answer: &Bytes) -> Result<(), Failure> {
        if slot.knows_cluster() {
            return Ok(());
        }
        let Some(cluster_id) = cluster_of(answer) else { return Ok(()) };
        slot.state.lock().membership = Membership::Cluster(cluster_id);
        self.choose_cluster();
        if !slot.state.lock().is_excluded {
            return Ok(());
        }
        let text = format!("the endpoint belongs to cluster {cluster_id:x}, unlike the other endpoints");
        let endpoint = Some(Arc::clone(slot.endpoint.name()));
        Err(Failure { code: Code::Unavailable, text, sent: Sent::Maybe, endpoint })
    }

    /// The connection for a call: one from the pool, or a new one if the call names an endpoint that the pool does not
    /// have.
    async fn connection_for(&self, head: &CallHead) -> Result<(Option<Arc<Slot>>, Arc<HttpConnection>), Failure> {
        let Some(text) = &head.endpoint else {
            let (slot, connection) = self.wait_for_pick().await?;
            return Ok((Some(slot), connection));
        };
        let name = without_password(text);
        let known = self.slots.read().iter().find(|slot| **slot.endpoint.name() == *name).cloned();
        if let Some(slot) = &known
            && let Some(connection) = slot.state.lock().connection.clone().filter(|connection| connection.is_usable())
        {
            return Ok((known.clone(), connection));
        }

        let failed =
            |code: Code, text: String| Failure { code, text, sent: Sent::Never, endpoint: Some(Arc::from(&*name)) };
        let endpoint = Endpoint::parse(text, self.config.has_tls())
            .map_err(|error| failed(Code::InvalidArgument, error.text().to_owned()))?;
        match open(&Arc::new(endpoint), &self.config).await {
            Ok(connection) => Ok((None, Arc::new(connection))),
            Err(error) => Err(failed(Code::Unavailable, format!("{name}: {error}"))),
        }
    }

    /// Waits for the connection of a call, until the call's deadline.
    async fn member_for(&self, head: &CallHead) -> Result<Member, Failure> {
        let Some(found) = with_deadline(head.deadline, self.connection_for(head)).await else {
            let text = format!("no endpoint is connected ({})", self.trouble());
            return Err(Failure::new(Code::DeadlineExceeded, text, Sent::Never));
        };
        found.map(|(slot, connection)| Member { slot, connection })
    }

    /// Runs a call at `member` until its deadline. If the call fails because of the member's state, the member is
    /// avoided for a while.
    async fn run<T>(
        &self,
        Member { slot, connection }: &Member,
        head: &CallHead,
        call: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        let began = Instant::now();
        let CallHead { deadline, may_move, .. } = *head;
        let is_login = head.path == method::AUTHENTICATE.path;
        // Callers with short timeouts may drop every call before it pings a silent member. So if the previous call has
        // not ended, this call pings at once.
        let was_awaited = slot.as_ref().is_some_and(|slot| slot.is_awaited.swap(true, Ordering::Relaxed));
        if was_awaited && connection.last_received() + PING_AFTER <= began {
            connection.request_ping(PingReason::Overdue);
        }

        let mut call = std::pin::pin!(call);
        let ended = tokio::select! {
            biased;
            outcome = &mut call => Ok(outcome),
            end = self.wait_to_abandon(connection, began, deadline, may_move, is_login) => Err(end),
        };
        if let Some(slot) = &slot {
            slot.is_awaited.store(false, Ordering::Relaxed);
        }

        let outcome = ended.unwrap_or_else(|end| {
            let endpoint = slot.as_ref().map(|slot| Arc::clone(slot.endpoint.name()));
            let (code, text) = match end {
                AbandonReason::DeadlineExceeded => {
                    // The call's timeout may have been short, so do not close the connection, which other calls share.
                    // Send a ping, which closes the connection if it is not answered.
                    let last_received = connection.last_received();
                    if last_received < began && last_received.elapsed() >= PING_AFTER {
                        connection.request_ping(PingReason::TimedOut);
                    }
                    (Code::DeadlineExceeded, "context deadline exceeded")
                }
                AbandonReason::PeerSilent => (Code::Unavailable, "the member is silent"),
            };
            Err(Failure { code, text: text.to_owned(), sent: Sent::Maybe, endpoint })
        });
        if outcome.as_ref().is_err_and(may_another_member_help) {
            connection.avoid();
        }
        outcome
    }

    /// Waits until a call should be abandoned: at its deadline, or, if it may move to another member, when its own
    /// member does not answer a ping. A member that is merely slow answers pings and keeps the call, but other calls
    /// prefer another member while this call is overdue.
    async fn wait_to_abandon(
        &self,
        connection: &HttpConnection,
        began: Instant,
        deadline: Option<Instant>,
        may_move: bool,
        is_login: bool,
    ) -> AbandonReason {
        let by = |time: Instant| deadline.map_or(time, |deadline| deadline.min(time));
        let mut timer = std::pin::pin!(tokio::time::sleep_until(by(began + PING_AFTER)));
        timer.as_mut().await;
        let _overdue = (may_move && began.elapsed() >= PING_AFTER).then(|| connection.begin_overdue_call(is_login));

        let mut reason = PingReason::Overdue;
        loop {
            timer.as_mut().await;
            let now = Instant::now();
            let last_received = connection.last_received();
            if deadline.is_some_and(|deadline| deadline <= now) {
                return AbandonReason::DeadlineExceeded;
            }
            let next = match connection.pinged() {
                Some(pinged) if pinged + SILENCE_TIMEOUT <= now => {
                    let has_better = || self.pick().is_some_and(|(_, other)| !other.is_silent(now));
                    if may_move && connection.is_silent(now) && has_better() {
                        return AbandonReason::PeerSilent;
                    }
                    now + PING_AFTER
                }
                Some(pinged) => pinged + SILENCE_TIMEOUT,
                None if last_received + PING_AFTER <= now => {
                    connection.request_ping(std::mem::replace(&mut reason, PingReason::Repeated));
                    now + SILENCE_TIMEOUT
                }
                None => {
                    connection.request_ping(PingReason::Unanswered);
                    last_received + PING_AFTER
                }
            };
            timer.as_mut().reset(by(next));
        }
    }

    fn trouble(&self) -> String {
        let is_tied = self.chosen.lock().choice == Choice::Tied;
        let slots = self.slots.read();
        let lines = slots.iter().map(|slot| {
            let state = slot.state.lock();
            let trouble = match (&state.trouble, state.membership) {
                (Some(trouble), _) => trouble.to_string(),
                (None, Membership::Cluster(id)) => format!("cluster {id:x}"),
                (None, Membership::Unknown | Membership::Connecting) => "connecting".to_owned(),
            };
            format!("{}: {trouble}", slot.endpoint.name())
        });
        let lines = lines.collect::<Vec<_>>().join("; ");
        if is_tied { format!("the endpoints belong to different clusters: {lines}") } else { lines }
    }
}

/// Why a call is abandoned.
enum AbandonReason {
    /// The call's deadline has passed.
    DeadlineExceeded,
    /// The call's member does not answer pings, and another member is not known to be silent.
    PeerSilent,
}

async fn with_deadline<T>(deadline: Option<Instant>, future: impl Future<Output = T>) -> Option<T> {
    match deadline {
        Some(deadline) => tokio::time::timeout_at(deadline, future).await.ok(),
        None => Some(future.await),
    }
}

/// Whether the failure is due to the member's state, so that another member may succeed.
fn may_another_member_help(failure: &Failure) -> bool {
    [EtcdError::NoLeader, EtcdError::NotSupportedForLearner, EtcdError::Stopped, EtcdError::TimeoutDueToConnectionLost]
        .iter()
        .any(|error| error.text() == failure.text)
        || failure.code == Code::DeadlineExceeded
        || failure.is_sent_on()
}

/// The references that the task that keeps an endpoint connected holds. They are weak, so that dropping the pool ends
/// the task.
struct Connector {
    pool: Weak<Pool>,
    slot: Weak<Slot>,
}

impl Connector {
    /// Returns the pool and the endpoint's slot; None if the endpoint was removed or the pool was dropped.
    fn upgrade(&self) -> Option<(Arc<Pool>, Arc<Slot>)> {
        self.pool.upgrade().zip(self.slot.upgrade())
    }
}

impl Drop for Connector {
    /// If the endpoint is still in use, its task was dropped with the runtime or has panicked. Tell the calls that wait
    /// for a connection, or they would wait in vain.
    fn drop(&mut self) {
        if let Some((pool, _slot)) = self.upgrade() {
            let reason = if std::thread::panicking() { runtime::PANICKED } else { runtime::ENDED };
            pool.stopped.get_or_init(|| reason);
            pool.arrivals.send_modify(|count| *count += 1);
        }
    }
}

/// Makes one attempt to connect.
async fn open(endpoint: &Arc<Endpoint>, config: &Config) -> Result<HttpConnection, ConnectionFailure> {
    let limit = config.dial_timeout.min(CONNECT_ATTEMPT_MAX);
    let opened = timeout(limit, HttpConnection::open(endpoint, config)).await;
    opened.unwrap_or_else(|_| Err(ConnectionFailure::new(FailureKind::TimedOut, NO_ANSWER)))
}

/// Waits until a connection [is stalled](super::keepalive), and opens another one. The stalled connection stays in use
/// until then, and for good if its pong arrives first.
async fn open_replacement(stalled: &HttpConnection, endpoint: &Arc<Endpoint>, config: &Config) -> HttpConnection {
    loop {
        stalled.until_stalled_is(true).await;
        tokio::select! {
            biased;
            () = stalled.until_stalled_is(false) => {}
            opened = open(endpoint, config) => match opened {
                Ok(replacement) => return replacement,
                Err(_) => tokio::time::sleep(jittered_by(config.backoff_max, 0.1)).await,
            },
        }
    }
}

/// Keeps one endpoint connected for as long as it is used.
async fn keep_connected(connector: Connector, endpoint: Arc<Endpoint>, config: Config) {
    let mut backoff = Backoff::new(config.backoff_base, config.backoff_max);
    let (mut replacement, mut was_lost) = (None, false);
    loop {
        let opened = match replacement.take() {
            Some(replacement) => Ok(replacement),
            None => open(&endpoint, &config).await,
        };
        let has_timed_out;
        let trouble = match opened {
            Ok(connection) => {
                let connection = Arc::new(connection);
                let began = Instant::now();
                // Ask for the cluster id only if there are other endpoints to compare it with.
                let is_alone = connector.pool.upgrade().is_none_or(|pool| pool.slots.read().len() < 2);
                let membership = if is_alone { Membership::Unknown } else { query_cluster(&connection, &config).await };
                {
                    let Some((pool, slot)) = connector.upgrade() else { return };
                    slot.set_connected(Arc::clone(&connection), membership);
                    if std::mem::take(&mut was_lost) {
                        tracing::info!(endpoint = %endpoint.name(), "connected to the member again");
                    } else {
                        tracing::debug!(endpoint = %endpoint.name(), "connected");
                    }
                    pool.choose_cluster();
                }
                let probe = || connection.probe_ticket_route();
                tokio::select! {
                    biased;
                    () = connection.retired() => {}
                    never = connection.tickets().keep_route_probed(probe) => match never {},
                    opened = open_replacement(&connection, &endpoint, &config) => {
                        tracing::debug!(endpoint = %endpoint.name(), "a ping is overdue; replacing the connection");
                        replacement = Some(opened);
                        continue;
                    }
                }
                tracing::warn!(endpoint = %endpoint.name(), "the connection to a member is lost; connecting again");
                was_lost = true;
                backoff.reset_if_lasted(began.elapsed());
                has_timed_out = connection.has_timed_out();
                ConnectionFailure::new(FailureKind::Broken, "the connection was lost")
            }
            Err(error) => {
                tracing::debug!(endpoint = %endpoint.name(), %error, "cannot connect");
                has_timed_out = error.kind == FailureKind::TimedOut;
                error
            }
        };

        let budget = {
            let Some((pool, slot)) = connector.upgrade() else { return };
            if slot.set_disconnected(trouble) {
                pool.choose_cluster();
            }
            // Draw on the retry budget only if no endpoint is connected. Otherwise a single unreachable member would
            // use up the budget that requests to the other members need.
            let has_connection = pool.slots.read().iter().any(|slot| slot.state.lock().usable.is_some());
            (has_timed_out && !has_connection).then(|| Arc::clone(&pool.budget))
        };

        // Connecting to a restarting machine times out too, so the budget may delay the next attempt only by the
        // longest backoff.
        let next_attempt = Instant::now() + backoff.pause();
        if let Some(budget) = budget {
            drop(timeout(jittered_by(config.backoff_max, 0.1), budget.draw(Priority::Normal)).await);
        }
        tokio::time::sleep_until(next_attempt).await;
    }
}

/// Asks a member which cluster it belongs to, without logging in. With authentication enabled, MemberList requires a
/// login, but AuthStatus does not. A client with credentials tries AuthStatus first, so that members count no refused
/// call.
async fn query_cluster(connection: &HttpConnection, config: &Config) -> Membership {
    let deadline = Instant::now() + CLUSTER_QUERY_TIMEOUT;
    let mut methods = [method::MEMBER_LIST, method::AUTH_STATUS];
    if !matches!(config.credentials, Credentials::None) {
        methods.reverse();
    }

    for method in methods {
        let path = method.path;
        let call_deadline = Some(deadline);
        let head = CallHead {
            path,
            token: None,
            require_leader: false,
            deadline: call_deadline,
            endpoint: None,
            may_move: false,
        };
        match tokio::time::timeout_at(deadline, connection.unary(&head, Bytes::new())).await {
            Ok(Ok(answer)) => return cluster_of(&answer).map_or(Membership::Unknown, Membership::Cluster),
            // Try the other method. etcd 3.4 does not implement AuthStatus.
            Ok(Err(failure)) if failure.text == EtcdError::UserEmpty.text() || failure.code == Code::Unimplemented => {}
            _ => break,
        }
    }
    Membership::Unknown
}

impl Transport for Http2 {
    fn unary(&self, head: CallHead, message: Bytes) -> BoxFuture<'static, Result<Bytes, Failure>> {
        let pool = self.clone();
        Box::pin(async move {
            let member = pool.member_for(&head).await?;
            pool.unary_at(&member, head, message).await.map_err(|(failure, _)| failure)
        })
    }

    fn stream(&self, head: CallHead) -> BoxFuture<'static, Result<(Box<dyn SendHalf>, Box<dyn ReceiveHalf>), Failure>> {
        let pool = Arc::clone(&self.0);
        Box::pin(async move {
            // If the endpoint turns out to belong to another cluster, the stream ends with its connection.
            let member = pool.member_for(&head).await?;
            pool.run(&member, &head, member.connection.stream(&head)).await
        })
    }

    fn ready(&self) -> BoxFuture<'static, Result<(), Failure>> {
        let pool = Arc::clone(&self.0);
        Box::pin(async move { pool.wait_for_pick().await.map(drop) })
    }

    fn trouble(&self) -> String {
        self.0.trouble()
    }

    fn endpoints(&self) -> Vec<String> {
        self.0.slots.read().iter().map(|slot| slot.endpoint.text().to_owned()).collect()
    }

    fn endpoint_count(&self) -> usize {
        self.0.slots.read().len()
    }

    fn set_endpoints(&self, endpoints: &[String]) -> Result<(), Error> {
        runtime::check()?;
        let pool = &self.0;
        if endpoints.is_empty() {
            return Err(Error::configuration("there is no endpoint"));
        }

        let mut parsed: Vec<Endpoint> = Vec::new();
        for endpoint in Endpoint::parse_all(endpoints, pool.config.has_tls())? {
            if !parsed.iter().any(|other| other.name() == endpoint.name()) {
                parsed.push(endpoint);
            }
        }

        let mut slots = pool.slots.write();
        let old = std::mem::take(&mut *slots);
        let is_kept = |endpoint: &Endpoint| old.iter().any(|slot| slot.endpoint.name() == endpoint.name());
        if parsed.len() > 1 && !parsed.iter().all(is_kept) {
            pool.wait_for_clusters();
        }

        for endpoint in parsed {
            if let Some(kept) = old.iter().find(|slot| slot.endpoint.name() == endpoint.name()) {
                slots.push(Arc::clone(kept));
                continue;
            }
            let endpoint = Arc::new(endpoint);
            let slot = Slot {
                endpoint: Arc::clone(&endpoint),
                state: Mutex::default(),
                connector: Mutex::default(),
                is_awaited: AtomicBool::new(false),
            };
            let slot = Arc::new(slot);
            let connector = Connector { pool: Arc::downgrade(pool), slot: Arc::downgrade(&slot) };
            let work = keep_connected(connector, endpoint, pool.config.clone());
            *slot.connector.lock() = Some(pool.runtime.spawn(work).abort_handle());
            slots.push(slot);
        }

        drop((slots, old));
        pool.choose_cluster();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    /// The address of a server that resets every stream, but lets logins wait.
    async fn start_server() -> String {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        tokio::spawn(async move {
            let mut connection = h2::server::handshake(listener.accept().await.unwrap().0).await.unwrap();
            let mut logins = Vec::new();
            while let Some(Ok((request, mut respond))) = connection.accept().await {
                if request.uri().path() == method::AUTHENTICATE.path {
                    logins.push((request, respond));
                } else {
                    respond.send_reset(h2::Reason::CANCEL);
                }
            }
        });
        address
    }

    #[tokio::test]
    async fn a_member_that_answers_pings_but_no_login_is_avoided() {
        let transport = Http2::start(&Config::new(start_server().await)).unwrap();
        let (_, connection) = transport.0.wait_for_pick().await.unwrap();
        let path = method::AUTHENTICATE.path;
        let head =
            CallHead { path, token: None, require_leader: false, deadline: None, endpoint: None, may_move: true };
        let began = Instant::now();
        let mut login = transport.unary(head, Bytes::new());
        while connection.avoided_until(began).is_none() {
            assert!(began.elapsed() < Duration::from_secs(300), "the member is not avoided");
            timeout(Duration::from_millis(10), &mut login).await.unwrap_err();
        }
    }

    #[tokio::test]
    async fn a_member_that_hangs_is_pinged_although_every_call_is_dropped_early() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let config = Config::new(listener.local_addr().unwrap().to_string());
        let transport = Http2::start(&config.keepalive(Duration::from_secs(3600), Duration::from_secs(3600))).unwrap();
        // It sends its settings, and is never polled.
        let _server = h2::server::handshake(listener.accept().await.unwrap().0).await.unwrap();
        let (_, connection) = transport.0.wait_for_pick().await.unwrap();
        tokio::time::pause();
        let path = method::RANGE.path;
        let head =
            CallHead { path, token: None, require_leader: false, deadline: None, endpoint: None, may_move: true };
        for _ in 0..20 {
            timeout(PING_AFTER / 4, transport.unary(head.clone(), Bytes::new())).await.unwrap_err();
        }
        assert!(connection.is_silent(Instant::now()));
    }

    fn range_head(deadline: Option<Instant>) -> CallHead {
        let path = method::RANGE.path;
        CallHead { path, token: None, require_leader: false, deadline, endpoint: None, may_move: true }
    }

    /// A transport, its connection, and the server's end of it, which answers nothing unless it is polled.
    async fn connect_to_manual_server(
        keepalive_time: Duration,
    ) -> (Http2, Arc<HttpConnection>, h2::server::Connection<tokio::net::TcpStream, Bytes>) {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let config = Config::new(listener.local_addr().unwrap().to_string());
        let transport = Http2::start(&config.keepalive(keepalive_time, Duration::from_secs(3600))).unwrap();
        let server = h2::server::handshake(listener.accept().await.unwrap().0).await.unwrap();
        let (_, connection) = transport.0.wait_for_pick().await.unwrap();
        (transport, connection, server)
    }

    #[tokio::test]
    async fn only_an_unanswered_ping_closes_the_connection_of_a_call_that_timed_out() {
        for keepalive_time in [Duration::ZERO, Duration::from_secs(36_000)] {
            let (transport, connection, _server) = connect_to_manual_server(keepalive_time).await;
            tokio::time::pause();
            tokio::time::sleep(Duration::from_secs(1)).await;
            for limit in [0, 100, 60_000].map(Duration::from_millis) {
                transport.unary(range_head(Some(Instant::now() + limit)), Bytes::new()).await.unwrap_err();
                assert!(connection.is_usable(), "closed by a timeout of {limit:?}");
            }

            timeout(Duration::from_secs(3600), connection.retired()).await.unwrap();
            tokio::time::resume();
        }
    }

    #[tokio::test]
    async fn a_member_that_becomes_silent_right_after_a_ping_is_pinged_again() {
        let (transport, connection, mut server) = connect_to_manual_server(Duration::from_secs(3600)).await;
        connection.request_ping(PingReason::Overdue);
        while connection.pinged().is_none() {
            tokio::task::yield_now().await;
        }
        while connection.pinged().is_some() {
            timeout(Duration::from_millis(10), server.accept()).await.map(drop).unwrap_err();
        }

        tokio::time::pause();
        timeout(PING_AFTER + 2 * SILENCE_TIMEOUT, transport.unary(range_head(None), Bytes::new())).await.unwrap_err();
        assert!(connection.is_silent(Instant::now()));
    }

    #[tokio::test]
    async fn streams_that_nobody_reads_do_not_block_others() {
        const UNREAD_STREAMS: usize = 12;
        let (transport, _, mut server) = connect_to_manual_server(Duration::from_secs(3600)).await;
        let (report_sent, mut sent) = tokio::sync::mpsc::unbounded_channel();
        tokio::spawn(async move {
            while let Some(Ok((request, mut respond))) = server.accept().await {
                let mut body = respond.send_response(http::Response::new(()), false).unwrap();
                let report_sent = report_sent.clone();
                tokio::spawn(async move {
                    // As much as the window of one stream takes. Each five zeros are an empty message.
                    let mut left = 2 * 1024 * 1024;
                    body.reserve_capacity(left);
                    while left > 0 {
                        let capacity = std::future::poll_fn(|context| body.poll_capacity(context)).await;
                        let bytes = capacity.unwrap().unwrap().min(left);
                        body.send_data(vec![0; bytes].into(), false).unwrap();
                        left -= bytes;
                    }
                    report_sent.send((request, body)).unwrap();
                });
            }
        });

        let mut streams = Vec::new();
        for number in 0..UNREAD_STREAMS {
            let stream = transport.stream(range_head(None)).await.unwrap();
            let sent = timeout(Duration::from_secs(60), sent.recv()).await;
            streams.push((stream, sent.unwrap_or_else(|_| panic!("{number} unread streams block the connection"))));
        }
    }

    #[tokio::test]
    async fn connections_over_one_pool_share_its_retry_budget() {
        let config = Config::new([start_server().await]);
        let pool = Http2::start(&config).unwrap();
        let connection = crate::Connection::over(pool.clone(), config.token("of a caller"));
        assert!(Arc::ptr_eq(connection.budget(), &pool.budget()));
    }

    #[test]
    fn endpoints_cannot_be_set_outside_of_a_runtime() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let transport = runtime.block_on(async { Http2::start(&Config::new("unix:unused")).unwrap() });
        let error = transport.set_endpoints(&["unix:other".to_owned()]).unwrap_err();
        assert_eq!(
            (error.kind(), transport.endpoints()),
            (crate::ErrorKind::Configuration, vec!["unix:unused".into()])
        );
    }

    #[tokio::test]
    async fn streams_without_answers_reach_every_member_whatever_other_calls_do() {
        let endpoints = [start_server().await, start_server().await, start_server().await];
        let Http2(pool) = Http2::start(&Config::new(endpoints)).unwrap();
        let is_connected = |_: &u64| pool.slots.read().iter().all(|slot| slot.state.lock().usable.is_some());
        pool.arrivals.subscribe().wait_for(is_connected).await.unwrap();
        tokio::time::pause();
        let path = method::LEASE_KEEP_ALIVE.path;
        let head =
            CallHead { path, token: None, require_leader: false, deadline: None, endpoint: None, may_move: false };
        let mut order = Vec::new();
        for _ in 0..6 {
            // As if other calls had taken their turns.
            pool.next.store(0, Ordering::Relaxed);
            let (slot, connection) = pool.pick().unwrap();
            order.extend(pool.slots.read().iter().position(|other| Arc::ptr_eq(other, &slot)));
            connection.stream(&head).await.unwrap().1.avoid_member();
            tokio::time::advance(Duration::from_millis(10)).await;
        }
        assert_eq!(order, [0, 1, 2, 0, 1, 2]);
    }
}
