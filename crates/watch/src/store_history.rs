//! Implements `HistorySource` with a reader of the store.

use std::rc::Rc;
use std::sync::Arc;

use kvorum_store::event::key_of;
use kvorum_store::watch::Interest;
use kvorum_store::{Event, HistoryError, HistoryLimits, KvBytes, PastEvents, Previous, READ_IDLE_TIMEOUT, Reader};

use super::history::{
    HistoryFailure, HistoryFuture, HistorySource, HistoryWindow, PreviousRequest, SliceRequest, needs_lookup,
};

/// One read of previous values ends once they have reached this size.
const PREVIOUS_BYTES_MAX: usize = 4 << 20;

/// A revision whose events take more memory than this is read in slices. One put of the default size limit is below it.
const REVISION_BYTES_MAX: usize = 2 << 20;

/// A slice ends once its events, with their previous values, have reached this size.
const SLICE_BYTES: usize = 256 * 1024;

/// Reads the store's history on a pool of blocking threads, so that the connection thread does not wait for the
/// backend.
#[derive(Clone)]
pub struct StoreHistory(pub Reader);

impl HistorySource for StoreHistory {
    fn history(&self, interest: Interest, from: i64, revisions_max: usize) -> HistoryFuture<HistoryWindow> {
        let reader = self.0.clone();
        let compact_revision = reader.compact_revision();
        read(move |is_wanted| {
            let limits = HistoryLimits { revisions: revisions_max, revision_bytes: REVISION_BYTES_MAX };
            let PastEvents { batches, next, left_out_events } =
                reader.history_of(&interest, from, limits, is_wanted).map_err(failure)?;
            Ok(HistoryWindow { interest, batches, next, compact_revision, left_out_events })
        })
    }

    fn previous_values(&self, requests: Vec<PreviousRequest>) -> HistoryFuture<Vec<Option<KvBytes>>> {
        let reader = self.0.clone();
        read(move |_| {
            let (mut values, mut bytes) = (Vec::new(), 0);
            for request in &requests {
                let value = previous_value(&reader, request)?;
                bytes += value.as_ref().map_or(0, |value| value.len());
                values.push(value);
                if bytes >= PREVIOUS_BYTES_MAX {
                    break;
                }
            }
            Ok(values)
        })
    }

    fn slice(&self, request: SliceRequest) -> HistoryFuture<Vec<Event>> {
        let reader = self.0.clone();
        let SliceRequest { interest, with_previous, from, events_max } = request;
        read(move |_| {
            let (mut events, mut bytes) = (Vec::new(), 0);
            for mut event in reader.events_of(&interest, from, events_max, SLICE_BYTES).map_err(failure)? {
                if needs_lookup(&event)
                    && with_previous.includes(event.kind, event.key())
                    && let Some(value) = previous_value(&reader, &PreviousRequest::of(&event))?
                {
                    bytes += value.len();
                    event.previous = Previous::Known(value);
                }
                bytes += event.kv.len();
                events.push(event);
                if bytes >= SLICE_BYTES {
                    break;
                }
            }
            Ok(events)
        })
    }

    fn keeping(&self, revision: i64) -> Rc<dyn HistorySource> {
        // The events at the compact revision have no previous values, and a pin on those would have no effect.
        let has_previous = self.0.check_history(revision - 1).is_ok();
        Rc::new(Self(self.0.pinned(revision - i64::from(has_previous), READ_IDLE_TIMEOUT)))
    }

    fn record_progress(&self) {
        self.0.record_progress();
    }

    fn gap_end(&self, revision: i64) -> Option<i64> {
        self.0.gaps().end_of(revision).map(|end| end.max(self.0.compact_revision()))
    }
}

fn previous_value(reader: &Reader, request: &PreviousRequest) -> Result<Option<KvBytes>, HistoryFailure> {
    let value = reader.value_before(key_of(&request.kv), request.revision);
    // Fail if the event itself was compacted since it was read. Otherwise the key would seem to have had no value.
    reader.check_history(request.revision).map_err(failure)?;
    value.map_err(|error| HistoryFailure::Backend(error.to_string()))
}

fn failure(error: HistoryError) -> HistoryFailure {
    match error {
        HistoryError::Compacted(revision) => HistoryFailure::Compacted(revision),
        HistoryError::Backend(error) => HistoryFailure::Backend(error.to_string()),
    }
}

/// Runs `work` on a blocking thread. Its argument tells it whether the returned future still exists.
fn read<T: Send + 'static>(
    work: impl FnOnce(&dyn Fn() -> bool) -> Result<T, HistoryFailure> + Send + 'static,
) -> HistoryFuture<T> {
    let waiter = Arc::new(());
    let waiters = Arc::downgrade(&waiter);
    let task = tokio::task::spawn_blocking(move || work(&|| waiters.strong_count() > 0));
    Box::pin(async move {
        let _waiter = waiter;
        task.await.map_err(|error| HistoryFailure::Backend(error.to_string()))?
    })
}
