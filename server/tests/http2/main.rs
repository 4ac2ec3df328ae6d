//! HTTP/2 from clients that do not use our library: raw frames sent to a member or a proxy.

use kvorum_api::etcdserverpb::StatusResponse;
use prost::Message;

mod authority;
mod bursts;
mod ends;
mod floods;
mod frames;
mod limits;
mod order;
mod slow;
mod windows;

use frames::{Client, DATA, END_HEADERS, END_STREAM, HEADERS};

/// Requests the member's status.
fn request(client: &mut Client, stream: u32, block: &[u8]) {
    client.send(HEADERS, END_HEADERS, stream, block);
    client.send(DATA, END_STREAM, stream, &[0; 5]);
}

/// Reads the response to [`request`].
fn expect_status(client: &mut Client, stream: u32, why: &str) {
    let (frame, data) = client.end();
    assert_eq!((frame.kind, frame.stream), (HEADERS, stream), "{why}");
    let status = StatusResponse::decode(&data[5..]).expect("a status");
    assert_eq!(status.version, kvorum_api::ETCD_VERSION);
}

/// A header block that adds first its path and then its authority to the HPACK table.
fn first_request(authority: &str) -> Vec<u8> {
    let mut block = vec![0x83, 0x86];
    for (index, value) in [(4, "/etcdserverpb.Maintenance/Status"), (1, authority)] {
        block.extend_from_slice(&[0x40 | index, value.len() as u8]);
        block.extend_from_slice(value.as_bytes());
    }
    block.extend_from_slice(CONTENT_TYPE);
    block
}

/// `content-type: application/grpc`, never indexed.
const CONTENT_TYPE: &[u8] = b"\x0f\x10\x10application/grpc";
