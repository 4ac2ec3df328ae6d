//! Raw HTTP/2 frames, to send what no library sends. Blocking; responses are read in the order in which they arrive.

use std::io::{ErrorKind, Write};
use std::net::TcpStream;
use std::time::Duration;

use kvorum_server::start::Running;
pub use kvorum_testkit::frames::*;

/// How much a client is willing to receive on its connection.
const WINDOW_BYTES: u32 = 1 << 30;

pub struct Client {
    pub stream: TcpStream,
}

impl Client {
    pub fn connect(member: &Running) -> Self {
        let url = member.client_url();
        Self::connect_to(url.strip_prefix("http://").expect("no TLS here"))
    }

    pub fn connect_to(address: &str) -> Self {
        let stream = TcpStream::connect(address).expect("the member listens");
        stream.set_nodelay(true).expect("the option can be set");
        stream.set_read_timeout(Some(Duration::from_secs(20))).expect("the option can be set");
        let mut client = Self { stream };
        client.stream.write_all(PREFACE).expect("the member reads");
        client.send(SETTINGS, 0, 0, &[]);
        client.send(WINDOW_UPDATE, 0, 0, &WINDOW_BYTES.to_be_bytes());
        client
    }

    pub fn send(&mut self, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
        self.stream.write_all(&frame(kind, flags, stream, payload)).expect("the member reads");
    }

    /// Waits for the member's window update and acknowledges its settings; until then a client may send only 65,535
    /// bytes.
    pub fn acknowledge(&mut self) {
        while self.next().kind != WINDOW_UPDATE {}
        self.send(SETTINGS, 1, 0, &[]);
    }

    /// Sends bytes and ignores errors, because the member may close the connection.
    pub fn send_bytes(&mut self, bytes: &[u8]) {
        drop(self.stream.write_all(bytes));
    }

    pub fn next(&mut self) -> Frame {
        self.try_next().expect("the member answers")
    }

    /// The next frame; `None` once the member has closed the connection.
    pub fn try_next(&mut self) -> Option<Frame> {
        match read_frame(&mut self.stream) {
            Ok(frame) => Some(frame),
            Err(error) if matches!(error.kind(), ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset) => None,
            Err(error) => panic!("{error}"),
        }
    }

    /// The first frame that ends a stream or the connection, and all data received before it.
    pub fn end(&mut self) -> (Frame, Vec<u8>) {
        let mut data = Vec::new();
        loop {
            let frame = self.next();
            match frame.kind {
                DATA => data.extend_from_slice(&frame.payload),
                HEADERS if frame.flags & END_STREAM != 0 => return (frame, data),
                RST_STREAM | GOAWAY => return (frame, data),
                _ => {}
            }
        }
    }

    /// Reads until this stream ends with headers. The connection must stay open.
    pub fn expect_end_of(&mut self, stream: u32) {
        loop {
            let (end, _) = self.end();
            assert_ne!(end.kind, GOAWAY, "{}", String::from_utf8_lossy(&end.payload));
            if end.stream == stream {
                return assert_eq!(end.kind, HEADERS);
            }
        }
    }
}
