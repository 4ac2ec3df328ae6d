//! Corruption checks between Kvorum and etcd members. After a value has changed in one member's database, in a way that
//! no checksum reveals, a leader of either program detects it and names the member; at a start the member detects it
//! itself. Healthy members under load must not be reported.
//!
//! `KVORUM_TEST_ETCD` selects the etcd to form clusters with.

use kvorum_api::etcdserverpb as pb;
use kvorum_interop::load;
use kvorum_testkit::client::put;
use kvorum_testkit::damage::change_keeping_checksum;
use kvorum_testkit::process::{Cluster, Program, QUICK_ELECTIONS};
use kvorum_testkit::wait::until;
use kvorum_testkit::{http, tools};

/// A value that can be found in a database file.
const MARKED: &[u8] = b"this value is going to lose a bit";

/// Number of operations per leader, while members are compared every second.
const OPERATIONS: u64 = 1_200;

const ALL_DATA: &[&str] =
    &["--strict-reconfig-check=false", "--corrupt-check-time=1s", "--feature-gates=CompactHashCheck=false"];
const COMPACTIONS: &[&str] =
    &["--strict-reconfig-check=false", "--compact-hash-check-time=1s", "--feature-gates=CompactHashCheck=true"];
const BOTH: &[&str] = &[
    "--strict-reconfig-check=false",
    "--corrupt-check-time=1s",
    "--compact-hash-check-time=1s",
    "--feature-gates=CompactHashCheck=true",
];
const AT_START: &[&str] = &["--strict-reconfig-check=false", "--feature-gates=InitialCorruptCheck=true"];

fn programs() -> Option<(Program, Program)> {
    let kvorum = Program::new("kvorum", &tools::server_under_test());
    let etcd = Program::new("etcd", &tools::or_skip(tools::etcd())?);
    Some((kvorum, etcd))
}

async fn alarms(cluster: &Cluster, through: usize) -> Result<Vec<pb::AlarmMember>, tonic::Status> {
    Ok(cluster.client(through).maintenance().alarm(pb::AlarmRequest::default()).await?.into_inner().alarms)
}

async fn compact(cluster: &Cluster, through: usize) {
    let revision = cluster.client(through).put("behind", "x").await;
    let request = pb::CompactionRequest { revision, physical: true };
    cluster.client(through).kv().compact(request).await.expect("a compaction");
}

/// Damages the data of the member at `victim` while the one at `leader` leads, and waits until an alarm names the
/// victim.
async fn find_damage(programs: [&Program; 3], flags: &[&str], leader: usize, victim: usize) {
    let mut cluster = Cluster::bootstrap(&programs, flags).await;
    cluster.client(0).put("a", b"1").await;
    cluster.client(1).put("marked", MARKED).await;
    cluster.client(2).put("b", b"2").await;
    cluster.agree().await;
    cluster.move_leader(leader).await;
    cluster.members[victim].stop();
    change_keeping_checksum(&cluster.members[victim].folder().join("data"), MARKED);
    cluster.members[victim].restart().expect("the member starts");
    assert_eq!(cluster.leader().await, leader);
    if flags == COMPACTIONS {
        compact(&cluster, leader).await;
    }
    let raised = until("the damage is detected", async || match alarms(&cluster, leader).await?.as_slice() {
        [] => Err(tonic::Status::unavailable("no alarm yet")),
        alarms => Ok(alarms.to_vec()),
    });
    let member_id = cluster.members[victim].id;
    let expected = pb::AlarmMember { member_id, alarm: pb::AlarmType::Corrupt as i32 };
    assert_eq!(raised.await, [expected]);
    for member in &cluster.members {
        until("every member refuses", async || match member.client().try_put(put("c", b"3")).await {
            Err(status) if status.message() == "etcdserver: corrupt cluster" => Ok(()),
            _ => Err(tonic::Status::unavailable("not applied yet")),
        })
        .await;
    }
}

#[tokio::test]
async fn kvorum_finds_damage_in_all_data_of_etcd() {
    let Some((kvorum, etcd)) = programs() else { return };
    find_damage([&kvorum, &etcd, &kvorum], ALL_DATA, 0, 1).await;
}

#[tokio::test]
async fn etcd_finds_damage_in_all_data_of_kvorum() {
    let Some((kvorum, etcd)) = programs() else { return };
    find_damage([&kvorum, &etcd, &etcd], ALL_DATA, 1, 0).await;
}

#[tokio::test]
async fn kvorum_finds_damage_in_a_compaction_of_etcd() {
    let Some((kvorum, etcd)) = programs() else { return };
    find_damage([&kvorum, &etcd, &etcd], COMPACTIONS, 0, 1).await;
}

#[tokio::test]
async fn etcd_finds_damage_in_a_compaction_of_kvorum() {
    let Some((kvorum, etcd)) = programs() else { return };
    find_damage([&kvorum, &etcd, &kvorum], COMPACTIONS, 1, 0).await;
}

#[tokio::test]
async fn a_member_reads_no_data_when_it_is_asked_for_the_hash_of_a_compaction() {
    let kvorum = Program::new("kvorum", &tools::server_under_test());
    let mut cluster = Cluster::bootstrap(&[&kvorum], COMPACTIONS).await;
    let address = cluster.members[0].peer_url().to_owned();
    let revision = cluster.client(0).put("a", "1").await + 1;
    let ask = |revision: i64| {
        let question = format!(r#"{{"revision":{revision},"of_compaction":true}}"#);
        let (_, answer) =
            http::send(&address, "GET /members/hashkv", &["Host: localhost"], &question).expect("an answer");
        std::io::read_to_string(answer).expect("a text")
    };
    assert!(ask(revision - 1).contains("future revision"), "{}", ask(revision - 1));
    compact(&cluster, 0).await;
    assert!(ask(revision).contains(r#""hash":"#), "{}", ask(revision));
    cluster.members[0].stop();
    cluster.members[0].restart().expect("the member starts");
    assert!(ask(revision).contains("has been compacted"), "{}", ask(revision));
}

#[tokio::test]
async fn a_damaged_member_of_either_program_does_not_start() {
    let Some((kvorum, etcd)) = programs() else { return };
    let mut cluster = Cluster::bootstrap(&[&kvorum, &etcd, &kvorum], AT_START).await;
    cluster.client(1).put("marked", MARKED).await;
    cluster.agree().await;
    for victim in [0, 1] {
        let process = &mut cluster.members[victim];
        process.stop();
        let changed = change_keeping_checksum(&process.folder().join("data"), MARKED);
        let refused = process.restart().expect_err("the data are damaged");
        assert!(refused.contains("found data inconsistency with peers"), "{refused}");
        change_keeping_checksum(&process.folder().join("data"), &changed);
        process.restart().expect("the data are repaired");
        cluster.leader().await;
        cluster.agree().await;
    }
}

#[tokio::test]
async fn healthy_members_under_load_raise_no_alarm() {
    let Some((kvorum, etcd)) = programs() else { return };
    let cluster = Cluster::bootstrap(&[&kvorum, &etcd, &kvorum], &[BOTH, &[QUICK_ELECTIONS]].concat()).await;
    for leader in [0, 1] {
        cluster.move_leader(leader).await;
        load::run(&cluster.urls(), 11 + leader as u64, OPERATIONS).await;
        compact(&cluster, leader).await;
        let log = || cluster.members[leader].log();
        until("the leader compares", async || {
            let is_done = log().contains("finished peer corruption check")
                && log().contains("successfully checked hash on whole cluster");
            if is_done { Ok(()) } else { Err(tonic::Status::unavailable("not compared yet")) }
        })
        .await;
        assert_eq!(alarms(&cluster, leader).await.expect("alarms"), []);
    }
    cluster.agree().await;
}
