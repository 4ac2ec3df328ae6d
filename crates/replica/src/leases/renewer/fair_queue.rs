//! A fair queue of leases to renew. Client streams are served round-robin, so a burst on one stream delays no other
//! stream.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use kvorum_api::LeaseId;

use super::StreamId;

/// A round-robin queue of lease ids, with one FIFO queue for each client stream.
#[derive(Default)]
pub(super) struct FairQueue {
    /// The streams with queued leases, keyed by their turn. The lowest turn is served next.
    order: BTreeMap<u64, StreamId>,
    queues: BTreeMap<StreamId, StreamRenewals>,
}

#[derive(Default)]
struct StreamRenewals {
    /// This stream's key in `FairQueue::order`.
    turn: u64,
    /// The stream's queued lease ids in order of arrival, without duplicates.
    leases: VecDeque<LeaseId>,
    /// The ids in `leases`, as a set for finding duplicates.
    queued: BTreeSet<LeaseId>,
}

impl FairQueue {
    pub(super) fn is_empty(&self) -> bool {
        self.order.is_empty()
    }

    pub(super) fn push(&mut self, stream: StreamId, id: LeaseId) {
        let queue = self.queues.entry(stream).or_default();
        if queue.leases.is_empty() {
            queue.turn = take_last_turn(&mut self.order, stream);
        }
        if queue.queued.insert(id) {
            queue.leases.push_back(id);
        }
    }

    pub(super) fn pop(&mut self) -> Option<LeaseId> {
        assert_eq!(self.order.len(), self.queues.len(), "each stream with a queue has one turn");
        let (_, stream) = self.order.pop_first()?;
        let queue = self.queues.get_mut(&stream).expect("a stream with a turn has a queue");
        let id = queue.leases.pop_front().expect("an empty queue is removed");
        queue.queued.remove(&id);
        assert_eq!(queue.leases.len(), queue.queued.len(), "a stream queues each lease once");
        if queue.leases.is_empty() {
            self.queues.remove(&stream);
        } else {
            queue.turn = take_last_turn(&mut self.order, stream);
        }
        Some(id)
    }

    /// Removes a stream, and returns the lease ids that it had queued.
    pub(super) fn remove(&mut self, stream: StreamId) -> VecDeque<LeaseId> {
        let Some(queue) = self.queues.remove(&stream) else { return VecDeque::new() };
        let owner = self.order.remove(&queue.turn);
        assert_eq!(owner, Some(stream), "a stream knows its own turn");
        queue.leases
    }

    pub(super) fn retain(&mut self, is_kept: impl Fn(&LeaseId) -> bool) {
        self.queues.retain(|_, queue| {
            queue.leases.retain(&is_kept);
            queue.queued.retain(&is_kept);
            !queue.leases.is_empty()
        });
        self.order.retain(|_, stream| self.queues.contains_key(stream));
    }
}

/// Puts a stream behind all others, and returns the number of its turn.
fn take_last_turn(order: &mut BTreeMap<u64, StreamId>, stream: StreamId) -> u64 {
    let turn = order.last_key_value().map_or(0, |(last, _)| last + 1);
    order.insert(turn, stream);
    turn
}
