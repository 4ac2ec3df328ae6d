//! `cargo xtask compare`: builds release binaries and runs `kvorum-bench compare`. It measures nothing itself.

use std::process::Command;

use crate::cargo::{cargo, succeed, target_folder};

/// Passes all arguments after the command's name to `kvorum-bench compare`.
pub fn run(arguments: &[&str]) -> Result<(), String> {
    let target = target_folder()?;
    // Built separately, so that no package's features leak into another.
    build("kvorum-bench")?;
    let mut bench = Command::new(target.join("release/kvorum-bench"));
    bench.arg("compare").args(arguments);
    if !arguments.contains(&"--kvorum") {
        build("kvorum-server")?;
        bench.arg("--kvorum").arg(target.join("release/kvorum"));
    }
    if !arguments.contains(&"--dir") {
        bench.arg("--dir").arg(target.join("bench"));
    }
    succeed(&mut bench)
}

pub fn build(package: &str) -> Result<(), String> {
    succeed(&mut cargo(&["build", "--release", "--package", package]))
}
