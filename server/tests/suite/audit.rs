//! The audit file: complete after kills, rotations and a full disk, and readable whatever clients write.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures_util::future::join_all;
use kvorum_api::etcdserverpb as pb;
use kvorum_api::kvorumpb::LogOutRequest;
use kvorum_api::kvorumpb::diagnostics_client::DiagnosticsClient;
use kvorum_api::kvorumpb::keys_client::KeysClient;
use kvorum_api::kvorumpb::sessions_client::SessionsClient;
use kvorum_api::kvorumpb::{DiagnoseRequest, ListRevisionsRequest};
use kvorum_api::mvccpb::event::EventType;
use kvorum_embedded::{Cluster, Member};
use kvorum_testkit::client::{key_range, put, watch_all};
use kvorum_testkit::wait::{until, until_value};
use kvorum_testkit::{Client, Folder, process, run, tools};
use pb::request_op::Request;
use serde_json::Value;

const REFUSED: &str = "etcdserver: the audit file cannot be written, so writes are refused";

/// All lines of an audit file and its rotated predecessors, in order.
fn lines(path: &Path) -> Vec<Value> {
    let folder = path.parent().expect("a folder");
    let mut files: Vec<PathBuf> =
        fs::read_dir(folder).expect("readable").map(|entry| entry.expect("an entry").path()).collect();
    files.retain(|file| file != path && file.extension() == path.extension());
    files.sort();
    let texts = files.iter().map(PathBuf::as_path).chain([path]).map(|file| fs::read_to_string(file).expect("text"));
    let text: String = texts.collect();
    text.lines().map(|line| serde_json::from_str(line).unwrap_or_else(|error| panic!("{error}: {line}"))).collect()
}

/// The keys that each revision changed, as the lines tell them. Checks that each log entry has exactly one line, and
/// that entries are only missing where a line says so.
fn recorded(lines: &[Value]) -> BTreeMap<i64, Vec<(Vec<u8>, bool)>> {
    let mut revisions = BTreeMap::new();
    let mut last = 0;
    for line in lines {
        let Some(index) = line["index"].as_u64() else {
            last = line["last_index"].as_u64().unwrap_or(last);
            continue;
        };
        assert_eq!(index, last + 1, "{line}");
        last = index;
        let Some(revision) = line["revision"].as_i64() else { continue };
        let changes = line["changes"].as_array().expect("changes").iter().map(|change| {
            let key = match change["key"].as_str() {
                Some(key) => key.as_bytes().to_vec(),
                None => STANDARD.decode(change["key_base64"].as_str().expect("a key")).expect("base64"),
            };
            (key, change["deleted"] == true)
        });
        assert!(revisions.insert(revision, changes.collect()).is_none(), "{line}");
    }
    revisions
}

/// The keys that each revision changed, as the store remembers them.
async fn stored(client: &Client) -> BTreeMap<i64, Vec<(Vec<u8>, bool)>> {
    let current = client.status().await.header.expect("a header").revision;
    let mut watch = client.watch(pb::WatchCreateRequest { start_revision: 1, ..watch_all() }).await;
    let mut revisions: BTreeMap<i64, Vec<(Vec<u8>, bool)>> = BTreeMap::new();
    while revisions.last_key_value().is_none_or(|(last, _)| *last < current) {
        for event in watch.events().await {
            let is_deleted = event.r#type() == EventType::Delete;
            let kv = event.kv.expect("a key");
            revisions.entry(kv.mod_revision).or_default().push((kv.key.to_vec(), is_deleted));
        }
    }
    revisions
}

/// Keys of any bytes, long enough that a megabyte of lines is full after some hundred of them.
fn key(round: usize, writer: usize, number: usize) -> Vec<u8> {
    let name = format!("{round}/{writer}/{number}\n\"\\");
    let filler: &[u8] = if number.is_multiple_of(2) { b"\xff\x00\x80" } else { "ä\u{1}".as_bytes() };
    let mut key = [name.as_bytes(), &filler.repeat(300)].concat();
    key.truncate(900);
    while number % 2 == 1 && std::str::from_utf8(&key).is_err() {
        key.pop();
    }
    key
}

#[test]
#[ignore = "long"]
fn the_audit_file_is_complete_after_kills_and_rotations() {
    run(async {
        let folder = Folder::new();
        let path = folder.join("audit.log");
        let audit_log = format!("--audit-log={}", path.display());
        let rotation = r#"--audit-log-rotation-config-json={"maxsize": 1}"#;
        let mut member = process::Member::start(&tools::kvorum(), &[&audit_log, rotation]).expect("the member starts");
        for round in 0..6 {
            let client = member.client();
            let writers = 0..16;
            let write = async |writer: usize| {
                for number in 0.. {
                    let request =
                        pb::PutRequest { key: key(round, writer, number).into(), ..pb::PutRequest::default() };
                    if client.try_put(request).await.is_err() {
                        return;
                    }
                }
            };
            let kill = async {
                while client.try_status().await.is_ok_and(|status| status.raft_applied_index < 400 * (round as u64 + 1))
                {
                }
                tokio::task::block_in_place(|| member.kill());
            };
            tokio::join!(join_all(writers.map(write)), kill);
            member.restart().expect("the member restarts");
        }
        let stored = stored(&member.client()).await;
        assert_eq!(member.stop(), None);
        assert!(stored.len() > 2_000, "{}", stored.len());
        assert!(fs::read_dir(folder.path()).expect("readable").count() > 2, "the file was rotated");
        let lines = lines(&path);
        let recorded = recorded(&lines);
        assert_eq!(stored.keys().collect::<Vec<_>>(), recorded.keys().collect::<Vec<_>>());
        assert!(stored == recorded, "the same keys");
        assert_eq!(lines.iter().filter(|line| line["method"] == "Start").count(), 7);
        assert!(lines.iter().all(|line| line["method"] != "Missing"));
    });
}

/// The console shows it. A deleted key keeps its history.
#[test]
fn the_history_of_a_key_tells_who_changed_it() {
    run(async {
        let folder = Folder::new();
        let path = folder.join("audit.log");
        let member = Member::start_with_flags(&[format!("--audit-log={}", path.display())]);
        let client = member.client();
        client.put("a", "1").await;
        client.put("other", "1").await;
        client.put("a", "2").await;
        client
            .kv()
            .delete_range(pb::DeleteRangeRequest { key: "a".into(), ..Default::default() })
            .await
            .expect("deleted");
        client.put("a", "3").await;
        let mut keys = KeysClient::connect(member.client_url()).await.expect("the member serves");
        let mut list = async |before: i64| {
            let request = ListRevisionsRequest { key: "a".into(), before, ..Default::default() };
            keys.list_revisions(request).await.expect("an answer").into_inner().revisions
        };
        // The lines are written before the store's next commit.
        let revisions = loop {
            let revisions = list(0).await;
            if revisions.iter().all(|revision| revision.change.is_some()) {
                break revisions;
            }
        };
        let found = revisions.iter().map(|found| (found.revision, found.version, found.last_revision));
        assert_eq!(found.collect::<Vec<_>>(), [(6, 1, 6), (5, 0, 5), (4, 2, 4), (2, 1, 3)]);
        let methods = revisions.iter().map(|found| found.change.as_ref().expect("a change").method.as_str());
        assert_eq!(methods.collect::<Vec<_>>(), ["Put", "DeleteRange", "Put", "Put"]);
        assert!(revisions[0].change.as_ref().expect("a change").client.starts_with("127.0.0.1:"));
        assert_eq!(list(4).await.len(), 1);
        client.compact(5, true).await.expect("compacted");
        assert_eq!(list(0).await.len(), 2);
    });
}

#[test]
fn many_changes_hide_no_others() {
    run(async {
        let folder = Folder::new();
        let path = folder.join("audit.log");
        let member = Member::start_with_flags(&[format!("--audit-log={}", path.display())]);
        let client = member.client();
        join_all((0..130).map(async |number| client.put(&format!("junk/{number}"), "").await)).await;
        client.put("deleted", "").await;
        let delete = |key: &'static str, end: &'static str| {
            Request::RequestDeleteRange(pb::DeleteRangeRequest {
                key: key.into(),
                range_end: end.into(),
                prev_kv: false,
            })
        };
        let operations = [delete("junk/", "junk0"), delete("deleted", ""), Request::RequestPut(put("written", ""))];
        let success = operations.map(|request| pb::RequestOp { request: Some(request) }).into();
        client.kv().txn(pb::TxnRequest { success, ..pb::TxnRequest::default() }).await.expect("a write");
        drop(member);
        let line = lines(&path).into_iter().find(|line| line["method"] == "Txn").expect("a line");
        assert_eq!((&line["changes"][128]["key"], &line["changes_total"]), (&"written".into(), &132.into()));
        let ranges = serde_json::json!([{"key": "junk/", "range_end": "junk0"}, {"key": "deleted"}]);
        assert_eq!(line["delete_ranges"], ranges);
    });
}

#[test]
fn a_deleted_file_is_created_again() {
    run(async {
        let folder = Folder::new();
        let path = folder.join("audit.log");
        let member = Member::start_with_flags(&[format!("--audit-log={}", path.display())]);
        fs::remove_file(&path).expect("the member has created it");
        member.client().put("after", "").await;
        drop(member);
        assert!(lines(&path).iter().any(|line| line["changes"][0]["key"] == "after"));
    });
}

/// `/dev/full` behaves like a full disk. Replacing the link frees space.
fn fill(path: &Path) {
    symlink("/dev/full", path).expect("a link");
}

fn free(path: &Path) {
    fs::remove_file(path).expect("removed");
}

#[test]
fn a_full_disk_stops_writes_if_configured() {
    run(async {
        let folder = Folder::new();
        let path = folder.join("audit.log");
        fill(&path);
        let flags = [format!("--audit-log={}", path.display()), "--audit-log-failure=refuse-writes".to_owned()];
        let member = Member::start_with_flags(&flags);
        let client = member.client();
        let refused = client.try_put(put("a", "1")).await.expect_err("it could not be recorded");
        assert_eq!((refused.code(), refused.message()), (tonic::Code::ResourceExhausted, REFUSED));
        let refused = client.lease().lease_grant(pb::LeaseGrantRequest { ttl: 10, id: 0 }).await.expect_err("a write");
        assert_eq!(refused.message(), REFUSED);
        assert_eq!(client.get("a").await, None);
        client.auth().user_list(pb::AuthUserListRequest {}).await.expect("a read");
        let mut diagnostics = DiagnosticsClient::connect(member.client_url()).await.expect("the member serves");
        let findings = diagnostics.diagnose(DiagnoseRequest::default()).await.expect("an answer").into_inner().findings;
        let expected = "cannot write its audit file, so it refuses writes.";
        // The machine's own disk may be nearly full, too.
        assert!(findings.iter().any(|finding| finding.summary.ends_with(expected)), "{findings:?}");
        free(&path);
        until("there is space again", async || client.try_put(put("a", "1")).await).await;
        let stored = stored(&client).await;
        drop(member);
        assert_eq!(recorded(&lines(&path)), stored);
    });
}

/// A transaction whose line is more than half a megabyte long.
fn long_txn(number: usize) -> pb::TxnRequest {
    let put = |part: usize| {
        let key = [format!("{number}/{part}/").as_bytes(), &[1; 1_000]].concat();
        pb::PutRequest { key: key.into(), ..pb::PutRequest::default() }
    };
    kvorum_testkit::client::put_all((0..100).map(put))
}

#[test]
fn lines_that_a_full_disk_loses_are_announced() {
    run(async {
        let folder = Folder::new();
        let path = folder.join("audit.log");
        fill(&path);
        let member = Member::start_with_flags(&[format!("--audit-log={}", path.display())]);
        let client = member.client();
        for number in 0..40 {
            client.kv().txn(long_txn(number)).await.expect("writes continue");
        }
        let lost = client.status().await.raft_applied_index;
        free(&path);
        let is_announced = |text: &String| text.contains("\"Missing\"") && text.ends_with('\n');
        until_value("the gap is announced", || fs::read_to_string(&path).unwrap_or_default(), is_announced).await;
        client.put("after", "").await;
        let stored = stored(&client).await;
        drop(member);
        let lines = lines(&path);
        let missing: Vec<&Value> = lines.iter().filter(|line| line["method"] == "Missing").collect();
        let [missing] = missing[..] else { panic!("{missing:?}") };
        assert_eq!(missing["reason"], "the audit file could not be written");
        assert_eq!(missing["last_index"], lost);
        let recorded = recorded(&lines);
        assert!(recorded.len() > 20, "memory holds some lines: {}", recorded.len());
        assert_eq!(recorded.len() as u64 + lost - missing["first_index"].as_u64().expect("a number") + 1, 41);
        assert!(recorded.iter().all(|(revision, keys)| stored[revision] == *keys));
    });
}

#[test]
fn refused_calls_and_logins_are_recorded_without_passwords() {
    run(async {
        let folder = Folder::new();
        let path = folder.join("audit.log");
        let member = Member::start_with_flags(&[&format!("--audit-log={}", path.display()), "--bcrypt-cost=4"]);
        let client = member.client();
        for (name, password) in [("root", "root secret"), ("ann", "ann's secret")] {
            let request = pb::AuthUserAddRequest { name: name.into(), password: password.into(), ..Default::default() };
            client.auth().user_add(request).await.expect("a new user");
        }
        let grant = pb::AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() };
        client.auth().user_grant_role(grant).await.expect("a role");
        client.auth().auth_enable(pb::AuthEnableRequest {}).await.expect("authentication");
        for _ in 0..70 {
            client.try_put(put("flood", "")).await.expect_err("nobody is logged in");
        }
        let login = |password: &str| pb::AuthenticateRequest { name: "ann".into(), password: password.into() };
        client.auth().authenticate(login(&"wrong secret".repeat(500))).await.expect_err("the password is wrong");
        let token = client.auth().authenticate(login("ann's secret")).await.expect("a login").into_inner().token;
        let mut write = tonic::Request::new(put("forbidden", "secret value"));
        write.metadata_mut().insert("token", token.parse().expect("ASCII"));
        client.kv().put(write).await.expect_err("she has no role");
        let mut read = tonic::Request::new(key_range("hidden"));
        read.metadata_mut().insert("token", token.parse().expect("ASCII"));
        client.kv().range(read).await.expect_err("she has no role");
        let mut copy = tonic::Request::new(pb::SnapshotRequest {});
        copy.metadata_mut().insert("token", token.parse().expect("ASCII"));
        client.maintenance().snapshot(copy).await.expect_err("she is no administrator");
        let mut logout = tonic::Request::new(LogOutRequest {});
        logout.metadata_mut().insert("token", token.parse().expect("ASCII"));
        SessionsClient::new(client.channel()).log_out(logout).await.expect("the token is valid");
        drop(member);

        let text = fs::read_to_string(&path).expect("readable");
        assert!(!text.contains("secret") && !text.contains(&token), "{text}");
        let lines = lines(&path);
        let refused: Vec<&Value> = lines.iter().filter(|line| line["error"].is_string()).collect();
        let [ref flood @ .., login, put, range, copy] = refused[..] else { panic!("{refused:#?}") };
        assert_eq!(flood.len(), 20);
        for (line, method) in [(login, "Authenticate"), (put, "Put"), (range, "Range"), (copy, "Snapshot")] {
            assert_eq!((&line["method"], &line["user"]), (&method.into(), &"ann".into()));
            assert!(line["client"].as_str().is_some_and(|client| client.starts_with("127.0.0.1:")));
        }
        assert_eq!((&put["key"], &put["error"]), (&"forbidden".into(), &"etcdserver: permission denied".into()));
        assert_eq!(range["request"], "key:\"hidden\"");
        assert!(lines.iter().any(|line| line["method"] == "LogOut" && line["user"] == "ann"), "{lines:#?}");
    });
}

#[test]
#[ignore = "long"]
fn members_record_what_others_received_and_say_what_they_missed() {
    run(async {
        let folder = Folder::new();
        let path = |index: usize| folder.join(format!("m{index}")).join("audit.log");
        let member = |index| {
            let audit_log = format!("--audit-log={}", path(index).display());
            let name = format!("--name=m{index}");
            let flags = [&name, &audit_log, "--snapshot-count=50", "--max-wals=1", "--wal-segment-bytes=20000"];
            Member::prepare_with_flags(&flags).expect("valid flags")
        };
        let mut cluster = Cluster::of((0..3).map(member).collect());
        cluster.start_all();
        let behind = (cluster.leader().await + 1) % 3;
        let receiver = (behind + 1) % 3;
        let receiver_id = cluster.members[(behind + 1) % 3].id();
        let revision = cluster.client(receiver).put("known", "").await;
        cluster.agree().await;
        cluster.members[behind].stop();
        for number in 0..100 {
            cluster.client(receiver).put(&format!("key{number}"), "x".repeat(200_000)).await;
        }
        cluster.members[behind].restart();
        cluster.client(behind).put("last", "").await;
        cluster.agree().await;
        let stored = stored(&cluster.client(receiver)).await;
        cluster.members.iter_mut().for_each(Member::stop);

        let put_line = |index| {
            let lines = lines(&path(index));
            lines.into_iter().find(|line| line["revision"] == revision).expect("every member has a line")
        };
        assert!(put_line(receiver)["client"].as_str().expect("an address").starts_with("127.0.0.1:"));
        assert_eq!(put_line(behind)["client"], Value::Null);
        assert_eq!(put_line(behind)["member"], format!("{receiver_id:x}"));
        assert_eq!(recorded(&lines(&path(receiver))), stored);

        let lines = lines(&path(behind));
        let missing = lines.iter().find(|line| line["method"] == "Missing").expect("a gap");
        assert_eq!(missing["reason"], "the member received a database that contains these entries");
        let recorded = recorded(&lines);
        assert!(recorded.iter().all(|(revision, keys)| stored[revision] == *keys));
        let last_missing = missing["last_revision"].as_i64().expect("a revision");
        let is_missing = |revision: &&i64| !recorded.contains_key(revision);
        assert_eq!(stored.keys().filter(is_missing).max(), Some(&last_missing));
    });
}
