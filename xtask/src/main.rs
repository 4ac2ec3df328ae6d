//! `cargo xtask`: what developers and CI run. Checks never write. `codegen`, `costs --write`, `measure` and `pictures`
//! update committed files; `compare` and `dist` write below the target folder.

mod book;
mod cargo;
mod check;
mod circles;
#[cfg(feature = "codegen")]
mod codegen;
mod compare;
mod compare_clients;
#[cfg(feature = "conformance")]
mod conformance;
#[cfg(feature = "codegen")]
mod descriptors;
mod dist;
mod harness;
mod installation;
#[cfg(test)]
mod lint_tests;
mod map;
mod metrics;
mod mixed;
mod packages;
mod pictures;
mod platforms;
mod readme;
mod sources;
mod tests;
mod width;

use std::process::ExitCode;

const USAGE: &str = "usage: cargo xtask <command>

commands:
  availability [--seed S] [--rounds N] [--runs N] [--jobs N] [--list] [--programs FOLDER] [--before FOLDER]
               [--etcd FOLDER] [--failures N]
                   let the same events happen to etcd, the last release and this build, and name those that
                   cost the clients of this build more
  book             check the book's contents, links and translations alone
  check            lint, then test --all
  codegen          regenerate crates/api/src/generated from crates/api/proto, and the book's lists of flags,
                   commands, metrics and causes
  codegen --check  fail if the generated files are stale
  compare --etcd PATH [--kvorum PATH] [--only CASE,...] [--seconds N] [--runs N] [--keys N] [--markdown]
                   compare the speed of a release build (or the binary given) with etcd's; takes minutes
  compare --etcd PATH (--profile cloud|distant | --sync-ms N) [the same options]
                   the same on slow disks and networks; by default with a steady load at each of three members
  compare --etcd PATH --search N [--seed S] [--kvorum PATH] [--keys N]
                   try N random combinations of data and requests, and print those that cost too much
  compare --etcd PATH --width [--seed S] [--only PART,...] [--kvorum PATH]
                   compare the CPU time of each feature with etcd's at two sizes of input, worst ratio first
  compare (--before PATH | --with archive,audit,traces,console,scrub) [the same options]
                   measure what a change or a feature costs, with margins of error; use many short runs
  compare-clients --etcd PATH [--kvorum PATH] [--client NAME=PATH] [--only CASE,...] [--seconds N] [--runs N]
                  [--markdown]
                   compare the speed of our client with Go's clientv3 and the crate etcd-client, on etcd and Kvorum
  conformance [--programs FOLDER] [--jobs N] [NAME...]
                   run etcd's e2e tests, or those with one of these texts in their names, on this build or on
                   the programs of Kvorum or etcd in FOLDER
  costs [--kvorum PATH] [--only NAME,... | --write]
                   count the instructions of requests under valgrind, and compare them with tests/bench/costs.txt,
                   or rewrite that table
  dist [--arm64] [--profile NAME | --programs FOLDER]
                   make the packages of a release; the first build takes many minutes. See docs/packages.md
  faults [--profile cloud|distant] [--kvorum PATH] [--minutes N] [--seed S] [--members 3|5] [--round-seconds N]
         [--rounds N] [--why-percent N]
                   inject faults into clusters of real processes under load, and check what clients saw
  faults --damages N [--kvorum PATH] [--seed S] [--members 1|3]
                   damage the files of real members N times, and check that no client sees it
  lint             check generated code, map, book, both READMEs, pictures, dependencies (with cargo-deny),
                   format, the width of lines and lints
  measure --etcd PATH [--kvorum PATH --build NAME] [--only TABLE,...] [--scale N]
                   measure the tables of docs/performance.md and write them into it; takes half an hour
  migrate [--rounds N] [--calm-seconds N] [--in-place | --replace] [--etcd PATH] [--kvorum PATH]
                   move live clusters from etcd to Kvorum and back under load, and print the effect on clients
  mixed [--etcd PATH] [--etcd36 PATH] [--kvorum PATH] [--operations N] [--slow]
                   run the tests of mixed clusters of etcd and Kvorum with more operations (10,000)
  mixed --minutes N [--etcd PATH] [--kvorum PATH]
                   run such clusters at full speed for N minutes, while leaders are moved and killed
  package          build the published crates from their packages, with the oldest supported Rust; takes minutes
  pictures         redraw the book's pictures, and fill the READMEs' tables, from the measured figures
  platforms [--run]
                   check the types for Linux on arm64, macOS and Windows, or run tests for arm64 in an emulator
  simulate [--seconds N | --operations N | --seeds N] [--jobs N] [--keep-going] [--bug NAME] [--seed S] [--trace]
                   run simulated clusters with new seeds for N seconds (60), or repeat one seed
  test             the basic tests: they are short, and need only Rust and a C compiler
  test --extended [--alone | --not-alone] [NAME...]
                   all other tests: those with outside programs, the long ones, and doc tests. The flags select
                   or leave out the tests that need the whole machine
  test --part PART [--part PART]... [--alone | --not-alone] [--results FILE] [NAME...]
                   the tests of these parts of CI (.ci/parts). FILE gets the time and the result of each part
  test (--all | NAME...)
                   both sets, or their tests with one of these texts in their names
  year [--programs FOLDER] [--before FOLDER] [--etcd FOLDER] [--typed]
                   operate a cluster from its first start on the previous release to the loss of its quorum,
                   and print the effect on clients";

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let root = &cargo::workspace_root();
    let result = match words.as_slice() {
        ["book"] => book::check(root).and_then(|()| readme::check(root)),
        ["check"] => check::run(),
        ["codegen"] => codegen::write(root),
        ["codegen", "--check"] => codegen::check(root),
        ["compare", rest @ ..] => compare::run(rest),
        ["compare-clients", rest @ ..] => compare_clients::run(rest),
        ["conformance", rest @ ..] => conformance::run(rest),
        ["costs", rest @ ..] => compare::count_costs(rest),
        ["dist", rest @ ..] => dist::run(rest),
        [name @ ("availability" | "faults" | "migrate" | "year"), rest @ ..] => harness::run(name, rest),
        ["lint"] => check::lint(),
        ["measure", rest @ ..] => compare::measure(rest),
        ["package"] => packages::build(),
        ["pictures"] => pictures::write(root).and_then(|()| readme::write(root)),
        ["platforms"] => platforms::check(),
        ["platforms", "--run"] => platforms::run_on_arm64(),
        ["mixed", rest @ ..] => mixed::run(rest),
        ["simulate", rest @ ..] => harness::simulate(rest),
        ["test", rest @ ..] => tests::run(rest),
        _ => Err(USAGE.to_owned()),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(message) => {
            eprintln!("{message}");
            ExitCode::FAILURE
        }
    }
}

/// Runs a command that needs the feature of its name, in a build of xtask that has it.
#[cfg(not(all(feature = "codegen", feature = "conformance")))]
fn run_with_feature(command: &str, arguments: &[&str]) -> Result<(), String> {
    // Without the other features: `conformance` needs the code that `codegen` generates.
    let mut run = cargo::cargo(&["run", "--quiet", "--package=xtask", "--no-default-features"]);
    run.args(["--features", command, "--", command]);
    // Arguments may be relative paths.
    run.current_dir(".");
    cargo::succeed(run.args(arguments))
}

#[cfg(not(feature = "codegen"))]
mod codegen {
    use std::path::Path;

    pub fn write(_root: &Path) -> Result<(), String> {
        crate::run_with_feature("codegen", &[])
    }

    pub fn check(_root: &Path) -> Result<(), String> {
        crate::run_with_feature("codegen", &["--check"])
    }
}

#[cfg(not(feature = "conformance"))]
mod conformance {
    pub fn run(arguments: &[&str]) -> Result<(), String> {
        crate::run_with_feature("conformance", arguments)
    }
}
