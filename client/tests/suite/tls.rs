//! TLS with servers that require client certificates, Kvorum and a real etcd: trusted, untrusted, unverified and
//! renewed certificates, and those for another name.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use kvorum_client::transport::Http2;
use kvorum_client::{Client, Code, Config, Connection, ErrorKind, EtcdError, Permission, Tls};
use kvorum_testkit::certificates::{Authority, CertificateSpec, write, write_pair};
use kvorum_testkit::wait::until;
use kvorum_testkit::{Folder, process, tools};

use crate::world::LONG;

enum Server {
    Kvorum(#[allow(dead_code)] Box<kvorum_embedded::Member>),
    Etcd(#[allow(dead_code)] Box<process::Member>),
}

struct Secured {
    _server: Server,
    folder: Folder,
    authority: Authority,
    port: u16,
}

impl Secured {
    /// Starts Kvorum, or the given program.
    fn start(program: Option<PathBuf>) -> Secured {
        let folder = Folder::new();
        let authority = Authority::new("authority");
        let stranger = Authority::new("stranger");
        write(folder.path(), "ca.crt", authority.pem());
        write(folder.path(), "stranger-ca.crt", stranger.pem());
        let names = &["localhost", "etcd.test", "127.0.0.1"];
        write_pair(folder.path(), "server", &authority.issue(CertificateSpec { names, ..CertificateSpec::default() }));
        write_pair(folder.path(), "client", &authority.issue(CertificateSpec::default()));
        write_pair(folder.path(), "stranger", &stranger.issue(CertificateSpec::default()));
        let flags = [
            format!("--cert-file={}", folder.file("server.crt")),
            format!("--key-file={}", folder.file("server.key")),
            format!("--trusted-ca-file={}", folder.file("ca.crt")),
            "--client-cert-auth".to_owned(),
        ];
        let (server, url) = match program {
            Some(program) => {
                let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
                let member = process::Member::start(&program, &flags).unwrap();
                let url = member.url().to_owned();
                (Server::Etcd(member.into()), url)
            }
            None => {
                let member = kvorum_embedded::Member::start_with_flags(&flags);
                let url = member.client_url();
                (Server::Kvorum(member.into()), url)
            }
        };
        let port = url.rsplit_once(':').unwrap().1.parse().unwrap();
        Secured { _server: server, folder, authority, port }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn read(&self, name: &str) -> Vec<u8> {
        fs::read(self.path(name)).unwrap()
    }

    fn with_identity(&self) -> Tls {
        Tls::new().identity_pem(self.read("client.crt"), self.read("client.key"))
    }

    fn config(&self, host: &str) -> Config {
        Config::new([format!("https://{host}:{}", self.port)]).dial_timeout(LONG)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn certificates_are_checked_with_kvorum() {
    check_certificates(&Secured::start(None)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "needs etcd"]
async fn certificates_are_checked_with_etcd() {
    let Some(etcd) = tools::or_skip(tools::etcd()) else { return };
    check_certificates(&Secured::start(Some(etcd))).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_provider_of_the_program_checks_certificates() {
    let server = Secured::start(None);
    let tls = |authority: &str| {
        let provider = tokio_rustls::rustls::crypto::aws_lc_rs::default_provider();
        server.with_identity().ca_file(server.path(authority)).provider(provider)
    };
    let config = |tls: Tls| server.config("localhost").request_timeout(LONG).tls(tls);
    Client::connect_with(config(tls("ca.crt")).unwrap()).await.unwrap().put("a", "1").await.unwrap();
    let untrusting = Http2::start(&config(tls("stranger-ca.crt")).unwrap()).unwrap();
    let failure = until("the handshake fails", async || untrusting.failure().ok_or("no failure")).await;
    assert!(failure.text.contains("UnknownIssuer"), "{failure}");
    for unusable in [tls("client.key"), tls("ca.crt").identity_pem("", ""), tls("ca.crt").insecure_skip_verify()] {
        assert_eq!(config(unusable).unwrap_err().kind(), ErrorKind::Configuration);
    }
}

/// Each set of variables lets both etcdctl and the library in, or neither.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "needs etcdctl"]
async fn variables_mean_what_they_mean_to_etcdctl() {
    let Some(etcdctl) = tools::or_skip(tools::released("etcdctl")) else { return };
    let server = Secured::start(None);
    let tls = server.with_identity().ca_pem(server.read("ca.crt"));
    let config = server.config("localhost").tls(tls).unwrap().dial_timeout(LONG).request_timeout(LONG);
    crate::auth::enable(&Client::connect_with(config).await.unwrap()).await;
    let cases = [
        (true, "CACERT=ca.crt,USER=app:app secret"),
        (true, "CACERT=ca.crt,USER=app,PASSWORD=app secret,AUTH_JWT_TOKEN=,MAX_REQUEST_BYTES=0"),
        (true, "INSECURE_SKIP_TLS_VERIFY=T,USER=app:app secret"),
        (false, "CACERT=ca.crt,USER=app:app secret,PASSWORD=app secret"),
        (false, "CACERT=ca.crt,USER=app:app secret,AUTH_JWT_TOKEN=wrong"),
        (false, "CACERT=ca.crt,USER=app:app secret,MAX_RECV_BYTES=5"),
        (false, "CACERT=ca.crt,USER=app:app secret,KEY="),
        (false, "CACERT=stranger-ca.crt,USER=app:app secret"),
        (false, "INSECURE_TRANSPORT=false,USER=app:app secret"),
    ];
    let check = async |(expected, words): (bool, &str)| {
        // An untrusted server is tried until the timeout.
        let limit = if words.contains("stranger") || words.contains("TRANSPORT") { "1s" } else { "2m" };
        let words = format!(
            "ENDPOINTS= \
             localhost:{},DIAL_TIMEOUT={limit},COMMAND_TIMEOUT={limit},CERT=client.crt,KEY=client.key,{words}",
            server.port
        );
        let variables = words.split(',').map(|word| word.split_once('=').unwrap()).map(|(name, value)| {
            let is_file = value.ends_with(".crt") || value.ends_with(".key");
            (format!("ETCDCTL_{name}"), if is_file { server.folder.file(value) } else { value.to_owned() })
        });
        let mut command = std::process::Command::new(&etcdctl);
        // `etcdctl get` sets its deadline before it reads the variables.
        let others = variables.clone().filter(|(name, _)| name != "ETCDCTL_COMMAND_TIMEOUT");
        command.env_clear().envs(others).args(["--command-timeout", limit, "get", "app/a"]);
        let theirs = tokio::task::spawn_blocking(move || tools::run(&mut command));
        let ours = async { Client::connect_with(Config::from_variables(variables)?).await?.get("app/a").await }.await;
        let theirs = theirs.await.unwrap();
        assert_eq!((ours.is_ok(), theirs.is_ok()), (expected, expected), "{words}: {ours:?}, {theirs:?}");
    };
    futures_util::future::join_all(cases.map(check)).await;
}

async fn check_certificates(server: &Secured) {
    let trusting = || server.with_identity().ca_pem(server.read("ca.crt"));
    for host in ["localhost", "127.0.0.1"] {
        let client = Client::connect_with(server.config(host).tls(trusting()).unwrap()).await.unwrap();
        client.put("a", host).await.unwrap();
        assert_eq!(client.get("a").await.unwrap().kvs[0].value, host);
    }
    // An endpoint without a scheme is secure once TLS is configured.
    let config = Config::new([format!("localhost:{}", server.port)]).dial_timeout(LONG).tls(trusting()).unwrap();
    Client::connect_with(config).await.unwrap();
    let named = trusting().server_name("etcd.test");
    Client::connect_with(server.config("127.0.0.1").tls(named).unwrap()).await.unwrap();
    let unchecked = server.with_identity().insecure_skip_verify();
    Client::connect_with(server.config("127.0.0.1").tls(unchecked).unwrap()).await.unwrap();

    let plain = Config::new(format!("http://localhost:{}", server.port)).dial_timeout(LONG);
    refusal(&plain, "does the server want https?").await;

    let misnamed = trusting().server_name("other.test");
    let untrusted = server.with_identity().ca_pem(server.read("stranger-ca.crt"));
    let anonymous = Tls::new().ca_pem(server.read("ca.crt"));
    let stranger = anonymous.clone().identity_pem(server.read("stranger.crt"), server.read("stranger.key"));
    for (tls, cause) in [(misnamed, ""), (untrusted, "UnknownIssuer"), (anonymous, ""), (stranger, "")] {
        let error = refusal(&server.config("localhost").tls(tls).unwrap(), cause).await;
        assert_eq!(error.code(), Code::DeadlineExceeded);
        assert!(error.text().contains("localhost"), "{error}");
        for hint in ["UnknownIssuer", "--cacert"] {
            assert_eq!(error.text().contains(hint), !cause.is_empty(), "{error}");
        }
    }
}

/// The error of a client that is never let in. Its deadline begins only when a connection has failed.
async fn refusal(config: &Config, cause: &str) -> kvorum_client::Error {
    let transport = Http2::start(config).unwrap();
    until("a connection fails", async || transport.failure().ok_or("it is being opened, or open")).await;
    let connection = Connection::over(transport, config.clone().dial_timeout(Duration::from_millis(1)));
    let error = connection.ready().await.expect_err("the client is refused");
    assert!(error.text().contains(cause), "{error}");
    error
}

/// A renewed certificate and a new authority take effect without a new client.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn files_are_read_again_for_every_connection() {
    let server = Secured::start(None);
    let tls =
        Tls::new().ca_file(server.path("ca.crt")).identity_files(server.path("client.crt"), server.path("client.key"));
    // Each client with this configuration opens a new connection, like a client that has lost its connection.
    let config = server.config("localhost").tls(tls).unwrap();
    Client::connect_with(config.clone()).await.unwrap().put("a", "1").await.unwrap();
    let expired = server.authority.issue(CertificateSpec { years: (2000, 2001), ..CertificateSpec::default() });
    write_pair(server.folder.path(), "client", &expired);
    refusal(&config, "").await;
    write_pair(server.folder.path(), "client", &server.authority.issue(CertificateSpec::default()));
    Client::connect_with(config.clone()).await.unwrap();
    write(server.folder.path(), "ca.crt", server.read("stranger-ca.crt"));
    refusal(&config, "UnknownIssuer").await;
    fs::remove_file(server.path("ca.crt")).unwrap();
    refusal(&config, "ca.crt").await;
}

/// `openssl req -x509` creates a CA certificate. Go's clients accept it as a server's certificate if it is trusted.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_server_may_be_trusted_by_its_own_certificate() {
    let member = kvorum_embedded::Member::start_with_flags(&["--auto-tls"]);
    let own = member.data_dir().join("fixtures/client/cert.pem");
    let config = |url: String, tls: Tls| Config::new([url]).dial_timeout(LONG).tls(tls).unwrap();
    let url = member.client_url();
    let client = Client::connect_with(config(url.clone(), Tls::new().ca_file(&own))).await.unwrap();
    client.put("a", "1").await.unwrap();
    let other_host = url.replace("127.0.0.1", "localhost");
    refusal(&config(other_host, Tls::new().ca_file(&own)), "not valid for name").await;
}

#[test]
fn invalid_options_are_refused() {
    for tls in [
        Tls::new().ca_pem("no certificate"),
        Tls::new().ca_pem("").identity_pem("", ""),
        Tls::new().insecure_skip_verify().identity_pem("nothing", "nothing"),
        Tls::new().server_name("not a name"),
    ] {
        let error = Config::default().tls(tls).err().unwrap();
        assert_eq!(error.kind(), ErrorKind::Configuration, "{error}");
    }
    let folder = Folder::new();
    let secret =
        write(folder.path(), "broken.key", "-----BEGIN PRIVATE KEY-----\nsecret!\n-----END PRIVATE KEY-----\n");
    let authority = Authority::new("authority");
    let (certificate, key) = write_pair(folder.path(), "client", &authority.issue(CertificateSpec::default()));
    let other = authority.issue(CertificateSpec::default()).key;
    for (tls, named) in [
        (Tls::new().ca_file("/none/ca.crt"), "/none/ca.crt"),
        (Tls::new().insecure_skip_verify().identity_files("/none/client.crt", &key), "/none/client.crt"),
        (Tls::new().insecure_skip_verify().identity_files(&certificate, "/none/client.key"), "/none/client.key"),
        (Tls::new().insecure_skip_verify().identity_files(&certificate, &secret), "broken.key"),
        (
            Tls::new().insecure_skip_verify().identity_files(&certificate, write(folder.path(), "other.key", other)),
            "client.crt",
        ),
    ] {
        let error = Config::default().tls(tls).err().unwrap().to_string();
        assert!(error.contains(named) && !error.contains("secret!"), "{error}");
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let error = runtime.block_on(Client::connect(["https://localhost:2379"])).err().unwrap();
    assert_eq!(error.kind(), ErrorKind::Configuration, "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_certificate_identifies_a_user_and_a_token_overrides_it_with_kvorum() {
    check_identities(&Secured::start(None)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "needs etcd"]
async fn a_certificate_identifies_a_user_and_a_token_overrides_it_with_etcd() {
    let Some(etcd) = tools::or_skip(tools::etcd()) else { return };
    check_identities(&Secured::start(Some(etcd))).await;
}

async fn check_identities(server: &Secured) {
    let with = |issued: Option<&'static str>| {
        let mut tls = Tls::new().ca_pem(server.read("ca.crt"));
        let wanted = CertificateSpec { common_name: issued.unwrap_or_default(), ..CertificateSpec::default() };
        let issued = server.authority.issue(wanted);
        tls = tls.identity_pem(issued.certificate, issued.key);
        server.config("localhost").tls(tls).unwrap()
    };
    let anonymous = Client::connect_with(with(None)).await.unwrap();
    let auth = anonymous.auth();
    auth.add_user("root", "secret").await.unwrap();
    auth.add_role("root").await.unwrap();
    auth.grant_role("root", "root").await.unwrap();
    auth.add_role("app").await.unwrap();
    auth.grant_permission("app", Permission::read_write("app/").prefix()).await.unwrap();
    auth.add_user_without_password("app").await.unwrap();
    auth.grant_role("app", "app").await.unwrap();
    auth.enable().await.unwrap();

    let app = Client::connect_with(with(Some("app"))).await.unwrap();
    app.put("app/a", "1").await.unwrap();
    assert!(app.put("b", "1").await.unwrap_err().is(EtcdError::PermissionDenied));
    let unknown = Client::connect_with(with(Some("somebody"))).await.unwrap();
    for nobody in [anonymous, unknown] {
        assert!(nobody.put("app/a", "2").await.unwrap_err().is(EtcdError::PermissionDenied));
    }
    let root = Client::connect_with(with(Some("app")).user("root", "secret")).await.unwrap();
    root.put("b", "1").await.unwrap();
}
