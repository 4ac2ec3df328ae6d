//! Denial-of-service attacks by means of HTTP/2. Each must end in an error on its own connection, or have no effect,
//! while another client is served.

use std::collections::BTreeSet;
use std::time::Duration;

use kvorum_config::{BufferLimits, Config, ConnectionLimits};
use kvorum_embedded::Member;
use kvorum_server::start::Running;

use crate::frames::{
    CONTINUATION, Client, DATA, END_HEADERS, END_STREAM, Frame, GOAWAY, HEADERS, PING, PRIORITY, RST_STREAM, SETTINGS,
    WINDOW_UPDATE, frame,
};
use crate::{expect_status, first_request, request};

// Error codes (RFC 9113, section 7).
const PROTOCOL_ERROR: u32 = 1;
const REFUSED_STREAM: u32 = 7;
const CANCEL: u32 = 8;
const ENHANCE_YOUR_CALM: u32 = 11;

/// "etcdserver: too many requests" in HPACK's Huffman code, as sent the first time on a connection.
const TOO_MANY_REQUESTS: &[u8] = &[
    0x2a, 0x49, 0x22, 0x0b, 0x67, 0x72, 0xd9, 0x71, 0x44, 0x9c, 0xea, 0x52, 0x3a, 0xbd, 0x29, 0x61, 0x7b, 0x5a, 0x54,
    0x25, 0x1f,
];

fn start_with(change: impl FnOnce(&mut Config)) -> Member {
    Member::start_with(|config| {
        config.requests.connection_threads = 1;
        change(config);
    })
}

/// Asserts that a new connection is served.
fn expect_served(member: &Running, why: &str) {
    let mut client = Client::connect(member);
    request(&mut client, 1, &first_request("localhost"));
    expect_status(&mut client, 1, why);
    assert_eq!(member.core().lifecycle.failure(), None, "{why}");
}

/// The error code in the GOAWAY frame that ends the connection, or None if it was closed without one.
fn go_away(client: &mut Client) -> Option<u32> {
    loop {
        let frame = client.try_next()?;
        if frame.kind == GOAWAY {
            return Some(code(&frame.payload[4..]));
        }
    }
}

fn code(bytes: &[u8]) -> u32 {
    u32::from_be_bytes([bytes[0], bytes[1], bytes[2], bytes[3]])
}

fn requests(count: u32, mut then: impl FnMut(&mut Vec<u8>, u32)) -> Vec<u8> {
    let mut bytes = Vec::new();
    for call in 0..count {
        let stream = 2 * call + 1;
        bytes.extend(frame(HEADERS, END_HEADERS, stream, &first_request("localhost")));
        then(&mut bytes, stream);
    }
    bytes
}

/// Canceling requests immediately must not buy work beyond the limit of concurrent calls. A paused member finds the
/// same frames of an honest client, so the connection stays, and the calls are dropped.
#[test]
fn cve_2023_44487_rapid_reset() {
    const CALLS: u32 = 20_000;
    let member = Member::start();
    let mut client = Client::connect(&member);
    client.acknowledge();
    let put = framed(&kvorum_testkit::client::put("a", "1"));
    let call = |stream| {
        [frame(HEADERS, END_HEADERS, stream, &kv_request("Put")), frame(DATA, END_STREAM, stream, &put)].concat()
    };
    let canceled = |stream| [call(stream), frame(RST_STREAM, 0, stream, &CANCEL.to_be_bytes())].concat();
    client.send_bytes(&(1..2 * CALLS).step_by(2).flat_map(canceled).collect::<Vec<u8>>());
    expect_served(&member, "beside rapid resets");
    client.send_bytes(&call(2 * CALLS + 1));
    client.expect_end_of(2 * CALLS + 1);
    // A call begins only if a read from the socket ends between its message and its reset.
    let revision = member.core().reader.revision();
    assert!((2..i64::from(CALLS / 20)).contains(&revision), "{revision}");
}

/// The same one at a time, so that each request has begun before it is canceled: this costs work, but nothing
/// accumulates.
#[test]
fn cve_2023_44487_resets_of_calls_in_progress() {
    let member = Member::start();
    let mut client = Client::connect(&member);
    for call in 0..300 {
        let stream = 4 * call + 1;
        client.send(HEADERS, END_HEADERS, stream, &first_request("localhost"));
        request(&mut client, stream + 2, &first_request("localhost"));
        expect_status(&mut client, stream + 2, "after a call in progress");
        client.send(RST_STREAM, 0, stream, &CANCEL.to_be_bytes());
    }
    expect_served(&member, "after resets");
}

/// Endless headers, in small frames and in empty ones, for the first and for the second request of a connection.
#[test]
fn cve_2023_45288_continuation_flood() {
    let member = Member::start();
    for (first, payload) in [(true, vec![0; 0]), (false, vec![0; 0]), (true, field(1_000)), (false, field(1_000))] {
        let mut client = Client::connect(&member);
        let mut stream = 1;
        if !first {
            request(&mut client, 1, &first_request("localhost"));
            expect_status(&mut client, 1, "the first request");
            stream = 3;
        }
        let mut bytes = frame(HEADERS, 0, stream, &first_request("localhost"));
        for _ in 0..10_000 {
            bytes.extend(frame(CONTINUATION, 0, stream, &payload));
        }
        client.send_bytes(&bytes);
        let end = go_away(&mut client);
        assert!(matches!(end, Some(ENHANCE_YOUR_CALM) | None), "{end:?}, first {first}, {} bytes", payload.len());
    }
    expect_served(&member, "after continuation floods");
}

/// An HPACK field with this value length that is never indexed.
fn field(length: usize) -> Vec<u8> {
    let mut bytes = vec![0x10, 1, b'x'];
    integer(length, &mut bytes);
    bytes.resize(bytes.len() + length, b'v');
    bytes
}

/// Encodes an HPACK integer with a 7-bit prefix.
fn integer(mut value: usize, bytes: &mut Vec<u8>) {
    if value < 127 {
        return bytes.push(value as u8);
    }
    bytes.push(127);
    value -= 127;
    while value >= 128 {
        bytes.push((value % 128) as u8 | 128);
        value /= 128;
    }
    bytes.push(value as u8);
}

/// Invalid frames that make the server reset the stream instead of the client.
#[test]
fn cve_2025_8671_made_you_reset() {
    let member = Member::start();
    let mut client = Client::connect(&member);
    // A window larger than the maximum is a stream error.
    let bytes = requests(3_000, |bytes, stream| {
        bytes.extend(frame(WINDOW_UPDATE, 0, stream, &0x7fff_ffff_u32.to_be_bytes()));
    });
    client.send_bytes(&bytes);
    assert_eq!(go_away(&mut client), Some(ENHANCE_YOUR_CALM));
    let mut client = Client::connect(&member);
    // Data after the end of a request.
    let bytes = requests(3_000, |bytes, stream| {
        bytes.extend(frame(DATA, END_STREAM, stream, &[0; 5]));
        bytes.extend(frame(DATA, END_STREAM, stream, &[0; 5]));
    });
    client.send_bytes(&bytes);
    let end = go_away(&mut client);
    assert!(end.is_some(), "the connection is still open");
    expect_served(&member, "after resets by the server");
}

#[test]
fn cve_2019_9512_pings() {
    let member = Member::start();
    let mut client = Client::connect(&member);
    client.send_bytes(&frame(PING, 0, 0, &[7; 8]).repeat(10_000));
    assert_eq!(go_away(&mut client), Some(ENHANCE_YOUR_CALM));
    expect_served(&member, "after pings");
}

/// Every settings frame must be acknowledged. If the client does not read, the server stops reading from it, so
/// acknowledgements do not accumulate.
#[test]
fn cve_2019_9515_settings() {
    let member = Member::start();
    let mut client = Client::connect(&member);
    client.send_bytes(&frame(SETTINGS, 0, 0, &[0, 4, 0, 1, 0, 0]).repeat(20_000));
    expect_served(&member, "beside settings");
    request(&mut client, 1, &first_request("localhost"));
    expect_status(&mut client, 1, "after settings");
}

/// Frames without content, and frames that have no effect.
#[test]
fn cve_2019_9518_empty_frames() {
    let member = Member::start();
    let mut client = Client::connect(&member);
    let mut bytes = frame(HEADERS, END_HEADERS, 1, &first_request("localhost"));
    bytes.extend(frame(DATA, 0, 1, &[]).repeat(1_000));
    client.send_bytes(&bytes);
    assert_eq!(go_away(&mut client), Some(ENHANCE_YOUR_CALM));
    let mut client = Client::connect(&member);
    client.send_bytes(&frame(PRIORITY, 0, 3, &[0, 0, 0, 0, 1]).repeat(10_000));
    client.send_bytes(&frame(0xbe, 0xff, 5, &[1; 100]).repeat(10_000));
    request(&mut client, 1, &first_request("localhost"));
    expect_status(&mut client, 1, "after frames without effect");
    expect_served(&member, "after empty frames");
}

/// A few bytes that decompress to megabytes: a long field, indexed once and referenced many times.
#[test]
fn cve_2016_6581_hpack_bomb() {
    let member = Member::start();
    for first in [true, false] {
        let mut client = Client::connect(&member);
        let mut stream = 1;
        if !first {
            request(&mut client, 1, &first_request("localhost"));
            expect_status(&mut client, 1, "the first request");
            stream = 3;
        }
        let mut block = first_request("localhost");
        block.extend_from_slice(&[0x40, 1, b'x']);
        integer(3_000, &mut block);
        block.resize(block.len() + 3_000, b'v');
        // References to the newest entry of the table.
        block.resize(block.len() + 10_000, 0x80 | 62);
        client.send(HEADERS, END_HEADERS | END_STREAM, stream, &block);
        let end = go_away(&mut client);
        assert!(matches!(end, Some(ENHANCE_YOUR_CALM | PROTOCOL_ERROR)), "{end:?}");
    }
    expect_served(&member, "after bombs");
}

/// Calls beyond the announced maximum of concurrent streams are refused without being processed.
#[test]
fn streams_of_a_connection_are_limited() {
    for (flag, announced) in [(u32::MAX, 65_536), (10, 10)] {
        let member = start_with(|config| config.requests.max_concurrent_streams = flag);
        let mut client = Client::connect(&member);
        let settings = client.next();
        assert_eq!(settings.kind, SETTINGS);
        let announcement =
            settings.payload.chunks(6).find(|setting| setting[..2] == [0, 3]).expect("the maximum is announced");
        assert_eq!(code(&announcement[2..]), announced);
        if announced > 10 {
            continue;
        }
        client.send_bytes(&requests(11, |_, _| {}));
        let (refused, _) = client.end();
        assert_eq!((refused.kind, refused.stream, code(&refused.payload)), (RST_STREAM, 21, REFUSED_STREAM));
        client.send(DATA, END_STREAM, 1, &[0; 5]);
        expect_status(&mut client, 1, "one of the ten");
    }
}

const LIMITS: ConnectionLimits = ConnectionLimits {
    preface_time: Duration::from_secs(10),
    page_head_time: Duration::from_secs(10),
    peer_head_time: Duration::from_secs(10),
    client_connections: None,
    held: BufferLimits { connection_bytes: 500_000, thread_bytes: 1 << 30, connection_bytes_floor: 100_000 },
};

fn contains(frame: &Frame, bytes: &[u8]) -> bool {
    frame.payload.windows(bytes.len()).any(|window| window == bytes)
}

/// The header block of a KV call.
fn kv_request(method: &str) -> Vec<u8> {
    request_to(&format!("/etcdserverpb.KV/{method}"))
}

fn request_to(path: &str) -> Vec<u8> {
    let mut block = vec![0x83, 0x86, 0x04, path.len() as u8];
    block.extend_from_slice(path.as_bytes());
    block.extend_from_slice(b"\x01\x09localhost");
    block.extend_from_slice(crate::CONTENT_TYPE);
    block
}

/// A message with gRPC's five-byte prefix.
fn framed(message: &impl prost::Message) -> Vec<u8> {
    let mut bytes = vec![0];
    bytes.extend_from_slice(&(message.encoded_len() as u32).to_be_bytes());
    message.encode(&mut bytes).expect("a vector can grow");
    bytes
}

/// Puts a value of 200,000 bytes on stream 1 and returns the request that reads it.
fn put_large(client: &mut Client) -> Vec<u8> {
    use kvorum_api::etcdserverpb::{PutRequest, RangeRequest};
    let put = PutRequest { key: "large".into(), value: vec![7; 200_000].into(), ..Default::default() };
    client.send(HEADERS, END_HEADERS, 1, &kv_request("Put"));
    for piece in framed(&put).chunks(16_000) {
        client.send(DATA, 0, 1, piece);
    }
    client.send(DATA, END_STREAM, 1, &[]);
    let (end, _) = client.end();
    assert_eq!(end.kind, HEADERS, "{:?}", end.payload);
    framed(&RangeRequest { key: "large".into(), ..Default::default() })
}

/// Unread responses are buffered up to a limit. Beyond it the connection's calls are refused, while other clients are
/// served.
#[test]
fn unread_responses_are_limited() {
    let member = start_with(|config| config.requests.connection_limits = LIMITS);
    let mut client = Client::connect(&member);
    client.acknowledge();
    let range = put_large(&mut client);
    let read = |client: &mut Client, stream: u32| {
        client.send(HEADERS, END_HEADERS, stream, &kv_request("Range"));
        client.send(DATA, END_STREAM, stream, &range);
    };
    // Of each response the client accepts 65,535 bytes, its initial window.
    for call in 1..=10 {
        read(&mut client, 2 * call + 1);
    }
    let mut begun = BTreeSet::new();
    let mut refused = 0;
    let mut got = 0;
    while refused < 10 - begun.len() || got < 65_535 * begun.len() {
        let frame = client.next();
        match frame.kind {
            DATA => got += frame.payload.len(),
            HEADERS if frame.flags & END_STREAM == 0 => drop(begun.insert(frame.stream)),
            HEADERS => {
                assert!(refused > 0 || contains(&frame, TOO_MANY_REQUESTS), "{:?}", frame.payload);
                refused += 1;
            }
            _ => {}
        }
    }
    assert!((3..=7).contains(&refused), "{refused} of 10 refused");
    expect_served(&member, "beside unread responses");
    // The buffered responses arrive once the client opens its windows; then new calls are accepted.
    for call in 1..=10 {
        client.send(WINDOW_UPDATE, 0, 2 * call + 1, &1_000_000_u32.to_be_bytes());
    }
    for _ in refused..10 {
        assert_eq!(client.end().0.kind, HEADERS);
    }
    client.send(SETTINGS, 0, 0, &[0, 4, 0x7f, 0xff, 0xff, 0xff]);
    read(&mut client, 101);
    let (end, data) = client.end();
    assert_eq!((end.kind, end.stream), (HEADERS, 101));
    assert!(data.len() > 200_000);
}

/// Incomplete messages are buffered up to a limit.
#[test]
fn incomplete_messages_are_limited() {
    let member = start_with(|config| config.requests.connection_limits = LIMITS);
    let mut client = Client::connect(&member);
    client.acknowledge();
    for call in 0..30 {
        let stream = 2 * call + 1;
        client.send(HEADERS, END_HEADERS, stream, &kv_request("Put"));
        // The prefix announces a megabyte, but only 32 KB follow.
        client.send(DATA, 0, stream, &[&[0, 0, 16, 0, 0][..], &[7; 16_000]].concat());
        client.send(DATA, 0, stream, &[7; 16_000]);
    }
    let mut refused = 0;
    while refused < 10 {
        let (end, _) = client.end();
        // After refusing a call, the server resets its stream so that the client stops sending.
        if end.kind == RST_STREAM && end.payload == [0; 4] {
            continue;
        }
        assert_eq!(end.kind, HEADERS, "{:?}", end.payload);
        assert!(refused > 0 || contains(&end, TOO_MANY_REQUESTS), "{:?}", end.payload);
        refused += 1;
    }
    expect_served(&member, "beside incomplete messages");
}

/// A complete request counts until it is answered. These calls wait for a lock; others wait for a quorum.
#[test]
fn unanswered_requests_are_limited() {
    use kvorum_api::v3lockpb::LockRequest;
    let member = start_with(|config| config.requests.connection_limits = LIMITS);
    let mut client = Client::connect(&member);
    client.acknowledge();
    let lock = |client: &mut Client, stream: u32| {
        client.send(HEADERS, END_HEADERS, stream, &request_to("/v3lockpb.Lock/Lock"));
        client.send(DATA, END_STREAM, stream, &framed(&LockRequest { name: vec![7; 10_000].into(), lease: 0 }));
    };
    lock(&mut client, 1);
    assert!(client.end().1.len() > 10_000, "the first call gets the lock");

    // A short call follows each of the others, and is answered until the connection is full.
    let is_refused = |call: u32| {
        lock(&mut client, 4 * call - 1);
        request(&mut client, 4 * call + 1, &first_request("localhost"));
        contains(&client.end().0, TOO_MANY_REQUESTS)
    };
    assert!((1..=60).any(is_refused), "600 KB of requests wait");
    expect_served(&member, "beside unanswered requests");
}

/// A client that disconnects while responses wait for it affects no other client. (With debug assertions, h2 panics in
/// some of these cases.)
#[test]
fn disconnecting_with_unread_responses_affects_no_other_client() {
    let member = start_with(|_| {});
    let mut client = Client::connect(&member);
    client.acknowledge();
    let range = put_large(&mut client);
    for way in 0..6 {
        let mut leaving = Client::connect(&member);
        for call in 0..20 {
            leaving.send(HEADERS, END_HEADERS, 2 * call + 1, &kv_request("Range"));
            leaving.send(DATA, END_STREAM, 2 * call + 1, &range);
        }
        match way % 3 {
            0 => {}
            1 => drop(leaving.try_next()),
            _ => leaving.send(SETTINGS, 0, 1, &[]),
        }
        drop(leaving);
        request(&mut client, 2 * way + 3, &first_request("localhost"));
        expect_status(&mut client, 2 * way + 3, "an earlier connection");
        expect_served(&member, "beside disconnecting clients");
    }
}

/// grpc-go served paths without the leading slash, but rules that checked paths did not match them (CVE-2026-33186).
#[test]
fn cve_2026_33186_paths_without_their_slash() {
    let member = Member::start();
    for path in [
        "etcdserverpb.Maintenance/Status",
        "//etcdserverpb.Maintenance/Status",
        "/etcdserverpb.Maintenance//Status",
        "*",
        "",
    ] {
        let mut client = Client::connect(&member);
        let mut block = vec![0x83, 0x86, 0x04, path.len() as u8];
        block.extend_from_slice(path.as_bytes());
        block.extend_from_slice(b"\x01\x09localhost");
        block.extend_from_slice(crate::CONTENT_TYPE);
        client.send(HEADERS, END_HEADERS, 1, &block);
        client.send(DATA, END_STREAM, 1, &[0; 5]);
        let (end, data) = client.end();
        assert!(data.is_empty(), "{path} was answered");
        assert!(end.kind != GOAWAY || path.is_empty(), "{path}: {:?}", end.payload);
        assert!(end.kind != HEADERS || end.flags & END_STREAM != 0, "{path}");
    }
    expect_served(&member, "after invalid paths");
}
