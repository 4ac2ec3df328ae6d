//! The estimates of the space that prefixes use and that compactions free, against the backend's exact sizes.

use std::ops::ControlFlow;
use std::sync::Arc;

use kvorum_api::etcdserverpb::request_op::Request;
use kvorum_api::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, InternalRaftRequest, PutRequest, RequestOp, TxnRequest,
};
use kvorum_api::mvccpb::KeyValue;
use kvorum_api::{LogIndex, Term};
use kvorum_base::random::Random;
use kvorum_store::memory::MemoryBackend;
use kvorum_store::{
    Backend, Bucket, CommitBatch, CompactionStep, Effects, Freed, Operation, Position, Reader, ReplyTo, Revision,
    Writer, open,
};
use prost::Message;

use crate::support::config;

/// Unlike `Harness`, this store keeps no log and no second member, which large histories would make slow.
struct Store {
    backend: Arc<MemoryBackend>,
    writer: Writer,
    reader: Reader,
}

impl Store {
    fn open(backend: MemoryBackend) -> Self {
        let backend = Arc::new(backend);
        let (writer, reader, _) = open(config(0), backend.clone()).expect("own records");
        Self { backend, writer, reader }
    }

    fn apply(&mut self, request: InternalRaftRequest) {
        let position = Position { index: LogIndex(self.reader.applied_index().0 + 1), term: Term(1) };
        let applied = self.writer.apply(position, &request, ReplyTo::Nobody, &mut Effects::default());
        applied.expect("a known request").expect("a valid request");
    }

    fn commit(&mut self) {
        let Some(batch) = self.writer.take_commit() else { return };
        self.backend.commit(&batch).expect("memory does not fail");
        self.reader.committed(batch.sequence);
    }

    fn put(&mut self, keys: &[String], value_bytes: u64) {
        let put = |key: &String| {
            let value = vec![b'v'; value_bytes as usize].into();
            let put = PutRequest { key: key.clone().into(), value, ..PutRequest::default() };
            RequestOp { request: Some(Request::RequestPut(put)) }
        };
        let txn = TxnRequest { success: keys.iter().map(put).collect(), ..TxnRequest::default() };
        self.apply(InternalRaftRequest { txn: Some(txn), ..InternalRaftRequest::default() });
    }

    fn delete(&mut self, prefix: &str) {
        let range_end = format!("{prefix}~").into();
        let delete = DeleteRangeRequest { key: prefix.to_owned().into(), range_end, prev_kv: false };
        self.apply(InternalRaftRequest { delete_range: Some(delete), ..InternalRaftRequest::default() });
    }

    fn compact(&mut self, revision: i64) {
        if revision > self.reader.compact_revision() {
            let compaction = Some(CompactionRequest { revision, physical: false });
            self.apply(InternalRaftRequest { compaction, ..InternalRaftRequest::default() });
        }
        self.commit();
        while self.writer.compaction_step(100_000).expect("memory does not fail") != CompactionStep::Finished {}
        self.commit();
    }

    /// Restarts the store, after raising its revision as `snapshot restore --bump-revision` does.
    fn bump(&mut self, revisions: i64) {
        self.commit();
        let revision = Revision::new(self.reader.revision() + revisions, 0);
        let operations = vec![Operation::AppendRevision { revision, tombstone: false, value: Arc::from([]) }];
        self.backend.commit(&CommitBatch { sequence: 0, operations }).expect("memory does not fail");
        *self = Self::open(self.backend.snapshot());
    }

    /// The key and the size of every stored record.
    fn records(&mut self) -> Vec<(Vec<u8>, u64)> {
        self.commit();
        let mut records = Vec::new();
        let visit = &mut |revision: &[u8], stored: &[u8]| {
            let key = KeyValue::decode(stored).expect("own records").key.to_vec();
            records.push((key, (16 + revision.len() + stored.len()) as u64));
            ControlFlow::Continue(())
        };
        self.backend.read(&mut |transaction| transaction.scan(Bucket::Key, &[], None, visit)).expect("memory");
        // The empty record of a bumped revision belongs to no key.
        records.retain(|(key, _)| !key.is_empty());
        records
    }

    fn change_at_random(&mut self, random: &mut Random) {
        let long = format!("/long/{}/", "x".repeat(200));
        let prefix = *random.pick(&["/config/", "/events/a/", "/events/b/", "job", "jobs:", &long]).expect("one");
        let first = random.below(3) * 4_000;
        let keys = |count: u64| Vec::from_iter((first..first + count).map(|number| format!("{prefix}{number}")));
        let small = random.below(300);

        match random.below(9) {
            0 => keys(random.below(8_000)).chunks(1).for_each(|key| self.put(key, small)),
            1 => self.put(&keys(random.below(20_000)), small),
            2 => keys(random.below(6)).chunks(1).for_each(|key| self.put(key, random.below(1_500_000))),
            3 => (0..random.below(8_000)).for_each(|_| self.put(&keys(1), small)),
            // Large values at regular distances defeat any sample at regular distances.
            4 => (0..random.below(40)).for_each(|_| {
                keys(127).chunks(1).for_each(|key| self.put(key, 0));
                self.put(&["/periodic".to_owned()], 50_000);
            }),
            5 | 6 => self.delete(prefix),
            7 => {
                self.compact(
                    random.between(1, self.reader.revision() as u64 + 1).min(self.reader.revision() as u64) as i64
                )
            }
            _ => self.bump(1_000_000_000),
        }
    }
}

fn total(records: &[(Vec<u8>, u64)], prefix: &[u8]) -> u64 {
    records.iter().filter(|(key, _)| key.starts_with(prefix)).map(|(_, bytes)| bytes).sum()
}

/// Returns how many shares were compared.
fn check_shares(store: &mut Store, seed: u64) -> usize {
    let used = store.reader.space_use();
    let records = store.records();
    for part in &used.largest {
        let exact = 100.0 * total(&records, &part.prefix) as f64 / total(&records, b"") as f64;
        let printed = (100 * part.bytes / used.total_bytes) as f64;
        let prefix = String::from_utf8_lossy(&part.prefix);
        assert!((exact - printed).abs() <= 5.0, "seed {seed}: {prefix} has {exact} %, and not {printed} %");
    }
    used.largest.len()
}

fn check_compaction(store: &mut Store, random: &mut Random, seed: u64) {
    // A last write lets the final deletions go.
    store.put(&["last".to_owned()], 0);
    let size = |store: &mut Store| Freed {
        database_bytes: total(&store.records(), b""),
        index_bytes: store.reader.resident().index_bytes,
    };
    let before = size(store);
    let reclaimable = store.reader.reclaimable(0).expect("memory does not fail");
    let revision = random.pick(&reclaimable.steps).map_or(store.reader.revision(), |(revision, _)| *revision);
    let step = reclaimable.steps.iter().rfind(|(at, _)| *at <= revision);
    let expected = step.map(|(_, freed)| *freed).unwrap_or_default();

    store.compact(revision);
    let after = size(store);
    let context = format!("seed {seed}: {before:?} became {after:?}, but {expected:?} was expected to go");
    let database_error = (before.database_bytes - after.database_bytes).abs_diff(expected.database_bytes);
    assert!(database_error <= before.database_bytes / 25, "{context}");
    let index_error = before.index_bytes.saturating_sub(after.index_bytes).abs_diff(expected.index_bytes);
    assert!(index_error <= before.index_bytes / 5 + 1_000, "{context}");
}

fn search(seeds: std::ops::Range<u64>) {
    let mut compared = 0;
    for seed in seeds.clone() {
        let mut random = Random::new(seed);
        let mut store = Store::open(MemoryBackend::new());
        for _ in 0..10 {
            store.change_at_random(&mut random);
            compared += check_shares(&mut store, seed);
        }
        check_compaction(&mut store, &mut random, seed);
        check_shares(&mut store, seed);
    }
    assert!(compared > 10 * seeds.count(), "only {compared} shares were given");
}

#[test]
fn estimates_are_right_for_random_histories() {
    search(0..3);
}

#[test]
#[ignore = "long"]
fn estimates_are_right_for_many_random_histories() {
    search(3..40);
}

#[test]
fn a_flood_after_a_bumped_revision_is_named() {
    let mut store = Store::open(MemoryBackend::new());
    store.bump(1_000_000_000);
    (0..100).for_each(|number| store.put(&[format!("/config/{number}")], 3));
    (0..40).for_each(|number| store.put(&[format!("/events/{number}")], 50_000));
    assert_eq!(&*store.reader.space_use().largest[0].prefix, b"/events/");
    check_shares(&mut store, 0);
}

#[test]
fn a_sample_that_has_become_too_coarse_gives_no_shares() {
    let mut store = Store::open(MemoryBackend::new());
    store.put(&Vec::from_iter((0..20_000).map(|number| format!("/flood/{number}"))), 1_000);
    store.put(&Vec::from_iter((0..100).map(|number| format!("/{}/{number}", number % 2))), 0);
    store.delete("/flood/");
    store.put(&["last".to_owned()], 0);
    store.compact(store.reader.revision());
    assert_eq!(store.reader.space_use().largest, []);
}

#[test]
fn a_restart_does_not_change_what_can_be_reclaimed() {
    let mut store = Store::open(MemoryBackend::new());
    let keys = Vec::from_iter((0..8_000).map(|number| format!("/{number}")));
    (0..4).for_each(|_| store.put(&keys, 100));
    store.compact(4);

    let before = store.reader.reclaimable(1_024).expect("memory does not fail");
    let after = Store::open(store.backend.snapshot()).reader.reclaimable(1_024).expect("memory does not fail");
    assert!(before.total().database_bytes > 1_000_000);
    assert_eq!(before.total().database_bytes, after.total().database_bytes);
}
