//! Revision jumps, and the gaps that they leave.

use kvorum_api::EtcdError;
use kvorum_api::etcdserverpb::request_op::Request;
use kvorum_api::etcdserverpb::*;
use kvorum_store::keyspace::meta;
use kvorum_store::{Backend, Bucket, CommitBatch, Operation, ReadError, Revision};

use crate::support::{Commits, Harness, all, compact, config};

/// 2030-01-01.
const NOW: u64 = 1_893_456_000_000_000;

fn put(key: &str) -> InternalRaftRequest {
    let put = PutRequest { key: key.to_owned().into(), value: "v".into(), ..Default::default() };
    InternalRaftRequest { put: Some(put), ..Default::default() }
}

/// A store with the keys `a`, `b` and `c` at the revisions 2 to 4.
fn filled(commits: Commits) -> Harness {
    let mut store = Harness::new(config(1 << 20), commits);
    ["a", "b", "c"].into_iter().for_each(|key| drop(store.apply(put(key)).expect("a put")));
    store
}

fn jump(store: &mut Harness, unix_microseconds: u64, doubtful_revisions: u32) -> i64 {
    let revision_jump = Some(RevisionJumpRequest { unix_microseconds, known_revision: 0, doubtful_revisions });
    store.apply(InternalRaftRequest { revision_jump, ..Default::default() }).expect("a jump").revision
}

/// The number of keys at `revision`; `None` if it is compacted.
fn count_at(store: &Harness, revision: i64) -> Option<i64> {
    match store.range(&RangeRequest { revision, ..all() }) {
        Err(ReadError::Compacted) => None,
        read => Some(read.expect("a range").count),
    }
}

fn stored_revisions(store: &Harness) -> Vec<i64> {
    let mut found = Vec::new();
    let scan = store.backend.read(&mut |transaction| {
        transaction.scan(Bucket::Key, &[], None, &mut |key, _| {
            found.push(Revision::from_key(key).expect("a revision").0.main);
            std::ops::ControlFlow::Continue(())
        })
    });
    scan.expect("memory does not fail");
    found
}

#[test]
fn only_the_skipped_revisions_are_unreadable_also_after_a_restart() {
    for commits in [Commits::Eager, Commits::Lagging] {
        let mut store = filled(commits);
        let end = jump(&mut store, NOW, 0);
        assert_eq!(store.apply(put("d")).expect("a put").revision, end + 1);

        for _ in 0..2 {
            let counts = [2, 4, 5, end - 1, end, end + 1].map(|revision| count_at(&store, revision));
            assert_eq!(counts, [Some(1), Some(3), None, None, Some(3), Some(4)]);
            let history = store.reader.history(4, 10).expect("it begins before the gap");
            assert_eq!(Vec::from_iter(history.batches.iter().map(|batch| batch.revision)), [4, end + 1]);
            assert_eq!(store.reader.kept_revisions(), 6);

            let read = RequestOp { request: Some(Request::RequestRange(RangeRequest { revision: 5, ..all() })) };
            let txn = TxnRequest { success: vec![read], ..Default::default() };
            assert!(matches!(store.read_txn(&txn), Err(ReadError::Compacted)));
            let applied = store.apply(InternalRaftRequest { txn: Some(txn), ..Default::default() });
            assert_eq!(applied.err(), Some(EtcdError::Compacted));
            store.commit();
            store.restart();
        }
    }
}

#[test]
fn doubtful_revisions_are_unreadable_but_their_keys_stay() {
    let mut store = filled(Commits::Eager);
    let end = jump(&mut store, NOW, 2);
    assert_eq!([2, 3, 4, end].map(|revision| count_at(&store, revision)), [Some(1), None, None, Some(3)]);

    let later = jump(&mut store, NOW + 1_000, u32::MAX);
    assert_eq!([2, end, end + 1, later].map(|revision| count_at(&store, revision)), [Some(1), Some(3), None, Some(3)]);
}

/// etcd keeps and hashes only the newest empty record.
#[test]
fn a_jump_or_a_bump_removes_the_earlier_empty_records() {
    let mut store = filled(Commits::Manual);
    jump(&mut store, NOW, 0);
    store.commit();
    let end = jump(&mut store, NOW + 1_000, 0);
    let hashes =
        |store: &Harness| (store.reader.hash_kv(0).expect("a hash").hash, store.reader.hash().expect("a hash"));
    let before_commit = hashes(&store);
    store.commit();
    assert_eq!((stored_revisions(&store), hashes(&store)), (vec![2, 3, 4, end], before_commit));

    let bumped = end + 1_000;
    let operations = vec![
        Operation::AppendRevision { revision: Revision::new(bumped, 0), tombstone: false, value: Vec::new().into() },
        Operation::Put {
            bucket: Bucket::Meta,
            key: meta::SCHEDULED_COMPACTION.into(),
            value: meta::compaction(bumped),
        },
    ];
    store.backend.commit(&CommitBatch { sequence: 9, operations }).expect("memory does not fail");
    store.restart();
    let before_commit = store.reader.hash_kv(0).expect("a hash");
    store.compact_fully(10);
    store.commit();
    assert_eq!(stored_revisions(&store), [2, 3, 4, bumped]);
    assert_eq!(store.reader.hash_kv(0).expect("a hash").hash, before_commit.hash);
}

#[test]
fn a_compaction_within_or_beyond_a_gap_keeps_the_revision() {
    let mut store = filled(Commits::Eager);
    let end = jump(&mut store, NOW, 0);
    for revision in [5, end] {
        store.apply(compact(revision)).expect("a compaction");
        store.compact_fully(10);
        store.commit();
        store.restart();
        assert_eq!((store.reader.revision(), count_at(&store, 4), count_at(&store, end)), (end, None, Some(3)));
    }
}

#[test]
fn keys_take_no_more_memory_after_a_jump() {
    const KEYS: u64 = 200;
    let everything = DeleteRangeRequest { key: all().key, range_end: all().range_end, prev_kv: false };
    let delete_all = InternalRaftRequest { delete_range: Some(everything), ..Default::default() };
    let put_all = |store: &mut Harness, prefix: &str| {
        (0..KEYS).for_each(|key| drop(store.apply(put(&format!("{prefix}{key:03}"))).expect("a put")));
    };

    // The index after each step: keys from before the jump are deleted, new ones are created, and then updated.
    let [without_jump, with_jump] = [false, true].map(|jumps| {
        let mut store = Harness::new(config(0), Commits::Eager);
        put_all(&mut store, "old");
        if jumps {
            jump(&mut store, NOW, 0);
        }
        store.apply(delete_all.clone()).expect("a deletion");
        let deleted = store.reader.resident().index_bytes;
        put_all(&mut store, "new");
        let created = store.reader.resident().index_bytes;
        put_all(&mut store, "new");
        [deleted, created, store.reader.resident().index_bytes]
    });

    assert_eq!(with_jump[..2], without_jump[..2]);
    // A key with history stores one revision in full, which is five bytes longer. The index counts those twice.
    assert!(with_jump[2] <= without_jump[2] + 10 * KEYS, "{with_jump:?} {without_jump:?}");
}
