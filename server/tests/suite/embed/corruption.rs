//! Changes a value in one of three members, in a way that no checksum reveals. The cluster must detect it and name that
//! member.

use kvorum_testkit::damage::change_keeping_checksum;

use super::*;

/// A value that can be found in the database file.
const MARKED: &str = "this value is going to lose a bit";

/// A cluster of three in which one follower is stopped and its data damaged, that follower's index, and
/// its changed value.
async fn cluster_with_damaged_member(change: fn(&mut Config)) -> (Cluster, usize, Vec<u8>) {
    let mut cluster = start_cluster(3, change);
    cluster.client(0).put("a", "1").await;
    cluster.client(1).put("marked", MARKED).await;
    cluster.client(2).put("b", "2").await;
    cluster.agree().await;
    let victim = (cluster.leader().await + 1) % 3;
    cluster.members[victim].stop();
    let changed = change_keeping_checksum(cluster.members[victim].data_dir(), MARKED.as_bytes());
    (cluster, victim, changed)
}

/// Waits until all members have alarms, and asserts that they name only the damaged member.
async fn check_alarms_name(cluster: &Cluster, victim: usize) {
    let core = |index: usize| cluster.members[index].core();
    until_value(
        "all members have an alarm",
        || [0, 1, 2].map(|index| core(index).reader.alarms()),
        |all| !all.iter().any(Vec::is_empty),
    )
    .await;
    let member_id = core(victim).config.member_id;
    let alarms = core(victim).reader.alarms();
    assert_eq!(alarms, [pb::AlarmMember { member_id: member_id.0, alarm: pb::AlarmType::Corrupt as i32 }]);
    for index in 0..3 {
        let client = cluster.client(index);
        let refused = client.try_put(put("c", "3")).await.expect_err("the cluster is corrupt");
        let expected = (tonic::Code::DataLoss, "etcdserver: corrupt cluster");
        assert_eq!((refused.code(), refused.message()), expected);
        assert_eq!(client.get("a").await.as_deref(), Some("1"), "reads still work");
        assert_eq!(client.status().await.errors, [format!("memberID:{} alarm:CORRUPT", member_id.0)]);
        let (code, _, body) = raw::http1(&client.address, "GET", "/readyz").await;
        assert_eq!(code, 503);
        assert!(body.contains("[-]data_corruption failed: alarm activated: CORRUPT"), "{body}");
        let (_, _, metrics) = raw::http1(&client.address, "GET", "/metrics").await;
        let sample = format!("etcd_debugging_server_alarms{{alarm_type=\"CORRUPT\",server_id=\"{member_id:x}\"}} 1\n");
        assert!(metrics.contains(&sample), "{sample}");
    }
}

#[test]
fn the_leader_compares_all_data() {
    run(async {
        let adjust = |config: &mut Config| config.cluster.corrupt_check_time = Duration::from_millis(200);
        let (mut cluster, victim, _) = cluster_with_damaged_member(adjust).await;
        cluster.members[victim].restart();
        check_alarms_name(&cluster, victim).await;
    });
}

/// Waits until the damaged member has withdrawn, and asserts that the others go on.
async fn check_only_victim_withdraws(cluster: &Cluster, victim: usize) {
    let damages = || [0, 1, 2].map(|index| cluster.members[index].core().lifecycle.damage().is_some());
    until_value("a member withdraws", damages, |damages| damages.contains(&true)).await;
    assert_eq!(damages(), [0, 1, 2].map(|index| index == victim));

    let healthy = (victim + 1) % 3;
    cluster.client(healthy).put("c", "3").await;
    assert_eq!(cluster.members[healthy].core().reader.alarms(), []);
}

#[test]
fn members_compare_their_data_at_the_interval_of_the_scrub() {
    run(async {
        let adjust = |config: &mut Config| config.store.scrub_interval = Duration::from_millis(200);
        let (mut cluster, victim, _) = cluster_with_damaged_member(adjust).await;
        cluster.members[victim].restart();
        check_only_victim_withdraws(&cluster, victim).await;
    });
}

#[test]
fn the_leader_compares_hashes_of_compactions_by_default() {
    run(async {
        let adjust = |config: &mut Config| config.cluster.compact_hash_check_time = Duration::from_millis(200);
        let (mut cluster, victim, _) = cluster_with_damaged_member(adjust).await;
        cluster.members[victim].restart();
        let revision = cluster.client(victim).put("d", "4").await;
        cluster.client(victim).compact(revision, true).await.expect("a compaction");
        check_only_victim_withdraws(&cluster, victim).await;
    });
}

#[test]
fn a_member_compares_its_data_before_it_serves() {
    run(async {
        let adjust = |config: &mut Config| config.feature_gates.initial_corrupt_check = true;
        let (mut cluster, victim, changed) = cluster_with_damaged_member(adjust).await;
        let healthy = (victim + 1) % 3;
        let reason = cluster.members[victim].begin().expect_err("the data are damaged").to_string();
        assert!(reason.ends_with("found data inconsistency with peers"), "{reason}");
        // The other members keep running, and the member starts again once its data are repaired.
        assert_eq!(cluster.client(healthy).get("marked").await.as_deref(), Some(MARKED));
        change_keeping_checksum(cluster.members[victim].data_dir(), &changed);
        cluster.members[victim].restart();
        assert_eq!(cluster.client(victim).get("marked").await.as_deref(), Some(MARKED));
        cluster.agree().await;
    });
}
