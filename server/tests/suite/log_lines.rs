//! The binary's log: lines of JSON, no level above `info` in normal operation, and never a secret.

use std::fs::File;
use std::io::{Read, Write};
use std::net::TcpListener;
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use kvorum_api::etcdserverpb as pb;
use kvorum_api::etcdserverpb::auth_client::AuthClient;
use kvorum_api::etcdserverpb::kv_client::KvClient;
use kvorum_api::etcdserverpb::lease_client::LeaseClient;
use kvorum_testkit::http::{read_body, send};
use kvorum_testkit::process::Member;
use kvorum_testkit::{Folder, tools};
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use serde_json::Value;

fn line(text: &str) -> Value {
    let line: Value = serde_json::from_str(text).unwrap_or_else(|error| panic!("{error}: {text}"));
    for field in ["level", "ts", "caller", "msg"] {
        assert!(line[field].is_string(), "{field} is missing: {text}");
    }
    line
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn normal_operation_logs_no_warnings() {
    // A warning about a slow request would be right whenever the test machine's disk stalls.
    let patience = ["--warning-unary-request-duration=1m", "--warning-apply-duration=1m"];
    let flags = [["--snapshot-count=20", "--quota-backend-bytes=40000000000"], patience].concat();
    let mut member = Member::prepare(&tools::kvorum(), &flags);
    // A member with the default name logs a warning.
    member.name = "one".to_owned();
    member.restart().expect("the member starts");
    let mut seen = 0;
    for round in 0..2 {
        send_requests(member.url()).await;
        assert_eq!(member.stop(), None, "ended by the signal, as etcd does");
        let log = member.log();
        let lines: Vec<Value> = log[seen..].lines().map(line).collect();
        seen = log.len();
        assert!(lines.iter().any(|line| line["msg"] == "ready to serve client requests"), "{lines:#?}");
        let loud: Vec<&Value> =
            lines.iter().filter(|line| !matches!(line["level"].as_str(), Some("info" | "debug"))).collect();
        assert!(loud.is_empty(), "round {round}: {loud:#?}");
        assert!(lines.iter().any(|line| line["msg"] == "saved snapshot"), "{lines:#?}");
        member.restart().expect("the member restarts");
    }
}

/// If the data folder already exists and others may read it, the member logs etcd's warning and leaves the folder as it
/// is. The files it creates there are private, whatever the umask is. (With such a umask, etcd 3.7.1 lets others write
/// its `cert.pem` and its log.)
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn cve_2020_15113_a_data_folder_that_others_may_read() {
    use std::os::unix::fs::PermissionsExt;
    let kvorum = tools::kvorum();
    let mut member = Member::prepare(&kvorum, &["--peer-auto-tls"]);
    let data = member.folder().join("data");
    let log_file = member.folder().join("log-output");
    std::fs::create_dir(&data).expect("a folder");
    std::fs::set_permissions(&data, std::fs::Permissions::from_mode(0o755)).expect("the folder belongs to this user");
    let log_outputs = format!("--log-outputs=stderr,{}", log_file.display());
    member.set_flags(vec!["--peer-auto-tls".to_owned(), "--snapshot-count=5".to_owned(), log_outputs]);
    let with_mask = ["-c", "umask 0 && exec \"$0\" \"$@\"", kvorum.to_str().expect("text")];
    member.set_program(Path::new("/bin/sh"), &with_mask);
    member.name = "one".to_owned();
    member.restart().expect("the member starts");
    send_requests(member.url()).await;
    assert_eq!(member.stop(), None, "ended by the signal, as etcd does");
    let said = member.log();
    let mut warnings: Vec<Value> = said.lines().map(line).filter(|line| line["level"] == "warn").collect();
    warnings.retain(|line| line["msg"] != "automatically generate certificates");
    assert_eq!(warnings.len(), 1, "{warnings:#?}");
    assert_eq!(warnings[0]["msg"], "check file permission");
    let error = format!(
        "directory \"{}\" exist, but the permission is \"drwxr-xr-x\". The recommended permission is \"-rwx------\" to \
         prevent possible unprivileged access to the data",
        data.display()
    );
    assert_eq!(warnings[0]["error"], error);
    let mode = |path: &Path| std::fs::metadata(path).expect("the path exists").permissions().mode() & 0o777;
    assert_eq!((mode(&data), mode(&log_file)), (0o755, 0o644));
    let mut folders = vec![data.clone()];
    let mut files = Vec::new();
    while let Some(folder) = folders.pop() {
        assert!(folder == data || mode(&folder) == 0o700, "{}: {:o}", folder.display(), mode(&folder));
        for entry in std::fs::read_dir(&folder).expect("a folder") {
            let path = entry.expect("an entry").path();
            if path.is_dir() { folders.push(path) } else { files.push(path) }
        }
    }
    for file in &files {
        assert_eq!(mode(file), 0o600, "{}", file.display());
    }
    for created in ["fixtures/peer/key.pem", ".wal", ".snap", ".mdb"] {
        assert!(files.iter().any(|file| file.display().to_string().ends_with(created)), "{created}: {files:?}");
    }
}

/// Sends typical client requests.
async fn send_requests(url: &str) {
    let mut kv = KvClient::connect(url.to_owned()).await.expect("the member serves");
    let mut last = 0;
    for number in 0..60 {
        let put = pb::PutRequest { key: vec![number % 7].into(), value: "v".into(), ..pb::PutRequest::default() };
        last = kv.put(put).await.expect("a put").into_inner().header.expect("a header").revision;
    }
    kv.put(pb::PutRequest::default()).await.expect_err("a bad request is refused without a warning");
    kv.compact(pb::CompactionRequest { revision: last, physical: true }).await.expect("a compaction");
    let mut leases = LeaseClient::connect(url.to_owned()).await.expect("the member serves");
    let lease = leases.lease_grant(pb::LeaseGrantRequest { ttl: 100, id: 0 }).await.expect("a lease").into_inner();
    leases.lease_revoke(pb::LeaseRevokeRequest { id: lease.id }).await.expect("a revocation");
}

/// The lines about slow calls have etcd's fields, so that tools can evaluate both. If etcd is installed, it is checked
/// in the same way.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "needs etcd"]
async fn slow_requests_have_the_fields_of_etcd() {
    let flags = ["--warning-unary-request-duration=1ns", "--warning-apply-duration=1ns"];
    for program in [Some(tools::kvorum()), tools::or_skip(tools::etcd())].into_iter().flatten() {
        let mut member = Member::start(&program, &flags).expect("the member starts");
        let mut kv = KvClient::connect(member.url().to_owned()).await.expect("the member serves");
        for key in ["a", "b"] {
            let put = pb::PutRequest { key: key.into(), value: "secret".into(), ..Default::default() };
            kv.put(put).await.expect("a put");
        }
        let range = pb::RangeRequest { key: "a".into(), range_end: "z".into(), limit: 1, ..Default::default() };
        kv.range(range).await.expect("a range");
        member.stop();
        let log = member.log();
        let slow = |message: &str, what: &str| -> Value {
            let lines = log.lines().filter(|text| text.starts_with('{')).map(line);
            let mut lines = lines.filter(|line| line["msg"] == message && line.to_string().contains(what));
            lines.next().unwrap_or_else(|| panic!("{}: no {message:?} for {what}", program.display()))
        };
        let put = slow("request stats", "KV/Put");
        assert!(put["start time"].is_string() && put["time spent"].is_string() && put["remote"].is_string(), "{put}");
        assert_eq!((&put["request count"], &put["response count"]), (&1.into(), &0.into()), "{put}");
        assert!(put["request content"].as_str().is_some_and(|text| text.starts_with("key:\"a\"")), "{put}");
        let range = slow("request stats", "KV/Range");
        assert_eq!((&range["request count"], &range["response count"]), (&0.into(), &2.into()), "{range}");
        assert!(range["request size"].as_i64() > Some(0) && range["response size"].as_i64() > Some(0), "{range}");
        for (what, prefix) in [("put:<key:", ""), ("read-only range ", "read-only range ")] {
            let apply = slow("apply request took too long", what);
            assert_eq!((&apply["prefix"], &apply["expected-duration"]), (&prefix.into(), &"1ns".into()), "{apply}");
            assert!(apply["request"].as_str().is_some_and(|text| text.contains("key:\"a\"")), "{apply}");
            assert!(apply["took"].is_string() && apply["response"].is_string(), "{apply}");
        }
        assert!(!log.contains("secret"), "values stay out of the log");
    }
}

/// etcd once showed passwords on a debug page (CVE-2021-28235) and tokens in its log (fixed in 3.6.7). This test
/// searches the debug log, all pages and all files of a member for secrets.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn cve_2021_28235_no_secret_is_shown() {
    const KEY: &str = "the key that signs: 4f1c2ab97d";
    for kind in ["simple", "jwt"] {
        let folder = Folder::new();
        let key_file = folder.join("key");
        std::fs::write(&key_file, KEY).expect("a key");
        let auth_token = match kind {
            "simple" => kind.to_owned(),
            _ => format!("jwt,sign-method=HS256,priv-key={},ttl=5m", key_file.display()),
        };
        let log_file = folder.join("log-output");
        let auth_token = format!("--auth-token={auth_token}");
        let log_outputs = format!("--log-outputs=stderr,{}", log_file.display());
        let flags = ["--bcrypt-cost=4", "--log-level", "debug", "--snapshot-count=5", &auth_token, &log_outputs];
        let mut member = Member::start(&tools::kvorum(), &flags).expect("the member starts");
        let (passwords, tokens) = log_in_and_out(member.url()).await;
        let mut output = String::new();
        for page in
            ["/metrics", "/debug/requests", "/debug/events", "/debug/vars", "/health", "/version", "/v3/auth/user/list"]
        {
            output.push_str(&get_page(member.url(), page, &tokens[0]));
        }
        assert_eq!(member.stop(), None, "ended by the signal, as etcd does");
        output.push_str(&member.log());
        output.push_str(&std::fs::read_to_string(&log_file).expect("a log"));
        assert!(output.contains("\"debug\""), "the debug log is on");
        assert!(output.contains("token-fingerprint"), "a refused token is logged by its fingerprint");
        for secret in passwords.iter().chain(&tokens).map(String::as_str).chain([KEY]) {
            assert!(!output.contains(secret), "{kind}: {secret} was exposed");
        }
        let mut files = 0;
        check_files(&member.folder().join("data"), &passwords, &mut files);
        assert!(files >= 3, "{files} files were searched");
    }
}

/// Creates users, logs some in, refuses others, and changes passwords. Returns all passwords and tokens.
async fn log_in_and_out(url: &str) -> (Vec<String>, Vec<String>) {
    let mut auth = AuthClient::connect(url.to_owned()).await.expect("the member serves");
    let mut kv = KvClient::connect(url.to_owned()).await.expect("the member serves");
    let password = |what: &str| format!("password-{what}-91c7e05a");
    let with = |token: &str, name: &'static str| {
        let mut request = tonic::Request::new(pb::PutRequest { key: "k".into(), ..Default::default() });
        let value = if name == "token" { token.to_owned() } else { format!("Bearer {token}") };
        request.metadata_mut().insert(name, value.parse().expect("text"));
        request
    };
    let add = pb::AuthUserAddRequest { name: "root".to_owned(), password: password("root"), ..Default::default() };
    auth.user_add(add).await.expect("a user");
    let hashed = pb::AuthUserAddRequest { name: "other".to_owned(), password: password("other"), ..Default::default() };
    auth.user_add(hashed.clone()).await.expect("a user");
    auth.user_add(hashed).await.expect_err("the user exists");
    let change = pb::AuthUserChangePasswordRequest {
        name: "other".to_owned(),
        password: password("changed"),
        ..Default::default()
    };
    auth.user_change_password(change).await.expect("another password");
    let long =
        pb::AuthUserAddRequest { name: "long".to_owned(), password: password("long").repeat(4), ..Default::default() };
    auth.user_add(long).await.expect_err("the password is too long");
    let grant = pb::AuthUserGrantRoleRequest { user: "root".to_owned(), role: "root".to_owned() };
    auth.user_grant_role(grant).await.expect("a role");
    auth.auth_enable(pb::AuthEnableRequest {}).await.expect("root exists");
    let mut tokens = Vec::new();
    for (name, given, is_good) in
        [("root", "root", true), ("root", "wrong", false), ("other", "changed", true), ("nobody", "unknown", false)]
    {
        let request = pb::AuthenticateRequest { name: name.to_owned(), password: password(given) };
        match auth.authenticate(request).await {
            Ok(answer) if is_good => tokens.push(answer.into_inner().token),
            answer => assert!(answer.is_err() && !is_good, "{name}"),
        }
    }
    for name in ["token", "authorization"] {
        kv.put(with(&tokens[0], name)).await.expect("root may write");
        kv.put(with(&tokens[1], name)).await.expect_err("the other user may not write");
        for forged in ["forgedforgedforg.7", "eyJhbGciOiJub25lIn0.Zm9yZ2VkZm9yZ2Vk.AAAA"] {
            kv.put(with(forged, name)).await.expect_err("a forged token");
            tokens.push(forged.to_owned());
        }
    }
    for _ in 0..10 {
        kv.put(with(&tokens[0], "token")).await.expect("root may write");
    }
    let passwords = ["root", "other", "changed", "long", "wrong", "unknown"].map(password);
    (passwords.to_vec(), tokens)
}

/// Requests a page with a token.
fn get_page(url: &str, page: &str, token: &str) -> String {
    let headers = ["Host: a", &format!("Authorization: {token}")];
    let (_, mut response) = send(url, &format!("GET {page}"), &headers, "").expect("the member answers");
    read_body(&mut response)
}

/// Asserts that no file in a folder contains a secret, and counts the files.
fn check_files(folder: &Path, secrets: &[String], files: &mut usize) {
    for entry in std::fs::read_dir(folder).expect("a folder") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            check_files(&path, secrets, files);
            continue;
        }
        *files += 1;
        let contents = std::fs::read(&path).expect("a file");
        for secret in secrets {
            let found = contents.windows(secret.len()).any(|window| window == secret.as_bytes());
            assert!(!found, "{secret} is in {}", path.display());
        }
    }
}

/// How long a busy machine may take until a member shows that it serves.
const TERMINAL_TIME_MAX: Duration = Duration::from_secs(120);

/// Starts `kvorum` on a terminal of its own. Returns what it shows until `last` appears or it ends, without line breaks
/// of terminals.
fn shown_on_terminal(arguments: &[&str], variable: (&str, &str), last: &'static str) -> String {
    shown_under_name("kvorum", arguments, variable, last)
}

fn shown_under_name(program: &str, arguments: &[&str], variable: (&str, &str), last: &'static str) -> String {
    let master = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY).expect("a terminal");
    grantpt(&master).and_then(|()| unlockpt(&master)).expect("it belongs to this process");
    let name = ptsname(&master, Vec::new()).expect("it has a name").into_string().expect("text");
    let terminal = File::options().read(true).write(true).custom_flags(libc::O_NOCTTY).open(name).expect("it opens");
    let mut command = Command::new(tools::kvorum());
    command.arg0(program).args(arguments).env_clear().env("TERM", "xterm").env(variable.0, variable.1).stderr(terminal);
    let mut child = command.spawn().expect("it starts");
    // This process must not keep the terminal open.
    drop(command);
    let (sender, receiver) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        let mut master = File::from(master);
        let mut shown = Vec::new();
        let mut buffer = [0; 4096];
        while !String::from_utf8_lossy(&shown).contains(last) {
            // At the end, this is an error on Linux.
            match master.read(&mut buffer) {
                Ok(length @ 1..) => shown.extend_from_slice(&buffer[..length]),
                _ => break,
            }
        }
        sender.send((shown, master)).ok();
    });
    let shown = receiver.recv_timeout(TERMINAL_TIME_MAX);
    child.kill().and_then(|()| child.wait()).expect("it ends");
    let (shown, _master) = shown.expect("the last line appears");
    String::from_utf8(shown).expect("text").replace('\r', "")
}

#[test]
fn a_person_at_a_terminal_sees_that_it_works() {
    let folder = Folder::new();
    let data = format!("--data-dir={}", folder.file("data"));
    let urls = ["--listen-client-urls", "--advertise-client-urls", "--listen-peer-urls"];
    let urls = urls.map(|flag| format!("{flag}=http://127.0.0.1:0"));
    let arguments: Vec<&str> = urls.iter().chain([&data]).map(String::as_str).collect();

    let shown = shown_on_terminal(&arguments, ("NO_COLOR", "1"), "Ctrl-C stops the server");
    let lines: Vec<&str> = shown.lines().take(5).collect();
    assert!(lines[0].starts_with("Kvorum ") && lines[0].ends_with(&folder.file("data")), "{shown}");
    assert!(
        lines.iter().any(|line| line.starts_with("ready to serve client requests at http://127.0.0.1:")),
        "{shown}"
    );
    assert!(lines.iter().any(|line| line.contains("kvorumctl --endpoints http://127.0.0.1:")), "{shown}");
    assert!(!shown.contains(['\x1b', '{']), "{shown}");

    // Programs that read a terminal can ask for etcd's lines.
    let json = [&arguments[..], &["--log-format=json"]].concat();
    let shown = shown_on_terminal(&json, ("NO_COLOR", ""), "ready to serve client requests\"}");
    assert!(shown.lines().map(line).any(|line| line["msg"] == "ready to serve client requests"), "{shown}");
}

/// As with `docker run -t`, or in a test harness that reads a terminal.
#[test]
fn under_the_name_etcd_a_terminal_gets_the_output_of_etcd() {
    let folder = Folder::new();
    let data = format!("--data-dir={}", folder.file("data"));
    let urls = ["--listen-client-urls", "--advertise-client-urls", "--listen-peer-urls"];
    let urls = urls.map(|flag| format!("{flag}=http://127.0.0.1:0"));
    let shown = |arguments: &[&str], last| shown_under_name("/usr/local/bin/etcd", arguments, ("A", ""), last);
    let whole_lines = |text: &str| text[..text.rfind('\n').expect("a line")].lines().map(line).collect::<Vec<_>>();
    let started = shown(&[&urls[0], &urls[1], &urls[2], &data], "serving client traffic");
    assert!(whole_lines(&started).iter().any(|line| line["msg"] == "ready to serve client requests"), "{started}");
    assert_eq!(whole_lines(&shown(&["--election-timeout=0"], "\0"))[0]["msg"], "failed to verify flags");
    assert!(shown(&["--data-dri=x"], "\0").contains("\nUsage:"));
}

#[test]
fn a_person_at_a_terminal_sees_what_is_wrong() {
    let taken = TcpListener::bind("127.0.0.1:0").and_then(|socket| Ok((socket.local_addr()?, socket))).expect("a port");
    let folder = Folder::new();
    let data = format!("--data-dir={}", folder.file("data"));
    let peers = format!("--listen-peer-urls=http://{}", taken.0);
    let clients = ["--listen-client-urls=http://127.0.0.1:0", "--advertise-client-urls=http://127.0.0.1:0"];
    let shown = shown_on_terminal(&[clients[0], clients[1], &peers, &data], ("A", ""), "\0");
    let error = format!("\x1b[1;31mERROR failed to start: listen tcp {}: bind: address already in use\x1b[0m", taken.0);
    assert!(shown.contains(&error) && shown.ends_with("choose another port with --listen-peer-urls\n"), "{shown}");

    let shown = shown_on_terminal(&["--data-dri=x"], ("NO_COLOR", "1"), "\0");
    let expected =
        "flag provided but not defined: -data-dri\nDid you mean --data-dir?\n`kvorum --help` explains all flags.\n";
    assert_eq!(shown, expected);

    let own_peer = "--listen-peer-urls=http://127.0.0.1:0";
    let other_peer = "--initial-cluster=default=http://127.0.0.1:1";
    for (arguments, hint) in [
        (&["start"][..], "`kvorum` alone starts a server"),
        (&[clients[0]], "set it to the URL at which clients reach this machine"),
        (&[clients[0], clients[1], own_peer, other_peer, &data], "set --initial-advertise-peer-urls to the URL"),
    ] {
        let shown = shown_on_terminal(arguments, ("NO_COLOR", "1"), "\0");
        assert!(shown.contains(hint), "{shown}");
    }
}

/// A full named pipe stands for a container runtime that has stopped reading, and for a file on a stalled disk.
#[test]
fn a_blocked_output_stops_neither_requests_nor_the_shutdown() {
    let program = tools::server_under_test();
    let folder = Folder::new();
    let path = folder.file("pipe");
    rustix::fs::mkfifoat(rustix::fs::CWD, &path, rustix::fs::Mode::RWXU).expect("a named pipe");
    let mut pipe = File::options().read(true).write(true).custom_flags(libc::O_NONBLOCK).open(&path).expect("open");
    while pipe.write(&[0; 4096]).is_ok() {}
    for (outputs, redirection) in [
        ("stderr,stdout".to_owned(), format!("2>'{path}'")),
        ("stderr,stdout".to_owned(), format!(">'{path}'")),
        (format!("{path},stderr"), String::new()),
    ] {
        let mut member =
            Member::prepare(&program, &[&format!("--log-outputs={outputs}"), "--warning-apply-duration=1ns"]);
        let script = format!("exec \"$0\" \"$@\" {redirection}");
        member.set_program(Path::new("/bin/sh"), &["-c", &script, program.to_str().expect("text")]);
        member.restart().expect("the member starts");
        kvorum_testkit::run(send_requests(member.url()));
        assert_eq!(member.stop(), None, "ended by the signal");
        assert!(member.log().contains("closed etcd server"), "the other output is complete");
    }
}

/// Anybody can try to log in with any name.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn control_and_direction_characters_are_escaped_in_the_log_and_the_audit_file() {
    const NAME: &str =
        "<\0\t\n\x1b\x7f\u{85}\u{9b}\u{61c}\u{200e}\u{200f}\u{2028}\u{2029}\u{202a}\u{202e}\u{2066}\u{2069}ü>";
    let program = tools::server_under_test();
    for format in ["--log-format=json", "--log-format=console"] {
        let folder = Folder::new();
        let audit = format!("--audit-log={}", folder.file("audit.log"));
        let mut member = Member::start(&program, &[format, &audit, "--bcrypt-cost=4"]).expect("the member starts");
        let client = member.client();
        let root = || "root".to_owned();
        client.put(NAME, "").await;
        let user = pb::AuthUserAddRequest { name: root(), password: root(), ..Default::default() };
        client.auth().user_add(user).await.expect("a user");
        let role = pb::AuthUserGrantRoleRequest { user: root(), role: root() };
        client.auth().user_grant_role(role).await.expect("a role");
        client.auth().auth_enable(pb::AuthEnableRequest {}).await.expect("enabled");
        let login = pb::AuthenticateRequest { name: NAME.to_owned(), password: root() };
        client.auth().authenticate(login).await.expect_err("no such user");
        member.stop();
        let audit = std::fs::read_to_string(folder.join("audit.log")).expect("an audit file");
        for (text, count) in [(member.log(), 1), (audit, 2)] {
            let is_raw = |letter: char| !matches!(letter, ' '..='~' | '\t' | '\n' | 'ü' | 'µ');
            assert_eq!(text.lines().find(|line| line.contains(is_raw)), None, "{format}");
            let quoted = text.match_indices("\"<\\u0000").map(|(start, _)| &text[start..]);
            let names = quoted.filter_map(|rest| serde_json::Deserializer::from_str(rest).into_iter::<String>().next());
            assert_eq!(names.flatten().filter(|name| name == NAME).count(), count, "{text}");
        }
    }
}
