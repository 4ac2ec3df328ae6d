//! The fields and traits of the requests and responses that programs build and take apart.

use std::fmt::{Debug, Display, LowerHex};
use std::hash::Hash;
use std::num::ParseIntError;
use std::str::FromStr;

use bytes::Bytes;
use kvorum_client::diagnostics::*;
use kvorum_client::response::*;

#[test]
fn ids_are_hexadecimal() {
    assert_eq!(("1f".parse(), "1f".parse()), (Ok(LeaseId(31)), Ok(MemberId(31))));
}

variants! {
    AlarmType { None, Nospace, Corrupt }
    Period { Minute, Hour }
    Severity { Notice, Warning, Critical }
    Stage { Reply, Turn, Disk, Replication, Apply, Confirmation, Reader, Client, Login }
}

type Head = Option<ResponseHeader>;

fields! {
    AlarmMember { member_id: u64, alarm: i32 }
    AlarmResponse { header: Head, alarms: Vec<AlarmMember> }
    AuthDisableResponse { header: Head }
    AuthEnableResponse { header: Head }
    AuthRoleAddResponse { header: Head }
    AuthRoleDeleteResponse { header: Head }
    AuthRoleGetResponse { header: Head, perm: Vec<_> }
    AuthRoleGrantPermissionResponse { header: Head }
    AuthRoleListResponse { header: Head, roles: Vec<String> }
    AuthRoleRevokePermissionResponse { header: Head }
    AuthStatusResponse { header: Head, enabled: bool, auth_revision: u64 }
    AuthUserAddResponse { header: Head }
    AuthUserChangePasswordResponse { header: Head }
    AuthUserDeleteResponse { header: Head }
    AuthUserGetResponse { header: Head, roles: Vec<String> }
    AuthUserGrantRoleResponse { header: Head }
    AuthUserListResponse { header: Head, users: Vec<String> }
    AuthUserRevokeRoleResponse { header: Head }
    AuthenticateResponse { header: Head, token: String }
    CompactResponse { header: Head }
    DefragmentResponse { header: Head }
    DeleteResponse { header: Head, deleted: i64, prev_kvs: Vec<KeyValue> }
    DowngradeResponse { header: Head, version: String }
    GetResponse { header: Head, kvs: Vec<KeyValue>, more: bool, count: i64 }
    HashKvResponse { header: Head, hash: u32, compact_revision: i64, hash_revision: i64 }
    HashResponse { header: Head, hash: u32 }
    LeaseGrantResponse { header: Head, id: i64, ttl: i64, error: String }
    LeaseKeepAliveResponse { header: Head, id: i64, ttl: i64 }
    LeaseLeasesResponse { header: Head, leases: Vec<_> }
    LeaseRevokeResponse { header: Head }
    LeaseTimeToLiveResponse { header: Head, id: i64, ttl: i64, granted_ttl: i64, keys: Vec<Bytes> }
    Member { id: u64, name: String, peer_urls: Vec<String>, client_urls: Vec<String>, is_learner: bool }
    MemberAddResponse { header: Head, member: Option<Member>, members: Vec<Member> }
    MemberListResponse { header: Head, members: Vec<Member> }
    MemberPromoteResponse { header: Head, members: Vec<Member> }
    MemberRemoveResponse { header: Head, members: Vec<Member> }
    MemberUpdateResponse { header: Head, members: Vec<Member> }
    MoveLeaderResponse { header: Head }
    PutResponse { header: Head, prev_kv: Option<KeyValue> }
    ResponseHeader { cluster_id: u64, member_id: u64, revision: i64, raft_term: u64 }
    StatusResponse { header: Head, version: String, db_size: i64, leader: u64, raft_index: u64, raft_term: u64,
        raft_applied_index: u64, errors: Vec<String>, db_size_in_use: i64, is_learner: bool, storage_version: String,
        db_size_quota: i64, downgrade_info: Option<_> }
    Event { r#type: i32, kv: Option<KeyValue>, prev_kv: Option<KeyValue> }
    KeyValue { key: Bytes, create_revision: i64, mod_revision: i64, version: i64, value: Bytes, lease: i64 }
}

fields! {
    ActivityRequest { period: i32, limit: u32, only_this_member: bool, accept_recent: bool }
    ActivityResponse { header: Head, members: Vec<MemberActivity> }
    DiagnoseRequest { accept_recent: bool }
    DiagnoseResponse { header: Head, findings: Vec<Finding>, summary: String, slow_requests: Vec<SlowRequest> }
    Finding { severity: i32, cause: String, summary: String, advice: String, member_id: u64 }
    Interval { ended_milliseconds: i64, milliseconds: u32, calls: u64, failures: u64, received_bytes: u64,
        sent_bytes: u64, slowest_microseconds: u64, stages: Vec<StageTime> }
    LaggingWatcher { client: String, user: String, key: Bytes, range_end: Bytes, behind: i64 }
    MemberActivity { member_id: u64, member_name: String, unavailable: String, version: String, is_learner: bool,
        leader: u64, revision: i64, commit_index: u64, applied_index: u64, db_size: i64, db_size_in_use: i64,
        db_size_quota: i64, uptime_seconds: u64, connections: u64, watchers: u64, leases: u64, intervals: Vec<Interval>,
        prefixes: Vec<Usage>, users: Vec<Usage>, clients: Vec<Usage>, methods: Vec<Usage>,
        lagging_watchers: Vec<LaggingWatcher>, condition: Option<_>, links: Vec<_>, alarms: Vec<AlarmMember>,
        has_no_diagnostics: bool, keys: Vec<Usage> }
    SlowRequest { member_id: u64, ended_milliseconds: i64, microseconds: u64, method: String, user: String,
        client: String, content: String, received_bytes: u64, sent_bytes: u64, error: String, stages: Vec<StageTime>,
        reason: String, keys: u64 }
    SlowRequestsRequest { limit: u32, only_this_member: bool, age_seconds_max: u32, accept_recent: bool }
    SlowRequestsResponse { header: Head, requests: Vec<SlowRequest> }
    StageTime { stage: i32, microseconds: u64 }
    Usage { name: String, calls: u64, received_bytes: u64, sent_bytes: u64, microseconds: u64 }
    Contact { member_id: u64, failure: String, failing_milliseconds: u64, disconnections: u32, probes: u32,
        delayed_probes: u32 }
    ExamineResponse { header: Option<ResponseHeader>, findings: Vec<Finding>, summary: String,
        slow_requests: Vec<SlowRequest>, checked: Vec<String>, not_checked: Vec<String>, members: Vec<MemberView> }
    MemberView { member_id: u64, name: String, is_learner: bool, client_urls: Vec<String>, unavailable: String,
        has_no_diagnostics: bool, leader: u64, term: u64, contacts: Vec<Contact> }
}

implemented! {
    [Copy + Debug + Default + Display + Hash + Ord + Send + Sync] LeaseId, MemberId;
    [FromStr<Err = ParseIntError> + LowerHex] LeaseId, MemberId;
    [Clone + Debug + Default + PartialEq + Send + Sync] ActivityRequest, ActivityResponse, Contact, DiagnoseRequest,
        DiagnoseResponse, ExamineResponse, Finding, Interval, LaggingWatcher, MemberActivity, MemberView, SlowRequest,
        SlowRequestsRequest, SlowRequestsResponse, StageTime, Usage;
    [Header + Clone + Debug + Default + PartialEq + Send + Sync] AlarmResponse, AuthDisableResponse, AuthEnableResponse,
        AuthRoleAddResponse, AuthRoleDeleteResponse, AuthRoleGetResponse, AuthRoleGrantPermissionResponse,
        AuthRoleListResponse, AuthRoleRevokePermissionResponse, AuthStatusResponse, AuthUserAddResponse,
        AuthUserChangePasswordResponse, AuthUserDeleteResponse, AuthUserGetResponse, AuthUserGrantRoleResponse,
        AuthUserListResponse, AuthUserRevokeRoleResponse, AuthenticateResponse, CompactResponse, DefragmentResponse,
        DeleteResponse, DowngradeResponse, GetResponse, HashKvResponse, HashResponse, LeaseGrantResponse,
        LeaseKeepAliveResponse, LeaseLeasesResponse, LeaseRevokeResponse, LeaseTimeToLiveResponse, MemberAddResponse,
        MemberListResponse, MemberPromoteResponse, MemberRemoveResponse, MemberUpdateResponse, MoveLeaderResponse,
        PutResponse, StatusResponse;
}
