//! The memory of the program `kvorum`, as the kernel counts it.

use kvorum_api::etcdserverpb as pb;
use kvorum_api::framing::frame_of;
use kvorum_testkit::client::{put, put_all};
use kvorum_testkit::process::Member;
use kvorum_testkit::usage::{self, Memory};
use kvorum_testkit::{run, tools, wait};
use prost::Message;
use tokio::net::TcpStream;

/// A start holds the key of each stored revision until it has sorted them. Without requests, nothing else would make
/// the allocator return that memory.
#[test]
fn an_idle_member_returns_the_memory_that_only_its_start_needed() {
    const KEY_BYTES: usize = 1500;
    const KEYS: usize = 128;
    const ROUNDS: usize = 400;
    run(async {
        let mut member =
            Member::start(&tools::kvorum(), &["--backend-batch-interval=50ms"]).expect("the member starts");
        let request = put_all((0..KEYS).map(|key| put(&format!("{key:KEY_BYTES$}"), "")));
        for _ in 0..ROUNDS {
            member.client().kv().txn(request.clone()).await.expect("the keys are put");
        }
        member.stop();
        member.restart().expect("the member restarts");
        let memory = || usage::memory(member.process_id()).expect("the member runs");
        let is_returned = |memory: &Memory| memory.anonymous_bytes < memory.peak_bytes / 2;
        wait::until_value("the memory is less than half of its peak", memory, is_returned).await;
    });
}

/// A start meets short values before their tombstones, and values with pages of their own after them.
#[test]
fn a_start_loads_only_the_current_values() {
    const DELETED_BYTES: usize = 80_000_000;
    for value_bytes in [1_500, 4_000] {
        run(async {
            let flags = ["--wal-segment-bytes=4000000"];
            let mut member = Member::start(&tools::server_under_test(), &flags).expect("the member starts");
            let peak = |member: &Member| usage::memory(member.process_id()).expect("the member runs").peak_bytes;
            let empty = peak(&member);

            let mut kv = member.client().kv();
            for round in 0..DELETED_BYTES / value_bytes / 100 {
                let puts = (0..100).map(|job| put(&format!("job/{round}/{job}"), vec![7; value_bytes]));
                kv.txn(put_all(puts)).await.expect("the keys are put");
            }
            let jobs = pb::DeleteRangeRequest { key: "job/".into(), range_end: "job0".into(), prev_kv: false };
            kv.delete_range(jobs).await.expect("the keys are deleted");
            member.client().put("kept", vec![7; 777_000]).await;

            member.stop();
            member.restart().expect("the member restarts");
            let added = peak(&member).saturating_sub(empty) as usize;
            assert!(added < DELETED_BYTES / 2, "{added} bytes with values of {value_bytes} bytes");
            member.until_logged(r#""loaded values into memory","size-bytes":7770"#).await;
        });
    }
}

#[test]
fn a_long_list_is_not_in_memory_as_a_whole_whatever_its_options() {
    const KEYS: usize = 120;
    const VALUE_BYTES: usize = 1 << 20;
    run(async {
        let member = Member::start(&tools::kvorum(), &["--value-budget-bytes=0"]).expect("the member starts");
        for number in 0..KEYS {
            member.client().put(&format!("key-{number:03}"), &"v".repeat(VALUE_BYTES)).await;
        }
        let memory = || usage::memory(member.process_id()).expect("the member runs").anonymous_bytes as usize;

        let all = pb::RangeRequest { key: "k".into(), range_end: "l".into(), ..Default::default() };
        let filtered = pb::RangeRequest { min_mod_revision: 1, ..all.clone() };
        let descending = pb::RangeRequest { sort_order: pb::range_request::SortOrder::Descend.into(), ..all.clone() };
        for request in [all, filtered, descending] {
            let before = memory();
            let mut body = begin_range(&member, &request).await;
            let added = memory().saturating_sub(before);
            assert!(added < KEYS * VALUE_BYTES / 2, "{added} bytes for {request:?}");

            let mut reply = Vec::new();
            while let Some(chunk) = body.data().await {
                let chunk = chunk.expect("a part of the reply");
                body.flow_control().release_capacity(chunk.len()).expect("the window opens");
                reply.extend_from_slice(&chunk);
            }
            let reply = pb::RangeResponse::decode(&reply[5..]).expect("a whole reply");
            assert_eq!((reply.kvs.len(), reply.count, reply.more), (KEYS, KEYS as i64, false));
            assert_eq!(reply.header.expect("a header").revision, 1 + KEYS as i64);
            assert_eq!(reply.kvs[0].key, if request.sort_order == 0 { "key-000" } else { "key-119" });
        }
    });
}

/// Sends a range, and returns its unread reply once the headers have arrived.
async fn begin_range(member: &Member, request: &pb::RangeRequest) -> h2::RecvStream {
    let socket = TcpStream::connect(member.url().trim_start_matches("http://")).await.expect("the port is open");
    let mut settings = h2::client::Builder::new();
    settings.initial_window_size(1 << 20).initial_connection_window_size(1 << 20);
    let (sender, connection) = settings.handshake(socket).await.expect("a handshake");
    tokio::spawn(connection);

    let head = http::Request::post("http://member/etcdserverpb.KV/Range").header("content-type", "application/grpc");
    let mut sender = sender.ready().await.expect("a free stream");
    let (response, mut stream) = sender.send_request(head.body(()).expect("valid"), false).expect("sent");
    stream.send_data(frame_of(request), true).expect("sent");
    response.await.expect("a reply").into_body()
}

#[test]
fn a_request_past_a_limit_is_rejected_before_it_is_decoded() {
    const ITEMS: usize = 300_000;
    let member = Member::start(&tools::kvorum(), &[]).expect("the member starts");
    let peak = || usage::memory(member.process_id()).expect("the member runs").peak_bytes;
    let before = peak();

    let items = vec!["{}"; ITEMS].join(",");
    for (path, body, error) in [
        ("diagnostics/examine", format!(r#"{{"reports":[{items}]}}"#), "at most 64 members"),
        ("diagnostics/examine", format!(r#"{{"reports":[{{"slow_requests":[{items}]}}]}}"#), "items together"),
        ("kv/txn", format!(r#"{{"failure":[{items}]}}"#), "too many operations"),
        ("kv/txn", format!(r#"{{"success":[{{"request_txn":{{"success":[{items}]}}}}]}}"#), "too many operations"),
    ] {
        let (_, reply) = kvorum_testkit::http::post(member.url(), &format!("/v3/{path}"), &body);
        assert!(reply.contains(error), "{path}: {reply}");
        let added = peak() - before;
        assert!(added < 80 * ITEMS as u64, "{added} bytes for {error:?}");
    }
}

#[test]
fn the_check_says_how_much_room_the_stored_keys_leave() {
    let mut member = Member::start(&tools::kvorum(), &[]).expect("the member starts");
    run(async {
        for round in 0..80 {
            let puts = (0..100).map(|key| put(&format!("{round}/{key:3000}"), ""));
            member.client().kv().txn(put_all(puts)).await.expect("the keys are put");
        }
    });
    member.stop();

    let memory_row = |mebibytes: u64| {
        let mut check = std::process::Command::new(tools::kvorum());
        check.args(["--check", "--data-dir"]).arg(member.folder().join("data"));
        let output = check.arg(format!("--memory-limit-bytes={}", mebibytes << 20)).output().expect("the check runs");
        let report = String::from_utf8_lossy(&output.stdout).into_owned();
        report.lines().find(|row| row.contains("this process may use")).expect(&report).to_owned()
    };
    let (tight, full_at_the_start, roomy) = (memory_row(32), memory_row(48), memory_row(256));
    assert!(tight.starts_with("warning") && tight.contains("would reject puts"), "{tight}");
    assert!(full_at_the_start.contains("which leaves"), "{full_at_the_start}");
    assert!(roomy.starts_with("ok") && roomy.contains("which leaves"), "{roomy}");
}

#[test]
fn the_check_warns_of_more_connection_threads_than_fit() {
    let folder = kvorum_testkit::Folder::new();
    let warns = |threads: usize| {
        let mut check = std::process::Command::new(tools::kvorum());
        check.args(["--check", "--memory-limit-bytes=536870912", "--data-dir"]).arg(folder.join("data"));
        let output = check.arg(format!("--connection-threads={threads}")).output().expect("the check runs");
        String::from_utf8_lossy(&output.stdout).contains("the memory limit allows for 4")
    };
    assert_eq!([4, 5].map(warns), [false, true]);
}

/// With 128 threads, floods of calls got members with 256 or 512 MiB killed.
#[test]
fn a_member_starts_no_more_connection_threads_than_fit() {
    for (given, started) in [(3, 3), (128, 4)] {
        let flags = ["--memory-limit-bytes=536870912", &format!("--connection-threads={given}")];
        let member = Member::start(&tools::kvorum(), &flags).expect("the member starts");
        let threads = || {
            let all = std::fs::read_dir(format!("/proc/{}/task", member.process_id())).expect("the member runs");
            let names = all.flatten().filter_map(|thread| std::fs::read_to_string(thread.path().join("comm")).ok());
            names.filter(|name| name.starts_with("connections-")).count()
        };
        run(wait::until_value("the threads have their names", threads, |count| *count >= started));
        assert_eq!(threads(), started);
    }
}
