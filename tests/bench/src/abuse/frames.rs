//! Raw HTTP/2 frames, for attacks that no library would send. Blocking, and replies are ignored.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use kvorum_net::hpack;
pub use kvorum_testkit::frames::*;

/// How long a write may wait for the server, so that an attacker can end.
const WRITE_TIMEOUT: Duration = Duration::from_millis(200);
/// How long a read waits for more data.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(1);
/// The server's SETTINGS have arrived after this time.
const GREETING_TIME: Duration = Duration::from_millis(20);

/// A connection that has sent its SETTINGS.
pub struct Wire {
    stream: TcpStream,
}

impl Wire {
    /// Opens a connection. `window_bytes` limits what the server may send on each stream; the connection's window is
    /// large.
    pub fn connect(address: SocketAddr, window_bytes: u32) -> io::Result<Wire> {
        let mut stream = TcpStream::connect(address)?;
        stream.set_nodelay(true)?;
        stream.set_write_timeout(Some(WRITE_TIMEOUT))?;
        stream.set_read_timeout(Some(DRAIN_TIMEOUT))?;
        let mut greeting = PREFACE.to_vec();
        let mut settings = vec![0, 4];
        settings.extend_from_slice(&window_bytes.to_be_bytes());
        greeting.extend(frame(SETTINGS, 0, 0, &settings));
        greeting.extend(frame(WINDOW_UPDATE, 0, 0, &(1_u32 << 30).to_be_bytes()));
        stream.write_all(&greeting)?;
        std::thread::sleep(GREETING_TIME);
        stream.write_all(&frame(SETTINGS, 1, 0, &[]))?;
        Ok(Wire { stream })
    }

    pub fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.write_all(bytes)
    }

    /// Reads and discards what the server has sent. Fails once the server has closed the connection.
    pub fn drain(&mut self) -> io::Result<()> {
        let mut ignored = [0; 64 * 1024];
        loop {
            match self.stream.read(&mut ignored) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(_) => {}
                Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut) => {
                    return Ok(());
                }
                Err(error) => return Err(error),
            }
        }
    }
}

/// The header block of a connection's first call; [`LATER_CALL`] is that of all later calls to the same method.
pub fn first_call(path: &str) -> Vec<u8> {
    let mut block = vec![0x83, 0x86];
    let fields =
        [(":path", path), (":authority", "localhost"), ("content-type", "application/grpc"), ("te", "trailers")];
    for (name, value) in fields {
        hpack::encode_remembered(name.as_bytes(), value.as_bytes(), &mut block);
    }
    block
}

pub const LATER_CALL: &[u8] = &[0x83, 0x86, 0x80 | 65, 0x80 | 64, 0x80 | 63, 0x80 | 62];
