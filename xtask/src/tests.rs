//! `cargo xtask test`: all tests, each once. With cargo-nextest, tests of different crates run together, as
//! `.config/nextest.toml` says: while some wait for elections and disks, others compute. Without it, `cargo test` runs them.

use std::process::Command;

use crate::cargo::{cargo, has_subcommand, output, succeed, target_folder, workspace_root};

/// Runs the tests whose names contain one of the filters, or all without filters.
pub fn run(filters: &[&str]) -> Result<(), String> {
    let programs = target_folder()?.join("debug");
    // nextest hides what a test that passes has printed, so skipped tests are listed in a file.
    let skipped = programs.join(format!("skipped-tests-{}", std::process::id()));
    let has_nextest = has_subcommand("nextest");
    let tests = |targets: &[&str]| {
        let mut command = if has_nextest { nextest() } else { cargo(&["test", "--no-fail-fast"]) };
        command.arg("--workspace").args(targets).envs(has_nextest.then_some(("KVORUM_TEST_SKIPPED", &skipped)));
        // Cargo has built the programs with the tests, but tells only the tests of their own packages.
        let variable = |name| (format!("CARGO_BIN_EXE_{name}"), programs.join(name));
        command.envs(["kvorum", "kvorumctl", "kvorumutl"].map(variable));
        command
    };
    let mut result = succeed(tests(&["--tests", "--"]).args(filters));
    if filters.is_empty() {
        // The tests of embedded members again, with members that keep no values in memory.
        let without_values = succeed(tests(&["--test", "suite", "--", "embed::"]).env("KVORUM_TEST_VALUE_BUDGET", "0"));
        result = result.and(without_values).and(succeed(&mut cargo(&["test", "--workspace", "--doc", "--quiet"])));
    }
    if let Ok(lines) = std::fs::read_to_string(&skipped) {
        print!("{lines}");
        std::fs::remove_file(&skipped).map_err(|error| format!("{}: {error}", skipped.display()))?;
    }
    result
}

/// nextest says nothing if a filter matches no test, so a renamed test would lose its place in the schedule.
pub fn check_schedule() -> Result<(), String> {
    let path = workspace_root().join(".config/nextest.toml");
    let schedule = std::fs::read_to_string(&path).map_err(|error| format!("{}: {error}", path.display()))?;
    let filters = schedule.split("test(").skip(1).filter_map(|rest| rest.split(')').next());
    filters.flat_map(|filter| filter.trim_matches(['/', '^']).split_terminator("::")).try_for_each(|name| {
        let mut search = Command::new("grep");
        search.current_dir(workspace_root()).args([
            "-rqE",
            "--include=*.rs",
            &format!("(mod|fn) {name}"),
            "tests/interop",
        ]);
        output(&mut search).map(drop).map_err(|_| format!("no test or module is called {name}"))
    })
}

fn nextest() -> Command {
    // Most tests wait more than they compute.
    let threads = 2 * std::thread::available_parallelism().map_or(1, usize::from) + 1;
    cargo(&["nextest", "run", "--run-ignored=all", &format!("--test-threads={threads}")])
}
