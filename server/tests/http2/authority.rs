//! Clients with an invalid `:authority` are served like any others. These tests send raw HTTP/2 frames, since no
//! library sends such a header on request.

use std::io::Read;

use kvorum_embedded::Member;

use crate::frames::{Client, GOAWAY, RST_STREAM};
use crate::{CONTENT_TYPE, expect_status, first_request, request};

/// PROTOCOL_ERROR as encoded in frames (RFC 9113, section 7).
const PROTOCOL_ERROR: [u8; 4] = [0, 0, 0, 1];

/// The same request again, by the two newest entries of the HPACK table (index 62 is the authority).
fn next_request() -> Vec<u8> {
    [&[0x83, 0x86, 0x80 | 63, 0x80 | 62], CONTENT_TYPE].concat()
}

#[test]
fn clients_with_an_invalid_authority_are_served() {
    let member = Member::start();
    for authority in [
        "127.0.0.1:2379",
        "http://127.0.0.1:2379",
        "unix:///run/etcd.sock",
        "#initially=[http://127.0.0.1:2379]",
        "127.0.0.1:2379,127.0.0.2:2379",
        "/run/etcd.sock",
        "run%2Fetcd.sock",
        "",
        "my host:2379",
    ] {
        let mut client = Client::connect(&member);
        request(&mut client, 1, &first_request(authority));
        expect_status(&mut client, 1, authority);
        request(&mut client, 3, &next_request());
        expect_status(&mut client, 3, authority);
    }
}

/// A known limitation: the first request of a connection decides whether the authority is checked.
#[test]
fn an_invalid_authority_after_a_valid_one_is_refused() {
    let member = Member::start();
    let mut client = Client::connect(&member);
    request(&mut client, 1, &first_request("127.0.0.1:2379"));
    expect_status(&mut client, 1, "a valid authority");
    request(&mut client, 3, &first_request("http://127.0.0.1:2379"));
    let (frame, _) = client.end();
    assert_eq!((frame.kind, frame.stream, &frame.payload[..]), (RST_STREAM, 3, &PROTOCOL_ERROR[..]));
    request(&mut client, 5, &first_request("127.0.0.1:2379"));
    expect_status(&mut client, 5, "the connection still works");
}

#[test]
fn an_invalid_header_block_ends_the_connection() {
    let member = Member::start();
    for authority in ["127.0.0.1:2379", "http://127.0.0.1:2379"] {
        let mut client = Client::connect(&member);
        request(&mut client, 1, &first_request(authority));
        expect_status(&mut client, 1, authority);
        // Refers to an entry that the HPACK table does not have.
        request(&mut client, 3, &[0x83, 0x86, 0xff, 0x00]);
        let (frame, _) = client.end();
        assert_eq!((frame.kind, &frame.payload[4..8]), (GOAWAY, &PROTOCOL_ERROR[..]), "{authority}");
        let mut rest = Vec::new();
        // The member may close with some of our bytes unread, which resets the connection.
        drop(client.stream.read_to_end(&mut rest));
    }
}
