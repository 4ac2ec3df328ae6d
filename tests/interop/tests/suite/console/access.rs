//! Who can use `kvorumctl console`, and as whom it reaches the cluster.

use std::io::Read as _;
use std::net::TcpStream;
use std::path::Path;
use std::process::Stdio;

use kvorum_testkit::certificates::{Authority, CertificateSpec, write, write_pair};
use kvorum_testkit::http::read_body;
use kvorum_testkit::ports::{free_address, free_url};
use kvorum_testkit::process::{Cluster, Member, Program, QUICK_ELECTIONS};
use kvorum_testkit::{Folder, tools};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use super::all_etcd;
use super::tool::{Tool, base64, command};

const PUT: &str = r#"{"key":"YQ=="}"#;

fn member() -> Member {
    Member::start(&tools::kvorum(), &[]).expect("the member starts")
}

fn message(reply: &Value) -> &str {
    reply["message"].as_str().unwrap_or_else(|| panic!("no error: {reply}"))
}

#[test]
fn the_link_works_once_and_nothing_works_without_it() {
    let member = member();
    let mut tool = Tool::start(command(member.url()).arg("--debug").stderr(Stdio::piped()));
    let other = Tool::open(&mut command(member.url()));
    for wrong in ["", &tool.secret[1..], &format!("{}A", tool.secret), &other.secret, &other.session] {
        assert_eq!(tool.post("console/open", wrong, "").0, 401);
        for path in kvorum_gateway::routes::paths().chain(["/v3/console/session".to_owned()]) {
            assert_eq!(tool.post(&path["/v3/".len()..], wrong, "").0, 401, "{path}");
        }
    }
    // The secret is no session, and only a POST uses it up.
    assert_eq!(tool.post("kv/put", &tool.secret, PUT).0, 401);
    let with_secret = ["Host: localhost", &format!("Authorization: {}", tool.secret)];
    assert_eq!(tool.begin("GET /v3/console/open", &with_secret, "").0, 401);
    tool.session = tool.post("console/open", &tool.secret, "").1["token"].as_str().expect("a session").to_owned();
    assert!(message(&tool.post("console/open", &tool.secret, "").1).contains("used already"));
    assert_eq!(tool.post("console/open", &tool.session, "").0, 401);
    assert_eq!(tool.call("kv/range", &json!({ "key": "YQ==" })), json!({}));

    // Ctrl-C ends it, also with an open watch.
    let mut watch = tool.watch("a");
    assert_eq!(watch.next().expect("a message")["result"]["created"], true);
    kill_process(Pid::from_child(&tool.child), Signal::INT).expect("it runs");
    let mut errors = String::new();
    tool.child.stderr.take().expect("it is piped").read_to_string(&mut errors).expect("text");
    assert_eq!(tool.child.wait().expect("it ends").code(), Some(0));
    assert!(!errors.contains(&tool.secret) && !errors.contains(&tool.session), "{errors}");
}

#[test]
fn other_hosts_and_origins_are_refused_even_with_the_session() {
    let member = member();
    let tool = Tool::open(&mut command(member.url()));
    let session = format!("Authorization: {}", tool.session);
    let upgrade = ["Connection: Upgrade", "Upgrade: websocket", "Sec-WebSocket-Version: 13"];
    let status = |target: &str, headers: &[&str]| {
        let (status, mut response) = tool.begin(target, &[headers, &[&session]].concat(), PUT);
        assert!(!read_body(&mut response).to_lowercase().contains("access-control-"), "{target} {headers:?}");
        status
    };
    for headers in [
        &[][..],
        &["Host: rebound.example:80", "Origin: http://rebound.example:80", "Sec-Fetch-Site: same-origin"],
        &["Host: localhost.example"],
        &["Host: 127.0.0.1.example"],
        &["Host: other.localhost"],
        &["Host: other@localhost"],
        &["Host: 0.0.0.0"],
        &["Host: localhost", "Host: rebound.example"],
        &["Host: localhost:1", "Origin: http://localhost:2"],
        &["Host: localhost:1", "Origin: http://127.0.0.1:1"],
        &["Host: localhost:1", "Origin: null"],
        &["Host: localhost:1", "Sec-Fetch-Site: same-site", "Sec-Fetch-Mode: no-cors"],
    ] {
        for target in ["POST /v3/kv/put", "OPTIONS /v3/kv/put", "POST /v3/console/open", "GET /console", "GET /"] {
            assert_eq!(status(target, headers), 403, "{target} {headers:?}");
        }
        assert_eq!(status("GET /v3/watch", &[headers, &upgrade].concat()), 403, "{headers:?}");
    }
    assert_eq!(status("POST http://rebound.example/v3/kv/put", &["Host: localhost"]), 403);
    assert_eq!(status("GET /v3/kv/put", &[&["Host: localhost"][..], &upgrade].concat()), 501);
    assert_eq!(tool.call("kv/range", &json!({ "key": "YQ==" })), json!({}));
    // A tunnel has its own port.
    for host in ["localhost:1", "LOCALHOST", "127.0.0.1:1", "[::1]:1"] {
        assert_eq!(status("POST /v3/kv/put", &[&format!("Host: {host}"), &format!("Origin: http://{host}")]), 200);
    }
}

#[test]
fn requests_and_connections_have_limits() {
    let member = member();
    let tool = Tool::open(&mut command(member.url()));
    for (bytes, expected) in [(16 << 20, 200), ((16 << 20) + 1, 429)] {
        assert_eq!(
            tool.post("kv/range", &tool.session, &(PUT.to_owned() + &" ".repeat(bytes - PUT.len()))).0,
            expected
        );
    }
    for (bytes, expected) in [(65_000, 200), (65_536, 431)] {
        assert_eq!(
            tool.begin("GET /console", &["Host: localhost", &format!("X: {}", "x".repeat(bytes))], "").0,
            expected
        );
    }
    assert_eq!(tool.post("kv/put", &tool.session, r#"{"key":"#).0, 400);
    assert_eq!(tool.post("maintenance/snapshot", &tool.session, "").0, 501);

    let mut watch = tool.watch("a");
    watch.next().expect("the watch is created");
    let mut idle: Vec<_> = (0..130).map(|_| TcpStream::connect(&tool.address).expect("the port is open")).collect();
    tool.put("a");
    assert_eq!(watch.next().expect("an event")["result"]["events"][0]["kv"]["key"], "YQ==");
    idle[0].set_nonblocking(true).expect("a socket");
    assert_eq!(idle[0].read(&mut [0]).expect("the oldest is closed"), 0);
}

#[test]
fn a_start_that_cannot_work_says_why() {
    let endpoint = free_url();
    let taken = std::net::TcpListener::bind(free_address()).expect("a free port");
    let taken = format!("--listen={}", taken.local_addr().expect("an address"));
    for (flag, code, text) in [
        ("--listen=0.0.0.0:0", 128, "no loopback address"),
        ("--listen=[::]:0", 128, "no loopback address"),
        ("--listen=:0", 128, "no loopback address"),
        ("--listen=localhost.example:0", 128, "no loopback address"),
        ("operand", 128, "--endpoints"),
        (&taken, 1, "choose another address"),
        ("--listen=localhost:0", 2, endpoint.trim_start_matches("http://")),
    ] {
        let output = command(&endpoint).arg(flag).env("ETCDCTL_DIAL_TIMEOUT", "100ms").output().expect("it runs");
        let errors = String::from_utf8_lossy(&output.stderr);
        assert_eq!((output.status.code(), &output.stdout[..]), (Some(code), &b""[..]), "{flag}: {errors}");
        assert!(errors.contains(text), "{flag}: {errors}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn it_follows_members_that_stop_and_return() {
    let program = Program::new("member", &tools::kvorum());
    let mut cluster = Cluster::bootstrap(&[&program; 3], &[QUICK_ELECTIONS]).await;
    let tool = Tool::open(&mut command(&cluster.urls().join(",")));
    let shown =
        || tool.must("maintenance/status", &json!({}))["header"]["member_id"].as_str().expect("an id").to_owned();
    let target = cluster.members[(cluster.leader().await + 1) % 3].id;
    tool.must("maintenance/transfer-leadership", &json!({ "targetID": target.to_string() }));

    let first = shown();
    cluster.members.iter_mut().find(|member| member.id.to_string() == first).expect("a member").stop();
    let second = shown();
    assert_ne!(second, first);
    let session = format!("Authorization: {}", tool.session);
    let defragment = |id: &str| {
        tool.begin(
            "POST /v3/maintenance/defragment",
            &["Host: localhost", &session, &format!("Kvorum-Member: {id}")],
            "",
        )
        .0
    };
    assert_eq!(defragment(&first), 400);

    cluster.members.iter_mut().for_each(Member::kill);
    let (_, mut response) = tool.begin("POST /v3/kv/range", &["Host: localhost", &session, "Grpc-Timeout: 200m"], PUT);
    assert!(read_body(&mut response).contains("gets no answer from the cluster"));
    kvorum_testkit::process::start_together(&mut cluster.members.iter_mut().collect::<Vec<_>>()).expect("they start");
    assert_eq!(tool.call("kv/range", &json!({ "key": "YQ==" })), json!({}));
}

/// As kubeadm sets etcd up; then with users, known by certificate or password.
#[test]
fn it_uses_the_certificate_and_the_user_of_the_tool() {
    std::thread::scope(|scope| {
        for (program, is_kvorum) in all_etcd().into_iter().map(|etcd| (etcd, false)).chain([(tools::kvorum(), true)]) {
            let thread = std::thread::Builder::new().name(program.display().to_string());
            thread.spawn_scoped(scope, move || uses_certificate_and_user(&program, is_kvorum)).expect("a thread");
        }
    });
}

fn uses_certificate_and_user(program: &Path, is_kvorum: bool) {
    let folder = Folder::new();
    let authority = Authority::new("etcd-ca");
    write(folder.path(), "ca.crt", authority.pem());
    for common_name in ["server", "root", "stranger"] {
        let spec = CertificateSpec { common_name, names: &["127.0.0.1"], ..CertificateSpec::default() };
        write_pair(folder.path(), common_name, &authority.issue(spec));
    }
    let flags = [("cert-file", "server.crt"), ("key-file", "server.key"), ("trusted-ca-file", "ca.crt")]
        .map(|(flag, file)| format!("--{flag}={}", folder.file(file)));
    let others = ["--client-cert-auth", "--enable-grpc-gateway=false", "--bcrypt-cost=4"];
    let flags = [&flags.each_ref().map(String::as_str)[..], &others].concat();
    let member = Member::start(program, &flags).expect("the member starts");
    let with = |name: &str| {
        let mut command = command(member.url());
        command.current_dir(folder.path()).arg("--cacert=ca.crt");
        command.env("ETCDCTL_CERT", format!("{name}.crt")).env("ETCDCTL_KEY", format!("{name}.key"));
        command
    };
    let rights = |tool: &Tool| {
        let session = tool.must("console/session", &json!({}));
        assert_eq!(session["hasDiagnostics"], is_kvorum);
        json!([session["required"], session["isRoot"], session["roles"], session["tool"]["user"]])
    };

    let root = Tool::open(&mut with("root"));
    assert_eq!(rights(&root), json!([false, true, [], "root"]));
    let variables = &root.must("console/session", &json!({}))["tool"]["variables"];
    let authorities = folder.path().canonicalize().expect("it exists").join("ca.crt");
    assert_eq!(*variables, json!({ "ENDPOINTS": member.url(), "CACERT": authorities }));
    for name in ["root", "reader"] {
        root.must("auth/user/add", &json!({ "name": name, "password": "secret" }));
        root.must("auth/role/add", &json!({ "name": name }));
        root.must("auth/user/grant", &json!({ "user": name, "role": name }));
    }
    root.must("auth/role/grant", &json!({ "name": "reader", "perm": { "key": base64("own") } }));
    root.must("auth/enable", &json!({}));
    assert_eq!(rights(&root), json!([true, true, ["root"], "root"]));

    for (flag, text) in [("--user=reader:wrong", "authentication failed"), ("--debug=false", "stranger")] {
        let output = with("stranger").arg(flag).output().expect("it runs");
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(2) && errors.contains(text), "{flag}: {errors}");
    }
    let reader = Tool::open(with("stranger").env("ETCDCTL_USER", "reader:secret"));
    assert_eq!(rights(&reader), json!([true, false, ["reader"], "reader"]));
    for path in ["kv/put", "keys/revisions", "keys/folder"] {
        assert!(message(&reader.call(path, &json!({ "key": "YQ==" }))).contains("permission denied"), "{path}");
    }

    // Setting a password ends the user's tokens.
    let set_password = |password| root.must("auth/user/changepw", &json!({ "name": "reader", "password": password }));
    set_password("secret");
    let mut watch = reader.watch("own");
    assert_eq!(watch.next().expect("a message")["result"]["canceled"], Value::Null);
    root.put("own");
    assert_eq!(watch.next().expect("an event")["result"]["events"][0]["kv"]["key"], base64("own"));
    set_password("secret");
    assert_eq!(reader.must("keys/revisions", &json!({ "key": base64("own") }))["revisions"][0]["version"], "1");
    set_password("another");
    assert!(message(&reader.call("kv/range", &json!({ "key": base64("own") }))).contains("again with a valid --user"));
}
