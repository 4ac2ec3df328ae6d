//! Compares `kvorumutl snapshot status` with the real `etcdutl`, for our own bbolt files and for etcd's.

use std::path::Path;
use std::process::{Command, Output};

use kvorum_api::mvccpb::KeyValue;
use kvorum_disk::RealFileSystem;
use kvorum_disk::bolt::{BoltError, BoltFile, BoltWriter, Walk, snapshot};
use kvorum_store::Revision;
use kvorum_testkit::process::Member;
use kvorum_testkit::{Folder, tools};
use prost::Message;

const FORMATS: [&str; 6] = ["simple", "table", "json", "fields", "protobuf", "bogus"];

fn run(tool: &Path, arguments: &[&str]) -> Output {
    Command::new(tool).args(arguments).output().expect("the tool runs")
}

/// Both tools must print the same status of a file, in all formats.
fn compare_status(etcdutl: &Path, file: &Path) {
    let ours = Path::new(env!("CARGO_BIN_EXE_kvorumutl"));
    let file = file.to_str().expect("the path is UTF-8");
    for format in FORMATS {
        let arguments = ["snapshot", "status", file, "-w", format];
        let theirs = run(etcdutl, &arguments);
        let ours = run(ours, &arguments);
        assert_eq!(String::from_utf8_lossy(&ours.stdout), String::from_utf8_lossy(&theirs.stdout), "{file} {format}");
        assert_eq!(String::from_utf8_lossy(&ours.stderr), String::from_utf8_lossy(&theirs.stderr), "{file} {format}");
        assert_eq!(ours.status.code(), theirs.status.code(), "{file} {format}");
    }
}

fn put(writer: &mut BoltWriter<'_>, main: i64, tombstone: bool, key: &str, value: Vec<u8>) {
    let revision = Revision::new(main, 0);
    let record = KeyValue { key: key.to_owned().into(), value: value.into(), ..KeyValue::default() }.encode_to_vec();
    let written = match tombstone {
        true => writer.put(&revision.to_tombstone_key(), &record),
        false => writer.put(&revision.to_key(), &record),
    };
    written.expect("the revisions are in ascending order");
}

/// Writes a database with buckets of all kinds, and with leaf and branch pages that overflow.
fn write_database(path: &Path, revisions: std::ops::Range<i64>, version: &str) -> Result<(), BoltError> {
    let length = |main: i64| if main % 500 == 7 { 100_000 + main as usize } else { main as usize % 200 };
    let mut writer = BoltWriter::create(&RealFileSystem, path)?;
    writer.begin_bucket(b"alarm", 0)?;
    writer.end_bucket()?;
    writer.begin_bucket(b"key", 0)?;
    for main in revisions {
        put(&mut writer, main, main % 7 == 0, &format!("key-{}", main % 1_000), vec![b'v'; length(main)]);
    }
    writer.end_bucket()?;
    writer.begin_bucket(b"long", 0)?;
    for first in 0..20_u8 {
        writer.put(&vec![first; 9_000], &vec![first; usize::from(first) * 700])?;
    }
    writer.end_bucket()?;
    writer.begin_bucket(b"meta", 0)?;
    writer.put(b"storageVersion", version.as_bytes())?;
    writer.begin_bucket(b"within", 3)?;
    writer.put(b"x", b"y")?;
    writer.end_bucket()?;
    writer.end_bucket()?;
    writer.finish(true).map(drop)
}

#[test]
#[ignore = "needs etcdutl"]
fn status_of_our_files_equals_etcdutls() {
    let Some(etcdutl) = tools::or_skip(tools::released("etcdutl")) else { return };
    let folder = Folder::new();
    let path = folder.path().join("our.db");
    let cases = [
        (2..2, "3.7.0"),
        (2..3, "3.6.0"),
        (2..5, ""),
        (2..42, "no version"),
        (2..202, "3.7"),
        (2..30_002, "3.7.0"),
        (123_456_789..123_456_795, "3.7.0-rc.1+x"),
        (1_234_567_890..1_234_567_893, "03.7.0"),
    ];
    for (revisions, version) in cases {
        write_database(&path, revisions, version).expect("the file can be written");
        compare_status(&etcdutl, &path);
        snapshot::append_digest(&RealFileSystem, &path).expect("the file can be extended");
        compare_status(&etcdutl, &path);
    }
}

#[test]
#[ignore = "needs etcd"]
fn status_of_etcds_files_equals_etcdutls() {
    let Some(etcdutl) = tools::or_skip(tools::released("etcdutl")) else { return };
    let Some(etcd) = tools::or_skip(tools::released("etcd")) else { return };
    let Some(etcdctl) = tools::or_skip(tools::etcdctl()) else { return };
    let mut member = Member::start(&etcd, &[]).expect("etcd must start");
    let etcdctl = |arguments: &[&str]| {
        let mut command = Command::new(&etcdctl);
        command.env("ETCDCTL_API", "3").arg(format!("--endpoints={}", member.url())).args(arguments);
        tools::run(&mut command).expect("the command succeeds")
    };
    let saved = member.folder().join("saved.db");
    for number in 0..30 {
        let value = "v".repeat(number * number * 20);
        etcdctl(&["put", &format!("key-{}", number % 20), &value]);
    }
    etcdctl(&["del", "key-1", "key-12"]);
    etcdctl(&["compaction", "12"]);
    etcdctl(&["snapshot", "save", saved.to_str().expect("the path is UTF-8")]);
    compare_status(&etcdutl, &saved);
    snapshot::verify_digest(&RealFileSystem, &saved).expect("etcd's digest must be valid");
    member.stop();
    let live = member.folder().join("data/member/snap/db");
    compare_status(&etcdutl, &live);
    let file = BoltFile::open(&RealFileSystem, &live).expect("etcd's file can be opened");
    let mut buckets = Vec::new();
    let walked = file.walk(true, |step| {
        if let Walk::Begin { name, .. } = step {
            buckets.push(String::from_utf8_lossy(name).into_owned());
        }
        Ok::<(), BoltError>(())
    });
    walked.expect("etcd's file must be valid");
    let known: Vec<String> = kvorum_store::Bucket::ALL.iter().map(|bucket| bucket.name().to_owned()).collect();
    assert_eq!(buckets, known);
}

#[test]
#[ignore = "needs etcdutl"]
fn errors_equal_etcdutls() {
    let Some(etcdutl) = tools::or_skip(tools::released("etcdutl")) else { return };
    let ours = Path::new(env!("CARGO_BIN_EXE_kvorumutl"));
    for arguments in
        [&["snapshot", "status", "/no/such/file"][..], &["snapshot", "status"], &["snapshot", "status", "a", "b"]]
    {
        let theirs = run(&etcdutl, arguments);
        let ours = run(ours, arguments);
        assert_eq!(String::from_utf8_lossy(&ours.stderr), String::from_utf8_lossy(&theirs.stderr), "{arguments:?}");
        assert_eq!(ours.status.code(), theirs.status.code(), "{arguments:?}");
    }
    let version = run(ours, &["version"]);
    assert!(String::from_utf8_lossy(&version.stdout).starts_with("etcdutl version: 3.7.5\nAPI version: 3.7\n"));
}
