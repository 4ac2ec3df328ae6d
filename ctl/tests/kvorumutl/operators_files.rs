//! Files and folders that the operator has put into or beside a data directory: no command removes or changes them.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;

use crate::support::{kvorumutl, run, save, succeed, text};
use kvorum_interop::disk::tree;
use kvorum_testkit::process::Member;
use kvorum_testkit::{Folder, tools};

/// Names that resemble those of our own files, below `member`.
const LOOKALIKES: [&str; 12] = [
    "backend.tmp/data.mdb",
    "backend.0.tmp/data.mdb",
    "backend.1.tmp/data.mdb",
    "backend.2.tmp/data.mdb",
    "snap/0-backup.snap",
    "snap/backup.snap",
    "snap/backup.snap.db",
    "snap/backup.snap.tmp",
    "snap/tmp-backup.db",
    "snap/tmp/old",
    "wal/lost+found/1",
    "wal/notes",
];

fn plant(member: &Path, names: &[&str]) {
    for path in names.iter().map(|name| member.join(name)) {
        fs::create_dir_all(path.parent().expect("a folder")).expect("a folder can be created");
        fs::write(&path, "mine").expect("a file can be written");
        fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).expect("it is our file");
    }
}

fn assert_unchanged(member: &Path, names: &[&str]) {
    let is_unchanged = |path: &Path| {
        fs::read(path).is_ok_and(|contents| contents == b"mine")
            && path.metadata().is_ok_and(|file| file.permissions().mode() & 0o777 == 0o644)
    };
    let changed: Vec<_> = names.iter().filter(|name| !is_unchanged(&member.join(name))).collect();
    assert!(changed.is_empty(), "removed or changed: {changed:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn starts_purges_and_defragmentations_keep_them() {
    let mut server = Member::prepare(&tools::kvorum(), &["--snapshot-count=1", "--max-snapshots=1"]);
    let data = server.folder().join("data");
    let member = server.folder().join("data/member");
    plant(&member, &LOOKALIKES);
    server.restart().expect("the server must start");
    server.client().put("a", "1").await;
    server.stop();
    plant(&member, &["backend/data.mdb.copy"]);
    succeed(kvorumutl(), &["defrag", "--data-dir", text(&data)]);
    assert!(!member.join("backend/data.mdb").exists());
    server.restart().expect("the server must start");
    assert_eq!(server.client().get("a").await.as_deref(), Some("1"));
    server.stop();
    assert_unchanged(&member, &LOOKALIKES);
    assert_unchanged(&member, &["backend/data.mdb.copy"]);
    let log = server.log();
    let advised = |name| log.lines().any(|line| line.contains(name) && line.contains("remove it, unless it is a copy"));
    assert!(advised("member/backend.1.tmp") && advised("member/backend.2.tmp"), "{log}");

    let mut successor = Member::prepare(&tools::kvorum(), &[]);
    succeed(kvorumutl(), &["export", "--data-dir", text(&data), "--to", text(&successor.folder().join("data"))]);
    let member = successor.folder().join("data/member");
    plant(&member, &LOOKALIKES);
    successor.restart().expect("the server must take the data over");
    assert_unchanged(&member, &LOOKALIKES);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_numbered_copy_does_not_replace_the_database() {
    let mut server = Member::start(&tools::kvorum(), &[]).expect("the server must start");
    let member = server.folder().join("data/member");
    let old = server.folder().join("old");
    server.stop();
    succeed(Path::new("cp"), &["-r", text(&member.join("backend")), text(&old)]);
    server.restart().expect("the server must start");
    server.client().put("a", "1").await;
    server.stop();
    for name in ["backend.20250131", "backend.1"] {
        fs::rename(&old, member.join(name)).expect("the copy can be moved");
        let before = tree(&member).expect("the folder can be read");
        let refused = server.restart().expect_err("either database could be the current one");
        assert!(server.log().contains(&format!("{name} is not the successor of")), "{refused}");
        assert!(tree(&member).expect("the folder can be read") == before);
        fs::rename(member.join(name), &old).expect("the copy can be moved");
    }
    // What two switches leave if the first failed to remove its predecessor.
    fs::rename(member.join("backend"), member.join("backend.2")).expect("the database can be moved");
    fs::rename(&old, member.join("backend")).expect("the copy can be moved");
    server.restart().expect("the database with more entries is the current one");
    assert_eq!(server.client().get("a").await.as_deref(), Some("1"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn restore_uses_prepared_log_directories() {
    let server = Member::start(&tools::kvorum(), &[]).expect("the server must start");
    let folder = Folder::new();
    let file = folder.join("saved.db");
    save(&server, &file).await;
    let restore = |data: &str, wal: &str| {
        let data = folder.file(data);
        let wal = folder.file(wal);
        run(kvorumutl(), &["snapshot", "restore", text(&file), "--data-dir", &data, "--wal-dir", &wal])
    };
    for prepared in ["log/lost+found", "disk", "b/log", "c/member/wal/lost+found", "d/member", "volume/e", "f/log"] {
        fs::create_dir_all(folder.join(prepared)).expect("a folder");
    }
    for (link, target) in [("d/member/wal", "../../disk"), ("to-f", "f"), ("nowhere", "unmounted/data")] {
        symlink(target, folder.join(link)).expect("a link");
    }
    for (data, wal) in [
        ("a", "log"),
        ("b", "b/log"),
        ("c", "c/member/wal"),
        ("d", "d/member/wal"),
        ("volume/e", "volume"),
        ("to-f", "f/log"),
    ] {
        let output = restore(data, wal);
        assert!(output.status.success(), "{output:?}");
        assert!(folder.join(data).join("member/backend/data.mdb").exists(), "{data}");
        assert!(folder.join(wal).join("0000000000000000-0000000000000000.wal").exists(), "{wal}");
    }
    assert!(folder.join("d/member/wal").is_symlink() && folder.join("log/lost+found").exists());
    for (data, wal, expected) in [
        ("new", "log", "A restore removes nothing"),
        ("b", "b/log", "A restore removes nothing"),
        ("nowhere", "new", "is a link to unmounted/data, which does not exist"),
    ] {
        let output = restore(data, wal);
        assert!(!output.status.success() && String::from_utf8_lossy(&output.stderr).contains(expected), "{output:?}");
    }
    let left = run(Path::new("find"), &[text(folder.path()), "-name", "*incomplete"]);
    assert!(left.status.success() && left.stdout.is_empty(), "{left:?}");
}
