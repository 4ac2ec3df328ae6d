//! The output `systemd/journal`: sends log lines to systemd's journal, with the fields that etcd sends.

use std::io;
use std::os::unix::net::UnixDatagram;
use std::path::Path;

use super::Level;

const SOCKET: &str = "/run/systemd/journal/socket";

/// A connection to the journal.
pub(super) struct Journal {
    socket: UnixDatagram,
    /// The program's name, by which `journalctl -t` finds the lines.
    program: String,
}

/// The journal accepts no lines. The text is etcd's.
#[derive(Debug, thiserror::Error)]
#[error("can't find journal (dial unixgram {SOCKET}: connect: {})", super::go_text(.0))]
pub struct NoJournal(io::Error);

impl Journal {
    pub fn connect() -> Result<Journal, NoJournal> {
        Journal::connect_to(Path::new(SOCKET)).map_err(NoJournal)
    }

    fn connect_to(path: &Path) -> io::Result<Journal> {
        let socket = UnixDatagram::unbound()?;
        socket.connect(path)?;
        // A journal that does not read must not stop the member: its lines go to standard error instead.
        socket.set_nonblocking(true)?;
        let program = std::env::args_os().next().unwrap_or_default();
        let program = Path::new(&program).file_name().unwrap_or_default().to_string_lossy().into_owned();
        Ok(Journal { socket, program })
    }

    pub fn send(&self, level: Level, caller: &str, line: &str) -> io::Result<()> {
        let priority = match level {
            Level::Debug => "7",
            Level::Info => "6",
            Level::Warn => "4",
            Level::Error => "3",
            Level::Panic | Level::Fatal => "2",
        };
        let package = caller.rsplit_once('/').map_or(".", |(package, _)| package);
        let mut message = Vec::with_capacity(line.len() + 128);
        for (name, value) in
            [("PRIORITY", priority), ("PACKAGE", package), ("SYSLOG_IDENTIFIER", &self.program), ("MESSAGE", line)]
        {
            push_field(&mut message, name, value);
        }
        self.socket.send(&message).map(drop)
    }
}

/// A value with a line break is preceded by its length.
fn push_field(message: &mut Vec<u8>, name: &str, value: &str) {
    message.extend_from_slice(name.as_bytes());
    if value.contains('\n') {
        message.push(b'\n');
        message.extend_from_slice(&(value.len() as u64).to_le_bytes());
    } else {
        message.push(b'=');
    }
    message.extend_from_slice(value.as_bytes());
    message.push(b'\n');
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_arrive_with_their_priority() {
        let folder = kvorum_testkit::Folder::new();
        let path = folder.join("socket");
        assert!(Journal::connect_to(&path).is_err());
        let receiver = UnixDatagram::bind(&path).expect("a socket");
        let mut journal = Journal::connect_to(&path).expect("connected");
        journal.program = "kvorum".to_owned();
        journal.send(Level::Warn, "server/main.rs:41", "{\"msg\":\"x\"}\n").expect("sent");
        let mut buffer = [0; 256];
        let length = receiver.recv(&mut buffer).expect("received");
        let expected =
            b"PRIORITY=4\nPACKAGE=server\nSYSLOG_IDENTIFIER=kvorum\nMESSAGE\n\x0c\0\0\0\0\0\0\0{\"msg\":\"x\"}\n\n";
        assert_eq!(&buffer[..length], expected);

        // A journal that does not read causes errors, not a wait.
        while journal.send(Level::Info, "a", "b").is_ok() {}
    }
}
