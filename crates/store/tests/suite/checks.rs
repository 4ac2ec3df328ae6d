//! Checks before a proposal that scenarios cannot express: limits, nesting depth, cost.

use kvorum_api::EtcdError;
use kvorum_api::etcdserverpb::request_op::Request;
use kvorum_api::etcdserverpb::*;
use kvorum_store::{check_txn, is_read_only, is_serializable_txn, quota_cost};
use proptest::prelude::*;

fn op(request: Request) -> RequestOp {
    RequestOp { request: Some(request) }
}

fn put(key: &str) -> RequestOp {
    op(Request::RequestPut(PutRequest { key: key.to_owned().into(), value: "12".into(), ..Default::default() }))
}

fn delete(key: &str, range_end: &str) -> RequestOp {
    let key = key.to_owned().into();
    let range_end = range_end.to_owned().into();
    op(Request::RequestDeleteRange(DeleteRangeRequest { key, range_end, prev_kv: false }))
}

fn range(serializable: bool) -> RequestOp {
    op(Request::RequestRange(RangeRequest { key: "a".into(), serializable, ..Default::default() }))
}

fn txn(success: Vec<RequestOp>, failure: Vec<RequestOp>) -> TxnRequest {
    TxnRequest { compare: Vec::new(), success, failure }
}

fn nested(success: Vec<RequestOp>) -> RequestOp {
    op(Request::RequestTxn(txn(success, Vec::new())))
}

#[test]
fn operations_are_counted_along_the_deepest_path() {
    let ops = |count: usize| (0..count).map(|number| put(&format!("k{number}"))).collect::<Vec<_>>();
    assert_eq!(check_txn(&txn(ops(128), ops(128)), 128), Ok(()));
    assert_eq!(check_txn(&txn(ops(129), vec![]), 128), Err(EtcdError::TooManyOps));
    assert_eq!(check_txn(&txn(vec![], ops(129)), 128), Err(EtcdError::TooManyOps));
    let compare = vec![Compare { key: "a".into(), ..Compare::default() }; 3];
    assert_eq!(
        check_txn(&TxnRequest { compare: compare.clone(), ..Default::default() }, 2),
        Err(EtcdError::TooManyOps)
    );
    assert_eq!(check_txn(&TxnRequest { compare, ..Default::default() }, 3), Ok(()));
    assert_eq!(check_txn(&txn(vec![nested(vec![nested(ops(2))])], vec![]), 4), Ok(()));
    assert_eq!(check_txn(&txn(vec![nested(vec![nested(ops(2))])], vec![]), 3), Err(EtcdError::TooManyOps));
}

#[test]
fn read_only_and_serializable() {
    assert!(is_read_only(&txn(vec![], vec![])) && is_serializable_txn(&txn(vec![], vec![])));
    assert!(is_read_only(&txn(vec![range(true)], vec![range(false)])));
    assert!(!is_serializable_txn(&txn(vec![range(true)], vec![range(false)])));
    assert!(is_serializable_txn(&txn(vec![range(true)], vec![range(true)])));
    assert!(!is_read_only(&txn(vec![range(true)], vec![delete("a", "")])));
    assert!(!is_read_only(&txn(vec![nested(vec![range(true)])], vec![])));
}

/// Named after the etcd release that fixed it: puts in nested transactions used to cost nothing.
#[test]
fn etcd_3_7_1_cost_of_nested_transactions() {
    let cost = |txn| quota_cost(&InternalRaftRequest { txn: Some(txn), ..Default::default() });
    assert_eq!(cost(txn(vec![put("abc")], vec![])), 261);
    assert_eq!(cost(txn(vec![put("a")], vec![put("b"), nested(vec![put("c")])])), 2 * 259);
    assert_eq!(cost(txn(vec![range(true), delete("a", "b")], vec![])), 0);
    let lease_grant = Some(LeaseGrantRequest::default());
    assert_eq!(quota_cost(&InternalRaftRequest { lease_grant, ..Default::default() }), 64);
    assert_eq!(quota_cost(&InternalRaftRequest::default()), 0);
}

/// What a branch writes: the keys it puts, and the intervals it deletes.
type Written = (Vec<String>, Vec<(String, String)>);

/// Checks a branch as etcd does, one pair after the other; `None` if it writes a key twice.
fn check_pairwise(ops: &[RequestOp]) -> Option<Written> {
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).expect("tests write text");
    let covers = |(from, end): &(String, String), key: &String| {
        if end.is_empty() { key == from } else { from <= key && key < end }
    };
    let (mut puts, mut deletes): Written = Default::default();
    for op in ops {
        if let Some(Request::RequestDeleteRange(delete)) = &op.request {
            deletes.push((text(&delete.key), text(&delete.range_end)));
        }
    }
    for op in ops {
        if let Some(Request::RequestTxn(txn)) = &op.request {
            let success = check_pairwise(&txn.success)?;
            let failure = check_pairwise(&txn.failure)?;
            let nested = || success.0.iter().chain(&failure.0);
            if nested().any(|key| puts.contains(key) || deletes.iter().any(|range| covers(range, key))) {
                return None;
            }
            puts.extend(nested().cloned().collect::<Vec<_>>());
            deletes.extend(success.1.into_iter().chain(failure.1));
        }
    }
    for op in ops {
        if let Some(Request::RequestPut(put)) = &op.request {
            let key = text(&put.key);
            if puts.contains(&key) || deletes.iter().any(|range| covers(range, &key)) {
                return None;
            }
            puts.push(key);
        }
    }
    Some((puts, deletes))
}

fn any_op() -> impl Strategy<Value = RequestOp> {
    let leaf = prop_oneof![
        3 => "[a-p]{1,2}".prop_map(|key| put(&key)),
        1 => ("[a-p]{1,2}", prop_oneof![Just(String::new()), "[a-p]{1,2}"]).prop_map(|(key, end)| delete(&key, &end)),
    ];
    leaf.prop_recursive(5, 24, 4, |op| {
        let branch = || prop::collection::vec(op.clone(), 0..4);
        (branch(), branch()).prop_map(|(success, failure)| op_of(txn(success, failure)))
    })
}

fn op_of(txn: TxnRequest) -> RequestOp {
    op(Request::RequestTxn(txn))
}

proptest! {
    #[test]
    fn nested_transactions_are_refused_as_in_etcd(ops in prop::collection::vec(any_op(), 0..5)) {
        let expected = if check_pairwise(&ops).is_some() { Ok(()) } else { Err(EtcdError::DuplicateKey) };
        prop_assert_eq!(check_txn(&txn(ops, vec![]), 128), expected);
    }

    /// Compares with a check of every pair.
    #[test]
    fn overlaps_are_found(
        puts in prop::collection::vec("[a-f]{1,2}", 0..4),
        deletes in prop::collection::vec(("[a-f]{1,2}", prop_oneof![Just(String::new()), "[a-f]{1,2}"]), 0..6),
        deletes_nested in prop::collection::vec(("[a-f]{1,2}", "[a-f]{1,2}"), 0..3),
    ) {
        let covers = |(from, end): &(String, String), key: &String| {
            if end.is_empty() { key == from } else { from <= key && key < end }
        };
        let twice = (1..puts.len()).any(|position| puts[..position].contains(&puts[position]));
        let deleted = puts.iter().any(|key| deletes.iter().chain(&deletes_nested).any(|range| covers(range, key)));
        let ops = |deletes: &[(String, String)]| deletes.iter().map(|(key, end)| delete(key, end)).collect::<Vec<_>>();
        let mut all: Vec<RequestOp> = puts.iter().map(|key| put(key)).collect();
        all.extend(ops(&deletes));
        all.push(nested(ops(&deletes_nested)));
        let expected = if twice || deleted { Err(EtcdError::DuplicateKey) } else { Ok(()) };
        prop_assert_eq!(check_txn(&txn(all, vec![]), 128), expected);
    }
}
