//! Disks that are full, fail or corrupt data, seen from outside. The member stops with a log line that names file and
//! cause, or does not start. It loses no acknowledged write, and starts again when the fault is gone.
//! `shim/forgetful_disk.c` injects the faults; in half of the cases the machine crashes with the process.

use std::fs;
use std::path::{Path, PathBuf};

use kvorum_interop::disk::{Calls, Fault, Strike};
use kvorum_interop::machine::{Machine, Programs};
use kvorum_interop::random::Random;

/// Flags with which commits, snapshots, new log segments and purges happen all the time.
const ARGUMENTS: [&str; 5] = [
    "--backend-batch-interval=10ms",
    "--snapshot-count=50",
    "--max-wals=2",
    "--max-snapshots=2",
    "--wal-segment-bytes=20000",
];

/// Flags with which the log is purged, between two snapshots, of everything that the first one needs.
const RARE_SNAPSHOTS: [&str; 5] = [
    "--backend-batch-interval=10ms",
    "--snapshot-count=600",
    "--max-wals=2",
    "--max-snapshots=2",
    "--wal-segment-bytes=20000",
];

/// Linux errno values and their messages.
const NO_SPACE: (i32, &str) = (28, "No space left on device");
const INPUT_OUTPUT: (i32, &str) = (5, "Input/output error");

/// Acknowledged writes before the fault may occur.
const ACKNOWLEDGEMENTS: usize = 60;

/// A machine with data, whose server was killed.
async fn used_machine(programs: &Programs, seed: u64) -> Machine {
    let mut machine = Machine::prepare(programs, &ARGUMENTS, Random::new(seed));
    machine.start(None).expect("the server must start");
    machine.work(ACKNOWLEDGEMENTS).await;
    machine
}

/// The last fatal line in the member's log, which must contain `message`.
fn fatal(machine: &Machine, message: &str) -> String {
    let log = machine.member.log();
    let line = log.lines().rev().find(|line| line.contains(r#""level":"fatal""#));
    let line = line.unwrap_or_else(|| panic!("no fatal line"));
    assert!(line.contains(message), "{message}: {line}");
    line.to_owned()
}

/// Injects the fault at each of these calls in turn and checks the member's reaction and recovery.
async fn check_faults(calls: Calls, path: &str, strike: Strike, file: &str, cause: &str, numbers: &[u64]) {
    let Some(programs) = Programs::find() else { return };
    for &number in numbers {
        let mut machine = used_machine(&programs, number).await;
        machine.start(None).expect("the server must start");
        machine.check().await.expect("nothing is lost");
        machine.member.kill();
        let fault = Fault { calls, path: path.to_owned(), number, strike };
        let line = match machine.start(Some(&fault)) {
            Err(error) => {
                assert!(error.contains("exit status: 1"), "{error}");
                // The first commit may fail after the start, but before the member has answered a client.
                let log = machine.member.log();
                let has_started = log.rfind("now serving") > log.rfind("starting an etcd server");
                fatal(&machine, if has_started { "the member stopped" } else { "failed to start" })
            }
            Ok(()) => {
                let work = machine.expected.work(machine.member.url(), &mut machine.random, usize::MAX);
                work.wait_for_acknowledgements().await;
                let code = machine.member.wait().unwrap_or_else(|error| panic!("{fault:?}: {error}"));
                assert_eq!(code, Some(1), "{fault:?}");
                work.end().await;
                fatal(&machine, "the member stopped")
            }
        };
        assert!(line.contains(file) && line.contains(cause), "{fault:?}: {line}");
        if machine.random.chance(50) {
            machine.crash();
        }
        machine.start(None).unwrap_or_else(|error| panic!("after {fault:?}: {error}"));
        machine.check().await.unwrap_or_else(|error| panic!("after {fault:?}: {error}"));
        // Writes acknowledged after the recovery must survive as well.
        machine.work(ACKNOWLEDGEMENTS).await;
        machine.crash();
        machine.start(None).unwrap_or_else(|error| panic!("long after {fault:?}: {error}"));
        machine.check().await.unwrap_or_else(|error| panic!("long after {fault:?}: {error}"));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_full_disk_under_the_log_stops_the_member() {
    let (errno, cause) = NO_SPACE;
    check_faults(Calls::Write, "/wal/", Strike::From(errno), "/wal/", cause, &[1, 2, 3, 10, 31, 57, 112]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_failing_sync_of_the_log_stops_the_member() {
    let (errno, cause) = INPUT_OUTPUT;
    // The first sync happens when the log is opened. If it fails, the member cannot tell what to truncate, so only the
    // error remains.
    check_faults(Calls::Sync, "/wal/", Strike::Once(errno), "/wal/", cause, &[2, 3, 4, 9, 30, 56, 101]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_full_disk_under_the_backend_stops_the_member() {
    // LMDB reports a partial write as an input/output error; the log line adds how much space is free.
    check_faults(Calls::Write, "data.mdb", Strike::From(NO_SPACE.0), "data.mdb", "the disk has", &[4, 9, 13]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_failing_backend_stops_the_member() {
    let (errno, cause) = INPUT_OUTPUT;
    check_faults(Calls::Write, "data.mdb", Strike::Once(errno), "data.mdb", cause, &[1, 2, 3, 4, 8]).await;
    check_faults(Calls::Sync, "data.mdb", Strike::Once(errno), "data.mdb", cause, &[1, 2, 5]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_full_disk_under_snapshots_stops_the_member() {
    let (errno, cause) = NO_SPACE;
    check_faults(Calls::Write, ".snap", Strike::From(errno), ".snap", cause, &[1, 2, 3, 4]).await;
}

fn newest(machine: &Machine, folder: &str, suffix: &str) -> PathBuf {
    let folder = machine.member.folder().join("data/member").join(folder);
    let files = fs::read_dir(folder).expect("a folder can be read").map(|entry| entry.expect("an entry").path());
    let newest = files.filter(|path| path.to_string_lossy().ends_with(suffix)).max();
    newest.expect("there is such a file")
}

fn flip_bit(path: &Path, offset: usize) {
    let mut contents = fs::read(path).expect("a file can be read");
    contents[offset] ^= 1;
    fs::write(path, contents).expect("a file can be written");
}

/// The position after the last byte that is not zero.
fn end_of(contents: &[u8]) -> usize {
    contents.iter().rposition(|&byte| byte != 0).map_or(0, |last| last + 1)
}

/// After the last acknowledged write, the log contains only raft's state, of which the last record is not needed.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_torn_tail_is_repaired() {
    let Some(programs) = Programs::find() else { return };
    for bytes_torn in [1, 8, 15] {
        let mut machine = used_machine(&programs, bytes_torn).await;
        machine.start(None).expect("the server must start");
        machine.check().await.expect("nothing is lost");
        machine.member.stop();
        let path = newest(&machine, "wal", ".wal");
        let mut contents = fs::read(&path).expect("a file can be read");
        contents.truncate(end_of(&contents) - bytes_torn as usize);
        fs::write(&path, contents).expect("a file can be written");
        machine.start(None).unwrap_or_else(|error| panic!("{bytes_torn} bytes cut off: {error}"));
        assert!(machine.member.log().contains("repaired a torn tail"));
        machine.check().await.expect("nothing is lost");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_flipped_bit_in_the_log_prevents_a_start_until_it_is_repaired() {
    let Some(programs) = Programs::find() else { return };
    for part in 1..8 {
        let mut machine = used_machine(&programs, part).await;
        let path = newest(&machine, "wal", ".wal");
        let offset = end_of(&fs::read(&path).expect("a file can be read")) * part as usize / 8;
        flip_bit(&path, offset);
        let error = machine.start(None).expect_err("a damaged log must not be used");
        assert!(error.contains("exit status: 1"), "{error}");
        let line = fatal(&machine, "failed to start");
        assert!(line.contains(&*path.to_string_lossy()) && line.contains("at position: "), "{line}");
        let position: String = line
            .split("at position: ")
            .nth(1)
            .into_iter()
            .flat_map(str::chars)
            .take_while(char::is_ascii_digit)
            .collect();
        assert!(
            position.parse::<usize>().is_ok_and(|position| position <= offset && offset < position + 4096),
            "{line}"
        );
        flip_bit(&path, offset);
        machine.start(None).expect("the server must start");
        machine.check().await.expect("nothing is lost");
    }
}

/// A damaged newest snapshot file is renamed and ignored. Log and backend contain the same data, even if the log no
/// longer reaches back to the previous snapshot.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_flipped_bit_in_a_snapshot_file_loses_nothing() {
    let Some(programs) = Programs::find() else { return };
    for (arguments, acknowledgements) in [(ARGUMENTS, 240), (RARE_SNAPSHOTS, 1600)] {
        for part in 0..4 {
            let mut machine = Machine::prepare(&programs, &arguments, Random::new(part));
            machine.start(None).expect("the server must start");
            machine.work(acknowledgements).await;
            let path = newest(&machine, "snap", ".snap");
            let length = fs::read(&path).expect("a file can be read").len();
            flip_bit(&path, length * part as usize / 4);
            machine.start(None).unwrap_or_else(|error| panic!("{arguments:?}, part {part}: {error}"));
            assert!(path.with_extension("snap.broken").exists(), "{} was renamed", path.display());
            machine.check().await.unwrap_or_else(|error| panic!("part {part}: {error}"));
        }
    }
}
