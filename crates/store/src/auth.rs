//! Users and roles, and the only place that decides whether a user may do something. Members use the same functions
//! when they apply an entry and when they answer a read.
//!
//! Passwords and tokens are checked outside this crate, before a request is proposed: those checks need randomness and
//! a clock, and are slow.

mod change;
mod grants;
mod memory;
mod merged_users;
mod permissions;
pub mod risks;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use kvorum_api::authpb::{self, Role};
use kvorum_api::etcdserverpb::request_op::Request;
use kvorum_api::etcdserverpb::{DeleteRangeRequest, PutRequest, RequestOp, TxnRequest};
use kvorum_api::{EtcdError, LeaseId};

use crate::lease::Leases;
use merged_users::{MERGED_ROLES_MIN, MergedUsers};
use permissions::{End, Intervals, Keys, Permissions, cover, furthest_end};
use risks::Risks;

/// The user and the role that may do everything.
pub const ROOT: &str = "root";

/// Maximum length of a user or role name in bytes, which is the longest key that etcd's database can store.
///
/// etcd does not check the length, and its members stop when they apply a longer name. Kvorum refuses such a name, both
/// before proposing it and when it applies an entry that another member proposed.
pub const AUTH_NAME_BYTES_MAX: usize = 32 * 1024;

/// The user who makes a request, and the auth revision at which they were authenticated. Revision 0 means not
/// authenticated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Caller<'a> {
    pub user: &'a str,
    pub revision: u64,
}

impl<'a> Caller<'a> {
    pub const NOBODY: Caller<'static> = Caller { user: "", revision: 0 };

    /// The caller in the header of a log entry.
    pub(crate) fn of(request: &'a kvorum_api::etcdserverpb::InternalRaftRequest) -> Self {
        let header = request.header.as_ref();
        header.map_or(Self::NOBODY, |header| Self { user: &header.username, revision: header.auth_revision })
    }
}

/// How a caller wants to access keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    Read,
    Write,
}

/// A credential: returned to the client it was issued for, and never logged.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Token(pub Arc<str>);

impl fmt::Debug for Token {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Token(...)")
    }
}

/// A change to the set of valid simple tokens. Every member keeps the whole set, because a client may present its token
/// to any member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TokenChange {
    Assigned {
        user: Arc<str>,
        token: Token,
    },
    /// One token becomes invalid, because its holder has logged out.
    Ended {
        token: Token,
    },
    /// The user's tokens become invalid, because the user was deleted or has a new password.
    Forgotten {
        user: Arc<str>,
    },
    /// All tokens become invalid, because authentication was disabled.
    AllForgotten,
}

/// All users and roles, as of one auth revision.
#[derive(Clone, Debug, Default)]
pub struct AuthState {
    enabled: bool,
    revision: u64,
    users: BTreeMap<Arc<str>, User>,
    roles: BTreeMap<Arc<str>, Arc<StoredRole>>,
    /// Has only the roles that are at risk. It is not replicated state.
    risks: BTreeMap<Arc<str>, Arc<Risks>>,
    merged_users: MergedUsers,
    /// See [`Self::memory_bytes`].
    bytes: usize,
}

/// A reader's reference to the [`AuthState`]. While it exists, the next change of users or roles copies the whole
/// state. So `clippy.toml` forbids holding it across an `await`, where each waiting call could keep its own copy.
#[derive(Debug, Default)]
pub struct SharedAuth(pub(crate) Arc<AuthState>);

impl std::ops::Deref for SharedAuth {
    type Target = AuthState;

    #[inline]
    fn deref(&self) -> &AuthState {
        &self.0
    }
}

#[derive(Clone)]
struct User {
    record: Arc<authpb::User>,
    is_root: bool,
}

#[derive(Debug)]
struct StoredRole {
    record: Role,
    /// The role's merged permissions, computed on first use. All its users share them.
    permissions: OnceLock<Permissions>,
}

impl StoredRole {
    fn permissions(&self) -> &Permissions {
        self.permissions.get_or_init(|| Permissions::merge(self.record.key_permission.iter()))
    }
}

/// The permissions of a user: either all of them merged, or the roles with these names.
struct Rights<'a> {
    merged: Option<Arc<Permissions>>,
    names: &'a [String],
    roles: &'a BTreeMap<Arc<str>, Arc<StoredRole>>,
}

impl Rights<'_> {
    fn roles(&self) -> impl Iterator<Item = &Arc<StoredRole>> + Clone {
        self.names.iter().filter_map(|name| self.roles.get(name.as_str()))
    }

    /// The sets of keys that together the user may access.
    fn intervals(&self, access: Access) -> impl Iterator<Item = &Intervals> + Clone {
        let all = self.merged.as_deref().into_iter().chain(self.roles().map(|role| role.permissions()));
        all.map(move |permissions| match access {
            Access::Read => &permissions.read,
            Access::Write => &permissions.write,
        })
    }
}

impl fmt::Debug for User {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("User").field("roles", &self.record.roles).finish_non_exhaustive()
    }
}

impl User {
    fn new(record: authpb::User) -> Self {
        let is_root = record.roles.iter().any(|role| role == ROOT);
        Self { record: Arc::new(record), is_root }
    }
}

impl AuthState {
    pub(crate) fn restored(enabled: bool, revision: u64, users: Vec<authpb::User>, roles: Vec<Role>) -> Self {
        let mut state = Self { enabled, revision, ..Self::default() };
        roles.into_iter().for_each(|role| state.put_role(role, Risks::default()));
        users.into_iter().for_each(|user| state.put_user(user));
        state
    }

    /// Sets the first auth revision, for a new cluster.
    pub(crate) fn begin(&mut self) -> u64 {
        self.revision = 1;
        self.revision
    }

    pub fn is_enabled(&self) -> bool {
        self.enabled
    }

    /// The auth revision, which counts the changes of users, roles and permissions. It starts at 1 in a new cluster.
    /// Disabling authentication increments it too; enabling does not.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// The bcrypt hash against which a user's password must be checked. `None` for a user without a password, who
    /// authenticates by other means.
    ///
    /// # Errors
    /// `AuthNotEnabled` while authentication is disabled, and `AuthFailed` for a user that does not exist.
    pub fn password_hash(&self, user: &str) -> Result<Option<Bytes>, EtcdError> {
        if !self.enabled {
            return Err(EtcdError::AuthNotEnabled);
        }
        let user = self.users.get(user).ok_or(EtcdError::AuthFailed)?;
        Ok((!has_no_password(&user.record)).then(|| user.record.password.clone()))
    }

    /// Checks whether the caller may administer the cluster: users, members and the like.
    ///
    /// # Errors
    /// While authentication is enabled: `UserEmpty` without a user, `UserNotFound` for an unknown user, and
    /// `PermissionDenied` for a user without the root role, as in etcd's `IsAdminPermitted`. Unlike in `check_keys`, an
    /// outdated auth revision is no error.
    pub fn check_admin(&self, caller: Caller<'_>) -> Result<(), EtcdError> {
        if !self.enabled {
            return Ok(());
        }
        if caller.user.is_empty() {
            return Err(EtcdError::UserEmpty);
        }
        match self.users.get(caller.user) {
            None => Err(EtcdError::UserNotFound),
            Some(user) if user.is_root => Ok(()),
            Some(_) => Err(EtcdError::PermissionDenied),
        }
    }

    /// Checks whether the caller may read or write keys: `key` alone, up to `range_end`, or from `key` on if
    /// `range_end` is "\0". While authentication is disabled, everything is permitted.
    ///
    /// # Errors
    /// `UserEmpty` for callers that are not authenticated, `AuthOldRevision` if users, roles or permissions changed
    /// since the caller was authenticated, otherwise `PermissionDenied`.
    pub fn check_keys(
        &self,
        caller: Caller<'_>,
        access: Access,
        key: &[u8],
        range_end: &[u8],
    ) -> Result<(), EtcdError> {
        if !self.enabled {
            return Ok(());
        }
        if caller.revision == 0 {
            return Err(EtcdError::UserEmpty);
        }
        if caller.revision < self.revision {
            return Err(EtcdError::AuthOldRevision);
        }
        if self.permits(caller.user, access, key, range_end) { Ok(()) } else { Err(EtcdError::PermissionDenied) }
    }

    /// Whether a user's current roles permit this access, regardless of the auth revision at which the user logged in.
    /// While authentication is disabled, everything is permitted.
    pub fn permits(&self, user: &str, access: Access, key: &[u8], range_end: &[u8]) -> bool {
        if !self.enabled {
            return true;
        }
        let Some(stored) = self.users.get(user) else { return false };
        stored.is_root || cover(self.rights(user, stored).intervals(access), Keys::new(key, range_end))
    }

    fn rights<'a>(&'a self, name: &str, user: &'a User) -> Rights<'a> {
        let separate = Rights { merged: None, names: &user.record.roles, roles: &self.roles };
        if separate.names.len() < MERGED_ROLES_MIN {
            return separate;
        }
        match self.merged_users.get(name, separate.roles().map(|role| &role.record)) {
            Some(merged) => Rights { merged: Some(merged), names: &[], ..separate },
            None => separate,
        }
    }

    /// The keys of a role's permissions; `None` if there is no such role.
    pub fn permission_keys(&self, role: &str) -> Option<impl Iterator<Item = &[u8]> + use<'_>> {
        Some(self.roles.get(role)?.record.key_permission.iter().map(|permission| &permission.key[..]))
    }

    /// Whether a user has the role with this name.
    pub fn has_role(&self, user: &str, role: &str) -> bool {
        self.users.get(user).is_some_and(|user| user.record.roles.iter().any(|other| other == role))
    }

    /// Checks the permissions for a put: write permission for the key, and read permission too with `prev_kv`.
    ///
    /// A put with a lease also requires write permission for all keys of that lease. A caller who may not delete those
    /// keys may not tie a key of their own to the same lease.
    pub(crate) fn check_put(&self, caller: Caller<'_>, leases: &Leases, put: &PutRequest) -> Result<(), EtcdError> {
        self.check_keys(caller, Access::Write, &put.key, &[])?;
        if put.lease != 0 {
            self.check_lease(caller, Access::Write, leases, LeaseId(put.lease))?;
        }
        if put.prev_kv {
            self.check_keys(caller, Access::Read, &put.key, &[])?;
        }
        Ok(())
    }

    pub(crate) fn check_delete(&self, caller: Caller<'_>, delete: &DeleteRangeRequest) -> Result<(), EtcdError> {
        self.check_keys(caller, Access::Write, &delete.key, &delete.range_end)?;
        if delete.prev_kv {
            self.check_keys(caller, Access::Read, &delete.key, &delete.range_end)?;
        }
        Ok(())
    }

    /// Checks the permissions for all compares and for both branches at every level, regardless of which branch is
    /// taken.
    pub(crate) fn check_txn(&self, caller: Caller<'_>, leases: &Leases, txn: &TxnRequest) -> Result<(), EtcdError> {
        for compare in &txn.compare {
            self.check_keys(caller, Access::Read, &compare.key, &compare.range_end)?;
        }
        self.check_ops(caller, leases, &txn.success)?;
        self.check_ops(caller, leases, &txn.failure)
    }

    fn check_ops(&self, caller: Caller<'_>, leases: &Leases, ops: &[RequestOp]) -> Result<(), EtcdError> {
        for op in ops {
            match &op.request {
                Some(Request::RequestRange(range)) => {
                    self.check_keys(caller, Access::Read, &range.key, &range.range_end)?;
                }
                Some(Request::RequestPut(put)) => self.check_put(caller, leases, put)?,
                Some(Request::RequestDeleteRange(delete)) => self.check_delete(caller, delete)?,
                Some(Request::RequestTxn(txn)) => self.check_txn(caller, leases, txn)?,
                None => {}
            }
        }
        Ok(())
    }

    /// Checks whether the caller may access all keys of a lease. A lease that does not exist has no keys, so the check
    /// passes.
    pub(crate) fn check_lease(
        &self,
        caller: Caller<'_>,
        access: Access,
        leases: &Leases,
        id: LeaseId,
    ) -> Result<(), EtcdError> {
        if self.check_admin(caller).is_ok() {
            return Ok(());
        }

        // One key stands for all keys of the lease in the same permitted interval.
        let rights = self.users.get(caller.user).map(|user| self.rights(caller.user, user));
        let mut from = Some(&[][..]);
        while let Some(key) = from.and_then(|from| leases.first_key_from(id, from)) {
            self.check_keys(caller, access, key, &[])?;
            from = rights.as_ref().and_then(|rights| furthest_end(rights.intervals(access), key)).and_then(End::key);
        }
        Ok(())
    }
}

fn has_no_password(user: &authpb::User) -> bool {
    user.options.is_some_and(|options| options.no_password)
}

#[cfg(test)]
mod tests {
    use kvorum_api::authpb::permission::Type;
    use kvorum_base::random::Random;

    use super::*;
    use crate::lease::{LeaseInfo, LeaseMove, MovedKeys};

    #[test]
    fn the_users_of_a_role_share_its_permissions() {
        let role = Role { name: "shared".into(), key_permission: Vec::new() };
        let user = |name: &'static str| authpb::User {
            name: name.into(),
            roles: vec![name.into(), "shared".into()],
            ..Default::default()
        };
        let auth = AuthState::restored(true, 1, vec![user("a"), user("b")], vec![role]);
        let rights = ["a", "b"].map(|name| auth.rights(name, &auth.users[name]));
        let [a, b] = rights.each_ref().map(|rights| rights.intervals(Access::Read).next().expect("a role"));
        assert!(std::ptr::eq(a, b));
    }

    #[test]
    fn a_user_with_many_roles_takes_one_search_which_follows_every_change() {
        let role = |name: &str, key: &str| {
            let permission = authpb::Permission { key: key.to_owned().into(), ..Default::default() };
            Role { name: name.to_owned().into(), key_permission: vec![permission] }
        };
        let bob = |roles: &[String]| authpb::User { name: "bob".into(), roles: roles.to_vec(), ..Default::default() };
        let names = Vec::from_iter((0..100).map(|number| format!("{number:02}")));
        let roles = names.iter().map(|name| role(name, name)).collect();
        let mut auth = AuthState::restored(true, 1, vec![bob(&names)], roles);
        let readable = |auth: &AuthState| {
            ["00", "50", "99", "x"].map(|key| auth.permits("bob", Access::Read, key.as_bytes(), &[]))
        };

        assert_eq!(auth.rights("bob", &auth.users["bob"]).intervals(Access::Read).count(), 1);
        assert_eq!(readable(&auth), [true, true, true, false]);
        assert!(!auth.permits("bob", Access::Write, b"00", &[]));
        auth.put_role(role("50", "x"), Risks::default());
        assert_eq!(readable(&auth), [true, false, true, true]);
        auth.put_user(bob(&names[1..]));
        assert_eq!(readable(&auth), [false, false, true, true]);
        let mut copy = auth.clone();
        copy.put_role(role("99", "00"), Risks::default());
        assert_eq!([readable(&auth), readable(&copy)], [[false, false, true, true], [true, false, false, true]]);
    }

    #[test]
    fn a_replaced_user_or_role_is_counted_once() {
        let permission = authpb::Permission { key: vec![7; 1_000].into(), ..Default::default() };
        let role = Role { name: "role".into(), key_permission: vec![permission] };
        let user = authpb::User { name: "user".into(), roles: vec!["role".into()], ..Default::default() };
        let bytes = |copies| AuthState::restored(true, 1, vec![user.clone(); copies], vec![role.clone(); copies]).bytes;
        assert!(bytes(1) > 3_000);
        assert_eq!([bytes(0), bytes(2)], [0, bytes(1)]);
    }

    #[test]
    fn a_lease_is_permitted_exactly_if_each_of_its_keys_is() {
        let (id, caller) = (LeaseId(1), Caller { user: "bob", revision: 1 });
        let mut random = Random::new(1);
        let mut permitted = 0;
        for _ in 0..2_000 {
            let mut key = || vec![b'a' + random.below(8) as u8];
            let permission = |(key, range_end): (Vec<u8>, Vec<u8>)| authpb::Permission {
                perm_type: Type::Write.into(),
                key: key.into(),
                range_end: range_end.into(),
            };
            let ranges = [(key(), key()), (key(), key()), (key(), Vec::new()), (key().max(key()), vec![0])];
            let names = ["a", "b", "c", "d"];
            let role =
                |(name, range): (&'static str, _)| Role { name: name.into(), key_permission: vec![permission(range)] };
            let bob = authpb::User { name: "bob".into(), roles: names.map(String::from).into(), ..Default::default() };
            let auth = AuthState::restored(true, 1, vec![bob], names.into_iter().zip(ranges).map(role).collect());

            let mut leases = Leases::default();
            leases.insert(id, LeaseInfo { ttl_seconds: 60, remaining_ttl_seconds: 0 });
            for _ in 0..3 {
                leases.attach(id, key().into(), 1);
            }
            let moves =
                [(id, LeaseId::NONE), (LeaseId::NONE, id)].map(|(from, to)| LeaseMove { key: key().into(), from, to });
            leases.apply_many(MovedKeys::new(moves.into_iter()));

            let expected = leases.keys(id).try_for_each(|key| auth.check_keys(caller, Access::Write, key, &[]));
            assert_eq!(auth.check_lease(caller, Access::Write, &leases, id), expected);
            permitted += usize::from(expected.is_ok());
        }
        assert!((200..1_800).contains(&permitted), "{permitted}");
    }
}
