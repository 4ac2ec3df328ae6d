//! Which keys a range wants by their revisions: its filters, and the best ones by which it sorts.
//!
//! Locks and queues ask for the first or the last created key of a prefix. The index is ordered by key, but each group
//! of neighbouring keys knows its lowest and highest revisions. So a range visits only the groups that can have a
//! wanted key.

use std::collections::BinaryHeap;

use kvorum_api::etcdserverpb::RangeRequest;
use kvorum_api::etcdserverpb::range_request::{SortOrder, SortTarget};

use super::index::{Index, Interval, Stamp};
use super::key_table::{Extremes, Summary};
use crate::revision::Revision;

/// How many groups of keys a step of a [`CutOffSearch`] reads before the index lock is released.
const STEP_GROUPS: usize = 1_000;

/// The order of a reply that is not in key order. The order is never `None`.
pub(super) type Sort = (SortTarget, SortOrder);

#[derive(Clone, Copy)]
pub(super) struct Filters {
    mod_revision: Extremes,
    create_revision: Extremes,
}

impl Filters {
    /// `None` if the request has no filter.
    #[inline]
    pub(super) fn new(request: &RangeRequest) -> Option<Self> {
        let RangeRequest { min_mod_revision, max_mod_revision, min_create_revision, max_create_revision, .. } =
            *request;
        let bound = |min: i64, max: i64| Extremes {
            low: if min == 0 { i64::MIN } else { min },
            high: if max == 0 { i64::MAX } else { max },
        };
        ([min_mod_revision, max_mod_revision, min_create_revision, max_create_revision] != [0; 4]).then(|| Self {
            mod_revision: bound(min_mod_revision, max_mod_revision),
            create_revision: bound(min_create_revision, max_create_revision),
        })
    }

    pub(super) fn admit(&self, stamp: &Stamp) -> bool {
        self.admit_all(only(stamp.create_revision), only(stamp.revision.main))
    }

    fn admit_all(&self, create_revisions: Extremes, mod_revisions: Extremes) -> bool {
        let within = |found: Extremes, wanted: Extremes| wanted.low <= found.low && found.high <= wanted.high;
        within(create_revisions, self.create_revision) && within(mod_revisions, self.mod_revision)
    }

    pub(super) fn exclude_all(&self, live: Summary<'_>) -> bool {
        let outside = |found: Extremes, wanted: Extremes| found.high < wanted.low || wanted.high < found.low;
        let bounds = live.bounds();
        outside(bounds.create_revisions, self.create_revision) || outside(bounds.mod_revisions, self.mod_revision)
    }
}

fn only(revision: i64) -> Extremes {
    Extremes { low: revision, high: revision }
}

/// The number by which a request that is sorted by version or revision orders a key: the lowest comes first.
pub(super) fn rank(stamp: &Stamp, (target, order): Sort) -> i64 {
    let number = match target {
        SortTarget::Version => stamp.version,
        SortTarget::Create => stamp.create_revision,
        _ => stamp.revision.main,
    };
    if order == SortOrder::Descend { !number } else { number }
}

/// The rank of the first key of a group in this order. `None` if the order is not by a revision.
pub(super) fn best_rank(live: Summary<'_>, (target, order): Sort) -> Option<i64> {
    let revisions = match target {
        SortTarget::Create => live.bounds().create_revisions,
        SortTarget::Mod => live.bounds().mod_revisions,
        _ => return None,
    };
    Some(if order == SortOrder::Descend { !revisions.high } else { revisions.low })
}

/// Looks for a rank beyond which no key is within a range's limit, by reading only the summaries of groups. Without it,
/// a range that wants the newest key would visit every group if each has newer keys than the one before.
#[derive(Clone)]
pub(super) struct CutOffSearch {
    sort: Sort,
    limit: usize,
    filters: Option<Filters>,
    /// Where the next step begins.
    next_key: Vec<u8>,
    /// The best `limit + 1` ranks that keys are known to have, each in another group.
    ranks: BinaryHeap<i64>,
}

impl CutOffSearch {
    /// `None` if the order is not by a revision.
    pub(super) fn new(sort: Sort, limit: usize, filters: Option<Filters>, from: &[u8]) -> Option<Self> {
        matches!(sort.0, SortTarget::Create | SortTarget::Mod).then(|| Self {
            sort,
            limit,
            filters,
            next_key: from.to_vec(),
            ranks: BinaryHeap::new(),
        })
    }

    /// Reads further groups. Returns how many, and whether the search has reached `range_end`.
    pub(super) fn step(&mut self, index: &Index, range_end: &[u8], before: Revision) -> (usize, bool) {
        let from = std::mem::take(&mut self.next_key);
        let mut read = 0;
        for group in index.groups(&Interval::new(&from, range_end)) {
            if read == STEP_GROUPS {
                self.next_key = group.entries[0].key().to_vec();
                return (read, false);
            }
            read += 1;

            let Some(rank) = group.live_before(before).and_then(|live| self.certain_rank(live)) else { continue };
            if self.ranks.len() <= self.limit {
                self.ranks.push(rank);
            } else if let Some(mut worst) = self.ranks.peek_mut().filter(|worst| rank < **worst) {
                *worst = rank;
            }
        }
        (read, true)
    }

    /// The rank of one key of the group that certainly passes the filters.
    fn certain_rank(&self, live: Summary<'_>) -> Option<i64> {
        let best = best_rank(live, self.sort).filter(|_| live.count() > 0)?;
        let revision = only(if self.sort.1 == SortOrder::Descend { !best } else { best });
        let is_admitted = |filters: Filters| match self.sort.0 {
            SortTarget::Create => filters.admit_all(revision, live.bounds().mod_revisions),
            _ => filters.admit_all(live.bounds().create_revisions, revision),
        };
        self.filters.is_none_or(is_admitted).then_some(best)
    }

    /// The rank that a key must be below. More keys than the limit are. `None` if too few keys are known.
    pub(super) fn finish(self) -> Option<i64> {
        self.ranks.peek().filter(|_| self.ranks.len() > self.limit).map(|worst| worst.saturating_add(1))
    }
}
