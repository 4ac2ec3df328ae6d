//! Clusters of several Kvorum or etcd 3.7 processes: crashes and transfers of the leader, a member without a leader,
//! membership changes.

use std::path::PathBuf;
use std::time::Duration;

use kvorum_client::{Client, Config, ErrorKind, EtcdError, EventExt, Header};
use kvorum_testkit::ports::free_url;
use kvorum_testkit::process::{Cluster, Member, Program, Signal};
use kvorum_testkit::tools;
use tokio::time::Instant;

use crate::world::{LONG, soon};

/// The program that the members run.
#[derive(Clone, Copy)]
enum Server {
    Kvorum,
    Etcd,
}

/// Defines two tests for every function listed: with Kvorum and with etcd.
macro_rules! on_clusters {
    ($($case:ident),* $(,)?) => {
        $(mod $case {
            use super::Server;

            #[tokio::test]
            async fn kvorum() {
                super::run_on(Server::Kvorum, super::$case).await;
            }

            #[tokio::test]
            #[ignore = "needs etcd"]
            async fn etcd() {
                super::run_on(Server::Etcd, super::$case).await;
            }
        })*
    };
}

on_clusters!(
    the_leader_is_killed,
    calls_continue_at_once_when_a_follower_is_killed,
    a_member_without_a_leader_is_avoided,
    calls_continue_when_the_leader_is_paused,
    members_are_added_and_removed,
    leadership_is_transferred,
);

/// Runs a test with a time limit, which starts once the program is built.
async fn run_on<F: Future<Output = ()>>(server: Server, test: impl FnOnce(Server) -> F) {
    if server.binary().is_some() {
        soon(test(server)).await;
    }
}

impl Server {
    fn binary(self) -> Option<PathBuf> {
        match self {
            Server::Kvorum => Some(tools::server_under_test()),
            Server::Etcd => tools::or_skip(tools::released("etcd")),
        }
    }
}

/// A lost leader is replaced sooner than by default, but a slow one on a busy machine is not.
const QUICK_FLAGS: &[&str] = &["--heartbeat-interval=50", "--election-timeout=500"];

/// Starts a cluster. None if the program is missing, which is printed.
async fn start_cluster(server: Server, size: usize) -> Option<Cluster> {
    let program = Program::new("m", &server.binary()?);
    Some(Cluster::bootstrap(&vec![&program; size], QUICK_FLAGS).await)
}

/// A watch reports every acknowledged write once and in order, even if the leader is killed.
async fn the_leader_is_killed(server: Server) {
    let Some(mut cluster) = start_cluster(server, 3).await else { return };
    let client = Client::connect(cluster.urls()).await.unwrap();
    let mut watch = client.watch("a").await.unwrap();
    let guard = client.lease().hold(10).await.unwrap();
    let leader = cluster.leader().await;
    let mut acknowledged = Vec::new();
    for round in 0..60 {
        if round == 20 {
            cluster.members[leader].kill();
        }
        match client.put("a", round.to_string()).await {
            Ok(response) => acknowledged.push(response.revision()),
            Err(error) => assert!(error.is_transient() && round >= 20, "{error:?}"),
        }
        // Reads are retried until some member answers.
        client.with_timeout(LONG).get("a").await.unwrap();
    }
    let last = *acknowledged.last().unwrap();
    let mut seen: Vec<i64> = Vec::new();
    soon(async {
        while seen.last() != Some(&last) {
            seen.extend(watch.next().await.unwrap().unwrap().events.iter().map(EventExt::revision));
        }
    })
    .await;
    assert!(seen.windows(2).all(|pair| pair[0] < pair[1]), "nothing is repeated");
    assert!(acknowledged.iter().all(|revision| seen.contains(revision)), "nothing is lost");
    assert!(!guard.is_lost());
}

/// A client that knows all members does not wait for a timeout when one of them was killed.
async fn calls_continue_at_once_when_a_follower_is_killed(server: Server) {
    let Some(mut cluster) = start_cluster(server, 3).await else { return };
    let config = Config::new(cluster.urls()).request_timeout(LONG).keepalive(LONG, LONG);
    let client = Client::connect_with(config).await.unwrap();
    let leader = cluster.leader().await;
    client.put("a", "1").await.unwrap();
    cluster.members[(leader + 1) % 3].kill();
    let began = Instant::now();
    client.get("a").await.unwrap();
    assert!(began.elapsed() < LONG / 2, "{:?}", began.elapsed());
    // Only writes in flight at that moment may have an unknown outcome.
    for _ in 0..10 {
        client.put("a", "2").await.unwrap();
    }
}

async fn a_member_without_a_leader_is_avoided(server: Server) {
    let Some(mut lonely) = start_cluster(server, 2).await else { return };
    let alone = Client::connect([lonely.members[0].url()]).await.unwrap();
    alone.put("a", "lonely").await.unwrap();
    lonely.members[1].stop();
    // The second member continues alone, at an address unknown to the first. Both still have the same cluster id, as
    // the client requires.
    let data = format!("--data-dir={}", lonely.members[1].folder().join("data").display());
    let healthy = Member::start(&server.binary().unwrap(), &[&data, "--force-new-cluster"]).unwrap();
    // The first member refuses calls at once, except those that need no leader.
    let error = soon(async {
        loop {
            if let Err(error) = alone.with_timeout(Duration::from_secs(1)).get("a").await {
                break error;
            }
        }
    })
    .await;
    assert!(error.is_transient(), "{error:?}");
    assert_eq!(alone.get("a").serializable().await.unwrap().kvs[0].value, "lonely");
    soon(async {
        loop {
            let error = alone.with_timeout(Duration::from_secs(1)).put("a", "1").await.unwrap_err();
            if error.is(EtcdError::NoLeader) {
                assert!(error.is_safe_to_retry() && !error.maybe_applied());
                break;
            }
        }
    })
    .await;
    // With another endpoint every call succeeds, even writes: a refusal proves that nothing was executed.
    let endpoints = [lonely.members[0].url(), healthy.url()];
    let config = Config::new(endpoints).request_timeout(Duration::from_secs(3));
    let both = Client::connect_with(config).await.unwrap();
    for endpoint in both.endpoints() {
        both.maintenance().at(&endpoint).status().await.unwrap();
    }
    for _ in 0..20 {
        both.put("a", "healthy").await.unwrap();
        assert_eq!(both.get("a").await.unwrap().kvs[0].value, "healthy");
    }
    let mut watch = both.watch("a").await.unwrap();
    both.put("a", "again").await.unwrap();
    assert!(watch.next().await.unwrap().is_ok());
}

async fn calls_continue_when_the_leader_is_paused(server: Server) {
    let Some(mut cluster) = start_cluster(server, 3).await else { return };
    let client = Client::connect(cluster.urls()).await.unwrap();
    client.put("a", "1").await.unwrap();
    let leader = cluster.leader().await;
    cluster.members[leader].signal(Signal::STOP);
    // The socket stays open, but nothing answers.
    soon(async { while client.with_timeout(Duration::from_secs(2)).put("a", "2").await.is_err() {} }).await;
    for _ in 0..5 {
        client.get("a").await.unwrap();
    }
    cluster.members[leader].signal(Signal::CONT);
}

/// Retries while etcd refuses membership changes because it considers the cluster unhealthy, as it does at first.
async fn change_members<T, F: Future<Output = kvorum_client::Result<T>>>(
    cluster: &Cluster,
    call: impl Fn() -> F,
) -> kvorum_client::Result<T> {
    // An etcd leader silently drops a change while it has not applied the one before, which a follower may have
    // answered.
    cluster.client(cluster.leader().await).put("after the last change", "").await;
    loop {
        match call().await {
            Err(error) if error.is(EtcdError::Unhealthy) => {}
            outcome => return outcome,
        }
    }
}

async fn members_are_added_and_removed(server: Server) {
    let Some(cluster) = start_cluster(server, 3).await else { return };
    let client = Client::connect([cluster.members[0].url()]).await.unwrap();
    client.cluster().sync_endpoints().await.unwrap();
    assert_eq!(client.endpoints().len(), 3);
    let url = free_url();
    let cluster_calls = client.cluster();
    let added = change_members(&cluster, || cluster_calls.add_learner([&url])).await.unwrap().member.unwrap();
    assert!(added.is_learner && added.name.is_empty());
    let error = change_members(&cluster, || cluster_calls.promote(added.id)).await.unwrap_err();
    assert!(error.is(EtcdError::LearnerNotReady), "{error:?}");
    // Which reason comes first depends on the version.
    let error = change_members(&cluster, || cluster_calls.add_learner([&url])).await.unwrap_err();
    let reasons = [EtcdError::PeerURLExist, EtcdError::TooManyLearners, EtcdError::MemberExist];
    assert!(reasons.into_iter().any(|reason| error.is(reason)), "{error:?}");
    let moved = free_url();
    change_members(&cluster, || cluster_calls.update(added.id, [&moved])).await.unwrap();
    let members = client.cluster().members().await.unwrap().members;
    assert!(members.iter().any(|member| member.id == added.id && member.peer_urls == [moved.clone()]));
    // A member that never started is not used as an endpoint.
    client.cluster().sync_endpoints().await.unwrap();
    assert_eq!(client.endpoints().len(), 3);
    change_members(&cluster, || cluster_calls.remove(added.id)).await.unwrap();
    let error = change_members(&cluster, || cluster_calls.remove(4711)).await.unwrap_err();
    assert!(error.is(EtcdError::MemberNotFound), "{error:?}");
    assert_eq!(client.cluster().members().await.unwrap().members.len(), 3);
}

async fn leadership_is_transferred(server: Server) {
    let Some(cluster) = start_cluster(server, 3).await else { return };
    let client = Client::connect(cluster.urls()).await.unwrap();
    let leader = cluster.leader().await;
    let urls = cluster.urls();
    let other = &urls[(leader + 1) % 3];
    let target = client.maintenance().at(other).status().await.unwrap().header().member_id;
    let error = client.maintenance().at(other).move_leader(target).await.unwrap_err();
    assert!(error.is(EtcdError::NotLeader), "{error:?}");
    client.maintenance().at(&urls[leader]).move_leader(target).await.unwrap();
    assert_eq!(cluster.leader().await, (leader + 1) % 3);
    // Without a chosen endpoint, the client finds the leader, whichever member it is connected to.
    for url in &urls {
        let client = Client::connect(url).await.unwrap();
        let next = (cluster.leader().await + 1) % 3;
        let target = client.maintenance().at(&urls[next]).status().await.unwrap().header().member_id;
        client.maintenance().move_leader(target).await.unwrap();
        assert_eq!(cluster.leader().await, next);
    }
    let error = client.maintenance().move_leader(4711).await.unwrap_err();
    assert!(error.is(EtcdError::BadLeaderTransferee), "{error:?}");
    client.put("a", "1").await.unwrap();
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn an_old_cluster_is_rejected_when_asked() {
    for binary in [tools::released("etcd"), tools::installed_etcd()] {
        let Some(binary) = tools::or_skip(binary) else { continue };
        let member = Member::start(&binary, &[]).unwrap();
        let client = Client::connect([member.url()]).await.unwrap();
        let version = client.maintenance().status().await.unwrap().version;
        let outcome = Client::connect_with(Config::new([member.url()]).reject_old_cluster()).await;
        if version.starts_with("3.4.") || version.starts_with("3.5.") {
            assert_eq!(outcome.err().unwrap().kind(), ErrorKind::Configuration);
        } else {
            outcome.unwrap();
        }
    }
}
