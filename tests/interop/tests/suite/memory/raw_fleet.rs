//! Many clients that write their HTTP/2 frames themselves, so that all their requests arrive at the same moment.

use std::io::{self, Read, Write};
use std::net::TcpStream;

use kvorum_testkit::process::Member;
use kvorum_testkit::wait;
use prost::Message;
use rustix::process::Signal;

const PING: u8 = 6;

pub fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    [&(payload.len() as u32).to_be_bytes()[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// Begins a call of the KV service.
pub fn headers(stream: u32, method: &str) -> Vec<u8> {
    let path = format!("/etcdserverpb.KV/{method}");
    let block = [b"\x83\x86\x04", &[path.len() as u8][..], path.as_bytes(), b"\x01\x01m\x0f\x10\x10application/grpc"];
    frame(1, 4, stream, &block.concat())
}

pub struct RawFleet(Vec<TcpStream>);

impl RawFleet {
    pub fn connect(member: &Member, connections: usize) -> Self {
        let preface = [b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", &frame(4, 0, 0, b"")[..]].concat();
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
    /// No connection takes more than 64 KiB of replies.
    pub fn call(&mut self, member: &mut Member, calls: u32, method: &str, request: &impl Message) {
        let message = [&[0][..], &(request.encoded_len() as u32).to_be_bytes(), &request.encode_to_vec()].concat();
        let call = |number: u32| [headers(2 * number + 1, method), frame(0, 1, 2 * number + 1, &message)].concat();
        let frames = Vec::from_iter((0..calls).flat_map(call).chain(frame(PING, 0, 0, &[0; 8])));
        self.send_at_once(member, &frames);

        for socket in &mut self.0 {
            read_until_ping(socket).or_else(unless_closed).expect("the member reads on");
        }
    }
}

/// Returns the frame's kind.
fn read_frame(socket: &mut TcpStream) -> io::Result<u8> {
    let mut head = [0; 9];
    socket.read_exact(&mut head)?;
    socket.read_exact(&mut vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize])?;
    Ok(head[3])
}

fn read_until_ping(socket: &mut TcpStream) -> io::Result<()> {
    while read_frame(socket)? != PING {}
    Ok(())
}

fn unless_closed(error: io::Error) -> io::Result<()> {
    use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
    if matches!(error.kind(), BrokenPipe | ConnectionReset | UnexpectedEof) { Ok(()) } else { Err(error) }
}
