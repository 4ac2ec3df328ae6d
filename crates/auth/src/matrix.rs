//! The table of required permissions for every gRPC method. Permissions that depend on keys are checked later by
//! `kvorum_store::auth`, once the keys are known: for reads when they are answered, for everything else when the entry
//! is applied.
//!
//! The errors are etcd's. But callers without identity are refused before any other work: before their request is
//! decoded, validated, counted against the quota or written to the log.

use bytes::Bytes;
use kvorum_api::EtcdError;
use kvorum_api::etcdserverpb::alarm_request::AlarmAction;
use kvorum_api::etcdserverpb::{AlarmRequest, AuthUserGetRequest};
use kvorum_store::{AuthState, Caller, decode};

use kvorum_api::GrpcMethod;

/// What the caller must prove before its request is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequiredIdentity {
    /// Nothing. Credentials are ignored.
    Open,
    /// Nothing, but if the call has a token, it must be valid.
    Known,
    /// The caller must be an authenticated user.
    User,
    /// An authenticated user for `GET`, an administrator for everything else.
    UserOrAdmin,
    /// The caller must have the role root.
    Admin,
}

/// The permission check that follows once the request's keys are known.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeferredCheck {
    Nothing,
    /// Read permission for the requested keys, checked when the request is answered.
    Reads,
    /// Checked when the entry is applied.
    Applied,
    /// Read permission for all keys attached to the leases in the response.
    ReadsLeases,
    /// Write permission for all keys of the lease, checked for each message.
    WritesLease,
    /// The call consists of calls of other methods, which are authorized one by one.
    Parts,
}

/// The requirements of a method. Every method is listed: there is no default.
pub fn row(method: GrpcMethod) -> (RequiredIdentity, DeferredCheck) {
    use GrpcMethod as M;
    match method {
        M::Authenticate | M::HealthCheck | M::HealthList | M::HealthWatch => {
            (RequiredIdentity::Open, DeferredCheck::Nothing)
        }
        M::Lock | M::Unlock | M::Campaign | M::Proclaim | M::Leader | M::Observe | M::Resign => {
            (RequiredIdentity::User, DeferredCheck::Parts)
        }
        M::AuthStatus => (RequiredIdentity::Known, DeferredCheck::Nothing),
        M::Range | M::RangeStream | M::Watch | M::ListFolder | M::ListRevisions => {
            (RequiredIdentity::User, DeferredCheck::Reads)
        }
        // A transaction that only reads is not applied as an entry, but the same function checks it.
        M::Put | M::DeleteRange | M::Txn => (RequiredIdentity::User, DeferredCheck::Applied),
        M::AuthEnable | M::AuthDisable => (RequiredIdentity::User, DeferredCheck::Applied),
        M::UserAdd | M::UserDelete | M::UserChangePassword | M::UserGrantRole | M::UserRevokeRole | M::UserList => {
            (RequiredIdentity::User, DeferredCheck::Applied)
        }
        M::RoleAdd | M::RoleDelete | M::RoleGrantPermission | M::RoleRevokePermission | M::RoleList => {
            (RequiredIdentity::User, DeferredCheck::Applied)
        }
        // All users may read their own record and their own roles.
        M::UserGet | M::RoleGet => (RequiredIdentity::User, DeferredCheck::Applied),
        M::LeaseGrant => (RequiredIdentity::User, DeferredCheck::Nothing),
        M::LeaseRevoke => (RequiredIdentity::User, DeferredCheck::Applied),
        M::LeaseKeepAlive => (RequiredIdentity::User, DeferredCheck::WritesLease),
        M::LeaseTimeToLive | M::LeaseLeases | M::FirstLeases | M::FirstLeaseKeys => {
            (RequiredIdentity::User, DeferredCheck::ReadsLeases)
        }
        M::MemberList | M::Status | M::LogOut => (RequiredIdentity::User, DeferredCheck::Nothing),
        M::Alarm => (RequiredIdentity::UserOrAdmin, DeferredCheck::Nothing),
        M::Compact | M::Defragment | M::Downgrade | M::Hash | M::HashKv | M::MoveLeader | M::Snapshot => {
            (RequiredIdentity::Admin, DeferredCheck::Nothing)
        }
        M::MemberAdd | M::MemberPromote | M::MemberRemove | M::MemberUpdate => {
            (RequiredIdentity::Admin, DeferredCheck::Nothing)
        }
        M::Activity | M::SlowRequests | M::Diagnose | M::Examine | M::Report => {
            (RequiredIdentity::Admin, DeferredCheck::Nothing)
        }
    }
}

/// Authorizes a call before its request is handled.
pub fn authorize_method(
    auth: &AuthState,
    method: GrpcMethod,
    caller: Option<Caller<'_>>,
    message: &[u8],
) -> Result<(), EtcdError> {
    let required = row(method).0;
    if matches!(required, RequiredIdentity::Open | RequiredIdentity::Known) || !auth.is_enabled() {
        return Ok(());
    }
    let Some(caller) = caller else {
        // Even a caller without identity may read its own record. etcd looks up a user without a name, who does not
        // exist.
        let asks_for_itself = method == GrpcMethod::UserGet
            && decode::<AuthUserGetRequest>(&Bytes::copy_from_slice(message)).is_ok_and(|get| get.name.is_empty());
        return Err(if asks_for_itself { EtcdError::UserNotFound } else { EtcdError::UserEmpty });
    };
    match required {
        RequiredIdentity::UserOrAdmin if is_get(message) => Ok(()),
        RequiredIdentity::Admin | RequiredIdentity::UserOrAdmin => auth.check_admin(caller),
        RequiredIdentity::User | RequiredIdentity::Open | RequiredIdentity::Known => Ok(()),
    }
}

fn is_get(message: &[u8]) -> bool {
    decode::<AlarmRequest>(&Bytes::copy_from_slice(message)).is_ok_and(|alarm| alarm.action == AlarmAction::Get as i32)
}
