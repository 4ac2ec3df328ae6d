//! Commands for operators: members, endpoints, alarms, snapshots, checks.

use std::os::unix::fs::PermissionsExt as _;

use kvorum_testkit::command::{MACHINE_CAUSES, finish};
use kvorum_testkit::ports::free_address;
use kvorum_testkit::wait;
use rustix::process::Signal;

use super::server::{TestServer, with_enough_time, words};

#[test]
fn member_list_and_endpoint_status() {
    let server = TestServer::start();
    let list = server.output("member list");
    let cells: Vec<&str> = list.trim_end().split(", ").collect();
    assert_eq!((cells.len(), cells[1], cells[5]), (6, "started", "false"), "{list}");
    let id = u64::from_str_radix(cells[0], 16).expect("an id");
    let json: serde_json::Value = serde_json::from_str(&server.output("member list -w json")).expect("JSON");
    assert_eq!(json["members"][0]["ID"], id);
    let json: serde_json::Value = serde_json::from_str(&server.output("member list -w json --hex")).expect("JSON");
    assert_eq!(json["members"][0]["ID"], cells[0]);
    assert!(server.output("member list -w table").starts_with("┌───"));
    let status = server.output("endpoint status --cluster");
    assert_eq!(status.split(", ").count(), 16, "{status}");
    assert_eq!(status.split(", ").nth(1), Some(cells[0]), "{status}");
    assert_eq!(server.output("endpoint status -w fields").matches("RaftTerm").count(), 1);
    let health = server.output("endpoint health");
    assert!(health.contains(" is healthy: successfully committed proposal: took = "), "{health}");
    assert_eq!(server.output(&format!("move-leader {}", cells[0])).split(' ').count(), 6);
}

/// What `why` finds, also afterwards, if other programs keep the disk or the processors busy.
const LOAD_CAUSES: [&str; 10] = [
    "stalled-disk",
    "stalled-member",
    "stalled-writes",
    "slow-disk",
    "paused-member",
    "busy-processor",
    "recent-disk-stall",
    "recent-slow-disk",
    "recent-busy-processor",
    "recent-pause",
];

#[test]
fn why_and_top_show_names_that_cannot_control_a_terminal() {
    let server = TestServer::start();
    server.output("put a\x1b[2J/b 1");
    let machine_causes = [&MACHINE_CAUSES[..], &LOAD_CAUSES].concat();
    let why = |line: &str| {
        let outcome = server.run(line);
        let blames_machine = machine_causes.iter().any(|cause| outcome.output.contains(cause));
        assert!(outcome.errors.is_empty() && (outcome.code == 0 || blames_machine), "{outcome:?}");
        (outcome, blames_machine)
    };
    let json = why("why -w json").0.json();
    let mut causes = json["findings"].as_array().into_iter().flatten().map(|finding| finding["cause"].as_str());
    assert!(causes.all(|cause| cause.is_some_and(|cause| machine_causes.contains(&cause))), "{json}");
    let (plain, blames_machine) = why("why");
    let text = plain.output;
    assert!(text.contains("The only member answers, "), "{text}");
    assert_ne!(text.starts_with("Nothing is wrong. The only member answers, "), blames_machine, "{text}");
    let summary = json["summary"].as_str().expect("a summary");
    assert!(summary.starts_with("The only member answers, ") && text.contains(&summary[..20]), "{json}");
    let shown = server.output("top --once");
    assert!(shown.contains("\na\\x1b[2J/ ") && shown.contains("/etcdserverpb.KV/Put"), "{shown}");
    assert!(!shown.contains('\x1b'), "{shown}");
    assert_eq!(server.run("top --sort=size").code, 128);
}

#[test]
fn learner_is_added_and_removed() {
    let server = TestServer::start();
    let added = server.output("member add new --learner --peer-urls http://127.0.0.1:9");
    assert!(added.starts_with("Member ") && added.contains(" added as learner to cluster "), "{added}");
    assert!(added.contains("\nETCD_NAME=\"new\"\nETCD_INITIAL_CLUSTER=\""), "{added}");
    assert!(added.contains("new=http://127.0.0.1:9"), "{added}");
    let id = added.split_whitespace().nth(1).expect("an id");
    let updated = server.output(&format!("member update {id} --peer-urls http://127.0.0.1:8"));
    assert!(updated.contains(" updated in cluster "), "{updated}");
    let outcome = server.run(&format!("member promote {id}"));
    assert_eq!(outcome.code, 1, "a learner that has not caught up must not be promoted: {outcome:?}");
    let removed = server.output(&format!("member remove {id}"));
    assert!(removed.contains(" removed from cluster "), "{removed}");
    assert_eq!(server.output("member list").lines().count(), 1);
    for (line, code) in [("member add x", 128), ("member add x --peer-urls nonsense", 1), ("member remove x", 128)] {
        assert_eq!(server.run(line).code, code, "{line}");
    }
}

#[test]
fn hashes_agree_and_unreachable_endpoints_are_named() {
    let server = TestServer::start();
    server.output("put a 1");
    let address = server.address();
    let both = server.output(&format!("endpoint hashkv --endpoints {address},http://{address}"));
    let rows: Vec<Vec<&str>> = both.lines().map(|line| line.split(", ").collect()).collect();
    assert_eq!((rows.len(), &rows[0][1..]), (2, &rows[1][1..]), "{both}");
    let unused_address = free_address();
    let ask_both = |question: &str| {
        let run = |timeouts: &str| {
            server.run(&format!("endpoint {question} --endpoints {unused_address},{address} {timeouts}"))
        };
        with_enough_time(run, |outcome| !outcome.output.is_empty() && outcome.errors.contains("refused"))
    };
    let outcome = ask_both("status");
    assert_eq!((outcome.code, outcome.output.lines().count()), (1, 1), "{outcome:?}");
    let expected = format!("Failed to get the status of endpoint {unused_address} (context deadline exceeded)");
    let (first, reason) = outcome.errors.split_once('\n').expect("two lines");
    assert_eq!(first, expected);
    assert!(reason.contains(&unused_address.to_string()) && reason.contains("refused"), "{reason}");
    let outcome = ask_both("health");
    assert_eq!((outcome.code, outcome.output.lines().count()), (1, 1), "{outcome:?}");
    let (_, reason) =
        outcome.errors.split_once("Error: unhealthy cluster\n").expect("the cluster must be reported as unhealthy");
    assert!(reason.contains(&unused_address.to_string()) && reason.contains("refused"), "{outcome:?}");
}

#[test]
fn errors_hide_the_password_of_an_endpoint() {
    let address = free_address();
    for line in ["get a", "defrag", "endpoint status", "endpoint health"] {
        let line =
            format!("--endpoints=http://root:secret@{address} --dial-timeout=100ms --command-timeout=100ms {line}");
        let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_kvorumctl"));
        command.args(line.split(' '));
        let outcome = finish(command, "");
        assert!(
            outcome.errors.contains(&format!("***@{address}")) && !outcome.errors.contains("secret"),
            "{outcome:?}"
        );
    }
}

/// The first line is etcdctl's text, which scripts match; the next line says what to do.
#[test]
fn errors_say_what_to_do() {
    let server = TestServer::start_with_flags(&["--quota-backend-bytes=1000000"]);
    let value = "x".repeat(400_000);
    let mut puts = (0..10).map(|number| server.run_words(&["put", &format!("big/{number}")], &value));
    let full = puts.find(|outcome| outcome.code != 0).expect("the quota is reached");
    assert!(
        full.errors.starts_with("Error: etcdserver: mvcc: database space exceeded\n`endpoint status` names"),
        "{full:?}"
    );
    assert_eq!(full.output, "");
    for line in ["user add root:secret", "auth enable"] {
        server.output(line);
    }
    let anonymous = server.run("get a");
    let expected = "Error: etcdserver: user name is empty\nauthentication is on: log in with --user name[:password]\n";
    assert_eq!((anonymous.code, anonymous.output.as_str(), anonymous.errors.as_str()), (1, "", expected));
}

#[test]
fn alarms_and_downgrades() {
    let server = TestServer::start();
    assert_eq!(server.output("alarm list"), "");
    assert_eq!(server.output("alarm disarm -w json"), "{}\n");
    let outcome = server.run("downgrade validate 3.2");
    outcome.check(1, &["Error: etcdserver: invalid downgrade target version\nthe target must be one minor version"]);
    assert_eq!(server.run("downgrade validate").code, 128);
}

#[test]
fn snapshot_save_writes_a_complete_file_or_none() {
    let server = TestServer::start();
    for number in 0..20 {
        server.output(&format!("put key{number} value{number}"));
    }
    let path = server.folder().join("backup.db");
    let shown = path.display();
    let saved = server.output(&format!("snapshot save {shown}"));
    assert!(saved.starts_with(&format!("Snapshot saved at {shown}\nServer version 3.7")), "{saved}");
    let metadata = std::fs::metadata(&path).expect("the snapshot file must exist");
    assert_eq!(metadata.permissions().mode() & 0o777, 0o600);
    assert_eq!(metadata.len() % 512, 32, "a checksum must follow the pages");
    let mut status = kvorum_testkit::command::kvorumutl();
    let status =
        status.args(["snapshot", "status"]).arg(&path).args(["-w", "json"]).output().expect("kvorumutl must run");
    let status: serde_json::Value = serde_json::from_slice(&status.stdout).expect("JSON");
    assert_eq!(status["revision"], 21);
    // A failed save leaves no temporary file and does not change an existing snapshot.
    let unused_address = free_address();
    for flags in ["--command-timeout 100ms", "--dial-timeout 100ms"] {
        let mut save = server.command(&words(&format!("snapshot save {shown} --endpoints {unused_address} {flags}")));
        // The dial timeout applies only if no command timeout is set.
        save.env_remove("KVORUMCTL_COMMAND_TIMEOUT");
        let outcome = finish(save, "");
        assert_eq!(outcome.code, 5, "{outcome:?}");
    }
    let outcome = server.run(&format!("snapshot save {}", server.folder().display()));
    assert!(outcome.errors.contains("could not rename"), "{outcome:?}");
    assert_eq!(std::fs::metadata(&path).expect("the snapshot file must exist").len(), metadata.len());
    let count_partial_files = |folder: &std::path::Path| {
        let entries = std::fs::read_dir(folder).expect("a folder").flatten();
        entries.filter(|entry| entry.path().extension().is_some_and(|end| end == "part")).count()
    };
    assert_eq!(
        (count_partial_files(server.folder()), count_partial_files(server.folder().parent().expect("a parent"))),
        (0, 0)
    );
}

#[test]
fn checks_refuse_a_prefix_that_has_keys() {
    let server = TestServer::start();
    server.output("put /there/x 1");
    for (line, code) in
        [("check perf --load huge", 4), ("check perf --prefix /there/", 3), ("check datascale --prefix /there/", 3)]
    {
        assert_eq!(server.run(line).code, code, "{line}");
    }
    assert_eq!(server.output("get /there/x"), "/there/x\n1\n");
}

/// `check perf` runs for a minute. If interrupted, it rates what it has measured so far, and still deletes its keys.
#[test]
fn interrupted_check_perf_prints_a_result() {
    let server = TestServer::start();
    let key_events = server.spawn("watch --prefix /etcdctl-check-perf/ --rev 1");
    let check = server.spawn("check perf");
    key_events.next_line();
    check.signal(Signal::INT);
    let outcome = check.finish();
    let lines: Vec<&str> = outcome.output.lines().collect();
    assert_eq!((lines.len(), &*outcome.errors), (4, ""), "{outcome:?}");
    assert!(lines[0].contains("Throughput"), "{outcome:?}");
    let passes = lines[..3].iter().all(|line| line.starts_with("PASS: "));
    assert_eq!((lines[3], outcome.code), if passes { ("PASS", 0) } else { ("FAIL", 1) }, "{outcome:?}");
    assert_eq!(server.output("get --prefix --keys-only /etcdctl-check-perf/"), "");
}

#[test]
#[ignore = "long"]
fn check_datascale_measures_memory() {
    let server = TestServer::start();
    let outcome = server.run("check datascale --auto-compact");
    let lines: Vec<&str> = outcome.output.lines().collect();
    let first_line = "Start data scale check for work load [10000 key-value pairs, 1024 bytes per key-value, 50 \
        concurrent clients].";
    assert_eq!((outcome.code, lines.first()), (0, Some(&first_line)), "{outcome:?}");
    assert!(lines.contains(&"Compacted with revision 10002"), "{outcome:?}");
    assert!(
        lines.last().is_some_and(|line| line.starts_with("PASS: Approximate system memory used : ")),
        "{outcome:?}"
    );
    assert_eq!(outcome.errors, "", "a progress bar is only for terminals");
    assert_eq!(server.output("get --prefix --keys-only /etcdctl-check-datascale/"), "");
}

/// Each endpoint may be healthy, but a client of both would get the data of one cluster or the other.
#[test]
fn endpoints_of_different_clusters_are_an_error() {
    let server = TestServer::start();
    let other = TestServer::start_with_flags(&["--initial-cluster-token=other"]);
    let endpoints = format!("{},{}", server.address(), other.address());
    for command in ["endpoint health", "endpoint status", "endpoint hashkv"] {
        let outcome = server.run(&format!("{command} --endpoints {endpoints}"));
        assert_eq!((outcome.code, outcome.output.lines().count()), (1, 2), "{command}: {outcome:?}");
        assert!(outcome.errors.starts_with("Error: the endpoints belong to different clusters. "), "{outcome:?}");
        assert!(outcome.errors.contains(&format!(": {}\n", other.address())), "{outcome:?}");
    }
    let outcome = server.run(&format!("put a 1 --endpoints {endpoints}"));
    assert_eq!(outcome.code, 1, "{outcome:?}");
    assert!(outcome.errors.contains("the endpoints belong to different clusters: "), "{outcome:?}");
    // Several endpoints of one cluster are accepted.
    server.output(&format!("endpoint health --endpoints {0},http://{0}", server.address()));
}

/// Scripts match etcdctl's line, so the explanation is on the next one.
#[test]
fn missing_user_error_is_explained() {
    let server = TestServer::start();
    for line in ["user add root:secret", "role add root", "user grant-role root root", "auth enable"] {
        server.output(line);
    }
    let outcome = server.run("get a");
    let expected = "Error: etcdserver: user name is empty\nauthentication is on: log in with --user name[:password]\n";
    assert_eq!((outcome.code, outcome.errors.as_str()), (1, expected));
}

#[test]
fn snapshot_save_keeps_a_file_with_its_temporary_name() {
    let server = TestServer::start();
    let other = server.folder().join("backup.db.part");
    std::fs::write(&other, "mine").expect("a file");
    server.output(&format!("snapshot save {}", server.folder().join("backup.db").display()));
    assert_eq!(std::fs::read(other).expect("the file must still exist"), b"mine");
}

#[test]
fn long_calls_give_up_on_a_member_that_is_down() {
    let endpoint = kvorum_testkit::ports::free_address().to_string();
    std::thread::scope(|scope| {
        for line in ["defrag", "endpoint hashkv"] {
            let mut command = kvorum_testkit::command::kvorumctl_with_default_timeouts();
            command.args(["--endpoints", &endpoint]).args(line.split(' '));
            scope.spawn(|| kvorum_testkit::command::finish(command, "").check(1, &["context deadline exceeded"]));
        }
    });
}

#[test]
fn a_physical_compaction_may_take_longer_than_a_short_command() {
    // It removes one revision a second.
    let server = TestServer::start_with_flags(&["--compaction-batch-limit=8", "--compaction-sleep-interval=8s"]);
    for _ in 0..6 {
        server.output("put a 1");
    }
    let mut command = kvorum_testkit::command::kvorumctl_with_default_timeouts();
    command.args(["--endpoints", &server.address(), "compaction", "--physical", "7"]);
    let outcome = kvorum_testkit::command::finish(command, "");
    assert_eq!((outcome.code, outcome.output.as_str()), (0, "compacted revision 7\n"), "{}", outcome.errors);
}

#[test]
fn a_physical_compaction_gives_up_without_a_quorum() {
    let server = TestServer::start();
    server.output(&format!("member add absent --peer-urls http://{}", free_address()));
    wait::run(wait::eventually(|| server.run("endpoint status").output.contains("no leader")));
    let mut command = kvorum_testkit::command::kvorumctl_with_default_timeouts();
    command.args(["--endpoints", &server.address(), "compaction", "--physical", "1"]);
    // The error is that of the last attempt: a refusal, or the deadline if that came first.
    let outcome = finish(command, "").check(1, &[]);
    let is_explained = ["no leader", "deadline exceeded"].iter().any(|text| outcome.errors.contains(text));
    assert!(is_explained, "{}", outcome.errors);
}
