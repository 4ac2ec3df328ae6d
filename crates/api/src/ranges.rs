//! Ranges of keys, as requests name them.

use std::cmp::Ordering;

/// The end of the range of all keys with this prefix, in etcd's notation: one zero byte if there is no last one.
#[must_use]
pub fn prefix_end(prefix: &[u8]) -> Vec<u8> {
    let Some(last) = prefix.iter().rposition(|byte| *byte < 0xff) else { return vec![0] };
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    end
}

/// Compares the ends of two ranges; `None` (no end) is the greatest.
#[must_use]
#[inline]
pub fn compare_ends(left: Option<&[u8]>, right: Option<&[u8]>) -> Ordering {
    match (left, right) {
        (None, None) => Ordering::Equal,
        (None, Some(_)) => Ordering::Greater,
        (Some(_), None) => Ordering::Less,
        (Some(left), Some(right)) => left.cmp(right),
    }
}
