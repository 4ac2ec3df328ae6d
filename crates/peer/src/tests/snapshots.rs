use std::io::{Read, Write};
use std::net::TcpStream;

use bytes::BytesMut;
use kvorum_api::MemberId;
use kvorum_api::raftpb::{Message, MessageType, Snapshot, SnapshotMetadata};

use super::world::{CLUSTER, Node, ask, heartbeat};
use crate::framing::encode_message;
use crate::{DatabaseFormat, SnapshotSource};
use kvorum_base::ids::to_hex;

pub fn snapshot(from: u64, to: u64, index: u64) -> Message {
    let metadata = SnapshotMetadata { conf_state: None, index: Some(index), term: Some(2) };
    Message {
        r#type: Some(MessageType::MsgSnap.into()),
        from: Some(from),
        to: Some(to),
        term: Some(2),
        snapshot: Some(Snapshot { data: Some("{}".into()), metadata: Some(metadata) }),
        ..Message::default()
    }
}

fn database(length: usize) -> Vec<u8> {
    (0..length).map(|index| u8::try_from(index % 251).expect("below 251")).collect()
}

#[test]
fn a_database_arrives_complete_with_its_message() {
    let one = Node::start(1);
    let two = Node::start(2);
    one.transport.add_peer(MemberId(2), &two.urls()).expect("a URL");
    for format in [DatabaseFormat::Bolt, DatabaseFormat::Records] {
        for (index, length) in [(0x1f, 5_000_003), (0x20, 0), (0x21, 1)] {
            let source = SnapshotSource::new(std::io::Cursor::new(database(length)), length as u64).in_format(format);
            one.transport.send_snapshot(snapshot(1, 2, index), source);
            assert_eq!(one.recorder.wait("the result", |notes| notes.snapshots_sent.pop()), (2, true));
            let (message, received, read) = two.recorder.wait("the snapshot", |notes| notes.snapshots.pop());
            assert_eq!((message, received), (snapshot(1, 2, index), format));
            assert!(read.expect("it is complete") == database(length));
        }
    }
    assert_eq!(one.transport.metrics()[0].snapshots_sent.value(), 6);
}

#[test]
fn records_are_only_for_a_member_that_said_so_with_its_last_message() {
    let one = Node::start(1);
    let two = Node::start(2);
    let known = || (one.transport.database_format(MemberId(2)), one.transport.has_etcd_peer());
    one.transport.add_peer(MemberId(2), &two.urls()).expect("a URL");
    assert_eq!(known(), (DatabaseFormat::Bolt, false));
    let headers = headers();
    let headers: Vec<&str> = headers.iter().map(String::as_str).collect();
    assert_eq!(
        ask(one.address, "POST", "/raft", &headers, &prost::Message::encode_to_vec(&heartbeat(2, 1, 1))).status,
        204
    );
    assert_eq!(known(), (DatabaseFormat::Bolt, true));
    two.transport.add_peer(MemberId(1), &one.urls()).expect("a URL");
    two.transport.send(vec![heartbeat(2, 1, 2)]);
    one.recorder.wait("both messages", |notes| (notes.messages.len() == 2).then_some(()));
    assert_eq!(known(), (DatabaseFormat::Records, false));
}

#[test]
fn failed_transfers_are_reported() {
    let one = Node::start(1);
    let two = Node::start(2);
    one.transport.send_snapshot(snapshot(1, 9, 1), SnapshotSource::new(&b""[..], 0));
    assert_eq!(one.recorder.wait("the result", |notes| notes.snapshots_sent.pop()), (9, false));
    one.transport.add_peer(MemberId(2), &two.urls()).expect("a URL");
    // Fewer bytes than announced.
    one.transport.send_snapshot(snapshot(1, 2, 1), SnapshotSource::new(&b"short"[..], 1_000_000));
    assert_eq!(one.recorder.wait("the result", |notes| notes.snapshots_sent.pop()), (2, false));
    // A message for another member.
    one.transport.add_peer(MemberId(3), &two.urls()).expect("a URL");
    one.transport.send_snapshot(snapshot(1, 3, 1), SnapshotSource::new(&b"x"[..], 1));
    assert_eq!(one.recorder.wait("the result", |notes| notes.snapshots_sent.pop()), (3, false));
    assert!(
        two.recorder.wait("the current notes", |notes| Some(notes.snapshots.iter().all(|(.., read)| read.is_err())))
    );
    assert!(!one.recorder.wait("the current notes", |notes| Some(notes.removed_by_peer.is_some())));
}

fn headers() -> Vec<String> {
    let cluster = format!("X-Etcd-Cluster-ID: {}", to_hex(CLUSTER));
    vec![cluster, "X-Server-Version: 3.7.5".to_owned(), "X-Min-Cluster-Version: 3.0.0".to_owned()]
}

/// Sends all but the last byte of a database.
fn begin_transfer(two: &Node) -> TcpStream {
    let mut body = BytesMut::new();
    encode_message(&snapshot(1, 2, 5), &mut body);
    body.extend_from_slice(&database(300_000));
    let mut request = format!("POST /raft/snapshot HTTP/1.1\r\nHost: x\r\n{}\r\n", headers().join("\r\n"));
    request.push_str(&format!("Content-Length: {}\r\n\r\n", body.len() + 1));
    let mut stream = TcpStream::connect(two.address).expect("connected");
    stream.write_all(request.as_bytes()).expect("written");
    stream.write_all(&body).expect("written");
    stream
}

#[test]
fn an_interrupted_transfer_is_an_error_for_its_reader() {
    let two = Node::start(2);
    begin_transfer(&two).shutdown(std::net::Shutdown::Write).expect("shut down");
    let (.., read) = two.recorder.wait("the snapshot", |notes| notes.snapshots.pop());
    assert_eq!(read.expect_err("a byte is missing").to_string(), "the transfer was interrupted");
}

#[test]
fn a_silent_sender_is_given_up_when_a_later_term_begins() {
    let two = Node::start(2);
    let mut stream = begin_transfer(&two);
    two.recorder.change(|notes| notes.term = 3);
    let mut answer = String::new();
    stream.read_to_string(&mut answer).expect("closed");
    assert!(answer.ends_with("(its sender is no longer the leader)\n"), "{answer}");
}

#[test]
fn malformed_snapshots_are_refused_with_etcds_texts() {
    let two = Node::start(2);
    let headers = headers();
    let headers: Vec<&str> = headers.iter().map(String::as_str).collect();
    let post = |body: &[u8]| {
        let answer = ask(two.address, "POST", "/raft/snapshot", &headers, body);
        (answer.status, answer.body)
    };
    let mut wrong_type = BytesMut::new();
    encode_message(&Message { r#type: Some(MessageType::MsgApp.into()), ..snapshot(1, 2, 5) }, &mut wrong_type);
    let mut no_metadata = BytesMut::new();
    encode_message(&Message { snapshot: None, ..snapshot(1, 2, 5) }, &mut no_metadata);
    let wrong = (400, "wrong raft message type\n".to_owned());
    assert_eq!(post(&wrong_type), wrong);
    assert_eq!(post(&no_metadata), wrong);
    let decode = |reason: &str| (400, format!("failed to decode raft message ({reason})\n"));
    assert_eq!(post(b""), decode("unexpected EOF"));
    assert_eq!(post(&[0, 0, 0, 0, 0, 0, 0, 9, 1]), decode("unexpected EOF"));
    assert_eq!(post(&[0xff; 30]), decode("rafthttp: error limit exceeded"));
    assert_eq!(post(&[0, 0, 0, 0, 4, 0, 0, 1]), decode("rafthttp: error limit exceeded"));
    assert_eq!(post(&[0, 0, 0, 0, 0, 0, 0, 1, 0xff]).0, 400);
    let mut other = BytesMut::new();
    encode_message(&snapshot(1, 7, 5), &mut other);
    assert_eq!(post(&other), (412, r#"{"message":"cannot process message to mismatch member"}"#.to_owned()));
    assert!(two.recorder.wait("the current notes", |notes| Some(notes.snapshots.is_empty())));
}
