//! Both proxies as processes, in front of members.
#![allow(clippy::unwrap_used)]

use kvorum_api::etcdserverpb as pb;
use kvorum_api::v3lockpb::lock_client::LockClient;
use kvorum_api::v3lockpb::{LockRequest, UnlockRequest};
use kvorum_testkit::client::{Watch, key_range, put, watch_all};
use kvorum_testkit::http::{get, metric_in};
use kvorum_testkit::ports::free_address;
use kvorum_testkit::process::{Cluster, Member, Program, Proxy, QUICK_ELECTIONS};
use kvorum_testkit::tools::{etcd, kvorum, or_skip, program, server_under_test};
use kvorum_testkit::wait::{LONG, run, until};
use kvorum_testkit::{Client, Folder, certificates};
use pb::request_op::Request;
use tonic::Code;

fn member() -> Member {
    Member::start(&kvorum(), &[]).expect("a member starts")
}

fn grpc_proxy(endpoints: &[&str], flags: &[&str]) -> Proxy {
    Proxy::start(&kvorum(), "grpc-proxy", endpoints, flags).expect("the proxy starts")
}

/// The value of one line of the proxy's metrics.
fn metric(proxy: &Proxy, series: &str) -> f64 {
    let (_, page) = get(proxy.address(), "/proxy/metrics");
    metric_in(&page, series).unwrap_or_else(|| panic!("no {series} in {page}"))
}

#[test]
fn a_client_uses_the_proxy_like_a_member() {
    run(async {
        let member = member();
        let proxy = grpc_proxy(&[member.url()], &[]);
        let client = proxy.client();
        let mut watch = client.watch(watch_all()).await;
        let lease = client.grant(60).await;
        let revision = client.try_put(pb::PutRequest { lease, ..put("a", "1") }).await.unwrap();
        assert_eq!(client.get("a").await.as_deref(), Some("1"));
        let seen = watch.events().await;
        assert_eq!(seen[0].kv.as_ref().map(|kv| (kv.mod_revision, kv.lease)), Some((revision, lease)));
        let operation = |request| pb::RequestOp { request: Some(request) };
        let txn = pb::TxnRequest {
            success: vec![
                operation(Request::RequestPut(put("b", "2"))),
                operation(Request::RequestRange(key_range("a"))),
            ],
            ..pb::TxnRequest::default()
        };
        let answer = client.kv().txn(txn).await.unwrap().into_inner();
        assert!(answer.succeeded && answer.responses.len() == 2);
        assert_eq!(client.keep_alive().await.renew(lease).await, 60);
        assert_eq!(client.time_to_live(lease).await.keys, ["a"]);
        client.lease().lease_revoke(pb::LeaseRevokeRequest { id: lease }).await.unwrap();
        assert_eq!(client.get("a").await, None);
        // An answer of a member that is an error arrives unchanged.
        let error = client.kv().put(put("", "")).await.unwrap_err();
        assert_eq!((error.code(), error.message()), (Code::InvalidArgument, "etcdserver: key is not provided"));
        let error = client.lease().lease_revoke(pb::LeaseRevokeRequest { id: lease }).await.unwrap_err();
        assert_eq!((error.code(), error.message()), (Code::NotFound, "etcdserver: requested lease not found"));

        let members =
            client.cluster().member_list(pb::MemberListRequest::default()).await.unwrap().into_inner().members;
        assert_eq!(members[0].client_urls, [proxy.address()]);
        let mut snapshot = client.maintenance().snapshot(pb::SnapshotRequest {}).await.unwrap().into_inner();
        let first = snapshot.message().await.unwrap().unwrap();
        assert!(!first.blob.is_empty() && first.remaining_bytes > 0);
        assert!(client.status().await.version.starts_with("3.7."));
    });
}

#[test]
fn a_watch_outlasts_the_end_of_its_requests() {
    run(async {
        let member = member();
        let proxy = grpc_proxy(&[member.url()], &[]);
        let watch = proxy.client().watch_stream().await;
        watch.create(watch_all());
        watch.send(pb::watch_request::RequestUnion::ProgressRequest(pb::WatchProgressRequest {}));
        let Watch { requests, mut responses } = watch;
        drop(requests);

        let mut next = async || responses.message().await.unwrap().expect("the stream continues");
        assert!(next().await.created);
        assert_eq!(next().await.watch_id, -1);
        member.client().put("a", "1").await;
        assert_eq!(next().await.events.len(), 1);
    });
}

#[test]
fn a_cancellation_has_the_header_of_the_last_response() {
    run(async {
        let member = member();
        let proxy = grpc_proxy(&[member.url()], &[]);
        let mut watch = proxy.client().watch(watch_all()).await;
        member.client().put("a", "1").await;
        let header = watch.next().await.header;
        watch.send(pb::watch_request::RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id: 0 }));
        assert_eq!(watch.next().await, pb::WatchResponse { header, canceled: true, ..Default::default() });
    });
}

/// The proxy's watch on the cluster pauses for the client, and then has more than 1,000 revisions to read.
#[test]
fn no_header_runs_ahead_of_the_events_of_a_slow_client() {
    run(async {
        let member = Member::start(&kvorum(), &["--unsafe-no-fsync"]).expect("a member starts");
        let proxy = grpc_proxy(&[member.url()], &[]);
        let mut watch = proxy.client().watch(watch_all()).await;
        let client = member.client();
        for _ in 0..12 {
            client.put("large", vec![7; 1_000_000]).await;
        }
        let mut latest = 0;
        for _ in 0..2_100 {
            latest = client.put("small", "v").await;
        }

        let mut covered = 1;
        while covered < latest {
            let response = watch.next().await;
            assert_eq!(response.events[0].kv.as_ref().unwrap().mod_revision, covered + 1);
            covered += response.events.len() as i64;
            assert_eq!(response.header.unwrap().revision, covered);
        }
    });
}

#[test]
fn a_lock_is_held_through_the_proxy() {
    run(async {
        let member = member();
        let proxy = grpc_proxy(&[member.url()], &[]);
        let client = proxy.client();
        let lock = async |client: &Client| {
            let lease = client.grant(60).await;
            let request = LockRequest { name: "lock".into(), lease };
            LockClient::new(client.channel()).lock(request).await.unwrap().into_inner().key
        };
        let first = lock(&client).await;
        let other = proxy.client();
        let second = tokio::spawn(async move { lock(&other).await });
        // The second one waits in the member.
        let prefix = pb::RangeRequest { key: "lock/".into(), range_end: "lock0".into(), ..pb::RangeRequest::default() };
        let waits = async || match member.client().kv().range(prefix.clone()).await?.into_inner().count {
            2 => Ok(()),
            count => Err(tonic::Status::unavailable(count.to_string())),
        };
        until("the second lock waits in the member", waits).await;
        assert!(!second.is_finished());
        LockClient::new(client.channel()).unlock(UnlockRequest { key: first.clone() }).await.unwrap();
        assert_ne!(second.await.unwrap(), first);
    });
}

#[test]
fn a_namespace_hides_the_rest_of_the_keys() {
    run(async {
        let member = member();
        let proxy = grpc_proxy(&[member.url()], &["--namespace=ns/"]);
        let inside = proxy.client();
        let outside = member.client();
        let mut watch = inside.watch(pb::WatchCreateRequest { prev_kv: true, ..watch_all() }).await;
        outside.put("other", "hidden").await;
        inside.put("a", "1").await;
        inside.put("a", "2").await;
        assert_eq!(outside.get("ns/a").await.as_deref(), Some("2"));
        assert_eq!((inside.get("a").await.as_deref(), inside.get("other").await), (Some("2"), None));
        let mut events = watch.events().await;
        while events.len() < 2 {
            events.extend(watch.events().await);
        }
        let keys = events.iter().map(|event| event.kv.as_ref().unwrap().key.clone()).collect::<Vec<_>>();
        assert_eq!(keys, ["a", "a"]);
        assert_eq!(events[1].prev_kv.as_ref().map(|kv| kv.key.clone()), Some("a".into()));
        let all = pb::DeleteRangeRequest { key: vec![0].into(), range_end: vec![0].into(), prev_kv: true };
        let deleted = inside.kv().delete_range(all).await.unwrap().into_inner();
        assert_eq!((deleted.deleted, deleted.prev_kvs[0].key.clone()), (1, "a".into()));
        assert_eq!(outside.get("other").await.as_deref(), Some("hidden"));
        assert_eq!(inside.kv().put(put("", "")).await.unwrap_err().message(), "etcdserver: key is not provided");
    });
}

/// etcd's proxy answers reads of the keys that it owns by itself.
#[test]
#[ignore = "needs etcd"]
fn writes_wait_until_leasing_clients_have_given_up_the_keys() {
    let Some(etcd) = or_skip(etcd()) else { return };
    run(async {
        let member = member();
        let flags = ["--experimental-leasing-prefix=owners/"];
        let leasing = Proxy::start(&etcd, "grpc-proxy", &[member.url()], &flags).unwrap();
        let proxy = grpc_proxy(&[member.url()], &flags);
        let direct = member.client();
        let owner = leasing.client();
        let writer = proxy.client();
        for key in ["direct", "put", "txn", "deleted", "range/a", "range/b"] {
            direct.put(key, "old").await;
            let is_owned = async || {
                assert_eq!(owner.get(key).await.as_deref(), Some("old"));
                direct.get(&format!("owners/{key}")).await.ok_or_else(|| tonic::Status::unavailable("not owned yet"))
            };
            until("a client owns the key", is_owned).await;
        }
        direct.put("direct", "new").await;
        assert_eq!(owner.get("direct").await.as_deref(), Some("old"), "owned keys are read from the owner's cache");

        let revision = writer.put("put", "new").await;
        let read = owner.kv().range(key_range("put")).await.unwrap().into_inner();
        assert_eq!((&read.kvs[0].value[..], read.kvs[0].mod_revision), (&b"new"[..], revision));
        let txn = kvorum_testkit::client::put_all([put("txn", "new")]);
        let answer = writer.kv().txn(txn).await.unwrap().into_inner();
        assert!(answer.succeeded && answer.responses.len() == 1 && answer.header.unwrap().revision > revision);
        assert_eq!(owner.get("txn").await.as_deref(), Some("new"));
        for (key, range_end, count) in [("deleted", "", 1), ("range/", "range0", 2)] {
            let delete = pb::DeleteRangeRequest { key: key.into(), range_end: range_end.into(), prev_kv: true };
            let deleted = writer.kv().delete_range(delete).await.unwrap().into_inner();
            assert_eq!((deleted.deleted, deleted.prev_kvs.len()), (count, count as usize));
        }
        for key in ["deleted", "range/a", "range/b"] {
            assert_eq!(owner.get(key).await, None);
        }
        // Errors are those of the write itself.
        let error = writer.kv().put(put("", "")).await.unwrap_err();
        assert_eq!((error.code(), error.message()), (Code::InvalidArgument, "etcdserver: key is not provided"));
    });
}

#[test]
fn clients_that_watch_the_same_keys_share_one_watch() {
    const CLIENTS: usize = 20;
    run(async {
        let member = member();
        let proxy = grpc_proxy(&[member.url()], &[]);
        let mut watches = Vec::new();
        for _ in 0..CLIENTS {
            watches.push(proxy.client().watch(watch_all()).await);
        }
        let (_, metrics) = get(&member.client().address, "/metrics");
        let of_member =
            metrics.lines().find_map(|line| line.strip_prefix("etcd_debugging_mvcc_watcher_total ")).unwrap();
        assert_eq!(of_member, "1");
        assert_eq!(metric(&proxy, "etcd_grpc_proxy_watchers_coalescing_total"), (CLIENTS - 1) as f64);
        let first = member.client().put("a", "1").await;
        for watch in &mut watches {
            assert_eq!(watch.events().await[0].kv.as_ref().unwrap().mod_revision, first);
        }
        assert_eq!(metric(&proxy, "etcd_grpc_proxy_events_coalescing_total"), (CLIENTS - 1) as f64);
        // One that wants history gets it, and the others are not disturbed.
        let mut late = proxy.client().watch(pb::WatchCreateRequest { start_revision: first, ..watch_all() }).await;
        assert_eq!(late.events().await[0].kv.as_ref().unwrap().mod_revision, first);
        let second = member.client().put("a", "2").await;
        for watch in watches.iter_mut().chain([&mut late]) {
            assert_eq!(watch.events().await[0].kv.as_ref().unwrap().mod_revision, second);
        }
        drop((watches, late));
    });
}

fn progress_request() -> pb::watch_request::RequestUnion {
    pb::watch_request::RequestUnion::ProgressRequest(pb::WatchProgressRequest {})
}

fn watch_key(key: &'static str, start_revision: i64) -> pb::WatchCreateRequest {
    pb::WatchCreateRequest { key: key.into(), start_revision, ..pb::WatchCreateRequest::default() }
}

#[test]
fn a_progress_request_is_answered_after_all_events_up_to_the_current_revision() {
    run(async {
        let member = member();
        let proxy = grpc_proxy(&[member.url()], &["--namespace=ns/"]);
        let direct = member.client();
        let first = direct.put("ns/a", "1").await;
        let mut asking = proxy.client().watch(watch_key("idle", 0)).await;
        let mut other = proxy.client().watch(watch_key("idle", 0)).await;
        let last = direct.put("elsewhere", "1").await;
        // A member would ignore progress requests on a stream that has one of these watches.
        let _next = proxy.client().watch(watch_key("b", 0)).await;
        let _future = proxy.client().watch(watch_key("c", last + 1000)).await;
        asking.create(watch_key("a", first));
        asking.send(progress_request());
        assert!(asking.next().await.created);
        assert_eq!(asking.events().await.len(), 1);
        // The second answer needs nothing new from the cluster.
        for _ in 0..2 {
            let answer = asking.next().await;
            assert_eq!((answer.watch_id, answer.events.len(), answer.header.unwrap().revision), (-1, 0, last));
            asking.send(progress_request());
        }
        direct.put("ns/idle", "1").await;
        assert_eq!(other.events().await.len(), 1, "a client that has not asked gets no answer");
    });
}

#[test]
fn progress_never_contradicts_the_events_of_a_busy_watch() {
    run(async {
        let member = member();
        let proxy = grpc_proxy(&[member.url()], &[]);
        let writer = member.client();
        let mut reached = writer.put("busy", "1").await;
        let mut watch = proxy.client().watch(watch_key("busy", reached + 1)).await;
        watch.create(watch_key("idle", 0));
        assert!(watch.next().await.created);
        // Each revision from here on is an event of the first watch.
        let writing = tokio::spawn(async move {
            loop {
                writer.put("busy", "1").await;
            }
        });
        for _ in 0..20 {
            let current = member.client().status().await.header.unwrap().revision;
            watch.send(progress_request());
            loop {
                let answer = watch.next().await;
                if let Some(event) = answer.events.last() {
                    reached = event.kv.as_ref().unwrap().mod_revision;
                } else if answer.watch_id <= 0 {
                    assert_eq!(answer.header.unwrap().revision, reached);
                    assert!(reached >= current);
                    break;
                }
            }
        }
        writing.abort();
    });
}

#[test]
fn new_endpoints_are_logged() {
    run(async {
        let program = Program::new("kvorum", &kvorum());
        let cluster = Cluster::bootstrap(&[&program, &program], &[]).await;
        let proxy = grpc_proxy(&[cluster.members[0].url()], &["--endpoints-auto-sync-interval=100ms"]);
        let is_logged = |line: &str| line.contains("Resolver state updated") && line.contains(cluster.members[1].url());
        kvorum_testkit::wait::until_value(
            "the proxy finds the other member",
            || proxy.log(),
            |log| log.lines().any(is_logged),
        )
        .await;
    });
}

/// Asks for `count` different ranges with the keys from 0 to `last_key`. The client has no window, so it receives only
/// headers.
async fn ranges_without_window(proxy: &Proxy, last_key: u8, count: usize) -> Vec<http::Response<h2::RecvStream>> {
    let socket = tokio::net::TcpStream::connect(proxy.address()).await.unwrap();
    let (sender, connection) = h2::client::Builder::new().initial_window_size(0).handshake(socket).await.unwrap();
    tokio::spawn(connection);
    let mut calls = Vec::new();
    for number in 0..count {
        let request =
            http::Request::post("http://proxy/etcdserverpb.KV/Range").header("content-type", "application/grpc");
        let mut sender = sender.clone().ready().await.unwrap();
        let (response, mut body) = sender.send_request(request.body(()).unwrap(), false).unwrap();
        let range = pb::RangeRequest { range_end: format!("{last_key}-{number}").into(), ..key_range("0") };
        body.send_data(kvorum_api::framing::frame_of(&range), true).unwrap();
        calls.push(response);
    }
    let mut responses = Vec::new();
    for call in calls {
        responses.push(call.await.unwrap());
    }
    responses
}

#[test]
#[ignore = "long"]
fn a_client_that_reads_nothing_takes_at_most_256_mib() {
    run(async {
        let member = member();
        for key in 0..6 {
            member.client().put(&key.to_string(), vec![b'x'; 1_000_000]).await;
        }
        let check = async |keys: u8, calls| {
            let proxy = grpc_proxy(&[member.url()], &[]);
            let memory = || kvorum_testkit::usage::memory(proxy.process_id()).unwrap();
            assert_eq!(proxy.client().get("none").await, None);
            let before = memory().resident_bytes;
            let responses = ranges_without_window(&proxy, keys - 1, calls).await;
            let grown = memory().peak_bytes - before;
            assert!(grown <= 256 << 20, "{} MiB for replies of {keys} MB", grown >> 20);
            let last = responses.iter().filter_map(|response| response.headers().get("grpc-message")).next_back();
            assert_eq!(last.unwrap(), "etcdserver: too many requests");
            assert!(proxy.client().get("0").await.is_some(), "other clients are served");
        };
        tokio::join!(check(1, 400), check(6, 150));
    });
}

#[test]
fn calls_that_wait_count_towards_the_256_mib() {
    run(async {
        let member = member();
        let proxy = grpc_proxy(&[member.url()], &[]);
        let memory = || kvorum_testkit::usage::memory(proxy.process_id()).unwrap();
        assert_eq!(proxy.client().get("none").await, None);
        let before = memory().resident_bytes;
        let socket = tokio::net::TcpStream::connect(proxy.address()).await.unwrap();
        let (mut sender, connection) = h2::client::handshake(socket).await.unwrap();
        tokio::spawn(connection);
        // Streams that never send a request, with a token as long as a signed one.
        let token = http::HeaderValue::from_str(&"t".repeat(1000)).unwrap();
        let mut calls = Vec::new();
        for _ in 0..32_000 {
            let request = http::Request::post("http://proxy/etcdserverpb.Watch/Watch").header("token", &token);
            let request = request.header("content-type", "application/grpc").body(()).unwrap();
            sender = sender.ready().await.unwrap();
            calls.push(sender.send_request(request, false).unwrap());
        }
        let last = (&mut calls.last_mut().unwrap().0).await.unwrap();
        let grown = memory().peak_bytes - before;
        assert!(grown <= 256 << 20, "{} MiB", grown >> 20);
        assert_eq!(last.headers()["grpc-message"], "etcdserver: too many requests");
        assert!(!(&mut calls[5_000].0).await.unwrap().headers().contains_key("grpc-status"), "thousands are served");
        let unknown = http::Request::post(format!("http://proxy/etcdserverpb.KV/{}", "x".repeat(8000)));
        let unknown = unknown.header("content-type", "application/grpc").body(()).unwrap();
        let socket = tokio::net::TcpStream::connect(proxy.address()).await.unwrap();
        let (mut sender, connection) = h2::client::handshake(socket).await.unwrap();
        tokio::spawn(connection);
        let refusal = sender.send_request(unknown, true).unwrap().0.await.unwrap();
        let text = refusal.headers()["grpc-message"].to_str().unwrap();
        assert!(text.starts_with("unknown method xxx") && text.len() == 1024, "refusals are not counted: {text}");
        assert_eq!(proxy.client().get("none").await, None, "other clients are served");
    });
}

#[test]
fn a_client_that_reads_gets_more_replies_than_fit_at_once() {
    run(async {
        let member = member();
        for key in ["a", "b"] {
            member.client().put(key, vec![b'x'; 1_000_000]).await;
        }
        let proxy = grpc_proxy(&[member.url()], &[]);
        let client = proxy.client();
        let mut calls = tokio::task::JoinSet::new();
        for _ in 0..100 {
            let mut kv = client.kv();
            calls.spawn(async move {
                kv.range(kvorum_testkit::client::whole_range()).await.unwrap().into_inner().kvs.len()
            });
        }
        assert_eq!(calls.join_all().await, [2; 100]);
    });
}

#[test]
fn a_client_that_does_not_read_delays_no_other() {
    const EVENTS: usize = 64;
    run(async {
        let member = member();
        let proxy = grpc_proxy(&[member.url()], &[]);
        let mut silent = proxy.client().watch(watch_all()).await;
        let mut attentive = proxy.client().watch(watch_all()).await;
        let writer = member.client();
        let mut revisions = Vec::new();
        for _ in 0..EVENTS {
            // Together more than all buffers between member and client.
            revisions.push(writer.put("a", vec![b'x'; 512 * 1024]).await);
            let seen = attentive.events().await;
            assert_eq!(seen[0].kv.as_ref().unwrap().mod_revision, *revisions.last().unwrap());
        }
        // It has missed nothing.
        let mut seen = Vec::new();
        while seen.len() < EVENTS {
            seen.extend(silent.events().await.iter().map(|event| event.kv.as_ref().unwrap().mod_revision));
        }
        assert_eq!(seen, revisions);
    });
}

#[test]
#[ignore = "needs etcd"]
fn a_client_that_reads_no_snapshots_delays_no_other() {
    const SNAPSHOTS: usize = 16;
    // Kvorum sends fewer snapshots at a time than are needed to fill a connection.
    let Some(etcd) = or_skip(etcd()) else { return };
    run(async {
        let member = Member::start(&etcd, &[]).expect("etcd starts");
        let proxy = grpc_proxy(&[member.url()], &[]);
        let modest = proxy.client();
        for key in ["a", "b", "c", "d"] {
            modest.put(key, vec![b'x'; 1024 * 1024]).await;
        }
        let mut unread = Vec::new();
        for _ in 0..SNAPSHOTS {
            // Each needs a connection of its own: one connection would stop itself.
            let mut snapshot =
                proxy.client().maintenance().snapshot(pb::SnapshotRequest {}).await.unwrap().into_inner();
            snapshot.message().await.unwrap().unwrap();
            unread.push(snapshot);
        }
        for key in ["a", "b", "c", "d"] {
            modest.put(key, "1").await;
            assert_eq!(modest.get(key).await.as_deref(), Some("1"));
        }
        drop(unread);
    });
}

#[test]
fn calls_that_wait_take_no_streams_from_other_clients() {
    const STREAMS: usize = 8;
    run(async {
        let limit = format!("--max-concurrent-streams={STREAMS}");
        let member = Member::start(&kvorum(), &[&limit]).expect("a member starts");
        let proxy = grpc_proxy(&[member.url()], &[]);
        let greedy = proxy.client();
        for _ in 0..3 * STREAMS {
            let mut locks = LockClient::new(greedy.channel());
            tokio::spawn(async move { locks.lock(LockRequest { name: "lock".into(), lease: 0 }).await });
        }
        let modest = proxy.client();
        let waiting = pb::RangeRequest { key: "lock/".into(), range_end: "lock0".into(), ..Default::default() };
        until("the member has accepted as many as it can", async || {
            match modest.kv().range(waiting.clone()).await?.into_inner().count {
                count if count >= STREAMS as i64 => Ok(()),
                count => Err(tonic::Status::unavailable(count.to_string())),
            }
        })
        .await;
        modest.put("a", "1").await;
        assert_eq!(modest.get("a").await.as_deref(), Some("1"));
    });
}

#[test]
fn serializable_reads_come_from_the_cache_until_a_write_passes() {
    run(async {
        let member = member();
        let proxy = grpc_proxy(&[member.url()], &[]);
        let client = proxy.client();
        let direct = member.client();
        let read = async || {
            let request = pb::RangeRequest { serializable: true, ..key_range("a") };
            client.kv().range(request).await.unwrap().into_inner().kvs.first().map(|kv| kv.value.clone())
        };
        client.put("a", "1").await;
        assert_eq!(read().await, Some("1".into()));
        direct.put("a", "2").await;
        assert_eq!(read().await, Some("1".into()), "as in etcd, other writes are not noticed");
        assert_eq!(client.get("a").await.as_deref(), Some("2"));
        assert_eq!(read().await, Some("2".into()), "a linearizable read updates the cache");
        client.put("a", "3").await;
        assert_eq!(read().await, Some("3".into()));
        assert_eq!(metric(&proxy, "etcd_grpc_proxy_cache_hits_total"), 2.0);
        assert_eq!(metric(&proxy, "etcd_grpc_proxy_cache_misses_total"), 2.0);
    });
}

#[test]
fn clients_of_the_proxy_survive_the_death_of_a_member() {
    run(async {
        let program = Program::new("kvorum", &kvorum());
        let mut cluster = Cluster::bootstrap(&[&program, &program, &program], &[QUICK_ELECTIONS]).await;
        let urls = cluster.urls();
        let urls: Vec<&str> = urls.iter().map(String::as_str).collect();
        let grpc = grpc_proxy(&urls, &[]);
        let gateway = Proxy::start(&kvorum(), "gateway", &urls, &["--retry-delay=100ms"]).expect("the gateway starts");
        let client = grpc.client();
        let mut watch = client.watch(watch_all()).await;
        let mut keep_alive = client.keep_alive().await;
        let lease = client.grant(60).await;
        assert_eq!(keep_alive.renew(lease).await, 60);
        // A member without a leader refuses such a call at once, so that it is repeated; others wait for seconds.
        let write = async |client: Client| {
            let mut request = tonic::Request::new(put("a", "1"));
            request.metadata_mut().insert("hasleader", "true".parse().unwrap());
            let written = client.kv().put(request).await?.into_inner();
            Ok::<i64, tonic::Status>(written.header.unwrap().revision)
        };
        for killed in &mut cluster.members {
            tokio::task::block_in_place(|| killed.kill());
            for proxy in [&grpc, &gateway] {
                until("two of three members are enough", async || write(proxy.client()).await).await;
            }
            assert_eq!(keep_alive.renew(lease).await, 60);
            tokio::task::block_in_place(|| killed.restart()).expect("the member starts again");
            let last = until("a write succeeds", async || write(client.clone()).await).await;
            let mut before = 0;
            while before < last {
                for event in watch.events().await {
                    let revision = event.kv.unwrap().mod_revision;
                    assert!(revision > before, "{revision} after {before}");
                    before = revision;
                }
            }
        }
    });
}

#[test]
fn leases_are_renewed_in_time_whichever_member_is_frozen() {
    run(async {
        let program = Program::new("kvorum", &kvorum());
        let mut cluster = Cluster::bootstrap(&[&program; 3], &[QUICK_ELECTIONS]).await;
        let urls = cluster.urls();
        let proxy = grpc_proxy(&Vec::from_iter(urls.iter().map(String::as_str)), &[]);
        let lease = proxy.client().grant(15).await;
        let mut keep_alive = proxy.client().keep_alive().await;
        assert_eq!(keep_alive.renew(lease).await, 15);

        // The proxy's pings alone would end the stream to a frozen member after 30 s.
        let leader = cluster.leader().await;
        for frozen in [leader + 1, leader + 2, leader].map(|index| index % 3) {
            cluster.members[frozen].signal(kvorum_testkit::process::Signal::STOP);
            let renewed = tokio::time::timeout(std::time::Duration::from_secs(15), keep_alive.renew(lease)).await;
            assert_eq!(renewed, Ok(15));
            cluster.members[frozen].signal(kvorum_testkit::process::Signal::CONT);
            cluster.members[frozen].put_eventually("awake").await;
        }
    });
}

/// A port with TLS may log each request without TLS as a failure.
#[test]
fn the_gateway_probes_only_for_plain_clients_and_stops_if_no_endpoint_understands() {
    use std::io::{Read, Write};
    use std::net::{TcpListener, TcpStream};
    use std::sync::mpsc::channel;

    // Each port reports the first byte of a connection, and closes it.
    let (report, first_bytes) = channel();
    let ports = [(); 2].map(|()| {
        let (listener, report) = (TcpListener::bind("127.0.0.1:0").unwrap(), report.clone());
        let address = listener.local_addr().unwrap().to_string();
        std::thread::spawn(move || {
            for mut stream in listener.incoming().map_while(Result::ok) {
                let mut first = [0];
                if stream.read_exact(&mut first).is_ok() && report.send(first[0]).is_err() {
                    return;
                }
            }
        });
        address
    });
    let gateway = Proxy::start(&kvorum(), "gateway", &[&ports[0], &ports[1]], &[]).expect("the gateway starts");
    let connections_after = |first: u8, expected: usize| {
        TcpStream::connect(gateway.address()).unwrap().write_all(&[first]).unwrap();
        let mut seen: Vec<u8> = (0..expected).map(|_| first_bytes.recv_timeout(LONG).unwrap()).collect();
        // Any further round of probes would come within this time. A busy machine cannot make the test fail.
        seen.extend(first_bytes.recv_timeout(std::time::Duration::from_secs(2)));
        seen.sort_unstable();
        seen
    };

    let tls_handshake = 22;
    assert_eq!(connections_after(tls_handshake, 1), [tls_handshake]);
    assert_eq!(connections_after(b'P', 3), b"GGP", "one GET for each port, and the client's bytes once");
}

#[test]
fn tokens_of_clients_are_passed_on_and_nothing_is_shared_between_them() {
    run(async {
        let member = member();
        let proxy = grpc_proxy(&[member.url()], &[]);
        let client = proxy.client();
        let auth = proxy.client().auth();
        client.put("secret", "1").await;
        for name in ["root", "guest"] {
            let user =
                pb::AuthUserAddRequest { name: name.to_owned(), password: name.to_owned(), ..Default::default() };
            auth.clone().user_add(user).await.unwrap();
        }
        auth.clone().role_add(pb::AuthRoleAddRequest { name: "root".to_owned() }).await.unwrap();
        let grant = pb::AuthUserGrantRoleRequest { user: "root".to_owned(), role: "root".to_owned() };
        auth.clone().user_grant_role(grant).await.unwrap();
        auth.clone().auth_enable(pb::AuthEnableRequest {}).await.unwrap();
        let token = async |name: &str| {
            let login = pb::AuthenticateRequest { name: name.to_owned(), password: name.to_owned() };
            auth.clone().authenticate(login).await.unwrap().into_inner().token
        };
        let read = async |token: Option<&str>| {
            let mut request = tonic::Request::new(pb::RangeRequest { serializable: true, ..key_range("secret") });
            if let Some(token) = token {
                request.metadata_mut().insert("token", token.parse().unwrap());
            }
            client.kv().range(request).await.map(|reply| reply.into_inner().kvs.len())
        };
        let root = token("root").await;
        let guest = token("guest").await;
        assert_eq!(read(Some(&root)).await.unwrap(), 1);
        assert_eq!(read(Some(&guest)).await.unwrap_err().code(), Code::PermissionDenied);
        assert_eq!(read(None).await.unwrap_err().message(), "etcdserver: user name is empty");
        let mut watch = client.watch_stream().await;
        watch.create(watch_all());
        let refused = watch.next().await;
        assert!(refused.canceled && refused.cancel_reason.contains("user name is empty"), "{refused:?}");
    });
}

#[test]
fn a_watch_whose_token_ended_before_its_member_failed_gets_a_broken_stream() {
    run(async {
        let mut member = member();
        let proxy = Proxy::start(&server_under_test(), "grpc-proxy", &[member.url()], &[]).unwrap();
        let config = kvorum_client::Config::new([format!("http://{}", proxy.address())]).request_timeout(LONG);
        let root = kvorum_client::Client::connect_with(config.user("root", "root")).await.unwrap();
        root.auth().add_user("root", "root").await.unwrap();
        root.auth().add_role("root").await.unwrap();
        root.auth().grant_role("root", "root").await.unwrap();
        root.auth().enable().await.unwrap();

        let (requests, receiver) = tokio::sync::mpsc::unbounded_channel();
        let mut request = tonic::Request::new(tokio_stream::wrappers::UnboundedReceiverStream::new(receiver));
        let token = root.auth().authenticate("root", "root").await.unwrap().token;
        request.metadata_mut().insert("token", token.parse().unwrap());
        let responses = pb::watch_client::WatchClient::new(proxy.client().channel()).watch(request).await;
        let mut watch = Watch { requests, responses: responses.unwrap().into_inner() };
        watch.create(watch_all());
        assert!(watch.next().await.created);
        root.put("a", "1").await.unwrap();
        assert_eq!(watch.events().await.len(), 1);

        root.auth().change_password("root", "other").await.unwrap();
        member.stop();
        member.restart().unwrap();
        assert_eq!(watch.responses.message().await.map_err(|status| status.code()), Err(Code::Unavailable));
    });
}

/// The changes are made at the member, so the proxy sees none of them.
#[test]
#[ignore = "needs etcd"]
fn the_cache_answers_no_caller_whom_the_cluster_refuses() {
    let server = server_under_test();
    for program in [Some(kvorum()), or_skip(etcd())].into_iter().flatten() {
        run(async {
            let member = Member::start(&program, &["--bcrypt-cost=4"]).unwrap();
            let proxy = Proxy::start(&server, "grpc-proxy", &[member.url()], &["--namespace=ns/"]).unwrap();
            member.client().put("ns/secret", "1").await;
            let client = proxy.client();
            let read = async |token: &str| {
                let mut request = tonic::Request::new(pb::RangeRequest { serializable: true, ..key_range("secret") });
                if !token.is_empty() {
                    request.metadata_mut().insert("token", token.parse().unwrap());
                }
                let reply = client.kv().range(request).await;
                reply.map_or_else(|error| error.message().to_owned(), |reply| reply.into_inner().count.to_string())
            };
            let fill_cache = async |token: &str| {
                let hits = async || metric(&proxy, "etcd_grpc_proxy_cache_hits_total");
                let before = hits().await;
                assert_eq!([read(token).await, read(token).await], ["1", "1"]);
                assert_eq!(hits().await, before + 1.0);
            };
            let mut auth = member.client().auth();
            for name in ["root", "revoked", "deleted", "changed"].map(str::to_owned) {
                let user =
                    pb::AuthUserAddRequest { name: name.clone(), password: "p".to_owned(), ..Default::default() };
                auth.user_add(user).await.unwrap();
                auth.role_add(pb::AuthRoleAddRequest { name: name.clone() }).await.unwrap();
                let perm = Some(kvorum_api::authpb::Permission { key: "ns/secret".into(), ..Default::default() });
                let permission = pb::AuthRoleGrantPermissionRequest { name: name.clone(), perm };
                auth.role_grant_permission(permission).await.unwrap();
                auth.user_grant_role(pb::AuthUserGrantRoleRequest { user: name.clone(), role: name }).await.unwrap();
            }
            fill_cache("").await;
            auth.auth_enable(pb::AuthEnableRequest {}).await.unwrap();
            assert_eq!(read("").await, "etcdserver: user name is empty");

            let login = async |name: &str| {
                let login = pb::AuthenticateRequest { name: name.to_owned(), password: "p".to_owned() };
                member.client().auth().authenticate(login).await.unwrap().into_inner().token
            };
            let root: tonic::metadata::AsciiMetadataValue = login("root").await.parse().unwrap();
            let mut auth = pb::auth_client::AuthClient::with_interceptor(
                member.client().channel(),
                |mut request: tonic::Request<()>| {
                    request.metadata_mut().insert("token", root.clone());
                    Ok(request)
                },
            );
            for user in ["revoked", "deleted", "changed"] {
                let token = login(user).await;
                let name = user.to_owned();
                fill_cache(&token).await;
                let password = "new".to_owned();
                let change = pb::AuthUserChangePasswordRequest { name: name.clone(), password, ..Default::default() };
                match user {
                    "revoked" => auth.role_delete(pb::AuthRoleDeleteRequest { role: name }).await.map(drop),
                    "deleted" => auth.user_delete(pb::AuthUserDeleteRequest { name }).await.map(drop),
                    _ => auth.user_change_password(change).await.map(drop),
                }
                .unwrap();
                let error = if user == "revoked" { "permission denied" } else { "invalid auth token" };
                let (first, second, third) = tokio::join!(read(&token), read(&token), read(&token));
                assert_eq!([first, second, third], [(); 3].map(|()| format!("etcdserver: {error}")), "{user}");
            }
        });
    }
}

#[test]
fn pages_show_health_and_metrics() {
    run(async {
        let mut member = member();
        let metrics = free_address().to_string();
        let proxy = grpc_proxy(&[member.url()], &["--enable-pprof", &format!("--metrics-addr=http://{metrics}")]);
        let healthy = r#"{"health":"true","reason":""}"#.to_owned();
        for path in ["/health", "/proxy/health"] {
            assert_eq!(get(proxy.address(), path), (200, healthy.clone()), "{path}");
        }
        assert!(get(proxy.address(), "/metrics").1.contains("etcd_server_has_leader 1"));
        assert_eq!(get(proxy.address(), "/nothing").0, 404);
        let threads = "/debug/pprof/goroutine?debug=1";
        assert!(get(proxy.address(), threads).1.starts_with("threads by name:"));
        assert_eq!(get(&metrics, threads).0, 404, "etcd has it on the client port only");
        tokio::task::block_in_place(|| member.kill());
        let (status, body) = get(proxy.address(), "/health");
        assert_eq!(status, 503);
        assert!(body.starts_with(r#"{"health":"false","reason":"GET ERROR:"#), "{body}");
    });
}

#[test]
#[ignore = "needs etcd"]
fn proxies_with_the_same_prefix_list_each_other() {
    run(async {
        let member = member();
        let flags = ["--resolver-prefix=proxies", "--resolver-ttl=60"];
        let proxies = [grpc_proxy(&[member.url()], &flags), grpc_proxy(&[member.url()], &flags)];
        let mut addresses: Vec<&str> = proxies.iter().map(Proxy::address).collect();
        addresses.sort_unstable();
        for proxy in &proxies {
            let client = proxy.client();
            until("both are listed", async || {
                let list = client.cluster().member_list(pb::MemberListRequest::default()).await?.into_inner();
                let mut listed: Vec<String> = list.members.into_iter().flat_map(|member| member.client_urls).collect();
                listed.sort_unstable();
                if listed == addresses { Ok(()) } else { Err(tonic::Status::unavailable(format!("{listed:?}"))) }
            })
            .await;
        }
        // etcd's proxy reads and writes the same registrations.
        let Some(etcd) = or_skip(etcd()) else { return };
        let theirs = Proxy::start(&etcd, "grpc-proxy", &[member.url()], &flags).expect("etcd's proxy starts");
        for proxy in [&proxies[0], &theirs] {
            let client = proxy.client();
            until("all three are listed", async || {
                let list = client.cluster().member_list(pb::MemberListRequest::default()).await?.into_inner();
                if list.members.len() == 3 { Ok(()) } else { Err(tonic::Status::unavailable(format!("{list:?}"))) }
            })
            .await;
        }
    });
}

/// OpenShift starts a proxy for the metrics of each member, before a port that has no gRPC.
#[test]
#[ignore = "needs curl"]
fn metrics_are_served_with_other_certificates_than_those_of_the_member() {
    run(async {
        let folder = Folder::new();
        let authority = certificates::Authority::new("authority");
        let ca = certificates::write(folder.path(), "ca.crt", authority.pem());
        let spec = certificates::CertificateSpec {
            names: &["127.0.0.1"],
            common_name: "system:etcd-peer:a",
            ..Default::default()
        };
        let (certificate, key) = certificates::write_pair(folder.path(), "both", &authority.issue(spec));
        let flag = |name: &str, path: &std::path::Path| format!("--{name}={}", path.display());
        let serving = [flag("cert-file", &certificate), flag("key-file", &key), flag("trusted-ca-file", &ca)];
        let metrics_of_member = format!("https://{}", free_address());
        let listen = format!("--listen-metrics-urls={metrics_of_member}");
        let flags: Vec<&str> = serving.iter().map(String::as_str).chain([listen.as_str()]).collect();
        let _member = Member::start(&kvorum(), &flags).expect("a member starts");
        let metrics = free_address().to_string();
        let upstream = [
            flag("cacert", &ca),
            flag("cert", &certificate),
            flag("key", &key),
            format!("--metrics-addr=https://{metrics}"),
            "--advertise-client-url=".to_owned(),
        ];
        let flags: Vec<&str> = upstream.iter().chain(&serving).map(String::as_str).collect();
        let _proxy = grpc_proxy(&[&format!("{metrics_of_member}/")], &flags);
        let Some(curl) = or_skip(program("curl")) else { return };
        let mut request = std::process::Command::new(curl);
        request.args(["--silent", "--show-error", "--fail", "--cacert"]).arg(&ca).arg("--cert").arg(&certificate);
        request.arg("--key").arg(&key).arg(format!("https://{metrics}/metrics"));
        let page = tokio::task::spawn_blocking(move || kvorum_testkit::tools::run(&mut request)).await.unwrap();
        assert!(page.unwrap().contains("etcd_server_has_leader 1"));
    });
}

#[test]
fn tls_is_used_on_both_sides() {
    run(async {
        let folder = Folder::new();
        let authority = certificates::Authority::new("authority");
        let ca = certificates::write(folder.path(), "ca.crt", authority.pem());
        let spec = certificates::CertificateSpec { names: &["127.0.0.1", "localhost"], ..Default::default() };
        let (certificate, key) = certificates::write_pair(folder.path(), "both", &authority.issue(spec.clone()));
        let named = certificates::CertificateSpec { common_name: "root", ..spec };
        let (named_certificate, named_key) = certificates::write_pair(folder.path(), "named", &authority.issue(named));
        let flag = |name: &str, path: &std::path::Path| format!("--{name}={}", path.display());
        let serving = [flag("cert-file", &certificate), flag("key-file", &key), flag("trusted-ca-file", &ca)];
        let serving = serving.each_ref().map(String::as_str);
        let member = Member::start(&kvorum(), &serving).expect("a member starts");
        let upstream = [flag("cacert", &ca), flag("cert", &certificate), flag("key", &key)];
        let flags: Vec<&str> = upstream.iter().map(String::as_str).chain(serving).collect();
        let proxy = grpc_proxy(&[member.url()], &flags);
        let tls = kvorum_client::Tls::new().ca_file(&ca).identity_files(&certificate, &key);
        let config = kvorum_client::Config::new(format!("https://{}", proxy.address())).tls(tls).unwrap();
        let client = kvorum_client::Client::connect_with(config).await.unwrap();
        client.put("a", "1").await.unwrap();
        assert_eq!(client.get("a").await.unwrap().kvs[0].value, "1");
        // Members would take every client of such a proxy for root.
        let upstream = [flag("cacert", &ca), flag("cert", &named_certificate), flag("key", &named_key)];
        let flags = upstream.each_ref().map(String::as_str);
        let error = Proxy::start(&kvorum(), "grpc-proxy", &[member.url()], &flags).unwrap_err();
        assert!(error.contains("cert has non empty Common Name (root)"), "{error}");
    });
}

#[test]
fn connections_to_members_keep_the_last_good_files() {
    run(async {
        let folder = Folder::new();
        let authority = certificates::Authority::new("authority");
        let issued = authority.issue(certificates::CertificateSpec { names: &["127.0.0.1"], ..Default::default() });
        let flags = |owner: &str, names: [&str; 3]| {
            let files = names.into_iter().zip([authority.pem(), &issued.certificate, &issued.key]);
            let write = |name: &str, content| certificates::write(folder.path(), &format!("{owner}-{name}"), content);
            files.map(|(name, content)| format!("--{name}={}", write(name, content).display())).collect::<Vec<_>>()
        };
        let serving = flags("member", ["trusted-ca-file", "cert-file", "key-file"]);
        let serving: Vec<&str> = serving.iter().map(String::as_str).collect();
        let mut member = Member::start(&kvorum(), &serving).expect("a member starts");
        let upstream = flags("proxy", ["cacert", "cert", "key"]);
        let proxy = grpc_proxy(&[member.url()], &upstream.iter().map(String::as_str).collect::<Vec<_>>());
        std::fs::remove_file(folder.join("proxy-cacert")).unwrap();
        certificates::write(folder.path(), "proxy-key", &issued.key[..100]);
        member.kill();
        member.restart().unwrap();
        let client = proxy.client();
        until("a write passes", async || client.try_put(put("a", "1")).await).await;
        let log = proxy.log();
        let warnings: Vec<&str> = log.lines().filter(|line| line.contains("using the last good one")).collect();
        for cause in ["proxy-cacert: No such file", "proxy-key: ends in the middle of a PEM block: write it again"] {
            assert!(warnings.iter().any(|line| line.contains(cause)), "{cause}: {log}");
        }
    });
}

/// A proxy in front of a stand-in for a member, which passes each call of `method` to `serve`.
async fn proxy_to_mock<F: Future<Output = ()> + Send + 'static>(
    method: &'static str,
    serve: impl Fn(h2::RecvStream, h2::server::SendResponse<bytes::Bytes>) -> F + Clone + Send + 'static,
) -> Proxy {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            let serve = serve.clone();
            tokio::spawn(async move {
                let Ok(mut connection) = kvorum_net::bursts::server_builder().handshake(socket).await else { return };
                while let Some(Ok((request, respond))) = connection.accept().await {
                    if request.uri().path().ends_with(method) {
                        tokio::spawn(serve(request.into_body(), respond));
                    }
                }
            });
        }
    });
    tokio::task::spawn_blocking(move || Proxy::start(&server_under_test(), "grpc-proxy", &[&url], &[]).unwrap())
        .await
        .unwrap()
}

/// However slow a round trip is, our client and the proxy need only one: the member answers when it has all requests.
#[test]
fn many_leases_are_renewed_in_one_round_trip() {
    const LEASES: i64 = 15_000;
    run(async {
        let proxy = proxy_to_mock(
            "/LeaseKeepAlive",
            async |mut body: h2::RecvStream, mut respond: h2::server::SendResponse<_>| {
                let mut requests = kvorum_api::framing::Unframer::default();
                let mut count = 0;
                while count < LEASES {
                    let data = body.data().await.unwrap().unwrap();
                    body.flow_control().release_capacity(data.len()).unwrap();
                    requests.push(data);
                    count += std::iter::from_fn(|| requests.take()).count() as i64;
                }
                let mut answers = respond.send_response(http::Response::new(()), false).unwrap();
                for id in 1..=LEASES {
                    let answer = pb::LeaseKeepAliveResponse { header: None, id, ttl: 600 };
                    answers.send_data(kvorum_api::framing::frame_of(&answer), false).unwrap();
                }
                std::future::pending().await
            },
        )
        .await;
        let config = kvorum_client::Config::new([proxy.address()]).request_timeout(kvorum_testkit::wait::LONG);
        let lease = kvorum_client::Lease::new(&kvorum_client::Connection::lazy(config).unwrap());
        let mut all: Vec<_> = (1..=LEASES).map(|id| lease.keep_alive(id)).collect();
        for keep_alive in &mut all {
            assert_eq!(keep_alive.next().await.unwrap().unwrap().ttl, 600);
        }
    });
}

/// clientv3 repeats a write that is answered with CANCELED.
#[test]
fn a_write_that_is_canceled_behind_the_proxy_stays_in_doubt() {
    run(async {
        let proxy = proxy_to_mock("/Put", |_, mut respond| async move { respond.send_reset(h2::Reason::CANCEL) }).await;
        let error = proxy.client().try_put(put("a", "1")).await.unwrap_err();
        let expected = kvorum_api::EtcdError::TimeoutDueToConnectionLost.text();
        assert_eq!((error.code(), error.message()), (Code::Unavailable, expected));
    });
}

type MockCall = (h2::RecvStream, h2::server::SendResponse<bytes::Bytes>);

/// A proxy, and the calls that it makes.
async fn proxy_to_calls() -> (Proxy, tokio::sync::mpsc::UnboundedReceiver<MockCall>) {
    let (sender, calls) = tokio::sync::mpsc::unbounded_channel();
    let proxy = proxy_to_mock("", move |body, respond| {
        drop(sender.send((body, respond)));
        std::future::ready(())
    });
    (proxy.await, calls)
}

fn answer((_, mut respond): MockCall, status: Option<&kvorum_api::status::Status>) {
    let mut stream = respond.send_response(http::Response::new(()), false).unwrap();
    stream.send_data(kvorum_api::framing::frame_of(&()), false).unwrap();
    stream.send_trailers(kvorum_net::grpc::trailers(status)).unwrap();
}

/// The member admits the first caller to a cached reply, and refuses everybody from then on.
#[test]
fn a_caller_does_not_share_a_check_that_began_before_it_arrived() {
    run(async {
        let (proxy, mut calls) = proxy_to_calls().await;
        let client = proxy.client();
        let read = || {
            let mut kv = client.kv();
            let request = pb::RangeRequest { serializable: true, ..key_range("a") };
            tokio::spawn(async move { kv.range(request).await.map(drop).map_err(|error| error.code()) })
        };
        let filling = read();
        answer(calls.recv().await.unwrap(), None);
        assert_eq!(filling.await.unwrap(), Ok(()));
        let first = read();
        let check = calls.recv().await.unwrap();
        let second = read();
        assert_eq!(metric(&proxy, "etcd_grpc_proxy_cache_hits_total"), 0.0);
        answer(check, None);
        assert_eq!(first.await.unwrap(), Ok(()));
        tokio::spawn(async move {
            while let Some(call) = calls.recv().await {
                answer(call, Some(&kvorum_api::EtcdError::PermissionDenied.into()));
            }
        });
        assert_eq!(second.await.unwrap(), Err(Code::PermissionDenied));
    });
}

#[test]
fn a_cached_reply_that_expires_during_its_check_is_read_again() {
    run(async {
        let (proxy, mut calls) = proxy_to_calls().await;
        let mut kv = proxy.client().kv();
        let request = pb::RangeRequest { serializable: true, ..key_range("a") };
        let reads = tokio::spawn(async move { kv.range(request.clone()).await.and(kv.range(request).await).map(drop) });
        answer(calls.recv().await.unwrap(), None);
        let _unanswered_check = calls.recv().await.unwrap();
        answer(calls.recv().await.unwrap(), None);
        reads.await.unwrap().unwrap();
        assert_eq!(metric(&proxy, "etcd_grpc_proxy_cache_hits_total"), 0.0);
    });
}

#[test]
fn a_connection_has_128_reads_at_a_time() {
    run(async {
        let (proxy, mut calls) = proxy_to_calls().await;
        let client = proxy.client();
        for mut kv in std::iter::repeat_n(client.kv(), 129) {
            tokio::spawn(async move { kv.range(key_range("a")).await.map(drop) });
        }
        let mut waiting = Vec::new();
        while waiting.len() < 128 {
            waiting.push(calls.recv().await.unwrap());
        }
        assert!(tokio::time::timeout(std::time::Duration::from_millis(200), calls.recv()).await.is_err());
        answer(waiting.remove(0), None);
        drop(calls.recv().await.unwrap());
    });
}
