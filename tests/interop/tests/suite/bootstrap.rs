//! Flags with which a cluster cannot be bootstrapped or joined: the server under test logs exactly etcd's reason.

use std::process::Command;

use kvorum_testkit::{Folder, tools};

/// Flags that follow the name and the advertised URL. Nothing listens on these ports.
const MISTAKES: &[&[&str]] = &[
    &["--initial-cluster=b=http://127.0.0.1:1"],
    &["--initial-cluster=a=http://127.0.0.1:2"],
    &["--initial-cluster=a=http://127.0.0.1:2,b=http://127.0.0.1:3"],
    &["--initial-cluster=a=http://127.0.0.1:1,a=http://127.0.0.1:2"],
    &["--initial-cluster=a=http://127.0.0.1:1,b=http://127.0.0.1:1"],
    &["--initial-cluster=a=http://localhost:1"],
    &["--initial-cluster=a=https://127.0.0.1:1"],
    &["--initial-cluster=a=http://127.0.0.1:1", "--max-learners=-1"],
];

#[test]
fn bootstrap_errors_match_etcd() {
    let server = tools::server_under_test();
    let Some(bootstrap) = tools::or_skip(tools::go_program("bootstrap")) else { return };
    for &mistake in MISTAKES {
        let flags: Vec<&str> =
            ["--name=a", "--initial-advertise-peer-urls=http://127.0.0.1:1"].iter().chain(mistake).copied().collect();
        let reason = tools::run(Command::new(&bootstrap).args(&flags)).expect("the program prints etcd's reason");
        let folder = Folder::new();
        let anywhere = "http://127.0.0.1:0";
        let mut member = Command::new(&server);
        member.arg("--data-dir").arg(folder.path().join("data")).args(&flags);
        member.args(["--listen-peer-urls", anywhere, "--listen-client-urls", anywhere]);
        member.args(["--advertise-client-urls", anywhere]);
        let output = member.output().expect("the server runs");
        assert_eq!(output.status.code(), Some(1), "{flags:?}");
        let log = String::from_utf8_lossy(&output.stderr);
        let last = log.lines().rfind(|line| line.contains("\"fatal\"")).unwrap_or_default();
        let line: serde_json::Value = serde_json::from_str(last).expect("a line of the log");
        // The log line may state before the reason which step failed.
        let error = line["error"].as_str().unwrap_or_default();
        assert_eq!(error.strip_prefix("discovery failed: ").unwrap_or(error), reason.trim_end(), "{flags:?}");
    }
}
