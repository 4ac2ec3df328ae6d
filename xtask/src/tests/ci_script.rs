//! Runs a copy of `.ci/run` in which every program is a stand-in, to check that no failure can pass unnoticed.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::process::Command;

use kvorum_testkit::{Folder, tools};

use crate::cargo::workspace_root;

const PROGRAMS: [&str; 9] = [
    "bin/actionlint",
    "bin/cargo",
    "bin/chrt",
    ".ci/install",
    ".ci/lint-scripts",
    "target/debug/interop-release",
    "target/debug/kvorum-bench",
    "target/debug/xtask",
    "tests/clients/python/run",
];

/// Records its call, and fails if the call begins with `$FAILING`. As the test runner, it fails the part `$FAILING`.
const STAND_IN: &str = r#"#!/bin/sh
echo "${0##*/} $*" >>calls
case "${0##*/} $*" in "$FAILING"*) exit 1 ;; esac
status=0
for word; do
    case $flag in
    --results) file=$word ;;
    --part) if [ "$word" = "$FAILING" ]; then status=1; echo "$word 1 1 1"; else echo "$word 1 0 1"; fi >>"$file" ;;
    esac
    flag=$word
done
exit $status
"#;

struct Run {
    code: Option<i32>,
    output: String,
    calls: String,
}

impl Run {
    /// The names in the rows of the last table that have this result.
    fn rows(&self, result: &str) -> Vec<&str> {
        let table = self.output.rsplit("\n== ").next().expect("a table");
        let rows = table.lines().filter(|row| row.contains(&format!("  {result}")));
        rows.filter_map(|row| row.split(' ').next()).collect()
    }
}

fn run(arguments: &[&str], failing: &str) -> Run {
    let root = Folder::new();
    let stand_in = root.join("stand-in");
    fs::write(&stand_in, STAND_IN).expect("the folder is writable");
    fs::set_permissions(&stand_in, fs::Permissions::from_mode(0o755)).expect("the file is ours");
    for program in PROGRAMS.map(|program| root.join(program)) {
        fs::create_dir_all(program.parent().expect("a folder")).expect("the folder is writable");
        symlink(&stand_in, program).expect("the folder is writable");
    }
    for file in [".ci/run", ".ci/parts"] {
        fs::copy(workspace_root().join(file), root.join(file)).expect("the file is committed");
    }

    let path = format!("{}:{}", root.file("bin"), std::env::var("PATH").expect("PATH is set"));
    let mut script = Command::new("bash");
    script.arg(root.join(".ci/run")).args(arguments).env_clear().env("PATH", path).env("FAILING", failing);
    let ended = script.output().expect("bash runs");
    let output = String::from_utf8_lossy(&ended.stdout).into_owned();
    println!("{arguments:?}, {failing} fails:\n{output}{}", String::from_utf8_lossy(&ended.stderr));
    Run { code: ended.status.code(), output, calls: fs::read_to_string(root.join("calls")).unwrap_or_default() }
}

#[test]
#[ignore = "needs bash"]
fn the_full_level_has_every_part_and_begins_with_the_quick_level() {
    let Some(_bash) = tools::or_skip(tools::program("bash")) else { return };
    let quick = run(&[], "nothing");
    let mut full = run(&["--full"], "nothing");
    assert_eq!((quick.code, full.code), (Some(0), Some(0)));
    assert!(run(&["--list"], "nothing").output.lines().all(|part| full.rows("ok").contains(&part)));
    assert!(!quick.calls.contains("interop-release") && !quick.calls.contains("kubernetes"));

    full.output.truncate(full.output.rfind("\n== (install)\n").expect("the other parts install more"));
    let [mut alone, mut first] = [quick.rows("ok"), full.rows("ok")];
    alone.sort();
    first.sort();
    assert_eq!(alone, first);
}

#[test]
#[ignore = "needs bash"]
fn a_failure_fails_the_run_and_stops_no_other_part() {
    let Some(_bash) = tools::or_skip(tools::program("bash")) else { return };
    for (failing, row) in [
        ("xtask lint", "lint"),
        ("actionlint", "scripts"),
        ("kvorum-bench costs", "costs"),
        ("faults", "faults"),
        ("xtask test --alone", "core"),
        ("interop-release", "(releases)"),
    ] {
        let run = run(&["--full"], failing);
        assert_eq!(run.code, Some(1));
        assert!(run.rows("FAILED").contains(&row) && run.rows("NOT RUN").is_empty());
    }
}

#[test]
#[ignore = "needs bash"]
fn named_parts_get_only_what_they_need() {
    let Some(_bash) = tools::or_skip(tools::program("bash")) else { return };
    let calls = run(&["platforms"], "nothing").calls;
    assert!(calls.contains("/installed cross-rust\nchrt ") && calls.ends_with("\ncargo xtask platforms\n"), "{calls}");

    let unbuilt = run(&["lint", "core"], "cargo build");
    assert_eq!((unbuilt.code, unbuilt.rows("NOT RUN")), (Some(1), vec!["core"]));

    let unknown = run(&["lint", "unknown"], "nothing");
    assert_eq!((unknown.code, &*unknown.calls), (Some(2), ""));
}

#[test]
#[ignore = "needs bash"]
fn conformance_waits_for_the_builds_in_the_background() {
    let Some(_bash) = tools::or_skip(tools::program("bash")) else { return };
    let output = run(&["conformance", "platforms", "upgrades"], "nothing").output;
    let (_, afterwards) = output.split_once("== (wait-for-idle):").expect("the script waits for its background job");
    assert!(afterwards.contains("\n== conformance\n"));
}
