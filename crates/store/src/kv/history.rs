//! Reads past events from a revision on, for watchers that fell behind.

use std::ops::ControlFlow;
use std::sync::Arc;

use super::change_counts::Census;
use super::records::{Stored, visit_records};
use crate::error::HistoryError;
use crate::event::{Event, EventBatch, EventKind, Events, Previous, key_of};
use crate::keyspace::key_value::KeyValueParts;
use crate::revision::{KvBytes, Revision};
use crate::shared::{Pin, SharedStore};
use crate::watch::Interest;

/// Records read in one backend transaction.
const STEP_RECORDS: usize = 1000;

/// One call of `history` returns no further revision once its events have reached this size. A watch stream queues
/// about as much, so what a larger read returns would often be read again.
const HISTORY_BYTES_MAX: usize = 1 << 20;

/// What each event counts towards that size besides its record, because small records also take time and memory.
const EVENT_COST_BYTES: usize = 1024;

/// The memory of an event besides its record.
const EVENT_MEMORY_BYTES: usize = 96;

/// The events of consecutive, complete revisions. The events come without the previous values of their keys, because
/// few watchers want those.
#[derive(Clone, Debug, Default)]
pub struct PastEvents {
    pub batches: Vec<EventBatch>,
    /// The first revision that `batches` does not cover; the current revision plus one if everything was read.
    pub next: i64,
    /// The number of events of the last batch, if they are left out for their size; otherwise 0.
    /// [`crate::Reader::events_of`] reads them in slices.
    pub left_out_events: usize,
}

/// How much one read of history returns.
#[derive(Clone, Copy, Debug)]
pub struct HistoryLimits {
    pub revisions: usize,
    /// If the events of one revision take more memory than this, they are only counted, and the read ends with them.
    pub revision_bytes: usize,
}

impl HistoryLimits {
    pub const NONE: Self = Self { revisions: usize::MAX, revision_bytes: usize::MAX };
}

pub(crate) fn history(
    shared: &SharedStore,
    pin: Option<&Pin>,
    interest: &Interest,
    from: i64,
    limits: HistoryLimits,
    is_wanted: &dyn Fn() -> bool,
) -> Result<PastEvents, HistoryError> {
    let current = shared.revision();
    check_not_compacted(shared, pin, from)?;

    let mut history = PastEvents { next: from.max(1), ..PastEvents::default() };
    let mut census = Census::beginning_at(history.next);
    let mut bytes = 0;
    let mut revision_bytes = 0;
    let mut full = false;
    let mut is_abandoned = false;
    let mut position = Some(Revision::new(history.next, 0));
    while let Some(start) = position {
        position = visit_records(shared, start, current, STEP_RECORDS, &mut |revision, tombstone, stored| {
            is_abandoned = !is_wanted();
            if is_abandoned {
                return ControlFlow::Break(());
            }

            census.record(revision, tombstone, stored.bytes());
            if stored.bytes().is_empty() && !tombstone {
                // The empty record that raises the revision after a restore is not an event.
                return ControlFlow::Continue(());
            }

            let is_new_revision = history.batches.last().is_none_or(|batch| batch.revision != revision.main);
            let has_enough = history.batches.len() >= limits.revisions || bytes >= HISTORY_BYTES_MAX;
            if is_new_revision && (has_enough || history.left_out_events > 0) {
                full = true;
                history.next = revision.main;
                return ControlFlow::Break(());
            }

            bytes += EVENT_COST_BYTES + stored.bytes().len();
            if is_new_revision {
                revision_bytes = 0;
                history.batches.push(EventBatch { revision: revision.main, events: Events::new(), omitted: None });
            }
            if is_in(interest, tombstone, &stored) {
                let batch = history.batches.last_mut().expect("the revision has a batch");
                revision_bytes += EVENT_MEMORY_BYTES + stored.bytes().len();
                if revision_bytes <= limits.revision_bytes {
                    batch.events.push(event(revision, tombstone, &stored));
                } else {
                    history.left_out_events += std::mem::take(&mut batch.events).len() + 1;
                }
            }
            ControlFlow::Continue(())
        })?;
    }
    if is_abandoned {
        return Ok(PastEvents { next: from, ..PastEvents::default() });
    }

    let left_out = history.batches.pop_if(|_| history.left_out_events > 0);
    history.batches.retain(|batch| !batch.events.is_empty());
    history.batches.extend(left_out);
    if !full {
        history.next = current + 1;
    }
    census.compare(shared.index.read().changes(), history.next);

    // Check again: a compaction that ran during the read may have removed some of the requested revisions.
    check_not_compacted(shared, pin, from)?;
    census.check(&*shared.backend)?;
    Ok(history)
}

/// See [`crate::Reader::events_of`].
pub(crate) fn events_of(
    shared: &SharedStore,
    interest: &Interest,
    from: Revision,
    events_max: usize,
    bytes_max: usize,
) -> Result<Vec<Event>, HistoryError> {
    let mut events = Vec::new();
    let mut bytes = 0;
    let mut step_records = events_max.min(STEP_RECORDS);
    let mut position = Some(from);
    while let Some(start) = position {
        position = visit_records(shared, start, from.main, step_records, &mut |revision, tombstone, stored| {
            if is_in(interest, tombstone, &stored) {
                bytes += stored.bytes().len();
                events.push(event(revision, tombstone, &stored));
            }
            if events.len() < events_max && bytes < bytes_max {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        })?;
        step_records = STEP_RECORDS;
    }
    Ok(events)
}

fn is_in(interest: &Interest, tombstone: bool, stored: &Stored<'_>) -> bool {
    interest.includes(if tombstone { EventKind::Delete } else { EventKind::Put }, key_of(stored.bytes()))
}

pub(crate) fn check_not_compacted(shared: &SharedStore, pin: Option<&Pin>, from: i64) -> Result<(), HistoryError> {
    if from < shared.compact_revision_for(pin) {
        shared.check_index()?;
        Err(HistoryError::Compacted(shared.compact_revision_for(None)))
    } else {
        Ok(())
    }
}

fn event(revision: Revision, tombstone: bool, stored: &Stored<'_>) -> Event {
    if tombstone {
        let kv = delete_event_kv(stored.bytes(), revision);
        return Event { kind: EventKind::Delete, revision, kv, created: false, previous: Previous::None };
    }
    let kv = stored.to_kv();
    let created = KeyValueParts::parse(&kv).is_some_and(|parts| parts.create_revision == parts.mod_revision);
    Event { kind: EventKind::Put, revision, kv, created, previous: Previous::None }
}

/// The `KeyValue` of a delete event. The stored tombstone contains only the key; the event also has the revision.
fn delete_event_kv(stored: &[u8], revision: Revision) -> KvBytes {
    let mut out = Vec::with_capacity(stored.len() + 11);
    let parts = KeyValueParts { key: key_of(stored), mod_revision: revision.main, ..KeyValueParts::default() };
    parts.encode(&mut out);
    Arc::from(out)
}
