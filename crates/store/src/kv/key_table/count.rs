//! Counts the keys of an interval at a revision.
//!
//! Every range reply contains this count, even with a limit of 1, so counting must not visit each key. The table saves
//! a count for each chunk of keys, which is valid if no key of the chunk was created or deleted since the revision.
//! [Spans](super::spans), which are runs of chunks, also know their counts at recent revisions.

use std::ops::Bound;

use super::{KeyTable, is_within, up_to};
use crate::revision::Revision;

/// The result of one step of counting keys.
#[derive(Default)]
pub(crate) struct Counted<'a> {
    pub(crate) keys: usize,
    /// The work of the step: how many index entries, and saved counts of chunks and spans, it has read.
    pub(crate) effort: usize,
    /// The key at which the next step begins; `None` if the count is complete.
    pub(crate) resume: Option<&'a [u8]>,
}

impl KeyTable {
    /// Counts the keys from `from` up to `end` that existed just before revision `before`. Stops early, and sets
    /// `Counted::resume`, after reading about `effort_max` index entries and saved counts of chunks and spans.
    ///
    /// # Panics
    /// If `end` precedes `from`.
    pub(crate) fn count(&self, from: &[u8], end: Bound<&[u8]>, before: Revision, effort_max: usize) -> Counted<'_> {
        let mut counted = Counted::default();
        let mut spans = self.spans.from(from).peekable();
        while let Some((bound, span)) =
            spans.next().filter(|(bound, _)| counted.resume.is_none() && is_within(bound, end))
        {
            if counted.effort >= effort_max {
                counted.resume = Some(bound);
                break;
            }

            let next = spans.peek().map(|(next, _)| *next).filter(|next| is_within(next, end));
            let is_whole = from <= bound && (next.is_some() || end == Bound::Unbounded);
            if let Some(keys) = span.live_before(before).filter(|_| is_whole) {
                counted.keys += keys;
                counted.effort += 1;
            } else {
                self.count_chunks(from.max(bound), next.map_or(end, Bound::Excluded), before, effort_max, &mut counted);
            }
        }
        counted
    }

    fn count_chunks<'a>(
        &'a self,
        from: &[u8],
        end: Bound<&[u8]>,
        before: Revision,
        effort_max: usize,
        counted: &mut Counted<'a>,
    ) {
        // Only the first and the last chunk can have keys outside the interval, so only their keys are compared with
        // its ends.
        let last = match end {
            Bound::Included(end) | Bound::Excluded(end) => Some(self.chunk_of(end)),
            Bound::Unbounded => None,
        };

        let chunks = self.chunks.range::<[u8], _>((Bound::Included(self.bound_of(from)), end));
        for (position, (bound, chunk)) in chunks.enumerate() {
            if counted.effort >= effort_max {
                counted.resume = Some(bound);
                break;
            }

            counted.effort += 1;
            let mut entries = &chunk.entries[..];
            if position == 0 || last.is_some_and(|last| std::ptr::eq(last, chunk)) {
                entries = up_to(&entries[chunk.position_of(from)..], end);
            } else if chunk.live.changed < before.main {
                counted.keys += chunk.live.count;
                continue;
            }
            counted.keys += entries.iter().filter(|entry| entry.live_before(before).is_some()).count();
            counted.effort += entries.len();
        }
    }
}

#[cfg(test)]
mod tests {
    use kvorum_api::LeaseId;

    use kvorum_base::random::Random;

    use super::*;
    use crate::keyspace::key_value::KeyValueParts;
    use crate::kv::index::{DeletedKeys, Index, Interval};
    use crate::revision::KvBytes;

    fn key(number: u64) -> [u8; 8] {
        number.to_be_bytes()
    }

    fn encode_key_only(key: &[u8]) -> KvBytes {
        let mut encoded = Vec::new();
        KeyValueParts { key, ..KeyValueParts::default() }.encode(&mut encoded);
        encoded.into()
    }

    fn put(index: &mut Index, number: u64, revision: Revision) {
        index.put(&key(number), revision, LeaseId::NONE, |_| encode_key_only(&key(number)));
    }

    /// The keys and the effort of all steps.
    fn count(index: &Index, interval: Interval<'_>, before: Revision) -> (usize, usize) {
        let mut sum = (0, 0);
        let mut from = Some(interval.from);
        while let Some(next) = from {
            let counted = index.count(&Interval { from: next, ..interval }, before);
            sum = (sum.0 + counted.keys, sum.1 + counted.effort);
            from = counted.resume;
        }
        sum
    }

    #[test]
    fn counts_are_exact_at_every_revision_that_is_not_compacted() {
        const KEYS: u64 = 4_000;
        for seed in 0..6 {
            let mut random = Random::new(seed);
            let mut index = Index::new(0);
            let mut compacted = 1;
            for main in 2..300 {
                let first = random.below(KEYS);
                let last = first + random.below(KEYS / 3);
                match random.below(20) {
                    0 => {
                        let from = key(first);
                        let end = key(last);
                        let mut deleted = DeletedKeys::default();
                        index.delete_some(
                            &Interval::new(&from, &end),
                            LeaseId::NONE,
                            Revision::new(main, 0),
                            900,
                            &mut deleted,
                        );
                    }
                    1 => {
                        compacted += random.below((main - compacted) as u64) as i64;
                        let mut next = Some(Box::default());
                        while let Some(from) = next {
                            next = index.compact(&from, 100, compacted, &mut |_| {});
                        }
                    }
                    2 | 3 => (first..last)
                        .zip(0..)
                        .for_each(|(number, sub)| put(&mut index, number, Revision::new(main, sub))),
                    _ => {
                        for sub in 0..10 {
                            let number = random.below(KEYS);
                            match random.below(2) {
                                0 => put(&mut index, number, Revision::new(main, sub)),
                                _ => {
                                    _ = index.delete(&key(number), Revision::new(main, sub), || {
                                        encode_key_only(&key(number))
                                    })
                                }
                            }
                        }
                    }
                }
                for _ in 0..4 {
                    let age = random.below(80).min(random.below(300)) as i64;
                    let before = Revision::new((main + 1 - age).max(compacted + 1), random.below(2) as i64 * 5);
                    let from = key(random.below(KEYS / 2));
                    let end = key(random.below(2 * KEYS));
                    let interval = Interval::new(&from, if random.below(4) == 0 { &[0] } else { &end });
                    let expected = index.range(&interval).filter(|entry| entry.live_before(before).is_some()).count();
                    assert_eq!(
                        count(&index, interval, before).0,
                        expected,
                        "seed {seed}, at {main}, before {before:?}"
                    );
                }
            }
        }
    }

    #[test]
    fn a_count_at_an_old_revision_reads_no_keys_although_keys_were_deleted_everywhere() {
        let mut index = Index::new(0);
        (0..20_000).for_each(|number| put(&mut index, number * 2, Revision::new(2, number as i64)));
        for number in 0..300 {
            let deleted = key(number * 128);
            index.delete(&deleted, Revision::new(3 + number as i64, 0), || encode_key_only(&deleted));
        }
        let (keys, effort) = count(&index, Interval::new(&[0], &[0]), Revision::after(2));
        assert!(keys == 20_000 && effort < 500, "{keys} keys with an effort of {effort}");
    }

    #[test]
    fn a_count_at_an_old_revision_reads_no_keys_although_new_keys_have_split_all_spans() {
        let mut index = Index::new(0);
        (0..20_480).for_each(|number| put(&mut index, number * 2, Revision::new(2, number as i64)));
        (0..1_280).for_each(|number| put(&mut index, number * 32 + 1, Revision::new(3 + number as i64, 0)));
        for (revision, expected) in [(2, 20_480), (642, 21_120)] {
            let (keys, effort) = count(&index, Interval::new(&[0], &[0]), Revision::after(revision));
            assert!(keys == expected && effort < 500, "{keys} keys with an effort of {effort}");
        }
    }
}
