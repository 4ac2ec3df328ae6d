//! The keys that a user may read and write: the permissions of each role, merged into disjoint intervals in key order.
//! A check takes one binary search for each role, however many permissions there are.
//!
//! The results equal those of etcd's interval trees. Adjacent permissions count as one interval, and a request for an
//! empty range is permitted if its start key is.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use kvorum_api::authpb::Permission;
use kvorum_api::authpb::permission::Type;
use kvorum_base::intervals::compare_ends;

/// The end of an interval, exclusive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum End<'a> {
    Before(&'a [u8]),
    Never,
}

impl<'a> End<'a> {
    /// The first key after the interval.
    pub(super) fn key(self) -> Option<&'a [u8]> {
        if let Self::Before(key) = self { Some(key) } else { None }
    }
}

/// The keys of a request: `key` alone, up to `range_end`, or from `key` on if `range_end` is "\0".
#[derive(Clone, Copy, Debug)]
pub(super) enum Keys<'a> {
    One(&'a [u8]),
    Range(&'a [u8], End<'a>),
}

impl<'a> Keys<'a> {
    pub(super) fn new(key: &'a [u8], range_end: &'a [u8]) -> Self {
        match range_end {
            [] => Self::One(key),
            [0] => Self::Range(key, End::Never),
            end => Self::Range(key, End::Before(end)),
        }
    }
}

/// Whether a permission for these keys may be granted. `key` must not be empty, and `range_end` must be empty (one
/// key), "\0" (all keys from `key` on), or greater than `key`.
pub(super) fn is_valid(key: &[u8], range_end: &[u8]) -> bool {
    !key.is_empty() && (range_end.is_empty() || range_end == [0] || key < range_end)
}

/// A set of keys, as intervals in ascending order that neither overlap nor touch.
#[derive(Clone, Debug, Default)]
pub(super) struct Intervals {
    begins: Vec<Box<[u8]>>,
    /// `ends[i]` is the exclusive end of the interval that starts at `begins[i]`; `None` if the interval has no end.
    ends: Vec<Option<Box<[u8]>>>,
}

impl Intervals {
    fn new(mut permissions: Vec<(&[u8], EndBytes<'_>)>) -> Self {
        permissions.sort_unstable_by(|left, right| left.0.cmp(right.0));
        let mut intervals = Self::default();
        for (begin, end) in permissions {
            let end = end.to_owned_end();
            match intervals.ends.last_mut() {
                // The previous interval touches or overlaps this permission, so merge the two.
                Some(last) if last.as_deref().is_none_or(|last| last >= begin) => {
                    if compare_ends(last.as_deref(), end.as_deref()).is_lt() {
                        *last = end;
                    }
                }
                _ => {
                    intervals.begins.push(begin.into());
                    intervals.ends.push(end);
                }
            }
        }
        intervals
    }

    /// The end of the interval that has `key`, if there is one. Calls `compared` for each comparison of keys, so that
    /// tests can count them.
    fn end_around(&self, key: &[u8], mut compared: impl FnMut()) -> Option<End<'_>> {
        let after = self.begins.partition_point(|begin| {
            compared();
            **begin <= *key
        });
        let end = self.end(after.checked_sub(1)?);
        compared();
        (End::Before(key) < end).then_some(end)
    }

    fn end(&self, position: usize) -> End<'_> {
        self.ends[position].as_deref().map_or(End::Never, End::Before)
    }
}

/// The furthest end of an interval that has `key`. `None` if no role covers that key.
pub(super) fn furthest_end<'a>(roles: impl Iterator<Item = &'a Intervals>, key: &[u8]) -> Option<End<'a>> {
    roles.filter_map(|intervals| intervals.end_around(key, || {})).max()
}

/// Whether the roles together cover all these keys.
pub(super) fn cover<'a>(mut roles: impl Iterator<Item = &'a Intervals> + Clone, keys: Keys<'_>) -> bool {
    let (from, wanted) = match keys {
        Keys::One(key) => return roles.any(|intervals| intervals.end_around(key, || {}).is_some()),
        Keys::Range(key, end) => (key, end),
    };
    let Some(mut covered) = furthest_end(roles.clone(), from) else { return false };
    if covered >= wanted {
        return true;
    }

    // The range spans several roles. Their later intervals are visited in the order in which they begin.
    let roles = Vec::from_iter(roles);
    let interval = |role: usize, position: usize| {
        let intervals: &Intervals = roles[role];
        Some(Reverse((End::Before(intervals.begins.get(position)?), role, position)))
    };
    let first_later = |role| interval(role, roles[role].begins.partition_point(|begin| **begin <= *from));
    let mut next = BinaryHeap::from_iter((0..roles.len()).filter_map(first_later));
    while covered < wanted {
        let Some(Reverse((_, role, position))) = next.pop().filter(|Reverse((begin, ..))| *begin <= covered) else {
            return false;
        };
        covered = covered.max(roles[role].end(position));
        next.extend(interval(role, position + 1));
    }
    true
}

/// The exclusive end of a permission's interval, borrowed from the permission.
#[derive(Clone, Copy)]
enum EndBytes<'a> {
    /// The permission is for this single key, so its interval ends at the next possible key.
    After(&'a [u8]),
    Before(&'a [u8]),
    Never,
}

impl EndBytes<'_> {
    fn to_owned_end(self) -> Option<Box<[u8]>> {
        match self {
            Self::After(key) => Some([key, b"\0"].concat().into()),
            Self::Before(end) => Some(end.into()),
            Self::Never => None,
        }
    }
}

/// The merged permissions of a role, or of several.
#[derive(Clone, Debug, Default)]
pub(super) struct Permissions {
    pub(super) read: Intervals,
    pub(super) write: Intervals,
}

impl Permissions {
    pub(super) fn merge<'a>(permissions: impl Iterator<Item = &'a Permission>) -> Self {
        let mut read = Vec::new();
        let mut write = Vec::new();
        for permission in permissions {
            let key = &permission.key[..];
            let end = match &permission.range_end[..] {
                [] => EndBytes::After(key),
                [0] => EndBytes::Never,
                // Older versions allowed granting a range that ends at or before its start. Such a range contains no
                // key.
                end if key >= end => continue,
                end => EndBytes::Before(end),
            };
            // A permission that starts at the empty key is invalid too (see `is_valid`), and permits nothing.
            if key.is_empty() {
                continue;
            }

            match Type::try_from(permission.perm_type) {
                Ok(Type::Read) => read.push((key, end)),
                Ok(Type::Write) => write.push((key, end)),
                Ok(Type::Readwrite) => {
                    read.push((key, end));
                    write.push((key, end));
                }
                // etcd stores unknown kinds of permissions, but they permit nothing.
                Err(_) => {}
            }
        }
        Self { read: Intervals::new(read), write: Intervals::new(write) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn permission(kind: Type, key: &[u8], range_end: &[u8]) -> Permission {
        Permission { perm_type: kind as i32, key: key.to_vec().into(), range_end: range_end.to_vec().into() }
    }

    fn readable(permissions: &[(&str, &str)]) -> Intervals {
        let permissions: Vec<Permission> =
            permissions.iter().map(|(key, end)| permission(Type::Read, key.as_bytes(), end.as_bytes())).collect();
        Permissions::merge(permissions.iter()).read
    }

    fn covers(intervals: &Intervals, key: &str, end: &str) -> bool {
        cover([intervals].into_iter(), Keys::new(key.as_bytes(), end.as_bytes()))
    }

    #[test]
    fn a_range_is_permitted_if_its_parts_are() {
        let intervals = readable(&[("c", "e"), ("a", "c"), ("k", ""), ("x", "\0"), ("z", "zz")]);
        for (key, end, permitted) in [
            ("a", "", true),
            ("a", "e", true),
            ("b", "d", true),
            ("a", "e\0", false),
            ("e", "", false),
            ("k", "", true),
            ("k", "k\0", true),
            ("k", "l", false),
            ("k\0", "", false),
            ("w", "", false),
            ("x", "\0", true),
            ("zzz", "\0", true),
            ("a", "\0", false),
            ("\0", "\0", false),
            // Empty intervals are judged by their start.
            ("d", "a", true),
            ("f", "a", false),
        ] {
            assert_eq!(covers(&intervals, key, end), permitted, "{key:?} {end:?}");
        }
        assert!(covers(&readable(&[("\0", "\0")]), "\0", "\0"));
        assert!(!covers(&readable(&[("", "\0"), ("b", "a")]), "b", ""));
    }

    #[test]
    fn read_and_write_permissions_are_separate() {
        let granted = [
            permission(Type::Read, b"r", b""),
            permission(Type::Write, b"w", b""),
            permission(Type::Readwrite, b"b", b""),
            Permission { perm_type: 9, key: "u".into(), range_end: "".into() },
        ];
        let Permissions { read, write } = Permissions::merge(granted.iter());
        let permitted: Vec<(bool, bool)> =
            ["r", "w", "b", "u"].iter().map(|key| (covers(&read, key, ""), covers(&write, key, ""))).collect();
        assert_eq!(permitted, [(true, false), (false, true), (true, true), (false, false)]);
    }

    /// Ten thousand permissions cost a few comparisons more than ten, not a thousand times as many.
    #[test]
    fn comparisons_grow_with_the_logarithm() {
        let most = |count: usize| {
            let granted: Vec<Permission> =
                (0..count).map(|number| permission(Type::Read, format!("k{number:06}").as_bytes(), b"")).collect();
            let intervals = Permissions::merge(granted.iter()).read;
            assert_eq!(intervals.begins.len(), count);
            let ask = |number: usize| {
                let mut comparisons = 0;
                let key = format!("k{number:06}");
                assert!(intervals.end_around(key.as_bytes(), || comparisons += 1).is_some());
                comparisons
            };
            (0..count).map(ask).max().expect("at least one key was checked")
        };
        let few = most(10);
        let many = most(10_000);
        assert!(few >= 4 && many <= few + 11, "{few} comparisons for 10, {many} for 10,000");
    }

    #[test]
    fn a_range_that_spans_many_roles_looks_each_of_them_up_at_most_twice() {
        let key = |number| format!("{number:04}");
        let roles = Vec::from_iter((0..1_000).rev().map(|number| readable(&[(&key(number), &key(number + 1))])));
        for (end, is_permitted) in [(key(1_000), true), (key(1_001), false)] {
            let lookups = std::cell::Cell::new(0);
            let counted = roles.iter().inspect(|_| lookups.update(|count| count + 1));
            assert_eq!(cover(counted, Keys::new(b"0000", end.as_bytes())), is_permitted);
            assert!(lookups.get() <= 2 * roles.len(), "{lookups:?}");
        }
    }

    fn any_bytes() -> impl Strategy<Value = Vec<u8>> {
        proptest::collection::vec(0..4u8, 0..3)
    }

    proptest! {
        /// Compares with the definition: every key of the range is covered by some permission. Keys are short here, so
        /// a few represent all; if a range is empty, its first key decides.
        #[test]
        fn agrees_with_checking_every_key(
            granted in proptest::collection::vec((any_bytes(), any_bytes()), 0..6),
            per_role in 1..6_usize,
            key in any_bytes(),
            range_end in any_bytes(),
        ) {
            prop_assume!(!key.is_empty());
            let granted: Vec<Permission> =
                granted.iter().map(|(key, end)| permission(Type::Write, key, end)).collect();
            let roles = Vec::from_iter(granted.chunks(per_role).map(|role| Permissions::merge(role.iter()).write));
            let holds = |begin: &[u8], end: &[u8], key: &[u8]| match end {
                [] => key == begin,
                [0] => key >= begin,
                end => key >= begin && key < end,
            };
            let may = |key: &[u8]| {
                granted.iter().any(|granted| !granted.key.is_empty() && holds(&granted.key, &granted.range_end, key))
            };
            // No interval starts or ends between two of these keys.
            let mut keys: Vec<Vec<u8>> = vec![vec![]];
            for length in 0..4 {
                let longer: Vec<Vec<u8>> = keys.iter().filter(|key| key.len() == length)
                    .flat_map(|key| (0..5u8).map(move |byte| [&key[..], &[byte]].concat())).collect();
                keys.extend(longer);
            }
            let every = keys.iter().filter(|candidate| holds(&key, &range_end, candidate)).all(|key| may(key));
            prop_assert_eq!(cover(roles.iter(), Keys::new(&key, &range_end)), every && may(&key));
        }
    }
}
