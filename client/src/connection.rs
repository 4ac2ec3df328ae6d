//! What the six API modules share: transport, login, retry rules and timeouts. Every call of the crate goes through
//! [`Connection::call`], [`Connection::download`] or [`Connection::open_stream`]; nothing else retries a call.

use std::fmt;
use std::sync::{Arc, OnceLock, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{StreamExt as _, TryFutureExt as _};
use kvorum_api::etcdserverpb::{
    AuthenticateRequest, AuthenticateResponse, MemberListRequest, MemberListResponse, StatusRequest, StatusResponse,
};
use prost::Message;
use tokio::runtime::Handle;
use tokio::task::{AbortHandle, JoinHandle};
use tokio::time::{Instant, sleep, timeout_at};
use tracing::Instrument;

use crate::addresses::IntoAddresses;
use crate::backoff::Backoff;
use crate::budget::Budget;
use crate::config::Config;
use crate::error::{Code, Error, ErrorKind, EtcdError, Result};
use crate::login::{Login, Token};
use crate::method::{self, Method, Repeat};
use crate::runtime;
use crate::transport::{CallHead, Failure, Http2, ReceiveHalf, SendHalf, Sent, Transport};

/// How often one call may log in again. The second login covers a change of users between login and call.
const LOGINS_MAX: usize = 2;

/// How often one call may pause, with growing pauses, until a lagging member has applied the last login.
const TOKEN_PAUSES_MAX: usize = 5;

/// Minimum time for one attempt of a call that may be retried. An attempt gets half of the remaining time, but at least
/// this much, so that a member that never answers does not use up all of it.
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
/// | Range, Lease calls, MemberList, Alarm, Status, Hash, HashKV, MoveLeader, AuthStatus, UserGet, UserList, RoleGet, RoleList | any transient failure (code `Unavailable`) |
/// | Put, DeleteRange, Txn, Compact, member changes, Defragment, Downgrade, changes of users and roles | failures that prove that the call was not executed |
/// | any of them | a stale token, after a new login: the server did not execute it |
///
/// "Not executed" means: it was not sent, the server said so in HTTP/2 (a refused stream), or the member had no leader and
/// refused it.
///
/// After a restore from a snapshot, etcd neither accepts nor rejects an old token: it lets the call wait. So if requests
/// have waited for a second without an answer, the client logs in again in the background, at most every 10 s. They may time out.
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
    budget: Arc<Budget>,
    login: Login,
    config: Config,
    syncer: parking_lot::Mutex<Option<AbortHandle>>,
    /// See [`Connection::runtime`].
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
        let inner = Inner {
            transport: Arc::new(transport),
            budget: Arc::new(Budget::new()),
            login: Login::new(config.credentials.clone()),
            syncer: parking_lot::Mutex::default(),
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
        match tokio::time::timeout(dial_timeout, self.inner.transport.ready()).await {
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
            // Other failures say nothing about users, and may be over when the next call is made.
            _ => Ok(()),
        }
    }

    /// Fails unless some endpoint runs the previous minor version or a later one (clientv3's `checkVersion`). All are
    /// queried at the same time, so that one that never answers does not delay the rest.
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

    /// See [`crate::Cluster::sync_endpoints`].
    pub(crate) async fn sync_endpoints(&self) -> Result<()> {
        let list: MemberListResponse =
            self.call(method::MEMBER_LIST, &MemberListRequest { linearizable: true }).await?;
        let started = list.members.into_iter().filter(|member| !member.name.is_empty() && !member.is_learner);
        let endpoints: Vec<String> = started.flat_map(|member| member.client_urls).collect();
        if endpoints.is_empty() { Ok(()) } else { self.set_endpoints(endpoints) }
    }

    /// The client's runtime: the one in which it was connected. With a transport of the user's, which may be wrapped
    /// outside of any runtime, it is the one that starts the first task.
    pub(crate) fn runtime(&self) -> &Handle {
        self.inner.runtime.get_or_init(Handle::current)
    }

    /// Starts background work on the client's runtime. The caller's runtime may be another one, which is busy or ends.
    pub(crate) fn spawn<T: Send + 'static>(&self, work: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
        self.runtime().spawn(work)
    }

    pub(crate) fn backoff(&self) -> Backoff {
        Backoff::new(self.inner.config.backoff_base, self.inner.config.backoff_max)
    }

    /// The budget for all that the client sends because an answer is late. Prompt answers to calls refill it.
    pub(crate) fn budget(&self) -> &Arc<Budget> {
        &self.inner.budget
    }

    fn requires_leader(&self, method: Method) -> bool {
        method.needs_leader && self.inner.config.require_leader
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
        let mut attempts = Attempts::new(self, method, deadline);
        loop {
            let began = Instant::now();
            let outcome = match attempts.token().await {
                Ok(token) => {
                    let head = attempts.head(&token);
                    let answer = self.inner.transport.unary(head, message.clone()).map_err(classify);
                    self.doubting(&token, answer).await.map_err(|error| (error, Some(token)))
                }
                Err(error) => Err((error, None)),
            };
            match outcome {
                Ok(answer) => {
                    self.inner.budget.record_answer(began);
                    return Ok(answer);
                }
                Err((error, token)) => attempts.wait_or_fail(error, token.as_ref()).await?,
            }
        }
    }

    /// Opens a stream without retrying. Waits for a connection until `deadline`, or without limit.
    pub(crate) async fn open_stream(&self, method: Method, deadline: Option<Instant>) -> Result<(Stream, Token)> {
        let token = self.token(deadline).await?;
        let head = CallHead {
            path: method.path,
            token: token.text.clone(),
            require_leader: self.requires_leader(method),
            deadline: None,
            endpoint: self.endpoint.clone(),
            may_move: false,
        };
        let opening = self.inner.transport.stream(head);
        let opened = match deadline {
            Some(deadline) => timeout_at(deadline, opening).await.map_err(|_| {
                let trouble = self.inner.transport.trouble();
                Error::deadline(format!("no endpoint is connected ({trouble})"), Sent::Never)
            })?,
            None => opening.await,
        };
        let (send, receive) = opened.map_err(classify)?;
        Ok((Stream { send, receive }, token))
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
        let mut attempts = Attempts::new(self, method, deadline);
        loop {
            let (error, token) = match self.open_stream(method, Some(deadline)).await {
                Ok((mut stream, token)) => {
                    stream.send(request)?;
                    stream.send.close();
                    // The first part of a range or snapshot may take long, on any member.
                    let is_quick = method.path == method::LEASE_KEEP_ALIVE.path;
                    let limit = attempts.head(&token).deadline.filter(|_| is_quick).unwrap_or(deadline);
                    match timeout_at(limit, self.doubting(&token, stream.receive())).await {
                        Ok(Ok(first)) => return Ok((stream, first)),
                        Ok(Err(error)) => (error, Some(token)),
                        Err(_) => {
                            stream.receive.avoid_member();
                            (Error::deadline("context deadline exceeded", Sent::Maybe), Some(token))
                        }
                    }
                }
                Err(error) => (error, None),
            };
            attempts.wait_or_fail(error, token.as_ref()).await?;
        }
    }

    /// How long a request may be without an answer before it is overdue. This is the same for all callers, since what
    /// follows concerns the token and the streams that they share.
    pub(crate) fn overdue_after(&self) -> Duration {
        (self.inner.config.request_timeout / 4).clamp(OVERDUE_MIN, OVERDUE_MAX)
    }

    /// Waits for the answer to a request, and doubts its token if that is overdue.
    async fn doubting<T>(&self, token: &Token, answer: impl Future<Output = Result<T>>) -> Result<T> {
        let mut answer = std::pin::pin!(answer);
        if self.inner.login.can_refresh() {
            let mut wait = self.inner.login.begin_wait();
            match tokio::time::timeout(self.overdue_after().saturating_sub(wait.earlier_silence), &mut answer).await {
                Ok(answer) => {
                    wait.is_settled = !answer.as_ref().is_err_and(|error| error.code() == Code::DeadlineExceeded);
                    return answer;
                }
                Err(_) => {
                    wait.is_settled = true;
                    self.doubt(token);
                }
            }
        }
        answer.await
    }

    /// Logs in again in the background. etcd waits until it has applied the log index in a token, which a restored
    /// cluster may never reach.
    pub(crate) fn doubt(&self, token: &Token) {
        if self.inner.login.begin_doubt(token) {
            let doubt = Doubt { connection: self.with_timeout(self.inner.config.request_timeout), login: None };
            self.spawn(doubt.log_in());
        }
    }

    /// If there is no token, logs in beside the running login, whose member may hang. That one reports the errors.
    pub(crate) async fn hurry_login(self) {
        if self.inner.login.has_password() {
            let authenticate = |user, password| self.authenticate(user, password, deadline_after(self.timeout));
            drop(self.inner.login.token_out_of_turn(authenticate).await);
        }
    }

    /// Marks a token as stale after the server rejected it.
    pub(crate) fn invalidate(&self, token: &Token) {
        self.inner.login.invalidate(token);
    }

    /// Whether an error means that the same request may succeed after a new login. Members that know the caller by its
    /// certificate need none: users or roles changed while the request was on its way, and it was not executed.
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

    async fn token(&self, deadline: Option<Instant>) -> Result<Token> {
        let authenticate = async |user: String, password: String| {
            let deadline = deadline.unwrap_or_else(|| deadline_after(self.timeout));
            self.authenticate(user, password, deadline).await
        };
        let token = self.inner.login.token(authenticate);
        match deadline {
            Some(deadline) => timeout_at(deadline, token).await.unwrap_or_else(|_| Err(slow_login())),
            None => token.await,
        }
    }

    /// Returns a token, or None if authentication is disabled on the server, which is no error in clientv3 either.
    async fn authenticate(&self, name: String, password: String, deadline: Instant) -> Result<Option<String>> {
        let message = bytes::Bytes::from(AuthenticateRequest { name, password }.encode_to_vec());
        let mut backoff = self.backoff();
        loop {
            let head = CallHead {
                path: method::AUTHENTICATE.path,
                token: None,
                require_leader: self.requires_leader(method::AUTHENTICATE),
                deadline: Some(attempt_deadline(deadline)),
                endpoint: self.endpoint.clone(),
                may_move: true,
            };
            let error = match self.inner.transport.unary(head, message.clone()).await {
                Ok(answer) => {
                    let answer = AuthenticateResponse::decode(answer);
                    let answer = answer.map_err(|error| Error::protocol(format!("Authenticate: {error}")))?;
                    return Ok(Some(answer.token));
                }
                Err(failure) => classify(failure),
            };
            if error.is(EtcdError::AuthNotEnabled) {
                return Ok(None);
            }
            let pause = backoff.pause();
            if !error.is_transient() || Instant::now() + pause >= deadline {
                // The call that needed the login was not sent.
                return Err(error.prefixed("login").with_sent(Sent::Never));
            }
            sleep(pause).await;
        }
    }
}

/// A login for a doubted token. It is also ended if its runtime is dropped.
struct Doubt {
    connection: Connection,
    login: Option<Result<Option<String>>>,
}

impl Doubt {
    async fn log_in(mut self) {
        let connection = &self.connection;
        let deadline = deadline_after(connection.timeout);
        let authenticate = |user, password| connection.authenticate(user, password, deadline);
        self.login = timeout_at(deadline, connection.inner.login.request_token(authenticate)).await.ok();
    }
}

impl Drop for Doubt {
    fn drop(&mut self) {
        self.connection.inner.login.end_doubt(self.login.take().unwrap_or_else(|| Err(slow_login())));
    }
}

fn slow_login() -> Error {
    Error::deadline("the login took too long", Sent::Never)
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

fn attempt_deadline(deadline: Instant) -> Instant {
    let now = Instant::now();
    let share = deadline.saturating_duration_since(now) / 2;
    deadline.min(now + share.max(ATTEMPT_MIN))
}

/// Derives from the server's status whether the request was executed.
fn classify(failure: Failure) -> Error {
    let error = Error::from(failure);
    if !error.maybe_applied() {
        return error;
    }
    let refused = match error.kind() {
        // A write gets this only before it is proposed (in etcd, from `v3rpc/interceptor.go`). If the leader is lost
        // afterwards, it times out.
        ErrorKind::Etcd(EtcdError::NoLeader) => true,
        // The write that exceeds the quota is applied before it gets this error, and a transfer may still succeed.
        ErrorKind::Etcd(EtcdError::NoSpace | EtcdError::TimeoutLeaderTransfer) => false,
        ErrorKind::Etcd(other) => {
            !matches!(other.code(), Code::Unavailable | Code::Canceled | Code::DeadlineExceeded | Code::DataLoss)
        }
        ErrorKind::Unimplemented => true,
        _ => matches!(error.code(), Code::PermissionDenied | Code::Unauthenticated | Code::InvalidArgument),
    };
    if refused { error.with_sent(Sent::Refused) } else { error }
}

/// The attempts of one call, and what the retry rules need to know about them.
struct Attempts<'a> {
    connection: &'a Connection,
    method: Method,
    deadline: Instant,
    backoff: Backoff,
    attempts: usize,
    logins: usize,
    token_pauses: usize,
    maybe_applied: bool,
}

impl<'a> Attempts<'a> {
    fn new(connection: &'a Connection, method: Method, deadline: Instant) -> Self {
        let backoff = connection.backoff();
        Self { connection, method, deadline, backoff, attempts: 0, logins: 0, token_pauses: 0, maybe_applied: false }
    }

    async fn token(&self) -> Result<Token> {
        self.connection.token(Some(self.deadline)).await
    }

    fn head(&self, token: &Token) -> CallHead {
        let has_others = self.connection.endpoint.is_none() && self.connection.inner.transport.endpoint_count() > 1;
        let may_move = self.method.repeat == Repeat::Always && has_others;
        let leaves_time_for_retry = may_move && self.connection.budget().is_available();
        CallHead {
            path: self.method.path,
            token: token.text.clone(),
            require_leader: self.connection.requires_leader(self.method),
            deadline: Some(if leaves_time_for_retry { attempt_deadline(self.deadline) } else { self.deadline }),
            endpoint: self.connection.endpoint.clone(),
            may_move,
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
            // Members receive simple tokens through the log, some later than others. The call was not executed.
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
            Repeat::WhenNotExecuted => error.is_safe_to_retry(),
        };
        // A learner always refuses such a call; only another member can help.
        let can_succeed =
            !error.is(EtcdError::NotSupportedForLearner) || (endpoints > 1 && self.connection.endpoint.is_none());
        // Other members are tried before a pause: clientv3 waits after every quorum of attempts.
        self.attempts += 1;
        let quorum = endpoints / 2 + 1;
        let pause = if self.attempts.is_multiple_of(quorum) { self.backoff.pause() } else { Duration::ZERO };
        if token.is_none() || !allowed || !can_succeed || Instant::now() + pause >= self.deadline {
            let error = if self.maybe_applied { error.with_sent(Sent::Maybe) } else { error };
            // Adding a user without a name fails with the same text.
            return Err(if self.method.path == method::USER_ADD.path { error } else { self.connection.explain(error) });
        }
        tracing::debug!(path = self.method.path, attempts = self.attempts, %error, "trying again");
        if error.is_overload() {
            self.connection.budget().charge();
        }
        sleep(pause).await;
        Ok(())
    }
}

/// An open stream with typed messages.
pub(crate) struct Stream {
    pub(crate) send: Box<dyn SendHalf>,
    pub(crate) receive: Box<dyn ReceiveHalf>,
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
        Poll::Ready(A::decode(message).map(Some).map_err(|error| Error::protocol(error.to_string())))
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
