//! Power loss at one step after another of each operation that creates a data directory: restoring a snapshot,
//! exporting data for etcd, and starting on etcd's data. All writes that were not synced are lost. The directory must
//! then be missing, unchanged or complete, and repeating the operation must succeed.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use crate::support::{State, fill, kvorumutl, run, save, state, succeed, text};
use kvorum_interop::disk::{Calls, Fault, ForgetfulDisk, Forgetting, Strike, forgetful_disk, tree};
use kvorum_interop::random::Random;
use kvorum_testkit::process::Member;
use kvorum_testkit::{Folder, tools};

/// An operation has hundreds of steps, most of which write pages. A crash is tested at each of the first steps, then at
/// ever larger distances.
const FIRST_STEPS: u64 = 12;
const STEP_GROWTH_DIVISOR: u64 = 4;

/// The steps at which a start on etcd's data is tested. They are few, because each test also needs a complete start.
const START_STEPS: [u64; 9] = [1, 2, 4, 6, 8, 11, 14, 17, 20];

fn fault(path: &str, number: u64) -> Fault {
    let strike = if number.is_multiple_of(2) { Strike::KillBefore } else { Strike::KillAfter };
    Fault { calls: Calls::Any, path: path.to_owned(), number, strike }
}

/// Runs kvorumutl in an empty folder and crashes it at one step after another, until it finishes before that step.
/// `arguments` gets the folder; `check` examines it after each run. Returns the number of crashes.
fn crash_at_each_step(library: &Path, arguments: impl Fn(&Path) -> Vec<String>, check: impl Fn(&Path)) -> usize {
    let mut number = 1;
    let mut crashes = 0;
    loop {
        let folder = Folder::new();
        let watched = folder.path().join("watched");
        std::fs::create_dir(&watched).expect("a folder");
        let disk = ForgetfulDisk::new(library, &watched).expect("a folder for the undo records");
        disk.arm(true).expect("a file can be created");
        let mut command = kvorum_testkit::command::kvorumutl();
        command.args(arguments(&watched)).envs(disk.environment(None, Some(&fault("watched", number))));
        let output = command.output().expect("the tool runs");
        disk.crash(Forgetting::Everything, &mut Random::new(number)).expect("unsynced writes can be undone");
        let is_finished = output.status.success();
        assert!(is_finished || output.status.code().is_none(), "step {number}: {output:?}");
        check(&watched);
        if is_finished {
            return crashes;
        }
        crashes += 1;
        number += if number < FIRST_STEPS { 1 } else { number / STEP_GROWTH_DIVISOR };
    }
}

/// Exports a data directory for etcd and reads the files, which are equal for equal contents.
fn export_files(data: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let folder = Folder::new();
    let target = folder.path().join("etcd");
    succeed(kvorumutl(), &["export", "--data-dir", text(data), "--to", text(&target)]);
    tree(&target).expect("the folder can be read")
}

/// A stopped member with data of all kinds, its state, and a snapshot of it.
async fn stopped_member(server: &Path) -> (Member, State, PathBuf) {
    let mut member = Member::start(server, &["--snapshot-count=100"]).expect("the server must start");
    fill(&member).await;
    let expected = state(&member).await;
    let file = member.folder().join("saved.db");
    save(&member, &file).await;
    member.stop();
    (member, expected, file)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "long"]
async fn restore_and_export_are_complete_or_missing() {
    let server = tools::server_under_test();
    let Some(library) = tools::or_skip(forgetful_disk()) else { return };
    let (member, _, file) = stopped_member(&server).await;
    let folder = Folder::new();
    let reference = folder.path().join("whole");
    let restore =
        |target: &Path| ["snapshot", "restore", text(&file), "--data-dir", text(target)].map(str::to_owned).to_vec();
    let succeed_with = |arguments: Vec<String>| {
        succeed(kvorumutl(), &arguments.iter().map(String::as_str).collect::<Vec<_>>());
    };
    succeed_with(restore(&reference));
    let expected = export_files(&reference);
    let check = |watched: &Path| {
        let data = watched.join("data");
        if !data.exists() {
            succeed_with(restore(&data));
        }
        assert!(export_files(&data) == expected, "the restored data must be complete");
        assert_eq!(std::fs::read_dir(watched).expect("a folder").count(), 1, "no other file may remain");
    };
    let crashes = crash_at_each_step(&library, |watched| restore(&watched.join("data")), check);
    println!("a restore was stopped at {crashes} steps");
    assert!(crashes > 15, "{crashes} steps");

    let data = member.folder().join("data");
    let before = tree(&data).expect("the folder can be read");
    let expected = export_files(&data);
    let export =
        |target: &Path| ["export", "--data-dir", text(&data), "--to", text(target)].map(str::to_owned).to_vec();
    let check = |watched: &Path| {
        let target = watched.join("etcd");
        if !target.exists() {
            succeed_with(export(&target));
        }
        assert!(tree(&target).expect("the folder can be read") == expected, "the exported data must be complete");
        assert_eq!(std::fs::read_dir(watched).expect("a folder").count(), 1, "no other file may remain");
    };
    let crashes = crash_at_each_step(&library, |watched| export(&watched.join("etcd")), check);
    println!("an export was stopped at {crashes} steps");
    assert!(crashes > 15, "{crashes} steps");
    assert!(tree(&data).expect("the folder can be read") == before, "the export must not change its source");
}

/// Tests in `disk` cover each step of the conversion. This one crashes a real server that starts on etcd's data.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "long"]
async fn crashed_start_on_etcds_data_can_be_repeated() {
    let server = tools::server_under_test();
    let Some(library) = tools::or_skip(forgetful_disk()) else { return };
    let (member, expected, _) = stopped_member(&server).await;
    let etcd = member.folder().join("etcd");
    succeed(kvorumutl(), &["export", "--data-dir", text(&member.folder().join("data")), "--to", text(&etcd)]);
    let mut stopped = 0;
    for number in START_STEPS {
        let mut new_member = Member::prepare(&server, &["--snapshot-count=100"]);
        let data = new_member.folder().join("data");
        let copied = run(Path::new("cp"), &["-r", text(&etcd), text(&data)]);
        assert!(copied.status.success(), "{copied:?}");
        let disk = ForgetfulDisk::new(&library, new_member.folder()).expect("a folder for the undo records");
        disk.arm(true).expect("a file can be created");
        new_member.set_environment(disk.environment(None, Some(&fault("data/member", number))));
        if new_member.restart().is_err() {
            stopped += 1;
        } else {
            new_member.kill();
        }
        disk.crash(Forgetting::Everything, &mut Random::new(number)).expect("unsynced writes can be undone");
        new_member.set_environment(Vec::new());
        new_member.restart().unwrap_or_else(|error| panic!("after step {number}: {error}"));
        assert_eq!(state(&new_member).await, expected, "after step {number}");
        assert!(!data.join("member/snap/db").exists(), "the data must be converted");
    }
    println!("{stopped} starts were stopped");
    assert!(stopped > START_STEPS.len() / 2, "{stopped} starts were stopped");
}
