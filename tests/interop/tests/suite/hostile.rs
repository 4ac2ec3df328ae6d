//! Requests that no client would send, to Kvorum and etcd members in one cluster. Whatever one member accepts is
//! written to the log, and all members must interpret it in the same way and keep running.
//!
//! `KVORUM_HOSTILE_CALLS` sets the number of calls (600), `KVORUM_HOSTILE_SEED` their seed (1). `KVORUM_TEST_ETCD` and
//! `KVORUM_TEST_ETCD_36` select the etcd versions, as for the other clusters.

use std::collections::BTreeMap;

use bytes::Bytes;
use kvorum_api::authpb;
use kvorum_api::authpb::UserAddOptions;
use kvorum_api::descriptors::{Described, Fields};
use kvorum_api::etcdserverpb as pb;
use kvorum_api::etcdserverpb::alarm_request::AlarmAction;
use kvorum_api::etcdserverpb::request_op::Request;
use kvorum_interop::random::Random;
use kvorum_interop::{hostile, raw};
use kvorum_testkit::process::{Cluster, Member, Program};
use kvorum_testkit::tools;
use kvorum_testkit::wait::until;
use pb::auth_client::AuthClient;
use prost::Message;
use tonic::transport::Channel;

/// How often alarms that random requests have raised are cleared; otherwise most later calls would be refused.
const CALLS_BETWEEN_LIFTS: usize = 20;

/// The maximum length of a key in etcd's database.
const NAME_BYTES_MAX: usize = 32 * 1024;

/// A valid request and its method.
type Call = (&'static str, Vec<u8>, Fields);

fn call<M: Message + Described>(method: &'static str, request: &M) -> Call {
    (method, request.encode_to_vec(), M::FIELDS)
}

fn key(random: &mut Random) -> Bytes {
    random.pick(&["a", "b", "c", "d"]).into()
}

fn put(random: &mut Random) -> pb::PutRequest {
    let lease = if random.chance(30) { random.between(1, 4) } else { 0 };
    pb::PutRequest { key: key(random), value: format!("{}", random.below(100)).into(), lease, ..Default::default() }
}

fn txn(random: &mut Random, levels: usize) -> pb::TxnRequest {
    let op = |random: &mut Random| {
        let request = match random.below(4) {
            0 => Request::RequestRange(pb::RangeRequest { key: key(random), ..Default::default() }),
            1 => Request::RequestDeleteRange(pb::DeleteRangeRequest { key: key(random), ..Default::default() }),
            2 if levels > 0 => Request::RequestTxn(txn(random, levels - 1)),
            _ => Request::RequestPut(put(random)),
        };
        pb::RequestOp { request: Some(request) }
    };
    let compare = pb::Compare { key: key(random), result: random.between(0, 3) as i32, ..Default::default() };
    pb::TxnRequest { compare: vec![compare], success: vec![op(random)], failure: vec![op(random)] }
}

/// A random call of those that members write to the log as the client encoded them.
fn any_call(random: &mut Random) -> Call {
    let name = random.pick(&["ann", "bob", "cat"]).to_owned();
    let role = random.pick(&["reader", "writer"]).to_owned();
    match random.below(32) {
        0..=5 => call("/etcdserverpb.KV/Put", &put(random)),
        6..=8 => call("/etcdserverpb.KV/Txn", &txn(random, 2)),
        9 => call("/etcdserverpb.KV/DeleteRange", &pb::DeleteRangeRequest { key: key(random), ..Default::default() }),
        10 => {
            let revision = random.between(1, 60);
            call("/etcdserverpb.KV/Compact", &pb::CompactionRequest { revision, physical: false })
        }
        11..=12 => {
            let grant = pb::LeaseGrantRequest { ttl: 1_000, id: random.between(1, 4) };
            call("/etcdserverpb.Lease/LeaseGrant", &grant)
        }
        13 => call("/etcdserverpb.Lease/LeaseRevoke", &pb::LeaseRevokeRequest { id: random.between(1, 4) }),
        14 => call("/etcdserverpb.Maintenance/Alarm", &pb::AlarmRequest::default()),
        15..=16 => {
            let options = Some(UserAddOptions { no_password: true });
            call("/etcdserverpb.Auth/UserAdd", &pb::AuthUserAddRequest { name, options, ..Default::default() })
        }
        17 => call("/etcdserverpb.Auth/UserDelete", &pb::AuthUserDeleteRequest { name }),
        18 => call("/etcdserverpb.Auth/UserGrantRole", &pb::AuthUserGrantRoleRequest { user: name, role }),
        19 => call("/etcdserverpb.Auth/UserRevokeRole", &pb::AuthUserRevokeRoleRequest { name, role }),
        20 => call("/etcdserverpb.Auth/RoleAdd", &pb::AuthRoleAddRequest { name: role }),
        21 => {
            let perm = authpb::Permission { perm_type: 2, key: key(random), range_end: Bytes::new() };
            let grant = pb::AuthRoleGrantPermissionRequest { name: role, perm: Some(perm) };
            call("/etcdserverpb.Auth/RoleGrantPermission", &grant)
        }
        22 => {
            let revoke = pb::AuthRoleRevokePermissionRequest { role, key: key(random), range_end: Bytes::new() };
            call("/etcdserverpb.Auth/RoleRevokePermission", &revoke)
        }
        23 => call("/etcdserverpb.Auth/RoleDelete", &pb::AuthRoleDeleteRequest { role }),
        24 => {
            let change =
                pb::AuthUserChangePasswordRequest { name, hashed_password: "AAAA".to_owned(), ..Default::default() };
            call("/etcdserverpb.Auth/UserChangePassword", &change)
        }
        25 => call("/etcdserverpb.Auth/UserGet", &pb::AuthUserGetRequest { name }),
        26 => call("/etcdserverpb.Auth/RoleGet", &pb::AuthRoleGetRequest { role }),
        27 => call("/etcdserverpb.Auth/UserList", &pb::AuthUserListRequest {}),
        28 => call("/etcdserverpb.Auth/RoleList", &pb::AuthRoleListRequest {}),
        29 => call("/etcdserverpb.Auth/AuthStatus", &pb::AuthStatusRequest {}),
        30 => call("/etcdserverpb.Auth/AuthDisable", &pb::AuthDisableRequest {}),
        _ => call("/etcdserverpb.Auth/AuthEnable", &pb::AuthEnableRequest {}),
    }
}

/// Sends the call with odd fields inserted, and returns whether it succeeded. A handler panic in etcd is not our
/// concern, so a broken connection counts as a failure.
async fn attack(random: &mut Random, channel: &Channel, (path, message, fields): &Call) -> bool {
    let odd = hostile::with_odd_fields(random, message, fields);
    raw::unary(channel, path, odd.into()).await.is_ok()
}

async fn clear_alarms(member: &Member) {
    let raised =
        until("alarms are listed", async || member.client().maintenance().alarm(pb::AlarmRequest::default()).await);
    for alarm in raised.await.into_inner().alarms {
        let action = AlarmAction::Deactivate as i32;
        let clear = pb::AlarmRequest { action, member_id: alarm.member_id, alarm: alarm.alarm };
        member.client().maintenance().alarm(clear).await.expect("the alarm is cleared");
    }
}

/// All users with their roles, and all roles with their permissions.
async fn accounts(member: &Member) -> (BTreeMap<String, Vec<String>>, BTreeMap<String, Vec<authpb::Permission>>) {
    let mut auth = AuthClient::new(member.client().channel());
    let users = auth.user_list(pb::AuthUserListRequest {}).await.expect("users").into_inner().users;
    let roles = auth.role_list(pb::AuthRoleListRequest {}).await.expect("roles").into_inner().roles;
    let mut accounts = (BTreeMap::new(), BTreeMap::new());
    for name in users {
        let user = auth.user_get(pb::AuthUserGetRequest { name: name.clone() }).await.expect("a user").into_inner();
        accounts.0.insert(name, user.roles);
    }
    for role in roles {
        let found = auth.role_get(pb::AuthRoleGetRequest { role: role.clone() }).await.expect("a role").into_inner();
        accounts.1.insert(role, found.perm);
    }
    accounts
}

async fn compare_accounts(cluster: &Cluster) {
    cluster.agree().await;
    let expected = accounts(&cluster.members[0]).await;
    for member in &cluster.members[1..] {
        assert_eq!(accounts(member).await, expected, "{}", member.name);
    }
}

/// Sends random calls to the members in turn.
async fn attack_all(cluster: &Cluster, random: &mut Random) {
    let calls = tools::number("KVORUM_HOSTILE_CALLS").unwrap_or(600) as usize;
    let mut done: BTreeMap<&str, (usize, usize)> = BTreeMap::new();
    for number in 0..calls {
        let member = &cluster.members[number % cluster.members.len()];
        let call = any_call(random);
        let succeeded = attack(random, &member.client().channel(), &call).await;
        let tally = done.entry(call.0).or_default();
        tally.0 += usize::from(succeeded);
        tally.1 += 1;
        if number % CALLS_BETWEEN_LIFTS == 0 {
            clear_alarms(&cluster.members[0]).await;
        }
    }
    clear_alarms(&cluster.members[0]).await;
    println!("succeeded, of all: {done:?}");
    let succeeded: usize = done.values().map(|(succeeded, _)| succeeded).sum();
    assert!(succeeded > calls / 5, "too few calls succeeded");
    until_short_leases_end(&cluster.members[0]).await;
}

/// One that ended while the members are compared would be a difference.
async fn until_short_leases_end(member: &Member) {
    let client = member.client();
    until("the leases with the least TTL have ended", async || {
        let listed = client.lease().lease_leases(pb::LeaseLeasesRequest {}).await.expect("the leases");
        for lease in listed.into_inner().leases {
            if client.time_to_live(lease.id).await.granted_ttl <= 10 {
                return Err(lease.id);
            }
        }
        Ok(())
    })
    .await;
}

fn seed() -> Random {
    let seed = tools::number("KVORUM_HOSTILE_SEED").unwrap_or(1);
    println!("seed {seed}");
    Random::new(seed)
}

#[tokio::test]
async fn kvorum_and_etcd_interpret_log_entries_alike() {
    let Some(etcd) = tools::or_skip(tools::etcd()) else { return };
    let kvorum = Program::under_test();
    let etcd = Program::new("etcd", &etcd);
    let mut cluster = Cluster::bootstrap(&[&etcd, &kvorum, &kvorum], &["--max-txn-ops=10000"]).await;
    deep_txn(&cluster).await;
    let mut random = seed();
    attack_all(&cluster, &mut random).await;
    compare_accounts(&cluster).await;

    long_names(&mut cluster).await;
    calls_without_a_user(&cluster, &mut random).await;
    compare_accounts(&cluster).await;
}

/// etcd accepts as many nesting levels as `--max-txn-ops` allows, and all members must apply them. Kvorum accepts at
/// most 128.
async fn deep_txn(cluster: &Cluster) {
    const LEVELS: usize = 4_900;
    // Built from the innermost level outwards, and therefore backwards.
    let put = pb::RequestOp {
        request: Some(Request::RequestPut(pb::PutRequest { key: "deep".into(), ..Default::default() })),
    };
    let innermost = pb::TxnRequest { success: vec![put], ..Default::default() };
    let mut reversed: Vec<u8> = innermost.encode_to_vec().into_iter().rev().collect();
    // Wraps the message in an operation and that in another transaction.
    for field in [4, 2].into_iter().cycle().take(2 * LEVELS) {
        let mut head = vec![field << 3 | 2];
        prost::encoding::encode_varint(reversed.len() as u64, &mut head);
        reversed.extend(head.iter().rev());
    }
    reversed.reverse();
    let message = Bytes::from(reversed);
    let refused = raw::unary(&cluster.client(1).channel(), "/etcdserverpb.KV/Txn", message.clone()).await;
    assert_eq!(
        refused.map_err(|failure| failure.message),
        Err("etcdserver: too many operations in txn request".to_owned())
    );
    // The response is nested just as deeply, and our client cannot decode it.
    drop(raw::unary(&cluster.client(0).channel(), "/etcdserverpb.KV/Txn", message).await);
    for member in &cluster.members {
        assert!(member.client().get("deep").await.is_some(), "{}", member.name);
    }
}

/// Names longer than the keys of Kvorum's own database may be.
async fn long_names(cluster: &mut Cluster) {
    for (through, length) in [(0, 1_025), (1, 2_000), (2, 10_000), (0, NAME_BYTES_MAX)] {
        let mut auth = AuthClient::new(cluster.client(through).channel());
        let name = "n".repeat(length);
        auth.role_add(pb::AuthRoleAddRequest { name: name.clone() }).await.expect("a role");
        let options = Some(UserAddOptions { no_password: true });
        let user = pb::AuthUserAddRequest { name: name.clone(), options, ..Default::default() };
        auth.user_add(user).await.expect("a user");
        let grant = pb::AuthUserGrantRoleRequest { user: name.clone(), role: name };
        auth.user_grant_role(grant).await.expect("the user gets the role");
    }
    // etcd would accept this name and crash.
    let name = "n".repeat(NAME_BYTES_MAX + 1);
    let mut auth = AuthClient::new(cluster.client(1).channel());
    let refused =
        auth.role_add(pb::AuthRoleAddRequest { name }).await.expect_err("a name that would crash etcd members");
    assert_eq!(refused.message(), "etcdserver: request is too large");
    // After a restart, the member must read the names from its own database.
    cluster.agree().await;
    cluster.members[1].stop();
    cluster.members[1].restart().expect("the member restarts on its own data");
    compare_accounts(cluster).await;
}

/// With authentication enabled, etcd still writes calls without a user to its log and refuses them when they are
/// applied.
async fn calls_without_a_user(cluster: &Cluster, random: &mut Random) {
    let member = &cluster.members[0];
    let mut auth = AuthClient::new(member.client().channel());
    let name = "root".to_owned();
    let password = "secret".to_owned();
    let root = pb::AuthUserAddRequest { name: name.clone(), password: password.clone(), ..Default::default() };
    auth.user_add(root).await.expect("a user");
    let grant = pb::AuthUserGrantRoleRequest { user: name.clone(), role: name.clone() };
    auth.user_grant_role(grant).await.expect("the user gets the role");
    auth.auth_enable(pb::AuthEnableRequest {}).await.expect("authentication is on");
    for number in 0..60 {
        let put = put(random).encode_to_vec();
        let odd = hostile::with_odd_fields(random, &put, pb::PutRequest::FIELDS);
        let member = &cluster.members[number % cluster.members.len()];
        raw::unary(&member.client().channel(), "/etcdserverpb.KV/Put", odd.into())
            .await
            .expect_err("a put without a user");
    }
    let login = pb::AuthenticateRequest { name, password };
    let token = auth.authenticate(login).await.expect("a login").into_inner().token;
    let mut disable = tonic::Request::new(pb::AuthDisableRequest {});
    disable.metadata_mut().insert("token", token.parse().expect("a token is ASCII"));
    auth.auth_disable(disable).await.expect("root may disable authentication");
}

/// etcd 3.6 accepts other messages than 3.7: strings need not be UTF-8, and groups are only skipped by counting their
/// ends.
#[tokio::test]
async fn messages_accepted_by_etcd_3_6_stop_no_other_member() {
    let kvorum = Program::under_test();
    let Some(previous) = tools::or_skip(tools::previous_etcd()) else { return };
    let previous = Program::new("etcd36", &previous);
    let cluster = Cluster::bootstrap(&[&previous, &kvorum, &kvorum], &[]).await;
    attack_all(&cluster, &mut seed()).await;
    cluster.agree().await;
}
