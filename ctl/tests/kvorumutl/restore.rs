//! Compares `kvorumutl` with `etcdutl`: snapshots of Kvorum and etcd must give the same data, whichever tool restores
//! them for whichever server.

use std::path::{Path, PathBuf};

use crate::support::{State, check_private, disarm, fill, kv, kvorumutl, run, save, state, succeed, text};
use kvorum_api::etcdserverpb as pb;
use kvorum_testkit::process::Member;
use kvorum_testkit::{Folder, tools};

const FORMATS: [&str; 6] = ["simple", "table", "json", "fields", "protobuf", "bogus"];

/// A server, and the tool that restores snapshots for it.
struct Implementation {
    server: PathBuf,
    tool: PathBuf,
}

impl Implementation {
    async fn restore(&self, file: &Path, flags: &[&str]) -> Member {
        let mut member = Member::prepare(&self.server, &[]);
        let data = member.folder().join("data");
        let cluster = format!("default={}", member.peer_url());
        let cluster_flags = ["--initial-cluster", &cluster, "--initial-advertise-peer-urls", member.peer_url()];
        let arguments =
            [&["snapshot", "restore", text(file), "--data-dir", text(&data)][..], &cluster_flags, flags].concat();
        let log = succeed(&self.tool, &arguments);
        assert!(log.contains("restored snapshot") && log.contains("added member"), "{log}");
        if self.tool == kvorumutl() {
            check_private(&data);
        }
        member.restart().expect("the restored member must start");
        member
    }
}

fn implementations() -> Option<[Implementation; 2]> {
    let tool = tools::or_skip(tools::released("etcdutl"))?;
    let theirs = Implementation { server: tools::or_skip(tools::released("etcd"))?, tool };
    let ours = Implementation { server: tools::server_under_test(), tool: kvorumutl().to_owned() };
    Some([theirs, ours])
}

/// A restored member belongs to a new cluster, so `State` does not contain the cluster's identity.
fn assert_equal_state(restored: &State, expected: &State, case: &str) {
    assert_eq!(restored.keys.len(), expected.keys.len(), "{case}");
    assert!(restored == expected, "{case}: {:?} instead of {:?}", restored.hash, expected.hash);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "needs etcd"]
async fn snapshots_of_both_are_restored_into_both() {
    let Some(implementations) = implementations() else { return };
    let folder = Folder::new();
    for (number, source) in implementations.iter().enumerate() {
        let member = Member::start(&source.server, &[]).expect("the server must start");
        fill(&member).await;
        let expected = state(&member).await;
        let file = folder.path().join(format!("{number}.db"));
        save(&member, &file).await;
        drop(member);
        compare_hashes(&implementations[0].tool, &file);
        let mut bumped = Vec::new();
        for target in &implementations {
            let case = format!("{} into {}", source.server.display(), target.server.display());
            let mut restored = target.restore(&file, &["--bump-revision=0"]).await;
            assert_equal_state(&state(&restored).await, &expected, &case);
            restored.kill();
            let restored = target.restore(&file, &["--bump-revision", "1000000", "--mark-compacted"]).await;
            let now = state(&restored).await;
            assert_eq!((now.revision, now.hash.2), (expected.revision + 1_000_000, expected.revision + 1_000_000));
            assert_eq!(now.keys, expected.keys);
            disarm(&restored).await;
            let old = pb::RangeRequest { key: "last".into(), revision: expected.revision, ..Default::default() };
            let refused = kv(&restored).range(old).await.expect_err("the old revision must be compacted");
            assert_eq!(refused.message(), "etcdserver: mvcc: required revision has been compacted");
            restored.client().put("behind", "1").await;
            bumped.push(state(&restored).await);
        }
        assert_eq!(bumped[0], bumped[1], "the states after --bump-revision must be equal");
    }
}

/// `hashkv` of both tools must print the same for a file, in all formats and for several revisions.
fn compare_hashes(etcdutl: &Path, file: &Path) {
    for format in FORMATS {
        for revision in ["0", "150", "151", "250", "149", "100000"] {
            // etcdutl changes the file that it hashes, so every comparison gets a new copy.
            let folder = Folder::new();
            let copy = folder.path().join("copy.db");
            std::fs::copy(file, &copy).expect("the file can be copied");
            let arguments = ["hashkv", text(&copy), "--rev", revision, "-w", format];
            let ours = run(kvorumutl(), &arguments);
            let theirs = run(etcdutl, &arguments);
            let our_text = String::from_utf8_lossy(&ours.stdout);
            let their_text = String::from_utf8_lossy(&theirs.stdout);
            assert_eq!(our_text, their_text, "{format} {revision}");
            assert_eq!(ours.status.code(), theirs.status.code(), "{format} {revision}");
            if !ours.status.success() {
                assert_eq!(String::from_utf8_lossy(&ours.stderr), String::from_utf8_lossy(&theirs.stderr));
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "needs etcd"]
async fn restore_into_a_separate_log_directory() {
    let Some(implementations) = implementations() else { return };
    let ours = &implementations[1];
    let member = Member::start(&ours.server, &[]).expect("the server must start");
    member.client().put("a", "1").await;
    let expected = state(&member).await;
    let folder = Folder::new();
    let file = folder.path().join("saved.db");
    save(&member, &file).await;
    drop(member);
    let wal = folder.path().join("wal");
    let kvorum = Implementation { server: ours.server.clone(), tool: ours.tool.clone() };
    let mut member = Member::prepare(&kvorum.server, &["--wal-dir", text(&wal)]);
    let data = member.folder().join("data");
    let peer_url = member.peer_url().to_owned();
    let cluster = format!("default={peer_url}");
    let arguments = [
        "snapshot",
        "restore",
        text(&file),
        "--keep-revisions",
        "--data-dir",
        text(&data),
        "--wal-dir",
        text(&wal),
        "--initial-cluster",
        &cluster,
        "--initial-advertise-peer-urls",
        &peer_url,
    ];
    // Leftovers of an interrupted restore.
    let leftovers = [member.folder().join("data.kvorum-incomplete"), folder.path().join("wal.kvorum-incomplete")];
    for leftover in &leftovers {
        std::fs::create_dir(leftover).expect("a folder");
        std::fs::write(leftover.join("half"), b"half").expect("a file");
    }
    succeed(&kvorum.tool, &arguments);
    assert!(leftovers.iter().all(|leftover| !leftover.exists()));
    assert!(wal.join("0000000000000000-0000000000000000.wal").exists() && !data.join("member/wal").exists());
    member.restart().expect("the server must start");
    assert_eq!(state(&member).await, expected);
    member.kill();
    // Both directories exist now.
    let again = run(&kvorum.tool, &arguments);
    assert_eq!(again.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&again.stderr).contains("not empty"), "{again:?}");
    // The state after a restore that was interrupted between its two renames: data without a log.
    std::fs::rename(&wal, folder.path().join("away")).expect("the log directory must exist");
    let refused = member.restart().expect_err("a start without a log must be refused");
    assert!(refused.contains("no write-ahead log"), "{refused}");
}

#[test]
#[ignore = "needs etcdutl"]
fn errors_equal_etcdutls() {
    let Some(etcdutl) = tools::or_skip(tools::released("etcdutl")) else { return };
    let folder = Folder::new();
    let data = folder.path().join("data");
    let full = folder.path().join("full");
    std::fs::create_dir(&full).expect("a folder");
    std::fs::write(full.join("file"), b"mine").expect("a file");
    let cases: &[&[&str]] = &[
        &["snapshot", "restore"],
        &["snapshot", "restore", "a", "b"],
        &["snapshot", "restore", "a", "--bump-revision", "3"],
        &["snapshot", "restore", "a", "--mark-compacted"],
        &["snapshot", "restore", "a", "--data-dir", text(&full)],
        &["snapshot", "restore", "a", "--data-dir", text(&data), "--wal-dir", text(&full)],
        &["snapshot", "restore", "a", "--data-dir", text(&data), "--name", "other"],
        &["snapshot", "restore", "a", "--data-dir", text(&data), "--initial-cluster", "default=http://localhost:1"],
        &["hashkv", "/no/such/file"],
        &["migrate", "--data-dir", text(&data), "--target-version", "3"],
        &["migrate", "--data-dir", text(&data), "--target-version", "3.4"],
    ];
    for arguments in cases {
        let ours = run(kvorumutl(), arguments);
        let theirs = run(&etcdutl, arguments);
        let errors = |stderr: &[u8]| {
            let text = String::from_utf8_lossy(stderr).into_owned();
            text.lines().filter(|line| line.starts_with("Error:")).collect::<Vec<_>>().join("\n")
        };
        assert_eq!(errors(&ours.stderr), errors(&theirs.stderr), "{arguments:?}");
        assert_eq!(ours.status.code(), theirs.status.code(), "{arguments:?}");
        assert!(!data.exists(), "{arguments:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn restore_of_an_invalid_file_names_it_and_leaves_nothing() {
    let server = tools::server_under_test();
    let member = Member::start(&server, &[]).expect("the server must start");
    fill(&member).await;
    let folder = Folder::new();
    let good = folder.path().join("good.db");
    save(&member, &good).await;
    drop(member);
    let good = std::fs::read(good).expect("the snapshot");
    let bad = folder.path().join("bad.db");
    let mut flipped = good.clone();
    flipped[good.len() / 2] ^= 1;
    let mut half = good[..good.len() / 2].to_vec();
    half.truncate(half.len() / 512 * 512 - 512 + 32);
    let cases: &[(&[u8], &[&str], &str)] = &[
        (&good[..20_480], &[], "\nError: snapshot missing hash but --skip-hash-check=false\n"),
        (&half, &[], "\nError: expected sha256 ["),
        (&flipped, &[], "\nError: expected sha256 ["),
        (b"no database at all", &["--skip-hash-check"], "bad.db"),
        (&good[..20_480], &["--skip-hash-check"], "bad.db"),
        (b"", &[], "bad.db"),
    ];
    for (contents, flags, expected) in cases {
        std::fs::write(&bad, contents).expect("the file can be written");
        let before: Vec<_> = std::fs::read_dir(folder.path()).expect("a folder").flatten().collect();
        let data = folder.path().join("data");
        let arguments = [&["snapshot", "restore", text(&bad), "--data-dir", text(&data)][..], flags].concat();
        let output = run(kvorumutl(), &arguments);
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(1), "{stderr}");
        assert!(stderr.contains("bad.db") && stderr.contains(expected), "{stderr}");
        let after = std::fs::read_dir(folder.path()).expect("a folder").count();
        assert_eq!(after, before.len(), "{expected}: no file may be left");
    }
}

/// `defrag` and `migrate` work only on a stopped member, and keep its data.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn defrag_and_migrate_keep_the_data() {
    let server = tools::server_under_test();
    let mut member = Member::start(&server, &["--snapshot-count=10"]).expect("the server must start");
    fill(&member).await;
    let expected = state(&member).await;
    let data = member.folder().join("data");
    let refused = run(kvorumutl(), &["defrag", "--data-dir", text(&data), "--timeout=100ms"]);
    assert!(String::from_utf8_lossy(&refused.stderr).contains("is in use: stop the member"), "{refused:?}");
    member.stop();
    assert!(succeed(kvorumutl(), &["defrag", "--data-dir", text(&data)]).contains("finished defragmenting directory"));
    let migrate = |version: &str, flags: &[&str]| {
        run(kvorumutl(), &[&["migrate", "--data-dir", text(&data), "--target-version", version][..], flags].concat())
    };
    let stderr = |output: &std::process::Output| String::from_utf8_lossy(&output.stderr).into_owned();
    let same = migrate("3.7", &[]);
    assert!(same.status.success() && stderr(&same).contains("storage version up-to-date"), "{same:?}");
    let newer = migrate("3.8", &[]);
    assert!(!newer.status.success() && stderr(&newer).contains("version \"3.8.0\" is not supported"), "{newer:?}");
    let down = migrate("3.6", &["--force"]);
    assert!(down.status.success() && stderr(&down).contains("updated storage version"), "{down:?}");
    let up = migrate("3.7", &[]);
    assert!(up.status.success() && stderr(&up).contains("3.7.0"), "{up:?}");
    member.restart().expect("the server must start");
    assert_eq!(state(&member).await, expected);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn restore_keeps_all_that_the_operator_has_prepared() {
    use std::os::unix::fs::MetadataExt;
    let member = Member::start(&tools::kvorum(), &[]).expect("the server must start");
    let folder = Folder::new();
    let file = folder.join("saved.db");
    save(&member, &file).await;
    let kept = ["new.tmp/member", "log.tmp/old", "volume/lost+found", "volume", "disk"].map(|name| folder.join(name));
    kept.iter().for_each(|path| std::fs::create_dir_all(path).expect("a folder"));
    std::os::unix::fs::symlink("disk", folder.join("link")).expect("a link");
    // A mount point cannot be replaced, so each folder must stay the same one.
    let inodes = || kept.each_ref().map(|path| path.metadata().expect("the folder must still exist").ino());
    let before = inodes();
    for (data, wal, names) in
        [("new/", "log", 1), ("volume", "volume/log", 3), ("link", "link/member/wal", 1), ("both", "both/log", 2)]
    {
        let data = folder.join(data);
        let wal = folder.join(wal);
        succeed(kvorumutl(), &["snapshot", "restore", text(&file), "--data-dir", text(&data), "--wal-dir", text(&wal)]);
        assert!(data.join("member/snap").exists() && wal.join("0000000000000000-0000000000000000.wal").exists());
        assert_eq!(std::fs::read_dir(&data).expect("a folder").count(), names, "{data:?}");
        assert_eq!(inodes(), before);
    }
}
