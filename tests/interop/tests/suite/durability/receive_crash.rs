//! A follower that lacks entries which the leader's log no longer has receives a database snapshot. It is killed at
//! each step of receiving and applying it, and loses its unsynced writes. After a restart it must have every
//! acknowledged write and the same data as the other members.

use std::collections::BTreeMap;
use std::path::Path;

use kvorum_api::etcdserverpb as pb;
use kvorum_interop::disk::{Calls, Fault, ForgetfulDisk, Forgetting, Strike};
use kvorum_interop::machine::Programs;
use kvorum_interop::random::Random;
use kvorum_testkit::process::{Cluster, Program};
use kvorum_testkit::wait::until;
use kvorum_testkit::{client, tools};

/// Flags with which snapshots are frequent and only the log after them is kept.
const FLAGS: [&str; 4] = ["--snapshot-count=20", "--snapshot-catchup-entries=5", "--max-wals=1", "--max-snapshots=1"];

/// etcd does not have this flag.
const SMALL_SEGMENTS: &str = "--wal-segment-bytes=5000";

/// This number of puts fills several log segments.
const PUTS: usize = 60;
const VALUE_BYTES: usize = 500;

/// The follower that is killed.
const VICTIM: usize = 2;

use Calls::{Any, Sync, Write};
use Strike::{KillAfter, KillBefore};

/// The current step, the calls to count, the files they must concern (`<old>` is the environment that was live before),
/// and the call at which the process is killed.
type Step = (&'static str, Calls, &'static str, u64, Strike);

/// A database that arrives as etcd's file is saved before it is imported. That file is never synced or renamed.
const FILE_STEPS: &[Step] = &[
    ("receiving: the file exists", Any, "/snap/tmp", 1, KillAfter),
    ("receiving: a piece is written", Any, "/snap/tmp", 2, KillAfter),
    ("import of the file: begun", Any, ".tmp/data.mdb", 1, KillAfter),
    ("import of the file: pages are written", Write, ".tmp/data.mdb", 3, KillAfter),
    ("import of the file: synced", Sync, ".tmp/data.mdb", 1, KillAfter),
    ("import of the file: marked", Sync, ".tmp/received", 1, KillAfter),
    ("switch beside the file: renamed, not synced", Write, ".tmp$", 2, KillAfter),
];

const STEPS: &[Step] = &[
    ("import: begun", Any, ".tmp/data.mdb", 1, KillAfter),
    ("import: pages are written", Write, ".tmp/data.mdb", 3, KillAfter),
    ("import: synced", Sync, ".tmp/data.mdb", 1, KillAfter),
    ("import: about to be marked", Any, ".tmp/received", 1, KillBefore),
    ("import: marked", Sync, ".tmp/received", 1, KillAfter),
    ("switch: about to be renamed", Write, ".tmp$", 2, KillBefore),
    ("switch: renamed, not synced", Write, ".tmp$", 2, KillAfter),
    ("record: the snap file has begun", Any, ".snap.tmp", 1, KillAfter),
    ("record: the snap file is renamed, not recorded in the log", Write, ".snap.tmp", 3, KillAfter),
    ("record: recorded in the log, the mark exists", Write, "/received", 2, KillBefore),
    ("record: the mark is cleared", Write, "/received", 2, KillAfter),
    ("retired: files are removed, the folder exists", Write, "<old>$", 1, KillBefore),
    ("retired: removed", Write, "<old>$", 1, KillAfter),
];

/// The folder of the live environment, as the end of a path.
fn live_environment(cluster: &Cluster) -> String {
    let member = cluster.members[VICTIM].folder().join("data/member");
    let names = std::fs::read_dir(&member).expect("a folder").flatten().map(|entry| entry.file_name());
    let names = names.map(|name| name.to_string_lossy().into_owned()).filter(|name| name.starts_with("backend"));
    let number = |name: &String| name.strip_prefix("backend.").and_then(|number| number.parse::<u64>().ok());
    format!("member/{}", names.max_by_key(number).expect("a live environment"))
}

/// A kill may interrupt a regular snapshot. The next start would remove its file, and that call would count as a step.
fn remove_incomplete_snap_files(cluster: &Cluster) {
    let files = std::fs::read_dir(cluster.members[VICTIM].folder().join("data/member/snap")).expect("a folder");
    for path in files.flatten().map(|file| file.path()).filter(|path| path.to_string_lossy().ends_with(".snap.tmp")) {
        std::fs::remove_file(path).expect("it is removed");
    }
}

/// Restarts the victim so that it is killed at the given call, discards its unsynced writes, and restarts it again.
async fn crash_and_restart(cluster: &mut Cluster, disk: &ForgetfulDisk, fault: &Fault, seed: u64) {
    let victim = &mut cluster.members[VICTIM];
    disk.arm(true).expect("a file can be created");
    victim.set_environment(disk.environment(None, Some(fault)));
    // The kill may happen before or after the member is ready.
    match victim.restart().and_then(|_| victim.wait()) {
        Ok(code) => assert_eq!(code, None, "{fault:?}: the member exited by itself"),
        Err(error) => assert!(error.contains("signal: 9"), "{fault:?}: {error}"),
    }
    let forgetting = if seed.is_multiple_of(2) { Forgetting::Everything } else { Forgetting::AnyPart };
    disk.crash(forgetting, &mut Random::new(seed)).expect("unsynced changes are undone");
    victim.set_environment(Vec::new());
    victim.restart().unwrap_or_else(|error| panic!("after {fault:?}: {error}"));
}

async fn keys(cluster: &Cluster, through: usize) -> BTreeMap<String, Vec<u8>> {
    let request = pb::RangeRequest { key: "key/".into(), range_end: "key0".into(), ..Default::default() };
    let found = until("a read succeeds", async || cluster.client(through).kv().range(request.clone()).await).await;
    let kvs = found.into_inner().kvs.into_iter();
    kvs.map(|kv| (String::from_utf8_lossy(&kv.key).into_owned(), kv.value.to_vec())).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_follower_is_killed_while_it_applies_a_database_snapshot() {
    let Some(programs) = Programs::find() else { return };
    let log = kill_at_each_step(&programs, None, STEPS).await;
    assert!(log.contains("Recovering from snapshot backend"), "no start wrote the record that the log lacked");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_follower_is_killed_while_it_saves_a_database_file() {
    let Some(programs) = Programs::find() else { return };
    let Some(etcd) = tools::or_skip(tools::etcd()) else { return };
    kill_at_each_step(&programs, Some(&etcd), FILE_STEPS).await;
}

/// The follower ignores its leader for three heartbeats, because the third voter is silent.
#[tokio::test]
async fn a_database_that_arrives_just_after_a_start_is_sent_once() {
    let kvorum = Program::new("kvorum", &tools::server_under_test());
    let mut cluster = Cluster::bootstrap(&[&kvorum; 3], &[&FLAGS[..], &[SMALL_SEGMENTS]].concat()).await;
    cluster.move_leader(0).await;
    cluster.members[VICTIM].kill();
    for _ in 0..PUTS {
        cluster.client(0).put("key", [0; VALUE_BYTES]).await;
    }
    cluster.members[0].until_logged("purged").await;
    cluster.members[1].kill();

    let victim = &mut cluster.members[VICTIM];
    victim.set_flags(vec!["--heartbeat-interval=1000".to_owned(), "--election-timeout=20000".to_owned()]);
    victim.restart().expect("it serves");
    assert_eq!(victim.log().matches("receiving database snapshot").count(), 1, "{}", victim.log());
}

/// Returns the victim's log. The leader is `etcd` if that is given, and else Kvorum.
async fn kill_at_each_step(programs: &Programs, etcd: Option<&Path>, steps: &[Step]) -> String {
    let kvorum = Program::new("kvorum", &programs.server);
    let leader = Program::new("leader", etcd.unwrap_or(&programs.server));
    let (mut cluster, ()) = Cluster::bootstrap_with(&[&leader, &kvorum, &kvorum], &FLAGS, |members| {
        let ours = if etcd.is_some() { &mut members[1..] } else { members };
        ours.iter_mut().for_each(|member| member.set_program(&programs.server, &[SMALL_SEGMENTS]));
    })
    .await;
    let disk = ForgetfulDisk::new(&programs.library, cluster.members[VICTIM].folder()).expect("a folder");
    let mut expected = BTreeMap::new();
    for (round, (name, calls, path, number, strike_at)) in steps.iter().enumerate() {
        if etcd.is_some() {
            // For 30 s after it has sent a database, etcd keeps its whole log, and would send entries instead.
            cluster.move_leader(1).await;
            cluster.members[0].kill();
            cluster.members[0].restart().expect("etcd starts again");
        }
        cluster.move_leader(0).await;
        cluster.members[VICTIM].kill();
        remove_incomplete_snap_files(&cluster);
        for put in 0..PUTS {
            let key = format!("key/{:02}", put % 40);
            let value = vec![(round * PUTS + put) as u8; VALUE_BYTES];
            let request = client::put(&key, &value);
            until("two of three members accept a put", async || cluster.client(put % 2).try_put(request.clone()).await)
                .await;
            expected.insert(key, value);
        }
        let path = path.replace("<old>", &live_environment(&cluster));
        let fault = Fault { calls: *calls, path, number: *number, strike: *strike_at };
        crash_and_restart(&mut cluster, &disk, &fault, round as u64).await;
        // This also compares the `HashKV` of all members.
        cluster.agree().await;
        assert!(keys(&cluster, VICTIM).await == expected, "{name}: an acknowledged write is missing");
        if name.starts_with("record") || name.starts_with("retired") {
            let log = cluster.members[VICTIM].log();
            let (_, last_run) = log.rsplit_once("starting local member").expect("the member has started");
            assert!(!last_run.contains("receiving database snapshot"), "{name}: the database was sent again");
        }
        println!("{name}: passed");
    }
    cluster.members[VICTIM].log()
}
