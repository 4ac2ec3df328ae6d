//! Many clients that write their HTTP/2 frames themselves, so that all their requests arrive at the same moment.

use std::io::{self, Read, Write};
use std::net::TcpStream;

use kvorum_testkit::frames::{DATA, END_HEADERS, END_STREAM, HEADERS, PING, PREFACE, SETTINGS, frame};
use kvorum_testkit::process::Member;
use kvorum_testkit::wait;
use prost::Message;
use rustix::process::Signal;

/// Begins a call of the KV service.
pub fn headers(stream: u32, method: &str) -> Vec<u8> {
    let path = format!("/etcdserverpb.KV/{method}");
    let block = [b"\x83\x86\x04", &[path.len() as u8][..], path.as_bytes(), b"\x01\x01m\x0f\x10\x10application/grpc"];
    frame(HEADERS, END_HEADERS, stream, &block.concat())
}

pub struct RawFleet(Vec<TcpStream>);

impl RawFleet {
    pub fn connect(member: &Member, connections: usize) -> Self {
        let preface = [PREFACE, &frame(SETTINGS, 0, 0, b"")].concat();
        let connect = |_| {
            let address = member.url().trim_start_matches("http://");
            let mut socket = TcpStream::connect(address).expect("the member listens");
            socket.set_read_timeout(Some(wait::LONG)).expect("it is open");
            socket.write_all(&preface).expect("it is open");
            read_frame(&mut socket).expect("the member sends its settings");
            socket
        };
        Self((0..connections).map(connect).collect())
    }

    /// The member finds the frames of all clients in its sockets when it continues.
    pub fn send_at_once(&mut self, member: &mut Member, frames: &[u8]) {
        member.signal(Signal::STOP);
        for socket in &mut self.0 {
            socket.write_all(frames).or_else(unless_closed).expect("the system takes it");
        }
        member.signal(Signal::CONT);
    }

    /// Makes so many calls on each connection, and waits until the member has read them or closed the connection.
    /// No connection takes more than 64 KiB of replies. Returns how many connections got an answer or were closed.
    pub fn call(&mut self, member: &mut Member, calls: u32, method: &str, request: &impl Message) -> usize {
        let message = [&[0][..], &(request.encoded_len() as u32).to_be_bytes(), &request.encode_to_vec()].concat();
        let call = |stream| [headers(stream, method), frame(DATA, END_STREAM, stream, &message)].concat();
        let calls = (0..calls).flat_map(|number| call(2 * number + 1));
        let frames = Vec::from_iter(calls.chain(frame(PING, 0, 0, &[0; 8])));
        self.send_at_once(member, &frames);

        let is_ended = |socket| read_until_ping(socket).or_else(|error| unless_closed(error).map(|()| true));
        self.0.iter_mut().map(is_ended).map(|is_ended| usize::from(is_ended.expect("the member reads on"))).sum()
    }
}

/// Returns the frame's kind.
fn read_frame(socket: &mut TcpStream) -> io::Result<u8> {
    let mut head = [0; 9];
    socket.read_exact(&mut head)?;
    socket.read_exact(&mut vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize])?;
    Ok(head[3])
}

/// Returns whether a call was answered before the ping.
fn read_until_ping(socket: &mut TcpStream) -> io::Result<bool> {
    let mut is_answered = false;
    loop {
        match read_frame(socket)? {
            PING => return Ok(is_answered),
            kind => is_answered |= kind == HEADERS,
        }
    }
}

fn unless_closed(error: io::Error) -> io::Result<()> {
    use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
    if matches!(error.kind(), BrokenPipe | ConnectionReset | UnexpectedEof) { Ok(()) } else { Err(error) }
}
