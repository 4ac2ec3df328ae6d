//! `ls`, `history`, `put --ttl` and `lock --list`.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;

use kvorum_client::Client;
use kvorum_client::recipes::rwlock::RwLock;
use kvorum_client::recipes::session::Session;
use kvorum_testkit::client::{put, put_all};
use kvorum_testkit::command::{Outcome, finish, kvorumutl};
use kvorum_testkit::process::Program;
use kvorum_testkit::tools;
use kvorum_testkit::wait::{run, until_value};
use rustix::process::Signal;
use serde_json::{Value, json};

use super::{RunningCommand, Site};

with_each_server!(
    ls_sums_up_one_level,
    ls_reads_more_than_one_page,
    history_goes_back_to_the_compaction,
    a_put_with_a_ttl_leaves_no_lease_behind,
    a_lock_lists_its_queue,
    a_limited_user_sees_only_its_prefix
);

impl Site {
    fn output(&self, line: &str) -> String {
        self.run(line).check(0, &[]).output
    }

    fn rows(&self, line: &str) -> Vec<Value> {
        let output = self.output(&format!("{line} -w json"));
        output.lines().map(|line| serde_json::from_str(line).expect("each line is JSON")).collect()
    }

    fn run_with(&self, line: &str, operands: &[&[u8]]) -> Outcome {
        let mut command = self.command(line);
        command.args(operands.iter().map(|operand| OsStr::from_bytes(operand)));
        finish(command, "").check(0, &[])
    }
}

async fn ls_sums_up_one_level(program: Program) {
    let site = Site::start(&program, 1, &[]).await;
    assert_eq!(site.output("ls"), "");
    for line in ["put a 1", "put a/ 12", "put a/b/c 123", "put a/b/d old", "put a/b/d 1234", "put a/b:e 1", "put ab 1"]
    {
        site.output(line);
    }
    site.run_with("put", &[b"a/\xff\x1b[2J\n", b"1"]);

    let expected = [
        "        1 key      4 B  a/\n",
        "        2 keys    17 B  a/b/\n",
        "        1 key      6 B  a/b:e\n",
        "        1 key      9 B  \"a/\\xff\\x1b[2J\\n\"\n",
    ];
    assert_eq!(site.output("ls a/"), expected.concat());
    let entry =
        |key, is_folder, count, size| json!({ "key": key, "is_folder": is_folder, "count": count, "size": size });
    assert_eq!(site.rows("ls"), [entry("YQ==", false, 1, 2), entry("YS8=", true, 5, 36), entry("YWI=", false, 1, 3)]);
    site.run("ls a/b --separator : -w table").check(0, &["│ NAME  │ KEYS │ SIZE │", "│  a/b: │    1 │  6 B │"]);
    site.run("ls ab --hex").check(0, &["  \\x61\\x62\n"]);
    site.run("ls a b").check(128, &["at most one prefix"]);
    site.run("ls --separator=").check(128, &["must not be empty"]);
    site.run("ls nothing -w fields").check(4, &["fields not supported"]);
}

async fn ls_reads_more_than_one_page(program: Program) {
    let site = Site::start(&program, 1, &[]).await;
    for batch in 0..25 {
        let puts = (0..100).map(|number| put(&format!("many/{batch:02}{number:02}"), [b'x'; 991]));
        site.cluster.client(0).kv().txn(put_all(puts)).await.expect("the keys are written");
    }

    assert_eq!(site.output("ls"), "    2,500 keys  2.5 MB  many/\n");
    let tables = site.output("ls many/ -w table");
    assert_eq!((tables.matches("NAME").count(), tables.matches("many/").count()), (3, 2500));
}

async fn history_goes_back_to_the_compaction(program: Program) {
    let site = Site::start(&program, 1, &[]).await;
    for line in ["put key one", "put other 1", "put key ''", "del key", "put other 2"] {
        site.output(line);
    }
    assert_eq!(site.output("history key"), "5  DELETE\n4  PUT  \"\"\n2  PUT  one\n");
    site.run_with("put key", &[b"two\nlines\xff"]);
    site.run("history key --limit 2 -w table").check(0, &["│        7 │    PUT │ \"two\\nlines\\xff\" │", " DELETE │"]);
    let first = json!({ "key": "a2V5", "create_revision": 2, "mod_revision": 2, "version": 1, "value": "b25l" });
    let rows = site.rows("history key");
    assert_eq!(rows[1], json!({ "type": "DELETE", "kv": { "key": "a2V5", "mod_revision": 5 } }));
    assert_eq!(rows[3..], [json!({ "type": "PUT", "kv": first })]);
    let errors = "No revision of this key was found.\n".to_owned();
    assert_eq!(site.run("history never"), Outcome { code: 0, output: String::new(), errors });
    site.run("history").check(128, &["one argument"]);

    // The revisions 8 to 127 take two calls. The value of revision 6 outlasts the compaction.
    for number in 8..128 {
        site.cluster.client(0).put("other", number.to_string()).await;
    }
    site.output("compaction 7 --physical");
    let newer: String = (8..128).rev().map(|revision| format!("{revision}  PUT  {revision}\n")).collect();
    let errors = "Older revisions have been compacted.\n".to_owned();
    assert_eq!(site.run("history other"), Outcome { code: 0, output: newer + "6  PUT  2\n", errors });
    let limited = site.run("history other --limit 101");
    assert_eq!((limited.output.lines().count(), &*limited.errors), (101, ""));
}

#[test]
fn history_crosses_the_revisions_that_a_restore_has_skipped() {
    run(async {
        let mut site = Site::start(&Program::new("m", &tools::kvorum()), 1, &[]).await;
        for line in ["put key one", "put key two", "snapshot save backup"] {
            site.output(line);
        }
        let member = &mut site.cluster.members[0];
        member.kill();
        let data = member.folder().join("data");
        std::fs::remove_dir_all(&data).expect("it exists");
        let mut restore = kvorumutl();
        restore.args(["snapshot", "restore", "--name=m-1", "--data-dir"]).arg(data).arg(site.home.join("backup"));
        restore.arg(format!("--initial-cluster=m-1={}", member.peer_url()));
        restore.arg(format!("--initial-advertise-peer-urls={}", member.peer_url()));
        finish(restore, "").check(0, &[]);
        member.restart().expect("the member starts");

        let revision = site.run("put key three -w json").json()["header"]["revision"].as_i64().expect("a number");
        assert!(revision > 1_000_000, "{revision}");
        assert_eq!(site.output("history key"), format!("{revision}  PUT  three\n3  PUT  two\n2  PUT  one\n"));
    });
}

async fn a_put_with_a_ttl_leaves_no_lease_behind(program: Program) {
    let site = Site::start(&program, 1, &[]).await;
    site.run("put absent --ignore-value --ttl 3600").check(1, &["key not found"]);
    for flags in ["--ttl 0", "--ttl=-1", "--ttl 9 --lease 7", "--ttl 9 --ignore-lease"] {
        site.run(&format!("put key value {flags}")).check(128, &["--ttl"]);
    }
    finish(site.command("txn"), "\nput key value --ttl 9\n\n\n").check(3, &["cannot grant a lease"]);
    assert_eq!(site.output("lease list"), "found 0 leases\n");

    assert_eq!(site.output("put key value --ttl 3600"), "OK\n");
    let lease = site.run("get key -w json").json()["kvs"][0]["lease"].as_i64().expect("the key has a lease");
    assert_eq!(site.cluster.client(0).time_to_live(lease).await.granted_ttl, 3600);
    assert_eq!(site.output("put key --ignore-value --prev-kv --ttl 1"), "OK\nkey\nvalue\n");
    until_value("the key has expired", || site.output("get key"), String::is_empty).await;
}

async fn a_lock_lists_its_queue(program: Program) {
    let site = Site::start(&program, 1, &[]).await;
    let states = |name: &str| -> String {
        let lines = site.output(&format!("lock --list {name}"));
        lines.lines().map(|line| &line[..line.rfind('/').expect("a key")]).collect::<Vec<_>>().join(", ")
    };
    let join = async |name: &str, list: &str, expected: &str| {
        let command = RunningCommand::start(site.command(&format!("lock {name} --ttl 3600")));
        until_value(expected, || states(list), |found| found == expected).await;
        command
    };

    let _other = join("jobs", "jobs", "holds  jobs").await;
    assert_eq!(states("job"), "");
    let first = join("job", "job", "holds  job").await;
    let key = first.next_line();
    let lease = format!("{:0>16}", &key["job/".len()..]);
    site.run("lock --list job").check(0, &[&format!("holds  {key}  lease {lease} with 3")]);
    site.run("lock --list job -w table").check(0, &[&format!("│ holds │ {key} │ {lease} │ 3")]);
    assert!(matches!(site.rows("lock --list job")[0]["ttl"].as_i64(), Some(3000..=3600)));

    // The inner lock does not wait for the outer one, but delays it.
    let inner = join("job/inner", "job", "holds  job, holds  job/inner").await;
    let second = join("job", "job", "holds  job, holds  job/inner, waits  job").await;
    first.signal(Signal::INT);
    until_value("the first has left", || states("job"), |found| found == "holds  job/inner, waits  job").await;
    inner.signal(Signal::INT);
    second.next_line();
    assert_eq!(states("job"), "holds  job");
    site.run("lock job ls --list").check(128, &["runs no command"]);

    let client = Client::connect(&site.endpoints).await.expect("the member runs");
    let session = Session::new(&client, 3600).await.expect("a lease");
    let shared = RwLock::new(&session, "rw");
    let _readers = (shared.read().await.expect("it is free"), shared.read().await.expect("it is shared"));
    let expected = "holds  rw/read, holds  rw/read, waits  rw/write";
    tokio::select! {
        _ = shared.write() => panic!("readers hold the lock"),
        () = until_value(expected, || states("rw"), |found| found == expected) => {}
    }
}

async fn a_limited_user_sees_only_its_prefix(program: Program) {
    let mut site = Site::start(&program, 1, &["--bcrypt-cost=4"]).await;
    let grant = "role grant-permission app readwrite app/ --prefix";
    for line in ["put secret 1", "user add app:password", "role add app", grant, "user grant-role app app"] {
        site.output(line);
    }
    site.enable_authentication();
    let root = std::mem::replace(&mut site.user, "app:password");

    for line in ["ls", "history secret", "put secret 2 --ttl 3600", "lock --list secret"] {
        assert_eq!(site.run(line).check(1, &["permission denied"]).output, "", "{line}");
    }
    site.output("put app/lock/1 1 --ttl 3600");
    site.run("ls app/").check(0, &["app/lock/"]);
    assert_eq!(site.output("history app/lock/1"), "3  PUT  1\n");
    site.run("lock --list app/lock").check(0, &["holds  app/lock/1  lease"]);
    site.user = root;
    site.run("lease list").check(0, &["found 1 leases"]);
}
