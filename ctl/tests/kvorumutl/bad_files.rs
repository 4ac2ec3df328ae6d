//! Files that are damaged, truncated, of another format or of a newer release: the error must name the file and say
//! what to do, and no file may be changed.

use std::fs;
use std::path::{Path, PathBuf};

use crate::support::{fill, kvorumutl, run, save, text};
use kvorum_disk::{LmdbBackend, LmdbOptions};
use kvorum_interop::disk::tree;
use kvorum_store::{Backend as _, Bucket, CommitBatch, Operation};
use kvorum_testkit::process::Member;
use kvorum_testkit::{Folder, tools};

/// How to damage a valid file.
#[derive(Clone, Copy, Debug)]
enum Damage {
    Empty,
    Half,
    /// Keeps this many bytes.
    Truncate(usize),
    Foreign,
    /// Replaces one text by another of the same length.
    Replace(&'static str, &'static str),
    /// Commits the version 3.8.0 under this key of Kvorum's database, so that its checksums match.
    NewerVersion(Bucket, &'static str),
    /// Writes a byte at an offset.
    SetByte(usize, u8),
    /// Flips a bit at this fraction of the file's length, in thousandths.
    FlipBit(usize),
}

impl Damage {
    fn apply(self, path: &Path) {
        let mut bytes = fs::read(path).expect("the file must exist");
        match self {
            Damage::Empty => bytes.clear(),
            Damage::Half => bytes.truncate(bytes.len() / 2),
            Damage::Truncate(length) => bytes.truncate(length),
            Damage::Foreign => bytes = b"something else altogether\n".repeat(2_000),
            Damage::Replace(old, new) => {
                let offsets: Vec<usize> =
                    (0..bytes.len()).filter(|offset| bytes[*offset..].starts_with(old.as_bytes())).collect();
                assert!(!offsets.is_empty(), "{old} must be in {}", path.display());
                for offset in offsets {
                    bytes[offset..offset + new.len()].copy_from_slice(new.as_bytes());
                }
            }
            Damage::NewerVersion(bucket, key) => {
                let backend =
                    LmdbBackend::open(path.parent().expect("a folder"), LmdbOptions::default()).expect("it opens");
                let put = Operation::Put { bucket, key: key.as_bytes().into(), value: b"3.8.0"[..].into() };
                return backend.commit(&CommitBatch { sequence: 1, operations: vec![put] }).expect("a commit");
            }
            Damage::SetByte(offset, byte) => bytes[offset] = byte,
            Damage::FlipBit(thousandths) => {
                let offset = bytes.len() * thousandths / 1_000;
                bytes[offset] ^= 0x10;
            }
        }
        fs::write(path, bytes).expect("the file can be written");
    }
}

/// Gives the log's first record an unknown type. The type follows the length of the frame.
const UNKNOWN_RECORD: Damage = Damage::SetByte(9, 9);

/// In a page, each value directly follows its key.
const NEWER_STORAGE: Damage = Damage::Replace("storageVersion3.7.0", "storageVersion3.8.0");
const NEWER_CLUSTER: Damage = Damage::Replace("clusterVersion3.7.0", "clusterVersion3.8.0");
const NEWER_OWN_STORAGE: Damage = Damage::NewerVersion(Bucket::Meta, "storageVersion");
const NEWER_OWN_CLUSTER: Damage = Damage::NewerVersion(Bucket::Cluster, "clusterVersion");

fn copy_folder(source: &Path, target: &Path) {
    let copied = run(Path::new("cp"), &["-r", text(source), text(target)]);
    assert!(copied.status.success(), "{copied:?}");
}

/// The file in a folder whose name has this ending.
fn file_with_suffix(folder: &Path, suffix: &str) -> PathBuf {
    let mut found = fs::read_dir(folder).expect("a folder").flatten().map(|entry| entry.path());
    found.find(|path| text(path).ends_with(suffix)).unwrap_or_else(|| panic!("no {suffix} in {}", folder.display()))
}

/// A stopped member with data, and a snapshot of it.
async fn stopped_member(server: &Path) -> (Member, PathBuf) {
    stopped_member_with(server, "--snapshot-count=100000").await
}

async fn stopped_member_with(server: &Path, flag: &str) -> (Member, PathBuf) {
    let mut member = Member::start(server, &[flag]).expect("the server must start");
    fill(&member).await;
    let file = member.folder().join("saved.db");
    save(&member, &file).await;
    member.stop();
    (member, file)
}

/// The server's fatal log line must name the file and say what to do.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn server_names_damaged_files() {
    let server = tools::server_under_test();
    let (member, _) = stopped_member(&server).await;
    let source = member.folder().join("data");
    let exported = member.folder().join("etcd");
    crate::support::succeed(kvorumutl(), &["export", "--data-dir", text(&source), "--to", text(&exported)]);
    let backend = |data: &Path| data.join("member/backend/data.mdb");
    let log = |data: &Path| file_with_suffix(&data.join("member/wal"), ".wal");
    let database = |data: &Path| data.join("member/snap/db");
    type Find<'a> = &'a dyn Fn(&Path) -> PathBuf;
    let cases: &[(&Path, Find<'_>, Damage, &str, &str)] = &[
        (&source, &backend, Damage::Foreign, "member/backend", "snapshot"),
        (&source, &backend, Damage::Empty, "member/backend/data.mdb was cut off", "snapshot"),
        (&source, &backend, Damage::Half, "member/backend/data.mdb was cut off", "snapshot"),
        (&source, &backend, Damage::Truncate(100), "member/backend/data.mdb was cut off", "snapshot"),
        (&source, &backend, Damage::Truncate(5_000), "member/backend/data.mdb was cut off", "snapshot"),
        (&source, &log, Damage::FlipBit(1), ".wal", "snapshot"),
        (&source, &log, Damage::Foreign, ".wal", "snapshot"),
        (&source, &log, Damage::Empty, "wal", "snapshot"),
        (&source, &log, UNKNOWN_RECORD, ".wal", "snapshot"),
        (&source, &backend, NEWER_OWN_STORAGE, "member/backend", "newer"),
        (&source, &backend, NEWER_OWN_CLUSTER, "member/backend", "newer"),
        (&exported, &log, UNKNOWN_RECORD, ".wal", "snapshot"),
        (&exported, &database, NEWER_STORAGE, "snap/db", "downgrade"),
        (&exported, &database, NEWER_CLUSTER, "snap/db", "newer"),
        (&exported, &database, Damage::Empty, "snap/db", "snapshot"),
        (&exported, &database, Damage::Half, "snap/db", "snapshot"),
        (&exported, &database, Damage::Foreign, "snap/db", "snapshot"),
        (&exported, &log, Damage::FlipBit(1), ".wal", "snapshot"),
        (&exported, &log, Damage::Empty, "wal", "snapshot"),
    ];
    let mut failures = Vec::new();
    for (number, (folder, find, damage, file, advice)) in cases.iter().enumerate() {
        let mut new_member = Member::prepare(&server, &[]);
        let data = new_member.folder().join("data");
        copy_folder(folder, &data);
        damage.apply(&find(&data));
        let before = tree(&data).expect("the folder can be read");
        let Err(error) = new_member.restart() else {
            failures.push(format!("{number} {file} {damage:?}: the server started"));
            continue;
        };
        let log = new_member.log();
        let fatal = log.lines().rev().find(|line| line.contains(r#""level":"fatal""#)).unwrap_or(&error);
        if !fatal.contains(file) || !fatal.contains(advice) {
            failures.push(format!("{number} {file} {damage:?}: {fatal}"));
        }
        if tree(&data).expect("the folder can be read") != before {
            failures.push(format!("{number} {file} {damage:?}: files changed"));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

/// The log holds the same data as a `.snap` file, so the server starts without a damaged one, keeps it under another
/// name, and logs that.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "long"]
async fn server_sets_a_damaged_snap_file_aside() {
    let server = tools::server_under_test();
    let (member, _) = stopped_member_with(&server, "--snapshot-count=100").await;
    let source = member.folder().join("data");
    let exported = member.folder().join("etcd");
    crate::support::succeed(kvorumutl(), &["export", "--data-dir", text(&source), "--to", text(&exported)]);
    let newest_snap_file = |data: &Path| {
        let mut names: Vec<PathBuf> = fs::read_dir(data.join("member/snap"))
            .expect("a folder")
            .flatten()
            .map(|entry| entry.path())
            .filter(|path| text(path).ends_with(".snap"))
            .collect();
        names.sort();
        names.pop().expect("the member must have a .snap file")
    };
    let mut expected = None;
    for folder in [&source, &exported] {
        for damage in [Damage::Empty, Damage::Half, Damage::Foreign, Damage::FlipBit(500), Damage::FlipBit(10)] {
            let case = format!("{} {damage:?}", folder.display());
            let mut new_member = Member::prepare(&server, &[]);
            let data = new_member.folder().join("data");
            copy_folder(folder, &data);
            let path = newest_snap_file(&data);
            damage.apply(&path);
            let damaged = fs::read(&path).expect("it was just written");
            new_member.restart().unwrap_or_else(|error| panic!("{case}: {error}"));
            let state = crate::support::state(&new_member).await;
            assert_eq!(*expected.get_or_insert(state.clone()), state, "{case}");
            let log = new_member.log();
            let warning =
                log.lines().find(|line| line.contains(&format!("{}.broken", text(&path)))).unwrap_or_default();
            assert!(warning.contains("may be removed"), "{case}: {log}");
            let aside = format!("{}.broken", text(&path));
            assert!(
                fs::read(aside).is_ok_and(|aside| aside == damaged),
                "{case}: the damaged file must be kept unchanged"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn kvorumutl_names_damaged_files() {
    let server = tools::server_under_test();
    let (member, file) = stopped_member(&server).await;
    let folder = Folder::new();
    let bad = folder.path().join("bad.db");
    let mut failures = Vec::new();
    for damage in [Damage::Empty, Damage::Half, Damage::Foreign, Damage::FlipBit(500)] {
        fs::copy(&file, &bad).expect("the file can be copied");
        damage.apply(&bad);
        let before = tree(folder.path()).expect("the folder can be read");
        let target = folder.path().join("target");
        let cases: &[&[&str]] = &[
            &["snapshot", "status", text(&bad)],
            &["hashkv", text(&bad)],
            &["snapshot", "restore", text(&bad), "--data-dir", text(&target)],
            &["snapshot", "restore", text(&bad), "--data-dir", text(&target), "--skip-hash-check"],
        ];
        for arguments in cases {
            let output = run(kvorumutl(), arguments);
            let stderr = String::from_utf8_lossy(&output.stderr);
            // Without the checksum, a changed bit in a value is not detected.
            let is_undetected = matches!(damage, Damage::FlipBit(_)) && arguments.contains(&"hashkv");
            let skips_checksum = matches!(damage, Damage::FlipBit(_)) && arguments.contains(&"--skip-hash-check");
            if output.status.success() && (is_undetected || skips_checksum) {
                fs::remove_dir_all(&target).ok();
                continue;
            }
            if output.status.code() != Some(1) || !stderr.contains("bad.db") {
                failures.push(format!("{damage:?} {arguments:?}: {output:?}"));
            }
        }
        if tree(folder.path()).expect("the folder can be read") != before {
            failures.push(format!("{damage:?}: files changed"));
        }
    }
    let data = member.folder().join("data");
    let target = folder.path().join("target");
    let backend = data.join("member/backend/data.mdb");
    let log = file_with_suffix(&data.join("member/wal"), ".wal");
    let export: &[&str] = &["export", "--data-dir", text(&data), "--to", text(&target)];
    let defrag: &[&str] = &["defrag", "--data-dir", text(&data)];
    let migrate: &[&str] = &["migrate", "--data-dir", text(&data), "--target-version", "3.6"];
    let backend_commands: &[&[&str]] = &[export, defrag, migrate];
    let cases: &[(&Path, Damage, &[&[&str]], &str)] = &[
        (&backend, Damage::Foreign, backend_commands, "member/backend"),
        (&backend, Damage::Empty, backend_commands, "restore a snapshot"),
        (&backend, Damage::Half, backend_commands, "member/backend/data.mdb was cut off"),
        (&log, Damage::FlipBit(1), &[export], ".wal"),
    ];
    for (path, damage, commands, expected) in cases {
        let original = fs::read(path).expect("the file must exist");
        damage.apply(path);
        let before = tree(&data).expect("the folder can be read");
        for arguments in *commands {
            let output = run(kvorumutl(), arguments);
            let stderr = String::from_utf8_lossy(&output.stderr);
            if output.status.code() != Some(1) || !stderr.contains(expected) || target.exists() {
                failures.push(format!("{} {damage:?} {arguments:?}: {output:?}", path.display()));
            }
        }
        if tree(&data).expect("the folder can be read") != before {
            failures.push(format!("{} {damage:?}: files changed", path.display()));
        }
        fs::write(path, original).expect("the file can be written");
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn a_compressed_snapshot_is_recognized_by_its_contents() {
    let folder = Folder::new();
    let file = folder.join("backup.db");
    let target = folder.join("target");
    let tar = [&[b'n'; 257][..], b"ustar"].concat();
    let formats: [(&[u8], &str); 9] = [
        (b"\x1f\x8b\x08", "compressed with gzip: unpack it first, with `gzip -dc"),
        (b"\x28\xb5\x2f\xfd", "compressed with zstd"),
        (b"\xfd7zXZ\0", "compressed with xz"),
        (b"\x50\x2a\x4d\x18", "compressed with pzstd"),
        (b"\x5d\0\0\x80", "compressed with lzma"),
        (b"BZh9", "compressed with bzip2"),
        (b"\x04\x22\x4d\x18", "compressed with lz4"),
        (b"PK\x03\x04", "zip archive"),
        (&tar, "tar archive"),
    ];
    let restore = ["snapshot", "restore", text(&file), "--data-dir", text(&target), "--skip-hash-check"];
    for (signature, expected) in formats {
        fs::write(&file, [signature, &[7; 1000]].concat()).expect("the file can be written");
        for arguments in [&restore, &restore[..5], &["snapshot", "status", text(&file)], &["hashkv", text(&file)]] {
            let output = run(kvorumutl(), arguments);
            let stderr = String::from_utf8_lossy(&output.stderr);
            assert!(output.status.code() == Some(1) && stderr.contains(expected), "{arguments:?}: {stderr}");
            assert!(!target.exists() && !stderr.contains("skip-hash-check"), "{stderr}");
        }
    }
}

#[test]
fn a_pipe_is_refused_with_the_advice_to_use_a_file() {
    let folder = Folder::new();
    let named = folder.join("pipe");
    let target = folder.join("target");
    tools::run(std::process::Command::new("mkfifo").arg(&named)).expect("a named pipe");
    for pipe in ["/dev/stdin", "-", text(&named)] {
        let restore = ["snapshot", "restore", pipe, "--data-dir", text(&target), "--skip-hash-check"];
        for arguments in [&restore, &restore[..5], &["snapshot", "status", pipe], &["hashkv", pipe]] {
            let mut command = kvorum_testkit::command::kvorumutl();
            let output = command.args(arguments).stdin(std::process::Stdio::piped()).output().expect("the tool runs");
            let stderr = String::from_utf8_lossy(&output.stderr);
            assert!(output.status.code() == Some(1) && stderr.contains("to a file first"), "{arguments:?}: {stderr}");
            assert!(!target.exists() && !stderr.contains("skip-hash-check"), "{stderr}");
        }
    }
}
