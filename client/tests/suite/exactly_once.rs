//! With Kvorum as the server, a write whose member fails is repeated at another member, and is executed once.

use std::time::Duration;

use futures_util::future::join_all;
use kvorum_client::{Client, Compare, Config, Delete, EtcdError, Get, Header, Put};
use kvorum_testkit::process::{Cluster, Program, Signal};
use kvorum_testkit::tools;

use crate::world::{LONG, Mode, Proxy, address, soon};

async fn start_cluster() -> Cluster {
    let program = Program::new("m", &tools::server_under_test());
    Cluster::bootstrap(&[&program; 3], &["--heartbeat-interval=50", "--election-timeout=500"]).await
}

/// Connects, and waits until each member has given the client a floor.
pub async fn connect(urls: Vec<String>) -> Client {
    let client = Client::connect_with(Config::new(&urls).request_timeout(LONG)).await.unwrap();
    for _ in 0..5 {
        tokio::time::sleep(Duration::from_millis(100)).await;
        join_all(urls.iter().map(async |_| client.put("other", "").await.unwrap())).await;
    }
    client
}

/// Eight tasks each put a key of their own, before, during and after `fault`. Each put must be the next version.
async fn assert_no_put_fails(client: &Client, prefix: &str, fault: impl FnOnce()) {
    const PUTS: i64 = 60;
    let fault = std::sync::Mutex::new(Some(fault));
    let tasks = (0..8).map(async |task| {
        for version in 0..PUTS {
            if let Some(fault) = fault.lock().unwrap().take_if(|_| version == PUTS / 3) {
                fault();
            }
            let put = client.put(format!("{prefix}/{task}"), "").with_previous().await.unwrap();
            assert_eq!(put.prev_kv.map_or(0, |previous| previous.version), version);
        }
    });
    soon(join_all(tasks)).await;
    let keys = client.get(format!("{prefix}/")).prefix().await.unwrap().kvs;
    assert_eq!(Vec::from_iter(keys.iter().map(|key| key.version)), [PUTS; 8]);
}

#[tokio::test]
async fn no_put_fails_when_a_follower_or_the_leader_is_killed() {
    for (prefix, distance_from_leader) in [("follower", 1), ("leader", 0)] {
        let mut cluster = start_cluster().await;
        let client = connect(cluster.urls()).await;
        let victim = (cluster.leader().await + distance_from_leader) % 3;
        assert_no_put_fails(&client, prefix, || cluster.members[victim].kill()).await;
    }
}

#[tokio::test]
async fn a_frozen_member_fails_no_put_and_executes_none_again_when_it_wakes() {
    let mut cluster = start_cluster().await;
    let client = connect(cluster.urls()).await;
    for (prefix, distance_from_leader) in [("follower", 1), ("leader", 0)] {
        let victim = (cluster.leader().await + distance_from_leader) % 3;
        assert_no_put_fails(&client, prefix, || cluster.members[victim].signal(Signal::STOP)).await;

        let before = client.get("other").await.unwrap().revision();
        cluster.members[victim].signal(Signal::CONT);
        let after = cluster.members[victim].put_eventually("other").await;
        assert_eq!((after, cluster.agree().await.0), (before + 1, before + 1));
    }
}

/// While the client is quiet, another one writes more than members remember. A write with the floor from before could
/// not be repeated.
#[tokio::test]
async fn a_frozen_follower_fails_no_put_of_a_client_that_was_quiet() {
    const REMEMBERED_PUTS_MAX: usize = 10_000;
    let program = Program::new("m", &tools::server_under_test());
    let mut cluster =
        Cluster::bootstrap(&[&program; 3], &["--memory-limit-bytes=134217728", "--unsafe-no-fsync"]).await;
    let (quiet, busy) = (connect(cluster.urls()).await, connect(cluster.urls()).await);
    join_all((0..100).map(async |_| {
        for _ in 0..REMEMBERED_PUTS_MAX * 3 / 2 / 100 {
            busy.put("other", "").await.unwrap();
        }
    }))
    .await;
    tokio::time::sleep(Duration::from_secs(1)).await;

    let follower = (cluster.leader().await + 1) % 3;
    cluster.members[follower].signal(Signal::STOP);
    let quiet = quiet.with_timeout(Duration::from_secs(5));
    for version in 0..6 {
        let put = quiet.put("key", "").with_previous().await.unwrap();
        assert_eq!(put.prev_kv.map_or(0, |previous| previous.version), version);
    }
}

/// The first attempt is executed, and its answer is lost. The keys change again before another member answers.
#[tokio::test]
async fn another_member_gives_the_response_that_the_first_would_have_given() {
    let cluster = start_cluster().await;
    let direct = Client::connect([cluster.members[1].url()]).await.unwrap();
    let proxy = Proxy::start(address(cluster.members[0].url())).await;
    let client = connect(vec![proxy.url()]).await;
    for key in ["k/a", "k/b"] {
        direct.put(key, "old").await.unwrap();
    }

    let mut watch = direct.watch("k/c").await.unwrap();
    proxy.set(Mode::SwallowAnswers);
    let all = || Get::new("k/").prefix();
    let txn = client.txn().when([Compare::is_missing("k/c")]).then(all());
    let txn = txn.then(Delete::new("k/a").with_previous()).then(Put::new("k/c", "new")).then(all());
    let writing = tokio::spawn(txn.otherwise(Put::new("again", "")).into_future());
    while watch.next().await.unwrap().unwrap().events.is_empty() {}
    let revision = direct.put("k/b", "later").await.unwrap().revision() - 1;
    proxy.set_target(address(cluster.members[2].url()));
    proxy.set(Mode::Pass);

    let response = soon(writing).await.unwrap().unwrap();
    assert_eq!((response.succeeded, response.revision()), (true, revision));
    let texts =
        |kvs: &[kvorum_client::KeyValue]| format!("{:?}", Vec::from_iter(kvs.iter().map(|kv| (&kv.key, &kv.value))));
    let [before, deleted, _, after] = <[_; 4]>::try_from(response.responses).unwrap();
    assert_eq!(texts(&before.into_get().unwrap().kvs), r#"[(b"k/a", b"old"), (b"k/b", b"old")]"#);
    assert_eq!(texts(&deleted.into_delete().unwrap().prev_kvs), r#"[(b"k/a", b"old")]"#);
    assert_eq!(texts(&after.into_get().unwrap().kvs), r#"[(b"k/b", b"old"), (b"k/c", b"new")]"#);
    assert!(direct.get("again").await.unwrap().kvs.is_empty());
}

#[tokio::test]
async fn an_outcome_that_no_member_can_tell_stays_unknown() {
    let cluster = start_cluster().await;
    let direct = Client::connect([cluster.members[1].url()]).await.unwrap();
    let proxy = Proxy::start(address(cluster.members[0].url())).await;
    let client = connect(vec![proxy.url()]).await;
    direct.put("a", "old").await.unwrap();

    let mut watch = direct.watch("a").await.unwrap();
    proxy.set(Mode::SwallowAnswers);
    let writing = tokio::spawn(client.put("a", "new").with_previous().into_future());
    while watch.next().await.unwrap().unwrap().events.is_empty() {}

    // The previous value is compacted.
    let revision = direct.put("other", "").await.unwrap().revision();
    direct.compact(revision).await.unwrap();
    cluster.agree().await;
    proxy.cut_once();
    let error = soon(writing).await.unwrap().unwrap_err();
    assert!(error.maybe_applied() && error.is_transient(), "{error:?}");
    assert_eq!(direct.get("a").await.unwrap().kvs[0].version, 2);
}

#[tokio::test]
async fn a_floor_from_before_a_restart_of_another_member_fails_no_write() {
    let mut cluster = start_cluster().await;
    let leader = cluster.leader().await;
    let idle = connect(vec![cluster.members[leader].url().to_owned()]).await;
    cluster.client(leader).put("other", "").await;
    cluster.agree().await;

    let restarted = &mut cluster.members[(leader + 1) % 3];
    restarted.stop();
    restarted.restart().unwrap();
    cluster.agree().await;
    idle.put("a", "1").await.unwrap();
    assert_eq!(idle.get("a").await.unwrap().kvs[0].version, 1);
}

#[tokio::test]
async fn a_lease_is_granted_and_revoked_once_although_the_answers_are_lost() {
    let cluster = start_cluster().await;
    let direct = Client::connect([cluster.members[1].url()]).await.unwrap();
    let proxy = Proxy::start(address(cluster.members[0].url())).await;
    let client = connect(vec![proxy.url()]).await;
    let leases = async || Vec::from_iter(direct.lease().leases().await.unwrap().leases.iter().map(|lease| lease.id));

    proxy.set(Mode::SwallowAnswers);
    let granting = tokio::spawn(client.lease().grant(600).into_future());
    soon(async { while leases().await.is_empty() {} }).await;
    proxy.cut_once();
    let granted = soon(granting).await.unwrap().unwrap();
    cluster.agree().await;
    assert_eq!((leases().await, granted.ttl), (vec![granted.id], 600));

    let revision = client.put("a", "").with_lease(granted.id).await.unwrap().revision();
    proxy.set(Mode::SwallowAnswers);
    let lease = client.lease().clone();
    let revoking = tokio::spawn(async move { lease.revoke(granted.id).await });
    soon(async { while !leases().await.is_empty() {} }).await;
    direct.put("later", "").await.unwrap();
    proxy.cut_once();
    assert_eq!(soon(revoking).await.unwrap().unwrap().revision(), revision + 1);

    let error = client.lease().revoke(granted.id).await.unwrap_err();
    assert!(error.is(EtcdError::LeaseNotFound), "{error:?}");
}

/// With a second endpoint, a call that is safe to repeat gives up its attempt after half of its time.
#[tokio::test]
async fn a_grant_keeps_its_ticket_when_a_slow_attempt_is_given_up() {
    const TIMEOUT: Duration = Duration::from_secs(12);
    let program = Program::new("m", &tools::server_under_test());
    let mut cluster = Cluster::bootstrap(&[&program; 3], &["--election-timeout=10000"]).await;
    let leader = cluster.leader().await;
    let proxy = Proxy::start(address(cluster.members[leader].url())).await;
    let client = connect(vec![proxy.url(), cluster.members[leader].url().to_owned()]).await;
    let mut signal_followers = |signal| (1..3).for_each(|offset| cluster.members[(leader + offset) % 3].signal(signal));

    signal_followers(Signal::STOP);
    let granting = tokio::spawn(client.with_timeout(TIMEOUT).lease().grant(600).into_future());
    tokio::time::sleep(TIMEOUT / 2 + Duration::from_secs(1)).await;
    signal_followers(Signal::CONT);

    let granted = granting.await.unwrap().unwrap();
    client.put("after", "").await.unwrap();
    assert_eq!(
        Vec::from_iter(client.lease().leases().await.unwrap().leases.iter().map(|lease| lease.id)),
        [granted.id]
    );
}
