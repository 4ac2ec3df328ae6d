//! Users, roles and tokens: who may call what, and how changes affect existing sessions and watches.

use aws_lc_rs::hmac;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use kvorum_api::GrpcMethod;
use kvorum_api::authpb::{Permission, UserAddOptions, permission};
use kvorum_api::kvorumpb;
use kvorum_api::prost::Message;
use kvorum_api::v3electionpb::{CampaignRequest, LeaderKey, LeaderRequest, ProclaimRequest, ResignRequest};
use kvorum_api::v3lockpb::{LockRequest, UnlockRequest};
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::metadata::MetadataValue;
use tonic::{Request, Status};

use super::*;

/// bcrypt's lowest cost, to keep tests fast.
const COST: u64 = 4;

pub(super) fn with_fast_bcrypt(config: &mut Config) {
    config.auth.bcrypt_cost = COST;
}

pub(super) fn with_jwt(config: &mut Config) {
    with_fast_bcrypt(config);
    let key = config.files.data_dir.with_file_name("secret");
    std::fs::write(&key, SECRET).expect("a key");
    config.auth.auth_token = format!("jwt,sign-method=HS256,priv-key={},ttl=5m", key.display());
}

const SECRET: &[u8] = b"a secret that only members know";

/// A validly signed token with these claims.
pub(super) fn signed(claims: &str) -> String {
    let encode = |bytes: &[u8]| URL_SAFE_NO_PAD.encode(bytes);
    let text = format!("{}.{}", encode(br#"{"alg":"HS256","typ":"JWT"}"#), encode(claims.as_bytes()));
    let key = hmac::Key::new(hmac::HMAC_SHA256, SECRET);
    let signature = hmac::sign(&key, text.as_bytes());
    format!("{text}.{}", encode(signature.as_ref()))
}

/// Helpers for users and roles.
pub(super) trait Users {
    async fn login(&self, user: &str) -> Result<String, Status>;
    async fn add_user(&self, user: &str, roles: &[&str]);
    async fn add_role(&self, role: &str, kind: permission::Type, key: &str, range_end: &str);
    /// Adds root, `reader` and `writer` of key `k`, and `wrong` without roles.
    async fn add_test_users(&self);
    async fn enable_auth(&self);
    async fn put_as(&self, token: &str, key: &str) -> Result<(), Status>;
}

impl Users for Client {
    async fn login(&self, user: &str) -> Result<String, Status> {
        let request = pb::AuthenticateRequest { name: user.to_owned(), password: format!("{user}'s") };
        Ok(self.auth().authenticate(request).await?.into_inner().token)
    }

    async fn add_user(&self, user: &str, roles: &[&str]) {
        let name = user.to_owned();
        let password = format!("{user}'s");
        let request = pb::AuthUserAddRequest { name, password, ..Default::default() };
        self.auth().user_add(request).await.expect("a user");
        for role in roles {
            let request = pb::AuthUserGrantRoleRequest { user: user.to_owned(), role: (*role).to_owned() };
            self.auth().user_grant_role(request).await.expect("a role");
        }
    }

    async fn add_role(&self, role: &str, kind: permission::Type, key: &str, range_end: &str) {
        self.auth().role_add(pb::AuthRoleAddRequest { name: role.to_owned() }).await.expect("a role");
        let key = key.as_bytes().to_vec().into();
        let range_end = range_end.as_bytes().to_vec().into();
        let perm = Some(Permission { perm_type: kind as i32, key, range_end });
        let request = pb::AuthRoleGrantPermissionRequest { name: role.to_owned(), perm };
        self.auth().role_grant_permission(request).await.expect("a permission");
    }

    async fn add_test_users(&self) {
        self.add_role("reading", permission::Type::Read, "k", "").await;
        self.add_role("writing", permission::Type::Write, "k", "").await;
        self.add_user("root", &["root"]).await;
        self.add_user("wrong", &[]).await;
        self.add_user("reader", &["reading"]).await;
        self.add_user("writer", &["writing"]).await;
    }

    async fn enable_auth(&self) {
        self.auth().auth_enable(pb::AuthEnableRequest {}).await.expect("root exists");
    }

    async fn put_as(&self, token: &str, key: &str) -> Result<(), Status> {
        self.kv().put(with_token(put(key, "x"), token)).await.map(drop)
    }
}

pub(super) fn with_token<T>(message: T, token: &str) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("token", MetadataValue::try_from(token).expect("a token is text"));
    request
}

/// Sends and receives messages as bytes, so that one function can call every method.
#[derive(Clone, Copy, Default)]
struct Raw;

impl Codec for Raw {
    type Encode = Vec<u8>;
    type Decode = Vec<u8>;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for Raw {
    type Item = Vec<u8>;
    type Error = Status;

    fn encode(&mut self, item: Vec<u8>, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        bytes::BufMut::put_slice(buffer, &item);
        Ok(())
    }
}

impl Decoder for Raw {
    type Item = Vec<u8>;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Vec<u8>>, Status> {
        let length = bytes::Buf::remaining(buffer);
        Ok(Some(bytes::Buf::copy_to_bytes(buffer, length).to_vec()))
    }
}

/// Calls any method and returns its first response.
async fn call(client: &Client, method: GrpcMethod, token: Option<&str>, message: &[u8]) -> Result<Vec<u8>, Status> {
    let mut grpc = tonic::client::Grpc::new(client.channel());
    grpc.ready().await.expect("a connection");
    let path = http::uri::PathAndQuery::from_static(method.path());
    let message = message.to_vec();
    let stream = tokio_stream::iter([message]);
    let request = match token {
        Some(token) => with_token(stream, token),
        None => Request::new(stream),
    };
    let mut answers = grpc.streaming(request, path, Raw).await?.into_inner();
    Ok(answers.message().await?.unwrap_or_default())
}

/// The result of authorization, taken from the error or from a watch's cancel reason.
fn authorization_result(method: GrpcMethod, answer: &Result<Vec<u8>, Status>) -> char {
    let text = match answer {
        Err(status) => status.message().to_owned(),
        Ok(message) if method == GrpcMethod::Watch => {
            pb::WatchResponse::decode(&message[..]).expect("a response").cancel_reason
        }
        Ok(_) => String::new(),
    };
    let ends = |error: kvorum_api::EtcdError| text.ends_with(error.text());
    match () {
        () if ends(kvorum_api::EtcdError::UserEmpty) => 'E',
        () if ends(kvorum_api::EtcdError::InvalidAuthToken) => 'T',
        () if ends(kvorum_api::EtcdError::PermissionDenied) => 'D',
        () if ends(kvorum_api::EtcdError::AuthOldRevision) => 'O',
        () => '.',
    }
}

const ADMIN: &str = "ETTDDDD.";
const ANY_USER: &str = "ETT.....";
const READS: &str = "ETTD.DO.";
const WRITES: &str = "ETTDD.O.";
const ANYBODY: &str = ".TT.....";
const OPEN: &str = "........";

/// Every method with a request, and the authorization result for each caller: without a token, with an invalid token,
/// with an expired one, a user without roles, a reader of `k`, a writer of `k`, the reader with a token of an older
/// auth revision, root. `.` means authorized. No request may change permissions, so each authorized one fails for
/// another reason.
#[rustfmt::skip]
fn matrix() -> Vec<(GrpcMethod, Vec<u8>, &'static str)> {
    use GrpcMethod as M;
    let key = || b"k".to_vec().into();
    let name = |name: &str| name.to_owned();
    let leader = || Some(LeaderKey { key: key(), rev: 1, lease: 7, ..Default::default() });
    let put = || pb::PutRequest { key: key(), ..Default::default() };
    let put_op = |prev_kv| pb::RequestOp {
        request: Some(pb::request_op::Request::RequestPut(pb::PutRequest { prev_kv, ..put() })),
    };
    let range_op = || pb::RequestOp {
        request: Some(pb::request_op::Request::RequestRange(pb::RangeRequest { key: key(), ..Default::default() })),
    };
    let txn = |op| pb::TxnRequest { success: vec![op], ..Default::default() };
    let watch = pb::WatchCreateRequest { key: key(), ..Default::default() };
    let watch = pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(watch)) };
    let alarm = |action: pb::alarm_request::AlarmAction| pb::AlarmRequest {
        action: action as i32,
        ..Default::default()
    };
    vec![
        (M::Range, pb::RangeRequest { key: key(), ..Default::default() }.encode_to_vec(), READS),
        (M::Range, pb::RangeRequest { key: key(), serializable: true, ..Default::default() }.encode_to_vec(), READS),
        (
            M::Range,
            pb::RangeRequest { key: key(), range_end: b"\0".to_vec().into(), ..Default::default() }.encode_to_vec(),
            "ETTDDDO.",
        ),
        (M::RangeStream, pb::RangeRequest { key: key(), ..Default::default() }.encode_to_vec(), READS),
        (M::Watch, watch.encode_to_vec(), READS),
        (M::Put, put().encode_to_vec(), WRITES),
        (M::Put, pb::PutRequest { prev_kv: true, ..put() }.encode_to_vec(), "ETTDDDO."),
        (M::DeleteRange, pb::DeleteRangeRequest { key: key(), ..Default::default() }.encode_to_vec(), WRITES),
        (
            M::DeleteRange,
            pb::DeleteRangeRequest { key: key(), prev_kv: true, ..Default::default() }.encode_to_vec(),
            "ETTDDDO.",
        ),
        (M::Txn, txn(put_op(false)).encode_to_vec(), WRITES),
        (M::Txn, txn(put_op(true)).encode_to_vec(), "ETTDDDO."),
        (M::Txn, txn(range_op()).encode_to_vec(), READS),
        (
            M::Txn,
            txn(pb::RequestOp { request: Some(pb::request_op::Request::RequestTxn(txn(put_op(false)))) })
                .encode_to_vec(),
            WRITES,
        ),
        (M::Compact, pb::CompactionRequest { revision: 1 << 40, physical: false }.encode_to_vec(), ADMIN),
        (M::LeaseGrant, pb::LeaseGrantRequest { ttl: 60, id: 0 }.encode_to_vec(), ANY_USER),
        (M::LeaseTimeToLive, pb::LeaseTimeToLiveRequest { id: 7, keys: true }.encode_to_vec(), READS),
        (M::LeaseTimeToLive, pb::LeaseTimeToLiveRequest { id: 7, keys: false }.encode_to_vec(), ANY_USER),
        (M::LeaseLeases, Vec::new(), READS),
        (M::FirstLeases, Vec::new(), READS),
        (M::FirstLeaseKeys, kvorumpb::FirstLeaseKeysRequest { lease: 7 }.encode_to_vec(), READS),
        (M::LeaseKeepAlive, pb::LeaseKeepAliveRequest { id: 7 }.encode_to_vec(), WRITES),
        (M::LeaseRevoke, pb::LeaseRevokeRequest { id: 7 }.encode_to_vec(), WRITES),
        (M::MemberList, Vec::new(), ANY_USER),
        (M::MemberAdd, Vec::new(), ADMIN),
        (M::MemberRemove, pb::MemberRemoveRequest { id: 1 }.encode_to_vec(), ADMIN),
        (M::MemberUpdate, pb::MemberUpdateRequest { id: 1, ..Default::default() }.encode_to_vec(), ADMIN),
        (M::MemberPromote, pb::MemberPromoteRequest { id: 1 }.encode_to_vec(), ADMIN),
        (M::Alarm, alarm(pb::alarm_request::AlarmAction::Get).encode_to_vec(), ANY_USER),
        (M::Alarm, alarm(pb::alarm_request::AlarmAction::Activate).encode_to_vec(), ADMIN),
        (M::Alarm, alarm(pb::alarm_request::AlarmAction::Deactivate).encode_to_vec(), ADMIN),
        (M::Status, Vec::new(), ANY_USER),
        (M::Defragment, Vec::new(), ADMIN),
        (M::Hash, Vec::new(), ADMIN),
        (M::HashKv, Vec::new(), ADMIN),
        (M::Snapshot, Vec::new(), ADMIN),
        (M::MoveLeader, pb::MoveLeaderRequest { target_id: 1 }.encode_to_vec(), ADMIN),
        (M::Downgrade, pb::DowngradeRequest { version: name("x"), ..Default::default() }.encode_to_vec(), ADMIN),
        (M::Authenticate, pb::AuthenticateRequest { name: name("nobody"), password: name("x") }.encode_to_vec(), OPEN),
        (M::LogOut, Vec::new(), ANY_USER),
        (M::AuthStatus, Vec::new(), ANYBODY),
        (M::UserAdd, pb::AuthUserAddRequest { name: name("root"), ..Default::default() }.encode_to_vec(), ADMIN),
        (M::UserDelete, pb::AuthUserDeleteRequest { name: name("root") }.encode_to_vec(), ADMIN),
        (
            M::UserChangePassword,
            pb::AuthUserChangePasswordRequest { name: name("nobody"), ..Default::default() }.encode_to_vec(),
            ADMIN,
        ),
        (
            M::UserGrantRole,
            pb::AuthUserGrantRoleRequest { user: name("nobody"), role: name("root") }.encode_to_vec(),
            ADMIN,
        ),
        (
            M::UserGrantRole,
            pb::AuthUserGrantRoleRequest { user: name("reader"), role: name("nothing") }.encode_to_vec(),
            ADMIN,
        ),
        (
            M::UserRevokeRole,
            pb::AuthUserRevokeRoleRequest { name: name("nobody"), role: name("root") }.encode_to_vec(),
            ADMIN,
        ),
        (M::UserGet, pb::AuthUserGetRequest { name: name("reader") }.encode_to_vec(), "ETTD.D.."),
        (M::UserList, Vec::new(), ADMIN),
        (M::RoleAdd, pb::AuthRoleAddRequest { name: name("reading") }.encode_to_vec(), ADMIN),
        (M::RoleDelete, pb::AuthRoleDeleteRequest { role: name("root") }.encode_to_vec(), ADMIN),
        (
            M::RoleGrantPermission,
            pb::AuthRoleGrantPermissionRequest { name: name("nothing"), perm: None }.encode_to_vec(),
            ADMIN,
        ),
        (
            M::RoleRevokePermission,
            pb::AuthRoleRevokePermissionRequest { role: name("nothing"), ..Default::default() }.encode_to_vec(),
            ADMIN,
        ),
        (M::RoleGet, pb::AuthRoleGetRequest { role: name("reading") }.encode_to_vec(), "ETTD.D.."),
        (M::RoleList, Vec::new(), ADMIN),
        (M::AuthEnable, Vec::new(), ADMIN),
        (M::Lock, LockRequest { name: key(), lease: 7 }.encode_to_vec(), "ETTDDDO."),
        (M::Unlock, UnlockRequest { key: key() }.encode_to_vec(), WRITES),
        (M::Campaign, CampaignRequest { name: key(), lease: 7, ..Default::default() }.encode_to_vec(), "ETTDDDO."),
        (M::Observe, LeaderRequest { name: key() }.encode_to_vec(), "ETTDDDO."),
        (M::Leader, LeaderRequest { name: key() }.encode_to_vec(), "ETTDDDO."),
        (M::Proclaim, ProclaimRequest { leader: leader(), ..Default::default() }.encode_to_vec(), "ETTDDDO."),
        (M::Resign, ResignRequest { leader: leader() }.encode_to_vec(), "ETTDDDO."),
        (M::HealthCheck, Vec::new(), OPEN),
        (M::HealthList, Vec::new(), OPEN),
        (M::HealthWatch, Vec::new(), OPEN),
        (
            M::ListFolder,
            kvorumpb::ListFolderRequest { prefix: key(), ..Default::default() }.encode_to_vec(),
            "ETTDDDO.",
        ),
        (M::ListRevisions, kvorumpb::ListRevisionsRequest { key: key(), ..Default::default() }.encode_to_vec(), READS),
        (M::Activity, Vec::new(), ADMIN),
        (M::SlowRequests, Vec::new(), ADMIN),
        (M::Examine, Vec::new(), ADMIN),
        (M::Report, Vec::new(), ADMIN),
        (M::Diagnose, Vec::new(), ADMIN),
        // Must be last, because root is authorized.
        (M::AuthDisable, Vec::new(), ADMIN),
    ]
}

#[test]
fn every_method_is_for_whom_the_matrix_says() {
    run(async {
        let member = start_with(with_jwt);
        let client = member.client();
        client.add_test_users().await;
        client.enable_auth().await;
        let status = client.auth().auth_status(pb::AuthStatusRequest {}).await.expect("a status").into_inner();
        let old = signed(&format!(r#"{{"username":"reader","revision":{}}}"#, status.auth_revision - 1));
        let expired = signed(&format!(r#"{{"username":"root","revision":{},"exp":1700000000}}"#, status.auth_revision));
        let mut tokens = vec![None, Some("nonsense".to_owned()), Some(expired)];
        for user in ["wrong", "reader", "writer"] {
            tokens.push(Some(client.login(user).await.expect("a login")));
        }
        tokens.push(Some(old));
        let root = client.login("root").await.expect("a login");
        tokens.push(Some(root.clone()));
        let mut wrong = Vec::new();
        let rows = matrix();
        for (method, message, expected) in &rows {
            let mut found = String::new();
            for token in &tokens {
                // Earlier requests of the matrix may have revoked this lease.
                let grant = pb::LeaseGrantRequest { ttl: 600, id: 7 };
                drop(client.lease().lease_grant(with_token(grant, &root)).await);
                drop(client.kv().put(with_token(pb::PutRequest { lease: 7, ..put("k", "1") }, &root)).await);
                found.push(authorization_result(*method, &call(&client, *method, token.as_deref(), message).await));
            }
            if found != *expected {
                wrong.push(format!("{method:?}: {found}, not {expected}"));
            }
        }
        assert!(wrong.is_empty(), "{wrong:#?}");
        for method in GrpcMethod::ALL {
            assert!(rows.iter().any(|(listed, ..)| listed == method), "{method:?} is missing from the matrix");
        }
    });
}

/// Requests without a valid user are refused before they are decoded, so none can be measured, checked against the
/// quota or written to the log. Methods that are open to everyone fail to decode the message, and also write nothing to
/// the log.
#[test]
fn callers_without_identity_are_refused_before_anything_else() {
    run(async {
        use GrpcMethod as M;
        let member = start_with(with_fast_bcrypt);
        let client = member.client();
        client.add_test_users().await;
        client.enable_auth().await;
        let core = member.core();
        let members = || core.reader.members();
        until_value("the member has published its attributes and the cluster version", members, |membership| {
            membership.cluster_version.is_some() && membership.members.values().all(|one| !one.client_urls.is_empty())
        })
        .await;
        let log_before = core.status.commit_index();
        let watch = pb::WatchCreateRequest { start_revision: -1, ..Default::default() };
        let watch = pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(watch)) };
        let mut wrong = Vec::new();
        for method in GrpcMethod::ALL {
            let expected = match method {
                M::Authenticate | M::HealthCheck | M::HealthList | M::HealthWatch => "..",
                M::AuthStatus => ".T",
                _ => "ET",
            };
            // A watch stream needs a valid create request, because authorization depends on its kind.
            let message = if *method == M::Watch { watch.encode_to_vec() } else { vec![0xff; 3] };
            let mut found = String::new();
            for token in [None, Some("nonsense")] {
                found.push(authorization_result(*method, &call(&client, *method, token, &message).await));
            }
            if found != expected {
                wrong.push(format!("{method:?}: {found}, not {expected}"));
            }
        }
        client.auth().auth_status(pb::AuthStatusRequest {}).await.expect("the auth status is open to everyone");
        assert!(wrong.is_empty(), "{wrong:#?}");
        assert_eq!(core.status.commit_index(), log_before, "refused requests write nothing to the log");
    });
}

/// Every method of etcd's services must be in `GrpcMethod`, otherwise the matrix above would not cover it.
#[test]
fn every_method_of_the_protocol_is_listed() {
    let texts = [
        include_str!("../../../../crates/api/proto/rpc.proto"),
        include_str!("../../../../crates/api/proto/lock.proto"),
        include_str!("../../../../crates/api/proto/election.proto"),
    ];
    let mut package = "";
    let mut service = "";
    let mut count = 0;
    for line in texts.iter().flat_map(|text| text.lines()).map(str::trim) {
        if let Some(rest) = line.strip_prefix("package ") {
            package = rest.trim_end_matches(';');
        }
        if let Some(rest) = line.strip_prefix("service ") {
            service = rest.split([' ', '{']).next().expect("a name");
        }
        if let Some(rest) = line.strip_prefix("rpc ") {
            let method = rest.split(['(', ' ']).next().expect("a name");
            let path = format!("/{package}.{service}/{method}");
            assert!(GrpcMethod::from_path(&path).is_some(), "{path} is unknown");
            count += 1;
        }
    }
    assert!(count >= 49, "{count} methods were found");
}

#[test]
fn a_logout_ends_a_simple_token_and_admits_that_it_cannot_end_a_jwt() {
    run(async {
        for (configure, is_simple) in [(with_fast_bcrypt as fn(&mut Config), true), (with_jwt, false)] {
            let member = start_with(configure);
            let client = member.client();
            client.add_test_users().await;
            client.enable_auth().await;
            let token = client.login("writer").await.expect("a login");
            let other = client.login("writer").await.expect("a login");
            client.put_as(&token, "k").await.expect("the token is valid");

            let logout = call(&client, GrpcMethod::LogOut, Some(&token), &[]).await;
            assert_eq!(
                logout.err().map(|status| status.code()),
                (!is_simple).then_some(tonic::Code::FailedPrecondition)
            );
            assert_eq!(client.put_as(&token, "k").await.is_err(), is_simple);
            client.put_as(&other, "k").await.expect("the user's other token stays valid");
        }
    });
}

#[test]
fn logins_and_invalidated_tokens() {
    run(async {
        let mut member = start_with(with_fast_bcrypt);
        let client = member.client();
        client.add_test_users().await;
        let options = Some(UserAddOptions { no_password: true });
        let cert = pb::AuthUserAddRequest { name: "cert".to_owned(), options, ..Default::default() };
        client.auth().user_add(cert).await.expect("a user");
        let message = |status: Status| status.message().to_owned();
        let refused = client.login("root").await.map_err(message).expect_err("authentication is not enabled yet");
        assert_eq!(refused, "etcdserver: authentication is not enabled");
        client.put("k", "before").await;
        // Tokens are ignored while authentication is disabled.
        client.put_as("nonsense", "k").await.expect("authentication is off");
        client.enable_auth().await;
        let root = client.login("root").await.expect("root");
        let writer = client.login("writer").await.expect("writer");
        let (prefix, index) = writer.split_once('.').expect("a simple token");
        assert!(prefix.len() == 16 && index.bytes().all(|byte| byte.is_ascii_digit()), "{writer}");
        client.put_as(&writer, "k").await.expect("the writer may write");
        for (user, password, text) in [
            ("writer", "wrong", "etcdserver: authentication failed, invalid user ID or password"),
            ("nobody", "wrong", "etcdserver: authentication failed, invalid user ID or password"),
            ("cert", "", "auth: authentication failed, password was given for no password user"),
        ] {
            let request = pb::AuthenticateRequest { name: user.to_owned(), password: password.to_owned() };
            assert_eq!(
                client.auth().authenticate(request).await.expect_err("the login is refused").message(),
                text,
                "{user}"
            );
        }
        // A password change invalidates tokens issued before it.
        let name = "writer".to_owned();
        let password = "other".to_owned();
        let change = pb::AuthUserChangePasswordRequest { name, password, ..Default::default() };
        client.auth().user_change_password(with_token(change, &root)).await.expect("root may change passwords");
        let refused = client.put_as(&writer, "k").await.expect_err("the token is invalid");
        assert_eq!(
            (refused.code(), refused.message()),
            (tonic::Code::Unauthenticated, "etcdserver: invalid auth token")
        );
        client.login("writer").await.expect_err("the old password no longer works");
        let long = pb::AuthUserAddRequest { name: "long".to_owned(), password: "x".repeat(73), ..Default::default() };
        let refused = client.auth().user_add(with_token(long, &root)).await.expect_err("bcrypt's limit is 72 bytes");
        assert_eq!(refused.message(), "bcrypt: password length exceeds 72 bytes");
        let long = pb::AuthRoleAddRequest { name: "x".repeat(32 * 1024) };
        client.auth().role_add(with_token(long.clone(), &root)).await.expect("the longest name that etcd accepts");
        let too_long = pb::AuthRoleAddRequest { name: "x".repeat(32 * 1024 + 1) };
        let refused =
            client.auth().role_add(with_token(too_long, &root)).await.expect_err("a name that would crash etcd");
        assert_eq!(refused.message(), "etcdserver: request is too large");
        drop(client);
        // Users survive a restart; tokens do not.
        member.restart();
        let client = member.client();
        assert_eq!(
            client.put_as(&root, "k").await.expect_err("the token did not survive").code(),
            tonic::Code::Unauthenticated
        );
        let root = client.login("root").await.expect("root");
        let again = client.auth().role_add(with_token(long, &root)).await.expect_err("the role survived the restart");
        assert_eq!(again.message(), "etcdserver: role name already exists");
        client
            .auth()
            .auth_disable(with_token(pb::AuthDisableRequest {}, &root))
            .await
            .expect("root may disable authentication");
        client.put("k", "after").await;
        client.enable_auth().await;
        let refused = client.put_as(&root, "k").await.expect_err("disabling authentication invalidates tokens");
        assert_eq!(refused.code(), tonic::Code::Unauthenticated);
    });
}

/// etcd checks a watcher's permission only when it is created. Kvorum cancels the watch when the permission is revoked.
#[test]
fn a_watch_is_canceled_when_the_permission_is_revoked() {
    run(async {
        let member = start_with(with_fast_bcrypt);
        let client = member.client();
        client.add_test_users().await;
        let mut anonymous = client.watch(pb::WatchCreateRequest { key: "k".into(), ..Default::default() }).await;
        client.enable_auth().await;
        let denied = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";
        let ended = anonymous.next().await;
        assert_eq!((ended.canceled, ended.created, ended.cancel_reason.as_str()), (true, false, denied));
        let root = client.login("root").await.expect("root");
        let reader = client.login("reader").await.expect("reader");
        let (requests, receiver) = mpsc::unbounded_channel();
        let requests_of_reader = with_token(UnboundedReceiverStream::new(receiver), &reader);
        let responses = WatchClient::new(client.channel()).watch(requests_of_reader).await;
        let mut watch = Watch { requests, responses: responses.expect("a stream").into_inner() };
        watch.create(pb::WatchCreateRequest { key: "k".into(), ..Default::default() });
        assert!(!watch.next().await.canceled);
        watch.create(pb::WatchCreateRequest { key: "k".into(), range_end: b"\0"[..].into(), ..Default::default() });
        let refused = watch.next().await;
        assert_eq!((refused.watch_id, refused.created, refused.cancel_reason.as_str()), (-1, true, denied));
        client.put_as(&root, "k").await.expect("root may write");
        assert_eq!(watch.next().await.events.len(), 1);
        // Unrelated auth changes do not cancel the watch.
        let request = pb::AuthRoleAddRequest { name: "other".to_owned() };
        client.auth().role_add(with_token(request, &root)).await.expect("root may add roles");
        client.put_as(&root, "k").await.expect("root may write");
        assert_eq!(watch.next().await.events.len(), 1);
        let request = pb::AuthUserRevokeRoleRequest { name: "reader".to_owned(), role: "reading".to_owned() };
        client.auth().user_revoke_role(with_token(request, &root)).await.expect("root may revoke roles");
        client.put_as(&root, "k").await.expect("root may write");
        let ended = watch.next().await;
        assert_eq!((ended.watch_id, ended.canceled, ended.cancel_reason.as_str()), (0, true, denied));
        assert!(ended.events.is_empty());
    });
}

#[test]
fn a_lease_expires_whatever_the_permissions_on_its_keys() {
    run(async {
        let member = start_with(|config| {
            with_fast_bcrypt(config);
            with_short_timeouts(config);
        });
        let client = member.client();
        client.add_test_users().await;
        let revision = short_lease(&member, 1, &["k"]).await;
        client.enable_auth().await;
        let root = client.login("root").await.expect("root");
        let (requests, receiver) = mpsc::unbounded_channel();
        let stream = with_token(UnboundedReceiverStream::new(receiver), &root);
        let responses = WatchClient::new(client.channel()).watch(stream).await.expect("a stream");
        let mut watch = Watch { requests, responses: responses.into_inner() };
        watch.create(watch_after(revision));
        assert!(watch.next().await.created);
        assert_eq!(watch.next().await.events[0].r#type, 1);
    });
}

#[test]
fn a_flood_of_logins_is_served() {
    run(async {
        let member = start_with(with_fast_bcrypt);
        let client = member.client();
        client.add_test_users().await;
        client.enable_auth().await;
        let root = client.login("root").await.expect("root");
        let logins: Vec<_> = (0..300)
            .map(|_| {
                let client = client.clone();
                tokio::spawn(async move { client.login("reader").await })
            })
            .collect();
        client.put_as(&root, "k").await.expect("root may write");
        for login in logins {
            login.await.expect("the login task finishes").expect("every login gets its turn");
        }
    });
}

#[test]
fn a_password_for_a_user_without_one_does_not_reach_the_log() {
    run(async {
        let member = Member::start();
        let options = Some(UserAddOptions { no_password: true });
        let user = pb::AuthUserAddRequest {
            name: "marked name".into(),
            password: "open sesame".into(),
            options,
            ..Default::default()
        };
        member.client().auth().user_add(user).await.expect("a user");

        let segments = std::fs::read_dir(member.data_dir().join("member/wal")).expect("the log's folder").flatten();
        let log: Vec<u8> =
            segments.flat_map(|file| std::fs::read(file.path()).expect("a file").into_iter().take(1 << 16)).collect();
        let has = |text: &str| log.windows(text.len()).any(|window| window == text.as_bytes());
        assert!(has("marked name") && !has("open sesame"));
    });
}
