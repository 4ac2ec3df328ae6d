//! Who leads after a kill, a restart or a transfer, and that no election timeout passes meanwhile.

use std::time::Duration;

use kvorum_testkit::process::{Cluster, Program};
use kvorum_testkit::tools;
use kvorum_testkit::wait::until;

/// The longest timeout that etcd allows. A member that waits for it is told from a slow machine.
const HUGE_TIMEOUT: &str = "--election-timeout=50000";

/// Far less than [`HUGE_TIMEOUT`], and than the two timeouts that a restarted member may wait for a silent voter.
const NO_TIMEOUT: Duration = Duration::from_secs(10);

/// A cluster that its first member leads.
async fn start(size: usize) -> Cluster {
    let program = Program::new("member", &tools::kvorum());
    let cluster = Cluster::bootstrap(&vec![&program; size], &[]).await;
    cluster.move_leader(0).await;
    cluster
}

/// Kills a follower, starts it with these flags, and waits until it has caught up.
async fn restart(cluster: &mut Cluster, index: usize, flags: &[&str]) {
    let member = &mut cluster.members[index];
    member.kill();
    member.set_flags(flags.iter().map(|&flag| flag.to_owned()).collect());
    member.restart().expect("the member starts again");
    member.client().put("key", "").await;
}

/// The id of the leader that a member knows, and the term.
async fn leadership(cluster: &Cluster, asked: usize) -> (u64, u64) {
    let status = cluster.client(asked).status().await;
    (status.leader, status.raft_term)
}

async fn write_without_timeout(cluster: &Cluster, index: usize) {
    let client = cluster.client(index);
    tokio::time::timeout(NO_TIMEOUT, client.put("key", "")).await.expect("the write waits for no election timeout");
}

#[tokio::test]
async fn a_killed_leader_is_replaced_without_a_timeout_by_the_first_in_the_order() {
    let mut cluster = start(3).await;
    for follower in [1, 2] {
        restart(&mut cluster, follower, &[HUGE_TIMEOUT]).await;
    }
    cluster.agree().await;
    let (_, term) = leadership(&cluster, 0).await;

    cluster.members[0].kill();
    write_without_timeout(&cluster, 1).await;
    let lowest_id = cluster.members[1].id.min(cluster.members[2].id);
    assert_eq!(leadership(&cluster, 1).await, (lowest_id, term + 1));
}

#[tokio::test]
async fn a_follower_that_restarts_beside_a_dead_member_deposes_no_leader() {
    let mut cluster = start(3).await;
    let before = leadership(&cluster, 0).await;
    cluster.members[2].kill();

    restart(&mut cluster, 1, &[HUGE_TIMEOUT]).await;
    assert_eq!(leadership(&cluster, 1).await, before);
}

#[tokio::test]
async fn the_leadership_moves_with_the_votes_of_members_that_have_restarted_beside_a_dead_one() {
    let mut cluster = start(5).await;
    cluster.members[4].kill();
    for follower in [2, 3] {
        restart(&mut cluster, follower, &[HUGE_TIMEOUT]).await;
    }

    let transfer = kvorum_api::etcdserverpb::MoveLeaderRequest { target_id: cluster.members[1].id };
    cluster.client(0).maintenance().move_leader(transfer).await.expect("the transfer succeeds");
    write_without_timeout(&cluster, 2).await;
    assert_eq!(leadership(&cluster, 2).await.0, cluster.members[1].id);
}

#[tokio::test]
async fn a_member_that_avoids_leadership_hands_it_on_but_leads_if_only_it_has_a_write() {
    let mut cluster = start(3).await;
    restart(&mut cluster, 2, &["--avoid-leadership"]).await;
    let [first, second, avoiding] = [0, 1, 2].map(|index| cluster.members[index].id);

    // Only the leader and the member with the flag store a write, and then the leader is lost.
    cluster.members[1].kill();
    cluster.client(0).put("kept", "yes").await;
    cluster.members[0].kill();
    cluster.members[1].restart().expect("the member starts again");
    assert!(cluster.client(1).get("kept").await.is_some());

    until("the member without the flag leads", async || match leadership(&cluster, 2).await {
        (leader, _) if leader == second => Ok(()),
        other => Err(format!("{other:x?}, of {:x?}", [first, second, avoiding])),
    })
    .await;
    cluster.members[2].until_logged("because of --avoid-leadership").await;
}
