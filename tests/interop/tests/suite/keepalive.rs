//! HTTP/2 pings of clients and servers, frame by frame: which pings etcd answers, which it sends, and when it closes
//! the connection. Every script runs against both etcd and the server under test; the received frames must be equal,
//! except for settings and window updates.

use std::io::{ErrorKind, Write};
use std::net::TcpStream;
use std::time::Duration;

use kvorum_api::etcdserverpb as pb;
use kvorum_interop::pair::Half;
use kvorum_testkit::frames::{
    self, ACK, DATA, END_HEADERS, GOAWAY, HEADERS, PING, PREFACE, RST_STREAM, SETTINGS, frame,
};
use kvorum_testkit::tools;
use prost::Message;

const CANCEL: [u8; 4] = [0, 0, 0, 8];

const MEASURING: [u8; 8] = [2, 4, 16, 16, 9, 14, 7, 7];

/// Time without any frame after which the test fails.
const SILENCE_MAX: Duration = Duration::from_secs(20);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Frame {
    /// The last frame of a message.
    Data,
    Headers,
    /// A ping acknowledgement with its payload.
    PingAck(Vec<u8>),
    Ping,
    /// Last stream, error code, debug data.
    GoAway(u32, u32, String),
    Closed,
}

struct Connection {
    socket: TcpStream,
    /// Payload of the last ping received.
    ping: Vec<u8>,
    /// Data of an incomplete message.
    data: Vec<u8>,
}

impl Connection {
    fn open(half: &Half) -> Self {
        let address = half.member.url().trim_start_matches("http://").to_owned();
        let socket = TcpStream::connect(address).expect("the member listens");
        socket.set_read_timeout(Some(SILENCE_MAX)).expect("a time above zero");
        let mut connection = Self { socket, ping: Vec::new(), data: Vec::new() };
        connection.send(&[PREFACE, &frame(SETTINGS, 0, 0, &[]), &frame(SETTINGS, ACK, 0, &[])].concat());
        connection
    }

    fn send(&mut self, bytes: &[u8]) {
        // If the peer has closed the connection, reading reports it.
        self.socket.write_all(bytes).ok();
    }

    fn send_pings(&mut self, count: u8) {
        let pings: Vec<u8> = (0..count).flat_map(|number| frame(PING, 0, 0, &[number; 8])).collect();
        self.send(&pings);
    }

    /// The next relevant frame.
    fn next(&mut self) -> Frame {
        loop {
            let frames::Frame { kind, flags, payload, .. } = match frames::read_frame(&mut self.socket) {
                Ok(frame) => frame,
                Err(error) if error.kind() == ErrorKind::WouldBlock => panic!("no frame received in time"),
                Err(_) => return Frame::Closed,
            };
            let word = |at: usize| u32::from_be_bytes(payload[at..at + 4].try_into().expect("four bytes"));
            match kind {
                DATA => {
                    self.data.extend(payload);
                    if is_message(&self.data) {
                        self.data.clear();
                        return Frame::Data;
                    }
                }
                HEADERS => return Frame::Headers,
                PING if flags & ACK != 0 => return Frame::PingAck(payload),
                // grpc-go measures the connection with pings when data arrive (its BDP estimator).
                PING if payload == MEASURING => {}
                PING => {
                    self.ping = payload;
                    return Frame::Ping;
                }
                GOAWAY => {
                    let text = String::from_utf8_lossy(&payload[8..]).into_owned();
                    return Frame::GoAway(word(0), word(4), text);
                }
                _ => {}
            }
        }
    }

    /// All frames until the connection is closed.
    fn rest(&mut self) -> Vec<Frame> {
        let mut frames = Vec::new();
        while frames.last() != Some(&Frame::Closed) {
            frames.push(self.next());
        }
        frames
    }

    fn expect_ping_acks(&mut self, count: u8) {
        for number in 0..count {
            assert_eq!(self.next(), Frame::PingAck(vec![number; 8]));
        }
    }
}

/// Whether these bytes are a complete message with its prefix.
fn is_message(data: &[u8]) -> bool {
    matches!(data, [_, a, b, c, d, message @ ..] if message.len() == u32::from_be_bytes([*a, *b, *c, *d]) as usize)
}

/// Frames that create a watch on stream 1.
fn create_watch() -> Vec<u8> {
    let mut block = vec![0x83, 0x86];
    let mut literal = |name: &[u8], value: &[u8]| {
        block.extend(name);
        block.push(u8::try_from(value.len()).expect("short"));
        block.extend(value);
    };
    literal(&[0x01], b"member");
    literal(&[0x04], b"/etcdserverpb.Watch/Watch");
    literal(&[0x0f, 0x10], b"application/grpc");
    literal(&[0x00, 2, b't', b'e'], b"trailers");
    let create = pb::WatchCreateRequest { key: "k".into(), ..Default::default() };
    let request = pb::watch_request::RequestUnion::CreateRequest(create);
    let message = pb::WatchRequest { request_union: Some(request) }.encode_to_vec();
    let body = [&[0, 0, 0, 0, u8::try_from(message.len()).expect("short")], &message[..]].concat();
    [frame(HEADERS, END_HEADERS, 1, &block), frame(DATA, 0, 1, &body)].concat()
}

/// Runs a script against both servers and compares the received frames.
async fn both(flags: &[&str], script: fn(Connection) -> Vec<Frame>) -> Option<Vec<Frame>> {
    let server = tools::server_under_test();
    let etcd = tools::or_skip(tools::etcd())?;
    let left = Half::start(&etcd, flags).await;
    let right = Half::start(&server, flags).await;
    let (one, other) = std::thread::scope(|scope| {
        let run = |half| scope.spawn(move || script(Connection::open(half)));
        let one = run(&left);
        let other = run(&right);
        (one.join().expect("etcd's script"), other.join().expect("our script"))
    });
    assert_eq!(one, other);
    Some(one)
}

const CALM: u32 = 11;

#[tokio::test]
async fn a_client_without_calls_may_not_ping() {
    let Some(frames) = both(&["--grpc-keepalive-min-time=1ns"], |mut connection| {
        connection.send_pings(4);
        connection.expect_ping_acks(4);
        connection.rest()
    })
    .await
    else {
        return;
    };
    assert_eq!(frames, [Frame::GoAway(0, CALM, "too_many_pings".to_owned()), Frame::Closed]);
}

#[tokio::test]
async fn a_client_with_calls_may_ping_as_often_as_the_flag_says() {
    let script = |mut connection: Connection| {
        connection.send(&create_watch());
        let mut begun = vec![connection.next(), connection.next()];
        for _ in 0..10 {
            connection.send_pings(1);
            connection.expect_ping_acks(1);
        }
        // When the call ends, frequent pings are no longer allowed.
        connection.send(&frame(RST_STREAM, 0, 1, &CANCEL));
        connection.send_pings(3);
        connection.expect_ping_acks(3);
        begun.extend(connection.rest());
        begun
    };
    let Some(frames) = both(&["--grpc-keepalive-min-time=1ns"], script).await else { return };
    let calm = Frame::GoAway(1, CALM, "too_many_pings".to_owned());
    assert_eq!(frames, [Frame::Headers, Frame::Data, calm, Frame::Closed]);
}

#[tokio::test]
async fn a_response_resets_the_ping_count() {
    let script = |mut connection: Connection| {
        connection.send_pings(3);
        connection.expect_ping_acks(3);
        connection.send(&create_watch());
        let mut begun = vec![connection.next(), connection.next()];
        // The response has reset the count, so the first of these is allowed and the fourth is one too many.
        connection.send_pings(4);
        connection.expect_ping_acks(4);
        begun.extend(connection.rest());
        begun
    };
    let Some(frames) = both(&["--grpc-keepalive-min-time=1h"], script).await else { return };
    let calm = Frame::GoAway(1, CALM, "too_many_pings".to_owned());
    assert_eq!(frames, [Frame::Headers, Frame::Data, calm, Frame::Closed]);
}

#[tokio::test]
async fn a_silent_client_is_pinged_and_disconnected() {
    let script = |mut connection: Connection| {
        let first = connection.next();
        let answer = frame(PING, ACK, 0, &connection.ping);
        connection.send(&answer);
        let mut frames = vec![first];
        frames.extend(connection.rest());
        frames
    };
    let flags = ["--grpc-keepalive-interval=1s", "--grpc-keepalive-timeout=1s"];
    let Some(frames) = both(&flags, script).await else { return };
    assert_eq!(frames, [Frame::Ping, Frame::Ping, Frame::Closed]);
}
