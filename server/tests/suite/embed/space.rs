//! The space quota: what is refused when it is reached, what still works, and how the alarm is cleared.

use kvorum_api::etcdserverpb::alarm_request::AlarmAction;
use kvorum_api::etcdserverpb::request_op::Request;

use super::auth::Users;
use super::*;

/// More than an empty backend uses.
const QUOTA_BYTES: u64 = 512 * 1024;

fn with_small_quota(config: &mut Config) {
    config.store.quota_backend_bytes = Some(QUOTA_BYTES);
}

async fn alarms(client: &Client, action: AlarmAction) -> Vec<pb::AlarmMember> {
    let alarm = pb::AlarmType::Nospace as i32;
    // A query covers all members; activating or clearing an alarm concerns one.
    let member_id = if action == AlarmAction::Get { 0 } else { client.status().await.leader };
    let request = pb::AlarmRequest { action: action as i32, member_id, alarm };
    client.maintenance().alarm(request).await.expect("alarms").into_inner().alarms
}

fn check_no_space(status: &tonic::Status) {
    let expected = (tonic::Code::ResourceExhausted, "etcdserver: mvcc: database space exceeded");
    assert_eq!((status.code(), status.message()), expected);
}

fn txn(request: Request) -> pb::TxnRequest {
    let success = vec![pb::RequestOp { request: Some(request) }];
    pb::TxnRequest { success, ..pb::TxnRequest::default() }
}

#[test]
fn a_full_store_refuses_writes_until_space_is_freed() {
    run(async {
        let mut member = start_with(with_small_quota);
        let client = member.client();
        let value = "v".repeat(10_000);
        let mut revision = 0;
        // The limit only stops the loop if the quota does not work.
        let full = 'fill: {
            for number in 0..1_000 {
                let kind = if number % 10 < 2 { "leases" } else { "pods" };
                match client.try_put(put(&format!("/registry/{kind}/{}", number % 10), &value)).await {
                    Ok(put) => revision = put,
                    Err(status) => break 'fill status,
                }
            }
            panic!("the quota was not reached");
        };
        check_no_space(&full);
        let listed = alarms(&client, AlarmAction::Get).await;
        let id = member.core().config.member_id;
        assert_eq!(listed, [pb::AlarmMember { member_id: id.0, alarm: pb::AlarmType::Nospace as i32 }]);
        let status = client.status().await;
        assert_eq!(status.db_size_quota, i64::try_from(QUOTA_BYTES).expect("small"));
        assert_eq!(status.errors[0], format!("memberID:{} alarm:NOSPACE", id.0));
        // One error message names the keys that use the space.
        let largest = loop {
            let mut errors = client.status().await.errors;
            if errors.len() > 1 {
                break errors.remove(1);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        };
        let order = [largest.find(r#""/registry/pods/""#), largest.find(r#""/registry/leases/""#)];
        assert!(order[0].is_some() && order[0] < order[1], "{largest}");
        let (code, _, body) = raw::http1(&client.address, "GET", "/health").await;
        assert_eq!((code, body.as_str()), (503, "{\"health\":\"false\",\"reason\":\"ALARM NOSPACE\"}\n"));
        assert_eq!(raw::http1(&client.address, "GET", "/health?exclude=NOSPACE").await.0, 200);
        check_refusals(&client).await;
        member.stop();
        // The alarm survives a restart.
        member.restart();
        let client = member.client();
        check_refusals(&client).await;
        // Deletes and a compaction are allowed; after them the member clears its alarm.
        let delete = pb::DeleteRangeRequest { key: vec![0].into(), range_end: vec![0].into(), prev_kv: false };
        let deleted = client.kv().delete_range(delete).await.expect("deletes work").into_inner();
        assert_eq!(deleted.deleted, 10);
        let now = deleted.header.expect("a header").revision;
        assert!(now > revision);
        client.compact(now, true).await.expect("compaction works");
        until_value("the alarm is disarmed", || member.core().reader.alarms(), Vec::is_empty).await;
        assert_eq!(alarms(&client, AlarmAction::Get).await, []);
        assert_eq!(client.status().await.errors, Vec::<String>::new());
        client.put("a", "1").await;
        assert_eq!(raw::http1(&client.address, "GET", "/health").await.0, 200);
    });
}

/// The alarm stops all writes of the cluster, so a request that would be refused anyway must not raise it.
#[test]
fn who_may_not_write_raises_no_alarm() {
    run(async {
        let member = start_with(|config| {
            with_small_quota(config);
            auth::with_fast_bcrypt(config);
        });
        let client = member.client();
        client.add_test_users().await;
        client.enable_auth().await;
        let root = client.login("root").await.expect("root");
        let reader = client.login("reader").await.expect("reader");
        let large = || put("k", "v".repeat(QUOTA_BYTES as usize));
        let many = || pb::TxnRequest {
            success: (0..3_000).flat_map(|key| txn(Request::RequestPut(put(&key.to_string(), ""))).success).collect(),
            ..pb::TxnRequest::default()
        };
        let denied = "etcdserver: permission denied";
        for (answer, text) in [
            (client.kv().put(large()).await.map(drop), "etcdserver: user name is empty"),
            (client.kv().put(auth::with_token(large(), &reader)).await.map(drop), denied),
            (client.kv().txn(txn(Request::RequestPut(large()))).await.map(drop), "etcdserver: user name is empty"),
            (client.kv().txn(auth::with_token(txn(Request::RequestPut(large())), &reader)).await.map(drop), denied),
            (
                client.kv().txn(auth::with_token(many(), &root)).await.map(drop),
                "etcdserver: too many operations in txn request",
            ),
        ] {
            assert_eq!(answer.expect_err("it is refused").message(), text);
        }
        client.put_as(&root, "k").await.expect("there is space");
        assert_eq!(member.core().reader.alarms().len(), 0);
        check_no_space(&client.kv().put(auth::with_token(large(), &root)).await.expect_err("no space"));
        assert_eq!(member.core().reader.alarms().len(), 1);
    });
}

async fn check_refusals(client: &Client) {
    let before = client.fingerprint().await;
    check_no_space(&client.try_put(put("small", "1")).await.expect_err("no space"));
    let grant = pb::LeaseGrantRequest { ttl: 100, id: 0 };
    check_no_space(&client.lease().lease_grant(grant).await.expect_err("no space"));
    let puts = txn(Request::RequestPut(put("small", "1")));
    check_no_space(&client.kv().txn(puts).await.expect_err("no space"));
    client.kv().txn(txn(Request::RequestRange(whole_range()))).await.expect("reads work");
    assert_eq!(client.kv().range(whole_range()).await.expect("reads work").into_inner().count, 10);
    let missing = pb::DeleteRangeRequest { key: "missing".into(), ..pb::DeleteRangeRequest::default() };
    client.kv().txn(txn(Request::RequestDeleteRange(missing))).await.expect("deletes work");
    let after = client.fingerprint().await;
    assert_eq!(after, before);
}

#[test]
fn a_disabled_quota_limits_nothing() {
    run(async {
        let member = start_with(|config| config.store.quota_backend_bytes = None);
        let client = member.client();
        for _ in 0..20 {
            client.put("a", &"v".repeat(100_000)).await;
        }
        assert_eq!(client.status().await.db_size_quota, -1);
        assert_eq!(alarms(&client, AlarmAction::Get).await, []);
    });
}

/// Alarms that an operator raises or clears behave as in etcd; a member clears only alarms that it raised itself.
#[test]
fn operators_change_alarms_as_in_etcd() {
    run(async {
        let mut member = start_with(with_small_quota);
        let client = member.client();
        let id = member.core().config.member_id;
        let own = pb::AlarmMember { member_id: id.0, alarm: pb::AlarmType::Nospace as i32 };
        assert_eq!(alarms(&client, AlarmAction::Activate).await, [own]);
        let change = async |action: AlarmAction, member_id, alarm| {
            let request = pb::AlarmRequest { action: action as i32, member_id, alarm };
            client.maintenance().alarm(request).await.expect("alarms").into_inner().alarms
        };
        let foreign = pb::AlarmMember { member_id: 7, ..own };
        let corrupt = pb::AlarmMember { member_id: 0, alarm: pb::AlarmType::Corrupt as i32 };
        assert_eq!(change(AlarmAction::Activate, 7, own.alarm).await, [foreign]);
        assert_eq!(change(AlarmAction::Activate, 0, corrupt.alarm).await, [corrupt]);
        assert_eq!(change(AlarmAction::Activate, 0, 0).await, []);
        assert_eq!(change(AlarmAction::Get, 0, 0).await, [foreign, own, corrupt]);
        member.stop();
        // After a restart nobody knows who raised an alarm, so the member treats its own alarm as raised by itself.
        member.restart();
        let client = member.client();
        until_value("its own alarm is disarmed", || member.core().reader.alarms(), |alarms| !alarms.contains(&own))
            .await;
        assert_eq!(member.core().reader.alarms(), [foreign, corrupt]);
        for alarm in [foreign, corrupt] {
            let action = AlarmAction::Deactivate as i32;
            let request = pb::AlarmRequest { action, member_id: alarm.member_id, alarm: alarm.alarm };
            let lifted = client.maintenance().alarm(request).await.expect("alarms").into_inner().alarms;
            assert_eq!(lifted, [alarm]);
        }
        client.put("a", "1").await;
    });
}

/// The history that the member replays is many times its quota, but the cluster has compacted it all along.
#[test]
fn a_member_that_replays_a_long_log_raises_no_alarm() {
    run(async {
        let mut cluster = start_cluster(3, |config| {
            config.store.quota_backend_bytes = Some(8 * QUOTA_BYTES);
            config.store.compaction_sleep_interval = Duration::from_millis(100);
        });
        let leader = cluster.leader().await;
        let lagging = (leader + 1) % 3;
        cluster.members[lagging].stop();
        let client = cluster.client(leader);
        for round in 0..40 {
            let revision = client.put("key", vec![round; 400_000]).await;
            if round % 4 == 0 {
                client.compact(revision, true).await.expect("it compacts");
            }
        }

        cluster.members[lagging].restart();
        let core = cluster.members[lagging].core();
        let mut puts = 0;
        while puts < 20 || core.quota_alarm.is_rechecking() {
            client.put("small", "").await;
            assert!(!core.quota_alarm.is_requested(), "the member has proposed an alarm");
            puts += 1;
        }
    });
}

#[test]
fn a_follower_without_clients_raises_the_alarm_for_its_own_quota() {
    run(async {
        let mut cluster = start_cluster(3, |_| {});
        let leader = cluster.leader().await;
        let follower = &mut cluster.members[(leader + 1) % 3];
        follower.stop();
        with_small_quota(&mut follower.config);
        follower.restart();
        let follower_id = follower.id();

        let client = cluster.client(leader);
        let put_fails = async || client.try_put(put("key", [0; 100_000])).await.err().ok_or("it succeeds");
        check_no_space(&until("a put is refused", put_fails).await);
        assert_eq!(alarms(&client, AlarmAction::Get).await[0].member_id, follower_id);
    });
}

/// Every member clears its own alarm through the log, even if it is not the leader.
#[test]
fn every_member_of_a_full_cluster_clears_its_own_alarm() {
    run(async {
        let cluster = start_cluster(3, with_small_quota);
        let value = "v".repeat(10_000);
        // Write through each member in turn until all refuse.
        let mut number = 0;
        let mut refused = [false; 3];
        while refused != [true; 3] {
            let through = number % 3;
            refused[through] |= cluster.client(through).try_put(put("a", &value)).await.is_err();
            number += 1;
            assert!(number < 1_000, "the quota was not reached");
        }
        let leader = cluster.leader().await;
        let client = cluster.client((leader + 1) % 3);
        let deleted = client.kv().delete_range(pb::DeleteRangeRequest { key: "a".into(), ..Default::default() }).await;
        let revision = deleted.expect("deletes work").into_inner().header.expect("a header").revision;
        client.compact(revision, true).await.expect("compaction works");
        let core = |index: usize| cluster.members[index].core();
        until_value(
            "no member has an alarm",
            || [0, 1, 2].map(|index| core(index).reader.alarms()),
            |all| all.iter().all(Vec::is_empty),
        )
        .await;
        for index in 0..3 {
            cluster.client(index).put("b", "1").await;
        }
        cluster.agree().await;
    });
}

#[test]
fn the_alarm_of_a_member_that_is_gone_is_disarmed() {
    run(async {
        for is_forced in [false, true] {
            let mut cluster = Cluster::prepare(2, with_quick_elections);
            with_small_quota(&mut cluster.members[1].config);
            cluster.start_all();
            let large = put("a", "v".repeat(QUOTA_BYTES as usize));
            check_no_space(&cluster.client(1).try_put(large).await.expect_err("no space"));
            until_value(
                "an alarm is raised",
                || cluster.members[0].core().reader.alarms(),
                |alarms| !alarms.is_empty(),
            )
            .await;
            if is_forced {
                cluster.members.iter_mut().for_each(Member::stop);
                cluster.members[0].config.cluster.force_new_cluster = true;
                cluster.members[0].restart();
            } else {
                let removal = pb::MemberRemoveRequest { id: cluster.members[1].id() };
                cluster.client(0).cluster().member_remove(removal).await.expect("a removal");
            }
            until_value("the alarm is disarmed", || cluster.members[0].core().reader.alarms(), Vec::is_empty).await;
            cluster.client(0).put("a", "1").await;
        }
    });
}

/// What a member finds after `snapshot restore`: an alarm of a member that it has never known.
#[test]
fn an_alarm_from_an_earlier_cluster_is_disarmed() {
    run(async {
        let mut member = start();
        let action = AlarmAction::Activate as i32;
        let alarm = pb::AlarmType::Nospace as i32;
        let request = pb::AlarmRequest { action, member_id: !member.id(), alarm };
        member.client().maintenance().alarm(request).await.expect("an alarm");
        check_no_space(&member.client().try_put(put("a", "1")).await.expect_err("no space"));
        member.stop();
        member.restart();
        until_value("the alarm is disarmed", || member.core().reader.alarms(), Vec::is_empty).await;
        member.client().put("a", "1").await;
    });
}
