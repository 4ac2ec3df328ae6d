//! The table behind the index: the entries of all keys in key order, stored in dense chunks.
//!
//! A plain `BTreeMap` of entries would waste memory. It stores each key next to its entry, and its nodes stay about
//! half empty if keys arrive in ascending order, as they mostly do. Here a `BTreeMap` holds chunks of up to
//! [`CHUNK_KEYS`] entries. The map key of a chunk is its *bound*, a lower bound for the chunk's keys; the first bound
//! is the empty key. An insertion behind a full chunk moves its last quarter to a new chunk, and an insertion inside a
//! full chunk splits it in half.
//!
//! A key is stored inside its encoded value, which is often not in the CPU cache. So each entry also holds the key's
//! *head*: the first few bytes after the prefix that all keys of the chunk share. A search compares heads, and rarely
//! reads more than one whole key.

mod count;
mod live;
mod spans;

use std::collections::BTreeMap;
use std::collections::btree_map;
use std::ops::{Bound, ControlFlow};

pub(crate) use self::count::Counted;
pub(crate) use self::live::{Extremes, Group, Summary};

use self::live::LiveKeys;
use self::spans::Spans;
use super::key_entry::{KeyEntry, head_of};
use super::key_order::common_length;

/// Maximum number of entries in a chunk. Larger chunks make insertions slower; smaller chunks make the map of chunks
/// larger.
pub(crate) const CHUNK_KEYS: usize = 64;

/// A search within a chunk treats the entries as groups of this size.
///
/// The search first compares the last entry of each group, then the entries of one group. The loads within each round
/// are independent, so the CPU waits for memory twice, instead of at each of the six steps of a binary search.
const GROUP_KEYS: usize = 8;

/// The capacity of a chunk grows by this many entries at a time, so that sparse chunks stay small.
const CHUNK_GROWTH_KEYS: usize = 8;

/// One call of [`KeyTable::retain_from`] returns after it has skipped this many chunks that have nothing to compact.
const SKIPPED_CHUNKS_MAX: usize = 10_000;

#[derive(Debug, Default)]
struct Chunk {
    /// The chunk's index entries, sorted by key. Each entry caches the few key bytes that follow the first `shared`
    /// bytes (its head), which a search compares first.
    entries: Vec<KeyEntry>,
    /// The length of a prefix that all keys of the chunk share; not always the longest such prefix.
    shared: usize,
    live: LiveKeys,
    /// A compaction to a revision below this one has nothing to drop from the chunk, and skips it. The value is at most
    /// the lowest [`KeyEntry::outdated_from`] of the entries, and may be lower.
    outdated_from: i64,
}

/// The chunks by their bound, which is a lower bound for the keys in the chunk.
type Chunks = BTreeMap<Box<[u8]>, Chunk>;

#[derive(Debug)]
pub(crate) struct KeyTable {
    /// Always contains a first chunk, which is stored under the empty key. Only that chunk may have no entries.
    chunks: Chunks,
    spans: Spans,
}

/// What [`KeyTable::retain_from`] does with an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Retention {
    Keep,
    Remove,
}

impl KeyTable {
    pub(crate) fn new() -> Self {
        Self::from_sorted(std::iter::empty())
    }

    /// Builds a table from index entries in key order.
    ///
    /// # Panics
    /// If the keys are not ascending.
    pub(crate) fn from_sorted(entries: impl Iterator<Item = KeyEntry>) -> Self {
        let mut chunks: Vec<(Box<[u8]>, Chunk)> = vec![(Box::default(), Chunk::default())];
        for entry in entries {
            let (_, chunk) = chunks.last_mut().expect("there is always a chunk");
            assert!(chunk.entries.last().is_none_or(|last| last.key() < entry.key()), "keys must be ascending");
            if chunk.entries.len() == CHUNK_KEYS {
                chunk.summarize();
                let next = Chunk { entries: Vec::with_capacity(CHUNK_KEYS), ..Chunk::default() };
                chunks.push((entry.key().into(), next));
            }
            let (_, chunk) = chunks.last_mut().expect("there is always a chunk");
            chunk.entries.push(entry);
        }

        let (_, chunk) = chunks.last_mut().expect("there is always a chunk");
        chunk.entries.shrink_to_fit();
        chunk.summarize();
        let chunks = BTreeMap::from_iter(chunks);
        Self { spans: Spans::of(&chunks), chunks }
    }

    /// Joins tables that cover disjoint ranges of keys.
    ///
    /// # Panics
    /// If the ranges are not ascending.
    pub(crate) fn join(tables: impl Iterator<Item = Self>) -> Self {
        let with_bound = |chunk: Chunk| Some((chunk.entries.first()?.key().into(), chunk));
        let chunks: Vec<(Box<[u8]>, Chunk)> =
            tables.flat_map(|table| table.chunks.into_values()).filter_map(with_bound).collect();
        let is_below = |chunk: &Chunk, bound: &[u8]| chunk.entries.last().is_some_and(|last| last.key() < bound);
        assert!(chunks.is_sorted_by(|(_, chunk), (next, _)| is_below(chunk, next)), "keys must be ascending");

        let mut chunks = Chunks::from_iter(chunks);
        let first = chunks.pop_first().map(|(_, chunk)| chunk);
        chunks.insert(Box::default(), first.unwrap_or_default());
        Self { spans: Spans::of(&chunks), chunks }
    }

    #[inline]
    pub(crate) fn get(&self, key: &[u8]) -> Option<&KeyEntry> {
        let chunk = self.chunk_of(key);
        let position = chunk.search(key).ok()?;
        Some(&chunk.entries[position])
    }

    /// The index entry of `key`. The caller may change its value, but not its revisions: the table caches a summary of
    /// those for each chunk of keys.
    pub(crate) fn get_mut(&mut self, key: &[u8]) -> Option<&mut KeyEntry> {
        let chunk = self.chunk_of_mut(key);
        let position = chunk.search(key).ok()?;
        Some(&mut chunk.entries[position])
    }

    /// Calls `change` with the entry of `key`, or with `None` if the key has no entry. In the latter case, inserts the
    /// entry that `change` returns, if any. Both cases take a single search.
    ///
    /// # Panics
    /// If the created entry has another key.
    #[inline]
    pub(crate) fn update<T>(
        &mut self,
        key: &[u8],
        change: impl FnOnce(Option<&mut KeyEntry>) -> (Option<KeyEntry>, T),
    ) -> T {
        let chunk = self.chunk_of_mut(key);
        match chunk.search(key) {
            Ok(position) => {
                let entry = &mut chunk.entries[position];
                let previous = entry.is_live().then(|| entry.latest());
                let result = change(Some(entry)).1;

                let latest = entry.latest();
                chunk.live.record(previous, latest);
                let main = latest.revision.main;
                chunk.outdated_from = chunk.outdated_from.min(main);
                if latest.is_tombstone() == previous.is_some() {
                    self.spans.record(key, main, if previous.is_some() { -1 } else { 1 });
                }
                result
            }
            Err(position) => {
                let (created, result) = change(None);
                if let Some(entry) = created {
                    assert_eq!(entry.key(), key, "a new entry must have the key that was looked up");
                    let created = entry.is_live().then(|| entry.latest().revision.main);
                    let upper = chunk.insert(position, entry);
                    if let Some(main) = created {
                        self.spans.record(key, main, 1);
                    }
                    if let Some(upper) = upper {
                        let bound: Box<[u8]> = upper.entries[0].key().into();
                        self.chunks.insert(bound.clone(), upper);
                        self.spans.add_chunk(&self.chunks, &bound);
                    }
                }
                result
            }
        }
    }

    /// Entries with `from <= key`, up to `end`.
    pub(crate) fn range<'a, 'e>(&'a self, from: &[u8], end: Bound<&'e [u8]>) -> Entries<'a, 'e> {
        let mut chunks = self.chunks.range::<[u8], _>((Bound::Excluded(from), Bound::Unbounded));
        let first = self.chunk_of(from);
        let rest = &first.entries[first.position_of(from)..];
        let entries = up_to(rest, end);
        if entries.len() < rest.len() {
            chunks = btree_map::Range::default();
        }
        Entries { entries: entries.iter(), chunks, end }
    }

    /// Calls `change` with the entries that [`Self::range`] would yield, one chunk at a time, until `change` breaks,
    /// and returns the break value. `change` may only delete keys at the newest revision, or free the values of deleted
    /// keys.
    pub(crate) fn change_slices<T>(
        &mut self,
        from: &[u8],
        end: Bound<&[u8]>,
        mut change: impl FnMut(&mut [KeyEntry]) -> ControlFlow<T>,
    ) -> Option<T> {
        let first: Box<[u8]> = self.bound_of(from).into();
        let chunks = self.chunks.range_mut::<[u8], _>((Bound::Included(&*first), Bound::Unbounded));
        chunks.take_while(|(bound, _)| is_within(bound, end)).find_map(|(bound, chunk)| {
            let begin = if **bound < *from { chunk.position_of(from) } else { 0 };
            let length = up_to(&chunk.entries[begin..], end).len();
            let flow = change(&mut chunk.entries[begin..begin + length]);

            let live = LiveKeys::of(&chunk.entries);
            if live.count != chunk.live.count {
                assert!(live.count < chunk.live.count, "a change of slices creates no key");
                self.spans.record(bound, live.changed, live.count.cast_signed() - chunk.live.count.cast_signed());
                chunk.live = live;
                chunk.find_outdated();
            }
            flow.break_value()
        })
    }

    /// The entry of a single key, as a range.
    pub(crate) fn single(&self, key: &[u8]) -> Entries<'_, 'static> {
        let entries = self.get(key).map_or(&[][..], std::slice::from_ref);
        Entries { entries: entries.iter(), chunks: btree_map::Range::default(), end: Bound::Unbounded }
    }

    /// Runs one step of a compaction to revision `at`: passes the entries from key `from` on to `visit`, and removes
    /// those for which `visit` returns `Remove`.
    ///
    /// Chunks with nothing to compact are skipped. The step ends when `visit` returns `None`, or after
    /// `SKIPPED_CHUNKS_MAX` skipped chunks. Returns the key to continue with, or `None` at the end of the table.
    pub(crate) fn retain_from(
        &mut self,
        from: &[u8],
        at: i64,
        mut visit: impl FnMut(&mut KeyEntry) -> Option<Retention>,
    ) -> Option<Box<[u8]>> {
        let mut stopped = None;
        let mut sparse = Vec::new();
        let mut skipped = 0;

        let first: Box<[u8]> = self.bound_of(from).into();
        for (bound, chunk) in self.chunks.range_mut::<[u8], _>((Bound::Included(&*first), Bound::Unbounded)) {
            if skipped == SKIPPED_CHUNKS_MAX {
                stopped = Some(bound.clone());
                break;
            }
            if at < chunk.outdated_from {
                skipped += 1;
                continue;
            }

            let before = chunk.entries.len();
            chunk.entries.retain_mut(|entry| {
                if stopped.is_some() || entry.key() < from {
                    return true;
                }
                match visit(entry) {
                    Some(retention) => retention == Retention::Keep,
                    None => {
                        stopped = Some(entry.key().into());
                        true
                    }
                }
            });

            chunk.find_outdated();
            if chunk.entries.len() < before {
                sparse.push(bound.clone());
            }
            if stopped.is_some() {
                break;
            }
        }

        for bound in sparse {
            self.join_with_next(&bound);
        }
        stopped
    }

    pub(crate) fn chunks(&self) -> usize {
        self.chunks.len()
    }

    /// The approximate number of chunks after `key`. Only whole spans (runs of neighbouring chunks) are counted, so the
    /// chunks in the span of `key` are left out.
    pub(crate) fn chunks_after(&self, key: &[u8]) -> usize {
        self.spans.chunks_after(key)
    }

    /// Iterates over all entries. The caller must not change their revisions, because the chunks' summaries are not
    /// updated.
    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut KeyEntry> {
        self.chunks.values_mut().flat_map(|chunk| &mut chunk.entries)
    }

    pub(crate) fn into_entries(self) -> impl Iterator<Item = KeyEntry> {
        self.chunks.into_values().inspect(|chunk| KeyEntry::prefetch(&chunk.entries)).flat_map(|chunk| chunk.entries)
    }

    #[cfg(test)]
    fn iter(&self) -> impl Iterator<Item = &KeyEntry> {
        self.chunks.values().flat_map(|chunk| &chunk.entries)
    }

    /// Frees the unused capacity of a chunk that has lost entries. Also merges the next chunk into it, if the two
    /// together fill at most half a chunk. A chunk that is still empty then is removed, unless it is the first chunk of
    /// the table.
    fn join_with_next(&mut self, bound: &[u8]) {
        let Some(Chunk { entries, .. }) = self.chunks.get(bound) else { return };
        let mut later = self.chunks.range::<[u8], _>((Bound::Excluded(bound), Bound::Unbounded));
        let next = later.next().filter(|(_, next)| entries.len() + next.entries.len() <= CHUNK_KEYS / 2);
        if let Some((next, merged)) =
            next.map(|(next, _)| next.clone()).and_then(|next| self.chunks.remove_entry(&next))
        {
            let chunk = self.chunks.get_mut(bound).expect("looked up above");
            chunk.entries.extend(merged.entries);
            chunk.summarize();
            self.spans.remove_chunk(&self.chunks, &next);
        }

        let chunk = self.chunks.get_mut(bound).expect("looked up above");
        chunk.entries.shrink_to_fit();
        if chunk.entries.is_empty() && !bound.is_empty() {
            self.chunks.remove(bound);
            self.spans.remove_chunk(&self.chunks, bound);
        }
    }

    fn bound_of(&self, key: &[u8]) -> &[u8] {
        self.chunks
            .range::<[u8], _>((Bound::Unbounded, Bound::Included(key)))
            .next_back()
            .map_or(&[], |(bound, _)| bound)
    }

    #[inline]
    fn chunk_of(&self, key: &[u8]) -> &Chunk {
        let mut up_to_key = self.chunks.range::<[u8], _>((Bound::Unbounded, Bound::Included(key)));
        up_to_key.next_back().expect("the empty bound is below every key").1
    }

    #[inline]
    fn chunk_of_mut(&mut self, key: &[u8]) -> &mut Chunk {
        let mut up_to_key = self.chunks.range_mut::<[u8], _>((Bound::Unbounded, Bound::Included(key)));
        up_to_key.next_back().expect("the empty bound is below every key").1
    }
}

impl Chunk {
    #[inline]
    fn search(&self, key: &[u8]) -> Result<usize, usize> {
        let Self { entries, shared, .. } = self;
        let head = head_of(key, *shared);

        // A head is made of the few key bytes after the chunk's shared prefix. So comparing heads is meaningful only if
        // `key` has the chunk's shared prefix, which is checked below.
        let is_below = |entry: &&KeyEntry| entry.head() < head;
        let group = GROUP_KEYS * entries.iter().skip(GROUP_KEYS - 1).step_by(GROUP_KEYS).filter(is_below).count();
        let begin = group + entries[group..].iter().take(GROUP_KEYS - 1).filter(is_below).count();

        let same_head = entries[begin..].iter().take_while(|entry| entry.head() == head).count();
        let found = entries[begin..begin + same_head].binary_search_by(|entry| entry.key().cmp(key));
        match found {
            Ok(position) => Ok(begin + position),
            Err(position) => match entries.first() {
                Some(first) if !key.starts_with(&first.key()[..*shared]) => {
                    Err(if key < first.key() { 0 } else { entries.len() })
                }
                _ => Err(begin + position),
            },
        }
    }

    /// The position of the first entry that is not below `key`.
    fn position_of(&self, key: &[u8]) -> usize {
        self.search(key).unwrap_or_else(|position| position)
    }

    /// Inserts an entry. Returns the upper part of the chunk if it had to be split.
    fn insert(&mut self, position: usize, entry: KeyEntry) -> Option<Self> {
        debug_assert!(
            self.entries[..position].last().is_none_or(|below| below.key() < entry.key())
                && self.entries.get(position).is_none_or(|above| entry.key() < above.key()),
            "the keys of a chunk stay sorted and distinct"
        );

        if self.entries.len() < CHUNK_KEYS {
            self.grow();
            self.place(position, entry);
            return None;
        }

        // Keys mostly arrive in ascending order, so an insertion behind the last entry leaves most entries in this
        // chunk. If it left all, keys that arrive in descending order would each start a chunk.
        let is_append = position == CHUNK_KEYS;
        let middle = if is_append { CHUNK_KEYS / 4 * 3 } else { CHUNK_KEYS / 2 };
        let mut upper = Self { entries: self.entries.split_off(middle), ..Self::default() };
        let (half, position) = if position < middle { (&mut *self, position) } else { (&mut upper, position - middle) };
        half.entries.reserve_exact(CHUNK_GROWTH_KEYS);
        half.entries.insert(position, entry);

        upper.summarize();
        self.entries.shrink_to(if is_append { middle } else { middle + CHUNK_GROWTH_KEYS });
        self.summarize();
        Some(upper)
    }

    fn place(&mut self, position: usize, mut entry: KeyEntry) {
        entry.set_head(self.shared);
        self.live.record(None, entry.latest());
        self.outdated_from = self.outdated_from.min(entry.outdated_from());
        let has_shared_prefix =
            self.entries.first().is_some_and(|first| entry.key().starts_with(&first.key()[..self.shared]));
        self.entries.insert(position, entry);
        if !has_shared_prefix {
            self.summarize();
        }
    }

    /// Recomputes everything that the chunk derives from its entries: the summary of existing keys, `outdated_from`,
    /// the shared prefix, and each entry's head (the key bytes after that prefix).
    fn summarize(&mut self) {
        self.live = LiveKeys::of(&self.entries);
        self.find_outdated();
        let (Some(first), Some(last)) = (self.entries.first(), self.entries.last()) else { return };
        self.shared = common_length([first.key(), last.key()].into_iter());
        self.entries.iter_mut().for_each(|entry| entry.set_head(self.shared));
    }

    fn find_outdated(&mut self) {
        self.outdated_from = self.entries.iter().map(KeyEntry::outdated_from).min().unwrap_or(i64::MAX);
    }

    fn grow(&mut self) {
        if self.entries.len() == self.entries.capacity() {
            self.entries.reserve_exact(CHUNK_GROWTH_KEYS);
        }
    }
}

fn is_within(key: &[u8], end: Bound<&[u8]>) -> bool {
    match end {
        Bound::Unbounded => true,
        Bound::Included(end) => key <= end,
        Bound::Excluded(end) => key < end,
    }
}

/// The leading entries of a sorted slice whose keys are within the upper bound `end`.
fn up_to<'a>(entries: &'a [KeyEntry], end: Bound<&[u8]>) -> &'a [KeyEntry] {
    let within = |entry: &KeyEntry| end == Bound::Unbounded || is_within(entry.key(), end);
    match entries.last() {
        Some(last) if !within(last) => &entries[..entries.partition_point(within)],
        _ => entries,
    }
}

/// Iterates over entries in key order.
pub(crate) struct Entries<'a, 'e> {
    entries: std::slice::Iter<'a, KeyEntry>,
    /// Chunks that may contain more entries.
    chunks: btree_map::Range<'a, Box<[u8]>, Chunk>,
    end: Bound<&'e [u8]>,
}

impl Entries<'_, '_> {
    pub(crate) fn empty() -> Self {
        Self { entries: [].iter(), chunks: btree_map::Range::default(), end: Bound::Unbounded }
    }
}

impl<'a> Iterator for Entries<'a, '_> {
    type Item = &'a KeyEntry;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some(entry) = self.entries.next() {
                return Some(entry);
            }
            let (_, chunk) = self.chunks.next()?;
            let entries = up_to(&chunk.entries, self.end);
            if entries.len() < chunk.entries.len() {
                self.chunks = btree_map::Range::default();
            }
            self.entries = entries.iter();
        }
    }
}

#[cfg(test)]
mod tests {
    use kvorum_api::LeaseId;

    use super::*;
    use crate::kv::stamps::Stamp;
    use crate::revision::Revision;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    #[derive(Clone, Debug)]
    enum Step {
        Insert(u16),
        /// Inserts ascending keys: the first, and how many.
        InsertRun(u16, u16),
        /// Removes keys from the first up to the third, unless the sum of their bytes is a multiple of the second.
        Remove(u16, u16, u16),
    }

    fn key(number: u16) -> Vec<u8> {
        // Lengths differ, so that keys are not ordered like their numbers. Some keys differ only by a trailing zero
        // byte.
        let mut key = format!("{:x}", number / 2).into_bytes();
        key.extend_from_slice(&[0][..usize::from(number % 2)]);
        key
    }

    fn entry(key: &[u8]) -> KeyEntry {
        KeyEntry::new(key, None, Stamp::tombstone(Revision::new(1, 0)), LeaseId::NONE)
    }

    fn insert(table: &mut KeyTable, model: &mut BTreeSet<Vec<u8>>, key: &[u8]) {
        let is_new = table.update(key, |found| (found.is_none().then(|| entry(key)), found.is_none()));
        assert_eq!(is_new, model.insert(key.to_vec()));
        assert!(table.get(key).is_some());
    }

    fn steps() -> impl Strategy<Value = Vec<Step>> {
        let step = prop_oneof![
            4 => (0..2000u16).prop_map(Step::Insert),
            2 => (0..2000u16, 1..300u16).prop_map(|(from, count)| Step::InsertRun(from, count)),
            2 => (0..2000u16, 2..50u16, 0..2500u16).prop_map(|(from, keep, until)| Step::Remove(from, keep, until)),
        ];
        proptest::collection::vec(step, 1..60)
    }

    fn check(table: &mut KeyTable, model: &BTreeSet<Vec<u8>>, from: u16, end: u16) {
        let keys: Vec<&[u8]> = table.iter().map(KeyEntry::key).collect();
        assert_eq!(keys, model.iter().map(Vec::as_slice).collect::<Vec<_>>());
        assert!(table.chunks.contains_key(&[][..]));
        for (bound, chunk) in &table.chunks {
            let Chunk { entries, shared, .. } = chunk;
            assert!(entries.len() <= CHUNK_KEYS && entries.iter().all(|entry| entry.key() >= &**bound));
            assert!(!entries.is_empty() || bound.is_empty());
            assert!(entries.capacity() <= entries.len() + CHUNK_GROWTH_KEYS);
            for entry in entries {
                assert!(entry.key().starts_with(&entries[0].key()[..*shared]));
                assert_eq!(entry.head(), head_of(entry.key(), *shared));
            }
        }
        let from = key(from);
        let end = key(end);
        for bound in [Bound::Unbounded, Bound::Excluded(&*end), Bound::Included(&*end)] {
            let within = |key: &&Vec<u8>| match bound {
                Bound::Unbounded => true,
                Bound::Included(end) => key.as_slice() <= end,
                Bound::Excluded(end) => key.as_slice() < end,
            };
            let expected: Vec<&[u8]> =
                model.iter().filter(|key| **key >= from).filter(within).map(Vec::as_slice).collect();
            let found: Vec<&[u8]> = table.range(&from, bound).map(KeyEntry::key).collect();
            assert_eq!(found, expected);
            let mut changed = Vec::new();
            table.change_slices::<()>(&from, bound, |entries| {
                changed.extend(entries.iter().map(|entry| entry.key().to_vec()));
                ControlFlow::Continue(())
            });
            assert_eq!(changed, expected);
        }
        assert_eq!(table.get(&from).map(KeyEntry::key), model.get(&from).map(Vec::as_slice));
        assert_eq!(table.single(&from).count(), usize::from(model.contains(&from)));
    }

    fn run(steps: Vec<Step>) {
        let mut table = KeyTable::new();
        let mut model = BTreeSet::new();
        for step in steps {
            match step {
                Step::Insert(number) => {
                    let key = key(number);
                    insert(&mut table, &mut model, &key);
                }
                Step::InsertRun(from, count) => {
                    for number in from..from + count {
                        let key = key(number);
                        insert(&mut table, &mut model, &key);
                    }
                }
                Step::Remove(from, keep, until) => {
                    let from = key(from);
                    let until = key(until);
                    let is_removed =
                        |key: &[u8]| !key.iter().map(|byte| u16::from(*byte)).sum::<u16>().is_multiple_of(keep);
                    let stopped = table.retain_from(&from, i64::MAX, |entry| {
                        (entry.key() < &*until)
                            .then(|| if is_removed(entry.key()) { Retention::Remove } else { Retention::Keep })
                    });
                    let expected = model.iter().find(|key| **key >= from && **key >= until);
                    assert_eq!(stopped.as_deref(), expected.map(Vec::as_slice));
                    model.retain(|key| *key < from || *key >= until || !is_removed(key));
                }
            }
            let number = (model.len() * 7 % 2000) as u16;
            check(&mut table, &model, number, number + 300);
        }
        let mut rebuilt = KeyTable::from_sorted(model.iter().map(|key| entry(key)));
        check(&mut rebuilt, &model, 0, 500);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        #[test]
        fn behaves_like_a_sorted_set(steps in steps()) {
            run(steps);
        }
    }

    #[test]
    fn a_compaction_visits_only_the_chunks_in_which_it_drops_something() {
        const KEYS: usize = (SKIPPED_CHUNKS_MAX + 100) * CHUNK_KEYS;
        let stamp = |main, version| Stamp { revision: Revision::new(main, 0), create_revision: 1, version };
        let name = |number: usize| number.to_be_bytes();
        let created = |number| KeyEntry::new(&name(number), None, stamp(1, 1), LeaseId::NONE);
        let mut table = KeyTable::from_sorted((0..KEYS).map(created));
        for (number, main) in [(70, 5), (KEYS - 1, 6), (7_000, 9)] {
            table.update(&name(number), |entry| (None, entry.expect("it exists").push(stamp(main, 2), None)));
        }
        for (at, chunks) in [(4, 0), (6, 2), (8, 0), (9, 1)] {
            let mut visited = 0;
            let mut dropped = 0;
            let mut steps = 0;
            let mut next = Some(Box::default());
            while let Some(from) = next {
                steps += 1;
                next = table.retain_from(&from, at, |entry| {
                    visited += 1;
                    entry.compact(at, usize::MAX, &mut |_| dropped += 1);
                    Some(Retention::Keep)
                });
            }
            assert_eq!((visited, dropped, steps), (chunks * CHUNK_KEYS, chunks, 2), "at {at}");
        }
    }

    #[test]
    fn no_order_of_keys_leaves_chunks_nearly_empty() {
        let keys_per_chunk = |number_of: fn(u32) -> u32| {
            let mut table = KeyTable::new();
            for number in (0..CHUNK_KEYS as u32).chain((0..10_000).map(|place| 100 + number_of(place))) {
                let key = format!("{number:08}").into_bytes();
                table.update(&key, |_| (Some(entry(&key)), ()));
            }
            10_000 / table.chunks.len()
        };
        assert!(keys_per_chunk(|place| place) >= 47);
        assert!(keys_per_chunk(|place| 10_000 - place) >= 30);
        assert!(keys_per_chunk(|place| 10_001 - (place ^ 1)) >= 16, "descending pairs of ascending keys");
    }
}
