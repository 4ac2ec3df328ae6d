//! `kvorum --check` on the flags and data of etcd.

use std::collections::BTreeMap;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use kvorum_testkit::certificates::{CertificateSpec, write, write_pair};
use kvorum_testkit::command;
use kvorum_testkit::ports::free_address;
use kvorum_testkit::process::{Member, Signal};
use kvorum_testkit::wait::until;
use kvorum_testkit::{Folder, tools};
use rustix::fs::{Mode, OFlags};
use rustix::pty::{self, OpenptFlags};

use super::write_certificates;

/// Exit code and report.
fn check(flags: &[String]) -> (Option<i32>, String) {
    let output = Command::new(tools::kvorum()).arg("--check").args(flags).env_clear().output().expect("it runs");
    (output.status.code(), String::from_utf8(output.stdout).expect("text"))
}

#[track_caller]
fn assert_finding(flags: &[String], code: i32, beginning: &str, part: &str) {
    let (found, report) = check(flags);
    let mut lines = report.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "));
    assert!(lines.any(|line| line.starts_with(beginning) && line.contains(part)), "{flags:?}\n{report}");
    assert_eq!(found, Some(code), "{flags:?}\n{report}");
}

/// The member's flags, and more.
fn flags(member: &Member, more: &[&str]) -> Vec<String> {
    let own = [
        format!("--data-dir={}", member.folder().file("data")),
        format!("--listen-client-urls={}", member.url()),
        format!("--advertise-client-urls={}", member.url()),
        format!("--listen-peer-urls={}", member.peer_url()),
    ];
    own.into_iter().chain(more.iter().map(|flag| (*flag).to_owned())).collect()
}

/// Size and time of everything below a folder.
fn listing(folder: &Path) -> BTreeMap<PathBuf, (u64, std::time::SystemTime)> {
    let mut all = BTreeMap::new();
    for entry in std::fs::read_dir(folder).expect("a folder").map(|entry| entry.expect("an entry")) {
        let metadata = entry.metadata().expect("it exists");
        all.insert(entry.path(), (metadata.len(), metadata.modified().expect("a time")));
        if metadata.is_dir() {
            all.extend(listing(&entry.path()));
        }
    }
    all
}

/// Replaces a text in all pages of a database.
fn replace_in(path: &Path, old: &[u8], new: &[u8]) {
    let bytes = std::fs::read(path).expect("a database");
    let file = std::fs::File::options().write(true).open(path).expect("writable");
    for (offset, _) in bytes.windows(old.len()).enumerate().filter(|(_, window)| *window == old) {
        file.write_all_at(new, offset as u64).expect("written");
    }
}

#[tokio::test]
async fn the_check_works_beside_etcd_and_predicts_the_take_over() {
    let Some(etcd) = tools::or_skip(tools::etcd()) else { return };
    let mut member = Member::start(&etcd, &[]).expect("etcd starts");
    for number in 0..20 {
        member.client().put(&format!("key{number}"), [7; 5000]).await;
    }
    until("the database has a version", async || {
        match member.client().try_status().await?.storage_version.is_empty() {
            true => Err(tonic::Status::unavailable("etcd has not stored its version yet")),
            false => Ok(()),
        }
    })
    .await;
    // The restart commits the database.
    member.stop();
    member.restart().expect("etcd restarts");
    assert_finding(&flags(&member, &[]), 0, "ok data", "db was written by etcd 3.");
    assert_finding(&flags(&member, &[]), 0, "warning backups", "member/snap/db");
    member.client().put("after", b"1").await;
    member.signal(Signal::STOP);
    assert_finding(&flags(&member, &[]), 0, "ok quota", "of the quota of 2.1 GB");
    assert_finding(&flags(&member, &["--quota-backend-bytes=90000"]), 1, "REFUSED quota", "NOSPACE");
    assert_finding(&flags(&member, &["--wal-dir", &member.folder().file("none")]), 1, "REFUSED data", "--wal-dir");
    member.signal(Signal::CONT);
    member.stop();

    let before = listing(member.folder().path());
    let writing = ["--peer-auto-tls", "--log-outputs", &member.folder().file("new.log")];
    assert_finding(&flags(&member, &writing), 0, "ok disk", "the take-over needs about");
    assert_eq!(listing(member.folder().path()), before);

    let database = member.folder().join("data/member/snap/db");
    let intact = std::fs::read(&database).expect("a database");
    member.set_program(&tools::kvorum(), &[]);
    for (old, new, part) in
        [(&b"storageVersion3."[..], &b"storageVersion4."[..], "storage version"), (b"meta", b"mets", "not a database")]
    {
        replace_in(&database, old, new);
        assert_finding(&flags(&member, &[]), 1, "REFUSED data", part);
        assert!(member.restart().is_err_and(|log| log.contains(part)), "{part}");
        std::fs::write(&database, &intact).expect("writable");
    }
    member.restart().expect("Kvorum takes the data over");
    assert_finding(&flags(&member, &[]), 0, "ok data", "holds data of Kvorum");
}

#[tokio::test]
async fn the_check_warns_of_a_log_whose_database_is_elsewhere() {
    let mut member = Member::start(&tools::kvorum(), &["--snapshot-count=5"]).expect("the member starts");
    let snapshots = member.folder().join("data/member/snap");
    // A second file shows that the first is recorded in the log.
    let files = || std::fs::read_dir(&snapshots).expect("a folder").flatten().map(|file| file.path());
    let count = || files().filter(|path| path.extension().is_some_and(|extension| extension == "snap")).count();
    until("there are two snapshot files", async || {
        member.client().put("key", "value").await;
        if count() >= 2 { Ok(()) } else { Err(count()) }
    })
    .await;
    member.stop();
    let elsewhere =
        ["--data-dir", &member.folder().file("other"), "--wal-dir", &member.folder().file("data/member/wal")];
    assert_finding(&flags(&member, &elsewhere), 0, "warning data", "no database: check --data-dir");
    assert_finding(&flags(&member, &elsewhere), 0, "warning data", "catches up from its log");
}

#[test]
fn the_check_reports_settings_and_creates_nothing() {
    let folder = Folder::new();
    let with = |more: &str| {
        let line = format!("--name=m --data-dir=@/data {more}");
        line.split_whitespace().map(|flag| flag.replace('@', &folder.path().display().to_string())).collect::<Vec<_>>()
    };
    write(folder.path(), "etcd.yml", format!("Data-Dir: {}\nsnapshot_count: 5\n", folder.file("data")));
    std::os::unix::fs::symlink(folder.join("unmounted/data"), folder.join("link")).expect("a link");
    let before = listing(folder.path());
    for (more, code, beginning, part) in [
        ("", 0, "warning data", "would start with an empty store"),
        ("--config-file=@/etcd.yml", 0, "warning settings", "line: 2; advice: write snapshot-count"),
        ("--backend-bbolt-freelist-type=array", 0, "warning settings", "no effect in Kvorum"),
        ("--no-such-flag", 2, "REFUSED settings", "-no-such-flag"),
        ("--election-timeout=1", 1, "REFUSED settings", "--election-timeout"),
        ("--initial-cluster=other=http://localhost:2380", 1, "REFUSED settings", "couldn't find local name"),
        ("--auth-token=jwt,sign-method=RS256,priv-key=@/none", 1, "REFUSED settings", "--auth-token"),
        ("--log-outputs=@/none/log", 1, "REFUSED settings", "does not exist"),
        ("--data-dir=@/etcd.yml/data", 1, "REFUSED data", "is no directory"),
        ("--data-dir=@/link", 1, "REFUSED data", "link"),
        ("--listen-metrics-urls=http://0.0.0.0:2381,http://127.0.0.1:2381", 1, "REFUSED settings", "the same port"),
        ("--listen-metrics-urls=http://127.0.0.1:2380", 1, "REFUSED settings", "the same port"),
        ("--listen-metrics-urls=http://127.0.0.1:2381,http://127.0.0.2:2381", 0, "ok settings", "are valid"),
        ("--listen-metrics-urls=unix://@/none/socket", 1, "REFUSED settings", "does not exist"),
        ("--peer-cert-allowed-cn=", 0, "warning settings", "--peer-cert-allowed-cn is empty"),
    ] {
        assert_finding(&with(more), code, beginning, part);
    }
    assert_eq!(listing(folder.path()), before);
}

#[test]
fn the_check_tries_the_certificates() {
    let folder = Folder::new();
    let authority = write_certificates(folder.path());
    let valid = CertificateSpec { names: &["127.0.0.1"], ..Default::default() };
    for (name, spec) in [
        ("expired", CertificateSpec { years: (2000, 2001), ..valid.clone() }),
        ("elsewhere", CertificateSpec { names: &["other.example"], ..valid.clone() }),
        ("server-only", CertificateSpec { uses: valid.uses[..1].to_vec(), ..valid.clone() }),
    ] {
        write_pair(folder.path(), name, &authority.issue(spec));
    }
    let with = |side: &str, certificate: &str, key: &str| {
        let line = format!(
            "--name=m --data-dir=@/data --{side}cert-file=@/{certificate}.crt --{side}key-file=@/{key}.key \
             --{side}trusted-ca-file=@/ca.crt {}",
            match side {
                "" => "--listen-client-urls=https://127.0.0.1:2379 --advertise-client-urls=https://127.0.0.1:2379",
                _ =>
                    "--listen-peer-urls=https://127.0.0.1:2380 --initial-advertise-peer-urls=https://127.0.0.1:2380 \
                      --initial-cluster=m=https://127.0.0.1:2380,n=https://127.0.0.1:2382",
            }
        );
        line.split_whitespace().map(|flag| flag.replace('@', &folder.path().display().to_string())).collect::<Vec<_>>()
    };
    let naming_others = |flags: Vec<String>| [flags, vec!["--peer-cert-allowed-cn=other".to_owned()]].concat();
    write(folder.path(), "good.crl", authority.revoke(&[1]).0);
    let with_list = |side: &str, flag: &str, file: &str| {
        [with(side, "member", "member"), vec![format!("--{flag}-crl-file={}", folder.file(file))]].concat()
    };
    for (flags, code, beginning, part) in [
        (with_list("", "client", "good.crl"), 0, "ok certificates", "the files for clients are usable"),
        (with_list("", "client", "none.crl"), 1, "REFUSED certificates", "none.crl"),
        (with_list("", "client", "ca.crt"), 1, "REFUSED certificates", "holds no certificate revocation list"),
        (with_list("peer-", "peer", "none.crl"), 1, "REFUSED certificates", "every connection would be refused"),
        (with("", "member", "member"), 0, "ok certificates", "the files for clients are usable"),
        (with("", "member", "expired"), 1, "REFUSED certificates", "for clients"),
        (with("", "none", "member"), 1, "REFUSED certificates", "none.crt"),
        (with("", "expired", "expired"), 0, "warning certificates", "2000-01-01 to 2001-"),
        (with("peer-", "member", "member"), 0, "ok certificates", "accept this member's certificate"),
        (with("peer-", "expired", "expired"), 1, "REFUSED certificates", "cannot connect"),
        (with("peer-", "elsewhere", "elsewhere"), 1, "REFUSED certificates", "cannot connect"),
        (with("peer-", "server-only", "server-only"), 1, "REFUSED certificates", "clientAuth"),
        (naming_others(with("peer-", "member", "member")), 0, "warning certificates", "the others must list it"),
        (naming_others(with("peer-", "server-only", "server-only")), 1, "REFUSED certificates", "clientAuth"),
    ] {
        assert_finding(&flags, code, beginning, part);
    }
}

/// Arguments of `unshare` that run Kvorum without privileges, locked memory and journal, in a network of its own if
/// asked.
fn confined(has_own_network: bool) -> Option<(PathBuf, Vec<String>)> {
    let unshare = tools::or_skip(tools::program("unshare"))?;
    let script = r#"mount -t tmpfs none /run && ulimit -l 0 && exec "$0" -U "$@""#;
    let namespaces = if has_own_network { "-rmn" } else { "-rm" };
    let arguments = [namespaces, "sh", "-c", script, unshare.to_str()?, tools::kvorum().to_str()?].map(str::to_owned);
    tools::or_skip(tools::run(Command::new(&unshare).args(&arguments).arg("--version")))?;
    Some((unshare, arguments.into()))
}

#[test]
fn the_check_refuses_socket_paths_at_which_a_start_fails() {
    let server = tools::server_under_test();
    let folder = Folder::new();
    std::fs::write(folder.join("file:1"), "precious").expect("the folder is writable");
    std::fs::create_dir(folder.join("folder:1")).expect("the folder is writable");
    for (name, is_refused) in [("free", false), ("file", true), ("folder", true), (&"long".repeat(30), true)] {
        let mut check = Command::new(&server);
        check.args(["--check", "--advertise-client-urls=http://a:1", &format!("--listen-client-urls=unix://{name}:1")]);
        let refusal = tools::run(check.current_dir(folder.path())).err();
        assert_eq!(
            refusal.as_ref().map(|text| text.contains("cannot listen on")),
            is_refused.then_some(true),
            "{refusal:?}"
        );
    }
}

#[test]
fn the_check_refuses_what_the_machine_does_not_permit() {
    let Some((unshare, arguments)) = confined(true) else { return };
    let folder = Folder::new();
    let listen = "--listen-client-urls=http://0.0.0.0:2379 --listen-peer-urls=http://0.0.0.0:2380";
    for (flag, finding) in [
        ("--listen-metrics-urls=http://0.0.0.0:1024", None),
        ("--listen-metrics-urls=http://0.0.0.0:1023", Some("its port is privileged")),
        ("--log-outputs=systemd/journal", Some("can't find journal")),
    ] {
        let mut check = Command::new(&unshare);
        check.args(&arguments).args(["--check", "--advertise-client-urls=http://a:1", flag]).args(listen.split(' '));
        let refusal = tools::run(check.current_dir(folder.path())).err();
        assert_eq!(refusal.is_some(), finding.is_some(), "{flag}: {refusal:?}");
        assert!(refusal.as_ref().zip(finding).is_none_or(|(text, finding)| text.contains(finding)), "{refusal:?}");
    }
}

/// etcd 3.7 ignores these variables.
#[test]
fn settings_of_an_older_etcd_that_cannot_work_prevent_no_start() {
    let Some((unshare, arguments)) = confined(false) else { return };
    let variables = [
        ("ETCD_EXPERIMENTAL_MEMORY_MLOCK", "true"),
        ("ETCD_LOG_OUTPUT", "systemd/journal"),
        ("ETCD_EXPERIMENTAL_MAX_LEARNERS", "-1"),
        ("ETCD_EXPERIMENTAL_ENABLE_DISTRIBUTED_TRACING", "true"),
        ("ETCD_EXPERIMENTAL_DISTRIBUTED_TRACING_ADDRESS", "no address"),
    ];
    let mut member = Member::prepare(&unshare, &[]);
    member.set_program(&unshare, &arguments.iter().map(String::as_str).collect::<Vec<_>>());
    member.set_environment(variables.map(|(name, value)| (name.to_owned(), value.into())).into());
    member.restart().expect("the member starts");
    let log = member.log();
    assert!(log.matches("ignored-because").count() == 3 && log.contains("cannot send traces"), "{log}");
}

/// Runs the script for a cluster of one member. Returns whether it succeeded, and its output and errors.
fn migrate(member: &Member, arguments: &[&str], input: Stdio) -> (bool, String) {
    let mut script = Command::new(tools::workspace_root().join("docs/migrate.sh"));
    script.args(arguments).env("MIGRATE_CTL", tools::kvorumctl()).env("ETCDCTL_ENDPOINTS", member.url());
    // A step that changes nothing fails after this time.
    script.env("MIGRATE_PATIENCE", "2");
    let output = script.stdin(input).output().expect("it runs");
    (output.status.success(), String::from_utf8([output.stdout, output.stderr].concat()).expect("text"))
}

/// The script stops nothing and adds nobody if the check finds a reason against it.
#[test]
fn the_migration_script_runs_the_check_first() {
    let Some(_bash) = tools::or_skip(tools::program("bash")) else { return };
    let member = Member::start(&tools::kvorum(), &[]).expect("the member starts");
    let run = |change: &[&str], flags: &str| {
        let check = format!("'{}' --check {flags}", tools::kvorum().display());
        let (succeeded, shown) = migrate(&member, &[change, &[&check]].concat(), Stdio::null());
        assert!(shown.contains("Nothing was changed"), "{shown}");
        (succeeded, shown.contains("CHANGED"))
    };
    let in_place = ["in-place", "echo CHANGED", "true"];
    let own = flags(&member, &[]).join(" ");
    assert_eq!(run(&in_place, &format!("{own} --auth-token=unknown")), (false, false));
    // It goes on, and then finds that the same program still runs.
    assert_eq!(run(&in_place, &own), (false, true));

    let peer_url = format!("http://{}", free_address());
    let add = ["add", "new", &peer_url, "echo CHANGED; exit 1"];
    let new = format!(
        r#"--name "$NAME" --initial-cluster "$INITIAL_CLUSTER" --initial-cluster-state existing --data-dir {} \
           --initial-advertise-peer-urls {peer_url}"#,
        member.folder().file("new")
    );
    let is_listed = || {
        let list = tools::run(command::kvorumctl().args(["member", "list", "--endpoints", member.url()]));
        list.expect("a list").contains(&peer_url)
    };
    assert_eq!((run(&add, &format!("{new} --name other")), is_listed()), ((false, false), false));
    // The failed start ends the script, which would otherwise wait for the member.
    assert_eq!((run(&add, &new), is_listed()), ((false, true), true));
}

#[test]
fn the_migration_script_continues_or_abandons_an_addition() {
    let Some(_bash) = tools::or_skip(tools::program("bash")) else { return };
    let member = Member::start(&tools::kvorum(), &["--strict-reconfig-check=false"]).expect("the member starts");
    let mut new = Member::prepare(&tools::kvorum(), &[]);
    "new".clone_into(&mut new.name);
    let url = new.peer_url().to_owned();
    let run = |arguments: &[&str]| {
        let mut script = command::of(&tools::workspace_root().join("docs/migrate.sh"));
        script.args(arguments).env("MIGRATE_CTL", tools::kvorumctl()).env("ETCDCTL_ENDPOINTS", member.url());
        command::finish(script, "")
    };
    let add_with_failing_start = |name: &str| run(&["add", name, &url, "echo STARTED; exit 1", "true"]);

    add_with_failing_start("new").check(1, &["STARTED"]);
    run(&["remove", &url, "true"]).check(0, &["the cluster is whole"]);

    for _ in 0..2 {
        add_with_failing_start("new").check(1, &["STARTED"]);
    }
    new.set_initial_cluster(kvorum_testkit::process::initial_cluster([&member, &new]), true);
    new.restart().expect("the learner starts");
    add_with_failing_start("other").check(1, &["another member has the name"]);
    // The member runs, first as a learner and then as a voter, so the script does not start it.
    for _ in 0..2 {
        add_with_failing_start("new").check(0, &["the cluster is whole"]);
    }
}

#[test]
fn the_migration_script_asks_a_person_before_it_goes_on_without_a_check() {
    let Some(_bash) = tools::or_skip(tools::program("bash")) else { return };
    let member = Member::start(&tools::kvorum(), &[]).expect("the member starts");
    let run = |input| {
        let (succeeded, shown) = migrate(&member, &["in-place", "echo CHANGED", "true"], input);
        assert!(shown.contains("kvorum --check"), "{shown}");
        assert!(!succeeded, "no program was changed: {shown}");
        shown.contains("CHANGED")
    };
    assert!(run(Stdio::null()));
    for (answer, goes_on) in [("\n", false), ("y\n", true)] {
        let keyboard = pty::openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC).expect("a terminal");
        pty::unlockpt(&keyboard).expect("a new terminal");
        let name = pty::ptsname(&keyboard, Vec::new()).expect("a name");
        let terminal = rustix::fs::open(&*name, OFlags::RDWR | OFlags::NOCTTY | OFlags::CLOEXEC, Mode::empty());
        rustix::io::write(&keyboard, answer.as_bytes()).expect("typed");
        assert_eq!(run(terminal.expect("its other end").into()), goes_on);
    }
}

/// Lets the script replace etcd by `program` with these flags.
async fn migrate_in_place(tool: &Path, etcd: &Path, program: &Path, flags: &[String]) -> command::Outcome {
    let mut member = Member::start(etcd, &[]).expect("etcd starts");
    member.client().put("key", "precious").await;
    let asked = member.folder().join("asked");
    let stop = format!("mkdir '{0}'; while [ -d '{0}' ]; do sleep 0.02; done", asked.display());
    let mut script = command::of(&tools::workspace_root().join("docs/migrate.sh"));
    script.args(["in-place", &stop, "true", "true"]).env("MIGRATE_CTL", tool).env("MIGRATE_PATIENCE", "5");
    script.env("ETCDCTL_ENDPOINTS", member.url());
    let script = tokio::spawn(command::finish_in_background(script));
    kvorum_testkit::wait::eventually(|| asked.exists()).await;
    member.stop();
    member.set_program(program, &[]);
    member.set_flags(flags.to_vec());
    member.restart().expect("the member starts");
    std::fs::remove_dir(&asked).expect("the script only waits for that");
    script.await.expect("no panic")
}

#[tokio::test]
async fn a_migration_step_needs_the_same_member_the_other_program_and_the_data() {
    let Some(_tools) = tools::or_skip(tools::program("bash").and(tools::program("curl"))) else { return };
    let Some(etcd) = tools::or_skip(tools::etcd()) else { return };
    let Some(etcdctl) = tools::or_skip(tools::etcdctl()) else { return };
    let Some(older_etcd) = tools::or_skip(tools::previous_etcd()) else { return };
    let kvorum = tools::kvorum();
    for tool in [tools::kvorumctl(), etcdctl] {
        let folder = Folder::new();
        let empty = [format!("--data-dir={}", folder.file("empty"))];
        let other = [format!("--data-dir={}", folder.file("other")), "--initial-cluster-token=other".to_owned()];
        migrate_in_place(&tool, &etcd, &kvorum, &empty).await.check(1, &["went back from 2 to 1"]);
        migrate_in_place(&tool, &etcd, &kvorum, &other).await.check(1, &["not the same members"]);
        migrate_in_place(&tool, &etcd, &etcd, &[]).await.check(1, &["runs the same program as before"]);
        migrate_in_place(&tool, &older_etcd, &etcd, &[]).await.check(1, &["runs the same program as before"]);
        migrate_in_place(&tool, &etcd, &kvorum, &[]).await.check(0, &["now runs Kvorum"]);
    }
}
