//! Range requests: the index is walked in short steps, and values are copied straight into the reply.
//!
//! etcd's `txn.Range` makes three passes (fetch, filter and sort, cut). Here the usual request, in key order and
//! without filters, takes one walk; if something must be sorted, it takes two. A cursor reads the backend only if the
//! caller allows that; otherwise it returns [`Progress::NeedsBackend`].

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use kvorum_api::etcdserverpb::RangeRequest;
use kvorum_api::etcdserverpb::range_request::{SortOrder, SortTarget};

use super::encoded_keys::EncodedKeys;
use super::go_sort::go_sort;
use super::index::{Index, Interval, IntervalEnd, KeyEntry, Stamp};
use super::measure::{RangeMeasurement, RemainingRange};
use crate::backend::{BackendError, Bucket, ReadTransaction};
use crate::error::ReadError;
use crate::keyspace::key_value::{KeyValueParts, put_frame};
use crate::reply::RangeReply;
use crate::revision::{KvBytes, Revision};
use crate::shared::{Pin, SharedStore, missing};

/// Keys visited while the index lock is held once.
pub(crate) const STEP_KEYS: usize = 100;

/// Bytes copied while the index lock is held once; exceeded by at most about one value.
const STEP_BYTES: usize = 64 * 1024;

/// Maximum number of keys that are sorted on a thread that serves connections; more need [`Progress::NeedsBackend`].
const SORT_KEYS_MAX: usize = 1000;

/// What a visited key costs of the budget of an advance, so that counting yields too.
pub(crate) const VISIT_COST_BYTES: usize = 32;

/// The field number of `RangeResponse.kvs`.
const KVS_FIELD: u8 = 2;

/// The state of a cursor after an advance.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// The budget is used up; advance again.
    More,
    /// A value is neither in memory nor in the overlay, or many keys must be sorted. Continue with
    /// [`RangeCursor::advance_slice_with_backend`].
    NeedsBackend,
    Done,
}

/// The state that a range reads, and how it appears in the reply.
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

    /// The revision that must be pinned for this view.
    pub(crate) fn needed_revision(&self) -> i64 {
        self.before.main - 1
    }
}

/// A range in progress, pinned to the revision at which it started.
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
    /// Checks the revision as etcd does and starts the range. A single key whose value is in memory is answered
    /// immediately.
    #[inline]
    pub(crate) fn begin(shared: &Arc<SharedStore>, request: &RangeRequest) -> Result<Self, ReadError> {
        let index = shared.index.read();
        let current = shared.revision();
        let at = resolve_revision(request.revision, current, shared.compact_revision())?;
        Self::begin_view(shared, &index, request, View::at(at, current))
    }

    /// Starts a range at `view`, whatever revision the request names.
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
        let pin = Pin::hold(shared, view.needed_revision());
        let walk = Walk::new(request, view);
        Ok(Self(Inner::Walking(Box::new(Walking { shared: shared.clone(), pin, walk }))))
    }

    /// Encodes about `budget_bytes` more. Never reads the backend.
    pub fn advance(&mut self, budget_bytes: usize) -> Result<Progress, ReadError> {
        self.run(budget_bytes, false)
    }

    /// Runs to the end. May read the backend, so it is not for threads that serve connections.
    pub fn advance_with_backend(&mut self) -> Result<(), ReadError> {
        self.run(usize::MAX, true).map(drop)
    }

    /// Like [`Self::advance`], but may also read values from the backend and sort many keys. Only for threads that
    /// serve no connections.
    pub fn advance_slice_with_backend(&mut self, budget_bytes: usize) -> Result<Progress, ReadError> {
        self.run(budget_bytes, true)
    }

    pub(crate) fn run(&mut self, budget_bytes: usize, use_backend: bool) -> Result<Progress, ReadError> {
        match &mut self.0 {
            Inner::Finished(_) => Ok(Progress::Done),
            Inner::Walking(walking) => walking.advance(budget_bytes, use_backend),
        }
    }

    /// Returns what was encoded so far, so that a large reply need not be one piece of memory. The pieces in order,
    /// followed by the `kvs` of [`Self::finish`], form the whole.
    pub fn take_encoded(&mut self) -> Vec<u8> {
        match &mut self.0 {
            Inner::Finished(_) => Vec::new(),
            Inner::Walking(walking) => walking.walk.kvs.take(),
        }
    }

    /// Discards encoded bytes that were not taken yet. From here on only the length of the keys is computed.
    pub(crate) fn switch_to_counting(&mut self) {
        if let Inner::Walking(walking) = &mut self.0 {
            walking.walk.kvs.switch_to_counting();
        }
    }

    /// The length of all keys so far, after [`Self::switch_to_counting`].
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

    /// The cost of the range so far, in the unit of the budgets.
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

    /// Starts to measure the rest of the range, for a reply whose length must be known before it is sent. `None` for
    /// ranges that are sorted, filtered or without values, and while a value waits to be fetched.
    pub fn measure_rest(&self) -> Option<RangeMeasurement> {
        match &self.0 {
            Inner::Walking(walking) if walking.walk.is_plain() => {
                Some(RangeMeasurement::new(walking.shared.clone(), walking.walk.rest()))
            }
            _ => None,
        }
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
        self.pin.note_progress();
        loop {
            // Every step of the walk is followed by this check.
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
                continue;
            }
            match self.walk.phase {
                Phase::Walk => self.walk.step(&self.shared.index.read()),
                Phase::Sort if self.walk.collected.len() > SORT_KEYS_MAX && !use_backend => {
                    return Ok(Progress::NeedsBackend);
                }
                Phase::Sort => self.walk.sort_collected(),
                Phase::Emit => self.walk.emit_sorted(),
                Phase::Resolve(_) | Phase::Done => {}
            }
        }
    }
}

/// The revision that a range reads, with the checks in etcd's order. `current` may be lower than `compact_revision` if
/// it is pinned.
pub(crate) fn resolve_revision(requested: i64, current: i64, compact_revision: i64) -> Result<i64, ReadError> {
    if requested > current {
        return Err(ReadError::FutureRevision);
    }
    if requested <= 0 {
        return Ok(current);
    }
    if requested < compact_revision { Err(ReadError::Compacted) } else { Ok(requested) }
}

fn has_filters(request: &RangeRequest) -> bool {
    request.min_mod_revision != 0
        || request.max_mod_revision != 0
        || request.min_create_revision != 0
        || request.max_create_revision != 0
}

/// The complete reply of a plain range for one key, unless its value is not in memory or longer than `bytes_max`.
#[inline]
fn read_single_key(index: &Index, request: &RangeRequest, view: View, bytes_max: usize) -> Option<RangeReply> {
    if !request.range_end.is_empty() || request.keys_only || request.count_only || has_filters(request) {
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

/// The complete reply of a short range: one that takes a single step, whose values are in memory or in
/// the overlay and take at most `bytes_max`. The state must be the current one or pinned.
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
        // Without the backend a read of values cannot fail.
        if walk.is_walking() || walk.kvs.len() > bytes_max || !walk.fetch_pending(shared, false).unwrap_or(false) {
            return None;
        }
        match walk.phase {
            _ if walk.has_pending() => {}
            Phase::Sort => walk.sort_collected(),
            Phase::Emit => walk.emit_sorted(),
            Phase::Walk | Phase::Resolve(_) | Phase::Done => {}
        }
    }
    (walk.kvs.len() <= bytes_max).then(|| walk.finish())
}

/// Which parts of a key go into the reply.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Projection {
    Whole,
    /// `keys_only`: from the index alone, so without the lease, as in etcd 3.7.
    IndexOnly,
    /// `keys_only` sorted by value: the value is read but not sent.
    WithoutValue,
}

#[derive(Clone, Copy)]
struct Filters {
    mod_revision: (i64, i64),
    create_revision: (i64, i64),
}

impl Filters {
    fn new(request: &RangeRequest) -> Option<Self> {
        let bound = |min: i64, max: i64| (if min == 0 { i64::MIN } else { min }, if max == 0 { i64::MAX } else { max });
        has_filters(request).then(|| Self {
            mod_revision: bound(request.min_mod_revision, request.max_mod_revision),
            create_revision: bound(request.min_create_revision, request.max_create_revision),
        })
    }

    fn admit(&self, stamp: &Stamp) -> bool {
        let within = |value: i64, (min, max): (i64, i64)| min <= value && value <= max;
        within(stamp.revision.main, self.mod_revision) && within(stamp.create_revision, self.create_revision)
    }
}

/// A matching key that is not in the reply yet.
struct Match {
    stamp: Stamp,
    value: Option<KvBytes>,
    /// Set only if values are not needed.
    key: Option<Box<[u8]>>,
}

enum Phase {
    Walk,
    /// Fetching the values to sort by; the number of those fetched so far.
    Resolve(usize),
    /// All keys are collected and can be sorted.
    Sort,
    Emit,
    Done,
}

/// The state of a range, without locks and pins.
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
    sort: Option<(SortTarget, SortOrder)>,
    phase: Phase,
    next_key: Vec<u8>,
    count: usize,
    /// Keys that passed the filters; exact only up to one more than `collect_max`.
    matched: usize,
    /// Cost of visited keys and values that were not encoded, in the unit of the budgets.
    visited_bytes: usize,
    /// In key order, to be sorted.
    collected: Vec<Match>,
    sorted: std::vec::IntoIter<Match>,
    /// In reply order, waiting for their values.
    pending: VecDeque<Match>,
    more: bool,
    kvs: EncodedKeys,
}

impl Walk {
    fn new(request: &RangeRequest, view: View) -> Self {
        let target = SortTarget::try_from(request.sort_target).unwrap_or_default();
        let order = SortOrder::try_from(request.sort_order).unwrap_or_default();
        let key_order = target == SortTarget::Key;
        let sort = match order {
            SortOrder::None if key_order => None,
            SortOrder::Ascend if key_order => None,
            SortOrder::None => Some((target, SortOrder::Ascend)),
            order => Some((target, order)),
        };
        let filters = Filters::new(request);
        let limit = usize::try_from(request.limit).ok().filter(|limit| *limit > 0);
        // With order NONE etcd fetches the first limit + 1 keys in key order even when it sorts by something else.
        let fetch_in_key_order = filters.is_none() && (order == SortOrder::None || sort.is_none());
        let collect_max = match limit {
            Some(limit) if sort.is_none() => limit,
            Some(limit) if fetch_in_key_order => limit.saturating_add(1),
            _ => usize::MAX,
        };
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
            phase: Phase::Walk,
            next_key: request.key.to_vec(),
            count: 0,
            matched: 0,
            visited_bytes: 0,
            collected: Vec::new(),
            sorted: Vec::new().into_iter(),
            pending: VecDeque::new(),
            more: false,
            kvs: EncodedKeys::new(view.field),
        }
    }

    fn effort(&self) -> usize {
        self.kvs.encoded_bytes() + self.visited_bytes
    }

    /// Whether only values in key order are left to encode.
    fn is_plain(&self) -> bool {
        self.is_walking()
            && self.sort.is_none()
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

    /// Whether matches wait for their values; these are handled first.
    fn has_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    /// The phase can be `Done` while the last values are still pending.
    fn is_done(&self) -> bool {
        matches!(self.phase, Phase::Done) && !self.has_pending()
    }

    fn finish(self) -> RangeReply {
        let more = self.more;
        let count = self.count as i64;
        let revision = self.view.revision;
        RangeReply { kvs: self.kvs.into_bytes(), more, count, revision }
    }

    /// Visits the next [`STEP_KEYS`] keys, or counts more if only their number is missing.
    fn step(&mut self, index: &Index) {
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
        } else {
            self.visit_some(index, &interval)
        };
        self.next_key = next_key;
        match resume {
            Some(key) => {
                self.next_key.clear();
                self.next_key.extend_from_slice(key);
            }
            None => self.end_walk(),
        }
    }

    /// Returns the key to continue with.
    fn visit_some<'a>(&mut self, index: &'a Index, interval: &Interval<'_>) -> Option<&'a [u8]> {
        let bytes_max = self.kvs.len().saturating_add(STEP_BYTES);
        for (seen, entry) in index.range(interval).enumerate() {
            if seen == STEP_KEYS || self.kvs.len() >= bytes_max {
                return Some(entry.key());
            }
            self.visited_bytes += VISIT_COST_BYTES;
            self.visit(entry);
        }
        None
    }

    #[inline]
    fn visit(&mut self, entry: &KeyEntry) {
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
        if self.sort.is_some() {
            let key = index_only.then(|| entry.key().into());
            self.collected.push(Match { stamp, value: value.cloned(), key });
        } else if index_only {
            self.kvs.add_parts(&index_parts(entry.key(), &stamp));
        } else if let (Some(value), true) = (value, self.pending.is_empty()) {
            self.kvs.add(value);
        } else {
            self.pending.push_back(Match { stamp, value: value.cloned(), key: None });
        }
    }

    fn end_walk(&mut self) {
        self.phase = match self.sort {
            Some((SortTarget::Value, _)) => Phase::Resolve(0),
            Some(_) => Phase::Sort,
            None => {
                self.more = self.limit.is_some_and(|limit| self.matched > limit);
                Phase::Done
            }
        };
    }

    fn sort_collected(&mut self) {
        self.phase = Phase::Emit;
        let Some((target, order)) = self.sort else { return };
        let items = &mut self.collected;
        let number = |found: &Match| match target {
            SortTarget::Version => found.stamp.version,
            SortTarget::Create => found.stamp.create_revision,
            _ => found.stamp.revision.main,
        };
        match (target, order) {
            (SortTarget::Key, _) => items.reverse(),
            (SortTarget::Value, SortOrder::Descend) => go_sort(items, |a, b| sort_value(b) < sort_value(a)),
            (SortTarget::Value, _) => go_sort(items, |a, b| sort_value(a) < sort_value(b)),
            (_, SortOrder::Descend) => go_sort(items, |a, b| number(b) < number(a)),
            (_, _) => go_sort(items, |a, b| number(a) < number(b)),
        }
        if let Some(limit) = self.limit
            && items.len() > limit
        {
            items.truncate(limit);
            self.more = true;
        }
        self.sorted = std::mem::take(items).into_iter();
    }

    /// Adds the next sorted keys to the reply, or to `pending` if they need their values.
    fn emit_sorted(&mut self) {
        for _ in 0..STEP_KEYS {
            let Some(found) = self.sorted.next() else {
                self.phase = Phase::Done;
                return;
            };
            match &found.key {
                Some(key) => self.kvs.add_parts(&index_parts(key, &found.stamp)),
                None => self.pending.push_back(found),
            }
        }
    }

    /// Fetches missing values and copies some into the reply. False if that needs the backend and `use_backend` is
    /// false.
    fn fetch_pending(&mut self, shared: &SharedStore, use_backend: bool) -> Result<bool, BackendError> {
        if let Phase::Resolve(start) = self.phase {
            let end = self.collected.len().min(start + STEP_KEYS);
            let fetched = fetch_values(shared, &mut self.collected[start..end], usize::MAX, use_backend)?;
            self.visited_bytes += fetched * VISIT_COST_BYTES;
            self.phase = Phase::Resolve(start + fetched);
            if start + fetched == self.collected.len() {
                self.phase = Phase::Sort;
            }
            return Ok(start + fetched == end);
        }
        if self.pending.is_empty() {
            return Ok(true);
        }
        let fetched = fetch_values(shared, self.pending.make_contiguous(), STEP_BYTES, use_backend)?;
        for found in self.pending.drain(..fetched) {
            let value = found.value.as_deref().expect("just fetched");
            if self.kvs.counted_bytes().is_some() {
                self.visited_bytes += value.len();
            }
            match KeyValueParts::parse(value) {
                Some(parts) if self.projection == Projection::WithoutValue => {
                    self.kvs.add_parts(&KeyValueParts { value: &[], ..parts });
                }
                _ => self.kvs.add(value),
            }
        }
        Ok(fetched > 0)
    }
}

fn sort_value(found: &Match) -> &[u8] {
    let value = found.value.as_deref().expect("fetched before sorting");
    KeyValueParts::parse(value).map_or(&[], |parts| parts.value)
}

/// Fills in missing values from the overlay and, if allowed, the backend, in order and up to about `bytes_max`. Returns
/// how many of the first items have their value.
fn fetch_values(
    shared: &SharedStore,
    items: &mut [Match],
    bytes_max: usize,
    use_backend: bool,
) -> Result<usize, BackendError> {
    if items.iter().any(|found| found.value.is_none()) {
        // Look up all of them before the backend is opened: what has left the overlay by now is visible in the backend.
        let overlay = shared.overlay.read();
        for found in items.iter_mut().filter(|found| found.value.is_none()) {
            found.value = overlay.value(found.stamp.revision);
        }
    }
    let mut bytes = 0;
    let mut fetched = 0;
    for value in items.iter().map_while(|found| found.value.as_ref()) {
        bytes += value.len();
        fetched += 1;
        if bytes >= bytes_max {
            return Ok(fetched);
        }
    }
    if fetched == items.len() || !use_backend {
        return Ok(fetched);
    }
    shared.backend.read(&mut |transaction| {
        // The first is read at once.
        begin_loading(transaction, &items[fetched + 1..], bytes_max - bytes)?;
        for found in &mut items[fetched..] {
            if found.value.is_none() {
                let key = found.stamp.revision.to_key();
                transaction.fetch(Bucket::Key, &key, &mut |value| found.value = Some(value.into()))?;
            }
            let value = found.value.as_ref().ok_or_else(|| missing(found.stamp.revision))?;
            bytes += value.len();
            fetched += 1;
            if bytes >= bytes_max {
                break;
            }
        }
        Ok(())
    })?;
    Ok(fetched)
}

/// Fetches the missing values of about the first `bytes_max` without reading them, so that the disk loads them all at once.
fn begin_loading(transaction: &dyn ReadTransaction, items: &[Match], bytes_max: usize) -> Result<(), BackendError> {
    let mut bytes = 0;
    for found in items {
        match &found.value {
            Some(value) => bytes += value.len(),
            None => {
                _ = transaction.fetch(Bucket::Key, &found.stamp.revision.to_key(), &mut |value| bytes += value.len())?
            }
        }
        if bytes >= bytes_max {
            break;
        }
    }
    Ok(())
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
