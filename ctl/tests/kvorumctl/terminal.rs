//! Behaviour at a terminal: password prompts do not echo, and progress is shown.

use std::fs::{File, OpenOptions};
use std::io::{Read as _, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::process::{Child, Command, Stdio};

use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use rustix::termios::{LocalModes, tcgetattr};

use super::server::TestServer;

/// A command in a pseudo-terminal.
struct Terminal {
    screen: File,
    keyboard: File,
    child: Child,
    unread: String,
    /// Kept open so that the terminal outlives the command.
    device: File,
}

impl Terminal {
    fn start(mut command: Command) -> Self {
        let controller = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY).expect("a pseudo-terminal can be opened");
        grantpt(&controller).and_then(|()| unlockpt(&controller)).expect("the terminal belongs to this process");
        let name = ptsname(&controller, Vec::new()).expect("a pseudo-terminal has a path");
        let path = std::ffi::OsStr::from_bytes(name.as_bytes());
        let device = OpenOptions::new().read(true).write(true).open(path).expect("the terminal can be opened");
        let stdio = || Stdio::from(device.try_clone().expect("a file can be duplicated"));
        let child = command.stdin(stdio()).stdout(stdio()).stderr(stdio()).spawn().expect("the command must start");
        let screen = File::from(controller);
        let keyboard = screen.try_clone().expect("a file can be duplicated");
        Self { screen, keyboard, child, unread: String::new(), device }
    }

    /// Reads the screen until a text appears. Returns what was shown since the last call, up to the end of that text.
    fn read_until(&mut self, text: &str) -> String {
        let mut piece = [0; 1024];
        loop {
            if let Some(at) = self.unread.find(text) {
                let rest = self.unread.split_off(at + text.len());
                return std::mem::replace(&mut self.unread, rest);
            }
            let length = self.screen.read(&mut piece).expect("the terminal is open");
            self.unread.push_str(&String::from_utf8_lossy(&piece[..length]));
        }
    }

    fn type_keys(&mut self, keys: &[u8]) {
        self.keyboard.write_all(keys).expect("the terminal is open");
    }

    fn echoes(&self) -> bool {
        tcgetattr(&self.device).expect("a terminal has attributes").local_modes.contains(LocalModes::ECHO)
    }

    fn exit_code(&mut self) -> Option<i32> {
        self.child.wait().expect("a child can be awaited").code()
    }
}

#[test]
fn passwords_are_not_echoed() {
    let server = TestServer::start();
    let mut terminal = Terminal::start(server.command(&["user", "passwd", "somebody"]));
    terminal.read_until("Password of somebody: ");
    assert!(!terminal.echoes());
    terminal.type_keys(b"secrex\x7ft\n");
    let shown = terminal.read_until("Type password of somebody again for confirmation: ");
    assert!(!shown.contains("secr"), "{shown}");
    terminal.type_keys(b"other\r");
    let shown = terminal.read_until("Error: given passwords are different");
    assert!(!shown.contains("other"), "{shown}");
    assert!(terminal.echoes());
    assert_eq!(terminal.exit_code(), Some(128));
}

#[test]
fn top_follows_keys_and_restores_the_terminal() {
    let server = TestServer::start();
    let mut terminal = Terminal::start(server.command(&["top"]));
    terminal.read_until("The last minute, by time");
    assert!(!terminal.echoes());
    terminal.type_keys(b"c");
    terminal.read_until("The last minute, by calls");
    terminal.type_keys(b"h");
    terminal.read_until("The last hour, by calls");
    terminal.type_keys(b"q");
    terminal.read_until("\x1b[?1049l");
    assert_eq!(terminal.exit_code(), Some(0));
    assert!(terminal.echoes());
}

#[test]
fn interrupt_restores_echo() {
    let server = TestServer::start();
    let mut terminal = Terminal::start(server.command(&["get", "a", "--user", "root"]));
    terminal.read_until("Password: ");
    terminal.type_keys(b"sec\x03");
    terminal.read_until("Error: interrupted");
    assert!(terminal.echoes());
    assert_eq!(terminal.exit_code(), Some(255));
}

#[test]
fn progress_is_shown_and_cleared() {
    let server = TestServer::start();
    let path = server.folder().join("backup.db");
    let path = path.to_str().expect("the path is UTF-8");
    let mut terminal = Terminal::start(server.command(&["snapshot", "save", path]));
    let shown = terminal.read_until("Snapshot saved at ");
    assert!(shown.starts_with("\r[") && shown.contains(" kB, "), "{shown:?}");
    assert!(shown.ends_with("\r\u{1b}[KSnapshot saved at "), "{shown:?}");
    assert_eq!(terminal.exit_code(), Some(0));
}
