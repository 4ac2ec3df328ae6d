//! `cargo xtask test`: all tests, like `cargo test --workspace`, but each in its own process, so that tests of different
//! crates run together: while some wait for elections and disks, others compute.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::Instant;

use crate::codegen::workspace_root;
use crate::compare::succeed;

/// Tests that need the whole machine, by parts of their names: they saturate it, compare times, or expect a diagnosis that
/// other load would change. They run last.
const ALONE: &[&str] = &["load full_speed::", "load why::", "refusals::refusals_match_etcd", "book::every_command"];

/// Tests of clusters under load, and the slots that each takes; any other test takes one.
const UNDER_LOAD: &str = "interop/load ";
const SLOTS_UNDER_LOAD: usize = 3;

/// Long tests start first, so that none is left over at the end. Those with one thread go well with a cluster under load.
const FIRST: &[&str] = &["mixed::lease_checkpoints", UNDER_LOAD, "sim/", "differential::", "walks::", "interop/suite "];

/// These tests run a second time, with this variable set to 0: then members keep no values in memory.
const EMBEDDED: &str = "server/suite embed::";
const VALUE_BUDGET: &str = "KVORUM_TEST_VALUE_BUDGET";

/// One test function.
#[derive(Clone)]
struct Test<'a> {
    program: &'a Program,
    function: String,
    is_without_values: bool,
}

/// A test program and the folder of its package.
struct Program {
    path: PathBuf,
    package: PathBuf,
}

/// A program that is no test: the variable that names it, as cargo sets it for tests of the same package, and its path. Without
/// it, tests would build the program again.
type Binary = (String, PathBuf);

/// Runs the tests whose names contain one of the filters, or all without filters. Each runs once: a test that fails only
/// sometimes has found a race, in the server or in itself.
pub fn run(filters: &[&str]) -> Result<(), String> {
    let (programs, binaries) = build()?;
    let mut tests = programs.iter().map(Program::tests).collect::<Result<Vec<_>, _>>()?.concat();
    tests.sort_by_cached_key(|test| test.position_in(FIRST).unwrap_or(usize::MAX));
    if let Some(part) =
        [ALONE, FIRST, &[EMBEDDED]].concat().into_iter().find(|part| !tests.iter().any(|test| test.is(part)))
    {
        return Err(format!("{} expects tests with {part:?} in their names, but there are none", file!()));
    }
    if let Some(filter) = filters.iter().find(|filter| !tests.iter().any(|test| test.is(filter))) {
        return Err(format!("no test has {filter:?} in its name"));
    }
    tests.retain(|test| filters.is_empty() || test.position_in(filters).is_some());
    let count = tests.len();
    println!("running {count} tests");
    let (mut alone, together): (Vec<_>, _) = tests.into_iter().partition(|test| test.position_in(ALONE).is_some());
    let mut failed = run_together(together, &binaries);
    alone.retain(|test| !test.run(&binaries));
    failed.append(&mut alone);
    if !failed.is_empty() {
        let failed: Vec<String> = failed.iter().map(Test::name).collect();
        return Err(format!("these tests failed: {}", failed.join(", ")));
    }
    println!("test result: ok. {count} passed; 0 failed");
    if !filters.is_empty() {
        return Ok(());
    }
    succeed(Command::new(env!("CARGO")).args(["test", "--workspace", "--doc", "--quiet"]))
}

/// Whenever slots are free, starts the first test that fits. Returns those that failed.
fn run_together<'a>(mut waiting: Vec<Test<'a>>, binaries: &[Binary]) -> Vec<Test<'a>> {
    let slots = 2 * std::thread::available_parallelism().map_or(1, usize::from) + 1;
    let (mut free, mut failed) = (slots, Vec::new());
    let (sender, ended) = mpsc::channel();
    std::thread::scope(|scope| {
        while free < slots || !waiting.is_empty() {
            if free > 0
                && let Some(position) = waiting.iter().position(|test| test.slots() <= free)
            {
                let (test, sender) = (waiting.remove(position), sender.clone());
                free -= test.slots();
                scope.spawn(move || {
                    sender.send((std::panic::catch_unwind(|| test.run(binaries)).unwrap_or(false), test))
                });
            } else {
                let (has_passed, test) = ended.recv().expect("a test is running");
                free += test.slots();
                failed.extend((!has_passed).then_some(test));
            }
        }
    });
    failed
}

/// Builds all test programs, and the workspace's other programs, which many tests start.
fn build() -> Result<(Vec<Program>, Vec<Binary>), String> {
    let arguments = ["test", "--workspace", "--no-run", "--message-format=json-render-diagnostics"];
    let built =
        Command::new(env!("CARGO")).args(arguments).current_dir(workspace_root()).stderr(Stdio::inherit()).output();
    let built = built.map_err(|error| format!("cargo: {error}"))?;
    if !built.status.success() {
        return Err("the tests do not build".to_owned());
    }
    let messages = serde_json::Deserializer::from_slice(&built.stdout).into_iter::<serde_json::Value>();
    let (mut programs, mut binaries) = (Vec::new(), Vec::new());
    for message in messages.flatten() {
        let (Some(path), Some(manifest)) = (message["executable"].as_str(), message["manifest_path"].as_str()) else {
            continue;
        };
        if message["profile"]["test"] == true {
            let package = Path::new(manifest).parent().unwrap_or(Path::new("")).to_path_buf();
            programs.push(Program { path: path.into(), package });
        } else if message["target"]["kind"][0] == "bin" {
            let name = message["target"]["name"].as_str().unwrap_or_default();
            binaries.push((format!("CARGO_BIN_EXE_{name}"), path.into()));
        }
    }
    Ok((programs, binaries))
}

impl Program {
    /// The name without cargo's suffix.
    fn name(&self) -> &str {
        let name = self.path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        name.rsplit_once('-').map_or(name, |(name, _)| name)
    }

    fn tests(&self) -> Result<Vec<Test<'_>>, String> {
        let listed = Command::new(&self.path).arg("--list").output().ok().filter(|output| output.status.success());
        let listed = listed.ok_or_else(|| format!("{} does not list its tests", self.path.display()))?;
        let mut tests = Vec::new();
        for function in String::from_utf8_lossy(&listed.stdout).lines().filter_map(|line| line.strip_suffix(": test")) {
            let test = Test { program: self, function: function.to_owned(), is_without_values: false };
            if test.is(EMBEDDED) {
                tests.push(Test { is_without_values: true, ..test.clone() });
            }
            tests.push(test);
        }
        Ok(tests)
    }
}

impl Test<'_> {
    /// Like `interop/suite mixed::etcd_joins_kvorum`.
    fn name(&self) -> String {
        let package = self.program.package.strip_prefix(workspace_root()).unwrap_or(&self.program.package);
        let variant = if self.is_without_values { format!(" with {VALUE_BUDGET}=0") } else { String::new() };
        format!("{}/{} {}{variant}", package.display(), self.program.name(), self.function)
    }

    fn is(&self, part: &str) -> bool {
        self.name().contains(part)
    }

    fn position_in(&self, parts: &[&str]) -> Option<usize> {
        parts.iter().position(|part| self.is(part))
    }

    fn slots(&self) -> usize {
        if self.is(UNDER_LOAD) { SLOTS_UNDER_LOAD } else { 1 }
    }

    /// Prints the result, and after a failure the output. Returns whether the test passed.
    fn run(&self, binaries: &[Binary]) -> bool {
        let began = Instant::now();
        let output = Command::new(&self.program.path)
            .args(["--include-ignored", "--exact", &self.function])
            // As cargo does.
            .current_dir(&self.program.package)
            .env("CARGO_MANIFEST_DIR", &self.program.package)
            .envs(binaries.iter().cloned())
            .envs(self.is_without_values.then_some((VALUE_BUDGET, "0")))
            .output();
        let (has_passed, text) = match output {
            // It says what was skipped.
            Ok(output) if output.status.success() => (true, output.stderr),
            Ok(output) => (false, [output.stdout, output.stderr].concat()),
            Err(error) => (false, format!("{error}\n").into_bytes()),
        };
        let (result, seconds) = (if has_passed { "ok" } else { "FAILED" }, began.elapsed().as_secs());
        println!("{}test {} ({seconds} s) ... {result}", String::from_utf8_lossy(&text), self.name());
        has_passed
    }
}
