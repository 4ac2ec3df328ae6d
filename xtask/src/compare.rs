//! `cargo xtask compare`, `measure` and `costs`: build release binaries and run `kvorum-bench`. They measure nothing
//! themselves.

use std::process::Command;

use crate::cargo::{cargo, succeed, target_folder, workspace_root};
use crate::pictures::{self, MEASURED};
use crate::readme;

/// Passes all arguments after the command's name to `kvorum-bench compare`.
pub fn run(arguments: &[&str]) -> Result<(), String> {
    succeed(&mut bench("compare", arguments)?)
}

/// Passes them to `kvorum-bench page`, and updates what repeats the page's figures, also if a case failed.
pub fn measure(arguments: &[&str]) -> Result<(), String> {
    let mut bench = bench("page", arguments)?;
    bench.arg("--page").arg(workspace_root().join(MEASURED));
    if !arguments.contains(&"--kvorum") {
        bench.args(["--build", concat!("Kvorum ", env!("CARGO_PKG_VERSION"))]);
    }
    let measured = succeed(&mut bench);
    let root = workspace_root();
    measured.and(pictures::write(&root).and(readme::write(&root)))
}

/// Passes them to `kvorum-bench costs`. Its counts do not depend on the speed of the load, so the tests' build will do.
pub fn count_costs(arguments: &[&str]) -> Result<(), String> {
    let target = target_folder()?;
    succeed(&mut cargo(&["build", "--package=kvorum-bench", "--bin=kvorum-bench", "--example=stopped_clock"]))?;
    let mut bench = Command::new(target.join("debug/kvorum-bench"));
    bench.arg("costs").args(arguments);
    if !arguments.contains(&"--kvorum") {
        build("kvorum-server")?;
        bench.arg("--kvorum").arg(target.join("release/kvorum"));
    }
    succeed(&mut bench)
}

fn bench(command: &str, arguments: &[&str]) -> Result<Command, String> {
    let target = target_folder()?;
    // Built separately, so that no package's features leak into another.
    build("kvorum-bench")?;
    let mut bench = Command::new(target.join("release/kvorum-bench"));
    bench.arg(command).args(arguments);
    if !arguments.contains(&"--kvorum") {
        build("kvorum-server")?;
        // The case `restore` and `--width` need the tools.
        let needs_tools = |argument: &&str| argument.contains("restore") || *argument == "--width";
        if !arguments.contains(&"--only") || arguments.iter().any(needs_tools) {
            build("kvorum-ctl")?;
        }
        bench.arg("--kvorum").arg(target.join("release/kvorum"));
    }
    if !arguments.contains(&"--dir") {
        bench.arg("--dir").arg(target.join("bench"));
    }
    Ok(bench)
}

pub fn build(package: &str) -> Result<(), String> {
    succeed(&mut cargo(&["build", "--release", "--package", package]))
}
