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
fn repeated_flags_bare_hosts_spaces_and_quotes_are_understood() {
    let folder = Folder::new();
    certs(&folder, "create --members 10.0.0.1,A.example.com --members node3 --users root --users \"app\"")
        .check(0, &[]);
    certs(&folder, "create --members \"m4\t=\t10.0.0.4,m4=https://m4.example.com:2380\"").check(0, &[]);

    let listed = certs(&folder, "list -w json").json();
    let row = |row: &serde_json::Value| {
        let hosts = row["hosts"].as_array().expect("a list").iter().filter_map(|host| host.as_str());
        let hosts: Vec<_> = hosts.filter(|host| !["127.0.0.1", "::1", "localhost"].contains(host)).collect();
        format!("{}:{}", row["name"].as_str().expect("a name"), hosts.join(","))
    };
    assert_eq!(
        listed.as_array().expect("a list").iter().map(row).collect::<Vec<_>>().join(" "),
        "ca: member-10.0.0.1:10.0.0.1 member-A.example.com:a.example.com member-m4:10.0.0.4,m4.example.com \
         member-node3:node3 user-app: user-root:"
    );
}

#[test]
fn a_renamed_certificate_keeps_its_user() {
    let folder = Folder::new();
    certs(&folder, "create --users ann").check(0, &[]);
    for ending in ["crt", "key"] {
        let file = |user: &str| folder.join(format!("certs/user-{user}.{ending}"));
        fs::rename(file("ann"), file("root")).expect("renamed");
    }
    certs(&folder, "renew certs/user-root.crt").check(0, &["wrote"]);
    certs(&folder, "create --users root").check(1, &["logs in as \"ann\""]);
}

#[test]
fn a_renewal_without_certificates_only_warns() {
    let folder = Folder::new();
    certs(&folder, "create --users ann").check(0, &[]);
    fs::remove_file(folder.join("certs/user-ann.crt")).expect("removed");
    certs(&folder, "renew").check(0, &["has no certificate to renew"]);
}

#[test]
fn the_hint_for_a_missing_certificate_is_quoted_and_makes_no_second_authority() {
    let folder = Folder::new();
    certs(&folder, THREE).check(0, &[]);
    fs::rename(folder.join("certs"), folder.join("$certs")).expect("renamed");
    let hint = || ctl(&folder, "127.0.0.1:1", "--certs-dir $certs --certs-user a;b get a");
    hint().check(128, &["`kvorumutl certs create --certs-dir '$certs' --users 'a;b'`"]);
    fs::remove_file(folder.join("$certs/ca.key")).expect("removed");
    hint().check(128, &["from the folder that has the cluster's ca.key"]);
}

/// Waits until the member has refused the certificate in the folder `holder`. On a busy machine, a command may give up
/// before its handshake.
fn assert_revoked(folder: &Folder, member: &Member, holder: &str) {
    let line = format!("--certs-dir {holder} get a --command-timeout 1s --dial-timeout 1s");
    let refusal = async || {
        let outcome = ctl(folder, member.url(), &line).check(1, &[]);
        if outcome.errors.contains("revoked") { Ok(()) } else { Err(outcome.errors) }
    };
    kvorum_testkit::wait::run(kvorum_testkit::wait::until("the member refuses the certificate", refusal));
}

#[test]
fn a_running_member_refuses_every_certificate_of_a_revoked_key() {
    let folder = Folder::new();
    certs(&folder, "create --members m1 --users root,ann").check(0, &[]);
    let mut member = member(&folder, "m1");
    member.restart().expect("it starts");
    let accept = |holder: &str| drop(ctl(&folder, member.url(), &format!("--certs-dir {holder} get a")).check(0, &[]));
    let publish = || fs::copy(folder.join("certs/ca.crl"), folder.join("member-m1/ca.crl")).expect("a copy");

    // The leaked certificate was renewed by a release that kept no record of it.
    hand_out(&folder, "user-ann");
    certs(&folder, "renew").check(0, &[]);
    fs::remove_file(folder.join("certs/user-ann.replaced")).expect("removed");
    accept("user-ann");
    certs(&folder, "revoke user-ann").check(0, &["wrote certs/ca.crl"]);
    certs(&folder, "revoke user-ann").check(0, &["kept certs/ca.crl"]);
    publish();
    assert_revoked(&folder, &member, "user-ann");
    accept("certs");

    // Nothing but a new key for this user lets her back in.
    certs(&folder, "list").check(0, &[", revoked, "]);
    certs(&folder, "create --users ann").check(1, &["the key of user-ann is revoked"]);
    certs(&folder, "renew user-ann").check(1, &["--new-keys user-ann"]);
    let keys = files(&folder, ".key");
    hand_out(&folder, "user-root");
    certs(&folder, "renew --new-keys").check(0, &["user-ann is revoked, and is left out"]);
    let changed: Vec<_> = files(&folder, ".key").into_iter().filter(|(name, key)| keys[name] != *key).collect();
    assert_eq!(changed.iter().map(|(name, _)| name).collect::<Vec<_>>(), ["member-m1.key", "user-root.key"]);
    certs(&folder, "renew --new-keys user-ann").check(0, &[]);
    hand_out(&folder, "user-ann");
    accept("user-ann");

    // Root's replaced key works until it is revoked.
    accept("user-root");
    certs(&folder, "revoke --replaced user-root").check(0, &[]);
    publish();
    assert_revoked(&folder, &member, "user-root");
    accept("certs");

    certs(&folder, "revoke user-ann").check(0, &[]);
    for step in ["add", "switch", "drop"] {
        certs(&folder, &format!("authority {step}")).check(0, &[]);
    }
    certs(&folder, "list").check(0, &[", revoked, "]);
}

#[test]
fn a_follower_promotes_a_learner_for_a_user_with_a_certificate() {
    let folder = Folder::new();
    certs(&folder, THREE).check(0, &[]);
    let [mut m1, mut m2, mut m3] = ["m1", "m2", "m3"].map(|name| {
        let mut member = member(&folder, name);
        let certs_dir = format!("--certs-dir={}", folder.file(&format!("member-{name}")));
        member.set_flags(vec![
            certs_dir,
            "--strict-reconfig-check=false".to_owned(),
            "--election-timeout=5000".to_owned(),
        ]);
        member
    });
    start_together(&mut [&mut m1, &mut m2]).expect("they start");
    let both = format!("{},{}", m1.url(), m2.url());
    let run = |endpoints: &str, line: &str| ctl(&folder, endpoints, &format!("--certs-dir certs {line}"));
    run(&both, "move-leader m1").check(0, &[]);
    run(&both, "auth enable --add-root --no-password").check(0, &[]);
    let added = run(&both, &format!("member add m3 --learner --peer-urls {}", m3.peer_url())).check(0, &[]).output;
    let id = added.split_whitespace().nth(1).expect("the id of the learner");

    let promote = format!("member promote {id}");
    run(m2.url(), &promote).check(1, &["in sync with leader"]);
    m3.set_initial_cluster(kvorum_testkit::process::initial_cluster([&m1, &m2, &m3]), true);
    m3.restart().expect("the learner starts");
    run(&both, "member wait-ready m3").check(0, &[]);
    run(m2.url(), &format!("--certs-user ann {promote}")).check(1, &["user name not found"]);
    run(m2.url(), &promote).check(0, &["promoted"]);
    run(m2.url(), &promote).check(1, &["can only promote a learner"]);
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
    refused("create --members m4=10.0.0.4,m4.example.com", 128, "Write the name before each host");
    refused("create --members https://10.0.0.4:2380", 128, "has no member's name");
    refused("create --members 10.0.0.4:2380", 128, "without a port");
    refused("create --members 10.0.0.400", 128, "is no host name");
    refused("create --users root:secret", 128, "no password");
    refused("revoke", 128, "name one of the certificates");
    refused("revoke user-ann user-eve", 128, "has no user-eve.crt");
    refused("revoke --replaced user-ann", 1, "has no earlier key");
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
    for (command, code) in [("get a", 1), ("why", 1), ("top", 1), ("support-bundle file", 1), ("snapshot save file", 5)]
    {
        let line = format!("--certs-dir certs --certs-user ann {command}");
        run(&line).check(code, &["the client certificate logs in as \"ann\""]);
    }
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
    // etcd knows only serial numbers, so the list must have that of the replaced certificate.
    hand_out(&folder, "user-ann");
    certs(&folder, "renew user-ann").check(0, &[]);
    certs(&folder, "revoke user-ann").check(0, &[]);
    flags.push(format!("--client-crl-file={}", file("ca.crl")));
    let mut theirs = Member::prepare(&etcd, &flags.iter().map(String::as_str).collect::<Vec<_>>());
    let mut ours = member(&folder, "m2");
    start_together(&mut [&mut theirs, &mut ours]).expect("they form a cluster");
    ctl(&folder, theirs.url(), "--certs-dir certs user add root --no-password").check(0, &[]);
    ctl(&folder, theirs.url(), "--certs-dir certs auth enable").check(0, &[]);
    kvorum_testkit::wait::run(kvorum_testkit::wait::until("etcd logs the refusal", async || {
        ctl(&folder, theirs.url(), "--certs-dir user-ann get a --command-timeout 1s --dial-timeout 1s").check(1, &[]);
        if theirs.log().contains("revoked") { Ok(()) } else { Err("no such line") }
    }));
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

#[test]
fn no_key_is_written_where_every_user_may_write() {
    let folder = Folder::new();
    fs::create_dir(folder.join("certs")).expect("a folder");
    fs::set_permissions(folder.join("certs"), fs::Permissions::from_mode(0o777)).expect("it is ours");
    certs(&folder, THREE).check(1, &["every user may write to certs", "chmod o-w"]);
    assert!(files(&folder, "").is_empty());
}
