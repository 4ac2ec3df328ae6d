//! Opens what [`store`](super::store()) has written into a folder with other programs, and asserts that nothing is
//! missing.

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;

use flate2::read::GzDecoder;
use kvorum_api::etcdserverpb as pb;
use kvorum_api::etcdserverpb::alarm_request::AlarmAction;
use kvorum_api::etcdserverpb::kv_client::KvClient;
use kvorum_api::etcdserverpb::maintenance_client::MaintenanceClient;
use kvorum_testkit::client::{key_range, put};
use kvorum_testkit::process::Member;
use kvorum_testkit::{Folder, tools};
use serde_json::Value;

use super::contents::{self, Session, answer, log_in};
use super::{
    ARCHIVES, AUDIT_CONTENTS, AUDIT_FILE, DIRECTORY_CONTENTS, ENCRYPTED_ARCHIVE, FILES, PLAIN_ARCHIVE, SNAPSHOT,
    SNAPSHOT_CONTENTS, archive_key,
};
use crate::programs::Programs;

/// A member that has not started yet, on a copy of the stored data directory.
pub fn member_on_directory(stored: &Path, server: &Path) -> Member {
    prepare(unpack(&stored.join(FILES)), server).0
}

/// The data directory is whole, the member takes writes, and continues and searches its audit file.
pub async fn assert_directory_opens(stored: &Path, server: &Path) {
    let mut member = member_on_directory(stored, server);
    let audit_file = member.folder().join(AUDIT_FILE);
    let audited = fs::read_to_string(&audit_file).ok();
    // The first start applies the end of the log, the second finds it in the database.
    member.restart().expect("the member starts");
    assert_described(&contents::of_directory(&member).await, &stored.join(DIRECTORY_CONTENTS));
    member.stop();
    member.restart().expect("the member starts again");
    assert_described(&contents::of_directory(&member).await, &stored.join(DIRECTORY_CONTENTS));
    assert_eq!(audited.is_some(), stored.join(AUDIT_CONTENTS).exists());
    if audited.is_some() {
        assert_described(&contents::of_audit_file(&member).await, &stored.join(AUDIT_CONTENTS));
    }
    let revision = assert_writing_continues(&mut member).await;
    member.stop();
    let Some(before) = audited else { return };
    let after = fs::read_to_string(&audit_file).expect("the audit file exists");
    assert!(after.starts_with(&before), "the lines of the release are kept:\n{after}");
    let lines: Vec<Value> = after.lines().map(|line| serde_json::from_str(line).expect("a line is JSON")).collect();
    let indexes: Vec<u64> = lines.iter().filter_map(|line| line["index"].as_u64()).collect();
    assert!(indexes.iter().copied().eq(1..=indexes.len() as u64), "each entry has one line:\n{after}");
    assert!(lines.iter().any(|line| line["revision"] == revision && line["user"] == "writer"), "{after}");
}

/// The snapshot restores to a whole store, which takes writes.
pub async fn assert_snapshot_restores(stored: &Path, programs: &Programs) {
    assert_restores(stored, programs, &unpack(&stored.join(FILES)), &[SNAPSHOT]).await;
}

/// The database serves as a backup. With the log it gives the last revision. Alone it holds as much as the snapshot,
/// which shows that only the log has the rest.
pub async fn assert_database_restores(stored: &Path, programs: &Programs) {
    let files = unpack(&stored.join(FILES));
    let arguments = ["data/member/snap/db", "--skip-hash-check"];
    let with_log = contents::of_snapshot(&restore(programs, &files, &arguments)).await;
    let whole = fs::read_to_string(stored.join(DIRECTORY_CONTENTS)).expect("the description exists");
    assert!(whole.contains(&with_log), "{with_log}\nis no part of\n{whole}");
    fs::remove_dir_all(files.join("data/member/wal")).expect("the log exists");
    assert_restores(stored, programs, &files, &arguments).await;
}

/// Both archives pass `verify`, and restore to what the member held at their ends.
pub async fn assert_archives_restore(stored: &Path, programs: &Programs) {
    let archives = unpack(&stored.join(ARCHIVES));
    let identity = format!("--archive-identity={}", archive_key().display());
    let verify = |arguments: &[&str]| {
        tools::run(Command::new(&programs.utl).current_dir(&archives).args(["archive", "verify"]).args(arguments))
    };
    verify(&["--archive", ENCRYPTED_ARCHIVE]).expect_err("the archive is encrypted");
    for (archive, description) in [
        (&["--archive", PLAIN_ARCHIVE][..], SNAPSHOT_CONTENTS),
        (&["--archive", ENCRYPTED_ARCHIVE, &identity], DIRECTORY_CONTENTS),
    ] {
        verify(archive).expect("the archive is verified");
        let mut member = restore(programs, &archives, &[archive, &["--at=latest", "--keep-revisions"]].concat());
        let described = fs::read_to_string(stored.join(description)).expect("the description exists");
        let expected: Vec<&str> = described.lines().skip_while(|line| line.starts_with("member ")).collect();
        assert_eq!(Vec::from_iter(contents::of_snapshot(&member).await.lines()), expected);
        assert_writing_continues(&mut member).await;
    }
}

async fn assert_restores(stored: &Path, programs: &Programs, files: &Folder, arguments: &[&str]) {
    let mut member = restore(programs, files, arguments);
    assert_described(&contents::of_snapshot(&member).await, &stored.join(SNAPSHOT_CONTENTS));
    assert_writing_continues(&mut member).await;
}

fn restore(programs: &Programs, files: &Folder, arguments: &[&str]) -> Member {
    let mut member = Member::prepare(&programs.server, &[]);
    let mut restore = Command::new(&programs.utl);
    // Unlike `--keep-revisions`, this flag keeps the revisions of a snapshot file in every release.
    restore.current_dir(files).args(["snapshot", "restore", "--bump-revision=0"]).args(arguments);
    restore.args(["--data-dir", &member.folder().file("data"), "--initial-advertise-peer-urls", member.peer_url()]);
    tools::run(restore.arg(format!("--initial-cluster=default={}", member.peer_url()))).expect("it is restored");
    member.restart().expect("the restored member starts");
    member
}

/// Puts a key, which must get the next revision and survive a crash. Returns that revision.
async fn assert_writing_continues(member: &mut Member) -> i64 {
    let root = log_in(member, "root").await;
    let (_, last) = contents::revisions(&root).await;
    set_alarm(&root, AlarmAction::Deactivate).await;
    answer(KvClient::new(log_in(member, "writer").await).put(put("app/0", "continued")).await);
    member.kill();
    member.restart().expect("the member starts after a crash");
    let found = answer(KvClient::new(log_in(member, "writer").await).range(key_range("app/0")).await).kvs.remove(0);
    assert_eq!((&found.value[..], found.mod_revision, found.version), (&b"continued"[..], last + 1, 3));
    found.mod_revision
}

fn assert_described(found: &str, description: &Path) {
    let expected = fs::read_to_string(description).expect("the description exists");
    let first = expected.lines().zip(found.lines()).find(|(expected, found)| expected != found);
    assert!(found == expected, "{}: expected and found {first:#?} in\n{found}", description.display());
}

fn unpack(packed: &Path) -> Folder {
    let folder = Folder::new();
    let packed = File::open(packed).expect("the packed files exist");
    tar::Archive::new(GzDecoder::new(packed)).unpack(&folder).expect("the packed files are whole");
    folder
}

/// A member for the files in a folder, and its flags. It writes an audit file if there is one.
pub(super) fn prepare(folder: Folder, server: &Path) -> (Member, Vec<String>) {
    let audit = folder.join(AUDIT_FILE).exists().then(|| format!("--audit-log={}", folder.file(AUDIT_FILE)));
    let flags: Vec<String> = ["--bcrypt-cost=4".to_owned()].into_iter().chain(audit).collect();
    let mut member = Member::prepare_in(folder, server, &[]);
    member.set_flags(flags.clone());
    (member, flags)
}

/// The alarm is that of a member that does not exist, so it has the same name in a restored cluster.
pub(super) async fn set_alarm(root: &Session, action: AlarmAction) {
    let request = pb::AlarmRequest { action: action.into(), member_id: 0xa1a, alarm: pb::AlarmType::Nospace.into() };
    answer(MaintenanceClient::new(root.clone()).alarm(request).await);
}
