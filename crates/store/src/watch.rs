//! The registry of watchers: finds the watchers of a change, by key and by range. Each connection thread has its own
//! registries.
//!
//! Finding the watchers of a batch of events takes time that depends on the number of watchers found and the logarithm
//! of the number of ranges, never on the number of all watchers. The registry uses no clock, sends nothing, and keeps
//! no events. Callers identify their watchers by [`Watch::watcher`].

mod interest;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;

use kvorum_base::intervals::{Intervals, NodeIndex};

use crate::event::{Event, EventBatch, EventKind, OmittedDeletions};
pub use interest::Interest;

/// The end of a watched range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WatchEnd {
    /// Only the key itself is watched.
    Single,
    /// The range ends before this key, which must be greater than the start key.
    Before(Arc<[u8]>),
    /// All keys from the start on (`range_end` is one zero byte on the wire).
    Unbounded,
}

/// Kinds of events that a watcher does not receive.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WatchFilters {
    pub no_put: bool,
    pub no_delete: bool,
}

impl WatchFilters {
    pub fn passes(self, kind: EventKind) -> bool {
        match kind {
            EventKind::Put => !self.no_put,
            EventKind::Delete => !self.no_delete,
        }
    }
}

/// What one watcher watches.
#[derive(Clone, Debug)]
pub struct Watch {
    /// The caller's id of the watcher; the registry only returns it.
    pub watcher: u32,
    pub key: Arc<[u8]>,
    pub end: WatchEnd,
    pub filters: WatchFilters,
    /// The watcher does not receive batches below this revision.
    pub minimum_revision: i64,
    /// Whether the watcher receives the value before each change.
    pub wants_previous: bool,
}

impl Watch {
    /// Whether the watcher receives this event.
    pub fn receives(&self, event: &Event) -> bool {
        let key = event.key();
        let is_watched = match &self.end {
            WatchEnd::Single => *self.key == *key,
            WatchEnd::Before(end) => *self.key <= *key && *key < **end,
            WatchEnd::Unbounded => *self.key <= *key,
        };
        is_watched && self.filters.passes(event.kind) && event.revision.main >= self.minimum_revision
    }

    /// Whether the watcher may watch one of the keys that `revision` has deleted in bulk, without creating events. Only
    /// the lowest and the highest of those keys are known, so true can be a false alarm. Such a watcher must read that
    /// revision from history.
    pub fn needs(&self, revision: i64, omitted: &OmittedDeletions) -> bool {
        let ends_after_lowest = match &self.end {
            WatchEnd::Single => *self.key >= *omitted.lowest_key,
            WatchEnd::Before(end) => **end > *omitted.lowest_key,
            WatchEnd::Unbounded => true,
        };
        ends_after_lowest
            && *self.key <= *omitted.highest_key
            && revision >= self.minimum_revision
            && !self.filters.no_delete
    }
}

/// The position of a watcher in a [`Registry`]; valid until the watcher is removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct WatchSlot(u32);

/// One event to send to one watcher. Deliveries sort in sending order: by watcher, then by batch and event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Delivery {
    pub watcher: u32,
    /// The number that the caller gave the batch in [`Registry::matches_within`].
    pub batch: u32,
    /// The index of the event in `EventBatch::events`.
    pub event: u32,
}

/// The events to send after one or several batches were matched. Reused between batches, so that matching allocates
/// nothing.
#[derive(Debug, Default)]
pub struct Deliveries {
    entries: Vec<Delivery>,
    needs_sort: bool,
}

impl Deliveries {
    pub fn clear(&mut self) {
        self.entries.clear();
        self.needs_sort = false;
    }

    /// Number of (watcher, event) pairs.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// The deliveries grouped by watcher, each group in the order of its events.
    pub fn by_watcher(&mut self) -> impl Iterator<Item = &[Delivery]> {
        if self.needs_sort {
            self.entries.sort_unstable();
            self.needs_sort = false;
        }
        self.entries.chunk_by(|left, right| left.watcher == right.watcher)
    }

    /// Every delivery, in no particular order.
    pub fn iter(&self) -> impl Iterator<Item = &Delivery> {
        self.entries.iter()
    }
}

/// One watcher in the registry. Watchers of the same key, or of the same range, are linked into a ring through their
/// slots, so that adding or removing one takes the same time however many share the key.
#[derive(Debug)]
struct Slot {
    watch: Watch,
    next: u32,
    previous: u32,
    range: Option<NodeIndex>,
}

/// A set of watchers, indexed by the keys and ranges that they watch.
#[derive(Debug, Default)]
pub struct Registry {
    slots: Vec<Option<Slot>>,
    /// The indexes of empty slots. An index is stale if its slot was reused or `pop` removed it; `vacant_slot` skips
    /// stale indexes.
    free: Vec<u32>,
    count: usize,
    // For each watched single key, the first slot in the circular list of its watchers. Never iterate: the order of a
    // `HashMap` must not affect results.
    keys: HashMap<Arc<[u8]>, u32>,
    ranges: Intervals<Arc<[u8]>, u32>,
    previous_watchers: usize,
    interest: Interest,
}

impl Registry {
    pub fn new() -> Self {
        Self::default()
    }

    pub fn len(&self) -> usize {
        self.count
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Whether any watcher receives previous values.
    pub fn wants_previous(&self) -> bool {
        self.previous_watchers > 0
    }

    /// Includes the events of every watcher that was ever inserted.
    pub fn interest(&self) -> &Interest {
        &self.interest
    }

    pub fn insert(&mut self, watch: Watch) -> WatchSlot {
        let index = self.vacant_slot();
        self.count += 1;
        self.previous_watchers += usize::from(watch.wants_previous);
        self.interest.widen(&Interest::of(&watch));

        let key = Arc::clone(&watch.key);
        let (range, head) = match &watch.end {
            WatchEnd::Single => (None, self.keys.get(&watch.key[..]).copied()),
            WatchEnd::Before(end) => {
                let (node, head) = self.ranges.find_or_insert(&watch.key, Some(end), index);
                (Some(node), head.copied())
            }
            WatchEnd::Unbounded => {
                let (node, head) = self.ranges.find_or_insert(&watch.key, None, index);
                (Some(node), head.copied())
            }
        };

        let (next, previous) = match head {
            Some(head) => (head, self.slot(head).previous),
            None => (index, index),
        };
        self.slots[index as usize] = Some(Slot { watch, next, previous, range });
        if head.is_some() {
            self.slot_mut(previous).next = index;
            self.slot_mut(next).previous = index;
        } else if range.is_none() {
            self.keys.insert(key, index);
        }

        WatchSlot(index)
    }

    /// Removes a watcher. The slot must come from `insert` and must not have been removed since.
    pub fn remove(&mut self, slot: WatchSlot) -> Watch {
        let index = slot.0;
        let removed = self.slots[index as usize].take().expect("a slot is removed once");
        self.free.push(index);
        self.count -= 1;
        self.previous_watchers -= usize::from(removed.watch.wants_previous);

        if removed.next == index {
            match removed.range {
                Some(node) => self.ranges.remove(node),
                None => {
                    self.keys.remove(&removed.watch.key[..]);
                }
            }
            return removed.watch;
        }

        self.slot_mut(removed.previous).next = removed.next;
        self.slot_mut(removed.next).previous = removed.previous;
        let head = match removed.range {
            Some(node) => self.ranges.value_mut(node),
            None => self.keys.get_mut(&removed.watch.key[..]).expect("a watched key has a ring"),
        };
        if *head == index {
            *head = removed.next;
        }
        removed.watch
    }

    /// Removes and returns an arbitrary watcher, so that a caller can move all watchers elsewhere step by step.
    pub fn pop(&mut self) -> Option<Watch> {
        if self.is_empty() {
            *self = Self::default();
            return None;
        }
        while self.slots.last().is_some_and(Option::is_none) {
            self.slots.pop();
        }
        let last = u32::try_from(self.slots.len() - 1).expect("slots are numbered by u32");
        Some(self.remove(WatchSlot(last)))
    }

    /// All watchers, in the order of the slots.
    pub fn watches(&self) -> impl Iterator<Item = &Watch> {
        self.slots.iter().flatten().map(|slot| &slot.watch)
    }

    /// Adds to `deliveries` every event of the batch for every watcher that receives it. `batch_number` identifies the
    /// batch in the deliveries; it must increase from call to call until `deliveries` is cleared.
    ///
    /// Adds nothing and returns false if the batch has more than `count_max` deliveries before its last event.
    pub fn matches_within(
        &self,
        batch: &EventBatch,
        batch_number: u32,
        count_max: usize,
        deliveries: &mut Deliveries,
    ) -> bool {
        let before = deliveries.len();
        for event in 0..batch.events.len() {
            if deliveries.len() - before > count_max {
                deliveries.entries.truncate(before);
                return false;
            }
            self.matches_part(batch, batch_number, event..event + 1, deliveries);
        }
        true
    }

    /// Like [`Self::matches_within`], but without a limit, and for only the events whose indexes are in `part`.
    pub fn matches_part(&self, batch: &EventBatch, batch_number: u32, part: Range<usize>, deliveries: &mut Deliveries) {
        deliveries.needs_sort |= !deliveries.is_empty() || part.len() > 1;
        for (position, event) in part.clone().zip(&batch.events[part]) {
            let position = u32::try_from(position).expect("a transaction has fewer than 2^32 events");
            let key = event.key();
            if let Some(&head) = self.keys.get(key) {
                self.match_ring(head, batch, event, (batch_number, position), &mut deliveries.entries);
            }
            self.ranges.stab(key, |&head| {
                self.match_ring(head, batch, event, (batch_number, position), &mut deliveries.entries);
            });
        }
    }

    fn match_ring(&self, head: u32, batch: &EventBatch, event: &Event, place: (u32, u32), out: &mut Vec<Delivery>) {
        let mut index = head;
        loop {
            let slot = self.slot(index);
            if batch.revision >= slot.watch.minimum_revision && slot.watch.filters.passes(event.kind) {
                out.push(Delivery { watcher: slot.watch.watcher, batch: place.0, event: place.1 });
            }
            index = slot.next;
            if index == head {
                return;
            }
        }
    }

    fn vacant_slot(&mut self) -> u32 {
        while let Some(index) = self.free.pop() {
            if self.slots.get(index as usize).is_some_and(Option::is_none) {
                return index;
            }
        }
        self.slots.push(None);
        u32::try_from(self.slots.len() - 1).expect("a thread has fewer than 2^32 watchers")
    }

    fn slot(&self, index: u32) -> &Slot {
        self.slots[index as usize].as_ref().expect("a ring joins occupied slots")
    }

    fn slot_mut(&mut self, index: u32) -> &mut Slot {
        self.slots[index as usize].as_mut().expect("a ring joins occupied slots")
    }
}
