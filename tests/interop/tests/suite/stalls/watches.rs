//! A member whose disk stalls while its cluster goes on ends its watches, so that their clients resume elsewhere.

use std::process::Stdio;

use kvorum_api::v3lockpb::{LockRequest, UnlockRequest, lock_client::LockClient};
use kvorum_testkit::client::watch_all;
use kvorum_testkit::slow_disk::ALL_FILES;
use kvorum_testkit::{command, http};
use tokio::io::{AsyncBufReadExt, BufReader};
use tonic::Code;

use super::*;

fn watch_of(key: &'static str) -> pb::WatchCreateRequest {
    pb::WatchCreateRequest { key: key.into(), ..pb::WatchCreateRequest::default() }
}

#[tokio::test]
async fn a_member_that_is_left_behind_ends_and_refuses_watches_but_renews_leases() {
    let Some(stage) = Stage::start(3, &[QUICK_ELECTIONS]).await else { return };
    let client = stage.cluster.client(FOLLOWER);
    let lease = client.grant(600).await;
    let mut renewals = client.keep_alive().await;
    let mut idle = client.watch(watch_of("idle")).await;
    let mut busy = client.watch(watch_of("busy")).await;
    let last_applied = client.put("busy", "").await;
    busy.events().await;

    stage.disks[FOLLOWER].stall(ALL_FILES);
    keep_writing(stage.cluster.client(LEADER));

    // The idle watch learns where to resume. The busy one knows that from its event.
    let progress = in_time("the idle watch gets a progress notification", idle.next()).await;
    assert_eq!((progress.events.len(), progress.header.map(|header| header.revision)), (0, Some(last_applied)));
    let mut refused = client.watch_stream().await;
    refused.create(watch_all());
    for watch in [&mut idle, &mut busy, &mut refused] {
        let status = in_time("the stream ends", watch.responses.message()).await.expect_err("no response follows");
        assert_eq!(status.code(), Code::Unavailable, "{status}");
        assert_ne!(status.message(), EtcdError::NoLeader.text(), "Go's client would close its watches");
    }
    assert_eq!(in_time("the lease is renewed", renewals.renew(lease)).await, 600);

    stage.disks[FOLLOWER].resume();
    wait_for_write(&client).await;
    in_time("a new watch gets events", client.watch(watch_all()).await.events()).await;
}

#[tokio::test]
async fn watches_outlast_a_stall_of_all_disks() {
    let Some(stage) = Stage::start(3, &[QUICK_ELECTIONS]).await else { return };
    let mut watches = Vec::new();
    for member in [LEADER, FOLLOWER, OTHER_FOLLOWER] {
        watches.push(stage.cluster.client(member).watch(watch_all()).await);
    }

    // Each put fails after a request timeout, which is as long as a member takes to count as left behind.
    stage.disks.iter().for_each(|disk| disk.stall(ALL_FILES));
    for _ in 0..2 {
        stage.cluster.client(LEADER).try_put(put("key", "")).await.expect_err("no disk stores the put");
    }
    stage.disks.iter().for_each(SlowDisk::resume);

    for watch in &mut watches {
        in_time("the watch gets the event", watch.events()).await;
    }
}

#[tokio::test]
async fn a_lock_call_at_a_member_that_is_left_behind_gives_up_its_place() {
    let Some(stage) = Stage::start(3, &[QUICK_ELECTIONS]).await else { return };
    let leader = stage.cluster.client(LEADER);
    let lock_at = |member, lease| {
        let request = LockRequest { name: "lock".into(), lease };
        let mut locks = LockClient::new(stage.cluster.client(member).channel());
        tokio::spawn(async move { locks.lock(request).await.map(tonic::Response::into_inner) })
    };
    let held = lock_at(LEADER, leader.grant(600).await).await.expect("no panic").expect("the lock is free");
    let stalled_waiter = lock_at(FOLLOWER, leader.grant(600).await);
    eventually(|| watchers_at(&stage, FOLLOWER) > 0.0).await;
    let next_waiter = lock_at(LEADER, leader.grant(600).await);

    stage.disks[FOLLOWER].stall(ALL_FILES);
    LockClient::new(leader.channel()).unlock(UnlockRequest { key: held.key }).await.expect("the lock is released");

    in_time("the next waiter is answered", next_waiter).await.expect("no panic").expect("it gets the lock");
    let answer = in_time("the stalled waiter is answered", stalled_waiter).await.expect("no panic");
    let status = answer.expect_err("it gets no lock");
    assert!(status.message().contains("disk is stalled"), "{status}");
}

#[tokio::test]
async fn a_watch_of_gos_client_resumes_at_another_member_despite_a_compaction() {
    let Some(etcdctl) = tools::or_skip(tools::etcdctl()) else { return };
    let Some(stage) = Stage::start(3, &[QUICK_ELECTIONS]).await else { return };

    // The client chooses its member by chance.
    let mut watching = until("etcdctl watches at the follower", async || {
        let mut watch = tokio::process::Command::from(command::of(&etcdctl));
        watch.args(["--endpoints", &stage.cluster.urls().join(","), "watch", "key"]);
        let watching = watch.stdout(Stdio::piped()).kill_on_drop(true).spawn().expect("etcdctl starts");
        eventually(|| (0..3).any(|member| watchers_at(&stage, member) > 0.0)).await;
        if watchers_at(&stage, FOLLOWER) > 0.0 {
            return Ok(watching);
        }
        drop(watching);
        eventually(|| (0..3).all(|member| watchers_at(&stage, member) == 0.0)).await;
        Err("a watch at another member")
    })
    .await;
    let follower = stage.cluster.client(FOLLOWER);
    follower.put("other", "").await;
    follower.put("other", "").await;
    follower.compact(follower.put("other", "").await, false).await.expect("a compaction succeeds");

    stage.disks[FOLLOWER].stall(ALL_FILES);
    stage.cluster.client(LEADER).put("key", "new").await;

    let mut lines = BufReader::new(watching.stdout.take().expect("the output is piped")).lines();
    while in_time("etcdctl prints the event", lines.next_line()).await.expect("a line").expect("no end") != "new" {}
}

fn watchers_at(stage: &Stage, member: usize) -> f64 {
    http::metric(stage.cluster.members[member].url(), "etcd_debugging_mvcc_watcher_total").expect("the metric exists")
}
