//! Members that restart without their data, or with older data. With their votes the cluster could lose acknowledged
//! writes.

use std::path::Path;

use kvorum_server::config::ClusterState;

use super::*;

/// Stops a follower and returns its index.
async fn stop_follower(cluster: &mut Cluster) -> usize {
    let follower = (cluster.leader().await + 1) % 3;
    cluster.members[follower].stop();
    follower
}

fn copy(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).expect("a folder");
    for entry in std::fs::read_dir(from).expect("it exists") {
        let entry = entry.expect("an entry");
        let target = to.join(entry.file_name());
        if entry.file_type().expect("a type").is_dir() {
            copy(&entry.path(), &target);
        } else {
            std::fs::copy(entry.path(), target).expect("a copy");
        }
    }
}

fn empty(folder: &Path) {
    std::fs::remove_dir_all(folder).expect("its data");
    std::fs::create_dir(folder).expect("an empty folder");
}

#[test]
fn a_member_without_its_data_does_not_start() {
    run(async {
        let mut cluster = start_cluster(3, |_| {});
        let lost = stop_follower(&mut cluster).await;
        empty(cluster.members[lost].data_dir());
        // A supervisor would restart it repeatedly.
        for state in [ClusterState::Existing, ClusterState::Existing, ClusterState::New] {
            cluster.members[lost].config.cluster.initial_cluster_state = state;
            let error =
                cluster.members[lost].begin().expect_err("the other members know that it ran before").to_string();
            let expected = if state == ClusterState::New { "has already been bootstrapped" } else { "data loss" };
            assert!(error.contains(expected), "{error}");
        }
        cluster.client((lost + 1) % 3).put("a", "1").await;
    });
}

/// The remaining member has the entries that the other two confirmed. Two empty members must not decide without it.
#[test]
fn a_majority_without_its_data_does_not_form_a_new_cluster() {
    run(async {
        let mut cluster = start_cluster(3, with_quick_elections);
        let survivor = cluster.leader().await;
        cluster.client(survivor).put("a", "1").await;
        for lost in (0..3).filter(|member| *member != survivor) {
            cluster.members[lost].stop();
            empty(cluster.members[lost].data_dir());
        }
        for lost in (0..3).filter(|member| *member != survivor) {
            cluster.members[lost].config.cluster.initial_cluster_state = ClusterState::Existing;
            let error = cluster.members[lost].begin().expect_err("the last member knows that it ran").to_string();
            assert!(error.contains("data loss"), "{error}");
        }
        let request = pb::RangeRequest { serializable: true, ..key_range("a") };
        let kept =
            cluster.client(survivor).kv().range(request).await.expect("serializable reads still work").into_inner();
        assert_eq!(kept.kvs[0].value, "1");
    });
}

#[test]
fn a_member_with_older_data_stops_and_does_not_start_again() {
    run(async {
        let mut cluster = start_cluster(3, |_| {});
        let old = stop_follower(&mut cluster).await;
        let backup = cluster.members[old].folder().join("copy");
        copy(cluster.members[old].data_dir(), &backup);
        cluster.members[old].restart();
        let revision = cluster.client(old).put("a", "1").await;
        cluster.members[old].stop();
        empty(cluster.members[old].data_dir());
        copy(&backup, cluster.members[old].data_dir());
        let member = &mut cluster.members[old];
        member.begin().expect("the loss is detected only when the leader contacts the member");
        eventually(|| member.core().lifecycle.failure().is_some()).await;
        let failure = member.core().lifecycle.failure().expect("the member stopped").to_owned();
        assert!(failure.contains("data loss: this member confirmed log entries up to"), "{failure}");
        member.running = None;
        let refused = member.begin().expect_err("the data folder records the loss");
        assert_eq!(refused.to_string(), failure);
        assert!(cluster.client((old + 1) % 3).put("a", "2").await > revision);
    });
}
