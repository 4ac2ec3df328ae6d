//! Users with their passwords, roles, leases and alarms must survive a restore, and must reach a new member that
//! receives the database from another one. Tested between Kvorum and etcd, in both directions.

use std::path::{Path, PathBuf};

use crate::support::{fill, kvorumutl, succeed, text};
use kvorum_api::authpb;
use kvorum_client::{Client, Config, EtcdError, Permission};
use kvorum_testkit::process::Member;
use kvorum_testkit::wait::until;
use kvorum_testkit::{Folder, tools};

const ROOT: (&str, &str) = ("root", "of root");
const READER: (&str, &str) = ("ann", "of ann");

/// The state that must be preserved, as root reads it.
#[derive(Debug, PartialEq)]
struct MemberState {
    /// Names and their roles.
    users: Vec<(String, Vec<String>)>,
    roles: Vec<(String, Vec<authpb::Permission>)>,
    is_enabled: bool,
    auth_revision: u64,
    /// Id, granted TTL, and number of keys.
    leases: Vec<(i64, i64, usize)>,
    alarms: Vec<(u64, i32)>,
    /// Hash, hash revision, and compact revision.
    hash: (u32, i64, i64),
}

async fn login(member: &Member, (user, password): (&str, &str)) -> Client {
    let config = Config::new([member.url()]).user(user, password);
    Client::connect_with(config).await.expect("the member must answer")
}

async fn member_state(member: &Member) -> MemberState {
    let client = login(member, ROOT).await;
    // A linearizable read waits until a new member has applied everything that the others acknowledged.
    client.get("last").await.expect("a read");
    let auth = client.auth();
    let mut users = Vec::new();
    let mut roles = Vec::new();
    let mut leases = Vec::new();
    for user in auth.users().await.expect("users").users {
        let roles = auth.user(&user).await.expect("a user").roles;
        users.push((user, roles));
    }
    for role in auth.roles().await.expect("roles").roles {
        let permissions = auth.role(&role).await.expect("a role").perm;
        roles.push((role, permissions));
    }
    for lease in client.lease().leases().await.expect("leases").leases {
        let times = client.lease().time_to_live(lease.id).with_keys().await.expect("a lease");
        leases.push((lease.id, times.granted_ttl, times.keys.len()));
    }
    leases.sort_unstable();
    let status = auth.status().await.expect("the authentication status");
    let alarms = client.maintenance().alarms().await.expect("alarms").alarms;
    let hash = client.maintenance().hash_kv(0).await.expect("a hash");
    MemberState {
        users,
        roles,
        is_enabled: status.enabled,
        auth_revision: status.auth_revision,
        leases,
        alarms: alarms.iter().map(|alarm| (alarm.member_id, alarm.alarm)).collect(),
        hash: (hash.hash, hash.hash_revision, hash.compact_revision),
    }
}

/// Adds users with and without passwords, roles with and without permissions, and a user with a deleted role.
async fn add_accounts(member: &Member) {
    let client = Client::connect([member.url()]).await.expect("the member must answer");
    let auth = client.auth();
    for role in ["root", "reader", "nothing", "gone"] {
        auth.add_role(role).await.expect("a role");
    }
    auth.grant_permission("reader", Permission::read("key/").prefix()).await.expect("a permission");
    auth.grant_permission("reader", Permission::write("key/0001")).await.expect("a permission");
    auth.grant_permission("gone", Permission::read_write("z").from_key()).await.expect("a permission");
    auth.add_user(ROOT.0, ROOT.1).await.expect("a user");
    auth.add_user(READER.0, READER.1).await.expect("a user");
    auth.add_user_without_password("machine").await.expect("a user");
    for (user, role) in [("root", "root"), ("ann", "reader"), ("ann", "gone"), ("machine", "nothing")] {
        auth.grant_role(user, role).await.expect("a role is granted");
    }
    auth.delete_role("gone").await.expect("a role is deleted");
    auth.enable().await.expect("authentication is enabled");
}

/// Passwords and permissions must still be enforced.
async fn assert_enforced(member: &Member) {
    let reader = login(member, READER).await;
    assert_eq!(reader.get("key/0002").await.expect("the reader may read this key").kvs.len(), 1);
    let refused = reader.get("last").await.expect_err("the reader may not read this key");
    assert!(refused.is(EtcdError::PermissionDenied), "{refused}");
    let wrong =
        reader.auth().authenticate(READER.0, ROOT.1).await.expect_err("the password of another user must be refused");
    assert!(wrong.is(EtcdError::AuthFailed), "{wrong}");
}

struct Implementation {
    server: PathBuf,
    tool: PathBuf,
}

fn implementations() -> Option<[Implementation; 2]> {
    let tool = tools::or_skip(tools::released("etcdutl"))?;
    let etcd = Implementation { server: tools::or_skip(tools::etcd())?, tool };
    Some([etcd, Implementation { server: tools::server_under_test(), tool: kvorumutl().to_owned() }])
}

fn restore(implementation: &Implementation, file: &Path) -> Member {
    let mut member = Member::prepare(&implementation.server, &[]);
    let data = member.folder().join("data");
    let peer_url = member.peer_url().to_owned();
    let cluster = format!("default={peer_url}");
    let arguments = ["snapshot", "restore", text(file), "--data-dir", text(&data), "--initial-cluster", &cluster];
    succeed(
        &implementation.tool,
        &[&arguments[..], &["--initial-advertise-peer-urls", &peer_url, "--bump-revision=0"]].concat(),
    );
    member.restart().expect("the restored member must start");
    member
}

async fn save(member: &Member, path: &Path) {
    let mut snapshot = login(member, ROOT).await.maintenance().snapshot().await.expect("a snapshot");
    let mut contents = Vec::new();
    while let Some(piece) = snapshot.next().await.expect("the snapshot stream must not fail") {
        contents.extend_from_slice(&piece);
    }
    std::fs::write(path, contents).expect("the file can be written");
}

/// Adds a member to the cluster. A restored log begins after its snapshot, so the new member must receive the database.
async fn add_member(member: &Member, implementation: &Implementation) -> Member {
    let client = login(member, ROOT).await;
    let mut new_member = Member::prepare(&implementation.server, &[]);
    let added = client.cluster().add_learner([new_member.peer_url()]).await.expect("a learner is added");
    let id = added.member.expect("the response contains the member").id;
    let initial_cluster = format!("default={},joiner={}", member.peer_url(), new_member.peer_url());
    new_member.name = "joiner".to_owned();
    new_member.set_initial_cluster(initial_cluster, true);
    let started = tokio::task::spawn_blocking(move || new_member.restart().map(|_| new_member));
    let new_member = started.await.expect("no panic").expect("the new member must start");
    until("the new member is promoted", async || client.cluster().promote(id).await).await;
    new_member
}

async fn check_snapshot_of(source: &Implementation, implementations: &[Implementation; 2]) {
    let folder = Folder::new();
    let file = folder.path().join("saved.db");
    let member = Member::start(&source.server, &[]).expect("the server must start");
    fill(&member).await;
    add_accounts(&member).await;
    let expected = member_state(&member).await;
    assert_eq!((expected.users.len(), expected.roles.len(), expected.is_enabled), (3, 3, true));
    assert_eq!((expected.leases.len(), expected.alarms.len()), (1, 1));
    save(&member, &file).await;
    drop(member);
    for (target, other) in [(&implementations[0], &implementations[1]), (&implementations[1], &implementations[0])] {
        let case = format!("{} into {}", source.server.display(), target.server.display());
        let member = restore(target, &file);
        assert_eq!(member_state(&member).await, expected, "{case}");
        assert_enforced(&member).await;
        let new_member = add_member(&member, other).await;
        assert_eq!(member_state(&new_member).await, expected, "{case}, joined by {}", other.server.display());
        assert_enforced(&new_member).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "needs etcd"]
async fn etcds_snapshot_keeps_users_roles_leases_and_alarms() {
    let Some(implementations) = implementations() else { return };
    check_snapshot_of(&implementations[0], &implementations).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "needs etcd"]
async fn our_snapshot_keeps_users_roles_leases_and_alarms() {
    let Some(implementations) = implementations() else { return };
    check_snapshot_of(&implementations[1], &implementations).await;
}
