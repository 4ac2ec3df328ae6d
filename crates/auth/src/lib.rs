//! Identifies callers by token, password or client certificate. What a caller may do is decided by the store
//! ([`kvorum_store::auth`]) and by [`matrix`].
//!
//! Passwords are never stored or logged, and tokens are never logged.
//!
//! `matrix` says what each method requires of its caller. `tokens` decides which simple tokens are valid, `jwt` signs
//! and verifies JSON Web Tokens, and `passwords` hashes passwords.

pub mod limits;
pub mod matrix;
pub mod passwords;
pub mod tokens;

pub mod jwt;

use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::{digest, rand};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::{HeaderMap, HeaderValue};
use kvorum_api::EtcdError;
use kvorum_base::clock::MemberTime;
use kvorum_base::ids::bytes_to_hex;
use kvorum_store::{Caller, Reader, TokenChange};
use parking_lot::Mutex;

use crate::limits::REFUSAL_LINES_PER_SECOND_MAX;
use jwt::{Claims, Jwt};
use kvorum_base::repeats::RepeatLimit;
use passwords::{Pool, PoolPurpose};
use tokens::{Session, SimpleTokens, StorePosition};

pub use jwt::SignError;

/// Costs that bcrypt supports; any other value is replaced by the default, as in etcd.
const BCRYPT_COSTS: std::ops::RangeInclusive<u64> = 4..=31;
const BCRYPT_COST_DEFAULT: u32 = 10;

/// Random letters at the start of a simple token.
const TOKEN_LETTERS: usize = 16;

/// Followed by the user in base64, a dot, and the password in base64.
const PASSWORD_PREFIX: &str = "Password ";

/// An authenticated caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    pub user: Arc<str>,
    /// The auth revision at which the caller was authenticated.
    pub revision: u64,
}

impl Identity {
    pub fn caller(&self) -> Caller<'_> {
        Caller { user: &self.user, revision: self.revision }
    }
}

/// The credentials that a call presents.
#[derive(Clone, Default)]
pub struct Credentials {
    token: Option<HeaderValue>,
    /// Common name of the connection's verified client certificate, if such names count as users
    /// (`--client-cert-auth`).
    common_name: Option<Arc<str>>,
    needs_token: bool,
}

impl Credentials {
    /// Reads the metadata of a call that came over a connection with this certificate user. A call through the JSON
    /// gateway presents the gateway's certificate, which does not identify the caller (CVE-2018-16886).
    pub fn of_call(headers: &HeaderMap, certificate_user: Option<&Arc<str>>) -> Self {
        let token = headers.get("token").or_else(|| headers.get(http::header::AUTHORIZATION)).cloned();
        let by_gateway = || headers.contains_key("grpcgateway-accept");
        let common_name = certificate_user.filter(|_| !by_gateway()).cloned();
        Self { token, common_name, needs_token: false }
    }

    /// The credentials that another member forwards for its client.
    pub fn of_token(token: Option<&str>) -> Self {
        Self { token: token.and_then(|token| HeaderValue::from_str(token).ok()), ..Self::default() }
    }

    /// These credentials for a caller that reached the port with a certificate that is not its own.
    #[must_use]
    pub fn token_only(self) -> Self {
        Self { token: self.token, common_name: None, needs_token: true }
    }

    /// Whether the caller may do nothing without a valid token, and so nothing while authentication is disabled.
    pub fn needs_token(&self) -> bool {
        self.needs_token
    }

    pub fn token_header(&self) -> Option<&HeaderValue> {
        self.token.as_ref()
    }

    /// Whether the token claims to be a password, which only the diagnosis accepts.
    pub fn has_password(&self) -> bool {
        self.token().is_some_and(|token| token.starts_with(PASSWORD_PREFIX))
    }

    fn user_and_password(&self) -> Option<(String, String)> {
        let (user, password) = self.token()?.strip_prefix(PASSWORD_PREFIX)?.split_once('.')?;
        let text = |encoded| String::from_utf8(STANDARD.decode(encoded).ok()?).ok();
        Some((text(user)?, text(password)?))
    }

    /// The token itself. A header that is not text cannot hold a valid token and counts as an empty one, which is
    /// refused as well.
    pub fn token(&self) -> Option<&str> {
        let token = self.token.as_ref()?.to_str().unwrap_or_default();
        Some(token.strip_prefix("Bearer ").unwrap_or(token))
    }
}

/// A verified token, cached by each connection thread. Every thread has its own copy of the user name, because it is
/// cloned for every call: a reference count shared by all threads would make the cores contend for its cache line.
#[derive(Clone)]
pub enum VerifiedToken {
    Simple(Arc<str>, Arc<Session>),
    Jwt(Arc<str>, Arc<Claims>),
}

enum Tokens {
    /// `--auth-token ''`: login by password is disabled.
    None,
    Simple(SimpleTokens),
    Jwt(Arc<Jwt>),
}

/// Everything that a member needs to authenticate callers.
pub struct Authenticator {
    tokens: Tokens,
    pub passwords: Pool,
    /// Signs and verifies JSON Web Tokens.
    pub signatures: Pool,
    /// Limits the log lines about refused callers: a flood of wrong passwords must neither fill the log nor make
    /// threads wait for it.
    pub refusals: RepeatLimit,
    pub bcrypt_cost: u32,
    /// A digest of the last correct password with its hash: a diagnosis makes several calls.
    last_password: Mutex<Vec<u8>>,
}

/// Why `--auth-token` is unusable. The text shows no key.
#[derive(Debug, thiserror::Error)]
pub enum TokenOptionError {
    #[error("--auth-token: invalid auth options: {0:?} is not name=value")]
    NoPair(String),
    #[error("--auth-token: invalid auth options: {0:?} is given twice")]
    Repeated(String),
    #[error("--auth-token: invalid auth options: unknown kind {0:?}")]
    UnknownKind(String),
    #[error("--auth-token: {0}")]
    Jwt(jwt::JwtOptionError),
}

impl Authenticator {
    /// From `--auth-token`, `--auth-token-ttl` and `--bcrypt-cost`, and the memory for simple tokens.
    pub fn new(token: &str, ttl_seconds: u64, bcrypt_cost: u64, bytes_max: u64) -> Result<Self, TokenOptionError> {
        let tokens = Tokens::from_option(token, ttl_seconds, bytes_max)?;
        let usable = u32::try_from(bcrypt_cost).ok().filter(|_| BCRYPT_COSTS.contains(&bcrypt_cost));
        if usable.is_none() {
            tracing::warn!(
                given = bcrypt_cost,
                used = BCRYPT_COST_DEFAULT,
                "use default bcrypt cost instead of the invalid given cost"
            );
        }
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let passwords = Pool::new(PoolPurpose::Passwords, cores);
        let signatures = Pool::new(PoolPurpose::Signatures, cores);
        Ok(Self {
            tokens,
            passwords,
            signatures,
            refusals: RepeatLimit::per_second(REFUSAL_LINES_PER_SECOND_MAX),
            bcrypt_cost: usable.unwrap_or(BCRYPT_COST_DEFAULT),
            last_password: Mutex::default(),
        })
    }

    /// The member has caught up after its start, and is about to serve clients.
    pub fn record_serving(&self, reader: &Reader) {
        if let Tokens::Simple(tokens) = &self.tokens {
            tokens.record_serving(reader.applied_index());
        }
    }

    /// Updates the tokens as applied entries require. Must be called before further entries are applied, and before the
    /// replies to these are sent.
    pub fn record_applied(&self, now: MemberTime, reader: &Reader, changes: Vec<TokenChange>) {
        if let Tokens::Simple(tokens) = &self.tokens {
            tokens.record_applied(now, StorePosition::of(reader), changes);
        }
    }

    /// A received database has replaced the store. Must be called before further entries are applied.
    pub fn record_installed(&self, reader: &Reader) {
        if let Tokens::Simple(tokens) = &self.tokens {
            tokens.record_installed(StorePosition::of(reader));
        }
    }

    /// Ends the token of a logout that is being applied. A logout changes no auth revision, so a read could otherwise
    /// see the entries after it before [`Self::record_applied`].
    pub fn record_change_early(&self, change: &TokenChange) {
        if let (Tokens::Simple(tokens), TokenChange::Ended { token }) = (&self.tokens, change) {
            tokens.end_now(token);
        }
    }

    /// Whether this simple token, which was valid, has ended. False for a token of another kind.
    pub fn has_ended(&self, now: MemberTime, token: &str) -> bool {
        matches!(&self.tokens, Tokens::Simple(tokens) if tokens.find(now, token).is_none())
    }

    /// Whether another login is possible.
    pub fn has_room(&self, now: MemberTime) -> bool {
        match &self.tokens {
            Tokens::Simple(tokens) => !tokens.is_full(now),
            _ => true,
        }
    }

    /// The number of simple tokens, and its limit; `None` with another kind.
    pub fn token_count(&self, now: MemberTime) -> Option<(usize, usize)> {
        if let Tokens::Simple(tokens) = &self.tokens { Some(tokens.count(now)) } else { None }
    }

    /// The unguessable part of a simple token; empty for other kinds.
    pub fn token_prefix(&self) -> String {
        if matches!(self.tokens, Tokens::Simple(_)) { random_letters() } else { String::new() }
    }

    /// Who creates the token for a login.
    pub fn signer(&self) -> Signer {
        match &self.tokens {
            Tokens::None => Signer::Nobody,
            Tokens::Simple(_) => Signer::Log,
            Tokens::Jwt(jwt) => Signer::Jwt(Arc::clone(jwt)),
        }
    }

    /// Checks that a verified token is still valid, and returns its user.
    pub fn confirm(&self, now: MemberTime, proven: &VerifiedToken) -> Option<Identity> {
        match (proven, &self.tokens) {
            (VerifiedToken::Simple(user, session), Tokens::Simple(tokens)) => {
                tokens.confirm(now, session).map(|revision| Identity { user: user.clone(), revision })
            }
            (VerifiedToken::Jwt(user, claims), Tokens::Jwt(_)) => {
                claims.is_current().then(|| Identity { user: user.clone(), revision: claims.revision })
            }
            _ => None,
        }
    }

    /// Verifies a token that is not cached. This may wait for a thread that verifies signatures. If the token is newer
    /// than the store, it may also wait for `linearize`, which ends when the store has all that was committed before.
    pub async fn verify_token(
        &self,
        now: MemberTime,
        reader: &Reader,
        token: &str,
        linearize: impl Future<Output = Result<(), EtcdError>>,
    ) -> Result<VerifiedToken, EtcdError> {
        match &self.tokens {
            Tokens::None => Err(EtcdError::InvalidAuthToken),
            Tokens::Simple(tokens) => {
                let catch_up = async { linearize.await.ok().map(|()| reader.applied_index()) };
                let session = tokens.verify(now, token, catch_up).await?;
                Ok(VerifiedToken::Simple(Arc::from(&*session.user), session))
            }
            Tokens::Jwt(jwt) => {
                let jwt = Arc::clone(jwt);
                let token = token.to_owned();
                let claims = self.signatures.run(move || jwt.verify(&token)).await?;
                let claims = claims.ok_or(EtcdError::InvalidAuthToken)?;
                if claims.revision > reader.auth().revision() {
                    // The token is valid either way, but the store may not know its user yet.
                    linearize.await.ok();
                }
                Ok(VerifiedToken::Jwt(claims.user.as_str().into(), Arc::new(claims)))
            }
        }
    }

    /// Identifies a caller [with a password](Credentials::has_password) by this member's copy of the users, which may
    /// be old.
    pub async fn verify_password(&self, reader: &Reader, credentials: &Credentials) -> Result<Identity, EtcdError> {
        let allowed = credentials.user_and_password().filter(|_| !matches!(self.tokens, Tokens::None));
        let (user, password) = allowed.ok_or(EtcdError::AuthFailed)?;
        let (Some(hash), revision) = reader.password_hash(&user)? else { return Err(EtcdError::AuthFailed) };
        let digest = digest::digest(&digest::SHA256, &[&hash[..], password.as_bytes()].concat()).as_ref().to_vec();
        let is_known = *self.last_password.lock() == digest;
        if !is_known && !self.passwords.run(move || passwords::is_password(&password, &hash)).await? {
            return Err(EtcdError::AuthFailed);
        }
        *self.last_password.lock() = digest;
        Ok(Identity { user: user.into(), revision })
    }

    /// The same on members that accept each other's tokens. Shows no key.
    pub fn describe_tokens(&self) -> String {
        match &self.tokens {
            Tokens::None => String::new(),
            Tokens::Simple(_) => "simple".to_owned(),
            Tokens::Jwt(jwt) => jwt.describe(),
        }
    }

    /// Identifies a caller without using a cache; `None` if the call presents no credentials.
    pub async fn identify(
        &self,
        reader: &Reader,
        now: MemberTime,
        credentials: &Credentials,
        linearize: impl Future<Output = Result<(), EtcdError>>,
    ) -> Result<Option<Identity>, EtcdError> {
        let Some(token) = credentials.token() else { return Ok(certified(credentials, reader.auth().revision())) };
        let proven = self.verify_token(now, reader, token, linearize).await?;
        self.confirm(now, &proven).map(Some).ok_or(EtcdError::InvalidAuthToken)
    }
}

/// The user named by the client certificate, for a call without a token.
pub fn certified(credentials: &Credentials, auth_revision: u64) -> Option<Identity> {
    let user = credentials.common_name.as_ref()?;
    Some(Identity { user: Arc::clone(user), revision: auth_revision })
}

/// Who creates the token for a login.
pub enum Signer {
    Nobody,
    /// The token is part of the applied entry.
    Log,
    Jwt(Arc<Jwt>),
}

impl Tokens {
    fn from_option(option: &str, ttl_seconds: u64, bytes_max: u64) -> Result<Self, TokenOptionError> {
        let mut parts = option.split(',');
        let kind = parts.next().unwrap_or_default();
        let mut options: Vec<(&str, &str)> = Vec::new();
        for part in parts {
            let (name, value) = part
                .split_once('=')
                .filter(|(_, value)| !value.contains('='))
                .ok_or_else(|| TokenOptionError::NoPair(part.to_owned()))?;
            if options.iter().any(|(other, _)| *other == name) {
                return Err(TokenOptionError::Repeated(name.to_owned()));
            }
            options.push((name, value));
        }
        match kind {
            "" => Ok(Self::None),
            "simple" => {
                // 0 means the default, as in etcd.
                let seconds = if ttl_seconds == 0 { 300 } else { ttl_seconds };
                Ok(Self::Simple(SimpleTokens::new(Duration::from_secs(seconds), bytes_max)))
            }
            "jwt" => {
                let jwt = Jwt::from_options(&options, |path| std::fs::read(path)).map_err(TokenOptionError::Jwt)?;
                Ok(Self::Jwt(Arc::new(jwt)))
            }
            other => Err(TokenOptionError::UnknownKind(other.to_owned())),
        }
    }
}

/// Identifies a token in log lines without revealing it, as in etcd.
pub fn fingerprint(token: &str) -> String {
    let digest = digest::digest(&digest::SHA256, token.as_bytes());
    bytes_to_hex(&digest.as_ref()[..6])
}

/// Random bytes for salts.
pub fn random<const LENGTH: usize>() -> [u8; LENGTH] {
    let mut bytes = [0; LENGTH];
    rand::fill(&mut bytes).expect("the operating system provides random bytes");
    bytes
}

/// Random letters of both cases, uniformly distributed.
fn random_letters() -> String {
    const LETTERS: &[u8; 52] = b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";
    // The largest multiple of the number of letters that fits into a byte.
    const BOUND: u8 = 208;
    let mut text = String::with_capacity(TOKEN_LETTERS);
    while text.len() < TOKEN_LETTERS {
        let usable = random::<32>().into_iter().filter(|byte| *byte < BOUND);
        let letters = usable.map(|byte| char::from(LETTERS[usize::from(byte) % LETTERS.len()]));
        text.extend(letters.take(TOKEN_LETTERS - text.len()));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_name_the_invalid_option() {
        let refusal = |option: &str| {
            Authenticator::new(option, 300, 10, u64::MAX).err().map(|error| error.to_string()).unwrap_or_default()
        };
        assert_eq!(refusal("simple"), "");
        assert_eq!(refusal(""), "");
        for (option, text) in [
            ("token", "unknown kind"),
            ("simple,a", "name=value"),
            ("simple,a=b=c", "name=value"),
            ("jwt,ttl=1m,ttl=2m", "twice"),
            ("jwt", "sign-method"),
            ("jwt,sign-method=none", "\"none\""),
            ("jwt,sign-method=RS256", "missing key data"),
            ("jwt,sign-method=HS256,pub-key=/nonexistent", "/nonexistent"),
            ("jwt,sign-method=HS256,ttl=soon", "ttl"),
        ] {
            assert!(refusal(option).contains(text), "{option}: {}", refusal(option));
        }
    }

    #[test]
    fn cve_2018_16886_a_gateways_certificate_is_nobodys() {
        let name: Arc<str> = "proxy".into();
        let mut headers = HeaderMap::new();
        let identity = |headers: &HeaderMap| certified(&Credentials::of_call(headers, Some(&name)), 7);
        assert_eq!(identity(&headers), Some(Identity { user: "proxy".into(), revision: 7 }));
        headers.insert("grpcgateway-accept", HeaderValue::from_static("*/*"));
        assert_eq!(identity(&headers), None);
    }

    #[test]
    fn tokens_are_read_from_both_headers() {
        let mut headers = HeaderMap::new();
        headers.insert("authorization", HeaderValue::from_static("Bearer a.1"));
        assert_eq!(Credentials::of_call(&headers, None).token(), Some("a.1"));
        headers.insert("token", HeaderValue::from_static("b.2"));
        assert_eq!(Credentials::of_call(&headers, None).token(), Some("b.2"));
        headers.insert("token", HeaderValue::from_bytes(b"\xff").expect("opaque bytes"));
        assert_eq!(Credentials::of_call(&headers, None).token(), Some(""));
    }

    #[test]
    fn token_letters_are_random() {
        let one = random_letters();
        let other = random_letters();
        assert!(one.len() == TOKEN_LETTERS && one.bytes().all(|byte| byte.is_ascii_alphabetic()));
        assert_ne!(one, other);
    }
}
