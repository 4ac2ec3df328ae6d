//! Range requests: the index is walked in short steps, and values are copied straight into the reply.
//!
//! etcd's `txn.Range` makes three passes: fetch, filter and sort, and apply the limit. Here the usual request, in key
//! order and without filters, takes one pass. So does the reverse key order, which walks the index backwards. Any other
//! order takes two passes, and with a limit the first pass keeps only the best keys so far. A walk passes over groups
//! of keys that are all deleted, or that its [`selection`](super::selection) rules out.
//!
//! A cursor reads the backend only if the caller allows it; otherwise the cursor returns [`Progress::NeedsBackend`].

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use kvorum_api::etcdserverpb::RangeRequest;
use kvorum_api::etcdserverpb::range_request::{SortOrder, SortTarget};

use super::encoded_keys::EncodedKeys;
use super::index::{Index, Interval, IntervalEnd, KeyEntry, Stamp};
use super::key_table::Group;
use super::matches::{Match, lend_values, measure_values};
use super::measure::{RangeMeasurement, RemainingRange};
use super::selection::{CutOffSearch, Filters, Sort, best_rank, rank};
use super::sort_buffer::{SortBuffer, SortedMatches};
use super::sort_values::SortValues;
use super::steps::{STEP_BYTES, STEP_KEYS, VISIT_COST_BYTES};
use crate::backend::BackendError;
use crate::error::ReadError;
use crate::keyspace::key_value::{KeyValueParts, put_frame};
use crate::reply::RangeReply;
use crate::revision::Revision;
use crate::shared::{Pin, SharedStore};

/// The maximum number of keys that are sorted on a thread that serves connections. With more keys, the cursor returns
/// [`Progress::NeedsBackend`], so that the caller continues on another thread.
const SORT_KEYS_MAX: usize = 1000;

/// Copying a key for a sort is charged at this rate, with which a step copies about [`STEP_BYTES`].
const COPIED_KEY_BYTES_PER_COST_BYTE: usize = STEP_BYTES / (STEP_KEYS * VISIT_COST_BYTES);

/// The field number of `RangeResponse.kvs`.
const KVS_FIELD: u8 = 2;

/// How far a call that advances a range or a pending reply has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// The budget is used up; advance again.
    More,
    /// A value is only on disk, or many keys must be sorted. Continue on a thread that may block, with a call that may
    /// read the backend, such as [`RangeCursor::advance_slice_with_backend`].
    NeedsBackend,
    Done,
}

/// The point in history at which a range reads, and how the result appears in the reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct View {
    /// The first revision that the range does not see.
    pub(crate) before: Revision,
    /// The store's revision for the reply's header.
    pub(crate) revision: i64,
    /// The protobuf field of the reply that contains the keys.
    pub(crate) field: u8,
}

impl View {
    pub(crate) fn at(at: i64, revision: i64) -> Self {
        Self { before: Revision::after(at), revision, field: KVS_FIELD }
    }

    /// The view of a log entry's operation whose first change would be `next`. The read fills in `field` of its reply.
    pub(crate) fn within_entry(next: Revision, field: u8) -> Self {
        Self { before: next, revision: if next.sub == 0 { next.main - 1 } else { next.main }, field }
    }

    /// The main revision that must be pinned against compaction while a range reads at this view.
    pub(crate) fn needed_revision(&self) -> i64 {
        self.before.main - 1
    }
}

/// A range request in progress. While it has keys left to read, it pins the revision that it reads against compaction.
pub struct RangeCursor(Inner);

enum Inner {
    Finished(RangeReply),
    Walking(Box<Walking>),
}

struct Walking {
    shared: Arc<SharedStore>,
    pin: Pin,
    walk: Walk,
}

impl RangeCursor {
    /// Checks the requested revision as etcd does, and starts the range. A plain read of a single key is answered
    /// immediately if the key does not exist or its value is in memory.
    #[inline]
    pub(crate) fn begin(shared: &Arc<SharedStore>, request: &RangeRequest) -> Result<Self, ReadError> {
        let index = shared.index.read();
        let current = shared.revision();
        let at = resolve_revision(shared, request.revision, current)?;
        Self::begin_view(shared, &index, request, View::at(at, current))
    }

    /// Starts a range at `view`, and ignores the revision in the request.
    #[inline]
    pub(crate) fn begin_view(
        shared: &Arc<SharedStore>,
        index: &Index,
        request: &RangeRequest,
        view: View,
    ) -> Result<Self, ReadError> {
        shared.check_not_purged(view.needed_revision())?;
        if let Some(reply) = read_single_key(index, request, view, usize::MAX) {
            return Ok(Self(Inner::Finished(reply)));
        }
        Ok(Self::resume(shared, Walk::new(request, view)))
    }

    /// Continues a walk. The caller keeps its revision from being compacted until this call returns.
    pub(crate) fn resume(shared: &Arc<SharedStore>, walk: Walk) -> Self {
        let pin = Pin::hold(shared, walk.view.needed_revision());
        Self(Inner::Walking(Box::new(Walking { shared: shared.clone(), pin, walk })))
    }

    /// A copy of the range's progress, for [`Self::resume`]. `None` if the range was answered at once.
    pub(crate) fn save_walk(&self) -> Option<Box<Walk>> {
        let Inner::Walking(walking) = &self.0 else { return None };
        Some(Box::new(walking.walk.clone()))
    }

    /// Continues the range for about `budget_bytes` of work: bytes encoded, plus a small charge for each visited key.
    /// Never reads the backend.
    pub fn advance(&mut self, budget_bytes: usize) -> Result<Progress, ReadError> {
        self.run(budget_bytes, false)
    }

    /// Runs to the end. May read the backend, so it is not for threads that serve connections.
    pub fn advance_with_backend(&mut self) -> Result<(), ReadError> {
        self.run(usize::MAX, true).map(drop)
    }

    /// Continues the range for about `budget_bytes` of work. Unlike [`Self::advance`], this may read values from the
    /// backend and sort many keys, so it is only for threads that serve no connections.
    pub fn advance_slice_with_backend(&mut self, budget_bytes: usize) -> Result<Progress, ReadError> {
        self.run(budget_bytes, true)
    }

    pub(crate) fn run(&mut self, budget_bytes: usize, use_backend: bool) -> Result<Progress, ReadError> {
        match &mut self.0 {
            Inner::Finished(_) => Ok(Progress::Done),
            Inner::Walking(walking) => walking.advance(budget_bytes, use_backend),
        }
    }

    /// Takes the bytes that were encoded so far, so that a large reply need not be in memory as a whole. The pieces in
    /// order, followed by the `kvs` of [`Self::finish`], form the reply's keys.
    pub fn take_encoded(&mut self) -> Vec<u8> {
        match &mut self.0 {
            Inner::Finished(_) => Vec::new(),
            Inner::Walking(walking) => walking.walk.kvs.take(),
        }
    }

    /// Discards the encoded bytes that were not taken yet. From here on, the cursor only adds up the length of the
    /// keys.
    pub(crate) fn switch_to_counting(&mut self) {
        if let Inner::Walking(walking) = &mut self.0 {
            walking.walk.kvs.switch_to_counting();
        }
    }

    /// The encoded length of the keys that were not taken; `None` unless [`Self::switch_to_counting`] has made the
    /// cursor measure keys instead of copying them.
    pub(crate) fn counted_bytes(&self) -> Option<usize> {
        match &self.0 {
            Inner::Finished(_) => None,
            Inner::Walking(walking) => walking.walk.kvs.counted_bytes(),
        }
    }

    /// Bytes that are encoded but not taken yet.
    pub fn encoded_len(&self) -> usize {
        match &self.0 {
            Inner::Finished(reply) => reply.kvs.len(),
            Inner::Walking(walking) => walking.walk.kvs.len(),
        }
    }

    /// The size of the values that the range holds in memory in order to sort by them.
    pub fn sort_value_bytes(&self) -> usize {
        match &self.0 {
            Inner::Finished(_) => 0,
            Inner::Walking(walking) => walking.walk.sort_values.bytes(),
        }
    }

    /// The most memory that the range has needed for a sort so far, with keys and values.
    pub fn sort_peak_bytes(&self) -> usize {
        match &self.0 {
            Inner::Finished(_) => 0,
            Inner::Walking(walking) => walking.walk.sort_peak_bytes(),
        }
    }

    /// The work that the range has done so far, in the unit of `budget_bytes`: bytes encoded, plus a charge for each
    /// visited key.
    pub(crate) fn effort(&self) -> usize {
        match &self.0 {
            Inner::Finished(reply) => reply.kvs.len() + VISIT_COST_BYTES,
            Inner::Walking(walking) => walking.walk.effort(),
        }
    }

    /// The store's revision when the range started, for the reply's header.
    pub fn revision(&self) -> i64 {
        match &self.0 {
            Inner::Finished(reply) => reply.revision,
            Inner::Walking(walking) => walking.walk.view.revision,
        }
    }

    /// Starts to measure the rest of the range, for a reply whose length must be known before it is sent. Returns
    /// `None` if the range is sorted, filtered or without values, while a value still has to be fetched, and once all
    /// keys were visited.
    pub fn measure_rest(&self) -> Option<RangeMeasurement> {
        match &self.0 {
            Inner::Walking(walking) if walking.walk.is_plain() => {
                Some(RangeMeasurement::new(walking.shared.clone(), walking.walk.rest()))
            }
            _ => None,
        }
    }

    /// What another cursor needs to read the same revision. `None` if the range was answered at once, and so has pinned
    /// nothing.
    pub(super) fn view(&self) -> Option<(Arc<SharedStore>, View)> {
        let Inner::Walking(walking) = &self.0 else { return None };
        Some((walking.shared.clone(), walking.walk.view))
    }

    /// The reply; complete only after [`Progress::Done`].
    pub fn finish(self) -> RangeReply {
        match self.0 {
            Inner::Finished(reply) => reply,
            Inner::Walking(walking) => walking.walk.finish(),
        }
    }
}

impl Walking {
    fn advance(&mut self, budget_bytes: usize, use_backend: bool) -> Result<Progress, ReadError> {
        let target = self.walk.effort().saturating_add(budget_bytes);
        self.pin.record_progress();

        loop {
            // A compaction that has stopped waiting for the pin may have removed revisions. So the previous step has
            // read correct data only if the pin is still valid afterwards.
            self.pin.check()?;
            if !self.walk.fetch_pending(&self.shared, use_backend).map_err(|error| self.pin.explain(error))? {
                return Ok(Progress::NeedsBackend);
            }
            if self.walk.is_done() {
                return Ok(Progress::Done);
            }
            if self.walk.effort() >= target {
                return Ok(Progress::More);
            }
            if self.walk.has_pending() {
                self.walk.kvs.expect_values(self.walk.pending.len(), target - self.walk.effort());
                continue;
            }

            match self.walk.phase {
                Phase::Walk => self.walk.step(&self.shared.index.read()),
                Phase::Sort if self.walk.collected.len() > SORT_KEYS_MAX && !use_backend => {
                    return Ok(Progress::NeedsBackend);
                }
                Phase::Sort => self.walk.sort_collected(),
                Phase::Emit(_) => self.walk.emit_sorted(),
                Phase::Resolve | Phase::Done => {}
            }
        }
    }
}

/// Returns the revision that a range reads, after etcd's checks in etcd's order. A `requested` of 0 or less means
/// `current`, which is accepted even if it is below `compact_revision`.
pub(crate) fn resolve_revision(shared: &SharedStore, requested: i64, current: i64) -> Result<i64, ReadError> {
    if requested > current {
        return Err(ReadError::FutureRevision);
    }
    if requested <= 0 {
        return Ok(current);
    }
    if shared.is_unreadable(requested) { Err(ReadError::Compacted) } else { Ok(requested) }
}

/// The fast path for reading one key with its value, without filters. Returns `None` for other requests, and if the
/// value is not in memory or is longer than `bytes_max`.
#[inline]
fn read_single_key(index: &Index, request: &RangeRequest, view: View, bytes_max: usize) -> Option<RangeReply> {
    if !request.range_end.is_empty() || request.keys_only || request.count_only || Filters::new(request).is_some() {
        return None;
    }

    let revision = view.revision;
    let live = index.entry(&request.key).and_then(|entry| Some((entry, entry.live_before(view.before)?)));
    let Some((entry, stamp)) = live else {
        return Some(RangeReply { kvs: Vec::new(), more: false, count: 0, revision });
    };

    let value = entry.value_at(&stamp).filter(|value| value.len() <= bytes_max)?;
    let mut kvs = Vec::with_capacity(value.len() + 6);
    put_frame(view.field, value, &mut kvs);
    Some(RangeReply { kvs, more: false, count: 1, revision })
}

/// Reads a short range in one call. Returns `None` if the range needs more than one step through the index (`STEP_KEYS`
/// keys), needs the backend, or is larger than `bytes_max`. `view` must be the current state, or pinned against
/// compaction.
pub(crate) fn read_short_range(
    index: &Index,
    shared: &SharedStore,
    request: &RangeRequest,
    view: View,
    bytes_max: usize,
) -> Option<RangeReply> {
    if let Some(reply) = read_single_key(index, request, view, bytes_max) {
        return Some(reply);
    }

    let mut walk = Walk::new(request, view);
    walk.step(index);
    while !walk.is_done() {
        // `fetch_pending` cannot fail here, because it may not read the backend.
        if walk.is_walking() || walk.kvs.len() > bytes_max || !walk.fetch_pending(shared, false).unwrap_or(false) {
            return None;
        }
        match walk.phase {
            _ if walk.has_pending() => {}
            Phase::Sort => walk.sort_collected(),
            Phase::Emit(_) => walk.emit_sorted(),
            Phase::Walk | Phase::Resolve | Phase::Done => {}
        }
    }

    (walk.kvs.len() <= bytes_max).then(|| walk.finish())
}

/// Which parts of a key go into the reply.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Projection {
    Whole,
    /// For `keys_only`: the fields come from the index alone, so the lease is missing, as in etcd 3.7.
    IndexOnly,
    /// For `keys_only` sorted by value: the value is read for sorting, but not sent.
    WithoutValue,
}

/// The figures of a [`Walk`] at which its current step ends.
#[derive(Clone, Copy)]
struct StepEnd {
    visited_bytes: usize,
    encoded_bytes: usize,
}

#[derive(Clone)]
enum Phase {
    Walk,
    /// Fetching the values to sort by.
    Resolve,
    /// The collected keys can be sorted.
    Sort,
    Emit(SortedMatches),
    Done,
}

/// The progress of one range request through the index. The caller supplies the locked index, and keeps the revision
/// from being compacted.
#[derive(Clone)]
pub(crate) struct Walk {
    key: Bytes,
    range_end: Bytes,
    view: View,
    limit: Option<usize>,
    /// Matches beyond this number are counted but not collected.
    collect_max: usize,
    filters: Option<Filters>,
    count_only: bool,
    projection: Projection,
    /// The order of the reply, unless that is the order in which the keys are visited.
    sort: Option<Sort>,
    /// Whether the keys are visited in descending order. Each step then lowers `range_end`, and `next_key` stays.
    is_backwards: bool,
    phase: Phase,
    has_visited_all: bool,
    next_key: Vec<u8>,
    count: usize,
    /// The number of keys that passed the filters. It may stop growing once it exceeds `collect_max`.
    matched: usize,
    /// The work that `kvs` does not show, in bytes: a charge for each visited key and each lookup, and the values
    /// that were fetched only to be measured.
    visited_bytes: usize,
    collected: SortBuffer,
    /// Once the limit is known to cut off a match: the rank (see [`rank`]) that a further match must be below to be
    /// collected.
    rank_to_beat: Option<i64>,
    /// Runs before the walk, and may set `rank_to_beat`.
    cut_off_search: Option<CutOffSearch>,
    sort_values: SortValues,
    /// The peak memory of this range's sorts so far. A range with a limit sorts its keys several times.
    sorted_bytes_max: usize,
    /// Matches that are next in the reply, in order, and wait until their values are fetched.
    pending: VecDeque<Match>,
    more: bool,
    kvs: EncodedKeys,
}

impl Walk {
    fn new(request: &RangeRequest, view: View) -> Self {
        let target = SortTarget::try_from(request.sort_target).unwrap_or_default();
        let order = SortOrder::try_from(request.sort_order).unwrap_or_default();
        let key_order = target == SortTarget::Key;
        let is_backwards = key_order && order == SortOrder::Descend && !request.range_end.is_empty();
        let sort = match order {
            _ if key_order => None,
            SortOrder::None => Some((target, SortOrder::Ascend)),
            order => Some((target, order)),
        };

        let filters = Filters::new(request);
        let limit = usize::try_from(request.limit).ok().filter(|limit| *limit > 0);
        // With sort order `NONE`, etcd fetches only the first `limit + 1` keys in key order, even if it then sorts them
        // by another target.
        let fetch_in_key_order = filters.is_none() && order == SortOrder::None;
        let collect_max = match limit {
            Some(limit) if sort.is_none() => limit,
            Some(limit) if fetch_in_key_order => limit.saturating_add(1),
            _ => usize::MAX,
        };

        let sorts_many = collect_max == usize::MAX && !request.count_only && !request.range_end.is_empty();
        let cut_off_search = sort
            .zip(limit)
            .filter(|_| sorts_many)
            .and_then(|(sort, limit)| CutOffSearch::new(sort, limit, filters, &request.key));

        let projection = match (request.keys_only, target) {
            (false, _) => Projection::Whole,
            (true, SortTarget::Value) => Projection::WithoutValue,
            (true, _) => Projection::IndexOnly,
        };

        Self {
            key: request.key.clone(),
            range_end: request.range_end.clone(),
            view,
            limit,
            collect_max,
            filters,
            count_only: request.count_only,
            projection,
            sort,
            is_backwards,
            phase: Phase::Walk,
            has_visited_all: false,
            next_key: request.key.to_vec(),
            count: 0,
            matched: 0,
            visited_bytes: 0,
            collected: SortBuffer::default(),
            rank_to_beat: None,
            cut_off_search,
            sort_values: SortValues::default(),
            sorted_bytes_max: 0,
            pending: VecDeque::new(),
            more: false,
            kvs: EncodedKeys::new(view.field),
        }
    }

    fn effort(&self) -> usize {
        self.kvs.encoded_bytes() + self.visited_bytes
    }

    fn sort_peak_bytes(&self) -> usize {
        self.sorted_bytes_max.max(self.collected.bytes() + self.sort_values.bytes())
    }

    /// Whether the rest of the reply consists of whole `KeyValue`s in key order, so that `RangeMeasurement` can measure
    /// it.
    fn is_plain(&self) -> bool {
        self.is_walking()
            && self.sort.is_none()
            && !self.is_backwards
            && self.filters.is_none()
            && !self.count_only
            && self.projection == Projection::Whole
            && self.pending.is_empty()
    }

    fn rest(&self) -> RemainingRange {
        RemainingRange {
            before: self.view.before,
            next_key: self.next_key.clone(),
            range_end: self.range_end.clone(),
            limit: self.limit,
            matched: self.count,
        }
    }

    fn is_walking(&self) -> bool {
        matches!(self.phase, Phase::Walk)
    }

    /// Whether any matches wait for their values. They must be added to the reply before the walk continues.
    fn has_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    /// Whether the reply is complete. The phase alone does not tell: it can be `Done` while the last values are
    /// pending.
    fn is_done(&self) -> bool {
        matches!(self.phase, Phase::Done) && !self.has_pending()
    }

    fn finish(self) -> RangeReply {
        let more = self.more;
        let count = self.count as i64;
        let revision = self.view.revision;
        RangeReply { kvs: self.kvs.into_bytes(), more, count, revision }
    }

    /// Visits at most [`STEP_KEYS`] further keys. If the reply only lacks its `count`, runs a step of counting keys
    /// instead.
    fn step(&mut self, index: &Index) {
        if !self.search_cut_off(index) {
            return;
        }

        let key = self.key.clone();
        let range_end = self.range_end.clone();
        let mut interval = Interval::new(&key, &range_end);
        let next_key = std::mem::take(&mut self.next_key);
        interval.from = match interval.end {
            IntervalEnd::Single => interval.from,
            _ => &next_key,
        };

        let resume = if self.count_only || self.matched > self.collect_max {
            let counted = index.count(&interval, self.view.before);
            self.count += counted.keys;
            self.visited_bytes += counted.effort * VISIT_COST_BYTES;
            counted.resume
        } else if self.is_backwards {
            self.visit_some_backwards(index, &interval).then_some(&key[..])
        } else {
            self.visit_some(index, &interval)
        };

        self.next_key = next_key;
        match resume {
            Some(key) => {
                self.next_key.clear();
                self.next_key.extend_from_slice(key);
                if self.limit.is_some_and(|limit| self.collected.len() / 2 > limit) {
                    self.begin_sort();
                }
            }
            None => self.end_walk(),
        }
    }

    /// Runs a step of the search for a rank to beat, if there is one. Returns whether the walk can go on.
    fn search_cut_off(&mut self, index: &Index) -> bool {
        let Some(search) = &mut self.cut_off_search else { return true };
        let (groups, is_done) = search.step(index, &self.range_end, self.view.before);
        self.visited_bytes += groups * VISIT_COST_BYTES;
        if is_done {
            self.rank_to_beat = self.cut_off_search.take().and_then(CutOffSearch::finish);
            self.more = self.rank_to_beat.is_some();
        }
        is_done
    }

    /// Visits one step's worth of keys. Returns the key to continue with, or `None` at the end of the interval.
    fn visit_some<'a>(&mut self, index: &'a Index, interval: &Interval<'_>) -> Option<&'a [u8]> {
        let step = self.begin_step();
        for group in index.groups(interval) {
            if !self.is_over(step) && self.pass_over(&group) {
                continue;
            }
            for entry in group.entries {
                if self.is_over(step) {
                    return Some(entry.key());
                }
                self.visit(entry);
            }
        }
        None
    }

    /// Visits one step's worth of keys from the end of the interval, and lowers `range_end` to the last of them.
    /// Returns whether any keys are left.
    fn visit_some_backwards(&mut self, index: &Index, interval: &Interval<'_>) -> bool {
        let step = self.begin_step();
        let mut last: Option<&KeyEntry> = None;
        for group in index.groups(interval).rev() {
            if !self.is_over(step) && self.pass_over(&group) {
                last = group.entries.first();
                continue;
            }
            for entry in group.entries.iter().rev() {
                // A lower key exists, so the last key is not the single zero byte that would mean "no end".
                if let Some(last) = last.filter(|_| self.is_over(step)) {
                    self.range_end = Bytes::copy_from_slice(last.key());
                    return true;
                }
                self.visit(entry);
                last = Some(entry);
            }
        }
        false
    }

    fn begin_step(&self) -> StepEnd {
        StepEnd {
            visited_bytes: self.visited_bytes + STEP_KEYS * VISIT_COST_BYTES,
            encoded_bytes: self.kvs.len().saturating_add(STEP_BYTES),
        }
    }

    #[inline]
    fn is_over(&self, step: StepEnd) -> bool {
        self.visited_bytes >= step.visited_bytes || self.kvs.len() >= step.encoded_bytes
    }

    /// Counts the keys of a group without visiting them, if its summary shows that the reply needs none of them.
    /// Returns whether it did.
    #[inline]
    fn pass_over(&mut self, group: &Group<'_>) -> bool {
        let Some(live) = group.live_before(self.view.before) else { return false };
        let best = self.sort.and_then(|sort| best_rank(live, sort));
        let is_unwanted = live.count() == 0
            || self.filters.is_some_and(|filters| filters.exclude_all(live))
            || best.zip(self.rank_to_beat).is_some_and(|(best, worst)| best >= worst);
        if is_unwanted {
            self.count += live.count();
            self.visited_bytes += VISIT_COST_BYTES;
        }
        is_unwanted
    }

    #[inline(always)]
    fn visit(&mut self, entry: &KeyEntry) {
        self.visited_bytes += VISIT_COST_BYTES;
        let Some(stamp) = entry.live_before(self.view.before) else { return };
        self.count += 1;
        if self.filters.is_some_and(|filters| !filters.admit(&stamp)) {
            return;
        }
        self.matched += 1;
        if self.matched > self.collect_max {
            return;
        }

        let index_only = self.projection == Projection::IndexOnly;
        let value = if index_only { None } else { entry.value_at(&stamp) };
        if let Some(sort) = self.sort {
            if self.rank_to_beat.is_some_and(|worst| rank(&stamp, sort) >= worst) {
                return;
            }
            let key = index_only.then(|| entry.key().into());
            if index_only {
                self.visited_bytes += entry.key().len() / COPIED_KEY_BYTES_PER_COST_BYTE;
            }
            self.collected.push(Match::new(stamp, value.cloned(), key));
        } else if index_only {
            self.kvs.add_parts(&index_parts(entry.key(), &stamp));
        } else if let (Some(value), true) = (value, self.pending.is_empty()) {
            self.kvs.add(value);
        } else {
            self.pending.push_back(Match::new(stamp, value.cloned(), None));
        }
    }

    fn end_walk(&mut self) {
        self.has_visited_all = true;
        if self.sort.is_some() {
            return self.begin_sort();
        }
        self.more = self.limit.is_some_and(|limit| self.matched > limit);
        self.phase = Phase::Done;
    }

    fn begin_sort(&mut self) {
        self.sort_values.rewind();
        self.phase = if matches!(self.sort, Some((SortTarget::Value, _))) { Phase::Resolve } else { Phase::Sort };
    }

    /// Sorts the collected keys and applies the limit. The keys were collected in ascending key order and the sort is
    /// stable, so keys with equal sort values stay in that order.
    fn sort_collected(&mut self) {
        let sort = self.sort.expect("only a sorted request collects keys");
        self.sorted_bytes_max = self.sort_peak_bytes();

        if let Some(last) = self.limit.and_then(|limit| self.collected.cut_off(sort, limit)) {
            self.more = true;
            self.rank_to_beat = (sort.0 != SortTarget::Value).then(|| rank(&last.stamp, sort));
        }

        self.phase = if self.has_visited_all {
            Phase::Emit(std::mem::take(&mut self.collected).into_sorted(sort))
        } else {
            Phase::Walk
        };
    }

    /// Adds the next sorted keys to the reply, or to `pending` if they need their values.
    fn emit_sorted(&mut self) {
        let step = self.begin_step();
        while !self.is_over(step)
            && let Phase::Emit(sorted) = &mut self.phase
        {
            self.visited_bytes += VISIT_COST_BYTES;
            match sorted.take_next() {
                None => self.phase = Phase::Done,
                Some(Match { key: Some(key), stamp, .. }) => self.kvs.add_parts(&index_parts(key, stamp)),
                Some(found) => {
                    let mut found = found.clone();
                    if self.projection == Projection::Whole {
                        found.forget_shortened_value();
                    }
                    self.pending.push_back(found);
                }
            }
        }
    }

    /// Fetches the next missing values, either for sorting or to copy them into the reply. Returns false if that needs
    /// the backend and `use_backend` is false.
    fn fetch_pending(&mut self, shared: &SharedStore, use_backend: bool) -> Result<bool, BackendError> {
        if matches!(self.phase, Phase::Resolve) {
            let matches = &mut self.collected;
            let has_advanced = self.sort_values.step(shared, matches, &mut self.visited_bytes, use_backend)?;
            if self.sort_values.has_all_of(matches) {
                self.phase = Phase::Sort;
            }
            return Ok(has_advanced);
        }

        if self.pending.is_empty() {
            return Ok(true);
        }

        let items = self.pending.make_contiguous();
        if use_backend && self.projection == Projection::Whole && self.kvs.counted_bytes().is_some() {
            let lengths = measure_values(shared, items, &mut self.visited_bytes)?;
            lengths.into_iter().for_each(|length| self.kvs.add_length(length));
            self.pending.clear();
            return Ok(true);
        }

        let (mut fetched, mut fetched_bytes) = (0, 0);
        lend_values(shared, items, STEP_BYTES, &mut self.visited_bytes, use_backend, &mut |values| {
            for (_, value) in values {
                fetched += 1;
                fetched_bytes += value.len();
                if self.projection == Projection::WithoutValue
                    && let Some(parts) = KeyValueParts::parse(value)
                {
                    self.kvs.add_parts(&KeyValueParts { value: &[], ..parts });
                } else {
                    self.kvs.add(value);
                }
            }
        })?;
        self.pending.drain(..fetched);
        if self.kvs.counted_bytes().is_some() {
            self.visited_bytes += fetched_bytes;
        }
        Ok(fetched > 0)
    }
}

fn index_parts<'a>(key: &'a [u8], stamp: &Stamp) -> KeyValueParts<'a> {
    KeyValueParts {
        key,
        create_revision: stamp.create_revision,
        mod_revision: stamp.revision.main,
        version: stamp.version,
        ..KeyValueParts::default()
    }
}
