//! Sorts the revisions of a database by key when the index is built.
//!
//! Keys are scattered over memory, so comparing them directly causes many cache misses. The sort instead compares
//! *pieces*: integers made of the next seven bytes of each key. A key is read again only if its piece ties with
//! another.

/// How many bytes of a key fit into one piece (a `u64`). The last byte of the piece holds the remaining length of the
/// key, capped at `PIECE_BYTES + 1`.
const PIECE_BYTES: usize = 7;

/// Returns the positions `0..count` sorted by key. Positions with the same key are sorted by revision.
pub(crate) fn key_order<'a, R: Ord>(
    count: usize,
    key: impl Fn(usize) -> &'a [u8],
    revision: impl Fn(usize) -> R,
) -> Vec<usize> {
    let mut order: Vec<(u64, usize)> = (0..count).map(|position| (0, position)).collect();
    // The slices of `order` that are still to be sorted, each with the length of a prefix that all its keys share.
    let mut unsorted: Vec<(&mut [(u64, usize)], usize)> = vec![(&mut order, 0)];
    while let Some((ties, equal)) = unsorted.pop() {
        let equal = equal + common_length(ties.iter().map(|(_, position)| &key(*position)[equal..]));
        for (piece, position) in &mut *ties {
            *piece = piece_of(&key(*position)[equal..]);
        }

        ties.sort_unstable();
        for run in ties.chunk_by_mut(|one, other| one.0 == other.0).filter(|run| run.len() > 1) {
            if has_more(run[0].0) {
                unsorted.push((run, equal + PIECE_BYTES));
            } else {
                run.sort_unstable_by_key(|(_, position)| revision(*position));
            }
        }
    }
    order.into_iter().map(|(_, position)| position).collect()
}

/// The length of the prefix that all keys share.
pub(crate) fn common_length<'a>(mut keys: impl Iterator<Item = &'a [u8]>) -> usize {
    let mut common = keys.next().unwrap_or_default();
    for key in keys {
        if !key.starts_with(common) {
            common = &common[..common.iter().zip(key).take_while(|(one, other)| one == other).count()];
        }
        if common.is_empty() {
            break;
        }
    }
    common.len()
}

fn piece_of(rest: &[u8]) -> u64 {
    let mut bytes = [0; PIECE_BYTES + 1];
    let length = rest.len().min(PIECE_BYTES);
    bytes[..length].copy_from_slice(&rest[..length]);
    bytes[PIECE_BYTES] = rest.len().min(PIECE_BYTES + 1) as u8;
    u64::from_be_bytes(bytes)
}

fn has_more(piece: u64) -> bool {
    usize::from(piece.to_be_bytes()[PIECE_BYTES]) > PIECE_BYTES
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use kvorum_base::random::mix;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// Few different pieces, so that keys repeat, begin with each other, and end with zeros.
        #[test]
        fn equals_a_sort_by_key_and_revision(
            keys in prop::collection::vec(prop::collection::vec(0..4usize, 0..6), 0..200),
        ) {
            let pieces: [&[u8]; 4] = [b"\0", b"\xff", b"\0\0\0\0\0\0", b"/registry/"];
            let keys: Vec<Vec<u8>> =
                keys.iter().map(|key| key.iter().flat_map(|n| pieces[*n]).copied().collect()).collect();
            let mut expected: Vec<usize> = (0..keys.len()).collect();
            let revision = |position: usize| mix(position as u64);
            expected.sort_by_key(|position| (&keys[*position], revision(*position)));
            prop_assert_eq!(key_order(keys.len(), |position| &keys[position], revision), expected);
        }
    }

    #[test]
    fn keys_of_kubernetes_are_read_a_few_times_each() {
        let resources = ["pods", "events", "leases"];
        let name = |n: u64| format!("/registry/{}/namespace-{}/name-{:x}", resources[n as usize % 3], n % 100, mix(n));
        let keys: Vec<String> = (0..100_000).map(name).collect();
        let reads = Cell::new(0);
        let key = |position: usize| {
            reads.set(reads.get() + 1);
            keys[position].as_bytes()
        };
        key_order(keys.len(), key, |position| position);
        assert!(reads.get() <= 8 * keys.len(), "{} reads", reads.get());
    }
}
