//! Members, the proxy and the tools with certificates and keys that OpenSSL makes.

use std::path::{Path, PathBuf};
use std::process::Command;

use kvorum_net::stream::Stream;
use kvorum_net::tls::{OutgoingTls, TlsOptions};
use kvorum_testkit::http;
use kvorum_testkit::process::{Member, Proxy};
use kvorum_testkit::{Folder, tools};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const CURVE: &str = "ec -pkeyopt ec_paramgen_curve:P-256";
const LOOPBACK: &str = "subjectAltName=IP:127.0.0.1";

/// A folder with a company's authority, which may issue certificates only for its own URIs and email addresses, and the
/// certificate `plain` for 127.0.0.1.
struct Company {
    folder: Folder,
    openssl: PathBuf,
}

impl Company {
    fn new() -> Option<Self> {
        let company = Self { folder: Folder::new(), openssl: tools::or_skip(tools::program("openssl"))? };
        company.openssl(&format!(
            "req -x509 -newkey {CURVE} -nodes -subj /CN=authority -keyout ca.key -out ca.crt \
             -addext nameConstraints=critical,permitted;URI:shop.test,permitted;email:shop.test"
        ));
        company.issue("plain", CURVE, LOOPBACK, "");
        Some(company)
    }

    fn openssl(&self, line: &str) -> String {
        let mut command = Command::new(&self.openssl);
        tools::run(command.current_dir(self.folder.path()).args(line.split_whitespace())).expect(line)
    }

    /// Without extensions, the certificate has version 1.
    fn issue(&self, name: &str, key: &str, extensions: &str, options: &str) {
        self.openssl(&format!("req -newkey {key} -nodes -subj /CN={name} -keyout {name}.key -out request"));
        let signing = format!("-in request -CA ca.crt -CAkey ca.key -out {name}.crt {options}");
        if !extensions.is_empty() {
            std::fs::write(self.folder.join("extensions"), extensions).expect("the folder is writable");
            self.openssl(&format!("x509 -req {signing} -CAcreateserial -extfile extensions"));
            return;
        }
        self.openssl(&format!("x509 -req {signing} -CAcreateserial"));
        // OpenSSL 3.2 and later write version 1 only when asked.
        if !self.openssl(&format!("x509 -in {name}.crt -noout -text")).contains("Version: 1 ") {
            self.openssl(&format!("req -x509v1 -config /dev/null {signing}"));
        }
    }

    /// `--cert-file`, `--key-file` and `--trusted-ca-file` after a prefix.
    fn flags(&self, prefix: &str, name: &str) -> Vec<String> {
        [
            ("cert-file", format!("{name}.crt")),
            ("key-file", format!("{name}.key")),
            ("trusted-ca-file", "ca.crt".into()),
        ]
        .map(|(flag, file)| format!("--{prefix}{flag}={}", self.folder.file(&file)))
        .to_vec()
    }

    fn serve(&self, server: &Path, name: &str) -> Member {
        let flags = self.flags("", name);
        Member::start(server, &flags.iter().map(String::as_str).collect::<Vec<_>>()).expect("the server must start")
    }

    fn put(&self, tool: &Path, url: &str, name: &str) -> Result<String, String> {
        let line = format!(
            "--endpoints={url} --cacert=ca.crt --cert={name}.crt --key={name}.key --dial-timeout=30s \
             --command-timeout=30s put a b"
        );
        tools::run(Command::new(tool).current_dir(self.folder.path()).args(line.split(' ')))
    }

    /// Connects as a member would.
    async fn connect(&self, url: &str, host: &str, name: &str) -> std::io::Result<Stream> {
        let file = |name: String| Some(self.folder.join(name));
        let tls = OutgoingTls::new(TlsOptions {
            cert_file: file(format!("{name}.crt")),
            key_file: file(format!("{name}.key")),
            trusted_ca_file: file("ca.crt".to_owned()),
            ..TlsOptions::default()
        });
        let socket = TcpStream::connect(url.trim_start_matches("https://")).await?;
        tls.expect("usable files").connect(socket, host).await
    }
}

/// Kvorum's server and tool, and etcd's.
fn programs() -> Option<[(PathBuf, PathBuf); 2]> {
    let own = (tools::server_under_test(), tools::kvorumctl());
    Some([own, (tools::or_skip(tools::etcd())?, tools::or_skip(tools::released("etcdctl"))?)])
}

#[test]
fn client_certificates_that_etcd_accepts_work_with_either_server_and_either_tool() {
    let (Some(company), Some(programs)) = (Company::new(), programs()) else { return };
    let certificates = [
        ("version-1", CURVE, ""),
        ("short", "rsa:1024", LOOPBACK),
        ("three-primes", "rsa:1024 -pkeyopt rsa_keygen_primes:3", LOOPBACK),
        ("marked", CURVE, "basicConstraints=critical,CA:TRUE"),
        ("any-usage", CURVE, "extendedKeyUsage=anyExtendedKeyUsage"),
        ("policy", CURVE, "certificatePolicies=critical,1.3.6.1.4.1.32473.1"),
        ("uri", CURVE, "subjectAltName=URI:spiffe://shop.test/app"),
        ("email", CURVE, "subjectAltName=email:app@shop.test"),
    ];
    for (name, key, extensions) in certificates {
        company.issue(name, key, extensions, "");
    }
    for (server, _) in &programs {
        let member = company.serve(server, "plain");
        for (_, tool) in &programs {
            for (name, _, _) in certificates {
                assert_eq!(company.put(tool, member.url(), name).as_deref(), Ok("OK\n"), "{server:?} {tool:?} {name}");
            }
        }
    }
}

#[test]
fn a_server_may_have_a_short_key_and_be_marked_as_an_authority() {
    let (Some(company), Some(programs)) = (Company::new(), programs()) else { return };
    company.issue("unusual", "rsa:1024", &format!("{LOOPBACK}\nbasicConstraints=critical,CA:TRUE"), "");
    for (server, _) in &programs {
        let member = company.serve(server, "unusual");
        for (_, tool) in &programs {
            assert_eq!(company.put(tool, member.url(), "plain").as_deref(), Ok("OK\n"), "{server:?} {tool:?}");
        }
    }
}

#[tokio::test]
async fn both_sides_say_why_they_refuse_a_certificate() {
    let Some(company) = Company::new() else { return };
    let server = tools::server_under_test();
    let member = company.serve(&server, "plain");
    for (name, extensions, options, cause) in [
        ("sha1", LOOPBACK, "-sha1", "insecure algorithm"),
        ("foreign", "subjectAltName=URI:spiffe://other.test/app", "", "is not permitted by the name constraints"),
        ("server", "extendedKeyUsage=serverAuth", "", "issued with clientAuth in its extendedKeyUsage"),
    ] {
        company.issue(name, CURVE, extensions, options);
        let _connection = company.connect(member.url(), "127.0.0.1", name).await;
        member.until_logged(cause).await;
    }
    let error = company.connect(member.url(), "other.test", "plain").await.err().expect("refused").to_string();
    assert!(
        error.starts_with("x509: certificate is valid for 127.0.0.1, not other.test: connect to one of"),
        "{error}"
    );
}

/// Pods of a StatefulSet are reached as POD.SERVICE, and their address has further names.
#[tokio::test]
async fn members_with_only_a_short_wildcard_name_accept_each_other() {
    let Some(company) = Company::new() else { return };
    let server = tools::server_under_test();
    let hosts = company.folder.file("hosts");
    std::fs::write(&hosts, "127.0.0.1 localhost\n127.0.0.1 node m1.etcd\n").expect("the folder is writable");
    // The member gets its own /etc/hosts.
    let arguments = ["--mount", "sh", "-c", r#"mount --bind "$0" /etc/hosts && exec "$@""#, &hosts];
    let unshare = tools::program("unshare")
        .and_then(|unshare| tools::run(Command::new(&unshare).args(arguments).arg("true")).map(|_| unshare));
    let Some(unshare) = tools::or_skip(unshare) else { return };
    company.issue("pod", CURVE, "subjectAltName=DNS:*.etcd", "");
    company.issue("stranger", CURVE, "subjectAltName=DNS:*.other", "");
    let flags = company.flags("peer-", "pod");
    let mut member = Member::prepare(&server, &flags.iter().map(String::as_str).collect::<Vec<_>>());
    member.set_program(&unshare, &[&arguments[..], &[&*server.to_string_lossy()]].concat());
    member.restart().expect("the server must start");
    for (name, is_accepted) in [("pod", true), ("stranger", false)] {
        let mut stream = company.connect(member.peer_url(), "m1.etcd", name).await.expect("*.etcd stands for m1.etcd");
        let answer = exchange(&mut stream, b"GET /version HTTP/1.1\r\nHost: m1.etcd\r\n\r\n").await;
        assert_eq!(answer.is_ok_and(|answer| &answer == b"HTTP/1.1 200"), is_accepted, "{name}: {}", member.log());
    }
}

/// Sends a request, and returns the beginning of the answer.
async fn exchange(stream: &mut Stream, request: &[u8]) -> std::io::Result<[u8; 12]> {
    stream.write_all(request).await?;
    stream.flush().await?;
    let mut answer = [0; 12];
    stream.read_exact(&mut answer).await.map(|_| answer)
}

#[test]
fn the_proxy_accepts_version_1() {
    let Some(company) = Company::new() else { return };
    let server = tools::server_under_test();
    company.issue("app", CURVE, "", "");
    let member = Member::start(&server, &[]).expect("the server must start");
    let flags = company.flags("", "plain");
    let flags: Vec<_> = flags.iter().map(String::as_str).collect();
    let proxy = Proxy::start(&server, "grpc-proxy", &[member.url()], &flags).expect("the proxy must start");
    let address = proxy.address();
    assert_eq!(company.put(&tools::kvorumctl(), &format!("https://{address}"), "app").as_deref(), Ok("OK\n"));
}

#[test]
fn either_server_accepts_the_tokens_that_the_other_signs() {
    let Some([(kvorum, _), (etcd, etcdctl)]) = programs() else { return };
    let run = |member: &Member, line: &str| {
        let flags = ["--dial-timeout=30s", "--command-timeout=30s", "--endpoints", member.url()];
        tools::run(Command::new(&etcdctl).args(flags).args(line.split(' ')))
    };
    for (method, key) in [("ES512", "p521-sec1"), ("PS256", "rsa-1024")] {
        let key = tools::workspace_root().join(format!("crates/auth/tests/keys/{key}.pem"));
        let tokens = format!("--auth-token=jwt,sign-method={method},priv-key={},ttl=1h", key.display());
        let members = [&kvorum, &etcd]
            .map(|server| Member::start(server, &[&tokens, "--bcrypt-cost=4"]).expect("the server must start"));
        for member in &members {
            for line in ["user add root:secret", "auth enable"] {
                run(member, line).expect(line);
            }
        }
        for (signer, verifier) in [(&members[0], &members[1]), (&members[1], &members[0])] {
            let (_, answer) =
                http::post(signer.url(), "/v3/auth/authenticate", r#"{"name":"root","password":"secret"}"#);
            let answer: serde_json::Value = serde_json::from_str(&answer).expect("JSON");
            let token = answer["token"].as_str().expect("a token");
            assert_eq!(run(verifier, &format!("--auth-jwt-token={token} put a b")).as_deref(), Ok("OK\n"), "{method}");
        }
    }
}
