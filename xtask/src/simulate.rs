//! `cargo xtask simulate`: builds the simulator with optimizations and runs it. It decides nothing itself.

use std::process::Command;

/// Passes all arguments after the command's name to `kvorum-sim`.
pub fn run(arguments: &[&str]) -> Result<(), String> {
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let mut simulate = Command::new(cargo);
    simulate.args(["run", "--quiet", "--profile", "simulate", "--package", "kvorum-sim", "--"]).args(arguments);
    match simulate.status() {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => Err(format!("kvorum-sim: {status}")),
        Err(error) => Err(format!("cargo: {error}")),
    }
}
