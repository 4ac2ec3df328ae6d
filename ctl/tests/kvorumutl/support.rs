//! Fills members with data, reads their state over gRPC for comparison, and runs tools.

use std::path::Path;
use std::process::Output;

use kvorum_api::etcdserverpb as pb;
use kvorum_api::mvccpb::KeyValue;
use kvorum_testkit::process::Member;
use pb::kv_client::KvClient;
use tonic::transport::Channel;

pub fn kv(member: &Member) -> KvClient<Channel> {
    member.client().kv()
}

/// Everything that must survive a migration or a restore.
#[derive(Clone, Debug, PartialEq)]
pub struct State {
    pub keys: Vec<KeyValue>,
    pub revision: i64,
    /// Hash, hash revision, and compact revision.
    pub hash: (u32, i64, i64),
    /// Id, granted TTL, and number of keys.
    pub leases: Vec<(i64, i64, usize)>,
    pub alarms: Vec<pb::AlarmMember>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Identity {
    pub cluster_id: u64,
    pub member_id: u64,
    pub members: Vec<pb::Member>,
}

/// Creates overwritten, deleted, compacted and leased keys, values longer than a page, and an alarm.
pub async fn fill(member: &Member) {
    member.client().fill(300, 200, 60, 150).await;
    let alarm = pb::AlarmRequest {
        action: pb::alarm_request::AlarmAction::Activate as i32,
        member_id: 0xabcd,
        alarm: pb::AlarmType::Nospace as i32,
    };
    member.client().maintenance().alarm(alarm).await.expect("an alarm is raised");
}

/// Clears the alarm that [`fill`] raised, because it blocks puts.
pub async fn disarm(member: &Member) {
    let alarm = pb::AlarmRequest {
        action: pb::alarm_request::AlarmAction::Deactivate as i32,
        member_id: 0xabcd,
        alarm: pb::AlarmType::Nospace as i32,
    };
    member.client().maintenance().alarm(alarm).await.expect("an alarm is cleared");
}

pub async fn state(member: &Member) -> State {
    let all = pb::RangeRequest { key: vec![0].into(), range_end: vec![0].into(), ..Default::default() };
    let keys = kv(member).range(all).await.expect("all keys").into_inner();
    let mut maintenance = member.client().maintenance();
    let hash = maintenance.hash_kv(pb::HashKvRequest { revision: 0 }).await.expect("a hash").into_inner();
    let mut client = member.client().lease();
    let listed = client.lease_leases(pb::LeaseLeasesRequest {}).await.expect("leases").into_inner();
    let mut leases = Vec::new();
    for pb::LeaseStatus { id } in listed.leases {
        let request = pb::LeaseTimeToLiveRequest { id, keys: true };
        let lease = client.lease_time_to_live(request).await.expect("a lease").into_inner();
        leases.push((id, lease.granted_ttl, lease.keys.len()));
    }
    leases.sort_unstable();
    let get_alarms = pb::AlarmRequest { action: pb::alarm_request::AlarmAction::Get as i32, ..Default::default() };
    State {
        revision: keys.header.expect("a header").revision,
        keys: keys.kvs,
        hash: (hash.hash, hash.hash_revision, hash.compact_revision),
        leases,
        alarms: maintenance.alarm(get_alarms).await.expect("alarms").into_inner().alarms,
    }
}

pub async fn identity(member: &Member) -> Identity {
    let mut client = member.client().cluster();
    let list = client.member_list(pb::MemberListRequest { linearizable: true }).await;
    let listed = list.expect("members").into_inner();
    let header = listed.header.expect("a header");
    Identity { cluster_id: header.cluster_id, member_id: header.member_id, members: listed.members }
}

pub async fn term(member: &Member) -> u64 {
    member.client().status().await.raft_term
}

/// Saves a snapshot as `etcdctl snapshot save` does.
pub async fn save(member: &Member, path: &Path) {
    let snapshot = member.client().maintenance().snapshot(pb::SnapshotRequest {}).await;
    let mut stream = snapshot.expect("a snapshot").into_inner();
    let mut contents = Vec::new();
    while let Some(piece) = stream.message().await.expect("the snapshot stream must not fail") {
        contents.extend_from_slice(&piece.blob);
    }
    std::fs::write(path, contents).expect("the file can be written");
}

pub fn run(tool: &Path, arguments: &[&str]) -> Output {
    kvorum_testkit::command::of(tool).args(arguments).output().expect("the tool runs")
}

pub fn kvorumutl() -> &'static Path {
    Path::new(env!("CARGO_BIN_EXE_kvorumutl"))
}

/// Runs a tool that must succeed. Returns its standard error.
pub fn succeed(tool: &Path, arguments: &[&str]) -> String {
    let output = run(tool, arguments);
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(output.status.success(), "{tool:?} {arguments:?}: {stderr}");
    stderr
}

pub fn text(path: &Path) -> &str {
    path.to_str().expect("the path is UTF-8")
}

/// Only the owner may access a member's files and folders, whatever created them (CVE-2020-15113).
pub fn check_private(path: &Path) {
    use std::os::unix::fs::PermissionsExt;
    let metadata = std::fs::metadata(path).expect("the path must exist");
    let mode = metadata.permissions().mode() & 0o777;
    assert_eq!(mode, if metadata.is_dir() { 0o700 } else { 0o600 }, "{}", path.display());
    if metadata.is_dir() {
        for entry in std::fs::read_dir(path).expect("a folder") {
            check_private(&entry.expect("an entry").path());
        }
    }
}
