//! Runs of neighbouring chunks that know how many keys they have, and how that number has changed lately. Ten million keys have
//! a few thousand spans, so a count reads little, also at an older revision while keys come and go everywhere.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;

use super::Chunk;
use crate::revision::Revision;

/// A count visits all chunks of the two spans at its ends. Tests have small spans, so that they have many.
const SPAN_CHUNKS_MAX: usize = if cfg!(test) { 4 } else { 128 };

/// How many revisions that created or deleted keys a span lists.
const CHANGES_MAX: usize = if cfg!(test) { 8 } else { 64 };

type Chunks = BTreeMap<Box<[u8]>, Chunk>;

/// Each is under the bound of its first chunk.
#[derive(Debug)]
pub(super) struct Spans(BTreeMap<Box<[u8]>, Span>);

#[derive(Debug, Default)]
pub(super) struct Span {
    chunks: usize,
    live: usize,
    /// Oldest first: a main revision, and the keys that it added, or with a negative number deleted.
    changes: VecDeque<(i64, isize)>,
    /// All changes after this main revision are listed.
    unlisted: i64,
}

impl Spans {
    pub(super) fn of(chunks: &Chunks) -> Self {
        let mut spans = Self(BTreeMap::new());
        spans.regroup(chunks, &[]);
        spans
    }

    /// From the span of `key` on, each with its bound.
    pub(super) fn from(&self, key: &[u8]) -> impl Iterator<Item = (&[u8], &Span)> {
        let spans = self.0.range::<[u8], _>((Bound::Included(self.bound_of(key)), Bound::Unbounded));
        spans.map(|(bound, span)| (&**bound, span))
    }

    /// The newest revision has created or deleted keys in the chunk of `key`.
    pub(super) fn note(&mut self, key: &[u8], main: i64, added: isize) {
        let span = self.span_of(key);
        span.live = span.live.checked_add_signed(added).expect("only keys that exist are deleted");
        if let Some((_, sum)) = span.changes.back_mut().filter(|(last, _)| *last == main) {
            return *sum += added;
        }
        if span.changes.len() == CHANGES_MAX {
            span.unlisted = span.changes.pop_front().map_or(0, |(oldest, _)| oldest).max(span.unlisted);
        }
        span.changes.push_back((main, added));
    }

    /// The chunk with this bound was split off the one before it.
    pub(super) fn add_chunk(&mut self, chunks: &Chunks, bound: &[u8]) {
        let span = self.span_of(bound);
        span.chunks += 1;
        if span.chunks > SPAN_CHUNKS_MAX {
            self.regroup(chunks, bound);
        }
    }

    /// The chunk with this bound has become part of the one before it.
    pub(super) fn remove_chunk(&mut self, chunks: &Chunks, bound: &[u8]) {
        match self.0.remove(bound) {
            Some(_) => self.regroup(chunks, bound),
            None => self.span_of(bound).chunks -= 1,
        }
    }

    /// Replaces the span of `key` by as few spans as can hold its chunks.
    fn regroup(&mut self, chunks: &Chunks, key: &[u8]) {
        let next = self.0.range::<[u8], _>((Bound::Excluded(key), Bound::Unbounded)).next();
        let end = next.map_or(Bound::Unbounded, |(bound, _)| Bound::Excluded(&**bound));
        let covered: Vec<_> = chunks.range::<[u8], _>((Bound::Included(self.bound_of(key)), end)).collect();
        for group in covered.chunks(covered.len().div_ceil(covered.len().div_ceil(SPAN_CHUNKS_MAX))) {
            let mut span = Span { chunks: group.len(), ..Span::default() };
            for (_, chunk) in group {
                span.live += chunk.live.count;
                span.unlisted = span.unlisted.max(chunk.live.changed);
            }
            self.0.insert(group[0].0.clone(), span);
        }
    }

    fn bound_of(&self, key: &[u8]) -> &[u8] {
        self.0.range::<[u8], _>((Bound::Unbounded, Bound::Included(key))).next_back().map_or(&[], |(bound, _)| bound)
    }

    fn span_of(&mut self, key: &[u8]) -> &mut Span {
        let mut up_to_key = self.0.range_mut::<[u8], _>((Bound::Unbounded, Bound::Included(key)));
        up_to_key.next_back().expect("the empty bound is below every key").1
    }
}

impl Span {
    /// The keys that existed just before a revision, if it knows that.
    pub(super) fn live_before(&self, before: Revision) -> Option<usize> {
        let mut live = (self.unlisted < before.main).then_some(self.live)?;
        for (main, added) in self.changes.iter().rev().take_while(|(main, _)| *main >= before.main) {
            // A transaction reads some of its own changes.
            if *main == before.main && before.sub > 0 {
                return None;
            }
            live = live.checked_add_signed(-added)?;
        }
        Some(live)
    }
}
