//! The replies to applied entries. The reads for a reply cost only the member on which the client waits.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use crate::support::{Commits, Harness, config, encode_in_pieces};
use kvorum_api::etcdserverpb::request_op::Request;
use kvorum_api::etcdserverpb::*;
use kvorum_api::{EtcdError, LogIndex, Term};
use kvorum_store::memory::MemoryBackend;
use kvorum_store::{
    Applied, ApplyFailure, Backend, BackendError, Bucket, CommitBatch, Effects, Header, PendingReply, Position,
    Progress, ReadError, ReadTransaction, Reply, ReplyTo, Revision, Writer, open,
};
use prost::Message;

/// Counts reads, and can be made to fail.
#[derive(Default)]
struct CountingBackend {
    inner: MemoryBackend,
    reads: AtomicUsize,
    fetched_values: AtomicUsize,
    fails: AtomicBool,
}

impl Backend for CountingBackend {
    fn read(
        &self,
        action: &mut dyn FnMut(&dyn ReadTransaction) -> Result<(), BackendError>,
    ) -> Result<(), BackendError> {
        self.reads.fetch_add(1, Ordering::Relaxed);
        if self.fails.load(Ordering::Relaxed) {
            return Err(BackendError("a broken disk".to_owned()));
        }
        self.inner.read(&mut |inner| action(&CountingTransaction { inner, fetched_values: &self.fetched_values }))
    }

    fn commit(&self, batch: &CommitBatch) -> Result<(), BackendError> {
        self.inner.commit(batch)
    }

    fn size_bytes(&self) -> u64 {
        self.inner.size_bytes()
    }

    fn size_in_use_bytes(&self) -> u64 {
        self.inner.size_in_use_bytes()
    }
}

struct CountingTransaction<'a> {
    inner: &'a dyn ReadTransaction,
    fetched_values: &'a AtomicUsize,
}

impl ReadTransaction for CountingTransaction<'_> {
    fn fetch(&self, bucket: Bucket, key: &[u8], receive: &mut dyn FnMut(&[u8])) -> Result<bool, BackendError> {
        self.fetched_values.fetch_add(1, Ordering::Relaxed);
        self.inner.fetch(bucket, key, receive)
    }

    fn revision_length(&self, revision: Revision) -> Result<Option<usize>, BackendError> {
        self.inner.revision_length(revision)
    }

    fn scan(
        &self,
        bucket: Bucket,
        from: &[u8],
        until: Option<&[u8]>,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>,
    ) -> Result<(), BackendError> {
        self.inner.scan(bucket, from, until, visit)
    }
}

struct Member {
    backend: Arc<CountingBackend>,
    writer: Writer,
    index: u64,
}

impl Member {
    /// A member with a few committed keys, none of whose values is in memory.
    fn new() -> Self {
        let backend = Arc::new(CountingBackend::default());
        let (writer, _, _) = open(config(0), backend.clone()).expect("an empty backend");
        let mut member = Self { backend, writer, index: 0 };
        for key in ["a", "b", "c"] {
            member.apply(put(key), ReplyTo::Nobody);
        }
        member.commit();
        member
    }

    fn commit(&mut self) {
        let batch = self.writer.take_commit().expect("there are changes");
        self.backend.commit(&batch).expect("memory does not fail");
        self.writer.reader().committed(batch.sequence);
    }

    fn apply(&mut self, request: Request, reply_to: ReplyTo) -> Reply {
        let applied = self.try_apply(request, reply_to).expect("it can be applied").expect("it succeeds");
        applied.into_reply().expect("memory does not fail")
    }

    fn try_apply(&mut self, request: Request, reply_to: ReplyTo) -> Result<Result<Applied, EtcdError>, ApplyFailure> {
        self.index += 1;
        let entry = match request {
            Request::RequestRange(range) => InternalRaftRequest { range: Some(range), ..Default::default() },
            Request::RequestPut(put) => InternalRaftRequest { put: Some(put), ..Default::default() },
            Request::RequestDeleteRange(delete) => {
                InternalRaftRequest { delete_range: Some(delete), ..Default::default() }
            }
            Request::RequestTxn(txn) => InternalRaftRequest { txn: Some(txn), ..Default::default() },
        };
        let position = Position { index: LogIndex(self.index), term: Term(1) };
        self.writer.apply(position, &entry, reply_to, &mut Effects::default())
    }

    fn reads(&self) -> usize {
        self.backend.reads.load(Ordering::Relaxed)
    }
}

fn put(key: &str) -> Request {
    let key = key.to_owned().into();
    Request::RequestPut(PutRequest { key, value: "value".into(), prev_kv: true, ..PutRequest::default() })
}

fn range() -> Request {
    Request::RequestRange(RangeRequest { key: "a".into(), range_end: "z".into(), ..RangeRequest::default() })
}

fn txn(requests: Vec<Request>) -> Request {
    let success = requests.into_iter().map(|request| RequestOp { request: Some(request) }).collect();
    Request::RequestTxn(TxnRequest { success, ..TxnRequest::default() })
}

/// Ranges over gigabytes in one transaction used to crash all members, and again at every restart.
#[test]
fn nothing_is_read_if_no_client_waits() {
    let delete = DeleteRangeRequest { key: "c".into(), range_end: "d".into(), prev_kv: true };
    let requests = [
        put("a"),
        range(),
        txn(vec![put("b"), range(), txn(vec![range(), Request::RequestDeleteRange(delete.clone())])]),
        Request::RequestDeleteRange(DeleteRangeRequest { key: "a".into(), range_end: "c".into(), ..delete }),
    ];
    for request in requests {
        let mut member = Member::new();
        let before = member.reads();
        member.apply(request.clone(), ReplyTo::Nobody);
        assert_eq!(member.reads(), before, "{request:?}");
        let mut member = Member::new();
        member.apply(request.clone(), ReplyTo::Requester);
        assert!(member.reads() > before, "{request:?}");
    }
}

/// If the disk cannot be read, a request loses its reply. The member stops only if the writes of the entry depend on
/// the read. Then the part of the entry that was already applied must not become durable: a restart would apply the
/// entry again on top of it.
#[test]
fn read_errors_stop_the_member_only_if_writes_depend_on_them() {
    let mut member = Member::new();
    member.backend.fails.store(true, Ordering::Relaxed);
    let applied = member.try_apply(txn(vec![put("a"), range()]), ReplyTo::Requester);
    let applied = applied.expect("it is applied").expect("it succeeds");
    assert!(matches!(applied.into_reply(), Err(ReadError::Backend(_))));
    assert_eq!(member.writer.take_commit().expect("a put").operations.len(), 3, "the put and the position");

    let keep_value = PutRequest { key: "b".into(), ignore_value: true, lease: 0, ..PutRequest::default() };
    let half = txn(vec![put("a"), Request::RequestPut(keep_value)]);
    member.try_apply(half, ReplyTo::Requester).expect_err("the value of b is not known");
    assert!(member.writer.take_commit().is_none());
}

const KEYS: usize = 1_500;

fn key(number: usize) -> String {
    format!("k{number:04}")
}

#[test]
fn a_range_that_turns_out_long_keeps_what_it_has_read() {
    const KEYS: usize = 100;
    let mut member = Member::new();
    for number in 0..KEYS {
        let put =
            PutRequest { key: key(number).into(), value: vec![number as u8; 10_000].into(), ..Default::default() };
        member.apply(Request::RequestPut(put), ReplyTo::Nobody);
    }
    member.commit();
    let all = RangeRequest { key: "k".into(), range_end: "l".into(), ..Default::default() };

    for forgets in [false, true] {
        member.backend.fetched_values.store(0, Ordering::Relaxed);
        let mut cursor = member.writer.reader().range(&all).expect("now");
        let mut taken = Vec::new();
        for _ in 0..3 {
            taken.push(cursor.take_encoded());
            assert_eq!(cursor.advance_slice_with_backend(100_000).expect("now"), Progress::More);
        }
        let mut reply = PendingReply::of_range(cursor, taken, all.clone());
        assert_eq!(reply.advance_with_backend(usize::MAX).expect("now"), Progress::Done);
        if forgets {
            reply.forget_results();
            assert_eq!(reply.held_bytes(), 312, "only the fixed size of one read is left");
        }

        let sent = RangeResponse::decode(&encode_in_pieces(reply, 50_000).expect("now")[..]).expect("a whole reply");
        assert!(sent.kvs.iter().map(|found| usize::from(found.value[0])).eq(0..KEYS) && sent.count == KEYS as i64);
        assert_eq!(member.backend.fetched_values.load(Ordering::Relaxed) > KEYS, forgets);
    }
}

#[test]
fn a_long_reply_fetches_each_value_once() {
    use range_request::SortTarget::{Key, Mod, Value};
    const SLICE_BYTES: usize = 1 << 20;
    for (keys, target, ranges) in [(130, Key, 1), (400, Key, 1), (400, Mod, 1), (400, Value, 1), (400, Key, 3)] {
        let mut member = Member::new();
        for number in 0..keys {
            let value = vec![number as u8; 10_000].into();
            let put = PutRequest { key: key(number).into(), value, ..Default::default() };
            member.apply(Request::RequestPut(put), ReplyTo::Nobody);
        }
        member.commit();

        let all =
            RangeRequest { key: "k".into(), range_end: "l".into(), sort_target: target.into(), ..Default::default() };
        let success = vec![RequestOp { request: Some(Request::RequestRange(all)) }; ranges];
        let begin =
            || member.writer.reader().read_only_txn(TxnRequest { success: success.clone(), ..Default::default() });
        let header = Header::default();
        let mut expected = Vec::new();
        begin().into_reply().expect("now").encode(&header, &mut expected);

        member.backend.fetched_values.store(0, Ordering::Relaxed);
        let mut reply = begin();
        while reply.advance_with_backend(SLICE_BYTES).expect("now") != Progress::Done {}
        assert!(target == Value || reply.held_bytes() < 1_300_000, "{} bytes are held", reply.held_bytes());
        let mut pieces = reply.into_pieces(&header);
        while pieces.advance(usize::MAX, true).expect("now") != Progress::Done {}

        assert!(pieces.bytes() == expected.len() && pieces.take() == expected, "{keys} keys by {target:?}");
        assert_eq!(member.backend.fetched_values.load(Ordering::Relaxed), keys * ranges, "{keys} keys by {target:?}");
    }
}

fn store_of_many(budget: u64, value_bytes: usize) -> Harness {
    let mut store = Harness::new(config(budget), Commits::Eager);
    overwrite(&mut store, &"v".repeat(value_bytes));
    store
}

fn overwrite(store: &mut Harness, value: &str) {
    let put = |number| PutRequest { key: key(number).into(), value: value.to_owned().into(), ..PutRequest::default() };
    let Request::RequestTxn(puts) = txn((0..KEYS).map(|number| Request::RequestPut(put(number))).collect()) else {
        unreachable!("`txn` returns a transaction");
    };
    store.apply(InternalRaftRequest { txn: Some(puts), ..Default::default() }).expect("applied");
}

/// An entry with reads before, between and after its writes, each too long to be made while the entry is applied.
fn mixed() -> InternalRaftRequest {
    let range = |count_only| {
        let key = vec![0].into();
        let range_end = vec![0].into();
        Request::RequestRange(RangeRequest { key, range_end, count_only, ..RangeRequest::default() })
    };
    let new = PutRequest { key: key(0).into(), value: "new".into(), prev_kv: true, ..PutRequest::default() };
    let delete = DeleteRangeRequest { key: key(100).into(), range_end: "l".into(), prev_kv: true };
    let requests = vec![
        range(false),
        Request::RequestPut(new),
        txn(vec![range(false)]),
        Request::RequestDeleteRange(delete),
        range(true),
        range(false),
    ];
    let Request::RequestTxn(txn) = txn(requests) else { unreachable!("`txn` returns a transaction") };
    InternalRaftRequest { txn: Some(txn), ..Default::default() }
}

fn pending(store: &mut Harness, request: InternalRaftRequest) -> PendingReply {
    *store.apply(request).expect("applied").pending.expect("its reads are too long to be made while it is applied")
}

fn range_of(op: &ResponseOp) -> &RangeResponse {
    match &op.response {
        Some(response_op::Response::ResponseRange(range)) => range,
        other => panic!("{other:?}"),
    }
}

/// Long reads run after their entry was applied, and do not see later writes and compactions.
#[test]
fn long_reads_see_what_their_operation_saw() {
    // With large values the reply is too long to be kept, and is read twice.
    for (budget, value_bytes) in [(u64::MAX, 1), (0, 1), (u64::MAX, 1_000), (0, 1_000)] {
        let encode = |in_pieces: bool| {
            let mut store = store_of_many(budget, value_bytes);
            let pending = pending(&mut store, mixed());
            overwrite(&mut store, "newer");
            let compaction = Some(CompactionRequest { revision: store.reader.revision(), physical: false });
            store.apply(InternalRaftRequest { compaction, ..Default::default() }).expect("applied");
            for _ in 0..10 {
                store.writer.compaction_step(10_000).expect("memory does not fail");
            }
            if in_pieces {
                return encode_in_pieces(pending, 10_000).expect("its revision is pinned");
            }
            let mut encoded = Vec::new();
            pending.into_reply().expect("its revision is pinned").encode(&Header::default(), &mut encoded);
            encoded
        };
        let encoded = encode(true);
        assert!(encoded == encode(false), "{budget} {value_bytes}");
        let reply = TxnResponse::decode(encoded.as_slice()).expect("ours");
        let value = "v".repeat(value_bytes);
        let [before, put, nested, delete, count, after] = &reply.responses[..] else { panic!("{reply:?}") };
        assert_eq!((range_of(before).kvs.len(), range_of(before).count), (KEYS, KEYS as i64));
        assert!(range_of(before).kvs.iter().all(|kv| kv.value == value));
        let Some(response_op::Response::ResponsePut(put)) = &put.response else { panic!("{put:?}") };
        assert_eq!(put.prev_kv.as_ref().expect("it existed").value, value);
        let Some(response_op::Response::ResponseTxn(nested)) = &nested.response else { panic!("{nested:?}") };
        let nested = range_of(&nested.responses[0]);
        assert_eq!((nested.kvs.len(), &nested.kvs[0].value[..]), (KEYS, &b"new"[..]));
        let Some(response_op::Response::ResponseDeleteRange(delete)) = &delete.response else { panic!("{delete:?}") };
        assert_eq!((delete.deleted, delete.prev_kvs.len()), (KEYS as i64 - 100, KEYS - 100));
        assert!(delete.prev_kvs.iter().zip(100..).all(|(kv, number)| kv.key == key(number) && kv.value == value));
        assert_eq!((range_of(count).kvs.len(), range_of(count).count), (0, 100));
        assert_eq!((range_of(after).kvs.len(), range_of(after).count), (100, 100));
    }
}

/// A compaction does not wait forever for a slow reader.
#[test]
fn reads_that_come_too_late_fail_as_compacted() {
    let mut store = store_of_many(u64::MAX, 1);
    let pending = pending(&mut store, mixed());
    overwrite(&mut store, "newer");
    let compaction = Some(CompactionRequest { revision: store.reader.revision(), physical: false });
    store.apply(InternalRaftRequest { compaction, ..Default::default() }).expect("applied");
    store.compact_fully(10_000);
    assert!(matches!(pending.into_reply(), Err(ReadError::Compacted)));
}

/// 120 compares over all keys used to block a connection thread, and all puts on it, for half a second.
#[test]
fn compares_of_read_only_transactions_have_a_budget() {
    const COMPARES: usize = 20;
    // Approximate number of keys visited in one slice.
    const SLICE_KEYS: usize = 200;
    for budget in [0, u64::MAX] {
        let mut store = store_of_many(budget, 1);
        let compare = Compare {
            target: compare::CompareTarget::Value as i32,
            result: compare::CompareResult::Equal as i32,
            key: vec![0].into(),
            range_end: vec![0].into(),
            target_union: Some(compare::TargetUnion::Value("v".into())),
        };
        let range = RangeRequest { key: key(7).into(), ..RangeRequest::default() };
        let success = vec![RequestOp { request: Some(Request::RequestRange(range)) }];
        let txn = TxnRequest { compare: vec![compare; COMPARES], success, ..TxnRequest::default() };
        let mut pending = store.reader.read_only_txn(txn);
        let mut slices = 0;
        loop {
            let progress = match pending.advance(SLICE_KEYS * 32).expect("its revision is pinned") {
                Progress::NeedsBackend => {
                    pending.advance_with_backend(SLICE_KEYS * 32).expect("its revision is pinned")
                }
                progress => progress,
            };
            slices += 1;
            match progress {
                Progress::Done => break,
                // Other clients keep writing, and the transaction does not see it.
                _ if slices == 3 => overwrite(&mut store, "other"),
                _ => {}
            }
        }
        assert!(slices >= COMPARES * KEYS / (SLICE_KEYS + 100), "{slices} slices");
        let Ok(Reply::Txn(reply)) = pending.into_short_reply() else { panic!("it is short") };
        assert!(reply.succeeded);
        let Reply::Range(range) = &reply.responses[0].reply else { panic!("a range was asked for") };
        let range = RangeResponse::decode(range.kvs.as_slice()).expect("ours");
        assert_eq!(range.kvs[0].value, "v");
    }
}

#[test]
fn an_entry_reads_a_thousand_keys_or_64_kib_while_it_is_applied() {
    for (value_bytes, reads_max) in [(1, 1_000), (1_000, 64)] {
        let mut store = store_of_many(u64::MAX, value_bytes);
        let is_deferred = [reads_max, reads_max + 1].map(|count| {
            let read = Request::RequestRange(RangeRequest { key: key(0).into(), ..RangeRequest::default() });
            let Request::RequestTxn(txn) = txn([vec![put("a")], vec![read; count]].concat()) else { unreachable!() };
            store
                .apply(InternalRaftRequest { txn: Some(txn), ..Default::default() })
                .expect("applied")
                .pending
                .is_some()
        });
        assert_eq!(is_deferred, [false, true], "values of {value_bytes} bytes");
    }
}

#[test]
fn large_previous_values_are_read_later_also_with_ignore_lease() {
    let mut store = Harness::new(config(0), Commits::Eager);
    let mut put_all = |put: PutRequest| {
        let op = |key: &'static str| Some(Request::RequestPut(PutRequest { key: key.into(), ..put.clone() }));
        let success = ["a", "b", "c"].map(|key| RequestOp { request: op(key) }).to_vec();
        let txn = Some(TxnRequest { success, ..Default::default() });
        store.apply(InternalRaftRequest { txn, ..Default::default() }).expect("valid")
    };
    put_all(PutRequest { value: vec![1; 100_000].into(), ..Default::default() });

    let applied = put_all(PutRequest { prev_kv: true, ignore_lease: true, ..Default::default() });
    assert!(applied.pending.is_some());
    let Ok(Reply::Txn(txn)) = applied.into_reply() else { panic!("the reply is read") };
    for response in txn.responses {
        assert!(matches!(response.reply, Reply::Put { previous: Some(previous) } if previous.len() > 100_000));
    }
}
