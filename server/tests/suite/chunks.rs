//! Each message of a JSON stream is one chunk of HTTP/1.1. `interop` compares the chunks with etcd's.

use kvorum_api::etcdserverpb as pb;
use kvorum_testkit::client::put;
use kvorum_testkit::http::Chunks;
use kvorum_testkit::process::Member;
use kvorum_testkit::tools::kvorum;
use kvorum_testkit::wait::run;
use serde_json::Value;

const WATCH_ALL: &str = r#"{"create_request":{"key":"AA==","range_end":"AA==","prev_kv":true}}"#;

fn start() -> Member {
    Member::start(&kvorum(), &["--unsafe-no-fsync"]).expect("the member starts")
}

/// Parses the next chunk by itself. The newline has a chunk of its own after 2 KiB or more.
fn next_result(chunks: &mut Chunks) -> Option<Value> {
    let chunk = chunks.next()?;
    assert_eq!(chunk.ends_with('\n'), chunk.trim_end().len() < 2048, "a chunk of {} bytes", chunk.len());
    if !chunk.ends_with('\n') {
        assert_eq!(chunks.next().as_deref(), Some("\n"));
    }
    let mut message: Value = serde_json::from_str(&chunk).expect("a chunk is one message");
    Some(message["result"].take())
}

fn next_event_count(chunks: &mut Chunks) -> usize {
    next_result(chunks).expect("the watch continues")["events"].as_array().map_or(0, Vec::len)
}

#[test]
fn the_messages_of_a_watch_are_neither_joined_nor_cut() {
    run(async {
        let member = start();
        let client = member.client();
        let mut chunks = Chunks::post(member.url(), "/v3/watch", WATCH_ALL);
        assert_eq!(next_event_count(&mut chunks), 0);

        futures_util::future::join_all((0..200).map(|_| client.put("small", "v"))).await;
        for _ in 0..200 {
            assert_eq!(next_event_count(&mut chunks), 1);
        }
        for bytes in [1_000, 3_000, 20_000, 70_000, 1_400_000, 1_400_000] {
            client.put("large", vec![7; bytes]).await;
            assert_eq!(next_event_count(&mut chunks), 1, "{bytes} bytes");
        }

        // The deletion of these keys is sent in slices.
        for batch in 0..40 {
            let put = |key| pb::request_op::Request::RequestPut(put(&format!("many/{batch}/{key}"), [7; 800]));
            let success = (0..100).map(|key| pb::RequestOp { request: Some(put(key)) }).collect();
            client.kv().txn(pb::TxnRequest { success, ..Default::default() }).await.expect("a transaction");
            assert_eq!(next_event_count(&mut chunks), 100);
        }
        let all = pb::DeleteRangeRequest { key: "many/".into(), range_end: "many0".into(), prev_kv: false };
        client.kv().delete_range(all).await.expect("a deletion");
        assert_eq!(next_event_count(&mut chunks), 4_000);
    });
}

#[test]
fn each_blob_of_a_snapshot_and_each_renewal_is_one_chunk() {
    run(async {
        let member = start();
        member.client().put("large", vec![7; 200_000]).await;
        let mut snapshot = Chunks::post(member.url(), "/v3/maintenance/snapshot", "{}");
        assert!(std::iter::from_fn(|| next_result(&mut snapshot)).count() > 200_000 / (32 * 1024));

        let request = format!(r#"{{"ID":"{}"}}"#, member.client().grant(600).await);
        let mut renewals = Chunks::post(member.url(), "/v3/lease/keepalive", &request.repeat(50));
        assert_eq!(std::iter::from_fn(|| next_result(&mut renewals)).count(), 50);
    });
}
