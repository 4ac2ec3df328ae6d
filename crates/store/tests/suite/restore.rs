//! A member that fell behind takes over the state of another one while its readers continue.

use std::sync::Arc;

use crate::support::{all, compact, config};
use kvorum_api::etcdserverpb::*;
use kvorum_api::{LeaseId, LogIndex, Term};
use kvorum_store::memory::MemoryBackend;
use kvorum_store::{
    BackendError, Bucket, CompactionStep, Effects, HistoryError, Job, OpenError, Position, Progress, ReadError, Reader,
    Received, ReplyTo, StoredRevisions, Workers, Writer, open, open_with,
};
use prost::Message;

/// One member, without a log: entries come from the test.
struct Member {
    backend: Arc<MemoryBackend>,
    writer: Writer,
    reader: Reader,
}

impl Member {
    fn new(budget: u64) -> Self {
        let backend = Arc::new(MemoryBackend::new());
        let (writer, reader, _) = open(config(budget), backend.clone()).expect("an empty backend");
        Self { backend, writer, reader }
    }

    fn apply(&mut self, index: u64, request: &InternalRaftRequest) {
        let position = Position { index: LogIndex(index), term: Term(1) };
        let mut effects = Effects::default();
        self.writer
            .apply(position, request, ReplyTo::Requester, &mut effects)
            .expect("it can be applied")
            .expect("it succeeds");
    }

    fn commit(&mut self) {
        if let Some(batch) = self.writer.take_commit() {
            kvorum_store::Backend::commit(&*self.backend, &batch).expect("memory does not fail");
            self.reader.committed(batch.sequence);
        }
    }

    fn compact_fully(&mut self) {
        while self.writer.compaction_step(10).expect("memory does not fail") != CompactionStep::Finished {}
    }

    fn restore(&mut self, received: &MemoryBackend) -> kvorum_store::Restored {
        let backend = self.backend.clone();
        let restored = self.writer.restore(received, || {
            backend.replace(received);
            Ok(())
        });
        restored.expect("the leader's records")
    }

    fn values(&self, revision: i64) -> Result<Vec<String>, ReadError> {
        let mut cursor = self.reader.range(&RangeRequest { revision, ..all() })?;
        loop {
            match cursor.advance(64)? {
                Progress::More => {}
                Progress::Done => break,
                Progress::NeedsBackend => cursor.advance_with_backend()?,
            }
        }
        let response = RangeResponse::decode(&cursor.finish().kvs[..]).expect("our encoding");
        Ok(response.kvs.iter().map(|kv| String::from_utf8_lossy(&kv.value).into_owned()).collect())
    }
}

fn put(key: u64, value: &str, lease: i64) -> InternalRaftRequest {
    let put =
        PutRequest { key: format!("k{key:03}").into(), value: value.to_owned().into(), lease, ..Default::default() };
    InternalRaftRequest { put: Some(put), ..Default::default() }
}

/// Entries of a history of 300 keys, one lease, and 300 further puts.
fn entry(index: u64) -> InternalRaftRequest {
    match index {
        1 => {
            let grant = LeaseGrantRequest { id: 7, ttl: 100 };
            InternalRaftRequest { lease_grant: Some(grant), ..Default::default() }
        }
        2..=301 => put(index - 2, "old", if index.is_multiple_of(2) { 7 } else { 0 }),
        _ => put(index % 300, "new", 0),
    }
}

/// A leader that applied everything and compacted to `compact_revision`, and a follower that applied the first half.
fn leader_and_follower(budget: u64, compact_revision: i64) -> (Member, Member, u64) {
    let mut leader = Member::new(budget);
    let mut follower = Member::new(budget);
    for index in 1..=450 {
        leader.apply(index, &entry(index));
        if index <= 301 {
            follower.apply(index, &entry(index));
        }
        if index == 200 {
            follower.commit();
        }
    }
    leader.apply(451, &compact(compact_revision));
    leader.compact_fully();
    leader.commit();
    (leader, follower, 451)
}

#[test]
fn a_restored_follower_equals_the_leader() {
    for budget in [0, 1 << 20] {
        let (mut leader, mut follower, last) = leader_and_follower(budget, 320);
        // A batch that is taken but never committed: the received state includes its changes.
        drop(follower.writer.take_commit());
        let restored = follower.restore(&leader.backend.snapshot());
        assert_eq!((restored.consistent_index, restored.consistent_term), (LogIndex(last), Term(1)));
        assert_eq!(restored.leases.len(), 1);
        assert!(!restored.compaction_pending);
        for index in last + 1..last + 40 {
            leader.apply(index, &entry(index));
            follower.apply(index, &entry(index));
        }
        leader.commit();
        follower.commit();
        assert_eq!(follower.reader.revision(), leader.reader.revision());
        assert_eq!(follower.reader.compact_revision(), 320);
        assert_eq!(follower.reader.applied_index(), leader.reader.applied_index());
        assert_eq!(follower.reader.lease_keys(LeaseId(7)), leader.reader.lease_keys(LeaseId(7)));
        assert_eq!(follower.reader.statistics(), leader.reader.statistics());
        assert_eq!(follower.values(0).expect("now"), leader.values(0).expect("now"));
        assert_eq!(follower.reader.hash_kv(0).expect("all"), leader.reader.hash_kv(0).expect("all"));
        assert_eq!(follower.reader.hash().expect("all"), leader.reader.hash().expect("all"));
    }
}

#[test]
fn a_store_without_its_values_in_memory_gives_the_same_answers() {
    let (leader, mut follower, _) = leader_and_follower(1 << 20, 320);
    let expected = follower.values(0).expect("now");
    assert!(follower.reader.statistics().value_bytes > 0);

    // Some of the values are not committed to the backend yet.
    assert!(follower.reader.make_room_for_second_index());
    assert_eq!(follower.reader.statistics().value_bytes, 0);
    assert_eq!(follower.values(0).expect("now"), expected);

    follower.apply(302, &entry(302));
    follower.restore(&leader.backend.snapshot());
    assert_eq!(follower.reader.statistics(), leader.reader.statistics());
}

#[test]
fn a_large_index_has_room_beside_it_only_if_its_values_have_taken_as_much() {
    for (budget, has_room) in [(0, false), (u64::MAX, true)] {
        let mut member = Member::new(budget);
        for index in 1..=100 {
            let put = PutRequest { key: format!("{index}{}", "k".repeat(100_000)).into(), ..Default::default() };
            member.apply(index, &InternalRaftRequest { put: Some(put), ..Default::default() });
        }

        // The second answer is for the next transfer, after one has failed.
        assert_eq!([(); 2].map(|()| member.reader.make_room_for_second_index()), [has_room; 2]);
    }
}

#[test]
fn leases_and_their_copies_of_keys_need_room_beside_the_index_too() {
    let grant =
        |id| InternalRaftRequest { lease_grant: Some(LeaseGrantRequest { id, ttl: 100 }), ..Default::default() };
    for (leases, lease, has_room) in [(1, 0, true), (1, 1, false), (10_000, 0, false)] {
        let mut member = Member::new(0);
        (1..=leases).for_each(|id| member.apply(id, &grant(id as i64)));
        for key in 1..=60 {
            let put = PutRequest { key: format!("{key}{}", "k".repeat(100_000)).into(), lease, ..Default::default() };
            member.apply(leases + key, &InternalRaftRequest { put: Some(put), ..Default::default() });
        }
        assert_eq!(member.reader.make_room_for_second_index(), has_room, "{leases} leases, keys with lease {lease}");
    }
}

/// A damaged record stops the installation while it builds the new index.
#[test]
fn the_old_leases_are_freed_before_a_deferred_index_is_built_unless_they_are_small() {
    for (key_bytes, is_freed) in [(10, false), (10_000_000, true)] {
        let (leader, mut follower, _) = leader_and_follower(0, 320);
        let put = PutRequest { key: "k".repeat(key_bytes).into(), lease: 7, ..Default::default() };
        follower.apply(302, &InternalRaftRequest { put: Some(put), ..Default::default() });
        follower.commit();
        let key = Arc::downgrade(&follower.reader.lease_keys(LeaseId(7))[0]);
        let received = receive_without_index(&follower, &leader.backend).expect("the leader's records");

        let installed = follower.writer.install(received, || {
            follower.backend.put(Bucket::Key, b"damaged", b"");
            Ok(())
        });
        assert!(matches!(installed, Err(OpenError::Malformed { .. })));
        assert_eq!(key.upgrade().is_none(), is_freed);
    }
}

/// Checks `database` as a member does that has no room for a second index.
fn receive_without_index(member: &Member, database: &MemoryBackend) -> Result<Received, OpenError> {
    let mut revisions = StoredRevisions::new(member.writer.config().value_budget_bytes, NoWorkers);
    revisions.defer_index();
    database.records(Bucket::Key).iter().for_each(|(key, value)| revisions.add(key, value));
    assert_eq!(revisions.index_bytes(), 0);
    Received::with(member.writer.config(), database, revisions)
}

fn put_of(key: u64, value: &str) -> InternalRaftRequest {
    let put = PutRequest { key: format!("key-{key:04}").into(), value: value.to_owned().into(), ..Default::default() };
    InternalRaftRequest { put: Some(put), ..Default::default() }
}

/// A member that has put 2,500 keys, and was then opened as a server does it.
fn started_without_values(budget: u64) -> Member {
    let mut member = Member::new(budget);
    (1..=2_500).for_each(|index| member.apply(index, &put_of(index, "old")));
    member.commit();

    let mut revisions = StoredRevisions::new(budget, NoWorkers);
    member.backend.records(Bucket::Key).iter().for_each(|(key, value)| revisions.add(key, value));
    let index = revisions.into_index().expect("own records");
    let (writer, reader, _) = open_with(config(budget), member.backend.clone(), index).expect("own records");
    assert_eq!(reader.statistics().value_bytes, 0);
    Member { writer, reader, ..member }
}

#[test]
fn the_newest_values_are_loaded_until_the_budget_is_full() {
    let member = started_without_values(10_000);
    member.reader.value_loader().finish().expect("memory does not fail");
    assert!((9_970..=10_000).contains(&member.reader.statistics().value_bytes));

    for (key, expected) in [("key-0001", Progress::NeedsBackend), ("key-2500", Progress::Done)] {
        let mut cursor = member.reader.range(&RangeRequest { key: key.into(), ..Default::default() }).expect("now");
        assert_eq!(cursor.advance(1_000).expect("now"), expected);
    }
}

#[test]
fn a_loaded_value_never_replaces_a_newer_change() {
    const BUDGET: u64 = 100_000;
    let mut member = started_without_values(BUDGET);
    let mut loader = member.reader.value_loader();
    while member.reader.statistics().value_bytes == 0 {
        assert!(loader.step().expect("memory does not fail"));
    }

    // The long value does not fit the budget, so its key still lacks a value when the loader arrives with the old one.
    let long = "n".repeat(BUDGET as usize);
    member.apply(2_501, &put_of(1, &long));
    member.apply(2_502, &put_of(2, "new"));
    let delete = DeleteRangeRequest { key: "key-0004".into(), range_end: "l".into(), prev_kv: false };
    member.apply(2_503, &InternalRaftRequest { delete_range: Some(delete), ..Default::default() });
    loader.finish().expect("memory does not fail");

    assert_eq!(member.values(0).expect("now"), [&long, "new", "old"]);
    assert!((40..60).contains(&member.reader.statistics().value_bytes), "two short values are in memory");
}

#[test]
fn no_value_is_loaded_into_the_room_for_a_second_index() {
    let member = started_without_values(u64::MAX);
    let mut loader = member.reader.value_loader();
    assert!(loader.step().expect("memory does not fail"));
    member.reader.make_room_for_second_index();
    loader.finish().expect("memory does not fail");
    assert_eq!(member.reader.statistics().value_bytes, 0);
}

struct NoWorkers;

impl Workers for NoWorkers {
    fn start(&mut self, job: Job) {
        job();
    }
}

#[test]
fn a_deferred_index_is_built_when_the_database_is_installed() {
    let (leader, mut follower, _) = leader_and_follower(1 << 20, 320);
    let received = receive_without_index(&follower, &leader.backend).expect("the leader's records");
    let switch = || {
        follower.backend.replace(&leader.backend);
        Ok(())
    };
    follower.writer.install(received, switch).expect("the leader's records");
    follower.reader.value_loader().finish().expect("memory does not fail");

    assert_eq!(follower.reader.statistics(), leader.reader.statistics());
    assert_eq!(follower.reader.lease_keys(LeaseId(7)), leader.reader.lease_keys(LeaseId(7)));
    assert_eq!(follower.values(400).expect("not compacted"), leader.values(400).expect("not compacted"));
    assert_eq!(follower.reader.hash_kv(0).expect("all"), leader.reader.hash_kv(0).expect("all"));
}

#[test]
fn a_store_serves_no_keys_if_its_deferred_index_cannot_be_built() {
    let (leader, mut follower, _) = leader_and_follower(1 << 20, 100);
    let received = receive_without_index(&follower, &leader.backend).expect("the leader's records");
    leader.backend.put(Bucket::Key, b"no revision", b"");
    assert!(receive_without_index(&follower, &leader.backend).is_err());

    let switch = || {
        follower.backend.replace(&leader.backend);
        Ok(())
    };
    assert!(follower.writer.install(received, switch).is_err());
    assert!(matches!(follower.values(0), Err(ReadError::Backend(_))));
    assert!(matches!(follower.reader.history(200, 10), Err(HistoryError::Backend(_))));
    let mut txn = follower.reader.read_only_txn(TxnRequest { compare: vec![Compare::default()], ..Default::default() });
    assert!(matches!(txn.advance(1 << 20), Err(ReadError::Backend(_))));
}

#[test]
fn a_read_in_progress_keeps_its_revision_or_fails_as_compacted() {
    for budget in [0, 1 << 20] {
        for (compact_revision, survives) in [(200, true), (320, false)] {
            let (leader, mut follower, _) = leader_and_follower(budget, compact_revision);
            let expected = follower.values(0).expect("now");
            let mut cursor = follower.reader.range(&all()).expect("the current revision");
            let begun = cursor.advance(1).expect("nothing compacted");
            assert_ne!(begun, Progress::Done);
            follower.restore(&leader.backend);
            let mut end = || -> Result<(), ReadError> {
                loop {
                    match cursor.advance(64)? {
                        Progress::More => {}
                        Progress::Done => return Ok(()),
                        Progress::NeedsBackend => cursor.advance_with_backend()?,
                    }
                }
            };
            let ended = end();
            if survives {
                ended.expect("its revision is still there");
                let response = RangeResponse::decode(&cursor.finish().kvs[..]).expect("our encoding");
                let values: Vec<_> =
                    response.kvs.iter().map(|kv| String::from_utf8_lossy(&kv.value).into_owned()).collect();
                assert_eq!(values, expected);
            } else {
                assert!(matches!(ended, Err(ReadError::Compacted)), "{ended:?}");
            }
        }
    }
}

#[test]
fn a_watcher_continues_where_it_was() {
    let (leader, mut follower, _) = leader_and_follower(0, 320);
    let last_received = follower.reader.revision();
    follower.restore(&leader.backend);
    assert!(matches!(follower.reader.history(last_received + 1, 1_000), Err(HistoryError::Compacted(320))));
    let history = follower.reader.history(320, 1_000).expect("still there");
    assert_eq!(history.batches.first().map(|batch| batch.revision), Some(320));
    assert_eq!(history.next, leader.reader.revision() + 1);
}

#[test]
fn the_own_compaction_is_dropped_and_the_received_one_continues() {
    let (mut leader, mut follower, last) = leader_and_follower(0, 320);
    follower.apply(302, &compact(100));
    let mut job = follower.writer.take_hash_job().expect("a compaction begins with its hash");
    leader.apply(last + 1, &compact(400));
    leader.commit();
    let restored = follower.restore(&leader.backend);
    assert!(restored.compaction_pending);
    while job.step(10).expect("memory does not fail") {}
    follower.writer.finish_hash_job(&job);
    follower.compact_fully();
    leader.compact_fully();
    assert_eq!(follower.writer.finished_compaction(), Some(400));
    follower.commit();
    leader.commit();
    assert_eq!(follower.reader.hash().expect("all"), leader.reader.hash().expect("all"));
}

#[test]
fn an_older_state_or_a_failed_switch_changes_nothing() {
    let (mut leader, follower, last) = leader_and_follower(1 << 20, 320);
    let mut older = follower;
    older.commit();
    let error = leader.writer.restore(&*older.backend, || panic!("not called")).expect_err("older");
    assert!(matches!(error, OpenError::Behind { received: LogIndex(301), applied: LogIndex(451) }), "{error}");
    let failed = || Err(BackendError("full".to_owned()));
    assert!(older.writer.restore(&*leader.backend, failed).is_err());
    assert_eq!(older.reader.applied_index(), LogIndex(301));
    assert_eq!(older.values(0).expect("now").len(), 300);
    leader.apply(last + 1, &entry(last + 1));
}

/// What `snapshot restore --bump-revision --mark-compacted` leaves: a revision without content, marked as compacted.
#[test]
fn revisions_continue_after_a_bumped_one() {
    use kvorum_store::{Backend, Bucket, CommitBatch, Operation, Revision, keyspace::meta};
    for budget in [0, 1 << 20] {
        let mut member = Member::new(budget);
        for (index, key) in (1..).zip([1, 2, 1]) {
            member.apply(index, &put(key, "v", 0));
        }
        member.commit();
        let scheduled = (Bucket::Meta, meta::SCHEDULED_COMPACTION.into(), meta::compaction(1_004));
        let bump = vec![
            Operation::AppendRevision { revision: Revision::new(1_004, 0), tombstone: false, value: Vec::new().into() },
            Operation::Put { bucket: scheduled.0, key: scheduled.1, value: scheduled.2 },
        ];
        member.backend.commit(&CommitBatch { sequence: 9, operations: bump }).expect("memory does not fail");
        let (mut writer, reader, restored) = open(config(budget), member.backend.clone()).expect("it can be read");
        assert!(restored.compaction_pending);
        writer.compaction_step(1).expect("memory does not fail");
        // The skipped revisions are no work, so they do not count for the time that is left.
        assert_eq!(writer.compaction_progress(), (1, 2));
        let mut member = Member { backend: member.backend, writer, reader };
        member.compact_fully();
        member.apply(4, &put(3, "v", 0));
        member.commit();
        assert_eq!((member.reader.revision(), member.reader.compact_revision()), (1_005, 1_004));
        assert_eq!(member.values(0).expect("current").len(), 3);
        assert!(matches!(member.reader.history(1_003, 10), Err(HistoryError::Compacted(1_004))));
        let history = member.reader.history(1_004, 10).expect("it is there");
        assert_eq!(history.batches.iter().map(|batch| batch.revision).collect::<Vec<_>>(), [1_005]);
        // As in etcd, the record without content is part of hashes, and no compaction removes it.
        let hash = member.reader.hash_kv(0).expect("a hash");
        member.apply(5, &compact(1_005));
        member.compact_fully();
        member.commit();
        let mut kept = Vec::new();
        let mut read = |key: &[u8]| kept.push(Revision::from_key(key).expect("a revision").0.main);
        let scan = member.backend.read(&mut |transaction| {
            transaction.scan(Bucket::Key, &[], None, &mut |key, _| {
                read(key);
                std::ops::ControlFlow::Continue(())
            })
        });
        scan.expect("memory does not fail");
        assert_eq!(kept, [3, 4, 1_004, 1_005]);
        assert_ne!(hash.hash, 0);
    }
}
