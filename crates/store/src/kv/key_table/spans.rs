//! Spans: runs of neighbouring chunks of the key table, each with its number of keys and that number's recent changes.
//!
//! Ten million keys form only a few thousand spans, so counting a large range reads little. The list of changes keeps a
//! count at an older revision just as cheap, even while keys are created and deleted all over the range.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;

use super::{Chunk, Chunks, KeyEntry};
use crate::revision::Revision;

/// The maximum number of chunks in a span. A count visits all chunks of the spans at the two ends of its range. Tests
/// use small spans in order to have many.
const SPAN_CHUNKS_MAX: usize = if cfg!(test) { 4 } else { 128 };

/// How many revisions that created or deleted keys a span remembers, at 16 bytes each. A count at a revision older than
/// these falls back to the span's chunks and keys. The limit is an eighth of the keys that a span can hold.
const CHANGES_MAX: usize = SPAN_CHUNKS_MAX * super::CHUNK_KEYS / 8;

/// All spans of the key table, each stored under the lower key bound of its first chunk.
#[derive(Debug)]
pub(super) struct Spans(BTreeMap<Box<[u8]>, Span>);

#[derive(Debug, Default)]
pub(super) struct Span {
    chunks: usize,
    live: usize,
    /// The recent main revisions that created or deleted keys, oldest first, each with the number of keys just before
    /// it.
    changes: VecDeque<(i64, usize)>,
    /// `changes` lists every change after this main revision, but may lack older changes.
    unlisted: i64,
}

impl Spans {
    pub(super) fn of(chunks: &Chunks) -> Self {
        let mut spans = Self(BTreeMap::new());
        spans.regroup(chunks, &[], i64::MAX);
        spans
    }

    /// Iterates over the span that contains `key` and all later spans, each with the lower bound of its keys.
    pub(super) fn from(&self, key: &[u8]) -> impl Iterator<Item = (&[u8], &Span)> {
        let spans = self.0.range::<[u8], _>((Bound::Included(self.bound_of(key)), Bound::Unbounded));
        spans.map(|(bound, span)| (&**bound, span))
    }

    /// The number of chunks in the spans after the span that contains `key`.
    pub(super) fn chunks_after(&self, key: &[u8]) -> usize {
        self.from(key).skip(1).map(|(_, span)| span.chunks).sum()
    }

    /// Records that the newest revision, `main`, has changed the number of keys in the span of `key` by `added`.
    pub(super) fn record(&mut self, key: &[u8], main: i64, added: isize) {
        self.span_of(key).record(main, added);
    }

    /// Records that the chunk with this bound was split off the preceding chunk. Splits the span if it has become too
    /// large.
    pub(super) fn add_chunk(&mut self, chunks: &Chunks, bound: &[u8]) {
        let span = self.span_of(bound);
        span.chunks += 1;
        if span.chunks > SPAN_CHUNKS_MAX {
            let unlisted = span.unlisted;
            self.regroup(chunks, bound, unlisted);
        }
    }

    /// Records that the chunk with the lower key bound `bound` is gone: it was merged into the preceding chunk, or
    /// removed because it was empty.
    pub(super) fn remove_chunk(&mut self, chunks: &Chunks, bound: &[u8]) {
        match self.0.remove(bound) {
            Some(removed) => {
                let unlisted = removed.unlisted.max(self.span_of(bound).unlisted);
                self.regroup(chunks, bound, unlisted);
            }
            None => {
                let span = self.span_of(bound);
                debug_assert!(span.chunks > 1, "a span keeps its first chunk");
                span.chunks -= 1;
            }
        }
    }

    /// Replaces the span that contains `key` by as few spans as can hold its chunks. The new spans remember how their
    /// number of keys has changed after revision `unlisted`.
    fn regroup(&mut self, chunks: &Chunks, key: &[u8], unlisted: i64) {
        let next = self.0.range::<[u8], _>((Bound::Excluded(key), Bound::Unbounded)).next();
        let end = next.map_or(Bound::Unbounded, |(bound, _)| Bound::Excluded(&**bound));
        let covered: Vec<_> = chunks.range::<[u8], _>((Bound::Included(self.bound_of(key)), end)).collect();
        for group in covered.chunks(covered.len().div_ceil(covered.len().div_ceil(SPAN_CHUNKS_MAX))) {
            self.0.insert(group[0].0.clone(), Span::of(group.iter().map(|(_, chunk)| *chunk), unlisted));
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
    fn of<'c>(chunks: impl Iterator<Item = &'c Chunk>, unlisted: i64) -> Self {
        let mut span = Self::default();
        let mut changes = Vec::new();
        for chunk in chunks {
            span.chunks += 1;
            span.live += chunk.live.count;
            span.unlisted = span.unlisted.max(chunk.live.changed.min(unlisted));
            if chunk.live.changed > unlisted {
                chunk.entries.iter().for_each(|entry| find_changes(entry, unlisted, &mut changes));
            }
        }

        // Go back to the number of keys before the listed changes, then replay the changes in order.
        let added: isize = changes.iter().map(|(_, added)| added).sum();
        span.live = span.live.checked_add_signed(-added).expect("keys that were added and not deleted exist");
        changes.sort_unstable();
        changes.into_iter().for_each(|(main, added)| span.record(main, added));
        span
    }

    fn record(&mut self, main: i64, added: isize) {
        if self.changes.back().is_none_or(|(last, _)| *last != main) {
            if self.changes.len() == CHANGES_MAX {
                self.unlisted = self.changes.pop_front().map_or(0, |(oldest, _)| oldest).max(self.unlisted);
            }
            self.changes.push_back((main, self.live));
        }
        self.live = self.live.checked_add_signed(added).expect("only keys that exist are deleted");
    }

    /// The number of keys that existed just before revision `before`; `None` if the span's list of changes cannot tell.
    pub(super) fn live_before(&self, before: Revision) -> Option<usize> {
        if before.main <= self.unlisted {
            return None;
        }
        if self.changes.back().is_none_or(|(last, _)| *last < before.main) {
            return Some(self.live);
        }
        let (main, live) = self.changes[self.changes.partition_point(|(main, _)| *main < before.main)];
        // A transaction that reads after its own writes sees only part of a main revision, and no count is stored for
        // that.
        (main > before.main || before.sub == 0).then_some(live)
    }
}

/// Appends to `changes` each main revision after `unlisted` that created the key (1), deleted it (-1), or did both (0).
/// Puts that only updated the key are skipped.
fn find_changes(entry: &KeyEntry, unlisted: i64, changes: &mut Vec<(i64, isize)>) {
    let mut latest = Some(entry.latest());
    while let Some(stamp) = latest {
        let main = stamp.revision.main;
        let changed = if stamp.is_tombstone() { main } else { stamp.create_revision.min(main) };
        if changed <= unlisted {
            return;
        }
        latest = entry.stamp_at(changed - 1);
        let was_live = latest.is_some_and(|earlier| !earlier.is_tombstone());
        changes.push((changed, isize::from(!stamp.is_tombstone()) - isize::from(was_live)));
    }
}
