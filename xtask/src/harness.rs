//! `cargo xtask availability`, `faults`, `migrate`, `year` and `simulate`: each builds a program with optimizations and
//! runs it, with all arguments after the command's name. The program does all checks.

use crate::cargo::{clean_command, succeed};

/// Runs a harness of `interop`.
pub fn run(name: &str, arguments: &[&str]) -> Result<(), String> {
    run_program(&["--release", "--package=kvorum-interop", &format!("--bin=interop-{name}")], arguments)
}

pub fn simulate(arguments: &[&str]) -> Result<(), String> {
    run_program(&["--profile=simulate", "--package=kvorum-sim"], arguments)
}

/// Stays in the current folder, to which paths among the arguments are relative.
fn run_program(program: &[&str], arguments: &[&str]) -> Result<(), String> {
    succeed(clean_command(env!("CARGO")).args(["run", "--quiet"]).args(program).arg("--").args(arguments))
}
