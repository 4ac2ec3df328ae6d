//! Implements `HistorySource` with a reader of the store.

use std::sync::Arc;

use kvorum_store::event::key_of;
use kvorum_store::watch::Interest;
use kvorum_store::{HistoryError, KvBytes, Reader};

use super::history::{HistoryFailure, HistoryFuture, HistorySource, HistoryWindow, PreviousRequest};

/// One read of previous values begins no further revision once they have reached this size.
const PREVIOUS_BYTES_MAX: usize = 4 << 20;

/// At this size, such a read ends even within a revision.
const PREVIOUS_BYTES_OF_REVISION_MAX: usize = 4 * PREVIOUS_BYTES_MAX;

/// Reads the store's history on a pool of blocking threads, so that the connection thread does not wait for the
/// backend.
#[derive(Clone)]
pub struct StoreHistory(pub Reader);

impl HistorySource for StoreHistory {
    fn history(&self, interest: Interest, from: i64, revisions_max: usize) -> HistoryFuture<HistoryWindow> {
        let reader = self.0.clone();
        let compact_revision = reader.compact_revision();
        read(move |is_wanted| {
            let history = reader.history_of(&interest, from, revisions_max, is_wanted).map_err(failure)?;
            Ok(HistoryWindow { interest, batches: history.batches, next: history.next, compact_revision })
        })
    }

    fn previous_values(&self, requests: Vec<PreviousRequest>) -> HistoryFuture<Vec<Option<KvBytes>>> {
        let reader = self.0.clone();
        read(move |_| {
            let (mut values, mut bytes) = (Vec::new(), 0);
            for revision in requests.chunk_by(|left, right| left.revision == right.revision) {
                if bytes >= PREVIOUS_BYTES_MAX {
                    break;
                }
                for request in revision {
                    let value = previous_value(&reader, request)?;
                    bytes += value.as_ref().map_or(0, |value| value.len());
                    values.push(value);
                    if bytes >= PREVIOUS_BYTES_OF_REVISION_MAX {
                        break;
                    }
                }
            }
            Ok(values)
        })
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
