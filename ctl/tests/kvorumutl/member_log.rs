//! Which entries of a member's log count for a database. The tools, a start and `kvorum --check` must agree on that.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::support::{kvorumutl, run, save, state, succeed, text};
use kvorum_api::etcdserverpb::InternalRaftRequest;
use kvorum_api::raftpb::EntryType;
use kvorum_api::{HardState, LogEntry, LogIndex, MemberId};
use kvorum_disk::{FileSystem, LmdbBackend, LmdbOptions, RealFileSystem, SnapDirectory, WalOptions};
use kvorum_store::keyspace::members;
use kvorum_store::{Backend, Bucket, CommitBatch, Operation};
use kvorum_testkit::client::put;
use kvorum_testkit::command::Outcome;
use kvorum_testkit::ports::free_address;
use kvorum_testkit::process::Member;
use kvorum_testkit::wait::until;
use kvorum_testkit::{Folder, tools};
use prost::Message;

const WITHOUT_LOG: &str = "this database lacks its last writes";

fn start(flags: &[&str]) -> Member {
    Member::start(&tools::kvorum(), flags).expect("the server must start")
}

fn inside(member: &Member, path: &str) -> PathBuf {
    member.folder().join("data/member").join(path)
}

fn copy(from: &Path, to: &Path) {
    succeed(Path::new("cp"), &["-R", text(from), text(to)]);
}

/// A member that runs on a restore of the file, and what the tool said.
fn restore(file: &Path) -> (Member, String) {
    let mut member = Member::prepare(&tools::kvorum(), &[]);
    let data = member.folder().file("data");
    let restore = ["snapshot", "restore", text(file), "--skip-hash-check", "--keep-revisions", "--data-dir", &data];
    let said = succeed(kvorumutl(), &restore);
    member.restart().expect("the restored member must start");
    (member, said)
}

fn check(member: &Member) -> Outcome {
    run(&tools::kvorum(), &["--check", "--data-dir", &member.folder().file("data")]).into()
}

#[track_caller]
fn assert_both_refuse(member: &mut Member, cause: &str) {
    check(member).check(1, &[cause]);
    let log = member.restart().expect_err("the start must fail");
    assert!(log.contains(cause), "{log}");
}

/// Writes until the log records a snapshot after the present entry: a second file shows that the first is recorded.
async fn write_past_a_snapshot(member: &Member) {
    let names = || fs::read_dir(inside(member, "snap")).expect("a folder").flatten().map(|file| file.path());
    let files = || names().filter(|path| path.extension().is_some_and(|extension| extension == "snap"));
    let newest = files().max();
    until("there are two more snapshot files", async || {
        member.client().put("key", "later").await;
        let count = files().filter(|file| Some(file) > newest.as_ref()).count();
        if count >= 2 { Ok(()) } else { Err(count) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn writes_that_another_leader_discarded_are_not_restored() {
    let mut member = start(&[]);
    member.stop();
    let file_system: Arc<dyn FileSystem> = Arc::new(RealFileSystem);
    let snapshots = SnapDirectory::open(Arc::clone(&file_system), &inside(&member, "snap")).expect("its folder");
    let log = kvorum_disk::reopen(
        &file_system,
        &inside(&member, "wal"),
        &snapshots,
        kvorum_api::LogIndex(0),
        WalOptions::default(),
    );
    let mut log = log.expect("an intact log").wal;
    let next = log.last_index() + 1;
    let old = log.hard_state();
    let new = HardState { term: old.term.next(), vote: None, commit: next };
    let entry = |index, term, value| {
        let request = InternalRaftRequest { put: Some(put("key", value)), ..InternalRaftRequest::default() };
        LogEntry { kind: EntryType::EntryNormal, term, index: LogIndex(index), data: request.encode_to_vec().into() }
    };
    let discarded: Vec<_> = (next.0..next.0 + 40).map(|index| entry(index, old.term, "discarded")).collect();
    log.append(&discarded, None).expect("a working disk");
    log.append(&[entry(next.0, new.term, "acknowledged")], Some(&new)).expect("a working disk");
    drop(log);
    member.restart().expect("the server must start again");
    assert_eq!(member.client().get("key").await.as_deref(), Some("acknowledged"));
    let expected = state(&member).await;
    member.stop();
    assert_eq!(state(&restore(&inside(&member, "snap/db")).0).await, expected);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_copy_is_restored_as_it_is_wherever_it_lies() {
    let mut member = start(&[]);
    member.client().put("key", "copied").await;
    member.stop();
    copy(&inside(&member, "backend"), &inside(&member, "backend.bak"));
    copy(&inside(&member, "backend/data.mdb"), &inside(&member, "backend/data.mdb.bak"));
    member.restart().expect("the server must start again");
    member.client().put("key", "later").await;
    member.stop();
    copy(&inside(&member, "backend.bak"), &inside(&member, "backend.20250131"));
    for name in ["backend/data.mdb.bak", "backend.bak/data.mdb", "backend.20250131/data.mdb"] {
        let (restored, _) = restore(&inside(&member, name));
        assert_eq!(restored.client().get("key").await.as_deref(), Some("copied"), "{name}");
    }
    // Nobody can tell which of the numbered folders is meant.
    Outcome::from(run(kvorumutl(), &["hashkv", text(&inside(&member, "snap/db"))])).check(1, &["only one can be"]);
    assert_both_refuse(&mut member, "only one can be");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_stale_log_beside_the_wal_dir_is_not_replayed() {
    let mut member = start(&[]);
    for _ in 0..5 {
        member.client().put("key", "of the former life").await;
    }
    member.stop();
    // The same ids, terms and indexes again. A member founds no cluster beside the traces of an earlier start.
    fs::remove_dir_all(inside(&member, "backend")).expect("it can be removed");
    for trace in ["history", "log-id", "wal/log-id"] {
        fs::remove_file(inside(&member, trace)).expect("it can be removed");
    }
    let wal = member.folder().join("wal");
    member.set_flags(vec![format!("--wal-dir={}", text(&wal))]);
    member.restart().expect("the server must start again");
    member.client().put("key", "current").await;
    member.stop();

    // The stale log has the data directory's id, and has only missed a start.
    let mark = fs::read_to_string(wal.join("log-id")).expect("a start writes it");
    let (id, _) = mark.split_once(' ').expect("an id and a count");
    fs::write(inside(&member, "wal/log-id"), format!("{id} 0\n")).expect("it can be written");

    let database = inside(&member, "snap/db");
    let (restored, said) = restore(&database);
    assert_eq!(restored.client().get("key").await.as_deref(), Some("current"));
    assert!(said.contains(WITHOUT_LOG) && said.contains("--wal-dir"), "{said}");
    let data = member.folder().file("data");
    let export = run(kvorumutl(), &["export", "--data-dir", &data, "--to", &member.folder().file("exported")]);
    Outcome::from(export).check(1, &["--wal-dir"]);

    fs::remove_dir_all(inside(&member, "wal")).expect("it can be removed");
    copy(&wal, &inside(&member, "wal"));
    assert!(!succeed(kvorumutl(), &["hashkv", text(&database)]).contains(WITHOUT_LOG));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_database_that_is_older_than_a_complete_log_is_brought_up_to_date() {
    let mut member = start(&["--snapshot-count=5"]);
    member.client().put("first", "write").await;
    member.stop();
    let database = inside(&member, "backend/data.mdb");
    let older = member.folder().join("older");
    let data = member.folder().file("data");
    let etcd = member.folder().join("etcd");
    copy(&database, &older);
    succeed(kvorumutl(), &["export", "--data-dir", &data, "--to", text(&etcd)]);
    member.restart().expect("the server must start again");
    write_past_a_snapshot(&member).await;
    let expected = state(&member).await;
    member.kill();

    copy(&older, &database);
    assert_eq!(state(&restore(&database).0).await, expected);
    // etcd cannot start on such data.
    let export = run(kvorumutl(), &["export", "--data-dir", &data, "--to", &member.folder().file("refused")]);
    Outcome::from(export).check(1, &["Start Kvorum on it once"]);
    let of_etcd = etcd.join("member/snap/db");
    for put_back in [Some((&older, "backend/data.mdb")), None, Some((&of_etcd, "snap/db"))] {
        fs::remove_dir_all(inside(&member, "backend")).expect("it can be removed");
        if let Some((file, place)) = put_back {
            let place = inside(&member, place);
            fs::create_dir_all(place.parent().expect("a folder")).expect("it can be created");
            copy(file, &place);
        }
        check(&member).check(0, &["older than the log"]);
        member.restart().expect("the server must catch up");
        assert_eq!(state(&member).await, expected, "{put_back:?}");
        member.kill();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_log_of_a_restored_member_does_not_replace_its_database() {
    let source = start(&[]);
    source.client().put("only in", "the backup").await;
    let backup = source.folder().join("backup.db");
    save(&source, &backup).await;
    let (mut member, _) = restore(&backup);
    member.stop();
    fs::remove_dir_all(inside(&member, "backend")).expect("it can be removed");
    assert_both_refuse(&mut member, "do not belong together");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_check_refuses_the_data_that_a_start_refuses() {
    let mut other = start(&[]);
    other.stop();
    let mut member = start(&[]);
    member.client().put("key", "own").await;
    member.stop();
    let folder = Folder::new();
    succeed(kvorumutl(), &["export", "--data-dir", &member.folder().file("data"), "--to", &folder.file("etcd")]);
    let database = inside(&member, "backend/data.mdb");
    let segment = inside(&member, "wal").join(kvorum_disk::wal::segment_name(0, LogIndex(0)));
    let read = |path: &Path| fs::read(path).expect("it can be read");
    let foreign = read(&inside(&other, "backend/data.mdb"));
    for (path, contents, cause) in [
        (&database, foreign.clone(), "do not belong together"),
        (&database, read(&database)[..9000].to_vec(), "was cut off"),
        (&segment, vec![0xff; 4096], "write-ahead log"),
        (&inside(&member, "snap/db"), read(&folder.join("etcd/member/snap/db")), "only one can be current"),
    ] {
        let intact = fs::read(path);
        fs::write(path, contents).expect("it can be written");
        assert_both_refuse(&mut member, cause);
        intact.map_or_else(|_| fs::remove_file(path), |intact| fs::write(path, intact)).expect("it can be undone");
    }
    check(&member).check(0, &["holds data of Kvorum"]);

    let of_etcd = inside(&other, "snap/db");
    fs::remove_dir_all(inside(&other, "backend")).expect("it can be removed");
    copy(&folder.join("etcd/member/snap/db"), &of_etcd);
    assert_both_refuse(&mut other, "do not belong together");
    assert!(of_etcd.exists() && !inside(&other, "backend.1").exists(), "nothing is taken over");

    fs::write(&database, foreign).expect("it can be written");
    let (restored, said) = restore(&database);
    assert!(restored.client().get("key").await.is_none() && said.contains(WITHOUT_LOG), "{said}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_check_refuses_a_member_that_was_removed() {
    let mut member = start(&[]);
    let id = MemberId(member.client().status().await.header.expect("a header").member_id);
    member.stop();
    let backend = LmdbBackend::open(&inside(&member, "backend"), LmdbOptions::default()).expect("an intact database");
    let value = members::REMOVED.into();
    let operations = vec![Operation::Put { bucket: Bucket::MembersRemoved, key: members::key(id), value }];
    backend.commit(&CommitBatch { sequence: 1, operations }).expect("a working disk");
    drop(backend);
    check(&member).check(1, &["was removed from its cluster"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn check_and_start_warn_of_flags_that_describe_another_cluster() {
    const WARNING: &str = "the flags describe another cluster than the data";
    let mut member = start(&[]);
    member.stop();
    member.restart().expect("the server must start again");
    member.stop();
    assert!(!member.log().contains(WARNING));
    let three = format!("default={},b=http://{},c=http://{}", member.peer_url(), free_address(), free_address());
    let data = member.folder().file("data");
    let flags = ["--data-dir", &data, "--initial-advertise-peer-urls", member.peer_url(), "--initial-cluster", &three];
    Outcome::from(run(&tools::kvorum(), &[&["--check"], &flags[..]].concat())).check(0, &[WARNING]);
    member.set_initial_cluster(three, false);
    member.restart().expect("the server must start again");
    member.until_logged(WARNING).await;
}
