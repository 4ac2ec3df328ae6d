//! The terminal: passwords, single keys, colours and the size of the window.

use std::io::{BufRead as _, IsTerminal as _, Read as _, Stdin, Write as _};

use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcgetwinsize, tcsetattr};

use crate::command::{EXIT_ERROR, Failure};

/// The exit code of etcdctl after Ctrl-C at a prompt.
pub const EXIT_PROMPT_INTERRUPTED: u8 = 255;

/// Control characters that a terminal handles itself, except while a password is typed.
pub const CONTROL_C: u8 = 0x03;
const CONTROL_D: u8 = 0x04;
const BACKSPACES: [u8; 2] = [0x08, 0x7f];

/// Columns and rows of the window, if standard output is a terminal that knows them.
pub fn window() -> Option<(usize, usize)> {
    let output = std::io::stdout();
    let size = tcgetwinsize(&output).ok().filter(|size| size.ws_col > 0 && size.ws_row > 0)?;
    output.is_terminal().then_some((size.ws_col.into(), size.ws_row.into()))
}

/// Colours are for terminals, unless the user does not want them (<https://no-color.org>).
pub fn has_colours() -> bool {
    std::io::stdout().is_terminal() && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())
}

/// Prints a prompt to standard output and reads a password from standard input, without echo if that is a terminal.
/// Like etcdctl, it trims white space, and treats the end of the input as the end of the line.
///
/// # Errors
/// When reading fails, or the user presses Ctrl-C ([`EXIT_PROMPT_INTERRUPTED`]).
pub fn ask_password(prompt: &str) -> Result<String, Failure> {
    let failed = |error: std::io::Error| Failure::new(EXIT_ERROR, error.to_string());
    let input = std::io::stdin();
    let mut output = std::io::stdout();
    // Turn echo off before the prompt, so that characters typed early are not shown.
    let echo_off = if input.is_terminal() { Some(EchoOff::begin(&input).map_err(failed)?) } else { None };
    output.write_all(prompt.as_bytes()).and_then(|()| output.flush()).map_err(failed)?;
    let line = if echo_off.is_some() { read_typed_line(&input) } else { read_line(&input) };
    drop(echo_off);
    output.write_all(b"\n").map_err(failed)?;
    let line = line.map_err(failed)?.ok_or_else(|| Failure::new(EXIT_PROMPT_INTERRUPTED, "interrupted"))?;
    Ok(String::from_utf8_lossy(&line).trim().to_owned())
}

fn read_line(input: &Stdin) -> std::io::Result<Option<Vec<u8>>> {
    let mut line = Vec::new();
    input.lock().read_until(b'\n', &mut line)?;
    Ok(Some(line))
}

/// Reads what the user types up to the end of the line. None after Ctrl-C.
fn read_typed_line(input: &Stdin) -> std::io::Result<Option<Vec<u8>>> {
    let mut line = Vec::new();
    for byte in input.lock().bytes() {
        match byte? {
            b'\r' | b'\n' | CONTROL_D => break,
            CONTROL_C => return Ok(None),
            // A character can have several bytes, of which all but the first begin with the bits 10.
            byte if BACKSPACES.contains(&byte) => while line.pop().is_some_and(|last| last & 0xc0 == 0x80) {},
            byte => line.push(byte),
        }
    }
    Ok(Some(line))
}

/// Turns off the terminal's echo until dropped, and passes on each key at once. Meanwhile, Ctrl-C arrives as a byte,
/// because a signal would end the process before the terminal is restored.
pub struct EchoOff<'a> {
    terminal: &'a Stdin,
    original: Termios,
}

impl<'a> EchoOff<'a> {
    /// # Errors
    /// When this is no terminal.
    pub fn begin(terminal: &'a Stdin) -> std::io::Result<Self> {
        let original = tcgetattr(terminal)?;
        let mut modes = original.clone();
        modes.local_modes -= LocalModes::ECHO | LocalModes::ICANON | LocalModes::ISIG;
        tcsetattr(terminal, OptionalActions::Now, &modes)?;
        Ok(Self { terminal, original })
    }
}

impl Drop for EchoOff<'_> {
    fn drop(&mut self) {
        // An error means that the terminal is closed.
        let _ = tcsetattr(self.terminal, OptionalActions::Now, &self.original);
    }
}
