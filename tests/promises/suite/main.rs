//! Checks the promise of VERSIONS.md that programs keep working. Each release has a program that uses what it added to
//! the Rust interfaces, a file in `lists` with what it added to flags, routes, metrics and `kvorumpb`, and a file in
//! `commands` with command lines and their effects. None of them is ever changed to make a test pass. The programs use
//! no crate of this workspace but `kvorum-client` and `kvorum-server`.
//!
//! To add a release, at its commit:
//!
//! 1. Run `KVORUM_RECORD_RELEASE=NAME cargo test -p kvorum-promises`, which writes `lists/NAME.txt`. Add new pages to
//!    `lists::PAGES` first.
//! 2. Write `release_NAME.rs` with every public item that no earlier program uses, and run it below.
//! 3. Write `commands/NAME.txt`, as `commands/README.md` describes: a line for each new command, and for each form of
//!    input that the release accepts first. The tests read it once the release's data are stored.
//! 4. Name the release in VERSIONS.md.

// Programs deny warnings, so a deprecation breaks them.
#![deny(deprecated)]

#[macro_use]
mod forms;
mod chart;
mod command_lines;
mod edges;
mod lists;
mod release_1ad69ef8;
mod release_49e52aa5;
mod release_6107341b;
mod release_966bc37;
mod release_9dac23fd;
mod release_f00b1c95;
mod release_f1c0894_client;
mod release_f1c0894_server;

use kvorum_testkit::{Folder, run};

#[test]
fn a_client_of_f1c0894_works() {
    run(async { release_f1c0894_client::run(Folder::new().path()).await.expect("the program succeeds") });
}

#[test]
fn an_embedded_member_of_f1c0894_works() {
    run(async { release_f1c0894_server::run(Folder::new().path()).await.expect("the program succeeds") });
}

#[test]
fn a_program_of_966bc37_works() {
    run(async { release_966bc37::run(Folder::new().path()).await.expect("the program succeeds") });
}

#[test]
fn a_program_of_49e52aa5_works() {
    run(async { release_49e52aa5::run(Folder::new().path()).await.expect("the program succeeds") });
}

#[test]
fn a_program_of_6107341b_works() {
    run(async { release_6107341b::run(Folder::new().path()).await.expect("the program succeeds") });
}

#[test]
fn a_program_of_9dac23fd_works() {
    run(async { release_9dac23fd::run(Folder::new().path()).await.expect("the program succeeds") });
}

#[test]
fn a_program_of_f00b1c95_works() {
    run(async { release_f00b1c95::run(Folder::new().path()).await.expect("the program succeeds") });
}

#[test]
fn a_program_of_1ad69ef8_works() {
    run(async { release_1ad69ef8::run(Folder::new().path()).await.expect("the program succeeds") });
}
