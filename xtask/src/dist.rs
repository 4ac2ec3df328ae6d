//! `cargo xtask dist`: runs `packaging/make`, which makes the packages of a release.

use crate::cargo::{clean_command, succeed, workspace_root};

#[cfg(test)]
mod tests;

pub fn run(arguments: &[&str]) -> Result<(), String> {
    succeed(clean_command(workspace_root().join("packaging/make")).args(arguments))
}
