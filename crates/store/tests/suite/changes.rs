//! What the writer records for the archive.

use std::sync::Arc;

use kvorum_api::etcdserverpb::{CompactionRequest, InternalRaftRequest};
use kvorum_api::{LogIndex, Term};
use kvorum_store::memory::MemoryBackend;
use kvorum_store::{Backend, Bucket, BulkLimits, Change, CommitBatch, Operation, Position, open};

use crate::bulk::{delete_all, grant, put};
use crate::support::{Commits, Harness, config};

#[test]
fn recorded_operations_rebuild_the_store() {
    let mut store =
        Harness::with_observer(config(0), Commits::Lagging, 1, BulkLimits { after_changes: 1, step_keys: 2 });
    store.apply(grant(1)).expect("valid");
    assert!(store.writer.take_changes().is_empty(), "nothing is recorded unless it is asked for");
    store.commit();
    let copy = store.backend.snapshot();

    store.writer.record_changes();
    for number in 0..5 {
        store.apply(put(number, 1)).expect("valid");
    }
    store.apply(put(0, 9)).expect_err("no such lease");
    store.apply(grant(2)).expect("valid");
    store.apply(delete_all(false)).expect("valid");
    store
        .apply(InternalRaftRequest {
            compaction: Some(CompactionRequest { revision: 7, physical: false }),
            ..Default::default()
        })
        .expect("valid");
    store.commit();
    let revisions = store.backend.records(Bucket::Key);
    let take = |store: &mut Harness| {
        let detach = |change| if let Change::Entry(entry) = change { entry.detached() } else { panic!("{change:?}") };
        Vec::from_iter(store.writer.take_changes().into_iter().map(detach))
    };
    let mut entries = take(&mut store);
    store.compact_fully(2);
    store.apply(grant(2)).expect_err("the lease exists");
    entries.extend(take(&mut store));

    let mut seen = Vec::new();
    for entry in entries {
        let operations: Vec<Operation> = entry.operations().collect();
        assert_eq!((operations.len(), operations.iter().map(Operation::bytes).sum()), (entry.len(), entry.bytes()));
        seen.push((entry.position.index.0, entry.revision, entry.len()));
        copy.commit(&CommitBatch { sequence: 0, operations }).expect("memory");
    }
    let puts = (2..=6).map(|index| (index, index as i64, 1));
    assert_eq!(seen, puts.chain([(7, 6, 0), (8, 6, 1), (9, 7, 5), (10, 7, 1), (11, 7, 0)]).collect::<Vec<_>>());
    assert_eq!(copy.records(Bucket::Key), revisions);
    assert_eq!(copy.records(Bucket::Lease), store.backend.records(Bucket::Lease));
}

#[test]
fn a_received_database_is_recorded() {
    let mut sender = Harness::new(config(0), Commits::Eager);
    sender.apply(put(0, 0)).expect("valid");
    let (mut writer, _, _) = open(config(0), Arc::new(MemoryBackend::new())).expect("an empty backend");
    writer.record_changes();
    writer.restore(&*sender.backend, || Ok(())).expect("own records");
    let changes = writer.take_changes();
    assert!(
        matches!(
            changes[..],
            [Change::Replaced { position: Position { index: LogIndex(1), term: Term(1) }, revision: 2 }]
        ),
        "{changes:?}"
    );
}
