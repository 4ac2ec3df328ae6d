//! Finds the watch that an answer belongs to, although the answer is invalid or only its first bytes were kept.

use kvorum_api::etcdserverpb::ResponseHeader;
use prost::Message as _;
use prost::encoding::{WireType, decode_key, decode_varint};

/// The first two fields of `WatchResponse`. Servers encode fields in the order of their numbers.
const HEADER_FIELD: (u32, WireType) = (1, WireType::LengthDelimited);
const WATCH_ID_FIELD: (u32, WireType) = (2, WireType::Varint);

/// The watch id at the start of an encoded `WatchResponse`. None if those bytes are invalid too.
pub fn watch_id(mut start: &[u8]) -> Option<i64> {
    if decode_key(&mut start).ok()? != HEADER_FIELD {
        return None;
    }
    ResponseHeader::decode_length_delimited(&mut start).ok()?;

    match decode_key(&mut start).ok()? {
        WATCH_ID_FIELD => decode_varint(&mut start).ok().map(u64::cast_signed),
        // Protobuf omits an id of 0, which etcd's gRPC proxy gives to the first watch of a stream.
        _ => Some(0),
    }
}

#[cfg(test)]
mod tests {
    use kvorum_api::etcdserverpb::WatchResponse;

    use super::*;
    use crate::transport::SKIPPED_START_BYTES;

    #[test]
    fn the_start_of_a_skipped_answer_has_its_watch_id() {
        let header =
            Some(ResponseHeader { cluster_id: u64::MAX, member_id: u64::MAX, revision: -1, raft_term: u64::MAX });
        for id in [-1, 0, 1, i64::MAX] {
            let answer =
                WatchResponse { header, watch_id: id, cancel_reason: "x".repeat(100), ..WatchResponse::default() };
            assert_eq!(watch_id(&answer.encode_to_vec()[..SKIPPED_START_BYTES]), Some(id));
        }
        assert_eq!([&b""[..], b"\xff", b"\x0a\x05"].map(watch_id), [None; 3]);
    }
}
