//! Clusters of several members in one process.

use std::cell::Cell;

use futures_util::future::join_all;
use kvorum_embedded::stop;

use super::auth::{Users, with_token};
use super::raw::http1;
use super::*;

/// As in etcd, so that monitoring can see that a member waits for the others.
#[test]
fn the_metrics_port_answers_before_the_cluster_has_a_quorum() {
    run(async {
        let mut cluster =
            Cluster::prepare(2, |config| config.listen.listen_metrics_urls = vec![url("http://127.0.0.1:0")]);
        let [waiting, other] = &mut cluster.members[..] else { panic!("the cluster has two members") };
        waiting.begin().expect("a member starts");
        let metrics_urls = waiting.metrics_urls();
        let metrics = metrics_urls[0].trim_start_matches("http://");
        let (code, _, page) = http1(metrics, "GET", "/metrics").await;
        assert_eq!(code, 200);
        assert!(page.contains("etcd_server_has_leader 0\n"), "{page}");
        let (code, _, page) = http1(metrics, "GET", "/health").await;
        assert_eq!((code, page.as_str()), (503, "{\"health\":\"false\",\"reason\":\"RAFT NO LEADER\"}\n"));
        assert_eq!(http1(metrics, "GET", "/livez").await.0, 200);
        other.begin().expect("a member starts");
        waiting.wait_until_ready().expect("a quorum is running");
        other.wait_until_ready().expect("a quorum is running");
        assert_eq!(http1(metrics, "GET", "/health").await.0, 200);
        // A member that still waits for a quorum can be stopped.
        waiting.stop();
        other.stop();
        waiting.begin().expect("a member starts");
        let metrics_urls = waiting.metrics_urls();
        assert_eq!(http1(metrics_urls[0].trim_start_matches("http://"), "GET", "/metrics").await.0, 200);
        waiting.stop();
    });
}

#[test]
fn any_member_serves_any_request() {
    run(async {
        let cluster = start_cluster(3, |_| {});
        for index in 0..3 {
            let key = format!("key{index}");
            cluster.client(index).put(&key, "value").await;
            for reader in 0..3 {
                assert_eq!(cluster.client(reader).get(&key).await.as_deref(), Some("value"), "{index} to {reader}");
            }
        }
        let lease = cluster.client(0).grant(60).await;
        for index in 0..3 {
            let client = cluster.client(index);
            assert_eq!(client.keep_alive().await.renew(lease).await, 60);
            assert_eq!(client.keep_alive().await.renew(lease + 1).await, 0);
            let left = client.time_to_live(lease).await;
            assert!((58..=60).contains(&left.ttl), "{left:?}");
            assert_eq!(client.time_to_live(lease + 1).await.ttl, -1);
        }
        let members = cluster.client(1).cluster().member_list(pb::MemberListRequest { linearizable: true }).await;
        let names: Vec<String> =
            members.expect("a list").into_inner().members.into_iter().map(|member| member.name).collect();
        assert_eq!(names.len(), 3);
        assert!(["m0", "m1", "m2"].iter().all(|name| names.iter().any(|listed| listed == name)), "{names:?}");
        cluster.agree().await;
    });
}

#[test]
fn a_stopping_leader_transfers_leadership_and_catches_up_after_a_restart() {
    run(async {
        let mut cluster = start_cluster(3, |_| {});
        cluster.client(0).put("a", "1").await;
        let leader = cluster.leader().await;
        let other = (leader + 1) % 3;
        // A watch starts at the latest revision that its member has applied.
        cluster.agree().await;
        let mut watch = cluster.client(other).watch(watch_all()).await;
        cluster.members[leader].stop();
        cluster.client(other).put("b", "2").await;
        assert_eq!(watch.events().await[0].kv.as_ref().expect("a put").key, "b");
        cluster.members[leader].restart();
        assert_eq!(cluster.client(leader).get("b").await.as_deref(), Some("2"));
        cluster.agree().await;
    });
}

#[test]
fn a_member_behind_the_log_gets_the_whole_database() {
    run(async {
        let adjust = |config: &mut Config| {
            config.files.snapshot_count = 50;
            config.files.max_wals = 1;
            config.files.wal_segment_bytes = 20_000;
        };
        let mut cluster = start_cluster(3, adjust);
        cluster.client(0).put("before", "1").await;
        let lease = cluster.client(0).grant(600).await;
        let behind = (cluster.leader().await + 1) % 3;
        let ahead = (behind + 1) % 3;
        cluster.agree().await;
        cluster.members[behind].stop();
        // More of the log than members keep in memory.
        let large = "x".repeat(200_000);
        for number in 0..100 {
            cluster.client(ahead).put(&format!("key{number}"), &large).await;
        }
        cluster.client(ahead).try_put(leased("leased", lease)).await.expect("a put");
        cluster.client(ahead).compact(50, true).await.expect("a compaction");
        cluster.members[behind].restart();
        cluster.agree().await;
        let snapshot = cluster.members[behind].data_dir().join("member/backend.1");
        assert!(snapshot.exists(), "the other members have purged the entries that it lacks");
        assert!(!snapshot.join("received").exists(), "the log refers to the received snapshot");
        // CVE-2020-15113: files received from another member must be as private as the member's own.
        super::files::check_private(&cluster.members[behind].data_dir().join("member"), &mut 0, &mut 0);
        assert_eq!(cluster.client(behind).time_to_live(lease).await.keys, ["leased"]);
        // Afterwards it is a normal member, also after another restart.
        cluster.client(behind).put("after", "1").await;
        cluster.members[behind].stop();
        cluster.members[behind].restart();
        assert_eq!(cluster.client(behind).get("after").await.as_deref(), Some("1"));
        cluster.agree().await;
    });
}

#[test]
fn members_join_as_learners_vote_when_promoted_and_stop_when_removed() {
    run(async {
        let mut cluster = start_cluster(3, |_| {});
        cluster.client(0).put("a", "1").await;
        let peer_urls = vec![cluster.prepare_joining_member(|_| {}).peer_url()];
        let request = pb::MemberAddRequest { peer_urls, is_learner: true };
        let added = cluster.client(1).cluster().member_add(request).await.expect("a change").into_inner();
        let id = added.member.expect("the new member").id;
        let taken = pb::MemberAddRequest { peer_urls: vec![cluster.members[0].peer_url()], is_learner: false };
        let again = cluster.client(2).cluster().member_add(taken).await.expect_err("another member has this URL");
        assert_eq!(again.message(), "etcdserver: Peer URLs already exists");
        cluster.members[3].restart();
        assert!(cluster.members[3].core().status.is_learner(), "a member that serves knows that it is a learner");
        let refused = cluster.client(3).kv().range(key_range("a")).await.expect_err("a learner");
        assert_eq!(refused.message(), "etcdserver: rpc not supported for learner");
        let serializable = pb::RangeRequest { serializable: true, ..key_range("a") };
        cluster.client(3).kv().range(serializable).await.expect("a learner serves serializable reads");
        let promote = pb::MemberPromoteRequest { id };
        let promoted = loop {
            match cluster.client(0).cluster().member_promote(promote).await {
                Ok(promoted) => break promoted.into_inner(),
                Err(status) => assert!(status.message().contains("in sync with leader"), "{status:?}"),
            }
        };
        assert!(promoted.members.iter().all(|member| !member.is_learner));
        eventually(|| !cluster.members[3].core().status.is_learner()).await;
        cluster.client(3).put("b", "2").await;
        cluster.agree().await;
        let removed = cluster.client(0).cluster().member_remove(pb::MemberRemoveRequest { id }).await;
        assert_eq!(removed.expect("a change").into_inner().members.len(), 3);
        let mut gone = cluster.members.pop().expect("the new member is the last");
        eventually(|| gone.core().lifecycle.outages.is_silent()).await;
        gone.wait().expect("a removed member stops without a failure");
        cluster.client(1).put("c", "3").await;
    });
}

#[test]
fn force_new_cluster_turns_one_member_into_a_cluster() {
    run(async {
        let mut cluster = start_cluster(3, |_| {});
        cluster.client(1).put("a", "1").await;
        cluster.agree().await;
        for member in &mut cluster.members[..3] {
            // Without a quorum, a stop does not wait for the other members.
            member.stop();
        }
        let alone = &mut cluster.members[2];
        alone.config.cluster.force_new_cluster = true;
        alone.restart();
        assert_eq!(cluster.client(2).get("a").await.as_deref(), Some("1"));
        cluster.client(2).put("b", "2").await;
        let listed = cluster.client(2).cluster().member_list(pb::MemberListRequest { linearizable: true }).await;
        assert_eq!(listed.expect("a list").into_inner().members.len(), 1);
        cluster.members[2].config.cluster.force_new_cluster = false;
        cluster.members[2].restart();
        assert_eq!(cluster.client(2).get("b").await.as_deref(), Some("2"));
    });
}

#[test]
fn move_leader_works_and_returns_etcds_errors() {
    run(async {
        let cluster = start_cluster(3, |_| {});
        let leader = cluster.leader().await;
        let other = (leader + 1) % 3;
        let id = |index: usize| cluster.members[index].id();
        let target = |target_id| pb::MoveLeaderRequest { target_id };
        let follower = cluster.client(other).maintenance().move_leader(target(id(other))).await;
        assert_eq!(follower.expect_err("a follower").message(), "etcdserver: not leader");
        let stranger = cluster.client(leader).maintenance().move_leader(target(7)).await;
        assert_eq!(stranger.expect_err("a stranger").message(), "etcdserver: bad leader transferee");
        cluster.client(leader).maintenance().move_leader(target(id(other))).await.expect("a voter");
        assert_eq!(cluster.leader().await, other);
        cluster.client(leader).put("a", "1").await;
    });
}

/// Puts through a member until `ended` is set, and returns the number of puts.
async fn put_through(client: &Client, ended: &Cell<bool>) -> usize {
    let mut count = 0;
    while !ended.get() {
        client.put("a", "1").await;
        count += 1;
    }
    count
}

/// If leadership changes while a follower forwards a proposal, the follower forwards it again. etcd drops it, and its
/// client runs into a timeout.
#[test]
fn no_write_is_lost_while_leadership_moves() {
    run(async {
        // Leadership must only move, never be lost. A leader whose heartbeats are late is replaced by one that may lack
        // its newest entries, and nobody can tell their clients what became of them.
        let mut cluster = start_cluster(3, |_| {});
        let ended = Cell::new(false);
        let id = |index: usize| cluster.members[index].id();
        let moves = async {
            let mut moves = 0;
            while moves < 40 {
                let leader = cluster.leader().await;
                let request = pb::MoveLeaderRequest { target_id: id((leader + 1) % 3) };
                let moved = cluster.client(leader).maintenance().move_leader(request).await;
                // Raft gives up a transfer that takes too long. No write may be lost then either.
                moves += usize::from(moved.is_ok());
            }
            ended.set(true);
        };
        let clients = [0, 1, 2].map(|index| cluster.client(index));
        let puts = (0..12).map(|number| put_through(&clients[number % 3], &ended));
        let (counts, ()) = tokio::join!(join_all(puts), moves);
        assert!(counts.iter().all(|count| *count > 0), "{counts:?}");
        // The same while the leader stops: clients of the other members do not notice.
        let leader = cluster.leader().await;
        let others: Vec<Client> = (1..3).map(|step| cluster.client((leader + step) % 3)).collect();
        let ended = Cell::new(false);
        let stopping = async {
            let member = cluster.members[leader].running.take().expect("the leader is running");
            tokio::task::spawn_blocking(|| stop(member)).await.expect("no panic");
            ended.set(true);
        };
        tokio::join!(join_all(others.iter().chain(&others).map(|client| put_through(client, &ended))), stopping);
        cluster.agree().await;
    });
}

/// It once left as soon as it was asked for its vote, and took the requests that others had forwarded with it.
#[test]
#[allow(clippy::await_holding_lock)] // No other task on this test's runtime takes the lock.
fn a_leader_that_stops_waits_until_its_successor_is_elected() {
    use kvorum_server::member::forwarding::membership_changes::transfer_leadership_before_stop;
    run(async {
        let cluster = start_cluster(2, |_| {});
        cluster.agree().await;
        let core = cluster.members[cluster.leader().await].core();
        // Its vote does not become durable, so the election lasts.
        let slow_disk = core.locks.log.lock();
        let stopping = std::sync::Arc::clone(core);
        let mut transfer = tokio::task::spawn_blocking(move || transfer_leadership_before_stop(&stopping));
        until_value("the leader is lost", || core.leader(), Option::is_none).await;
        assert!(tokio::time::timeout(Duration::from_millis(300), &mut transfer).await.is_err(), "it left too early");
        drop(slow_disk);
        transfer.await.expect("no panic");
        assert_ne!(core.leader(), None);
    });
}

/// Bug seen elsewhere: only the member that received a request knew the new users and tokens.
#[test]
fn lessons_users_and_tokens_are_known_to_every_member() {
    run(async {
        let cluster = start_cluster(3, |config| config.auth.bcrypt_cost = 4);
        cluster.client(0).add_test_users().await;
        cluster.client(1).enable_auth().await;
        let token = cluster.client(2).login("writer").await.expect("a login");
        for index in 0..3 {
            let client = cluster.client(index);
            client.put_as(&token, "k").await.expect("the writer may put on every member");
            let nobody = client.try_put(put("k", "1")).await.expect_err("a request without a user");
            assert_eq!(nobody.message(), "etcdserver: user name is empty", "member {index}");
            let other = client.put_as(&token, "s").await.expect_err("the writer may not put this key");
            assert_eq!(other.message(), "etcdserver: permission denied", "member {index}");
        }
    });
}

/// A follower once checked permissions against the lease's keys that it knew itself, but then returned the keys in the
/// leader's response.
#[test]
#[allow(clippy::await_holding_lock)] // No other task on this test's runtime takes the lock.
fn a_lagging_follower_hides_lease_keys_that_the_caller_may_not_read() {
    run(async {
        let cluster = start_cluster(3, |config| config.auth.bcrypt_cost = 4);
        let leader = cluster.leader().await;
        let follower = &cluster.members[(leader + 1) % 3];
        cluster.client(leader).add_test_users().await;
        let lease = cluster.client(leader).grant(600).await;
        cluster.client(leader).enable_auth().await;
        let root = cluster.client(leader).login("root").await;
        let reader = cluster.client(leader).login("reader").await;
        let root = root.expect("root");
        let reader = reader.expect("a reader");
        let ask = |client: Client| {
            let request = with_token(pb::LeaseTimeToLiveRequest { id: lease, keys: true }, &reader);
            tokio::spawn(async move { client.lease().lease_time_to_live(request).await })
        };
        ask(follower.client()).await.expect("a task").expect("the lease has no keys");
        // From now on the follower cannot apply new entries.
        let log = follower.core().locks.log.lock();
        let secret = with_token(leased("secret", lease), &root);
        cluster.client(leader).kv().put(secret).await.expect("the other two members are a quorum");
        let mut asking = ask(follower.client());
        // The follower cannot check permissions yet, so it must not answer.
        let early = tokio::time::timeout(10 * POLL_INTERVAL, &mut asking).await;
        assert!(early.is_err(), "{early:?}");
        drop(log);
        let refused = asking.await.expect("a task").expect_err("the reader may not read this key");
        assert_eq!(refused.message(), "etcdserver: permission denied");
    });
}

/// A stopping member first sends its clients to other members, then answers every proposal, and only then exits. So a
/// put was either executed and acknowledged, or refused before it was proposed; none that was refused is executed.
#[test]
#[ignore = "long"]
fn a_stop_answers_every_proposal() {
    run(async {
        const WRITERS: usize = 8;
        const PUTS_BEFORE: usize = 200;
        let mut cluster = start_cluster(3, |_| {});
        for round in 0..2 {
            // The follower forwards puts and the leader transfers its leadership; both have puts in flight.
            let leader = cluster.leader().await;
            for index in [(leader + 1) % 3, leader] {
                let (acknowledge, mut acknowledgements) = mpsc::unbounded_channel();
                let prefix = format!("{round}/{index}/");
                let writers: Vec<_> = (0..WRITERS)
                    .map(|writer| {
                        let client = cluster.client(index);
                        let acknowledge = acknowledge.clone();
                        tokio::spawn(put_until_refused(client, format!("{prefix}{writer}/"), acknowledge))
                    })
                    .collect();
                for _ in 0..PUTS_BEFORE {
                    acknowledgements.recv().await.expect("puts are answered");
                }
                let member = cluster.members[index].running.take().expect("the member is running");
                tokio::task::spawn_blocking(move || stop(member)).await.expect("the member stops");
                let mut acknowledged = 0;
                let mut refusals = Vec::new();
                for writer in writers {
                    let (count, refused) = writer.await.expect("no panic");
                    acknowledged += count;
                    refusals.push(refused);
                }
                let request = pb::RangeRequest {
                    key: prefix.clone().into(),
                    range_end: format!("{round}/{index}0").into(),
                    count_only: true,
                    ..pb::RangeRequest::default()
                };
                let other = cluster.client((index + 2) % 3);
                let count = other.kv().range(request).await.expect("two of three answer").into_inner().count;
                assert_eq!(count, acknowledged, "stored keys and acknowledged puts: {refusals:?}");
                cluster.members[index].restart();
            }
        }
    });
}

/// Puts one key after another. Returns the number of acknowledged puts and the error that ended them.
async fn put_until_refused(
    client: Client,
    prefix: String,
    acknowledge: mpsc::UnboundedSender<()>,
) -> (i64, tonic::Status) {
    for number in 0.. {
        match client.try_put(put(&format!("{prefix}{number}"), "")).await {
            Ok(_) => drop(acknowledge.send(())),
            Err(refused) => return (number, refused),
        }
    }
    unreachable!("the loop ends only with an error")
}
