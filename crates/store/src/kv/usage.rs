//! Estimates which key prefixes use the most space, as a hint for operators.
//!
//! The estimate splits the keys in the [sample of the records](super::sample) into path segments.

use std::collections::BTreeMap;

use crate::shared::SharedStore;

/// Maximum number of prefixes in the result.
const PREFIXES_MAX: usize = 5;

/// A prefix is broken down into longer prefixes only if it has at least this share of the bytes that it and its sibling
/// prefixes use together.
const DOMINANT_PERCENT: u64 = 80;

/// A prefix is not broken down if its largest parts together have less than this share of its bytes. A list of a few
/// small keys would tell an operator less than their common prefix does.
const SHOWN_PERCENT: u64 = 50;

/// How many times at most a prefix is broken down into longer prefixes.
const SEGMENTS_MAX: usize = 8;

/// The prefixes that use the most space, the largest first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SpaceUse {
    /// Estimated size of the whole history.
    pub total_bytes: u64,
    pub largest: Vec<PrefixUse>,
}

/// Keys with a common prefix, and the estimated size of all their revisions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PrefixUse {
    pub prefix: Box<[u8]>,
    pub bytes: u64,
}

/// A sampled key, and the bytes of history that the sample stands for.
type Sample<'a> = (&'a [u8], u64);

pub(crate) fn space_use(shared: &SharedStore) -> SpaceUse {
    let index = shared.index.read();
    let Some(cache) = index.sample.space_use() else {
        return SpaceUse { total_bytes: index.sample.total_bytes(), largest: Vec::new() };
    };
    if let Some(known) = cache.get() {
        return known.clone();
    }

    let records = index.sample.records(index.sample.grain());
    drop(index);
    let samples: Vec<Sample> = records.iter().map(|record| (record.key, record.weight)).collect();
    cache.get_or_init(|| split(&samples)).clone()
}

/// Finds the key prefixes to report. Descends one path segment at a time, as long as one prefix has most of the sampled
/// bytes (`DOMINANT_PERCENT`) and its largest parts account for enough of them (`SHOWN_PERCENT`). Returns the largest
/// prefixes at the level where the descent stops.
fn split(samples: &[Sample]) -> SpaceUse {
    let total_bytes = samples.iter().map(|(_, bytes)| bytes).sum();
    let mut within: Vec<&Sample> = samples.iter().collect();
    let mut depth = 0;

    for _ in 0..SEGMENTS_MAX {
        let parts = parts(&within, depth);
        let Some((largest, bytes)) = parts.iter().max_by_key(|(_, bytes)| **bytes) else { break };
        let all: u64 = parts.values().sum();
        let has_longer_keys = within.iter().any(|(key, _)| key.len() > largest.len() && key.starts_with(largest));
        if *bytes * 100 < all * DOMINANT_PERCENT || !has_longer_keys {
            break;
        }

        let inside: Vec<&Sample> = within.iter().copied().filter(|(key, _)| key.starts_with(largest)).collect();
        let shown: u64 = largest_parts(&inside, largest.len()).iter().map(|part| part.bytes).sum();
        if shown * 100 < *bytes * SHOWN_PERCENT {
            break;
        }
        depth = largest.len();
        within = inside;
    }

    // A part may be the beginning of its siblings, as `job` is of `jobs/`. Whoever deletes a prefix deletes those too.
    let mut largest = largest_parts(&within, depth);
    for part in &mut largest {
        part.bytes = within.iter().filter(|(key, _)| key.starts_with(&part.prefix)).map(|(_, bytes)| bytes).sum();
    }
    largest.sort_by_key(|part| std::cmp::Reverse(part.bytes));
    SpaceUse { total_bytes, largest }
}

fn largest_parts(samples: &[&Sample], depth: usize) -> Vec<PrefixUse> {
    let parts = parts(samples, depth).into_iter();
    let mut largest: Vec<PrefixUse> = parts.map(|(prefix, bytes)| PrefixUse { prefix: prefix.into(), bytes }).collect();
    largest.sort_by_key(|part| std::cmp::Reverse(part.bytes));
    largest.truncate(PREFIXES_MAX);
    largest
}

fn parts<'a>(samples: &[&Sample<'a>], depth: usize) -> BTreeMap<&'a [u8], u64> {
    let mut parts = BTreeMap::new();
    for (key, bytes) in samples {
        *parts.entry(&key[..segment_end(key, depth)]).or_default() += bytes;
    }
    parts
}

/// The end of the path segment of `key` that starts at byte `depth`. A segment ends after the next slash; without a
/// slash, after the next other separator; and without that, before the number at the end of the key.
fn segment_end(key: &[u8], depth: usize) -> usize {
    let rest = &key[depth..];
    let slashes = rest.iter().take_while(|byte| **byte == b'/').count();
    let behind = |separators: &[u8]| rest[slashes..].iter().position(|byte| separators.contains(byte));
    if let Some(length) = behind(b"/").or_else(|| behind(b":|#.-_")) {
        return depth + slashes + length + 1;
    }
    let digits = rest.iter().rev().take_while(|byte| byte.is_ascii_digit()).count();
    if digits < rest.len() { key.len() - digits } else { key.len() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn largest(samples: &[(&str, u64)]) -> Vec<(String, u64)> {
        let samples: Vec<Sample> = samples.iter().map(|(key, bytes)| (key.as_bytes(), *bytes)).collect();
        let text = |part: PrefixUse| (String::from_utf8(part.prefix.into_vec()).expect("text"), part.bytes);
        split(&samples).largest.into_iter().map(text).collect()
    }

    fn named(parts: &[(&str, u64)]) -> Vec<(String, u64)> {
        parts.iter().map(|(prefix, bytes)| ((*prefix).to_owned(), *bytes)).collect()
    }

    #[test]
    fn the_first_segments_that_split_the_space_are_reported() {
        let cluster = [
            ("/registry/events/a/1", 50),
            ("/registry/events/b/2", 10),
            ("/registry/pods/a/x", 25),
            ("/registry/leases/y", 10),
            ("other", 5),
        ];
        let expected = [("/registry/events/", 60), ("/registry/pods/", 25), ("/registry/leases/", 10)];
        assert_eq!(largest(&cluster), named(&expected));
        // A dominant segment is split further, down to a single key.
        assert_eq!(largest(&[("/a/b/c/d", 99), ("/a/x", 1)]), named(&[("/a/b/c/d", 99)]));
        assert_eq!(largest(&[("/a/b/1", 40), ("/a/b/c/1", 60)]), named(&[("/a/b/c/", 60), ("/a/b/1", 40)]));
        assert_eq!(largest(&[]), named(&[]));
    }

    #[test]
    fn many_small_keys_are_reported_as_their_common_prefix() {
        let mut keys: Vec<(String, u64)> = (1..=20).map(|number| (format!("jobs/{number}"), 10)).collect();
        keys.push(("other".to_owned(), 10));
        let keys: Vec<(&str, u64)> = keys.iter().map(|(key, bytes)| (key.as_str(), *bytes)).collect();
        assert_eq!(largest(&keys), named(&[("jobs/", 200), ("other", 10)]));
    }

    #[test]
    fn keys_without_slashes_are_split_at_other_separators_and_numbers() {
        let users = [("user:1", 10), ("user:2", 10), ("group:1", 30)];
        assert_eq!(largest(&users), named(&[("group:", 30), ("user:", 20)]));
        assert_eq!(largest(&[("key1", 1), ("key22", 2), ("name", 3)]), named(&[("key", 3), ("name", 3)]));
        assert_eq!(largest(&[("12", 1), ("13", 2)]), named(&[("13", 2), ("12", 1)]));
    }

    #[test]
    fn a_prefix_counts_every_key_that_begins_with_it() {
        assert_eq!(largest(&[("job1", 40), ("jobs/a", 60)]), named(&[("job", 100), ("jobs/", 60)]));
    }

    #[test]
    fn five_prefixes_are_reported() {
        let many: Vec<(String, u64)> = (1..=9).map(|number| (format!("{number}/x"), number)).collect();
        let many: Vec<(&str, u64)> = many.iter().map(|(key, bytes)| (key.as_str(), *bytes)).collect();
        assert_eq!(largest(&many), named(&[("9/", 9), ("8/", 8), ("7/", 7), ("6/", 6), ("5/", 5)]));
    }
}
