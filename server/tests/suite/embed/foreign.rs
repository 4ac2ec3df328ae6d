//! Members of two clusters whose data directories were swapped.

use kvorum_server::member::core::outages::Outage;

use super::*;

/// Two stopped clusters of three; each has its name under the key `cluster`.
async fn two_clusters() -> [Cluster; 2] {
    let mut clusters = [start_cluster(3, with_quick_elections), start_cluster(3, with_quick_elections)];
    for (cluster, name) in clusters.iter_mut().zip(["a", "b"]) {
        cluster.client(0).put("cluster", name).await;
        cluster.agree().await;
        for member in &mut cluster.members[..3] {
            member.stop();
        }
    }
    clusters
}

/// Starts the members of both clusters after swapping the data directories of the last `count` members. The result has
/// the members at the first cluster's addresses first.
async fn start_swapped(count: usize) -> Vec<Member> {
    let [mut first, mut second] = two_clusters().await;
    for index in 3 - count..3 {
        swap_data(&mut first.members[index], &mut second.members[index]);
    }
    let mut members = first.members;
    members.append(&mut second.members);
    for member in &mut members {
        member.begin().expect("a member starts");
    }
    members
}

fn swap_data(one: &mut Member, other: &mut Member) {
    std::mem::swap(&mut one.config.files.data_dir, &mut other.config.files.data_dir);
}

fn failures(members: &[Member]) -> Vec<Option<&str>> {
    members.iter().map(|member| member.core().lifecycle.failure()).collect()
}

/// Both clusters keep their majority; a swapped member must not serve clients of the other cluster.
#[test]
fn a_swapped_member_stops_and_the_others_serve() {
    run(async {
        let members = start_swapped(1).await;
        for place in [2, 5] {
            let refused = members[place].wait_until_ready().expect_err("a misplaced member must not serve").to_string();
            let expected = format!("data directory {} belongs to cluster ", members[place].data_dir().display());
            assert!(refused.starts_with(&expected), "{refused}");
            assert!(refused.contains("this is the address of a member of cluster"), "{refused}");
        }
        for (place, name) in [(0, "a"), (1, "a"), (3, "b"), (4, "b")] {
            members[place].wait_until_ready().expect("a majority is running");
            assert_eq!(members[place].client().get("cluster").await.as_deref(), Some(name));
        }
    });
}

/// The swapped members are a majority, so each cluster can elect a leader. They stop one after another until no
/// majority remains.
#[test]
fn two_swapped_members_never_serve_although_they_are_a_majority() {
    run(async {
        let members = start_swapped(2).await;
        let misplaced = [1, 2, 4, 5];
        let served = misplaced.map(|place: usize| {
            let core = std::sync::Arc::clone(members[place].core());
            std::thread::spawn(move || core.lifecycle.wait_until_ready())
        });
        // The members with each cluster's data: one at its own address, and two at addresses of the other cluster.
        let without_majority = |places: [usize; 3]| {
            let stopped = places.map(|place| members[place].core().lifecycle.failure().is_some());
            stopped[0]
                || members[places[0]].core().lifecycle.outages.has(Outage::ReplacedCluster)
                || (stopped[1] && stopped[2])
        };
        until_value(
            "neither cluster has a majority",
            || failures(&members),
            |_| without_majority([0, 4, 5]) && without_majority([3, 1, 2]),
        )
        .await;
        members.iter().for_each(|member| member.core().stop());
        assert_eq!(served.map(|served| served.join().expect("no panic")), [false; 4], "{:?}", failures(&members));
    });
}

#[test]
fn all_members_swapped_find_no_majority() {
    run(async {
        let members = start_swapped(3).await;
        until_value("four members fail", || failures(&members), |all| all.iter().flatten().count() >= 4).await;
        for failure in failures(&members).into_iter().flatten() {
            assert!(failure.contains("which cannot have a majority"), "{failure}");
        }
    });
}

/// A single member needs no votes, so only the other members of the cluster at whose address it runs can detect it.
#[test]
fn the_only_member_of_a_cluster_does_not_serve_at_anothers_address() {
    run(async {
        let mut cluster = start_cluster(3, with_quick_elections);
        let mut single = start_cluster(1, with_quick_elections);
        single.client(0).put("cluster", "single").await;
        single.members[0].stop();
        cluster.members[2].stop();
        swap_data(&mut cluster.members[2], &mut single.members[0]);
        cluster.members[2].begin().expect("a member starts");
        let misplaced = &cluster.members[2];
        let refused = misplaced.wait_until_ready().expect_err("a misplaced member must not serve").to_string();
        assert!(refused.contains("this is the address of a member of cluster"), "{refused}");
        cluster.members[2].running = None;
        // While the other members are down, nobody detects it; once they are back, they do.
        cluster.members[0].stop();
        cluster.members[1].stop();
        let [one, other, misplaced] = &mut cluster.members[..] else { panic!("the cluster has three members") };
        misplaced.begin().expect("a member starts");
        misplaced.wait_until_ready().expect("no other member is running to detect it");
        one.begin().expect("a member starts");
        other.begin().expect("a member starts");
        eventually(|| misplaced.core().lifecycle.failure().is_some()).await;
        one.wait_until_ready().expect("a majority is running");
        other.wait_until_ready().expect("a majority is running");
        // At its own address the member serves again.
        misplaced.running = None;
        swap_data(misplaced, &mut single.members[0]);
        single.members[0].restart();
        assert_eq!(single.client(0).get("cluster").await.as_deref(), Some("single"));
        cluster.members[2].restart();
        cluster.agree().await;
    });
}
