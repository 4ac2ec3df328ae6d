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

use kvorum_authority::token::Token;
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
    /// Whether the operand is a join token.
    takes_token: bool,
    run: fn(&Parsed) -> anyhow::Result<()>,
}

/// Runs the command that the arguments begin with. `None` if they are for the server.
pub fn run(arguments: &[String]) -> Option<ExitCode> {
    let name = arguments.first()?;
    let command = match name.as_str() {
        "init" => init::COMMAND,
        "join" => join::COMMAND,
        _ => return arguments.iter().any(|argument| Token::is_revealed_by(argument)).then(refuse_misplaced_token),
    };
    let words: Vec<Word> = std::env::args_os().skip(2).map(|word| word.into_vec().into()).collect();
    let outcome = match flags::parse(&command.flags.iter().collect::<Vec<_>>(), &words) {
        Ok(parsed) if parsed.is_set(&HELP) => {
            return Some(crate::print(&format!("{}\nFlags:\n{}", command.help, flags::usage_of_flags(command.flags))));
        }
        Ok(parsed) if has_misplaced_token(&command, &parsed) => return Some(refuse_misplaced_token()),
        Ok(parsed) => (command.run)(&parsed),
        Err(error) if Token::is_revealed_by(&error.to_string()) => return Some(refuse_misplaced_token()),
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

fn has_misplaced_token(command: &Command, parsed: &Parsed) -> bool {
    let in_operand = !command.takes_token && parsed.operands.iter().any(|operand| Token::is_revealed_by(operand));
    in_operand || command.flags.iter().any(|flag| Token::is_revealed_by(parsed.value(flag)))
}

/// Any other error would quote the token, and the server's go to its log.
fn refuse_misplaced_token() -> ExitCode {
    eprintln!("Error: a join token belongs right after the command, as in `kvorum join TOKEN`");
    ExitCode::from(2)
}
