//! Addresses, proxies and clients as people have them.

use std::io::{BufRead, BufReader, Write};
use std::net::{Ipv4Addr, Ipv6Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::mpsc::{Receiver, channel};

use kvorum_testkit::certificates::{self, Authority, CertificateSpec};
use kvorum_testkit::command;
use kvorum_testkit::http::{get, post};
use kvorum_testkit::ports::free_port;
use kvorum_testkit::process::{Member, Proxy, QUICK_ELECTIONS};
use kvorum_testkit::tools::{self, or_skip};
use kvorum_testkit::wait::LONG;
use kvorum_testkit::{Folder, run};
use serde_json::Value;

/// The server under test, on a machine with IPv6.
fn server_with_ipv6() -> Option<PathBuf> {
    or_skip(TcpListener::bind((Ipv6Addr::LOCALHOST, 0)).map_err(|error| format!("no IPv6: {error}")))?;
    Some(tools::server_under_test())
}

/// Puts a key. `command` is `kvorumctl`, and gets only the environment that it has been given.
fn put(mut command: Command, endpoint: &str, environment: &[(&str, &str)]) -> Result<String, String> {
    command.env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default());
    command.env("ETCDCTL_COMMAND_TIMEOUT", "1m").env("ETCDCTL_DIAL_TIMEOUT", "1m").envs(environment.iter().copied());
    tools::run(command.args(["--endpoints", endpoint, "put", "a", "b"]))
}

fn kvorumctl() -> Command {
    command::kvorumctl_with_default_timeouts()
}

fn assert_both_families_serve(port: u16, path: &str) {
    for host in ["127.0.0.1", "[::1]"] {
        assert_eq!(get(&format!("http://{host}:{port}"), path).0, 200, "{host} {path}");
    }
}

#[test]
fn wildcard_addresses_serve_both_families() {
    let Some(server) = server_with_ipv6() else { return };
    for hosts in [&["0.0.0.0"][..], &["[::]"], &["0.0.0.0", "[::]"], &["0.0.0.0", "[::1]"], &["[::ffff:0.0.0.0]"]] {
        let ports = [("client", "/health"), ("peer", "/version"), ("metrics", "/metrics")].map(|of| (of, free_port()));
        let flags = ports.map(|((kind, _), port)| {
            let urls: Vec<String> = hosts.iter().map(|host| format!("http://{host}:{port}")).collect();
            format!("--listen-{kind}-urls={}", urls.join(","))
        });
        let _member = Member::start(&server, &flags.each_ref().map(String::as_str)).expect("the member starts");
        let mut check = Command::new(tools::kvorum());
        check.args(["--check", "--advertise-client-urls=http://a:1", "--data-dir", &Folder::new().file("data")]);
        tools::run(check.args(&flags)).expect("the check accepts what starts");
        ports.iter().for_each(|((_, path), port)| assert_both_families_serve(*port, path));
    }
    let member = Member::start(&server, &[]).expect("the member starts");
    for (subcommand, host) in
        [("gateway", "0.0.0.0"), ("grpc-proxy", "0.0.0.0"), ("grpc-proxy", ""), ("gateway", "[::ffff:0.0.0.0]")]
    {
        let port = free_port();
        let listen = format!("--listen-addr={host}:{port}");
        let _proxy = Proxy::start(&server, subcommand, &[member.url()], &[&listen]).expect("the proxy starts");
        assert_both_families_serve(port, "/metrics");
    }
}

#[test]
fn a_client_of_ipv4_keeps_its_address_on_a_wildcard_port() {
    let Some(server) = server_with_ipv6() else { return };
    let folder = Folder::new();
    let port = free_port();
    let flags = [format!("--listen-client-urls=http://[::]:{port}"), format!("--audit-log={}", folder.file("audit"))];
    let mut member = Member::start(&server, &flags.each_ref().map(String::as_str)).expect("the member starts");
    put(kvorumctl(), &format!("127.0.0.1:{port}"), &[]).expect("a put");
    member.stop();
    let audit = std::fs::read_to_string(folder.join("audit")).expect("an audit file");
    assert!(audit.contains("\"127.0.0.1:") && !audit.contains("::ffff:"), "{audit}");
}

/// etcdctl 3.7.1 reaches a member at each of these.
#[test]
fn tools_and_proxies_dial_every_form_of_an_address() {
    let Some(server) = server_with_ipv6() else { return };
    let port = free_port();
    let listen = format!("--listen-client-urls=http://127.0.0.1:{port},http://[::1]:{port}");
    let _member = Member::start(&server, &[&listen]).expect("the member starts");
    let forms = [":P", "http://:P", "0.0.0.0:P", "[::]:P", "[::ffff:127.0.0.1]:P", "[::1%lo]:P", "http://[::1%25lo]:P"];
    let endpoints = forms.map(|form| form.replace('P', &port.to_string()));
    for endpoint in endpoints.iter().chain([&format!("HTTP://user:password@localhost:{port}/path")]) {
        put(kvorumctl(), endpoint, &[]).expect(endpoint);
        let proxy = Proxy::start(&server, "grpc-proxy", &[endpoint], &[]).expect(endpoint);
        put(kvorumctl(), proxy.address(), &[]).expect(endpoint);
        assert_eq!(get(proxy.address(), "/metrics").0, 200, "{endpoint}");
    }
}

/// Runs programs in a mount namespace in which only the names of a hosts file exist.
struct Names {
    folder: Folder,
    unshare: PathBuf,
}

impl Names {
    fn new(hosts: &str) -> Result<Self, String> {
        let names = Self { folder: Folder::new(), unshare: tools::program("unshare")? };
        std::fs::write(names.folder.join("hosts"), hosts).expect("a file");
        std::fs::write(names.folder.join("nsswitch.conf"), "hosts: files\n").expect("a file");
        tools::run(&mut names.command(Path::new("true"))).map(|_| names)
    }

    fn arguments(&self, program: &Path) -> [String; 6] {
        let script =
            r#"for file in hosts nsswitch.conf; do mount --bind "$0/$file" /etc/$file || exit; done; exec "$@""#;
        let namespaces = if rustix::process::geteuid().is_root() { "-m" } else { "-rm" };
        [namespaces, "sh", "-c", script, &self.folder.file(""), &program.to_string_lossy()].map(str::to_owned)
    }

    fn command(&self, program: &Path) -> Command {
        let mut command = Command::new(&self.unshare);
        command.args(self.arguments(program));
        command
    }

    fn member(&self, server: &Path, name: &str) -> Member {
        let mut member = Member::prepare(server, &[]);
        member.name = name.to_owned();
        member.set_program(&self.unshare, &self.arguments(server).each_ref().map(String::as_str));
        let advertised = member.peer_url().replace("127.0.0.1", "db.test");
        member.set_flags(vec![format!("--initial-advertise-peer-urls={advertised}")]);
        member
    }
}

fn port_of(url: &str) -> u16 {
    url.rsplit(':').next().and_then(|port| port.parse().ok()).expect("a port")
}

/// While the result exists, the port on `::1` answers nothing: Linux drops connections that a listener's queue cannot
/// take.
fn silence(port: u16) -> (TcpListener, TcpStream) {
    let listener = TcpListener::bind((Ipv6Addr::LOCALHOST, port)).expect("a free port");
    rustix::net::listen(&listener, 0).expect("a shorter queue");
    (listener, TcpStream::connect((Ipv6Addr::LOCALHOST, port)).expect("the queue takes one connection"))
}

#[test]
fn members_and_tools_fall_back_from_a_silent_address() {
    let Some(server) = server_with_ipv6() else { return };
    let Some(names) = or_skip(Names::new("::1 db.test\n127.0.0.1 db.test\n")) else { return };
    let mut members = ["a", "b"].map(|name| names.member(&server, name));
    let _silent = members.each_ref().map(|member| [member.url(), member.peer_url()].map(port_of).map(silence));
    let named =
        members.each_ref().map(|member| format!("{}=http://db.test:{}", member.name, port_of(member.peer_url())));
    for member in &mut members {
        member.set_initial_cluster(named.join(","), false);
        member.launch().expect("the member starts");
    }
    members[0].wait_until_ready(LONG).expect("the members reach each other");
    // The proxy would refuse the connection.
    let proxy = format!("127.0.0.1:{}", free_port());
    let direct = [("HTTPS_PROXY", proxy.as_str()), ("no_proxy", "other, .test")];
    for (host, environment) in [("db.test", &direct[..]), ("db.test.", &[])] {
        let endpoint = format!("{host}:{}", port_of(members[0].url()));
        put(names.command(&tools::kvorumctl()), &endpoint, environment).expect(host);
    }
}

/// An HTTP proxy that gives this answer to each request, and then connects to one member. Returns its address, and the
/// requests.
fn http_proxy(answer: &'static str, member: &Member) -> (SocketAddr, Receiver<String>) {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
    let address = listener.local_addr().expect("an address");
    let port = port_of(member.url());
    let (sender, requests) = channel();
    std::thread::spawn(move || {
        for mut client in listener.incoming().flatten() {
            let lines = BufReader::new(&client).lines().map_while(Result::ok).take_while(|line| !line.is_empty());
            sender.send(lines.collect::<Vec<_>>().join("\n")).ok();
            let Ok(member) = TcpStream::connect((Ipv4Addr::LOCALHOST, port)) else { return };
            write!(client, "HTTP/1.1 {answer}\r\nVia: test\r\n\r\n").ok();
            for (from, to) in [(&client, &member), (&member, &client)] {
                let [mut from, mut to] = [from, to].map(|socket| socket.try_clone().expect("a descriptor"));
                std::thread::spawn(move || {
                    std::io::copy(&mut from, &mut to).and_then(|_| to.shutdown(Shutdown::Write))
                });
            }
        }
    });
    (address, requests)
}

#[test]
fn tools_connect_through_the_proxy_of_the_environment() {
    let server = tools::server_under_test();
    let member = Member::start(&server, &[]).expect("the member starts");
    let (proxy, requests) = http_proxy("200 Connection established", &member);
    let url = format!("http://me:s%40cret@{proxy}");
    put(kvorumctl(), member.url(), &[("HTTPS_PROXY", &url)]).expect("a put");
    assert_eq!(requests.try_recv().ok(), None, "this machine needs no proxy");
    put(kvorumctl(), "db.test:2379", &[("HTTPS_PROXY", &url), ("NO_PROXY", "db.test:1")]).expect("a put");
    let request = requests.try_recv().expect("a request");
    assert!(request.starts_with("CONNECT db.test:2379 HTTP/1.1\nHost: db.test:2379\n"), "{request}");
    assert!(request.contains("Proxy-Authorization: Basic bWU6c0BjcmV0"), "{request}");

    // The certificate is that of the member, not of the proxy.
    let folder = Folder::new();
    let authority = Authority::new("authority");
    let issued = authority.issue(CertificateSpec { names: &["db.test"], ..CertificateSpec::default() });
    let (certificate, key) = certificates::write_pair(folder.path(), "member", &issued);
    certificates::write(folder.path(), "ca.crt", authority.pem());
    let flags = [format!("--cert-file={}", certificate.display()), format!("--key-file={}", key.display())];
    let secure = Member::start(&server, &flags.each_ref().map(String::as_str)).expect("the member starts");
    let proxy = http_proxy("200 OK", &secure).0.to_string();
    put(kvorumctl(), "https://db.test:2379", &[("https_proxy", &proxy), ("ETCDCTL_CACERT", &folder.file("ca.crt"))])
        .expect("a put");
}

#[test]
fn a_refusal_of_the_proxy_is_reported_without_its_password() {
    let server = tools::server_under_test();
    let member = Member::start(&server, &[]).expect("the member starts");
    let (proxy, _) = http_proxy("407 Proxy Authentication Required", &member);
    let url = format!("http://me:secret@{proxy}");
    let failure = put(kvorumctl(), "db.test:2379", &[("HTTPS_PROXY", &url), ("ETCDCTL_COMMAND_TIMEOUT", "5s")]);
    let failure = failure.expect_err("no tunnel");
    let (_, errors) = failure.split_once("stderr:").expect("the output of the command");
    assert!(errors.contains("407 Proxy Authentication Required") && errors.contains("NO_PROXY"), "{errors}");
    assert!(!errors.contains("secret"), "{errors}");
}

#[test]
fn debug_vars_shows_raft_and_the_limit_of_files() {
    let server = tools::server_under_test();
    let Some(etcd) = or_skip(tools::etcd()) else { return };
    let [expected, found] = [etcd, server].map(|program| {
        let member = Member::start(&program, &["--discovery-password=secret"]).expect("the member starts");
        assert_eq!(post(member.url(), "/debug/vars", "").0, 405);
        let page: Value = serde_json::from_str(&get(member.url(), "/debug/vars").1).expect("JSON");
        let status = &page["raft.status"];
        let own = &status["progress"][status["id"].as_str().expect("an id")];
        assert!(status["lead"] == status["id"] && status["vote"] == status["id"] && own["match"].as_u64() > Some(0));
        let names =
            [status, own].map(|object| object.as_object().expect("an object").keys().cloned().collect::<Vec<_>>());
        let values = [&page["file_descriptor_limit"], &status["raftState"], &own["state"]].map(Value::clone);
        (names, values, page["cmdline"].to_string())
    });
    assert_eq!((found.0, found.1), (expected.0, expected.1));
    assert!(found.2.contains("kvorum") && !found.2.contains("secret"), "{}", found.2);
}

#[test]
fn paths_that_are_not_clean_are_redirected() {
    let server = tools::server_under_test();
    let Some(etcd) = or_skip(tools::etcd()) else { return };
    let [expected, found] = [etcd, server].map(|program| {
        let member = Member::start(&program, &[]).expect("the member starts");
        ["//version", "/a/../health?x=1", "/v3//kv/range", "/./", "//a//", "/../..", "/.a", "/version"].map(|path| {
            let mut socket = TcpStream::connect((Ipv4Addr::LOCALHOST, port_of(member.url()))).expect("connected");
            write!(socket, "GET {path} HTTP/1.0\r\nHost: localhost\r\n\r\n").expect("sent");
            let lines = BufReader::new(socket).lines().map_while(Result::ok).take_while(|line| !line.is_empty());
            lines.filter(|line| line.starts_with("HTTP/") || line.starts_with("Location:")).collect::<Vec<_>>()
        })
    });
    assert_eq!(found, expected);
    assert_eq!(found[0], ["HTTP/1.0 307 Temporary Redirect", "Location: /version"]);
}

#[test]
fn calls_are_counted_by_the_version_of_their_client() {
    let server = tools::server_under_test();
    run(async {
        let member = Member::start(&server, &[]).expect("the member starts");
        for version in ["3.5", "3.5.21", "3.7", "3.999", "chosen"] {
            let mut request = tonic::Request::new(kvorum_testkit::client::put("a", "1"));
            request.metadata_mut().insert("client-api-version", version.parse().expect("a value"));
            member.client().kv().put(request).await.expect("a put");
        }
        let _watch = member.client().watch(kvorum_testkit::client::watch_all()).await;
        let page = get(member.url(), "/metrics").1;
        let series = page.lines().filter_map(|line| line.strip_prefix("etcd_server_client_requests_total"));
        let expected = [("3.5", "unary", 2), ("3.7", "unary", 1), ("unknown", "unary", 2), ("unknown", "stream", 1)]
            .map(|(version, kind, count)| format!(r#"{{client_api_version="{version}",type="{kind}"}} {count}"#));
        assert_eq!(series.collect::<Vec<_>>(), expected);
    });
}

/// The restored members have another cluster id. In turn, the first of them and the last old one are without a
/// majority.
#[test]
fn members_that_are_restored_in_place_one_by_one_keep_running() {
    use kvorum_testkit::client::{key_range, watch_all};
    use kvorum_testkit::process::{Cluster, Program, initial_cluster};

    use crate::outages::{ask_as_console, assert_looks_dead, inspector_of};

    let server = tools::server_under_test();
    run(async {
        let program = Program::new("member", &server);
        let mut members = Cluster::bootstrap(&[&program; 3], &[QUICK_ELECTIONS]).await.members;
        let folder = Folder::new();
        let file = folder.file("snapshot");
        members[0].client().put("a", "saved").await;
        tools::run(kvorumctl().args(["--endpoints", members[0].url(), "snapshot", "save", &file])).expect("saved");
        members[2].client().put("a", "later").await;
        let mut watch = members[2].client().watch(watch_all()).await;
        let all = initial_cluster(&members);
        let restore = |member: &mut Member| {
            member.kill();
            let data = member.folder().file("data");
            std::fs::remove_dir_all(&data).expect("removed");
            let mut command = command::kvorumutl();
            command.args(["snapshot", "restore", &file, "--data-dir", &data, "--name", &member.name]);
            command.args(["--initial-cluster", &all, "--initial-advertise-peer-urls", member.peer_url()]);
            tools::run(command.arg("--initial-cluster-token=restored")).expect("restored");
            member.launch().expect("the member starts");
        };
        let refuses = async |member: &mut Member| {
            while !member.log().contains("refusing clients") {
                assert!(member.is_running(), "{} has exited", member.name);
                tokio::time::sleep(kvorum_testkit::wait::POLL_INTERVAL).await;
            }
        };
        restore(&mut members[0]);
        refuses(&mut members[0]).await;
        restore(&mut members[1]);
        refuses(&mut members[2]).await;
        let replaced = "this member's cluster was replaced; use another member, and see `kvorumctl why`";
        assert_eq!(watch.end().await.message(), replaced);
        assert_looks_dead(&members[2]);
        let (code, refusal) = ask_as_console(&members[2], "/v3/kv/range", r#"{"key":"YQ==","serializable":true}"#);
        assert!(code == 503 && refusal.contains(r#""etcdserver: no leader""#), "{code}: {refusal}");
        assert_eq!(inspector_of(&members[2]).maintenance().status().await.expect("a status").leader, 0);
        let status = tools::run(kvorumctl().args(["--endpoints", members[2].url(), "endpoint", "status"]));
        assert!(status.expect("an operator gets the status").contains("etcdserver: no leader"));
        restore(&mut members[2]);
        for member in &mut members {
            member.wait_until_ready(LONG).expect("the member serves");
            let read = kvorum_testkit::wait::until("a read succeeds", async || {
                member.client().kv().range(key_range("a")).await
            })
            .await;
            assert_eq!(read.into_inner().kvs[0].value, "saved");
        }
    });
}
