//! The limits for the size of a request, each at its value and just above, at a member and at the gRPC proxy.

use kvorum_api::etcdserverpb::{self as pb, request_op::Request};
use kvorum_api::framing::frame_of;
use kvorum_api::prost::Message;
use kvorum_testkit::client::{key_range, put};
use kvorum_testkit::ports::free_address;
use kvorum_testkit::process::{Member, Proxy};
use kvorum_testkit::{run, tools};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::embed::raw::{Http2, frame};

const HEAD_BYTES_MAX: usize = 64 * 1024;

fn start(member_flags: &[&str], proxy_flags: &[&str]) -> (Member, Proxy) {
    let program = tools::server_under_test().expect("a server");
    let member = Member::start(&program, member_flags).expect("the member starts");
    let proxy = Proxy::start(&program, "grpc-proxy", &[member.url()], proxy_flags).expect("the proxy starts");
    (member, proxy)
}

fn address(url: &str) -> &str {
    url.trim_start_matches("http://")
}

/// The status code of the response to these bytes. The connection stays open until it has arrived.
async fn status_code(address: &str, request: &str) -> u16 {
    let mut socket = TcpStream::connect(address).await.expect("the port is open");
    // The server may refuse before it has read everything.
    drop(socket.write_all(request.as_bytes()).await);
    let mut start = [0; 12];
    socket.read_exact(&mut start).await.expect("a response");
    String::from_utf8_lossy(&start[9..]).parse().expect("a status code")
}

#[test]
fn the_head_of_an_http1_request() {
    run(async {
        let [metrics, proxy_metrics] = [(); 2].map(|()| free_address().to_string());
        let (member, proxy) = start(
            &[&format!("--listen-metrics-urls=http://{metrics}")],
            &[&format!("--metrics-addr=http://{proxy_metrics}")],
        );
        for port in [address(member.url()), address(member.peer_url()), &metrics, proxy.address(), &proxy_metrics] {
            let head = |headers: &str| format!("GET /nothing HTTP/1.1\r\nHost: m\r\n{headers}\r\n");
            let long = |bytes: usize| head(&format!("X: {}\r\n", "x".repeat(bytes - head("X: \r\n").len())));
            let many = |count: usize| head(&"X: x\r\n".repeat(count - 1));
            for (request, code) in [
                (long(HEAD_BYTES_MAX), 404),
                (long(HEAD_BYTES_MAX + 1), 431),
                (long(500_000), 431),
                (many(100), 404),
                (many(101), 431),
            ] {
                assert_eq!(status_code(port, &request).await, code, "{} bytes to {port}", request.len());
            }
        }
    });
}

#[test]
fn the_headers_of_an_http2_request() {
    run(async {
        let (member, proxy) = start(&[], &[]);
        let path = "/etcdserverpb.Maintenance/Status";
        // HTTP/2 counts 32 bytes for each header besides its name and value.
        let others = ":methodPOST:schemehttp:authoritymember:pathcontent-typeapplication/grpctetrailersx".len();
        let room = HEAD_BYTES_MAX - others - path.len() - 7 * 32;
        for port in [address(member.url()), proxy.address()] {
            for (bytes, code) in [(room - 1, 200), (room + 1, 431)] {
                let value = "0".repeat(bytes).parse().expect("a header");
                let connection = Http2::connect(port).await;
                let answer =
                    connection.call(path, frame(b""), |request| drop(request.headers_mut().insert("x", value)));
                assert_eq!(answer.await.expect("an answer").http_status, code, "{bytes} bytes to {port}");
            }
        }
    });
}

/// A request of exactly this size, with one long key.
fn range_of(bytes: usize) -> pb::RangeRequest {
    let with_key = |bytes| key_range(&"k".repeat(bytes));
    with_key(2 * bytes - with_key(bytes).encoded_len())
}

/// The text of the status of a call of the KV service; empty if it succeeds.
async fn kv(address: &str, method: &str, request: &impl Message) -> String {
    let connection = Http2::connect(address).await;
    let answer = connection.call(&format!("/etcdserverpb.KV/{method}"), frame_of(request), |_| {}).await;
    answer.expect("an answer").status().1
}

#[test]
fn messages() {
    const MESSAGE_BYTES_MAX: usize = 100_000 + 512 * 1024;
    const PROXY_BYTES_MAX: usize = 4 << 20;
    run(async {
        let (member, proxy) = start(&["--max-request-bytes=100000"], &["--max-send-bytes=5000000"]);
        let (member, proxy) = (address(member.url()), proxy.address());
        // The entry of the log has a header besides the request.
        assert_eq!(kv(member, "Put", &put("k", "v".repeat(99_950))).await, "");
        assert_eq!(kv(member, "Put", &put("k", "v".repeat(100_000))).await, "etcdserver: request is too large");
        assert_eq!(kv(member, "Range", &range_of(MESSAGE_BYTES_MAX)).await, "");
        for (port, bytes, limit) in [
            (member, MESSAGE_BYTES_MAX + 1, MESSAGE_BYTES_MAX),
            (proxy, PROXY_BYTES_MAX, MESSAGE_BYTES_MAX),
            (proxy, PROXY_BYTES_MAX + 1, PROXY_BYTES_MAX),
        ] {
            let text = kv(port, "Range", &range_of(bytes)).await;
            assert!(text.ends_with(&format!("({bytes} vs. {limit})")), "{text}");
        }
    });
}

#[test]
fn transactions() {
    const TOO_MANY: &str = "etcdserver: too many operations in txn request";
    run(async {
        let (member, proxy) = start(&["--max-txn-ops=40000"], &[]);
        let (member, proxy) = (address(member.url()), proxy.address());
        let txn = |request, count| {
            let success = vec![pb::RequestOp { request: Some(request) }; count];
            pb::TxnRequest { success, ..pb::TxnRequest::default() }
        };
        let wide = |count| txn(Request::RequestRange(key_range("k")), count);
        let deep = |nested| (0..nested).fold(wide(1), |inner, _| txn(Request::RequestTxn(inner), 1));
        for (port, at, above) in
            [(member, wide(40_000), wide(40_001)), (member, deep(128), deep(129)), (proxy, wide(32_768), wide(32_769))]
        {
            assert_eq!([kv(port, "Txn", &at).await, kv(port, "Txn", &above).await], ["", TOO_MANY], "{port}");
        }
    });
}

#[test]
fn bodies_of_http1_requests() {
    const JSON_BYTES_MAX: usize = 2 * (100_000 + 512 * 1024);
    run(async {
        let (member, _) = start(&["--max-request-bytes=100000"], &[]);
        let (client, peer) = (address(member.url()), address(member.peer_url()));
        let long = |bytes: usize| format!(r#"{{"key":"YQ=="{}}}"#, " ".repeat(bytes - 14));
        let deep =
            |levels: usize| format!(r#"{{"key":"YQ==","x":{}{}}}"#, "[".repeat(levels - 1), "]".repeat(levels - 1));
        for (port, path, body, code) in [
            (client, "/v3/kv/range", long(JSON_BYTES_MAX), 200),
            (client, "/v3/kv/range", long(JSON_BYTES_MAX + 1), 429),
            (client, "/v3/kv/range", deep(10_000), 200),
            (client, "/v3/kv/range", deep(10_001), 400),
            // Read, and found to be no request.
            (peer, "/leases", "\0".repeat(64 * 1024), 400),
            (peer, "/leases", "\0".repeat(64 * 1024 + 1), 413),
        ] {
            let request = format!("POST {path} HTTP/1.1\r\nHost: m\r\nContent-Length: {}\r\n\r\n{body}", body.len());
            assert_eq!(status_code(port, &request).await, code, "{} bytes to {path}", body.len());
        }
    });
}
