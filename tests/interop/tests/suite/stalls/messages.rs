//! Proposals that are lost, arrive late, or whose confirmation is lost.

use futures_util::StreamExt;
use kvorum_testkit::network::{Flow, Pipe, Traffic};

use super::*;

/// The isolated leader proposes a compaction before it steps down, and that entry is lost.
#[tokio::test]
async fn automatic_compaction_continues_after_a_lost_proposal() {
    let flags = ["--auto-compaction-mode=periodic", "--auto-compaction-retention=1s", "--election-timeout=3000"];
    let Some(Stage { cluster, network, .. }) = &Stage::start(3, &flags).await else { return };
    let client = cluster.client(FOLLOWER);
    keep_writing(client.clone());
    wait_until_compacted(&client, client.put("key", "").await).await;
    network.set_boundary(&[LEADER], Flow::Cut, Flow::Cut);
    wait_for_new_leader(cluster, FOLLOWER).await;
    wait_for_write(&client).await;
    network.heal();
    cluster.move_leader(LEADER).await;
    wait_until_compacted(&client, client.put("key", "").await).await;
}

/// Without its stream, a follower forwards a put by POST. That connection closes between request and response.
#[tokio::test]
async fn a_posted_write_is_applied_once() {
    let Some(Stage { cluster, network, .. }) = &Stage::start(3, &["--heartbeat-interval=500"]).await else {
        return;
    };
    let client = cluster.client(FOLLOWER);
    network.set_where(Flow::Cut, |pipe| pipe.is_stream() && pipe.from == Some(FOLLOWER));
    // The put must use a connection that has served before: only then does a close look like that of an idle one.
    for _ in 0..8 {
        wait_for_write(&client).await;
    }
    network.mark("only-once");
    network.set_where(Flow::Held, |pipe| pipe.is_marked && pipe.traffic != Traffic::Posts);
    client.put("key", "only-once").await;
    assert!(network.has_marked(), "the put was posted");
    cluster.client(OTHER_FOLLOWER).put("key", "later").await;
    network.set_where(Flow::Cut, |pipe| pipe.is_marked);
    // These take the same way as a repetition would.
    for _ in 0..20 {
        wait_for_write(&client).await;
    }
    let read = client.kv().range(key_range("key")).await.expect("a read succeeds").into_inner();
    assert_eq!((read.kvs[0].value.clone(), read.kvs[0].version), ("later".into(), 2));
}

/// A deposed leader receives a proposal of a member that is then removed. If it passes the proposal on by POST, the
/// response says "removed", which is about the proposer.
#[tokio::test]
async fn a_member_does_not_take_the_removal_of_another_for_its_own() {
    let flags = [ANY_REMOVAL, "--election-timeout=2000"];
    let Some(Stage { cluster, network, .. }) = &mut Stage::start(5, &flags).await else { return };
    let deposed = cluster.client(LEADER);
    let proposer = cluster.client(FOLLOWER);
    let majority = cluster.client(OTHER_FOLLOWER);
    wait_for_write(&proposer).await;
    network.set_boundary(&[LEADER, FOLLOWER], Flow::Cut, Flow::Cut);
    wait_for_no_leader(&deposed).await;
    // The follower notices that only after an election timeout.
    let refused = tokio::time::timeout(Duration::from_millis(500), proposer.try_put(put("key", ""))).await;
    assert!(!matches!(refused, Ok(Ok(_))), "a minority takes no write");
    cluster.members[FOLLOWER].kill();
    wait_for_new_leader(cluster, OTHER_FOLLOWER).await;
    // A new leader drops changes of the membership until it has applied its first entry.
    wait_for_write(&majority).await;
    let removal = pb::MemberRemoveRequest { id: cluster.members[FOLLOWER].id };
    majority.cluster().member_remove(removal).await.expect("the majority removes a member");

    let is_own_stream = |pipe: &Pipe| pipe.is_stream() && pipe.from == Some(LEADER);
    network.set_where(Flow::Open, move |pipe| !is_own_stream(pipe));
    let mut writes = 0;
    until("the deposed leader has taken 50 writes", async || {
        assert!(cluster.members[LEADER].is_running(), "a member that was not removed has stopped");
        writes += usize::from(deposed.try_put(put("key", "")).await.is_ok());
        // A removed member serves for another second, so the writes must take longer.
        tokio::time::sleep(Duration::from_millis(50)).await;
        if writes == 50 { Ok(()) } else { Err(writes) }
    })
    .await;
}

#[tokio::test]
async fn a_watch_ends_without_a_leader_although_it_reports_progress() {
    let Some(stage) = Stage::start(3, &[QUICK_ELECTIONS]).await else { return };
    let requests = futures_util::stream::unfold((), async |()| {
        tokio::time::sleep(Duration::from_millis(50)).await;
        let progress = pb::watch_request::RequestUnion::ProgressRequest(pb::WatchProgressRequest {});
        Some((pb::WatchRequest { request_union: Some(progress) }, ()))
    });
    let create = pb::watch_request::RequestUnion::CreateRequest(pb::WatchCreateRequest::default());
    let create = futures_util::stream::iter([pb::WatchRequest { request_union: Some(create) }]);
    let mut watches = pb::watch_client::WatchClient::new(stage.cluster.client(FOLLOWER).channel());
    let mut responses = watches.watch(requiring_leader(create.chain(requests))).await.expect("a stream").into_inner();
    stage.network.set_boundary(&[FOLLOWER], Flow::Held, Flow::Held);
    let ended = async {
        loop {
            match responses.message().await {
                Ok(response) => assert!(response.is_some()),
                Err(status) => return status,
            }
        }
    };
    assert_eq!(in_time("the watch ends", ended).await.message(), EtcdError::NoLeader.text());
}
