//! The Auth service: users, roles and logins. All requests except AuthStatus go through the log, even those that only
//! read, as in etcd. Passwords are hashed and checked on other threads before anything is proposed.

use std::rc::Rc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use kvorum_admission::parameters::SMALL_WRITE_BYTES;
use kvorum_admission::{Account, Charge, Pool};
use kvorum_api::etcdserverpb::{
    AuthRoleGrantPermissionRequest, AuthStatusRequest, AuthenticateRequest, InternalAuthenticateRequest,
    InternalRaftRequest,
};
use kvorum_api::kvorumpb::{LogOutRequest, LogOutResponse};
use kvorum_api::{Code, EtcdError};
use kvorum_auth::{Authenticator, Signer, passwords};
use kvorum_member::core::Core;
use kvorum_member::diagnosis::{grant_refusal, may_be_mixed};
use kvorum_member::space;
use kvorum_store::{AUTH_NAME_BYTES_MAX, Applied, Reply, Token, TokenChange};

use crate::limits::{LOGGED_NAME_CHARACTERS_MAX, LOGIN_ATTEMPTS_MAX};
use crate::services::routes::AuthMethod;
use crate::thread::linearize;
use crate::transport::{Call, Status, decode, frame_of, frame_of_reply};

/// etcd's error for a password login of a user without a password; it is not in its error table.
const NO_PASSWORD: &str = "auth: authentication failed, password was given for no password user";

const REQUIRED: &str = "authentication cannot be disabled, because this member runs with --require-auth";

const NO_SIMPLE_TOKEN: &str = "only a simple token can be revoked; a JSON Web Token is valid until its ttl ends";

/// Answers a call of the Auth service.
pub async fn answer(
    core: &Core,
    method: AuthMethod,
    call: &Call,
    account: &Rc<Account>,
    message: Bytes,
) -> Result<Bytes, Status> {
    use AuthMethod as M;
    macro_rules! request {
        ($field:ident) => {
            InternalRaftRequest { $field: Some(decode(&message)?), ..InternalRaftRequest::default() }
        };
    }
    let mut request = match method {
        M::Authenticate => return authenticate(core, call, message).await,
        M::LogOut => return log_out(core, call, message).await,
        M::AuthStatus => return status(core, message).await,
        M::AuthEnable => request!(auth_enable),
        M::AuthDisable if core.config.requires_auth => return Err(Status::new(Code::FailedPrecondition, REQUIRED)),
        M::AuthDisable => request!(auth_disable),
        M::UserAdd => request!(auth_user_add),
        M::UserGet => request!(auth_user_get),
        M::UserList => request!(auth_user_list),
        M::UserDelete => request!(auth_user_delete),
        M::UserChangePassword => request!(auth_user_change_password),
        M::UserGrantRole => request!(auth_user_grant_role),
        M::UserRevokeRole => request!(auth_user_revoke_role),
        M::RoleAdd => request!(auth_role_add),
        M::RoleGet => request!(auth_role_get),
        M::RoleList => request!(auth_role_list),
        M::RoleDelete => request!(auth_role_delete),
        M::RoleGrantPermission => request!(auth_role_grant_permission),
        M::RoleRevokePermission => request!(auth_role_revoke_permission),
    };

    check_names(&request)?;
    if matches!(method, M::UserAdd | M::UserChangePassword) {
        hash_password(core, call, &mut request).await?;
    }
    if let Some(grant) = &request.auth_role_grant_permission {
        check_unambiguous(core, call, grant).await?;
    }

    // Changing an ordinary password must work even when users and roles have used up their memory. So only a long
    // request, which can carry a huge hash, needs room.
    let grows = matches!(method, M::UserAdd | M::UserGrantRole | M::RoleAdd | M::RoleGrantPermission)
        || (method == M::UserChangePassword && message.len() > SMALL_WRITE_BYTES);
    let _room = if grows { Some(room_to_grow(core, call, account, message.len()).await?) } else { None };

    let reply_bytes = core.reader.auth().reply_bytes(&request);
    let _held = account.grant_for_work(reply_bytes).await;
    let applied = core.propose_for(call.identity.as_ref(), None, request).await?;
    Ok(frame(core, &applied))
}

/// Waits for room in the log, and then checks that users and roles may grow. In that order, only few writes that have
/// passed the check are not applied yet.
async fn room_to_grow(core: &Core, call: &Call, account: &Rc<Account>, bytes: usize) -> Result<Charge, Status> {
    let room = account.grant(Pool::Log, bytes.max(SMALL_WRITE_BYTES));
    let room = tokio::time::timeout(core.config.request_timeout, room).await.map_err(|_| EtcdError::Timeout)?;
    if core.quota().is_auth_full() {
        check_admin_before_work(core, call).await?;
        space::make_room(core, 1).await;
    }
    if core.quota().is_auth_full() { Err(EtcdError::NoSpace.into()) } else { Ok(room) }
}

/// Refuses a grant after which another member might keep a right that this member removes. Members that disagree about
/// a right to write would apply different writes.
async fn check_unambiguous(core: &Core, call: &Call, grant: &AuthRoleGrantPermissionRequest) -> Result<(), Status> {
    if !may_be_mixed(core) {
        return Ok(());
    }

    // The role may just have changed through another member. A caller who may not grant learns nothing about the role:
    // applying the entry refuses that caller.
    linearize(core).await?;
    let is_admin = core.reader.auth().check_admin(call.caller()).is_ok();
    match grant_refusal(core, grant) {
        Some(refusal) if is_admin => Err(Status::new(Code::FailedPrecondition, refusal)),
        _ => Ok(()),
    }
}

/// Refuses names that are too long. Names become keys, and an etcd member stops if one is too long for its database.
fn check_names(request: &InternalRaftRequest) -> Result<(), EtcdError> {
    let user = request.auth_user_add.as_ref().map(|add| add.name.len());
    let role = request.auth_role_add.as_ref().map(|add| add.name.len());
    match user.or(role) {
        Some(length) if length > AUTH_NAME_BYTES_MAX => Err(EtcdError::RequestTooLarge),
        _ => Ok(()),
    }
}

/// Whether authentication is enabled, and the auth revision.
async fn status(core: &Core, message: Bytes) -> Result<Bytes, Status> {
    let AuthStatusRequest {} = decode(&message)?;
    linearize(core).await?;
    let auth = core.reader.auth();
    let reply = Reply::AuthStatus { enabled: auth.is_enabled(), revision: auth.revision() };
    Ok(frame(core, &Applied { reply, revision: core.reader.revision(), pending: None }))
}

/// Replaces the password in a request that adds a user or changes a password by its hash, so that only the hash is
/// proposed.
async fn hash_password(core: &Core, call: &Call, request: &mut InternalRaftRequest) -> Result<(), Status> {
    check_admin_before_work(core, call).await?;
    let hashed = |password: String| async move {
        let cost = core.authenticator.bcrypt_cost;
        let hashed = core.authenticator.passwords.run(move || passwords::hash(&password, cost)).await?;
        hashed.map(|hash| STANDARD.encode(hash)).map_err(|error| Status::new(Code::Unknown, error.to_string()))
    };
    if let Some(add) = &mut request.auth_user_add {
        // Take the password out even if the user is to have none, or it would reach the log as plain text.
        let password = std::mem::take(&mut add.password);
        if !add.options.is_some_and(|options| options.no_password) {
            add.hashed_password = hashed(password).await?;
        }
    }
    if let Some(change) = &mut request.auth_user_change_password {
        // As in etcd, which allows an empty password.
        if !change.password.is_empty() || change.hashed_password.is_empty() {
            change.hashed_password = hashed(std::mem::take(&mut change.password)).await?;
        }
    }
    Ok(())
}

/// Checks the caller's permission before expensive work, such as hashing a password. If this member's copy of the
/// permissions refuses, it may be out of date, so the check is repeated after a linearizable wait.
async fn check_admin_before_work(core: &Core, call: &Call) -> Result<(), Status> {
    let check = || core.reader.auth().check_admin(call.caller());
    if check().is_err() {
        linearize(core).await?;
        check()?;
    }
    Ok(())
}

/// Checks the password, then proposes the login so that every member learns the token. Starts again if users, roles or
/// permissions changed meanwhile, since the password may have changed too.
async fn authenticate(core: &Core, call: &Call, message: Bytes) -> Result<Bytes, Status> {
    let login: AuthenticateRequest = decode(&message)?;
    if core.status.is_isolated() {
        return authenticate_locally(core, call, &login).await;
    }
    linearize(core).await?;
    for _ in 0..LOGIN_ATTEMPTS_MAX {
        let checked_revision = check_password(core, call, &login)
            .await
            .inspect_err(|status| log_refused_login(&core.authenticator, &login.name, status))?;
        let request = InternalAuthenticateRequest {
            name: login.name.clone(),
            simple_token: core.authenticator.token_prefix(),
            ..InternalAuthenticateRequest::default()
        };
        let request = InternalRaftRequest { authenticate: Some(request), ..InternalRaftRequest::default() };
        let mut applied = core.propose(request).await?;
        if core.reader.auth().revision() == checked_revision {
            sign(&core.authenticator, &login.name, &mut applied).await?;
            return Ok(frame(core, &applied));
        }
        tracing::info!("revision when password checked became stale; retrying");
    }
    Err(EtcdError::RequestTooManyRequests.into())
}

/// A login at a member that has lost its files, so that an operator can save its data. Such a member writes no log, so
/// it checks the password against its own copy of the users, and no other member learns a simple token.
async fn authenticate_locally(core: &Core, call: &Call, login: &AuthenticateRequest) -> Result<Bytes, Status> {
    let auth_revision = check_password(core, call, login)
        .await
        .inspect_err(|status| log_refused_login(&core.authenticator, &login.name, status))?;

    let token = {
        // While the machine is locked, no entry changes the password or ends tokens.
        let machine = core.locks.machine.try_lock().filter(|_| core.reader.auth().revision() == auth_revision);
        let _machine = machine.ok_or(EtcdError::RequestTooManyRequests)?;
        let index = core.reader.applied_index().0.saturating_sub(1);
        let token = Token(format!("{}.{index}", core.authenticator.token_prefix()).into());
        let assigned = TokenChange::Assigned { user: login.name.as_str().into(), token: token.clone() };
        core.authenticator.record_applied(core.now(), &core.reader, vec![assigned]);
        token
    };
    let reply = Reply::Authenticated { token, auth_revision };
    let mut applied = Applied { reply, revision: core.reader.revision(), pending: None };
    sign(&core.authenticator, &login.name, &mut applied).await?;
    Ok(frame(core, &applied))
}

/// Proposes the end of the caller's token, so that every member forgets it. The token has been verified.
async fn log_out(core: &Core, call: &Call, message: Bytes) -> Result<Bytes, Status> {
    let LogOutRequest {} = decode(&message)?;
    if !core.reader.auth().is_enabled() {
        return Err(EtcdError::AuthNotEnabled.into());
    }
    let (Signer::Log, Some(token)) = (core.authenticator.signer(), call.credentials.token()) else {
        return Err(Status::new(Code::FailedPrecondition, NO_SIMPLE_TOKEN));
    };

    let logout = InternalAuthenticateRequest { ended_token: token.into(), ..InternalAuthenticateRequest::default() };
    let request = InternalRaftRequest { authenticate: Some(logout), ..InternalRaftRequest::default() };
    core.propose_for(call.identity.as_ref(), None, request).await?;
    Ok(frame_of(&LogOutResponse { header: core.current_header() }))
}

/// Returns the auth revision at which the password was right.
async fn check_password(core: &Core, call: &Call, login: &AuthenticateRequest) -> Result<u64, Status> {
    let (Some(hash), auth_revision) = core.reader.password_hash(&login.name)? else {
        return Err(Status::new(Code::Unknown, NO_PASSWORD));
    };
    if !core.authenticator.has_room(core.now()) {
        return Err(EtcdError::RequestTooManyRequests.into());
    }
    let password = login.password.clone();
    let check = move || passwords::is_password(&password, &hash);
    let is_correct = core.authenticator.passwords.run_for(call.client, &login.name, check).await?;
    if is_correct { Ok(auth_revision) } else { Err(EtcdError::AuthFailed.into()) }
}

fn log_refused_login(authenticator: &Authenticator, user: &str, status: &Status) {
    if status.message == EtcdError::AuthNotEnabled.text() {
        return;
    }
    authenticator.refusals.report(|repeated| {
        // The caller chooses the name, which may be a megabyte long.
        let user: String = user.chars().take(LOGGED_NAME_CHARACTERS_MAX).collect();
        tracing::warn!(
            for_why = false,
            user,
            error = status.message.as_ref() as &str,
            repeated,
            "invalid authentication was requested"
        );
    });
}

/// Signs a JSON Web Token and puts it into the reply. Simple tokens come with the log entry.
async fn sign(authenticator: &Authenticator, user: &str, applied: &mut Applied) -> Result<(), Status> {
    let Reply::Authenticated { token, auth_revision } = &mut applied.reply else {
        unreachable!("a login is answered with a token");
    };
    match authenticator.signer() {
        Signer::Log => Ok(()),
        Signer::Nobody => Err(EtcdError::AuthFailed.into()),
        Signer::Jwt(jwt) => {
            let user = user.to_owned();
            let revision = *auth_revision;
            let signed = authenticator.signatures.run(move || jwt.sign(&user, revision)).await?;
            *token = Token(signed.map_err(|error| Status::new(Code::Unknown, error.text()))?.into());
            Ok(())
        }
    }
}

fn frame(core: &Core, applied: &Applied) -> Bytes {
    frame_of_reply(&core.header(applied.revision), &applied.reply)
}
