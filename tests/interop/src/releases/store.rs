//! Lets a release store something of every kind, and packs its files.

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;

use flate2::Compression;
use flate2::write::GzEncoder;
use kvorum_api::authpb::permission::Type::{Read, Readwrite};
use kvorum_api::authpb::{Permission, UserAddOptions};
use kvorum_api::etcdserverpb as pb;
use kvorum_testkit::client::put;
use kvorum_testkit::process::Member;
use kvorum_testkit::wait::eventually;
use kvorum_testkit::{Folder, tools};
use pb::alarm_request::AlarmAction;
use pb::auth_client::AuthClient;
use pb::kv_client::KvClient;
use pb::lease_client::LeaseClient;
use pb::maintenance_client::MaintenanceClient;
use pb::request_op::Request::{RequestDeleteRange, RequestPut};

use super::check::{prepare, set_alarm};
use super::contents::{self, Session, answer, log_in, password};
use super::{
    ARCHIVE_RECIPIENT, ARCHIVES, AUDIT_CONTENTS, AUDIT_FILE, DIRECTORY_CONTENTS, ENCRYPTED_ARCHIVE, FILES,
    PLAIN_ARCHIVE, SNAPSHOT, SNAPSHOT_CONTENTS,
};
use crate::http;
use crate::programs::Programs;

/// Several snapshot files, and several segments of the log.
const SMALL_FILES: [&str; 2] = ["--snapshot-count=20", "--wal-segment-bytes=16384"];

/// The database receives nothing more.
const NO_COMMITS: [&str; 1] = ["--backend-batch-interval=1h"];

/// The first release cannot store a name that is longer than LMDB's keys.
const LONG_NAME_BYTES: usize = 3_000;

/// Writes the packed files and the descriptions of their contents into `target`.
///
/// # Panics
/// If a step fails.
pub async fn store(programs: &Programs, target: &Path) {
    let help = tools::run(Command::new(&programs.server).arg("--help")).expect("the server runs");
    let is_first_release = !help.contains("--audit-log");
    let archives = help.contains("--archive").then(Folder::new);
    let folder = Folder::new();
    if !is_first_release {
        fs::write(folder.join(AUDIT_FILE), "").expect("the folder is writable");
    }
    let (mut member, flags) = prepare(folder, &programs.server);
    let start = async |member: &mut Member, more: &[&str], archive: &[String]| {
        member.set_flags(flags.iter().chain(archive).cloned().chain(more.iter().map(ToString::to_string)).collect());
        member.restart().expect("the member starts");
        // What follows is archived as changes, and no full copy commits it to the database.
        eventually(|| archive.is_empty() || has_archived(member)).await;
    };
    let describe = |name, text| fs::write(target.join(name), text).expect("the target is writable");
    fs::create_dir_all(target).expect("the target is writable");

    let archive_flag = |name| archives.as_ref().map(|archives| format!("--archive={}", archives.file(name)));
    let plain = Vec::from_iter(archive_flag(PLAIN_ARCHIVE));
    let recipient = format!("--archive-recipient={ARCHIVE_RECIPIENT}");
    let encrypted = archive_flag(ENCRYPTED_ARCHIVE).map_or(Vec::new(), |archive| vec![archive, recipient]);

    start(&mut member, &SMALL_FILES, &plain).await;
    add_members(&member).await;
    add_accounts(&member, if is_first_release { 100 } else { LONG_NAME_BYTES }).await;
    write_history(&member).await;
    member.stop();

    start(&mut member, &NO_COMMITS, &encrypted).await;
    describe(SNAPSHOT_CONTENTS, contents::of_snapshot(&member).await);
    let mut save = Command::new(&programs.ctl);
    save.args(["--endpoints", member.url(), "--user=root", "--password", &password("root"), "snapshot", "save"]);
    tools::run(save.arg(member.folder().join(SNAPSHOT)).env_clear()).expect("a snapshot is saved");
    let acknowledged = write_log_tail(&member).await;
    member.kill();
    pack(member.folder(), &["data", SNAPSHOT, AUDIT_FILE], &target.join(FILES)).expect("the target is writable");

    start(&mut member, &[], &encrypted).await;
    assert_eq!(contents::revisions(&log_in(&member, "root").await).await.1, acknowledged);
    describe(DIRECTORY_CONTENTS, contents::of_directory(&member).await);
    member.stop();
    if let Some(archives) = &archives {
        pack(archives, &[PLAIN_ARCHIVE, ENCRYPTED_ARCHIVE], &target.join(ARCHIVES)).expect("the target is writable");
    }
    if !is_first_release {
        start(&mut member, &[], &[]).await;
        describe(AUDIT_CONTENTS, contents::of_audit_file(&member).await);
    }
}

fn has_archived(member: &Member) -> bool {
    let (_, metrics) = http::get(member.url(), "/metrics");
    metrics.lines().any(|line| line.strip_prefix("kvorum_archive_revision ").is_some_and(|revision| revision != "0"))
}

/// Leaves a removed member and a learner. Whoever opens the data calls the learner, so its port is 0, where nobody
/// listens.
async fn add_members(member: &Member) {
    let mut cluster = member.client().cluster();
    let learner = |url: &str| pb::MemberAddRequest { peer_urls: vec![url.to_owned()], is_learner: true };
    let id = answer(cluster.member_add(learner("http://127.0.0.2:0")).await).member.expect("a member").id;
    answer(cluster.member_remove(pb::MemberRemoveRequest { id }).await);
    answer(cluster.member_add(learner("http://127.0.0.3:0")).await);
}

async fn add_accounts(member: &Member, long_name_bytes: usize) {
    let mut auth = member.client().auth();
    for role in ["root", "app"] {
        answer(auth.role_add(pb::AuthRoleAddRequest { name: role.into() }).await);
    }
    for (kind, key, end) in [(Readwrite, &b"app/"[..], &b"app0"[..]), (Read, b"\0\xff", b"")] {
        let perm = Some(Permission { perm_type: kind.into(), key: key.into(), range_end: end.into() });
        answer(auth.role_grant_permission(pb::AuthRoleGrantPermissionRequest { name: "app".into(), perm }).await);
    }
    for (user, role) in [("root", "root"), ("writer", "app"), ("deleted", "app"), (&"n".repeat(long_name_bytes), "app")]
    {
        answer(auth.user_add(new_user(user)).await);
        answer(auth.user_grant_role(pb::AuthUserGrantRoleRequest { user: user.into(), role: role.into() }).await);
    }
    answer(auth.user_delete(pb::AuthUserDeleteRequest { name: "deleted".into() }).await);
    let options = Some(UserAddOptions { no_password: true });
    answer(auth.user_add(pb::AuthUserAddRequest { name: "certified".into(), options, ..Default::default() }).await);
    answer(auth.auth_enable(pb::AuthEnableRequest {}).await);
}

fn new_user(name: &str) -> pb::AuthUserAddRequest {
    pb::AuthUserAddRequest { name: name.into(), password: password(name), ..Default::default() }
}

async fn write_history(member: &Member) {
    let root = log_in(member, "root").await;
    let mut kv = KvClient::new(root.clone());
    let mut writer = KvClient::new(log_in(member, "writer").await);
    for number in 0..12 {
        answer(writer.put(put(&format!("app/{}", number % 8), format!("value {number}"))).await);
    }
    answer(writer.delete_range(delete("app/6", "app/8")).await);
    let revision = answer(kv.put(put("other", large_value(9_000))).await).header.expect("a header").revision;
    answer(kv.compact(pb::CompactionRequest { revision, physical: true }).await);
    answer(MaintenanceClient::new(root.clone()).defragment(pb::DefragmentRequest {}).await);

    for key in [&b"\0\xff"[..], b"\xff\xfe\n\"", "ключ/键".as_bytes(), &[b'k'; 2_500]] {
        answer(kv.put(pb::PutRequest { key: key.to_vec().into(), ..put("", key) }).await);
    }
    answer(kv.put(put("empty", "")).await);
    answer(kv.put(put("other", large_value(20_000))).await);
    answer(writer.delete_range(delete("app/1", "app/3")).await);
    answer(writer.put(put("app/1", "created again")).await);
    answer(writer.txn(transaction("app/6", "app/3")).await);
    grant(&root, 7, 24, &["leased/a", "leased/b"]).await;
    grant(&root, i64::MAX, 1_000, &[]).await;
    grant(&root, 8, 2, &["leased/revoked"]).await;
    answer(LeaseClient::new(root.clone()).lease_revoke(pb::LeaseRevokeRequest { id: 8 }).await);
    set_alarm(&root, AlarmAction::Activate).await;
}

/// Entries that only the log will have. Returns the last revision.
async fn write_log_tail(member: &Member) -> i64 {
    let root = log_in(member, "root").await;
    let mut kv = KvClient::new(root.clone());
    set_alarm(&root, AlarmAction::Deactivate).await;
    answer(kv.put(put("logged", large_value(5_000))).await);
    grant(&root, 9, 48, &["leased/b", "leased/logged"]).await;
    let last = answer(kv.txn(transaction("app/7", "app/4")).await);
    set_alarm(&root, AlarmAction::Activate).await;
    answer(AuthClient::new(root).user_add(new_user("logged")).await);
    last.header.expect("a header").revision
}

/// Longer than a page, with other bytes on each, and small when packed.
fn large_value(length: usize) -> Vec<u8> {
    (0..=250).cycle().take(length).collect()
}

fn delete(from: &'static str, until: &'static str) -> pb::DeleteRangeRequest {
    pb::DeleteRangeRequest { key: from.into(), range_end: until.into(), prev_kv: false }
}

fn transaction(put_key: &str, deleted_key: &'static str) -> pb::TxnRequest {
    let requests = [RequestPut(put(put_key, "in a transaction")), RequestDeleteRange(delete(deleted_key, ""))];
    let success = requests.map(|request| pb::RequestOp { request: Some(request) }).into();
    pb::TxnRequest { success, ..Default::default() }
}

async fn grant(root: &Session, id: i64, hours: i64, keys: &[&str]) {
    answer(LeaseClient::new(root.clone()).lease_grant(pb::LeaseGrantRequest { id, ttl: hours * 3_600 }).await);
    for key in keys {
        answer(KvClient::new(root.clone()).put(pb::PutRequest { lease: id, ..put(key, "leased") }).await);
    }
}

/// Packs those of these files and folders that exist. The result names no owner and no time.
fn pack(folder: &Path, names: &[&str], packed: &Path) -> std::io::Result<()> {
    let mut builder = tar::Builder::new(GzEncoder::new(File::create(packed)?, Compression::best()));
    builder.mode(tar::HeaderMode::Deterministic);
    builder.sparse(false);
    for name in names {
        let path = folder.join(name);
        if path.is_dir() {
            builder.append_dir_all(name, path)?;
        } else if path.exists() {
            builder.append_path_with_name(path, name)?;
        }
    }
    builder.into_inner()?.finish().map(drop)
}
