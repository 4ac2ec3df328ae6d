//! Client configuration, modelled on clientv3's `Config`, with safer defaults where clientv3's have caused outages.
//! Nothing here opens a connection or prints a secret.
//!
//! ```no_run
//! # async fn example(client: kvorum_client::Client) -> Result<(), Box<dyn std::error::Error>> {
//! use std::time::Duration;
//! use kvorum_client::{Client, Config};
//!
//! # let endpoints = client.endpoints();
//! // let endpoints = ["10.0.0.1:2379", "10.0.0.2:2379", "10.0.0.3:2379"];
//! let config = Config::new(endpoints)
//!     .dial_timeout(Duration::from_secs(3))
//!     .request_timeout(Duration::from_secs(2))
//!     .keepalive(Duration::from_secs(10), Duration::from_secs(3))
//!     .auto_sync(Duration::from_secs(60));
//! let client = Client::connect_with(config).await?;
//! client.put("a", "1").await?;
//! # Ok(()) }
//! ```

mod environment;

use std::fmt;
use std::time::Duration;

use futures_util::future::BoxFuture;
use kvorum_net::diagnosis_mark::Mark;

use crate::addresses::{IntoAddresses, without_passwords};
use crate::error::Error;

#[cfg(feature = "tls-no-provider")]
use crate::tls::{BuiltTls, Tls};

/// Default size limit of a request, as in clientv3 (`defaultMaxCallSendMsgSize`).
pub const DEFAULT_MAX_SEND_BYTES: usize = 2 * 1024 * 1024;

/// Default size limit of a received message, as in clientv3 (`defaultMaxCallRecvMsgSize`): practically none.
pub const DEFAULT_MAX_RECEIVE_BYTES: usize = i32::MAX as usize;

/// The shortest interval between keepalive pings: servers treat more frequent pings as abuse
/// (`--grpc-keepalive-min-time`).
pub const KEEPALIVE_TIME_MIN: Duration = Duration::from_secs(5);

/// The configuration of a [`crate::Client`]. [`Config::from_env`] reads it from etcdctl's environment variables.
///
/// | option | default | clientv3 |
/// |---|---|---|
/// | [`dial_timeout`](Self::dial_timeout) | 5 s | none: it waits without limit |
/// | [`request_timeout`](Self::request_timeout) | 5 s | none: the caller's context |
/// | [`keepalive`](Self::keepalive) | 10 s, 5 s, only while calls are open | off |
/// | [`keepalive_when_idle`](Self::keepalive_when_idle) | off | off |
/// | [`auto_sync`](Self::auto_sync) | off | off |
/// | [`max_send_bytes`](Self::max_send_bytes) | 2 MiB | 2 MiB |
/// | [`max_receive_bytes`](Self::max_receive_bytes) | 2³¹−1 | 2³¹−1 |
/// | [`backoff`](Self::backoff) | 25 ms doubling to 1 s, ±10 % | 25 ms ±10 %, 100 times; connections 1 s to 120 s |
/// | [`require_leader`](Self::require_leader) | on | off |
/// | [`reject_old_cluster`](Self::reject_old_cluster) | off | off |
/// | [`proxy_from_environment`](Self::proxy_from_environment) | off | on |
///
/// ```
/// use std::time::Duration;
/// use kvorum_client::Config;
///
/// let config = Config::new(["10.0.0.1:2379", "10.0.0.2:2379", "10.0.0.3:2379"])
///     .dial_timeout(Duration::from_secs(3))
///     .user("reader", "the password");
/// assert!(!format!("{config:?}").contains("the password"));
/// ```
#[derive(Clone)]
pub struct Config {
    pub(crate) endpoints: Vec<String>,
    pub(crate) dial_timeout: Duration,
    pub(crate) request_timeout: Duration,
    pub(crate) keepalive_time: Duration,
    pub(crate) keepalive_timeout: Duration,
    pub(crate) keepalive_when_idle: bool,
    pub(crate) auto_sync: Option<Duration>,
    pub(crate) max_send_bytes: usize,
    pub(crate) max_receive_bytes: usize,
    pub(crate) backoff_base: Duration,
    pub(crate) backoff_max: Duration,
    pub(crate) require_leader: bool,
    pub(crate) reject_old_cluster: bool,
    pub(crate) proxy_from_environment: bool,
    pub(crate) mark: Option<Mark>,
    pub(crate) credentials: Credentials,
    #[cfg(feature = "tls-no-provider")]
    pub(crate) tls: Option<BuiltTls>,
}

/// How the client identifies itself.
#[derive(Clone, Default)]
pub(crate) enum Credentials {
    #[default]
    None,
    Password {
        user: String,
        password: String,
    },
    /// A fixed token that is never refreshed, as in clientv3.
    Token(String),
    /// A source that is asked for a new token whenever the server rejects the last token as stale.
    Source(std::sync::Arc<dyn TokenSource>),
}

/// A source of tokens that the client cannot request from the server, such as JSON web tokens that you sign.
pub trait TokenSource: Send + Sync + 'static {
    /// Returns a fresh token. Called when the client logs in, whenever the server rejects the last token as stale, and
    /// when the server answers requests without that token but lets requests with it wait. If a call of this method
    /// takes seconds, a second call may begin beside it.
    ///
    /// # Errors
    /// To return an error, convert a [`crate::error::Failure`]. After an error with [`crate::Code::Unavailable`],
    /// watches and leases ask for a token again.
    fn token(&self) -> BoxFuture<'_, Result<String, Error>>;
}

impl Config {
    /// A configuration with default options. Endpoints have the form `host:port`, `http://host:port`,
    /// `https://host:port` or `unix:path`. A user and password in a URL are ignored, as in clientv3: use
    /// [`Self::user`].
    #[must_use]
    pub fn new<M>(endpoints: impl IntoAddresses<M>) -> Self {
        Self {
            endpoints: endpoints.into_addresses(),
            dial_timeout: Duration::from_secs(5),
            request_timeout: Duration::from_secs(5),
            keepalive_time: Duration::from_secs(10),
            keepalive_timeout: Duration::from_secs(5),
            keepalive_when_idle: false,
            auto_sync: None,
            max_send_bytes: DEFAULT_MAX_SEND_BYTES,
            max_receive_bytes: DEFAULT_MAX_RECEIVE_BYTES,
            backoff_base: Duration::from_millis(25),
            backoff_max: Duration::from_secs(1),
            require_leader: true,
            reject_old_cluster: false,
            proxy_from_environment: false,
            mark: None,
            credentials: Credentials::None,
            #[cfg(feature = "tls-no-provider")]
            tls: None,
        }
    }

    /// Marks the connections as diagnostic, so that a member answers `Report` and `Examine` on them even while other
    /// clients must wait.
    #[doc(hidden)]
    #[must_use]
    pub fn for_diagnosis(mut self) -> Self {
        self.mark = Some(Mark::Diagnosis);
        self
    }

    /// Marks the connections as meant for one particular member, which then answers them even while it turns other
    /// clients away.
    #[doc(hidden)]
    #[must_use]
    pub fn for_inspection(mut self) -> Self {
        self.mark = Some(Mark::Inspection);
        self
    }

    /// Timeout for every connection attempt (at most 20 s), and for [`crate::Client::connect`] until the first endpoint
    /// answers. Zero: no limit, as in clientv3.
    #[must_use]
    pub fn dial_timeout(mut self, timeout: Duration) -> Self {
        self.dial_timeout = if timeout.is_zero() { Duration::MAX } else { timeout };
        self
    }

    /// Timeout for a call, including connecting, logging in and retries. [`crate::Client::with_timeout`] overrides it
    /// for some calls.
    #[must_use]
    pub fn request_timeout(mut self, timeout: Duration) -> Self {
        self.request_timeout = timeout;
        self
    }

    /// Pings the server after `time` (at least [`KEEPALIVE_TIME_MIN`]) without received data while calls are in flight,
    /// and closes the connection if nothing arrives within `timeout`. If data arrives but no answer to the ping, new
    /// calls get another connection.
    ///
    /// A `time` of zero disables these pings. A watch then does not notice that the server's machine or network has
    /// failed, until a call times out on its connection: a timeout on a silent connection still causes a ping.
    ///
    /// The client uses no TCP keep-alive, because these pings detect failures sooner, also behind proxies.
    #[must_use]
    pub fn keepalive(mut self, time: Duration, timeout: Duration) -> Self {
        self.keepalive_time = if time.is_zero() { time } else { time.max(KEEPALIVE_TIME_MIN) };
        self.keepalive_timeout = timeout;
        self
    }

    /// Also sends keepalive pings while no call is in flight (clientv3's `PermitWithoutStream`). Off by default,
    /// because a server's port without TLS, or a port only for gRPC, disconnects clients that ping an idle connection
    /// more often than every two hours.
    #[must_use]
    pub fn keepalive_when_idle(mut self, when_idle: bool) -> Self {
        self.keepalive_when_idle = when_idle;
        self
    }

    /// Updates the endpoints from the cluster's member list at this interval (clientv3's `AutoSyncInterval`). Zero:
    /// never.
    #[must_use]
    pub fn auto_sync(mut self, interval: Duration) -> Self {
        self.auto_sync = Some(interval).filter(|interval| !interval.is_zero());
        self
    }

    /// Maximum size of a request in bytes. A larger one fails without being sent.
    #[must_use]
    pub fn max_send_bytes(mut self, bytes: usize) -> Self {
        self.max_send_bytes = bytes;
        self
    }

    /// Maximum size of a received message in bytes.
    #[must_use]
    pub fn max_receive_bytes(mut self, bytes: usize) -> Self {
        self.max_receive_bytes = bytes;
        self
    }

    /// The first and the longest pause before a retry of a call, a connection attempt or a stream. The pause doubles
    /// each time, with a random jitter of ±10 %.
    #[must_use]
    pub fn backoff(mut self, base: Duration, max: Duration) -> Self {
        self.backoff_base = base.max(Duration::from_millis(1));
        self.backoff_max = max.max(self.backoff_base);
        self
    }

    /// Whether a member that has no leader refuses calls and ends streams, instead of letting them wait
    /// (clientv3's `WithRequireLeader`). On by default, so that the client switches to another member. Does not apply
    /// to serializable reads and to maintenance of a single member.
    #[must_use]
    pub fn require_leader(mut self, require: bool) -> Self {
        self.require_leader = require;
        self
    }

    /// Refuses to connect unless some member runs version 3.6 or later, the minor version before this client's API
    /// (clientv3's `RejectOldCluster`).
    #[must_use]
    pub fn reject_old_cluster(mut self) -> Self {
        self.reject_old_cluster = true;
        self
    }

    /// Connects through the HTTP proxy in the environment variable `HTTPS_PROXY` or `https_proxy`, with and without
    /// TLS, as clientv3 does. Endpoints on this machine and those that `NO_PROXY` or `no_proxy` lists are reached
    /// directly.
    #[must_use]
    pub fn proxy_from_environment(mut self, use_proxy: bool) -> Self {
        self.proxy_from_environment = use_proxy;
        self
    }

    /// Logs in with a user name and password when connecting, and again whenever the server rejects the token as stale.
    /// [`crate::Client::set_user`] changes the name and password later.
    #[must_use]
    pub fn user(mut self, name: impl Into<String>, password: impl Into<String>) -> Self {
        self.credentials = Credentials::Password { user: name.into(), password: password.into() };
        self
    }

    /// Authenticates with this token, which is never refreshed.
    #[must_use]
    pub fn token(mut self, token: impl Into<String>) -> Self {
        self.credentials = Credentials::Token(token.into());
        self
    }

    /// Authenticates with tokens from `source`.
    #[must_use]
    pub fn token_source(mut self, source: impl TokenSource) -> Self {
        self.credentials = Credentials::Source(std::sync::Arc::new(source));
        self
    }

    /// Uses TLS for endpoints with the scheme `https` or without a scheme.
    ///
    /// # Errors
    /// Fails if a certificate or key cannot be read or used.
    #[cfg(feature = "tls-no-provider")]
    pub fn tls(mut self, tls: Tls) -> Result<Self, Error> {
        self.tls = Some(tls.build()?);
        Ok(self)
    }

    #[cfg(feature = "tls-no-provider")]
    pub(crate) fn has_tls(&self) -> bool {
        self.tls.is_some()
    }

    #[cfg(not(feature = "tls-no-provider"))]
    #[allow(clippy::unused_self)]
    pub(crate) fn has_tls(&self) -> bool {
        false
    }
}

impl Default for Config {
    /// One endpoint, `localhost:2379`.
    fn default() -> Self {
        Self::new("localhost:2379")
    }
}

impl fmt::Debug for Config {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("Config")
            .field("endpoints", &without_passwords(&self.endpoints))
            .field("dial_timeout", &self.dial_timeout)
            .field("request_timeout", &self.request_timeout)
            .field("keepalive_time", &self.keepalive_time)
            .field("credentials", &self.credentials)
            .finish_non_exhaustive()
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::None => "none",
            Self::Password { .. } => "a password",
            Self::Token(_) => "a token",
            Self::Source(_) => "a source of tokens",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interval_of_zero_turns_auto_sync_off() {
        assert_eq!(Config::default().auto_sync(Duration::from_secs(1)).auto_sync(Duration::ZERO).auto_sync, None);
    }
}
