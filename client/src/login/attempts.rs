//! The attempts of one login, until the first succeeds. No attempt is started while nobody waits for the token.
//!
//! A failed attempt is repeated after a growing pause. An attempt that is merely late is never cancelled. It may be
//! *hedged*, since its member may hang: a further attempt then runs beside it. A hedge needs the client's [retry
//! budget](crate::budget), and a prompt answer to a health check, which an overloaded cluster does not give.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::waiters::Waiters;
use crate::budget::Priority;
use crate::config::Credentials;
use crate::error::{Error, EtcdError, Result, Sent};
use crate::method;
use crate::own_requests::{LOGIN_TIMEOUT, OwnRequests};

/// The first hedge is due after half of the configured request timeout, within these bounds.
const HEDGE_DELAY_MIN: Duration = Duration::from_millis(500);
const HEDGE_DELAY_MAX: Duration = Duration::from_millis(2500);

/// The delay before the first hedge if the login can go to only one endpoint. A hedge helps there only if a proxy has
/// lost the request.
const SINGLE_ENDPOINT_HEDGE_DELAY: Duration = Duration::from_secs(15);

/// The user's password from before `set_user`, kept until the cluster has accepted the new password. A login falls back
/// on it, because the password may not have been changed on the cluster yet.
pub type FormerPassword = Arc<parking_lot::Mutex<Option<String>>>;

/// What the task of one login needs to make its attempts.
pub struct LoginAttempts {
    pub requests: Arc<OwnRequests>,
    pub credentials: Credentials,
    pub former_password: FormerPassword,
    pub endpoint: Option<Arc<str>>,
    pub waiters: Arc<Waiters>,
}

impl Drop for LoginAttempts {
    fn drop(&mut self) {
        self.waiters.report_end();
    }
}

/// Why an attempt has failed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RetryCause {
    SlowServer,
    Other,
}

impl LoginAttempts {
    /// Returns a token, or None if authentication is disabled on the server.
    pub async fn until_success(&self) -> Option<String> {
        let mut backoff = self.requests.backoff.clone();
        let mut hedges = 0;
        let mut retry = None;
        let mut running = FuturesUnordered::new();
        self.requests.budget.charge();
        running.push(self.attempt());

        loop {
            let next_is_due = async {
                match retry.take() {
                    Some(cause) => self.wait_to_retry(cause, backoff.pause()).await,
                    None => {
                        self.wait_to_hedge(self.hedge_delay(hedges)).await;
                        hedges += 1;
                    }
                }
            };
            tokio::select! {
                biased;
                Some(outcome) = running.next() => match outcome {
                    Ok(token) => return token,
                    Err(cause) => retry = Some(cause),
                },
                () = next_is_due => running.push(self.attempt()),
            }
        }
    }

    /// Makes one attempt, and tells the waiting callers if it fails.
    async fn attempt(&self) -> Result<Option<String>, RetryCause> {
        let began = Instant::now();
        self.request_token().await.map_err(|error| {
            self.report(&error);
            // A late refusal also shows a slow server, because the server hashes a wrong password too.
            let was_refused_late = !error.is_transient() && began.elapsed() > self.requests.budget.prompt_answer_time();
            if error.is_overload() || was_refused_late { RetryCause::SlowServer } else { RetryCause::Other }
        })
    }

    async fn request_token(&self) -> Result<Option<String>> {
        match &self.credentials {
            Credentials::Password { user, password } => self.authenticate(user, password).await,
            Credentials::Source(source) => match timeout(LOGIN_TIMEOUT, source.token()).await {
                Ok(token) => token.map(Some),
                Err(_) => Err(Error::deadline(
                    format!("the program's TokenSource returned no token within {LOGIN_TIMEOUT:?}"),
                    Sent::Never,
                )),
            },
            Credentials::None | Credentials::Token(_) => Ok(None),
        }
    }

    async fn authenticate(&self, user: &str, password: &str) -> Result<Option<String>> {
        let outcome = self.requests.authenticate(user, password, self.endpoint.clone()).await;
        if matches!(outcome, Ok(Some(_))) {
            *self.former_password.lock() = None;
        }

        let is_refused = outcome.as_ref().is_err_and(|error| error.is(EtcdError::AuthFailed));
        let Some(former) = self.former_password.lock().clone().filter(|_| is_refused) else { return outcome };
        self.requests.authenticate(user, &former, self.endpoint.clone()).await
    }

    fn report(&self, error: &Error) {
        if self.has_password() {
            // For the waiting calls, the error means that they were never sent.
            self.waiters.report_failure(error.clone().prefixed("login").with_sent(Sent::Never), !error.is_transient());
        } else {
            self.waiters.report_failure(error.clone(), true);
        }
    }

    async fn wait_to_retry(&self, cause: RetryCause, pause: Duration) {
        sleep(pause).await;
        self.waiters.wait_for_any().await;
        if cause == RetryCause::SlowServer {
            tokio::select! {
                biased;
                () = self.requests.budget.draw(Priority::Normal) => {}
                () = self.draw_for_lease() => {}
            }
        }
    }

    async fn wait_to_hedge(&self, delay: Duration) {
        let began = Instant::now();
        let may_hurry = self.has_password() && self.has_other_members();
        let mut due = began + delay;
        loop {
            let regular_draw = async {
                sleep_until(due).await;
                self.waiters.wait_for_any().await;
                self.wait_for_connection().await;
                self.requests.budget.draw(Priority::Normal).await;
            };
            tokio::select! {
                biased;
                () = regular_draw => due = Instant::now() + HEDGE_DELAY_MIN,
                () = self.draw_for_lease(), if may_hurry => {}
            }

            // On a busy server, all requests slow down together. So hedge only if the health check is much faster than
            // the login has been.
            let prompt = self.requests.budget.prompt_answer_time();
            let limit = (began.elapsed() / 4).clamp(prompt / 2, prompt);
            let health_check = self.requests.is_responsive(method::HEALTH_CHECK, self.endpoint.clone(), limit);
            if !self.has_password() || health_check.await {
                return;
            }
        }
    }

    async fn draw_for_lease(&self) {
        self.waiters.hurried.notified().await;
        self.wait_for_connection().await;
        self.requests.budget.draw(Priority::Lease).await;
    }

    /// Waits until a member is connected. Until then no server is slow, so a hedge would waste the client's retry
    /// budget. Does not wait if the login is for one fixed endpoint.
    async fn wait_for_connection(&self) {
        if self.endpoint.is_none() {
            drop(self.requests.transport.ready().await);
        }
    }

    /// The delay before the next hedge. The second hedge follows after half of the first delay, so that one call can
    /// outlast both an election and a member that hangs. From then on, the delay doubles.
    fn hedge_delay(&self, earlier_hedges: u32) -> Duration {
        let first = if self.has_password() && !self.has_other_members() {
            SINGLE_ENDPOINT_HEDGE_DELAY
        } else {
            (self.requests.request_timeout / 2).clamp(HEDGE_DELAY_MIN, HEDGE_DELAY_MAX)
        };
        let Some(doublings) = earlier_hedges.checked_sub(1) else { return first };
        (first / 2).saturating_mul(2_u32.saturating_pow(doublings)).min(LOGIN_TIMEOUT)
    }

    fn has_password(&self) -> bool {
        matches!(self.credentials, Credentials::Password { .. })
    }

    fn has_other_members(&self) -> bool {
        self.endpoint.is_none() && self.requests.transport.endpoint_count() > 1
    }
}
