//! Transactions with large responses: clients get them complete, or an error, but the writes take effect either way.

use super::*;

const VALUE_BYTES: usize = 1 << 20;

fn range(key: &str) -> pb::RequestOp {
    let range = pb::RangeRequest { key: key.to_owned().into(), range_end: vec![0].into(), ..Default::default() };
    pb::RequestOp { request: Some(pb::request_op::Request::RequestRange(range)) }
}

fn put_op(key: &str, value: &str) -> pb::RequestOp {
    kvorum_testkit::client::put_op(put(key, value))
}

fn nested(ops: Vec<pb::RequestOp>) -> pb::RequestOp {
    let txn = pb::TxnRequest { success: ops, ..Default::default() };
    pb::RequestOp { request: Some(pb::request_op::Request::RequestTxn(txn)) }
}

/// Keys and value sizes in the response of a range operation.
fn keys_and_sizes(op: &pb::ResponseOp) -> Vec<(String, usize)> {
    let Some(pb::response_op::Response::ResponseRange(range)) = &op.response else { panic!("no range") };
    range.kvs.iter().map(|kv| (String::from_utf8_lossy(&kv.key).into_owned(), kv.value.len())).collect()
}

#[test]
fn a_large_response_arrives_complete() {
    run(async {
        let mut member = start();
        let client = member.client();
        for key in ["a", "b", "c"] {
            client.put(key, &"v".repeat(VALUE_BYTES)).await;
        }
        let ops = vec![range("a"), put_op("b", "new"), nested(vec![range("b")]), put_op("d", "")];
        let txn = pb::TxnRequest { success: ops, ..Default::default() };
        let reply = client.kv().txn(txn).await.expect("a transaction").into_inner();
        assert_eq!(reply.header.expect("a header").revision, 5);
        let large = |key: &str| (key.to_owned(), VALUE_BYTES);
        assert_eq!(keys_and_sizes(&reply.responses[0]), [large("a"), large("b"), large("c")]);
        let Some(pb::response_op::Response::ResponseTxn(inner)) = &reply.responses[2].response else {
            panic!("no txn")
        };
        assert_eq!(keys_and_sizes(&inner.responses[0]), [("b".to_owned(), 3), large("c")]);
        // The same for a read-only transaction.
        let txn = pb::TxnRequest { success: vec![range("a"), range("c")], ..Default::default() };
        let reply = client.kv().txn(txn).await.expect("a transaction").into_inner();
        assert_eq!(
            keys_and_sizes(&reply.responses[0]),
            [large("a"), ("b".to_owned(), 3), large("c"), ("d".to_owned(), 0)]
        );
        assert_eq!(keys_and_sizes(&reply.responses[1]), [large("c"), ("d".to_owned(), 0)]);
        member.stop();
    });
}

/// A response of more than 4 GiB once crashed the member. gRPC's limit is 2 GiB; beyond it, Kvorum returns etcd's
/// error.
#[test]
fn a_response_too_large_for_grpc_is_refused_but_its_writes_take_effect() {
    run(async {
        // A busy machine needs long to read 2.4 GB, and the time for a request grows with the election timeout.
        let mut member = start_with(|config| config.cluster.election_timeout = Duration::from_secs(40));
        let client = member.client();
        for number in 0..20 {
            client.put(&format!("key-{number}"), &"v".repeat(VALUE_BYTES)).await;
        }
        let txn = pb::TxnRequest { success: vec![range("k"); 120], ..Default::default() };
        let read_only = client.kv().txn(txn.clone()).await.expect_err("2.4 GB");
        let mut ops = txn.success;
        ops.push(put_op("written", "1"));
        let written = client.kv().txn(pb::TxnRequest { success: ops, ..Default::default() }).await;
        for refused in [read_only, written.expect_err("2.4 GB")] {
            assert_eq!(refused.code(), tonic::Code::ResourceExhausted);
            assert!(refused.message().starts_with("grpc: trying to send message larger than max ("), "{refused}");
            assert!(refused.message().ends_with(" vs. 2147483647)"), "{refused}");
        }
        assert_eq!(client.get("written").await.as_deref(), Some("1"));
        member.stop();
    });
}
