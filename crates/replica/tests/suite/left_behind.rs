//! A member counts as left behind only if its own disk is stuck and the cluster goes on without it.

use crate::cluster::{Cluster, isolates};

const NOBODY: [u64; 0] = [];

fn left_behind(cluster: &Cluster) -> Vec<u64> {
    cluster.members.iter().filter(|(_, member)| member.raft.is_left_behind()).map(|(id, _)| *id).collect()
}

/// Writes once a second at member 1.
fn write_for(cluster: &mut Cluster, seconds: u64) {
    for _ in 0..seconds {
        cluster.put(1);
        cluster.pass(1_000);
    }
}

#[test]
fn a_member_whose_log_stalls_is_left_behind_after_a_request_timeout_until_it_recovers() {
    let stalls: [(u64, fn(u64, &_) -> bool); 2] = [(1, |member, _| member == 1), (3, |member, _| member == 3)];
    for (stalled, stall) in stalls {
        let mut cluster = Cluster::new(3);
        cluster.stalls = stall;
        cluster.put(2);
        cluster.pass(6_500);
        assert_eq!(left_behind(&cluster), NOBODY);
        cluster.pass(1_000);
        assert_eq!(left_behind(&cluster), [stalled]);

        cluster.heal();
        cluster.pass(100);
        assert_eq!(left_behind(&cluster), NOBODY);
    }
}

#[test]
fn a_follower_that_drops_entries_because_its_database_is_stuck_is_left_behind() {
    let mut cluster = Cluster::new(3);
    cluster.act(3, |raft, _| raft.record_database_backlog(usize::MAX));
    cluster.pass(20_000);
    assert_eq!(left_behind(&cluster), NOBODY, "it has missed nothing");

    cluster.put(1);
    cluster.pass(8_000);
    assert_eq!(left_behind(&cluster), [3]);
}

#[test]
fn nobody_is_left_behind_if_the_cluster_commits_nothing() {
    let stalls: [(u64, fn(u64, &_) -> bool); 4] =
        [(1, |_, _| true), (2, |member, _| member == 2), (3, |_, _| true), (3, |member, _| member != 1)];
    for (size, stall) in stalls {
        let mut cluster = Cluster::new(size);
        cluster.stalls = stall;
        write_for(&mut cluster, 30);
        assert_eq!(left_behind(&cluster), NOBODY, "{size} members");
    }
}

#[test]
fn a_member_that_applies_a_long_entry_is_not_left_behind() {
    let mut cluster = Cluster::new(3);
    cluster.stalled_stores = vec![3];
    write_for(&mut cluster, 30);
    assert_eq!(left_behind(&cluster), NOBODY);
}

#[test]
fn a_member_that_waits_for_the_leader_is_not_left_behind() {
    let mut cluster = Cluster::new(3);
    cluster.holds = isolates::<3>;
    write_for(&mut cluster, 30);
    assert_eq!(left_behind(&cluster), NOBODY);
}
