//! The binary as an operator sees it: exit codes, and what is printed to which stream. The meaning of each flag is
//! tested in the library.

use std::os::unix::net::UnixDatagram;
use std::process::{Command, Output};

use kvorum_api::etcdserverpb as pb;
use kvorum_testkit::process::Member;
use kvorum_testkit::tools;
use kvorum_testkit::wait::until;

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
fn refused_flags_end_with_1_and_a_log_line() {
    let (code, stdout, stderr) = texts(&kvorum(&["--compaction-batch-limit=-1"], &[]));
    assert_eq!((code, stdout.as_str()), (Some(1), ""));
    let line: serde_json::Value = serde_json::from_str(stderr.trim_end()).expect("one line of JSON");
    assert_eq!(line["level"], "warn");
    assert_eq!(line["msg"], "failed to verify flags");
    assert_eq!(line["error"], "--compaction-batch-limit must not be negative");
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
fn a_member_starts_with_the_sample_configuration_of_etcd() {
    let sample = tools::or_skip(tools::etcd_source()).map(|source| {
        std::fs::read_to_string(source.join("etcd.conf.yml.sample")).expect("the source contains the sample")
    });
    let own = include_str!("../every-setting.yml").to_owned();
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

#[test]
fn version_and_help_end_with_0() {
    let (code, stdout, stderr) = texts(&kvorum(&["--version"], &[("ETCD_NAME", "ignored")]));
    assert_eq!((code, stderr.as_str()), (Some(0), ""));
    let keys: Vec<&str> = stdout.lines().filter_map(|line| line.split(": ").next()).collect();
    assert_eq!(keys, ["etcd Version", "Kvorum Version", "Git SHA", "Rust Version", "Rust OS/Arch"]);
    assert_eq!(stdout.lines().next(), Some("etcd Version: 3.7.1"));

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

/// The unit of Debian's etcd package has `Type=notify`: systemd would stop a member that never says that it is ready. Ours
/// also has a `WatchdogSec`.
#[test]
fn systemd_is_notified() {
    let mut member = Member::prepare(&tools::kvorum(), &[]);
    let path = member.folder().join("notify");
    let socket = UnixDatagram::bind(&path).expect("a socket");
    let watchdog = ("WATCHDOG_USEC".to_owned(), "100000".into());
    member.set_environment(vec![("NOTIFY_SOCKET".to_owned(), path.into_os_string()), watchdog]);
    member.restart().expect("the member starts");
    let mut message = [0; 64];
    for expected in [&b"READY=1"[..], b"WATCHDOG=1", b"WATCHDOG=1"] {
        let length = socket.recv(&mut message).expect("a message");
        assert_eq!(&message[..length], expected);
    }
}

/// etcd can be started on the data afterwards (`interop/tests/suite/downgrade.rs`), and so can Kvorum. systemd is asked to wait
/// for the conversion.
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
    let ready = until(async || match member.log().contains("The server is ready to downgrade") {
        true => Ok(()),
        false => Err(tonic::Status::unavailable("not ready")),
    });
    ready.await.expect("the cluster version is lowered");
    assert_eq!(member.stop(), None, "it ends by the signal");
    socket.set_nonblocking(true).expect("a socket");
    let mut message = [0; 64];
    let mut receive = || {
        let length = socket.recv(&mut message).ok()?;
        Some(String::from_utf8_lossy(&message[..length]).into_owned())
    };
    let messages: Vec<String> = std::iter::from_fn(&mut receive).collect();
    assert_eq!(messages[0], "READY=1");
    assert!(messages[1].starts_with("EXTEND_TIMEOUT_USEC="), "{messages:?}");
    let data = member.folder().join("data/member");
    assert!(data.join("snap/db").exists() && !data.join("backend").exists());
    member.restart().expect("Kvorum takes the data over");
    assert_eq!(member.client().get("a").await.as_deref(), Some("1"));
    assert!(data.join("backend.1").exists() && !data.join("snap/db").exists());
}
