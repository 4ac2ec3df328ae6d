//! Checks the promise of VERSIONS.md that a program for the last release keeps working. The Rust programs, one for each
//! subject, use what that release's manual and visible rustdoc show, and no crate of this workspace but `kvorum-client`
//! and `kvorum-server`. `lists` has the release's flags, routes, metrics and `kvorumpb`, `commands` its command lines
//! with their effects, and `charts` values for its Helm chart. These files change only for a new release, or together
//! with an upgrade step in the changelog.
//!
//! To record a release, at its commit:
//!
//! 1. Add new pages to `lists::PAGES`. Once the tests pass, run
//!    `KVORUM_RECORD_RELEASE=NAME cargo test -p kvorum-promises`, which writes `lists/NAME.txt`.
//! 2. Add each public item that the release introduces to the program for its subject.
//! 3. Rename the files in `commands` and `charts` to `NAME.txt`. Add each new command, form of input and chart value;
//!    `command_lines.rs` describes the lines. The tests read them once the release's data are stored.
//! 4. When those data are stored, delete the previous release's list, and name the release in VERSIONS.md.

// Programs deny warnings, so a deprecation breaks them.
#![deny(deprecated)]

#[macro_use]
mod forms;

mod administration;
mod caches;
mod chart;
mod command_lines;
mod connections;
mod keys;
mod lists;
mod messages;
mod recipes;
mod server;

use std::path::Path;

use kvorum_testkit::{Folder, run};

type Outcome = Result<(), Box<dyn std::error::Error>>;

fn check(program: impl AsyncFnOnce(&Path) -> Outcome) {
    run(async { program(Folder::new().path()).await.expect("the program succeeds") });
}

#[test]
fn a_program_connects() {
    check(connections::run);
}

#[test]
fn a_program_uses_keys() {
    check(keys::run);
}

#[test]
fn a_program_keeps_a_cache() {
    check(caches::run);
}

#[test]
fn a_program_uses_recipes() {
    check(recipes::run);
}

#[test]
fn a_program_manages_a_cluster() {
    check(administration::run);
}

#[test]
fn a_program_embeds_a_member() {
    check(server::run);
}
