//! What a member acknowledges just before it ends is true.

use super::*;

#[tokio::test]
async fn an_acknowledged_removal_survives_a_kill() {
    // No regular commit of the backend comes between the removal and the kill.
    let flags = [ANY_REMOVAL, "--backend-batch-interval=1h"];
    let Some(Stage { cluster, .. }) = &mut Stage::start(2, &flags).await else { return };
    wait_for_write(&cluster.client(LEADER)).await;
    let removal = pb::MemberRemoveRequest { id: cluster.members[FOLLOWER].id };
    cluster.client(LEADER).cluster().member_remove(removal).await.expect("a member is removed");
    cluster.members.iter_mut().for_each(|member| member.kill());
    cluster.members[LEADER].launch().expect("the member starts");
    wait_for_write(&cluster.client(LEADER)).await;
}

#[tokio::test]
async fn a_physical_compaction_that_a_stop_interrupts_is_an_error() {
    let flags = ["--compaction-batch-limit=1", "--compaction-sleep-interval=1s"];
    let Some(Stage { cluster, .. }) = &mut Stage::start(1, &flags).await else { return };
    let client = cluster.client(LEADER);
    // Removing these revisions takes over three minutes.
    let puts = (0..400).map(async |number| client.put(&format!("key{}", number / 2), "").await);
    let revision = futures_util::future::join_all(puts).await.into_iter().max().expect("there are puts");
    let (compacted, ()) = tokio::join!(in_time("the call ends", client.compact(revision, true)), async {
        wait_until_compacted(&client, revision - 1).await;
        cluster.members[LEADER].signal(kvorum_testkit::process::Signal::TERM);
    });
    compacted.expect_err("the revisions are still there");
}
