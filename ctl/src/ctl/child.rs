//! Runs the command that the user passed to `watch` or `lock`. The child process inherits standard output and error,
//! reads empty input, and gets additional environment variables.

use std::ffi::OsStr;
use std::io;
use std::os::unix::process::ExitStatusExt as _;
use std::process::{Command, ExitStatus, Stdio};
use std::time::Duration;

use super::descendants::Descendants;
use crate::command::{EXIT_ERROR, Word};
use kvorum_base::golang;
use rustix::process::{Pid, WaitOptions, wait};
use tokio::signal::unix::{SignalKind, signal};

/// Why a command failed.
#[derive(Debug, thiserror::Error)]
pub enum ChildError {
    /// It could not be started.
    #[error("exec: {}: {}", golang::quote(.0), start_failure(.1))]
    Start(String, io::Error),
    #[error("{}", ending(*.0))]
    Ended(ExitStatus),
}

impl ChildError {
    /// The exit code to return from `kvorumctl`.
    pub fn exit_code(&self) -> u8 {
        match self {
            Self::Start(..) => EXIT_ERROR,
            // A killed process has no exit code; Go reports -1.
            Self::Ended(status) => status.code().and_then(|code| u8::try_from(code).ok()).unwrap_or(u8::MAX),
        }
    }
}

fn start_failure(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::NotFound => "executable file not found in $PATH".to_owned(),
        _ => golang::io_error_text(error),
    }
}

fn ending(status: ExitStatus) -> String {
    match status.code() {
        Some(code) => format!("exit status {code}"),
        None => format!("signal: {}", signal_name(status.signal().unwrap_or(0))),
    }
}

/// Go's name for a signal.
fn signal_name(signal: i32) -> String {
    match signal {
        1 => "hangup".to_owned(),
        2 => "interrupt".to_owned(),
        3 => "quit".to_owned(),
        6 => "aborted".to_owned(),
        9 => "killed".to_owned(),
        11 => "segmentation fault".to_owned(),
        13 => "broken pipe".to_owned(),
        14 => "alarm clock".to_owned(),
        15 => "terminated".to_owned(),
        other => format!("signal {other}"),
    }
}

/// Runs a command, and waits until it exits.
///
/// # Errors
/// When it cannot be started, or its exit code is not 0.
pub async fn run<'a>(
    command: &[Word],
    environment: impl IntoIterator<Item = (&'a str, &'a OsStr)>,
) -> Result<(), ChildError> {
    let failed = |error| ChildError::Start(command[0].to_string(), error);
    let Some(prepared) = prepare(command, environment) else { return Ok(()) };
    outcome(tokio::process::Command::from(prepared).status().await.map_err(failed)?)
}

/// Who gets SIGTERM first.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Stop {
    /// The command, which may end its own processes in order.
    Command,
    /// The command and all that it has started.
    Everything,
}

/// How long processes that a command has left may take to end before they are named.
const NOTICE_DELAY: Duration = Duration::from_secs(1);

/// Like [`run`], but sends SIGTERM when `must_stop` completes. Then it also ends what the command leaves behind, and
/// waits for that until a further signal arrives. The first variable must have a value that no other process has.
/// Nothing else in this process may have children meanwhile.
///
/// # Errors
/// Those of [`run`].
pub async fn run_until(
    command: &[Word],
    environment: [(&str, &OsStr); 2],
    must_stop: impl Future<Output = Stop>,
) -> Result<(), ChildError> {
    let failed = |error| ChildError::Start(command[0].to_string(), error);
    let Some(mut prepared) = prepare(command, environment) else { return Ok(()) };
    let mut exits = signal(SignalKind::child()).map_err(failed)?;
    let (name, value) = environment[0];
    let mut descendants = Descendants::adopt([name.as_bytes(), value.as_encoded_bytes()].join(&b'='));
    let child = Pid::from_child(&prepared.spawn().map_err(failed)?);
    let mut must_stop = std::pin::pin!(must_stop);
    let mut is_stopping = false;
    let status = loop {
        if let Some(status) = reap(child) {
            break status;
        }
        tokio::select! {
            _ = exits.recv() => {}
            stop = &mut must_stop, if !is_stopping => {
                is_stopping = true;
                if stop == Stop::Everything {
                    descendants.terminate_all(child);
                }
                descendants.terminate(child);
            }
        }
    };
    let mut terminated = signal(SignalKind::terminate()).map_err(failed)?;
    let mut interrupted = signal(SignalKind::interrupt()).map_err(failed)?;
    let mut notice = std::pin::pin!(tokio::time::sleep(NOTICE_DELAY));
    let mut is_noticed = false;
    while is_stopping {
        reap(child);
        let left = descendants.terminate_all(child);
        if left.is_empty() {
            break;
        }
        tokio::select! {
            _ = exits.recv() => {}
            _ = terminated.recv() => is_stopping = false,
            _ = interrupted.recv() => is_stopping = false,
            () = &mut notice, if !is_noticed => {
                is_noticed = true;
                let numbers: Vec<String> = left.iter().map(|process| process.as_raw_nonzero().to_string()).collect();
                eprintln!("waiting for processes of the command that got SIGTERM: {}; Ctrl-C or SIGTERM ends the \
                    wait", numbers.join(" "));
            }
        }
    }
    outcome(status)
}

/// Collects all children that have exited. Returns the status of `wanted`, if it is one of them.
fn reap(wanted: Pid) -> Option<ExitStatus> {
    let mut status = None;
    while let Ok(Some((process, exited))) = wait(WaitOptions::NOHANG) {
        status = status.or((process == wanted).then(|| ExitStatus::from_raw(exited.as_raw())));
    }
    status
}

/// None if the command has no words.
fn prepare<'a>(command: &[Word], environment: impl IntoIterator<Item = (&'a str, &'a OsStr)>) -> Option<Command> {
    let (program, arguments) = command.split_first()?;
    let mut prepared = Command::new(program.os_text());
    prepared.args(arguments.iter().map(Word::os_text)).envs(environment).stdin(Stdio::null());
    Some(prepared)
}

fn outcome(status: ExitStatus) -> Result<(), ChildError> {
    if status.success() { Ok(()) } else { Err(ChildError::Ended(status)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_have_the_same_text_as_in_go() {
        let ended = |raw| ChildError::Ended(ExitStatus::from_raw(raw));
        assert_eq!((ended(3 << 8).to_string(), ended(3 << 8).exit_code()), ("exit status 3".to_owned(), 3));
        assert_eq!((ended(9).to_string(), ended(9).exit_code()), ("signal: killed".to_owned(), 255));
        let missing = ChildError::Start("x".to_owned(), io::ErrorKind::NotFound.into());
        assert_eq!(missing.to_string(), "exec: \"x\": executable file not found in $PATH");
    }
}
