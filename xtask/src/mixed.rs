//! `cargo xtask mixed`: runs the tests with Kvorum and etcd members in one cluster, longer than CI does and with
//! any release of etcd. With `--minutes`, it runs only the test at full speed, as a release build. It only
//! sets the binaries and runs the tests.

use crate::cargo::clean_command;

const TESTS: &[&str] = &["mixed::", "refusals::", "corruption::", "hostile::"];

/// The test that runs for as long as `--minutes` says.
const FULL_SPEED: &str = "full_speed::";

/// The test that runs only with `--slow`: it waits five minutes for a checkpoint.
const SLOW: &str = "mixed::lease_checkpoints";

/// The number of operations without `--operations`.
const OPERATIONS: &str = "10000";

/// Runs with the arguments after the command's name.
pub fn run(arguments: &[&str]) -> Result<(), String> {
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let mut tests = clean_command(cargo);
    tests.args(["test", "--package", "kvorum-interop", "--test", "load"]);
    if arguments.contains(&"--minutes") {
        tests.args(["--release", "--"]);
    } else {
        tests.args(["--test", "suite", "--"]).args(TESTS);
    }
    // One test at a time: each runs a cluster of four or more members.
    tests.args([FULL_SPEED, "--nocapture", "--test-threads=1"]);
    if !arguments.contains(&"--slow") {
        tests.args(["--skip", SLOW]);
    }
    tests.env("KVORUM_MIXED_OPERATIONS", OPERATIONS);
    let mut rest = arguments.iter();
    while let Some(&argument) = rest.next() {
        let variable = match argument {
            "--etcd" => "KVORUM_TEST_ETCD",
            "--etcd36" => "KVORUM_TEST_ETCD_36",
            "--kvorum" => "KVORUM_TEST_SERVER",
            "--minutes" => "KVORUM_FULL_SPEED_SECONDS",
            "--operations" => "KVORUM_MIXED_OPERATIONS",
            "--slow" => continue,
            unknown => return Err(format!("mixed: unknown argument {unknown:?}")),
        };
        let value = rest.next().ok_or_else(|| format!("mixed: {argument} needs a value"))?;
        if argument == "--minutes" {
            let minutes: u64 = value.parse().map_err(|_| format!("mixed: {value:?} is not a number of minutes"))?;
            tests.env(variable, (60 * minutes).to_string());
        } else {
            tests.env(variable, value);
        }
    }
    match tests.status() {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => Err(format!("the tests: {status}")),
        Err(error) => Err(format!("cargo: {error}")),
    }
}
