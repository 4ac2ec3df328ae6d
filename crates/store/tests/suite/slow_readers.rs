//! Replies that are read slowly, while keys change, history is compacted and states are received. Each must be what it
//! would have been at once, or fail; and it may fail only if its reader stalls, or a state is received.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kvorum_api::Term;
use kvorum_api::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use kvorum_api::etcdserverpb::request_op::Request;
use kvorum_api::etcdserverpb::*;
use kvorum_base::random::Random;
use kvorum_store::memory::MemoryBackend;
use kvorum_store::{
    Applied, Backend, CompactionStep, Effects, Header, PendingReply, Position, Progress, READ_IDLE_TIMEOUT,
    RangeCursor, ReadError, Reader, Reply, ReplyPieces, ReplyTo, StoreConfig, Writer, open,
};

use crate::support::config;

/// More than a range visits in one step.
const KEYS: u64 = 220;

/// The time between two steps of a compaction that waits.
const PAUSE: Duration = Duration::from_millis(20);

struct Member {
    backend: Arc<MemoryBackend>,
    writer: Writer,
    reader: Reader,
}

impl Member {
    fn new(config: StoreConfig) -> Self {
        let backend = Arc::new(MemoryBackend::new());
        let (writer, reader, _) = open(config, backend.clone()).expect("an empty backend");
        Self { backend, writer, reader }
    }

    fn apply(&mut self, request: &InternalRaftRequest) -> Applied {
        let position = Position { index: self.reader.applied_index() + 1, term: Term(1) };
        let applied = self.writer.apply(position, request, ReplyTo::Requester, &mut Effects::default());
        self.commit();
        applied.expect("it can be applied").expect("it succeeds")
    }

    fn commit(&mut self) {
        if let Some(batch) = self.writer.take_commit() {
            self.backend.commit(&batch).expect("memory does not fail");
            self.reader.committed(batch.sequence);
        }
    }

    /// Whether all compactions finish if they wait this long for readers.
    fn finishes_compaction(&mut self, seconds: u64) -> bool {
        let mut waited = Duration::ZERO;
        loop {
            match self.writer.compaction_step(10_000).expect("memory does not fail") {
                CompactionStep::Finished => break,
                CompactionStep::Blocked if waited.as_secs() == seconds => return false,
                CompactionStep::Blocked => {
                    self.writer.record_wait(PAUSE);
                    waited += PAUSE;
                }
                _ => {}
            }
        }
        self.commit();
        true
    }

    fn overwrite_and_compact(&mut self) {
        self.apply(&put_all("new".into()));
        self.apply(&compaction(self.reader.revision()));
    }
}

fn key(number: u64) -> Bytes {
    format!("{number:03}").into()
}

fn txn(compare: Vec<Compare>, requests: Vec<Request>) -> TxnRequest {
    let success = requests.into_iter().map(|request| RequestOp { request: Some(request) }).collect();
    TxnRequest { compare, success, failure: Vec::new() }
}

fn entry(requests: Vec<Request>) -> InternalRaftRequest {
    InternalRaftRequest { txn: Some(txn(Vec::new(), requests)), ..Default::default() }
}

fn put_all(value: Bytes) -> InternalRaftRequest {
    let put = |number| PutRequest { key: key(number), value: value.clone(), ..PutRequest::default() };
    entry((0..KEYS).map(put).map(Request::RequestPut).collect())
}

fn compaction(revision: i64) -> InternalRaftRequest {
    InternalRaftRequest { compaction: Some(CompactionRequest { revision, physical: false }), ..Default::default() }
}

fn encoded(reply: &Reply) -> Vec<u8> {
    let mut bytes = Vec::new();
    reply.encode(&Header::default(), &mut bytes);
    bytes
}

/// The stages in which a server reads a reply.
enum Reading {
    Range(RangeCursor),
    Measuring(PendingReply),
    Sending(ReplyPieces),
}

impl Reading {
    /// Reads one slice. `None` once `sent` is the whole reply.
    fn advance(self, bytes: usize, sent: &mut Vec<u8>) -> Result<Option<Self>, ReadError> {
        Ok(match self {
            Self::Range(mut cursor) => {
                if cursor.advance_slice_with_backend(bytes)? != Progress::Done {
                    return Ok(Some(Self::Range(cursor)));
                }
                *sent = encoded(&Reply::Range(cursor.finish()));
                None
            }
            Self::Measuring(mut pending) => Some(match pending.advance_with_backend(bytes)? {
                Progress::Done => Self::Sending(pending.into_pieces(&Header::default())),
                _ => Self::Measuring(pending),
            }),
            Self::Sending(mut pieces) => {
                let progress = pieces.advance(bytes, true)?;
                sent.extend(pieces.take());
                (progress != Progress::Done).then_some(Self::Sending(pieces))
            }
        })
    }

    fn complete(self) -> Result<Vec<u8>, ReadError> {
        let mut sent = Vec::new();
        let mut reading = Some(self);
        while let Some(rest) = reading {
            reading = rest.advance(1 << 30, &mut sent)?;
        }
        Ok(sent)
    }
}

struct SlowReader {
    reading: Reading,
    sent: Vec<u8>,
    expected: Vec<u8>,
    /// It reads nothing until the end.
    stalls: bool,
    may_fail: bool,
}

impl SlowReader {
    fn advance(mut self, bytes: usize) -> Option<Self> {
        match self.reading.advance(bytes, &mut self.sent) {
            Ok(Some(reading)) => return Some(Self { reading, ..self }),
            Ok(None) => assert!(self.sent == self.expected, "a reply is wrong"),
            Err(error) => assert!(self.may_fail && matches!(error, ReadError::Compacted), "a reply failed: {error}"),
        }
        None
    }
}

fn random_range(random: &mut Random) -> RangeRequest {
    RangeRequest {
        key: key(random.below(40)),
        range_end: if random.chance(500) { Bytes::new() } else { key(KEYS) },
        count_only: random.chance(150),
        keys_only: random.chance(150),
        limit: if random.chance(200) { 150 } else { 0 },
        sort_order: if random.chance(300) { 2 } else { 0 },
        sort_target: if random.chance(300) { random.below(5) as i32 } else { 0 },
        ..RangeRequest::default()
    }
}

fn random_ranges(random: &mut Random) -> Vec<Request> {
    (0..random.below(4)).map(|_| Request::RequestRange(random_range(random))).collect()
}

fn random_write(random: &mut Random, value: Bytes) -> InternalRaftRequest {
    let key = key(random.below(40));
    let write = match random.below(4) {
        0 => Request::RequestDeleteRange(DeleteRangeRequest { key, range_end: "\0".into(), prev_kv: true }),
        1 => Request::RequestPut(PutRequest { key, value, prev_kv: true, ..PutRequest::default() }),
        _ => return put_all(value),
    };
    let nested = Request::RequestTxn(txn(Vec::new(), random_ranges(random)));
    entry([random_ranges(random), vec![write, nested]].concat())
}

fn all_exist() -> Compare {
    Compare {
        key: key(0),
        range_end: key(KEYS),
        target: CompareTarget::Version as i32,
        result: CompareResult::Greater as i32,
        target_union: Some(TargetUnion::Version(0)),
    }
}

/// Starts the same request at both members.
fn begin_random(random: &mut Random, members: [&mut Member; 2], value: Bytes) -> [Option<Reading>; 2] {
    match random.below(4) {
        0 => {
            let range = random_range(random);
            members.map(|member| Some(Reading::Range(member.reader.range(&range).expect("the current revision"))))
        }
        1 => {
            let txn = txn(vec![all_exist(); random.below(2) as usize], random_ranges(random));
            members.map(|member| Some(Reading::Measuring(member.reader.read_only_txn(txn.clone()))))
        }
        _ => {
            let write = random_write(random, value);
            members.map(|member| member.apply(&write).pending.map(|pending| Reading::Measuring(*pending)))
        }
    }
}

fn run_seed(seed: u64) {
    let mut random = Random::new(seed);
    let config = config(if random.chance(300) { 0 } else { u64::MAX });
    // With large values, a reply is read again while it is sent.
    let value_bytes = if random.chance(150) { 6_000 } else { 10 };
    let mut leader = Member::new(config.clone());
    let mut member = Member::new(config);
    let mut readers: Vec<SlowReader> = Vec::new();
    for step in 0..50 {
        let value = Bytes::from(vec![step; value_bytes]);
        match random.below(20) {
            0..=9 => {
                if let [Some(at_once), Some(reading)] = begin_random(&mut random, [&mut leader, &mut member], value) {
                    let expected = at_once.complete().expect("nothing happens meanwhile");
                    let stalls = random.chance(300);
                    readers.push(SlowReader { reading, sent: Vec::new(), expected, stalls, may_fail: stalls });
                }
            }
            10..=12 if leader.reader.compact_revision() < leader.reader.revision() => {
                let compaction = compaction(leader.reader.revision());
                leader.apply(&compaction);
                member.apply(&compaction);
            }
            13 if random.chance(500) => {
                leader.overwrite_and_compact();
                assert!(leader.finishes_compaction(0));
                let switch = || {
                    member.backend.replace(&leader.backend);
                    Ok(())
                };
                member.writer.restore(&*leader.backend, switch).expect("the leader's records");
                readers.iter_mut().for_each(|reader| reader.may_fail = true);
            }
            _ => {
                let bytes = random.between(1, 100 * value_bytes as u64) as usize;
                let advance = |reader: SlowReader| if reader.stalls { Some(reader) } else { reader.advance(bytes) };
                readers = readers.into_iter().filter_map(advance).collect();
                member.finishes_compaction(random.below(READ_IDLE_TIMEOUT.as_secs()));
            }
        }
    }
    while !readers.is_empty() {
        readers = readers.into_iter().filter_map(|reader| reader.advance(1 << 30)).collect();
    }
    assert!(member.finishes_compaction(0), "no pin is left");
}

#[test]
fn slow_replies_are_right_or_fail_for_a_reason() {
    for seed in 1..=40 {
        println!("seed {seed}");
        run_seed(seed);
    }
}

fn filled_member(quota_bytes: Option<u64>) -> Member {
    let mut member = Member::new(StoreConfig { quota_bytes, ..config(u64::MAX) });
    member.apply(&put_all("old".into()));
    member
}

fn read_single_keys(member: &Member, count: usize) -> PendingReply {
    let range = Request::RequestRange(RangeRequest { key: key(0), ..RangeRequest::default() });
    member.reader.read_only_txn(txn(Vec::new(), vec![range; count]))
}

#[test]
fn a_transaction_that_is_cut_off_does_not_miss_a_key() {
    let mut member = filled_member(None);
    let mut pending = read_single_keys(&member, 2);
    assert_eq!(pending.advance(1).expect("nothing is compacted"), Progress::More);
    member.overwrite_and_compact();
    assert!(member.finishes_compaction(31));
    assert!(matches!(pending.advance(1), Err(ReadError::Compacted)));
}

#[test]
fn a_hash_that_is_cut_off_fails() {
    let member = RefCell::new(filled_member(None));
    let reader = member.borrow().reader.clone();
    let compact = || {
        member.borrow_mut().overwrite_and_compact();
        member.borrow_mut().finishes_compaction(31)
    };
    assert!(matches!(reader.hash_while(&compact), Err(ReadError::Compacted)));
}

#[test]
fn stalled_readers_delay_all_queued_compactions_for_thirty_seconds() {
    let mut member = filled_member(None);
    let _readers = [(); 3].map(|()| {
        let pending = read_single_keys(&member, 1);
        member.overwrite_and_compact();
        pending
    });
    assert!(!member.finishes_compaction(29));
    assert!(member.finishes_compaction(1));
    member.overwrite_and_compact();
    assert!(member.finishes_compaction(0), "readers that were cut off delay no other compaction");
}

#[test]
fn a_reader_that_trickles_delays_a_compaction_for_an_hour_unless_space_is_short() {
    // The bytes in use when the wait begins, and a second later.
    for (before, later, seconds) in
        [(800_000, 900_000, 3600), (800_000, 900_001, 2), (980_000, 980_000, 3600), (980_001, 980_001, 5)]
    {
        let mut member = filled_member(Some(1_000_000));
        let mut pending = read_single_keys(&member, 4000);
        member.overwrite_and_compact();
        let finished = (1..4000).find(|second| {
            member.writer.set_backend_size(if *second == 1 { before } else { later });
            pending.advance(1).expect("the compaction waits");
            member.finishes_compaction(1)
        });
        assert_eq!(finished, Some(seconds));
    }
}

/// A watcher's read may run between the switch of the backend and the publication of the new compact revision.
#[test]
fn history_that_is_read_while_a_state_is_received_is_complete_or_compacted() {
    let mut leader = Member::new(config(0));
    let mut member = Member::new(config(0));
    for value in ["one", "two"] {
        leader.apply(&put_all(value.into()));
        member.apply(&put_all(value.into()));
    }
    leader.overwrite_and_compact();
    assert!(leader.finishes_compaction(0));
    let mut read = None;
    let switch = || {
        member.backend.replace(&leader.backend);
        let (sender, receiver) = std::sync::mpsc::channel();
        let reader = member.reader.clone();
        std::thread::spawn(move || sender.send(reader.history(2, 250)));
        // A read that waits for the index is answered after the installation.
        read = Some(receiver.recv_timeout(Duration::from_millis(200)).map_err(|_| receiver));
        Ok(())
    };
    member.writer.restore(&*leader.backend, switch).expect("the leader's records");
    let read = read.expect("it has switched").unwrap_or_else(|receiver| receiver.recv().expect("an answer"));
    if let Ok(history) = read {
        let revisions: Vec<i64> = history.batches.iter().map(|batch| batch.revision).collect();
        let continues = member.reader.check_history(history.next).is_ok();
        assert_eq!(revisions, [2, 3], "next is {}; the watcher continues there: {continues}", history.next);
    }
}
