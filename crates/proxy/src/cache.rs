//! Replies to range requests, for later serializable ones. As in etcd's proxy, a cached reply is valid until a write
//! through the same proxy touches its keys: writes that take another way are not noticed, which is what serializable
//! reads allow.
//!
//! Unlike in etcd's, a reply has a limited age, one that is older than a write is never added, and only callers with
//! the token of the caller who got it find it. Whether they may still read it is for the cluster to say: see
//! [`Cached`]. This module does no I/O.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use kvorum_api::etcdserverpb::RangeRequest;
use kvorum_base::intervals::{Intervals, NodeIndex};
use prost::Message;

use crate::limits::{
    CACHE_AGE_MAX, CACHE_BYTES_MAX, CACHE_ENTRIES_MAX, CACHE_WRITE_KEY_BYTES_MAX, CACHE_WRITES_REMEMBERED,
};

/// A reply larger than this part of the cache is not cached.
const LARGEST_PART: usize = 16;

/// A key, or a range of keys with an end in etcd's form: empty for a single key, one zero byte for "to the last key".
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Keys {
    pub key: Bytes,
    pub end: Bytes,
}

impl Keys {
    pub const ALL: Self = Self { key: Bytes::new(), end: Bytes::from_static(&[0]) };

    /// Copies them: a piece of a request would keep all of it in memory.
    pub fn new(key: &[u8], end: &[u8]) -> Self {
        Self { key: Bytes::copy_from_slice(key), end: Bytes::copy_from_slice(end) }
    }

    fn is_single(&self) -> bool {
        self.end.is_empty()
    }

    /// Whether `key` comes before the end of these keys.
    fn reaches(&self, key: &[u8]) -> bool {
        match &self.end[..] {
            [] => key <= &self.key[..],
            [0] => true,
            end => key < end,
        }
    }

    pub fn overlaps(&self, other: &Self) -> bool {
        self.reaches(&other.key) && other.reaches(&self.key)
    }
}

/// What a reply is found by.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct CacheKey {
    token: Option<Arc<str>>,
    /// The request, encoded as a serializable one.
    request: Bytes,
}

impl CacheKey {
    pub fn new(token: Option<&Arc<str>>, request: &RangeRequest) -> Self {
        let request = RangeRequest { serializable: true, ..request.clone() };
        Self { token: token.cloned(), request: request.encode_to_vec().into() }
    }

    /// The keys of the request. They share its memory, so [`Self::size`] covers them.
    fn keys(&self) -> Keys {
        let request = RangeRequest::decode(self.request.clone()).expect("the proxy has encoded the request");
        Keys { key: request.key, end: request.range_end }
    }

    fn size(&self) -> usize {
        self.request.len() + self.token.as_ref().map_or(0, |token| token.len())
    }
}

/// A cached reply. A caller may have it only after the cluster has [confirmed](crate::permission_checks) that it may.
#[derive(Clone)]
pub struct Cached {
    pub reply: Bytes,
    /// After this time the reply is too old.
    pub expires: Instant,
}

/// When a request was sent: by the clock, and in the order of writes.
#[derive(Clone, Copy)]
pub struct Asked {
    time: Instant,
    order: u64,
}

struct Entry {
    cached: Cached,
    keys: Keys,
    /// Its place in `ranges`, if it has one.
    range: Option<NodeIndex>,
    /// When it was last used: its place in `by_use`.
    used: u64,
}

/// The cache.
#[derive(Default)]
pub struct Cache {
    entries: HashMap<Arc<CacheKey>, Entry>,
    by_use: BTreeMap<u64, Arc<CacheKey>>,
    /// Replies about current values, by their key: those of single keys, and those of ranges.
    singles: BTreeMap<Bytes, Vec<Arc<CacheKey>>>,
    ranges: Intervals<Bytes, Vec<Arc<CacheKey>>>,
    bytes: usize,
    /// Counts uses and writes.
    now: u64,
    /// The last writes, with their time.
    writes: VecDeque<(u64, Keys)>,
    /// Writes up to this time may be missing in `writes`.
    forgotten: u64,
    /// Revisions before this one are compacted; 0 if none is known to be.
    compacted_revision: i64,
}

impl Cache {
    /// The number of cached replies.
    pub fn count(&self) -> usize {
        self.entries.len()
    }

    /// The time to pass to [`Self::add`], taken before the request is sent.
    pub fn asked(&self, time: Instant) -> Asked {
        Asked { time, order: self.now }
    }

    /// The cached reply, unless it is too old at this time or the requested revision is known to be compacted.
    pub fn find(&mut self, cache_key: &CacheKey, revision: i64, time: Instant) -> Option<Cached> {
        let (cache_key, entry) = self.entries.get_key_value(cache_key)?;
        let cache_key = Arc::clone(cache_key);
        if (revision > 0 && revision < self.compacted_revision) || time > entry.cached.expires {
            self.remove(&cache_key);
            return None;
        }
        self.now += 1;
        let entry = self.entries.get_mut(&cache_key)?;
        self.by_use.remove(&entry.used);
        entry.used = self.now;
        self.by_use.insert(self.now, cache_key);
        Some(entry.cached.clone())
    }

    /// Stores the reply to a request that was sent at the time `asked`, unless one of its keys was written since.
    pub fn add(&mut self, cache_key: CacheKey, request: &RangeRequest, reply: &[u8], asked: Asked) {
        let Asked { time, order: asked } = asked;
        let keys = cache_key.keys();
        let is_current = request.revision <= 0;
        let is_outdated = is_current
            && (asked < self.forgotten
                || self.writes.iter().rev().take_while(|(at, _)| *at > asked).any(|(_, write)| write.overlaps(&keys)));
        let is_compacted = request.revision > 0 && request.revision <= self.compacted_revision;
        let size = cache_key.size() + reply.len();
        if is_outdated || is_compacted || size > CACHE_BYTES_MAX / LARGEST_PART {
            return;
        }
        self.remove(&cache_key);
        // A piece of a larger buffer would keep all of it in memory.
        let cached = Cached { reply: Bytes::copy_from_slice(reply), expires: time + CACHE_AGE_MAX };
        let cache_key = Arc::new(cache_key);
        let mut range = None;
        if is_current && keys.is_single() {
            self.singles.entry(keys.key.clone()).or_default().push(Arc::clone(&cache_key));
        } else if is_current {
            let end = Some(&keys.end).filter(|end| end[..] != [0]);
            let (node, _) = self.ranges.find_or_insert(&keys.key, end, Vec::new());
            self.ranges.value_mut(node).push(Arc::clone(&cache_key));
            range = Some(node);
        }
        self.now += 1;
        self.by_use.insert(self.now, Arc::clone(&cache_key));
        self.entries.insert(cache_key, Entry { cached, keys, range, used: self.now });
        self.bytes += size;
        while self.entries.len() > CACHE_ENTRIES_MAX || self.bytes > CACHE_BYTES_MAX {
            let Some((_, oldest)) = self.by_use.first_key_value() else { return };
            let oldest = Arc::clone(oldest);
            self.remove(&oldest);
        }
    }

    /// Removes all replies with these keys. To be called before a write is sent and after it has ended: reads may run
    /// at the same time.
    pub fn invalidate(&mut self, keys: &Keys) {
        self.now += 1;
        if self.writes.len() == CACHE_WRITES_REMEMBERED
            && let Some((at, _)) = self.writes.pop_front()
        {
            self.forgotten = at;
        }
        let is_long = keys.key.len() + keys.end.len() > CACHE_WRITE_KEY_BYTES_MAX;
        self.writes.push_back((self.now, if is_long { Keys::ALL } else { keys.clone() }));
        let mut found: Vec<Arc<CacheKey>> = if keys.is_single() {
            self.singles.get(&keys.key).cloned().unwrap_or_default()
        } else {
            let after = self.singles.range(keys.key.clone()..);
            let inside = after.take_while(|(key, _)| keys.reaches(key));
            inside.flat_map(|(_, cache_keys)| cache_keys).cloned().collect()
        };
        self.ranges.overlapping(&keys.key, |start| keys.reaches(start), |range| found.extend_from_slice(range));
        found.iter().for_each(|cache_key| self.remove(cache_key));
    }

    /// Revisions before this one are compacted.
    pub fn compact(&mut self, revision: i64) {
        self.compacted_revision = self.compacted_revision.max(revision);
    }

    /// Forgets what the callers with this token have read: they are no longer allowed to.
    pub fn forget_token(&mut self, token: Option<&Arc<str>>) {
        let theirs: Vec<_> =
            self.entries.keys().filter(|cache_key| cache_key.token.as_ref() == token).cloned().collect();
        theirs.iter().for_each(|cache_key| self.remove(cache_key));
    }

    fn remove(&mut self, cache_key: &CacheKey) {
        let Some((cache_key, entry)) = self.entries.remove_entry(cache_key) else { return };
        self.bytes -= cache_key.size() + entry.cached.reply.len();
        self.by_use.remove(&entry.used);
        if let Some(node) = entry.range {
            let cache_keys = self.ranges.value_mut(node);
            cache_keys.retain(|other| *other != cache_key);
            if cache_keys.is_empty() {
                self.ranges.remove(node);
            }
        }
        if let Some(cache_keys) = self.singles.get_mut(&entry.keys.key) {
            cache_keys.retain(|other| *other != cache_key);
            if cache_keys.is_empty() {
                self.singles.remove(&entry.keys.key);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(key: &'static str, end: &'static str) -> RangeRequest {
        RangeRequest { key: key.into(), range_end: end.into(), ..RangeRequest::default() }
    }

    fn keys(key: &'static str, end: &'static str) -> Keys {
        Keys { key: key.into(), end: end.into() }
    }

    fn add(cache: &mut Cache, request: &RangeRequest) {
        let now = cache.asked(Instant::now());
        cache.add(CacheKey::new(None, request), request, b"reply", now);
    }

    fn is_cached(cache: &mut Cache, request: &RangeRequest) -> bool {
        cache.find(&CacheKey::new(None, request), request.revision, Instant::now()).is_some()
    }

    #[test]
    fn a_write_removes_the_replies_that_it_touches() {
        let requests = [("a", ""), ("b", ""), ("a", "c"), ("b", "\0"), ("c", "d")].map(|(key, end)| request(key, end));
        for (write, cached) in [
            (keys("a", ""), [false, true, false, true, true]),
            (keys("b", ""), [true, false, false, false, true]),
            (keys("b", "\0"), [true, false, false, false, false]),
            (keys("a", "b"), [false, true, false, true, true]),
            (keys("x", ""), [true, true, true, false, true]),
        ] {
            let mut cache = Cache::default();
            requests.iter().for_each(|request| add(&mut cache, request));
            cache.invalidate(&write);
            let found = requests.each_ref().map(|request| is_cached(&mut cache, request));
            assert_eq!(found, cached, "{write:?}");
            assert_eq!(cache.count(), cached.iter().filter(|cached| **cached).count());
        }
    }

    #[test]
    fn a_write_removes_exactly_the_replies_that_overlap_it_among_many() {
        let random = &mut kvorum_base::random::Random::new(1);
        let mut draw = || {
            let key = vec![random.between(1, 40) as u8];
            let ends = [vec![], vec![0], vec![random.between(1, 40) as u8], vec![key[0] + 1]];
            (Keys::new(&key, &ends[random.below(4) as usize]), random.below(3) as i64)
        };

        let (mut cache, mut cached) = (Cache::default(), Vec::new());
        for _ in 0..300 {
            for (keys, limit) in [draw(), draw(), draw()] {
                let read = RangeRequest { key: keys.key, range_end: keys.end, limit, ..RangeRequest::default() };
                add(&mut cache, &read);
                cached.retain(|other| *other != read);
                cached.push(read);
            }
            let (write, _) = draw();
            cache.invalidate(&write);
            cached.retain(|read| !write.overlaps(&Keys::new(&read.key, &read.range_end)));
            assert_eq!(cache.count(), cached.len());
            assert!(cached.iter().all(|read| is_cached(&mut cache, read)));
        }
    }

    #[test]
    fn a_reply_that_a_write_overtook_is_not_cached() {
        let mut cache = Cache::default();
        let read = request("a", "");
        let asked = cache.asked(Instant::now());
        cache.invalidate(&keys("b", ""));
        cache.add(CacheKey::new(None, &read), &read, b"old", asked);
        assert!(is_cached(&mut cache, &read));
        let asked = cache.asked(Instant::now());
        cache.invalidate(&keys("a", ""));
        cache.add(CacheKey::new(None, &read), &read, b"old", asked);
        assert!(!is_cached(&mut cache, &read));
        // Too many writes to remember them all.
        let asked = cache.asked(Instant::now());
        (0..=CACHE_WRITES_REMEMBERED).for_each(|_| cache.invalidate(&keys("b", "")));
        cache.add(CacheKey::new(None, &read), &read, b"old", asked);
        assert!(!is_cached(&mut cache, &read));
    }

    #[test]
    fn a_negative_revision_is_the_current_one() {
        let mut cache = Cache::default();
        let read = RangeRequest { revision: -1, ..request("a", "") };
        for write in [keys("a", ""), Keys::ALL] {
            add(&mut cache, &read);
            cache.invalidate(&write);
            assert!(!is_cached(&mut cache, &read));
        }
    }

    #[test]
    fn large_writes_are_not_kept() {
        let mut cache = Cache::default();
        let request = Bytes::from(vec![1; 1 << 20]);
        cache.invalidate(&Keys::new(&request.slice(..1), &[]));
        cache.invalidate(&Keys::new(&request, &[]));
        assert!(request.is_unique() && cache.writes.iter().all(|(_, keys)| keys.key.len() <= 1));
    }

    #[test]
    fn a_long_key_is_in_memory_only_once() {
        let mut cache = Cache::default();
        add(&mut cache, &RangeRequest { key: vec![1; 1 << 20].into(), ..RangeRequest::default() });
        let (counted, entry) = cache.entries.iter().next().expect("the reply is cached");
        assert!(counted.request.as_ptr_range().contains(&entry.keys.key.as_ptr()));
    }

    #[test]
    fn callers_see_only_what_was_read_with_their_token() {
        let mut cache = Cache::default();
        let read = request("secret", "");
        let root: Arc<str> = "root".into();
        cache.add(CacheKey::new(Some(&root), &read), &read, b"reply", cache.asked(Instant::now()));
        assert!(!is_cached(&mut cache, &read));
        let found = cache.find(&CacheKey::new(Some(&root), &read), 0, Instant::now());
        assert_eq!(found.expect("cached").reply, "reply");
        cache.forget_token(Some(&root));
        assert_eq!(cache.count(), 0);
    }

    #[test]
    fn the_age_of_a_reply_is_limited_however_often_it_is_used() {
        for revision in [0, 5] {
            let mut cache = Cache::default();
            let read = RangeRequest { revision, ..request("a", "") };
            let cache_key = CacheKey::new(None, &read);
            let sent = Instant::now();
            cache.add(cache_key.clone(), &read, b"reply", cache.asked(sent));
            let ages = [CACHE_AGE_MAX / 2, CACHE_AGE_MAX, CACHE_AGE_MAX + std::time::Duration::from_nanos(1)];
            assert_eq!(ages.map(|age| cache.find(&cache_key, revision, sent + age).is_some()), [true, true, false]);
            assert_eq!((cache.count(), cache.bytes), (0, 0));
        }
    }

    #[test]
    fn the_least_recently_used_replies_and_those_of_compacted_revisions_are_dropped() {
        let mut cache = Cache::default();
        let numbered = |number: usize| RangeRequest { key: number.to_string().into(), ..RangeRequest::default() };
        (0..CACHE_ENTRIES_MAX).for_each(|number| add(&mut cache, &numbered(number)));
        assert!(is_cached(&mut cache, &numbered(0)));
        add(&mut cache, &numbered(CACHE_ENTRIES_MAX));
        assert!(is_cached(&mut cache, &numbered(0)) && !is_cached(&mut cache, &numbered(1)));
        assert_eq!((cache.count(), cache.by_use.len()), (CACHE_ENTRIES_MAX, CACHE_ENTRIES_MAX));
        let old = RangeRequest { revision: 5, ..request("a", "") };
        add(&mut cache, &old);
        cache.invalidate(&keys("a", ""));
        assert!(is_cached(&mut cache, &old), "a past revision does not change");
        cache.compact(6);
        assert!(!is_cached(&mut cache, &old));
    }

    #[test]
    fn replies_are_limited_in_size() {
        let mut cache = Cache::default();
        for (number, bytes) in (1..=17).map(|number| (number, 4 << 20)).chain([(18, (4 << 20) + 1)]) {
            let read = RangeRequest { key: vec![number].into(), ..RangeRequest::default() };
            let cache_key = CacheKey::new(None, &read);
            cache.add(cache_key.clone(), &read, &vec![0; bytes - cache_key.size()], cache.asked(Instant::now()));
            assert_eq!(
                (cache.count(), cache.entries.contains_key(&cache_key)),
                (usize::from(number.min(16)), number < 18)
            );
        }
    }
}
