//! The requests that the client sends of its own accord: logins, and cheap probes that tell a bad member from a slow
//! cluster. They bypass the retries and the token of [`crate::Connection`].

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use kvorum_api::etcdserverpb::{AuthenticateRequest, AuthenticateResponse};
use prost::Message as _;
use tokio::time::{Instant, sleep_until, timeout};

use crate::backoff::Backoff;
use crate::budget::{Budget, Priority};
use crate::config::Config;
use crate::error::{Error, EtcdError, Result};
use crate::method::{self, Method};
use crate::transport::{CallHead, Transport};

/// How long one login may take, whatever the timeouts of the calls that wait for it. A server hashes the password of an
/// abandoned login too, so giving up early and asking again would only lengthen its queue.
pub const LOGIN_TIMEOUT: Duration = Duration::from_secs(60);

/// The timeout of a health check or of a probe without a token, when the caller needs no faster answer.
pub const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// Sends the requests that the client makes by itself (logins and probes), directly over the transport.
pub struct OwnRequests {
    pub transport: Arc<dyn Transport>,
    pub budget: Arc<Budget>,
    pub backoff: Backoff,
    pub request_timeout: Duration,
    require_leader: bool,
}

impl OwnRequests {
    pub fn new(config: &Config, transport: Arc<dyn Transport>, budget: Arc<Budget>) -> Self {
        Self {
            transport,
            budget,
            backoff: Backoff::new(config.backoff_base, config.backoff_max),
            request_timeout: config.request_timeout,
            require_leader: config.require_leader,
        }
    }

    /// Returns a token, or None if authentication is disabled on the server, which is no error in clientv3 either.
    pub async fn authenticate(&self, user: &str, password: &str, endpoint: Option<Arc<str>>) -> Result<Option<String>> {
        let request = AuthenticateRequest { name: user.to_owned(), password: password.to_owned() };
        let head = CallHead { endpoint, ..self.head(method::AUTHENTICATE, LOGIN_TIMEOUT) };

        let sent_at = Instant::now();
        let token = match self.send(head, request.encode_to_vec().into(), LOGIN_TIMEOUT).await {
            Ok(answer) => {
                let answer = AuthenticateResponse::decode(answer);
                Some(answer.map_err(|error| Error::protocol(format!("Authenticate: {error}")))?.token)
            }
            Err(error) if error.is(EtcdError::AuthNotEnabled) => None,
            Err(error) => return Err(error),
        };
        self.budget.record_call(sent_at);
        Ok(token)
    }

    /// Whether a member answers gRPC's health check within `limit`. The check needs no token, and costs next to
    /// nothing.
    pub async fn is_responsive(&self, method: Method, endpoint: Option<Arc<str>>, limit: Duration) -> bool {
        let head = CallHead { endpoint, ..self.head(method, limit) };
        is_answer(&self.send(head, Bytes::new(), limit).await)
    }

    /// Waits until a member answers a health check. If an earlier request is still unanswered at that point, it is not
    /// merely waiting in a queue, and sending it again may help.
    ///
    /// A further check follows at each `interval`, since the first check may go to a member that hangs. Each check
    /// draws on the retry budget, and there are never more unanswered checks than members.
    pub async fn wait_until_responsive(&self, endpoint: Option<Arc<str>>, interval: Duration, priority: Priority) {
        let members = if endpoint.is_some() { 1 } else { self.transport.endpoint_count().max(1) };
        let mut checks = FuturesUnordered::new();
        let mut next_check = Instant::now();
        loop {
            let has_room = checks.len() < members;
            let may_send = async {
                if next_check > Instant::now() {
                    sleep_until(next_check).await;
                }
                self.budget.draw(priority).await;
            };
            tokio::select! {
                biased;
                Some(is_responsive) = checks.next() => if is_responsive { return },
                () = may_send, if has_room => {
                    let method = method::HEALTH_CHECK.without_leader();
                    checks.push(self.is_responsive(method, endpoint.clone(), PROBE_TIMEOUT));
                    next_check = Instant::now() + interval;
                }
            }
        }
    }

    /// Sends a transaction without operations, as a probe. A member verifies the request's token, and answers without
    /// the leader, whatever the user's permissions.
    pub async fn empty_transaction(&self, token: Option<Arc<str>>, limit: Duration) -> Result<Bytes> {
        let head = CallHead { token, ..self.head(method::TXN.without_leader(), limit) };
        self.send(head, Bytes::new(), limit).await
    }

    fn head(&self, method: Method, limit: Duration) -> CallHead {
        CallHead {
            path: method.path,
            token: None,
            require_leader: method.needs_leader && self.require_leader,
            deadline: Some(Instant::now() + limit),
            endpoint: None,
            may_move: true,
        }
    }

    /// Sends one request, and enforces `limit` here too, because a custom transport may ignore the deadline in the
    /// head.
    async fn send(&self, head: CallHead, message: Bytes, limit: Duration) -> Result<Bytes> {
        match timeout(limit, self.transport.unary(head, message)).await {
            Ok(outcome) => outcome.map_err(Error::from),
            Err(_) => Err(Error::unanswered()),
        }
    }
}

/// Whether this outcome shows that a member has handled the request. A refusal such as "user name is empty" counts as
/// an answer; a transient failure does not.
pub fn is_answer(outcome: &Result<Bytes>) -> bool {
    !outcome.as_ref().is_err_and(Error::is_transient)
}
