//! Holds the keys of a sorted range: first while they are collected, and then, in order, until they are sent.
//!
//! The matches stay in small blocks, and only their positions are sorted. One long list would take three times its size
//! while it grows.

use std::sync::Arc;

use kvorum_api::etcdserverpb::range_request::{SortOrder, SortTarget};

use super::matches::Match;
use super::selection::{Sort, rank};

const BLOCK_MATCHES: usize = 512;

/// The memory for each match. A stable sort needs the list of places twice.
const MATCH_BYTES: usize = size_of::<Match>() + 2 * size_of::<Place>();

/// Stands for a match while it is sorted.
struct Place {
    /// See [`rank`]. Unused in a sort by value.
    rank: i64,
    position: usize,
}

/// The matches of a sorted range that may be within its limit. Those with equal sort values are in key order.
#[derive(Clone, Default)]
pub(super) struct SortBuffer {
    /// All but the last are full.
    blocks: Vec<Vec<Match>>,
    len: usize,
    key_bytes: usize,
}

impl SortBuffer {
    pub(super) fn push(&mut self, found: Match) {
        if self.len.is_multiple_of(BLOCK_MATCHES) {
            // Most sorted ranges have few keys, so the first block is not allocated at its full size.
            self.blocks.push(Vec::with_capacity(self.len.min(BLOCK_MATCHES)));
        }

        self.len += 1;
        self.key_bytes += found.key.as_ref().map_or(0, |key| key.len());
        self.blocks.last_mut().expect("a block has room").push(found);
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// The memory that sorting these matches takes, without their values.
    pub(super) fn bytes(&self) -> usize {
        self.len * MATCH_BYTES + self.key_bytes
    }

    /// At most `count` matches from `position` on, and at least one unless none is left.
    pub(super) fn some_from(&mut self, position: usize, count: usize) -> &mut [Match] {
        let Some(block) = self.blocks.get_mut(position / BLOCK_MATCHES) else { return &mut [] };
        let start = position % BLOCK_MATCHES;
        let end = block.len().min(start + count);
        &mut block[start..end]
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Match> {
        self.blocks.iter_mut().flatten()
    }

    /// Keeps only the `limit` matches that are first in this order. If that drops any, returns the last one that stays.
    pub(super) fn cut_off(&mut self, sort: Sort, limit: usize) -> Option<&Match> {
        if self.len <= limit {
            return None;
        }

        let mut all = std::mem::take(self);
        for place in &all.places(sort)[..limit] {
            let found = &mut all.some_from(place.position, 1)[0];
            self.push(std::mem::replace(found, Match::new(found.stamp, None, None)));
        }
        self.blocks.last()?.last()
    }

    pub(super) fn into_sorted(self, sort: Sort) -> SortedMatches {
        SortedMatches { places: Arc::new(self.places(sort)), matches: Arc::new(self), taken: 0 }
    }

    fn get(&self, place: &Place) -> &Match {
        &self.blocks[place.position / BLOCK_MATCHES][place.position % BLOCK_MATCHES]
    }

    /// The places of all matches, in this order.
    fn places(&self, sort: Sort) -> Vec<Place> {
        let rank_of = |found: &Match| if sort.0 == SortTarget::Value { 0 } else { rank(&found.stamp, sort) };
        let matches = self.blocks.iter().flatten().enumerate();
        let mut places = Vec::with_capacity(self.len);
        places.extend(matches.map(|(position, found)| Place { rank: rank_of(found), position }));

        let value = |place: &Place| self.get(place).sort_value();
        match sort {
            (SortTarget::Value, SortOrder::Descend) => places.sort_by(|a, b| value(b).cmp(value(a))),
            (SortTarget::Value, _) => places.sort_by(|a, b| value(a).cmp(value(b))),
            _ => places.sort_by_key(|place| place.rank),
        }
        places
    }
}

/// The result of a sort, and a position in it. Clones share the matches, because a long reply goes through them twice:
/// to learn its length, and to send them.
#[derive(Clone)]
pub(super) struct SortedMatches {
    matches: Arc<SortBuffer>,
    places: Arc<Vec<Place>>,
    taken: usize,
}

impl SortedMatches {
    pub(super) fn take_next(&mut self) -> Option<&Match> {
        let place = self.places.get(self.taken)?;
        self.taken += 1;
        Some(self.matches.get(place))
    }
}
