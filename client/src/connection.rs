//! What the six API modules share: transport, login, retry rules and timeouts. Every call of the crate goes through
//! [`Connection::call`], [`Connection::download`] or [`Connection::open_stream`]; nothing else retries a call.

mod exactly_once;
mod hedging;

use std::any::Any;
use std::fmt;
use std::sync::{Arc, OnceLock, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _, TryFutureExt as _};
use kvorum_api::etcdserverpb::{MemberListRequest, MemberListResponse, StatusRequest, StatusResponse};
use prost::Message;
use tokio::runtime::Handle;
use tokio::task::{AbortHandle, JoinHandle};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tracing::Instrument;

use self::exactly_once::Write;
use self::hedging::Hedger;
use crate::addresses::IntoAddresses;
use crate::backoff::Backoff;
use crate::budget::{Budget, PROMPT_ANSWER_MIN, Priority};
use crate::config::Config;
use crate::error::{Code, Error, ErrorKind, EtcdError, Result};
use crate::login::{Login, Token, WaitEnd};
use crate::method::{self, Method, Repeat};
use crate::own_requests::OwnRequests;
use crate::runtime;
use crate::transport::{CallHead, Failure, Http2, ReceiveHalf, SendHalf, Sent, Transport};
use crate::watched_members::Monitor;

/// How often one call may log in again. The second login covers users or roles that change between the first login and
/// the call.
const LOGINS_MAX: usize = 2;

/// How often one call may pause, with growing pauses, until a lagging member has applied the last login.
const TOKEN_PAUSES_MAX: usize = 5;

/// Minimum time for one attempt of a call that may be retried. An attempt gets half of the call's remaining time, so
/// that a member that never answers does not use up all of it, but never less than this minimum.
const ATTEMPT_MIN: Duration = Duration::from_millis(500);

/// A request is overdue after a quarter of the configured request timeout, within these bounds.
const OVERDUE_MIN: Duration = Duration::from_millis(50);
const OVERDUE_MAX: Duration = Duration::from_secs(1);

/// Timeout of one automatic update of the endpoints (clientv3's `autoSync`).
const SYNC_TIMEOUT: Duration = Duration::from_secs(5);

/// The oldest minor version of etcd 3 that [`Config::reject_old_cluster`] accepts: the one before the version of our
/// API.
const OLDEST_MINOR: u64 = 6;

/// Hint added to etcd's error "user name is empty".
const NO_USER: &str = "authentication is on, and this client has no user";

/// A connection to a cluster. Cheap to clone. A [`crate::Client`] bundles all API modules over one connection; each
/// module can also be created on its own.
///
/// It reconnects automatically and balances calls over the healthy members.
///
/// | calls | are retried after |
/// |---|---|
/// | Range, Lease calls, MemberList, Alarm, Status, Hash, HashKV, MoveLeader, AuthStatus, UserGet, UserList, RoleGet, RoleList | any transient failure (code `Unavailable`), or when the member is silent |
/// | Put, DeleteRange, Txn, LeaseGrant and LeaseRevoke, if the server is Kvorum 0.4 or later | any transient failure, or when the member is late. The cluster executes the write only once |
/// | Put, DeleteRange and Txn with other servers; Compact, member changes, Defragment, Downgrade, changes of users and roles | failures that prove that the call was not executed |
/// | any of them | a stale token, after a new login: the server did not execute it |
///
/// "Not executed" means: it was not sent, the server said so in HTTP/2 (a refused stream), or the member had no leader
/// and refused it.
///
/// After a restore from a snapshot, etcd neither accepts nor rejects an old token: it lets the call wait. So if
/// requests have waited for a second, the client probes whether the cluster answers without the token but not with it,
/// and only then logs in again. Calls that were sent with the old token may time out.
///
/// A slow cluster gets few further requests. Probes, further logins, repeated reads and replacement streams share one
/// retry budget. Once the budget is used up, the pauses between these requests double up to about 8 s, until answers
/// are prompt again.
#[derive(Clone)]
pub struct Connection {
    inner: Arc<Inner>,
    timeout: Duration,
    endpoint: Option<Arc<str>>,
}

impl fmt::Debug for Connection {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut connection = formatter.debug_struct("Connection");
        connection.field("config", &self.inner.config).field("timeout", &self.timeout).finish_non_exhaustive()
    }
}

/// The state shared by all clones of a connection. Background tasks hold only weak references to it.
pub(crate) struct Inner {
    transport: Arc<dyn Transport>,
    /// The same transport, unless the program has brought its own.
    pool: Option<Http2>,
    budget: Arc<Budget>,
    own_requests: Arc<OwnRequests>,
    login: Login,
    config: Config,
    syncer: parking_lot::Mutex<Option<AbortHandle>>,
    watch_monitor: parking_lot::Mutex<Weak<Monitor>>,
    /// The runtime on which the client's background tasks run; see [`Connection::runtime`].
    runtime: OnceLock<Handle>,
}

impl Drop for Inner {
    fn drop(&mut self) {
        if let Some(syncer) = self.syncer.get_mut() {
            syncer.abort();
        }
    }
}

impl Connection {
    /// Connects, waits until one endpoint answers, and logs in ([`Self::log_in`]).
    ///
    /// # Errors
    /// Fails if the configuration is invalid, outside of a tokio runtime, or if no endpoint answers within the dial
    /// timeout; the text gives the reason for each. Also fails if the server rejects the user or requires one.
    pub async fn open(config: Config) -> Result<Self> {
        let connection = Self::lazy(config)?;
        let deadline = deadline_after(connection.inner.config.dial_timeout);
        connection.ready().await?;
        connection.with_timeout(deadline.saturating_duration_since(Instant::now())).log_in().await?;
        if connection.inner.config.reject_old_cluster {
            let dial_timeout = connection.inner.config.dial_timeout;
            connection.with_timeout(dial_timeout).reject_old_version().await?;
        }
        Ok(connection)
    }

    /// Connects in the background and returns at once. Calls wait for a connection within their timeout.
    ///
    /// # Errors
    /// Fails if the configuration is invalid, or outside of a tokio runtime.
    pub fn lazy(config: Config) -> Result<Self> {
        let transport = Http2::start(&config)?;
        let connection = Self::over(transport, config);
        connection.inner.runtime.get_or_init(Handle::current);
        Ok(connection)
    }

    /// Uses your own transport. Ignores the configured endpoints, keepalive, TLS, `max_receive_bytes` and
    /// `reject_old_cluster`.
    ///
    /// # Panics
    /// Outside of a tokio runtime, if [`Config::auto_sync`] is on.
    pub fn over(transport: impl Transport, config: Config) -> Self {
        // All connections over one pool share its retry budget. The gRPC proxy makes one for each call with a token.
        let budget = (&transport as &dyn Any).downcast_ref().map_or_else(|| Arc::new(Budget::new()), Http2::budget);
        Self::with_budget(transport, budget, config)
    }

    fn with_budget<T: Transport>(transport: T, budget: Arc<Budget>, config: Config) -> Self {
        let pool = (&transport as &dyn Any).downcast_ref::<Http2>().cloned();
        let transport: Arc<dyn Transport> = Arc::new(transport);
        let own_requests = Arc::new(OwnRequests::new(&config, Arc::clone(&transport), Arc::clone(&budget)));
        let inner = Inner {
            login: Login::new(&config, Arc::clone(&own_requests)),
            own_requests,
            transport,
            pool,
            budget,
            syncer: parking_lot::Mutex::default(),
            watch_monitor: parking_lot::Mutex::default(),
            runtime: OnceLock::new(),
            config,
        };

        let timeout = inner.config.request_timeout;
        let connection = Self { inner: Arc::new(inner), timeout, endpoint: None };
        if let Some(interval) = connection.inner.config.auto_sync {
            let syncer = connection.spawn(keep_synced(Arc::downgrade(&connection.inner), interval));
            *connection.inner.syncer.lock() = Some(syncer.abort_handle());
        }
        connection
    }

    /// Waits until an endpoint is connected.
    ///
    /// # Errors
    /// Fails if none is connected within the dial timeout.
    pub async fn ready(&self) -> Result<()> {
        let dial_timeout = self.inner.config.dial_timeout;
        runtime::check()?;
        match timeout(dial_timeout, self.inner.transport.ready()).await {
            Ok(ready) => ready.map_err(Error::from),
            Err(_) => {
                let trouble = self.inner.transport.trouble();
                let text = format!("no endpoint answered within {dial_timeout:?} ({trouble})");
                Err(Error::deadline(text, Sent::Never))
            }
        }
    }

    /// Logs in now instead of with the first call, so that a wrong password is reported at once. Without a user, checks
    /// whether the server requires one; etcd 3.4 does not report this before the first real call. [`Self::open`] calls
    /// this function.
    ///
    /// # Errors
    /// [`EtcdError::AuthFailed`], [`EtcdError::UserEmpty`], and the other errors of a login.
    pub async fn log_in(&self) -> Result<()> {
        if !self.inner.login.is_anonymous() {
            return self.token(Some(deadline_after(self.timeout))).await.map(drop);
        }
        let request = MemberListRequest { linearizable: false };
        let answer: Result<MemberListResponse> = self.call(method::MEMBER_LIST.without_leader(), &request).await;
        match answer {
            Err(error) if error.is(EtcdError::UserEmpty) => Err(error),
            // Ignore other failures: they do not show whether a user is required, and may be over by the next call.
            _ => Ok(()),
        }
    }

    /// Replaces the user and password of this connection, and of all clients, watches and leases that share it. It
    /// sends nothing: the next login uses them.
    ///
    /// For the same user, the token stays in use until the server rejects it, and logins fall back on the previous
    /// password until the server has accepted the new one. So to rotate a password, call this function first, and then
    /// [`crate::Auth::change_password`]; open watches and leases continue.
    ///
    /// For another user, all later calls and new watches log in as that user; [`Self::log_in`] does so at once. Open
    /// watches and leases act as the former user until their stream is replaced.
    #[doc(alias = "update_user", alias = "set_password")]
    pub fn set_user(&self, name: impl Into<String>, password: impl Into<String>) {
        self.inner.login.set_user(name.into(), password.into());
    }

    /// Fails unless some endpoint runs at least version 3.[`OLDEST_MINOR`] (clientv3's `checkVersion`). All endpoints
    /// are queried at the same time, so that an endpoint that never answers does not delay the rest.
    async fn reject_old_version(&self) -> Result<()> {
        let ask = async |asked: Self| -> Result<StatusResponse> { asked.call(method::STATUS, &StatusRequest {}).await };
        let endpoints = self.endpoints();
        let mut asked: FuturesUnordered<_> =
            endpoints.iter().map(|endpoint| ask(self.with_endpoint(endpoint))).collect();

        let mut newest = None;
        let mut failure = None;
        while let Some(answer) = asked.next().await {
            match answer {
                Ok(status) => newest = newest.max(version(&status.version)),
                Err(error) => failure = Some(error),
            }
            if newest.is_some_and(|found| found >= (3, OLDEST_MINOR)) {
                return Ok(());
            }
        }

        match (newest, failure) {
            (Some((major, minor)), _) => Err(Error::configuration(format!(
                "the cluster runs version {major}.{minor}, but `reject_old_cluster` requires at least 3.{OLDEST_MINOR}"
            ))),
            (None, Some(error)) => Err(error),
            (None, None) => Err(Error::configuration("no endpoint reported a valid version")),
        }
    }

    /// The same connection with another timeout for each call.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self { timeout, ..self.clone() }
    }

    /// The same connection, but all calls go to this endpoint only.
    #[must_use]
    pub fn with_endpoint(&self, endpoint: &str) -> Self {
        Self { endpoint: Some(endpoint.into()), ..self.clone() }
    }

    /// Whether all calls go to a single endpoint.
    pub(crate) fn has_fixed_endpoint(&self) -> bool {
        self.endpoint.is_some()
    }

    /// The timeout of a call.
    #[must_use]
    pub fn timeout(&self) -> Duration {
        self.timeout
    }

    /// The endpoints in use.
    #[must_use]
    pub fn endpoints(&self) -> Vec<String> {
        self.inner.transport.endpoints()
    }

    /// Replaces the endpoints.
    ///
    /// # Errors
    /// Fails if one of them is invalid, or outside of a tokio runtime; nothing changes then.
    pub fn set_endpoints<M>(&self, endpoints: impl IntoAddresses<M>) -> Result<()> {
        self.inner.transport.set_endpoints(&endpoints.into_addresses())
    }

    /// Replaces the endpoints with the client URLs of the started voting members; see
    /// [`crate::Cluster::sync_endpoints`].
    pub(crate) async fn sync_endpoints(&self) -> Result<()> {
        let list: MemberListResponse =
            self.call(method::MEMBER_LIST, &MemberListRequest { linearizable: true }).await?;
        let started = list.members.into_iter().filter(|member| !member.name.is_empty() && !member.is_learner);
        let endpoints = self.followed(started.flat_map(|member| member.client_urls));
        if endpoints.is_empty() { Ok(()) } else { self.set_endpoints(endpoints) }
    }

    /// Those of the URLs that members advertise which this connection [may use](crate::transport::may_follow).
    pub(crate) fn followed(&self, advertised: impl Iterator<Item = String>) -> Vec<String> {
        let endpoints = self.endpoints();
        advertised.filter(|url| crate::transport::may_follow(&endpoints, self.inner.config.has_tls(), url)).collect()
    }

    /// The runtime for the client's background tasks: the one in which the client was created. A connection over a
    /// custom transport may be created outside of any runtime; it uses the runtime that starts its first task.
    pub(crate) fn runtime(&self) -> &Handle {
        self.inner.runtime.get_or_init(Handle::current)
    }

    /// Starts background work on the client's runtime, not on the caller's, which may be busy or may end earlier.
    pub(crate) fn spawn<T: Send + 'static>(&self, work: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
        self.runtime().spawn(work)
    }

    pub(crate) fn backoff(&self) -> Backoff {
        Backoff::new(self.inner.config.backoff_base, self.inner.config.backoff_max)
    }

    /// The retry budget for all requests that the client sends because an answer is late. Prompt answers to calls
    /// refill it.
    pub(crate) fn budget(&self) -> &Arc<Budget> {
        &self.inner.budget
    }

    /// The monitor that probes the members that serve watches. The reference is dead while no watch stream is probed.
    pub(crate) fn watch_monitor(&self) -> &parking_lot::Mutex<Weak<Monitor>> {
        &self.inner.watch_monitor
    }

    /// Whether a call would go on at once instead of waiting for a connection: an endpoint is connected, or the
    /// transport has failed for good.
    fn is_connected(&self) -> bool {
        self.inner.transport.ready().now_or_never().is_some()
    }

    /// The metadata of a call that has no deadline, and does not move to another member.
    fn head(&self, method: Method, token: &Token) -> CallHead {
        CallHead {
            path: method.path,
            token: token.text.clone(),
            require_leader: method.needs_leader && self.inner.config.require_leader,
            deadline: None,
            endpoint: self.endpoint.clone(),
            may_move: false,
        }
    }

    /// A unary call: one request, one answer. Retried until the timeout, as the method's rule allows.
    pub(crate) async fn call<Q: Message, A: Message + Default>(&self, method: Method, request: &Q) -> Result<A> {
        let deadline = deadline_after(self.timeout);
        self.check_size(request.encoded_len())?;
        let message = bytes::Bytes::from(request.encode_to_vec());
        // Keys and values are user data and stay out of the span.
        let span = tracing::debug_span!(
            "call",
            path = method.path,
            otel.name = method.path.trim_start_matches('/'),
            otel.kind = "client"
        );
        let answer = self.exchange(method, message, deadline).instrument(span).await?;
        A::decode(answer).map_err(|error| Error::protocol(format!("{}: {error}", method.path)))
    }

    /// Refuses a request that is larger than [`Config::max_send_bytes`].
    pub(crate) fn check_size(&self, size: usize) -> Result<()> {
        let max = self.inner.config.max_send_bytes;
        if size <= max {
            return Ok(());
        }
        let text = format!("trying to send message larger than max ({size} vs. {max})");
        Err(Error::new(ErrorKind::TooLarge, Code::ResourceExhausted, text))
    }

    /// Sends an encoded request, with the retries of its method, and returns the encoded answer.
    pub(crate) async fn exchange(
        &self,
        method: Method,
        message: bytes::Bytes,
        deadline: Instant,
    ) -> Result<bytes::Bytes> {
        runtime::check()?;
        let mut attempts = CallAttempts::new(self, method, deadline);
        let hedger = self.inner.pool.as_ref().map(|pool| Hedger { pool, budget: self.budget() });
        let mut write = hedger.and_then(|hedger| Write::new(hedger, method, &message));
        loop {
            let began = Instant::now();
            let outcome = match attempts.token().await {
                Ok(token) => {
                    let head = attempts.head(&token);
                    let answer = match (&mut write, hedger.filter(|_| head.may_move)) {
                        (Some(write), _) => write.attempt(head).boxed().left_future(),
                        (None, Some(hedger)) => hedger.read(head, &message).boxed().left_future(),
                        _ => self.inner.transport.unary(head, message.clone()).map_err(classify).right_future(),
                    };
                    let answer = self.wait_for_answer(method, &token, answer);
                    attempts.wait_or_move(answer).await.map_err(|error| (error, Some(token)))
                }
                Err(error) => Err((error, None)),
            };
            let (error, token) = match outcome {
                Ok(answer) => {
                    self.inner.budget.record_call(began);
                    return Ok(answer);
                }
                Err(failed) => failed,
            };

            if let Some(write) = write.as_ref().filter(|_| method.repeat == Repeat::WhenNotExecuted) {
                (attempts.has_ticket_in_doubt, attempts.maybe_applied) = (write.is_in_doubt(), write.is_in_doubt());
            }
            if let Err(error) = attempts.wait_or_fail(error, token.as_ref()).await {
                return Err(write.and_then(|write| write.into_doubt(deadline)).unwrap_or(error));
            }
        }
    }

    /// Sends a request to one endpoint with the given token, for background work: it neither retries nor logs in.
    pub(crate) async fn call_once_at<Q: Message, A: Message + Default>(
        &self,
        endpoint: &str,
        method: Method,
        request: &Q,
        token: &Token,
    ) -> Result<A> {
        let began = Instant::now();
        let deadline = Some(deadline_after(self.timeout));
        let head = CallHead { deadline, endpoint: Some(endpoint.into()), ..self.head(method, token) };

        let answer = self.inner.transport.unary(head, request.encode_to_vec().into()).await.map_err(classify)?;
        self.inner.budget.record_call(began);
        A::decode(answer).map_err(|error| Error::protocol(format!("{}: {error}", method.path)))
    }

    /// Opens a stream without retrying. Waits for a connection until `deadline`, or without limit.
    pub(crate) async fn open_stream(&self, method: Method, deadline: Option<Instant>) -> Result<(Stream, Token)> {
        let token = self.token(deadline).await?;
        let head = self.head(method, &token);

        let opening = self.inner.transport.stream(head);
        let opened = match deadline {
            Some(deadline) => timeout_at(deadline, opening).await.map_err(|_| {
                let trouble = self.inner.transport.trouble();
                Error::deadline(format!("no endpoint is connected ({trouble})"), Sent::Never)
            })?,
            None => opening.await,
        };
        let (send, receive) = opened.map_err(classify)?;
        Ok((Stream { send, receive, undecodable: None }, token))
    }

    /// A server-streaming call: one request, many answers. Retried as the method's rule allows until the first answer,
    /// never after it.
    pub(crate) async fn download<Q: Message, A: Message + Default>(
        &self,
        method: Method,
        request: &Q,
    ) -> Result<(Stream, Option<A>)> {
        runtime::check()?;
        let deadline = deadline_after(self.timeout);
        let mut attempts = CallAttempts::new(self, method, deadline);
        let is_keep_alive = method.path == method::LEASE_KEEP_ALIVE.path;
        loop {
            let (error, token) = match self.open_stream(method, Some(deadline)).await {
                Ok((mut stream, token)) => {
                    stream.send(request)?;
                    // etcd's gRPC proxy cancels a keep-alive whose requests have ended.
                    if !is_keep_alive {
                        stream.send.close();
                    }
                    let first = timeout_at(deadline, self.wait_for_answer(method, &token, stream.receive()));
                    let first = first.unwrap_or_else(|_| Err(Error::unanswered()));
                    // Only a keep-alive moves to another member when its answer is late. The first part of a range or
                    // snapshot may take long on any member.
                    let error = match if is_keep_alive { attempts.wait_or_move(first).await } else { first.await } {
                        Ok(first) => return Ok((stream, first)),
                        Err(error) => error,
                    };
                    if error.code() == Code::DeadlineExceeded {
                        stream.receive.avoid_member();
                    }
                    (error, Some(token))
                }
                Err(error) => (error, None),
            };
            attempts.wait_or_fail(error, token.as_ref()).await?;
        }
    }

    /// How long a request may be without an answer before it is overdue. The time does not depend on the caller's own
    /// timeout, because an overdue request leads to checking the token or replacing a stream, which all callers share.
    pub(crate) fn overdue_after(&self) -> Duration {
        (self.inner.config.request_timeout / 4).clamp(OVERDUE_MIN, OVERDUE_MAX)
    }

    /// Waits for the answer to a request, and has its token checked if the answer is overdue.
    async fn wait_for_answer<T>(
        &self,
        method: Method,
        token: &Token,
        answer: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let Some(mut wait) = self.inner.login.begin_wait(token) else { return answer.await };
        let mut answer = std::pin::pin!(answer);

        let until_overdue = self.overdue_after().saturating_sub(wait.earlier_wait);
        let outcome = match timeout(until_overdue, &mut answer).await {
            Ok(outcome) => outcome,
            Err(_) => {
                wait.set_overdue();
                self.check_token(token);
                answer.await
            }
        };

        match &outcome {
            Ok(_) if method.verifies_token() => wait.end = Some(WaitEnd::TokenAccepted),
            Err(error) if error.code() == Code::DeadlineExceeded => {}
            _ => wait.end = Some(WaitEnd::Answered),
        }
        outcome
    }

    /// Finds out in the background whether the cluster hangs on the token of an overdue request. If it does, the token
    /// is marked as stale, so that the next request logs in again.
    pub(crate) fn check_token(&self, token: &Token) {
        self.inner.login.check_token(token, self.overdue_after(), self.runtime());
    }

    /// Waits until an overdue stream should be replaced, after `tried` streams have been silent for `interval` each.
    /// While there are untried members, a replacement only draws on the retry budget. Once all were tried, the whole
    /// cluster may be slow, so a member must first answer a health check.
    pub(crate) async fn wait_to_replace_stream(self, tried: usize, interval: Duration, priority: Priority) {
        // A custom transport may not expect health checks. It gets them only where they also prevent costly logins.
        let may_check = self.inner.pool.is_some() || self.inner.login.can_refresh();
        if !may_check || (self.endpoint.is_none() && tried < self.inner.transport.endpoint_count()) {
            self.inner.budget.draw(priority).await;
        } else {
            self.inner.own_requests.wait_until_responsive(self.endpoint.clone(), interval, priority).await;
        }
    }

    pub(crate) fn login(&self) -> &Login {
        &self.inner.login
    }

    /// Marks a token as stale after the server rejected it.
    pub(crate) fn invalidate(&self, token: &Token) {
        self.inner.login.invalidate(token);
    }

    /// Whether an error means that the same request may succeed after a new login. For a client that is identified by
    /// its certificate, "old auth revision" counts too, although no login is needed: users or roles changed while the
    /// request was in flight, so it was not executed and can be sent again.
    pub(crate) fn login_may_help(&self, error: &Error) -> bool {
        let login = &self.inner.login;
        (error.is_stale_login() && login.can_refresh())
            || (error.is(EtcdError::UserEmpty) && login.has_password())
            || (error.is(EtcdError::AuthOldRevision) && login.is_anonymous())
    }

    /// Adds a hint to etcd's error for a missing user.
    pub(crate) fn explain(&self, error: Error) -> Error {
        let has_no_user = error.is(EtcdError::UserEmpty) && self.inner.login.is_anonymous();
        if has_no_user { error.with_hint(NO_USER) } else { error }
    }

    /// The token to use. Waits for a login until `deadline`, or without limit; the login itself continues after that.
    async fn token(&self, deadline: Option<Instant>) -> Result<Token> {
        if let Some(token) = self.inner.login.valid_token() {
            return Ok(token);
        }
        runtime::check()?;

        let mut last_failure = None;
        let token = self.inner.login.wait_for_token(&self.endpoint, self.runtime(), &mut last_failure);
        let Some(deadline) = deadline else { return token.await };
        let outcome = timeout_at(deadline, token).await;
        outcome.unwrap_or_else(|_| Err(self.login_timeout(last_failure)))
    }

    /// The error of a call whose time has run out while it waited for a login.
    fn login_timeout(&self, last_failure: Option<Error>) -> Error {
        if self.endpoint.is_none() && !self.is_connected() {
            let trouble = self.inner.transport.trouble();
            return Error::deadline(format!("login: no endpoint is connected ({trouble})"), Sent::Never);
        }
        last_failure.unwrap_or_else(|| Error::deadline("the login took too long", Sent::Never))
    }
}

/// Updates the endpoints from the cluster at an interval, until the connection is dropped.
async fn keep_synced(connection: Weak<Inner>, interval: Duration) {
    loop {
        sleep(interval).await;
        let Some(inner) = connection.upgrade() else { return };
        let connection = Connection { inner, timeout: SYNC_TIMEOUT, endpoint: None };
        if let Err(error) = connection.sync_endpoints().await {
            tracing::warn!(%error, "cannot update the endpoints from the cluster; keeping the current ones");
        }
    }
}

fn version(text: &str) -> Option<(u64, u64)> {
    let mut numbers = text.split('.').map(str::parse);
    Some((numbers.next()?.ok()?, numbers.next()?.ok()?))
}

/// The deadline of a call; a year from now when the sum would overflow.
pub(crate) fn deadline_after(timeout: Duration) -> Instant {
    let now = Instant::now();
    now.checked_add(timeout).unwrap_or_else(|| now + Duration::from_secs(365 * 24 * 3600))
}

/// Converts a transport's failure to an error, and marks the request as not executed if the server's status proves
/// that.
fn classify(failure: Failure) -> Error {
    let is_sent_on = failure.is_sent_on();
    let error = Error::from(failure);
    if !error.maybe_applied() {
        return error;
    }
    let refused = match error.kind() {
        // A write gets "no leader" only before it is proposed (in etcd, from `v3rpc/interceptor.go`). If the leader is
        // lost afterwards, the write times out instead.
        ErrorKind::Etcd(EtcdError::NoLeader) => true,
        // The write that exceeds the quota is applied before it gets "no space", and a leadership transfer may still
        // succeed after its timeout.
        ErrorKind::Etcd(EtcdError::NoSpace | EtcdError::TimeoutLeaderTransfer) => false,
        ErrorKind::Etcd(other) => {
            !matches!(other.code(), Code::Unavailable | Code::Canceled | Code::DeadlineExceeded | Code::DataLoss)
        }
        ErrorKind::Unimplemented => true,
        _ => matches!(error.code(), Code::PermissionDenied | Code::Unauthenticated | Code::InvalidArgument),
    };
    if refused || is_sent_on { error.with_sent(Sent::Refused) } else { error }
}

/// The attempts of one call, and what the retry rules need to know about them.
struct CallAttempts<'a> {
    connection: &'a Connection,
    method: Method,
    deadline: Instant,
    backoff: Backoff,
    attempts: usize,
    logins: usize,
    token_pauses: usize,
    maybe_applied: bool,
    /// Whether the call is a write whose outcome is unknown, but whose ticket makes it safe to repeat.
    has_ticket_in_doubt: bool,
}

impl<'a> CallAttempts<'a> {
    fn new(connection: &'a Connection, method: Method, deadline: Instant) -> Self {
        let backoff = connection.backoff();
        let (attempts, logins, token_pauses, maybe_applied, has_ticket_in_doubt) = Default::default();
        Self {
            connection,
            method,
            deadline,
            backoff,
            attempts,
            logins,
            token_pauses,
            maybe_applied,
            has_ticket_in_doubt,
        }
    }

    async fn token(&self) -> Result<Token> {
        self.connection.token(Some(self.deadline)).await
    }

    /// Whether a slow attempt may be abandoned and sent to another member: the method is safe to repeat, and there is
    /// another member.
    fn may_move(&self) -> bool {
        let has_others = self.connection.endpoint.is_none() && self.connection.inner.transport.endpoint_count() > 1;
        self.method.repeat == Repeat::Always && has_others
    }

    fn head(&self, token: &Token) -> CallHead {
        CallHead {
            deadline: Some(self.deadline),
            may_move: self.may_move(),
            ..self.connection.head(self.method, token)
        }
    }

    /// Waits for the answer to an attempt. If the call may move to another member, the attempt fails after half of the
    /// remaining time, provided that the retry budget allows another attempt. On a slow cluster the budget is used up,
    /// so this attempt gets all of the time.
    async fn wait_or_move<T>(&self, answer: impl Future<Output = Result<T>>) -> Result<T> {
        if !self.may_move() {
            return answer.await;
        }

        let move_is_due = async {
            let time_left = self.deadline.saturating_duration_since(Instant::now());
            sleep((time_left / 2).max(ATTEMPT_MIN)).await;

            // While no member is connected, no server is slow, and there is no other member to move to.
            let is_connected = self.connection.is_connected();
            let time_left = self.deadline.saturating_duration_since(Instant::now());
            let draw = self.connection.budget().draw_out_of_turn();
            if !is_connected || time_left < PROMPT_ANSWER_MIN / 2 || timeout(time_left / 2, draw).await.is_err() {
                std::future::pending::<()>().await;
            }
        };
        tokio::select! {
            biased;
            outcome = answer => outcome,
            () = move_is_due => Err(Error::unanswered()),
        }
    }

    /// Waits before the next attempt, or returns the error if the call must not be retried.
    async fn wait_or_fail(&mut self, error: Error, token: Option<&Token>) -> Result<()> {
        self.maybe_applied |= error.maybe_applied();
        if let Some(token) = token
            && self.connection.login_may_help(&error)
        {
            if self.logins < LOGINS_MAX {
                self.logins += 1;
                self.connection.invalidate(token);
                return Ok(());
            }
            // Members receive simple tokens through the log, so a lagging member may reject a fresh token. The call was
            // not executed: pause and send it again.
            let may_pass =
                error.is(EtcdError::InvalidAuthToken) || (error.is(EtcdError::AuthOldRevision) && token.text.is_none());
            if self.token_pauses < TOKEN_PAUSES_MAX && may_pass {
                let pause = self.backoff.pause();
                if Instant::now() + pause < self.deadline {
                    self.token_pauses += 1;
                    sleep(pause).await;
                    return Ok(());
                }
            }
        }

        let endpoints = self.connection.inner.transport.endpoint_count().max(1);
        let allowed = match self.method.repeat {
            Repeat::Always => error.is_transient(),
            Repeat::WhenNotExecuted if self.has_ticket_in_doubt => error.is_transient(),
            Repeat::WhenNotExecuted => error.is_safe_to_retry(),
        };
        // A learner always refuses the calls that it does not support, so a retry can succeed only at another member.
        let can_succeed =
            !error.is(EtcdError::NotSupportedForLearner) || (endpoints > 1 && self.connection.endpoint.is_none());

        // Try other members before pausing: like clientv3, pause only after as many attempts as make a quorum.
        self.attempts += 1;
        let quorum = endpoints / 2 + 1;
        let pause = if self.attempts.is_multiple_of(quorum) { self.backoff.pause() } else { Duration::ZERO };

        if token.is_none() || !allowed || !can_succeed || Instant::now() + pause >= self.deadline {
            let error = if self.maybe_applied { error.with_sent(Sent::Maybe) } else { error };
            // UserAdd with an empty name also fails with "user name is empty", where the hint about a missing login
            // would mislead.
            return Err(if self.method.path == method::USER_ADD.path { error } else { self.connection.explain(error) });
        }

        // A retry after overload is charged to the budget, except after a timeout: `wait_or_move` has drawn for that
        // retry already.
        if error.is_overload() && error.code() != Code::DeadlineExceeded {
            self.connection.budget().charge();
        }
        tracing::debug!(path = self.method.path, attempts = self.attempts, %error, "trying again");
        sleep(pause).await;
        Ok(())
    }
}

/// An open stream with typed messages.
pub(crate) struct Stream {
    pub(crate) send: Box<dyn SendHalf>,
    pub(crate) receive: Box<dyn ReceiveHalf>,
    undecodable: Option<bytes::Bytes>,
}

impl Stream {
    pub(crate) fn send<Q: Message>(&mut self, request: &Q) -> Result<()> {
        self.send.send(bytes::Bytes::from(request.encode_to_vec())).map_err(classify)
    }

    /// The next answer; None at the end. Dropping the future loses no answer.
    pub(crate) async fn receive<A: Message + Default>(&mut self) -> Result<Option<A>> {
        std::future::poll_fn(|context| self.poll_receive(context)).await
    }

    pub(crate) fn poll_receive<A: Message + Default>(&mut self, context: &mut Context<'_>) -> Poll<Result<Option<A>>> {
        let message = std::task::ready!(self.receive.poll_receive(context)).map_err(classify)?;
        let Some(message) = message else { return Poll::Ready(Ok(None)) };
        let answer = A::decode(message.clone()).inspect_err(|_| self.undecodable = Some(message));
        Poll::Ready(answer.map(Some).map_err(|error| Error::protocol(error.to_string())))
    }

    /// After an error that concerns only one answer (too large, or undecodable), returns the first bytes of that
    /// answer, and lets the stream continue with the next answer. None after any other error.
    pub(crate) fn skip_unreadable(&mut self) -> Option<bytes::Bytes> {
        self.undecodable.take().or_else(|| self.receive.skip_oversized())
    }
}

#[cfg(test)]
mod tests {
    use super::version;

    #[test]
    fn versions() {
        assert_eq!(version("3.7.1"), Some((3, 7)));
        assert_eq!(version("3.10.0-alpha.1"), Some((3, 10)));
        assert_eq!(version("not_decided"), None);
    }
}
