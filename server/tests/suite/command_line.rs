//! The binary as an operator sees it: exit codes, and what is printed to which stream. The meaning of each flag is
//! tested in the library.

use std::ffi::OsStr;
use std::net::TcpListener;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::process::{Command, Output};

use kvorum_api::etcdserverpb as pb;
use kvorum_testkit::process::{Member, Signal};
use kvorum_testkit::tools;
use kvorum_testkit::wait::{LONG, try_until, until, until_value};

fn kvorum(arguments: &[&str], environment: &[(&str, &str)]) -> Output {
    Command::new(tools::kvorum())
        .args(arguments)
        .env_clear()
        .envs(environment.iter().copied())
        .output()
        .expect("the binary runs")
}

fn texts(output: &Output) -> (Option<i32>, String, String) {
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).expect("output is text");
    (output.status.code(), text(&output.stdout), text(&output.stderr))
}

#[test]
fn usage_errors_end_with_2_and_the_usage() {
    for (arguments, first_line) in [
        (vec!["--foo"], "flag provided but not defined: -foo"),
        (vec!["--name"], "flag needs an argument: -name"),
        (vec!["--pre-vote=x"], "invalid boolean value \"x\" for -pre-vote: parse error"),
    ] {
        let (code, stdout, stderr) = texts(&kvorum(&arguments, &[]));
        assert_eq!(code, Some(2));
        assert!(stdout.is_empty(), "{stdout}");
        assert_eq!(stderr.lines().next(), Some(first_line));
        assert_eq!(stderr.lines().nth(1), Some("Usage:"));
    }
}

#[test]
fn the_demo_cluster_names_a_port_that_is_in_use() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let taken = listener.local_addr().expect("an address").port();
    let folder = kvorum_testkit::Folder::new();
    let mut demo = Command::new(tools::kvorum());
    let others = [(); 2].map(|()| kvorum_testkit::ports::free_port().to_string());
    demo.current_dir(&folder).args(["demo-cluster", &taken.to_string()]).args(others);
    let (code, _, stderr) = texts(&demo.output().expect("the binary runs"));
    assert_eq!(code, Some(1));
    assert!(stderr.starts_with(&format!("port {taken} is in use. ")), "{stderr}");
    assert!(!folder.join("demo-cluster.etcd").exists(), "no member was started");
}

#[test]
fn refused_flags_end_with_1_and_a_log_line() {
    let (code, stdout, stderr) = texts(&kvorum(&["--auto-compaction-mode="], &[]));
    assert_eq!((code, stdout.as_str()), (Some(1), ""));
    let line: serde_json::Value = serde_json::from_str(stderr.trim_end()).expect("one line of JSON");
    assert_eq!(line["level"], "warn");
    assert_eq!(line["msg"], "failed to verify flags");
    assert_eq!(line["error"], "undefined auto-compaction-mode");
    assert!(line["ts"].as_str().is_some_and(|ts| ts.len() == 27 && ts.ends_with('Z')), "{line}");
    assert!(line["caller"].as_str().is_some_and(|caller| caller.starts_with("server/main.rs:")), "{line}");

    let arguments = ["--heartbeat-interval", "0", "--log-format", "console", "--log-outputs", "stdout"];
    let (code, stdout, stderr) = texts(&kvorum(&arguments, &[]));
    assert_eq!((code, stderr.as_str()), (Some(1), ""));
    assert!(stdout.contains("\twarn\tserver/main.rs:"), "{stdout}");
    assert!(
        stdout.ends_with("\tfailed to verify flags\t{\"error\": \"--heartbeat-interval must be >0 (set to 0ms)\"}\n")
    );
}

#[test]
#[ignore = "needs the source of etcd"]
fn a_member_starts_with_the_sample_configuration_of_etcd() {
    let sample = tools::or_skip(tools::etcd_source()).map(|source| {
        std::fs::read_to_string(source.join("etcd.conf.yml.sample")).expect("the source contains the sample")
    });
    let own = include_str!("../../../crates/config/src/tests/every-setting.yml").to_owned();
    for text in [Some(own), sample].into_iter().flatten() {
        let mut member = Member::prepare(&tools::kvorum(), &[]);
        let peer_url = member.peer_url();
        let text = text
            .replace("http://localhost:2379", member.url())
            .replace("http://localhost:2380", peer_url)
            .replace("\ninitial-cluster:", &format!("\ninitial-cluster: default={peer_url}"))
            .replace("\ndata-dir:", &format!("\ndata-dir: {}", member.folder().file("data")));
        let file = member.folder().file("etcd.conf.yml");
        std::fs::write(&file, text).expect("the folder is writable");
        member.set_flags(vec![format!("--config-file={file}")]);
        member.restart().expect("the member starts");
    }
}

#[test]
fn a_variable_and_its_flag_together_are_fatal() {
    let (code, _, stderr) = texts(&kvorum(&["--name", "a"], &[("ETCD_NAME", "b"), ("ETCD_FOO", "c")]));
    assert_eq!(code, Some(1));
    let lines: Vec<serde_json::Value> =
        stderr.lines().map(|line| serde_json::from_str(line).expect("each line is JSON")).collect();
    let last = lines.last().expect("at least the fatal line");
    assert_eq!((&last["level"], &last["environment-variable"]), (&"fatal".into(), &"ETCD_NAME".into()));
}

#[test]
fn an_unwritable_log_is_an_error() {
    let (code, _, stderr) = texts(&kvorum(&["--log-outputs", "/nonexistent/log"], &[]));
    assert_eq!(code, Some(1));
    assert!(stderr.contains("no such file or directory"), "{stderr}");
}

/// With its bytes replaced, the path would name an empty directory.
#[test]
fn a_path_that_is_not_utf8_is_refused() {
    let path = OsStr::from_bytes(b"gr\xfcn");
    let invalid = "--election-timeout=0";
    let as_flag = Command::new(tools::kvorum()).args([invalid, "--data-dir"]).arg(path).output();
    let as_variable = Command::new(tools::kvorum()).arg(invalid).env("ETCD_DATA_DIR", path).output();
    for (output, name) in [(as_flag, "argument 3"), (as_variable, "ETCD_DATA_DIR")] {
        let (code, _, stderr) = texts(&output.expect("the binary runs"));
        assert!(code == Some(1) && stderr.contains(&format!("{name} is not UTF-8")), "{stderr}");
    }
}

/// The arguments with which `unshare` runs a program as process 1.
const AS_PROCESS_1: [&str; 3] = ["--pid", "--fork", "--kill-child"];

fn unshare() -> Option<&'static Path> {
    tools::or_skip(tools::run(Command::new("unshare").args(AS_PROCESS_1).arg("true"))).map(|_| Path::new("unshare"))
}

/// Sends a signal to the child of a process.
fn signal_child_of(parent: u32, signal: Signal) {
    let is_child = |id: &i32| {
        let status = std::fs::read_to_string(format!("/proc/{id}/status"));
        status.is_ok_and(|status| status.contains(&format!("\nPPid:\t{parent}\n")))
    };
    let entries = std::fs::read_dir("/proc").expect("a list of processes").flatten();
    let child = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).find(is_child);
    rustix::process::kill_process(child.and_then(rustix::process::Pid::from_raw).expect("a child"), signal)
        .expect("sent");
}

/// The kernel discards signals for which process 1 has no handler. The exit codes are etcd's.
#[tokio::test]
#[ignore = "needs root"]
async fn signals_end_process_1_at_any_time() {
    let Some(unshare) = unshare() else { return };
    let silent = TcpListener::bind("127.0.0.1:0").expect("a port");
    let service = format!("--discovery-endpoints={}", silent.local_addr().expect("an address"));
    let waiting = ["--initial-cluster=", "--discovery-token=t", &service];
    let kvorum = tools::kvorum().display().to_string();
    for (flags, line, signal, code) in [
        (&waiting[..], "using v3 discovery", Signal::TERM, 2),
        (&waiting[..], "using v3 discovery", Signal::INT, 2),
        (&[], "ready to serve client requests", Signal::TERM, 0),
        (&[], "ready to serve client requests", Signal::HUP, 2),
    ] {
        let mut member = Member::prepare(unshare, flags);
        member.set_program(unshare, &[&AS_PROCESS_1[..], &[&kvorum]].concat());
        member.launch().expect("it starts");
        until_value(
            "the start has come far enough",
            || member.log(),
            |log| log.contains(line) && (code != 0 || log.contains("now serving")),
        )
        .await;
        signal_child_of(member.process_id(), signal);
        assert_eq!(member.wait(), Ok(Some(code)), "{signal:?} after {line:?}");
    }
}

/// A proxy whose start does not end: its key file is a pipe that nobody writes to.
#[tokio::test]
#[ignore = "needs root"]
async fn signals_end_a_proxy_that_is_process_1() {
    let Some(unshare) = unshare() else { return };
    let folder = kvorum_testkit::Folder::new();
    let pipe = folder.file("pipe");
    let log = folder.join("log");
    rustix::fs::mkfifoat(rustix::fs::CWD, &pipe, rustix::fs::Mode::RWXU).expect("a named pipe");
    let blocked = ["grpc-proxy", "start", "--cert-file", &pipe, "--key-file", &pipe];
    for arguments in [&blocked[..], &["gateway", "start"]] {
        let mut command = Command::new(unshare);
        command.args(AS_PROCESS_1).arg(tools::kvorum()).args(arguments);
        command.args(["--listen-addr=127.0.0.1:0", &format!("--endpoints={}", kvorum_testkit::ports::free_address())]);
        let mut proxy = command.stderr(std::fs::File::create(&log).expect("a file")).spawn().expect("it starts");
        until_value(
            "the proxy runs",
            || std::fs::read_to_string(&log).unwrap_or_default(),
            |log| log.contains("Running: "),
        )
        .await;
        signal_child_of(proxy.id(), Signal::TERM);
        let ended = try_until("the proxy ends", LONG, async || {
            proxy.try_wait()?.ok_or_else(|| tonic::Status::unavailable("it still runs"))
        })
        .await;
        proxy.kill().and_then(|()| proxy.wait()).expect("it ends");
        assert_eq!(ended.map(|status| status.code()), Ok(Some(2)), "{arguments:?}");
    }
}

#[test]
fn version_and_help_end_with_0() {
    let (code, stdout, stderr) = texts(&kvorum(&["--version"], &[("ETCD_NAME", "ignored")]));
    assert_eq!((code, stderr.as_str()), (Some(0), ""));
    let keys: Vec<&str> = stdout.lines().filter_map(|line| line.split(": ").next()).collect();
    assert_eq!(keys, ["etcd Version", "Kvorum Version", "Git SHA", "Rust Version", "Rust OS/Arch"]);
    assert_eq!(stdout.lines().next(), Some("etcd Version: 3.7.5"));

    let (code, stdout, stderr) = texts(&kvorum(&["--help"], &[]));
    assert_eq!(code, Some(0));
    assert!(stderr.starts_with("Usage:") && stdout.contains("--listen-client-urls 'http://localhost:2379'"));
}

/// Packages contain the page. Every flag of the help is in it.
#[test]
fn the_manual_page_lists_all_flags() {
    let (code, page, stderr) = texts(&kvorum(&["__manual"], &[]));
    assert_eq!((code, stderr.as_str()), (Some(0), ""));
    let (_, help, _) = texts(&kvorum(&["--help"], &[]));
    let flags: Vec<&str> = help.lines().filter_map(|line| line.strip_prefix("  --")?.split(' ').next()).collect();
    assert!(flags.len() > 100, "{flags:?}");
    for flag in flags.into_iter().chain(["resolver-prefix", "retry-delay"]) {
        let entry = format!("\n.B \"\\-\\-{} ", flag.replace('-', "\\-"));
        assert!(page.contains(&entry), "{flag}");
    }
}

/// The unit of Debian's etcd package has `Type=notify`: systemd would stop a member that never says that it is ready.
/// Ours also has a `WatchdogSec`.
#[test]
fn systemd_is_notified() {
    let mut member = Member::prepare(&tools::kvorum(), &[]);
    let path = member.folder().join("notify");
    let socket = UnixDatagram::bind(&path).expect("a socket");
    let watchdog = ("WATCHDOG_USEC".to_owned(), "100000".into());
    member.set_environment(vec![("NOTIFY_SOCKET".to_owned(), path.into_os_string()), watchdog]);
    member.restart().expect("the member starts");
    assert_eq!(notifications(&socket).take(3).collect::<Vec<_>>(), ["READY=1", "WATCHDOG=1", "WATCHDOG=1"]);
}

/// The messages to systemd, without the reports that only a slow start sends.
fn notifications(socket: &UnixDatagram) -> impl Iterator<Item = String> {
    let mut message = [0; 64];
    let receive = move || {
        let length = socket.recv(&mut message).ok()?;
        Some(String::from_utf8_lossy(&message[..length]).into_owned())
    };
    std::iter::from_fn(receive).filter(|message| !message.starts_with("STATUS="))
}

/// etcd can be started on the data afterwards (`tests/interop/tests/suite/downgrade.rs`), and so can Kvorum. systemd is
/// asked to wait for the conversion.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_stop_during_a_downgrade_leaves_the_data_to_etcd() {
    let mut member = Member::prepare(&tools::kvorum(), &[]);
    let path = member.folder().join("notify");
    let socket = UnixDatagram::bind(&path).expect("a socket");
    member.set_environment(vec![("NOTIFY_SOCKET".to_owned(), path.into_os_string())]);
    member.restart().expect("the member starts");
    member.client().put("a", b"1").await;
    let enable = pb::downgrade_request::DowngradeAction::Enable as i32;
    let request = pb::DowngradeRequest { action: enable, version: "3.6".to_owned() };
    member.client().maintenance().downgrade(request).await.expect("a downgrade begins");
    until("the cluster version is lowered", async || match member.log().contains("The server is ready to downgrade") {
        true => Ok(()),
        false => Err(tonic::Status::unavailable("not ready")),
    })
    .await;
    assert_eq!(member.stop(), None, "it ends by the signal");
    socket.set_nonblocking(true).expect("a socket");
    let messages: Vec<String> = notifications(&socket).collect();
    assert_eq!(messages[0], "READY=1");
    assert!(messages[1].starts_with("EXTEND_TIMEOUT_USEC="), "{messages:?}");
    let data = member.folder().join("data/member");
    assert!(data.join("snap/db").exists() && !data.join("backend").exists());
    member.restart().expect("Kvorum takes the data over");
    assert_eq!(member.client().get("a").await.as_deref(), Some("1"));
    assert!(data.join("backend.1").exists() && !data.join("snap/db").exists());
}
