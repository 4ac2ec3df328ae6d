//! Security bugs of etcd that a client can trigger, one test for each, with its number in the name. Bugs without a
//! number are named after the release that fixed them. docs/threat-model.md lists the bugs.

use bytes::Bytes;
use kvorum_api::EtcdError;
use kvorum_api::authpb::permission::Type;
use kvorum_api::etcdserverpb::request_op::Request as Op;
use tonic::{Code, Status};

use super::auth::{Users, signed, with_fast_bcrypt, with_jwt, with_token};
use super::raw::{Http2, exchange, frame, http1};
use super::*;

/// A member with authentication. `reader` may read and `writer` may write the keys from `k` up to `l`, `nobody` has no
/// permissions, and the key `s`, with lease 7, is readable only by root.
struct SecuredMember {
    client: Client,
    root: String,
    reader: String,
    writer: String,
    nobody: String,
    _member: Member,
}

const SECRET_LEASE: i64 = 7;

impl SecuredMember {
    async fn start() -> Self {
        let member = start_with(with_fast_bcrypt);
        let client = member.client();
        client.add_role("reading", Type::Read, "k", "l").await;
        client.add_role("writing", Type::Write, "k", "l").await;
        client.add_user("root", &["root"]).await;
        client.add_user("reader", &["reading"]).await;
        client.add_user("writer", &["writing"]).await;
        client.add_user("nobody", &[]).await;
        let grant = pb::LeaseGrantRequest { ttl: 600, id: SECRET_LEASE };
        client.lease().lease_grant(grant).await.expect("a lease");
        client.try_put(leased("s", SECRET_LEASE)).await.expect("a secret");
        client.put("k", "1").await;
        client.enable_auth().await;
        let login = async |user| client.login(user).await.expect("a login");
        let root = login("root").await;
        let reader = login("reader").await;
        let writer = login("writer").await;
        let nobody = login("nobody").await;
        Self { client, root, reader, writer, nobody, _member: member }
    }

    async fn txn(&self, token: &str, request: pb::TxnRequest) -> Result<(), Status> {
        self.client.kv().txn(with_token(request, token)).await.map(drop)
    }
}

fn text(result: Result<(), Status>) -> String {
    result.map_or_else(|status| status.message().to_owned(), |()| "ok".to_owned())
}

fn denied() -> &'static str {
    EtcdError::PermissionDenied.text()
}

fn branch(success: bool, op: Op) -> pb::TxnRequest {
    let op = pb::RequestOp { request: Some(op) };
    let mut txn = pb::TxnRequest::default();
    if success {
        txn.success.push(op)
    } else {
        txn.failure.push(op)
    }
    txn
}

/// The operation in a transaction's taken and untaken branch, directly and nested one and two levels deep.
fn in_every_branch(op: &Op) -> Vec<pb::TxnRequest> {
    let mut found = Vec::new();
    for success in [true, false] {
        for outer in [true, false] {
            let one = branch(success, op.clone());
            let two = branch(outer, Op::RequestTxn(one.clone()));
            found.push(branch(true, Op::RequestTxn(two.clone())));
            found.extend([one, two]);
        }
    }
    found
}

/// etcd checked only the first key of a range without an end.
#[test]
fn ghsa_xg4h_6gfc_h4m8_watch_of_an_open_range() {
    run(async {
        let secured = SecuredMember::start().await;
        let (requests, receiver) = mpsc::unbounded_channel();
        let stream = with_token(UnboundedReceiverStream::new(receiver), &secured.reader);
        let responses = WatchClient::new(secured.client.channel()).watch(stream).await.expect("a stream");
        let mut watch = Watch { requests, responses: responses.into_inner() };
        for (key, range_end, allowed) in [
            (&b"k"[..], &b"\0"[..], false),
            (b"\0", b"\0", false),
            (b"", b"\0", false),
            (b"k", b"z", false),
            (b"k", b"l\0", false),
            (b"j", b"l", false),
            (b"k", b"l", true),
            (b"k", b"", true),
            (b"kz", b"l", true),
        ] {
            let key = key.to_vec().into();
            let range_end = range_end.to_vec().into();
            let request = pb::WatchCreateRequest { key, range_end, prev_kv: true, ..Default::default() };
            watch.create(request.clone());
            let answer = watch.next().await;
            assert!(answer.created, "{answer:?}");
            assert_eq!(!answer.canceled, allowed, "{request:?}: {answer:?}");
            assert_eq!(answer.cancel_reason.ends_with(denied()), !allowed, "{answer:?}");
        }
    });
}

/// Within transactions, etcd checked neither the permission to read a put's previous value nor the permission for the
/// lease's other keys.
#[test]
fn cve_2026_44283_ghsa_x35m_3gp4_4fh5_puts_within_transactions() {
    run(async {
        let secured = SecuredMember::start().await;
        let shows = pb::PutRequest { prev_kv: true, ..put("k", "2") };
        let deletes = pb::DeleteRangeRequest { key: "k".into(), prev_kv: true, ..Default::default() };
        let leased = pb::PutRequest { lease: SECRET_LEASE, ..put("k", "2") };
        for op in [Op::RequestPut(shows), Op::RequestDeleteRange(deletes), Op::RequestPut(leased)] {
            for request in in_every_branch(&op) {
                assert_eq!(text(secured.txn(&secured.writer, request.clone()).await), denied(), "{request:?}");
            }
        }
        for request in in_every_branch(&Op::RequestPut(put("k", "2"))) {
            assert_eq!(
                text(secured.txn(&secured.writer, request).await),
                "ok",
                "the writer may put without prev_kv and lease"
            );
        }
    });
}

/// etcd checked permissions only one level deep.
#[test]
fn cve_2026_33343_ghsa_rfx7_8w68_q57q_nested_transactions() {
    run(async {
        let secured = SecuredMember::start().await;
        let read = |key: &str, range_end: &[u8]| {
            Op::RequestRange(pb::RangeRequest { range_end: range_end.to_vec().into(), ..key_range(key) })
        };
        let delete = pb::DeleteRangeRequest { key: "s".into(), ..Default::default() };
        for (token, op) in [
            (&secured.reader, read("s", b"")),
            (&secured.reader, read("k", b"\0")),
            (&secured.writer, read("k", b"")),
            (&secured.writer, Op::RequestPut(put("s", "2"))),
            (&secured.writer, Op::RequestDeleteRange(delete)),
            (&secured.nobody, Op::RequestPut(put("k", "2"))),
        ] {
            for request in in_every_branch(&op) {
                assert_eq!(text(secured.txn(token, request.clone()).await), denied(), "{request:?}");
            }
        }
        // A comparison is a read.
        let compare = vec![pb::Compare { key: "s".into(), ..Default::default() }];
        let compared = pb::TxnRequest { compare, ..branch(true, Op::RequestPut(put("k", "2"))) };
        for request in in_every_branch(&Op::RequestTxn(compared)) {
            assert_eq!(text(secured.txn(&secured.writer, request).await), denied());
        }
        let read = secured.client.kv().range(with_token(key_range("s"), &secured.root)).await.expect("root may read");
        assert_eq!(&read.into_inner().kvs[0].value[..], b"leased", "nothing was written");
    });
}

/// etcd accepted these calls without a user.
#[test]
fn cve_2026_33413_ghsa_q8m4_xhhv_38mg_calls_of_nobody() {
    run(async {
        let secured = SecuredMember::start().await;
        let SecuredMember { client, nobody, .. } = &secured;
        let message = |status: Status| status.message().to_owned();
        let anonymous = [
            client.cluster().member_list(pb::MemberListRequest { linearizable: true }).await.map(drop),
            client.cluster().member_list(pb::MemberListRequest { linearizable: false }).await.map(drop),
            client.maintenance().alarm(pb::AlarmRequest::default()).await.map(drop),
            client.lease().lease_grant(pb::LeaseGrantRequest { ttl: 60, id: 0 }).await.map(drop),
            client.lease().lease_revoke(pb::LeaseRevokeRequest { id: SECRET_LEASE }).await.map(drop),
            client.lease().lease_leases(pb::LeaseLeasesRequest {}).await.map(drop),
            client
                .lease()
                .lease_time_to_live(pb::LeaseTimeToLiveRequest { id: SECRET_LEASE, keys: false })
                .await
                .map(drop),
            client.kv().compact(pb::CompactionRequest { revision: 1, physical: false }).await.map(drop),
        ];
        for (number, result) in anonymous.into_iter().enumerate() {
            assert_eq!(result.map_err(message), Err(EtcdError::UserEmpty.text().to_owned()), "call {number}");
        }
        let compaction = pb::CompactionRequest { revision: 1, physical: false };
        let refused = client.kv().compact(with_token(compaction, nobody)).await.expect_err("no role");
        assert_eq!(refused.message(), denied());
        let activate = pb::AlarmRequest { action: 1, alarm: 1, ..Default::default() };
        let refused = client.maintenance().alarm(with_token(activate, nobody)).await.expect_err("no role");
        assert_eq!(refused.message(), denied());
        let (requests, receiver) = mpsc::unbounded_channel();
        requests.send(pb::LeaseKeepAliveRequest { id: SECRET_LEASE }).expect("the stream is open");
        let responses = client.lease().lease_keep_alive(UnboundedReceiverStream::new(receiver)).await;
        let ended = match responses {
            Ok(responses) => responses.into_inner().message().await.expect_err("a renewal without a user"),
            Err(status) => status,
        };
        assert_eq!(ended.message(), EtcdError::UserEmpty.text());
    });
}

/// The keys of a lease are shown only to users who may read all of them.
#[test]
fn cve_2023_32082_ghsa_3p4g_rcw5_8298_keys_of_a_lease() {
    run(async {
        let secured = SecuredMember::start().await;
        let ask = async |token: &str, keys| {
            let request = pb::LeaseTimeToLiveRequest { id: SECRET_LEASE, keys };
            secured.client.lease().lease_time_to_live(with_token(request, token)).await.map(tonic::Response::into_inner)
        };
        for token in [&secured.reader, &secured.writer, &secured.nobody] {
            assert_eq!(ask(token, true).await.expect_err("the user may not read the keys").message(), denied());
            assert!(ask(token, false).await.expect("any user may read the TTL").keys.is_empty());
        }
        assert_eq!(ask(&secured.root, true).await.expect("root may read the keys").keys, [&b"s"[..]]);
    });
}

/// A watch from a negative revision crashed etcd.
#[test]
fn etcd_3_6_6_watch_from_a_negative_revision() {
    run(async {
        let member = start();
        let client = member.client();
        let mut watch = client.watch_stream().await;
        for start_revision in [-1, i64::MIN] {
            watch.create(pb::WatchCreateRequest { start_revision, ..watch_all() });
            let answer = watch.next().await;
            assert!(answer.created && answer.canceled, "{answer:?}");
        }
        watch.create(watch_all());
        assert!(!watch.next().await.canceled);
        client.put("a", "1").await;
        assert_eq!(watch.events().await.len(), 1);
    });
}

/// A token without its claims, or a grant without a permission, crashed etcd.
#[test]
fn etcd_3_5_8_tokens_without_claims_and_empty_permissions() {
    run(async {
        let member = start_with(with_jwt);
        let client = member.client();
        client.add_test_users().await;
        client.enable_auth().await;
        let root = client.login("root").await.expect("root");
        for claims in
            ["{}", r#"{"username":"root"}"#, r#"{"revision":1}"#, r#"{"username":null,"revision":null}"#, "[]"]
        {
            let refused = client.put_as(&signed(claims), "k").await.expect_err("the claims are incomplete");
            assert_eq!(
                (refused.code(), refused.message()),
                (Code::Unauthenticated, EtcdError::InvalidAuthToken.text())
            );
        }
        let no_permission = "etcdserver: permission not given";
        let no_key = "etcdserver: invalid auth management";
        for (perm, expected) in [(None, no_permission), (Some(Default::default()), no_key)] {
            let request = pb::AuthRoleGrantPermissionRequest { name: "reading".to_owned(), perm };
            let answer = client.auth().role_grant_permission(with_token(request, &root)).await.map(drop);
            assert_eq!(text(answer), expected);
        }
        client.put_as(&root, "k").await.expect("the member still serves");
    });
}

/// Updating a learner's URLs promoted it to a voter.
#[test]
fn etcd_3_6_12_an_update_promotes_nobody() {
    run(async {
        let member = start();
        let client = member.client();
        let peer_urls = |port: u16| vec![format!("http://127.0.0.1:{port}")];
        let request = pb::MemberAddRequest { peer_urls: peer_urls(1), is_learner: true };
        let id =
            client.cluster().member_add(request).await.expect("a learner").into_inner().member.expect("the learner").id;
        let update = pb::MemberUpdateRequest { id, peer_urls: peer_urls(2) };
        client.cluster().member_update(update).await.expect("other URLs");
        let members = client.cluster().member_list(pb::MemberListRequest { linearizable: true }).await;
        let members = members.expect("a list").into_inner().members;
        let learner = members.iter().find(|member| member.id == id).expect("the learner is listed");
        assert!(learner.is_learner, "{members:?}");
        assert_eq!(learner.peer_urls, peer_urls(2));
        client.put("a", "1").await;
    });
}

/// etcd only documented that there is no minimum length. The maximum is bcrypt's, which would hash only part of a
/// longer password.
#[test]
fn cve_2020_15115_lengths_of_passwords() {
    run(async {
        let secured = SecuredMember::start().await;
        let SecuredMember { client, root, .. } = &secured;
        let add = async |name: &str, password: String| {
            let request = pb::AuthUserAddRequest { name: name.to_owned(), password, ..Default::default() };
            text(client.auth().user_add(with_token(request, root)).await.map(drop))
        };
        let too_long = "bcrypt: password length exceeds 72 bytes";
        assert_eq!(add("short", "x".to_owned()).await, "ok");
        assert_eq!(add("longest", "x".repeat(72)).await, "ok");
        assert_eq!(add("longer", "x".repeat(73)).await, too_long);
        assert_eq!(add("huge", "x".repeat(1 << 20)).await, too_long);
        // At login, only the first 72 bytes of a longer password count, as in etcd.
        for password in ["y".repeat(73), "y".repeat(1 << 20), "x".repeat(71), String::new()] {
            let request = pb::AuthenticateRequest { name: "longest".to_owned(), password };
            client.auth().authenticate(request).await.expect_err("another password");
        }
    });
}

/// There are no debug pages that could show requests and their passwords: on no port, at no log level.
#[test]
fn cve_2021_28235_no_debug_pages() {
    run(async {
        let member = start_with(|config| config.listen.listen_metrics_urls = vec![url("http://127.0.0.1:0")]);
        let client = member.client();
        let metrics = member.metrics_urls()[0].trim_start_matches("http://").to_owned();
        for address in [&client.address, &metrics] {
            for page in ["/debug/requests", "/debug/events", "/debug/pprof/", "/debug/pprof/heap"] {
                assert_eq!(http1(address, "GET", page).await.0, 404, "{page}");
            }
        }
        assert_eq!(http1(&metrics, "GET", "/debug/vars").await.0, 404);
    });
}

/// DNS rebinding: a web page points its own host name at the member, so that a browser sends the page's requests there.
#[test]
fn cve_2018_5702_dns_rebinding() {
    run(async {
        let member = start_with(|config| {
            config.requests.host_whitelist = vec!["localhost".to_owned(), "127.0.0.1".to_owned()];
            config.requests.cors = vec!["https://good.example".to_owned()];
        });
        let client = member.client();
        let ask = async |host: &str, origin: &str| {
            let request =
                format!("GET /health HTTP/1.1\r\nHost: {host}\r\nOrigin: {origin}\r\nConnection: close\r\n\r\n");
            String::from_utf8(exchange(&client.address, request.as_bytes()).await).expect("text").to_ascii_lowercase()
        };
        let good = ask("localhost:2379", "https://good.example").await;
        assert!(good.starts_with("http/1.1 200 ok\r\n"), "{good}");
        assert!(good.contains("access-control-allow-origin: https://good.example\r\n"), "{good}");
        let evil = ask("127.0.0.1", "https://evil.example").await;
        assert!(evil.starts_with("http/1.1 403 forbidden\r\n") && !evil.contains("access-control"), "{evil}");
        for host in ["evil.example:2379", "evil.example", "localhost.evil.example", ""] {
            let refused = ask(host, "https://good.example").await;
            assert!(refused.starts_with("http/1.1 421 misdirected request\r\n"), "{host}: {refused}");
            assert!(!refused.contains("access-control") && !refused.contains("health"), "{refused}");
        }
        // gRPC requests do not come from browsers, so their host is not checked.
        client.put("a", "1").await;
    });
}

/// The version that clients send must not become a metric label, because they could choose any text.
#[test]
fn etcd_metrics_have_no_label_of_clients_choice() {
    run(async {
        let member = start();
        let client = member.client();
        let http2 = Http2::connect(&client.address).await;
        // Some series begin with the first request, or with the first measurement after the start.
        client.put("a", "1").await;
        let reserves = &member.core().records.outlook.measured;
        until_value(
            "the peer port has a reserve",
            || reserves.lock().reserves.clone(),
            |all| all.iter().any(|reserve| reserve.name == "peer port"),
        )
        .await;
        let (_, _, before) = http1(&client.address, "GET", "/metrics").await;
        for number in 0..200 {
            let version = http::HeaderValue::from_str(&format!("chosen-{number}")).expect("a value");
            let change = |request: &mut http::Request<()>| {
                request.headers_mut().insert("client-api-version", version);
            };
            let body = frame(&prost::Message::encode_to_vec(&put("a", "1")));
            assert_eq!(http2.call("/etcdserverpb.KV/Put", body, change).await.expect("an answer").status().0, 0);
            let path = format!("/chosen.Service{number}/Method");
            assert_eq!(http2.call(&path, Bytes::new(), |_| {}).await.expect("an answer").status().0, 12);
        }
        let (_, _, after) = http1(&client.address, "GET", "/metrics").await;
        assert!(!after.contains("chosen"));
        assert_eq!(before.lines().count(), after.lines().count());
    });
}

/// Bug seen elsewhere: a user who was logged in could grant itself the role root.
#[test]
fn lessons_no_user_makes_itself_root() {
    run(async {
        let secured = SecuredMember::start().await;
        let SecuredMember { client, reader, root, .. } = &secured;
        let name = || "reader".to_owned();
        let mut auth = client.auth();
        let perm =
            Some(kvorum_api::authpb::Permission { perm_type: 2, key: b"s".to_vec().into(), ..Default::default() });
        let options = None;
        let tries = [
            auth.user_grant_role(with_token(
                pb::AuthUserGrantRoleRequest { user: name(), role: "root".to_owned() },
                reader,
            ))
            .await
            .map(drop),
            auth.user_grant_role(with_token(
                pb::AuthUserGrantRoleRequest { user: name(), role: "writing".to_owned() },
                reader,
            ))
            .await
            .map(drop),
            auth.role_grant_permission(with_token(
                pb::AuthRoleGrantPermissionRequest { name: "reading".to_owned(), perm },
                reader,
            ))
            .await
            .map(drop),
            auth.user_add(with_token(
                pb::AuthUserAddRequest { name: "other".to_owned(), options, ..Default::default() },
                reader,
            ))
            .await
            .map(drop),
            auth.user_change_password(with_token(
                pb::AuthUserChangePasswordRequest {
                    name: "root".to_owned(),
                    password: "x".to_owned(),
                    ..Default::default()
                },
                reader,
            ))
            .await
            .map(drop),
            auth.user_delete(with_token(pb::AuthUserDeleteRequest { name: "root".to_owned() }, reader)).await.map(drop),
            auth.auth_disable(with_token(pb::AuthDisableRequest {}, reader)).await.map(drop),
        ];
        for (number, result) in tries.into_iter().enumerate() {
            assert_eq!(text(result), denied(), "try {number}");
        }
        let user = auth
            .user_get(with_token(pb::AuthUserGetRequest { name: name() }, root))
            .await
            .expect("root may read users");
        assert_eq!(user.into_inner().roles, ["reading"]);
    });
}

/// Bug seen elsewhere: any token was accepted.
#[test]
fn lessons_tokens_are_checked() {
    run(async {
        let secured = SecuredMember::start().await;
        let SecuredMember { client, root, .. } = &secured;
        let (letters, index) = root.split_once('.').expect("a simple token");
        let other_index = format!("{letters}.{}", index.parse::<u64>().expect("a number") + 1);
        let other_letters = format!("{}.{index}", letters.to_ascii_uppercase().chars().rev().collect::<String>());
        let unsigned = "eyJhbGciOiJub25lIn0.eyJ1c2VybmFtZSI6InJvb3QiLCJyZXZpc2lvbiI6MX0.";
        for token in ["root", "root.1", ".", "..", "a.b", &other_index, &other_letters, unsigned, &"x".repeat(10_000)] {
            let refused = client.put_as(token, "k").await.expect_err("an invalid token");
            assert_eq!(
                (refused.code(), refused.message()),
                (Code::Unauthenticated, EtcdError::InvalidAuthToken.text()),
                "{token}"
            );
        }
        client.put_as(root, "k").await.expect("the issued token is valid");
    });
}

/// Other unusual input that was tried on etcd: each request gets a response, and the member still serves.
#[test]
fn etcd_other_unusual_input() {
    run(async {
        let member = start();
        let client = member.client();
        let grant = async |ttl, id| {
            let request = pb::LeaseGrantRequest { ttl, id };
            text(client.lease().lease_grant(request).await.map(drop))
        };
        assert_eq!(grant(i64::MAX, 0).await, "etcdserver: too large lease TTL");
        assert_eq!(grant(i64::MIN, i64::MIN).await, "ok");
        assert_eq!(grant(60, i64::MAX).await, "ok");
        let http2 = Http2::connect(&client.address).await;
        let unchanged = |_: &mut http::Request<()>| {};
        // Fields of later versions are skipped: number 1000, a varint, and number 536870911, 3 bytes.
        let mut unknown = prost::Message::encode_to_vec(&put("a", "1"));
        prost::encoding::encode_varint(1000 << 3, &mut unknown);
        unknown.push(7);
        prost::encoding::encode_varint((536_870_911 << 3) | 2, &mut unknown);
        unknown.extend_from_slice(&[3, 1, 2, 3]);
        let answer = http2.call("/etcdserverpb.KV/Put", frame(&unknown), unchanged).await.expect("an answer");
        assert_eq!(answer.status().0, 0, "{answer:?}");
        assert_eq!(client.get("a").await.as_deref(), Some("1"));
        // Groups, which protobuf 3 no longer has, nested as deeply as possible: unbounded recursion would overflow the
        // stack.
        let nested = vec![0x0b; 1_000_000];
        let answer = http2.call("/etcdserverpb.KV/Put", frame(&nested), unchanged).await.expect("an answer");
        assert_ne!(answer.status().0, 0);
        // Invalid UTF-8, and values outside their enumerations.
        let answer = http2.call("/etcdserverpb.Auth/UserGet", frame(b"\x0a\x02\xff\xfe"), unchanged).await;
        assert_eq!(answer.expect("an answer").status().0, Code::Internal as i32);
        let alarm = pb::AlarmRequest { action: 99, alarm: 99, member_id: u64::MAX };
        drop(client.maintenance().alarm(alarm).await);
        let compare = vec![pb::Compare { key: "a".into(), result: 99, target: -7, ..Default::default() }];
        drop(client.kv().txn(pb::TxnRequest { compare, ..Default::default() }).await);
        client.put("a", "2").await;
        assert_eq!(client.get("a").await.as_deref(), Some("2"));
    });
}
