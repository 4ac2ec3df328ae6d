//! The number of the data format: where it is written, and that no program touches data of a later format.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use crate::support::{kvorumutl, run, save, succeed, text};
use kvorum_testkit::process::Member;
use kvorum_testkit::{Folder, tools};

/// The record in a database, without its value.
const RECORD: &[u8] = b"kvorum-data-format";

/// Where the values of the record are, also those on free pages.
fn values_in(file: &[u8]) -> Vec<usize> {
    (RECORD.len()..file.len()).filter(|end| file[..*end].ends_with(RECORD)).collect()
}

fn format_of(file: &Path) -> Option<char> {
    let bytes = fs::read(file).expect("the file exists");
    values_in(&bytes).last().map(|at| bytes[*at].into())
}

fn set_format(file: &Path, format: u8) {
    let mut bytes = fs::read(file).expect("the file exists");
    values_in(&bytes).into_iter().for_each(|at| bytes[at] = format);
    fs::write(file, bytes).expect("the file is writable");
}

/// All files and folders, with the time of their last change and their contents.
fn listing(path: &Path) -> Vec<(PathBuf, SystemTime, Vec<u8>)> {
    let modified = path.metadata().and_then(|metadata| metadata.modified()).expect("the path exists");
    let mut all = vec![(path.to_owned(), modified, fs::read(path).unwrap_or_default())];
    all.extend(fs::read_dir(path).into_iter().flatten().flatten().flat_map(|entry| listing(&entry.path())));
    all.sort();
    all
}

fn assert_refusal(program: &Path, arguments: &[&str], cause: &str) {
    let output = run(program, arguments);
    let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert_eq!(output.status.code(), Some(1), "{arguments:?}: {printed}");
    assert!(printed.contains(cause) && printed.contains("release that wrote these data"), "{arguments:?}: {printed}");
    assert!(!printed.contains("take another"), "{arguments:?}: {printed}");
}

fn assert_file_commands_refuse(file: &Path, target: &Path, cause: &str) {
    let restore = ["snapshot", "restore", "--skip-hash-check", "--data-dir", text(target)];
    for command in [&["hashkv"][..], &["snapshot", "status"], &restore] {
        assert_refusal(kvorumutl(), &[command, &[text(file)]].concat(), cause);
    }
}

fn assert_all_refuse(member: &mut Member, cause: &str) {
    let data = member.folder().join("data");
    let elsewhere = Folder::new();
    let before = listing(&data);
    let target = elsewhere.join("target");
    let log_before = member.log().len();
    // Each of these flags makes a start write into the data directory.
    let audit = format!("--audit-log={}", text(&data.join("audit.log")));
    let peer_url = format!("--listen-peer-urls={}", member.peer_url().replace("http:", "https:"));
    member.set_flags(vec!["--peer-auto-tls".into(), peer_url, "--force-new-cluster".into(), audit]);
    member.restart().expect_err("the member must not start");
    assert!(member.log()[log_before..].contains(cause), "{}", member.log());
    assert_refusal(&tools::kvorum(), &["--check", "--data-dir", text(&data)], cause);
    let refusal = kvorum_embedded::Member::prepare(|config| config.files.data_dir.clone_from(&data))
        .begin()
        .expect_err("refused");
    assert!(refusal.to_string().contains(cause), "{refusal}");
    for command in
        [&["defrag"][..], &["migrate", "--target-version=3.6", "--force"], &["export", "--to", text(&target)]]
    {
        assert_refusal(kvorumutl(), &[command, &["--data-dir", text(&data)]].concat(), cause);
    }
    let files = [data.join("member/snap/db"), data.join("member/backend/data.mdb")];
    files.iter().for_each(|file| assert_file_commands_refuse(file, &target, cause));
    assert!(listing(&data) == before, "the data must not change");
    assert_eq!(listing(&elsewhere).len(), 1, "nothing must be created");
}

/// A killed member, with remains that a start removes.
async fn killed_member() -> Member {
    let mut member = Member::start(&tools::kvorum(), &[]).expect("the server must start");
    member.client().put("key", "value").await;
    member.kill();
    let folder = member.folder().join("data/member");
    fs::create_dir(folder.join("backend.1.kvorum.tmp")).expect("the folder is writable");
    for name in ["data-loss", "snap/tmp-db"] {
        fs::write(folder.join(name), "").expect("the folder is writable");
    }
    member
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_directory_of_a_later_or_unreadable_format_is_refused_unchanged() {
    let mut member = killed_member().await;
    let folder = member.folder().join("data/member");
    for (contents, cause) in [("", "no format number"), ("3\n", "data-format: the data format is 3, but")] {
        fs::write(folder.join("data-format"), contents).expect("the folder is writable");
        assert_all_refuse(&mut member, cause);
    }
    // A later format may have other files.
    fs::rename(folder.join("backend"), folder.join("store")).expect("the folder is writable");
    assert_all_refuse(&mut member, "the data format is 3, but");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_database_of_a_later_or_unreadable_format_is_refused_wherever_it_is() {
    let mut member = killed_member().await;
    let database = member.folder().join("data/member/backend/data.mdb");
    let copy = member.folder().join("copy.db");
    for (format, cause) in [(b'?', "no format number"), (b'3', "the data format is 3, but")] {
        set_format(&database, format);
        assert_all_refuse(&mut member, cause);
        fs::copy(&database, &copy).expect("the folder is writable");
        assert_file_commands_refuse(&copy, &member.folder().join("target"), cause);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_number_is_in_all_new_data_of_kvorum_and_in_none_of_etcds_formats() {
    let assert_numbered = |data: &Path, backend: &str| {
        assert_eq!(fs::read_to_string(data.join("member/data-format")).ok().as_deref(), Some("2\n\n"));
        assert_eq!(format_of(&data.join("member").join(backend).join("data.mdb")), Some('2'));
    };
    let mut member = Member::start(&tools::kvorum(), &[]).expect("the server must start");
    let [data, snapshot, restored] = ["data", "snapshot.db", "restored"].map(|name| member.folder().join(name));
    save(&member, &snapshot).await;
    member.stop();
    assert_numbered(&data, "backend");
    succeed(kvorumutl(), &["defrag", "--data-dir", text(&data)]);
    assert_numbered(&data, "backend.1");
    succeed(kvorumutl(), &["snapshot", "restore", text(&snapshot), "--data-dir", text(&restored)]);
    assert_numbered(&restored, "backend");

    let mut successor = Member::prepare(&tools::kvorum(), &[]);
    let exported = successor.folder().join("data");
    succeed(kvorumutl(), &["export", "--data-dir", text(&data), "--to", text(&exported)]);
    assert_eq!((format_of(&snapshot), format_of(&exported.join("member/snap/db"))), (None, None));
    assert!(!exported.join("member/data-format").exists());
    successor.restart().expect("the server must take the data over");
    assert_numbered(&exported, "backend.1");
}
