//! `kvorumutl certs`, and members and tools that use its folder.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use kvorum_testkit::command::{self, Outcome, finish, kvorumctl, kvorumutl};
use kvorum_testkit::process::{Member, start_together};
use kvorum_testkit::{Folder, tools};

const THREE: &str = "create --members m1=10.0.0.1,m2=https://[fd00::2]:2380,m3,m1=*.Example --users root,ann";

fn certs(folder: &Folder, line: &str) -> Outcome {
    let mut command = kvorumutl();
    command.current_dir(folder).args(["certs", "--certs-dir=certs"]).args(line.split(' '));
    finish(command, "")
}

fn ctl(folder: &Folder, endpoint: &str, line: &str) -> Outcome {
    let mut command = kvorumctl();
    command.current_dir(folder).args(["--endpoints", endpoint]).args(line.split(' '));
    finish(command, "")
}

/// The files with this ending.
fn files(folder: &Folder, ending: &str) -> BTreeMap<String, Vec<u8>> {
    let entries = fs::read_dir(folder.join("certs")).expect("a folder").map(|entry| entry.expect("an entry"));
    let all = entries.map(|entry| (entry.file_name().display().to_string(), fs::read(entry.path()).expect("a file")));
    all.filter(|(name, _)| name.ends_with(ending)).collect()
}

/// Copies the authorities and the two files of a member or user to a folder of that name.
fn hand_out(folder: &Folder, holder: &str) {
    fs::create_dir_all(folder.join(holder)).expect("a folder");
    for name in ["ca.crt".to_owned(), format!("{holder}.crt"), format!("{holder}.key")] {
        fs::copy(folder.join("certs").join(&name), folder.join(holder).join(&name)).expect("a copy");
    }
}

fn member(folder: &Folder, name: &str) -> Member {
    let holder = format!("member-{name}");
    hand_out(folder, &holder);
    let mut member =
        Member::prepare(&tools::kvorum(), &["--bcrypt-cost=4", &format!("--certs-dir={}", folder.file(&holder))]);
    member.name = name.to_owned();
    member
}

#[test]
fn keys_are_private_and_stay_and_every_command_can_be_repeated() {
    let folder = Folder::new();
    certs(&folder, THREE).check(0, &["wrote certs/ca.key", "wrote certs/user-ann.crt"]);
    let first = files(&folder, "");
    assert_eq!(first.len(), 12);
    for name in first.keys() {
        let mode = fs::metadata(folder.join("certs").join(name)).expect("a file").permissions().mode() & 0o777;
        assert_eq!(mode, if name.ends_with(".key") { 0o600 } else { 0o644 }, "{name}");
    }
    certs(&folder, THREE).check(0, &["kept certs/member-m1.crt"]);
    assert_eq!(files(&folder, ""), first);

    // What interruptions leave.
    let keys = files(&folder, ".key");
    fs::write(folder.join("certs/.unfinished"), "half").expect("a file");
    for name in ["ca.crt", "member-m2.crt"] {
        fs::remove_file(folder.join("certs").join(name)).expect("removed");
    }
    assert_eq!(certs(&folder, THREE).check(0, &[]).output.matches("wrote").count(), 2);
    assert_eq!(files(&folder, "").len(), 12);

    certs(&folder, "create --members m1=m1.internal").check(0, &["wrote certs/member-m1.crt"]);
    assert_eq!(certs(&folder, "renew user-ann --days 3").output, "wrote certs/user-ann.crt\n");
    certs(&folder, "list").check(0, &["Z, 2 days, kvorum-ca-", "Z, 364 days"]);
    certs(&folder, "renew --days 99999999999").check(0, &[]);
    let listed = certs(&folder, "list -w json").json();
    assert_eq!(
        listed[1]["hosts"].to_string(),
        r#"["*.example","10.0.0.1","127.0.0.1","::1","localhost","m1.internal"]"#
    );
    assert_eq!(listed[2]["hosts"].to_string(), r#"["127.0.0.1","::1","fd00::2","localhost"]"#);
    assert_eq!(listed[4]["expires"], listed[0]["expires"]);
    assert_eq!(files(&folder, ".key"), keys);

    fs::remove_file(folder.join("certs/user-ann.key")).expect("removed");
    certs(&folder, "renew").check(1, &["user-ann.key is missing"]);
    let replaced = certs(&folder, "create --users ann").output;
    assert_eq!(replaced, "wrote certs/user-ann.key\nwrote certs/user-ann.crt\n");
}

#[test]
fn mistakes_change_nothing() {
    let folder = Folder::new();
    certs(&folder, THREE).check(0, &[]);
    fs::write(folder.join("certs/user-bob.key"), "something else").expect("a file");
    let refused = |line: &str, code: i32, reason: &str| {
        let before = files(&folder, "");
        certs(&folder, line).check(code, &[reason]);
        assert_eq!(files(&folder, ""), before, "{line}");
    };
    refused("create", 128, "name --members");
    refused("create m1", 128, "unexpected argument");
    refused("create --users ../x", 128, "is no name");
    refused("create --members m4=host:2380", 128, "without a port");
    refused("create --users x --days 0", 128, "at least 1");
    refused("create --clients ann", 1, "the other of --users and --clients");
    refused("create --users bob", 1, "user-bob.key: holds no usable private key");
    refused("renew m1", 128, "has no m1.crt, but member-m1.crt");
    refused("authority switch", 1, "`kvorumutl certs authority add` first");
    certs(&folder, "authority add").check(0, &[]);
    refused("authority drop", 1, "`kvorumutl certs authority switch` first");
    certs(&folder, "authority switch").check(0, &[]);
    refused("authority add", 1, "Finish the last change first");
    fs::remove_file(folder.join("certs/ca.key")).expect("removed");
    refused("create --users eve", 1, "ca.key is missing");
    fs::remove_file(folder.join("certs/ca.crt")).expect("removed");
    refused("create --users eve", 1, "has certificates, but not their authority");
}

#[test]
fn only_a_users_certificate_logs_in_and_only_a_members_reaches_the_peer_port() {
    let folder = Folder::new();
    certs(&folder, "create --members root --users root,ann --clients web").check(0, &[]);
    let mut member = member(&folder, "root");
    member.restart().expect("it starts");
    let run = |line: &str| ctl(&folder, member.url(), line);
    run("--certs-dir certs user add root:secret").check(0, &[]);
    run("--certs-dir certs auth enable").check(0, &[]);
    run("--certs-dir certs put a 1").check(0, &["OK"]);
    run("--certs-dir certs --certs-user ann get a").check(1, &["permission denied"]);
    run("--certs-dir certs --certs-user web get a").check(1, &["permission denied"]);
    run("--certs-dir member-root get a").check(1, &["permission denied"]);
    run("--certs-dir member-root --user root:secret get a").check(0, &["a\n1\n"]);
    hand_out(&folder, "user-ann");
    run("--certs-dir user-ann get a").check(1, &["permission denied"]);
    run("--certs-dir user-ann --certs-user root get a").check(128, &["has no user-root.crt", "user-ann.crt"]);
    ctl(&folder, "http://127.0.0.1:1", "--certs-dir certs get a").check(128, &["write https://"]);

    kvorum_testkit::wait::run(async {
        let page = async |holder: &str, url: &str, request: &str| {
            use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
            let file = |ending: &str| folder.join(format!("certs/{holder}.{ending}"));
            let tls =
                kvorum_client::Tls::new().ca_file(folder.join("certs/ca.crt")).identity_files(file("crt"), file("key"));
            let connector = tokio_rustls::TlsConnector::from(tls.rustls_config().expect("usable files"));
            let socket = tokio::net::TcpStream::connect(url.trim_start_matches("https://")).await?;
            let mut stream = connector.connect("localhost".try_into().expect("a name"), socket).await?;
            stream.write_all(request.as_bytes()).await?;
            let mut status = [0; 12];
            stream.read_exact(&mut status).await.map(|_| String::from_utf8_lossy(&status[9..]).into_owned())
        };
        let members = "GET /members HTTP/1.1\r\nHost: m\r\n\r\n";
        assert_eq!(page("member-root", member.peer_url(), members).await.expect("accepted"), "200");
        page("user-root", member.peer_url(), members).await.expect_err("a user is no member");
        let body = r#"{"name":"root","password":"secret"}"#;
        let login =
            format!("POST /v3/auth/authenticate HTTP/1.1\r\nHost: m\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        assert_eq!(page("user-web", member.url(), &login).await.expect("accepted"), "200");
    });
}

#[test]
fn the_authority_changes_while_members_run() {
    let folder = Folder::new();
    certs(&folder, THREE).check(0, &[]);
    let [mut m1, mut m2, mut m3] = ["m1", "m2", "m3"].map(|name| member(&folder, name));
    start_together(&mut [&mut m1, &mut m2, &mut m3]).expect("they start");
    let urls = [&m1, &m2, &m3].map(|member| member.url().to_owned());
    hand_out(&folder, "user-root");
    hand_out(&folder, "user-ann");
    for step in ["add", "switch", "drop"] {
        certs(&folder, &format!("authority {step}")).check(0, &["wrote"]);
        let done = files(&folder, "");
        certs(&folder, &format!("authority {step}")).check(0, &[]);
        assert_eq!(files(&folder, ""), done, "{step} again");
        for holder in ["member-m3", "user-root", "member-m1", "member-m2"] {
            hand_out(&folder, holder);
            for url in &urls {
                ctl(&folder, url, "--certs-dir user-root get a").check(0, &[]);
            }
            if holder == "member-m3" {
                // Its new connections meet members that are one step behind.
                m3.kill();
                m3.restart().expect("it joins the others");
            }
        }
    }
    let outdated = "--certs-dir user-ann --cacert certs/ca.crt get a --command-timeout 2s --dial-timeout 2s";
    // On a busy machine, the command may give up before its handshake.
    let refusal = async || {
        ctl(&folder, &urls[0], outdated).check(1, &[]);
        if m1.log().contains("certificate signed by unknown authority") { Ok(()) } else { Err("no such line") }
    };
    kvorum_testkit::wait::run(kvorum_testkit::wait::until("the member logs the refusal", refusal));
}

#[test]
#[ignore = "needs etcd"]
fn etcd_and_etcdctl_take_the_certificates() {
    let Some(etcd) = tools::or_skip(tools::etcd()) else { return };
    let Some(all_etcdctl) = tools::or_skip(tools::all_etcdctl()) else { return };
    let folder = Folder::new();
    certs(&folder, THREE).check(0, &[]);
    let file = |name: &str| folder.file(&format!("certs/{name}"));
    let mut flags = vec!["--peer-cert-allowed-hostname=member.kvorum.invalid".to_owned()];
    for prefix in ["", "peer-"] {
        flags.push(format!("--{prefix}cert-file={}", file("member-m1.crt")));
        flags.push(format!("--{prefix}key-file={}", file("member-m1.key")));
        flags.push(format!("--{prefix}trusted-ca-file={}", file("ca.crt")));
        flags.push(format!("--{prefix}client-cert-auth"));
    }
    let mut theirs = Member::prepare(&etcd, &flags.iter().map(String::as_str).collect::<Vec<_>>());
    let mut ours = member(&folder, "m2");
    start_together(&mut [&mut theirs, &mut ours]).expect("they form a cluster");
    ctl(&folder, theirs.url(), "--certs-dir certs user add root --no-password").check(0, &[]);
    ctl(&folder, theirs.url(), "--certs-dir certs auth enable").check(0, &[]);
    let put = |etcdctl: &Path, url: &str| {
        let mut command = command::of(etcdctl);
        command.current_dir(folder.join("certs")).args([
            "--endpoints",
            url,
            "--dial-timeout=60s",
            "--command-timeout=60s",
        ]);
        command.args(["--cacert=ca.crt", "--cert=user-root.crt", "--key=user-root.key", "put", "a", "1"]);
        finish(command, "").check(0, &["OK"]);
    };
    for etcdctl in all_etcdctl {
        put(&etcdctl, theirs.url());
        put(&etcdctl, ours.url());
    }
}
