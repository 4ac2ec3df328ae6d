//! Tests of the TLS flags: what each one makes a member refuse on its ports. Also what else depends on TLS: pages,
//! certificate files replaced at runtime, connections between members.

mod web_pages;

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use kvorum_config::{self as config, Command, Failure};
use kvorum_embedded::{Cluster, Member};
use kvorum_net::trust::AcceptAnyCertificate;
use kvorum_testkit::Folder;
use kvorum_testkit::certificates::{Authority, CertificateSpec, Issued, write, write_pair};
use kvorum_testkit::ports::free_port;
use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::crypto::aws_lc_rs;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio_rustls::rustls::{CipherSuite, ClientConfig, version};

/// A folder with the certificate authority's `ca.crt`, and a certificate and key it issued to the member.
struct World {
    folder: Folder,
    authority: Authority,
}

impl World {
    fn new() -> Self {
        let world = Self { folder: Folder::new(), authority: Authority::new("authority") };
        write(world.folder.path(), "ca.crt", world.authority.pem());
        world.write_certificate(&world.issue("member", &["127.0.0.1", "localhost"]));
        world
    }

    fn issue(&self, common_name: &'static str, names: &'static [&'static str]) -> Issued {
        self.authority.issue(CertificateSpec { common_name, names, ..CertificateSpec::default() })
    }

    fn write_certificate(&self, issued: &Issued) {
        write_pair(self.folder.path(), "member", issued);
    }

    fn file(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// A member with these flags, in which `@` stands for the folder. The error says why they are refused.
    fn prepare(&self, flags: &str) -> Result<Member, String> {
        let folder = self.folder.path().display().to_string();
        let flags: Vec<String> = flags.split_whitespace().map(|part| part.replace('@', &folder)).collect();
        Member::prepare_with_flags(&flags)
    }

    fn start(&self, flags: &str) -> Member {
        let mut member = self.prepare(flags).unwrap_or_else(|error| panic!("{flags}: {error}"));
        member.begin().unwrap_or_else(|error| panic!("{flags}: {error}"));
        member.wait_until_ready().unwrap_or_else(|error| panic!("{flags}: {error}"));
        member
    }
}

fn address(url: &str) -> SocketAddr {
    url.split_once("//").expect("a URL").1.parse().expect("an address")
}

/// A TLS client that accepts any server certificate.
#[derive(Clone, Default)]
struct Caller {
    certificate: Option<Issued>,
    versions: Vec<&'static tokio_rustls::rustls::SupportedProtocolVersion>,
    suite: Option<CipherSuite>,
    protocols: Vec<Vec<u8>>,
}

impl Caller {
    fn with_certificate(issued: &Issued) -> Self {
        Self { certificate: Some(issued.clone()), ..Self::default() }
    }

    async fn connect(&self, address: SocketAddr) -> io::Result<tokio_rustls::client::TlsStream<TcpStream>> {
        let mut provider = aws_lc_rs::default_provider();
        provider.cipher_suites.retain(|suite| self.suite.is_none_or(|wanted| suite.suite() == wanted));
        let versions =
            if self.versions.is_empty() { vec![&version::TLS13, &version::TLS12] } else { self.versions.clone() };
        let builder = ClientConfig::builder_with_provider(Arc::new(provider))
            .with_protocol_versions(&versions)
            .map_err(io::Error::other)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(AcceptAnyCertificate));
        let mut config = match &self.certificate {
            None => builder.with_no_client_auth(),
            Some(issued) => {
                let chain = CertificateDer::from_pem_slice(issued.certificate.as_bytes()).expect("PEM");
                let key = PrivateKeyDer::from_pem_slice(issued.key.as_bytes()).expect("PEM");
                builder.with_client_auth_cert(vec![chain], key).map_err(io::Error::other)?
            }
        };
        config.alpn_protocols.clone_from(&self.protocols);
        let name = ServerName::try_from("127.0.0.1").expect("an address");
        TlsConnector::from(Arc::new(config)).connect(name, TcpStream::connect(address).await?).await
    }

    /// Requests a page. With TLS 1.3, the server's refusal of the client certificate arrives only here.
    async fn ask(&self, address: SocketAddr, path: &str) -> Result<String, String> {
        let asking = async {
            let mut stream = self.connect(address).await?;
            let request = format!("GET {path} HTTP/1.1\r\nHost: m\r\nConnection: close\r\n\r\n");
            stream.write_all(request.as_bytes()).await?;
            let mut answer = Vec::new();
            // A missing TLS close_notify after a complete response is no error.
            match stream.read_to_end(&mut answer).await {
                Err(error) if answer.is_empty() => Err(error),
                Ok(_) | Err(_) => Ok(answer),
            }
        };
        let answer = tokio::time::timeout(Duration::from_secs(30), asking).await.expect("an answer or a refusal");
        let answer = answer.map_err(|error: io::Error| error.to_string())?;
        let answer = String::from_utf8_lossy(&answer).into_owned();
        if answer.starts_with("HTTP/1.1 200") { Ok(answer) } else { Err(format!("answer {answer:?}")) }
    }
}

/// Prefixes of the TLS flags: none for the client port, `peer-` for the peer port.
const FLAG_PREFIXES: [&str; 2] = ["", "peer-"];

fn port_address(member: &Member, prefix: &str) -> SocketAddr {
    address(&if prefix.is_empty() { member.client_url() } else { member.peer_url() })
}

/// `--cert-file` and `--key-file`, with the prefix of the port.
fn certificate_flags(prefix: &str) -> String {
    format!("--{prefix}cert-file @/member.crt --{prefix}key-file @/member.key")
}

/// Requests a page as each caller: `None` means it must be served, otherwise the error must contain the text.
async fn check(member: &Member, prefix: &str, flags: &str, callers: &[(&str, Caller, Option<&str>)]) {
    for (who, caller, refusal) in callers {
        let answer = caller.ask(port_address(member, prefix), "/version").await;
        let as_expected = match (&answer, refusal) {
            (Ok(_), None) => true,
            (Err(error), Some(part)) => error.contains(part),
            _ => false,
        };
        assert!(as_expected, "{flags}: {who}: expected {refusal:?}, got {answer:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn cert_file_key_file() {
    let world = World::new();
    for prefix in FLAG_PREFIXES {
        let flags = certificate_flags(prefix);
        let member = world.start(&flags);
        check(&member, prefix, &flags, &[("no certificate", Caller::default(), None)]).await;
        // A request without TLS gets no answer.
        let mut plain = TcpStream::connect(port_address(&member, prefix)).await.expect("connected");
        plain.write_all(b"GET /version HTTP/1.1\r\nHost: m\r\n\r\n").await.expect("sent");
        let mut answer = Vec::new();
        drop(plain.read_to_end(&mut answer).await);
        assert!(!answer.starts_with(b"HTTP"), "{answer:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn trusted_ca_file_client_cert_auth() {
    let world = World::new();
    let foreign = World::new();
    let issue = |wanted: CertificateSpec| Caller::with_certificate(&world.authority.issue(wanted));
    for prefix in FLAG_PREFIXES {
        for demand in [format!("--{prefix}client-cert-auth"), String::new()] {
            let flags = format!("{} --{prefix}trusted-ca-file @/ca.crt {demand}", certificate_flags(prefix));
            let member = world.start(&flags);
            check(
                &member,
                prefix,
                &flags,
                &[
                    ("known", issue(CertificateSpec::default()), None),
                    ("known, of another curve", issue(CertificateSpec::p521()), None),
                    ("no certificate", Caller::default(), Some("CertificateRequired")),
                    ("unknown authority", Caller::with_certificate(&foreign.issue("member", &[])), Some("alert")),
                    (
                        "expired",
                        issue(CertificateSpec { years: (2000, 2001), ..CertificateSpec::default() }),
                        Some("CertificateExpired"),
                    ),
                    (
                        "not yet valid",
                        issue(CertificateSpec { years: (2990, 2999), ..CertificateSpec::default() }),
                        Some("alert"),
                    ),
                    (
                        "for servers only",
                        issue(CertificateSpec { uses: vec![ServerAuth], ..CertificateSpec::default() }),
                        Some("alert"),
                    ),
                    (
                        "for clients only",
                        issue(CertificateSpec { uses: vec![ClientAuth], ..CertificateSpec::default() }),
                        None,
                    ),
                ],
            )
            .await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn client_cert_auth_alone_trusts_the_system() {
    let world = World::new();
    let mut member =
        world.prepare(&format!("{} --client-cert-auth", certificate_flags(""))).expect("flags that make sense");
    match member.begin() {
        Ok(()) => {
            member.wait_until_ready().expect("it serves");
            let client = address(&member.client_url());
            for caller in [Caller::default(), Caller::with_certificate(&world.issue("member", &[]))] {
                caller.ask(client, "/version").await.expect_err("the system does not trust this authority");
            }
        }
        Err(error) => assert!(error.to_string().contains("the system's certificate authorities"), "{error}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn allowed_cn_and_allowed_hostname() {
    let world = World::new();
    let named = |name, hosts| Caller::with_certificate(&world.issue(name, hosts));
    let refused = Some("alert");
    for (prefix, rule, callers) in [
        (
            "peer-",
            "--peer-cert-allowed-cn first,second",
            [
                ("first", named("first", &[]), None),
                ("other", named("other", &["first"]), refused),
                ("none", named("", &[]), refused),
            ],
        ),
        (
            "peer-",
            "--peer-cert-allowed-hostname a.example,127.0.0.1",
            [
                ("address", named("", &["127.0.0.1"]), None),
                ("other", named("a.example", &["10.0.0.1", "127.0.0.1.example"]), refused),
                ("none", named("a.example", &[]), refused),
            ],
        ),
        (
            "",
            "--client-cert-allowed-hostname c.example,a.b.example",
            [
                ("wildcard", named("", &["*.b.example"]), None),
                ("other", named("a.example", &["b.example"]), refused),
                ("none", named("a.example", &[]), refused),
            ],
        ),
    ] {
        let flags = format!("{} --{prefix}trusted-ca-file @/ca.crt {rule}", certificate_flags(prefix));
        check(&world.start(&flags), prefix, &flags, &callers).await;
    }
}

/// GHSA-3wh4-j44w-pg92: a revoked certificate is refused on every port. The revocation list may change while the member
/// runs.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn ghsa_3wh4_j44w_pg92_crl_files() {
    let world = World::new();
    let good = world.issue("good", &[]);
    let bad = world.issue("bad", &[]);
    let metrics = "--listen-metrics-urls https://127.0.0.1:0";
    for (prefix, crl_flag, more) in [("", "client-crl-file", metrics), ("peer-", "peer-crl-file", "")] {
        write(world.folder.path(), "revoked.crl", world.authority.revoke(&[bad.serial]).0);
        let flags = format!(
            "{} --{prefix}trusted-ca-file @/ca.crt --{crl_flag} @/revoked.crl {more}",
            certificate_flags(prefix)
        );
        let member = world.start(&flags);
        let callers = |good_refusal, bad_refusal| {
            [
                ("good", Caller::with_certificate(&good), good_refusal),
                ("bad", Caller::with_certificate(&bad), bad_refusal),
            ]
        };
        let revoked = Some("CertificateRevoked");
        check(&member, prefix, &flags, &callers(None, revoked)).await;
        if let Some(url) = member.metrics_urls().first() {
            let metrics = address(url);
            Caller::with_certificate(&good).ask(metrics, "/metrics").await.expect("served");
            let refusal = Caller::with_certificate(&bad).ask(metrics, "/metrics").await.expect_err("refused");
            assert!(refusal.contains("CertificateRevoked"), "{refusal}");
        }
        let (der, pem) = world.authority.revoke(&[good.serial, 7]);
        write(world.folder.path(), "revoked.crl", der);
        check(&member, prefix, &flags, &callers(revoked, None)).await;
        // Kvorum also accepts PEM; etcd only DER.
        write(world.folder.path(), "revoked.crl", pem);
        check(&member, prefix, &flags, &callers(revoked, None)).await;
        // While the list is unreadable, the last good one stays.
        let pem = "-----BEGIN X509 CRL-----\n!\n-----END X509 CRL-----\n";
        write(world.folder.path(), "revoked.crl", pem);
        check(&member, prefix, &flags, &callers(revoked, None)).await;
        std::fs::remove_file(world.file("revoked.crl")).expect("removed");
        check(&member, prefix, &flags, &callers(revoked, None)).await;
    }
}

/// Only the serial numbers in a revocation list count, as in etcd 3.7.1, which was tested with each of these files: it
/// ignores dates, issuer, signature and any bytes after the list. While the file is no revocation list at all,
/// etcd refuses every client, and Kvorum keeps the last good list.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn crl_files_that_are_old_foreign_or_broken() {
    let world = World::new();
    let good = world.issue("good", &[]);
    let bad = world.issue("bad", &[]);
    let revoked = [bad.serial];
    let (list, _) = world.authority.revoke(&revoked);
    let (expired, _) = world.authority.revoke_until(&revoked, 2021);
    let (foreign, _) = Authority::new("another").revoke(&revoked);
    let mut forged = list.clone();
    let mut with_trailing_bytes = list.clone();
    *forged.last_mut().expect("it has a signature") ^= 1;
    with_trailing_bytes.extend(b"more");
    let truncated = list[..list.len() / 2].to_vec();
    let empty = Vec::new();
    let lists =
        [("expired", expired), ("foreign", foreign), ("forged", forged), ("with trailing bytes", with_trailing_bytes)];
    let no_lists =
        [("truncated", truncated), ("empty", empty), ("a certificate", good.certificate.clone().into_bytes())];
    for (prefix, crl_flag) in [("", "client-crl-file"), ("peer-", "peer-crl-file")] {
        let flags = format!("{} --{prefix}trusted-ca-file @/ca.crt --{crl_flag} @/list.crl", certificate_flags(prefix));
        write(world.folder.path(), "list.crl", &list);
        let member = world.start(&flags);
        let callers = |good_refusal, bad_refusal| {
            [
                ("good", Caller::with_certificate(&good), good_refusal),
                ("bad", Caller::with_certificate(&bad), bad_refusal),
            ]
        };
        let only_bad = callers(None, Some("CertificateRevoked"));
        for (what, content) in &lists {
            write(world.folder.path(), "list.crl", content);
            check(&member, prefix, &format!("{flags}: {what}"), &only_bad).await;
        }
        for (what, content) in &no_lists {
            write(world.folder.path(), "list.crl", content);
            check(&member, prefix, &format!("{flags}: {what}"), &only_bad).await;
            write(world.folder.path(), "list.crl", &list);
            check(&member, prefix, &format!("{flags}: after {what}"), &only_bad).await;
        }
    }
}

/// Sends a gRPC call without a message over HTTP/2 and returns the HTTP status.
async fn call(caller: &Caller, address: SocketAddr) -> Result<u16, String> {
    let caller = Caller { protocols: vec![b"h2".to_vec()], ..caller.clone() };
    let calling = async {
        let stream = caller.connect(address).await.map_err(|error| error.to_string())?;
        let (client, connection) = h2::client::handshake(stream).await.map_err(|error| error.to_string())?;
        let driver = tokio::spawn(connection);
        let mut client = client.ready().await.map_err(|error| error.to_string())?;
        let request = http::Request::post("https://m/etcdserverpb.KV/Range").header("content-type", "application/grpc");
        // With TLS 1.3, a refusal arrives at any time after the client's handshake.
        let sent = client.send_request(request.body(()).expect("a request"), true);
        let (response, _) = sent.map_err(|error| error.to_string())?;
        let status = response.await.map(|response| response.status().as_u16()).map_err(|error| error.to_string());
        driver.abort();
        status
    };
    tokio::time::timeout(Duration::from_secs(30), calling).await.expect("an answer or a refusal")
}

/// GHSA-3wh4-j44w-pg92: with a separate port for pages, etcd once ignored the revocation list on the gRPC port.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn ghsa_3wh4_j44w_pg92_with_listen_client_http_urls() {
    let world = World::new();
    let good = world.issue("good", &[]);
    let bad = world.issue("bad", &[]);
    write(world.folder.path(), "revoked.crl", world.authority.revoke(&[bad.serial]).0);
    let urls = "--listen-client-http-urls https://127.0.0.1:0,http://localhost:0";
    let flags = format!(
        "{} --client-cert-auth --trusted-ca-file @/ca.crt --client-crl-file @/revoked.crl {urls}",
        certificate_flags("")
    );
    let member = world.start(&flags);
    let good = Caller::with_certificate(&good);
    let bad = Caller::with_certificate(&bad);
    let http = member.client_http_urls();
    let pages = address(http.iter().find(|url| url.starts_with("https")).expect("there is one"));
    assert_eq!(call(&good, address(&member.client_url())).await, Ok(200));
    call(&bad, address(&member.client_url())).await.expect_err("revoked");
    good.ask(address(&member.client_url()), "/health").await.expect_err("the gRPC port serves no pages");
    good.ask(pages, "/health").await.expect("served");
    let refusal = bad.ask(pages, "/health").await.expect_err("revoked");
    assert!(refusal.contains("CertificateRevoked"), "{refusal}");
    assert_eq!(call(&good, pages).await, Ok(404), "the port for pages serves no gRPC");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn tls_versions() {
    let world = World::new();
    let old = Caller { versions: vec![&version::TLS12], ..Caller::default() };
    let new = Caller { versions: vec![&version::TLS13], ..Caller::default() };
    let refused = Some("ProtocolVersion");
    for (flags, old_refusal, new_refusal) in [
        ("", None, None),
        ("--tls-min-version TLS1.3", refused, None),
        ("--tls-max-version TLS1.2", None, refused),
        ("--tls-min-version TLS1.2 --tls-max-version TLS1.3", None, None),
    ] {
        let flags = format!("{} {} {flags}", certificate_flags(""), certificate_flags("peer-"));
        let member = world.start(&flags);
        for prefix in FLAG_PREFIXES {
            let callers = [("old", old.clone(), old_refusal), ("new", new.clone(), new_refusal)];
            check(&member, prefix, &flags, &callers).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn cipher_suites() {
    let world = World::new();
    let with = |suite| Caller { versions: vec![&version::TLS12], suite: Some(suite), ..Caller::default() };
    let small = with(CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256);
    let large = with(CipherSuite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256);
    // The list may include suites that Kvorum does not support, and those of TLS 1.3, which are never restricted.
    let suites = "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,TLS_RSA_WITH_AES_128_CBC_SHA,TLS_AES_128_GCM_SHA256";
    let flags = format!("{} {} --cipher-suites {suites}", certificate_flags(""), certificate_flags("peer-"));
    let member = world.start(&flags);
    for prefix in FLAG_PREFIXES {
        let callers = [
            ("named", small.clone(), None),
            ("not named", large.clone(), Some("HandshakeFailure")),
            ("new", Caller::default(), None),
        ];
        check(&member, prefix, &flags, &callers).await;
    }
}

/// The peer and metrics ports compare the addresses in a client certificate with the client's address; the client port
/// does not.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn addresses_in_certificates() {
    let world = World::new();
    let elsewhere = Caller::with_certificate(&world.issue("m", &["10.0.0.1"]));
    let here = Caller::with_certificate(&world.issue("m", &["127.0.0.1"]));
    let by_name = Caller::with_certificate(&world.issue("m", &["localhost"]));
    let flags = format!(
        "{} --trusted-ca-file @/ca.crt {} --peer-trusted-ca-file @/ca.crt --listen-metrics-urls https://127.0.0.1:0",
        certificate_flags(""),
        certificate_flags("peer-")
    );
    let member = world.start(&flags);
    let metrics = address(&member.metrics_urls()[0]);
    elsewhere.ask(address(&member.client_url()), "/version").await.expect("the client port ignores addresses");
    for (address, path) in [(address(&member.peer_url()), "/version"), (metrics, "/metrics")] {
        elsewhere.ask(address, path).await.expect_err("the address is not in the certificate");
        for caller in [&here, &by_name] {
            caller.ask(address, path).await.expect("the address is in the certificate");
        }
    }
    drop(member);
    let member = world.start(&format!("{flags} --peer-skip-client-san-verification"));
    elsewhere.ask(address(&member.peer_url()), "/version").await.expect("the check is switched off");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn metrics_ports_serve_only_their_pages() {
    let world = World::new();
    let flags = format!("{} --listen-metrics-urls http://127.0.0.1:0,https://localhost:0", certificate_flags(""));
    let member = world.start(&flags);
    let urls = member.metrics_urls();
    assert!(urls[0].starts_with("http://127.0.0.1:") && urls[1].starts_with("https://localhost:"), "{urls:?}");
    let secure = address(&urls[1].replace("localhost", "127.0.0.1"));
    for (path, part) in
        [("/metrics", "etcd_server_has_leader 1"), ("/health", r#"{"health":"true""#), ("/readyz", "ok")]
    {
        let answer = Caller::default().ask(secure, path).await.expect(path);
        assert!(answer.contains(part), "{answer}");
        assert!(!answer.to_ascii_lowercase().contains("access-control"), "{answer}");
    }
    Caller::default().ask(secure, "/version").await.expect_err("only the client port serves it");
    let mut plain = TcpStream::connect(address(&urls[0])).await.expect("connected");
    plain.write_all(b"GET /health HTTP/1.1\r\nHost: m\r\nConnection: close\r\n\r\n").await.expect("sent");
    let mut answer = String::new();
    plain.read_to_string(&mut answer).await.expect("an answer");
    assert!(answer.starts_with("HTTP/1.1 200") && answer.contains(r#"{"health":"true""#), "{answer}");
}

/// curl and Prometheus offer both protocols in ALPN.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn pages_over_http2() {
    let world = World::new();
    let member = world.start(&certificate_flags(""));
    let both = Caller { protocols: vec![b"h2".to_vec(), b"http/1.1".to_vec()], ..Caller::default() };
    let stream = both.connect(address(&member.client_url())).await.expect("a handshake");
    assert_eq!(stream.get_ref().1.alpn_protocol(), Some(&b"h2"[..]));
    let (client, connection) = h2::client::handshake(stream).await.expect("a handshake");
    let driver = tokio::spawn(connection);
    let mut client = client.ready().await.expect("ready");
    for (method, path, status, part) in [
        ("GET", "/version", 200, r#""etcdserver":"3.7.5""#),
        ("GET", "/metrics", 200, "etcd_server_has_leader 1"),
        ("GET", "/health", 200, r#"{"health":"true""#),
        ("HEAD", "/metrics", 200, ""),
        ("GET", "/nothing", 404, "404 page not found"),
    ] {
        let request =
            http::Request::builder().method(method).uri(format!("https://m{path}")).body(()).expect("a request");
        let (response, _) = client.send_request(request, true).expect("sent");
        let response = response.await.expect("answered");
        assert_eq!(response.status(), status, "{method} {path}");
        let length: usize = response.headers()["content-length"].to_str().expect("text").parse().expect("a number");
        let mut body = response.into_body();
        let mut text = String::new();
        while let Some(piece) = body.data().await {
            let piece = piece.expect("a piece");
            body.flow_control().release_capacity(piece.len()).expect("taken");
            text.push_str(&String::from_utf8_lossy(&piece));
        }
        assert!(text.contains(part), "{method} {path}: {text}");
        assert!(if method == "HEAD" { text.is_empty() && length > 0 } else { text.len() == length }, "{method} {path}");
    }
    drop(client);
    driver.abort();
    // Only these two protocols are accepted.
    let other = Caller { protocols: vec![b"spdy".to_vec()], ..Caller::default() };
    assert!(other.connect(address(&member.client_url())).await.is_err());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn slow_handshakes_do_not_block_others() {
    let world = World::new();
    let member = world.start(&format!("{} {}", certificate_flags(""), certificate_flags("peer-")));
    for prefix in FLAG_PREFIXES {
        let mut silent = Vec::new();
        for _ in 0..50 {
            let mut stream = TcpStream::connect(port_address(&member, prefix)).await.expect("connected");
            // The first bytes of a handshake.
            stream.write_all(&[22, 3, 1]).await.expect("sent");
            silent.push(stream);
        }
        Caller::default().ask(port_address(&member, prefix), "/version").await.expect("served meanwhile");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn certificates_are_reloaded_by_a_running_member() {
    let world = World::new();
    let member = world.start(&certificate_flags(""));
    for name in ["second", "third"] {
        let issued = world.issue(name, &["127.0.0.1"]);
        world.write_certificate(&issued);
        let stream = Caller::default().connect(address(&member.client_url())).await.expect("a handshake");
        let shown = stream.get_ref().1.peer_certificates().expect("a certificate")[0].clone();
        assert_eq!(shown, CertificateDer::from_pem_slice(issued.certificate.as_bytes()).expect("PEM"));
    }
    std::fs::remove_file(world.file("member.key")).expect("removed");
    Caller::default().ask(address(&member.client_url()), "/version").await.expect("the last good key stays");
    world.write_certificate(&world.issue("fourth", &["127.0.0.1"]));
    Caller::default().ask(address(&member.client_url()), "/version").await.expect("the key file exists again");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn auto_tls_peer_auto_tls_self_signed_cert_validity() {
    let world = World::new();
    let flags = "--auto-tls --peer-auto-tls --self-signed-cert-validity 2";
    let mut shown = Vec::new();
    let mut member = world.start(flags);
    for _ in 0..2 {
        for prefix in FLAG_PREFIXES {
            let stream = Caller::default().connect(port_address(&member, prefix)).await.expect("a handshake");
            shown.push(stream.get_ref().1.peer_certificates().expect("a certificate")[0].clone());
            Caller::default().ask(port_address(&member, prefix), "/version").await.expect("served");
        }
        member.restart();
    }
    // The two ports have different certificates, which survive a restart.
    assert!(shown[0] != shown[1] && shown[..2] == shown[2..]);
    let fields = kvorum_net::certificate::CertificateFields::parse(&shown[0]).expect("a certificate");
    assert_eq!(fields.valid.1 - fields.valid.0, 2 * 365 * 24 * 60 * 60);
    assert_eq!(fields.ip_addresses, [std::net::IpAddr::from([127, 0, 0, 1])]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn one_port_serves_http_and_https() {
    let world = World::new();
    let port = free_port();
    let urls = format!("http://127.0.0.1:{port},https://127.0.0.1:{port}");
    let member =
        world.start(&format!("{} --listen-client-urls {urls} --advertise-client-urls {urls}", certificate_flags("")));
    let address = SocketAddr::from(([127, 0, 0, 1], port));
    Caller::default().ask(address, "/version").await.expect("served over TLS");
    let mut plain = TcpStream::connect(address).await.expect("connected");
    plain.write_all(b"GET /version HTTP/1.1\r\nHost: m\r\nConnection: close\r\n\r\n").await.expect("sent");
    let mut answer = String::new();
    plain.read_to_string(&mut answer).await.expect("an answer");
    assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
    drop(member);
}

#[test]
fn invalid_tls_flags_are_refused() {
    let world = World::new();
    let https = "--listen-client-urls https://127.0.0.1:2379 --advertise-client-urls https://127.0.0.1:2379";
    let peers = "--listen-peer-urls https://127.0.0.1:2380";
    for (flags, expected) in [
        (
            https.to_owned(),
            "TLS key/cert (--cert-file, --key-file) must be provided for client url https://127.0.0.1:2379 with HTTPS \
             scheme",
        ),
        (
            "--listen-peer-urls https://127.0.0.1:2380".to_owned(),
            "cannot listen on TLS for 127.0.0.1:2380: KeyFile and CertFile are not presented",
        ),
        (
            "--listen-metrics-urls https://127.0.0.1:0".to_owned(),
            "client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure url",
        ),
        (format!("{https} --cert-file a"), "KeyFile and CertFile must both be present[key: , cert: a]"),
        ("--peer-key-file a".to_owned(), "KeyFile and CertFile must both be present[key: a, cert: ]"),
        (
            format!("{} --peer-client-key-file a", certificate_flags("peer-")),
            "ClientKeyFile and ClientCertFile must both be present or both absent: key: a, cert: ]",
        ),
        ("--tls-min-version TLS1.1".to_owned(), r#"unexpected TLS version "TLS1.1" (must be one of: TLS1.2, TLS1.3)"#),
        ("--tls-max-version 1.2".to_owned(), r#"unexpected TLS version "1.2" (must be one of: TLS1.2, TLS1.3)"#),
        (
            "--tls-min-version TLS1.3 --tls-max-version TLS1.2".to_owned(),
            "min version (TLS1.3) is greater than max version (TLS1.2)",
        ),
        (
            "--tls-min-version TLS1.3 --cipher-suites TLS_AES_128_GCM_SHA256".to_owned(),
            "cipher suites cannot be configured when only TLS1.3 is enabled",
        ),
        ("--cipher-suites TLS_NONE".to_owned(), r#"unexpected TLS cipher suite "TLS_NONE""#),
        (
            "--cipher-suites TLS_RSA_WITH_RC4_128_SHA".to_owned(),
            "none of the cipher suites [TLS_RSA_WITH_RC4_128_SHA] is supported by Kvorum",
        ),
        (
            format!("{peers} --peer-trusted-ca-file a --peer-cert-allowed-cn a --peer-cert-allowed-hostname b"),
            r#"AllowedCNs and AllowedHostnames are mutually exclusive (cns=["a"], hostnames=["b"])"#,
        ),
        (
            format!("{peers} --peer-cert-allowed-cn a"),
            "--peer-cert-allowed-cn needs --peer-trusted-ca-file or --peer-client-cert-auth: without them no \
             certificate is asked for",
        ),
        (
            format!("{https} --client-cert-allowed-hostname a"),
            "--client-cert-allowed-hostname needs --trusted-ca-file or --client-cert-auth: without them no certificate \
             is asked for",
        ),
        (
            format!("{https} --client-crl-file a"),
            "--client-crl-file needs --trusted-ca-file or --client-cert-auth: without them no certificate is asked for",
        ),
        (
            format!("{https} --auto-tls --client-cert-auth"),
            "--auto-tls does not ask for certificates: it cannot be used with --trusted-ca-file or --client-cert-auth. \
             Remove these, or give --cert-file and --key-file",
        ),
        (
            format!("{peers} --peer-client-cert-file a --peer-client-key-file b"),
            "--peer-client-cert-file and --peer-client-key-file need --peer-cert-file and --peer-key-file",
        ),
    ] {
        let folder = world.folder.path().display().to_string();
        let arguments: Vec<String> = flags.split_whitespace().map(|part| part.replace('@', &folder)).collect();
        match config::parse(&arguments, &[]) {
            Err(Failure::Refused { message, .. }) => assert_eq!(message, expected, "{flags}"),
            other => panic!("{flags}: {other:?}"),
        }
    }
}

#[test]
fn ignored_tls_flags_cause_warnings() {
    for (flags, expected) in [
        (
            "--cert-file a --key-file b",
            "scheme is http or unix while key and cert files are present; ignoring key and cert files",
        ),
        (
            "--client-cert-auth --cert-file a --key-file b --advertise-client-urls https://localhost:1 \
             --listen-client-urls https://localhost:1,http://localhost:2",
            "scheme is http or unix while --client-cert-auth is enabled; ignoring client cert auth for this URL",
        ),
        (
            "--peer-cert-file a --peer-key-file b",
            "scheme is HTTP while key and cert files are present; ignoring key and cert files",
        ),
        (
            "--peer-client-cert-auth",
            "scheme is HTTP while --peer-client-cert-auth is enabled; ignoring client cert auth for this URL",
        ),
        ("--auto-tls --cert-file a --key-file b", "ignoring client auto TLS since certs given"),
        (
            "--cipher-suites TLS_RSA_WITH_RC4_128_SHA,TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305",
            "ignored cipher suites without forward secrecy, or with CBC or RC4: they are not supported",
        ),
    ] {
        let arguments: Vec<String> = flags.split_whitespace().map(str::to_owned).collect();
        let Ok(Command::Serve { notices, .. }) = config::parse(&arguments, &[]) else { panic!("{flags}") };
        assert!(notices.iter().any(|notice| notice.message == expected), "{flags}: {notices:?}");
    }
}

const SHORT_TICKS: &str = "--heartbeat-interval 20 --election-timeout 400";

/// Three members that require each other's certificates, and one whose certificate comes from another authority.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn members_form_a_cluster_over_tls_and_reject_an_untrusted_member() {
    let world = World::new();
    let foreign = World::new();
    let prepare = |index: usize, files: &World| {
        let flags = format!(
            "{} --peer-client-cert-auth --peer-trusted-ca-file @/ca.crt --name m{index} {SHORT_TICKS}",
            certificate_flags("peer-")
        );
        files.prepare(&flags).expect("flags that make sense")
    };
    let mut cluster = Cluster::of((0..3).map(|index| prepare(index, &world)).collect());
    let [first, second, third] = &mut cluster.members[..] else { panic!("there are three") };
    let mut stranger = prepare(1, &foreign);
    // The stranger listens at the second member's address.
    stranger.config.listen.listen_peer_urls.clone_from(&second.config.listen.listen_peer_urls);
    stranger.config.listen.initial_advertise_peer_urls.clone_from(&second.config.listen.listen_peer_urls);
    stranger.config.cluster.initial_cluster.clone_from(&second.config.cluster.initial_cluster);
    stranger.config.cluster.wait_for_founders = false;
    for member in [&mut *first, &mut stranger, &mut *third] {
        member.begin().expect("a member starts");
    }
    first.wait_until_ready().expect("two of three members are a quorum");
    third.wait_until_ready().expect("two of three members are a quorum");
    // The stranger has run from the beginning, but no member accepts a stream with it, so it learns of no leader.
    assert_eq!(stranger.core().leader(), None, "the stranger joined the cluster");
    stranger.stop();
    second.begin().expect("a member starts");
    second.wait_until_ready().expect("the member with the right certificate joins");
    for member in [second, third, first] {
        member.stop();
    }
}

/// With `--peer-auto-tls`, members accept each other's self-signed certificates.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn members_form_a_cluster_with_peer_auto_tls() {
    let world = World::new();
    let prepare = |index: usize| {
        world.prepare(&format!("--peer-auto-tls --name m{index} {SHORT_TICKS}")).expect("flags that make sense")
    };
    Cluster::of(vec![prepare(0), prepare(1)]).start_all();
}
