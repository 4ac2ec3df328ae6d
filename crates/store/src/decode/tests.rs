//! Messages that etcd decodes are decoded here too, including those that once stopped members.

use super::*;
use kvorum_api::etcdserverpb::{AuthRoleAddRequest, Compare, PutRequest, RangeRequest, RequestHeader};
use proptest::prelude::*;

fn put(value: usize) -> RequestOp {
    let put = PutRequest { key: "k".into(), value: vec![7; value].into(), ..Default::default() };
    RequestOp { request: Some(Request::RequestPut(put)) }
}

fn nested(levels: usize) -> TxnRequest {
    let mut txn = TxnRequest { success: vec![put(1)], ..Default::default() };
    for level in 0..levels {
        let op = RequestOp { request: Some(Request::RequestTxn(txn)) };
        txn = TxnRequest { compare: vec![Compare::default()], ..Default::default() };
        let branch = if level % 2 == 0 { &mut txn.success } else { &mut txn.failure };
        branch.extend([put(level), op]);
    }
    txn
}

fn in_entry(txn: TxnRequest) -> InternalRaftRequest {
    let header = Some(RequestHeader { id: 5, ..Default::default() });
    InternalRaftRequest { header, txn: Some(txn), ..Default::default() }
}

#[test]
fn deeply_nested_transactions_are_decoded() {
    for levels in [0, 1, 48, 49, 50, 51, 100, 127, 128] {
        let txn = nested(levels);
        assert_eq!(decode_txn(&txn.encode_to_vec().into()), Ok(txn.clone()), "{levels}");
        let entry = in_entry(txn);
        assert_eq!(decode_request(&entry.encode_to_vec().into()), Ok(entry), "{levels}");
    }
    for levels in [129, 200, 1_000, 4_998] {
        let txn = only_nested(levels);
        assert_eq!(decode_txn(&txn), Err(DecodeError::NestedTooDeeply), "{levels}");
        assert_eq!(decode_request(&field(6, &txn)), Err(DecodeError::NestedTooDeeply), "{levels}");
        assert_eq!(check_request(&field(6, &txn)), Ok(()), "{levels}");
    }
    // etcd rejects more than 10,000 nested messages, counting the entry and the outermost transaction.
    assert!(matches!(decode_txn(&only_nested(5_000)), Err(DecodeError::Malformed(_))));
    assert!(check_request(&field(6, &only_nested(4_999))).is_ok());
    assert!(check_request(&field(6, &only_nested(5_000))).is_err());
}

#[test]
fn all_levels_that_etcd_accepts_are_decoded_with_enough_stack() {
    let read = || {
        let request = decode_deep_request(&field(6, &only_nested(4_998))).expect("etcd reads it");
        let mut levels = 0;
        let mut txn = request.txn.as_ref().expect("a transaction");
        while let Some(Request::RequestTxn(nested)) = txn.success.first().and_then(|op| op.request.as_ref()) {
            txn = nested;
            levels += 1;
        }
        levels
    };
    let thread = std::thread::Builder::new().stack_size(64 << 20).spawn(read).expect("a thread");
    assert_eq!(thread.join().expect("enough stack"), 4_998);
}

/// Transactions nested `levels` deep, with nothing else in them.
fn only_nested(levels: usize) -> Bytes {
    // Built from the innermost level outwards, and therefore in reverse.
    let mut reversed = Vec::new();
    for _ in 0..levels {
        for number in [OP_TXN, TXN_SUCCESS] {
            let mut outer = vec![(number << 3 | 2) as u8];
            prost::encoding::encode_varint(reversed.len() as u64, &mut outer);
            reversed.extend(outer.iter().rev());
        }
    }
    reversed.reverse();
    reversed.into()
}

/// A message with only this field.
fn field(number: u64, content: &[u8]) -> Bytes {
    let mut field = Vec::new();
    prost::encoding::encode_varint(number << 3 | 2, &mut field);
    prost::encoding::encode_varint(content.len() as u64, &mut field);
    [field.as_slice(), content].concat().into()
}

fn groups(depth: usize) -> Vec<u8> {
    [vec![0x7b; depth], vec![0x7c; depth]].concat()
}

/// Requests that etcd 3.7.1 accepts, writes to the log unchanged, and decodes from there.
#[test]
fn unusual_fields_are_skipped_as_in_etcd() {
    let put = PutRequest { key: "k".into(), value: "v".into(), lease: 7, ..Default::default() };
    let odd: [&[u8]; 10] = [
        // The lease as bytes, the value as a number, the key as a group.
        b"\x1a\x01x",
        b"\x10\x05",
        b"\x0b\x0c",
        // The lease in 8 and in 4 bytes.
        b"\x19\0\0\0\0\0\0\0\x01",
        b"\x1d\0\0\0\x01",
        // Groups, one of them with a field number that is valid only inside a group.
        &groups(99),
        &groups(300),
        &groups(10_001),
        b"\x7b\x80\x80\x80\x80\x20\x01\x7c",
        b"",
    ];
    for odd in odd {
        let message = Bytes::from([&put.encode_to_vec(), odd].concat());
        let shown = &odd[..odd.len().min(9)];
        assert_eq!(decode::<PutRequest>(&message), Ok(put.clone()), "{shown:x?}");
        let expected = InternalRaftRequest { put: Some(put.clone()), ..Default::default() };
        assert_eq!(decode_request(&field(4, &message)), Ok(expected), "{shown:x?}");
        assert_eq!(check_request(&field(4, &message)), Ok(()), "{shown:x?}");
        let txn = TxnRequest { success: vec![put_op(&put)], ..Default::default() };
        assert_eq!(decode_txn(&field(TXN_SUCCESS, &field(2, &message))), Ok(txn), "{shown:x?}");
    }
}

fn put_op(put: &PutRequest) -> RequestOp {
    RequestOp { request: Some(Request::RequestPut(put.clone())) }
}

/// Repeated messages are merged; of two operations in one `RequestOp` the last one counts.
#[test]
fn repeated_fields_are_merged_as_in_the_library() {
    let part = |part: &PutRequest| put_op(part).encode_to_vec();
    let key = part(&PutRequest { key: "k".into(), ..Default::default() });
    let value = part(&PutRequest { value: "v".into(), ..Default::default() });
    let range = RequestOp { request: Some(Request::RequestRange(RangeRequest::default())) }.encode_to_vec();
    let both = PutRequest { key: "k".into(), value: "v".into(), ..Default::default() };
    let last = PutRequest { value: "v".into(), ..Default::default() };
    for (op, expected) in [([&key[..], &value].concat(), both), ([&key[..], &range, &value].concat(), last)] {
        // The second time after a group that the library rejects.
        for op in [op.clone(), [groups(200), op].concat()] {
            assert_eq!(decode_txn(&field(TXN_SUCCESS, &op)).expect("read").success, [put_op(&expected)]);
        }
    }
}

#[test]
fn messages_that_etcd_rejects_are_rejected() {
    let refused: [&[u8]; 11] = [
        // Field 0, an invalid wire type, the end of a group without its start, and one with another number.
        b"\0\x01",
        b"\x7e",
        b"\x7c",
        b"\x7b\x84\x01",
        // A group without an end, and groups nested too deeply.
        b"\x7b",
        &groups(10_002),
        // Field numbers out of range, varints that are too long or too large, a length beyond the end.
        b"\x80\x80\x80\x80\x10\x01",
        b"\x7b\x80\x80\x80\x80\x40\x01\x7c",
        b"\x78\x80\x80\x80\x80\x80\x80\x80\x80\x80\x80\0",
        b"\x78\x80\x80\x80\x80\x80\x80\x80\x80\x80\x02",
        b"\x7a\x7f",
    ];
    for odd in refused {
        let shown = &odd[..odd.len().min(9)];
        assert!(decode::<PutRequest>(&odd.to_vec().into()).is_err(), "{shown:x?}");
        assert!(decode_txn(&odd.to_vec().into()).is_err(), "{shown:x?}");
    }
    let name = AuthRoleAddRequest { name: "r".to_owned() }.encode_to_vec();
    let no_text = Bytes::from([&name[..2], b"\xff"].concat());
    assert!(decode::<AuthRoleAddRequest>(&no_text).is_err());
    assert!(decode::<AuthRoleAddRequest>(&[&no_text[..], &groups(200)].concat().into()).is_err());
}

/// etcd 3.6 writes these entries to the log; etcd 3.7 stops at them.
#[test]
fn entries_written_by_etcd_3_6_are_decoded() {
    let put = PutRequest { key: "k".into(), ..Default::default() };
    for odd in [&b"\x7b\x84\x01"[..], b"\x78\x80\x80\x80\x80\x80\x80\x80\x80\x80\x02", &groups(20_000)] {
        let entry = field(4, &[&put.encode_to_vec(), odd].concat());
        assert_eq!(decode_request(&entry).map(|request| request.put), Ok(Some(put.clone())));
    }
    let role = decode_request(&field(1200, b"\x0a\x02r\xff")).expect("read").auth_role_add;
    assert_eq!(role.map(|role| role.name), Some("r\u{fffd}".to_owned()));
}

fn any_txn() -> impl Strategy<Value = TxnRequest> {
    let leaf = prop_oneof![
        Just(None),
        (0..20usize).prop_map(|length| put(length).request),
        (0..5i64).prop_map(|limit| Some(Request::RequestRange(RangeRequest { limit, ..Default::default() }))),
    ];
    let txn_of = |success: Vec<RequestOp>, failure: Vec<RequestOp>, compares: usize| TxnRequest {
        compare: vec![Compare { key: "c".into(), ..Default::default() }; compares],
        success,
        failure,
    };
    let op = leaf.prop_map(|request| RequestOp { request }).prop_recursive(4, 20, 3, move |op| {
        let branch = || proptest::collection::vec(op.clone(), 0..3);
        (branch(), branch(), 0..2usize).prop_map(move |(success, failure, compares)| RequestOp {
            request: Some(Request::RequestTxn(txn_of(success, failure, compares))),
        })
    });
    proptest::collection::vec(op, 0..4).prop_map(move |success| txn_of(success, Vec::new(), 1))
}

/// Decodes level by level, without trying the library first.
fn decode_by_level(message: &Bytes) -> Option<TxnRequest> {
    let known = known_fields(message, TxnRequest::FIELDS, Rules::Strict)?;
    merge_txn(TxnRequest::default(), &known.into(), NESTED_TXNS_MAX).ok()
}

proptest! {
    /// Whatever the library decodes, decoding level by level gives the same, even if the message is damaged.
    #[test]
    fn agrees_with_the_library(
        txn in any_txn(),
        flips in proptest::collection::vec((any::<usize>(), any::<u8>()), 0..3),
    ) {
        let mut message = txn.encode_to_vec();
        for (position, mask) in flips {
            if !message.is_empty() {
                let position = position % message.len();
                message[position] ^= mask;
            }
        }
        let message = Bytes::from(message);
        let library = TxnRequest::decode(message.clone()).ok();
        prop_assert!(library.is_none() || decode_by_level(&message) == library);
        prop_assert_eq!(decode_by_level(&message), decode_txn(&message).ok());
    }
}

/// An operation may repeat its fields. Transactions in a row are merged, and another request replaces them.
fn any_encoded_txn() -> impl Strategy<Value = Vec<u8>> {
    fn field(number: u32, content: &[u8]) -> Vec<u8> {
        let mut encoded = Vec::new();
        prost::encoding::bytes::encode(number, &content.to_vec(), &mut encoded);
        encoded
    }

    Just(Vec::new()).prop_recursive(3, 64, 4, |txn| {
        let range = field(1, &RangeRequest { key: "k".into(), ..Default::default() }.encode_to_vec());
        let part = prop_oneof![1 => Just(range), 3 => txn.prop_map(|txn| field(4, &txn))];
        let unknown = prop::sample::select(vec![Vec::new(), field(9, b"x"), vec![0x08, 1]]);
        let op = prop::collection::vec((part, unknown).prop_map(|(part, unknown)| [part, unknown].concat()), 1..4);
        let branch = (2..=3_u32, op).prop_map(|(list, op)| field(list, &op.concat()));
        prop::collection::vec(branch, 0..4).prop_map(|ops| ops.concat())
    })
}

proptest! {
    #[test]
    fn operations_count_the_same_before_and_after_decoding(txn in any_encoded_txn(), ops_max in 0..8_usize) {
        let decoded = decode_txn(&Bytes::from(txn.clone())).expect("a valid transaction");
        prop_assert_eq!(has_too_many_ops(&txn, ops_max), crate::check_txn(&decoded, ops_max).is_err());
        prop_assert!(decoded_operations_max(&txn) >= operations(&decoded));
    }
}

fn operations(txn: &TxnRequest) -> usize {
    let nested = txn.success.iter().chain(&txn.failure).map(|op| match &op.request {
        Some(Request::RequestTxn(nested)) => operations(nested),
        _ => 0,
    });
    txn.compare.len() + txn.success.len() + txn.failure.len() + nested.sum::<usize>()
}

#[test]
fn operations_are_counted_without_their_keys_and_values() {
    let put = Request::RequestPut(PutRequest { key: "k".into(), value: vec![0x12; 1000].into(), ..Default::default() });
    let txn = |request, count| TxnRequest {
        success: vec![RequestOp { request: Some(request) }; count],
        ..Default::default()
    };
    let nested = txn(Request::RequestTxn(txn(put, 10)), 2);
    assert_eq!(decoded_operations_max(&nested.encode_to_vec()), 2 + 2 * 10);
}
