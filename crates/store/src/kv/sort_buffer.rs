//! Holds the keys of a sorted range: first while they are collected, and then, in order, until they are sent.

use std::sync::Arc;

use kvorum_api::etcdserverpb::range_request::{SortOrder, SortTarget};

use super::matches::Match;
use super::selection::{Sort, rank};

/// The peak of memory for each match. The list takes up to twice its size while it grows or is sorted.
const MATCH_BYTES: usize = 2 * size_of::<Match>();

/// The matches of a sorted range that may be within its limit. Those with equal sort values are in key order.
#[derive(Clone, Default)]
pub(super) struct SortBuffer {
    matches: Vec<Match>,
    key_bytes: usize,
}

impl SortBuffer {
    /// Matches must be added in ascending key order.
    pub(super) fn push(&mut self, found: Match) {
        self.key_bytes += key_bytes(&found);
        self.matches.push(found);
    }

    pub(super) fn len(&self) -> usize {
        self.matches.len()
    }

    pub(super) fn matches_mut(&mut self) -> &mut [Match] {
        &mut self.matches
    }

    /// The memory that sorting these matches takes, without their values.
    pub(super) fn bytes(&self) -> usize {
        self.matches.len() * MATCH_BYTES + self.key_bytes
    }

    pub(super) fn sort(&mut self, sort: Sort) {
        match sort {
            (SortTarget::Value, SortOrder::Descend) => self.matches.sort_by(|a, b| b.sort_value().cmp(a.sort_value())),
            (SortTarget::Value, _) => self.matches.sort_by(|a, b| a.sort_value().cmp(b.sort_value())),
            _ => self.matches.sort_by_cached_key(|found| rank(&found.stamp, sort)),
        }
    }

    /// Keeps only the first `limit` matches. If that drops any, returns the last one that stays.
    pub(super) fn cut_off(&mut self, limit: usize) -> Option<&Match> {
        if self.matches.len() <= limit {
            return None;
        }
        self.key_bytes -= self.matches.drain(limit..).map(|found| key_bytes(&found)).sum::<usize>();
        self.matches.last()
    }

    pub(super) fn into_sorted(self) -> SortedMatches {
        SortedMatches { matches: Arc::new(self.matches), taken: 0 }
    }
}

fn key_bytes(found: &Match) -> usize {
    found.key.as_ref().map_or(0, |key| key.len())
}

/// The result of a sort, and a position in it. Clones share the matches, because a long reply goes through them twice:
/// to learn its length, and to send them.
#[derive(Clone)]
pub(super) struct SortedMatches {
    matches: Arc<Vec<Match>>,
    taken: usize,
}

impl SortedMatches {
    pub(super) fn take_next(&mut self) -> Option<&Match> {
        let found = self.matches.get(self.taken)?;
        self.taken += 1;
        Some(found)
    }
}
