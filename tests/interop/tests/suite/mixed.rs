//! Clusters with members of both Kvorum and etcd, as processes. Members of each join clusters of the other, are
//! promoted, lead and are removed, and after the same load all members have the same data. This tests the peer protocol
//! and every kind of log entry from outside.
//!
//! `KVORUM_TEST_ETCD` and `KVORUM_TEST_ETCD_36` select the etcd versions, `KVORUM_MIXED_OPERATIONS` and
//! `KVORUM_MIXED_SEED` the load.

use std::time::{Duration, Instant};

use kvorum_api::authpb::{Permission, permission};
use kvorum_api::etcdserverpb as pb;
use kvorum_interop::load::{self, Load, Pace};
use kvorum_testkit::client::put;
use kvorum_testkit::process::{Cluster, Program, QUICK_ELECTIONS, cluster_version};
use kvorum_testkit::tools;
use kvorum_testkit::wait::until;

const OPERATIONS: u64 = 1_500;

/// How much is written, to fill several log segments of 64 MB.
const SNAPSHOT_MEGABYTES: usize = 150;

/// Member changes need not wait until connections are five seconds old.
const LENIENT: &[&str] = &["--strict-reconfig-check=false", QUICK_ELECTIONS];

fn operations() -> u64 {
    tools::number("KVORUM_MIXED_OPERATIONS").unwrap_or(OPERATIONS)
}

fn etcd() -> Option<Program> {
    Some(Program::new("etcd", &tools::or_skip(tools::etcd())?))
}

fn previous_etcd() -> Option<Program> {
    Some(Program::new("etcd36", &tools::or_skip(tools::previous_etcd())?))
}

/// Runs the load on all voters, then compares the members' data.
async fn load(cluster: &Cluster, what: &str, seed: u64, operations: u64) {
    let urls: Vec<String> = cluster.voters().await.iter().map(|member| member.url().to_owned()).collect();
    let seed = tools::number("KVORUM_MIXED_SEED").unwrap_or(1) * 100 + seed;
    let began = Instant::now();
    let counts = load::run(&urls, seed, operations).await;
    let took = began.elapsed();
    let (revision, hash) = cluster.agree().await;
    println!("{what}, seed {seed}: {counts} in {took:.1?}; revision {revision} hash {hash}");
}

/// A new member joins a cluster of three as a learner, catches up from the log and is promoted. The load then runs on
/// all four while old and new members lead.
async fn join_and_lead(initial: [&Program; 3], joiner: &Program) {
    let mut cluster = Cluster::bootstrap(&initial, LENIENT).await;
    let joined = cluster.join(joiner, true, 0).await;
    cluster.promote(joined, 1).await;
    load(&cluster, "joined", 2, operations() / 2).await;
    cluster.move_leader(joined).await;
    load(&cluster, "the joiner leads", 3, operations() / 2).await;
    cluster.move_leader(0).await;
    load(&cluster, "an old member leads", 4, operations() / 5).await;

    // An update of peer URLs is a configuration change as well.
    let id = cluster.members[joined].id;
    let mut peer_urls = vec![cluster.members[joined].peer_url().to_owned()];
    peer_urls.push(peer_urls[0].replace("127.0.0.1", "localhost"));
    for through in [joined, 0] {
        let request = pb::MemberUpdateRequest { id, peer_urls: peer_urls.clone() };
        cluster.client(through).cluster().member_update(request).await.expect("a member is updated");
        peer_urls.truncate(1);
        cluster.agree().await;
    }

    // The new member removes an old one, then another old member removes the new one.
    cluster.remove(2, joined).await;
    let joined = joined - 1;
    cluster.agree().await;
    load(&cluster, "an old member was removed", 5, operations() / 5).await;
    cluster.remove(joined, 0).await;
    load(&cluster, "the new member was removed", 6, operations() / 5).await;

    // A member that joins later gets a database snapshot if the leader's log no longer has the first entries; etcd
    // purges them after 100 entries.
    let joined = cluster.join(joiner, true, 0).await;
    load(&cluster, "a late joiner is a learner", 7, operations() / 5).await;
    cluster.promote(joined, 1).await;
    cluster.move_leader(joined).await;
    load(&cluster, "a late joiner leads", 8, operations() / 5).await;
}

#[tokio::test]
async fn kvorum_joins_etcd() {
    let kvorum = Program::under_test();
    let Some(etcd) = etcd() else { return };
    join_and_lead([&etcd; 3], &kvorum).await;
}

#[tokio::test]
async fn etcd_joins_kvorum() {
    let kvorum = Program::under_test();
    let Some(etcd) = etcd() else { return };
    join_and_lead([&kvorum; 3], &etcd).await;
}

#[tokio::test]
async fn kvorum_joins_the_previous_etcd() {
    let kvorum = Program::under_test();
    let Some(etcd) = previous_etcd() else { return };
    join_and_lead([&etcd; 3], &kvorum).await;
}

/// A member of etcd 3.6 is accepted only if the cluster has one already, which keeps the cluster version at 3.6.
#[tokio::test]
async fn the_previous_etcd_joins_kvorum() {
    let kvorum = Program::under_test();
    let Some(etcd) = previous_etcd() else { return };
    join_and_lead([&kvorum, &etcd, &kvorum], &etcd).await;
}

/// Above 12 permissions, etcd's sort decides which of those with the same start key a grant replaces.
#[tokio::test]
async fn a_large_role_loses_a_right_on_every_member() {
    let kvorum = Program::under_test();
    let Some(etcd) = etcd() else { return };
    let cluster = Cluster::bootstrap(&[&kvorum, &etcd, &etcd], &[]).await;
    let mut auth = cluster.client(0).auth();
    auth.role_add(pb::AuthRoleAddRequest { name: "large".into() }).await.expect("a role");

    // Each key is granted alone and as a prefix, first for reading and writing, then only for reading.
    for kind in [permission::Type::Readwrite, permission::Type::Read] {
        for (key, range_end) in (b'a'..=b'l').flat_map(|key| [(key, vec![]), (key, vec![key + 1])]) {
            let perm = Permission { perm_type: kind.into(), key: vec![key].into(), range_end: range_end.into() };
            let grant = pb::AuthRoleGrantPermissionRequest { name: "large".into(), perm: Some(perm) };
            if kind == permission::Type::Read {
                let refusal = auth.role_grant_permission(grant.clone()).await.expect_err("etcd might keep the right");
                assert!(refusal.message().contains("revoke the permission first"), "{refusal}");
                let Permission { key, range_end, .. } = grant.perm.clone().expect("a permission");
                let revoke = pb::AuthRoleRevokePermissionRequest { role: "large".into(), key, range_end };
                auth.role_revoke_permission(revoke).await.expect("a revocation");
            }
            auth.role_grant_permission(grant).await.expect("a grant");
        }
    }

    for member in 0..3 {
        let role = cluster.client(member).auth().role_get(pb::AuthRoleGetRequest { role: "large".into() }).await;
        let kinds: Vec<_> = role.expect("the role").into_inner().perm.iter().map(Permission::perm_type).collect();
        assert_eq!(kinds, [permission::Type::Read; 24], "member {member}");
    }
}

/// Back to etcd 3.6: a downgrade lowers the cluster version, a member is restarted as etcd 3.6, and once the downgrade
/// is cancelled, other 3.6 members can join. They must not receive log entries from before the downgrade.
#[tokio::test]
async fn a_cluster_is_downgraded_to_etcd_3_6() {
    let kvorum = Program::under_test();
    let Some(etcd) = etcd() else { return };
    let Some(previous) = previous_etcd() else { return };
    let mut cluster = Cluster::bootstrap(&[&kvorum, &kvorum, &etcd], LENIENT).await;
    load(&cluster, "before the downgrade", 21, operations() / 5).await;
    cluster.move_leader(0).await;
    downgrade(&cluster, 1, pb::downgrade_request::DowngradeAction::Enable).await;
    until("the versions are lowered", async || {
        let version = cluster_version(&cluster.members[2]).await;
        let storage = cluster.client(2).try_status().await?.storage_version;
        let waiting = || tonic::Status::unavailable(format!("cluster version {version}, storage version {storage}"));
        if version == "3.6.0" && storage == "3.6.0" { Ok(()) } else { Err(waiting()) }
    })
    .await;
    cluster.members[2].stop();
    cluster.members[2].set_program(&previous.binary, &[]);
    cluster.members[2].restart().expect("etcd 3.6 starts on the data of 3.7");
    downgrade(&cluster, 0, pb::downgrade_request::DowngradeAction::Cancel).await;
    load(&cluster, "one member is etcd 3.6", 22, operations() / 5).await;
    cluster.move_leader(0).await;
    for _ in 0..2 {
        let joined = cluster.join(&previous, true, 0).await;
        cluster.promote(joined, 0).await;
        cluster.remove(0, joined).await;
    }
    // The last removal may have been the leader's.
    cluster.leader().await;
    load(&cluster, "all members are etcd 3.6", 23, operations() / 5).await;
}

async fn downgrade(cluster: &Cluster, through: usize, action: pb::downgrade_request::DowngradeAction) {
    let request = pb::DowngradeRequest { action: action as i32, version: "3.6".to_owned() };
    until("the downgrade request succeeds", async || {
        cluster.client(through).maintenance().downgrade(request.clone()).await
    })
    .await;
}

/// Fills more than one segment of the write-ahead log, of which only the last is kept. So a new member cannot start
/// with the first entry, and receives a database snapshot from the leader, which is Kvorum.
async fn join_by_snapshot(initial: [&Program; 3], joiner: &Program) {
    let flags = ["--strict-reconfig-check=false", "--snapshot-count=20", "--max-wals=1", "--max-snapshots=1"];
    let mut cluster = Cluster::bootstrap(&initial, &[&flags[..], &[QUICK_ELECTIONS]].concat()).await;
    load(&cluster, "before", 31, operations() / 5).await;
    cluster.move_leader(0).await;
    let value = vec![b'v'; 1_000_000];
    for number in 0..SNAPSHOT_MEGABYTES {
        let key = format!("large/{}", number % 10);
        cluster.client(number % 3).put(&key, &value).await;
    }
    cluster.agree().await;
    cluster.move_leader(0).await;
    let joined = cluster.join(joiner, true, 0).await;
    cluster.promote(joined, 0).await;
    let log = cluster.members[joined].log();
    assert!(log.contains("received and saved database snapshot"), "the new member receives a database snapshot");
    // etcd applies nothing while it compacts, and for these values that can take longer than a request of the load may
    // wait.
    let (revision, _) = cluster.agree().await;
    cluster.client(0).compact(revision, false).await.expect("a compaction");
    for member in &cluster.members {
        member.until_logged(&format!(r#"finished scheduled compaction","compact-revision":{revision},"#)).await;
    }
    load(&cluster, "joined by snapshot", 32, operations() / 5).await;
    cluster.move_leader(joined).await;
    load(&cluster, "the new member leads", 33, operations() / 5).await;
}

#[tokio::test]
async fn etcd_applies_a_snapshot_from_kvorum() {
    let kvorum = Program::under_test();
    let Some(etcd) = etcd() else { return };
    join_by_snapshot([&kvorum; 3], &etcd).await;
}

#[tokio::test]
async fn etcd_3_6_applies_a_snapshot_from_kvorum() {
    let kvorum = Program::under_test();
    let Some(etcd) = previous_etcd() else { return };
    join_by_snapshot([&kvorum, &kvorum, &etcd], &etcd).await;
}

/// Every member is replaced by one of the other program, and back again, while clients keep working.
#[tokio::test]
async fn a_cluster_is_replaced_member_by_member() {
    let kvorum = Program::under_test();
    let Some(etcd) = etcd() else { return };
    let mut cluster = Cluster::bootstrap(&[&etcd, &etcd, &etcd], LENIENT).await;
    let light = Load::start(&cluster.urls(), 7, Pace::Light(Duration::from_millis(100))).await;
    for program in [&kvorum, &etcd] {
        for _ in 0..3 {
            let joined = cluster.join(program, true, 0).await;
            cluster.promote(joined, 0).await;
            // Clients no longer use the member to be removed, which may still be the leader.
            light.set_members(&cluster.urls()[1..]);
            cluster.remove(0, joined).await;
        }
        let names: Vec<&str> = cluster.members.iter().map(|member| member.name.as_str()).collect();
        println!("now {names:?}");
    }
    let counts = light.finish().await;
    let (revision, hash) = cluster.agree().await;
    println!("replaced twice: {counts}; revision {revision} hash {hash}");
}

/// Alarms for a full and for a corrupt store, and a downgrade: each program must apply the entries that the other one
/// proposed.
#[tokio::test]
async fn alarms_quotas_and_downgrades() {
    let kvorum = Program::under_test();
    let Some(etcd) = etcd() else { return };
    let flags = ["--strict-reconfig-check=false", "--quota-backend-bytes=4194304"];
    let cluster = Cluster::bootstrap(&[&etcd, &kvorum, &etcd], &flags).await;
    for leader in [0, 1] {
        cluster.move_leader(leader).await;
        fill_and_free(&cluster).await;
        raise_and_clear_corrupt_alarm(&cluster).await;
        downgrade_and_cancel(&cluster, leader).await;
    }
}

async fn fill_and_free(cluster: &Cluster) {
    let value = vec![b'v'; 200_000];
    let mut number = 0;
    let refused = loop {
        let member = &cluster.members[number % cluster.members.len()];
        match member.client().try_put(put(&format!("large/{number}"), &value)).await {
            Ok(_) => number += 1,
            Err(status) => break status,
        }
        assert!(number < 100, "the quota is reached");
    };
    assert_eq!(refused.message(), "etcdserver: mvcc: database space exceeded");
    let raised = until("an alarm is raised", async || {
        let alarms = cluster.client(1).maintenance().alarm(pb::AlarmRequest::default()).await?.into_inner().alarms;
        alarms.first().copied().ok_or_else(|| tonic::Status::unavailable("no alarm yet"))
    });
    assert_eq!(raised.await.alarm, pb::AlarmType::Nospace as i32);
    cluster.agree().await;
    for member in &cluster.members {
        let refused = member.client().try_put(put("small", b"")).await.expect_err("no space");
        assert_eq!(refused.message(), "etcdserver: mvcc: database space exceeded", "{}", member.name);
        let grant = pb::LeaseGrantRequest { ttl: 100, id: 0 };
        let refused = member.client().lease().lease_grant(grant).await.expect_err("no space");
        assert_eq!(refused.message(), "etcdserver: mvcc: database space exceeded", "{}", member.name);
    }
    let request = pb::DeleteRangeRequest { key: "large/".into(), range_end: "large0".into(), prev_kv: false };
    let deleted = cluster.client(1).kv().delete_range(request).await.expect("deletes still work").into_inner();
    let revision = deleted.header.unwrap_or_default().revision;
    let request = pb::CompactionRequest { revision, physical: true };
    cluster.client(0).kv().compact(request).await.expect("compactions still work");
    for member in &cluster.members {
        // Every member defragments its own file.
        member.client().maintenance().defragment(pb::DefragmentRequest {}).await.expect("the defragmentation succeeds");
    }
    until("writes work again", async || {
        let alarms = cluster.client(1).maintenance().alarm(pb::AlarmRequest::default()).await?.into_inner().alarms;
        for alarm in alarms {
            let action = pb::alarm_request::AlarmAction::Deactivate as i32;
            let request = pb::AlarmRequest { action, member_id: alarm.member_id, alarm: alarm.alarm };
            cluster.client(2).maintenance().alarm(request).await?;
        }
        cluster.client(0).try_put(put("small", b"again")).await?;
        cluster.client(1).try_put(put("small", b"and again")).await
    })
    .await;
    cluster.agree().await;
}

async fn raise_and_clear_corrupt_alarm(cluster: &Cluster) {
    let member_id = cluster.members[1].id;
    let alarm = pb::AlarmType::Corrupt as i32;
    for (through, action) in
        [(0, pb::alarm_request::AlarmAction::Activate), (1, pb::alarm_request::AlarmAction::Deactivate)]
    {
        let request = pb::AlarmRequest { action: action as i32, member_id, alarm };
        cluster.client(through).maintenance().alarm(request).await.expect("alarms can be set");
        if through == 0 {
            for member in &cluster.members {
                let refused = member.client().try_put(put("small", b"")).await.expect_err("corrupt");
                assert_eq!(refused.message(), "etcdserver: corrupt cluster", "{}", member.name);
                // Reads still work, as in etcd.
                let read = member.client().get("small").await;
                assert_eq!(read.as_deref(), Some("and again"), "{}", member.name);
            }
        }
    }
    cluster.client(2).put("small", b"and again").await;
    cluster.agree().await;
}

async fn downgrade_and_cancel(cluster: &Cluster, through: usize) {
    use pb::downgrade_request::DowngradeAction;
    let version = "3.6.0".to_owned();
    for (action, enabled) in [(DowngradeAction::Enable, true), (DowngradeAction::Cancel, false)] {
        let request = pb::DowngradeRequest { action: action as i32, version: version.clone() };
        let answer = cluster.client(through).maintenance().downgrade(request).await.expect("downgraded or cancelled");
        assert!(["3.7", "3.6"].contains(&answer.into_inner().version.as_str()));
        cluster.agree().await;
        for member in &cluster.members {
            let downgrade =
                member.client().try_status().await.expect("a status").downgrade_info.expect("the status has it");
            assert_eq!(downgrade.enabled, enabled, "{}", member.name);
        }
    }
}

/// A cluster also writes by itself, such as its version after a downgrade. Such a write can fall between the readings
/// of two members.
#[tokio::test]
async fn a_write_during_a_comparison_is_no_difference() {
    let kvorum = Program::under_test();
    let Some(etcd) = etcd() else { return };
    let cluster = Cluster::bootstrap(&[&etcd, &kvorum, &kvorum], &[]).await;
    let client = cluster.client(0);
    for delay in (0..40).map(Duration::from_millis) {
        let write = async {
            tokio::time::sleep(delay).await;
            client.lease().lease_grant(pb::LeaseGrantRequest { ttl: 600, id: 0 }).await.expect("a lease is granted");
            client.put("key", b"value").await;
        };
        tokio::join!(cluster.agree(), write);
    }
}

/// A lease checkpoint written by one leader must be valid for the next leader, which runs the other program. Leaders
/// write checkpoints every five minutes.
#[tokio::test]
async fn lease_checkpoints_survive_a_leader_change() {
    let kvorum = Program::under_test();
    let Some(etcd) = etcd() else { return };
    tokio::join!(checkpoint_and_change_leader(&etcd, &kvorum), checkpoint_and_change_leader(&kvorum, &etcd));
}

async fn checkpoint_and_change_leader(first: &Program, second: &Program) {
    const TTL: i64 = 700;
    const CHECKPOINT_SECONDS: u64 = 300;
    let gates = "--feature-gates=LeaseCheckpoint=true,LeaseCheckpointPersist=true";
    // An election would start the five minutes anew.
    let cluster = Cluster::bootstrap(&[first, second, first], &[gates, "--election-timeout=10000"]).await;
    cluster.move_leader(0).await;
    let grant = pb::LeaseGrantRequest { ttl: TTL, id: 7 };
    cluster.client(0).lease().lease_grant(grant).await.expect("a lease is granted");
    tokio::time::sleep(Duration::from_secs(CHECKPOINT_SECONDS + 10)).await;
    cluster.move_leader(1).await;
    let ask = pb::LeaseTimeToLiveRequest { id: 7, keys: false };
    let left = cluster.client(1).lease().lease_time_to_live(ask).await.expect("the lease exists").into_inner();
    println!("led by {}, then by {}: {left:?}", cluster.members[0].name, cluster.members[1].name);
    assert_eq!(left.granted_ttl, TTL);
    assert!(left.ttl < TTL - 200, "the lease keeps its remaining time: {left:?}");
    let renewals = futures_util::stream::iter([pb::LeaseKeepAliveRequest { id: 7 }]);
    let renewed = cluster.members[1]
        .client()
        .lease()
        .lease_keep_alive(renewals)
        .await
        .expect("a stream")
        .into_inner()
        .message()
        .await;
    assert_eq!(renewed.expect("an answer").expect("a renewal").ttl, TTL);
    // A renewal clears the checkpoint.
    cluster.move_leader(0).await;
    let left = cluster.client(0).lease().lease_time_to_live(ask).await.expect("the lease exists").into_inner();
    assert!(left.ttl > TTL - 30, "the lease was renewed: {left:?}");
}
