//! The command line tools for operators. They accept the command lines of etcd's tools and write the same bytes to
//! standard output. Error messages may contain more.
//!
//! [`command`] parses command lines and writes help, [`print`](mod@print) writes tables. [`ctl`] has the commands of
//! `kvorumctl`, which asks a cluster, and [`utl`] those of `kvorumutl`, which works on the files of a stopped member.
//!
//! Several commands share `ctl/probe.rs`, which decides which members are healthy, and `ctl/long_call.rs`, which warns
//! when a member reports no progress. `archive.rs` chooses a point of an archive for both tools.

mod archive;
pub mod command;
pub mod ctl;
pub mod print;
mod progress;
mod runtime;
pub mod utl;

use std::os::unix::ffi::OsStringExt as _;
use std::process::ExitCode;

/// The version of the etcd tools that these replace.
const ETCD_VERSION: &str = "3.7.5";
const API_VERSION: &str = "3.7";

/// The main function of both tools.
pub fn main_of(program: &'static command::Program) -> ExitCode {
    kvorum_net::dns::look_up_without_libraries();
    let arguments = std::env::args_os().skip(1).map(|argument| argument.into_vec().into());
    command::run(program, &arguments.collect::<Vec<_>>())
}
