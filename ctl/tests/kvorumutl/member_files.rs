//! The tools on the database of a stopped member, of Kvorum or of etcd.

use std::fs;
use std::path::Path;

use crate::support::{fill, kvorumutl, run, save, state, succeed, text};
use kvorum_api::LogIndex;
use kvorum_interop::disk::tree;
use kvorum_testkit::process::Member;
use kvorum_testkit::wait::until_value;
use kvorum_testkit::{Folder, tools};

fn printed(tool: &Path, arguments: &[&str]) -> String {
    let output = run(tool, arguments);
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).expect("text")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_dead_members_database_serves_as_a_backup() {
    let mut member = Member::start(&tools::kvorum(), &[]).expect("the server must start");
    fill(&member).await;
    member.client().maintenance().defragment(kvorum_api::etcdserverpb::DefragmentRequest {}).await.expect("a new file");
    let expected = state(&member).await;
    let folder = Folder::new();
    let backup = folder.join("backup.db");
    let copy = folder.join("copy.db");
    let data = member.folder().join("data");
    save(&member, &backup).await;
    let own = data.join("member/backend.1/data.mdb");
    let as_in_etcd = data.join("member/snap/db");
    let restore = |file: &Path, data: &Path, flag| {
        run(kvorumutl(), &["snapshot", "restore", text(file), "--data-dir", text(data), "--keep-revisions", flag])
    };
    let refusal = |file: &Path, flag| {
        let output = restore(file, &folder.join("refused"), flag);
        assert!(output.status.code() == Some(1) && !folder.join("refused").exists(), "{output:?}");
        String::from_utf8_lossy(&output.stderr).into_owned()
    };
    assert!(refusal(&own, "--skip-hash-check").contains("is in use: stop its member"));
    member.kill();
    assert!(refusal(&own, "--skip-hash-check=false").contains("add --skip-hash-check"));
    fs::copy(&own, &copy).expect("the file can be copied");
    let before = tree(&data).expect("the folder can be read");
    // Without the size of the file.
    let status = |file: &Path| {
        printed(kvorumutl(), &["snapshot", "status", text(file)]).split(", ").take(3).collect::<Vec<_>>().join(" ")
    };
    let hash = |file: &Path| printed(kvorumutl(), &["hashkv", text(file)]);
    let mut relative = kvorum_testkit::command::kvorumutl();
    relative.current_dir(data.join("member/snap")).args(["hashkv", "db"]);
    assert_eq!(tools::run(&mut relative), Ok(hash(&backup)));
    for file in [&own, &as_in_etcd, &copy] {
        assert_eq!((status(file), hash(file)), (status(&backup), hash(&backup)));
        let mut restored = Member::prepare(&tools::kvorum(), &[]);
        let output = restore(file, &restored.folder().join("data"), "--skip-hash-check");
        assert!(output.status.success(), "{output:?}");
        restored.restart().expect("the restored member must start");
        assert!(state(&restored).await == expected, "{file:?}");
    }
    assert!(tree(&data).expect("the folder can be read") == before, "the source must not change");
    assert_eq!(fs::read_dir(folder.path()).expect("a folder").count(), 2, "no lock file is created");
    let whole = fs::read(&copy).expect("the file exists");
    fs::write(&copy, &whole[..whole.len() / 2]).expect("the file can be written");
    assert!(refusal(&copy, "--skip-hash-check").contains("copy.db was cut off"));
    fs::write(&copy, [&whole[..8192], &vec![0xff; whole.len() - 8192]].concat()).expect("the file can be written");
    assert!(refusal(&copy, "--skip-hash-check").contains("copy.db is damaged"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_stale_or_damaged_file_is_not_taken_in_silence() {
    let mut member = Member::start(&tools::kvorum(), &[]).expect("the server must start");
    let folder = Folder::new();
    let backup = folder.join("backup.db");
    member.client().put("old", "value").await;
    save(&member, &backup).await;
    member.client().put("new", "value").await;
    member.stop();
    let restore = |file: &Path, name: &str| {
        let data = folder.join(name);
        let output =
            run(kvorumutl(), &["snapshot", "restore", text(file), "--data-dir", text(&data), "--skip-hash-check"]);
        (output.status.success(), String::from_utf8_lossy(&output.stderr).into_owned())
    };

    let as_in_etcd = member.folder().join("data/member/snap/db");
    fs::copy(&backup, &as_in_etcd).expect("the backup is copied into the data directory");
    let (is_restored, errors) = restore(&as_in_etcd, "stale");
    assert!(!is_restored && errors.contains("only one can be current"), "{errors}");

    let mut bytes = fs::read(&backup).expect("the backup");
    *bytes.last_mut().expect("a checksum") ^= 1;
    fs::write(&backup, bytes).expect("it is damaged");
    let (is_restored, errors) = restore(&backup, "damaged");
    assert!(is_restored && errors.contains("this snapshot is damaged"), "{errors}");
    let status = run(kvorumutl(), &["snapshot", "status", text(&backup)]);
    assert!(String::from_utf8_lossy(&status.stderr).contains("this snapshot is damaged"), "{status:?}");
    assert!(status.status.code() == Some(1) && !status.stdout.is_empty(), "{status:?}");

    let bytes = fs::read(&backup).expect("the backup");
    fs::write(&backup, &bytes[..bytes.len() - 1]).expect("it is cut off");
    let status = run(kvorumutl(), &["snapshot", "status", text(&backup)]);
    assert_eq!(status.status.code(), Some(1), "{status:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn writes_that_are_only_in_the_log_are_included_or_announced() {
    let mut member = Member::start(&tools::kvorum(), &["--backend-batch-interval=1h"]).expect("the server must start");
    // So that the database has the members.
    member.stop();
    member.restart().expect("the server must start again");
    member.client().fill(300, 200, 60, 150).await;
    member.client().put("last", "write").await;
    let expected = state(&member).await;
    let status = member.client().status().await;
    let folder = Folder::new();
    let data = member.folder().join("data");
    let log = data.join("member/wal");
    let paths = kvorum_disk::directory::MemberPaths::new(&data, None);
    let commit_index = || {
        kvorum_disk::inspect(&kvorum_disk::MemberFiles::real(paths.clone()), kvorum_api::LogIndex::MAX)
            .map(|log| log.recovered.hard_state.commit)
    };
    let applied = LogIndex(status.raft_applied_index);
    until_value("the log has the last commit", commit_index, |read| read.as_ref().ok() == Some(&applied)).await;
    member.kill();
    let own = data.join("member/snap/db");
    let copy = folder.join("copy.db");
    fs::copy(data.join("member/backend/data.mdb"), &copy).expect("the file can be copied");
    let before = tree(&data).expect("the folder can be read");
    let said = |arguments: &[&str]| {
        let output = run(kvorumutl(), arguments);
        assert!(output.status.success(), "{output:?}");
        String::from_utf8_lossy(&output.stderr).into_owned()
    };
    let restore = |file: &Path, to: &Path| {
        said(&["snapshot", "restore", text(file), "--skip-hash-check", "--keep-revisions", "--data-dir", text(to)])
    };

    let mut restored = Member::prepare(&tools::kvorum(), &[]);
    assert!(restore(&own, &restored.folder().join("data")).contains("only in the member's log"));
    restored.restart().expect("the restored member must start");
    assert!(state(&restored).await == expected);
    let revision = status.header.expect("a header").revision;
    assert!(said(&["snapshot", "status", text(&own)]).contains(&format!("\"revision\": \"{revision}\"")));
    let hash = printed(kvorumutl(), &["hashkv", text(&own)]);
    assert!(hash.contains(&format!(", {revision}, ")), "{hash}");
    assert!(tree(&data).expect("the folder can be read") == before, "the source must not change");

    const WARNING: &str = "this database lacks its last writes";
    assert!(restore(&copy, &folder.join("from-copy")).contains(WARNING));
    assert!(said(&["hashkv", text(&copy)]).contains(WARNING));
    // A damaged log is a common reason for such a restore.
    fs::write(log.join(kvorum_disk::wal::segment_name(0, LogIndex(0))), [0xff; 4096]).expect("the file can be written");
    assert!(restore(&own, &folder.join("without-log")).contains(WARNING));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "needs etcd"]
async fn defrag_and_migrate_leave_etcds_directory_to_etcd() {
    let Some(etcd) = tools::or_skip(tools::released("etcd")) else { return };
    let Some(etcdutl) = tools::or_skip(tools::released("etcdutl")) else { return };
    let mut member = Member::start(&etcd, &[]).expect("etcd must start");
    fill(&member).await;
    let expected = state(&member).await;
    let data = member.folder().join("data");
    let database = member.folder().join("data/member/snap/db");
    let refused = run(kvorumutl(), &["defrag", "--data-dir", text(&data), "--timeout=100ms"]);
    assert!(String::from_utf8_lossy(&refused.stderr).contains("snap/db is in use"), "{refused:?}");
    let before = database.metadata().expect("etcd has a database").len();
    // This one waits for the stop.
    let mut defrag = kvorum_testkit::command::kvorumutl();
    let mut defrag = defrag.args(["defrag", "--data-dir", text(&data), "--timeout=0"]).spawn().expect("the tool runs");
    member.stop();
    assert!(defrag.wait().expect("the tool ends").success());
    assert!(database.metadata().expect("the database remains").len() < before);
    for (target, version) in [("3.6", "3.6.0"), ("3.5", ""), ("3.7", "3.7.0")] {
        succeed(kvorumutl(), &["migrate", "--data-dir", text(&data), "--target-version", target, "--force"]);
        let status = printed(&etcdutl, &["snapshot", "status", text(&database)]);
        assert!(status.ends_with(&format!(", {version}\n")), "{status}");
    }
    member.restart().expect("etcd must start again");
    assert!(state(&member).await == expected);
}

#[test]
#[ignore = "needs root"]
fn a_defragmentation_by_root_leaves_the_database_to_its_owner() {
    use std::os::unix::fs::{MetadataExt, chown};
    const OWNER: u32 = 12_345;
    let mut member = Member::start(&tools::kvorum(), &[]).expect("the server must start");
    member.stop();
    let data = member.folder().join("data");
    let given = chown(data.join("member"), Some(OWNER), Some(OWNER));
    let Some(()) = tools::or_skip(given.map_err(|error| format!("chown needs root: {error}"))) else { return };
    succeed(kvorumutl(), &["defrag", "--data-dir", text(&data)]);
    for name in ["", "data.mdb", "lock.mdb"] {
        let file = data.join("member/backend.1").join(name).metadata().expect("it exists");
        assert_eq!((file.uid(), file.gid()), (OWNER, OWNER), "{name}");
    }
}
