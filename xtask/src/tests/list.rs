//! Builds the test programs and lists their tests. Each test is in exactly one [`Set`].

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde_json::Value;

use crate::cargo::{cargo, output, target_folder, workspace_root};

/// The packages whose tests are all in [`Set::Extended`]. For the basic set alone, their tests and programs are not
/// built. They must enable no feature of a library that the other packages leave out, or each set would have its own
/// build of that library.
const EXTENDED_PACKAGES: [&str; 5] =
    ["kvorum-bench", "kvorum-fuzzing", "kvorum-history", "kvorum-interop", "kvorum-sim"];

/// The test program of the simulator.
const SIMULATIONS: &str = "simulations";

/// The packages in which simulations spend their time. [`SIMULATIONS`] is built again with these optimized, which takes
/// less time than it saves. The profile `simulate` would also build all libraries again.
const SIMULATED_PACKAGES: [&str; 10] = [
    "kvorum-api",
    "kvorum-base",
    "kvorum-cluster",
    "kvorum-disk",
    "kvorum-history",
    "kvorum-node",
    "kvorum-replica",
    "kvorum-sim",
    "kvorum-start",
    "kvorum-store",
];

/// The tests that run a second time, with members that keep no values in memory.
const EMBEDDED_MEMBERS: &str = "kvorum-server/suite embed::";

/// With this variable, testkit fails a test that looks for an outside program or could be skipped.
const BASIC_VARIABLE: &str = "KVORUM_TEST_BASIC";

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Set {
    /// Tests that are short and need only Rust and a C compiler.
    Basic,
    /// Tests with `#[ignore]`, those of [`EXTENDED_PACKAGES`], the second run of [`EMBEDDED_MEMBERS`], and doc tests.
    Extended,
}

/// A test, and the command that runs it.
#[derive(Clone, Debug)]
pub struct Test {
    /// Package, target and path, as in `kvorum-store/suite readers::…`. A library's tests have no target.
    pub name: String,
    pub set: Set,
    pub program: PathBuf,
    pub arguments: Vec<String>,
    pub folder: PathBuf,
    pub variables: Vec<(String, OsString)>,
}

/// A test program that cargo has built.
struct Program {
    /// Package and target.
    name: String,
    is_extended: bool,
    path: PathBuf,
    package_folder: PathBuf,
}

/// Builds what these sets need, and returns their tests.
pub fn build(sets: &[Set]) -> Result<Vec<Test>, String> {
    let mut tests = Vec::new();
    for program in build_programs(sets)? {
        tests.extend(tests_of(&program)?);
    }
    let embedded = tests.iter().filter(|test| test.name.starts_with(EMBEDDED_MEMBERS));
    let second_runs: Vec<Test> = embedded.map(without_values).collect();
    if second_runs.is_empty() {
        return Err(format!("no test's name begins with {EMBEDDED_MEMBERS:?}"));
    }
    tests.extend(second_runs);
    tests.push(doc_tests());
    tests.retain(|test| sets.contains(&test.set));
    Ok(tests)
}

/// Lets the simulator's tests among these run in an optimized build. It keeps debug assertions and overflow checks.
pub fn optimize_simulations(tests: &mut [Test]) -> Result<(), String> {
    let beginning = format!("kvorum-sim/{SIMULATIONS} ");
    let mut simulations = tests.iter_mut().filter(|test| test.name.starts_with(&beginning)).peekable();
    if simulations.peek().is_none() {
        return Ok(());
    }

    let mut build = build_command();
    build.args(["--test", SIMULATIONS]);
    for package in SIMULATED_PACKAGES {
        build.arg(format!("--config=profile.test.package.{package}.opt-level=2"));
    }
    let optimized = programs_of(build)?.pop().ok_or("cargo built no program for the simulations")?;
    simulations.for_each(|test| test.program.clone_from(&optimized.path));
    Ok(())
}

fn build_programs(sets: &[Set]) -> Result<Vec<Program>, String> {
    let mut build = build_command();
    if !sets.contains(&Set::Extended) {
        // Without `--tests`, cargo builds the examples too.
        build.arg("--tests").args(EXTENDED_PACKAGES.map(|package| format!("--exclude={package}")));
    }
    programs_of(build)
}

/// With `--workspace`, libraries have the same features in every build, and are built once.
fn build_command() -> Command {
    cargo(&["test", "--workspace", "--no-run", "--message-format=json-render-diagnostics"])
}

fn programs_of(mut build: Command) -> Result<Vec<Program>, String> {
    let messages = output(build.stderr(Stdio::inherit())).map_err(|_| "the tests do not build".to_owned())?;
    let messages = messages.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let mut programs: Vec<Program> = messages.filter_map(|message| program(&message)).collect::<Result<_, _>>()?;
    programs.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(programs)
}

/// None if this message of cargo is not about a test program.
fn program(message: &Value) -> Option<Result<Program, String>> {
    let path = message["executable"].as_str().filter(|_| message["profile"]["test"] == true)?;
    Some(describe(path, message).ok_or_else(|| format!("cargo's message about {path} is incomplete: {message}")))
}

fn describe(path: &str, message: &Value) -> Option<Program> {
    let package = package_name(message["package_id"].as_str()?)?;
    let target = &message["target"];
    let name =
        if target["kind"][0] == "lib" { package.to_owned() } else { format!("{package}/{}", target["name"].as_str()?) };
    let package_folder = Path::new(message["manifest_path"].as_str()?).parent()?.to_owned();
    Some(Program { name, is_extended: EXTENDED_PACKAGES.contains(&package), path: path.into(), package_folder })
}

/// An id ends with `folder#name@version`, or with `name#version` if the folder has the package's name.
fn package_name(id: &str) -> Option<&str> {
    let (url, fragment) = id.rsplit_once('#')?;
    fragment.split_once('@').map(|(name, _)| name).or_else(|| url.rsplit('/').next())
}

fn tests_of(program: &Program) -> Result<Vec<Test>, String> {
    let ignored = test_paths(program, &["--ignored"])?;
    let variables = cargo_variables(program)?;
    let mut tests = Vec::new();
    for path in test_paths(program, &[])? {
        let set = if program.is_extended || ignored.contains(&path) { Set::Extended } else { Set::Basic };
        let mut variables = variables.clone();
        variables.extend((set == Set::Basic).then(|| (BASIC_VARIABLE.to_owned(), "1".into())));
        // With only one thread, the test's thread would not have the test's name.
        let arguments = ["--exact", &path, "--include-ignored", "--nocapture", "--test-threads=2"];
        tests.push(Test {
            name: format!("{} {path}", program.name),
            set,
            program: program.path.clone(),
            arguments: arguments.map(str::to_owned).into(),
            folder: program.package_folder.clone(),
            variables,
        });
    }
    Ok(tests)
}

fn test_paths(program: &Program, selection: &[&str]) -> Result<Vec<String>, String> {
    let list = output(Command::new(&program.path).args(["--list", "--format=terse"]).args(selection))?;
    Ok(list.lines().filter_map(|line| line.strip_suffix(": test")).map(str::to_owned).collect())
}

/// What `cargo test` would set. It names the programs only to the tests of their own packages.
fn cargo_variables(program: &Program) -> Result<Vec<(String, OsString)>, String> {
    let built = target_folder()?.join("debug");
    let mut variables = vec![
        ("CARGO".to_owned(), env!("CARGO").into()),
        ("CARGO_MANIFEST_DIR".to_owned(), program.package_folder.clone().into()),
    ];
    for name in ["kvorum", "kvorumctl", "kvorumutl"] {
        variables.push((format!("CARGO_BIN_EXE_{name}"), built.join(name).into()));
    }
    Ok(variables)
}

fn without_values(test: &Test) -> Test {
    let mut second = Test { name: format!("{} (no values in memory)", test.name), set: Set::Extended, ..test.clone() };
    second.variables.push(("KVORUM_TEST_VALUE_BUDGET".to_owned(), "0".into()));
    second
}

/// All doc tests count as one, because rustdoc compiles them when they run.
fn doc_tests() -> Test {
    Test {
        name: "doc tests".to_owned(),
        set: Set::Extended,
        program: env!("CARGO").into(),
        arguments: ["test", "--workspace", "--doc", "--no-fail-fast"].map(str::to_owned).into(),
        folder: workspace_root(),
        variables: Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_forms_of_a_package_id_are_read() {
        assert_eq!(package_name("path+file:///kvorum/crates/store#kvorum-store@0.1.0"), Some("kvorum-store"));
        assert_eq!(package_name("path+file:///kvorum/xtask#0.1.0"), Some("xtask"));
    }

    #[test]
    fn testkit_reads_the_variable_of_basic_tests() {
        assert_eq!(BASIC_VARIABLE, kvorum_testkit::tools::BASIC);
    }
}
