//! The state that the task of a cache shares with its readers, and the updates that subscribers get. The task never
//! waits for readers or subscribers.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use bytes::Bytes;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use super::view::View;
use crate::error::{Error, Result};
use crate::response::{Event, EventExt, KeyValue};

/// How many bytes of events a cache keeps for all its subscribers together. The newest update is kept whatever its
/// size.
pub const BACKLOG_BYTES_MAX: usize = 4 * 1024 * 1024;

/// An update for a subscriber of a cache.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Update {
    /// All keys. Replace whatever you derived from earlier updates: the changes in between are not reported.
    Reset {
        /// The keys. Later updates begin after its revision.
        view: View,
        /// Why the subscriber gets all keys instead of single changes.
        reason: ResetReason,
    },
    /// The next events in order. All events of one revision are in the same update.
    Changed {
        /// The events, at least one.
        events: Arc<[Event]>,
        /// The revision of the last event.
        revision: i64,
    },
}

/// Why a subscriber gets [`Update::Reset`]. If several reasons apply, the subscriber gets the last of them in this
/// list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ResetReason {
    /// The subscriber fell more than [`BACKLOG_BYTES_MAX`] behind the cache.
    Lagged,
    /// The cache fell behind a compaction.
    Compacted,
    /// The cluster was restored from a snapshot, or replaced. The revision may be lower than before.
    HistoryChanged,
    /// This is the first update.
    Subscribed,
}

/// What the task of a cache shares with the cache's readers.
pub struct SharedCache {
    pub state: watch::Sender<CacheState>,
    /// How often a consistent view was requested.
    pub requests: AtomicU64,
    pub requested: Notify,
}

pub struct CacheState {
    /// The keys, or why the cache has ended.
    pub view: Result<View>,
    /// The view has all writes that were acknowledged before this time.
    pub confirmed_at: Instant,
    /// The view has all writes that were acknowledged before the request with this number was counted in
    /// [`SharedCache::requests`].
    pub confirmed_requests: u64,
    /// The latest failure since `confirmed_at`.
    pub error: Option<Error>,
    pub backlog: Backlog,
}

/// The latest updates, kept for subscribers that have not read them, and numbered in order. A reload of all keys takes
/// a number too.
#[derive(Default)]
pub struct Backlog {
    updates: VecDeque<Arc<[Event]>>,
    bytes: usize,
    next_number: u64,
    /// The first update number after the last reload that a compaction caused. A subscriber before it gets a reset.
    compacted_until: u64,
    /// The first update number after the last reload that a changed history caused.
    history_changed_until: u64,
    /// Counts the subscribers, since every [`Cursor`] holds a clone. Without subscribers, no updates are kept.
    cursors: Arc<()>,
}

/// The position of a subscriber.
pub struct Cursor {
    next_number: u64,
    /// The revision of the view that the subscriber got with its last reset. Events up to this revision are skipped: a
    /// comparison can move a view past events that cancel each other out, before these events arrive.
    reset_revision: i64,
    _counted: Arc<()>,
}

impl Backlog {
    pub fn push(&mut self, events: Vec<Event>) {
        self.next_number += 1;
        if Arc::strong_count(&self.cursors) == 1 {
            return self.clear();
        }
        let events: Arc<[Event]> = events.into_iter().map(detached).collect();
        self.bytes += bytes(&events);
        while self.bytes > BACKLOG_BYTES_MAX
            && let Some(oldest) = self.updates.pop_front()
        {
            self.bytes -= bytes(&oldest);
        }
        self.updates.push_back(events);
    }

    /// Records that the keys were loaded again.
    pub fn reset(&mut self, reason: ResetReason) {
        self.clear();
        self.next_number += 1;
        match reason {
            ResetReason::HistoryChanged => self.history_changed_until = self.next_number,
            _ => self.compacted_until = self.next_number,
        }
    }

    pub fn clear(&mut self) {
        self.updates = VecDeque::new();
        self.bytes = 0;
    }

    /// The next update for a subscriber, if there is one. A new subscriber has no cursor.
    pub fn next(&self, cursor: &mut Option<Cursor>, view: &View) -> Option<Update> {
        let first_number = self.next_number - self.updates.len() as u64;
        let reason = match cursor {
            None => ResetReason::Subscribed,
            Some(cursor) if cursor.next_number < self.history_changed_until => ResetReason::HistoryChanged,
            Some(cursor) if cursor.next_number < self.compacted_until => ResetReason::Compacted,
            Some(cursor) if cursor.next_number < first_number => ResetReason::Lagged,
            Some(cursor) => loop {
                let all = self.updates.get(usize::try_from(cursor.next_number - first_number).ok()?)?;
                cursor.next_number += 1;
                let known = all.partition_point(|event| event.revision() <= cursor.reset_revision);
                if let Some(last) = all[known..].last() {
                    let events = if known == 0 { Arc::clone(all) } else { all[known..].into() };
                    return Some(Update::Changed { events, revision: last.revision() });
                }
            },
        };
        let _counted = Arc::clone(&self.cursors);
        *cursor = Some(Cursor { next_number: self.next_number, reset_revision: view.revision, _counted });
        Some(Update::Reset { view: view.clone(), reason })
    }
}

/// Copies an event's key and value into buffers of their own. As slices, they would keep the whole answer in memory.
fn detached(event: Event) -> Event {
    let copy = |kv: KeyValue| KeyValue {
        key: Bytes::copy_from_slice(&kv.key),
        value: Bytes::copy_from_slice(&kv.value),
        ..kv
    };
    Event { kv: event.kv.map(copy), ..event }
}

fn bytes(events: &[Event]) -> usize {
    events.iter().map(|event| size_of::<Event>() + event.key().len() + event.value().len()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(revision: i64) -> Event {
        Event { kv: Some(KeyValue { mod_revision: revision, ..KeyValue::default() }), ..Event::default() }
    }

    #[test]
    fn a_subscriber_gets_no_event_that_its_view_is_ahead_of() {
        let view = View { prefix: Bytes::new(), tree: Arc::default(), revision: 5 };
        let mut backlog = Backlog::default();
        let mut cursor = None;
        backlog.push(vec![event(2)]);
        assert_eq!(backlog.bytes, 0, "nothing is kept without subscribers");
        assert!(matches!(backlog.next(&mut cursor, &view), Some(Update::Reset { .. })));
        backlog.push(vec![event(3)]);
        backlog.push(vec![event(5), event(6)]);
        let next = backlog.next(&mut cursor, &view);
        assert!(matches!(&next, Some(Update::Changed { events, revision: 6 }) if events.len() == 1), "{next:?}");
        assert!(backlog.next(&mut cursor, &view).is_none());
    }
}
