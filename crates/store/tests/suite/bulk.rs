//! Deletions of many keys, with the default limits. `model.rs` checks the same paths with tiny limits.

use std::sync::Arc;

use kvorum_api::LeaseId;
use kvorum_api::etcdserverpb::request_op::Request;
use kvorum_api::etcdserverpb::{
    DeleteRangeRequest, InternalRaftRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest, RequestOp, TxnRequest,
};
use kvorum_store::{Bucket, BulkLimits, Reply};

use crate::support::{Commits, Harness, config};

const KEYS: usize = 15_000;

fn key(number: usize) -> String {
    format!("{number:05}")
}

pub fn put(number: usize, lease: i64) -> InternalRaftRequest {
    let put = PutRequest { key: key(number).into(), value: "value".into(), lease, ..Default::default() };
    InternalRaftRequest { put: Some(put), ..Default::default() }
}

pub fn grant(id: i64) -> InternalRaftRequest {
    InternalRaftRequest { lease_grant: Some(LeaseGrantRequest { id, ttl: 60 }), ..Default::default() }
}

pub fn delete_all(prev_kv: bool) -> InternalRaftRequest {
    let delete = DeleteRangeRequest { key: "\0".into(), range_end: "\0".into(), prev_kv };
    InternalRaftRequest { delete_range: Some(delete), ..Default::default() }
}

#[test]
fn the_work_for_each_key_is_left_to_the_commit() {
    let revoke = InternalRaftRequest { lease_revoke: Some(LeaseRevokeRequest { id: 1 }), ..Default::default() };
    for request in [delete_all(false), revoke] {
        let mut store = Harness::new(config(u64::MAX), Commits::Manual);
        store.apply(grant(1)).expect("valid");
        (0..KEYS).for_each(|number| drop(store.apply(put(number, 1)).expect("valid")));
        store.commit();
        let last_value = store.effects.events.pop().expect("the entry changed keys").events.remove(0).kv;
        let owners = Arc::strong_count(&last_value);

        store.apply(request).expect("valid");
        let batch = store.effects.events.pop().expect("the entry changed keys");
        assert_eq!((batch.events.len(), batch.omitted.expect("a bulk deletion").count), (10_000, KEYS - 10_000));
        assert!(store.writer.pending_operations() < 10_010, "the backlog refuses no request");
        assert_eq!(Arc::strong_count(&last_value), owners);
        let statistics = store.reader.statistics();
        assert_eq!((statistics.keys, statistics.value_bytes, store.reader.lease_keys(LeaseId(1)).len()), (0, 0, 0));
        let history = store.reader.history(batch.revision, 1).expect("not compacted").batches;
        let events = history[0].events.iter().map(|event| (event.revision.sub as usize, event.key().to_vec()));
        assert!(events.eq((0..KEYS).map(|number| (number, key(number).into_bytes()))));

        store.commit();
        assert_eq!((Arc::strong_count(&last_value), store.reader.first_lease_keys(LeaseId(1), 0).1), (owners - 1, 0));
        assert_eq!(store.backend.records(Bucket::Key).len(), 2 * KEYS);
        assert_eq!(store.reader.history(batch.revision, 1).expect("not compacted").batches, history);
    }
}

#[test]
fn a_bulk_deletion_returns_all_previous_values() {
    let reply = |after_changes| {
        let bulk = BulkLimits { after_changes, step_keys: 2 };
        let mut store = Harness::with_observer(config(u64::MAX), Commits::Eager, 1, bulk);
        (0..5).for_each(|number| drop(store.apply(put(number, 0)).expect("valid")));
        store.apply(delete_all(true)).expect("valid").into_reply().expect("memory")
    };
    let expected = reply(usize::MAX);
    assert!(matches!(&expected, Reply::DeleteRange { deleted: 5, previous } if previous.len() == 5));
    assert_eq!([reply(0), reply(2)], [expected.clone(), expected]);
}

/// etcd's check for overlapping writes misses a range that ends with a zero byte, so one entry can do both.
#[test]
fn only_puts_after_a_bulk_deletion_stay_attached_to_their_lease() {
    let op = |request: InternalRaftRequest| RequestOp {
        request: request.put.map(Request::RequestPut).or(request.delete_range.map(Request::RequestDeleteRange)),
    };
    let bulk = BulkLimits { after_changes: 0, step_keys: 2 };
    let mut store = Harness::with_observer(config(u64::MAX), Commits::Manual, 1, bulk);
    store.apply(grant(1)).expect("valid");
    (0..3).for_each(|number| drop(store.apply(put(number, 1)).expect("valid")));
    let success = [put(3, 1), delete_all(false), put(0, 1)].map(op).to_vec();
    let txn = Some(TxnRequest { success, ..Default::default() });
    store.apply(InternalRaftRequest { txn, ..Default::default() }).expect("valid");
    store.apply(put(1, 1)).expect("valid");
    let expected = [0, 1].map(|number| Arc::<[u8]>::from(key(number).into_bytes()));
    assert_eq!(store.reader.lease_keys(LeaseId(1)), expected);
    store.commit();
    assert_eq!(store.reader.first_lease_keys(LeaseId(1), 9), (expected.to_vec(), 2));
}

#[test]
fn long_keys_are_deleted_in_bulk_although_they_are_few() {
    let mut store = Harness::new(config(0), Commits::Eager);
    for number in 0..100 {
        let put = Some(PutRequest { key: vec![number; 64 << 10].into(), ..Default::default() });
        store.apply(InternalRaftRequest { put, ..Default::default() }).expect("valid");
    }

    store.apply(delete_all(false)).expect("valid");
    let batch = store.effects.events.pop().expect("the entry changed keys");
    assert_eq!((batch.events.len(), store.reader.statistics().keys), (16, 0));
    let history = store.reader.history(batch.revision, 1).expect("not compacted").batches;
    assert!(history[0].events.iter().map(|event| event.key()[0]).eq(0..100));
}
