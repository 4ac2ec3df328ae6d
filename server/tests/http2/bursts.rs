//! Bursts of ordinary clients, which must close neither a member's connection nor the gRPC proxy's.

use kvorum_api::framing::Unframer;
use kvorum_testkit::process::{Member, Proxy};
use kvorum_testkit::tools;

use crate::frames::{Client, DATA, END_HEADERS, END_STREAM, GOAWAY, HEADERS, RST_STREAM, WINDOW_UPDATE, frame};

/// Renews lease 1.
const KEEP_ALIVE: &[u8] = b"\0\0\0\0\x02\x08\x01";
/// Reads the key `a`.
const RANGE: &[u8] = b"\0\0\0\0\x03\x0a\x01a";
/// Create watch 1 on the key `a`, and cancel it.
const CREATE_WATCH: &[u8] = b"\0\0\0\0\x07\x0a\x05\x0a\x01a\x38\x01";
const CANCEL_WATCH: &[u8] = b"\0\0\0\0\x04\x12\x02\x08\x01";
const CANCEL: u32 = 8;

fn with_member_and_proxy(test: impl Fn(&mut Client)) {
    let program = tools::server_under_test();
    let member = Member::start(&program, &[]).expect("the member starts");
    let proxy = Proxy::start(&program, "grpc-proxy", &[member.url()], &[]).expect("the proxy starts");
    for (name, address) in [("member", member.url().trim_start_matches("http://")), ("proxy", proxy.address())] {
        println!("at the {name}");
        let mut client = Client::connect_to(address);
        client.acknowledge();
        test(&mut client);
    }
}

pub fn open(stream: u32, method: &str) -> Vec<u8> {
    open_path(stream, &format!("/etcdserverpb.{method}"))
}

pub fn open_path(stream: u32, path: &str) -> Vec<u8> {
    let block = [&[0x83, 0x86, 0x04, path.len() as u8], path.as_bytes(), b"\x01\x09localhost", crate::CONTENT_TYPE];
    frame(HEADERS, END_HEADERS, stream, &block.concat())
}

fn range(stream: u32) -> Vec<u8> {
    [open(stream, "KV/Range"), frame(DATA, END_STREAM, stream, RANGE)].concat()
}

fn expect_served(client: &mut Client, stream: u32) {
    client.send_bytes(&range(stream));
    client.expect_end_of(stream);
}

/// Sends each message in a frame of its own, and expects as many answers. The window for these opens only after the
/// last request, so the handler stops reading meanwhile.
fn expect_answers(client: &mut Client, method: &str, messages: &[&[u8]], rounds: usize) {
    let round: Vec<u8> = messages.iter().flat_map(|message| frame(DATA, 0, 1, message)).collect();
    let window = frame(WINDOW_UPDATE, 0, 1, &(1_u32 << 30).to_be_bytes());
    client.send_bytes(&[open(1, method), round.repeat(rounds), window].concat());
    let mut answers = Unframer::default();
    let mut count = 0;
    while count < messages.len() * rounds {
        let frame = client.next();
        assert!(!matches!(frame.kind, GOAWAY | RST_STREAM), "{}", String::from_utf8_lossy(&frame.payload));
        if frame.kind == DATA {
            answers.push(frame.payload.into());
            count += std::iter::from_fn(|| answers.take()).count();
        }
    }
}

#[test]
fn keep_alives_of_many_leases() {
    with_member_and_proxy(|client| expect_answers(client, "Lease/LeaseKeepAlive", &[KEEP_ALIVE], 40_000));
}

#[test]
#[ignore = "long"]
fn watches_that_are_created_and_canceled() {
    with_member_and_proxy(|client| expect_answers(client, "Watch/Watch", &[CREATE_WATCH, CANCEL_WATCH], 10_000));
}

#[test]
fn calls_that_timed_out_during_a_pause() {
    with_member_and_proxy(|client| {
        let canceled = |stream| [range(stream), frame(RST_STREAM, 0, stream, &CANCEL.to_be_bytes())].concat();
        client.send_bytes(&(1..20_000).step_by(2).flat_map(canceled).collect::<Vec<u8>>());
        expect_served(client, 20_001);
    });
}

/// A member without a leader refuses streams as soon as it has their headers, like these.
#[test]
fn messages_that_were_on_their_way_when_their_calls_were_refused() {
    with_member_and_proxy(|client| {
        let streams = || (1..4_000).step_by(2);
        client.send_bytes(&streams().flat_map(|stream| open(stream, "Lease/Unknown")).collect::<Vec<u8>>());
        client.expect_end_of(3_999);
        client.send_bytes(
            &streams().flat_map(|stream| frame(DATA, 0, stream, KEEP_ALIVE).repeat(10)).collect::<Vec<u8>>(),
        );
        expect_served(client, 4_001);
    });
}
