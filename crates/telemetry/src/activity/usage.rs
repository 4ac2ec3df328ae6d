//! Who and what used a member most, in a fixed amount of memory. A new name displaces the one with the least use and
//! inherits its rank, but not its numbers (the algorithm "space-saving"). So a name with more than its share of the
//! whole use is always kept, however many others there are, and no number is too large.

use std::borrow::Borrow;
use std::collections::HashMap;
use std::hash::Hash;
use std::net::IpAddr;

use kvorum_api::kvorumpb::{MemberActivity, Usage};

use super::key_prefix;
use crate::limits::{COUNTED_NAME_BYTES_MAX, COUNTED_NAMES_MAX, SUMMED_NAMES_MAX};
use kvorum_api::GrpcMethod;

/// What calls cost.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Load {
    pub calls: u64,
    pub received_bytes: u64,
    pub sent_bytes: u64,
    pub microseconds: u64,
}

impl Load {
    pub const ONE_CALL: Self = Self { calls: 1, received_bytes: 0, sent_bytes: 0, microseconds: 0 };

    pub fn sent(bytes: usize) -> Self {
        Self { sent_bytes: bytes as u64, ..Self::default() }
    }

    pub fn add(&mut self, other: &Self, weight: u64) {
        self.calls += other.calls * weight;
        self.received_bytes += other.received_bytes * weight;
        self.sent_bytes += other.sent_bytes * weight;
        self.microseconds += other.microseconds * weight;
    }

    pub fn bytes(&self) -> u64 {
        self.received_bytes + self.sent_bytes
    }

    /// Decides which names are kept. It counts time, calls and bytes, so that names with much of any are kept.
    fn rank(&self) -> u64 {
        self.microseconds + 10 * self.calls + self.bytes() / 100
    }
}

#[derive(Clone)]
struct Entry<N> {
    name: N,
    load: Load,
    /// The rank of this name, and of those that it displaced.
    rank: u64,
}

/// The names of one kind with the greatest load.
#[derive(Clone)]
pub struct TopNames<N>(Vec<Entry<N>>);

impl<N> Default for TopNames<N> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<N: Eq + Hash> TopNames<N> {
    pub fn add<Q>(&mut self, name: &Q, load: &Load, weight: u64)
    where
        N: Borrow<Q>,
        Q: Eq + ToOwned<Owned = N> + ?Sized,
    {
        let mut weighted = Load::default();
        weighted.add(load, weight);
        let rank = weighted.rank();
        if let Some(entry) = self.0.iter_mut().find(|entry| entry.name.borrow() == name) {
            entry.load.add(&weighted, 1);
            entry.rank += rank;
        } else if self.0.len() < COUNTED_NAMES_MAX {
            self.0.push(Entry { name: name.to_owned(), load: weighted, rank });
        } else if let Some(least) = self.0.iter_mut().min_by_key(|entry| entry.rank) {
            *least = Entry { name: name.to_owned(), load: weighted, rank: least.rank + rank };
        }
    }

    fn add_all<Q>(&mut self, others: &Self)
    where
        N: Borrow<Q>,
        Q: Eq + ToOwned<Owned = N> + ?Sized,
    {
        others.0.iter().for_each(|entry| self.add(entry.name.borrow(), &entry.load, 1));
    }
}

impl<N: Eq + Hash + Clone> TopNames<N> {
    /// The names of several lists with their sums, at most [`SUMMED_NAMES_MAX`].
    fn sum<'a>(lists: impl Iterator<Item = &'a Self>) -> Self
    where
        N: 'a,
    {
        let mut sums: HashMap<&N, Load> = HashMap::new();
        for entry in lists.flat_map(|list| &list.0) {
            sums.entry(&entry.name).or_default().add(&entry.load, 1);
        }
        let mut sums: Vec<(&N, Load)> = sums.into_iter().collect();
        sums.sort_unstable_by_key(|(_, load)| std::cmp::Reverse(load.rank()));
        sums.truncate(SUMMED_NAMES_MAX);
        let entry = |(name, load): (&N, Load)| Entry { name: name.clone(), load, rank: load.rank() };
        Self(sums.into_iter().map(entry).collect())
    }

    /// The first names by time, then by the rest.
    fn usages(&self, limit: usize, text: impl Fn(&N) -> String) -> Vec<Usage> {
        let mut entries: Vec<&Entry<N>> = self.0.iter().collect();
        entries.sort_by_key(|entry| std::cmp::Reverse((entry.load.microseconds, entry.load.rank())));
        let usage = |entry: &Entry<N>| Usage {
            name: text(&entry.name),
            calls: entry.load.calls,
            received_bytes: entry.load.received_bytes,
            sent_bytes: entry.load.sent_bytes,
            microseconds: entry.load.microseconds,
        };
        entries.into_iter().take(limit).map(usage).collect()
    }
}

/// Who made a call, and for what.
#[derive(Clone, Copy, Debug)]
pub struct CallNames<'a> {
    pub method: GrpcMethod,
    /// `None` without authentication, and for anonymous callers.
    pub user: Option<&'a [u8]>,
    pub client: Option<IpAddr>,
    /// The first key; `None` for a call without keys.
    pub key: Option<&'a [u8]>,
    /// Whether the call is about this key only.
    pub is_single_key: bool,
}

/// The names of all kinds with the greatest load.
#[derive(Clone, Default)]
pub struct Usages {
    prefixes: TopNames<Vec<u8>>,
    keys: TopNames<Vec<u8>>,
    users: TopNames<Vec<u8>>,
    clients: TopNames<Option<IpAddr>>,
    methods: TopNames<GrpcMethod>,
}

impl Usages {
    pub fn add(&mut self, names: &CallNames<'_>, load: &Load, weight: u64) {
        if let Some(key) = names.key {
            self.prefixes.add(shortened(key_prefix(key)), load, weight);
            if names.is_single_key {
                self.keys.add(shortened(key), load, weight);
            }
        }
        self.users.add(shortened(names.user.unwrap_or_default()), load, weight);
        self.clients.add(&names.client, load, weight);
        self.methods.add(&names.method, load, weight);
    }

    pub fn add_all(&mut self, other: &Self) {
        self.prefixes.add_all::<[u8]>(&other.prefixes);
        self.keys.add_all::<[u8]>(&other.keys);
        self.users.add_all::<[u8]>(&other.users);
        self.clients.add_all::<Option<IpAddr>>(&other.clients);
        self.methods.add_all::<GrpcMethod>(&other.methods);
    }

    pub fn sum<'a>(all: impl Iterator<Item = &'a Self> + Clone) -> Self {
        Self {
            prefixes: TopNames::sum(all.clone().map(|usages| &usages.prefixes)),
            keys: TopNames::sum(all.clone().map(|usages| &usages.keys)),
            users: TopNames::sum(all.clone().map(|usages| &usages.users)),
            clients: TopNames::sum(all.clone().map(|usages| &usages.clients)),
            methods: TopNames::sum(all.map(|usages| &usages.methods)),
        }
    }

    /// Writes the first names of each kind into the answer.
    pub fn fill(&self, limit: usize, activity: &mut MemberActivity) {
        let text = |name: &Vec<u8>| String::from_utf8_lossy(name).into_owned();
        activity.prefixes = self.prefixes.usages(limit, text);
        activity.keys = self.keys.usages(limit, text);
        activity.users = self.users.usages(limit, text);
        activity.clients = self.clients.usages(limit, |client| client.map(|ip| ip.to_string()).unwrap_or_default());
        activity.methods = self.methods.usages(limit, |method| method.path().to_owned());
    }
}

fn shortened(name: &[u8]) -> &[u8] {
    &name[..name.len().min(COUNTED_NAME_BYTES_MAX)]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(microseconds: u64) -> Load {
        Load { calls: 1, received_bytes: 10, sent_bytes: 20, microseconds }
    }

    #[test]
    fn a_name_with_more_than_its_share_is_kept_among_many() {
        let mut names = TopNames::<String>::default();
        for number in 0..10_000 {
            names.add(format!("one of many {number}").as_str(), &load(100), 1);
            if number % 20 == 0 {
                names.add("frequent", &load(100), 1);
            }
        }
        assert_eq!(names.0.len(), COUNTED_NAMES_MAX);
        let first = &names.usages(1, String::clone)[0];
        assert_eq!(first.name, "frequent");
        // It was displaced at most in the beginning, and no number is too large.
        assert!((490..=500).contains(&first.calls), "{first:?}");
        assert_eq!((first.received_bytes, first.microseconds), (10 * first.calls, 100 * first.calls));
    }

    #[test]
    fn lists_are_added_up_by_name_and_weighted() {
        let mut left = TopNames::<String>::default();
        let mut right = TopNames::<String>::default();
        left.add("a", &load(5), 1);
        left.add("b", &load(7), 1);
        right.add("a", &load(5), 3);
        let sum = TopNames::sum([&left, &right].into_iter()).usages(10, String::clone);
        let sum: Vec<_> = sum.iter().map(|usage| (usage.name.as_str(), usage.calls, usage.microseconds)).collect();
        assert_eq!(sum, [("a", 4, 20), ("b", 1, 7)]);
    }
}
