//! A member recovers while writes go on, at a bounded cost.

use kvorum_testkit::slow_disk::BACKEND_FILES;

use super::*;

pub const SHORT_LOG: &[&str] =
    &["--snapshot-count=20", "--snapshot-catchup-entries=5", "--max-wals=1", "--wal-segment-bytes=5000"];

async fn revision(cluster: &Cluster, member: usize) -> i64 {
    cluster.client(member).status().await.header.expect("a header").revision
}

/// Writes until the leader has recorded some more snapshots, each of which is followed by a purge.
pub async fn write_through_purges(cluster: &Cluster) {
    let snapshots = || cluster.members[LEADER].log().matches("saved snapshot").count();
    let wanted = snapshots() + 4;
    let client = cluster.client(LEADER);
    while snapshots() < wanted {
        client.put("key", "v".repeat(1_000)).await;
    }
}

#[tokio::test]
async fn a_member_needs_one_database_although_its_transfer_outlasts_the_retention_of_the_log() {
    let Some(Stage { cluster, disks, .. }) = &mut Stage::start(3, SHORT_LOG).await else {
        return;
    };
    cluster.members[OTHER_FOLLOWER].kill();
    write_through_purges(cluster).await;
    // The leader waits for minutes for the receiver's disk. A request that the network holds is closed after 5 s.
    disks[OTHER_FOLLOWER].stall(NEW_DATABASES);
    cluster.members[OTHER_FOLLOWER].launch().expect("the member starts");
    let copies = || cluster.members[LEADER].log().matches("sending database snapshot").count();
    eventually(|| disks[OTHER_FOLLOWER].has_stalled_sync()).await;
    write_through_purges(cluster).await;
    disks[OTHER_FOLLOWER].resume();
    wait_for_write(&cluster.client(OTHER_FOLLOWER)).await;
    assert_eq!(copies(), 1);
}

#[tokio::test]
async fn a_follower_whose_database_stalls_takes_no_more_than_it_may_hold() {
    let Some(Stage { cluster, disks, .. }) = &Stage::start(3, &[]).await else { return };
    disks[FOLLOWER].stall(BACKEND_FILES);
    let client = cluster.client(LEADER);
    client.put("key", "").await;
    eventually(|| disks[FOLLOWER].has_stalled_sync()).await;
    let value = "v".repeat(1 << 20);
    for _ in 0..110 {
        client.put("key", value.clone()).await;
    }
    until("the follower has 64 MiB", async || match revision(cluster, FOLLOWER).await {
        64.. => Ok(()),
        found => Err(format!("revision {found}")),
    })
    .await;
    // What it has stored before it has applied too much is at most what may be in flight.
    assert!(revision(cluster, FOLLOWER).await <= 2 + 64 + 32);
    disks[FOLLOWER].resume();
    until("the follower catches up", async || match revision(cluster, FOLLOWER).await {
        112 => Ok(()),
        found => Err(format!("revision {found}")),
    })
    .await;
}
