//! Replies that still need reads: those of read-only transactions, of long ranges, and of log entries that read too
//! much.
//!
//! For example, a transaction puts one key and reads a million. Reading them while the entry is applied would delay all
//! later entries, so the range is deferred, and a pin keeps its revision from being compacted. Deferred reads run in
//! bounded steps with no lock held in between, and see the state that their operation saw.
//!
//! A message's length precedes its bytes, but a large reply must never be in memory as a whole. So only the beginning
//! of the results is read and kept. The rest is first measured, and then read while the reply is sent.

use std::collections::VecDeque;
use std::sync::Arc;

use kvorum_api::EtcdError;
use kvorum_api::etcdserverpb::request_op::Request;
use kvorum_api::etcdserverpb::{RangeRequest, TxnRequest};

use super::compare::{CompareWalk, Compared};
use super::index::Index;
use super::range::{Progress, RangeCursor, View, Walk, read_short_range};
use super::steps::{STEP_BYTES, STEP_KEYS, VISIT_COST_BYTES};
use super::txn::check_txn_revision;
use crate::apply::ReplyTo;
use crate::error::ReadError;
use crate::operations::OperationCounts;
use crate::reply::{Encoder, Header, OpReply, RangeReply, Reply, ReplyGap, TxnReply};
use crate::revision::KvBytes;
use crate::shared::{Pin, SharedStore};

/// How many bytes of read results one reply keeps in memory; exceeded by at most the last steps of a range.
/// For keys beyond this limit, the reply first computes only their length, and reads them when they are sent.
const KEPT_BYTES_MAX: usize = 1 << 20;

/// How many keys may be read for a reply while its log entry is applied. Further reads are deferred.
const ENTRY_KEYS_MAX: usize = 1000;

/// How many bytes may be copied into a reply while its log entry is applied; exceeded by at most about one value.
/// Further reads are deferred.
const ENTRY_BYTES_MAX: usize = 64 * 1024;

/// The fixed cost of one read, charged to the budget of `PendingReply::advance` in addition to the keys that it visits.
const READ_COST_BYTES: usize = 128;

/// The part of a reply that the result of a read fills in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReplyField {
    Range,
    /// `PutResponse.prev_kv`.
    Put,
    /// `DeleteRangeResponse.prev_kvs`.
    DeleteRange {
        deleted: i64,
    },
}

impl ReplyField {
    /// The protobuf field of the response that contains the keys.
    pub(crate) const fn field(self) -> u8 {
        match self {
            Self::Range | Self::Put => 2,
            Self::DeleteRange { .. } => 3,
        }
    }
}

/// A placeholder for a part of a reply that is read later. Valid only within a [`PendingReply`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeferredPart {
    pub(crate) read: usize,
    pub(crate) place: ReplyField,
}

/// One deferred range read of a reply, and its result once the read is complete.
pub(crate) struct PendingRead {
    pub(crate) request: RangeRequest,
    pub(crate) view: View,
    pub(crate) found: ReadResult,
}

/// The result of a read.
#[derive(Default)]
pub(crate) struct ReadResult {
    /// Total length of the encoded keys.
    pub(crate) bytes: usize,
    pub(crate) more: bool,
    pub(crate) count: i64,
    /// The encoded keys that precede those of `rest`, if there is a rest.
    beginning: VecDeque<Vec<u8>>,
    /// The encoded keys of a result that is short enough to be kept.
    kvs: Vec<u8>,
    rest: Rest,
}

/// The keys of a result that were only measured, and must be read when the reply is sent.
#[derive(Default)]
enum Rest {
    #[default]
    Nothing,
    From(Box<Walk>),
    All,
}

impl PendingRead {
    pub(crate) fn new(request: RangeRequest, view: View) -> Self {
        Self { request, view, found: ReadResult::default() }
    }

    fn begin(&self, shared: &Arc<SharedStore>) -> Result<RangeCursor, ReadError> {
        RangeCursor::begin_view(shared, &shared.index.read(), &self.request, self.view)
    }
}

/// The reads that the reply to one log entry needs. Short reads run while the entry is applied. Longer reads are
/// deferred to a [`PendingReply`], so that they delay neither the entry's own writes nor later entries.
pub(crate) struct EntryReads {
    has_requester: bool,
    pub(crate) budget: ReadBudget,
    pub(crate) deferred: Vec<PendingRead>,
}

/// How many more keys and bytes may be read for a reply while its log entry is applied.
#[derive(Clone, Copy)]
pub(crate) struct ReadBudget {
    keys: usize,
    bytes: usize,
}

impl ReadBudget {
    /// Charges one key and its value to the budget. Returns whether any budget was left before the charge, so the last
    /// admitted value may exceed the budget.
    pub(crate) fn admits(&mut self, value_bytes: usize) -> bool {
        let admits = self.keys > 0 && self.bytes > 0;
        self.spend(1, value_bytes);
        admits
    }

    fn spend(&mut self, keys: usize, bytes: usize) {
        self.keys = self.keys.saturating_sub(keys);
        self.bytes = self.bytes.saturating_sub(bytes);
    }
}

impl EntryReads {
    pub(crate) fn new(reply_to: ReplyTo) -> Self {
        let has_requester = reply_to == ReplyTo::Requester;
        let budget = ReadBudget { keys: ENTRY_KEYS_MAX, bytes: ENTRY_BYTES_MAX };
        Self { has_requester, budget, deferred: Vec::new() }
    }

    pub(crate) fn has_requester(&self) -> bool {
        self.has_requester
    }

    pub(crate) fn range(&mut self, shared: &SharedStore, index: &Index, request: &RangeRequest, view: View) -> Reply {
        let ReadBudget { keys, bytes } = self.budget;
        if keys > 0 && bytes > 0 {
            let range = read_short_range(index, shared, request, view, bytes);
            let looked_at = if request.range_end.is_empty() { 1 } else { STEP_KEYS };
            self.budget.spend(looked_at, range.as_ref().map_or(0, |range| range.kvs.len()));
            if let Some(range) = range {
                return Reply::Range(range);
            }
        }
        self.defer(request.clone(), view, ReplyField::Range)
    }

    pub(crate) fn defer(&mut self, request: RangeRequest, view: View, place: ReplyField) -> Reply {
        self.deferred.push(PendingRead::new(request, view));
        Reply::DeferredPart(DeferredPart { read: self.deferred.len() - 1, place })
    }
}

/// A reply with reads that may not be complete yet.
pub struct PendingReply {
    shared: Arc<SharedStore>,
    /// Keeps compactions from removing the revisions that the reads need.
    pin: Pin,
    revision: i64,
    undecided: Option<Undecided>,
    /// Contains a [`Reply::DeferredPart`] for each read.
    reply: Reply,
    reads: Vec<PendingRead>,
    /// Number of completed reads.
    done: usize,
    cursor: Option<RangeCursor>,
    found_bytes: usize,
    kept_bytes: usize,
    kept_bytes_max: usize,
    /// The memory of the largest sort that is kept or repeated while the reply is sent.
    sort_bytes: usize,
}

/// A read-only transaction whose compares have not chosen a branch yet.
struct Undecided {
    request: TxnRequest,
    /// The index in `request.compare` of the compare that is being evaluated.
    position: usize,
    walk: CompareWalk,
}

impl PendingReply {
    /// Creates the reply of a log entry that has led to `revision`, and pins the revisions that its reads need. No
    /// compaction may run between checking those revisions and this call.
    pub(crate) fn of_entry(shared: &Arc<SharedStore>, revision: i64, reply: Reply, reads: Vec<PendingRead>) -> Self {
        let lowest = reads.iter().map(|read| read.view.needed_revision()).min().unwrap_or(revision);
        Self { revision, ..Self::new(shared, Pin::hold(shared, lowest), reply, reads) }
    }

    /// Creates the reply of a read-only transaction (see [`crate::is_read_only`]), and pins the current revision for
    /// it. The compares and ranges run later, when the reply is advanced.
    pub(crate) fn of_txn(shared: &Arc<SharedStore>, request: TxnRequest) -> Self {
        let pin = {
            let _index = shared.index.read();
            Pin::hold(shared, shared.revision())
        };
        let revision = pin.revision;
        let undecided = Some(Undecided { request, position: 0, walk: CompareWalk::default() });
        Self { revision, undecided, ..Self::new(shared, pin, Reply::Empty, Vec::new()) }
    }

    /// Continues a range whose reply has turned out too long to be in memory as a whole. `taken` are the pieces that
    /// were taken from the cursor.
    ///
    /// # Panics
    /// If the cursor was done from the start.
    pub fn of_range(cursor: RangeCursor, taken: Vec<Vec<u8>>, request: RangeRequest) -> Self {
        let (shared, view) = cursor.view().expect("the range has keys left to read");
        let pin = Pin::hold(&shared, view.needed_revision());
        let reply = Reply::DeferredPart(DeferredPart { read: 0, place: ReplyField::Range });
        let found = ReadResult { beginning: taken.into(), ..ReadResult::default() };

        let reads = vec![PendingRead { request, view, found }];
        let mut pending =
            Self { revision: view.revision, cursor: Some(cursor), ..Self::new(&shared, pin, reply, reads) };
        pending.count_rest();
        pending
    }

    /// Creates the reply of a range whose revision was found valid.
    pub(crate) fn of_request(shared: &Arc<SharedStore>, request: RangeRequest) -> Self {
        let _index = shared.index.read();
        let revision = shared.revision();
        let at = if request.revision > 0 { request.revision } else { revision };
        let reply = Reply::DeferredPart(DeferredPart { read: 0, place: ReplyField::Range });
        let reads = vec![PendingRead::new(request, View::at(at, revision))];
        Self { revision, ..Self::new(shared, Pin::hold(shared, at), reply, reads) }
    }

    fn new(shared: &Arc<SharedStore>, pin: Pin, reply: Reply, reads: Vec<PendingRead>) -> Self {
        Self {
            shared: shared.clone(),
            pin,
            revision: shared.revision(),
            undecided: None,
            reply,
            reads,
            done: 0,
            cursor: None,
            found_bytes: 0,
            kept_bytes: 0,
            kept_bytes_max: KEPT_BYTES_MAX,
            sort_bytes: 0,
        }
    }

    /// The store's revision for the reply's header.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// Bytes of keys and values that the reads have found so far, or that the current read holds to sort by them.
    pub fn found_bytes(&self) -> usize {
        let found = self.found_bytes + self.cursor.as_ref().and_then(RangeCursor::counted_bytes).unwrap_or(0);
        found.max(self.cursor.as_ref().map_or(0, RangeCursor::sort_value_bytes))
    }

    /// The memory that this reply holds for sorts, or will hold to sort again while it is sent.
    pub fn sort_bytes(&self) -> usize {
        self.sort_bytes + self.cursor.as_ref().map_or(0, RangeCursor::sort_peak_bytes)
    }

    /// The memory that the reads and their results currently take, plus [`Self::sort_bytes`].
    pub fn held_bytes(&self) -> usize {
        let read_bytes = self.reads.len() * (size_of::<PendingRead>() + size_of::<OpReply>());
        read_bytes + self.kept_bytes + self.sort_bytes() + self.cursor.as_ref().map_or(0, RangeCursor::encoded_len)
    }

    /// The part of [`Self::held_bytes`] that [`Self::forget_results`] frees.
    pub fn kept_bytes(&self) -> usize {
        self.kept_bytes
    }

    /// Continues the reads until about `budget_bytes` more were visited. Never reads the backend.
    pub fn advance(&mut self, budget_bytes: usize) -> Result<Progress, ReadError> {
        self.run(budget_bytes, false)
    }

    /// Continues the reads until about `budget_bytes` more were visited. Unlike [`Self::advance`], this may read the
    /// backend and sort many keys, so it is only for threads that serve no connections.
    pub fn advance_with_backend(&mut self, budget_bytes: usize) -> Result<Progress, ReadError> {
        self.run(budget_bytes, true)
    }

    /// Returns the complete reply if all reads are complete and all results were short enough to keep. Otherwise
    /// returns `self` as the error.
    #[expect(clippy::result_large_err, reason = "the error returns the reply itself")]
    pub fn into_short_reply(mut self) -> Result<Reply, Self> {
        let is_short = self.undecided.is_none()
            && self.done == self.reads.len()
            && self.reads.iter().all(|read| matches!(read.found.rest, Rest::Nothing));
        if !is_short {
            return Err(self);
        }
        fill_in_reads(&mut self.reply, &mut self.reads);
        Ok(self.reply)
    }

    /// Frees the results, which are then read again when they are sent. All reads must be complete.
    pub fn forget_results(&mut self) {
        assert_eq!(self.done, self.reads.len(), "only the results of complete reads are forgotten");
        for PendingRead { found, .. } in self.reads.iter_mut().filter(|read| read.found.bytes > 0) {
            *found = ReadResult { beginning: VecDeque::new(), kvs: Vec::new(), rest: Rest::All, ..*found };
        }
        self.kept_bytes = 0;
    }

    /// Frees all that was read, so that the reads begin again.
    pub fn restart(&mut self) {
        self.reads.iter_mut().for_each(|read| read.found = ReadResult::default());
        self.done = 0;
        self.cursor = None;
        self.found_bytes = 0;
        self.kept_bytes = 0;
    }

    /// Starts to encode the reply, once all reads are complete.
    ///
    /// # Panics
    /// If reads are pending.
    pub fn into_pieces(self, header: &Header) -> ReplyPieces {
        assert!(
            self.undecided.is_none() && self.done == self.reads.len(),
            "a reply is encoded after its reads are complete"
        );

        let mut encoder = Encoder::new(&self.reads);
        let bytes = encoder.encoded_len(&self.reply, header);
        let mut skeleton = Vec::with_capacity(bytes - self.found_bytes);
        encoder.encode(&self.reply, header, &mut skeleton);
        let gaps = encoder.gaps;

        ReplyPieces {
            pending: self,
            bytes,
            skeleton,
            copied: 0,
            gaps: gaps.into_iter(),
            kept: VecDeque::new(),
            cursor: None,
            encoded: Vec::new(),
        }
    }

    /// Completes all reads, using the backend, and returns the whole reply: for callers that inspect it instead of
    /// sending it.
    pub fn into_reply(mut self) -> Result<Reply, ReadError> {
        self.restart();
        self.kept_bytes_max = usize::MAX;
        while self.advance_with_backend(usize::MAX)? != Progress::Done {}
        fill_in_reads(&mut self.reply, &mut self.reads);
        Ok(self.reply)
    }

    fn run(&mut self, budget_bytes: usize, use_backend: bool) -> Result<Progress, ReadError> {
        self.pin.record_progress();
        let mut left = budget_bytes;
        if self.undecided.is_some() {
            let progress = self.decide(&mut left, use_backend)?;
            if progress != Progress::Done {
                return Ok(progress);
            }
        }

        while let Some(read) = self.reads.get_mut(self.done) {
            if left == 0 {
                return Ok(Progress::More);
            }

            let (cursor, before) = match &mut self.cursor {
                Some(cursor) => {
                    let effort = cursor.effort();
                    (cursor, effort)
                }
                cursor => {
                    let cursor = cursor.insert(read.begin(&self.shared)?);
                    read.found = ReadResult::default();
                    if self.kept_bytes > self.kept_bytes_max {
                        cursor.switch_to_counting();
                        read.found.rest = Rest::All;
                    }
                    (cursor, 0)
                }
            };

            // Whatever the caller's budget is, stop in time to notice that the result is too long to keep.
            let room = self.kept_bytes_max.saturating_sub(self.kept_bytes + cursor.encoded_len());
            let progress = cursor.run(left.min(room.max(STEP_BYTES)), use_backend)?;
            left = left.saturating_sub(cursor.effort() - before + READ_COST_BYTES);
            match progress {
                Progress::Done => self.finish_read(),
                Progress::More => self.count_if_long(),
                Progress::NeedsBackend => {
                    self.count_if_long();
                    return Ok(progress);
                }
            }
        }
        Ok(Progress::Done)
    }

    /// Evaluates the compares of a read-only transaction, and subtracts their cost in bytes from the budget `left`.
    /// Once the compares have chosen a branch, adds the ranges of that branch to the pending reads.
    fn decide(&mut self, left: &mut usize, use_backend: bool) -> Result<Progress, ReadError> {
        let Some(undecided) = &mut self.undecided else { return Ok(Progress::Done) };
        let mut succeeded = true;
        while let Some(compare) = undecided.request.compare.get(undecided.position).filter(|_| succeeded) {
            if *left == 0 {
                return Ok(Progress::More);
            }

            let visited = undecided.walk.visited;
            let step = undecided.walk.step(&self.shared, compare, self.revision, use_backend);
            self.pin.check()?;
            let step = step?;

            let cost = (undecided.walk.visited - visited) * VISIT_COST_BYTES + READ_COST_BYTES;
            *left = left.saturating_sub(cost);
            match step {
                Compared::More => {}
                Compared::NeedsBackend => return Ok(Progress::NeedsBackend),
                Compared::Decided(holds) => {
                    succeeded = holds;
                    undecided.position += 1;
                    undecided.walk = CompareWalk::default();
                }
            }
        }

        if let Some(Undecided { request, position, .. }) = self.undecided.take() {
            let ops = if succeeded { request.success.len() } else { request.failure.len() };
            let ranges = (position + ops) as u64;
            self.shared.operations.add(&OperationCounts { ranges, ..OperationCounts::default() });
            self.choose_branch(request, succeeded)?;
        }
        Ok(Progress::Done)
    }

    fn choose_branch(&mut self, request: TxnRequest, succeeded: bool) -> Result<(), ReadError> {
        let current = self.revision;
        let ops = if succeeded { request.success } else { request.failure };
        let mut responses = Vec::with_capacity(ops.len());
        self.reads.reserve_exact(ops.len());

        // Holding the index lock prevents a compaction between checking the revisions and pinning the lowest of them.
        let index = self.shared.index.read();
        let mut lowest = current;
        for op in ops {
            let Some(Request::RequestRange(range)) = op.request else { continue };
            check_txn_revision(&self.shared, range.revision, current).map_err(|error| match error {
                EtcdError::FutureRev => ReadError::FutureRevision,
                _ => ReadError::Compacted,
            })?;

            let at = if range.revision > 0 { range.revision } else { current };
            lowest = lowest.min(at);
            let part = DeferredPart { read: self.reads.len(), place: ReplyField::Range };
            responses.push(OpReply { revision: current, reply: Reply::DeferredPart(part) });
            self.reads.push(PendingRead::new(range, View::at(at, current)));
        }

        if lowest < current {
            self.pin = Pin::hold(&self.shared, lowest);
        }
        drop(index);

        self.reply = Reply::Txn(TxnReply { succeeded, responses, revision: current });
        Ok(())
    }

    fn finish_read(&mut self) {
        let Some(cursor) = self.cursor.take() else { return };
        let counted = cursor.counted_bytes();
        let sort_bytes = cursor.sort_peak_bytes();
        let RangeReply { kvs, more, count, .. } = cursor.finish();
        let bytes = counted.unwrap_or(kvs.len());

        let found = &mut self.reads[self.done].found;
        found.bytes += bytes;
        found.more = more;
        found.count = count;
        if matches!(found.rest, Rest::Nothing) {
            found.kvs = kvs;
            self.kept_bytes += bytes;
        } else if found.bytes == 0 {
            found.rest = Rest::Nothing;
        } else {
            self.sort_bytes = self.sort_bytes.max(sort_bytes);
        }
        self.found_bytes += bytes;
        self.done += 1;
    }

    fn count_if_long(&mut self) {
        let Some(cursor) = self.cursor.as_ref().filter(|cursor| cursor.counted_bytes().is_none()) else { return };
        if self.kept_bytes.saturating_add(cursor.encoded_len()) > self.kept_bytes_max {
            self.count_rest();
        }
    }

    /// Keeps the keys that the current range has read so far. Its remaining keys are only measured now, and are read
    /// when the reply is sent.
    fn count_rest(&mut self) {
        let cursor = self.cursor.as_mut().expect("a read is under way");
        let found = &mut self.reads[self.done].found;
        found.beginning.push_back(cursor.take_encoded());
        found.bytes = found.beginning.iter().map(Vec::len).sum();
        found.rest = Rest::From(cursor.save_walk().expect("the range has keys left to read"));
        cursor.switch_to_counting();
        self.kept_bytes += found.bytes;
        self.found_bytes += found.bytes;
    }
}

impl std::fmt::Debug for PendingReply {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let reads = self.reads.len();
        let done = self.done;
        formatter.debug_struct("PendingReply").field("reads", &reads).field("done", &done).finish_non_exhaustive()
    }
}

/// Replaces the placeholders in a reply by the results of the reads.
fn fill_in_reads(reply: &mut Reply, reads: &mut [PendingRead]) {
    match reply {
        Reply::Txn(txn) => txn.responses.iter_mut().for_each(|response| fill_in_reads(&mut response.reply, reads)),
        Reply::DeferredPart(DeferredPart { read, place }) => {
            let read = &mut reads[*read];
            assert!(matches!(read.found.rest, Rest::Nothing), "a reply in one piece has all its keys in memory");
            let ReadResult { more, count, .. } = read.found;
            let kvs = std::mem::take(&mut read.found.kvs);
            *reply = match *place {
                ReplyField::Range => Reply::Range(RangeReply { kvs, more, count, revision: read.view.revision }),
                ReplyField::Put => Reply::Put { previous: unframe(&kvs).into_iter().next() },
                ReplyField::DeleteRange { deleted } => Reply::DeleteRange { deleted, previous: unframe(&kvs) },
            };
        }
        _ => {}
    }
}

/// Splits the encoded keys of a reply, which this crate wrote, into single `KeyValue`s.
fn unframe(mut kvs: &[u8]) -> Vec<KvBytes> {
    let mut found = Vec::new();
    while let [_, rest @ ..] = kvs {
        kvs = rest;
        let length = prost::encoding::decode_varint(&mut kvs).expect("a length that was just encoded");
        let (value, rest) = kvs.split_at(usize::try_from(length).expect("a length in memory"));
        found.push(value.into());
        kvs = rest;
    }
    found
}

/// Encodes a reply piece by piece while it is sent. Keys that did not fit into memory are read when their piece is due.
pub struct ReplyPieces {
    pending: PendingReply,
    bytes: usize,
    /// The encoded reply without the results of its reads.
    skeleton: Vec<u8>,
    copied: usize,
    gaps: std::vec::IntoIter<ReplyGap>,
    /// The pieces of the current result that precede those of `cursor`.
    kept: VecDeque<Vec<u8>>,
    cursor: Option<RangeCursor>,
    encoded: Vec<u8>,
}

impl ReplyPieces {
    /// The length of the whole message.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Encodes about `budget_bytes` more of the reply. Stops early if a value must be read from the backend and
    /// `use_backend` is false. The pieces that `take` returns, up to [`Progress::Done`], form the whole message.
    pub fn advance(&mut self, budget_bytes: usize, use_backend: bool) -> Result<Progress, ReadError> {
        self.pending.pin.record_progress();
        while self.encoded.len() < budget_bytes {
            if let Some(piece) = self.kept.pop_front() {
                // A long piece goes out on its own, which saves a copy.
                if piece.len() >= budget_bytes && !self.encoded.is_empty() {
                    self.kept.push_front(piece);
                    break;
                }
                self.append(piece);
                continue;
            }

            if let Some(cursor) = &mut self.cursor {
                let progress = cursor.run(budget_bytes - self.encoded.len(), use_backend)?;
                if progress == Progress::Done {
                    let rest = self.cursor.take().map(RangeCursor::finish).unwrap_or_default();
                    self.append(rest.kvs);
                    continue;
                }
                let piece = cursor.take_encoded();
                self.append(piece);
                return Ok(progress);
            }

            // Copy the encoded reply up to the next gap, where the result of a read belongs. Then fill the gap with the
            // keys that were kept in memory, and begin to read the others.
            let Some(gap) = self.gaps.next() else {
                self.encoded.extend_from_slice(&self.skeleton[self.copied..]);
                self.copied = self.skeleton.len();
                return Ok(Progress::Done);
            };
            self.encoded.extend_from_slice(&self.skeleton[self.copied..gap.position]);
            self.copied = gap.position;

            let read = &mut self.pending.reads[gap.read];
            self.cursor = match std::mem::take(&mut read.found.rest) {
                Rest::Nothing => None,
                Rest::From(walk) => Some(RangeCursor::resume(&self.pending.shared, *walk)),
                Rest::All => Some(read.begin(&self.pending.shared)?),
            };
            self.kept.append(&mut read.found.beginning);
            self.kept.push_back(std::mem::take(&mut read.found.kvs));
        }
        Ok(Progress::More)
    }

    /// Returns what was encoded since the last call.
    pub fn take(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.encoded)
    }

    fn append(&mut self, piece: Vec<u8>) {
        if self.encoded.is_empty() {
            self.encoded = piece;
        } else {
            self.encoded.extend_from_slice(&piece);
        }
    }
}
