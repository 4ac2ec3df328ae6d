//! The authentication token that all calls and streams of a client share. It is requested when first needed, and again
//! after the server has rejected it or [has been found to hang on it](token_check).
//!
//! A login costs the server a password hash, which is slow on purpose, even if the client gives up on the login. So a
//! late answer alone never starts a login, and a login runs in a task of its own, which no caller's timeout or
//! cancellation ends.
//!
//! Passwords and tokens are never logged and never part of an error.

mod attempts;
mod token_check;
mod waiters;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::task::AbortHandle;
use tokio::time::Instant;

use crate::config::{Config, Credentials};
use crate::error::{Error, Result};
use crate::own_requests::OwnRequests;
use crate::runtime;

use attempts::{FormerPassword, LoginAttempts};
use waiters::{Waiter, Waiters};

/// A token, and the login that it came from.
#[derive(Clone, Default)]
pub struct Token {
    pub text: Option<Arc<str>>,
    /// How many logins had succeeded when this token was issued. It tells tokens apart.
    generation: u64,
    /// How often `set_user` had switched to another user when this token was issued.
    user_generation: u64,
}

/// The endpoint to which a caller is bound, if any.
type FixedEndpoint = Option<Arc<str>>;

/// The login of a client. Its tasks end when it is dropped.
pub struct Login {
    state: Arc<Mutex<State>>,
    requests: Arc<OwnRequests>,
}

struct State {
    credentials: Credentials,
    former_password: FormerPassword,
    token: Token,
    is_valid: bool,
    /// The logins in progress. Callers that are bound to an endpoint have their own login there, so that other callers
    /// do not wait for that endpoint. The first token that any login gets serves all callers.
    running: BTreeMap<FixedEndpoint, RunningLogin>,
    token_check: Option<AbortOnDrop>,
    /// When a member last showed that it accepts the token.
    accepted_at: Option<Instant>,
    /// How long the requests since the last answer have waited before their callers gave up.
    abandoned_wait: Duration,
}

struct RunningLogin {
    waiters: Arc<Waiters>,
    _task: AbortOnDrop,
}

/// Aborts its task when dropped.
struct AbortOnDrop(AbortHandle);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl Login {
    pub fn new(config: &Config, requests: Arc<OwnRequests>) -> Self {
        let mut state = State {
            credentials: config.credentials.clone(),
            former_password: FormerPassword::default(),
            token: Token::default(),
            is_valid: false,
            running: BTreeMap::new(),
            token_check: None,
            accepted_at: None,
            abandoned_wait: Duration::ZERO,
        };

        state.is_valid = !state.can_refresh();
        if let Credentials::Token(token) = &config.credentials {
            state.token.text = Some(token.as_str().into());
        }
        Self { state: Arc::new(Mutex::new(state)), requests }
    }

    /// Whether neither a user nor a token is configured.
    pub fn is_anonymous(&self) -> bool {
        matches!(self.state.lock().credentials, Credentials::None)
    }

    /// Whether the client can get a new token, because it has a password or a token source.
    pub fn can_refresh(&self) -> bool {
        self.state.lock().can_refresh()
    }

    /// Whether there is a password, so that "user name is empty" means that authentication was just enabled.
    pub fn has_password(&self) -> bool {
        matches!(self.state.lock().credentials, Credentials::Password { .. })
    }

    /// Replaces the credentials for all later logins. The token stays in use if it belongs to the same user.
    pub fn set_user(&self, user: String, password: String) {
        let mut state = self.state.lock();
        let former_password = match &state.credentials {
            Credentials::Password { user: current, password } if *current == user => Some(password.clone()),
            _ => None,
        };

        if former_password.is_none() {
            state.is_valid = false;
            state.token.user_generation += 1;
        }
        // A repeated call must keep the fallback, because the cluster may not have accepted the new password yet.
        if former_password.as_ref() != Some(&password) {
            state.former_password = Arc::new(Mutex::new(former_password));
        }
        state.credentials = Credentials::Password { user, password };
        // Cancel the running logins. Their waiting callers then start a login with the new credentials.
        state.running.clear();
    }

    /// The token to use; None if a login is needed.
    pub fn valid_token(&self) -> Option<Token> {
        let state = self.state.lock();
        state.is_valid.then(|| state.token.clone())
    }

    /// Whether new calls still use this token.
    pub fn is_in_use(&self, token: &Token) -> bool {
        self.state.lock().is_in_use(token)
    }

    /// Whether [`Self::set_user`] has named another user since this token was issued.
    pub fn is_of_former_user(&self, token: &Token) -> bool {
        self.state.lock().token.user_generation != token.user_generation
    }

    /// Marks `token` as stale after the server rejected it. A newer token stays in use.
    pub fn invalidate(&self, token: &Token) {
        self.state.lock().invalidate(token);
    }

    /// Waits for a valid token, and starts a login on `runtime` unless one is running. While the login is retried,
    /// `last_failure` holds its latest error, so that a caller whose time runs out can report the cause.
    pub async fn wait_for_token(
        &self,
        endpoint: &FixedEndpoint,
        runtime: &Handle,
        last_failure: &mut Option<Error>,
    ) -> Result<Token> {
        loop {
            let waiter = {
                let mut state = self.state.lock();
                if state.is_valid {
                    return Ok(state.token.clone());
                }
                self.join_or_start(&mut state, endpoint, runtime)
            };
            waiter.wait(last_failure).await?;

            // A login that has succeeded or was cancelled is removed from `running`. If it is still there, its task has
            // died.
            let mut state = self.state.lock();
            if state.running.get(endpoint).is_some_and(|login| Arc::ptr_eq(&login.waiters, &waiter.waiters)) {
                state.running.remove(endpoint);
                return Err(runtime::ended());
            }
        }
    }

    /// Tells the running logins that a lease may expire while it waits for a token, so that they may use the retry
    /// budget's reserve for leases.
    pub fn hurry(&self) {
        self.state.lock().running.values().for_each(|login| login.waiters.hurried.notify_waiters());
    }

    /// Starts timing the wait for the answer to a request with `token`, until the result is dropped. None if the client
    /// cannot get a new token, so that a check of the token would be useless.
    pub fn begin_wait<'a>(&'a self, token: &'a Token) -> Option<AnswerWait<'a>> {
        let state = self.state.lock();
        let earlier_wait = state.abandoned_wait;
        state.can_refresh().then(|| AnswerWait { login: self, token, began: Instant::now(), earlier_wait, end: None })
    }

    /// Finds out in the background whether the cluster lets requests with `token` hang, and marks the token as stale if
    /// it does. `waited` is how long a request with the token has been unanswered.
    pub fn check_token(&self, token: &Token, waited: Duration, runtime: &Handle) {
        let mut state = self.state.lock();
        let is_running = state.token_check.as_ref().is_some_and(|check| !check.0.is_finished());
        let was_accepted = state.accepted_at.is_some_and(|accepted_at| accepted_at.elapsed() < waited);
        if is_running || was_accepted || !state.can_refresh() || !state.is_in_use(token) {
            return;
        }
        let Some(text) = token.text.clone() else { return };

        let shared = Arc::clone(&self.state);
        let requests = Arc::clone(&self.requests);
        let token = token.clone();
        let accepted_before = state.accepted_at;
        let check = runtime.spawn(async move {
            let was_accepted = || shared.lock().accepted_at != accepted_before;
            if token_check::cluster_hangs_on(text, &requests, was_accepted).await {
                tracing::debug!("the cluster answers requests without the token, but none with it; logging in again");
                shared.lock().invalidate(&token);
            }
        });
        state.token_check = Some(AbortOnDrop(check.abort_handle()));
    }

    fn join_or_start(&self, state: &mut State, endpoint: &FixedEndpoint, runtime: &Handle) -> Waiter {
        if let Some(login) = state.running.get(endpoint) {
            return login.waiters.join();
        }

        let waiters = Arc::new(Waiters::default());
        let waiter = waiters.join();
        let attempts = LoginAttempts {
            requests: Arc::clone(&self.requests),
            credentials: state.credentials.clone(),
            former_password: Arc::clone(&state.former_password),
            endpoint: endpoint.clone(),
            waiters: Arc::clone(&waiters),
        };

        let shared = Arc::clone(&self.state);
        let user_generation = state.token.user_generation;
        let task = runtime.spawn(async move {
            let text = attempts.until_success().await;
            // `set_user` may have changed the user meanwhile: its abort does not stop a task that is running on another
            // thread.
            let mut state = shared.lock();
            if state.token.user_generation == user_generation {
                state.replace_token(text);
            }
        });

        let login = RunningLogin { waiters, _task: AbortOnDrop(task.abort_handle()) };
        state.running.insert(endpoint.clone(), login);
        waiter
    }
}

impl Drop for Login {
    fn drop(&mut self) {
        let mut state = self.state.lock();
        state.running.clear();
        state.token_check = None;
    }
}

impl State {
    fn can_refresh(&self) -> bool {
        matches!(self.credentials, Credentials::Password { .. } | Credentials::Source(_))
    }

    fn is_in_use(&self, token: &Token) -> bool {
        self.is_valid && self.token.generation == token.generation
    }

    fn invalidate(&mut self, token: &Token) {
        if self.can_refresh() && self.is_in_use(token) {
            self.is_valid = false;
            self.token_check = None;
        }
    }

    fn replace_token(&mut self, text: Option<String>) {
        self.token.text = text.map(Into::into);
        self.token.generation += 1;
        self.is_valid = true;
        self.running.clear();
        self.token_check = None;
        self.accepted_at = None;
        self.abandoned_wait = Duration::ZERO;
    }
}

/// Times the wait for one answer. Waits that callers abandon are added up, so that the token is also checked if every
/// caller gives up before its request is overdue.
pub struct AnswerWait<'a> {
    login: &'a Login,
    token: &'a Token,
    began: Instant,
    /// The sum of the abandoned waits before this one.
    pub earlier_wait: Duration,
    /// How the wait has ended. None while it lasts; if it is still None on drop, the caller has abandoned the wait.
    pub end: Option<WaitEnd>,
}

impl AnswerWait<'_> {
    /// Marks the wait as overdue, and resets the sum of abandoned waits, since the token is being checked.
    pub fn set_overdue(&mut self) {
        self.login.state.lock().abandoned_wait = Duration::ZERO;
        self.end = Some(WaitEnd::Overdue);
    }
}

/// How the wait for an answer has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum WaitEnd {
    /// The answer shows that the member has verified the token.
    TokenAccepted,
    /// The request got a failure, or an answer that does not show whether the member has verified the token.
    Answered,
    /// The request became overdue, and was not answered after that.
    Overdue,
}

impl Drop for AnswerWait<'_> {
    fn drop(&mut self) {
        let mut state = self.login.state.lock();
        let now = Instant::now();
        state.abandoned_wait = match self.end {
            Some(_) => Duration::ZERO,
            None => state.abandoned_wait + (now - self.began),
        };
        if self.end == Some(WaitEnd::TokenAccepted) && state.is_in_use(self.token) {
            state.accepted_at = Some(now);
        }
    }
}
