//! The files of running members lose their paths.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use kvorum_api::etcdserverpb::SnapshotRequest;
use kvorum_testkit::client::put;
use kvorum_testkit::command::{self, Outcome};
use kvorum_testkit::process::{Cluster, Member, Program, QUICK_ELECTIONS};
use kvorum_testkit::wait::{until, until_value};
use kvorum_testkit::{Client, Folder, http, tools};

const LOSS: &str = "no longer in its data directory";

/// Every few writes begin a segment, and are followed by a snapshot and a purge.
const BUSY_FILES: &[&str] = &["--wal-segment-bytes=4096", "--snapshot-count=5", "--max-wals=1", "--max-snapshots=1"];

fn start(flags: &[&str]) -> Member {
    Member::start(&tools::server_under_test(), flags).expect("the member starts")
}

fn control(member: &Member, line: &str) -> Outcome {
    let mut command = command::kvorumctl();
    command.args(["--endpoints", member.url()]).args(line.split(' '));
    command::finish(command, "")
}

async fn wait_until_paused(member: &Member) {
    until_value(
        "the member has no leader",
        || http::metric(member.url(), "etcd_server_has_leader"),
        |has| *has == Some(0.0),
    )
    .await;
    for page in ["/health", "/readyz"] {
        let (code, text) = http::get(member.url(), page);
        assert!(code == 503 && text.contains(LOSS) && text.contains("snapshot save"), "{page}: {text}");
    }
}

/// Saves a snapshot, and returns its revision.
fn rescue(member: &Member, flags: &str) -> i64 {
    let folder = Folder::new();
    let file = folder.join("rescued.db");
    control(member, &format!("snapshot save {}{flags}", file.display())).check(0, &["Snapshot saved"]);
    let mut status = command::kvorumutl();
    status.args(["snapshot", "status", "-w", "json"]).arg(&file);
    command::finish(status, "").json()["revision"].as_i64().expect("a revision")
}

fn delete(path: &Path) {
    // A busy member can create a file while its folder is being emptied.
    while path.exists() {
        drop(if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) });
    }
}

fn moved(path: &Path) -> PathBuf {
    let target = path.with_extension("moved");
    fs::rename(path, &target).expect("it is renamed");
    target
}

fn replace_by_copy(path: &Path) {
    tools::run(Command::new("cp").arg("-a").arg(moved(path)).arg(path)).expect("it is copied");
}

#[tokio::test]
async fn a_lone_member_refuses_writes_and_its_data_can_be_saved() {
    let segment = "data/member/wal/0000000000000000-0000000000000000.wal";
    for path in ["data", "data/member", "data/member/wal", "data/member/snap", segment, "data/member/backend/data.mdb"]
    {
        for lose in [delete, replace_by_copy] {
            let member = start(&[]);
            member.client().put("before", "1").await;
            lose(&member.folder().join(path));
            wait_until_paused(&member).await;

            assert!(member.client().try_put(put("after", "1")).await.is_err(), "{path}");
            assert_eq!(http::get(member.url(), "/livez").0, 200);
            assert_eq!(control(&member, "why -w json").json()["findings"][0]["cause"], "lost-files", "{path}");
            assert!(member.log().contains(LOSS));
            assert_eq!(rescue(&member, ""), 2, "{path}");
        }
    }
}

#[tokio::test]
async fn an_administrator_can_log_in_to_save_the_data() {
    let log = Folder::new();
    let member = start(&[&format!("--wal-dir={}", log.join("wal").display())]);
    for line in ["put a 1", "user add root:secret", "user add ann:apple", "user grant-role root root", "auth enable"] {
        control(&member, line).check(0, &[]);
    }
    delete(&log.join("wal"));
    wait_until_paused(&member).await;

    assert_eq!(rescue(&member, " --user root:secret"), 2);
    for (user, refusal) in [("root:wrong", "authentication failed"), ("ann:apple", "permission denied")] {
        let outcome = control(&member, &format!("snapshot save {} --user {user}", log.join("refused.db").display()));
        assert!(outcome.code != 0 && outcome.errors.contains(refusal), "{outcome:?}");
    }
}

#[tokio::test]
async fn a_member_that_needs_a_new_file_before_it_has_noticed_keeps_running() {
    for flags in [&BUSY_FILES[..1], &BUSY_FILES[1..2]] {
        let member = start(flags);
        let client = member.client();
        delete(&member.folder().join("data"));
        let mut revision = 1;
        let refused = async || match client.try_put(put("key", "v".repeat(1000))).await {
            Ok(_) => {
                revision += 1;
                Err("it is acknowledged")
            }
            Err(_) => Ok(()),
        };
        until("a write fails", refused).await;
        wait_until_paused(&member).await;
        assert!(rescue(&member, "") >= revision);
    }
}

#[tokio::test]
async fn a_member_continues_when_its_files_are_back() {
    let mut member = start(&[]);
    member.client().put("before", "1").await;
    let data = member.folder().join("data");
    let aside = moved(&data);
    wait_until_paused(&member).await;

    fs::rename(aside, data).expect("it is renamed");
    until("the member takes a write", async || member.client().try_put(put("after", "1")).await).await;
    member.kill();
    member.restart().expect("the member starts");
    control(&member, "get --prefix --keys-only a").check(0, &["after"]);
}

#[tokio::test]
async fn files_that_the_member_replaces_itself_are_no_loss() {
    let mut member = start(BUSY_FILES);
    member.stop();
    let data = member.folder().join("data");
    std::os::unix::fs::symlink(moved(&data), data).expect("a link");
    member.restart().expect("the member starts");
    let client = member.client();
    for _ in 0..30 {
        for _ in 0..20 {
            client.put("key", "v".repeat(1000)).await;
        }
        control(&member, "defrag").check(0, &[]);
    }
    assert!(member.log().contains("purged") && !member.log().contains(LOSS));
}

async fn three_members() -> Cluster {
    let program = Program::new("member", &tools::server_under_test());
    let (cluster, ()) = Cluster::bootstrap_with(&[&program; 3], &[QUICK_ELECTIONS], |_| ()).await;
    cluster.move_leader(0).await;
    cluster
}

#[tokio::test]
async fn a_leader_leaves_to_the_others_and_the_last_members_keep_the_data() {
    let mut cluster = three_members().await;
    delete(&cluster.members[0].folder().join("data"));
    until("the member exits", async || cluster.members[0].exit_status().ok_or("it runs")).await;
    assert!(cluster.members[0].log().contains("The other members have the data"));
    let written = until("the others take a write", async || cluster.client(1).try_put(put("key", "1")).await).await;

    // The remaining member has no quorum with this one.
    delete(&cluster.members[1].folder().join("data"));
    wait_until_paused(&cluster.members[1]).await;
    let has_leader = || http::metric(cluster.members[2].url(), "etcd_server_has_leader");
    until_value("the third member has no leader", has_leader, |has| *has == Some(0.0)).await;
    assert!(cluster.client(2).try_put(put("key", "2")).await.is_err());
    assert_eq!(rescue(&cluster.members[1], " --own-copy"), written);

    // Tools that do not mark their connections, such as etcdctl, learn how to save the data.
    let paused = cluster.client(1);
    let begun = until("any client is answered", async || paused.maintenance().snapshot(SnapshotRequest {}).await).await;
    let refusal = begun.into_inner().message().await.expect_err("the member may lack writes");
    assert!(refusal.message().contains("--own-copy"), "{refusal}");
}

#[tokio::test]
async fn a_snapshot_that_is_under_way_outlasts_the_loss() {
    let mut cluster = three_members().await;
    // More than the connection's window and buffers hold.
    for number in 0..16 {
        cluster.client(0).put(&number.to_string(), vec![b'.'; 1_000_000]).await;
    }
    let client = cluster.client(0);
    let mut stream = client.maintenance().snapshot(SnapshotRequest {}).await.expect("it begins").into_inner();
    let first = stream.message().await.expect("no error").expect("a part");

    cluster.members[1..].iter_mut().for_each(Member::kill);
    let member = &cluster.members[0];
    delete(&member.folder().join("data"));
    member.until_logged(LOSS).await;
    until("the member accepts clients again", async || Client::new(member.url()).try_status().await).await;

    let mut received = 0;
    while let Some(part) = stream.message().await.expect("the snapshot is not cut off") {
        received += part.blob.len() as u64;
    }
    assert_eq!(received, first.remaining_bytes + 32, "the rest, and its SHA-256");
}
