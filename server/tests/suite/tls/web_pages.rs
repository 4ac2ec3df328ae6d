//! What a web page of another origin can do through a browser, which may hold a client certificate.

use kvorum_api::etcdserverpb as pb;
use kvorum_api::framing::frame_of;
use kvorum_api::prost::Message;
use kvorum_testkit::client::{key_range, put};
use kvorum_testkit::process::{self, Proxy};
use kvorum_testkit::{run, tools};
use tokio::io::{AsyncBufReadExt, BufReader};

use super::*;
use crate::embed::raw::{Answer, Http2, http1_with};

type Headers<'a> = &'a [(&'static str, &'a str)];

/// What browsers send for pages of other origins. The member's own origin is `https://member`.
const FOREIGN: [Headers<'static>; 5] = [
    OTHER,
    &[("origin", "null")],
    &[("origin", "http://member")],
    &[("origin", "https://member:8443"), ("sec-fetch-site", "same-site")],
    &[("sec-fetch-site", "cross-site"), ("sec-fetch-mode", "no-cors")],
];
const OTHER: Headers<'static> = &[("origin", "https://other")];
const LISTED: Headers<'static> = &[("origin", "https://listed")];
const OWN: Headers<'static> = &[("origin", "https://member")];

const PERMISSION_DENIED: i32 = 7;
/// Writes the key `a`.
const PUT: &str = r#"{"key":"YQ=="}"#;
const UPGRADE: Headers<'static> = &[
    ("connection", "upgrade"),
    ("upgrade", "websocket"),
    ("sec-websocket-version", "13"),
    ("sec-websocket-key", "AAAAAAAAAAAAAAAAAAAAAA=="),
];

type Socket = BufReader<tokio_rustls::client::TlsStream<TcpStream>>;

struct Browser {
    caller: Caller,
    address: SocketAddr,
}

impl Browser {
    /// With a certificate of this common name, or without one.
    fn new(world: &World, url: &str, name: Option<&'static str>) -> Self {
        let certificate = name.map(|name| world.issue(name, &["127.0.0.1"]));
        Self { caller: Caller { certificate, ..Caller::default() }, address: address(url) }
    }

    /// Sends the head of an HTTP/1.1 request for a body of `length` bytes.
    async fn begin(&self, request: &str, headers: Headers<'_>, length: usize) -> Socket {
        let headers: String = headers.iter().map(|(name, value)| format!("{name}: {value}\r\n")).collect();
        let head = format!("{request} HTTP/1.1\r\nHost: member\r\nContent-Length: {length}\r\n{headers}\r\n");
        let mut socket = self.caller.connect(self.address).await.expect("a handshake");
        socket.write_all(head.as_bytes()).await.expect("sent");
        BufReader::new(socket)
    }

    /// The status code of a request over HTTP/1.1.
    async fn http1(&self, request: &str, headers: Headers<'_>, body: &str) -> u16 {
        let mut socket = self.begin(request, headers, body.len()).await;
        socket.write_all(body.as_bytes()).await.expect("sent");
        status_code(&mut socket).await
    }

    async fn http2(&self, path: &str, headers: Headers<'_>, body: bytes::Bytes) -> Answer {
        let caller = Caller { protocols: vec![b"h2".to_vec()], ..self.caller.clone() };
        let connection = Http2::over(caller.connect(self.address).await.expect("a handshake")).await;
        let answer = connection.call(path, body, |request| {
            for (name, value) in headers {
                request.headers_mut().insert(*name, value.parse().expect("a header"));
            }
        });
        answer.await.expect("an answer")
    }

    async fn grpc(&self, method: &str, headers: Headers<'_>, message: &impl Message) -> Answer {
        self.http2(&format!("/etcdserverpb.{method}"), headers, frame_of(message)).await
    }

    async fn expect<R: Message + Default>(&self, method: &str, headers: Headers<'_>, message: &impl Message) -> R {
        let answer = self.grpc(method, headers, message).await;
        assert_eq!(answer.status(), (0, String::new()), "{method}");
        R::decode(answer.body.slice(5..)).expect("a reply")
    }

    /// How many of the five ways in serve a request with these headers. The others must refuse it.
    async fn open_ways(&self, headers: Headers<'_>) -> usize {
        let plain = [headers, &[("content-type", "text/plain")]].concat();
        let json = self.http2("/v3/kv/put", &plain, PUT.into()).await;
        let (code, text) = self.grpc("KV/Put", headers, &put("a", "")).await.status();
        let outcomes = [
            (self.http1("POST /v3/kv/put", &plain, PUT).await, 200, 403),
            (self.http1("GET /metrics", headers, "").await, 200, 403),
            (self.http1("GET /v3/watch", &[headers, UPGRADE].concat(), "").await, 101, 403),
            (json.http_status, 200, 403),
            (code as u16, 0, PERMISSION_DENIED as u16),
        ];
        assert!(outcomes.iter().all(|(found, open, refused)| found == open || found == refused), "{outcomes:?}");
        assert!(code == 0 || text.contains("--cors"), "{text}");
        assert!(json.http_status == 200 || String::from_utf8_lossy(&json.body).contains("--cors"), "{json:?}");
        outcomes.iter().filter(|(found, open, _)| found == open).count()
    }

    async fn enable_authentication(&self) {
        let root = || "root".to_owned();
        let user = pb::AuthUserAddRequest { name: root(), password: root(), ..Default::default() };
        let () = self.expect("Auth/UserAdd", &[], &user).await;
        let () =
            self.expect("Auth/UserGrantRole", &[], &pb::AuthUserGrantRoleRequest { user: root(), role: root() }).await;
        let () = self.expect("Auth/AuthEnable", &[], &()).await;
    }

    async fn count_keys(&self) -> i64 {
        self.expect::<pb::RangeResponse>("KV/Range", &[], &key_range("a")).await.count
    }
}

/// Reads the head of a response.
async fn status_code(socket: &mut Socket) -> u16 {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        assert_ne!(socket.read_line(&mut head).await.expect("a response"), 0, "{head}");
    }
    head[9..12].parse().expect("a status code")
}

const SERVING: &str = "--cert-file=@/member.crt --key-file=@/member.key";
const TRUSTING: &str = "--trusted-ca-file=@/ca.crt";

fn with_flags<T>(world: &World, flags: &str, start: impl FnOnce(&std::path::Path, &[&str]) -> Result<T, String>) -> T {
    let flags = flags.replace('@', &world.folder.path().display().to_string());
    let program = tools::server_under_test();
    start(&program, &flags.split_whitespace().collect::<Vec<_>>()).expect("it starts")
}

fn start(world: &World, flags: &str) -> process::Member {
    with_flags(world, &format!("{SERVING} --bcrypt-cost=4 {flags}"), process::Member::start)
}

#[test]
fn only_pages_of_named_origins_use_the_browsers_certificate() {
    run(async {
        let world = World::new();
        for flags in ["--client-cert-auth", "--cors=*,https://listed"] {
            let member = start(&world, &format!("{TRUSTING} {flags}"));
            let browser = Browser::new(&world, member.url(), Some("root"));
            for headers in FOREIGN.into_iter().chain([&[("origin", "*")][..]]) {
                assert_eq!(browser.open_ways(headers).await, 0, "{flags} {headers:?}");
            }
            assert_eq!(browser.open_ways(&[OTHER, &[("authorization", "x"), ("token", "x")]].concat()).await, 0);
            assert_eq!(browser.count_keys().await, 0);
            assert_eq!(browser.open_ways(LISTED).await, if flags.contains("listed") { 5 } else { 0 });
            assert_eq!((browser.open_ways(OWN).await, browser.open_ways(&[]).await), (5, 5));
            let link = [("sec-fetch-site", "cross-site"), ("sec-fetch-mode", "navigate")];
            assert_eq!(browser.http1("GET /console", &link, "").await, 200);
            let warnings = || member.log().matches("refused a request from a web page of another origin").count();
            kvorum_testkit::wait::until_value("the member warns", warnings, |count| *count > 0).await;
            assert!(warnings() <= 20, "{}", member.log());
        }
    });
}

#[test]
fn a_restricted_cors_covers_every_way_in() {
    run(async {
        let world = World::new();
        let metrics = kvorum_testkit::ports::free_address().to_string();
        let member = start(&world, &format!("--cors=https://listed --listen-metrics-urls=http://{metrics}"));
        let browser = Browser::new(&world, member.url(), None);
        for headers in FOREIGN {
            assert_eq!(browser.open_ways(headers).await, 0, "{headers:?}");
        }
        assert_eq!(browser.count_keys().await, 0);
        for headers in [LISTED, OWN, &[]] {
            assert_eq!(browser.open_ways(headers).await, 5, "{headers:?}");
        }
        for (origin, code) in [("Origin: https://other", 403), ("Origin: https://listed", 200)] {
            assert_eq!(http1_with(&metrics, "GET", "/metrics", &[origin], "").await.0, code);
        }
        let unrestricted = start(&world, "--cors=*");
        assert_eq!(Browser::new(&world, unrestricted.url(), None).open_ways(OTHER).await, 5);
    });
}

#[test]
fn by_default_no_page_of_another_origin_gets_in() {
    run(async {
        let world = World::new();
        let member = start(&world, "");
        let browser = Browser::new(&world, member.url(), None);
        for headers in FOREIGN {
            assert_eq!(browser.open_ways(headers).await, 0, "{headers:?}");
        }
        assert_eq!(browser.http1("OPTIONS /v3/kv/put", OTHER, "").await, 403);
        assert_eq!(browser.count_keys().await, 0);
        assert_eq!((browser.open_ways(OWN).await, browser.open_ways(&[]).await), (5, 5));
    });
}

/// The status code of a request without TLS. `headers` are separated by `|`, and `PORT` is the port of `address`.
async fn plain_status(address: SocketAddr, request: &str, headers: &str) -> u16 {
    let headers = headers.replace("PORT", &address.port().to_string()).replace('|', "\r\n");
    let body = if request.starts_with("POST") { PUT } else { "" };
    let text = format!("{request} HTTP/1.1\r\n{headers}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    let mut socket = BufReader::new(TcpStream::connect(address).await.expect("the port is open"));
    socket.write_all(text.as_bytes()).await.expect("sent");
    let mut line = String::new();
    socket.read_line(&mut line).await.expect("a response");
    line[9..12].parse().expect("a status code")
}

#[test]
fn cve_2018_5702_a_rebound_page_is_rejected_by_default_and_a_reverse_proxy_is_not() {
    run(async {
        let world = World::new();
        let metrics = kvorum_testkit::ports::free_address().to_string();
        let flags = format!("--listen-metrics-urls=http://{metrics} --advertise-client-urls=http://own.example:1");
        let member = with_flags(&world, &flags, process::Member::start);
        let client = address(member.url());
        let page = |host: &str| format!("Host: {host}|Origin: http://{host}");
        let rebound = page("site.example:PORT");

        for (headers, code) in [
            (rebound.clone(), 403),
            (format!("{rebound}|Sec-Fetch-Site: same-origin"), 403),
            (format!("{rebound}|Kvorum-Console: 1|X-Forwarded-Host: localhost"), 403),
            ("Host: site.example:PORT|Origin: null|Kvorum-Console: 1".to_owned(), 403),
            (page("localhost.site.example:PORT"), 403),
            // Through a forwarded port.
            (format!("{}|Connection: keep-alive|Kvorum-Console: 1", page("site.example:1")), 403),
            ("Host: 127.0.0.1:PORT|Origin: http://site.example".to_owned(), 403),
            // Programs, and the member's own pages.
            ("Host: site.example:PORT".to_owned(), 200),
            ("Host: site.example:PORT|Accept-Language: *|Sec-Fetch-Mode: cors".to_owned(), 200),
            ("Host: site.example:PORT|Accept-Language: *|Referer: http://site.example/".to_owned(), 200),
            (page("localhost:PORT"), 200),
            (page("[::1]:PORT"), 200),
            (page("own.example:PORT"), 200),
            (page("etcd.default.svc:PORT"), 200),
            // Reverse proxies with and without TLS, which keep or replace the host.
            ("Host: front.example|Origin: https://front.example|Sec-Fetch-Site: same-origin".to_owned(), 200),
            ("Host: 127.0.0.1:PORT|Origin: https://front.example|Sec-Fetch-Site: same-origin".to_owned(), 200),
            (format!("{}|Connection: close|Kvorum-Console: 1", page("front.example")), 200),
            (format!("{}|Connection: upgrade|Kvorum-Console: 1", page("front.example")), 200),
            (format!("{}|Connection: Keep-Alive|Kvorum-Console: 1", page("front.example")), 200),
            ("Host: 127.0.0.1:PORT|Origin: http://front.example|Kvorum-Console: 1".to_owned(), 200),
        ] {
            assert_eq!(plain_status(client, "POST /v3/kv/put", &headers).await, code, "{headers}");
        }
        let upgrade: String = UPGRADE.iter().map(|(name, value)| format!("|{name}: {value}")).collect();
        for (page, code) in [(rebound, 403), (page("127.0.0.1:PORT"), 101), (page("etcd:PORT"), 101)] {
            assert_eq!(plain_status(client, "GET /v3/watch", &(page + &upgrade)).await, code);
        }

        // The console's scripts behind a reverse proxy, and the probe of a program that looks like a browser.
        let script = "Host: 127.0.0.1:PORT|Origin: http://front.example";
        assert_eq!(plain_status(client, "GET /console/api.js", script).await, 200);
        assert_eq!(plain_status(client, "GET /version", "Host: site.example:PORT|Accept-Language: en").await, 200);

        // A page's GET to its own origin names no origin.
        let proxy =
            with_flags(&world, "", |program, flags| Proxy::start(program, "grpc-proxy", &[member.url()], flags));
        for (port, request) in [
            (client, "GET /metrics"),
            (address(&format!("http://{metrics}")), "GET /metrics"),
            (address(member.peer_url()), "GET /members"),
            (address(&format!("http://{}", proxy.address())), "GET /proxy/metrics"),
        ] {
            for (headers, code) in [("|Accept-Language: en", 403), ("|Origin: http://other.example", 403), ("", 200)] {
                let headers = format!("Host: site.example:PORT{headers}");
                assert_eq!(plain_status(port, request, &headers).await, code, "{port} {headers}");
            }
        }
    });
}

#[test]
fn with_authentication_a_page_acts_only_with_its_token() {
    run(async {
        let world = World::new();
        let member = start(&world, &format!("{TRUSTING} --client-cert-auth --cors=*"));
        // The gateway refuses certificates with a name.
        let [root, nameless] = ["root", ""].map(|name| Browser::new(&world, member.url(), Some(name)));
        root.enable_authentication().await;
        assert_eq!(nameless.open_ways(OTHER).await, 0);
        for method in ["KV/Put", "Watch/Watch", "Maintenance/Snapshot"] {
            assert_eq!(root.grpc(method, OTHER, &put("a", "")).await.status().0, PERMISSION_DENIED, "{method}");
        }
        for token in ["", "invented"] {
            let refused = root.grpc("KV/Put", &[OTHER, &[("token", token)]].concat(), &put("a", "")).await;
            assert_eq!(refused.status().1, "etcdserver: invalid auth token");
        }
        assert_eq!(root.count_keys().await, 0);

        assert_eq!(nameless.http1("OPTIONS /v3/kv/put", OTHER, "").await, 200);
        assert_eq!(nameless.http1("POST /v3/auth/status", OTHER, "{}").await, 200);
        let login = pb::AuthenticateRequest { name: "root".to_owned(), password: "root".to_owned() };
        let token = root.expect::<pb::AuthenticateResponse>("Auth/Authenticate", OTHER, &login).await.token;
        let protocol = format!("Bearer, {token}");
        let logged_in = [OTHER, &[("authorization", &token), ("sec-websocket-protocol", &protocol)]].concat();
        assert_eq!(nameless.open_ways(&logged_in).await, 4, "all but /metrics, which checks no token");
    });
}

#[test]
fn a_page_cannot_hold_a_call_open_until_authentication_is_disabled() {
    use futures_util::{SinkExt, StreamExt};
    use tokio_tungstenite::WebSocketStream;
    use tokio_tungstenite::tungstenite::protocol::Role;
    run(async {
        let world = World::new();
        let member = start(&world, &format!("{TRUSTING} --client-cert-auth --cors=*"));
        let [root, nameless] = ["root", ""].map(|name| Browser::new(&world, member.url(), Some(name)));
        root.enable_authentication().await;
        let mut sockets = Vec::new();
        for (path, request) in [("watch", r#"{"create_request":{"key":"YQ=="}}"#), ("lease/keepalive", r#"{"ID":"1"}"#)]
        {
            let headers = [OTHER, UPGRADE, &[("sec-websocket-protocol", "Bearer, invented")]].concat();
            let mut socket = nameless.begin(&format!("GET /v3/{path}"), &headers, 0).await;
            assert_eq!(status_code(&mut socket).await, 101);
            sockets.push((WebSocketStream::from_raw_socket(socket, Role::Client, None).await, request));
        }
        let headers = [OTHER, &[("authorization", "invented"), ("expect", "100-continue")]].concat();
        let mut uploads = Vec::new();
        for request in ["POST /v3/kv/put", "POST /v3/maintenance/snapshot"] {
            let mut upload = nameless.begin(request, &headers, PUT.len()).await;
            assert_eq!(status_code(&mut upload).await, 100);
            uploads.push(upload);
        }

        let () = root.expect("Auth/AuthDisable", &[], &()).await;
        for mut upload in uploads {
            upload.write_all(PUT.as_bytes()).await.expect("sent");
            assert_eq!(status_code(&mut upload).await, 403);
        }
        for (mut socket, request) in sockets {
            socket.send(request.into()).await.expect("sent");
            let answer = socket.next().await.expect("an answer").expect("a message").to_string();
            assert!(answer.contains("permission denied"), "{request}: {answer}");
        }
        assert_eq!(root.count_keys().await, 0);
    });
}

#[test]
fn the_peer_port_and_the_proxy_refuse_pages() {
    run(async {
        let world = World::new();
        let member = with_flags(&world, "", process::Member::start);
        let peer = address(member.peer_url()).to_string();
        for (headers, code) in [(&["Origin: http://other"][..], 403), (&["Origin: http://member"], 403), (&[], 200)] {
            assert_eq!(http1_with(&peer, "GET", "/members", headers, "").await.0, code, "{headers:?}");
        }
        let proxy = with_flags(&world, &format!("{SERVING} {TRUSTING}"), |program, flags| {
            Proxy::start(program, "grpc-proxy", &[member.url()], flags)
        });
        let browser = Browser::new(&world, &format!("https://{}", proxy.address()), Some(""));
        for headers in FOREIGN {
            assert_eq!(browser.grpc("KV/Put", headers, &put("a", "")).await.status().0, PERMISSION_DENIED);
            assert_eq!(browser.http1("GET /proxy/metrics", headers, "").await, 403);
        }
        assert_eq!((browser.count_keys().await, browser.http1("GET /proxy/metrics", &[], "").await), (0, 200));
    });
}
