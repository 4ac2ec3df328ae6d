//! Managing users and roles, and the requests of a user who has many roles.

use kvorum_api::GrpcMethod as Method;
use kvorum_api::authpb::UserAddOptions;
use kvorum_api::etcdserverpb as pb;
use kvorum_testkit::client::put_op;

use super::calls::{BUSY, Calls, TXN_OPERATIONS, range_op};
use super::leases;
use super::session::Run;
use super::table::{Bar, grows, same};
use crate::cases::auth::{self, PASSWORD, ROOT};

/// The name of the user, and of the first of the user's roles.
const USER: &str = "app";
/// How many roles and users are removed at the end.
const REMOVED: usize = 20;

pub fn measure(run: &Run) -> Result<(), String> {
    let (server, mut session) = run.start(&[])?;
    let (data, count) = (run.data, run.data.keys / 40);
    auth::prepare(&server, USER, &[])?;
    auth::enable(&server)?;
    let root = Some(auth::log_in(&server, ROOT)?.into());
    session.channel.token.clone_from(&root);

    // Each role permits the keys that begin with its name.
    let names = || (0..count).map(|number| data.key("role", number));
    let permit = |role: &str, prefix: &str| auth::grant(role, prefix.as_bytes(), format!("{prefix}~").as_bytes());
    let roles = names().map(|name| pb::AuthRoleAddRequest { name });
    let permissions = names().map(|name| permit(&name, &name));
    let more_permissions = names().map(|name| permit(USER, &format!("/{name}")));
    let grants = names().map(|role| pb::AuthUserGrantRoleRequest { user: USER.to_owned(), role });
    let options = Some(UserAddOptions { no_password: true });
    let users = names().map(|name| pb::AuthUserAddRequest { name, options, ..Default::default() });
    // A role or user is stored as one record, so the work of changing it grows with its size.
    session.writes([
        (same("role add"), Calls::each(Method::RoleAdd, roles)),
        (same("role grant-permission"), Calls::each(Method::RoleGrantPermission, permissions)),
        (grows("role grant-permission, N/40 to one role"), Calls::each(Method::RoleGrantPermission, more_permissions)),
        (grows("user grant-role, N/40 to one user"), Calls::each(Method::UserGrantRole, grants)),
        (same("user add without a password"), Calls::each(Method::UserAdd, users)),
    ]);
    let role = Calls::one(Method::RoleGet, pb::AuthRoleGetRequest { role: USER.to_owned() });
    let user = Calls::one(Method::UserGet, pb::AuthUserGetRequest { name: USER.to_owned() });
    // The lists also have root and the user.
    session.reads([
        (grows("list of N/40 roles"), Calls::one(Method::RoleList, ()).returning(count + 2)),
        (grows("list of N/40 users"), Calls::one(Method::UserList, ()).returning(count + 2)),
        (grows("role get with N/40 permissions"), role.returning(count)),
        (grows("user get with N/40 roles"), user.returning(count + 1)),
        (same("auth status"), Calls::one(Method::AuthStatus, ())),
        (same("login").bar(Bar::Etcd), Calls::one(Method::Authenticate, auth::login(USER, PASSWORD))),
    ]);

    session.label = "user with N/40 roles: ";
    session.channel.token = Some(auth::log_in(&server, USER)?.into());
    let permitted: Vec<String> = data.picks(TXN_OPERATIONS, count).map(|role| data.key("role", role)).collect();
    let puts = Calls::each(Method::Put, permitted.iter().map(|prefix| data.put(prefix, 0)));
    let gets = || permitted.iter().map(|prefix| data.get(prefix, 0));
    session.writes([(same("put, 50 at once"), puts.concurrent().times(5))]);
    session.reads([
        (same("get, 50 at once"), Calls::each(Method::Range, gets().take(BUSY as usize)).concurrent()),
        (same("txn of 100 gets"), Calls::txn(gets().map(range_op))),
    ]);

    // A user needs the permission for every key of a lease.
    let leased = |number| pb::PutRequest { lease: 1, ..data.put(&permitted[0], number) };
    session.send(&leases::grant(1))?;
    for first in (0..count).step_by(BUSY as usize) {
        session.send(&Calls::txn((first..first + BUSY).map(leased).map(put_op)))?;
    }
    session.writes([(grows("put to a lease with N/40 keys"), Calls::one(Method::Put, leased(0)).times(30))]);
    leases::keep_alive(&session, grows("keep-alive of a lease with N/40 keys"), 1)?;

    session.label = "";
    session.channel.token = root;
    let revoked = names().take(REMOVED).map(|role| pb::AuthUserRevokeRoleRequest { name: USER.to_owned(), role });
    let roles = names().take(REMOVED).map(|role| pb::AuthRoleDeleteRequest { role });
    let users = names().take(REMOVED).map(|name| pb::AuthUserDeleteRequest { name });
    let (name, password) = (USER.to_owned(), PASSWORD.to_owned());
    let password = pb::AuthUserChangePasswordRequest { name, password, ..Default::default() };
    session.writes([
        (grows("user revoke-role, one of N/40"), Calls::each(Method::UserRevokeRole, revoked)),
        (grows("role delete among N/40 users"), Calls::each(Method::RoleDelete, roles)),
        (same("user delete"), Calls::each(Method::UserDelete, users)),
        (same("user change-password").bar(Bar::Etcd), Calls::one(Method::UserChangePassword, password).times(3)),
    ]);
    Ok(())
}
