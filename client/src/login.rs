//! The authentication token of calls: requested when first needed, once for all waiting calls, and again after the
//! server rejected it as stale or left a request with it unanswered. Passwords and tokens are never logged and never part of an error.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::config::Credentials;
use crate::error::Result;

/// The pause between logins for a token that was not rejected, so that they add little to the load of a slow cluster.
const DOUBT_PAUSE: Duration = Duration::from_secs(10);

/// A token and the number of the login that it came from.
#[derive(Clone, Default)]
pub struct Token {
    pub text: Option<Arc<str>>,
    generation: u64,
}

/// The state of a login.
pub struct Login {
    credentials: Credentials,
    current: Mutex<Current>,
    /// Locked during a login, while other calls wait for its token.
    login_lock: tokio::sync::Mutex<()>,
    /// Notified of each new token, which may come from a login that does not hold the lock.
    replaced: Notify,
}

#[derive(Default)]
struct Current {
    token: Token,
    is_fresh: bool,
    /// A login for a doubted token is running.
    is_doubted: bool,
    /// When the cluster last answered such a login.
    doubted_at: Option<Instant>,
    /// How long the requests since the last answer have waited before they were given up.
    silence: Duration,
}

impl Login {
    pub fn new(credentials: Credentials) -> Self {
        let mut current = Current::default();
        match &credentials {
            Credentials::None => current.is_fresh = true,
            Credentials::Token(token) => {
                current.token.text = Some(token.as_str().into());
                current.is_fresh = true;
            }
            Credentials::Password { .. } | Credentials::Source(_) => {}
        }
        Self {
            credentials,
            current: Mutex::new(current),
            login_lock: tokio::sync::Mutex::default(),
            replaced: Notify::new(),
        }
    }

    /// Whether neither a user nor a token is configured.
    pub fn is_anonymous(&self) -> bool {
        matches!(self.credentials, Credentials::None)
    }

    /// Whether a stale token can be replaced.
    pub fn can_refresh(&self) -> bool {
        matches!(self.credentials, Credentials::Password { .. } | Credentials::Source(_))
    }

    /// Whether there is a password, so that "user name is empty" means that authentication was just enabled.
    pub fn has_password(&self) -> bool {
        matches!(self.credentials, Credentials::Password { .. })
    }

    /// Marks `token` as stale after the server rejected it. A newer token stays in use.
    pub fn invalidate(&self, token: &Token) {
        let mut current = self.current.lock();
        if self.can_refresh() && current.token.generation == token.generation {
            current.is_fresh = false;
        }
    }

    /// The token to use. `authenticate` turns a user and a password into a token, or None if authentication is disabled
    /// on the server.
    pub async fn token<F>(&self, authenticate: impl FnOnce(String, String) -> F) -> Result<Token>
    where
        F: Future<Output = Result<Option<String>>>,
    {
        if let Some(token) = self.fresh() {
            return Ok(token);
        }
        let in_turn = async {
            let _lock = self.login_lock.lock().await;
            self.token_out_of_turn(authenticate).await
        };
        tokio::select! {
            biased;
            token = self.wait_for_fresh() => Ok(token),
            token = in_turn => token,
        }
    }

    /// As [`Self::token`], but without waiting for a login that is running. The first answer serves all.
    pub async fn token_out_of_turn<F>(&self, authenticate: impl FnOnce(String, String) -> F) -> Result<Token>
    where
        F: Future<Output = Result<Option<String>>>,
    {
        if let Some(token) = self.fresh() {
            return Ok(token);
        }
        let text = self.request_token(authenticate).await?;
        Ok(self.replace(&mut self.current.lock(), text))
    }

    /// Times a request until the result is dropped.
    pub fn begin_wait(&self) -> Wait<'_> {
        let earlier_silence = self.current.lock().silence;
        Wait { login: self, began: Instant::now(), earlier_silence, is_settled: false }
    }

    /// Whether to replace a token whose request is overdue. If so, [`Self::end_doubt`] must follow.
    pub fn begin_doubt(&self, token: &Token) -> bool {
        let mut current = self.current.lock();
        let is_in_use = current.is_fresh && current.token.generation == token.generation && token.text.is_some();
        let is_due = !current.is_doubted && current.doubted_at.is_none_or(|last| last.elapsed() >= DOUBT_PAUSE);
        let begins = self.can_refresh() && is_in_use && is_due;
        current.is_doubted |= begins;
        begins
    }

    /// If the login has failed, the token stays in use: it may still serve reads that need no quorum.
    pub fn end_doubt(&self, login: Result<Option<String>>) {
        let mut current = self.current.lock();
        current.is_doubted = false;
        if !login.as_ref().is_err_and(|error| error.is_transient()) {
            current.doubted_at = Some(Instant::now());
        }
        if let Ok(text) = login {
            self.replace(&mut current, text);
        }
    }

    pub async fn request_token<F>(&self, authenticate: impl FnOnce(String, String) -> F) -> Result<Option<String>>
    where
        F: Future<Output = Result<Option<String>>>,
    {
        match &self.credentials {
            Credentials::Password { user, password } => authenticate(user.clone(), password.clone()).await,
            Credentials::Source(source) => source.token().await.map(Some),
            Credentials::None | Credentials::Token(_) => Ok(None),
        }
    }

    fn replace(&self, current: &mut Current, text: Option<String>) -> Token {
        current.token = Token { text: text.map(Into::into), generation: current.token.generation + 1 };
        current.is_fresh = true;
        self.replaced.notify_waiters();
        current.token.clone()
    }

    async fn wait_for_fresh(&self) -> Token {
        loop {
            let replaced = self.replaced.notified();
            if let Some(token) = self.fresh() {
                return token;
            }
            replaced.await;
        }
    }

    fn fresh(&self) -> Option<Token> {
        let current = self.current.lock();
        current.is_fresh.then(|| current.token.clone())
    }
}

/// The wait for one answer. Waits that are given up add up, since a caller may end each before it is overdue.
pub struct Wait<'a> {
    login: &'a Login,
    began: Instant,
    pub earlier_silence: Duration,
    /// The request was answered, or its token doubted: the count begins again.
    pub is_settled: bool,
}

impl Drop for Wait<'_> {
    fn drop(&mut self) {
        let mut current = self.login.current.lock();
        current.silence = if self.is_settled { Duration::ZERO } else { current.silence + self.began.elapsed() };
    }
}
