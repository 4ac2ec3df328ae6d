//! The revisions of one key in packed form: a put that follows a put takes two to four bytes.
//!
//! The list is a sequence of blocks of [`BLOCK_BYTES`], so that a lookup is a binary search followed by a scan of one
//! block. All numbers are varints. A block starts with one byte, the number of its stamps that a compaction has
//! dropped, and a [full stamp](Stamp::full). Each further stamp starts with a tag:
//!
//! | tag | meaning |
//! |---|---|
//! | 0 | padding up to the end of the block |
//! | 1 | a full stamp follows |
//! | 2n | the next version, n main revisions later, with sub revision 0 |
//! | 2n + 1 | the same, followed by the sub revision |

use crate::keyspace::key_value::{put_varint, take_varint, varint_len};
use crate::revision::Revision;

const BLOCK_BYTES: usize = 64;
const TAG_PADDING: u64 = 0;
const TAG_FULL: u64 = 1;

/// One revision of a key, with its create revision and version, but without its value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Stamp {
    pub(crate) revision: Revision,
    /// Main revision of the put that created the key; 0 for a tombstone.
    pub(crate) create_revision: i64,
    /// Number of puts since the key was created; 0 for a tombstone.
    pub(crate) version: i64,
}

impl Stamp {
    pub(crate) const fn tombstone(revision: Revision) -> Self {
        Self { revision, create_revision: 0, version: 0 }
    }

    pub(crate) const fn is_tombstone(&self) -> bool {
        self.version == 0
    }

    /// The numbers that encode this stamp in full: `tag`, main revision, sub revision, create revision and version.
    ///
    /// After a revision jump, a revision takes seven bytes. So the key's age replaces its create revision if it is
    /// smaller, which the lowest bit of the sub revision then says.
    fn full(&self, tag: u64) -> [u64; 5] {
        let (main, created) = (self.revision.main as u64, self.create_revision as u64);
        let age = main.wrapping_sub(created);
        [tag, main, 2 * self.revision.sub as u64 + u64::from(age < created), created.min(age), self.version as u64]
    }

    fn take_full(bytes: &mut &[u8]) -> Option<Self> {
        let mut number = || take_varint(bytes).map(u64::cast_signed);
        let (main, sub, created, version) = (number()?, number()?, number()?, number()?);
        let create_revision = if sub % 2 == 1 { main.wrapping_sub(created) } else { created };
        Some(Self { revision: Revision::new(main, sub / 2), create_revision, version })
    }
}

/// The packed revisions of one key, in ascending order. The list is either empty or has at least two stamps, because a
/// key's only revision is stored in its `KeyEntry`.
#[derive(Debug, Default)]
pub(crate) struct Stamps {
    bytes: Vec<u8>,
}

impl Stamps {
    pub(crate) fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    pub(crate) fn len_bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Appends `next`. `last` must be the key's previous stamp; if the list is empty, `last` is stored first.
    pub(crate) fn push(&mut self, last: &Stamp, next: &Stamp) {
        if self.bytes.is_empty() {
            self.start_block(last);
        }

        let is_next_version =
            next.create_revision == last.create_revision && last.version.checked_add(1) == Some(next.version);
        let distance = next.revision.main.checked_sub(last.revision.main).filter(|distance| *distance > 0);
        let numbers: &[u64] = match (distance.filter(|_| is_next_version), next.revision.sub) {
            (Some(distance), 0) => &[2 * distance as u64],
            (Some(distance), sub) => &[2 * distance as u64 + 1, sub as u64],
            (None, _) => &next.full(TAG_FULL),
        };

        let length = encoded_len(numbers);
        if self.bytes.len() + length <= self.bytes.len().next_multiple_of(BLOCK_BYTES) {
            self.append(numbers, length);
        } else {
            self.start_block(next);
        }
    }

    /// The last stamp before `revision`.
    pub(crate) fn before(&self, revision: Revision) -> Option<Stamp> {
        let block = self.blocks_from(revision).next()?;
        stamps_of(block).take_while(|stamp| stamp.revision < revision).last()
    }

    /// The first stamp after `revision`, and the average size of the stamps in its block.
    pub(crate) fn after(&self, revision: Revision) -> Option<(Stamp, usize)> {
        self.blocks_from(revision).find_map(|block| {
            let next = stamps_of(block).find(|stamp| stamp.revision > revision)?;
            let count = stamps_of(block).count();
            Some((next, (block.len() + count / 2) / count))
        })
    }

    /// The blocks from the last one that begins before `revision` on; all blocks if none does.
    fn blocks_from(&self, revision: Revision) -> impl Iterator<Item = &[u8]> {
        let mut low = 0;
        let mut high = self.bytes.len().div_ceil(BLOCK_BYTES);
        while high - low > 1 {
            let middle = low.midpoint(high);
            let first = Stamp::take_full(&mut &self.bytes[middle * BLOCK_BYTES + 1..]);
            if first.is_some_and(|first| first.revision < revision) { low = middle } else { high = middle }
        }
        self.bytes[low * BLOCK_BYTES..].chunks(BLOCK_BYTES)
    }

    pub(crate) fn oldest_first(&self) -> impl Iterator<Item = Stamp> {
        self.bytes.chunks(BLOCK_BYTES).flat_map(stamps_of)
    }

    pub(crate) fn newest_first(&self) -> impl Iterator<Item = Stamp> {
        self.bytes.chunks(BLOCK_BYTES).rev().flat_map(|block| stamps_of(block).collect::<Vec<_>>().into_iter().rev())
    }

    /// Drops the oldest `count` stamps. The list becomes empty if fewer than two stamps would be left.
    pub(crate) fn drop_oldest(&mut self, mut count: usize) {
        if self.oldest_first().nth(count + 1).is_none() {
            self.bytes = Vec::new();
            return;
        }

        let mut start = 0;
        for block in self.bytes.chunks(BLOCK_BYTES) {
            let Some(rest) = count.checked_sub(stamps_of(block).count()) else { break };
            count = rest;
            start += BLOCK_BYTES;
        }
        self.bytes.drain(..start);
        self.bytes[0] += u8::try_from(count).expect("a block has fewer stamps than bytes");

        if self.bytes.capacity() > 4 * self.bytes.len() {
            self.bytes.shrink_to_fit();
        }
    }

    fn start_block(&mut self, first: &Stamp) {
        let start = self.bytes.len().next_multiple_of(BLOCK_BYTES);
        let numbers = first.full(0);
        let length = encoded_len(&numbers);
        self.reserve(start + length);
        self.bytes.resize(start, TAG_PADDING as u8);
        self.append(&numbers, length);
    }

    fn append(&mut self, numbers: &[u64], length: usize) {
        self.reserve(self.bytes.len() + length);
        numbers.iter().for_each(|number| put_varint(*number, &mut self.bytes));
    }

    /// Makes room for `total` bytes. The capacity grows by only half, because most keys have few revisions, and keys
    /// with many are compacted soon.
    fn reserve(&mut self, total: usize) {
        if total > self.bytes.capacity() {
            self.bytes.reserve_exact((total + total / 2).next_multiple_of(16) - self.bytes.len());
        }
    }
}

fn encoded_len(numbers: &[u64]) -> usize {
    numbers.iter().map(|number| varint_len(*number)).sum()
}

/// Decodes the stamps (revisions of the key) in one block, without the oldest stamps that a compaction has dropped.
fn stamps_of(block: &[u8]) -> impl Iterator<Item = Stamp> {
    let dropped = usize::from(block[0]);
    let mut rest = &block[1..];
    let stamps = std::iter::successors(Stamp::take_full(&mut rest), move |last| match take_varint(&mut rest)? {
        TAG_PADDING => None,
        TAG_FULL => Stamp::take_full(&mut rest),
        tag => {
            let sub = if tag % 2 == 1 { take_varint(&mut rest)? as i64 } else { 0 };
            let revision = Revision::new(last.revision.main + (tag / 2) as i64, sub);
            Some(Stamp { revision, version: last.version + 1, ..*last })
        }
    });
    stamps.skip(dropped)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[derive(Clone, Debug)]
    enum Step {
        Change { distance: i64, sub: i64, deletes: bool },
        Drop(usize),
    }

    fn step() -> impl Strategy<Value = Step> {
        let distance = prop_oneof![6 => 0..3i64, 3 => 0..100_000i64, 1 => 0..1i64 << 54];
        let sub = prop_oneof![4 => Just(0), 1 => 0..i64::from(u32::MAX)];
        prop_oneof![
            40 => (distance, sub, prop::bool::weighted(0.1))
                .prop_map(|(distance, sub, deletes)| Step::Change { distance, sub, deletes }),
            1 => (0..40usize).prop_map(Step::Drop),
        ]
    }

    fn after(last: &Stamp, distance: i64, sub: i64, deletes: bool) -> Stamp {
        let sub = if distance == 0 { last.revision.sub + 1 } else { sub };
        let revision = Revision::new(last.revision.main + distance, sub);
        let create_revision = if last.is_tombstone() { revision.main } else { last.create_revision };
        if deletes {
            Stamp::tombstone(revision)
        } else {
            Stamp { revision, create_revision, version: last.version + 1 }
        }
    }

    const FIRST: Stamp = Stamp { revision: Revision::new(2, 0), create_revision: 2, version: 1 };

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(64) })]
        #[test]
        fn behaves_like_a_vector(steps in prop::collection::vec(step(), 1..300)) {
            let mut stamps = Stamps::default();
            let mut model = vec![FIRST];
            for step in steps {
                let last = model[model.len() - 1];
                match step {
                    Step::Change { distance, sub, deletes } => {
                        model.push(after(&last, distance, sub, deletes));
                        stamps.push(&last, &model[model.len() - 1]);
                    }
                    Step::Drop(count) => {
                        stamps.drop_oldest(count);
                        model.drain(..count.min(model.len() - 1));
                    }
                }
            }
            model.truncate(if model.len() == 1 { 0 } else { model.len() });
            assert_eq!(stamps.oldest_first().collect::<Vec<_>>(), model);
            assert!(stamps.newest_first().eq(model.iter().rev().copied()));
            for (position, stamp) in model.iter().enumerate() {
                assert_eq!(stamps.before(stamp.revision), model[..position].last().copied());
                assert_eq!(stamps.before(Revision::new(stamp.revision.main, stamp.revision.sub + 1)), Some(*stamp));
            }
        }
    }

    #[test]
    fn an_update_takes_less_than_six_bytes_with_spare_capacity() {
        let mut stamps = Stamps::default();
        let mut last = FIRST;
        for _ in 0..10_000 {
            let next = after(&last, 10_000, 0, false);
            stamps.push(&last, &next);
            last = next;
        }
        assert!(stamps.bytes.capacity() < 60_000, "{}", stamps.bytes.capacity());
    }
}
