//! Command lines: a tree of commands and [flags](kvorum_base::flags), from which the parser, the help, the manual page
//! and shell completion are derived.
//!
//! It accepts what etcd's tools accept: flags before and after a command, `--flag=value` and `--flag value`,
//! `-f value`, `-fvalue`, `--` before operands that begin with a dash, and an unambiguous prefix of a command's name.
//! The commands themselves are defined elsewhere.
//!
//! The types are here; [`read`], [`help`], [`manual`] and [`complete`] work on them.

pub mod complete;
mod help;
mod manual;
mod read;
#[cfg(test)]
mod tests;

use std::io::Write as _;
use std::process::ExitCode;

use kvorum_authority::token::Token;
use kvorum_base::flags::HELP;
use kvorum_client::EtcdError;

pub use kvorum_base::flags::{Flag, Parsed, Word, usage_of_flags};
pub use read::{execute, parse_flags};

/// etcd's exit codes.
pub const EXIT_ERROR: u8 = 1;
pub const EXIT_BAD_CONNECTION: u8 = 2;
pub const EXIT_INVALID_INPUT: u8 = 3;
pub const EXIT_BAD_FEATURE: u8 = 4;
pub const EXIT_INTERRUPTED: u8 = 5;
pub const EXIT_IO: u8 = 6;
pub const EXIT_BAD_ARGUMENTS: u8 = 128;

const HELP_COMMAND: &str = "help";
const HELP_COMMAND_ABOUT: &str = "Show how a command is used";

#[derive(Debug)]
pub struct Command {
    pub name: &'static str,
    /// What follows the name in the help's usage line, such as `<filename>`.
    pub operands: &'static str,
    /// One line without a full stop, which begins with a verb.
    pub about: &'static str,
    /// Replaces `about` in the command's own help, unless it is empty.
    pub long: &'static str,
    /// Pairs of a purpose and the command line for it. A test parses each command line.
    pub examples: &'static [(&'static str, &'static str)],
    pub flags: &'static [Flag],
    pub action: Action,
}

impl Command {
    /// Defaults for the fields that a command does not set: `..Command::EMPTY`.
    pub const EMPTY: Self =
        Self { name: "", operands: "", about: "", long: "", examples: &[], flags: &[], action: Action::Group(&[]) };
}

#[derive(Debug)]
pub enum Action {
    Group(&'static [Command]),
    /// Returns its output.
    Run(fn(&Parsed) -> Result<String, Failure>),
    /// Prints its output while it runs.
    Perform(fn(&Parsed) -> Result<(), Failure>),
}

#[derive(Debug)]
pub struct Program {
    pub root: Command,
    /// Headings in the tool's help, each with the names of its commands; empty to list all commands under one heading.
    pub groups: &'static [(&'static str, &'static [&'static str])],
    /// The root's flags that the tool's help shows; empty to show all. If this is not empty, the help of a command
    /// omits the root's flags, and `footer` says where to find them.
    pub common_flags: &'static [Flag],
    /// The last line of every help text.
    pub footer: &'static str,
    /// Commands that etcd's tool lacks. They have no abbreviations, so that those of etcd's commands keep their
    /// meaning.
    pub own_commands: &'static [&'static str],
    /// Commands that etcd's tool lacks, but that may be abbreviated. An abbreviation that also fits another command
    /// means that one.
    pub later_commands: &'static [&'static str],
    /// Flags that etcd's tool lacks in a command that it has, and that take one value.
    pub own_flags: &'static [&'static str],
    /// Adds to the failure of a command what only the global flags tell.
    pub explain: fn(&Parsed, Failure) -> Failure,
}

/// Why a command failed, and its exit code. [`run`] prints `Error: ` and the message, unless the message is empty.
#[derive(Debug, PartialEq, Eq)]
pub struct Failure {
    pub exit_code: u8,
    pub message: String,
    /// An explanation for the user, printed after the message, which scripts may match; may be empty.
    pub detail: String,
    /// The cluster's error, if that is the cause.
    pub cause: Option<EtcdError>,
}

impl Failure {
    pub fn new(exit_code: u8, message: impl Into<String>) -> Self {
        Self { exit_code, message: message.into(), detail: String::new(), cause: None }
    }

    /// The command was called with wrong arguments.
    pub fn usage(message: impl Into<String>) -> Self {
        Self::new(EXIT_BAD_ARGUMENTS, message)
    }

    /// Adds an explanation, which is printed after the message.
    #[must_use]
    pub fn with_detail(mut self, detail: impl Into<String>) -> Self {
        self.detail = detail.into();
        self
    }

    /// A failure whose message has already been printed.
    #[must_use]
    pub fn silent(exit_code: u8) -> Self {
        Self::new(exit_code, "")
    }
}

/// Parses a command line, runs the command, and prints its output or error.
pub fn run(program: &'static Program, arguments: &[Word]) -> ExitCode {
    let outcome = match arguments {
        [request, words @ ..] if &**request == complete::REQUEST => Ok(complete::lines(program, words)),
        [request] if &**request == kvorum_base::manual::REQUEST => Ok(manual::page(program)),
        _ => execute(program, arguments),
    };
    match outcome {
        Ok(text) => match std::io::stdout().write_all(text.as_bytes()) {
            Ok(()) => ExitCode::SUCCESS,
            // The reader has closed the pipe.
            Err(_) => ExitCode::from(EXIT_ERROR),
        },
        Err(failure) if [&failure.message, &failure.detail].into_iter().any(|text| Token::is_revealed_by(text)) => {
            eprintln!(
                "Error: the command failed, and its error is hidden because it quotes a secret join token.\n\
                 To add a member with that token, run `kvorum join TOKEN` on the new machine. To revoke the token, run \
                 `kvorumctl token revoke TOKEN`."
            );
            ExitCode::from(failure.exit_code)
        }
        Err(failure) => {
            if !failure.message.is_empty() {
                eprintln!("Error: {}", failure.message);
            }
            if !failure.detail.is_empty() {
                eprintln!("{}", failure.detail);
            }
            ExitCode::from(failure.exit_code)
        }
    }
}
