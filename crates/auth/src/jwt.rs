//! JSON Web Tokens: `--auth-token jwt,sign-method=...,priv-key=...,pub-key=...,ttl=...`. A token itself contains the
//! user and the auth revision at which it was issued, so members only need the key. All of etcd's methods are
//! supported.
//!
//! Tokens are always verified with the configured method. A token that names another method is refused.

use std::io;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use aws_lc_rs::{digest, hmac};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::Value;

use kvorum_base::golang::parse_duration;
use kvorum_base::ids::bytes_to_hex;
use kvorum_net::keys::{Curve, Hash, Key, KeyError, KeyKind, Signing, private_key, public_key};

/// etcd's default for `ttl`.
const DEFAULT_TTL: Duration = Duration::from_secs(300);

/// Longer tokens are refused at once, since any request may carry one.
const TOKEN_BYTES_MAX: usize = 16 * 1024;

/// The content of a valid token.
#[derive(Clone, Debug, PartialEq)]
pub struct Claims {
    pub user: String,
    pub revision: u64,
    /// Unix time in seconds at which the token expires; `None`: never.
    pub expires: Option<f64>,
}

/// Why a token could not be signed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SignError {
    /// Only a public key is configured.
    VerifyOnly,
    Failed,
}

impl SignError {
    /// etcd's text.
    pub fn text(self) -> &'static str {
        match self {
            Self::VerifyOnly => "auth: token signing attempted with verify-only key",
            Self::Failed => "auth: signing a token failed",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Family {
    Hmac,
    RsaPkcs1,
    RsaPss,
    Elliptic(Curve),
    Ed25519,
}

struct Method {
    name: &'static str,
    family: Family,
    hash: Hash,
}

const METHODS: [Method; 13] = [
    Method { name: "HS256", family: Family::Hmac, hash: Hash::Sha256 },
    Method { name: "HS384", family: Family::Hmac, hash: Hash::Sha384 },
    Method { name: "HS512", family: Family::Hmac, hash: Hash::Sha512 },
    Method { name: "RS256", family: Family::RsaPkcs1, hash: Hash::Sha256 },
    Method { name: "RS384", family: Family::RsaPkcs1, hash: Hash::Sha384 },
    Method { name: "RS512", family: Family::RsaPkcs1, hash: Hash::Sha512 },
    Method { name: "PS256", family: Family::RsaPss, hash: Hash::Sha256 },
    Method { name: "PS384", family: Family::RsaPss, hash: Hash::Sha384 },
    Method { name: "PS512", family: Family::RsaPss, hash: Hash::Sha512 },
    Method { name: "ES256", family: Family::Elliptic(Curve::P256), hash: Hash::Sha256 },
    Method { name: "ES384", family: Family::Elliptic(Curve::P384), hash: Hash::Sha384 },
    Method { name: "ES512", family: Family::Elliptic(Curve::P521), hash: Hash::Sha512 },
    Method { name: "EdDSA", family: Family::Ed25519, hash: Hash::Sha512 },
];

enum TokenKey {
    Hmac(Box<hmac::Key>),
    Private(Key, Signing),
    /// Can only verify.
    Public(Key, Signing),
}

pub struct Jwt {
    method: &'static Method,
    ttl: Duration,
    key: TokenKey,
}

/// Why the options of JSON Web Tokens are unusable. The text shows no key.
#[derive(Debug, thiserror::Error)]
pub enum JwtOptionError {
    #[error("ttl: {0}")]
    Ttl(String),
    #[error("no sign-method is given")]
    NoMethod,
    #[error("invalid auth signature method {0:?}")]
    UnknownMethod(String),
    /// The options that can name the key.
    #[error("auth: missing key data ({0})")]
    NoKey(&'static str),
    #[error("{option}: {path}: {error}")]
    Unreadable { option: &'static str, path: String, error: io::Error },
    #[error("{option}: {error}")]
    UnusableKey { option: &'static str, error: KeyError },
    #[error("{option}: {method} needs another kind of key than {kind:?}")]
    WrongKind { option: &'static str, method: &'static str, kind: KeyKind },
    #[error("auth: public and private keys don't match")]
    Mismatch,
    #[error("priv-key: {method} cannot sign with this key of {bits} bits: use a longer one")]
    ShortKey { method: &'static str, bits: usize },
}

impl Jwt {
    /// Parses the options after `jwt,`. `read` reads a file.
    pub fn from_options(
        options: &[(&str, &str)],
        read: impl Fn(&str) -> io::Result<Vec<u8>>,
    ) -> Result<Self, JwtOptionError> {
        let option = |name: &str| options.iter().find(|(key, value)| *key == name && !value.is_empty());
        for (name, _) in options {
            if !["sign-method", "pub-key", "priv-key", "ttl"].contains(name) {
                tracing::warn!(option = *name, "unknown JWT option");
            }
        }
        let ttl = match option("ttl") {
            Some((_, text)) => {
                let nanoseconds = parse_duration(text).map_err(JwtOptionError::Ttl)?;
                // A token with a negative lifetime expires at once.
                Duration::from_nanos(u64::try_from(nanoseconds).unwrap_or(0))
            }
            None => DEFAULT_TTL,
        };
        let (_, name) = option("sign-method").ok_or(JwtOptionError::NoMethod)?;
        let method = METHODS
            .iter()
            .find(|method| method.name == *name)
            .ok_or_else(|| JwtOptionError::UnknownMethod((*name).to_owned()))?;
        let file = |name: &'static str| {
            let load = |path: &str| {
                read(path).map_err(|error| JwtOptionError::Unreadable { option: name, path: path.to_owned(), error })
            };
            option(name).map(|(_, path)| load(path)).transpose()
        };
        let public = file("pub-key")?;
        let private = file("priv-key")?;
        let key = read_keys(method, public.as_deref(), private.as_deref())?;
        Ok(Self { method, ttl, key })
    }

    /// Signs a token for a user who was authenticated at an auth revision.
    pub fn sign(&self, user: &str, revision: u64) -> Result<String, SignError> {
        let expires = now().saturating_add(self.ttl).as_secs();
        let header = format!(r#"{{"alg":"{}","typ":"JWT"}}"#, self.method.name);
        let user = Value::from(user);
        let claims = format!(r#"{{"exp":{expires},"revision":{revision},"username":{user}}}"#);
        let mut token = format!("{}.{}", URL_SAFE_NO_PAD.encode(header), URL_SAFE_NO_PAD.encode(claims));
        let signature = self.key.sign(token.as_bytes())?;
        token.push('.');
        token.push_str(&URL_SAFE_NO_PAD.encode(signature));
        Ok(token)
    }

    /// The method, and two bytes of a digest of the key: enough to tell keys apart, too few to confirm a guessed
    /// secret.
    pub fn describe(&self) -> String {
        let public = match &self.key {
            TokenKey::Hmac(key) => hmac::sign(key, b"").as_ref().to_vec(),
            TokenKey::Private(key, _) | TokenKey::Public(key, _) => key.encode_public().unwrap_or_default(),
        };
        let digest = digest::digest(&digest::SHA256, &public);
        format!("jwt,sign-method={},key-digest={}", self.method.name, bytes_to_hex(&digest.as_ref()[..2]))
    }

    /// Returns the content of a token if it is signed with our key and currently valid.
    pub fn verify(&self, token: &str) -> Option<Claims> {
        self.verify_at(token, now())
    }

    fn verify_at(&self, token: &str, now: Duration) -> Option<Claims> {
        if token.len() > TOKEN_BYTES_MAX {
            return None;
        }
        let (signed, signature) = token.rsplit_once('.')?;
        let (header, claims) = signed.split_once('.')?;
        let decode = |part: &str| URL_SAFE_NO_PAD.decode(part).ok();
        let header: Value = serde_json::from_slice(&decode(header)?).ok()?;
        if header.get("alg")?.as_str()? != self.method.name {
            return None;
        }
        if !self.key.verify(signed.as_bytes(), &decode(signature)?) {
            return None;
        }
        let claims: Value = serde_json::from_slice(&decode(claims)?).ok()?;
        let time = |name: &str| match claims.get(name) {
            None | Some(Value::Null) => Some(None),
            Some(value) => value.as_f64().map(Some),
        };
        let expires = time("exp")?;
        let not_before = time("nbf")?;
        if expires.is_some_and(|expires| is_over(expires, now)) {
            return None;
        }
        if not_before.is_some_and(|begins| now.as_secs_f64() < begins) {
            return None;
        }
        let revision = claims.get("revision")?.as_f64()?;
        // Go truncates the number to an integer. We also refuse numbers that are negative or beyond exact integers.
        let revision = (0.0..9_007_199_254_740_992.0).contains(&revision).then_some(revision as u64)?;
        Some(Claims { user: claims.get("username")?.as_str()?.to_owned(), revision, expires })
    }
}

fn is_over(expires: f64, now: Duration) -> bool {
    now.as_secs_f64() >= expires
}

impl Claims {
    /// Whether the token has not expired.
    pub fn is_current(&self) -> bool {
        self.expires.is_none_or(|expires| !is_over(expires, now()))
    }
}

fn now() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

fn read_keys(method: &Method, public: Option<&[u8]>, private: Option<&[u8]>) -> Result<TokenKey, JwtOptionError> {
    let (kind, signing) = match method.family {
        Family::Hmac => {
            let secret = private.filter(|secret| !secret.is_empty()).ok_or(JwtOptionError::NoKey("priv-key"))?;
            return Ok(TokenKey::Hmac(Box::new(hmac::Key::new(hmac_algorithm(method.hash), secret))));
        }
        Family::RsaPkcs1 => (KeyKind::Rsa, Signing::RsaPkcs1(method.hash)),
        Family::RsaPss => (KeyKind::Rsa, Signing::RsaPssAnySalt(method.hash)),
        Family::Elliptic(curve) => (KeyKind::Elliptic(curve), Signing::EcdsaFixed(method.hash)),
        Family::Ed25519 => (KeyKind::Ed25519, Signing::Ed25519),
    };
    let suitable = |option, key: Result<Key, _>| match key {
        Ok(key) if key.kind() == kind => Ok(key),
        Ok(key) => Err(JwtOptionError::WrongKind { option, method: method.name, kind: key.kind() }),
        Err(error) => Err(JwtOptionError::UnusableKey { option, error }),
    };
    let public = public.map(|file| suitable("pub-key", public_key(&unindented(file)))).transpose()?;
    let Some(private) = private else {
        return Ok(TokenKey::Public(public.ok_or(JwtOptionError::NoKey("priv-key or pub-key"))?, signing));
    };
    let private = suitable("priv-key", private_key(&unindented(private)))?;
    if public.is_some_and(|public| !public.matches(&private)) {
        return Err(JwtOptionError::Mismatch);
    }
    if private.sign(signing, b"").is_none() {
        return Err(JwtOptionError::ShortKey { method: method.name, bits: private.bits() });
    }
    Ok(TokenKey::Private(private, signing))
}

/// A key that was pasted from YAML may still be indented.
fn unindented(file: &[u8]) -> Vec<u8> {
    file.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii_start).collect::<Vec<_>>().join(&b'\n')
}

fn hmac_algorithm(hash: Hash) -> hmac::Algorithm {
    match hash {
        Hash::Sha256 => hmac::HMAC_SHA256,
        Hash::Sha384 => hmac::HMAC_SHA384,
        Hash::Sha512 => hmac::HMAC_SHA512,
    }
}

impl TokenKey {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, SignError> {
        match self {
            Self::Hmac(key) => Ok(hmac::sign(key, message).as_ref().to_vec()),
            Self::Private(key, signing) => key.sign(*signing, message).ok_or(SignError::Failed),
            Self::Public(..) => Err(SignError::VerifyOnly),
        }
    }

    fn verify(&self, message: &[u8], signature: &[u8]) -> bool {
        match self {
            Self::Hmac(key) => hmac::verify(key, message, signature).is_ok(),
            Self::Private(key, signing) | Self::Public(key, signing) => key.verify(*signing, message, signature),
        }
    }
}

#[cfg(test)]
mod tests;
