//! `--auto-reclaim` drops history only for room that is needed, on whichever member.

use std::time::Duration;

use kvorum_api::etcdserverpb as pb;
use kvorum_testkit::client::{key_range, put};
use kvorum_testkit::process::{Cluster, Member, Program};
use kvorum_testkit::wait::{until, until_value};
use kvorum_testkit::{Client, tools};

const RECLAIM: &str = "--auto-reclaim";
const QUOTA: &str = "--quota-backend-bytes=10000000";
const COMPACTED: &str = "compacted the oldest history";

/// The sizes are current, and no test waits for the disk.
const QUICK: [&str; 2] = ["--unsafe-no-fsync", "--backend-batch-interval=10ms"];

/// A member looks at its room at least once a second.
const TIME_TO_DECIDE: Duration = Duration::from_millis(2_500);

fn start() -> Member {
    Member::start(&tools::server_under_test(), &[&QUICK[..], &[RECLAIM, QUOTA]].concat()).expect("it starts")
}

/// Writes one hundredth of the quota to each key.
async fn put_percents(client: &Client, keys: impl Iterator<Item = String>) {
    for key in keys {
        client.put(&key, vec![b'v'; 100_000]).await;
    }
}

/// Returns the revision of the first of many tiny versions.
async fn put_tiny_versions(client: &Client) -> i64 {
    let first = client.put("setting", "first").await;
    for _ in 0..200 {
        client.put("setting", "later").await;
    }
    first
}

async fn is_readable(client: &Client, revision: i64) -> bool {
    client.kv().range(pb::RangeRequest { revision, ..key_range("setting") }).await.is_ok()
}

#[tokio::test]
async fn little_history_outlasts_large_live_data_and_restarts() {
    let mut member = start();
    let first = put_tiny_versions(&member.client()).await;
    for percents in [0..55, 55..85, 85..95] {
        put_percents(&member.client(), percents.clone().map(|number| format!("file/{number}"))).await;
        member.stop();
        member.restart().expect("it starts");
        tokio::time::sleep(TIME_TO_DECIDE).await;
        assert!(is_readable(&member.client(), first).await, "at {} %", percents.end);
    }

    // Not even a refused write drops history that is too small to make room for it.
    member.client().try_put(put("large", vec![b'v'; 1_000_000])).await.expect_err("the quota is reached");
    tokio::time::sleep(TIME_TO_DECIDE).await;
    assert!(is_readable(&member.client(), first).await);
}

#[tokio::test]
async fn large_old_versions_go_and_tiny_recent_ones_stay() {
    let member = start();
    let client = member.client();
    put_percents(&client, (0..45).map(|_| "large".to_owned())).await;
    let first = put_tiny_versions(&client).await;
    put_percents(&client, (0..45).map(|number| format!("file/{number}"))).await;

    member.until_logged(COMPACTED).await;
    until("the room is free", async || {
        Some(client.status().await.db_size_in_use).filter(|used| *used < 8_600_000).ok_or("it is not")
    })
    .await;
    tokio::time::sleep(TIME_TO_DECIDE).await;
    assert!(is_readable(&client, first).await);
    assert!(is_readable(&client, 40).await, "more was dropped than needed");
}

#[tokio::test]
async fn one_compaction_lasts_for_many_writes() {
    let member = start();
    let client = member.client();
    put_percents(&client, (0..55).map(|number| format!("file/{number}"))).await;
    put_percents(&client, (0..200).map(|_| "large".to_owned())).await;
    until_value("history was dropped", || member.log().matches(COMPACTED).count(), |count| *count > 0).await;
    assert!(member.log().matches(COMPACTED).count() <= 20, "{}", member.log());
}

/// A member that reclaims and has ample room, and `other`, which has the flag `quota` and does not reclaim.
async fn cluster_with(other: &Program, quota: &str) -> Cluster {
    let mut cluster = Cluster::bootstrap(&[&Program::new("k", &tools::server_under_test()), other], &QUICK).await;
    for (member, flag) in cluster.members.iter_mut().zip([RECLAIM, quota]) {
        member.stop();
        member.set_flags([&QUICK[..], &[flag]].concat().into_iter().map(Into::into).collect());
        member.restart().expect("it starts");
    }

    cluster.members[0].put_eventually("a").await;
    cluster
}

/// Overwrites a key with three times the quota of `other`.
async fn outlast_quota_of(other: &Program) {
    let cluster = cluster_with(other, "--quota-backend-bytes=6000000").await;
    let client = cluster.client(0);
    for _ in 0..180 {
        // In etcd, two of these values take two pages.
        let puts = (0..48).map(|number| pb::request_op::Request::RequestPut(put(&number.to_string(), [b'v'; 2_100])));
        let success = puts.map(|request| pb::RequestOp { request: Some(request) }).collect();
        client.kv().txn(pb::TxnRequest { success, ..pb::TxnRequest::default() }).await.expect("there is room");
        // The other member is asked only twice a second.
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    assert!(cluster.members[0].log().contains(COMPACTED));
}

#[tokio::test]
async fn a_member_reclaims_for_the_smaller_quota_of_another() {
    outlast_quota_of(&Program::new("m", &tools::server_under_test())).await;
}

#[tokio::test]
async fn a_member_reclaims_for_the_pages_of_etcd() {
    let Some(etcd) = tools::or_skip(tools::etcd()) else { return };
    outlast_quota_of(&Program::new("etcd", &etcd)).await;
}

/// With such values, etcd's file is a fifth larger than its pages in use.
#[tokio::test]
async fn a_member_reclaims_for_the_file_of_etcd() {
    let Some(etcd) = tools::or_skip(tools::etcd()) else { return };
    let cluster = cluster_with(&Program::new("etcd", &etcd), "--quota-backend-bytes=32000000").await;
    let client = cluster.client(0);
    for number in 0..415 {
        client.put(&format!("file/{number}"), [b'v'; 50_000]).await;
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    tokio::time::sleep(TIME_TO_DECIDE).await;

    for _ in 0..300 {
        client.put("hot", [b'v'; 50_000]).await;
        // The other member is asked only twice a second.
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert!(cluster.members[0].log().contains(COMPACTED));
}

#[tokio::test]
async fn no_prefix_is_blamed_for_the_space_of_leases() {
    let flags = [&QUICK[..], &["--quota-backend-bytes=100000"]].concat();
    let member = Member::start(&tools::server_under_test(), &flags).expect("it starts");
    let client = member.client();
    for number in 0..100 {
        client.put(&format!("/config/{number}"), "value").await;
    }
    while client.lease().lease_grant(pb::LeaseGrantRequest { ttl: 3_600, id: 0 }).await.is_ok() {}

    member.until_logged("largest-prefixes").await;
    assert!(!member.log().contains("/config/"), "{}", member.log());
}
