//! The chunks and WebSocket messages of the JSON gateway.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::Command;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures_util::future::join_all;
use kvorum_testkit::http::{Chunks, post};
use kvorum_testkit::ports::free_port;
use kvorum_testkit::process::{Member, Proxy};
use kvorum_testkit::tools;
use kvorum_testkit::wait::LONG;
use serde_json::Value;

use super::compare;

const WATCH: &str = r#"{"create_request":{"key":"YQ==","prev_kv":true}}"#;

/// Sizes of values around those of the buffers on the way.
const VALUE_BYTES: [usize; 8] = [1, 300, 3_000, 16_500, 33_000, 66_000, 500_000, 1_400_000];

/// One message, without the ids of cluster and member, and whether its newline was a chunk of its own. Panics unless
/// the next chunk is exactly one message.
fn next_message(chunks: &mut Chunks<impl BufRead>) -> Option<(Value, bool)> {
    let chunk = chunks.next()?;
    let is_split = !chunk.ends_with('\n');
    if is_split {
        assert_eq!(chunks.next().as_deref(), Some("\n"), "after a chunk of {} bytes", chunk.len());
    }
    Some((parse(&chunk), is_split))
}

/// Keeps only the revision of the header, and the lengths of long strings.
fn parse(message: &str) -> Value {
    fn shorten(value: &mut Value) {
        match value {
            Value::Object(fields) => {
                fields.retain(|name, _| !["cluster_id", "member_id", "raft_term"].contains(&name.as_str()));
                fields.values_mut().for_each(shorten);
            }
            Value::Array(values) => values.iter_mut().for_each(shorten),
            Value::String(text) if text.len() > 100 => *value = text.len().into(),
            _ => {}
        }
    }
    let mut value = serde_json::from_str(message).expect("exactly one message");
    shorten(&mut value);
    value
}

/// Writes a burst and then values of all sizes, for a client that reads nothing meanwhile. Returns their number.
async fn write_values(member: &Member) -> usize {
    let client = member.client();
    join_all((0..50).map(|_| client.put("a", "v"))).await;
    for bytes in VALUE_BYTES {
        client.put("a", vec![7; bytes]).await;
    }
    50 + VALUE_BYTES.len()
}

#[tokio::test]
async fn each_response_of_a_watch_is_a_chunk_also_behind_the_tcp_gateway() {
    compare(&[], async |program, member| {
        let address = member.url().trim_start_matches("http://");
        let gateway = Proxy::start(program, "gateway", &[address], &[]).expect("the gateway starts");
        let mut watches = [member.url(), gateway.address()].map(|url| Chunks::post(url, "/v3/watch", WATCH));
        let mut messages = Vec::from_iter(watches.iter_mut().map(next_message));
        let count = write_values(member).await;
        for watch in &mut watches {
            messages.extend((0..count).map(|_| next_message(watch)));
        }
        messages
    })
    .await;
}

/// The ids in a header have any length, so the sizes around Go's buffer are found by trying.
#[tokio::test]
async fn the_newline_is_a_chunk_of_its_own_from_the_same_size_on() {
    compare(&[], async |_, member| {
        let create = |id| format!(r#"{{"create_request":{{"key":"YQ==","watch_id":{id}}}}}"#);
        let mut watch = Chunks::post(member.url(), "/v3/watch", &[1, 10, 100, 1000].map(create).concat());
        watch.by_ref().take(4).for_each(drop);

        let mut seen = BTreeSet::new();
        for bytes in (1_300..1_420).step_by(3) {
            member.client().put("a", vec![7; bytes]).await;
            let messages = watch.by_ref().filter(|chunk| chunk != "\n").take(4);
            seen.extend(messages.map(|chunk| (chunk.trim_end().len(), chunk.ends_with('\n'))));
        }
        seen.retain(|(bytes, _)| (2_044..2_052).contains(bytes));
        assert_eq!(seen.len(), 8);
        seen
    })
    .await;
}

#[tokio::test]
async fn renewals_observations_and_errors_are_chunks() {
    compare(&[], async |_, member| {
        let url = member.url();
        let whole = |path, body: &str| {
            let mut chunks = Chunks::post(url, path, body);
            (chunks.code, Vec::from_iter(std::iter::from_fn(|| next_message(&mut chunks))))
        };
        post(url, "/v3/lease/grant", r#"{"ID":7,"TTL":600}"#);
        let renewals = [0, 1, 5].map(|count| whole("/v3/lease/keepalive", &r#"{"ID":7}{"ID":8}"#.repeat(count)));

        let campaign = |bytes| {
            let value = STANDARD.encode(vec![7; bytes]);
            post(url, "/v3/election/campaign", &format!(r#"{{"name":"ZQ==","lease":7,"value":"{value}"}}"#))
        };
        campaign(2);
        let mut observer = Chunks::post(url, "/v3/election/observe", r#"{"name":"ZQ=="}"#);
        let mut leaders = vec![next_message(&mut observer)];
        for bytes in VALUE_BYTES {
            campaign(bytes);
            leaders.push(next_message(&mut observer));
        }

        post(url, "/v3/auth/user/add", r#"{"name":"root","password":"secret"}"#);
        post(url, "/v3/auth/role/add", r#"{"name":"root"}"#);
        post(url, "/v3/auth/user/grant", r#"{"user":"root","role":"root"}"#);
        post(url, "/v3/auth/enable", "{}");
        (renewals, leaders, whole("/v3/maintenance/snapshot", "{}"))
    })
    .await;
}

#[tokio::test]
async fn an_error_after_messages_is_the_last_chunk() {
    compare(&[], async |_, member| {
        let requests = format!(r#"{{"ID":8}}{{"ID":"{}"}}"#, "x".repeat(10));
        let mut renewals = Chunks::post(member.url(), "/v3/lease/keepalive", &requests);
        let after_bad_request = Vec::from_iter(std::iter::from_fn(|| next_message(&mut renewals)));

        // The words of the error depend on who notices the deadline first.
        let mut socket = TcpStream::connect(member.url().trim_start_matches("http://")).expect("the port is open");
        let head = format!("Host: localhost\r\nGrpc-Timeout: 3S\r\nContent-Length: {}", WATCH.len());
        write!(socket, "POST /v3/watch HTTP/1.1\r\n{head}\r\n\r\n{WATCH}").expect("the request is sent");
        let mut watch = Chunks::of(BufReader::new(socket));
        let messages = std::iter::from_fn(|| next_message(&mut watch));
        let kinds = Vec::from_iter(messages.map(|(message, is_split)| (message["error"].is_object(), is_split)));
        (after_bad_request, kinds)
    })
    .await;
}

/// The databases differ in size, so the result is the set of the blobs' kinds, and the last message.
fn snapshot_shape(mut chunks: Chunks<impl BufRead>) -> (BTreeSet<(u64, bool)>, (usize, bool)) {
    let mut messages = Vec::from_iter(std::iter::from_fn(|| next_message(&mut chunks)));
    let (digest, is_split) = messages.pop().expect("a snapshot ends with its digest");
    let has_more = |(message, _): &(Value, bool)| message["result"]["remaining_bytes"].is_string();
    assert!(!has_more(&messages.pop().expect("the end of the file")) && messages.iter().all(has_more));
    let blob_bytes = |message: &Value| message["result"]["blob"].as_u64().expect("a long blob");
    let blobs = messages.iter().map(|(message, is_split)| (blob_bytes(message), *is_split));
    (blobs.collect(), (digest["result"]["blob"].as_str().expect("a short blob").len(), is_split))
}

#[tokio::test]
async fn each_blob_of_a_snapshot_is_a_chunk_also_with_tls() {
    let Some(curl) = tools::or_skip(tools::program("curl")) else { return };
    let [plain, secure] = ["http", "https"].map(|scheme| format!("{scheme}://127.0.0.1:{}", free_port()));
    let listen = format!("--listen-client-urls={plain},{secure}");
    compare(&[&listen, "--auto-tls"], async |_, _| {
        post(&plain, "/v3/kv/put", &format!(r#"{{"key":"YQ==","value":"{}"}}"#, "A".repeat(1_000_000)));
        let mut download = Command::new(&curl);
        download.args(["--silent", "--show-error", "--include", "--raw", "--http1.1", "--insecure", "--data", "{}"]);
        let response = tools::run(download.arg(format!("{secure}/v3/maintenance/snapshot"))).expect("a snapshot");
        let with_tls = snapshot_shape(Chunks::of(response.as_bytes()));
        (with_tls, snapshot_shape(Chunks::post(&plain, "/v3/maintenance/snapshot", "{}")))
    })
    .await;
}

/// Opens a WebSocket, and sends one short message.
fn open_web_socket(url: &str, path: &str, message: &str) -> BufReader<TcpStream> {
    const UPGRADE: &str = "Host: localhost\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\
                           Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==";
    let mut socket = TcpStream::connect(url.trim_start_matches("http://")).expect("the port is open");
    socket.set_read_timeout(Some(LONG)).expect("a socket has a timeout");
    write!(socket, "GET {path} HTTP/1.1\r\n{UPGRADE}\r\n\r\n").expect("the request is sent");
    let mut socket = BufReader::new(socket);
    socket.by_ref().lines().find(|line| line.as_ref().expect("a response").is_empty());

    // A final text frame, whose mask of zeros changes nothing.
    let head = [0x81, 0x80 | message.len() as u8, 0, 0, 0, 0];
    socket.get_mut().write_all(&[&head, message.as_bytes()].concat()).expect("the message is sent");
    socket
}

/// The opcode and the text of the next message, which may have several frames (RFC 6455, section 5.2).
fn next_web_message(socket: &mut impl Read) -> (u8, String) {
    let mut read = |count: usize| {
        let mut bytes = vec![0; count];
        socket.read_exact(&mut bytes).map(|()| bytes).expect("the rest of a frame")
    };
    let number = |bytes: Vec<u8>| bytes.into_iter().fold(0, |number, byte| number << 8 | usize::from(byte));
    let (mut opcode, mut payload) = (0, Vec::new());
    loop {
        let head = read(2);
        let length = match head[1] {
            126 => number(read(2)),
            127 => number(read(8)),
            length => length.into(),
        };
        opcode |= head[0] & 0x0f;
        payload.extend(read(length));
        if head[0] & 0x80 != 0 {
            return (opcode, String::from_utf8(payload).expect("text"));
        }
    }
}

#[tokio::test]
async fn each_response_of_a_watch_is_a_web_socket_message() {
    compare(&[], async |_, member| {
        let mut socket = open_web_socket(member.url(), "/v3/watch", WATCH);
        let mut next = || {
            let (opcode, text) = next_web_message(&mut socket);
            (opcode, text.ends_with('\n'), parse(&text))
        };
        let created = next();
        (created, Vec::from_iter((0..write_values(member).await).map(|_| next())))
    })
    .await;
}
