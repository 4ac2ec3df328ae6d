//! The commands `kvorum init` and `kvorum join`. They prepare a data directory from which plain `kvorum` starts the
//! member, and start it. A command that is refused changes nothing, and one that is interrupted can be repeated.
//!
//! In reading order: the two commands (`init`, `join`), the member's name and `address` (`identity`), its `settings`
//! and `directory`, and what starts it (`runner`).

mod address;
mod directory;
mod identity;
mod init;
mod join;
mod runner;
mod settings;

use std::os::unix::ffi::OsStringExt as _;
use std::process::ExitCode;

use kvorum_base::flags::{self, Flag, HELP, Parsed, Word};

const NAME: Flag = Flag::text("name", "name of this member; without it, the host name");
const ADDRESS: Flag = Flag::text(
    "address",
    "HOST or HOST:PORT at which clients and members reach this machine; members use the port after PORT (2379)",
);
const DATA_DIR: Flag = Flag::text("data-dir", "run the member in the foreground on this directory, not as a service");
const RESET: Flag = Flag::switch("reset", "stop the member that this machine has, and move its data aside");

/// A command, with the text of its help and its flags.
struct Command {
    help: &'static str,
    flags: &'static [Flag],
    run: fn(&Parsed) -> anyhow::Result<()>,
}

/// Runs the command with this name on the rest of the command line. `None` if there is no such command.
pub fn run(name: &str) -> Option<ExitCode> {
    let command = match name {
        "init" => init::COMMAND,
        "join" => join::COMMAND,
        _ => return None,
    };
    let words: Vec<Word> = std::env::args_os().skip(2).map(|word| word.into_vec().into()).collect();
    let outcome = match flags::parse(&command.flags.iter().collect::<Vec<_>>(), &words) {
        Ok(parsed) if parsed.is_set(&HELP) => {
            return Some(crate::print(&format!("{}\nFlags:\n{}", command.help, flags::usage_of_flags(command.flags))));
        }
        Ok(parsed) => (command.run)(&parsed),
        Err(error) => {
            eprintln!("Error: {error}\n`kvorum {name} --help` lists the flags. Other settings belong in member.yml.");
            return Some(ExitCode::from(2));
        }
    };
    Some(outcome.map_or_else(
        |error| {
            eprintln!("Error: {error:#}");
            ExitCode::FAILURE
        },
        |()| ExitCode::SUCCESS,
    ))
}
