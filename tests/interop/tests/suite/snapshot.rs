//! Snapshots that `etcdctl` saves from the server under test: `etcdutl` accepts them, and a real etcd restored from one
//! has the same keys and the same hash.

use std::path::Path;
use std::process::Command;

use kvorum_api::etcdserverpb as pb;
use kvorum_testkit::process::Member;
use kvorum_testkit::{Folder, tools};
use serde_json::Value;

async fn keys(member: &Member) -> pb::RangeResponse {
    let all = pb::RangeRequest { key: vec![0].into(), range_end: vec![0].into(), ..Default::default() };
    let mut response = member.client().kv().range(all).await.expect("all keys").into_inner();
    response.header = None;
    response
}

async fn hash(member: &Member, revision: i64) -> (u32, i64) {
    let mut client = member.client().maintenance();
    let response = client.hash_kv(pb::HashKvRequest { revision }).await.expect("a hash").into_inner();
    (response.hash, response.compact_revision)
}

fn save(etcdctl: &Path, member: &Member, file: &Path) {
    let mut command = Command::new(etcdctl);
    command.env("ETCDCTL_API", "3").arg(format!("--endpoints={}", member.url())).args(["snapshot", "save"]).arg(file);
    tools::run(&mut command).expect("the snapshot is saved");
}

fn status(etcdutl: &Path, file: &Path) -> Value {
    let mut command = Command::new(etcdutl);
    let output = tools::run(command.args(["snapshot", "status", "-w", "json"]).arg(file)).expect("the file is valid");
    serde_json::from_str(&output).expect("etcdutl prints JSON")
}

/// `etcdutl` replaces the members in the database, but keeps the old cluster's `meta/confState`.
#[tokio::test]
async fn the_voters_after_a_restore_by_etcdutl_are_the_new_members() {
    let Some(etcdctl) = tools::or_skip(tools::released("etcdctl")) else { return };
    let Some(etcdutl) = tools::or_skip(tools::released("etcdutl")) else { return };
    let server = tools::server_under_test();
    let old = Member::start(&server, &[]).expect("the server must start");
    old.client().put("a", "1").await;
    let file = old.folder().join("snapshot.db");
    save(&etcdctl, &old, &file);

    let mut new = Member::prepare(&server, &[]);
    let mut restore = Command::new(&etcdutl);
    restore.args(["snapshot", "restore"]).arg(&file).arg("--data-dir").arg(new.folder().join("data"));
    tools::run(restore.arg("--initial-cluster-token=new")).expect("the snapshot is restored");
    for _ in 0..2 {
        new.restart().expect("the member with the new id becomes the leader");
        new.client().put("b", "2").await;
        assert_eq!(new.client().get("a").await.as_deref(), Some("1"));
        new.stop();
    }
}

#[tokio::test]
async fn etcd_is_restored_from_our_snapshot() {
    let Some(etcdctls) = tools::or_skip(tools::all_etcdctl()) else { return };
    let Some(etcdutl) = tools::or_skip(tools::released("etcdutl")) else { return };
    let Some(etcd) = tools::or_skip(tools::released("etcd")) else { return };
    let server = tools::server_under_test();
    let ours = Member::start(&server, &[]).expect("the server must start");
    let revision = ours.client().fill(2_000, 1_500, 100, 700).await;
    for etcdctl in etcdctls {
        let folder = Folder::new();
        let file = folder.path().join("snapshot.db");
        save(&etcdctl, &ours, &file);
        let status = status(&etcdutl, &file);
        let expected = keys(&ours).await;
        assert_eq!(status["revision"], revision);
        assert_eq!(status["totalKey"], expected.kvs.len());
        assert_eq!(status["version"], "3.7.0");
        let length = std::fs::metadata(&file).expect("the file exists").len();
        assert_eq!(status["totalSize"], length - 32);

        let mut theirs = Member::prepare(&etcd, &[]);
        let mut restore = Command::new(&etcdutl);
        restore.args(["snapshot", "restore"]).arg(&file).arg("--data-dir").arg(theirs.folder().join("data"));
        tools::run(&mut restore).expect("the snapshot is restored");
        theirs.restart().expect("etcd starts");
        assert_eq!(keys(&theirs).await, expected, "the same keys");
        assert_eq!(hash(&theirs, revision).await, hash(&ours, revision).await, "the same hash");
        assert_eq!(hash(&ours, 0).await, hash(&ours, revision).await);
    }
    // The member has removed its database copies.
    let snap = ours.folder().join("data/member/snap");
    assert_eq!(std::fs::read_dir(snap).expect("the folder exists").count(), 0);
}
