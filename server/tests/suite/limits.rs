//! Limits, each at its value and just above, on every way into a member and at the gRPC proxy. `limits.txt` names the
//! tests of each row of `docs/limits.md`; those of long times and large numbers are in their crates.

use std::sync::Arc;

use futures_util::future::join_all;
use futures_util::{SinkExt, StreamExt};
use kvorum_api::etcdserverpb::{self as pb, request_op::Request};
use kvorum_api::framing::frame_of;
use kvorum_api::prost::Message;
use kvorum_testkit::client::{key_range, put};
use kvorum_testkit::http::metric;
use kvorum_testkit::ports::free_address;
use kvorum_testkit::process::{Member, Proxy, Signal};
use kvorum_testkit::{run, tools, usage, wait};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpStream, UnixStream};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::protocol::{Message as WebMessage, Role};

use crate::embed::raw::{Http2, frame, http1_with};
use crate::grpc_options::{compressed, with_gzip};

const HEAD_BYTES_MAX: usize = 64 * 1024;

/// A member and a proxy in front of it.
struct Servers {
    member: Member,
    /// The member's URLs for clients: plain, with TLS, and a Unix socket.
    urls: [String; 3],
    proxy: Proxy,
}

fn start(member_flags: &[&str], proxy_flags: &[&str]) -> Servers {
    let program = tools::server_under_test();
    let mut member = Member::prepare(&program, &[]);
    let socket = format!("unix://{}", member.folder().file("socket"));
    let urls = [member.url().to_owned(), format!("https://{}", free_address()), socket];
    let flags = [&format!("--listen-client-urls={}", urls.join(",")), "--auto-tls"];
    member.set_flags(flags.iter().chain(member_flags).map(|flag| (*flag).to_owned()).collect());
    member.restart().expect("the member starts");
    let proxy = Proxy::start(&program, "grpc-proxy", &[member.url()], proxy_flags).expect("the proxy starts");
    Servers { member, urls, proxy }
}

trait Socket: AsyncRead + AsyncWrite + Unpin + Send {}
impl<S: AsyncRead + AsyncWrite + Unpin + Send> Socket for S {}

/// Connects to a URL or an address. With TLS it asks for this protocol.
async fn connect(url: &str, protocol: &str) -> Box<dyn Socket> {
    let (scheme, address) = url.split_once("://").unwrap_or(("http", url));
    if scheme == "unix" {
        return Box::new(UnixStream::connect(address).await.expect("the socket is open"));
    }
    let socket = TcpStream::connect(address).await.expect("the port is open");
    if scheme == "http" {
        return Box::new(socket);
    }
    let config = kvorum_client::Tls::new().insecure_skip_verify().rustls_config().expect("no files are needed");
    let mut config = Arc::unwrap_or_clone(config);
    config.alpn_protocols = vec![protocol.into()];
    let connector = tokio_rustls::TlsConnector::from(Arc::new(config));
    Box::new(connector.connect("localhost".try_into().expect("a name"), socket).await.expect("a handshake"))
}

async fn http2(url: &str) -> Http2 {
    Http2::over(connect(url, "h2").await).await
}

/// The status code of the response to these bytes. The connection stays open until it has arrived.
async fn status_code(url: &str, request: &str) -> u16 {
    ask(&mut connect(url, "http/1.1").await, request).await.expect("a response")
}

/// `None` if the connection is closed instead.
async fn ask(socket: &mut impl Socket, request: &str) -> Option<u16> {
    // The server may refuse before it has read everything.
    drop(socket.write_all(request.as_bytes()).await);
    drop(socket.flush().await);
    let mut start = [0; 12];
    socket.read_exact(&mut start).await.ok()?;
    Some(String::from_utf8_lossy(&start[9..]).parse().expect("a status code"))
}

#[test]
fn every_row_names_its_tests() {
    let page = std::fs::read_to_string(tools::workspace_root().join("docs/limits.md")).expect("the page exists");
    let cells = page.lines().filter_map(|line| line.strip_prefix("| ")?.split(" | ").next());
    let listed: Vec<_> =
        include_str!("limits.txt").lines().filter(|line| !line.is_empty() && !line.starts_with('#')).collect();
    let has_details = |pair: &&[&str]| pair[1].starts_with(' ');
    let rows: Vec<_> = listed.windows(2).filter(has_details).filter_map(|pair| pair[0].strip_suffix(':')).collect();
    assert_eq!(cells.filter(|cell| *cell != "what").collect::<Vec<_>>(), rows, "update limits.txt");
    for line in listed.iter().filter(|line| line.starts_with(' ') && !line.contains("not tested:")) {
        let mut words = line.split_whitespace();
        let file = words.next().expect("a file");
        let source = std::fs::read_to_string(tools::workspace_root().join(file)).expect(file);
        words.for_each(|test| assert!(source.contains(&format!("fn {test}(")), "{file} has no test {test}"));
    }
}

#[test]
fn the_head_of_an_http1_request() {
    run(async {
        let [metrics, proxy_metrics] = [(); 2].map(|()| format!("http://{}", free_address()));
        let Servers { member, urls, proxy } =
            start(&[&format!("--listen-metrics-urls={metrics}")], &[&format!("--metrics-addr={proxy_metrics}")]);
        for port in
            urls.iter().map(String::as_str).chain([member.peer_url(), &metrics, proxy.address(), &proxy_metrics])
        {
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
        let servers = start(&[], &[]);
        let path = "/etcdserverpb.Maintenance/Status";
        // HTTP/2 counts 32 bytes for each header besides its name and value.
        let others = ":methodPOST:schemehttp:authoritymember:pathcontent-typeapplication/grpctetrailersx".len();
        let room = HEAD_BYTES_MAX - others - path.len() - 7 * 32;
        for port in servers.urls.iter().map(String::as_str).chain([servers.proxy.address()]) {
            for (bytes, code) in [(room - 1, 200), (room, 431)] {
                let value = "0".repeat(bytes).parse().expect("a header");
                let connection = http2(port).await;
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
async fn kv(url: &str, method: &str, request: &impl Message) -> String {
    let answer = http2(url).await.call(&format!("/etcdserverpb.KV/{method}"), frame_of(request), |_| {}).await;
    answer.expect("an answer").status().1
}

#[test]
fn messages() {
    const MESSAGE_BYTES_MAX: usize = 100_000 + 512 * 1024;
    const PROXY_BYTES_MAX: usize = 4 << 20;
    run(async {
        let servers = start(&["--max-request-bytes=100000"], &["--max-send-bytes=5000000"]);
        let program = tools::server_under_test();
        let strict = Proxy::start(&program, "grpc-proxy", &[servers.member.url()], &["--max-send-bytes=9000"]);
        let proxy = servers.proxy.address();
        let strict = strict.expect("the proxy starts");
        for url in &servers.urls {
            // The entry of the log has a header besides the request.
            assert_eq!(kv(url, "Put", &put("k", "v".repeat(99_950))).await, "");
            assert_eq!(kv(url, "Put", &put("k", "v".repeat(100_000))).await, "etcdserver: request is too large");
        }
        let members = servers.urls.iter().map(|url| (url.as_str(), MESSAGE_BYTES_MAX));
        for (url, limit) in members.chain([(proxy, PROXY_BYTES_MAX), (strict.address(), 9_000)]) {
            for bytes in [limit, limit + 1] {
                let gzip = compressed(&range_of(bytes).encode_to_vec());
                let inflated = http2(url).await.call("/etcdserverpb.KV/Range", gzip, with_gzip).await;
                let plain = kv(url, "Range", &range_of(bytes)).await;
                // What the first proxy lets pass, the member refuses.
                if let Some(exceeded) = [limit, MESSAGE_BYTES_MAX].into_iter().find(|limit| bytes > *limit) {
                    assert!(plain.ends_with(&format!("({bytes} vs. {exceeded})")), "{plain}");
                }
                for text in [plain, inflated.expect("an answer").status().1] {
                    let is_refused = text.trim_end_matches(')').ends_with(&format!(" {limit}"));
                    assert_eq!(
                        (is_refused, text.is_empty()),
                        (bytes > limit, bytes == limit && url != proxy),
                        "{text}"
                    );
                }
            }
        }
    });
}

#[test]
fn transactions() {
    const TOO_MANY: &str = "etcdserver: too many operations in txn request";
    run(async {
        let servers = start(&["--max-txn-ops=40000"], &[]);
        let member = servers.member.url();
        let proxy = servers.proxy.address();
        let flags = ["--namespace=n/", "--experimental-leasing-prefix=l/"];
        let rewriting = Proxy::start(&tools::server_under_test(), "grpc-proxy", &[member], &flags);
        let rewriting = rewriting.expect("the proxy starts");
        let txn = |request, count| {
            let success = vec![pb::RequestOp { request: Some(request) }; count];
            pb::TxnRequest { success, ..pb::TxnRequest::default() }
        };
        let wide = |count| txn(Request::RequestRange(key_range("k")), count);
        let write = txn(Request::RequestPut(put("k", "")), 1);
        let deep = |nested| (0..nested).fold(write.clone(), |inner, _| txn(Request::RequestTxn(inner), 1));
        for (port, at, above) in [
            (member, wide(40_000), wide(40_001)),
            (member, deep(128), deep(129)),
            (proxy, wide(32_768), wide(32_769)),
            (proxy, deep(49), deep(50)),
            (rewriting.address(), deep(47), deep(48)),
        ] {
            assert_eq!([kv(port, "Txn", &at).await, kv(port, "Txn", &above).await], ["", TOO_MANY], "{port}");
        }
    });
}

#[test]
fn bodies_of_http1_requests() {
    const JSON_BYTES_MAX: usize = 2 * (100_000 + 512 * 1024);
    run(async {
        let servers = start(&["--max-request-bytes=100000"], &[]);
        let [client, secure, socket] = servers.urls.each_ref().map(String::as_str);
        let peer = servers.member.peer_url();
        let long = |bytes: usize| format!(r#"{{"key":"YQ=="{}}}"#, " ".repeat(bytes - 14));
        let followed = |bytes: usize| long(14) + &" ".repeat(bytes - 14);
        let watch = |bytes: usize| format!(r#"{{"create_request":{{}}{}}}"#, " ".repeat(bytes - 21));
        let deep =
            |levels: usize| format!(r#"{{"key":"YQ==","x":{}{}}}"#, "[".repeat(levels - 1), "]".repeat(levels - 1));
        let zeros = |bytes| "\0".repeat(bytes);
        for (port, path, body, limit, codes) in [
            (client, "/v3/kv/range", &long as &dyn Fn(usize) -> String, JSON_BYTES_MAX, [200, 429]),
            (secure, "/v3/kv/range", &long, JSON_BYTES_MAX, [200, 429]),
            (socket, "/v3/kv/range", &long, JSON_BYTES_MAX, [200, 429]),
            (client, "/v3/kv/range", &followed, JSON_BYTES_MAX, [200, 429]),
            (client, "/v3/watch", &watch, JSON_BYTES_MAX, [200, 429]),
            (client, "/v3/kv/range", &deep, 10_000, [200, 400]),
            // Read, and found to be no request.
            (peer, "/leases", &zeros, 64 * 1024, [400, 413]),
        ] {
            for (body, code) in [body(limit), body(limit + 1)].iter().zip(codes) {
                let request =
                    format!("POST {path} HTTP/1.1\r\nHost: m\r\nContent-Length: {}\r\n\r\n{body}", body.len());
                assert_eq!(status_code(port, &request).await, code, "{} bytes to {port}{path}", body.len());
            }
        }
    });
}

async fn watch_by_web_socket(url: &str) -> WebSocketStream<Box<dyn Socket>> {
    const UPGRADE: &str = "GET /v3/watch HTTP/1.1\r\nHost: m\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\
                           Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n";
    let mut socket = connect(url, "http/1.1").await;
    assert_eq!(ask(&mut socket, UPGRADE).await, Some(101));
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(socket.read_u8().await.expect("the rest of the response"));
    }
    WebSocketStream::from_raw_socket(socket, Role::Client, None).await
}

#[test]
fn messages_of_a_web_socket() {
    run(async {
        let servers = start(&[], &[]);
        for url in &servers.urls {
            let mut socket = watch_by_web_socket(url).await;
            for (bytes, is_answered) in [(64 * 1024, true), (64 * 1024 + 1, false)] {
                drop(
                    socket
                        .send(WebMessage::text(r#"{"create_request":{}}"#.to_owned() + &" ".repeat(bytes - 21)))
                        .await,
                );
                assert_eq!(
                    matches!(socket.next().await, Some(Ok(WebMessage::Text(_)))),
                    is_answered,
                    "{bytes} to {url}"
                );
            }
        }
    });
}

#[test]
fn the_budget_knows_the_memory_of_web_sockets() {
    const SOCKETS: u64 = 400;
    const CONNECTION_BYTES: u64 = 48 * 1024;
    run(async {
        for request_bytes in [100, 60_000] {
            let servers = start(&[], &[]);
            let used_bytes = || usage::memory(servers.member.process_id()).expect("it runs").anonymous_bytes;
            let before = used_bytes();
            let mut sockets = Vec::new();
            for _ in 0..SOCKETS {
                let mut socket = watch_by_web_socket(servers.member.url()).await;
                let request = format!("{:request_bytes$}", r#"{"create_request":{}}"#);
                socket.send(WebMessage::text(request)).await.expect("the request is sent");
                assert!(matches!(socket.next().await, Some(Ok(WebMessage::Text(_)))));
                sockets.push(socket);
            }

            // The metric follows the budget within a second.
            let is_counted = async || {
                let streams = metric(servers.member.url(), "kvorum_memory_streams_bytes").expect("a metric");
                let (used, counted) = (used_bytes() - before, SOCKETS * CONNECTION_BYTES + streams as u64);
                if used <= counted { Ok(()) } else { Err(format!("{used} bytes are used, {counted} counted")) }
            };
            wait::try_until("all is counted", wait::LONG / 10, is_counted).await.expect("no memory is left out");
        }
    });
}

#[test]
fn the_text_of_a_status() {
    run(async {
        let servers = start(&[], &[]);
        for url in [servers.member.url(), servers.proxy.address()] {
            for (bytes, is_complete) in [(1024, true), (1025, false)] {
                let text = format!("unknown service {}z", "x".repeat(bytes - 17));
                let answer = http2(url).await.call(&format!("/{}/M", &text[16..]), frame(b""), |_| {}).await;
                let found = answer.expect("an answer").status().1;
                assert_eq!((found.len(), found == text), (1024, is_complete), "{found}");
            }
        }
    });
}

#[test]
fn lists_of_the_console() {
    run(async {
        let servers = start(&["--max-txn-ops=2000"], &[]);
        let client = servers.member.client();
        // In base64, the prefixes are `YQ==`, `Yg==` and `Yw==`. The keys below `c` have 1 KiB each.
        for (prefix, count, digits) in [("a", 1000, 4), ("b", 1001, 4), ("c", 257, 1023)] {
            let key = |number| Some(Request::RequestPut(put(&format!("{prefix}{number:0digits$}"), "")));
            let success = (0..count).map(|number| pb::RequestOp { request: key(number) }).collect();
            client.kv().txn(pb::TxnRequest { success, ..pb::TxnRequest::default() }).await.expect("writes");
        }
        futures_util::future::join_all((0..101).map(|_| client.put("d", ""))).await;
        for (path, fields, list, count, continues) in [
            ("folder", r#""prefix":"YQ==""#, "entries", 1000, false),
            ("folder", r#""prefix":"Yg==""#, "entries", 1000, true),
            ("folder", r#""prefix":"Yw==""#, "entries", 256, true),
            ("revisions", r#""key":"ZA==""#, "revisions", 100, false),
        ] {
            let path = format!("/v3/keys/{path}");
            let body = format!(r#"{{"limit":5000,{fields}}}"#);
            let (_, _, json) = http1_with(&client.address, "POST", &path, &[], &body).await;
            let json: serde_json::Value = serde_json::from_str(&json).expect("JSON");
            assert_eq!(
                (json[list].as_array().map(Vec::len), json["next"].is_string()),
                (Some(count), continues),
                "{body}"
            );
        }
    });
}

/// A client that lets the member send nothing asks for one long reply after the other.
#[test]
fn unread_replies_of_every_kind() {
    use kvorum_testkit::client::whole_range;
    run(async {
        let url = format!("https://{}", free_address());
        let flags = [&format!("--listen-client-urls=http://127.0.0.1:0,{url}"), "--auto-tls"];
        let mut member = kvorum_embedded::Member::prepare_with_flags(&flags).expect("valid flags");
        member.config.requests.connection_limits.held.connection_bytes = 1_000_000;
        member.restart();
        for key in ["a", "b", "c"] {
            member.client().put(key, vec![0; 300_000]).await;
        }
        let success = vec![pb::RequestOp { request: Some(Request::RequestRange(whole_range())) }];
        let range = frame_of(&whole_range());
        let txn = frame_of(&pb::TxnRequest { success, ..Default::default() });
        let page_bytes = http1_with(&member.client().address, "GET", "/metrics", &[], "").await.2.len();
        for (path, body, content_type, reply_bytes) in [
            ("/etcdserverpb.KV/Range", &range, "application/grpc", 300_000),
            ("/etcdserverpb.KV/RangeStream", &range, "application/grpc", 300_000),
            ("/etcdserverpb.KV/Txn", &txn, "application/grpc", 300_000),
            ("/metrics", &range, "text/plain", page_bytes),
        ] {
            let handshake = h2::client::Builder::new().initial_window_size(0).handshake(connect(&url, "h2").await);
            let (mut sender, connection) = handshake.await.expect("a handshake");
            tokio::spawn(connection);
            let mut unread = Vec::new();
            loop {
                let request = http::Request::post(format!("https://m{path}")).header("content-type", content_type);
                sender = sender.ready().await.expect("the connection is open");
                let (response, mut stream) =
                    sender.send_request(request.body(()).expect("a request"), false).expect("a stream");
                drop(stream.send_data(body.clone(), true));
                let response = response.await.expect("a response");
                let message = response.headers().get("grpc-message");
                if response.status() == 429 || message.is_some_and(|text| text == "etcdserver: too many requests") {
                    break;
                }
                unread.push(response);
                assert!(unread.len() <= 1_000_000 / reply_bytes + 2, "{path} is not refused");
            }
            assert!(unread.len() >= 2, "{path}");
        }
    });
}

#[test]
fn values_count_while_they_are_collected_for_a_sort() {
    run(async {
        let flags = ["--value-budget-bytes=0", "--connection-threads=1"];
        let mut member = kvorum_embedded::Member::prepare_with_flags(&flags).expect("valid flags");
        member.restart();
        member.client().put("large", vec![0; 1_100_000]).await;
        member.stop();

        member.config.requests.connection_limits.held.connection_bytes = 1_000_000;
        member.restart();
        for number in 0..40 {
            member.client().put(&format!("{number:02}"), vec![0; 100_000]).await;
        }

        let sort_target = pb::range_request::SortTarget::Value.into();
        let sort = async |end: &'static str, refusal| {
            let range = pb::RangeRequest { range_end: end.into(), sort_target, keys_only: true, ..key_range("00") };
            let success = vec![pb::RequestOp { request: Some(Request::RequestRange(range.clone())) }];
            let in_txn = member.client().kv().txn(pb::TxnRequest { success, ..Default::default() }).await;
            for error in [member.client().kv().range(range).await.err(), in_txn.err()] {
                assert_eq!(error.as_ref().map(|status| status.message()), refusal);
            }
        };
        sort("40", None).await;

        // Another client leaves a long reply unread.
        let socket = connect(&member.client_url(), "h2").await;
        let (sender, connection) =
            h2::client::Builder::new().initial_window_size(0).handshake(socket).await.expect("a handshake");
        tokio::spawn(connection);
        let request = http::Request::post("http://m/etcdserverpb.KV/Range").header("content-type", "application/grpc");
        let mut sender = sender.ready().await.expect("the connection is open");
        let (response, mut stream) = sender.send_request(request.body(()).expect("valid"), false).expect("a stream");
        stream.send_data(frame_of(&key_range("large")), true).expect("sent");
        let _unread = response.await.expect("the reply begins");

        sort("09", None).await;
        sort("40", Some("etcdserver: too many requests")).await;
    });
}

/// The client neither reads the reply nor cancels its call.
#[test]
fn a_long_reply_is_not_sent_beyond_its_deadline() {
    run(async {
        let member = Member::start(&tools::server_under_test(), &[]).expect("the member starts");
        for key in ["a", "b", "c"] {
            member.client().put(key, vec![0; 300_000]).await;
        }
        let handshake = h2::client::Builder::new().initial_window_size(0).handshake(connect(member.url(), "h2").await);
        let (sender, connection) = handshake.await.expect("a handshake");
        tokio::spawn(connection);

        let request = http::Request::post("http://m/etcdserverpb.KV/Range").header("content-type", "application/grpc");
        let request = request.header("grpc-timeout", "5S").body(()).expect("a request");
        let mut sender = sender.ready().await.expect("the connection is open");
        let (response, mut stream) = sender.send_request(request, false).expect("a stream");
        stream.send_data(frame_of(&kvorum_testkit::client::whole_range()), true).expect("sent");

        let mut body = response.await.expect("the reply begins").into_body();
        let end = tokio::time::timeout(kvorum_testkit::wait::LONG, body.data()).await.expect("the reply ends");
        assert_eq!(end.and_then(|end| end.err()?.reason()), Some(h2::Reason::CANCEL));
    });
}

/// All calls are accepted before the first of them has a reply.
#[test]
fn unread_keys_of_a_lease() {
    run(async {
        let mut member = kvorum_embedded::Member::prepare_with_flags(&[] as &[&str]).expect("valid flags");
        member.config.requests.connection_limits.held.connection_bytes = 1_000_000;
        member.restart();
        let lease = member.client().grant(600).await;
        member.client().try_put(pb::PutRequest { lease, ..put(&"k".repeat(300_000), "") }).await.expect("a put");

        let socket = connect(&member.client_url(), "h2").await;
        let handshake = h2::client::Builder::new().initial_window_size(0).handshake::<_, bytes::Bytes>(socket);
        let (mut sender, connection) = handshake.await.expect("a handshake");
        tokio::spawn(connection);
        let mut calls = Vec::new();
        for _ in 0..20 {
            let request = http::Request::post("http://m/etcdserverpb.Lease/LeaseTimeToLive");
            let request = request.header("content-type", "application/grpc").body(()).expect("a request");
            sender = sender.ready().await.expect("the connection is open");
            let (response, mut stream) = sender.send_request(request, false).expect("a stream");
            drop(stream.send_data(frame_of(&pb::LeaseTimeToLiveRequest { id: lease, keys: true }), true));
            calls.push(response);
        }

        let responses = futures_util::future::try_join_all(calls).await.expect("responses");
        let answered = responses.iter().filter(|response| !response.headers().contains_key("grpc-message")).count();
        assert!((2..=5).contains(&answered), "{answered} replies of 300 KB");
    });
}

#[test]
fn long_lists_of_a_leases_keys_arrive_whole() {
    run(async {
        let member = Member::start(&tools::server_under_test(), &[]).expect("the member starts");
        let lease = member.client().grant(600).await;
        let keys = ["a".repeat(1 << 20), "bbb".to_owned(), "c".repeat(70_000), "ddd".to_owned()];
        for key in &keys {
            member.client().try_put(pb::PutRequest { lease, ..put(key, "") }).await.expect("a put");
        }

        let request = pb::LeaseTimeToLiveRequest { id: lease, keys: true };
        let calls = (0..4).map(async |_| member.client().lease().lease_time_to_live(request).await);
        for response in futures_util::future::try_join_all(calls).await.expect("each call gets its turn") {
            assert!(response.into_inner().keys == keys);
        }

        let body = format!(r#"{{"ID":{lease},"keys":true}}"#);
        let (_, json) = kvorum_testkit::http::post(member.url(), "/v3/lease/timetolive", &body);
        let json: serde_json::Value = serde_json::from_str(&json).expect("JSON");
        let lengths = json["keys"].as_array().expect("keys").iter().map(|key| key.as_str().expect("base64").len());
        assert_eq!(Vec::from_iter(lengths), keys.map(|key| key.len().div_ceil(3) * 4));
    });
}

/// The keys of its watches count twice towards the 128 MiB of a connection.
#[test]
fn keys_of_watches_at_the_proxy() {
    run(async {
        let servers = start(&[], &[]);
        let mut watch = servers.proxy.client().watch_stream().await;
        let request = pb::WatchCreateRequest { key: vec![1; 1 << 20].into(), ..Default::default() };
        for number in 1..=64 {
            watch.create(request.clone());
            assert_eq!(
                watch.next().await.cancel_reason,
                if number < 64 { "" } else { "etcdserver: too many requests" }
            );
        }
        watch.send(pb::watch_request::RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id: 0 }));
        watch.create(request);
        assert_eq!([watch.next().await.canceled, watch.next().await.canceled], [true, false]);
    });
}

#[test]
fn watches_with_short_keys_count_at_the_proxy() {
    run(async {
        let servers = start(&[], &[]);
        let client = servers.proxy.client();
        let request = |bytes| pb::WatchCreateRequest { key: vec![1; bytes].into(), ..Default::default() };

        // These watches leave less than 256 KiB of the connection's limit.
        let mut long = client.watch_stream().await;
        for _ in 0..64 {
            long.create(request((1 << 20) - 2048));
            assert!(!long.next().await.canceled);
        }

        let mut short = client.watch_stream().await;
        let mut accepted = 0;
        for _ in 0..300 {
            short.create(request(1));
            accepted += usize::from(!short.next().await.canceled);
        }
        assert!((100..256).contains(&accepted), "{accepted} watches were accepted");
    });
}

#[test]
fn the_proxy_keeps_no_list_of_keys_for_long_transactions_that_wait() {
    run(async {
        let mut member = Member::start(&tools::server_under_test(), &[]).expect("the member starts");
        // By default, the allocator keeps freed memory for a second, so the peak would depend on the machine's speed.
        let mut command = std::process::Command::new(tools::server_under_test());
        command.env("MIMALLOC_PURGE_DELAY", "0");
        let proxy = Proxy::start_command(&mut command, "grpc-proxy", &[member.url()], &[]).expect("the proxy starts");

        assert_eq!(proxy.client().get("none").await, None);
        let peak = || usage::memory(proxy.process_id()).expect("the proxy runs").peak_bytes;
        let before = peak();
        member.signal(Signal::STOP);

        // Each request has 160 KB, and the list of its keys would take 2 MB.
        let compare = vec![pb::Compare { key: "k".into(), ..Default::default() }; 32_000];
        let txn = frame_of(&pb::TxnRequest { compare, ..Default::default() });
        let connection = http2(proxy.address()).await;
        let timeout = |head: &mut http::Request<()>| {
            head.headers_mut().insert("grpc-timeout", http::HeaderValue::from_static("5S"));
        };
        join_all((0..64).map(|_| connection.call("/etcdserverpb.KV/Txn", txn.clone(), timeout))).await;

        let added = peak() - before;
        assert!(added < 100_000_000, "{added} bytes");
    });
}

#[test]
fn a_short_raft_message_cannot_decode_to_more_than_its_limit() {
    run(async {
        let member = Member::start(&tools::server_under_test(), &[]).expect("the member starts");
        let cluster_id = member.client().status().await.header.expect("a header").cluster_id;
        let peak = || usage::memory(member.process_id()).expect("the member runs").peak_bytes;
        let before = peak();

        // The two bytes are an empty item of `entries`, and of `responses`.
        for body in ["\x3a\0".repeat(8_000_000), "\x72\0".repeat(2_000_000)] {
            let headers = format!("X-Etcd-Cluster-ID: {cluster_id:x}\r\nContent-Length: {}", body.len());
            let versions = "X-Server-Version: 3.7.0\r\nX-Min-Cluster-Version: 3.0.0";
            let request = format!("POST /raft HTTP/1.1\r\nHost: m\r\n{versions}\r\n{headers}\r\n\r\n{body}");
            let code = status_code(member.peer_url(), &request).await;

            let added = peak() - before;
            assert!(code == 400 && added < 200_000_000, "status {code} after {added} bytes");
        }
    });
}
