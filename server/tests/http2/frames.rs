//! Raw HTTP/2 frames, to send what no library sends. Blocking; responses are read in the order in which they arrive.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use kvorum_server::start::Running;

pub const DATA: u8 = 0;
pub const HEADERS: u8 = 1;
pub const PRIORITY: u8 = 2;
pub const RST_STREAM: u8 = 3;
pub const SETTINGS: u8 = 4;
pub const PING: u8 = 6;
pub const GOAWAY: u8 = 7;
pub const WINDOW_UPDATE: u8 = 8;
pub const CONTINUATION: u8 = 9;

pub const END_STREAM: u8 = 0x01;
pub const END_HEADERS: u8 = 0x04;

/// How much a client is willing to receive on its connection.
const WINDOW_BYTES: u32 = 1 << 30;

pub struct Frame {
    pub kind: u8,
    pub flags: u8,
    pub stream: u32,
    pub payload: Vec<u8>,
}

pub struct Client {
    pub stream: TcpStream,
}

/// The bytes of a frame.
pub fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let mut frame = (payload.len() as u32).to_be_bytes()[1..].to_vec();
    frame.extend_from_slice(&[kind, flags]);
    frame.extend_from_slice(&stream.to_be_bytes());
    frame.extend_from_slice(payload);
    frame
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
        client.stream.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").expect("the member reads");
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
        let mut head = [0; 9];
        match self.stream.read_exact(&mut head) {
            Ok(()) => {}
            Err(error) if matches!(error.kind(), ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset) => return None,
            Err(error) => panic!("{error}"),
        }
        let mut payload = vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize];
        self.stream.read_exact(&mut payload).expect("frames are complete");
        let stream = u32::from_be_bytes([head[5], head[6], head[7], head[8]]);
        Some(Frame { kind: head[3], flags: head[4], stream, payload })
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
