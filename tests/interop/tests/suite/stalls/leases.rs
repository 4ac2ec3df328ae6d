//! Leases that are renewed on time stay while a majority works.

use std::time::Instant;

use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use kvorum_testkit::network::Flow;
use kvorum_testkit::slow_disk::{ALL_FILES, SyncTime};
use tonic::Status;

use super::*;

const TTL_SECONDS: i64 = 10;

/// Renews all leases on one stream, without waiting for replies.
async fn renew(client: &Client, leases: &[i64]) -> Result<(), Status> {
    let requests: Vec<_> = leases.iter().map(|&id| pb::LeaseKeepAliveRequest { id }).collect();
    let mut replies =
        client.lease().lease_keep_alive(stream::iter(requests).chain(stream::pending())).await?.into_inner();
    for _ in leases {
        let reply = replies.message().await?.ok_or_else(|| Status::unavailable("the stream ended"))?;
        assert!(reply.ttl > 0, "lease {} ended although it was renewed on time", reply.id);
    }
    Ok(())
}

/// Renews after a third of the TTL, and soon after an error, as etcd's client does, until the leases have outlived
/// their TTL.
async fn keep_beyond_ttl(client: &Client, leases: &[i64], ttl_seconds: i64) {
    let began = Instant::now();
    let ttl = Duration::from_secs(ttl_seconds.unsigned_abs());
    until("all leases are renewed beyond their TTL", async || {
        let asked = Instant::now();
        renew(client, leases).await.inspect_err(|status| println!("{status}")).map_err(|status| status.to_string())?;
        if asked > began + ttl + ttl / 4 {
            return Ok(());
        }
        tokio::time::sleep_until((asked + ttl / 3).into()).await;
        Err(format!("a renewal after {:?}", asked - began))
    })
    .await;
}

/// A key with a lease that a follower renews survives a fault, while another member takes writes.
async fn a_lease_survives(stage: &Stage, fault: impl FnOnce()) {
    let client = stage.cluster.client(FOLLOWER);
    let lease = client.grant(TTL_SECONDS).await;
    client.try_put(pb::PutRequest { lease, ..put("lock", "held") }).await.expect("a put succeeds");
    fault();
    keep_writing(stage.cluster.client(OTHER_FOLLOWER));
    keep_beyond_ttl(&client, &[lease], TTL_SECONDS).await;
    let read = client.kv().range(pb::RangeRequest { serializable: true, ..key_range("lock") }).await;
    assert_eq!(read.expect("a read succeeds").into_inner().count, 1);
}

#[tokio::test]
async fn a_lease_survives_a_slow_disk_of_the_leader() {
    let Some(stage) = Stage::start(3, &[QUICK_ELECTIONS]).await else { return };
    a_lease_survives(&stage, || stage.disks[LEADER].set_sync_time(SyncTime::Fixed(Duration::from_millis(700)))).await;
}

#[tokio::test]
async fn a_leader_whose_disk_stalls_hands_over_and_loses_no_lease() {
    let Some(stage) = Stage::start(3, &[QUICK_ELECTIONS]).await else { return };
    a_lease_survives(&stage, || stage.disks[LEADER].stall(ALL_FILES)).await;
    wait_for_new_leader(&stage.cluster, FOLLOWER).await;
    wait_for_write(&stage.cluster.client(FOLLOWER)).await;
    stage.disks[LEADER].resume();
    wait_for_write(&stage.cluster.client(LEADER)).await;
}

/// `etcdctl lock` holds a session of Go's `concurrency`, and exits when that session ends.
#[tokio::test]
async fn a_session_outlasts_a_stall_of_the_only_members_disk() {
    let Some(etcdctl) = tools::or_skip(tools::released("etcdctl")) else { return };
    let Some(stage) = Stage::start(1, &[]).await else { return };
    let (client, ttl) = (stage.cluster.client(LEADER), Duration::from_secs(TTL_SECONDS.unsigned_abs()));
    let mut lock = tokio::process::Command::new(etcdctl);
    lock.args(["--endpoints", stage.cluster.members[LEADER].url(), "lock", &format!("--ttl={TTL_SECONDS}"), "lock"]);
    let mut holder = lock.kill_on_drop(true).spawn().expect("etcdctl starts");
    let lock_keys = async || {
        let range = pb::RangeRequest { range_end: "lock0".into(), ..key_range("lock/") };
        client.kv().range(range).await.expect("a read succeeds").into_inner().count
    };
    until("the lock is held", async || Some(lock_keys().await).filter(|count| *count == 1).ok_or("not yet")).await;

    stage.disks[LEADER].stall(ALL_FILES);
    keep_writing(client.clone());
    tokio::time::sleep(3 * ttl).await;
    assert!(stage.disks[LEADER].has_stalled_sync());
    stage.disks[LEADER].resume();
    wait_for_write(&client).await;

    tokio::time::sleep(ttl / 2).await;
    assert_eq!((holder.try_wait().expect("a child"), lock_keys().await), (None, 1), "the session has ended");
}

#[tokio::test]
async fn a_lease_survives_round_trips_of_over_half_the_election_timeout() {
    let Some(stage) = Stage::start(3, &[QUICK_ELECTIONS]).await else { return };
    a_lease_survives(&stage, || stage.network.set_round_trip(Duration::from_millis(560))).await;
}

/// One round trip for each renewal would take six times the TTL.
#[tokio::test]
async fn thousands_of_leases_on_one_stream_survive_at_a_distant_follower() {
    let Some(stage) = Stage::start(3, &[]).await else { return };
    let client = stage.cluster.client(FOLLOWER);
    let ttl_seconds = 2 * TTL_SECONDS;
    let mut leases = Vec::new();
    for _ in 0..10 {
        leases.extend(join_all((0..200).map(|_| client.grant(ttl_seconds))).await);
        // On a busy machine, all grants together take longer than the TTL.
        renew(&client, &leases).await.expect("the leases are renewed");
    }
    stage.network.set_round_trip(Duration::from_millis(60));
    keep_beyond_ttl(&client, &leases, ttl_seconds).await;
}

/// etcd takes one lease per request.
#[tokio::test]
async fn a_burst_of_renewals_is_answered_under_a_distant_leader_of_etcd() {
    let Some(etcd) = tools::or_skip(tools::etcd()) else { return };
    let server = tools::server_under_test();
    let programs = [&Program::new("etcd", &etcd), &Program::new("member", &server)];
    let (cluster, network) =
        Cluster::bootstrap_with(&programs, &[], |members| Network::between(members).expect("the relays start")).await;
    cluster.move_leader(LEADER).await;
    let client = cluster.client(FOLLOWER);
    let leases = join_all((0..1_000).map(|_| client.grant(600))).await;
    network.set_round_trip(Duration::from_millis(600));
    renew(&client, &leases).await.expect("all renewals are answered");
}

/// The logs of all members stall, so expired leases are not revoked, and their renewals wait.
#[tokio::test]
async fn late_renewals_hold_up_no_timely_one_on_their_stream() {
    // The longest timeout that allows leases of three seconds.
    let Some(stage) = Stage::start(3, &["--election-timeout=2000"]).await else { return };
    let client = stage.cluster.client(FOLLOWER);
    let timely = client.grant(600).await;
    let late = join_all((0..20).map(|_| client.grant(3))).await;
    stage.disks.iter().for_each(|disk| disk.stall(ALL_FILES));
    tokio::time::sleep(Duration::from_millis(3_500)).await;
    for member in [FOLLOWER, LEADER] {
        let mut stream = stage.cluster.client(member).keep_alive().await;
        late.iter().for_each(|id| stream.ask(*id));
        stream.ask(timely);
        // On a busy machine, a late one was revoked before the stall, or its expiry was postponed.
        in_time("the timely renewal is answered", async { while stream.ttl().await != 600 {} }).await;
    }
    stage.disks.iter().for_each(SlowDisk::resume);
}

/// The end of its stream is what sends etcd's client to another member.
#[tokio::test]
async fn a_stream_ends_without_a_leader_although_a_renewal_waits() {
    let Some(stage) = Stage::start(3, &[QUICK_ELECTIONS]).await else { return };
    let client = stage.cluster.client(FOLLOWER);
    let id = client.grant(600).await;
    let (renewals, mut queued) = tokio::sync::mpsc::channel(1);
    let requests = requiring_leader(stream::poll_fn(move |context| queued.poll_recv(context)));
    let mut replies = client.lease().lease_keep_alive(requests).await.expect("a stream").into_inner();
    let mut idle = client.lease().lease_keep_alive(requiring_leader(stream::pending())).await.expect("a stream");
    stage.network.set_boundary(&[FOLLOWER], Flow::Held, Flow::Held);
    wait_for_no_leader(&client).await;
    // On a very slow machine the stream has ended already.
    renewals.send(pb::LeaseKeepAliveRequest { id }).await.ok();
    in_time("an idle stream ends", idle.get_mut().message()).await.expect_err("there is no leader");
    // The renewal has not timed out yet, and would succeed after the partition.
    tokio::time::sleep(Duration::from_secs(1)).await;
    stage.network.heal();
    let status = in_time("the stream ends", replies.message()).await.expect_err("it ended during the partition");
    assert_eq!(status.message(), EtcdError::NoLeader.text());
}
