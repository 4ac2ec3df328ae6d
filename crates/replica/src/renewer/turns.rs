//! The order in which leases are asked for: streams take turns, so that a burst on one delays no other.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::StreamId;

#[derive(Default)]
pub(super) struct Turns {
    /// The streams that have leases, the next one first.
    streams: VecDeque<StreamId>,
    /// The leases of each, in order of arrival.
    leases: BTreeMap<StreamId, VecDeque<i64>>,
    /// A lease is in the queue of a stream only once.
    queued: BTreeSet<(StreamId, i64)>,
}

impl Turns {
    pub(super) fn is_empty(&self) -> bool {
        self.streams.is_empty()
    }

    pub(super) fn push(&mut self, stream: StreamId, id: i64) {
        if !self.queued.insert((stream, id)) {
            return;
        }
        let leases = self.leases.entry(stream).or_default();
        if leases.is_empty() {
            self.streams.push_back(stream);
        }
        leases.push_back(id);
    }

    pub(super) fn pop(&mut self) -> Option<i64> {
        let stream = self.streams.pop_front()?;
        let leases = self.leases.get_mut(&stream).expect("a stream with a turn has leases");
        let id = leases.pop_front().expect("an empty queue is removed");
        self.queued.remove(&(stream, id));
        if leases.is_empty() {
            self.leases.remove(&stream);
        } else {
            self.streams.push_back(stream);
        }
        Some(id)
    }

    pub(super) fn retain(&mut self, is_kept: impl Fn(StreamId, i64) -> bool) {
        self.queued.retain(|(stream, id)| is_kept(*stream, *id));
        self.leases.retain(|stream, leases| {
            leases.retain(|id| is_kept(*stream, *id));
            !leases.is_empty()
        });
        self.streams.retain(|stream| self.leases.contains_key(stream));
    }
}
