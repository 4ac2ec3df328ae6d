//! Identifies callers and checks their permissions, with copies of the thread's own.

use std::cell::RefCell;
use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;

use http::HeaderValue;
use kvorum_api::etcdserverpb::TxnRequest;
use kvorum_api::{EtcdError, GrpcMethod, LeaseId};
use kvorum_auth::tokens::SimpleTokens;
use kvorum_auth::{Credentials, Identity, VerifiedToken, matrix};
use kvorum_member::core::Core;
use kvorum_store::{Access, AuthState, SharedAuth};

use super::reads::linearize;
use crate::limits::PROVEN_TOKENS_MAX;
use crate::transport::{Call, Status};

/// Users, roles and permissions, with a reference count of this thread's own. A count shared by all threads would move
/// between CPU cores with every call.
#[derive(Clone, Default)]
pub struct ThreadAuth(Rc<SharedAuth>);

impl std::ops::Deref for ThreadAuth {
    type Target = AuthState;

    #[inline]
    fn deref(&self) -> &AuthState {
        &self.0
    }
}

pub struct Callers {
    core: Arc<Core>,
    /// Verified tokens, by header value. Each use checks again that the token is still valid.
    verified_tokens: RefCell<HashMap<HeaderValue, VerifiedToken>>,
    /// With their generation.
    auth: RefCell<(u64, ThreadAuth)>,
}

impl Callers {
    pub fn new(core: Arc<Core>) -> Self {
        Self { core, verified_tokens: RefCell::default(), auth: RefCell::default() }
    }

    /// Whether authentication is enabled.
    pub fn are_checked(&self) -> bool {
        self.core.reader.auth_generation() != 0
    }

    /// Whether the caller with these credentials must be identified.
    pub fn is_checked(&self, credentials: &Credentials) -> bool {
        credentials.needs_token() || self.are_checked()
    }

    /// Whether a caller that [needs a token](Credentials::needs_token) may begin a call. Its token is verified later.
    pub fn may_begin_with_token(&self, method: GrpcMethod, credentials: &Credentials) -> bool {
        let is_login = matches!(method, GrpcMethod::Authenticate | GrpcMethod::AuthStatus);
        self.are_checked() && (is_login || credentials.token_header().is_some())
    }

    /// Users, roles and permissions; `None` while authentication is disabled.
    pub fn auth(&self) -> Option<ThreadAuth> {
        let generation = self.core.reader.auth_generation();
        if generation == 0 {
            return None;
        }
        let mut cached = self.auth.borrow_mut();
        if cached.0 != generation {
            // The state may be newer than `generation`; then the next call reads it once more.
            *cached = (generation, ThreadAuth(Rc::new(self.core.reader.auth())));
        }
        Some(cached.1.clone())
    }

    /// The caller with these credentials, if that can be determined without waiting.
    pub fn identify_known(&self, credentials: &Credentials) -> Option<Result<Option<Identity>, EtcdError>> {
        let revision = self.auth().map(|auth| auth.revision());
        // Authentication was disabled after the call began.
        if revision.is_none() && credentials.needs_token() {
            return Some(Err(EtcdError::PermissionDenied));
        }
        let revision = revision.unwrap_or(0);
        let Some(token) = credentials.token_header() else {
            return Some(Ok(kvorum_auth::certified(credentials, revision)));
        };
        let mut verified_tokens = self.verified_tokens.borrow_mut();
        let identity = self.core.authenticator.confirm(self.core.now(), verified_tokens.get(token)?);
        if identity.is_none() {
            verified_tokens.remove(token);
        }
        identity.map(|identity| Ok(Some(identity)))
    }

    /// The caller with these credentials; `None` for an anonymous caller. An invalid token is an error.
    pub async fn identify(&self, credentials: &Credentials) -> Result<Option<Identity>, EtcdError> {
        if let Some(known) = self.identify_known(credentials) {
            return known;
        }
        let (Some(header), Some(token)) = (credentials.token_header(), credentials.token()) else { return Ok(None) };
        // Not even its fingerprint may be logged.
        if credentials.has_password() {
            return Err(EtcdError::InvalidAuthToken);
        }
        let proof =
            self.core.authenticator.verify_token(self.core.now(), &self.core.reader, token, self.core.linearize());
        let verified_token = proof.await.inspect_err(|error| {
            self.core.authenticator.refusals.report(|repeated| {
                let token_fingerprint = kvorum_auth::fingerprint(token);
                tracing::warn!(
                    for_why = false,
                    token_fingerprint,
                    error = error.text(),
                    repeated,
                    "invalid auth token"
                );
            });
        })?;
        let identity = self.core.authenticator.confirm(self.core.now(), &verified_token);
        let mut known = self.verified_tokens.borrow_mut();
        if known.len() >= PROVEN_TOKENS_MAX {
            known.clear();
        }
        known.insert(header.clone(), verified_token);
        identity.map(Some).ok_or(EtcdError::InvalidAuthToken)
    }

    /// [`Self::identify`] for the diagnosis, which must work while no login does: the token may be a password.
    pub async fn identify_for_diagnosis(&self, credentials: &Credentials) -> Result<Option<Identity>, EtcdError> {
        if !(self.are_checked() && credentials.has_password()) {
            return self.identify(credentials).await;
        }
        let authenticator = &self.core.authenticator;
        let identity = authenticator.verify_password(&self.core.reader, credentials).await.inspect_err(|error| {
            authenticator.refusals.report(|repeated| {
                tracing::warn!(
                    for_why = false,
                    error = error.text(),
                    repeated,
                    "invalid authentication was requested for a diagnosis or a snapshot"
                );
            });
        });
        identity.map(Some)
    }

    /// Sets the call's identity, and checks what [`matrix`] requires of the caller of this method.
    pub fn admit(&self, call: &mut Call, identity: Option<Identity>, message: &[u8]) -> Result<(), EtcdError> {
        call.identity = identity;
        let Some(auth) = self.auth() else { return Ok(()) };
        matrix::authorize_method(&auth, call.method, call.identity.as_ref().map(Identity::caller), message)
    }

    /// Identifies the caller of a stream, and admits it.
    pub async fn admit_stream(&self, call: &mut Call) -> Result<(), EtcdError> {
        let identity = match call.method {
            // A member's own copy must be saved while no login works. If its users are outdated, so are its keys.
            GrpcMethod::Snapshot => self.identify_for_diagnosis(&call.credentials).await?,
            _ => self.identify(&call.credentials).await?,
        };
        self.admit(call, identity, &[])
    }

    /// Waits as [`linearize`] does. Fails if the entries that were applied meanwhile have ended the caller's token.
    pub async fn linearize(&self, call: &Call) -> Result<(), Status> {
        linearize(&self.core).await?;
        if call.identity.is_none() {
            return Ok(());
        }
        // The table of simple tokens learns of a change a moment after the store.
        let revision = self.auth().map_or(0, |auth| auth.revision());
        let is_simple = call.credentials.token().is_some_and(|token| SimpleTokens::index_of(token).is_some());
        match self.identify(&call.credentials).await? {
            Some(identity) if is_simple && identity.revision < revision => Err(EtcdError::AuthOldRevision.into()),
            _ => Ok(()),
        }
    }

    /// Checks the caller's permission for these keys.
    pub fn check_keys(&self, call: &Call, access: Access, key: &[u8], range_end: &[u8]) -> Result<(), EtcdError> {
        self.auth().map_or(Ok(()), |auth| auth.check_keys(call.caller(), access, key, range_end))
    }

    pub fn check_txn(&self, call: &Call, txn: &TxnRequest) -> Result<(), EtcdError> {
        self.auth().map_or(Ok(()), |auth| self.core.reader.check_txn_permission(&auth, call.caller(), txn))
    }

    /// Checks the caller's permission for all keys of these leases.
    pub fn check_leases(&self, call: &Call, access: Access, ids: &[LeaseId]) -> Result<(), EtcdError> {
        let Some(auth) = self.auth() else { return Ok(()) };
        ids.iter().try_for_each(|id| self.core.reader.check_lease_permission(&auth, call.caller(), access, *id))
    }

    /// Called after a read: fails if users, roles or permissions changed since the caller was identified, or if the
    /// caller has logged out.
    pub fn check_auth_revision(&self, call: &Call) -> Result<(), EtcdError> {
        let Some(identity) = &call.identity else { return Ok(()) };
        let revision = self.auth().map_or_else(|| self.core.reader.auth().revision(), |auth| auth.revision());
        if identity.revision != 0 && identity.revision != revision {
            return Err(EtcdError::AuthOldRevision);
        }

        // The thread's own copy answers without a lock, unless it has just been emptied.
        let has_ended = |token| self.core.authenticator.has_ended(self.core.now(), token);
        if self.identify_known(&call.credentials).is_none() && call.credentials.token().is_some_and(has_ended) {
            return Err(EtcdError::InvalidAuthToken);
        }
        Ok(())
    }
}
