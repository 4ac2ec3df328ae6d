//! Reads past events from a revision on, for watchers that fell behind.

use std::ops::ControlFlow;
use std::sync::Arc;

use super::change_counts::Census;
use super::records::{Stored, visit_records};
use crate::error::HistoryError;
use crate::event::{Event, EventBatch, EventKind, Previous, key_of};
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

/// The events of consecutive, complete revisions. The events come without the previous values of their keys, because
/// few watchers want those.
#[derive(Clone, Debug, Default)]
pub struct PastEvents {
    pub batches: Vec<EventBatch>,
    /// The first revision that `batches` does not cover; the current revision plus one if everything was read.
    pub next: i64,
}

pub(crate) fn history(
    shared: &SharedStore,
    pin: Option<&Pin>,
    interest: &Interest,
    from: i64,
    limit_revisions: usize,
    is_wanted: &dyn Fn() -> bool,
) -> Result<PastEvents, HistoryError> {
    let current = shared.revision();
    check_not_compacted(shared, pin, from)?;

    let mut history = PastEvents { batches: Vec::new(), next: from.max(1) };
    let mut census = Census::beginning_at(history.next);
    let mut bytes = 0;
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
                // The empty record that `snapshot restore --bump-revision` writes is not an event.
                return ControlFlow::Continue(());
            }

            let is_new_revision = history.batches.last().is_none_or(|batch| batch.revision != revision.main);
            if is_new_revision && (history.batches.len() >= limit_revisions || bytes >= HISTORY_BYTES_MAX) {
                full = true;
                history.next = revision.main;
                return ControlFlow::Break(());
            }

            bytes += EVENT_COST_BYTES + stored.bytes().len();
            if is_new_revision {
                history.batches.push(EventBatch { revision: revision.main, events: Vec::new(), omitted: None });
            }
            let kind = if tombstone { EventKind::Delete } else { EventKind::Put };
            if interest.includes(kind, key_of(stored.bytes())) {
                let batch = history.batches.last_mut().expect("the revision has a batch");
                batch.events.push(event(revision, tombstone, &stored));
            }
            ControlFlow::Continue(())
        })?;
    }
    if is_abandoned {
        return Ok(PastEvents { batches: Vec::new(), next: from });
    }

    history.batches.retain(|batch| !batch.events.is_empty());
    if !full {
        history.next = current + 1;
    }
    census.compare(shared.index.read().changes(), history.next);

    // Check again: a compaction that ran during the read may have removed some of the requested revisions.
    check_not_compacted(shared, pin, from)?;
    census.check(&*shared.backend)?;
    Ok(history)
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
