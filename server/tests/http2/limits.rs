//! The limits of HTTP/2, each at its value and just above, at a member and at the gRPC proxy.

use kvorum_testkit::process::{Member, Proxy};
use kvorum_testkit::tools;

use crate::first_request;
use crate::frames::*;

/// The stream of the call that shows whether the connection has survived.
const LAST: u32 = 9_001;

fn headers(stream: u32) -> Vec<u8> {
    frame(HEADERS, END_HEADERS, stream, &first_request("localhost"))
}

fn continuations(count: usize) -> Vec<u8> {
    let first = frame(HEADERS, 0, LAST, &first_request("localhost"));
    [first, frame(CONTINUATION, 0, LAST, &[]).repeat(count - 1), frame(CONTINUATION, END_HEADERS, LAST, &[])].concat()
}

/// The first empty frame of a stream does not count.
fn empty_frames(count: usize) -> Vec<u8> {
    [headers(LAST), frame(DATA, 0, LAST, &[]).repeat(1 + count)].concat()
}

/// A window larger than the maximum is an error of its stream.
fn errors(count: usize) -> Vec<u8> {
    let error = |stream| [headers(stream), frame(WINDOW_UPDATE, 0, stream, &i32::MAX.to_be_bytes())].concat();
    (1..).step_by(2).take(count).flat_map(error).chain(headers(LAST)).collect()
}

fn unknown_frame(bytes: usize) -> Vec<u8> {
    [frame(0xbe, 0, 0, &vec![0; bytes]), headers(LAST)].concat()
}

fn header_table(bytes: usize) -> Vec<u8> {
    let update = [0x3f, (bytes - 31) as u8 | 0x80, ((bytes - 31) >> 7) as u8];
    frame(HEADERS, END_HEADERS, LAST, &[&update[..], &first_request("localhost")].concat())
}

#[test]
fn frames_up_to_each_limit_are_accepted_and_one_more_ends_the_connection() {
    let program = tools::server_under_test();
    let member = Member::start(&program, &[]).expect("the member starts");
    let proxy = Proxy::start(&program, "grpc-proxy", &[member.url()], &[]).expect("the proxy starts");
    for address in [member.url().trim_start_matches("http://"), proxy.address()] {
        let limits: [(fn(usize) -> _, _); 5] =
            [(continuations, 6), (empty_frames, 100), (errors, 1024), (unknown_frame, 16_384), (header_table, 4096)];
        for (frames, limit) in limits {
            let is_answered = |count| {
                let mut client = Client::connect_to(address);
                client.acknowledge();
                client.send_bytes(&[frames(count), frame(DATA, END_STREAM, LAST, &[0; 5])].concat());
                let mut received = std::iter::from_fn(|| client.try_next()).take_while(|frame| frame.kind != GOAWAY);
                received.any(|frame| (frame.kind, frame.stream) == (DATA, LAST))
            };
            assert_eq!([limit, limit + 1].map(is_answered), [true, false], "{limit} at {address}");
        }

        // The client's windows: the setting 4 for a stream, and an update for the connection.
        let mut client = Client::connect_to(address);
        assert!(client.next().payload.chunks(6).any(|setting| setting == [0, 4, 0, 16, 0, 0]));
        let update = std::iter::from_fn(|| client.try_next()).find(|frame| frame.kind == WINDOW_UPDATE);
        assert_eq!(update.expect("an update").payload, ((4_u32 << 20) - 65_535).to_be_bytes());
    }
}
