//! Each message of a JSON stream is one chunk of HTTP/1.1, or one frame of a WebSocket. `interop` compares the
//! chunks with etcd's.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;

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

/// Opens a WebSocket, and sends a short request.
fn open_websocket(member: &Member, path: &str, request: &str) -> BufReader<TcpStream> {
    let socket = TcpStream::connect(member.url().trim_start_matches("http://")).expect("the port is open");
    socket.set_read_timeout(Some(std::time::Duration::from_secs(60))).expect("the option can be set");
    let mut socket = BufReader::new(socket);
    let head = format!(
        "GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\
         Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n"
    );
    socket.get_mut().write_all(head.as_bytes()).expect("sent");
    assert!((&mut socket).lines().any(|line| line.expect("a line").is_empty()));
    let frame = [&[0x81, 0x80 | request.len() as u8, 0, 0, 0, 0], request.as_bytes()].concat();
    socket.get_mut().write_all(&frame).expect("sent");
    socket
}

/// Parses the next frame by itself.
fn next_frame(socket: &mut BufReader<TcpStream>) -> Value {
    let mut read = |count: usize| {
        let mut bytes = vec![0; count];
        socket.read_exact(&mut bytes).expect("a frame");
        bytes
    };
    let head = read(2);
    assert_eq!(head[0], 0x81, "a frame is a whole text");
    let length = match head[1] {
        126 => read(2),
        127 => read(8),
        length => vec![length],
    };
    let text = read(length.iter().fold(0, |length, byte| length << 8 | usize::from(*byte)));
    assert!(text.ends_with(b"}"));
    serde_json::from_slice(&text).expect("a frame is one message")
}

#[test]
fn a_message_of_a_websocket_is_one_frame() {
    run(async {
        let member = start();
        let mut watch = open_websocket(&member, "/v3/watch", WATCH_ALL);
        assert_eq!(next_frame(&mut watch)["result"]["created"], true);
        for bytes in [3, 3_000, 210_000, 1_200_000, 3] {
            member.client().put(&bytes.to_string(), vec![7; bytes]).await;
            let value = next_frame(&mut watch)["result"]["events"][0]["kv"]["value"].take();
            assert_eq!(value.as_str().map(str::len), Some(bytes / 3 * 4));
        }
        let mut unknown = open_websocket(&member, "/v3/unknown", "{}");
        assert_eq!(next_frame(&mut unknown)["message"], "Not Found");
    });
}
